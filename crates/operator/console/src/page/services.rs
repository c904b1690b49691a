//! Frontends, backends and virtual servers in a common layout, each with its servers.

use std::borrow::Cow;

use control::balancing::{Health, Override, RealServer, VirtualServer};
use control::overrides::{Effect, Target};
use control::proxy::ProxyStatus;
use control::{Timestamp, proxy};
use sorting::Arrange as _;

use super::html::{Id, Short, Span, put};
use super::{PageParams, View};
use crate::problems;
use crate::server_name::plain;

/// With more services than this, the healthy ones are folded.
const FOLD_THRESHOLD: usize = 24;
/// With more frontends than this, those that are open are folded.
const FRONTENDS: usize = 6;
/// Number of servers per service that are shown by default, and the maximum number of squares.
const SERVERS: usize = 48;
/// Maximum number of servers on the page. The search finds the others.
const MAX_SERVERS: usize = 500;

/// A backend or a virtual server.
struct Service<'a> {
    /// The name as in commands and logs.
    name: &'a str,
    /// `backend`, `virtual server`
    kind: &'static str,
    /// Why it is down.
    down: Option<&'a str>,
    /// Open connections or sessions.
    open: u64,
    servers: Vec<Server<'a>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Condition {
    Up,
    /// Drained or disabled on purpose.
    OutOfService,
    Unknown,
    Down,
}

struct Server<'a> {
    name: &'a str,
    address: String,
    condition: Condition,
    /// The state's name.
    word: String,
    since: Option<Timestamp>,
    /// Why it is not up; empty if its overrides explain that.
    cause: Cow<'a, str>,
    /// It was drained or put into maintenance at run time, and not by an override.
    is_withdrawn: bool,
    weight: u64,
    open: u64,
    /// Whether it belongs to IPVS.
    is_real: bool,
    overrides: Option<&'a Effect>,
}

impl<'a> Service<'a> {
    fn of_virtual(server: &'a VirtualServer, view: &View<'a>) -> Self {
        let of_real = |real: &'a RealServer| {
            let overrides = real.order.and_then(|_| {
                let (virtual_server, real_server) = (server.name.clone(), real.name.clone());
                view.ipvs_overrides.get(&Target::RealServer { virtual_server, real_server })
            });
            Server::of_real(real, overrides)
        };
        let servers: Vec<_> = server.real_servers.iter().map(of_real).collect();
        let cause = if server.cause.is_empty() { "too few servers are up" } else { &server.cause };
        Self {
            name: &server.name,
            kind: match server.protocol.as_str() {
                "udp" => "virtual server, UDP",
                "sctp" => "virtual server, SCTP",
                _ => "virtual server",
            },
            down: (server.state == Health::Down).then_some(cause),
            open: servers.iter().map(|server| server.open).sum(),
            servers,
        }
    }

    fn of_backend(of: &ProxyStatus, backend: &'a proxy::Backend, now: Timestamp) -> Self {
        let servers = backend.servers.iter().map(|server| Server::of_proxy(server, now)).collect();
        Self {
            name: &backend.name,
            kind: if of.stopping { "backend of a proxy that is stopping" } else { "backend" },
            down: (backend.state == "DOWN").then_some("no server is up"),
            open: backend.sessions.into(),
            servers,
        }
    }

    fn count(&self, condition: Condition) -> usize {
        self.servers.iter().filter(|server| server.condition == condition).count()
    }

    fn overridden(&self) -> usize {
        self.servers.iter().filter(|server| server.overrides.is_some()).count()
    }

    fn withdrawn(&self) -> usize {
        self.servers.iter().filter(|server| server.is_withdrawn).count()
    }

    fn is_found(&self, params: &PageParams) -> bool {
        params.matches([self.name, &plain(self.name)])
    }

    fn is_healthy(&self) -> bool {
        self.down.is_none() && self.count(Condition::Down) == 0
    }
}

impl<'a> Server<'a> {
    fn of_real(server: &'a RealServer, overrides: Option<&'a Effect>) -> Self {
        let (condition, word) = match (server.order, server.state) {
            (Some(Override::Drain { finished: true, .. }), _) => {
                (Condition::OutOfService, "DRAINED")
            }
            (Some(Override::Drain { .. }), _) => (Condition::OutOfService, "DRAINING"),
            (Some(Override::Disable), _) => (Condition::OutOfService, "DISABLED"),
            (_, Health::Up) => (Condition::Up, "UP"),
            (_, Health::Unknown) => (Condition::Unknown, "UNKNOWN"),
            (_, Health::Down) => (Condition::Down, "DOWN"),
        };
        Self {
            name: &server.name,
            address: server.found_by.clone().unwrap_or_default(),
            condition,
            word: word.to_owned(),
            since: Some(server.ordered.unwrap_or(server.since)),
            // A passing check is not the reason why a server is out of service.
            cause: if server.state == Health::Up { "" } else { &server.cause }.into(),
            is_withdrawn: false,
            weight: server.weight.effective.into(),
            open: server.connections.active,
            is_real: true,
            overrides,
        }
    }

    fn of_proxy(server: &'a proxy::Server, now: Timestamp) -> Self {
        let condition = match server.state.split(' ').next().unwrap_or_default() {
            "DOWN" => Condition::Down,
            "MAINT" | "DRAIN" | "NOLB" => Condition::OutOfService,
            _ => Condition::Up,
        };
        let withdrawal = problems::withdrawal(server);
        let check = if condition == Condition::Down { &server.check } else { "" };
        Self {
            name: &server.name,
            address: server.address.clone(),
            condition,
            word: server.state.clone(),
            since: Some(server.since(now)),
            is_withdrawn: withdrawal.is_some(),
            cause: withdrawal.map_or(check.into(), Cow::from),
            weight: server.weight.into(),
            open: server.sessions.into(),
            is_real: false,
            overrides: Some(&server.overrides).filter(|it| !it.is_empty()),
        }
    }

    fn is_found(&self, params: &PageParams) -> bool {
        params.matches([self.name, &self.address, &plain(self.name)])
    }
}

pub(super) fn write(out: &mut String, view: &View<'_>) {
    let status = view.status;
    let mut services = Vec::new();
    for proxy in &status.proxies {
        services.extend(proxy.backends.iter().map(|it| Service::of_backend(proxy, it, view.now)));
    }
    let virtual_servers = status.balancing.iter().flat_map(|balancing| &balancing.virtual_servers);
    services.extend(virtual_servers.map(|it| Service::of_virtual(it, view)));
    if services.is_empty() && status.proxies.is_empty() {
        return;
    }
    let servers: usize = services.iter().map(|service| service.servers.len()).sum();
    put!(
        out,
        "<section id=\"services\">\n<header><h2>Services <small>on {}</small></h2>\
        <form role=\"search\"><label for=\"q\" class=\"hidden\">Search</label>\
        <input id=\"q\" name=\"q\" type=\"search\" placeholder=\"Search {} servers\" value=\"{}\" autocomplete=\"off\"></form></header>\n",
        view.here(),
        servers,
        view.params.search
    );
    status.proxies.iter().for_each(|proxy| frontends(out, view, proxy));
    let shows_all = services.len() <= FOLD_THRESHOLD || view.params.all;
    let is_searching = !view.params.search.is_empty();
    let wanted = |service: &&Service<'_>| match is_searching {
        true => {
            service.is_found(&view.params)
                || service.servers.iter().any(|server| server.is_found(&view.params))
        }
        false => {
            shows_all || !service.is_healthy() || service.overridden() + service.withdrawn() > 0
        }
    };
    let shown: Vec<_> = services.iter().filter(wanted).collect();
    if !shown.is_empty() {
        out.push_str(
            "<p class=\"labels\" aria-hidden=\"true\"><span></span><span></span><span>servers up</span><span>open</span></p>\n",
        );
    }
    let mut left = MAX_SERVERS;
    for service in &shown {
        self::service(out, view, service, shown.len() == 1, &mut left);
    }
    let folded = services.len() - shown.len();
    if is_searching {
        let all = PageParams { search: String::new(), ..view.params.clone() };
        let what = if shown.is_empty() { "No matches." } else { "" };
        put!(
            out,
            "<p class=\"more\">{} <a href=\"{}#services\">Clear the search</a></p>\n",
            what,
            all.address()
        );
    } else if folded > 0 {
        let all = PageParams { all: true, ..view.params.clone() };
        let more = if shown.is_empty() { "" } else { "more " };
        put!(
            out,
            "<p class=\"more\">{} {}are healthy. <a href=\"{}#services\">Show all</a></p>\n",
            folded,
            more,
            all.address()
        );
    }
    out.push_str("</section>\n");
}

fn frontends(out: &mut String, view: &View<'_>, proxy: &ProxyStatus) {
    let is_wanted = |it: &&proxy::Frontend| match view.params.search.is_empty() {
        true => proxy.frontends.len() <= FRONTENDS || view.params.all || it.state != "OPEN",
        false => view.params.matches([it.name.as_str()]),
    };
    let shown: Vec<_> = proxy.frontends.iter().filter(is_wanted).collect();
    out.push_str("<ul class=\"frontends\">\n");
    for frontend in &shown {
        let class = if frontend.state == "OPEN" { "" } else { "bad" };
        put!(
            out,
            "<li class=\"{}\"><b>{}</b> {}, {} session{}</li>\n",
            class,
            frontend.name,
            frontend.state.to_lowercase(),
            frontend.sessions,
            if frontend.sessions == 1 { "" } else { "s" }
        );
    }
    let folded = proxy.frontends.len() - shown.len();
    if folded > 0 && view.params.search.is_empty() {
        let all = PageParams { all: true, ..view.params.clone() };
        let more = if shown.is_empty() { "" } else { "more " };
        put!(
            out,
            "<li><a href=\"{}#services\">{} {}frontends are open</a></li>\n",
            all.address(),
            folded,
            more
        );
    }
    out.push_str("</ul>\n");
}

fn service(
    out: &mut String,
    view: &View<'_>,
    service: &Service<'_>,
    is_only: bool,
    left: &mut usize,
) {
    let up = service.count(Condition::Up);
    let class = match (service.down, service.is_healthy()) {
        (Some(_), _) => "bad",
        (None, false) => "warn",
        (None, true) => "",
    };
    let is_searching = !view.params.search.is_empty();
    let count = |count, what| if count == 0 { String::new() } else { format!(", {count} {what}") };
    // Search results are expanded, unless several services match by name.
    let is_open = is_searching && (is_only || !service.is_found(&view.params));
    put!(
        out,
        "<details id=\"{}-{}\" class=\"{}\"{}><summary><span class=\"name\"><b>{}</b> <small>{}{}</small></span>",
        // A different id makes it a new element; otherwise one that the user has collapsed would stay collapsed.
        if is_open { "f" } else { "s" },
        Id(service.name),
        class,
        if is_open { " open" } else { "" },
        plain(service.name),
        service.kind,
        count(service.overridden(), "overridden") + &count(service.withdrawn(), "taken out")
    );
    squares(out, service);
    put!(
        out,
        "<span class=\"up\">{}/{}<span class=\"hidden\"> servers up</span></span>\
        <span class=\"open\">{}<span class=\"hidden\"> open connections</span></span></summary>\n",
        up,
        service.servers.len(),
        Short(service.open as f64)
    );
    if let Some(cause) = service.down {
        put!(out, "<p class=\"bad\">{}</p>", cause);
    }
    servers(out, view, service, left);
    out.push_str("</details>\n");
}

/// A square for each server, or a bar for many.
fn squares(out: &mut String, service: &Service<'_>) {
    let all = service.servers.len();
    if all > SERVERS {
        let share = |condition| service.count(condition) as f64 / all as f64 * 100.0;
        // One failed server among thousands must be visible.
        let minimum = if service.count(Condition::Down) > 0 { 4.0 } else { 0.0 };
        let (up, down) = (share(Condition::Up), share(Condition::Down).max(minimum));
        put!(
            out,
            "<svg class=\"servers\" height=\"12\" aria-hidden=\"true\"><rect class=\"resting\" width=\"100%\" y=\"4\" height=\"4\"/>\
            <rect class=\"up\" width=\"{}%\" y=\"4\" height=\"4\"/><rect class=\"down\" x=\"{}%\" width=\"{}%\" height=\"12\"/></svg>",
            format_args!("{up:.2}"),
            format_args!("{:.2}", 100.0 - down),
            format_args!("{down:.2}")
        );
        return;
    }
    out.push_str("<svg class=\"servers\" height=\"12\" aria-hidden=\"true\">");
    // A few squares have a fixed size; many share the width.
    let (unit, pitch) = if all > 8 { ("%", 100.0 / all as f64) } else { ("", 8.0) };
    for (index, server) in service.servers.iter().enumerate() {
        let (class, y, height) = match server.condition {
            Condition::Up => ("up", 4, 4),
            Condition::OutOfService | Condition::Unknown => ("resting", 4, 4),
            Condition::Down => ("down", 0, 12),
        };
        put!(
            out,
            "<rect class=\"{}\" x=\"{}{}\" width=\"{}{}\" y=\"{}\" height=\"{}\"/>",
            class,
            format_args!("{:.1}", index as f64 * pitch),
            unit,
            format_args!("{:.1}", pitch * 0.75),
            unit,
            y,
            height
        );
    }
    out.push_str("</svg>");
}

fn servers(out: &mut String, view: &View<'_>, service: &Service<'_>, left: &mut usize) {
    let is_searching = !view.params.search.is_empty();
    let shows_all = service.servers.len() <= SERVERS;
    let is_found = service.is_found(&view.params);
    let wanted = |server: &&Server<'_>| match is_searching {
        true => is_found || server.is_found(&view.params),
        false => shows_all || server.condition != Condition::Up || server.overrides.is_some(),
    };
    let mut shown: Vec<_> = service.servers.iter().filter(wanted).collect();
    shown.arrange_by_key(|server| std::cmp::Reverse(server.condition as u8));
    shown.truncate(*left);
    *left -= shown.len();
    if !shown.is_empty() {
        out.push_str(
            "<table><thead><tr><th>Server</th><th>State</th><th>Since</th><th>Weight</th><th>Open</th></tr></thead>\n<tbody>",
        );
        shown.iter().for_each(|server| self::server(out, view, service, server));
        out.push_str("</tbody></table>\n");
    }
    let folded = service.servers.len() - shown.len();
    let all = PageParams { search: plain(service.name), ..view.params.clone() };
    if folded > 0 && all.search == view.params.search {
        put!(out, "<p class=\"more\">{} more: use the search to find them.</p>\n", folded);
    } else if folded > 0 {
        put!(
            out,
            "<p class=\"more\">{} more. <a href=\"{}#services\">Show them</a></p>\n",
            folded,
            all.address()
        );
    }
}

fn server(out: &mut String, view: &View<'_>, service: &Service<'_>, server: &Server<'_>) {
    let class = match server.condition {
        Condition::Up => "up",
        Condition::OutOfService | Condition::Unknown => "resting",
        Condition::Down => "down",
    };
    put!(
        out,
        "<tr class=\"{}\"><th>{} <small>{}</small>",
        class,
        plain(server.name),
        server.address
    );
    if server.condition != Condition::Up && !server.cause.is_empty() {
        put!(out, "<p>{}</p>", server.cause);
    }
    for record in server.overrides.iter().flat_map(|it| it.state.iter().chain(&it.weight)) {
        let (time, text) = (view.clock(record.at), record.describe(view.now));
        put!(out, "<p class=\"override\"><time>{}</time> {}</p>", time, text);
    }
    put!(out, "</th><td><b>{}</b></td><td>", server.word);
    if let Some(since) = server.since {
        put!(
            out,
            "<time title=\"since {}\">{}</time>",
            view.clock(since),
            Span(since.until(view.now))
        );
    }
    put!(out, "</td><td>{}</td><td>{}</td>", server.weight, Short(server.open as f64));
    if view.may_change {
        button(out, service, server);
    }
    out.push_str("</tr>\n");
}

/// Opens [`DIALOG`].
fn button(out: &mut String, service: &Service<'_>, server: &Server<'_>) {
    let verb = if server.condition == Condition::OutOfService { "enable" } else { "drain" };
    put!(out, "<td><button type=\"button\" data-verb=\"{}\"", verb);
    if server.is_real {
        let label = plain(&format!("{} of {}", server.name, service.name));
        put!(
            out,
            " data-virtual=\"{}\" data-real=\"{}\" data-label=\"{}\"",
            service.name,
            server.name,
            label
        );
    } else {
        put!(out, " data-server=\"{}/{}\"", service.name, server.name);
    }
    out.push_str(">Change</button></td>");
}

/// The form for a server command.
pub(super) const DIALOG: &str = "<dialog id=\"command\"><form method=\"dialog\"><h2></h2>\
    <label>Action <select name=\"verb\">\
    <option value=\"drain\">Drain: no new clients</option>\
    <option value=\"disable\">Disable: no traffic</option>\
    <option value=\"weight\">Set the weight</option>\
    <option value=\"enable\">Enable: end all overrides</option></select></label>\
    <label>Weight <input name=\"weight\" type=\"number\" min=\"0\" placeholder=\"as configured\"></label>\
    <label>Minutes <input name=\"minutes\" type=\"number\" min=\"1\" placeholder=\"no limit\"></label>\
    <label>Nodes <select name=\"nodes\"><option value=\"all\">All nodes</option>\
    <option value=\"local\">This node only</option></select></label>\
    <button value=\"yes\">OK</button> <button value=\"\" formnovalidate>Cancel</button></form></dialog>\n";
