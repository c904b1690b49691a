//! Converters: one row for each keyword. To add one, write a row.

mod aes;
pub(crate) mod codes;
pub(crate) mod digest;
mod fix;
mod forwarded;
pub(crate) mod json;
pub(crate) mod jwe;
mod mqtt;
mod packet;
mod protobuf;
mod rows;
pub(crate) mod text;

use std::borrow::Cow;

use crate::args::{Arg, Args, Kind};
use crate::compiler::Mention;
use crate::condition::Holds;
use crate::fetch::counters::Counter;
use crate::fetch::state::variable;
use crate::inputs::Inputs;
use crate::pattern::TooManySteps;
use crate::script;
use crate::value::{Type, Value};

/// Converts a value. `None`: the expression has no value.
type Run = for<'a> fn(Value<'a>, &'a [Arg], &Inputs<'a>) -> Option<Value<'a>>;

/// A converter keyword.
pub(crate) struct Row {
    pub(crate) names: &'static [&'static str],
    /// The type to which the input is cast. `None`: any type.
    input: Option<Type>,
    /// The output type. `None`: the input's type.
    output: Option<Type>,
    args: &'static [Kind],
    required: usize,
    /// It returns no value until it has enough input, and its result is then final.
    decides: bool,
    run: Run,
}

impl Row {
    const fn new(
        names: &'static [&'static str],
        input: Option<Type>,
        output: Option<Type>,
        run: Run,
    ) -> Self {
        Self { names, input, output, args: &[], required: 0, decides: false, run }
    }

    const fn decides(mut self) -> Self {
        self.decides = true;
        self
    }

    const fn args(mut self, required: usize, args: &'static [Kind]) -> Self {
        self.args = args;
        self.required = required;
        self
    }
}

#[derive(Clone, Copy)]
pub(crate) enum Converter {
    /// A row of the table.
    Row(&'static Row),
    /// A counter of a stick table: `table_http_req_rate`.
    Counter(Counter),
    /// A Lua converter.
    Script,
}

pub(crate) fn all_rows() -> impl Iterator<Item = &'static Row> {
    rows::ROWS.iter().chain(packet::ROWS).chain(rows::MAPS)
}

/// The converter of this name.
pub(crate) fn find(name: &str) -> Option<Converter> {
    let row = all_rows().find(|row| row.names.contains(&name)).map(Converter::Row);
    row.or_else(|| Counter::converter(name).map(Converter::Counter))
}

/// All names, for "did you mean".
pub(crate) fn names() -> impl Iterator<Item = &'static str> {
    let all = all_rows().flat_map(|row| row.names).copied();
    all.chain(["table_http_req_rate", "table_conn_rate", "table_conn_cnt", "table_gpc0"])
}

/// Converters that are errors, with the reason.
pub(crate) const UNSUPPORTED: &[(&str, &str)] = &[
    ("51d.single", "device detection is not supported"),
    ("da-csv-conv", "device detection is not supported"),
];

impl Converter {
    /// Its argument types, and how many are required.
    pub(crate) fn signature(self) -> (&'static [Kind], usize) {
        match self {
            Self::Row(row) => (row.args, row.required),
            Self::Counter(counter) => counter.signature(),
            Self::Script => (script::ARGS, 0),
        }
    }

    /// The output type. `None`: the input's type.
    pub(crate) fn kind(self, args: &[Arg]) -> Option<Type> {
        match (self, args.first()) {
            (Self::Row(_), Some(Arg::Map(_, kind))) => Some(*kind),
            (Self::Row(row), _) => row.output,
            (Self::Counter(counter), _) => Some(counter.kind()),
            (Self::Script, _) => Some(Type::Text),
        }
    }

    /// Whether its result is a value of a map, unchanged. Keys and values with regex groups are not.
    pub(crate) fn returns_map_value(self) -> bool {
        let Self::Row(Row { names: [name, ..], args: [Kind::Map(_, Type::Text), ..], .. }) = self
        else {
            return false;
        };
        *name != "map_regm" && !name.ends_with("_key")
    }

    /// Whether it looks its input up in a stick table.
    pub(crate) fn reads_table(self) -> bool {
        matches!(self, Self::Counter(_) | Self::Row(Row { args: [Kind::Table], .. }))
    }

    pub(crate) fn decides(self) -> bool {
        matches!(self, Self::Row(row) if row.decides)
    }

    /// Validates the arguments beyond their types.
    pub(crate) fn check(self, args: &[Arg]) -> Result<(), String> {
        let Self::Row(row) = self else { return Ok(()) };
        if let [Arg::Map(_, kind), Arg::Text(default)] = args
            && mapped(default, *kind).is_none()
        {
            let wanted = if *kind == Type::Int { "an integer" } else { "an address" };
            return Err(format!("the default value is not {wanted}"));
        }
        match row.names[0] {
            "word" | "field" if args.int(0) == Some(0) => Err("the index must not be 0".to_owned()),
            "be2dec" if !matches!(args.int(1), Some(1..=8)) => {
                Err("the chunk size must be 1 to 8 bytes".to_owned())
            }
            "be2hex" if !args.text(0).is_empty() && args.int(1).is_none_or(|size| size < 1) => {
                Err("with a separator, the chunk size must be at least 1 byte".to_owned())
            }
            "url_enc" if !matches!(args.text(0), b"" | b"query") => {
                Err("the only supported encoding is 'query'".to_owned())
            }
            "regsub" if args.text(2).iter().any(|flag| !b"gi".contains(flag)) => {
                Err("the only valid flags are 'g' and 'i'".to_owned())
            }
            "word" | "field" if args.text(1).is_empty() => {
                Err("the list of separators is empty".to_owned())
            }
            "sha2" if !matches!(args.int(0), None | Some(224 | 256 | 384 | 512)) => {
                Err("unsupported number of bits".to_owned())
            }
            name if name.starts_with("aes_") && !matches!(args.int(0), Some(128 | 192 | 256)) => {
                Err("unsupported number of bits (128, 192 or 256)".to_owned())
            }
            "hmac" | "aes_cbc_dec" | "aes_cbc_enc" | "aes_gcm_dec" | "aes_gcm_enc"
            | "jwt_decrypt_secret"
                if args.iter().any(is_invalid_base64) =>
            {
                Err("the key must be base64 or a variable name".to_owned())
            }
            "has_ctl" if controls(args.text(0)).is_none() => {
                Err("the mask must be a number, 'any' or 'http'".to_owned())
            }
            "when" if (args.int(0) < Some(2)) != matches!(args[1], Arg::Condition(_)) => {
                Err("'acl' requires an ACL name, and the other conditions take no argument"
                    .to_owned())
            }
            "fix_tag_value" if fix::tag(args.text(0)).is_none() => {
                Err("unknown FIX tag name".to_owned())
            }
            "protobuf" | "ungrpc" if protobuf::path(args.text(0)).is_none() => {
                Err("the field must be a number, or numbers separated by dots".to_owned())
            }
            "mqtt_field_value" if mqtt::kind(args.text(0)).is_none() => {
                Err("unknown MQTT packet type: only CONNECT and CONNACK can be read".to_owned())
            }
            "jwt_verify_cert" if args.text(0).starts_with(b"HS") => {
                Err("a certificate cannot verify an HMAC; use jwt_verify".to_owned())
            }
            "jwt_verify" | "jwt_verify_cert" => match args.first() {
                Some(Arg::Text(name))
                    if !json::SIGNATURES.split(' ').any(|known| known.as_bytes() == &**name) =>
                {
                    Err(format!("only {} can be verified", json::SIGNATURES.replace(' ', ", ")))
                }
                _ => Ok(()),
            },
            _ => Ok(()),
        }
    }

    /// What the configuration must provide for these arguments, or should warn about.
    pub(crate) fn mention(self, args: &[Arg]) -> Option<Mention> {
        let Self::Row(row) = self else { return None };
        let certificate = |name: &[u8], decrypts| {
            Some(Mention::JwtCertificate { name: crate::raw::hide(name), decrypts })
        };
        match (row.names[0], args) {
            ("jwt_verify_cert", [_, Arg::Text(name)]) => certificate(name, false),
            ("jwt_decrypt_cert", [Arg::Text(name)]) => certificate(name, true),
            (name @ ("aes_cbc_dec" | "aes_cbc_enc"), [.., Arg::Text(_) | Arg::Variable(_)]) => {
                Some(Mention::WeakKey(format!(
                    "converter '{name}': CBC authenticates nothing, so the AAD is ignored; use GCM"
                )))
            }
            _ => None,
        }
    }

    pub(crate) fn convert<'a>(
        self,
        value: Value<'a>,
        args: &'a [Arg],
        inputs: &Inputs<'a>,
    ) -> Option<Value<'a>> {
        match self {
            Self::Row(row) => {
                let value = match row.input {
                    Some(kind) => value.cast(kind)?,
                    None => value,
                };
                (row.run)(value, args, inputs)
            }
            Self::Counter(counter) => counter.convert(value, args, inputs),
            Self::Script => script::call(inputs, args, Some(value)),
        }
    }
}

/// Converts a map's value to the converter's output type.
pub(crate) fn mapped(text: &[u8], kind: Type) -> Option<Value<'_>> {
    let value = Value::text(text);
    match kind {
        // As in HAProxy, a value without digits is 0, and an overflow saturates.
        Type::Int => {
            let digits = text.strip_prefix(b"-").or_else(|| text.strip_prefix(b"+"));
            let digits = digits.unwrap_or(text);
            digits.iter().all(u8::is_ascii_digit).then(|| Value::Int(value.to_int().unwrap_or(0)))
        }
        _ => value.cast(kind),
    }
}

/// The first argument as a number: a literal or a variable's value.
fn operand(args: &[Arg], inputs: &Inputs<'_>) -> Option<i64> {
    match args.first()? {
        Arg::Int(number) => Some(*number),
        Arg::Variable(name) => variable(inputs, name)?.to_int(),
        _ => None,
    }
}

/// The mask of `has_ctl`: a bit for each of the bytes 0 to 31, and bit 32 for DEL.
fn controls(text: &[u8]) -> Option<u64> {
    const ALL: u64 = (1 << 33) - 1;
    match std::str::from_utf8(text).ok()? {
        "" => Some(ALL & !(1 << b'\t')),
        "any" => Some(ALL),
        "http" => Some(1 | 1 << b'\n' | 1 << b'\r'),
        text => match text.strip_prefix("0x") {
            Some(digits) => u64::from_str_radix(digits, 16).ok(),
            None => text.parse().ok(),
        },
    }
}

/// The conditions of `when`, each followed by its negation.
const WHEN_CONDITIONS: &str = "acl !acl error !error normal !normal forwarded !forwarded toapplet !toapplet \
                         processed !processed stopping !stopping";

/// Evaluates the condition of `when`.
fn evaluate_when(args: &[Arg], inputs: &Inputs<'_>) -> Option<bool> {
    let (record, word) = (inputs.record, args.int(0)?);
    let is_forwarded = inputs.server.is_some() || record.server_address.is_some();
    // `<STATS>`, `<CACHE>`, `<lua.name>`
    let is_applet = record.server.as_ref().is_some_and(|name| name.starts_with('<'));
    let holds = match (word / 2, args.get(1)) {
        (0, Some(Arg::Condition(condition))) => condition.holds(inputs) == Holds::Yes,
        (1, _) => record.has_failed(),
        (2, _) => !record.has_failed(),
        (3, _) => is_forwarded,
        (4, _) => is_applet,
        (5, _) => is_forwarded || is_applet,
        _ => inputs.process.process().stopping,
    };
    Some(holds == (word % 2 == 0))
}

/// A string argument: a literal or a variable's value.
fn text_or_variable<'a>(args: &'a [Arg], at: usize, inputs: &Inputs<'_>) -> Option<Cow<'a, [u8]>> {
    match args.get(at)? {
        Arg::Text(text) => Some(Cow::Borrowed(text)),
        Arg::Variable(name) => variable(inputs, name).map(Value::into_bytes),
        _ => None,
    }
}

/// Whether a literal has a length or a character that is invalid in base64.
fn is_invalid_base64(arg: &Arg) -> bool {
    let Arg::Text(text) = arg else { return false };
    let is_digit = |byte: &u8| byte.is_ascii_alphanumeric() || b"+/=".contains(byte);
    !text.len().is_multiple_of(4) || !text.iter().all(is_digit)
}

/// Looks a value up in a map.
pub(crate) fn look_up<'a>(
    value: Value<'a>,
    args: &'a [Arg],
) -> Result<Option<Value<'a>>, TooManySteps> {
    let Some(Arg::Map(patterns, kind)) = args.first() else { return Ok(None) };
    Ok(match patterns.find(&value, crate::pattern::Entry::value)?.flatten() {
        Some(found) => mapped(&crate::raw::show(found.as_bytes()), *kind).map(Value::into_owned),
        None => match args.get(1) {
            Some(Arg::Text(default)) => mapped(default, *kind),
            _ => None,
        },
    })
}

/// Like [`look_up`], but returns the matching key.
fn look_up_key<'a>(value: Value<'a>, args: &'a [Arg], inputs: &Inputs<'a>) -> Option<Value<'a>> {
    let Some(Arg::Map(patterns, _)) = args.first() else { return None };
    let found = patterns.find(&value, |entry| crate::raw::show(entry.key.as_bytes()).into_owned());
    inputs.checked(found)?.map(|key| Value::Text(Cow::Owned(key)))
}

/// Like [`look_up`], but replaces `\1` and so on in the map's value with capture groups.
fn look_up_groups<'a>(value: Value<'a>, args: &'a [Arg], inputs: &Inputs<'a>) -> Option<Value<'a>> {
    let Some(Arg::Map(patterns, _)) = args.first() else { return None };
    let text = value.bytes();
    let found = patterns.find_regex(&text, |regex, entry| {
        regex.replace_all_of(&text, &crate::raw::show(entry.value().unwrap_or_default().as_bytes()))
    });
    match inputs.checked(found.and_then(Option::transpose))?.flatten() {
        Some(found) => Some(Value::Text(Cow::Owned(found))),
        None => match args.get(1) {
            Some(Arg::Text(default)) => Some(Value::text(default)),
            _ => None,
        },
    }
}
