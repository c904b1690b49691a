//! Connections to servers that only one client may use: after a login with the connection itself (NTLM), and with
//! `http-reuse never`. They belong to the client's connection, so all its streams see the same ones.

use std::cell::{RefCell, RefMut};
use std::rc::Rc;

use crate::connect_spec::ConnectSpec;
use crate::link::Held;
use crate::state::ServerState;

/// See the module. Most clients of HTTP/1 have none, and need no memory for that.
#[derive(Debug, Default)]
pub(crate) struct OwnLinks(Option<Rc<RefCell<Kept>>>);

#[derive(Debug, Default)]
struct Kept {
    /// Those that wait for a request, the oldest first.
    links: Vec<Held>,
    logs_in: bool,
}

impl OwnLinks {
    fn kept(&mut self) -> RefMut<'_, Kept> {
        self.0.get_or_insert_default().borrow_mut()
    }

    fn holds(&self, test: impl FnOnce(&Kept) -> bool) -> bool {
        self.0.as_ref().is_some_and(|kept| test(&kept.borrow()))
    }

    /// The same ones, for a stream.
    pub(crate) fn share(&mut self) -> Self {
        Self(Some(Rc::clone(self.0.get_or_insert_default())))
    }

    /// A server has asked the client who it is.
    pub(crate) fn begin_login(&mut self) {
        self.kept().logs_in = true;
    }

    /// Since [that](Self::begin_login), it stays with the server of its own connection.
    pub(crate) fn logs_in(&self) -> bool {
        self.holds(|kept| kept.logs_in)
    }

    /// None waits.
    pub(crate) fn is_empty(&self) -> bool {
        !self.holds(|kept| !kept.links.is_empty())
    }

    /// One to this server waits.
    pub(crate) fn lead_to(&self, server: &ServerState) -> bool {
        self.holds(|kept| kept.links.iter().any(|link| link.spec.is_of(server)))
    }

    /// The one that was used last of those that were made in this way.
    pub(crate) fn take(&self, spec: &ConnectSpec) -> Option<Held> {
        let links = &mut self.0.as_ref()?.borrow_mut().links;
        let at = links.iter().rposition(|link| link.spec == *spec)?;
        Some(links.remove(at))
    }

    /// Keeps one, and no more than `most` in all.
    pub(crate) fn keep(&mut self, link: Held, most: usize) {
        let links = &mut self.kept().links;
        links.push(link);
        let more = links.len().saturating_sub(most);
        links.drain(..more);
    }
}
