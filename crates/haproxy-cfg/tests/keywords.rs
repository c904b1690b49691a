//! No keyword is forgotten: what the model holds somebody reads, and what HAProxy knows works here, gets a warning, or
//! is listed in docs/compatibility.md with its reason.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// The text of all Rust files in a folder and below it.
fn sources(folder: &Path) -> String {
    let mut text = String::new();
    for entry in std::fs::read_dir(folder).expect("a folder of sources").flatten() {
        let path = entry.path();
        if path.is_dir() {
            text.push_str(&sources(&path));
        } else if path.extension().is_some_and(|it| it == "rs") {
            text.push_str(&std::fs::read_to_string(path).expect("a source"));
        }
    }
    text
}

/// Whether a field of this name is read anywhere: `.name`, which is no call of a method, or `name, .. }`.
fn is_read(field: &str, text: &str) -> bool {
    text.contains(&format!(" {field}, .. }}"))
        || text.match_indices(&format!(".{field}")).any(|(at, found)| {
            let next = text[at + found.len()..].chars().next().unwrap_or(' ');
            !next.is_alphanumeric() && next != '_' && next != '('
        })
}

#[test]
fn somebody_reads_what_the_model_holds() {
    let crates = repository().join("crates");
    let own = crates.join("haproxy-cfg/src");
    let mut readers = sources(&crates.join("proxy/src"));
    readers.push_str(&sources(&crates.join("standfast/src/haproxy")));
    readers.push_str(&sources(&own.join("resolve")));
    for resolved in
        ["sections.rs", "resolve.rs", "outages.rs", "lua_files.rs", "saved.rs", "bandwidth.rs"]
    {
        readers.push_str(&std::fs::read_to_string(own.join(resolved)).expect("a source"));
    }
    let model = sources(&own.join("model"));
    let fields = model.lines().filter_map(|line| {
        let (name, _) = line.trim_start().strip_prefix("pub ")?.split_once(": ")?;
        name.bytes()
            .all(|byte| byte.is_ascii_lowercase() || byte == b'_' || byte.is_ascii_digit())
            .then_some(name)
    });
    let fields: BTreeSet<&str> = fields.collect();
    assert!(fields.len() > 200, "{} fields", fields.len());
    let unread: Vec<_> = fields.into_iter().filter(|field| !is_read(field, &readers)).collect();
    assert!(unread.is_empty(), "settings that nobody reads: {}", unread.join(", "));
}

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

/// HAProxy prints what it knows; without one the test says so and passes.
#[test]
fn what_haproxy_knows_works_or_has_a_reason() {
    let program = std::env::var_os("HAPROXY").unwrap_or("/usr/sbin/haproxy".into());
    let printed = Command::new(&program).args(["-dKall", "-c", "-f", "/dev/null"]).output();
    let Ok(printed) = printed else {
        println!("no {}: nothing to compare", program.display());
        return;
    };
    let page = std::fs::read_to_string(repository().join("docs/compatibility.md")).expect("a page");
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
