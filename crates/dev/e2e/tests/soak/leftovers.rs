//! What a daemon may leave behind: in the kernel and among the processes.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::fs;

use lab::{LabError, Namespace};

/// All settings of a machine's network stack, one per line.
pub(crate) type Kernel = BTreeSet<String>;

/// Reads links, addresses, routes, rules, nftables and sysctls of a machine.
pub(crate) fn kernel(node: &Namespace) -> Result<Kernel, LabError> {
    let mut lines = BTreeSet::new();
    for command in [
        "ip -o link show",
        "ip -o addr show",
        "ip -4 route show table all",
        "ip -6 route show table all",
        "ip -4 rule show",
        "ip -6 rule show",
        "nft list ruleset",
    ] {
        let text = node.command(command)?;
        lines.extend(text.lines().map(|line| format!("{command}: {}", line.trim())));
    }
    lines.extend(node.run(sysctls));
    Ok(lines)
}

/// The settings of the interfaces.
fn sysctls() -> Vec<String> {
    let mut lines = Vec::new();
    for family in ["ipv4", "ipv6"] {
        for interface in ["all", "default", "eth0", "lo"] {
            let directory = format!("/proc/sys/net/{family}/conf/{interface}");
            for file in fs::read_dir(directory).into_iter().flatten().flatten() {
                // Some cannot be read before they were written.
                let Ok(value) = fs::read_to_string(file.path()) else { continue };
                lines.push(format!("{}: {}", file.path().display(), value.trim()));
            }
        }
    }
    lines
}

/// The lines that only one of the two has: `+` is left over, `-` is missing.
pub(crate) fn difference(before: &Kernel, after: &Kernel) -> String {
    let mut text = String::new();
    for line in after.difference(before) {
        let _ = writeln!(text, "  + {line}");
    }
    for line in before.difference(after) {
        let _ = writeln!(text, "  - {line}");
    }
    text
}

/// All processes in the sandbox except this one and zombies.
pub(crate) fn processes() -> Vec<String> {
    let own = std::process::id().to_string();
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries
        .filter_map(|entry| entry.file_name().into_string().ok())
        .filter(|name| name.bytes().all(|byte| byte.is_ascii_digit()) && *name != own)
        .filter_map(|pid| fs::read_to_string(format!("/proc/{pid}/stat")).ok())
        .filter(|stat| stat.rsplit_once(')').is_some_and(|(_, rest)| !rest.starts_with(" Z")))
        .collect()
}
