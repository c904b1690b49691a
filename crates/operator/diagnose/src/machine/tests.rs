//! Hosts with one fault each. The fault must be reported first, with a command that fixes it.

use std::path::PathBuf;

use haproxy_cfg::model::Config;
use keepalived_conf::adverts::FirewallDrop;
use keepalived_conf::model::{Model, Network};
use netlink::nftables::RuleLocation;

use super::snapshot::{
    AddressProbe, Bond, Certificate, HostSnapshot, Interface, Modules, Program, Routing,
};
use super::{Severity, Subject, examine};

const VRRP: &str = "
vrrp_instance WEB {
    interface eth0
    virtual_router_id 51
    priority 150
    virtual_ipaddress {
        192.0.2.100/24
    }
}
";

fn model(text: &str) -> Model {
    let loaded = keepalived_conf::load_text(text, &keepalived_conf::Options::default());
    keepalived_conf::lower::lower(&loaded.tree, &keepalived_conf::lower::BuiltinNames).model
}

fn config(text: &str) -> Config {
    let files = haproxy_cfg::Memory::default().with("/h.cfg", text);
    let loaded =
        haproxy_cfg::load(&[PathBuf::from("/h.cfg")], &haproxy_cfg::Options::default(), &files);
    loaded.config.unwrap_or_else(|| panic!("{:?}", loaded.findings))
}

fn healthy() -> HostSnapshot {
    let network = |text: &str, prefix| Network::new(text.parse().unwrap(), prefix);
    HostSnapshot {
        kernel: Some((6, 1)),
        is_clock_synchronized: Some(true),
        interfaces: vec![Interface {
            name: "eth0".into(),
            is_up: true,
            is_running: true,
            has_multicast: true,
            addresses: vec![network("192.0.2.1", 24)],
            ..Interface::default()
        }],
        ..HostSnapshot::default()
    }
}

/// The names of a host's findings, worst first.
fn names(host: &HostSnapshot, text: &str, proxy: Option<&Config>) -> Vec<&'static str> {
    let model = model(text);
    let examination = examine(&Subject { host, model: &model, proxy });
    for finding in &examination.findings {
        assert!(!finding.remedy.is_empty(), "{finding:?}");
    }
    examination.findings.iter().map(|it| it.name).collect()
}

fn findings_with(change: impl FnOnce(&mut HostSnapshot)) -> Vec<&'static str> {
    let mut host = healthy();
    change(&mut host);
    names(&host, VRRP, None)
}

#[test]
fn healthy_host_passes_all_checks() {
    let (host, model) = (healthy(), model(VRRP));
    let examination = examine(&Subject { host: &host, model: &model, proxy: None });
    assert_eq!(examination.findings, []);
    assert!(examination.passed.contains(&"firewall") && examination.passed.contains(&"clock"));
    // Areas that do not apply to the configuration are not listed.
    for area in ["announcements", "IPVS", "scripts", "proxy", "certificates"] {
        assert!(!examination.passed.contains(&area), "{area}");
    }
}

#[test]
fn a_firewall_that_drops_adverts_comes_first() {
    let location =
        RuleLocation { family: "inet", table: "filter".into(), chain: "input".into(), rule: None };
    let barrier = FirewallDrop {
        instances: vec!["WEB".into()],
        interface: "eth0".into(),
        is_outgoing: false,
        protocol: 112,
        location,
    };
    let host =
        HostSnapshot { barriers: vec![barrier], is_clock_synchronized: Some(false), ..healthy() };
    assert_eq!(names(&host, VRRP, None), ["firewall-drops-vrrp", "clock-not-kept"]);
    let model = model(VRRP);
    let findings = examine(&Subject { host: &host, model: &model, proxy: None }).findings;
    assert_eq!(findings[0].remedy, ["nft insert rule inet filter input meta l4proto 112 accept"]);
}

#[test]
fn interfaces_must_be_able_to_carry_a_virtual_router() {
    assert_eq!(findings_with(|it| it.interfaces[0].name = "eth1".into()), ["no-interface"]);
    assert_eq!(findings_with(|it| it.interfaces[0].is_up = false), ["interface-down"]);
    assert_eq!(findings_with(|it| it.interfaces[0].is_running = false), ["no-carrier"]);
    assert_eq!(findings_with(|it| it.interfaces[0].addresses.clear()), ["no-address"]);
    assert_eq!(findings_with(|it| it.interfaces[0].has_multicast = false), ["no-multicast"]);
    assert_eq!(
        findings_with(|it| it.cloud = Some("Amazon EC2".into())),
        ["cloud-without-multicast"]
    );
    let ports = vec![("eth1".to_owned(), true), ("eth2".to_owned(), false)];
    let bond = Bond { monitoring: 0, has_arp_monitoring: false, ports };
    assert_eq!(
        findings_with(|it| it.interfaces[0].bond = Some(bond)),
        ["bond-unwatched", "bond-degraded"]
    );
}

#[test]
fn duplicate_address_is_an_error_but_a_remote_master_is_not() {
    let probe = |is_ours, others: &[&str]| AddressProbe {
        address: [192, 0, 2, 100].into(),
        interface: "eth0".into(),
        is_ours,
        static_address: None,
        others: others.iter().map(|it| (*it).to_owned()).collect(),
    };
    let with = |probe| findings_with(|it| it.address_probes = vec![probe]);
    assert_eq!(with(probe(true, &["02:00:00:00:00:02"])), ["duplicate-address"]);
    assert_eq!(with(probe(false, &["02::2", "02::3"])), ["duplicate-address"]);
    assert!(with(probe(false, &["02::2"])).is_empty());

    let by_hand = Some(Network::new([192, 0, 2, 100].into(), 24));
    let host = HostSnapshot {
        address_probes: vec![AddressProbe { static_address: by_hand, ..probe(true, &["02::2"]) }],
        ..healthy()
    };
    let model = model(VRRP);
    let findings = examine(&Subject { host: &host, model: &model, proxy: None }).findings;
    assert!(findings[0].remedy[0].ends_with("&& ip address del 192.0.2.100/24 dev eth0"));
}

#[test]
fn drain_requirements_apply_only_in_a_group() {
    let group = format!("global_defs {{\n api_node 192.0.2.2\n api_token /token\n}}\n{VRRP}");
    let faults: [(fn(&mut HostSnapshot), _); 5] = [
        (|it| it.kernel = Some((5, 10)), "cannot-drain"),
        (|it| it.drain_rules_error = Some("not supported".into()), "cannot-drain"),
        (|it| it.lacks_tun = true, "cannot-drain"),
        (|it| it.lacks_socket_destroy = true, "cannot-reset"),
        (|it| it.interfaces[0].has_large_receive_offload = true, "large-receive-offload"),
    ];
    assert_eq!(names(&healthy(), &group, None), [""; 0]);
    for (fault, name) in faults {
        let mut host = healthy();
        fault(&mut host);
        assert_eq!(names(&host, &group, None)[0], name);
        assert!(!names(&host, VRRP, None).contains(&name), "{name} without a group");
    }
}

#[test]
fn the_required_kernel_version_depends_on_the_configuration() {
    let remedies = |kernel, text: &str| -> Vec<String> {
        let (host, model) = (HostSnapshot { kernel: Some(kernel), ..healthy() }, model(text));
        let findings = examine(&Subject { host: &host, model: &model, proxy: None }).findings;
        findings.into_iter().filter(|it| it.name == "old-kernel").flat_map(|it| it.remedy).collect()
    };
    assert_eq!(remedies((5, 2), VRRP), ["upgrade to Linux 5.3 or later"]);
    assert!(remedies((5, 3), VRRP).is_empty());

    let global = "global_defs {\n nftables_ipvs\n}\n";
    let group = "virtual_server_group web {\n 198.51.100.1-9 80\n}\n\
                 virtual_server group web {\n protocol TCP\n real_server 203.0.113.1 80 {\n }\n}\n";
    let both = format!("{global}{group}");
    assert_eq!(remedies((5, 2), &both), ["upgrade to Linux 5.6 or later"]);
    assert_eq!(remedies((5, 5), &both), ["upgrade to Linux 5.6 or later"]);
    assert!(remedies((5, 6), &both).is_empty());
    assert!(remedies((5, 5), global).is_empty());
    assert!(remedies((5, 5), group).is_empty());
}

#[test]
fn full_disk_is_reported() {
    assert_eq!(findings_with(|it| it.full_folders = vec!["/etc"]), ["disk-full"]);
}

#[test]
fn kernel_settings_are_reported_only_if_they_break_something() {
    let set = |host: &mut HostSnapshot, pairs: &[(&str, &str)]| {
        host.settings.extend(pairs.iter().map(|(a, b)| ((*a).to_owned(), (*b).to_owned())));
    };
    let strict = [("net/ipv4/conf/eth0/rp_filter", "1")];
    assert!(
        findings_with(|it| set(it, &strict)).is_empty(),
        "a single interface has symmetric routes"
    );
    let twice = findings_with(|it| {
        set(it, &strict);
        let mut other = it.interfaces[0].clone();
        other.name = "eth1".into();
        it.interfaces.push(other);
    });
    assert_eq!(twice, ["reverse-path-filter"]);
    let without_address = |level, lines: &str| {
        let mut host = healthy();
        host.interfaces[0].addresses.clear();
        set(&mut host, &[("net/ipv4/conf/eth0/rp_filter", level)]);
        let lines = format!("{lines}\n mcast_src_ip 203.0.113.1\n priority");
        names(&host, &VRRP.replace("priority", &lines), None)
    };
    assert_eq!(without_address("2", ""), ["reverse-path-filter"]);
    assert_eq!(without_address("2", "use_vmac\n vmac_xmit_base"), ["reverse-path-filter"]);
    assert!(without_address("2", "use_vmac").is_empty());
    assert!(without_address("0", "").is_empty());
    let mut filtering = healthy();
    set(&mut filtering, &[("net/ipv4/conf/all/arp_filter", "1")]);
    assert!(names(&filtering, VRRP, None).is_empty());
    let with_vmac = VRRP.replace("priority", "use_vmac\n priority");
    assert_eq!(names(&filtering, &with_vmac, None), ["vmac-answers-no-arp"]);
    let lo = |it: &mut HostSnapshot, value| {
        set(it, &[("net/ipv4/conf/eth0/arp_ignore", value)]);
        it.interfaces.push(Interface {
            name: "lo".into(),
            is_loopback: true,
            addresses: vec![Network::host([192, 0, 2, 100].into())],
            ..Interface::default()
        });
    };
    assert_eq!(findings_with(|it| lo(it, "0")), ["answers-for-loopback"]);
    assert!(findings_with(|it| lo(it, "1")).is_empty());
}

const NAT: &str = "
virtual_server 192.0.2.100 80 {
    lb_algo mh
    lb_kind NAT
    protocol TCP
    real_server 10.0.0.1 80 {
    }
}
";

#[test]
fn load_balancing_needs_modules_and_forwarding() {
    let modules = |names: &[&str]| {
        let available = names.iter().map(|it| (*it).to_owned()).collect();
        Some(Modules { is_loaded: false, available: Some(available) })
    };
    let mut host = HostSnapshot { balancing: modules(&[]), ..healthy() };
    assert_eq!(names(&host, NAT, None), ["no-ipvs"]);
    assert!(names(&host, VRRP, None).is_empty());
    host.balancing = modules(&["ip_vs", "ip_vs_wlc"]);
    assert_eq!(names(&host, NAT, None), ["no-scheduler"]);
    host.balancing = modules(&["ip_vs", "ip_vs_mh"]);
    host.settings.insert("net/ipv4/ip_forward".into(), "0".into());
    assert_eq!(names(&host, NAT, None), ["no-forwarding"]);
}

#[test]
fn the_proxy_needs_descriptors_certificates_and_the_address() {
    let listens = config(
        "global\n maxconn 2000\nfrontend f\n mode tcp\n timeout client 1s\n bind 192.0.2.100:80\n",
    );
    let mut host = HostSnapshot { has_haproxy: true, ..healthy() };
    host.settings.insert("net/ipv4/ip_nonlocal_bind".into(), "0".into());
    assert_eq!(names(&host, VRRP, Some(&listens)), ["proxy-fails-on-backup"]);
    let model = model(VRRP);
    let subject = Subject { host: &host, model: &model, proxy: Some(&listens) };
    assert_eq!(
        examine(&subject).findings[0].remedy,
        [
            "sysctl -w net.ipv4.ip_nonlocal_bind=1",
            "printf '%s\\n' net.ipv4.ip_nonlocal_bind=1 >>/etc/sysctl.d/60-standfast.conf     # persist across reboots",
        ]
    );
    host.enabled.insert("standfast-proxy".to_owned());
    assert_eq!(names(&host, VRRP, Some(&listens)), ["proxy-does-not-run"]);
    let stopped = examine(&Subject { host: &host, model: &model, proxy: Some(&listens) });
    assert!(stopped.findings[0].remedy[2].ends_with("systemctl start standfast-proxy"));
    host.unchecked.push(("programs", "needs root".into()));
    assert!(names(&host, VRRP, Some(&listens)).is_empty(), "it may run");
    host.unchecked.clear();
    host.enabled.clear();
    let descriptors = Some((95, 100));
    let ours =
        Program { role: "haproxy", pid: 7, is_ours: true, descriptors, ..Program::default() };
    host.programs = vec![ours.clone()];
    assert_eq!(names(&host, VRRP, Some(&listens)), ["descriptors-used-up"]);
    host.programs[0].descriptors = None;
    host.settings.insert("fs/nr_open".into(), "1024".into());
    assert_eq!(names(&host, VRRP, Some(&listens)), ["too-few-descriptors"]);
    let day = 24 * 60 * 60;
    let with = |until, served_until| {
        let path = "/a.pem".into();
        let overdue = until - 14 * day;
        let certificate = Certificate {
            path,
            overdue,
            until,
            served_until,
            is_managed: false,
            is_of_frontend: true,
        };
        findings_with(|it| it.certificates = vec![certificate])
    };
    assert_eq!(with(60 * day, Some(-day)), ["certificate-not-loaded"]);
    assert!(with(60 * day, Some(59 * day)).is_empty());
    assert_eq!(with(-day, Some(-day)), ["certificate-expired"]);
    assert_eq!(with(-9 * day, Some(-day)), ["certificate-expired"]);
    assert_eq!(with(-day, Some(60 * day)), ["certificate-not-saved"]);
    assert_eq!(with(3 * day, Some(60 * day)), ["certificate-not-saved"]);
    assert!(with(50 * day, Some(60 * day)).is_empty());
    let with = |until| with(until, None);
    assert_eq!(with(-day), ["certificate-expired"]);
    assert_eq!(with(3 * day), ["certificate-expires"]);
    assert!(with(60 * day).is_empty());
}

#[test]
fn track_proxy_needs_our_proxy() {
    let text = VRRP.replace("priority 150", "track_proxy");
    for is_ours in [false, true] {
        let programs = vec![Program { role: "haproxy", is_ours, ..Program::default() }];
        let found = names(&HostSnapshot { programs, ..healthy() }, &text, None);
        assert_eq!(found.contains(&"tracks-original"), !is_ours);
    }
}

#[test]
fn track_proxy_needs_our_daemon() {
    let alone = VRRP.replace("priority 150", "track_proxy");
    let tracked = VRRP.replace("priority 150", "track_proxy\n track_script {\n up\n }");
    let both = format!("vrrp_script up {{\n script /bin/true\n}}\n{tracked}");
    for (text, is_ours, is_reported) in
        [(&alone, false, true), (&alone, true, false), (&both, false, false)]
    {
        let programs = vec![Program { role: "keepalived", is_ours, ..Program::default() }];
        let found = names(&HostSnapshot { programs, ..healthy() }, text, None);
        assert_eq!(found.contains(&"track-proxy-ignored"), is_reported);
    }
}

#[test]
fn references_to_standfast_services_are_reported_after_a_rollback() {
    let machine = |service: &str| HostSnapshot {
        programs: vec![Program {
            role: "haproxy",
            service: Some(service.to_owned()),
            ..Program::default()
        }],
        ..healthy()
    };
    for (service, argument, is_reported) in [
        ("haproxy", "standfast-proxy", true),
        ("haproxy", "--quiet standfast-proxy.service", true),
        ("haproxy", "haproxy standfast-proxy", false),
        ("haproxy", "standfast-proxy haproxy>/dev/null", false),
        ("standfast-proxy", "standfast-proxy", false),
    ] {
        let tracked = VRRP.replace("priority 150", "track_script {\n up\n }");
        let text = format!(
            "vrrp_script up {{\n script \"/bin/systemctl is-active {argument}\"\n}}\n{tracked}"
        );
        let found = names(&machine(service), &text, None);
        assert_eq!(found.contains(&"checks-another-service"), is_reported, "{argument}");
        let unused = text.replace(&tracked, VRRP);
        assert!(!names(&machine(service), &unused, None).contains(&"checks-another-service"));
    }
    let tied = vec![("exporter".to_owned(), "standfast-proxy")];
    assert!(
        names(&HostSnapshot { dependents: tied, ..machine("haproxy") }, VRRP, None)
            .contains(&"needs-another-service")
    );
}

#[test]
fn daemon_with_an_empty_file_is_reported() {
    let service = Some("standfast".to_owned());
    let programs =
        vec![Program { role: "keepalived", is_ours: true, service, ..Program::default() }];
    let host = HostSnapshot { programs, empty_config_file: Some("/k.conf".into()), ..healthy() };
    assert!(names(&host, "", None).contains(&"configuration-empty"));
    assert!(!names(&host, VRRP, None).contains(&"configuration-empty"));
    let service = Some("keepalived".to_owned());
    let programs = vec![Program { role: "keepalived", service, ..Program::default() }];
    assert!(!names(&HostSnapshot { programs, ..host }, "", None).contains(&"configuration-empty"));
}

#[test]
fn new_variables_need_a_restart() {
    assert_eq!(
        findings_with(|it| it.unloaded_variables = vec!["A".into()]),
        ["variables-not-loaded"]
    );
}

#[test]
fn two_daemons_for_one_task_are_an_error() {
    let program = |is_ours| Program { role: "keepalived", pid: 9, is_ours, ..Program::default() };
    assert_eq!(findings_with(|it| it.programs = vec![program(true), program(false)]), ["both-run"]);
    assert!(findings_with(|it| it.programs = vec![program(true)]).is_empty());
    let remedy = |theirs: Option<&str>, ours: &str| {
        let of = |is_ours, service: Option<&str>| Program {
            service: service.map(str::to_owned),
            ..program(is_ours)
        };
        let programs = vec![of(false, theirs), of(true, Some(ours))];
        let (host, model) = (HostSnapshot { programs, ..healthy() }, model(VRRP));
        let subject = Subject { host: &host, model: &model, proxy: None };
        examine(&subject).findings[0].remedy[0].clone()
    };
    assert_eq!(remedy(Some("keepalived"), "standfast"), "systemctl disable --now keepalived");
    // The package standfast-keepalived installs Standfast's service under that name.
    assert_eq!(remedy(None, "keepalived"), "kill 9");
    let enabled = ["keepalived", "standfast"].map(str::to_owned);
    let findings_with = |programs| {
        findings_with(|it| (it.enabled, it.programs) = (enabled.clone().into(), programs))
    };
    assert_eq!(findings_with(vec![program(true)]), ["both-enabled"]);
    assert_eq!(findings_with(vec![]), ["daemon-does-not-run", "both-enabled"]);
}

#[test]
fn a_service_that_only_its_package_has_enabled_need_not_run() {
    let findings_with = |service: &str, is_unwritten: bool| {
        findings_with(|it| {
            it.enabled.insert(service.to_owned());
            it.empty_config_file = is_unwritten.then(|| "/k.conf".into());
        })
    };
    assert_eq!(findings_with("keepalived", true), ["daemon-not-configured"]);
    assert_eq!(findings_with("keepalived", false), ["daemon-does-not-run"]);
    assert_eq!(findings_with("standfast", true), ["daemon-does-not-run"]);
}

#[test]
fn incomplete_service_migration_is_reported() {
    let ours = |service: &str| Program {
        role: "haproxy",
        is_ours: true,
        service: Some(service.to_owned()),
        ..Program::default()
    };
    let enabled = |name: &str| [name.to_owned()].into();
    assert_eq!(findings_with(|it| it.programs = vec![ours("standfast-proxy")]), ["not-enabled"]);
    assert!(
        findings_with(|it| it.programs = vec![ours("lb")]).is_empty(),
        "another service starts it"
    );
    let tied = findings_with(|it| {
        it.programs = vec![ours("standfast-proxy")];
        it.enabled = enabled("standfast-proxy");
        it.dependents = vec![("standfast".to_owned(), "haproxy")];
    });
    assert_eq!(tied, ["needs-another-service"]);
    let findings_with = |service, edited| {
        findings_with(|it| {
            it.programs = vec![ours(service)];
            it.enabled = enabled(service);
            it.edited = edited;
        })
    };
    assert_eq!(findings_with("standfast-proxy", vec!["haproxy"]), ["settings-of-another-service"]);
    assert!(findings_with("standfast-proxy", vec![]).is_empty());
    assert!(findings_with("haproxy", vec!["haproxy"]).is_empty());
    assert_eq!(findings_with("haproxy", vec!["standfast-proxy"]), ["settings-of-another-service"]);
}

#[test]
fn findings_are_sorted_by_severity() {
    let mut host =
        HostSnapshot { is_clock_synchronized: Some(false), kernel: Some((5, 10)), ..healthy() };
    host.interfaces[0].is_up = false;
    let model = model(VRRP);
    let findings = examine(&Subject { host: &host, model: &model, proxy: None }).findings;
    let severities: Vec<_> = findings.iter().map(|it| it.severity).collect();
    assert_eq!(severities, [Severity::Error, Severity::Warning, Severity::Advice]);
}

#[test]
fn unadvertised_announcements_are_reported() {
    let text = "announce_instance web {\n virtual_ipaddress {\n 203.0.113.80\n }\n}\n";
    let vip = "203.0.113.80".parse().unwrap();
    let findings_with = |routing| names(&HostSnapshot { routing, ..healthy() }, text, None);
    assert_eq!(findings_with(None), ["no-routing-daemon"]);
    let unseen = vec![("announcements", "needs root".to_owned())];
    assert!(names(&HostSnapshot { unchecked: unseen, ..healthy() }, text, None).is_empty());
    let own = "192.0.2.1".parse().ok();
    let advertised =
        Routing { router_id: own, advertised: vec![(vip, 1)], without_bfd: Vec::new() };
    assert!(findings_with(Some(advertised.clone())).is_empty());
    let unwatched = Routing { without_bfd: vec!["192.0.2.254".to_owned()], ..advertised };
    assert_eq!(findings_with(Some(unwatched)), ["router-without-bfd"]);
    let shared =
        Routing { router_id: Some(vip), advertised: vec![(vip, 0)], without_bfd: Vec::new() };
    assert_eq!(findings_with(Some(shared)), ["shared-router-id", "not-announced"]);

    let mut host = HostSnapshot { routing: Some(Routing::default()), ..healthy() };
    host.interfaces.push(Interface {
        name: "lo".into(),
        is_loopback: true,
        addresses: vec![Network::new(vip, 32)],
        ..Interface::default()
    });
    assert_eq!(names(&host, text, None), ["announced-address-on-loopback"]);
}

#[test]
fn remedies_match_the_service_manager() {
    for (lacks_systemd, command) in
        [(false, "systemctl reload standfast-proxy"), (true, "service haproxy reload")]
    {
        let proxy =
            Program { role: "haproxy", is_ours: true, is_replaced: true, ..Program::default() };
        let host = HostSnapshot { lacks_systemd, programs: vec![proxy], ..healthy() };
        let examination = examine(&Subject { host: &host, model: &model(VRRP), proxy: None });
        assert_eq!(examination.findings[0].remedy, [command]);
    }
}
