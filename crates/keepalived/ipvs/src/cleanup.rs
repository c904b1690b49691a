//! Removes the virtual servers when no balancer process is running.

use std::fs::File;

use netlink::ReceiveBuffer;
use netlink::ipvs::{Ipvs, IpvsKernel as _, Request};

use crate::decode::{Configuration, read};
use crate::marking::{remove_rules, within};
use crate::scripts::Scripts;
use crate::store::Store;

/// Removes the services of a configuration from the kernel, those that the state store knows, their marks and the
/// synchronisation daemons. The supervisor calls this when no process of the role has done it. `keep_services`: only
/// the daemons are removed.
///
/// # Errors
/// Configuration or store cannot be read, or the kernel refuses.
pub fn remove_virtual_servers(
    configuration: &File,
    store: &File,
    keep_services: bool,
) -> Result<(), String> {
    let store = store.try_clone().and_then(Store::open);
    let (_, found) = store.map_err(|error| error.to_string())?;
    let marks = found.kept.marks.iter().cloned().collect();
    let Configuration { global, plan, .. } =
        read(configuration, None, &marks, &mut Scripts::default())?;
    let opened = within(&global, || Ok(Ipvs::with(ReceiveBuffer::default(), false)));
    let mut ipvs = match opened.map_err(|error| error.to_string())? {
        Ok(ipvs) => ipvs,
        Err(error) if error.is_missing() => return Ok(()),
        Err(error) => return Err(error.to_string()),
    };
    let mut requests = Vec::new();
    if !keep_services {
        let mut held = found.kept.held();
        let services = plan.virtual_servers.iter().flat_map(|vs| &vs.services);
        services.for_each(|(key, _)| held.hold(*key));
        requests.extend(held.services().map(|(key, _)| Request::DelService(*key)));
    }
    let mut results = ipvs.apply(&requests);
    if global.vrrp.lvs_sync_daemon.as_ref().is_some_and(|it| it.instance.is_none()) {
        results.push(ipvs.stop_daemons());
    }
    let mut errors = results.into_iter().filter_map(Result::err);
    if !keep_services && global.firewall.ipvs_table.is_some() {
        remove_rules(&global).map_err(|error| error.to_string())?;
    }
    errors.find(|error| !error.already_gone()).map_or(Ok(()), |error| Err(error.to_string()))
}
