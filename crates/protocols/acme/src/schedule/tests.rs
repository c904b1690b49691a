//! The schedule in simulated time.

use super::*;

/// The default renewal time of `leaf(90 * DAY)`: a third of the lifetime is left, plus 0.5%.
const DUE: i64 = 60 * DAY - 38_880;

/// A certificate that renews in the middle of its window.
fn leaf(not_after: i64) -> Option<Leaf> {
    Some(Leaf { not_before: 0, not_after, id: Some("key.serial".to_owned()), jitter: 0x8000 })
}

fn info(window: Range<i64>, retry_after: Option<u64>) -> Result<Option<RenewalInfo>, Failure> {
    let retry_after = retry_after.map(Duration::from_secs);
    Ok(Some(RenewalInfo { window, explanation_url: None, retry_after }))
}

fn refusal() -> Failure {
    Failure::refused("validating", "404")
}

fn outage() -> Failure {
    Failure::temporary("fetching the directory", "no route")
}

/// Fails the next `N` attempts and returns the delay after each.
fn delays<const N: usize>(schedule: &mut Schedule, failure: &Failure) -> [i64; N] {
    std::array::from_fn(|_| {
        let now = schedule.next();
        schedule.failed(failure.clone(), now);
        schedule.next() - now
    })
}

/// The times of all attempts until `end` if each fails and an address appears at every `interval`.
fn attempts_while_flapping(failure: &Failure, interval: i64, end: i64) -> Vec<i64> {
    let (mut schedule, mut attempts, mut gain) = (Schedule::new(None), Vec::new(), interval);
    while schedule.next() < end {
        if schedule.next() <= gain {
            attempts.push(schedule.next());
            schedule.failed(failure.clone(), schedule.next());
        } else {
            schedule.gained_address(gain);
            gain += interval;
        }
    }
    attempts
}

#[test]
fn without_a_window_the_default_time_applies() {
    assert_eq!(Schedule::new(leaf(90 * DAY)).next(), DUE);
    assert_eq!(Schedule::new(None).next(), 0);
}

#[test]
fn a_window_moves_the_renewal_in_both_directions() {
    let mut schedule = Schedule::new(leaf(90 * DAY));
    assert!(schedule.handle_info(&info(64 * DAY..66 * DAY, None), DAY));
    assert!(!schedule.handle_info(&info(64 * DAY..66 * DAY, None), DAY));
    assert_eq!(schedule.next(), 65 * DAY);
    assert!(!schedule.handle_info(&Err(outage()), DAY));
    assert_eq!(schedule.next(), 65 * DAY);
    assert!(schedule.handle_info(&info(0..2 * HOUR, None), DAY));
    assert_eq!(schedule.next(), HOUR);
}

#[test]
fn a_window_overrides_neither_backoff_nor_a_manual_renewal() {
    let mut schedule = Schedule::new(leaf(90 * DAY));
    schedule.renew_now(DAY);
    schedule.handle_info(&info(64 * DAY..66 * DAY, None), DAY);
    assert_eq!(schedule.next(), DAY);
    schedule.failed(refusal(), DAY);
    schedule.handle_info(&info(0..1, None), DAY);
    assert_eq!(schedule.next(), DAY + 2 * MINUTE);
}

#[test]
fn a_new_certificate_that_is_already_due_causes_no_tight_loop() {
    let mut schedule = Schedule::new(None);
    schedule.succeeded(leaf(90 * DAY), 100);
    schedule.handle_info(&info(0..1, None), 101);
    assert_eq!(schedule.next(), 100 + HOUR);
    schedule.succeeded(leaf(50), 100);
    assert_eq!(schedule.next(), 100 + MINUTE);
}

#[test]
fn renewal_information_is_requested_at_the_interval_of_the_ca() {
    let mut schedule = Schedule::new(leaf(90 * DAY));
    assert_eq!(schedule.next_info(DAY), Some(0));
    for (result, interval) in [
        (info(0..1, Some(7200)), 2 * HOUR),
        (info(0..1, Some(0)), MINUTE),
        (info(0..1, Some(u64::MAX)), 12 * HOUR),
        (info(0..1, None), 6 * HOUR),
        (Ok(None), 6 * HOUR),
        (Err(refusal()), 6 * HOUR),
        (Err(outage()), MINUTE),
        (Err(outage()), 2 * MINUTE),
        (Err(outage()), 4 * MINUTE),
        (Err(outage()), 8 * MINUTE),
        (Err(outage()), 6 * HOUR),
    ] {
        schedule.handle_info(&result, DAY);
        assert_eq!(schedule.next_info(DAY), Some(DAY + interval), "{result:?}");
    }
}

#[test]
fn renewal_information_is_not_requested_for_an_expired_or_unidentified_certificate() {
    assert_eq!(Schedule::new(leaf(DAY)).next_info(DAY), None);
    assert_eq!(Schedule::new(leaf(DAY).map(|it| Leaf { id: None, ..it })).next_info(0), None);
    assert_eq!(Schedule::new(None).next_info(0), None);
}

#[test]
fn refusals_back_off_to_one_attempt_a_day() {
    let mut schedule = Schedule::new(None);
    assert_eq!(delays(&mut schedule, &refusal()), [120, 600, 6000, DAY, DAY]);
    assert_eq!(delays(&mut schedule, &refusal()), [DAY; 2000]);
    schedule.succeeded(leaf(9000 * DAY), schedule.next());
    assert_eq!((schedule.failures(), schedule.last()), (0, None));
}

#[test]
fn temporary_failures_have_their_own_backoff() {
    let mut schedule = Schedule::new(None);
    assert_eq!(delays(&mut schedule, &outage()), [10, 30, 60, 300, 900, HOUR, HOUR]);
    assert_eq!(delays(&mut schedule, &refusal()), [120, 600, 6000, DAY]);
    assert_eq!(delays(&mut schedule, &outage()), [10]);
    assert_eq!(delays(&mut schedule, &refusal()), [DAY]);
}

#[test]
fn a_failover_brings_an_attempt_at_once_however_long_the_node_was_backup() {
    for failure in [refusal(), outage()] {
        let mut schedule = Schedule::new(None);
        for _ in 0..2000 {
            let now = schedule.next();
            schedule.failed(failure.clone(), now);
            let mut master = schedule.clone();
            master.gained_address(now + 1);
            assert_eq!(master.next(), now + 4);
        }
    }
}

#[test]
fn a_new_master_that_fails_does_not_wait_a_day() {
    let mut schedule = Schedule::new(None);
    delays::<30>(&mut schedule, &refusal());
    schedule.gained_address(schedule.next() - HOUR);
    assert_eq!(delays(&mut schedule, &refusal()), [120, 600, 6000, DAY]);
}

#[test]
fn an_address_does_not_advance_a_renewal() {
    let mut schedule = Schedule::new(leaf(90 * DAY));
    schedule.gained_address(100);
    assert_eq!((schedule.next(), schedule.awaits_address()), (DUE, false));
}

#[test]
fn only_a_manual_renewal_overrides_retry_after() {
    let mut limited = refusal();
    limited.retry_after = Some(Duration::from_secs(3 * 86_400));
    let mut schedule = Schedule::new(leaf(DAY));
    schedule.failed(limited, 0);
    schedule.gained_address(1);
    assert_eq!(schedule.next(), 3 * DAY);
    schedule.renew_now(2);
    assert_eq!(schedule.next(), 2);
}

#[test]
fn a_flapping_address_stays_within_the_rate_limits() {
    for interval in [1, 7, 100, 700, 2000, 10_000] {
        let attempts = attempts_while_flapping(&refusal(), interval, 3 * DAY);
        assert!(attempts.windows(6).all(|it| it[5] - it[0] > HOUR), "{attempts:?}");
        assert!(attempts.windows(25).all(|it| it[24] - it[0] > DAY), "{attempts:?}");
    }
    let attempts = attempts_while_flapping(&outage(), 1, DAY);
    assert!(attempts.windows(13).all(|it| it[12] - it[0] > HOUR), "{attempts:?}");
}

#[test]
fn a_flapping_address_never_gets_the_account_paused() {
    for interval in [HOUR, DAY] {
        // A thousand from the budget, and one for each day.
        assert_eq!(attempts_while_flapping(&refusal(), interval, 3000 * DAY).len(), 4000);
    }
}

#[test]
fn one_attempt_comes_ten_minutes_before_expiry() {
    for not_after in [DAY, 160 * HOUR, 90 * DAY] {
        let mut schedule = Schedule::new(leaf(not_after));
        while schedule.next() < not_after - 600 {
            schedule.failed(refusal(), schedule.next());
        }
        assert_eq!(schedule.next(), not_after - 600);
        assert_eq!(delays(&mut schedule, &refusal()), [DAY]);
    }
}

#[test]
fn a_stuck_order_leaves_time_for_another() {
    // It is due after 71.28 hours, so the halfway point is at 107.64 hours.
    let short = Schedule::new(leaf(144 * HOUR));
    assert!(short.keeps_order(100 * HOUR, 107 * HOUR));
    assert!(!short.keeps_order(100 * HOUR, 108 * HOUR));
    for schedule in [short, Schedule::new(None)] {
        assert!(schedule.keeps_order(108 * HOUR, 131 * HOUR));
        assert!(!schedule.keeps_order(108 * HOUR, 132 * HOUR));
    }
}

#[test]
fn a_clock_that_was_ahead_delays_nothing() {
    let mut schedule = Schedule::new(leaf(90 * DAY));
    schedule.failed(outage(), 400 * DAY);
    for now in [DAY, DAY, DAY + 5] {
        schedule.follow_clock(now);
        assert_eq!(schedule.next(), DAY + 10);
    }
    schedule.succeeded(leaf(90 * DAY), 400 * DAY);
    schedule.handle_info(&Ok(None), 400 * DAY);
    schedule.follow_clock(DAY);
    assert_eq!((schedule.next(), schedule.next_info(DAY)), (DUE, Some(DAY)));

    for _ in 0..5 {
        schedule.failed(refusal(), 4000 * DAY);
    }
    schedule.follow_clock(0);
    schedule.gained_address(0);
    assert_eq!(schedule.next(), HOUR + 1);
}
