//! Reads the state of this machine from /proc, /sys and /etc.

use std::collections::BTreeSet;
use std::fs;
use std::io::{BufRead as _, BufReader, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;

use diagnose::machine::snapshot::{Bond, Modules, Program, Routing};
use proxy_master::options as haproxy;
use supervisor::machine::is_ours;
use supervisor::options as keepalived;

use crate::services::{self, enabled};

/// Azure writes this on every chassis.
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

/// Whether no program is installed that could keep the clock right.
pub(super) fn lacks_timekeeper() -> bool {
    let names = ["systemd-timesyncd", "chrony", "chronyd", "ntp", "ntpd", "ntpsec", "openntpd"];
    let folders = ["/usr/lib/systemd/system", "/lib/systemd/system", "/etc/systemd/system"];
    let is_there = |name| {
        folders.iter().any(|folder| Path::new(folder).join(format!("{name}.service")).exists())
    };
    Path::new("/run/systemd/system").exists() && !names.into_iter().any(is_there)
}

/// Folders of ours, or of files that people edit, to which nothing can be written any more.
pub fn full_folders() -> Vec<&'static str> {
    let folders = ["/etc", "/run", "/tmp", "/var/lib/standfast", "/var/log"];
    folders.into_iter().filter(|it| sys::disk::is_full(Path::new(it))).collect()
}

/// Capabilities that nobody here can have.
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

/// What the kernel tells of a bond; `None`: it is none.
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
        asks_arp: number("arp_interval") > 0,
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

/// What FRR says of these addresses; `None`: it does not answer.
pub(super) fn routing(announced: impl Iterator<Item = IpAddr>) -> Option<Routing> {
    let summary = ask_frr("show bgp ipv4 unicast summary json")?;
    let told = announced.filter(|ip| !matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local()));
    let told = told.map(|ip| {
        let (family, whole) = if ip.is_ipv4() { ("ipv4", 32) } else { ("ipv6", 128) };
        let answer = ask_frr(&format!("show bgp {family} unicast {ip}/{whole} json"));
        let neighbours = answer.and_then(|it| Some(it.get("advertisedTo")?.as_object()?.len()));
        (ip, neighbours.unwrap_or(0))
    });
    let told = told.collect();
    let router_id = summary.get("routerId").and_then(|it| it.as_str()?.parse().ok());
    Some(Routing { router_id, told, without_bfd: without_bfd().unwrap_or_default() })
}

/// A session of BFD that has never been up does not hinder BGP.
fn without_bfd() -> Option<Vec<String>> {
    let neighbours = ask_frr("show bgp neighbors json")?;
    let lacking = neighbours.as_object()?.iter().filter(|&(_, it)| {
        it["bgpState"] == "Established"
            && it.get("peerBfdInfo").is_some_and(|bfd| bfd["status"] != "Up")
    });
    Some(lacking.map(|(name, _)| name.clone()).collect())
}

/// FRR's own client reads its sockets; nothing is changed.
fn ask_frr(question: &str) -> Option<serde_json::Value> {
    let words = ["5", "vtysh", "-d", "bgpd", "-c", question];
    let output = Command::new("timeout").args(words).output().ok()?;
    serde_json::from_slice(&output.stdout).ok()
}

/// The services of the originals, and ours.
const PAIRS: [(&str, &str); 2] = [("keepalived", "standfast"), ("haproxy", "standfast-proxy")];

/// The assignments of a unit.
fn assignments(text: &str) -> impl Iterator<Item = (&str, &str)> {
    let lines = text.lines().map(str::trim).filter(|line| !line.starts_with(['#', ';']));
    lines.filter_map(|line| line.split_once('='))
}

/// What a file of `systemctl edit` sets, but for another program or its options: `LimitNOFILE`, `Environment=NAME`.
fn settings(text: &str) -> BTreeSet<String> {
    let is_program = |(name, value): &(&str, &str)| {
        ["ExecStart", "ExecReload"].contains(name) || called(name, value).is_some()
    };
    let names = assignments(text).filter(|it| !is_program(it)).flat_map(|(name, value)| {
        let variables = value.split_whitespace().filter_map(|word| Some(word.split_once('=')?.0));
        let variables = variables.map(|it| format!("{name}={}", it.trim_matches(['"', '\''])));
        if name == "Environment" { variables.collect() } else { vec![name.to_owned()] }
    });
    // The files that it names are compared.
    names.filter(|it| it != "Environment=MORE").collect()
}

/// What a whole unit sets that those of the packages, of which it is mostly a copy, do not: variables, limits, the user.
fn own_settings(unit: &str) -> BTreeSet<String> {
    const USUAL: [&str; 7] = [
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
        Some((_, variable)) => !USUAL.contains(&variable),
        None if name == "EnvironmentFile" => has_file,
        None => name.starts_with("Limit") || name == "User",
    };
    settings(unit).into_iter().filter(is_own).collect()
}

/// What the administrator has set for a service. The variables in its files count: the same line may name other
/// files in another unit (`%N`).
fn all_settings(service: &str, original: &str) -> BTreeSet<String> {
    let variables = services::variables(service, original);
    let lines = assignments(&variables).map(|(name, _)| format!("Environment={name}="));
    let unit: Vec<String> = lines.chain([services::unit(service)]).collect();
    &settings(&services::added(service)) | &own_settings(&unit.join("\n"))
}

/// The original program that a line of a unit runs.
fn called(name: &str, value: &str) -> Option<&'static str> {
    let is_it =
        |program: &&str| value.split_whitespace().next() == Some(&format!("/usr/sbin/{program}"));
    PAIRS.map(|(original, _)| original).into_iter().find(is_it).filter(|_| name.starts_with("Exec"))
}

/// Services with files, or with settings that their administrator has added, that the other one of their pair lacks.
pub(super) fn edited() -> Vec<&'static str> {
    let mut edited = Vec::new();
    for (original, own) in PAIRS.into_iter().filter(|it| !services::is_alias(it.0, it.1)) {
        for (service, other) in [(original, own), (own, original)] {
            let [set, known] = [service, other].map(|it| all_settings(it, original));
            let [files, read] = [service, other].map(|it| services::files(&[it], original));
            let usual = services::files(&[], original);
            let is_empty = |folder| fs::read_dir(folder).is_ok_and(|mut it| it.next().is_none());
            let is_lost = |file| !read.contains(file) && !usual.contains(file) && !is_empty(file);
            if !set.is_subset(&known) || files.iter().any(is_lost) {
                edited.push(service);
            }
        }
    }
    edited
}

/// Those of our four services that a unit cannot do without: it starts or stops with them, or runs their program.
fn needs(text: &str) -> Vec<&'static str> {
    const TIES: [&str; 6] = ["Requires", "Requisite", "BindsTo", "PartOf", "Wants", "Upholds"];
    let of_line = |(name, value): (&str, &str)| {
        let is_named =
            |service: &&str| value.split_whitespace().any(|it| it == format!("{service}.service"));
        let apart = PAIRS.into_iter().filter(|it| !services::answers_to(it.1, it.0));
        let all = apart.flat_map(<[&str; 2]>::from);
        all.filter(is_named)
            .filter(|_| TIES.contains(&name))
            .chain(called(name, value))
            .collect::<Vec<_>>()
    };
    assignments(text).flat_map(of_line).collect()
}

/// Services that start with the machine, each with one that its administrator has made it need.
pub(super) fn tied() -> Vec<(String, &'static str)> {
    let ours = enabled();
    let of = |service: String| {
        let text = [services::unit(&service), services::added(&service)].join("\n");
        // Another service may be meant to run the original program.
        let counts =
            |line: &&str| ours.contains(&service) || !line.trim_start().starts_with("Exec");
        let lines: Vec<&str> = text.lines().filter(counts).collect();
        needs(&lines.join("\n")).into_iter().map(move |it| (service.clone(), it))
    };
    services::all_enabled().into_iter().flat_map(of).collect()
}

/// Whether Standfast's proxy serves here, or will after the next start of the machine: HAProxy may be
/// installed all the same.
pub fn runs_own_proxy() -> bool {
    enabled().contains("standfast-proxy")
        || programs().iter().any(|program| program.role == "haproxy" && program.is_ours)
}

/// Whether HAProxy itself serves here in the place of ours: how ours once ended does not matter then.
pub fn runs_original_proxy() -> bool {
    runs_only_original("haproxy") && !enabled().contains("standfast-proxy")
}

/// Whether the original of this name runs at this moment and ours does not, whichever starts with the machine.
pub fn runs_only_original(role: &str) -> bool {
    let all: Vec<_> = programs().into_iter().filter(|it| it.role == role).collect();
    !all.is_empty() && all.iter().all(|it| !it.is_ours)
}

/// The service of a proxy that starts with the machine, if no proxy runs.
pub fn idle_proxy_service() -> Option<&'static str> {
    let enabled = enabled();
    let service = ["standfast-proxy", "haproxy"].into_iter().find(|it| enabled.contains(*it))?;
    daemons().all(|(_, role)| role != "haproxy").then_some(service)
}

/// Daemons that run, but for those in containers: they have a network of their own.
pub(super) fn programs() -> Vec<Program> {
    daemons().filter_map(|(pid, role)| program(pid, role)).collect()
}

/// Whether there are daemons that only root may look at.
pub(super) fn are_hidden() -> bool {
    let is_hidden = |(pid, _)| {
        let network = fs::read_link(format!("/proc/{pid}/ns/net"));
        network.is_err_and(|error| error.kind() == ErrorKind::PermissionDenied)
    };
    daemons().any(is_hidden)
}

/// The processes by these names, and ours under a link such as `haproxy-internal`: `haproxy_exporter` is none.
fn daemons() -> impl Iterator<Item = (u32, &'static str)> {
    sys::process::ids().into_iter().flatten().filter_map(|pid| {
        let name = read(format!("/proc/{pid}/comm"))?;
        let role = process::name::original(&name)?;
        let is_link = || fs::read_link(format!("/proc/{pid}/exe")).is_ok_and(|it| is_ours(&it));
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
    let most = limits.lines().find_map(|line| line.strip_prefix("Max open files"));
    let most = most.and_then(|it| it.split_whitespace().next()?.parse().ok());
    let used = fs::read_dir(folder.join("fd")).ok().map(|it| it.count() as u64);
    let service = read(folder.join("cgroup")).and_then(|groups| service(&groups));
    let files = read(folder.join("cmdline")).and_then(|it| files(role, &it)).unwrap_or_default();
    let root = folder.join("root");
    let (lost_file, named) = if role == "haproxy" || is_ours(&file) {
        (lost_file(files, &root), None)
    } else {
        // Where Keepalived looks for its file depends on how it was built, so none is called lost.
        (None, files.first().and_then(|it| named(it, &root)))
    };
    Some(Program {
        role,
        pid,
        is_ours: is_ours(&file),
        is_replaced: is_replaced(&file),
        service,
        lost_file,
        listens: if role == "haproxy" { listens(&folder) } else { Vec::new() },
        named: named.unwrap_or_default(),
        descriptors: used.zip(most),
    })
}

/// Where the process of this folder in /proc listens for TCP.
fn listens(folder: &Path) -> Vec<SocketAddr> {
    const LISTENING: &str = "0A";
    let descriptors = fs::read_dir(folder.join("fd")).into_iter().flatten().flatten();
    let own: BTreeSet<PathBuf> = descriptors.flat_map(|it| fs::read_link(it.path())).collect();
    let of_table = |name| {
        let file = fs::File::open(folder.join(name)).into_iter();
        let lines = file.flat_map(|it| BufReader::new(it).lines().map_while(Result::ok)).skip(1);
        // The kernel lists them before the connections, which may be many.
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

/// Whether a running program, as the kernel names it, was deleted, and another file has its name.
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

/// The addresses in a file of Keepalived below its `root`; `None` if more may come from other files or variables.
fn named(file: &Path, root: &Path) -> Option<Vec<IpAddr>> {
    let file = Some(root.join(file.strip_prefix("/").ok()?)).filter(|it| it.is_file())?;
    let text = read(file)?;
    let lines = text.lines().filter_map(|line| line.split(['#', '!']).next());
    let words = lines.flat_map(|it| it.split([' ', '\t', '/', '{', '}', '"']));
    let is_open = words.clone().any(|it| it.starts_with("include") || it.contains(['$', '~']));
    (!is_open).then(|| words.filter_map(|it| it.parse().ok()).collect())
}

/// The first of a daemon's files that is gone: here, and below its `root`, which may be a container's.
fn lost_file(files: Vec<PathBuf>, root: &Path) -> Option<PathBuf> {
    let is_gone = |file: &Path| matches!(file.try_exists(), Ok(false));
    files.into_iter().find(|file| {
        file.strip_prefix("/").is_ok_and(|below| is_gone(file) && is_gone(&root.join(below)))
    })
}

/// The service of a process by its control groups.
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
    fn this_machine_has_a_kernel_and_no_bond_of_that_name() {
        assert!(kernel().unwrap() >= (4, 0));
        assert!(bond("no-such-bond").is_none());
    }

    #[test]
    fn settings_of_a_service_are_known_by_their_names() {
        let text = "[Service]\n#Nice=1\nLimitNOFILE=9\nExecStart=\nExecStart=/x -f a=b\n\
                    Environment=\"A=1 2\" B=3\nEnvironmentFile=/x\n";
        let names = ["Environment=A", "Environment=B", "EnvironmentFile", "LimitNOFILE"];
        assert_eq!(settings(text), names.map(str::to_owned).into());
        let programs = "ExecStart=/x\nExecReload=/x\nExecStartPre=/usr/sbin/haproxy -c\n";
        assert_eq!(settings(programs), BTreeSet::new());
    }

    #[test]
    fn a_unit_needs_what_it_is_tied_to_and_what_it_runs() {
        let text = "After=standfast.service\n#Wants=standfast.service\nBindsTo=a.service haproxy.service\n\
                    ExecStartPre=/usr/sbin/keepalived -t\nExecStartPre=-/usr/sbin/haproxy -c\n";
        assert_eq!(needs(text), ["haproxy", "keepalived"]);
    }

    #[test]
    fn a_pattern_or_a_file_of_a_container_is_not_lost() {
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
    fn a_service_is_known_by_its_control_group() {
        assert_eq!(service("0::/system.slice/haproxy.service").as_deref(), Some("haproxy"));
        let old = "4:memory:/system.slice/a.service\n1:name=systemd:/system.slice/a.service";
        assert_eq!(service(old).as_deref(), Some("a"));
        let template = "0::/system.slice/system-haproxy.slice/haproxy@a.service";
        assert_eq!(service(template).as_deref(), Some("haproxy@a"));
        assert_eq!(service("0::/system.slice/docker-1234.scope"), None);
        assert_eq!(service("0::/user.slice/user-0.slice/session-1.scope"), None);
    }
}
