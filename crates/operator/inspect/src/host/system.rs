//! Reads the state of this machine from /proc, /sys and /etc.

use std::collections::BTreeSet;
use std::fs;
use std::io::{BufRead as _, BufReader, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;

use diagnose::machine::snapshot::{Bond, Modules, Program, Routing};
use proxy_master::options as haproxy;
use supervisor::machine::is_standfast;
use supervisor::options as keepalived;

use crate::services::{self, enabled};

/// The chassis asset tag of every Azure virtual machine.
const AZURE: &str = "7783-7084-3265-9085-8269-3286-77";

fn read(path: impl AsRef<Path>) -> Option<String> {
    Some(fs::read_to_string(path).ok()?.trim().to_owned())
}

/// Major and minor version of Linux.
pub(super) fn kernel() -> Option<(u32, u32)> {
    let release = read("/proc/sys/kernel/osrelease")?;
    let mut numbers = release.split(|c: char| !c.is_ascii_digit()).map(str::parse);
    Some((numbers.next()?.ok()?, numbers.next()?.ok()?))
}

/// A cloud whose network carries neither multicast nor ARP announcements.
pub(super) fn cloud() -> Option<String> {
    let dmi = |name: &str| read(Path::new("/sys/class/dmi/id").join(name)).unwrap_or_default();
    let vendor = dmi("sys_vendor");
    let known = [
        ("Amazon EC2", "Amazon EC2"),
        ("Google", "Google Cloud"),
        ("DigitalOcean", "DigitalOcean"),
        ("Hetzner", "Hetzner Cloud"),
    ];
    let named = known.iter().find(|(start, _)| vendor.starts_with(start));
    let azure = || (dmi("chassis_asset_tag") == AZURE).then_some("Azure");
    named.map(|(_, name)| *name).or_else(azure).map(str::to_owned)
}

/// The gateways in the files of ifupdown.
pub(super) fn gateways() -> Vec<IpAddr> {
    let parts = fs::read_dir("/etc/network/interfaces.d").into_iter().flatten().flatten();
    let files = parts.map(|it| it.path()).chain([PathBuf::from("/etc/network/interfaces")]);
    let gateway = |line: &str| line.trim().strip_prefix("gateway")?.trim().parse().ok();
    let texts: Vec<String> = files.filter_map(read).collect();
    let named: BTreeSet<IpAddr> =
        texts.iter().flat_map(|it| it.lines()).filter_map(gateway).collect();
    named.into_iter().collect()
}

/// Whether no time synchronisation service is installed.
pub(super) fn lacks_timekeeper() -> bool {
    let names = ["systemd-timesyncd", "chrony", "chronyd", "ntp", "ntpd", "ntpsec", "openntpd"];
    let folders = ["/usr/lib/systemd/system", "/lib/systemd/system", "/etc/systemd/system"];
    let is_installed = |name| {
        folders.iter().any(|folder| Path::new(folder).join(format!("{name}.service")).exists())
    };
    Path::new("/run/systemd/system").exists() && !names.into_iter().any(is_installed)
}

/// Our directories, and those with files that operators edit, whose file system is full.
pub fn full_folders() -> Vec<&'static str> {
    let folders = ["/etc", "/run", "/tmp", "/var/lib/standfast", "/var/log"];
    folders.into_iter().filter(|it| sys::disk::is_full(Path::new(it))).collect()
}

/// The needed capabilities that the bounding set lacks.
pub(super) fn denied() -> Vec<&'static str> {
    const NEEDED: [(&str, u32); 3] = [("NET_ADMIN", 12), ("NET_RAW", 13), ("NET_BIND_SERVICE", 10)];
    let status = read("/proc/self/status").unwrap_or_default();
    let bounds = status.lines().find_map(|line| line.strip_prefix("CapBnd:"));
    let Some(Ok(bounds)) = bounds.map(|it| u64::from_str_radix(it.trim(), 16)) else {
        return Vec::new();
    };
    let lacking = NEEDED.iter().filter(|(_, bit)| bounds & 1 << bit == 0);
    lacking.map(|(name, _)| *name).collect()
}

/// The state of a bond; `None` if the interface is not a bond.
pub(super) fn bond(interface: &str) -> Option<Bond> {
    let folder = Path::new("/sys/class/net").join(interface).join("bonding");
    let ports = read(folder.join("slaves"))?;
    let number = |name: &str| read(folder.join(name)).and_then(|it| it.parse().ok()).unwrap_or(0);
    let has_link = |port: &str| {
        let state = Path::new("/sys/class/net").join(port).join("bonding_slave/mii_status");
        read(state).is_none_or(|it| it == "up")
    };
    Some(Bond {
        monitoring: number("miimon"),
        has_arp_monitoring: number("arp_interval") > 0,
        ports: ports.split_whitespace().map(|it| (it.to_owned(), has_link(it))).collect(),
    })
}

/// IPVS and its schedulers.
pub(super) fn modules() -> Modules {
    let release = read("/proc/sys/kernel/osrelease").unwrap_or_default();
    let folder = Path::new("/lib/modules").join(release);
    let lists = ["modules.dep", "modules.builtin"].map(|name| read(folder.join(name)));
    let names = |text: &String| {
        let paths = text.lines().filter_map(|line| line.split(':').next());
        let files = paths.filter_map(|path| path.rsplit('/').next()?.split(".ko").next());
        files.filter(|name| name.starts_with("ip_vs")).map(str::to_owned).collect::<Vec<_>>()
    };
    let is_known = lists.iter().any(Option::is_some);
    Modules {
        is_loaded: Path::new("/proc/net/ip_vs").exists(),
        available: is_known.then(|| lists.iter().flatten().flat_map(names).collect()),
    }
}

/// FRR's BGP state for these addresses; `None` if FRR does not respond.
pub(super) fn routing(announced: impl Iterator<Item = IpAddr>) -> Option<Routing> {
    let summary = query_frr("show bgp ipv4 unicast summary json")?;
    let routable =
        announced.filter(|ip| !matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local()));
    let advertised = routable.map(|ip| {
        let (family, prefix_length) = if ip.is_ipv4() { ("ipv4", 32) } else { ("ipv6", 128) };
        let response = query_frr(&format!("show bgp {family} unicast {ip}/{prefix_length} json"));
        let neighbours = response.and_then(|it| Some(it.get("advertisedTo")?.as_object()?.len()));
        (ip, neighbours.unwrap_or(0))
    });
    let router_id = summary.get("routerId").and_then(|it| it.as_str()?.parse().ok());
    Some(Routing {
        router_id,
        advertised: advertised.collect(),
        without_bfd: without_bfd().unwrap_or_default(),
    })
}

/// The established BGP neighbours whose BFD session is not up. A session that was never up does not affect BGP.
fn without_bfd() -> Option<Vec<String>> {
    let neighbours = query_frr("show bgp neighbors json")?;
    let lacking = neighbours.as_object()?.iter().filter(|&(_, it)| {
        it["bgpState"] == "Established"
            && it.get("peerBfdInfo").is_some_and(|bfd| bfd["status"] != "Up")
    });
    Some(lacking.map(|(name, _)| name.clone()).collect())
}

/// Runs a read-only command through FRR's own client.
fn query_frr(command: &str) -> Option<serde_json::Value> {
    let words = ["5", "vtysh", "-d", "bgpd", "-c", command];
    let output = Command::new("timeout").args(words).output().ok()?;
    serde_json::from_slice(&output.stdout).ok()
}

/// Each original service, paired with ours.
const PAIRS: [(&str, &str); 2] = [("keepalived", "standfast"), ("haproxy", "standfast-proxy")];

/// The assignments of a unit.
fn assignments(text: &str) -> impl Iterator<Item = (&str, &str)> {
    let lines = text.lines().map(str::trim).filter(|line| !line.starts_with(['#', ';']));
    lines.filter_map(|line| line.split_once('='))
}

/// The names that a drop-in file sets, except for the program and its options: `LimitNOFILE`, `Environment=NAME`.
fn settings(text: &str) -> BTreeSet<String> {
    let is_program = |(name, value): &(&str, &str)| {
        ["ExecStart", "ExecReload"].contains(name) || original_program(name, value).is_some()
    };
    let names = assignments(text).filter(|it| !is_program(it)).flat_map(|(name, value)| {
        let variables = value.split_whitespace().filter_map(|word| Some(word.split_once('=')?.0));
        let variables = variables.map(|it| format!("{name}={}", it.trim_matches(['"', '\''])));
        if name == "Environment" { variables.collect() } else { vec![name.to_owned()] }
    });
    // The files that `MORE` names are compared separately.
    names.filter(|it| it != "Environment=MORE").collect()
}

/// The settings that a complete unit, usually a copy of a packaged one, has in addition: variables, limits, the user.
fn own_settings(unit: &str) -> BTreeSet<String> {
    const PACKAGED: [&str; 7] = [
        "CONFIG",
        "PIDFILE",
        "EXTRAOPTS",
        "OPTIONS",
        "CFGDIR",
        "KEEPALIVED_OPTIONS",
        "DAEMON_ARGS",
    ];
    let is_shared = |file: &str| {
        let name =
            services::FOLDERS.iter().find_map(|it| file.trim_start_matches('-').strip_prefix(it));
        matches!(name, Some("/haproxy" | "/keepalived"))
    };
    let has_file =
        assignments(unit).any(|(name, file)| name == "EnvironmentFile" && !is_shared(file));
    let is_own = |name: &String| match name.split_once('=') {
        Some((_, variable)) => !PACKAGED.contains(&variable),
        None if name == "EnvironmentFile" => has_file,
        None => name.starts_with("Limit") || name == "User",
    };
    settings(unit).into_iter().filter(is_own).collect()
}

/// What the administrator has set for a service. This includes the variables in its environment files, because the same
/// line may name other files in another unit (`%N`).
fn all_settings(service: &str, original: &str) -> BTreeSet<String> {
    let variables = services::variables(service, original);
    let lines = assignments(&variables).map(|(name, _)| format!("Environment={name}="));
    let unit: Vec<String> = lines.chain([services::unit(service)]).collect();
    &settings(&services::drop_ins(service)) | &own_settings(&unit.join("\n"))
}

/// The original program that a line of a unit runs.
fn original_program(name: &str, value: &str) -> Option<&'static str> {
    let matches =
        |program: &&str| value.split_whitespace().next() == Some(&format!("/usr/sbin/{program}"));
    PAIRS
        .map(|(original, _)| original)
        .into_iter()
        .find(matches)
        .filter(|_| name.starts_with("Exec"))
}

/// The services with configuration files or added settings that the other service of their pair lacks.
pub(super) fn edited() -> Vec<&'static str> {
    let mut edited = Vec::new();
    for (original, own) in PAIRS.into_iter().filter(|it| !services::is_alias(it.0, it.1)) {
        for (service, other) in [(original, own), (own, original)] {
            let [set, known] = [service, other].map(|it| all_settings(it, original));
            let [files, read] = [service, other].map(|it| services::files(&[it], original));
            let defaults = services::files(&[], original);
            let is_empty = |folder| fs::read_dir(folder).is_ok_and(|mut it| it.next().is_none());
            let is_lost =
                |file| !read.contains(file) && !defaults.contains(file) && !is_empty(file);
            if !set.is_subset(&known) || files.iter().any(is_lost) {
                edited.push(service);
            }
        }
    }
    edited
}

/// Those of the four services that a unit depends on: it starts or stops with them, or runs their program.
fn dependencies(text: &str) -> Vec<&'static str> {
    const DEPENDENCY_SETTINGS: [&str; 6] =
        ["Requires", "Requisite", "BindsTo", "PartOf", "Wants", "Upholds"];
    let of_line = |(name, value): (&str, &str)| {
        let is_named =
            |service: &&str| value.split_whitespace().any(|it| it == format!("{service}.service"));
        let separate = PAIRS.into_iter().filter(|it| !services::resolves_to(it.1, it.0));
        let all = separate.flat_map(<[&str; 2]>::from);
        all.filter(is_named)
            .filter(|_| DEPENDENCY_SETTINGS.contains(&name))
            .chain(original_program(name, value))
            .collect::<Vec<_>>()
    };
    assignments(text).flat_map(of_line).collect()
}

/// The enabled services, each with a service that the administrator has made it depend on.
pub(super) fn tied() -> Vec<(String, &'static str)> {
    let ours = enabled();
    let of = |service: String| {
        let text = [services::unit(&service), services::drop_ins(&service)].join("\n");
        // Another service may be meant to run the original program.
        let counts =
            |line: &&str| ours.contains(&service) || !line.trim_start().starts_with("Exec");
        let lines: Vec<&str> = text.lines().filter(counts).collect();
        dependencies(&lines.join("\n")).into_iter().map(move |it| (service.clone(), it))
    };
    services::all_enabled().into_iter().flat_map(of).collect()
}

/// Whether Standfast's proxy is running or enabled at boot. HAProxy may be installed as well.
pub fn runs_own_proxy() -> bool {
    enabled().contains("standfast-proxy")
        || programs().iter().any(|program| program.role == "haproxy" && program.is_ours)
}

/// Whether the original HAProxy is used instead of our proxy, so that the last exit of ours is irrelevant.
pub fn runs_original_proxy() -> bool {
    runs_only_original("haproxy") && !enabled().contains("standfast-proxy")
}

/// Whether the original program is running now and ours is not, regardless of which is enabled at boot.
pub fn runs_only_original(role: &str) -> bool {
    let all: Vec<_> = programs().into_iter().filter(|it| it.role == role).collect();
    !all.is_empty() && all.iter().all(|it| !it.is_ours)
}

/// The proxy service that is enabled at boot, if no proxy is running.
pub fn idle_proxy_service() -> Option<&'static str> {
    let enabled = enabled();
    let service = ["standfast-proxy", "haproxy"].into_iter().find(|it| enabled.contains(*it))?;
    daemons().all(|(_, role)| role != "haproxy").then_some(service)
}

/// The running daemons, except those in other network namespaces, such as containers.
pub(super) fn programs() -> Vec<Program> {
    daemons().filter_map(|(pid, role)| program(pid, role)).collect()
}

/// Whether there are daemons that only root may inspect.
pub(super) fn has_hidden_daemons() -> bool {
    let is_hidden = |(pid, _)| {
        let network = fs::read_link(format!("/proc/{pid}/ns/net"));
        network.is_err_and(|error| error.kind() == ErrorKind::PermissionDenied)
    };
    daemons().any(is_hidden)
}

/// The processes named `keepalived` or `haproxy`, and ours under a link such as `haproxy-internal`, but not
/// `haproxy_exporter`.
fn daemons() -> impl Iterator<Item = (u32, &'static str)> {
    sys::process::ids().into_iter().flatten().filter_map(|pid| {
        let name = read(format!("/proc/{pid}/comm"))?;
        let role = process::name::original(&name)?;
        let is_link =
            || fs::read_link(format!("/proc/{pid}/exe")).is_ok_and(|it| is_standfast(&it));
        (name == role || is_link()).then_some((pid, role))
    })
}

fn program(pid: u32, role: &'static str) -> Option<Program> {
    let folder = Path::new("/proc").join(pid.to_string());
    let network = fs::read_link(folder.join("ns/net")).ok()?;
    if network != fs::read_link("/proc/self/ns/net").ok()? {
        return None;
    }
    let file = fs::read_link(folder.join("exe")).ok()?;
    let limits = read(folder.join("limits")).unwrap_or_default();
    let limit = limits.lines().find_map(|line| line.strip_prefix("Max open files"));
    let limit = limit.and_then(|it| it.split_whitespace().next()?.parse().ok());
    let used = fs::read_dir(folder.join("fd")).ok().map(|it| it.count() as u64);
    let service = read(folder.join("cgroup")).and_then(|groups| service(&groups));
    let files = read(folder.join("cmdline")).and_then(|it| files(role, &it)).unwrap_or_default();
    let root = folder.join("root");
    let (lost_file, named) = if role == "haproxy" || is_standfast(&file) {
        (lost_file(files, &root), None)
    } else {
        // Keepalived's default path depends on how it was built, so no file is reported as lost.
        (None, files.first().and_then(|it| named(it, &root)))
    };
    Some(Program {
        role,
        pid,
        is_ours: is_standfast(&file),
        is_replaced: is_replaced(&file),
        service,
        lost_file,
        listens: if role == "haproxy" { listens(&folder) } else { Vec::new() },
        configured_addresses: named.unwrap_or_default(),
        descriptors: used.zip(limit),
    })
}

/// The TCP listening addresses of the process with this directory in /proc.
fn listens(folder: &Path) -> Vec<SocketAddr> {
    const LISTENING: &str = "0A";
    let descriptors = fs::read_dir(folder.join("fd")).into_iter().flatten().flatten();
    let own: BTreeSet<PathBuf> = descriptors.flat_map(|it| fs::read_link(it.path())).collect();
    let of_table = |name| {
        let file = fs::File::open(folder.join(name)).into_iter();
        let lines = file.flat_map(|it| BufReader::new(it).lines().map_while(Result::ok)).skip(1);
        // The kernel lists listening sockets before the connections, which may be many.
        lines.take_while(|line| line.split_whitespace().nth(3) == Some(LISTENING))
    };
    let of_line = |line: String| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let socket = PathBuf::from(format!("socket:[{}]", fields.get(9)?));
        socket_address(fields.get(1).filter(|_| own.contains(&socket))?)
    };
    ["net/tcp", "net/tcp6"].into_iter().flat_map(of_table).filter_map(of_line).collect()
}

/// `0100007F:0050`: the address is in words of the machine's byte order.
fn socket_address(text: &str) -> Option<SocketAddr> {
    let (ip, port) = text.split_once(':')?;
    let word = |at| u32::from_str_radix(ip.get(at..at + 8)?, 16).ok().map(u32::to_ne_bytes);
    let bytes = (0..ip.len()).step_by(8).map(word).collect::<Option<Vec<_>>>()?.concat();
    let ip = match <[u8; 4]>::try_from(&*bytes) {
        Ok(bytes) => IpAddr::from(bytes),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?).to_canonical(),
    };
    Some(SocketAddr::new(ip, u16::from_str_radix(port, 16).ok()?))
}

/// Whether the executable of a process, as /proc names it, was deleted and replaced by another file.
fn is_replaced(program: &Path) -> bool {
    let name = program.to_str().and_then(|it| it.strip_suffix(" (deleted)"));
    name.is_some_and(|it| Path::new(it).exists())
}

/// The files of a daemon's command line.
fn files(role: &str, command_line: &str) -> Option<Vec<PathBuf>> {
    let args: Vec<String> =
        command_line.split_terminator('\0').skip(1).map(str::to_owned).collect();
    if role == "haproxy" {
        let Ok(haproxy::Action::Run(options)) = haproxy::parse(&args) else { return None };
        Some(options.files)
    } else {
        let Ok(keepalived::Action::Run(options)) = keepalived::parse(&args) else { return None };
        // `keepalived role …` reads no file, and a pattern is not the name of one.
        let is_pattern = options.config.to_string_lossy().contains(['*', '?', '[', '{']);
        (options.unexpected.is_empty() && !is_pattern).then(|| vec![options.config])
    }
}

/// The addresses in a keepalived.conf below `root`; `None` if includes or variables may add more.
fn named(file: &Path, root: &Path) -> Option<Vec<IpAddr>> {
    let file = Some(root.join(file.strip_prefix("/").ok()?)).filter(|it| it.is_file())?;
    let text = read(file)?;
    let lines = text.lines().filter_map(|line| line.split(['#', '!']).next());
    let words = lines.flat_map(|it| it.split([' ', '\t', '/', '{', '}', '"']));
    let is_incomplete =
        words.clone().any(|it| it.starts_with("include") || it.contains(['$', '~']));
    (!is_incomplete).then(|| words.filter_map(|it| it.parse().ok()).collect())
}

/// The first of a daemon's files that is missing both here and below its `root`, which may be a container's.
fn lost_file(files: Vec<PathBuf>, root: &Path) -> Option<PathBuf> {
    let is_missing = |file: &Path| matches!(file.try_exists(), Ok(false));
    files.into_iter().find(|file| {
        file.strip_prefix("/").is_ok_and(|below| is_missing(file) && is_missing(&root.join(below)))
    })
}

/// The systemd service of a process, from its cgroups.
fn service(groups: &str) -> Option<String> {
    let paths = groups.lines().filter_map(|line| line.split(':').nth(2));
    let mut paths = paths.filter_map(|path| path.strip_prefix("/system.slice/"));
    paths.find_map(|path| {
        path.split('/').find_map(|it| it.strip_suffix(".service")).map(str::to_owned)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kernel_version_is_read_and_unknown_bond_is_absent() {
        assert!(kernel().unwrap() >= (4, 0));
        assert!(bond("no-such-bond").is_none());
    }

    #[test]
    fn settings_of_a_service_are_listed_by_name() {
        let text = "[Service]\n#Nice=1\nLimitNOFILE=9\nExecStart=\nExecStart=/x -f a=b\n\
                    Environment=\"A=1 2\" B=3\nEnvironmentFile=/x\n";
        let names = ["Environment=A", "Environment=B", "EnvironmentFile", "LimitNOFILE"];
        assert_eq!(settings(text), names.map(str::to_owned).into());
        let programs = "ExecStart=/x\nExecReload=/x\nExecStartPre=/usr/sbin/haproxy -c\n";
        assert_eq!(settings(programs), BTreeSet::new());
    }

    #[test]
    fn unit_depends_on_required_services_and_programs_that_it_runs() {
        let text = "After=standfast.service\n#Wants=standfast.service\nBindsTo=a.service haproxy.service\n\
                    ExecStartPre=/usr/sbin/keepalived -t\nExecStartPre=-/usr/sbin/haproxy -c\n";
        assert_eq!(dependencies(text), ["haproxy", "keepalived"]);
    }

    #[test]
    fn pattern_or_file_in_a_container_is_not_reported_as_lost() {
        let root = tempfile::tempdir().unwrap();
        fs::write(root.path().join("inside.conf"), "").unwrap();
        let is_lost = |file| {
            let files = files("keepalived", &format!("keepalived\0-f\0{file}\0"));
            lost_file(files.unwrap_or_default(), root.path()).is_some()
        };
        let files = ["/gone.conf", "/inside.conf", "/etc/*.conf", "relative.conf"];
        assert_eq!(files.map(is_lost), [true, false, false, false]);
    }

    #[test]
    fn service_is_found_from_the_cgroup() {
        assert_eq!(service("0::/system.slice/haproxy.service").as_deref(), Some("haproxy"));
        let old = "4:memory:/system.slice/a.service\n1:name=systemd:/system.slice/a.service";
        assert_eq!(service(old).as_deref(), Some("a"));
        let template = "0::/system.slice/system-haproxy.slice/haproxy@a.service";
        assert_eq!(service(template).as_deref(), Some("haproxy@a"));
        assert_eq!(service("0::/system.slice/docker-1234.scope"), None);
        assert_eq!(service("0::/user.slice/user-0.slice/session-1.scope"), None);
    }
}
