//! Verifies signatures on certificates, CRLs, OCSP responses and handshakes with rustls's algorithms.

use std::sync::LazyLock;

use aws_lc_rs::signature::{RSA_PKCS1_1024_8192_SHA1_FOR_LEGACY_USE_ONLY, UnparsedPublicKey};
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, SignatureScheme};

use crate::signed::algorithm_oid;
use crate::time::unix_seconds;
use crate::{Certificate, Signed, ocsp, oid, seconds};

static ALGORITHMS: LazyLock<WebPkiSupportedAlgorithms> = LazyLock::new(|| {
    rustls::crypto::aws_lc_rs::default_provider().signature_verification_algorithms
});

/// Whether the key of `signer` made this signature.
pub(super) fn is_signed(signed: &Signed<'_>, signer: &Certificate<'_>) -> bool {
    ALGORITHMS.all.iter().any(|algorithm| {
        algorithm.public_key_alg_id().as_ref() == signer.key_algorithm
            && signed.has_algorithm(algorithm.signature_alg_id().as_ref())
            && algorithm.verify_signature(signer.key_bits, signed.content, signed.signature).is_ok()
    })
}

/// Whether the key of `signer` signed this CRL, OCSP response or certificate. Unlike path validation,
/// this accepts RSA with SHA-1, which some CAs and responders still use.
pub fn has_signed(signer: &Certificate<'_>, der: &[u8]) -> bool {
    let Some(signed) = Signed::parse(der) else { return false };
    if algorithm_oid(signed.algorithm) != Some(oid::RSA_SHA1) {
        return is_signed(&signed, signer);
    }
    let key =
        UnparsedPublicKey::new(&RSA_PKCS1_1024_8192_SHA1_FOR_LEGACY_USE_ONLY, signer.key_bits);
    key.verify(signed.content, signed.signature).is_ok()
}

/// Whether an OCSP response was signed by this CA, or by a responder that it has authorized.
pub fn has_signed_response(
    issuer: &Certificate<'_>,
    response: &ocsp::Response<'_>,
    now: UnixTime,
) -> bool {
    let now = unix_seconds(now);
    let is_authorized = |it: &Certificate<'_>| {
        seconds(it.not_after).is_some_and(|end| now <= end) && is_signed(&it.signed, issuer)
    };
    has_signed(issuer, response.signed)
        || response.delegates().any(|it| is_authorized(&it) && has_signed(&it, response.signed))
}

/// Verifies a peer's handshake signature, also for a certificate that rustls cannot parse.
pub fn handshake(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
    tls13: bool,
) -> Result<HandshakeSignatureValid, Error> {
    let known = &ALGORITHMS;
    let rustls_rejects = ParsedCertificate::try_from(certificate).is_err();
    let Some(parsed) = rustls_rejects.then(|| Certificate::parse(certificate)).flatten() else {
        return match tls13 {
            true => rustls::crypto::verify_tls13_signature(message, certificate, signed, known),
            false => rustls::crypto::verify_tls12_signature(message, certificate, signed, known),
        };
    };
    let is_allowed = !tls13
        || !matches!(
            signed.scheme,
            SignatureScheme::RSA_PKCS1_SHA256
                | SignatureScheme::RSA_PKCS1_SHA384
                | SignatureScheme::RSA_PKCS1_SHA512
        );
    let algorithms = known.mapping.iter().filter(|(scheme, _)| *scheme == signed.scheme);
    let is_valid = algorithms.flat_map(|(_, algorithms)| *algorithms).any(|algorithm| {
        algorithm.public_key_alg_id().as_ref() == parsed.key_algorithm
            && algorithm.verify_signature(parsed.key_bits, message, signed.signature()).is_ok()
    });
    match is_allowed && is_valid {
        true => Ok(HandshakeSignatureValid::assertion()),
        false => Err(Error::InvalidCertificate(CertificateError::BadSignature)),
    }
}
