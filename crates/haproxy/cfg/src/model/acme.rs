//! ACME CAs, and the certificates that they issue.

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use acme::key::ExternalAccount;
use acme::{ChallengeKind, KeyKind, Subject};
use findings::source::Span;
use sample::pattern::Reference;

use super::Name;
use super::section::Resolvers;

/// An `acme` section: a CA, and how certificates are ordered from it.
#[derive(Clone, Debug)]
pub struct Ca {
    pub name: Name,
    /// `directory`
    pub directory: String,
    /// `account-key`: the key file, which may not exist yet.
    pub account_file: PathBuf,
    /// The account key as PEM; `None` if the file does not exist yet.
    pub account: Option<Arc<[u8]>>,
    /// `contact`
    pub contact: Option<String>,
    /// `challenge`
    pub challenge: ChallengeKind,
    /// `challenge-ready`, for `dns-01`.
    pub ready: ChallengeReady,
    /// `dns-delay`
    pub delay: Duration,
    /// `dns-timeout`
    pub dns_timeout: Duration,
    /// `keytype`, `curves` and `bits`
    pub key: KeyKind,
    /// `reuse-key`
    pub reuses_key: bool,
    /// `map`: receives the challenge tokens and the account thumbprint.
    pub map: Option<Arc<Reference>>,
    /// `profile`
    pub profile: Option<String>,
    /// `eab-key-id`, `eab-mac-key` and `eab-mac-alg`
    pub external_account: Option<ExternalAccount>,
    /// The resolvers for the CA's host name: the `default` section, or the system's.
    pub resolvers: Resolvers,
    /// The CA's address in `/etc/hosts`.
    pub address: Option<IpAddr>,
}

/// The conditions to meet before the CA is notified that the `dns-01` records are published.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChallengeReady {
    /// `cli`: an operator has run `acme challenge_ready`.
    pub cli: bool,
    /// `delay`: `dns-delay` has elapsed.
    pub delay: bool,
    /// `dns`: the configured name servers return the records.
    pub dns: bool,
}

/// A certificate that is issued and renewed through ACME.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AcmeCertificate {
    /// The certificate's name for the runtime API.
    pub name: PathBuf,
    /// The file that stores the certificate and its key.
    pub file: PathBuf,
    /// The content of that file when the configuration was loaded.
    pub pem: Arc<[u8]>,
    /// The `acme` section.
    pub ca: Name,
    /// The domains and IP addresses to certify.
    pub subjects: Vec<Subject>,
    /// The word of the configuration that names the certificate.
    pub span: Span,
}
