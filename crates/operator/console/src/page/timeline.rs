//! A chart of which node was MASTER when, and the list of events.

use control::overview::Node;
use control::snapshot::State;
use control::{Record, Severity, Timestamp};

use super::html::{Id, Span, put};
use super::{PageParams, View};
use crate::nodes::Row;
use crate::server_name::plain;

/// Lengths of the timeline in seconds, and their labels.
const SPANS: [(u64, &str); 5] =
    [(600, "10 min"), (3600, "1 h"), (21_600, "6 h"), (86_400, "1 day"), (604_800, "7 days")];
/// Number of routers that are drawn.
const MAX_ROUTERS: usize = 8;
/// Number of events that are listed by default, and with `all`.
const MAX_SHOWN: [usize; 2] = [10, 200];

/// The states of a router on a node, each with its start, oldest first. `None`: unknown.
type Lane = Vec<(Timestamp, Option<State>)>;

/// The time range of the chart.
struct Window {
    from: Timestamp,
    to: Timestamp,
}

impl Window {
    /// The position of a time in the range, in percent.
    fn position(&self, time: Timestamp) -> f64 {
        self.from.until(time) / self.from.until(self.to) * 100.0
    }
}

pub(super) fn write(out: &mut String, view: &View<'_>) {
    let mut rows = Row::all(&view.nodes.nodes);
    let mut events = view.events();
    let last = events.last().map(|(_, record)| record.time);
    if !view.params.search.is_empty() {
        events.retain(|(_, record)| {
            let subject = record.subject.as_deref().unwrap_or_default();
            view.params.matches([subject, &plain(subject), &record.message])
        });
    }
    let span = view.params.span.unwrap_or_else(|| default_span(view, &rows, last));
    let from =
        Timestamp::from_micros(view.now.micros.saturating_sub(span.saturating_mul(1_000_000)));
    let window = Window { from, to: view.now };
    select(&mut rows, view, &window);
    if rows.is_empty() && events.is_empty() {
        return;
    }
    out.push_str(
        "<section id=\"timeline\">\n<header><h2>Timeline</h2><nav aria-label=\"Time range\">",
    );
    for (seconds, name) in SPANS {
        let params = PageParams { span: Some(seconds), ..view.params.clone() };
        let current = if seconds == span { "true" } else { "false" };
        put!(
            out,
            "<a href=\"{}#timeline\" aria-current=\"{}\">{}</a>",
            params.address(),
            current,
            name
        );
    }
    out.push_str("</nav></header>\n<div class=\"lanes\">\n");
    draw(out, view, &rows, &window);
    marks(out, &events, &window);
    axis(out, view, &window);
    out.push_str("</div>\n");
    event_list(out, view, &events);
    out.push_str("</section>\n");
}

/// The shortest length that includes the last change.
fn default_span(view: &View<'_>, rows: &[Row<'_>], last: Option<Timestamp>) -> u64 {
    let states = rows.iter().flat_map(|row| row.cells.iter().flatten());
    let states = states.flat_map(|router| router.states.last()).map(|period| period.since);
    let last = states.chain(last).max().unwrap_or(view.now).until(view.now);
    let fits = SPANS.iter().find(|(seconds, _)| *seconds as f64 > last * 1.25);
    fits.unwrap_or(&SPANS[SPANS.len() - 1]).0
}

/// Keeps the routers that match the search. If there are many, keeps only those that changed within the window.
fn select(rows: &mut Vec<Row<'_>>, view: &View<'_>, window: &Window) {
    rows.retain(|row| view.params.matches([row.router.name.as_str(), &row.router.address]));
    if rows.len() > MAX_ROUTERS {
        rows.retain(|row| {
            let mut changes = row.cells.iter().flatten().flat_map(|router| &router.states);
            changes.any(|period| period.since > window.from)
        });
        rows.truncate(MAX_ROUTERS);
    }
}

fn draw(out: &mut String, view: &View<'_>, rows: &[Row<'_>], window: &Window) {
    for row in rows {
        put!(out, "<h3>{}</h3>", row.router.name);
        for (router, node) in row.cells.iter().zip(&view.nodes.nodes) {
            let lane = match router {
                _ if node.silent.is_some() => unreachable_lane(view, row, node, router.is_some()),
                Some(router) => router.states.iter().map(|it| (it.since, Some(it.state))).collect(),
                None => Vec::new(),
            };
            if lane.is_empty() {
                continue;
            }
            put!(
                out,
                "<p>{}</p><svg id=\"t-{}-{}\" height=\"12\" role=\"img\" aria-label=\"{} changes\">",
                node.name,
                Id(&node.name),
                Id(&row.router.name),
                lane.iter().filter(|(since, _)| *since > window.from).count()
            );
            let ends = lane.iter().skip(1).map(|(since, _)| *since).chain([window.to]);
            for (&(since, state), end) in
                lane.iter().zip(ends).filter(|(_, end)| *end > window.from)
            {
                let start = since.max(window.from);
                bar(out, state, window.position(start), window.position(end), &view.clock(start));
            }
            out.push_str("</svg>\n");
        }
    }
}

/// The lane of an unreachable node: its states until its last response, then what its adverts show.
fn unreachable_lane(view: &View<'_>, row: &Row<'_>, node: &Node, has_adverts: bool) -> Lane {
    let mut lane = Lane::new();
    if let Some((time, routers)) = &node.last_known {
        match routers.iter().find(|it| it.is_same(row.router)) {
            Some(router) => lane.extend(router.states.iter().map(|it| (it.since, Some(it.state)))),
            None if has_adverts => {}
            None => return lane,
        }
        lane.push((*time, None));
    }
    if let Some((from, to)) = last_mastership(view, row, node) {
        let known_until = lane.last().map(|(time, _)| *time).unwrap_or_default();
        if to > known_until {
            lane.extend([(from.max(known_until), Some(State::Master)), (to, None)]);
        }
    }
    if lane.is_empty() {
        lane.push((Timestamp::default(), None));
    }
    lane
}

/// If a node is the only other router of an instance, it was MASTER from when this one became BACKUP until its last
/// advert.
fn last_mastership(view: &View<'_>, row: &Row<'_>, node: &Node) -> Option<(Timestamp, Timestamp)> {
    let (snapshot, ours) = (view.status.failover.as_ref()?, (*row.cells.first()?)?);
    let instance = snapshot.instances.iter().find(|it| it.name == ours.name)?;
    let [peer] = &instance.peers[..] else { return None };
    let is_node_address =
        node.address == Some(peer.address) || node.sources.contains(&peer.address);
    let ago = peer.heard_ago.filter(|_| is_node_address)?;
    let last_advert =
        Timestamp::from_micros(snapshot.time.micros.saturating_sub((ago * 1e6) as u64));
    let period = ours.states.iter().rfind(|it| it.since <= last_advert)?;
    (period.state == State::Backup).then_some((period.since, last_advert))
}

fn bar(out: &mut String, state: Option<State>, from: f64, to: f64, since: &str) {
    let word = state.map_or("UNKNOWN", State::word);
    let (y, height) = match state {
        Some(State::Master) => (0, 12),
        Some(State::Fault) | None => (3, 6),
        Some(State::Backup | State::Init) => (5, 2),
    };
    put!(
        out,
        "<rect class=\"{}\" x=\"{}%\" width=\"{}%\" y=\"{}\" height=\"{}\"><title>{} from {}</title></rect>",
        word.to_lowercase(),
        format_args!("{from:.2}"),
        format_args!("{:.2}", (to - from).max(0.2)),
        y,
        height,
        word,
        since
    );
}

/// Draws a mark for each warning and error.
fn marks(out: &mut String, events: &[(&str, &Record)], window: &Window) {
    let records = events.iter().map(|(_, record)| record);
    let bad: Vec<_> =
        records.filter(|it| it.severity >= Severity::Warning && it.time > window.from).collect();
    if bad.is_empty() {
        return;
    }
    put!(
        out,
        "<h3>Warnings</h3><p></p><svg height=\"12\" role=\"img\" aria-label=\"{} warnings\">",
        bad.len()
    );
    for record in bad {
        let x = window.position(record.time);
        put!(
            out,
            "<rect class=\"mark\" x=\"{}%\" width=\"2\" height=\"12\"><title>{}</title></rect>",
            format_args!("{x:.2}"),
            record.message
        );
    }
    out.push_str("</svg>\n");
}

fn axis(out: &mut String, view: &View<'_>, window: &Window) {
    out.push_str("<p></p><ol class=\"axis\" aria-hidden=\"true\">");
    let length = window.to.micros - window.from.micros;
    for part in 0..4 {
        let time = Timestamp::from_micros(window.from.micros + length / 4 * part);
        let clock = view.clock(time);
        // The axis omits seconds.
        put!(out, "<li>{}</li>", if clock.len() == 8 { &clock[..5] } else { &clock });
    }
    out.push_str("<li>now</li></ol>\n");
}

/// The latest events, newest first.
fn event_list(out: &mut String, view: &View<'_>, events: &[(&str, &Record)]) {
    let shown = MAX_SHOWN[usize::from(view.params.all)];
    out.push_str("<ol class=\"events\">\n");
    for (role, record) in events.iter().rev().take(shown) {
        let class = match record.severity {
            severity if severity >= Severity::Error => "bad",
            severity if severity >= Severity::Warning => "warn",
            _ => "",
        };
        put!(
            out,
            "<li id=\"e-{}{}\" class=\"{}\"><time title=\"{} ago\">{}</time><div>",
            role,
            // The journal's own notes have no number.
            if record.seq == 0 { record.time.micros } else { record.seq },
            class,
            Span(record.time.until(view.now)),
            view.clock(record.time)
        );
        let subject = record.subject.as_deref().unwrap_or_default();
        put!(out, "<b>{}</b> ", plain(subject));
        match (&record.from, &record.to) {
            (Some(from), Some(to)) => {
                put!(out, "{} → <b class=\"state {}\">{}</b>", from, to.to_lowercase(), to);
            }
            // Log messages start with the subject, which is already shown.
            _ => {
                let message =
                    record.message.strip_prefix('(').and_then(|it| it.strip_prefix(subject));
                let message = message.and_then(|it| it.strip_prefix(") "));
                put!(out, "{}", message.unwrap_or(&record.message));
            }
        }
        if let Some(cause) = &record.cause {
            put!(out, " <span>{}</span>", cause);
        }
        if let Some(hint) = &record.hint {
            put!(out, "<p class=\"remedy\">{}</p>", hint);
        }
        out.push_str("</div></li>\n");
    }
    out.push_str("</ol>\n");
    if events.len() > shown && !view.params.all {
        let all = PageParams { all: true, ..view.params.clone() };
        put!(
            out,
            "<p class=\"more\"><a href=\"{}\">Show {} more events</a></p>\n",
            all.address(),
            events.len() - shown
        );
    }
}
