//! Managed addresses, routes and rules: the entries of `virtual_ipaddress`, `static_routes` and similar blocks.

use std::net::IpAddr;
use std::ops::{Deref, DerefMut};

use findings::source::Span;
use serde::{Deserialize, Serialize};
use wire::Family;

use super::setting::Name;
use netlink::Network;

/// A line. Two are equal if they say the same, wherever they stand.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Line<T> {
    /// What is to be held.
    pub entry: T,
    /// `no_track`: its deletion or its interface going down is no concern.
    pub no_track: bool,
    /// `track_group` (static lines only).
    pub track_group: Option<Name>,
    /// The whole line.
    pub span: Span,
}

/// A line of an address.
pub type Address = Line<ManagedAddress>;
/// A line of a route.
pub type Route = Line<netlink::Route>;
/// A line of a policy rule.
pub type Rule = Line<netlink::Rule>;

impl<T> Line<T> {
    /// A line without `no_track` and `track_group`.
    pub const fn new(entry: T, span: Span) -> Self {
        Self { entry, no_track: false, track_group: None, span }
    }
}

impl<T> Deref for Line<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.entry
    }
}

impl<T> DerefMut for Line<T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.entry
    }
}

impl<T: PartialEq> PartialEq for Line<T> {
    fn eq(&self, other: &Self) -> bool {
        (&self.entry, self.no_track, &self.track_group)
            == (&other.entry, other.no_track, &other.track_group)
    }
}

/// An address to be held on an interface.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ManagedAddress {
    /// The address and its prefix length (default: host).
    pub network: Network,
    /// Whether the prefix length was written.
    pub prefix_written: bool,
    /// The interface: `dev`, else the instance's own, else (static addresses) `default_interface`.
    /// `None` only if an instance without an interface holds it.
    pub interface: Option<String>,
    /// Where `dev` was written.
    pub dev: Option<Name>,
    /// `use_vmac`: on a VMAC of the interface.
    pub use_vmac: bool,
    /// The VMAC on top of the interface that holds it. It has a name when all instances are known.
    pub vmac: Option<String>,
    /// What the kernel gets, without the interface's index.
    pub kernel: netlink::Address,
}

/// A VMAC for addresses (`use_vmac_addr`, or `use_vmac` on one of them). An interface has one for each MAC,
/// whoever needs it: the kernel refuses a second.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct AddressVmac {
    /// Its name.
    pub name: String,
    /// The interface that it sits on.
    pub parent: String,
    /// Its MAC.
    pub mac: [u8; 6],
    /// The virtual router that needs it first.
    pub vrid: u8,
}

impl Address {
    /// The address itself.
    pub const fn ip(&self) -> IpAddr {
        self.entry.network.address
    }

    /// The family.
    pub const fn family(&self) -> Family {
        self.entry.network.family()
    }

    /// What holds it: a VMAC, or its interface.
    pub fn device(&self) -> Option<&str> {
        self.vmac.as_deref().or(self.interface.as_deref())
    }
}

impl Route {
    /// Interfaces that it names.
    pub fn interfaces(&self) -> impl Iterator<Item = &str> {
        let hops = self.entry.hops.iter().filter_map(|hop| hop.interface.as_deref());
        hops.chain(self.entry.vrf.as_deref())
    }
}

impl Rule {
    /// Interfaces that it names.
    pub fn interfaces(&self) -> impl Iterator<Item = &str> {
        self.entry.iif.as_deref().into_iter().chain(self.entry.oif.as_deref())
    }
}
