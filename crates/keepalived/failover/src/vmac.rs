//! Interfaces that belong to virtual routers: macvlans with a virtual MAC (`use_vmac`, `use_vmac_addr`) and
//! ipvlans (`use_ipvlan`), and the kernel settings that they need.

mod ipv6;
mod names;
mod wanted;

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::time::Duration;

use keepalived_conf::model::Model;
use netlink::{AddMode, Kernel as _, Link, LinkFlags, LinkKind, Netlink, Request};
use vrrp::{RouterId, Time};
use wire::Family;

pub use self::names::with_kept_names;
use self::wanted::Device;
pub(crate) use self::wanted::wanted;
use crate::kernel::{KernelState, Owner, is_on};

/// `disable_local_igmp`
const LOCAL_IGMP: &str = "net/ipv4/igmp_link_local_mcast_reports";
/// The kernel uses the maximum of this and an interface's own `rp_filter`.
const ALL_FILTER: &str = "net/ipv4/conf/all/rp_filter";
/// Settings that the parent of an IPv4 VMAC needs.
const PARENT_SETTINGS: [&str; 2] = ["arp_ignore", "arp_filter"];
/// How long `sysctl --system` may take to get from the distribution's value to the administrator's.
const SYSCTL_RUN: Duration = Duration::from_millis(250);

#[derive(Clone, Debug)]
struct Setting {
    key: String,
    value: String,
    /// Whether a stop restores the previous value.
    restore: bool,
}

/// The fields of [`Devices`] that the next process needs, to remove interfaces and restore settings.
#[derive(Debug, Default)]
pub(crate) struct SavedDevices {
    pub(crate) interfaces: Vec<String>,
    pub(crate) sysctls: Vec<(String, String)>,
    pub(crate) replaced_filter: Option<u32>,
    pub(crate) refused_ipv6: BTreeMap<String, String>,
}

/// The interfaces that we created.
#[derive(Debug, Default)]
pub(crate) struct Devices {
    created: BTreeSet<String>,
    /// The interfaces on which this process has enabled IPv6, each with its parent.
    with_ipv6: HashMap<String, ipv6::Parent>,
    /// Those on which IPv6 stays off, with the error message: the kernel refuses, or the parent has lost it too.
    refused_ipv6: BTreeMap<String, String>,
    /// Indexes of interfaces that have appeared since the last [`Self::create`].
    appeared: HashSet<u32>,
    /// Changed kernel settings with their previous values, in the order of the changes.
    changed: Vec<(String, String)>,
    /// The highest `all/rp_filter` that we copied to other interfaces and that another program has replaced since.
    replaced_filter: Option<u32>,
    /// Settings that failed for lack of descriptors or memory.
    postponed: Vec<Setting>,
    /// When [`Self::check_settings`] is due.
    check_at: Option<Time>,
    /// Failures to create or remove interfaces.
    errors: Vec<String>,
    /// Whether `disable_local_igmp` is applied.
    is_igmp_off: bool,
    /// The VMACs that ignore gratuitous ARP, each with the router that waits for a successor; `None` if that was in an
    /// earlier process.
    ignoring_garp: HashMap<String, Option<RouterId>>,
}

impl Devices {
    /// Takes over the interfaces that an earlier process created, and the settings that it changed.
    pub(crate) fn resume(saved: SavedDevices) -> Self {
        let SavedDevices { interfaces, sysctls, replaced_filter, refused_ipv6 } = saved;
        Self {
            created: interfaces.into_iter().collect(),
            is_igmp_off: sysctls.iter().any(|(key, _)| key == LOCAL_IGMP),
            changed: sysctls,
            replaced_filter,
            refused_ipv6,
            ..Self::default()
        }
    }

    pub(crate) fn save(&self) -> SavedDevices {
        SavedDevices {
            interfaces: self.names(),
            sysctls: self.changed.clone(),
            replaced_filter: self.replaced_filter,
            refused_ipv6: self.refused_ipv6.clone(),
        }
    }

    /// Records a new interface. One that returns from another namespace still has its VMACs, but has lost its settings
    /// and their MAC and group filters, so the VMACs are recreated.
    pub(crate) fn note_appeared(&mut self, index: u32) {
        self.appeared.insert(index);
    }

    /// Lets the VMACs that we created keep their generated names in a new configuration.
    pub(crate) fn keep_names(&self, model: &mut Model, kernel: &KernelState) {
        let managed: Vec<&str> = self.created.iter().map(String::as_str).collect();
        let is = |device: &Device<'_>, name: &str| {
            let links = kernel.link(name).zip(kernel.link(device.parent));
            links.is_some_and(|(link, parent)| device.is(link, parent))
        };
        let names = names::kept(model, &managed, is);
        names::change(model, &names);
    }

    /// Prepares for a new configuration. An interface gets another name if a foreign one has the configured name, and
    /// leftover VMACs of a killed process are removed.
    pub(crate) fn prepare(&mut self, model: &mut Model, kernel: &mut KernelState) {
        kernel.set_foreign(HashSet::new());
        self.keep_names(model, kernel);
        let devices = wanted(model);
        let is_leftover = |link: &&Link| {
            let blocks = |device: &Device<'_>| {
                let parent = kernel.link(device.parent);
                parent.is_some_and(|parent| device.is_blocked_by(link, parent, &devices))
            };
            !self.is_managed(&link.name) && devices.iter().any(blocks)
        };
        let left: Vec<String> =
            kernel.links().filter(is_leftover).map(|it| it.name.clone()).collect();
        for name in &left {
            log::warn!(
                "removing {name}: its MAC address and parent interface show that it is a leftover VMAC"
            );
        }
        self.delete_all(kernel, left);
        let is_foreign = |device: &Device<'_>, name: &str| {
            kernel.link(name).is_some_and(|link| !self.owns(device, link, kernel))
        };
        let names = names::replace_taken(&devices, is_foreign);
        for (old, new) in &names {
            log::warn!(
                "the interface name {old} is in use: the virtual router's interface is named {new}"
            );
        }
        names::change(model, &names);
    }

    /// Whether we may use or replace an interface: it matches the configuration, or we created it.
    fn owns(&self, device: &Device<'_>, link: &Link, kernel: &KernelState) -> bool {
        let is_upper = matches!(link.kind, LinkKind::Macvlan | LinkKind::Ipvlan);
        is_upper && self.is_managed(&link.name)
            || kernel.link(device.parent).is_some_and(|parent| device.is(link, parent))
    }

    /// Creates configured interfaces that are missing and whose parent exists. `false` if the kernel refuses.
    pub(crate) fn create(&mut self, model: &Model, kernel: &mut KernelState) -> bool {
        self.local_igmp(model.global.disable_local_igmp);
        let before = std::mem::take(&mut self.errors);
        kernel.set_foreign(HashSet::new());
        let mut created = Vec::new();
        let devices = wanted(model);
        for device in &devices {
            match self.ensure(device, &devices, kernel) {
                Ok(is_new) => created.extend(is_new.then_some(device.name)),
                Err(error) => {
                    self.errors.push(format!("{} on {}: {error}", device.name, device.parent));
                }
            }
        }
        self.appeared.clear();
        // Read the links again to get their flags.
        if !created.is_empty()
            && let Err(error) = kernel.read_links(&created)
        {
            self.errors.push(format!("netlink: {error}"));
        }
        let is_foreign = |device: &&Device<'_>| {
            let parent = kernel.link(device.parent);
            let is_match = |link| parent.is_some_and(|parent| device.is(link, parent));
            kernel.link(device.name).is_some_and(|link| !is_match(link))
        };
        let foreign = devices.iter().filter(is_foreign).map(|device| device.name.to_owned());
        let foreign = foreign.collect();
        kernel.set_foreign(foreign);
        for error in self.errors.iter().filter(|error| !before.contains(error)) {
            log::warn!("{error}");
        }
        self.errors.is_empty()
    }

    /// Creates an interface if it is missing and can exist. Returns whether it did.
    fn ensure(
        &mut self,
        device: &Device<'_>,
        wanted: &[Device<'_>],
        kernel: &mut KernelState,
    ) -> Result<bool, String> {
        // It may have been removed with its parent. If we crash while recreating it, it must not count as complete.
        if kernel.link(device.name).is_none() {
            self.created.remove(device.name);
        }
        let Some(parent) = kernel.link(device.parent).cloned() else { return Ok(false) };
        let master = parent.master.and_then(|index| kernel.link_at(index));
        let vrf = master.filter(|it| it.vrf_table().is_some()).map(|it| it.index);
        if let Some(existing) = kernel.link(device.name) {
            if !self.owns(device, existing, kernel) {
                self.created.remove(device.name);
                return Err("the interface name is already in use".to_owned());
            }
            let is_match = device.is(existing, &parent) && existing.master == vrf;
            // One that is down may be incomplete. If we completed it, an administrator has set it down.
            let is_complete =
                existing.flags.contains(LinkFlags::UP) || self.is_managed(device.name);
            let is_damaged =
                has_lost_ipv6(existing, &parent) || self.appeared.contains(&parent.index);
            if is_match && is_complete && !is_damaged {
                self.created.insert(device.name.to_owned());
                return complete_address(device, kernel).map(|()| false);
            }
            self.delete(kernel, device.name)?;
        }
        let blocks = |name: &&String| {
            kernel.link(name).is_some_and(|link| device.is_blocked_by(link, &parent, wanted))
        };
        if let Some(old) = self.created.iter().find(blocks).cloned() {
            self.delete(kernel, &old)?;
        }
        self.created.remove(device.name);
        let text = |error: netlink::KernelError| error.to_string();
        let result = kernel.kernel().apply(&[device.request(&parent)]).pop();
        result.unwrap_or(Ok(())).map_err(text)?;
        kernel.read_links(&[device.name]).map_err(text)?;
        self.created.insert(device.name.to_owned());
        self.configure(device, kernel);
        let Some(ifindex) = kernel.index_of(device.name) else { return Ok(true) };
        let mut requests = vec![Request::WithoutLinkLocal { ifindex }];
        requests.extend(vrf.map(|master| Request::SetMaster { ifindex, master }));
        requests.push(Request::SetLinkUp { ifindex });
        if let Some(address) = device.address(ifindex) {
            requests.push(Request::AddAddress { address, mode: AddMode::Replace });
        }
        let results = kernel.kernel().apply(&requests);
        for (request, result) in requests.iter().zip(results) {
            let Err(error) = result else { continue };
            if matches!(request, Request::SetLinkUp { .. } | Request::SetMaster { .. }) {
                // Unusable: it is created again at the next attempt, also if it cannot be removed now.
                self.created.remove(device.name);
                self.delete(kernel, device.name)?;
                return Err(error.to_string());
            }
            log::warn!("{}: {error}", device.name);
        }
        Ok(true)
    }

    pub(crate) fn errors(&self) -> &[String] {
        &self.errors
    }

    /// Only a VMAC may reply to ARP requests for the addresses on it, and the interface must accept packets with the
    /// parent's source address.
    fn configure(&mut self, device: &Device<'_>, kernel: &KernelState) {
        let Device { name, families, .. } = device;
        let has_ipv6 = families.contains(&Family::V6);
        // Also without IPv6, because a write of `all/disable_ipv6 = 0` enables it. A BACKUP would get an address and a
        // route there, and send from the virtual MAC.
        self.set(&format!("net/ipv6/conf/{name}/accept_ra"), "0", false);
        // With IPv6 it sends reports. A VMAC must not do so before `enable_ipv6`.
        let is_off = !has_ipv6 || device.is_vmac();
        self.set(&ipv6::key(name), if is_off { "1" } else { "0" }, false);
        self.with_ipv6.remove(*name);
        self.refused_ipv6.remove(*name);
        // Even an IPv6 VMAC would reply to ARP for the machine's own IPv4 addresses.
        self.pin(&format!("net/ipv4/conf/{name}/arp_ignore"), "1");
        if !families.contains(&Family::V4) {
            return;
        }
        self.spread_rp_filter(kernel);
        // With `arp_filter` it would not reply to clients that are routed through its parent.
        for (key, value) in [
            ("accept_local", "1"),
            ("rp_filter", "0"),
            ("arp_filter", "0"),
            ("promote_secondaries", "1"),
        ] {
            self.pin(&format!("net/ipv4/conf/{name}/{key}"), value);
        }
        self.configure_parent(device);
    }

    /// Resets an interface's `rp_filter`: udev applies `sysctl.d` to each new interface just after we have set it up. A
    /// strict filter would drop all clients, because they are routed through the parent. A loose one is strict while
    /// the interface has no address, so a BACKUP would receive no adverts.
    pub(crate) fn reset_rp_filter(&mut self, model: &Model, name: &str) {
        if self.is_managed(name) && self.unfiltered(model).contains(&name) {
            self.reset_own_rp_filter(name);
        }
    }

    /// Checks every `rp_filter` that affects our interfaces. On a hardened machine each `sysctl -p` sets that of `all`
    /// again, and events about the others may have been lost.
    pub(crate) fn reset_rp_filters(&mut self, model: &Model, kernel: &KernelState) {
        let mut names = self.unfiltered(model);
        names.retain(|name| kernel.link(name).is_some());
        for name in &names {
            self.reset_own_rp_filter(name);
        }
        if let Some(name) = names.first()
            && let Some(level) = enabled_rp_filter(ALL_FILTER)
        {
            log::info!(
                "{name}: another program set all/rp_filter to {level}, which may drop client \
                 traffic and adverts: resetting it to 0, and setting {level} on the other \
                 interfaces"
            );
            self.spread_rp_filter(kernel);
        }
    }

    /// Those of our interfaces that must have no `rp_filter`.
    fn unfiltered<'m>(&self, model: &'m Model) -> Vec<&'m str> {
        let is_affected =
            |it: &Device<'_>| self.is_managed(it.name) && it.families.contains(&Family::V4);
        wanted(model).into_iter().filter(is_affected).map(|it| it.name).collect()
    }

    fn reset_own_rp_filter(&mut self, name: &str) {
        let key = format!("net/ipv4/conf/{name}/rp_filter");
        // The event for a new interface also arrives for an inherited value.
        if let Some(level) = enabled_rp_filter(&key) {
            log::info!(
                "{name}: another program set rp_filter to {level}, which may drop client traffic \
                 and adverts: resetting it to 0"
            );
        }
        self.pin(&key, "0");
    }

    /// The parent of a VMAC must not reply to ARP requests for the VMAC's addresses.
    fn configure_parent(&mut self, device: &Device<'_>) {
        if device.is_vmac() && device.families.contains(&Family::V4) {
            for key in PARENT_SETTINGS {
                self.set(&format!("net/ipv4/conf/{}/{key}", device.parent), "1", true);
            }
        }
    }

    /// The kernel uses the maximum of `all/rp_filter` and an interface's own setting, so ours need 0 in both. All other
    /// interfaces, including future ones, get the value of `all` as their own, so that they still drop packets with
    /// forged sources.
    fn spread_rp_filter(&mut self, kernel: &KernelState) {
        let key = |name: &str| format!("net/ipv4/conf/{name}/rp_filter");
        let level = |name: &str| sys::sysctl::read(&key(name)).ok()?.parse::<u32>().ok();
        let Some(all) = level("all").filter(|&all| all > 0) else { return };
        // The kernel copies `default` to some interfaces: read their own values before.
        for name in kernel.links().map(|link| link.name.as_str()).chain(["default"]) {
            if !self.is_managed(name) && level(name).is_some_and(|own| own < all) {
                self.set(&key(name), &all.to_string(), true);
            }
        }
        // A stop restores the value that was set last.
        self.replaced_filter = self.replaced_filter.max(self.former_filter());
        self.changed.retain(|(known, _)| known != ALL_FILTER);
        self.set(ALL_FILTER, "0", true);
    }

    /// The `all/rp_filter` that a stop restores.
    fn former_filter(&self) -> Option<u32> {
        self.changed.iter().find(|(key, _)| key == ALL_FILTER)?.1.parse().ok()
    }

    /// An `rp_filter` above every former value of `all` was set by another program, and is not restored.
    fn leave_raised_filters(&mut self) {
        let Some(all) = self.former_filter().max(self.replaced_filter) else { return };
        let level = |key: &str| sys::sysctl::read(key).ok()?.parse::<u32>().ok();
        self.changed.retain(|(key, _)| !key.ends_with("/rp_filter") || level(key) <= Some(all));
    }

    /// `disable_local_igmp`: switches report the virtual MAC of a BACKUP otherwise.
    fn local_igmp(&mut self, off: bool) {
        if off == self.is_igmp_off {
            return;
        }
        self.is_igmp_off = off;
        self.forget_postponed(LOCAL_IGMP);
        if off {
            self.set(LOCAL_IGMP, "0", true);
        } else if let Some(at) = self.changed.iter().position(|(key, _)| key == LOCAL_IGMP) {
            let (key, before) = self.changed.remove(at);
            self.set(&key, &before, false);
        }
    }

    /// Changes a kernel setting; `false` if the kernel refuses.
    fn set(&mut self, key: &str, value: &str, restore: bool) -> bool {
        let was_postponed = self.forget_postponed(key);
        match swap(key, value) {
            Ok(old) if restore && old != value => {
                if !self.changed.iter().any(|(known, _)| known == key) {
                    self.changed.push((key.to_owned(), old));
                }
            }
            Ok(_) => {}
            Err(error) if sys::script::is_shortage(&error) => {
                if !was_postponed {
                    log::warn!("kernel setting {key} = {value}: {error}; retrying");
                }
                let (key, value) = (key.to_owned(), value.to_owned());
                self.postponed.push(Setting { key, value, restore });
                return false;
            }
            Err(error) => {
                log::warn!("kernel setting {key} = {value}: {error}");
                return false;
            }
        }
        true
    }

    /// Returns whether this setting was postponed.
    fn forget_postponed(&mut self, key: &str) -> bool {
        let before = self.postponed.len();
        self.postponed.retain(|it| it.key != key);
        self.postponed.len() < before
    }

    /// Whether settings are postponed, and no check is scheduled that would retry them.
    pub(crate) fn needs_check(&self) -> bool {
        !self.postponed.is_empty() && self.check_at.is_none()
    }

    /// Schedules [`Self::check_settings`]. It is delayed because `sysctl --system` may still be running, but only
    /// briefly, because a BACKUP may receive no adverts meanwhile.
    pub(crate) fn schedule_check(&mut self, model: &Model, now: Time) {
        let intervals = model.vrrp.iter().map(|it| it.advert_interval);
        self.check_at = Some(now + intervals.fold(SYSCTL_RUN, Duration::min));
    }

    pub(crate) fn poll_timeout(&self) -> Option<Time> {
        self.check_at
    }

    /// Whether the scheduled check is due; `true` only once.
    pub(crate) fn take_due_check(&mut self, now: Time) -> bool {
        self.check_at.take_if(|at| *at <= now).is_some()
    }

    /// Retries postponed settings, and then checks `rp_filter` and `disable_ipv6`. Returns whether the results of
    /// [`Self::ipv6_error`] have changed.
    pub(crate) fn check_settings(&mut self, model: &Model, kernel: &KernelState) -> bool {
        while let Some(Setting { key, value, restore }) = self.postponed.first().cloned() {
            if !self.set(&key, &value, restore) {
                break;
            }
        }
        // `all/rp_filter` cannot be read during a shortage either.
        if !self.postponed.is_empty() {
            return false;
        }
        self.reset_rp_filters(model, kernel);
        self.restore_ipv6()
    }

    /// Writes an IPv4 setting of one of our interfaces, even if it has inherited that value. Until it is written, or
    /// the interface gets an address, the kernel silently replaces it with each new `default`.
    fn pin(&mut self, key: &str, value: &str) {
        if sys::sysctl::write(key, value).is_err() {
            self.set(key, value, false);
        }
    }

    /// Sets `promote_secondaries` on an interface; `false` if the kernel refuses.
    pub(crate) fn promote_secondaries(&mut self, interface: &str) -> bool {
        self.set(&format!("net/ipv4/conf/{interface}/promote_secondaries"), "1", true)
    }

    /// Sets `accept_local` on an interface; `false` if it was set, or the kernel refuses.
    pub(crate) fn accept_local(&mut self, interface: &str) -> bool {
        let key = format!("net/ipv4/conf/{interface}/accept_local");
        !sys::sysctl::read(&key).is_ok_and(|it| it == "1") && self.set(&key, "1", true)
    }

    /// The VMACs that have addresses of a router.
    pub(crate) fn vmacs_of(&self, router: RouterId, kernel: &KernelState) -> BTreeSet<String> {
        let held = kernel.held_addresses(Owner::Router(router));
        let links = held.filter_map(|address| kernel.link_at(address.ifindex));
        let ours =
            links.filter(|link| link.kind == LinkKind::Macvlan && self.is_managed(&link.name));
        ours.map(|link| link.name.clone()).collect()
    }

    /// Makes the VMACs of a resigning router ignore gratuitous ARP while it waits for a successor. The kernel would
    /// reply to the successor's from the virtual MAC, and switches would keep sending the clients here. At other times
    /// a VMAC must learn that a neighbour has moved.
    pub(crate) fn ignore_garp(&mut self, router: RouterId, kernel: &KernelState) {
        for name in self.vmacs_of(router, kernel) {
            self.set_ignore_garp(&name, true);
            self.ignoring_garp.insert(name, Some(router));
        }
    }

    /// Any VMAC may still ignore gratuitous ARP: an earlier process may have been killed while it waited.
    pub(crate) fn assume_garp_ignored(&mut self, kernel: &KernelState) {
        let is_vmac = |link: &&Link| link.kind == LinkKind::Macvlan;
        for link in self.created.iter().filter_map(|name| kernel.link(name)).filter(is_vmac) {
            self.ignoring_garp.entry(link.name.clone()).or_default();
        }
    }

    /// Ends [`Self::ignore_garp`] where no router waits any more.
    pub(crate) fn accept_garp(&mut self, waits: impl Fn(RouterId) -> bool) {
        let done: Vec<_> =
            self.ignoring_garp.extract_if(|_, router| !router.is_some_and(&waits)).collect();
        for (name, _) in done {
            if self.is_managed(&name) {
                self.set_ignore_garp(&name, false);
            }
        }
    }

    fn set_ignore_garp(&mut self, name: &str, ignores: bool) {
        let key = format!("net/ipv4/conf/{name}/drop_gratuitous_arp");
        self.set(&key, if ignores { "1" } else { "0" }, false);
    }

    fn names(&self) -> Vec<String> {
        self.created.iter().cloned().collect()
    }

    pub(crate) fn is_managed(&self, name: &str) -> bool {
        self.created.contains(name)
    }

    /// The interfaces that are no longer configured.
    pub(crate) fn stale(&self, model: &Model) -> Vec<String> {
        let wanted = wanted(model);
        let is_stale = |name: &&String| wanted.iter().all(|device| device.name != **name);
        self.created.iter().filter(is_stale).cloned().collect()
    }

    /// Removes one interface that is no longer configured: the kernel takes some 20 ms for it, in which no packet is
    /// sent. Returns how many are left; `None` if the kernel refuses all.
    pub(crate) fn retire(&mut self, model: &Model, kernel: &mut KernelState) -> Option<usize> {
        let stale = self.stale(model);
        let Some(left) = stale.len().checked_sub(1) else { return Some(0) };
        stale.into_iter().any(|name| self.delete_all(kernel, vec![name])).then_some(left)
    }

    /// Leaves the interfaces, and the kernel settings that they need, to the next daemon.
    pub(crate) fn abandon(&mut self) {
        if !std::mem::take(&mut self.created).is_empty() {
            self.changed.clear();
        }
    }

    /// Removes all interfaces and restores the kernel settings; `false` if the kernel refuses.
    pub(crate) fn remove(&mut self, kernel: &mut KernelState) -> bool {
        kernel.set_foreign(HashSet::new());
        let all_gone = self.delete_all(kernel, self.names());
        let needed = self.needed_by_others(kernel);
        self.changed.retain(|(key, _)| !needed.contains(key));
        self.leave_raised_filters();
        for (key, value) in self.changed.drain(..).rev() {
            if let Err(error) = swap(&key, &value) {
                log::debug!("kernel setting {key} = {value}: {error}");
            }
        }
        all_gone
    }

    /// The parent settings that VMACs of other daemons rely on. Such a VMAC may have any name and MAC, but with IPv4 it
    /// has `accept_local`, in Keepalived too.
    fn needed_by_others(&self, kernel: &KernelState) -> HashSet<String> {
        let is_vmac = |link: &&Link| {
            let key = format!("net/ipv4/conf/{}/accept_local", link.name);
            link.kind == LinkKind::Macvlan
                && !self.is_managed(&link.name)
                && sys::sysctl::read(&key).is_ok_and(|it| it == "1")
        };
        let vmacs: Vec<&Link> = kernel.links().filter(is_vmac).collect();
        let parents = kernel.links().filter(|it| vmacs.iter().any(|vmac| is_on(vmac, it)));
        parents
            .flat_map(|it| PARENT_SETTINGS.map(|key| format!("net/ipv4/conf/{}/{key}", it.name)))
            .collect()
    }

    fn delete_all(&mut self, kernel: &mut KernelState, names: Vec<String>) -> bool {
        let mut all_gone = true;
        for name in names {
            if let Err(error) = self.delete(kernel, &name) {
                log::warn!("{error}");
                self.errors.push(error);
                all_gone = false;
            }
        }
        all_gone
    }

    /// Removes an interface; it stays in the list if the kernel refuses.
    fn delete(&mut self, kernel: &mut KernelState, name: &str) -> Result<(), String> {
        if let Some(ifindex) = kernel.index_of(name) {
            let result = kernel.kernel().apply(&[Request::DelLink { ifindex }]).pop();
            if let Some(Err(error)) = result
                && !error.already_gone()
            {
                return Err(format!("{name} cannot be removed: {error}"));
            }
            kernel.link_removed(ifindex);
        }
        self.created.remove(name);
        Ok(())
    }
}

/// Gives an existing ipvlan its own address if it lacks it: a reload may have brought another one.
fn complete_address(device: &Device<'_>, kernel: &mut KernelState) -> Result<(), String> {
    let own = kernel.index_of(device.name).and_then(|ifindex| device.address(ifindex));
    let missing = own.filter(|own| kernel.addresses_of(device.name).all(|it| it.ip != own.ip));
    let Some(address) = missing else { return Ok(()) };
    let request = Request::AddAddress { address, mode: AddMode::Replace };
    kernel.kernel().apply(&[request]).pop().unwrap_or(Ok(())).map_err(|error| error.to_string())
}

/// Changes a kernel setting and returns the previous value. In a container /proc/sys is read-only, but netlink takes
/// the IPv4 settings of an interface.
fn swap(key: &str, value: &str) -> std::io::Result<String> {
    let by_netlink = || {
        let (name, setting) = key.strip_prefix("net/ipv4/conf/")?.split_once('/')?;
        let (name, setting) = (name.to_owned(), setting.to_owned());
        let request = Request::SetIpv4 { name, setting, value: value.parse().ok()? };
        let old = sys::sysctl::read(key).ok()?;
        Netlink::open().ok()?.apply(&[request]).pop()?.ok().map(|()| old)
    };
    sys::sysctl::swap(key, value).or_else(|error| by_netlink().ok_or(error))
}

/// The value of an `rp_filter` that is on.
fn enabled_rp_filter(key: &str) -> Option<String> {
    sys::sysctl::read(key).ok().filter(|level| level != "0")
}

/// How many interfaces of the old configuration are removed or changed in the new one.
pub(crate) fn gone(old: &Model, new: &Model) -> usize {
    let new = wanted(new);
    wanted(old).iter().filter(|device| !new.contains(device)).count()
}

/// An interface follows its parent's MTU down, but not up. Below 1280 the kernel removes IPv6 and its settings; a
/// new interface has them.
fn has_lost_ipv6(link: &Link, parent: &Link) -> bool {
    !link.fits_ipv6() && parent.fits_ipv6()
}

#[cfg(test)]
mod tests {
    use keepalived_conf::lower::{BuiltinNames, lower};
    use netlink::FakeKernel;

    use super::*;

    /// Settings do not go to a `FakeKernel` but to /proc/sys, where the machine's own `eth0` is. So the test's thread
    /// gets a network namespace. An ordinary user gets none, and cannot write settings either.
    pub(super) fn isolated(created: &[&str]) -> Devices {
        let _ = nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET);
        let interfaces = created.iter().map(|&it| it.to_owned()).collect();
        Devices::resume(SavedDevices { interfaces, ..SavedDevices::default() })
    }

    #[test]
    fn interface_removed_with_its_parent_is_forgotten() {
        let text = "vrrp_instance A {\n interface gone\n virtual_router_id 51\n use_vmac v1
 virtual_ipaddress {\n 198.51.100.100\n }\n}\n";
        let loaded = keepalived_conf::load_text(text, &keepalived_conf::Options::default());
        let model = lower(&loaded.tree, &BuiltinNames).model;
        let mut kernel = KernelState::new(Box::new(FakeKernel::with_links(1))).unwrap();
        let mut devices = isolated(&["v1"]);
        assert!(devices.create(&model, &mut kernel));
        assert!(!devices.is_managed("v1"));
    }

    #[test]
    fn an_existing_ipvlan_gets_the_address_of_a_new_configuration() {
        let text = "vrrp_instance A {\n interface eth0\n virtual_router_id 51
 use_ipvlan v1 198.51.100.5\n virtual_ipaddress {\n 198.51.100.100\n }\n}\n";
        let loaded = keepalived_conf::load_text(text, &keepalived_conf::Options::default());
        let model = lower(&loaded.tree, &BuiltinNames).model;
        let mut kernel = FakeKernel::with_links(1);
        let ipvlan = Request::CreateIpvlan { parent: 1, name: "v1".into(), flags: 0, group: None };
        assert_eq!(kernel.apply(&[ipvlan]), [Ok(())]);
        let mut kernel = KernelState::new(Box::new(kernel)).unwrap();
        let own = (kernel.index_of("v1").unwrap(), std::net::IpAddr::from([198, 51, 100, 5]));
        let mut devices = isolated(&["v1"]);
        assert!(devices.create(&model, &mut kernel));
        assert!(kernel.kernel().addresses().unwrap().iter().any(|it| (it.ifindex, it.ip) == own));
    }

    #[test]
    fn interfaces_are_retired_one_at_a_time() {
        let mut kernel = FakeKernel::with_links(1);
        let names = ["v1", "v2"].map(str::to_owned);
        for (last, name) in (1..).zip(names) {
            let mac = [2, 0, 0, 0, 1, last];
            let vmac = Request::CreateMacvlan { parent: 1, name, mac, group: None };
            assert_eq!(kernel.apply(&[vmac]), [Ok(())]);
        }
        let mut kernel = KernelState::new(Box::new(kernel)).unwrap();
        let mut devices = isolated(&["v1", "v2"]);
        for left in [1, 0, 0] {
            assert_eq!(devices.retire(&Model::default(), &mut kernel), Some(left));
            assert_eq!(kernel.links().count(), 1 + left);
        }
    }
}
