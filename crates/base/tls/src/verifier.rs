//! Verifies servers against a configured CA file, as curl does with OpenSSL: an intermediate CA
//! needs no root.
//!
//! The file may contain a server's own certificate. rustls would let that key sign for any other
//! server.

use std::path::Path;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{CertificateError, DigitallySignedStruct, Error, SignatureScheme};
use x509::verify::{self, ChainVerifier};
use x509::{Certificate, Purpose};

use crate::error::TlsFailure;
use crate::pem::read_certificates;
use crate::provider::provider;

#[derive(Debug)]
pub(crate) struct CaFileVerifier {
    chain_verifier: ChainVerifier,
    schemes: Vec<SignatureScheme>,
}

impl CaFileVerifier {
    pub(crate) fn read(file: &Path) -> Result<Self, TlsFailure> {
        let chain_verifier =
            ChainVerifier::new(&read_certificates(file)?, None, Purpose::Server).map_err(|_| {
                TlsFailure::Content { file: file.to_owned(), wanted: "readable certificate" }
            })?;
        Ok(Self {
            chain_verifier: chain_verifier.with_partial_chains(),
            schemes: provider().signature_verification_algorithms.supported_schemes(),
        })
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
    let has_it = match name {
        ServerName::IpAddress(address) => certificate.has_address((*address).into()),
        host => presented.iter().any(|it| covers(it, host.to_str().trim_end_matches('.'))),
    };
    if has_it {
        return Ok(());
    }
    presented.extend(certificate.addresses().map(|it| it.to_string()));
    Err(CertificateError::NotValidForNameContext { expected: name.to_owned(), presented })
}

impl ServerCertVerifier for CaFileVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let certificate = Certificate::parse(end_entity).ok_or(CertificateError::BadEncoding)?;
        let errors = self.chain_verifier.verify(end_entity, intermediates, Purpose::Server, now);
        if let Some(failure) = errors.first() {
            return Err(verify::error(failure.code));
        }
        check_name(&certificate, name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify::handshake(message, certificate, signed, false)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify::handshake(message, certificate, signed, true)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.schemes.clone()
    }
}

/// Accepts every certificate.
#[derive(Debug)]
pub(crate) struct AnyCertificate;

impl ServerCertVerifier for AnyCertificate {
    fn verify_server_cert(
        &self,
        _end_entity: &CertificateDer<'_>,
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
        _cert: &CertificateDer<'_>,
        _dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    /// Nothing is checked, so nothing need be refused.
    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        use SignatureScheme as S;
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
