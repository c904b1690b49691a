//! The passwords of one request that have to be hashed. A hash can take seconds, so no expression computes one: it
//! leaves a [`Check`], which the proxy runs on another thread.

use std::cell::{OnceCell, RefCell};
use std::fmt;
use std::sync::Arc;

use super::{Hash, UserList, constant_time_eq, crypt};
use crate::convert::digest::sha256;
use crate::fetch::message::basic_credentials;
use crate::inputs::Inputs;

/// The comparison of one password with one hash.
#[derive(Clone)]
pub struct Check {
    user: String,
    hash: Hash,
    password: Vec<u8>,
    digest: Vec<u8>,
}

impl Check {
    /// Creates the check of `password` against the `hash` of `user`.
    pub fn new(user: &str, hash: &Hash, password: &[u8]) -> Self {
        let digest = digest(hash, password);
        Self { user: user.to_owned(), hash: hash.clone(), password: password.to_vec(), digest }
    }

    pub fn user(&self) -> &str {
        &self.user
    }

    /// A fast digest of hash and password. Checks with the same digest have the same result.
    pub fn digest(&self) -> &[u8] {
        &self.digest
    }

    /// Hashes the password, and returns whether it is correct. `None`: crypt(3) failed, which may be for lack of
    /// memory.
    pub fn run(&self) -> Option<bool> {
        let text = &self.hash.0.text;
        crypt::crypt(&self.password, text)
            .map(|made| constant_time_eq(made.as_bytes(), text.as_bytes()))
    }
}

impl fmt::Debug for Check {
    /// Passwords are not shown.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Check").field(&self.user).finish()
    }
}

/// The checks of one request. It allocates at the first one.
#[derive(Clone, Debug, Default)]
pub struct Checks(OnceCell<Box<RefCell<State>>>);

#[derive(Clone, Default)]
struct State {
    pending: Vec<Check>,
    /// The results by digest. `None`: the check could not be run.
    results: Vec<(Vec<u8>, Option<bool>)>,
    /// The header for which [`Checks::request_all`] last ran.
    requested: Vec<u8>,
}

impl fmt::Debug for State {
    /// Passwords are not shown.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("State").field(&self.pending).finish()
    }
}

impl Checks {
    /// Adds the checks that any of these lists needs for the request's current credentials.
    pub fn request_all(&self, lists: &[Arc<UserList>], inputs: &Inputs<'_>) {
        let header = inputs.request.and_then(|head| head.get(inputs.record.authorization_header()));
        let Some(header) = header.filter(|it| self.state().borrow().requested != *it) else {
            return;
        };
        self.state().borrow_mut().requested = header.to_vec();
        let Some((name, password)) = basic_credentials(inputs) else { return };
        for user in lists.iter().filter_map(|list| list.user(&name)) {
            user.accepts(&password, self);
        }
    }

    /// Whether a check has yet to be run.
    #[inline]
    pub fn has_pending(&self) -> bool {
        self.0.get().is_some_and(|state| !state.borrow().pending.is_empty())
    }

    /// Removes a check that has yet to be run. Its result belongs in [`Self::finish`].
    pub fn take_pending(&self) -> Option<Check> {
        self.0.get()?.borrow_mut().pending.pop()
    }

    /// Records whether the password is correct. `None`: the check could not be run, and is not tried again.
    pub fn finish(&self, check: Check, is_correct: Option<bool>) {
        if is_correct == Some(true) {
            check.hash.0.proven.get_or_init(|| check.digest.clone());
        }
        self.state().borrow_mut().results.push((check.digest, is_correct));
    }

    /// Whether the password is correct. `None`: that is not known, and a check is pending unless it has failed.
    pub(super) fn result(&self, user: &str, hash: &Hash, password: &[u8]) -> Option<bool> {
        let digest = digest(hash, password);
        if hash.0.proven.get().is_some_and(|proven| constant_time_eq(proven, &digest)) {
            return Some(true);
        }
        let mut state = self.state().borrow_mut();
        if let Some((_, result)) = state.results.iter().find(|(it, _)| *it == digest) {
            return *result;
        }
        if !state.pending.iter().any(|it| it.digest == digest) {
            state.pending.push(Check::new(user, hash, password));
        }
        None
    }

    fn state(&self) -> &RefCell<State> {
        self.0.get_or_init(Box::default)
    }
}

/// The length keeps a hash that is the start of another one from having that one's digests.
fn digest(hash: &Hash, password: &[u8]) -> Vec<u8> {
    let text = hash.0.text.as_bytes();
    sha256(&[&text.len().to_ne_bytes(), text, password].concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECRET: &str = "$1$saltsalt$9xy1btjgzLYfb7hivXtC//";

    #[test]
    fn only_a_correct_password_is_known_to_the_next_request() {
        let (hash, checks) = (Hash::new(SECRET.to_owned()), Checks::default());
        for (password, is_correct) in [(&b"wrong"[..], false), (b"secret", true)] {
            assert_eq!(checks.result("ann", &hash, password), None);
            assert_eq!(checks.result("ann", &hash, password), None);
            let check = checks.take_pending().unwrap();
            assert!(!checks.has_pending());
            let result = check.run();
            checks.finish(check, result);
            assert_eq!(checks.result("ann", &hash, password), Some(is_correct));
        }
        assert_eq!(Checks::default().result("ann", &hash, b"secret"), Some(true));
        assert_eq!(Checks::default().result("ann", &hash, b"wrong"), None);
    }

    #[test]
    fn a_check_that_could_not_run_has_no_result_and_is_not_repeated() {
        let (hash, checks) = (Hash::new(SECRET.to_owned()), Checks::default());
        checks.finish(Check::new("ann", &hash, b"secret"), None);
        assert_eq!((checks.result("ann", &hash, b"secret"), checks.has_pending()), (None, false));
    }
}
