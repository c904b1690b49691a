//! A cache must not bypass `auth-request`. A page from behind such a rule is served only to requests that took the same
//! path as the one that fetched it, whatever the rules' conditions test.

use std::sync::Arc;

use super::policy::Key;

/// How a request has passed the `auth-request` rules.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct AuthPath {
    pub(crate) guards: Guards,
    /// A digest of the `auth-request` subrequests, each with the status of its response.
    pub(crate) verdicts: u64,
    /// A digest of `Host` and SNI.
    pub(crate) site: Option<Key>,
    pub(crate) backend: Arc<str>,
}

/// The names of the frontend and the backend, if they have such a rule and the request has reached them. The rule's
/// condition is ignored: it may exempt one client and not the next.
pub(crate) type Guards = [Option<Arc<str>>; 2];
