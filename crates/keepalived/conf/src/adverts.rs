//! Detects firewall rules that drop a configuration's adverts, BFD packets or client traffic, without sending packets.

use std::fmt;
use std::net::{IpAddr, SocketAddr};

use netlink::nftables::{Fate, Packet, RuleLocation, Ruleset, TCP, UDP};

use crate::model::vrrp::{Auth, OwnDevice, Transport, Version};
use crate::model::{Family, Instance, Model};

/// The protocol number of VRRP.
const VRRP: u8 = 112;
/// That of the authentication header, behind which an advert may be.
const AH: u8 = 51;

/// A firewall that drops adverts. `Display` says so in one sentence, without a full stop.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Barrier {
    /// The virtual routers whose adverts they are.
    pub instances: Vec<String>,
    /// Where they arrive or leave.
    pub interface: String,
    /// They are sent from here.
    pub leaves: bool,
    /// Their protocol number.
    pub protocol: u8,
    /// Where they are dropped.
    pub place: RuleLocation,
}

/// The adverts of a configuration, as the firewall of a machine sees them.
#[derive(Clone, Debug)]
pub struct Adverts(Vec<AdvertPacket>);

/// An advert as the firewall sees it.
#[derive(Clone, Debug)]
struct AdvertPacket {
    instance: String,
    interface: String,
    /// The kernel's number of the interface.
    index: u32,
    family: Family,
    /// It is sent from here.
    leaves: bool,
    protocol: u8,
    /// It is no answer to an advert of ours.
    is_new: bool,
    /// The header of IP. `None`: that differs from advert to advert, or only its sender knows.
    network: Vec<Option<u8>>,
    /// The first bytes of the advert.
    transport: Vec<Option<u8>>,
}

impl Adverts {
    /// One that arrives and one that leaves, for each virtual router. `index`: that of an interface, 0 if
    /// there is none. `source`: from where this node sends the adverts of a router, if that is known.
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
                    // Any other node may have sent what arrives.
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

    /// Which of these rules drop them, whatever else they look at.
    pub fn barriers(self, rules: &Ruleset) -> Vec<Barrier> {
        let mut found: Vec<Barrier> = Vec::new();
        for advert in self.0 {
            let Fate::Dropped(place) = advert.fate(rules) else { continue };
            let AdvertPacket { instance, interface, leaves, protocol, .. } = advert;
            let is_it = |it: &&mut Barrier| {
                (&it.place, &it.interface, it.leaves, it.protocol)
                    == (&place, &interface, leaves, protocol)
            };
            match found.iter_mut().find(is_it) {
                Some(known) => known.instances.push(instance),
                None => {
                    let instances = vec![instance];
                    found.push(Barrier { instances, interface, leaves, protocol, place });
                }
            }
        }
        found
    }
}

impl AdvertPacket {
    fn fate(&self, rules: &Ruleset) -> Fate {
        rules.fate(&Packet {
            family: self.family,
            interface: (&self.interface, self.index),
            leaves: self.leaves,
            protocol: self.protocol,
            is_new: self.is_new,
            network: &self.network,
            transport: &self.transport,
        })
    }
}

impl fmt::Display for Barrier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let way = if self.leaves { "outgoing" } else { "incoming" };
        write!(f, "the firewall drops {way} adverts on {}: {}", self.interface, self.place)
    }
}

impl Barrier {
    /// What comes of it, in a sentence that may follow a colon.
    #[must_use]
    pub fn consequence(&self) -> &'static str {
        if self.leaves {
            "no other node receives adverts from this one: when it is MASTER, another becomes MASTER too"
        } else {
            "this node receives no adverts, so it becomes MASTER even if another node is MASTER"
        }
    }

    /// The command that lets them pass.
    #[must_use]
    pub fn remedy(&self) -> String {
        let RuleLocation { family, table, chain, .. } = &self.place;
        // Its table is written anew at each of its reloads, and may be its own alone.
        if table == "firewalld" && !self.leaves {
            let zone = chain.strip_prefix("filter_IN_").map(|it| format!(" --zone={it}"));
            let zone = zone.unwrap_or_default();
            return firewalld(format!("{zone} --add-protocol={}", self.protocol).trim_start());
        }
        // The tables of `iptables` are written by itself.
        let is_known = ["filter", "raw", "mangle", "nat", "security"].contains(&table.as_str());
        if is_known && *family != "inet" && chain.chars().all(|c| c.is_ascii_uppercase()) {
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

/// The command that makes this change to firewalld, now and for good. `--reload` would take away what was allowed
/// without `--permanent`, such as the port of SSH.
#[must_use]
pub fn firewalld(change: &str) -> String {
    format!("firewall-cmd {change} && firewall-cmd --permanent {change}")
}

/// Where connections to this address are dropped, from whomever they come by this interface (name and index).
#[must_use]
pub fn drops_clients(
    rules: &Ruleset,
    interface: (&str, u32),
    to: SocketAddr,
) -> Option<RuleLocation> {
    let family = if to.is_ipv4() { Family::V4 } else { Family::V6 };
    drops_new(rules, interface, (family, Some(to.ip())), (TCP, to.port()))
}

/// Where datagrams to this port are dropped that are no answers, whatever their addresses are.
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
    let fate = rules.fate(&Packet {
        family,
        interface,
        leaves: false,
        protocol,
        is_new: true,
        network: &header(family, (None, to), protocol),
        transport: &[None, None, high, low],
    });
    if let Fate::Dropped(place) = fate { Some(place) } else { None }
}

/// A header of IP, as far as it is the same in all adverts.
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
    fn adverts_are_looked_for_as_they_are_sent() {
        let unicast = VRRP.replace(
            "    virtual_router_id 51\n",
            "    virtual_router_id 51\n    unicast_peer {\n        192.0.2.2\n    }\n",
        );
        let own = [192, 0, 2, 1];
        let ends = |text: &str| {
            let loaded = crate::load_text(text, &crate::Options::default());
            let model = crate::lower::lower(&loaded.tree, &crate::lower::BuiltinNames).model;
            let all = Adverts::of(&model, |_| 2, |_| Some(own.into())).0;
            all.iter().map(|it| (it.leaves, it.network[12..].to_vec())).collect::<Vec<_>>()
        };
        let (own, peer, group) =
            (own.map(Some), [192, 0, 2, 2].map(Some), [224, 0, 0, 18].map(Some));
        assert_eq!(ends(&unicast), [(false, [peer, own].concat()), (true, [own, peer].concat())]);
        // Who sends what arrives is not known.
        assert_eq!(
            ends(VRRP),
            [(false, [[None; 4], group].concat()), (true, [own, group].concat())]
        );
    }

    #[test]
    fn the_remedy_is_in_the_language_of_who_wrote_the_rules() {
        let barrier = |family, chain: &str| Barrier {
            instances: vec!["WEB".into()],
            interface: "eth0".into(),
            leaves: false,
            protocol: 112,
            place: RuleLocation { family, table: "filter".into(), chain: chain.into(), rule: None },
        };
        let ours = barrier("inet", "input");
        assert_eq!(
            ours.to_string(),
            "the firewall drops incoming adverts on eth0: the policy of chain input in table inet filter"
        );
        assert_eq!(ours.remedy(), "nft insert rule inet filter input meta l4proto 112 accept");
        assert_eq!(barrier("ip", "INPUT").remedy(), "iptables -I INPUT -p 112 -j ACCEPT");
        let mut zone = barrier("inet", "filter_IN_public");
        zone.place.table = "firewalld".into();
        assert_eq!(
            zone.remedy(),
            "firewall-cmd --zone=public --add-protocol=112 && firewall-cmd --permanent --zone=public --add-protocol=112"
        );
    }
}
