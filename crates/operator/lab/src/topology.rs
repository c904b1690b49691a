//! The lab: machines, a switch per link, a client, and cables that can be pulled.
//!
//! ```text
//!        n1         n2        client
//!     eth0 eth1  eth0 eth1   eth0 eth1
//!       │    │     │    │      │    │
//!     ──┴────┼─────┴────┼──────┴────┼──  sw0  198.51.100.0/24  2001:db8:0::/64
//!            └──────────┴───────────┘    sw1  203.0.113.0/24   2001:db8:1::/64
//! ```
//!
//! The switch is a separate machine with a bridge per link. The capture runs there and records every frame that a
//! machine sends, with the kernel's timestamp.

use std::fmt::Write as _;
use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::time::{Duration, SystemTime};

use tempfile::TempDir;

use crate::capture::{Capture, CapturedFrame, Port};
use crate::daemon::Daemon;
use crate::journal::{Journal, wait_until};
use crate::meter::Meter;
use crate::packet::{Advert, Packet};
use crate::sandbox::FILES;
use crate::subject::Subject;
use crate::watch::{AddressChange, Watcher};
use crate::{LabError, Namespace};

/// The lab's clock. All times are measured from when the lab was built.
#[derive(Debug, Clone, Copy)]
pub struct Clock(SystemTime);

impl Clock {
    /// A clock that starts now.
    #[must_use]
    pub fn start() -> Self {
        Self(SystemTime::now())
    }

    /// The time since the start.
    #[must_use]
    pub fn now(&self) -> Duration {
        self.at(SystemTime::now())
    }

    /// The given time on this clock.
    #[must_use]
    pub fn at(&self, time: SystemTime) -> Duration {
        time.duration_since(self.0).unwrap_or_default()
    }
}

/// The size of a lab.
#[derive(Debug, Clone, Copy)]
pub struct Plan {
    /// Machines `n1`, `n2`… that run daemons.
    pub nodes: usize,
    /// Links of each machine: `eth0`, `eth1`…
    pub links: usize,
}

impl Default for Plan {
    fn default() -> Self {
        Self { nodes: 2, links: 1 }
    }
}

/// Dropping a lab stops everything in it.
#[derive(Debug)]
pub struct Lab {
    clock: Clock,
    // Fields are dropped in order, so the users of a machine come before it.
    daemons: Vec<Option<Daemon>>,
    _capture: Capture,
    _watchers: Vec<Watcher>,
    frames: Journal<CapturedFrame>,
    changes: Journal<AddressChange>,
    nodes: Vec<Namespace>,
    client: Namespace,
    switch: Namespace,
    links: usize,
    base: TempDir,
}

/// The bind mounts of the installed programs: `/run/lab/keepalived` and `/run/lab/standfast`.
pub(crate) fn binds() -> Vec<(PathBuf, String)> {
    // Finding Standfast runs it, which is slow in an emulated machine.
    static INSTALLED: LazyLock<[Option<Subject>; 2]> =
        LazyLock::new(|| [Subject::keepalived(), Subject::standfast()]);
    binds_of(INSTALLED.iter().flatten())
}

/// The bind mounts of these subjects' programs.
pub(crate) fn binds_of<'a>(
    subjects: impl IntoIterator<Item = &'a Subject>,
) -> Vec<(PathBuf, String)> {
    let mut binds: Vec<(PathBuf, String)> = Vec::new();
    for subject in subjects {
        let name = subject.to_string();
        if binds.iter().all(|(_, taken)| *taken != name) {
            binds.push((subject.program.clone(), name));
        }
    }
    binds
}

impl Lab {
    /// Builds a lab. The process must be in a sandbox ([`crate::enter`]).
    pub fn build(plan: Plan) -> Result<Self, LabError> {
        Self::build_with(plan, &binds())
    }

    /// As [`Lab::build`], with these subjects instead of the installed programs.
    pub fn build_for(plan: Plan, subjects: &[&Subject]) -> Result<Self, LabError> {
        Self::build_with(plan, &binds_of(subjects.iter().copied()))
    }

    /// As [`Lab::build`], with the given programs visible in each machine as `/run/lab/NAME`.
    pub fn build_with(plan: Plan, programs: &[(PathBuf, String)]) -> Result<Self, LabError> {
        let io = |source| LabError::Io { what: "create a directory for the lab".into(), source };
        let clock = Clock::start();
        let base = tempfile::Builder::new().prefix("lab-").tempdir_in(FILES).map_err(io)?;
        // Script security checks every directory in a script's path.
        fs::set_permissions(base.path(), std::os::unix::fs::PermissionsExt::from_mode(0o755))
            .map_err(io)?;
        let make = |name: &str| Namespace::create(name, &base.path().join(name), programs);
        let switch = make("switch")?;
        let nodes: Vec<Namespace> =
            (1..=plan.nodes).map(|number| make(&format!("n{number}"))).collect::<Result<_, _>>()?;
        let client = make("client")?;
        let machines = || nodes.iter().chain([&client]);
        for machine in machines() {
            disable_dad(machine)?;
        }
        let changes = Journal::default();
        let watchers = nodes
            .iter()
            .map(|node| Watcher::start(node, clock, changes.clone()))
            .collect::<Result<Vec<_>, _>>()?;
        let mut wiring = String::new();
        for link in 0..plan.links {
            let _ = writeln!(wiring, "link add sw{link} type bridge mcast_snooping 0");
            let _ = writeln!(wiring, "link set sw{link} up");
            for (index, machine) in machines().enumerate() {
                let (port, mac) = (port(machine.name(), link), mac(index, link));
                let _ = writeln!(
                    wiring,
                    "link add {port} type veth peer name eth{link} address {mac} netns {}",
                    machine.tid(),
                );
                let _ = writeln!(wiring, "link set {port} master sw{link} up");
            }
        }
        switch.run_with_input(&["ip", "-batch", "-"], &wiring)?;
        for (index, machine) in machines().enumerate() {
            let links = (0..plan.links).map(|link| interface_commands(index, plan.nodes, link));
            let batch = format!("link set lo up\n{}", links.collect::<String>());
            machine.run_with_input(&["ip", "-batch", "-"], &batch)?;
        }
        for machine in machines() {
            wait_for_carrier(machine, plan.links)?;
        }
        let ports = ports(&switch, &nodes, &client, plan.links)?;
        let frames = Journal::default();
        let capture = Capture::start(&switch, ports, clock, frames.clone())?;
        let daemons = nodes.iter().map(|_| None).collect();
        Ok(Self {
            clock,
            daemons,
            _capture: capture,
            _watchers: watchers,
            frames,
            changes,
            nodes,
            client,
            switch,
            links: plan.links,
            base,
        })
    }

    /// The time since the lab was built.
    #[must_use]
    pub fn now(&self) -> Duration {
        self.clock.now()
    }

    pub(crate) fn clock(&self) -> Clock {
        self.clock
    }

    /// Removes all but a machine's own addresses, as a reboot would.
    pub(crate) fn reset_addresses(&self, number: usize) -> Result<(), LabError> {
        let links = (0..self.links).map(|link| {
            format!(
                "addr flush dev eth{link}\n{}",
                interface_commands(number - 1, self.nodes.len(), link)
            )
        });
        self.node(number)
            .run_with_input(&["ip", "-batch", "-"], &links.collect::<String>())
            .map(drop)
    }

    /// The machine with this number, from 1.
    ///
    /// # Panics
    ///
    /// When there is no such machine.
    #[must_use]
    pub fn node(&self, number: usize) -> &Namespace {
        &self.nodes[number - 1]
    }

    /// All machines that can run a daemon.
    #[must_use]
    pub fn nodes(&self) -> &[Namespace] {
        &self.nodes
    }

    #[must_use]
    pub fn client(&self) -> &Namespace {
        &self.client
    }

    #[must_use]
    pub fn switch(&self) -> &Namespace {
        &self.switch
    }

    /// The directory of the machines' files.
    #[must_use]
    pub fn directory(&self) -> &Path {
        self.base.path()
    }

    /// Writes a file of a machine; `path` begins with `/run/` or `/tmp/`. Scripts (`#!`) are
    /// made executable.
    pub fn write(&self, number: usize, path: &str, text: &str) -> Result<(), LabError> {
        self.node(number).write(path, text)
    }

    /// Reads a file of a machine; empty when it does not exist.
    #[must_use]
    pub fn read(&self, number: usize, path: &str) -> String {
        self.node(number).read(path)
    }

    /// Starts a daemon on machine `number` with the given configuration. A daemon that exits at once is not an error.
    pub fn start(
        &mut self,
        number: usize,
        subject: &Subject,
        config: &str,
    ) -> Result<&Daemon, LabError> {
        self.launch(number, subject, config, None)
    }

    /// As [`Lab::start`], with the given arguments in place of [`Subject::options`].
    pub fn start_with(
        &mut self,
        number: usize,
        subject: &Subject,
        config: &str,
        options: &[&str],
    ) -> Result<&Daemon, LabError> {
        self.launch(number, subject, config, Some(options))
    }

    fn launch(
        &mut self,
        number: usize,
        subject: &Subject,
        config: &str,
        options: Option<&[&str]>,
    ) -> Result<&Daemon, LabError> {
        let daemon = &mut self.daemons[number - 1];
        *daemon = None;
        let machine = &self.nodes[number - 1];
        Ok(daemon.insert(Daemon::start(machine, subject, config, options, self.clock)?))
    }

    /// The running or exited daemon of machine `number`.
    ///
    /// # Panics
    ///
    /// When none was started.
    #[must_use]
    pub fn daemon(&self, number: usize) -> &Daemon {
        self.daemons[number - 1].as_ref().unwrap_or_else(|| panic!("no daemon on n{number}"))
    }

    /// The daemons that were started and not replaced, with their machines' numbers.
    pub fn daemons(&self) -> impl Iterator<Item = (usize, &Daemon)> {
        self.daemons
            .iter()
            .enumerate()
            .filter_map(|(index, daemon)| Some((index + 1, daemon.as_ref()?)))
    }

    /// Pulls a machine's cable, so that it loses the carrier. Returns the time.
    pub fn pull(&self, number: usize, link: usize) -> Result<Duration, LabError> {
        self.port_state(number, link, "down")
    }

    /// Plugs the cable back in. Returns the time.
    pub fn plug(&self, number: usize, link: usize) -> Result<Duration, LabError> {
        self.port_state(number, link, "up")
    }

    fn port_state(&self, number: usize, link: usize, state: &str) -> Result<Duration, LabError> {
        let at = self.now();
        let port = port(self.node(number).name(), link);
        self.switch.command(&format!("ip link set {port} {state}"))?;
        Ok(at)
    }

    /// Makes the switch drop all frames from and to a machine, while the carrier stays up. The capture still records
    /// what the machine sends. Returns the time.
    pub fn mute(&self, number: usize, link: usize) -> Result<Duration, LabError> {
        let at = self.now();
        let port = port(self.node(number).name(), link);
        self.switch.command(&format!("ip link set {port} nomaster"))?;
        Ok(at)
    }

    /// Undoes [`Lab::mute`]. Returns the time.
    pub fn unmute(&self, number: usize, link: usize) -> Result<Duration, LabError> {
        let at = self.now();
        let port = port(self.node(number).name(), link);
        self.switch.command(&format!("ip link set {port} master sw{link}"))?;
        Ok(at)
    }

    /// Starts a meter that pings `target` from the client.
    pub fn meter(&self, target: IpAddr, interval: Duration) -> Result<Meter, LabError> {
        Meter::start(&self.client, target, interval, self.clock)
    }

    /// Everything that was captured.
    #[must_use]
    pub fn frames(&self) -> &Journal<CapturedFrame> {
        &self.frames
    }

    /// All changes of addresses on the machines.
    #[must_use]
    pub fn changes(&self) -> &Journal<AddressChange> {
        &self.changes
    }

    /// The advertisements that machine `number` sent since `since`, with their times.
    #[must_use]
    pub fn adverts(&self, number: usize, since: Duration) -> Vec<(Duration, Advert)> {
        let name = self.node(number).name();
        self.frames.with_entries(|frames| {
            frames
                .iter()
                .filter(|frame| frame.node == name && frame.at >= since)
                .filter_map(|frame| match &frame.packet {
                    Packet::Advert(advert) => Some((frame.at, (**advert).clone())),
                    _ => None,
                })
                .collect()
        })
    }

    /// Waits for an advertisement of machine `number` that `wanted` accepts, sent after `since`.
    #[must_use]
    pub fn wait_advert(
        &self,
        number: usize,
        since: Duration,
        limit: Duration,
        wanted: impl Fn(&Advert) -> bool,
    ) -> Option<(Duration, Advert)> {
        let name = self.node(number).name();
        self.frames.wait(limit, |frames| {
            frames.iter().filter(|frame| frame.node == name && frame.at >= since).find_map(
                |frame| match &frame.packet {
                    Packet::Advert(advert) if wanted(advert) => {
                        Some((frame.at, (**advert).clone()))
                    }
                    _ => None,
                },
            )
        })
    }

    /// Whether machine `number` has `address`, according to the netlink events so far.
    #[must_use]
    pub fn holds(&self, number: usize, address: IpAddr) -> bool {
        let name = self.node(number).name();
        self.changes.with_entries(|changes| {
            changes
                .iter()
                .rev()
                .find(|change| change.node == name && change.address == address)
                .is_some_and(|change| change.added)
        })
    }

    /// Waits for `address` to be added to (or removed from) machine `number` after `since`.
    #[must_use]
    pub fn wait_address(
        &self,
        number: usize,
        address: IpAddr,
        added: bool,
        since: Duration,
        limit: Duration,
    ) -> Option<Duration> {
        let name = self.node(number).name();
        self.changes.wait(limit, |changes| {
            changes
                .iter()
                .find(|it| {
                    it.node == name && it.address == address && it.added == added && it.at >= since
                })
                .map(|change| change.at)
        })
    }

    /// The number of links.
    #[must_use]
    pub fn links(&self) -> usize {
        self.links
    }

    /// The recent logs, packets and address changes, for a failure report.
    #[must_use]
    pub fn diagnostics(&self) -> String {
        let mut text = String::new();
        for (number, daemon) in self.daemons() {
            let _ = writeln!(text, "log of n{number} ({}):", daemon.subject());
            text += &daemon.tail(60);
        }
        text += "packets:\n";
        self.frames.with_entries(|frames| {
            for frame in &frames[frames.len().saturating_sub(60)..] {
                let at = frame.at.as_secs_f64();
                let _ = writeln!(text, "  {at:8.3} {}/{} {}", frame.node, frame.link, frame.packet);
            }
        });
        text += "addresses:\n";
        self.changes.with_entries(|changes| {
            for change in &changes[changes.len().saturating_sub(40)..] {
                let sign = if change.added { '+' } else { '-' };
                let at = change.at.as_secs_f64();
                let _ = writeln!(text, "  {at:8.3} {} {sign} {}", change.node, change.address);
            }
        });
        text
    }
}

/// The switch's side of a cable.
fn port(machine: &str, link: usize) -> String {
    format!("{machine}-{link}")
}

fn mac(index: usize, link: usize) -> String {
    format!("02:00:00:00:{link:02x}:{:02x}", index + 1)
}

/// The `ip -batch` commands that set up a machine's interface.
fn interface_commands(index: usize, nodes: usize, link: usize) -> String {
    let [v4, v6] = addresses(index, nodes, link);
    format!(
        "link set eth{link} up\naddr add {v4}/24 brd + dev eth{link}\n\
         addr add {v6}/64 dev eth{link} nodad\n"
    )
}

/// A machine's own addresses on a link: .1, .2… for the nodes, .9 for the client.
fn addresses(index: usize, nodes: usize, link: usize) -> [String; 2] {
    let host = if index == nodes { 9 } else { index + 1 };
    let network = if link == 0 { "198.51.100" } else { "203.0.113" };
    [format!("{network}.{host}"), format!("2001:db8:{link}::{host}")]
}

/// No duplicate address detection: addresses are usable at once, as on a quiet network.
fn disable_dad(machine: &Namespace) -> Result<(), LabError> {
    machine
        .run(|| {
            for scope in ["all", "default"] {
                let path = format!("/proc/sys/net/ipv6/conf/{scope}");
                fs::write(format!("{path}/accept_dad"), "0")?;
                fs::write(format!("{path}/dad_transmits"), "0")?;
                fs::write(format!("{path}/router_solicitations"), "0")?;
            }
            Ok(())
        })
        .map_err(|source| LabError::Io {
            what: "disable duplicate address detection".into(),
            source,
        })
}

/// Waits until all links of a machine are up. The kernel reports the carrier with a delay.
fn wait_for_carrier(machine: &Namespace, links: usize) -> Result<(), LabError> {
    let limit = Duration::from_secs(10);
    wait_until(limit, || {
        let text = machine.command("ip -j link show").ok()?;
        let list: serde_json::Value = serde_json::from_str(&text).ok()?;
        let up = list.as_array()?.iter().filter(|link| link["operstate"] == "UP").count();
        (up >= links).then_some(())
    })
    .ok_or_else(|| LabError::Timeout { what: format!("links of {}", machine.name()), limit })
}

/// The ports of the switch by the kernel's index.
fn ports(
    switch: &Namespace,
    nodes: &[Namespace],
    client: &Namespace,
    links: usize,
) -> Result<Vec<Port>, LabError> {
    let text = switch.command("ip -j link show")?;
    let list: serde_json::Value =
        serde_json::from_str(&text).map_err(|_| LabError::Missing("ip -j link show".into()))?;
    let index = |name: &str| {
        let all = list.as_array()?;
        let entry = all.iter().find(|entry| entry["ifname"] == name)?;
        usize::try_from(entry["ifindex"].as_u64()?).ok()
    };
    let mut ports = Vec::new();
    for machine in nodes.iter().chain([client]) {
        for link in 0..links {
            let name = port(machine.name(), link);
            let index = index(&name).ok_or_else(|| LabError::Missing(name.clone()))?;
            ports.push(Port { index, node: machine.name().to_owned(), link });
        }
    }
    Ok(ports)
}
