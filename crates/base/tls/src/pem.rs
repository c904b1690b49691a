//! Reads PEM files.

use std::path::Path;

use rustls::pki_types::CertificateDer;
use x509::pem::{self, Unusable};

use crate::error::TlsFailure;

/// The tidied text of a file with certificates, keys or revocation lists.
///
/// # Errors
/// The file has another format, or is not text. A text without any block is not an error here.
pub fn read(bytes: &[u8]) -> Result<Vec<u8>, Unusable> {
    if let Some(format) = pem::binary_format(bytes) {
        return Err(Unusable::Format(format));
    }
    let text = textfile::decode(bytes).map_err(|error| Unusable::NotText(error.to_string()))?;
    pem::from_text(&text)
}

pub(crate) fn read_file(file: &Path) -> Result<Vec<u8>, TlsFailure> {
    let bytes = sys::fsafe::read(file)
        .map_err(|error| TlsFailure::File { file: file.to_owned(), error: error.to_string() })?;
    read(&bytes).map_err(|cause| TlsFailure::Unusable { file: file.to_owned(), cause })
}

/// The PEM text of a file that must have a certificate.
pub(crate) fn read_certificates(file: &Path) -> Result<Vec<u8>, TlsFailure> {
    let text = read_file(file)?;
    pem::require_certificate(&text)
        .map_err(|cause| TlsFailure::Unusable { file: file.to_owned(), cause })?;
    Ok(text)
}

pub(crate) fn certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, TlsFailure> {
    x509::verify::certificates(&read_certificates(file)?).map_err(|_| TlsFailure::Content {
        file: file.to_owned(),
        expected: "readable certificate",
    })
}
