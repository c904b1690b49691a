//! Waits in a tokio runtime until a descriptor is readable (process ends, netlink, channels), or
//! until one of many is writable (connection attempts).

use std::io;
use std::net::TcpStream;
use std::os::fd::{AsFd, AsRawFd as _, BorrowedFd, OwnedFd, RawFd};
use std::sync::OnceLock;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags, EpollTimeout};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// A TCP connection that can join the event loop. Unlike with tokio's `TcpStream`, urgent data is reported too.
#[derive(Debug)]
pub struct Connection {
    // Dropped before the stream is closed.
    watched: OnceLock<AsyncFd<RawFd>>,
    stream: TcpStream,
}

impl Connection {
    /// Wraps a socket that does not block.
    #[must_use]
    pub fn new(stream: TcpStream) -> Self {
        Self { watched: OnceLock::new(), stream }
    }

    #[inline]
    pub fn stream(&self) -> &TcpStream {
        &self.stream
    }

    /// Its registration, if it has joined the event loop.
    #[inline]
    pub fn watched(&self) -> Option<&AsyncFd<RawFd>> {
        self.watched.get()
    }

    /// Its registration. The first call must be made in a tokio runtime with I/O.
    ///
    /// # Errors
    /// The registration failed.
    #[inline]
    pub fn watch(&self) -> io::Result<&AsyncFd<RawFd>> {
        self.watched().map_or_else(|| self.register(), Ok)
    }

    fn register(&self) -> io::Result<&AsyncFd<RawFd>> {
        let interest = Interest::READABLE | Interest::WRITABLE | Interest::PRIORITY;
        // SAFETY: the stream owns the descriptor and outlives the registration. Neither can be replaced: only shared
        // references are given out.
        let watched = unsafe { AsyncFd::register_with_interest(self.stream.as_raw_fd(), interest) };
        let watched = watched.map_err(io::Error::from)?;
        Ok(self.watched.get_or_init(|| watched))
    }
}

/// Waits until a descriptor is readable.
///
/// It owns a duplicate, so that either can be closed independently.
#[derive(Debug)]
pub struct Readiness(AsyncFd<OwnedFd>);

impl Readiness {
    /// Registers the descriptor. Must be called in a tokio runtime with I/O.
    ///
    /// # Errors
    /// No descriptor left, or one that cannot be polled (a file).
    pub fn new(descriptor: impl AsFd) -> io::Result<Self> {
        let own = descriptor.as_fd().try_clone_to_owned()?;
        // SAFETY: the descriptor is open, has no other owner, and stays open until this is dropped:
        // the `OwnedFd` is not accessible.
        let watched = unsafe { AsyncFd::register_with_interest(own, Interest::READABLE) };
        Ok(Self(watched.map_err(io::Error::from)?))
    }

    /// Waits until there is data, an end of file or an error. Reports again what was not read.
    ///
    /// # Errors
    /// The runtime is shutting down.
    pub async fn readable(&self) -> io::Result<()> {
        loop {
            let mut guard = self.0.readable().await?;
            // tokio reports each arrival once; a caller that does not read everything would hang.
            if poll_once(self.0.get_ref()) != Ok(0) {
                guard.retain_ready();
                return Ok(());
            }
            guard.clear_ready();
        }
    }
}

/// Whether there is data, a client to accept, an end of file or an error. Does not wait.
pub fn is_readable(descriptor: impl AsFd) -> bool {
    poll_once(descriptor) == Ok(1)
}

/// Polls one descriptor, and returns 1 if it is readable. A signal can make it fail, although it does not wait.
fn poll_once(descriptor: impl AsFd) -> nix::Result<i32> {
    poll(&mut [PollFd::new(descriptor.as_fd(), PollFlags::POLLIN)], PollTimeout::ZERO)
}

/// An epoll set of many descriptors, each reported once when it becomes writable.
///
/// The runtime only polls the set. So a short-lived socket costs one system call, and neither a
/// task nor a registration in the runtime.
#[derive(Debug)]
pub struct WritableSet {
    set: Epoll,
    /// A duplicate of the set's descriptor, registered with the runtime.
    watched: AsyncFd<OwnedFd>,
}

/// A writable descriptor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Writable {
    /// Its token in the [`WritableSet`].
    pub token: u64,
    /// It has an error, or the peer hung up.
    pub failed: bool,
}

/// Polls a few descriptors once: for each, in order, `None` if it is not writable, otherwise
/// whether it has [failed](Writable::failed). Does not wait, and is much cheaper than adding them
/// to a [`WritableSet`].
pub fn writable_now<'a>(descriptors: impl Iterator<Item = BorrowedFd<'a>>) -> Vec<Option<bool>> {
    let mut polled: Vec<PollFd<'_>> =
        descriptors.map(|descriptor| PollFd::new(descriptor, PollFlags::POLLOUT)).collect();
    // It can only fail for lack of memory: nothing is known then.
    let _ = poll(&mut polled, PollTimeout::ZERO);
    let failed = PollFlags::POLLERR | PollFlags::POLLHUP | PollFlags::POLLNVAL;
    let events_of = |one: &PollFd<'_>| one.revents().filter(|flags| !flags.is_empty());
    polled.iter().map(|one| events_of(one).map(|flags| flags.intersects(failed))).collect()
}

/// Maximum number of events per call.
const MAX_EVENTS: usize = 64;

impl WritableSet {
    /// Creates an empty set. Must be called in a tokio runtime with I/O.
    ///
    /// # Errors
    /// No descriptor left.
    pub fn new() -> io::Result<Self> {
        let set = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?;
        let own = set.0.try_clone()?;
        // SAFETY: the descriptor is open, has no other owner, and stays open until this is dropped:
        // the `OwnedFd` is not accessible.
        let watched = unsafe { AsyncFd::register_with_interest(own, Interest::READABLE) };
        Ok(Self { set, watched: watched.map_err(io::Error::from)? })
    }

    /// Adds a descriptor. After it was reported it can simply be closed; before that it must be
    /// [removed](Self::remove): a child process that another thread has just started may hold a
    /// copy, so that closing it here does not remove it from the set.
    ///
    /// # Errors
    /// Out of memory, or the system's limit of watched descriptors is reached.
    pub fn add(&self, descriptor: impl AsFd, token: u64) -> io::Result<()> {
        let flags = EpollFlags::EPOLLOUT | EpollFlags::EPOLLONESHOT;
        Ok(self.set.add(descriptor, EpollEvent::new(flags, token))?)
    }

    /// Removes a descriptor that was not reported yet.
    pub fn remove(&self, descriptor: impl AsFd) {
        // Cannot fail for one that was added.
        let _ = self.set.delete(descriptor);
    }

    /// Reports all writable descriptors. Does not wait.
    pub fn take(&self, mut each: impl FnMut(Writable)) {
        let mut events = [EpollEvent::empty(); MAX_EVENTS];
        loop {
            // Cannot fail with an open set and a valid buffer.
            let count = self.set.wait(&mut events, EpollTimeout::ZERO).unwrap_or(0);
            for event in events.iter().take(count) {
                let failed = EpollFlags::EPOLLERR | EpollFlags::EPOLLHUP;
                each(Writable { token: event.data(), failed: event.events().intersects(failed) });
            }
            if count < MAX_EVENTS {
                return;
            }
        }
    }

    /// Waits until [`take`](Self::take) may report descriptors; all of them must be taken then. May
    /// return without any.
    ///
    /// # Errors
    /// The runtime is shutting down.
    pub async fn writable(&self) -> io::Result<()> {
        self.watched.readable().await?.clear_ready();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::os::unix::net::UnixStream;
    use std::time::Duration;

    use super::*;

    #[test]
    fn real_time_unread_data_is_reported_again() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let (mut here, mut there) = UnixStream::pair().unwrap();
            let readiness = Readiness::new(&here).unwrap();
            let timeout = Duration::from_secs(10);
            let wait = || tokio::time::timeout(timeout, readiness.readable());
            there.write_all(b"ab").unwrap();
            wait().await.unwrap().unwrap();
            here.read_exact(&mut [0]).unwrap();
            wait().await.unwrap().unwrap();
            here.read_exact(&mut [0]).unwrap();
            let nothing = tokio::time::timeout(Duration::from_millis(20), readiness.readable());
            assert!(nothing.await.is_err());
            there.write_all(b"c").unwrap();
            wait().await.unwrap().unwrap();
            here.read_exact(&mut [0]).unwrap();
            drop(there);
            wait().await.unwrap().unwrap();
        });
    }

    fn taken(sockets: &WritableSet) -> Vec<Writable> {
        let mut taken = Vec::new();
        sockets.take(|one| taken.push(one));
        taken.sort_unstable_by_key(|one| one.token);
        taken
    }

    #[test]
    fn real_time_each_of_many_descriptors_is_reported_once() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let sockets = WritableSet::new().unwrap();
            let timeout = Duration::from_secs(10);
            // More than one call of `epoll_wait` returns.
            let pairs: Vec<_> = (0..100).map(|_| UnixStream::pair().unwrap()).collect();
            for (token, (here, _)) in (0..).zip(&pairs) {
                sockets.add(here, token).unwrap();
            }
            tokio::time::timeout(timeout, sockets.writable()).await.unwrap().unwrap();
            let all: Vec<u64> = taken(&sockets).iter().map(|one| one.token).collect();
            assert_eq!(all, (0..100).collect::<Vec<_>>());
            assert_eq!(taken(&sockets), [], "they were already reported");
        });
    }

    #[test]
    fn writable_now_reports_full_and_failed_sockets() {
        let (mut here, _there) = UnixStream::pair().unwrap();
        let (left, right) = UnixStream::pair().unwrap();
        drop(right);
        let poll_both = |here: &UnixStream| writable_now([here.as_fd(), left.as_fd()].into_iter());
        assert_eq!(poll_both(&here), [Some(false), Some(true)]);
        here.set_nonblocking(true).unwrap();
        while here.write(&[0; 4096]).is_ok() {}
        assert_eq!(poll_both(&here), [None, Some(true)]);
    }

    #[test]
    fn real_time_descriptor_that_becomes_ready_later_is_reported() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let sockets = WritableSet::new().unwrap();
            let timeout = Duration::from_secs(10);
            let full = |mut stream: &UnixStream| {
                stream.set_nonblocking(true).unwrap();
                while stream.write(&[0; 4096]).is_ok() {}
            };
            let pairs: Vec<_> = (0..3).map(|_| UnixStream::pair().unwrap()).collect();
            for (token, (here, _)) in (0..).zip(&pairs) {
                full(here);
                sockets.add(here, token).unwrap();
            }
            assert_eq!(taken(&sockets), []);
            let idle = tokio::time::timeout(Duration::from_millis(20), sockets.writable());
            assert!(idle.await.is_err());
            for (token, (here, there)) in (0..).zip(pairs) {
                if token == 1 {
                    sockets.remove(&here);
                }
                drop(there);
                if token != 1 {
                    tokio::time::timeout(timeout, sockets.writable()).await.unwrap().unwrap();
                    assert_eq!(taken(&sockets), [Writable { token, failed: true }]);
                }
                assert_eq!(taken(&sockets), []);
            }
        });
    }
}
