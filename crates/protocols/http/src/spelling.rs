//! Spellings of a header name. CGI, PHP and WSGI turn `X-User`, `X_User` and `x.user` into one variable, so for a server
//! they may be one header.

use crate::list;

/// A set of header names, each in all its spellings.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Names(
    /// A comma-separated list, in which `*` matches all names.
    Vec<u8>,
);

impl Names {
    /// The set of all names.
    pub fn all() -> Self {
        Self(b"*".to_vec())
    }

    pub(crate) fn insert(&mut self, name: &[u8]) {
        self.0.push(b',');
        self.0.extend_from_slice(name);
    }

    pub(crate) fn contains(&self, name: &[u8]) -> bool {
        list::words(&self.0).any(|word| word == b"*" || is_same(word, name))
    }

    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }
}

/// The name in lower case, with a hyphen for each byte that is neither a letter nor a digit.
pub fn hyphenated(name: &[u8]) -> impl Iterator<Item = u8> {
    name.iter()
        .map(|byte| if byte.is_ascii_alphanumeric() { byte.to_ascii_lowercase() } else { b'-' })
}

/// Whether two names are spellings of one header.
#[inline]
pub fn is_same(one: &[u8], other: &[u8]) -> bool {
    one.len() == other.len() && hyphenated(one).eq(hyphenated(other))
}
