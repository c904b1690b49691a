//! Sends log lines to a syslog server over TCP or a Unix stream socket, with or without TLS. Lines wait until the
//! server accepts them.

use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::SocketAddr;
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::path::PathBuf;
use std::sync::{Arc, LazyLock, Mutex};
use std::time::{Duration, Instant};

use haproxy_cfg::model::section::RingTimeouts;
use haproxy_cfg::model::server::{ClientTls, Source};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use proxy_io::lock::lock;
use proxy_transport::sockopt::bind_source;
use proxy_transport::tls;
use sample::Expression;
use socket2::{SockAddr, SockRef, Socket, Type};

use super::connections::{ConnectionList, Entry};

/// This many bytes are written at once, and resent if the connection breaks.
const CHUNK_SIZE: usize = 16 << 10;
/// The timeout of an attempt to write, and the default of `timeout connect`.
const IO_TIMEOUT: Duration = Duration::from_secs(5);
/// The default of `timeout server`. A connection that accepts nothing for this long is replaced: a new one may reach a
/// server that reads.
const STALL_TIMEOUT: Duration = Duration::from_secs(12);
/// Nothing is written while the kernel has retransmitted a packet this many times without an acknowledgement.
const MAX_RETRANSMITS: u8 = 2;
/// Time between two attempts.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The attempts left for a server that no configuration names any more.
const LAST_ATTEMPTS: u32 = 30;
/// The maximum number of reads before each write: a server may send endlessly.
const MAX_READS: usize = 64;

/// The source addresses of this process's connections to log servers.
pub(super) static OWN_CONNECTIONS: LazyLock<ConnectionList> =
    LazyLock::new(ConnectionList::default);

/// The TLS settings for a server. Certificates may be replaced while lines are queued.
pub(super) type SharedTlsSettings = Arc<Mutex<Arc<ClientTls>>>;

pub(super) enum ServerAddress {
    Ip(SocketAddr, Option<Box<Source>>),
    Unix(PathBuf),
}

impl std::fmt::Display for ServerAddress {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Ip(address, _) => address.fmt(formatter),
            Self::Unix(path) => {
                let path = path.as_os_str().as_encoded_bytes().to_vec();
                crate::pool::spec::ConnectAddress::Unix(path).fmt(formatter)
            }
        }
    }
}

/// A reconnecting stream to one log server.
pub(super) struct Stream {
    to: ServerAddress,
    /// Each line has a length prefix instead of a newline.
    octet_counting: bool,
    tls: Option<TlsState>,
    pub(super) timeouts: RingTimeouts,
    open: Option<Connection>,
    /// A failed handshake or an unusable `source` has been logged.
    has_logged_error: bool,
}

struct TlsState {
    newest: SharedTlsSettings,
    /// The settings from which `connector` and `name` were built.
    settings: Arc<ClientTls>,
    connector: Arc<tls::Connector>,
    name: Option<String>,
}

struct Connection {
    socket: Arc<Socket>,
    tls: Option<tls::blocking::Stream>,
    /// The entry in [`OWN_CONNECTIONS`]. `None`: this is a Unix socket.
    own: Option<Entry>,
}

impl Stream {
    /// # Errors
    /// The TLS settings are invalid.
    pub(super) fn new(
        to: ServerAddress,
        octet_counting: bool,
        tls: Option<&SharedTlsSettings>,
    ) -> Result<Self, String> {
        let tls = tls.map(TlsState::new).transpose()?;
        Ok(Self {
            to,
            octet_counting,
            tls,
            timeouts: RingTimeouts::default(),
            open: None,
            has_logged_error: false,
        })
    }

    pub(super) fn is_open(&self) -> bool {
        self.open.is_some()
    }

    /// Closes a connection that the server has closed, or whose TLS settings have been replaced.
    pub(super) fn close_if_stale(&mut self) {
        self.open.take_if(|open| {
            open.has_ended() || self.tls.as_ref().is_some_and(TlsState::is_outdated)
        });
    }

    /// Returns how many lines were sent. `is_closed`: the outlet is no longer used.
    pub(super) fn send<'a>(
        &mut self,
        lines: impl Iterator<Item = &'a [u8]>,
        is_closed: &dyn Fn() -> bool,
    ) -> u64 {
        let mut bytes = Vec::new();
        let mut left = LAST_ATTEMPTS;
        let (mut sent, mut lines) = (0, (1..).zip(lines).peekable());
        while let Some((number, line)) = lines.next() {
            if self.octet_counting {
                let line = line.strip_suffix(b"\n").unwrap_or(line);
                // Writing to memory cannot fail.
                let _ = write!(bytes, "{} ", line.len());
                bytes.extend_from_slice(line);
            } else {
                bytes.extend_from_slice(line);
            }
            if bytes.len() < CHUNK_SIZE && lines.peek().is_some() {
                continue;
            }
            self.close_if_stale();
            let mut rest = &bytes[..];
            // The unsent bytes at the last progress, and its time.
            let mut progress = (self.unsent(rest), Instant::now());
            while let Err(error) = self.write(&mut rest) {
                left -= u32::from(is_closed());
                let unsent = self.unsent(rest);
                if unsent != progress.0 {
                    progress = (unsent, Instant::now());
                }
                // A server that is only slow keeps its connection: it may have got half a line.
                let is_slow =
                    matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted);
                if !is_slow || left == 0 || progress.1.elapsed() >= self.stall_timeout() {
                    (self.open, rest) = (None, &bytes[..]);
                    progress = (rest.len(), Instant::now());
                }
                if left == 0 {
                    return sent;
                }
                if self.open.is_none() {
                    std::thread::sleep(RETRY_DELAY);
                }
            }
            bytes.clear();
            sent = number;
        }
        sent
    }

    fn stall_timeout(&self) -> Duration {
        self.timeouts.server.unwrap_or(STALL_TIMEOUT)
    }

    /// The bytes that the server has yet to receive: the `rest` of a chunk, and what the kernel holds.
    fn unsent(&self, rest: &[u8]) -> usize {
        let held = self.open.as_ref().and_then(|it| sys::accept::unacknowledged(&*it.socket).ok());
        rest.len() + held.unwrap_or(0) as usize
    }

    fn write(&mut self, bytes: &mut &[u8]) -> io::Result<()> {
        let open = match self.open.take() {
            Some(open) => open,
            None => self.connect()?,
        };
        self.open.insert(open).write(bytes)
    }

    fn connect(&mut self) -> io::Result<Connection> {
        let mut attempt = tls::Attempt::default();
        let connected = loop {
            let mut open = self.connect_socket()?;
            if let Some(old) = self.tls.as_mut().filter(|it| it.is_outdated()) {
                *old = TlsState::new(&old.newest).map_err(io::Error::other)?;
                self.has_logged_error = false;
            }
            let Some(TlsState { connector, name, .. }) = &self.tls else { break Ok(open) };
            let socket = Arc::clone(&open.socket);
            match tls::blocking::Stream::connect(connector, name.as_deref(), socket, &mut attempt) {
                Ok(tls) => open.tls = Some(tls),
                Err(_) if attempt.is_retry_due() => continue,
                Err(error) => break Err(error),
            }
            break Ok(open);
        };
        let should_log = !std::mem::replace(&mut self.has_logged_error, connected.is_err());
        connected.inspect_err(|error| {
            if should_log {
                let reason = tls::describe_server_error(error);
                log::warn!("log lines for {} are queued: {reason}", self.to);
            }
        })
    }

    fn connect_socket(&mut self) -> io::Result<Connection> {
        let to = match &self.to {
            ServerAddress::Ip(address, _) => SockAddr::from(*address),
            ServerAddress::Unix(path) => SockAddr::unix(path)?,
        };
        let socket = Socket::new(to.domain(), Type::STREAM, None)?;
        if let ServerAddress::Ip(address, Some(source)) = &self.to {
            bind_source(&SockRef::from(&socket), source, *address).inspect_err(|error| {
                if !std::mem::replace(&mut self.has_logged_error, true) {
                    log::warn!(
                        "log lines for {address} are queued: cannot bind to source address: {error}"
                    );
                }
            })?;
        }
        socket.connect_timeout(&to, self.timeouts.connect.unwrap_or(IO_TIMEOUT))?;
        // A unix socket has no such option.
        let _ = socket.set_tcp_nodelay(true);
        let own = socket.local_addr()?.as_socket().map(|from| OWN_CONNECTIONS.register(from));
        socket.set_write_timeout(Some(IO_TIMEOUT.min(self.stall_timeout())))?;
        socket.set_read_timeout(Some(IO_TIMEOUT))?;
        Ok(Connection { socket: Arc::new(socket), tls: None, own })
    }
}

impl TlsState {
    fn new(newest: &SharedTlsSettings) -> Result<Self, String> {
        let settings = Arc::clone(&lock(newest));
        let name = settings.sni.as_ref().and_then(Expression::constant).map(str::to_owned);
        let connector = tls::new_connector(&settings)?;
        Ok(Self { newest: Arc::clone(newest), settings, connector, name })
    }

    fn is_outdated(&self) -> bool {
        !Arc::ptr_eq(&self.settings, &lock(&self.newest))
    }
}

impl Connection {
    /// Writes all bytes. After an error, `bytes` holds the unwritten rest.
    fn write(&mut self, bytes: &mut &[u8]) -> io::Result<()> {
        if self.is_unresponsive() {
            std::thread::sleep(RETRY_DELAY);
            return Err(ErrorKind::WouldBlock.into());
        }
        self.wait_until_writable()?;
        loop {
            self.tls.as_mut().map(io::Write::flush).transpose()?;
            let taken = match &mut self.tls {
                _ if bytes.is_empty() => return Ok(()),
                Some(tls) => tls.write(bytes)?,
                None => (&*self.socket).write(bytes)?,
            };
            *bytes = &bytes[taken..];
        }
    }

    /// Waits until a third of the kernel's buffer is free, so that a chunk is accepted whole. A replaced connection
    /// still delivers what it has accepted, so half a chunk would give the server duplicate lines and a torn one. A
    /// Unix socket accepts a chunk whole or not at all.
    fn wait_until_writable(&self) -> io::Result<()> {
        if self.own.is_none() {
            return Ok(());
        }
        let timeout = self.socket.write_timeout()?.unwrap_or(IO_TIMEOUT);
        let timeout = PollTimeout::try_from(timeout).unwrap_or(PollTimeout::MAX);
        match poll(&mut [PollFd::new(self.socket.as_fd(), PollFlags::POLLOUT)], timeout)? {
            0 => Err(ErrorKind::WouldBlock.into()),
            _ => Ok(()),
        }
    }

    /// Whether the path to the server seems to have failed silently. The kernel would accept lines for a quarter of an
    /// hour, and lose them all.
    fn is_unresponsive(&self) -> bool {
        let state = |cookie| sys::accept::tcp_state(self.socket.as_raw_fd(), cookie);
        let state = sys::accept::cookie(&*self.socket).ok().and_then(state);
        // Probes count packets that cannot even be sent: our address is gone, or our own firewall drops them.
        state.is_some_and(|it| it.tcpi_retransmits.max(it.tcpi_probes) >= MAX_RETRANSMITS)
    }

    /// Whether the server has closed the connection, so that further writes would be lost. Data from the server is
    /// discarded: unread, it would hide the close, and turn our own close into a reset that drops unsent lines.
    fn has_ended(&mut self) -> bool {
        let _ = self.socket.set_nonblocking(true);
        let mut unwanted = [0; 512];
        let last = std::iter::repeat_with(|| match &mut self.tls {
            Some(tls) => tls.read(&mut unwanted),
            None => (&*self.socket).read(&mut unwanted),
        })
        .take(MAX_READS)
        .find(|result| !matches!(result, Ok(1..)));
        let _ = self.socket.set_nonblocking(false);
        last.is_some_and(|result| result.err().is_none_or(|it| it.kind() != ErrorKind::WouldBlock))
    }
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, TcpListener};
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn a_close_is_detected_behind_unread_data() {
        let (socket, mut server) = Socket::pair(socket2::Domain::UNIX, Type::STREAM, None).unwrap();
        let mut open = Connection { socket: Arc::new(socket), tls: None, own: None };
        server.write_all(b"hello").unwrap();
        assert!(!open.has_ended());
        server.write_all(b"bye").unwrap();
        server.shutdown(std::net::Shutdown::Write).unwrap();
        assert!(open.has_ended());
    }

    #[test]
    fn real_time_a_server_that_stalls_gets_each_line_once_and_whole() {
        let server = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let mut stream =
            Stream::new(ServerAddress::Ip(server.local_addr().unwrap(), None), false, None)
                .unwrap();
        let open = stream.connect().unwrap();
        open.socket.set_write_timeout(Some(Duration::from_millis(10))).unwrap();
        open.socket.set_send_buffer_size(1 << 16).unwrap();
        stream.open = Some(open);
        let lines: Vec<_> = (0..2000).map(|number| format!("{number:999}\n")).collect();
        let all = lines.concat();
        let (stalled, stall) = mpsc::channel();
        let sender = std::thread::spawn(move || {
            // `send` calls this closure after each failed attempt.
            stream.send(lines.iter().map(String::as_bytes), &|| stalled.send(()).is_err())
        });
        stall.recv_timeout(Duration::from_secs(30)).unwrap();
        let mut got = String::new();
        server.accept().unwrap().0.read_to_string(&mut got).unwrap();
        assert!(got == all, "{} of {} bytes", got.len(), all.len());
        assert_eq!(sender.join().unwrap(), 2000);
    }
}
