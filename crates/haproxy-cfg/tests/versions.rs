//! Files and command lines written for HAProxy versions after 2.6.

use haproxy_cfg::model::bind::Verify;
use haproxy_cfg::{Loaded, Memory, Options, Verdict, load};

const PROXY: &str = "listen web\n timeout client 1s\n timeout connect 1s\n timeout server 1s\n";

fn read(text: &str, options: &Options) -> Loaded {
    load(&["a.cfg".into()], options, &Memory::new().with("a.cfg", text))
}

#[test]
fn a_version_dependent_condition_warns_unless_the_version_is_set() {
    let file = |global: &str, condition: &str| {
        let text =
            format!("global\n{global}\n{PROXY} bind :80\n.if {condition}\n retries 7\n.endif\n");
        let loaded = read(&text, &Options::default());
        let warned = loaded.lines(1).contains("setenv STANDFAST_HAPROXY_VERSION");
        (loaded.config.map(|it| it.proxies[0].retries == 7), warned)
    };
    assert_eq!(file("", "version_atleast(2.8)"), (Some(false), true));
    assert_eq!(file("", "version_before(3.0)"), (Some(true), true));
    assert_eq!(file("", "version_atleast(2.8) && version_before(3.0)"), (Some(false), true));
    assert_eq!(file("", "version_atleast(2.4) && version_before(99.0)"), (Some(true), false));
    let named = |version: &str| format!("setenv STANDFAST_HAPROXY_VERSION {version}");
    assert_eq!(file(&named("2.6"), "version_atleast(2.8)"), (Some(false), false));
    assert_eq!(file(&named("3.2"), "version_atleast(3.2.4)"), (Some(true), false));
    assert_eq!(file(&named("3.2.3"), "version_atleast(3.2.4)"), (Some(false), false));
    assert_eq!(file(&named("latest"), "version_atleast(2.8)").0, None);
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
fn a_2_6_file_keeps_its_meaning() {
    let text =
        format!("global\n zero-warning\n{PROXY} bind :80\n.if version_atleast(2.8)\n.endif\n");
    let loaded = read(&text, &Options::default());
    assert_eq!(loaded.verdict(), Verdict::Valid);
    assert!(!loaded.config.unwrap().global.written_for.is_at_least(2, 7));
}

#[test]
fn multipath_addresses_are_served_by_tcp() {
    let text = format!("{PROXY} bind mptcp@:80,mptcp6@:81\n server a mptcp4@198.51.100.1:80\n");
    let loaded = read(&text, &Options::default());
    assert_eq!(loaded.verdict(), Verdict::Valid);
    assert_eq!(loaded.config.unwrap().proxies[0].binds[0].endpoints.len(), 2);
}

#[test]
fn options_of_the_command_line_are_settings() {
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
fn settings_are_known_by_the_names_of_3_3_and_3_4() {
    let text = format!(
        "global\n tune.quic.listen off\n tune.quic.fe.tx.udp-gso off\n tune.quic.fe.max-idle-timeout 9s\n \
         tune.quic.fe.cc.hystart on\n tune.idle-pool.shared full\n\
         {PROXY} bind :80\n mode http\n filter comp-res\n compression algo gzip\n"
    );
    let config = read(&text, &Options::default()).config.unwrap();
    assert!(config.global.tune.quic.off && config.global.tune.quic.no_gso);
}

#[test]
fn defaults_are_those_of_the_named_version() {
    let settings = |version: &str, lines: &str| {
        let text = format!(
            "global\n setenv STANDFAST_HAPROXY_VERSION {version}\ndefaults\n{lines}\n{PROXY} bind :80\n"
        );
        let config = read(&text, &Options::default()).config.expect("a good file");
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
fn lines_that_depend_on_acme_are_read() {
    let text = format!("{PROXY} bind :80\n.if feature(ACME)\n retries 7\n.endif\n");
    assert_eq!(read(&text, &Options::default()).config.unwrap().proxies[0].retries, 7);
}
