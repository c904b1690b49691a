//! The schedule of a check: timing diagrams and invariants.

use std::fmt::Write as _;
use std::time::Duration;

use ipvs_checks::schedule::{Schedule, Verdict};
use ipvs_checks::{Start, State};
use keepalived_conf::model::checker::Timing;
use proptest::prelude::*;
use standfast_ipvs_checks as ipvs_checks;
use tokio::time::Instant;

/// `delay_loop 4`, `retry 2`, `delay_before_retry 1`, no warm-up.
fn settings() -> Timing {
    Timing {
        delay_loop: Duration::from_secs(4),
        retry: 2,
        delay_before_retry: Duration::from_secs(1),
        warmup: Duration::ZERO,
        alpha: false,
        steps: 1,
        retry_when_down: false,
        from_start: false,
        fast_recovery: false,
    }
}

/// Feeds one result to each probe: `+` success, `-` failure, `!` local failure. Each probe takes 100 ms. Returns each
/// probe's start time (rounded to tenths of a second), step and verdict.
fn play(settings: Timing, start: Start, results: &str) -> String {
    let zero = Instant::now();
    let mut now = zero;
    let mut schedule = Schedule::new(settings, start, 0.5, now);
    let mut trace = String::new();
    for result in results.chars() {
        now = schedule.poll_timeout().expect("the next probe is scheduled");
        let step = schedule.handle_timeout(now).expect("the probe is due");
        let seconds = (now - zero).as_millis().div_ceil(100) as f64 / 10.0;
        assert_eq!(schedule.poll_timeout(), None, "a probe is running");
        now += Duration::from_millis(100);
        let verdict = match result {
            '!' => {
                schedule.local_failure(now);
                Verdict::Same
            }
            result => schedule.handle_result(result == '+', now),
        };
        if !trace.is_empty() {
            trace.push_str(", ");
        }
        write!(trace, "{seconds}").unwrap();
        if settings.steps > 1 {
            write!(trace, "/{step}").unwrap();
        }
        trace.push(result);
        match verdict {
            Verdict::Up => trace.push_str(" up"),
            Verdict::Down { retries } => write!(trace, " down after {retries}").unwrap(),
            Verdict::Attempt { number } => write!(trace, " attempt {number}").unwrap(),
            Verdict::Same => {}
        }
    }
    trace
}

const UP: Start = Start::Resumed { up: true };
const DOWN: Start = Start::Resumed { up: false };

#[test]
fn probe_starts_delay_loop_after_the_previous_one_ends() {
    assert_eq!(play(settings(), Start::Fresh, "+++"), "0.1+ up, 4.2+, 8.3+");
}

#[test]
fn the_first_failure_ever_counts_at_once() {
    assert_eq!(play(settings(), Start::Fresh, "--+"), "0.1- down after 0, 4.2-, 8.3+ up");
}

#[test]
fn with_alpha_the_first_failure_is_reported() {
    let settings = Timing { alpha: true, ..settings() };
    assert_eq!(play(settings, Start::Fresh, "-+"), "0.1- down after 0, 4.2+ up");
}

#[test]
fn later_failures_are_retried() {
    assert_eq!(
        play(settings(), Start::Fresh, "+----+"),
        "0.1+ up, 4.2- attempt 1, 5.3- attempt 2, 6.4- down after 2, 10.5-, 14.6+ up"
    );
}

#[test]
fn a_success_between_failures_starts_the_count_again() {
    assert_eq!(
        play(settings(), UP, "--+--+-"),
        "0.1- attempt 1, 1.2- attempt 2, 2.3+, 6.4- attempt 1, 7.5- attempt 2, 8.6+, \
         12.7- attempt 1"
    );
}

#[test]
fn without_retries_every_failure_counts() {
    let settings = Timing { retry: 0, ..settings() };
    assert_eq!(play(settings, UP, "-+-"), "0.1- down after 0, 4.2+ up, 8.3- down after 0");
}

#[test]
fn some_checks_retry_while_down_too() {
    let settings = Timing { retry_when_down: true, ..settings() };
    assert_eq!(
        play(settings, Start::Fresh, "-------+"),
        "0.1- down after 0, 4.2-, 5.3-, 6.4-, 10.5-, 11.6-, 12.7-, 16.8+ up"
    );
}

#[test]
fn urls_are_probed_in_turn() {
    let settings = Timing { steps: 3, ..settings() };
    assert_eq!(
        play(settings, Start::Fresh, "+++++"),
        "0.1/0+, 4.2/1+, 8.3/2+ up, 12.4/0+, 16.5/1+"
    );
}

#[test]
fn failed_url_is_probed_again() {
    let settings = Timing { steps: 3, ..settings() };
    assert_eq!(
        play(settings, UP, "+-+-++"),
        "0.1/0+, 4.2/1- attempt 1, 5.3/1+, 9.4/2- attempt 1, 10.5/2+, 14.6/0+"
    );
}

#[test]
fn all_urls_must_pass_to_come_up() {
    let settings = Timing { steps: 3, ..settings() };
    assert_eq!(
        play(settings, DOWN, "+-+-+++"),
        "0.1/0+, 4.2/1-, 8.3/1+, 12.4/2-, 16.5/2+, 20.6/0+, 24.7/1+ up"
    );
}

#[test]
fn fast_recovery_does_not_wait_between_urls() {
    let settings = Timing { steps: 3, fast_recovery: true, ..settings() };
    assert_eq!(
        play(settings, Start::Fresh, "++-+++++"),
        "0.1/0+, 0.2/1+, 0.3/2- down after 0, 4.4/2+, 4.5/0+, 4.6/1+ up, 8.7/2+, 12.8/0+"
    );
}

#[test]
fn script_delays_count_from_start_to_start() {
    let settings = Timing { from_start: true, ..settings() };
    assert_eq!(play(settings, UP, "++--+"), "0.1+, 4.1+, 8.1- attempt 1, 9.1- attempt 2, 10.1+");
}

#[test]
fn overrunning_script_restarts_after_a_short_pause() {
    let settings = Timing { from_start: true, ..settings() };
    let zero = Instant::now();
    let mut schedule = Schedule::new(settings, UP, 0.0, zero);
    let first = schedule.poll_timeout().unwrap();
    schedule.handle_timeout(first);
    let end = first + Duration::from_secs(30);
    schedule.handle_result(true, end);
    assert_eq!(schedule.poll_timeout(), Some(end + Duration::from_secs(1)));
}

#[test]
fn local_failure_keeps_the_state() {
    assert_eq!(
        play(settings(), UP, "-!--!+"),
        "0.1- attempt 1, 1.2!, 5.3- attempt 2, 6.4- down after 2, 10.5!, 14.6+ up"
    );
}

#[test]
fn resumed_check_reports_only_changes() {
    assert_eq!(play(settings(), UP, "++"), "0.1+, 4.2+");
    assert_eq!(play(settings(), DOWN, "--"), "0.1-, 4.2-");
}

#[test]
fn first_probe_is_within_the_warm_up() {
    let now = Instant::now();
    let settings = Timing { warmup: Duration::from_secs(10), ..settings() };
    let first =
        |spread| Schedule::new(settings, Start::Fresh, spread, now).poll_timeout().unwrap() - now;
    assert_eq!(first(0.25), Duration::from_millis(2_500));
    assert_eq!(first(1.0), Duration::from_secs(10));
    for odd in [f64::NAN, f64::INFINITY, -1.0, 1e300] {
        assert!(first(odd) <= Duration::from_secs(10), "{odd}");
    }
}

#[test]
fn suspended_check_does_not_probe_and_keeps_its_state() {
    let now = Instant::now();
    let mut schedule = Schedule::new(settings(), UP, 0.0, now);
    schedule.suspend();
    assert_eq!(schedule.poll_timeout(), None);
    assert_eq!(schedule.handle_timeout(now + Duration::from_secs(99)), None);
    assert_eq!(schedule.handle_result(false, now), Verdict::Same);
    assert_eq!(schedule.state(), State::Up);
    schedule.resume(0.0, now);
    let at = schedule.poll_timeout().unwrap();
    assert_eq!(schedule.handle_timeout(at), Some(0));
}

#[test]
fn a_long_warm_up_does_not_delay_a_takeover() {
    let now = Instant::now();
    let timing = Timing { warmup: Duration::from_secs(60), ..settings() };
    let mut schedule = Schedule::new(timing, Start::Fresh, 1.0, now);
    schedule.suspend();
    schedule.resume(1.0, now);
    assert_eq!(schedule.poll_timeout(), Some(now + timing.delay_loop));
}

#[test]
fn long_warm_up_does_not_restart_at_an_upgrade() {
    let now = Instant::now();
    let timing = Timing { warmup: Duration::from_secs(60), ..settings() };
    for start in [UP, DOWN] {
        assert_eq!(
            Schedule::new(timing, start, 1.0, now).poll_timeout(),
            Some(now + timing.delay_loop)
        );
    }
}

#[test]
fn result_of_a_suspended_probe_is_ignored() {
    let now = Instant::now();
    let mut schedule = Schedule::new(Timing { retry: 0, ..settings() }, UP, 0.0, now);
    let at = schedule.poll_timeout().unwrap();
    schedule.handle_timeout(at);
    schedule.suspend();
    assert_eq!(schedule.handle_result(false, at), Verdict::Same);
    assert_eq!(schedule.state(), State::Up);
    assert_eq!(schedule.poll_timeout(), None);
}

#[test]
fn reported_values_apply_without_retries() {
    let mut schedule = Schedule::new(settings(), Start::Fresh, 0.0, Instant::now());
    assert_eq!(schedule.handle_reported(true), Verdict::Up);
    assert_eq!(schedule.handle_reported(true), Verdict::Same);
    assert_eq!(schedule.handle_reported(false), Verdict::Down { retries: 0 });
    assert_eq!(schedule.handle_reported(false), Verdict::Same);
}

#[test]
fn enormous_delays_do_not_overflow() {
    let settings = Timing {
        delay_loop: Duration::MAX,
        warmup: Duration::MAX,
        delay_before_retry: Duration::MAX,
        ..settings()
    };
    let now = Instant::now();
    let mut schedule = Schedule::new(settings, UP, 1.0, now);
    let at = schedule.poll_timeout().unwrap();
    schedule.handle_timeout(at);
    schedule.handle_result(false, at);
    assert!(schedule.poll_timeout().is_some());
}

fn any_settings() -> impl Strategy<Value = Timing> {
    let millis = |max: u64| (0..max).prop_map(Duration::from_millis);
    (
        (millis(5_000), 0..5_u32, millis(3_000), millis(5_000), any::<bool>()),
        (1..5_u32, any::<bool>(), any::<bool>(), any::<bool>()),
    )
        .prop_map(|((delay_loop, retry, delay_before_retry, warmup, alpha), rest)| Timing {
            delay_loop,
            retry,
            delay_before_retry,
            warmup,
            alpha,
            steps: rest.0,
            retry_when_down: rest.1,
            from_start: rest.2,
            fast_recovery: rest.3,
        })
}

fn any_start() -> impl Strategy<Value = Start> {
    prop_oneof![Just(Start::Fresh), Just(UP), Just(DOWN)]
}

/// An operation on a schedule.
#[derive(Clone, Copy, Debug)]
enum Action {
    Result { is_success: bool, takes: u64 },
    LocalFailure,
    Suspend,
    Resume(f64),
    Early,
}

fn any_action() -> impl Strategy<Value = Action> {
    prop_oneof![
        4 => (any::<bool>(), 0..9_000_u64).prop_map(|(is_success, takes)| Action::Result { is_success, takes }),
        1 => Just(Action::LocalFailure),
        1 => Just(Action::Suspend),
        2 => (0.0..1.0_f64).prop_map(Action::Resume),
        1 => Just(Action::Early),
    ]
}

proptest! {
    /// Compares the schedule with a simple model of its guarantees.
    #[test]
    fn schedule_matches_its_model(
        settings in any_settings(),
        start in any_start(),
        actions in prop::collection::vec(any_action(), 1..80),
    ) {
        let mut now = Instant::now();
        let mut schedule = Schedule::new(settings, start, 0.7, now);
        let mut is_probing = false;
        let mut failures_in_a_row = 0_u32;
        let mut successes_in_a_row = 0_u32;
        for action in actions {
            let before = schedule.state();
            if !is_probing && let Some(at) = schedule.poll_timeout() {
                // A probe is never due immediately, and never later than the longest delay.
                prop_assert!(at > now);
                let longest = settings
                    .delay_loop
                    .max(settings.delay_before_retry)
                    .max(settings.warmup)
                    .max(Duration::from_millis(1));
                prop_assert!(at - now <= longest);
                if matches!(action, Action::Early) {
                    let early = at - Duration::from_nanos(1);
                    prop_assert_eq!(schedule.handle_timeout(early), None);
                    continue;
                }
                now = at;
                let step = schedule.handle_timeout(now);
                prop_assert!(step.is_some_and(|step| step < settings.steps));
                prop_assert_eq!(schedule.handle_timeout(now), None);
                is_probing = true;
            }
            match action {
                Action::Result { is_success, takes } => {
                    now += Duration::from_millis(takes);
                    let verdict = schedule.handle_result(is_success, now);
                    if !is_probing {
                        prop_assert_eq!(verdict, Verdict::Same);
                        prop_assert_eq!(schedule.state(), before);
                        continue;
                    }
                    is_probing = false;
                    if is_success {
                        failures_in_a_row = 0;
                        successes_in_a_row += 1;
                    } else {
                        failures_in_a_row += 1;
                        successes_in_a_row = 0;
                    }
                    let after = schedule.state();
                    match verdict {
                        Verdict::Up => {
                            prop_assert_ne!(before, State::Up);
                            prop_assert_eq!(after, State::Up);
                            prop_assert!(successes_in_a_row >= settings.steps);
                        }
                        Verdict::Down { retries } => {
                            prop_assert_ne!(before, State::Down);
                            prop_assert_eq!(after, State::Down);
                            let wanted = if before == State::Up { settings.retry } else { 0 };
                            prop_assert_eq!(retries, wanted);
                            if before == State::Up {
                                prop_assert_eq!(failures_in_a_row, settings.retry + 1);
                            }
                        }
                        Verdict::Attempt { number } => {
                            prop_assert_eq!((before, after), (State::Up, State::Up));
                            prop_assert!((1..=settings.retry).contains(&number));
                            prop_assert_eq!(number, failures_in_a_row);
                        }
                        Verdict::Same => prop_assert_eq!(before, after),
                    }
                    // It never stays up beyond its retries, nor down after all steps have passed.
                    if after == State::Up {
                        prop_assert!(failures_in_a_row <= settings.retry);
                    } else {
                        prop_assert!(successes_in_a_row < settings.steps);
                    }
                }
                Action::LocalFailure => {
                    schedule.local_failure(now);
                    prop_assert_eq!(schedule.state(), before);
                    is_probing = false;
                }
                Action::Suspend => {
                    schedule.suspend();
                    is_probing = false;
                    prop_assert_eq!(schedule.poll_timeout(), None);
                    prop_assert_eq!(schedule.state(), before);
                }
                Action::Resume(spread) => {
                    let waited_for = schedule.poll_timeout();
                    let suspended = schedule.is_suspended();
                    schedule.resume(spread, now);
                    prop_assert!(!schedule.is_suspended());
                    if !suspended {
                        prop_assert_eq!(schedule.poll_timeout(), waited_for);
                    }
                }
                Action::Early => {}
            }
        }
    }
}
