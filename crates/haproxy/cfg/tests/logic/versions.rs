//! Files and command lines written for different HAProxy versions.

use haproxy_cfg::model::bind::Verify;
use haproxy_cfg::{Loaded, Memory, Options, Verdict, load};

const PROXY: &str = "listen web\n timeout client 1s\n timeout connect 1s\n timeout server 1s\n";

fn read(text: &str, options: &Options) -> Loaded {
    load(&["a.cfg".into()], options, &Memory::new().with("a.cfg", text))
}

/// The numbers of the lines that `standfast check` lists.
fn changed_lines(loaded: &Loaded) -> Vec<u32> {
    let findings = loaded.changed_lines();
    let spans = findings.iter().map(|it| it.primary.as_ref().unwrap().span);
    let line = |span: findings::source::Span| {
        loaded.sources.file(span.file).text()[..span.start as usize].matches('\n').count() as u32
            + 1
    };
    let mut lines: Vec<u32> = spans.map(line).collect();
    lines.sort_unstable();
    lines
}

#[test]
fn a_condition_follows_the_version_in_effect() {
    let file = |global: &str, condition: &str| {
        let text =
            format!("global\n{global}\n{PROXY} bind :80\n.if {condition}\n retries 7\n.endif\n");
        let loaded = read(&text, &Options::default());
        let is_listed = !changed_lines(&loaded).is_empty();
        (loaded.config.map(|it| it.proxies[0].retries == 7), is_listed)
    };
    assert_eq!(file("", "version_atleast(3.4)"), (Some(true), true));
    assert_eq!(file("", "version_before(3.0)"), (Some(false), true));
    assert_eq!(file("", "version_atleast(2.8) && version_before(3.0)"), (Some(false), false));
    assert_eq!(file("", "version_atleast(2.4) && version_before(3.5)"), (Some(true), false));
    assert_eq!(file("", "streq(\"$HAPROXY_BRANCH\",3.4)").0, Some(true));
    let named = |version: &str| format!("setenv STANDFAST_HAPROXY_VERSION {version}");
    assert_eq!(file(&named("2.6"), "version_atleast(2.8)"), (Some(false), false));
    assert_eq!(file(&named("2.8"), "streq(\"$HAPROXY_BRANCH\",2.8)").0, Some(true));
    assert_eq!(file(&named("3.2"), "version_atleast(3.2.4)"), (Some(true), false));
    assert_eq!(file(&named("3.2.3"), "version_atleast(3.2.4)"), (Some(false), false));
    assert_eq!(file(&named("latest"), "version_atleast(2.8)").0, None);
}

#[test]
fn setenv_overrides_the_environment_which_overrides_the_version_file() {
    let version = |record: Option<&str>, variable: Option<&str>, line: &str| {
        let mut machine =
            Memory::new().with("a.cfg", format!("global\n{line}\n{PROXY} bind :80\n"));
        if let Some(text) = record {
            machine = machine.with(haproxy_cfg::VERSION_RECORD, text);
        }
        if let Some(value) = variable {
            machine = machine.with_variable("STANDFAST_HAPROXY_VERSION", value);
        }
        let loaded = load(&["a.cfg".into()], &Options::default(), &machine);
        loaded.config.as_ref().map_or_else(|| loaded.lines(1), |it| it.global.version.to_string())
    };
    let record = Some("\u{feff}# comment\r\n\r\n 2.8.5 \r\n");
    assert_eq!(version(None, None, ""), "3.4.0");
    assert_eq!(version(Some("# 2.8\n"), None, ""), "3.4.0");
    assert_eq!(version(record, None, ""), "2.8.5");
    assert_eq!(version(record, None, "resetenv"), "2.8.5");
    assert_eq!(version(record, None, "presetenv STANDFAST_HAPROXY_VERSION 3.1"), "3.1.0");
    assert_eq!(version(record, Some("2.6"), ""), "2.6.12");
    assert_eq!(version(record, Some("2.6"), "setenv STANDFAST_HAPROXY_VERSION 3.0"), "3.0.0");
    assert!(version(Some("new"), None, "").contains("/etc/standfast/haproxy-version is 'new'"));
}

#[test]
fn without_a_named_version_the_lines_that_differ_from_2_6_are_listed() {
    let lines = "defaults
 mode http
 timeout tunnel 1h
listen a
 bind :80
 http-request deny if { path,word(2,/) admin }
 option redispatch 0
 server plain 198.51.100.1:80
 server secure 198.51.100.1:443 ssl verify none
 server named 198.51.100.1:443 ssl verify none sni str(a)
backend b
 acl closed path \"$UNSET\" /closed
backend tcp
 mode tcp
 timeout tunnel 2h
";
    let loaded = read(&format!("global\n\n{lines}"), &Options::default());
    assert_eq!(changed_lines(&loaded), [4, 5, 8, 9, 11, 14]);
    assert!(!loaded.lines(1).contains("differs"), "haproxy -c prints what HAProxy prints");
    let named = format!("global\n setenv STANDFAST_HAPROXY_VERSION 3.4\n{lines}");
    assert!(changed_lines(&read(&named, &Options::default())).is_empty());
}

#[test]
fn the_manual_has_the_table_of_changes() {
    let manual = include_str!("../../../../../docs/differences-haproxy.md");
    let table = haproxy_cfg::Change::markdown();
    assert!(manual.contains(&format!("|---|---|\n{table}\n")), "the table should be:\n{table}");
}

#[test]
fn an_invalid_standfast_variable_is_reported_with_its_line() {
    for name in ["STANDFAST_HAPROXY_VERSION", "STANDFAST_RELOAD"] {
        let text = format!("global\n setenv {name} new\n presetenv {name} 3.2\n{PROXY} bind :80\n");
        let output = read(&text, &Options::default()).lines(1);
        assert!(output.contains("[a.cfg:2]"), "{output}");
    }
    let text = format!("global\n setenv STANDFAST_RELOAD ''\n{PROXY} bind :80\n");
    assert!(read(&text, &Options::default()).config.is_some());
}

#[test]
fn without_a_named_version_only_balance_differs_from_3_4() {
    let config =
        read(&format!("{PROXY} mode http\n bind :80\n"), &Options::default()).config.unwrap();
    let proxy = &config.proxies[0];
    assert_eq!((proxy.balance.name, proxy.options.abort_on_close), ("roundrobin", true));
}

#[test]
fn a_missing_feature_that_would_change_the_meaning_is_an_error_with_its_reason() {
    for (line, reason) in [
        ("bind rhttp@be/srv", "reverse HTTP"),
        ("server a rhttp@", "reverse HTTP"),
        ("server a quic4@198.51.100.1:443", "HTTP/3 to servers"),
        ("bind :443 ech /keys", "Encrypted Client Hello"),
        ("mode haterm", "benchmark server"),
    ] {
        let loaded = read(&format!("{PROXY} bind :80\n {line}\n"), &Options::default());
        assert_eq!(loaded.verdict(), Verdict::Invalid, "{line}");
        assert!(loaded.public_lines(1).contains(reason), "{}", loaded.public_lines(1));
    }
}

#[test]
fn write_to_needs_a_table_with_the_same_keys() {
    let errors = |target: &str| {
        let text = format!(
            "{PROXY} bind :80\n stick-table type ip size 1 write-to b\nbackend b\n {target}\n"
        );
        read(&text, &Options::default()).lines(1)
    };
    assert!(!errors("stick-table type ip size 9").contains("ALERT"));
    assert!(errors("").contains("unable to find stick-table 'b'"));
    assert!(errors("stick-table type integer size 9").contains("another key type"));
    assert!(errors("stick-table type ip size 9 write-to web").contains("has 'write-to' itself"));
}

#[test]
fn command_line_options_change_settings() {
    let text = format!(
        "resolvers dns\n nameserver a 198.51.100.2:53\n{PROXY} bind :80\n server a 198.51.100.1:443 ssl\n"
    );
    assert_eq!(read(&text, &Options::default()).verdict(), Verdict::Invalid);
    let options = Options {
        proxy_maxconn: Some(7),
        no_server_verify: true,
        no_reuse_port: true,
        only_ipv4: true,
        ..Options::default()
    };
    let config = read(&text, &options).config.unwrap();
    assert_eq!((config.proxies[0].maxconn, config.global.no_reuse_port), (Some(7), true));
    assert_eq!(config.proxies[0].servers[0].tls.as_ref().unwrap().verify, Verify::None);
    assert_eq!(config.resolvers[0].only_ipv4, Some(true));
}

#[test]
fn keyword_names_of_3_3_and_3_4_are_accepted() {
    let text = format!(
        "global\n tune.quic.listen off\n tune.quic.fe.tx.udp-gso off\n tune.quic.fe.max-idle-timeout 9s\n \
         tune.quic.fe.cc.hystart on\n tune.idle-pool.shared full\n\
         {PROXY} bind :80\n mode http\n filter comp-res\n compression algo gzip\n"
    );
    let config = read(&text, &Options::default()).config.unwrap();
    assert!(config.global.tune.quic.off && config.global.tune.quic.no_gso);
}

#[test]
fn defaults_follow_the_named_version() {
    let settings = |version: &str, lines: &str| {
        let text = format!(
            "global\n setenv STANDFAST_HAPROXY_VERSION {version}\ndefaults\n{lines}\n{PROXY} bind :80\n"
        );
        let config = read(&text, &Options::default()).config.expect("a valid file");
        let proxy = &config.proxies[0];
        let hides = proxy.stats.as_ref().is_some_and(|it| it.hide_version);
        (proxy.balance.name, proxy.options.abort_on_close, hides)
    };
    assert_eq!(settings("3.2", "mode http\nstats enable"), ("roundrobin", false, false));
    assert_eq!(settings("3.3", "mode http\nstats enable"), ("random", true, false));
    assert_eq!(settings("3.4", "mode http\nstats enable"), ("random", true, true));
    assert_eq!(settings("3.4", "mode tcp\nbalance"), ("random", false, false));
    let written = "mode http\nbalance roundrobin\nno option abortonclose\nstats show-version";
    assert_eq!(settings("3.4", written), ("roundrobin", false, false));
}

#[test]
fn the_acme_feature_condition_is_true() {
    let text = format!("{PROXY} bind :80\n.if feature(ACME)\n retries 7\n.endif\n");
    assert_eq!(read(&text, &Options::default()).config.unwrap().proxies[0].retries, 7);
}
