//! A chart of which node was MASTER when, and the list of events.

use status::snapshot::State;
use status::{Record, Severity, Timestamp};

use super::html::{Id, Span, plain, put};
use super::{PageParams, View};
use crate::nodes::Row;

/// Lengths of the timeline in seconds, and what they are called.
const SPANS: [(u64, &str); 5] =
    [(600, "10 min"), (3600, "1 h"), (21_600, "6 h"), (86_400, "1 day"), (604_800, "7 days")];
/// Number of routers that are drawn.
const DRAWN: usize = 8;
/// Number of events that are told, and with `all`.
const MAX_SHOWN: [usize; 2] = [10, 200];

/// The drawn part of time.
struct Window {
    from: Timestamp,
    to: Timestamp,
}

impl Window {
    /// Where a moment is, in percent.
    fn place(&self, time: Timestamp) -> f64 {
        self.from.until(time) / self.from.until(self.to) * 100.0
    }
}

pub(super) fn write(out: &mut String, view: &View<'_>) {
    let mut rows = Row::all(&view.nodes.nodes);
    let mut events = view.events();
    let last = events.last().map(|(_, record)| record.time);
    if !view.asked.search.is_empty() {
        events.retain(|(_, record)| {
            let subject = record.subject.as_deref().unwrap_or_default();
            view.asked.finds([subject, &plain(subject), &record.message])
        });
    }
    let span = view.asked.span.unwrap_or_else(|| fitting(view, &rows, last));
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
        let asked = PageParams { span: Some(seconds), ..view.asked.clone() };
        let current = if seconds == span { "true" } else { "false" };
        put!(
            out,
            "<a href=\"{}#timeline\" aria-current=\"{}\">{}</a>",
            asked.address(),
            current,
            name
        );
    }
    out.push_str("</nav></header>\n<div class=\"lanes\">\n");
    draw(out, view, &rows, &window);
    marks(out, &events, &window);
    axis(out, view, &window);
    out.push_str("</div>\n");
    tell(out, view, &events);
    out.push_str("</section>\n");
}

/// The shortest length that has the last change.
fn fitting(view: &View<'_>, rows: &[Row<'_>], last: Option<Timestamp>) -> u64 {
    let states = rows.iter().flat_map(|row| row.cells.iter().flatten());
    let states = states.flat_map(|router| router.states.last()).map(|period| period.since);
    let last = states.chain(last).max().unwrap_or(view.now).until(view.now);
    let fits = SPANS.iter().find(|(seconds, _)| *seconds as f64 > last * 1.25);
    fits.unwrap_or(&SPANS[SPANS.len() - 1]).0
}

/// Keeps the routers that the reader searches; if they are many, those that changed in this time.
fn select(rows: &mut Vec<Row<'_>>, view: &View<'_>, window: &Window) {
    rows.retain(|row| view.asked.finds([row.router.name.as_str(), &row.router.address]));
    if rows.len() > DRAWN {
        rows.retain(|row| {
            let mut changes = row.cells.iter().flatten().flat_map(|router| &router.states);
            changes.any(|period| period.since > window.from)
        });
        rows.truncate(DRAWN);
    }
}

fn draw(out: &mut String, view: &View<'_>, rows: &[Row<'_>], window: &Window) {
    for row in rows {
        put!(out, "<h3>{}</h3>", row.router.name);
        for (router, node) in row.cells.iter().zip(&view.nodes.nodes) {
            let Some(router) = router.filter(|router| !router.states.is_empty()) else { continue };
            put!(
                out,
                "<p>{}</p><svg id=\"t-{}-{}\" height=\"12\" role=\"img\" aria-label=\"",
                node.name,
                Id(&node.name),
                Id(&router.name)
            );
            let changes = router.states.iter().filter(|period| period.since > window.from);
            put!(out, "{} changes", changes.count());
            out.push_str("\">");
            let ends = router.states.iter().skip(1).map(|next| next.since).chain([window.to]);
            for (period, end) in router.states.iter().zip(ends) {
                if end <= window.from {
                    continue;
                }
                let begin = period.since.max(window.from);
                let (from, to) = (window.place(begin), window.place(end));
                bar(out, period.state, from, to, &view.clock(begin));
            }
            out.push_str("</svg>\n");
        }
    }
}

fn bar(out: &mut String, state: State, from: f64, to: f64, since: &str) {
    let (y, height) = match state {
        State::Master => (0, 12),
        State::Fault => (3, 6),
        State::Backup | State::Init => (5, 2),
    };
    put!(
        out,
        "<rect class=\"{}\" x=\"{}%\" width=\"{}%\" y=\"{}\" height=\"{}\"><title>{} from {}</title></rect>",
        state.word().to_lowercase(),
        format_args!("{from:.2}"),
        format_args!("{:.2}", (to - from).max(0.2)),
        y,
        height,
        state,
        since
    );
}

/// A stroke for each warning and error.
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
        let x = window.place(record.time);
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
        // Seconds say nothing here.
        put!(out, "<li>{}</li>", if clock.len() == 8 { &clock[..5] } else { &clock });
    }
    out.push_str("<li>now</li></ol>\n");
}

/// The latest events, newest first.
fn tell(out: &mut String, view: &View<'_>, events: &[(&str, &Record)]) {
    let shown = MAX_SHOWN[usize::from(view.asked.all)];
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
            // In the log the subject stands before the message.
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
    if events.len() > shown && !view.asked.all {
        let all = PageParams { all: true, ..view.asked.clone() };
        put!(
            out,
            "<p class=\"more\"><a href=\"{}\">Show {} more events</a></p>\n",
            all.address(),
            events.len() - shown
        );
    }
}
