//! Lowering of the health checks of real servers.

use super::*;

#[test]
fn checkers_inherit_settings_of_enclosing_blocks() {
    let (vs, reported) = service(
        "delay_loop 7\nretry 4\nvirtualhost a",
        "delay_before_retry 2\nTCP_CHECK {\n connect_port 81\n retry 5\n }\nDNS_CHECK {\n }\n\
         MISC_CHECK {\n misc_path \"/bin/x y\"\n }\nHTTP_GET {\n url {\n path /p\n status_code 200 301-302\n }\n }",
    );
    assert_eq!(reported, []);
    let c = &vs.real_servers[0].checkers;
    let secs = Duration::from_secs;
    assert_eq!((c[0].schedule.delay_loop, c[0].schedule.retry), (secs(7), 5));
    let real = "203.0.113.9:80".parse().unwrap();
    assert_eq!(c[0].of_server(real, None).unwrap().kind.target(), "203.0.113.9:81");
    assert_eq!((c[1].schedule.retry, c[1].schedule.delay_before_retry), (4, secs(2)));
    assert!(matches!(&c[2].kind, CheckerKind::Misc(misc)
        if misc.command.words == ["/bin/x", "y"] && misc.timeout == secs(7)));
    let CheckerKind::Http(http) = &c[3].kind else { panic!("http") };
    assert_eq!(http.pages[0].host.as_deref(), Some("a"));
    assert_eq!(http.pages[0].status, [(200, 200), (301, 302)]);
    let (vs, _) =
        service("", "MISC_CHECK {\n misc_path /bin/x\n }\nSSL_GET {\n url {\n path /\n }\n }");
    let c = &vs.real_servers[0].checkers;
    assert_eq!((c[0].schedule.retry, c[1].schedule.delay_before_retry), (0, secs(3)));
}

#[test]
fn script_timeout_defaults_to_the_delay_loop_of_the_service() {
    for (lines, server, check, expected) in
        [("delay_loop 7", "", "delay_loop 1", 7), ("", "delay_loop 1", "", 60)]
    {
        let (vs, _) =
            service(lines, &format!("{server}\nMISC_CHECK {{\n misc_path /bin/x\n {check}\n }}"));
        let CheckerKind::Misc(misc) = &vs.real_servers[0].checkers[0].kind else { panic!("MISC") };
        assert_eq!(misc.timeout, Duration::from_secs(expected));
    }
}

#[test]
fn dropped_server_loses_its_checks() {
    let lowered = read(
        "virtual_server 192.0.2.1 80 {\n lb_algo rr\n lb_kind NAT\n protocol TCP\n \
         real_server 2001:db8::9 80 {\n PING_CHECK {\n }\n }\n \
         real_server 203.0.113.9 80 {\n TCP_CHECK {\n }\n }\n}\n",
    );
    assert_eq!(codes(&lowered), [Language::FamilyMismatch]);
    let [server] = &lowered.model.virtual_servers[0].real_servers[..] else { panic!("one server") };
    let kinds: Vec<_> = server.checkers.iter().map(|checker| checker.kind.keyword()).collect();
    assert_eq!(kinds, ["TCP_CHECK"]);
}

#[test]
fn bindto_in_ping_check_is_reported_as_ineffective() {
    for (check, expected) in [("PING_CHECK", 1), ("TCP_CHECK", 0)] {
        let lowered = read(&format!(
            "virtual_server 192.0.2.1 80 {{\n lb_algo rr\n lb_kind NAT\n protocol TCP\n \
             real_server 203.0.113.9 80 {{\n {check} {{\n bindto 203.0.113.1\n }}\n }}\n}}\n"
        ));
        let no_effect = Code::Language(Language::NoEffect);
        assert_eq!(lowered.diagnostics.iter().filter(|it| it.code == no_effect).count(), expected);
        // The finding does not affect `-t`.
        assert_eq!(codes(&lowered), []);
    }
}

#[test]
fn incomplete_checkers_are_dropped() {
    for checker in [
        "HTTP_GET {\n }",
        "MISC_CHECK {\n }",
        "FILE_CHECK {\n track_file nope\n }",
        "BFD_CHECK {\n name nope\n }",
    ] {
        let (vs, reported) = service("", checker);
        assert!(vs.real_servers[0].checkers.is_empty(), "{checker}");
        assert!(reported.contains(&Language::Incomplete), "{checker}: {reported:?}");
    }
}

/// Such a check would never have a result. Keepalived 2.2.7 says "BFD path not configured".
#[test]
fn check_of_a_vrrp_only_bfd_session_is_dropped() {
    for (words, is_used) in
        [("", true), ("checker", true), ("vrrp\n checker", true), ("vrrp", false)]
    {
        let lowered = read(&format!(
            "bfd_instance path {{\n neighbor_ip 203.0.113.9\n {words}\n}}\n\
             virtual_server 192.0.2.1 80 {{\n lb_algo rr\n lb_kind NAT\n protocol TCP\n \
             real_server 203.0.113.9 80 {{\n BFD_CHECK {{\n name path\n }}\n }}\n}}\n"
        ));
        let checkers = &lowered.model.virtual_servers[0].real_servers[0].checkers;
        assert_eq!(checkers.len(), usize::from(is_used), "{words}");
        assert_eq!(codes(&lowered).is_empty(), is_used, "{words}");
    }
}

#[test]
fn udp_payload_and_reply_are_parsed_as_hex() {
    let (vs, _) = service("", "UDP_CHECK {\n payload Ab12f 3 456\n require_reply aX x5\n }");
    let CheckerKind::Udp(udp) = &vs.real_servers[0].checkers[0].kind else { panic!() };
    assert_eq!(udp.payload.as_deref(), Some(&[0xab, 0x12, 0x0f, 0x03, 0x45, 0x06][..]));
    assert_eq!(udp.reply.as_ref().unwrap().pattern, [(0xa0, 0xf0), (0x05, 0x0f)]);
}

#[test]
fn certificates_are_verified_only_if_configured() {
    let verify = |ssl: &str, check: &str| {
        let body = format!("SSL_GET {{\n {check}\n url {{\n path /\n }}\n}}");
        let lowered = read(&format!(
            "virtual_server 192.0.2.1 443 {{\n lb_algo rr\n lb_kind NAT\n protocol TCP\n \
             real_server 192.0.2.9 443 {{\n {body}\n }}\n}}\n{ssl}\n"
        ));
        let checker = &lowered.model.virtual_servers[0].real_servers[0].checkers[0];
        let CheckerKind::Http(http) = &checker.kind else { panic!("http") };
        let tls = http.tls.as_ref().expect("TLS");
        (tls.verify, tls.ca.as_ref().map(|path| path.display().to_string()))
    };
    assert_eq!(verify("", ""), (false, None));
    assert_eq!(verify("", "verify"), (true, None));
    // Keepalived accepts this file, and verifies nothing.
    assert_eq!(verify("SSL {\n ca /etc/ca\n}", ""), (false, None));
    assert!(verify("SSL {\n ca /etc/ca\n}", "verify").0);
    assert!(verify("SSL {\n ca /etc/ca\n verify\n}", "").0);
    assert!(!verify("SSL {\n ca /etc/ca\n verify\n}", "verify off").0);
    assert_eq!(verify("SSL {\n ca /etc/ca\n}", "ca /b"), (true, Some("/b".into())));
}

/// Only NAT can send clients to another port. Checks use the configured port, as in Keepalived.
#[test]
fn checks_use_the_configured_port() {
    let ports_of = |head: &str, kind: &str, server: &str, check: &str| {
        let lowered = read(&format!(
            "virtual_server {head} {{\n lb_algo rr\n lb_kind {kind}\n persistence_timeout 9\n \
             real_server {server} {{\n {check}\n }}\n}}\n"
        ));
        let server = &lowered.model.virtual_servers[0].real_servers[0];
        let real = SocketAddr::new("203.0.113.9".parse().unwrap(), server.port);
        let mut check = server.checkers[0].of_server(real, None).expect("a check");
        let ports: Vec<u16> = check.kind.targets().iter().map(|target| target.to.port()).collect();
        (server.port, ports)
    };
    let (at, tcp) = ("203.0.113.9 8080", "TCP_CHECK {\n }");
    for kind in ["DR", "TUN"] {
        assert_eq!(ports_of("fwmark 5", kind, at, tcp), (0, vec![8080]), "{kind}");
        assert_eq!(ports_of("192.0.2.1", kind, at, tcp), (0, vec![8080]), "{kind}");
        assert_eq!(ports_of("192.0.2.1 80", kind, at, tcp), (80, vec![8080]), "{kind}");
    }
    let other = "TCP_CHECK {\n connect_port 81\n }";
    assert_eq!(ports_of("fwmark 5", "DR", at, other), (0, vec![81]));
    assert_eq!(ports_of("192.0.2.1 80", "DR", "203.0.113.9", tcp), (80, vec![80]));
    assert_eq!(ports_of("192.0.2.1 80", "NAT", at, tcp), (8080, vec![8080]));
    // With `host` blocks, the check's own target is not probed.
    let hosts =
        "SMTP_CHECK {\n host {\n connect_ip 203.0.113.10\n }\n host {\n connect_port 26\n }\n }";
    assert_eq!(ports_of("fwmark 5", "DR", at, hosts), (0, vec![8080, 26]));
    // It is probed if the check has a connection setting, as in 2.2.7.
    let timed = hosts.replacen('{', "{\n connect_timeout 3", 1);
    assert_eq!(ports_of("fwmark 5", "DR", at, &timed), (0, vec![8080, 8080, 26]));
    // A setting that is inherited from the server does not count.
    let inherited = format!("connect_timeout 3\n {hosts}");
    assert_eq!(ports_of("fwmark 5", "DR", at, &inherited), (0, vec![8080, 26]));
}

#[test]
fn first_of_repeated_scripts_names_and_digests_applies() {
    let word = |command: &Option<Box<Command>>| command.as_ref().unwrap().words[0].clone();
    let (vs, reported) = service(
        "quorum_up /a\nquorum_up /b\nquorum_down /c\nquorum_down /d",
        "notify_up /e\nnotify_up /f\nnotify_down /g\nnotify_down /h",
    );
    assert_eq!(reported, [Language::DuplicateEntry; 4]);
    let server = &vs.real_servers[0];
    let scripts = [&vs.quorum_up, &vs.quorum_down, &server.notify_up, &server.notify_down];
    assert_eq!(scripts.map(word), ["/a", "/c", "/e", "/g"]);
    let (vs, reported) = service("", "DNS_CHECK {\n name a\n name b\n type A\n type NS\n }");
    assert_eq!(reported, [Language::DuplicateEntry]);
    let CheckerKind::Dns(dns) = &vs.real_servers[0].checkers[0].kind else { panic!("dns") };
    assert_eq!((dns.record, &*dns.name), (RecordType::NS, "a"));
    let digests = ["0a", "0b"].map(|byte| format!("digest {}\n", byte.repeat(16))).concat();
    let (vs, reported) = service("", &format!("HTTP_GET {{\n url {{\n path /\n {digests} }}\n }}"));
    assert_eq!(reported, [Language::DuplicateEntry]);
    let CheckerKind::Http(http) = &vs.real_servers[0].checkers[0].kind else { panic!("http") };
    assert_eq!(http.pages[0].digest, Some([0x0a; 16]));
}

#[test]
fn record_types_are_case_insensitive() {
    for (word, expected) in [("a", RecordType::A), ("Aaaa", RecordType::AAAA)] {
        let (vs, reported) = service("", &format!("DNS_CHECK {{\n type {word}\n }}"));
        assert_eq!(reported, [], "{word}");
        let CheckerKind::Dns(dns) = &vs.real_servers[0].checkers[0].kind else { panic!("dns") };
        assert_eq!(dns.record, expected);
    }
    assert_eq!(service("", "DNS_CHECK {\n type hinfo\n }").1, [Language::UnknownWord]);
}

#[test]
fn reply_lengths_apply_only_with_a_pattern() {
    let reply = |lines: &str| {
        let (vs, reported) = service("", &format!("UDP_CHECK {{\n {lines}\n }}"));
        let checker = vs.real_servers[0].checkers.first().map(|checker| checker.kind.clone());
        let reply = checker.map(|kind| match kind {
            CheckerKind::Udp(udp) => udp.reply.map(|reply| reply.pattern.len()),
            _ => panic!("udp"),
        });
        (reply, reported)
    };
    let crossed = "min_reply_length 5\nmax_reply_length 4";
    assert_eq!(reply("require_reply\nmax_reply_length 4"), (Some(Some(0)), vec![]));
    assert_eq!(
        reply(&format!("require_reply\n{crossed}")),
        (Some(Some(0)), vec![Language::NoEffect])
    );
    assert_eq!(reply(crossed), (Some(None), vec![Language::NoEffect]));
    assert_eq!(reply(&format!("require_reply ab\n{crossed}")), (None, vec![Language::Incomplete]));
    assert_eq!(reply("require_reply abcd\nrequire_reply"), (Some(Some(2)), vec![]));
}

#[test]
fn offsets_that_exclude_each_other_are_ignored() {
    let offsets = |min: u32, max: u32| {
        let url = format!("regex a\nregex_min_offset {min}\nregex_max_offset {max}");
        let (vs, reported) =
            service("", &format!("HTTP_GET {{\n url {{\n path /\n {url}\n }}\n }}"));
        assert_eq!(reported, []);
        let CheckerKind::Http(http) = &vs.real_servers[0].checkers[0].kind else { panic!("http") };
        let regex = http.pages[0].regex.as_ref().expect("an expression");
        (regex.min_offset, regex.max_offset)
    };
    assert_eq!(offsets(4, 4), (4, Some(4)));
    assert_eq!(offsets(5, 4), (0, None));
}

/// The kernel treats 0.0.0.0 as the local host, and so does Keepalived's check.
#[test]
fn unspecified_connect_ip_means_loopback() {
    let target = |ip: &str| {
        let (vs, _) = service("", &format!("TCP_CHECK {{\nconnect_ip {ip}\n}}"));
        vs.real_servers[0].checkers[0].kind.target()
    };
    assert_eq!([target("0.0.0.0"), target("::")], ["127.0.0.1:0", "[::1]:0"]);
}

#[test]
fn regex_that_matches_the_status_line_is_reported() {
    for (regex, findings) in [("OK", 1), ("ok\n regex_options caseless", 1), ("ok", 0), ("^OK", 0)]
    {
        let text = format!(
            "virtual_server 192.0.2.1 80 {{\n protocol TCP\n real_server 198.51.100.9 80 {{\n \
             HTTP_GET {{\n url {{\n path /\n regex {regex}\n }}\n }}\n }}\n }}\n"
        );
        let reported = read(&text).diagnostics;
        let named = reported
            .iter()
            .filter(|it| matches!(it.code, Code::Language(Language::MatchesStatusLine)));
        assert_eq!(named.count(), findings, "{regex}");
    }
}

#[test]
fn expressions_are_quoted_as_commands_are() {
    let regex = |written: &str| {
        let url = format!("HTTP_GET {{\n url {{\n path /\n regex {written}\n }}\n }}");
        let (vs, reported) = service("", &url);
        let CheckerKind::Http(http) = &vs.real_servers[0].checkers[0].kind else { panic!("HTTP") };
        (http.pages[0].regex.as_ref().map(|regex| regex.text.clone()), reported)
    };
    for (written, read) in [
        (r#""a\\.b""#, r"a\.b"),
        (r"a\\d+", r"a\d+"),
        ("'a b'", "a b"),
        (r#""say \"hi\"""#, "say \"hi\""),
        (r"a\.b", "a.b"),
        ("\"a b\"", "a b"),
    ] {
        assert_eq!(regex(written), (Some(read.to_owned()), vec![]), "{written}");
    }
    assert_eq!(regex("a b"), (None, vec![]), "Keepalived wants one word");
}

#[test]
fn check_with_invalid_connect_ip_is_dropped() {
    let checks = |lines: &str, check: &str| {
        let (vs, _) = service(lines, &format!("{check} {{\n connect_ip localhost\n}}"));
        vs.real_servers[0].checkers.len()
    };
    assert_eq!(checks("", "TCP_CHECK"), 0);
    assert_eq!(checks("", "SMTP_CHECK"), 1);
    // With `alpha` the check is kept, so the server does not come up unchecked.
    assert_eq!(checks("alpha", "TCP_CHECK"), 1);
}

#[test]
fn link_local_check_without_an_interface_is_dropped() {
    let checks = |lines: &str| {
        let text = format!(
            "virtual_server 2001:db8::1 80 {{\n real_server fe80::2 80 {{\n TCP_CHECK {{\n {lines}\n}}\n}}\n}}"
        );
        read(&text).model.virtual_servers[0].real_servers[0].checkers.len()
    };
    assert_eq!(["", "bind_if eth0", "connect_ip 2001:db8::2"].map(checks), [0, 1, 1]);
}

/// A default of `/` may be forbidden on a working server.
#[test]
fn url_without_a_path_is_dropped() {
    let pages = |urls: &str| {
        let (vs, reported) = service("", &format!("HTTP_GET {{\n {urls}\n }}"));
        assert!(reported.contains(&Language::Incomplete), "{reported:?}");
        let pages = |checker: &CheckerKind| match checker {
            CheckerKind::Http(http) => http.pages.len(),
            other => panic!("{other:?}"),
        };
        vs.real_servers[0].checkers.iter().map(|it| pages(&it.kind)).collect::<Vec<_>>()
    };
    assert_eq!(pages("url {\n path /health\n }\n url {\n status_code 200\n }"), [1]);
    assert_eq!(pages("url {\n /health\n status_code 200\n }"), [0; 0]);
}
