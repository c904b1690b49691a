//! The keyword reference, generated from the parser's tables: for `standfast keywords --haproxy` and
//! docs/keywords-haproxy.md.

use std::fmt::Write as _;

pub use sample::reference::{Entry, Support};
use sorting::Arrange as _;

use crate::keyword::{Handling, Table, allowed_in};
use crate::model::section::Ring;
use crate::proxy::{bind, server, spoe};
use crate::rule::{action, list};
use crate::sections::small_sections::{
    HTTP_ERRORS, KINDS, LOG_FORWARD, MAILERS, PROGRAM, RESOLVERS, RING,
};
use crate::sections::{cache, fcgi, peers, users};
use crate::tls::{acme, crt_store};
use crate::{check, proxy, sections, tls};

/// The keywords of one table.
#[derive(Clone, Debug)]
pub struct Group {
    /// The name that selects the group on the command line.
    pub name: &'static str,
    /// A one-line description.
    pub description: &'static str,
    /// Sorted by name.
    pub entries: Vec<Entry>,
}

/// The bits of a row's `allowed_in`, with their names.
type Contexts = &'static [(u8, &'static str)];

const PROXIES: Contexts = &[
    (allowed_in::DEFAULTS, "defaults"),
    (allowed_in::FRONTEND, "frontend"),
    (allowed_in::LISTEN, "listen"),
    (allowed_in::BACKEND, "backend"),
];

const RULE_SETS: Contexts = &[
    (list::CONNECTION, "tcp-request connection"),
    (list::SESSION, "tcp-request session"),
    (list::CONTENT, "tcp-request content"),
    (list::TCP_RESPONSE, "tcp-response content"),
    (list::REQUEST, "http-request"),
    (list::RESPONSE, "http-response"),
    (list::AFTER, "http-after-response"),
];

pub fn groups() -> Vec<Group> {
    let [agent, message, spoe_group] = spoe::reference();
    let [store, load] = crt_store::reference();
    let groups = [
        ("sections", "Keywords that start a section.", section_entries()),
        ("global", "Keywords of the global section.", entries(sections::GLOBAL, None, &[])),
        (
            "proxies",
            "Keywords of the defaults, frontend, listen and backend sections.",
            entries(sections::PROXY, Some(proxy::Draft::new()), PROXIES),
        ),
        (
            "bind",
            "Options of bind and stats socket lines.",
            entries(bind::TABLES, Some(bind::Draft::default()), &[]),
        ),
        (
            "server",
            "Options of server, default-server and server-template lines.",
            entries(server::TABLES, Some(server::Draft::new()), &[]),
        ),
        ("actions", "Actions of TCP and HTTP rules.", entries(action::ACTIONS, None, RULE_SETS)),
        ("fetches", "Sample fetches.", sample::reference::fetches()),
        ("criteria", "ACL criteria that include a match method.", sample::reference::criteria()),
        ("converters", "Sample converters.", sample::reference::converters()),
        ("acme", "Keywords of an acme section.", acme::reference()),
        ("cache", "Keywords of a cache section.", cache::reference()),
        ("crt-list", "Options inside the brackets of a crt-list line.", tls::reference()),
        ("crt-store", "Keywords of a crt-store section.", store),
        ("load", "Options of a load line in a crt-store section.", load),
        ("fcgi-app", "Keywords of an fcgi-app section.", fcgi::reference()),
        ("healthcheck", "Keywords of a healthcheck section.", check::section::reference()),
        ("http-errors", "Keywords of an http-errors section.", entries(HTTP_ERRORS, None, &[])),
        ("log-forward", "Keywords of a log-forward section.", entries(LOG_FORWARD, None, &[])),
        (
            "log-profile",
            "Keywords of a log-profile section.",
            entries(crate::sections::log_profile::KEYWORDS, None, &[]),
        ),
        ("mailers", "Keywords of a mailers section.", entries(MAILERS, None, &[])),
        ("peers", "Keywords of a peers section.", peers::reference()),
        ("program", "Keywords of a program section.", entries(PROGRAM, None, &[])),
        ("resolvers", "Keywords of a resolvers section.", entries(RESOLVERS, None, &[])),
        ("ring", "Keywords of a ring section.", entries(RING, Some(Ring::default()), &[])),
        ("userlist", "Keywords of a userlist section.", users::reference()),
        ("spoe-agent", "Keywords of spoe-agent in an SPOE file.", agent),
        ("spoe-message", "Keywords of spoe-message in an SPOE file.", message),
        ("spoe-group", "Keywords of spoe-group in an SPOE file.", spoe_group),
    ];
    let sorted = |(name, description, mut entries): (_, _, Vec<Entry>)| {
        // The sort is stable, and the parser also takes the first row with a name.
        entries.arrange_by(|a, b| a.name.cmp(&b.name));
        entries.dedup_by(|next, first| next.name == first.name);
        Group { name, description, entries }
    };
    groups.into_iter().map(sorted).collect()
}

/// The rows of a table. A table with `CHOICE` fields needs a `model`, because only a field's type knows its words.
pub(crate) fn entries<T>(table: Table<T>, mut model: Option<T>, contexts: Contexts) -> Vec<Entry> {
    let mut entries = Vec::new();
    for row in table.iter().copied().flatten() {
        let arguments = match (&row.with, &mut model) {
            (Handling::Field(field, value), Some(model)) => field(model).usage(*value),
            (Handling::Field(_, value), None) => value.usage(),
            _ => row.arguments.to_owned(),
        };
        let allowed = contexts.iter().filter(|(bit, _)| row.allowed_in & bit != 0);
        entries.extend(row.names().map(|name| Entry {
            contexts: allowed.clone().map(|(_, name)| *name).collect(),
            ..Entry::new(name, &arguments, row.support)
        }));
    }
    entries
}

fn section_entries() -> Vec<Entry> {
    let support = |kind| match kind {
        "traces" => Support::NoEffect("HAProxy's traces are not supported; use standfast try"),
        _ => Support::Full,
    };
    KINDS.iter().map(|kind| Entry::new(kind, "", support(*kind))).collect()
}

/// The status text of a keyword in the reference. `None`: it is fully supported.
pub fn status(support: Support) -> Option<String> {
    Some(match support {
        Support::Full => return None,
        Support::Note(text) => format!("Note: {text}."),
        Support::Deprecated(replacement) => format!("Deprecated: use {replacement}."),
        Support::NoEffect(reason) => format!("No effect: {reason}."),
        Support::Refused(reason) => format!("Refused: {reason}."),
    })
}

const INTRODUCTION: &str = "\
# Keywords of haproxy.cfg

The keywords that Standfast reads, with their arguments and their status. HAProxy's configuration manual explains what
each one means. `standfast keywords --haproxy WORD` shows the same entries in a terminal.

| Status | Meaning |
|---|---|
| (empty) | It works. [Differences from HAProxy](differences-haproxy.md) lists the exceptions. |
| Note | It works, with the exception or addition shown. |
| Deprecated | HAProxy has removed it. It still works, with a warning. |
| No effect | It is accepted with a warning and does nothing. `standfast check --strict` fails. |
| Refused | It is an error. So is any unknown keyword. |

This page is generated from the parser's tables. To update it, run
`STANDFAST_WRITE_DOCS=1 cargo test -p standfast-haproxy-cfg --test logic keywords::`.

";

/// docs/keywords-haproxy.md
pub fn page() -> String {
    let groups = groups();
    let mut page = INTRODUCTION.to_owned();
    // Writing to a string cannot fail.
    for Group { name, description, .. } in &groups {
        let _ = writeln!(page, "- [{name}](#{name}): {description}");
    }
    for group in &groups {
        let has_contexts = group.entries.iter().any(|entry| !entry.contexts.is_empty());
        let header = match has_contexts {
            true => "| Keyword | Allowed in | Status |\n|---|---|---|",
            false => "| Keyword | Status |\n|---|---|",
        };
        let _ = writeln!(page, "\n## {}\n\n{}\n\n{header}", group.name, group.description);
        for entry in &group.entries {
            let _ = write!(page, "| `{}` |", entry.syntax().replace('|', "\\|"));
            if has_contexts {
                let _ = write!(page, " {} |", entry.contexts.join(", "));
            }
            let _ = writeln!(page, " {} |", status(entry.support).unwrap_or_default());
        }
    }
    page
}
