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

/// A set-up. All have the virtual IP [`demo::VIP`].
#[derive(Debug, Clone, Copy)]
pub struct Scenario {
    /// `standfast lab --scenario NAME`
    pub name: &'static str,
    /// What there is, in one or two lines.
    pub about: &'static str,
    build: fn([&Subject; 2]) -> Result<Cluster, LabError>,
    play: fn(&mut Cluster, &mut Narrator<'_>) -> Result<(), LabError>,
    /// What the nodes themselves say about it afterwards.
    pub answers: &'static [Answer],
}

/// A command of ours that names the cause of an incident in its first lines.
#[derive(Debug, Clone, Copy)]
pub struct Answer {
    /// Number of the node to ask.
    pub node: usize,
    /// `explain WEB`: the words after `standfast`.
    pub command: &'static str,
    /// What the first lines say, whatever stands between.
    pub says: &'static [&'static str],
}

/// All of them; the first is what there is without a name.
pub const ALL: [Scenario; 3 + incident::ALL.len()] = {
    let mut all = [SETUPS[0]; 3 + incident::ALL.len()];
    let mut place = 0;
    while place < all.len() {
        all[place] = if place < 3 { SETUPS[place] } else { incident::ALL[place - 3] };
        place += 1;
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
        answers: &[],
    },
    Scenario {
        name: "apache",
        about: "n1, n2 and n3 have Apache on port 8081, a proxy on port 80 with a cookie for each browser,\n\
                and share an address by priorities 101, 100 and 99.",
        build: apache::build,
        play: apache::play,
        answers: &[],
    },
    Scenario {
        name: "galera",
        about: "n1, n2 and n3 are a Galera cluster of MariaDB; n1 and n2 share an address and have a proxy:\n\
                mariadb -h 198.51.100.100 -P 3030 -u app -plab (on the client).",
        build: galera::build,
        play: galera::play,
        answers: &[],
    },
];

impl Scenario {
    /// The set-up of this name.
    #[must_use]
    pub fn find(name: &str) -> Option<Self> {
        ALL.into_iter().find(|it| it.name == name)
    }

    /// Builds it and starts everything; `subjects` are the VRRP daemons of n1 and n2, and the proxies are
    /// those that go with them. The process must be in an enclosure ([`crate::enter`]).
    ///
    /// # Errors
    ///
    /// When the laboratory cannot be built, or a program is missing or does not start.
    pub fn build(&self, subjects: [&Subject; 2]) -> Result<Cluster, LabError> {
        (self.build)(subjects)
    }

    /// Lets happen what the set-up is for, and tells it.
    ///
    /// # Errors
    ///
    /// When something is not as the tutorial promises.
    pub fn play(&self, cluster: &mut Cluster, narrator: &mut Narrator<'_>) -> Result<(), LabError> {
        let since = if self.answers.is_empty() { String::new() } else { next_second() };
        (self.play)(cluster, narrator)?;
        let mut missing = Vec::new();
        for answer in self.answers {
            let node = answer.node;
            let command = match answer.command {
                "timeline" => format!("timeline --since {since}"),
                command => command.to_owned(),
            };
            narrator.line(&format!("\n$ standfast {command}     (on n{node})"))?;
            let (text, is_good) = answer.wait(cluster, &command);
            let shown: Vec<&str> = text.lines().take(SHOWN).collect();
            narrator.line(&shown.join("\n"))?;
            if !is_good {
                missing.push(format!(
                    "n{node}: the output of standfast {command} lacks {:?}",
                    answer.says
                ));
            }
        }
        match cluster.late(&missing.join("\n")) {
            _ if missing.is_empty() => Ok(()),
            LabError::Late { what, .. } => Err(LabError::Late { what, limit: PROMPT }),
            other => Err(other),
        }
    }
}

/// Waits for the next second of the wall clock, from which on a timeline is asked for: `06:26:43`.
fn next_second() -> String {
    let shown = || {
        let output = Command::new("date").arg("+%T").output().ok()?;
        Some(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    };
    let before = shown();
    let next = || shown().filter(|now| Some(now) != before.as_ref());
    wait_for("the next second", PROMPT, next).unwrap_or_default()
}

/// The lines that somebody reads who was woken by a pager.
const FIRST: usize = 6;
/// A play shows so many.
const SHOWN: usize = 12;
/// A cause that is named later is named too late. A proxy compares its counters every five seconds, and needs
/// two looks.
const PROMPT: Duration = Duration::from_secs(15);

impl Answer {
    /// Asks until the cause stands in the first lines. Returns the last answer, and whether it does.
    fn wait(&self, cluster: &Cluster, command: &str) -> (String, bool) {
        let machine = cluster.lab().node(self.node);
        let words: Vec<&str> =
            ["/run/lab/standfast"].into_iter().chain(command.split(' ')).collect();
        let mut last = String::new();
        let found = wait_for("the cause is named", PROMPT, || {
            last = machine.told(&words).unwrap_or_else(|error| error.to_string());
            self.is_in(&last)
        });
        (last, found.is_ok())
    }

    /// Whether the first lines say it, wherever they are broken.
    fn is_in(&self, text: &str) -> bool {
        let first = text.lines().take(FIRST).flat_map(str::split_whitespace);
        let first = first.collect::<Vec<_>>().join(" ");
        let mut rest = first.as_str();
        self.says.iter().all(|part| {
            let after = rest.split_once(part).map(|(_, after)| after);
            rest = after.unwrap_or_default();
            after.is_some()
        })
    }
}

/// The proxy and the VRRP daemon of node `number`, with their files.
fn start_node(
    cluster: &mut Cluster,
    number: usize,
    subject: &Subject,
    proxy: &str,
    vrrp: &str,
) -> Result<(), LabError> {
    cluster.start(number, &subject.proxy()?, proxy)?;
    cluster.start(number, &subject.at_home(), vrrp).map(drop)
}
