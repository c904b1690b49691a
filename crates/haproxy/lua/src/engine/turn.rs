//! Exclusive access to an interpreter. Scripts keep per-request data in global variables, and rely on HAProxy not
//! running another request until they wait.

use std::cell::{RefCell, RefMut};
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::sync::MutexGuard;

use mlua::Thread;

use super::run::Call;
use super::{Run, State, StoredValue, lock};
use crate::{Datum, Host, Step};

/// A script's lock on its interpreter, acquired on first use.
#[derive(Debug)]
pub(super) struct Turn<'s> {
    pub(super) state: &'s State,
    taken: RefCell<Option<MutexGuard<'s, Vec<Thread>>>>,
}

impl<'s> Turn<'s> {
    pub(super) fn new(state: &'s State) -> Self {
        Self { state, taken: RefCell::default() }
    }

    /// Acquires the lock, unless this turn already holds it.
    pub(super) fn take(&self) {
        drop(self.idle_coroutines());
    }

    /// Takes the turn, and returns the interpreter's finished coroutines.
    pub(super) fn idle_coroutines(&self) -> RefMut<'_, Vec<Thread>> {
        RefMut::map(self.taken.borrow_mut(), |taken| {
            &mut **taken.get_or_insert_with(|| {
                let taken = lock(&self.state.busy);
                self.state.watchdog.begin_turn();
                taken
            })
        })
    }
}

/// A call that keeps its interpreter locked across waits that complete immediately.
#[derive(Debug)]
pub struct Driven<'s> {
    call: Call,
    turn: Rc<Turn<'s>>,
}

impl Driven<'_> {
    /// As [`Run::step`].
    pub fn step(
        &mut self,
        host: &mut dyn Host,
        private: &mut Option<StoredValue>,
        values: Vec<Datum>,
    ) -> Step {
        self.call.step(&self.turn, host, private, values)
    }
}

impl Run {
    /// Passes the call to `driver`, which runs it and serves its waits. Other scripts run only while the driver is
    /// pending, so the driver itself must not run any.
    pub async fn drive<T>(self, driver: impl AsyncFnOnce(Driven<'_>) -> T) -> T {
        let Self { state, call } = self;
        let turn = Rc::new(Turn::new(&state));
        let mut driving = pin!(driver(Driven { call, turn: Rc::clone(&turn) }));
        poll_fn(|context| {
            let polled = driving.as_mut().poll(context);
            turn.taken.replace(None);
            polled
        })
        .await
    }
}
