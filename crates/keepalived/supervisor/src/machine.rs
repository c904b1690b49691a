//! This machine's data for checking a configuration: interfaces, users and scripts.

use std::cell::OnceCell;
use std::collections::HashMap;
use std::io::{ErrorKind, Read as _};
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;

use keepalived_conf::checks::{Environment, Interface, Script, ScriptFinding, ScriptProblem};
use keepalived_conf::model::{Command, Global, Network};
use netlink::{ADDRESS_PROTO, Kernel as _, Netlink};
use notify::resolve::{policy, user_name};
use notify::security::{self, Finding, RealSystem};
use probe::regex::Pattern;

/// The running machine. Interfaces are read on first use.
#[derive(Default)]
pub struct ThisMachine {
    interfaces: OnceCell<Option<HashMap<String, Vec<Network>>>>,
}

impl Environment for ThisMachine {
    fn interface(&self, name: &str) -> Interface {
        match self.interfaces.get_or_init(interfaces) {
            None => Interface::Unknown,
            Some(all) => match all.get(name) {
                None => Interface::Missing,
                Some(addresses) => Interface::Present { addresses: addresses.clone() },
            },
        }
    }

    fn script(&self, command: &Command, global: &Global) -> Option<Script> {
        let user = command.user.as_ref().map(user_name);
        let system = RealSystem { memberships: global.supplementary_groups };
        let resolved = security::resolve(&command.words, user.as_ref(), &policy(global), &system);
        let findings = resolved
            .findings
            .iter()
            .map(|finding| ScriptFinding {
                problem: problem(finding),
                message: finding.to_string(),
                remedy: finding.remedy(),
            })
            .chain(resolved.command.as_ref().and_then(|it| missing_interpreter(&it.program)))
            .collect();
        Some(Script { as_root: resolved.runs_as_root(), findings })
    }

    fn script_text(&self, program: &Path) -> Option<String> {
        const MAX_BYTES: u64 = 64 << 10;
        if security::head(program)?.contains(&0) {
            return None;
        }
        let mut bytes = Vec::new();
        sys::fsafe::open(program).ok()?.take(MAX_BYTES).read_to_end(&mut bytes).ok()?;
        Some(String::from_utf8_lossy(&bytes).into_owned())
    }

    fn is_daemon_file(&self, path: &Path) -> bool {
        let file = |path: &Path| std::fs::metadata(path).ok().map(|it| (it.dev(), it.ino()));
        file(path).is_some_and(|it| Some(it) == file(sys::process::ITSELF.as_ref()))
    }

    fn regex(&self, regex: &Pattern) -> Option<String> {
        probe::regex::pattern_error(regex)
    }

    fn tls_files(&self, tls: &tls::Settings) -> Option<tls::TlsFailure> {
        tls.load_error()
    }

    fn token(&self, path: &Path) -> Option<String> {
        // A user who may not read the file cannot check its content.
        let error = notify::outside::token(path).err();
        let error = error.filter(|error| error.kind() != std::io::ErrorKind::PermissionDenied);
        error.map(|error| error.to_string())
    }

    fn is_missing(&self, path: &Path) -> bool {
        matches!(path.try_exists(), Ok(false))
    }

    fn mode(&self, path: &Path) -> Option<u32> {
        Some(std::fs::metadata(path).ok()?.permissions().mode() & 0o7777)
    }
}

fn problem(finding: &Finding) -> ScriptProblem {
    match finding {
        Finding::UnknownUser(_) | Finding::UnknownGroup(_) => ScriptProblem::NoUser,
        Finding::Unsafe { .. } => ScriptProblem::Insecure,
        Finding::Relative(_) => ScriptProblem::Relative,
        Finding::ShellSyntax { .. } => ScriptProblem::ShellSyntax,
        finding if finding.is_fatal() => ScriptProblem::NotRunnable,
        _ => ScriptProblem::Remark,
    }
}

/// A finding if the first line of a script names no program, or one that does not exist.
fn missing_interpreter(script: &Path) -> Option<ScriptFinding> {
    let head = security::head(script)?;
    let Some(head) = head.strip_prefix(b"#!").map(String::from_utf8_lossy) else {
        return security::is_bare_text(&head).then(|| ScriptFinding {
            problem: ScriptProblem::NoFirstLine,
            message: format!("{} does not start with `#!`", script.display()),
            remedy: "it may never have run: test it, and add a first line such as `#!/bin/bash`"
                .to_owned(),
        });
    };
    let interpreter = head.split('\n').next()?.split([' ', '\t']).find(|word| !word.is_empty())?;
    if !matches!(Path::new(interpreter).try_exists(), Ok(false)) {
        return None;
    }
    let script = script.display();
    let remedy = match interpreter.ends_with('\r') {
        true => format!("it has Windows line endings: sed -i 's/\\r$//' {script}"),
        false => "install the interpreter, or correct the first line".to_owned(),
    };
    let message = format!("{script} needs {}, which does not exist", interpreter.escape_debug());
    Some(ScriptFinding { problem: ScriptProblem::NoInterpreter, message, remedy })
}

/// Every address of this machine; empty if the netlink request fails.
pub fn addresses() -> Vec<IpAddr> {
    let all = Netlink::open().and_then(|mut kernel| kernel.addresses());
    all.unwrap_or_default().into_iter().map(|it| it.ip).collect()
}

/// Whether the address can be listened on, according to the kernel's interfaces, routes and sysctls. The kernel refuses
/// a tentative address, but the proxy listens on it anyway.
pub fn can_listen(mut address: SocketAddr) -> bool {
    address.set_port(0);
    !UdpSocket::bind(address).is_err_and(|error| error.kind() == ErrorKind::AddrNotAvailable)
        || addresses().contains(&address.ip())
}

/// Whether programs can bind only to addresses that this machine has now.
pub fn forbids_nonlocal_bind() -> bool {
    sys::sysctl::read("net/ipv4/ip_nonlocal_bind").is_ok_and(|value| value == "0")
}

/// Whether the installed program of this name is the original and not Standfast.
pub fn has_original(name: &str) -> bool {
    const FOLDERS: [&str; 5] =
        ["/usr/local/sbin", "/usr/local/bin", "/usr/sbin", "/usr/bin", "/sbin"];
    let mut all = FOLDERS.iter().map(|folder| Path::new(folder).join(name));
    let Some(program) = all.find(|path| path.exists()) else { return false };
    !is_standfast(&program)
}

/// Whether a file is Standfast, whatever its name.
pub fn is_standfast(program: &Path) -> bool {
    // The kernel marks a running program whose file was replaced.
    let name = program.file_name().unwrap_or_default().to_string_lossy();
    if name.trim_end_matches(" (deleted)") == "standfast" {
        return true;
    }
    let Ok(real) = program.canonicalize() else { return false };
    let own = std::env::current_exe().and_then(|it| it.canonicalize());
    own.is_ok_and(|own| own == real) || real.file_name().is_some_and(|it| it == "standfast")
}

/// Interfaces with their own addresses, without those that a virtual router added.
fn interfaces() -> Option<HashMap<String, Vec<Network>>> {
    let mut kernel = Netlink::open().ok()?;
    let links = kernel.links().ok()?;
    let addresses = kernel.addresses().ok()?;
    let own = |index: u32| {
        addresses
            .iter()
            .filter(|a| a.ifindex == index && a.proto != ADDRESS_PROTO)
            // A single address has no subnet, and is usually a VIP.
            .filter(|a| a.prefix_len < if matches!(a.ip, IpAddr::V4(_)) { 32 } else { 128 })
            .map(|a| Network { address: a.ip, prefix: a.prefix_len })
            .collect()
    };
    Some(links.into_iter().map(|link| (link.name, own(link.index))).collect())
}
