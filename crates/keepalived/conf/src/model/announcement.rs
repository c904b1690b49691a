//! `announce_instance`: addresses that all nodes have at the same time, announced to the routers.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::setting::Name;
use super::{Address, Tracks};

/// The interface that has the addresses, whether they are announced or not: a check may ask them.
pub const SERVICE: &str = "sf-service";
/// The interface that has the announced ones. A routing daemon redistributes them.
pub const ANNOUNCED: &str = "sf-announced";

/// `announce_instance`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Announcement {
    /// Its name.
    pub name: Name,
    /// The addresses, of either family, all with the prefix of a host.
    pub addresses: Vec<Address>,
    /// What has to work. Weights do not count.
    pub tracks: Tracks,
    /// How long the node goes on serving after a planned withdrawal; default 2 s.
    pub drain_time: Duration,
    /// Name of the program that speaks with the routers; default `bgpd`, which is FRR's.
    pub routing_daemon: String,
}

impl Announcement {
    /// One of which only the name is known.
    pub(crate) fn new(name: Name) -> Self {
        Self {
            name,
            addresses: Vec::new(),
            tracks: Tracks::default(),
            drain_time: Duration::from_secs(2),
            routing_daemon: "bgpd".to_owned(),
        }
    }
}
