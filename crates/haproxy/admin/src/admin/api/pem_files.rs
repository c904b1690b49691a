//! Commands that replace certificates, CA files and CRLs. Uploaded content is staged until `commit`, which applies it
//! to the running configuration as a reload would.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use haproxy_cfg::model::Global;
use haproxy_cfg::model::bind::Certificate;
use haproxy_cfg::without_keys;
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject as _;
use x509::tidy_pem;

use super::command::{Call, CommandResult};
use crate::acme::stapling::Stapling;
use crate::certificates::{
    Draft, Kind, Labels, PemStores, current, find_stored, find_used, loaded, ocsp, replace,
};

/// `new ssl cert` and its siblings
pub(super) fn new(call: &mut Call<'_>, kind: Kind) -> CommandResult {
    let name = call.word(0).to_owned();
    let Labels { command, plain, .. } = kind.labels();
    if name.is_empty() {
        return Err(format!("'new ssl {command}' expects a filename\n"));
    }
    let mut stores = PemStores::lock(&call.generation.process);
    let store = stores.of(kind);
    if current(&call.generation.config, store, kind, &name).is_some() {
        let plain = if kind == Kind::Certificate { "Certificate" } else { plain };
        return Err(format!("{plain} '{name}' already exists!\n"));
    }
    let message = match kind {
        Kind::Certificate => format!("New empty certificate store '{name}'!\n"),
        _ => format!("New {plain} created '{name}'!\n"),
    };
    store.unused.insert(name, Arc::from([]));
    Ok(message)
}

/// `set ssl cert` and its siblings. One part can be sent alone, under the certificate's name with `.key`, `.ocsp` or
/// `.issuer` appended or replacing its extension.
pub(super) fn set(call: &mut Call<'_>, kind: Kind) -> CommandResult {
    let name = call.word(0).to_owned();
    let Labels { command, plain, transaction } = kind.labels();
    let Some(payload) = call.payload.filter(|_| !name.is_empty()) else {
        let what = if kind == Kind::Certificate { "a certificate" } else { "CAs" };
        return Err(format!("'set ssl {command} expects a filename and {what} as a payload\n"));
    };
    let fails = |why: &str| Err(format!("{why}\nCan't update {name}!\n"));
    let mut stores = PemStores::lock(&call.generation.process);
    let store = stores.of(kind);
    let config = &call.generation.config;
    let find = |name: &str| current(config, store, kind, name);
    let find_companion = || {
        let (stem, part) = name.rsplit_once('.').filter(|_| kind == Kind::Certificate)?;
        let path = find(stem).map(|_| stem.to_owned()).or_else(|| {
            let mut paths = loaded(config, store, kind).into_keys();
            paths.find(|path| Path::new(path).with_extension("") == *stem)
        })?;
        let pem = find(&path)?;
        matches!(part, "key" | "ocsp" | "issuer").then_some((path, pem, part))
    };
    let whole = find(&name).map(|pem| (name.clone(), pem, ""));
    let Some((path, before, part)) = whole.or_else(find_companion) else {
        return fails(&format!(
            "Can't replace a {plain} which is not referenced by the configuration!"
        ));
    };
    let mut response = None;
    let pem = match kind {
        Kind::Certificate => decrypt_key(&config.global, &name, tidy_pem(payload.as_bytes())),
        _ => Ok(tidy_pem(payload.as_bytes())),
    };
    let pem = match &pem {
        Ok(pem) => &pem[..],
        Err(cause) => return fails(&format!("{cause}\nCan't load the payload")),
    };
    let before = store.drafts.get(&path).map_or(before, |draft| Arc::clone(&draft.pem));
    let new: Vec<u8> = if part == "ocsp" {
        response = ocsp::read(payload);
        if response.is_none() {
            return fails("Unable to parse OCSP response.");
        }
        before.to_vec()
    } else if part == "issuer" {
        // An issuer only applies to certificates that it signed, so it need not wait for `commit`.
        call.generation.process.extension::<Stapling>().add_issuer(pem.into());
        before.to_vec()
    } else if part == "key" {
        if PrivateKeyDer::from_pem_slice(pem).is_err() {
            return fails(&format!(
                "unable to load private key from file '{name}'.\nCan't load the payload"
            ));
        }
        [&without_keys(&before), pem].concat()
    } else if !kind.is_present_in(pem) {
        return fails(&match kind {
            Kind::Certificate => {
                format!("unable to load certificate from file '{name}'.\nCan't load the payload")
            }
            _ => "Invalid payload".to_owned(),
        });
    } else if kind == Kind::Certificate {
        let extras = &call.generation.config.global.tls.extras;
        extras
            .skipped_issuers(pem)
            .into_iter()
            .for_each(|it| call.generation.process.extension::<Stapling>().add_issuer(it));
        extras.complete(pem.to_vec())
    } else {
        pem.to_vec()
    };
    let (draft, done) = store.draft(&path, before);
    draft.pem = new.into();
    draft.response = response.or(draft.response.take());
    Ok(format!("{} {path}!\n", transaction.replace("%d", done)))
}

/// `add ssl ca-file`: like `set`, but appends to the draft, or to the file if there is no draft.
pub(super) fn add_ca_certificates(call: &mut Call<'_>) -> CommandResult {
    let (kind, name) = (Kind::CaFile, call.word(0));
    let Some(more) = call.payload.filter(|more| kind.is_present_in(&tidy_pem(more.as_bytes())))
    else {
        // `set` reports the error.
        return set(call, kind);
    };
    let before = {
        let mut stores = PemStores::lock(&call.generation.process);
        let store = stores.of(kind);
        let drafted = store.drafts.get(name).map(|draft| Arc::clone(&draft.pem));
        drafted.or_else(|| current(&call.generation.config, store, kind, name)).unwrap_or_default()
    };
    let all = format!("{}\n{more}", String::from_utf8_lossy(&before));
    let (words, proxy, generation) = (call.words, call.proxy, Arc::clone(&call.generation));
    set(&mut Call { words, payload: Some(&all), session: call.session, proxy, generation }, kind)
}

/// Decrypts an uploaded key with the passphrase of a loaded key, or else with that of `ssl-passphrase-cmd`.
fn decrypt_key(global: &Global, name: &str, pem: Vec<u8>) -> Result<Vec<u8>, String> {
    /// The command blocks this thread.
    const TIMEOUT: Duration = Duration::from_secs(2);
    let path = Path::new(name);
    global.tls.passphrases.clone().decrypt(pem, path, |command| match global.lua.may_fork {
        true => command.run(path, TIMEOUT),
        false => {
            Err("runs only at a start or reload, unless insecure-fork-wanted is set".to_owned())
        }
    })
}

/// `commit ssl cert` and its siblings
pub(super) fn commit(call: &mut Call<'_>, kind: Kind) -> CommandResult {
    let name = call.word(0).to_owned();
    if name.is_empty() {
        return Err(format!("'commit ssl {} expects a filename\n", kind.labels().command));
    }
    let fails = |why: &str| Err(format!("{why}\nCan't commit {name}!\n"));
    let mut stores = PemStores::lock(&call.generation.process);
    let store = stores.of(kind);
    let Some(Draft { pem, response }) = store.drafts.get(&name) else {
        return fails(&match store.drafts.keys().next() {
            None => "No ongoing transaction! !".to_owned(),
            Some(other) => format!(
                "The ongoing transaction is about '{other}' but you are trying to set '{name}'"
            ),
        });
    };
    let is_used = find_used(&call.generation.config, kind, &name).is_some();
    if kind == Kind::Certificate {
        // A certificate that no line uses may be meant to verify JWTs, which needs no key.
        let has_key = PrivateKeyDer::from_pem_slice(pem).is_ok();
        if !has_key && (is_used || !kind.is_present_in(pem)) {
            return fails("The transaction must contain at least a certificate and a private key!");
        }
        if has_key && proxy_transport::tls::check_pair(pem).is_err() {
            return fails(&format!(
                "inconsistencies between private key and certificate loaded '{name}'."
            ));
        }
    }
    let mut count = 0;
    if is_used || find_stored(&call.generation.config, kind, &name).is_some() {
        let changed = call.proxy.modify_config(&mut |config| {
            count = replace(config, kind, &name, pem);
            if kind == Kind::Certificate {
                // A response that is still valid for the certificate is only replaced by another valid one.
                let is_match = |it: &Certificate| {
                    let serves = |der: &[u8]| ocsp::is_usable_for(der, it);
                    response.as_deref().is_some_and(serves)
                        || !it.ocsp_response.as_deref().is_some_and(serves)
                };
                ocsp::replace(config, &name, response.as_ref(), is_match);
            }
        });
        if let Err(error) = changed {
            return fails(&error);
        }
    }
    if let Some(unused) = store.unused.get_mut(&name) {
        *unused = Arc::clone(pem);
        store.responses.insert(name.clone(), response.clone());
    }
    store.drafts.remove(&name);
    Ok(format!("Committing {name}{}\nSuccess!\n", ".".repeat(count)))
}

/// `abort ssl cert` and its siblings
pub(super) fn abort(call: &mut Call<'_>, kind: Kind) -> CommandResult {
    let name = call.word(0);
    if name.is_empty() {
        return Err(format!("'abort ssl {}' expects a filename\n", kind.labels().command));
    }
    let mut stores = PemStores::lock(&call.generation.process);
    let store = stores.of(kind);
    match (store.drafts.remove(name), store.drafts.keys().next()) {
        (Some(_), _) => Ok(format!("Transaction aborted for certificate '{name}'!\n")),
        (None, None) => Err("No ongoing transaction!\n".to_owned()),
        (None, Some(other)) => Err(format!(
            "The ongoing transaction is about '{other}' but you are trying to abort a transaction for '{name}'\n"
        )),
    }
}

/// `del ssl cert` and its siblings
pub(super) fn delete(call: &mut Call<'_>, kind: Kind) -> CommandResult {
    let name = call.word(0);
    let Labels { command, plain, .. } = kind.labels();
    if name.is_empty() {
        let article = if kind == Kind::Certificate { "certificate" } else { plain };
        return Err(format!("'del ssl {command}' expects a {article} name\n"));
    }
    let mut stores = PemStores::lock(&call.generation.process);
    if find_used(&call.generation.config, kind, name).is_some() {
        let what = format!("{plain} '{name}' in use, can't be deleted!");
        return Err(format!("Can't remove the {plain}: {what}\n\n"));
    }
    let stored = find_stored(&call.generation.config, kind, name);
    if stored.is_some_and(|it| it.jwt.is_some()) {
        let what = format!("{plain} '{name}' in use for JWT validation, can't be deleted!");
        return Err(format!("Can't remove the {plain}: {what}\n\n"));
    }
    if stored.is_some() {
        let removed = call.proxy.modify_config(&mut |config| {
            Arc::make_mut(&mut config.stored_certificates).remove(name);
        });
        removed.map_err(|error| error + "\n")?;
    }
    stores.of(kind).responses.remove(name);
    stores.of(kind).ocsp_updates.remove(name);
    match stores.of(kind).unused.remove(name).is_some() || stored.is_some() {
        true if kind == Kind::Certificate => Ok(format!("Certificate '{name}' deleted!\n")),
        true => Ok(format!("{plain} '{name}' deleted!\n")),
        false => Err(format!("Can't remove the {plain}: {plain} '{name}' doesn't exist!\n\n")),
    }
}
