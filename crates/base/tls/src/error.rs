//! The errors of a TLS client and of its files.

use std::path::{Path, PathBuf};

use x509::pem::Unusable;

use crate::key::KeyError;

/// Why a TLS session, or loading its files, failed.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum TlsFailure {
    /// An error of rustls in the handshake or in a record.
    #[error("TLS: {0}")]
    Session(rustls::Error),
    /// The peer closed the connection during the handshake.
    #[error("TLS: the connection was closed during the handshake")]
    Closed,
    /// The peer closed the connection without close_notify, which is required.
    #[error("TLS: the connection was closed without close_notify")]
    NoCloseNotify,
    /// The server works, but needs a feature that rustls does not support.
    #[error("TLS: the server selected {0}, which is not supported")]
    Outdated(String),
    /// The name to verify is not a valid server name.
    #[error("TLS: cannot verify a certificate for the name {0}")]
    Name(String),
    #[error("TLS: cannot read {}: {error}", .file.display())]
    File { file: PathBuf, error: String },
    /// The file is not PEM, or has no certificate.
    #[error("TLS: {}", .cause.describe(.file))]
    Unusable { file: PathBuf, cause: Unusable },
    #[error("TLS: {} has no {expected} in PEM format", .file.display())]
    Content { file: PathBuf, expected: &'static str },
    /// The client's key cannot be used.
    #[error("TLS: the key in {}: {error}", .file.display())]
    Key { file: PathBuf, error: KeyError },
    /// The system has no trusted CAs.
    #[error("TLS: no CA certificates are installed, and no `ca` is configured")]
    NoSystemCas,
}

impl TlsFailure {
    /// The local file that caused the failure, if any.
    pub fn file(&self) -> Option<&Path> {
        match self {
            Self::File { file, .. }
            | Self::Unusable { file, .. }
            | Self::Content { file, .. }
            | Self::Key { file, .. } => Some(file),
            _ => None,
        }
    }
}
