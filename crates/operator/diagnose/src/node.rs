//! Cross-checks the two files of one node: they must use the same addresses, and VRRP must track the proxy.

use std::net::{IpAddr, SocketAddr};

use findings::meant::closest;
use findings::source::{Shift, SourceMap, Span};
use haproxy_cfg::model::bind::{Bind, Endpoint};
use haproxy_cfg::model::server::{Host, Port};
use haproxy_cfg::model::{Config, Proxy as Section};
use keepalived_conf::model::balancer::{GroupEntry, Service};
use keepalived_conf::model::{Address, Instance, Model};

use crate::codes::{Finding, Node};
use crate::watched::{Watched, watched};

/// Process and service names of a proxy.
const PROXIES: [&str; 3] = ["haproxy", "standfast", "standfast-proxy"];
/// Accompanies each suggestion of `track_proxy`, because the files are also checked before a migration.
const TRACK_PROXY_NOTE: &str = "`track_proxy` needs Standfast for both files: Keepalived ignores it, and with the \
     original HAProxy it causes FAULT";
/// Maximum number of further locations or addresses in a finding.
const MAX_LISTED: usize = 3;

/// A loaded keepalived.conf.
#[derive(Clone, Copy, Debug)]
pub struct Failover<'a> {
    pub sources: &'a SourceMap,
    pub model: &'a Model,
}

/// A loaded haproxy.cfg.
#[derive(Clone, Copy, Debug)]
pub struct Proxy<'a> {
    pub sources: &'a SourceMap,
    pub config: &'a Config,
}

/// The files of one node.
#[derive(Clone, Copy, Debug)]
pub struct Files<'a> {
    pub failover: Failover<'a>,
    pub proxy: Proxy<'a>,
}

/// Facts about the machine that the files are for.
#[derive(Clone, Copy, Default)]
pub struct LocalHost<'a> {
    /// Tests whether the machine has an address; `None`: the files are for another machine.
    pub has_address: Option<&'a dyn Fn(IpAddr) -> bool>,
    /// HAProxy itself is installed, and `ip_nonlocal_bind` is off.
    pub needs_nonlocal_bind: bool,
}

/// Findings, and the text of all files that they point into.
#[derive(Clone, Debug, Default)]
pub struct Report {
    pub sources: SourceMap,
    pub findings: Vec<Finding>,
}

/// Checks the files of a node against each other. Findings about a single file are not repeated.
#[must_use]
pub fn check(files: &Files<'_>, around: LocalHost<'_>) -> Report {
    let mut sources = SourceMap::new();
    let subject = Subject {
        model: files.failover.model,
        config: files.proxy.config,
        failover: sources.append(files.failover.sources),
        proxy: sources.append(files.proxy.sources),
        around,
    };
    let mut found = Vec::new();
    let has_instances = !subject.model.vrrp.is_empty() || !subject.model.announcements.is_empty();
    if subject.listeners().next().is_some() && has_instances {
        subject.unserved(&mut found);
        subject.unknown_addresses(&sources, &mut found);
        subject.absent_on_backup(&mut found);
        subject.health(&mut found);
        subject.tracked_sections(&mut found);
        subject.stick_tables(&mut found);
    }
    Report { sources, findings: found }
}

struct Subject<'a> {
    model: &'a Model,
    config: &'a Config,
    /// The offset of keepalived.conf in the joined sources.
    failover: Shift,
    /// The offset of haproxy.cfg in the joined sources.
    proxy: Shift,
    around: LocalHost<'a>,
}

/// One address of a `bind` line.
#[derive(Clone, Copy)]
struct Listener<'a> {
    bind: &'a Bind,
    address: SocketAddr,
}

impl Listener<'_> {
    /// Whether it accepts connections to this address.
    fn serves(&self, ip: IpAddr) -> bool {
        let own = self.address.ip();
        let other_family = own.is_ipv6() && ip.is_ipv4() && self.bind.v6_only != Some(true);
        own == ip || own.is_unspecified() && (own.is_ipv4() == ip.is_ipv4() || other_family)
    }
}

/// The addresses of `bind` lines.
pub(crate) fn endpoints(bind: &Bind) -> impl Iterator<Item = SocketAddr> {
    bind.endpoints.iter().filter_map(|it| match it {
        Endpoint::Ip(address) | Endpoint::Datagram(address) => Some(*address),
        _ => None,
    })
}

impl<'a> Subject<'a> {
    fn sections(&self) -> impl Iterator<Item = &'a Section> {
        self.config.proxies.iter().map(|it| &**it).filter(|it| !it.disabled)
    }

    fn listeners(&self) -> impl Iterator<Item = Listener<'a>> {
        let binds = self.sections().flat_map(|it| &it.binds);
        binds.flat_map(|bind| endpoints(bind).map(move |address| Listener { bind, address }))
    }

    fn addresses(&self) -> impl Iterator<Item = &'a Address> {
        self.model.virtual_addresses()
    }

    /// Whether only the MASTER has this address. An announced address is on every node.
    fn moves(&self, ip: IpAddr) -> bool {
        self.model.vrrp.iter().flat_map(Instance::all_addresses).any(|address| address.ip() == ip)
    }

    fn is_virtual(&self, ip: IpAddr) -> bool {
        self.addresses().any(|address| address.ip() == ip)
    }

    /// Whether IPVS balances the traffic of this address, or may.
    fn is_balanced(&self, ip: IpAddr) -> bool {
        let groups = &self.model.virtual_server_groups;
        self.model.virtual_servers.iter().any(|server| match &server.service {
            Service::Address(address) => address.ip() == ip,
            Service::FwMark(_) => true,
            Service::Group(name) => groups.iter().filter(|it| it.name == **name).any(|group| {
                group.entries.iter().any(|entry| match entry {
                    GroupEntry::Addresses { first, last, .. } => (*first..=*last).contains(&ip),
                    GroupEntry::FwMark { .. } => true,
                })
            }),
        })
    }

    /// Virtual IPs without a `bind`.
    fn unserved(&self, found: &mut Vec<Finding>) {
        let is_served = |ip| self.listeners().any(|it| it.serves(ip));
        let mut unserved: Vec<&Address> = Vec::new();
        for address in self.addresses() {
            let ip = address.ip();
            let is_new = unserved.iter().all(|known| known.ip() != ip);
            if is_new && !is_link_local(ip) && !is_served(ip) && !self.is_balanced(ip) {
                unserved.push(address);
            }
        }
        let Some((first, others)) = unserved.split_first() else { return };
        let ip = first.ip();
        let message = match others.len() {
            0 => format!("the proxy does not listen on the virtual IP {ip}"),
            more => format!("the proxy does not listen on the virtual IP {ip} and {more} more"),
        };
        // If the proxy serves another virtual IP, this one may be a gateway or belong to another program.
        let serves_another = self.addresses().any(|it| is_served(it.ip()));
        let mut finding = if serves_another {
            Finding::advice(Node::Unserved, message)
        } else {
            Finding::warning(Node::Unserved, message)
        };
        finding = finding.at(self.failover.span(first.span), "no `bind` uses this address");
        for other in others.iter().take(MAX_LISTED) {
            finding = finding.also(self.failover.span(other.span), "nor this one");
        }
        found.push(finding.help(format!(
            "if the proxy should serve it, add `bind {}:PORT` to haproxy.cfg",
            if ip.is_ipv6() { format!("[{ip}]") } else { ip.to_string() }
        )));
    }

    /// Addresses of `bind` lines that this machine will never have.
    fn unknown_addresses(&self, sources: &SourceMap, found: &mut Vec<Finding>) {
        let Some(has) = self.around.has_address else { return };
        let mut reported: Vec<IpAddr> = Vec::new();
        for Listener { bind, address } in self.listeners() {
            let ip = address.ip();
            let is_here = ip.is_unspecified() || ip.is_loopback() || has(ip) || self.is_virtual(ip);
            if is_here || bind.transparent || reported.contains(&ip) {
                continue;
            }
            reported.push(ip);
            let location = self.proxy.span(bind.span);
            let message = format!("{ip} is neither an address of this machine nor a virtual IP");
            let mut finding = Finding::warning(Node::UnknownAddress, message)
                .at(location, "the proxy fails to start, or receives no traffic here");
            let virtual_ips: Vec<String> = self
                .addresses()
                .filter(|it| it.ip().is_ipv4() == ip.is_ipv4())
                .map(|it| it.ip().to_string())
                .collect();
            let written = ip.to_string();
            let near = closest(&written, virtual_ips.iter().map(String::as_str));
            match (near, sources.text(location).find(&written)) {
                (Some(near), Some(at)) => {
                    finding = finding
                        .help(format!("did you mean the virtual IP {near}?"))
                        .suggest(location.part(at, written.len()), near)
                        .needs_review();
                }
                _ if !virtual_ips.is_empty() => {
                    let all = virtual_ips.iter().take(MAX_LISTED).cloned().collect::<Vec<_>>();
                    finding = finding.help(format!("virtual IPs are {}", all.join(", ")));
                }
                _ => {}
            }
            found.push(finding);
        }
    }

    /// HAProxy does not start on a BACKUP without `ip_nonlocal_bind` or `transparent`.
    fn absent_on_backup(&self, found: &mut Vec<Finding>) {
        if !self.around.needs_nonlocal_bind {
            return;
        }
        let needs = |it: &Listener<'_>| !it.bind.transparent && self.moves(it.address.ip());
        let Some(Listener { bind, address }) = self.listeners().find(needs) else { return };
        let family = if address.is_ipv4() { "ipv4" } else { "ipv6" };
        let message = format!("on a BACKUP, HAProxy cannot listen on {}", address.ip());
        found.push(
            // Only advice: HAProxy may be installed although Standfast's proxy is used.
            Finding::advice(Node::NeedsNonlocal, message)
                .at(self.proxy.span(bind.span), "only the MASTER has this address")
                .help(format!(
                    "only for the original HAProxy: run sysctl -w net.{family}.ip_nonlocal_bind=1, and \
                     add the setting to /etc/sysctl.d"
                )),
        );
    }

    /// Whether VRRP notices when the proxy dies.
    fn health(&self, found: &mut Vec<Finding>) {
        let tracks: Vec<_> = self.model.tracks().collect();
        let others = tracks.iter().any(|it| {
            let known = it.interfaces.len() + it.scripts.len() + it.processes.len();
            it.all().count() > known
        });
        let mut names: Vec<&str> =
            tracks.iter().flat_map(|it| &it.scripts).map(|it| &*it.name).collect();
        names.sort_unstable();
        names.dedup();
        let scripts: Vec<_> = names.iter().filter_map(|name| self.model.script(name)).collect();
        // A tracker whose purpose is unknown is assumed to track the proxy.
        let mut is_watched = others;
        let mut elsewhere: Option<(Span, String, String)> = None;
        for script in &scripts {
            let location = self.failover.span(script.script.span);
            match watched(&script.script.words) {
                None => is_watched = true,
                Some(Watched::Program(name)) if PROXIES.contains(&name.as_str()) => {
                    is_watched = true;
                }
                Some(Watched::File(path)) if path.ends_with("/haproxy") => {
                    is_watched = true;
                    let message = format!(
                        "`{}` cannot detect whether Standfast's proxy is running",
                        script.name
                    );
                    found.push(
                        Finding::warning(Node::WatchesFile, message)
                            .at(location, format!("matches processes that run the file {path}"))
                            .help("write `haproxy` without its directory, or use `track_proxy` instead of \
                                 the script").help(TRACK_PROXY_NOTE),
                    );
                }
                Some(Watched::Program(name) | Watched::File(name)) => {
                    let own = format!("`{}`", script.name);
                    elsewhere = elsewhere.or(Some((location, own, name)));
                }
                Some(Watched::Port { ip, port }) => {
                    is_watched = true;
                    found.extend(self.checked_port(&script.name, location, ip, port));
                }
            }
        }
        let processes = tracks.iter().flat_map(|it| &it.processes);
        for process in processes.filter_map(|it| self.model.track_process(&it.name)) {
            let name = process.process.rsplit('/').next().unwrap_or_default();
            if PROXIES.contains(&name) {
                is_watched = true;
            } else {
                let location = self.failover.span(process.name.span);
                let own = format!("`{}`", process.name);
                elsewhere = elsewhere.or(Some((location, own, name.to_owned())));
            }
        }
        let served = self.addresses().find(|it| self.listeners().any(|one| one.serves(it.ip())));
        match (is_watched, elsewhere, served) {
            (true, ..) | (_, _, None) => {}
            (_, Some((location, own, name)), _) => found.push(
                Finding::warning(
                    Node::WatchesOther,
                    format!("{own} checks {name}, but the proxy is not tracked"),
                )
                .at(location, "haproxy.cfg is served by haproxy")
                .help("if the proxy dies, the node keeps the virtual IP: add `track_proxy`")
                .help(TRACK_PROXY_NOTE),
            ),
            (_, None, Some(address)) => {
                let (who, block) = match self.moves(address.ip()) {
                    true => ("VRRP", "vrrp_instance"),
                    false => ("the announcement", "announce_instance"),
                };
                found.push(
                    Finding::advice(
                        Node::Unwatched,
                        format!("{} stays on this node if the proxy dies", address.ip()),
                    )
                    .at(self.failover.span(address.span), format!("{who} does not track the proxy"))
                    .help(format!("add `track_proxy` to the {block}"))
                    .help(TRACK_PROXY_NOTE),
                );
            }
        }
    }

    /// `track_proxy` with a section that does not exist.
    fn tracked_sections(&self, found: &mut Vec<Finding>) {
        for tracked in self.model.tracks().flat_map(|it| &it.proxies) {
            // `frontend web`; the proxy as a whole has no name.
            let Some((kind, name)) = tracked.name.split_once(' ') else { continue };
            let mut sections = self.sections().filter(|it| match kind {
                "frontend" => it.kind.is_frontend(),
                _ => it.kind.is_backend(),
            });
            if let Some(section) = sections.find(|it| *it.name == *name) {
                // Servers on the node itself fail only for this node.
                let shared = section
                    .servers
                    .iter()
                    .any(|it| !matches!(it.address.host, Host::Ip(ip) if ip.is_loopback()));
                // An `announce_instance` has no weights.
                let mut announced =
                    self.model.announcements.iter().flat_map(|it| &it.tracks.proxies);
                let may_weigh = announced.all(|it| it.name.span != tracked.name.span);
                if kind == "backend" && tracked.weight.value == 0 && shared && may_weigh {
                    let message = format!("no node has the address while '{name}' has no server");
                    found.push(
                        Finding::warning(Node::AllNodesFault, message)
                            .at(
                                self.failover.span(tracked.name.span),
                                "all nodes enter FAULT at once",
                            )
                            .help(format!("write `track_proxy backend {name} weight -60`")),
                    );
                }
                continue;
            }
            let all = self.sections().map(|it| &*it.name);
            let mut finding =
                Finding::warning(Node::NoSection, format!("haproxy.cfg has no {kind} '{name}'"))
                    .at(self.failover.span(tracked.name.span), "not found, so it counts as down");
            if let Some(close) = closest(name, all) {
                finding = finding.help(format!("did you mean '{close}'?"));
            }
            found.push(finding);
        }
    }

    /// Checks a script that connects to a port of this machine.
    fn checked_port(
        &self,
        script: &str,
        location: Span,
        ip: Option<IpAddr>,
        port: u16,
    ) -> Option<Finding> {
        if let Some(ip) = ip.filter(|ip| self.moves(*ip)) {
            return Some(
                Finding::warning(
                    Node::ChecksVirtualIp,
                    format!("`{script}` connects to the virtual IP {ip}"),
                )
                .at(location, "on a BACKUP this reaches the MASTER's proxy")
                .help("`track_proxy` checks the local proxy, without a script")
                .help(TRACK_PROXY_NOTE),
            );
        }
        let local = [IpAddr::from([127, 0, 0, 1]), IpAddr::from([0, 0, 0, 0, 0, 0, 0, 1])];
        let target = match ip {
            Some(ip)
                if !ip.is_loopback() && !self.around.has_address.is_some_and(|has| has(ip)) =>
            {
                return None;
            }
            Some(ip) => vec![ip],
            None => local.to_vec(),
        };
        let opens = |it: &Listener<'_>| it.address.port() == port;
        if self.listeners().filter(opens).any(|it| target.iter().any(|ip| it.serves(*ip))) {
            return None;
        }
        // The script may check a local backend server.
        let mut servers = self.sections().flat_map(|it| &it.servers);
        let is_server = |ip: IpAddr, own: Port| ip.is_loopback() && own == Port::Fixed(port);
        if servers.any(|it| match it.address.host {
            Host::Ip(ip) => is_server(ip, it.address.port),
            _ => false,
        }) {
            return None;
        }
        let target = ip.map_or_else(|| "localhost".to_owned(), |ip| ip.to_string());
        let message = format!(
            "`{script}` connects to port {port} of {target}, which the proxy does not listen on"
        );
        let mut finding = Finding::warning(Node::ClosedPort, message)
            .at(location, "fails, unless another program listens there");
        if let Some(other) = self.listeners().find(opens) {
            finding = finding.also(
                self.proxy.span(other.bind.span),
                format!("port {port} of {} only", other.address.ip()),
            );
        }
        Some(finding)
    }

    /// Stick tables that are lost when the node fails.
    fn stick_tables(&self, found: &mut Vec<Finding>) {
        for section in self.sections() {
            let Some(rule) = section.stick_rules.first() else { continue };
            let table = rule
                .table
                .as_ref()
                .map_or(Some(section), |name| self.sections().find(|it| *it.name == **name));
            let stick_table = table.and_then(|it| it.stick_table.as_ref());
            // With a single server, clients need no table to reach it again.
            if stick_table.is_none_or(|it| it.peers.is_some()) || section.servers.len() < 2 {
                continue;
            }
            found.push(
                Finding::advice(
                    Node::TableNotShared,
                    format!("after a failover, clients of '{}' lose their server", section.name),
                )
                .at(self.proxy.span(rule.when.span), "the table is not replicated to the other node")
                .help("add a `peers` section with both nodes, and `peers NAME` to the `stick-table` line"),
            );
        }
    }
}

fn is_link_local(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    }
}
