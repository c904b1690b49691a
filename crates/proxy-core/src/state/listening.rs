//! The sockets of a frontend, and which of them are the same for a client after a reload.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use haproxy_cfg::model::bind::{Bind, Endpoint, Network, Permissions};

use super::Counters;

/// A socket that a frontend listens on.
#[derive(Debug)]
pub struct Listening {
    /// `id`, or its place.
    pub id: u32,
    /// `name`
    pub name: Option<Arc<String>>,
    /// Where it listens.
    pub endpoint: Endpoint,
    /// Who can come in there.
    pub(crate) access: Access,
    /// `maxconn`
    pub limit: Option<u32>,
    /// What it counts with `option socket-stats`.
    pub counters: Arc<Counters>,
}

impl Listening {
    /// Whether a client of the `other` one could have come in here in the same way.
    pub fn is_like(&self, other: &Self) -> bool {
        self.endpoint == other.endpoint && self.access == other.access
    }

    /// Its name in statistics.
    pub fn title(&self) -> Cow<'_, str> {
        self.name.as_deref().map_or_else(|| format!("sock-{}", self.id).into(), Cow::from)
    }
}

/// Where the clients of a `bind` line come from, what they must begin with, and what their sockets inherit.
#[derive(Debug, PartialEq, Eq)]
pub struct Access {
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
}

impl Access {
    pub fn of(bind: &Bind) -> Self {
        // All fields are named, so that a new one needs a decision.
        let Bind {
            ref network,
            transparent,
            v6_only,
            permissions,
            accept_proxy: proxy,
            accept_netscaler: netscaler,
            // What is in it is compared by `ServerTls::demands`.
            ref tls,
            ref protocol,
            mss,
            user_timeout,
            // `Listening` has these.
            endpoints: _,
            name: _,
            id: _,
            maxconn: _,
            // These do not concern a client of a frontend that has come in.
            place: _,
            backlog: _,
            defer_accept: _,
            fast_open: _,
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
        }
    }
}
