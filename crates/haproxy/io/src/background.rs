//! Threads with their own event loop, beside the workers that serve clients: health checks, `peers`, certificates.

use std::io;
use std::pin::Pin;
use std::thread::JoinHandle;

use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::JoinSet;

use crate::runtime::runtime;

/// Starts a thread whose event loop runs `work` to completion.
///
/// # Errors
/// The thread or its descriptors cannot be created.
pub fn spawn<F: Future<Output = ()> + 'static>(
    name: String,
    work: impl FnOnce() -> F + Send + 'static,
) -> io::Result<JoinHandle<()>> {
    spawn_boxed(name, Box::new(|| Box::pin(work())))
}

/// Not generic, so that the program has one copy of the event loop, optimised with this crate.
fn spawn_boxed(
    name: String,
    work: Box<dyn FnOnce() -> Pin<Box<dyn Future<Output = ()>>> + Send>,
) -> io::Result<JoinHandle<()>> {
    let (ready, started) = std::sync::mpsc::sync_channel(1);
    let thread = std::thread::Builder::new().name(name).spawn(move || match runtime() {
        Ok(runtime) => {
            let _ = ready.send(Ok(()));
            runtime.block_on(work());
        }
        Err(error) => drop(ready.send(Err(error))),
    })?;
    started.recv().unwrap_or(Ok(()))?;
    Ok(thread)
}

/// Adds a task to those of a thread.
type Job = Box<dyn FnOnce(&mut JoinSet<()>) + Send>;

/// Runs work that restarts with each configuration. Each run gets a new thread, so that the previous one neither delays
/// it nor stays in memory. If no thread can be created, it shares the previous one.
#[derive(Debug, Default)]
pub struct GenerationThread(Option<UnboundedSender<Job>>);

impl GenerationThread {
    /// Runs `work` to completion.
    ///
    /// # Errors
    /// See [`spawn`]; only if there is no earlier thread.
    pub fn run<F: Future<Output = ()> + 'static>(
        &mut self,
        name: &str,
        work: impl FnOnce() -> F + Send + 'static,
    ) -> io::Result<()> {
        let (new, received) = unbounded_channel::<Job>();
        let jobs = match (spawn(name.to_owned(), || run_all(received)), self.0.take()) {
            (Ok(_), _) => new,
            (Err(_), Some(last)) => last,
            (Err(error), None) => return Err(error),
        };
        let job: Job = Box::new(move |tasks: &mut JoinSet<()>| {
            tasks.spawn_local(work());
        });
        // The thread lives as long as the sender.
        let _ = self.0.insert(jobs).send(job);
        Ok(())
    }
}

async fn run_all(mut jobs: UnboundedReceiver<Job>) {
    let mut tasks = JoinSet::new();
    while let Some(job) = jobs.recv().await {
        job(&mut tasks);
    }
    while tasks.join_next().await.is_some() {}
}

/// A thread that receives commands. It ends when this is dropped.
#[derive(Debug)]
pub struct Background<T> {
    commands: Option<UnboundedSender<T>>,
    thread: Option<JoinHandle<()>>,
}

impl<T: Send + 'static> Background<T> {
    /// Starts the thread. `work` must return when its command channel closes.
    ///
    /// # Errors
    /// See [`spawn`].
    pub fn start<F: Future<Output = ()> + 'static>(
        name: &str,
        work: impl FnOnce(UnboundedReceiver<T>) -> F + Send + 'static,
    ) -> io::Result<Self> {
        let (commands, received) = unbounded_channel();
        let thread = spawn(name.to_owned(), move || work(received))?;
        Ok(Self { commands: Some(commands), thread: Some(thread) })
    }
}

impl<T> Background<T> {
    /// Sends a command to the thread.
    pub fn send(&self, command: T) {
        if let Some(commands) = &self.commands {
            let _ = commands.send(command);
        }
    }
}

impl<T> Drop for Background<T> {
    fn drop(&mut self) {
        drop(self.commands.take());
        if let Some(thread) = self.thread.take() {
            // A panic of the thread has already been reported.
            let _ = thread.join();
        }
    }
}
