//! The statistics page: one self-contained HTML document. It works without its script.

use std::borrow::Cow;
use std::fmt::Write as _;
use std::io;
use std::sync::atomic::Ordering::Relaxed;

use haproxy_cfg::model::proxy::Stats;
use proxy_core::state::{Generation, ProxyState};
use sorting::Arrange as _;
use tokio::task::coop::consume_budget;

use super::column::{B, COLUMNS, F, counted_modules};
use super::condition::{Condition, Tally};
use super::info::{RELEASED, uptime};
use super::object::{Kind, Object, Selection, objects_of};
use super::report::ReportWriter;
use super::value::Value;
use super::{MAX_SCOPE, UriOptions, unescape};
use crate::admin::server_command::ServerCommand;
use crate::running::node;

const STYLE: &str = include_str!("page.css");
const SCRIPT: &str = include_str!("page.js");

/// A page with more proxies folds those without a problem into one line each.
const MAX_UNFOLDED: usize = 10;
/// The most proxies with a problem that the overview names.
const MAX_NAMED: usize = 12;

/// Displays text with HTML escaping.
struct Html<'a>(&'a str);

impl std::fmt::Display for Html<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.chars().try_for_each(|c| match c {
            '<' => f.write_str("&lt;"),
            '>' => f.write_str("&gt;"),
            '&' => f.write_str("&amp;"),
            '"' => f.write_str("&quot;"),
            '\'' => f.write_str("&#39;"),
            c => f.write_char(c),
        })
    }
}

/// A proxy, with the conditions of all its objects, even those that the view hides.
struct Section<'a> {
    proxy: &'a ProxyState,
    /// The conditions of each [`Kind`] of objects.
    tallies: [Tally; 4],
    worst: Condition,
    /// The HTML id: the name, unless this is a frontend and a backend has the same name.
    id: String,
}

impl<'a> Section<'a> {
    fn new(generation: &'a Generation, proxy: &'a ProxyState) -> Self {
        let (mut tallies, mut worst) = ([Tally::default(); 4], Condition::Up);
        for object in objects_of(generation, proxy, &Selection::default()) {
            let condition = Condition::of(&object);
            tallies[object.kind as usize].count(condition);
            worst = worst.max(condition);
        }
        let name = &proxy.config.name;
        let is_taken = !proxy.config.kind.is_backend() && generation.backend(name).is_some();
        let id = format!("{name}{}", if is_taken { "/Frontend" } else { "" });
        Self { proxy, tallies, worst, id }
    }
}

/// Writes the page. Writing to a string cannot fail, so the results of `write!` are ignored.
pub(super) async fn write(
    out: &mut ReportWriter,
    generation: &Generation,
    settings: &Stats,
    options: &UriOptions,
    selection: &Selection,
    admin: bool,
) -> io::Result<()> {
    proxy_io::clock::tick();
    let mut sections = Vec::new();
    for proxy in generation.proxies.iter().filter(|it| selection.has_proxy(it)) {
        sections.push(Section::new(generation, proxy));
        consume_budget().await;
    }
    top(&mut out.text, generation, settings, options);
    overview(&mut out.text, &sections, &options.scope);
    filter(&mut out.text, &settings.uri, options);
    links(&mut out.text, settings, options);
    out.text.push_str("</header>\n");
    let here = format!("{}{}", settings.uri, options.suffix());
    if let Some((class, text)) = options.outcome.message(sections.iter().map(|it| it.proxy)) {
        let _ = writeln!(
            out.text,
            "<p class=\"outcome {class}\" role=\"status\">{} <a href=\"{}\">Dismiss</a></p>",
            Html(&text),
            Html(&here)
        );
    }
    out.text.push_str("<main>\n");
    sections.retain(|it| !selection.problems || it.worst.is_problem());
    for section @ Section { proxy, worst, .. } in &sections {
        let objects = || objects_of(generation, proxy, selection);
        let has_form = admin && objects().any(|object| object.kind == Kind::Server);
        let is_open =
            sections.len() <= MAX_UNFOLDED || worst.is_problem() || options.outcome.is_for(proxy);
        headline(&mut out.text, generation, section, is_open);
        if options.outcome.is_for(proxy) {
            // Without the script, this returns the reader to the section. A fragment would end automatic refreshes.
            out.text.push_str("<noscript><div tabindex=\"-1\" autofocus></div></noscript>");
        }
        if has_form {
            let target = Html(&here);
            let _ =
                write!(out.text, "<form method=\"post\" action=\"{target}\" autocomplete=\"off\">");
        }
        start_table(&mut out.text);
        for object in objects() {
            row(&mut out.text, &object, settings, has_form);
            out.flush_if_full().await?;
        }
        end_section(&mut out.text, &proxy.config.name, has_form);
    }
    if sections.is_empty() {
        out.text.push_str("<p>No proxy to show.</p>\n");
    }
    let _ = writeln!(out.text, "</main><script>{SCRIPT}</script></body></html>");
    Ok(())
}

/// Writes the head and the process. Monitoring tools (such as Zabbix's template) search for the title,
/// `HAProxy version …,` and the uptime, so these are in HAProxy's format.
fn top(out: &mut String, generation: &Generation, settings: &Stats, options: &UriOptions) {
    let name = settings.node.clone().unwrap_or_default();
    // Without an icon of its own, a browser requests /favicon.ico after each refresh. That is outside `stats uri`, so
    // it goes to a backend, and counts as a 503 where there is no server.
    let _ = write!(
        out,
        "<!doctype html>\n<html lang=\"en\"><head><meta charset=\"utf-8\">\
         <meta name=\"viewport\" content=\"width=device-width\"><link rel=\"icon\" href=\"data:,\">\
         <title>Statistics Report for HAProxy{}{}</title>\n<style>{STYLE}",
        if name.is_empty() { "" } else { " on " },
        Html(&name),
    );
    // On a narrow screen, each number follows its heading. The name, state and check need no heading.
    out.push_str("@media (max-width: 1199px) {");
    for (index, (heading, _)) in COLUMN_HEADINGS.iter().enumerate().skip(2) {
        let _ = write!(out, "td:nth-child({})::before {{ content: \"{heading} \" }}", index + 2);
    }
    let refresh = settings.refresh.filter(|_| !options.no_refresh);
    let _ = write!(
        out,
        "}}</style></head>\n<body data-uri=\"{}\" data-refresh=\"{}\"><header><h1>Statistics{}{}</h1>",
        Html(&settings.uri),
        refresh.map(|it| it.as_secs().to_string()).unwrap_or_default(),
        if name.is_empty() { "" } else { " of " },
        Html(&name),
    );
    if let Some(description) = &settings.description {
        let _ = write!(out, "<p>{}</p>", Html(description));
    }
    process(out, generation, settings);
}

fn process(out: &mut String, generation: &Generation, settings: &Stats) {
    let process = &generation.process;
    out.push_str("<dl>");
    let mut field = |name: &str, value: &str| {
        let _ = write!(out, "<div><dt>{name}</dt><dd>{}</dd></div>", Html(value));
    };
    if !settings.hide_version {
        let version = generation.config.global.version.with_standfast_version();
        field("Program", &format!("HAProxy version {version}, released {RELEASED}"));
    }
    field("Node", &node(&generation.config.global));
    field("Process", &std::process::id().to_string());
    // Datadog looks for these words.
    field("Time", &format!("uptime = {}", uptime(proxy_io::clock::start().elapsed().as_secs())));
    let (now, maxconn) = (process.connections.load(Relaxed), process.maxconn.load(Relaxed));
    field("Connections", &format!("{now} of {maxconn}"));
    field("New connections", &format!("{}/s", process.connection_rate.read()));
    field("Requests", &process.requests.load(Relaxed).to_string());
    // Netdata looks for these words.
    field("Processor", &format!("idle = {} %", process.activity.idle()));
    if process.stop_requested.load(Relaxed) {
        field("State", "stopping");
    }
    out.push_str("</dl>");
}

/// Names the proxies that have a problem, the worst first, and counts all objects by condition.
fn overview(out: &mut String, sections: &[Section<'_>], scope: &str) {
    let mut problems: Vec<_> = sections.iter().filter(|it| it.worst.is_problem()).collect();
    problems.arrange_by_key(|it| std::cmp::Reverse(it.worst));
    let worst = problems.first().map_or(Condition::Up, |it| it.worst);
    let _ = write!(out, "<div class=\"overview {}\"><p>", worst.class());
    let _ = match problems.len() {
        0 if sections.is_empty() => write!(out, "No proxies"),
        0 => write!(out, "<b>No problems</b>"),
        1 => write!(out, "<b>1 proxy has a problem</b>"),
        count => write!(out, "<b>{count} proxies have a problem</b>"),
    };
    if !scope.is_empty() {
        let _ = write!(out, " among the names with “{}”", Html(scope));
    }
    for (index, Section { proxy, worst, id, .. }) in problems.iter().take(MAX_NAMED).enumerate() {
        let (class, id, name) = (worst.class(), Html(id), Html(&proxy.config.name));
        let separator = if index == 0 { ':' } else { ',' };
        let _ = write!(out, "{separator} <a class=\"{class}\" href=\"#{id}\">{name}</a>");
    }
    if problems.len() > MAX_NAMED {
        let _ = write!(out, " and {} more", problems.len() - MAX_NAMED);
    }
    out.push_str("</p><p class=\"totals\">");
    for kind in [Kind::Frontend, Kind::Backend, Kind::Server] {
        let mut all = Tally::default();
        sections.iter().for_each(|it| all += it.tallies[kind as usize]);
        if all.total() > 0 {
            let _ = write!(out, "<span>{}s: {}</span>", kind.word(), counts(all));
        }
    }
    out.push_str("</p></div>");
}

/// `2 up, 1 down`, in HTML.
fn counts(tally: Tally) -> String {
    let count = |(condition, count): (Condition, usize)| {
        let text =
            format!("{} {}", grouped(count as u64), condition.words()).replace(' ', "\u{a0}");
        match condition.is_problem() {
            true => format!("<b class=\"{}\">{text}</b>", condition.class()),
            false => text,
        }
    };
    tally.counts().map(count).collect::<Vec<_>>().join(", ")
}

/// The form of the name filter.
fn filter(out: &mut String, uri: &str, options: &UriOptions) {
    // A form replaces the query of its target, so that of a URI such as `/haproxy?stats` must be among its fields.
    let (path, query) = uri.split_once('?').unwrap_or((uri, ""));
    let _ = write!(out, "<form class=\"filter\" role=\"search\" action=\"{}\">", Html(path));
    for field in
        query.split('&').filter(|it| !it.is_empty()).chain(options.flags().map(|it| -> &str { it }))
    {
        let (name, value) = field.split_once('=').unwrap_or((field, ""));
        let [name, value] = [name, value].map(|it| unescape(it.as_bytes()));
        let (name, value) = (Html(&name), Html(&value));
        let _ = write!(out, "<input type=\"hidden\" name=\"{name}\" value=\"{value}\">");
    }
    let _ = write!(
        out,
        "<input type=\"search\" name=\"scope\" value=\"{}\" maxlength=\"{MAX_SCOPE}\" \
         placeholder=\"Frontend or backend\" aria-label=\"Part of a name\"><button>Filter</button></form>",
        Html(&options.scope)
    );
}

fn links(out: &mut String, settings: &Stats, options: &UriOptions) {
    out.push_str("<nav>");
    let mut link = |text: &str, format: &str, change: fn(&mut UriOptions)| {
        let mut other = options.clone();
        change(&mut other);
        let (uri, suffix) = (Html(&settings.uri), other.suffix());
        let _ = write!(out, "<a href=\"{uri}{format}{suffix}\">{text}</a>");
    };
    if !options.scope.is_empty() {
        link("Clear filter", "", |it| it.scope.clear());
    }
    let text = if options.problems { "Show all proxies" } else { "Problems only" };
    link(text, "", |it| it.problems = !it.problems);
    let text = if options.up { "Show all servers" } else { "Hide servers that are down" };
    link(text, "", |it| it.up = !it.up);
    link("Refresh now", "", |_| {});
    if settings.refresh.is_some() {
        let text = if options.no_refresh { "Enable auto-refresh" } else { "Disable auto-refresh" };
        link(text, "", |it| it.no_refresh = !it.no_refresh);
    }
    link("CSV", ";csv", |_| {});
    link("JSON", ";json", |_| {});
    out.push_str("</nav>");
}

const COLUMN_HEADINGS: [(&str, &str); 15] = [
    ("State", "current state and its duration"),
    ("Last check", "result of the last health check"),
    ("Weight", "for a backend: the sum over its servers in use"),
    ("Sessions", "current and peak"),
    ("Limit", "session limit"),
    ("Per second", "current and peak rate of new sessions"),
    ("Total", "sessions since the start"),
    ("Queue", "current and peak"),
    ("In", "bytes from clients"),
    ("Out", "bytes to clients"),
    ("Denied", "requests and responses denied by rules"),
    ("Errors", "requests, connections to servers, responses"),
    ("Retries", "retries, and redispatches to another server"),
    ("Response time", "average time to the start and to the end of the response"),
    ("Down", "number of outages and total downtime"),
];

/// Starts a section with the line that remains when it is folded.
fn headline(out: &mut String, generation: &Generation, section: &Section<'_>, is_open: bool) {
    let Section { proxy, tallies, id, .. } = section;
    let open = if is_open { " open data-open" } else { "" };
    let (id, name) = (Html(id), Html(&proxy.config.name));
    let _ = write!(out, "<details id=\"{id}\"{open}><summary><h2>{name}");
    let sides = Selection { kinds: F | B, ..Selection::default() };
    let sides: Vec<_> = objects_of(generation, proxy, &sides).collect();
    if let Some(side) = sides.iter().max_by_key(|it| Condition::of(it)) {
        let _ = write!(out, " <b class=\"{}\">{}</b>", Condition::of(side).class(), side.status());
    }
    let servers = counts(tallies[Kind::Server as usize]);
    let _ = write!(out, "</h2><span class=\"servers\">{servers}</span>");
    if let Some(Object { counters, .. }) = sides.first() {
        let sessions = grouped(counters.sessions.load(Relaxed).into());
        let rate = grouped(counters.session_rate.read().into());
        let _ = write!(out, "<span class=\"load\">Sessions: {sessions} open, {rate}/s</span>");
    }
    out.push_str("</summary>");
    if let Some(description) = &proxy.config.description {
        let _ = write!(out, "<p>{}</p>", Html(description));
    }
}

fn start_table(out: &mut String) {
    out.push_str("<div class=\"wide\"><table><thead><tr><th scope=\"col\">Name</th>");
    for (head, description) in COLUMN_HEADINGS {
        let _ = write!(out, "<th scope=\"col\" title=\"{description}\">{head}</th>");
    }
    out.push_str("</tr></thead><tbody>\n");
}

fn end_section(out: &mut String, name: &str, has_form: bool) {
    let name = Html(name);
    out.push_str("</tbody></table></div>");
    if has_form {
        out.push_str(
            "<p class=\"orders\"><label class=\"all\" hidden><input type=\"checkbox\"> Select all</label>\
             <select name=\"action\" aria-label=\"Action for the selected servers\" required>\
             <option value=\"\">Choose an action</option>",
        );
        for (word, _, text) in ServerCommand::FORM {
            let _ = write!(out, "<option value=\"{word}\">{text}</option>");
        }
        // Identify the backend by name: after a reload its id may belong to another backend.
        let _ = write!(
            out,
            "</select><input type=\"hidden\" name=\"b\" value=\"{name}\">\
             <input type=\"hidden\" name=\"details\"><button type=\"submit\">Apply</button></p></form>"
        );
    }
    out.push_str("</details>\n");
}

/// An object's value in the named column.
fn value_of(object: &Object<'_>, name: &str) -> Value {
    let column = COLUMNS.iter().find(|column| column.name == name);
    column.map_or(Value::None, |column| column.value(object))
}

fn row(out: &mut String, object: &Object<'_>, settings: &Stats, has_form: bool) {
    let cell = |name: &str| value_of(object, name);
    let number = |name: &str| match cell(name) {
        Value::Number(number) => u64::try_from(number).ok(),
        _ => None,
    };
    let plain = |name: &str| number(name).map_or(String::new(), grouped);
    let pair = |a: &str, b: &str| match (number(a), number(b)) {
        (None, None) => String::new(),
        (a, b) => {
            let word = |number: Option<u64>| number.map_or("–".to_owned(), grouped);
            format!("{}\u{a0}/ {}", word(a), word(b))
        }
    };
    let seconds =
        |name: &str| number(name).map(|number| duration(u32::try_from(number).unwrap_or(u32::MAX)));
    let label = match object.kind {
        Kind::Frontend => Cow::Borrowed("Frontend"),
        Kind::Backend => Cow::Borrowed("Backend"),
        Kind::Server | Kind::Listener => object.name(),
    };
    let _ = write!(
        out,
        "<tr class=\"{} {}\"><th scope=\"row\">",
        object.kind.word().to_ascii_lowercase(),
        Condition::of(object).class()
    );
    if has_form && object.kind == Kind::Server {
        let name = Html(&label);
        let _ = write!(
            out,
            "<label><input type=\"checkbox\" name=\"s\" value=\"{name}\"> {name}</label>"
        );
    } else {
        let _ = write!(out, "{}", Html(&label));
    }
    if object.server.is_some_and(|server| server.config.backup) {
        out.push_str(" <small>backup</small>");
    }
    if settings.legends {
        legend(out, object);
    }
    let changed = seconds("lastchg").map(|time| format!(" {time}")).unwrap_or_default();
    let _ = write!(out, "</th><td class=\"state\">{}{changed}</td>", Html(object.status()));
    let check = match (cell("check_status"), number("check_duration")) {
        (Value::Text(status), Some(millis)) => {
            format!("{status} in {millis} ms {}", cell("last_chk"))
        }
        (Value::Text(status), None) => status,
        _ => String::new(),
    };
    let overrides = object.overrides().describe(proxy_core::state::events::now());
    let separator = if overrides.is_empty() || check.is_empty() { "" } else { "; " };
    let _ =
        write!(out, "<td class=\"text\">{}{separator}{}", Html(&overrides), Html(check.trim_end()));
    if settings.modules {
        modules(out, object);
    }
    out.push_str("</td>");
    let mut text = |text: &str| {
        let _ = write!(out, "<td>{}</td>", Html(text));
    };
    let servers = match object.kind {
        Kind::Backend => {
            format!(
                "{} ({}\u{a0}active, {}\u{a0}backup)",
                plain("weight"),
                plain("act"),
                plain("bck")
            )
        }
        _ => plain("weight"),
    };
    text(&servers);
    text(&pair("scur", "smax"));
    text(&plain("slim"));
    text(&pair("rate", "rate_max"));
    text(&plain("stot"));
    text(&pair("qcur", "qmax"));
    text(&number("bin").map(bytes).unwrap_or_default());
    text(&number("bout").map(bytes).unwrap_or_default());
    text(&pair("dreq", "dresp"));
    let errors = ["ereq", "econ", "eresp"].map(|name| number(name).map_or("–".to_owned(), grouped));
    text(&errors.join("\u{a0}/ "));
    text(&pair("wretr", "wredis"));
    let times = pair("rtime", "ttime");
    text(&if times.is_empty() { times } else { format!("{times}\u{a0}ms") });
    let down = match (number("chkdown"), seconds("downtime")) {
        (Some(times), Some(time)) => format!("{times}× {time}"),
        (None, Some(time)) => time,
        _ => String::new(),
    };
    text(&down);
    out.push_str("</tr>\n");
}

/// The line of `stats show-legends`, using configuration keywords.
fn legend(out: &mut String, object: &Object<'_>) {
    let own = match object.kind {
        Kind::Frontend | Kind::Backend => [("balance ", "algo"), ("id ", "iid")],
        Kind::Server | Kind::Listener => [("", "addr"), ("id ", "sid")],
    };
    let mut parts = Vec::new();
    for (word, name) in own.into_iter().chain([("cookie ", "cookie")]) {
        let value = value_of(object, name);
        if value != Value::None {
            parts.push(format!("{word}{value}"));
        }
    }
    let _ = write!(out, "<small>{}</small>", Html(&parts.join(", ")));
}

/// `stats show-modules`: TLS and HTTP counters, expanded by a click.
fn modules(out: &mut String, object: &Object<'_>) {
    out.push_str("<details><summary>Extra modules</summary>");
    for column in counted_modules() {
        if let Value::Number(number) = column.value(object) {
            let _ = write!(
                out,
                "<div title=\"{}\">{}: {number}</div>",
                Html(column.description),
                column.name
            );
        }
    }
    out.push_str("</details>");
}

/// `1 234 567`, with narrow spaces.
fn grouped(number: u64) -> String {
    let digits = number.to_string();
    let mut out = String::with_capacity(digits.len() + 4);
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            out.push('\u{202f}');
        }
        out.push(digit);
    }
    out
}

/// `1.5 MB`
fn bytes(number: u64) -> String {
    let units = ["B", "kB", "MB", "GB", "TB", "PB"];
    let mut value = number as f64;
    let mut unit = 0;
    while value >= 1000.0 && unit + 1 < units.len() {
        value /= 1000.0;
        unit += 1;
    }
    let digits = usize::from(unit > 0 && value < 100.0);
    format!("{value:.digits$}\u{a0}{}", units[unit])
}

/// The two largest units: `2d3h`, `4m10s`.
fn duration(seconds: u32) -> String {
    let parts = [(86400, 'd'), (3600, 'h'), (60, 'm'), (1, 's')];
    let first = parts.iter().position(|(length, _)| seconds >= *length).unwrap_or(3);
    let mut out = String::new();
    let mut rest = seconds;
    for (length, unit) in &parts[first..parts.len().min(first + 2)] {
        if rest / length > 0 || out.is_empty() {
            let _ = write!(out, "{}{unit}", rest / length);
        }
        rest %= length;
    }
    out
}
