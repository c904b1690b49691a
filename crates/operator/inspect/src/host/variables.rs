//! Finds variables of the proxy's service that changed after it started. A reload reads the new file with the old
//! values, while `check` and the unit's own check use the new ones.

use std::collections::BTreeSet;
use std::fs;

use diagnose::machine::snapshot::Program;
use haproxy_cfg::model::Config;

use super::system;
use crate::services;

/// The names of those that this configuration uses.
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
        services::proxy_variable(name).is_some_and(|written| differs(name, &written, &running))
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

/// Whether the environment of a process lacks what is written.
fn differs(name: &str, written: &str, running: &str) -> bool {
    // Only systemd knows what it makes of escapes, specifiers and quotes.
    let is_plain = !written.contains(['\\', '%', '"', '\'']);
    // Continued lines are joined with a blank here and without one there. Of several lines in quotes we have the first.
    let squeezed = |text: &str| text.split_whitespace().collect::<String>();
    let is_same = |value: &str| {
        let first = value.lines().next().unwrap_or_default();
        squeezed(first.trim_matches(['"', '\''])) == squeezed(written)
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
        let written = [("A", "1"), ("A", "2"), ("B", "%H"), ("C", "%H")];
        let told = written.map(|(name, value)| differs(name, value, "A=1\0B=lb1\0"));
        assert_eq!(told, [false, true, false, true]);
    }

    #[test]
    fn a_value_of_several_lines_is_loaded() {
        for (written, running) in [("a, b", "A=a,b"), ("a", "A=a\nb"), ("a", "A=a ")] {
            assert!(!differs("A", written, running), "{running}");
            assert!(differs("A", "a, c", running), "{running}");
        }
    }
}
