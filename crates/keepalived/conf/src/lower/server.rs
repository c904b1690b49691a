//! `real_server`.

use std::collections::hash_map::Entry;
use std::net::IpAddr;

use findings::source::Span;
use netlink::ipvs::Forwarding;
use probe::Target;
use rustc_hash::{FxHashMap, FxHashSet};

use super::balancer::Title;
use super::context::{Context, value_of};
use super::literal;
use crate::checker::CheckSettings;
use crate::diagnostic::{IntoDiagnostic, Language};
use crate::keywords::{BlockId, Keyword, Value};
use crate::model::balancer::{Host, RealServer, Service};
use crate::model::checker::Checker;
use crate::model::{NotCompared, Ssl, VirtualServer};
use crate::tree::{Item, Token};

/// The settings that the real servers of a virtual server, and their checks, inherit.
pub(super) struct ServerDefaults<'a> {
    pub(super) server: RealServer,
    pub(super) checks: CheckSettings,
    pub(super) ssl: Option<&'a Ssl>,
}

/// The real servers of a virtual server that have been read so far.
#[derive(Default)]
pub(super) struct Seen {
    /// By configured port.
    written: FxHashSet<(Host, u16)>,
    /// The index in [`VirtualServer::real_servers`], by effective port.
    indices: FxHashMap<(Host, u16), usize>,
}

/// How much of a `real_server` block is used.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Use {
    Whole,
    /// The block repeats the server at this index with another port, which only NAT distinguishes. That server gets its
    /// checks.
    ChecksFor(usize),
    Nothing,
}

impl Context<'_> {
    /// Lowers a `real_server` block. `endpoint`: its host and port, if valid; `seen`: the servers above it.
    pub(super) fn real_server(
        &mut self,
        block: &Item,
        endpoint: Option<(Host, u16)>,
        vs: &mut VirtualServer,
        defaults: &ServerDefaults<'_>,
        seen: &mut Seen,
    ) -> Option<RealServer> {
        let mut server = defaults.server.clone();
        server.span = NotCompared(block.line_span);
        let mut settings = defaults.checks.clone();
        let mut checks = Vec::new();
        for (item, keyword) in self.lines_before_blocks(BlockId::RealServer, block) {
            if let Value::Block(BlockId::Check(check)) = keyword.value {
                checks.push((item, check));
            } else if keyword.name == "weight" {
                server.weight = self.server_weight(item, keyword).or(server.weight);
            } else if !self.fill(&mut server, item, keyword)
                && !self.fill(&mut settings, item, keyword)
            {
                self.unhandled(keyword, item);
            }
        }
        server.alpha = settings.alpha;
        server.virtualhost.clone_from(&settings.virtualhost);
        let (used, written) = match endpoint {
            None => (Use::Nothing, 0),
            Some((host, port)) => {
                (server.host, server.port) = (host, port);
                (self.resolve_server(&mut server, vs, seen), port)
            }
        };
        // Checks use the configured port, even if clients use another.
        let check_port = if written == server.port { 0 } else { written };
        if check_port != 0 {
            server.other_ports.get_or_insert_default().written = [check_port].into();
        }
        let mut checkers = Vec::with_capacity(checks.len());
        for (item, check) in checks {
            let read = self.checker(item, check, &settings, check_port, defaults.ssl);
            let Some((mut checker, timeout)) = read else { continue };
            if self.lacks_interface(checker.kind.targets(), &server.host, item.line_span) {
                continue;
            }
            self.bind_family(checker.kind.targets(), &server.host, item.line_span);
            if let (true, Some(timeout)) = (used != Use::Nothing, timeout) {
                self.check_timeout(&checker, timeout, &server.host);
            }
            checkers.push(checker);
        }
        if let Use::ChecksFor(first) = used {
            let first = &mut vs.real_servers[first];
            let others = first.other_ports.get_or_insert_default();
            others.written = [&*others.written, server.written_ports()].concat().into();
            others.weights = [&*others.weights, &[server.weight.unwrap_or(1)]].concat().into();
            let block = others.weights.len();
            let joined = checkers.drain(..).map(|it| Checker { block, ..it });
            first.checkers = first.checkers.iter().cloned().chain(joined).collect();
        }
        server.checkers = checkers.into();
        (used == Use::Whole).then_some(server)
    }

    /// Whether a check targets a link-local address without an interface. It could only fail, and Keepalived drops it.
    fn lacks_interface(&mut self, targets: &[Target], host: &Host, at: Span) -> bool {
        let is_on_link = |to| matches!(to, IpAddr::V6(ip) if ip.is_unicast_link_local());
        let unbound = targets.iter().filter(|target| target.interface.is_none());
        let Some(to) = unbound.filter_map(|it| destination(it, host)).find(|to| is_on_link(*to))
        else {
            return false;
        };
        Language::Incomplete
            .error(format!("a check of the link-local address {to} needs `bind_if`"))
            .at(at, "this checker is not used")
            .report_to(self);
        true
    }

    /// Reports a `bindto` address whose family differs from that of the check's target.
    fn bind_family(&mut self, targets: &[Target], host: &Host, at: Span) {
        for target in targets {
            let Some(to) = destination(target, host) else { continue };
            if let Some(source) = target.bind_address.filter(|it| it.is_ipv4() != to.is_ipv4()) {
                Language::FamilyMismatch
                    .error(format!("`bindto {source}` and {to} have different address families"))
                    .at(at, "this check runs without it")
                    .report_to(self);
            }
        }
    }

    /// `IP [PORT]` or `NAME [PORT]`.
    pub(super) fn server_endpoint(&mut self, words: &[Token]) -> Option<(Host, u16)> {
        let first = words.first()?;
        if let Some(ip) = literal::address(first) {
            return self.socket_address_of(ip, words).map(|a| (Host::Address(a.ip()), a.port()));
        }
        if !is_host_name(first) {
            let (ip, _) = self.ip_token(first, "the address", &[4, 6])?;
            return self.socket_address_of(ip, words).map(|a| (Host::Address(a.ip()), a.port()));
        }
        let port = match words.get(1) {
            None => 0,
            Some(token) => self.port(token, 0)?,
        };
        Some((Host::Name(first.trim_end_matches('.').to_ascii_lowercase().into()), port))
    }

    /// Parses a weight. As in Keepalived, a word that is not a number yields its leading digits, not the default: `abc`
    /// is 0.
    fn server_weight(&mut self, item: &Item, keyword: &Keyword) -> Option<u32> {
        let read = value_of(self.number(item, keyword));
        let word = item.args.first().filter(|word| read.is_none() && !word.starts_with('-'));
        let Some(word) = word else { return read };
        match literal::leading_digits(word) {
            "" => Some(0),
            digits if digits.len() == word.len() => None,
            digits => digits.parse().ok(),
        }
    }

    // ── Rules across settings ─────────────────────────────────────────────────────────────────

    /// Applies the rules that span a real server and its virtual server.
    fn resolve_server(
        &mut self,
        server: &mut RealServer,
        vs: &VirtualServer,
        seen: &mut Seen,
    ) -> Use {
        let title = Title(&vs.service);
        let tunnel = matches!(server.forwarding, Forwarding::Tunnel(_));
        if let Some(family) = server.host.family()
            && family != vs.family
            && !tunnel
        {
            Language::FamilyMismatch
                .error(format!(
                    "the real server {} is {family}, but {title} is {}",
                    server.host, vs.family
                ))
                .at(server.span.0, "not used")
                .help("only a tunnel can change the family")
                .report_to(self);
            return Use::Nothing;
        }
        let is_new = seen.written.insert((server.host.clone(), server.port));
        server.port = self.server_port(server, &vs.service);
        let first = match seen.indices.entry((server.host.clone(), server.port)) {
            Entry::Vacant(endpoint) => {
                endpoint.insert(vs.real_servers.len());
                return Use::Whole;
            }
            Entry::Occupied(first) => *first.get(),
        };
        Language::DuplicateEntry
            .warning(format!("{title} has the real server {} {} twice", server.host, server.port))
            .at(
                server.span.0,
                if is_new { "used only for its checks and the quorum" } else { "not used" },
            )
            .also(vs.real_servers[first].span.0, "this one is used")
            .report_to(self);
        if is_new { Use::ChecksFor(first) } else { Use::Nothing }
    }

    /// Only NAT can change the port.
    fn server_port(&mut self, server: &RealServer, service: &Service) -> u16 {
        let nat = server.forwarding == Forwarding::Nat;
        let port = match service {
            Service::Address(service) => service.port(),
            Service::FwMark(_) if !nat => 0,
            Service::FwMark(_) | Service::Group(_) => return server.port,
        };
        // A name that starts with an underscore gets its port from SRV records.
        let srv = matches!(&server.host, Host::Name(name) if name.starts_with('_'));
        if server.port == port || server.port == 0 {
            return if srv && nat { 0 } else { port };
        }
        if nat {
            return server.port;
        }
        Language::Conflict
            .warning(format!(
                "the port of {} {} differs from that of {}",
                server.host,
                server.port,
                Title(service)
            ))
            .at(server.span.0, format!("{port} is used"))
            .help(format!("only NAT can change the port; checks still go to port {}", server.port))
            .report_to(self);
        port
    }
}

/// The address that a check of this server connects to, unless it depends on a DNS name.
fn destination(target: &Target, host: &Host) -> Option<IpAddr> {
    match (target.to.ip(), host) {
        (to, _) if !to.is_unspecified() => Some(to),
        (_, Host::Address(server)) => Some(*server),
        (_, Host::Name(_)) => None,
    }
}

/// Whether a word is a DNS name rather than a mistyped address. Follows RFC 1123 §2.1, but allows underscores at the
/// start of SRV labels (RFC 2782), and inside labels, as in Docker's names.
fn is_host_name(word: &str) -> bool {
    let name = word.strip_suffix('.').unwrap_or(word);
    let label = |label: &str| {
        let plain = label.strip_prefix('_').unwrap_or(label);
        !plain.is_empty()
            && label.len() <= 63
            && !plain.starts_with('-')
            && !plain.ends_with('-')
            && plain.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-' || b == b'_')
    };
    let numbers = name.split('.').filter(|label| label.parse::<u32>().is_ok()).count();
    name.len() <= 253
        && name.split('.').all(label)
        && name.split('.').next_back().is_some_and(|top| top.bytes().any(|b| b.is_ascii_alphabetic()))
        // 192.0.2.l, 192.0.2.10-20
        && numbers < 3
}
