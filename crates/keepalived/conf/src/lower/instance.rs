//! Parses a `vrrp_instance` into a draft, which `complete` turns into an instance.

use std::net::IpAddr;
use std::num::NonZeroU8;

use findings::Severity;
use findings::source::Span;

use super::context::{Context, Words, Written};
use super::names::NameKind;
use super::slot::Read;
use crate::diagnostic::{IntoDiagnostic, Language};
use crate::keywords::{BlockId, Keyword};
use crate::model::vrrp::{
    HmacConfig, IpvlanMode, OldUnicastChecksum, Settings, UnicastPeer, Version,
};
use crate::model::{Family, Instance, Name, Network, Origin, Origins, Secret};
use crate::tree::{Item, Token};

/// An instance while it is being read, with the settings that can be resolved only together with others.
pub(super) struct Draft {
    pub(super) instance: Instance,
    pub(super) device: Option<(Device, Span)>,
    /// The family, and the span that determined it.
    pub(super) family: Written<Family>,
    /// `native_ipv6`, which determines the family if no address does.
    pub(super) native_ipv6: Option<Span>,
    pub(super) peers: Vec<UnicastPeer>,
    /// The first keyword that only makes sense with unicast.
    pub(super) unicast_word: Option<Span>,
    pub(super) group: Option<IpAddr>,
    pub(super) auth: Option<AuthDraft>,
    /// `auth_hmac`, the origins of its settings, and the span of its keyword.
    pub(super) hmac: Option<(HmacConfig, Origins, Span)>,
    pub(super) sync_daemon: Option<Name>,
}

/// `authentication`.
pub(super) struct AuthDraft {
    pub(super) ah: Option<bool>,
    pub(super) password: Option<Secret>,
    pub(super) span: Span,
}

/// `use_vmac` or `use_ipvlan`.
#[derive(Default)]
pub(super) struct Device {
    pub(super) ipvlan: bool,
    pub(super) name: Option<String>,
    /// The last octets of the MAC, or all six.
    pub(super) mac: Vec<u8>,
    pub(super) address: Option<Network>,
    pub(super) mode: IpvlanMode,
    pub(super) group: Option<u32>,
}

impl Context<'_> {
    /// A `vrrp_instance` block.
    pub(super) fn instance(&mut self, block: &Item, instance: Instance) -> Draft {
        let mut draft = Draft {
            instance,
            device: None,
            family: None,
            native_ipv6: None,
            peers: Vec::new(),
            unicast_word: None,
            group: None,
            auth: None,
            hmac: None,
            sync_daemon: None,
        };
        for item in block.items() {
            let Some(keyword) = self.keyword(BlockId::VrrpInstance, item) else { continue };
            if matches!(
                keyword.name,
                "unicast_src_ip" | "check_unicast_src" | "old_unicast_checksum"
            ) {
                draft.unicast_word.get_or_insert(item.keyword.span);
            }
            if keyword.name == "version" && self.version_is_decided(&draft, item) {
                continue;
            }
            let instance = &mut draft.instance;
            if let Some(at) = self.store(instance, item, keyword) {
                instance.origins.written(keyword.setting(), at);
                continue;
            }
            let handled = self.election(instance, item, keyword)
                || self.fill(&mut instance.tracks, item, keyword)
                || self.fill(&mut instance.notify, item, keyword)
                || self.transport(&mut draft, item, keyword)
                || self.other_keyword(&mut draft, item, keyword);
            if !handled {
                self.unhandled(keyword, item);
            }
        }
        draft
    }

    /// Whether earlier lines have fixed a version that differs from this `version` line. Keepalived keeps the earlier
    /// one, and nodes with different versions ignore each other's adverts.
    fn version_is_decided(&mut self, d: &Draft, item: &Item) -> bool {
        let i = &d.instance;
        let ipv6 = d.family.map_or(d.native_ipv6, |(it, span)| (it == Family::V6).then_some(span));
        let written = i.origin("version").written_at().map(|span| (i.version, span));
        let decided = written.or(ipv6.map(|span| (Version::V3, span)));
        let Some(((version, because), token)) = decided.zip(item.args.first()) else {
            return false;
        };
        let number = if version == Version::V2 { "2" } else { "3" };
        if &**token == number {
            return false;
        }
        let message = format!("`vrrp_instance {}` already uses version {number}", i.name);
        self.conflict(
            message,
            Some(token.span),
            Some((because, "because of this")),
            "remove the line",
        );
        true
    }

    /// Handles the keywords for election, preemption and accept mode.
    fn election(&mut self, i: &mut Instance, item: &Item, keyword: &Keyword) -> bool {
        let here = Origin::Written(item.keyword.span);
        match keyword.name {
            "state" => {
                if let Some(token) = self.argument(item, keyword) {
                    // As in Keepalived: `@main state MASTER` may precede `state BACKUP`.
                    if i.state_master && &**token == "BACKUP" {
                        let first = i.origin("state").span().map(|span| (span, "this one is used"));
                        let message =
                            format!("`vrrp_instance {}` already has `state MASTER`", i.name);
                        self.conflict(message, Some(token.span), first, "remove one of the two");
                        return true;
                    }
                    i.state_master = &**token == "MASTER";
                    if !i.state_master && &**token != "BACKUP" {
                        let known = ["MASTER", "BACKUP"];
                        self.unknown_word(token, "state", &known, "BACKUP is used");
                        // Only a warning: `SLAVE` and `backup` are common, and priorities decide the election anyway.
                        if let Some(last) = self.diagnostics.last_mut() {
                            last.severity = Severity::Warning;
                        }
                    }
                    i.origins.set("state", Origin::Written(token.span));
                }
            }
            "priority" => {
                let read = NonZeroU8::read(self, item, keyword);
                let Some(token) = item.args.first() else { return true };
                if read.is_none()
                    && let Some(last) = self.diagnostics.last_mut()
                {
                    last.help.retain(|h| !h.starts_with("the line is"));
                    last.help.push("100 is used".to_owned());
                }
                i.priority = read.map_or(Settings::default().priority, |(priority, _)| priority);
                i.origins.set("priority", Origin::Written(token.span));
            }
            "preempt" => {
                i.preempt = true;
                i.origins.set("preempt", Origin::Default);
            }
            "nopreempt" => {
                i.preempt = false;
                i.origins.set("preempt", here);
            }
            "accept" | "no_accept" => {
                i.accept = keyword.name == "accept";
                i.origins.set("accept", here);
            }
            _ => return false,
        }
        true
    }

    /// Whether an address has the instance's family, which the first address determines.
    fn same_family(&mut self, d: &mut Draft, family: Family, span: Span, what: &str) -> bool {
        let (first, decided) = *d.family.get_or_insert((family, span));
        if first == family {
            return true;
        }
        Language::FamilyMismatch
            .error(format!("{what} is {family}, but the instance is {first}"))
            .at(span, "ignored")
            .also(decided, "this determines the family")
            .help("put it under virtual_ipaddress_excluded, or into an instance of its own family")
            .report_to(self);
        false
    }

    /// Handles the keywords for addresses and the transport of adverts.
    fn transport(&mut self, d: &mut Draft, item: &Item, keyword: &Keyword) -> bool {
        match keyword.name {
            "virtual_ipaddress" => {
                for line in item.items() {
                    let Some(address) = self.address(line, false) else { continue };
                    if self.same_family(d, address.family(), line.keyword.span, "this address") {
                        d.instance.vips.push(address);
                    }
                }
            }
            "unicast_peer" => {
                for line in item.items() {
                    self.peer(d, line);
                }
            }
            "unicast_src_ip" | "mcast_src_ip" => {
                if let Some((ip, span)) = self.ip(item, keyword)
                    && self.same_family(d, Family::of(&ip), span, "the source address")
                    // As for `bind`, 0.0.0.0 lets the kernel choose.
                    && !ip.is_unspecified()
                {
                    d.instance.source = Some(ip);
                    d.instance.origins.set("unicast_src_ip", Origin::Written(span));
                }
            }
            "unicast_fault_no_peer" => {
                d.instance.origins.set(keyword.name, Origin::Written(item.keyword.span));
            }
            "mcast_dst_ip" => {
                if let Some((ip, span)) = self.multicast(item, keyword)
                    && self.same_family(d, Family::of(&ip), span, "the multicast group")
                {
                    d.group = Some(ip);
                    d.instance.origins.set(keyword.name, Origin::Written(span));
                }
            }
            "native_ipv6" => d.native_ipv6 = Some(item.keyword.span),
            "use_vmac" => d.device = self.device(item, false).or(d.device.take()),
            "use_ipvlan" => d.device = self.device(item, true).or(d.device.take()),
            "authentication" => d.auth = Some(self.authentication(item, d.auth.take())),
            "auth_hmac" => d.hmac = Some(self.hmac(item, &mut d.instance.key_files)),
            _ => return false,
        }
        true
    }

    fn peer(&mut self, d: &mut Draft, line: &Item) {
        let Some((address, span)) = self.ip_token(&line.keyword, "unicast_peer", &[4, 6]) else {
            return;
        };
        if !self.same_family(d, Family::of(&address), span, "the peer") {
            return;
        }
        let mut peer = UnicastPeer { address, min_ttl: None, max_ttl: None };
        let mut words = Words::after(line);
        while let Some(word) = words.next() {
            let Some(keyword) = self.option(BlockId::PeerOptions, word) else {
                self.unknown_option(word, BlockId::PeerOptions, "a unicast peer");
                continue;
            };
            let Some(value) = self.option_value(&mut words, keyword, word) else { continue };
            let ttl = self.integer_token(value, keyword.name, 0, 255);
            let ttl = ttl.and_then(|(ttl, _)| u8::try_from(ttl).ok());
            match keyword.name {
                "min_ttl" => peer.min_ttl = ttl,
                _ => peer.max_ttl = ttl,
            }
        }
        if d.peers.iter().any(|p| p.address == address) {
            Language::DuplicateEntry
                .warning(format!("the peer {address} is listed twice"))
                .at(span, "ignored")
                .unreported()
                .report_to(self);
            return;
        }
        let limited = (peer.min_ttl, peer.max_ttl) != (None, None);
        if limited && d.instance.origin("check_unicast_src").written_at().is_none() {
            d.instance.check_unicast_src = true;
            d.instance.origins.set("check_unicast_src", Origin::Written(span));
        }
        d.peers.push(peer);
    }

    fn other_keyword(&mut self, d: &mut Draft, item: &Item, keyword: &Keyword) -> bool {
        match keyword.name {
            "interface" => {
                let Some(token) = self.argument(item, keyword) else { return true };
                if &**token == "lo" {
                    Language::NoEffect
                        .error("an instance on the loopback interface cannot receive adverts from other nodes")
                        .at(token.span, "ignored")
                        .report_to(self);
                    return true;
                }
                let interface = self.interface(token, keyword.name);
                d.instance.interface = interface.or(d.instance.interface.take());
            }
            "notify_deleted" => {
                d.instance.notify_deleted = true;
                if !item.args.is_empty() {
                    self.first_command(&mut d.instance.notify.deleted, item, keyword);
                }
            }
            "lvs_sync_daemon_interface" => {
                if let Some(token) = self.argument(item, keyword) {
                    d.sync_daemon = self.interface(token, keyword.name);
                }
            }
            _ => return false,
        }
        true
    }

    /// Parses the options of `use_vmac` or `use_ipvlan`.
    fn device(&mut self, item: &Item, ipvlan: bool) -> Option<(Device, Span)> {
        let mut device = Device { ipvlan, ..Device::default() };
        let mut words = Words::after(item);
        let what = if ipvlan { "use_ipvlan" } else { "use_vmac" };
        while let Some(word) = words.next() {
            match &**word {
                "name" => match words.next() {
                    Some(name) => self.device_name(&mut device, name, what),
                    None => self.missing_value(word),
                },
                "group" => match words.next() {
                    Some(group) => {
                        device.group = self.named_number(group, NameKind::Group, u32::MAX);
                    }
                    None => self.missing_value(word),
                },
                "netlink_notify_msg" if !ipvlan => Language::NoEffect
                    .warning("`netlink_notify_msg` has no effect")
                    .unreported()
                    .at(
                        word.span,
                        "no notification is sent that the parent interface is promiscuous",
                    )
                    .report_to(self),
                "bridge" if ipvlan => device.mode = IpvlanMode::Bridge,
                "private" if ipvlan => device.mode = IpvlanMode::Private,
                "vepa" if ipvlan => device.mode = IpvlanMode::Vepa,
                text => {
                    let mac = (!ipvlan).then(|| mac_octets(text)).flatten();
                    let address = if ipvlan {
                        super::context::parse_network(text).ok().map(|(net, _)| net)
                    } else {
                        None
                    };
                    if let Some(mac) = mac {
                        self.device_mac(&mut device, mac, word);
                    } else if let Some(address) = address {
                        device.address = Some(address);
                    } else {
                        self.device_name(&mut device, word, what);
                    }
                }
            }
        }
        Some((device, item.keyword.span))
    }

    pub(super) fn missing_value(&mut self, word: &Token) {
        Language::MissingArgument
            .error(format!("`{}` needs a value", &**word))
            .at(word.span, "")
            .report_to(self);
    }

    /// Sets the MAC unless it is multicast, which the kernel rejects. Fewer than five octets leave the first one
    /// unchanged.
    fn device_mac(&mut self, device: &mut Device, mac: Vec<u8>, token: &Token) {
        if mac.len() >= 5 && mac[0] & 1 == 1 {
            Language::BadAddress
                .error(format!("`{}` is a multicast MAC", &**token))
                .at(token.span, "the virtual router's default MAC is used")
                .help("the first octet must be even, as in 02:…")
                .report_to(self);
        } else {
            device.mac = mac;
        }
    }

    fn device_name(&mut self, device: &mut Device, token: &Token, what: &str) {
        if device.name.is_some() {
            Language::ExtraWords
                .error(format!("`{what}` already has a name"))
                .at(token.span, "ignored")
                .report_to(self);
        } else if token.contains([':', '/', ' ']) || matches!(token.as_str(), "." | "..") {
            Language::UnknownWord
                .error(format!("`{}` is not a valid interface name", &**token))
                .naming(token.as_str())
                .at(token.span, "the default name is used")
                .help("a name cannot contain a colon, slash or space")
                .report_to(self);
        } else if let Some(name) = self.interface(token, what) {
            device.name = Some(name.text);
        }
    }
}

/// `[never]`
impl Read for OldUnicastChecksum {
    fn read(cx: &mut Context<'_>, item: &Item, keyword: &Keyword) -> Written<Self> {
        if item.args.is_empty() {
            return Some((Self::Always, item.keyword.span));
        }
        cx.choice(item, keyword, &[("never", Self::Never)], "the line is ignored")
    }
}

/// Parses `a:b:…`, two to six octets. Five octets, with or without a trailing colon, are completed by the router id.
fn mac_octets(text: &str) -> Option<Vec<u8>> {
    let octets: Option<Vec<u8>> = text
        .split_terminator(':')
        .map(|part| if part.len() > 2 { None } else { u8::from_str_radix(part, 16).ok() })
        .collect();
    octets.filter(|o| (2..=6).contains(&o.len()))
}
