//! Scenarios from popular tutorials, with the files in `examples/`. Each demonstrates the
//! tutorial's behaviour and can be used interactively (`standfast lab --scenario`).

mod apache;
mod galera;
mod incident;

use std::process::Command;
use std::time::Duration;

use crate::cluster::Cluster;
use crate::journal::wait_for;
use crate::narrator::Narrator;
use crate::subject::Subject;
use crate::{LabError, demo};

/// A lab setup and its script. Every scenario uses the virtual IP [`demo::VIP`].
#[derive(Debug, Clone, Copy)]
pub struct Scenario {
    /// `standfast lab --scenario NAME`
    pub name: &'static str,
    /// A description in one or two lines.
    pub about: &'static str,
    build: fn([&Subject; 2]) -> Result<Cluster, LabError>,
    play: fn(&mut Cluster, &mut Narrator<'_>) -> Result<(), LabError>,
    /// What the nodes must report after the scenario has been played.
    pub diagnoses: &'static [Diagnosis],
}

/// A `standfast` command that must name the cause of an incident in its first lines.
#[derive(Debug, Clone, Copy)]
pub struct Diagnosis {
    /// The number of the node to run it on.
    pub node: usize,
    /// The arguments, such as `explain WEB`.
    pub command: &'static str,
    /// Texts that the first lines must contain, in this order.
    pub expected: &'static [&'static str],
}

/// All scenarios. The first is the default.
pub const ALL: [Scenario; 3 + incident::ALL.len()] = {
    let mut all = [SETUPS[0]; 3 + incident::ALL.len()];
    let mut index = 0;
    while index < all.len() {
        all[index] = if index < 3 { SETUPS[index] } else { incident::ALL[index - 3] };
        index += 1;
    }
    all
};

/// The names of [`ALL`]. A program that uses only this constant does not link the scenarios.
pub const NAMES: [&str; ALL.len()] = {
    let mut names = [""; ALL.len()];
    let mut index = 0;
    while index < names.len() {
        names[index] = ALL[index].name;
        index += 1;
    }
    names
};

const SETUPS: [Scenario; 3] = [
    Scenario {
        name: "demo",
        about: "n1 and n2 share an address and have a proxy; n3 and n4 are web servers.",
        build: demo::build,
        play: |cluster, narrator| demo::play(cluster, narrator).map(drop),
        diagnoses: &[],
    },
    Scenario {
        name: "apache",
        about: "n1, n2 and n3 have Apache on port 8081, a proxy on port 80 with a cookie for each browser,\n\
                and share an address by priorities 101, 100 and 99.",
        build: apache::build,
        play: apache::play,
        diagnoses: &[],
    },
    Scenario {
        name: "galera",
        about: "n1, n2 and n3 are a Galera cluster of MariaDB; n1 and n2 share an address and have a proxy:\n\
                mariadb -h 198.51.100.100 -P 3030 -u app -plab (on the client).",
        build: galera::build,
        play: galera::play,
        diagnoses: &[],
    },
];

impl Scenario {
    #[must_use]
    pub fn find(name: &str) -> Option<Self> {
        ALL.into_iter().find(|it| it.name == name)
    }

    /// Builds the cluster and starts everything. `subjects` are the VRRP daemons of n1 and n2, and each comes with its
    /// own proxy. The process must be in a sandbox ([`crate::enter`]).
    pub fn build(&self, subjects: [&Subject; 2]) -> Result<Cluster, LabError> {
        (self.build)(subjects)
    }

    /// Plays the scenario and describes each step. Fails if the behaviour differs from the tutorial.
    pub fn play(&self, cluster: &mut Cluster, narrator: &mut Narrator<'_>) -> Result<(), LabError> {
        let since = if self.diagnoses.is_empty() { String::new() } else { next_second() };
        (self.play)(cluster, narrator)?;
        let mut missing = Vec::new();
        for diagnosis in self.diagnoses {
            let node = diagnosis.node;
            let command = match diagnosis.command {
                "timeline" => format!("timeline --since {since}"),
                command => command.to_owned(),
            };
            narrator.line(&format!("\n$ standfast {command}     (on n{node})"))?;
            let (text, is_match) = diagnosis.wait(cluster, &command);
            let shown: Vec<&str> = text.lines().take(SHOWN_LINES).collect();
            narrator.line(&shown.join("\n"))?;
            if !is_match {
                missing.push(format!(
                    "n{node}: the output of standfast {command} lacks {:?}",
                    diagnosis.expected
                ));
            }
        }
        match cluster.timeout_error(&missing.join("\n")) {
            _ if missing.is_empty() => Ok(()),
            LabError::Timeout { what, .. } => {
                Err(LabError::Timeout { what, limit: DIAGNOSIS_TIMEOUT })
            }
            other => Err(other),
        }
    }
}

/// Waits for the next second of the wall clock and returns it for `timeline --since`: `06:26:43`.
fn next_second() -> String {
    let shown = || {
        let output = Command::new("date").arg("+%T").output().ok()?;
        Some(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    };
    let before = shown();
    let next = || shown().filter(|now| Some(now) != before.as_ref());
    wait_for("the next second", DIAGNOSIS_TIMEOUT, next).unwrap_or_default()
}

/// The cause must appear within this many lines, which is what a paged operator reads.
const CAUSE_LINES: usize = 6;
/// The number of output lines that are shown.
const SHOWN_LINES: usize = 12;
/// The cause must be reported within this time. A proxy samples its counters every five seconds, and needs two samples.
const DIAGNOSIS_TIMEOUT: Duration = Duration::from_secs(15);

impl Diagnosis {
    /// Repeats the command until its first lines name the cause. Returns the last output, and whether it does.
    fn wait(&self, cluster: &Cluster, command: &str) -> (String, bool) {
        let machine = cluster.lab().node(self.node);
        let words: Vec<&str> =
            ["/run/lab/standfast"].into_iter().chain(command.split(' ')).collect();
        let mut last = String::new();
        let found = wait_for("the cause is named", DIAGNOSIS_TIMEOUT, || {
            last = machine.output(&words).unwrap_or_else(|error| error.to_string());
            self.matches(&last)
        });
        (last, found.is_ok())
    }

    /// Whether the first lines contain the expected texts, ignoring line breaks.
    fn matches(&self, text: &str) -> bool {
        let first = text.lines().take(CAUSE_LINES).flat_map(str::split_whitespace);
        let first = first.collect::<Vec<_>>().join(" ");
        let mut rest = first.as_str();
        self.expected.iter().all(|part| {
            let after = rest.split_once(part).map(|(_, after)| after);
            rest = after.unwrap_or_default();
            after.is_some()
        })
    }
}

/// Starts the proxy and the VRRP daemon of node `number` with these files.
fn start_node(
    cluster: &mut Cluster,
    number: usize,
    subject: &Subject,
    proxy: &str,
    vrrp: &str,
) -> Result<(), LabError> {
    cluster.start(number, &subject.proxy()?, proxy)?;
    cluster.start(number, &subject.with_standard_config(), vrrp).map(drop)
}
