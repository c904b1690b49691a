//! Server connections that only one client may use: after connection-based authentication (NTLM), and with
//! `http-reuse never`. They belong to the client's connection, so all its streams share them.

use std::cell::RefCell;
use std::rc::{Rc, Weak};

use http::Head;
use proxy_transport::transport::Stream;

use crate::pool::connection::{Held, Link};
use crate::pool::spec::ConnectSpec;

thread_local! {
    /// The lists of this thread's clients that may have idle private connections.
    static OCCUPIED: RefCell<Vec<Weak<RefCell<Kept>>>> = const { RefCell::new(Vec::new()) };
}

/// Closes this thread's connections that their servers have closed, or that a reload has not kept: a client may stay
/// for hours without using them again. Call it once a second.
pub fn purge() {
    OCCUPIED.with_borrow_mut(|clients| {
        clients.retain(|kept| kept.upgrade().is_some_and(|kept| kept.borrow_mut().purge()));
    });
}

/// A client's private connections. Most HTTP/1 clients have none, and allocate nothing.
#[derive(Debug, Default)]
pub(crate) struct OwnLinks(Option<Rc<RefCell<Kept>>>);

/// The idle private connections of a client.
#[derive(Debug, Default)]
struct Kept {
    /// The oldest first.
    links: Vec<Held>,
    /// Whether the list is in [`IDLE_LISTS`].
    is_listed: bool,
}

impl Kept {
    /// [`purge`] for this client. `true`: some connections remain.
    fn purge(&mut self) -> bool {
        let is_closed = |link: &Held| {
            link.pool.as_ref().is_some_and(|pool| pool.upgrade().is_none_or(|it| it.is_closed()))
        };
        self.links.retain_mut(|link| link.is_alive() && (link.private || !is_closed(link)));
        self.is_listed = !self.links.is_empty();
        self.is_listed
    }
}

impl OwnLinks {
    /// Another handle to the same connections, for a stream.
    pub(crate) fn share(&mut self) -> Self {
        Self(Some(Rc::clone(self.0.get_or_insert_default())))
    }

    /// Whether there is no idle connection.
    pub(crate) fn is_empty(&self) -> bool {
        self.0.as_ref().is_none_or(|kept| kept.borrow().links.is_empty())
    }

    /// The first result of `select`, starting with the most recently used connection.
    pub(crate) fn find_latest<T>(&self, look: impl FnMut(&Held) -> Option<T>) -> Option<T> {
        self.0.as_ref()?.borrow().links.iter().rev().find_map(look)
    }

    /// Takes the most recently used connection that matches `spec`.
    pub(crate) fn take(&self, spec: &ConnectSpec) -> Option<Held> {
        let mut kept = self.0.as_ref()?.borrow_mut();
        let at = kept.links.iter().rposition(|link| link.spec == *spec)?;
        Some(kept.links.remove(at))
    }

    /// Keeps a connection, and closes the oldest ones beyond `max`.
    pub(crate) fn keep(&mut self, link: Held, most: usize) {
        let kept = &*self.0.get_or_insert_default();
        let Kept { links, is_listed } = &mut *kept.borrow_mut();
        if !std::mem::replace(is_listed, true) {
            OCCUPIED.with_borrow_mut(|clients| clients.push(Rc::downgrade(kept)));
        }
        links.push(link);
        let more = links.len().saturating_sub(most);
        links.drain(..more);
    }
}

/// Whether, after this request and response, the server may attribute everything on the connection to this client.
pub(crate) fn is_login(link: &Link, request: &Head, response: &Head) -> bool {
    // Streams stay load-balanced. `connect::requester` has kept such a request off the HTTP/2 connections of other
    // clients.
    !matches!(link.side.stream, Stream::Http2(_)) && logs_in(request)
        || matches!(response.status(), 401 | 407) && is_for_the_connection(response)
}

/// Whether the response's challenge authenticates the connection rather than single requests.
fn is_for_the_connection(response: &Head) -> bool {
    let name = if response.status() == 401 { "www-authenticate" } else { "proxy-authenticate" };
    response.all(name.as_bytes()).flat_map(http::list::values).any(is_scheme_of_connections)
}

/// Whether the request may authenticate its connection. With Kerberos one request is enough, even without a challenge.
pub(crate) fn logs_in(request: &Head) -> bool {
    request.fields().any(|(name, value)| {
        matches!(name, b"authorization" | b"proxy-authorization") && is_scheme_of_connections(value)
    })
}

/// Whether the request has an initial authentication token, such as a Kerberos ticket, which any server accepts on any
/// connection.
pub(crate) fn begins_login(request: &Head) -> bool {
    // Such a token begins with the byte 0x60 (RFC 2743, section 3.1), which is `Y` in Base64.
    let mut values = request.all(b"authorization").chain(request.all(b"proxy-authorization"));
    values.any(|value| value.starts_with(b"Negotiate Y"))
}

fn is_scheme_of_connections(value: &[u8]) -> bool {
    // `Negotiate` or `Nego2`
    let begin = value.get(..4).unwrap_or_default();
    begin.eq_ignore_ascii_case(b"NTLM") || begin.eq_ignore_ascii_case(b"Nego")
}
