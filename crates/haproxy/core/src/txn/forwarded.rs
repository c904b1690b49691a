//! `option forwarded`: describes the client to the server in the `Forwarded` header (RFC 7239).

use haproxy_cfg::model::proxy::{Forwarded, ForwardedValue};
use http::forwarded::{Name, Port, is_obfuscated, is_valid};
use sample::Value;

use super::Transaction;

/// Appends this hop's element to the last `Forwarded` header if all existing ones are valid, and otherwise adds a new
/// header.
pub(crate) fn add_header(option: &Forwarded, txn: &mut Transaction) {
    let mut parts = Vec::new();
    if option.scheme {
        parts.push(format!("proto={}", if txn.client.tls.is_some() { "https" } else { "http" }));
    }
    let text = |option: &ForwardedValue, default: Option<Vec<u8>>| match option {
        ForwardedValue::No => None,
        ForwardedValue::Yes => default,
        ForwardedValue::As(expression) => {
            expression.eval(&txn.plain_inputs()).value().map(|value| match value {
                // Brackets mark an IPv6 address in every parameter.
                Value::Address(ip) if ip.is_ipv6() => format!("[{ip}]").into_bytes(),
                value => value.into_bytes().into_owned(),
            })
        }
    };
    if !matches!(option.host, ForwardedValue::No) {
        let host = text(&option.host, txn.request.get(b"host").map(<[u8]>::to_vec));
        let host = host.filter(|host| http::forwarded::is_host(host)).unwrap_or_default();
        parts.push(format!("host=\"{}\"", String::from_utf8_lossy(&host)));
    }
    let client = &txn.client;
    let endpoints =
        [("by", &option.by, client.destination), ("for", &option.client, client.source)];
    for (which, (name, port), endpoint) in endpoints {
        if matches!(name, ForwardedValue::No) {
            continue;
        }
        let address = endpoint.map(|endpoint| match endpoint.ip() {
            std::net::IpAddr::V4(ip) => ip.to_string().into_bytes(),
            std::net::IpAddr::V6(ip) => format!("[{ip}]").into_bytes(),
        });
        let mut node = identifier(text(name, address), |text| Name::parse(text).is_some())
            .unwrap_or_else(|| "unknown".to_owned());
        let with_port = !matches!(port, ForwardedValue::No);
        let quoted = with_port || node.starts_with('[');
        let number = endpoint.map(|endpoint| endpoint.port().to_string().into_bytes());
        if let Some(port) = identifier(text(port, number), |text| Port::parse(text).is_some()) {
            node = format!("{node}:{port}");
        }
        parts.push(if quoted { format!("{which}=\"{node}\"") } else { format!("{which}={node}") });
    }
    let element = parts.join(";");
    let request = &mut txn.request;
    request.claim(b"forwarded");
    let last = request.headers().rposition(|(name, _)| name == b"forwarded");
    match last {
        Some(last) if request.all(b"forwarded").all(is_valid) => {
            let before = request.headers().nth(last).map_or(&b""[..], |(_, value)| value);
            let value = [before, b",", element.as_bytes()].concat();
            request.replace(last, &value);
        }
        _ => request.add(b"forwarded", element.as_bytes()),
    }
}

/// Returns `text` if it is valid in the header, or else as an obfuscated identifier if it can be one.
fn identifier(text: Option<Vec<u8>>, is_valid: impl Fn(&[u8]) -> bool) -> Option<String> {
    let text = text?;
    let word = String::from_utf8(text).ok()?;
    match word.as_bytes() {
        text if is_valid(text) => Some(word),
        text if is_obfuscated(text) => Some(format!("_{word}")),
        _ => None,
    }
}
