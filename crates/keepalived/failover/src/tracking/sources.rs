//! Finds the current source address of each router, or the obstacle that keeps it from sending or receiving.

use std::net::IpAddr;
use std::time::Duration;

use vrrp::{Event, EventKind, Family, RouterId, Source, State, Time};

use crate::adverts::Receivers;
use crate::plan;
use crate::view::View;
use crate::vmac::Devices;

/// How long a MASTER keeps a configured source address that has disappeared. Network managers remove addresses and add
/// them again, and its peers still receive its adverts meanwhile. It does not receive theirs, so the time is limited.
const GRACE: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(crate) struct Sources {
    /// The end of the grace period, while a MASTER keeps a missing address.
    grace_until: Option<Time>,
}

impl Sources {
    /// The sources of all routers. If it `allows_grace`, this also starts or ends the grace period as needed.
    pub(crate) fn update(
        &mut self,
        allows_grace: bool,
        view: View<'_>,
        devices: &Devices,
        receivers: &Receivers,
    ) -> Vec<(RouterId, Source)> {
        let View { engine, kernel, .. } = view;
        let (mut sources, mut has_kept) = (Vec::new(), false);
        for (router, plan) in view.all_routers() {
            let (instance, is_master) = (&plan.model, engine.holds(router));
            let device = instance.own_device.as_ref().filter(|_| instance.family == Family::V6);
            let mut obstacle =
                plan::mtu_error(instance, kernel).or_else(|| devices.ipv6_error(device?.name()));
            let mut address = plan::source(instance, kernel).filter(|_| obstacle.is_none());
            // An address that has returned in time may still have to pass duplicate address detection.
            let may_keep = !instance.track_source
                && instance.source.is_some_and(|ip| allows_grace || kernel.is_verifying(ip));
            if address.is_none() && may_keep && is_master {
                address = engine.source(router);
                has_kept |= address.is_some();
            }
            // A router without a socket would conclude that the master is down. A MASTER continues without one.
            if obstacle.is_none() && !is_master {
                let failure = |config| receivers.failure(config, plan.transmit.as_deref());
                obstacle = engine.config(router).and_then(failure);
            }
            let is_kept = address.is_some() && is_master;
            sources.push((router, obstacle.filter(|_| !is_kept).map_or(Ok(address), Err)));
        }
        let until = self.grace_until.unwrap_or(view.now().mono + GRACE);
        self.grace_until = (allows_grace && has_kept).then_some(until);
        sources
    }

    /// When to call [`Self::update`] without grace.
    pub(crate) fn poll_timeout(&self) -> Option<Time> {
        self.grace_until
    }

    /// Whether a MASTER is waiting for its source address to return.
    pub(crate) fn is_in_grace(&self) -> bool {
        self.grace_until.is_some()
    }
}

/// An owner with one address sends its adverts from the virtual IP. A node that holds this address drops them as forged
/// unless it has `accept_local`, and the owner's return would leave two masters. So a new MASTER sets it, and the owner
/// logs a hint. Returns whether `devices` may have changed.
pub(crate) fn accept_virtual_source(event: &Event, view: View<'_>, devices: &mut Devices) -> bool {
    let is_virtual = |ip: &IpAddr| ip.is_ipv4() && view.kernel.is_virtual(*ip);
    let Some(router) = event.router else { return false };
    let source = view.engine.source(router);
    if let EventKind::SecondMaster { address, .. } = &event.kind
        && let Some(source) = source.filter(is_virtual)
    {
        log::warn!(
            "({}) adverts are sent from the virtual IP {source}, and {address} drops them while it \
             holds that address: set the sysctl net.ipv4.conf.INTERFACE.accept_local=1 there",
            event.name
        );
    }
    let EventKind::Transition { to: State::Master, .. } = event.kind else { return false };
    let owner = view.engine.peers(router).find(|ip| is_virtual(ip) && Some(*ip) != source);
    let Some(owner) = owner else { return false };
    for (router, plan) in view.all_routers() {
        if view.engine.peers(router).any(|it| it == owner)
            && let Some(name) = plan.sending_interface()
            && devices.accept_local(name)
        {
            log::info!(
                "({}) setting accept_local on {name}: the other node sends its adverts from the \
                 virtual IP {owner}",
                plan.name
            );
        }
    }
    true
}
