//! Collects recent failed and slow requests from the proxies of this node, and from the nodes of `api_node`.
//!
//! Other nodes are queried on the same path as clients use, and respond only for themselves.

use std::net::IpAddr;
use std::time::Duration;

use control::overview::Node;
use control::proxy::ProxyRequest;
use control::recent::{DEFAULT_WINDOW, Query, Report, Source};
use sorting::Arrange as _;
use tokio::task::spawn_local;

use crate::access::{Client, Right};
use crate::group::{local_servers, replica};
use crate::history;
use crate::node_client::{Call, CallError, QuerySettings};
use crate::nodes::CLOCK_TOLERANCE;
use crate::page::html::Encoded;
use crate::request::{Problem, Request};
use crate::state::Console;

/// Time for a proxy to respond.
const PROXY_TIMEOUT: Duration = Duration::from_secs(2);
/// Time for another node to respond. It is longer, so that the node can report a proxy that hangs.
const NODE_TIMEOUT: Duration = Duration::from_secs(3);
/// The page's window in seconds, unless the user has selected one for the timeline.
const PAGE_WINDOW: u64 = 3600;

/// `GET /v1/requests/recent`.
pub(crate) async fn respond(
    console: &Console,
    client: Client,
    right: Right,
    request: &Request,
) -> Result<Report, Problem> {
    let [since, frontend, backend, server, status, path, local] = request
        .parameters(["since", "frontend", "backend", "server", "status", "path", "local"])?;
    let since = history::time("since", since)?;
    let since = since.unwrap_or_else(|| Query::last(DEFAULT_WINDOW, overrides::now()).since);
    let is_local = local.as_deref().map_or(Ok(false), str::parse);
    let is_local = is_local.map_err(|_| Problem::new(400, "`local` must be true or false"))?;
    if path.is_some() && !right.sees_paths() {
        return Err(Problem::new(403, "the filter `path` needs the token from api_token"));
    }
    let query = Query { since, frontend, backend, server, status, path };
    let is_node = matches!(client, Client::Node { .. });
    let others =
        if is_local || is_node { Vec::new() } else { console.node_client.borrow().others() };
    let report = collect(console, &query, right, others, &[]).await;
    match report.refusal() {
        Some(reason) if !is_node => Err(Problem::new(400, reason)),
        _ => Ok(report),
    }
}

/// The requests of all nodes.
pub(crate) async fn of_group(console: &Console, query: &Query, right: Right) -> Report {
    let others = console.node_client.borrow().others();
    collect(console, query, right, others, &[]).await
}

/// The report for the page. `span` is the length of its timeline, and `known` has the summaries of the nodes.
pub(crate) async fn for_page(
    console: &Console,
    span: Option<u64>,
    may_change: bool,
    known: &[Node],
) -> Report {
    let query = Query::last(span.unwrap_or(PAGE_WINDOW), overrides::now());
    let right = if may_change { Right::Change } else { Right::Read };
    let others = console.node_client.borrow().others();
    collect(console, &query, right, others, known).await
}

/// Queries this node and `others` concurrently. A node that `known` shows as unreachable is skipped.
async fn collect(
    console: &Console,
    query: &Query,
    right: Right,
    others: Vec<IpAddr>,
    known: &[Node],
) -> Report {
    let start = |address| {
        let node = known.iter().find(|it| it.address == Some(address));
        let silent = node.and_then(|it| it.silent.clone());
        let (node_client, query) = (console.node_client.borrow().clone(), query.clone());
        let task = spawn_local(async move {
            match silent {
                Some(reason) => Err(reason),
                None => of_other_node(&node_client, address, query).await.map_err(describe),
            }
        });
        (address, node, task)
    };
    let tasks: Vec<_> = others.into_iter().map(start).collect();
    let mut report = of_this_node(console, query, known.first()).await;
    let mut reports = Vec::new();
    for (address, node, task) in tasks {
        let result = task.await.unwrap_or_else(|error| Err(error.to_string()));
        let mut report = result.unwrap_or_else(|reason| {
            let (id, name) = console.peers.identity(address);
            let name = node.map(|it| it.name.clone()).or(name);
            let name = name.unwrap_or_else(|| address.to_string());
            let source = Source { name, id, missed: Some(reason), ..Source::default() };
            Report { nodes: vec![source], ..Report::default() }
        });
        report.nodes.iter_mut().for_each(|it| it.address = Some(address));
        reports.push(report);
    }
    // If a node has several addresses, its first report counts.
    reports.arrange_by_key(|it| !it.has_records());
    report.extend(reports);
    if !right.sees_paths() {
        report.withhold();
    }
    report
}

async fn of_this_node(console: &Console, query: &Query, known: Option<&Node>) -> Report {
    let name = match (known.filter(|it| !it.name.is_empty()), console.replica.known()) {
        (Some(node), _) => node.name.clone(),
        (None, Some(state)) => local_servers::name(Some(&state)),
        (None, None) => local_servers::name(replica::state(console).await.ok().as_deref()),
    };
    let request = ProxyRequest::Recent { query: query.clone() };
    let replies = console.link.query_proxies_within(&request, PROXY_TIMEOUT).await;
    let replies = replies.into_iter().map(|(reply, _)| reply);
    let mut report = Report::of_node(name, query, replies, overrides::now());
    report.nodes.iter_mut().for_each(|it| it.id = Some(console.peers.id().to_owned()));
    report
}

/// If the node's clock is far off, the query is repeated with the window converted to that clock.
async fn of_other_node(
    node_client: &QuerySettings,
    address: IpAddr,
    mut query: Query,
) -> Result<Report, CallError> {
    let fetch = async |query: &Query| {
        let parameters = query.parameters(|text| Encoded(text).to_string());
        let target = format!("/v1/requests/recent?{parameters}");
        node_client
            .call::<Report>(address, Call { timeout: NODE_TIMEOUT, ..Call::get(&target) })
            .await
    };
    let report = fetch(&query).await?;
    let ahead = report.until.micros.wrapping_sub(overrides::now().micros).cast_signed();
    if (ahead as f64 / 1e6).abs() < CLOCK_TOLERANCE {
        return Ok(report);
    }
    query.since.micros = query.start().micros.saturating_add_signed(ahead);
    let mut report = fetch(&query).await?;
    report.shift(ahead.saturating_neg());
    Ok(report)
}

fn describe(error: CallError) -> String {
    match error {
        CallError::TooOld | CallError::Refused { status: 404, .. } => {
            "it is too old to keep recent requests; upgrade it".to_owned()
        }
        error => error.to_string(),
    }
}
