//! A parent's handle to a child process that it controls through a channel: a role, the proxy's worker, or the
//! certificate writer.

use std::io;
use std::os::fd::RawFd;
use std::time::Duration;

use control::supervisor::fd;
use sys::channel::{Channel, Incoming};
use sys::clock::Clock;
use sys::event_loop::{EventLoop, Interest, Token};
use sys::process::{Child, Command};

use super::SIGKILL;
use super::upgrade::{self, Handover};

/// A child that crosses a live upgrade: its pid, its pidfd and the descriptor of its channel.
pub type InheritedChild = (u32, RawFd, RawFd);

/// A child process and the parent's end of its channel.
pub struct ChildHandle {
    pub process: Child,
    pub channel: Channel,
    /// Nanoseconds on the monotonic clock; 0 for an inherited child.
    started_at: u64,
}

impl ChildHandle {
    /// Starts `command` with the second channel of a pair, which the child takes with [`parent_channel`]. The caller
    /// creates the pair, so that it can queue messages before the child runs.
    ///
    /// # Errors
    /// Out of processes, descriptors or memory.
    pub fn spawn(command: Command, (ours, theirs): (Channel, Channel)) -> io::Result<Self> {
        let started_at = Clock::Monotonic.now();
        let command = command.descriptor(theirs.into(), fd::CHANNEL);
        let process = command.spawn().map_err(io::Error::other)?;
        Ok(Self { process, channel: ours, started_at })
    }

    /// Takes over a child that the previous binary passed to [`Self::hand_over`].
    ///
    /// # Errors
    /// A descriptor was not inherited, or was already taken.
    pub fn inherit((pid, pidfd, channel): InheritedChild) -> io::Result<Self> {
        let channel = inherit_channel(channel)?;
        let process = upgrade::inherit_process(pid, pidfd)?;
        Ok(Self { process, channel, started_at: 0 })
    }

    /// Passes the child on to the next binary.
    pub fn hand_over<'a>(&'a self, handover: &mut Handover<'a>) -> InheritedChild {
        (self.pid(), handover.keep(&self.process), handover.keep(&self.channel))
    }

    pub fn pid(&self) -> u32 {
        self.process.id()
    }

    /// How long the child has run at `now`, in nanoseconds on the monotonic clock.
    pub fn uptime(&self, now: u64) -> Duration {
        Duration::from_nanos(now.saturating_sub(self.started_at))
    }

    /// Makes `events` report the child's messages and its exit with these tokens.
    pub fn register(&self, events: &EventLoop, message: Token, exit: Token) -> io::Result<()> {
        events.register(&self.channel, message, Interest::Readable)?;
        events.register(&self.process, exit, Interest::Readable)
    }

    /// Undoes [`Self::register`], or whatever part of it is still in effect.
    pub fn deregister(&self, events: &EventLoop) {
        let _ = events.deregister(&self.channel);
        let _ = events.deregister(&self.process);
    }

    /// The child's next message, if one is queued.
    pub fn receive(&self, events: &EventLoop) -> io::Result<Option<Vec<u8>>> {
        match self.channel.receive()? {
            Incoming::Message { bytes, .. } => Ok(Some(bytes)),
            Incoming::Empty => Ok(None),
            Incoming::Closed => {
                // A closed channel stays readable forever. The pidfd reports the exit.
                let _ = events.deregister(&self.channel);
                Ok(None)
            }
        }
    }

    /// Sends SIGKILL.
    pub fn kill(&self) -> io::Result<()> {
        self.process.signal(SIGKILL)
    }

    /// Kills the child and, if that was permitted, blocks until it has exited.
    pub fn kill_and_wait(&mut self) {
        let _ = self.kill().and_then(|()| self.process.wait());
    }
}

/// In a child: takes its end of the channel to the parent.
pub fn parent_channel() -> io::Result<Channel> {
    inherit_channel(fd::CHANNEL)
}

/// Takes a channel that was inherited under this descriptor number.
pub fn inherit_channel(descriptor: RawFd) -> io::Result<Channel> {
    sys::inherited::take(descriptor).and_then(Channel::from_fd)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_message_and_exit_are_reported_and_a_closed_channel_is_not() {
        const MESSAGE: Token = Token(1);
        const EXIT: Token = Token(2);
        let command = Command::new("/bin/sh").args(["-c", "printf ready >&3"]);
        let mut child = ChildHandle::spawn(command, Channel::pair().unwrap()).unwrap();
        let mut events = EventLoop::new(Clock::Monotonic).unwrap();
        child.register(&events, MESSAGE, EXIT).unwrap();
        assert!(child.process.wait().unwrap().success());

        assert_eq!(child.receive(&events).unwrap().unwrap(), b"ready");
        assert_eq!(child.receive(&events).unwrap(), None);
        let mut ready = Vec::new();
        events.wait(Some(events.now() + 10_000_000_000), &mut ready).unwrap();
        assert_eq!(ready, [EXIT]);
    }
}
