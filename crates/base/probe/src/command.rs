//! Runs a script and evaluates its exit status.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use sys::process::Child;
use sys::readiness::Readiness;
use sys::script::{
    self, Cancelled, GroupSignal, KILL_CHECK_AFTER, NotStarted, OnParentExit, Outcome,
    ScriptCommand, StartFailure, is_shortage,
};
use tokio::sync::Notify;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::task::spawn_local;
use tokio::time::{Instant, timeout, timeout_at};

use crate::deadline::Deadline;
use crate::outcome::{Cause, Failure, Seconds, Success, Weight};

/// Why a script counts as failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ScriptFailure {
    #[error("exit status {status}, expected 0{}", if *.dynamic { " or 2-255" } else { "" })]
    Exited {
        /// 1..=255.
        status: i32,
        /// Whether other exit statuses could have been weights.
        dynamic: bool,
    },
    /// It was terminated by a signal that we did not send.
    #[error("killed by signal {0}")]
    Signalled(i32),
    /// It timed out and was terminated.
    #[error("timed out after {}", Seconds(*.within))]
    TimedOut { within: Duration },
    /// This many processes of earlier runs ignore SIGKILL. The next run waits for the backoff to
    /// end.
    #[error("not started: it hangs, and {count} of its processes cannot be killed")]
    Unkillable { count: u32 },
    /// It could not be started: the system's error and a hint.
    #[error("not started: {0}")]
    NotStarted(String),
    /// It could not be started for now: no descriptors, processes or memory left, or its file is being written.
    #[error("not started: {0}")]
    TemporarilyNotStarted(String),
}

impl From<ScriptFailure> for Cause {
    fn from(failure: ScriptFailure) -> Self {
        match failure {
            ScriptFailure::TemporarilyNotStarted(_) => Self::local(&failure, false),
            ScriptFailure::NotStarted(_) => Self::local(&failure, true),
            _ => Self::bad_response(&failure),
        }
    }
}

/// Whether an obstacle is temporary. A file that is open for writing but no longer changes may stay open forever.
fn is_transient(obstacle: StartFailure, script: &ScriptCommand) -> bool {
    const STALLED: Duration = Duration::from_secs(10);
    let age = || std::fs::metadata(&script.program).ok()?.modified().ok()?.elapsed().ok();
    obstacle == StartFailure::Shortage
        || obstacle == StartFailure::BeingWritten && age().is_some_and(|age| age < STALLED)
}

/// Runs the script until it exits or times out. `dynamic`: exit statuses 2..=255 are weights 0..=253.
/// `owner` identifies the check: its processes that cannot be killed delay its next run.
///
/// # Errors
/// It failed, timed out, or could not be started.
pub async fn run(
    script: &ScriptCommand,
    timeout: Duration,
    dynamic: bool,
    owner: u64,
    reaper: &ChildReaper,
) -> Result<Success, Failure> {
    let started = Instant::now();
    let fail = |failure: ScriptFailure| Err(Failure::local(failure, started.elapsed()));
    // The duration of these is meaningless.
    let end = |failure: ScriptFailure| Err(Failure::local(failure, Duration::ZERO));
    if let Some(count) = reaper.running.unkillable(owner, started) {
        return end(ScriptFailure::Unkillable { count });
    }
    let script = match reaper.start(script, owner, Kind::MiscCheck) {
        Ok(script) => script,
        Err(not_started) if is_transient(not_started.kind, script) => {
            return end(ScriptFailure::TemporarilyNotStarted(not_started.reason));
        }
        Err(not_started) => return fail(ScriptFailure::NotStarted(not_started.reason)),
    };
    // On timeout the script is dropped, and the reaper terminates it in the background.
    match script.outcome(Deadline::since(started, timeout)).await {
        Outcome::Exited(status) => match interpret_status(status, dynamic) {
            Some(weight) => Ok(Success {
                weight,
                ..Success::new(format!("exit status {status}"), started.elapsed())
            }),
            None => fail(ScriptFailure::Exited { status, dynamic }),
        },
        Outcome::Signalled(signal) => fail(ScriptFailure::Signalled(signal)),
        Outcome::TimedOut => end(ScriptFailure::TimedOut { within: timeout }),
        Outcome::NotStarted(reason) => fail(ScriptFailure::NotStarted(reason)),
    }
}

/// Runs a command like [`run`], and returns how it ended without interpreting it. Only its timeout ends the
/// command. Drop the future only at shutdown: the command then keeps running, and is not reaped here.
///
/// # Errors
/// There are no descriptors, processes or memory for it, which is not the fault of the command.
pub async fn outcome(
    command: &ScriptCommand,
    within: Duration,
    owner: u64,
    reaper: &ChildReaper,
) -> Result<Outcome, NotStarted> {
    let started = Instant::now();
    if let Some(count) = reaper.running.unkillable(owner, started) {
        return Ok(Outcome::NotStarted(ScriptFailure::Unkillable { count }.to_string()));
    }
    match reaper.start(command, owner, Kind::ExternalCheck) {
        Ok(script) => Ok(script.outcome(Deadline::since(started, within)).await),
        Err(not_started) if not_started.kind == StartFailure::Shortage => Err(not_started),
        Err(not_started) => Ok(Outcome::NotStarted(not_started.reason)),
    }
}

/// Interprets an exit status: `None` for failure, otherwise the weight, if any.
fn interpret_status(status: i32, dynamic: bool) -> Option<Option<Weight>> {
    match (status, dynamic) {
        (0, _) => Some(None),
        (2..=255, true) => Some(Some(Weight::Set(status.unsigned_abs() - 2))),
        _ => None,
    }
}

/// Starts scripts and cleans up after abandoned ones: a script whose probe is dropped gets SIGTERM,
/// SIGKILL 2 s later, and is reaped.
#[derive(Debug)]
pub struct ChildReaper {
    orphans: UnboundedSender<Process>,
    running: Rc<RunningScripts>,
}

/// Keepalived and HAProxy terminate their scripts differently, and scripts with locks rely on that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// Keepalived terminates it at a reload or stop.
    MiscCheck,
    /// HAProxy leaves it running at a reload or stop.
    ExternalCheck,
}

/// Counts running scripts.
#[derive(Debug, Default)]
struct RunningScripts {
    /// Excludes those that cannot be killed.
    count: Cell<usize>,
    on_exit: Notify,
    unkillable: RefCell<HashMap<u64, Unkillable>>,
    cancelled: RefCell<Cancelled<u64>>,
    on_cancelled_exit: Notify,
}

/// Processes of one owner that SIGKILL does not end, for example because a file system hangs.
#[derive(Clone, Copy, Debug)]
struct Unkillable {
    count: u32,
    /// When the last one was found.
    since: Instant,
}

/// The time after SIGKILL at which a process counts as unkillable.
const KILL_TIMEOUT: Duration = Duration::from_secs(2);

impl RunningScripts {
    fn decrement(&self) {
        self.count.set(self.count.get().saturating_sub(1));
        self.on_exit.notify_one();
    }

    /// The number of unkillable processes of an owner, if it must not start another one yet. Each
    /// of them doubles the backoff: about twenty can accumulate in a month, and recovery is still
    /// noticed.
    fn unkillable(&self, owner: u64, now: Instant) -> Option<u32> {
        let Unkillable { count, since } = *self.unkillable.borrow().get(&owner)?;
        let pause = Duration::from_secs(1 << count.min(u32::BITS));
        (now.saturating_duration_since(since) < pause).then_some(count)
    }

    fn add_unkillable(&self, owner: u64, since: Instant) {
        let mut all = self.unkillable.borrow_mut();
        let count = all.get(&owner).map_or(0, |known| known.count) + 1;
        all.insert(owner, Unkillable { count, since });
    }

    /// Records that an unkillable process has exited.
    fn remove_unkillable(&self, owner: u64) {
        let mut all = self.unkillable.borrow_mut();
        match all.get_mut(&owner) {
            Some(known) if known.count > 1 => known.count -= 1,
            _ => {
                all.remove(&owner);
            }
        }
    }
}

impl ChildReaper {
    /// Must be called inside a `LocalRuntime` or `LocalSet`. The reaper runs until it is dropped
    /// and all its scripts have ended.
    pub fn spawn() -> Self {
        let (orphans, mut incoming) = unbounded_channel::<Process>();
        spawn_local(async move {
            while let Some(process) = incoming.recv().await {
                spawn_local(process.end());
            }
        });
        Self { orphans, running: Rc::default() }
    }

    /// Waits for the cancelled runs that may hold the lock of a check's next run. `is_new`: it has not run yet.
    pub async fn await_cancelled(&self, owner: u64, program: &Path, is_new: bool) {
        let awaited = || self.running.cancelled.borrow().awaited_until(&owner, program, is_new);
        while let Some(until) = awaited() {
            let on_exit = self.running.on_cancelled_exit.notified();
            if timeout_at(Instant::from_std(until), on_exit).await.is_err() {
                break;
            }
        }
    }

    /// Waits until no script is running.
    pub async fn all_ended(&self) {
        while self.running.count.get() > 0 {
            self.running.on_exit.notified().await;
        }
    }

    fn start(&self, command: &ScriptCommand, owner: u64, kind: Kind) -> Result<Script, NotStarted> {
        let child = command.start(match kind {
            Kind::MiscCheck => OnParentExit::Terminate,
            Kind::ExternalCheck => OnParentExit::Continue,
        })?;
        match Readiness::new(&child) {
            Ok(end) => {
                self.running.count.set(self.running.count.get() + 1);
                let running = self.running.clone();
                let process = Process {
                    child: Some(child),
                    program: command.program.clone(),
                    end,
                    owner,
                    kind,
                    timed_out: false,
                    unkillable: false,
                    running,
                };
                Ok(Script { process: Some(process), orphans: self.orphans.clone() })
            }
            Err(error) => {
                script::signal_group(&child, GroupSignal::Kill);
                script::reap(child);
                Err(NotStarted {
                    reason: format!("{}: cannot wait for it: {error}", command.program.display()),
                    kind: if is_shortage(&error) {
                        StartFailure::Shortage
                    } else {
                        StartFailure::Other
                    },
                })
            }
        }
    }
}

/// A running script. If it is dropped before it is reaped (at shutdown), it is killed, and its next
/// parent reaps it.
#[derive(Debug)]
struct Process {
    /// `None`: reaped, or left running at shutdown.
    child: Option<Child>,
    program: PathBuf,
    end: Readiness,
    owner: u64,
    kind: Kind,
    timed_out: bool,
    unkillable: bool,
    running: Rc<RunningScripts>,
}

impl Process {
    async fn ended(&self) {
        // This fails only if the runtime is shutting down.
        let _ = self.end.readable().await;
    }

    fn signal(&self, signal: GroupSignal) {
        if let Some(child) = &self.child {
            script::signal_group(child, signal);
        }
    }

    /// Takes the exit status of a script that has ended; `None` if it was taken before.
    fn reap(mut self) -> Option<Outcome> {
        self.child.take().map(script::reap)
    }

    /// Waits for the process group. A wrapper exits at once on SIGTERM, while the script that it has called may still
    /// have a lock to remove. After the timeout of a `MISC_CHECK` only the wrapper is awaited, as in Keepalived.
    async fn cleaned_up(&self) {
        self.ended().await;
        while (self.kind == Kind::ExternalCheck || !self.timed_out)
            && let Some(member) = self.child.as_ref().and_then(Child::watch_group_member)
            && let Ok(end) = Readiness::new(member)
        {
            if end.readable().await.is_err() {
                break;
            }
        }
    }

    /// Terminates the process group, which has already received SIGTERM. A second SIGTERM would interrupt their
    /// cleanup.
    async fn end(mut self) {
        let _ = timeout(KILL_CHECK_AFTER, self.cleaned_up()).await;
        // Kill what ignored SIGTERM. The script is not reaped yet, so its process group id cannot
        // have been reused.
        self.signal(GroupSignal::Kill);
        let hangs = timeout(KILL_TIMEOUT, self.ended()).await.is_err();
        if !self.timed_out {
            self.running.cancelled.borrow_mut().ended(self.owner);
            self.running.on_cancelled_exit.notify_waiters();
        }
        if hangs {
            // Do not wait for it at shutdown either.
            self.unkillable = true;
            self.running.add_unkillable(self.owner, Instant::now());
            self.running.decrement();
            self.ended().await;
        }
        self.reap();
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.signal(GroupSignal::Kill);
        if self.unkillable {
            self.running.remove_unkillable(self.owner);
        } else {
            self.running.decrement();
        }
    }
}

/// A script with a waiting caller. If it is dropped early, the reaper takes it over; but see [`outcome`].
struct Script {
    process: Option<Process>,
    orphans: UnboundedSender<Process>,
}

impl Script {
    /// Waits for its exit status.
    async fn outcome(mut self, mut deadline: Deadline) -> Outcome {
        if let Some(process) = &mut self.process {
            let ended = deadline.wait(process.ended()).await;
            if ended.is_none() {
                process.timed_out = true;
                return Outcome::TimedOut;
            }
        }
        // Only this function takes it.
        self.process.take().and_then(Process::reap).unwrap_or(Outcome::TimedOut)
    }
}

impl Drop for Script {
    fn drop(&mut self) {
        let Some(mut process) = self.process.take() else { return };
        if process.kind == Kind::ExternalCheck && !process.timed_out {
            process.child = None;
        } else {
            process.signal(GroupSignal::Terminate);
            if !process.timed_out {
                let (owner, now) = (process.owner, Instant::now().into_std());
                let mut cancelled = process.running.cancelled.borrow_mut();
                cancelled.add(owner, owner, process.program.clone(), now);
            }
            // At shutdown the process is dropped here or in the channel.
            let _ = self.orphans.send(process);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_statuses_are_interpreted_like_keepalived() {
        assert_eq!(interpret_status(0, false), Some(None));
        assert_eq!(interpret_status(0, true), Some(None));
        for (status, dynamic) in [(1, false), (1, true), (2, false), (255, false), (-1, true)] {
            assert_eq!(interpret_status(status, dynamic), None, "{status} {dynamic}");
        }
        assert_eq!(interpret_status(2, true), Some(Some(Weight::Set(0))));
        assert_eq!(interpret_status(255, true), Some(Some(Weight::Set(253))));
    }

    const ID: u64 = 3;

    /// Simulates a probe every 10 s for a month, whose script always hangs.
    #[tokio::test(start_paused = true)]
    async fn scripts_that_cannot_be_killed_do_not_pile_up() {
        let (running, started) = (RunningScripts::default(), Instant::now());
        let mut runs = 0;
        for probe in 0..30 * 24 * 360 {
            let now = started + Duration::from_secs(10) * probe;
            if running.unkillable(ID, now).is_none() {
                runs += 1;
                running.add_unkillable(ID, now);
            }
        }
        assert!((15..25).contains(&runs), "{runs}");
        // Other checks are not affected, and the backoff ends when all processes have exited.
        let now = started + Duration::from_secs(30 * 24 * 3600);
        assert_eq!(running.unkillable(4, now), None);
        assert_eq!(running.unkillable(ID, now), Some(runs));
        (0..runs).for_each(|_| running.remove_unkillable(ID));
        assert_eq!(running.unkillable(ID, now), None);
    }

    /// A script that leaves its process group, and so escapes our signals like a process that hangs in the kernel.
    const ESCAPING_SCRIPT: &str = "$| = 1; my $other = fork() // die; if (!$other) { sleep 60; exit } \
                            setpgrp($other, $other); setpgrp(0, $other) or die $!; \
                            open(my $file, '>', $ARGV[0]); print $file \"$other\\n\"; close $file; sleep 60";

    #[tokio::test(start_paused = true)]
    async fn real_time_a_script_that_cannot_be_killed_is_noticed() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("group");
        let command = ScriptCommand::new("/usr/bin/perl").with_args([
            "-e".to_owned(),
            ESCAPING_SCRIPT.to_owned(),
            file.display().to_string(),
        ]);
        let test = async {
            let reaper = ChildReaper::spawn();
            let script = reaper.start(&command, ID, Kind::MiscCheck).unwrap();
            let group = wait_for(async || {
                let text = std::fs::read_to_string(&file).unwrap_or_default();
                text.strip_suffix('\n').and_then(|group| group.parse().ok())
            });
            let group = nix::unistd::Pid::from_raw(group.await);
            // Cancel the script.
            drop(script);
            reaper.all_ended().await;
            let failure =
                run(&command, Duration::from_secs(5), false, ID, &reaper).await.unwrap_err();
            let expected = ScriptFailure::Unkillable { count: 1 };
            assert_eq!((failure.cause.is_local(), &failure.cause), (false, &expected.into()));
            assert_eq!(
                failure.to_string(),
                failure.cause.to_string(),
                "the message has no duration"
            );
            nix::sys::signal::killpg(group, nix::sys::signal::Signal::SIGKILL).unwrap();
            wait_for(async || reaper.running.unkillable.borrow().is_empty().then_some(())).await;
        };
        tokio::task::LocalSet::new().run_until(test).await;
    }

    /// The failure must become permanent: a transient one leaves the server up, even if it is dead.
    #[tokio::test]
    async fn real_time_script_open_for_writing_is_a_transient_failure_at_first() {
        use std::os::unix::fs::OpenOptionsExt as _;
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("check");
        let mut options = std::fs::File::options();
        let file = options.create_new(true).write(true).mode(0o755).open(&path).unwrap();
        let test = async {
            let (script, reaper) = (ScriptCommand::new(&path), ChildReaper::spawn());
            for (age, expected) in [(1, false), (60, true)] {
                file.set_modified(std::time::SystemTime::now() - Duration::from_secs(age)).unwrap();
                let failure = run(&script, Duration::from_secs(60), false, ID, &reaper).await;
                let cause = failure.unwrap_err().cause;
                assert!(
                    matches!(cause, Cause::Local { permanent, .. } if permanent == expected),
                    "{cause:?}"
                );
            }
        };
        tokio::task::LocalSet::new().run_until(test).await;
    }

    /// A script behind a wrapper that takes a moment to remove its lock after SIGTERM.
    fn wrapped(lock: &Path) -> ScriptCommand {
        let inner =
            r#"trap 'sleep 0.1; rm "$0"' TERM; sh -c ': > "$0"; exec sleep 60' "$0" & wait"#;
        let args = ["-c", r#"sh -c "$0" "$1" || exit 1"#, inner, lock.to_str().unwrap()];
        ScriptCommand::new("/bin/sh").with_args(args.map(str::to_owned))
    }

    /// A stale lock would make every later run fail.
    #[tokio::test]
    async fn real_time_a_cancelled_script_behind_a_wrapper_may_clean_up() {
        let directory = tempfile::tempdir().unwrap();
        let lock = directory.path().join("lock");
        let command = wrapped(&lock);
        let test = async {
            let reaper = ChildReaper::spawn();
            let script = reaper.start(&command, ID, Kind::MiscCheck).unwrap();
            wait_for(async || lock.exists().then_some(())).await;
            drop(script);
            reaper.all_ended().await;
            assert!(!lock.exists());
        };
        tokio::task::LocalSet::new().run_until(test).await;
    }

    #[tokio::test]
    async fn real_time_next_run_waits_for_lock_of_cancelled_run() {
        let directory = tempfile::tempdir().unwrap();
        let lock = directory.path().join("lock");
        let args = ["-c", r#"! [ -e "$0" ]"#, lock.to_str().unwrap()];
        let next = ScriptCommand::new("/bin/sh").with_args(args.map(str::to_owned));
        let test = async {
            let reaper = ChildReaper::spawn();
            let script = reaper.start(&wrapped(&lock), ID, Kind::MiscCheck).unwrap();
            wait_for(async || lock.exists().then_some(())).await;
            drop(script);
            reaper.await_cancelled(ID + 1, &next.program, true).await;
            run(&next, Duration::from_secs(60), false, ID + 1, &reaper).await.unwrap();
        };
        tokio::task::LocalSet::new().run_until(test).await;
    }

    #[tokio::test]
    async fn real_time_an_external_check_behind_a_wrapper_may_clean_up_after_its_timeout() {
        let directory = tempfile::tempdir().unwrap();
        let lock = directory.path().join("lock");
        let test = async {
            let reaper = ChildReaper::spawn();
            let script = reaper.start(&wrapped(&lock), ID, Kind::ExternalCheck).unwrap();
            wait_for(async || lock.exists().then_some(())).await;
            let ended = script.outcome(Deadline::new(Duration::ZERO)).await;
            assert!(matches!(ended, Outcome::TimedOut));
            reaper.all_ended().await;
            assert!(!lock.exists());
        };
        tokio::task::LocalSet::new().run_until(test).await;
    }

    /// Polls in real time, because tokio's clock may be paused.
    async fn wait_for<T>(mut ready: impl AsyncFnMut() -> Option<T>) -> T {
        for _ in 0..20_000 {
            if let Some(value) = ready().await {
                return value;
            }
            std::thread::sleep(Duration::from_millis(1));
            tokio::task::yield_now().await;
        }
        panic!("timed out waiting for the condition");
    }
}
