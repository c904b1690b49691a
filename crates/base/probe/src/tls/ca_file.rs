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

use super::{TlsFailure, provider, read_certificates};

#[derive(Debug)]
pub(super) struct CaFileVerifier {
    chain_verifier: ChainVerifier,
    schemes: Vec<SignatureScheme>,
}

impl CaFileVerifier {
    pub(super) fn read(file: &Path) -> Result<Self, TlsFailure> {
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
