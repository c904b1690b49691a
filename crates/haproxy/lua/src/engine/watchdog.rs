//! Limits a script's running time: it yields to other scripts periodically, and an endless script is terminated.

use std::sync::atomic::{AtomicBool, AtomicI32, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use mlua::{HookTriggers, Lua, VmState};

use super::CLASS;

/// The time limit for an operation that blocks other scripts. It applies to scripts without a limit of their own.
const MAX_BLOCKING_TIME: Duration = Duration::from_secs(4);
/// This many instructions of our classes count as one of a script. In HAProxy they are C and do not count at all. Here
/// a loop must yield even if the hook always fires inside a class.
const WEIGHT: u32 = 16;

/// The time limit and yield state of the script that is running in an interpreter.
#[derive(Debug, Default)]
pub(super) struct Watchdog {
    until: Mutex<Option<Instant>>,
    expired: AtomicBool,
    /// Its time ran out in the built-in JSON code.
    in_json: AtomicBool,
    /// The hook may force the script to yield.
    may_yield: AtomicBool,
    /// The hook calls in this turn, weighted by [`WEIGHT`]. The instruction count continues across a wait, so the first
    /// call may come immediately.
    hook_calls: AtomicU32,
    /// The nesting depth of the script's own coroutines. A yield inside one would return to the script, not to the
    /// proxy.
    nested: AtomicI32,
}

impl Watchdog {
    /// Installs the hook, which runs after `every` instructions.
    pub(super) fn install_hook(self: &Arc<Self>, lua: &Lua, every: u32) -> mlua::Result<()> {
        let watchdog = Arc::clone(self);
        let triggers = HookTriggers::new().every_nth_instruction(every.max(1));
        lua.set_global_hook(triggers, move |_, frame| {
            let until = *watchdog.until.lock().unwrap_or_else(PoisonError::into_inner);
            if until.is_some_and(|until| Instant::now() >= until) {
                watchdog.expired.store(true, Ordering::Relaxed);
                return Err(mlua::Error::runtime("execution timeout"));
            }
            let is_ours = frame.source().short_src.is_some_and(|it| it.starts_with(CLASS));
            let weight = if is_ours { 1 } else { WEIGHT };
            let yields = watchdog.hook_calls.fetch_add(weight, Ordering::Relaxed)
                >= 2 * WEIGHT - weight
                && watchdog.may_yield.load(Ordering::Relaxed)
                && watchdog.nested.load(Ordering::Relaxed) == 0;
            Ok(if yields { VmState::Yield } else { VmState::Continue })
        })
    }

    /// Called when a script acquires the interpreter.
    pub(super) fn begin_turn(&self) {
        self.hook_calls.store(0, Ordering::Relaxed);
    }

    /// Called when a script starts or resumes.
    pub(super) fn begin(&self, until: Option<Instant>, may_yield: bool, nested: i32) {
        *self.until.lock().unwrap_or_else(PoisonError::into_inner) = until;
        self.expired.store(false, Ordering::Relaxed);
        self.in_json.store(false, Ordering::Relaxed);
        self.may_yield.store(may_yield, Ordering::Relaxed);
        self.nested.store(nested, Ordering::Relaxed);
    }

    /// Returns a deadline check, for native code that the hook cannot interrupt to call periodically.
    pub(super) fn deadline_check(self: &Arc<Self>) -> impl FnMut() -> Result<(), String> + use<> {
        let watchdog = Arc::clone(self);
        let own = *watchdog.until.lock().unwrap_or_else(PoisonError::into_inner);
        let until = own.unwrap_or_else(|| Instant::now() + MAX_BLOCKING_TIME);
        move || match Instant::now() < until {
            true => Ok(()),
            false if own.is_none() => Err("this pattern takes too long".to_owned()),
            false => {
                watchdog.expired.store(true, Ordering::Relaxed);
                Err("execution timeout".to_owned())
            }
        }
    }

    pub(super) fn is_expired(&self) -> bool {
        self.expired.load(Ordering::Relaxed)
    }

    /// Records that the time ran out in the built-in JSON code.
    pub(super) fn blame_json(&self) {
        self.in_json.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_json_to_blame(&self) -> bool {
        self.in_json.load(Ordering::Relaxed)
    }

    /// Records that the script enters (1) or leaves (-1) one of its own coroutines.
    pub(super) fn nest(&self, by: i32) {
        self.nested.fetch_add(by, Ordering::Relaxed);
    }

    pub(super) fn nested(&self) -> i32 {
        self.nested.load(Ordering::Relaxed)
    }
}
