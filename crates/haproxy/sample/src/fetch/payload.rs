//! Fetches for the bytes that `tcp-request content` and `tcp-response content` inspect: the raw payload, the TLS
//! ClientHello and RDP cookies.

use std::borrow::Cow;

use super::{Row, each_sni_form, number};
use crate::args::{Arg, Args, Kind};
use crate::expression::Needs;
use crate::inputs::{Bytes, Inputs};
use crate::value::Type::{Binary, Bool, Int, Text};
use crate::value::{Found, Value};

const PAYLOAD: Needs = Needs::PAYLOAD;
/// The value may change with more bytes.
const GROWING: Needs = PAYLOAD.union(Needs::MAY_CHANGE);

pub(super) static ROWS: &[Row] = &[
    Row::new(&["req.len", "req_len"], Int, |inputs, _| length(inputs, inputs.request))
        .needs(GROWING),
    Row::new(&["res.len"], Int, |inputs, _| length(inputs, inputs.response)).needs(GROWING),
    Row::new(&["wait_end"], Bool, |inputs, _| {
        // Among the rules on an HTTP request, only `tcp-request content` waits.
        let is_request =
            inputs.record.http && inputs.request.is_some() && inputs.response.is_none();
        let is_over = inputs.payload.complete || is_request;
        match is_over && !inputs.body_follows {
            true => Value::Bool(true).into(),
            false => Found::NotYet,
        }
    }),
    Row::new(&["req.payload", "res.payload", "payload"], Binary, |inputs, args| {
        let start = args.int(0).and_then(|it| usize::try_from(it).ok());
        let length = args.int(1).and_then(|it| usize::try_from(it).ok());
        start.zip(length).map_or(Found::Nothing, |(start, length)| part(inputs, start, length))
    })
    .args(2, &[Kind::Int, Kind::Int])
    .needs(GROWING),
    Row::new(&["req.payload_lv", "res.payload_lv", "payload_lv"], Binary, with_length)
        .args(2, &[Kind::Int, Kind::Int, Kind::Text])
        .needs(GROWING),
    Row::new(&["req.proto_http", "req_proto_http"], Bool, is_http).needs(PAYLOAD),
    Row::new(&["req.ssl_hello_type", "req_ssl_hello_type"], Int, |inputs, _| {
        hello(inputs, |_| Some(Value::Int(1)))
    })
    .needs(PAYLOAD),
    Row::new(&["res.ssl_hello_type", "rep_ssl_hello_type"], Int, |inputs, _| {
        match inputs.payload.data {
            // Wait for the whole message: later rules read its session ID.
            [22, 3, _, _, _, kind, high, middle, low, rest @ ..]
                if rest.len() >= u32::from_be_bytes([0, *high, *middle, *low]) as usize =>
            {
                number(*kind).into()
            }
            [22, 3, ..] | [22] | [] => incomplete(inputs.payload),
            _ => Found::Nothing,
        }
    })
    .needs(PAYLOAD),
    Row::new(&["req.ssl_ver", "req_ssl_ver"], Int, |inputs, _| {
        match inputs.payload.data {
            // An SSL 2 hello, with which old clients also offer later versions.
            [0x80..=0xff, _, 1, major @ (0 | 3), minor, ..] => version(*major, *minor).into(),
            [0x80..=0xff] | [0x80..=0xff, _] | [0x80..=0xff, _, 1] | [0x80..=0xff, _, 1, _] => {
                incomplete(inputs.payload)
            }
            _ => hello(inputs, |hello| Some(version(*hello.get(4)?, *hello.get(5)?))),
        }
    })
    .needs(PAYLOAD),
    Row::new(&["req.ssl_sni", "req_ssl_sni"], Text, |inputs, _| sni(inputs))
        .each(|inputs, _, visit| {
            let Found::Value(Value::Text(Cow::Borrowed(name))) = sni(inputs) else { return false };
            each_sni_form(name, visit)
        })
        .needs(PAYLOAD),
    Row::new(&["req.ssl_alpn"], Text, |inputs, _| {
        hello(inputs, |hello| protocols(hello).next().map(Value::text))
    })
    .each(|inputs, _, visit| {
        // The main fetch has already reported whether more input is needed.
        let hello = hello(inputs, |hello| Some(Value::Binary(Cow::Borrowed(hello))));
        let Found::Value(Value::Binary(Cow::Borrowed(hello))) = hello else { return false };
        protocols(hello).any(|name| visit(Value::text(name)))
    })
    .needs(PAYLOAD),
    Row::new(&["req.ssl_cipherlist"], Binary, |inputs, _| {
        hello(inputs, |hello| list(hello.get(39 + usize::from(*hello.get(38)?)..)?))
    })
    .needs(PAYLOAD),
    Row::new(&["req.ssl_supported_groups"], Binary, |inputs, _| {
        hello(inputs, |hello| list(extension(hello, 10)?))
    })
    .needs(PAYLOAD),
    Row::new(&["req.ssl_sigalgs"], Binary, |inputs, _| {
        hello(inputs, |hello| list(extension(hello, 13)?))
    })
    .needs(PAYLOAD),
    Row::new(&["req.ssl_keyshare_groups"], Binary, |inputs, _| hello(inputs, key_groups))
        .needs(PAYLOAD),
    Row::new(&["req.ssl_ec_ext"], Bool, |inputs, _| {
        hello(inputs, |hello| Some(Value::Bool(extension(hello, 10).is_some())))
    })
    .needs(PAYLOAD),
    Row::new(&["req.ssl_st_ext"], Int, |inputs, _| {
        hello(inputs, |hello| {
            Some(Value::Int(match extension(hello, 35) {
                None => 0,
                Some([]) => 1,
                Some(_) => 2,
            }))
        })
    })
    .needs(PAYLOAD),
    Row::new(&["req.rdp_cookie", "rdp_cookie", "req_rdp_cookie"], Text, |inputs, args| {
        rdp_cookie(inputs, args.text(0))
    })
    .args(0, &[Kind::Text])
    .needs(PAYLOAD),
    Row::new(
        &["req.rdp_cookie_cnt", "rdp_cookie_cnt", "req_rdp_cookie_cnt"],
        Int,
        |inputs, args| match rdp_cookie(inputs, args.text(0)) {
            Found::Value(_) => Value::Int(1).into(),
            Found::Nothing => Value::Int(0).into(),
            Found::NotYet => Found::NotYet,
        },
    )
    .args(0, &[Kind::Text])
    .needs(PAYLOAD),
    Row::new(&["distcc_param"], Int, |inputs, args| {
        let (parameter, _) = match token(inputs, args) {
            Ok(found) => found,
            Err(missing) => return missing,
        };
        number(parameter).into()
    })
    .args(1, &[Kind::Text, Kind::Int])
    .needs(PAYLOAD),
    Row::new(&["distcc_body"], Binary, |inputs, args| {
        let (length, after) = match token(inputs, args) {
            Ok(found) => found,
            Err(missing) => return missing,
        };
        match after.get(..length as usize) {
            Some(body) => Value::Binary(Cow::Borrowed(body)).into(),
            None => incomplete(inputs.payload),
        }
    })
    .args(1, &[Kind::Text, Kind::Int])
    .needs(PAYLOAD),
];

/// The length of the payload or, for a parsed message, of what HAProxy would have buffered.
fn length<'a>(inputs: &Inputs<'a>, head: Option<&http::Head>) -> Found<'a> {
    let length = match head {
        Some(head) if inputs.record.http => {
            head.size() + inputs.body.data.len().max(inputs.payload.data.len())
        }
        _ => inputs.payload.data.len(),
    };
    number(length as u64).into()
}

/// The distcc tokens that have only a number. In all others, the number is the length of a body.
const BARE: [&[u8]; 5] = [b"DIST", b"ARGC", b"DONE", b"STAT", b"NFIL"];

/// Finds a distcc token by name and occurrence. Returns its number, and the bytes after it.
fn token<'a>(inputs: &Inputs<'a>, args: &[Arg]) -> Result<(u32, &'a [u8]), Found<'a>> {
    let mut rest = inputs.payload.data;
    let mut left = args.int(1).unwrap_or(1).max(1);
    loop {
        let Some((head, after)) = rest.split_at_checked(12) else {
            return Err(incomplete(inputs.payload));
        };
        let (name, digits) = head.split_at(4);
        let digits = std::str::from_utf8(digits).ok();
        let Some(number) = digits.and_then(|digits| u32::from_str_radix(digits, 16).ok()) else {
            return Err(Found::Nothing);
        };
        if name == args.text(0) {
            left -= 1;
            if left == 0 {
                return Ok((number, after));
            }
        }
        rest = match BARE.contains(&name) {
            true => after,
            false => after.get(number as usize..).ok_or_else(|| incomplete(inputs.payload))?,
        };
    }
}

/// An SSL or TLS version, encoded like version patterns.
fn version(major: u8, minor: u8) -> Value<'static> {
    Value::Int(i64::from(major) << 16 | i64::from(minor))
}

/// The protocols that a ClientHello offers (ALPN).
fn protocols(hello: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut rest = extension(hello, 16).and_then(|list| list.get(2..)).unwrap_or_default();
    std::iter::from_fn(move || {
        let (&length, after) = rest.split_first()?;
        let (name, after) = after.split_at_checked(usize::from(length))?;
        rest = after;
        Some(name)
    })
}

/// A ClientHello list with a two-byte length prefix.
fn list(bytes: &[u8]) -> Option<Value<'_>> {
    Some(Value::Binary(bytes.get(2..2 + usize::from(read_u16(bytes)?))?.into()))
}

/// The groups for which a ClientHello has key shares.
fn key_groups(hello: &[u8]) -> Option<Value<'_>> {
    let (mut rest, mut groups) = (extension(hello, 51)?.get(2..)?, Vec::new());
    while let Some((group, key)) = rest.split_at_checked(2) {
        groups.extend_from_slice(group);
        rest = key.get(2 + usize::from(read_u16(key)?)..)?;
    }
    Some(Value::Binary(groups.into()))
}

/// The result for truncated input: wait, unless no more will arrive.
fn incomplete(payload: Bytes<'_>) -> Found<'static> {
    if payload.complete { Found::Nothing } else { Found::NotYet }
}

/// `length` bytes from `start`, or all available ones if `length` is 0.
fn part<'a>(inputs: &Inputs<'a>, start: usize, length: usize) -> Found<'a> {
    let data = inputs.payload.data;
    let found = match length {
        0 => data.get(start..).filter(|it| !it.is_empty()),
        _ => data.get(start..start.saturating_add(length)),
    };
    found.map_or_else(|| incomplete(inputs.payload), |it| Value::Binary(Cow::Borrowed(it)).into())
}

/// `payload_lv`: bytes whose big-endian length is read from the stream.
fn with_length<'a>(inputs: &Inputs<'a>, args: &'a [Arg]) -> Found<'a> {
    let offset_arg = |at| args.int(at).and_then(|it| usize::try_from(it).ok());
    let Some((start, size)) = offset_arg(0).zip(offset_arg(1)) else { return Found::Nothing };
    let end = start.saturating_add(size);
    let Some(digits) = inputs.payload.data.get(start..end) else {
        return incomplete(inputs.payload);
    };
    let length = digits
        .iter()
        .fold(0_usize, |sum, &byte| sum.saturating_mul(256).saturating_add(usize::from(byte)));
    // A sign makes the second offset relative to the end of the length field.
    let text = std::str::from_utf8(args.text(2)).unwrap_or_default();
    let offset = text.parse::<i64>().unwrap_or(0);
    let start = match text.as_bytes().first() {
        None => end,
        Some(b'+' | b'-') => end.saturating_add_signed(offset as isize),
        Some(_) => usize::try_from(offset).unwrap_or(0),
    };
    if length == 0 { Found::Nothing } else { part(inputs, start, length) }
}

fn is_http<'a>(inputs: &Inputs<'a>, _: &'a [Arg]) -> Found<'a> {
    // HTTP/2 clients start with a preface that looks like a request.
    let preface = &http::h2::PREFACE[..18];
    if inputs.request.is_some() || inputs.payload.data.starts_with(preface) {
        return Value::Bool(true).into();
    }
    let mut head = http::Head::default();
    let limits = http::h1::Limits { head: 64 * 1024, headers: 1000 };
    match http::h1::parse_request(inputs.payload.data, &mut head, &limits, false) {
        Ok(Some(_)) => Value::Bool(true).into(),
        Ok(None) => incomplete(inputs.payload),
        Err(_) => Value::Bool(false).into(),
    }
}

/// The SNI name in the client's hello.
fn sni<'a>(inputs: &Inputs<'a>) -> Found<'a> {
    hello(inputs, |hello| {
        // A list of names, of which the first is the host name.
        let names = extension(hello, 0)?;
        let length = usize::from(u16::from_be_bytes([*names.get(3)?, *names.get(4)?]));
        (names[2] == 0).then(|| names.get(5..5 + length).map(Value::text))?
    })
}

/// Reads the ClientHello at the beginning of the stream, from its type on.
fn hello<'a>(inputs: &Inputs<'a>, read: fn(&'a [u8]) -> Option<Value<'a>>) -> Found<'a> {
    let data = inputs.payload.data;
    match data {
        // Some servers accept records of any later version, so these must not hide a name from rules.
        [22, 3..=255, _, high, low, rest @ ..] => {
            let length = usize::from(u16::from_be_bytes([*high, *low]));
            match rest.get(..length) {
                Some(hello) if hello.first() == Some(&1) => read(hello).into(),
                Some(_) => Found::Nothing,
                None => incomplete(inputs.payload),
            }
        }
        [22, 3..=255, ..] | [22] | [] => incomplete(inputs.payload),
        _ => Found::Nothing,
    }
}

/// The content of an extension of a ClientHello.
fn extension(hello: &[u8], wanted: u16) -> Option<&[u8]> {
    // Type, length, version, random.
    let rest = hello.get(38..)?;
    let rest = rest.get(1 + usize::from(*rest.first()?)..)?;
    let rest = rest.get(2 + usize::from(read_u16(rest)?)..)?;
    let rest = rest.get(1 + usize::from(*rest.first()?)..)?;
    let mut rest = rest.get(2..)?;
    while let Some(kind) = read_u16(rest) {
        let length = usize::from(read_u16(rest.get(2..)?)?);
        let content = rest.get(4..4 + length)?;
        if kind == wanted {
            return Some(content);
        }
        rest = &rest[4 + length..];
    }
    None
}

fn read_u16(bytes: &[u8]) -> Option<u16> {
    Some(u16::from_be_bytes([*bytes.first()?, *bytes.get(1)?]))
}

/// The cookie in the first packet of an RDP client: `Cookie: mstshash=value`.
fn rdp_cookie<'a>(inputs: &Inputs<'a>, name: &[u8]) -> Found<'a> {
    const START: usize = 11;
    const COOKIE: &[u8] = b"Cookie:";
    let data = inputs.payload.data;
    let Some(rest) = data.get(START..) else { return incomplete(inputs.payload) };
    if data[0] != 3 || !rest.starts_with(&COOKIE[..rest.len().min(COOKIE.len())]) {
        return Found::Nothing;
    }
    let Some(end) = rest.windows(2).position(|window| window == b"\r\n") else {
        return incomplete(inputs.payload);
    };
    let cookie = rest[COOKIE.len()..end].trim_ascii();
    let Some(equal) = cookie.iter().position(|&byte| byte == b'=') else { return Found::Nothing };
    let fits = name.is_empty() || cookie[..equal].eq_ignore_ascii_case(name);
    fits.then(|| Value::text(&cookie[equal + 1..])).into()
}
