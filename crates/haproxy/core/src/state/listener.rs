//! The listeners of a frontend, and which of them are equivalent for a client after a reload.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use haproxy_cfg::model::bind::{Bind, Endpoint, Network, Permissions};

use super::Counters;

/// A socket that a frontend listens on.
#[derive(Debug)]
pub struct ListenerState {
    /// `id`, or else its position in the frontend.
    pub id: u32,
    /// `name`
    pub name: Option<Arc<String>>,
    /// The address that it listens on.
    pub endpoint: Endpoint,
    /// The settings that decide which clients can connect, and how.
    pub(crate) access: ListenerAccess,
    /// `maxconn`
    pub limit: Option<u32>,
    /// The counters for `option socket-stats`.
    pub counters: Arc<Counters>,
}

impl ListenerState {
    /// Whether a client of `other` could have connected to this listener in the same way.
    pub fn is_equivalent(&self, other: &Self) -> bool {
        self.endpoint == other.endpoint && self.access == other.access
    }

    /// Whether this `bind` line, which may be of another generation, listens on the same address.
    pub(crate) fn is_bound_by(&self, bind: &Bind) -> bool {
        self.access.network == bind.network && bind.endpoints.contains(&self.endpoint)
    }

    pub fn display_name(&self) -> Cow<'_, str> {
        self.name.as_deref().map_or_else(|| format!("sock-{}", self.id).into(), Cow::from)
    }
}

/// The settings of a `bind` line that decide where clients come from, what they must send first, and what their sockets
/// inherit.
#[derive(Debug, PartialEq, Eq)]
pub struct ListenerAccess {
    network: Network,
    transparent: bool,
    v6_only: Option<bool>,
    permissions: Permissions,
    proxy: bool,
    netscaler: Option<u32>,
    tls: bool,
    protocol: Option<String>,
    mss: Option<i32>,
    user_timeout: Option<Duration>,
    pub(crate) idle_ping: Option<Duration>,
}

impl ListenerAccess {
    /// Extracts these settings from a `bind` line.
    pub fn of(bind: &Bind) -> Self {
        // All fields are named, so that a new one needs a decision.
        let Bind {
            ref network,
            transparent,
            v6_only,
            permissions,
            accept_proxy: proxy,
            accept_netscaler: netscaler,
            // The TLS settings themselves are compared by `ServerTls::handshake_requirements`.
            ref tls,
            ref protocol,
            mss,
            user_timeout,
            idle_ping,
            // `ListenerState` has these.
            endpoints: _,
            name: _,
            id: _,
            maxconn: _,
            // These do not affect a client that is already connected.
            span: _,
            guid_prefix: _,
            backlog: _,
            defer_accept: _,
            fast_open: _,
            congestion: _,
            multipath: _,
            save_syn: _,
            quic: _,
            level: _,
            severity: _,
            expose_listeners: _,
        } = *bind;
        Self {
            network: network.clone(),
            transparent,
            v6_only,
            permissions,
            proxy,
            netscaler,
            tls: tls.is_some(),
            protocol: protocol.clone(),
            mss,
            user_timeout,
            idle_ping,
        }
    }
}
