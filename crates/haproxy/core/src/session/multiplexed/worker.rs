//! Reusable tasks that serve one stream after another. Spawning a task is a large part of the cost of a small request,
//! so each thread keeps some idle ones, with their timers.

use std::cell::{Cell, OnceCell, RefCell};
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use http::h1::Parsed;
use proxy_io::guarded::guarded;
use proxy_io::memory::StreamReservation;
use tokio::task::AbortHandle;

use crate::session::Session;
use crate::state::sessions::Timer;

/// The maximum number of idle workers that a thread keeps. Further ones exit.
const MAX_IDLE_WORKERS: usize = 256;

thread_local! {
    static IDLE: RefCell<Vec<Rc<Worker>>> = const { RefCell::new(Vec::new()) };
}

/// The streams of a connection that are being served. Dropping this aborts them without a response.
#[derive(Default)]
pub(super) struct ActiveStreams(Rc<Running>);

#[derive(Default)]
struct Running {
    workers: RefCell<Vec<Rc<Worker>>>,
    /// A stream has ended, and the connection has not polled that yet.
    has_ended: Cell<bool>,
    /// Wakes the connection when a stream ends.
    waker: Cell<Option<Waker>>,
}

impl ActiveStreams {
    /// Serves a stream on an idle worker, or on a new one.
    pub(super) fn spawn(&self, session: Box<Session>, parsed: Parsed, memory: StreamReservation) {
        let idle = IDLE.with_borrow_mut(Vec::pop);
        let worker = idle.clone().unwrap_or_default();
        self.0.workers.borrow_mut().push(Rc::clone(&worker));
        let guard = StreamGuard {
            running: Rc::clone(&self.0),
            worker: Rc::clone(&worker),
            _memory: memory,
        };
        worker.generation_id.set(session.txn.generation.id);
        worker.job.set(Some(Job { session, parsed, guard }));
        worker.is_idle.set(false);
        if idle.is_none() {
            let task = tokio::task::spawn_local(run_worker(WorkerGuard(Rc::clone(&worker))));
            let _ = worker.task.set(task.abort_handle());
        } else if let Some(waker) = worker.waker.get() {
            waker.wake_by_ref();
        }
    }

    /// Whether no stream is being served.
    pub(super) fn is_empty(&self) -> bool {
        self.0.workers.borrow().is_empty()
    }

    /// Whether a stream started in a generation before this one.
    pub(super) fn has_older(&self, generation_id: u64) -> bool {
        self.0.workers.borrow().iter().any(|worker| worker.generation_id.get() < generation_id)
    }

    /// Waits until a stream ends. `false`: no stream is being served.
    pub(super) fn poll_ended(&self, context: &Context<'_>) -> Poll<bool> {
        let has_ended = self.0.has_ended.take();
        if has_ended || self.is_empty() {
            return Poll::Ready(has_ended);
        }
        let waker = self.0.waker.take();
        self.0.waker.set(waker.or_else(|| Some(context.waker().clone())));
        Poll::Pending
    }
}

impl Drop for ActiveStreams {
    fn drop(&mut self) {
        for worker in self.0.workers.take() {
            if let Some(task) = worker.task.get() {
                task.abort();
            }
        }
    }
}

/// A stream to be served.
struct Job {
    session: Box<Session>,
    parsed: Parsed,
    guard: StreamGuard,
}

/// Keeps a stream in its connection's list until it ends or fails.
struct StreamGuard {
    running: Rc<Running>,
    worker: Rc<Worker>,
    _memory: StreamReservation,
}

impl Drop for StreamGuard {
    fn drop(&mut self) {
        let mut workers = self.running.workers.borrow_mut();
        if let Some(index) = workers.iter().position(|worker| Rc::ptr_eq(worker, &self.worker)) {
            workers.swap_remove(index);
        }
        if let Some(waker) = self.running.waker.take() {
            waker.wake();
        }
    }
}

/// A task that serves streams.
#[derive(Default)]
struct Worker {
    job: Cell<Option<Job>>,
    /// The generation in which the current stream started.
    generation_id: Cell<u64>,
    /// The worker is in [`IDLE`].
    is_idle: Cell<bool>,
    task: OnceCell<AbortHandle>,
    waker: OnceCell<Waker>,
}

impl Worker {
    /// Waits for a stream. `None`: there are enough idle workers, so this one exits.
    fn poll_job(self: &Rc<Self>, context: &Context<'_>) -> Poll<Option<Job>> {
        if let Some(job) = self.job.take() {
            return Poll::Ready(Some(job));
        }
        self.waker.get_or_init(|| context.waker().clone());
        // The timer may have woken a worker that is already in the list.
        if !self.is_idle.get() {
            let is_idle = IDLE.with_borrow_mut(|idle| {
                let is_idle = idle.len() < MAX_IDLE_WORKERS;
                if is_idle {
                    idle.push(Rc::clone(self));
                }
                is_idle
            });
            self.is_idle.set(is_idle);
        }
        if self.is_idle.get() { Poll::Pending } else { Poll::Ready(None) }
    }
}

/// Removes a worker from the idle list when its task ends.
struct WorkerGuard(Rc<Worker>);

impl Drop for WorkerGuard {
    fn drop(&mut self) {
        drop(self.0.job.take());
        if self.0.is_idle.get() {
            // An exiting thread may have destroyed the list already.
            let _ = IDLE.try_with(|idle| {
                idle.borrow_mut().retain(|worker| !Rc::ptr_eq(worker, &self.0));
            });
        }
    }
}

async fn run_worker(worker_guard: WorkerGuard) {
    // The timer wakes this task. A deadline that is still armed from the previous stream saves arming a new one.
    let mut timer = Timer::default();
    while let Some(job) = poll_fn(|context| worker_guard.0.poll_job(context)).await {
        let Job { mut session, parsed, guard } = job;
        timer.swap_sessions(&mut session.timer);
        session.timer = timer;
        // Only now: streams that came in the same packet have run their rules.
        session.txn.variables.get_mut().refresh();
        guarded(session.serve_stream(parsed)).await;
        timer = std::mem::take(&mut session.timer);
        timer.swap_sessions(&mut session.timer);
        session.txn.recycle_buffers();
        drop(session);
        guard.running.has_ended.set(true);
    }
}
