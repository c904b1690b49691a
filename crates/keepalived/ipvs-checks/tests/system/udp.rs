//! UDP_CHECK.

use std::net::UdpSocket;
use std::process::Command;
use std::thread;
use std::time::Duration;

use keepalived_conf::model::checker::CheckerKind;
use probe::Target;
use probe::udp::{Reply, Udp};
use standfast_ipvs_checks::Start;

use crate::{TEST_TIMEOUT, Test, Watched, address, fast_schedule, ip, nft, run};

pub(crate) const TESTS: &[Test] = &[
    ("udp_without_reply_is_up_unless_refused", up_unless_refused),
    ("udp_without_reply_is_up_at_once_when_answered", up_when_answered),
    ("udp_sends_the_filler_or_the_payload", payloads),
    ("udp_requires_a_matching_reply", required_reply),
    ("udp_takes_any_reply_where_no_pattern_is_given", any_reply),
    ("udp_compares_the_common_prefix_of_reply_and_pattern", short_replies),
    ("udp_is_down_without_the_required_reply", no_reply),
    ("udp_is_down_without_a_route", no_route),
    ("udp_is_down_when_our_interface_drops_it", dropped),
    ("udp_is_down_when_no_host_has_the_address", unassigned_address),
    ("udp_ignores_replies_from_other_ports", other_senders),
    ("udp_does_not_time_out_because_the_loop_is_busy", busy),
];

const SERVER: &str = "127.0.0.1:8000";

/// A check with a timeout of 0.2 s, for tests that expect no reply.
fn udp(payload: Option<&[u8]>, reply: Option<Reply>) -> CheckerKind {
    within(Duration::from_millis(200), payload, reply)
}

/// A check with the test's timeout, for replies that may be late on a busy machine.
fn long_timeout(reply: Option<Reply>) -> CheckerKind {
    within(TEST_TIMEOUT, None, reply)
}

fn within(timeout: Duration, payload: Option<&[u8]>, reply: Option<Reply>) -> CheckerKind {
    let target = Target { timeout, ..Target::new(address(SERVER)) };
    CheckerKind::Udp(Box::new(Udp { payload: payload.map(<[u8]>::to_vec), reply, target }))
}

fn abc() -> Option<Reply> {
    Some(Reply { pattern: vec![(b'a', 0xff), (0, 0), (b'c', 0xff)], min_length: 3, max_length: 5 })
}

/// Responds to each datagram with the next of these replies, until none is left.
fn server(replies: &'static [&'static [u8]]) {
    let socket = UdpSocket::bind(SERVER).unwrap();
    thread::spawn(move || {
        let mut buffer = [0; 2_000];
        for reply in replies {
            let (_, from) = socket.recv_from(&mut buffer).unwrap();
            socket.send_to(reply, from).unwrap();
        }
        // It stays open, so that nothing is refused.
        while socket.recv_from(&mut buffer).is_ok() {}
    });
}

fn up_unless_refused() {
    run(async {
        let socket = UdpSocket::bind(SERVER).unwrap();
        let mut check = Watched::new(udp(None, None), fast_schedule());
        assert_eq!(check.up().await.detail, "sent, not refused");
        drop(socket);
        assert_eq!(check.down().await, "connection refused by 127.0.0.1:8000");
        server(&[]);
        assert_eq!(check.up().await.detail, "sent, not refused");
    });
}

fn up_when_answered() {
    server(&[b"anything"]);
    run(async {
        let mut check = Watched::new(long_timeout(None), fast_schedule());
        assert_eq!(check.up().await.detail, "reply");
    });
}

fn payloads() {
    let socket = UdpSocket::bind(SERVER).unwrap();
    let mut buffer = [0; 100];
    let mut sent = |payload: Option<&[u8]>| {
        run(async { Watched::new(udp(payload, None), fast_schedule()).up().await });
        let length = socket.recv(&mut buffer).unwrap();
        buffer[..length].to_vec()
    };
    assert_eq!(sent(None).len(), 32);
    assert_eq!(sent(Some(&[0, 255, 7])), [0, 255, 7]);
    assert!(sent(Some(&[])).is_empty());
}

fn required_reply() {
    server(&[b"aXc", b"aYcde", b"abcdef", b"abc", b"ab", b"abc", b"abd", b"abc", b""]);
    run(async {
        let mut check = Watched::new(long_timeout(abc()), fast_schedule());
        assert_eq!(check.up().await.detail, "reply of 3 bytes");
        assert_eq!(
            check.down().await,
            "reply of at least 6 bytes, expected 3-5, from 127.0.0.1:8000"
        );
        check.up().await;
        assert_eq!(check.down().await, "reply of 2 bytes, expected 3-5, from 127.0.0.1:8000");
        check.up().await;
        assert_eq!(check.down().await, "reply with 64 at byte 2, expected 63, from 127.0.0.1:8000");
        check.up().await;
        assert_eq!(check.down().await, "reply of 0 bytes, expected 3-5, from 127.0.0.1:8000");
    });
}

/// `require_reply` without a pattern, with the default lengths.
fn any_reply() {
    server(&[&[7; 1400], b"", b"", b"", b""]);
    run(async {
        let reply = Some(Reply { pattern: Vec::new(), min_length: 0, max_length: 255 });
        let mut check = Watched::new(long_timeout(reply), fast_schedule());
        assert_eq!(check.up().await.detail, "reply");
        check.await_probes(2).await;
        assert!(check.events.try_recv().is_err(), "an empty one is a reply too");
    });
}

fn short_replies() {
    server(&[b"a", b"ax", b"b", b"ab", b""]);
    run(async {
        let reply = Reply { min_length: 0, ..abc().unwrap() };
        let mut check = Watched::new(long_timeout(Some(reply)), fast_schedule());
        assert_eq!(check.up().await.detail, "reply of 1 bytes");
        assert_eq!(check.down().await, "reply with 62 at byte 0, expected 61, from 127.0.0.1:8000");
        check.up().await;
        let empty = "reply of 0 bytes, expected 3 matching bytes, from 127.0.0.1:8000";
        assert_eq!(check.down().await, empty);
    });
}

fn no_reply() {
    server(&[]);
    run(async {
        let mut check = Watched::new(udp(None, abc()), fast_schedule());
        assert_eq!(check.down().await, "no response from 127.0.0.1:8000 within 0.2 s");
    });
}

fn dropped() {
    let queue = Command::new("tc").args("qdisc add dev lo root pfifo limit 0".split(' ')).status();
    assert!(queue.expect("iproute2 is installed").success());
    run(async {
        let failure = Watched::new(udp(None, None), fast_schedule()).down().await;
        assert!(failure.starts_with("127.0.0.1:8000 is unreachable: No buffer space"), "{failure}");
    });
}

fn no_route() {
    run(async {
        let target = Target::new(address("198.51.100.9:53"));
        let kind = CheckerKind::Udp(Box::new(Udp { payload: None, reply: None, target }));
        assert_eq!(
            Watched::new(kind, fast_schedule()).down().await,
            "198.51.100.9:53 is unreachable: Network is unreachable"
        );
    });
}

fn unassigned_address() {
    ip("link add left type veth peer name right");
    ip("address add 198.51.100.1/24 dev left");
    ip("link set left up");
    ip("link set right up");
    run(async {
        let target =
            Target { timeout: Duration::from_secs(20), ..Target::new(address("198.51.100.9:53")) };
        let kind = CheckerKind::Udp(Box::new(Udp { payload: None, reply: None, target }));
        assert_eq!(
            Watched::new(kind, fast_schedule()).down().await,
            "198.51.100.9:53 is unreachable: No route to host"
        );
    });
}

/// A reply from another port is ignored; an ICMP error counts as a refusal.
fn other_senders() {
    let socket = UdpSocket::bind(SERVER).unwrap();
    thread::spawn(move || {
        let other_socket = UdpSocket::bind("127.0.0.1:8001").unwrap();
        while let Ok((_, from)) = socket.recv_from(&mut [0; 100]) {
            other_socket.send_to(b"abc", from).unwrap();
        }
    });
    run(async {
        let mut check =
            Watched::started(udp(None, abc()), fast_schedule(), Start::Resumed { up: true });
        assert_eq!(check.down().await, "no response from 127.0.0.1:8000 within 0.2 s");
        nft("table inet t { chain c { type filter hook input priority 0; \
             udp dport 8000 reject with icmp admin-prohibited; }; }");
        let mut check = Watched::new(udp(None, abc()), fast_schedule());
        assert_eq!(check.down().await, "127.0.0.1:8000 is unreachable: No route to host");
    });
}

/// Each turn of the event loop takes longer than the timeout, which must start when the request is sent.
fn busy() {
    run(async {
        server(&[b"abc"]);
        tokio::task::spawn_local(async {
            loop {
                thread::sleep(Duration::from_millis(600));
                tokio::task::yield_now().await;
            }
        });
        let kind = within(Duration::from_millis(300), None, abc());
        let mut check = Watched::new(kind, fast_schedule());
        assert_eq!(check.up().await.detail, "reply of 3 bytes");
    });
}
