//! No keyword is without effect: each changes a field of the model that a role acts on.
//!
//! ```text
//!   a file with the keyword ──┐
//!                             ├─► fields that differ ─► is one of them read in the sources of its role?
//!   the same without it ──────┘     global.buffers.lvs_command.size      .buffers … .lvs_command … .size
//! ```
//!
//! A field counts as read if every part of its path is, and no part is only ever followed by another field:
//! `.lvs_command.size` does not read `force` beside it. Sources that show settings do not count, nor do tests.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::Path;

use keepalived_conf::keywords::{Block, BlockId, Keyword, Role, Standing};
use keepalived_conf::lower::{BuiltinNames, lower};
use keepalived_conf::model::Model;
use keepalived_conf::{Options, load_text};

use super::{allowed_alone, every_keyword, good, wrap};

/// What follows a field where it is read: another field of it, or nothing (the whole is used).
type Fields = HashMap<String, BTreeSet<Option<String>>>;

/// Crates whose sources act on the keywords of a role; the supervisor acts on all.
const FAILOVER: &[&str] =
    &["failover", "vrrp", "bfd", "wire", "routing", "netlink", "notify", "role"];
const BALANCER: &[&str] =
    &["balancer", "checkers", "probe", "regexes", "netlink", "notify", "role"];
const ALL: &[&str] = &["failover", "balancer", "console", "notify", "role", "snmp", "dbus"];
const SUPERVISOR: &str = "standfast/src/supervisor";
/// What the model offers the roles as methods: all addresses of a router, for example.
const METHODS: &str = "keepalived-conf/src/model";

/// These only show what is set.
const SHOW: &[&str] = &["snapshot.rs", "text.rs", "dumps.rs", "report.rs"];

/// Settings of what is shown: read where it is.
const SHOWN: &[&str] =
    &["data_use_instance", "json_version", "state_dump_file", "stats_dump_file", "json_dump_file"];

/// These decide what counts of other blocks when the file is read.
const AT_READING: &[&str] = &["sync_group_tracking_weight", "global_tracking"];

#[test]
fn every_keyword_has_an_effect() {
    let fields = BTreeMap::from([
        (Role::Failover, sources(FAILOVER)),
        (Role::Balancer, sources(BALANCER)),
        (Role::Daemon, sources(ALL)),
    ]);
    let mut failures = Vec::new();
    for (block, keyword) in every_keyword() {
        if is_excused(block, keyword) {
            continue;
        }
        let line = format!("{} {}", keyword.name, good(block.id, keyword));
        let text = match beside(block.id, keyword.name) {
            "" => wrap(block.id, &line),
            other => wrap(block.id, &format!("{other}\n{line}")),
        };
        let at = text.rfind(&line).expect("the line is there");
        let without = format!("{}{}", &text[..at], &text[at + line.len()..]);
        let changed = difference(&model(&text), &model(&without));
        let role = if fields.contains_key(&keyword.role) { keyword.role } else { Role::Daemon };
        if !changed.iter().any(|path| is_read(path, &fields[&role])) {
            let changed: Vec<String> = changed.iter().map(|path| path.join(".")).collect();
            failures.push(format!("{} / {line}: {changed:?}", block.title));
        }
    }
    assert!(failures.is_empty(), "no role acts on what these change: {failures:#?}");
}

fn model(text: &str) -> Model {
    lower(&load_text(text, &Options::default()).tree, &BuiltinNames).model
}

/// Why a keyword need not have an effect, if so.
fn is_excused(block: &Block, keyword: &Keyword) -> bool {
    matches!(keyword.standing, Standing::Ignored(_))
        || keyword.role == Role::Nobody
        || SHOWN.contains(&keyword.name)
        || AT_READING.contains(&keyword.name)
        || allowed_alone(block.id, keyword.name)
}

/// What must stand beside a keyword so that it makes a difference.
fn beside(at: BlockId, name: &str) -> &'static str {
    match name {
        "preempt" => "nopreempt",
        "accept" => "no_accept",
        "startup_script_timeout" => "startup_script /bin/true",
        "shutdown_script_timeout" => "shutdown_script /bin/true",
        "notify_fifo_script" => "notify_fifo /tmp/fifo",
        "vrrp_notify_fifo_script" => "vrrp_notify_fifo /tmp/fifo",
        "lvs_notify_fifo_script" => "lvs_notify_fifo /tmp/fifo",
        "unicast_ttl" if at == BlockId::VrrpInstance => "unicast_peer {\n203.0.113.2\n}",
        "ca" if at == BlockId::Ssl => "verify",
        _ => "",
    }
}

fn is_read(path: &[String], fields: &Fields) -> bool {
    let follows = |(part, next): (&String, Option<&String>)| {
        let Some(seen) = fields.get(part) else { return false };
        seen.contains(&None) || next.is_some_and(|next| seen.contains(&Some(next.clone())))
    };
    !path.is_empty() && path.iter().zip(path.iter().skip(1).map(Some).chain([None])).all(follows)
}

/// The paths of the fields that differ.
fn difference(one: &Model, other: &Model) -> BTreeSet<Vec<String>> {
    let mut counts: BTreeMap<(Vec<String>, String), i32> = BTreeMap::new();
    for (model, count) in [(one, 1), (other, -1)] {
        for part in parts(&format!("{model:#?}")) {
            *counts.entry(part).or_default() += count;
        }
    }
    counts.into_iter().filter(|(_, count)| *count != 0).map(|((path, _), _)| path).collect()
}

/// The paths and values in pretty debug output. Places in files are left out.
fn parts(text: &str) -> Vec<(Vec<String>, String)> {
    let mut out = Vec::new();
    let mut open: Vec<(usize, Option<String>)> = Vec::new();
    for line in text.lines() {
        let rest = line.trim_start();
        let indent = line.len() - rest.len();
        open.retain(|(at, _)| *at < indent);
        let is_name = |name: &str| {
            name.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'_')
        };
        let named = rest.split_once(": ").filter(|(name, _)| is_name(name));
        let (name, value) = named.map_or((None, rest), |(name, value)| (Some(name), value));
        open.push((indent, name.map(str::to_owned)));
        // What is read as if its fields stood beside it (`Deref`).
        let is_open = |name: &String| ["entry", "settings"].contains(&name.as_str());
        let path: Vec<String> =
            open.iter().filter_map(|(_, name)| name.clone()).filter(|it| !is_open(it)).collect();
        let is_place = |part: &String| ["span", "origins", "weight_at"].contains(&part.as_str());
        if !rest.starts_with(['}', ')', ']']) && !path.iter().any(is_place) {
            out.push((path, value.to_owned()));
        }
    }
    out
}

/// The fields that the sources of these crates and of the supervisor read.
fn sources(crates: &[&str]) -> Fields {
    let mut fields = Fields::new();
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let mut left: Vec<_> = crates.iter().map(|name| root.join(name).join("src")).collect();
    left.extend([SUPERVISOR, METHODS].map(|path| root.join(path)));
    while let Some(path) = left.pop() {
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        if name == "tests" {
            continue;
        }
        if path.is_dir() {
            left.extend(std::fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
        } else if name.ends_with(".rs") && !name.contains("tests") && !SHOW.contains(&name.as_str())
        {
            let text = std::fs::read_to_string(&path).unwrap();
            let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
            let code: String =
                code.lines().map(|line| line.split("//").next().unwrap_or_default()).collect();
            accesses(&code, &mut fields);
        }
    }
    fields
}

/// Finds `.field`, and what follows it.
fn accesses(code: &str, fields: &mut Fields) {
    let is_part = |c: char| c.is_ascii_alphanumeric() || c == '_';
    // The word after a dot, if it is no method, and what comes after it.
    let field = |text: &str| -> Option<(String, usize)> {
        let rest = text.trim_start();
        let end = rest.find(|c| !is_part(c)).unwrap_or(rest.len());
        let after = rest[end..].trim_start();
        let is_field = rest.starts_with(|c: char| c.is_ascii_lowercase())
            && !after.starts_with('(')
            && !after.starts_with("::");
        is_field.then(|| (rest[..end].to_owned(), text.len() - rest.len() + end))
    };
    for (at, _) in code.match_indices('.') {
        let Some((name, end)) = field(&code[at + 1..]) else { continue };
        let next = code[at + 1 + end..].trim_start().strip_prefix('.').and_then(field);
        fields.entry(name).or_default().insert(next.map(|(next, _)| next));
    }
    // `Timing { steps, delay_loop, .. }`
    for (end, _) in code.match_indices(".. }") {
        let pattern = code[..end].rsplit('{').next().unwrap_or_default();
        for name in pattern.split(|c| !is_part(c)).filter(|name| !name.is_empty()) {
            fields.entry(name.to_owned()).or_default().insert(None);
        }
    }
}

#[test]
fn the_scanner_is_not_fooled() {
    let mut fields = Fields::new();
    accesses(
        "f(&it.global.buffers.one.size); let a = &it.global\n  .tuning; g(a.nice, it.off())",
        &mut fields,
    );
    accesses("let Timing { steps, delay, .. } = it;", &mut fields);
    let reads =
        |path: &str| is_read(&path.split('.').map(str::to_owned).collect::<Vec<_>>(), &fields);
    assert!(reads("global.buffers.one.size") && reads("global.tuning.nice") && reads("delay"));
    for path in ["global.buffers.one.nice", "global.buffers.two.size", "global.off", "off"] {
        assert!(!reads(path), "{path}");
    }
}
