//! Lowering of virtual servers, checkers and BFD sessions.

mod checks;

use std::net::SocketAddr;
use std::time::Duration;

use findings::Severity;
use keepalived_conf::diagnostic::{Class, Code, Language};
use keepalived_conf::lower::{BuiltinNames, Lowered, lower};
use keepalived_conf::model::balancer::{GroupEntry, Service};
use keepalived_conf::model::checker::CheckerKind;
use keepalived_conf::model::{Command, Family, VirtualServer};
use keepalived_conf::{Options, load_text};
use netlink::ipvs::{Forwarding, Protocol, SchedulerFlags, Tunnel, TunnelChecksum};
use probe::dns::RecordType;

fn read(text: &str) -> Lowered {
    let loaded = load_text(text, &Options::default());
    assert!(loaded.diagnostics.is_empty(), "{:?}", loaded.diagnostics);
    lower(&loaded.tree, &BuiltinNames)
}

/// The codes of the findings that Keepalived also reports.
fn codes(lowered: &Lowered) -> Vec<Language> {
    let counted = lowered.diagnostics.iter().filter(|d| d.class != Class::Unnoticed);
    counted
        .filter_map(|d| match d.code {
            Code::Language(code) => Some(code),
            _ => None,
        })
        .collect()
}

fn service(lines: &str, server: &str) -> (VirtualServer, Vec<Language>) {
    let lowered = read(&format!(
        "virtual_server 192.0.2.1 80 {{\n lb_algo rr\n lb_kind NAT\n protocol TCP\n {lines}\n \
         real_server 203.0.113.9 80 {{\n {server}\n }}\n}}\n"
    ));
    let reported = codes(&lowered);
    (lowered.model.virtual_servers.into_iter().next().expect("a service"), reported)
}

#[test]
fn bare_service_warns_of_three_defaults() {
    let lowered = read("virtual_server 192.0.2.1 80 {\n real_server 192.0.2.9 80 {\n }\n}\n");
    assert_eq!(codes(&lowered), [Language::DefaultUsed; 3]);
    let vs = &lowered.model.virtual_servers[0];
    assert_eq!(
        (vs.protocol, &*vs.scheduler, vs.forwarding),
        (Protocol::Udp, "wlc", Forwarding::Nat)
    );
    assert_eq!((vs.delay_loop, vs.quorum), (Duration::from_secs(60), 1));
}

#[test]
fn invalid_value_is_not_also_reported_as_missing() {
    let lowered = read(
        "virtual_server 192.0.2.1 80 {\n lb_algo round\n lb_kind FNAT\n protocol ICMP\n \
         real_server 192.0.2.9 80 {\n }\n}\n",
    );
    assert_eq!(codes(&lowered), [Language::UnknownWord; 3]);
}

#[test]
fn invalid_or_empty_services_are_dropped() {
    for text in [
        "virtual_server 192.0.2.1 80 {\n lb_algo rr\n}\n",
        "virtual_server 192.0.2.999 80 {\n real_server 192.0.2.9 80 {\n }\n}\n",
        "virtual_server 192.0.2.1 99999 {\n real_server 192.0.2.9 80 {\n }\n}\n",
    ] {
        let lowered = read(text);
        assert!(lowered.model.virtual_servers.is_empty(), "{text}");
        assert!(!codes(&lowered).is_empty(), "{text}");
    }
}

#[test]
fn quorum_and_hysteresis_are_capped() {
    let (vs, reported) = service("quorum 9", "weight 4");
    assert_eq!((vs.quorum, reported), (4, vec![Language::Conflict]));
    let (vs, reported) = service("quorum 3\nhysteresis 3", "weight 4");
    assert_eq!((vs.hysteresis, reported), (2, vec![Language::OutOfRange]));
    // Neither blocks a reload: the substituted values are safe, and match Keepalived's.
    let lowered = read(
        "virtual_server 192.0.2.1 80 {\n lb_algo rr\n lb_kind NAT\n protocol TCP\n quorum 3\n \
         hysteresis 1\n real_server 203.0.113.9 80 {\n weight 1\n }\n}\n",
    );
    assert_eq!(codes(&lowered), [Language::Conflict, Language::OutOfRange]);
    assert!(lowered.diagnostics.iter().all(|d| d.severity != Severity::Error));
    // Keepalived reduces the quorum to 0 here, and its hysteresis underflows.
    let (vs, _) = service("", "weight 0");
    assert_eq!((vs.quorum, vs.hysteresis), (1, 0));
}

#[test]
fn ports_follow_the_service_unless_nat() {
    let (vs, reported) = service("lb_kind DR", "");
    assert_eq!((vs.real_servers[0].port, reported), (80, vec![]));
    let text = |kind: &str| {
        format!(
            "virtual_server 192.0.2.1 80 {{\n lb_algo rr\n lb_kind {kind}\n protocol TCP\n \
             real_server 203.0.113.9 81 {{\n }}\n real_server 203.0.113.9 81 {{\n }}\n}}\n"
        )
    };
    let lowered = read(&text("NAT"));
    assert_eq!(codes(&lowered), [Language::DuplicateEntry]);
    assert_eq!(lowered.model.virtual_servers[0].real_servers[0].port, 81);
    let lowered = read(&text("DR"));
    assert_eq!(lowered.model.virtual_servers[0].real_servers[0].port, 80);
}

#[test]
fn invalid_tunnel_options_fall_back_to_ipip() {
    let kind = |line: &str| service(&format!("lb_kind {line}"), "").0.forwarding;
    assert_eq!(kind("TUN"), Forwarding::Tunnel(Tunnel::Ipip));
    assert_eq!(
        kind("TUN type gue port 6080 csum"),
        Forwarding::Tunnel(Tunnel::Gue { port: 6080, checksum: TunnelChecksum::Full })
    );
    let (vs, reported) = service("lb_kind TUN type gre remcsum", "");
    let plain = Forwarding::Tunnel(Tunnel::Ipip);
    assert_eq!((vs.forwarding, reported), (plain, vec![Language::Conflict]));
    for wrong in ["TUN type gue", "TUN type gue port", "TUN type x", "TUN x", "TUN type ipip csum"]
    {
        let (vs, reported) = service(&format!("lb_kind {wrong}"), "");
        assert_eq!((vs.forwarding, reported.len()), (plain, 1), "{wrong}");
    }
}

#[test]
fn scheduler_flags_follow_their_scheduler() {
    let (vs, reported) = service("sh-port", "");
    assert_eq!((vs.scheduler_flags, reported), (SchedulerFlags::empty(), vec![Language::Conflict]));
    let (vs, reported) = service("lb_algo sh\nsh-port\nsh-fallback", "");
    let both = SchedulerFlags::FLAG_1 | SchedulerFlags::FLAG_2;
    assert_eq!((vs.scheduler_flags, reported), (both, vec![]));
    let (vs, reported) = service("lb_algo round", "");
    assert_eq!((&*vs.scheduler, reported), ("rr", vec![Language::UnknownWord]));
}

#[test]
fn port_zero_enables_persistence() {
    let lowered = read(
        "virtual_server 192.0.2.1 {\n lb_algo rr\n lb_kind NAT\n protocol TCP\n \
         real_server 192.0.2.9 {\n }\n}\n",
    );
    assert_eq!(codes(&lowered), [Language::Conflict]);
    let vs = &lowered.model.virtual_servers[0];
    assert_eq!(vs.persistence_timeout, Some(Duration::from_secs(360)));
    assert_eq!(service("persistence_timeout", "").0.persistence_timeout.unwrap().as_secs(), 360);
    assert_eq!(
        service("persistence_granularity 255.255.255.0", "").0.persistence_granularity,
        Some(24)
    );
}

#[test]
fn portless_group_and_unreachable_sorry_server_are_reported() {
    let reported = |members: &str, more: &str| {
        codes(&read(&format!(
            "virtual_server group G {{\n lb_algo rr\n lb_kind NAT\n protocol TCP\n {more}\n \
             real_server 192.0.2.9 80 {{\n }}\n}}\nvirtual_server_group G {{\n {members}\n}}\n"
        )))
    };
    assert_eq!(reported("192.0.2.1 80\n 192.0.2.2", ""), [Language::Conflict]);
    assert_eq!(reported("192.0.2.1 80\n 192.0.2.2", "persistence_timeout 60"), []);
    let (plain, other) = ("sorry_server 192.0.2.8 80", "sorry_server 2001:db8::8 80");
    assert_eq!(reported("192.0.2.1 80", plain), []);
    assert_eq!(reported("192.0.2.1 80", other), [Language::FamilyMismatch]);
    assert_eq!(reported("192.0.2.1 80\n fwmark 7 inet6", plain), [Language::FamilyMismatch]);
    let tunnel = format!("{other}\n sorry_server_lvs_method TUN");
    assert_eq!(reported("192.0.2.1 80", &tunnel), []);
    assert_eq!(service(other, "").1, [Language::FamilyMismatch]);
}

#[test]
fn group_entries_are_parsed_and_validated() {
    let lowered = read(
        "virtual_server_group G {\n 192.0.2.1 80\n 192.0.2.1-300 80\n 192.0.2.5-9 80\n 192.0.2.9-5 80\n \
         192.0.2.7/24 80\n 192.0.2.0/30 80\n fwmark 5 inet6\n foo\n 192.0.2.1-192.0.2.7 80\n 2001:db8::1-ff 80\n}\n\
         virtual_server group G {\n lb_algo rr\n lb_kind NAT\n protocol TCP\n real_server 192.0.2.9 80 {\n }\n}\n",
    );
    let entries = &lowered.model.virtual_server_groups[0].entries;
    assert_eq!((entries.len(), codes(&lowered).len()), (6, 4));
    let range = |n: usize| match entries[n] {
        GroupEntry::Addresses { first, last, .. } => format!("{first}-{last}"),
        GroupEntry::FwMark { mark, .. } => mark.to_string(),
    };
    assert_eq!(range(1), "192.0.2.5-192.0.2.9");
    assert_eq!(range(2), "192.0.2.0-192.0.2.3");
    assert_eq!((range(3), range(5)), ("5".to_owned(), "2001:db8::1-2001:db8::ff".to_owned()));
}

#[test]
fn two_bfd_sessions_with_one_neighbour_need_a_source_each() {
    let (one, other) = ("source_ip 192.0.2.2", "source_ip 192.0.2.3");
    for (a, b, expected) in [
        ("", one, "a"),
        (one, "", "a"),
        (one, one, "a"),
        (one, other, "ab"),
        (one, "multihop", "ab"),
    ] {
        let lowered = read(&format!(
            "bfd_instance a {{\n neighbor_ip 192.0.2.1\n {a}\n}}\n\
             bfd_instance b {{\n neighbor_ip 192.0.2.1\n {b}\n}}\n"
        ));
        let used: String =
            lowered.model.bfd_instances.iter().map(|it| it.name.text.as_str()).collect();
        assert_eq!(used, expected, "{a:?} and {b:?}");
    }
}

#[test]
fn bfd_sessions_are_parsed_and_validated() {
    let lowered = read(
        "bfd_instance a {\n neighbor_ip 192.0.2.1\n min_rx 0\n}\nbfd_instance b {\n}\n\
         bfd_instance c {\n neighbor_ip 2001:db8::1\n source_ip 192.0.2.1\n}\n\
         bfd_instance averyveryveryverylongnamethatistoolong {\n neighbor_ip 192.0.2.3\n}\n\
         bfd_instance d {\n neighbour_ip 2001:db8::1\n min_tx 3.312\n vrrp\n}\n",
    );
    let b = &lowered.model.bfd_instances;
    assert_eq!(b.len(), 2);
    assert_eq!((b[0].min_rx, b[0].ttl, b[0].to_checkers), (Duration::from_millis(10), 255, true));
    assert_eq!(b[1].min_tx, Duration::from_micros(3312));
    assert_eq!((b[1].ttl, b[1].to_vrrp, b[1].to_checkers), (64, true, false));
    assert_eq!(codes(&lowered).len(), 4);
}

#[test]
fn alerts_of_real_servers_are_on_by_default() {
    let (vs, _) = service("", "");
    assert!(vs.real_servers[0].smtp_alert && !vs.smtp_alert);
    let text = "global_defs {\n smtp_alert_checker off\n}\nvirtual_server 192.0.2.1 80 {\n \
                real_server 192.0.2.9 80 {\n }\n}\n";
    assert!(!read(text).model.virtual_servers[0].real_servers[0].smtp_alert);
}

#[test]
fn real_servers_may_be_dns_names() {
    let text = |head: &str| {
        format!(
            "virtual_server 192.0.2.1 80 {{\n lb_algo rr\n lb_kind NAT\n protocol TCP\n \
             real_server {head} {{\n }}\n}}\n"
        )
    };
    let server = |head: &str| {
        let lowered = read(&text(head));
        assert_eq!(codes(&lowered), [], "{head}");
        let server = lowered.model.virtual_servers[0].real_servers[0].clone();
        (server.host.to_string(), server.port, server.address())
    };
    assert_eq!(server("Web.example.net. 8080"), ("web.example.net".into(), 8080, None));
    assert_eq!(server("web1"), ("web1".into(), 80, None));
    // The port comes from the SRV records.
    assert_eq!(server("_http._tcp.example.net").1, 0);
    // Mistyped addresses are not host names.
    for typo in ["192.0.2.l 80", "192.0.2.999 80", "192.0.2 80", "web+1.example.net 80", "-a 80"] {
        let lowered = read(&text(typo));
        assert!(codes(&lowered).contains(&Language::BadAddress), "{typo}");
    }
}

#[test]
fn mail_security_and_login_are_parsed() {
    let mail = |text: &str| read(&format!("global_defs {{\n{text}\n}}\n")).model.global.mail;
    let plain = mail("smtp_server mx.example.net");
    assert_eq!(plain.server, Some(("mx.example.net".into(), 25)));
    assert_eq!(mail("smtp_security tls\nsmtp_server mx.example.net").server.unwrap().1, 465);
    assert_eq!(mail("smtp_server mx.example.net 26\nsmtp_security tls").server.unwrap().1, 26);
    let login = mail("smtp_login alerts \"a b\"").login.unwrap();
    assert_eq!((login.0.as_str(), login.1.bytes()), ("alerts", &b"a b"[..]));
}

#[test]
fn servers_of_a_group_have_the_ports_of_its_members() {
    let codes_of = |kind: &str, member: &str, port: &str, protocol: &str| {
        codes(&read(&format!(
            "virtual_server group G {{\n lb_algo rr\n lb_kind {kind}\n {protocol}\n \
             real_server 203.0.113.1 {port} {{\n }}\n}}\n\
             virtual_server_group G {{\n {member}\n}}\n"
        )))
    };
    let range = "198.51.100.10-12 80";
    for port in ["", "80"] {
        assert_eq!(codes_of("DR", range, port, "protocol TCP"), []);
    }
    assert_eq!(codes_of("NAT", range, "8080", "protocol TCP"), []);
    assert_eq!(codes_of("DR", range, "8080", "protocol TCP"), [Language::Conflict]);
    let with_mark = "fwmark 7\n 198.51.100.10 80";
    assert_eq!(codes_of("DR", with_mark, "80", "protocol TCP"), [Language::Conflict]);
    assert_eq!(codes_of("NAT", "fwmark 7", "80", "protocol TCP"), [Language::NoEffect]);
}

#[test]
fn service_inherits_the_family_of_an_earlier_group() {
    let group = |member: &str| format!("virtual_server_group G {{\n {member}\n}}\n");
    let server = |real: &str| {
        format!(
            "virtual_server group G {{\n lb_algo rr\n lb_kind NAT\n protocol TCP\n \
             real_server {real} {{\n }}\n}}\n"
        )
    };
    let (v4, v6) = ("203.0.113.1 80", "2001:db8::1 80");
    for (member, fits, other) in [
        ("198.51.100.10 80", v4, v6),
        ("2001:db8::80-90 80", v6, v4),
        ("fwmark 7 inet6\n fwmark 8 inet", v6, v4),
    ] {
        let right = read(&(group(member) + &server(fits)));
        let family = if fits == v4 { Family::V4 } else { Family::V6 };
        assert_eq!(right.model.virtual_servers[0].family, family, "{member}");
        let wrong = codes(&read(&(group(member) + &server(other))));
        assert!(wrong.contains(&Language::FamilyMismatch), "{member}: {wrong:?}");
    }
    // If the group has no family or is defined later, the servers determine the family.
    for text in [group("fwmark 7") + &server(v6), server(v6) + &group("198.51.100.10 80")] {
        assert_eq!(read(&text).model.virtual_servers[0].family, Family::V6, "{text}");
    }
}

#[test]
fn invalid_weights_use_their_leading_digits() {
    let weight = |word: &str| {
        let (vs, reported) = service("", &format!("weight {word}"));
        assert_eq!(reported.len(), 1, "{word}");
        vs.real_servers[0].weight.unwrap_or(1)
    };
    assert_eq!([weight("1.5"), weight("3x"), weight("-1"), weight("99999999999")], [1, 3, 1, 1]);
    let (vs, _) = service("", "weight abc");
    assert_eq!(vs.real_servers[0].weight.unwrap_or(1), 0);
}

#[test]
fn tunnelled_server_does_not_determine_the_family_of_a_mark() {
    for (kind, own) in [("TUN", ""), ("DR", "lvs_method TUN")] {
        let lowered = read(&format!(
            "virtual_server fwmark 1 {{\n lb_kind {kind}\n real_server 2001:db8::2 {{\n {own}\n }}\n \
             real_server 192.0.2.2 {{\n }}\n}}\n"
        ));
        let vs = &lowered.model.virtual_servers[0];
        assert_eq!((vs.family, vs.real_servers.len()), (Family::V4, 2), "{kind}");
    }
}

#[test]
fn granularity_determines_the_family_of_a_mark_with_tunnels() {
    for (granularity, server, family) in [
        ("64", "192.0.2.2", Family::V6),
        ("24", "192.0.2.2", Family::V4),
        ("255.255.255.0", "2001:db8::2", Family::V4),
    ] {
        let lowered = read(&format!(
            "virtual_server fwmark 1 {{\n lb_kind TUN\n persistence_granularity {granularity}\n \
             real_server {server} {{\n }}\n}}\n"
        ));
        assert_eq!(lowered.model.virtual_servers[0].family, family, "{granularity}");
    }
}

#[test]
fn granularity_implies_persistence_and_engine_requires_it() {
    let (vs, _) = service("persistence_granularity 255.255.0.0", "");
    assert_eq!(
        (vs.persistence_granularity, vs.persistence_timeout.unwrap().as_secs()),
        (Some(16), 360)
    );
    assert_eq!(service("persistence_granularity 0.0.0.0", "").0.persistence_granularity, Some(0));
    let six = "virtual_server 2001:db8::1 80 {\n persistence_granularity 255.255.255.255\n \
               real_server 2001:db8::2 80 {\n }\n}\n";
    assert_eq!(read(six).model.virtual_servers[0].persistence_granularity, None);
    let (vs, _) = service("persistence_engine sip", "");
    assert_eq!((vs.persistence_engine, vs.persistence_timeout), (None, None));
    let (vs, _) = service("persistence_engine sip\npersistence_timeout 9", "");
    assert_eq!(vs.persistence_engine.as_deref(), Some("sip"));
}

#[test]
fn the_name_of_a_server_may_have_underscores() {
    let lowered = read(
        "virtual_server 192.0.2.1 80 {\n lb_algo rr\n lb_kind NAT\n protocol TCP\n \
         real_server web_1 80 {\n }\n}\n",
    );
    assert_eq!((codes(&lowered), lowered.model.virtual_servers[0].real_servers.len()), (vec![], 1));
}

#[test]
fn quorum_is_not_capped_with_dns_names() {
    let lowered = read(
        "virtual_server 192.0.2.1 80 {\n lb_algo rr\n lb_kind NAT\n protocol TCP\n quorum 5\n \
         real_server web.example.net 80 {\n }\n}\n",
    );
    assert_eq!((codes(&lowered), lowered.model.virtual_servers[0].quorum), (vec![], 5));
}

/// For other keywords the last line applies, but a second sorry server resets its settings.
#[test]
fn a_second_sorry_server_has_its_own_settings() {
    let (vs, reported) = service(
        "sorry_server 192.0.2.7 80\nsorry_server_inhibit\nsorry_server_lvs_method DR\n\
         sorry_server 192.0.2.8 80",
        "",
    );
    let sorry = vs.sorry_server.expect("a sorry server");
    assert_eq!(sorry.address, "192.0.2.8:80".parse().unwrap());
    assert_eq!((sorry.inhibit, sorry.forwarding, reported), (false, Forwarding::Nat, vec![]));
}

/// Keepalived ignores both, and uses the address.
#[test]
fn mask_or_range_after_an_address_is_ignored() {
    let lowered = read(
        "virtual_server 192.0.2.1/32 80 {\n lb_algo rr\n lb_kind NAT\n protocol TCP\n \
         sorry_server 192.0.2.7/24 80\n \
         real_server 192.0.2.9/24 80 {\n TCP_CHECK {\n connect_ip 192.0.2.8/24\n }\n }\n \
         real_server 192.0.2.10-12 80 {\n }\n}\n",
    );
    assert_eq!(codes(&lowered), []);
    let vs = &lowered.model.virtual_servers[0];
    assert_eq!(vs.service, Service::Address("192.0.2.1:80".parse().unwrap()));
    let hosts: Vec<_> = vs.real_servers.iter().map(|server| server.host.to_string()).collect();
    assert_eq!(hosts, ["192.0.2.9", "192.0.2.10"]);
    let CheckerKind::Tcp(target) = &vs.real_servers[0].checkers[0].kind else { panic!("TCP") };
    assert_eq!(target.to.ip().to_string(), "192.0.2.8");
    assert!(lowered.diagnostics.iter().all(|d| d.severity == Severity::Warning));
}

#[test]
fn port_uses_its_leading_digits() {
    let lowered = read(
        "virtual_server 192.0.2.1 80; {\n lb_algo rr\n lb_kind NAT\n protocol TCP\n \
         real_server 192.0.2.9 81x {\n }\n}\n",
    );
    assert_eq!(codes(&lowered), [Language::BadNumber; 2]);
    let vs = &lowered.model.virtual_servers[0];
    assert_eq!(vs.service, Service::Address("192.0.2.1:80".parse().unwrap()));
    assert_eq!(vs.real_servers[0].port, 81);
}

/// Generated files contain these while servers are added and removed. An error would block the whole reload.
#[test]
fn empty_service_and_duplicate_server_are_only_warnings() {
    let service = |servers| {
        format!(
            "virtual_server 192.0.2.1 80 {{\n lb_algo rr\n lb_kind NAT\n protocol TCP\n{servers}}}\n"
        )
    };
    let server = "real_server 192.0.2.9 80 {\n}\n";
    for text in [service(String::new()), service(server.repeat(2))] {
        let lowered = read(&text);
        assert_eq!(codes(&lowered).len(), 1, "{text}");
        assert!(lowered.diagnostics.iter().all(|d| d.severity < Severity::Error), "{text}");
    }
}

/// An error would block a reload.
#[test]
fn obsolete_keywords_are_only_warnings() {
    let text = "virtual_server 192.0.2.1 80 {\n lb_algo rr\n lb_kind DR\n protocol TCP\n nat_mask \
                255.0.0.0\n real_server 192.0.2.2 80 {\n TCP_CHECK {\n nb_get_retry 3\n }\n }\n}\n";
    let reported = read(text).diagnostics;
    let reported: Vec<_> = reported.iter().map(|it| (it.severity, it.class)).collect();
    assert_eq!(reported, [(Severity::Warning, Class::Complaint); 2]);
}

/// An error would block a reload.
#[test]
fn harmless_mistakes_are_not_errors() {
    let lowered = read(
        "global_defs {\n lvs_id a\n vrrp_strict\n vrrp_garp_interval 0\n vrrp_gna_interval 0\n}\n\
         vrrp_script s {\n script /bin/true\n interval 0\n timeout 0\n rise 0\n}\n\
         vrrp_instance V {\n state MASTER\n interface eth0\n virtual_router_id 5\n \
         authentication {\n auth_type PASS\n auth_pass 1111\n }\n virtual_ipaddress {\n 192.0.2.1/32 brd +\n }\n}\n\
         vrrp_instance W {\n state SLAVE\n interface eth0\n virtual_router_id 6\n garp_interval 0\n \
         virtual_ipaddress {\n 192.0.2.2\n }\n}\n\
         virtual_server 192.0.2.1 80 {\n lb_algo rr\n sh-port\n ops\n lb_kind DR\n protocol TCP\n \
         persistence_timeout 0\n quorum 0\n retry 0\n sorry_server_inhibit\n real_server 192.0.2.9 80 {\n \
         MISC_CHECK {\n misc_path /bin/true\n misc_timeout 0\n }\n }\n}\n\
         virtual_server 192.0.2.2 0 {\n lb_algo rr\n lb_kind DR\n protocol TCP\n real_server 192.0.2.9 0 {\n }\n}\n",
    );
    let errors = lowered.diagnostics.iter().filter(|it| it.severity == Severity::Error);
    assert_eq!(errors.map(|it| &*it.message).collect::<Vec<_>>(), [""; 0]);
    let vs = &lowered.model.virtual_servers[0];
    assert_eq!((vs.persistence_timeout, vs.quorum), (None, 1));
}

#[test]
fn milliseconds_in_place_of_seconds_are_ignored() {
    let (vs, reported) = service("connect_timeout 10000", "TCP_CHECK {\n connect_timeout 5000\n }");
    let CheckerKind::Tcp(target) = &vs.real_servers[0].checkers[0].kind else { panic!("TCP") };
    assert_eq!((target.timeout, reported), (Duration::from_secs(5), vec![Language::OutOfRange; 2]));
    let script =
        |lines: &str| read(&format!("vrrp_script s {{\n script /bin/true\n {lines}\n}}\n")).model;
    assert_eq!(script("interval 5000\n timeout 5000"), script(""));
}

#[test]
fn switches_accept_the_same_arguments_as_in_keepalived() {
    assert!(!read("global_defs {\n no_checker_emails false\n}\n").model.global.mail.no_checker);
    // An Ansible template writes this. The keyword takes an argument only in a real server.
    assert!(service("inhibit_on_failure True", "").0.real_servers[0].inhibit_on_failure);
    assert!(
        !service("inhibit_on_failure", "inhibit_on_failure off").0.real_servers[0]
            .inhibit_on_failure
    );
}
