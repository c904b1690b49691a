//! `realServerWeight`, the only writable object. A write does the same as `standfast server weight --local --force`.

use control::api::{ApiRequest as _, Reply, ServerRequest};
use control::balancing::{Override, RealServer, VirtualServer};
use control::link::Link;
use control::server_commands::{Command, NodeServers, Verb};
use control::supervisor::SupervisorRequest;
use overrides::node::Change;
use overrides::plan::Intent;

use crate::role::BALANCER;

/// A weight that is to be set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Weight {
    virtual_server: String,
    real_server: String,
    /// `None` clears the override.
    weight: Option<u32>,
    /// The previous weight override.
    before: Option<u32>,
}

impl Weight {
    pub(crate) fn new((of, server): (&VirtualServer, &RealServer), weight: u32) -> Self {
        let before = match server.order {
            Some(Override::Weight { weight }) => Some(weight),
            _ => None,
        };
        // Writing the server's own weight clears the override: a manager has no other way to let checks and the
        // configuration apply again. But a weight of 0 must persist when a check that set it recovers.
        let is_own = weight == server.own_weight()
            && (weight > 0 || server.weight.configured == 0)
            && (before.is_some() || server.order.is_none());
        let weight = (!is_own).then_some(weight);
        Self { virtual_server: of.name.clone(), real_server: server.name.clone(), weight, before }
    }

    /// Sets the override, or with `undo` the previous one. Returns whether the balancer applied it.
    pub(crate) async fn apply(&self, link: &Link, undo: bool) -> bool {
        self.set(link, if undo { self.before } else { self.weight }).await.is_some()
    }

    async fn set(&self, link: &Link, weight: Option<u32>) -> Option<()> {
        let command = Command {
            virtual_server: Some(self.virtual_server.clone()),
            real_server: Some(self.real_server.clone()),
            weight,
            local: true,
            force: true,
            ..Command::default()
        };
        let intent = Intent::new(Verb::Weight, &command).ok()?;
        let states =
            ServerRequest::States { target: Some(intent.target.clone()), connections: false };
        let Reply::Servers(servers) = link.role(BALANCER, &states).await.ok()?? else {
            return None;
        };
        let mut store = link.connect_with(SupervisorRequest::OverrideStore).await.ok()??;
        let mut change = async |change: Change| {
            store.send(&change).await.ok()?;
            let response =
                tokio::time::timeout(change.timeout(), store.reply_with(overrides::service::parse))
                    .await;
            response
                .ok()?
                .ok()?
                .inspect_err(|it| log::warn!("realServerWeight: {}", it.message))
                .ok()
        };
        let state = change(Change::Read).await?;
        let node = NodeServers { name: state.name, servers, ..NodeServers::default() };
        let plan = intent.plan(&[node], &state.set, "SNMP", overrides::now()).ok()?;
        change(Change::Issue(plan.records)).await?;
        let reply = link.role(BALANCER, &ServerRequest::Overrides).await;
        matches!(reply, Ok(Some(Reply::Done(_)))).then_some(())
    }
}
