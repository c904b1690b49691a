//! Requests that can be sent in a batch.

use crate::{Address, Route, Rule};

/// One change to make.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request {
    /// Adds an address.
    AddAddress {
        address: Address,
        /// What to do if it exists already.
        mode: AddMode,
    },
    /// Removes an address, identified by interface, local address, prefix length and peer.
    DelAddress(Address),
    /// Adds a route according to its [mode](crate::RouteMode).
    AddRoute(Route),
    /// Removes a route.
    DelRoute(Route),
    /// Adds a rule unless the same exists.
    AddRule(Rule),
    /// Removes a rule.
    DelRule(Rule),
    /// Creates a macvlan that exchanges no frames with its siblings (mode "private").
    CreateMacvlan {
        /// Index of the interface below.
        parent: u32,
        /// Name, at most 15 bytes.
        name: String,
        mac: [u8; 6],
        /// Interface group (`group` of `use_vmac`); none is 0.
        group: Option<u32>,
    },
    /// Creates an IPVLAN of layer 2.
    CreateIpvlan {
        /// Index of the interface below.
        parent: u32,
        /// Name, at most 15 bytes.
        name: String,
        /// How it exchanges frames with its siblings: 0 directly, 1 not at all, 2 through the switch.
        flags: u16,
        /// Interface group; none is 0.
        group: Option<u32>,
    },
    /// Brings an interface up.
    SetLinkUp { ifindex: u32 },
    /// Puts an interface into a VRF, or another interface that has ports.
    SetMaster {
        ifindex: u32,
        /// Index of the VRF or other master.
        master: u32,
    },
    /// Keeps an interface from generating an IPv6 link-local address.
    WithoutLinkLocal { ifindex: u32 },
    /// Changes an IPv4 setting of an interface, also where /proc/sys is read-only.
    SetIpv4 {
        name: String,
        /// The file in its directory below /proc/sys/net/ipv4/conf; only those that VMACs need are known.
        setting: String,
        value: u32,
    },
    /// Removes an interface.
    DelLink { ifindex: u32 },
}

/// What to do if an address to be added exists already.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum AddMode {
    /// Updates its lifetimes, flags and mark, and succeeds. Repeating it is harmless.
    Replace,
    /// Fail with `EEXIST`.
    Exclusive,
}
