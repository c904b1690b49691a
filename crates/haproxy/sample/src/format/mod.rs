//! Log-format strings: text, aliases such as `%ci`, and expressions in `%[…]`. For log lines, and for
//! headers and bodies.

mod alias;
mod cbor;
mod encode;
mod json;
mod structured;

pub use encode::{decimal, ip};

use std::fmt;
use std::sync::Arc;

use crate::compiler::{Compiler, NoFiles};
use crate::error::{Error, Result};
use crate::expression::{Expression, Needs};
use crate::inputs::Inputs;
use crate::pattern::Reference;
use crate::value::{Found, Type, Value};
use alias::Alias;
use structured::Encoding;

/// How a part is written: `%{+Q,+E,+X}`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Flags {
    /// `Q`: in quotes.
    quote: bool,
    /// `E`: a backslash before `"`, `\` and `]`.
    escape: bool,
    /// `X`: numbers and addresses in hexadecimal digits.
    hex: bool,
    /// Without `M`: a missing value is empty, where a log line has `-`.
    may_be_empty: bool,
    /// `bin`: bytes do not end at their first NUL.
    binary: bool,
    /// `json` or `cbor`: as a typed value.
    encoding: Option<Encoding>,
    /// `utf8`: JSON has no escapes for characters beyond ASCII.
    utf8: bool,
    /// The value's type in JSON or CBOR: `%(name:sint)`.
    kind: Option<Type>,
}

#[derive(Debug)]
enum Part {
    Text(Box<[u8]>),
    /// One space, unless there is one already.
    Space,
    Alias(Alias, Flags),
    Expression(Expression, Flags),
}

/// The kind of output that a log-format string produces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FormatTarget {
    /// A log line: consecutive spaces are merged, and a missing value is `-`.
    Line,
    /// A header or a body: invalid bytes are percent-encoded, and values are not quoted.
    Message,
    /// `unique-id`: encoded like a header, but spaces are merged as in a log line.
    Id,
    /// A variable, or the data of a check: values are unchanged, and quoted only on request.
    Value,
}

/// A format that is one map look-up between fixed texts: `be_%[req.hdr(host),map(hosts.map,other)]`.
#[derive(Clone, Copy, Debug)]
pub struct Lookup<'f> {
    /// The text before the value.
    pub before: &'f [u8],
    pub map: &'f Reference,
    /// The value for keys that the map lacks.
    pub default: Option<&'f [u8]>,
    /// The text after the value.
    pub after: &'f [u8],
}

/// A compiled log-format string. Clones share it.
#[derive(Clone)]
pub struct Format(Arc<Inner>);

struct Inner {
    text: String,
    parts: Vec<Part>,
    target: FormatTarget,
}

impl fmt::Debug for Format {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Format").field(&self.0.text).finish()
    }
}

impl PartialEq for Format {
    fn eq(&self, other: &Self) -> bool {
        self.0.text == other.0.text && self.0.target == other.0.target
    }
}

const TCPLOG: &str = "%ci:%cp [%t] %ft %b/%s %Tw/%Tc/%Tt %B %ts %ac/%fc/%bc/%sc/%rc %sq/%bq";
const HTTPLOG: &str = "%ci:%cp [%tr] %ft %b/%s %TR/%Tw/%Tc/%Tr/%Ta %ST %B %CC %CS %tsc \
                       %ac/%fc/%bc/%sc/%rc %sq/%bq %hr %hs %{+Q}r";
const HTTPSLOG: &str = "%ci:%cp [%tr] %ft %b/%s %TR/%Tw/%Tc/%Tr/%Ta %ST %B %CC %CS %tsc \
                        %ac/%fc/%bc/%sc/%rc %sq/%bq %hr %hs %{+Q}r \
                        %[fc_err]/%[ssl_fc_err,hex]/%[ssl_c_err]/%[ssl_c_ca_err]/\
                        %[ssl_fc_is_resumed] %[ssl_fc_sni]/%sslv/%sslc";
const CLF: &str = "%{+Q}o %{-Q}ci - - [%trg] %r %ST %B \"\" \"\" %cp %ms %ft %b %s %TR %Tw %Tc %Tr \
                   %Ta %tsc %ac %fc %bc %sc %rc %sq %bq %CC %CS %hrl %hsl";

impl Format {
    /// A format that consists of literal text.
    pub fn literal(text: &str) -> Self {
        let parts = vec![Part::Text(crate::raw::show(text.as_bytes()).into())];
        Self(Arc::new(Inner { text: text.to_owned(), parts, target: FormatTarget::Message }))
    }

    fn built_in(text: &str) -> Self {
        // The tests compile all of them.
        let made = Compiler::new(&NoFiles, Vec::new()).format(text, FormatTarget::Line);
        made.unwrap_or_else(|_| Self::literal(text))
    }

    /// `option tcplog`
    pub fn tcplog() -> Self {
        Self::built_in(TCPLOG)
    }

    /// `option httplog`
    pub fn httplog() -> Self {
        Self::built_in(HTTPLOG)
    }

    /// `option httpslog`
    pub fn httpslog() -> Self {
        Self::built_in(HTTPSLOG)
    }

    /// `option httplog clf`
    pub fn clf() -> Self {
        Self::built_in(CLF)
    }

    /// As it was written.
    pub fn text(&self) -> &str {
        &self.0.text
    }

    /// The inputs that its expressions and aliases read.
    pub fn needs(&self) -> Needs {
        self.0.parts.iter().fold(Needs::empty(), |needs, part| match part {
            Part::Expression(expression, _) => needs | expression.needs(),
            Part::Alias(Alias::UniqueId, _) => needs | Needs::SCRIPT,
            Part::Alias(Alias::FrontendIp | Alias::FrontendPort, _) => needs | Needs::DESTINATION,
            Part::Alias(Alias::BackendIp | Alias::BackendPort, _) => needs | Needs::SERVER_SOURCE,
            _ => needs,
        })
    }

    /// Whether it has timers, byte counts or the termination state, for which a log line must wait.
    pub fn waits_for_end(&self) -> bool {
        self.0.parts.iter().any(|part| match part {
            Part::Alias(alias, _) => alias.waits_for_end(),
            Part::Expression(expression, _) => expression.is_known_at_end(),
            Part::Text(_) | Part::Space => false,
        })
    }

    /// Whether it has `%OG`.
    pub fn shows_origin(&self) -> bool {
        self.0.parts.iter().any(|part| matches!(part, Part::Alias(Alias::Origin, _)))
    }

    pub fn expressions(&self) -> impl Iterator<Item = &Expression> {
        self.0.parts.iter().filter_map(|part| match part {
            Part::Expression(expression, _) => Some(expression),
            _ => None,
        })
    }

    /// Its parts, if all its results can be listed from one map.
    pub fn lookup(&self) -> Option<Lookup<'_>> {
        let (before, rest): (&[u8], _) = match &self.0.parts[..] {
            [Part::Text(text), rest @ ..] => (text, rest),
            all => (&[], all),
        };
        let (expression, after): (_, &[u8]) = match rest {
            [Part::Expression(expression, _)] => (expression, &[]),
            [Part::Expression(expression, _), Part::Text(text)] => (expression, text),
            _ => return None,
        };
        let (map, default) = expression.final_map()?;
        Some(Lookup { before, map, default, after })
    }

    /// Compiles a string. `expression` parses an expression at the start of a text, and returns it with its length.
    pub(crate) fn parse(
        text: &str,
        target: FormatTarget,
        expression: &mut dyn FnMut(&str) -> Result<(Expression, usize)>,
    ) -> Result<Self> {
        let mut parts: Vec<Part> = Vec::new();
        let (mut plain, mut names) = (Vec::new(), Vec::new());
        let mut general = Flags { may_be_empty: target != FormatTarget::Line, ..Flags::default() };
        let mut at = 0;
        let bytes = text.as_bytes();
        while let Some(&byte) = bytes.get(at) {
            let start = at;
            at += 1;
            if byte == b' ' && matches!(target, FormatTarget::Line | FormatTarget::Id) {
                flush(&mut plain, &mut parts);
                if !matches!(parts.last(), Some(Part::Space)) {
                    parts.push(Part::Space);
                }
                continue;
            }
            if byte != b'%' {
                plain.push(byte);
                continue;
            }
            let (label, kind, rest) =
                structured::label(&text[at..]).unwrap_or(("", None, &text[at..]));
            at = text.len() - rest.len();
            match bytes.get(at) {
                Some(b'(') if general.encoding.is_some() => {
                    return Err(Error::new(start..text.len(), "invalid item name").help(
                        "write '%(name)' or '%(name:str|sint|bool)' before an alias or '[…]', with letters, \
                         digits, '_' and '-'",
                    ));
                }
                Some(b'%') => {
                    plain.push(b'%');
                    at += 1;
                    continue;
                }
                // As HAProxy: before other characters, as in `100%;`, it is dropped.
                Some(next) if !next.is_ascii_alphanumeric() && !b"{[ \t".contains(next) => continue,
                _ => {}
            }
            let mut flags = Flags { kind, ..general };
            if bytes.get(at) == Some(&b'{') {
                let Some(length) = text[at..].find('}') else {
                    return Err(Error::new(start..text.len(), "missing '}' after the flags"));
                };
                flags = flags.read(&text[at + 1..at + length]);
                at += length + 1;
            }
            flush(&mut plain, &mut parts);
            let named = (!label.is_empty()).then_some((parts.len(), label));
            if bytes.get(at) == Some(&b'[') {
                let (found, length) =
                    expression(&text[at + 1..]).map_err(|error| error.moved(at + 1))?;
                let end = at + 1 + length;
                if bytes.get(end) != Some(&b']') {
                    let found = text[end..].chars().next();
                    let found = found.map_or_else(|| "the end".to_owned(), |c| format!("'{c}'"));
                    let message =
                        format!("expected ']' after '{}', but found {found}", &text[at + 1..end]);
                    return Err(Error::new(end..text.len(), message)
                        .help("quote arguments that contain a parenthesis"));
                }
                parts.push(Part::Expression(found, flags));
                names.extend(named);
                at = end + 1;
                continue;
            }
            let length = text[at..].find(|c: char| !c.is_ascii_alphanumeric());
            let name = &text[at..length.map_or(text.len(), |length| at + length)];
            at += name.len();
            if name == "o" {
                general = flags;
                // It produces no output, and neither does a space after it at the start of the line.
                continue;
            }
            let Some(alias) = Alias::from_name(name) else {
                let message = format!("no such format variable '{name}'");
                return Err(Error::new(start..at.max(start + 1), message)
                    .help("write '%%' for the character '%'"));
            };
            parts.push(Part::Alias(alias, flags));
            names.extend(named);
        }
        flush(&mut plain, &mut parts);
        if general.encoding.is_some() {
            parts = structured::object(parts, &names, general);
        }
        Ok(Self(Arc::new(Inner { text: text.to_owned(), parts, target })))
    }

    /// Appends the formatted text to `out`.
    pub fn render(&self, inputs: &Inputs<'_>, out: &mut Vec<u8>) {
        let Inner { parts, target, .. } = &*self.0;
        let mut after_space = true;
        for part in parts {
            let before = out.len();
            match part {
                Part::Text(text) => out.extend_from_slice(text),
                Part::Space => {
                    if !after_space {
                        out.push(b' ');
                    }
                    after_space = true;
                    continue;
                }
                Part::Alias(alias, flags) if flags.encoding.is_some() => {
                    structured::alias(*alias, inputs, *flags, out);
                }
                Part::Expression(expression, flags) if flags.encoding.is_some() => {
                    structured::value(expression.eval(inputs).value(), *flags, out);
                }
                Part::Alias(alias, flags) => alias.write(inputs, *flags, out),
                Part::Expression(expression, flags) => {
                    let value = match expression.eval(inputs) {
                        Found::Value(value) if flags.binary => Some(value),
                        Found::Value(value) => value.cast(Type::Text),
                        Found::Nothing | Found::NotYet => None,
                    };
                    let text = value.map(Value::into_bytes).unwrap_or_default();
                    match target {
                        FormatTarget::Message | FormatTarget::Id => {
                            encode::header(&text, *flags, out);
                        }
                        // As in HAProxy, a NUL ends the value. Log readers would truncate the whole line there.
                        FormatTarget::Line if !flags.binary => {
                            encode::text(text.split(|it| *it == 0).next(), *flags, out);
                        }
                        FormatTarget::Line | FormatTarget::Value => {
                            encode::text(Some(&text), *flags, out);
                        }
                    }
                }
            }
            // An empty item, such as `%hr` without captures, leaves one space instead of two.
            let captures = matches!(part, Part::Alias(alias, _) if alias.is_captures());
            if out.len() > before || !captures {
                after_space = false;
            }
        }
    }
}

fn flush(plain: &mut Vec<u8>, parts: &mut Vec<Part>) {
    if !plain.is_empty() {
        parts.push(Part::Text(crate::raw::show(&std::mem::take(plain)).into()));
    }
}

impl Flags {
    /// Reads `+Q,-X`.
    fn read(mut self, text: &str) -> Self {
        let mut on = true;
        for (at, c) in text.char_indices() {
            match c {
                '+' => on = true,
                '-' => on = false,
                ',' | ' ' => {}
                'Q' => self.quote = on,
                'E' => self.escape = on,
                'X' => self.hex = on,
                'M' => self.may_be_empty &= !on,
                _ if text[at..].starts_with("bin") => self.binary = on,
                _ if text[at..].starts_with("json") => self.switch(Encoding::Json, on),
                _ if text[at..].starts_with("utf8") => self.utf8 = on,
                _ if text[at..].starts_with("cbor") => self.switch(Encoding::Cbor, on),
                // HAProxy ignores others too.
                _ => {}
            }
        }
        self
    }

    fn switch(&mut self, encoding: Encoding, on: bool) {
        self.encoding =
            if on { Some(encoding) } else { self.encoding.filter(|it| *it != encoding) };
    }
}
