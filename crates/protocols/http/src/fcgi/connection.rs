//! A FastCGI connection without I/O: converts between bytes and requests.
//!
//! ```text
//!    socket ──► receive ──► take_head, read ──► the requester
//!    socket ◄── output  ◄── begin, send     ◄──
//! ```
//!
//! FastCGI has no flow control: an unread response blocks the connection, which then
//! [accepts no more input](Connection::is_full). It buffers at most [`MOST_HELD`] plus one read.

mod receiving;

use super::answer;
use super::record::{self, kind};
use crate::Head;
use crate::h1::{Body, Framing, Limits, Parsed};
use crate::h2::{MAX_OUTPUT, Read};

/// While so many bytes of answers wait to be taken, nothing more is read.
const MOST_HELD: usize = 32768;
/// The body of a request goes in records of this size.
const PIECE: usize = 32768;

/// What an application is asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Settings {
    /// It keeps the connection open after an answer.
    pub keep: bool,
    /// It is asked first how many requests it takes.
    pub ask: bool,
    /// It takes several requests at the same time.
    pub multiplexes: bool,
    /// So many.
    pub requests: u32,
    /// Heads of answers that are larger are refused.
    pub head: Limits,
}

impl Default for Settings {
    fn default() -> Self {
        let head = Limits::default();
        Self { keep: true, ask: false, multiplexes: false, requests: 1, head }
    }
}

/// A request with its answer.
#[derive(Debug)]
struct Request<W> {
    id: u16,
    /// Who made it.
    user: W,
    /// It wants the head of the answer only.
    head_only: bool,
    /// The head of the answer while it comes.
    text: Vec<u8>,
    /// The head that came and was not taken yet.
    head: Option<(Head, Parsed)>,
    /// The body of the answer, once its head came.
    body: Option<Body>,
    /// Data that came, and how much of it was taken.
    data: Vec<u8>,
    taken: usize,
    /// The answer is complete.
    heard: bool,
    /// The application is done with the request.
    over: bool,
    /// All of the request was sent.
    said: bool,
    /// It ended before that.
    reset: bool,
    /// The answer was none.
    broken: bool,
    /// Nobody wants the answer any more.
    left: bool,
}

impl<W: Default> Request<W> {
    fn new(id: u16) -> Self {
        Self {
            id,
            user: W::default(),
            head_only: false,
            text: answer::START.to_vec(),
            head: None,
            body: None,
            data: Vec::new(),
            taken: 0,
            heard: false,
            over: false,
            said: false,
            reset: false,
            broken: false,
            left: false,
        }
    }
}

/// A connection. `W`: what each request keeps for who made it.
#[derive(Debug)]
pub struct Connection<W> {
    settings: Settings,
    /// Those that are under way, and those that the application still works on.
    requests: Vec<Request<W>>,
    /// The number of the last request.
    last: u16,
    /// Requests with news for who made them.
    changed: Vec<u32>,
    /// Requests that had no room in the output.
    crowded: Vec<u32>,
    /// The record that is coming: what is left of it.
    record: record::Head,
    /// The content of one that is read when it is whole.
    content: Vec<u8>,
    /// What scripts wrote for the log.
    errors: Vec<u8>,
    out: Vec<u8>,
    sent: usize,
    greeted: bool,
    parting: bool,
    ended: bool,
}

impl<W: Default> Connection<W> {
    /// Begins with the question for [`Settings::ask`].
    pub fn new(settings: Settings) -> Self {
        let mut out = Vec::new();
        if settings.ask {
            let mut names = Vec::new();
            record::write_pair(b"FCGI_MAX_REQS", b"", &mut names);
            record::write_pair(b"FCGI_MPXS_CONNS", b"", &mut names);
            record::write(kind::GET_VALUES, 0, &names, &mut out);
        }
        Self {
            settings,
            requests: Vec::new(),
            last: 0,
            changed: Vec::new(),
            crowded: Vec::new(),
            record: record::Head::default(),
            content: Vec::new(),
            errors: Vec::new(),
            out,
            sent: 0,
            greeted: !settings.ask,
            parting: false,
            ended: false,
        }
    }

    // ---- the connection ---------------------------------------------------------------------------

    /// It takes one request after the other, and never several at the same time.
    pub fn is_exclusive(&self) -> bool {
        !(self.settings.ask || self.settings.multiplexes && self.settings.requests > 1)
    }

    /// What is to be sent.
    pub fn output(&self) -> &[u8] {
        &self.out[self.sent..]
    }

    /// So much of it is on its way.
    pub fn sent(&mut self, length: usize) {
        self.sent += length;
        if self.output().len() < MAX_OUTPUT / 2 {
            self.changed.append(&mut self.crowded);
        }
        if self.sent == self.out.len() {
            self.sent = 0;
            self.out = Vec::new();
        } else if self.sent >= MAX_OUTPUT {
            self.out.drain(..self.sent);
            self.sent = 0;
        }
    }

    /// So much waits to be taken that nothing more is to be read.
    pub fn is_full(&self) -> bool {
        let held = |request: &Request<W>| request.data.len() - request.taken;
        self.requests.iter().map(held).sum::<usize>() >= MOST_HELD
    }

    /// Whether anything more is to be read from the socket now.
    pub fn is_open(&self) -> bool {
        !self.ended
    }

    /// Requests that somebody waits for.
    pub fn streams(&self) -> usize {
        self.requests.iter().filter(|request| !request.left).count()
    }

    /// It is known how many requests the application takes.
    pub fn has_peer_settings(&self) -> bool {
        self.greeted
    }

    /// How many more requests may be sent now.
    pub fn room_for_streams(&self) -> usize {
        if self.parting || self.ended {
            return 0;
        }
        let most = if self.settings.multiplexes { self.settings.requests.max(1) } else { 1 };
        (most as usize).saturating_sub(self.requests.len())
    }

    /// No more requests are sent; those that are there go on.
    pub fn shut_down(&mut self) {
        self.parting = true;
    }

    /// Whether no more requests are taken.
    pub fn is_parting(&self) -> bool {
        self.parting
    }

    /// Ends the connection: what is in the output is the last that is said.
    pub fn end(&mut self) {
        if !self.ended {
            self.ended = true;
            for request in &mut self.requests {
                request.reset |= !request.heard;
                self.changed.push(request.id.into());
            }
        }
    }

    /// What scripts have written for the log, a line for each record at least.
    pub fn take_errors(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.errors)
    }

    // ---- its requests -----------------------------------------------------------------------------

    fn find(&mut self, id: u32) -> Option<&mut Request<W>> {
        self.requests.iter_mut().find(|request| u32::from(request.id) == id && !request.left)
    }

    /// A number for a request, if there [is room](Self::room_for_streams). Numbers are used in turn: a script of PHP may
    /// go on writing after `fastcgi_finish_request()`, and the next request must not take that for its answer.
    pub fn open(&mut self) -> Option<u32> {
        if self.room_for_streams() == 0 {
            return None;
        }
        let mut ids = (self.last..u16::MAX).chain(0..self.last).map(|before| before + 1);
        let id = ids.find(|id| self.requests.iter().all(|it| it.id != *id))?;
        self.last = id;
        self.requests.push(Request::new(id));
        Some(id.into())
    }

    /// What a request keeps for who made it; `None`: it is over.
    pub fn user(&mut self, id: u32) -> Option<&mut W> {
        self.find(id).map(|request| &mut request.user)
    }

    /// A request with news. Some come several times.
    pub fn changed(&mut self) -> Option<u32> {
        self.changed.pop()
    }

    /// Begins a request with its parameters. `ends`: it has no body.
    pub fn begin(&mut self, id: u32, parameters: &[u8], head_only: bool, ends: bool) {
        let keep = u8::from(self.settings.keep);
        let Some(request) = self.find(id) else { return };
        (request.head_only, request.said) = (head_only, ends);
        let id = request.id;
        // 1: the application answers requests.
        record::write(kind::BEGIN_REQUEST, id, &[0, 1, keep, 0, 0, 0, 0, 0], &mut self.out);
        for piece in parameters.chunks(record::LARGEST) {
            record::write(kind::PARAMETERS, id, piece, &mut self.out);
        }
        record::write(kind::PARAMETERS, id, b"", &mut self.out);
        if ends {
            record::write(kind::INPUT, id, b"", &mut self.out);
        }
    }

    /// How many bytes of the body may be sent now. `None`: nobody wants any more.
    pub fn room(&mut self, id: u32) -> Option<usize> {
        let full = self.output().len() >= MAX_OUTPUT;
        if full && !self.crowded.contains(&id) {
            self.crowded.push(id);
        }
        self.find(id).filter(|request| !(request.reset || request.over))?;
        Some(if full { 0 } else { PIECE })
    }

    /// Sends a part of the body, no more than there is [room](Self::room) for.
    pub fn send(&mut self, id: u32, data: &[u8], ends: bool) {
        let Some(request) = self.find(id).filter(|it| !(it.said || it.reset || it.over)) else {
            return;
        };
        request.said = ends;
        let id = request.id;
        if !data.is_empty() {
            record::write(kind::INPUT, id, data, &mut self.out);
        }
        if ends {
            record::write(kind::INPUT, id, b"", &mut self.out);
        }
    }

    /// Whether the head of the answer came, or none will.
    pub fn has_head(&mut self, id: u32) -> bool {
        self.find(id).is_none_or(|request| request.head.is_some() || request.reset)
    }

    /// The answer is none, whatever else went wrong.
    pub fn is_broken(&mut self, id: u32) -> bool {
        self.find(id).is_some_and(|request| request.broken)
    }

    /// Takes the head of the answer. An answer that is complete has a length.
    pub fn take_head(&mut self, id: u32) -> Option<(Head, Parsed)> {
        let request = self.find(id).filter(|request| !request.broken)?;
        let (mut head, mut parsed) = request.head.take()?;
        parsed.length = 0;
        head.remove(b"transfer-encoding");
        if matches!(parsed.framing, Framing::Chunked | Framing::UntilClose) {
            let whole = request.heard && !request.reset;
            let there = (request.data.len() - request.taken) as u64;
            parsed.framing = if whole { Framing::Length(there) } else { Framing::Chunked };
        }
        Some((head, parsed))
    }

    /// How many bytes of the answer came and were not taken yet.
    pub fn unread(&mut self, id: u32) -> usize {
        self.find(id).map_or(0, |request| request.data.len() - request.taken)
    }

    /// Takes a part of the answer that came.
    pub fn read(&mut self, id: u32, room: &mut [u8]) -> Read {
        let Some(request) = self.find(id) else { return Read::Reset };
        let data = &request.data[request.taken..];
        if data.is_empty() {
            return match request.reset {
                true => Read::Reset,
                false if request.heard => Read::End,
                false => Read::Nothing,
            };
        }
        let length = data.len().min(room.len());
        room[..length].copy_from_slice(&data[..length]);
        request.taken += length;
        if request.taken == request.data.len() {
            request.data.clear();
            request.taken = 0;
        } else if request.taken >= MOST_HELD {
            // Who reads slowly may leave something all the time.
            request.data.drain(..request.taken);
            request.taken = 0;
        }
        Read::Data(length)
    }

    /// Gives a request up.
    pub fn reset(&mut self, id: u32) {
        let Some(request) = self.find(id).filter(|request| !request.reset) else { return };
        request.reset = true;
        let (id, over) = (request.id, request.over);
        if !over {
            record::write(kind::ABORT_REQUEST, id, b"", &mut self.out);
        }
        self.changed.push(id.into());
    }

    /// The request went all its way, and the connection takes another one: as soon as there [is
    /// room](Self::room_for_streams), for the application may not be done with it yet.
    pub fn is_reusable(&mut self, id: u32) -> bool {
        let usable = self.settings.keep && !(self.parting || self.ended);
        usable && self.find(id).is_some_and(|it| it.heard && it.said && !it.reset)
    }

    /// Nobody waits for the answer any more.
    pub fn release(&mut self, id: u32) {
        if self.find(id).is_some_and(|request| !(request.heard && request.said)) {
            self.reset(id);
        }
        let Some(request) = self.find(id) else { return };
        request.left = true;
        (request.data, request.taken) = (Vec::new(), 0);
        // Its number is free when the application is done with it.
        self.requests.retain(|request| !(request.left && request.over));
    }
}
