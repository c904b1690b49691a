//! Timeouts. Each connection has one timer, which is rearmed only when it fires, so postponing a deadline is free. All
//! timers of a thread are in one list and share one tokio timer. That takes a third of the memory of a tokio timer per
//! connection.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use crate::clock::{self, Millis, NEVER};

/// Cancels the waits of a session from outside: by an operator, a health check, or a stream's reset.
pub trait Cancellation: std::fmt::Debug + Send + Sync {
    /// Why a request is cancelled.
    type Cause;

    /// Cancels the current request.
    fn cancel(&self, cause: Self::Cause);
    /// Why the current request was cancelled, if it was.
    fn cause(&self) -> Option<Self::Cause>;
    /// Whether the current request was cancelled. If not, the task is woken when it is.
    fn poll_cancelled(&self, context: &Context<'_>) -> bool;
}

impl Cancellation for Infallible {
    type Cause = Self;

    fn cancel(&self, _: Self) {}

    fn cause(&self) -> Option<Self> {
        None
    }

    fn poll_cancelled(&self, _: &Context<'_>) -> bool {
        false
    }
}

/// The timer of a task. Its waits also end when the session `C` that it belongs to is cancelled.
#[derive(Debug)]
pub struct Timer<C = Infallible> {
    /// With `fires_at`, its key in this thread's [`List`]. 0: it was never set.
    number: u32,
    /// When it wakes its task.
    fires_at: Millis,
    /// The session that owns it. When that is cancelled, every deadline counts as reached.
    cancellation: Option<Arc<C>>,
}

/// The deadline has passed, or the session was cancelled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Elapsed;

impl From<Elapsed> for io::Error {
    fn from(_: Elapsed) -> Self {
        io::ErrorKind::TimedOut.into()
    }
}

/// Waits for a future for `time` at most, with a timer of its own.
///
/// # Errors
/// The timeout has expired.
pub async fn timeout<T>(time: Duration, operation: impl Future<Output = T>) -> Result<T, Elapsed> {
    <Timer>::default().within(clock::after(time), operation).await
}

/// Sleeps for `time`, with a timer of its own.
pub async fn sleep(time: Duration) {
    <Timer>::default().until(clock::after(time)).await;
}

/// The timers of a thread, by firing time.
#[derive(Debug, Default)]
struct List {
    waiting: BTreeMap<(Millis, u32), Waker>,
    /// The last timer number that was assigned.
    number: u32,
    /// The task that fires the timers, and when it next checks them.
    dispatcher: Option<(Waker, Millis)>,
}

thread_local! {
    static LIST: RefCell<List> = RefCell::default();
}

/// Calls `operation` with this thread's list. `None`: the thread is exiting, and its list is gone.
fn with_list<T>(operation: impl FnOnce(&mut List) -> T) -> Option<T> {
    LIST.try_with(|list| operation(&mut list.borrow_mut())).ok()
}

impl List {
    /// A number that distinguishes timers with the same firing time.
    fn new_number(&mut self) -> u32 {
        self.number = self.number.checked_add(1).unwrap_or(1);
        self.number
    }

    /// Removes the first timer if it is due, or else returns when it fires.
    fn due(&mut self, now: Millis) -> Result<Waker, Millis> {
        let Some(first) = self.waiting.first_entry() else { return Err(NEVER) };
        let (fires_at, _) = *first.key();
        if fires_at <= now { Ok(first.remove()) } else { Err(fires_at) }
    }
}

/// Held by the dispatcher's task, even if that never runs: a later runtime on this thread needs a new dispatcher.
struct DispatcherGuard;

impl Drop for DispatcherGuard {
    fn drop(&mut self) {
        with_list(|list| list.dispatcher = None);
    }
}

/// Wakes the tasks of this thread whose timers are due, and never returns.
async fn dispatch(_guard: DispatcherGuard) {
    let mut sleep = pin!(sleep_until(Instant::now()));
    poll_fn(|context| {
        loop {
            let next = with_list(|list| {
                let next = list.due(clock::tick());
                if let Err(fires_at) = next {
                    list.dispatcher = Some((context.waker().clone(), fires_at));
                }
                next
            });
            match next {
                Some(Ok(waker)) => waker.wake(),
                Some(Err(fires_at)) if fires_at < NEVER => {
                    // The clock must be read each second, or it counts the gap as suspended time.
                    let at = clock::instant(fires_at.min(clock::now() + 1000));
                    sleep.as_mut().reset(at.into());
                    if sleep.as_mut().poll(context).is_pending() {
                        return Poll::<()>::Pending;
                    }
                }
                _ => return Poll::Pending,
            }
        }
    })
    .await;
}

/// From now on, only [`skip_to_next`] fires the timers of this thread.
pub(crate) fn simulate() {
    with_list(|list| list.dispatcher = Some((Waker::noop().clone(), 0)));
}

/// Moves the simulated clock to the earliest timer of this thread, and fires it. `false`: no timer is set.
pub(crate) fn skip_to_next() -> bool {
    let Some(((deadline, _), waker)) = with_list(|list| list.waiting.pop_first()).flatten() else {
        return false;
    };
    clock::simulate(deadline);
    waker.wake();
    true
}

impl<C> Default for Timer<C> {
    fn default() -> Self {
        Self { number: 0, fires_at: 0, cancellation: None }
    }
}

impl<C: Cancellation> Timer<C> {
    /// A timer whose waits also end when the session is cancelled.
    pub fn for_session(session: Option<Arc<C>>) -> Self {
        Self { number: 0, fires_at: 0, cancellation: session }
    }

    /// Swaps the sessions that two timers belong to. Each keeps its wake-up, which belongs to its task.
    pub fn swap_sessions(&mut self, other: &mut Self) {
        std::mem::swap(&mut self.cancellation, &mut other.cancellation);
    }

    /// Why the session was cancelled, if it was.
    pub fn cancellation(&self) -> Option<C::Cause> {
        self.cancellation.as_ref()?.cause()
    }

    /// Ready if the deadline has passed or the session is cancelled. Otherwise the task is woken when that happens.
    pub fn poll(&mut self, context: &mut Context<'_>, deadline: Millis) -> Poll<Elapsed> {
        let is_cancelled = self.cancellation.as_ref().is_some_and(|it| it.poll_cancelled(context));
        if is_cancelled || clock::now() >= deadline {
            return Poll::Ready(Elapsed);
        }
        let has_fired = self.number == 0 || self.fires_at <= clock::now();
        if deadline >= NEVER || !has_fired && self.fires_at <= deadline {
            return Poll::Pending;
        }
        if clock::tick() >= deadline {
            return Poll::Ready(Elapsed);
        }
        self.set(context, deadline);
        Poll::Pending
    }

    /// Sets the firing time, replacing the previous one.
    fn set(&mut self, context: &Context<'_>, fires_at: Millis) {
        let before = (self.fires_at, self.number);
        let done = with_list(|list| {
            if self.number == 0 {
                self.number = list.new_number();
            }
            self.fires_at = fires_at;
            let old = list.waiting.remove(&before);
            list.waiting.insert((fires_at, self.number), context.waker().clone());
            let needs_dispatcher = match &mut list.dispatcher {
                Some((dispatcher, next_check)) if fires_at < *next_check => {
                    *next_check = fires_at;
                    dispatcher.wake_by_ref();
                    false
                }
                Some(_) => false,
                // Timers that are set before the dispatcher first runs must not each start another.
                dispatcher => dispatcher.replace((Waker::noop().clone(), 0)).is_none(),
            };
            // Drop the old waker outside the borrow: its destructor may access the list.
            (old, needs_dispatcher)
        });
        if let Some((_, true)) = done {
            tokio::task::spawn_local(dispatch(DispatcherGuard));
        }
    }

    /// Waits for a future until a deadline.
    ///
    /// # Errors
    /// The deadline passed, or the session was cancelled.
    pub async fn within<T>(
        &mut self,
        deadline: Millis,
        operation: impl Future<Output = T>,
    ) -> Result<T, Elapsed> {
        let mut operation = pin!(operation);
        poll_fn(|context| match operation.as_mut().poll(context) {
            Poll::Ready(done) => Poll::Ready(Ok(done)),
            Poll::Pending => self.poll(context, deadline).map(Err),
        })
        .await
    }

    /// Sleeps until the deadline.
    pub async fn until(&mut self, deadline: Millis) {
        let _: Elapsed = poll_fn(|context| self.poll(context, deadline)).await;
    }
}

impl<C> Drop for Timer<C> {
    fn drop(&mut self) {
        if self.number != 0 {
            with_list(|list| list.waiting.remove(&(self.fires_at, self.number)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timers_fire_in_deadline_order_and_are_removed() {
        crate::runtime::runtime().unwrap().block_on(async {
            let start = clock::tick();
            let mut late = <Timer>::default();
            let far = poll_fn(|context| Poll::Ready(late.poll(context, start + 60_000))).await;
            assert_eq!(far, Poll::Pending);

            // The dispatcher already waits for the late timer: an earlier one must reschedule it.
            let order = RefCell::new(Vec::new());
            let one = async |after: Millis| {
                <Timer>::default().until(start + after).await;
                assert!(clock::now() >= start + after);
                order.borrow_mut().push(after);
            };
            tokio::join!(one(60), one(20), one(40));
            assert_eq!(*order.borrow(), [20, 40, 60]);
            assert_eq!(with_list(|list| list.waiting.len()), Some(1));
            drop(late);
            assert_eq!(with_list(|list| list.waiting.len()), Some(0));
        });
        assert_eq!(with_list(|list| list.dispatcher.is_none()), Some(true), "for the next runtime");
    }

    #[test]
    fn timers_that_are_set_together_share_one_dispatcher() {
        let runtime = crate::runtime::runtime().unwrap();
        runtime.block_on(poll_fn(|context| {
            for _ in 0..3 {
                assert!(<Timer>::default().poll(context, clock::tick() + 60_000).is_pending());
            }
            assert_eq!(runtime.metrics().num_alive_tasks(), 1);
            Poll::Ready(())
        }));
        drop(runtime);
        assert_eq!(with_list(|list| list.dispatcher.is_none()), Some(true), "for the next runtime");
    }
}
