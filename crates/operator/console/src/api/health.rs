//! The health of this node, for load balancers and monitoring.

use control::daemon::{Health, RoleState, Status};
use control::snapshot::{AnnouncementState, Item, Snapshot, State};

use crate::request::Response;

/// Status 200 without problems, else 503.
pub(crate) fn response(mut problems: Vec<String>, shows_problems: bool) -> Response {
    let healthy = problems.is_empty();
    if !shows_problems {
        problems.clear();
    }
    Response::json(if healthy { 200 } else { 503 }, &Health { healthy, problems })
}

/// The problems that keep this node from serving.
pub(crate) fn of_node(status: &Status) -> Vec<String> {
    let mut problems: Vec<String> = status.daemon.idle_warning().into_iter().collect();
    for role in status.daemon.roles.iter().filter(|role| role.name != "console") {
        match role.state {
            RoleState::Running => {}
            RoleState::Starting => problems.push(format!("the {} role is starting", role.name)),
            RoleState::Stopped => problems.push(format!("the {} role is not running", role.name)),
            RoleState::Silent => problems.push(format!("the {} role does not respond", role.name)),
        }
    }
    for instance in status.failover.iter().flat_map(|snapshot| &snapshot.instances) {
        if instance.state == State::Fault {
            problems.push(format!("{} is in FAULT: {}", instance.name, instance.faults.join("; ")));
        }
        let silent = instance.silent_masters().map(|it| it.address);
        for other in instance.second_master.iter().map(|it| it.address).chain(silent) {
            problems.push(format!("{}: {other} is MASTER as well", instance.name));
        }
        for address in instance.missing_addresses() {
            problems.push(format!("{} is MASTER without {}", instance.name, address.text));
        }
        // The other node receives our adverts, but this one is MASTER too.
        problems
            .extend(instance.barriers.iter().map(|it| format!("{}: {}", instance.name, it.what)));
        for other in &instance.rejected {
            let name = &instance.name;
            problems.push(format!("{name}: the adverts of {} are rejected", other.address));
        }
    }
    for it in status.failover.iter().flat_map(|snapshot| &snapshot.announcements) {
        if it.state == AnnouncementState::Withdrawn && !it.faults.is_empty() {
            problems.push(format!("{} is withdrawn: {}", it.name, it.faults.join("; ")));
        }
        if let Some(reason) = &it.unheard {
            problems.push(format!("{} is not announced to any router: {reason}", it.name));
        } else {
            let missing = it.missing_addresses().map(Item::address);
            problems.extend(missing.map(|ip| format!("{} is announced without {ip}", it.name)));
        }
    }
    if let Some(balancing) = status.balancing.as_ref().filter(|it| it.lacks_ipvs()) {
        let reason = balancing.ipvs.problem.as_deref().unwrap_or_default();
        problems.push(format!("no virtual server works: {reason}"));
    }
    if let Some(balancing) = status.balancing.as_ref().filter(|it| !it.ipvs.refused.is_empty()) {
        let mut services = balancing.virtual_servers.iter().flat_map(|it| &it.services);
        if let Some(missing) = services.find(|it| !it.set) {
            problems.push(format!("{} is missing from the kernel", missing.text));
        } else if let Some(empty) = balancing.virtual_servers.iter().find(|it| it.lacks_servers()) {
            problems.push(format!("{} has no real server in the kernel", empty.name));
        }
    }
    problems
}

/// Why this node is not the MASTER of an instance.
pub(crate) fn of_instance(routers: Option<&Snapshot>, name: &str) -> Vec<String> {
    let mut instances = routers.iter().flat_map(|snapshot| &snapshot.instances);
    let mut announcements = routers.iter().flat_map(|snapshot| &snapshot.announcements);
    if let Some(found) = announcements.find(|it| it.name == name) {
        let is_announced = found.state == AnnouncementState::Announced;
        return if is_announced { Vec::new() } else { vec![format!("{name} is not announced")] };
    }
    match instances.find(|instance| instance.name == name) {
        Some(instance) if instance.state == State::Master => Vec::new(),
        Some(instance) => vec![format!("{name} is {}", instance.state)],
        None => vec![format!("there is no vrrp_instance {name}")],
    }
}

#[cfg(test)]
mod tests {
    use control::balancing::{Balancing, RealServer, Service, VirtualServer, Weight};
    use control::daemon::{Daemon, Role};
    use control::snapshot::{DroppingRule, Instance};

    use super::*;

    fn node(state: State, role: RoleState) -> Status {
        let instance = Instance { name: "A".into(), state, ..Instance::default() };
        let snapshot = Snapshot { instances: vec![instance], ..Snapshot::default() };
        let role = Role { name: "failover".into(), state: role, ..Role::default() };
        let console = Role { name: "console".into(), ..Role::default() };
        let daemon = Daemon { roles: vec![role, console], ..Daemon::default() };
        Status { failover: Some(snapshot), daemon, ..Status::default() }
    }

    #[test]
    fn a_service_that_the_kernel_refuses_is_a_problem() {
        let services = vec![Service { text: "FWM 3".into(), ..Service::default() }];
        let virtual_servers = vec![VirtualServer { services, ..VirtualServer::default() }];
        let mut balancing = Balancing { virtual_servers, ..Balancing::default() };
        balancing.ipvs.available = true;
        balancing.ipvs.refused.push("the kernel has no scheduler mh".into());
        let status = Status { balancing: Some(balancing), ..Status::default() };
        assert_eq!(of_node(&status), ["FWM 3 is missing from the kernel"]);
    }

    #[test]
    fn a_service_whose_servers_the_kernel_refuses_is_a_problem() {
        let problems = |servers: [(u32, bool); 2]| {
            let real_servers = Vec::from(servers.map(|(effective, set)| RealServer {
                weight: Weight { effective, ..Weight::default() },
                set,
                ..RealServer::default()
            }));
            let web =
                VirtualServer { name: "FWM 3".into(), real_servers, ..VirtualServer::default() };
            let mut balancing = Balancing { virtual_servers: vec![web], ..Balancing::default() };
            balancing.ipvs.available = true;
            balancing.ipvs.refused.push("a server cannot be added".into());
            of_node(&Status { balancing: Some(balancing), ..Status::default() })
        };
        assert_eq!(problems([(1, false), (0, true)]), ["FWM 3 has no real server in the kernel"]);
        assert!(problems([(1, false), (1, true)]).is_empty());
        assert!(problems([(0, false), (0, false)]).is_empty());
    }

    #[test]
    fn a_node_is_healthy_as_long_as_it_can_take_over() {
        for (state, role, expected) in [
            (State::Master, RoleState::Running, 200),
            (State::Backup, RoleState::Running, 200),
            (State::Fault, RoleState::Running, 503),
            (State::Backup, RoleState::Silent, 503),
        ] {
            assert_eq!(response(of_node(&node(state, role)), true).status, expected);
        }
        let mut firewalled = node(State::Master, RoleState::Running);
        firewalled.failover.as_mut().unwrap().instances[0].barriers.push(DroppingRule::default());
        assert_eq!(response(of_node(&firewalled), true).status, 503);
        let mut without_address = node(State::Master, RoleState::Running);
        let missing = Item { set: false, ..Item::default() };
        without_address.failover.as_mut().unwrap().instances[0].addresses.push(missing);
        assert_eq!(response(of_node(&without_address), true).status, 503);
        // A kernel without IPVS matters only to virtual servers and synchronisation daemons.
        let balancing = Some(Balancing::default());
        let mut idle = Status { balancing, ..node(State::Master, RoleState::Running) };
        assert_eq!(response(of_node(&idle), true).status, 200);
        idle.balancing.as_mut().unwrap().ipvs.sync_daemons.push("master lo 7".to_owned());
        assert_eq!(response(of_node(&idle), true).status, 503);
        idle.balancing = Some(Balancing::default());
        idle.balancing.as_mut().unwrap().virtual_servers.push(VirtualServer::default());
        assert_eq!(response(of_node(&idle), true).status, 503);
        let node = node(State::Backup, RoleState::Running);
        assert_eq!(response(of_instance(node.failover.as_ref(), "A"), true).status, 503);
        assert_eq!(response(of_instance(node.failover.as_ref(), "B"), true).status, 503);
        assert_eq!(
            &**response(of_instance(node.failover.as_ref(), "A"), false).body,
            b"{\"healthy\":false}\n"
        );
    }
}
