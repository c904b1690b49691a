//! Creates the state for `status` and the dump files. The caller adds the kernel's counters and the
//! schedules of checks.

use std::net::SocketAddr;

use control::{Timestamp, balancing as out};
use ipvs_checks::CheckId;
use keepalived_conf::model::Command;
use keepalived_conf::model::balancer::Service;
use netlink::ipvs::{Forwarding, SchedulerFlags, ServiceKey};

use super::engine::Core;
use super::io::Now;
use super::plan::{CheckPlan, VsPlan};
use super::server::{Check, Doubt, OverrideKind, RealServer, VirtualServer};

/// Data that the caller fills in. By default nothing is filled in.
pub trait Details {
    /// Whether a service is in the kernel, and its counters.
    fn service(&mut self, _key: &ServiceKey, _service: &mut out::Service) {}

    /// Connections and counters of a real server, summed over its kernel destinations.
    fn server(
        &mut self,
        _destinations: &[(ServiceKey, SocketAddr)],
        _server: &mut out::RealServer,
    ) {
    }

    /// Like [`Self::server`], for the sorry server.
    fn sorry(&mut self, _destinations: &[(ServiceKey, SocketAddr)], _sorry: &mut out::SorryServer) {
    }

    /// A check's target, last result and next run.
    fn check(&mut self, _id: CheckId, _plan: &CheckPlan, _check: &mut out::Check) {}

    /// The last events about a virtual server.
    fn history(&mut self, _plan: &VsPlan, _history: &mut Vec<control::Record>) {}
}

/// Without additional data.
impl Details for () {}

/// Converts a time for display.
pub(super) fn stamp(now: Now) -> Timestamp {
    Timestamp::from_micros(u64::try_from(now.unix.as_micros()).unwrap_or(u64::MAX))
}

impl Core {
    /// All virtual servers, in configuration order.
    pub fn snapshot(&self, details: &mut impl Details, now: Now) -> Vec<out::VirtualServer> {
        self.virtual_servers.iter().map(|vs| self.virtual_server(vs, details, now)).collect()
    }

    fn virtual_server(
        &self,
        vs: &VirtualServer,
        details: &mut impl Details,
        now: Now,
    ) -> out::VirtualServer {
        let plan = &vs.plan;
        let services = plan.services.iter().map(|(key, _)| {
            let mut service = out::Service { text: key.to_string(), ..Default::default() };
            details.service(key, &mut service);
            service
        });
        let services = services.collect();
        let sorry_server = plan.sorry.as_ref().map(|sorry| {
            let mut shown = out::SorryServer {
                name: sorry.name.to_string(),
                active: vs.is_sorry(),
                inhibit: sorry.inhibit,
                ..Default::default()
            };
            details.sorry(&kernel_destinations(plan, sorry.address, sorry.forwarding), &mut shown);
            shown
        });
        let mut history = Vec::new();
        details.history(plan, &mut history);
        out::VirtualServer {
            name: plan.label.to_string(),
            protocol: plan.protocol.map_or("", |protocol| protocol.word()).to_owned(),
            services,
            state: match (vs.begun, vs.up) {
                (false, _) => out::Health::Unknown,
                (true, true) => out::Health::Up,
                (true, false) => out::Health::Down,
            },
            since: stamp(vs.since),
            cause: vs.cause.to_string(),
            weight: vs.weight(),
            quorum: plan.model.quorum,
            hysteresis: plan.model.hysteresis,
            sorry_server,
            suspended: vs.suspended,
            settings: settings(plan),
            real_servers: self.real_servers(vs, details, now),
            history,
        }
    }

    /// Servers in configuration order; a name without an answer has its own entry.
    fn real_servers(
        &self,
        vs: &VirtualServer,
        details: &mut impl Details,
        now: Now,
    ) -> Vec<out::RealServer> {
        let mut list = Vec::with_capacity(vs.servers.len());
        for (p, plan) in vs.plan.servers.iter().enumerate() {
            let mut found = vs.servers.iter().filter(|server| server.block() == p).peekable();
            if found.peek().is_none() && plan.lookup.is_some() {
                let name_override = self.name_override(vs, plan);
                list.push(out::RealServer {
                    name: plan.key.to_string(),
                    found_by: Some(plan.key.to_string()),
                    since: stamp(vs.since),
                    cause: "the name has no address".to_owned(),
                    order: name_override.map(|it| override_status(it.order, now)),
                    ordered: name_override.map(|it| stamp(it.since)),
                    ordered_by_name: name_override.is_some(),
                    ..block(vs, p)
                });
            }
            list.extend(found.map(|server| {
                let mut shown = real_server(vs, server, details, now);
                shown.ordered_by_name =
                    server.operator_override.is_some() && self.name_override(vs, plan).is_some();
                shown
            }));
        }
        list
    }
}

/// The kernel destinations of a server.
pub(super) fn kernel_destinations(
    plan: &VsPlan,
    server: SocketAddr,
    forwarding: Forwarding,
) -> Vec<(ServiceKey, SocketAddr)> {
    let destination_in =
        |key: &ServiceKey| Some((*key, super::plan::destination(key, server, forwarding)?));
    plan.services.iter().filter_map(|(key, _)| destination_in(key)).collect()
}

/// The settings of a real server's block.
fn block(vs: &VirtualServer, p: usize) -> out::RealServer {
    let plan = &vs.plan.servers[p];
    let settings = &plan.settings.model;
    let commands = [&settings.notify_up, &settings.notify_down];
    let keywords = ["notify_up", "notify_down"].into_iter().zip(commands);
    let script = |(keyword, command): (&str, &Option<Box<Command>>)| {
        Some((keyword.to_owned(), command.as_ref()?.name().to_owned()))
    };
    out::RealServer {
        forwarding: method(settings.forwarding).to_owned(),
        written_ports: settings.written_ports().to_vec(),
        inhibit: settings.inhibit_on_failure,
        upper_threshold: settings.upper_threshold,
        lower_threshold: settings.lower_threshold,
        scripts: keywords.filter_map(script).collect(),
        alpha: settings.alpha,
        smtp_alert: settings.smtp_alert,
        virtualhost: settings.virtualhost.as_deref().map(str::to_owned),
        delay_loop: vs.plan.model.delay_loop.as_secs_f64(),
        weight: out::Weight { configured: plan.weight, ..Default::default() },
        ..Default::default()
    }
}

fn real_server(
    vs: &VirtualServer,
    server: &RealServer,
    details: &mut impl Details,
    now: Now,
) -> out::RealServer {
    let plan = vs.plan_of(server);
    let wanted = vs.destination(server, vs.is_sorry());
    let known = server.checks.is_empty() || server.checks.iter().any(|ck| ck.has_run);
    let failed = server.reported_down || server.checks.iter().any(|ck| ck.has_run && !ck.up);
    let mut shown = out::RealServer {
        name: vs.name_of(server),
        address: Some(server.address()),
        found_by: plan.lookup.as_ref().map(|_| plan.key.to_string()),
        state: match server.alive {
            true if known => out::Health::Up,
            false if failed => out::Health::Down,
            _ => out::Health::Unknown,
        },
        since: stamp(server.change.since),
        cause: server.change.cause.clone(),
        weight: out::Weight {
            configured: server.configured(plan),
            checks: server.added(plan),
            effective: wanted.map_or(0, |wanted| wanted.weight),
        },
        order: server.override_kind().map(|kind| override_status(kind, now)),
        ordered: server.operator_override.as_ref().map(|it| stamp(it.since)),
        set: wanted.is_some(),
        checks: server.checks.iter().map(|ck| check(vs, ck, details)).collect(),
        ..block(vs, server.block())
    };
    details.server(
        &kernel_destinations(&vs.plan, server.address(), plan.settings.model.forwarding),
        &mut shown,
    );
    shown
}

fn override_status(kind: OverrideKind, now: Now) -> out::Override {
    match kind {
        OverrideKind::Weight(weight) => out::Override::Weight { weight },
        OverrideKind::Draining { deadline, .. } => out::Override::Drain {
            deadline_in: deadline.map(|at| at.saturating_sub(now.mono).as_secs_f64()),
            finished: false,
        },
        OverrideKind::Drained => out::Override::Drain { deadline_in: None, finished: true },
        OverrideKind::Disabled => out::Override::Disable,
    }
}

fn check(vs: &VirtualServer, check: &Check, details: &mut impl Details) -> out::Check {
    let mut shown = out::Check {
        kind: check.plan.keyword().to_owned(),
        state: match (check.has_run, check.up && check.doubt == Doubt::None) {
            (false, _) => out::Health::Unknown,
            (true, true) => out::Health::Up,
            (true, false) => out::Health::Down,
        },
        since: stamp(check.since),
        last: check.detail.clone(),
        awaited: !check.has_run && !check.up,
        suspended: vs.suspended,
        ..Default::default()
    };
    details.check(check.id, &check.plan, &mut shown);
    shown
}

/// The keyword for `lvs_method`.
const fn method(forwarding: Forwarding) -> &'static str {
    match forwarding {
        Forwarding::Nat => "NAT",
        Forwarding::Dr => "DR",
        Forwarding::Tunnel(_) => "TUN",
        Forwarding::Other(_) => "",
    }
}

pub(super) fn settings(plan: &VsPlan) -> out::Settings {
    let model = &plan.model;
    let flags = [
        (SchedulerFlags::FLAG_1, "flag-1"),
        (SchedulerFlags::FLAG_2, "flag-2"),
        (SchedulerFlags::FLAG_3, "flag-3"),
    ];
    let flags = flags.into_iter().filter(|(flag, _)| model.scheduler_flags.contains(*flag));
    let script = |keyword: &str, command: Option<&Command>| {
        command.map(|command| (keyword.to_owned(), command.name().to_owned()))
    };
    let scripts = [
        script("quorum_up", model.quorum_up.as_deref()),
        script("quorum_down", model.quorum_down.as_deref()),
    ];
    out::Settings {
        delay_loop: model.delay_loop.as_secs_f64(),
        scheduler: model.scheduler.to_string(),
        flags: flags.map(|(_, name)| name.to_owned()).collect(),
        forwarding: method(model.forwarding).to_owned(),
        one_packet: model.one_packet,
        persistence_timeout: model.persistence_timeout.map(|timeout| timeout.as_secs()),
        persistence_granularity: model.persistence_granularity,
        persistence_engine: model.persistence_engine.clone(),
        virtualhost: model.virtualhost.as_deref().map(str::to_owned),
        alpha: model.alpha,
        omega: model.omega,
        ha_suspend: model.ha_suspend,
        smtp_alert: model.smtp_alert,
        scripts: scripts.into_iter().flatten().collect(),
        group: match &model.service {
            Service::Group(name) => Some(name.text.clone()),
            _ => None,
        },
        mark: match &model.service {
            Service::FwMark(mark) => Some(*mark),
            _ => None,
        },
        address: match &model.service {
            Service::Address(address) => Some(*address),
            _ => None,
        },
        ip_version: if model.family == keepalived_conf::model::Family::V6 { 6 } else { 4 },
    }
}
