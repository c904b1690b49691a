//! `standfast server …` in the daemon: lists the servers of all nodes, and runs commands on them.
//!
//! ```text
//!  ask all nodes for the servers of the target ─► plan ─► store and apply here ─► send to all nodes
//! ```
//!
//! The first step also brings this node's logical clock up to date, so a command replaces all that a reachable node
//! knows. No step reads the whole status.

use std::rc::Rc;
use std::time::Duration;

use control::overrides::Target;
use control::server_commands::{Command, NodeOutcome, NodeServers, Outcome, Verb};
use overrides::node::Change;
use overrides::plan::{Intent, Refusal};
use overrides::service::Failure;
use overrides::set::describe;

use crate::daemon::BALANCER;
use crate::group::local_servers::{Query, of_this_node};
use crate::group::peers::Exchange;
use crate::group::{peers, replica};
use crate::request::{Problem, Request, Response};
use crate::state::Console;

/// Time for another node to list its servers, or to put a command into effect.
const NODE_TIMEOUT: Duration = Duration::from_secs(4);
/// A node that hangs delays a command by this time before it takes effect anywhere.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(1);
/// The survey's timeout for a node that is known to be unreachable.
const DOWN_TIMEOUT: Duration = Duration::from_millis(50);

/// `GET /v1/group/servers`.
pub(crate) async fn list(
    console: &Rc<Console>,
    request: &Request,
) -> Result<Vec<NodeServers>, Problem> {
    let [server, virtual_server, real_server, local] =
        request.parameters(["server", "virtual_server", "real_server", "local"])?;
    let command = Command { server, virtual_server, real_server, ..Command::default() };
    let target = command.target().map_err(|reason| Problem::new(400, reason))?;
    target.iter().try_for_each(|target| request.scope.check(target))?;
    let is_local = local.as_deref().map_or(Ok(false), str::parse);
    let is_local = is_local.map_err(|_| Problem::new(400, "`local` must be true or false"))?;
    let mut nodes = of_all_nodes(console, target, is_local).await;
    for node in &mut nodes {
        node.servers.retain(|server| request.scope.allows(&server.name));
    }
    Ok(nodes)
}

/// The servers that a target matches on each node, this one first.
pub(crate) async fn of_all_nodes(
    console: &Rc<Console>,
    target: Option<Target>,
    is_local: bool,
) -> Vec<NodeServers> {
    let query = Query { target, connections: true };
    let plan = Exchange {
        query: Some(query.clone()),
        confirms: false,
        timeout: NODE_TIMEOUT,
        timeout_if_down: SURVEY_TIMEOUT,
    };
    let others = (!is_local).then(|| peers::exchange_with_all(console, &plan));
    let state = replica::state(console).await.ok();
    let mut nodes = vec![of_this_node(console, state.as_deref(), &query).await];
    if let Some(others) = others {
        nodes.extend(others.await);
    }
    nodes
}

/// `POST /v1/servers/…`.
pub(crate) async fn run(
    console: &Rc<Console>,
    verb: Verb,
    request: &Request,
) -> Result<Response, Problem> {
    let [] = request.parameters([])?;
    let command: Command = request.json()?;
    let intent = Intent::new(verb, &command).map_err(refused)?;
    request.scope.check(&intent.target)?;
    let query = Query { target: Some(intent.target.clone()), connections: false };
    let others = async |query: Option<Query>, timeout, timeout_if_down| match command.local {
        true => Vec::new(),
        false => {
            peers::exchange_with_all(
                console,
                &Exchange { confirms: query.is_none(), query, timeout, timeout_if_down },
            )
            .await
        }
    };
    let (mut nodes, state) = tokio::join!(
        others(Some(query.clone()), SURVEY_TIMEOUT, DOWN_TIMEOUT),
        replica::state(console)
    );
    let state = state.map_err(unstored)?;

    // Two commands must not each leave the other's server as the last one.
    let guard = console.commands.lock().await;
    nodes.insert(0, of_this_node(console, Some(&state), &query).await);
    let state = console.replica.known().unwrap_or(state);
    let plan = match intent.plan(&nodes, &state.set, &request.by, overrides::now()) {
        Ok(plan) => plan,
        Err(refusal) => {
            drop(guard);
            return Err(explain(console, refusal, &nodes[0]).await);
        }
    };
    let record = plan.records.last().cloned();
    let applied = replica::change(console, Change::Issue(plan.records)).await.map_err(unstored)?;
    drop(guard);
    console.link.invalidate().await;
    if let Some(record) = &record {
        log::info!("command: {} (requested by {})", describe(record), record.by);
    }

    let mut nodes = vec![NodeOutcome::new(applied.state.name.clone(), None, applied.undelivered)];
    let others = others(None, NODE_TIMEOUT, NODE_TIMEOUT / 2).await.into_iter();
    nodes.extend(others.map(|it| NodeOutcome::new(it.name, it.address, it.missed)));
    let mut outcome = Outcome::new(plan.message + &applied.notes, nodes);
    if let (Some(stamp), Some(record), Some(now)) =
        (&applied.state.issued, &record, console.replica.known())
        && let Some(newer) = now.set.superseding(stamp, record)
    {
        let (what, by, node) = (describe(newer), &newer.by, &newer.node);
        outcome.message +=
            &format!("; but it is already superseded by `{what}`, requested by {by} on {node}");
        outcome.superseded = Some(newer.clone());
    }
    Ok(Response::json(if outcome.error.is_some() { 502 } else { 200 }, &outcome))
}

/// Adds to the refusal of an unknown server what only the whole status shows.
async fn explain(console: &Console, refusal: Refusal, here: &NodeServers) -> Problem {
    let Refusal::Unknown { target, .. } = &refusal else { return refused(refusal) };
    if let Some(missed) = &here.missed {
        return Problem::new(503, missed.message.clone());
    }
    let Target::RealServer { virtual_server, real_server } = target else {
        return refused(refusal);
    };
    if matches!(console.link.roles.connect(BALANCER).await, Ok(None)) {
        return console.link.absence_error(BALANCER).await;
    }
    find_real_servers(console, virtual_server, real_server)
        .await
        .err()
        .unwrap_or_else(|| refused(refusal))
}

/// Refuses names that match no real server, with a list of the existing ones.
pub(crate) async fn find_real_servers(
    console: &Console,
    virtual_server: &str,
    real_server: &str,
) -> Result<(), Problem> {
    let cached = console.link.status().await?;
    // Without a balancer the request itself fails with the reason.
    let Some(balancing) = &cached.status.balancing else { return Ok(()) };
    let unknown = |reason| Problem::new(404, reason);
    let servers = balancing.select_virtual_servers(virtual_server).map_err(unknown)?;
    let mut found = servers.iter().map(|server| server.select_real_servers(real_server));
    match found.next() {
        Some(Err(reason)) if !found.any(|it| it.is_ok()) => Err(unknown(reason)),
        _ => Ok(()),
    }
}

fn refused(refusal: Refusal) -> Problem {
    let status = match refusal {
        Refusal::Invalid(_) => 400,
        Refusal::Unknown { .. } => 404,
        Refusal::LastServer { .. } => 409,
    };
    Problem::new(status, refusal.to_string())
}

fn unstored(failure: Failure) -> Problem {
    match failure.is_full {
        true => Problem::new(409, failure.message),
        false => Problem::new(507, failure.message)
            .hint("fix that and repeat the command, or give it on another node"),
    }
}
