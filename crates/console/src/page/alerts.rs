//! The list of problems, worst first, with causes and remedies.

use status::overview::Weight;

use super::html::{Id, Span, plain, put};
use super::{NodeProblem, View};

/// Number of problems that are shown without being asked for.
const SHOWN: usize = 12;

pub(super) fn write(out: &mut String, view: &View<'_>, problems: &[NodeProblem<'_>]) {
    if problems.is_empty() {
        return;
    }
    out.push_str("<section id=\"problems\" aria-label=\"Problems\">\n<ul>\n");
    let shown = if view.asked.all { problems.len() } else { SHOWN.min(problems.len()) };
    problems[..shown].iter().for_each(|told| one(out, view, told));
    out.push_str("</ul>\n");
    if shown < problems.len() {
        let all = super::PageParams { all: true, ..view.asked.clone() };
        put!(
            out,
            "<p class=\"more\"><a href=\"{}\">Show {} more</a></p>\n",
            all.address(),
            problems.len() - shown
        );
    }
    out.push_str("</section>\n");
}

fn one(out: &mut String, view: &View<'_>, told: &NodeProblem<'_>) {
    let NodeProblem { problem, by } = told;
    let (class, mark, word) = match problem.weight {
        Weight::Outage => ("bad", "✕", "Outage"),
        Weight::Degraded => ("warn", "!", "Degraded"),
        Weight::Intended => ("note", "–", "Intended"),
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
        put!(out, "<p class=\"remedy\">{}</p>", problem.remedy);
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
