//! The part of the plan for `announce_instance` blocks.

use std::net::IpAddr;
use std::time::Duration;

use keepalived_conf::model::announcement::SERVICE;
use keepalived_conf::model::{Address, Announcement};
use vrrp::{Track, TrackKind};

use super::{Ids, other_tracks, weighted_track};

/// Metric of the addresses on `sf-service`. Of two connected routes for one address FRR takes the one with the
/// lower metric: that on `sf-announced`.
const SERVICE_METRIC: u32 = 1000;

/// The settings of an `announce_instance`.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Settings {
    pub(crate) name: String,
    pub(crate) addresses: Vec<IpAddr>,
    /// The tracked objects that must be up; weights are ignored.
    pub(crate) needs: Vec<Track>,
    pub(crate) drain_time: Duration,
}

impl Settings {
    pub(super) fn of(block: &Announcement, unrunnable: &[(String, &str)], ids: &mut Ids) -> Self {
        let interfaces = block.tracks.interfaces.iter();
        let mut needs: Vec<Track> =
            interfaces.map(|it| weighted_track(ids, TrackKind::Interface, it)).collect();
        needs.extend(other_tracks(&block.tracks, ids));
        // There is no election, and a script that is missing on all nodes must not withdraw the address.
        needs.retain(|it| {
            it.kind != TrackKind::Script || unrunnable.iter().all(|(name, _)| *name != it.name)
        });
        Self {
            name: block.name.text.clone(),
            addresses: block.addresses.iter().map(|it| it.network.address).collect(),
            needs,
            drain_time: block.drain_time,
        }
    }
}

/// An address as it is set on `sf-service` or `sf-announced`.
pub(crate) fn on(interface: &str, address: &Address) -> Address {
    let mut address = address.clone();
    address.interface = Some(interface.to_owned());
    address.kernel.metric = if interface == SERVICE { SERVICE_METRIC } else { 0 };
    address
}
