//! Computes the interfaces that a configuration requires, and whether an existing one matches. No I/O.

use std::collections::HashMap;

use keepalived_conf::model::vrrp::{IpvlanMode, OwnDevice};
use keepalived_conf::model::{Instance, Model, Network};
use netlink::{Link, LinkKind, Request};
use wire::Family;

use crate::kernel::is_on;

/// An interface on top of another one.
#[derive(Debug, PartialEq)]
pub(crate) struct Device<'m> {
    pub(crate) name: &'m str,
    pub(crate) parent: &'m str,
    pub(super) kind: Kind,
    group: Option<u32>,
    /// The prefix of a generated name, and the VRID that ends it.
    pub(super) prefix: &'m str,
    pub(super) vrid: u8,
    /// The families of the addresses that it may hold.
    pub(crate) families: Vec<Family>,
}

#[derive(Debug, PartialEq)]
pub(super) enum Kind {
    /// A macvlan with this MAC.
    Vmac([u8; 6]),
    Ipvlan {
        flags: u16,
        /// An address of its own.
        address: Option<Network>,
    },
}

/// The interfaces of all virtual routers.
pub(crate) fn wanted(model: &Model) -> Vec<Device<'_>> {
    let global = &model.global.vrrp;
    let own = |instance| own(instance, &global.vmac_prefix);
    let mut devices: Vec<Device<'_>> = model.vrrp.iter().filter_map(own).collect();
    devices.extend(model.address_vmacs.iter().map(|vmac| Device {
        name: &vmac.name,
        parent: &vmac.parent,
        kind: Kind::Vmac(vmac.mac),
        group: None,
        prefix: &global.vmac_addr_prefix,
        vrid: vmac.vrid,
        families: Vec::new(),
    }));
    if devices.is_empty() {
        return devices;
    }
    let indexes: HashMap<&str, usize> =
        devices.iter().enumerate().map(|(index, device)| (device.name, index)).collect();
    for address in model.vrrp.iter().flat_map(Instance::all_addresses) {
        let index = address.vmac.as_deref().and_then(|name| indexes.get(name));
        if let Some(device) = index.and_then(|&index| devices.get_mut(index))
            && !device.families.contains(&address.family())
        {
            device.families.push(address.family());
        }
    }
    devices
}

/// The interface of `use_vmac` or `use_ipvlan`.
fn own<'m>(instance: &'m Instance, prefix: &'m str) -> Option<Device<'m>> {
    let device = instance.own_device.as_ref()?;
    let (kind, group) = match device {
        OwnDevice::Vmac { mac, group, .. } => {
            let own = wire::vrrp::virtual_mac(instance.family, instance.vrid.get());
            (Kind::Vmac(mac.unwrap_or(own)), *group)
        }
        OwnDevice::Ipvlan { mode, address, group, .. } => {
            let flags = match mode {
                IpvlanMode::Bridge => 0,
                IpvlanMode::Private => 1,
                IpvlanMode::Vepa => 2,
            };
            (Kind::Ipvlan { flags, address: *address }, *group)
        }
    };
    let parent = instance.interface.as_deref()?;
    let (name, vrid) = (device.name(), instance.vrid.get());
    Some(Device { name, parent, kind, group, prefix, vrid, families: vec![instance.family] })
}

impl Device<'_> {
    pub(crate) fn is_vmac(&self) -> bool {
        matches!(self.kind, Kind::Vmac(_))
    }

    /// The address of its own that an ipvlan may have.
    pub(super) fn address(&self, ifindex: u32) -> Option<netlink::Address> {
        let Kind::Ipvlan { address, .. } = self.kind else { return None };
        address.map(|own| netlink::Address::new(ifindex, own.address, own.prefix))
    }

    /// The request that creates it, by default in its parent's group.
    pub(super) fn request(&self, parent: &Link) -> Request {
        let (name, group) = (self.name.to_owned(), self.group.or(Some(parent.group)));
        let parent = parent.index;
        match self.kind {
            Kind::Vmac(mac) => Request::CreateMacvlan { parent, name, mac, group },
            Kind::Ipvlan { flags, .. } => Request::CreateIpvlan { parent, name, flags, group },
        }
    }

    /// Whether an interface matches this one by kind, MAC and parent, whatever its name.
    pub(super) fn is(&self, link: &Link, parent: &Link) -> bool {
        let is_match = match self.kind {
            Kind::Vmac(mac) => link.kind == LinkKind::Macvlan && link.hw_address == mac,
            Kind::Ipvlan { .. } => link.kind == LinkKind::Ipvlan,
        };
        is_match && is_on(link, parent)
    }

    /// Whether an interface prevents creating this one: the kernel allows a MAC once per parent, and no ipvlan beside
    /// the router's former VMAC. An interface that the configuration also wants does not count.
    pub(super) fn is_blocked_by(&self, link: &Link, parent: &Link, wanted: &[Self]) -> bool {
        if !self.is_vmac() {
            let is_wanted = |it: &Self| it.parent == self.parent && it.is(link, parent);
            return self.is_former_vmac(link, parent) && !wanted.iter().any(is_wanted);
        }
        let is_other =
            |it: &Self| it.name == link.name && it.parent == self.parent && it.kind == self.kind;
        self.is(link, parent) && !wanted.iter().any(is_other)
    }

    /// Whether an interface is a macvlan right on `parent`, with the MAC of this virtual router.
    fn is_former_vmac(&self, link: &Link, parent: &Link) -> bool {
        let mac = self.families.first().map(|&it| wire::vrrp::virtual_mac(it, self.vrid));
        link.kind == LinkKind::Macvlan
            && parent.kind != LinkKind::Macvlan
            && is_on(link, parent)
            && mac.is_some_and(|mac| link.hw_address == mac)
    }
}

#[cfg(test)]
mod tests {
    use keepalived_conf::lower::{BuiltinNames, lower};
    use netlink::{FakeKernel, Kernel as _};

    use super::*;

    fn model(lines: &str) -> Model {
        let text = format!(
            "vrrp_instance A {{\n interface eth0\n virtual_router_id 51\n{lines}
 virtual_ipaddress {{\n 198.51.100.100\n 203.0.113.100 dev eth1\n 203.0.113.101 dev eth1\n }}
 virtual_ipaddress_excluded {{\n 2001:db8::1 dev eth1\n }}\n}}\n"
        );
        let loaded = keepalived_conf::load_text(&text, &keepalived_conf::Options::default());
        lower(&loaded.tree, &BuiltinNames).model
    }

    fn shown(model: &Model) -> Vec<(&str, &str, Vec<Family>)> {
        wanted(model).into_iter().map(|it| (it.name, it.parent, it.families)).collect()
    }

    #[test]
    fn use_vmac_addr_creates_vmacs_for_other_interfaces() {
        assert_eq!(shown(&model("")), []);
        assert_eq!(shown(&model(" use_vmac")), [("vrrp.51", "eth0", vec![Family::V4])]);
        let both = model(" use_vmac\n use_vmac_addr");
        let (v4, v6) = (vec![Family::V4], vec![Family::V6]);
        let expected =
            [("vrrp.51", "eth0", v4.clone()), ("vrrp1.51", "eth1", v4), ("vrrp6.51", "eth1", v6)];
        assert_eq!(shown(&both), expected);
        // A configured MAC serves both families.
        let own_mac = model(" use_vmac vip 02:00:00:00:00:07\n use_vmac_addr");
        assert_eq!(shown(&own_mac)[1..], [("vrrp.51", "eth1", vec![Family::V4, Family::V6])]);
    }

    #[test]
    fn interface_is_matched_by_mac_and_parent() {
        let model = model(" use_vmac_addr");
        let devices = wanted(&model);
        let [device, _] = &devices[..] else { panic!("one for each family") };
        let mut kernel = FakeKernel::with_links(2);
        let mut create = |parent, name: &str, mac| {
            let name = name.to_owned();
            let request = Request::CreateMacvlan { parent, name, mac, group: None };
            assert_eq!(kernel.apply(&[request]), [Ok(())]);
            kernel.links().unwrap().pop().unwrap()
        };
        let mac = [0, 0, 0x5e, 0, 1, 51];
        let right = create(2, "vrrp.51", mac);
        let blocks = create(2, "older.51", mac);
        let elsewhere = create(1, "other.51", mac);
        let parent = kernel.links().unwrap().remove(1);
        assert_eq!(parent.name, "eth1");
        let is_blocked_by = |link: &Link| device.is_blocked_by(link, &parent, &devices);
        assert!(device.is(&right, &parent) && !is_blocked_by(&right));
        assert!(!device.is(&Link { hw_address: vec![2; 6], ..right.clone() }, &parent));
        assert!(!device.is(&elsewhere, &parent), "it sits on eth0");
        assert!(is_blocked_by(&blocks) && !is_blocked_by(&elsewhere));
    }
}
