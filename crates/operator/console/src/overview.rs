//! Collects the data for the status page (this node, the other nodes, traffic) and serves its static files.

mod published;
pub(crate) mod recent;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use control::api::{Reply, ServerRequest};
use control::daemon::Status;
use control::overrides::{Effect, Target};
use control::overview::{Kind, Node, Nodes};
use control::snapshot::State;
use control::{Timestamp, overview};
use sorting::Arrange as _;

use crate::daemon::BALANCER;
use crate::neighbours::Neighbours;
use crate::overview::published::Published;
use crate::page::html::put;
use crate::page::{PageParams, Sample, View};
use crate::request::{Problem, Request, Response};
use crate::role::Console;
use crate::traffic::Meter;
use crate::{drift, nodes, problems, traffic};

/// The minimum interval between two traffic samples, in seconds.
const SAMPLE_INTERVAL: f64 = 0.9;
/// Length of the graphs in seconds.
const GRAPH_LENGTH: f64 = 300.0;

/// The pause before a new difference between nodes is checked again.
const RECHECK_DELAY: Duration = Duration::from_millis(200);

/// Allows scripts, styles and requests only from this server, and forbids embedding the page in a frame.
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
                      connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'";

const HTML: &str = "text/html; charset=utf-8";

/// The state that is kept between two requests for the overview.
#[derive(Default)]
pub(crate) struct Overview {
    pub(crate) neighbours: Rc<Neighbours>,
    pub(crate) published: Published,
    /// The drift that the last comparison found: node, kind and details.
    differences: RefCell<Vec<(String, Kind, String)>>,
    meter: RefCell<Meter>,
    /// The rates of the group while the page was open.
    samples: RefCell<VecDeque<Sample>>,
    /// The kind of problem if the last request found that a proxy had disappeared.
    lost_proxy: Cell<Option<Kind>>,
}

impl Overview {
    /// The overrides have changed, so the next comparison must not rely on the last one.
    pub(crate) fn reset_differences(&self) {
        self.differences.take();
    }

    /// This node's traffic. `status` must be fresh, because its counters are taken for the present.
    fn measure(&self, status: &Status) -> Option<overview::Traffic> {
        self.meter.borrow_mut().read(status, now())
    }

    fn record_traffic(&self, nodes: &Nodes, now: Timestamp) {
        let mut samples = self.samples.borrow_mut();
        // The clock may have been set back.
        samples.retain(|it| it.time <= now && it.time.until(now) <= GRAPH_LENGTH);
        if samples.back().is_none_or(|last| last.time.until(now) >= SAMPLE_INTERVAL)
            && let Some(rates) = traffic::of_group(&nodes.nodes)
        {
            samples.push_back(Sample { time: now, rates });
        }
    }
}

pub(crate) fn now() -> Timestamp {
    Timestamp::from_micros(u64::try_from(sys::clock::unix_now().as_micros()).unwrap_or_default())
}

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
    let mut here = nodes::here(status, &past, now());
    let lost = problems::of_lost_proxy(status, &past);
    console.overview.lost_proxy.set(lost.as_ref().and_then(|it| it.kind));
    // HAProxy replaces our proxy after a rollback. Ours has the same process name, so `LostProxy` is kept.
    let is_replaced = || status.proxies.is_empty() && sys::process::runs_here("haproxy");
    here.problems.extend(lost.filter(|it| it.kind != Some(Kind::StoppedProxy) || !is_replaced()));
    if status.proxies.iter().any(|proxy| !proxy.silent) {
        here.problems.extend(problems::of_crashed_proxy(&past, now()));
        here.problems.extend(problems::of_certificates(&console.link.certificates().await, now()));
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
        let mut here = nodes::here(status, &[], now());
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
    let mut problems = nodes::together(&nodes, now());
    let known = &console.overview.differences;
    if differences(&problems).iter().any(|it| !known.borrow().contains(it)) {
        tokio::time::sleep(RECHECK_DELAY).await;
        console.overview.neighbours.expire(false);
        nodes = with_others(console, status, here()).await;
        problems = nodes::together(&nodes, now());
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
    let here = async { Node { serving, ..nodes::here(status, &[], now()) } };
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

/// `GET /`.
pub(crate) async fn page(
    console: &Console,
    request: &Request,
    may_change: bool,
) -> Result<Response, Problem> {
    let [search, all, span] = request.known_parameters(["q", "all", "span"]);
    let cached = console.link.status().await?;
    let nodes = nodes(console, &cached.status).await;
    let past = console.journal.entries(&console.link).await;
    let ipvs_overrides = ipvs_overrides(console, &cached.status).await;
    let window = span.as_ref().and_then(|span| span.parse().ok());
    let recent = recent::for_page(console, window, may_change, &nodes.nodes).await;
    let now = now();
    console.overview.record_traffic(&nodes, now);
    let mut samples = console.overview.samples.borrow_mut();
    let view = View {
        status: &cached.status,
        nodes: &nodes,
        past: &past,
        recent: &recent,
        ipvs_overrides: &ipvs_overrides,
        samples: samples.make_contiguous(),
        params: PageParams {
            search: search.unwrap_or_default().trim().to_owned(),
            all: all.is_some(),
            span: span.and_then(|span| span.parse().ok()).filter(|span| *span > 0),
        },
        may_change,
        local_time: &|time| sys::logging::local_time(time.secs()),
        now,
    };
    Ok(html(200, view.document()))
}

/// The balancer is queried only if its status shows an override.
async fn ipvs_overrides(console: &Console, status: &Status) -> BTreeMap<Target, Effect> {
    let virtual_servers = status.balancing.iter().flat_map(|it| &it.virtual_servers);
    if virtual_servers.flat_map(|it| &it.real_servers).all(|it| it.order.is_none()) {
        return BTreeMap::new();
    }
    let request = ServerRequest::States { target: None, connections: false };
    let Ok(Reply::Servers(servers)) = console.link.role(BALANCER, &request).await else {
        return BTreeMap::new();
    };
    let overridden = servers.into_iter().filter(|it| !it.overrides.is_empty());
    overridden.map(|it| (it.name, it.overrides)).collect()
}

fn html(status: u16, text: String) -> Response {
    let mut response = Response::new(status, HTML, Rc::new(text.into_bytes()));
    response.headers.extend([
        ("content-security-policy", CONTENT_SECURITY_POLICY.to_owned()),
        ("x-content-type-options", "nosniff".to_owned()),
        ("referrer-policy", "no-referrer".to_owned()),
    ]);
    response
}

/// The error page. After status 401, a browser prompts for the token as a password.
pub(crate) fn refusal(request: &Request, problem: Problem) -> Response {
    let mut text = String::new();
    put!(
        text,
        "<!doctype html>\n<html lang=\"en\"><meta charset=\"utf-8\"><title>Standfast</title>\n\
        <meta name=\"viewport\" content=\"width=device-width\">\n\
        <link rel=\"stylesheet\" href=\"/page/page.css\">\n\
        <header class=\"warn\"><h1>{}</h1></header>\n<main><p>{}</p></main>\n",
        problem.error,
        match problem.status {
            401 =>
                "Sign in with any user name and the token from the api_read_token file as the password.",
            _ => problem.hint.as_deref().unwrap_or_default(),
        }
    );
    let mut response = html(problem.status, text);
    // The page's script has its own prompt for a token.
    let bearer = request.head.get(b"authorization").is_some_and(|it| it.starts_with(b"Bearer "));
    if problem.status == 401 {
        let scheme = if bearer { "Bearer" } else { "Basic realm=\"Standfast\", charset=\"UTF-8\"" };
        response.headers.push(("www-authenticate", scheme.to_owned()));
    }
    response
}

/// A static file of the page.
pub(crate) fn file(name: &str) -> Result<Response, Problem> {
    let (kind, text) = match name {
        "page.css" => ("text/css; charset=utf-8", include_str!("../page/page.css")),
        "page.js" => ("text/javascript; charset=utf-8", include_str!("../page/page.js")),
        "icon.svg" => ("image/svg+xml", include_str!("../page/icon.svg")),
        _ => return Err(Problem::new(404, format!("the page has no file {name}"))),
    };
    let mut response = Response::new(200, kind, Rc::new(text.as_bytes().to_vec()));
    response.headers.push(("x-content-type-options", "nosniff".to_owned()));
    Ok(response)
}
