//! Finds variables of the proxy's service that changed after it started. A reload reads the new file with the old
//! values, while `check` and the unit's own check use the new ones.

use std::collections::BTreeSet;
use std::fs;

use diagnose::machine::snapshot::Program;
use haproxy_cfg::model::Config;

use super::system;
use crate::services;

/// The names of the changed variables that this configuration uses.
pub fn unloaded_variables(config: &Config) -> Vec<String> {
    let enabled = services::enabled();
    let is_service = |it: &Program| {
        it.role == "haproxy" && it.service.as_ref().is_some_and(|name| enabled.contains(name))
    };
    let processes = system::programs().into_iter().filter(is_service);
    let running: Vec<u8> = processes
        .filter_map(|it| fs::read(format!("/proc/{}/environ", it.pid)).ok())
        .flatten()
        .collect();
    if running.is_empty() {
        return Vec::new();
    }
    let running = String::from_utf8_lossy(&running);
    let used: BTreeSet<&str> = config.sources.texts().into_iter().flat_map(names).collect();
    let is_unloaded = |name: &&str| {
        services::proxy_variable(name)
            .is_some_and(|configured| differs(name, &configured, &running))
    };
    used.into_iter().filter(is_unloaded).map(str::to_owned).collect()
}

/// The variables that a text names.
fn names(text: &str) -> Vec<&str> {
    let mut found = Vec::new();
    for line in text.lines().filter(|it| !it.trim_start().starts_with('#')) {
        for mark in ["$", "${", "env(", "defined("] {
            for rest in line.split(mark).skip(1) {
                let name = rest.split(|c: char| !c.is_ascii_alphanumeric() && c != '_').next();
                found.extend(name.filter(|it| !it.is_empty()));
            }
        }
    }
    found
}

/// Whether the environment of a process lacks the configured value.
fn differs(name: &str, configured: &str, running: &str) -> bool {
    // Values with escapes, specifiers or quotes are expanded by systemd, so they are not compared.
    let is_plain = !configured.contains(['\\', '%', '"', '\'']);
    // This code joins continued lines with a space and systemd without one. Of a quoted multi-line value, only the
    // first line is known.
    let without_spaces = |text: &str| text.split_whitespace().collect::<String>();
    let is_same = |value: &str| {
        let first = value.lines().next().unwrap_or_default();
        without_spaces(first.trim_matches(['"', '\''])) == without_spaces(configured)
    };
    let mut all = running.split('\0').filter_map(|it| it.split_once('='));
    !all.any(|(it, value)| it == name && (!is_plain || is_same(value)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_are_found_in_each_spelling() {
        let text = "a \"$A:80\" \"${B_1-x}\" ^b$\n # $C\n.if defined(D)\nc %[env(E)]\n";
        assert_eq!(names(text), ["A", "B_1", "D", "E"]);
    }

    #[test]
    fn a_new_or_changed_variable_is_not_loaded() {
        let configured = [("A", "1"), ("A", "2"), ("B", "%H"), ("C", "%H")];
        let results = configured.map(|(name, value)| differs(name, value, "A=1\0B=lb1\0"));
        assert_eq!(results, [false, true, false, true]);
    }

    #[test]
    fn multi_line_value_counts_as_loaded() {
        for (configured, running) in [("a, b", "A=a,b"), ("a", "A=a\nb"), ("a", "A=a ")] {
            assert!(!differs("A", configured, running), "{running}");
            assert!(differs("A", "a, c", running), "{running}");
        }
    }
}
