//! Selects the source address of an instance's adverts.

use std::net::IpAddr;

use keepalived_conf::model::vrrp::OwnDevice;
use keepalived_conf::model::{Address, Instance};
use netlink::Link;
use vrrp::Family;

use crate::kernel::KernelState;

/// An error message if the MTU of an instance's interface is too small for IPv6. A VMAC on it has no IPv6 either.
pub(crate) fn mtu_error(instance: &Instance, kernel: &KernelState) -> Option<String> {
    let name = instance.interface.as_deref().filter(|_| instance.family == Family::V6)?;
    let is_small = kernel.link(name)?.mtu < Link::IPV6_MTU;
    is_small.then(|| format!("{name} has no IPv6: its MTU is below {}", Link::IPV6_MTU))
}

/// The source address for an instance's adverts, if it exists.
pub(crate) fn source(instance: &Instance, kernel: &KernelState) -> Option<IpAddr> {
    // A configured or derived address would hide that there is no IPv6: the router would stay MASTER without its
    // addresses, and keep its sync group here.
    if mtu_error(instance, kernel).is_some() {
        return None;
    }
    // An ipvlan with its own address uses it as source.
    if let Some(OwnDevice::Ipvlan { address: Some(own), .. }) = &instance.own_device
        && instance.source.is_none()
        && Family::of(&own.address) == instance.family
    {
        return Some(own.address);
    }
    match instance.source {
        // Without `track_src_ip` a configured address is used even if it does not exist. Not with unicast: peers send
        // their adverts there, and a node that misses them becomes a second MASTER.
        Some(address) => {
            let is_unicast = instance.transport.is_unicast();
            // Network managers remove the addresses of a dead link, and `dont_track_primary` means to continue then: a
            // direct cable is dead because the peer is.
            let is_cut_off = instance.dont_track_primary
                && instance.interface.as_deref().is_some_and(|name| !kernel.is_running(name));
            let must_receive = is_unicast && !is_cut_off && !instance.owns_address(address);
            if must_receive {
                let interface = instance.interface.as_deref().or(instance.vrf.as_deref());
                return kernel.receives_at(address, interface).then_some(address);
            }
            (!instance.track_source || kernel.has_address(address)).then_some(address)
        }
        None => {
            let interface = instance.interface.as_deref();
            let own = interface.and_then(|name| kernel.source_address(name, instance.family));
            // An owner's virtual address may be the interface's only one, and is restored. But priority 255 is often
            // used for a floating address, and such a machine has lost its routes along with its own address.
            let owned = || {
                let first = instance.vips.iter().map(Address::ip).find(IpAddr::is_ipv4);
                let is_owner = instance.is_owner() && instance.family == Family::V4;
                first.filter(|&ip| is_owner && kernel.counts_as_own(ip))
            };
            own.or_else(owned).or_else(|| link_local_of_mac(instance, kernel))
        }
    }
}

/// As in Keepalived 2.3, a VMAC can send IPv6 even if its parent has none. The source is the link-local address that
/// RFC 4291 (appendix A) derives from the parent's MAC.
fn link_local_of_mac(instance: &Instance, kernel: &KernelState) -> Option<IpAddr> {
    let is_vmac = matches!(instance.own_device, Some(OwnDevice::Vmac { .. }));
    if !is_vmac || instance.vmac_xmit_base || instance.family != Family::V6 {
        return None;
    }
    let mac = kernel.link(instance.interface.as_deref()?)?.hw_address.as_slice();
    let mac: [u8; 6] = mac.try_into().ok()?;
    let mut octets = [0; 16];
    octets[..2].copy_from_slice(&[0xfe, 0x80]);
    octets[8..].copy_from_slice(&[mac[0] ^ 2, mac[1], mac[2], 0xff, 0xfe, mac[3], mac[4], mac[5]]);
    Some(IpAddr::from(octets))
}
