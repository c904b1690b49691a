//! How numbers and times are read.

use super::*;

#[test]
fn text_after_the_digits_of_a_number_is_ignored() {
    let loaded = read(
        "global\n maxconn 400;\ndefaults\n timeout connect 1s\n timeout client 1s\n timeout server 1s\n\
         listen a\n bind :81;\n retries 2,\n server s 198.51.100.1:80 weight 5; check fall 3, port 82;",
    );
    assert_eq!(loaded.verdict(), Verdict::Valid, "{}", loaded.lines(1));
    assert!(loaded.lines(1).contains("'maxconn' : '400;' is read as 400"));
    let config = loaded.config.expect("a configuration");
    let server = &config.proxies[0].servers[0];
    assert_eq!((config.proxies[0].retries, server.weight, server.check.port), (2, 5, Some(82)));
}

#[test]
fn negative_limits_mean_unlimited_and_a_negative_uid_is_rejected() {
    let loaded = read(
        "global\n maxconn -1\n ulimit-n -1\n maxsessrate -1\n tune.ssl.maxrecord 32768\nlisten a\n bind :81\n \
         maxconn -1\n default-server maxconn 5\n server s 198.51.100.1:80 maxconn \"\" maxqueue -1 weight 7\n \
         server t 198.51.100.2:80 minconn 1 maxconn -1",
    );
    assert!(
        loaded.lines(1).contains("'maxqueue' : '-1' is read as 4294967295"),
        "{}",
        loaded.lines(1)
    );
    let config = loaded.config.expect("a configuration");
    assert_eq!((config.global.maxconn, config.proxies[0].maxconn), (None, None));
    let server = &config.proxies[0].servers[0];
    assert_eq!((server.maxconn, server.maxqueue, server.weight), (0, u32::MAX, 7));
    assert_eq!(
        config.proxies[0].servers[1].maxconn,
        u32::MAX,
        "with 0, minconn would be the limit"
    );
    assert!(read("global\n uid -1\nlisten a\n bind :81").config.is_none());
}

#[test]
fn zero_means_the_default_for_fullconn_and_tls_session_lifetime() {
    let loaded = read("global\n tune.ssl.lifetime 0\nlisten a\n bind :81\n fullconn 0");
    let config = loaded.config.expect("a configuration");
    assert_eq!((config.global.tls.lifetime, config.proxies[0].fullconn), (None, None));
}

#[test]
fn servers_with_the_same_name_need_an_id() {
    for (first, second, is_valid) in [("", "", false), ("id 7", "", true), ("", "id 7", true)] {
        let server = "server s 198.51.100.1:80";
        let loaded = read(&format!("listen a\n bind :81\n {server} {first}\n {server} {second}"));
        assert_eq!(loaded.config.is_some(), is_valid, "{first}, {second}");
    }
}

#[test]
fn times_are_rounded_up_to_the_unit_of_their_keyword() {
    let loaded = read("listen a\n bind :81\n timeout connect 500us\n clitcpka-idle 500ms");
    let proxy = &loaded.config.expect("a configuration").proxies[0];
    assert_eq!(proxy.timeouts.connect, Some(Duration::from_millis(1)));
    assert_eq!(proxy.options.probes_client.idle, Duration::from_secs(1));
}
