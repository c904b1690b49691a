//! The addresses, routes and rules that a configuration gives to one owner.

use std::net::IpAddr;

use keepalived_conf::model::{Address, Instance, Model, Network, Route, Rule};

use super::is_link_local;

/// Selects one of the lists in an [`ObjectSet`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) enum ObjectKind {
    #[default]
    Address,
    Route,
    Rule,
}

/// Addresses, routes and rules that are added and removed together.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct ObjectSet {
    /// Addresses, advertised ones first.
    pub(crate) addresses: Vec<Address>,
    /// How many of the addresses are advertised.
    pub(crate) advertised: usize,
    pub(crate) routes: Vec<Route>,
    pub(crate) rules: Vec<Rule>,
    /// These are the static objects: those that existed before the start stay at a stop.
    pub(crate) is_static: bool,
    /// The instance has priority 255.
    pub(crate) is_owner: bool,
    /// Traffic to the addresses is dropped while they are held (`no_accept`).
    pub(crate) is_blocked: bool,
    pub(crate) interface: Option<String>,
}

impl ObjectSet {
    /// The objects that an instance holds while it is MASTER.
    pub(crate) fn of(instance: &Instance) -> Self {
        Self {
            addresses: instance.all_addresses().cloned().chain(link_locals(instance)).collect(),
            advertised: instance.vips.len(),
            routes: instance.routes.clone(),
            rules: instance.rules.clone(),
            is_static: false,
            is_owner: instance.is_owner(),
            is_blocked: Self::is_blocked(instance),
            interface: instance.interface.as_deref().map(str::to_owned),
        }
    }

    /// The objects that are held from start to stop.
    pub(crate) fn statics(model: &Model) -> Self {
        Self {
            addresses: model.static_addresses.clone(),
            routes: model.static_routes.clone(),
            rules: model.static_rules.clone(),
            is_static: true,
            ..Self::default()
        }
    }

    /// Whether traffic to an instance's addresses is dropped (`no_accept`).
    pub(crate) fn is_blocked(instance: &Instance) -> bool {
        !instance.accept && !instance.is_owner()
    }

    /// Whether the machine's network configuration may have some of these addresses too.
    pub(crate) fn may_belong_to_host(&self) -> bool {
        self.is_static || self.is_owner
    }
}

/// A link-local address for each VMAC that has only other IPv6 addresses. Without one the kernel cannot solicit
/// neighbours there, and drops the packets that it forwards to them. It is derived from the virtual MAC, so it is the
/// same on all nodes, and only the MASTER uses it.
fn link_locals(instance: &Instance) -> Vec<Address> {
    let is_local = |it: &Address| is_link_local(&it.ip());
    let vrid = u16::from(instance.vrid.get());
    let ip = IpAddr::from([0xfe80, 0, 0, 0, 0x200, 0x5eff, 0xfe00, 0x200 | vrid]);
    let mut added: Vec<Address> = Vec::new();
    for address in instance.all_addresses().filter(|it| it.vmac.is_some() && it.ip().is_ipv6()) {
        let serves = |it: &Address| it.vmac == address.vmac && is_local(it);
        if instance.all_addresses().any(serves) || added.iter().any(serves) {
            continue;
        }
        let mut local = address.clone();
        local.network = Network::new(ip, 64);
        local.kernel = netlink::Address::new(0, ip, 64);
        local.kernel.flags |= netlink::AddressFlags::NODAD;
        local.no_track = false;
        added.push(local);
    }
    added
}
