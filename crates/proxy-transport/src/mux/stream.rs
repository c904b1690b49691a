//! A stream of HTTP/2 or HTTP/3, or a request of FastCGI, as sessions see it: heads go and come as they are, bodies in
//! the form of HTTP/1. So a body can go on to either version, and whoever looks at one needs not know where it
//! came from.

use std::io::{self, ErrorKind};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll};

use http::Head;
use http::h1::{self, Body, Framing, Parsed};
use http::h2::{Read, Reason};
use proxy_io::buffer::Text;
use proxy_io::clock::{self, Millis};
use proxy_io::lock::lock;
use proxy_io::timer::Cancellation;
use sample::inputs::Transport;
use tokio::io::ReadBuf;

use super::{Codec, Shared};
use crate::linger::{Lingering, Share};
use crate::sockopt::Disconnect;

/// A chunk needs so much room beside its data: its size, and two line ends.
const AROUND: usize = 20;

/// The number of a stream that could not be opened: no other has it.
const NOWHERE: u32 = u32::MAX;

/// If a request is given up when its server has said nothing at all for so long, although it was asked, the connection
/// gets no other one.
pub(super) const SILENCE: Millis = 1000;

/// Of the heads that others will follow, so many may wait for a client. No window holds them back.
const INTERIM: u8 = 32;

/// A connection with more streams than this has [many](Stream::is_one_of_many).
const FEW: usize = 16;

/// See the module.
#[derive(Debug)]
pub struct Stream {
    shared: Arc<Mutex<Shared>>,
    id: u32,
    /// To a server: see [`super::Turns`].
    turn: Option<u32>,
    reads: Form,
    /// What was made of the other side's data and did not fit.
    early: Vec<u8>,
    /// The body that we send.
    sends: Body,
    /// Its head has gone.
    begun: bool,
    /// Heads before it, since the client last had everything.
    told: u8,
    /// Since when the server had left requests without a word when it got this one.
    asked: Option<Millis>,
    /// A head came that no other will follow.
    is_answered: bool,
    /// See [`Self::is_one_of_many`].
    is_one_of_many: bool,
}

/// How a server has begun its connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Greeting {
    /// Its settings have not come.
    Missing,
    /// They have, but it takes no request.
    WithoutRoom,
    /// It has room for a request, if only for that of another.
    Welcome,
}

/// How what comes is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Form {
    /// As it is: its length is known.
    Plain,
    /// In chunks.
    Chunked,
    /// As it is, up to the end of the stream.
    Tunnel,
}

impl Stream {
    pub(crate) fn new(shared: Arc<Mutex<Shared>>, id: u32) -> Self {
        let sends = Body::new(Framing::None);
        Self {
            shared,
            id,
            turn: None,
            reads: Form::Plain,
            early: Vec::new(),
            sends,
            begun: false,
            told: 0,
            asked: None,
            is_answered: false,
            is_one_of_many: false,
        }
    }

    /// One for a request to a server; [`Self::begin`] opens it.
    pub fn to_server(shared: Arc<Mutex<Shared>>) -> Self {
        let turn = {
            let mut shared = lock(&shared);
            shared.reserved += 1;
            shared.turns.enter()
        };
        let mut stream = Self::new(shared, 0);
        stream.turn = Some(turn);
        stream
    }

    /// This session serves it.
    pub fn belongs_to(&mut self, served: Arc<dyn Cancellation>) {
        let connection = &mut lock(&self.shared).connection;
        self.is_one_of_many = connection.streams() > FEW;
        if let Some(user) = connection.user(self.id) {
            user.served = Some(served);
        }
    }

    /// When it [got its session](Self::belongs_to), its connection had so many streams that the memory of each one counts.
    pub(crate) fn is_one_of_many(&self) -> bool {
        self.is_one_of_many
    }

    /// What expressions know of its way now. `None`: they ask the system.
    pub fn transport(&self) -> Option<Transport> {
        match &lock(&self.shared).connection {
            Codec::Http2(_) | Codec::FastCgi(..) => None,
            #[cfg(feature = "http3")]
            Codec::Http3(client) => Some(client.transport()),
        }
    }

    /// It was broken off, by either side.
    pub fn is_reset(&self) -> bool {
        lock(&self.shared).connection.is_reset(self.id)
    }

    /// Nobody but its client may use the whole connection any more, unless others still do or have come after it: their
    /// requests would meet its login, which gets a new connection then.
    pub fn keep_private(&self) {
        let mut shared = lock(&self.shared);
        if shared.turns.earlier == 0 {
            shared.private = true;
        }
    }

    /// Until it is known what the server speaks besides plain requests.
    pub fn poll_greeted(&self, context: &Context<'_>) -> Poll<()> {
        let mut shared = lock(&self.shared);
        if shared.connection.is_greeted() || !shared.connection.is_open() {
            return Poll::Ready(());
        }
        shared.greeting.push(context.waker().clone());
        Poll::Pending
    }

    /// What the server has said so far.
    pub fn greeting(&self) -> Greeting {
        let connection = &lock(&self.shared).connection;
        match connection.room_for_streams() + connection.streams() {
            _ if !connection.is_greeted() => Greeting::Missing,
            0 => Greeting::WithoutRoom,
            _ => Greeting::Welcome,
        }
    }

    /// Its connection gets no more requests.
    pub fn give_up_connection(&self) {
        lock(&self.shared).connection.part();
    }

    /// It could not be opened because others, who joined before the server had told its limit, have taken all room.
    pub fn is_crowded_out(&self) -> bool {
        let connection = &lock(&self.shared).connection;
        self.id == NOWHERE && connection.room_for_streams() == 0 && connection.streams() > 0
    }

    /// Until a head has come. 0: none will.
    pub fn poll_head(&self, context: &Context<'_>) -> Poll<io::Result<usize>> {
        let mut shared = lock(&self.shared);
        if shared.connection.has_head(self.id) {
            return Poll::Ready(Ok(1));
        }
        wait(&mut shared, self.id, context);
        Poll::Pending
    }

    /// Nothing was sent: its connection took no more requests.
    pub fn is_nowhere(&self) -> bool {
        self.id == NOWHERE
    }

    /// It was sent after others, and its server [has done nothing with it](http::h2::Connection::is_turned_away). That
    /// may also happen to who has made the connection. One that turns away the very first request would do so again.
    pub fn is_turned_away(&self) -> bool {
        self.id > 1
            && matches!(&lock(&self.shared).connection, Codec::Http2(it) if it.is_turned_away(self.id))
    }

    /// Its server [has failed at it](http::h2::Connection::has_failed).
    pub fn has_failed(&self) -> bool {
        matches!(&lock(&self.shared).connection, Codec::Http2(it) if it.has_failed(self.id))
    }

    /// Until the other side has broken the stream off.
    pub(crate) fn poll_broken(&self, context: &Context<'_>) -> Poll<()> {
        let mut shared = lock(&self.shared);
        if shared.connection.is_reset(self.id) {
            return Poll::Ready(());
        }
        wait(&mut shared, self.id, context);
        Poll::Pending
    }

    /// Until the other side has broken the stream off (`true`) or closed its connection.
    pub(crate) fn poll_gone(&self, context: &Context<'_>) -> Poll<bool> {
        match self.poll_broken(context) {
            Poll::Pending if lock(&self.shared).connection.is_silent() => Poll::Ready(false),
            broken => broken.map(|()| true),
        }
    }

    /// A server of HTTP/2 may still say something on it.
    pub fn is_unended(&self) -> bool {
        let Codec::Http2(connection) = &mut lock(&self.shared).connection else { return false };
        connection.read(self.id, &mut []) == Read::Nothing
    }

    /// Until it [is not](Self::is_unended) so any more.
    pub fn poll_ended(&self, context: &Context<'_>) -> Poll<()> {
        if !self.is_unended() {
            return Poll::Ready(());
        }
        wait(&mut lock(&self.shared), self.id, context);
        Poll::Pending
    }

    /// The place of its connection, which all streams share that stay for their server's sake. `None`: there is none.
    pub fn linger(&self, share: &Share) -> Option<Arc<Lingering>> {
        let mut shared = lock(&self.shared);
        let place = shared.lingering.upgrade().or_else(|| Lingering::of(share).map(Arc::new))?;
        shared.lingering = Arc::downgrade(&place);
        Some(place)
    }

    /// Takes a head that came.
    pub fn take_head(&mut self) -> Option<(Head, Parsed)> {
        let mut shared = lock(&self.shared);
        let taken = shared.connection.take_head(self.id);
        if let Some((head, parsed)) = &taken {
            self.is_answered = self.asked.is_some() && (parsed.upgrade || head.status() >= 200);
            shared.is_given_up &= !self.is_answered;
            self.reads = match parsed.framing {
                _ if parsed.upgrade => Form::Tunnel,
                Framing::None | Framing::Length(_) => Form::Plain,
                Framing::Chunked => Form::Chunked,
                Framing::UntilClose => Form::Tunnel,
            };
        }
        taken
    }

    /// Takes a head that came, as text in front of its body: for who reads HTTP/1 only.
    pub fn spell_head(&mut self) {
        if let Some((mut head, parsed)) = self.take_head() {
            if parsed.framing == Framing::Chunked {
                head.set(b"transfer-encoding", b"chunked");
            } else {
                // The head may have no length: then only the end of the stream tells that of the body.
                self.reads = Form::Tunnel;
            }
            h1::write_head(&head, &mut self.early);
        }
    }

    /// A head was taken that no other will follow.
    pub fn is_answered(&self) -> bool {
        self.is_answered
    }

    /// A server that answers a `HEAD` ends its stream when it is done with the request: until then nobody else
    /// gets what it works with.
    pub(crate) fn await_end(&mut self, parsed: &mut Parsed) {
        let has_ended = lock(&self.shared).connection.read(self.id, &mut []) != Read::Nothing;
        if parsed.framing == Framing::None && !has_ended {
            parsed.framing = Framing::Chunked;
            self.reads = Form::Chunked;
        }
    }

    /// Trailers may follow a body with a length, and only chunks carry them. `true`: the body comes in chunks, and
    /// begins anew with `read`, which is all that was read of it.
    pub(crate) fn await_trailers(&mut self, read: &[u8]) -> bool {
        if !lock(&self.shared).connection.may_have_trailers(self.id) {
            return false;
        }
        self.reads = Form::Chunked;
        if !read.is_empty() {
            self.early.reserve(read.len() + AROUND);
            h1::write_chunk_size(read.len() as u64, &mut self.early);
            self.early.extend_from_slice(read);
            self.early.extend_from_slice(b"\r\n");
        }
        true
    }

    /// The other side wants no chunks: the end of the body is that of its connection.
    pub(crate) fn without_chunks(&mut self, parsed: &mut Parsed) {
        if parsed.framing == Framing::Chunked {
            parsed.framing = Framing::UntilClose;
            self.reads = Form::Tunnel;
        }
    }

    /// Sends a head that others will follow, unless too many of them wait.
    pub fn tell(&mut self, head: &Head) {
        let mut shared = lock(&self.shared);
        self.told = if shared.connection.is_stuck() { self.told.saturating_add(1) } else { 0 };
        if self.told >= INTERIM {
            return;
        }
        shared.connection.send_head(self.id, head, false, b"http");
        shared.wake_carrier();
    }

    /// Sends a head; [`Self::poll_send`] takes its body.
    pub fn begin(&mut self, head: &Head, framing: Framing) {
        self.sends = Body::new(framing);
        self.begun = true;
        let mut shared = lock(&self.shared);
        if self.id == 0 {
            shared.reserved -= 1;
            self.asked = Some(shared.note_request());
            // Without it the request ends here as with a server that has gone.
            let speaks = head.method() == b"CONNECT" || framing != Framing::UntilClose;
            let opened =
                if speaks || shared.connection.tunnels() { shared.connection.open() } else { None };
            self.id = opened.unwrap_or(NOWHERE);
        }
        // As HAProxy, whatever the client has used.
        shared.connection.send_head(self.id, head, self.sends.is_done(), b"https");
        shared.wake_carrier();
    }

    /// Asks an application: it gets parameters in the place of a head. The stream is new, or [renewed](Self::renew).
    pub fn begin_script(&mut self, parameters: &[u8], head_only: bool, framing: Framing) {
        self.sends = Body::new(framing);
        self.begun = true;
        let mut shared = lock(&self.shared);
        shared.reserved -= 1;
        (self.asked, self.is_answered) = (Some(shared.note_request()), false);
        self.id = shared.connection.open().unwrap_or(NOWHERE);
        if let Codec::FastCgi(connection, _) = &mut shared.connection {
            connection.begin(self.id, parameters, head_only, self.sends.is_done());
        }
        shared.wake_carrier();
    }

    /// A script answers.
    pub fn is_script(&self) -> bool {
        matches!(lock(&self.shared).connection, Codec::FastCgi(..))
    }

    /// What came is no answer.
    pub fn is_broken(&self) -> bool {
        match &mut lock(&self.shared).connection {
            Codec::Http2(connection) => connection.is_broken(self.id),
            Codec::FastCgi(connection, _) => connection.is_broken(self.id),
            #[cfg(feature = "http3")]
            Codec::Http3(_) => false,
        }
    }

    /// Makes this a stream for another request, after one that went all its way. `false`: the connection takes
    /// care of that itself, or takes no more.
    pub fn renew(&mut self) -> bool {
        let mut shared = lock(&self.shared);
        let Codec::FastCgi(connection, _) = &mut shared.connection else { return false };
        if !(connection.is_exclusive() && connection.may_go_on(self.id) && self.early.is_empty()) {
            return false;
        }
        connection.leave(self.id);
        shared.reserved += 1;
        (self.id, self.reads, self.sends) = (0, Form::Plain, Body::new(Framing::None));
        true
    }

    /// It waits for a request, and its connection takes one.
    pub(crate) fn is_waiting(&self) -> bool {
        self.id == 0 && lock(&self.shared).connection.room_for_streams() > 0
    }

    /// Sends what is there of a body; see [`crate::transport::Stream::poll_send`].
    pub(crate) fn poll_send(
        &mut self,
        context: &Context<'_>,
        parts: [&[u8]; 2],
    ) -> Poll<io::Result<usize>> {
        let Self { shared, id, sends, .. } = self;
        let mut shared = lock(shared);
        let (length, mut taken) = (parts[0].len() + parts[1].len(), 0);
        for mut input in parts {
            while !input.is_empty() && !sends.is_done() {
                let Some(room) = shared.connection.room(*id, length) else {
                    return Poll::Ready(Err(ErrorKind::ConnectionReset.into()));
                };
                // Without room only the lines between chunks go on.
                let line = || input.iter().position(|&byte| byte == b'\n').map_or(1, |at| at + 1);
                let most = match room {
                    0 if sends.plain() > 0 => break,
                    0 => line(),
                    room => room,
                };
                let piece = sends.advance(&input[..input.len().min(most)]);
                let piece = piece.map_err(|_| io::Error::from(ErrorKind::InvalidData))?;
                if !piece.data.is_empty() && !shared.is_backed_up() {
                    shared.took = clock::now();
                }
                match &piece.instead {
                    Some(trailers) if sends.is_done() && trailers.len() > 2 => {
                        shared.connection.send_trailers(*id, trailers);
                    }
                    _ if !piece.data.is_empty() || sends.is_done() => {
                        shared.connection.send(*id, &input[piece.data], sends.is_done());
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
            shared.wake_carrier();
            return Poll::Ready(Ok(taken));
        }
        if sends.is_done() || shared.connection.is_starved(*id) {
            return Poll::Ready(Err(ErrorKind::BrokenPipe.into()));
        }
        wait(&mut shared, *id, context);
        Poll::Pending
    }

    /// If it waits behind other streams: when the last of them had its turn.
    pub(crate) fn last_turn(&self) -> Option<Millis> {
        let shared = lock(&self.shared);
        match &shared.connection {
            Codec::Http2(connection) => connection.waits_for_turn(self.id).then_some(shared.took),
            Codec::FastCgi(..) => None,
            #[cfg(feature = "http3")]
            Codec::Http3(client) => client.last_offer(self.id),
        }
    }

    /// Nobody will read the rest of the body: in HTTP/2 it takes no memory from now on.
    pub fn ignore_body(&self) {
        if let Codec::Http2(connection) = &mut lock(&self.shared).connection {
            connection.ignore_data(self.id);
        }
    }

    /// Reads what came of a body.
    pub(crate) fn poll_read(
        &mut self,
        context: &Context<'_>,
        room: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        // Held throughout: what another thread brought in between would be read without the form of a chunk.
        let mut shared = lock(&self.shared);
        if self.early.is_empty() && self.reads == Form::Chunked {
            self.reads = chunk(&mut shared.connection, self.id, room, &mut self.early);
        }
        if !self.early.is_empty() {
            let length = self.early.len().min(room.remaining());
            room.put_slice(&self.early[..length]);
            self.early.drain(..length);
        }
        if !room.filled().is_empty() {
            shared.taken();
            return Poll::Ready(Ok(()));
        }
        if self.id == 0 && shared.connection.room_for_streams() > 0 {
            return Poll::Pending;
        }
        match shared.connection.read(self.id, room.initialize_unfilled()) {
            Read::Data(length) => {
                room.advance(length);
                shared.taken();
                Poll::Ready(Ok(()))
            }
            Read::Reset => Poll::Ready(Err(ErrorKind::ConnectionReset.into())),
            // A server that closes its connection before the end of the stream has cut the response off.
            Read::Gone if self.asked.is_some() => Poll::Ready(Err(ErrorKind::UnexpectedEof.into())),
            Read::Gone => Poll::Ready(Ok(())),
            Read::End if self.reads == Form::Tunnel || shared.connection.is_silent() => {
                Poll::Ready(Ok(()))
            }
            // Whoever has said everything still listens.
            Read::End | Read::Nothing => {
                wait(&mut shared, self.id, context);
                Poll::Pending
            }
        }
    }

    /// The whole connection gets these marks.
    pub(crate) fn mark(&self, marks: (Option<u8>, Option<u32>)) {
        let mut shared = lock(&self.shared);
        shared.marks = (marks.0.or(shared.marks.0), marks.1.or(shared.marks.1));
        shared.wake_carrier();
    }

    /// Ends the whole connection.
    pub fn end_connection(&self, ending: Disconnect) {
        let mut shared = lock(&self.shared);
        if ending != Disconnect::Reset {
            shared.dropped = Some(ending);
        }
        shared.connection.reset(self.id, Reason::EnhanceYourCalm);
        shared.connection.end(Reason::EnhanceYourCalm);
        shared.wake_carrier();
    }

    /// Breaks it off because of a failure, and not because somebody has lost interest.
    pub fn fail(&self) {
        let mut shared = lock(&self.shared);
        if !self.begun || !self.sends.is_done() {
            shared.connection.reset(self.id, Reason::Internal);
            shared.wake_carrier();
        }
    }

    /// Ends what we send: whole or, if something is missing, broken off.
    pub fn close(&mut self) {
        let mut shared = lock(&self.shared);
        if !self.begun {
            // Nobody has said anything to it: the client may ask again.
            shared.connection.reset(self.id, Reason::RefusedStream);
        } else if self.sends.may_close() {
            shared.connection.send(self.id, b"", true);
        } else {
            shared.connection.reset(self.id, Reason::Cancel);
        }
        shared.wake_carrier();
    }
}

/// Makes a chunk of the data that is there, and the end of all chunks of its end. What has no room goes into
/// `early`. Returns how the stream is read from now on.
fn chunk(connection: &mut Codec, id: u32, room: &mut ReadBuf<'_>, early: &mut Vec<u8>) -> Form {
    let there = connection.unread(id);
    if there > 0 {
        let length = there.min(room.remaining().saturating_sub(AROUND).max(AROUND));
        let mut line = Text::default();
        h1::write_chunk_size(length as u64, &mut line);
        if room.remaining() < length + AROUND {
            let start = line.len();
            line.resize(start + length, 0);
            connection.read(id, &mut line[start..]);
            line.extend_from_slice(b"\r\n");
            *early = line.into();
            return Form::Chunked;
        }
        room.put_slice(&line);
        connection.read(id, room.initialize_unfilled_to(length));
        room.advance(length);
        room.put_slice(b"\r\n");
    }
    if connection.unread(id) == 0 && connection.read(id, &mut []) == Read::End {
        let trailers = connection.trailers(id);
        let parts = [b"0\r\n", &trailers[..], b"\r\n"];
        if room.remaining() < trailers.len() + AROUND {
            *early = parts.concat();
        } else {
            parts.into_iter().for_each(|part| room.put_slice(part));
        }
        return Form::Plain;
    }
    Form::Chunked
}

/// Whoever waits is woken when something has changed.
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
        // The way to the server may be gone without a word: the next request goes another one.
        let is_dead = |asked: Millis| asked.max(shared.heard) + SILENCE <= clock::now();
        if self.asked.is_some_and(is_dead)
            && shared.connection.read(self.id, &mut []) == Read::Nothing
        {
            shared.connection.part();
        }
        shared.is_given_up |= self.asked.is_some() && !self.is_answered && !self.is_nowhere();
        if let Some(turn) = self.turn {
            shared.turns.leave(turn);
        }
        match self.id {
            0 => shared.reserved -= 1,
            id => shared.connection.leave(id),
        }
        shared.wake_carrier();
    }
}
