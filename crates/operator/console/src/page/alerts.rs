//! The list of problems, worst first, with causes and remedies.

use control::overview::Weight;

use super::View;
use super::cards::Card;
use super::html::{Id, Span, put};
use crate::server_name::plain;

/// Number of problems that are shown by default.
const SHOWN: usize = 12;
/// Number of problems that are shown on a phone, where the style sheet hides the others.
const SHOWN_NARROW: usize = 3;

pub(super) fn write(out: &mut String, view: &View<'_>, problems: &[Card<'_>]) {
    if problems.is_empty() {
        return;
    }
    let class = if view.params.all { "" } else { "folded" };
    put!(out, "<section id=\"problems\" class=\"{}\" aria-label=\"Problems\">\n<ul>\n", class);
    let shown = if view.params.all { problems.len() } else { SHOWN.min(problems.len()) };
    problems[..shown].iter().for_each(|card| write_card(out, view, card));
    out.push_str("</ul>\n");
    for (screen, shown) in [("wide", SHOWN), ("narrow", SHOWN_NARROW)] {
        if !view.params.all && shown < problems.len() {
            let all = super::PageParams { all: true, ..view.params.clone() };
            put!(
                out,
                "<p class=\"more {}\"><a href=\"{}\">Show {} more</a></p>\n",
                screen,
                all.address(),
                problems.len() - shown
            );
        }
    }
    out.push_str("</section>\n");
}

fn write_card(out: &mut String, view: &View<'_>, card: &Card<'_>) {
    let Card { problem, by } = card;
    let (class, mark, word) = match problem.weight {
        Weight::Outage => ("bad", "✕", "Outage"),
        Weight::Degraded => ("warn", "!", "Degraded"),
        Weight::Intended => ("note", "–", "Note"),
    };
    let key = format!("{} {}", problem.subject, problem.what);
    put!(
        out,
        "<li id=\"p-{}\" class=\"{}\"><b class=\"mark\" title=\"{}\">{}</b><div><h2>",
        Id(&key),
        class,
        word,
        mark
    );
    if !problem.subject.is_empty() {
        put!(out, "<span>{}</span> ", plain(&problem.subject));
    }
    put!(out, "{}</h2>", problem.what);
    if !problem.why.is_empty() {
        put!(out, "<p>{}</p>", problem.why);
    }
    if !problem.remedy.is_empty() {
        remedy(out, &problem.remedy);
    }
    if !problem.command.is_empty() {
        put!(out, "<code>{}</code>", problem.command);
    }
    out.push_str("</div><p class=\"where\">");
    if view.nodes.nodes.len() > 1 {
        put!(out, "{} ", by.join(", "));
    }
    if let Some(since) = problem.since {
        let span = Span(since.until(view.now));
        put!(out, "<time title=\"since {}\">{}</time>", view.clock(since), span);
    }
    out.push_str("</p></li>\n");
}

/// Writes a remedy, with the text between backticks as keyboard input.
fn remedy(out: &mut String, text: &str) {
    // The style sheet must not capitalise a command.
    put!(out, "<p class=\"remedy{}\">", if text.starts_with('`') { " verbatim" } else { "" });
    for (index, part) in text.split('`').enumerate() {
        match index % 2 {
            0 => put!(out, "{}", part),
            _ => put!(out, "<kbd>{}</kbd>", part),
        }
    }
    out.push_str("</p>");
}
