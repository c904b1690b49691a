//! Recent failed and slow requests of all nodes, by cause, server and path.

use control::recent::{Group, Kind, Report};

use super::html::{Encoded, put};
use super::{PageParams, View};

/// The number of groups that are shown by default.
const SHOWN: usize = 5;

pub(super) fn write(out: &mut String, view: &View<'_>) {
    let report @ Report { summary, .. } = view.recent;
    if !report.has_records() {
        return;
    }
    put!(
        out,
        "<section id=\"recent\">\n<header><h2>Failed and slow requests</h2>\
        <p>{} failed, {} slow since <time>{}</time></p></header>\n",
        summary.failed,
        summary.slow,
        view.clock(report.since)
    );
    let is_found = |group: &&Group| {
        let (route, cause) = (group.cause.route(), group.cause.describe());
        view.params.matches(group.paths.iter().map(|it| &*it.path).chain([&*route, &*cause]))
    };
    let found: Vec<_> = summary.groups.iter().filter(is_found).collect();
    let shown = if view.params.all { found.len() } else { SHOWN.min(found.len()) };
    found[..shown].iter().for_each(|it| group(out, view, it));
    if shown < found.len() {
        put!(
            out,
            "<p class=\"more\"><a href=\"{}\">Show {} more</a></p>\n",
            PageParams { all: true, ..view.params.clone() }.address(),
            found.len() - shown
        );
    }
    let mut notes = report.gaps(&|time| view.clock(time));
    if let count @ 1.. = summary.beyond(usize::MAX) {
        notes.insert(0, format!("{count} requests had other causes or servers"));
    }
    if !notes.is_empty() {
        put!(out, "<p class=\"more\">{}.</p>\n", notes.join(". "));
    }
    out.push_str("</section>\n");
}

fn group(out: &mut String, view: &View<'_>, group: &Group) {
    let Group { cause, tally, paths, examples, .. } = group;
    let (route, text) = (cause.route(), cause.describe());
    put!(
        out,
        "<details id=\"q-{}\" class=\"{}\"><summary><span class=\"name\"><b>{}</b> <small>{}</small></span>\
        <b class=\"count\">{}</b></summary>\n<p><small>{} to {}, waited up to {}",
        Encoded(&format!("{route} {text}")),
        if cause.kind == Kind::Slow { "warn" } else { "bad" },
        route,
        text,
        tally.count,
        view.clock(tally.first),
        view.clock(tally.last),
        control::span(tally.longest_wait_ms as f64 / 1000.0)
    );
    if view.recent.nodes.len() > 1 {
        put!(out, "; {}", group.by_node());
    }
    out.push_str("</small></p>\n");
    if !paths.is_empty() {
        out.push_str("<table class=\"sum\">\n");
        for it in paths {
            put!(out, "<tr><th>{}</th><td>{}</td></tr>\n", it.path, it.count);
        }
        if let count @ 1.. = group.other_paths() {
            put!(out, "<tr class=\"other\"><th>other paths</th><td>{}</td></tr>\n", count);
        }
        out.push_str("</table>\n");
    }
    if let Some(example) = examples.first() {
        let client = example.client.map_or("a unix socket".to_owned(), |it| it.ip().to_string());
        let request = example.method.as_ref().zip(example.path.as_ref());
        put!(
            out,
            "<p><small>Example: {} from {} at {}</small></p>\n",
            request.map_or("a connection".to_owned(), |(method, path)| format!("{method} {path}")),
            client,
            view.clock(example.time)
        );
    }
    if !view.may_change {
        out.push_str("<p><small>Enter the api_token to see paths and clients.</small></p>\n");
    }
    out.push_str("</details>\n");
}
