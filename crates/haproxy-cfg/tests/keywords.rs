//! No keyword is forgotten: what HAProxy knows works here, gets a warning, or is listed in docs/compatibility.md with
//! its reason.

use std::collections::BTreeSet;
use std::process::Command;

/// The keyword of a line of HAProxy's list, and where it stands among ours.
fn registered(line: &str) -> Option<(String, &'static str)> {
    let words: Vec<&str> = line.split_whitespace().collect();
    let plain = |word: &str| word.trim_end_matches('*').to_owned();
    Some(match words[..] {
        // Part of `source`; of a server in a `ring`.
        ["server", _, _, "usesrc" | "log-proto", ..] => return None,
        ["bind", _, "ssl", word, ..] | ["bind", _, word, ..] => (plain(word), "bind"),
        ["server", _, _, word, ..] => (plain(word), "server"),
        ["option", word, ..] => (format!("option {word}"), "defaults"),
        ["tcp-request" | "tcp-response", _, word] => (plain(word), "tcp-request"),
        ["http-request" | "http-response" | "http-after-response", word] => {
            (plain(word), "tcp-request")
        }
        ["http-check" | "tcp-check", ..] => return None,
        [word] => (plain(word), ""),
        _ => return None,
    })
}

/// HAProxy prints what it knows.
#[test]
fn what_haproxy_knows_works_or_has_a_reason() {
    let program = std::env::var_os("HAPROXY").unwrap_or("/usr/sbin/haproxy".into());
    let printed = Command::new(&program).args(["-dKall", "-c", "-f", "/dev/null"]).output();
    let printed = printed.unwrap_or_else(|error| panic!("{}: {error}", program.display()));
    let page = include_str!("../../../docs/compatibility.md");
    let explained: BTreeSet<&str> = page.split('`').skip(1).step_by(2).collect();
    let own = haproxy_cfg::keywords();
    let works = |word: &str, place: &str| {
        let tables = own.iter().filter(|(name, _)| name.starts_with(place));
        let mut names = tables.flat_map(|(_, names)| names);
        names.any(|(name, _)| *name == word || name.split(' ').next() == Some(word))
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
        let (word, is_known) = match part {
            "keywords:" if line.starts_with('\t') => {
                let Some((word, place)) = registered(line) else { continue };
                let works = works(&word, place) || word.starts_with("track-sc");
                (word, works)
            }
            "converter" => {
                let word = name(line);
                let works = sample::converter_called(&word).is_some();
                (word, works)
            }
            "fetch" => {
                let word = name(line.split_once("] ").map_or("", |(_, rest)| rest));
                let works = sample::fetch_called(&word).is_some();
                (word, works)
            }
            _ => continue,
        };
        let short = word.strip_prefix("option ").unwrap_or(&word);
        if !is_known && !explained.contains(word.as_str()) && !explained.contains(short) {
            missing.insert(word);
        }
    }
    let missing: Vec<String> = missing.into_iter().collect();
    assert!(missing.is_empty(), "neither there nor explained: {}", missing.join(", "));
}

#[test]
fn the_start_names_what_has_no_effect() {
    for (line, told) in [
        ("http-request deny if { fc_glitches gt 9 }", "'fc_glitches (it is always 0)'"),
        ("stick-table type ip size 9 store glitch_rate(1m)", "'store glitch_rate(1m)'"),
        ("http-request set-nice 9", "'set-nice'"),
        ("log ring@gone local0", "unknown ring named 'gone'"),
        ("http-request set-var(txn.a) src,debug(a,gone)", "unknown ring named 'gone'"),
    ] {
        let text = format!("frontend f\n mode http\n bind :80\n {line}\n");
        let here = haproxy_cfg::Memory::new().with("/cfg", text);
        let loaded = haproxy_cfg::load(&["/cfg".into()], &haproxy_cfg::Options::default(), &here);
        assert!(loaded.config.is_some() && loaded.lines(1).contains(told), "{line}");
    }
}
