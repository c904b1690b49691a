//! The configuration as the core needs it: virtual servers with all static settings resolved.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fmt::Write as _;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use keepalived_conf::model::balancer::{self as model, GroupEntry, Host, Service};
use keepalived_conf::model::checker::{Checker, CheckerKind};
use keepalived_conf::model::{Command, Family, Model};
use netlink::ipvs::{self, Forwarding, Protocol, ServiceKey};
use sorting::Arrange as _;

use super::fingerprint::fingerprint;
use super::io::Lookup;
use super::key::{RsKey, VsKey};
use super::marks::{MarkNumbers, Marker, Marking};

/// Identifies a script that the caller resolved. An id must stand for the same command as long as
/// any plan uses it, and equal commands must have equal ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ScriptId(pub u32);

/// Maximum number of kernel services per virtual server: a group's ranges can be large.
pub const MAX_SERVICES: usize = 65_536;

/// All virtual servers.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Plan {
    /// In configuration order. Unchanged ones are shared with the previous plan.
    pub virtual_servers: Vec<Arc<VsPlan>>,
    /// `rs_init_notifies`: send notifications for servers that are up initially.
    pub init_notifies: bool,
    /// `no_checker_emails`: send mail only when a real server changes, not for each check.
    pub no_checker_mail: bool,
    /// Settings that could not be applied, in sentences.
    pub notes: Vec<String>,
}

/// A `virtual_server` block.
#[derive(Clone, Debug, PartialEq)]
pub struct VsPlan {
    /// Its identifier. Two blocks may have the same one.
    pub key: VsKey,
    /// Its name in logs and FIFO lines: `[198.51.100.1]:tcp:80`, `[GROUP]:0`, `FWM 3`.
    pub name: Arc<str>,
    /// Its name in the status and in records. It is [`Self::name`], but that is the same for both families
    /// of a mark, and this is `FWM 3` or `FWM 3 IPv6`.
    pub label: Arc<str>,
    /// Its kernel services, in configuration order.
    pub services: Vec<(ServiceKey, ipvs::Service)>,
    /// With `nftables_ipvs`: the mark that directs packets to the services of a group.
    pub marking: Option<Box<Marking>>,
    /// The protocol of its servers in logs.
    pub protocol: Option<Protocol>,
    /// `quorum_up`
    pub quorum_up: Option<ScriptId>,
    /// `quorum_down`
    pub quorum_down: Option<ScriptId>,
    /// `sorry_server`
    pub sorry: Option<Box<SorryPlan>>,
    /// `ha_suspend`: checks run only while one of these address ranges is on this host.
    pub suspend_without: Option<Vec<(IpAddr, IpAddr)>>,
    /// Its real servers.
    pub servers: Vec<RsPlan>,
    /// Whether some servers are DNS names.
    pub named: bool,
    /// The configured block, without its servers, which are in [`Self::servers`].
    pub model: model::VirtualServer,
    /// Whether this can be reused for an equal block of a later configuration: it has no scripts
    /// and no notes.
    pub is_reusable: bool,
}

impl VsPlan {
    /// Whether weight 0 moves a server's clients to other servers. With persistence they keep opening connections to
    /// it, and the `dh` scheduler refuses them.
    pub(super) fn can_drain_by_weight(&self) -> bool {
        let services = self.services.iter().map(|(_, service)| service);
        services.clone().all(|it| it.persistence.is_none() && it.scheduler != "dh")
    }
}

/// `sorry_server`
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SorryPlan {
    pub address: SocketAddr,
    /// Its name in logs.
    pub name: Arc<str>,
    /// `sorry_server_inhibit`: it stays in the table with weight 0 while not in use.
    pub inhibit: bool,
    pub forwarding: Forwarding,
}

/// A `real_server` block.
#[derive(Clone, Debug, PartialEq)]
pub struct RsPlan {
    /// Its identifier within its virtual server.
    pub key: RsKey,
    /// The DNS query, for a DNS name.
    pub lookup: Option<Box<Lookup>>,
    /// `weight`
    pub weight: u32,
    /// No weight is configured: an SRV record's applies.
    pub has_default_weight: bool,
    /// Other settings, shared with similar servers.
    pub settings: Arc<RsSettings>,
    /// Its checks, shared with similar servers.
    pub checks: Arc<Vec<Arc<CheckPlan>>>,
}

/// Settings that the servers of a virtual server usually share.
#[derive(Clone, Debug, PartialEq)]
pub struct RsSettings {
    /// The configured block, without the fields that [`RsPlan`] has.
    pub model: model::RealServer,
    /// `notify_up`
    pub notify_up: Option<ScriptId>,
    /// `notify_down`
    pub notify_down: Option<ScriptId>,
}

/// A check of a `real_server` block. A reload keeps a running check if at most `alpha` differs,
/// which matters only initially. If only its schedule differs, it is restarted with its state
/// ([`Self::fingerprint`]).
#[derive(Clone, Debug, PartialEq)]
pub struct CheckPlan {
    /// Its type, settings and schedule.
    pub checker: Checker,
    /// The command of a `MISC_CHECK`.
    pub script: Option<ScriptId>,
    /// A hash of what it checks: equal for checks whose results are interchangeable, whatever their
    /// schedule, timeouts and logging.
    pub fingerprint: u64,
}

impl CheckPlan {
    /// Its keyword: `TCP_CHECK`.
    pub fn keyword(&self) -> &'static str {
        self.checker.kind.keyword()
    }
}

impl Plan {
    /// Creates the plan of a checked configuration. `script` resolves commands; if it returns
    /// `None`, the notification is disabled or the `MISC_CHECK` cannot run.
    pub fn new(model: &Model, script: impl FnMut(&Command) -> Option<ScriptId>) -> Self {
        let mut planner = Planner::new(model, &MarkNumbers::new(), script);
        for server in &model.virtual_servers {
            planner.add(server.clone());
        }
        planner.finish()
    }
}

/// Creates a [`Plan`] from one virtual server after the other, so that tens of thousands of real
/// servers need not be in memory twice.
pub struct Planner<'a, S> {
    plan: Plan,
    script: S,
    /// Whether the current virtual server has scripts.
    has_scripts: bool,
    /// Index of the first virtual server of each service.
    owners: HashMap<ServiceKey, usize>,
    /// Groups by name, with the number of virtual servers that use them so far.
    groups: HashMap<&'a str, (&'a model::VirtualServerGroup, usize)>,
    /// With `nftables_ipvs`.
    marker: Option<Marker>,
}

impl<'a, S: FnMut(&Command) -> Option<ScriptId>> Planner<'a, S> {
    /// Creates a planner. The model's virtual servers are ignored. `marks`: the marks already assigned.
    pub fn new(model: &'a Model, marks: &MarkNumbers, script: S) -> Self {
        let plan = Plan {
            init_notifies: model.global.lvs.rs_init_notifies,
            no_checker_mail: model.global.mail.no_checker,
            ..Plan::default()
        };
        let mut groups = HashMap::with_capacity(model.virtual_server_groups.len());
        for group in &model.virtual_server_groups {
            groups.entry(&*group.name.text).or_insert((group, 0));
        }
        let marker = Marker::new(&model.global.firewall, marks);
        Self { plan, script, has_scripts: false, owners: HashMap::new(), groups, marker }
    }

    /// Reserves memory for this many virtual servers.
    pub fn reserve(&mut self, count: usize) {
        self.plan.virtual_servers.reserve_exact(count);
        self.owners.reserve(count);
    }

    /// Adds the next virtual server of the configuration.
    pub fn add(&mut self, server: model::VirtualServer) {
        let vs = self.virtual_server(server);
        self.join(Arc::new(vs));
    }

    /// Adds the next virtual server by reusing its earlier plan, if all other settings are the
    /// same: see [`VsPlan::is_reusable`].
    pub fn keep(&mut self, plan: Arc<VsPlan>) {
        self.join(plan);
    }

    pub fn finish(self) -> Plan {
        self.plan
    }

    fn join(&mut self, vs: Arc<VsPlan>) {
        let index = self.plan.virtual_servers.len();
        for (service, _) in &vs.services {
            let first = *self.owners.entry(*service).or_insert(index);
            // A group may contain an address twice, which is handled already.
            if first != index {
                self.plan.notes.push(format!(
                    "{service} belongs to the virtual servers {} and {}: their real servers are \
                     merged, and the settings of the first apply",
                    self.plan.virtual_servers[first].name, vs.name
                ));
            }
        }
        self.plan.virtual_servers.push(vs);
    }

    fn resolve(&mut self, command: Option<&Command>) -> Option<ScriptId> {
        self.has_scripts |= command.is_some();
        (self.script)(command?)
    }

    fn virtual_server(&mut self, mut server: model::VirtualServer) -> VsPlan {
        self.has_scripts = false;
        let note_count = self.plan.notes.len();
        let reals = std::mem::take(&mut server.real_servers);
        let transport = server.protocol;
        let key = match &server.service {
            Service::Address(address) => VsKey::Address { protocol: transport, address: *address },
            Service::FwMark(mark) => {
                VsKey::FwMark { ipv6: server.family == Family::V6, mark: *mark }
            }
            Service::Group(name) => VsKey::Group { protocol: transport, name: name.text.clone() },
        };
        let name: Arc<str> = match &server.service {
            // As Keepalived does, number the virtual servers of a group.
            Service::Group(group) => {
                let mut number = 0;
                if let Some((_, count)) = self.groups.get_mut(&**group) {
                    number = *count;
                    *count += 1;
                }
                format!("[{group}]:{number}").into()
            }
            _ => key.to_string().into(),
        };
        let label = match server.service {
            Service::FwMark(mark) => ServiceKey::mark(server.family, mark).to_string().into(),
            _ => Arc::clone(&name),
        };
        let (keys, marking) = match self.marked(&server, &key, &name) {
            Some((keys, marking)) => (keys, Some(Box::new(marking))),
            None => (self.kernel_keys(&server, transport, &name), None),
        };
        // A group member without a port: the kernel needs persistence for it. As in Keepalived, all
        // services of the group get it.
        let portless = |key: &ServiceKey| matches!(key, ServiceKey::Address { address, .. } if address.port() == 0);
        let marks_portless =
            marking.as_ref().is_some_and(|it| it.packets.iter().any(|it| it.port.is_none()));
        if server.persistence_timeout.is_none() && (marks_portless || keys.iter().any(portless)) {
            server.persistence_timeout = Some(model::PERSISTENCE_DEFAULT);
        }
        let services: Vec<_> =
            keys.into_iter().map(|key| (key, kernel_service(&server, &key))).collect();
        let by_address = marking.is_some();
        let is_mark = |key: &ServiceKey| !by_address && matches!(key, ServiceKey::FwMark { .. });
        let marks_only = services.iter().all(|(key, _)| is_mark(key));
        let protocol = (!marks_only).then_some(transport);
        let mut suspend = server.ha_suspend;
        if suspend && services.iter().any(|(key, _)| is_mark(key)) {
            self.plan.notes.push(format!(
                "{name}: ha_suspend has no effect on a firewall mark, which has no address; its \
                 checks always run"
            ));
            suspend = false;
        }
        let mut servers: Vec<RsPlan> = Vec::with_capacity(reals.len());
        let mut seen = HashSet::new();
        let previous = self.plan.virtual_servers.last().cloned();
        for real in reals {
            let before = servers.last().or_else(|| previous.as_ref()?.servers.last());
            let real = self.real_server(real, &server, before);
            // If ports are ignored (DR by a mark), two servers can be the same.
            if !marks_only || seen.insert(real.key.clone()) {
                servers.push(real);
            } else {
                self.plan.notes.push(format!("{name} lists the server {} twice", real.key));
            }
        }
        let sorry = server.sorry_server.as_ref().map(|sorry| sorry_plan(sorry, &server, protocol));
        let sorry = sorry.filter(|sorry| self.fits(sorry, &services, &name)).map(Box::new);
        let quorum_up = self.resolve(server.quorum_up.as_deref());
        let quorum_down = self.resolve(server.quorum_down.as_deref());
        VsPlan {
            services,
            marking,
            protocol,
            quorum_up,
            quorum_down,
            sorry,
            suspend_without: suspend.then(|| self.local_addresses(&server)),
            named: servers.iter().any(|server| server.lookup.is_some()),
            // The number in the name of a group's virtual server depends on earlier ones.
            is_reusable: !self.has_scripts
                && note_count == self.plan.notes.len()
                && !matches!(key, VsKey::Group { .. }),
            servers,
            model: server,
            key,
            name,
            label,
        }
    }

    /// Whether a sorry server can replace the servers of any of these services. Otherwise the
    /// available servers stay in use.
    fn fits(
        &mut self,
        sorry: &SorryPlan,
        services: &[(ServiceKey, ipvs::Service)],
        name: &str,
    ) -> bool {
        let reaches =
            |key: &ServiceKey| destination(key, sorry.address, sorry.forwarding).is_some();
        let Some((without, _)) = services.iter().find(|(key, _)| !reaches(key)) else {
            return true;
        };
        self.plan.notes.push(format!(
            "{name}: the sorry server {} has a different address family than {without} and is \
             not used there; mixing families needs a tunnel (sorry_server_lvs_method TUN)",
            sorry.name
        ));
        services.iter().any(|(key, _)| reaches(key))
    }

    /// The mark-based services of a group, with their marking.
    fn marked(
        &mut self,
        server: &model::VirtualServer,
        key: &VsKey,
        name: &str,
    ) -> Option<(Vec<ServiceKey>, Marking)> {
        let Service::Group(group) = &server.service else { return None };
        let entries = self.group(group);
        let (keys, marking, shared) = self.marker.as_mut()?.mark(key, server.protocol, entries)?;
        if shared {
            self.plan.notes.push(format!(
                "{name} shares addresses with an earlier virtual server, which gets their clients"
            ));
        }
        Some((keys, marking))
    }

    /// The kernel services of an address or mark; for a group, those of its members.
    fn kernel_keys(
        &mut self,
        server: &model::VirtualServer,
        transport: Protocol,
        name: &str,
    ) -> Vec<ServiceKey> {
        let own_family = server.family;
        let group = match &server.service {
            Service::Address(address) => {
                return vec![ServiceKey::address(transport, *address)];
            }
            Service::FwMark(mark) => return vec![ServiceKey::mark(own_family, *mark)],
            Service::Group(group) => group,
        };
        let entries = self.group(group);
        let mut keys: BTreeMap<ServiceKey, usize> = BTreeMap::new();
        let mut add = |key| {
            let index = keys.len();
            keys.entry(key).or_insert(index);
            keys.len() < MAX_SERVICES
        };
        for entry in entries {
            let has_room = match entry {
                GroupEntry::FwMark { mark, family } => {
                    add(ServiceKey::mark(family.unwrap_or(own_family), *mark))
                }
                GroupEntry::Addresses { first, last, port } => addresses(*first, *last)
                    .all(|ip| add(ServiceKey::address(transport, (ip, *port).into()))),
            };
            if !has_room {
                self.plan.notes.push(format!(
                    "{name} has more than {MAX_SERVICES} addresses; the rest are ignored"
                ));
                break;
            }
        }
        let mut keys: Vec<_> = keys.into_iter().collect();
        keys.arrange_by_key(|(_, index)| *index);
        keys.into_iter().map(|(key, _)| key).collect()
    }

    /// The entries of a group.
    fn group(&self, name: &str) -> &'a [GroupEntry] {
        self.groups.get(name).map_or(&[][..], |(group, _)| &group.entries)
    }

    /// The addresses for `ha_suspend`. Marks have none.
    fn local_addresses(&self, server: &model::VirtualServer) -> Vec<(IpAddr, IpAddr)> {
        let range = |entry: &GroupEntry| match entry {
            GroupEntry::Addresses { first, last, .. } => Some((*first, *last)),
            GroupEntry::FwMark { .. } => None,
        };
        match &server.service {
            Service::Address(address) => vec![(address.ip(), address.ip())],
            Service::FwMark(_) => Vec::new(),
            Service::Group(name) => self.group(name).iter().filter_map(range).collect(),
        }
    }

    /// `before`: the previous server in the configuration, to share equal parts with.
    fn real_server(
        &mut self,
        mut real: model::RealServer,
        server: &model::VirtualServer,
        before: Option<&RsPlan>,
    ) -> RsPlan {
        let tunnel = matches!(real.forwarding, Forwarding::Tunnel(_));
        let lookup = match &real.host {
            Host::Address(_) => None,
            Host::Name(name) => Some(Box::new(Lookup {
                name: name.to_string(),
                ipv4: tunnel || server.family == Family::V4,
                ipv6: tunnel || server.family == Family::V6,
            })),
        };
        // Only NAT can change the port; a service by mark has no port.
        let marked = matches!(server.service, Service::FwMark(_));
        let port = if marked && real.forwarding != Forwarding::Nat { 0 } else { real.port };
        let unspecified = Host::Address(Ipv4Addr::UNSPECIFIED.into());
        let key = RsKey { host: std::mem::replace(&mut real.host, unspecified), port };
        real.port = 0;
        let weight = real.weight.take();
        let mut checks = Vec::with_capacity(real.checkers.len());
        for checker in std::mem::take(&mut real.checkers) {
            let known = before.and_then(|before| before.checks.get(checks.len()));
            checks.push(self.check(checker, known));
        }
        let settings = RsSettings {
            notify_up: self.resolve(real.notify_up.as_deref()),
            notify_down: self.resolve(real.notify_down.as_deref()),
            model: real,
        };
        RsPlan {
            key,
            lookup,
            weight: weight.unwrap_or(1).min(MAX_WEIGHT),
            has_default_weight: weight.is_none(),
            settings: shared(settings, before.map(|before| &before.settings)),
            checks: shared(checks, before.map(|before| &before.checks)),
        }
    }

    fn check(&mut self, checker: Checker, known: Option<&Arc<CheckPlan>>) -> Arc<CheckPlan> {
        let mut command = None;
        if let CheckerKind::Misc(misc) = &checker.kind {
            command = self.resolve(Some(&misc.command));
        }
        let mut plan = CheckPlan {
            script: command,
            fingerprint: known.map_or(0, |known| known.fingerprint),
            checker,
        };
        if let Some(known) = known.filter(|known| ***known == plan) {
            return Arc::clone(known);
        }
        plan.fingerprint = fingerprint(&plan.checker.kind);
        Arc::new(plan)
    }
}

/// Returns the known value if it is equal.
fn shared<T: PartialEq>(new: T, known: Option<&Arc<T>>) -> Arc<T> {
    match known {
        Some(known) if **known == new => Arc::clone(known),
        _ => Arc::new(new),
    }
}

/// Maximum weight in the kernel.
pub const MAX_WEIGHT: u32 = i32::MAX as u32;

fn sorry_plan(
    sorry: &model::SorryServer,
    server: &model::VirtualServer,
    protocol: Option<Protocol>,
) -> SorryPlan {
    let mut address = sorry.address;
    if sorry.forwarding != Forwarding::Nat {
        match server.service {
            Service::Address(service) => address.set_port(service.port()),
            Service::FwMark(_) => address.set_port(0),
            Service::Group(_) => {}
        }
    }
    SorryPlan {
        address,
        name: server_name(address, protocol).into(),
        inhibit: sorry.inhibit,
        forwarding: sorry.forwarding,
    }
}

/// The length of `[255.255.255.255]:sctp:65535`.
const MAX_NAME_LEN: usize = 28;

/// The name of a real server in logs and FIFO lines: `[10.0.0.2]:tcp:80`, `[10.0.0.2]:none:80`.
pub(super) fn server_name(server: SocketAddr, protocol: Option<Protocol>) -> String {
    let protocol = protocol.map_or("none", Protocol::word);
    let mut name = String::with_capacity(MAX_NAME_LEN);
    // Writing to a String cannot fail.
    let _ = write!(name, "[{}]:{protocol}:{}", server.ip(), server.port());
    name
}

/// Every address from `first` to `last`, inclusive.
fn addresses(first: IpAddr, last: IpAddr) -> impl Iterator<Item = IpAddr> {
    (as_number(first)..=as_number(last)).map(move |number| as_ip(number, Family::of(&first)))
}

pub(super) fn as_ip(number: u128, family: Family) -> IpAddr {
    match family {
        Family::V4 => IpAddr::V4(u32::try_from(number).unwrap_or(u32::MAX).into()),
        Family::V6 => IpAddr::V6(number.into()),
    }
}

pub(super) fn as_number(ip: IpAddr) -> u128 {
    match ip {
        IpAddr::V4(ip) => u32::from(ip).into(),
        IpAddr::V6(ip) => ip.into(),
    }
}

fn kernel_service(server: &model::VirtualServer, key: &ServiceKey) -> ipvs::Service {
    let mut service = ipvs::Service::new(&*server.scheduler);
    service.flags = server.scheduler_flags;
    service.one_packet = server.one_packet;
    service.engine.clone_from(&server.persistence_engine);
    service.persistence = server.persistence_timeout.map(|timeout| ipvs::Persistence {
        timeout: u32::try_from(timeout.as_secs()).unwrap_or(u32::MAX),
        granularity: match server.persistence_granularity {
            // In a group of both families, an IPv4 mask would send whole IPv6 providers to one server.
            Some(..=32) if key.family() == Family::V6 && server.family == Family::V4 => {
                ipvs::Granularity::Host
            }
            Some(prefix) => ipvs::Granularity::prefix(key.family(), prefix),
            None => ipvs::Granularity::Host,
        },
    });
    service
}

/// The kernel destination of a server in a service: only NAT can change the port. `None` if the
/// server has the other address family and no tunnel.
pub(super) fn destination(
    service: &ServiceKey,
    server: SocketAddr,
    forwarding: Forwarding,
) -> Option<SocketAddr> {
    let tunnel = matches!(forwarding, Forwarding::Tunnel(_));
    if Family::of(&server.ip()) != service.family() && !tunnel {
        return None;
    }
    let port = match service {
        _ if forwarding == Forwarding::Nat => server.port(),
        ServiceKey::Address { address, .. } => address.port(),
        ServiceKey::FwMark { .. } => 0,
    };
    Some(SocketAddr::new(server.ip(), port))
}
