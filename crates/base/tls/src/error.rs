//! The errors of a TLS client and of its files.

use std::path::{Path, PathBuf};

use x509::pem::Unusable;

use crate::key::KeyError;

/// A TLS session failed.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum TlsFailure {
    /// The handshake or a record, as rustls says it.
    #[error("TLS: {0}")]
    Session(rustls::Error),
    /// The peer closed the connection during the handshake.
    #[error("TLS: the connection was closed during the handshake")]
    Closed,
    /// The peer closed the connection without close_notify, which is required.
    #[error("TLS: the connection was closed without close_notify")]
    NoCloseNotify,
    /// The server works, but speaks only what rustls does not.
    #[error("TLS: the server selected {0}, which is not supported")]
    Outdated(String),
    /// The name to verify cannot be in a certificate.
    #[error("TLS: cannot verify a certificate for the name {0}")]
    Name(String),
    /// A file cannot be read.
    #[error("TLS: cannot read {}: {error}", .file.display())]
    File {
        /// Its path.
        file: PathBuf,
        /// Why.
        error: String,
    },
    /// The file is not PEM, or has no certificate.
    #[error("TLS: {}", .cause.describe(.file))]
    Unusable {
        /// Its path.
        file: PathBuf,
        /// Why.
        cause: Unusable,
    },
    /// The file lacks the required content.
    #[error("TLS: {} has no {wanted} in PEM format", .file.display())]
    Content {
        /// Its path.
        file: PathBuf,
        /// The missing content.
        wanted: &'static str,
    },
    /// The client's key cannot be used.
    #[error("TLS: the key in {}: {error}", .file.display())]
    Key {
        /// Its path.
        file: PathBuf,
        /// Why.
        error: KeyError,
    },
    /// The system has no trusted certificate authorities.
    #[error("TLS: no CA certificates are installed, and no `ca` is configured")]
    NoAuthorities,
}

impl TlsFailure {
    /// The local file that caused it, if any.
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
