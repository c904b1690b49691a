//! A snapshot of the host, filled in by the caller. Values that could not be determined are `None` or absent, and the
//! checks that need them are skipped.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use keepalived_conf::adverts::FirewallDrop;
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

/// The settings of each interface; `*` is its name.
pub const INTERFACE_SETTINGS: [&str; 4] = [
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
    /// Whether the clock is synchronised.
    pub is_clock_synchronized: Option<bool>,
    /// No NTP client is installed.
    pub lacks_ntp_client: bool,
    /// Directories that cannot be written to, because the disk is full.
    pub full_folders: Vec<&'static str>,
    /// Capabilities that no process on this machine can have, as in a container: `NET_ADMIN`.
    pub denied_capabilities: Vec<&'static str>,
    /// Kernel settings by their path below `/proc/sys`.
    pub settings: BTreeMap<String, String>,
    /// The number of conntrack entries.
    pub tracked_connections: Option<u64>,
    pub interfaces: Vec<Interface>,
    /// Gateways that `/etc/network/interfaces` names, where no table has a default route of their family.
    pub lost_gateways: Vec<IpAddr>,
    /// The results of ARP probes for this machine's addresses and for virtual IPs.
    pub address_probes: Vec<AddressProbe>,
    /// Firewall rules that drop adverts.
    pub barriers: Vec<FirewallDrop>,
    /// Ports of the proxy at virtual IPs that the firewall blocks for all sources.
    pub blocked_listeners: Vec<(SocketAddr, RuleLocation)>,
    /// Ports of a `bfd_instance` that the firewall blocks for all sources.
    pub blocked_bfd_ports: BTreeMap<u16, RuleLocation>,
    /// The port of the fast takeover, if the firewall blocks it.
    pub blocked_takeover_port: Option<(u16, RuleLocation)>,
    /// Why the kernel rejects the rules of a drain.
    pub drain_rules_error: Option<String>,
    /// There is no `/dev/net/tun`.
    pub lacks_tun: bool,
    /// The kernel has no `CONFIG_INET_DIAG_DESTROY`.
    pub lacks_socket_destroy: bool,
    /// FRR's state for the announced addresses, if it responds.
    pub routing: Option<Routing>,
    /// The kernel modules of IPVS.
    pub balancing: Option<Modules>,
    /// Scripts that cannot be run, or are set up in a questionable way.
    pub scripts: Vec<Script>,
    /// Running daemons.
    pub programs: Vec<Program>,
    /// The daemon responds on its socket.
    pub daemon_responds: bool,
    /// The keepalived.conf of its service, if it is missing or empty.
    pub empty_config_file: Option<PathBuf>,
    /// Services that start with the machine: `keepalived`, `standfast`, `haproxy`, `standfast-proxy`.
    pub enabled: BTreeSet<String>,
    /// Services are run by init scripts, or there is no service manager.
    pub lacks_systemd: bool,
    /// Those of the four services that have files, or settings from `systemctl edit`, that their replacement lacks.
    pub edited: Vec<&'static str>,
    /// Enabled services of any name, each with the one of the four services, or its program, that it depends on.
    pub dependents: Vec<(String, &'static str)>,
    /// HAProxy itself is installed.
    pub has_haproxy: bool,
    /// Certificates that the proxy presents.
    pub certificates: Vec<Certificate>,
    /// Certificate files in which the issuer's certificate has expired.
    pub expired_chains: Vec<PathBuf>,
    /// Files of `ca-file` whose CA certificates have all expired or are about to, with the latest expiry time.
    pub expiring_ca_files: BTreeMap<PathBuf, i64>,
    /// Files of `crl-file` that are used to verify clients or servers, and contain an expired list.
    pub expired_crls: Vec<PathBuf>,
    /// Files of `crl-file`, each with the names of the trusted CAs for which it has no list.
    pub missing_crls: BTreeMap<PathBuf, BTreeSet<String>>,
    /// Files of `crl-file` with a newer list than the running proxy has.
    pub unloaded_crls: Vec<PathBuf>,
    /// Variables of haproxy.cfg that were set for the proxy's service after it started.
    pub unloaded_variables: Vec<String>,
    /// Directories that the configuration needs and that do not exist.
    pub missing_folders: Vec<Folder>,
    /// Areas that could not be checked, and why.
    pub unchecked: Vec<(&'static str, String)>,
}

impl HostSnapshot {
    /// A kernel setting that is a number.
    pub(crate) fn number(&self, setting: &str) -> Option<u64> {
        self.settings.get(setting)?.parse().ok()
    }

    /// The effective setting of an interface: the greater of its own value and the value for `all`.
    pub(crate) fn effective_setting(
        &self,
        family: &str,
        interface: &str,
        name: &str,
    ) -> Option<u64> {
        let of = |which: &str| self.number(&format!("net/{family}/conf/{which}/{name}"));
        Some(of("all").unwrap_or(0).max(of(interface)?))
    }

    /// A process of Keepalived itself, if our daemon does not run.
    #[must_use]
    pub fn original_daemon(&self) -> Option<&Program> {
        let mut daemons = self.programs.iter().filter(|it| it.role == "keepalived");
        let runs_ours = self.daemon_responds || daemons.clone().any(|it| it.is_ours);
        daemons.next().filter(|_| !runs_ours)
    }

    #[must_use]
    pub fn interface(&self, name: &str) -> Option<&Interface> {
        self.interfaces.iter().find(|it| it.name == name)
    }
}

/// A network interface.
#[derive(Clone, Debug, Default)]
pub struct Interface {
    pub name: String,
    /// Administratively up.
    pub is_up: bool,
    /// It has a carrier.
    pub is_running: bool,
    /// `lo`
    pub is_loopback: bool,
    /// It can send to multicast groups.
    pub has_multicast: bool,
    /// Its network card merges received TCP segments.
    pub has_large_receive_offload: bool,
    /// Its own addresses, without those of virtual routers.
    pub addresses: Vec<Network>,
    /// Set if the interface is a bond.
    pub bond: Option<Bond>,
}

#[derive(Clone, Debug, Default)]
pub struct Bond {
    /// The link monitoring interval in milliseconds; 0: disabled.
    pub monitoring: u32,
    /// The bond uses ARP monitoring instead.
    pub has_arp_monitoring: bool,
    /// Its ports, and whether they have a link.
    pub ports: Vec<(String, bool)>,
}

/// The result of an ARP probe for an address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AddressProbe {
    pub address: Ipv4Addr,
    /// The interface on which the probe was sent.
    pub interface: String,
    /// Whether this machine has it too.
    pub is_ours: bool,
    /// The address with its prefix, if it is on the interface and the running daemon has not added it.
    pub static_address: Option<Network>,
    /// The MAC addresses that replied.
    pub others: Vec<String>,
}

/// The state that FRR's bgpd reports.
#[derive(Clone, Debug, Default)]
pub struct Routing {
    /// The BGP router ID.
    pub router_id: Option<IpAddr>,
    /// The currently announced addresses, each with the number of neighbours that it is advertised to.
    pub advertised: Vec<(IpAddr, usize)>,
    /// Neighbours with which BGP is up, but the configured BFD session is not.
    pub without_bfd: Vec<String>,
}

/// Kernel modules.
#[derive(Clone, Debug, Default)]
pub struct Modules {
    /// IPVS is loaded.
    pub is_loaded: bool,
    /// Modules that are loaded or can be loaded; `None`: unknown, as in a container.
    pub available: Option<BTreeSet<String>>,
}

/// A script with a problem.
#[derive(Clone, Debug)]
pub struct Script {
    pub program: String,
    /// A description of the problem.
    pub problem: String,
    /// A command that fixes it; may be empty.
    pub remedy: String,
    /// It is not run at all.
    pub is_fatal: bool,
}

/// A running daemon.
#[derive(Clone, Debug, Default)]
pub struct Program {
    /// `keepalived` or `haproxy`: the program that it is or replaces.
    pub role: &'static str,
    pub pid: u32,
    /// It is Standfast.
    pub is_ours: bool,
    /// Its executable has been replaced on disk.
    pub is_replaced: bool,
    /// The service that has started it, as in `keepalived`.
    pub service: Option<String>,
    /// A configuration file of its command line that does not exist any more.
    pub lost_file: Option<PathBuf>,
    /// Its listening TCP addresses.
    pub listens: Vec<SocketAddr>,
    /// For Keepalived, the addresses in its configuration file; empty if they are unknown.
    pub configured_addresses: Vec<IpAddr>,
    /// Descriptors in use, and how many it may use.
    pub descriptors: Option<(u64, u64)>,
}

#[derive(Clone, Debug)]
pub struct Certificate {
    pub path: PathBuf,
    /// When it should have been replaced, in seconds since 1970.
    pub overdue: i64,
    /// Valid until, seconds since 1970.
    pub until: i64,
    /// The expiry time of the certificate that the running proxy has loaded from this file.
    pub served_until: Option<i64>,
    /// It is renewed through ACME.
    pub is_managed: bool,
    /// A frontend serves it. Other certificates are presented to servers, peers or log senders.
    pub is_of_frontend: bool,
}

/// A missing directory.
#[derive(Clone, Debug)]
pub struct Folder {
    pub path: PathBuf,
    /// The keyword that needs it.
    pub keyword: &'static str,
    /// What fails without it.
    pub consequence: &'static str,
}
