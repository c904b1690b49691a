//! `RTM_NEWLINK` and `RTM_DELLINK`: `struct ifinfomsg` and its attributes.

use crate::codec::{Message, Writer, u32_at};
use crate::{KernelError, Link, LinkFlags, LinkKind};

pub(crate) const RTM_NEWLINK: u16 = 16;
pub(crate) const RTM_DELLINK: u16 = 17;
pub(crate) const RTM_GETLINK: u16 = 18;

const FIXED: usize = 16;
const AF_INET: u16 = 2;
const AF_INET6: u16 = 10;
const IFLA_ADDRESS: u16 = 1;
const IFLA_IFNAME: u16 = 3;
const IFLA_MTU: u16 = 4;
const IFLA_LINK: u16 = 5;
const IFLA_MASTER: u16 = 10;
const IFLA_WIRELESS: u16 = 11;
const IFLA_LINKINFO: u16 = 18;
const IFLA_AF_SPEC: u16 = 26;
const IFLA_GROUP: u16 = 27;
const IFLA_EXT_MASK: u16 = 29;
const IFLA_PROTO_DOWN: u16 = 39;
const IFLA_INFO_KIND: u16 = 1;
const IFLA_INFO_DATA: u16 = 2;
/// Mode of a macvlan or an IPVLAN.
const IFLA_MODE: u16 = 1;
const IFLA_IPVLAN_FLAGS: u16 = 2;
const IFLA_VRF_TABLE: u16 = 1;
const IFLA_INET_CONF: u16 = 1;
const IFLA_INET6_ADDR_GEN_MODE: u16 = 8;
const MACVLAN_MODE_PRIVATE: u32 = 1;
const IPVLAN_MODE_L2: u16 = 0;
const IN6_ADDR_GEN_MODE_NONE: u8 = 1;
/// Leave the interface's counters out of a dump.
const RTEXT_FILTER_SKIP_STATS: u32 = 8;
/// Longest interface name, without its NUL.
const MAX_NAME: usize = 15;

/// Refuses names that the kernel would refuse or truncate.
pub(crate) fn check_name(name: &str) -> Result<(), KernelError> {
    if name.is_empty() || name.len() > MAX_NAME || name.bytes().any(|byte| byte == 0) {
        return Err(KernelError::Unsupported("interface name or label of 1 to 15 bytes needed"));
    }
    Ok(())
}

/// Writes the fixed part.
pub(crate) fn put_head(ifindex: u32, flags: LinkFlags, change: LinkFlags, writer: &mut Writer) {
    writer.put(&[0; 4]);
    writer.put_u32(ifindex);
    writer.put_u32(flags.bits());
    writer.put_u32(change.bits());
}

/// The payload of a dump request.
pub(crate) fn dump_request() -> Vec<u8> {
    let mut writer = Writer::default();
    put_head(0, LinkFlags::empty(), LinkFlags::empty(), &mut writer);
    writer.attr_u32(IFLA_EXT_MASK, RTEXT_FILTER_SKIP_STATS);
    writer.bytes().to_vec()
}

/// Writes the query for one interface.
pub(crate) fn put_query(name: &str, writer: &mut Writer) {
    writer.put(&dump_request());
    writer.attr_str(IFLA_IFNAME, name);
}

pub(crate) enum UpperKind {
    Macvlan,
    /// With its flags.
    Ipvlan(u16),
}

/// Writes the request for an interface on top of another one.
pub(crate) fn put_upper(
    parent: u32,
    name: &str,
    mac: Option<[u8; 6]>,
    group: Option<u32>,
    kind: UpperKind,
    writer: &mut Writer,
) -> Result<(), KernelError> {
    check_name(name)?;
    put_head(0, LinkFlags::empty(), LinkFlags::empty(), writer);
    writer.attr_u32(IFLA_LINK, parent);
    writer.attr_str(IFLA_IFNAME, name);
    if let Some(mac) = mac {
        writer.attr(IFLA_ADDRESS, &mac);
    }
    writer.optional(IFLA_GROUP, group, Writer::attr_u32);
    writer.nest(IFLA_LINKINFO, |info| match kind {
        UpperKind::Macvlan => {
            info.attr_str(IFLA_INFO_KIND, "macvlan");
            info.nest(IFLA_INFO_DATA, |data| data.attr_u32(IFLA_MODE, MACVLAN_MODE_PRIVATE));
        }
        UpperKind::Ipvlan(flags) => {
            info.attr_str(IFLA_INFO_KIND, "ipvlan");
            info.nest(IFLA_INFO_DATA, |data| {
                data.attr_u16(IFLA_MODE, IPVLAN_MODE_L2);
                data.attr_u16(IFLA_IPVLAN_FLAGS, flags);
            });
        }
    });
    Ok(())
}

pub(crate) fn put_without_link_local(ifindex: u32, writer: &mut Writer) {
    put_head(ifindex, LinkFlags::empty(), LinkFlags::empty(), writer);
    writer.nest(IFLA_AF_SPEC, |spec| {
        spec.nest(AF_INET6, |inet6| {
            inet6.attr_u8(IFLA_INET6_ADDR_GEN_MODE, IN6_ADDR_GEN_MODE_NONE);
        });
    });
}

pub(crate) fn put_ipv4(
    name: &str,
    setting: &str,
    value: u32,
    writer: &mut Writer,
) -> Result<(), KernelError> {
    // `IPV4_DEVCONF_*`
    let number = match setting {
        "rp_filter" => 8,
        "arp_filter" => 13,
        "arp_ignore" => 19,
        "promote_secondaries" => 20,
        "accept_local" => 23,
        "drop_gratuitous_arp" => 31,
        _ => return Err(KernelError::Unsupported("this IPv4 setting of an interface")),
    };
    check_name(name)?;
    put_head(0, LinkFlags::empty(), LinkFlags::empty(), writer);
    writer.attr_str(IFLA_IFNAME, name);
    writer.nest(IFLA_AF_SPEC, |spec| {
        spec.nest(AF_INET, |inet| inet.nest(IFLA_INET_CONF, |all| all.attr_u32(number, value)));
    });
    Ok(())
}

pub(crate) fn put_master(ifindex: u32, master: u32, writer: &mut Writer) {
    put_head(ifindex, LinkFlags::empty(), LinkFlags::empty(), writer);
    writer.attr_u32(IFLA_MASTER, master);
}

/// Reads an interface. None for messages about bridge ports (another family; their "removed"
/// only means that a port left its bridge) and about wireless events (they carry no state).
pub(crate) fn parse(message: &Message<'_>) -> Option<Link> {
    let (head, attributes) = message.split(FIXED)?;
    if head[0] != 0 {
        return None;
    }
    let mut link = Link {
        index: u32_at(head, 4)?,
        name: String::new(),
        flags: LinkFlags::from_bits_retain(u32_at(head, 8)?),
        mtu: 0,
        hw_address: Vec::new(),
        kind: LinkKind::Other,
        parent: None,
        master: None,
        group: 0,
        is_proto_down: false,
    };
    for attribute in attributes {
        match attribute.kind {
            IFLA_ADDRESS => link.hw_address = attribute.data.to_vec(),
            IFLA_IFNAME => link.name = attribute.text(),
            IFLA_MTU => link.mtu = attribute.u32().unwrap_or(0),
            IFLA_LINK => link.parent = attribute.u32().filter(|index| *index != 0),
            IFLA_MASTER => link.master = attribute.u32(),
            IFLA_GROUP => link.group = attribute.u32().unwrap_or(0),
            IFLA_PROTO_DOWN => link.is_proto_down = attribute.u8().is_some_and(|it| it != 0),
            IFLA_WIRELESS => return None,
            IFLA_LINKINFO => {
                let kind = attribute.nested().find(|it| it.kind == IFLA_INFO_KIND);
                link.kind = match kind?.text().as_str() {
                    "macvlan" => LinkKind::Macvlan,
                    "ipvlan" => LinkKind::Ipvlan,
                    "vrf" => {
                        let data = attribute.nested().find(|it| it.kind == IFLA_INFO_DATA);
                        let table = data?.nested().find(|it| it.kind == IFLA_VRF_TABLE);
                        LinkKind::Vrf { table: table?.u32()? }
                    }
                    _ => LinkKind::Other,
                };
            }
            _ => {}
        }
    }
    (link.index != 0 && !link.name.is_empty()).then_some(link)
}
