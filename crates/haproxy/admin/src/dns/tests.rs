//! Tests of address ordering and of resolving SRV targets.

use super::*;

/// The order in which HAProxy 2.6.12 assigns addresses to servers.
#[test]
fn addresses_are_sorted_in_haproxy_order() {
    for (network, is_service, expected) in [
        ("127.0.0.", true, [5, 3, 6, 2, 4, 7, 1]),
        ("127.0.0.", false, [6, 2, 7, 1, 3, 5, 4]),
        ("2001:db8::", false, [6, 1, 7, 2, 3, 5, 4]),
    ] {
        let mut numbers = [1, 2, 3, 4, 5, 6, 7];
        numbers.sort_by_key(|number| {
            let host = is_service.then(|| format!("Pod{number}.x").into());
            let ip = format!("{network}{number}").parse().expect("an address");
            ResolvedAddress { host, ip, service: None }.sort_key()
        });
        assert_eq!(numbers, expected);
    }
}

#[test]
fn an_unresolved_host_keeps_its_address_during_hold() {
    let [short, long] = [1, 30].map(Duration::from_secs);
    let (valid, obsolete, nx) = (long, Duration::ZERO, short);
    let hold = Hold { valid, obsolete, nx, refused: long, timeout: long, other: long };
    let record = |ip: Result<&str, ResolveError>| Record {
        target: "a.example.".to_owned(),
        ips: ip.map(|ip| vec![ip.parse().expect("an address")]),
        service: Some((80, 1)),
    };
    let (mut targets, mut now) = (Targets::default(), 1000);
    let mut locate = |ip, later: u64| {
        now += later;
        let found = targets.locate(vec![record(ip)], &[], &hold, now);
        found.first().map(|answer| answer.ip.to_string())
    };
    assert_eq!(locate(Err(ResolveError::Timeout), 0), None);
    let known = Some("203.0.113.1".to_owned());
    assert_eq!(locate(Ok("203.0.113.1"), 0), known);
    assert_eq!(locate(Err(ResolveError::Timeout), 29_000), known);
    assert_eq!(locate(Err(ResolveError::NxDomain), 500), None);
    assert_eq!(locate(Ok("203.0.113.2"), 0), Some("203.0.113.2".to_owned()));
    assert_eq!(locate(Err(ResolveError::NxDomain), 900), Some("203.0.113.2".to_owned()));
    assert_eq!(locate(Err(ResolveError::Timeout), 29_200), None);
}

#[test]
fn a_host_stays_at_an_address_as_long_as_it_has_no_better_one() {
    let no = Duration::ZERO;
    let hold = Hold { valid: no, obsolete: no, nx: no, refused: no, timeout: no, other: no };
    let nets: [Net; 1] = ["203.0.113.8/31".parse().expect("a network")];
    let ip = |last: u8| IpAddr::from([203, 0, 113, last]);
    let mut targets = Targets::default();
    for (all, expected) in [([5, 6], 5), ([3, 5], 5), ([3, 4], 3), ([3, 9], 9), ([8, 9], 9)] {
        let ips = Ok(all.map(ip).to_vec());
        let record = Record { target: "a.example.".to_owned(), ips, service: Some((80, 1)) };
        assert_eq!(targets.locate(vec![record], &nets, &hold, 0)[0].ip, ip(expected));
    }
}

/// The group of a backend with one server for an SRV record.
fn srv_group() -> Group {
    let text = "resolvers dns\n nameserver one 127.0.0.1:53\n\
                listen web\n bind :80\n balance roundrobin\n \
                server-template s 1 _web._tcp.example resolvers dns init-addr none\n";
    let here = haproxy_cfg::Memory::new().with("/cfg", text);
    let config =
        haproxy_cfg::load(&["/cfg".into()], &haproxy_cfg::Options::default(), &here).config;
    let process = crate::new_process();
    let generation =
        Arc::new(Generation::new(Arc::new(config.unwrap()), Arc::new(process), None, 1));
    groups(&generation, "web").remove(0)
}

#[test]
fn unchanged_records_are_applied_again_only_after_a_server_has_changed() {
    let mut group = srv_group();
    let ips = Ok(vec![IpAddr::from([203, 0, 113, 1])]);
    let records =
        Rc::from([Record { target: "a.example.".to_owned(), ips, service: Some((80, 7)) }]);
    for is_steady in [false, true, true] {
        group.apply_records(Rc::clone(&records), 0);
        assert_eq!(group.steady.is_some(), is_steady);
    }
    lock(&group.proxy.pool).set_weight(0, 3);
    group.apply_records(records, 0);
    assert_eq!(group.assignments(), [("203.0.113.1:80".parse().ok(), Some(7))]);
}

#[test]
fn srv_weights_start_and_end_an_outage() {
    let group = srv_group();
    for weight in [1, 0, 1] {
        let (host, ip) = (Some("a.example".into()), IpAddr::from([203, 0, 113, 1]));
        group.assign(&group.servers, &[ResolvedAddress { host, ip, service: Some((80, weight)) }]);
        let changed = group.proxy.outages.set(weight == 0, proxy_core::state::time());
        assert!(!changed, "weight {weight}");
    }
}
