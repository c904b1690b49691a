//! Validation errors, with the codes of OpenSSL's `X509_V_ERR_…`.

use std::sync::Arc;

use rustls::{CertificateError, Error};

pub(super) const UNSPECIFIED: u32 = 1;
pub(super) const UNABLE_TO_GET_ISSUER_CERT: u32 = 2;
pub(super) const UNABLE_TO_GET_CRL: u32 = 3;
pub(super) const CERT_SIGNATURE_FAILURE: u32 = 7;
pub(super) const CRL_SIGNATURE_FAILURE: u32 = 8;
pub(super) const CERT_NOT_YET_VALID: u32 = 9;
pub(super) const CERT_HAS_EXPIRED: u32 = 10;
pub(super) const CRL_NOT_YET_VALID: u32 = 11;
pub(super) const CRL_HAS_EXPIRED: u32 = 12;
pub(super) const DEPTH_ZERO_SELF_SIGNED_CERT: u32 = 18;
pub(super) const SELF_SIGNED_CERT_IN_CHAIN: u32 = 19;
pub(super) const UNABLE_TO_GET_ISSUER_CERT_LOCALLY: u32 = 20;
pub(super) const UNABLE_TO_VERIFY_LEAF_SIGNATURE: u32 = 21;
pub(super) const CERT_REVOKED: u32 = 23;
pub(super) const PATH_LENGTH_EXCEEDED: u32 = 25;
pub(super) const INVALID_PURPOSE: u32 = 26;
pub(super) const CERT_REJECTED: u32 = 28;
pub(super) const KEYUSAGE_NO_CERTSIGN: u32 = 32;
pub(super) const UNHANDLED_CRITICAL_EXTENSION: u32 = 34;
pub(super) const KEYUSAGE_NO_CRL_SIGN: u32 = 35;
pub(super) const UNHANDLED_CRITICAL_CRL_EXTENSION: u32 = 36;
pub(super) const DIFFERENT_CRL_SCOPE: u32 = 44;
pub(super) const PERMITTED_VIOLATION: u32 = 47;
pub(super) const EXCLUDED_VIOLATION: u32 = 48;
pub(super) const INVALID_CA: u32 = 79;

/// A validation error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VerifyError {
    /// 0 for the peer's own certificate, 1 for its issuer, and so on.
    pub depth: usize,
    /// OpenSSL's code.
    pub code: u32,
}

impl VerifyError {
    /// Whether the certificate was not signed by the issuer that it names.
    pub fn is_forgery(&self) -> bool {
        self.code == CERT_SIGNATURE_FAILURE
    }

    /// A sort key for OpenSSL's order: it walks the chain once per group of checks, up or down.
    pub fn order(&self) -> (u8, usize) {
        let (upwards, downwards) = (self.depth, usize::MAX - self.depth);
        match self.code {
            UNHANDLED_CRITICAL_EXTENSION | INVALID_CA | INVALID_PURPOSE | PATH_LENGTH_EXCEEDED => {
                (1, upwards)
            }
            UNABLE_TO_GET_CRL
            | CRL_SIGNATURE_FAILURE
            | CRL_NOT_YET_VALID
            | CRL_HAS_EXPIRED
            | CERT_REVOKED
            | KEYUSAGE_NO_CRL_SIGN
            | UNHANDLED_CRITICAL_CRL_EXTENSION
            | DIFFERENT_CRL_SCOPE => (2, upwards),
            CERT_SIGNATURE_FAILURE
            | UNABLE_TO_VERIFY_LEAF_SIGNATURE
            | CERT_NOT_YET_VALID
            | CERT_HAS_EXPIRED
            | KEYUSAGE_NO_CERTSIGN => (3, downwards),
            PERMITTED_VIOLATION | EXCLUDED_VIOLATION => (4, downwards),
            _ => (0, upwards),
        }
    }
}

/// The rustls error for a code. It selects the alert that the peer receives.
pub fn error(number: u32) -> Error {
    let other = |text: &str| {
        CertificateError::Other(rustls::OtherError(Arc::new(std::io::Error::other(text))))
    };
    Error::InvalidCertificate(match number {
        CERT_HAS_EXPIRED => CertificateError::Expired,
        CERT_NOT_YET_VALID => CertificateError::NotValidYet,
        CERT_SIGNATURE_FAILURE | CRL_SIGNATURE_FAILURE => CertificateError::BadSignature,
        CERT_REVOKED => CertificateError::Revoked,
        CRL_HAS_EXPIRED => CertificateError::ExpiredRevocationList,
        UNABLE_TO_GET_CRL
        | CRL_NOT_YET_VALID
        | KEYUSAGE_NO_CRL_SIGN
        | UNHANDLED_CRITICAL_CRL_EXTENSION
        | DIFFERENT_CRL_SCOPE => CertificateError::UnknownRevocationStatus,
        INVALID_PURPOSE => CertificateError::InvalidPurpose,
        UNHANDLED_CRITICAL_EXTENSION => CertificateError::UnhandledCriticalExtension,
        CERT_REJECTED => other("was issued by a CA that ca-file marks as rejected"),
        PATH_LENGTH_EXCEEDED => other("has a longer chain than a CA allows"),
        PERMITTED_VIOLATION | EXCLUDED_VIOLATION => {
            other("has a name that a CA's name constraints do not allow")
        }
        _ => CertificateError::UnknownIssuer,
    })
}
