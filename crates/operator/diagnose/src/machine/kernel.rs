//! Kernel version, clock, disks and capabilities.

use keepalived_conf::model::Model;
use keepalived_conf::model::balancer::Service;
use keepalived_conf::model::vrrp::Auth;

use super::{HostFinding, Subject};

/// The first version that records which program added an address.
pub const ADDRESS_PROTOCOL_VERSION: (u32, u32) = (5, 18);
/// The oldest supported version: the first in which a pidfd can be polled.
const OLDEST: (u32, u32) = (5, 3);
/// The first version with ranges in concatenated nftables keys, which `nftables_ipvs` uses.
const CONCATENATED_RANGES: (u32, u32) = (5, 6);

pub(super) fn kernel(subject: &Subject<'_>, found: &mut Vec<HostFinding>) {
    let Some((major, minor)) = subject.host.kernel else { return };
    // This comes first because its remedy also covers `OLDEST`.
    if (major, minor) < CONCATENATED_RANGES && uses_nftables_ipvs(subject.model) {
        found.push(
            HostFinding::error(
                "old-kernel",
                format!("Linux {major}.{minor} is too old for `nftables_ipvs`"),
                "The kernel rejects the rules that mark packets, so virtual server groups get no traffic.",
            )
            .fix("upgrade to Linux 5.6 or later"),
        );
    } else if (major, minor) < OLDEST {
        found.push(
            HostFinding::error(
                "old-kernel",
                format!("Linux {major}.{minor} is too old"),
                "Standfast cannot supervise its processes.",
            )
            .fix("upgrade to Linux 5.3 or later"),
        );
    } else if (major, minor) < ADDRESS_PROTOCOL_VERSION && !subject.model.vrrp.is_empty() {
        found.push(
            HostFinding::advice(
                "unmarked-addresses",
                format!("Linux {major}.{minor} does not record which program added an address"),
                "If the whole daemon is killed, the next one mistakes a leftover virtual IP for a static \
                 address and never removes it.",
            )
            .fix("upgrade to Linux 5.18 or later"),
        );
    }
}

/// `nftables_ipvs` installs rules only for virtual servers that use a group.
fn uses_nftables_ipvs(model: &Model) -> bool {
    model.global.firewall.ipvs_table.is_some()
        && model.virtual_servers.iter().any(|it| matches!(it.service, Service::Group(_)))
}

pub(super) fn clock(subject: &Subject<'_>, found: &mut Vec<HostFinding>) {
    if subject.host.is_clock_synchronized != Some(false) {
        return;
    }
    let what = "the clock is not synchronized";
    let stamped = subject.model.vrrp.iter().any(|it| matches!(it.auth, Auth::Hmac(_)));
    let finding = if stamped {
        let why = "auth_hmac drops adverts with a wrong timestamp, so the nodes stop accepting each \
             other's adverts.";
        HostFinding::error("clock-not-kept", what, why)
    } else {
        let why = "Logs of different nodes cannot be compared, and certificates are validated against a wrong date.";
        HostFinding::warning("clock-not-kept", what, why)
    };
    found.push(finding.fix(if subject.host.lacks_ntp_client {
        "install chrony or another NTP client"
    } else {
        "timedatectl set-ntp true"
    }));
}

pub(super) fn disks(subject: &Subject<'_>, found: &mut Vec<HostFinding>) {
    let Some(first) = subject.host.full_folders.first() else { return };
    found.push(
        HostFinding::error(
            "disk-full",
            format!("no space left in {}", subject.host.full_folders.join(", ")),
            "The disk is full: files saved now end up empty or truncated, and logs are lost.",
        )
        .fix(format!("df -h {first}"))
        .fix("journalctl --vacuum-size=100M"),
    );
}

pub(super) fn capabilities(subject: &Subject<'_>, found: &mut Vec<HostFinding>) {
    let needs = |name: &str| match name {
        "NET_ADMIN" => !subject.model.vrrp.is_empty() || !subject.model.virtual_servers.is_empty(),
        "NET_RAW" => !subject.model.vrrp.is_empty(),
        _ => subject.proxy.is_some(),
    };
    let missing: Vec<&str> =
        subject.host.denied_capabilities.iter().copied().filter(|it| needs(it)).collect();
    if missing.is_empty() {
        return;
    }
    let options: Vec<String> = missing.iter().map(|name| format!("--cap-add {name}")).collect();
    found.push(
        HostFinding::error(
            "capabilities-denied",
            format!("missing capabilities: {}", missing.join(" and ")),
            "The container or service was started without them, so adding addresses, sending adverts or \
             binding low ports fails.",
        )
        .fix(format!("docker run {} …", options.join(" "))),
    );
}
