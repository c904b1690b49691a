//! Detects firewall rules that drop a configuration's adverts, BFD packets or client traffic, without sending packets.

use std::fmt;
use std::net::{IpAddr, SocketAddr};

use netlink::nftables::{Disposition, Packet, RuleLocation, Ruleset, TCP, UDP};

use crate::model::vrrp::{Auth, OwnDevice, Transport, Version};
use crate::model::{Family, Instance, Model};

/// The protocol number of VRRP.
const VRRP: u8 = 112;
/// The protocol number of the IPsec authentication header, which may precede an advert.
const AH: u8 = 51;

/// A firewall rule that drops adverts. `Display` describes it in one sentence, without a full stop.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FirewallDrop {
    /// The virtual routers whose adverts are dropped.
    pub instances: Vec<String>,
    pub interface: String,
    /// The adverts are outgoing.
    pub is_outgoing: bool,
    /// The IP protocol number.
    pub protocol: u8,
    /// The rule or policy that drops them.
    pub location: RuleLocation,
}

/// The adverts of a configuration, as the firewall of a machine sees them.
#[derive(Clone, Debug)]
pub struct Adverts(Vec<AdvertPacket>);

/// An advert as the firewall sees it.
#[derive(Clone, Debug)]
struct AdvertPacket {
    instance: String,
    interface: String,
    index: u32,
    family: Family,
    /// The advert is outgoing.
    leaves: bool,
    protocol: u8,
    /// Connection tracking does not see it as a reply to one of our adverts.
    is_new: bool,
    /// The IP header. `None`: the byte varies between adverts, or is known only to the sender.
    network: Vec<Option<u8>>,
    /// The first bytes of the advert.
    transport: Vec<Option<u8>>,
}

impl Adverts {
    /// Builds one incoming and one outgoing advert per virtual router. `index` returns an interface's index, or 0 if it
    /// does not exist. `source` returns this node's source address for a router, if known.
    pub fn of(
        model: &Model,
        index: impl Fn(&str) -> u32,
        source: impl Fn(&Instance) -> Option<IpAddr>,
    ) -> Self {
        let mut packets = Vec::new();
        for instance in &model.vrrp {
            let device = instance.own_device.as_ref().filter(|_| !instance.vmac_xmit_base);
            let device = device.map(OwnDevice::name);
            let Some(interface) = device.or(instance.interface.as_deref()) else { continue };
            let own = source(instance);
            let protocol = if matches!(instance.auth, Auth::Ah(_)) { AH } else { VRRP };
            let version = if instance.version == Version::V2 { 0x21 } else { 0x31 };
            for leaves in [false, true] {
                let (from, to, is_new) = match &instance.transport {
                    // Incoming adverts may come from any other node.
                    Transport::Multicast { group } => (own.filter(|_| leaves), Some(*group), true),
                    Transport::Unicast { peers } => {
                        let Some(peer) = peers.first().map(|peer| peer.address) else { continue };
                        let (from, to) = if leaves { (own, Some(peer)) } else { (Some(peer), own) };
                        (from, to, false)
                    }
                };
                packets.push(AdvertPacket {
                    instance: instance.name.to_string(),
                    interface: interface.to_owned(),
                    index: index(interface),
                    family: instance.family,
                    leaves,
                    protocol,
                    is_new,
                    network: header(instance.family, (from, to), protocol),
                    transport: match protocol {
                        VRRP => vec![Some(version), Some(instance.vrid.get())],
                        _ => Vec::new(),
                    },
                });
            }
        }
        Self(packets)
    }

    /// Finds the rules that drop the adverts regardless of the unknown bytes.
    pub fn drops(self, rules: &Ruleset) -> Vec<FirewallDrop> {
        let mut found: Vec<FirewallDrop> = Vec::new();
        for advert in self.0 {
            let Disposition::Dropped(place) = advert.fate(rules) else { continue };
            let AdvertPacket { instance, interface, leaves, protocol, .. } = advert;
            let is_same = |it: &&mut FirewallDrop| {
                (&it.location, &it.interface, it.is_outgoing, it.protocol)
                    == (&place, &interface, leaves, protocol)
            };
            match found.iter_mut().find(is_same) {
                Some(known) => known.instances.push(instance),
                None => {
                    let instances = vec![instance];
                    found.push(FirewallDrop {
                        instances,
                        interface,
                        is_outgoing: leaves,
                        protocol,
                        location: place,
                    });
                }
            }
        }
        found
    }
}

impl AdvertPacket {
    fn fate(&self, rules: &Ruleset) -> Disposition {
        rules.evaluate(&Packet {
            family: self.family,
            interface: (&self.interface, self.index),
            is_outgoing: self.leaves,
            protocol: self.protocol,
            is_new: self.is_new,
            network: &self.network,
            transport: &self.transport,
        })
    }
}

impl fmt::Display for FirewallDrop {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let direction = if self.is_outgoing { "outgoing" } else { "incoming" };
        write!(f, "the firewall drops {direction} adverts on {}: {}", self.interface, self.location)
    }
}

impl FirewallDrop {
    /// The effect on failover, as a clause that may follow a colon.
    #[must_use]
    pub fn consequence(&self) -> &'static str {
        if self.is_outgoing {
            "no other node receives adverts from this one: when it is MASTER, another becomes MASTER too"
        } else {
            "this node receives no adverts, so it becomes MASTER even if another node is MASTER"
        }
    }

    /// The command that allows the adverts.
    #[must_use]
    pub fn remedy(&self) -> String {
        let RuleLocation { family, table, chain, .. } = &self.location;
        // firewalld rewrites its table on every reload, and may own it exclusively.
        if table == "firewalld" && !self.is_outgoing {
            let zone = chain.strip_prefix("filter_IN_").map(|it| format!(" --zone={it}"));
            let zone = zone.unwrap_or_default();
            return firewalld(format!("{zone} --add-protocol={}", self.protocol).trim_start());
        }
        // Tables of `iptables` must be changed with `iptables`.
        let is_iptables = ["filter", "raw", "mangle", "nat", "security"].contains(&table.as_str());
        if is_iptables && *family != "inet" && chain.chars().all(|c| c.is_ascii_uppercase()) {
            let program = if *family == "ip6" { "ip6tables" } else { "iptables" };
            let table = if table == "filter" { String::new() } else { format!(" -t {table}") };
            format!("{program}{table} -I {chain} -p {} -j ACCEPT", self.protocol)
        } else {
            format!(
                "nft insert rule {family} {table} {chain} meta l4proto {} accept",
                self.protocol
            )
        }
    }
}

/// The command that applies a change to firewalld, both at run time and permanently. `--reload` would discard rules
/// that were added without `--permanent`, such as the SSH port.
#[must_use]
pub fn firewalld(change: &str) -> String {
    format!("firewall-cmd {change} && firewall-cmd --permanent {change}")
}

/// The rule that drops connections from any client to this address on an interface (name and index).
#[must_use]
pub fn drops_clients(
    rules: &Ruleset,
    interface: (&str, u32),
    to: SocketAddr,
) -> Option<RuleLocation> {
    let family = if to.is_ipv4() { Family::V4 } else { Family::V6 };
    drops_new(rules, interface, (family, Some(to.ip())), (TCP, to.port()))
}

/// The rule that drops new UDP flows to this port, regardless of their addresses.
#[must_use]
pub fn drops_datagrams(
    rules: &Ruleset,
    interface: (&str, u32),
    family: Family,
    port: u16,
) -> Option<RuleLocation> {
    drops_new(rules, interface, (family, None), (UDP, port))
}

fn drops_new(
    rules: &Ruleset,
    interface: (&str, u32),
    (family, to): (Family, Option<IpAddr>),
    (protocol, port): (u8, u16),
) -> Option<RuleLocation> {
    let [high, low] = port.to_be_bytes().map(Some);
    let fate = rules.evaluate(&Packet {
        family,
        interface,
        is_outgoing: false,
        protocol,
        is_new: true,
        network: &header(family, (None, to), protocol),
        transport: &[None, None, high, low],
    });
    if let Disposition::Dropped(rule) = fate { Some(rule) } else { None }
}

/// An IP header in which only the addresses and the protocol are known.
fn header(
    family: Family,
    (from, to): (Option<IpAddr>, Option<IpAddr>),
    protocol: u8,
) -> Vec<Option<u8>> {
    let (len, protocol_at, address) = match family {
        Family::V4 => (12, 9, 4),
        Family::V6 => (8, 6, 16),
    };
    let mut bytes = vec![None; len];
    bytes[protocol_at] = Some(protocol);
    for ip in [from, to] {
        match ip {
            Some(IpAddr::V4(ip)) => bytes.extend(ip.octets().map(Some)),
            Some(IpAddr::V6(ip)) => bytes.extend(ip.octets().map(Some)),
            None => bytes.extend(vec![None; address]),
        }
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    const VRRP: &str = "
vrrp_instance WEB {
    interface eth0
    virtual_router_id 51
    virtual_ipaddress {
        192.0.2.100/24
    }
}
";

    #[test]
    fn packets_have_the_addresses_of_real_adverts() {
        let unicast = VRRP.replace(
            "    virtual_router_id 51\n",
            "    virtual_router_id 51\n    unicast_peer {\n        192.0.2.2\n    }\n",
        );
        let own = [192, 0, 2, 1];
        let endpoints = |text: &str| {
            let loaded = crate::load_text(text, &crate::Options::default());
            let model = crate::lower::lower(&loaded.tree, &crate::lower::BuiltinNames).model;
            let all = Adverts::of(&model, |_| 2, |_| Some(own.into())).0;
            all.iter().map(|it| (it.leaves, it.network[12..].to_vec())).collect::<Vec<_>>()
        };
        let (own, peer, group) =
            (own.map(Some), [192, 0, 2, 2].map(Some), [224, 0, 0, 18].map(Some));
        assert_eq!(
            endpoints(&unicast),
            [(false, [peer, own].concat()), (true, [own, peer].concat())]
        );
        // The source of incoming multicast adverts is unknown.
        assert_eq!(
            endpoints(VRRP),
            [(false, [[None; 4], group].concat()), (true, [own, group].concat())]
        );
    }

    #[test]
    fn remedy_uses_the_tool_that_owns_the_table() {
        let barrier = |family, chain: &str| FirewallDrop {
            instances: vec!["WEB".into()],
            interface: "eth0".into(),
            is_outgoing: false,
            protocol: 112,
            location: RuleLocation {
                family,
                table: "filter".into(),
                chain: chain.into(),
                rule: None,
            },
        };
        let nft = barrier("inet", "input");
        assert_eq!(
            nft.to_string(),
            "the firewall drops incoming adverts on eth0: the policy of chain input in table inet filter"
        );
        assert_eq!(nft.remedy(), "nft insert rule inet filter input meta l4proto 112 accept");
        assert_eq!(barrier("ip", "INPUT").remedy(), "iptables -I INPUT -p 112 -j ACCEPT");
        let mut zone = barrier("inet", "filter_IN_public");
        zone.location.table = "firewalld".into();
        assert_eq!(
            zone.remedy(),
            "firewall-cmd --zone=public --add-protocol=112 && firewall-cmd --permanent --zone=public --add-protocol=112"
        );
    }
}
