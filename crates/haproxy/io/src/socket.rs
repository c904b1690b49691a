//! A byte stream of any kind: TCP, a Unix socket, a UDP flow, or memory.

use std::fmt;
use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd as _, OwnedFd};
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf};
use tokio::net::{TcpStream, UnixStream};

use crate::memory;
use crate::tcp::Tcp;
use crate::udp::{FlowState, ServerSocket, UdpFlow};

#[derive(Debug)]
pub struct Socket {
    kind: Kind,
    /// Boxed because most sockets have none, which keeps idle connections small.
    kept: Option<Box<Kept>>,
}

/// Bytes that a socket keeps.
#[derive(Debug, Default)]
struct Kept {
    /// Bytes that were read too early, and will be read again.
    pushed_back: Vec<u8>,
    capture: Option<Capture>,
}

/// Reads shared bytes, such as a cached body, between a prefix and a suffix.
pub struct Reader {
    prefix: Vec<u8>,
    body: Arc<dyn AsRef<[u8]> + Send + Sync>,
    suffix: &'static [u8],
    /// How many bytes were read.
    at: usize,
}

impl Reader {
    /// Reads `prefix`, `body` and `suffix` in turn.
    pub fn new(
        prefix: Vec<u8>,
        body: Arc<dyn AsRef<[u8]> + Send + Sync>,
        suffix: &'static [u8],
    ) -> Self {
        Self { prefix, body, suffix, at: 0 }
    }

    /// The unread bytes of the first part that has any.
    fn next_part(&self) -> &[u8] {
        let mut at = self.at;
        for part in [&self.prefix[..], (*self.body).as_ref(), self.suffix] {
            if at < part.len() {
                return &part[at..];
            }
            at -= part.len();
        }
        &[]
    }

    /// Reads as much as fits, and nothing at the end.
    fn read(&mut self, buffer: &mut ReadBuf<'_>) {
        loop {
            let part = self.next_part();
            let length = part.len().min(buffer.remaining());
            if length == 0 {
                return;
            }
            buffer.put_slice(&part[..length]);
            self.at += length;
        }
    }
}

impl fmt::Debug for Reader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reader").field("at", &self.at).finish_non_exhaustive()
    }
}

impl From<Kind> for Socket {
    fn from(kind: Kind) -> Self {
        Self { kind, kept: None }
    }
}

#[derive(Debug)]
enum Kind {
    Tcp(Tcp),
    Unix(Box<UnixStream>),
    /// Datagrams of a client.
    UdpClient(Box<UdpFlow>),
    /// Datagrams to a server.
    UdpServer(Box<ServerSocket>),
    /// An in-memory pipe to another task on the same thread.
    Pipe(Box<DuplexStream>),
    /// A response from the cache, without a connection.
    Memory(Box<Reader>),
    /// Never receives data or closes. For the proxy's own requests, which have no client.
    Silent,
    /// The socket has failed.
    Disconnected,
}

/// From a non-blocking connection.
impl From<std::net::TcpStream> for Socket {
    fn from(stream: std::net::TcpStream) -> Self {
        Tcp::from(stream).into()
    }
}

impl From<TcpStream> for Socket {
    fn from(stream: TcpStream) -> Self {
        stream.into_std().map_or_else(|_| Self::disconnected(), Self::from)
    }
}

impl From<Tcp> for Socket {
    fn from(stream: Tcp) -> Self {
        Kind::Tcp(stream).into()
    }
}

impl From<Reader> for Socket {
    fn from(reader: Reader) -> Self {
        Kind::Memory(Box::new(reader)).into()
    }
}

impl From<Box<UdpFlow>> for Socket {
    fn from(flow: Box<UdpFlow>) -> Self {
        Kind::UdpClient(flow).into()
    }
}

impl From<ServerSocket> for Socket {
    fn from(outlet: ServerSocket) -> Self {
        Kind::UdpServer(Box::new(outlet)).into()
    }
}

impl From<UnixStream> for Socket {
    fn from(stream: UnixStream) -> Self {
        Kind::Unix(Box::new(stream)).into()
    }
}

impl Socket {
    /// Two connected ends in memory. Each direction buffers `capacity` bytes.
    pub fn pair(capacity: usize) -> (Self, Self) {
        let (one, other) = tokio::io::duplex(capacity);
        (Kind::Pipe(Box::new(one)).into(), Kind::Pipe(Box::new(other)).into())
    }

    /// Registers a non-blocking Unix socket with this thread's event loop.
    ///
    /// # Errors
    /// The event loop cannot watch it.
    pub fn from_unix(socket: OwnedFd) -> io::Result<Self> {
        UnixStream::from_std(socket.into()).map(Self::from)
    }

    /// Connects to a Unix socket. A path that starts with NUL is in the abstract namespace.
    ///
    /// # Errors
    /// The connection failed.
    pub async fn connect_unix(path: impl AsRef<Path>) -> io::Result<Self> {
        UnixStream::connect(path).await.map(Self::from)
    }

    /// The state of the flow, if this is a UDP client.
    pub fn udp_flow(&self) -> Option<&std::sync::Arc<FlowState>> {
        if let Kind::UdpClient(flow) = &self.kind { Some(&flow.state) } else { None }
    }

    /// A socket on which every read and write fails.
    pub fn disconnected() -> Self {
        Kind::Disconnected.into()
    }

    /// A socket on which nothing ever arrives, for requests that have no client.
    pub fn silent() -> Self {
        Kind::Silent.into()
    }

    /// Whether it is a TCP connection outside the event loop. A read that finds nothing would register it.
    pub fn is_fresh(&self) -> bool {
        matches!(&self.kind, Kind::Tcp(stream) if !stream.is_registered())
    }

    /// Makes the kernel send only full packets until the shutdown. Returns `false` unless it is a TCP connection.
    pub fn cork(&mut self) -> bool {
        let Kind::Tcp(stream) = &mut self.kind else { return false };
        stream.cork();
        true
    }

    /// Reads what a new TCP connection has received already, for a task that is about to start.
    pub fn read_ahead(&self) {
        if let Kind::Tcp(stream) = &self.kind {
            stream.read_ahead();
        }
    }

    /// Announces that the next reads will take up to `length` bytes in small pieces.
    pub fn expect_reads(&mut self, length: usize) {
        if let Kind::Tcp(stream) = &mut self.kind {
            stream.expect_reads(length);
        }
    }

    /// Whether the process holds bytes that the next read will return.
    pub fn has_buffered(&self) -> bool {
        self.has_pushed_back() || matches!(&self.kind, Kind::Tcp(stream) if stream.has_buffered())
    }

    fn has_pushed_back(&self) -> bool {
        self.kept.as_ref().is_some_and(|kept| !kept.pushed_back.is_empty())
    }

    /// Whether the next read is known to find a clean end of the stream.
    pub fn is_at_end(&self) -> bool {
        matches!(self, Self { kind: Kind::Tcp(stream), kept: None } if stream.is_at_end())
    }

    /// What a read would find, according to the kernel rather than the event loop: data (`true`) or the end of the stream.
    /// `None`: it has no socket of its own.
    pub fn peek(&self) -> Option<io::Result<bool>> {
        Some(match &self.kind {
            _ if self.has_pushed_back() => Ok(true),
            Kind::Tcp(stream) => stream.peek(),
            _ => self.options()?.peek(&mut [MaybeUninit::uninit()]).map(|length| length > 0),
        })
    }

    /// Announces a [`Self::splice`] into this socket, which will share a packet with the writes before it. If it moves
    /// nothing, those must be flushed.
    pub fn expect_splice(&mut self) {
        if let Kind::Tcp(stream) = &mut self.kind {
            stream.expect_splice();
        }
    }

    /// Forwards up to `limit` bytes to `to` without a buffer, where that is possible and cheaper, and returns their number.
    /// It does not wait. 0: use a read, which also reports an end or an error.
    pub fn splice(&mut self, to: &mut Self, limit: u64) -> usize {
        match (self, to) {
            (
                Self { kind: Kind::Tcp(from), kept: None },
                Self { kind: Kind::Tcp(to), kept: None },
            ) => from.splice(to, limit),
            (
                Self { kind: Kind::Memory(from), kept: None },
                Self { kind: Kind::Tcp(to), kept: None },
            ) => {
                let part = from.next_part();
                let sent = to.splice_from(&part[..limit.min(part.len() as u64) as usize]);
                from.at += sent;
                sent
            }
            _ => 0,
        }
    }

    /// Waits until the kernel has all that was written.
    pub fn poll_sent(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &self.kind {
            Kind::Tcp(stream) => stream.poll_sent(context),
            _ => Poll::Ready(Ok(())),
        }
    }

    /// Pushes bytes back, so that they are read again.
    pub fn unread(&mut self, bytes: &[u8]) {
        let kept = self.kept.get_or_insert_default();
        kept.pushed_back.splice(0..0, bytes.iter().copied());
    }

    /// The OS socket, for setting options. `None` if there is none, or it is shared.
    pub fn options(&self) -> Option<socket2::SockRef<'_>> {
        Some(match &self.kind {
            Kind::Tcp(stream) => stream.socket(),
            Kind::Unix(stream) => (&**stream).into(),
            Kind::UdpServer(outlet) => (&*outlet.socket).into(),
            // Other clients have the same socket.
            Kind::UdpClient(_)
            | Kind::Pipe(_)
            | Kind::Memory(_)
            | Kind::Silent
            | Kind::Disconnected => {
                return None;
            }
        })
    }

    /// Moves the socket from another thread's event loop to this one's.
    pub fn move_to_this_thread(&mut self) -> io::Result<()> {
        match &mut self.kind {
            Kind::Tcp(stream) => stream.move_to_this_thread()?,
            Kind::Unix(stream) => {
                let own = stream.as_fd().try_clone_to_owned()?;
                **stream = UnixStream::from_std(own.into())?;
            }
            Kind::UdpClient(_)
            | Kind::UdpServer(_)
            | Kind::Pipe(_)
            | Kind::Memory(_)
            | Kind::Silent
            | Kind::Disconnected => {}
        }
        Ok(())
    }
}

/// The result of a read or write on a connection that does not exist.
pub fn not_connected<T>() -> Poll<io::Result<T>> {
    Poll::Ready(Err(io::ErrorKind::NotConnected.into()))
}

impl AsyncRead for Socket {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        memory::admit_input()?;
        let this = self.get_mut();
        let before = buffer.filled().len();
        let read = this.poll_bytes(context, buffer);
        if let Some(capture) = this.kept.as_mut().and_then(|kept| kept.capture.as_mut()) {
            capture.record_read(&mut buffer.filled_mut()[before..]);
        }
        read
    }
}

impl Socket {
    fn poll_parts(
        &mut self,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match &mut self.kind {
            Kind::Tcp(stream) => stream.poll_write(context, parts),
            Kind::Unix(stream) => Pin::new(stream).poll_write_vectored(context, parts),
            Kind::Pipe(stream) => Pin::new(stream).poll_write_vectored(context, parts),
            Kind::UdpClient(flow) => Poll::Ready(Ok(flow.send(parts))),
            Kind::UdpServer(outlet) => {
                let datagram: Vec<u8> =
                    parts.iter().flat_map(|part| part.iter().copied()).collect();
                let sent = outlet.socket.poll_send(context, &datagram);
                self.disconnect_on_error(sent)
            }
            Kind::Memory(_) | Kind::Silent | Kind::Disconnected => not_connected(),
        }
    }

    /// The kernel reports an unreachable server only once, but reads must fail too.
    fn disconnect_on_error(&mut self, sent: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        if matches!(sent, Poll::Ready(Err(_))) {
            self.kind = Kind::Disconnected;
        }
        sent
    }

    fn poll_bytes(
        &mut self,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let Some(kept) = &mut self.kept
            && !kept.pushed_back.is_empty()
        {
            let length = kept.pushed_back.len().min(buffer.remaining());
            buffer.put_slice(&kept.pushed_back[..length]);
            kept.pushed_back.drain(..length);
            if kept.pushed_back.is_empty() && kept.capture.is_none() {
                self.kept = None;
            }
            return Poll::Ready(Ok(()));
        }
        match &mut self.kind {
            Kind::Tcp(stream) => stream.poll_read(context, buffer),
            Kind::Unix(stream) => Pin::new(stream).poll_read(context, buffer),
            Kind::Pipe(stream) => Pin::new(stream).poll_read(context, buffer),
            Kind::Memory(reader) => {
                reader.read(buffer);
                Poll::Ready(Ok(()))
            }
            Kind::UdpClient(flow) => flow.poll_read(context, buffer),
            Kind::UdpServer(outlet) => {
                let before = buffer.filled().len();
                // Skip empty datagrams: an empty read would mean the end of the stream.
                while buffer.filled().len() == before {
                    if let Err(error) = ready!(outlet.poll_read(context, buffer)) {
                        // The server is unreachable. The client's next datagram starts a session with another one.
                        self.kind = Kind::Disconnected;
                        return Poll::Ready(Err(error));
                    }
                }
                Poll::Ready(Ok(()))
            }
            Kind::Silent => Poll::Pending,
            Kind::Disconnected => not_connected(),
        }
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        if this.is_capturing() {
            return Pin::new(this).poll_write_vectored(context, &[IoSlice::new(bytes)]);
        }
        match &mut this.kind {
            Kind::Tcp(stream) => stream.poll_write(context, &[IoSlice::new(bytes)]),
            Kind::Unix(stream) => Pin::new(stream).poll_write(context, bytes),
            Kind::Pipe(stream) => Pin::new(stream).poll_write(context, bytes),
            Kind::UdpClient(flow) => Poll::Ready(Ok(flow.send(&[IoSlice::new(bytes)]))),
            Kind::UdpServer(outlet) => {
                let sent = outlet.socket.poll_send(context, bytes);
                this.disconnect_on_error(sent)
            }
            Kind::Memory(_) | Kind::Silent | Kind::Disconnected => not_connected(),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let written = ready!(this.poll_parts(context, parts))?;
        if let Some(capture) = this.kept.as_mut().and_then(|kept| kept.capture.as_mut()) {
            let mut left = written;
            for part in parts {
                let sent = &part[..part.len().min(left)];
                Capture::append(&mut capture.written, sent);
                left -= sent.len();
            }
        }
        Poll::Ready(Ok(written))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        if let Kind::Tcp(stream) = &mut self.get_mut().kind {
            stream.flush();
        }
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.get_mut().kind {
            Kind::Tcp(stream) => stream.poll_shutdown(context),
            Kind::Unix(stream) => Pin::new(stream).poll_shutdown(context),
            Kind::Pipe(stream) => Pin::new(stream).poll_shutdown(context),
            Kind::UdpClient(_) | Kind::UdpServer(_) | Kind::Memory(_) | Kind::Silent => {
                Poll::Ready(Ok(()))
            }
            Kind::Disconnected => not_connected(),
        }
    }
}

/// The first bytes of a connection in both directions, for inspecting its TLS handshake.
#[derive(Debug, Default)]
pub struct Capture {
    /// The bytes that were received.
    pub read: Vec<u8>,
    /// The bytes that were sent.
    pub written: Vec<u8>,
    /// A function that edits received bytes, and the number of reads that it still applies to.
    pub edit: Option<(Edit, u8)>,
}

/// Changes bytes before the reader gets them. The arguments are all captured input, the offset of the new bytes in it,
/// and the new bytes.
pub(crate) type Edit = fn(&[u8], usize, &mut [u8]);

impl Capture {
    /// More than the first messages of both sides need.
    const MAX_LENGTH: usize = 32 * 1024;
    /// More reads than two hellos need. Each edit scans the whole capture, and a client may send byte by byte.
    const MAX_EDITS: u8 = 64;

    /// Records the bytes that were just read, and edits them.
    pub(super) fn record_read(&mut self, fresh: &mut [u8]) {
        let start = self.read.len();
        Self::append(&mut self.read, fresh);
        if let Some((edit, left @ 1..)) = &mut self.edit
            && !fresh.is_empty()
        {
            *left -= 1;
            edit(&self.read, start, fresh);
        }
    }

    pub(super) fn append(kept: &mut Vec<u8>, bytes: &[u8]) {
        kept.extend_from_slice(&bytes[..bytes.len().min(Self::MAX_LENGTH - kept.len())]);
    }
}

impl Socket {
    /// Captures the first bytes from now on, until [`Self::take_capture`].
    pub fn start_capture(&mut self) {
        self.kept.get_or_insert_default().capture.get_or_insert_default();
    }

    /// Whether a capture is running.
    pub fn is_capturing(&self) -> bool {
        self.kept.as_ref().is_some_and(|kept| kept.capture.is_some())
    }

    /// The bytes read since [`Self::start_capture`].
    pub fn captured_input(&self) -> Option<&[u8]> {
        Some(&self.kept.as_ref()?.capture.as_ref()?.read)
    }

    /// Replays the captured input. `edit` is applied to it and to the first reads that follow.
    pub fn read_again(&mut self, edit: Edit) {
        let capture = self.take_capture().unwrap_or_default();
        self.unread(&capture.read);
        self.kept.get_or_insert_default().capture =
            Some(Capture { edit: Some((edit, Capture::MAX_EDITS)), ..Capture::default() });
    }

    /// Ends the capture and returns it.
    pub fn take_capture(&mut self) -> Option<Capture> {
        let capture = self.kept.as_mut()?.capture.take();
        self.kept.take_if(|kept| kept.pushed_back.is_empty());
        capture
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::io::Write as _;

    use super::*;

    #[test]
    fn a_busy_socket_yields_to_other_tasks() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let mut peer = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (stream, _) = listener.accept().unwrap();
        stream.set_nonblocking(true).unwrap();
        peer.write_all(&[0; 10_000]).unwrap();
        let read_at_once = |context: &mut Context<'_>, socket: &mut Socket| {
            let mut count = 0;
            loop {
                let mut byte = [0];
                let mut buffer = ReadBuf::new(&mut byte);
                match Pin::new(&mut *socket).poll_read(context, &mut buffer) {
                    Poll::Ready(read) => read.unwrap(),
                    Poll::Pending => return Poll::Ready(count),
                }
                count += 1;
            }
        };
        let count = crate::runtime::runtime().unwrap().block_on(async {
            let mut socket = Socket::from(stream);
            poll_fn(|context| read_at_once(context, &mut socket)).await
        });
        assert!((1..10_000).contains(&count), "{count} times without a pause");
    }

    #[test]
    fn a_client_that_sends_byte_by_byte_causes_few_edits() {
        let edit: Edit = |_, _, fresh| fresh.fill(1);
        let mut capture = Capture { edit: Some((edit, Capture::MAX_EDITS)), ..Capture::default() };
        let mut bytes = [0; 1000];
        for byte in bytes.chunks_mut(1) {
            // A read that has to wait does not count.
            capture.record_read(&mut []);
            capture.record_read(byte);
        }
        assert_eq!(bytes.iter().position(|byte| *byte == 0), Some(Capture::MAX_EDITS.into()));
        assert_eq!(capture.read, [0; 1000]);
    }
}
