//! Virtual routers, with the nodes side by side. Expanding one explains its state.

use control::overview::{Node, Router};
use control::snapshot::{Instance, Item, State, Term};
use diagnose::text::drain;

use super::html::{Encoded, Id, Span, put};
use super::{PageParams, View};
use crate::nodes::Row;

/// With more routers than this, the healthy ones are folded.
const FOLD_THRESHOLD: usize = 12;

pub(super) fn write(out: &mut String, view: &View<'_>) {
    let nodes = &view.nodes.nodes;
    let rows = Row::all(nodes);
    if rows.is_empty() {
        return;
    }
    put!(
        out,
        "<section id=\"routers\" class=\"n{}\">\n<header><h2>Virtual routers</h2>",
        nodes.len().min(6)
    );
    for (index, node) in nodes.iter().enumerate() {
        self::node(out, node, index == 0);
    }
    out.push_str("</header>\n");
    let shows_all = rows.len() <= FOLD_THRESHOLD || view.params.all;
    let wanted = |row: &&Row<'_>| {
        if view.params.search.is_empty() {
            shows_all || !row.is_healthy()
        } else {
            view.params.matches([row.router.name.as_str(), &row.router.address])
        }
    };
    let shown: Vec<_> = rows.iter().filter(wanted).collect();
    for row in &shown {
        self::row(out, view, row);
    }
    let folded = rows.len() - shown.len();
    if folded > 0 && view.params.search.is_empty() {
        let all = PageParams { all: true, ..view.params.clone() };
        let more = if shown.is_empty() { "" } else { "more " };
        put!(
            out,
            "<p class=\"more\">{} {}are healthy. <a href=\"{}\">Show all</a></p>\n",
            folded,
            more,
            all.address()
        );
    }
    out.push_str("</section>\n");
}

fn node(out: &mut String, node: &Node, is_here: bool) {
    put!(out, "<p class=\"node\"><b>{}</b> ", node.name);
    match &node.silent {
        None if is_here => out.push_str("<small>this node</small>"),
        None if node.version.is_empty() => out.push_str("<small>from its adverts</small>"),
        None => put!(out, "<small>up {}</small>", Span(node.started.until(node.time))),
        Some(reason) => {
            put!(out, "<small class=\"silent\" title=\"{}\">unreachable</small>", reason);
        }
    }
    out.push_str("</p>");
}

fn row(out: &mut String, view: &View<'_>, row: &Row<'_>) {
    let router = row.router;
    put!(
        out,
        "<details id=\"r-{}\"><summary><span class=\"name\"><b>{}</b> <small>{}</small></span>",
        Id(&router.name),
        router.name,
        router.address
    );
    for (cell, node) in row.cells.iter().zip(&view.nodes.nodes) {
        self::cell(out, view, *cell, node);
    }
    out.push_str("</summary>\n");
    let here = row.cells.first().copied().flatten();
    let instances = view.status.failover.iter().flat_map(|snapshot| &snapshot.instances);
    if let Some(instance) = here.and_then(|here| instances.clone().find(|it| it.name == here.name))
    {
        explain(out, view, instance, row);
    } else {
        out.push_str("<p>Not configured on this node.</p>");
    }
    out.push_str("</details>\n");
}

fn cell(out: &mut String, view: &View<'_>, router: Option<&Router>, node: &Node) {
    let unknown = Router::default();
    let Some(router) = router.or(node.silent.as_ref().map(|_| &unknown)) else {
        out.push_str("<span class=\"cell\">–</span>");
        return;
    };
    let word = router.state.map_or("UNKNOWN", State::word);
    put!(
        out,
        "<span class=\"cell\"><span class=\"hidden\">{}: </span><b class=\"state {}\">{}</b> ",
        node.name,
        word.to_lowercase(),
        word
    );
    if router.since.micros > 0 {
        let span = Span(router.since.until(view.now));
        put!(out, "<time title=\"since {}\">{}</time>", view.clock(router.since), span);
    }
    if router.priority > 0 {
        put!(out, "<small>priority {}</small>", router.priority);
    }
    out.push_str("</span>");
}

/// Explains the state of an instance of this node.
fn explain(out: &mut String, view: &View<'_>, instance: &Instance, row: &Row<'_>) {
    out.push_str("<div class=\"why\">\n<div>");
    put!(
        out,
        "<p><b>{} is {}</b> since {}{}{}</p>\n",
        view.here(),
        instance.state,
        view.clock(instance.since),
        if instance.cause.is_empty() { "" } else { ": " },
        instance.cause
    );
    for text in &instance.faults {
        put!(out, "<p class=\"bad\">{}</p>", text);
    }
    for text in &instance.waiting_for {
        put!(out, "<p>Waiting for {}</p>", text);
    }
    out.push_str("<dl>");
    let master = match (&instance.master, instance.state) {
        (_, State::Master) => "this node".to_owned(),
        (Some(master), _) => master.address.to_string(),
        (None, State::Init | State::Fault) => diagnose::text::NOT_LISTENING.to_owned(),
        (None, _) => "no adverts received".to_owned(),
    };
    put!(out, "<dt>Master now</dt><dd>{}</dd>", master);
    let drains = instance.drain.iter().map(drain::progress);
    for text in drains.chain(instance.forwarding.iter().map(drain::forwarding)) {
        put!(out, "<dt>Drain</dt><dd>{}</dd>", text);
    }
    let items = instance.addresses.iter().chain(&instance.routes).chain(&instance.rules);
    let state = |item: &Item| match (item.set, instance.state) {
        (true, _) => " on this node",
        (false, State::Master) => " missing",
        (false, _) => "",
    };
    for (index, item) in items.enumerate() {
        let label = if index == 0 { "Addresses" } else { "" };
        let text = item.text.split(" scope ").next().unwrap_or_default();
        put!(out, "<dt>{}</dt><dd>{}<small>{}</small></dd>", label, text, state(item));
    }
    put!(
        out,
        "<dt>Adverts</dt><dd>VRID {} on {}, every {} s; master down after {} s without one</dd>",
        instance.vrid,
        instance.interface.as_deref().unwrap_or("unicast"),
        instance.master_interval,
        format_args!("{:.2}", instance.master_down)
    );
    out.push_str("</dl>");
    if view.may_change {
        action_button(out, instance);
    }
    out.push_str("</div>\n");
    sum(out, view, instance, row);
    out.push_str("</div>\n");
}

/// The priority as a sum.
fn sum(out: &mut String, view: &View<'_>, instance: &Instance, row: &Row<'_>) {
    let priority = &instance.priority;
    put!(
        out,
        "<table class=\"sum\"><caption>Priority on {}</caption>\n<tr><th>configured</th><td></td><td>{}</td></tr>\n",
        view.here(),
        priority.base
    );
    priority.terms.iter().for_each(|term| self::term(out, term));
    put!(
        out,
        "<tr class=\"total\"><th>effective</th><td></td><td>{}</td></tr>\n",
        priority.effective
    );
    for (cell, node) in row.cells.iter().zip(&view.nodes.nodes).skip(1) {
        if let Some(router) = cell.filter(|router| router.priority > 0) {
            put!(
                out,
                "<tr class=\"other\"><th>{}</th><td></td><td>{}</td></tr>\n",
                node.name,
                router.priority
            );
        }
    }
    out.push_str("</table>\n");
}

fn term(out: &mut String, term: &Term) {
    let adds = match (term.weight, term.adds) {
        (None, _) if term.state == "down" => "FAULT".to_owned(),
        (None, _) => "–".to_owned(),
        // It adds its weight while it is up, or subtracts it while it is down.
        (Some(weight), 0) if weight > 0 => format!("0 of +{weight}"),
        (Some(_), 0) => "±0".to_owned(),
        (Some(_), adds) if adds < 0 => format!("−{}", adds.unsigned_abs()),
        (Some(_), adds) => format!("+{adds}"),
    };
    put!(
        out,
        "<tr class=\"{}\"><th>{} {}</th><td>{}</td><td>{}</td></tr>\n",
        if term.state == "down" { "down" } else { "" },
        term.kind,
        term.name,
        term.state,
        adds
    );
}

fn action_button(out: &mut String, instance: &Instance) {
    let (action, text, question) = match (instance.handed_over, instance.state) {
        (true, State::Backup) if instance.settings.nopreempt => (
            "reclaim",
            "Rejoin the election",
            "has nopreempt: it rejoins the election, but the address stays on the current master",
        ),
        (true, _) => ("reclaim", "Rejoin the election", "may become MASTER on this node again"),
        (_, State::Master) => ("handover", "Hand over", "will move to another node"),
        _ => return,
    };
    put!(
        out,
        "<p><button type=\"button\" data-post=\"/v1/instances/{}/{}\" data-ask=\"{} {}.\">{}</button></p>",
        Encoded(&instance.name),
        action,
        instance.name,
        question,
        text
    );
}
