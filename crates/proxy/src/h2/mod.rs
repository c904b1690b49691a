//! HTTP/2 on its way, and HTTP/3 and FastCGI, which are used as if they were HTTP/2: one connection carries many
//! streams, each of which is served like a connection of its own.
//!
//! ```text
//!               ┌► Stream ◄─► a session with its request
//!   Carrier ◄─► ├► Stream ◄─► …
//!   (a socket)  └► Stream ◄─► …
//! ```
//!
//! The [`Carrier`] moves bytes between the socket and the connection's state, and wakes who waits for a
//! stream. All of them run on one thread, so that the lock is not waited for, unless another thread has taken
//! the stream of a waiting connection of FastCGI: its carrier stays where it is.

mod codec;
mod stream;
pub(crate) mod upstream;
pub(crate) mod websocket;

use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Poll, Waker};

use haproxy_cfg::model::global::Tune;
use http::h1::{Limits, Parsed};
use http::h2::{Connection, MOST_OUTPUT, Malformed, Reason, Role, Settings};
use http::{Head, Version};

pub(crate) use codec::Codec;
pub(crate) use stream::{Greeting, Stream};

use crate::client_list::Served;
use crate::clock::{self, Millis};
use crate::flow::Side;
use crate::idle::Lingering;
use crate::state::lock;
use crate::stream::Disconnect;

/// Who uses a stream.
#[derive(Debug, Default)]
pub(crate) struct User {
    /// Wakes who waits for something that comes over it.
    waker: Option<Waker>,
    /// The session that serves it: it ends when the client gives the stream up, whatever it waits for.
    served: Option<Arc<Served>>,
}

/// Counts the streams of a connection to a server. A turn lasts until another client joins it.
#[derive(Debug, Default)]
struct Turns {
    /// The number of this turn.
    now: u32,
    /// Streams of this turn.
    latest: u32,
    /// Those that are left of the turns before it.
    earlier: u32,
}

impl Turns {
    /// Another client joins.
    fn pass(&mut self) {
        self.now = self.now.wrapping_add(1);
        self.earlier += std::mem::take(&mut self.latest);
    }

    /// Counts a new stream, and gives its turn.
    fn enter(&mut self) -> u32 {
        self.latest += 1;
        self.now
    }

    /// A stream of this turn is over.
    fn leave(&mut self, turn: u32) {
        let count = if turn == self.now { &mut self.latest } else { &mut self.earlier };
        *count = count.saturating_sub(1);
    }
}

/// What the streams of a connection share with its [`Carrier`].
#[derive(Debug)]
struct Shared {
    connection: Codec,
    /// Wakes the carrier; `None`: it is awake.
    carrier: Option<Waker>,
    /// `set-tos` and `set-mark`, until the socket has them.
    marks: (Option<u8>, Option<u32>),
    /// Requests that are about to open a stream.
    reserved: usize,
    /// Who waits for the first settings of the other side.
    greeting: Vec<Waker>,
    /// A client has authenticated itself with the connection (NTLM): nobody else may use it.
    private: bool,
    /// Whose streams to a server it has.
    turns: Turns,
    /// It ends without a word.
    dropped: Option<Disconnect>,
    /// When the other side said something last.
    heard: Millis,
    /// See [`Self::note_request`].
    asked: Millis,
    /// When there was room for data of some stream last, or some of a full output went.
    took: Millis,
    /// The carrier reads nothing more until somebody has taken what came.
    held: bool,
    /// A request was left without an answer, and none has come for another one since.
    is_given_up: bool,
    /// See [`Stream::linger`].
    lingering: Weak<Lingering>,
}

impl Shared {
    /// Whether it takes one more request.
    fn has_room(&self) -> bool {
        // Who has made it may be gone, and cannot give it up then.
        let is_mute = !self.connection.is_greeted() && self.heard + stream::SILENCE <= clock::now();
        !is_mute && self.reserved < self.connection.room_for_streams()
    }

    /// Somebody uses it or is about to.
    fn is_used(&self) -> bool {
        self.reserved > 0 || self.connection.streams() > 0
    }

    /// A request goes to the server. Returns when the first one went after which it has said nothing: each may be given up
    /// too soon to show that the connection is dead.
    fn note_request(&mut self) -> Millis {
        if self.asked <= self.heard {
            self.asked = clock::now();
        }
        self.asked
    }

    /// So much waits to be sent that only short answers are added.
    fn is_backed_up(&self) -> bool {
        self.connection.output().len() >= MOST_OUTPUT
    }

    /// There may be something to send.
    fn wake_carrier(&mut self) {
        if let Some(waker) = self.carrier.take() {
            waker.wake();
        }
    }

    /// Somebody has taken what came: there may be something to send, or room for more.
    fn taken(&mut self) {
        if self.connection.speaks() || self.held && !self.connection.is_full() {
            self.wake_carrier();
        }
    }

    /// Wakes everybody who waits for something that has come.
    fn wake_users(&mut self) {
        if !self.greeting.is_empty() && (self.connection.is_greeted() || !self.connection.is_open())
        {
            self.greeting.drain(..).for_each(Waker::wake);
        }
        self.connection.tell_changed(|user, broken| {
            if broken && let Some(served) = user.served.take() {
                served.cut(GIVEN_UP);
            }
            if let Some(waker) = user.waker.take() {
                waker.wake();
            }
        });
    }
}

/// The log's letter of a stream that its client has given up.
pub(crate) const GIVEN_UP: u8 = b'C';

/// How often frames that move nothing are forgiven.
const CALM: Millis = 10_000;

/// Frames that are larger would have no room in the smallest buffer.
const LARGEST: u32 = 65000;

/// The window of an upload grows by so much, unless the configuration names its size: 20 MB/s at a round trip of 50 ms.
const GROWTH: u32 = 1 << 20;

/// A connection of HTTP/2.
#[derive(Debug)]
pub(crate) struct Carrier {
    side: Side,
    shared: Arc<Mutex<Shared>>,
    calm: Millis,
    /// TLS may still hold what was sent.
    unflushed: bool,
    closed: bool,
    /// The other side is a server: what it has said counts also when it takes nothing more.
    hears_out: bool,
}

/// Why a [`Carrier`] is looked at again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum News {
    /// The other side has opened this stream.
    Opened(u32),
    /// The connection is over.
    Over,
}

/// What a side asks the other one to keep to.
pub(crate) fn settings(tune: &Tune, role: Role) -> Settings {
    let side = usize::from(role == Role::Client);
    // A frame must fit into a buffer.
    let frame = tune.h2_frame.unwrap_or(u32::MAX).min(tune.buffer as u32).clamp(16384, LARGEST);
    let streams = tune.h2_side_streams[side].unwrap_or(tune.h2_streams);
    let window = tune.h2_side_window[side].or(tune.h2_window);
    Settings {
        table: tune.h2_table,
        window: window.unwrap_or(Settings::default().window),
        // Servers are near and fast, as a rule: a larger window would only fill up for each slow client.
        growth: if role == Role::Server && window.is_none() { GROWTH } else { 0 },
        streams: Some(streams).filter(|most| *most > 0).unwrap_or(u32::MAX),
        frame,
        // Browsers send each cookie in a field of its own: twice as many fields as in HTTP/1, as in HAProxy.
        head: Limits {
            head: tune.buffer.saturating_sub(tune.rewrite),
            fields: tune.header_fields * 2,
        },
        connect: !tune.h2_no_websockets,
    }
}

/// The head of a server's answer, as one of HTTP/1 would say it. `None`: the server has given up.
pub(crate) fn answer(stream: &mut Stream, request: &Head, response: &mut Head) -> Option<Parsed> {
    let (head, mut parsed) = stream.take_head()?;
    std::mem::replace(response, head).give_back();
    let status = response.status();
    if stream.is_script() {
        // They have none of their own.
        response.set_version(request.version().min(Version::Http11));
    } else {
        response.set_status(status, http::reason(status).as_bytes());
    }
    if request.method() == b"HEAD" && status >= 200 {
        stream.await_end(&mut parsed);
    }
    if request.version() == Version::Http10 {
        stream.without_chunks(&mut parsed);
    }
    if status == 101 {
        response.set(b"upgrade", http::h2::protocol(request).unwrap_or_default());
        // It may be the answer to a key of the next proxy's own. The client gets ours.
        response.remove(b"sec-websocket-accept");
    }
    Some(parsed)
}

impl Carrier {
    /// Takes a connection of a client over, with what came on it already.
    pub(crate) fn new(side: Side, role: Role, settings: Settings) -> Self {
        #[cfg(feature = "http3")]
        let side = match side.stream {
            crate::stream::Stream::Quic(connection) => {
                let client = crate::quic::Client::new(*connection, &settings);
                let nowhere = Side::new(crate::stream::Stream::nowhere());
                return Self::over(nowhere, Codec::Http3(Box::new(client)));
            }
            stream => Side { stream, ..side },
        };
        Self::over(side, Codec::Http2(Connection::new(role, settings)))
    }

    /// Takes any connection over.
    fn over(side: Side, connection: Codec) -> Self {
        let shared = Arc::new(Mutex::new(Shared {
            connection,
            carrier: None,
            marks: (None, None),
            reserved: 0,
            greeting: Vec::new(),
            private: false,
            turns: Turns::default(),
            dropped: None,
            heard: clock::now(),
            asked: 0,
            took: 0,
            held: false,
            is_given_up: false,
            lingering: Weak::new(),
        }));
        Self { side, shared, calm: clock::now(), unflushed: false, closed: false, hears_out: false }
    }

    /// A stream of it, which must be open.
    pub(crate) fn stream(&self, id: u32) -> Stream {
        Stream::new(Arc::clone(&self.shared), id)
    }

    /// Somebody uses it or is about to.
    fn is_used(&self) -> bool {
        lock(&self.shared).is_used()
    }

    /// The other side takes requests.
    fn is_open(&self) -> bool {
        lock(&self.shared).connection.room_for_streams() > 0
    }

    /// How many streams are used now.
    pub(crate) fn streams(&self) -> usize {
        lock(&self.shared).connection.streams()
    }

    /// When bytes went last, or came while the output had room.
    pub(crate) fn last(&self) -> Millis {
        self.side.last
    }

    /// Something waits to be sent that the other side does not take.
    pub(crate) fn is_stuck(&self) -> bool {
        self.unflushed || lock(&self.shared).connection.is_stuck()
    }

    /// If the system has not sent all that it got: for how long the other side has taken nothing.
    pub(crate) fn unsent_for(&self) -> Option<Millis> {
        self.side.backlog().filter(|it| it.has_unsent).map(|it| it.pause)
    }

    /// Nothing is to be heard of the other side any more: it has closed its connection, or at least its
    /// direction of it, or we want to hear nothing.
    pub(crate) fn is_silent(&self) -> bool {
        let shared = lock(&self.shared);
        shared.dropped.is_some() || shared.connection.is_silent()
    }

    /// What has come since the last call, and was against the rules.
    pub(crate) fn take_malformed(&self) -> Malformed {
        lock(&self.shared).connection.take_malformed()
    }

    /// Asks for no more streams.
    pub(crate) fn part(&self) {
        lock(&self.shared).connection.part();
    }

    /// The client must be [asked to go](Self::part) a while before the end. The close of QUIC discards what it has not
    /// read yet, so it may not learn that a request on its way can be sent again.
    pub(crate) fn needs_notice(&self) -> bool {
        !matches!(lock(&self.shared).connection, Codec::Http2(_) | Codec::FastCgi(..))
    }

    /// If such a client was asked: until when requests may come that it sent before it heard that.
    pub(crate) fn notice_ends(&self) -> Option<Millis> {
        match &lock(&self.shared).connection {
            Codec::Http2(_) | Codec::FastCgi(..) => None,
            #[cfg(feature = "http3")]
            Codec::Http3(client) => client.notice_ends(),
        }
    }

    /// When a client of HTTP/3 last sent data of a request that has its answer. Its connection was not idle then.
    pub(crate) fn last_discard(&self) -> Option<Millis> {
        match &lock(&self.shared).connection {
            Codec::Http2(_) | Codec::FastCgi(..) => None,
            #[cfg(feature = "http3")]
            Codec::Http3(client) => Some(client.last_discard()),
        }
    }

    /// Ends it once what is to be said is said.
    pub(crate) fn end(&self, reason: Reason) {
        let mut shared = lock(&self.shared);
        shared.connection.end(reason);
        shared.wake_users();
    }

    /// Moves what can be moved.
    pub(crate) fn poll(&mut self, context: &mut Context<'_>) -> Poll<News> {
        let mut shared = lock(&self.shared);
        shared.carrier = None;
        if let Some(ending) = shared.dropped {
            self.side.stream.end_on_drop(ending);
            self.closed = true;
        }
        if shared.marks != (None, None) {
            self.side.stream.mark(std::mem::take(&mut shared.marks));
        }
        if clock::now() > self.calm + CALM {
            self.calm = clock::now();
            shared.connection.calm_down();
        }
        #[cfg(feature = "http3")]
        if let Codec::Http3(client) = &mut shared.connection {
            if self.closed {
                client.fall_silent();
            }
            if client.drive(context) {
                self.side.last = clock::now();
            }
            let over = client.is_over();
            shared.wake_users();
            return match shared.connection.accept() {
                Some(id) => Poll::Ready(News::Opened(id)),
                None if over => Poll::Ready(News::Over),
                None => {
                    shared.carrier = Some(context.waker().clone());
                    Poll::Pending
                }
            };
        }
        loop {
            if !self.side.input.is_empty() {
                shared.heard = clock::now();
                let taken = shared.connection.receive(self.side.input.bytes());
                self.side.input.consume(taken);
                shared.wake_users();
            }
            if let Some(id) = shared.connection.accept() {
                return Poll::Ready(News::Opened(id));
            }
            let mut moved = false;
            while !shared.connection.output().is_empty() && !self.closed {
                let output = shared.connection.output();
                match self.side.stream.poll_send(context, output, b"") {
                    Poll::Ready(Ok(length)) => {
                        if shared.is_backed_up() {
                            shared.took = clock::now();
                        }
                        shared.connection.sent(length);
                        self.side.last = clock::now();
                        moved = true;
                    }
                    Poll::Ready(Err(_)) if self.hears_out => {
                        // Reading finds the end, behind the answers.
                        let lost = output.len();
                        shared.connection.sent(lost);
                        shared.connection.part();
                    }
                    Poll::Ready(Err(_)) => self.closed = true,
                    Poll::Pending => break,
                }
            }
            if moved {
                // There may be room for more.
                shared.wake_users();
                self.unflushed = true;
            }
            if self.unflushed
                && let Poll::Ready(flushed) = self.side.stream.poll_flush(context)
            {
                self.unflushed = false;
                self.closed |= flushed.is_err() && !self.hears_out;
            }
            let sent = !self.unflushed && shared.connection.output().is_empty();
            let over = !shared.connection.is_open() || shared.connection.is_left();
            if self.closed || sent && over {
                shared.connection.end(Reason::NoError);
                shared.wake_users();
                return Poll::Ready(News::Over);
            }
            // Who does not read gets no more answers to what he sends.
            let listens = shared.connection.is_open() && !shared.connection.is_silent();
            shared.held = shared.connection.is_full();
            if listens && !shared.held {
                match self.side.input.poll_fill(context, &mut self.side.stream) {
                    Poll::Ready(Ok(1..)) => {
                        // Who leaves a full output waiting gains no time by talking.
                        if !shared.is_backed_up() {
                            self.side.last = clock::now();
                        }
                        continue;
                    }
                    // Who has said everything may still listen.
                    Poll::Ready(Ok(_)) => {
                        shared.connection.hang_up();
                        shared.wake_users();
                        continue;
                    }
                    Poll::Ready(Err(_)) => {
                        self.closed = true;
                        continue;
                    }
                    Poll::Pending => {}
                }
            }
            if !moved {
                shared.carrier = Some(context.waker().clone());
                return Poll::Pending;
            }
        }
    }

    /// The connection underneath, to be closed.
    pub(crate) fn into_side(self) -> Side {
        self.side
    }
}

#[cfg(test)]
mod tests;
