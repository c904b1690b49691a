//! A cluster of separate hosts that each run several programs, and a client. It is the fixture of the scenarios
//! and of the tests of the whole product.

use std::fmt::Write as _;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use crate::command::{CommandOutput, Running};
use crate::daemon::Daemon;
use crate::host::PACKAGES;
use crate::journal::{Observation, wait_for};
use crate::subject::Subject;
use crate::topology::binds_of;
use crate::{Lab, LabError, Namespace, Plan, packages};

/// The timeout of every wait in a scenario.
pub const LIMIT: Duration = Duration::from_secs(30);

/// A lab of hosts ([`crate::Namespace::make_host`]) and their programs. Dropping it stops everything.
#[derive(Debug)]
pub struct Cluster {
    // Dropped before the lab, because the programs run on its machines.
    programs: Vec<(usize, Daemon)>,
    lab: Lab,
}

impl Cluster {
    /// Builds `nodes` hosts that can run these subjects, with the packages of `tools/deps lab` if `needs_packages` is
    /// set. The process must be in a sandbox ([`crate::enter`]).
    pub fn build(
        nodes: usize,
        subjects: &[&Subject],
        needs_packages: bool,
    ) -> Result<Self, LabError> {
        Self::with_packages(nodes, subjects, packages::folder().filter(|_| needs_packages))
    }

    /// As [`Cluster::build`], with the unpacked packages in this folder.
    pub fn with_packages(
        nodes: usize,
        subjects: &[&Subject],
        packages: Option<PathBuf>,
    ) -> Result<Self, LabError> {
        let mut binds = binds_of(subjects.iter().copied());
        binds.extend(packages.map(|folder| (folder, PACKAGES.to_owned())));
        Self::from_plan(Plan { nodes, links: 1 }, &binds)
    }

    /// As [`Cluster::build`], without packages, and with `links` links between all hosts.
    pub fn with_links(nodes: usize, links: usize, subjects: &[&Subject]) -> Result<Self, LabError> {
        Self::from_plan(Plan { nodes, links }, &binds_of(subjects.iter().copied()))
    }

    fn from_plan(plan: Plan, binds: &[(PathBuf, String)]) -> Result<Self, LabError> {
        let lab = Lab::build_with(plan, binds)?;
        for machine in lab.nodes().iter().chain([lab.client()]) {
            machine.make_host()?;
        }
        Ok(Self { programs: Vec::new(), lab })
    }

    #[must_use]
    pub fn lab(&self) -> &Lab {
        &self.lab
    }

    /// The time on the lab's clock.
    #[must_use]
    pub fn now(&self) -> Duration {
        self.lab.now()
    }

    /// The machine with this number, from 1.
    #[must_use]
    pub fn node(&self, number: usize) -> &Namespace {
        self.lab.node(number)
    }

    /// Starts the proxy that goes with `daemon` and then `daemon`, with their files in `/etc`.
    pub fn start_node(
        &mut self,
        number: usize,
        daemon: &Subject,
        keepalived_conf: &str,
        haproxy_cfg: &str,
    ) -> Result<(), LabError> {
        let daemon = daemon.with_standard_config();
        // The proxy reads it too: for the virtual IPs that it may bind, and for webhooks.
        self.node(number).write(&daemon.config, keepalived_conf)?;
        self.start(number, &daemon.proxy()?, haproxy_cfg)?;
        self.start(number, &daemon, keepalived_conf).map(drop)
    }

    /// Starts a program on machine `number` and waits until it is ready. Kills an earlier one of the same name first.
    pub fn start(
        &mut self,
        number: usize,
        subject: &Subject,
        config: &str,
    ) -> Result<&Daemon, LabError> {
        self.programs.retain(|(machine, it)| {
            *machine != number || it.subject().process_name != subject.process_name
        });
        let machine = self.lab.node(number);
        let daemon = Daemon::start(machine, subject, config, None, self.lab.clock())?;
        daemon.wait_ready(machine, LIMIT)?;
        self.programs.push((number, daemon));
        self.program(number, &subject.process_name)
    }

    /// Restarts a program with the current content of its configuration file.
    pub fn restart(&mut self, number: usize, process_name: &str) -> Result<&Daemon, LabError> {
        let subject = self.program(number, process_name)?.subject().clone();
        let config = self.lab.read(number, &subject.config);
        self.start(number, &subject, &config)
    }

    /// Powers machine `number` off: its link loses the carrier and all its processes are killed. Returns the time.
    pub fn power_off(&self, number: usize) -> Result<Duration, LabError> {
        let at = self.lab.pull(number, 0)?;
        self.lab.node(number).power_off();
        for daemon in self.on(number) {
            daemon
                .wait_exit(LIMIT)
                .ok_or_else(|| self.timeout_error(&format!("n{number} is off")))?;
        }
        self.lab.reset_addresses(number)?;
        Ok(at)
    }

    /// Powers machine `number` on and restarts its programs.
    pub fn power_on(&mut self, number: usize) -> Result<(), LabError> {
        self.lab.node(number).boot()?;
        self.lab.plug(number, 0)?;
        let programs: Vec<String> =
            self.on(number).map(|it| it.subject().process_name.clone()).collect();
        programs.iter().try_for_each(|process_name| self.restart(number, process_name).map(drop))
    }

    /// A running or exited program of machine `number`, such as `keepalived` or `haproxy`.
    pub fn program(&self, number: usize, process_name: &str) -> Result<&Daemon, LabError> {
        let found = self.on(number).find(|it| it.subject().process_name == process_name);
        found.ok_or_else(|| LabError::Missing(format!("{process_name} on n{number}")))
    }

    /// All programs of machine `number`.
    pub fn on(&self, number: usize) -> impl Iterator<Item = &Daemon> {
        self.programs.iter().filter(move |(machine, _)| *machine == number).map(|(_, it)| it)
    }

    /// Starts `standfast ARGUMENTS` on machine `number`, in the background. A shell reads the arguments.
    pub fn spawn(&self, number: usize, arguments: &str) -> Result<Running<'_>, LabError> {
        Running::start(self, number, arguments)
    }

    /// As [`Cluster::spawn`], but waits until the command exits.
    pub fn run(&self, number: usize, arguments: &str) -> Result<CommandOutput, LabError> {
        self.spawn(number, arguments)?.wait()
    }

    /// Waits until a program of machine `number` logs `text`, after `since`.
    pub fn wait_line(
        &self,
        number: usize,
        process_name: &str,
        text: &str,
        since: Duration,
    ) -> Result<(), LabError> {
        let line = self.program(number, process_name)?.wait_line(text, since, LIMIT);
        line.map(drop).ok_or_else(|| {
            self.timeout_error(&format!("{process_name} on n{number} logs `{text}`"))
        })
    }

    /// Waits until machine `number` gets `address` after `since`, and returns the time.
    pub fn wait_holder(
        &self,
        number: usize,
        address: IpAddr,
        since: Duration,
    ) -> Result<Duration, LabError> {
        self.lab
            .wait_address(number, address, true, since, LIMIT)
            .ok_or_else(|| self.timeout_error(&format!("n{number} gets {address}")))
    }

    /// [`wait_for`], at most [`LIMIT`]. The error has the logs of all programs.
    pub fn until<O: Observation>(
        &self,
        what: &str,
        probe: impl FnMut() -> O,
    ) -> Result<O::Found, LabError> {
        wait_for(what, LIMIT, probe).map_err(|error| match error {
            LabError::Timeout { what, .. } => self.timeout_error(&what),
            other => other,
        })
    }

    /// A timeout error for the condition `what`, with the logs of all programs.
    #[must_use]
    pub fn timeout_error(&self, what: &str) -> LabError {
        LabError::Timeout { what: what.to_owned() + &self.logs(), limit: LIMIT }
    }

    /// The last lines of each program's log.
    #[must_use]
    pub fn logs(&self) -> String {
        let mut logs = String::new();
        for (number, daemon) in &self.programs {
            let process_name = &daemon.subject().process_name;
            let _ = write!(logs, "\nlog of {process_name} on n{number}:\n{}", daemon.tail(25));
        }
        logs
    }
}
