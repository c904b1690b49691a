//! The OCSP responses that are stapled to the certificates of the running configuration.

use std::sync::Arc;

use haproxy_cfg::model::Config;
use haproxy_cfg::model::bind::Certificate;
use haproxy_cfg::model::certificates::Selection;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use x509::ocsp::Response;

/// The certificates of all `bind` lines of proxies.
pub(crate) fn certificates(config: &Config) -> impl Iterator<Item = &Certificate> {
    selected(config, Selection::All)
}

/// Some of the certificates of all `bind` lines of proxies.
pub(crate) fn selected<'a>(
    config: &'a Config,
    selection: Selection<'_>,
) -> impl Iterator<Item = &'a Certificate> {
    let binds = config.proxies.iter().flat_map(|proxy| &proxy.binds);
    let lists = binds.filter_map(|bind| Some(&bind.tls.as_ref()?.certificates));
    lists.flat_map(move |list| list.select(selection)).map(|(_, it)| it)
}

/// The OCSP response for the certificate at `path`.
pub(crate) fn of_file(config: &Config, path: &str) -> Option<Arc<[u8]>> {
    let stored = || Some(&*config.stored_certificates.get(path)?.certificate);
    selected(config, Selection::Named(path)).next().or_else(stored)?.ocsp_response.clone()
}

/// The key of a response: its certificate ID in hexadecimal.
pub(crate) fn key(der: &[u8]) -> String {
    Response::parse(der).map_or_else(String::new, |it| upper_hex(it.id).to_lowercase())
}

/// Whether a response is for the certificate in `pem`.
pub(crate) fn matches_certificate(response: &Response<'_>, pem: &[u8]) -> bool {
    let Ok(der) = CertificateDer::from_pem_slice(pem) else { return false };
    x509::Certificate::parse(&der).is_some_and(|it| response.is_for(&it))
}

/// Whether the response is valid now and is for this certificate, so that it would be stapled.
pub(crate) fn is_usable_for(der: &[u8], certificate: &Certificate) -> bool {
    let now = sys::clock::unix_now().as_secs().cast_signed();
    let validity =
        |it: &Response<'_>| it.staple_period().is_some_and(|validity| validity.contains(&now));
    Response::parse(der)
        .is_some_and(|it| validity(&it) && matches_certificate(&it, &certificate.pem))
}

/// Reads a response that a client sends as base64.
pub(crate) fn read(text: &str) -> Option<Arc<[u8]>> {
    let text: String = text.split_whitespace().collect();
    let der = sample::base64(text.as_bytes())?;
    Response::parse(&der).is_some().then(|| der.into())
}

/// Replaces or removes the response of the certificates at `path` that `which` selects.
pub(crate) fn replace(
    config: &mut Config,
    path: &str,
    response: Option<&Arc<[u8]>>,
    which: impl Fn(&Certificate) -> bool,
) {
    replace_selected(config, Selection::Named(path), |it| which(it).then(|| response.cloned()));
}

/// Replaces or removes the response of each certificate for which `replacement` returns `Some`.
pub(crate) fn replace_each(
    config: &mut Config,
    replacement: impl Fn(&Certificate) -> Option<Option<Arc<[u8]>>>,
) {
    replace_selected(config, Selection::All, replacement);
}

fn replace_selected(
    config: &mut Config,
    selection: Selection<'_>,
    replacement: impl Fn(&Certificate) -> Option<Option<Arc<[u8]>>>,
) {
    let stored = config.stored_certificates.iter();
    let stored = stored
        .filter(|(name, _)| !matches!(selection, Selection::Named(wanted) if ***name != *wanted));
    let changes: Vec<_> = stored
        .filter_map(|(name, it)| Some((Arc::clone(name), replacement(&it.certificate)?)))
        .collect();
    for (name, response) in changes {
        super::change_stored(config, &name, |it| it.ocsp_response = response);
    }
    for proxy in &mut config.proxies {
        let tls = proxy.binds.iter().filter_map(|bind| bind.tls.as_ref());
        if !tls
            .flat_map(|tls| tls.certificates.select(selection))
            .any(|(_, it)| replacement(it).is_some())
        {
            continue;
        }
        for tls in Arc::make_mut(proxy).binds.iter_mut().filter_map(|bind| bind.tls.as_mut()) {
            tls.certificates.replace(selection, |old| {
                Some(Certificate { ocsp_response: replacement(old)?, ..old.clone() })
            });
        }
    }
}

pub(crate) fn upper_hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02X}")).collect()
}
