//! Processes received frames (RFC 9113, section 6).

use super::super::frame::{self, PREFACE, Reason, flag, kind, setting};
use super::super::message::{self, Flaw};
use super::super::stream::Stream;
use super::{
    BROKEN_OFF, Block, Connection, FIRST_WINDOW, GROWTH_PER_MILLISECOND, LARGEST, MAX_NUISANCE,
    MOST_HEADS, Pace, Role, WAITED,
};
use crate::h1::{self, Framing, Limits, Parsed};
use crate::{Head, Version};

impl<W: Default> Connection<W> {
    /// Processes whole frames from the socket, and returns the number of bytes consumed. Consumes nothing while the
    /// output [is full](Self::is_full).
    pub fn receive(&mut self, input: &[u8]) -> usize {
        let mut at = 0;
        while !self.ended && !self.is_full() {
            match self.step(&input[at..]) {
                Ok(0) => break,
                Ok(length) => at += length,
                Err(reason) => {
                    self.malformed.is_fatal = true;
                    self.tally.connection_errors += 1;
                    self.glitch(1);
                    self.end(reason);
                }
            }
        }
        if self.ended { input.len() } else { at }
    }

    /// Processes the preface or one frame.
    fn step(&mut self, input: &[u8]) -> Result<usize, Reason> {
        if !self.greeted[0] {
            let length = input.len().min(PREFACE.len());
            if input[..length] != PREFACE[..length] {
                return Err(Reason::Protocol);
            }
            self.greeted[0] = length == PREFACE.len();
            return Ok(if self.greeted[0] { length } else { 0 });
        }
        let Some(head) = frame::Head::read(input) else { return Ok(0) };
        if head.length > self.ours.frame as usize {
            return Err(Reason::FrameSize);
        }
        let whole = frame::HEAD + head.length;
        let Some(payload) = input.get(frame::HEAD..whole) else { return Ok(0) };
        if !self.greeted[1] {
            if head.kind != kind::SETTINGS || head.has(flag::ACK) {
                return Err(Reason::Protocol);
            }
            self.pace = Pace::since(self.now);
        }
        let processed = self.frame(head, payload);
        self.greeted[1] = true;
        if let Err(reason) = processed {
            // This stream's frame ends the connection, so its response is invalid rather than missing.
            if let Some(stream) = self.find(head.stream) {
                stream.broken = true;
            }
            return Err(reason);
        }
        Ok(whole)
    }

    fn frame(&mut self, head: frame::Head, payload: &[u8]) -> Result<(), Reason> {
        // The frames of a header block must be contiguous.
        if self
            .block
            .as_ref()
            .is_some_and(|it| (kind::CONTINUATION, it.stream) != (head.kind, head.stream))
        {
            return Err(Reason::Protocol);
        }
        let of_stream = matches!(
            head.kind,
            kind::DATA | kind::HEADERS | kind::PRIORITY | kind::RST_STREAM | kind::CONTINUATION
        );
        let of_connection = matches!(head.kind, kind::SETTINGS | kind::PING | kind::GOAWAY);
        if of_stream && head.stream == 0 || of_connection && head.stream != 0 {
            return Err(Reason::Protocol);
        }
        let size = |wanted: usize| (payload.len() == wanted).then_some(()).ok_or(Reason::FrameSize);
        self.count(head.kind);
        match head.kind {
            kind::DATA => self.data(head, payload),
            kind::HEADERS => {
                let mut block = unpadded(head, payload)?;
                if head.has(flag::PRIORITY) {
                    let (priority, rest) = block.split_at_checked(5).ok_or(Reason::FrameSize)?;
                    depends_on_other(head.stream, priority)?;
                    block = rest;
                }
                let ends = head.has(flag::END_STREAM);
                if head.has(flag::END_HEADERS) {
                    return self.headers(head.stream, ends, block);
                }
                let text = block.to_vec();
                self.block = Some(Block { stream: head.stream, ends, text, frames: 1 });
                Ok(())
            }
            kind::CONTINUATION => {
                let mut block = self.block.take().ok_or(Reason::Protocol)?;
                block.text.extend_from_slice(payload);
                block.frames += 1;
                // An encoded head is rarely larger than the decoded one, so four times the limit cannot be valid.
                if block.text.len() > self.ours.head.head * 4 || block.frames > 64 {
                    return Err(Reason::EnhanceYourCalm);
                }
                if head.has(flag::END_HEADERS) {
                    // Many fragments under 1 kB serve only to waste CPU time.
                    if block.frames > 4 && block.frames as usize > block.text.len() / 1024 {
                        self.glitch(block.frames.div_ceil(16));
                    }
                    return self.headers(block.stream, block.ends, &block.text);
                }
                self.block = Some(block);
                Ok(())
            }
            kind::PRIORITY => {
                size(5)?;
                depends_on_other(head.stream, payload)?;
                self.annoy(1)
            }
            kind::RST_STREAM => {
                size(4)?;
                self.is_known(head.stream)?;
                self.abandoned.expects(head.stream, true);
                let now = self.now;
                let stream = self.find(head.stream).filter(|it| !it.left);
                let Some(stream) = stream else { return self.annoy(1) };
                let is_hasty = now < stream.due;
                let has_failed = number(payload) == Some(Reason::Internal as u32);
                stream.reset.get_or_insert(if has_failed {
                    Reason::Internal
                } else {
                    Reason::Cancel
                });
                stream.left = true;
                stream.reset_code = payload.first_chunk().map_or(0, |it| u32::from_be_bytes(*it));
                if let Ok(at) = self.fresh.binary_search(&head.stream) {
                    // No handler has started, and the next frame may need the slot.
                    self.fresh.remove(at);
                    self.glitch(1);
                    self.release(head.stream);
                } else {
                    self.tell(head.stream);
                }
                if is_hasty {
                    return self.broken_off();
                }
                self.nuisance = self.nuisance.saturating_sub(BROKEN_OFF);
                Ok(())
            }
            kind::SETTINGS if head.has(flag::ACK) => {
                if let Some(since) = self.greeted_at.take() {
                    // The clock may tick once even during the shortest round trip.
                    let round_trip = self.now.saturating_sub(since + 1);
                    let wanted = round_trip.saturating_mul(GROWTH_PER_MILLISECOND);
                    self.growth = wanted.min(self.ours.growth.into()) as u32;
                }
                size(0)
            }
            kind::SETTINGS => {
                self.settings(payload)?;
                frame::begin(0, kind::SETTINGS, flag::ACK, 0, &mut self.out);
                self.annoy(1)
            }
            // We never push, and have disabled push.
            kind::PUSH_PROMISE => Err(Reason::Protocol),
            kind::PING => {
                size(8)?;
                if !head.has(flag::ACK) {
                    frame::begin(8, kind::PING, flag::ACK, 0, &mut self.out);
                    self.out.extend_from_slice(payload);
                } else if std::mem::take(&mut self.awaits_pong) {
                    return Ok(());
                }
                self.annoy(1)
            }
            kind::GOAWAY => {
                let last = number(payload).filter(|_| payload.len() >= 8);
                let last = last.ok_or(Reason::FrameSize)?;
                (self.parting, self.leaving) = (true, true);
                if self.role == Role::Client {
                    // The server has not processed these streams.
                    for stream in self.streams.iter_mut().filter(|it| it.id > last) {
                        stream.reset.get_or_insert(Reason::RefusedStream);
                        self.changed.push(stream.id);
                    }
                }
                Ok(())
            }
            kind::WINDOW_UPDATE => {
                size(4)?;
                self.more_window(head.stream, number(payload).unwrap_or_default())
            }
            // Unknown frame types are ignored (4.1).
            _ => self.annoy(1),
        }
    }

    fn count(&mut self, frame_kind: u8) {
        let count = match frame_kind {
            kind::HEADERS => &mut self.tally.headers,
            kind::DATA => &mut self.tally.data,
            kind::SETTINGS => &mut self.tally.settings,
            kind::RST_STREAM => &mut self.tally.resets,
            kind::GOAWAY => &mut self.tally.goaways,
            _ => return,
        };
        *count = count.wrapping_add(1);
    }

    fn glitch(&mut self, count: u32) {
        self.glitches = self.glitches.saturating_add(count);
    }

    /// Counts a protocol error that has ended a stream.
    fn stream_error(&mut self) -> Result<(), Reason> {
        self.tally.stream_errors += 1;
        self.glitch(1);
        self.broken_off()
    }

    /// Adds to the flood score for a frame that makes no progress. Servers are exempt: the operator chose them, and
    /// closing the connection would lose other clients' responses.
    fn annoy(&mut self, weight: u32) -> Result<(), Reason> {
        if self.role == Role::Server {
            self.nuisance += weight;
        }
        if self.nuisance > MAX_NUISANCE / 2 {
            // A legitimate client opens a new connection, and finishes its active streams on this one.
            self.shut_down();
        }
        if self.nuisance > MAX_NUISANCE { Err(Reason::EnhanceYourCalm) } else { Ok(()) }
    }

    /// Counts an aborted stream. It adds to the flood score only beyond the connection's [`Pace`].
    fn broken_off(&mut self) -> Result<(), Reason> {
        if self.pace.excuses(self.now) { Ok(()) } else { self.annoy(BROKEN_OFF) }
    }

    /// Queues a notification for the stream's handler.
    pub(super) fn tell(&mut self, id: u32) {
        if self.changed.last() != Some(&id) {
            self.changed.push(id);
        }
    }

    /// Handles a frame for a closed stream.
    fn late(&mut self, id: u32, ends: bool) -> Result<(), Reason> {
        if !self.abandoned.expects(id, ends) {
            self.glitch(1);
            self.send_reset(id, Reason::StreamClosed);
        }
        self.annoy(1)
    }

    /// Checks that the stream has been opened.
    fn is_known(&self, id: u32) -> Result<(), Reason> {
        if id % 2 == 1 && id <= self.last { Ok(()) } else { Err(Reason::Protocol) }
    }

    fn settings(&mut self, payload: &[u8]) -> Result<(), Reason> {
        if !payload.len().is_multiple_of(6) {
            return Err(Reason::FrameSize);
        }
        for entry in payload.chunks_exact(6) {
            let name = u16::from_be_bytes([entry[0], entry[1]]);
            let value = u32::from_be_bytes([entry[2], entry[3], entry[4], entry[5]]);
            match name {
                setting::HEADER_TABLE_SIZE => {
                    self.theirs.shrinks |= value < self.theirs.table;
                    self.theirs.table = value;
                }
                setting::ENABLE_PUSH if value > 1 => return Err(Reason::Protocol),
                setting::MAX_CONCURRENT_STREAMS => self.theirs.streams = value,
                setting::INITIAL_WINDOW_SIZE => {
                    // Each change touches every stream, and one frame can hold thousands.
                    self.annoy(BROKEN_OFF)?;
                    let value = i64::from(value);
                    let more = value - self.theirs.window;
                    // Shrinking the window later is legal, but suspicious.
                    self.glitch(u32::from(more < 0 && self.greeted[1]));
                    self.theirs.window = value;
                    for stream in &mut self.streams {
                        let waited = stream.window <= 0;
                        stream.window += more;
                        if waited && stream.window > 0 {
                            self.changed.push(stream.id);
                        }
                    }
                    let mut live = self.streams.iter().filter(|it| it.reset.is_none());
                    if value > LARGEST || live.any(|it| it.window > LARGEST) {
                        return Err(Reason::FlowControl);
                    }
                }
                setting::MAX_FRAME_SIZE => {
                    if !(16384..1 << 24).contains(&value) {
                        return Err(Reason::Protocol);
                    }
                    self.theirs.frame = value as usize;
                }
                setting::ENABLE_CONNECT_PROTOCOL => self.theirs.connect = value == 1,
                _ => {}
            }
        }
        Ok(())
    }

    fn more_window(&mut self, id: u32, more: u32) -> Result<(), Reason> {
        if id == 0 {
            self.window += i64::from(more);
            if more == 0 || self.window > LARGEST {
                return Err(if more == 0 { Reason::Protocol } else { Reason::FlowControl });
            }
            if self.takes_data() {
                self.tell_crowded();
            }
            return Ok(());
        }
        self.is_known(id)?;
        let Some(stream) = self.find(id) else { return Ok(()) };
        let waited = stream.window <= 0;
        stream.window += i64::from(more);
        let can_send = stream.window > 0;
        if more == 0 || stream.window > LARGEST {
            self.reset(id, if more == 0 { Reason::Protocol } else { Reason::FlowControl });
            return self.stream_error();
        }
        if waited && can_send {
            self.tell(id);
        }
        Ok(())
    }

    fn data(&mut self, head: frame::Head, payload: &[u8]) -> Result<(), Reason> {
        self.is_known(head.stream)?;
        let data = unpadded(head, payload)?;
        let (all, ends) = (payload.len() as i64, head.has(flag::END_STREAM));
        // Padding and discarded data count against the window too.
        self.allowed -= all;
        if self.allowed < 0 {
            return Err(Reason::FlowControl);
        }
        if data.is_empty() && !ends {
            self.annoy(1)?;
        } else {
            self.nuisance = self.nuisance.saturating_sub(1);
        }
        let Some(stream) = self.find(head.stream) else {
            self.owe(payload.len());
            return self.late(head.stream, ends);
        };
        if stream.reset.is_some() {
            let closed = stream.left;
            self.owe(payload.len());
            return if closed { self.late(head.stream, ends) } else { Ok(()) };
        }
        stream.allowed -= all;
        let left = stream.expected.map(|expected| expected.checked_sub(data.len() as u64));
        let wrong = if stream.heard {
            Some(Reason::StreamClosed)
        } else if stream.allowed < 0 {
            Some(Reason::FlowControl)
        } else if !stream.begun || left == Some(None) || ends && matches!(left, Some(Some(1..))) {
            Some(Reason::Protocol)
        } else {
            None
        };
        if let Some(reason) = wrong {
            self.owe(payload.len());
            self.reset(head.stream, reason);
            return self.stream_error();
        }
        stream.expected = left.flatten();
        stream.heard = ends;
        stream.put_data(data);
        stream.owed += (payload.len() - data.len()) as u32;
        self.tell(head.stream);
        self.owe(payload.len() - data.len());
        Ok(())
    }

    /// Records that `length` bytes of data were consumed, and sends a `WINDOW_UPDATE` if one is due.
    pub(super) fn owe(&mut self, length: usize) {
        self.owed += length as u32;
        // The first data may wait in a queue, and must not use up the connection's initial window.
        let is_due = length > 0 || self.allowed < i64::from(FIRST_WINDOW / 2);
        // Streams that are not read may hold so much of the window that the credit never reaches a quarter of it.
        if is_due && i64::from(self.owed) > self.allowed.min((self.most / 4).into()) {
            self.pay();
        }
    }

    /// Sends the pending credit for the connection's window. The credit must not be zero.
    pub(super) fn pay(&mut self) {
        frame::number(kind::WINDOW_UPDATE, 0, self.owed, &mut self.out);
        self.allowed += i64::from(self.owed);
        self.owed = 0;
    }

    fn headers(&mut self, id: u32, ends: bool, block: &[u8]) -> Result<(), Reason> {
        let Limits { head, fields } = self.ours.head;
        // Trailers need no reserve for headers that rules add.
        let is_last = ends && id <= self.last && self.find(id).is_some_and(|it| it.begun);
        let bytes = if is_last { h1::longest_trailers() } else { head };
        self.fields.restart(bytes, fields);
        self.decoder.read(block, &mut self.fields).map_err(|_| Reason::Compression)?;
        if self.role == Role::Server && id > self.last {
            return self.request(id, ends);
        }
        self.is_known(id)?;
        let place = self.place(id).ok();
        let Some(at) = place.filter(|at| self.streams[*at].reset.is_none()) else {
            // The stream may have closed while this frame was in flight. A client must not reuse a stream ID.
            let late = place.is_some_and(|at| !self.streams[at].left);
            return match late || self.role == Role::Client || self.abandoned.expects(id, ends) {
                true => self.annoy(1),
                false => Err(Reason::StreamClosed),
            };
        };
        let Self { streams, fields, .. } = self;
        let stream = &mut streams[at];
        let read = if stream.heard {
            Err(Reason::StreamClosed)
        } else if stream.begun {
            match message::trailers(fields, &mut stream.trailers) {
                Ok(()) if fields.overflow => Err(Reason::EnhanceYourCalm),
                Ok(()) if ends && matches!(stream.expected, None | Some(0)) => Ok(()),
                _ => Err(Reason::Protocol),
            }
        } else {
            let asked = (stream.asked.method(), stream.asked.upgrade);
            let mut head = Head::spare();
            match message::response(fields, ends, asked, &mut head) {
                Ok(_) if fields.overflow => Err(Reason::EnhanceYourCalm),
                Ok(parsed) => {
                    stream.begun = head.status() >= 200 || head.status() == 101;
                    if let Framing::Length(length) = parsed.framing {
                        stream.expected = Some(length);
                    }
                    if stream.begun || stream.heads() < MOST_HEADS {
                        stream.put_head(head, parsed);
                    }
                    if ends && !stream.begun { Err(Reason::Protocol) } else { Ok(()) }
                }
                Err(_) => Err(Reason::Protocol),
            }
        };
        match read {
            Ok(()) => stream.heard = ends,
            Err(reason) => {
                stream.broken = true;
                self.reset(id, reason);
                self.stream_error()?;
            }
        }
        self.tell(id);
        Ok(())
    }

    /// Handles the head of a new stream.
    fn request(&mut self, id: u32, ends: bool) -> Result<(), Reason> {
        if id.is_multiple_of(2) {
            return Err(Reason::Protocol);
        }
        self.last = id;
        self.count_request()?;
        if id > self.last_admitted {
            if std::mem::take(&mut self.owes_goaway) {
                self.go_away(self.last_admitted, Reason::NoError);
            }
            return self.refuse(id, ends, Reason::RefusedStream);
        }
        if !self.takes_request() {
            self.glitch(1);
            return self.refuse(id, ends, Reason::RefusedStream);
        }
        let mut head = Head::spare();
        let read = message::request(&self.fields, ends, Version::Http2, &mut head);
        let parsed = match read {
            Ok(parsed) if !self.fields.overflow => parsed,
            Err(Flaw::Broken) if !self.fields.overflow => {
                self.malformed.requests += 1;
                return self.refuse(id, ends, Reason::Protocol);
            }
            // A head without a method makes the handler reject the request.
            _ => {
                self.glitch(self.fields.overflow.into());
                head.clear();
                Parsed::default()
            }
        };
        // A client may send before it has seen that our window is smaller (RFC 9113, section 6.9.3).
        let mut allowed = self.ours.window.max(FIRST_WINDOW);
        let is_extended_connect = parsed.upgrade && !ends && head.method() != b"CONNECT";
        if is_extended_connect && self.ours.widens_tunnels && i64::from(allowed) < LARGEST / 2 {
            frame::number(kind::WINDOW_UPDATE, id, self.ours.frame, &mut self.out);
            allowed += self.ours.frame;
        }
        self.tally.streams += 1;
        let mut stream = Box::new(Stream::new(self.role, id, self.theirs.window, allowed.into()));
        stream.begun = true;
        stream.due = self.now + WAITED;
        stream.heard = ends;
        if let Framing::Length(length) = parsed.framing {
            stream.expected = Some(length);
        }
        stream.put_head(head, parsed);
        self.streams.push(stream);
        self.fresh.push(id);
        Ok(())
    }

    /// Enforces [`total_streams`](super::Settings::total_streams). The streams that may be in flight are still served.
    fn count_request(&mut self) -> Result<(), Reason> {
        self.opened += 1;
        match self.opened.checked_sub(self.ours.total_streams) {
            _ if self.ours.total_streams == 0 => {}
            Some(0) => self.retire(),
            Some(excess) if excess > self.ours.streams => return Err(Reason::EnhanceYourCalm),
            _ => {}
        }
        Ok(())
    }

    /// Whether the client is within the stream limit. It cannot know that a closed stream's handler is still running
    /// (5.1.2), so as many closed streams again are allowed.
    fn takes_request(&self) -> bool {
        let (all, most) = (self.streams.len(), self.ours.streams as usize);
        let open = self.streams.iter().filter(|it| !(it.said && it.heard || it.left));
        all < most || all / 2 < most && open.count() < most
    }

    /// Resets a new stream without serving it.
    fn refuse(&mut self, id: u32, ends: bool, reason: Reason) -> Result<(), Reason> {
        if !ends {
            self.abandoned.add(id);
        }
        self.send_reset(id, reason);
        // Until it has our settings, a client knows no stream limit (6.5.2) and sends all its queued requests.
        if reason == Reason::RefusedStream { self.annoy(1) } else { self.stream_error() }
    }
}

/// A payload without its padding.
fn unpadded(head: frame::Head, payload: &[u8]) -> Result<&[u8], Reason> {
    if !head.has(flag::PADDED) {
        return Ok(payload);
    }
    let (&padding, rest) = payload.split_first().ok_or(Reason::FrameSize)?;
    let length = rest.len().checked_sub(padding.into()).ok_or(Reason::Protocol)?;
    Ok(&rest[..length])
}

/// Priorities are ignored, but a stream must not depend on itself.
fn depends_on_other(id: u32, priority: &[u8]) -> Result<(), Reason> {
    if number(priority) == Some(id) { Err(Reason::Protocol) } else { Ok(()) }
}

/// The 31-bit integer at the start of a payload.
fn number(payload: &[u8]) -> Option<u32> {
    Some(u32::from_be_bytes(*payload.first_chunk()?) & 0x7fff_ffff)
}
