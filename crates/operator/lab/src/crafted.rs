//! Sends crafted advertisements, valid or invalid, from the client's machine.

use std::net::{Ipv4Addr, SocketAddrV4};

use socket2::{Domain, Protocol, SockAddr, Socket, Type};

use crate::{LabError, Namespace};

/// An IPv4 advertisement to 224.0.0.18. Every field can be set to an invalid value.
#[derive(Debug, Clone)]
pub struct CraftedAdvert {
    /// VRRP version. 2 and 3 have the same layout except for the interval and the password.
    pub version: u8,
    /// Packet type; 1 is an advertisement.
    pub kind: u8,
    /// Virtual router id.
    pub vrid: u8,
    pub priority: u8,
    /// Interval: seconds in version 2, centiseconds in version 3.
    pub interval: u16,
    pub addresses: Vec<Ipv4Addr>,
    /// Time to live; only 255 is valid.
    pub ttl: u32,
    /// Added to the correct checksum; only 0 leaves it valid.
    pub checksum_error: u16,
    /// How many bytes of the packet are sent; `usize::MAX` for all.
    pub max_len: usize,
}

impl CraftedAdvert {
    /// A valid version 3 advertisement.
    #[must_use]
    pub fn v3(vrid: u8, priority: u8, centiseconds: u16, address: Ipv4Addr) -> Self {
        Self {
            version: 3,
            kind: 1,
            vrid,
            priority,
            interval: centiseconds,
            addresses: vec![address],
            ttl: 255,
            checksum_error: 0,
            max_len: usize::MAX,
        }
    }

    /// The VRRP packet with its checksum, sent from `source` to the group.
    fn pdu(&self, source: Ipv4Addr) -> Vec<u8> {
        let count = u8::try_from(self.addresses.len()).unwrap_or(u8::MAX);
        let mut pdu = vec![self.version << 4 | self.kind, self.vrid, self.priority, count];
        pdu.extend(self.interval.to_be_bytes());
        pdu.extend([0, 0]);
        for address in &self.addresses {
            pdu.extend(address.octets());
        }
        let mut covered = pdu.clone();
        if self.version == 2 {
            pdu.extend([0; 8]);
        } else {
            covered.extend(source.octets());
            covered.extend(GROUP.octets());
            covered.extend([0, 112]);
            covered.extend(u16::try_from(pdu.len()).unwrap_or(u16::MAX).to_be_bytes());
        }
        let mut sum: u32 =
            covered.chunks(2).map(|pair| u32::from(u16::from_be_bytes([pair[0], pair[1]]))).sum();
        while sum > 0xffff {
            sum = (sum & 0xffff) + (sum >> 16);
        }
        let checksum = (!(sum as u16)).wrapping_add(self.checksum_error);
        pdu[6..8].copy_from_slice(&checksum.to_be_bytes());
        pdu.truncate(self.max_len);
        pdu
    }
}

/// The VRRP group of IPv4.
const GROUP: Ipv4Addr = Ipv4Addr::new(224, 0, 0, 18);

/// Sends `advert` `times` times without a pause from `machine`, whose address is `source`.
pub fn send(
    machine: &Namespace,
    source: Ipv4Addr,
    advert: &CraftedAdvert,
    times: usize,
) -> Result<(), LabError> {
    let (pdu, ttl) = (advert.pdu(source), advert.ttl);
    machine
        .run(move || {
            let socket = Socket::new(Domain::IPV4, Type::RAW, Some(Protocol::from(112)))?;
            socket.set_multicast_ttl_v4(ttl)?;
            socket.set_multicast_if_v4(&source)?;
            socket.bind(&SockAddr::from(SocketAddrV4::new(source, 0)))?;
            let group = SockAddr::from(SocketAddrV4::new(GROUP, 0));
            for _ in 0..times {
                socket.send_to(&pdu, &group)?;
            }
            Ok(())
        })
        .map_err(|source| LabError::Io { what: "send an advertisement".into(), source })
}
