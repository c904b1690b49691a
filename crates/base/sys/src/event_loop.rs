//! A small event loop: epoll, one timerfd for deadlines in nanoseconds, and an eventfd for
//! wake-ups by other threads.
//!
//! It has no callbacks: [`EventLoop::wait`] returns what is ready. One timer is enough because each
//! role computes its next deadline.

use std::io;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags, EpollTimeout};
use nix::sys::eventfd::{EfdFlags, EventFd};
use nix::sys::timerfd::{ClockId, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags};

use crate::clock::Clock;

/// Initial capacity of the event buffer, which grows when more descriptors are ready at once.
const INITIAL_EVENTS: usize = 64;
/// How late the timer may be set, in nanoseconds.
const MAX_TIMER_DELAY: u64 = 100_000;
const TOKEN_TIMER: u64 = u64::MAX;
const TOKEN_WAKER: u64 = u64::MAX - 1;

/// Identifies a registered descriptor. The two largest values are reserved.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Token(pub u64);

/// The events to wait for. Errors and hang-ups are always reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Interest {
    /// Data to read.
    Readable,
    /// Room to write.
    Writable,
}

impl Interest {
    fn flags(self) -> EpollFlags {
        match self {
            Self::Readable => EpollFlags::EPOLLIN,
            Self::Writable => EpollFlags::EPOLLOUT,
        }
    }
}

/// Why [`EventLoop::wait`] returned, besides ready descriptors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Woken {
    /// The loop's clock, read after waiting, in nanoseconds.
    pub now: u64,
    /// How long ago the deadline was; `None` if it has not passed.
    pub late: Option<Duration>,
    /// A [`Waker`] was used.
    pub waker: bool,
}

/// Wakes an [`EventLoop`] from any thread.
#[derive(Clone, Debug)]
pub struct Waker(Arc<EventFd>);

impl Waker {
    /// Makes the loop's current or next wait return. Never blocks; several calls count as one.
    pub fn wake(&self) {
        // EAGAIN: the counter is at its limit, so the loop wakes anyway.
        let _ = self.0.write(1);
    }
}

/// The event loop, for use by one thread; other threads use the [`Waker`].
#[derive(Debug)]
pub struct EventLoop {
    epoll: Epoll,
    timer: TimerFd,
    waker: Waker,
    clock: Clock,
    /// The deadline that the timer was last set to, also if it has passed.
    armed: Option<u64>,
    events: Vec<EpollEvent>,
}

impl EventLoop {
    /// Creates a loop whose deadlines use `clock`.
    ///
    /// # Errors
    /// Out of descriptors or memory.
    pub fn new(clock: Clock) -> io::Result<Self> {
        let epoll = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?;
        let id = match clock {
            Clock::Monotonic => ClockId::CLOCK_MONOTONIC,
            Clock::Boottime => ClockId::CLOCK_BOOTTIME,
        };
        let timer = TimerFd::new(id, TimerFlags::TFD_CLOEXEC | TimerFlags::TFD_NONBLOCK)?;
        let flags = EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK;
        let waker = Waker(Arc::new(EventFd::from_flags(flags)?));
        epoll.add(&timer, EpollEvent::new(EpollFlags::EPOLLIN, TOKEN_TIMER))?;
        epoll.add(&*waker.0, EpollEvent::new(EpollFlags::EPOLLIN, TOKEN_WAKER))?;
        let events = vec![EpollEvent::empty(); INITIAL_EVENTS];
        Ok(Self { epoll, timer, waker, clock, armed: None, events })
    }

    /// The loop's clock in nanoseconds.
    pub fn now(&self) -> u64 {
        self.clock.now()
    }

    /// A handle that lets other threads wake the loop.
    pub fn waker(&self) -> Waker {
        self.waker.clone()
    }

    /// Registers a descriptor. Deregister it before closing it.
    ///
    /// # Errors
    /// `AlreadyExists` if it is registered, `InvalidInput` for a reserved token, `PermissionDenied`
    /// for a regular file; out of memory.
    pub fn register(&self, fd: impl AsFd, token: Token, interest: Interest) -> io::Result<()> {
        if token.0 >= TOKEN_WAKER {
            return Err(io::Error::from(io::ErrorKind::InvalidInput));
        }
        Ok(self.epoll.add(fd, EpollEvent::new(interest.flags(), token.0))?)
    }

    /// Deregisters a descriptor.
    ///
    /// # Errors
    /// `NotFound` if it is not registered.
    pub fn deregister(&self, fd: impl AsFd) -> io::Result<()> {
        Ok(self.epoll.delete(fd)?)
    }

    /// Waits until a registered descriptor is ready, the deadline (nanoseconds of [`Self::now`])
    /// passes or a waker is used; `None` waits without a deadline. `ready` is replaced by the ready
    /// descriptors, also if the deadline is in the past. A descriptor is reported each time until it
    /// is read (or written); a hang-up or error counts as ready.
    ///
    /// An interrupting signal makes it return early, with what is ready then.
    ///
    /// # Errors
    /// Only programming errors of the loop itself; it cannot be used afterwards.
    pub fn wait(&mut self, deadline: Option<u64>, ready: &mut Vec<Token>) -> io::Result<Woken> {
        ready.clear();
        let passed = deadline.is_some_and(|deadline| deadline <= self.clock.now());
        let mut timeout = if passed { EpollTimeout::ZERO } else { EpollTimeout::NONE };
        if !passed {
            self.arm(deadline)?;
        }
        let count = loop {
            match self.epoll.wait(&mut self.events, timeout) {
                // More may be ready, and callers read all inputs before their timers. The events so far are reported
                // again.
                Ok(count) if count == self.events.len() => {
                    self.events.resize(2 * count, EpollEvent::empty());
                    timeout = EpollTimeout::ZERO;
                }
                Ok(count) => break count,
                // This also happens when a stopped process resumes, and input may have arrived meanwhile.
                Err(Errno::EINTR) => timeout = EpollTimeout::ZERO,
                Err(error) => return Err(error.into()),
            }
        };
        let now = self.clock.now();
        let mut waker = false;
        for event in &self.events[..count] {
            match event.data() {
                // The timer need not be read: the next wait that sleeps has another deadline, and setting the timer
                // clears the expiry.
                TOKEN_TIMER => {}
                TOKEN_WAKER => {
                    let _ = self.waker.0.read();
                    waker = true;
                }
                token => ready.push(Token(token)),
            }
        }
        let late = deadline.and_then(|deadline| now.checked_sub(deadline));
        Ok(Woken { now, late: late.map(Duration::from_nanos), waker })
    }

    fn arm(&mut self, deadline: Option<u64>) -> io::Result<()> {
        if self.armed == deadline {
            return Ok(());
        }
        match deadline {
            Some(deadline) => self.set_timer(deadline)?,
            None => self.timer.unset()?,
        }
        self.armed = deadline;
        Ok(())
    }

    /// Sets a relative timeout, not the absolute deadline. libfaketime, which is used to test wrong clocks, shifts the
    /// absolute deadlines of every clock: the timer would be an hour late, or rejected.
    fn set_timer(&self, deadline: u64) -> io::Result<()> {
        // If the thread is preempted after reading the clock, the timer is late by that time, so retry.
        for _ in 0..3 {
            let now = self.clock.now();
            // A time of zero would disarm the timer.
            let left = Duration::from_nanos(deadline.saturating_sub(now).max(1));
            self.timer.set(Expiration::OneShot(left.into()), TimerSetTimeFlags::empty())?;
            if self.clock.now().saturating_sub(now) <= MAX_TIMER_DELAY {
                break;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixDatagram;
    use std::thread;

    use super::*;

    const MILLISECOND: u64 = 1_000_000;

    fn event_loop() -> (EventLoop, Vec<Token>) {
        (EventLoop::new(Clock::Monotonic).unwrap(), Vec::new())
    }

    #[test]
    fn one_wait_reports_all_that_are_ready() {
        let (mut timing, mut ready) = event_loop();
        let all: Vec<_> = (0..200).map(|_| EventFd::from_value(1).unwrap()).collect();
        for (token, one) in (0..).zip(&all) {
            timing.register(one, Token(token), Interest::Readable).unwrap();
        }
        timing.wait(None, &mut ready).unwrap();
        assert_eq!(ready.len(), all.len());
    }

    #[test]
    fn a_deadline_is_not_early() {
        for clock in [Clock::Monotonic, Clock::Boottime] {
            let mut timing = EventLoop::new(clock).unwrap();
            let mut ready = Vec::new();
            let deadline = timing.now() + 2 * MILLISECOND + 345;
            let woken = timing.wait(Some(deadline), &mut ready).unwrap();
            assert_eq!(woken.late, Some(Duration::from_nanos(woken.now - deadline)));
            assert!(!woken.waker);
        }
    }

    #[test]
    fn a_deadline_is_kept_under_libfaketime() {
        for offset in ["-1h", "+1000d"] {
            let run = std::process::Command::new("timeout")
                .args(["20", "faketime", "-m", "--exclude-monotonic", "-f", offset])
                .arg(std::env::current_exe().unwrap())
                .arg("a_deadline_is_not_early")
                .output()
                .unwrap();
            assert!(
                String::from_utf8_lossy(&run.stdout).contains(" 1 passed"),
                "{offset}: {run:?}"
            );
        }
    }

    #[test]
    fn a_changed_deadline_replaces_the_old_one() {
        let (mut timing, mut ready) = event_loop();
        let (near, far) = (timing.now() + 3 * MILLISECOND, timing.now() + 3_600_000 * MILLISECOND);
        timing.waker().wake();
        assert!(timing.wait(Some(far), &mut ready).unwrap().late.is_none());
        assert!(timing.wait(Some(near), &mut ready).unwrap().late.is_some());
        // The old expiry must not affect the next wait.
        timing.waker().wake();
        let woken = timing.wait(Some(far), &mut ready).unwrap();
        assert!(woken.waker && woken.late.is_none());
    }

    #[test]
    fn expired_timer_does_not_end_a_later_wait() {
        let (mut timing, mut ready) = event_loop();
        for _ in 0..3 {
            let deadline = timing.now() + 2 * MILLISECOND;
            assert!(timing.wait(Some(deadline), &mut ready).unwrap().late.is_some());
        }
        timing.waker().wake();
        assert!(timing.wait(None, &mut ready).unwrap().waker);
        assert_eq!(timing.epoll.wait(&mut timing.events, EpollTimeout::ZERO), Ok(0));
    }

    #[test]
    fn a_past_deadline_still_reports_ready_descriptors() {
        let (mut timing, mut ready) = event_loop();
        let (here, there) = UnixDatagram::pair().unwrap();
        timing.register(&here, Token(7), Interest::Readable).unwrap();
        let woken = timing.wait(Some(0), &mut ready).unwrap();
        assert!(woken.late.is_some() && ready.is_empty());
        there.send(b"x").unwrap();
        let woken = timing.wait(Some(1), &mut ready).unwrap();
        assert!(woken.late.is_some());
        assert_eq!(ready, [Token(7)]);
        timing.deregister(&here).unwrap();
        timing.wait(Some(1), &mut ready).unwrap();
        assert!(ready.is_empty());
    }

    #[test]
    fn reserved_tokens_are_rejected() {
        let (timing, _) = event_loop();
        let (here, _there) = UnixDatagram::pair().unwrap();
        assert!(timing.register(&here, Token(u64::MAX), Interest::Readable).is_err());
    }

    #[test]
    fn a_hang_up_is_reported() {
        let (mut timing, mut ready) = event_loop();
        let (here, there) = std::os::unix::net::UnixStream::pair().unwrap();
        timing.register(&here, Token(1), Interest::Readable).unwrap();
        drop(there);
        timing.wait(None, &mut ready).unwrap();
        assert_eq!(ready, [Token(1)]);
    }

    #[test]
    fn another_thread_wakes_a_wait_without_deadline() {
        let (mut timing, mut ready) = event_loop();
        let waker = timing.waker();
        let thread = thread::spawn(move || {
            waker.wake();
            waker.wake();
        });
        assert!(timing.wait(None, &mut ready).unwrap().waker);
        thread.join().unwrap();
        // The second call leaves at most one more wake-up.
        timing.wait(Some(1), &mut ready).unwrap();
        assert!(!timing.wait(Some(1), &mut ready).unwrap().waker);
    }
}
