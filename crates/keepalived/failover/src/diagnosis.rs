//! Explains failovers and second masters. Nothing here affects the election.

mod duplicates;
mod firewall_check;
mod stalls;

use std::io;
use std::sync::mpsc::TryRecvError;

use sys::event_loop::Waker;
use sys::queue::{Receiver, channel};

pub(crate) use self::duplicates::{Duplicates, Suspect};
pub(crate) use self::firewall_check::FirewallCheck;
pub(crate) use self::stalls::{Stalls, recent_stalls};

/// Work that blocks, and therefore runs on its own thread.
#[derive(Debug)]
struct Task<T>(Receiver<T>);

impl<T: Send + 'static> Task<T> {
    /// Starts a thread that wakes the role when it has the result.
    fn spawn(
        name: &str,
        waker: Waker,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<Self> {
        let (sender, result) = channel();
        std::thread::Builder::new().name(name.into()).spawn(move || {
            let _ = sender.send(work());
            waker.wake();
        })?;
        Ok(Self(result))
    }

    /// Takes the result and clears `task`, if it has ended. A thread that died yields `fallback`.
    fn take_result(task: &mut Option<Self>, fallback: T) -> Option<T> {
        let result = match task.as_ref()?.0.try_recv() {
            Ok(result) => result,
            Err(TryRecvError::Empty) => return None,
            Err(TryRecvError::Disconnected) => fallback,
        };
        *task = None;
        Some(result)
    }
}
