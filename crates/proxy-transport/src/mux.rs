//! HTTP/2, HTTP/3 and FastCGI behind one interface: a connection carries many streams, and each is served like a
//! connection of its own.
//!
//! ```text
//!               ┌► Stream ◄─► a session with its request
//!    Driver ◄─► ├► Stream ◄─► …
//!   (a socket)  └► Stream ◄─► …
//! ```
//!
//! The [`Driver`](crate::driver::Driver) moves bytes between the socket and the codec, and wakes the tasks that wait on
//! streams. All run on one thread, so the lock is uncontended, unless another thread has taken the stream of an idle
//! FastCGI connection: the driver does not move with it.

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

/// The task that uses a stream.
#[derive(Debug, Default)]
pub struct User {
    /// Wakes the task when the stream has input.
    waker: Option<Waker>,
    /// The session that serves the stream. It is cancelled when the client resets the stream, whatever it waits for.
    served: Option<Arc<dyn Cancellation>>,
}

/// Counts the streams of a server connection. An epoch lasts until another client joins the connection.
#[derive(Debug, Default)]
struct Turns {
    /// The number of the current epoch.
    now: u32,
    /// Open streams of the current epoch.
    latest: u32,
    /// Open streams of earlier epochs.
    earlier: u32,
}

impl Turns {
    /// Starts a new epoch, because another client joins.
    fn pass(&mut self) {
        self.now = self.now.wrapping_add(1);
        self.earlier += std::mem::take(&mut self.latest);
    }

    /// Counts a new stream, and returns its epoch.
    fn enter(&mut self) -> u32 {
        self.latest += 1;
        self.now
    }

    /// Records that a stream of this epoch has ended.
    fn leave(&mut self, turn: u32) {
        let count = if turn == self.now { &mut self.latest } else { &mut self.earlier };
        *count = count.saturating_sub(1);
    }
}

/// The state that the streams of a connection share with its [`Driver`](crate::driver::Driver).
#[derive(Debug)]
pub struct Shared {
    pub(crate) connection: Codec,
    /// Wakes the driver. `None`: it is awake.
    pub(crate) carrier: Option<Waker>,
    /// `set-tos` and `set-mark`, until the socket has them.
    pub(crate) marks: (Option<u8>, Option<u32>),
    /// Requests that are about to open a stream.
    reserved: usize,
    /// Tasks that wait for the peer's first `SETTINGS`.
    greeting: Vec<Waker>,
    /// A client has authenticated the connection (NTLM), so no other client may use it.
    pub private: bool,
    /// Tracks whether the streams to a server belong to several clients.
    turns: Turns,
    /// How a rule has dropped the connection, without notifying the peer.
    pub(crate) dropped: Option<Disconnect>,
    /// When input last arrived.
    pub(crate) heard: Millis,
    /// See [`Self::note_request`].
    asked: Millis,
    /// When a stream last had room for data, or part of a full output was sent.
    pub(crate) took: Millis,
    /// The driver has stopped reading until buffered input is consumed.
    pub(crate) held: bool,
    /// A request was abandoned without a response, and no other has had one since.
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

    /// Whether the connection accepts one more request.
    pub fn has_room(&self) -> bool {
        // The session that opened it may be gone, and then cannot retire it.
        let is_mute = !self.connection.is_greeted() && self.heard + stream::SILENCE <= clock::now();
        !is_mute && self.reserved < self.connection.room_for_streams()
    }

    /// Whether a stream is open or reserved.
    pub fn is_used(&self) -> bool {
        self.reserved > 0 || self.connection.streams() > 0
    }

    /// Records a request to the server. Returns the time of the first request since the server last sent anything. Each
    /// single request may be abandoned too soon to show that the connection is dead.
    fn note_request(&mut self) -> Millis {
        if self.asked <= self.heard {
            self.asked = clock::now();
        }
        self.asked
    }

    /// Whether so much output is queued that only short replies are added.
    pub(crate) fn is_backed_up(&self) -> bool {
        self.connection.output().len() >= MOST_OUTPUT
    }

    /// Wakes the driver, because there may be output.
    pub fn wake_carrier(&mut self) {
        if let Some(waker) = self.carrier.take() {
            waker.wake();
        }
    }

    /// Wakes the driver if consuming input has produced output, or room for more input.
    fn taken(&mut self) {
        if self.connection.speaks() || self.held && !self.connection.is_full() {
            self.wake_carrier();
        }
    }

    /// Wakes the tasks whose streams have changed, and cancels the sessions of reset streams.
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

/// The first character of the termination state of a stream that its client has reset.
pub const GIVEN_UP: u8 = b'C';

/// Larger frames would not fit in the smallest buffer.
const LARGEST: u32 = 65000;

/// The window of an upload grows by this much, unless its size is configured: 20 MB/s at a round trip of 50 ms.
const GROWTH: u32 = 1 << 20;

/// The HTTP/2 settings that the proxy announces in this role.
pub fn settings(tune: &Tune, role: Role) -> Settings {
    let side = usize::from(role == Role::Client);
    // A frame must fit into a buffer.
    let frame = tune.h2_frame.unwrap_or(u32::MAX).min(tune.buffer as u32).clamp(16384, LARGEST);
    let streams = tune.h2_side_streams[side].unwrap_or(tune.h2_streams);
    let window = tune.h2_side_window[side].or(tune.h2_window);
    Settings {
        table: tune.h2_table,
        window: window.unwrap_or(Settings::default().window),
        // Servers are usually near and fast: a larger window would only fill up for each slow client.
        growth: if role == Role::Server && window.is_none() { GROWTH } else { 0 },
        streams: Some(streams).filter(|most| *most > 0).unwrap_or(u32::MAX),
        frame,
        // Browsers send each cookie in its own header, so allow twice as many headers as in HTTP/1, like HAProxy.
        head: Limits {
            head: tune.buffer.saturating_sub(tune.rewrite),
            fields: tune.header_fields * 2,
        },
        connect: !tune.h2_no_websockets,
    }
}

/// Takes the head of a server's response, in HTTP/1 form. `None`: the server has aborted.
pub fn answer(stream: &mut Stream, request: &Head, response: &mut Head) -> Option<Parsed> {
    let (head, mut parsed) = stream.take_head()?;
    std::mem::replace(response, head).give_back();
    let status = response.status();
    if stream.is_script() {
        // FastCGI responses have no version.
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
        // It may match a key that the next proxy generated. The client gets our value.
        response.remove(b"sec-websocket-accept");
    }
    Some(parsed)
}
