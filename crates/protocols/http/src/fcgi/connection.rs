//! A FastCGI connection without I/O: converts between bytes and requests.
//!
//! ```text
//!    socket ──► receive ──► take_head, read ──► the caller
//!    socket ◄── output  ◄── begin, send     ◄──
//! ```
//!
//! FastCGI has no flow control: an unread response blocks the connection, which then
//! [accepts no more input](Connection::is_full). It buffers at most [`MAX_BUFFERED`] plus one read.

mod receiving;

use super::record::{self, kind};
use super::response;
use crate::Head;
use crate::h1::{Body, Framing, Limits, Parsed};
use crate::h2::{MAX_OUTPUT, Read};

/// Reading stops while this many response bytes are buffered.
const MAX_BUFFERED: usize = 32768;
/// The maximum size of a record with request body data.
const STDIN_RECORD_SIZE: usize = 32768;

/// The options of a connection to an application.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Settings {
    /// Keep the connection open after a response (`FCGI_KEEP_CONN`).
    pub keep_conn: bool,
    /// Query the application's limits first (`FCGI_GET_VALUES`).
    pub get_values: bool,
    /// The application accepts concurrent requests.
    pub multiplexes: bool,
    /// The maximum number of concurrent requests.
    pub max_requests: u32,
    /// Larger response heads are rejected.
    pub head: Limits,
}

impl Default for Settings {
    fn default() -> Self {
        let head = Limits::default();
        Self { keep_conn: true, get_values: false, multiplexes: false, max_requests: 1, head }
    }
}

/// A request and its response.
#[derive(Debug)]
struct Request<W> {
    id: u16,
    /// The caller's data for this request.
    user: W,
    /// The method is `HEAD`.
    head_only: bool,
    /// The incomplete response head.
    head_text: Vec<u8>,
    /// The parsed response head, until the caller takes it.
    head: Option<(Head, Parsed)>,
    /// The response body's framing state, once the head is parsed.
    body: Option<Body>,
    /// Received body data, of which `consumed` bytes were read.
    data: Vec<u8>,
    consumed: usize,
    /// The response is complete.
    response_ended: bool,
    /// The application has sent `FCGI_END_REQUEST`.
    finished: bool,
    /// The whole request was sent.
    request_sent: bool,
    /// The request was aborted, or its response was cut short.
    reset: bool,
    /// The response is invalid.
    malformed: bool,
    /// The caller no longer waits for the response.
    released: bool,
}

impl<W: Default> Request<W> {
    fn new(id: u16) -> Self {
        Self {
            id,
            user: W::default(),
            head_only: false,
            head_text: response::STATUS_LINE.to_vec(),
            head: None,
            body: None,
            data: Vec::new(),
            consumed: 0,
            response_ended: false,
            finished: false,
            request_sent: false,
            reset: false,
            malformed: false,
            released: false,
        }
    }
}

/// A connection to an application. `W` is the caller's data for each request.
#[derive(Debug)]
pub struct Connection<W> {
    settings: Settings,
    /// Active requests, and released ones that the application has not finished.
    requests: Vec<Request<W>>,
    /// The most recently assigned request ID.
    last_id: u16,
    /// Requests whose callers must be notified.
    changed: Vec<u32>,
    /// Requests that wait for space in the output.
    blocked: Vec<u32>,
    /// The current record, with its remaining content and padding lengths.
    record: record::Header,
    /// The content of a record that is processed only when complete.
    content: Vec<u8>,
    /// The scripts' `FCGI_STDERR` output.
    errors: Vec<u8>,
    out: Vec<u8>,
    sent: usize,
    has_settings: bool,
    draining: bool,
    ended: bool,
}

impl<W: Default> Connection<W> {
    /// Queues `FCGI_GET_VALUES` if [`Settings::get_values`] is set.
    pub fn new(settings: Settings) -> Self {
        let mut out = Vec::new();
        if settings.get_values {
            let mut names = Vec::new();
            record::write_pair(b"FCGI_MAX_REQS", b"", &mut names);
            record::write_pair(b"FCGI_MPXS_CONNS", b"", &mut names);
            record::write(kind::GET_VALUES, 0, &names, &mut out);
        }
        Self {
            settings,
            requests: Vec::new(),
            last_id: 0,
            changed: Vec::new(),
            blocked: Vec::new(),
            record: record::Header::default(),
            content: Vec::new(),
            errors: Vec::new(),
            out,
            sent: 0,
            has_settings: !settings.get_values,
            draining: false,
            ended: false,
        }
    }

    // ---- connection -------------------------------------------------------------------------------

    /// Whether the connection never carries concurrent requests.
    pub fn is_exclusive(&self) -> bool {
        !(self.settings.get_values || self.settings.multiplexes && self.settings.max_requests > 1)
    }

    /// The bytes to send.
    pub fn output(&self) -> &[u8] {
        &self.out[self.sent..]
    }

    /// Records that `length` bytes of the output were sent.
    pub fn sent(&mut self, length: usize) {
        self.sent += length;
        if self.output().len() < MAX_OUTPUT / 2 {
            self.changed.append(&mut self.blocked);
        }
        if self.sent == self.out.len() {
            self.sent = 0;
            self.out = Vec::new();
        } else if self.sent >= MAX_OUTPUT {
            self.out.drain(..self.sent);
            self.sent = 0;
        }
    }

    /// Whether so much data is buffered that reading must pause.
    pub fn is_full(&self) -> bool {
        let buffered = |request: &Request<W>| request.data.len() - request.consumed;
        self.requests.iter().map(buffered).sum::<usize>() >= MAX_BUFFERED
    }

    /// Whether the connection has not ended.
    pub fn is_open(&self) -> bool {
        !self.ended
    }

    /// The number of requests that were not released.
    pub fn streams(&self) -> usize {
        self.requests.iter().filter(|request| !request.released).count()
    }

    /// Whether the application's request limit is known.
    pub fn has_peer_settings(&self) -> bool {
        self.has_settings
    }

    /// How many more requests may be sent now.
    pub fn available_streams(&self) -> usize {
        if self.draining || self.ended {
            return 0;
        }
        let limit = if self.settings.multiplexes { self.settings.max_requests.max(1) } else { 1 };
        (limit as usize).saturating_sub(self.requests.len())
    }

    /// Refuses new requests. Active ones continue.
    pub fn shut_down(&mut self) {
        self.draining = true;
    }

    /// Whether new requests are refused.
    pub fn is_draining(&self) -> bool {
        self.draining
    }

    /// Ends the connection. The current output is the last to be sent.
    pub fn end(&mut self) {
        if !self.ended {
            self.ended = true;
            for request in &mut self.requests {
                request.reset |= !request.response_ended;
                self.changed.push(request.id.into());
            }
        }
    }

    /// Takes the scripts' `FCGI_STDERR` output. Each record ends with a newline.
    pub fn take_errors(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.errors)
    }

    // ---- requests ---------------------------------------------------------------------------------

    fn find(&mut self, id: u32) -> Option<&mut Request<W>> {
        self.requests.iter_mut().find(|request| u32::from(request.id) == id && !request.released)
    }

    /// Allocates a request ID, if one is [available](Self::available_streams). IDs rotate: a PHP script may keep writing
    /// after `fastcgi_finish_request()`, and that output must not become the next request's response.
    pub fn open(&mut self) -> Option<u32> {
        if self.available_streams() == 0 {
            return None;
        }
        let mut ids = (self.last_id..u16::MAX).chain(0..self.last_id).map(|before| before + 1);
        let id = ids.find(|id| self.requests.iter().all(|it| it.id != *id))?;
        self.last_id = id;
        self.requests.push(Request::new(id));
        Some(id.into())
    }

    /// The caller's data for a request, or `None` if it was released.
    pub fn user(&mut self, id: u32) -> Option<&mut W> {
        self.find(id).map(|request| &mut request.user)
    }

    /// The next request whose state has changed. A request may be returned several times.
    pub fn changed(&mut self) -> Option<u32> {
        self.changed.pop()
    }

    /// Starts a request with its parameters. `ends`: it has no body.
    pub fn begin(&mut self, id: u32, parameters: &[u8], head_only: bool, ends: bool) {
        let keep = u8::from(self.settings.keep_conn);
        let Some(request) = self.find(id) else { return };
        (request.head_only, request.request_sent) = (head_only, ends);
        let id = request.id;
        // Role 1 is `FCGI_RESPONDER`.
        record::write(kind::BEGIN_REQUEST, id, &[0, 1, keep, 0, 0, 0, 0, 0], &mut self.out);
        for piece in parameters.chunks(record::MAX_LENGTH) {
            record::write(kind::PARAMETERS, id, piece, &mut self.out);
        }
        record::write(kind::PARAMETERS, id, b"", &mut self.out);
        if ends {
            record::write(kind::INPUT, id, b"", &mut self.out);
        }
    }

    /// How many body bytes may be sent now. `None`: the request was reset or has finished.
    pub fn send_capacity(&mut self, id: u32) -> Option<usize> {
        let full = self.output().len() >= MAX_OUTPUT;
        if full && !self.blocked.contains(&id) {
            self.blocked.push(id);
        }
        self.find(id).filter(|request| !(request.reset || request.finished))?;
        Some(if full { 0 } else { STDIN_RECORD_SIZE })
    }

    /// Sends a part of the body, which must fit the [capacity](Self::send_capacity).
    pub fn send(&mut self, id: u32, data: &[u8], ends: bool) {
        let Some(request) =
            self.find(id).filter(|it| !(it.request_sent || it.reset || it.finished))
        else {
            return;
        };
        request.request_sent = ends;
        let id = request.id;
        if !data.is_empty() {
            record::write(kind::INPUT, id, data, &mut self.out);
        }
        if ends {
            record::write(kind::INPUT, id, b"", &mut self.out);
        }
    }

    /// Whether the response head has arrived, or never will.
    pub fn has_head(&mut self, id: u32) -> bool {
        self.find(id).is_none_or(|request| request.head.is_some() || request.reset)
    }

    /// Whether the response is invalid, regardless of other errors.
    pub fn is_malformed(&mut self, id: u32) -> bool {
        self.find(id).is_some_and(|request| request.malformed)
    }

    /// Takes the response head. A response that is already complete gets a fixed length.
    pub fn take_head(&mut self, id: u32) -> Option<(Head, Parsed)> {
        let request = self.find(id).filter(|request| !request.malformed)?;
        let (mut head, mut parsed) = request.head.take()?;
        parsed.length = 0;
        head.remove(b"transfer-encoding");
        if matches!(parsed.framing, Framing::Chunked | Framing::UntilClose) {
            let whole = request.response_ended && !request.reset;
            let buffered = (request.data.len() - request.consumed) as u64;
            parsed.framing = if whole { Framing::Length(buffered) } else { Framing::Chunked };
        }
        Some((head, parsed))
    }

    /// The number of buffered response bytes.
    pub fn unread(&mut self, id: u32) -> usize {
        self.find(id).map_or(0, |request| request.data.len() - request.consumed)
    }

    /// Reads buffered response data.
    pub fn read(&mut self, id: u32, buffer: &mut [u8]) -> Read {
        let Some(request) = self.find(id) else { return Read::Reset };
        let data = &request.data[request.consumed..];
        if data.is_empty() {
            return match request.reset {
                true => Read::Reset,
                false if request.response_ended => Read::End,
                false => Read::Pending,
            };
        }
        let length = data.len().min(buffer.len());
        buffer[..length].copy_from_slice(&data[..length]);
        request.consumed += length;
        if request.consumed == request.data.len() {
            request.data.clear();
            request.consumed = 0;
        } else if request.consumed >= MAX_BUFFERED {
            // A slow reader may never empty the buffer.
            request.data.drain(..request.consumed);
            request.consumed = 0;
        }
        Read::Data(length)
    }

    /// Aborts a request.
    pub fn reset(&mut self, id: u32) {
        let Some(request) = self.find(id).filter(|request| !request.reset) else { return };
        request.reset = true;
        let (id, finished) = (request.id, request.finished);
        if !finished {
            record::write(kind::ABORT_REQUEST, id, b"", &mut self.out);
        }
        self.changed.push(id.into());
    }

    /// Whether the request completed and the connection can be reused. The next request must wait for a [free
    /// slot](Self::available_streams), because the application may not have finished this one.
    pub fn is_reusable(&mut self, id: u32) -> bool {
        let usable = self.settings.keep_conn && !(self.draining || self.ended);
        usable && self.find(id).is_some_and(|it| it.response_ended && it.request_sent && !it.reset)
    }

    /// Releases a request whose response is no longer needed.
    pub fn release(&mut self, id: u32) {
        if self.find(id).is_some_and(|request| !(request.response_ended && request.request_sent)) {
            self.reset(id);
        }
        let Some(request) = self.find(id) else { return };
        request.released = true;
        (request.data, request.consumed) = (Vec::new(), 0);
        // The ID is freed only when the application has finished the request.
        self.requests.retain(|request| !(request.released && request.finished));
    }
}
