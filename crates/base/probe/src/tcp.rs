//! Checks that a server accepts TCP connections.
//!
//! Thousands of these probes can start each second. So they are plain sockets, polled by one task,
//! instead of a task each. Most servers are near and have responded after a few more probes have
//! started, so that one poll is enough; the remaining sockets wait in an epoll set.

use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::rc::Rc;

use socket2::Socket;
use sys::readiness::WritableSet;
use tokio::time::Instant;

use crate::connect::{self, AfterConnect};
use crate::deadline::Deadline;
use crate::outcome::{self, Cause, Errno, Failure, Success};
use crate::target::Target;

/// Connection attempts that are still in progress.
#[derive(Debug, Default)]
pub struct PendingConnects {
    /// Created on first use.
    sockets: Option<Rc<WritableSet>>,
}

impl PendingConnects {
    /// The sockets to wait for; `None` if there were none yet.
    pub fn sockets(&self) -> Option<&Rc<WritableSet>> {
        self.sockets.as_ref()
    }

    /// Adds a connection attempt, identified by `token`.
    ///
    /// # Errors
    /// A local resource is exhausted.
    pub fn add(&mut self, connection: &mut Connection, token: u64) -> Result<(), Cause> {
        let local_error = |error: io::Error| {
            let (step, error) = (outcome::Socket::Create, Errno::of(&error));
            Cause::Socket { step, error }
        };
        let sockets = match &self.sockets {
            Some(sockets) => sockets,
            None => self.sockets.insert(Rc::new(WritableSet::new().map_err(local_error)?)),
        };
        sockets.add(&connection.socket, token).map_err(local_error)?;
        connection.sockets = Some(sockets.clone());
        Ok(())
    }
}

/// A connection attempt. Dropping it closes the socket.
#[derive(Debug)]
pub struct Connection {
    socket: Socket,
    /// The epoll set that the socket is in.
    sockets: Option<Rc<WritableSet>>,
    started: Instant,
    deadline: Deadline,
}

impl Connection {
    /// Starts to connect.
    ///
    /// # Errors
    /// An immediate network error, or a local socket error.
    pub fn begin(target: &Target) -> Result<Self, Failure> {
        let started = Instant::now();
        match connect::begin_tcp(target, AfterConnect::Close, |_| Ok(())) {
            Ok(socket) => {
                let deadline = Deadline::since(started, target.timeout);
                Ok(Self { socket, sockets: None, started, deadline })
            }
            Err(cause) => Err(Failure::new(cause, target.to, started.elapsed())),
        }
    }

    /// Whether it is in the epoll set.
    pub fn is_polled(&self) -> bool {
        self.sockets.is_some()
    }

    /// When it times out.
    pub fn until(&self) -> Instant {
        self.deadline.until()
    }

    /// Called on expiry. Returns whether the timeout was extended because this process was delayed.
    pub fn extend(&mut self, now: Instant) -> bool {
        self.deadline.extend(now)
    }

    /// Takes the result and closes the socket.
    pub fn end(mut self, target: &Target, failed: bool, now: Instant) -> Result<Success, Failure> {
        self.sockets = None;
        let took = now.saturating_duration_since(self.started);
        let error = if failed { self.socket.take_error().unwrap_or_else(Some) } else { None };
        match error {
            None => Ok(Success::new("connected", took)),
            Some(error) => {
                Err(Failure::new(connect::cause(&error, target.timeout), target.to, took))
            }
        }
    }

    /// Fails with a timeout.
    pub fn time_out(self, target: &Target, now: Instant) -> Failure {
        let cause = Cause::Timeout { within: target.timeout };
        Failure::new(cause, target.to, now.saturating_duration_since(self.started))
    }

    /// Fails with another cause.
    pub fn fail(self, target: &Target, cause: Cause) -> Failure {
        Failure::new(cause, target.to, self.started.elapsed())
    }
}

impl AsFd for Connection {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        if let Some(sockets) = &self.sockets {
            sockets.remove(&self.socket);
        }
    }
}
