//! What the configuration asks for and this version does not do: said at the start, never passed over
//! in silence.

use haproxy_cfg::model::Config;
use haproxy_cfg::model::bind::Versions;

/// Ciphers and curves that the TLS library does not have.
fn missing(versions: &Versions) -> Option<String> {
    let names = crate::tls::cipher::missing(versions);
    let left = match crate::tls::cipher::loses_tls12(versions) {
        true => "; no cipher is left for TLS 1.2, so that only TLS 1.3 is spoken",
        false => "",
    };
    let text = || {
        format!("ciphers and curves that the TLS library does not have: {}{left}", names.join(", "))
    };
    (!names.is_empty()).then(text)
}

/// The same of `sigalgs` and `client-sigalgs`.
fn missing_signatures(versions: &Versions) -> Option<String> {
    let names = crate::tls::signature::missing(versions).join(", ");
    (!names.is_empty()).then(|| format!("sigalgs that the TLS library does not have: {names}"))
}

/// One thing, and where.
pub fn list(config: &Config) -> Vec<String> {
    let mut found = Vec::new();
    for proxy in &config.proxies {
        let mut say = |asked: bool, what: &str| {
            if asked {
                found.push(format!("proxy '{}': {what}", proxy.name));
            }
        };
        for bind in &proxy.binds {
            if let Some(tls) = &bind.tls {
                let all = [missing(&tls.versions), missing_signatures(&tls.versions)];
                all.iter().flatten().for_each(|what| say(true, what));
            }
        }
        for server in &proxy.servers {
            if let Some(tls) = &server.tls {
                let all = [missing(&tls.versions), missing_signatures(&tls.versions)];
                all.iter().flatten().for_each(|what| say(true, what));
            }
            let other = |it: &str| !matches!(it, "h1" | "h2" | "fcgi" | "none");
            say(
                server.protocol.as_deref().is_some_and(other),
                "proto of a server other than h1, h2 and fcgi",
            );
        }
    }
    found.dedup();
    found
}

/// Writes a warning for each that a reload brings.
pub fn warn_anew(before: &Config, now: &Config) {
    let known = list(before);
    for what in list(now).iter().filter(|what| !known.contains(what)) {
        log::warn!("read but not acted on: {what}");
    }
}

/// Writes a warning for each.
pub fn warn(config: &Config) {
    for what in list(config) {
        log::warn!("read but not acted on: {what}");
    }
}
