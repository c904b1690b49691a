//! Status words, flags and log lines observed in HAProxy 2.6.12, and counter behaviour.

use std::time::Duration;

use super::*;
use crate::select::Usable;

const START: Time = Time::from_millis(0);

fn checked() -> Settings {
    Settings { check: true, ..Settings::default() }
}

fn at(seconds: u64) -> Time {
    START + Duration::from_secs(seconds)
}

/// The log lines that an event produces.
fn lines(health: &mut Health, event: Event) -> Vec<String> {
    health
        .handle(event, START)
        .iter()
        .filter(|change| change.is_logged())
        .map(ToString::to_string)
        .collect()
}

#[test]
fn checks_take_a_server_down_and_up_again() {
    let mut health = Health::new(checked(), START);
    assert_eq!(health.status(), "UP 1/3", "at the start the first failure is enough");
    for (outcome, status, usable, change) in [
        (Outcome::Passed, "UP", Usable::Yes, ""),
        (Outcome::Failed, "UP 2/3", Usable::Yes, ""),
        (Outcome::Failed, "UP 1/3", Usable::Yes, ""),
        (Outcome::Failed, "DOWN", Usable::No, "is DOWN"),
        (Outcome::Failed, "DOWN", Usable::No, ""),
        (Outcome::Passed, "DOWN 1/2", Usable::No, ""),
        (Outcome::Failed, "DOWN", Usable::No, ""),
        (Outcome::Passed, "DOWN 1/2", Usable::No, ""),
        (Outcome::Passed, "UP", Usable::Yes, "is UP"),
        (Outcome::Stopping, "NOLB", Usable::OnlyPersistent, "is stopping"),
        (Outcome::Failed, "NOLB 2/3", Usable::OnlyPersistent, ""),
        (Outcome::Passed, "UP", Usable::Yes, "is UP"),
    ] {
        assert_eq!(lines(&mut health, Event::Check(outcome)).join("|"), change, "{status}");
        assert_eq!((health.status().as_str(), health.usable()), (status, usable));
    }
}

#[test]
fn first_failure_after_startup_takes_server_down() {
    let mut health = Health::new(checked(), START);
    let changes = health.handle(Event::Check(Outcome::Failed), START);
    assert_eq!(changes, [Change::Counted, Change::Down(Cause::Check)]);
}

/// A session with HAProxy's runtime API: each command with its log line, status and admin bits.
#[test]
fn commands_change_state_and_log_as_in_haproxy() {
    let plain = Settings::default();
    let disabled = Settings { disabled: true, ..checked() };
    use AdminCommand::{Down, Drain, Maintain, Ready, Stopping, Up};
    for (settings, steps) in [
        (
            plain,
            &[
                (Drain, "enters drain state", "DRAIN", 8),
                (Ready, "is UP (leaving forced drain)", "no check", 0),
                (Down, "is DOWN, changed from CLI", "DOWN", 0),
                (Stopping, "is stopping, changed from CLI", "NOLB", 0),
                (Up, "is UP, changed from CLI", "no check", 0),
                (Maintain, "is going DOWN for maintenance", "MAINT", 1),
                (Drain, "is UP/DRAIN (leaving forced maintenance)", "DRAIN", 8),
            ][..],
        ),
        (
            checked(),
            &[
                (Drain, "enters drain state", "DRAIN 1/3", 8),
                (Maintain, "is going DOWN for maintenance", "MAINT", 1),
                (Ready, "is UP/READY (leaving forced maintenance)", "UP 1/3", 0),
                (Stopping, "is stopping, changed from CLI", "NOLB", 0),
                (Up, "is UP, changed from CLI", "UP", 0),
                (Down, "is DOWN, changed from CLI", "DOWN", 0),
                (Maintain, "was DOWN and now enters maintenance", "MAINT", 1),
            ],
        ),
        (disabled, &[(Ready, "is UP/READY (leaving forced maintenance)", "UP 1/3", 4)]),
    ] {
        let mut health = Health::new(settings, START);
        for &(command, line, status, admin) in steps {
            assert_eq!(lines(&mut health, Event::Command(command)), [line]);
            assert_eq!((health.status().as_str(), health.admin()), (status, admin), "{command:?}");
            assert_eq!(
                lines(&mut health, Event::Command(command)),
                [""; 0],
                "repeating a command changes nothing"
            );
        }
    }
}

#[test]
fn tracking_server_follows_tracked_server() {
    let mut leader = Health::new(checked(), START);
    let mut follower =
        Health::new(Settings { track: Some("b/checked".into()), ..Settings::default() }, START);
    leader.handle(Event::Check(Outcome::Passed), START);
    use AdminCommand::{Down, Drain, Maintain, Ready, Stopping, Up};
    for (command, line, status, admin) in [
        (Drain, "enters drain state via b/checked", "DRAIN", 16),
        (Maintain, "is going DOWN for maintenance via b/checked", "MAINT (via b/checked)", 2),
        (Ready, "is UP/READY (leaving maintenance)", "UP 1/3", 0),
        (Stopping, "is stopping via b/checked", "NOLB", 0),
        (Up, "is UP via b/checked", "UP", 0),
        (Down, "is DOWN via b/checked", "DOWN", 0),
        (Maintain, "was DOWN and now enters maintenance via b/checked", "MAINT (via b/checked)", 2),
        (Drain, "is UP/DRAIN (leaving maintenance)", "DRAIN 1/3", 16),
    ] {
        leader.handle(Event::Command(command), START);
        assert_eq!(lines(&mut follower, Event::Tracked(leader.view())), [line]);
        assert_eq!((follower.status().as_str(), follower.admin()), (status, admin), "{command:?}");
    }
    assert_eq!(
        lines(&mut follower, Event::Command(Down)),
        [""; 0],
        "the health of a tracking server cannot be forced"
    );
    // A changed count propagates to servers that track the follower.
    leader.handle(Event::Command(Ready), START);
    follower.handle(Event::Tracked(leader.view()), START);
    leader.handle(Event::Check(Outcome::Passed), START);
    assert_eq!(follower.handle(Event::Tracked(leader.view()), START), [Change::Counted]);
    assert_eq!(follower.handle(Event::Tracked(leader.view()), START), []);
}

#[test]
fn tracked_server_does_not_override_agent_down() {
    let agent = Some(Duration::from_secs(2));
    let settings = Settings { agent, track: Some("b/s".into()), ..Settings::default() };
    let mut follower = Health::new(settings, START);
    let reply = |up| Event::Agent(Report { up: Some(up), ..Report::default() });
    follower.handle(reply(false), START);
    follower.handle(Event::Tracked(Health::new(checked(), START).view()), START);
    assert_eq!(follower.usable(), Usable::No);
    follower.handle(reply(true), START);
    assert_eq!(follower.usable(), Usable::Yes);
}

#[test]
fn agent_state_survives_save_and_restore() {
    let settings = Settings { agent: Some(Duration::from_secs(2)), rise: 1, ..checked() };
    let reply = |line: &str| Event::Agent(Report::parse(line.as_bytes(), 1).unwrap());
    let mut old = Health::new(settings.clone(), START);
    old.handle(reply("down\n"), START);
    let (mut new, (check, agent)) = (Health::new(settings, START), old.check_bits());
    new.restore(old.state() as u8, old.admin(), old.check().number(), START);
    new.restore_sources(check.into(), agent.into(), old.own_bits(), START);
    new.handle(Event::Check(Outcome::Passed), START);
    assert_eq!(new.usable(), Usable::No);
    new.handle(reply("up\n"), START);
    assert_eq!(new.usable(), Usable::Yes);
}

#[test]
fn agent_changes_state_weight_and_maxconn() {
    let settings = Settings { agent: Some(Duration::from_secs(2)), ..Settings::default() };
    let mut health = Health::new(settings, START);
    let mut send_reply = |text: &str| {
        let report = Report::parse(text.as_bytes(), 10).expect("a line");
        let changes = health.handle(Event::Agent(report), START);
        let changes: Vec<_> = changes.iter().map(ToString::to_string).collect();
        (changes.join("|"), health.status())
    };
    for (text, changes, status) in [
        ("up\n", "", "no check"),
        ("75%\n", "has weight 7", "no check"),
        ("down#disk is full\n", "was checked|is DOWN", "DOWN (agent)"),
        (
            "up 100% maxconn:30\r\nrest",
            "has weight 10|has maxconn 30|was checked|is UP",
            "no check",
        ),
        ("drain\n", "enters drain state", "DRAIN (agent)"),
        ("ready,up\n", "is UP (leaving forced drain)", "no check"),
        ("maint\n", "is going DOWN for maintenance", "MAINT"),
        ("nonsense\n", "", "MAINT"),
    ] {
        assert_eq!(send_reply(text), (changes.to_owned(), status.to_owned()), "{text}");
    }
    for truncated in [&b""[..], b"maxconn:3", b"down\0"] {
        assert_eq!(Report::parse(truncated, 1), None, "{}", truncated.escape_ascii());
    }
    let report = Report::parse(b"down what?#it, is: so\n", 1).expect("a line");
    assert_eq!((report.reason.as_str(), report.unknown.as_deref()), ("it, is: so", Some("what?")));
}

#[test]
fn weights_are_read_as_haproxy_reads_them() {
    for (text, initial, weight) in
        [("50%", 1, 0), ("50%", 5, 2), ("300%", 100, 256), ("256", 1, 256), ("0", 9, 0)]
    {
        assert_eq!(parse_weight(text, initial), Ok(weight), "{text} of {initial}");
    }
    for text in ["257", "-1", "-5%", "", "x%"] {
        assert!(parse_weight(text, 1).is_err(), "{text}");
    }
}

#[test]
fn traffic_errors_trigger_on_error_action() {
    for (on_error, after_first, status) in [
        (OnError::FastInterval, "UP", "UP"),
        (OnError::FailCheck, "UP 2/3", "UP 1/3"),
        (OnError::SuddenDeath, "UP 1/3", "DOWN"),
        (OnError::MarkDown, "DOWN", "DOWN"),
    ] {
        let mut health = Health::new(Settings { error_limit: 3, on_error, ..checked() }, START);
        health.handle(Event::Check(Outcome::Passed), START);
        for succeeded in [false, false, true, false, false] {
            assert_eq!(
                health.handle(Event::Traffic(succeeded), START),
                [],
                "a successful response resets the count"
            );
        }
        assert!(health.handle(Event::Traffic(false), START).contains(&Change::CheckSoon));
        assert_eq!(health.status(), after_first, "{on_error:?}");
        for _ in 0..3 {
            health.handle(Event::Traffic(false), START);
        }
        assert_eq!(health.status(), status, "{on_error:?}");
    }
}

#[test]
fn a_slow_start_follows_recovery_but_not_the_start_of_the_process() {
    let mut health =
        Health::new(Settings { slow_start: Some(Duration::from_secs(20)), ..checked() }, START);
    assert_eq!(health.throttle(at(1)), 100);
    health.handle(Event::Check(Outcome::Failed), at(10));
    health.handle(Event::Check(Outcome::Passed), at(20));
    health.handle(Event::Check(Outcome::Passed), at(30));
    assert_eq!(
        (health.state(), health.throttle(at(30)), health.throttle(at(40))),
        (State::Starting, 1, 50)
    );
    health.handle(Event::Tick, at(49));
    assert_eq!(health.state(), State::Starting);
    health.handle(Event::Tick, at(50));
    assert_eq!((health.state(), health.throttle(at(50))), (State::Running, 100));
}

#[test]
fn checks_are_more_frequent_between_up_and_down() {
    let (fast, down) = (Some(Duration::from_millis(500)), Some(Duration::from_secs(10)));
    let mut health = Health::new(Settings { fast, down, ..checked() }, START);
    let mut after = |outcome| {
        health.handle(Event::Check(outcome), START);
        health.interval().as_millis()
    };
    use Outcome::{Failed, Passed};
    assert_eq!(
        [Passed, Failed, Failed, Failed, Passed, Passed].map(&mut after),
        [2000, 500, 500, 10_000, 500, 2000]
    );
}

#[test]
fn unresolved_name_puts_server_into_maintenance() {
    let mut health = Health::new(checked(), START);
    assert_eq!(
        lines(&mut health, Event::Resolved(false)),
        ["is going DOWN for maintenance (No IP for server)"]
    );
    assert_eq!(
        (health.status().as_str(), health.admin(), health.usable()),
        ("MAINT (resolution)", 32, Usable::No)
    );
    health.handle(Event::Check(Outcome::Passed), START);
    assert_eq!(health.status(), "MAINT (resolution)", "checks do not count");
    assert_eq!(lines(&mut health, Event::Resolved(true)), ["is UP/READY (resolves again)"]);
}

#[test]
fn restore_reproduces_saved_state() {
    let mut before = Health::new(checked(), START);
    for command in [
        AdminCommand::Down,
        AdminCommand::Drain,
        AdminCommand::Maintain,
        AdminCommand::Ready,
        AdminCommand::Drain,
        AdminCommand::Up,
    ] {
        before.handle(Event::Command(command), at(5));
        let mut after = Health::new(checked(), at(9));
        after.restore(
            before.state() as u8,
            before.admin(),
            before.check().number(),
            before.changed(),
        );
        assert_eq!(
            (after.status(), after.admin(), after.changed()),
            (before.status(), before.admin(), at(5))
        );
    }
}

#[test]
fn init_state_applies_when_saved_maintenance_is_not_restored() {
    for (initial, status) in [(Initial::Down, "DOWN 1/2"), (Initial::Up, "UP 1/3")] {
        let settings = Settings { initial, ..checked() };
        let disabled = Health::new(Settings { disabled: true, ..settings.clone() }, START);
        let mut unresolved = Health::new(settings.clone(), START);
        unresolved.handle(Event::Resolved(false), START);
        for before in [disabled, unresolved] {
            let mut after = Health::new(settings.clone(), START);
            after.restore(before.state() as u8, before.admin(), before.check().number(), START);
            assert_eq!(after.status(), status);
        }
    }
}

/// The health of a server with these settings after the events and a reload.
fn reloaded(settings: &Settings, events: &[Event]) -> Health {
    let mut old = Health::new(settings.clone(), START);
    for event in events {
        old.handle(event.clone(), START);
    }
    let mut new = Health::new(settings.clone(), START);
    new.inherit(&old);
    new
}

#[test]
fn reload_keeps_only_check_results() {
    let agent = Some(Duration::from_secs(2));
    let settings = Settings { agent, error_limit: 1, on_error: OnError::MarkDown, ..checked() };
    let (passed, failed) = (Event::Check(Outcome::Passed), Event::Check(Outcome::Failed));
    let reply = |line: &str| Event::Agent(Report::parse(line.as_bytes(), 1).unwrap());
    for (events, expected) in [
        (vec![], "UP 1/3"),
        (vec![passed.clone()], "UP"),
        (vec![passed.clone(), failed.clone()], "UP 2/3"),
        (vec![failed.clone()], "DOWN"),
        (vec![Event::Check(Outcome::Stopping)], "NOLB"),
        (vec![failed.clone(), Event::Command(AdminCommand::Up)], "DOWN"),
        (vec![passed.clone(), Event::Command(AdminCommand::Down), passed.clone()], "UP"),
        (vec![passed.clone(), Event::Command(AdminCommand::Drain)], "UP"),
        (vec![passed.clone(), Event::Traffic(false)], "UP"),
        (vec![passed, reply("down drain\n")], "UP"),
        // Results from before checks were suspended are out of date.
        (vec![failed.clone(), Event::Command(AdminCommand::Maintain)], "UP 1/3"),
        (vec![failed, Event::Command(AdminCommand::Check(false))], "UP 1/3"),
    ] {
        assert_eq!(reloaded(&settings, &events).status(), expected, "{events:?}");
    }
}

#[test]
fn only_first_check_after_reload_skips_rise() {
    let (passed, failed) = (Outcome::Passed, Outcome::Failed);
    for (outcomes, expected) in
        [(&[passed][..], State::Running), (&[failed, passed], State::Stopped)]
    {
        let slow_start = Some(Duration::from_secs(9));
        let settings = Settings { rise: 5, slow_start, ..checked() };
        let mut health = reloaded(&settings, &[Event::Check(failed)]);
        assert_eq!(health.status(), "DOWN");
        for outcome in outcomes {
            health.handle(Event::Check(*outcome), START);
        }
        assert_eq!(health.state(), expected);
    }
}

#[test]
fn fully_down_requires_all_checks_after_reload() {
    let settings = Settings { initial: Initial::FullyDown, ..checked() };
    let mut health = reloaded(&settings, &[Event::Check(Outcome::Failed)]);
    for expected in [State::Stopped, State::Running] {
        health.handle(Event::Check(Outcome::Passed), START);
        assert_eq!(health.state(), expected);
    }
}

#[test]
fn saved_down_state_is_dropped_when_its_source_is_removed() {
    let with_agent = Settings { agent: Some(Duration::from_secs(2)), ..Settings::default() };
    let tracking = Settings { track: Some("a/s".into()), ..Settings::default() };
    let mut other = Health::new(checked(), START);
    other.handle(Event::Check(Outcome::Failed), START);
    for (settings, event) in [
        (checked(), Event::Check(Outcome::Failed)),
        (with_agent, Event::Agent(Report { up: Some(false), ..Report::default() })),
        (tracking, Event::Tracked(other.view())),
    ] {
        let mut old = Health::new(settings, START);
        old.handle(event, START);
        assert_eq!(old.usable(), Usable::No);
        let (mut new, (check, agent)) = (Health::new(Settings::default(), START), old.check_bits());
        new.restore(old.state() as u8, old.admin(), old.check().number(), START);
        new.restore_sources(check.into(), agent.into(), old.own_bits(), START);
        assert_eq!((new.status().as_str(), new.usable()), ("no check", Usable::Yes));
    }
}

#[test]
fn dynamic_server_is_checked_only_after_enable() {
    let settings =
        Settings { disabled: true, added: true, agent: Some(Duration::ZERO), ..checked() };
    let mut health = Health::new(settings, START);
    health.handle(Event::Command(AdminCommand::Ready), START);
    assert_eq!((health.is_checked(), health.is_agent_enabled()), (false, false));
    health.handle(Event::Command(AdminCommand::Check(true)), START);
    health.handle(Event::Command(AdminCommand::Agent(true)), START);
    assert_eq!((health.is_checked(), health.is_agent_enabled()), (true, true));
}

#[test]
fn withdrawn_by_reports_the_source() {
    let passed = Event::Check(Outcome::Passed);
    for (event, expected) in [
        (passed.clone(), None),
        (Event::Command(AdminCommand::Down), None),
        (Event::Command(AdminCommand::Drain), Some("command")),
        (Event::Command(AdminCommand::Maintain), Some("command")),
        (Event::Check(Outcome::Stopping), Some("check")),
    ] {
        let mut health = reloaded(&checked(), std::slice::from_ref(&passed));
        health.handle(event.clone(), START);
        assert_eq!(health.withdrawn_by(), expected, "{event:?}");
    }
}
