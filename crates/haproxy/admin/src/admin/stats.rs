//! Statistics: the page under `stats uri`, its `;csv` and other formats, and the Prometheus exporter. The runtime API
//! (`api`) shows the same objects.
//!
//! | file | what it holds |
//! |---|---|
//! | `column` | each column: the objects that have it, its source and its description |
//! | `object` | frontends, listeners, servers and backends |
//! | `view` | snapshots of pools and server health |
//! | `value` | the value of a cell |
//! | `info` | process statistics |
//! | `name_servers` | name server counters |
//! | `output` | CSV, typed lines, JSON |
//! | `file` | `stats-file` and `dump stats-file` |
//! | `condition` | which states are problems |
//! | `page` | the HTML page |
//! | `form` | its commands, and their outcome |
//! | `prometheus` | metrics |
//! | `report` | streams long responses |

mod column;
mod condition;
pub(crate) mod file;
mod form;
pub(crate) mod info;
pub(crate) mod name_servers;
pub(crate) mod object;
pub(crate) mod output;
mod page;
mod prometheus;
pub(crate) mod report;
mod value;
pub(crate) mod view;

use std::sync::Arc;

use haproxy_cfg::model::Proxy;
use haproxy_cfg::model::proxy::Stats;
use http::{Head, Version};
use proxy_core::state::Generation;
use proxy_core::state::control::{LocalBody, LocalResponse};

use self::form::Outcome;
use self::object::Selection;
use self::output::OutputFormat;
use self::report::Report;

pub(crate) use self::value::Value;

/// A locally generated response. The session adds `content-length`.
#[derive(Debug)]
pub(crate) struct Response {
    pub status: u16,
    /// Its headers, with lower-case names.
    pub headers: Vec<(&'static str, String)>,
    pub body: Body,
}

/// The body of a [`Response`].
#[derive(Debug)]
pub(crate) enum Body {
    /// An error page, or an empty body.
    Short(&'static str),
    /// A report that is generated while it is sent.
    Report(Box<Report>),
}

impl Response {
    fn new(status: u16, kind: &str, body: Body) -> Self {
        let headers =
            vec![("cache-control", "no-cache".to_owned()), ("content-type", kind.to_owned())];
        Self { status, headers, body }
    }

    fn with(mut self, name: &'static str, value: String) -> Self {
        self.headers.push((name, value));
        self
    }
}

impl From<Response> for LocalResponse {
    fn from(response: Response) -> Self {
        let mut head = Head::default();
        head.begin_response(
            response.status,
            http::reason(response.status).as_bytes(),
            Version::Http11,
        );
        for (name, value) in &response.headers {
            head.add(name.as_bytes(), value.as_bytes());
        }
        let body = match response.body {
            Body::Short(text) => LocalBody::Short(text),
            Body::Report(report) => LocalBody::Report(report),
        };
        Self { head, body }
    }
}

/// Responds to an authorized request for `stats uri`. `body` is the POST body, if it is complete. `admin` is whether a
/// `stats admin` condition matches.
pub(crate) fn respond(
    generation: &Generation,
    proxy: &Arc<Proxy>,
    head: &Head,
    body: Option<&[u8]>,
    admin: bool,
) -> Option<Response> {
    let settings = proxy.stats.as_ref()?;
    let target = String::from_utf8_lossy(head.path_and_query()).into_owned();
    let options = UriOptions::parse(target.strip_prefix(&settings.uri).unwrap_or_default());
    if head.method() == b"POST" {
        // Guard against CSRF: a browser submits any site's forms with its user's address and password.
        let is_allowed = admin && !http::url::is_cross_site(head);
        let outcome = match body {
            _ if !is_allowed => Outcome::of("DENY"),
            Some(form) => form::execute(generation, &scope(settings, proxy), form),
            // A truncated form is not executed: `s=web1` may be a prefix of `s=web10`.
            None => Outcome::of("EXCD"),
        };
        let location = format!("{}{}{}", settings.uri, outcome.suffix(), options.suffix());
        return Some(Response::new(303, "text/plain", Body::Short("")).with("location", location));
    }
    if options.schema {
        return Some(Response::new(
            200,
            "application/json",
            Body::Report(Box::new(Report::Schema)),
        ));
    }
    let selection = Selection {
        up: options.up,
        no_maintenance: options.no_maintenance,
        show_legends: settings.legends,
        proxies: scope(settings, proxy),
        name_part: options.scope.to_ascii_lowercase(),
        problems: options.problems,
        ..Selection::default()
    };
    let refresh = settings.refresh.filter(|_| !options.no_refresh);
    let (kind, report) = match options.form {
        Some(OutputFormat::Json) => {
            ("application/json", Report::Objects(selection, OutputFormat::Json))
        }
        Some(form) => ("text/plain", Report::Objects(selection, form)),
        None => ("text/html", Report::Page { proxy: Arc::clone(proxy), options, selection, admin }),
    };
    let mut response = Response::new(200, kind, Body::Report(Box::new(report)));
    if let Some(refresh) = refresh {
        response = response.with("refresh", refresh.as_secs().to_string());
    }
    Some(response)
}

/// Responds to a scrape of `use-service prometheus-exporter`.
pub(crate) fn prometheus(head: &Head) -> Response {
    match prometheus::Query::parse(head.query().unwrap_or_default()) {
        Some(query) => Response::new(
            200,
            "text/plain; version=0.0.4",
            Body::Report(Box::new(Report::Metrics(query))),
        ),
        None => {
            let page = "<html><body><h1>400 Bad request</h1>\n\
                        Your browser sent an invalid request.\n</body></html>\n";
            Response::new(400, "text/html", Body::Short(page))
        }
    }
}

/// `stats scope`: names of proxies; empty: all.
fn scope(settings: &Stats, proxy: &Proxy) -> Vec<String> {
    let name = |name: &String| if name == "." { proxy.name.to_string() } else { name.clone() };
    settings.scope.iter().map(name).collect()
}

/// The longest name filter, in characters. Every link repeats it.
const MAX_SCOPE: usize = 200;

/// What follows `stats uri`: `;csv`, `;up`, `;norefresh`, `;st=DONE`, `;scope=be`, also `?scope=be`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct UriOptions {
    form: Option<OutputFormat>,
    /// `;json-schema`: the schema of `;json`.
    schema: bool,
    up: bool,
    no_maintenance: bool,
    no_refresh: bool,
    /// `;problems`: only the proxies that have one. HAProxy lacks this option.
    problems: bool,
    /// A part of the names to show.
    scope: String,
    /// The outcome of the previous command.
    outcome: Outcome,
}

impl UriOptions {
    fn parse(suffix: &str) -> Self {
        let mut options = Self::default();
        for word in suffix.split([';', '?', '&']) {
            // Tools add a slash to the URL that they are given.
            let word = word.trim_end_matches('/');
            match word.split_once('=').unwrap_or((word, "")) {
                (form, _) if form.starts_with("csv") => options.form = Some(OutputFormat::Plain),
                ("typed", _) => options.form = Some(OutputFormat::Typed),
                ("json", _) => options.form = Some(OutputFormat::Json),
                ("json-schema", _) => options.schema = true,
                ("up", _) => options.up = true,
                ("no-maint", _) => options.no_maintenance = true,
                ("norefresh", _) => options.no_refresh = true,
                ("problems", _) => options.problems = true,
                ("scope", scope) => {
                    options.scope =
                        unescape(scope.as_bytes()).trim().chars().take(MAX_SCOPE).collect();
                }
                (name, value) => options.outcome.parse_option(name, value),
            }
        }
        options
    }

    /// The options without a value that select this view.
    fn flags(&self) -> impl Iterator<Item = &'static str> {
        let all = [
            (self.up, "up"),
            (self.no_maintenance, "no-maint"),
            (self.no_refresh, "norefresh"),
            (self.problems, "problems"),
        ];
        all.into_iter().filter_map(|(is_set, word)| is_set.then_some(word))
    }

    /// The URI suffix that selects the same view, for links.
    fn suffix(&self) -> String {
        let mut suffix: String = self.flags().flat_map(|word| [";", word]).collect();
        if !self.scope.is_empty() {
            suffix.extend([";scope=", &escape(&self.scope)]);
        }
        suffix
    }
}

/// Encodes the value of a URI option. The characters of proxy names stay as they are.
fn escape(value: &str) -> String {
    let encode = |byte: u8| match byte.is_ascii_alphanumeric() || b"-_.:".contains(&byte) {
        true => char::from(byte).to_string(),
        false => format!("%{byte:02X}"),
    };
    value.bytes().map(encode).collect()
}

/// Decodes `+` and `%xx` in a form value.
fn unescape(value: &[u8]) -> String {
    let mut out = Vec::with_capacity(value.len());
    let mut rest = value;
    while let [first, tail @ ..] = rest {
        let digits = tail.get(..2).and_then(|digits| std::str::from_utf8(digits).ok());
        let byte = digits.and_then(|digits| u8::from_str_radix(digits, 16).ok());
        rest = tail;
        match (first, byte) {
            (b'%', Some(byte)) => {
                out.push(byte);
                rest = &tail[2..];
            }
            (b'+', _) => out.push(b' '),
            (byte, _) => out.push(*byte),
        }
    }
    String::from_utf8_lossy(&out).into_owned()
}

#[cfg(test)]
mod tests;
