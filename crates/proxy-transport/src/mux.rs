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
#[cfg(feature = "http3")]
pub(crate) mod http3;
mod stream;
pub mod websocket;

use std::sync::{Arc, Weak};
use std::task::Waker;

use haproxy_cfg::model::global::Tune;
use http::h1::{Limits, Parsed};
use http::h2::{MOST_OUTPUT, Role, Settings};
use http::{Head, Version};
use proxy_io::clock::{self, Millis};
use proxy_io::timer::Cancellation;

use crate::linger::Lingering;
use crate::sockopt::Disconnect;

pub use self::codec::{Codec, Stderr};
pub use self::stream::{Greeting, Stream};

/// Who uses a stream.
#[derive(Debug, Default)]
pub struct User {
    /// Wakes who waits for something that comes over it.
    waker: Option<Waker>,
    /// The session that serves it: it ends when the client gives the stream up, whatever it waits for.
    served: Option<Arc<dyn Cancellation>>,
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
pub struct Shared {
    pub(crate) connection: Codec,
    /// Wakes the carrier; `None`: it is awake.
    pub(crate) carrier: Option<Waker>,
    /// `set-tos` and `set-mark`, until the socket has them.
    pub(crate) marks: (Option<u8>, Option<u32>),
    /// Requests that are about to open a stream.
    reserved: usize,
    /// Who waits for the first settings of the other side.
    greeting: Vec<Waker>,
    /// A client has authenticated itself with the connection (NTLM): nobody else may use it.
    pub private: bool,
    /// Whose streams to a server it has.
    turns: Turns,
    /// It ends without a word.
    pub(crate) dropped: Option<Disconnect>,
    /// When the other side said something last.
    pub(crate) heard: Millis,
    /// See [`Self::note_request`].
    asked: Millis,
    /// When there was room for data of some stream last, or some of a full output went.
    pub(crate) took: Millis,
    /// The carrier reads nothing more until somebody has taken what came.
    pub(crate) held: bool,
    /// A request was left without an answer, and none has come for another one since.
    pub is_given_up: bool,
    /// See [`Stream::linger`].
    lingering: Weak<Lingering>,
}

impl Shared {
    pub(crate) fn new(connection: Codec) -> Self {
        Self {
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
        }
    }

    /// Records that the next streams belong to another client.
    pub fn change_client(&mut self) {
        self.turns.pass();
    }

    /// Whether it takes one more request.
    pub fn has_room(&self) -> bool {
        // Who has made it may be gone, and cannot give it up then.
        let is_mute = !self.connection.is_greeted() && self.heard + stream::SILENCE <= clock::now();
        !is_mute && self.reserved < self.connection.room_for_streams()
    }

    /// Somebody uses it or is about to.
    pub fn is_used(&self) -> bool {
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
    pub(crate) fn is_backed_up(&self) -> bool {
        self.connection.output().len() >= MOST_OUTPUT
    }

    /// There may be something to send.
    pub fn wake_carrier(&mut self) {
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
    pub(crate) fn wake_users(&mut self) {
        if !self.greeting.is_empty() && (self.connection.is_greeted() || !self.connection.is_open())
        {
            self.greeting.drain(..).for_each(Waker::wake);
        }
        self.connection.tell_changed(|user, broken| {
            if broken && let Some(served) = user.served.take() {
                served.cancel(GIVEN_UP);
            }
            if let Some(waker) = user.waker.take() {
                waker.wake();
            }
        });
    }
}

/// The log's letter of a stream that its client has given up.
pub const GIVEN_UP: u8 = b'C';

/// Frames that are larger would have no room in the smallest buffer.
const LARGEST: u32 = 65000;

/// The window of an upload grows by so much, unless the configuration names its size: 20 MB/s at a round trip of 50 ms.
const GROWTH: u32 = 1 << 20;

/// What a side asks the other one to keep to.
pub fn settings(tune: &Tune, role: Role) -> Settings {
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
pub fn answer(stream: &mut Stream, request: &Head, response: &mut Head) -> Option<Parsed> {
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
