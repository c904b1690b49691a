//! The master's handle to a worker process.

use std::io;
use std::os::fd::{AsFd as _, OwnedFd, RawFd};

use sys::channel::Channel;
use sys::event_loop::{EventLoop, Interest, Token};
use sys::process::{Command, Stdio};
use sys::signals::Signal;

use super::tracking_socket::TrackingSocket;
use super::worker::{self, WORKER_WORD};
use crate::process::ROLE_WORD;
use crate::process::child::{ChildHandle, inherit_channel};
use crate::process::upgrade::Handover;

/// The worker has said something.
pub(super) const MESSAGE: Token = Token(2);
/// A worker has ended.
pub(super) const EXIT: Token = Token(3);
/// The worker wants a file written, or tells of an event.
pub(super) const REQUEST: Token = Token(5);

/// Time for a worker to answer a reload, beside [`READINGS`] times as long as we took to read the files.
const HANG_TIMEOUT: u64 = 10_000_000_000;
const READ_DURATION_FACTOR: u64 = 4;
/// Meanwhile we look at the clock so often.
const TICK: u64 = 500_000_000;

/// A worker that crosses a live upgrade: its pid, its pidfd, and the descriptors of its control and request channels.
pub(super) type InheritedWorker = (u32, RawFd, RawFd, RawFd);

pub(super) struct Worker {
    pub(super) child: ChildHandle,
    /// By this one it has certificates written, and tells the journal and the states of its servers.
    pub(super) requests: Channel,
    /// It has not yet said what came of the last configuration.
    pub(super) is_loading: bool,
    /// How long we have waited for that. `None`: without a limit.
    pub(super) hang_timer: Option<HangTimer>,
    /// It has not yet heard that its file is written.
    pub(super) owes_confirmation: bool,
    /// It has outlived a reload: in HAProxy it would be a former worker.
    pub(super) is_reloaded: bool,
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
        // Checks and monitoring find it by our command line, as they find HAProxy's. It does not read these words.
        let mut command = Command::itself()
            .name(crate::called::path())
            .args(std::env::args_os().skip(1))
            .args([ROLE_WORD, WORKER_WORD])
            // In the background the worker closes it itself.
            .stdout(Stdio::Inherit)
            .stderr(Stdio::Inherit)
            // We may pass one on at once: SIGTTOU would stop the process, and SIGTTIN not wake it.
            .blocking(&Signal::HAPROXY)
            .env_remove("NOTIFY_SOCKET")
            .descriptor(their_requests.into(), worker::REQUESTS_FD);
        if let Some(tracking_socket) = tracking_socket {
            let tracking_socket = tracking_socket.listener.as_fd().try_clone_to_owned()?;
            command = command.descriptor(tracking_socket, worker::TRACKING_FD);
        }
        if let Some(states) = states {
            command = command.descriptor(states.try_clone()?, worker::STATES_FD);
        }
        let child = ChildHandle::spawn(command, channels)?;
        log::info!("New worker ({}) forked", child.pid());
        let hang_timer = Some(HangTimer::start(now));
        Ok(Self {
            child,
            requests,
            is_loading: true,
            hang_timer,
            owes_confirmation: false,
            is_reloaded: false,
        })
    }

    /// Takes over a worker of the previous binary. `awaited` is set if the worker has yet to respond to its last reload.
    pub(super) fn inherit(
        (pid, pidfd, channel, requests): InheritedWorker,
        hang_timer: Option<HangTimer>,
    ) -> io::Result<Self> {
        Ok(Self {
            child: ChildHandle::inherit((pid, pidfd, channel))?,
            requests: inherit_channel(requests)?,
            is_loading: hang_timer.is_some(),
            hang_timer,
            owes_confirmation: false,
            is_reloaded: true,
        })
    }

    /// Passes the worker on to the next binary.
    pub(super) fn hand_over<'a>(&'a self, handover: &mut Handover<'a>) -> InheritedWorker {
        let (pid, pidfd, channel) = self.child.hand_over(handover);
        (pid, pidfd, channel, handover.keep(&self.requests))
    }

    /// Sends it a signal. It has to see that SIGUSR1 is ours, also when `killall` has just sent one.
    pub(super) fn signal(&self, signal: Signal) -> io::Result<()> {
        match signal {
            Signal::DumpData => self.child.process.signal_first_thread(signal.number()),
            _ => self.child.process.signal(signal.number()),
        }
    }

    /// The wait for an answer that it owes, if that has a limit.
    pub(super) fn running_hang_timer(&self) -> Option<HangTimer> {
        self.hang_timer.filter(|_| self.is_loading)
    }

    /// Says that its file is written, but not during a reload: that has read the file before, and would put the old
    /// certificate in the place of the new one.
    pub(super) fn confirm_write(&mut self) {
        if !self.is_loading && std::mem::take(&mut self.owes_confirmation) {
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

/// How long we have waited for a worker. Time in which we did not run either, as in a paused machine, does not count.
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

    /// `reading`: how long we took to read the files.
    pub(super) fn has_expired(self, read_duration: u64) -> bool {
        self.elapsed >= HANG_TIMEOUT + READ_DURATION_FACTOR * read_duration
    }
}

/// The master of any process, if that is a worker.
pub(super) fn master_of(pid: u32) -> Option<u32> {
    let command_line = |pid: u32| std::fs::read(format!("/proc/{pid}/cmdline")).ok();
    let parent = sys::process::parent_of(pid)?;
    // The whole line counts: a worker whose master has died has some other parent.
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
            let mut wait = HangTimer::start(0);
            (1..100).find(|number| {
                wait.tick(pause + number * TICK);
                wait.has_expired(read_duration)
            })
        };
        assert_eq!(ticks(0, 0), Some(20));
        assert_eq!(ticks(0, TICK), Some(24));
        assert_eq!(ticks(100 * HANG_TIMEOUT, 0), Some(19));
    }
}
