//! Three nodes, their current faults, and the invariants on their addresses.

use std::fmt::Write as _;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use e2e::dice::Dice;
use e2e::usage::{self, Usage};
use lab::journal::wait_until;
use lab::meter::Meter;
use lab::subject::Subject;
use lab::{Lab, LabError, Plan, heartbeat};
use serde_json::Value;

use crate::soak::conf::{self, CHECK, CHECKS, KEY, ROUTE, SIGNED, SIX, TABLE, WEB, WEB6};
use crate::soak::fault::{Blow, Ill, Step};
use crate::soak::leftovers;

/// How long after a step a service may be without exactly one holder: the check's interval (1 s), the longest down
/// timer (0.8 s), a node that starts and waits for that timer again, and a loaded machine.
const LIMIT: Duration = Duration::from_secs(4);

/// How long the invariants must hold before the next step.
const CALM: Duration = Duration::from_millis(1200);

/// At most three of this many steps kill a node's role, because five deaths in a minute stop the daemon by design.
const KILLS: usize = 30;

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
enum Part {
    /// The node takes part in the election.
    Plays,
    /// The node cannot serve and must not hold the address.
    Out,
    /// The node neither sends nor receives adverts, so it may or may not hold the address.
    Apart,
    /// The others receive the node's adverts and may leave the address to it, but it does not receive theirs.
    Loud,
}

pub(crate) struct Cluster {
    lab: Lab,
    subjects: [Subject; 3],
    ills: [Option<Ill>; 3],
    /// The steps at which roles were killed, by node.
    kills: [Vec<usize>; 3],
    edition: usize,
    chain: String,
    before: Vec<leftovers::Kernel>,
    usage: Vec<Vec<Usage>>,
}

impl Cluster {
    pub(crate) fn build() -> Result<Self, String> {
        let ours = e2e::standfast().map_err(|error| error.to_string())?;
        let theirs = e2e::keepalived().map_err(|error| error.to_string())?;
        let lab = Lab::build(Plan { nodes: 3, links: 1 }).map_err(say)?;
        Ok(Self {
            lab,
            subjects: [ours.clone(), ours, theirs],
            ills: [None; 3],
            kills: Default::default(),
            edition: 0,
            chain: String::new(),
            before: Vec::new(),
            usage: Vec::new(),
        })
    }

    /// Starts all daemons and waits until the services are held.
    pub(crate) fn begin(&mut self) -> Result<(), String> {
        for number in 1..=3 {
            self.lab.write(number, CHECK, CHECKS[0]).map_err(say)?;
            self.lab.write(number, KEY, "0123456789abcdef0123456789abcdef\n").map_err(say)?;
            // The kernel takes a moment until its own addresses are final.
            let state = wait_until(LIMIT, || {
                let state = leftovers::kernel(self.lab.node(number)).ok()?;
                (!state.iter().any(|line| line.contains(" tentative "))).then_some(state)
            });
            self.before.push(state.ok_or("the addresses stay tentative")?);
        }
        for number in 1..=3 {
            self.launch(number).map_err(say)?;
        }
        self.settle()?;
        self.at_home()?;
        self.usage = self.use_of_all();
        Ok(())
    }

    /// Applies a random step and waits until the invariants hold again.
    pub(crate) fn step(&mut self, step: usize, dice: &mut Dice) -> Result<(), String> {
        let (number, what) = self.choose(step, dice);
        self.carry_out(&format!("step {step}"), number, what).map_err(say)?;
        if what == Step::Takes(Blow::RoleKilled) {
            self.kills[number - 1].push(step);
        }
        self.settle()
    }

    /// Ends all faults, and checks for leaks while the daemons run and after they stop.
    pub(crate) fn finish(&mut self) -> Result<(), String> {
        for number in 1..=3 {
            if let Some(ill) = self.ills[number - 1] {
                self.carry_out("at the end", number, Step::Heals(ill)).map_err(say)?;
            }
        }
        self.settle()?;
        self.at_home()?;
        let grown = wait_until(LIMIT, || {
            let now = self.use_of_all();
            usage::growth(&self.usage, &now).is_none().then_some(())
        });
        if grown.is_none() {
            let text = usage::growth(&self.usage, &self.use_of_all());
            return Err(format!("what the daemons use has grown: {}", text.unwrap_or_default()));
        }
        for number in 1..=3 {
            let ended = self.lab.daemon(number).stop(Duration::from_secs(15));
            let well = ended.is_some_and(|(status, _)| status.success());
            if !well && self.subjects[number - 1].is_standfast() {
                return Err(format!("n{number} did not end well after SIGTERM: {ended:?}"));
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
        let alone = wait_until(LIMIT, || leftovers::processes().is_empty().then_some(()));
        alone.ok_or_else(|| format!("processes are left over: {:?}", leftovers::processes()))
    }

    /// The logs and steps, for a failure report.
    pub(crate) fn story(&self) -> String {
        format!("{}steps:\n{}", self.lab.story(), self.chain)
    }

    fn launch(&mut self, number: usize) -> Result<(), LabError> {
        let subject = self.subjects[number - 1].clone();
        let text = conf::text(number, subject.is_standfast(), self.edition);
        self.lab.start(number, &subject, &text).map(drop)
    }

    /// Picks a random step. At most two nodes have a fault at a time, so that one can serve.
    fn choose(&self, step: usize, dice: &mut Dice) -> (usize, Step) {
        let ill: Vec<(usize, Ill)> =
            (1..=3).filter_map(|number| Some((number, self.ills[number - 1]?))).collect();
        let well: Vec<usize> = (1..=3).filter(|it| self.ills[it - 1].is_none()).collect();
        let standfast = |number: usize| self.subjects[number - 1].is_standfast();
        let chance = dice.below(6);
        if !ill.is_empty() && chance < 1 + ill.len() {
            let (number, ill) = dice.pick(&ill);
            return (number, Step::Heals(ill));
        }
        if ill.len() < 2 && chance < 4 {
            let number = dice.pick(&well);
            return (number, Step::Falls(Ill::draw(dice, standfast(number))));
        }
        let absent = |number: usize| self.ills[number - 1].is_some_and(Ill::absent);
        let there: Vec<usize> = (1..=3).filter(|number| !absent(*number)).collect();
        let number = dice.pick(&there);
        let blow = Blow::draw(dice, standfast(number));
        let recent = self.kills[number - 1].iter().filter(|at| **at + KILLS > step).count();
        let spared = match blow {
            Blow::RoleKilled => recent >= 3,
            // A flap ends with the cable plugged in, which would end the fault.
            Blow::CableFlaps(_) => self.ills[number - 1] == Some(Ill::Unplugged),
            _ => false,
        };
        if spared {
            return (number, Step::Takes(Blow::Reload));
        }
        (number, Step::Takes(blow))
    }

    fn carry_out(&mut self, when: &str, number: usize, step: Step) -> Result<(), LabError> {
        let line = format!("{:8.3} {when}: n{number} {step}", self.lab.now().as_secs_f64());
        println!("{line}");
        let _ = writeln!(self.chain, "{line}");
        match step {
            Step::Falls(ill) => {
                ill.begin(&self.lab, number)?;
                self.ills[number - 1] = Some(ill);
            }
            Step::Heals(ill) => {
                ill.end(&self.lab, number)?;
                self.ills[number - 1] = None;
                if ill == Ill::Stopped {
                    self.launch(number)?;
                }
            }
            Step::Takes(blow) => {
                self.edition += 1;
                blow.strike(&self.lab, number, self.edition)?;
                if blow == Blow::ParentKilled {
                    self.launch(number)?;
                }
            }
        }
        Ok(())
    }

    /// Waits until the invariants have held for a while.
    fn settle(&self) -> Result<(), String> {
        let begin = Instant::now();
        // Time for which the machine stalled does not count.
        let late = || heartbeat::remaining(begin, LIMIT).is_zero();
        let mut calm = Instant::now();
        while calm.elapsed() < CALM {
            if let Some(wrong) = self.wrong() {
                if late() {
                    return Err(format!("{wrong}, {:?} after the last step", begin.elapsed()));
                }
                calm = Instant::now();
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        loop {
            let Some(wrong) = self.wrong_inside() else { return Ok(()) };
            if late() {
                return Err(format!("{wrong}, {:?} after the last step", begin.elapsed()));
            }
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    /// Checks that without faults the node with the highest priority holds each service, and that a client gets
    /// replies.
    fn at_home(&self) -> Result<(), String> {
        for service in &SERVICES {
            let home = service.nodes[0];
            if wait_until(LIMIT, || self.holds(home, service.address).then_some(())).is_none() {
                return Err(format!("{} is not back on n{home}", service.address));
            }
        }
        [WEB, WEB6, SIX].into_iter().try_for_each(|address| self.answers(address))
    }

    fn answers(&self, address: &str) -> Result<(), String> {
        let address: IpAddr = address.parse().map_err(|_| "no address".to_owned())?;
        let meter: Meter = self.lab.meter(address, Duration::from_millis(50)).map_err(say)?;
        let answer = meter.wait_answer(self.lab.now(), LIMIT);
        answer.map(drop).ok_or_else(|| format!("{address} does not answer the client"))
    }

    fn holds(&self, number: usize, address: &str) -> bool {
        address.parse().is_ok_and(|address| self.lab.holds(number, address))
    }

    fn part(&self, number: usize, service: &Service) -> Part {
        let ipv6 = service.address == SIX;
        match self.ills[number - 1] {
            // A VMAC needs no IPv6 on the interface below.
            None | Some(Ill::NoIpv6) => Part::Plays,
            Some(Ill::Unplugged | Ill::Stopped) => Part::Out,
            Some(Ill::CheckFails) => {
                if ipv6 {
                    Part::Plays
                } else {
                    Part::Out
                }
            }
            Some(Ill::SmallMtu) => {
                if ipv6 {
                    Part::Out
                } else {
                    Part::Plays
                }
            }
            Some(Ill::CutOff | Ill::Mute | Ill::Frozen) => Part::Apart,
            Some(Ill::Deaf) => Part::Loud,
        }
    }

    /// Describes a violation of the invariants on address holders, if there is one.
    fn wrong(&self) -> Option<String> {
        for service in &SERVICES {
            let Service { address, nodes, .. } = service;
            let (mut players, mut holders, mut loud) = (0, Vec::new(), false);
            for number in *nodes {
                let holds = self.holds(*number, address);
                match self.part(*number, service) {
                    Part::Plays => {
                        players += 1;
                        holders.extend(holds.then_some(*number));
                    }
                    Part::Out if holds => {
                        let ill = self.ills[number - 1];
                        return Some(format!("n{number} holds {address}, though {ill:?}"));
                    }
                    Part::Loud => loud |= holds,
                    Part::Out | Part::Apart => {}
                }
            }
            if holders.len() > 1 {
                return Some(format!("{address} is held by {holders:?} at once"));
            }
            if players > 0 && holders.is_empty() && !loud {
                return Some(format!("nobody holds {address}"));
            }
        }
        // An instance's excluded address moves with its virtual address.
        self.ours().find_map(|number| {
            let (web, other) = (self.holds(number, WEB), self.holds(number, WEB6));
            let possible = !self.ills[number - 1].is_some_and(Ill::without_ipv6);
            (other != (web && possible))
                .then(|| format!("n{number}: holds {WEB}: {web}, holds {WEB6}: {other}"))
        })
    }

    /// Describes a violation within a node, if there is one: in its routes, rules or `status` output.
    fn wrong_inside(&self) -> Option<String> {
        self.ours().find_map(|number| {
            let node = self.lab.node(number);
            let web = self.holds(number, WEB);
            let said = |line: &str| node.command(line).unwrap_or_default();
            let route = said(&format!("ip route show {ROUTE}")).contains("via 198.51.100.9");
            let rule = said("ip rule show").contains(&format!("lookup {TABLE}"));
            if (route, rule) != (web, web) {
                return Some(format!(
                    "n{number}: holds {WEB}: {web}, route: {route}, rule: {rule}"
                ));
            }
            if self.ills[number - 1] == Some(Ill::NoIpv6)
                && self.holds(number, SIX)
                && let Err(text) = self.answers(SIX)
            {
                return Some(text);
            }
            // Ignore the exit status, which is non-zero with two masters.
            let line = "/run/lab/standfast status --json; true";
            let status = node.feed(&["sh", "-c", line], "").unwrap_or_default();
            let Ok(status) = serde_json::from_str::<Value>(&status) else {
                return Some(format!("n{number}: `status` does not answer"));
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
    fn ours(&self) -> impl Iterator<Item = usize> {
        (1..=3).filter(|number| {
            self.subjects[number - 1].is_standfast()
                && !self.ills[number - 1].is_some_and(Ill::absent)
        })
    }

    fn use_of_all(&self) -> Vec<Vec<Usage>> {
        self.ours().map(|number| usage::of(self.lab.daemon(number))).collect()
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

fn say(error: LabError) -> String {
    error.to_string()
}
