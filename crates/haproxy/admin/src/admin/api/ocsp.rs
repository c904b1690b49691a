//! Commands on stapled OCSP responses.

use std::fmt::Write as _;
use std::path::Path;
use std::sync::Arc;

use haproxy_cfg::model::bind::Certificate;
use haproxy_cfg::model::certificates::Selection;
use x509::ocsp::Response;

use super::command::{Call, CommandResult};
use super::pem_show::date;
use crate::acme::stapling::{self, Stapling, Update, UpdateStats};
use crate::certificates::ocsp::{
    certificates, key, matches_certificate, replace_each, selected, upper_hex,
};
use crate::certificates::{Kind, PemStores};

/// `set ssl ocsp-response <base64>`, or a payload
pub(super) fn set(call: &mut Call<'_>) -> CommandResult {
    let text = call.payload.unwrap_or(call.word(0));
    if text.is_empty() {
        return Err("'set ssl ocsp-response' expects response in base64 encoding.\n".to_owned());
    }
    let text: String = text.split_whitespace().collect();
    let Some(der) = sample::base64(text.as_bytes()) else {
        let text = "'set ssl ocsp-response' received invalid base64 encoded response.\n";
        return Err(text.to_owned());
    };
    let Some(response) = Response::parse(&der) else {
        return Err("Unable to parse OCSP response.\n".to_owned());
    };
    let shared = der.as_slice().into();
    let is_match = |it: &Certificate| matches_certificate(&response, &it.pem);
    // An unused certificate keeps its response for when it is added to a list.
    let mut stores = PemStores::lock(&call.generation.process);
    let store = stores.of(Kind::Certificate);
    let unused = store.unused.iter().filter(|(_, pem)| matches_certificate(&response, pem));
    let unused: Vec<_> =
        unused.map(|(path, _)| (path.clone(), Some(Arc::clone(&shared)))).collect();
    if unused.is_empty() && !certificates(&call.generation.config).any(is_match) {
        return Err(
            "OCSP single response: Certificate ID does not match any certificate or issuer.\n"
                .to_owned(),
        );
    }
    // Reject an invalid response: it would not be stapled, and the current one would be lost.
    let now = sys::clock::unix_now().as_secs().cast_signed();
    let problem = match response.staple_period() {
        Some(validity) => (!validity.contains(&now)).then_some("no longer valid"),
        None if response.next_update.is_none() => Some("missing nextupdate"),
        None => Some("certificate status is unknown"),
    };
    if let Some(problem) = problem {
        return Err(format!("OCSP single response: {problem}.\n"));
    }
    let changed = call.proxy.modify_config(&mut |config| {
        replace_each(config, |it| is_match(it).then(|| Some(Arc::clone(&shared))));
    });
    changed.map_err(|error| error + "\n")?;
    store.responses.extend(unused);
    Ok("OCSP Response updated!\n".to_owned())
}

/// `update ssl ocsp-response <file>`. It does not wait for the responder.
pub(super) fn update(call: &mut Call<'_>) -> CommandResult {
    let (name, config) = (call.word(0), &call.generation.config);
    if name.is_empty() {
        return Err("'update ssl ocsp-response' expects a filename\n".to_owned());
    }
    let fails = |why: &str| format!("{why}\nCan't send ocsp request for {name}!\n");
    let mut lines = certificates(config).filter(|it| it.path == Path::new(name)).peekable();
    lines.peek().ok_or_else(|| fails("Unknown certificate! No 'bind' line uses it."))?;
    let found = lines.find(|it| stapling::can_update_on_demand(config, it));
    let found =
        found.ok_or_else(|| fails("The certificate has no OCSP response and no 'ocsp-update'."))?;
    call.generation
        .process
        .extension::<Stapling>()
        .update_now(config, found)
        .map_err(|error| fails(&error.to_string()))?;
    Ok(String::new())
}

/// `show ssl ocsp-updates`
pub(super) fn show_updates(call: &mut Call<'_>) -> CommandResult {
    let mut out = "OCSP Certid | Path | Next Update | Last Update | Successes | Failures | Last Update Status | \
                   Last Update Status (str)\n"
        .to_owned();
    for Update { id, path, next, stats } in
        call.generation.process.extension::<Stapling>().updates(&call.generation.config)
    {
        let UpdateStats { last, time, successes, failures } = stats;
        let (code, status) = last.status();
        let (id, path, next) =
            (upper_hex(&id).to_lowercase(), path.display(), sample::log_date(next));
        let time = time.map_or_else(|| "-".to_owned(), sample::log_date);
        let _ = writeln!(
            out,
            "{id} | {path} | {next} | {time} | {successes} | {failures} | {code} | {status}"
        );
    }
    Ok(out)
}

/// `show ssl ocsp-response [[text|base64] <id>|<file>]`
pub(super) fn show(call: &mut Call<'_>) -> CommandResult {
    let config = &call.generation.config;
    let mut stores = PemStores::lock(&call.generation.process);
    let is_unused = |path: &str| selected(config, Selection::Named(path)).next().is_none();
    let kept = stores.of(Kind::Certificate).responses.iter().filter(|(path, _)| is_unused(path));
    let mut all: Vec<_> = certificates(config)
        .filter_map(|it| Some((it.ocsp_response.as_ref()?, it.path.as_path())))
        .chain(kept.filter_map(|(path, der)| Some((der.as_ref()?, Path::new(path)))))
        .collect();
    let form = call.word(0);
    if !form.is_empty() {
        let wanted = call.word(usize::from(matches!(form, "text" | "base64")));
        let found = all.iter().find(|(der, path)| *path == Path::new(wanted) || key(der) == wanted);
        let (der, _) = found.ok_or("Certificate ID does not match any certificate.\n")?;
        return Ok(match form {
            "base64" => String::from_utf8_lossy(&sample::encode_base64(der)).into_owned() + "\n",
            _ => text(der),
        });
    }
    all.sort_by_cached_key(|(der, _)| key(der));
    all.dedup_by_key(|(der, _)| *der);
    let mut out = "# Certificate IDs\n".to_owned();
    for (der, path) in all {
        let Some(it) = Response::parse(der) else { continue };
        let path = match config.global.version.has(haproxy_cfg::Change::OcspPath) {
            true => format!("Certificate path : {}\n", path.display()),
            false => String::new(),
        };
        let _ = write!(
            out,
            "Certificate ID key : {}\n{path} Certificate ID:\n   Issuer Name Hash: {}\n   Issuer Key Hash: {}\n   \
             Serial Number: {}\n",
            key(der),
            upper_hex(it.name_hash),
            upper_hex(it.key_hash),
            upper_hex(it.serial)
        );
    }
    Ok(out)
}

/// Formats a response as text, without its signature.
pub(super) fn text(der: &[u8]) -> String {
    let Some(it) = Response::parse(der) else { return String::new() };
    let responder = match &it.responder {
        Ok(name) => name.spaced(),
        Err(hash) => upper_hex(hash),
    };
    let mut out = format!(
        "OCSP Response Data:\n    OCSP Response Status: successful (0x0)\n    Response Type: Basic OCSP Response\n    \
         Version: 1 (0x0)\n    Responder Id: {responder}\n    Produced At: {}\n    Responses:\n    \
         Certificate ID:\n      Hash Algorithm: sha1\n      Issuer Name Hash: {}\n      Issuer Key Hash: {}\n      \
         Serial Number: {}\n    Cert Status: {}\n",
        date(it.produced),
        upper_hex(it.name_hash),
        upper_hex(it.key_hash),
        upper_hex(it.serial),
        it.status
    );
    if let Some(revoked) = it.revoked {
        let _ = writeln!(out, "    Revocation Time: {}", date(revoked));
    }
    let _ = writeln!(out, "    This Update: {}", date(it.this_update));
    if let Some(until) = it.next_update {
        let _ = writeln!(out, "    Next Update: {}", date(until));
    }
    out
}
