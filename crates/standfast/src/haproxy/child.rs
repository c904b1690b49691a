//! The master's handle to a worker process.

use std::io;
use std::os::fd::{AsFd as _, OwnedFd, RawFd};

use sys::channel::Channel;
use sys::event_loop::{EventLoop, Interest, Token};
use sys::process::{Command, Stdio};
use sys::signals::Signal;

use super::watched::WatchSocket;
use super::worker::{self, WORKER_WORD};
use crate::process::ROLE_WORD;
use crate::process::child::{ChildHandle, inherit_channel};
use crate::process::upgrade::Handover;

/// The worker has said something.
pub(super) const MESSAGE: Token = Token(2);
/// A worker has ended.
pub(super) const END: Token = Token(3);
/// The worker wants a file written, or tells of an event.
pub(super) const FILES: Token = Token(5);

/// Time for a worker to answer a reload, beside [`READINGS`] times as long as we took to read the files.
const HANG_TIMEOUT: u64 = 10_000_000_000;
const READINGS: u64 = 4;
/// Meanwhile we look at the clock so often.
const LOOK: u64 = 500_000_000;

/// A worker that crosses a live upgrade: its pid, its pidfd, and the descriptors of its control and request channels.
pub(super) type InheritedWorker = (u32, RawFd, RawFd, RawFd);

pub(super) struct Worker {
    pub(super) child: ChildHandle,
    /// By this one it has certificates written, and tells the journal and the states of its servers.
    pub(super) files: Channel,
    /// It has not yet said what came of the last configuration.
    pub(super) is_loading: bool,
    /// How long we have waited for that. `None`: without a limit.
    pub(super) awaited: Option<Wait>,
    /// It has not yet heard that its file is written.
    pub(super) is_unanswered: bool,
    /// It has outlived a reload: in HAProxy it would be a former worker.
    pub(super) is_reloaded: bool,
}

impl Worker {
    /// Starts the process, which waits for a configuration.
    pub(super) fn start(
        watched: Option<&WatchSocket>,
        states: Option<&OwnedFd>,
        now: u64,
    ) -> io::Result<Self> {
        let channels = Channel::pair()?;
        let (files, their_files) = Channel::pair()?;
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
            .descriptor(their_files.into(), worker::FILES);
        if let Some(watched) = watched {
            let watched = watched.listener.as_fd().try_clone_to_owned()?;
            command = command.descriptor(watched, worker::WATCHED);
        }
        if let Some(states) = states {
            command = command.descriptor(states.try_clone()?, worker::STATES);
        }
        let child = ChildHandle::spawn(command, channels)?;
        log::info!("New worker ({}) forked", child.pid());
        let awaited = Some(Wait::begin(now));
        Ok(Self {
            child,
            files,
            is_loading: true,
            awaited,
            is_unanswered: false,
            is_reloaded: false,
        })
    }

    /// Takes over a worker of the previous binary. `awaited` is set if the worker has yet to respond to its last reload.
    pub(super) fn inherit(
        (pid, pidfd, channel, files): InheritedWorker,
        awaited: Option<Wait>,
    ) -> io::Result<Self> {
        Ok(Self {
            child: ChildHandle::inherit((pid, pidfd, channel))?,
            files: inherit_channel(files)?,
            is_loading: awaited.is_some(),
            awaited,
            is_unanswered: false,
            is_reloaded: true,
        })
    }

    /// Passes the worker on to the next binary.
    pub(super) fn hand_over<'a>(&'a self, handover: &mut Handover<'a>) -> InheritedWorker {
        let (pid, pidfd, channel) = self.child.hand_over(handover);
        (pid, pidfd, channel, handover.keep(&self.files))
    }

    /// Sends it a signal. It has to see that SIGUSR1 is ours, also when `killall` has just sent one.
    pub(super) fn signal(&self, signal: Signal) -> io::Result<()> {
        match signal {
            Signal::DumpData => self.child.process.signal_first_thread(signal.number()),
            _ => self.child.process.signal(signal.number()),
        }
    }

    /// The wait for an answer that it owes, if that has a limit.
    pub(super) fn silence(&self) -> Option<Wait> {
        self.awaited.filter(|_| self.is_loading)
    }

    /// Says that its file is written, but not during a reload: that has read the file before, and would put the old
    /// certificate in the place of the new one.
    pub(super) fn confirm_file(&mut self) {
        if !self.is_loading && std::mem::take(&mut self.is_unanswered) {
            super::certificate_writer::confirm(&self.files);
        }
    }

    pub(super) fn register(&self, events: &EventLoop) -> io::Result<()> {
        self.child.register(events, MESSAGE, END)?;
        events.register(&self.files, FILES, Interest::Readable)
    }

    pub(super) fn deregister(&self, events: &EventLoop) {
        self.child.deregister(events);
        let _ = events.deregister(&self.files);
    }
}

/// How long we have waited for a worker. Time in which we did not run either, as in a paused machine, does not count.
#[derive(Clone, Copy)]
pub(super) struct Wait {
    counted: u64,
    looked: u64,
}

impl Wait {
    pub(super) fn begin(now: u64) -> Self {
        Self { counted: 0, looked: now }
    }

    pub(super) fn look(&mut self, now: u64) {
        self.counted += (now - self.looked).min(2 * LOOK);
        self.looked = now;
    }

    /// When [`Self::tick`] is due.
    pub(super) fn poll_timeout(self) -> u64 {
        self.looked + LOOK
    }

    /// `reading`: how long we took to read the files.
    pub(super) fn is_over(self, reading: u64) -> bool {
        self.counted >= HANG_TIMEOUT + READINGS * reading
    }
}

/// The master of any process, if that is a worker.
pub(super) fn master_of(pid: u32) -> Option<u32> {
    let line = |pid: u32| std::fs::read(format!("/proc/{pid}/cmdline")).ok();
    let parent = sys::process::parent_of(pid)?;
    // The whole line counts: a worker whose master has died has some other parent.
    let mut expected = line(parent)?;
    expected.extend(format!("{ROLE_WORD}\0{WORKER_WORD}\0").bytes());
    (line(pid)? == expected).then_some(parent)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_worker_has_ten_seconds_in_which_the_master_runs() {
        let looks = |pause, reading| {
            let mut wait = Wait::begin(0);
            (1..100).find(|number| {
                wait.look(pause + number * LOOK);
                wait.is_over(reading)
            })
        };
        assert_eq!(looks(0, 0), Some(20));
        assert_eq!(looks(0, LOOK), Some(24));
        assert_eq!(looks(100 * HANG_TIMEOUT, 0), Some(19));
    }
}
