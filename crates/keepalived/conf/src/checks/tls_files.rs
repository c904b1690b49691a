//! Certificates, keys and CA files that cannot be used, each reported at the line that names it.

use std::collections::BTreeSet;
use std::path::Path;

use tls::{Settings, TlsFailure};

use super::Subject;
use crate::diagnostic::{Balancing, Diagnostic, Diagnostics, IntoDiagnostic, Setup};
use crate::model::checker::CheckerKind;
use crate::tree::Item;

pub(super) fn check(subject: &Subject<'_>, found: &mut Diagnostics) {
    let servers = subject.model.virtual_servers.iter().flat_map(|vs| &vs.real_servers);
    let checks =
        servers.flat_map(|server| &server.checkers).filter_map(|check| match &check.kind {
            CheckerKind::Http(http) => http.tls.as_ref(),
            _ => None,
        });
    let message = |failure: &TlsFailure| format!("SSL_GET checks cannot run: {failure}");
    // All checks present the client certificate of the `SSL` block.
    if let Some(tls) = checks.clone().find(|tls| tls.certificate.is_some())
        && let own = (Settings { verify: false, ca: None, ..tls.clone() })
        && let Some(failure) = subject.environment.tls_files(&own)
    {
        let finding = Balancing::ClientKey.error(message(&failure));
        found.push(at_file(finding, subject, &["certificate", "key"], &failure));
    }
    for file in checks.filter_map(|tls| tls.ca.as_deref()).collect::<BTreeSet<_>>() {
        if let Some(failure) = ca_file(subject, file) {
            let finding = Balancing::CaFile.error(message(&failure));
            found.push(at_file(finding, subject, &["ca"], &failure));
        }
    }
    // Only warnings: failover must start without its notifications.
    let global = &subject.model.global;
    for (keyword, file) in [("smtp_ca", &global.mail.ca), ("webhook_ca", &global.webhooks.ca)] {
        if let Some(failure) = file.as_deref().and_then(|file| ca_file(subject, file)) {
            let message = format!("`{keyword}` cannot be used: {failure}");
            let finding = Balancing::CaFile.warning(message).unreported();
            found.push(at_file(finding, subject, &[keyword], &failure));
        }
    }
    if let Some(failure) = api_certificate(subject) {
        let finding = Setup::UnusableApiCertificate
            .warning(format!("the API's certificate cannot be used: {failure}"));
        found.push(at_file(finding, subject, &["api_tls_certificate", "api_tls_key"], &failure));
    }
}

fn api_certificate(subject: &Subject<'_>) -> Option<TlsFailure> {
    let [certificate, key] = subject.model.global.api.tls_files()?.map(Clone::clone);
    if subject.environment.mode(&key).is_some_and(|mode| mode & 0o007 != 0) {
        let error = format!("other users can access it: chmod 600 {}", key.display());
        return Some(TlsFailure::File { file: key, error });
    }
    let (certificate, key) = (Some(certificate), Some(key));
    subject.environment.tls_files(&Settings { certificate, key, ..Settings::default() })
}

fn ca_file(subject: &Subject<'_>, file: &Path) -> Option<TlsFailure> {
    let settings = Settings { verify: true, ca: Some(file.to_owned()), ..Settings::default() };
    subject.environment.tls_files(&settings)
}

/// Points a finding at the line where one of `keywords` names the file that failed.
fn at_file(
    finding: Diagnostic,
    subject: &Subject<'_>,
    keywords: &[&str],
    failure: &TlsFailure,
) -> Diagnostic {
    match failure.file().and_then(|file| naming(&subject.tree.items, keywords, file)) {
        Some(item) => finding.at(item.line_span, ""),
        None => finding,
    }
}

pub(super) fn naming<'a>(items: &'a [Item], keywords: &[&str], file: &Path) -> Option<&'a Item> {
    items.iter().find_map(|item| {
        let names_it = keywords.contains(&item.keyword.as_str())
            && item.arg(0).is_some_and(|word| Path::new(word.as_str()) == file);
        if names_it { Some(item) } else { naming(item.items(), keywords, file) }
    })
}
