//! Pairs of files that are valid on their own but inconsistent with each other.

use std::net::IpAddr;
use std::path::PathBuf;

use doctor::{Failover, Files, Proxy, Report, Surroundings};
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
    let world = haproxy_cfg::Memory::new().with("/haproxy.cfg", format!("{text}\n"));
    let options = haproxy_cfg::Options::default();
    let loaded = haproxy_cfg::load(&[PathBuf::from("/haproxy.cfg")], &options, &world);
    let config = loaded.config.unwrap_or_else(|| panic!("{:?}", loaded.findings));
    (loaded.sources, config)
}

/// Names of the findings, with the characters that each points at.
fn names(told: &Report) -> Vec<String> {
    let place =
        |it: &doctor::Finding| told.sources.text(it.primary.as_ref().unwrap().span).to_owned();
    told.findings.iter().map(|it| format!("{}: {}", it.code.name(), place(it))).collect()
}

fn together(vrrp: &str, cfg: &str, around: Surroundings<'_>) -> Report {
    let ((a, model), (b, config)) = (failover(vrrp), proxy(cfg));
    let failover = Failover { sources: &a, model: &model };
    let proxy = Proxy { sources: &b, config: &config };
    doctor::check(&Files { failover, proxy }, around)
}

fn said(vrrp: &str, cfg: &str) -> Vec<String> {
    names(&together(vrrp, cfg, Surroundings::default()))
}

#[test]
fn files_that_fit_together_are_left_in_peace() {
    assert!(said(VRRP, PROXY).is_empty());
    assert!(said(VRRP, &PROXY.replace("192.0.2.100:80", ":80")).is_empty());
}

#[test]
fn announcements_must_fit_the_proxy_too() {
    let announcing = |tracked: &str| {
        format!(
            "announce_instance A {{\n virtual_ipaddress {{\n 192.0.2.100\n }}\n {tracked}\n}}\n"
        )
    };
    let has = |_| false;
    let around = Surroundings { has: Some(&has), refuses_absent: true };
    let said = |tracked| names(&together(&announcing(tracked), PROXY, around));
    assert_eq!(said("track_proxy backend servers"), Vec::<String>::new());
    for (tracked, code) in
        [("track_proxy frontend www", "no-such-section"), ("", "proxy-not-watched")]
    {
        let told = together(&announcing(tracked), PROXY, around);
        let codes: Vec<_> = told.findings.iter().map(|it| it.code.name()).collect();
        assert_eq!(codes, [code], "{tracked}");
    }
}

#[test]
fn a_virtual_ip_without_a_bind_is_found() {
    let more = VRRP.replace("192.0.2.100/24", "192.0.2.100/24\n        192.0.2.101/24");
    assert_eq!(said(&more, PROXY), ["unserved-address: 192.0.2.101/24"]);
    let balanced = more
        + "virtual_server 192.0.2.101 443 {\n protocol TCP\n real_server 192.0.2.9 443 {\n }\n}\n";
    assert!(said(&balanced, PROXY).is_empty());
}

#[test]
fn a_bind_to_nobodys_address_has_its_remedy() {
    let has = |ip: IpAddr| ip == IpAddr::from([192, 0, 2, 1]);
    let around = Surroundings { has: Some(&has), refuses_absent: false };
    let told = together(VRRP, &PROXY.replace("192.0.2.100:80", "192.0.2.110:80"), around);
    let all = names(&told);
    assert_eq!(all[0], "unserved-address: 192.0.2.100/24");
    assert!(all[1].starts_with("bind-nowhere: "), "{all:?}");
    let suggestion = told.findings[1].suggestion.as_ref().unwrap();
    assert_eq!(told.sources.text(suggestion.span), "192.0.2.110");
    assert_eq!(suggestion.replacement, "192.0.2.100");
    let own = PROXY.replace("bind 192.0.2.100:80", "bind 192.0.2.100:80\n    bind 192.0.2.1:81");
    assert!(together(VRRP, &own, around).findings.is_empty());
}

#[test]
fn haproxy_itself_needs_help_on_a_backup() {
    let around = Surroundings { has: None, refuses_absent: true };
    assert!(names(&together(VRRP, PROXY, around))[0].starts_with("bind-fails-on-backup: "));
    let transparent = PROXY.replace("192.0.2.100:80", "192.0.2.100:80 transparent");
    assert!(together(VRRP, &transparent, around).findings.is_empty());
}

#[test]
fn health_scripts_must_watch_the_proxy() {
    let with = |script: &str| {
        said(&VRRP.replace("/usr/bin/killall -0 haproxy", script), PROXY)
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
    assert!(said(&alone, PROXY)[0].starts_with("proxy-not-watched: "));
}

#[test]
fn a_tracked_frontend_must_exist() {
    let with =
        |line: &str| said(&VRRP.replace("    track_script {\n        chk\n    }\n", line), PROXY);
    assert!(with("    track_proxy frontend web\n").is_empty());
    assert!(with("    track_proxy\n").is_empty());
    assert!(with("    track_proxy backend servers weight -60\n").is_empty());
    let alone = with("    track_proxy backend servers\n");
    assert!(alone[0].starts_with("nobody-keeps-the-address: "), "{alone:?}");
    assert!(with("    track_proxy frontend wep\n")[0].starts_with("no-such-section: "));
    assert!(with("    track_proxy backend web\n")[0].starts_with("no-such-section: "));
}

#[test]
fn a_local_server_may_be_asked() {
    let local = PROXY.replace("192.0.2.11:80", "127.0.0.1:8080");
    assert!(
        said(&VRRP.replace("/usr/bin/killall -0 haproxy", "nc -z 127.0.0.1 8080"), &local)
            .is_empty()
    );
}

#[test]
fn a_table_that_dies_with_the_node_is_mentioned() {
    let sticks = PROXY.replace(
        "backend servers\n",
        "backend servers\n    stick-table type ip size 1m\n    stick on src\n",
    );
    assert!(said(VRRP, &sticks)[0].starts_with("sticking-not-shared: "));
}

fn compared(one: &str, other: &str) -> Vec<String> {
    let ((_, model), (a, one), (b, other)) = (failover(VRRP), proxy(one), proxy(other));
    let sides = [Proxy { sources: &a, config: &one }, Proxy { sources: &b, config: &other }];
    let told = doctor::compare(&sides, &[&model]);
    told.findings.iter().map(|it| it.code.name().to_owned()).collect()
}

#[test]
fn the_proxies_behind_an_announced_address_listen_alike() {
    let (_, model) = failover("announce_instance A {\n virtual_ipaddress {\n 192.0.2.100\n }\n}\n");
    let ((a, one), (b, other)) = (proxy(PROXY), proxy(&PROXY.replace("100:80", "100:81")));
    let sides = [Proxy { sources: &a, config: &one }, Proxy { sources: &b, config: &other }];
    let found = doctor::compare(&sides, &[&model]).findings;
    assert_eq!(found.iter().map(|it| it.code.name()).collect::<Vec<_>>(), ["pair-listens"; 2]);
}

#[test]
fn the_proxies_of_a_group_serve_the_same() {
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
