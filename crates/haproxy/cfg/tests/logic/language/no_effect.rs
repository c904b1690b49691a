//! A restriction that cannot be enforced is an error; any other line without effect is a warning.

use haproxy_cfg::algorithms::HAS_OPENSSL;
use haproxy_cfg::diagnostics::Usage;
use haproxy_cfg::{HaproxyLevel, Loaded, Verdict};

use super::read;

const TIMEOUTS: &str = "defaults\n timeout client 1s\n timeout server 1s\n timeout connect 1s";

/// The line and the subject of each warning about something without effect.
pub(super) fn named(loaded: &Loaded) -> Vec<(u32, &str)> {
    let all = loaded.findings.iter().filter(|it| it.code == Usage::NotActedOn.into());
    all.map(|it| {
        assert_eq!(it.class, HaproxyLevel::Warning);
        let line = loaded.sources.location(it.primary.as_ref().expect("a location").span).line;
        (line, it.message.trim_start_matches('\'').trim_end_matches("' has no effect here"))
    })
    .collect()
}

#[test]
fn a_restriction_that_is_not_enforced_is_an_error() {
    for (text, what) in [
        ("global\n stats socket 127.0.0.1:9 ssl", "ssl"),
        ("global\n stats socket /a verify required", "verify"),
        ("global\n ssl-security-level 3", "ssl-security-level 3"),
        ("global\n ssl-default-bind-ciphers HIGH:@SECLEVEL=4", "@SECLEVEL=4"),
        ("global\n ssl-provider fips", "ssl-provider"),
        ("global\n ssl-propquery fips=yes", "ssl-propquery"),
        ("listen a\n bind :1 tcp-md5sig key", "tcp-md5sig"),
        ("listen a\n bind :1 verify required", "verify required"),
        ("backend a\n server s 192.0.2.1:1 tcp-md5sig key", "tcp-md5sig"),
        ("backend a\n default-server ciphers DEFAULT@SECLEVEL=3", "@SECLEVEL=3"),
    ] {
        let loaded = read(text);
        let error = format!("'{what}' cannot be enforced");
        let lines = loaded.lines(1);
        let is_reported = lines.lines().any(|it| it.contains("[a.cfg:2]") && it.contains(&error));
        assert!(loaded.config.is_none() && is_reported, "{text}\n{lines}");
    }
}

#[test]
fn settings_that_always_apply_give_no_warning() {
    let loaded = read(&format!(
        "global\n ssl-security-level 2\n noktls\n no busy-polling\n tune.lua.openlibs all\n\
         ssl-default-bind-options ssl-min-ver TLSv1.2 no-sslv3\n{TIMEOUTS}\n\
         backend a\n server s 192.0.2.1:1 no-renegotiate"
    ));
    assert_eq!(loaded.lines(1), "");
}

#[test]
fn each_line_without_effect_is_a_warning_that_zero_warning_does_not_count() {
    let loaded = read(&format!(
        "global\n zero-warning\n tune.ssl.ssl-ctx-cache-size 10\n ssl-security-level 2\n\
         ssl-default-bind-options ssl-min-ver TLSv1.0\n stats socket 127.0.0.1:9 mode 600\n{TIMEOUTS}\n\
         listen a\n option use-small-buffers\n bind mptcp@:1 tcp-ut 1s\n\
         server s mptcp4@192.0.2.1:1 ssl verify none ssl-min-ver TLSv1.1 proto spop"
    ));
    let expected = [
        (3, "tune.ssl.ssl-ctx-cache-size"),
        (6, "mode, user or group of a socket without a file"),
        (12, "option use-small-buffers"),
        (13, "tcp-ut with mptcp@"),
        (14, "proto other than h1, h2 and fcgi"),
    ];
    assert_eq!(named(&loaded), expected);
    let logged = loaded.public_lines(1);
    assert!(expected.iter().all(|(_, what)| logged.contains(what)), "{logged}");
    assert_eq!(loaded.verdict(), Verdict::Valid, "{}", loaded.lines(1));
}

#[test]
fn a_default_cipher_list_is_reported_once_and_only_if_used() {
    let with = |option: &str| {
        read(&format!(
            "global\n ssl-default-server-ciphers HIGH:DHE-RSA-AES128-SHA\n\
             backend a\n server s 192.0.2.1:1 {option}\n server t 192.0.2.2:1 {option}"
        ))
    };
    assert_eq!(named(&with("")), []);
    let expected =
        if HAS_OPENSSL { &[][..] } else { &[(2, "a part of ssl-default-server-ciphers")] };
    assert_eq!(named(&with("ssl verify none")), expected);
}

#[test]
fn settings_for_old_tls_peers_have_an_effect_only_with_openssl() {
    let loaded = read(
        "global\n tune.ssl.default-dh-param 2048\n ssl-security-level 1\n\
         backend a\n server s 192.0.2.1:1 ssl verify none curves P-256:X448",
    );
    let without =
        [(2, "tune.ssl.default-dh-param"), (3, "ssl-security-level 1"), (5, "a part of curves")];
    assert_eq!(named(&loaded), if HAS_OPENSSL { &[][..] } else { &without });
    assert!(!loaded.public_lines(1).contains("X448"));
}

#[test]
fn external_checks_need_insecure_fork_wanted() {
    let with = |line: &str| {
        read(&format!(
            "global\n external-check\n {line}\nbackend a\n option external-check\n\
             external-check command /bin/true\n server s 192.0.2.1:1 check"
        ))
    };
    assert!(with("insecure-fork-wanted").config.is_some());
    let refused = with("");
    assert!(refused.config.is_none() && refused.lines(1).contains("needs 'insecure-fork-wanted'"));
}

#[test]
fn openlibs_disables_unlisted_libraries() {
    let closed = |list: &str| {
        let config = read(&format!("global\n tune.lua.openlibs {list}")).config?;
        Some(config.global.lua.closed.join(" "))
    };
    assert_eq!(closed("string,math,table,utf8").as_deref(), Some("io os package debug"));
    assert_eq!(closed("none").as_deref(), Some("table io os string math utf8 package debug"));
    assert_eq!(closed("string,sockets"), None);
}
