//! An outlet is one open log target: a queue in memory and a thread that sends from it.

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
use haproxy_cfg::model::section::{self, RingTimeouts};
use haproxy_cfg::model::server::ClientTls;
use nix::errno::Errno;
use nix::sys::socket::{MsgFlags, MultiHeaders, SockaddrStorage, sendmmsg};
use proxy_io::lock::lock;
use sys::logging::Unblocked;
use tokio::sync::Notify;

use super::stream::{ServerAddress, SharedTlsSettings, Stream};

/// The bytes that may be queued for a target, unless a ring's `size` or `log-bufsize` is larger.
const QUEUE_CAPACITY: usize = 4 << 20;
/// How long the thread waits for more lines, to send them as one batch.
const BATCH_DELAY: Duration = Duration::from_millis(5);
/// How often an idle connection is checked: a server that stops may wait until we close our side too.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of datagrams per system call.
const DATAGRAMS_PER_CALL: usize = 128;
/// A receiver that accepts nothing for this long loses the rest of the batch.
const SEND_TIMEOUT: Duration = Duration::from_millis(200);
/// The largest atomic write to a pipe. In a longer write, the output of other processes may land in the middle of a
/// line.
const PIPE_BUF: usize = 4096;
/// The size of a ring for which no `ring` section sets one.
const DEFAULT_RING_SIZE: usize = 1 << 20;

/// Concatenated lines, and the end offset of each.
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

    /// Groups whole lines into chunks of at most `limit` bytes; a longer line is a chunk of its own.
    fn chunks(&self, limit: usize) -> impl Iterator<Item = &[u8]> {
        let (mut start, mut ends) = (0, &self.ends[..]);
        std::iter::from_fn(move || {
            let count = ends.partition_point(|end| end - start <= limit).max(1);
            let end = *ends.get(count - 1)?;
            let chunk = &self.bytes[start..end];
            (start, ends) = (end, &ends[count..]);
            Some(chunk)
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
    /// The `size` of its ring, or `log-bufsize`.
    capacity: usize,
    timeouts: RingTimeouts,
    /// The thread is asleep and must be woken.
    idle: bool,
    /// Lines that the thread has taken are not sent yet.
    busy: bool,
    /// The outlet is no longer used: the thread exits when everything is sent.
    closed: bool,
    /// The thread could not be started; the next line tries again.
    lacks_thread: bool,
}

/// An open log target.
#[derive(Debug)]
pub(super) struct Outlet {
    sink: Sink,
    /// The TLS settings, which a ring's server may have.
    tls: Option<SharedTlsSettings>,
    /// The thread holds this lock as long as it runs.
    writer: Mutex<Writer>,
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
        let writer = Mutex::new(Writer::open(&sink, tls.as_ref(), rings));
        let outlet = Arc::new(Self {
            sink,
            tls,
            writer,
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

    /// Whether the outlet has this sink and these TLS settings.
    pub(super) fn is(&self, sink: &Sink, tls: Option<&ClientTls>) -> bool {
        self.sink == *sink && self.tls.as_deref().map(lock).as_deref().map(Arc::as_ref) == tls
    }

    /// Replaces the TLS settings, also for queued lines, if the outlet uses TLS to this sink.
    pub(super) fn update_tls(&self, sink: &Sink, tls: &ClientTls) {
        if let Some(own) = self.tls.as_ref().filter(|_| self.sink == *sink) {
            *lock(own) = Arc::new(tls.clone());
        }
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Applies the size and the timeouts of the ring whose server this is.
    pub(super) fn serve_ring(&self, ring: &section::Ring) {
        self.reserve(ring.size);
        self.lock().timeouts = ring.timeouts;
    }

    /// Raises the queue's capacity to at least this many bytes.
    pub(super) fn reserve(&self, size: usize) {
        let mut queue = self.lock();
        queue.capacity = queue.capacity.max(size);
    }

    /// Queues a line. `false`: it did not fit.
    pub(super) fn push(self: &Arc<Self>, line: &[u8]) -> bool {
        let mut queue = self.lock();
        if std::mem::take(&mut queue.lacks_thread) {
            drop(queue);
            // The first failure was already logged.
            let _ = self.start();
            queue = self.lock();
        }
        if queue.batch.bytes.len() + line.len() > queue.capacity.max(QUEUE_CAPACITY) {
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

    /// Closes the outlet once its queue is empty: no configuration names it any more.
    pub(super) fn close(&self) {
        self.lock().closed = true;
        self.filled.notify_one();
    }

    /// Waits up to `timeout` until everything is sent.
    pub(super) fn flush(&self, timeout: Duration) {
        let waiting = |queue: &mut Queue| queue.busy || !queue.batch.ends.is_empty();
        // The caller is about to exit, so a timeout makes no difference.
        drop(self.emptied.wait_timeout_while(self.lock(), timeout, waiting));
    }

    fn run(&self) {
        let mut writer = lock(&self.writer);
        let (mut taken, mut has_logged) = (Batch::default(), false);
        loop {
            let mut queue = self.lock();
            queue.busy = false;
            if queue.batch.ends.is_empty() {
                self.emptied.notify_all();
                queue.idle = true;
                let empty = |queue: &mut Queue| queue.batch.ends.is_empty() && !queue.closed;
                if let Writer::Stream(stream) = &mut *writer
                    && stream.is_open()
                {
                    let waited = self.filled.wait_timeout_while(queue, IDLE_CHECK_INTERVAL, empty);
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
            std::thread::sleep(BATCH_DELAY);
            queue = self.lock();
            std::mem::swap(&mut queue.batch, &mut taken);
            queue.busy = true;
            if let Writer::Stream(stream) = &mut *writer {
                stream.timeouts = queue.timeouts;
            }
            drop(queue);
            let mut send_error = None;
            let lost = writer.send(&taken, &|| self.lock().closed, &mut send_error);
            if let Some(error) = send_error.filter(|_| !has_logged) {
                has_logged = true;
                self.log_loss(&error);
            }
            self.dropped.fetch_add(lost, Ordering::Relaxed);
            taken.clear();
        }
    }

    /// Logs to standard error why datagrams cannot be sent.
    fn log_loss(&self, error: &io::Error) {
        let to = match &self.sink {
            Sink::Udp(to) => to.to_string(),
            Sink::Unix(path) => path.display().to_string(),
            Sink::Abstract(name) => format!("abns@{}", name.escape_ascii()),
            _ => return,
        };
        log::warn!("log lines for {to} are dropped while it is unreachable: {error}");
    }
}

/// The socket, file or ring that an outlet writes to.
enum Writer {
    Udp(Option<UdpSocket>, SocketAddr),
    Unix(Option<UnixDatagram>, UnixAddress),
    File(Option<Box<dyn io::Write + Send>>),
    Stream(Stream),
    Ring(Arc<Rings>, String),
}

impl fmt::Debug for Writer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Writer").finish_non_exhaustive()
    }
}

impl Writer {
    fn open(sink: &Sink, tls: Option<&SharedTlsSettings>, rings: &Arc<Rings>) -> Self {
        match sink {
            Sink::Udp(to) => Self::Udp(udp(*to).ok(), *to),
            Sink::Unix(path) => Self::local(UnixAddress::from_pathname(path)),
            Sink::Abstract(name) => Self::local(UnixAddress::from_abstract_name(name)),
            // Do not duplicate these: a daemon closes them, and its parent may be waiting for that.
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
            // Unusable settings were rejected when the configuration was loaded.
            Sink::Tcp(to, counted, source) => {
                Stream::new(ServerAddress::Ip(*to, source.clone()), *counted, tls)
                    .map_or(Self::File(None), Self::Stream)
            }
            Sink::UnixStream(path, counted) => {
                Stream::new(ServerAddress::Unix(path.clone()), *counted, tls)
                    .map_or(Self::File(None), Self::Stream)
            }
            // Each server of the backend has its own outlet.
            Sink::Backend(_) => Self::File(None),
            Sink::Ring(name) => {
                rings.add(name);
                Self::Ring(Arc::clone(rings), name.clone())
            }
        }
    }

    /// A writer to a Unix socket. If the name is too long, all lines are dropped.
    fn local(to: io::Result<UnixAddress>) -> Self {
        to.map_or(Self::File(None), |to| Self::Unix(unix(&to).ok(), to))
    }

    /// Sends a batch and returns the number of lost lines. `is_closed`: the outlet is no longer used. `send_error` is
    /// set if the receiver of datagrams is unreachable.
    fn send(
        &mut self,
        batch: &Batch,
        is_closed: &dyn Fn() -> bool,
        send_error: &mut Option<io::Error>,
    ) -> u64 {
        let all = batch.ends.len() as u64;
        match self {
            Self::Udp(socket, to) => {
                if socket.is_none() {
                    *socket = udp(*to).map_err(|error| *send_error = Some(error)).ok();
                }
                let Some(socket) = socket else { return all };
                let lines: Vec<_> = batch.lines().map(|line| [IoSlice::new(line)]).collect();
                let (mut next, mut lost) = (0, 0);
                while next < lines.len() {
                    let group = &lines[next..lines.len().min(next + DATAGRAMS_PER_CALL)];
                    match send_datagrams(socket, group, *to) {
                        Ok(sent) => next += sent.max(1),
                        Err(Errno::EINTR) => {}
                        Err(error) => {
                            if !matches!(error, Errno::EAGAIN | Errno::EMSGSIZE) {
                                *send_error = Some(error.into());
                            }
                            (next, lost) = (next + 1, lost + 1);
                        }
                    }
                }
                lost
            }
            Self::Unix(socket, to) => {
                // The path may belong to a new daemon by now, even if the old one's socket is still open.
                *socket = unix(to).ok().or_else(|| socket.take());
                let mut sent = 0;
                for line in batch.lines() {
                    let outcome = socket.as_ref().map(|socket| socket.send(line));
                    match outcome {
                        Some(Ok(_)) => sent += 1,
                        // The receiver is not reading: the rest of the batch would only time out too.
                        Some(Err(error)) if error.kind() == io::ErrorKind::WouldBlock => break,
                        // The receiver may have restarted with a new socket.
                        _ => {
                            *socket = unix(to).map_err(|error| *send_error = Some(error)).ok();
                            let Some(socket) = socket else { break };
                            sent += u64::from(socket.send(line).is_ok());
                        }
                    }
                }
                all - sent
            }
            Self::File(file) => {
                let Some(file) = file else { return all };
                if batch.chunks(PIPE_BUF).all(|chunk| file.write_all(chunk).is_ok()) {
                    0
                } else {
                    all
                }
            }
            Self::Stream(stream) => all - stream.send(batch.lines(), is_closed),
            Self::Ring(rings, name) => {
                rings.push(name, batch.lines());
                0
            }
        }
    }
}

/// Sends each line as a datagram, and returns how many were sent.
fn send_datagrams(
    socket: &UdpSocket,
    lines: &[[IoSlice<'_>; 1]],
    to: SocketAddr,
) -> nix::Result<usize> {
    let mut headers = MultiHeaders::<SockaddrStorage>::preallocate(lines.len(), None);
    let to = vec![Some(SockaddrStorage::from(to)); lines.len()];
    let flags = MsgFlags::MSG_NOSIGNAL;
    sendmmsg(socket.as_raw_fd(), &mut headers, lines, to, [], flags).map(Iterator::count)
}

/// Opens an unconnected socket. Connecting would fix its source address, which may go away or stop matching the route.
fn udp(to: SocketAddr) -> io::Result<UdpSocket> {
    let socket = match to {
        SocketAddr::V4(_) => UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)),
        SocketAddr::V6(_) => UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)),
    }?;
    socket.set_write_timeout(Some(SEND_TIMEOUT))?;
    // Replies are never read.
    socket2::SockRef::from(&socket).set_recv_buffer_size(0)?;
    Ok(socket)
}

fn unix(to: &UnixAddress) -> io::Result<UnixDatagram> {
    let socket = UnixDatagram::unbound()?;
    socket.set_write_timeout(Some(SEND_TIMEOUT))?;
    socket.connect_addr(to)?;
    Ok(socket)
}

/// The ring buffers, which keep messages in memory.
#[derive(Debug, Default)]
pub(super) struct Rings {
    all: Mutex<BTreeMap<String, Ring>>,
    /// Notified when there are new messages.
    pub(super) notify: Notify,
}

#[derive(Debug)]
struct Ring {
    size: usize,
    used: usize,
    lines: VecDeque<Vec<u8>>,
    /// The number of older lines that were evicted.
    evicted: usize,
}

impl Rings {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Ring>> {
        self.all.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn add(&self, name: &str) {
        let ring = || Ring { size: DEFAULT_RING_SIZE, used: 0, lines: VecDeque::new(), evicted: 0 };
        self.lock().entry(name.to_owned()).or_insert_with(ring);
    }

    pub(super) fn remove(&self, name: &str) {
        self.lock().remove(name);
        self.notify.notify_waiters();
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
                ring.evicted += 1;
            }
        }
        self.notify.notify_waiters();
    }

    pub(super) fn names(&self) -> Vec<String> {
        self.lock().keys().cloned().collect()
    }

    /// The lines of a ring from number `from` on, and the number of the next line.
    pub(super) fn read(&self, name: &str, from: usize, terminator: u8) -> Option<(Vec<u8>, usize)> {
        self.lock().get(name).map(|ring| {
            let known = from.saturating_sub(ring.evicted);
            let mut lines = Vec::new();
            for line in ring.lines.iter().skip(known) {
                lines.extend_from_slice(line.strip_suffix(b"\n").unwrap_or(line));
                lines.push(terminator);
            }
            (lines, ring.evicted + ring.lines.len())
        })
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn a_descriptor_gets_whole_lines_in_atomic_writes() {
        let (ours, theirs) = UnixDatagram::pair().unwrap();
        let mut writer = Writer::File(Some(Box::new(File::from(std::os::fd::OwnedFd::from(ours)))));
        let mut batch = Batch::default();
        for length in [2000, 2096, 100, 5000, 10, 20] {
            batch.bytes.resize(batch.bytes.len() + length, b'x');
            batch.ends.push(batch.bytes.len());
        }
        assert_eq!(writer.send(&batch, &|| false, &mut None), 0);
        theirs.set_nonblocking(true).unwrap();
        let writes: Vec<_> = std::iter::from_fn(|| theirs.recv(&mut [0; 10_000]).ok()).collect();
        assert_eq!(writes, [4096, 100, 5000, 30]);
    }

    #[test]
    fn an_idle_connection_is_closed_when_its_server_closes() {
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
    fn a_reconnected_syslog_server_gets_the_queued_lines() {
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
