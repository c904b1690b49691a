//! Converts values to their SNMP representation.

use std::net::IpAddr;
use std::time::Duration;

use agentx::Value;
use keepalived_conf::model::Command;
use netlink::ipvs::{Forwarding, Tunnel, TunnelChecksum};

use super::table::ObjectValue;

/// An INTEGER, saturated at its maximum.
pub(super) fn int(number: impl TryInto<i32>) -> ObjectValue {
    Some(Value::Integer(number.try_into().unwrap_or(i32::MAX)))
}

/// An Unsigned32 or Gauge32, saturated at its maximum.
pub(super) fn gauge(number: impl TryInto<u32>) -> ObjectValue {
    Some(Value::Gauge(number.try_into().unwrap_or(u32::MAX)))
}

/// A Counter32, which wraps around.
pub(super) fn counter(number: u64) -> ObjectValue {
    Some(Value::Counter(number as u32))
}

/// A Counter64.
pub(super) fn counter64(number: u64) -> ObjectValue {
    Some(Value::Counter64(number))
}

/// A TruthValue. `enabled(1), disabled(2)` and the like are the same numbers.
pub(super) fn truth(yes: bool) -> ObjectValue {
    int(if yes { 1 } else { 2 })
}

/// A DisplayString.
pub(super) fn text(text: &str) -> ObjectValue {
    Some(Value::Octets(text.as_bytes().to_vec()))
}

/// An InetAddressType.
pub(super) fn address_type(ip: IpAddr) -> ObjectValue {
    int(if ip.is_ipv4() { 1 } else { 2 })
}

/// An InetAddress.
pub(super) fn address(ip: IpAddr) -> ObjectValue {
    Some(Value::Octets(octets(ip)))
}

/// The bytes of an address.
pub(super) fn octets(ip: IpAddr) -> Vec<u8> {
    match ip {
        IpAddr::V4(ip) => ip.octets().to_vec(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    }
}

/// Whole seconds.
pub(super) fn seconds(time: Duration) -> ObjectValue {
    gauge(time.as_secs())
}

/// Microseconds.
pub(super) fn micros(time: Duration) -> ObjectValue {
    gauge(time.as_micros())
}

/// A command in quotes as Keepalived shows it, but without its arguments.
pub(super) fn command(command: Option<&Command>) -> ObjectValue {
    text(&format!("'{}'", command?.name()))
}

/// The lower 32 bits of a 64-bit gauge, for which SNMP has no type.
pub(super) fn low(number: u64) -> ObjectValue {
    gauge(number & u64::from(u32::MAX))
}

/// The upper 32 bits.
pub(super) fn high(number: u64) -> ObjectValue {
    gauge(number >> 32)
}

/// `nat(1), dr(2), tun(3)`
pub(super) fn forwarding(method: Forwarding) -> ObjectValue {
    match method {
        Forwarding::Nat => int(1),
        Forwarding::Dr => int(2),
        Forwarding::Tunnel(_) => int(3),
        Forwarding::Other(_) => None,
    }
}

/// `ipip(1), gue(2), gre(3)`
pub(super) fn tunnel_type(method: Forwarding) -> ObjectValue {
    match method {
        Forwarding::Tunnel(Tunnel::Ipip) => int(1),
        Forwarding::Tunnel(Tunnel::Gue { .. }) => int(2),
        Forwarding::Tunnel(Tunnel::Gre { .. }) => int(3),
        _ => None,
    }
}

/// The port of a GUE tunnel.
pub(super) fn tunnel_port(method: Forwarding) -> ObjectValue {
    match method {
        Forwarding::Tunnel(Tunnel::Gue { port, .. }) => gauge(port),
        _ => None,
    }
}

/// `nocsum(1), csum(2), remcsum(3)`
pub(super) fn tunnel_checksum(method: Forwarding) -> ObjectValue {
    let Forwarding::Tunnel(Tunnel::Gue { checksum, .. } | Tunnel::Gre { checksum }) = method else {
        return None;
    };
    match checksum {
        TunnelChecksum::None => int(1),
        TunnelChecksum::Full => int(2),
        TunnelChecksum::Remote => int(3),
        TunnelChecksum::Other(_) => None,
    }
}
