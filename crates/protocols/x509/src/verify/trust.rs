//! The certificates of a `ca-file`, with OpenSSL's trust settings.

use std::collections::HashMap;

use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

use super::signature::is_signed;
use crate::der::{Oid, Sequence, decode};
use crate::schema::TrustSettings;
use crate::{Certificate, Purpose, oid};

/// The certificates of a `ca-file`, classified for one purpose.
#[derive(Debug)]
pub(super) struct TrustStore {
    /// All that are not rejected.
    pub trusted: Vec<CertificateDer<'static>>,
    /// Those whose trust settings exclude the purpose.
    rejected: Vec<CertificateDer<'static>>,
    /// Those whose trust settings allow the purpose. They need no root.
    explicitly_trusted: Vec<CertificateDer<'static>>,
    /// The trusted ones, by canonical subject name.
    by_subject: HashMap<Vec<u8>, Vec<Entry>>,
}

#[derive(Debug)]
pub(super) struct Entry {
    /// In [`TrustStore::trusted`].
    index: usize,
    /// See [`Certificate::may_sign`].
    may_sign: bool,
    /// Chains end here, because no other certificate in the file has signed it.
    pub is_anchor: bool,
}

impl TrustStore {
    pub(super) fn new(pem: &[u8], purpose: Purpose) -> Result<Self, String> {
        let (mut trusted, mut rejected, mut explicitly_trusted) = (vec![], vec![], vec![]);
        for der in certificates_with_settings(pem)? {
            let certificate = without_settings(&der);
            if !is_trusted_for(&der, purpose) {
                rejected.push(certificate);
            // OpenSSL keeps the first of two copies, so a rejection may precede a bundle that has it too.
            } else if !rejected.contains(&certificate) {
                explicitly_trusted
                    .extend((certificate.len() < der.len()).then(|| certificate.clone()));
                trusted.push(certificate);
            }
        }
        root_store(pem)?;
        let by_subject = index(&trusted, &rejected);
        Ok(Self { trusted, rejected, explicitly_trusted, by_subject })
    }

    /// Lets a chain end at any trusted certificate.
    pub(super) fn make_all_anchors(&mut self) {
        for entry in self.by_subject.values_mut().flatten() {
            entry.is_anchor = true;
        }
    }

    pub(super) fn contains(&self, der: &[u8]) -> bool {
        self.trusted.iter().any(|it| **it == *der)
    }

    /// The trusted certificates with this canonical subject name.
    pub(super) fn named(
        &self,
        subject: &[u8],
    ) -> impl Iterator<Item = (Certificate<'_>, &Entry)> + use<'_> {
        let entries = self.by_subject.get(subject).into_iter().flatten();
        entries.filter_map(|entry| Some((Certificate::parse(&self.trusted[entry.index])?, entry)))
    }

    /// Whether a certificate with the same name and key is rejected.
    pub(super) fn rejects(&self, ca: &Certificate<'_>) -> bool {
        let mut rejected = self.rejected.iter().filter_map(|der| Certificate::parse(der));
        rejected.any(|it| it.key_bits == ca.key_bits && it.subject.matches(&ca.subject))
    }

    /// Whether a chain ends with an intermediate whose issuer is not in the file. That may be a public
    /// CA from the site's own chain. The issuer's name is enough, because a root may have signed with an
    /// unsupported algorithm.
    pub(super) fn lacks_root(&self, chain: &[&Certificate<'_>]) -> bool {
        let [_, .., last] = chain else { return false };
        let issuers = self.by_subject.get(&last.issuer.canonical());
        let mut explicit = self.explicitly_trusted.iter().filter_map(|der| Certificate::parse(der));
        !issuers.into_iter().flatten().any(|entry| entry.may_sign)
            && !explicit.any(|ca| chain.iter().any(|it| it.signed.content == ca.signed.content))
    }
}

/// The certificates of a PEM file, in order and without trust settings.
///
/// # Errors
/// It has none, or a damaged block.
pub fn certificates(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    Ok(certificates_with_settings(pem)?.iter().map(without_settings).collect())
}

/// The certificates of a `ca-file`, as a rustls store.
///
/// # Errors
/// None of them is usable.
pub fn root_store(pem: &[u8]) -> Result<RootCertStore, String> {
    let mut store = RootCertStore::empty();
    match store.add_parsable_certificates(certificates(pem)?).0 {
        0 => Err("no usable certificate in ca-file".to_owned()),
        _ => Ok(store),
    }
}

/// Indexes the trusted certificates by subject. One that a rejected CA has signed is not an anchor.
fn index(
    trusted: &[CertificateDer<'_>],
    rejected: &[CertificateDer<'_>],
) -> HashMap<Vec<u8>, Vec<Entry>> {
    let mut groups = HashMap::<_, Vec<_>>::new();
    for (index, der) in trusted.iter().chain(rejected).enumerate() {
        if let Some(certificate) = Certificate::parse(der) {
            groups.entry(certificate.subject.canonical()).or_default().push((index, certificate));
        }
    }
    let entry = |(index, certificate): &(usize, Certificate<'_>)| {
        let signed = &certificate.signed;
        let others = groups.get(&certificate.issuer.canonical()).into_iter().flatten();
        let mut others = others.filter(|(other, _)| other != index).map(|(_, it)| it).peekable();
        let may_sign = certificate.may_sign();
        // A self-issued certificate may be signed by another key of the same CA.
        let is_anchor = others.peek().is_none()
            || certificate.is_self_issued() && (!may_sign || is_signed(signed, certificate))
            || may_sign && !others.any(|other| is_signed(signed, other));
        Entry { index: *index, may_sign, is_anchor }
    };
    let by_subject = groups.iter().map(|(subject, group)| {
        let group = group.iter().filter(|(index, _)| *index < trusted.len());
        (subject.clone(), group.map(entry).collect())
    });
    by_subject.collect()
}

fn certificates_with_settings(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    const OTHER_LABELS: [&str; 2] = ["X509 CERTIFICATE-----", "TRUSTED CERTIFICATE-----"];
    let text = String::from_utf8_lossy(pem);
    let all: Result<Vec<_>, _> = if OTHER_LABELS.iter().any(|label| text.contains(label)) {
        let relabel = |text: String, label| text.replace(label, "CERTIFICATE-----");
        let text = OTHER_LABELS.into_iter().fold(text.into_owned(), relabel);
        CertificateDer::pem_slice_iter(text.as_bytes()).collect()
    } else {
        CertificateDer::pem_slice_iter(pem).collect()
    };
    // The library's error quotes the line, which may be a whole private key.
    match all {
        Ok(all) if all.is_empty() => Err("contains no certificate".to_owned()),
        Ok(all) => Ok(all),
        Err(_) => Err("a PEM block is damaged or incomplete".to_owned()),
    }
}

fn without_settings(der: &CertificateDer<'_>) -> CertificateDer<'static> {
    decode::<Sequence<'_>>(der).map_or(&**der, |it| it.der).to_vec().into()
}

/// Whether the trust settings of a `TRUSTED CERTIFICATE` (`openssl x509 -addtrust`, `-addreject`) allow
/// this purpose. A certificate without settings is trusted for any.
fn is_trusted_for(der: &[u8], purpose: Purpose) -> bool {
    let settings = decode::<Sequence<'_>>(der).and_then(|it| decode(&der[it.der.len()..]));
    let Some(TrustSettings { trust, reject }) = settings else { return true };
    let matches = |usage: Oid<'_>| match usage.content {
        oid::SERVER_AUTH => purpose == Purpose::Server,
        oid::CLIENT_AUTH => purpose == Purpose::Client,
        other => other == oid::ANY_EXTENDED_KEY_USAGE,
    };
    trust.is_none_or(|usages| usages.items().any(matches))
        && !reject.is_some_and(|usages| usages.items().any(matches))
}
