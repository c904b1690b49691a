//! Parses an expression: `fetch(args),converter(args),…`.

use std::sync::Arc;

use crate::args::{Arg, Kind, Raw, split};
use crate::compiler::{Compiler, Mention};
use crate::convert::{self, Converter, codes, digest, jwe};
use crate::error::{Error, Result};
use crate::expression::{Needs, Program, Step};
use crate::fetch::{self, Source};
use crate::pattern::{Method, Patterns, Regex, mask4, mask6};
use crate::raw::show;
use crate::script;
use crate::variables::{Name, Scope};

/// The fetches that ACLs accept with a match method as a suffix, such as `hdr_beg`.
pub(crate) const WITH_METHODS: &[&str] = &[
    "base",
    "cook",
    "hdr",
    "path",
    "req.cook",
    "req.hdr",
    "res.cook",
    "res.hdr",
    "scook",
    "shdr",
    "url",
    "url_param",
    "urlp",
    "ssl_fc_sni",
];

/// The suffixes of such names, with their methods.
pub(crate) const METHODS: [(&str, Method); 7] = [
    ("_beg", Method::Beg),
    ("_end", Method::End),
    ("_sub", Method::Sub),
    ("_dir", Method::Dir),
    ("_dom", Method::Dom),
    ("_len", Method::Len),
    ("_reg", Method::Reg),
];

/// Why the scopes `psess`, `ptxn`, `preq` and `pres` are always empty.
const NO_PARENT: &str =
    "only connections to SPOE agents have a parent stream, and they run no rules";

/// A parsed expression, and the offset of its end.
pub(crate) struct Parsed {
    pub(crate) program: Program,
    pub(crate) end: usize,
    /// The method in the name of an ACL's criterion.
    pub(crate) method: Option<Method>,
}

fn word_at(text: &str, start: usize) -> &str {
    let rest = &text[start..];
    let belongs = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-' | '+' | ':');
    &rest[..rest.find(|c| !belongs(c)).unwrap_or(rest.len())]
}

impl Compiler<'_> {
    /// Whether an expression starts with an ACL criterion that has or can have a match method in its name.
    pub(crate) fn is_criterion(text: &str) -> bool {
        let name = word_at(text, 0);
        WITH_METHODS.contains(&name) || fetch::find(name).is_none()
    }

    /// Reads an expression from the beginning of `text`.
    pub(crate) fn parse(&mut self, text: &str, in_acl: bool) -> Result<Parsed> {
        let name = word_at(text, 0);
        let mut method = None;
        // As in HAProxy, `hdr` and its variants read the request in an ACL, even in response rules.
        let find = |name: &str| match name {
            "hdr" | "hdr_cnt" | "hdr_ip" | "hdr_val" if in_acl => {
                fetch::find(&format!("req.{name}"))
            }
            _ => fetch::find(name),
        };
        let source = find(name).or_else(|| {
            let (base, found) = METHODS.iter().find_map(|(suffix, method)| {
                Some((name.strip_suffix(suffix)?, *method)).filter(|_| in_acl)
            })?;
            method = Some(found);
            WITH_METHODS.contains(&base).then(|| find(base))?
        });
        let function = name.strip_prefix("lua.").unwrap_or_default();
        let is_script = self.scripts.fetches.iter().any(|known| known == function);
        let source = source.or(is_script.then_some(Source::Script));
        let Some(source) = source else {
            let position = 0..name.len().max(1).min(text.len());
            if let Some((_, reason)) = fetch::UNSUPPORTED.iter().find(|it| it.0 == name) {
                let message = format!("fetch method '{name}' is not supported");
                return Err(Error::new(position, message).help(*reason));
            }
            let message = format!("unknown fetch method '{name}'");
            let scripts = self.scripts.fetches.iter().map(|known| format!("lua.{known}"));
            let known: Vec<String> = fetch::names().map(str::to_owned).chain(scripts).collect();
            return Err(Error::new(position, message)
                .suggest_similar(name, known.iter().map(String::as_str)));
        };
        // A log can do without the value, but `deny unless` would refuse every request.
        if in_acl && fetch::is_always_empty(name) {
            let message = format!("fetch method '{name}' is not supported in ACLs");
            return Err(Error::new(0..name.len(), message).help("it never returns a value"));
        }
        if let Source::Row(row) = source
            && let Some(reason) = row.no_effect
        {
            self.mentions.push(Mention::NoEffect(name.into(), reason));
        }
        let (kinds, required) = source.signature();
        let what = format!("fetch method '{name}'");
        let (mut args, mut end) = self.args(text, name.len(), kinds, required, &what)?;
        if matches!(source, Source::Script) {
            args = script::args(function, args);
        }
        // Only in ACLs: formats of `defaults` are compiled for frontends and backends alike.
        if in_acl
            && let Some(last) = self.mentions.last_mut()
            && let ([Kind::Proxy], [Arg::Name(proxy)]) = (kinds, &args[..])
            && !proxy.is_empty()
        {
            let side = if name.starts_with("fe_") { Mention::Frontend } else { Mention::Backend };
            *last = side(Arc::clone(proxy));
        }
        let mut needs = source.needs();
        if matches!(args.get(1), Some(Arg::Int(1..))) {
            // A fixed number of bytes is final once it has arrived.
            needs.remove(Needs::MAY_CHANGE);
        }
        let mut kind = source.kind();
        let mut steps = Vec::new();
        while text[end..].starts_with(',') {
            // As in HAProxy, repeated and trailing commas are allowed.
            let start = text.len() - text[end..].trim_start_matches(',').len();
            if start == text.len() {
                end = start;
                break;
            }
            let name = word_at(text, start);
            let position = start..(start + name.len().max(1)).min(text.len());
            let function = name.strip_prefix("lua.").unwrap_or_default();
            let is_script = self.scripts.converters.iter().any(|known| known == function);
            let found = convert::find(name).or(is_script.then_some(Converter::Script));
            let Some(converter) = found else {
                if let Some((_, reason)) = convert::UNSUPPORTED.iter().find(|it| it.0 == name) {
                    let message = format!("converter '{name}' is not supported");
                    return Err(Error::new(position, message).help(*reason));
                }
                let message = format!("unknown converter '{name}'");
                return Err(Error::new(position, message).suggest_similar(name, convert::names()));
            };
            let (kinds, required) = converter.signature();
            let what = format!("converter '{name}'");
            let (mut args, after) = self.args(text, start + name.len(), kinds, required, &what)?;
            if matches!(converter, Converter::Script) {
                args = script::args(function, args);
            }
            converter.check(&args).map_err(|message| {
                Error::new(start..after, format!("invalid args in {what}: {message}"))
            })?;
            self.mentions.extend(converter.mention(&args));
            if matches!(converter, Converter::Row(row) if row.names[0].contains("set-var")) {
                needs |= Needs::EFFECT;
            }
            if let Converter::Counter(counter) = converter {
                needs |= counter.needs().intersection(Needs::EFFECT);
            }
            if converter.decides() {
                needs |= Needs::DECIDES;
            }
            kind = converter.kind(&args).or(kind);
            steps.push(Step { converter, args });
            end = after;
        }
        for arg in args.iter().chain(steps.iter().flat_map(|step| &step.args)) {
            if let Arg::Condition(condition) = arg {
                // The nested condition itself reports whether it has to wait.
                needs |= condition.needs().difference(Needs::MAY_CHANGE | Needs::DECIDES);
            }
        }
        if matches!(source, Source::Counter(_)) {
            needs |= Needs::CLIENT;
        }
        self.needs |= needs;
        let program = Program { text: text[..end].to_owned(), source, args, steps, kind, needs };
        Ok(Parsed { program, end, method })
    }

    /// Reads arguments, if there are any at `start`.
    fn args(
        &mut self,
        text: &str,
        start: usize,
        kinds: &[Kind],
        required: usize,
        what: &str,
    ) -> Result<(Vec<Arg>, usize)> {
        let (mut raw, end) = if text[start..].starts_with('(') {
            split(text, start + 1)?
        } else {
            (Vec::new(), start)
        };
        // `name()` has no argument, unless the first one is a string, which may be empty.
        if raw.len() == 1 && raw[0].text.is_empty() && kinds.first() != Some(&Kind::Text) {
            raw.clear();
        }
        if raw.len() > kinds.len() {
            let position = raw[kinds.len()].at.clone();
            let message = match kinds.len() {
                0 => format!("{what} takes no arguments"),
                most => format!("{what}: too many arguments (at most {most})"),
            };
            return Err(Error::new(position, message));
        }
        if raw.len() < required {
            let message = format!("{what}: missing arguments (got {}/{required})", raw.len());
            return Err(Error::new(start.min(end.saturating_sub(1))..end, message));
        }
        // Flags of a regular expression come after it.
        let fold = raw.get(2).is_some_and(|flags| flags.text.contains('i'));
        let mut args = Vec::with_capacity(kinds.len());
        for (position, kind) in kinds.iter().enumerate() {
            let given = raw.get(position).filter(|it| !it.text.is_empty() || *kind == Kind::Text);
            args.push(match given {
                Some(it) => self.arg(*kind, it, fold).map_err(|(message, help)| Error {
                    word: 0,
                    at: it.at.clone(),
                    message: format!("{what}: {message}"),
                    help,
                    names: Vec::from_iter(kind.is_name().then(|| it.text.clone())),
                })?,
                None => match kind {
                    Kind::Table | Kind::Proxy => Arg::Name(Arc::clone(&self.proxy)),
                    Kind::TextOrVariable | Kind::Secret if position < required => {
                        let warning = format!("{what}: argument {} is empty", position + 1);
                        self.mentions.push(Mention::WeakKey(warning));
                        Arg::Text(Box::default())
                    }
                    _ if position < required && *kind != Kind::Header => {
                        let message = format!("{what}: argument {} is empty", position + 1);
                        return Err(Error::new(start..end, message));
                    }
                    _ => Arg::None,
                },
            });
            match args.last() {
                Some(Arg::Variable(name)) => {
                    self.variables.insert(name.clone());
                }
                Some(Arg::Name(name))
                    if *kind == Kind::Sink && matches!(&**name, "stdout" | "stderr") => {}
                // In `defaults`, an omitted name refers to the proxy that runs the rule.
                Some(Arg::Name(name)) if !name.is_empty() => self.mentions.push(match kind {
                    Kind::Proxy => Mention::Proxy(Arc::clone(name)),
                    Kind::Sink => Mention::Ring(Arc::clone(name)),
                    _ => Mention::Table(Arc::clone(name)),
                }),
                Some(Arg::Server(backend, server)) => {
                    self.mentions.push(Mention::Server(Arc::clone(backend), Arc::clone(server)));
                }
                _ => {}
            }
        }
        if kinds.contains(&Kind::Secret) {
            if let Some(warning) = self.keys.warning(&args) {
                self.mentions.push(Mention::WeakKey(format!("{what}: {warning}")));
            }
            args.push(Arg::Keys(self.keys.clone()));
        }
        Ok((args, end))
    }

    fn arg(&mut self, kind: Kind, raw: &Raw, fold: bool) -> Result<Arg, (String, Option<String>)> {
        let text = raw.text.as_str();
        let wrong = |expected: &str| (format!("'{text}' is not {expected}"), None);
        let is_of_parent = text
            .strip_prefix('p')
            .and_then(Name::parse)
            .is_some_and(|name| !matches!(name.scope, Scope::Process | Scope::Check));
        Ok(match kind {
            Kind::AnyVariable if is_of_parent => {
                self.mentions.push(Mention::NoEffect("var of a parent stream".into(), NO_PARENT));
                Arg::None
            }
            Kind::Variable | Kind::Operand | Kind::TextOrVariable | Kind::Secret | Kind::Jwk if is_of_parent => {
                return Err((format!("'{text}' belongs to a parent stream"), Some(NO_PARENT.to_owned())));
            }
            Kind::Text => Arg::Text(show(text.as_bytes()).into()),
            Kind::Header => Arg::Text(text.to_ascii_lowercase().into_bytes().into()),
            Kind::Int => Arg::Int(text.parse().map_err(|_| wrong("an integer"))?),
            Kind::Operand => match text.parse() {
                Ok(number) => Arg::Int(number),
                Err(_) => Arg::Variable(
                    Name::parse(text).ok_or_else(|| wrong("an integer or a variable name"))?,
                ),
            },
            Kind::Variable | Kind::AnyVariable => Arg::Variable(Name::parse(text).ok_or_else(|| {
                let help =
                    "a variable name has the form scope.name, where scope is proc, sess, txn, req, res or check";
                (format!("'{text}' is not a valid variable name"), Some(help.to_owned()))
            })?),
            Kind::TextOrVariable => match Name::parse(text) {
                Some(name) => Arg::Variable(name),
                None => Arg::Text(show(text.as_bytes()).into()),
            },
            Kind::Secret => match Name::parse(text) {
                Some(name) => Arg::Variable(name),
                // It may be the path of a public key.
                None => {
                    let secret = show(text.as_bytes());
                    if self.keys.find(&secret).is_none()
                        && let Some(pem) = self.files.read_key(text).map_err(|why| (why, None))?
                    {
                        self.keys.add(&secret, &pem);
                    }
                    Arg::Text(secret.into())
                }
            },
            Kind::Jwk => match Name::parse(text) {
                Some(name) => Arg::Variable(name),
                None => Arg::Jwk(Arc::new(jwe::Key::from_jwk(text.as_bytes()).ok_or_else(|| {
                    let message = "the key is neither a variable nor a private JWK of type oct, EC or RSA";
                    (message.to_owned(), Some("quote a JWK, because it contains commas".to_owned()))
                })?)),
            },
            Kind::Table | Kind::OtherTable | Kind::Proxy | Kind::Sink => Arg::Name(text.into()),
            Kind::Server => {
                let (backend, server): (_, Arc<str>) = match text.split_once('/') {
                    Some((backend, server)) => (backend.into(), server.into()),
                    // Rules of `defaults` run in many proxies.
                    None if self.proxy.is_empty() => {
                        let message = format!("server '{text}' needs a backend name");
                        return Err((message, None));
                    }
                    None => (Arc::clone(&self.proxy), text.into()),
                };
                self.servers.insert((Arc::clone(&backend), Arc::clone(&server)));
                Arg::Server(backend, server)
            }
            Kind::Users => match self.users.iter().find(|list| list.name == text) {
                Some(list) => Arg::Users(Arc::clone(list)),
                None if self.is_disabled => Arg::Users(Arc::default()),
                None => {
                    let known = self.users.iter().map(|list| list.name.as_str());
                    let close = findings::meant::closest(text, known);
                    return Err((
                        format!("unable to find userlist '{text}'"),
                        close.map(|close| format!("did you mean '{close}'?")),
                    ));
                }
            },
            Kind::Regex => Arg::Regex(Regex::new(text, fold).map_err(|error| (error, None))?),
            Kind::Map(method, kind) => {
                let list = self.map(text).map_err(|error| (error, None))?;
                let patterns = Patterns::of_lists(method, false, vec![Arc::clone(&list)]);
                let patterns = patterns.map_err(|(_, entry, error)| {
                    (format!("{error} (entry {} of file '{text}')", entry + 1), None)
                })?;
                list.add_value_type(kind).map_err(|(entry, value)| {
                    (format!("unable to parse '{value}' (entry {} of '{text}')", entry + 1), None)
                })?;
                Arg::Map(patterns, kind)
            }
            Kind::Mask4 => Arg::Mask4(mask4(text).ok_or_else(|| wrong("an IPv4 mask"))?),
            Kind::Mask6 => Arg::Mask6(mask6(text).ok_or_else(|| wrong("an IPv6 mask"))?),
            Kind::Hex => Arg::Text(
                codes::from_hex(text.as_bytes())
                    .ok_or_else(|| wrong("a sequence of hexadecimal digits"))?
                    .into(),
            ),
            Kind::Bool => match &*text.to_ascii_lowercase() {
                "true" | "yes" | "1" => Arg::Int(1),
                "false" | "no" | "0" => Arg::Int(0),
                _ => return Err(wrong("a boolean (true or false)")),
            },
            Kind::Address => Arg::Address(text.parse().map_err(|_| wrong("an address"))?),
            Kind::Word(words) => {
                let digest = (words == digest::ALGORITHMS).then(|| digest::plain_name(text));
                let same =
                    |word: &str| word.eq_ignore_ascii_case(digest.as_deref().unwrap_or(text));
                let Some(number) = words.split(' ').position(same) else {
                    return Err(wrong(&format!("one of: {words}")));
                };
                Arg::Int(number as i64)
            }
            Kind::ProxyOption => Arg::Int(
                option_kind(text)
                    .ok_or_else(|| wrong("0 to 255, or the name of an option"))?
                    .into(),
            ),
            Kind::Acl => {
                Arg::Condition(self.condition(&[text]).map_err(|it| (it.message, it.help))?)
            }
            Kind::Environment => self
                .files
                .environment(text)
                .map_or(Arg::None, |it| Arg::Text(show(it.as_bytes()).into())),
        })
    }
}

/// Parses a PROXY protocol TLV type for `fc_pp_tlv`: a name or a number.
fn option_kind(text: &str) -> Option<u8> {
    const NAMES: [(&str, u8); 12] = [
        ("ALPN", 0x01),
        ("AUTHORITY", 0x02),
        ("CRC32C", 0x03),
        ("NOOP", 0x04),
        ("UNIQUE_ID", 0x05),
        ("SSL", 0x20),
        ("SSL_VERSION", 0x21),
        ("SSL_CN", 0x22),
        ("SSL_CIPHER", 0x23),
        ("SSL_SIG_ALG", 0x24),
        ("SSL_KEY_ALG", 0x25),
        ("NETNS", 0x30),
    ];
    if let Some(digits) = text.strip_prefix("0x") {
        return u8::from_str_radix(digits, 16).ok();
    }
    let named = NAMES.iter().find(|(name, _)| name.eq_ignore_ascii_case(text));
    named.map(|(_, kind)| *kind).or_else(|| text.parse().ok())
}
