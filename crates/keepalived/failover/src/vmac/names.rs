//! Chooses alternative names for managed interfaces that already have another name, or whose name is taken. No I/O.

use std::collections::{BTreeMap, HashSet};

use keepalived_conf::model::vrrp::{OwnDevice, device_names, is_device_name};
use keepalived_conf::model::{Model, Rule};
use wire::Family;

use super::wanted::{Device, wanted};

/// The `new` configuration with the names that its VMACs keep in a reload from the `old` one.
pub fn with_kept_names(old: &Model, new: &Model) -> Model {
    let devices = wanted(old);
    let managed: Vec<&str> = devices.iter().map(|it| it.name).collect();
    let is = |device: &Device<'_>, name: &str| {
        devices
            .iter()
            .any(|it| it.name == name && it.parent == device.parent && it.kind == device.kind)
    };
    let mut model = new.clone();
    change(&mut model, &kept(new, &managed, is));
    model
}

/// Maps configured names to new ones, so that the VMACs in `managed` are kept: generated names depend on the order of
/// the instances. An interface whose name is kept by another gets a free one. `is` returns whether the interface with a
/// name is that device.
pub(super) fn kept(
    model: &Model,
    managed: &[&str],
    is: impl Fn(&Device<'_>, &str) -> bool,
) -> BTreeMap<String, String> {
    let (devices, explicit_names) = (wanted(model), explicit_names(model));
    let (settled, open): (Vec<&Device<'_>>, Vec<&Device<'_>>) = devices
        .iter()
        .partition(|device| explicit_names.contains(device.name) || is(device, device.name));
    let mut taken: HashSet<String> = settled.iter().map(|it| it.name.to_owned()).collect();
    let mut names: BTreeMap<String, String> = BTreeMap::new();
    // The ipvlans of an interface cannot be distinguished.
    for device in open.iter().filter(|it| it.is_vmac()) {
        let own = managed
            .iter()
            .copied()
            .find(|name| is_device_name(name, device.prefix, device.vrid) && is(device, name));
        if let Some(name) = own
            && taken.insert(name.to_owned())
        {
            names.insert(device.name.to_owned(), name.to_owned());
        }
    }
    let mut displaced = open;
    displaced.retain(|it| !names.contains_key(it.name) && !taken.insert(it.name.to_owned()));
    for device in displaced {
        let free = candidates(device).find(|name| taken.insert(name.clone()));
        names.extend(free.map(|name| (device.name.to_owned(), name)));
    }
    names
}

/// The names that the configuration sets or refers to, which must mean the same as after a start.
fn explicit_names(model: &Model) -> HashSet<&str> {
    let mut names: HashSet<&str> = model.interfaces().into_iter().collect();
    let naming = model.vrrp.iter().filter(|it| it.names_its_device);
    names.extend(naming.filter_map(|it| it.own_device.as_ref()).map(OwnDevice::name));
    let rules = model.vrrp.iter().flat_map(|it| &it.rules).chain(&model.static_rules);
    names.extend(rules.flat_map(Rule::interfaces));
    names.extend(model.global.vrrp.lvs_sync_daemon.as_ref().map(|it| &*it.interface));
    names.extend(model.interface_delays.iter().map(|it| &*it.interface));
    names.extend(model.garp_groups.iter().flat_map(|it| &it.interfaces).map(|it| it.text.as_str()));
    names
}

/// The names that can be generated for an interface.
fn candidates(device: &Device<'_>) -> impl Iterator<Item = String> {
    let family = device.families.first().copied().unwrap_or(Family::V4);
    device_names(device.prefix, device.vrid, family)
}

/// Maps configured names that are taken to free ones. `is_foreign` returns whether a foreign interface has a name.
pub(super) fn replace_taken(
    devices: &[Device<'_>],
    is_foreign: impl Fn(&Device<'_>, &str) -> bool,
) -> BTreeMap<String, String> {
    let mut taken: HashSet<String> = devices.iter().map(|it| it.name.to_owned()).collect();
    let mut names = BTreeMap::new();
    for device in devices.iter().filter(|device| is_foreign(device, device.name)) {
        let free =
            candidates(device).find(|name| !taken.contains(name) && !is_foreign(device, name));
        if let Some(name) = free {
            taken.insert(name.clone());
            names.insert(device.name.to_owned(), name);
        }
    }
    names
}

/// Renames our interfaces in the model.
pub(super) fn change(model: &mut Model, names: &BTreeMap<String, String>) {
    if names.is_empty() {
        return;
    }
    let instances = &mut model.vrrp;
    let own = instances.iter_mut().filter_map(|it| it.own_device.as_mut()).map(OwnDevice::name_mut);
    let own = own.chain(model.address_vmacs.iter_mut().map(|it| &mut it.name));
    let change = |name: &mut String| {
        if let Some(new) = names.get(name) {
            name.clone_from(new);
        }
    };
    own.for_each(change);
    for instance in &mut model.vrrp {
        let addresses = instance.vips.iter_mut().chain(&mut instance.excluded);
        addresses.filter_map(|address| address.vmac.as_mut()).for_each(change);
    }
}

#[cfg(test)]
mod tests {
    use keepalived_conf::lower::{BuiltinNames, lower};
    use netlink::{FakeKernel, Kernel as _, Request};

    use super::super::tests::isolated;
    use super::super::wanted;
    use crate::kernel::KernelState;

    const MAC: [u8; 6] = [0, 0, 0x5e, 0, 1, 51];

    /// The VMAC names of an instance on eth0 with an address on eth1, and the interfaces that remain.
    fn settled(
        existing: &[(&str, u32, [u8; 6])],
        managed: &[&str],
        name: &str,
    ) -> (String, String) {
        let text = format!(
            "vrrp_instance A {{\n interface eth0\n virtual_router_id 51\n use_vmac {name}\n use_vmac_addr
 virtual_ipaddress {{\n 198.51.100.100\n 203.0.113.100 dev eth1\n }}\n}}\n"
        );
        let loaded = keepalived_conf::load_text(&text, &keepalived_conf::Options::default());
        let mut model = lower(&loaded.tree, &BuiltinNames).model;
        let mut kernel = FakeKernel::with_links(3);
        for &(name, parent, mac) in existing {
            let request = Request::CreateMacvlan { parent, name: name.into(), mac, group: None };
            assert_eq!(kernel.apply(&[request]), [Ok(())]);
        }
        let mut kernel = KernelState::new(Box::new(kernel)).unwrap();
        let mut devices = isolated(managed);
        devices.prepare(&mut model, &mut kernel);
        let names: Vec<_> = wanted(&model).iter().map(|device| device.name).collect();
        let held = model.vrrp[0].all_addresses().map(|it| it.device().unwrap());
        assert!(held.eq(names.iter().copied()), "each address is on its VMAC");
        let links = kernel.kernel().links().unwrap();
        let left: Vec<_> = links.iter().skip(3).map(|link| link.name.as_str()).collect();
        (names.join(" "), left.join(" "))
    }

    #[test]
    fn name_of_a_foreign_interface_is_replaced() {
        let settled = |existing: &[_], name| settled(existing, &[], name).0;
        assert_eq!(settled(&[], ""), "vrrp.51 vrrp1.51");
        assert_eq!(settled(&[("vrrp.51", 3, MAC)], ""), "vrrp2.51 vrrp1.51", "on eth2");
        assert_eq!(settled(&[("vip", 1, [2; 6])], "vip"), "vrrp1.51 vrrp.51", "another MAC");
        assert_eq!(settled(&[], "eth2"), "vrrp1.51 vrrp.51", "no macvlan");
    }

    #[test]
    fn leftover_vmac_is_reused_or_removed() {
        let left = [("vrrp.51", 1, MAC), ("vrrp1.51", 2, MAC)];
        let is = |names: (String, String), expected: (&str, &str)| {
            assert_eq!((names.0.as_str(), names.1.as_str()), expected);
        };
        is(settled(&left, &[], ""), ("vrrp.51 vrrp1.51", "vrrp.51 vrrp1.51"));
        is(settled(&left, &[], "vip"), ("vip vrrp.51", ""));
        // The generated numbers differ from the previous run.
        let left = [("vrrp1.51", 3, MAC), ("vrrp2.51", 2, MAC)];
        is(settled(&left, &[], ""), ("vrrp.51 vrrp2.51", "vrrp1.51"));
        // An interface that this process created keeps its name, or is retired later.
        is(
            settled(&left, &["vrrp1.51", "vrrp2.51"], ""),
            ("vrrp.51 vrrp2.51", "vrrp1.51 vrrp2.51"),
        );
    }

    #[test]
    fn a_generated_name_stays_unless_the_configuration_needs_another() {
        let names = |existing: &[(&str, u32, [u8; 6])], name: &str| {
            let managed: Vec<&str> = existing.iter().map(|it| it.0).collect();
            settled(existing, &managed, name).0
        };
        let swapped = [("vrrp1.51", 1, MAC), ("vrrp.51", 2, MAC)];
        assert_eq!(names(&swapped, ""), "vrrp1.51 vrrp.51");
        assert_eq!(names(&swapped[..1], ""), "vrrp1.51 vrrp.51");
        assert_eq!(names(&swapped[1..], ""), "vrrp1.51 vrrp.51");
        assert_eq!(names(&swapped, "vrrp.51"), "vrrp.51 vrrp1.51");
        let route = "\n virtual_routes {\n 203.0.113.0/25 dev vrrp.51\n }";
        assert_eq!(names(&swapped, route), "vrrp.51 vrrp1.51");
        assert_eq!(names(&[("old.51", 1, MAC)], ""), "vrrp.51 vrrp1.51", "another prefix");
    }

    #[test]
    fn leftover_vmac_is_removed_for_the_ipvlan_of_its_router() {
        let text = "vrrp_instance A {\n interface eth0\n virtual_router_id 51
 use_ipvlan v1 198.51.100.5\n virtual_ipaddress {\n 198.51.100.100\n }\n}\n";
        let loaded = keepalived_conf::load_text(text, &keepalived_conf::Options::default());
        for (parent, mac, stays) in [(1, MAC, false), (2, MAC, true), (1, [2; 6], true)] {
            let mut model = lower(&loaded.tree, &BuiltinNames).model;
            let mut kernel = FakeKernel::with_links(2);
            let left = Request::CreateMacvlan { parent, name: "left".into(), mac, group: None };
            assert_eq!(kernel.apply(&[left]), [Ok(())]);
            let mut kernel = KernelState::new(Box::new(kernel)).unwrap();
            isolated(&[]).prepare(&mut model, &mut kernel);
            assert_eq!(kernel.link("left").is_some(), stays, "{mac:?} on {parent}");
        }
    }

    #[test]
    fn a_vmac_on_the_macvlan_of_a_container_is_ours() {
        let text = "vrrp_instance A {\n interface mv0\n virtual_router_id 51\n use_vmac\n}\n";
        let loaded = keepalived_conf::load_text(text, &keepalived_conf::Options::default());
        let mut model = lower(&loaded.tree, &BuiltinNames).model;
        let mut kernel = FakeKernel::with_links(1);
        let own =
            Request::CreateMacvlan { parent: 1, name: "mv0".into(), mac: [2; 6], group: None };
        assert_eq!(kernel.apply(&[own]), [Ok(())]);
        let mut kernel = KernelState::new(Box::new(kernel)).unwrap();
        let mut devices = isolated(&[]);
        for _ in 0..2 {
            devices.prepare(&mut model, &mut kernel);
            devices.create(&model, &mut kernel);
            assert_eq!(kernel.index_of("vrrp.51"), Some(3), "a reload keeps it");
        }
    }

    #[test]
    fn other_links_are_not_read_while_a_vmac_is_created() {
        let text = "vrrp_instance A {\n interface eth0\n virtual_router_id 51\n use_vmac\n}\n";
        let loaded = keepalived_conf::load_text(text, &keepalived_conf::Options::default());
        let model = lower(&loaded.tree, &BuiltinNames).model;
        let mut kernel = KernelState::new(Box::new(FakeKernel::with_links(1))).unwrap();
        let other =
            Request::CreateMacvlan { parent: 1, name: "mv0".into(), mac: [2; 6], group: None };
        assert_eq!(kernel.kernel().apply(&[other]), [Ok(())]);
        isolated(&[]).create(&model, &mut kernel);
        assert_eq!((kernel.index_of("vrrp.51"), kernel.index_of("mv0")), (Some(3), None));
    }

    /// Another program took the name after the names were chosen.
    #[test]
    fn foreign_interface_gets_no_address() {
        let text = "vrrp_instance A {\n interface eth0\n virtual_router_id 51\n use_vmac eth1\n}\n";
        let loaded = keepalived_conf::load_text(text, &keepalived_conf::Options::default());
        let model = lower(&loaded.tree, &BuiltinNames).model;
        let mut kernel = KernelState::new(Box::new(FakeKernel::with_links(2))).unwrap();
        let mut devices = isolated(&[]);
        assert!(!devices.create(&model, &mut kernel));
        assert_eq!((kernel.index_of("eth1"), devices.errors().len()), (None, 1));
        assert!(devices.remove(&mut kernel));
        assert_eq!(kernel.index_of("eth1"), Some(2), "it is still there");
    }
}
