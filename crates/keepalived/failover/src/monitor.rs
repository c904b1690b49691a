//! Reads netlink events into the kernel state, and collects the changes that other parts must handle.

use keepalived_conf::model::Model;
use netlink::{Address, Link, Monitor, MonitorEvent};
use sys::event_loop::EventLoop;
use vrrp::Time;

use crate::kernel::KernelState;
use crate::plan::{self, Plan};
use crate::vmac::Devices;

/// Maximum number of events per turn, so that timers are not delayed.
const MAX_EVENTS: usize = 4096;

pub(crate) struct KernelMonitor {
    socket: Monitor,
    /// Whether every added and removed address is logged.
    logs_addresses: bool,
}

#[derive(Debug, Default)]
pub(crate) struct KernelChanges {
    /// The interfaces that were added, changed or removed. A renamed one is listed under both names.
    pub(crate) links: Vec<String>,
    /// The indexes of interfaces that have lost their multicast groups.
    pub(crate) lost_groups: Vec<u32>,
    /// The source address of a router may have changed.
    pub(crate) affects_sources: bool,
    /// Events were lost, so the kernel state must be read again.
    pub(crate) is_overrun: bool,
}

impl KernelMonitor {
    pub(crate) fn new(socket: Monitor, logs_addresses: bool) -> Self {
        Self { socket, logs_addresses }
    }

    /// Subscribes to the events that a new configuration needs.
    pub(crate) fn subscribe(&mut self, model: &Model) {
        if let Err(error) = self.socket.subscribe(plan::monitored(model)) {
            log::warn!("cannot monitor routes and rules for external removal: {error}");
        }
    }

    /// Applies the pending events to `kernel` and `devices`.
    pub(crate) fn read(
        &mut self,
        kernel: &mut KernelState,
        devices: &mut Devices,
        model: &Model,
        plan: &Plan,
        clock: &EventLoop,
    ) -> KernelChanges {
        let mut changes = KernelChanges::default();
        for _ in 0..MAX_EVENTS {
            let Some(event) = self.socket.next() else { break };
            let (now, by) = (Time(clock.now()), self.socket.author());
            match event {
                MonitorEvent::LinkChanged(link) => {
                    let old = kernel.link_at(link.index);
                    let name = old.is_none_or(|old| differs(old, &link)).then(|| link.name.clone());
                    // It may have returned from another namespace, with the same index.
                    if old.is_none() {
                        devices.note_appeared(link.index);
                    }
                    if old.is_none_or(|old| !old.fits_ipv6() && link.fits_ipv6()) {
                        changes.lost_groups.push(link.index);
                    }
                    changes.links.extend(kernel.link_changed(link).into_iter().chain(name));
                }
                MonitorEvent::LinkRemoved(link) => {
                    if let Some(name) = kernel.link_removed(link.index) {
                        changes.links.push(name);
                        changes.affects_sources = true;
                    }
                }
                MonitorEvent::AddressAdded(address) => {
                    self.log_address(&address, "added to", kernel);
                    changes.affects_sources |= may_be_source(&address, kernel, model, plan);
                    let link = kernel.link_at(address.ifindex).filter(|_| address.ip.is_ipv6());
                    if link.is_some_and(|it| devices.awaits_ipv6_of(&it.name)) {
                        devices.schedule_ipv6_check(model, now);
                    }
                    kernel.address_added(address, now);
                }
                MonitorEvent::AddressRemoved(address) => {
                    self.log_address(&address, "removed from", kernel);
                    changes.affects_sources |= may_be_source(&address, kernel, model, plan);
                    kernel.address_removed(&address, by, now);
                    if address.ip.is_ipv6() {
                        devices.schedule_ipv6_check(model, now);
                    }
                }
                MonitorEvent::RouteRemoved(route) => kernel.route_removed(&route, by, now),
                MonitorEvent::RuleRemoved(rule) => kernel.rule_removed(&rule, by, now),
                MonitorEvent::RouteAdded(route) => kernel.route_added(&route),
                MonitorEvent::RuleAdded(_) => kernel.rule_added(),
                MonitorEvent::PathFilter(None) => devices.schedule_check(model, now),
                MonitorEvent::PathFilter(Some(index)) => {
                    if let Some(link) = kernel.link_at(index) {
                        devices.reset_rp_filter(model, &link.name);
                    }
                }
                MonitorEvent::Overrun => {
                    log::debug!("netlink events were lost; reloading the kernel state");
                    changes.is_overrun = true;
                    break;
                }
            }
        }
        changes
    }

    fn log_address(&self, address: &Address, what: &str, kernel: &KernelState) {
        if self.logs_addresses {
            let name = kernel.link_at(address.ifindex).map_or("?", |link| link.name.as_str());
            log::info!("address {}/{} {what} {name}", address.ip, address.prefix_len);
        }
    }
}

/// Whether a link has changed in a way that matters to the role.
fn differs(old: &Link, new: &Link) -> bool {
    old.is_running() != new.is_running()
        || (&old.name, &old.hw_address, old.flags) != (&new.name, &new.hw_address, new.flags)
        || (old.is_proto_down, old.mtu) != (new.is_proto_down, new.mtu)
        || (old.kind, old.master) != (new.kind, new.master)
}

/// Whether a router may send from this address. The virtual IP of one VRF may be the machine's own in another, and
/// that of an owner may be its only address.
fn may_be_source(address: &Address, kernel: &KernelState, model: &Model, plan: &Plan) -> bool {
    // All interfaces outside VRFs count as one VRF.
    let is_virtual_in_its_vrf = || {
        let table = kernel.table_of(address.ifindex);
        let table_of = |name| kernel.table_of(kernel.index_of(name)?);
        let mut all = model.virtual_addresses();
        all.any(|it| it.ip() == address.ip && it.device().and_then(table_of) == table)
    };
    !kernel.is_virtual(address.ip)
        || plan.sources.contains(&address.ip)
        || !kernel.is_our_change(address)
            && (model.vrrp.iter().any(|it| it.owns_address(address.ip)) || !is_virtual_in_its_vrf())
}
