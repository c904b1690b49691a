//! Property test in virtual time: after any sequence of commands, the queue holds exactly the
//! waiting checks, and stopped checks report nothing. Probes go to a closed local port.

use std::collections::BTreeSet;
use std::time::Duration;

use keepalived_conf::model::checker::Timing;
use probe::Target;
use proptest::prelude::*;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::task::LocalSet;
use tokio::time::sleep;

use super::*;

#[derive(Clone, Copy, Debug)]
enum Step {
    Start { id: u64, file: bool, retry: u32, resumed: Option<bool> },
    Stop(u64),
    Suspend(u64),
    Resume(u64),
    Value(i64),
    Wait(u64),
}

fn any_step() -> impl Strategy<Value = Step> {
    let id = || 0..5_u64;
    prop_oneof![
        3 => (id(), any::<bool>(), 0..3_u32, any::<Option<bool>>())
            .prop_map(|(id, file, retry, resumed)| Step::Start { id, file, retry, resumed }),
        1 => id().prop_map(Step::Stop),
        2 => id().prop_map(Step::Suspend),
        2 => id().prop_map(Step::Resume),
        1 => (-2..3_i64).prop_map(Step::Value),
        5 => (0..3_000_u64).prop_map(Step::Wait),
    ]
}

fn spec(id: u64, file: bool, retry: u32, resumed: Option<bool>) -> CheckSpec {
    let kind = if file {
        CheckerKind::File(Box::new(File { file: "f".into(), weight: 0, reverse: false }))
    } else {
        CheckerKind::Tcp(Target::new("127.0.0.1:1".parse().expect("an address")))
    };
    let schedule = Timing {
        delay_loop: Duration::from_secs(1),
        retry,
        delay_before_retry: Duration::from_millis(300),
        warmup: Duration::from_millis(700),
        alpha: false,
        steps: 1,
        retry_when_down: false,
        from_start: false,
        fast_recovery: false,
    };
    let start = resumed.map_or(Start::Fresh, |up| Start::Resumed { up });
    let check = Rc::new(Checker { kind, schedule, log_all_failures: false, block: 0 });
    CheckSpec { id: CheckId(id), check, start }
}

impl Inner {
    fn check_invariants(&self) {
        let queued: BTreeSet<(Instant, CheckId)> = self
            .checks
            .iter()
            .filter(|(_, running)| !running.check.kind.is_reported())
            .filter_map(|(id, running)| Some((running.poll_timeout()?, *id)))
            .collect();
        assert_eq!(self.due, queued, "the queue holds all pending probes and timeouts");
        for (id, running) in &self.checks {
            let is_probing = running.probe.is_some();
            let may_probe =
                running.schedule.poll_timeout().is_none() && !running.schedule.is_suspended();
            assert!(!is_probing || may_probe, "{id:?} is probing while it waits or is suspended");
        }
    }
}

/// Checks the received events against the known state of each check, which is `None` before its first result.
fn check_events(events: &mut UnboundedReceiver<Event>, known: &mut HashMap<CheckId, Option<bool>>) {
    while let Ok(event) = events.try_recv() {
        let known = known.get_mut(&event.id).expect("a stopped check sends no events");
        match event.change {
            Change::Up(_) => assert_ne!(known.replace(true), Some(true), "{event:?}"),
            Change::Down { .. } => assert_ne!(known.replace(false), Some(false), "{event:?}"),
            Change::Attempt { number, of, .. } => {
                assert_eq!(*known, Some(true));
                assert!((1..=of).contains(&number));
            }
            Change::Weight(_) => assert_eq!(*known, Some(true)),
            Change::LocalFailure(failure) => panic!("unexpected local failure: {failure}"),
        }
    }
}

async fn run_steps(steps: Vec<Step>) {
    let (sender, mut events) = unbounded_channel();
    let checkers = Checkers::new(sender, Environment { seed: Some(5) });
    let mut known: HashMap<CheckId, Option<bool>> = HashMap::new();
    let mut run_counts = HashMap::new();
    for step in steps {
        match step {
            Step::Start { id, file, retry, resumed } => {
                check_events(&mut events, &mut known);
                checkers.start(spec(id, file, retry, resumed));
                known.insert(CheckId(id), resumed);
                run_counts.remove(&CheckId(id));
            }
            Step::Stop(id) => {
                check_events(&mut events, &mut known);
                checkers.stop(CheckId(id));
                known.remove(&CheckId(id));
            }
            Step::Suspend(id) => checkers.suspend(CheckId(id)),
            Step::Resume(id) => checkers.resume(CheckId(id)),
            Step::Value(value) => checkers.file_value("f", value),
            Step::Wait(millis) => sleep(Duration::from_millis(millis)).await,
        }
        checkers.inner.borrow().check_invariants();
        check_events(&mut events, &mut known);
        for (id, known) in &known {
            let status = checkers.status(*id).expect("it was started");
            let wanted = match known {
                None => State::Unknown,
                Some(true) => State::Up,
                Some(false) => State::Down,
            };
            assert_eq!(status.state, wanted);
            // A suspended check runs no probes. File checks are exempt, because their values are pushed.
            let inner = checkers.inner.borrow();
            let waits = status.suspended && !inner.checks[id].check.kind.is_reported();
            let before = run_counts.insert(*id, (waits, status.runs));
            if let (Some((true, runs)), true) = (before, waits) {
                assert_eq!(status.runs, runs);
            }
        }
        assert_eq!(checkers.inner.borrow().checks.len(), known.len());
    }
    // Each queued check runs within its longest delay.
    let waiting: Vec<CheckId> = checkers.inner.borrow().due.iter().map(|(_, id)| *id).collect();
    let runs = |id| checkers.status(id).map_or(0, |status| status.runs);
    let before: Vec<u64> = waiting.iter().map(|id| runs(*id)).collect();
    sleep(Duration::from_millis(1_100)).await;
    for (id, before) in waiting.into_iter().zip(before) {
        assert!(runs(id) > before, "{id:?} did not run");
    }
}

proptest! {
    #[test]
    fn queue_and_events_stay_consistent_after_any_commands(steps in prop::collection::vec(any_step(), 1..60)) {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .start_paused(true)
            .build()
            .expect("a runtime");
        LocalSet::new().block_on(&runtime, run_steps(steps));
    }
}
