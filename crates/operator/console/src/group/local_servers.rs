//! Lists the servers of this node's proxies and balancer.

use std::time::Duration;

use control::api::{Reply, ServerRequest};
use control::overrides::Target;
use control::proxy::{ProxyReply, ProxyRequest};
use control::server_commands::{Missed, NodeServers, Reason};
use overrides::node::State;
use serde::{Deserialize, Serialize};

use crate::daemon::BALANCER;
use crate::state::Console;

/// Time for a proxy to list servers.
const LIST_TIMEOUT: Duration = Duration::from_secs(2);

/// A query for the servers of a node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Query {
    /// `None`: all servers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) target: Option<Target>,
    /// Whether the connections of IPVS are counted.
    pub(crate) connections: bool,
}

/// The name of this node.
pub(crate) fn name(state: Option<&State>) -> String {
    state.map_or_else(sys::users::host_name, |it| it.name.clone())
}

/// The servers of this node's proxies and balancer. `state`: `None` if the store cannot be read.
pub(crate) async fn of_this_node(
    console: &Console,
    state: Option<&State>,
    query: &Query,
) -> NodeServers {
    let mut node = NodeServers { name: name(state), ..NodeServers::default() };
    let silent = |what| {
        Some(Missed::new(
            Reason::NotInEffect,
            format!("the {what} does not respond: run standfast doctor"),
        ))
    };
    let Query { target, connections } = query.clone();
    if !matches!(target, Some(Target::RealServer { .. })) && state.is_none_or(|it| it.has_proxies) {
        let request = ProxyRequest::Servers { target: target.clone() };
        for (reply, _) in console.link.query_proxies_within(&request, LIST_TIMEOUT).await {
            match reply {
                Some(ProxyReply::Servers(servers)) => node.servers.extend(servers),
                Some(ProxyReply::Error(reason)) => {
                    node.missed = Some(overrides::node::rejected(&reason));
                }
                _ => node.missed = silent("proxy"),
            }
        }
    }
    if !matches!(target, Some(Target::Server { .. })) {
        let request = ServerRequest::States { target, connections };
        match console.link.roles.role(BALANCER, &request).await {
            Ok(Some(Reply::Servers(servers))) => node.servers.extend(servers),
            Ok(None) => {}
            _ => node.missed = silent("balancer"),
        }
    }
    node
}
