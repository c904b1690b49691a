//! TCP_CHECK.

use std::io::Read;
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use keepalived_conf::model::checker::{CheckerKind, Timing};
use probe::Target;
use standfast_ipvs_checks::{Change, Start};

use crate::{ID, Test, Watched, address, fast_schedule, ip, nft, run};

pub(crate) const TESTS: &[Test] = &[
    ("tcp_comes_up_and_goes_down_with_its_server", comes_up_and_goes_down),
    ("tcp_works_over_ipv6", ipv6),
    ("tcp_is_down_without_a_response", no_response),
    ("tcp_is_down_when_the_backlog_is_full", backlog_is_full),
    ("tcp_is_down_after_icmp_unreachable", icmp_unreachable),
    ("tcp_is_down_without_a_route", no_route),
    ("tcp_closes_gracefully", closes_gracefully),
    ("tcp_uses_the_bind_address_and_port", bind_address_and_port),
    ("tcp_fails_locally_with_a_foreign_bind_address", foreign_address),
    ("tcp_uses_the_bind_interface", interface),
    ("tcp_carries_its_mark", mark),
    ("tcp_reports_retries", attempts),
    ("tcp_counts_a_connection_completed_during_a_stall", stalled_process),
];

const SERVER: &str = "127.0.0.1:8000";

fn target() -> Target {
    Target { timeout: Duration::from_millis(200), ..Target::new(address(SERVER)) }
}

fn comes_up_and_goes_down() {
    run(async {
        let listener = TcpListener::bind(SERVER).unwrap();
        let mut check = Watched::new(CheckerKind::Tcp(target()), fast_schedule());
        let success = check.up().await;
        assert!(success.to_string().starts_with("connected after "), "{success}");
        check.await_probes(3).await;
        drop(listener);
        assert_eq!(check.down().await, "connection refused by 127.0.0.1:8000");
        check.await_probes(3).await;
        let _listener = TcpListener::bind(SERVER).unwrap();
        check.up().await;
        assert!(check.events.try_recv().is_err(), "nothing else happened");
    });
}

fn ipv6() {
    run(async {
        let listener = TcpListener::bind("[::1]:8000").unwrap();
        let target = Target { to: address("[::1]:8000"), ..target() };
        let mut check = Watched::new(CheckerKind::Tcp(target), fast_schedule());
        check.up().await;
        drop(listener);
        assert_eq!(check.down().await, "connection refused by [::1]:8000");
    });
}

fn no_response() {
    run(async {
        let _listener = TcpListener::bind(SERVER).unwrap();
        let mut check = Watched::new(CheckerKind::Tcp(target()), fast_schedule());
        check.up().await;
        nft(
            "table inet t { chain c { type filter hook input priority 0; tcp dport 8000 drop; }; }",
        );
        assert_eq!(check.down().await, "no response from 127.0.0.1:8000 within 0.2 s");
        nft("flush ruleset");
        check.up().await;
    });
}

fn backlog_is_full() {
    let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).unwrap();
    socket.bind(&address(SERVER).into()).unwrap();
    socket.listen(0).unwrap();
    // The kernel queues one connection more than the backlog.
    let _first = TcpStream::connect(SERVER).unwrap();
    run(async {
        let mut check = Watched::started(
            CheckerKind::Tcp(target()),
            fast_schedule(),
            Start::Resumed { up: true },
        );
        assert_eq!(check.down().await, "no response from 127.0.0.1:8000 within 0.2 s");
        socket.accept().unwrap();
        check.up().await;
    });
}

fn icmp_unreachable() {
    nft("table inet t { chain c { type filter hook input priority 0; \
         tcp dport 8000 reject with icmp host-unreachable; }; }");
    run(async {
        let _listener = TcpListener::bind(SERVER).unwrap();
        let mut check = Watched::new(CheckerKind::Tcp(target()), fast_schedule());
        assert_eq!(check.down().await, "127.0.0.1:8000 is unreachable: No route to host");
        nft("flush ruleset");
        check.up().await;
    });
}

fn no_route() {
    run(async {
        let target = Target { to: address("198.51.100.9:80"), ..target() };
        let mut check = Watched::new(CheckerKind::Tcp(target), fast_schedule());
        let text = check.down().await;
        assert_eq!(text, "198.51.100.9:80 is unreachable: Network is unreachable");
    });
}

fn closes_gracefully() {
    let listener = TcpListener::bind(SERVER).unwrap();
    let server = std::thread::spawn(move || {
        let (mut connection, _) = listener.accept().unwrap();
        // Expect a graceful close: some servers log a reset as an error.
        connection.read(&mut [0]).unwrap()
    });
    run(async { Watched::new(CheckerKind::Tcp(target()), fast_schedule()).up().await });
    assert_eq!(server.join().unwrap(), 0);
}

fn bind_address_and_port() {
    let listener = TcpListener::bind(SERVER).unwrap();
    let target = Target {
        bind_address: Some("127.0.0.77".parse().unwrap()),
        bind_port: Some(4321),
        ..target()
    };
    // By default the kernel reuses TIME_WAIT sockets on the loopback interface only; turn that off.
    sys::sysctl::swap("net/ipv4/tcp_tw_reuse", "0").unwrap();
    run(async {
        let mut check = Watched::new(CheckerKind::Tcp(target), fast_schedule());
        check.up().await;
        // Repeated probes from the same port succeed.
        check.await_probes(3).await;
        assert!(check.events.try_recv().is_err());
        assert_eq!(check.checkers.status(ID).unwrap().failed, 0);
        for _ in 0..3 {
            assert_eq!(listener.accept().unwrap().1, address("127.0.0.77:4321"));
        }
    });
}

fn foreign_address() {
    run(async {
        let _listener = TcpListener::bind(SERVER).unwrap();
        let target = Target { bind_address: Some("198.51.100.1".parse().unwrap()), ..target() };
        let mut check = Watched::started(
            CheckerKind::Tcp(target.clone()),
            fast_schedule(),
            Start::Resumed { up: true },
        );
        let Change::LocalFailure(failure) = check.change().await else {
            panic!("no local failure")
        };
        assert_eq!(
            failure.to_string(),
            "cannot bind to the local address: Cannot assign requested address for 127.0.0.1:8000"
        );
        assert!(check.down().await.starts_with("cannot bind to the local address"));
        ip("address add 198.51.100.1/32 dev lo");
        check.up().await;
    });
}

fn interface() {
    ip("link add left type veth peer name right");
    ip("address add 198.51.100.1/24 dev left");
    ip("link set left up");
    ip("link set right up");
    run(async {
        let _listener = TcpListener::bind(SERVER).unwrap();
        let by = |name: &str| CheckerKind::Tcp(Target { interface: Some(name.into()), ..target() });
        Watched::new(by("lo"), fast_schedule()).up().await;
        // The loopback address is unreachable over that interface.
        let down = Watched::new(by("left"), fast_schedule()).down().await;
        assert!(down.contains("127.0.0.1:8000"), "{down}");
        let mut check = Watched::new(by("absent"), fast_schedule());
        assert_eq!(
            check.down().await,
            "cannot bind to the interface: No such device for 127.0.0.1:8000"
        );
    });
}

fn mark() {
    nft("table inet t { chain c { type filter hook output priority 0; \
         tcp dport 8000 meta mark != 42 reject with tcp reset; }; }");
    run(async {
        let _listener = TcpListener::bind(SERVER).unwrap();
        Watched::new(CheckerKind::Tcp(Target { mark: Some(42), ..target() }), fast_schedule())
            .up()
            .await;
        let without = Watched::new(CheckerKind::Tcp(target()), fast_schedule()).down().await;
        assert_eq!(without, "connection refused by 127.0.0.1:8000");
    });
}

fn attempts() {
    run(async {
        let listener = TcpListener::bind(SERVER).unwrap();
        let schedule = Timing { retry: 2, ..fast_schedule() };
        let mut check = Watched::new(CheckerKind::Tcp(target()), schedule);
        check.up().await;
        drop(listener);
        for attempt in 1..=2 {
            match check.change().await {
                Change::Attempt { number, of: 2, .. } => assert_eq!(number, attempt),
                other => panic!("{other:?}"),
            }
        }
        let Change::Down { retries: 2, .. } = check.change().await else { panic!("not down") };
    });
}

/// The connection completed before the timeout, although the process noticed it only afterwards.
fn stalled_process() {
    nft("table inet t { chain c { type filter hook input priority 0; tcp dport 8000 drop; }; }");
    run(async {
        let _listener = TcpListener::bind(SERVER).unwrap();
        let target = Target { timeout: Duration::from_secs(2), ..target() };
        let mut check = Watched::new(CheckerKind::Tcp(target), fast_schedule());
        // Wait until the probe has started.
        while check.checkers.status(ID).unwrap().next.is_some() {
            tokio::task::yield_now().await;
        }
        nft("flush ruleset");
        // The kernel retransmits the SYN after one second.
        std::thread::sleep(Duration::from_secs(4));
        check.up().await;
        assert_eq!(check.checkers.status(ID).unwrap().failed, 0);
    });
}
