//! Real-world configurations: nothing panics, and our `-t` agrees with Keepalived's, or the difference is listed here
//! with its reason.
//!
//! The files are third-party data outside the repository: `STANDFAST_CONFIGS` names their folder.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::Path;

use findings::render;
use keepalived_conf::checks::{Environment, Interface, Script, ScriptFinding, ScriptProblem};
use keepalived_conf::files::PlainFiles;
use keepalived_conf::lower::{BuiltinNames, lower};
use keepalived_conf::model::{Command, Global};
use keepalived_conf::{Options, checks, diagnostic::Diagnostic, load, verdict};

/// Simulates the machine on which the verdicts were recorded: every interface exists, and scripts and users either all
/// exist or are all missing.
struct Machine {
    scripts: bool,
    users: Vec<String>,
    stubs: Vec<String>,
    queried: RefCell<Vec<String>>,
}

/// Programs that were installed on that machine.
const INSTALLED: [&str; 17] = [
    "/bin/sh",
    "/bin/bash",
    "/usr/bin/bash",
    "/bin/true",
    "/usr/bin/true",
    "/bin/ping",
    "/bin/echo",
    "/bin/pidof",
    "/usr/bin/python",
    "/usr/bin/killall",
    "/etc/init.d/postgresql",
    "killall",
    "netstat",
    "pidof",
    "pgrep",
    "ping",
    "systemctl",
];

impl Environment for Machine {
    fn interface(&self, _name: &str) -> Interface {
        Interface::Unknown
    }

    fn script(&self, command: &Command, global: &Global) -> Option<Script> {
        let program = command.program();
        self.queried.borrow_mut().push(program.to_owned());
        let mut script = Script::default();
        let mut report = |problem, message: String| {
            script.findings.push(ScriptFinding { problem, message, remedy: String::new() });
        };
        let user = command.user.as_ref().or(global.script_user.as_ref()).map(|u| u.user.clone());
        let known = |user: &str| {
            matches!(user, "root" | "nobody" | "daemon") || self.users.iter().any(|u| u == user)
        };
        let fallback = self.users.iter().any(|u| u == "keepalived_script");
        match &user {
            Some(user) if !known(user) => {
                report(ScriptProblem::NoUser, format!("there is no user {user}"));
            }
            None if !fallback && global.script_security => {
                report(ScriptProblem::NoUser, "there is no user keepalived_script".to_owned());
            }
            _ => {}
        }
        let name = program.rsplit('/').next().unwrap_or_default();
        let exists = INSTALLED.contains(&program)
            || (self.scripts
                && self.stubs.iter().any(|stub| stub.rsplit('/').next() == Some(name)));
        if !exists {
            report(ScriptProblem::NotRunnable, format!("{program} does not exist"));
        }
        script.as_root = match user.as_deref() {
            None => !fallback,
            Some(user) => user == "root",
        };
        Some(script)
    }
}

struct Row {
    file: String,
    raw: u8,
    present: u8,
    stubs: Vec<String>,
    messages: String,
}

fn rows(folder: &Path) -> Vec<Row> {
    let table = std::fs::read_to_string(folder.join("verdicts.tsv")).expect("verdicts.tsv");
    table
        .lines()
        .skip(1)
        .map(|line| {
            let columns: Vec<&str> = line.split('\t').collect();
            Row {
                file: columns[0].to_owned(),
                raw: columns[1].parse().expect("an exit status"),
                present: columns[3].parse().expect("an exit status"),
                stubs: columns
                    .get(9)
                    .unwrap_or(&"")
                    .split_whitespace()
                    .map(str::to_owned)
                    .collect(),
                messages: columns[6..9].join(" | "),
            }
        })
        .collect()
}

fn findings(path: &Path, machine: &Machine) -> (Vec<Diagnostic>, findings::source::SourceMap) {
    let options = Options { config_id: "host".to_owned(), ..Options::default() };
    let loaded = load(&PlainFiles, path, &options);
    let lowered = lower(&loaded.tree, &BuiltinNames);
    let mut found = loaded.diagnostics;
    found.extend(lowered.diagnostics);
    found.extend(checks::check(&loaded.tree, &lowered.model, &loaded.sources, machine));
    render::sort(&mut found, &loaded.sources);
    (found, loaded.sources)
}

/// Files for which our status differs, and why. First with the scripts missing, then present.
const DIFFERENT: &[(&str, Option<u8>, Option<u8>, &str)] = &[
    ("055.conf", Some(6), Some(6), INTERFACE),
    ("071.conf", None, Some(6), INTERFACE),
    ("077.conf", None, Some(5), INVALID_INSTANCE),
];

const INTERFACE: &str = "Keepalived stops at an interface that does not exist before it looks at the \
    scripts; this test does not check interfaces, so the scripts decide";
const INVALID_INSTANCE: &str =
    "the scripts of an instance without an interface are not examined: it cannot run";

#[test]
#[ignore = "needs STANDFAST_CONFIGS"]
fn verdicts_agree_or_differ_for_a_reason() {
    let folder = testkit::corpus("keepalived");
    let explained: BTreeMap<&str, (Option<u8>, Option<u8>)> =
        DIFFERENT.iter().map(|(file, raw, present, _)| (*file, (*raw, *present))).collect();
    let mut mismatches = Vec::new();
    let mut same = 0;
    for row in rows(&folder) {
        let (other_raw, other_present) =
            explained.get(row.file.as_str()).copied().unwrap_or((None, None));
        for (scripts, theirs, other) in
            [(false, row.raw, other_raw), (true, row.present, other_present)]
        {
            let users = row.stubs.iter().filter_map(|s| s.strip_prefix("u:")).map(str::to_owned);
            let machine = Machine {
                scripts,
                users: if scripts { users.collect() } else { Vec::new() },
                stubs: row.stubs.clone(),
                queried: RefCell::default(),
            };
            let (found, sources) = findings(&folder.join(&row.file), &machine);
            let ours = verdict::exit_status(&found);
            for diagnostic in &found {
                let shown = render::text(diagnostic, &sources, render::Style::default());
                assert!(shown.contains(diagnostic.code.id()));
            }
            if ours == other.unwrap_or(theirs) {
                same += 1;
                continue;
            }
            let counted: Vec<String> = found
                .iter()
                .filter(|d| d.class != keepalived_conf::diagnostic::Class::Unnoticed)
                .map(|d| format!("{} {}", d.code, d.message))
                .collect();
            mismatches.push(format!(
                "{} scripts={scripts}: ours {ours}, theirs {theirs}\n    we: {}\n    they: {}\n    queried: {:?} stubs {:?}",
                row.file,
                counted.join("; "),
                row.messages,
                machine.queried.borrow(),
                row.stubs,
            ));
        }
    }
    println!("{same} verdicts agree or are explained");
    assert!(
        mismatches.is_empty(),
        "{} verdicts differ:\n{}",
        mismatches.len(),
        mismatches.join("\n")
    );
}
