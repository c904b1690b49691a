//! Reads PEM files.

use std::path::Path;

use rustls::pki_types::CertificateDer;
use x509::pem;

use crate::error::TlsFailure;

pub(crate) fn read_pem(file: &Path) -> Result<Vec<u8>, TlsFailure> {
    let bytes = sys::fsafe::read(file)
        .map_err(|error| TlsFailure::File { file: file.to_owned(), error: error.to_string() })?;
    pem::read(&bytes).map_err(|cause| TlsFailure::Unusable { file: file.to_owned(), cause })
}

/// The PEM text of a file that must have a certificate.
pub(crate) fn read_certificates(file: &Path) -> Result<Vec<u8>, TlsFailure> {
    let text = read_pem(file)?;
    pem::require_certificate(&text)
        .map_err(|cause| TlsFailure::Unusable { file: file.to_owned(), cause })?;
    Ok(text)
}

pub(crate) fn certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, TlsFailure> {
    x509::verify::certificates(&read_certificates(file)?)
        .map_err(|_| TlsFailure::Content { file: file.to_owned(), wanted: "readable certificate" })
}
