//! Differential scenarios: the same configuration and the same events, with Debian's Keepalived
//! and with Standfast on either side.
//!
//! Every scenario is written once and runs with every pair of programs. The mixed pairs show that the
//! two interoperate. Keepalived on both sides shows that the scenario is right; that pair
//! runs with `STANDFAST_COMPARE=1`. `cargo test --test product -- differential election`
//! runs a family.

mod addresses;
mod conf;
mod dbus;
mod demonstration;
mod differences;
mod election;
mod faults;
mod groups;
mod hostile;
mod monitoring;
mod notify;
mod outputs;
mod packets;
mod reload;
mod stage;
mod tracking;

use std::process::ExitCode;

use e2e::{Outcome, Test};
use lab::Plan;
use lab::subject::Subject;

use self::stage::Stage;

/// A test and the lab that it needs.
pub(crate) struct Scenario {
    name: &'static str,
    plan: Plan,
    /// Selects the pairs of programs to test. Keepalived's defects rule out some pairs.
    pairs: fn(&Subject, &Subject) -> bool,
    body: fn(&mut Stage),
    /// n1 runs scripts.
    scripts: bool,
}

impl Scenario {
    /// Two machines with one link.
    pub(crate) const fn new(name: &'static str, body: fn(&mut Stage)) -> Self {
        Self { name, plan: Plan { nodes: 2, links: 1 }, pairs: |_, _| true, body, scripts: false }
    }

    /// More links per machine.
    pub(crate) const fn links(mut self, links: usize) -> Self {
        self.plan.links = links;
        self
    }

    /// More machines.
    pub(crate) const fn nodes(mut self, nodes: usize) -> Self {
        self.plan.nodes = nodes;
        self
    }

    /// n1 runs scripts. Keepalived cannot run them in a user namespace, where the kernel refuses
    /// it to set groups; there the scenario is ignored unless `CI` is set.
    pub(crate) const fn scripts(mut self) -> Self {
        self.scripts = true;
        self
    }

    /// Runs only with Standfast on both nodes, because Keepalived 2.2.7 lacks the feature.
    pub(crate) const fn standfast_only(mut self) -> Self {
        self.pairs = |first, second| first.is_standfast() && second.is_standfast();
        self
    }

    /// Runs only with Standfast on n1 and Keepalived on n2.
    pub(crate) const fn beside_keepalived(mut self) -> Self {
        self.pairs = |first, second| first.is_standfast() && !second.is_standfast();
        self
    }

    /// Only one program is needed: n1's. Runs once per program.
    pub(crate) const fn alone(mut self) -> Self {
        self.pairs = |first, second| first == second;
        self
    }
}

/// The families with the longest scenarios come first.
const FAMILIES: [(&str, &[Scenario]); 13] = [
    ("demonstration", demonstration::SCENARIOS),
    ("monitoring", monitoring::SCENARIOS),
    ("dbus", dbus::SCENARIOS),
    ("election", election::SCENARIOS),
    ("faults", faults::SCENARIOS),
    ("packets", packets::SCENARIOS),
    ("tracking", tracking::SCENARIOS),
    ("groups", groups::SCENARIOS),
    ("reload", reload::SCENARIOS),
    ("notify", notify::SCENARIOS),
    ("addresses", addresses::SCENARIOS),
    ("hostile", hostile::SCENARIOS),
    ("outputs", outputs::SCENARIOS),
];

pub(crate) fn main() -> ExitCode {
    // The scenarios wait most of the time.
    e2e::run(14, tests)
}

fn tests() -> Outcome<Vec<Test>> {
    let programs = [e2e::standfast()?, e2e::keepalived()?];
    let pairs = || programs.iter().flat_map(|first| programs.iter().map(move |it| (first, it)));
    let mut tests = Vec::new();
    for (family, scenarios) in FAMILIES {
        for scenario in scenarios {
            for (first, second) in pairs().filter(|(first, it)| (scenario.pairs)(first, it)) {
                let name = format!("{family}::{} ({first}, {second})", scenario.name);
                let pair = (first.clone(), second.clone());
                let test = Test::new(name, move || run_scenario(scenario, &pair.0, &pair.1))
                    .has_standfast(first.is_standfast() || second.is_standfast())
                    .needs_root(scenario.scripts && !first.is_standfast());
                tests.push(test);
            }
        }
    }
    Ok(tests)
}

fn run_scenario(scenario: &Scenario, first: &Subject, second: &Subject) -> Outcome {
    let mut stage = Stage::build(scenario.plan, first, second)?;
    let result = e2e::catch(|| (scenario.body)(&mut stage));
    Ok(result.map_err(|message| format!("{message}\n{}", stage.lab.diagnostics()))?)
}
