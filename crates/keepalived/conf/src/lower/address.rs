//! Lowers address lines.

use std::net::{IpAddr, Ipv4Addr};

use findings::source::Span;
use netlink::{AddressFlags, FOREVER};

use super::context::{Context, NetworkError, Words, parse_network};
use super::names::NameKind;
use super::slot::Slot;
use crate::diagnostic::{IntoDiagnostic, Language};
use crate::keywords::{BlockId, Keyword, Value, block, similar};
use crate::model::managed::ManagedAddress;
use crate::model::{Address, Family, Name, Network};
use crate::tree::{Item, Token};

/// Options that map to a kernel address flag.
const FLAGS: [(&str, AddressFlags); 4] = [
    ("home", AddressFlags::HOME),
    ("mngtmpaddr", AddressFlags::MNGTMPADDR),
    ("noprefixroute", AddressFlags::NOPREFIXROUTE),
    ("autojoin", AddressFlags::AUTOJOIN),
];

impl Context<'_> {
    /// Lowers one line. An invalid option drops the option or the whole line, exactly as in Keepalived: nodes whose
    /// address lists differ reject each other's adverts.
    pub(super) fn address(&mut self, item: &Item, is_static: bool) -> Option<Address> {
        let mut words = Words::of(item);
        let first = words.next()?;
        let (network, prefix_written) = self.virtual_network(first)?;
        let mut kernel = netlink::Address::new(0, network.address, network.prefix);
        if network.family() == Family::V6 {
            // Duplicate address detection is not needed: VRRP has just elected the owner, and a tentative address does
            // not respond. `-nodad` enables it nevertheless.
            kernel.flags |= AddressFlags::NODAD;
            if network.prefix == 128 {
                // Never chosen as a source address.
                kernel.preferred_lft = 0;
            }
        }
        let managed = ManagedAddress {
            network,
            prefix_written,
            interface: None,
            dev: None,
            use_vmac: false,
            vmac: None,
            kernel,
        };
        let mut address = Address::new(managed, item.line_span);
        let mut is_invalid = false;
        while let Some(word) = words.next() {
            is_invalid |= self.address_option(&mut address, word, &mut words, is_static).is_none();
        }
        if is_invalid {
            if let Some(last) = self.diagnostics.last_mut() {
                last.help.push(format!("until then {} is not set", network.address));
            }
            return None;
        }
        if network.family() == Family::V6 && address.kernel.label.take().is_some() {
            self.conflict(
                format!("IPv6 addresses have no labels: {network}"),
                Some(item.line_span),
                None,
                "the label is dropped",
            );
        }
        Some(address)
    }

    /// Parses the address at the start of a line.
    fn virtual_network(&mut self, token: &Token) -> Option<(Network, bool)> {
        match parse_network(token) {
            Ok(found) => Some(found),
            Err(NetworkError::Prefix { .. }) => self.network(token, "the address"),
            Err(NetworkError::Address) => {
                Language::BadAddress
                    .error(format!("`{}` is not an IP address", &**token))
                    .naming(token.as_str())
                    .at(token.span, "not an address")
                    .help("the line is ignored; host names are not looked up")
                    .report_to(self);
                None
            }
        }
    }

    /// `None`: the address cannot be used.
    fn address_option(
        &mut self,
        address: &mut Address,
        word: &Token,
        words: &mut Words<'_>,
        is_static: bool,
    ) -> Option<()> {
        let Some(keyword) = self.option(BlockId::AddressOptions, word) else {
            self.unknown_option(word, BlockId::AddressOptions, "an address");
            // The next word is probably the option's value, so skip it without another finding.
            let options = block(BlockId::AddressOptions);
            let intended = similar(options, word).and_then(|guess| options.find(guess.word));
            let is_option = words.peek().is_some_and(|next| options.find(next).is_some());
            if intended.is_some_and(|keyword| keyword.value != Value::Flag) && !is_option {
                words.next();
            }
            return Some(());
        };
        let valid_only_in = match (keyword.name, is_static) {
            ("use_vmac", true) => Some("an address of a vrrp_instance"),
            ("track_group", false) => Some("a static address"),
            _ => None,
        };
        match keyword.name {
            "-nodad" => address.kernel.flags -= AddressFlags::NODAD,
            "no_track" => address.no_track = true,
            "use_vmac" => address.use_vmac = !is_static,
            _ if keyword.value == Value::Flag => {
                let flag = FLAGS.iter().find(|(name, _)| *name == keyword.name);
                address.kernel.flags |= flag.map_or(AddressFlags::empty(), |(_, flag)| *flag);
            }
            _ => {
                let Some(value) = self.option_value(words, keyword, word) else {
                    return (keyword.name == "track_group").then_some(());
                };
                match keyword.name {
                    "brd" | "broadcast" => self.broadcast(address, value)?,
                    "dev" => {
                        if let Some(first) = &address.dev {
                            Language::DuplicateEntry
                                .error("an address can have only one `dev`")
                                .at(value.span, "the line is ignored")
                                .also(first.span, "the first one")
                                .report_to(self);
                            return None;
                        }
                        address.dev = self.interface(value, "dev");
                        address.interface = address.dev.as_ref().map(|n| n.text.clone());
                    }
                    "scope" => {
                        let scope = self.named_number(value, NameKind::Scope, 255);
                        address.kernel.scope = scope.map_or(0, |scope| scope as u8);
                    }
                    "label" => {
                        if value.len() > 15 {
                            self.too_long(value, "label", 15);
                            return None;
                        }
                        address.kernel.label = (!value.is_empty()).then(|| value.to_string());
                    }
                    "peer" => self.peer_address(address, value),
                    "preferred_lft" => {
                        address.kernel.preferred_lft = self.lifetime(value).unwrap_or(FOREVER);
                    }
                    "track_group" if valid_only_in.is_none() => {
                        address.track_group = Some(Name::new(&**value, value.span));
                    }
                    _ => {}
                }
            }
        }
        if let Some(context) = valid_only_in {
            Language::UnknownOption
                .error(format!("`{}` is an option of {context}", keyword.name))
                .at(word.span, "ignored")
                .report_to(self);
        }
        Some(())
    }

    /// `brd`. `None`: the address cannot be used.
    fn broadcast(&mut self, address: &mut Address, token: &Token) -> Option<()> {
        let network = address.network;
        let IpAddr::V4(own) = network.address else {
            Language::FamilyMismatch
                .error("an IPv6 address has no broadcast address")
                .at(token.span, "the line is ignored")
                .report_to(self);
            return None;
        };
        let host = u32::MAX.checked_shr(network.prefix.into()).unwrap_or(0);
        address.kernel.broadcast = match &**token {
            "+" | "-" if network.prefix > 30 => {
                Language::NoEffect
                    .warning(format!("a /{} has no broadcast address", network.prefix))
                    .at(token.span, "ignored")
                    .report_to(self);
                None
            }
            "+" => Some(Ipv4Addr::from_bits(own.to_bits() | host)),
            "-" => Some(Ipv4Addr::from_bits(own.to_bits() & !host)),
            written => {
                let Ok(ip) = written.parse() else {
                    self.bad_address(token, "brd");
                    return None;
                };
                Some(ip)
            }
        };
        Some(())
    }

    /// Parses `peer`. If the peer is invalid, the address is set without it.
    fn peer_address(&mut self, address: &mut Address, token: &Token) {
        let family = address.network.family();
        match parse_network(token) {
            Ok((peer, _)) if peer.family() == family => {
                address.kernel.peer = Some(peer.address);
                address.kernel.prefix_len = peer.prefix;
            }
            _ => Language::BadAddress
                .error(format!("`{}` is not an {family} address for `peer`", &**token))
                .naming(token.as_str())
                .at(token.span, "the address is set without a peer")
                .report_to(self),
        }
    }

    /// Parses a lifetime in seconds. The maximum is the kernel's value for "forever".
    fn lifetime(&mut self, token: &Token) -> Option<u32> {
        if &**token == "forever" {
            return Some(FOREVER);
        }
        let (seconds, _) = self.integer_token(token, "preferred_lft", 0, FOREVER.into())?;
        u32::try_from(seconds).ok()
    }
}

impl Slot for Vec<Address> {
    fn fill(&mut self, cx: &mut Context<'_>, block: &Item, keyword: &Keyword) -> Option<Span> {
        let is_static = keyword.value == Value::Block(BlockId::StaticAddresses);
        self.extend(block.items().iter().filter_map(|line| cx.address(line, is_static)));
        Some(block.keyword.span)
    }
}
