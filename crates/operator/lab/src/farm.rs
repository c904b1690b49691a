//! A server farm: a client, a director that balances, and real servers.
//!
//! ```text
//!   client .9 ──── front 198.51.100.0/24, 2001:db8:0::/64 ──── director .1, VIP .100
//!     │                                                            │
//!     └─────────── back 203.0.113.0/24, 2001:db8:1::/64 ───────────┘
//!                       │          │
//!                     r1 .11     r2 .12 …   default route: the director
//! ```
//!
//! With NAT, responses go back through the director. With DR and tunnels ([`Farm::enable_direct_routing`]) the real
//! servers have the VIP themselves and respond to the client directly, over the back network.

use std::fmt::Write as _;
use std::fs;
use std::io::Read as _;
use std::path::Path;
use std::time::Duration;

use tempfile::TempDir;

use crate::daemon::Daemon;
use crate::sandbox::FILES;
use crate::subject::Subject;
use crate::{Clock, LabError, Namespace};

/// The virtual IP that clients connect to.
pub const VIP: &str = "198.51.100.100";

/// The virtual IPv6 address.
pub const VIP6: &str = "2001:db8::100";

/// Dropping a farm stops everything in it.
#[derive(Debug)]
pub struct Farm {
    clock: Clock,
    // Fields are dropped in order, so the users of a machine come before it.
    daemon: Option<Daemon>,
    director: Namespace,
    others: Option<OtherMachines>,
    _base: TempDir,
}

#[derive(Debug)]
struct OtherMachines {
    client: Namespace,
    reals: Vec<Namespace>,
    _switch: Namespace,
}

impl Farm {
    /// A director alone, with only a loopback interface. That is enough to see which table a configuration produces.
    pub fn director_only() -> Result<Self, LabError> {
        let base = create_base_directory()?;
        let director = create_machine(base.path(), "director")?;
        // Without any route the kernel treats every destination as a broadcast address.
        director.command("ip link set lo up")?;
        Ok(Self { clock: Clock::start(), daemon: None, director, others: None, _base: base })
    }

    /// A whole farm with `count` real servers (at most 80), set up for NAT.
    pub fn build(count: usize) -> Result<Self, LabError> {
        let base = create_base_directory()?;
        let create_machine = |name: &str| create_machine(base.path(), name);
        let switch = create_machine("switch")?;
        let director = create_machine("director")?;
        let client = create_machine("client")?;
        let names = (1..=count).map(|number| format!("r{number}"));
        let reals: Vec<Namespace> =
            names.map(|name| create_machine(&name)).collect::<Result<_, _>>()?;
        let machines = || [&director, &client].into_iter().chain(&reals);
        for machine in machines() {
            set_sysctls(machine)?;
        }
        let mut wiring = String::new();
        for network in ["front", "back"] {
            let _ = writeln!(wiring, "link add {network} type bridge mcast_snooping 0");
            let _ = writeln!(wiring, "link set {network} up");
        }
        for machine in machines() {
            let networks: &[&str] =
                if machine.name().starts_with('r') { &["back"] } else { &["front", "back"] };
            for network in networks {
                let port = format!("{}-{network}", machine.name());
                let tid = machine.tid();
                let _ =
                    writeln!(wiring, "link add {port} type veth peer name {network} netns {tid}");
                let _ = writeln!(wiring, "link set {port} master {network} up");
            }
        }
        switch.run_with_input(&["ip", "-batch", "-"], &wiring)?;
        for (index, machine) in machines().enumerate() {
            let batch = match index {
                0 => format!(
                    "{}{}addr add {VIP}/32 dev front\naddr add {VIP6}/128 dev front\n",
                    interface("front", 1),
                    interface("back", 1)
                ),
                1 => format!("{}{}", interface("front", 9), interface("back", 9)),
                _ => format!(
                    "{}route add default via 203.0.113.1\nroute add default via 2001:db8:1::1\n",
                    interface("back", 9 + index)
                ),
            };
            machine.run_with_input(&["ip", "-batch", "-"], &format!("link set lo up\n{batch}"))?;
        }
        let others = Some(OtherMachines { client, reals, _switch: switch });
        Ok(Self { clock: Clock::start(), daemon: None, director, others, _base: base })
    }

    /// Makes real server `number` respond to clients directly, as DR and tunnels require. It gets the VIPs without
    /// announcing them, and a route to the client that bypasses the director. The VIPs go on `interface`: `lo` or a
    /// tunnel endpoint.
    pub fn enable_direct_routing(&self, number: usize, interface: &str) -> Result<(), LabError> {
        let real = self.real(number);
        real.run(|| {
            for (name, value) in [("arp_ignore", "1"), ("arp_announce", "2"), ("rp_filter", "0")] {
                for scope in ["all", "default"] {
                    fs::write(format!("/proc/sys/net/ipv4/conf/{scope}/{name}"), value)?;
                }
            }
            Ok(())
        })
        .map_err(|source| LabError::Io { what: "set ARP for direct routing".into(), source })?;
        let batch = format!(
            "link set {interface} up\naddr add {VIP}/32 dev {interface}\n\
             addr add {VIP6}/128 dev {interface} nodad\nroute add 198.51.100.0/24 dev back\n\
             route add 2001:db8:0::/64 dev back\n",
        );
        real.run_with_input(&["ip", "-batch", "-"], &batch).map(drop)
    }

    /// The time since the farm was built.
    #[must_use]
    pub fn now(&self) -> Duration {
        self.clock.now()
    }

    /// The load balancer's machine.
    #[must_use]
    pub fn director(&self) -> &Namespace {
        &self.director
    }

    /// The client's machine.
    ///
    /// # Panics
    ///
    /// When there is only a director.
    #[must_use]
    pub fn client(&self) -> &Namespace {
        &self.others().client
    }

    /// A real server's machine, from 1.
    ///
    /// # Panics
    ///
    /// When there is no such machine.
    #[must_use]
    pub fn real(&self, number: usize) -> &Namespace {
        &self.others().reals[number - 1]
    }

    /// Starts a daemon on the director. A daemon that exits at once is not an error.
    pub fn start(
        &mut self,
        subject: &Subject,
        config: &str,
        arguments: &[&str],
    ) -> Result<&Daemon, LabError> {
        self.daemon = None;
        let options = Some(arguments);
        let daemon = Daemon::start(&self.director, subject, config, options, self.clock)?;
        Ok(self.daemon.insert(daemon))
    }

    /// Writes a new configuration and reloads the daemon.
    pub fn reload(&self, config: &str) -> Result<(), LabError> {
        self.director.write(&self.daemon().subject().config, config)?;
        self.daemon().reload();
        Ok(())
    }

    /// The running or exited daemon.
    ///
    /// # Panics
    ///
    /// When none was started.
    #[must_use]
    pub fn daemon(&self) -> &Daemon {
        self.daemon.as_ref().expect("a daemon was started")
    }

    /// The last lines of the daemon's log, for a report about a failure.
    #[must_use]
    pub fn diagnostics(&self) -> String {
        self.daemon.as_ref().map(|daemon| daemon.tail(60)).unwrap_or_default()
    }

    /// The director's IPVS table as `ipvsadm -S` prints it, sorted: one line per service and destination.
    pub fn table(&self) -> Result<Vec<String>, LabError> {
        let rules = self.director.command("ipvsadm -Sn")?;
        let mut lines: Vec<String> = rules.lines().map(|line| line.trim().to_owned()).collect();
        lines.sort();
        // The kernel may list a service twice if one is added in another namespace meanwhile.
        lines.dedup();
        Ok(lines)
    }

    /// One line for each destination that has thresholds, which `ipvsadm -S` omits.
    pub fn thresholds(&self) -> Result<Vec<String>, LabError> {
        let listing = self.director.command("ipvsadm -Ln --thresholds")?;
        let (mut service, mut lines) = (String::new(), Vec::new());
        for line in listing.lines().skip(3) {
            let words: Vec<&str> = line.split_whitespace().collect();
            match words.as_slice() {
                ["->", real, upper, lower, ..] if (*upper, *lower) != ("0", "0") => {
                    lines.push(format!("{service} -> {real} upper {upper} lower {lower}"));
                }
                ["->", ..] => {}
                [protocol, address, ..] => service = format!("{protocol} {address}"),
                _ => {}
            }
        }
        lines.sort();
        // As in `table`.
        lines.dedup();
        Ok(lines)
    }

    /// The table in `/proc/net/ip_vs`, without the connection counts. It is cheap to read, and changes only when the
    /// table does.
    #[must_use]
    pub fn table_snapshot(&self) -> Vec<String> {
        let text = self.director.run(|| read_in_pages("/proc/thread-self/net/ip_vs"));
        let line = |line: &str| {
            let words: Vec<&str> = line.split_whitespace().collect();
            match words.as_slice() {
                ["->", fields @ .., _active, _inactive] => format!("-> {}", fields.join(" ")),
                _ => words.join(" "),
            }
        };
        text.unwrap_or_default().lines().skip(3).map(line).collect()
    }

    fn others(&self) -> &OtherMachines {
        self.others.as_ref().expect("a farm with more than a director")
    }
}

/// Reads with the largest possible size, which is a page. The kernel counts the services of all namespaces while it
/// iterates, but only this namespace's when it resumes (Linux 6.1). So if another namespace has services too,
/// `net/ip_vs` lacks lines after the first page.
fn read_in_pages(path: &str) -> std::io::Result<String> {
    let mut file = fs::File::open(path)?;
    let (mut text, mut page) = (Vec::new(), vec![0; 16 * 1024]);
    loop {
        match file.read(&mut page)? {
            0 => return Ok(String::from_utf8_lossy(&text).into_owned()),
            length => text.extend_from_slice(&page[..length]),
        }
    }
}

/// Creates the directory for the machines' files.
fn create_base_directory() -> Result<TempDir, LabError> {
    let io = |source| LabError::Io { what: "create a directory for the farm".into(), source };
    let base = tempfile::Builder::new().prefix("farm-").tempdir_in(FILES).map_err(io)?;
    // Script security checks every directory in a script's path.
    fs::set_permissions(base.path(), std::os::unix::fs::PermissionsExt::from_mode(0o755))
        .map_err(io)?;
    Ok(base)
}

/// Creates a machine. The director has the daemons' programs in `/run/lab`.
fn create_machine(base: &Path, name: &str) -> Result<Namespace, LabError> {
    let programs = if name == "director" { crate::topology::binds() } else { Vec::new() };
    Namespace::create(name, &base.join(name), &programs)
}

/// Makes addresses usable at once, and enables forwarding on the director.
fn set_sysctls(machine: &Namespace) -> Result<(), LabError> {
    let router = machine.name() == "director";
    machine
        .run(move || {
            for scope in ["all", "default"] {
                let path = format!("/proc/sys/net/ipv6/conf/{scope}");
                fs::write(format!("{path}/accept_dad"), "0")?;
                fs::write(format!("{path}/router_solicitations"), "0")?;
                if router {
                    fs::write(format!("{path}/forwarding"), "1")?;
                }
            }
            if router {
                fs::write("/proc/sys/net/ipv4/ip_forward", "1")?;
            }
            Ok(())
        })
        .map_err(|source| LabError::Io { what: format!("prepare {}", machine.name()), source })
}

fn interface(network: &str, host: usize) -> String {
    let (v4, v6) = match network {
        "front" => ("198.51.100", "2001:db8:0"),
        _ => ("203.0.113", "2001:db8:1"),
    };
    format!(
        "link set {network} up\naddr add {v4}.{host}/24 brd + dev {network}\n\
         addr add {v6}::{host}/64 dev {network} nodad\n",
    )
}
