//! Encodes and sends adverts (RFC 9568 §5).

use std::net::IpAddr;

use wire::vrrp::{AuthType, Body, Centiseconds, ChecksumForm};
use wire::{ah, ipv4, vrrp};

use crate::auth::{next_stamp, stamp_number, stamp_of};
use crate::config::{Auth, Family, OldUnicastChecksum, RouterId, Transport, Version};
use crate::engine::Engine;
use crate::io::{Output, Transmit};
use crate::router::Router;

/// Increment of the AH sequence number for the first advert after a restart: more than were sent since the state was
/// saved. A BACKUP that first receives an advert from its master does not need it.
const AH_JUMP: u32 = 1 << 16;

impl Engine {
    /// Sends an advert to the group or to every peer.
    pub(crate) fn send_advert(&mut self, id: RouterId, priority: u8) {
        self.send_advert_to(id, priority, None);
    }

    /// If `only` is a unicast peer, the other peers get no copy.
    fn send_advert_to(&mut self, id: RouterId, priority: u8, only: Option<IpAddr>) {
        let now = self.now;
        let Some(source) = self.routers[id].source else { return };
        let router = &mut self.routers[id];
        router.last_advert = Some(now.mono);
        router.last_priorities = [Some(priority), router.last_priorities[0]];
        if priority == 0 {
            router.stats.pri_zero_sent += 1;
        }
        // All copies of an advert have the same number, so that a response to one copy exceeds it for all receivers.
        // Otherwise two masters with many peers could reject each other forever.
        match &router.config.auth {
            Auth::Hmac(config) => {
                router.hmac_sent = stamp_number(next_stamp(config, router.hmac_sent, now));
            }
            Auth::Ah(_) => {
                let jumped = router.ah_sequence.saturating_add(AH_JUMP);
                if std::mem::take(&mut router.ah_stale) && jumped < wire::ah::LAST_SEQUENCE {
                    router.ah_sequence = jumped;
                }
                router.ah_sequence = router.ah_sequence.saturating_add(1);
                router.ah_from = None;
            }
            Auth::None | Auth::Pass(_) => {}
        }
        // Behind NAT, a peer's source address differs from the address that we send to.
        let only = only.filter(|&it| router.peers.find(it).is_some_and(|peer| peer.configured));
        let mut nth = 0;
        while let Some(destination) = destination(&self.routers[id], nth) {
            nth += 1;
            if only.is_some_and(|only| only != destination) {
                continue;
            }
            let router = &mut self.routers[id];
            let Some(transmit) = encode(router, source, destination, priority) else { continue };
            self.routers[id].stats.advert_sent += 1;
            self.out(Output::Transmit(transmit));
        }
    }

    /// Sends an advert that the master must respond to. `only`: that master, if other backups need no copy.
    pub(crate) fn send_advert_as_backup(
        &mut self,
        id: RouterId,
        priority: u8,
        only: Option<IpAddr>,
    ) {
        // If this advert is lost, the master's next one has the same number and must still be accepted.
        let router = &self.routers[id];
        let ah = (router.ah_sequence, router.ah_stale, router.ah_from);
        self.send_advert_to(id, priority, only);
        let router = &mut self.routers[id];
        (router.ah_sequence, router.ah_stale, router.ah_from) = ah;
    }
}

/// The nth destination of a router's adverts.
fn destination(router: &Router, nth: usize) -> Option<IpAddr> {
    match &router.config.transport {
        Transport::Multicast { group } => (nth == 0).then_some(*group),
        Transport::Unicast { peers } => peers.get(nth).map(|peer| peer.address),
    }
}

/// The message without its priority, cached until the configuration changes.
pub(crate) fn template(router: &Router) -> Option<vrrp::Repr> {
    let config = &router.config;
    let body = match config.version {
        Version::V2 => {
            let (auth_type, auth_data) = match &config.auth {
                Auth::None | Auth::Hmac(_) => (AuthType::None, [0; 8]),
                Auth::Pass(password) => (AuthType::Pass, password.first_eight_bytes()),
                Auth::Ah(_) => (AuthType::Ah, [0; 8]),
            };
            // 1..=255 since normalise().
            Body::V2 { adver_int: config.advert_interval.as_secs() as u8, auth_type, auth_data }
        }
        Version::V3 => {
            Body::V3 { max_adver_int: Centiseconds::from_duration(config.advert_interval)? }
        }
    };
    let addresses =
        vrrp::Addresses::new(config.family, router.advertised().iter().copied()).ok()?;
    Some(vrrp::Repr { vrid: config.vrid.get(), priority: 0, addresses, body })
}

fn encode(
    router: &mut Router,
    source: IpAddr,
    destination: IpAddr,
    priority: u8,
) -> Option<Transmit> {
    let mut bytes = Vec::new();
    let config = &router.config;
    let form = match (config.version, config.family) {
        (Version::V2, Family::V4) => ChecksumForm::Plain,
        (Version::V3, Family::V4) if config.v3_checksum_as_v2 => ChecksumForm::Plain,
        (Version::V3, Family::V4) if uses_old_checksum(router, destination) => {
            ChecksumForm::PseudoHeaderOfGroup
        }
        _ => ChecksumForm::PseudoHeader,
    };
    let message = router.template.as_mut()?;
    message.priority = priority;
    let signing = router.keys.signing();
    let trailer_len = if signing.is_some() { wire::hmac_ext::TRAILER_LEN } else { 0 };
    let uses_ah = router.keys.ah().is_some();
    let mut protocol = vrrp::PROTOCOL;
    if let (IpAddr::V4(from), IpAddr::V4(to)) = (source, destination) {
        router.ip_id = router.ip_id.checked_add(1).unwrap_or(1);
        if uses_ah {
            protocol = ah::PROTOCOL;
        }
        let ah_len = if uses_ah { ah::HEADER_LEN } else { 0 };
        let header = ipv4::Repr {
            tos: vrrp::TRAFFIC_CLASS,
            identification: router.ip_id,
            dont_fragment: false,
            ttl: config.ttl,
            protocol,
            source: from,
            destination: to,
            payload_len: ah_len + message.buffer_len() + trailer_len,
        };
        header.emit(&mut bytes).ok()?;
        if uses_ah {
            ah::Repr::of_advert(from, router.ah_sequence).emit(&mut bytes);
        }
    }
    let start = bytes.len();
    message.emit(form, source, destination, &mut bytes);
    if let Some((key_id, key)) = signing {
        let family = message.addresses.family();
        let view = vrrp::Packet::new_checked(&bytes[start..], family).ok()?;
        let stamp = stamp_of(router.hmac_sent);
        key.sign(source, &view, key_id, stamp).emit(&mut bytes);
        if config.family == Family::V6 {
            // Keepalived lets the kernel compute and verify IPv6 checksums, which then include
            // everything. (The MAC does not cover the checksum.)
            vrrp::set_checksum_with_trailing(&mut bytes[start..], source, destination).ok()?;
        }
    }
    if let Some(key) = router.keys.ah() {
        key.seal(&mut bytes).ok()?;
    }
    Some(Transmit {
        router: router.id,
        interface: config.interface.as_ref().map(|interface| interface.id),
        family: config.family,
        src: source,
        dst: destination,
        protocol,
        ttl: config.ttl,
        bytes,
    })
}

/// Whether a unicast peer needs the checksum format of Keepalived before 1.3.7.
fn uses_old_checksum(router: &Router, destination: IpAddr) -> bool {
    if !router.config.transport.is_unicast() {
        return false;
    }
    match router.config.old_unicast_checksum {
        OldUnicastChecksum::Always => true,
        OldUnicastChecksum::Never => false,
        OldUnicastChecksum::Auto => {
            router.peers.find(destination).is_some_and(|peer| peer.old_checksum)
        }
    }
}
