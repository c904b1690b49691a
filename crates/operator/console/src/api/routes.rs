//! The API's paths, with their required access level and handlers.

use std::borrow::Cow;
use std::rc::Rc;

use control::api::{Reply, Request as Common, ServerRequest};
use control::balancing::ALL;
use control::daemon::{Configuration, Daemon, Done, Event, Found, History, Upgrade, Verdict};
use control::overrides::Target;
use control::proxy::{NameMatches, ProxyReply, ProxyRequest};
use control::server_commands::{GroupServers, NodeServers, Verb};
use control::snapshot::Instance;
use control::supervisor::SupervisorRequest;
use serde::{Deserialize, Serialize};
use sorting::Arrange as _;

use crate::access::{self, Client, Right};
use crate::api::events::{Filter, Follower};
use crate::api::tail::Tail;
use crate::api::{handover, health, metrics, status_page, tail};
use crate::daemon::{BALANCER, ROLES, unexpected};
use crate::group::{drain_relay, peers, servers};
use crate::overview::recent;
use crate::request::{JSON, Problem, Request, Response};
use crate::state::Console;
use crate::{history, overview};

/// The handler of a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Endpoint {
    Health,
    Status,
    PrivateStatus,
    Instances,
    Instance,
    Handover,
    Reclaim,
    Explain,
    History,
    Events,
    Requests,
    RecentRequests,
    Timeline,
    Journal,
    Configuration,
    Reload,
    Upgrade,
    Servers,
    GroupServers,
    ServerCommand(Verb),
    Exchange,
    Forward,
    RetryIpvs,
    Log,
    SetLog,
    Metrics,
    Description,
    Node,
    Nodes,
    Page,
    PageFile,
}

/// A method and a path; `{name}` matches any segment.
struct Route(&'static str, &'static str, Right, Endpoint);

const ROUTES: &[Route] = &[
    Route("GET", "/v1/health", Right::Health, Endpoint::Health),
    Route("GET", "/v1/status", Right::Read, Endpoint::Status),
    Route("GET", "/v1/status/private", Right::Root, Endpoint::PrivateStatus),
    Route("GET", "/v1/instances", Right::Read, Endpoint::Instances),
    Route("GET", "/v1/instances/{name}", Right::Read, Endpoint::Instance),
    Route("POST", "/v1/instances/{name}/handover", Right::Change, Endpoint::Handover),
    Route("POST", "/v1/instances/{name}/reclaim", Right::Change, Endpoint::Reclaim),
    Route("GET", "/v1/explain", Right::Read, Endpoint::Explain),
    Route("GET", "/v1/history", Right::Read, Endpoint::History),
    Route("GET", "/v1/events", Right::Read, Endpoint::Events),
    Route("GET", "/v1/requests", Right::Traffic, Endpoint::Requests),
    Route("GET", "/v1/requests/recent", Right::Node, Endpoint::RecentRequests),
    Route("GET", "/v1/timeline", Right::Read, Endpoint::Timeline),
    Route("GET", "/v1/journal", Right::Node, Endpoint::Journal),
    Route("GET", "/v1/configuration", Right::Root, Endpoint::Configuration),
    Route("POST", "/v1/reload", Right::Change, Endpoint::Reload),
    Route("POST", "/v1/upgrade", Right::Change, Endpoint::Upgrade),
    Route("GET", "/v1/servers", Right::List, Endpoint::Servers),
    Route("GET", "/v1/group/servers", Right::List, Endpoint::GroupServers),
    Route("POST", "/v1/group/exchange", Right::Group, Endpoint::Exchange),
    Route("POST", "/v1/group/forward", Right::Group, Endpoint::Forward),
    Route("POST", "/v1/servers/drain", Right::Override, Endpoint::ServerCommand(Verb::Drain)),
    Route("POST", "/v1/servers/disable", Right::Override, Endpoint::ServerCommand(Verb::Disable)),
    Route("POST", "/v1/servers/enable", Right::Override, Endpoint::ServerCommand(Verb::Enable)),
    Route("POST", "/v1/servers/weight", Right::Override, Endpoint::ServerCommand(Verb::Weight)),
    Route("POST", "/v1/ipvs/retry", Right::Change, Endpoint::RetryIpvs),
    Route("GET", "/v1/log", Right::Read, Endpoint::Log),
    Route("PUT", "/v1/log", Right::Change, Endpoint::SetLog),
    Route("GET", "/metrics", Right::Read, Endpoint::Metrics),
    Route("GET", "/v1/openapi.json", Right::Read, Endpoint::Description),
    Route("GET", "/v1/node", Right::Node, Endpoint::Node),
    Route("GET", "/v1/nodes", Right::Read, Endpoint::Nodes),
    Route("GET", "/", Right::Read, Endpoint::Page),
    Route("GET", "/page/{name}", Right::Health, Endpoint::PageFile),
];

/// The OpenAPI description.
const DESCRIPTION: &str = include_str!("../../../../../docs/openapi.json");

impl Route {
    /// If the path matches this route, its `{name}` segment, if any.
    fn named<'p>(&self, path: &'p [Cow<'_, str>]) -> Option<Option<&'p str>> {
        let mut named = None;
        let mut parts = self.1.split('/').skip(1);
        for part in path {
            match parts.next()? {
                "{name}" => named = Some(&**part),
                wanted if wanted == part => {}
                _ => return None,
            }
        }
        parts.next().is_none().then_some(named)
    }
}

/// The result of handling a request.
pub(crate) enum Outcome {
    Response(Response),
    /// A stream of events, until the client disconnects.
    Follow(Follower),
    /// A stream of the proxies' requests, until the client disconnects.
    Tail(Box<Tail>),
}

/// Handles a request, and turns an error into a response.
pub(crate) async fn handle(console: &Rc<Console>, client: Client, request: &Request) -> Outcome {
    dispatch(console, client, request).await.unwrap_or_else(|problem| {
        let is_page = request.head.path() == b"/";
        Outcome::Response(if is_page {
            status_page::refusal(request, problem)
        } else {
            problem.into()
        })
    })
}

/// The route of a request, and the `{name}` segment of its path.
fn route<'p>(
    method: &[u8],
    path: &'p [Cow<'_, str>],
) -> Result<(&'static Route, &'p str), Problem> {
    // HEAD is GET without the body.
    let method = if method == b"HEAD" { b"GET" } else { method };
    let matching = || ROUTES.iter().filter_map(|route| Some((route, route.named(path)?)));
    if let Some((route, name)) = matching().find(|(route, _)| route.0.as_bytes() == method) {
        return Ok((route, name.unwrap_or_default()));
    }
    let methods: Vec<&str> = matching().map(|(route, _)| route.0).collect();
    if methods.is_empty() {
        return Err(Problem::new(404, format!("there is no /{}", path.join("/")))
            .hint("/v1/openapi.json lists every path"));
    }
    let methods = methods.join(", ");
    let hint = format!("use {methods}");
    let problem = Problem::new(405, "method not allowed for this path").hint(hint);
    Err(Problem { allow: Some(methods), ..problem })
}

async fn dispatch(
    console: &Rc<Console>,
    client: Client,
    request: &Request,
) -> Result<Outcome, Problem> {
    let path = request.path();
    let (&Route(_, _, needed, endpoint), name) = route(request.head.method(), &path)?;
    access::check(needed, client, &request.head, &console.tokens.borrow())?;
    let link = &console.link;
    let response = match endpoint {
        Endpoint::Health => {
            let [instance] = request.parameters(["instance"])?;
            let tokens = console.tokens.borrow().clone();
            let shows_problems = access::right(client, &request.head, &tokens)? >= Right::Read;
            let problems = match instance {
                Some(name) => health::of_instance((*link.routers().await?).as_ref(), &name),
                None => health::of_node(&link.status().await?.status),
            };
            health::response(problems, shows_problems)
        }
        Endpoint::Status => {
            let [] = request.parameters([])?;
            link.status().await?.response()
        }
        Endpoint::PrivateStatus => {
            let [] = request.parameters([])?;
            Response::json(200, &link.private_status().await?)
        }
        Endpoint::Instances => {
            let [] = request.parameters([])?;
            let cached = link.status().await?;
            let instances = cached.status.failover.as_ref().map_or(&[][..], |all| &all.instances);
            Response::json(200, &Instances { instances })
        }
        Endpoint::Instance => {
            let [] = request.parameters([])?;
            let cached = link.status().await?;
            match cached.status.find(name) {
                Ok(Found::Instance(found)) => Response::json(200, found),
                Ok(_) => return Err(Problem::new(404, format!("{name} is not a vrrp_instance"))),
                Err(reason) => return Err(Problem::new(404, reason)),
            }
        }
        Endpoint::Handover => {
            let [] = request.parameters([])?;
            handover::hand_over(console, name, request).await?
        }
        Endpoint::Reclaim => {
            let [] = request.parameters([])?;
            let Empty {} = request.json()?;
            done(handover::reclaim(console, name, &request.by).await?)
        }
        Endpoint::Explain => {
            let [name] = request.parameters(["name"])?;
            let name = name.ok_or_else(|| {
                Problem::new(400, "the parameter `name` is missing").hint(
                    "name a vrrp_instance, a virtual or real server, or a frontend, backend or \
                         server of the proxy",
                )
            })?;
            let cached = link.status().await?;
            match cached.status.find(&name) {
                Ok(found) => Response::json(200, &found),
                Err(reason) => {
                    let named = NameMatches::find(&cached.status.proxies, &name);
                    let mut named = named.ok_or_else(|| Problem::new(404, reason))?;
                    let right = access::right(client, &request.head, &console.tokens.borrow())?;
                    let query = named.recent_query(&name, overrides::now());
                    named.set_recent(&name, recent::of_group(console, &query, right).await);
                    Response::json(200, &named)
                }
            }
        }
        Endpoint::History => {
            let [name] = request.parameters(["name"])?;
            Response::json(200, &stored_of(console, name.as_deref()).await?)
        }
        Endpoint::Events => {
            let [name, after] = request.parameters(["name", "after"])?;
            let last_event_id = request.head.get(b"last-event-id").map(String::from_utf8_lossy);
            let after = last_event_id.map(Cow::into_owned).or(after);
            let filter = filter(console, name.as_deref()).await?;
            return Follower::new(console, client, filter, after.as_deref()).map(Outcome::Follow);
        }
        Endpoint::Requests => {
            let choice = tail::choice(request)?;
            let tokens = console.tokens.borrow().clone();
            if choice.may_reveal_secrets()
                && access::right(client, &request.head, &tokens)? < Right::Change
            {
                let reason = "`values`, `condition` and a `path` with parameters can reveal secrets that clients send";
                return Err(Problem::new(403, reason).hint("use sudo, or the token from api_token"));
            }
            return Ok(Outcome::Tail(Box::new(Tail::new(console, client, choice).await?)));
        }
        Endpoint::RecentRequests => {
            let right = access::right(client, &request.head, &console.tokens.borrow())?;
            Response::json(200, &recent::respond(console, client, right, request).await?)
        }
        Endpoint::Timeline => {
            let (neighbours, node_client) =
                (&console.overview.neighbours, console.node_client.borrow().clone());
            Response::json(200, &history::timeline(link, neighbours, &node_client, request).await?)
        }
        Endpoint::Journal => {
            let excerpt = history::excerpt(link, history::wanted(request)?).await?;
            Response::json(200, &excerpt)
        }
        Endpoint::Configuration => {
            let [] = request.parameters([])?;
            let mut configuration: Configuration =
                link.supervisor(SupervisorRequest::Configuration).await?;
            let replies = link.query_proxies(&ProxyRequest::Configuration).await.into_iter();
            configuration.proxies.extend(replies.filter_map(|(reply, _)| match reply {
                Some(ProxyReply::Configuration(it)) => Some(it),
                _ => None,
            }));
            Response::json(200, &configuration)
        }
        Endpoint::Reload => {
            let [] = request.parameters([])?;
            let Reload { dry_run } = request.json()?;
            let by = request.by.clone();
            let mut verdict: Verdict =
                link.supervisor(SupervisorRequest::Reload { dry_run, by }).await?;
            if access::right(client, &request.head, &console.tokens.borrow())? < Right::Root {
                verdict.withhold();
            }
            Response::json(if verdict.refused.is_some() { 422 } else { 200 }, &verdict)
        }
        Endpoint::Upgrade => {
            let [] = request.parameters([])?;
            let Empty {} = request.json()?;
            let upgrade: Upgrade = match handover::upgrade_refusal(console).await {
                Some(refusal) => refusal,
                None => link.supervisor(SupervisorRequest::Upgrade).await?,
            };
            Response::json(if upgrade.refused.is_some() { 422 } else { 200 }, &upgrade)
        }
        Endpoint::Servers => Response::json(200, &all_servers(console, request).await?),
        Endpoint::GroupServers => {
            Response::json(200, &GroupServers { nodes: servers::list(console, request).await? })
        }
        Endpoint::ServerCommand(verb) => servers::run(console, verb, request).await?,
        Endpoint::Exchange => {
            let [] = request.parameters([])?;
            Response::json(200, &peers::respond(console, request.json()?).await)
        }
        Endpoint::Forward => {
            let [] = request.parameters([])?;
            Response::json(200, &drain_relay::respond(console, request.json()?).await?)
        }
        Endpoint::RetryIpvs => {
            let [] = request.parameters([])?;
            let Empty {} = request.json()?;
            done(link.command(BALANCER, &ServerRequest::Retry, &request.by).await?)
        }
        Endpoint::Log => {
            let [] = request.parameters([])?;
            let daemon: Daemon = link.supervisor(SupervisorRequest::Daemon).await?;
            Response::json(200, &Log { detail: daemon.log_detail })
        }
        Endpoint::SetLog => {
            let [] = request.parameters([])?;
            let Log { detail } = request.json()?;
            if detail > 2 {
                return Err(Problem::new(400, "`detail` must be 0, 1 or 2"));
            }
            let daemon: Daemon = link.supervisor(SupervisorRequest::Detail { detail }).await?;
            Response::json(200, &Log { detail: daemon.log_detail })
        }
        Endpoint::Metrics => {
            let [] = request.parameters([])?;
            let deadline = tokio::time::Instant::now() + metrics::TIMEOUT;
            let cached = link.status().await?;
            let nodes = overview::nodes_without_history(console, &cached.status);
            let nodes = tokio::time::timeout_at(deadline, nodes).await.unwrap_or_default();
            let text = metrics::text(&cached.status, &nodes);
            Response::new(200, metrics::CONTENT_TYPE, Rc::new(text.into_bytes()))
        }
        Endpoint::Description => {
            let [] = request.parameters([])?;
            Response::new(200, JSON, Rc::new(DESCRIPTION.as_bytes().to_vec()))
        }
        Endpoint::Node => {
            let [] = request.parameters([])?;
            overview::node(console).await?
        }
        Endpoint::Nodes => {
            let [] = request.parameters([])?;
            let cached = link.status().await?;
            Response::json(200, &overview::nodes(console, &cached.status).await)
        }
        Endpoint::Page => {
            let tokens = console.tokens.borrow().clone();
            let may_change = access::right(client, &request.head, &tokens)? >= Right::Change;
            status_page::page(console, request, may_change).await?
        }
        Endpoint::PageFile => status_page::file(name)?,
    };
    Ok(Outcome::Response(response))
}

/// A request body without fields.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Empty {}

#[derive(Serialize)]
struct Instances<'a> {
    instances: &'a [Instance],
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Reload {
    #[serde(default)]
    dry_run: bool,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Log {
    detail: u8,
}

/// This node's IPVS state, and the servers of all nodes.
#[derive(Serialize)]
struct AllServers {
    #[serde(flatten)]
    balancing: Option<Box<control::Balancing>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    nodes: Vec<NodeServers>,
}

fn done(message: String) -> Response {
    Response::json(200, &Done { message })
}

/// `GET /v1/servers`. With `virtual_server` it has only IPVS.
async fn all_servers(console: &Rc<Console>, request: &Request) -> Result<AllServers, Problem> {
    let [name] = request.parameters(["virtual_server"])?;
    let nodes = if name.is_none() { servers::list(console, request).await? } else { Vec::new() };
    let balancing = async {
        let all =
            Target::RealServer { virtual_server: ALL.to_owned(), real_server: ALL.to_owned() };
        request.scope.check(&all)?;
        let virtual_server = name.filter(|name| name != ALL);
        if let Some(name) = &virtual_server {
            servers::find_real_servers(console, name, ALL).await?;
        }
        match console.link.role(BALANCER, &ServerRequest::Servers { virtual_server }).await? {
            Reply::Balancing(balancing) => Ok(balancing),
            other => Err(unexpected(&other)),
        }
    };
    let has_servers = nodes.iter().any(|node| !node.servers.is_empty());
    match balancing.await {
        Ok(balancing) => Ok(AllServers { balancing: Some(balancing), nodes }),
        Err(Problem { status: 403 | 404, .. }) if has_servers => {
            Ok(AllServers { balancing: None, nodes })
        }
        Err(problem) => Err(problem),
    }
}

/// The filter for the events of a name.
async fn filter(console: &Console, name: Option<&str>) -> Result<Filter, Problem> {
    let Some(name) = name else { return Ok(Filter::default()) };
    let cached = console.link.status().await?;
    let filter = Filter::of(name, cached.status.balancing.as_ref());
    let groups = cached.status.failover.iter().flat_map(|snapshot| &snapshot.groups);
    let backends = cached.status.proxies.iter().flat_map(|proxy| &proxy.backends);
    let is_known = filter.has_servers()
        || backends.into_iter().any(|it| {
            let server = name.strip_prefix(&format!("{}/", it.name)).unwrap_or(name);
            it.name == name || it.servers.iter().any(|s| s.name == server)
        })
        || groups.into_iter().any(|group| group.name == name)
        || cached.status.find(name).is_ok();
    // A removed server may still have stored events.
    if !is_known && !stored(console).await?.iter().any(|event| filter.matches(&event.record)) {
        let reason = cached.status.find(name).err().unwrap_or_default();
        return Err(Problem::new(404, reason));
    }
    Ok(filter)
}

async fn stored_of(console: &Console, name: Option<&str>) -> Result<History, Problem> {
    let filter = filter(console, name).await?;
    let mut events = stored(console).await?;
    events.retain(|event| filter.matches(&event.record));
    Ok(History { events })
}

/// The stored events of all roles, oldest first.
async fn stored(console: &Console) -> Result<Vec<Event>, Problem> {
    let mut events = Vec::new();
    for role in ROLES {
        let Some(mut connection) = console.link.roles.connect(role).await? else { continue };
        match connection.request(&Common::History { subject: None }).await? {
            Reply::Records(records) => {
                let of_role = |record| Event { role: role.to_owned(), record };
                events.extend(records.into_iter().map(of_role));
            }
            other => return Err(unexpected(&other)),
        }
    }
    events.arrange_by_key(|event| event.record.time);
    Ok(events)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn find(method: &str, path: &str) -> Result<(Endpoint, String), Problem> {
        let path: Vec<Cow<'_, str>> = path.split('/').skip(1).map(Cow::from).collect();
        route(method.as_bytes(), &path).map(|(route, name)| (route.3, name.to_owned()))
    }

    #[test]
    fn path_selects_endpoint_and_name() {
        let named = |endpoint, name: &str| (endpoint, name.to_owned());
        assert_eq!(find("GET", "/v1/status").unwrap(), named(Endpoint::Status, ""));
        assert_eq!(find("HEAD", "/v1/status").unwrap(), named(Endpoint::Status, ""));
        assert_eq!(find("GET", "/v1/instances/A").unwrap(), named(Endpoint::Instance, "A"));
        let handover = find("POST", "/v1/instances/A/handover").unwrap();
        assert_eq!(handover, named(Endpoint::Handover, "A"));
        for path in ["/v1", "/v1/status/", "/v2/status", "/v1/instances/A/sing"] {
            assert_eq!(find("GET", path).unwrap_err().status, 404, "{path}");
        }
        let problem = find("DELETE", "/v1/log").unwrap_err();
        assert_eq!((problem.status, problem.allow.as_deref()), (405, Some("GET, PUT")));
    }

    #[test]
    fn openapi_description_lists_exactly_these_routes() {
        let text: serde_json::Value = serde_json::from_str(DESCRIPTION).unwrap();
        let mut described = Vec::new();
        for (path, methods) in text["paths"].as_object().unwrap() {
            for (method, about) in methods.as_object().unwrap() {
                let right = about["x-right"].as_str().unwrap();
                described.push(format!("{} {path} {right}", method.to_uppercase()));
            }
        }
        let mut routes: Vec<_> = ROUTES
            .iter()
            .map(|Route(method, path, right, _)| {
                format!("{method} {path} {}", format!("{right:?}").to_lowercase())
            })
            .collect();
        described.sort_unstable();
        routes.sort_unstable();
        assert_eq!(described, routes);
    }
}
