//! Serves the status page and its static files.

use std::collections::BTreeMap;
use std::rc::Rc;

use control::Timestamp;
use control::api::{Reply, ServerRequest};
use control::daemon::Status;
use control::overrides::{Effect, Target};

use crate::daemon::BALANCER;
use crate::overview;
use crate::page::html::put;
use crate::page::{PageParams, View};
use crate::request::{Problem, Request, Response};
use crate::state::Console;

/// Allows scripts, styles and requests only from this server, and forbids embedding the page in a frame.
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
    connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'";

const HTML: &str = "text/html; charset=utf-8";

/// `GET /`.
pub(crate) async fn page(
    console: &Console,
    request: &Request,
    may_change: bool,
) -> Result<Response, Problem> {
    let [search, all, span] = request.known_parameters(["q", "all", "span"]);
    let cached = console.link.status().await?;
    let nodes = overview::nodes(console, &cached.status).await;
    let past = console.journal.entries(&console.link).await;
    let ipvs_overrides = ipvs_overrides(console, &cached.status).await;
    let window = span.as_ref().and_then(|span| span.parse().ok());
    let recent = overview::recent::for_page(console, window, may_change, &nodes.nodes).await;
    let now = Timestamp::now();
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
        "page.css" => ("text/css; charset=utf-8", include_str!("../../page/page.css")),
        "page.js" => ("text/javascript; charset=utf-8", include_str!("../../page/page.js")),
        "icon.svg" => ("image/svg+xml", include_str!("../../page/icon.svg")),
        _ => return Err(Problem::new(404, format!("the page has no file {name}"))),
    };
    let mut response = Response::new(200, kind, Rc::new(text.as_bytes().to_vec()));
    response.headers.push(("x-content-type-options", "nosniff".to_owned()));
    Ok(response)
}
