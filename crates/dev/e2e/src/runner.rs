//! Selects and runs the tests of a program, each once and on a thread of its own.

use std::cell::{Cell, RefCell};
use std::panic::{self, AssertUnwindSafe};
use std::path::Path;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Once, PoisonError, RwLock, mpsc};
use std::time::{Duration, Instant};
use std::{env, fs, thread};

use lab::daemon::Logs;
use lab::heartbeat;
use lab::subject::Mode;
use libtest_mimic::{Arguments, Failed, Trial};

use crate::Outcome;

/// A test that takes longer is considered hung. Its processes are killed when the sandbox exits.
const TIMEOUT: Duration = Duration::from_secs(400);

const NEEDS_ROOT: &str = "this test needs real root, and CI is set";

/// Whether the first argument is the name of a group.
static HAS_GROUP: AtomicBool = AtomicBool::new(false);

thread_local! {
    /// When the test of this thread started.
    static START: Cell<Option<Instant>> = const { Cell::new(None) };
    /// Inside [`catch`]: the message of the last panic.
    static PANIC: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// The name and the `main` of a group of tests.
pub type Group = (&'static str, fn() -> ExitCode);

/// A test. It fails by returning an error or by panicking, and the logs of its daemons are added to the message.
pub struct Test {
    name: String,
    body: Box<dyn FnOnce() -> Outcome + Send>,
    has_standfast: bool,
    needs_root: bool,
    is_exclusive: bool,
}

impl Test {
    /// A test in which Standfast takes part.
    pub fn new(name: impl Into<String>, body: impl FnOnce() -> Outcome + Send + 'static) -> Self {
        let (name, body) = (name.into(), Box::new(body));
        Self { name, body, has_standfast: true, needs_root: false, is_exclusive: false }
    }

    /// Whether Standfast takes part. If not, the test runs only in a comparison ([`Mode`]).
    #[must_use]
    pub fn has_standfast(self, has_standfast: bool) -> Self {
        Self { has_standfast, ..self }
    }

    /// Whether it needs real root, for programs that change their user. See [`lacks_root`].
    #[must_use]
    pub fn needs_root(self, needs_root: bool) -> Self {
        Self { needs_root, ..self }
    }

    /// Makes the test run first and alone, because it loads the machine or has timers too short to share it.
    #[must_use]
    pub fn exclusive(self) -> Self {
        Self { is_exclusive: true, ..self }
    }

    fn into_trial(self) -> Trial {
        let is_ignored = self.needs_root && lab::rootless() && !is_ci();
        Trial::test(self.name.clone(), move || self.execute()).with_ignored_flag(is_ignored)
    }

    fn execute(self) -> Result<(), Failed> {
        static MACHINE: RwLock<()> = RwLock::new(());
        if self.needs_root && lab::rootless() && is_ci() {
            return Err(NEEDS_ROOT.into());
        }
        let _exclusive =
            self.is_exclusive.then(|| MACHINE.write().unwrap_or_else(PoisonError::into_inner));
        let _shared =
            (!self.is_exclusive).then(|| MACHINE.read().unwrap_or_else(PoisonError::into_inner));
        let start = Instant::now();
        let (sender, result) = mpsc::channel();
        let logs = Logs::default();
        let collector = logs.clone();
        thread::spawn(move || {
            collector.collect();
            START.set(Some(start));
            let outcome = catch(self.body).and_then(|it| it.map_err(|error| error.to_string()));
            let _ = sender.send(outcome);
        });
        let outcome = result.recv_timeout(TIMEOUT);
        outcome.unwrap_or_else(|_| Err(format!("no result within {TIMEOUT:?}"))).map_err(|text| {
            let (took, stall) = (start.elapsed(), heartbeat::stalled(start));
            let timing = format!("after {took:.1?}, in which the machine stalled for {stall:.1?}");
            logs.append_to(format!("{text}\n({timing})")).into()
        })
    }
}

/// Runs the group that the first argument names. A process runs only one, because groups differ in their sandbox and in
/// how many tests can share the machine.
pub fn run_group(groups: &[Group]) -> ExitCode {
    let wanted = env::args().nth(1).unwrap_or_default();
    let Some((_, main)) = groups.iter().find(|(name, _)| *name == wanted) else {
        let names: Vec<_> = groups.iter().map(|(name, _)| *name).collect();
        eprintln!("error: the first argument must be one of: {}", names.join(", "));
        return ExitCode::FAILURE;
    };
    HAS_GROUP.store(true, Relaxed);
    main()
}

/// The options and the filter of the command line.
#[must_use]
pub fn arguments() -> Arguments {
    // The parser ignores its first word, which is then the group.
    Arguments::from_iter(env::args().skip(HAS_GROUP.load(Relaxed).into()))
}

/// The `main` of a group or a test program: [`crate::enter`], then those of `tests` that this [`Mode`] includes,
/// `threads` at a time and in their order. List the longest first.
pub fn run(threads: usize, tests: impl FnOnce() -> Outcome<Vec<Test>>) -> ExitCode {
    let mut tests = match crate::enter().and_then(|()| tests()) {
        Ok(tests) => tests,
        Err(error) => {
            eprintln!("error: {error}");
            return ExitCode::FAILURE;
        }
    };
    let mode = Mode::current();
    tests.retain(|test| mode.includes(test.has_standfast));
    tests.sort_by_key(|test| !test.is_exclusive);
    let mut arguments = arguments();
    arguments.test_threads.get_or_insert(threads);
    libtest_mimic::run(&arguments, tests.into_iter().map(Test::into_trial).collect()).exit_code()
}

/// Runs `work`. Panics of other threads are printed as usual.
///
/// # Errors
///
/// The location and the message, if `work` panics.
pub fn catch<T>(work: impl FnOnce() -> T) -> Result<T, String> {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let print = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            if PANIC.with_borrow(Option::is_none) {
                return print(info);
            }
            let location = info.location().map(ToString::to_string).unwrap_or_default();
            let message = info.payload_as_str().unwrap_or("panicked");
            PANIC.set(Some(format!("{location}: {message}")));
        }));
    });
    let outer = PANIC.replace(Some(String::new()));
    let result = panic::catch_unwind(AssertUnwindSafe(work));
    let message = PANIC.replace(outer);
    result.map_err(|_| message.unwrap_or_default())
}

/// If the test is panicking, adds the end of a log file to its message. Call it in the `drop` of a process that is
/// not a [`lab::daemon::Daemon`].
pub fn attach_log(path: &Path) {
    if !thread::panicking() {
        return;
    }
    let log = fs::read(path).unwrap_or_default();
    let end = String::from_utf8_lossy(&log[log.len().saturating_sub(4000)..]);
    PANIC.set(PANIC.take().map(|message| format!("{message}\n{}:\n{end}", path.display())));
}

/// For how long the machine has stalled since the test of this thread started. Add it to the tolerance of
/// every assertion about a duration.
///
/// # Panics
///
/// On a thread that is not a test's own.
#[must_use]
pub fn stalled() -> Duration {
    heartbeat::stalled(START.get().expect("called on the thread of a test"))
}

/// Whether a step that needs real root has to be skipped.
///
/// # Panics
///
/// If it has to be skipped and `$CI` is set.
#[must_use]
#[track_caller]
pub fn lacks_root() -> bool {
    assert!(!(lab::rootless() && is_ci()), "{NEEDS_ROOT}");
    lab::rootless()
}

fn is_ci() -> bool {
    env::var_os("CI").is_some_and(|value| !value.is_empty())
}
