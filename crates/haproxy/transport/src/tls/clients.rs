//! Verifies client certificates for a `bind` line, and reports their errors to rules.

use std::collections::HashSet;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use sample::inputs::{CaVerifier, Verified};
use x509::Purpose;
use x509::verify::{ChainVerifier, VerifyError, error, handshake, root_store};

use super::signature::Allowed;

/// Implements `verify` on a `bind` line.
#[derive(Debug)]
pub(super) struct ClientVerifier {
    is_required: bool,
    /// The CA names from `ca-file` that are sent to clients.
    names: Vec<DistinguishedName>,
    chain_verifier: ChainVerifier,
    /// `crt-ignore-err` and `ca-ignore-err`: `None`: no error; empty: any.
    ignored: [Option<Vec<u32>>; 2],
    signatures: Allowed,
}

impl ClientVerifier {
    /// `cas`: the CAs whose names are sent to clients, and the others.
    pub(super) fn new(
        cas: [Option<&[u8]>; 2],
        revoked: Option<&[u8]>,
        required: bool,
        ignored: [Option<Vec<u32>>; 2],
    ) -> Result<Self, String> {
        let named = cas[0].map(root_store).transpose()?;
        let all = cas.into_iter().flatten().collect::<Vec<_>>().join(&b'\n');
        let chain_verifier = ChainVerifier::new(&all, revoked, Purpose::Client)?;
        let mut names = named.map(|named| named.subjects()).unwrap_or_default();
        // A directory may contain each CA several times, and Java refuses messages over 32 kB.
        let mut seen = HashSet::new();
        names.retain(|name| seen.insert(name.as_ref().to_vec()));
        Ok(Self {
            is_required: required,
            names,
            chain_verifier,
            ignored,
            signatures: Allowed::default(),
        })
    }

    /// Limits the signature schemes of clients.
    pub(super) fn signing(self, signatures: Allowed) -> Self {
        Self { signatures, ..self }
    }

    /// Sends no CA names to clients.
    pub(super) fn unnamed(mut self) -> Self {
        self.names.clear();
        self
    }

    /// Whether invalid certificates may be admitted, so that rules need their errors.
    pub(super) fn is_lenient(&self) -> bool {
        self.ignored.iter().any(Option::is_some)
    }

    /// The verification errors of a client's certificate and of its CAs.
    pub(super) fn verify(&self, chain: &[CertificateDer<'_>], now: UnixTime) -> Verified {
        let Some((leaf, sent)) = chain.split_first() else { return Verified::default() };
        summarize(&self.errors(leaf, sent, now))
    }

    /// The errors of a chain, in OpenSSL's order.
    fn errors(&self, leaf: &[u8], sent: &[CertificateDer<'_>], now: UnixTime) -> Vec<VerifyError> {
        self.chain_verifier.verify(leaf, sent, Purpose::Client, now)
    }

    fn is_ignored(&self, failure: &VerifyError) -> bool {
        let ignored = &self.ignored[usize::from(failure.depth > 0)];
        ignored.as_ref().is_some_and(|all| all.is_empty() || all.contains(&failure.code))
    }
}

/// Summarises the errors as HAProxy does, except that an error that a rule may ignore never hides a forged signature.
fn summarize(errors: &[VerifyError]) -> Verified {
    let number = |failure: Option<&VerifyError>| failure.map_or(0, |it| it.code);
    let forged = errors.iter().filter(|it| it.is_forgery());
    let ranked = forged.clone().chain(errors);
    let above = ranked.clone().find(|it| it.depth > 0);
    let last = forged.clone().next().or(errors.last());
    Verified {
        own: number(ranked.clone().find(|it| it.depth == 0)),
        ca: number(above),
        depth: above.map_or(0, |it| u8::try_from(it.depth).unwrap_or(u8::MAX)),
        last: number(last),
        is_last_from_ca: last.is_some_and(|it| it.depth > 0),
    }
}

impl CaVerifier for ClientVerifier {
    fn root(&self, chain: &[Vec<u8>]) -> Option<Vec<u8>> {
        self.chain_verifier.root(chain, Purpose::Client, UnixTime::now())
    }

    fn is_valid(&self, chain: &[Vec<u8>]) -> bool {
        let Some((leaf, sent)) = chain.split_first() else { return false };
        let sent: Vec<_> = sent.iter().map(|der| CertificateDer::from(&der[..])).collect();
        self.errors(leaf, &sent, UnixTime::now()).is_empty()
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.is_required
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.names
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let errors = self.errors(end_entity, intermediates, now);
        match errors.iter().position(|failure| !self.is_ignored(failure)) {
            None => Ok(ClientCertVerified::assertion()),
            Some(fatal) => {
                let chain = [std::slice::from_ref(end_entity), intermediates].concat();
                super::unfinished::refuse(&chain, summarize(&errors[..=fatal]));
                Err(error(errors[fatal].code))
            }
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.signatures.check(signed.scheme)?;
        handshake(&super::odd_name::as_sent(message), certificate, signed, false)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.signatures.check(signed.scheme)?;
        handshake(message, certificate, signed, true)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.signatures.offer()
    }
}

#[cfg(test)]
mod tests {
    use super::{VerifyError, summarize};

    #[test]
    fn expiry_errors_do_not_hide_a_forged_signature() {
        let of = |numbers: &[u32]| {
            let errors: Vec<_> =
                numbers.iter().map(|&code| VerifyError { depth: 0, code }).collect();
            let summary = summarize(&errors);
            (summary.own, summary.last)
        };
        assert_eq!(of(&[12, 10]), (12, 10));
        assert_eq!(of(&[12, 7, 10]), (7, 7));
    }
}
