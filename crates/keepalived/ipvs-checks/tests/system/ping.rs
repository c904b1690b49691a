//! PING_CHECK.

use std::net::UdpSocket;
use std::time::Duration;

use keepalived_conf::model::checker::CheckerKind;
use probe::Target;
use socket2::{Domain, Protocol, Socket, Type};

use crate::{Test, Watched, address, fast_schedule, ip, nft, run};

pub(crate) const TESTS: &[Test] = &[
    ("ping_is_up_while_echo_replies_arrive", echo_replies),
    ("ping_works_over_ipv6", ipv6),
    ("ping_widens_the_group_range_and_restores_it", group_range),
    ("ping_is_down_when_no_host_has_the_address", unassigned_address),
    ("ping_ignores_bindto_as_2_2_7", ignores_bindto),
    ("ping_is_up_in_spite_of_a_redirect", redirect),
];

const RANGE: &str = "net/ipv4/ping_group_range";

fn ping(to: &str) -> CheckerKind {
    CheckerKind::Ping(Target { timeout: Duration::from_millis(200), ..Target::new(address(to)) })
}

fn echo_replies() {
    run(async {
        let mut check = Watched::new(ping("127.0.0.1:80"), fast_schedule());
        let success = check.up().await;
        assert!(success.to_string().starts_with("echo after "), "{success}");
        nft("table inet t { chain c { type filter hook input priority 0; \
             icmp type echo-request meta length 156 drop; }; }");
        assert_eq!(check.down().await, "no response from 127.0.0.1:80 within 0.2 s");
        nft("flush ruleset");
        check.up().await;
    });
}

fn ipv6() {
    run(async {
        let mut check = Watched::new(ping("[::1]:80"), fast_schedule());
        check.up().await;
        nft("table inet t { chain c { type filter hook input priority 0; \
             icmpv6 type echo-reply drop; }; }");
        assert_eq!(check.down().await, "no response from [::1]:80 within 0.2 s");
    });
}

fn group_range() {
    // No group is allowed, as in a new namespace. A user namespace with one group cannot express or change this range,
    // so a raw socket is used there.
    let swapped = sys::sysctl::swap(RANGE, "1\t0");
    let changeable = testkit::privileged("a writable ping_group_range", swapped).is_some();
    run(async {
        let mut check = Watched::new(ping("127.0.0.1:80"), fast_schedule());
        check.up().await;
        if changeable {
            let (_, group) = sys::users::own_ids();
            assert_eq!(sys::sysctl::read(RANGE).unwrap(), format!("{group}\t{group}"));
        }
        drop(check);
    });
    if changeable {
        assert_eq!(sys::sysctl::read(RANGE).unwrap(), "1\t0");
    }
}

fn unassigned_address() {
    // After a few ARP requests the kernel itself reports the neighbour as unreachable.
    ip("link add left type veth peer name right");
    ip("address add 198.51.100.1/24 dev left");
    ip("link set left up");
    ip("link set right up");
    run(async {
        let target =
            Target { timeout: Duration::from_secs(20), ..Target::new(address("198.51.100.9:80")) };
        let mut check = Watched::new(CheckerKind::Ping(target), fast_schedule());
        assert_eq!(check.down().await, "198.51.100.9:80 is unreachable: No route to host");
    });
}

/// A router forwards the request, and sends an ICMP redirect.
fn redirect() {
    sys::sysctl::swap("net/ipv4/icmp_echo_ignore_all", "1").unwrap();
    let raw = Socket::new(Domain::IPV4, Type::RAW, Some(Protocol::ICMPV4)).unwrap();
    let raw = UdpSocket::from(raw);
    let network = std::thread::spawn(move || {
        let mut request = [0_u8; 156];
        assert_eq!(raw.recv(&mut request).unwrap(), request.len());
        let send = |header: &[u8], rest: &[u8]| {
            let mut message = [header, rest].concat();
            let (words, _) = message.as_chunks::<2>();
            let sum: u32 = words.iter().map(|it| u32::from(u16::from_be_bytes(*it))).sum();
            let checksum = !u16::try_from(sum % 0xffff).unwrap();
            message[2..4].copy_from_slice(&checksum.to_be_bytes());
            raw.send_to(&message, "127.0.0.1:0").unwrap();
        };
        // The redirect, and then the reply.
        send(&[5, 1, 0, 0, 127, 0, 0, 2], &request);
        send(&[0; 4], &request[24..]);
    });
    run(async {
        let target = Target::new(address("127.0.0.1:80"));
        Watched::new(CheckerKind::Ping(target), fast_schedule()).up().await;
    });
    network.join().unwrap();
}

/// The configuration was copied from the other node, with that node's address.
fn ignores_bindto() {
    run(async {
        let bind_address = Some(address("198.51.100.77:0").ip());
        let target = Target { bind_address, ..Target::new(address("127.0.0.1:80")) };
        Watched::new(CheckerKind::Ping(target), fast_schedule()).up().await;
    });
}
