//! The keyword reference: it covers every keyword that HAProxy lists, agrees with the parser, and is up to date.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use haproxy_cfg::diagnostics::Usage;
use haproxy_cfg::reference::{Entry, Support, groups, page};
use haproxy_cfg::{Loaded, Memory, Options};

fn load(text: &str) -> Loaded {
    let files = Memory::new().with("/cfg", text.to_owned());
    haproxy_cfg::load(&["/cfg".into()], &Options::default(), &files)
}

fn entries(group: &str) -> Vec<Entry> {
    groups().into_iter().find(|it| it.name == group).expect("a group").entries
}

/// The keyword of a line of HAProxy's list, and its group in the reference. Empty: any group.
fn registered(line: &str) -> Option<(String, &'static str)> {
    let words: Vec<&str> = line.split_whitespace().collect();
    let plain = |word: &str| word.trim_end_matches('*').to_owned();
    Some(match words[..] {
        // `usesrc` is part of `source`, and `log-proto` belongs to a server in a `ring`.
        ["server", _, _, "usesrc" | "log-proto", ..] => return None,
        ["bind", _, "ssl", word, ..] | ["bind", _, word, ..] => (plain(word), "bind"),
        ["server", _, _, word, ..] => (plain(word), "server"),
        ["option", word, ..] => (format!("option {word}"), "proxies"),
        ["tcp-request" | "tcp-response", _, word] => (plain(word), "actions"),
        ["http-request" | "http-response" | "http-after-response", word] => {
            (plain(word), "actions")
        }
        ["http-check" | "tcp-check", ..] => return None,
        [word] => (plain(word), ""),
        _ => return None,
    })
}

/// `haproxy -dKall` prints all registered keywords.
#[test]
fn every_haproxy_keyword_is_in_the_reference() {
    let program = std::env::var_os("HAPROXY").unwrap_or("/usr/sbin/haproxy".into());
    let printed = Command::new(&program).args(["-dKall", "-c", "-f", "/dev/null"]).output();
    let printed = printed.unwrap_or_else(|error| panic!("{}: {error}", program.display()));
    let groups = groups();
    let is_listed = |word: &str, group: &str| {
        let groups = groups.iter().filter(|it| group.is_empty() || it.name == group);
        let mut names = groups.flat_map(|it| &it.entries).map(|entry| entry.name.as_str());
        names.any(|name| name == word || name.split(' ').next() == Some(word))
    };
    let mut missing = BTreeSet::new();
    let mut part = "";
    let text = String::from_utf8_lossy(&printed.stdout);
    assert!(text.contains("# List of registered "), "HAProxy lists no keywords: {printed:?}");
    for line in text.lines() {
        if let Some(title) = line.strip_prefix("# List of registered ") {
            part = title.split(' ').take(2).last().unwrap_or_default();
            continue;
        }
        if line.starts_with('#') || line.trim().is_empty() {
            continue;
        }
        let name = |text: &str| text.split(['(', ':', ' ']).next().unwrap_or_default().to_owned();
        let (word, group) = match part {
            "keywords:" if line.starts_with('\t') => match registered(line) {
                Some((word, group)) if word.starts_with("track-sc") => ("track-sc".into(), group),
                Some(found) => found,
                None => continue,
            },
            "converter" => (name(line), "converters"),
            "fetch" => (name(line.split_once("] ").map_or("", |(_, rest)| rest)), "fetches"),
            _ => continue,
        };
        if !is_listed(&word, group) {
            missing.insert(word);
        }
    }
    let missing: Vec<String> = missing.into_iter().collect();
    assert!(missing.is_empty(), "not in the reference: {}", missing.join(", "));
}

#[test]
fn the_reference_page_is_up_to_date() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs/keywords-haproxy.md");
    let page = page();
    if std::env::var_os("STANDFAST_WRITE_DOCS").is_some() {
        std::fs::write(&path, &page).unwrap();
    }
    let written = std::fs::read_to_string(&path).unwrap_or_default();
    assert!(
        written == page,
        "docs/keywords-haproxy.md is outdated; its introduction has the command"
    );
}

/// A table with a `CHOICE` field shows this placeholder if the reference reads it without a model.
#[test]
fn choices_are_listed_with_their_words() {
    for entry in groups().iter().flat_map(|group| &group.entries) {
        assert_ne!(entry.arguments, "<choice>", "{}", entry.name);
    }
}

#[test]
fn the_parser_agrees_with_the_status_in_the_reference() {
    for (group, before, after) in [
        ("sections", "", " x"),
        ("global", "global\n ", " 1"),
        ("proxies", "listen l\n ", " 1"),
        ("bind", "listen l\n bind :1 ", " 1"),
        ("server", "listen l\n server s 192.0.2.1:1 ", " 1"),
        ("actions", "listen l\n mode http\n http-request ", " 1"),
        ("fetches", "listen l\n bind :1\n log stdout daemon\n log-format %[", "]"),
        ("converters", "listen l\n bind :1\n log stdout daemon\n log-format %[src,", "]"),
    ] {
        for entry in entries(group) {
            let text = format!("{before}{}{after}\n", entry.name);
            let loaded = load(&text);
            let has = |code: Usage| loaded.findings.iter().any(|it| it.code == code.into());
            let messages = ["", "http-request "]
                .map(|rules| format!("'{rules}{}' has no effect here", entry.name));
            let warns = loaded.findings.iter().any(|it| messages.contains(&it.message));
            let agrees = match entry.support {
                Support::Full => !warns,
                Support::Note(_) => true,
                Support::Deprecated(_) => has(Usage::Removed),
                Support::NoEffect(_) => warns || has(Usage::Removed),
                Support::Refused(_) => loaded.config.is_none(),
            };
            assert!(agrees, "{entry:?}\n{text}\n{}", loaded.lines(1));
        }
    }
}

#[test]
fn a_no_effect_warning_names_the_keyword_and_the_reason() {
    for (line, expected) in [
        ("http-request deny if { ssl_fc_npn spdy/3 }", "'ssl_fc_npn' has no effect"),
        ("http-request ot-group a", "has no effect here\n   | OpenTracing is not supported"),
        ("bind :81 npn spdy/3", "'npn' has no effect here\n   | NPN is obsolete; use alpn"),
        ("bind-process 1", "has no effect here\n   | there is only one worker process"),
        ("http-request set-nice 9", "'set-nice'"),
        ("log ring@gone local0", "unknown ring named 'gone'"),
        ("http-request set-var(txn.a) src,debug(a,gone)", "unknown ring named 'gone'"),
    ] {
        let loaded = load(&format!("frontend f\n mode http\n bind :80\n {line}\n"));
        let lines = loaded.lines(1);
        assert!(loaded.config.is_some() && lines.contains(expected), "{line}\n{lines}");
    }
}
