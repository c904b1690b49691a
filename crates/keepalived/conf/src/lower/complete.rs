//! Turns a parsed `vrrp_instance` into a complete instance by applying the constraints between settings and strict
//! mode. [`Context::complete`] lists the rules in order.

use std::collections::HashMap;
use std::net::IpAddr;
use std::num::NonZeroU8;
use std::time::Duration;

use findings::source::Span;

use super::context::Context;
use super::instance::{AuthDraft, Device, Draft};
use crate::diagnostic::{IntoDiagnostic, Language};
use crate::keywords::decimal;
use crate::model::global::GlobalVrrp;
use crate::model::vrrp::{ADVERT_MAX, Auth, HmacConfig, OwnDevice, Transport, Version};
use crate::model::{Address, Family, Global, Instance, Origin, Origins};
use crate::tree::Item;

/// The maximum VRRPv3 interval, in centiseconds.
const V3_MAX: u64 = 4095;

impl Context<'_> {
    /// Completes an instance, or reports why it cannot be used.
    pub(super) fn complete(
        &mut self,
        block: &Item,
        draft: Draft,
        global: &Global,
    ) -> Option<Instance> {
        self.usable(block, &draft)?;
        let family = draft.family.or(draft.native_ipv6.map(|span| (Family::V6, span)));
        let Draft { mut instance, device, peers, unicast_word, group, auth, hmac, .. } = draft;
        let i = &mut instance;
        i.family = family.map_or(Family::V4, |(family, _)| family);
        self.version(i, family.map(|(_, span)| span));
        i.transport = if peers.is_empty() && i.origin("unicast_fault_no_peer").is_default() {
            self.multicast_of(i, group, unicast_word, &global.vrrp)
        } else {
            Transport::Unicast { peers }
        };
        self.unicast_settings(i);
        self.interval(i);
        if let (true, true, Some(span)) =
            (i.origin("priority").is_default(), i.state_master, i.origin("state").span())
        {
            i.force("priority", span).priority = NonZeroU8::MAX;
        }
        if let (true, true, Some(span)) = (
            i.origin("owner_ignore_adverts").is_default(),
            i.strict,
            i.origin("strict_mode").span(),
        ) {
            i.force("owner_ignore_adverts", span).owner_ignore_adverts = true;
        }
        i.auth = self.auth(i, auth, hmac);
        self.device_of(i, device);
        self.vrf_of(i);
        self.strict(i);
        self.ah_start(i);
        self.preemption(i);
        self.addresses(i);
        self.drop_ineffective_tracks(i);
        Some(instance)
    }

    /// Checks the required settings: a router id, and an interface unless there are unicast peers.
    fn usable(&mut self, block: &Item, draft: &Draft) -> Option<()> {
        let Instance { name, interface, origins, .. } = &draft.instance;
        let (lacks, help) = if origins.of("virtual_router_id").is_default() {
            let written = block.items().iter().any(|line| &*line.keyword == "virtual_router_id");
            ("virtual_router_id", written.then_some("the configured value is invalid"))
        } else if interface.is_none() && draft.peers.is_empty() {
            ("interface", Some("it is optional only with unicast peers"))
        } else {
            return Some(());
        };
        let mut diagnostic = Language::Incomplete
            .error(format!("`vrrp_instance {name}` has no `{lacks}`"))
            .at(name.span, "not used");
        if let Some(help) = help {
            diagnostic = diagnostic.help(help);
        }
        diagnostic.report_to(self);
        None
    }

    fn version(&mut self, i: &mut Instance, family: Option<Span>) {
        let (Family::V6, Version::V2, Some(because)) = (i.family, i.version, family) else {
            return;
        };
        match i.origin("version").written_at() {
            Some(span) if i.strict => {
                self.report_strict(i, Some(span), "IPv6 needs version 3", "3 is used");
                i.force("version", because).version = Version::V3;
            }
            // As in Keepalived, a version that is set in the instance itself is honoured.
            Some(span) => {
                Language::Conflict
                    .warning("VRRP version 2 does not support IPv6")
                    .unreported()
                    .at(span, "sent in Keepalived's non-standard format")
                    .help("other routers do not support it; write `version 3` on all nodes")
                    .also(because, "IPv6")
                    .report_to(self);
            }
            None => i.force("version", because).version = Version::V3,
        }
    }

    fn interval(&mut self, i: &mut Instance) {
        let Some(span) = i.origin("advert_int").written_at() else { return };
        let micros = u64::try_from(i.advert_interval.as_micros()).unwrap_or(u64::MAX);
        let (unit, max) = match i.version {
            Version::V2 => (1_000_000, 255),
            Version::V3 => (10_000, V3_MAX),
        };
        let count = (micros.saturating_add(unit / 2) / unit).clamp(1, max);
        let rounded = count * unit;
        if rounded != micros {
            let why = match i.version {
                Version::V2 => "version 2 supports only whole seconds",
                Version::V3 if micros > V3_MAX * unit => "version 3 supports at most 40.95 s",
                Version::V3 => "version 3 has a resolution of 0.01 s",
            };
            Language::Rounded
                .warning(format!("`advert_int` {} cannot be sent: {why}", decimal(micros)))
                .at(span, format!("{} is used", decimal(rounded)))
                .help("nodes with different intervals may ignore each other's adverts")
                .report_to(self);
            i.advert_interval = Duration::from_micros(rounded);
        }
    }

    fn multicast_of(
        &mut self,
        i: &Instance,
        group: Option<IpAddr>,
        unicast_word: Option<Span>,
        global: &GlobalVrrp,
    ) -> Transport {
        if let Some(span) = unicast_word {
            Language::Conflict
                .deprecated(format!("`vrrp_instance {}` has unicast settings but no peers", i.name))
                .at(span, "unicast")
                .help("multicast is used; list the other nodes under unicast_peer")
                .help("with unicast_fault_no_peer it stays in FAULT instead")
                .report_to(self);
        }
        let group = group.unwrap_or(match i.family {
            Family::V4 => IpAddr::V4(global.mcast_group4),
            Family::V6 => IpAddr::V6(global.mcast_group6),
        });
        Transport::Multicast { group }
    }

    /// Reports settings that apply only to unicast, or only to multicast.
    fn unicast_settings(&mut self, i: &mut Instance) {
        match &i.transport {
            Transport::Unicast { peers } if !peers.is_empty() => {
                if let Some(span) = i.origin("mcast_dst_ip").span() {
                    self.conflict(
                        "a multicast group has no effect with unicast peers".to_owned(),
                        Some(span),
                        None,
                        "the group is ignored",
                    );
                }
            }
            Transport::Unicast { .. } => {}
            Transport::Multicast { .. } => {
                if let Some(span) = i.origin("unicast_ttl").span() {
                    self.conflict(
                        "`unicast_ttl` has no effect without unicast peers".to_owned(),
                        Some(span),
                        None,
                        "255 is used",
                    );
                    i.ttl = 255;
                }
            }
        }
    }

    fn auth(
        &mut self,
        instance: &Instance,
        auth: Option<AuthDraft>,
        hmac: Option<(HmacConfig, Origins, Span)>,
    ) -> Auth {
        if let Some((hmac, origins, span)) = hmac {
            if let Some(auth) = &auth {
                self.conflict(
                    "`authentication` and `auth_hmac` are mutually exclusive".to_owned(),
                    Some(auth.span),
                    Some((span, "this one is used")),
                    "`authentication` is dropped",
                );
            }
            return self.hmac_of(instance, hmac, &origins, span);
        }
        let Some(AuthDraft { ah: Some(ah), password, span }) = auth else { return Auth::None };
        let Some(password) = password else {
            Language::Incomplete
                .error("`authentication` has a type but no password")
                .at(span, "dropped")
                .help("add auth_pass, or remove authentication")
                .report_to(self);
            return Auth::None;
        };
        if instance.version == Version::V3 {
            self.conflict(
                "VRRP version 3 has no authentication".to_owned(),
                Some(span),
                instance.origin("version").span().map(|span| (span, "version 3")),
                "it is dropped; auth_hmac works with version 3",
            );
            return Auth::None;
        }
        if instance.strict {
            self.report_strict(instance, Some(span), "there is no authentication", "dropped");
            return Auth::None;
        }
        if ah { Auth::Ah(password) } else { Auth::Pass(password) }
    }

    fn hmac_of(
        &mut self,
        instance: &Instance,
        mut hmac: HmacConfig,
        origins: &Origins,
        span: Span,
    ) -> Auth {
        let Some(first) = hmac.keys.first().map(|key| key.id) else {
            Language::Incomplete
                .error("`auth_hmac` has no usable key")
                .at(span, "dropped")
                .report_to(self);
            return Auth::None;
        };
        let active = origins.of("active_key").span();
        let problem = match active {
            Some(at) if hmac.keys.iter().all(|key| key.id != hmac.active_key) => {
                Some((Language::UnknownName, format!("there is no key {}", hmac.active_key), at))
            }
            None if hmac.keys.len() > 1 => {
                let several = "there are several keys, and `active_key` does not select one";
                Some((Language::Incomplete, several.to_owned(), span))
            }
            _ => None,
        };
        if active.is_none() || problem.is_some() {
            hmac.active_key = first;
        }
        if let Some((code, message, at)) = problem {
            code.error(message).at(at, format!("{first} is used")).report_to(self);
        }
        if origins.of("time_window").is_default() {
            hmac.time_window = (instance.advert_interval * 3).max(Duration::from_secs(5));
        }
        Auth::Hmac(hmac)
    }

    fn device_of(&mut self, instance: &mut Instance, device: Option<(Device, Span)>) {
        let Some((device, span)) = device else { return };
        // Default names are assigned when all instances are known.
        let name = device.name.unwrap_or_default();
        let own = if device.ipvlan {
            OwnDevice::Ipvlan {
                name,
                address: device.address,
                mode: device.mode,
                group: device.group,
            }
        } else {
            OwnDevice::Vmac { name, mac: mac(&device.mac, instance), group: device.group }
        };
        if device.ipvlan && device.address.is_none() && instance.family == Family::V4 {
            Language::Incomplete
                .error(format!(
                    "`vrrp_instance {}`: an IPv4 ipvlan needs an address",
                    instance.name
                ))
                .at(span, "it stays in FAULT")
                .report_to(self);
            instance.broken = Some("an IPv4 ipvlan needs an address".to_owned());
        }
        instance.own_device = Some(own);
        let keyword = if device.ipvlan { "use_ipvlan" } else { "use_vmac" };
        instance.origins.set(keyword, Origin::Written(span));
        if instance.transport.is_unicast() && !device.ipvlan && !instance.vmac_xmit_base {
            self.conflict(
                format!("`vrrp_instance {}` uses unicast with a VMAC", instance.name),
                None,
                Some((span, "needs vmac_xmit_base")),
                "vmac_xmit_base is enabled automatically",
            );
            instance.force("vmac_xmit_base", span).vmac_xmit_base = true;
        }
    }

    /// Drops `vrf` if there is an interface, because the interface determines the VRF.
    fn vrf_of(&mut self, i: &mut Instance) {
        if let (Some(interface), Some(vrf)) = (&i.interface, &i.vrf) {
            self.conflict(
                format!("`vrrp_instance {}` has an interface and a `vrf`", i.name),
                Some(vrf.span),
                Some((interface.span, "this interface and its VRF are used")),
                "`vrf` is dropped; it is for unicast without an interface",
            );
            i.vrf = None;
        }
    }

    /// Resolves conflicts between `state MASTER`, priority 255, `nopreempt` and `preempt_delay`.
    fn preemption(&mut self, i: &mut Instance) {
        let (name, owner, master) = (i.name.clone(), i.is_owner(), i.state_master);
        let (state, priority) = (i.origin("state").span(), i.origin("priority").span());
        let nopreempt = i.origin("preempt").span();
        if !i.preempt {
            if owner {
                let because = priority.or(state).map(|s| (s, "priority 255"));
                self.conflict(
                    format!("`nopreempt` of `{name}` cannot work with priority 255"),
                    nopreempt,
                    because,
                    "it is dropped: the address owner always preempts",
                );
            } else if master {
                self.conflict(
                    format!("`nopreempt` of `{name}` cannot work with `state MASTER`"),
                    nopreempt,
                    state.map(|s| (s, "a node that starts as MASTER preempts")),
                    "it is dropped; write `state BACKUP` on every node to keep it",
                );
            }
            if (owner || master)
                && let Some(because) = priority.or(state)
            {
                i.force("preempt", because).preempt = true;
            }
        }
        if i.preempt_delay.is_zero() {
            return;
        }
        let span = i.origin("preempt_delay").span();
        let because = if owner && !master {
            // The owner never waits to preempt. Keepalived does not warn here either.
            priority
        } else if master {
            self.conflict(
                format!("`preempt_delay` of `{name}` cannot work with `state MASTER`"),
                span,
                state.map(|s| (s, "a node that starts as MASTER preempts")),
                "remove it, or write `state BACKUP`",
            );
            state
        } else if !i.preempt {
            self.conflict(
                format!("`preempt_delay` of `{name}` has no effect with `nopreempt`"),
                span,
                nopreempt.map(|s| (s, "it does not preempt")),
                "remove one of the two",
            );
            nopreempt
        } else {
            None
        };
        if let Some(because) = because {
            i.force("preempt_delay", because).preempt_delay = Duration::ZERO;
        }
    }

    /// Sequence numbers of AH must be learnt before the first advert.
    fn ah_start(&mut self, i: &mut Instance) {
        if !matches!(i.auth, Auth::Ah(_)) || i.is_owner() || !i.state_master {
            return;
        }
        if let Some(span) = i.origin("state").span() {
            self.conflict(
                format!("`vrrp_instance {}` cannot start as MASTER with AH", i.name),
                Some(span),
                None,
                "BACKUP is used, so that sequence numbers are learnt first",
            );
            i.force("state", span).state_master = false;
        }
    }

    fn addresses(&mut self, i: &mut Instance) {
        let own = i.interface.as_ref().map(|n| n.text.clone());
        for address in i.vips.iter_mut().chain(&mut i.excluded) {
            if address.interface.is_none() {
                address.interface.clone_from(&own);
            }
        }
        let mut seen = HashMap::new();
        i.repeated = self.drop_repeated(&mut i.vips, &mut seen, "set once, and advertised twice");
        self.drop_repeated(&mut i.excluded, &mut seen, "ignored");
        if i.vips.len() > ADVERT_MAX {
            let rest = i.vips.split_off(ADVERT_MAX);
            if let Some(first) = rest.first() {
                Language::OutOfRange
                    .warning(format!(
                        "`vrrp_instance {}` has {} addresses, but an advert lists at most {ADVERT_MAX}",
                        i.name,
                        ADVERT_MAX + rest.len()
                    ))
                    .at(first.span, "this and later addresses are treated as virtual_ipaddress_excluded")
                    .report_to(self);
            }
            i.excluded.splice(0..0, rest);
        }
        if !i.vips.is_empty() || i.no_vips {
            return;
        }
        let needed = i.version == Version::V3 || i.strict;
        let rule = if needed { "at least one is required" } else { "at least one is recommended" };
        let message = format!("`vrrp_instance {}` has no virtual_ipaddress; {rule}", i.name);
        let mut diagnostic = if needed {
            i.broken = Some("no address to advertise".to_owned());
            Language::Incomplete.error(message).help("it stays in FAULT")
        } else {
            Language::Incomplete.warning(message)
        };
        diagnostic =
            diagnostic.at(i.name.span, "").help("if that is intended, add no_virtual_ipaddress");
        diagnostic.report_to(self);
    }

    /// Drops duplicate addresses and returns them. Also drops addresses without an interface.
    fn drop_repeated(
        &mut self,
        list: &mut Vec<Address>,
        seen: &mut HashMap<(IpAddr, Option<u8>, String), Span>,
        consequence: &'static str,
    ) -> Vec<IpAddr> {
        let mut repeated = Vec::new();
        list.retain(|address| {
            let ip = address.ip();
            let Some(interface) = address.interface.clone() else {
                Language::Incomplete
                    .error(format!("{ip} has no interface"))
                    .at(address.span, "dropped")
                    .help("add `dev INTERFACE`, since the instance has none either")
                    .report_to(self);
                return false;
            };
            // An interface can have an IPv4 address with several prefixes, and each adds its own route.
            let key = (ip, ip.is_ipv4().then_some(address.kernel.prefix_len), interface);
            let Some(first) = seen.get(&key) else {
                seen.insert(key, address.span);
                return true;
            };
            Language::DuplicateEntry
                .warning(format!("{ip} is listed twice"))
                .at(address.span, consequence)
                .also(*first, "first listed here")
                .report_to(self);
            repeated.push(ip);
            false
        });
        repeated
    }
}

fn mac(octets: &[u8], instance: &Instance) -> Option<[u8; 6]> {
    let mut mac = wire::vrrp::virtual_mac(instance.family, instance.vrid.get());
    match octets.len() {
        0 => return None,
        // Five octets: the virtual router id is the sixth.
        5 => mac[..5].copy_from_slice(octets),
        n if n <= 6 => mac[6 - n..].copy_from_slice(octets),
        _ => return None,
    }
    Some(mac)
}
