//! Checks virtual servers for settings that miss failures or report false ones.

use std::collections::hash_map::Entry;
use std::net::SocketAddr;

use findings::source::Span;
use netlink::ipvs::Protocol;
use rustc_hash::FxHashMap;

use super::{Environment, Interface, Subject};
use crate::diagnostic::{Addresses, Balancing, Diagnostic, Diagnostics, IntoDiagnostic};
use crate::model::balancer::{RealServer, Service};
use crate::model::checker::{Checker, CheckerKind};
use crate::model::{Family, Name, VirtualServer};

pub(super) fn check(subject: &Subject<'_>, found: &mut Diagnostics) {
    let mut unverified = AffectedServers::default();
    let mut unchecked = AffectedServers::default();
    for vs in &subject.model.virtual_servers {
        for server in &vs.real_servers {
            thresholds(server, found);
            if server.checkers.is_empty() {
                unchecked.add(server.span.0);
            }
            for checker in &server.checkers {
                expressions(checker, server, subject.environment, found);
                if matches!(&checker.kind, CheckerKind::Http(http) if http.tls.as_ref().is_some_and(|tls| !tls.verify))
                {
                    unverified.add(server.span.0);
                }
            }
        }
        wrong_transport(vs, found);
    }
    duplicate_services(&subject.model.virtual_servers, found);
    missing_interfaces(subject, found);
    let has_ca = subject.model.ssl.as_ref().is_some_and(|ssl| ssl.ca.is_some());
    unverified.report(found, |servers| {
        let advice = Balancing::Unverified
            .advice(format!("SSL_GET checks of {servers} accept any certificate"));
        if has_ca {
            advice
                .help("`ca` in the `SSL` block does not enable verification by itself, as in Keepalived")
                .help("to verify with it, add `verify` to the `SSL` block")
        } else {
            advice.help("to verify, add `verify` to SSL_GET or to the `SSL` block, and a `ca FILE`")
        }
    });
    unchecked.report(found, |servers| {
        Balancing::Unchecked
            .advice(format!("no health check for {servers}"))
            .help("add a check, at least `TCP_CHECK { }`; without one a dead server keeps getting traffic")
    });
}

/// Reports each missing `bind_if` interface at the first server that names it.
fn missing_interfaces(subject: &Subject<'_>, found: &mut Diagnostics) {
    let mut seen = Vec::new();
    for server in subject.model.virtual_servers.iter().flat_map(|vs| &vs.real_servers) {
        for name in server.checkers.iter().flat_map(|check| check.kind.interfaces()) {
            if seen.contains(&name) {
                continue;
            }
            seen.push(name);
            if subject.environment.interface(name) == Interface::Missing
                && !subject.model.own_devices().any(|own| own == name)
            {
                Addresses::NoInterface
                    .warning(format!("there is no interface {name} for `bind_if`"))
                    .at(server.span.0, "its check fails until the interface exists")
                    .help(
                        "Keepalived ignores `bind_if` in PING_CHECK and UDP_CHECK; Standfast applies it",
                    )
                    .report_to(found);
            }
        }
    }
}

/// Collects servers with the same finding, which is reported once, at the first of them.
#[derive(Default)]
struct AffectedServers {
    first: Option<Span>,
    count: usize,
    last: Option<Span>,
}

impl AffectedServers {
    fn add(&mut self, span: Span) {
        if self.last.replace(span) != Some(span) {
            self.first.get_or_insert(span);
            self.count += 1;
        }
    }

    fn report(self, found: &mut Diagnostics, finding: impl FnOnce(&str) -> Diagnostic) {
        let Some(span) = self.first else { return };
        let (servers, label) = match self.count {
            1 => ("a real server".to_owned(), ""),
            n => (format!("{n} real servers"), "the first of them"),
        };
        finding(&servers).at(span, label).report_to(found);
    }
}

fn thresholds(server: &RealServer, found: &mut Diagnostics) {
    let (lower, upper) = (server.lower_threshold, server.upper_threshold);
    if lower > upper {
        let above = match upper {
            0 => "has no uthreshold above it".to_owned(),
            upper => format!("is above its uthreshold, {upper}"),
        };
        Balancing::Thresholds
            .warning(format!("the lthreshold of {}, {lower}, {above}", server.host))
            .at(server.span.0, "never added to the service")
            .help("the kernel rejects such a server; remove lthreshold, or raise uthreshold")
            .report_to(found);
    }
}

fn expressions(
    checker: &Checker,
    server: &RealServer,
    environment: &dyn Environment,
    found: &mut Diagnostics,
) {
    let CheckerKind::Http(http) = &checker.kind else { return };
    for pattern in http.pages.iter().filter_map(|page| page.regex.as_deref()) {
        let Some(problem) = environment.regex(pattern) else { continue };
        Balancing::Expression
            .error(format!("the expression `{}` cannot be used: {problem}", pattern.text))
            .at(server.span.0, "a check of this server cannot run")
            .report_to(found);
    }
}

/// Reports a UDP service whose checks all use TCP: usually `protocol` was forgotten.
fn wrong_transport(vs: &VirtualServer, found: &mut Diagnostics) {
    if vs.protocol != Protocol::Udp || matches!(vs.service, Service::FwMark(_)) {
        return;
    }
    let mut checkers = vs.real_servers.iter().flat_map(|server| &server.checkers).peekable();
    let by_tcp = |checker: &Checker| {
        matches!(checker.kind, CheckerKind::Tcp(_) | CheckerKind::Http(_) | CheckerKind::Smtp(_))
    };
    if checkers.peek().is_some() && checkers.all(by_tcp) {
        Balancing::Transport
            .warning("this service balances UDP, and all its checks use TCP")
            .at(vs.span.0, "TCP connections to it are refused")
            .help("if it serves TCP, add `protocol TCP`")
            .report_to(found);
    }
}

fn duplicate_services(servers: &[VirtualServer], found: &mut Diagnostics) {
    #[derive(PartialEq, Eq, Hash)]
    enum Key<'a> {
        Address(SocketAddr, Protocol),
        FwMark(u32, Family),
        Group(&'a Name, Protocol),
    }
    let mut first: FxHashMap<Key<'_>, Span> = FxHashMap::default();
    for vs in servers {
        let protocol = vs.protocol;
        let key = match &vs.service {
            Service::Address(address) => Key::Address(*address, protocol),
            Service::FwMark(mark) => Key::FwMark(*mark, vs.family),
            Service::Group(name) => Key::Group(name, protocol),
        };
        match first.entry(key) {
            Entry::Vacant(vacant) => {
                vacant.insert(vs.span.0);
            }
            Entry::Occupied(other) => Balancing::DuplicateService
                .warning("duplicate virtual server")
                .at(vs.span.0, "")
                .also(*other.get(), "here")
                .help("put all real servers into one block")
                .report_to(found),
        }
    }
}
