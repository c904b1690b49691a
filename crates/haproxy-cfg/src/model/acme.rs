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

/// `acme`: an authority, and how it is asked.
#[derive(Clone, Debug)]
pub struct Ca {
    /// The section's name.
    pub name: Name,
    /// `directory`
    pub directory: String,
    /// `account-key`: where the key is or will be.
    pub account_file: PathBuf,
    /// What is in it; `None`: it does not exist yet.
    pub account: Option<Arc<[u8]>>,
    /// `contact`
    pub contact: Option<String>,
    /// `challenge`
    pub challenge: ChallengeKind,
    /// `challenge-ready`, for `dns-01`.
    pub ready: Ready,
    /// `dns-delay`
    pub delay: Duration,
    /// `dns-timeout`
    pub dns_timeout: Duration,
    /// `keytype`, `curves` and `bits`
    pub key: KeyKind,
    /// `reuse-key`
    pub reuses_key: bool,
    /// `map`: gets tokens and the account's thumbprint.
    pub map: Option<Arc<Reference>>,
    /// `profile`
    pub profile: Option<String>,
    /// `eab-key-id` and its siblings.
    pub external: Option<ExternalAccount>,
    /// Who knows the addresses of the authority: the section `default`, or what the system uses.
    pub resolvers: Resolvers,
    /// The address of the authority in `/etc/hosts`.
    pub address: Option<IpAddr>,
}

/// What must have happened before the authority is told that records for `dns-01` are there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ready {
    /// `cli`: somebody says so by `acme challenge_ready`.
    pub told: bool,
    /// `delay`: `dns-delay` is over.
    pub delayed: bool,
    /// `dns`: our name servers have them.
    pub seen: bool,
}

/// A certificate that an authority makes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Managed {
    /// The certificate's name for the runtime API.
    pub name: PathBuf,
    /// The file that it is kept in, with its key.
    pub file: PathBuf,
    /// What that file had when the configuration was read.
    pub pem: Arc<[u8]>,
    /// The `acme` section.
    pub authority: Name,
    /// What it is for.
    pub subjects: Vec<Subject>,
    /// Where it is named.
    pub place: Span,
}
