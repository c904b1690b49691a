//! Pairs of files that are valid on their own but inconsistent with each other.

use std::net::IpAddr;
use std::path::PathBuf;

use diagnose::{Failover, Files, LocalHost, Proxy, Report};
use findings::source::SourceMap;
use haproxy_cfg::model::Config;
use keepalived_conf::model::Model;

const VRRP: &str = "
vrrp_script chk {
    script \"/usr/bin/killall -0 haproxy\"
}
vrrp_instance WEB {
    interface eth0
    virtual_router_id 51
    virtual_ipaddress {
        192.0.2.100/24
    }
    track_script {
        chk
    }
}
";

const PROXY: &str = "
defaults
    mode http
    timeout client 1s
    timeout connect 1s
    timeout server 1s

frontend web
    bind 192.0.2.100:80
    default_backend servers

backend servers
    server a 192.0.2.11:80 check
    server b 192.0.2.12:80 check
";

fn failover(text: &str) -> (SourceMap, Model) {
    let loaded = keepalived_conf::load_text(text, &keepalived_conf::Options::default());
    let model =
        keepalived_conf::lower::lower(&loaded.tree, &keepalived_conf::lower::BuiltinNames).model;
    (loaded.sources, model)
}

fn proxy(text: &str) -> (SourceMap, Config) {
    let files = haproxy_cfg::Memory::new().with("/haproxy.cfg", format!("{text}\n"));
    let options = haproxy_cfg::Options::default();
    let loaded = haproxy_cfg::load(&[PathBuf::from("/haproxy.cfg")], &options, &files);
    let config = loaded.config.unwrap_or_else(|| panic!("{:?}", loaded.findings));
    (loaded.sources, config)
}

/// The names of the findings, each with the text that it points at.
fn names(report: &Report) -> Vec<String> {
    let marked =
        |it: &diagnose::Finding| report.sources.text(it.primary.as_ref().unwrap().span).to_owned();
    report.findings.iter().map(|it| format!("{}: {}", it.code.name(), marked(it))).collect()
}

fn together(vrrp: &str, cfg: &str, around: LocalHost<'_>) -> Report {
    let ((a, model), (b, config)) = (failover(vrrp), proxy(cfg));
    let failover = Failover { sources: &a, model: &model };
    let proxy = Proxy { sources: &b, config: &config };
    diagnose::check(&Files { failover, proxy }, around)
}

fn findings_of(vrrp: &str, cfg: &str) -> Vec<String> {
    names(&together(vrrp, cfg, LocalHost::default()))
}

#[test]
fn consistent_files_have_no_findings() {
    assert!(findings_of(VRRP, PROXY).is_empty());
    assert!(findings_of(VRRP, &PROXY.replace("192.0.2.100:80", ":80")).is_empty());
}

#[test]
fn announcements_must_fit_the_proxy_too() {
    let announcing = |tracked: &str| {
        format!(
            "announce_instance A {{\n virtual_ipaddress {{\n 192.0.2.100\n }}\n {tracked}\n}}\n"
        )
    };
    let has = |_| false;
    let around = LocalHost { has_address: Some(&has), needs_nonlocal_bind: true };
    let findings_of = |tracked| names(&together(&announcing(tracked), PROXY, around));
    assert_eq!(findings_of("track_proxy backend servers"), Vec::<String>::new());
    for (tracked, code) in
        [("track_proxy frontend www", "no-such-section"), ("", "proxy-not-watched")]
    {
        let report = together(&announcing(tracked), PROXY, around);
        let codes: Vec<_> = report.findings.iter().map(|it| it.code.name()).collect();
        assert_eq!(codes, [code], "{tracked}");
    }
}

#[test]
fn a_virtual_ip_without_a_bind_is_found() {
    let more = VRRP.replace("192.0.2.100/24", "192.0.2.100/24\n        192.0.2.101/24");
    assert_eq!(findings_of(&more, PROXY), ["unserved-address: 192.0.2.101/24"]);
    let balanced = more
        + "virtual_server 192.0.2.101 443 {\n protocol TCP\n real_server 192.0.2.9 443 {\n }\n}\n";
    assert!(findings_of(&balanced, PROXY).is_empty());
}

#[test]
fn bind_to_an_unknown_address_gets_a_suggestion() {
    let has = |ip: IpAddr| ip == IpAddr::from([192, 0, 2, 1]);
    let around = LocalHost { has_address: Some(&has), needs_nonlocal_bind: false };
    let report = together(VRRP, &PROXY.replace("192.0.2.100:80", "192.0.2.110:80"), around);
    let all = names(&report);
    assert_eq!(all[0], "unserved-address: 192.0.2.100/24");
    assert!(all[1].starts_with("bind-nowhere: "), "{all:?}");
    let suggestion = report.findings[1].suggestion.as_ref().unwrap();
    assert_eq!(report.sources.text(suggestion.span), "192.0.2.110");
    assert_eq!(suggestion.replacement, "192.0.2.100");
    let own = PROXY.replace("bind 192.0.2.100:80", "bind 192.0.2.100:80\n    bind 192.0.2.1:81");
    assert!(together(VRRP, &own, around).findings.is_empty());
}

#[test]
fn haproxy_needs_nonlocal_bind_on_a_backup() {
    let around = LocalHost { has_address: None, needs_nonlocal_bind: true };
    assert!(names(&together(VRRP, PROXY, around))[0].starts_with("bind-fails-on-backup: "));
    let transparent = PROXY.replace("192.0.2.100:80", "192.0.2.100:80 transparent");
    assert!(together(VRRP, &transparent, around).findings.is_empty());
}

#[test]
fn health_scripts_must_watch_the_proxy() {
    let with = |script: &str| {
        findings_of(&VRRP.replace("/usr/bin/killall -0 haproxy", script), PROXY)
            .first()
            .map(|it| it.split(':').next().unwrap().to_owned())
    };
    let is = |name: &str| Some(name.to_owned());
    assert_eq!(with("killall -0 nginx"), is("watches-another-program"));
    assert_eq!(with("killall -0 /usr/sbin/nginx"), is("watches-another-program"));
    assert_eq!(with("killall -0 /usr/sbin/haproxy"), is("watches-a-file"));
    assert_eq!(with("/bin/pidof /usr/sbin/haproxy"), is("watches-a-file"));
    assert_eq!(with("pgrep -f haproxy"), None);
    assert_eq!(with("curl -f http://192.0.2.100/"), is("asks-the-virtual-ip"));
    assert_eq!(with("curl -f http://127.0.0.1/"), is("asks-closed-port"));
    assert_eq!(with("nc -z 127.0.0.1 8080"), is("asks-closed-port"));
    assert_eq!(with("/etc/keepalived/check.sh"), None);
    let alone = VRRP.replace("    track_script {\n        chk\n    }\n", "");
    assert!(findings_of(&alone, PROXY)[0].starts_with("proxy-not-watched: "));
}

#[test]
fn a_tracked_frontend_must_exist() {
    let with = |line: &str| {
        findings_of(&VRRP.replace("    track_script {\n        chk\n    }\n", line), PROXY)
    };
    assert!(with("    track_proxy frontend web\n").is_empty());
    assert!(with("    track_proxy\n").is_empty());
    assert!(with("    track_proxy backend servers weight -60\n").is_empty());
    let alone = with("    track_proxy backend servers\n");
    assert!(alone[0].starts_with("nobody-keeps-the-address: "), "{alone:?}");
    assert!(with("    track_proxy frontend wep\n")[0].starts_with("no-such-section: "));
    assert!(with("    track_proxy backend web\n")[0].starts_with("no-such-section: "));
}

#[test]
fn script_may_check_a_local_server() {
    let local = PROXY.replace("192.0.2.11:80", "127.0.0.1:8080");
    assert!(
        findings_of(&VRRP.replace("/usr/bin/killall -0 haproxy", "nc -z 127.0.0.1 8080"), &local)
            .is_empty()
    );
}

#[test]
fn unreplicated_stick_table_is_reported() {
    let sticks = PROXY.replace(
        "backend servers\n",
        "backend servers\n    stick-table type ip size 1m\n    stick on src\n",
    );
    assert!(findings_of(VRRP, &sticks)[0].starts_with("sticking-not-shared: "));
}

fn compared(one: &str, other: &str) -> Vec<String> {
    let ((_, model), (a, one), (b, other)) = (failover(VRRP), proxy(one), proxy(other));
    let sides = [Proxy { sources: &a, config: &one }, Proxy { sources: &b, config: &other }];
    let report = diagnose::compare(&sides, &[&model]);
    report.findings.iter().map(|it| it.code.name().to_owned()).collect()
}

#[test]
fn ports_of_an_announced_address_are_compared() {
    let (_, model) = failover("announce_instance A {\n virtual_ipaddress {\n 192.0.2.100\n }\n}\n");
    let ((a, one), (b, other)) = (proxy(PROXY), proxy(&PROXY.replace("100:80", "100:81")));
    let sides = [Proxy { sources: &a, config: &one }, Proxy { sources: &b, config: &other }];
    let found = diagnose::compare(&sides, &[&model]).findings;
    assert_eq!(found.iter().map(|it| it.code.name()).collect::<Vec<_>>(), ["pair-listens"; 2]);
}

#[test]
fn differences_between_proxies_are_reported() {
    assert!(compared(PROXY, PROXY).is_empty());
    let with = |from: &str, to: &str| {
        let other = PROXY.replace(from, to);
        assert_ne!(other, PROXY);
        let (forth, back) = (compared(PROXY, &other), compared(&other, PROXY));
        assert_eq!(forth, back, "whichever comes first");
        forth
    };
    assert_eq!(
        with("bind 192.0.2.100:80", "bind 192.0.2.100:80\n    bind 192.0.2.100:81"),
        ["pair-listens"]
    );
    assert_eq!(with("192.0.2.12:80", "192.0.2.13:80"), ["pair-servers"]);
    assert_eq!(with("    server b 192.0.2.12:80 check\n", ""), ["pair-servers"]);
    assert_eq!(
        with("backend servers\n", "backend servers\n    cookie SRV insert\n"),
        ["pair-cookies"]
    );
    assert_eq!(with("mode http", "mode tcp"), ["pair-mode", "pair-mode"]);
    let more = format!("{PROXY}\nbackend more\n    server c 192.0.2.14:80 check\n");
    assert_eq!(compared(PROXY, &more), ["pair-section"]);
    // Own addresses differ, and a bind to all addresses serves the virtual IP too.
    assert!(with("192.0.2.100:80", ":80").is_empty());
    assert!(with("bind 192.0.2.100:80", "bind 192.0.2.100:80\n    bind 192.0.2.2:8404").is_empty());
}

const RULES: &str = "global\n node lb1\nuserlist staff\n user a insecure-password one
defaults\n mode http\nfrontend www\n bind :80\n bind 192.0.2.1:81\n acl api path_beg /api\n acl api path /v1
 http-request allow if { dst 192.0.2.1 }\n http-request deny if { path_beg /admin }
 http-request set-header X-Balancer first\n http-request return status 200 hdr node lb1 if { path /who }
 redirect prefix /new if { path /old }\n use_backend a if api\n use_backend b if { path /b }\n default_backend a
backend a\n source 192.0.2.1\n timeout server 5s\nbackend b\n";

#[test]
fn routing_and_access_rules_are_compared() {
    for (from, to, expected) in [
        ("default_backend a", "default_backend b", "pair-routing"),
        (
            "a if api\n use_backend b if { path /b }",
            "b if { path /b }\n use_backend a if api",
            "pair-routing",
        ),
        ("/new", "/newer", "pair-routing"),
        (" http-request set-header X-Balancer first\n", "", "pair-routing"),
        (" http-request deny if { path_beg /admin }\n", "", "pair-access"),
        ("password one", "password two", "pair-access"),
        ("/v1", "/v2", "pair-acl"),
    ] {
        let other = RULES.replace(from, to);
        assert_eq!(compared(RULES, &other), [expected], "{from}");
        assert_eq!(compared(&other, RULES), [expected], "{from}");
    }
}

#[test]
fn node_specific_values_are_not_reported() {
    let other =
        RULES.replace("lb1", "lb2").replace("192.0.2.1", "192.0.2.2").replace("first", "second");
    let other =
        other.replace("path_beg /api\n acl api path /v1", "path /v1\n acl api path_beg /api");
    assert_eq!(compared(RULES, &other.replace("5s", "6s")), [""; 0]);
}

#[test]
fn a_differing_rule_is_shown_on_both_nodes() {
    let other =
        format!("# one more line\n{}", RULES.replace("default_backend a", "default_backend b"));
    let ((a, one), (b, other)) = (proxy(RULES), proxy(&other));
    let report = diagnose::compare(
        &[Proxy { sources: &a, config: &one }, Proxy { sources: &b, config: &other }],
        &[],
    );
    let labels = report.findings[0].primary.iter().chain(&report.findings[0].secondary);
    let shown =
        labels.map(|it| (report.sources.location(it.span).line, report.sources.text(it.span)));
    assert_eq!(shown.collect::<Vec<_>>(), [(20, "default_backend b"), (19, "default_backend a")]);
}

#[test]
fn client_certificates_and_lists_are_compared_by_content() {
    const PEM: &str = include_str!("../../../../operator/lab/src/scenario/incident/expired.pem");
    let node = |verify: &str, list: &str| {
        let text = format!(
            "listen a\n bind :443 ssl crt c ca-file c verify {verify}\n acl b src -f list\n"
        );
        let files = haproxy_cfg::Memory::new().with("h", text).with("c", PEM).with("list", list);
        haproxy_cfg::load(&["h".into()], &haproxy_cfg::Options::default(), &files)
    };
    let one = node("required", "192.0.2.1\n");
    let compared = |other: haproxy_cfg::Loaded| {
        let sides = [&one, &other]
            .map(|it| Proxy { sources: &it.sources, config: it.config.as_ref().unwrap() });
        diagnose::compare(&sides, &[]).findings.iter().map(|it| it.code.name()).collect::<Vec<_>>()
    };
    assert_eq!(compared(node("required", "# comment\n192.0.2.1\n")), [""; 0]);
    assert_eq!(compared(node("optional", "192.0.2.2\n")), ["pair-client-certificates", "pair-acl"]);
}
