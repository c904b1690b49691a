//! Test harness for the core: configuration as text, in-memory checks and kernel, and all outputs
//! as lines of text.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use control::overrides::{Action, Override, Target};
use keepalived_conf::lower::{BuiltinNames, lower};
use keepalived_conf::model::Model;
use keepalived_conf::{Options, load_text};
use netlink::ipvs::{Entry, Forwarding, Table};
use standfast_ipvs::core::{
    Answer, CheckId, CheckRequest, CheckResult, Core, Event, Input, Lookup, Now, Output, Plan,
    SavedService, ScriptId, VsKey, Weight,
};

/// Parses a configuration.
pub(crate) fn model(text: &str) -> Model {
    let loaded = load_text(text, &Options::default());
    assert!(loaded.diagnostics.is_empty(), "{:?}", loaded.diagnostics);
    lower(&loaded.tree, &BuiltinNames).model
}

/// Assigns ids to script commands.
#[derive(Clone, Debug, Default)]
pub(crate) struct Scripts(Vec<String>);

impl Scripts {
    pub(crate) fn plan(&mut self, text: &str) -> Plan {
        Plan::new(&model(text), |command| {
            let words = command.words.join(" ");
            // Simulates a script that is rejected.
            if words.contains("/refused") {
                return None;
            }
            let index = self.0.iter().position(|known| *known == words).unwrap_or_else(|| {
                self.0.push(words);
                self.0.len() - 1
            });
            Some(ScriptId(u32::try_from(index).unwrap()))
        })
    }

    fn words(&self, id: ScriptId) -> &str {
        &self.0[id.0 as usize]
    }
}

/// A command of an operator.
#[derive(Clone, Copy, Debug)]
pub(crate) enum OperatorCommand {
    Weight(u32),
    Drain { deadline: Option<Duration> },
    Disable,
    Enable,
}

/// A core and the state that its outputs have produced.
pub(crate) struct Harness {
    pub(crate) core: Core,
    pub(crate) now: Now,
    pub(crate) overrides: Vec<Override>,
    pub(crate) scripts: Scripts,
    pub(crate) checks: BTreeMap<CheckId, CheckRequest>,
    pub(crate) suspended: Vec<CheckId>,
    pub(crate) lookups: Vec<Lookup>,
    /// The kernel's table, updated from `take_changes`.
    pub(crate) kernel: Table,
    /// The number of changed services since a test last reset it.
    pub(crate) changed: usize,
    pub(crate) stopped: bool,
    pub(crate) events: Vec<Event>,
    log: Vec<String>,
}

impl Harness {
    pub(crate) fn new(text: &str) -> Self {
        Self::resumed(text, &[], Now { mono: secs(1000), unix: secs(1_700_000_000) })
    }

    pub(crate) fn resumed(text: &str, saved: &[SavedService], now: Now) -> Self {
        Self::with_overrides(text, saved, Vec::new(), now)
    }

    /// A restarted process with the same overrides.
    pub(crate) fn successor(&self, text: &str, saved: &[SavedService]) -> Self {
        Self::with_overrides(text, saved, self.overrides.clone(), self.now)
    }

    fn with_overrides(
        text: &str,
        saved: &[SavedService],
        overrides: Vec<Override>,
        now: Now,
    ) -> Self {
        let mut scripts = Scripts::default();
        let plan = scripts.plan(text);
        let mut harness = Self {
            core: Core::new(plan, saved, &overrides, now),
            overrides,
            now,
            scripts,
            checks: BTreeMap::new(),
            suspended: Vec::new(),
            lookups: Vec::new(),
            kernel: Table::new(),
            changed: 0,
            stopped: false,
            events: Vec::new(),
            log: Vec::new(),
        };
        harness.settle();
        harness
    }

    /// Carries out the core's outputs.
    pub(crate) fn settle(&mut self) {
        while let Some(output) = self.core.poll_output() {
            assert!(!self.stopped, "{output:?} after the end");
            match output {
                Output::Kernel => self.apply_changes(),
                Output::StartCheck(request) => {
                    if request.suspended {
                        self.suspended.push(request.id);
                    }
                    let id = request.id;
                    assert!(self.checks.insert(id, request).is_none(), "{id:?} started twice");
                }
                Output::StopCheck(id) => {
                    self.suspended.retain(|suspended| *suspended != id);
                    self.checks.remove(&id).expect("only a running check is stopped");
                }
                Output::SuspendCheck(id) => {
                    assert!(self.checks.contains_key(&id) && !self.suspended.contains(&id));
                    self.suspended.push(id);
                }
                Output::ResumeCheck(id) => {
                    assert!(self.checks.contains_key(&id) && self.suspended.contains(&id));
                    self.suspended.retain(|suspended| *suspended != id);
                }
                Output::StartLookup(lookup) => {
                    assert!(!self.lookups.contains(&lookup), "{lookup:?} started twice");
                    self.lookups.push(lookup);
                }
                Output::StopLookup(lookup) => {
                    assert!(self.lookups.contains(&lookup), "{lookup:?} is not running");
                    self.lookups.retain(|known| *known != lookup);
                }
                Output::Event(event) => self.record(*event),
                Output::Stopped => self.stopped = true,
            }
        }
        assert!(self.core.take_changes().is_empty(), "a change was not announced");
        assert_eq!(&self.kernel, self.core.desired());
        self.core.check_invariants();
    }

    fn apply_changes(&mut self) {
        let keys = self.core.take_changes();
        assert!(!keys.is_empty(), "`Output::Kernel` without a change");
        for key in keys {
            let before = self.kernel.remove(&key);
            let wanted = self.core.desired().get(&key);
            let differs = before.as_deref() != wanted;
            let notes = |entry: Option<&Entry>| {
                entry.map(|it| [it.excluded(), it.undecided(), it.held_back()].map(<[_]>::to_vec))
            };
            let has_changed = differs || notes(before.as_deref()) != notes(wanted);
            assert!(has_changed, "{key} did not change");
            self.changed += usize::from(differs);
            if let Some(entry) = wanted {
                let service = self.kernel.insert(key, entry.service.clone());
                for (address, destination) in entry.destinations() {
                    service.insert(address, *destination);
                }
                entry.excluded().iter().for_each(|address| service.exclude(*address));
                entry.undecided().iter().for_each(|address| service.leave_undecided(*address));
                entry.held_back().iter().for_each(|address| service.hold_back(*address));
            }
        }
    }

    fn record(&mut self, event: Event) {
        self.log.push(event.to_string());
        if let Some(notice) = &event.notice {
            let state = if notice.up { "UP" } else { "DOWN" };
            if let Some(script) = notice.script {
                self.log.push(format!("run {}", self.scripts.words(script)));
            }
            if notice.fifo {
                self.log.push(format!("fifo {} {state}", notice.subject));
            }
            if let Some(mail) = &notice.mail {
                self.log.push(format!("mail {}: {}", mail.subject, mail.body));
            }
        }
        self.events.push(event);
    }

    pub(crate) fn input(&mut self, input: Input) {
        self.core.handle(input, self.now);
        self.settle();
    }

    pub(crate) fn pass(&mut self, time: Duration) {
        self.now.mono += time;
        self.now.unix += time;
        if self.core.poll_timeout().is_some_and(|at| at <= self.now.mono) {
            self.core.handle_timeout(self.now);
            self.settle();
            assert!(self.core.poll_timeout().is_none_or(|at| at > self.now.mono));
        }
    }

    /// The checks of a server, given as address or address and port, in configuration order.
    pub(crate) fn checks_of(&self, server: &str) -> Vec<CheckId> {
        let matches = |request: &&CheckRequest| {
            request.server.to_string() == server || request.server.ip().to_string() == server
        };
        self.checks.values().filter(matches).map(|request| request.id).collect()
    }

    /// The n-th check of a server succeeds.
    pub(crate) fn up(&mut self, server: &str, n: usize) {
        self.report_weight(server, n, None);
    }

    /// Every check of a server succeeds.
    pub(crate) fn all_up(&mut self, server: &str) {
        (0..self.checks_of(server).len()).for_each(|n| self.up(server, n));
    }

    pub(crate) fn report_weight(&mut self, server: &str, n: usize, weight: Option<Weight>) {
        let id = self.checks_of(server)[n];
        let result = CheckResult::Up { weight, detail: "connected".into() };
        self.input(Input::Check { id, result });
    }

    /// The n-th check of a server fails.
    pub(crate) fn down(&mut self, server: &str, n: usize) {
        let id = self.checks_of(server)[n];
        let result = CheckResult::Down {
            failure: format!("connection refused by {server}"),
            has_response: false,
        };
        self.input(Input::Check { id, result });
    }

    /// The n-th check of a server cannot run.
    pub(crate) fn unable(&mut self, server: &str, n: usize) {
        let id = self.checks_of(server)[n];
        let result = CheckResult::Unable { reason: "no such file: /etc/ca.pem".into() };
        self.input(Input::Check { id, result });
    }

    pub(crate) fn reload(&mut self, text: &str) {
        let plan = self.scripts.plan(text);
        self.input(Input::Reload(Box::new(plan)));
    }

    pub(crate) fn stop(&mut self) {
        self.input(Input::Stop { keep: false });
        assert!(self.stopped);
    }

    pub(crate) fn command(&mut self, service: &str, server: &str, command: OperatorCommand) {
        self.command_at(&vs_key(service), address(server), command);
    }

    pub(crate) fn command_at(
        &mut self,
        service: &VsKey,
        server: SocketAddr,
        command: OperatorCommand,
    ) {
        let plan =
            self.core.plans().find(|plan| plan.key == *service).expect("the virtual server exists");
        let (virtual_server, real_server) = (plan.label.to_string(), server.to_string());
        self.command_for(&Target::RealServer { virtual_server, real_server }, command, None);
    }

    /// Adds the records of a command, which expire after `lifetime`.
    pub(crate) fn command_for(
        &mut self,
        target: &Target,
        command: OperatorCommand,
        lifetime: Option<Duration>,
    ) {
        let after = |time: Duration| role::timestamp(self.now.unix + time);
        let actions = match command {
            OperatorCommand::Weight(weight) => {
                vec![Action::Enable, Action::Weight { weight: Some(weight) }]
            }
            OperatorCommand::Drain { deadline } => {
                vec![Action::Drain { deadline: deadline.map(after) }]
            }
            OperatorCommand::Disable => vec![Action::Disable],
            OperatorCommand::Enable => vec![Action::Enable],
        };
        self.overrides.extend(actions.into_iter().map(|action| Override {
            target: target.clone(),
            action,
            by: "root".into(),
            node: "lb1".into(),
            at: after(Duration::ZERO),
            until: lifetime.map(after),
            local: false,
        }));
        self.core.set_overrides(&self.overrides, self.now);
        self.settle();
    }

    pub(crate) fn connections(&mut self, service: &str, server: &str, active: u64, inactive: u64) {
        let (service, server) = (vs_key(service), address(server));
        self.input(Input::Connections { service, server, active, inactive });
    }

    /// Resolves a name; servers that leave it have no connections.
    pub(crate) fn resolve(&mut self, name: &str, answers: &[Answer]) {
        let before = self.core.draining();
        self.resolve_busy(name, answers);
        for left in self.core.draining().into_iter().filter(|it| !before.contains(it)) {
            let (service, server) = (left.service, left.server);
            self.input(Input::Connections { service, server, active: 0, inactive: 0 });
        }
    }

    /// Resolves a name; servers that leave it still have connections.
    pub(crate) fn resolve_busy(&mut self, name: &str, answers: &[Answer]) {
        let lookup = self.lookup(name);
        self.input(Input::Resolved { lookup, answers: answers.to_vec() });
    }

    pub(crate) fn resolve_to(&mut self, name: &str, ips: &[&str]) {
        let answers: Vec<_> = ips.iter().map(|ip| Answer::address(ip.parse().unwrap())).collect();
        self.resolve(name, &answers);
    }

    pub(crate) fn fail_lookup(&mut self, name: &str) {
        let lookup = self.lookup(name);
        self.input(Input::LookupFailed { lookup, reason: "no such name".into() });
    }

    fn lookup(&self, name: &str) -> Lookup {
        self.lookups
            .iter()
            .find(|lookup| lookup.name == name)
            .expect("the lookup is running")
            .clone()
    }

    /// Takes the logged lines, without those about checks.
    pub(crate) fn take_log(&mut self) -> Vec<String> {
        let lines = std::mem::take(&mut self.log);
        lines.into_iter().filter(|line| !line.contains("_CHECK of service")).collect()
    }

    /// Takes all logged lines.
    pub(crate) fn take_full_log(&mut self) -> Vec<String> {
        std::mem::take(&mut self.log)
    }

    /// The table as text: `TCP 198.51.100.1:80 rr` and `-> 203.0.113.11:80 1`.
    pub(crate) fn table(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for (key, entry) in self.kernel.services() {
            lines.push(format!("{key} {}", entry.service.scheduler));
            for (address, destination) in entry.destinations() {
                let method = match destination.forwarding {
                    Forwarding::Nat => "",
                    Forwarding::Dr => " DR",
                    _ => " TUN",
                };
                lines.push(format!("-> {address} {}{method}", destination.weight));
            }
        }
        lines
    }

    /// Servers of the only service: `203.0.113.11:80 1`.
    pub(crate) fn servers(&self) -> Vec<String> {
        let table = self.table();
        table.iter().filter_map(|line| line.strip_prefix("-> ").map(str::to_owned)).collect()
    }
}

pub(crate) const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

pub(crate) fn address(text: &str) -> SocketAddr {
    text.parse().unwrap()
}

/// The key of `198.51.100.1:80` (TCP).
pub(crate) fn vs_key(text: &str) -> VsKey {
    VsKey::Address { protocol: netlink::ipvs::Protocol::Tcp, address: address(text) }
}

/// A `real_server` on 203.0.113.`n`, with a check and scripts `up n` and `down n`.
pub(crate) fn rs(n: u8, body: &str) -> String {
    rs_with(n, body, "TCP_CHECK {\n }")
}

pub(crate) fn rs_with(n: u8, body: &str, checks: &str) -> String {
    format!(
        " real_server 203.0.113.{n} 80 {{\n notify_up \"up {n}\"\n notify_down \"down {n}\"\n \
         smtp_alert off\n {body}\n {checks}\n }}\n"
    )
}

/// A `virtual_server` on 198.51.100.1 with scripts `quorum_up` and `quorum_down`.
pub(crate) fn vs(body: &str) -> String {
    vs_on("198.51.100.1 80", body)
}

pub(crate) fn vs_on(service: &str, body: &str) -> String {
    format!(
        "virtual_server {service} {{\n lb_algo rr\n lb_kind NAT\n protocol TCP\n \
         quorum_up \"quorum_up\"\n quorum_down \"quorum_down\"\n {body}\n}}\n"
    )
}
