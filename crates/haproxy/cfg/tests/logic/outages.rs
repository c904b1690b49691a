//! Outage risks: each finding, and a file that does not trigger it.

use std::path::PathBuf;

use haproxy_cfg::{Memory, Options, load, outages};

const DEFAULTS: &str =
    "defaults\n mode tcp\n timeout client 1m\n timeout connect 5s\n timeout server 1m\n";

/// The names and messages of the outage findings for a text.
fn found(text: &str) -> Vec<(&'static str, String)> {
    let environment = Memory::new()
        .with("a.cfg", format!("{DEFAULTS}{text}"))
        .with("/proc/sys/fs/nr_open", "1048576\n");
    let loaded = load(&[PathBuf::from("a.cfg")], &Options::default(), &environment);
    assert_eq!(loaded.lines(1), "", "haproxy -c reports nothing");
    let findings = outages::find(&loaded.config.unwrap(), &environment);
    findings.into_iter().map(|it| (it.code.name(), it.message)).collect()
}

/// Asserts that the text has exactly this finding, and none after `from` is replaced with `to`.
fn assert_finding(name: &str, words: &str, text: &str, from: &str, to: &str) {
    let all = found(text);
    assert!(matches!(&all[..], [it] if it.0 == name && it.1.contains(words)), "{all:?}");
    assert!(text.contains(from));
    assert_eq!(found(&text.replace(from, to)), []);
}

#[test]
fn two_proxies_on_one_address_are_reported() {
    let text = "listen a\n bind :80\n bind :80\n server s 198.51.100.1:80\n\
                listen b\n bind :81\n bind :80 name x\n server s 198.51.100.1:80\n";
    assert_finding("same-address", "'b' listens on 0.0.0.0:80", text, ":80 name", ":82 name");
    assert_finding("same-address", "'a'", text, ":80 name", ":80 interface eth1 name");
}

#[test]
fn a_stats_page_that_drops_inherited_auth_is_reported() {
    let text = " mode http\n stats auth u:p\nlisten a\n bind :80\n stats uri /\n";
    assert_finding("open-statistics", "'a'", text, "uri /", "uri /\n stats auth u:p");
    assert_finding("open-statistics", "'a'", text, " stats uri /\n", "");
    assert_finding("open-statistics", "'a'", text, "auth u:p", "hide-version");
}

#[test]
fn open_admin_access_is_reported() {
    let text = "listen a\n mode http\n bind :80\n stats uri /\n stats admin if TRUE\n";
    for (from, to) in [
        ("TRUE", "LOCALHOST"),
        (":80", "127.0.0.1:80"),
        (":80", "10.0.0.1:80"),
        ("uri /", "uri /\n stats auth u:p"),
        ("uri /", "uri /\n stats http-request deny unless LOCALHOST"),
        ("uri /", "uri /\n http-request deny unless LOCALHOST"),
        ("uri /", "uri /\n tcp-request connection reject unless LOCALHOST"),
    ] {
        assert_finding("open-administration", "'a'", text, from, to);
    }
}

#[test]
fn unchecked_servers_are_reported() {
    let text = "listen a\n bind :80\n server s 198.51.100.1:80 check\n server t 198.51.100.2:80\n";
    assert_finding("unchecked-server", "'t'", text, "2:80", "2:80 check");
    assert_finding("unchecked-server", "'t'", text, "2:80", "2:80 track a/s");
    // A single server gets all traffic anyway.
    assert_eq!(found("listen a\n bind :80\n server s 198.51.100.1:80\n"), []);
}

#[test]
fn an_unreachable_maxconn_is_reported() {
    let rest = "listen a\n bind :80\n server s 198.51.100.1:80\n";
    let text = format!("global\n maxconn 1000000\n{rest}");
    assert_finding("descriptors", "2000200", &text, "1000000", "500000");
    let text = format!("global\n maxconn 10000\n ulimit-n 10000\n{rest}");
    assert_eq!(found(&text), []);
    let text = format!("global\n maxconn 4000\n{rest} maxconn 8000\n");
    assert_finding("proxy-limit", "'a' allows 8000", &text, "8000", "4000");
}

#[test]
fn a_mysql_check_without_a_user_is_reported() {
    let text = "listen a\n bind :3030\n option mysql-check\n server s 198.51.100.1:3306 check\n";
    assert_finding("blocked-checks", "'a'", text, "mysql-check", "mysql-check user haproxy");
}

#[test]
fn fastcgi_without_a_connection_limit_is_reported() {
    let text = "listen a\n bind :80\n mode http\n use-fcgi-app php\n http-reuse always\n \
                server s 198.51.100.1:9000 proto fcgi maxconn 5\nfcgi-app php\n docroot /srv\n";
    assert_eq!(found(text), []);
    assert_finding(
        "held-processes",
        "'s'",
        &text.replace("maxconn 5", ""),
        "fcgi ",
        "fcgi maxconn 5",
    );
    let safe = text.replace("always", "safe");
    assert_finding("held-processes", "'php'", &safe, "safe", "always");
    assert_finding("held-processes", "'php'", &safe, "/srv", "/srv\n no option keep-conn");
}

#[test]
fn automatic_failback_to_a_primary_database_is_reported() {
    let text = "listen a\n bind :3030\n server s 198.51.100.1:3306 check\n \
                server t 198.51.100.2:3306 check backup\n";
    assert_finding("returning-writer", "'s' recovers", text, " backup", "");
    let shut = "1:3306 check on-marked-up shutdown-backup-sessions";
    assert_finding("returning-writer", "'t'", text, "1:3306 check", shut);
    let stick = "bind :3030\n stick-table type ip size 1\n stick on dst";
    assert_finding("returning-writer", "'t'", text, "bind :3030", stick);
}

#[test]
fn an_unused_backend_is_reported() {
    let text = "frontend f\n bind :80\n default_backend a\n\
                backend a\n server s 198.51.100.1:80\nbackend b\n server s 198.51.100.2:80\n";
    let rule = "use_backend b if { src 198.51.100.7 }\n default_";
    assert_finding("unused", "'b'", text, "default_", rule);
    assert_finding("unused", "'b'", text, "default_", "use_backend %[src]\n default_");
}

#[test]
fn a_nonlocal_bind_address_is_reported() {
    let text =
        format!("{DEFAULTS}listen a\n bind :80,198.51.100.9:80\n server s 198.51.100.1:80\n");
    let environment = Memory::new().with("a.cfg", text.as_str());
    let config = load(&[PathBuf::from("a.cfg")], &Options::default(), &environment).config.unwrap();
    let absent = outages::absent_addresses(&config, |address| address.ip().is_unspecified());
    assert!(
        matches!(&absent[..], [it] if it.message.contains("has the address 198.51.100.9")),
        "{absent:?}"
    );
    assert_eq!(outages::absent_addresses(&config, |_| true), []);
}

/// The numbers are those of HAProxy 2.6, except for 256: HAProxy's 114 would leave no room for a reload.
#[test]
fn a_low_descriptor_limit_has_a_small_reserve() {
    assert_eq!([16, 256, 1024, 524_288].map(outages::connections), [1, 98, 480, 262_044]);
}

#[test]
fn a_memory_limit_determines_the_number_of_connections() {
    let pem = "-----BEGIN CERTIFICATE-----\n-----BEGIN PRIVATE KEY-----\n";
    let within = |megabytes: u64, front: &str, back: &str| {
        let text =
            format!("{DEFAULTS}listen a\n bind :80{front}\n server s 198.51.100.1:80{back}\n");
        let environment = Memory::new().with("a.cfg", text.as_str()).with("pem", pem);
        let config = load(&[PathBuf::from("a.cfg")], &Options::default(), &environment).config;
        outages::connections_within(megabytes, &config.expect("a valid file"))
    };
    assert_eq!([1024, 384, 256].map(|all| within(all, "", "")), [29000, 11000, 7300]);
    let (front, back) = (" ssl crt pem", " ssl verify none");
    assert_eq!([within(256, front, ""), within(256, "", back)], [1900; 2]);
    assert_eq!(within(256, front, back), 1700);
}
