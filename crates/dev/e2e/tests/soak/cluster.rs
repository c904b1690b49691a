//! Three nodes, their current faults, and the invariants on their addresses.

use std::fmt::Write as _;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use e2e::rng::Rng;
use e2e::usage::{self, Usage};
use lab::journal::wait_until;
use lab::meter::Meter;
use lab::subject::Subject;
use lab::{Lab, LabError, Plan, heartbeat};
use serde_json::Value;

use crate::soak::conf::{self, CHECK, CHECKS, KEY, ROUTE, SIGNED, SIX, TABLE, WEB, WEB6};
use crate::soak::fault::{Fault, Glitch, Step};
use crate::soak::leftovers;

/// How long after a step a service may be without exactly one holder: the check's interval (1 s), the longest down
/// timer (0.8 s), a node that starts and waits for that timer again, and a loaded machine.
const LIMIT: Duration = Duration::from_secs(4);

/// How long the invariants must hold before the next step.
const STABLE_PERIOD: Duration = Duration::from_millis(1200);

/// At most three of this many steps kill a node's role, because five deaths in a minute stop the daemon by design.
const KILL_WINDOW: usize = 30;

/// A virtual address that one of `nodes` holds. They are listed by descending priority.
struct Service {
    instance: &'static str,
    address: &'static str,
    nodes: &'static [usize],
}

const SERVICES: [Service; 3] = [
    Service { instance: "WEB", address: WEB, nodes: &[1, 2, 3] },
    Service { instance: "SIX", address: SIX, nodes: &[2, 1, 3] },
    Service { instance: "SIGNED", address: SIGNED, nodes: &[1, 2] },
];

/// What a node's state means for one service.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Standing {
    /// The node takes part in the election.
    Candidate,
    /// The node cannot serve and must not hold the address.
    Ineligible,
    /// The node neither sends nor receives adverts, so it may or may not hold the address.
    Isolated,
    /// The others receive the node's adverts and may leave the address to it, but it does not receive theirs.
    SendOnly,
}

pub(crate) struct Cluster {
    lab: Lab,
    subjects: [Subject; 3],
    faults: [Option<Fault>; 3],
    /// The steps at which roles were killed, by node.
    kills: [Vec<usize>; 3],
    revision: usize,
    history: String,
    before: Vec<leftovers::Kernel>,
    usage: Vec<Vec<Usage>>,
}

impl Cluster {
    pub(crate) fn build() -> Result<Self, String> {
        let ours = e2e::standfast().map_err(|error| error.to_string())?;
        let theirs = e2e::keepalived().map_err(|error| error.to_string())?;
        let lab = Lab::build(Plan { nodes: 3, links: 1 }).map_err(to_text)?;
        Ok(Self {
            lab,
            subjects: [ours.clone(), ours, theirs],
            faults: [None; 3],
            kills: Default::default(),
            revision: 0,
            history: String::new(),
            before: Vec::new(),
            usage: Vec::new(),
        })
    }

    /// Starts all daemons and waits until the services are held.
    pub(crate) fn start(&mut self) -> Result<(), String> {
        for number in 1..=3 {
            self.lab.write(number, CHECK, CHECKS[0]).map_err(to_text)?;
            self.lab.write(number, KEY, "0123456789abcdef0123456789abcdef\n").map_err(to_text)?;
            // The kernel takes a moment until its own addresses are final.
            let state = wait_until(LIMIT, || {
                let state = leftovers::kernel(self.lab.node(number)).ok()?;
                (!state.iter().any(|line| line.contains(" tentative "))).then_some(state)
            });
            self.before.push(state.ok_or("the addresses stay tentative")?);
        }
        for number in 1..=3 {
            self.launch(number).map_err(to_text)?;
        }
        self.wait_stable()?;
        self.check_preferred_holders()?;
        self.usage = self.usage_by_node();
        Ok(())
    }

    /// Applies a random step and waits until the invariants hold again.
    pub(crate) fn step(&mut self, step: usize, rng: &mut Rng) -> Result<(), String> {
        let (number, what) = self.choose(step, rng);
        self.apply(&format!("step {step}"), number, what).map_err(to_text)?;
        if what == Step::Glitch(Glitch::RoleKilled) {
            self.kills[number - 1].push(step);
        }
        self.wait_stable()
    }

    /// Ends all faults, and checks for leaks while the daemons run and after they stop.
    pub(crate) fn finish(&mut self) -> Result<(), String> {
        for number in 1..=3 {
            if let Some(fault) = self.faults[number - 1] {
                self.apply("at the end", number, Step::EndFault(fault)).map_err(to_text)?;
            }
        }
        self.wait_stable()?;
        self.check_preferred_holders()?;
        let grown = wait_until(LIMIT, || {
            let now = self.usage_by_node();
            usage::growth(&self.usage, &now).is_none().then_some(())
        });
        if grown.is_none() {
            let text = usage::growth(&self.usage, &self.usage_by_node());
            return Err(format!("resource usage has grown: {}", text.unwrap_or_default()));
        }
        for number in 1..=3 {
            let ended = self.lab.daemon(number).stop(Duration::from_secs(15));
            let is_clean = ended.is_some_and(|(status, _)| status.success());
            if !is_clean && self.subjects[number - 1].is_standfast() {
                return Err(format!("n{number} did not exit cleanly after SIGTERM: {ended:?}"));
            }
        }
        for number in [1, 2] {
            let (node, before) = (self.lab.node(number), &self.before[number - 1]);
            let mut left = String::new();
            let clean = wait_until(LIMIT, || {
                left = leftovers::difference(before, &leftovers::kernel(node).ok()?);
                left.is_empty().then_some(())
            });
            if clean.is_none() {
                return Err(format!("left over on n{number}, or missing:\n{left}"));
            }
        }
        let no_processes = wait_until(LIMIT, || leftovers::processes().is_empty().then_some(()));
        no_processes.ok_or_else(|| format!("processes are left over: {:?}", leftovers::processes()))
    }

    /// The logs and steps, for a failure report.
    pub(crate) fn diagnostics(&self) -> String {
        format!("{}steps:\n{}", self.lab.diagnostics(), self.history)
    }

    fn launch(&mut self, number: usize) -> Result<(), LabError> {
        let subject = self.subjects[number - 1].clone();
        let text = conf::text(number, subject.is_standfast(), self.revision);
        self.lab.start(number, &subject, &text).map(drop)
    }

    /// Picks a random step. At most two nodes have a fault at a time, so that one can serve.
    fn choose(&self, step: usize, rng: &mut Rng) -> (usize, Step) {
        let fault: Vec<(usize, Fault)> =
            (1..=3).filter_map(|number| Some((number, self.faults[number - 1]?))).collect();
        let healthy: Vec<usize> = (1..=3).filter(|it| self.faults[it - 1].is_none()).collect();
        let standfast = |number: usize| self.subjects[number - 1].is_standfast();
        let roll = rng.below(6);
        if !fault.is_empty() && roll < 1 + fault.len() {
            let (number, fault) = rng.pick(&fault);
            return (number, Step::EndFault(fault));
        }
        if fault.len() < 2 && roll < 4 {
            let number = rng.pick(&healthy);
            return (number, Step::StartFault(Fault::random(rng, standfast(number))));
        }
        let absent = |number: usize| self.faults[number - 1].is_some_and(Fault::is_daemon_down);
        let running: Vec<usize> = (1..=3).filter(|number| !absent(*number)).collect();
        let number = rng.pick(&running);
        let glitch = Glitch::random(rng, standfast(number));
        let recent = self.kills[number - 1].iter().filter(|at| **at + KILL_WINDOW > step).count();
        let is_skipped = match glitch {
            Glitch::RoleKilled => recent >= 3,
            // A flap ends with the cable plugged in, which would end the fault.
            Glitch::CableFlaps(_) => self.faults[number - 1] == Some(Fault::Unplugged),
            _ => false,
        };
        if is_skipped {
            return (number, Step::Glitch(Glitch::Reload));
        }
        (number, Step::Glitch(glitch))
    }

    fn apply(&mut self, when: &str, number: usize, step: Step) -> Result<(), LabError> {
        let line = format!("{:8.3} {when}: n{number} {step}", self.lab.now().as_secs_f64());
        println!("{line}");
        let _ = writeln!(self.history, "{line}");
        match step {
            Step::StartFault(fault) => {
                fault.start(&self.lab, number)?;
                self.faults[number - 1] = Some(fault);
            }
            Step::EndFault(fault) => {
                fault.end(&self.lab, number)?;
                self.faults[number - 1] = None;
                if fault == Fault::Stopped {
                    self.launch(number)?;
                }
            }
            Step::Glitch(glitch) => {
                self.revision += 1;
                glitch.inject(&self.lab, number, self.revision)?;
                if glitch == Glitch::ParentKilled {
                    self.launch(number)?;
                }
            }
        }
        Ok(())
    }

    /// Waits until the invariants have held for a while.
    fn wait_stable(&self) -> Result<(), String> {
        let start = Instant::now();
        // Time for which the machine stalled does not count.
        let is_overdue = || heartbeat::remaining(start, LIMIT).is_zero();
        let mut stable_since = Instant::now();
        while stable_since.elapsed() < STABLE_PERIOD {
            if let Some(violation) = self.address_violation() {
                if is_overdue() {
                    return Err(format!("{violation}, {:?} after the last step", start.elapsed()));
                }
                stable_since = Instant::now();
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        loop {
            let Some(violation) = self.node_violation() else { return Ok(()) };
            if is_overdue() {
                return Err(format!("{violation}, {:?} after the last step", start.elapsed()));
            }
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    /// Checks that without faults the node with the highest priority holds each service, and that a client gets
    /// replies.
    fn check_preferred_holders(&self) -> Result<(), String> {
        for service in &SERVICES {
            let preferred = service.nodes[0];
            if wait_until(LIMIT, || self.holds(preferred, service.address).then_some(())).is_none()
            {
                return Err(format!("{} is not back on n{preferred}", service.address));
            }
        }
        [WEB, WEB6, SIX].into_iter().try_for_each(|address| self.check_reachable(address))
    }

    fn check_reachable(&self, address: &str) -> Result<(), String> {
        let address: IpAddr = address.parse().map_err(|_| "no address".to_owned())?;
        let meter: Meter = self.lab.meter(address, Duration::from_millis(50)).map_err(to_text)?;
        let response = meter.wait_reply(self.lab.now(), LIMIT);
        response.map(drop).ok_or_else(|| format!("{address} does not reply to the client"))
    }

    fn holds(&self, number: usize, address: &str) -> bool {
        address.parse().is_ok_and(|address| self.lab.holds(number, address))
    }

    fn standing(&self, number: usize, service: &Service) -> Standing {
        let ipv6 = service.address == SIX;
        match self.faults[number - 1] {
            // A VMAC needs no IPv6 on the interface below.
            None | Some(Fault::NoIpv6) => Standing::Candidate,
            Some(Fault::Unplugged | Fault::Stopped) => Standing::Ineligible,
            Some(Fault::CheckFails) => {
                if ipv6 {
                    Standing::Candidate
                } else {
                    Standing::Ineligible
                }
            }
            Some(Fault::SmallMtu) => {
                if ipv6 {
                    Standing::Ineligible
                } else {
                    Standing::Candidate
                }
            }
            Some(Fault::CutOff | Fault::OutputDropped | Fault::Frozen) => Standing::Isolated,
            Some(Fault::InputDropped) => Standing::SendOnly,
        }
    }

    /// Describes a violation of the invariants on address holders, if there is one.
    fn address_violation(&self) -> Option<String> {
        for service in &SERVICES {
            let Service { address, nodes, .. } = service;
            let (mut candidates, mut holders, mut is_held_by_send_only) = (0, Vec::new(), false);
            for number in *nodes {
                let holds = self.holds(*number, address);
                match self.standing(*number, service) {
                    Standing::Candidate => {
                        candidates += 1;
                        holders.extend(holds.then_some(*number));
                    }
                    Standing::Ineligible if holds => {
                        let fault = self.faults[number - 1];
                        return Some(format!("n{number} holds {address}, though {fault:?}"));
                    }
                    Standing::SendOnly => is_held_by_send_only |= holds,
                    Standing::Ineligible | Standing::Isolated => {}
                }
            }
            if holders.len() > 1 {
                return Some(format!("{address} is held by {holders:?} at once"));
            }
            if candidates > 0 && holders.is_empty() && !is_held_by_send_only {
                return Some(format!("no node holds {address}"));
            }
        }
        // An instance's excluded address moves with its virtual address.
        self.standfast_nodes().find_map(|number| {
            let (web, other) = (self.holds(number, WEB), self.holds(number, WEB6));
            let possible = !self.faults[number - 1].is_some_and(Fault::without_ipv6);
            (other != (web && possible))
                .then(|| format!("n{number}: holds {WEB}: {web}, holds {WEB6}: {other}"))
        })
    }

    /// Describes a violation within a node, if there is one: in its routes, rules or `status` output.
    fn node_violation(&self) -> Option<String> {
        self.standfast_nodes().find_map(|number| {
            let node = self.lab.node(number);
            let web = self.holds(number, WEB);
            let output = |line: &str| node.command(line).unwrap_or_default();
            let route = output(&format!("ip route show {ROUTE}")).contains("via 198.51.100.9");
            let rule = output("ip rule show").contains(&format!("lookup {TABLE}"));
            if (route, rule) != (web, web) {
                return Some(format!(
                    "n{number}: holds {WEB}: {web}, route: {route}, rule: {rule}"
                ));
            }
            if self.faults[number - 1] == Some(Fault::NoIpv6)
                && self.holds(number, SIX)
                && let Err(text) = self.check_reachable(SIX)
            {
                return Some(text);
            }
            // Ignore the exit status, which is non-zero with two masters.
            let line = "/run/lab/standfast status --json; true";
            let status = node.run_with_input(&["sh", "-c", line], "").unwrap_or_default();
            let Ok(status) = serde_json::from_str::<Value>(&status) else {
                return Some(format!("n{number}: `status` does not respond"));
            };
            SERVICES.iter().find_map(|service| {
                let holds = self.holds(number, service.address);
                let state = state(&status, service.instance);
                (holds != (state == Some("MASTER"))).then(|| {
                    let name = service.instance;
                    format!(
                        "n{number}: status says {name} is {state:?}, holds its address: {holds}"
                    )
                })
            })
        })
    }

    /// The nodes on which Standfast is running.
    fn standfast_nodes(&self) -> impl Iterator<Item = usize> {
        (1..=3).filter(|number| {
            self.subjects[number - 1].is_standfast()
                && !self.faults[number - 1].is_some_and(Fault::is_daemon_down)
        })
    }

    fn usage_by_node(&self) -> Vec<Vec<Usage>> {
        self.standfast_nodes().map(|number| usage::of(self.lab.daemon(number))).collect()
    }
}

/// The state of an instance in the output of `status --json`, at any depth.
fn state<'a>(status: &'a Value, instance: &str) -> Option<&'a str> {
    match status {
        Value::Object(map) => match map.get("instances") {
            Some(Value::Array(list)) => {
                list.iter().find(|it| it["name"] == instance)?["state"].as_str()
            }
            _ => map.values().find_map(|value| state(value, instance)),
        },
        _ => None,
    }
}

fn to_text(error: LabError) -> String {
    error.to_string()
}
