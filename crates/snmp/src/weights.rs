//! `realServerWeight`, the only writable object. A write sends the balancer the same command as `standfast server
//! weight`.

use link::Link;
use status::api::{Attributed, Reply, ServerCommand, ServerRequest};
use status::balancing::{Override, RealServer, VirtualServer};

use crate::role::BALANCER;

/// A weight that is to be set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Weight {
    virtual_server: String,
    real_server: String,
    /// `None`: its own again.
    weight: Option<u32>,
    /// What an operator had ordered before.
    before: Option<u32>,
}

impl Weight {
    pub(crate) fn new((of, server): (&VirtualServer, &RealServer), weight: u32) -> Self {
        let before = match server.order {
            Some(Override::Weight { weight }) => Some(weight),
            _ => None,
        };
        // A manager has no other way to end the order, and to let checks and the file count again.
        // But 0 must last when a check that has set it recovers.
        let is_own = weight == server.own_weight()
            && (weight > 0 || server.weight.configured == 0)
            && (before.is_some() || server.order.is_none());
        let weight = (!is_own).then_some(weight);
        Self { virtual_server: of.name.clone(), real_server: server.name.clone(), weight, before }
    }

    /// Gives the order, or the one before it; whether the balancer carried it out.
    pub(crate) async fn order(&self, link: &Link, undo: bool) -> bool {
        let weight = if undo { self.before } else { self.weight };
        let order = ServerRequest::Server {
            virtual_server: self.virtual_server.clone(),
            real_server: self.real_server.clone(),
            order: ServerCommand::Weight { weight },
        };
        let answer = link.role(BALANCER, &Attributed { order: &order, by: "SNMP" }).await;
        matches!(answer, Ok(Some(Reply::Done(_))))
    }
}
