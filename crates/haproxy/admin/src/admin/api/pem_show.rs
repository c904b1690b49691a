//! `show ssl cert`, `show ssl ca-file`, `show ssl crl-file`, `dump ssl cert`: display the loaded TLS files.

use std::fmt::Write as _;
use std::sync::Arc;

use haproxy_cfg::{ExtraFiles, has_decrypted_key};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer};
use x509::{Certificate, RevocationList};

use super::command::{Call, CommandResult};
use crate::certificates::ocsp::{self, upper_hex};
use crate::certificates::{Kind, PemStores, current, find_stored, find_used, loaded};

/// The error for an unknown certificate.
pub(super) const NOT_FOUND: &str =
    "Can't display the certificate: Not found or the certificate is a bundle!\n";

pub(super) fn show(call: &mut Call<'_>, kind: Kind) -> CommandResult {
    let mut stores = PemStores::lock(&call.generation.process);
    let store = stores.of(kind);
    let config = &*call.generation.config;
    let name = call.word(0);
    if name.is_empty() {
        let mut out = String::new();
        let line = |out: &mut String, path: &str, pem: &[u8]| {
            let _ = match kind {
                Kind::CaFile => {
                    writeln!(out, "{path} - {} certificate(s)", certificates(pem).len())
                }
                _ => writeln!(out, "{path}"),
            };
        };
        if !store.drafts.is_empty() {
            out.push_str("# transaction\n");
        }
        store.drafts.iter().for_each(|(path, it)| line(&mut out, &format!("*{path}"), &it.pem));
        out.push_str("# filename\n");
        loaded(config, store, kind).iter().for_each(|(path, pem)| line(&mut out, path, pem));
        return Ok(out);
    }
    if let Some(path) = name.strip_suffix(".ocsp")
        && kind == Kind::Certificate
        && let Some(der) = match path.strip_prefix('*') {
            Some(path) => store.drafts.get(path).and_then(|draft| draft.response.clone()),
            None => ocsp::of_file(&call.generation.config, path),
        }
    {
        return Ok(super::ocsp::text(&der));
    }
    // An optional `:<index>`, counted from 1.
    let (path, wanted) = match name.rsplit_once(':') {
        Some((path, number)) if kind != Kind::Certificate => match number.parse::<usize>() {
            Ok(number) => (path, Some(number)),
            Err(_) => (name, None),
        },
        _ => (name, None),
    };
    let draft = path.strip_prefix('*').and_then(|path| Some(&store.drafts.get(path)?.pem));
    let is_for_jwt = find_stored(config, kind, path).is_some_and(|it| it.jwt.is_some());
    let present = current(config, store, kind, path);
    let (status, pem) = match (&present, draft) {
        (Some(pem), _) if is_for_jwt => ("Used for JWT verification", pem),
        (Some(pem), _) if find_used(config, kind, path).is_some() => ("Used", pem),
        (Some(pem), _) if pem.is_empty() => ("Empty", pem),
        (Some(pem), _) | (_, Some(pem)) => ("Unused", pem),
        (None, None) => {
            return Err(match kind {
                Kind::Certificate => NOT_FOUND,
                Kind::CaFile => "Can't display the CA file : Not found!\n",
                Kind::CrlFile => "Can't display the CRL file : Not found!\n",
            }
            .to_owned());
        }
    };
    let mut out = format!("Filename: {path}\nStatus: {status}\n");
    let chosen = |number: usize| wanted.is_none_or(|wanted| wanted == number);
    let before = out.len();
    match kind {
        Kind::Certificate => {
            if let Some(file) = ExtraFiles::chain_file(pem) {
                let _ = writeln!(out, "Chain Filename: {file}");
            }
            chain(&mut out, pem);
            let key = ocsp::of_file(&call.generation.config, path).map(|der| ocsp::key(&der));
            let _ = writeln!(out, "OCSP Response Key: {}", key.unwrap_or_default());
        }
        Kind::CaFile => {
            for (number, der) in (1..).zip(certificates(pem)).filter(|(number, _)| chosen(*number))
            {
                let _ = write!(out, " \nCertificate #{number}:\n");
                certificate(&mut out, &der);
            }
        }
        Kind::CrlFile => {
            let lists = CertificateRevocationListDer::pem_slice_iter(pem).filter_map(Result::ok);
            for (number, der) in (1..).zip(lists).filter(|(number, _)| chosen(*number)) {
                let _ = write!(out, " \nCertificate Revocation List #{number}:\n");
                revocations(&mut out, &der);
            }
        }
    }
    // An index that is out of range gives an empty response.
    Ok(if wanted.is_some() && out.len() == before { String::new() } else { out })
}

/// `dump ssl cert`: the key, then the certificates. `*` before the name selects the staged version.
pub(super) fn dump(call: &mut Call<'_>) -> CommandResult {
    // An operator who gave others access to a HAProxy 2.6 socket did not mean to expose the keys.
    if !call.generation.config.global.version.has(haproxy_cfg::Change::DumpCertificate) {
        let text = "This command shows private keys. It needs STANDFAST_HAPROXY_VERSION to be 3.1 or later.\n";
        return Err(text.to_owned());
    }
    let mut stores = PemStores::lock(&call.generation.process);
    let (store, name) = (stores.of(Kind::Certificate), call.word(0));
    let pem = match name.strip_prefix('*') {
        Some(path) => store.drafts.get(path).map(|draft| Arc::clone(&draft.pem)),
        None => current(&call.generation.config, store, Kind::Certificate, name),
    };
    let pem = pem.ok_or(NOT_FOUND)?;
    if has_decrypted_key(&pem) {
        return Err("Can't display the contents of an encrypted certificate!\n".to_owned());
    }
    let pem = text(&pem);
    let mut out = String::new();
    for label in ["PRIVATE KEY", "CERTIFICATE"] {
        for part in pem.split("-----BEGIN ") {
            let end = format!("{label}-----");
            if part.lines().next().is_some_and(|first| first.trim_end().ends_with(&end))
                && let Some((block, _)) = part.rsplit_once(&end)
            {
                let _ = writeln!(out, "-----BEGIN {block}{end}");
            }
        }
    }
    Ok(out)
}

fn certificates(pem: &[u8]) -> Vec<CertificateDer<'static>> {
    CertificateDer::pem_slice_iter(pem).filter_map(Result::ok).collect()
}

fn chain(out: &mut String, pem: &[u8]) {
    let all = certificates(pem);
    if let Some(own) = all.first() {
        certificate(out, own);
    }
    for der in all.iter().skip(1) {
        if let Some(it) = Certificate::parse(der) {
            let _ = writeln!(out, "Chain Subject: {}", text(&it.subject.one_line()));
            let _ = writeln!(out, "Chain Issuer: {}", text(&it.issuer.one_line()));
        }
    }
}

fn certificate(out: &mut String, der: &[u8]) {
    let Some(it) = Certificate::parse(der) else { return };
    let names = it.alternative_hosts();
    let names: Vec<_> = names.iter().map(|name| format!("DNS:{name}")).collect();
    let algorithm = match it.key {
        "rsaEncryption" => format!("RSA{}", it.modulus_bits().unwrap_or_default()),
        // An EC point is one format byte and two coordinates.
        "id-ecPublicKey" => match it.key_bits.len() {
            133 => "EC521".to_owned(),
            length => format!("EC{}", length / 2 * 8),
        },
        other => other.to_owned(),
    };
    let _ = write!(
        out,
        "Serial: {}\nnotBefore: {}\nnotAfter: {}\nSubject Alternative Name: {}\nAlgorithm: {algorithm}\n\
         SHA1 FingerPrint: {}\nSubject: {}\nIssuer: {}\n",
        upper_hex(&x509::number(it.serial)),
        date(it.not_before),
        date(it.not_after),
        names.join(", "),
        upper_hex(&sample::sha1(der)),
        text(&it.subject.one_line()),
        text(&it.issuer.one_line()),
    );
}

fn revocations(out: &mut String, der: &[u8]) {
    let Some(it) = RevocationList::parse(der) else { return };
    let signature = match it.signature {
        "RSA-SHA256" => "sha256WithRSAEncryption",
        "RSA-SHA384" => "sha384WithRSAEncryption",
        "RSA-SHA512" => "sha512WithRSAEncryption",
        "RSASSA-PSS" => "rsassaPss",
        other => other,
    };
    let _ = write!(
        out,
        "Version 2\nSignature Algorithm: {signature}\nIssuer: {}\nLast Update: {}\nNext Update: {}\n",
        text(&it.name.one_line()),
        date(it.since),
        it.until.map_or_else(|| "NONE".to_owned(), date),
    );
    let mut revoked = it.revoked().peekable();
    if revoked.peek().is_none() {
        return out.push_str("No Revoked Certificates.\n");
    }
    out.push_str("Revoked Certificates:\n");
    for (serial, since) in revoked {
        let _ = writeln!(out, "    Serial Number: {}", upper_hex(serial));
        let _ = writeln!(out, "        Revocation Date: {}", date(since));
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// `Dec 23 13:55:02 2026 GMT`
pub(super) fn date(time: &[u8]) -> String {
    let Some(seconds) = x509::seconds(time) else { return text(time) };
    // `Wed, 23 Dec 2026 13:55:02 GMT`
    let whole = sample::http_date(seconds);
    let parts: Vec<&str> = whole.split(' ').collect();
    match parts[..] {
        [_, day, month, year, time, ..] => {
            format!("{month} {:>2} {time} {year} GMT", day.trim_start_matches('0'))
        }
        _ => whole,
    }
}
