//! `announce_instance`: addresses that all nodes have at the same time, announced to the routers.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::setting::Name;
use super::{Address, Tracks};

/// The interface that always has the addresses, announced or not, so that checks can reach them.
pub const SERVICE: &str = "sf-service";
/// The interface that has the addresses while they are announced. A routing daemon redistributes them.
pub const ANNOUNCED: &str = "sf-announced";

/// `announce_instance`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Announcement {
    pub name: Name,
    /// Host addresses of either family.
    pub addresses: Vec<Address>,
    /// The items that must be up. Weights are ignored.
    pub tracks: Tracks,
    /// How long the node keeps serving after a planned withdrawal; default 2 s.
    pub drain_time: Duration,
    /// The process name of the routing daemon; default `bgpd` (FRR).
    pub routing_daemon: String,
}

impl Announcement {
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
