//! One target of log lines: a queue in memory and a thread that empties it.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::fs::File;
use std::io::{self, IoSlice, Write as _};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::os::fd::AsRawFd as _;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr as UnixAddress, UnixDatagram};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use haproxy_cfg::model::log::Sink;
use haproxy_cfg::model::server::ClientTls;
use nix::errno::Errno;
use nix::sys::socket::{MsgFlags, MultiHeaders, SockaddrStorage, sendmmsg};
use proxy_io::lock::lock;
use sys::logging::Unblocked;
use tokio::sync::Notify;

use super::stream::{Renewable, Stream, To};

/// Bytes that may wait for a target, unless it is the server of a larger ring.
const ROOM: usize = 4 << 20;
/// Before it takes lines the thread waits this long for more, so that they leave together.
const GATHER: Duration = Duration::from_millis(5);
/// A connection without lines is looked at so often: a server that stops may wait until we close it too.
const LOOK: Duration = Duration::from_secs(1);
/// So many datagrams go with one system call.
const TOGETHER: usize = 128;
/// A receiver that takes nothing for so long loses the rest of the batch.
const PATIENCE: Duration = Duration::from_millis(200);
/// A pipe takes so many bytes in one piece (`PIPE_BUF`). In a longer write, what other processes write to it
/// may land in the middle of a line.
const ATOMIC: usize = 4096;
/// Size of a ring that no `ring` section gives one.
const RING: usize = 1 << 20;

/// Lines one after the other, and where each ends.
#[derive(Debug, Default)]
struct Batch {
    bytes: Vec<u8>,
    ends: Vec<usize>,
}

impl Batch {
    fn lines(&self) -> impl Iterator<Item = &[u8]> {
        let mut start = 0;
        self.ends.iter().map(move |&end| {
            let line = &self.bytes[start..end];
            start = end;
            line
        })
    }

    /// Whole lines, as many together as fit in `most` bytes; a longer line goes alone.
    fn pieces(&self, most: usize) -> impl Iterator<Item = &[u8]> {
        let (mut start, mut ends) = (0, &self.ends[..]);
        std::iter::from_fn(move || {
            let count = ends.partition_point(|end| end - start <= most).max(1);
            let end = *ends.get(count - 1)?;
            let piece = &self.bytes[start..end];
            (start, ends) = (end, &ends[count..]);
            Some(piece)
        })
    }

    fn clear(&mut self) {
        self.bytes.clear();
        self.ends.clear();
    }
}

#[derive(Debug, Default)]
struct Queue {
    batch: Batch,
    /// The `size` of its ring.
    room: usize,
    /// The thread sleeps, and wants to be woken.
    idle: bool,
    /// Lines that the thread has taken are not sent yet.
    busy: bool,
    /// Nobody writes there any more: the thread ends when everything is sent.
    over: bool,
    /// There was no thread to be had: the next line tries again.
    lacks_thread: bool,
}

/// A target.
#[derive(Debug)]
pub(super) struct Outlet {
    sink: Sink,
    /// A server of a ring may speak TLS.
    tls: Option<Renewable>,
    /// The thread holds this lock as long as it runs.
    way: Mutex<Way>,
    dropped: Arc<AtomicU64>,
    queue: Mutex<Queue>,
    /// There is something to send.
    filled: Condvar,
    /// Everything is sent.
    emptied: Condvar,
}

impl Outlet {
    /// Opens a target and starts its thread.
    pub(super) fn open(
        sink: Sink,
        tls: Option<&ClientTls>,
        dropped: &Arc<AtomicU64>,
        rings: &Arc<Rings>,
    ) -> Arc<Self> {
        let tls = tls.map(|tls| Arc::new(Mutex::new(Arc::new(tls.clone()))));
        let way = Mutex::new(Way::open(&sink, tls.as_ref(), rings));
        let outlet = Arc::new(Self {
            sink,
            tls,
            way,
            dropped: Arc::clone(dropped),
            queue: Mutex::default(),
            filled: Condvar::new(),
            emptied: Condvar::new(),
        });
        if let Err(error) = outlet.start() {
            log::error!(
                "log lines for {:?} are queued until a thread can be started: {error}",
                outlet.sink
            );
        }
        outlet
    }

    fn start(self: &Arc<Self>) -> io::Result<()> {
        let ours = Arc::clone(self);
        let started = std::thread::Builder::new().name("log".into()).spawn(move || ours.run());
        self.lock().lacks_thread = started.is_err();
        started.map(drop)
    }

    /// Whether it leads there, and in that way.
    pub(super) fn is(&self, sink: &Sink, tls: Option<&ClientTls>) -> bool {
        self.sink == *sink && self.tls.as_deref().map(lock).as_deref().map(Arc::as_ref) == tls
    }

    /// If it leads there by TLS, it does so with these settings from now on, also for the lines that wait.
    pub(super) fn renew(&self, sink: &Sink, tls: &ClientTls) {
        if let Some(own) = self.tls.as_ref().filter(|_| self.sink == *sink) {
            *lock(own) = Arc::new(tls.clone());
        }
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// So many bytes may wait at least.
    pub(super) fn make_room(&self, size: usize) {
        let mut queue = self.lock();
        queue.room = queue.room.max(size);
    }

    /// Queues a line. `false`: it did not fit.
    pub(super) fn push(self: &Arc<Self>, line: &[u8]) -> bool {
        let mut queue = self.lock();
        if std::mem::take(&mut queue.lacks_thread) {
            drop(queue);
            // The first failure was told.
            let _ = self.start();
            queue = self.lock();
        }
        if queue.batch.bytes.len() + line.len() > queue.room.max(ROOM) {
            return false;
        }
        queue.batch.bytes.extend_from_slice(line);
        let end = queue.batch.bytes.len();
        queue.batch.ends.push(end);
        if queue.idle {
            queue.idle = false;
            drop(queue);
            self.filled.notify_one();
        }
        true
    }

    /// No configuration names it any more.
    pub(super) fn end(&self) {
        self.lock().over = true;
        self.filled.notify_one();
    }

    /// Waits until everything is sent, at most so long.
    pub(super) fn flush(&self, patience: Duration) {
        let waiting = |queue: &mut Queue| queue.busy || !queue.batch.ends.is_empty();
        // Whether it took too long makes no difference to who waits for the end.
        drop(self.emptied.wait_timeout_while(self.lock(), patience, waiting));
    }

    fn run(&self) {
        let mut way = lock(&self.way);
        let (mut taken, mut has_told) = (Batch::default(), false);
        loop {
            let mut queue = self.lock();
            queue.busy = false;
            if queue.batch.ends.is_empty() {
                self.emptied.notify_all();
                queue.idle = true;
                let empty = |queue: &mut Queue| queue.batch.ends.is_empty() && !queue.over;
                if let Way::Stream(stream) = &mut *way
                    && stream.is_open()
                {
                    let waited = self.filled.wait_timeout_while(queue, LOOK, empty);
                    queue = waited.unwrap_or_else(PoisonError::into_inner).0;
                    if empty(&mut queue) {
                        drop(queue);
                        stream.close_if_stale();
                        continue;
                    }
                }
                queue =
                    self.filled.wait_while(queue, empty).unwrap_or_else(PoisonError::into_inner);
                queue.idle = false;
                if queue.batch.ends.is_empty() {
                    return;
                }
            }
            drop(queue);
            std::thread::sleep(GATHER);
            queue = self.lock();
            std::mem::swap(&mut queue.batch, &mut taken);
            queue.busy = true;
            drop(queue);
            let mut why = None;
            let lost = way.send(&taken, &|| self.lock().over, &mut why);
            if let Some(error) = why.filter(|_| !has_told) {
                has_told = true;
                self.tell_loss(&error);
            }
            self.dropped.fetch_add(lost, Ordering::Relaxed);
            taken.clear();
        }
    }

    /// Says on standard error why datagrams do not leave.
    fn tell_loss(&self, error: &io::Error) {
        let to = match &self.sink {
            Sink::Udp(to) => to.to_string(),
            Sink::Unix(path) => path.display().to_string(),
            Sink::Abstract(name) => format!("abns@{}", name.escape_ascii()),
            _ => return,
        };
        log::warn!("log lines for {to} are dropped while it is unreachable: {error}");
    }
}

/// How lines leave.
enum Way {
    Udp(Option<UdpSocket>, SocketAddr),
    Unix(Option<UnixDatagram>, UnixAddress),
    File(Option<Box<dyn io::Write + Send>>),
    Stream(Stream),
    Ring(Arc<Rings>, String),
}

impl fmt::Debug for Way {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Way").finish_non_exhaustive()
    }
}

impl Way {
    fn open(sink: &Sink, tls: Option<&Renewable>, rings: &Arc<Rings>) -> Self {
        match sink {
            Sink::Udp(to) => Self::Udp(udp(*to).ok(), *to),
            Sink::Unix(path) => Self::local(UnixAddress::from_pathname(path)),
            Sink::Abstract(name) => Self::local(UnixAddress::from_abstract_name(name)),
            // No copies of these: a daemon lets go of them, and who has started it may wait for that.
            Sink::Descriptor(1) => Self::File(Some(Box::new(Unblocked::new(io::stdout())))),
            Sink::Descriptor(2) => Self::File(Some(Box::new(Unblocked::new(io::stderr())))),
            Sink::Descriptor(number) => {
                let owned = sys::inherited::take(*number);
                if let Err(error) = &owned {
                    log::warn!(
                        "log lines for fd@{number} are dropped because it is not writable: {error}"
                    );
                }
                Self::File(owned.ok().map(|it| Box::new(File::from(it)) as _))
            }
            // Settings that cannot be used were refused with their file.
            Sink::Tcp(to, counted, source) => {
                Stream::new(To::Ip(*to, source.clone()), *counted, tls)
                    .map_or(Self::File(None), Self::Stream)
            }
            Sink::UnixStream(path, counted) => Stream::new(To::Unix(path.clone()), *counted, tls)
                .map_or(Self::File(None), Self::Stream),
            // Each of its servers has an outlet.
            Sink::Backend(_) => Self::File(None),
            Sink::Ring(name) => {
                rings.add(name);
                Self::Ring(Arc::clone(rings), name.clone())
            }
        }
    }

    /// To a unix socket. A name that is too long for one takes no line.
    fn local(to: io::Result<UnixAddress>) -> Self {
        to.map_or(Self::File(None), |to| Self::Unix(unix(&to).ok(), to))
    }

    /// Sends all; returns how many lines were lost. `over`: nobody writes there any more. `why`: is set if the
    /// receiver of datagrams cannot be reached.
    fn send(&mut self, batch: &Batch, over: &dyn Fn() -> bool, why: &mut Option<io::Error>) -> u64 {
        let all = batch.ends.len() as u64;
        match self {
            Self::Udp(socket, to) => {
                if socket.is_none() {
                    *socket = udp(*to).map_err(|error| *why = Some(error)).ok();
                }
                let Some(socket) = socket else { return all };
                let lines: Vec<_> = batch.lines().map(|line| [IoSlice::new(line)]).collect();
                let (mut next, mut lost) = (0, 0);
                while next < lines.len() {
                    let some = &lines[next..lines.len().min(next + TOGETHER)];
                    match send_together(socket, some, *to) {
                        Ok(sent) => next += sent.max(1),
                        Err(Errno::EINTR) => {}
                        Err(error) => {
                            if !matches!(error, Errno::EAGAIN | Errno::EMSGSIZE) {
                                *why = Some(error.into());
                            }
                            (next, lost) = (next + 1, lost + 1);
                        }
                    }
                }
                lost
            }
            Self::Unix(socket, to) => {
                // The path may lead to another daemon by now, although somebody keeps the last one's socket open.
                *socket = unix(to).ok().or_else(|| socket.take());
                let mut sent = 0;
                for line in batch.lines() {
                    let outcome = socket.as_ref().map(|socket| socket.send(line));
                    match outcome {
                        Some(Ok(_)) => sent += 1,
                        // It takes nothing: the rest of the batch would only wait as long again.
                        Some(Err(error)) if error.kind() == io::ErrorKind::WouldBlock => break,
                        // The receiver may have started anew since: its socket is another one.
                        _ => {
                            *socket = unix(to).map_err(|error| *why = Some(error)).ok();
                            let Some(socket) = socket else { break };
                            sent += u64::from(socket.send(line).is_ok());
                        }
                    }
                }
                all - sent
            }
            Self::File(file) => {
                let Some(file) = file else { return all };
                if batch.pieces(ATOMIC).all(|piece| file.write_all(piece).is_ok()) {
                    0
                } else {
                    all
                }
            }
            Self::Stream(stream) => all - stream.send(batch.lines(), over),
            Self::Ring(rings, name) => {
                rings.push(name, batch.lines());
                0
            }
        }
    }
}

/// Sends each as a datagram; returns how many have left.
fn send_together(
    socket: &UdpSocket,
    lines: &[[IoSlice<'_>; 1]],
    to: SocketAddr,
) -> nix::Result<usize> {
    let mut headers = MultiHeaders::<SockaddrStorage>::preallocate(lines.len(), None);
    let to = vec![Some(SockaddrStorage::from(to)); lines.len()];
    let flags = MsgFlags::MSG_NOSIGNAL;
    sendmmsg(socket.as_raw_fd(), &mut headers, lines, to, [], flags).map(Iterator::count)
}

/// It is not connected: that would fix its own address, which may go away or stop fitting the route.
fn udp(to: SocketAddr) -> io::Result<UdpSocket> {
    let socket = match to {
        SocketAddr::V4(_) => UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)),
        SocketAddr::V6(_) => UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)),
    }?;
    socket.set_write_timeout(Some(PATIENCE))?;
    // Nobody reads what comes back.
    socket2::SockRef::from(&socket).set_recv_buffer_size(0)?;
    Ok(socket)
}

fn unix(to: &UnixAddress) -> io::Result<UnixDatagram> {
    let socket = UnixDatagram::unbound()?;
    socket.set_write_timeout(Some(PATIENCE))?;
    socket.connect_addr(to)?;
    Ok(socket)
}

/// Messages that are kept in memory.
#[derive(Debug, Default)]
pub(super) struct Rings {
    all: Mutex<BTreeMap<String, Ring>>,
    /// Rings when there are new ones.
    pub(super) news: Notify,
}

#[derive(Debug)]
struct Ring {
    size: usize,
    used: usize,
    lines: VecDeque<Vec<u8>>,
    /// Older ones that are forgotten.
    gone: usize,
}

impl Rings {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Ring>> {
        self.all.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn add(&self, name: &str) {
        let ring = || Ring { size: RING, used: 0, lines: VecDeque::new(), gone: 0 };
        self.lock().entry(name.to_owned()).or_insert_with(ring);
    }

    pub(super) fn remove(&self, name: &str) {
        self.lock().remove(name);
        self.news.notify_waiters();
    }

    pub(super) fn resize(&self, name: &str, size: usize) {
        self.add(name);
        if let Some(ring) = self.lock().get_mut(name) {
            ring.size = size;
        }
    }

    fn push<'a>(&self, name: &str, lines: impl Iterator<Item = &'a [u8]>) {
        let mut rings = self.lock();
        let Some(ring) = rings.get_mut(name) else { return };
        for line in lines {
            ring.used += line.len();
            ring.lines.push_back(line.to_vec());
            while ring.used > ring.size {
                let Some(oldest) = ring.lines.pop_front() else { break };
                ring.used -= oldest.len();
                ring.gone += 1;
            }
        }
        self.news.notify_waiters();
    }

    pub(super) fn names(&self) -> Vec<String> {
        self.lock().keys().cloned().collect()
    }

    /// The lines of a ring from this one on, and the number of the next one.
    pub(super) fn read(&self, name: &str, from: usize) -> Option<(Vec<u8>, usize)> {
        self.lock().get(name).map(|ring| {
            let known = from.saturating_sub(ring.gone);
            let lines = ring.lines.iter().skip(known).flatten().copied().collect();
            (lines, ring.gone + ring.lines.len())
        })
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn a_descriptor_gets_whole_lines_in_writes_that_a_pipe_does_not_divide() {
        let (ours, theirs) = UnixDatagram::pair().unwrap();
        let mut way = Way::File(Some(Box::new(File::from(std::os::fd::OwnedFd::from(ours)))));
        let mut batch = Batch::default();
        for length in [2000, 2096, 100, 5000, 10, 20] {
            batch.bytes.resize(batch.bytes.len() + length, b'x');
            batch.ends.push(batch.bytes.len());
        }
        assert_eq!(way.send(&batch, &|| false, &mut None), 0);
        theirs.set_nonblocking(true).unwrap();
        let writes: Vec<_> = std::iter::from_fn(|| theirs.recv(&mut [0; 10_000]).ok()).collect();
        assert_eq!(writes, [4096, 100, 5000, 30]);
    }

    #[test]
    fn a_connection_that_the_server_closes_ends_without_another_line() {
        let server = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let sink = Sink::Tcp(server.local_addr().unwrap(), false, None);
        let outlet = Outlet::open(sink, None, &Arc::default(), &Arc::default());
        assert!(outlet.push(b"line\n"));
        let (connection, _) = server.accept().unwrap();
        connection.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
        connection.shutdown(std::net::Shutdown::Write).unwrap();
        assert_eq!(io::read_to_string(connection).unwrap(), "line\n");
    }

    #[test]
    fn a_syslog_server_that_comes_back_gets_what_was_logged_meanwhile() {
        let server = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let to = server.local_addr().unwrap();
        let outlet =
            Outlet::open(Sink::Tcp(to, true, None), None, &Arc::default(), &Arc::default());
        let read = |length| {
            let mut got = vec![0; length];
            server.accept().unwrap().0.read_exact(&mut got).unwrap();
            String::from_utf8(got).unwrap()
        };
        assert!(outlet.push(b"first line\n"));
        assert_eq!(read(13), "10 first line");
        // That connection is closed now.
        assert!(outlet.push(b"two\n") && outlet.push(b"three\n"));
        assert_eq!(read(12), "3 two5 three");
    }
}
