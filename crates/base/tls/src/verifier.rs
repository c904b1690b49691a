//! Verifies the certificates and keys of servers.

use std::path::Path;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::verify_tls13_signature_with_raw_key;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{CertificateError, DigitallySignedStruct, Error, SignatureScheme};
use x509::verify::{self, ChainVerifier};
use x509::{Certificate, Purpose};

use crate::error::TlsFailure;
use crate::pem::read_certificates;
use crate::provider::provider;

/// Verifies a server's chain, and returns its certificate. The caller must check the name.
pub fn verify_server_chain<'a>(
    verifier: &ChainVerifier,
    end_entity: &'a CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
    now: UnixTime,
) -> Result<Certificate<'a>, Error> {
    let certificate = Certificate::parse(end_entity).ok_or(CertificateError::BadEncoding)?;
    match verifier.verify(end_entity, intermediates, Purpose::Server, now).first() {
        Some(failure) => Err(verify::error(failure.code)),
        None => Ok(certificate),
    }
}

#[derive(Debug)]
pub(crate) enum Verifier {
    /// Accepts any certificate and any handshake signature.
    AcceptAny,
    /// Verifies against a CA file as curl does with OpenSSL: an intermediate CA needs no root. The file may contain a
    /// server's own certificate, whose key rustls would allow to sign for any other server.
    CaFile(Box<ChainVerifier>),
}

impl Verifier {
    pub(crate) fn from_ca_file(file: &Path) -> Result<Self, TlsFailure> {
        let verifier =
            ChainVerifier::new(&read_certificates(file)?, None, Purpose::Server).map_err(|_| {
                TlsFailure::Content { file: file.to_owned(), expected: "readable certificate" }
            })?;
        Ok(Self::CaFile(Box::new(verifier.with_partial_chains())))
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if let Self::CaFile(verifier) = self {
            check_name(&verify_server_chain(verifier, end_entity, intermediates, now)?, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        match self {
            Self::AcceptAny => Ok(HandshakeSignatureValid::assertion()),
            Self::CaFile(_) => verify::handshake(message, certificate, signed, false),
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        match self {
            Self::AcceptAny => Ok(HandshakeSignatureValid::assertion()),
            Self::CaFile(_) => verify::handshake(message, certificate, signed, true),
        }
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        use SignatureScheme as S;
        if let Self::CaFile(_) = self {
            return provider().signature_verification_algorithms.supported_schemes();
        }
        // No signature is checked, so every scheme can be offered.
        vec![
            S::ECDSA_NISTP256_SHA256,
            S::ECDSA_NISTP384_SHA384,
            S::ECDSA_NISTP521_SHA512,
            S::ED25519,
            S::ED448,
            S::RSA_PSS_SHA256,
            S::RSA_PSS_SHA384,
            S::RSA_PSS_SHA512,
            S::RSA_PKCS1_SHA256,
            S::RSA_PKCS1_SHA384,
            S::RSA_PKCS1_SHA512,
            // For keys of the type RSA-PSS, which rustls has no names for.
            S::Unknown(0x0809),
            S::Unknown(0x080a),
            S::Unknown(0x080b),
            S::ECDSA_SHA1_Legacy,
            S::RSA_PKCS1_SHA1,
        ]
    }
}

/// A wildcard must be the whole first label, before two others: stricter than HAProxy, as with curl.
fn covers(pattern: &str, host: &str) -> bool {
    let domain = pattern.strip_prefix("*.").filter(|domain| domain.contains('.'));
    !domain.unwrap_or(pattern).contains('*') && verify::covers(pattern, host)
}

fn check_name(
    certificate: &Certificate<'_>,
    name: &ServerName<'_>,
) -> Result<(), CertificateError> {
    let mut presented = certificate.certified_hosts();
    let is_match = match name {
        ServerName::IpAddress(address) => certificate.has_address((*address).into()),
        host => presented.iter().any(|it| covers(it, host.to_str().trim_end_matches('.'))),
    };
    if is_match {
        return Ok(());
    }
    presented.extend(certificate.addresses().map(|it| it.to_string()));
    Err(CertificateError::NotValidForNameContext { expected: name.to_owned(), presented })
}

/// Accepts any raw Ed25519 key (RFC 7250). The caller must authenticate the server after the handshake.
#[derive(Debug)]
pub struct AnyRawKey;

impl ServerCertVerifier for AnyRawKey {
    fn verify_server_cert(
        &self,
        _key: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _key: &CertificateDer<'_>,
        _signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(rustls::PeerIncompatible::Tls12NotOffered.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        key: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &provider().signature_verification_algorithms;
        verify_tls13_signature_with_raw_key(message, &key.as_ref().into(), signed, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}
