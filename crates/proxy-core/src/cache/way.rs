//! A cache must not lead around `auth-request`. A page from behind such a rule answers only requests that take the same
//! way as the one that fetched it, whatever the conditions of the rules look at.

use std::sync::Arc;

use super::policy::Key;

/// How a request has come past `auth-request`.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Way {
    pub(crate) guards: Guards,
    /// A digest of the `auth-request` subrequests, each with the status of its response.
    pub(crate) verdicts: u64,
    /// A digest of `Host` and SNI.
    pub(crate) site: Option<Key>,
    pub(crate) backend: Arc<str>,
}

/// The names of the frontend and of the backend, if they have such a rule and the request has reached them. The rule's
/// condition does not count: it may spare one client and not the next.
pub(crate) type Guards = [Option<Arc<str>>; 2];
