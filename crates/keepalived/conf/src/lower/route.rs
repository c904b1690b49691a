//! Lowers route lines.

use std::net::IpAddr;

use findings::source::Span;
use netlink::{Encap, Metric, Metrics, NextHop, RouteKind, RouteMode, RouterPreference};

use super::context::{Context, NetworkError, Words, parse_network, unsigned};
use super::literal::{self, micros};
use super::names::NameKind;
use super::slot::Slot;
use crate::diagnostic::{IntoDiagnostic, Language};
use crate::keywords::{BlockId, Keyword, Value, block};
use crate::model::{Family, Name, Network, Route};
use crate::tree::{Item, Token};

/// The options of a next hop.
const HOP: [&str; 7] = ["via", "dev", "oif", "weight", "onlink", "encap", "realms"];

const U32: i64 = u32::MAX as i64;
const IGNORED: &str = "the line is ignored";

/// The unit and range of a metric.
enum Unit {
    /// A number with this maximum.
    UpTo(i64),
    /// A time, with this many kernel units per millisecond.
    Millisecond(u32),
}

/// Options that set a metric of the path.
const METRICS: [(&str, Metric, Unit); 14] = [
    ("mtu", Metric::Mtu, Unit::UpTo(U32)),
    ("hoplimit", Metric::HopLimit, Unit::UpTo(255)),
    ("advmss", Metric::AdvMss, Unit::UpTo(U32)),
    ("rtt", Metric::Rtt, Unit::Millisecond(8)),
    ("rttvar", Metric::RttVar, Unit::Millisecond(4)),
    ("rto_min", Metric::RtoMin, Unit::Millisecond(1)),
    ("reordering", Metric::Reordering, Unit::UpTo(U32)),
    ("window", Metric::Window, Unit::UpTo(U32)),
    ("cwnd", Metric::Cwnd, Unit::UpTo(U32)),
    ("ssthresh", Metric::SsThresh, Unit::UpTo(U32)),
    ("initcwnd", Metric::InitCwnd, Unit::UpTo(U32)),
    ("initrwnd", Metric::InitRwnd, Unit::UpTo(U32)),
    ("quickack", Metric::QuickAck, Unit::UpTo(1)),
    ("fastopen_no_cookie", Metric::FastOpenNoCookie, Unit::UpTo(1)),
];

/// A route while its line is being parsed.
struct Draft {
    route: Route,
    destination: Option<Network>,
    default: bool,
    family: Option<Family>,
    /// The next hop that is given without `nexthop`.
    main_hop: NextHop,
}

impl Context<'_> {
    /// Lowers one line. Any error drops it, because a partial route is worse than none.
    fn route(&mut self, item: &Item, is_static: bool) -> Option<Route> {
        let empty = netlink::Route::new(Network::everything(Family::V4), Vec::new());
        let mut draft = Draft {
            route: Route::new(empty, item.line_span),
            destination: None,
            default: false,
            family: None,
            main_hop: NextHop::default(),
        };
        let mut words = Words::of(item);
        let mut is_invalid = false;
        while let Some(word) = words.next() {
            is_invalid |= self.route_word(&mut draft, word, &mut words, is_static).is_none();
        }
        if is_invalid { None } else { self.finish_route(draft, item) }
    }

    fn finish_route(&mut self, draft: Draft, item: &Item) -> Option<Route> {
        let Draft { mut route, destination, default, family, main_hop } = draft;
        let gateways = [main_hop.gateway, route.prefsrc].into_iter();
        let mut hints = gateways.chain(route.hops.iter().map(|hop| hop.gateway)).flatten();
        let family = family
            .or(destination.or(route.source).map(|network| network.family()))
            .or_else(|| hints.next().map(|ip| Family::of(&ip)))
            .or((route.pref.is_some() || route.expires.is_some()).then_some(Family::V6))
            .unwrap_or(Family::V4);
        let Some(destination) = destination.or(default.then(|| Network::everything(family))) else {
            Language::BadSyntax
                .error("the route has no destination")
                .at(item.line_span, "ignored")
                .report_to(self);
            return None;
        };
        route.destination = destination;
        let mixed = [Some(destination.address), route.prefsrc, route.source.map(|n| n.address)]
            .into_iter()
            .flatten()
            .find(|ip| Family::of(ip) != family);
        if let Some(ip) = mixed {
            Language::FamilyMismatch
                .error(format!("{ip} has the wrong family for an {family} route"))
                .at(item.line_span, "ignored")
                .report_to(self);
            return None;
        }
        if family == Family::V4 && !self.is_valid_ipv4_route(&route) {
            return None;
        }
        // In a multipath route, each hop needs its own interface.
        for hop in &mut route.hops {
            hop.interface = hop.interface.take().or_else(|| main_hop.interface.clone());
        }
        let has_hop =
            main_hop.gateway.is_some() || main_hop.interface.is_some() || main_hop.encap.is_some();
        if route.hops.is_empty() && has_hop {
            route.hops.push(main_hop);
        }
        Some(route)
    }

    /// Whether Keepalived succeeds in installing this IPv4 route. A line that has never had an effect must not get one
    /// here: `192.0.2.9/24 via 192.0.2.1` would send all local traffic to the router.
    fn is_valid_ipv4_route(&mut self, route: &Route) -> bool {
        let (written, network) = (route.destination, route.destination.masked());
        let diagnostic = if route.source.is_some() {
            Language::BadSyntax
                .error("only an IPv6 route can have `from`")
                .help("for IPv4, use a rule to select a table by source address")
        } else if written != network {
            let host = written.address;
            Language::BadAddress
                .warning(format!(
                    "{written} is not a network address: the kernel rejects a route to it"
                ))
                .help(format!("write {network} for the network, or {host} for the host"))
                .unreported()
        } else {
            return true;
        };
        diagnostic.at(route.span, "ignored, as in Keepalived").report_to(self);
        false
    }

    /// Parses a gateway or source address. Keepalived drops the route if it has a mask, though it ignores masks
    /// elsewhere.
    fn route_address(&mut self, token: &Token, what: &str) -> Option<IpAddr> {
        let address = literal::address(token);
        if address.is_none() {
            self.bad_address(token, what);
        }
        address
    }

    /// `None`: the route cannot be used.
    fn route_word(
        &mut self,
        draft: &mut Draft,
        word: &Token,
        words: &mut Words<'_>,
        is_static: bool,
    ) -> Option<()> {
        let Some(keyword) = self.option(BlockId::RouteOptions, word) else {
            return self.route_destination(draft, word);
        };
        let route = &mut draft.route;
        if let Some((_, kind)) = RouteKind::ALL.iter().find(|(word, _)| *word == keyword.name) {
            route.kind = *kind;
            return Some(());
        }
        match keyword.name {
            "inet" => draft.family = Some(Family::V4),
            "inet6" => draft.family = Some(Family::V6),
            "no_track" => route.no_track = true,
            "add" => route.mode = RouteMode::Add,
            "prepend" => route.mode = RouteMode::Prepend,
            "append" => route.mode = RouteMode::Append,
            "nexthop" => {
                let hop = self.nexthop(words, route.span)?;
                route.hops.push(hop);
                self.skip_trailing(words);
            }
            "or" => {
                let mut hop = NextHop { weight: 1, ..NextHop::default() };
                self.hop_option(&mut hop, keyword, word, words)?;
                if route.hops.is_empty() {
                    let gateway = draft.main_hop.gateway.take();
                    route.hops.push(NextHop { gateway, weight: 1, ..NextHop::default() });
                }
                route.hops.push(hop);
            }
            "weight" => {
                self.option_value(words, keyword, word)?;
                self.unknown_option(word, BlockId::RouteOptions, "a route without nexthop");
                return None;
            }
            name if HOP.contains(&name) || name == "gw" => {
                self.hop_option(&mut draft.main_hop, keyword, word, words)?;
            }
            _ => return self.route_value(draft, keyword, word, words, is_static),
        }
        Some(())
    }

    fn route_value(
        &mut self,
        draft: &mut Draft,
        keyword: &Keyword,
        word: &Token,
        words: &mut Words<'_>,
        is_static: bool,
    ) -> Option<()> {
        let route = &mut draft.route;
        let name = keyword.name;
        if let Some((_, metric, unit)) = METRICS.iter().find(|(known, ..)| *known == name) {
            let (value, lock) = self.lockable(words, keyword, word)?;
            let value = match unit {
                Unit::UpTo(max) => self.integer_token(value, name, 0, *max)?.0 as u32,
                Unit::Millisecond(count) => self.millis(value, name, *count)?,
            };
            set_metric(&mut route.metrics, *metric, value, lock);
            return Some(());
        }
        if name == "congctl" {
            let (value, lock) = self.lockable(words, keyword, word)?;
            route.metrics.congestion_control = Some(value.to_string());
            if lock {
                route.metrics.locked.insert(Metric::CongestionControl);
            }
            return Some(());
        }
        let value = self.option_value(words, keyword, word)?;
        let byte = |number: u32| number as u8;
        match name {
            "src" => route.prefsrc = Some(self.route_address(value, name)?),
            "to" | "as" => {
                let token = if &**value == "to" { words.next().unwrap_or(value) } else { value };
                return self.route_destination(draft, token);
            }
            "from" => route.source = Some(self.route_network(value)?),
            "tos" | "dsfield" => {
                route.tos = byte(self.named_number(value, NameKind::TypeOfService, 255)?);
            }
            "table" => route.table = self.named_number(value, NameKind::Table, u32::MAX)?,
            "protocol" => {
                route.protocol = byte(self.named_number(value, NameKind::Protocol, 255)?);
            }
            "scope" => {
                route.scope = Some(byte(self.named_number(value, NameKind::Scope, 255)?));
            }
            "metric" | "priority" | "preference" => {
                route.metric = Some(self.integer_token(value, name, 0, U32)?.0 as u32);
            }
            "expires" => route.expires = Some(self.integer_token(value, name, 0, U32)?.0 as u32),
            "pref" => {
                let known = [
                    ("low", RouterPreference::Low),
                    ("medium", RouterPreference::Medium),
                    ("high", RouterPreference::High),
                ];
                route.pref = Some(self.one_of(value, name, &known, IGNORED)?);
            }
            "ttl-propagate" => {
                let known = [("enabled", true), ("disabled", false)];
                route.ttl_propagate = Some(self.one_of(value, name, &known, IGNORED)?);
            }
            "features" => {
                let features = self.one_of(value, name, &[("ecn", 1)], IGNORED)?;
                set_metric(&mut route.metrics, Metric::Features, features, false);
            }
            "track_group" if is_static => {
                route.track_group = Some(Name::new(&**value, value.span));
            }
            "track_group" => {
                self.only_static(word);
                return None;
            }
            _ => route.vrf = Some(self.interface(value, name)?.text),
        }
        Some(())
    }

    /// `[lock] VALUE`; `lock` has no meaning for options whose row does not have it.
    fn lockable<'i>(
        &mut self,
        words: &mut Words<'i>,
        keyword: &Keyword,
        word: &Token,
    ) -> Option<(&'i Token, bool)> {
        let lock = words.take("lock").is_some() && keyword.grammar().starts_with("[lock]");
        Some((self.option_value(words, keyword, word)?, lock))
    }

    /// Reports `track_group` in a line of a virtual router.
    pub(super) fn only_static(&mut self, word: &Token) {
        Language::UnknownOption
            .error(format!("`{}` is valid only in static blocks", &**word))
            .at(word.span, "ignored")
            .report_to(self);
    }

    fn route_destination(&mut self, draft: &mut Draft, word: &Token) -> Option<()> {
        // `default 0.0.0.0/0` is redundant, but valid.
        let is_everything = parse_network(word).is_ok_and(|(network, _)| network.prefix == 0);
        if draft.destination.is_some() || draft.default && !is_everything {
            self.unknown_option(word, BlockId::RouteOptions, "a route");
            return None;
        }
        match &**word {
            "default" | "any" | "all" => draft.default = true,
            "default6" => (draft.default, draft.family) = (true, Some(Family::V6)),
            _ => draft.destination = Some(self.route_network(word)?),
        }
        Some(())
    }

    /// Parses a network. Without a prefix length it is a host.
    fn route_network(&mut self, token: &Token) -> Option<Network> {
        match parse_network(token) {
            Ok((network, _)) => Some(network),
            Err(NetworkError::Prefix { .. }) => self.network(token, "the route").map(|(n, _)| n),
            Err(NetworkError::Address) => {
                Language::BadAddress
                    .error(format!("`{}` is not a route destination", &**token))
                    .naming(token.as_str())
                    .at(token.span, "expected IP[/PREFIX] or default")
                    .help("the line is ignored")
                    .report_to(self);
                None
            }
        }
    }

    /// A time with `ms` or `s`, in units of 1/`scale` ms. A bare number is in the kernel's unit already, as with
    /// `ip route`.
    fn millis(&mut self, token: &Token, what: &str, scale: u32) -> Option<u32> {
        const UNITS: [(&str, u64); 6] =
            [("msecs", 1), ("msec", 1), ("ms", 1), ("secs", 1000), ("sec", 1000), ("s", 1000)];
        let text = token.to_ascii_lowercase();
        let scale = u64::from(scale);
        let with_unit =
            |(unit, millis): (&str, u64)| Some((text.strip_suffix(unit)?, millis * scale));
        let (digits, factor) = UNITS.into_iter().find_map(with_unit).unwrap_or((&text, 1));
        let Some(number) = micros(digits) else {
            self.bad_number(token, what);
            return None;
        };
        let value = number.micros.saturating_mul(factor) / 1_000_000;
        let (min, max) = (200 * scale, 120_000 * scale);
        let used = value.clamp(min, max);
        if used != value {
            let means = if value < min { "less than 200ms" } else { "more than 120s" };
            Language::OutOfRange
                .warning(format!("`{what} {}` is {means}", &**token))
                .at(token.span, format!("{} ms is used", used / scale))
                .help("a number without a unit is in kernel units: add `ms` or `s`")
                .report_to(self);
        }
        u32::try_from(used).ok()
    }

    /// `[SOURCE/]DESTINATION`, the source in the upper half.
    pub(super) fn realms(&mut self, token: &Token) -> Option<u32> {
        let one = |cx: &mut Self, text: &str| {
            let part = Token { text: text.into(), span: token.span, quoted: false };
            cx.named_number(&part, NameKind::Realm, 0xffff)
        };
        match token.split_once('/') {
            Some((source, destination)) => {
                Some((one(self, source)? << 16) | one(self, destination)?)
            }
            None => one(self, token),
        }
    }

    fn nexthop(&mut self, words: &mut Words<'_>, line: Span) -> Option<NextHop> {
        let mut hop = NextHop { weight: 1, ..NextHop::default() };
        let mut is_invalid = false;
        while let Some(word) = words.peek().filter(|word| HOP.contains(&&***word)) {
            words.next();
            let keyword = self.option(BlockId::RouteOptions, word)?;
            is_invalid |= self.hop_option(&mut hop, keyword, word, words).is_none();
        }
        if hop.gateway.is_none() && hop.interface.is_none() && !is_invalid {
            Language::BadSyntax
                .error("a nexthop needs `via` or `dev`")
                .at(line, "ignored")
                .report_to(self);
            return None;
        }
        (!is_invalid).then_some(hop)
    }

    /// As in Keepalived, only further hops may follow a hop.
    fn skip_trailing(&mut self, words: &mut Words<'_>) {
        let Some(word) = words.peek().filter(|it| it.as_str() != "nexthop") else { return };
        words.for_each(drop);
        Language::ExtraWords
            .warning("route options after a `nexthop` are ignored")
            .at(word.span, "the rest of the line is ignored, as in Keepalived")
            .help("remove them, or write them before the first `nexthop`")
            .unreported()
            .report_to(self);
    }

    /// Parses an option of the route's only hop, or of a `nexthop`.
    fn hop_option(
        &mut self,
        hop: &mut NextHop,
        keyword: &Keyword,
        word: &Token,
        words: &mut Words<'_>,
    ) -> Option<()> {
        match keyword.name {
            "onlink" => hop.onlink = true,
            "encap" => hop.encap = Some(self.encap(words, word)?),
            "via" | "gw" | "or" => {
                // The address implies the family.
                let _ = words.take("inet6").or_else(|| words.take("inet"));
                let value = self.option_value(words, keyword, word)?;
                hop.gateway = Some(self.route_address(value, keyword.name)?);
            }
            "dev" | "oif" => {
                let value = self.option_value(words, keyword, word)?;
                hop.interface = Some(self.interface(value, keyword.name)?.text);
            }
            "weight" => {
                let value = self.option_value(words, keyword, word)?;
                hop.weight = self.integer_token(value, "weight", 1, 256)?.0 as u16;
            }
            _ => {
                let value = self.option_value(words, keyword, word)?;
                hop.realms = Some(self.realms(value)?);
            }
        }
        Some(())
    }

    fn encap(&mut self, words: &mut Words<'_>, word: &Token) -> Option<Encap> {
        let Some(kind) = words.next() else {
            Language::MissingArgument
                .error("`encap` needs a type")
                .at(word.span, "ip, ip6, mpls or ila")
                .report_to(self);
            return None;
        };
        match &**kind {
            "ip" => self.ip_encap(words, Family::V4),
            "ip6" => self.ip_encap(words, Family::V6),
            "mpls" => self.mpls(words),
            "ila" => Some(Encap::Ila { locator: self.locator(words.next()?)? }),
            _ => {
                let known = ["ip", "ip6", "mpls", "ila"];
                self.unknown_word(kind, "encap", &known, "the line is ignored");
                None
            }
        }
    }

    fn locator(&mut self, token: &Token) -> Option<u64> {
        let groups: Vec<&str> = token.split(':').collect();
        let value = groups.iter().try_fold(0u64, |acc, group| {
            u16::from_str_radix(group, 16).ok().map(|g| (acc << 16) | u64::from(g))
        });
        if groups.len() != 4 || value.is_none() {
            Language::BadSyntax
                .error(format!("`{}` is not an ILA locator", &**token))
                .at(token.span, "four groups of hexadecimal digits")
                .report_to(self);
            return None;
        }
        value
    }

    fn mpls(&mut self, words: &mut Words<'_>) -> Option<Encap> {
        let token = words.next()?;
        let mut labels = Vec::new();
        for label in token.split('/') {
            match unsigned(label).and_then(|n| u32::try_from(n).ok()).filter(|n| *n < 1 << 20) {
                Some(label) => labels.push(label),
                None => {
                    Language::BadSyntax
                        .error(format!("`{label}` is not an MPLS label"))
                        .at(token.span, "20 bits")
                        .report_to(self);
                    return None;
                }
            }
        }
        let ttl = match words.take("ttl") {
            Some(_) => {
                let (ttl, _) = self.integer_token(words.next()?, "ttl", 0, 255)?;
                u8::try_from(ttl).ok()
            }
            None => None,
        };
        Some(Encap::Mpls { labels, ttl })
    }

    fn ip_encap(&mut self, words: &mut Words<'_>, family: Family) -> Option<Encap> {
        let (mut id, mut destination, mut source) = (None, None, None);
        let (mut tos, mut ttl, mut flags) = (None, None, None);
        let families = &[family.number()];
        let options = block(BlockId::EncapOptions);
        while let Some(word) = words.peek().filter(|word| options.find(word).is_some()) {
            words.next();
            let keyword = self.option(BlockId::EncapOptions, word)?;
            let value = self.option_value(words, keyword, word)?;
            let name = keyword.name;
            match name {
                "dst" => destination = Some(self.ip_token(value, name, families)?.0),
                "src" => source = Some(self.ip_token(value, name, families)?.0),
                "id" => id = Some(self.integer_token(value, name, 0, i64::MAX)?.0.unsigned_abs()),
                "flags" => flags = Some(self.integer_token(value, name, 0, 65_535)?.0 as u16),
                "tos" | "tc" => tos = Some(self.integer_token(value, name, 0, 255)?.0 as u8),
                _ => ttl = Some(self.integer_token(value, name, 0, 255)?.0 as u8),
            }
        }
        Some(Encap::Ip { family, id, destination, source, tos, ttl, flags })
    }
}

fn set_metric(metrics: &mut Metrics, metric: Metric, value: u32, lock: bool) {
    metrics.values.insert(metric, value);
    if lock {
        metrics.locked.insert(metric);
    }
}

impl Slot for Vec<Route> {
    fn fill(&mut self, cx: &mut Context<'_>, block: &Item, keyword: &Keyword) -> Option<Span> {
        let is_static = keyword.value == Value::Block(BlockId::StaticRoutes);
        self.extend(block.items().iter().filter_map(|line| cx.route(line, is_static)));
        Some(block.keyword.span)
    }
}
