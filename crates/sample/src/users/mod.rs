//! `userlist`: users with their passwords and groups.

mod crypt;

use std::sync::OnceLock;

use crate::convert::digest::sha256;
use crate::raw::show;

/// The users of a `userlist` section.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UserList {
    /// Its name.
    pub name: String,
    /// Its users.
    pub users: Vec<User>,
    /// The names of its groups, also of those without users.
    pub groups: Vec<String>,
}

/// A user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    /// The name.
    pub name: String,
    /// The password.
    pub password: Password,
    /// The groups that the user is in, both by `user … groups` and by `group … users`.
    pub groups: Vec<String>,
}

/// A password as it stands in the file.
#[derive(Clone, PartialEq, Eq)]
pub enum Password {
    /// `insecure-password`
    Plain(String),
    /// `password`: a hash of crypt(3).
    Hashed(Hash),
    /// There is none: nobody can log in.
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
    pub fn objection(hash: &str) -> Option<String> {
        crypt::crypt(b"", hash).is_none().then(|| {
            "this host does not support the password's hash method: create a hash with 'openssl passwd -6'".to_owned()
        })
    }

    fn is(&self, password: &[u8]) -> bool {
        match self {
            Self::Plain(known) => same(&show(known.as_bytes()), password),
            Self::Hashed(hash) => hash.is_of(password),
            Self::None => false,
        }
    }
}

/// A hash of crypt(3). It may take a quarter of a second in which a thread serves nobody, and a client brings its
/// password with each request: so the right one is hashed only once. A wrong one takes its time.
#[derive(Clone)]
pub struct Hash {
    text: String,
    /// A quick digest of the text and the password, once somebody has given that.
    proven: OnceLock<Vec<u8>>,
}

impl Hash {
    /// As it stands in the file.
    pub fn new(text: String) -> Self {
        Self { text, proven: OnceLock::new() }
    }

    fn is_of(&self, password: &[u8]) -> bool {
        let text = self.text.as_bytes();
        let quick = sha256(&[text, password].concat());
        if self.proven.get().is_some_and(|proven| same(proven, &quick)) {
            return true;
        }
        let is_right =
            crypt::crypt(password, &self.text).is_some_and(|made| same(made.as_bytes(), text));
        if is_right {
            self.proven.get_or_init(|| quick);
        }
        is_right
    }
}

impl PartialEq for Hash {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl Eq for Hash {}

impl std::fmt::Debug for Hash {
    /// It is not shown.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Hash(…)")
    }
}

/// Compares in a time that does not tell where the difference is.
pub(crate) fn same(one: &[u8], other: &[u8]) -> bool {
    one.len() == other.len() && one.iter().zip(other).fold(0, |sum, (a, b)| sum | (a ^ b)) == 0
}

impl UserList {
    /// The groups of a user whose password this is.
    pub fn check(&self, name: &[u8], password: &[u8]) -> Option<&[String]> {
        let user = self.users.iter().find(|user| *show(user.name.as_bytes()) == *name)?;
        user.password.is(password).then_some(&user.groups)
    }
}
