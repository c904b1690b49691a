//! Connections to servers that only one client may use: after a login with the connection itself (NTLM), and with
//! `http-reuse never`. They belong to the client's connection, so all its streams see the same ones.

use std::cell::RefCell;
use std::rc::Rc;

use crate::connect_spec::ConnectSpec;
use crate::link::Held;

/// See the module. Most clients of HTTP/1 have none, and need no memory for that.
#[derive(Debug, Default)]
pub(crate) struct OwnLinks(Option<Rc<RefCell<Kept>>>);

/// Those that wait for a request, the oldest first.
type Kept = Vec<Held>;

impl OwnLinks {
    /// The same ones, for a stream.
    pub(crate) fn share(&mut self) -> Self {
        Self(Some(Rc::clone(self.0.get_or_insert_default())))
    }

    /// None waits.
    pub(crate) fn is_empty(&self) -> bool {
        self.0.as_ref().is_none_or(|kept| kept.borrow().is_empty())
    }

    /// The first result of `look`, which begins with the one that was used last.
    pub(crate) fn find_latest<T>(&self, look: impl FnMut(&Held) -> Option<T>) -> Option<T> {
        self.0.as_ref()?.borrow().iter().rev().find_map(look)
    }

    /// The one that was used last of those that were made in this way.
    pub(crate) fn take(&self, spec: &ConnectSpec) -> Option<Held> {
        let mut links = self.0.as_ref()?.borrow_mut();
        let at = links.iter().rposition(|link| link.spec == *spec)?;
        Some(links.remove(at))
    }

    /// Keeps one, and no more than `most` in all.
    pub(crate) fn keep(&mut self, link: Held, most: usize) {
        let mut links = self.0.get_or_insert_default().borrow_mut();
        links.push(link);
        let more = links.len().saturating_sub(most);
        links.drain(..more);
    }
}
