//! `authentication` and `auth_hmac`.

use std::num::NonZeroU8;
use std::path::PathBuf;
use std::time::Duration;

use findings::source::Span;

use super::context::{Context, Written};
use super::instance::AuthDraft;
use super::slot::Read;
use crate::bytes;
use crate::diagnostic::{IntoDiagnostic, Language};
use crate::keywords::{BlockId, Keyword};
use crate::model::vrrp::{AntiReplay, HmacConfig, HmacKey, HmacMode};
use crate::model::{Origins, Secret};
use crate::tree::{Item, Token};

impl Context<'_> {
    /// Lowers an `authentication` block. Omitted settings keep their values from an `earlier` block.
    pub(super) fn authentication(&mut self, block: &Item, earlier: Option<AuthDraft>) -> AuthDraft {
        let (ah, password) = earlier.map_or((None, None), |it| (it.ah, it.password));
        let mut auth = AuthDraft { ah, password, span: block.keyword.span };
        for item in block.items() {
            let Some(keyword) = self.keyword(BlockId::Authentication, item) else { continue };
            let Some(token) = self.argument(item, keyword) else { continue };
            match keyword.name {
                "auth_type" => {
                    let known = [("PASS", false), ("AH", true)];
                    let consequence = "authentication is disabled";
                    auth.ah = self.one_of(token, keyword.name, &known, consequence).or(auth.ah);
                }
                // An empty password counts as missing, so adverts carry no authentication.
                "auth_pass" => {
                    auth.password = (!token.is_empty()).then(|| self.password(token));
                }
                _ => self.unhandled(keyword, item),
            }
        }
        auth
    }

    fn password(&mut self, token: &Token) -> Secret {
        let bytes = bytes::of_text(self.before_comment_sign(token));
        if bytes.len() > 8 {
            // Only a warning: the password works, so it must not block a start or a reload.
            Language::PasswordTruncated
                .warning(format!("only 8 of the {} bytes of `auth_pass` are used", bytes.len()))
                .at(token.span, "truncated after the eighth byte")
                .help("give every node of the group the same first eight bytes")
                .report_to(self);
        }
        Secret::new(&bytes[..bytes.len().min(8)])
    }

    /// Keepalived strips comments again after it has resolved `\#` and `${_HASH}`, so only quotes protect a comment
    /// character. A node that sent more of the password would be a second MASTER.
    fn before_comment_sign<'t>(&mut self, token: &'t Token) -> &'t str {
        let Some(sign) = token.find(['#', '!']).filter(|at| *at > 0 && !token.quoted) else {
            return token;
        };
        Language::PasswordTruncated
            .warning("outside double quotes, `auth_pass` ends before a comment character")
            .unreported()
            .at(token.span, "truncated there, as in Keepalived")
            .help("to use all of it, put it in double quotes, without backslashes, on every node")
            .report_to(self);
        &token[..sign]
    }

    /// Lowers an `auth_hmac` block. Keys that are stored in files are added to `files`, and have empty secrets here.
    pub(super) fn hmac(
        &mut self,
        block: &Item,
        files: &mut Vec<(NonZeroU8, PathBuf)>,
    ) -> (HmacConfig, Origins, Span) {
        files.clear();
        let mut hmac = HmacConfig {
            keys: Vec::new(),
            active_key: NonZeroU8::MIN,
            time_window: Duration::ZERO,
            anti_replay: AntiReplay::default(),
            mode: HmacMode::default(),
        };
        let origins = self.block(BlockId::AuthHmac, block, &mut hmac, |cx, hmac, item, keyword| {
            let Some((key, file)) = cx.hmac_key(item, keyword) else { return };
            if hmac.keys.iter().any(|known| known.id == key.id) {
                Language::DuplicateEntry
                    .error(format!("key {} is already defined", key.id))
                    .at(item.keyword.span, "ignored")
                    .report_to(cx);
                return;
            }
            files.extend(file.map(|path| (key.id, path)));
            hmac.keys.push(key);
        });
        (hmac, origins, block.keyword.span)
    }

    fn hmac_key(&mut self, item: &Item, keyword: &Keyword) -> Option<(HmacKey, Option<PathBuf>)> {
        let id = self.argument(item, keyword)?;
        let (id, _) = self.integer_token(id, "key", 1, 255)?;
        let Some(token) = item.args.get(1) else {
            self.missing(item, keyword);
            return None;
        };
        let id = u8::try_from(id).ok().and_then(NonZeroU8::new)?;
        if let Some(path) = token.strip_prefix("file:") {
            return Some((HmacKey { id, secret: Secret::default() }, Some(path.into())));
        }
        let bytes = match token.strip_prefix("hex:") {
            Some(digits) => hex_bytes(digits),
            None => Some(bytes::of_text(token)),
        };
        let Some(bytes) = bytes.filter(|bytes| HmacKey::LENGTHS.contains(&bytes.len())) else {
            Language::OutOfRange
                .error("a key has 32 to 64 bytes, as text or as hex: followed by digits")
                .at(token.span, "invalid key")
                .help("the line is ignored")
                .report_to(self);
            return None;
        };
        Some((HmacKey { id, secret: Secret::new(bytes) }, None))
    }
}

impl Read for AntiReplay {
    fn read(cx: &mut Context<'_>, item: &Item, keyword: &Keyword) -> Written<Self> {
        let known = [("time", Self::Time), ("monotonic", Self::Monotonic)];
        cx.choice(item, keyword, &known, "`time` is used")
    }
}

impl Read for HmacMode {
    fn read(cx: &mut Context<'_>, item: &Item, keyword: &Keyword) -> Written<Self> {
        let known = [
            ("enforce", Self::Enforce),
            ("permissive", Self::Permissive),
            ("receive-only", Self::ReceiveOnly),
        ];
        cx.choice(item, keyword, &known, "`enforce` is used")
    }
}

/// Pairs of hexadecimal digits.
fn hex_bytes(digits: &str) -> Option<Vec<u8>> {
    let digits = digits.as_bytes();
    if !digits.len().is_multiple_of(2) {
        return None;
    }
    let nibble = |b: u8| char::from(b).to_digit(16).and_then(|d| u8::try_from(d).ok());
    digits.chunks(2).map(|pair| Some(nibble(pair[0])? << 4 | nibble(pair[1])?)).collect()
}
