//! The protocol of a multiplexed connection: HTTP/2, HTTP/3 or FastCGI. All have the same interface; an operation that
//! a protocol lacks does nothing.

use std::sync::Arc;

use http::h1::Parsed;
use http::h2::{self, Malformed, Read, Reason, Settings};
use http::{Head, fcgi};
use sample::inputs::StreamStatus;

use super::User;
use super::statistics::Recorder;

#[cfg(feature = "http3")]
use super::http3::Client;

/// A connection with its streams.
#[expect(
    clippy::large_enum_variant,
    reason = "the large one is the usual one, and stands on the heap"
)]
#[derive(Debug)]
pub enum Codec {
    Http2(h2::Connection<User>),
    /// FastCGI, and the receiver of the scripts' standard error.
    FastCgi(fcgi::Connection<User>, Option<Arc<dyn Stderr>>),
    /// HTTP/3, which sends and receives its datagrams itself.
    #[cfg(feature = "http3")]
    Http3(Box<Client>),
}

/// Delegates methods that all protocols have.
macro_rules! all {
    ($($name:ident(&mut self $(, $arg:ident: $type:ty)*) $(-> $result:ty)?;)*) => {
        $(pub(crate) fn $name(&mut self $(, $arg: $type)*) $(-> $result)? {
            match self {
                Self::Http2(it) => it.$name($($arg),*),
                Self::FastCgi(it, _) => it.$name($($arg),*),
                #[cfg(feature = "http3")]
                Self::Http3(it) => it.$name($($arg),*),
            }
        })*
    };
    ($($name:ident(&self) -> $result:ty;)*) => {
        $(pub(crate) fn $name(&self) -> $result {
            match self {
                Self::Http2(it) => it.$name(),
                Self::FastCgi(it, _) => it.$name(),
                #[cfg(feature = "http3")]
                Self::Http3(it) => it.$name(),
            }
        })*
    };
}

impl Codec {
    /// HTTP/2 as a client.
    pub fn http2(settings: Settings) -> Self {
        Self::Http2(h2::Connection::to_server(settings, proxy_io::clock::now_with_suspended()))
    }

    /// Whether the connection carries only one request at a time.
    pub fn is_exclusive(&self) -> bool {
        matches!(self, Self::FastCgi(it, _) if it.is_exclusive())
    }

    all! {
        output(&self) -> &[u8];
        is_full(&self) -> bool;
        is_open(&self) -> bool;
        has_peer_settings(&self) -> bool;
        streams(&self) -> usize;
        available_streams(&self) -> usize;
    }

    /// Whether there may be output to send.
    pub(super) fn wants_write(&self) -> bool {
        match self {
            #[cfg(feature = "http3")]
            Self::Http3(it) => it.wants_write(),
            _ => !self.output().is_empty(),
        }
    }

    /// Whether output waits because the peer does not read.
    pub(crate) fn is_stuck(&mut self) -> bool {
        match self {
            #[cfg(feature = "http3")]
            Self::Http3(it) => it.is_stuck(),
            _ => !self.output().is_empty(),
        }
    }

    all! {
        sent(&mut self, length: usize);
        shut_down(&mut self);
        open(&mut self) -> Option<u32>;
        user(&mut self, id: u32) -> Option<&mut User>;
        has_head(&mut self, id: u32) -> bool;
        take_head(&mut self, id: u32) -> Option<(Head, Parsed)>;
        read(&mut self, id: u32, room: &mut [u8]) -> Read;
        send(&mut self, id: u32, data: &[u8], ends: bool);
        release(&mut self, id: u32);
    }

    /// How many bytes of data a sender that has `length` of them may send now. `None`: the peer wants no more.
    pub(super) fn room(&mut self, id: u32, length: usize) -> Option<usize> {
        match self {
            Self::Http2(it) => it.send_capacity_for(id, length),
            Self::FastCgi(it, _) => it.send_capacity(id),
            #[cfg(feature = "http3")]
            Self::Http3(it) => it.room(id),
        }
    }

    /// Calls `notify` for each stream that has changed, in order. Its flag is `true` if the stream was reset.
    pub(super) fn for_each_changed(&mut self, mut notify: impl FnMut(&mut User, bool)) {
        match self {
            Self::Http2(it) => it.notify_changed(notify),
            Self::FastCgi(it, _) => {
                while let Some(id) = it.changed() {
                    if let Some(user) = it.user(id) {
                        notify(user, false);
                    }
                }
            }
            #[cfg(feature = "http3")]
            Self::Http3(it) => it.for_each_changed(notify),
        }
    }

    /// Records that the peer has closed its connection.
    pub(crate) fn hang_up(&mut self) {
        match self {
            Self::Http2(it) => it.handle_eof(),
            Self::FastCgi(it, _) => it.end(),
            #[cfg(feature = "http3")]
            Self::Http3(it) => it.end(Reason::NoError),
        }
    }

    /// Whether the peer has closed its direction. It may still read.
    pub(crate) fn is_read_closed(&self) -> bool {
        matches!(self, Self::Http2(it) if it.has_received_eof())
    }

    /// Whether the peer has closed its direction, and this stream has no window left.
    pub(super) fn is_starved(&self, id: u32) -> bool {
        matches!(self, Self::Http2(it) if it.is_starved(id))
    }

    /// Whether the client has received all its responses and wants no more.
    pub(crate) fn is_left(&self) -> bool {
        matches!(self, Self::Http2(it) if it.is_peer_done())
    }

    /// Whether the stream was reset.
    pub(super) fn is_reset(&self, id: u32) -> bool {
        match self {
            Self::Http2(it) => it.is_reset(id),
            Self::FastCgi(..) => false,
            #[cfg(feature = "http3")]
            Self::Http3(it) => it.is_reset(id),
        }
    }

    /// Processes input from the socket, and returns the number of bytes consumed.
    pub(crate) fn receive(&mut self, input: &[u8]) -> usize {
        match self {
            Self::Http2(it) => {
                // Clients' deadlines also pass while the process is suspended.
                it.set_time(proxy_io::clock::now_with_suspended());
                it.receive(input)
            }
            Self::FastCgi(it, listener) => {
                let taken = it.receive(input);
                let errors = it.take_errors();
                if let Some(listener) = listener.as_ref().filter(|_| !errors.is_empty()) {
                    listener.log(&errors);
                }
                taken
            }
            #[cfg(feature = "http3")]
            Self::Http3(_) => input.len(),
        }
    }

    /// How many bytes of data are received but not read yet.
    pub(super) fn unread(&mut self, id: u32) -> usize {
        match self {
            Self::Http2(it) => it.unread(id),
            Self::FastCgi(it, _) => it.unread(id),
            #[cfg(feature = "http3")]
            Self::Http3(it) => it.unread(id),
        }
    }

    /// The next stream that the peer has opened.
    pub(crate) fn accept(&mut self) -> Option<u32> {
        match self {
            Self::Http2(it) => it.accept(),
            Self::FastCgi(..) => None,
            #[cfg(feature = "http3")]
            Self::Http3(it) => it.accept(),
        }
    }

    /// Refuses every stream that the client opens from now on, so that it may retry the request elsewhere.
    pub(crate) fn refuse_new_streams(&mut self) {
        match self {
            Self::Http2(it) => it.refuse_new_streams(),
            Self::FastCgi(..) => {}
            #[cfg(feature = "http3")]
            Self::Http3(it) => it.refuse_new_streams(),
        }
    }

    /// Resets the count of frames that make no progress.
    pub(crate) fn reset_flood_count(&mut self) {
        match self {
            Self::Http2(it) => it.reset_flood_score(),
            Self::FastCgi(..) => {}
            #[cfg(feature = "http3")]
            Self::Http3(it) => it.reset_flood_count(),
        }
    }

    /// The protocol violations since the last call.
    pub(crate) fn take_malformed(&mut self) -> Malformed {
        match self {
            Self::Http2(it) => it.take_malformed(),
            Self::FastCgi(..) => Malformed::default(),
            #[cfg(feature = "http3")]
            Self::Http3(it) => Malformed { requests: it.take_malformed(), is_fatal: false },
        }
    }

    /// How many protocol violations the peer has committed.
    pub(crate) fn glitches(&self) -> u32 {
        match self {
            Self::Http2(it) => it.glitches(),
            Self::FastCgi(..) => 0,
            #[cfg(feature = "http3")]
            Self::Http3(it) => it.glitches(),
        }
    }

    /// Adds what has happened since the last call to the statistics.
    pub(crate) fn record(&mut self, recorder: &mut Recorder) {
        match self {
            Self::Http2(it) => recorder.add_tally(it.take_counters()),
            Self::FastCgi(..) => {}
            #[cfg(feature = "http3")]
            Self::Http3(it) => it.record(recorder),
        }
        recorder.set_open_streams(self.streams() as u64);
    }

    /// The state of a stream, for sample fetches. The ID 0 stands for no stream.
    pub(crate) fn status(&self, id: u32) -> StreamStatus {
        let streams = self.streams() as u32;
        let (id, reset_code, max_streams) = match self {
            Self::Http2(it) => (id.into(), it.reset_code(id).map(u64::from), it.max_streams()),
            Self::FastCgi(it, _) => (id.into(), None, streams + it.available_streams() as u32),
            #[cfg(feature = "http3")]
            Self::Http3(it) => {
                (u64::from(id.saturating_sub(1)) * 4, it.reset_code(id), it.max_streams())
            }
        };
        StreamStatus { id, reset_code, streams, max_streams, glitches: self.glitches() }
    }

    /// Whether a stream can become a tunnel.
    pub(super) fn supports_tunnels(&self) -> bool {
        matches!(self, Self::Http2(it) if it.supports_extended_connect())
    }

    /// Ends the connection. Nothing is sent after the pending output.
    pub(crate) fn end(&mut self, reason: Reason) {
        match self {
            Self::Http2(it) => it.end(reason),
            Self::FastCgi(it, _) => it.end(),
            #[cfg(feature = "http3")]
            Self::Http3(it) => it.end(reason),
        }
    }

    /// Resets a stream.
    pub(super) fn reset(&mut self, id: u32, reason: Reason) {
        match self {
            Self::Http2(it) => it.reset(id, reason),
            Self::FastCgi(it, _) => it.reset(id),
            #[cfg(feature = "http3")]
            Self::Http3(it) => it.reset(id, reason),
        }
    }

    /// Sends a head. FastCGI sends parameters instead: see [`super::Stream::send_fastcgi_request`].
    pub(super) fn send_head(&mut self, id: u32, head: &Head, ends: bool, scheme: &[u8]) {
        match self {
            Self::Http2(it) => it.send_head(id, head, ends, scheme),
            Self::FastCgi(..) => {}
            #[cfg(feature = "http3")]
            Self::Http3(it) => it.send_head(id, head, ends),
        }
    }

    /// Ends a stream with trailers. FastCGI drops them.
    pub(super) fn send_trailers(&mut self, id: u32, lines: &[u8]) {
        match self {
            Self::Http2(it) => it.send_trailers(id, lines),
            Self::FastCgi(it, _) => it.send(id, b"", true),
            #[cfg(feature = "http3")]
            Self::Http3(it) => it.send_trailers(id, lines),
        }
    }

    /// Whether trailers have arrived or may still arrive.
    pub(super) fn may_have_trailers(&mut self, id: u32) -> bool {
        match self {
            Self::Http2(it) => it.may_have_trailers(id),
            Self::FastCgi(..) => false,
            #[cfg(feature = "http3")]
            Self::Http3(_) => true,
        }
    }

    /// The received trailers, as HTTP/1 lines.
    pub(super) fn trailers(&mut self, id: u32) -> Vec<u8> {
        match self {
            Self::Http2(it) => it.trailers(id),
            Self::FastCgi(..) => Vec::new(),
            #[cfg(feature = "http3")]
            Self::Http3(it) => it.trailers(id),
        }
    }
}

/// Receives what FastCGI scripts write to their standard error.
pub trait Stderr: std::fmt::Debug + Send + Sync {
    /// Logs these bytes, which may be several lines.
    fn log(&self, errors: &[u8]);
}
