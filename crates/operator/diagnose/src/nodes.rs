//! Compares haproxy.cfg across redundant nodes, so that clients get the same service after a failover.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use findings::source::{Shift, SourceMap, Span};
use haproxy_cfg::model::bind::{Bind, PemFile, ServerTls};
use haproxy_cfg::model::proxy::{Kind, Mode};
use haproxy_cfg::model::server::{Address, Host, Server};
use haproxy_cfg::model::{Config, Proxy as Section};
use keepalived_conf::model::Model;

use crate::codes::{Finding, Group};
use crate::node::{Proxy, Report, endpoints};

/// Compares each node with the first. `failover` has the available models of their keepalived.conf: an address that is
/// not a virtual IP may exist on one node only.
#[must_use]
pub fn compare(proxies: &[Proxy<'_>], failover: &[&Model]) -> Report {
    let mut sources = SourceMap::new();
    let sides: Vec<Side<'_>> = proxies
        .iter()
        .map(|it| Side { config: it.config, shift: sources.append(it.sources) })
        .collect();
    let virtual_ips: Vec<IpAddr> = failover
        .iter()
        .flat_map(|model| model.virtual_addresses())
        .map(keepalived_conf::model::Address::ip)
        .collect();
    let mut found = Vec::new();
    if let Some((one, others)) = sides.split_first() {
        for other in others {
            let pair = Pair { one, other, virtual_ips: &virtual_ips };
            pair.listeners(&mut found);
            pair.sections(&mut found);
            found.extend(crate::rules::compare([one, other].map(|it| (it.config, it.shift))));
            pair.limits(&mut found);
        }
    }
    Report { sources, findings: found }
}

struct Side<'a> {
    config: &'a Config,
    shift: Shift,
}

struct Pair<'a> {
    one: &'a Side<'a>,
    other: &'a Side<'a>,
    virtual_ips: &'a [IpAddr],
}

impl<'a> Side<'a> {
    fn enabled(&self) -> impl Iterator<Item = &'a Section> {
        self.config.proxies.iter().map(|it| &**it).filter(|it| !it.disabled)
    }

    /// The listeners for the clients of the group, by address and port.
    fn shared(&self, virtual_ips: &[IpAddr]) -> BTreeMap<SocketAddr, &'a Bind> {
        let binds = self.enabled().flat_map(|it| &it.binds);
        let all = binds.flat_map(|bind| endpoints(bind).map(move |address| (address, bind)));
        all.filter(|(address, _)| {
            address.ip().is_unspecified() || virtual_ips.contains(&address.ip())
        })
        .collect()
    }

    fn span(&self, span: Span) -> Span {
        self.shift.span(span)
    }
}

/// The listener that accepts connections to this address, if any.
fn served<'a>(by: &BTreeMap<SocketAddr, &'a Bind>, wanted: SocketAddr) -> Option<&'a Bind> {
    by.iter()
        .find(|(address, bind)| {
            let ip = address.ip();
            let both = ip.is_ipv6() && bind.v6_only != Some(true);
            address.port() == wanted.port()
                && (ip == wanted.ip()
                    || ip.is_unspecified() && (ip.is_ipv4() == wanted.is_ipv4() || both))
        })
        .map(|(_, bind)| *bind)
}

impl Pair<'_> {
    /// Ports of the shared addresses.
    fn listeners(&self, found: &mut Vec<Finding>) {
        let one = self.one.shared(self.virtual_ips);
        let other = self.other.shared(self.virtual_ips);
        for (has, (side, lacks)) in [(&one, (self.one, &other)), (&other, (self.other, &one))] {
            for (address, bind) in has {
                // A wildcard listener needs a counterpart only for the shared addresses.
                let required: Vec<SocketAddr> = match address.ip().is_unspecified() {
                    true if !self.virtual_ips.is_empty() => {
                        let same = |ip: &&IpAddr| ip.is_ipv4() == address.is_ipv4();
                        let ips = self.virtual_ips.iter().filter(same);
                        ips.map(|ip| SocketAddr::new(*ip, address.port())).collect()
                    }
                    _ => vec![*address],
                };
                let location = side.span(bind.span);
                let Some(lacking) = required.iter().find(|it| served(lacks, **it).is_none()) else {
                    let counterpart = required.first().and_then(|it| served(lacks, *it));
                    if let Some(counterpart) =
                        counterpart.filter(|it| it.tls.is_none() && bind.tls.is_some())
                    {
                        let there =
                            if std::ptr::eq(side, self.one) { self.other } else { self.one };
                        let message = format!("port {} uses TLS on one node only", address.port());
                        found.push(
                            Finding::error(Group::Encrypts, message)
                                .at(there.span(counterpart.span), "without `ssl`")
                                .also(location, "with `ssl`"),
                        );
                    }
                    continue;
                };
                found.push(
                    Finding::error(Group::Listens, format!("only one node listens on {lacking}"))
                        .at(location, "missing on the other node")
                        .help("after a failover clients are refused; write the same `bind` on all nodes"),
                );
            }
        }
    }

    /// Compares frontends and backends of the same name.
    fn sections(&self, found: &mut Vec<Finding>) {
        for (side, there) in [(self.one, self.other), (self.other, self.one)] {
            // A frontend and a backend may have the same name.
            let counterparts: BTreeMap<_, _> =
                there.enabled().map(|it| ((&*it.name, it.kind.is_frontend()), it)).collect();
            for section in side.enabled() {
                let counterpart = |is_frontend| counterparts.get(&(&*section.name, is_frontend));
                let is_frontend = section.kind.is_frontend();
                let Some(counterpart) =
                    counterpart(is_frontend).or_else(|| counterpart(!is_frontend))
                else {
                    let word = match section.kind {
                        Kind::Frontend => "frontend",
                        Kind::Backend => "backend",
                        Kind::Listen => "listen",
                    };
                    let message = format!("{word} '{}' exists on one node only", section.name);
                    let location = side.span(section.span);
                    found.push(Finding::warning(Group::Missing, message).at(location, ""));
                    continue;
                };
                if std::ptr::eq(side, self.one) {
                    self.section(section, counterpart, found);
                }
            }
        }
    }

    fn section(&self, one: &Section, other: &Section, found: &mut Vec<Finding>) {
        let both = |finding: Finding, a: (Span, String), b: (Span, String)| {
            finding.at(self.other.span(b.0), b.1).also(self.one.span(a.0), a.1)
        };
        if one.mode != other.mode {
            let word = |mode| match mode {
                Mode::Tcp => "tcp".to_owned(),
                Mode::Http => "http".to_owned(),
                Mode::Udp => "udp".to_owned(),
            };
            let message = format!("'{}' has a different mode on the other node", one.name);
            let finding = Finding::error(Group::Mode, message);
            found.push(both(finding, (one.span, word(one.mode)), (other.span, word(other.mode))));
        }
        self.servers(one, other, found);
        self.client_certificates(one, other, found);
        let names = [one, other].map(|it| it.cookie.as_ref().map(|it| it.name.as_str()));
        if names[0] != names[1] {
            let [a, b] = [(one, names[0]), (other, names[1])].map(|(section, name)| {
                let location = section.spans.cookie.unwrap_or(section.span);
                (location, name.map_or("no cookie".to_owned(), |name| format!("cookie {name}")))
            });
            let message = format!("clients of '{}' lose their server after a failover", one.name);
            found.push(both(Finding::warning(Group::Cookies, message), a, b));
        }
    }

    /// The verification of client certificates on the TLS ports that both sections have.
    fn client_certificates(&self, one: &Section, other: &Section, found: &mut Vec<Finding>) {
        let ports = |bind: &Bind| endpoints(bind).map(|it| it.port()).collect::<Vec<_>>();
        for (bind, tls) in one.binds.iter().filter_map(|it| Some((it, it.tls.as_deref()?))) {
            let counterparts = other.binds.iter().filter(|it| ports(it) == ports(bind));
            let mut counterparts: Vec<_> =
                counterparts.filter_map(|it| Some((it, it.tls.as_deref()?))).collect();
            // One port may have several addresses, each with its own settings.
            if counterparts.iter().any(|(counterpart, _)| counterpart.endpoints == bind.endpoints) {
                counterparts.retain(|(counterpart, _)| counterpart.endpoints == bind.endpoints);
            }
            let differing = counterparts
                .iter()
                .map(|(counterpart, its)| Some((counterpart, verification_difference(tls, its)?)));
            if let Some([(counterpart, setting), ..]) =
                differing.collect::<Option<Vec<_>>>().as_deref()
            {
                let message = format!(
                    "'{}' verifies client certificates differently on the other node",
                    one.name
                );
                found.push(
                    Finding::warning(Group::Verify, message)
                        .at(self.other.span(counterpart.span), format!("{setting} differs"))
                        .also(self.one.span(bind.span), "on the other node"),
                );
            }
        }
    }

    fn servers(&self, one: &Section, other: &Section, found: &mut Vec<Finding>) {
        let both = [(self.one, one, self.other, other), (self.other, other, self.one, one)];
        for (here, list, there, counterparts) in both {
            // Each node may prefer its local server, and use that of the other as a backup.
            let mut counted = list.servers.iter().filter(|it| !it.disabled && !it.backup);
            let Some(server) = counted.find(|it| !has_address(counterparts, it)) else { continue };
            let namesake = counterparts.servers.iter().find(|it| it.name == server.name);
            let (location, text) = match namesake {
                Some(other) => (other.span, "same name, different address"),
                None => (counterparts.span, "the section on the other node"),
            };
            let message = format!("'{}' has different servers on the other node", one.name);
            found.push(
                Finding::warning(Group::Servers, message)
                    .at(here.span(server.span), "not on the other node")
                    .also(there.span(location), text),
            );
            break;
        }
        for server in &one.servers {
            let Some(counterpart) = other.servers.iter().find(|it| it.address == server.address)
            else {
                continue;
            };
            if one.cookie.is_some() && other.cookie.is_some() && counterpart.cookie != server.cookie
            {
                let text = |it: &Server| match &it.cookie {
                    Some(value) => format!("cookie {value}"),
                    None => "no cookie".to_owned(),
                };
                let message = format!(
                    "clients of '{}' lose server '{}' after a failover",
                    one.name, server.name
                );
                found.push(
                    Finding::warning(Group::Cookies, message)
                        .at(self.other.span(counterpart.span), text(counterpart))
                        .also(self.one.span(server.span), text(server)),
                );
                break;
            }
        }
    }

    /// `maxconn` of the process.
    fn limits(&self, found: &mut Vec<Finding>) {
        let limit = |side: &Side<'_>| {
            let global = &side.config.global;
            Some((global.maxconn?, side.span(global.maxconn_span?)))
        };
        let (Some((one, a)), Some((other, b))) = (limit(self.one), limit(self.other)) else {
            return;
        };
        if one != other {
            let (few, many, location, also) =
                if one < other { (one, other, a, b) } else { (other, one, b, a) };
            let message = format!("one node accepts {few} connections, another {many}");
            found.push(Finding::advice(Group::Limit, message).at(location, "").also(also, ""));
        }
    }
}

/// The first setting for client certificates that differs. Files are compared by content.
fn verification_difference(one: &ServerTls, other: &ServerTls) -> Option<&'static str> {
    let differs = |a: &Option<PemFile>, b: &Option<PemFile>| a.as_deref() != b.as_deref();
    let listed = |tls: &ServerTls| {
        let all = tls
            .certificates
            .iter()
            .filter_map(|it| Some((it.names.clone(), it.settings.as_ref()?.verify?)));
        all.collect::<Vec<_>>()
    };
    let settings = [
        ("`verify`", one.verify != other.verify),
        ("`verify` in the `crt-list`", listed(one) != listed(other)),
        ("the content of `ca-file`", differs(&one.ca_file, &other.ca_file)),
        ("the content of `ca-verify-file`", differs(&one.ca_verify_file, &other.ca_verify_file)),
        ("the content of `crl-file`", differs(&one.crl_file, &other.crl_file)),
        ("`crt-ignore-err`", one.ignored_errors != other.ignored_errors),
        ("`ca-ignore-err`", one.ignored_ca_errors != other.ignored_ca_errors),
    ];
    settings.into_iter().find(|(_, differs)| *differs).map(|(name, _)| name)
}

fn has_address(section: &Section, wanted: &Server) -> bool {
    let is_local = |address: &Address| matches!(address.host, Host::Ip(ip) if ip.is_loopback());
    section.servers.iter().filter(|it| !it.disabled).any(|it| {
        let (a, b) = (&it.address, &wanted.address);
        // A name may have resolved to different addresses on the nodes.
        let same_host = match (&a.host, &b.host) {
            (Host::Name(one, _), Host::Name(other, _)) => one == other,
            (one, other) => one == other,
        };
        // Each node may have its own copy of a server.
        let own = (is_local(a) || is_local(b)) && it.name == wanted.name;
        a.port == b.port && (same_host || own)
    })
}
