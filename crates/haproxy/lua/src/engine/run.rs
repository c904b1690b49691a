//! A running function and its coroutine.

use std::sync::Arc;
use std::time::{Duration, Instant};

use mlua::{MultiValue, Thread, ThreadStatus, Value};

use super::bridge::{Frame, WAIT};
use super::{State, StoredValue, Turn, kind_name};
use crate::datum::engine::{Copier, TOO_LARGE};
use crate::{Datum, Host, Kind, Step};

/// How many finished coroutines an interpreter keeps for later calls.
const MAX_IDLE_COROUTINES: usize = 16;

/// One call of a Lua function.
#[derive(Debug)]
pub struct Run {
    pub(super) state: Arc<State>,
    pub(super) call: Call,
}

/// A [`Run`] without its interpreter.
#[derive(Debug)]
pub(super) struct Call {
    /// The registered function, until it has started.
    entry: Option<(Kind, Arc<str>)>,
    /// The coroutine, between two steps.
    suspended: Option<StoredValue>,
    /// The limit on its total execution time.
    limit: Option<Duration>,
    left: Option<Duration>,
    /// The nesting depth of the script's own coroutines.
    nested: i32,
    may_wait: bool,
    /// The arguments of its wait were too large, so the next step raises an error in it.
    is_refused: bool,
    /// See [`Frame::is_exposed`]. Scripts use a coroutine as the key for per-request data, so it is not reused then.
    is_exposed: bool,
    /// The guard of [`super::Scripts::expect_call`].
    pub(super) guard: Option<Arc<()>>,
}

impl Run {
    /// Prepares the call of a registered function. It gets a coroutine in its first step.
    pub(super) fn function(
        state: &Arc<State>,
        entry: (Kind, Arc<str>),
        limit: Option<Duration>,
        may_wait: bool,
    ) -> Self {
        let call = Call { entry: Some(entry), ..Call::new(limit, may_wait) };
        Self { state: Arc::clone(state), call }
    }

    pub(super) fn task(state: &Arc<State>, thread: Thread, limit: Option<Duration>) -> Self {
        let call = Call { suspended: Some(state.keep(thread)), ..Call::new(limit, true) };
        Self { state: Arc::clone(state), call }
    }

    /// Disables forced yields, for a caller that would not resume the script.
    pub fn disable_yield(&mut self) {
        self.call.may_wait = false;
    }

    /// Resets the execution time budget.
    pub fn reset_time_limit(&mut self) {
        self.call.left = self.call.limit;
    }

    /// Runs until the function returns, waits or is forced to yield. `private`: the request's `set_priv` value.
    pub fn step(
        &mut self,
        host: &mut dyn Host,
        private: &mut Option<StoredValue>,
        values: Vec<Datum>,
    ) -> Step {
        self.call.step(&Turn::new(&self.state), host, private, values)
    }
}

impl Call {
    fn new(limit: Option<Duration>, may_wait: bool) -> Self {
        Self {
            entry: None,
            suspended: None,
            limit,
            left: limit,
            nested: 0,
            may_wait,
            is_refused: false,
            is_exposed: false,
            guard: None,
        }
    }

    pub(super) fn step(
        &mut self,
        turn: &Turn<'_>,
        host: &mut dyn Host,
        private: &mut Option<StoredValue>,
        values: Vec<Datum>,
    ) -> Step {
        let state = turn.state;
        let mut frame = Frame { private: private.take(), ..Frame::default() };
        let resumed = state.enter(turn, host, &mut frame, || self.resume(turn, values));
        *private = frame.private;
        self.is_exposed |= frame.is_exposed;
        let (thread, results) = match resumed {
            Ok(resumed) => resumed,
            Err(why) => return Step::Failed(why),
        };
        let status = thread.status();
        let can_resume = self.may_wait && results.is_ok() && frame.ending.is_none();
        let step = match frame.ending.map_or(results, Ok).and_then(|it| to_step(it, status)) {
            Ok(step) => step,
            Err(_) if status == ThreadStatus::Resumable && can_resume => {
                self.is_refused = true;
                Step::Yield
            }
            Err(error) => Step::Failed(state.failure(&error)),
        };
        match status {
            ThreadStatus::Resumable => self.suspended = Some(state.keep(thread)),
            ThreadStatus::Finished if !self.is_exposed => {
                let mut idle = turn.idle_coroutines();
                if idle.len() < MAX_IDLE_COROUTINES {
                    idle.push(thread);
                }
            }
            _ => {}
        }
        step
    }

    /// Starts or resumes the coroutine. Returns it, and what it has returned, yielded or thrown.
    fn resume(
        &mut self,
        turn: &Turn<'_>,
        values: Vec<Datum>,
    ) -> mlua::Result<(Thread, mlua::Result<MultiValue>)> {
        let (state, started) = (turn.state, Instant::now());
        state.watchdog.begin(self.left.map(|left| started + left), self.may_wait, self.nested);
        let values = Datum::arguments(values);
        let (results, thread) =
            match (self.entry.take(), self.suspended.take().map(StoredValue::take)) {
                (Some((kind, name)), _) => {
                    let idle = turn.idle_coroutines().pop();
                    let thread = match idle {
                        Some(thread) => thread.reset(state.entry.clone()).map(|()| thread)?,
                        None => state.lua.create_thread(state.entry.clone())?,
                    };
                    (thread.resume((kind_name(kind), &*name, values)), thread)
                }
                (None, Some(Value::Thread(thread))) if std::mem::take(&mut self.is_refused) => {
                    (thread.resume((WAIT, TOO_LARGE)), thread)
                }
                (None, Some(Value::Thread(thread))) => (thread.resume(values), thread),
                (None, _) => return Err(mlua::Error::CoroutineUnresumable),
            };
        self.nested = state.watchdog.nested();
        self.left = self.left.map(|left| left.saturating_sub(started.elapsed()));
        Ok((thread, results))
    }
}

/// Interprets the values with which a coroutine has stopped.
fn to_step(mut results: MultiValue, status: ThreadStatus) -> mlua::Result<Step> {
    let is_wait = matches!(results.front(), Some(Value::LightUserData(mark)) if *mark == WAIT);
    Ok(if is_wait {
        results.pop_front();
        let what = results
            .pop_front()
            .and_then(|it| it.as_string()?.to_str().ok().map(|it| it.to_owned()));
        Step::Wait(what.unwrap_or_default(), Copier::append(results, Vec::new())?)
    } else if status == ThreadStatus::Resumable {
        Step::Yield
    } else {
        Step::Done(Copier::append(results, Vec::new())?)
    })
}
