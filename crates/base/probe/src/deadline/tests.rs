//! Tests for timeouts during stalls, with a simulated late clock and with a blocked runtime.

use super::*;

const LIMIT: Duration = Duration::from_secs(5);

fn extension_after(by: Duration) -> Option<Duration> {
    let started = Instant::now();
    let mut deadline = Deadline::since(started, LIMIT);
    let now = started + LIMIT + by;
    deadline.extend(now).then(|| deadline.until() - now)
}

#[test]
fn real_time_stall_extends_timeout() {
    assert_eq!(extension_after(Duration::ZERO), None);
    // A busy runtime, a coarse timer.
    assert_eq!(extension_after(Duration::from_millis(20)), None);
    assert_eq!(extension_after(Duration::from_millis(300)), Some(Duration::from_millis(300)));
    // After a suspend, the extension is at most the original timeout.
    assert_eq!(extension_after(Duration::from_secs(3600)), Some(LIMIT));
}

#[test]
fn real_time_extensions_are_limited() {
    let mut now = Instant::now();
    let mut deadline = Deadline::since(now, LIMIT);
    let mut rounds = 0;
    while {
        now = deadline.until() + LIMIT;
        deadline.extend(now)
    } {
        rounds += 1;
        assert!(rounds < 10);
    }
    assert_eq!(rounds, MAX_EXTENSIONS);
}

#[test]
fn real_time_past_deadline_is_not_extended() {
    let before = Instant::now() - Duration::from_secs(60);
    let mut deadline = Deadline::new(LIMIT).capped_at(before);
    assert!(deadline.until() > before);
    assert!(!deadline.extend(deadline.until()));
    let soon = Instant::now() + Duration::from_secs(1);
    assert_eq!(Deadline::new(LIMIT).capped_at(soon).until(), soon);
}

fn run<T>(test: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("build runtime").block_on(test)
}

#[test]
fn real_time_pending_future_times_out() {
    let started = Instant::now();
    assert_eq!(run(within(Duration::from_millis(30), std::future::pending::<()>())), None);
    assert!(started.elapsed() >= Duration::from_millis(30));
}

#[test]
fn real_time_response_that_arrived_during_stall_is_accepted() {
    let (sender, receiver) = tokio::sync::oneshot::channel();
    let limit = Duration::from_millis(30);
    let received = run(async {
        let wait = within(limit, receiver);
        let stall = async {
            std::thread::sleep(limit * 10);
            sender.send(7).expect("send to channel");
        };
        tokio::join!(wait, stall).0
    });
    assert_eq!(received, Some(Ok(7)));
}

#[test]
fn real_time_peer_that_also_stalled_can_respond_afterwards() {
    let limit = Duration::from_millis(500);
    let received = run(async {
        let (request, requested) = tokio::sync::oneshot::channel();
        let (sender, receiver) = tokio::sync::oneshot::channel();
        std::thread::spawn(move || {
            requested.blocking_recv().expect("receive from channel");
            sender.send(7).expect("send to channel");
        });
        let wait = within(limit, receiver);
        let stall = async {
            std::thread::sleep(limit * 2);
            // The timeout expires, and is noticed, before the request is sent.
            tokio::time::sleep(Duration::from_millis(1)).await;
            request.send(()).expect("send to channel");
        };
        tokio::join!(wait, stall).0
    });
    assert_eq!(received, Some(Ok(7)));
}
