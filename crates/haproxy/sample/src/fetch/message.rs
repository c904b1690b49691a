//! Fetches for HTTP messages: start lines, headers, cookies, parameters, credentials and bodies.

use std::borrow::Cow;
use std::net::IpAddr;

use http::list::values;
use http::url::{path, path_and_query};
use http::{Head, Version, cookie};
use proxy_select::hash::{avalanche, sdbm};

use super::{Row, number, owned};
use crate::args::{Arg, Args, Kind};
use crate::compiler::STANDARD_METHODS;
use crate::convert::codes;
use crate::convert::text::{host_of, port_of};
use crate::expression::Needs;
use crate::inputs::Inputs;
use crate::path_forms::PathForm;
use crate::record::RuleError;
use crate::value::Type::{Address, Binary, Bool, Int, Method, Text};
use crate::value::{Found, Value, whole_address};

const REQUEST: Needs = Needs::REQUEST;
const RESPONSE: Needs = Needs::RESPONSE;
const MESSAGE: Needs = Needs::MESSAGE;
const PASSWORD: Needs = Needs::REQUEST.union(Needs::PASSWORD);
const PATH: Needs = Needs::REQUEST.union(Needs::PATH);
/// A header name and an occurrence: 1 is the first, −1 the last.
const HEADER: &[Kind] = &[Kind::Header, Kind::Int];
const NAME: &[Kind] = &[Kind::Text];
/// Makes a parameter's name case-insensitive.
const ANY_CASE: Kind = Kind::Word("i");

/// The rows for both directions, `req.…` and `res.…`, each with its legacy names.
macro_rules! both {
    ($function:ident, $kind:expr, $required:expr, $args:expr, [$($request:literal),+], [$($response:literal),+]) => {
        [
            Row::new(&[$($request),+], $kind, |inputs, args| $function(inputs.request, args).into())
                .args($required, $args).needs(REQUEST),
            Row::new(&[$($response),+], $kind, |inputs, args| $function(inputs.response, args).into())
                .args($required, $args).needs(RESPONSE),
        ]
    };
}

const HEADERS: [Row; 2] = both!(header, Text, 0, HEADER, ["req.hdr"], ["res.hdr", "shdr"]);
const FULL_HEADERS: [Row; 2] = both!(field, Text, 0, HEADER, ["req.fhdr"], ["res.fhdr"]);
const COUNTS: [Row; 2] =
    both!(header_count, Int, 0, HEADER, ["req.hdr_cnt"], ["res.hdr_cnt", "shdr_cnt"]);
const FULL_COUNTS: [Row; 2] =
    both!(full_header_count, Int, 0, HEADER, ["req.fhdr_cnt"], ["res.fhdr_cnt"]);
const ADDRESSES: [Row; 2] =
    both!(header_address, Address, 0, HEADER, ["req.hdr_ip"], ["res.hdr_ip", "shdr_ip"]);
const NUMBERS: [Row; 2] =
    both!(header_number, Int, 0, HEADER, ["req.hdr_val"], ["res.hdr_val", "shdr_val"]);
const NAMES: [Row; 2] = both!(names, Text, 0, NAME, ["req.hdr_names"], ["res.hdr_names"]);
const RAW_HEADERS: [Row; 2] = both!(fields, Text, 0, &[], ["req.hdrs"], ["res.hdrs"]);
const BINARY_HEADERS: [Row; 2] =
    both!(binary_headers, Binary, 0, &[], ["req.hdrs_bin"], ["res.hdrs_bin"]);
const VERSIONS: [Row; 2] =
    both!(version, Text, 0, &[], ["req.ver", "req_ver"], ["res.ver", "resp_ver"]);

/// Selects one row of a pair at compile time.
const fn row(rows: [Row; 2], at: usize) -> Row {
    let [first, second] = rows;
    if at == 0 { first } else { second }
}

pub(super) static ROWS: &[Row] = &[
    row(HEADERS, 0).each(|inputs, args, visit| each_header(inputs.request, args, visit)),
    row(HEADERS, 1).each(|inputs, args, visit| each_header(inputs.response, args, visit)),
    row(FULL_HEADERS, 0).each(|inputs, args, visit| each_full_header(inputs.request, args, visit)),
    row(FULL_HEADERS, 1).each(|inputs, args, visit| each_full_header(inputs.response, args, visit)),
    row(COUNTS, 0),
    row(COUNTS, 1),
    row(FULL_COUNTS, 0),
    row(FULL_COUNTS, 1),
    row(ADDRESSES, 0).each(|inputs, args, visit| each_address(inputs.request, args, visit)),
    row(ADDRESSES, 1).each(|inputs, args, visit| each_address(inputs.response, args, visit)),
    row(NUMBERS, 0).each(|inputs, args, visit| each_number(inputs.request, args, visit)),
    row(NUMBERS, 1).each(|inputs, args, visit| each_number(inputs.response, args, visit)),
    row(NAMES, 0),
    row(NAMES, 1),
    row(RAW_HEADERS, 0),
    row(BINARY_HEADERS, 0),
    row(BINARY_HEADERS, 1),
    row(RAW_HEADERS, 1),
    row(VERSIONS, 0),
    row(VERSIONS, 1),
    // Without a direction, these read the current message.
    Row::new(&["hdr"], Text, |inputs, args| header(message(inputs), args).into())
        .args(0, HEADER)
        .needs(MESSAGE)
        .each(|inputs, args, visit| each_header(message(inputs), args, visit)),
    Row::new(&["hdr_cnt"], Int, |inputs, args| header_count(message(inputs), args).into())
        .args(0, HEADER)
        .needs(MESSAGE),
    Row::new(&["hdr_ip"], Address, |inputs, args| header_address(message(inputs), args).into())
        .args(0, HEADER)
        .needs(MESSAGE)
        .each(|inputs, args, visit| each_address(message(inputs), args, visit)),
    Row::new(&["hdr_val"], Int, |inputs, args| header_number(message(inputs), args).into())
        .args(0, HEADER)
        .needs(MESSAGE)
        .each(|inputs, args, visit| each_number(message(inputs), args, visit)),
    // Cookies.
    Row::new(&["cookie"], Text, |inputs, args| {
        one_cookie(message(inputs), cookie_header(inputs), args).map(Value::text).into()
    })
    .args(0, NAME)
    .needs(MESSAGE)
    .each(|inputs, args, visit| {
        cookies(message(inputs), cookie_header(inputs), args).map(Value::text).any(visit)
    }),
    Row::new(&["req.cook", "cook"], Text, |inputs, args| {
        one_cookie(inputs.request, b"cookie", args).map(Value::text).into()
    })
    .args(0, NAME)
    .needs(REQUEST)
    .each(|inputs, args, visit| {
        cookies(inputs.request, b"cookie", args).map(Value::text).any(visit)
    }),
    Row::new(&["req.cook_cnt", "cook_cnt"], Int, |inputs, args| {
        number(cookies(inputs.request, b"cookie", args).count() as u64).into()
    })
    .args(0, NAME)
    .needs(REQUEST),
    Row::new(&["req.cook_val", "cook_val"], Int, |inputs, args| {
        one_cookie(inputs.request, b"cookie", args).map(int_or_zero).into()
    })
    .args(0, NAME)
    .needs(REQUEST)
    .each(|inputs, args, visit| {
        cookies(inputs.request, b"cookie", args).map(int_or_zero).any(visit)
    }),
    Row::new(&["res.cook", "scook"], Text, |inputs, args| {
        one_cookie(inputs.response, b"set-cookie", args).map(Value::text).into()
    })
    .args(0, NAME)
    .needs(RESPONSE)
    .each(|inputs, args, visit| {
        cookies(inputs.response, b"set-cookie", args).map(Value::text).any(visit)
    }),
    Row::new(&["res.cook_cnt", "scook_cnt"], Int, |inputs, args| {
        number(cookies(inputs.response, b"set-cookie", args).count() as u64).into()
    })
    .args(0, NAME)
    .needs(RESPONSE),
    Row::new(&["res.cook_val", "scook_val"], Int, |inputs, args| {
        one_cookie(inputs.response, b"set-cookie", args).map(int_or_zero).into()
    })
    .args(0, NAME)
    .needs(RESPONSE)
    .each(|inputs, args, visit| {
        cookies(inputs.response, b"set-cookie", args).map(int_or_zero).any(visit)
    }),
    request(&["req.cook_names"], |inputs, args| {
        cookie_names(inputs.request, b"cookie", args).into()
    })
    .args(0, NAME),
    Row::new(&["res.cook_names"], Text, |inputs, args| {
        cookie_names(inputs.response, b"set-cookie", args).into()
    })
    .args(0, NAME)
    .needs(RESPONSE),
    // The start line.
    Row::new(&["method"], Method, |inputs, _| {
        inputs.request.map(|head| Value::Method(Cow::Borrowed(method(head)))).into()
    })
    .needs(MESSAGE),
    // `*` and `host:port` have no path.
    request(&["path"], |inputs, _| {
        text(target(inputs).map(path).filter(|path| !path.is_empty())).into()
    })
    .needs(PATH),
    request(&["pathq"], |inputs, _| {
        text(target(inputs).map(path_and_query).filter(|path| !path.is_empty())).into()
    })
    .needs(PATH),
    request(&["query"], |inputs, args| {
        let query = inputs.request.and_then(Head::query);
        match query.filter(|query| args.int(0).is_some() && !query.is_empty()) {
            Some(query) => owned([b"?", query].concat()).into(),
            None => text(query).into(),
        }
    })
    .args(0, &[Kind::Word("with_qm")]),
    request(&["url"], |inputs, _| text(target(inputs)).into()).needs(PATH),
    request(&["base"], |inputs, _| base(inputs, path).map(owned).into()).needs(PATH),
    request(&["baseq"], |inputs, _| base(inputs, path_and_query).map(owned).into()).needs(PATH),
    Row::new(&["base32"], Int, |inputs, _| base(inputs, path).map(hashed).into()).needs(PATH),
    Row::new(&["url32"], Int, |inputs, _| base(inputs, path_and_query).map(hashed).into())
        .needs(PATH),
    Row::new(&["base32+src"], Binary, |inputs, _| with_source(inputs, path).into()).needs(PATH),
    Row::new(&["url32+src"], Binary, |inputs, _| with_source(inputs, path_and_query).into())
        .needs(PATH),
    Row::new(&["url_ip"], Address, |inputs, _| {
        destination(inputs).map(|(address, _)| Value::Address(address)).into()
    })
    .needs(REQUEST),
    Row::new(&["url_port"], Int, |inputs, _| {
        destination(inputs).map(|(_, port)| number(port)).into()
    })
    .needs(REQUEST),
    Row::new(&["url_param", "urlp"], Text, |inputs, args| {
        parameters(inputs, args).next().map(Value::text).into()
    })
    .args(0, &[Kind::Text, Kind::Text, ANY_CASE])
    .needs(REQUEST)
    .each(|inputs, args, visit| parameters(inputs, args).map(Value::text).any(visit)),
    Row::new(&["url_param_val", "urlp_val"], Int, |inputs, args| {
        parameters(inputs, args).next().map(int_or_zero).into()
    })
    .args(0, &[Kind::Text, Kind::Text, ANY_CASE])
    .needs(REQUEST)
    .each(|inputs, args, visit| parameters(inputs, args).map(int_or_zero).any(visit)),
    Row::new(&["status"], Int, |inputs, _| {
        inputs.response.map(|head| number(head.status())).into()
    })
    .needs(RESPONSE),
    // The status that the client gets, even while a local response is being built.
    Row::new(&["txn.status"], Int, |inputs, _| {
        let declared = Some(inputs.record.status).filter(|status| *status != 0);
        declared.or(inputs.response.map(Head::status)).map(number).into()
    })
    .needs(RESPONSE),
    Row::new(&["server_status"], Int, |inputs, _| {
        Some(inputs.record.server_status).filter(|status| *status != 0).map(number).into()
    })
    .needs(RESPONSE),
    Row::new(&["http_first_req"], Bool, |inputs, _| Value::Bool(inputs.first_request).into()),
    Row::new(&["unique-id"], Text, |inputs, _| {
        inputs.unique_id().map(|id| Value::Text(id.into())).into()
    })
    .needs(Needs::SCRIPT),
    // The trace context of `tracing-sample`. HAProxy lacks these.
    Row::new(&["trace_id"], Text, |inputs, _| {
        inputs.record.trace_context.map(|it| Value::Text(it.trace_id_text().into())).into()
    }),
    Row::new(&["span_id"], Text, |inputs, _| {
        inputs.record.trace_context.map(|it| Value::Text(it.span_id_text().into())).into()
    }),
    Row::new(&["trace_sampled"], Bool, |inputs, _| {
        inputs.record.trace_context.map(|it| Value::Bool(it.is_sampled())).into()
    }),
    // Captures.
    Row::new(&["capture.req.hdr"], Text, |inputs, args| {
        captured(inputs.record.slots(false, inputs.captured_request), args).into()
    })
    .args(1, &[Kind::Int]),
    Row::new(&["capture.res.hdr"], Text, |inputs, args| {
        captured(inputs.record.slots(true, inputs.captured_response), args).into()
    })
    .args(1, &[Kind::Int]),
    Row::new(&["capture.req.method"], Text, |inputs, _| text(start_line(inputs, 0)).into()),
    Row::new(&["capture.req.uri"], Text, |inputs, _| {
        let path = inputs
            .form
            .and_then(PathForm::target)
            .or_else(|| start_line(inputs, 1))
            .map(path_and_query);
        text(path.filter(|path| path.first() == Some(&b'/'))).into()
    })
    .needs(Needs::PATH),
    // HTTP/2 and later are reported as 1.1 too.
    Row::new(&["capture.req.ver"], Text, |inputs, _| {
        let version = start_line(inputs, 2).map(|version| match version {
            b"HTTP/1.0" => b"HTTP/1.0".as_slice(),
            _ => b"HTTP/1.1",
        });
        text(version).into()
    }),
    Row::new(&["capture.res.ver"], Text, |inputs, _| {
        inputs.response.map(|head| owned([b"HTTP/", digits(head)].concat())).into()
    }),
    // Bodies.
    Row::new(&["req.body"], Binary, |inputs, _| request_body(inputs).map(binary).into())
        .needs(Needs::BODY),
    Row::new(&["res.body"], Binary, |inputs, _| response_body(inputs).map(binary).into())
        .needs(Needs::BODY.union(Needs::MAY_CHANGE)),
    Row::new(&["req.body_len"], Int, |inputs, _| {
        request_body(inputs).map(|body| length(inputs, inputs.request, body)).into()
    })
    .needs(Needs::BODY),
    Row::new(&["res.body_len"], Int, |inputs, _| {
        response_body(inputs).map(|body| length(inputs, inputs.response, body)).into()
    })
    .needs(Needs::BODY),
    Row::new(&["req.body_size"], Int, |inputs, _| {
        request_body(inputs).map(|body| size(inputs.request, body)).into()
    })
    .needs(Needs::BODY),
    Row::new(&["res.body_size"], Int, |inputs, _| {
        response_body(inputs).map(|body| size(inputs.response, body)).into()
    })
    .needs(Needs::BODY),
    Row::new(&["req.body_param"], Text, |inputs, args| {
        body_parameters(inputs, args).next().map(Value::text).into()
    })
    .args(0, &[Kind::Text, ANY_CASE])
    .needs(Needs::BODY)
    .each(|inputs, args, visit| body_parameters(inputs, args).map(Value::text).any(visit)),
    // Authentication.
    Row::new(&["http_auth"], Bool, |inputs, args| {
        basic_credentials(inputs)
            .map(|login| Value::Bool(groups(inputs, login, args).is_some()))
            .into()
    })
    .args(1, &[Kind::Users])
    .needs(PASSWORD),
    Row::new(&["http_auth_group"], Text, |inputs, args| {
        basic_credentials(inputs)
            .and_then(|login| groups(inputs, login, args))
            .map(|(user, _)| owned(user))
            .into()
    })
    .args(1, &[Kind::Users])
    .needs(PASSWORD)
    .each(|inputs, args, visit| {
        let found = basic_credentials(inputs).and_then(|login| groups(inputs, login, args));
        found.is_some_and(|(_, groups)| {
            groups.iter().map(|it| Value::text(it.as_bytes())).any(visit)
        })
    }),
    request(&["http_auth_user"], |inputs, _| {
        basic_credentials(inputs).map(|(user, _)| owned(user)).into()
    }),
    request(&["http_auth_pass"], |inputs, _| {
        basic_credentials(inputs).map(|(_, word)| owned(word)).into()
    }),
    request(&["http_auth_type"], |inputs, _| {
        // HAProxy supports these two schemes, and normalizes their case.
        match credentials(inputs) {
            Some((kind, _)) if kind.eq_ignore_ascii_case(b"bearer") => {
                Value::text(b"Bearer").into()
            }
            _ => basic_credentials(inputs).map(|_| Value::text(b"Basic")).into(),
        }
    }),
    request(&["http_auth_bearer"], |inputs, args| {
        let name = args.text(0);
        let name = if name.is_empty() { inputs.record.authorization_header() } else { name };
        let value = inputs.request.and_then(|head| head.get(name));
        let (kind, token) = match value.and_then(|it| split_scheme(it, inputs)) {
            Some(found) => found,
            None => return Found::Nothing,
        };
        kind.eq_ignore_ascii_case(b"bearer").then(|| Value::text(token)).into()
    })
    .args(0, &[Kind::Header]),
];

const fn request(names: &'static [&'static str], get: super::Get) -> Row {
    Row::new(names, Text, get).needs(REQUEST)
}

/// As in HAProxy, a standard method stays as the client sent it, so that rules after a `set-method` still match.
fn method(request: &Head) -> &[u8] {
    let (original, now) = (request.original_method(), request.method());
    if original != now && STANDARD_METHODS.iter().any(|it| it.as_bytes() == original) {
        original
    } else {
        now
    }
}

/// The message that rules are currently processing.
fn message<'a>(inputs: &Inputs<'a>) -> Option<&'a Head> {
    inputs.response.or(inputs.request)
}

/// The name of the cookie header of the current message.
fn cookie_header(inputs: &Inputs<'_>) -> &'static [u8] {
    if inputs.response.is_some() { b"set-cookie" } else { b"cookie" }
}

/// The request body is unavailable once the response has arrived.
fn request_body<'a>(inputs: &Inputs<'a>) -> Option<&'a [u8]> {
    inputs.response.is_none().then_some(inputs.body.data)
}

/// The response to a health check comes without a request.
fn response_body<'a>(inputs: &Inputs<'a>) -> Option<&'a [u8]> {
    (inputs.response.is_some() || inputs.request.is_none()).then_some(inputs.body.data)
}

fn binary(body: &[u8]) -> Value<'_> {
    Value::Binary(Cow::Borrowed(body))
}

fn length(inputs: &Inputs<'_>, head: Option<&Head>, body: &[u8]) -> Value<'static> {
    let received = body.len();
    // Later changes to the head do not affect the length that SPOE agents have seen.
    let counted = match inputs.overrides.body_limits[usize::from(inputs.response.is_some())] {
        Some(limit) => received.min(limit),
        None => head.map_or(received, |head| inputs.process.body_length(head, received)),
    };
    number(counted as u64)
}

/// The `Content-Length`, or the received length if that is larger.
fn size(head: Option<&Head>, body: &[u8]) -> Value<'static> {
    let declared = head.and_then(|head| head.get(b"content-length"));
    let declared = declared.and_then(int).and_then(|it| it.to_int());
    Value::Int(declared.unwrap_or(0).max(body.len() as i64))
}

fn body_parameters<'a>(
    inputs: &Inputs<'a>,
    args: &'a [Arg],
) -> impl Iterator<Item = &'a [u8]> + use<'a> {
    parameter(request_body(inputs).unwrap_or_default(), args.text(0), b'&', args.int(1).is_some())
}

fn text(text: Option<&[u8]>) -> Option<Value<'_>> {
    text.map(Value::text)
}

fn int(text: &[u8]) -> Option<Value<'_>> {
    Value::text(text).to_int().map(Value::Int)
}

/// A header, cookie or parameter value as an integer; an empty one is 0.
fn int_or_zero(text: &[u8]) -> Value<'_> {
    int(text).unwrap_or(Value::Int(0))
}

fn header_lines<'a>(head: Option<&'a Head>, args: &'a [Arg]) -> impl Iterator<Item = &'a [u8]> {
    // Without a name, all headers match.
    let name = args.text(0);
    let fields = head.into_iter().flat_map(Head::headers);
    let fields = fields.filter(move |(own, _)| name.is_empty() || own.eq_ignore_ascii_case(name));
    // Rules may have added spaces around a value.
    fields.map(|(_, value)| value.trim_ascii())
}

fn header_values<'a>(head: Option<&'a Head>, args: &'a [Arg]) -> impl Iterator<Item = &'a [u8]> {
    header_lines(head, args).flat_map(values)
}

/// Selects an occurrence: 1 is the first; −1 and 0 are the last.
fn pick<'a, I: Iterator<Item = &'a [u8]>>(all: impl Fn() -> I, args: &[Arg]) -> Option<&'a [u8]> {
    match args.int(1).unwrap_or(0) {
        0 | -1 => all().last(),
        position if position > 0 => all().nth(position as usize - 1),
        position => all().nth(all().count().checked_sub(position.unsigned_abs() as usize)?),
    }
}

/// Passes all values to `visit`, or only the occurrence that the arguments select.
fn visit<'a, I: Iterator<Item = &'a [u8]>>(
    all: impl Fn() -> I,
    args: &[Arg],
    make: fn(&'a [u8]) -> Option<Value<'a>>,
    visit: &mut dyn FnMut(Value<'a>) -> bool,
) -> bool {
    if args.int(1).unwrap_or(0) == 0 {
        return all().filter_map(make).any(visit);
    }
    pick(all, args).and_then(make).is_some_and(visit)
}

fn header<'a>(head: Option<&'a Head>, args: &'a [Arg]) -> Option<Value<'a>> {
    pick(|| header_values(head, args), args).map(Value::text)
}

fn field<'a>(head: Option<&'a Head>, args: &'a [Arg]) -> Option<Value<'a>> {
    pick(|| header_lines(head, args), args).map(Value::text)
}

fn header_address<'a>(head: Option<&'a Head>, args: &'a [Arg]) -> Option<Value<'a>> {
    pick(|| header_values(head, args), args).and_then(address)
}

fn header_number<'a>(head: Option<&'a Head>, args: &'a [Arg]) -> Option<Value<'a>> {
    pick(|| header_values(head, args), args).map(int_or_zero)
}

fn header_count<'a>(head: Option<&'a Head>, args: &'a [Arg]) -> Option<Value<'a>> {
    head.map(|_| number(header_values(head, args).count() as u64))
}

fn full_header_count<'a>(head: Option<&'a Head>, args: &'a [Arg]) -> Option<Value<'a>> {
    head.map(|_| number(header_lines(head, args).count() as u64))
}

type Visitor<'v, 'a> = &'v mut dyn FnMut(Value<'a>) -> bool;

fn each_header<'a>(head: Option<&'a Head>, args: &'a [Arg], visitor: Visitor<'_, 'a>) -> bool {
    visit(|| header_values(head, args), args, |text| Some(Value::text(text)), visitor)
}

fn each_full_header<'a>(head: Option<&'a Head>, args: &'a [Arg], visitor: Visitor<'_, 'a>) -> bool {
    visit(|| header_lines(head, args), args, |text| Some(Value::text(text)), visitor)
}

fn each_address<'a>(head: Option<&'a Head>, args: &'a [Arg], visitor: Visitor<'_, 'a>) -> bool {
    visit(|| header_values(head, args), args, address, visitor)
}

fn each_number<'a>(head: Option<&'a Head>, args: &'a [Arg], visitor: Visitor<'_, 'a>) -> bool {
    visit(|| header_values(head, args), args, |text| Some(int_or_zero(text)), visitor)
}

fn address(text: &[u8]) -> Option<Value<'_>> {
    whole_address(text).map(Value::Address)
}

fn names<'a>(head: Option<&'a Head>, args: &'a [Arg]) -> Option<Value<'a>> {
    let delimiter = if args.text(0).is_empty() { b"," } else { args.text(0) };
    let all: Vec<&[u8]> = head?.headers().map(|(name, _)| name).collect();
    Some(owned(all.join(delimiter)))
}

fn fields<'a>(head: Option<&'a Head>, _: &'a [Arg]) -> Option<Value<'a>> {
    let mut all = Vec::new();
    for (name, value) in head?.headers() {
        all.extend_from_slice(&[name, b": ", value, b"\r\n"].concat());
    }
    all.extend_from_slice(b"\r\n");
    Some(owned(all))
}

/// All headers as SPOE length-prefixed strings, terminated by an empty header.
fn binary_headers<'a>(head: Option<&'a Head>, _: &'a [Arg]) -> Option<Value<'a>> {
    let mut all = Vec::new();
    for (name, value) in head?.headers().chain([(&b""[..], &b""[..])]) {
        for text in [name, value] {
            codes::put_number(text.len() as u64, &mut all);
            all.extend_from_slice(text);
        }
    }
    Some(Value::Binary(Cow::Owned(all)))
}

fn digits(head: &Head) -> &'static [u8] {
    match head.version() {
        Version::Http10 => b"1.0",
        Version::Http11 => b"1.1",
        Version::Http2 => b"2.0",
        Version::Http3 => b"3.0",
    }
}

fn version<'a>(head: Option<&'a Head>, _: &'a [Arg]) -> Option<Value<'a>> {
    head.map(|head| Value::text(digits(head)))
}

fn cookies<'a>(
    head: Option<&'a Head>,
    field: &'static [u8],
    args: &'a [Arg],
) -> impl Iterator<Item = &'a [u8]> {
    let name = args.text(0);
    // As in HAProxy, a header that contains only `name=` has no cookie.
    let fields = head.into_iter().flat_map(|head| head.all(field));
    let all = fields.filter(|value| value.len() > name.len() + 1).flat_map(move |value| {
        // Each `Set-Cookie` header sets one cookie; its attributes are not cookies.
        let count = if field == b"cookie" { usize::MAX } else { 1 };
        cookie::all(value).take(count)
    });
    all.filter(move |it| name.is_empty() || it.name == name).map(|it| it.value)
}

/// The names of all cookies, with a comma or the argument between them.
fn cookie_names(head: Option<&Head>, field: &[u8], args: &[Arg]) -> Option<Value<'static>> {
    let count = if field == b"cookie" { usize::MAX } else { 1 };
    let all = head?.all(field).flat_map(|value| cookie::all(value).take(count));
    let names: Vec<&[u8]> = all.map(|it| it.name).collect();
    Some(owned(names.join(args.text(0).first().unwrap_or(&b','))))
}

/// The last cookie of that name; without a name the first of all.
fn one_cookie<'a>(
    head: Option<&'a Head>,
    field: &'static [u8],
    args: &'a [Arg],
) -> Option<&'a [u8]> {
    let mut all = cookies(head, field, args);
    if args.text(0).is_empty() { all.next() } else { all.last() }
}

/// The request's target, in the path form that is being evaluated.
fn target<'a>(inputs: &Inputs<'a>) -> Option<&'a [u8]> {
    inputs.form.and_then(PathForm::target).or_else(|| inputs.request.map(Head::target))
}

/// The request's host, followed by its path.
fn base(inputs: &Inputs<'_>, path: fn(&[u8]) -> &[u8]) -> Option<Vec<u8>> {
    let head = inputs.request?;
    // The first value of a list, as in HAProxy: a comma must not let a request bypass a rule.
    let host = head.get(b"host").and_then(|host| values(host).next());
    Some([host.unwrap_or_default(), path(target(inputs)?)].concat())
}

fn hashed(text: Vec<u8>) -> Value<'static> {
    number(avalanche(sdbm(&text)))
}

fn with_source(inputs: &Inputs<'_>, path: fn(&[u8]) -> &[u8]) -> Option<Value<'static>> {
    let hash = avalanche(sdbm(&base(inputs, path)?)).to_be_bytes();
    let source = Value::Address(inputs.client.source?.ip()).into_binary();
    Some(Value::Binary(Cow::Owned([&hash, &*source].concat())))
}

/// The address and port of a target that is an HTTP URL with an IP address as its host.
fn destination(inputs: &Inputs<'_>) -> Option<(IpAddr, u32)> {
    let head = inputs.request?;
    let origin = head.target().strip_suffix(head.path_and_query())?;
    let (scheme, authority) = std::str::from_utf8(origin).ok()?.split_once("://")?;
    let (_, default_port) =
        [("http", 80), ("https", 443)].into_iter().find(|it| it.0.eq_ignore_ascii_case(scheme))?;
    let host = &authority[..host_of(authority.as_bytes()).len()];
    let port = port_of(authority.as_bytes());
    let address = whole_address(host.trim_matches(['[', ']']).as_bytes())?;
    Some((address, if port == 0 { default_port } else { port }))
}

fn parameters<'a>(
    inputs: &Inputs<'a>,
    args: &'a [Arg],
) -> impl Iterator<Item = &'a [u8]> + use<'a> {
    let delimiter = args.text(1).first().copied().unwrap_or(b'?');
    let path = inputs.request.map(Head::path_and_query).filter(|path| !path.is_empty());
    // A rule may have left the path without its first slash.
    let target = path.or_else(|| inputs.request.map(Head::target)).unwrap_or_default();
    let start = target.iter().position(|&byte| byte == delimiter).map_or(target.len(), |at| at + 1);
    parameter(&target[start..], args.text(0), delimiter, args.int(2).is_some())
}

/// The values of a parameter, or of all parameters if the name is empty.
fn parameter<'a>(
    query: &'a [u8],
    name: &'a [u8],
    delimiter: u8,
    any_case: bool,
) -> impl Iterator<Item = &'a [u8]> + use<'a> {
    let parts = query.split(move |&byte| matches!(byte, b'&' | b';') || byte == delimiter);
    parts.filter_map(move |part| value_in(part, name, any_case))
}

/// The value in `name=value`. An empty name matches any parameter.
pub(crate) fn value_in<'a>(part: &'a [u8], name: &[u8], any_case: bool) -> Option<&'a [u8]> {
    let equal = part.iter().position(|&byte| byte == b'=')?;
    let is_named = part[..equal] == *name || any_case && part[..equal].eq_ignore_ascii_case(name);
    (name.is_empty() || is_named).then(|| &part[equal + 1..])
}

fn captured<'a>(slots: Cow<'a, [Option<Vec<u8>>]>, args: &[Arg]) -> Option<Value<'a>> {
    let position = usize::try_from(args.int(0)?).ok()?;
    match slots {
        Cow::Borrowed(slots) => text(slots.get(position)?.as_deref()),
        Cow::Owned(slots) => slots.into_iter().nth(position)?.map(owned),
    }
}

/// A word of the request line as it was received.
fn start_line<'a>(inputs: &Inputs<'a>, at: usize) -> Option<&'a [u8]> {
    inputs.record.request_line.as_deref()?.split(|&byte| byte == b' ').nth(at)
}

/// Splits an `Authorization` value into scheme and credentials. Records that a rule has read them.
fn split_scheme<'a>(value: &'a [u8], inputs: &Inputs<'_>) -> Option<(&'a [u8], &'a [u8])> {
    inputs.record.has_credentials.set(true);
    let space = value.iter().position(|&byte| byte == b' ')?;
    Some((&value[..space], value[space..].trim_ascii()))
}

/// The first value of a list: `Basic …, Bearer …` has credentials for the proxy and for the application.
fn credentials<'a>(inputs: &Inputs<'a>) -> Option<(&'a [u8], &'a [u8])> {
    split_scheme(values(inputs.request?.get(inputs.record.authorization_header())?).next()?, inputs)
}

/// The user name and password of `Basic` authentication.
pub(crate) fn basic_credentials(inputs: &Inputs<'_>) -> Option<(Vec<u8>, Vec<u8>)> {
    let (kind, text) = credentials(inputs)?;
    if !kind.eq_ignore_ascii_case(b"basic") {
        return None;
    }
    let text = codes::from_base64(text, codes::STANDARD)?;
    let colon = text.iter().position(|&byte| byte == b':')?;
    Some((text[..colon].to_vec(), text[colon + 1..].to_vec()))
}

/// The name and groups of an authenticated user. Sets [`RuleError::Password`] if the password has not been hashed.
fn groups<'a>(
    inputs: &Inputs<'_>,
    (name, password): (Vec<u8>, Vec<u8>),
    args: &'a [Arg],
) -> Option<(Vec<u8>, &'a [String])> {
    let Some(Arg::Users(list)) = args.first() else { return None };
    let (user, record) = (list.user(&name)?, inputs.record);
    let is_accepted = user.accepts(&password, &record.password_checks);
    if is_accepted.is_none() {
        // This error can be cleared again, so it must not replace another.
        record.rule_error.set(record.rule_error.get().or(Some(RuleError::Password)));
    }
    is_accepted?.then_some((name, &user.groups))
}
