//! Network interfaces.

use bitflags::bitflags;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Link {
    /// Interface index, above 0.
    pub index: u32,
    /// Name, at most 15 bytes.
    pub name: String,
    pub flags: LinkFlags,
    /// Largest payload in bytes.
    pub mtu: u32,
    /// Hardware address; empty where the interface has none, 6 bytes on Ethernet, 20 on
    /// InfiniBand.
    pub hw_address: Vec<u8>,
    pub kind: LinkKind,
    /// Index of the interface below; of a veth, its other end.
    pub parent: Option<u32>,
    /// Index of the bridge, bond or VRF that it belongs to.
    pub master: Option<u32>,
    /// Its group, which rules can name; 0 by default.
    pub group: u32,
    /// Its carrier was turned off with `ip link set NAME protodown on`.
    pub is_proto_down: bool,
}

impl Link {
    /// The smallest MTU that IPv6 permits.
    pub const IPV6_MTU: u32 = 1280;

    /// Whether traffic can flow: administratively up, with carrier. This is Keepalived's
    /// "interface up".
    #[must_use]
    pub fn is_running(&self) -> bool {
        self.flags.contains(LinkFlags::UP | LinkFlags::RUNNING)
    }

    /// Whether its MTU is enough for IPv6. If not, the kernel drops its IPv6 addresses, settings and multicast groups.
    #[must_use]
    pub fn fits_ipv6(&self) -> bool {
        self.mtu >= Self::IPV6_MTU
    }

    /// The routing table of a VRF.
    #[must_use]
    pub fn vrf_table(&self) -> Option<u32> {
        match self.kind {
            LinkKind::Vrf { table } => Some(table),
            _ => None,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum LinkKind {
    Macvlan,
    Ipvlan,
    /// A VRF: its interfaces use this routing table.
    Vrf {
        table: u32,
    },
    Other,
}

bitflags! {
    /// Interface flags, with the kernel's values (`IFF_*`).
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
    pub struct LinkFlags: u32 {
        /// Administratively up.
        const UP = 0x1;
        const LOOPBACK = 0x8;
        /// Operationally up, by RFC 2863.
        const RUNNING = 0x40;
        /// No ARP.
        const NOARP = 0x80;
        const _ = !0;
    }
}
