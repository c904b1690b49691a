//! The mail keywords of `global_defs`.

use super::context::{Context, Written};
use super::global::GlobalDraft;
use super::slot::Read;
use crate::diagnostic::{IntoDiagnostic, Language};
use crate::keywords::Keyword;
use crate::model::Secret;
use crate::model::global::MailSecurity;
use crate::tree::Item;

/// The port for implicit TLS (RFC 8314 §3.3).
pub(super) const SMTPS: u16 = 465;

impl GlobalDraft {
    /// Handles a mail keyword. Returns false for any other keyword.
    pub(super) fn mail(&mut self, cx: &mut Context<'_>, item: &Item, keyword: &Keyword) -> bool {
        let mail = &mut self.global.mail;
        match keyword.name {
            "notification_email" => {
                let lines = item.items();
                let words = lines.iter().flat_map(Item::words);
                mail.recipients.extend(words.map(|w| w.to_string()));
                if lines.is_empty() {
                    Language::NoEffect
                        .warning("the list of recipients is empty")
                        .at(item.keyword.span, "")
                        .report_to(cx);
                }
            }
            "smtp_server" => {
                self.mail_port_written = smtp_server(cx, item, keyword, &mut mail.server);
            }
            "smtp_login" => match (cx.argument(item, keyword), item.args.get(1)) {
                (Some(user), Some(password)) => {
                    mail.login = Some((user.to_string(), Secret::new(password.as_bytes())));
                }
                (Some(_), None) => cx.missing(item, keyword),
                (None, _) => {}
            },
            _ => return false,
        }
        true
    }
}

impl Read for MailSecurity {
    fn read(cx: &mut Context<'_>, item: &Item, keyword: &Keyword) -> Written<Self> {
        let known = [("none", Self::None), ("starttls", Self::StartTls), ("tls", Self::Tls)];
        cx.choice(item, keyword, &known, "the line is ignored")
    }
}

/// Parses `smtp_server`. Returns whether the line has a port.
fn smtp_server(
    cx: &mut Context<'_>,
    item: &Item,
    keyword: &Keyword,
    server: &mut Option<(String, u16)>,
) -> bool {
    let Some(host) = cx.argument(item, keyword) else { return false };
    let port = match item.args.get(1).map(|token| cx.without_suffix(token, keyword)) {
        None => 25,
        Some(token) => match cx.integer_token(&token, "port of smtp_server", 1, 65_535) {
            Some((port, _)) => u16::try_from(port).unwrap_or(25),
            None => return false,
        },
    };
    *server = Some((host.to_string(), port));
    item.args.len() > 1
}
