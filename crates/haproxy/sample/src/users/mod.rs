//! `userlist`: users with their passwords and groups.

mod check;
mod crypt;

use std::sync::{Arc, OnceLock};

use crate::raw::show;

pub use self::check::{Check, Checks};

/// The users of a `userlist` section.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UserList {
    pub name: String,
    pub users: Vec<User>,
    /// The names of its groups, including those without users.
    pub groups: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    pub name: String,
    pub password: Password,
    /// The groups that the user is in, both by `user … groups` and by `group … users`.
    pub groups: Vec<String>,
}

/// A password as written in the configuration.
#[derive(Clone, PartialEq, Eq)]
pub enum Password {
    /// `insecure-password`
    Plain(String),
    /// `password`: a hash of crypt(3).
    Hashed(Hash),
    /// The user has no password and cannot log in.
    None,
}

impl std::fmt::Debug for Password {
    /// Passwords are not shown.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Plain(_) => "Plain(…)",
            Self::Hashed(_) => "Hashed(…)",
            Self::None => "None",
        })
    }
}

impl Password {
    /// Why a hash cannot be used, if it cannot.
    pub fn hash_error(hash: &str) -> Option<String> {
        crypt::crypt(b"", hash).is_none().then(|| {
            "this host does not support the password's hash method: create a hash with 'openssl passwd -6'".to_owned()
        })
    }
}

/// A hash of crypt(3). A client sends its password with each request, so the correct one is hashed only once.
#[derive(Clone)]
pub struct Hash(Arc<Stored>);

struct Stored {
    text: String,
    /// The [`Check::digest`] of the correct password, once a client has sent that.
    proven: OnceLock<Vec<u8>>,
}

impl Hash {
    /// Wraps a hash as written in the configuration.
    pub fn new(text: String) -> Self {
        Self(Arc::new(Stored { text, proven: OnceLock::new() }))
    }
}

impl PartialEq for Hash {
    fn eq(&self, other: &Self) -> bool {
        self.0.text == other.0.text
    }
}

impl Eq for Hash {}

impl std::fmt::Debug for Hash {
    /// The hash is not shown.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Hash(…)")
    }
}

/// Compares in constant time for inputs of the same length.
pub(crate) fn constant_time_eq(one: &[u8], other: &[u8]) -> bool {
    one.len() == other.len() && one.iter().zip(other).fold(0, |sum, (a, b)| sum | (a ^ b)) == 0
}

impl UserList {
    /// The user with this name.
    pub(crate) fn user(&self, name: &[u8]) -> Option<&User> {
        self.users.iter().find(|user| *show(user.name.as_bytes()) == *name)
    }
}

impl User {
    /// Whether this is the user's password. `None`: that takes a hash whose result is not among the request's `checks`.
    pub(crate) fn accepts(&self, password: &[u8], checks: &Checks) -> Option<bool> {
        match &self.password {
            Password::Plain(known) => Some(constant_time_eq(&show(known.as_bytes()), password)),
            Password::Hashed(hash) => checks.result(&self.name, hash, password),
            Password::None => Some(false),
        }
    }
}
