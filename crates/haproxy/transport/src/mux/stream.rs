//! An HTTP/2 or HTTP/3 stream, or a FastCGI request, as sessions see it. Heads are passed in parsed form, and bodies in
//! HTTP/1 framing. So a body can be forwarded in any version, and code that inspects it need not know its origin.

use std::io::{self, ErrorKind};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::task::{Context, Poll};

use http::Head;
use http::h1::{self, Body, Framing, Parsed};
use http::h2::{Read, Reason};
use proxy_io::buffer::Text;
use proxy_io::clock::{self, Millis};
use proxy_io::lock::lock;
use proxy_io::timer::Cancellation;
use sample::inputs::{StreamProbe, StreamStatus, TransportInfo};
use sample::termination::Cause;
use tokio::io::ReadBuf;

use super::{Codec, Shared};
use crate::linger::{Lingering, Share};
use crate::sockopt::Disconnect;

/// The room that a chunk needs beside its data: its size, and two line ends.
const CHUNK_OVERHEAD: usize = 20;

/// The ID of a stream that could not be opened. No real stream has it.
const NOT_OPENED: u32 = u32::MAX;

/// If a request is abandoned when its server has sent nothing for this long despite pending requests, the connection
/// gets no more requests.
pub(super) const UNRESPONSIVE_AFTER: Millis = 1000;

/// How many interim responses may be queued for a client. Flow control does not limit them.
const MAX_INTERIM: u8 = 32;

/// A connection with more streams than this has [many](Stream::is_one_of_many).
const MANY_STREAMS: usize = 16;

/// One stream of a multiplexed connection.
#[derive(Debug)]
pub struct Stream {
    shared: Arc<Mutex<Shared>>,
    id: u32,
    /// Set on streams to a server: see [`super::ClientEpochs`].
    epoch: Option<u32>,
    read_mode: ReadMode,
    /// Converted input that did not fit in the reader's buffer.
    overflow: Vec<u8>,
    /// The body that we send.
    outgoing: Body,
    /// Its final head has been sent.
    is_head_sent: bool,
    /// Interim responses queued since the client last caught up.
    interim_count: u8,
    /// For a request to a server: the result of [`Shared::note_request`] when it was sent.
    first_unanswered: Option<Millis>,
    /// A final response head has arrived.
    is_answered: bool,
    /// See [`Self::is_one_of_many`].
    is_one_of_many: bool,
    /// See [`Self::probe`].
    probe: Option<Arc<Probe>>,
}

/// Lets expressions read the state of a stream, which they may outlive.
#[derive(Debug)]
struct Probe {
    shared: Arc<Mutex<Shared>>,
    id: u32,
    /// The state when the stream was released.
    last: OnceLock<StreamStatus>,
}

impl StreamProbe for Probe {
    fn status(&self) -> StreamStatus {
        self.last.get().copied().unwrap_or_else(|| lock(&self.shared).connection.status(self.id))
    }
}

/// The state of a server's connection preface.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Greeting {
    /// Its settings have not arrived.
    Missing,
    /// Its settings have arrived, but it accepts no request.
    WithoutRoom,
    /// It accepts requests, although others may have taken all the room.
    Ready,
}

/// How received data is presented to the reader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReadMode {
    /// Unchanged, because its length is known.
    Plain,
    /// In chunks.
    Chunked,
    /// Unchanged, up to the end of the stream.
    Tunnel,
}

impl Stream {
    pub(crate) fn new(shared: Arc<Mutex<Shared>>, id: u32) -> Self {
        let outgoing = Body::new(Framing::None);
        Self {
            shared,
            id,
            epoch: None,
            read_mode: ReadMode::Plain,
            overflow: Vec::new(),
            outgoing,
            is_head_sent: false,
            interim_count: 0,
            first_unanswered: None,
            is_answered: false,
            is_one_of_many: false,
            probe: None,
        }
    }

    /// Reserves a stream for a request to a server. [`Self::send_head`] opens it.
    pub fn to_server(shared: Arc<Mutex<Shared>>) -> Self {
        let epoch = {
            let mut shared = lock(&shared);
            shared.reserved += 1;
            shared.epochs.enter()
        };
        let mut stream = Self::new(shared, 0);
        stream.epoch = Some(epoch);
        stream
    }

    /// Sets the session that serves the stream, and that a reset cancels.
    pub fn set_session(&mut self, cancellation: Arc<dyn Cancellation<Cause = Cause>>) {
        let connection = &mut lock(&self.shared).connection;
        self.is_one_of_many = connection.streams() > MANY_STREAMS;
        if let Some(user) = connection.user(self.id) {
            user.cancellation = Some(cancellation);
        }
    }

    /// Whether, when it [got its session](Self::set_session), its connection had so many streams that the memory of
    /// each matters.
    pub(crate) fn is_one_of_many(&self) -> bool {
        self.is_one_of_many
    }

    /// The transport data for sample fetches. `None`: they query the kernel.
    pub fn transport(&self) -> Option<TransportInfo> {
        match &lock(&self.shared).connection {
            Codec::Http2(_) | Codec::FastCgi(..) => None,
            #[cfg(feature = "http3")]
            Codec::Http3(client) => Some(client.transport()),
        }
    }

    /// The source of `fs.id` and similar fetches. `None`: the stream is not open.
    pub fn probe(&mut self) -> Option<Arc<dyn StreamProbe>> {
        if matches!(self.id, 0 | NOT_OPENED) {
            return None;
        }
        let Self { shared, id, probe, .. } = self;
        let new = || Arc::new(Probe { shared: Arc::clone(shared), id: *id, last: OnceLock::new() });
        Some(Arc::clone(probe.get_or_insert_with(new)) as _)
    }

    /// Whether either side has reset the stream.
    pub fn is_reset(&self) -> bool {
        lock(&self.shared).connection.is_reset(self.id)
    }

    /// Reserves the whole connection for this stream's client, unless other clients still use it or have joined since.
    /// Their requests would run under its login, so the login then gets a new connection.
    pub fn keep_private(&self) {
        let mut shared = lock(&self.shared);
        if shared.epochs.earlier == 0 {
            shared.private = true;
        }
    }

    /// Waits until the server's settings show what it supports beside plain requests.
    pub fn poll_peer_settings(&self, context: &Context<'_>) -> Poll<()> {
        let mut shared = lock(&self.shared);
        if shared.connection.has_peer_settings() || !shared.connection.is_open() {
            return Poll::Ready(());
        }
        shared.settings_waiters.push(context.waker().clone());
        Poll::Pending
    }

    /// The state of the server's connection preface.
    pub fn greeting(&self) -> Greeting {
        let connection = &lock(&self.shared).connection;
        match connection.available_streams() + connection.streams() {
            _ if !connection.has_peer_settings() => Greeting::Missing,
            0 => Greeting::WithoutRoom,
            _ => Greeting::Ready,
        }
    }

    /// Ensures that its connection gets no more requests.
    pub fn retire_connection(&self) {
        lock(&self.shared).connection.shut_down();
    }

    /// Whether it could not be opened because streams that joined before the server announced its limit have taken all
    /// the room.
    pub fn is_crowded_out(&self) -> bool {
        let connection = &lock(&self.shared).connection;
        self.id == NOT_OPENED && connection.available_streams() == 0 && connection.streams() > 0
    }

    /// Waits until a head has arrived, or none can arrive any more.
    pub fn poll_head(&self, context: &Context<'_>) -> Poll<io::Result<usize>> {
        let mut shared = lock(&self.shared);
        if shared.connection.has_head(self.id) {
            return Poll::Ready(Ok(1));
        }
        wait(&mut shared, self.id, context);
        Poll::Pending
    }

    /// Whether nothing was sent, because the connection accepted no more requests.
    pub fn failed_to_open(&self) -> bool {
        self.id == NOT_OPENED
    }

    /// Whether it followed other requests, and its server [has not processed it](http::h2::Connection::is_refused_by_goaway).
    /// That can also happen to the session that opened the connection. A server that refuses the very first request
    /// would do so again.
    pub fn is_turned_away(&self) -> bool {
        self.id > 1
            && matches!(&lock(&self.shared).connection, Codec::Http2(it) if it.is_refused_by_goaway(self.id))
    }

    /// Whether its server [has failed to process it](http::h2::Connection::has_failed).
    pub fn has_failed(&self) -> bool {
        matches!(&lock(&self.shared).connection, Codec::Http2(it) if it.has_failed(self.id))
    }

    /// Waits until the peer resets the stream.
    pub(crate) fn poll_reset(&self, context: &Context<'_>) -> Poll<()> {
        let mut shared = lock(&self.shared);
        if shared.connection.is_reset(self.id) {
            return Poll::Ready(());
        }
        wait(&mut shared, self.id, context);
        Poll::Pending
    }

    /// Waits until the peer resets the stream (`true`) or closes its connection.
    pub(crate) fn poll_gone(&self, context: &Context<'_>) -> Poll<bool> {
        match self.poll_reset(context) {
            Poll::Pending if lock(&self.shared).connection.is_read_closed() => Poll::Ready(false),
            broken => broken.map(|()| true),
        }
    }

    /// Whether an HTTP/2 server may still send on the stream.
    pub fn is_unended(&self) -> bool {
        let Codec::Http2(connection) = &mut lock(&self.shared).connection else { return false };
        connection.read(self.id, &mut []) == Read::Pending
    }

    /// Waits until [`Self::is_unended`] is false.
    pub fn poll_ended(&self, context: &Context<'_>) -> Poll<()> {
        if !self.is_unended() {
            return Poll::Ready(());
        }
        wait(&mut lock(&self.shared), self.id, context);
        Poll::Pending
    }

    /// The connection's lingering slot, shared by all its streams that stay open for the server's sake. `None`: no slot
    /// is free.
    pub fn linger(&self, share: &Share) -> Option<Arc<Lingering>> {
        let mut shared = lock(&self.shared);
        let slot =
            shared.lingering.upgrade().or_else(|| Lingering::acquire_for(share).map(Arc::new))?;
        shared.lingering = Arc::downgrade(&slot);
        Some(slot)
    }

    /// Takes a received head.
    pub fn take_head(&mut self) -> Option<(Head, Parsed)> {
        let mut shared = lock(&self.shared);
        let taken = shared.connection.take_head(self.id);
        if let Some((head, parsed)) = &taken {
            self.is_answered =
                self.first_unanswered.is_some() && (parsed.upgrade || head.status() >= 200);
            shared.has_abandoned_request &= !self.is_answered;
            self.read_mode = match parsed.framing {
                _ if parsed.upgrade => ReadMode::Tunnel,
                Framing::None | Framing::Length(_) => ReadMode::Plain,
                Framing::Chunked => ReadMode::Chunked,
                Framing::UntilClose => ReadMode::Tunnel,
            };
        }
        taken
    }

    /// Takes a received head and puts it as text before its body, for readers that know only HTTP/1.
    pub fn head_to_http1(&mut self) {
        if let Some((mut head, parsed)) = self.take_head() {
            if parsed.framing == Framing::Chunked {
                head.set(b"transfer-encoding", b"chunked");
            } else {
                // The head may have no length; then only the end of the stream marks the end of the body.
                self.read_mode = ReadMode::Tunnel;
            }
            h1::write_head(&head, &mut self.overflow);
        }
    }

    /// Whether a final response head was taken.
    pub fn is_answered(&self) -> bool {
        self.is_answered
    }

    /// Makes the response to `HEAD` last until the server ends its stream. Until then the server is still busy with the
    /// request, and its slot must not be reused.
    pub(crate) fn await_end(&mut self, parsed: &mut Parsed) {
        let has_ended = lock(&self.shared).connection.read(self.id, &mut []) != Read::Pending;
        if parsed.framing == Framing::None && !has_ended {
            parsed.framing = Framing::Chunked;
            self.read_mode = ReadMode::Chunked;
        }
    }

    /// Switches a body with a length to chunks if trailers may follow, because only chunks carry them. `true`: the body
    /// is now chunked, and restarts with `read`, which is all that was read of it.
    pub(crate) fn await_trailers(&mut self, read: &[u8]) -> bool {
        if !lock(&self.shared).connection.may_have_trailers(self.id) {
            return false;
        }
        self.read_mode = ReadMode::Chunked;
        if !read.is_empty() {
            self.overflow.reserve(read.len() + CHUNK_OVERHEAD);
            h1::write_chunk_size(read.len() as u64, &mut self.overflow);
            self.overflow.extend_from_slice(read);
            self.overflow.extend_from_slice(b"\r\n");
        }
        true
    }

    /// Switches from chunks to a close-delimited body, for a recipient that does not support chunks.
    pub(crate) fn without_chunks(&mut self, parsed: &mut Parsed) {
        if parsed.framing == Framing::Chunked {
            parsed.framing = Framing::UntilClose;
            self.read_mode = ReadMode::Tunnel;
        }
    }

    /// Sends an interim response, unless too many are queued.
    pub fn send_interim(&mut self, head: &Head) {
        let mut shared = lock(&self.shared);
        self.interim_count =
            if shared.connection.is_stuck() { self.interim_count.saturating_add(1) } else { 0 };
        if self.interim_count >= MAX_INTERIM {
            return;
        }
        shared.connection.send_head(self.id, head, false, b"http");
        shared.wake_driver();
    }

    /// Sends a head; `poll_send` takes its body.
    pub fn send_head(&mut self, head: &Head, framing: Framing) {
        self.outgoing = Body::new(framing);
        self.is_head_sent = true;
        let mut shared = lock(&self.shared);
        if self.id == 0 {
            shared.reserved -= 1;
            self.first_unanswered = Some(shared.note_request());
            // If the stream cannot be opened, the request fails as if the server had closed.
            let is_supported = head.method() == b"CONNECT" || framing != Framing::UntilClose;
            let opened = if is_supported || shared.connection.supports_tunnels() {
                shared.connection.open()
            } else {
                None
            };
            self.id = opened.unwrap_or(NOT_OPENED);
        }
        // Always `https`, like HAProxy, whatever the client used.
        shared.connection.send_head(self.id, head, self.outgoing.is_done(), b"https");
        shared.wake_driver();
    }

    /// Sends a FastCGI request, which has parameters instead of a head. The stream must be new or
    /// [renewed](Self::renew).
    pub fn send_fastcgi_request(&mut self, parameters: &[u8], head_only: bool, framing: Framing) {
        self.outgoing = Body::new(framing);
        self.is_head_sent = true;
        let mut shared = lock(&self.shared);
        shared.reserved -= 1;
        (self.first_unanswered, self.is_answered) = (Some(shared.note_request()), false);
        self.id = shared.connection.open().unwrap_or(NOT_OPENED);
        if let Codec::FastCgi(connection, _) = &mut shared.connection {
            connection.begin(self.id, parameters, head_only, self.outgoing.is_done());
        }
        shared.wake_driver();
    }

    /// Whether the peer is a FastCGI application.
    pub fn is_fastcgi(&self) -> bool {
        matches!(lock(&self.shared).connection, Codec::FastCgi(..))
    }

    /// Whether the response is malformed.
    pub fn is_broken(&self) -> bool {
        match &mut lock(&self.shared).connection {
            Codec::Http2(connection) => connection.is_malformed(self.id),
            Codec::FastCgi(connection, _) => connection.is_malformed(self.id),
            #[cfg(feature = "http3")]
            Codec::Http3(_) => false,
        }
    }

    /// Prepares the stream for another request, after one has completed. `false`: the connection handles reuse itself,
    /// or accepts no more requests.
    pub fn renew(&mut self) -> bool {
        let mut shared = lock(&self.shared);
        freeze(self.probe.take(), &shared);
        let Codec::FastCgi(connection, _) = &mut shared.connection else { return false };
        if !(connection.is_exclusive()
            && connection.is_reusable(self.id)
            && self.overflow.is_empty())
        {
            return false;
        }
        connection.release(self.id);
        shared.reserved += 1;
        (self.id, self.read_mode, self.outgoing) = (0, ReadMode::Plain, Body::new(Framing::None));
        true
    }

    /// Whether the stream is unopened, and its connection accepts a request.
    pub(crate) fn is_waiting(&self) -> bool {
        self.id == 0 && lock(&self.shared).connection.available_streams() > 0
    }

    /// Sends the available part of a body; see [`crate::transport::Transport::poll_send`].
    pub(crate) fn poll_send(
        &mut self,
        context: &Context<'_>,
        parts: [&[u8]; 2],
    ) -> Poll<io::Result<usize>> {
        let Self { shared, id, outgoing, .. } = self;
        let mut shared = lock(shared);
        let (length, mut taken) = (parts[0].len() + parts[1].len(), 0);
        for mut input in parts {
            while !input.is_empty() && !outgoing.is_done() {
                let Some(room) = shared.connection.room(*id, length) else {
                    return Poll::Ready(Err(ErrorKind::ConnectionReset.into()));
                };
                // Without room, only the lines between chunks are consumed.
                let line = || input.iter().position(|&byte| byte == b'\n').map_or(1, |at| at + 1);
                let limit = match room {
                    0 if outgoing.spliceable_len() > 0 => break,
                    0 => line(),
                    room => room,
                };
                let piece = outgoing.advance(&input[..input.len().min(limit)]);
                let piece = piece.map_err(|_| io::Error::from(ErrorKind::InvalidData))?;
                if !piece.data.is_empty() && !shared.is_backed_up() {
                    shared.last_progress = clock::now();
                }
                match &piece.replacement {
                    Some(trailers) if outgoing.is_done() && trailers.len() > 2 => {
                        shared.connection.send_trailers(*id, trailers);
                    }
                    _ if !piece.data.is_empty() || outgoing.is_done() => {
                        shared.connection.send(*id, &input[piece.data], outgoing.is_done());
                    }
                    _ => {}
                }
                taken += piece.consumed;
                input = &input[piece.consumed..];
            }
            if !input.is_empty() {
                break;
            }
        }
        if taken > 0 {
            shared.wake_driver();
            return Poll::Ready(Ok(taken));
        }
        if outgoing.is_done() || shared.connection.is_starved(*id) {
            return Poll::Ready(Err(ErrorKind::BrokenPipe.into()));
        }
        wait(&mut shared, *id, context);
        Poll::Pending
    }

    /// If it waits behind other streams: when one of them last made progress.
    pub(crate) fn last_turn(&self) -> Option<Millis> {
        let shared = lock(&self.shared);
        match &shared.connection {
            Codec::Http2(connection) => {
                connection.waits_for_turn(self.id).then_some(shared.last_progress)
            }
            Codec::FastCgi(..) => None,
            #[cfg(feature = "http3")]
            Codec::Http3(client) => client.last_offer(self.id),
        }
    }

    /// Discards the rest of the body, so that in HTTP/2 it takes no more memory.
    pub fn ignore_body(&self) {
        if let Codec::Http2(connection) = &mut lock(&self.shared).connection {
            connection.ignore_data(self.id);
        }
    }

    /// Reads the received part of a body.
    pub(crate) fn poll_read(
        &mut self,
        context: &Context<'_>,
        room: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        // Hold the lock throughout: data that another thread added in between would be read without chunk framing.
        let mut shared = lock(&self.shared);
        if self.overflow.is_empty() && self.read_mode == ReadMode::Chunked {
            self.read_mode = chunk(&mut shared.connection, self.id, room, &mut self.overflow);
        }
        if !self.overflow.is_empty() {
            let length = self.overflow.len().min(room.remaining());
            room.put_slice(&self.overflow[..length]);
            self.overflow.drain(..length);
        }
        if !room.filled().is_empty() {
            shared.after_read();
            return Poll::Ready(Ok(()));
        }
        if self.id == 0 && shared.connection.available_streams() > 0 {
            return Poll::Pending;
        }
        match shared.connection.read(self.id, room.initialize_unfilled()) {
            Read::Data(length) => {
                room.advance(length);
                shared.after_read();
                Poll::Ready(Ok(()))
            }
            Read::Reset => Poll::Ready(Err(ErrorKind::ConnectionReset.into())),
            // A server that closes its connection before the end of the stream has truncated the response.
            Read::Disconnected if self.first_unanswered.is_some() => {
                Poll::Ready(Err(ErrorKind::UnexpectedEof.into()))
            }
            Read::Disconnected => Poll::Ready(Ok(())),
            Read::End
                if self.read_mode == ReadMode::Tunnel || shared.connection.is_read_closed() =>
            {
                Poll::Ready(Ok(()))
            }
            // A peer that has finished sending still reads.
            Read::End | Read::Pending => {
                wait(&mut shared, self.id, context);
                Poll::Pending
            }
        }
    }

    /// Sets the TOS and the mark of the whole connection.
    pub(crate) fn mark(&self, marks: (Option<u8>, Option<u32>)) {
        let mut shared = lock(&self.shared);
        shared.marks = (marks.0.or(shared.marks.0), marks.1.or(shared.marks.1));
        shared.wake_driver();
    }

    /// Ends the whole connection.
    pub fn end_connection(&self, ending: Disconnect) {
        let mut shared = lock(&self.shared);
        if ending != Disconnect::Reset {
            shared.dropped = Some(ending);
        }
        shared.connection.reset(self.id, Reason::EnhanceYourCalm);
        shared.connection.end(Reason::EnhanceYourCalm);
        shared.wake_driver();
    }

    /// Resets an unfinished stream with `INTERNAL_ERROR` instead of `CANCEL`.
    pub fn fail(&self) {
        let mut shared = lock(&self.shared);
        if !self.is_head_sent || !self.outgoing.is_done() {
            shared.connection.reset(self.id, Reason::Internal);
            shared.wake_driver();
        }
    }

    /// Ends our direction: normally if the message is complete, and otherwise with a reset.
    pub fn close(&mut self) {
        let mut shared = lock(&self.shared);
        if !self.is_head_sent {
            // No response was sent, so the client may retry.
            shared.connection.reset(self.id, Reason::RefusedStream);
        } else if self.outgoing.may_close() {
            shared.connection.send(self.id, b"", true);
        } else {
            shared.connection.reset(self.id, Reason::Cancel);
        }
        shared.wake_driver();
    }
}

/// Encodes the available data as a chunk, and the end of the stream as the last chunk. What does not fit goes into
/// `overflow`. Returns how the stream is read from now on.
fn chunk(
    connection: &mut Codec,
    id: u32,
    room: &mut ReadBuf<'_>,
    overflow: &mut Vec<u8>,
) -> ReadMode {
    let available = connection.unread(id);
    if available > 0 {
        let length =
            available.min(room.remaining().saturating_sub(CHUNK_OVERHEAD).max(CHUNK_OVERHEAD));
        let mut line = Text::default();
        h1::write_chunk_size(length as u64, &mut line);
        if room.remaining() < length + CHUNK_OVERHEAD {
            let start = line.len();
            line.resize(start + length, 0);
            connection.read(id, &mut line[start..]);
            line.extend_from_slice(b"\r\n");
            *overflow = line.into();
            return ReadMode::Chunked;
        }
        room.put_slice(&line);
        connection.read(id, room.initialize_unfilled_to(length));
        room.advance(length);
        room.put_slice(b"\r\n");
    }
    if connection.unread(id) == 0 && connection.read(id, &mut []) == Read::End {
        let trailers = connection.trailers(id);
        let parts = [b"0\r\n", &trailers[..], b"\r\n"];
        if room.remaining() < trailers.len() + CHUNK_OVERHEAD {
            *overflow = parts.concat();
        } else {
            parts.into_iter().for_each(|part| room.put_slice(part));
        }
        return ReadMode::Plain;
    }
    ReadMode::Chunked
}

/// Makes a probe keep the current state, because its request is done with the stream.
fn freeze(probe: Option<Arc<Probe>>, shared: &Shared) {
    if let Some(probe) = probe {
        probe.last.get_or_init(|| shared.connection.status(probe.id));
    }
}

/// Registers the task to be woken when the stream changes.
fn wait(shared: &mut MutexGuard<'_, Shared>, id: u32, context: &Context<'_>) {
    if let Some(user) = shared.connection.user(id) {
        match &mut user.waker {
            Some(waker) if waker.will_wake(context.waker()) => {}
            waker => *waker = Some(context.waker().clone()),
        }
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        let mut shared = lock(&self.shared);
        freeze(self.probe.take(), &shared);
        // The path to the server may have failed silently, so the next request uses another connection.
        let is_dead =
            |since: Millis| since.max(shared.last_received) + UNRESPONSIVE_AFTER <= clock::now();
        if self.first_unanswered.is_some_and(is_dead)
            && shared.connection.read(self.id, &mut []) == Read::Pending
        {
            shared.connection.shut_down();
        }
        shared.has_abandoned_request |=
            self.first_unanswered.is_some() && !self.is_answered && !self.failed_to_open();
        if let Some(epoch) = self.epoch {
            shared.epochs.leave(epoch);
        }
        match self.id {
            0 => shared.reserved -= 1,
            id => shared.connection.release(id),
        }
        shared.wake_driver();
    }
}
