//! A connection to a server.

use std::io;
use std::sync::Arc;

use proxy_io::clock::Millis;
use proxy_transport::side::Side;
use proxy_transport::transport::Stream;
use sample::inputs::Connection;

use super::spec::ConnectSpec;

/// A connection that goes from hand to hand, without its bytes being moved.
pub(crate) type Held = Box<Link>;

/// A connection to a server.
#[derive(Debug)]
pub(crate) struct Link {
    /// The connection.
    pub side: Side,
    /// What expressions see of it.
    pub connection: Arc<Connection>,
    /// What it was made with.
    pub spec: ConnectSpec,
    /// It carried requests before this one.
    pub reused: bool,
    /// The client has authenticated itself with the connection (NTLM): nobody else may use it.
    pub private: bool,
    /// How many requests it carried.
    pub uses: u32,
    /// When it is closed if nobody has used it again.
    pub kept_until: Millis,
    /// What an agent said in its hello (`filter spoe`).
    pub agreed: Agreed,
    /// How long it may wait; `None`: as the server's settings say.
    pub patience: Option<Millis>,
    /// Its last exchange has carried data to the server, and ended well. The server may still be reading them.
    pub has_uploaded: bool,
    /// While it waits for one client only: the pool of its server, with which it is closed.
    pub pool: Option<std::sync::Weak<crate::pool::idle::Idle>>,
}

impl Link {
    /// One that has just begun.
    pub(crate) fn new(side: Side, connection: Arc<Connection>, spec: ConnectSpec) -> Self {
        Self {
            side,
            connection,
            spec,
            reused: false,
            private: false,
            uses: 0,
            kept_until: 0,
            agreed: Agreed::default(),
            patience: None,
            has_uploaded: false,
            pool: None,
        }
    }

    /// A connection to a service or a cache within the process.
    pub(crate) fn inside(side: Side) -> Held {
        let mut link = Self::new(side, Arc::default(), ConnectSpec::default());
        link.private = true;
        Box::new(link)
    }

    /// Nobody but this client may use it any more.
    pub(crate) fn keep_private(&mut self) {
        self.private = true;
        if let Stream::Http2(stream) = &self.side.stream {
            stream.keep_private();
        }
    }

    /// The server has neither closed it nor said anything unasked.
    pub(crate) fn is_alive(&mut self) -> bool {
        let silent = self.side.input.is_empty()
            && self.side.input.fill_now(&mut self.side.stream).is_pending();
        if !silent {
            self.side.input.clear();
        }
        silent
    }
}

impl Drop for Link {
    /// Whoever closes a connection first keeps its port for a minute: under load there would be none left to this
    /// server. A reset frees it at once, but throws away what has not arrived yet: the rest of an upload
    /// that the server has answered early.
    fn drop(&mut self) {
        let is_sending = || self.has_uploaded && self.side.backlog().is_some_and(|it| it.has_data);
        if !self.side.stream.is_closed_there() && !is_sending() {
            // Not in `mode tcp`, where a stream that was cut would look whole.
            if self.uses > 0 {
                self.side.stream.notify_server();
            }
            self.side.stream.reset_on_drop();
        }
    }
}

/// Why there is no connection.
#[derive(Clone, Copy, Debug)]
pub(crate) enum NoLink {
    /// The other side refused, or cannot be reached.
    Refused,
    /// TLS found something wrong: the numbers of `bc_err` and `ssl_bc_err`.
    Handshake(u8, u32),
    /// `timeout connect`
    Timeout,
    /// No port, memory or descriptor is left.
    Exhausted,
}

/// A try that has brought no connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Failure {
    pub why: NoLink,
    /// It was the connection of another request too, which holds it against the server: that has failed only once.
    pub is_shared: bool,
}

impl From<NoLink> for Failure {
    fn from(why: NoLink) -> Self {
        Self { why, is_shared: false }
    }
}

impl From<io::Error> for NoLink {
    fn from(error: io::Error) -> Self {
        use io::ErrorKind as Kind;
        match error.kind() {
            Kind::AddrNotAvailable | Kind::AddrInUse | Kind::OutOfMemory => Self::Exhausted,
            _ if proxy_io::reserve::is_exhausted(&error) => Self::Exhausted,
            _ => Self::Refused,
        }
    }
}

/// What an agent said in its hello.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Agreed {
    /// The largest frame.
    pub largest: usize,
    /// It takes payloads in parts.
    pub fragments: bool,
    /// It takes the next notification before it has answered.
    pub pipelines: bool,
}
