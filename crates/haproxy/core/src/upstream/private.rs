//! Server connections that only one client may use: after connection-based authentication (NTLM), and with
//! `http-reuse never`. They belong to the client's connection, so all its streams share them.

use std::cell::RefCell;
use std::rc::{Rc, Weak};

use http::Head;
use proxy_transport::transport::Transport;

use crate::pool::connection::ServerConnection;
use crate::pool::spec::ConnectSpec;

thread_local! {
    /// The lists of this thread's clients that may have idle private connections.
    static IDLE_LISTS: RefCell<Vec<Weak<RefCell<IdleList>>>> = const { RefCell::new(Vec::new()) };
}

/// Closes this thread's connections that their servers have closed, or that a reload has not kept: a client may stay
/// for hours without using them again. Call it once a second.
pub fn purge() {
    IDLE_LISTS.with_borrow_mut(|clients| {
        clients.retain(|idle| idle.upgrade().is_some_and(|idle| idle.borrow_mut().purge()));
    });
}

/// A client's private connections. Most HTTP/1 clients have none, and allocate nothing.
#[derive(Debug, Default)]
pub(crate) struct PrivateConnections(Option<Rc<RefCell<IdleList>>>);

/// The idle private connections of a client.
#[derive(Debug, Default)]
struct IdleList {
    /// The oldest first.
    #[expect(clippy::vec_box, reason = "connections move in and out, and are large")]
    connections: Vec<Box<ServerConnection>>,
    /// Whether the list is in [`IDLE_LISTS`].
    is_listed: bool,
}

impl IdleList {
    /// [`purge`] for this client. `true`: some connections remain.
    fn purge(&mut self) -> bool {
        let is_closed = |connection: &ServerConnection| {
            connection
                .pool
                .as_ref()
                .is_some_and(|pool| pool.upgrade().is_none_or(|it| it.is_closed()))
        };
        self.connections.retain_mut(|connection| {
            connection.is_alive() && (connection.private || !is_closed(connection))
        });
        self.is_listed = !self.connections.is_empty();
        self.is_listed
    }
}

impl PrivateConnections {
    /// Another handle to the same connections, for a stream.
    pub(crate) fn share(&mut self) -> Self {
        Self(Some(Rc::clone(self.0.get_or_insert_default())))
    }

    /// Whether there is no idle connection.
    pub(crate) fn is_empty(&self) -> bool {
        self.0.as_ref().is_none_or(|idle| idle.borrow().connections.is_empty())
    }

    /// The first result of `select`, starting with the most recently used connection.
    pub(crate) fn find_latest<T>(
        &self,
        select: impl FnMut(&ServerConnection) -> Option<T>,
    ) -> Option<T> {
        self.0.as_ref()?.borrow().connections.iter().rev().map(Box::as_ref).find_map(select)
    }

    /// Takes the most recently used connection that matches `spec`.
    pub(crate) fn take(&self, spec: &ConnectSpec) -> Option<Box<ServerConnection>> {
        let mut idle = self.0.as_ref()?.borrow_mut();
        let at = idle.connections.iter().rposition(|connection| connection.spec == *spec)?;
        Some(idle.connections.remove(at))
    }

    /// Keeps a connection, and closes the oldest ones beyond `max`.
    pub(crate) fn keep(&mut self, connection: Box<ServerConnection>, max: usize) {
        let idle = &*self.0.get_or_insert_default();
        let IdleList { connections, is_listed } = &mut *idle.borrow_mut();
        if !std::mem::replace(is_listed, true) {
            IDLE_LISTS.with_borrow_mut(|clients| clients.push(Rc::downgrade(idle)));
        }
        connections.push(connection);
        let excess = connections.len().saturating_sub(max);
        connections.drain(..excess);
    }
}

/// Whether, after this request and response, the server may attribute everything on the connection to this client.
pub(crate) fn is_connection_auth(
    connection: &ServerConnection,
    request: &Head,
    response: &Head,
) -> bool {
    // Streams stay load-balanced. `connect::requester` has kept such a request off the HTTP/2 connections of other
    // clients.
    !matches!(connection.side.transport, Transport::Multiplexed(_)) && has_connection_auth(request)
        || matches!(response.status(), 401 | 407) && asks_for_connection_auth(response)
}

/// Whether the response's challenge authenticates the connection rather than single requests.
fn asks_for_connection_auth(response: &Head) -> bool {
    let name = if response.status() == 401 { "www-authenticate" } else { "proxy-authenticate" };
    response.all(name.as_bytes()).flat_map(http::list::values).any(is_connection_auth_scheme)
}

/// Whether the request may authenticate its connection. With Kerberos one request is enough, even without a challenge.
pub(crate) fn has_connection_auth(request: &Head) -> bool {
    request.headers().any(|(name, value)| {
        matches!(name, b"authorization" | b"proxy-authorization")
            && is_connection_auth_scheme(value)
    })
}

/// Whether the request has an initial authentication token, such as a Kerberos ticket, which any server accepts on any
/// connection.
pub(crate) fn starts_connection_auth(request: &Head) -> bool {
    // Such a token begins with the byte 0x60 (RFC 2743, section 3.1), which is `Y` in Base64.
    let mut values = request.all(b"authorization").chain(request.all(b"proxy-authorization"));
    values.any(|value| value.starts_with(b"Negotiate Y"))
}

fn is_connection_auth_scheme(value: &[u8]) -> bool {
    // `Negotiate` or `Nego2`
    let prefix = value.get(..4).unwrap_or_default();
    prefix.eq_ignore_ascii_case(b"NTLM") || prefix.eq_ignore_ascii_case(b"Nego")
}
