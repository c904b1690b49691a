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
pub mod glitches;
#[cfg(feature = "http3")]
pub(crate) mod http3;
pub mod statistics;
mod stream;
pub mod websocket;

use std::sync::{Arc, Weak};
use std::task::Waker;

use haproxy_cfg::model::global::Tune;
use http::h1::{Limits, Parsed};
use http::h2::{MAX_OUTPUT, Role, Settings};
use http::{Head, Version};
use proxy_io::clock::{self, Millis};
use proxy_io::timer::Cancellation;
use sample::termination::Cause;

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
    cancellation: Option<Arc<dyn Cancellation<Cause = Cause>>>,
}

/// Counts the streams of a server connection. An epoch lasts until another client joins the connection.
#[derive(Debug, Default)]
struct ClientEpochs {
    /// The number of the current epoch.
    current: u32,
    /// Open streams of the current epoch.
    latest: u32,
    /// Open streams of earlier epochs.
    earlier: u32,
}

impl ClientEpochs {
    /// Starts a new epoch, because another client joins.
    fn advance(&mut self) {
        self.current = self.current.wrapping_add(1);
        self.earlier += std::mem::take(&mut self.latest);
    }

    /// Counts a new stream, and returns its epoch.
    fn enter(&mut self) -> u32 {
        self.latest += 1;
        self.current
    }

    /// Records that a stream of this epoch has ended.
    fn leave(&mut self, epoch: u32) {
        let count = if epoch == self.current { &mut self.latest } else { &mut self.earlier };
        *count = count.saturating_sub(1);
    }
}

/// The state that the streams of a connection share with its [`Driver`](crate::driver::Driver).
#[derive(Debug)]
pub struct Shared {
    pub(crate) connection: Codec,
    /// Wakes the driver. `None`: it is awake.
    pub(crate) driver: Option<Waker>,
    /// `set-tos` and `set-mark`, until the socket has them.
    pub(crate) marks: (Option<u8>, Option<u32>),
    /// Requests that are about to open a stream.
    reserved: usize,
    /// Tasks that wait for the peer's first `SETTINGS`.
    settings_waiters: Vec<Waker>,
    /// A client has authenticated the connection (NTLM), so no other client may use it.
    pub private: bool,
    /// Tracks whether the streams to a server belong to several clients.
    epochs: ClientEpochs,
    /// How a rule has dropped the connection, without notifying the peer.
    pub(crate) dropped: Option<Disconnect>,
    /// What the sessions of broken streams are cancelled with.
    pub(crate) abort_cause: Cause,
    /// When input last arrived.
    pub(crate) last_received: Millis,
    /// See [`Self::note_request`].
    first_unanswered: Millis,
    /// When a stream last had room for data, or part of a full output was sent.
    pub(crate) last_progress: Millis,
    /// The driver has stopped reading until buffered input is consumed.
    pub(crate) is_read_paused: bool,
    /// A request was abandoned without a response, and no other has had one since.
    pub has_abandoned_request: bool,
    /// See [`Stream::linger`].
    lingering: Weak<Lingering>,
}

impl Shared {
    pub(crate) fn new(connection: Codec) -> Self {
        Self {
            connection,
            driver: None,
            marks: (None, None),
            reserved: 0,
            settings_waiters: Vec::new(),
            private: false,
            epochs: ClientEpochs::default(),
            dropped: None,
            abort_cause: Cause::ClientAbort,
            last_received: clock::now(),
            first_unanswered: 0,
            last_progress: 0,
            is_read_paused: false,
            has_abandoned_request: false,
            lingering: Weak::new(),
        }
    }

    /// Records that the next streams belong to another client.
    pub fn change_client(&mut self) {
        self.epochs.advance();
    }

    /// Whether the connection accepts one more request.
    pub fn has_room(&self) -> bool {
        // The session that opened it may be gone, and then cannot retire it.
        let is_unresponsive = !self.connection.has_peer_settings()
            && self.last_received + stream::UNRESPONSIVE_AFTER <= clock::now();
        !is_unresponsive && self.reserved < self.connection.available_streams()
    }

    /// Whether a stream is open or reserved.
    pub fn is_used(&self) -> bool {
        self.reserved > 0 || self.connection.streams() > 0
    }

    /// Records a request to the server. Returns the time of the first request since the server last sent anything. Each
    /// single request may be abandoned too soon to show that the connection is dead.
    fn note_request(&mut self) -> Millis {
        if self.first_unanswered <= self.last_received {
            self.first_unanswered = clock::now();
        }
        self.first_unanswered
    }

    /// Whether so much output is queued that only short replies are added.
    pub(crate) fn is_backed_up(&self) -> bool {
        self.connection.output().len() >= MAX_OUTPUT
    }

    /// Wakes the driver, because there may be output.
    pub fn wake_driver(&mut self) {
        if let Some(waker) = self.driver.take() {
            waker.wake();
        }
    }

    /// Wakes the driver if consuming input has produced output, or room for more input.
    fn after_read(&mut self) {
        if self.connection.wants_write() || self.is_read_paused && !self.connection.is_full() {
            self.wake_driver();
        }
    }

    /// Wakes the tasks whose streams have changed, and cancels the sessions of reset streams.
    pub(crate) fn wake_users(&mut self) {
        if !self.settings_waiters.is_empty()
            && (self.connection.has_peer_settings() || !self.connection.is_open())
        {
            self.settings_waiters.drain(..).for_each(Waker::wake);
        }
        self.connection.for_each_changed(|user, broken| {
            if broken && let Some(cancellation) = user.cancellation.take() {
                cancellation.cancel(self.abort_cause);
            }
            if let Some(waker) = user.waker.take() {
                waker.wake();
            }
        });
    }
}

/// Larger frames would not fit in the smallest buffer.
const MAX_FRAME_SIZE: u32 = 65000;

/// By how much the window of an upload and of a download may grow, unless sizes are configured. Each megabyte allows
/// 20 MB/s at a round trip of 50 ms.
const WINDOW_GROWTH: [u32; 2] = [1 << 20, 2 << 20];

/// No window grows beyond this size, so that it stays below the protocol's limit.
const MAX_WINDOW: u32 = 1 << 30;

/// The HTTP/2 settings that the proxy announces in this role.
pub fn settings(tune: &Tune, role: Role) -> Settings {
    let side = usize::from(role == Role::Client);
    // A frame must fit into a buffer.
    let frame =
        tune.h2_frame.unwrap_or(u32::MAX).min(tune.buffer as u32).clamp(16384, MAX_FRAME_SIZE);
    let streams = tune.h2_side_streams[side].unwrap_or(tune.h2_streams);
    let window = tune.h2_side_window[side].or(tune.h2_window);
    let initial = window.unwrap_or(Settings::default().window);
    let total_growth =
        tune.h2_side_growth[side].map(|size| size.min(MAX_WINDOW).saturating_sub(initial));
    Settings {
        table: tune.h2_table,
        window: initial,
        growth: total_growth.unwrap_or(if window.is_none() { WINDOW_GROWTH[side] } else { 0 }),
        total_growth: total_growth.unwrap_or(u32::MAX),
        total_streams: if role == Role::Server { tune.h2_total_streams } else { 0 },
        streams: Some(streams).filter(|limit| *limit > 0).unwrap_or(u32::MAX),
        frame,
        // Browsers send each cookie in its own header, so allow twice as many headers as in HTTP/1, like HAProxy.
        head: Limits {
            head: tune.buffer.saturating_sub(tune.rewrite),
            headers: tune.max_headers * 2,
        },
        connect: !tune.h2_no_websockets,
        widens_tunnels: false,
    }
}

/// Takes the head of a server's response, in HTTP/1 form. `None`: the server has aborted.
pub fn take_response(stream: &mut Stream, request: &Head, response: &mut Head) -> Option<Parsed> {
    let (head, mut parsed) = stream.take_head()?;
    std::mem::replace(response, head).recycle();
    let status = response.status();
    if stream.is_fastcgi() {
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
