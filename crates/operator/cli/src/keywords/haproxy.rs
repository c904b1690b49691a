//! `standfast keywords --haproxy`: the keyword reference of haproxy.cfg, for a terminal.

use findings::meant::closest;
use haproxy_cfg::reference::{Entry, Group, groups, status};
use inspect::terminal::indented;

use super::MAX_SIMILAR;

/// Describes a keyword, or lists a group or context. `Err`: nothing matches.
pub(super) fn describe(query: &str) -> Result<String, String> {
    let groups = groups();
    if query.is_empty() {
        return Ok(overview(&groups));
    }
    let all =
        || groups.iter().flat_map(|group| group.entries.iter().map(move |entry| (group, entry)));
    let exact = all().filter(|(group, entry)| is_named(group, entry, query));
    let mut parts: Vec<String> = exact.map(|(group, entry)| full(group, entry)).collect();
    let members = all().filter(|(group, entry)| scopes(group, entry).any(|scope| scope == query));
    let members: String = members.map(|(_, entry)| short(entry)).collect();
    if !members.is_empty() {
        parts.push(format!("KEYWORDS IN {query}\n{members}"));
    }
    if !parts.is_empty() {
        return Ok(parts.join("\n"));
    }
    let similar: Vec<_> = all().filter(|(_, entry)| entry.name.contains(query)).collect();
    if !similar.is_empty() {
        let mut text = format!("No keyword is named {query}. Keywords that contain it:\n\n");
        for (group, entry) in similar.iter().take(MAX_SIMILAR) {
            text += &indented(&format!("{} ({})", entry.name, group.name), 2);
        }
        if similar.len() > MAX_SIMILAR {
            text += &format!("\n  and {} more\n", similar.len() - MAX_SIMILAR);
        }
        return Ok(text);
    }
    let mut text = format!("haproxy.cfg has no keyword {query}\n");
    if let Some(close) = closest(query, all().map(|(_, entry)| entry.name.as_str())) {
        text += &format!("did you mean {close}? standfast keywords --haproxy {close}\n");
    }
    Err(text)
}

/// Whether haproxy.cfg has this keyword.
pub(super) fn exists(query: &str) -> bool {
    groups().iter().any(|group| group.entries.iter().any(|entry| is_named(group, entry, query)))
}

/// Whether the query is the entry's name, alone or after a scope: `check`, `server check`.
fn is_named(group: &Group, entry: &Entry, query: &str) -> bool {
    let scope = query.strip_suffix(&entry.name).and_then(|rest| rest.strip_suffix(' '));
    query == entry.name || scopes(group, entry).any(|known| Some(known) == scope)
}

/// The entry's group, and the sections or rule sets that accept it.
fn scopes<'a>(group: &Group, entry: &'a Entry) -> impl Iterator<Item = &'a str> + use<'a> {
    std::iter::once(group.name).chain(entry.contexts.iter().copied())
}

fn overview(groups: &[Group]) -> String {
    let mut text = String::new();
    for group in groups {
        let names: Vec<&str> = group.entries.iter().map(|entry| entry.name.as_str()).collect();
        text += &format!("{}\n{}", group.name, indented(group.description, 4));
        text += &indented(&names.join(", "), 4);
        text.push('\n');
    }
    text + "standfast keywords --haproxy WORD describes a keyword or lists a group.\n"
}

fn full(group: &Group, entry: &Entry) -> String {
    let contexts = match entry.contexts.is_empty() {
        true => group.name.to_owned(),
        false => entry.contexts.join(", "),
    };
    let status = status(entry.support).unwrap_or_else(|| "Supported.".to_owned());
    indented(&entry.syntax(), 0) + &indented(&format!("(in {contexts})"), 0) + &indented(&status, 4)
}

fn short(entry: &Entry) -> String {
    let status = status(entry.support).map(|status| indented(&status, 6));
    indented(&entry.syntax(), 2) + &status.unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use inspect::terminal::WIDTH;

    use super::*;

    #[test]
    fn a_keyword_is_shown_with_its_arguments_contexts_and_status() {
        assert_eq!(
            describe("http-reuse").unwrap(),
            "http-reuse never|safe|aggressive|always\n(in defaults, listen, backend)\n    Supported.\n"
        );
        assert_eq!(
            describe("bind npn").unwrap(),
            "npn <protocols>\n(in bind)\n    No effect: NPN is obsolete; use alpn.\n"
        );
        assert!(describe("npn").unwrap().contains("\n(in server)\n"));
        assert!(describe("reqrep").unwrap().contains("Refused: HAProxy 2.1 removed it"));
        assert!(describe("http-request set-var").unwrap().starts_with("set-var(<variable>"));
        assert!(describe("http-response tarpit").is_err());
    }

    #[test]
    fn a_context_lists_only_the_keywords_that_it_accepts() {
        let frontend = describe("frontend").unwrap();
        assert!(frontend.contains("\n  default_backend <backend>\n"), "{frontend}");
        assert!(!frontend.contains("\n  retries "), "{frontend}");
    }

    #[test]
    fn unknown_word_gets_a_suggestion() {
        assert!(describe("default-dh").unwrap().contains("  tune.ssl.default-dh-param (global)\n"));
        assert!(describe("defualt_backend").unwrap_err().contains("did you mean default_backend?"));
    }

    #[test]
    fn lines_fit_into_a_terminal() {
        for query in groups().iter().map(|group| group.name).chain([""]) {
            for line in describe(query).unwrap().lines() {
                assert!(line.chars().count() <= WIDTH, "{line}");
            }
        }
    }
}
