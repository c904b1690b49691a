//! Fetches of TLS sessions and certificates.

use std::borrow::Cow;

use x509::Certificate;

use super::{Row, each_sni_form, number, owned};
use crate::args::{Arg, Args, Kind};
use crate::convert::digest::sha1;
use crate::expression::Needs;
use crate::inputs::{Connection, Inputs, Tls, Verified};
use crate::value::Type::{Binary, Bool, Int, Text};
use crate::value::{Found, Value};

const NO_NPN: &str =
    "NPN is obsolete, so the fetch returns nothing; use ssl_fc_alpn or ssl_bc_alpn";

const TLS: Needs = Needs::TLS;
const SERVER: Needs = Needs::SERVER;
const NAME: &[Kind] = &[Kind::Text, Kind::Int, Kind::Text];

/// Rows of a certificate: the client's (`c`), our own (`f`), the server's (`s`).
macro_rules! certificate {
    ($of:ident, $needs:expr, $der:literal, $s_dn:literal, $i_dn:literal, $serial:literal,
     $sha1:literal, $after:literal, $before:literal, $version:literal, $key:literal,
     $signature:literal) => {
        [
            Row::new(&[$der], Binary, |inputs, _| {
                $of(inputs).map(|der| Value::Binary(Cow::Borrowed(der))).into()
            })
            .needs($needs),
            Row::new(&[$s_dn], Text, |inputs, args| {
                parsed($of(inputs)).and_then(|it| name(it.subject, args)).into()
            })
            .args(0, NAME)
            .needs($needs),
            Row::new(&[$i_dn], Text, |inputs, args| {
                parsed($of(inputs)).and_then(|it| name(it.issuer, args)).into()
            })
            .args(0, NAME)
            .needs($needs),
            Row::new(&[$serial], Binary, |inputs, _| {
                parsed($of(inputs))
                    .map(|it| Value::Binary(Cow::Owned(x509::number(it.serial))))
                    .into()
            })
            .needs($needs),
            Row::new(&[$sha1], Binary, |inputs, _| {
                $of(inputs).map(|der| Value::Binary(Cow::Owned(sha1(der)))).into()
            })
            .needs($needs),
            Row::new(&[$after], Text, |inputs, _| {
                parsed($of(inputs)).and_then(|it| short(it.not_after)).map(owned).into()
            })
            .needs($needs),
            Row::new(&[$before], Text, |inputs, _| {
                parsed($of(inputs)).and_then(|it| short(it.not_before)).map(owned).into()
            })
            .needs($needs),
            Row::new(&[$version], Int, |inputs, _| {
                parsed($of(inputs)).map(|it| number(it.version)).into()
            })
            .needs($needs),
            Row::new(&[$key], Text, |inputs, _| {
                parsed($of(inputs)).map(|it| Value::text(it.key.as_bytes())).into()
            })
            .needs($needs),
            Row::new(&[$signature], Text, |inputs, _| {
                parsed($of(inputs)).map(|it| Value::text(it.signature.as_bytes())).into()
            })
            .needs($needs),
        ]
    };
}

/// Rows of a session: the client's (`fc`), the server's (`bc`).
macro_rules! session {
    ($is:expr, $of:ident, $side:ident, $needs:expr, $tls:literal, $protocol:literal, $cipher:literal, $alpn:literal,
     $resumed:literal, $bits:literal, $used:literal, $error:literal, $text:literal) => {
        [
            Row::new(&[$tls], Bool, |inputs, _| Value::Bool($is(inputs)).into()).needs($needs),
            Row::new(&[$protocol], Text, |inputs, _| {
                $of(inputs).map(|it| Value::text(it.version.as_bytes())).into()
            })
            .needs($needs),
            Row::new(&[$cipher], Text, |inputs, _| {
                $of(inputs).map(|it| Value::text(it.cipher.as_bytes())).into()
            })
            .needs($needs),
            Row::new(&[$alpn], Text, |inputs, _| {
                $of(inputs).and_then(|it| it.alpn.as_deref()).map(Value::text).into()
            })
            .needs($needs),
            Row::new(&[$resumed], Bool, |inputs, _| {
                Value::Bool($of(inputs).is_some_and(|it| it.resumed)).into()
            })
            .needs($needs),
            Row::new(&[$bits], Int, |inputs, _| $of(inputs).map(|it| number(it.key_bits)).into())
                .needs($needs),
            Row::new(&[$used], Int, |inputs, _| $of(inputs).map(|it| number(it.key_bits)).into())
                .needs($needs),
            Row::new(&[$error], Int, |inputs, _| failed($side(inputs)).map(number).into())
                .needs($needs),
            Row::new(&[$text], Text, |inputs, _| {
                failed($side(inputs)).and_then(error_text).map(owned).into()
            })
            .needs($needs),
        ]
    };
}

static CLIENT_CERTIFICATE: [Row; 10] = certificate!(
    peer,
    TLS,
    "ssl_c_der",
    "ssl_c_s_dn",
    "ssl_c_i_dn",
    "ssl_c_serial",
    "ssl_c_sha1",
    "ssl_c_notafter",
    "ssl_c_notbefore",
    "ssl_c_version",
    "ssl_c_key_alg",
    "ssl_c_sig_alg"
);
static FRONTEND_CERTIFICATE: [Row; 10] = certificate!(
    own,
    TLS,
    "ssl_f_der",
    "ssl_f_s_dn",
    "ssl_f_i_dn",
    "ssl_f_serial",
    "ssl_f_sha1",
    "ssl_f_notafter",
    "ssl_f_notbefore",
    "ssl_f_version",
    "ssl_f_key_alg",
    "ssl_f_sig_alg"
);
static SERVER_CERTIFICATE: [Row; 10] = certificate!(
    server_peer,
    SERVER,
    "ssl_s_der",
    "ssl_s_s_dn",
    "ssl_s_i_dn",
    "ssl_s_serial",
    "ssl_s_sha1",
    "ssl_s_notafter",
    "ssl_s_notbefore",
    "ssl_s_version",
    "ssl_s_key_alg",
    "ssl_s_sig_alg"
);
static FRONT: [Row; 9] = session!(
    client_has_tls,
    client,
    to_client,
    TLS,
    "ssl_fc",
    "ssl_fc_protocol",
    "ssl_fc_cipher",
    "ssl_fc_alpn",
    "ssl_fc_is_resumed",
    "ssl_fc_alg_keysize",
    "ssl_fc_use_keysize",
    "ssl_fc_err",
    "ssl_fc_err_str"
);
static BACK: [Row; 9] = session!(
    server_has_tls,
    server,
    to_server,
    SERVER,
    "ssl_bc",
    "ssl_bc_protocol",
    "ssl_bc_cipher",
    "ssl_bc_alpn",
    "ssl_bc_is_resumed",
    "ssl_bc_alg_keysize",
    "ssl_bc_use_keysize",
    "ssl_bc_err",
    "ssl_bc_err_str"
);
static REST: [Row; 18] = [
    Row::new(&["ssl_fc_crtname"], Text, |inputs, _| {
        let name = client(inputs).and_then(|it| it.own_name.as_deref());
        name.map(|it| Value::text(it.as_bytes())).into()
    })
    .needs(TLS),
    Row::new(&["ssl_fc_curve"], Text, |inputs, _| curve(client(inputs))).needs(TLS),
    Row::new(&["ssl_bc_curve"], Text, |inputs, _| curve(server(inputs))).needs(SERVER),
    Row::new(&["ssl_c_san"], Text, |inputs, _| {
        let names = parsed(peer(inputs)).map(|it| it.printed_names());
        names.filter(|names| !names.is_empty()).map(owned).into()
    })
    .needs(TLS),
    Row::new(&["ssl_fc_sni"], Text, |inputs, _| {
        client(inputs).and_then(|it| it.sni.as_deref()).map(|it| Value::text(it.as_bytes())).into()
    })
    .each(|inputs, _, visit| {
        let name = client(inputs).and_then(|it| it.sni.as_deref());
        name.is_some_and(|name| each_sni_form(name.as_bytes(), visit))
    })
    .needs(TLS),
    Row::new(&["ssl_bc_sni"], Text, |inputs, _| {
        server(inputs).and_then(|it| it.sni.as_deref()).map(|it| Value::text(it.as_bytes())).into()
    })
    .needs(SERVER),
    Row::new(&["ssl_c_r_dn"], Text, |inputs, args| {
        let root = client(inputs).and_then(Tls::root).and_then(x509::Name::split);
        root.and_then(|(root, _)| name(root, args)).into()
    })
    .args(0, NAME)
    .needs(TLS),
    Row::new(&["ssl_fc_has_sni"], Bool, |inputs, _| {
        Value::Bool(client(inputs).is_some_and(|it| it.sni.is_some())).into()
    })
    .needs(TLS),
    Row::new(&["ssl_fc_has_crt", "ssl_c_used"], Bool, |inputs, _| {
        client(inputs).map(|it| Value::Bool(!it.peer.is_empty())).into()
    })
    .needs(TLS),
    // Early data is not accepted.
    Row::new(&["ssl_fc_has_early", "ssl_fc_early_rcvd"], Bool, |inputs, _| {
        client(inputs).map(|_| Value::Bool(false)).into()
    })
    .needs(TLS),
    Row::new(&["ssl_c_verify"], Int, |inputs, _| verified(inputs, |it| it.last)).needs(TLS),
    Row::new(&["ssl_c_err"], Int, |inputs, _| verified(inputs, |it| it.own)).needs(TLS),
    Row::new(&["ssl_c_ca_err"], Int, |inputs, _| verified(inputs, |it| it.ca)).needs(TLS),
    Row::new(&["ssl_c_ca_err_depth"], Int, |inputs, _| verified(inputs, |it| it.depth.into()))
        .needs(TLS),
    Row::new(&["ssl_fc_npn"], Text, |_, _| Found::Nothing).needs(TLS).no_effect(NO_NPN),
    Row::new(&["ssl_bc_npn"], Text, |_, _| Found::Nothing).needs(SERVER).no_effect(NO_NPN),
    // A client's chain excludes its own certificate; a server's includes it.
    Row::new(&["ssl_c_chain_der"], Binary, |inputs, _| {
        chain(client(inputs).and_then(|it| it.peer.get(1..)))
    })
    .needs(TLS),
    Row::new(&["ssl_s_chain_der"], Binary, |inputs, _| {
        chain(server(inputs).map(|it| &it.peer[..]))
    })
    .needs(SERVER),
];

/// All rows of this file.
pub(super) static TABLES: [&[Row]; 6] =
    [&FRONT, &REST, &CLIENT_CERTIFICATE, &FRONTEND_CERTIFICATE, &BACK, &SERVER_CERTIFICATE];

/// Also true before the handshake, for `tcp-request connection`.
fn client_has_tls(inputs: &Inputs<'_>) -> bool {
    inputs.record.tls || client(inputs).is_some()
}

fn server_has_tls(inputs: &Inputs<'_>) -> bool {
    server(inputs).is_some()
}

pub(super) fn client<'a>(inputs: &Inputs<'a>) -> Option<&'a Tls> {
    inputs.client.tls.as_deref()
}

pub(super) fn server<'a>(inputs: &Inputs<'a>) -> Option<&'a Tls> {
    let connection: &'a Connection = inputs.server?;
    connection.tls.as_deref()
}

fn curve(tls: Option<&Tls>) -> Found<'static> {
    let name = tls.map(|it| it.curve).filter(|name| !name.is_empty());
    name.map(|name| Value::text(name.as_bytes())).into()
}

fn verified<'a>(inputs: &Inputs<'a>, which: fn(Verified) -> u32) -> Found<'a> {
    client(inputs).map(|it| number(which(it.verified))).into()
}

fn peer<'a>(inputs: &Inputs<'a>) -> Option<&'a [u8]> {
    client(inputs)?.peer.first().map(Vec::as_slice)
}

fn own<'a>(inputs: &Inputs<'a>) -> Option<&'a [u8]> {
    client(inputs).map(|it| &*it.own).filter(|der| !der.is_empty())
}

fn server_peer<'a>(inputs: &Inputs<'a>) -> Option<&'a [u8]> {
    server(inputs)?.peer.first().map(Vec::as_slice)
}

/// Concatenates certificates.
fn chain(all: Option<&[Vec<u8>]>) -> Found<'static> {
    let peer = all.map(<[Vec<u8>]>::concat).filter(|all| !all.is_empty());
    peer.map(|all| Value::Binary(Cow::Owned(all))).into()
}

/// A time without its century. `None`: that would be ambiguous, as 9999 would read as 1999.
fn short(time: &[u8]) -> Option<&[u8]> {
    if time.len() == 15 { time.strip_prefix(b"20") } else { Some(time) }
}

fn to_client<'a>(inputs: &Inputs<'a>) -> Option<&'a Connection> {
    Some(inputs.client)
}

fn to_server<'a>(inputs: &Inputs<'a>) -> Option<&'a Connection> {
    inputs.server
}

/// OpenSSL's error code for a TLS connection; 0: no error.
fn failed(connection: Option<&Connection>) -> Option<u32> {
    let connection = connection?;
    (connection.tls.is_some() || connection.tls_error != 0).then_some(connection.tls_error)
}

/// OpenSSL's message for an error code.
fn error_text(number: u32) -> Option<String> {
    let text = match number & 0x7f_ffff {
        0 => return None,
        134 => "certificate verify failed",
        156 => "http request",
        193 => "no shared cipher",
        199 => "peer did not return a certificate",
        258 => "unsupported protocol",
        267 => "wrong version number",
        294 => "unexpected eof while reading",
        394 => "dh key too small",
        1040 => "sslv3 alert handshake failure",
        1042 => "sslv3 alert bad certificate",
        1045 => "sslv3 alert certificate expired",
        1046 => "sslv3 alert certificate unknown",
        1048 => "tlsv1 alert unknown ca",
        1070 => "tlsv1 alert protocol version",
        1112 => "tlsv1 unrecognized name",
        alert @ 1000.. => {
            return Some(format!("error:{number:08X}:SSL routines::alert {}", alert - 1000));
        }
        _ => "handshake failure",
    };
    Some(format!("error:{number:08X}:SSL routines::{text}"))
}

fn parsed(der: Option<&[u8]>) -> Option<Certificate<'_>> {
    Certificate::parse(der?)
}

/// A distinguished name, or one of its attributes: `ssl_c_s_dn(CN)`.
fn name<'a>(name: x509::Name<'a>, args: &'a [Arg]) -> Option<Value<'a>> {
    match args.text(0) {
        b"" if args.text(2) == b"rfc2253" => Some(owned(name.rfc2253())),
        b"" => Some(owned(name.one_line())),
        entry => name.entry(entry, args.int(1).unwrap_or(1)).map(Value::text),
    }
}
