//! The faults that a node can have, and how they are injected.

use std::fmt;
use std::fs;
use std::thread;
use std::time::Duration;

use e2e::rng::Rng;
use lab::{Lab, LabError};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::soak::conf::{self, CHECK, CHECKS, KEY, ROUTE, SIGNED, SIX, TABLE, WEB, WEB6};

/// A fault that lasts until it is ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// The cable is out: no carrier.
    Unplugged,
    /// The switch forwards nothing; the carrier stays.
    CutOff,
    /// Incoming VRRP packets are dropped.
    InputDropped,
    /// Outgoing VRRP packets are dropped.
    OutputDropped,
    /// All processes of the daemon are stopped (SIGSTOP).
    Frozen,
    /// The tracked script fails.
    CheckFails,
    /// `disable_ipv6` is set on the interface.
    NoIpv6,
    /// An MTU below 1280, which takes IPv6 away from the interface.
    SmallMtu,
    /// The daemon was stopped gracefully.
    Stopped,
}

/// A fault that is over at once, or after the given number of milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Glitch {
    /// Another program deletes a virtual address.
    AddressDeleted(&'static str),
    /// Another program deletes the virtual route.
    RouteDeleted,
    /// Another program turns the virtual route into a blackhole, and then deletes it.
    RouteChanged(u64),
    /// Another program deletes the virtual rule.
    RuleDeleted,
    /// `ip link set eth0 down`, and up again.
    LinkDown(u64),
    /// The cable is pulled and plugged in again.
    CableFlaps(u64),
    /// The interface's own IPv4 address is deleted, and added again.
    OwnAddressGone(u64),
    /// `kill -9` of the failover process.
    RoleKilled,
    /// `kill -9` of the parent process, and the daemon is started at once.
    ParentKilled,
    /// SIGHUP after a change that no other node sees.
    Reload,
    /// SIGHUP with an unusable file.
    BrokenReload(u64),
    /// SIGHUP while this file is missing.
    ReloadWithout(&'static str, u64),
}

/// One step of the test.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    EndFault(Fault),
    StartFault(Fault),
    Glitch(Glitch),
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::EndFault(fault) => write!(f, "no longer {fault:?}"),
            Self::StartFault(fault) => write!(f, "{fault:?}"),
            Self::Glitch(glitch) => write!(f, "{glitch:?}"),
        }
    }
}

impl Fault {
    /// A random fault for a node with this program. Keepalived gets only those that it recovers from.
    pub(crate) fn random(rng: &mut Rng, standfast: bool) -> Self {
        const COMMON: [Fault; 4] = [Fault::Unplugged, Fault::CutOff, Fault::Frozen, Fault::Stopped];
        const OURS: [Fault; 5] = [
            Fault::InputDropped,
            Fault::OutputDropped,
            Fault::CheckFails,
            Fault::NoIpv6,
            Fault::SmallMtu,
        ];
        let number = rng.below(if standfast { COMMON.len() + OURS.len() } else { COMMON.len() });
        COMMON.iter().chain(&OURS).nth(number).copied().unwrap_or(Self::Unplugged)
    }

    /// Whether the daemon is not running.
    pub(crate) fn is_daemon_down(self) -> bool {
        matches!(self, Self::Frozen | Self::Stopped)
    }

    /// The interface has no IPv6.
    pub(crate) fn without_ipv6(self) -> bool {
        matches!(self, Self::NoIpv6 | Self::SmallMtu)
    }

    /// Injects the fault on node `number`. [`Fault::Stopped`] stops the daemon.
    pub(crate) fn start(self, lab: &Lab, number: usize) -> Result<(), LabError> {
        let node = lab.node(number);
        match self {
            Self::Unplugged => lab.pull(number, 0).map(drop),
            Self::CutOff => lab.mute(number, 0).map(drop),
            Self::InputDropped => filter(lab, number, "input"),
            Self::OutputDropped => filter(lab, number, "output"),
            Self::Frozen => {
                signal_all(lab, number, Signal::SIGSTOP);
                Ok(())
            }
            Self::CheckFails => node.write(CHECK, CHECKS[1]),
            Self::NoIpv6 => node.command("sysctl -qw net.ipv6.conf.eth0.disable_ipv6=1").map(drop),
            Self::SmallMtu => node.command("ip link set eth0 mtu 1200").map(drop),
            Self::Stopped => {
                let limit = Duration::from_secs(15);
                let ended = lab.daemon(number).stop(limit);
                ended.map(drop).ok_or(LabError::Timeout {
                    what: "the daemon exits after SIGTERM".into(),
                    limit,
                })
            }
        }
    }

    /// Ends the fault. The caller restarts a stopped daemon.
    pub(crate) fn end(self, lab: &Lab, number: usize) -> Result<(), LabError> {
        let node = lab.node(number);
        match self {
            Self::Unplugged => lab.plug(number, 0).map(drop),
            Self::CutOff => lab.unmute(number, 0).map(drop),
            Self::InputDropped | Self::OutputDropped => {
                node.command("nft delete table inet soak").map(drop)
            }
            Self::Frozen => {
                signal_all(lab, number, Signal::SIGCONT);
                Ok(())
            }
            Self::CheckFails => node.write(CHECK, CHECKS[0]),
            Self::NoIpv6 => {
                node.command("sysctl -qw net.ipv6.conf.eth0.disable_ipv6=0")?;
                restore_ipv6_address(lab, number)
            }
            Self::SmallMtu => {
                node.command("ip link set eth0 mtu 1500")?;
                restore_ipv6_address(lab, number)
            }
            Self::Stopped => Ok(()),
        }
    }
}

impl Glitch {
    /// A random glitch for a node with this program.
    pub(crate) fn random(rng: &mut Rng, standfast: bool) -> Self {
        let pause = 20 + rng.below(900) as u64;
        let all = [
            Self::Reload,
            Self::CableFlaps(pause),
            Self::AddressDeleted(rng.pick(&[WEB, WEB6, SIX, SIGNED])),
            Self::RouteDeleted,
            Self::RouteChanged(pause),
            Self::RuleDeleted,
            Self::LinkDown(pause),
            Self::OwnAddressGone(pause),
            Self::RoleKilled,
            Self::ParentKilled,
            Self::BrokenReload(pause),
            Self::ReloadWithout(rng.pick(&[CHECK, KEY]), pause),
        ];
        all[rng.below(if standfast { all.len() } else { 2 })]
    }

    /// Injects the glitch on node `number`, whose file has this `revision`. The caller restarts a killed daemon.
    pub(crate) fn inject(self, lab: &Lab, number: usize, revision: usize) -> Result<(), LabError> {
        let node = lab.node(number);
        let daemon = lab.daemon(number);
        // Deleting fails if the node holds nothing at the moment.
        let attempt = |line: &str| drop(node.command(line));
        let file = |revision| conf::text(number, daemon.subject().is_standfast(), revision);
        match self {
            Self::AddressDeleted(address) => {
                let list = node.command("ip -o addr show")?;
                let line = list.lines().find(|line| line.contains(&format!(" {address}/")));
                let words: Vec<&str> = line.unwrap_or_default().split_whitespace().collect();
                if let [_, device, _, address, ..] = words[..] {
                    attempt(&format!("ip addr del {address} dev {device}"));
                }
            }
            Self::RouteDeleted => attempt(&format!("ip route del {ROUTE}")),
            Self::RouteChanged(pause) => {
                if !node.command(&format!("ip route show {ROUTE}"))?.is_empty() {
                    attempt(&format!("ip route change blackhole {ROUTE}"));
                    wait(pause);
                    attempt(&format!("ip route del blackhole {ROUTE}"));
                }
            }
            Self::RuleDeleted => attempt(&format!("ip rule del table {TABLE}")),
            Self::LinkDown(pause) => {
                node.command("ip link set eth0 down")?;
                wait(pause);
                node.command("ip link set eth0 up")?;
                restore_ipv6_address(lab, number)?;
            }
            Self::CableFlaps(pause) => {
                lab.pull(number, 0)?;
                wait(pause);
                lab.plug(number, 0)?;
            }
            Self::OwnAddressGone(pause) => {
                let own = format!("198.51.100.{number}/24");
                node.command(&format!("ip addr del {own} dev eth0"))?;
                wait(pause);
                node.command(&format!("ip addr add {own} brd + dev eth0"))?;
            }
            Self::RoleKilled => {
                for role in daemon.roles() {
                    let _ = kill(Pid::from_raw(role), Signal::SIGKILL);
                }
            }
            Self::ParentKilled => {
                daemon.signal(Signal::SIGKILL);
                let _ = daemon.wait_exit(Duration::from_secs(5));
            }
            Self::Reload => {
                node.write("/run/keepalived.conf", &file(revision))?;
                daemon.reload();
            }
            Self::BrokenReload(pause) => {
                let broken = file(revision).replace("eth0", "eth7");
                node.write("/run/keepalived.conf", &broken)?;
                daemon.reload();
                wait(pause);
                node.write("/run/keepalived.conf", &file(revision))?;
            }
            Self::ReloadWithout(path, pause) => {
                let (original, aside) = (node.outer_path(path), node.outer_path("/run/aside"));
                let moved = |source| LabError::Io { what: format!("move {path}"), source };
                fs::rename(&original, &aside).map_err(moved)?;
                daemon.reload();
                wait(pause);
                fs::rename(&aside, &original).map_err(moved)?;
            }
        }
        Ok(())
    }
}

/// Sleeps for the duration of a fault.
fn wait(milliseconds: u64) {
    thread::sleep(Duration::from_millis(milliseconds));
}

fn signal_all(lab: &Lab, number: usize, signal: Signal) {
    for pid in lab.daemon(number).tree() {
        let _ = kill(Pid::from_raw(pid), signal);
    }
}

/// Drops VRRP in one direction.
fn filter(lab: &Lab, number: usize, hook: &str) -> Result<(), LabError> {
    let rules = format!(
        "table inet soak {{\nchain one {{\ntype filter hook {hook} priority 0\n\
         meta l4proto 112 drop\n}}\n}}\n"
    );
    lab.node(number).run_with_input(&["nft", "-f", "-"], &rules).map(drop)
}

/// Restores the interface's own IPv6 address, which the kernel removed, as network scripts would. Does nothing while
/// IPv6 is disabled.
fn restore_ipv6_address(lab: &Lab, number: usize) -> Result<(), LabError> {
    let node = lab.node(number);
    let possible = node.command("sysctl -n net.ipv6.conf.eth0.disable_ipv6");
    if possible.is_ok_and(|value| value.trim() == "0") {
        node.command(&format!("ip addr replace 2001:db8:0::{number}/64 dev eth0 nodad"))?;
    }
    Ok(())
}
