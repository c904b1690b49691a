//! `show ssl sni`: which certificate serves which name, and until when.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use haproxy_cfg::model::bind::ServerTls;
use proxy_transport::tls;

use super::command::{Call, CommandResult};
use super::limit;
use super::pem_show::date;

const HEADER: &str = "# Frontend/Bind\tSNI\tNegative Filter\tType\tFilename\tNotAfter\tNotBefore\n";

/// `show ssl sni [-f <frontend>] [-A] [-t <offset>]`
pub(super) fn show(call: &mut Call<'_>) -> CommandResult {
    let config = &call.generation.config;
    let mut fronts: Vec<_> = config.proxies.iter().filter(|it| it.kind.is_frontend()).collect();
    let (mut only_expired, mut when) = (false, sys::clock::unix_now());
    let mut words = call.words.iter().map(String::as_str);
    while let Some(word) = words.next() {
        match word {
            "-A" => only_expired = true,
            "-f" => {
                let name = words.next().ok_or("'-f' requires a frontend name!\n")?;
                fronts.retain(|it| limit::is_named(name, it.id, &it.name));
                if fronts.is_empty() {
                    return Err("Couldn't find the specified frontend!\n".to_owned());
                }
            }
            "-t" => {
                let offset = words.next().ok_or("'-t' requires an offset argument!\n")?;
                when = when.saturating_add(limit::parse_duration(offset, "s")?);
            }
            _ => {
                let known = "only supports '-f', '-A' or '-t' options";
                return Err(format!("Invalid parameters, 'show ssl sni' {known}!\n"));
            }
        }
    }
    let expired_at = only_expired.then(|| i64::try_from(when.as_secs()).unwrap_or(i64::MAX));
    let mut out = HEADER.to_owned();
    for front in fronts {
        for bind in &front.binds {
            let Some(settings) = &bind.tls else { continue };
            let span = config.sources.outermost(bind.span);
            let file = config.sources.file(span.file).path().display();
            let line = format!("{}/{file}:{}", front.name, config.sources.location(span).line);
            rows(&mut out, &line, settings, expired_at);
        }
    }
    Ok(out)
}

/// Writes the rows of a `bind` line. With `expired_at` (Unix time), only for certificates that have expired by then.
fn rows(out: &mut String, line: &str, settings: &ServerTls, expired_at: Option<i64>) {
    let defaults = tls::defaults(settings);
    for (index, certificate) in settings.certificates.iter().enumerate() {
        // An ACME certificate may not have been issued yet.
        let chain = tls::certificates(&certificate.pem).unwrap_or_default();
        let Some(der) = chain.first() else { continue };
        let Some(own) = x509::Certificate::parse(der) else { continue };
        if expired_at.zip(x509::seconds(own.not_after)).is_some_and(|(when, end)| end >= when) {
            continue;
        }
        let (names, excluded) = tls::served_names(certificate, der);
        let mut names: BTreeSet<_> =
            names.iter().map(String::as_str).filter(|it| *it != "*").collect();
        if defaults.binary_search(&index).is_ok() && !settings.strict_sni {
            names.insert("*");
        }
        let excluded = excluded.iter().map(|name| format!("!{name}")).collect::<Vec<_>>().join(" ");
        let kind = match own.key {
            "rsaEncryption" => "rsa",
            "id-ecPublicKey" => "ecdsa",
            other => other,
        };
        let (path, end, start) =
            (certificate.path.display(), date(own.not_after), date(own.not_before));
        for name in names {
            let exclusions =
                if name.starts_with("*.") && !excluded.is_empty() { &excluded } else { "-" };
            // Writing to a string cannot fail.
            let _ = writeln!(out, "{line}\t{name}\t{exclusions}\t{kind}\t{path}\t{end}\t{start}");
        }
    }
}
