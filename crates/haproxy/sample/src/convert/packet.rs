//! Fields of Ethernet, IP and TCP headers, such as those that `fc_saved_syn` returns. The input may be truncated.

use std::borrow::Cow;
use std::net::IpAddr;

use super::Row;
use crate::args::{Args as _, Kind};
use crate::value::Type::{Address, Binary, Int};
use crate::value::Value;

const VLAN_TAG: u16 = 0x8100;
const TCP: u8 = 6;
const UDP: u8 = 17;
/// The length of a TCP header without options.
const TCP_FIXED_LENGTH: usize = 20;

// The kinds of TCP options.
const END: u8 = 0;
const NOP: u8 = 1;
const MSS: u8 = 2;
const WINDOW_SCALE: u8 = 3;
const SACK_PERMITTED: u8 = 4;
const TIMESTAMPS: u8 = 8;

/// A converter that returns a number, bytes or an address.
macro_rules! field {
    ($name:literal, Int, |$it:ident| $value:expr) => {
        field!($name, Int, |$it| => Value::Int(i64::from($value)))
    };
    ($name:literal, Binary, |$it:ident| $value:expr) => {
        field!($name, Binary, |$it| => Value::Binary(Cow::Owned(Vec::from($value))))
    };
    ($name:literal, $output:ident, |$it:ident| => $value:expr) => {
        Row::new(&[$name], Some(Binary), Some($output), |value, _, _| {
            let bytes = value.into_binary();
            let $it: &[u8] = &bytes;
            Some($value)
        })
    };
}

pub(super) static ROWS: &[Row] = &[
    field!("eth.data", Binary, |it| &it[ethernet_length(it)?..]),
    field!("eth.hdr", Binary, |it| &it[..ethernet_length(it)?]),
    field!("eth.dst", Binary, |it| it.get(..6)?),
    field!("eth.src", Binary, |it| it.get(6..12)?),
    field!("eth.proto", Int, |it| read_u16(it, ethernet_length(it)? - 2)?),
    field!("eth.vlan", Int, |it| vlan(it)?),
    field!("ip.data", Binary, |it| &it[transport(it)?.1..]),
    field!("ip.hdr", Binary, |it| &it[..transport(it)?.1]),
    field!("ip.proto", Int, |it| transport(it)?.0),
    field!("ip.ver", Int, |it| it.first()? >> 4),
    field!("ip.df", Int, |it| IpHeader::parse(it)?.dont_fragment),
    field!("ip.tos", Int, |it| IpHeader::parse(it)?.tos),
    field!("ip.ttl", Int, |it| IpHeader::parse(it)?.ttl),
    field!("ip.src", Address, |it| => Value::Address(IpHeader::parse(it)?.source)),
    field!("ip.dst", Address, |it| => Value::Address(IpHeader::parse(it)?.destination)),
    Row::new(&["ip.fp"], Some(Binary), Some(Binary), |value, args, _| {
        let made = fingerprint(&value.into_binary(), args.int(0).unwrap_or(0))?;
        Some(Value::Binary(Cow::Owned(made)))
    })
    .args(0, &[Kind::Int]),
    field!("tcp.src", Int, |it| read_u16(it.get(..TCP_FIXED_LENGTH)?, 0)?),
    field!("tcp.dst", Int, |it| read_u16(it.get(..TCP_FIXED_LENGTH)?, 2)?),
    field!("tcp.seq", Int, |it| read(it.get(..TCP_FIXED_LENGTH)?, 4).map(u32::from_be_bytes)?),
    field!("tcp.flags", Int, |it| it.get(..TCP_FIXED_LENGTH)?[13]),
    field!("tcp.win", Int, |it| read_u16(it.get(..TCP_FIXED_LENGTH)?, 14)?),
    field!("tcp.options.mss", Int, |it| Options::parse(it)?
        .value(MSS)
        .map_or(0, u16::from_be_bytes)),
    field!("tcp.options.sack", Int, |it| Options::parse(it)?.has(SACK_PERMITTED)),
    field!("tcp.options.tsopt", Int, |it| Options::parse(it)?.has(TIMESTAMPS)),
    field!("tcp.options.tsval", Int, |it| {
        Options::parse(it)?.value(TIMESTAMPS).map_or(0, u32::from_be_bytes)
    }),
    field!("tcp.options.wsopt", Int, |it| Options::parse(it)?.has(WINDOW_SCALE)),
    field!("tcp.options.wscale", Int, |it| {
        Options::parse(it)?.value(WINDOW_SCALE).map_or(0, u8::from_be_bytes)
    }),
    field!("tcp.options_list", Binary, |it| Options::parse(it)?.kinds()),
];

/// The fixed part of an IPv4 or IPv6 header.
struct IpHeader {
    tos: u8,
    ttl: u8,
    dont_fragment: bool,
    /// The length of the whole packet, which may exceed the input.
    packet_length: usize,
    source: IpAddr,
    destination: IpAddr,
}

impl IpHeader {
    fn parse(packet: &[u8]) -> Option<Self> {
        match packet.first()? >> 4 {
            4 => Some(Self {
                destination: read::<4>(packet, 16)?.into(),
                source: read::<4>(packet, 12)?.into(),
                tos: packet[1],
                ttl: packet[8],
                dont_fragment: packet[6] & 0x40 != 0,
                packet_length: read_u16(packet, 2)?.into(),
            }),
            6 => Some(Self {
                destination: read::<16>(packet, 24)?.into(),
                source: read::<16>(packet, 8)?.into(),
                tos: (read_u16(packet, 0)? >> 4) as u8,
                ttl: packet[7],
                dont_fragment: true,
                packet_length: 40 + usize::from(read_u16(packet, 4)?),
            }),
            _ => None,
        }
    }
}

/// The options of a TCP header, up to the first malformed one: each kind with its data.
struct Options<'a>(Vec<(u8, &'a [u8])>);

impl<'a> Options<'a> {
    fn parse(segment: &'a [u8]) -> Option<Self> {
        let mut rest = segment.get(TCP_FIXED_LENGTH..usize::from(segment.get(12)? >> 4) * 4)?;
        let mut all = Vec::new();
        loop {
            let length = match *rest {
                [NOP, ..] => 1,
                [kind, length @ 2..=u8::MAX, ..] if kind != END => length.into(),
                _ => break,
            };
            let Some((option, after)) = rest.split_at_checked(length) else { break };
            all.push((option[0], option.get(2..).unwrap_or_default()));
            rest = after;
        }
        Some(Self(all))
    }

    fn kinds(&self) -> Vec<u8> {
        self.0.iter().map(|(kind, _)| *kind).collect()
    }

    fn has(&self, kind: u8) -> bool {
        self.0.iter().any(|it| it.0 == kind)
    }

    /// The first bytes of an option's data.
    fn value<const N: usize>(&self, kind: u8) -> Option<[u8; N]> {
        read(self.0.iter().find(|it| it.0 == kind)?.1, 0)
    }
}

fn read<const N: usize>(bytes: &[u8], at: usize) -> Option<[u8; N]> {
    bytes.get(at..)?.first_chunk().copied()
}

fn read_u16(bytes: &[u8], at: usize) -> Option<u16> {
    read(bytes, at).map(u16::from_be_bytes)
}

/// The length of an Ethernet header with its VLAN tags.
fn ethernet_length(frame: &[u8]) -> Option<usize> {
    let mut at = 12;
    while read_u16(frame, at)? == VLAN_TAG {
        at += 4;
    }
    Some(at + 2)
}

/// The ID in the last VLAN tag.
fn vlan(frame: &[u8]) -> Option<u16> {
    let length = ethernet_length(frame).filter(|length| *length > 14)?;
    Some(read_u16(frame, length - 4)? & 0xfff).filter(|id| *id != 0)
}

/// The transport protocol of an IP packet, and the offset of its header.
fn transport(packet: &[u8]) -> Option<(u8, usize)> {
    let (protocol, offset) = match packet.first()? >> 4 {
        4 => (*packet.get(9)?, usize::from(packet[0] & 15) * 4),
        6 => {
            let (mut next, mut offset) = (*packet.get(6)?, 40);
            while next != TCP && next != UDP {
                let [after, words] = read(packet, offset)?;
                (next, offset) = (after, offset + usize::from(words) * 8 + 8);
            }
            (next, offset)
        }
        _ => return None,
    };
    (20..=packet.len()).contains(&offset).then_some((protocol, offset))
}

/// `ip.fp`: eight bytes that characterize the sender's TCP stack. The bits 1, 2 and 4 of `mode` append the TTL, the
/// kinds of the TCP options, and the source address.
fn fingerprint(packet: &[u8], mode: i64) -> Option<Vec<u8>> {
    let (ip, (_, offset)) = (IpHeader::parse(packet)?, transport(packet)?);
    let (segment, is_v6) = (&packet[offset..], ip.source.is_ipv6());
    let options = Options::parse(segment)?;
    let header_words = segment[12] >> 4;
    let data_length = ip.packet_length.checked_sub(offset + usize::from(header_words) * 4)?;
    let ttl_class = [32, 64, 128].iter().filter(|limit| ip.ttl > **limit).count() as u8;
    let has_ip_options = offset > if is_v6 { 40 } else { 20 };
    let traits = u8::from(is_v6) << 7
        | u8::from(ip.dont_fragment) << 6
        | ttl_class << 4
        | u8::from(has_ip_options) << 3
        | u8::from(data_length > 0) << 2
        | segment[13] >> 6;
    let scale = options.value(WINDOW_SCALE).map_or(0, |[shift]| shift.min(14) + 1);
    let kinds = options.kinds();
    let present = kinds.iter().filter(|kind| **kind >= MSS);
    let mut out = vec![ip.tos, traits, header_words << 4 | scale, segment[14], segment[15]];
    out.extend(options.value(MSS).unwrap_or([0; 2]));
    out.push(present.fold(0, |bits, kind| bits | 1 << (kind - MSS).min(7)));
    if mode & 1 != 0 {
        out.push(ip.ttl);
    }
    if mode & 2 != 0 {
        out.extend(kinds);
    }
    match ip.source {
        _ if mode & 4 == 0 => {}
        IpAddr::V4(address) => out.extend(address.octets()),
        IpAddr::V6(address) => out.extend(address.octets()),
    }
    Some(out)
}
