//! An operator's overrides for servers (`standfast server …`), as proxies, the balancer and clients see them.
//!
//! A node keeps a list of records, oldest first. A server's state is the result of all unexpired records that match
//! it, applied in that order ([`Effect::of`]). Undoing is a record too, so it can be newer than what it undoes.

use std::fmt;
use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

use crate::Timestamp;

/// The servers that an override applies to.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "kind")]
pub enum Target {
    /// A server of a proxy: `app/web1`.
    Server {
        /// The name of its backend.
        backend: String,
        /// Its name.
        server: String,
    },
    /// A real server of IPVS.
    RealServer {
        /// The name of its virtual server.
        virtual_server: String,
        /// Its name.
        real_server: String,
    },
    /// Every server with this address, in all backends and virtual servers.
    Address {
        /// The address.
        ip: IpAddr,
        /// The port; `None`: all ports.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        port: Option<u16>,
    },
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Server { backend, server } => write!(f, "{backend}/{server}"),
            Self::RealServer { virtual_server, real_server } => {
                write!(f, "{real_server} of {virtual_server}")
            }
            Self::Address { ip, port: Some(port) } => SocketAddr::new(*ip, *port).fmt(f),
            Self::Address { ip, port: None } => ip.fmt(f),
        }
    }
}

/// What an override does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "do")]
pub enum Action {
    /// The server gets no new clients.
    Drain {
        /// When its remaining connections are closed, by this node's clock; `None`: never.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        deadline: Option<Timestamp>,
    },
    /// The server gets no traffic.
    Disable,
    /// Replaces the configured weight.
    Weight {
        /// The weight; `None` restores the configured one.
        #[serde(default)]
        weight: Option<u32>,
    },
    /// Ends all earlier overrides.
    Enable,
}

/// One override record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Override {
    /// The servers that it applies to.
    pub target: Target,
    /// What it does.
    pub action: Action,
    /// The user who made it, for display.
    pub by: String,
    /// The node on which it was made.
    pub node: String,
    /// When it was made, by this node's clock.
    pub at: Timestamp,
    /// When it expires (`--for`), by this node's clock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until: Option<Timestamp>,
    /// It applies to this node only (`--local`).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub local: bool,
}

impl Override {
    /// The record in words: `drained by root on lb1, ends in 59 min`.
    pub fn describe(&self, now: Timestamp) -> String {
        [vec![self.origin()], self.schedule(now)].concat().join(", ")
    }

    /// The part of [`Self::describe`] that does not change with time: `drained by root on lb1`.
    pub fn origin(&self) -> String {
        let what = match self.action {
            Action::Drain { .. } => "drained".to_owned(),
            Action::Disable => "disabled".to_owned(),
            Action::Weight { weight: Some(weight) } => format!("weight {weight} set"),
            Action::Weight { weight: None } => "weight reset".to_owned(),
            Action::Enable => "enabled".to_owned(),
        };
        let mut parts = vec![format!("{what} by {} on {}", self.by, self.node)];
        if let Target::Address { .. } = self.target {
            parts.push(format!("as {}", self.target));
        }
        if self.local {
            parts.push("on that node only".to_owned());
        }
        parts.join(", ")
    }

    /// Its deadline and its end, if it has them: `ends in 59 min`.
    pub fn schedule(&self, now: Timestamp) -> Vec<String> {
        let mut parts = Vec::new();
        if let Action::Drain { deadline: Some(deadline) } = self.action {
            parts.push(match deadline > now {
                true => format!("deadline in {}", crate::span(now.until(deadline))),
                false => "deadline passed".to_owned(),
            });
        }
        parts.extend(self.until.map(|it| format!("ends in {}", crate::span(now.until(it)))));
        parts
    }
}

/// The records that are in effect for one server.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Effect {
    /// The record that drains or disables it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<Override>,
    /// The record that sets its weight.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub weight: Option<Override>,
}

impl Effect {
    /// The result of the records that match a server, oldest first. Expired records are ignored.
    pub fn of<'a>(matching: impl IntoIterator<Item = &'a Override>, now: Timestamp) -> Self {
        let mut effect = Self::default();
        for record in matching.into_iter().filter(|it| it.until.is_none_or(|until| now < until)) {
            match record.action {
                Action::Drain { .. } | Action::Disable => effect.state = Some(record.clone()),
                Action::Weight { weight } => effect.weight = weight.map(|_| record.clone()),
                Action::Enable => effect = Self::default(),
            }
        }
        effect
    }

    /// Whether no override applies.
    pub fn is_empty(&self) -> bool {
        self.state.is_none() && self.weight.is_none()
    }

    /// Both records in words; empty without any.
    pub fn describe(&self, now: Timestamp) -> String {
        let records = self.state.iter().chain(&self.weight);
        records.map(|it| it.describe(now)).collect::<Vec<_>>().join("; ")
    }
}

/// A server on one node, as `standfast server list` shows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerState {
    /// Its name: a [`Target::Server`] or a [`Target::RealServer`].
    pub name: Target,
    /// Its current address, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<SocketAddr>,
    /// Its state, as the statistics or `ipvsadm` users know it: `UP`, `DOWN`, `DRAIN`, `MAINT`.
    pub state: String,
    /// Whether new clients can be sent to it.
    pub usable: bool,
    /// The number of usable servers in its backend or virtual server, including itself.
    pub usable_in_backend: u32,
    /// Its current weight.
    pub weight: u32,
    /// The connections and queued requests that it still has to finish. Idle pooled connections do not count.
    pub connections: u64,
    #[serde(default)]
    pub overrides: Effect,
}

impl ServerState {
    /// The state of a server that only finishes its connections: a reload has removed it, or its proxy is stopping.
    pub const FINISHING: &str = "FINISHING";
}
