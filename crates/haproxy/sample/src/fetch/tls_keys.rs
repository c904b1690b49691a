//! Fetches for TLS handshake data: the client's offer (used for fingerprints), random values, and secrets (used to
//! decrypt captured traffic).

use std::borrow::Cow;

use super::tls::{client, server};
use super::{Row, number, owned};
use crate::args::{Arg, Args, Kind};
use crate::convert::codes::to_hex;
use crate::expression::Needs;
use crate::inputs::{Inputs, Keys, Offer, Tls};
use crate::value::Type::{Binary, Int, Text};
use crate::value::Value;

const TLS: Needs = Needs::TLS;
const CLIENT: Needs = Needs::TLS.union(Needs::KEYS);
const SERVER: Needs = Needs::SERVER.union(Needs::KEYS);

/// A list of IDs that the client offered. The argument 1 removes GREASE values.
macro_rules! offer {
    ($name:literal, $it:ident => $list:expr) => {
        Row::new(&[$name], Binary, |inputs, args| {
            let list = offered(inputs).map(|$it| kept($list, args));
            list.map(|list| Value::Binary(Cow::Owned(list))).into()
        })
        .args(0, &[Kind::Int])
        .needs(TLS)
    };
}

/// Bytes of the session with the client or with the server.
macro_rules! bytes {
    ($of:ident, $needs:ident, $name:literal, $it:ident => $bytes:expr) => {
        Row::new(&[$name], Binary, |inputs, _| {
            let $it = keys($of(inputs));
            $it.and_then(|$it| $bytes).filter(|it| !it.is_empty()).map(binary).into()
        })
        .needs($needs)
    };
}

/// A TLS 1.3 secret in hexadecimal, as in key log files.
macro_rules! secret {
    ($of:ident, $needs:ident, $name:literal, $label:literal) => {
        Row::new(&[$name], Text, |inputs, _| {
            let secret = keys($of(inputs)).and_then(|keys| keys.secret($label));
            secret.map(|secret| owned(to_hex(secret).to_ascii_lowercase())).into()
        })
        .needs($needs)
    };
}

pub(super) static ROWS: &[Row] = &[
    Row::new(&["ssl_fc_protocol_hello_id"], Int, |inputs, _| {
        offered(inputs).map(|it| number(it.hello.version)).into()
    })
    .needs(TLS),
    offer!("ssl_fc_cipherlist_bin", it => &it.hello.ciphers),
    offer!("ssl_fc_extlist_bin", it => &it.hello.extensions),
    offer!("ssl_fc_eclist_bin", it => &it.hello.groups),
    offer!("ssl_fc_supported_versions_bin", it => &it.hello.versions),
    offer!("ssl_fc_sigalgs_bin", it => &it.hello.signatures),
    Row::new(&["ssl_fc_ecformats_bin"], Binary, |inputs, _| {
        offered(inputs).map(|it| binary(&it.hello.formats)).into()
    })
    .needs(TLS),
    Row::new(&["ssl_fc_cipherlist_hex"], Text, |inputs, args| {
        offered(inputs).map(|it| owned(to_hex(&kept(&it.hello.ciphers, args)))).into()
    })
    .args(0, &[Kind::Int])
    .needs(TLS),
    Row::new(&["ssl_fc_cipherlist_str"], Text, |inputs, args| {
        offered(inputs).map(|it| owned(names(&kept(&it.hello.ciphers, args)))).into()
    })
    .args(0, &[Kind::Int])
    .needs(TLS),
    Row::new(&["ssl_fc_cipherlist_xxh"], Int, |inputs, _| {
        offered(inputs).map(|it| Value::Int(it.digest as i64)).into()
    })
    .needs(TLS),
    bytes!(client, CLIENT, "ssl_fc_client_random", it => Some(&it.client[..])),
    bytes!(client, CLIENT, "ssl_fc_server_random", it => Some(&it.server[..])),
    bytes!(client, CLIENT, "ssl_fc_session_id", it => Some(&it.session[..])),
    bytes!(client, CLIENT, "ssl_fc_session_key", it => it.secret("CLIENT_RANDOM")),
    bytes!(server, SERVER, "ssl_bc_client_random", it => Some(&it.client[..])),
    bytes!(server, SERVER, "ssl_bc_server_random", it => Some(&it.server[..])),
    bytes!(server, SERVER, "ssl_bc_session_id", it => Some(&it.session[..])),
    bytes!(server, SERVER, "ssl_bc_session_key", it => it.secret("CLIENT_RANDOM")),
    secret!(client, CLIENT, "ssl_fc_client_early_traffic_secret", "CLIENT_EARLY_TRAFFIC_SECRET"),
    secret!(
        client,
        CLIENT,
        "ssl_fc_client_handshake_traffic_secret",
        "CLIENT_HANDSHAKE_TRAFFIC_SECRET"
    ),
    secret!(
        client,
        CLIENT,
        "ssl_fc_server_handshake_traffic_secret",
        "SERVER_HANDSHAKE_TRAFFIC_SECRET"
    ),
    secret!(client, CLIENT, "ssl_fc_client_traffic_secret_0", "CLIENT_TRAFFIC_SECRET_0"),
    secret!(client, CLIENT, "ssl_fc_server_traffic_secret_0", "SERVER_TRAFFIC_SECRET_0"),
    secret!(client, CLIENT, "ssl_fc_exporter_secret", "EXPORTER_SECRET"),
    secret!(client, CLIENT, "ssl_fc_early_exporter_secret", "EARLY_EXPORTER_SECRET"),
    secret!(server, SERVER, "ssl_bc_client_early_traffic_secret", "CLIENT_EARLY_TRAFFIC_SECRET"),
    secret!(
        server,
        SERVER,
        "ssl_bc_client_handshake_traffic_secret",
        "CLIENT_HANDSHAKE_TRAFFIC_SECRET"
    ),
    secret!(
        server,
        SERVER,
        "ssl_bc_server_handshake_traffic_secret",
        "SERVER_HANDSHAKE_TRAFFIC_SECRET"
    ),
    secret!(server, SERVER, "ssl_bc_client_traffic_secret_0", "CLIENT_TRAFFIC_SECRET_0"),
    secret!(server, SERVER, "ssl_bc_server_traffic_secret_0", "SERVER_TRAFFIC_SECRET_0"),
    secret!(server, SERVER, "ssl_bc_exporter_secret", "EXPORTER_SECRET"),
    secret!(server, SERVER, "ssl_bc_early_exporter_secret", "EARLY_EXPORTER_SECRET"),
];

fn offered<'a>(inputs: &Inputs<'a>) -> Option<&'a Offer> {
    client(inputs)?.hello.as_deref()
}

fn keys(session: Option<&Tls>) -> Option<&Keys> {
    session?.keys.as_deref()
}

fn binary(bytes: &[u8]) -> Value<'_> {
    Value::Binary(Cow::Borrowed(bytes))
}

/// The list without its GREASE values (RFC 8701), if the argument is 1.
fn kept(list: &[u8], args: &[Arg]) -> Vec<u8> {
    let is_grease = |pair: &[u8]| pair[0] == pair[1] && pair[0] & 15 == 10;
    let kept = list.chunks_exact(2).filter(|pair| args.int(0) != Some(1) || !is_grease(pair));
    kept.flatten().copied().collect()
}

/// The OpenSSL names of these ciphers, separated by commas.
fn names(ciphers: &[u8]) -> String {
    let ids = ciphers.chunks_exact(2).map(|pair| u16::from_be_bytes([pair[0], pair[1]]));
    let names = ids.map(|id| match crate::handshake::cipher_name(id) {
        Some(name) => name.to_owned(),
        None => format!("UNKNOWN({id:04x})"),
    });
    names.collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ciphers_are_named_and_grease_can_be_removed() {
        let list = [0x1a, 0x1a, 0x13, 1, 0xc0, 0x2f, 0xff, 0];
        assert_eq!(
            names(&list),
            "UNKNOWN(1a1a),TLS_AES_128_GCM_SHA256,ECDHE-RSA-AES128-GCM-SHA256,UNKNOWN(ff00)"
        );
        assert_eq!(kept(&list, &[Arg::Int(1)]), list[2..]);
        assert_eq!(kept(&list, &[Arg::None]), list);
    }
}
