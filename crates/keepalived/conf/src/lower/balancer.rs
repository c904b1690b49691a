//! `SSL`, `virtual_server_group`, and `virtual_server`.

use std::fmt;
use std::net::{IpAddr, SocketAddr};

use findings::source::Span;
use netlink::ipvs::{Forwarding, Protocol, SCHEDULERS, SchedulerFlags};

use super::context::{Context, unsigned, value_of};
use super::literal;
use super::server::{Seen, ServerDefaults};
use super::slot::Slot;
use super::track::Kind;
use crate::checker::CheckSettings;
use crate::diagnostic::{Class, Diagnostic, IntoDiagnostic, Language};
use crate::keywords::{BlockId, Keyword};
use crate::model::balancer::{Host, PERSISTENCE_DEFAULT, RealServer, Service, SorryServer};
use crate::model::{Family, Model, Name, Origin, Ssl, VirtualServer};
use crate::tree::{Item, Token};

impl Context<'_> {
    /// An `SSL` block.
    pub(super) fn ssl(&mut self, block: &Item) -> Ssl {
        let mut ssl = Ssl::default();
        for (item, keyword) in self.lines_before_blocks(BlockId::Ssl, block) {
            if !self.fill(&mut ssl, item, keyword) {
                self.unhandled(keyword, item);
            }
        }
        ssl
    }

    /// Parses a port. Of a word such as `80,` the leading digits are used, as in Keepalived.
    pub(super) fn port(&mut self, token: &Token, min: i64) -> Option<u16> {
        let digits = literal::leading_digits(token);
        if digits.len() < token.len()
            && let Ok(port) = digits.parse::<u16>()
            && i64::from(port) >= min
        {
            Language::BadNumber
                .error(format!("`port` needs a number, not `{}`", &**token))
                .naming(token.as_str())
                .at(token.span, format!("{port} is used"))
                .suggest(token.span, digits)
                .report_to(self);
            return Some(port);
        }
        let (port, _) = self.integer_token(token, "port", min, 65_535)?;
        u16::try_from(port).ok()
    }

    pub(super) fn family_word(&mut self, word: &Token) -> Option<Family> {
        let known = [("inet", Family::V4), ("inet6", Family::V6)];
        self.one_of(word, "the family", &known, "the line is ignored")
    }

    pub(super) fn mark_number(&mut self, token: Option<&Token>, at: Span) -> Option<u32> {
        let Some(token) = token else {
            Language::MissingArgument
                .error("`fwmark` needs a number")
                .class(Class::Fatal)
                .at(Span { start: at.end, ..at }, "expected a number")
                .report_to(self);
            return None;
        };
        let (mark, _) = self.integer_token(token, "fwmark", 1, u32::MAX.into())?;
        u32::try_from(mark).ok()
    }

    /// Lowers a `virtual_server` block. Its content is read even if the block is unusable, so that all findings are
    /// reported.
    pub(super) fn virtual_server(
        &mut self,
        block: &Item,
        keyword: &Keyword,
        model: &Model,
    ) -> Option<VirtualServer> {
        let service = self.service(block, keyword);
        let has_service = service.is_some();
        let mut vs = VirtualServer::new(service.unwrap_or(Service::FwMark(0)), block.line_span);
        let global = &model.global;
        let alert = global.smtp_alert(("smtp_alert_checker", global.mail.alert_checker));
        if let Some((on, span)) = alert {
            vs.smtp_alert = on;
            vs.origins.set("smtp_alert", Origin::Inherited(span));
        }
        let mut defaults = ServerDefaults {
            server: RealServer {
                smtp_alert: alert.is_none_or(|(on, _)| on),
                ..RealServer::template()
            },
            checks: CheckSettings::new(global),
            ssl: model.ssl.as_ref(),
        };
        let (mut family, mut mask) = (None, None);
        let mut servers = Vec::with_capacity(block.items().len());
        for item in block.items() {
            let Some(keyword) = self.keyword(BlockId::VirtualServer, item) else { continue };
            if keyword.name == "persistence_granularity" {
                mask = item.args.first().filter(|word| word.contains('.')).map(|word| word.span);
            }
            if keyword.name == "real_server" {
                if self.argument(item, keyword).is_some() {
                    let above = vs.origins.of("lb_kind").span().map(|_| vs.forwarding);
                    servers.push((item, self.server_endpoint(&item.args), above));
                }
            } else if keyword.name == "ip_family" {
                let word = self.argument(item, keyword);
                family = word.and_then(|word| self.family_word(word)).or(family);
            } else if let Some(at) = self.store(&mut vs, item, keyword) {
                vs.origins.written(keyword.setting(), at);
            } else if !self.fill(&mut defaults.server, item, keyword)
                && !self.fill(&mut defaults.checks, item, keyword)
                && !self.scheduling(&mut vs, item, keyword)
                && !self.sorry_server(&mut vs, item, keyword)
            {
                self.unhandled(keyword, item);
            }
        }
        let usable = has_service && servers.iter().any(|(_, endpoint, _)| endpoint.is_some());
        if usable {
            let servers_family = family_of_servers(&vs, &servers, mask.is_some());
            self.resolve_service(&mut vs, family, servers_family);
            self.check_granularity(&mut vs, mask);
        } else if has_service {
            self.report_unused(&vs, "no real servers");
        }
        vs.delay_loop = defaults.checks.delay_loop;
        defaults.checks.script_timeout = vs.delay_loop;
        vs.virtualhost.clone_from(&defaults.checks.virtualhost);
        vs.alpha = defaults.checks.alpha;
        vs.real_servers.reserve_exact(servers.len());
        let mut seen = Seen::default();
        for (item, endpoint, above) in servers {
            defaults.server.forwarding = above.unwrap_or(vs.forwarding);
            let endpoint = endpoint.filter(|_| usable);
            let server = self.real_server(item, endpoint, &mut vs, &defaults, &mut seen);
            vs.real_servers.extend(server);
        }
        if !usable {
            return None;
        }
        if vs.real_servers.is_empty() {
            self.report_unused(&vs, "no usable real server");
            return None;
        }
        self.limit_quorum(&mut vs);
        Some(vs)
    }

    fn report_unused(&mut self, vs: &VirtualServer, has: &str) {
        let title = Title(&vs.service);
        // Only a warning: generated files contain such a service while it has no servers, and that must not block a
        // reload.
        Language::Incomplete
            .warning(format!("{title} has {has}"))
            .at(vs.span.0, "not used")
            .report_to(self);
    }

    fn service(&mut self, block: &Item, keyword: &Keyword) -> Option<Service> {
        let first = self.argument(block, keyword)?;
        match &**first {
            "fwmark" => self.mark_number(block.args.get(1), first.span).map(Service::FwMark),
            "group" => {
                let Some(name) = block.args.get(1) else {
                    self.missing(block, keyword);
                    return None;
                };
                let before = std::mem::take(&mut self.diagnostics);
                let found = self.find(Kind::Group, name);
                // Keepalived resolves groups at the end, and does not report a missing one.
                let reported = std::mem::replace(&mut self.diagnostics, before).into_vec();
                let later = self.names.is_defined_anywhere(Kind::Group, name);
                if found.is_none() && !later {
                    self.diagnostics.extend(reported.into_iter().map(Diagnostic::unreported));
                    return None;
                }
                Some(Service::Group(Name::new(&**name, name.span)))
            }
            _ => self.socket_address(&block.args).map(Service::Address),
        }
    }

    /// `IP [PORT]`; port 0 if it is not written.
    pub(super) fn socket_address(&mut self, words: &[Token]) -> Option<SocketAddr> {
        let token = words.first()?;
        let (ip, _) = self.ip_token(token, "the address", &[4, 6])?;
        self.socket_address_of(ip, words)
    }

    /// Parses the port that follows the address.
    pub(super) fn socket_address_of(&mut self, ip: IpAddr, words: &[Token]) -> Option<SocketAddr> {
        let port = match words.get(1) {
            None => 0,
            Some(token) => self.port(token, 0)?,
        };
        if let Some(extra) = words.get(2) {
            Language::ExtraWords
                .warning("an address and a port are enough")
                .at(extra.span, "ignored")
                .unreported()
                .report_to(self);
        }
        Some(SocketAddr::new(ip, port))
    }

    /// Handles the IPVS service keywords that do not map to a field.
    fn scheduling(&mut self, vs: &mut VirtualServer, item: &Item, keyword: &Keyword) -> bool {
        match keyword.name {
            "lb_algo" | "lvs_sched" => {
                let known = SCHEDULERS.map(|name| (name, name));
                if let Some((name, _)) = self.choice(item, keyword, &known, "wlc is used") {
                    vs.scheduler = name.into();
                }
            }
            "lb_kind" | "lvs_method" => {
                vs.forwarding = value_of(self.forwarding(item, keyword)).unwrap_or(vs.forwarding);
            }
            "protocol" => {
                let known =
                    [("TCP", Protocol::Tcp), ("UDP", Protocol::Udp), ("SCTP", Protocol::Sctp)];
                let read = self.choice_in_any_case(item, keyword, &known, "UDP is used");
                vs.protocol = value_of(read).unwrap_or(vs.protocol);
            }
            "hashed" | "sh-port" | "sh-fallback" | "mh-port" | "mh-fallback" => {
                self.scheduler_flag(vs, item, keyword);
            }
            "flag-1" => vs.scheduler_flags.insert(SchedulerFlags::FLAG_1),
            "flag-2" => vs.scheduler_flags.insert(SchedulerFlags::FLAG_2),
            "flag-3" => vs.scheduler_flags.insert(SchedulerFlags::FLAG_3),
            "persistence_granularity" => {
                vs.persistence_granularity = self.granularity(item, keyword);
                if vs.persistence_granularity.is_some() {
                    vs.persistence_timeout.get_or_insert(PERSISTENCE_DEFAULT);
                }
            }
            _ => return false,
        }
        // An invalid value has already been reported; do not also report it as missing.
        vs.origins.written(keyword.setting(), item.args.first().map(|word| word.span));
        true
    }

    /// Sets a scheduler-specific flag. The scheduler must be selected above it.
    fn scheduler_flag(&mut self, vs: &mut VirtualServer, item: &Item, keyword: &Keyword) {
        let chosen = &*vs.scheduler;
        let fits = match keyword.name {
            "hashed" => matches!(chosen, "sh" | "mh"),
            name => name.starts_with(&format!("{chosen}-")),
        };
        if !fits {
            let scheduler = if keyword.name.starts_with("mh") { "mh" } else { "sh" };
            Language::Conflict
                .warning(format!("`{}` belongs to the scheduler {scheduler}", keyword.name))
                .at(item.keyword.span, "ignored")
                .help(format!("it must come after `lb_algo {scheduler}`"))
                .report_to(self);
        } else if keyword.name.ends_with("fallback") {
            vs.scheduler_flags.insert(SchedulerFlags::FLAG_1);
        } else if keyword.name.ends_with("port") {
            vs.scheduler_flags.insert(SchedulerFlags::FLAG_2);
        }
    }

    fn granularity(&mut self, item: &Item, keyword: &Keyword) -> Option<u8> {
        let token = self.argument(item, keyword)?;
        let prefix = match token.parse::<std::net::Ipv4Addr>() {
            Ok(mask) => {
                let bits = u32::from(mask);
                let ones = bits.leading_ones();
                (bits.count_ones() == ones).then_some(ones)
            }
            Err(_) => {
                unsigned(token).filter(|n| (1..=128).contains(n)).and_then(|n| n.try_into().ok())
            }
        };
        let prefix = prefix.and_then(|p| u8::try_from(p).ok());
        if prefix.is_none() {
            Language::BadAddress
                .error(format!("`{}` is neither a mask nor a prefix length", &**token))
                .at(token.span, "ignored")
                .unreported()
                .report_to(self);
        }
        prefix
    }

    fn sorry_server(&mut self, vs: &mut VirtualServer, item: &Item, keyword: &Keyword) -> bool {
        match (keyword.name, &mut vs.sorry_server) {
            ("sorry_server", sorry) => {
                if self.argument(item, keyword).is_some()
                    && let Some(address) = self.socket_address(&item.args)
                {
                    // This discards the settings of a previous sorry server.
                    let above = vs.origins.of("lb_kind").span();
                    vs.origins.set(
                        "sorry_server_lvs_method",
                        above.map_or(Origin::Default, Origin::Inherited),
                    );
                    let forwarding = vs.forwarding;
                    *sorry = Some(Box::new(SorryServer { address, inhibit: false, forwarding }));
                }
            }
            ("sorry_server_inhibit", Some(sorry)) => sorry.inhibit = true,
            ("sorry_server_lvs_method", Some(sorry)) => {
                vs.origins.written(keyword.name, sorry.forwarding.fill(self, item, keyword));
            }
            (name @ ("sorry_server_inhibit" | "sorry_server_lvs_method"), None) => {
                Language::Conflict
                    .warning(format!("`{name}` has no `sorry_server` above it"))
                    .at(item.keyword.span, "ignored")
                    .report_to(self);
            }
            _ => return false,
        }
        true
    }

    // ── Rules across settings ─────────────────────────────────────────────────────────────────

    /// Applies the rules that span several settings of a virtual server. `family` is `ip_family`; `servers` is the
    /// family that its real servers imply.
    fn resolve_service(
        &mut self,
        vs: &mut VirtualServer,
        family: Option<Family>,
        servers: Option<Family>,
    ) {
        vs.family = self.family_of(vs, family, servers);
        self.check_protocol(vs);
        self.warn_of_default(vs, "lb_algo", "wlc");
        self.warn_of_default(vs, "lb_kind", "NAT");
        // Port 0 is every port, and that needs persistence.
        let every_port = matches!(&vs.service, Service::Address(address) if address.port() == 0);
        if every_port && vs.persistence_timeout.is_none() {
            let title = Title(&vs.service);
            Language::Conflict
                .warning(format!("{title} has no port, which requires persistence"))
                .at(vs.span.0, "persistence_timeout 360 is used")
                .report_to(self);
            vs.persistence_timeout = Some(PERSISTENCE_DEFAULT);
        }
        // A persistence engine has no effect without persistence.
        if vs.persistence_timeout.is_none() {
            vs.persistence_engine = None;
        }
        let marked = matches!(vs.service, Service::FwMark(_));
        if let Some(span) = vs.origins.of("ops").span()
            && vs.protocol != Protocol::Udp
            && !marked
        {
            Language::Conflict
                .warning("`ops` works with UDP only")
                .at(span, "dropped")
                .report_to(self);
            vs.one_packet = false;
        }
        if let Some(sorry) = &mut vs.sorry_server
            && vs.origins.of("sorry_server_lvs_method").is_default()
        {
            sorry.forwarding = vs.forwarding;
        }
    }

    /// Drops a `persistence_granularity` that is written as a mask (at `mask`) from an IPv6 service. As a prefix length
    /// it would send all clients of a provider to one server.
    fn check_granularity(&mut self, vs: &mut VirtualServer, mask: Option<Span>) {
        if let (Some(span), Family::V6) = (mask, vs.family)
            && vs.persistence_granularity.take().is_some()
        {
            Language::FamilyMismatch
                .warning(format!("{} is IPv6, and a mask is for IPv4", Title(&vs.service)))
                .at(span, "ignored")
                .help("use a prefix length, such as 64")
                .report_to(self);
        }
    }

    fn family_of(
        &mut self,
        vs: &VirtualServer,
        written: Option<Family>,
        servers: Option<Family>,
    ) -> Family {
        let own = match &vs.service {
            Service::Address(address) => Some(Family::of(&address.ip())),
            Service::Group(name) => self.names.family_of_group(name),
            Service::FwMark(_) => None,
        };
        if let (Some(own), Some(written)) = (own, written)
            && own != written
        {
            Language::FamilyMismatch
                .error(format!("`ip_family` is {written}, but the service is {own}"))
                .at(vs.span.0, format!("{own} is used"))
                .report_to(self);
        }
        own.or(written).or(servers).unwrap_or(Family::V4)
    }

    /// A firewall-mark service has no protocol; any other service should specify one.
    fn check_protocol(&mut self, vs: &mut VirtualServer) {
        let marked = matches!(vs.service, Service::FwMark(_));
        if let (true, Some(span)) = (marked, vs.origins.of("protocol").span()) {
            Language::NoEffect
                .warning("a firewall-mark service has no protocol")
                .at(span, "ignored")
                .report_to(self);
            vs.protocol = Protocol::Udp;
        } else if !marked && vs.origins.of("protocol").is_default() {
            let title = Title(&vs.service);
            Language::DefaultUsed
                .warning(format!("{title} does not specify its protocol"))
                .at(vs.span.0, "UDP is used")
                .help("add `protocol TCP`, `protocol UDP` or `protocol SCTP`")
                .report_to(self);
        }
    }

    fn warn_of_default(&mut self, vs: &VirtualServer, keyword: &str, default: &str) {
        if vs.origins.of(keyword).is_default() {
            Language::DefaultUsed
                .warning(format!("{} has no `{keyword}`", Title(&vs.service)))
                .at(vs.span.0, format!("`{keyword} {default}` is used"))
                .report_to(self);
        }
    }

    /// The quorum cannot be above the weight of all real servers, the hysteresis must be below it.
    fn limit_quorum(&mut self, vs: &mut VirtualServer) {
        // The number of servers behind a DNS name is not known yet.
        let named = vs.real_servers.iter().any(|server| server.address().is_none());
        let weights = vs.real_servers.iter().flat_map(|server| {
            server.other_weights().iter().copied().chain([server.weight.unwrap_or(1)])
        });
        let total = if named { u32::MAX } else { weights.fold(0, u32::saturating_add) };
        let title = Title(&vs.service);
        if vs.quorum > total {
            let reduced = total.max(1);
            let mut diagnostic = Language::Conflict.warning(format!(
                "the quorum of {title} is {}, but the total weight of its real servers is {total}",
                vs.quorum
            ));
            if let Some(span) = vs.origins.of("quorum").span() {
                diagnostic = diagnostic.at(span, format!("{reduced} is used"));
                vs.quorum = reduced;
            }
            diagnostic.report_to(self);
        }
        let (value, max) = (vs.hysteresis, vs.quorum.saturating_sub(1));
        if let (true, Some(span)) = (value > max, vs.origins.of("hysteresis").span()) {
            Language::OutOfRange
                .warning(format!("the hysteresis of {title} must be below its quorum"))
                .at(span, format!("{value} is not below {}; {max} is used", vs.quorum))
                .report_to(self);
            vs.hysteresis = max;
        }
    }
}

/// A `real_server` block, its host and port if they are valid, and the `lb_kind` above it.
type ServerBlock<'i> = (&'i Item, Option<(Host, u16)>, Option<Forwarding>);

/// The family of the first server that is not tunnelled. A tunnel may lead to either family, so tunnelled servers
/// decide only if all agree, and never for a group. `persistence_granularity` takes precedence over them if it fits
/// only one family; `mask`: it is written as a mask.
fn family_of_servers(
    vs: &VirtualServer,
    servers: &[ServerBlock<'_>],
    mask: bool,
) -> Option<Family> {
    let is_tunnel = |(block, _, above): &ServerBlock<'_>| {
        let own = block.items().iter().rfind(|it| &*it.keyword == "lvs_method");
        let inherited = matches!(above.unwrap_or(vs.forwarding), Forwarding::Tunnel(_));
        own.and_then(|it| it.args.first()).map_or(inherited, |word| &**word == "TUN")
    };
    let mut all =
        servers.iter().filter_map(|server| Some((server, server.1.as_ref()?.0.family()?)));
    if let Some((_, family)) = all.clone().find(|(server, _)| !is_tunnel(server)) {
        return Some(family);
    }
    match (&vs.service, vs.persistence_granularity) {
        (Service::Group(_), _) => return None,
        (_, Some(_)) if mask => return Some(Family::V4),
        (_, Some(33..)) => return Some(Family::V6),
        _ => {}
    }
    let (_, first) = all.next()?;
    all.all(|(_, family)| family == first).then_some(first)
}

/// The name of a service in findings.
#[derive(Clone, Copy)]
pub(super) struct Title<'a>(pub(super) &'a Service);

impl fmt::Display for Title<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Service::Address(address) => {
                write!(f, "`virtual_server {} {}`", address.ip(), address.port())
            }
            Service::FwMark(mark) => write!(f, "`virtual_server fwmark {mark}`"),
            Service::Group(name) => write!(f, "`virtual_server group {name}`"),
        }
    }
}
