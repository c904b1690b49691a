//! Turns the status of this node into a [`Health`]. No I/O.

use std::collections::BTreeSet;

use control::balancing;
use control::balancing::Balancing;
use control::daemon::{RoleState, Status};
use control::proxy::{Backend, ProxyStatus};
use control::snapshot::{Snapshot, State};

use super::probes::server_name;
use crate::health::{Count, Health, Subject};

/// The name of the proxy's subject and counter.
const PROXY: &str = "the proxy";

/// The node's health, and the servers that are out of service on purpose. `overridden` has those that `standfast
/// server` has drained or disabled: their state is DOWN once they are stopped.
pub(super) fn of(status: &Status, overridden: BTreeSet<String>) -> (Health, BTreeSet<String>) {
    let mut observation = Observation { health: Health::default(), exempt: overridden };
    let is_stopped = status.daemon.pid == 0;
    observation.add("the daemon".to_owned(), is_stopped.then(|| "is not running".to_owned()));
    for role in status.daemon.roles.iter().filter(|it| matches!(&*it.name, "failover" | "balancer"))
    {
        let fails = matches!(role.state, RoleState::Stopped | RoleState::Silent);
        observation
            .add(format!("the {} role", role.name), fails.then(|| "does not respond".into()));
    }
    status.failover.iter().for_each(|it| observation.add_routers(it));
    status.balancing.iter().for_each(|it| observation.add_real_servers(it));
    observation.add_proxies(&status.proxies);
    (observation.health, observation.exempt)
}

struct Observation {
    health: Health,
    exempt: BTreeSet<String>,
}

impl Observation {
    fn add(&mut self, name: String, failure: Option<String>) -> &mut Subject {
        let subject = self.health.subjects.entry(name).or_default();
        subject.failure = failure;
        subject
    }

    fn add_routers(&mut self, snapshot: &Snapshot) {
        for instance in &snapshot.instances {
            let failure = match instance.state {
                State::Fault => Some(format!("is in FAULT: {}", instance.faults.join("; "))),
                _ => instance.is_split().then(|| "conflicts with another MASTER".to_owned()),
            };
            self.add(format!("vrrp_instance {}", instance.name), failure);
            match instance.state {
                State::Master => {
                    self.health
                        .holds
                        .extend(instance.addresses.iter().map(|it| it.address().into()));
                }
                State::Init => self.health.is_undecided = true,
                State::Backup => self.health.is_undecided |= instance.master.is_none(),
                State::Fault => {}
            }
        }
        for it in &snapshot.announcements {
            let failure =
                (!it.faults.is_empty()).then(|| format!("fails: {}", it.faults.join("; ")));
            self.add(format!("announce_instance {}", it.name), failure);
        }
        self.health.is_backup = !snapshot.instances.is_empty()
            && snapshot.announcements.is_empty()
            && snapshot.instances.iter().all(|it| it.state != State::Master);
    }

    fn add_real_servers(&mut self, balancing: &Balancing) {
        for service in balancing.virtual_servers.iter().filter(|it| !it.suspended) {
            for server in &service.real_servers {
                let is_out = matches!(
                    server.order,
                    Some(balancing::Override::Drain { .. } | balancing::Override::Disable)
                );
                let is_checked = server.checks.iter().all(|it| it.last_time.is_some());
                self.health.is_undecided |= !is_checked && !is_out;
                let fails = is_checked && !is_out && server.state == balancing::Health::Down;
                let failure = fails.then(|| format!("is DOWN: {}", server.cause));
                self.add(format!("real_server {} of {}", server.name, service.name), failure)
                    .address = server.address.map(|it| it.to_string());
            }
        }
    }

    fn add_proxies(&mut self, proxies: &[ProxyStatus]) {
        let serving: Vec<_> = proxies.iter().filter(|it| !it.stopping).collect();
        let failure = match serving.iter().any(|it| it.silent || it.stalled) {
            true => Some("does not respond"),
            false => serving.is_empty().then_some("is not running"),
        };
        self.add(PROXY.to_owned(), failure.map(str::to_owned));
        for proxy in serving.into_iter().filter(|it| !it.silent) {
            self.count(PROXY.to_owned(), proxy.traffic.requests, proxy.traffic.errors);
            proxy.backends.iter().for_each(|it| self.add_backend(it));
        }
    }

    fn add_backend(&mut self, backend: &Backend) {
        let mut is_explained = false;
        for server in &backend.servers {
            let (name, state) = (server_name(&backend.name, &server.name), &server.state);
            let is_overridden = self.exempt.contains(&name);
            let is_out =
                is_overridden || ["MAINT", "DRAIN", "NOLB"].iter().any(|it| state.starts_with(it));
            let is_down = state.starts_with("DOWN");
            // `UP 1/3` has failed a check, or waits for its first one.
            self.health.is_undecided |= !is_out && state.starts_with("UP ");
            let is_checked = !server.check.starts_with("Initializing");
            self.health.is_undecided |= !is_out && !is_checked;
            is_explained |= is_down || is_overridden;
            let failure = (is_down && is_checked && !is_out).then(|| {
                format!("is DOWN: {}", server.check).trim_end_matches([':', ' ']).to_owned()
            });
            self.add(name.clone(), failure).address =
                Some(server.address.clone()).filter(|it| !it.is_empty());
            self.exempt.extend(is_out.then_some(name));
        }
        let name = format!("backend {}", backend.name);
        self.count(name.clone(), backend.requests, backend.errors);
        let fails = backend.state == "DOWN" && !is_explained;
        self.add(name, fails.then(|| "has no server in service".to_owned())).may_start_failed =
            true;
    }

    fn count(&mut self, name: String, requests: u64, errors: u64) {
        let sum: &mut Count = self.health.counters.entry(name).or_default();
        (sum.requests, sum.errors) = (sum.requests + requests, sum.errors + errors);
    }
}

#[cfg(test)]
mod tests {
    use control::proxy::Server;

    use super::*;

    fn observe(state: &str, check: &str, overridden: &[&str]) -> (Vec<String>, bool) {
        let server = Server {
            name: "a".into(),
            state: state.into(),
            check: check.into(),
            ..Server::default()
        };
        let state = if state.starts_with("UP") { "UP" } else { "DOWN" }.into();
        let backend =
            Backend { name: "app".into(), state, servers: vec![server], ..Backend::default() };
        let proxies = vec![ProxyStatus { backends: vec![backend], ..ProxyStatus::default() }];
        let overridden = overridden.iter().map(ToString::to_string).collect();
        let (mut health, _) = of(&Status { proxies, ..Status::default() }, overridden);
        health.subjects.remove("the daemon");
        let failures = health.subjects.into_iter();
        let failures = failures.filter_map(|(name, it)| Some(format!("{name} {}", it.failure?)));
        (failures.collect(), health.is_undecided)
    }

    #[test]
    fn a_drained_server_may_be_down() {
        let down = vec!["server app/a is DOWN: refused".to_owned()];
        assert_eq!(observe("DOWN", "refused", &[]), (down, false));
        assert_eq!(observe("DOWN", "refused", &["server app/a"]), (vec![], false));
        let empty = vec!["backend app has no server in service".to_owned()];
        assert_eq!(observe("MAINT", "", &[]), (empty, false));
    }

    #[test]
    fn check_without_a_result_leaves_the_health_undecided() {
        assert_eq!(observe("UP 1/3", "refused", &[]), (vec![], true));
        assert_eq!(observe("UP", "Initializing", &[]), (vec![], true));
        assert_eq!(observe("UP", "Layer4 check passed", &[]), (vec![], false));
    }
}
