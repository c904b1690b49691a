//! UDP and QUIC listeners, and what they need from their frontend.

#[cfg(feature = "http3")]
pub mod quic;
pub mod udp;

use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::sync::Arc;

use haproxy_cfg::model::action::QuicInitialAction;
use haproxy_cfg::model::bind::{Bind, Endpoint};
use haproxy_cfg::model::{Config, Proxy};

use crate::tls;
use crate::transport::Transport;

/// The runtime state of a `bind` line.
#[derive(Debug)]
pub struct BindState {
    pub bind: Bind,
    /// Its TLS settings, if it has `ssl`.
    pub tls: Option<Arc<tls::Acceptor>>,
}

/// A client's address, and the address that it connected to.
pub type Addresses = (Option<SocketAddr>, Option<SocketAddr>);

/// Returns a listener's frontend in the active generation.
pub type CurrentFrontend = Box<dyn Fn() -> Rc<dyn Frontend>>;

/// A frontend as one of its listeners sees it, in one generation.
pub trait Frontend {
    /// The listening socket.
    fn socket(&self) -> &OwnedFd;
    /// The address of that socket.
    fn endpoint(&self) -> &Endpoint;
    /// Its `bind` line.
    fn bind_state(&self) -> &BindState;
    /// The frontend's section.
    fn section(&self) -> &Proxy;
    /// The whole configuration.
    fn config(&self) -> &Config;
    /// How many more clients the process, the frontend and the socket may have now.
    fn free_slots(&self) -> u32;
    /// Reports that a limit keeps clients out. `fate` says what happens to them.
    fn report_limit(&self, fate: &str);
    /// What the `quic-initial` rules decide for a client. `None`: no rule matches.
    fn initial_rules(&self, ends: Addresses) -> Option<QuicInitialAction>;
    /// Counts and logs a QUIC handshake that failed before it had a session.
    fn handshake_failed(&self, ends: Addresses, error: &io::Error);
    /// Starts a session for a client.
    fn admit(&self, stream: Transport, ends: Addresses);
}

/// Whether the port is one of the system's services (RFC 6335), which clients do not use.
pub fn is_privileged(source: SocketAddr) -> bool {
    source.port() < 1024
}
