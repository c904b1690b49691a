//! Every keyword has an effect: adding it to a file changes the model.

use std::collections::BTreeMap;

use keepalived_conf::keywords::{Block, BlockId, Keyword, KeywordStatus, Role};
use keepalived_conf::lower::{BuiltinNames, lower};
use keepalived_conf::model::Model;
use keepalived_conf::{Options, load_text};

use super::{allowed_alone, every_keyword, good, wrap};

/// These only affect how other blocks are lowered.
const LOWERING_ONLY: &[&str] = &["sync_group_tracking_weight", "global_tracking"];

#[test]
fn every_keyword_changes_the_model() {
    let mut failures = Vec::new();
    for (block, keyword) in every_keyword() {
        if is_exempt(block, keyword) {
            continue;
        }
        let line = format!("{} {}", keyword.name, good(block.id, keyword));
        let text = match prerequisite(block.id, keyword.name) {
            "" => wrap(block.id, &line),
            other => wrap(block.id, &format!("{other}\n{line}")),
        };
        let at = text.rfind(&line).expect("the line is there");
        let without = format!("{}{}", &text[..at], &text[at + line.len()..]);
        if values(&model(&text)) == values(&model(&without)) {
            failures.push(format!("{} / {line}", block.title));
        }
    }
    assert!(failures.is_empty(), "these change nothing: {failures:#?}");
}

fn model(text: &str) -> Model {
    lower(&load_text(text, &Options::default()).tree, &BuiltinNames).model
}

/// Whether a keyword is allowed to have no effect.
fn is_exempt(block: &Block, keyword: &Keyword) -> bool {
    matches!(keyword.status, KeywordStatus::Ignored(_))
        || keyword.role == Role::Unused
        || LOWERING_ONLY.contains(&keyword.name)
        || allowed_alone(block.id, keyword.name)
}

/// The line that a keyword needs beside it to have an effect.
fn prerequisite(at: BlockId, name: &str) -> &'static str {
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

/// How often each value occurs at each path of the model.
fn values(model: &Model) -> BTreeMap<(Vec<String>, String), usize> {
    let mut counts = BTreeMap::new();
    for part in parts(&format!("{model:#?}")) {
        *counts.entry(part).or_default() += 1;
    }
    counts
}

/// The paths and values in pretty debug output, without source locations.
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
        let path: Vec<String> = open.iter().filter_map(|(_, name)| name.clone()).collect();
        let is_location = |part: &String| ["span", "origins", "weight_at"].contains(&part.as_str());
        if !rest.starts_with(['}', ')', ']']) && !path.iter().any(is_location) {
            out.push((path, value.to_owned()));
        }
    }
    out
}
