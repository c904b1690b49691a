//! The state in OpenMetrics format. A test checks that the documentation lists every metric.

use std::collections::{BTreeMap, HashMap};
use std::fmt::{Display, Write as _};
use std::time::Duration;

use control::balancing::{Balancing, Counters, Health, RealServer, VirtualServer};
use control::daemon::{RoleState, Status};
use control::overview::{Kind, Nodes, Weight};
use control::snapshot::{Instance, Session, State, Statistics};

/// The media type of the response.
pub(crate) const CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// When a scrape stops waiting for the comparison with other nodes. Prometheus waits for 10 s.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(9);

/// Labels of a sample: name and value.
type Labels<'a> = &'a [(&'a str, &'a str)];

/// A metric's name, its help text, and the function that reads its value.
type Metric<T> = (&'static str, &'static str, fn(&T) -> u64);

/// The output, built one metric family at a time.
#[derive(Default)]
struct Text(String);

impl Text {
    fn family(&mut self, name: &str, kind: &str, help: &str) -> Family<'_> {
        let _ = writeln!(self.0, "# TYPE standfast_{name} {kind}\n# HELP standfast_{name} {help}");
        let suffix = if kind == "counter" { "_total" } else { "" };
        Family { text: &mut self.0, name: format!("standfast_{name}{suffix}") }
    }

    fn gauge(&mut self, name: &str, help: &str) -> Family<'_> {
        self.family(name, "gauge", help)
    }

    fn counter(&mut self, name: &str, help: &str) -> Family<'_> {
        self.family(name, "counter", help)
    }
}

/// The samples of one name.
struct Family<'t> {
    text: &'t mut String,
    name: String,
}

impl Family<'_> {
    fn add(&mut self, labels: Labels<'_>, value: impl Display) {
        self.text.push_str(&self.name);
        for (index, (name, value)) in labels.iter().enumerate() {
            let value = value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
            let _ = write!(self.text, "{}{name}=\"{value}\"", if index == 0 { '{' } else { ',' });
        }
        let end = if labels.is_empty() { "" } else { "}" };
        let _ = writeln!(self.text, "{end} {value}");
    }
}

/// All metrics.
pub(crate) fn text(status: &Status, nodes: &Nodes) -> String {
    let mut text = Text::default();
    daemon(&mut text, status);
    drift(&mut text, status, nodes);
    if let Some(snapshot) = &status.failover {
        vrrp(&mut text, &snapshot.instances);
        let mut announced =
            text.gauge("announced", "1 if this node announces the instance to the routers");
        for it in &snapshot.announcements {
            announced.add(&[("announce_instance", &it.name)], u8::from(it.reaches_routers()));
        }
        let mut missing =
            text.gauge("announce_addresses_missing", "Addresses missing on an announced instance");
        for it in &snapshot.announcements {
            missing.add(&[("announce_instance", &it.name)], it.missing_addresses().count());
        }
        let mut up = text.gauge("tracker_up", "1 if a tracked script, interface or process is up");
        for tracker in &snapshot.trackers {
            let labels = [("kind", &*tracker.kind), ("name", &*tracker.name)];
            match &*tracker.state {
                "up" => up.add(&labels, 1),
                "down" => up.add(&labels, 0),
                _ => {}
            }
        }
        bfd(&mut text, &snapshot.sessions);
    }
    if let Some(balancing) = &status.balancing {
        balancer(&mut text, balancing);
    }
    text.0 + "# EOF\n"
}

fn daemon(text: &mut Text, status: &Status) {
    let daemon = &status.daemon;
    // Not of type `info`: a parser of Prometheus' older format would reject the whole text.
    text.gauge("build_info", "Standfast version").add(&[("version", &daemon.version)], 1);
    text.gauge("start_time_seconds", "When the daemon started").add(&[], seconds(daemon.started));
    text.gauge("config_generation", "Generation of the active configuration")
        .add(&[], daemon.config_generation);
    let nodes = status.failover.iter().map(|it| &it.node);
    let mut nodes = nodes.chain(status.balancing.iter().map(|it| &it.node));
    let is_refused = nodes.any(|node| node.reload_refused.is_some())
        || status.proxies.iter().any(|proxy| proxy.reload_refused.is_some());
    text.gauge("reload_refused", "1 if the last reload was refused").add(&[], u8::from(is_refused));
    let is_stalled = status.proxies.iter().any(|proxy| proxy.stalled && !proxy.stopping);
    text.gauge("proxy_stalled", "1 if a proxy thread is stalled").add(&[], u8::from(is_stalled));
    let is_unfit = status.failover.as_ref().is_some_and(|it| !it.unfit.is_empty());
    text.gauge("unfit", "1 if this node holds virtual IPs only as a last resort")
        .add(&[], u8::from(is_unfit));
    let mut up = text.gauge("role_up", "1 if a role is running and responding");
    for role in daemon.roles.iter().filter(|role| role.name != "console") {
        up.add(&[("role", &role.name)], u8::from(role.state == RoleState::Running));
    }
    let mut crashes = text.counter("role_crashes", "Crashes of a role");
    for role in &daemon.roles {
        crashes.add(&[("role", &role.name)], role.crashes);
    }
}

fn drift(text: &mut Text, status: &Status, nodes: &Nodes) {
    let unintended = nodes.drift().filter(|(_, problem)| problem.weight != Weight::Intended);
    let found: Vec<_> = unintended.map(|(node, problem)| (node, problem.kind)).collect();
    let mut drift = text.gauge("drift", "1 if a node of the group has drifted in this way");
    for node in nodes.nodes.iter().filter(|it| it.address.is_none() || it.listed) {
        for (kind, name) in Kind::DRIFT {
            let has_drifted = found.contains(&(&node.name, Some(kind)));
            drift.add(&[("node", &node.name), ("kind", name)], u8::from(has_drifted));
        }
    }
    // While a reload replaces a process, two of them have the same links.
    let mut links: BTreeMap<_, bool> = BTreeMap::new();
    for link in status.proxies.iter().filter(|it| !it.stopping).flat_map(|it| &it.peers) {
        *links.entry((&link.section, &link.name)).or_default() |= link.down_for.is_none();
    }
    let mut up = text.gauge("peer_up", "1 if the link to a member of a peers section is up");
    for ((section, name), is_up) in links {
        up.add(&[("peers", section), ("peer", name)], u8::from(is_up));
    }
}

fn vrrp(text: &mut Text, instances: &[Instance]) {
    let each = |family: Family<'_>, value: &dyn Fn(&Instance) -> f64| {
        let mut family = family;
        for instance in instances {
            family.add(&[("vrrp_instance", &instance.name)], value(instance));
        }
    };
    each(text.gauge("vrrp_priority", "Effective priority"), &|i| f64::from(i.priority.effective));
    each(text.gauge("vrrp_priority_configured", "Configured priority"), &|i| {
        f64::from(i.priority.base)
    });
    each(text.gauge("vrrp_last_transition_seconds", "When the state last changed"), &|i| {
        seconds(i.since)
    });
    each(
        text.gauge("vrrp_split", "1 if two nodes are MASTER or reject each other's adverts"),
        &|i| f64::from(u8::from(i.is_split())),
    );
    each(text.gauge("vrrp_two_masters", "1 if this MASTER has detected another MASTER"), &|i| {
        f64::from(u8::from(i.second_master.is_some() || !i.duplicates.is_empty()))
    });
    each(text.gauge("vrrp_addresses_missing", "Addresses missing on a MASTER"), &|i| {
        i.missing_addresses().count() as f64
    });
    each(text.gauge("vrrp_draining", "1 while this node serves connections after a move"), &|i| {
        f64::from(u8::from(i.drain.is_some()))
    });
    each(text.gauge("vrrp_drain_connections", "Connections that remain in a drain"), &|i| {
        i.drain.as_ref().and_then(|it| it.connections).unwrap_or_default() as f64
    });
    each(
        text.gauge("vrrp_forwarding_nodes", "Draining nodes that this MASTER forwards to"),
        &|i| i.forwarding.len() as f64,
    );
    let mut state =
        text.gauge("vrrp_state", "1 for the current state of an instance, 0 for the others");
    for instance in instances {
        for each in [State::Init, State::Backup, State::Master, State::Fault] {
            let labels = [("vrrp_instance", &*instance.name), ("state", &*each.to_string())];
            state.add(&labels, u8::from(instance.state == each));
        }
    }
    let counters: [Metric<Statistics>; 6] = [
        ("vrrp_adverts_received", "Adverts received", |c| c.advert_rcvd),
        ("vrrp_adverts_sent", "Adverts sent", |c| c.advert_sent),
        ("vrrp_became_master", "Transitions to MASTER", |c| c.become_master),
        ("vrrp_released_master", "Transitions from MASTER", |c| c.release_master),
        ("vrrp_resignations_received", "Adverts with priority 0 received", |c| c.pri_zero_rcvd),
        ("vrrp_resignations_sent", "Adverts with priority 0 sent", |c| c.pri_zero_sent),
    ];
    for (name, help, value) in counters {
        let mut family = text.counter(name, help);
        for instance in instances {
            family.add(&[("vrrp_instance", &instance.name)], value(&instance.counters));
        }
    }
    let mut errors = text.counter("vrrp_errors", "Rejected adverts, by reason");
    for Instance { name, counters: c, .. } in instances {
        for (reason, count) in [
            ("length", c.packet_len_err),
            ("interval", c.advert_interval_err),
            ("ttl", c.ip_ttl_err),
            ("type", c.invalid_type_rcvd),
            ("addresses", c.addr_list_err),
            ("authentication_type", c.invalid_authtype + c.authtype_mismatch),
            ("authentication", c.auth_failure + c.auth_ext_invalid_hmac),
            ("hmac_missing", c.auth_ext_missing),
            ("hmac_malformed", c.auth_ext_malformed),
            ("hmac_unknown_key", c.auth_ext_unknown_key),
            ("hmac_stale", c.auth_ext_stale),
            ("hmac_replay", c.auth_ext_replay),
            ("version", c.version_err),
            ("checksum", c.checksum_err),
            ("sender", c.sender_err),
        ] {
            errors.add(&[("vrrp_instance", name), ("reason", reason)], count);
        }
    }
}

fn bfd(text: &mut Text, sessions: &[Session]) {
    let each = |family: Family<'_>, value: &dyn Fn(&Session) -> f64| {
        let mut family = family;
        for session in sessions {
            let name = session.name.as_deref().unwrap_or_default();
            let neighbor = session.neighbor.to_string();
            // A neighbour may have the same link-local address on each VLAN.
            let interface = session.interface.as_deref().unwrap_or_default();
            let labels = [("bfd", name), ("neighbor", &neighbor), ("interface", interface)];
            family.add(&labels, value(session));
        }
    };
    each(text.gauge("bfd_up", "1 if a BFD session is up"), &|it| {
        f64::from(u8::from(it.state == "Up"))
    });
    each(text.gauge("bfd_detection_seconds", "BFD detection time"), &|it| {
        it.detection_time.unwrap_or_default()
    });
    each(text.counter("bfd_failures", "How often a BFD session went down"), &|it| {
        it.failures as f64
    });
}

/// Gives each virtual server a unique label. Blocks may share a name, and Prometheus drops duplicate series.
fn labelled(all: &[VirtualServer]) -> Vec<(String, &VirtualServer)> {
    let mut seen = HashMap::new();
    let labels =
        all.iter().map(|v| match *seen.entry(&v.name).and_modify(|n| *n += 1).or_insert(1) {
            1 => v.name.clone(),
            number => format!("{} #{number}", v.name),
        });
    labels.zip(all).collect()
}

fn balancer(text: &mut Text, balancing: &Balancing) {
    let all = labelled(&balancing.virtual_servers);
    text.gauge("ipvs_available", "1 if the kernel has IPVS")
        .add(&[], u8::from(balancing.ipvs.available));
    text.counter("ipvs_repairs", "External IPVS changes that were reverted")
        .add(&[], balancing.ipvs.repaired);
    let virtual_servers: [Metric<VirtualServer>; 4] = [
        ("virtual_server_up", "1 if a virtual server has its quorum and is in the kernel", |v| {
            (v.state == Health::Up && v.services.iter().all(|it| it.set) && !v.lacks_servers())
                .into()
        }),
        ("virtual_server_weight", "Total weight of the real servers that are up", |v| v.weight),
        ("virtual_server_quorum", "Weight required for the quorum", |v| v.quorum.into()),
        ("virtual_server_sorry", "1 if the sorry server is in use", |v| {
            v.sorry_server.as_ref().is_some_and(|sorry| sorry.active).into()
        }),
    ];
    for (name, help, value) in virtual_servers {
        let mut family = text.gauge(name, help);
        for (label, v) in &all {
            family.add(&[("virtual_server", label)], value(v));
        }
    }
    let real_servers: [Metric<RealServer>; 4] = [
        ("real_server_up", "1 if a real server passes its health checks", |r| r.is_up().into()),
        ("real_server_weight", "Weight of a real server in the kernel", |r| {
            r.weight.effective.into()
        }),
        (
            "real_server_overridden",
            "1 if an operator has drained or disabled a real server, or set its weight",
            |r| r.order.is_some().into(),
        ),
        ("real_server_failures", "Consecutive failed health checks", |r| {
            r.checks.iter().map(|check| u64::from(check.failures)).sum()
        }),
    ];
    let servers =
        || all.iter().flat_map(|(label, v)| v.real_servers.iter().map(move |r| (&**label, r)));
    for (name, help, value) in real_servers {
        let mut family = text.gauge(name, help);
        for (v, r) in servers() {
            family.add(&[("virtual_server", v), ("real_server", &r.name)], value(r));
        }
    }
    let mut open = text.gauge("ipvs_open_connections", "Connections in the IPVS connection table");
    for (v, r) in servers() {
        for (state, count) in
            [("active", r.connections.active), ("inactive", r.connections.inactive)]
        {
            let labels = [("virtual_server", v), ("real_server", &*r.name), ("state", state)];
            open.add(&labels, count);
        }
    }
    let counters: [Metric<Counters>; 5] = [
        ("ipvs_connections", "Connections scheduled", |c| c.connections),
        ("ipvs_packets_in", "Packets from clients", |c| c.packets_in),
        ("ipvs_packets_out", "Packets to clients (NAT only)", |c| c.packets_out),
        ("ipvs_bytes_in", "Bytes from clients", |c| c.bytes_in),
        ("ipvs_bytes_out", "Bytes to clients (NAT only)", |c| c.bytes_out),
    ];
    for (name, help, value) in counters {
        let mut family = text.counter(name, help);
        for (v, r) in servers() {
            let labels = [("virtual_server", v), ("real_server", &*r.name)];
            family.add(&labels, value(&r.counters));
        }
    }
}

fn seconds(time: control::Timestamp) -> f64 {
    time.micros as f64 / 1e6
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use control::Snapshot;
    use control::balancing::Service;
    use control::daemon::{Daemon, Role};
    use control::overview::{Node, Problem};
    use control::proxy::{PeerLink, ProxyStatus};
    use control::snapshot::{Announcement, AnnouncementState, Tracker};

    use super::*;

    fn text(status: &Status) -> String {
        super::text(status, &Nodes { nodes: vec![Node::default()], ..Nodes::default() })
    }

    #[test]
    fn drift_is_labelled_with_its_node_and_kind() {
        for (kind, name) in Kind::DRIFT {
            assert_eq!(serde_json::to_value(kind).unwrap(), name);
        }
        let problem =
            |kind| Problem { kind: Some(kind), subject: "lb2".into(), ..Problem::default() };
        let here = Node {
            name: "lb1".into(),
            problems: vec![problem(Kind::NotReloaded)],
            ..Node::default()
        };
        let address = Some([198, 51, 100, 12].into());
        let other = Node { name: "lb2".into(), address, listed: true, ..Node::default() };
        let nodes = Nodes { nodes: vec![here, other], problems: vec![problem(Kind::OtherMap)] };
        let text = super::text(&Status::default(), &nodes);
        let drifted =
            text.lines().filter(|it| it.starts_with("standfast_drift") && it.ends_with(" 1"));
        let expected = [
            r#"standfast_drift{node="lb1",kind="not-reloaded"} 1"#,
            r#"standfast_drift{node="lb2",kind="other-map"} 1"#,
        ];
        assert_eq!(drifted.collect::<Vec<_>>(), expected);
    }

    fn full_status() -> Status {
        let instance =
            Instance { name: "A\"\\\n".into(), state: State::Master, ..Instance::default() };
        let tracker = Tracker {
            kind: "script".into(),
            name: "s".into(),
            state: "up".into(),
            ..Tracker::default()
        };
        let session = Session {
            name: Some("b".into()),
            neighbor: [198, 51, 100, 1].into(),
            interface: None,
            state: "Up".into(),
            since: control::Timestamp::default(),
            diagnostic: String::new(),
            interval: Some(0.01),
            detection_time: Some(0.03),
            sent: 0,
            received: 0,
            failures: 0,
        };
        let real = RealServer { name: "r".into(), ..RealServer::default() };
        let web = VirtualServer {
            name: "v".into(),
            real_servers: vec![real],
            ..VirtualServer::default()
        };
        let role = Role { name: "failover".into(), ..Role::default() };
        Status {
            failover: Some(Snapshot {
                instances: vec![instance],
                trackers: vec![tracker],
                sessions: vec![session],
                announcements: vec![Announcement { name: "w".into(), ..Announcement::default() }],
                ..Snapshot::default()
            }),
            balancing: Some(Balancing { virtual_servers: vec![web], ..Balancing::default() }),
            daemon: Daemon { roles: vec![role], ..Daemon::default() },
            proxies: vec![ProxyStatus {
                peers: vec![PeerLink::default()],
                ..ProxyStatus::default()
            }],
        }
    }

    #[test]
    fn every_sample_belongs_to_the_family_before_it() {
        let text = text(&full_status());
        assert!(text.ends_with("\n# EOF\n"));
        assert!(
            text.contains(r#"standfast_vrrp_state{vrrp_instance="A\"\\\n",state="MASTER"} 1"#),
            "{text}"
        );
        let mut types = text.lines().filter(|line| line.starts_with("# TYPE "));
        assert!(types.all(|it| it.ends_with(" gauge") || it.ends_with(" counter")), "{text}");
        let mut family = "";
        for line in text.lines().filter(|line| *line != "# EOF") {
            match line.strip_prefix("# TYPE ") {
                Some(rest) => family = rest.split(' ').next().unwrap(),
                None if line.starts_with("# HELP ") => {}
                None => assert!(line.starts_with(family), "{line} after {family}"),
            }
        }
    }

    #[test]
    fn duplicate_names_and_addresses_get_distinct_series() {
        let mut status = full_status();
        status.balancing.as_mut().unwrap().virtual_servers.extend_from_within(..);
        let sessions = &mut status.failover.as_mut().unwrap().sessions;
        sessions.push(Session { interface: Some("eth1".into()), ..sessions[0].clone() });
        let text = text(&status);
        assert_eq!(text.lines().collect::<BTreeSet<_>>().len(), text.lines().count(), "{text}");
    }

    #[test]
    fn a_service_is_up_only_if_the_kernel_has_it_and_its_servers() {
        for (service, server) in [(false, true), (true, false), (true, true)] {
            let mut status = full_status();
            let web = &mut status.balancing.as_mut().unwrap().virtual_servers[0];
            web.state = Health::Up;
            web.services.push(Service { set: service, ..Service::default() });
            web.real_servers = vec![RealServer { set: server, ..RealServer::default() }];
            web.real_servers[0].weight.effective = 1;
            let is_up = text(&status).contains(r#"virtual_server_up{virtual_server="v"} 1"#);
            assert_eq!(is_up, service && server);
        }
    }

    #[test]
    fn nothing_is_announced_without_a_routing_daemon() {
        for (unheard, value) in [(None, 1), (Some("bgpd does not run".to_owned()), 0)] {
            let mut status = full_status();
            let web = &mut status.failover.as_mut().unwrap().announcements[0];
            (web.state, web.unheard) = (AnnouncementState::Announced, unheard);
            assert!(text(&status).contains(&format!(r#"{{announce_instance="w"}} {value}"#)));
        }
    }

    #[test]
    fn stalled_thread_counts_until_its_worker_is_replaced() {
        for (stalled, stopping, value) in [(false, false, 0), (true, false, 1), (true, true, 0)] {
            let proxies = vec![ProxyStatus { stopping, stalled, ..ProxyStatus::default() }];
            let text = text(&Status { proxies, ..Status::default() });
            assert!(text.contains(&format!("\nstandfast_proxy_stalled {value}\n")), "{text}");
        }
    }

    #[test]
    fn an_unchecked_server_is_up() {
        let virtual_servers = vec![VirtualServer {
            name: "FWM 5".into(),
            real_servers: vec![RealServer { name: "r".into(), ..RealServer::default() }],
            ..VirtualServer::default()
        }];
        let balancing = Some(Balancing { virtual_servers, ..Balancing::default() });
        let text = text(&Status { balancing, ..Status::default() });
        let sample = r#"real_server_up{virtual_server="FWM 5",real_server="r"} 1"#;
        assert!(text.contains(sample), "{text}");
    }

    #[test]
    fn the_documentation_names_every_metric_and_no_other() {
        let text = text(&full_status());
        let samples = text.lines().filter(|line| !line.starts_with('#'));
        let names: BTreeSet<&str> =
            samples.map(|line| line.split(['{', ' ']).next().unwrap()).collect();
        let page = include_str!("../../../../../docs/api.md");
        let documented: BTreeSet<&str> =
            page.split('`').skip(1).step_by(2).filter(|it| it.starts_with("standfast_")).collect();
        assert_eq!(names, documented);
    }
}
