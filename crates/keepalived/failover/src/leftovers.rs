//! Removes the virtual addresses left by a dead role process, without starting a new one.

use std::fs::File;

use keepalived_conf::model::Address;
use netlink::Netlink;
use netlink::ipvs::{IpvsKernel as _, OpenError};
use vrrp::{RouterId, Time};

use crate::firewall::Firewall;
use crate::kernel::{KernelState, ObjectSet, Owner};
use crate::plan::read_model;
use crate::store::Store;
use crate::sync_daemon::open_ipvs;
use crate::vmac::Devices;

/// Removes the virtual addresses, routes and rules of a configuration and of the state store from the kernel, and also
/// the firewall rules, the VMACs and an instance's sync daemon. The supervisor calls this when no role process can:
/// another node has taken over by then. With `keep_addresses`, addresses, routes, rules and VMACs stay.
///
/// # Errors
/// Configuration or store cannot be read, or there is no netlink socket.
pub fn remove_leftovers(
    configuration: &File,
    store: &File,
    keep_addresses: bool,
) -> Result<(), String> {
    let mut model = read_model(configuration)?;
    let store = store.try_clone().and_then(Store::open);
    let (store, _) = store.map_err(|error| error.to_string())?;
    let netlink = Netlink::open().map_err(|error| error.to_string())?;
    let kernel = KernelState::new(Box::new(netlink));
    let mut kernel = kernel.map_err(|error| error.to_string())?;
    kernel.inherit(&store.general().unmarked);
    let mut devices = Devices::resume(store.devices());
    devices.prepare(&mut model, &mut kernel);
    if keep_addresses {
        devices.abandon();
    } else {
        kernel.set_virtual(model.virtual_addresses().map(Address::ip));
        kernel.define(Owner::Static, ObjectSet::statics(&model));
        for (instance, id) in model.vrrp.iter().zip(0..) {
            let owner = Owner::Router(RouterId(id));
            kernel.define(owner, ObjectSet::of(instance));
            kernel.sweep(owner);
        }
    }
    for index in kernel.take_misordered() {
        if let Some(link) = kernel.link_at(index) {
            devices.promote_secondaries(&link.name);
        }
    }
    while kernel.has_work() {
        kernel.flush(Time::ZERO);
    }
    // These log their own failures.
    let mut firewall = Firewall::default();
    firewall.adopt(&model, &kernel);
    devices.remove(&mut kernel);
    firewall.remove();
    if model.global.vrrp.lvs_sync_daemon.as_ref().is_some_and(|it| it.instance.is_some())
        && let Err(error) = stop_sync_daemon(model.global.ipvs_namespace())
        && !error.is_missing()
    {
        log::error!("cannot stop lvs_sync_daemon: {error}");
    }
    Ok(())
}

/// Does not load the IPVS module: without it, no daemon can be running.
fn stop_sync_daemon(namespace: Option<&str>) -> Result<(), OpenError> {
    Ok(open_ipvs(namespace, false)?.stop_daemons()?)
}
