//! Blocks about interfaces: link polling, debouncing, shared announcement pacing.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::setting::Name;

/// One line of `linkbeat_interfaces`: an interface whose link is polled.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Linkbeat {
    pub interface: Name,
    /// `None` tries MII, ETHTOOL and IOCTL, in that order.
    pub method: Option<LinkbeatMethod>,
}

/// How a link is polled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LinkbeatMethod {
    /// The MII registers.
    Mii,
    /// The ethtool call.
    Ethtool,
    /// The interface's running flag.
    Ioctl,
}

/// One line of `interface_up_down_delays`: how long a state change must last before it takes effect.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct InterfaceDelay {
    pub interface: Name,
    /// The delay before the interface counts as down, 0..=255 s.
    pub down: Duration,
    /// The delay before the interface counts as up, 0..=255 s; default 0.
    pub up: Duration,
}

/// `garp_group`: interfaces that share one rate limit for announcements.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct GarpGroup {
    /// Gap between gratuitous ARPs; zero: none.
    pub garp_interval: Duration,
    /// Gap between unsolicited neighbour advertisements; zero: none.
    pub gna_interval: Duration,
    pub interfaces: Vec<Name>,
}
