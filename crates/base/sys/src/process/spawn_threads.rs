//! Starts programs on separate threads. `execve` can block indefinitely on a file system or a virus scanner, and
//! must not block the caller.

use std::collections::VecDeque;
use std::io;
use std::sync::atomic::{AtomicIsize, Ordering};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use super::spawn::{self, PendingChild};
use super::{Child, Command, SpawnError, Step};

/// How long a caller waits for the result of `execve`.
const EXEC_TIMEOUT: Duration = Duration::from_millis(200);
/// The timeout while another program hangs in `execve`: many more may be on the same file system.
const SHORT_EXEC_TIMEOUT: Duration = Duration::from_millis(5);

/// Stack of a thread: a locked process keeps all of it in memory.
const STACK: usize = 256 << 10;

type Task = Box<dyn FnOnce() + Send>;

thread_local! {
    /// The threads that start programs for this thread. They share its namespaces, capabilities and scheduling, and
    /// exit with it, which triggers the death signals of their programs.
    static STARTERS: Owner = Owner::default();
}

#[derive(Default)]
struct Owner(Arc<Starters>);

impl Drop for Owner {
    fn drop(&mut self) {
        self.0.work().is_closed = true;
        self.0.work_changed.notify_all();
    }
}

#[derive(Default)]
struct Starters {
    work: Mutex<Work>,
    work_changed: Condvar,
    /// Programs that hang in `execve` and whose callers have stopped waiting.
    hanging: AtomicIsize,
}

#[derive(Default)]
struct Work {
    is_closed: bool,
    tasks: VecDeque<Task>,
    /// Threads that wait for a task.
    idle: usize,
}

/// Starts a program. After [`EXEC_TIMEOUT`] the process is returned as it is: if its program cannot be
/// executed after all, it ends with status 127.
pub(super) fn spawn(command: Command) -> Result<Child, SpawnError> {
    let pending = Arc::new(PendingChild::default());
    let (sender, receiver) = channel();
    let starters = STARTERS.with(|owner| owner.0.clone());
    let (shared_child, shared_starters) = (pending.clone(), starters.clone());
    let start = move || {
        let result = spawn::spawn(&command, &shared_child);
        // Close our copies of its pipes, so that they reach end of file when the program exits.
        drop(command);
        match result {
            // The caller is still waiting.
            Some(result) => drop(sender.send(result)),
            None => drop(shared_starters.hanging.fetch_sub(1, Ordering::Relaxed)),
        }
    };
    starters.run(Box::new(start)).map_err(|error| SpawnError::new(Step::Process, error))?;
    let none_hanging = starters.hanging.load(Ordering::Relaxed) <= 0;
    let timeout = if none_hanging { EXEC_TIMEOUT } else { SHORT_EXEC_TIMEOUT };
    loop {
        match receiver.recv_timeout(timeout) {
            Ok(result) => return result,
            Err(RecvTimeoutError::Timeout) => {
                if let Some(child) = pending.take() {
                    starters.hanging.fetch_add(1, Ordering::Relaxed);
                    return Ok(child);
                }
            }
            Err(RecvTimeoutError::Disconnected) => {
                return Err(SpawnError::new(Step::Process, io::ErrorKind::BrokenPipe.into()));
            }
        }
    }
}

impl Starters {
    /// Runs a task on an idle thread, or on a new one.
    fn run(self: &Arc<Self>, task: Task) -> io::Result<()> {
        let mut work = self.work();
        if work.idle <= work.tasks.len() {
            let starters = self.clone();
            let thread = thread::Builder::new().name("starter".into()).stack_size(STACK);
            thread.spawn(move || starters.serve())?;
        }
        work.tasks.push_back(task);
        self.work_changed.notify_one();
        Ok(())
    }

    fn serve(&self) {
        let mut work = self.work();
        loop {
            if let Some(task) = work.tasks.pop_front() {
                drop(work);
                task();
                work = self.work();
                continue;
            }
            if work.is_closed {
                return;
            }
            work.idle += 1;
            work = self.work_changed.wait(work).unwrap_or_else(PoisonError::into_inner);
            work.idle -= 1;
        }
    }

    fn work(&self) -> MutexGuard<'_, Work> {
        self.work.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
