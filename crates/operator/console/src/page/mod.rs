//! The status page: the state of the group as HTML that works without a script. `page/page.js` fetches it again after
//! each event and patches the differences.
//!
//! | module | content |
//! |---|---|
//! | `cards` | one card for each cause |
//! | `alerts` | problems and remedies |
//! | `routers` | virtual routers, the nodes side by side |
//! | `announcements` | anycast addresses |
//! | `recent` | failed and slow requests |
//! | `graphs` | the group's traffic, and where it flows |
//! | `timeline` | MASTER periods and events |
//! | `services` | frontends, backends and virtual servers with their servers |

mod alerts;
mod announcements;
mod cards;
mod graphs;
pub(crate) mod html;
mod recent;
mod routers;
mod services;
#[cfg(test)]
mod tests;
mod timeline;

use std::collections::BTreeMap;

use control::daemon::Status;
use control::journal::Entry;
use control::overrides::{Effect, Target};
use control::overview::{Nodes, Weight};
use control::{Record, Timestamp};

pub(crate) use self::graphs::Sample;
use self::html::{Encoded, put};
use crate::history;

/// The data that the page is rendered from.
pub(crate) struct View<'a> {
    /// This node.
    pub(crate) status: &'a Status,
    /// The group; this node is the first.
    pub(crate) nodes: &'a Nodes,
    /// The entries of this node's journals.
    pub(crate) past: &'a [Entry],
    /// Failed and slow requests of all nodes.
    pub(crate) recent: &'a control::recent::Report,
    /// The overrides of real servers. Those of proxy servers are part of the status.
    pub(crate) ipvs_overrides: &'a BTreeMap<Target, Effect>,
    /// Traffic in the last minutes.
    pub(crate) samples: &'a [Sample],
    pub(crate) params: PageParams,
    /// Whether the user may make changes.
    pub(crate) may_change: bool,
    /// Formats a time as `Sat Nov 21 13:51:36 2026`.
    pub(crate) local_time: &'a dyn Fn(Timestamp) -> String,
    pub(crate) now: Timestamp,
}

/// The query parameters of the page.
#[derive(Clone, Debug, Default)]
pub(crate) struct PageParams {
    /// `q`: only servers and instances with this text.
    pub(crate) search: String,
    /// `all`: also show the healthy items that long lists fold.
    pub(crate) all: bool,
    /// `span`: the length of the timeline in seconds.
    pub(crate) span: Option<u64>,
}

impl PageParams {
    /// The address of the page with these parameters.
    fn address(&self) -> String {
        let mut query = Vec::new();
        if !self.search.is_empty() {
            query.push(format!("q={}", Encoded(&self.search)));
        }
        if self.all {
            query.push("all=1".to_owned());
        }
        query.extend(self.span.map(|span| format!("span={span}")));
        format!("/?{}", query.join("&"))
    }

    /// Whether one of these texts contains the search term.
    fn matches<'t>(&self, texts: impl IntoIterator<Item = &'t str>) -> bool {
        let wanted = self.search.to_lowercase();
        wanted.is_empty() || texts.into_iter().any(|text| text.to_lowercase().contains(&wanted))
    }
}

impl View<'_> {
    /// The time of day, with the date if it was not today.
    fn clock(&self, time: Timestamp) -> String {
        // `Sat Nov 21 13:51:36 2026`
        let (then, now) = ((self.local_time)(time), (self.local_time)(self.now));
        let words: Vec<&str> = then.split_whitespace().collect();
        let [_, month, day, hour, _] = words[..] else { return then };
        let is_today = now.split_whitespace().zip(&words).all(|(a, b)| a == *b || a.contains(':'));
        match hour.rsplit_once(':') {
            Some((minute, _)) if !is_today => format!("{month} {day} {minute}"),
            _ => hour.to_owned(),
        }
    }

    /// The events of this node with their roles, oldest first.
    fn events(&self) -> Vec<(&str, &Record)> {
        let mut events = history::events(self.status, self.past);
        // A timeout and the transition that follows from it have the same cause, which is shown once.
        let is_repeated = |of: &Record, by: &Record| {
            of.to.is_none()
                && by.to.is_some()
                && (&of.subject, &of.cause) == (&by.subject, &by.cause)
        };
        let pairs: Vec<_> =
            events.windows(2).map(|pair| is_repeated(pair[0].1, pair[1].1)).collect();
        let mut pairs = pairs.into_iter().chain([false]);
        events.retain(|_| !pairs.next().unwrap_or_default());
        events
    }

    fn here(&self) -> &str {
        self.nodes.nodes.first().map_or("", |node| &node.name)
    }

    /// The whole document.
    pub(crate) fn document(&self) -> String {
        let problems = cards::of(self.nodes);
        let count = |weight| problems.iter().filter(|card| card.problem.weight == weight).count();
        let (outages, degraded) = (count(Weight::Outage), count(Weight::Degraded));
        let plural = |count, what| format!("{count} {what}{}", if count == 1 { "" } else { "s" });
        let verdict = match (outages, degraded) {
            (0, 0) => "No problems".to_owned(),
            (0, _) => plural(degraded, "problem"),
            (_, 0) => plural(outages, "outage"),
            _ => format!("{}, {}", plural(outages, "outage"), plural(degraded, "problem")),
        };
        let (class, mark) = match (outages, degraded) {
            (0, 0) => ("fine", "✓"),
            (0, _) => ("warn", "!"),
            _ => ("bad", "✕"),
        };
        let mut out = String::with_capacity(32 << 10);
        put!(
            out,
            "<!doctype html>\n<html lang=\"en\">\n<head>\n<meta charset=\"utf-8\">\n\
            <title>{} {} – {}</title>\n\
            <meta name=\"viewport\" content=\"width=device-width\">\n\
            <meta name=\"color-scheme\" content=\"light dark\">\n\
            <link rel=\"icon\" href=\"/page/icon.svg\">\n\
            <link rel=\"stylesheet\" href=\"/page/page.css\">\n\
            <script src=\"/page/page.js\" defer></script>\n\
            <noscript><meta http-equiv=\"refresh\" content=\"10\"></noscript>\n\
            </head>\n<body>\n",
            mark,
            verdict,
            self.here()
        );
        put!(
            out,
            "<header class=\"{}\">\n<h1><b aria-hidden=\"true\">{}</b> <span id=\"verdict\" \
            role=\"status\">{}</span></h1>\n\
            <p id=\"asof\">{} <time>{}</time></p>\n</header>\n<main>\n",
            class,
            mark,
            verdict,
            self.here(),
            self.clock(self.now)
        );
        alerts::write(&mut out, self, &problems);
        type Part = fn(&mut String, &View<'_>);
        let columns: [&[Part]; 2] = [
            &[routers::write, announcements::write, timeline::write],
            &[graphs::write, recent::write, services::write],
        ];
        for parts in columns {
            let start = out.len();
            out.push_str("<div>\n");
            let empty = out.len();
            parts.iter().for_each(|write| write(&mut out, self));
            if out.len() == empty {
                out.truncate(start);
            } else {
                out.push_str("</div>\n");
            }
        }
        out.push_str("</main>\n");
        self.footer(&mut out);
        if self.may_change {
            out.push_str(services::DIALOG);
        }
        out.push_str("</body>\n</html>\n");
        out
    }

    fn footer(&self, out: &mut String) {
        let daemon = &self.status.daemon;
        put!(
            out,
            "<footer>\n<p>Standfast {}, up {}. Configuration generation {} from {}.</p>\n",
            daemon.version,
            html::Span(daemon.started.until(self.now)),
            daemon.config_generation,
            daemon.config_file
        );
        let (label, value) = match self.may_change {
            true => ("Read-write access.", "Forget the token"),
            false => ("Read-only access. Changes need a token.", "Enter a token"),
        };
        put!(
            out,
            "<p id=\"access\">{} <button type=\"button\" id=\"token\" value=\"{}\">{}</button></p>\n</footer>\n\
            <dialog><form method=\"dialog\"><p></p><input type=\"password\" autocomplete=\"off\" aria-label=\"Token\">\
            <button value=\"yes\">OK</button> <button value=\"\" formnovalidate>Cancel</button></form></dialog>\n",
            label,
            self.may_change,
            value
        );
    }
}
