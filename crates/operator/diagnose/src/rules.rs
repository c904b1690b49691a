//! Compares the routing and access rules of two nodes.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use findings::source::{Shift, Span};
use haproxy_cfg::{Config, Outline};

use crate::codes::{Finding, Group};
use crate::lines::Difference;
use crate::node::endpoints;
use crate::sections::{GroupDifference, first_word, sections};

/// Keywords that decide where a request goes, or what happens to it on the way.
const ROUTING: &[&str] = &[
    "default_backend",
    "dispatch",
    "force-be-switch",
    "force-persist",
    "http-after-response",
    "http-request",
    "http-response",
    "ignore-persist",
    "monitor",
    "monitor-uri",
    "quic-initial",
    "redirect",
    "stick",
    "tcp-request",
    "tcp-response",
    "use-fcgi-app",
    "use-server",
    "use_backend",
];

/// Lines that grant access, apart from those of a `userlist`.
const ACCESS: &[&str] = &["stats admin", "stats auth", "stats http-request", "stats scope"];

/// Actions that grant or refuse access.
const VERDICTS: &[&str] =
    &["accept", "allow", "auth", "auth-request", "deny", "reject", "silent-drop", "tarpit"];

/// The findings about the rules of two nodes. The shifts map their spans into the joined sources.
pub(crate) fn compare(nodes: [(&Config, Shift); 2]) -> Vec<Finding> {
    let [(one, _), (other, _)] = nodes;
    let own = own_words(one, other);
    let outlines = [one, other].map(|config| without_own_values(config.outline(), &own));
    let [first, second] = [&outlines[0], &outlines[1]].map(sections);
    let (mut found, mut seen) = (Vec::new(), HashSet::new());
    for (name, section) in &first {
        let Some(counterpart) =
            second.get(name).filter(|it| !it.is_disabled() && !section.is_disabled())
        else {
            continue;
        };
        for difference in section.compare(counterpart) {
            let Some(code) = code(name, &difference) else { continue };
            let lines = difference.difference.lines();
            // A line of `defaults` is reported once.
            if !seen.insert(lines.map(|it| it.map(|it| it.span))) {
                continue;
            }
            let span = |side: usize, head: Span| {
                nodes[side].1.span(lines[side].map_or(head, |it| it.span))
            };
            found.push(finding(
                code,
                name,
                &difference,
                [span(0, section.head.span), span(1, counterpart.head.span)],
            ));
        }
    }
    found.extend(lists(nodes));
    found
}

/// The code for a difference in a section. `None`: it concerns neither routing nor access.
fn code(section: &str, found: &GroupDifference<'_>) -> Option<Group> {
    let keyword = first_word(found.key);
    let mut actions = found
        .difference
        .lines()
        .into_iter()
        .flatten()
        .flat_map(|line| line.text.split(' ').skip(found.key.split(' ').count()).take(1));
    match keyword {
        _ if first_word(section) == "userlist" || ACCESS.contains(&found.key) => {
            Some(Group::Access)
        }
        "acl" => Some(Group::Acl),
        _ if !ROUTING.contains(&keyword) => None,
        "use_backend" | "default_backend" | "use-server" => Some(Group::Routing),
        _ if actions.any(|it| VERDICTS.contains(&it)) => Some(Group::Access),
        _ => Some(Group::Routing),
    }
}

fn finding(
    code: Group,
    section: &str,
    found: &GroupDifference<'_>,
    [one, other]: [Span; 2],
) -> Finding {
    let key = found.key;
    let only = |has: Span, lacks: Span| {
        Finding::warning(code, format!("{section}: only one node has this `{key}` line"))
            .at(has, "not on the other node")
            .also(lacks, "the section on the other node")
    };
    match found.difference {
        Difference::Removed(_) => only(one, other),
        Difference::Added(..) => only(other, one),
        Difference::Changed(a, b) => {
            let what = if a.text == b.text { "the secret of " } else { "" };
            Finding::warning(code, format!("{section}: {what}`{key}` differs between the nodes"))
                .at(other, "on this node")
                .also(one, "on the other node")
        }
        Difference::Reordered(..) => Finding::warning(
            code,
            format!("{section}: the order of `{key}` lines differs between the nodes"),
        )
        .at(other, "comes first on this node")
        .also(one, "comes first on the other node"),
    }
}

/// Maps and ACL files of the same name whose entries differ.
fn lists(nodes: [(&Config, Shift); 2]) -> Vec<Finding> {
    let [one, other] = nodes.map(|(config, shift)| {
        let all = config.lists.iter().zip(&*config.list_spans);
        all.filter_map(|(list, span)| {
            Some(((list.file.as_deref()?, list.is_map), (list.digest, shift.span(*span))))
        })
        .collect::<BTreeMap<_, _>>()
    });
    let finding = |(key, (digest, span)): (&(&str, bool), &(u64, Span))| {
        let (_, counterpart) = other.get(key).filter(|(counterpart, _)| counterpart != digest)?;
        let message = format!("'{}' has different entries on the other node", key.0);
        Some(
            Finding::warning(Group::Acl, message)
                .at(*counterpart, "used here")
                .also(*span, "and here"),
        )
    };
    one.iter().filter_map(finding).collect()
}

/// The words that identify one of the nodes: their names, and the addresses that only one of them listens on.
fn own_words(one: &Config, other: &Config) -> BTreeSet<String> {
    let words = |config: &Config| -> BTreeSet<String> {
        let peers = config.peers.iter().flat_map(|it| &it.binds);
        let binds = config.proxies.iter().flat_map(|it| &it.binds).chain(peers);
        let addresses = binds
            .flat_map(endpoints)
            .map(|it| it.ip())
            .filter(|it| !it.is_unspecified() && !it.is_loopback());
        let names = [&config.global.node, &config.global.local_peer].into_iter().flatten().cloned();
        addresses.map(|it| it.to_string()).chain(names).collect()
    };
    words(one).symmetric_difference(&words(other)).cloned().collect()
}

/// Removes what may differ between nodes: `own` words, and the values that rules give to headers other than `Host`,
/// which often name the node.
fn without_own_values(mut outline: Outline, own: &BTreeSet<String>) -> Outline {
    for line in outline.sections.iter_mut().flat_map(|it| &mut it.lines) {
        let mut words: Vec<&str> = line.text.split(' ').collect();
        if let [_, "set-header" | "add-header", name, ..] = words[..]
            && !name.eq_ignore_ascii_case("host")
        {
            let condition = words.iter().skip(3).position(|it| matches!(*it, "if" | "unless"));
            words.drain(3..condition.map_or(words.len(), |at| 3 + at));
        }
        // The target of a route is never the node itself, even if it has the node's name.
        let fixed = if matches!(words[0], "use_backend" | "default_backend" | "use-server" | "acl")
        {
            2
        } else {
            1
        };
        for word in words.iter_mut().skip(fixed).filter(|it| own.contains(**it)) {
            *word = "<node>";
        }
        line.text = words.join(" ");
    }
    outline
}
