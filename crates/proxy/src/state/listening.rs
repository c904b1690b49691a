//! The sockets of a frontend, and which of them are the same for a client after a reload.

use std::borrow::Cow;
use std::sync::Arc;

use haproxy_cfg::model::bind::{Bind, Endpoint, Network};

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
    pub(crate) fn is_like(&self, other: &Self) -> bool {
        self.endpoint == other.endpoint && self.access == other.access
    }

    /// Its name in statistics.
    pub(crate) fn title(&self) -> Cow<'_, str> {
        self.name.as_deref().map_or_else(|| format!("sock-{}", self.id).into(), Cow::from)
    }
}

/// Where the clients of a `bind` line come from, and what they must begin with.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Access {
    network: Network,
    proxy: bool,
    netscaler: Option<u32>,
    tls: bool,
    protocol: Option<String>,
}

impl Access {
    pub(crate) fn of(bind: &Bind) -> Self {
        Self {
            network: bind.network.clone(),
            proxy: bind.accept_proxy,
            netscaler: bind.accept_netscaler,
            tls: bind.tls.is_some(),
            protocol: bind.protocol.clone(),
        }
    }
}
