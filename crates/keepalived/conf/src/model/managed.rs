//! Managed addresses, routes and rules: the entries of `virtual_ipaddress`, `static_routes` and similar blocks.

use std::net::IpAddr;
use std::ops::{Deref, DerefMut};

use findings::source::Span;
use serde::{Deserialize, Serialize};
use wire::Family;

use super::setting::Name;
use netlink::Network;

/// An entry with its tracking options. Equality ignores the span.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Line<T> {
    pub entry: T,
    /// `no_track`: do not react if the entry is deleted or its interface goes down.
    pub no_track: bool,
    /// `track_group` (static lines only).
    pub track_group: Option<Name>,
    /// The whole line.
    pub span: Span,
}

pub type Address = Line<ManagedAddress>;
pub type Route = Line<netlink::Route>;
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
    /// The VMAC that holds the address. It is assigned when all instances are known.
    pub vmac: Option<String>,
    /// The address for the kernel, without the interface index.
    pub kernel: netlink::Address,
}

/// A VMAC for addresses (`use_vmac_addr`, or `use_vmac` on an address). Routers share one per interface and MAC,
/// because the kernel refuses a second.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct AddressVmac {
    pub name: String,
    /// The parent interface.
    pub parent: String,
    pub mac: [u8; 6],
    /// The id of the first virtual router that uses it.
    pub vrid: u8,
}

impl Address {
    pub const fn ip(&self) -> IpAddr {
        self.entry.network.address
    }

    pub const fn family(&self) -> Family {
        self.entry.network.family()
    }

    /// The device that holds the address: its VMAC, or else its interface.
    pub fn device(&self) -> Option<&str> {
        self.vmac.as_deref().or(self.interface.as_deref())
    }
}

impl Route {
    /// The interfaces that the route refers to.
    pub fn interfaces(&self) -> impl Iterator<Item = &str> {
        let hops = self.entry.hops.iter().filter_map(|hop| hop.interface.as_deref());
        hops.chain(self.entry.vrf.as_deref())
    }
}

impl Rule {
    /// The interfaces that the rule refers to.
    pub fn interfaces(&self) -> impl Iterator<Item = &str> {
        self.entry.iif.as_deref().into_iter().chain(self.entry.oif.as_deref())
    }
}
