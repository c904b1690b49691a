//! Firewall rules: drop traffic to virtual addresses that do not accept any (`no_accept`, strict
//! mode), and send a VMAC's membership reports through its parent interface.
//!
//! The tables exist from start to stop. An address is blocked only from just before a router adds it until it is
//! removed, because a BACKUP may serve it from `lo` as a direct-routing real server.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;

use keepalived_conf::model::{Address, Family, Model};
use netlink::KernelError;
use netlink::nftables::{Closed, Firewall as Wanted, Nftables, NftablesOptions, Vmac, Watch};
use vrrp::Time;

use crate::kernel::{Budget, KernelState, ObjectSet, is_link_local};
use crate::vmac;

#[derive(Debug, Default)]
pub(crate) struct Firewall {
    table: Option<(NftablesOptions, Nftables)>,
    /// The VMACs that the rules cover.
    vmacs: BTreeSet<Vmac>,
    /// The addresses that this node drains, each on its VMAC.
    drained: BTreeSet<Closed>,
    /// Reports changes by others.
    watch: Option<Watch>,
    /// The last error, so that it is logged once.
    last_error: Option<String>,
    logged_iptables: bool,
    /// The configuration has addresses that are blocked while they are held.
    blocks_addresses: bool,
    /// Rules of an earlier process were removed or replaced.
    has_synced: bool,
    /// Limits how often removed rules are restored immediately.
    budget: Budget,
    logged_conflict: bool,
}

impl Firewall {
    /// Updates the rules for the configuration and the existing interfaces; returns whether this succeeded.
    pub(crate) fn sync(&mut self, model: &Model, kernel: &KernelState) -> bool {
        let mut wanted = wanted(model, kernel);
        // A VMAC that is no longer configured keeps its rules until it is removed, because it is about to leave its
        // groups.
        let configured: BTreeSet<u32> = wanted.vmacs.iter().map(|it| it.ifindex).collect();
        let stays =
            |it: &&Vmac| kernel.link_at(it.ifindex).is_some() && !configured.contains(&it.ifindex);
        wanted.vmacs.extend(self.vmacs.iter().filter(stays));
        self.vmacs.clone_from(&wanted.vmacs);
        wanted.closed.extend(&self.drained);
        self.blocks_addresses = !wanted.prepared.is_empty();
        let is_first_sync = !std::mem::replace(&mut self.has_synced, true);
        if wanted == Wanted::default() {
            if is_first_sync {
                remove_leftovers(options(model));
            }
            return self.remove();
        }
        let settings = &model.global.firewall;
        if (settings.iptables.is_some() || settings.ipsets.is_some()) && !self.logged_iptables {
            self.logged_iptables = true;
            log::info!("vrrp_iptables and vrrp_ipsets: nftables is used instead");
        }
        let options = options(model);
        if self.table.as_ref().is_some_and(|(known, _)| *known != options) && !self.remove() {
            return false;
        }
        let applied = self.apply(options, &wanted);
        if let Err(error) = &applied {
            let error = error.to_string();
            if self.last_error.as_ref() != Some(&error) {
                log::error!("packet filter (nftables): {error}");
                if self.blocks_addresses {
                    log::error!("  traffic to addresses with no_accept is not dropped");
                }
                self.last_error = Some(error);
            }
        } else {
            self.last_error = None;
        }
        applied.is_ok()
    }

    /// Sets the drained addresses for the next [`Self::sync`]. Returns whether they have changed.
    pub(crate) fn set_drained(&mut self, drained: BTreeSet<Closed>) -> bool {
        std::mem::replace(&mut self.drained, drained) != self.drained
    }

    /// Whether the rules depend on which addresses are held.
    pub(crate) fn blocks_addresses(&self) -> bool {
        self.blocks_addresses
    }

    /// Whether there are VMACs whose membership reports go through their parents.
    pub(crate) fn diverts_igmp(&self) -> bool {
        !self.vmacs.is_empty()
    }

    /// The last error, for `status`.
    pub(crate) fn error(&self) -> Option<String> {
        self.last_error.as_ref().map(|error| format!("packet filter (nftables): {error}"))
    }

    fn apply(&mut self, options: NftablesOptions, wanted: &Wanted) -> Result<(), KernelError> {
        if self.table.is_none() {
            self.table = Some((options.clone(), Nftables::open(options)?));
        }
        let Some((_, table)) = &mut self.table else { return Ok(()) };
        table.apply_watched(wanted, self.watch.as_mut())
    }

    /// Starts watching for changes by others once there are rules; `false` if this must be retried.
    pub(crate) fn start_watch(&mut self, register: impl FnOnce(&Watch) -> io::Result<()>) -> bool {
        let (None, Some((_, table))) = (&self.watch, &mut self.table) else { return true };
        let watch = match Watch::open() {
            Ok(watch) => register(&watch).map(|()| watch),
            Err(KernelError::Socket(errno)) => Err(io::Error::from(errno)),
            Err(error) => Err(io::Error::other(error.to_string())),
        };
        match watch {
            Ok(watch) => self.watch = Some(watch),
            Err(error) if sys::script::is_shortage(&error) => {
                log::warn!("packet filter (nftables): cannot monitor changes: {error}; retrying");
                // The rules may be removed unnoticed until then.
                table.invalidate();
                return false;
            }
            Err(error) => log::debug!("cannot monitor nftables for external changes: {error}"),
        }
        true
    }

    /// Whether another program has removed our rules.
    pub(crate) fn was_removed(&mut self) -> bool {
        let name = self.table.as_ref().map_or("", |(options, _)| options.table.as_str());
        let removed = self.watch.as_mut().is_some_and(|watch| watch.saw_removal(name));
        match &mut self.table {
            Some((_, table)) if removed => {
                table.invalidate();
                true
            }
            _ => false,
        }
    }

    /// Logs a removal, and returns whether to repair it immediately. Two daemons with the same table would otherwise
    /// replace each other's rules endlessly.
    pub(crate) fn may_repair_now(&mut self, now: Time) -> bool {
        let at_once = self.budget.take(now);
        if at_once {
            log::warn!(
                "another program removed the packet filter's rules for virtual addresses; restoring them"
            );
        } else if !std::mem::replace(&mut self.logged_conflict, true) {
            log::warn!(
                "the packet filter's rules keep being removed; restoring them once a second"
            );
            log::warn!(
                "  hint: each daemon on this machine needs its own table: `nftables NAME` in global_defs"
            );
        }
        at_once
    }

    /// Takes over the rules of an earlier process, in order to remove them.
    pub(crate) fn adopt(&mut self, model: &Model, kernel: &KernelState) {
        if self.table.is_none() && wanted(model, kernel) != Wanted::default() {
            let options = options(model);
            match Nftables::open(options.clone()) {
                Ok(table) => self.table = Some((options, table)),
                Err(error) => log::warn!("packet filter (nftables): {error}"),
            }
        }
    }

    /// Removes all rules; returns whether this succeeded.
    pub(crate) fn remove(&mut self) -> bool {
        if let Some((_, table)) = &mut self.table
            && let Err(error) = table.remove()
        {
            let error = error.to_string();
            if self.last_error.as_ref() != Some(&error) {
                log::warn!("packet filter (nftables): cannot remove the rules: {error}");
                self.last_error = Some(error);
            }
            return false;
        }
        self.table = None;
        self.last_error = None;
        true
    }
}

/// Removes the rules of a killed daemon, which would keep dropping traffic to the addresses.
fn remove_leftovers(options: NftablesOptions) {
    let removed = Nftables::<Wanted>::open(options).and_then(|mut table| table.remove_leftovers());
    if let Err(error) = removed {
        log::debug!("packet filter (nftables): {error}");
    }
}

fn options(model: &Model) -> NftablesOptions {
    let settings = &model.global.firewall;
    let default = NftablesOptions::default();
    NftablesOptions {
        table: settings.nftables.clone().unwrap_or(default.table),
        priority: settings.priority.unwrap_or(default.priority),
        counters: settings.counters,
    }
}

/// The rules for the configuration and the existing interfaces.
fn wanted(model: &Model, kernel: &KernelState) -> Wanted {
    let mut out = Wanted::default();
    for instance in model.vrrp.iter().filter(|it| ObjectSet::is_blocked(it)) {
        out.prepared.extend(instance.all_addresses().map(|it| Family::of(&it.ip())));
        out.closed.extend(instance.all_addresses().filter_map(|it| closed(it, kernel)));
    }
    if !out.closed.is_empty() {
        let blocked = kernel.blocked_addresses();
        out.closed.retain(|closed| blocked.contains(&closed.ip));
    }
    for device in vmac::wanted(model).iter().filter(|device| device.is_vmac()) {
        let indexes = (kernel.index_of(device.name), kernel.index_of(device.parent));
        let (Some(ifindex), Some(parent)) = indexes else { continue };
        for &family in &device.families {
            // With `disable_local_igmp` there are no such reports over IPv4.
            if family == Family::V6 || !model.global.disable_local_igmp {
                out.vmacs.insert(Vmac { family, ifindex, parent });
            }
        }
    }
    out
}

fn closed(address: &Address, kernel: &KernelState) -> Option<Closed> {
    let ip = address.ip();
    // A link-local address may be in use on another link.
    let is_local = matches!(ip, IpAddr::V4(ip) if ip.is_link_local()) || is_link_local(&ip);
    let ifindex = if is_local { Some(kernel.index_of(address.device()?)?) } else { None };
    Some(Closed { ip, ifindex })
}

#[cfg(test)]
mod tests {
    use netlink::{FakeKernel, Kernel as _, Request};

    use super::*;
    use crate::kernel::Owner;

    fn kernel() -> KernelState {
        let mut kernel = FakeKernel::with_links(2);
        let vmac = Request::CreateMacvlan {
            parent: 1,
            name: "v51".into(),
            mac: [2, 0, 0, 0, 0, 51],
            group: None,
        };
        assert_eq!(kernel.apply(&[vmac]), [Ok(())]);
        KernelState::new(Box::new(kernel)).unwrap()
    }

    fn model(global: &str, lines: &str) -> Model {
        let text = format!(
            "global_defs {{\n vrrp_version 3\n{global}\n}}\nvrrp_instance A {{\n interface eth0
 virtual_router_id 51\n{lines}\n}}\n"
        );
        let loaded = keepalived_conf::load_text(&text, &keepalived_conf::Options::default());
        keepalived_conf::lower::lower(&loaded.tree, &keepalived_conf::lower::BuiltinNames).model
    }

    fn closed_addresses(model: &Model) -> Vec<(IpAddr, Option<u32>)> {
        let mut kernel = kernel();
        kernel.define(ROUTER, ObjectSet::of(&model.vrrp[0]));
        kernel.hold(ROUTER);
        wanted(model, &kernel).closed.iter().map(|c| (c.ip, c.ifindex)).collect()
    }

    const ROUTER: Owner = Owner::Router(vrrp::RouterId(1));
    const VIPS: &str = " virtual_ipaddress {\n fe80::51/64\n 2001:db8::51/64\n }\n";

    #[test]
    fn plain_instance_needs_no_rules() {
        assert_eq!(wanted(&model("", VIPS), &kernel()), Wanted::default());
    }

    #[test]
    fn no_accept_blocks_addresses_and_link_local_ones_only_on_their_link() {
        let expected =
            [("fe80::51".parse().unwrap(), Some(1)), ("2001:db8::51".parse().unwrap(), None)];
        let mut found = closed_addresses(&model("", &format!(" no_accept\n{VIPS}")));
        found.sort_by_key(|(_, ifindex)| ifindex.is_none());
        assert_eq!(found, expected);
        assert_eq!(closed_addresses(&model(" vrrp_strict", VIPS)).len(), 2);
    }

    #[test]
    fn backup_does_not_block_what_another_instance_accepts() {
        let other = "vrrp_instance B {\n interface eth0\n virtual_router_id 52";
        let model = model("", &format!(" accept\n{VIPS}}}\n{other}\n no_accept\n{VIPS}"));
        assert_eq!(model.vrrp[1].vips.len(), 2);
        assert_eq!(closed_addresses(&model), []);
    }

    #[test]
    fn owner_is_never_blocked() {
        let owner = format!(" no_accept\n priority 255\n{VIPS}");
        assert_eq!(closed_addresses(&model("", &owner)), []);
    }

    #[test]
    fn vmac_reports_are_sent_through_the_parent() {
        let vmacs = wanted(&model("", &format!(" use_vmac v51\n{VIPS}")), &kernel()).vmacs;
        let vmacs: Vec<_> = vmacs.iter().map(|v| (v.family, v.ifindex, v.parent)).collect();
        assert_eq!(vmacs, [(Family::V6, 3, 1)]);
        // The VMAC does not exist yet.
        let missing = wanted(&model("", &format!(" use_vmac other\n{VIPS}")), &kernel());
        assert_eq!(missing, Wanted::default());
    }

    #[test]
    fn the_table_is_as_configured() {
        let global = " nftables mine\n nftables_priority -7\n nftables_counters";
        let options = options(&model(global, VIPS));
        assert_eq!((options.table.as_str(), options.priority), ("mine", -7));
        assert!(options.counters);
    }
}
