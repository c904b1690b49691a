//! Guarantees of `Checkers` that hold for every type of check.

use std::net::TcpListener;
use std::rc::Rc;
use std::time::Duration;

use keepalived_conf::model::checker::{Checker, CheckerKind, File, Timing};
use probe::{Target, Weight};
use standfast_ipvs_checks::{Change, CheckId, CheckSpec, Checkers, Environment, Start, State};
use tokio::sync::mpsc::unbounded_channel;
use tokio::time::sleep;

use crate::{ID, Test, Watched, address, fast_schedule, run};

pub(crate) const TESTS: &[Test] = &[
    ("file_values_apply_when_reported", files),
    ("earlier_file_values_apply_to_new_checks", files_before),
    ("file_values_apply_while_suspended", files_suspended),
    ("session_states_apply_when_reported", sessions),
    ("suspended_checks_do_not_probe", suspended),
    ("stopped_checks_are_silent", stopped),
    ("resumed_checks_report_only_changes", resumed),
    ("replaced_check_restarts", replaced),
    ("dropped_runner_stops_probing", dropped),
    ("early_check_does_not_wait_for_a_late_one", soon_and_late),
    ("without_descriptors_servers_stay_up", no_descriptors),
    ("hundreds_of_checks_keep_time", many),
];

const SERVER: &str = "127.0.0.1:8000";

fn tcp() -> CheckerKind {
    CheckerKind::Tcp(Target::new(address(SERVER)))
}

fn file(weight: i32, reverse: bool) -> CheckerKind {
    CheckerKind::File(Box::new(File { file: "f".into(), weight, reverse }))
}

fn files() {
    run(async {
        let mut check = Watched::new(file(2, false), fast_schedule());
        assert_eq!(check.checkers.status(ID).unwrap().state, State::Unknown);
        check.checkers.file_value("other", 9);
        check.checkers.file_value("f", 3);
        assert_eq!(check.up().await.weight, Some(Weight::Add(6)));
        check.checkers.file_value("f", 3);
        check.checkers.file_value("f", -200);
        let Change::Weight(success) = check.change().await else { panic!("no new weight") };
        assert_eq!(success.weight, Some(Weight::Add(-400)));
        check.checkers.file_value("f", i64::MIN);
        let text = check.down().await;
        assert_eq!(text, "value -9223372036854775808 with weight 2 forces a failure");
        check.checkers.file_value("f", 0);
        assert_eq!(check.up().await.weight, None);
        assert_eq!(check.checkers.status(ID).unwrap().next, None);
    });
}

fn files_before() {
    run(async {
        let mut check = Watched::new(file(0, true), fast_schedule());
        check.checkers.file_value("f", 0);
        assert_eq!(check.down().await, "value 0, expected not 0");
        let again = Rc::new(Checker {
            kind: file(0, false),
            schedule: fast_schedule(),
            log_all_failures: false,
            block: 0,
        });
        let spec = || CheckSpec { id: ID, check: Rc::clone(&again), start: Start::Fresh };
        check.checkers.retain_files(|name| name == "f");
        check.checkers.start(spec());
        check.up().await;
        check.checkers.retain_files(|name| name != "f");
        check.checkers.start(spec());
        assert_eq!(check.checkers.status(ID).unwrap().state, State::Unknown);
    });
}

fn files_suspended() {
    run(async {
        let mut check = Watched::new(file(0, false), fast_schedule());
        check.checkers.suspend(ID);
        check.checkers.file_value("f", 0);
        check.up().await;
        check.checkers.file_value("f", 1);
        assert_eq!(check.down().await, "value 1, expected 0");
        check.checkers.resume(ID);
        assert!(check.events.try_recv().is_err());
    });
}

fn sessions() {
    run(async {
        let mut check = Watched::new(CheckerKind::Bfd("s".into()), fast_schedule());
        check.checkers.bfd_state("s", true);
        check.up().await;
        check.checkers.bfd_state("s", false);
        assert_eq!(check.down().await, "BFD session s is down");
        check.checkers.suspend(ID);
        check.checkers.bfd_state("s", true);
        assert!(check.events.try_recv().is_err());
        // The state that was reported during the suspension applies now.
        check.checkers.resume(ID);
        check.up().await;
    });
}

fn suspended() {
    run(async {
        let listener = TcpListener::bind(SERVER).unwrap();
        let mut check = Watched::new(tcp(), fast_schedule());
        check.up().await;
        check.checkers.suspend(ID);
        let status = check.checkers.status(ID).unwrap();
        assert!(status.suspended && status.next.is_none() && status.state == State::Up);
        drop(listener);
        // Six times `delay_loop`.
        sleep(Duration::from_millis(300)).await;
        assert_eq!(check.runs(), status.runs);
        assert!(check.events.try_recv().is_err());
        check.checkers.resume(ID);
        check.down().await;
    });
}

fn stopped() {
    run(async {
        let mut check = Watched::new(tcp(), fast_schedule());
        check.checkers.stop(ID);
        check.checkers.stop(ID);
        sleep(Duration::from_millis(200)).await;
        assert!(check.events.try_recv().is_err());
        assert_eq!(check.checkers.status(ID), None);
    });
}

fn resumed() {
    run(async {
        let listener = TcpListener::bind(SERVER).unwrap();
        let mut check = Watched::started(tcp(), fast_schedule(), Start::Resumed { up: true });
        assert_eq!(check.checkers.status(ID).unwrap().state, State::Up);
        check.await_probes(3).await;
        assert!(check.events.try_recv().is_err());
        drop(listener);
        check.down().await;
    });
}

fn replaced() {
    run(async {
        let _listener = TcpListener::bind(SERVER).unwrap();
        let mut check = Watched::new(tcp(), fast_schedule());
        check.up().await;
        check.await_probes(3).await;
        let once = Timing { delay_loop: Duration::from_secs(10_000), ..fast_schedule() };
        let spec =
            Rc::new(Checker { kind: tcp(), schedule: once, log_all_failures: false, block: 0 });
        check.checkers.start(CheckSpec { id: ID, check: spec, start: Start::Fresh });
        check.up().await;
        assert_eq!(check.runs(), 1);
    });
}

fn dropped() {
    run(async {
        let listener = TcpListener::bind(SERVER).unwrap();
        listener.set_nonblocking(true).unwrap();
        let mut check = Watched::new(tcp(), fast_schedule());
        check.up().await;
        drop(check.checkers);
        assert!(check.events.recv().await.is_none(), "the event channel is closed");
        while listener.accept().is_ok() {}
        sleep(Duration::from_millis(200)).await;
        assert!(listener.accept().is_err(), "no more probes run");
    });
}

/// The driver sleeps until the late check is due; adding an earlier check wakes it.
fn soon_and_late() {
    run(async {
        let _listener = TcpListener::bind(SERVER).unwrap();
        let hours = Duration::from_secs(10_000);
        let late = Timing { delay_loop: hours, warmup: Duration::ZERO, ..fast_schedule() };
        let mut check = Watched::new(tcp(), late);
        check.up().await;
        let next = check.checkers.status(ID).unwrap().next.unwrap();
        assert!(next > tokio::time::Instant::now() + hours / 2);
        let soon = Rc::new(Checker {
            kind: tcp(),
            schedule: fast_schedule(),
            log_all_failures: false,
            block: 0,
        });
        check.checkers.start(CheckSpec { id: CheckId(8), check: soon, start: Start::Fresh });
        let event = tokio::time::timeout(crate::TEST_TIMEOUT, check.events.recv()).await.unwrap();
        assert_eq!(event.unwrap().id, CheckId(8));
    });
}

/// Running out of descriptors is not the server's fault.
fn no_descriptors() {
    run(async {
        let _listener = TcpListener::bind(SERVER).unwrap();
        let mut check = Watched::new(tcp(), fast_schedule());
        check.up().await;
        let mut open_files = Vec::new();
        while let Ok(file) = std::fs::File::open("/dev/null") {
            open_files.push(file);
        }
        let Change::LocalFailure(failure) = check.change().await else {
            panic!("no local failure")
        };
        assert!(failure.to_string().starts_with("cannot create a socket: "), "{failure}");
        let status = check.checkers.status(ID).unwrap();
        assert_eq!((status.state, status.failed), (State::Up, 0));
        drop(open_files);
        check.await_probes(2).await;
        assert!(check.events.try_recv().is_err());
    });
}

fn many() {
    const CHECKS: u64 = 500;
    run(async {
        let listener = TcpListener::bind(SERVER).unwrap();
        std::thread::spawn(move || while listener.accept().is_ok() {});
        let (sender, mut events) = unbounded_channel();
        let checkers = Checkers::new(sender, Environment { seed: Some(3) });
        let warmup = Duration::from_millis(500);
        let schedule = Timing { delay_loop: warmup, warmup, ..fast_schedule() };
        let check = Rc::new(Checker { kind: tcp(), schedule, log_all_failures: false, block: 0 });
        for id in (0..CHECKS).map(CheckId) {
            checkers.start(CheckSpec { id, check: check.clone(), start: Start::Fresh });
        }
        let mut up = std::collections::BTreeSet::new();
        let mut first = None;
        while up.len() < CHECKS as usize {
            let event = tokio::time::timeout(crate::TEST_TIMEOUT, events.recv()).await.unwrap();
            let event = event.unwrap();
            assert!(matches!(event.change, Change::Up(_)), "{event:?}");
            assert!(up.insert(event.id));
            first = first.or(Some(event.at));
        }
        // They were spread over the warm-up, not all at once.
        assert!(first.unwrap().elapsed() > warmup / 2);
        for id in (0..CHECKS).step_by(7) {
            checkers.stop(CheckId(id));
        }
        assert_eq!(checkers.status(CheckId(7)), None);
        assert!(checkers.status(CheckId(8)).is_some());
    });
}
