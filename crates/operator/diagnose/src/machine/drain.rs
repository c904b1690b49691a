//! Checks the requirements for keeping connections during a planned move.

use std::collections::BTreeSet;

use keepalived_conf::model::Model;

use super::{HostFinding, Subject};

/// The first version with nftables tables that end with their process.
const OWNED_TABLES: (u32, u32) = (5, 12);
const RESETS: &str =
    "A handover, a preemption or a planned stop resets open connections instead of keeping them.";

/// Whether the configuration enables drains.
pub fn has_drains(model: &Model) -> bool {
    let api = &model.global.api;
    api.token.is_some()
        && !api.nodes.is_empty()
        && model.vrrp.iter().any(|it| !it.drain_deadline.is_zero())
}

pub(super) fn drain(subject: &Subject<'_>, found: &mut Vec<HostFinding>) {
    let Subject { host, model, .. } = subject;
    if !has_drains(model) {
        return;
    }
    let lacks = |what| HostFinding::warning("cannot-drain", what, RESETS);
    if let Some((major, minor)) = host.kernel.filter(|it| *it < OWNED_TABLES) {
        found.push(
            lacks(format!("Linux {major}.{minor} is too old for a drain"))
                .fix("upgrade to Linux 5.12 or later"),
        );
    } else if let Some(error) = &host.drain_rules_error {
        let modules = "modprobe -a nft_fwd_netdev nft_dup_netdev nft_fib_netdev";
        found.push(
            lacks(format!("the kernel rejects the nftables rules of a drain: {error}"))
                .fix(modules),
        );
    }
    if host.lacks_tun {
        let finding = lacks("a drain needs /dev/net/tun, which is missing".to_owned());
        found.push(finding.fix("modprobe tun").fix("docker run --device /dev/net/tun …"));
    }
    if host.lacks_socket_destroy {
        found.push(
            HostFinding::warning(
                "cannot-reset",
                "the kernel cannot close the connections of other programs (SOCK_DESTROY)",
                "When a drain ends, programs other than the proxy keep the connections that are left, and \
                 their idle clients get no reset.",
            )
            .fix("use a kernel with CONFIG_INET_DIAG_DESTROY=y"),
        );
    }
    let instances = model.vrrp.iter().filter(|it| !it.drain_deadline.is_zero());
    let devices = instances.flat_map(|it| {
        it.all_addresses().filter_map(|it| it.device()).chain(it.interface.as_deref())
    });
    for name in BTreeSet::from_iter(devices) {
        if host.interface(name).is_some_and(|it| it.has_large_receive_offload) {
            found.push(
                HostFinding::warning(
                    "large-receive-offload",
                    format!("{name} has large receive offload (LRO) switched on"),
                    "The network card merges packets, and this node cannot forward those to a node that \
                     drains, so uploads on kept connections stall. Make the setting permanent in the \
                     network configuration too.",
                )
                .fix(format!("ethtool -K {name} lro off")),
            );
        }
    }
}
