//! The group's traffic: graphs of the last minutes, and the nodes and services that it flows through.

use std::fmt::Write as _;

use control::Timestamp;
use control::overview::{Node, Rates, Traffic};

use super::html::{Rate, Short, Span, put};
use super::{PageParams, View};
use crate::server_name::plain;
use crate::traffic;

/// The number of services that are listed.
const SERVICES: usize = 3;

/// The group's rates at one time.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Sample {
    pub(crate) time: Timestamp,
    pub(crate) rates: Rates,
}

struct Graph {
    title: &'static str,
    /// What is counted per second; empty for events.
    unit: &'static str,
    read: fn(&Rates) -> f64,
    /// Whether anything above zero is bad.
    is_bad: bool,
}

pub(super) fn write(out: &mut String, view: &View<'_>) {
    let nodes = &view.nodes.nodes;
    let any = |has: fn(&Traffic) -> bool| nodes.iter().flat_map(|it| &it.traffic).any(has);
    let (proxy, ipvs) = (any(|it| it.proxy), any(|it| it.ipvs));
    if !proxy && !ipvs {
        return;
    }
    let current = traffic::of_group(nodes);
    let scope = match nodes.iter().filter(|it| it.traffic.is_some()).collect::<Vec<_>>()[..] {
        [only] => only.name.clone(),
        ref all => format!("{} nodes", all.len()),
    };
    let (class, period) = match (&current, view.samples) {
        (None, _) => ("measuring", ", measuring…".to_owned()),
        (_, [first, .., last]) => ("", format!(", last {}", Span(first.time.until(last.time)))),
        _ => ("", String::new()),
    };
    put!(
        out,
        "<section id=\"traffic\" class=\"{}\">\n<header><h2>Traffic</h2><p>{}{}</p></header>\n<div>\n",
        class,
        scope,
        period
    );
    let graph = |title, unit, read| Graph { title, unit, read, is_bad: false };
    let graphs = [
        (proxy, graph("Requests", "", |it| it.requests)),
        (proxy, Graph { is_bad: true, ..graph("Failed requests", "", |it| it.errors) }),
        (ipvs, graph("New connections", "", |it| it.connections)),
        (true, graph("Data", "B", |it| it.bytes)),
    ];
    for (_, graph) in graphs.iter().filter(|(is_wanted, _)| *is_wanted) {
        figure(out, graph, current.as_ref(), view.samples);
    }
    out.push_str("</div>\n");
    flows(out, view, current.as_ref());
    out.push_str("</section>\n");
}

fn figure(out: &mut String, graph: &Graph, current: Option<&Rates>, samples: &[Sample]) {
    let Graph { title, unit, read, is_bad } = *graph;
    let peak = samples.iter().map(|it| read(&it.rates)).fold(0.0, f64::max);
    let class = if is_bad && peak > 0.0 { "bad" } else { "" };
    put!(out, "<figure class=\"{}\"><figcaption>{} <b>", class, title);
    match current.map(|rates| Rate(read(rates), unit).parts()) {
        Some((number, unit)) => put!(out, "{}<small>{}</small>", number, unit),
        None => out.push('–'),
    }
    out.push_str(
        "</b></figcaption><svg viewBox=\"0 0 300 40\" preserveAspectRatio=\"none\" aria-hidden=\"true\">",
    );
    curve(out, samples, |rates| read(rates) / peak.max(f64::MIN_POSITIVE));
    out.push_str("</svg><small>");
    if peak > 0.0 {
        put!(out, "peak {}", Rate(peak, unit));
    }
    out.push_str("</small></figure>\n");
}

/// Draws values from 0 to 1, and leaves a gap where nothing was measured.
fn curve(out: &mut String, samples: &[Sample], height: impl Fn(&Rates) -> f64) {
    let [first, .., last] = samples else { return };
    let length = first.time.until(last.time).max(1.0);
    let x = |sample: &Sample| first.time.until(sample.time) / length * 300.0;
    for run in samples.chunk_by(|a, b| a.time.until(b.time) <= traffic::MAX_INTERVAL) {
        let [start, .., end] = run else { continue };
        let mut line = String::new();
        for sample in run {
            let command = if line.is_empty() { 'M' } else { 'L' };
            let y = 39.0 - height(&sample.rates) * 36.0;
            let _ = write!(line, "{command}{:.1} {y:.1}", x(sample));
        }
        let area = format!("{line}L{:.1} 40L{:.1} 40Z", x(end), x(start));
        put!(out, "<path class=\"area\" d=\"{}\"/><path d=\"{}\"/>", area, line);
    }
}

/// Requests through a proxy and connections through IPVS.
fn arrivals(rates: &Rates) -> f64 {
    rates.requests + rates.connections
}

/// Each node's share of the traffic, and that of the busiest services.
fn flows(out: &mut String, view: &View<'_>, current: Option<&Rates>) {
    let total = current.map(arrivals);
    if view.nodes.nodes.len() > 1 {
        out.push_str("<table id=\"by-node\" class=\"flows\"><caption>By node</caption>\n");
        view.nodes.nodes.iter().for_each(|it| node(out, it, total));
        out.push_str("</table>\n");
    }
    let Some(rates) = current.filter(|it| !it.services.is_empty()) else { return };
    out.push_str("<table id=\"by-service\" class=\"flows\"><caption>Busiest services</caption>\n");
    for service in rates.services.iter().take(SERVICES) {
        let name = plain(&service.name);
        let search = PageParams { search: name.clone(), ..view.params.clone() };
        put!(out, "<tr><th><a href=\"{}#services\">{}</a></th>", search.address(), name);
        share(out, service.rate, total);
        out.push_str("<td></td></tr>\n");
    }
    out.push_str("</table>\n");
}

fn node(out: &mut String, node: &Node, total: Option<f64>) {
    put!(out, "<tr><th>{}</th>", node.name);
    let Some(traffic) = &node.traffic else {
        let reason = if node.silent.is_some() { "unreachable" } else { "reports no traffic" };
        return put!(out, "<td colspan=\"3\">{}</td></tr>\n", reason);
    };
    match &traffic.rates {
        Some(rates) => share(out, arrivals(rates), total),
        None => out.push_str("<td></td><td>–</td>"),
    }
    put!(out, "<td>{} open</td></tr>\n", Short(traffic.open as f64));
}

/// Two cells: a bar and the rate.
fn share(out: &mut String, rate: f64, total: Option<f64>) {
    // A session in `mode tcp` can carry many requests to an HTTP backend.
    let percent = total.filter(|it| *it > 0.0).map_or(0.0, |it| (rate / it * 100.0).min(100.0));
    put!(
        out,
        "<td><svg height=\"6\" aria-hidden=\"true\"><rect class=\"up\" width=\"{}%\" height=\"6\"/></svg></td>\
        <td>{}</td>",
        format_args!("{percent:.1}"),
        Rate(rate, "")
    );
}
