//! Behaviour that depends on line order: repeated keywords, and inheritance from `defaults`.

use super::*;

#[test]
fn relative_paths_use_the_default_path_of_their_line() {
    let first = "global\n default-path config\n lua-load lua\nbackend agents\n\
                 listen a\n acl a path -f list\n filter spoe config spoe\n";
    let environment = Memory::new()
        .with("/a/cfg", first)
        .with("/a/lua", "")
        .with("/a/list", "/a\n")
        .with("/a/spoe", "spoe-agent a\n use-backend agents\n")
        .with("/b/cfg", "global\n default-path origin /c\nlisten b\n acl a path -f other\n")
        .with("/c/list", "/c\n")
        .with("/c/other", "");
    let loaded = load(&["/a/cfg".into(), "/b/cfg".into()], &Options::default(), &environment);
    let config = loaded.config.as_ref().unwrap_or_else(|| panic!("{}", loaded.lines(1)));
    assert_eq!(config.lists[0].entries().next().unwrap().key, "/a");
}

#[test]
fn a_global_line_expands_a_variable_that_a_later_line_removes() {
    for removal in ["unsetenv PORT", "resetenv", "setenv PORT 9"] {
        let config = read(&format!("global\n stats socket :$PORT\n {removal}")).config.unwrap();
        assert_eq!(port(&config.global.api[0].endpoints[0]), 8080);
    }
}

#[test]
fn the_first_stats_auth_password_of_a_user_wins() {
    let proxy = listen("stats auth admin:secret\n stats auth admin:admin");
    assert_eq!(proxy.stats.as_ref().unwrap().users, [("admin".into(), "secret".into())]);
}

#[test]
fn a_cookie_keeps_the_attributes_of_defaults() {
    let text = "defaults\n mode http\n cookie a insert attr A\nbackend b\n cookie b insert attr B";
    let config = read(text).config.unwrap();
    assert_eq!(config.proxies[0].cookie.as_ref().unwrap().attributes, ["A", "B"]);
}

#[test]
fn a_connect_line_alone_replaces_the_request_of_defaults() {
    let text = "defaults\n option httpchk /up\nbackend b\n http-check connect port 81";
    let config = read(text).config.unwrap();
    assert!(matches!(&config.proxies[0].checks.kind, CheckKind::Tcp(steps) if steps.len() == 1));
    let own = listen("option httpchk /up\n http-check connect port 81");
    assert!(matches!(&own.checks.kind, CheckKind::Http(steps) if steps.len() == 3));
}

#[test]
fn a_lone_expect_keeps_the_request_of_defaults() {
    let method = |own: &str| {
        let text = format!("defaults\n option httpchk GET /up\nbackend b\n {own}");
        let config = read(&text).config.unwrap();
        let CheckKind::Http(steps) = &config.proxies[0].checks.kind else { panic!("{own}") };
        let StepAction::Request(request) = &steps[0].action else { panic!("{own}") };
        request.method.clone()
    };
    assert_eq!(method("http-check expect status 200"), "GET");
    assert_eq!(method("http-check expect status 200\n option httpchk"), "OPTIONS");
    assert_eq!(method("http-check send uri /own\n http-check expect status 200"), "OPTIONS");
}

#[test]
fn derived_defaults_extend_the_inherited_statistics_page() {
    let text =
        "defaults a\n mode http\n stats auth u:p\ndefaults b from a\n stats uri /s\nbackend c";
    let config = read(text).config.unwrap();
    let page = config.proxies[0].stats.as_ref().unwrap();
    assert_eq!((&*page.uri, page.users.len()), ("/s", 1));
}

#[test]
fn the_first_nonzero_user_or_limit_wins() {
    let text = "global\n uid 0\n gid 0\n maxconn 0\n\
                global\n user www\n gid 5\n maxconn 60\n\
                global\n uid 0\n gid 6\n maxconn 70";
    let config = read(text).config.unwrap();
    let global = &config.global;
    assert_eq!((global.uid, global.gid, global.maxconn), (Some(33), Some(5), Some(60)));
}

#[test]
fn a_later_default_tls_option_overrides_an_earlier_one() {
    let text = "global\n ssl-default-bind-options strict-sni no-tls-tickets\n\
                ssl-default-bind-options no-strict-sni tls-tickets\n\
                frontend f\n bind :443 ssl crt /a.pem\n";
    let pem = "-----BEGIN CERTIFICATE-----\n-----BEGIN PRIVATE KEY-----\n";
    let environment = Memory::new().with("/cfg", text).with("/a.pem", pem);
    let config = load(&["/cfg".into()], &Options::default(), &environment).config.unwrap();
    let tls = config.proxies[0].binds[0].tls.as_ref().unwrap();
    assert!(!tls.strict_sni && !tls.no_tickets);
}

#[test]
fn only_defaults_that_are_used_need_their_tables() {
    for table in ["", "table gone"] {
        for (from, is_valid) in [("a", false), ("b", true), ("a\n disabled", true)] {
            let text = format!(
                "defaults a\n mode http\n http-request track-sc0 src {table}\ndefaults b\n\
                 frontend f from {from}\n bind :80\n stick-table type ip size 1"
            );
            assert_eq!(read(&text).config.is_some(), is_valid, "{text}");
        }
    }
}

#[test]
fn references_of_unused_defaults_need_not_exist() {
    for line in [
        "http-request deny if { nbsrv(gone) 0 }",
        "http-request deny if { src_conn_cnt(gone) 0 }",
        "http-request deny if { http_auth(gone) }",
        "http-request cache-use gone",
        "errorfiles gone",
    ] {
        for (later, is_valid) in [
            ("defaults\nbackend c", true),
            ("backend c from a", true),
            ("backend c", false),
            ("backend from", false),
            ("backend c\n disabled", true),
            (" disabled\nbackend c", true),
            (" disabled\nbackend c\n enabled", false),
            ("backend c\n disabled\nbackend d", false),
            ("defaults\nbackend c from b", false),
            ("defaults from b\nbackend c", false),
        ] {
            let text = format!("defaults a\ndefaults b\n mode http\n {line}\n{later}");
            assert_eq!(read(&text).config.is_some(), is_valid, "{text}");
        }
    }
}
