//! Collects the summaries of this node and the others, and compares them.

mod published;
pub(crate) mod recent;

use std::time::Duration;

use control::daemon::Status;
use control::overview::{Kind, Node, Nodes};
use control::snapshot::State;
use control::{Timestamp, overview};
use sorting::Arrange as _;

use crate::request::{Problem, Response};
use crate::state::Console;
use crate::{drift, nodes, problems, summary};

/// The pause before a new difference between nodes is checked again.
const RECHECK_DELAY: Duration = Duration::from_millis(200);

/// This node's summary, for another node.
pub(crate) async fn node(console: &Console) -> Result<Response, Problem> {
    let cached = console.link.status().await?;
    let traffic = console.overview.measure(&cached.status);
    Ok(Response::json(200, &Node { traffic, ..here(console, &cached.status).await }))
}

/// This node, with the problems that its status does not show.
async fn here(console: &Console, status: &Status) -> Node {
    let mut past = console.journal.entries(&console.link).await;
    let missed = problems::of_lost_proxy(status, &past);
    if missed.is_some_and(|it| it.kind != console.overview.lost_proxy.get()) {
        // The proxy may have been stopped since the journal was read.
        console.journal.invalidate();
        past = console.journal.entries(&console.link).await;
    }
    let mut here = summary::of_this_node(status, &past, Timestamp::now());
    let lost = problems::of_lost_proxy(status, &past);
    console.overview.lost_proxy.set(lost.as_ref().and_then(|it| it.kind));
    // HAProxy replaces our proxy after a rollback. Ours has the same process name, so `LostProxy` is kept.
    let is_replaced = || status.proxies.is_empty() && sys::process::runs_here("haproxy");
    here.problems.extend(lost.filter(|it| it.kind != Some(Kind::StoppedProxy) || !is_replaced()));
    if status.proxies.iter().any(|proxy| !proxy.silent) {
        here.problems.extend(problems::of_crashed_proxy(&past, Timestamp::now()));
        here.problems.extend(problems::of_certificates(
            &console.link.certificates().await,
            Timestamp::now(),
        ));
    }
    published::complete(console, status, &mut here).await;
    here.problems.arrange_by_key(|problem| problem.weight);
    here
}

/// All nodes of the group.
pub(crate) async fn nodes(console: &Console, status: &Status) -> Nodes {
    let traffic = console.overview.measure(status);
    let here = async || Node { traffic: traffic.clone(), ..here(console, status).await };
    compared(console, status, here).await
}

/// Like [`nodes`], without the problems that only the journals show, because their disk may hang.
pub(crate) async fn nodes_without_history(console: &Console, status: &Status) -> Nodes {
    let here = async || {
        let mut here = summary::of_this_node(status, &[], Timestamp::now());
        published::complete(console, status, &mut here).await;
        here
    };
    compared(console, status, here).await
}

/// This node, then the others.
async fn with_others(
    console: &Console,
    status: &Status,
    here: impl Future<Output = Node>,
) -> Vec<Node> {
    let node_client = console.node_client.borrow().clone();
    let (here, mut nodes) =
        tokio::join!(here, console.overview.neighbours.nodes(status, &node_client));
    for node in &mut nodes {
        node.listed = node.address.is_some_and(|it| node_client.nodes.contains(&it));
        // The node may have failed before its summary was first requested.
        if node.silent.is_some() && node.last_known.is_none() {
            let name = node.address.and_then(|it| console.peers.identity(it).1);
            node.name = name.filter(|it| !it.is_empty()).unwrap_or_else(|| node.name.clone());
        }
    }
    nodes.insert(0, here);
    nodes::name_apart(&mut nodes);
    nodes
}

/// All nodes with the problems between them. A new difference is checked a second time: the summary of the other node
/// may be from the cache, or a command may still be in transit.
async fn compared(console: &Console, status: &Status, here: impl AsyncFn() -> Node) -> Nodes {
    let differences = |problems: &[overview::Problem]| {
        let all =
            problems.iter().filter_map(|it| Some((it.subject.clone(), it.kind?, it.why.clone())));
        all.filter(|(_, kind, _)| *kind != Kind::UnreachableNode).collect::<Vec<_>>()
    };
    let mut nodes = with_others(console, status, here()).await;
    let mut problems = problems::of_group(&nodes, Timestamp::now());
    let known = &console.overview.differences;
    if differences(&problems).iter().any(|it| !known.borrow().contains(it)) {
        tokio::time::sleep(RECHECK_DELAY).await;
        console.overview.neighbours.expire(false);
        nodes = with_others(console, status, here()).await;
        problems = problems::of_group(&nodes, Timestamp::now());
    }
    known.replace(differences(&problems));
    for node in &mut nodes {
        (node.serving, node.digests, node.overrides) = (None, None, None);
    }
    Nodes { nodes, problems }
}

/// Refuses the handover of an instance or a sync group to a node that could not serve.
pub(crate) async fn check_successor(
    console: &Console,
    status: &Status,
    name: &str,
) -> Result<(), Problem> {
    let mut moved = status.moving_with(name);
    moved.retain(|it| it.state == State::Master);
    if moved.is_empty() {
        return Ok(());
    }
    console.overview.neighbours.expire(true);
    let serving = Some(published::serving(status));
    let here = async { Node { serving, ..summary::of_this_node(status, &[], Timestamp::now()) } };
    let nodes = with_others(console, status, here).await;
    match moved.iter().find_map(|it| drift::objection(&nodes, &it.name)) {
        None => Ok(()),
        Some(reason) => {
            Err(Problem::new(409, format!("{name} was not handed over, because {reason}")).hint(
                "fix that node, or hand over anyway with --force (in the API: \"force\": true)",
            ))
        }
    }
}
