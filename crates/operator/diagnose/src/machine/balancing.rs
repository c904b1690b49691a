//! Load balancing in the kernel.

use std::collections::BTreeSet;
use std::net::IpAddr;

use keepalived_conf::model::{Family, Network};
use netlink::ipvs::Forwarding;

use super::{HostFinding, Subject};

pub(super) fn balancing(subject: &Subject<'_>, found: &mut Vec<HostFinding>) {
    let servers = &subject.model.virtual_servers;
    if servers.is_empty() {
        return;
    }
    modules(subject, found);
    for (family, setting) in
        [(Family::V4, "net/ipv4/ip_forward"), (Family::V6, "net/ipv6/conf/all/forwarding")]
    {
        let nat = servers
            .iter()
            .filter(|it| it.family == family)
            .any(|it| it.real_servers.iter().any(|real| real.forwarding == Forwarding::Nat));
        if nat && subject.host.number(setting) == Some(0) {
            found.push(
                HostFinding::error(
                    "no-forwarding",
                    format!("{} is 0, but real servers use NAT", setting.replace('/', ".")),
                    "Responses from the real servers are not forwarded, so connections time out.",
                )
                .fix(format!(
                    "sysctl -w {}{}=1",
                    keep_routes(subject, family),
                    setting.replace('/', ".")
                )),
            );
        }
    }
}

/// Settings that must come before forwarding: with it the kernel drops the default routes that routers have advertised.
fn keep_routes(subject: &Subject<'_>, family: Family) -> String {
    let is_routed = |it: &Network| matches!(it.address, IpAddr::V6(ip) if !ip.is_loopback() && !ip.is_unicast_link_local());
    let all = subject.host.interfaces.iter().filter(|_| family == Family::V6);
    all.filter(|it| it.addresses.iter().any(is_routed))
        .map(|it| format!("net/ipv6/conf/{}/accept_ra", it.name))
        .filter(|setting| subject.host.number(setting) == Some(1))
        .map(|setting| setting + "=2 ")
        .collect()
}

fn modules(subject: &Subject<'_>, found: &mut Vec<HostFinding>) {
    let Some(modules) = &subject.host.balancing else { return };
    let Some(available) = &modules.available else {
        if !modules.is_loaded {
            found.push(
                HostFinding::error(
                    "no-ipvs",
                    "IPVS is not loaded, and modules cannot be loaded here",
                    "No virtual_server works.",
                )
                .fix("on the container's host: modprobe ip_vs"),
            );
        }
        return;
    };
    if !modules.is_loaded && !available.contains("ip_vs") {
        found.push(
            HostFinding::error(
                "no-ipvs",
                "the kernel has no IPVS",
                "No virtual_server works. Minimal kernels for virtual machines omit IPVS.",
            )
            .fix("apt install linux-image-amd64")
            .fix("apt install linux-modules-extra-$(uname -r)"),
        );
        return;
    }
    let schedulers: BTreeSet<&str> =
        subject.model.virtual_servers.iter().map(|it| &*it.scheduler).collect();
    let missing: Vec<&str> = schedulers
        .into_iter()
        .filter(|name| !available.contains(&format!("ip_vs_{name}")))
        .collect();
    if !missing.is_empty() {
        found.push(
            HostFinding::error(
                "no-scheduler",
                format!("the kernel has no scheduler {}", missing.join(", ")),
                "The kernel rejects the virtual servers that use it.",
            )
            .fix("lb_algo wlc"),
        );
    }
}
