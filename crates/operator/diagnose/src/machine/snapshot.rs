//! A snapshot of the host, filled in by the caller. Values that could not be determined are `None` or absent, and the
//! checks that need them are skipped.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use keepalived_conf::adverts::Barrier;
use keepalived_conf::model::Network;
use netlink::nftables::RuleLocation;

/// Kernel settings that [`HostSnapshot::settings`] should have, as paths below `/proc/sys`.
pub const SETTINGS: [&str; 9] = [
    "fs/nr_open",
    "net/ipv4/conf/all/arp_filter",
    "net/ipv4/conf/all/arp_ignore",
    "net/ipv4/conf/all/rp_filter",
    "net/ipv4/ip_forward",
    "net/ipv4/ip_nonlocal_bind",
    "net/ipv6/conf/all/forwarding",
    "net/ipv6/ip_nonlocal_bind",
    "net/netfilter/nf_conntrack_max",
];

/// Those of each interface: `*` is its name.
pub const OF_INTERFACES: [&str; 4] = [
    "net/ipv4/conf/*/arp_ignore",
    "net/ipv4/conf/*/rp_filter",
    "net/ipv6/conf/*/accept_ra",
    "net/ipv6/conf/*/disable_ipv6",
];

/// A snapshot of a machine.
#[derive(Clone, Debug, Default)]
pub struct HostSnapshot {
    /// Major and minor version of Linux.
    pub kernel: Option<(u32, u32)>,
    /// A cloud whose network carries neither multicast nor ARP announcements.
    pub cloud: Option<String>,
    /// Seconds since 1970.
    pub now: i64,
    /// Whether something keeps the clock right.
    pub clock_is_kept: Option<bool>,
    /// No program is installed that could keep it right.
    pub lacks_timekeeper: bool,
    /// Folders to which nothing can be written, because the disk is full.
    pub full_folders: Vec<&'static str>,
    /// Capabilities that nobody on this machine can have, as in a container: `NET_ADMIN`.
    pub denied: Vec<&'static str>,
    /// Kernel settings.
    pub settings: BTreeMap<String, String>,
    /// Connections that the firewall keeps in mind.
    pub tracked_connections: Option<u64>,
    /// Network interfaces.
    pub interfaces: Vec<Interface>,
    /// Gateways that `/etc/network/interfaces` names, where no table has a default route of their family.
    pub lost_gateways: Vec<IpAddr>,
    /// Machines other than this one that answer for addresses of this one, or for virtual IPs.
    pub answers: Vec<AddressProbe>,
    /// Firewall rules that drop adverts.
    pub barriers: Vec<Barrier>,
    /// Ports of the proxy at virtual IPs that the firewall closes to everybody.
    pub closed: Vec<(SocketAddr, RuleLocation)>,
    /// Ports of a `bfd_instance` that it closes to everybody.
    pub closed_bfd: BTreeMap<u16, RuleLocation>,
    /// The port of the fast takeover, if it closes that.
    pub closed_takeover: Option<(u16, RuleLocation)>,
    /// Why the kernel rejects the rules of a drain.
    pub drain_rules_error: Option<String>,
    /// There is no `/dev/net/tun`.
    pub lacks_tun: bool,
    /// The kernel has no `CONFIG_INET_DIAG_DESTROY`.
    pub lacks_socket_destroy: bool,
    /// What FRR says of announced addresses, if it answers.
    pub routing: Option<Routing>,
    /// IPVS.
    pub balancing: Option<Modules>,
    /// Scripts that cannot be run, or should not be run like this.
    pub scripts: Vec<Script>,
    /// Daemons that run.
    pub programs: Vec<Program>,
    /// The daemon answers on its socket.
    pub daemon_answers: bool,
    /// The keepalived.conf of its service, if it is missing or empty.
    pub unwritten_file: Option<PathBuf>,
    /// Services that start with the machine: `keepalived`, `standfast`, `haproxy`, `standfast-proxy`.
    pub enabled: BTreeSet<String>,
    /// Services are run by init scripts, or by nothing.
    pub lacks_systemd: bool,
    /// Of these four those with files, or settings by `systemctl edit`, that the service in their place lacks.
    pub edited: Vec<&'static str>,
    /// Enabled services of any name, each with one of the four that its administrator has made it need: the service or its program.
    pub tied: Vec<(String, &'static str)>,
    /// HAProxy itself is installed.
    pub has_haproxy: bool,
    /// Certificates that the proxy shows.
    pub certificates: Vec<Certificate>,
    /// Files of these in which the certificate of the issuer has expired.
    pub expired_chains: Vec<PathBuf>,
    /// Files of `ca-file` whose authorities have all expired or are about to, with the end of the last one.
    pub ending_authorities: BTreeMap<PathBuf, i64>,
    /// Files of `crl-file`, by which clients or servers are judged, with a list that has expired.
    pub expired_lists: Vec<PathBuf>,
    /// Such files, each with the names of the trusted authorities of which it has no list.
    pub missing_lists: BTreeMap<PathBuf, BTreeSet<String>>,
    /// Files of `crl-file` with a newer list than the running proxy has.
    pub unloaded_lists: Vec<PathBuf>,
    /// Variables of haproxy.cfg that were written for the proxy's service after its start.
    pub unloaded_variables: Vec<String>,
    /// Folders that the configuration needs and that are not there.
    pub missing_folders: Vec<Folder>,
    /// Areas that could not be looked at, and why.
    pub unseen: Vec<(&'static str, String)>,
}

impl HostSnapshot {
    /// A kernel setting that is a number.
    pub(crate) fn number(&self, setting: &str) -> Option<u64> {
        self.settings.get(setting)?.parse().ok()
    }

    /// What counts for an interface: the greater one of its own value and that for all.
    pub(crate) fn greater(&self, family: &str, interface: &str, name: &str) -> Option<u64> {
        let of = |which: &str| self.number(&format!("net/{family}/conf/{which}/{name}"));
        Some(of("all").unwrap_or(0).max(of(interface)?))
    }

    /// A process of Keepalived itself, if our daemon does not run.
    #[must_use]
    pub fn original_daemon(&self) -> Option<&Program> {
        let mut daemons = self.programs.iter().filter(|it| it.role == "keepalived");
        let runs_ours = self.daemon_answers || daemons.clone().any(|it| it.is_ours);
        daemons.next().filter(|_| !runs_ours)
    }

    /// The interface of this name.
    #[must_use]
    pub fn interface(&self, name: &str) -> Option<&Interface> {
        self.interfaces.iter().find(|it| it.name == name)
    }
}

/// A network interface.
#[derive(Clone, Debug, Default)]
pub struct Interface {
    /// Its name.
    pub name: String,
    /// Administratively up.
    pub is_up: bool,
    /// It has a carrier.
    pub is_running: bool,
    /// `lo`
    pub is_loopback: bool,
    /// It can send to multicast groups.
    pub has_multicast: bool,
    /// Its card merges received TCP segments.
    pub has_large_receive_offload: bool,
    /// Its own addresses, without those of virtual routers.
    pub addresses: Vec<Network>,
    /// If it joins others.
    pub bond: Option<Bond>,
}

/// A bond.
#[derive(Clone, Debug, Default)]
pub struct Bond {
    /// How often links are looked at, ms; 0: never.
    pub monitoring: u32,
    /// ARP is asked instead.
    pub asks_arp: bool,
    /// Its ports, and whether they have a link.
    pub ports: Vec<(String, bool)>,
}

/// Who else has an address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AddressProbe {
    /// The address.
    pub address: Ipv4Addr,
    /// Where it was asked.
    pub interface: String,
    /// Whether this machine has it too.
    pub is_ours: bool,
    /// How it stands on the interface, if it is here and the running daemon has not put it there.
    pub by_hand: Option<Network>,
    /// Hardware addresses that answered.
    pub others: Vec<String>,
}

/// What FRR's bgpd says.
#[derive(Clone, Debug, Default)]
pub struct Routing {
    /// What it calls itself to its neighbours.
    pub router_id: Option<IpAddr>,
    /// The addresses that are announced now, and how many neighbours are told of each.
    pub told: Vec<(IpAddr, usize)>,
    /// Neighbours with which BGP is up, and the BFD that is asked for is not.
    pub without_bfd: Vec<String>,
}

/// Kernel modules.
#[derive(Clone, Debug, Default)]
pub struct Modules {
    /// IPVS is there.
    pub is_loaded: bool,
    /// Modules that are there or can be loaded; `None`: that cannot be known, as in a container.
    pub available: Option<BTreeSet<String>>,
}

/// A script with a problem.
#[derive(Clone, Debug)]
pub struct Script {
    /// The program.
    pub program: String,
    /// What is wrong.
    pub problem: String,
    /// What to do; may be empty.
    pub remedy: String,
    /// It is not run at all.
    pub is_fatal: bool,
}

/// A daemon that runs.
#[derive(Clone, Debug, Default)]
pub struct Program {
    /// `keepalived` or `haproxy`: what it does.
    pub role: &'static str,
    /// Its process.
    pub pid: u32,
    /// It is Standfast.
    pub is_ours: bool,
    /// Another file has taken the place of its program.
    pub is_replaced: bool,
    /// The service that has started it, as in `keepalived`.
    pub service: Option<String>,
    /// A configuration file of its command line that does not exist any more.
    pub lost_file: Option<PathBuf>,
    /// Where it listens for TCP.
    pub listens: Vec<SocketAddr>,
    /// The addresses that stand in the file of a Keepalived; none where they cannot be known.
    pub named: Vec<IpAddr>,
    /// Descriptors in use, and how many it may use.
    pub descriptors: Option<(u64, u64)>,
}

/// A certificate.
#[derive(Clone, Debug)]
pub struct Certificate {
    /// Its file.
    pub path: PathBuf,
    /// From when on it should have been replaced, seconds since 1970.
    pub overdue: i64,
    /// Valid until, seconds since 1970.
    pub until: i64,
    /// The same of the one that the running proxy has read from this file.
    pub served_until: Option<i64>,
    /// An authority renews it by ACME.
    pub is_managed: bool,
    /// A frontend serves it. Others are shown to servers, peers or senders of logs.
    pub is_of_frontend: bool,
}

/// A folder that is missing.
#[derive(Clone, Debug)]
pub struct Folder {
    /// Where.
    pub path: PathBuf,
    /// The keyword that needs it.
    pub keyword: &'static str,
    /// What does not work without.
    pub without: &'static str,
}
