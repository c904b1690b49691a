//! The master's handle to a worker process.

use std::io;
use std::os::fd::{AsFd as _, OwnedFd, RawFd};

use process::ROLE_WORD;
use process::child::{ChildHandle, inherit_channel};
use process::upgrade::Handover;
use sys::channel::Channel;
use sys::event_loop::{EventLoop, Interest, Token};
use sys::process::{Command, Stdio};
use sys::signals::Signal;

use super::tracking_socket::TrackingSocket;
use super::worker::{self, WORKER_WORD};

/// The worker has sent a message.
pub(super) const MESSAGE: Token = Token(2);
/// A worker has exited.
pub(super) const EXIT: Token = Token(3);
/// The worker has sent a request or an event.
pub(super) const REQUEST: Token = Token(5);

/// A worker must respond to a reload within this many nanoseconds, plus [`READ_DURATION_FACTOR`] times as long as the
/// master took to read the files.
const HANG_TIMEOUT: u64 = 10_000_000_000;
const READ_DURATION_FACTOR: u64 = 4;
/// The interval at which a [`HangTimer`] advances, in nanoseconds.
const TICK: u64 = 500_000_000;

/// A worker that crosses a live upgrade: its pid, its pidfd, and the descriptors of its control and request channels.
pub(super) type InheritedWorker = (u32, RawFd, RawFd, RawFd);

#[derive(Clone, Copy)]
pub(super) enum WorkerState {
    /// The worker has not yet reported the result of loading the last configuration. The timer, if any, limits the wait.
    Loading(Option<HangTimer>),
    /// The worker has responded to every configuration.
    Idle,
}

pub(super) struct Worker {
    pub(super) child: ChildHandle,
    /// The channel on which the worker requests certificate writes and sends journal events and server states.
    pub(super) requests: Channel,
    pub(super) state: WorkerState,
    /// A file was written for the worker, which has not yet received the confirmation.
    pub(super) awaits_confirmation: bool,
    /// The worker has been through a reload, so in HAProxy it would be a former worker.
    pub(super) is_reloaded: bool,
    /// The worker has reported at least once that it serves.
    pub(super) has_served: bool,
}

impl Worker {
    /// Starts the process, which waits for a configuration.
    pub(super) fn start(
        tracking_socket: Option<&TrackingSocket>,
        states: Option<&OwnedFd>,
        now: u64,
    ) -> io::Result<Self> {
        let channels = Channel::pair()?;
        let (requests, their_requests) = Channel::pair()?;
        // Checks and monitoring find the worker by the master's command line, as with HAProxy. The worker ignores these
        // arguments.
        let mut command = Command::itself()
            .name(process::name::path())
            .args(std::env::args_os().skip(1))
            .args([ROLE_WORD, WORKER_WORD])
            // In daemon mode the worker closes these itself.
            .stdout(Stdio::Inherit)
            .stderr(Stdio::Inherit)
            // The master may forward a signal at once: SIGTTOU would stop the process, and SIGTTIN would not wake it.
            .blocking(&Signal::HAPROXY)
            .env_remove("NOTIFY_SOCKET")
            .descriptor(their_requests.into(), worker::REQUESTS_FD);
        if let Some(tracking_socket) = tracking_socket {
            let tracking_socket = tracking_socket.socket.as_fd().try_clone_to_owned()?;
            command = command.descriptor(tracking_socket, worker::TRACKING_FD);
        }
        if let Some(states) = states {
            command = command.descriptor(states.try_clone()?, worker::STATES_FD);
        }
        let child = ChildHandle::spawn(command, channels)?;
        log::info!("New worker ({}) forked", child.pid());
        Ok(Self {
            child,
            requests,
            state: WorkerState::Loading(Some(HangTimer::start(now))),
            awaits_confirmation: false,
            is_reloaded: false,
            has_served: false,
        })
    }

    /// Takes over a worker of the previous binary. `hang_timer` is set if it has yet to respond to its last reload.
    pub(super) fn inherit(
        (pid, pidfd, channel, requests): InheritedWorker,
        hang_timer: Option<HangTimer>,
    ) -> io::Result<Self> {
        Ok(Self {
            child: ChildHandle::inherit((pid, pidfd, channel))?,
            requests: inherit_channel(requests)?,
            state: hang_timer.map_or(WorkerState::Idle, |it| WorkerState::Loading(Some(it))),
            awaits_confirmation: false,
            is_reloaded: true,
            has_served: true,
        })
    }

    /// Passes the worker on to the next binary.
    pub(super) fn hand_over<'a>(&'a self, handover: &mut Handover<'a>) -> InheritedWorker {
        let (pid, pidfd, channel) = self.child.hand_over(handover);
        (pid, pidfd, channel, handover.keep(&self.requests))
    }

    /// Signals the worker. It must see that SIGUSR1 comes from the master, even if `killall` has just sent one too.
    pub(super) fn signal(&self, signal: Signal) -> io::Result<()> {
        match signal {
            Signal::DumpData => self.child.process.signal_first_thread(signal.number()),
            _ => self.child.process.signal(signal.number()),
        }
    }

    pub(super) fn is_loading(&self) -> bool {
        matches!(self.state, WorkerState::Loading(_))
    }

    /// The timer for a pending response, if the wait is limited.
    pub(super) fn hang_timer(&self) -> Option<HangTimer> {
        match self.state {
            WorkerState::Loading(timer) => timer,
            WorkerState::Idle => None,
        }
    }

    /// Sets or removes the limit on the wait for a pending response, if there is one.
    pub(super) fn set_hang_timer(&mut self, timer: Option<HangTimer>) {
        if self.is_loading() {
            self.state = WorkerState::Loading(timer);
        }
    }

    /// Confirms a written file, but not during a reload: the reload read the file earlier, and would replace the new
    /// certificate with the old one.
    pub(super) fn confirm_write(&mut self) {
        if !self.is_loading() && std::mem::take(&mut self.awaits_confirmation) {
            super::certificate_writer::confirm(&self.requests);
        }
    }

    pub(super) fn register(&self, events: &EventLoop) -> io::Result<()> {
        self.child.register(events, MESSAGE, EXIT)?;
        events.register(&self.requests, REQUEST, Interest::Readable)
    }

    pub(super) fn deregister(&self, events: &EventLoop) {
        self.child.deregister(events);
        let _ = events.deregister(&self.requests);
    }
}

/// Measures the wait for a worker's response. Time in which the master did not run either, as in a paused machine, does
/// not count.
#[derive(Clone, Copy)]
pub(super) struct HangTimer {
    elapsed: u64,
    last_tick: u64,
}

impl HangTimer {
    pub(super) fn start(now: u64) -> Self {
        Self { elapsed: 0, last_tick: now }
    }

    pub(super) fn tick(&mut self, now: u64) {
        self.elapsed += (now - self.last_tick).min(2 * TICK);
        self.last_tick = now;
    }

    /// When [`Self::tick`] is due.
    pub(super) fn poll_timeout(self) -> u64 {
        self.last_tick + TICK
    }

    /// `read_duration` is how long the master took to read the files.
    pub(super) fn has_expired(self, read_duration: u64) -> bool {
        self.elapsed >= HANG_TIMEOUT + READ_DURATION_FACTOR * read_duration
    }
}

/// The pid of the master, if the process `pid` is a worker.
pub(super) fn master_of(pid: u32) -> Option<u32> {
    let command_line = |pid: u32| std::fs::read(format!("/proc/{pid}/cmdline")).ok();
    let parent = sys::process::parent_of(pid)?;
    // Compare the whole command line: a worker whose master has died has an unrelated parent.
    let mut expected = command_line(parent)?;
    expected.extend(format!("{ROLE_WORD}\0{WORKER_WORD}\0").bytes());
    (command_line(pid)? == expected).then_some(parent)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hang_timeout_counts_only_time_in_which_the_master_runs() {
        let ticks = |pause, read_duration| {
            let mut timer = HangTimer::start(0);
            (1..100).find(|number| {
                timer.tick(pause + number * TICK);
                timer.has_expired(read_duration)
            })
        };
        assert_eq!(ticks(0, 0), Some(20));
        assert_eq!(ticks(0, TICK), Some(24));
        assert_eq!(ticks(100 * HANG_TIMEOUT, 0), Some(19));
    }
}
