//! Checks a certificate against the CRLs of its issuer.

use std::collections::HashSet;

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer};

use super::code;
use super::signature::has_signed;
use super::trust::certificates;
use crate::certificate::CRL_SIGN;
use crate::{Certificate, Coverage, RevocationList, seconds};

/// The CRLs of `crl-file` and `ca-file`. OpenSSL keeps both in one store.
#[derive(Debug)]
pub(super) struct CrlStore(Vec<Crl>);

impl CrlStore {
    pub(super) fn new(
        crl_file: &[u8],
        ca_file: &[u8],
        trusted: &[CertificateDer<'_>],
    ) -> Result<Self, String> {
        let read = |pem| CertificateRevocationListDer::pem_slice_iter(pem);
        // Probably a failed download. If the file has certificates, HAProxy starts and rejects every peer.
        if read(crl_file).next().is_none() && certificates(crl_file).is_err() {
            return Err("crl-file: contains no revocation list".to_owned());
        }
        let trusted = trusted.iter().filter_map(|it| Certificate::parse(it));
        let trusted: Vec<_> = trusted.map(|it| (it.subject.canonical(), it)).collect();
        let crls = read(crl_file).chain(read(ca_file)).map(|der| {
            // The library's error quotes the line, which may be a whole private key.
            let der = der.map_err(|_| "crl-file: a PEM block is damaged or incomplete")?;
            Crl::new(&der, &trusted).ok_or("crl-file: a revocation list cannot be parsed")
        });
        Ok(Self(crls.collect::<Result<_, _>>()?))
    }

    /// The error codes for a certificate, in OpenSSL's order. `above` is the rest of its chain.
    pub(super) fn check(
        &self,
        certificate: &Certificate<'_>,
        above: &[&Certificate<'_>],
        now: i64,
    ) -> Vec<u32> {
        let name = certificate.issuer.canonical();
        // A CA that has certified its own new key is in the chain twice, and may sign CRLs with either key.
        let count = above.iter().take_while(|it| it.subject.matches(&certificate.issuer)).count();
        let issuers = &above[..count];
        let crls = self.0.iter().filter(|crl| crl.issuer == name && crl.may_be_from(issuers));
        // A root needs no CRL.
        let is_root = above.is_empty() && certificate.is_self_issued();
        let mut codes =
            if is_root { Vec::new() } else { check_best(crls.clone(), certificate, issuers, now) };
        if crls.into_iter().any(|crl| crl.revokes(certificate, issuers)) {
            codes.push(code::CERT_REVOKED);
        }
        codes
    }
}

/// The error codes of the best of these CRLs. Empty if one is complete, current and correctly signed.
fn check_best<'a>(
    crls: impl Iterator<Item = &'a Crl>,
    certificate: &Certificate<'_>,
    issuers: &[&Certificate<'_>],
    now: i64,
) -> Vec<u32> {
    let mut candidates = Vec::new();
    for crl in crls.filter(|crl| !crl.is_delta) {
        let coverage = crl.scope.as_ref().map_or(Coverage::Complete, |it| certificate.coverage(it));
        if coverage != Coverage::Unsupported {
            candidates.push((crl, coverage == Coverage::OtherScope));
        }
    }
    // A CA may have hundreds of partitioned CRLs, so only the signatures of usable ones are checked.
    let usable = candidates.iter().filter(|(crl, other_scope)| !crl.is_partial && !other_scope);
    let mut signed = None;
    for candidate @ (crl, _) in usable.clone().filter(|(crl, _)| crl.is_signed_by(issuers)) {
        signed = Some(candidate);
        if !crl.is_future(now) && !crl.is_expired(now) {
            break;
        }
    }
    let has_usable = usable.clone().next().is_some();
    let Some(&(crl, other_scope)) = signed.or_else(|| usable.chain(&candidates).next()) else {
        return vec![code::UNABLE_TO_GET_CRL];
    };
    let is_signed = if has_usable { signed.is_some() } else { crl.is_signed_by(issuers) };
    let may_sign = issuers.is_empty() || issuers.iter().any(|it| it.allows_key_usage(CRL_SIGN));
    let codes = [
        (!may_sign).then_some(code::KEYUSAGE_NO_CRL_SIGN),
        other_scope.then_some(code::DIFFERENT_CRL_SCOPE),
        crl.is_future(now).then_some(code::CRL_NOT_YET_VALID),
        crl.is_expired(now).then_some(code::CRL_HAS_EXPIRED),
        (!is_signed).then_some(code::CRL_SIGNATURE_FAILURE),
        crl.is_partial.then_some(code::UNHANDLED_CRITICAL_CRL_EXTENSION),
        other_scope.then_some(code::UNABLE_TO_GET_CRL),
    ];
    codes.into_iter().flatten().collect()
}

/// An indexed copy of a [`RevocationList`].
#[derive(Debug)]
struct Crl {
    signer: Signer,
    /// The canonical name.
    issuer: Vec<u8>,
    this_update: Option<i64>,
    next_update: Option<i64>,
    serials: HashSet<Vec<u8>>,
    is_partial: bool,
    is_delta: bool,
    scope: Option<Vec<u8>>,
    key_id: Option<Vec<u8>>,
}

/// The key that signed a CRL. The issuer name does not identify it: names can be copied, and a CA keeps
/// its name when it changes its key.
#[derive(Debug)]
enum Signer {
    /// This public key, which is in `ca-file`.
    Trusted(Vec<u8>),
    /// No key in `ca-file`. The CRL's DER is kept, because a peer may send the signer.
    Unknown(Vec<u8>),
}

impl Crl {
    /// `trusted` has the certificates of `ca-file` with their canonical names.
    fn new(der: &[u8], trusted: &[(Vec<u8>, Certificate<'_>)]) -> Option<Self> {
        let list = RevocationList::parse(der)?;
        let issuer = list.name.canonical();
        Some(Self {
            signer: match trusted.iter().find(|(name, ca)| *name == issuer && has_signed(ca, der)) {
                Some((_, ca)) => Signer::Trusted(ca.key_bits.to_vec()),
                None => Signer::Unknown(der.to_vec()),
            },
            issuer,
            this_update: seconds(list.since),
            next_update: list.until.and_then(seconds),
            serials: list.revoked().map(|(serial, _)| serial.to_vec()).collect(),
            is_partial: list.is_partial,
            is_delta: list.is_delta,
            scope: list.scope.map(<[u8]>::to_vec),
            key_id: list.key_id.map(<[u8]>::to_vec),
        })
    }

    /// False if a trusted key other than those of `issuers` signed it.
    fn may_be_from(&self, issuers: &[&Certificate<'_>]) -> bool {
        let Signer::Trusted(key) = &self.signer else { return true };
        issuers.is_empty() || issuers.iter().any(|it| it.key_bits == key)
    }

    /// Verifies the signature of a CRL that has passed [`Self::may_be_from`].
    fn is_signed_by(&self, issuers: &[&Certificate<'_>]) -> bool {
        let Signer::Unknown(der) = &self.signer else { return true };
        issuers.iter().any(|it| has_signed(it, der))
    }

    /// Whether it lists the certificate. A CA may reuse serial numbers with a new key, so a CRL that
    /// names another key does not count, unless the issuer's key signed it after all.
    fn revokes(&self, certificate: &Certificate<'_>, issuers: &[&Certificate<'_>]) -> bool {
        let key_id = self.key_id.as_deref();
        self.serials.contains(certificate.serial)
            && (issuers.is_empty()
                || key_id.is_some() && key_id == certificate.issuer_key_id()
                || issuers.iter().any(|it| it.may_have_key_id(key_id))
                || self.is_signed_by(issuers))
    }

    fn is_future(&self, now: i64) -> bool {
        self.this_update.is_some_and(|start| now < start)
    }

    fn is_expired(&self, now: i64) -> bool {
        self.next_update.is_some_and(|end| end < now)
    }
}

#[cfg(test)]
mod tests {
    use super::CrlStore;

    #[test]
    fn a_damaged_block_is_not_quoted() {
        let error = CrlStore::new(b"-----BEGIN PRIVATE KEY-----MIGH\n", b"", &[]).err();
        assert_eq!(error.as_deref(), Some("crl-file: a PEM block is damaged or incomplete"));
    }
}
