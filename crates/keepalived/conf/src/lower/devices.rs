//! VMAC and ipvlan interfaces of virtual routers: assigns their names and addresses.

use std::collections::{HashMap, HashSet};

use super::context::Context;
use crate::model::global::GlobalVrrp;
use crate::model::managed::AddressVmac;
use crate::model::vrrp::{OwnDevice, device_names};
use crate::model::{Family, Instance};

/// Assigns a unique name to each interface, and a VMAC to each address that needs one. Returns the VMACs that are used
/// only for addresses.
///
/// `use_vmac_addr` requests a VMAC for addresses whose interface or family differs from the instance's. `use_vmac` on
/// an address always requests one.
pub(super) fn assign_devices(
    cx: &mut Context<'_>,
    instances: &mut [Instance],
    global: &GlobalVrrp,
) -> Vec<AddressVmac> {
    drop_duplicate_names(cx, instances);
    let mut names = Names::written(instances);
    // An interface has one VMAC for each MAC.
    let mut vmac_by_mac: HashMap<(String, [u8; 6]), String> = HashMap::new();
    for instance in &mut *instances {
        let (vrid, family) = (instance.vrid.get(), instance.family);
        let Some(device) = &mut instance.own_device else { continue };
        let name = device.name_mut();
        instance.names_its_device = !name.is_empty();
        if name.is_empty() {
            *name = names.free(&global.vmac_prefix, vrid, family);
        }
        if let (OwnDevice::Vmac { name, mac, .. }, Some(parent)) = (device, &instance.interface) {
            let mac = mac.unwrap_or_else(|| wire::vrrp::virtual_mac(family, vrid));
            vmac_by_mac.insert((parent.text.clone(), mac), name.clone());
        }
    }
    let mut vmacs = Vec::new();
    for instance in instances {
        let (vrid, prefix) = (instance.vrid.get(), &global.vmac_addr_prefix);
        let (own, mac) = match &instance.own_device {
            Some(OwnDevice::Vmac { name, mac, .. }) => (Some(name), *mac),
            _ => (None, None),
        };
        for address in instance.vips.iter_mut().chain(&mut instance.excluded) {
            let (family, use_vmac) = (address.family(), address.use_vmac);
            let Some(parent) = &address.interface else { continue };
            let is_primary =
                family == instance.settings.family && instance.interface.as_deref() == Some(parent);
            let vmac = if let Some(own) = own.filter(|own| is_primary || *own == parent) {
                own.clone()
            } else if use_vmac || (instance.vmac_for_addresses && !is_primary) {
                let mac = mac.unwrap_or_else(|| wire::vrrp::virtual_mac(family, vrid));
                let vmac = vmac_by_mac.entry((parent.clone(), mac)).or_insert_with(|| {
                    let name = names.free(prefix, vrid, family);
                    vmacs.push(AddressVmac {
                        name: name.clone(),
                        parent: parent.clone(),
                        mac,
                        vrid,
                    });
                    name
                });
                vmac.clone()
            } else {
                continue;
            };
            address.vmac = Some(vmac);
        }
    }
    vmacs
}

/// If several instances configure the same interface name, only the first keeps it.
fn drop_duplicate_names(cx: &mut Context<'_>, instances: &mut [Instance]) {
    let mut owners: HashMap<String, String> = HashMap::new();
    for instance in instances {
        let spans = ["use_vmac", "use_ipvlan"].map(|keyword| instance.origin(keyword).span());
        let span = spans.into_iter().flatten().next().unwrap_or(instance.name.span);
        let Some(device) = &mut instance.own_device else { continue };
        let name = device.name_mut();
        if name.is_empty() {
            continue;
        }
        if let Some(owner) = owners.get(name) {
            cx.conflict(
                format!("the interface {name} already belongs to `vrrp_instance {owner}`"),
                None,
                Some((span, "the name is ignored")),
                "give the interface of each instance its own name, or none",
            );
            name.clear();
        } else {
            owners.insert(name.clone(), instance.name.text.clone());
        }
    }
}

/// The interface names in use.
struct Names(HashSet<String>);

impl Names {
    fn written(instances: &[Instance]) -> Self {
        let devices = instances.iter().filter_map(|instance| instance.own_device.as_ref());
        let names = devices.map(OwnDevice::name).filter(|name| !name.is_empty());
        Self(names.map(str::to_owned).collect())
    }

    fn free(&mut self, prefix: &str, vrid: u8, family: Family) -> String {
        let free = device_names(prefix, vrid, family).find(|name| !self.0.contains(name));
        let name = free.unwrap_or_default();
        self.0.insert(name.clone());
        name
    }
}
