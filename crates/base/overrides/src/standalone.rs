//! `standfast server …` on a machine that has a proxy but no running daemon.

use control::overrides::Target;
use control::proxy::{ProxyReply, ProxyRequest};
use control::server_commands::{Command, GroupServers, NodeOutcome, NodeServers, Outcome, Verb};

use crate::node::{Change, Node};
use crate::plan::{Intent, Refusal};
use crate::proxies;
use crate::store::{self, Store};

/// Why a command was not run.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Neither a daemon nor a proxy is running.
    #[error("no Standfast daemon or proxy is running on this machine")]
    NoProxy,
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error(transparent)]
    Store(#[from] store::Error),
}

/// The servers of the proxies that `target` matches, as `GET /v1/group/servers` lists them.
pub fn servers(target: Option<&Target>) -> Result<GroupServers, Error> {
    let replies = proxies::ask(&ProxyRequest::Servers { target: target.cloned() });
    if replies.is_empty() {
        return Err(Error::NoProxy);
    }
    let mut node = NodeServers { name: sys::users::host_name(), ..NodeServers::default() };
    for reply in replies {
        match reply {
            Ok(ProxyReply::Servers(servers)) => node.servers.extend(servers),
            Ok(_) => node.missed = Some(proxies::rejected("unexpected response")),
            Err(missed) => node.missed = Some(missed),
        }
    }
    Ok(GroupServers { nodes: vec![node] })
}

/// Runs a command, as `POST /v1/servers/…` does. `by`: the user who sent it (`sys::users::who`). If a daemon of a group
/// starts later, it shares the override, unless the override is local.
///
/// # Errors
/// The command is refused or cannot be stored. Nothing has changed then.
pub fn run(verb: Verb, command: &Command, by: &str) -> Result<Outcome, Error> {
    let intent = Intent::new(verb, command)?;
    let nodes = servers(Some(&intent.target))?.nodes;
    let store = Store::of_proxies()?;
    let plan = intent.plan(&nodes, &store.read()?, by, crate::now())?;
    let name = sys::users::host_name();
    let state = Node::new(store, name.clone()).change(&Change::Issue(plan.records))?;
    Ok(Outcome::new(plan.message, vec![NodeOutcome::new(name, None, state.undelivered)]))
}
