//! Processes received frames (RFC 9113, section 6).

use super::super::frame::{self, PREFACE, Reason, flag, kind, setting};
use super::super::message::{self, MessageError};
use super::super::stream::Stream;
use super::{
    ABORT_SCORE, CANCEL_GRACE_MS, Connection, GROWTH_PER_MILLISECOND, HeaderBlock, INITIAL_WINDOW,
    MAX_FLOOD_SCORE, MAX_QUEUED_HEADS, MAX_WINDOW, ResetAllowance, Role,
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
                    self.counters.connection_errors += 1;
                    self.glitch(1);
                    self.end(reason);
                }
            }
        }
        if self.ended { input.len() } else { at }
    }

    /// Processes the preface or one frame.
    fn step(&mut self, input: &[u8]) -> Result<usize, Reason> {
        if !self.preface_received[0] {
            let length = input.len().min(PREFACE.len());
            if input[..length] != PREFACE[..length] {
                return Err(Reason::Protocol);
            }
            self.preface_received[0] = length == PREFACE.len();
            return Ok(if self.preface_received[0] { length } else { 0 });
        }
        let Some(head) = frame::Header::read(input) else { return Ok(0) };
        if head.length > self.local_settings.frame as usize {
            return Err(Reason::FrameSize);
        }
        let whole = frame::HEADER_LEN + head.length;
        let Some(payload) = input.get(frame::HEADER_LEN..whole) else { return Ok(0) };
        if !self.preface_received[1] {
            if head.kind != kind::SETTINGS || head.has(flag::ACK) {
                return Err(Reason::Protocol);
            }
            self.reset_allowance = ResetAllowance::since(self.now);
        }
        let processed = self.frame(head, payload);
        self.preface_received[1] = true;
        if let Err(reason) = processed {
            // This stream's frame ends the connection, so its response is invalid rather than missing.
            if let Some(stream) = self.find(head.stream) {
                stream.malformed = true;
            }
            return Err(reason);
        }
        Ok(whole)
    }

    fn frame(&mut self, head: frame::Header, payload: &[u8]) -> Result<(), Reason> {
        // The frames of a header block must be contiguous.
        if self
            .block
            .as_ref()
            .is_some_and(|it| (kind::CONTINUATION, it.stream) != (head.kind, head.stream))
        {
            return Err(Reason::Protocol);
        }
        let needs_stream = matches!(
            head.kind,
            kind::DATA | kind::HEADERS | kind::PRIORITY | kind::RST_STREAM | kind::CONTINUATION
        );
        let forbids_stream = matches!(head.kind, kind::SETTINGS | kind::PING | kind::GOAWAY);
        if needs_stream && head.stream == 0 || forbids_stream && head.stream != 0 {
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
                    check_dependency(head.stream, priority)?;
                    block = rest;
                }
                let ends = head.has(flag::END_STREAM);
                if head.has(flag::END_HEADERS) {
                    return self.handle_header_block(head.stream, ends, block);
                }
                let text = block.to_vec();
                self.block = Some(HeaderBlock { stream: head.stream, ends, text, frames: 1 });
                Ok(())
            }
            kind::CONTINUATION => {
                let mut block = self.block.take().ok_or(Reason::Protocol)?;
                block.text.extend_from_slice(payload);
                block.frames += 1;
                // An encoded head is rarely larger than the decoded one, so four times the limit cannot be valid.
                if block.text.len() > self.local_settings.head.head * 4 || block.frames > 64 {
                    return Err(Reason::EnhanceYourCalm);
                }
                if head.has(flag::END_HEADERS) {
                    // Many fragments under 1 kB serve only to waste CPU time.
                    if block.frames > 4 && block.frames as usize > block.text.len() / 1024 {
                        self.glitch(block.frames.div_ceil(16));
                    }
                    return self.handle_header_block(block.stream, block.ends, &block.text);
                }
                self.block = Some(block);
                Ok(())
            }
            kind::PRIORITY => {
                size(5)?;
                check_dependency(head.stream, payload)?;
                self.add_flood_score(1)
            }
            kind::RST_STREAM => {
                size(4)?;
                self.check_opened(head.stream)?;
                self.abandoned.expects(head.stream, true);
                let now = self.now;
                let stream = self.find(head.stream).filter(|it| !it.reset_by_peer);
                let Some(stream) = stream else { return self.add_flood_score(1) };
                let is_early = now < stream.cancel_allowed_at;
                let has_failed = number(payload) == Some(Reason::Internal as u32);
                stream.reset.get_or_insert(if has_failed {
                    Reason::Internal
                } else {
                    Reason::Cancel
                });
                stream.reset_by_peer = true;
                stream.reset_code = payload.first_chunk().map_or(0, |it| u32::from_be_bytes(*it));
                if let Ok(at) = self.unaccepted.binary_search(&head.stream) {
                    // No handler has started, and the next frame may need the slot.
                    self.unaccepted.remove(at);
                    self.glitch(1);
                    self.release(head.stream);
                } else {
                    self.notify(head.stream);
                }
                if is_early {
                    return self.count_aborted_stream();
                }
                self.flood_score = self.flood_score.saturating_sub(ABORT_SCORE);
                Ok(())
            }
            kind::SETTINGS if head.has(flag::ACK) => {
                if let Some(since) = self.settings_sent_at.take() {
                    // The clock may tick once even during the shortest round trip.
                    let round_trip = self.now.saturating_sub(since + 1);
                    let wanted = round_trip.saturating_mul(GROWTH_PER_MILLISECOND);
                    self.growth = wanted.min(self.local_settings.growth.into()) as u32;
                }
                size(0)
            }
            kind::SETTINGS => {
                self.settings(payload)?;
                frame::write_header(0, kind::SETTINGS, flag::ACK, 0, &mut self.out);
                self.add_flood_score(1)
            }
            // We never push, and have disabled push.
            kind::PUSH_PROMISE => Err(Reason::Protocol),
            kind::PING => {
                size(8)?;
                if !head.has(flag::ACK) {
                    frame::write_header(8, kind::PING, flag::ACK, 0, &mut self.out);
                    self.out.extend_from_slice(payload);
                } else if std::mem::take(&mut self.awaits_pong) {
                    return Ok(());
                }
                self.add_flood_score(1)
            }
            kind::GOAWAY => {
                let last = number(payload).filter(|_| payload.len() >= 8);
                let last = last.ok_or(Reason::FrameSize)?;
                (self.draining, self.goaway_received) = (true, true);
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
                self.window_update(head.stream, number(payload).unwrap_or_default())
            }
            // Unknown frame types are ignored (4.1).
            _ => self.add_flood_score(1),
        }
    }

    fn count(&mut self, frame_kind: u8) {
        let count = match frame_kind {
            kind::HEADERS => &mut self.counters.headers,
            kind::DATA => &mut self.counters.data,
            kind::SETTINGS => &mut self.counters.settings,
            kind::RST_STREAM => &mut self.counters.resets,
            kind::GOAWAY => &mut self.counters.goaways,
            _ => return,
        };
        *count = count.wrapping_add(1);
    }

    fn glitch(&mut self, count: u32) {
        self.glitches = self.glitches.saturating_add(count);
    }

    /// Counts a protocol error that has ended a stream.
    fn stream_error(&mut self) -> Result<(), Reason> {
        self.counters.stream_errors += 1;
        self.glitch(1);
        self.count_aborted_stream()
    }

    /// Adds to the flood score for a frame that makes no progress. Servers are exempt: the operator chose them, and
    /// closing the connection would lose other clients' responses.
    fn add_flood_score(&mut self, weight: u32) -> Result<(), Reason> {
        if self.role == Role::Server {
            self.flood_score += weight;
        }
        if self.flood_score > MAX_FLOOD_SCORE / 2 {
            // A legitimate client opens a new connection, and finishes its active streams on this one.
            self.shut_down();
        }
        if self.flood_score > MAX_FLOOD_SCORE { Err(Reason::EnhanceYourCalm) } else { Ok(()) }
    }

    /// Counts an aborted stream. It adds to the flood score only beyond the connection's [`ResetAllowance`].
    fn count_aborted_stream(&mut self) -> Result<(), Reason> {
        if self.reset_allowance.try_consume(self.now) {
            Ok(())
        } else {
            self.add_flood_score(ABORT_SCORE)
        }
    }

    /// Queues a notification for the stream's handler.
    pub(super) fn notify(&mut self, id: u32) {
        if self.changed.last() != Some(&id) {
            self.changed.push(id);
        }
    }

    /// Handles a frame for a closed stream.
    fn handle_late_frame(&mut self, id: u32, ends: bool) -> Result<(), Reason> {
        if !self.abandoned.expects(id, ends) {
            self.glitch(1);
            self.send_reset(id, Reason::StreamClosed);
        }
        self.add_flood_score(1)
    }

    /// Checks that the stream has been opened.
    fn check_opened(&self, id: u32) -> Result<(), Reason> {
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
                    self.peer_settings.table_reduced |= value < self.peer_settings.table;
                    self.peer_settings.table = value;
                }
                setting::ENABLE_PUSH if value > 1 => return Err(Reason::Protocol),
                setting::MAX_CONCURRENT_STREAMS => self.peer_settings.streams = value,
                setting::INITIAL_WINDOW_SIZE => {
                    // Each change touches every stream, and one frame can hold thousands.
                    self.add_flood_score(ABORT_SCORE)?;
                    let value = i64::from(value);
                    let more = value - self.peer_settings.window;
                    // Shrinking the window later is legal, but suspicious.
                    self.glitch(u32::from(more < 0 && self.preface_received[1]));
                    self.peer_settings.window = value;
                    for stream in &mut self.streams {
                        let waited = stream.window <= 0;
                        stream.window += more;
                        if waited && stream.window > 0 {
                            self.changed.push(stream.id);
                        }
                    }
                    let mut live = self.streams.iter().filter(|it| it.reset.is_none());
                    if value > MAX_WINDOW || live.any(|it| it.window > MAX_WINDOW) {
                        return Err(Reason::FlowControl);
                    }
                }
                setting::MAX_FRAME_SIZE => {
                    if !(16384..1 << 24).contains(&value) {
                        return Err(Reason::Protocol);
                    }
                    self.peer_settings.frame = value as usize;
                }
                setting::ENABLE_CONNECT_PROTOCOL => self.peer_settings.connect = value == 1,
                _ => {}
            }
        }
        Ok(())
    }

    fn window_update(&mut self, id: u32, more: u32) -> Result<(), Reason> {
        if id == 0 {
            self.window += i64::from(more);
            if more == 0 || self.window > MAX_WINDOW {
                return Err(if more == 0 { Reason::Protocol } else { Reason::FlowControl });
            }
            if self.accepts_data() {
                self.wake_blocked();
            }
            return Ok(());
        }
        self.check_opened(id)?;
        let Some(stream) = self.find(id) else { return Ok(()) };
        let waited = stream.window <= 0;
        stream.window += i64::from(more);
        let can_send = stream.window > 0;
        if more == 0 || stream.window > MAX_WINDOW {
            self.reset(id, if more == 0 { Reason::Protocol } else { Reason::FlowControl });
            return self.stream_error();
        }
        if waited && can_send {
            self.notify(id);
        }
        Ok(())
    }

    fn data(&mut self, head: frame::Header, payload: &[u8]) -> Result<(), Reason> {
        self.check_opened(head.stream)?;
        let data = unpadded(head, payload)?;
        let (all, ends) = (payload.len() as i64, head.has(flag::END_STREAM));
        // Padding and discarded data count against the window too.
        self.recv_window -= all;
        if self.recv_window < 0 {
            return Err(Reason::FlowControl);
        }
        if data.is_empty() && !ends {
            self.add_flood_score(1)?;
        } else {
            self.flood_score = self.flood_score.saturating_sub(1);
        }
        let Some(stream) = self.find(head.stream) else {
            self.add_credit(payload.len());
            return self.handle_late_frame(head.stream, ends);
        };
        if stream.reset.is_some() {
            let closed = stream.reset_by_peer;
            self.add_credit(payload.len());
            return if closed { self.handle_late_frame(head.stream, ends) } else { Ok(()) };
        }
        stream.recv_window -= all;
        let remaining = stream.expected.map(|expected| expected.checked_sub(data.len() as u64));
        let error = if stream.recv_closed {
            Some(Reason::StreamClosed)
        } else if stream.recv_window < 0 {
            Some(Reason::FlowControl)
        } else if !stream.has_final_head
            || remaining == Some(None)
            || ends && matches!(remaining, Some(Some(1..)))
        {
            Some(Reason::Protocol)
        } else {
            None
        };
        if let Some(reason) = error {
            self.add_credit(payload.len());
            self.reset(head.stream, reason);
            return self.stream_error();
        }
        stream.expected = remaining.flatten();
        stream.recv_closed = ends;
        stream.put_data(data);
        stream.pending_credit += (payload.len() - data.len()) as u32;
        self.notify(head.stream);
        self.add_credit(payload.len() - data.len());
        Ok(())
    }

    /// Records that `length` bytes of data were consumed, and sends a `WINDOW_UPDATE` if one is due.
    pub(super) fn add_credit(&mut self, length: usize) {
        self.pending_credit += length as u32;
        // The first data may wait in a queue, and must not use up the connection's initial window.
        let is_due = length > 0 || self.recv_window < i64::from(INITIAL_WINDOW / 2);
        // Streams that are not read may hold so much of the window that the credit never reaches a quarter of it.
        if is_due
            && i64::from(self.pending_credit)
                > self.recv_window.min((self.max_recv_window / 4).into())
        {
            self.send_credit();
        }
    }

    /// Sends the pending credit for the connection's window. The credit must not be zero.
    pub(super) fn send_credit(&mut self) {
        frame::write_u32(kind::WINDOW_UPDATE, 0, self.pending_credit, &mut self.out);
        self.recv_window += i64::from(self.pending_credit);
        self.pending_credit = 0;
    }

    fn handle_header_block(&mut self, id: u32, ends: bool, block: &[u8]) -> Result<(), Reason> {
        let Limits { head, headers: max_count } = self.local_settings.head;
        // Trailers need no reserve for headers that rules add.
        let is_last = ends && id <= self.last && self.find(id).is_some_and(|it| it.has_final_head);
        let bytes = if is_last { h1::trailer_limit() } else { head };
        self.headers.restart(bytes, max_count);
        self.decoder.read(block, &mut self.headers).map_err(|_| Reason::Compression)?;
        if self.role == Role::Server && id > self.last {
            return self.request(id, ends);
        }
        self.check_opened(id)?;
        let position = self.index_of(id).ok();
        let Some(at) = position.filter(|at| self.streams[*at].reset.is_none()) else {
            // The stream may have closed while this frame was in flight. A client must not reuse a stream ID.
            let late = position.is_some_and(|at| !self.streams[at].reset_by_peer);
            return match late || self.role == Role::Client || self.abandoned.expects(id, ends) {
                true => self.add_flood_score(1),
                false => Err(Reason::StreamClosed),
            };
        };
        let Self { streams, headers, .. } = self;
        let stream = &mut streams[at];
        let read = if stream.recv_closed {
            Err(Reason::StreamClosed)
        } else if stream.has_final_head {
            match message::trailers(headers, &mut stream.trailers) {
                Ok(()) if headers.overflow => Err(Reason::EnhanceYourCalm),
                Ok(()) if ends && matches!(stream.expected, None | Some(0)) => Ok(()),
                _ => Err(Reason::Protocol),
            }
        } else {
            let request_kind = (stream.request_kind.method(), stream.request_kind.upgrade);
            let mut head = Head::from_pool();
            match message::response(headers, ends, request_kind, &mut head) {
                Ok(_) if headers.overflow => Err(Reason::EnhanceYourCalm),
                Ok(parsed) => {
                    stream.has_final_head = head.status() >= 200 || head.status() == 101;
                    if let Framing::Length(length) = parsed.framing {
                        stream.expected = Some(length);
                    }
                    if stream.has_final_head || stream.heads() < MAX_QUEUED_HEADS {
                        stream.put_head(head, parsed);
                    }
                    if ends && !stream.has_final_head { Err(Reason::Protocol) } else { Ok(()) }
                }
                Err(_) => Err(Reason::Protocol),
            }
        };
        match read {
            Ok(()) => stream.recv_closed = ends,
            Err(reason) => {
                stream.malformed = true;
                self.reset(id, reason);
                self.stream_error()?;
            }
        }
        self.notify(id);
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
        if !self.is_within_stream_limit() {
            self.glitch(1);
            return self.refuse(id, ends, Reason::RefusedStream);
        }
        let mut head = Head::from_pool();
        let read = message::request(&self.headers, ends, Version::Http2, &mut head);
        let parsed = match read {
            Ok(parsed) if !self.headers.overflow => parsed,
            Err(MessageError::Malformed) if !self.headers.overflow => {
                self.malformed.requests += 1;
                return self.refuse(id, ends, Reason::Protocol);
            }
            // A head without a method makes the handler reject the request.
            _ => {
                self.glitch(self.headers.overflow.into());
                head.clear();
                Parsed::default()
            }
        };
        // A client may send before it has seen that our window is smaller (RFC 9113, section 6.9.3).
        let mut window = self.local_settings.window.max(INITIAL_WINDOW);
        let is_extended_connect = parsed.upgrade && !ends && head.method() != b"CONNECT";
        if is_extended_connect
            && self.local_settings.widens_tunnels
            && i64::from(window) < MAX_WINDOW / 2
        {
            frame::write_u32(kind::WINDOW_UPDATE, id, self.local_settings.frame, &mut self.out);
            window += self.local_settings.frame;
        }
        self.counters.streams += 1;
        let mut stream =
            Box::new(Stream::new(self.role, id, self.peer_settings.window, window.into()));
        stream.has_final_head = true;
        stream.cancel_allowed_at = self.now + CANCEL_GRACE_MS;
        stream.recv_closed = ends;
        if let Framing::Length(length) = parsed.framing {
            stream.expected = Some(length);
        }
        stream.put_head(head, parsed);
        self.streams.push(stream);
        self.unaccepted.push(id);
        Ok(())
    }

    /// Enforces [`total_streams`](super::Settings::total_streams). The streams that may be in flight are still served.
    fn count_request(&mut self) -> Result<(), Reason> {
        self.opened += 1;
        match self.opened.checked_sub(self.local_settings.total_streams) {
            _ if self.local_settings.total_streams == 0 => {}
            Some(0) => self.retire(),
            Some(excess) if excess > self.local_settings.streams => {
                return Err(Reason::EnhanceYourCalm);
            }
            _ => {}
        }
        Ok(())
    }

    /// Whether the client is within the stream limit. It cannot know that a closed stream's handler is still running
    /// (5.1.2), so as many closed streams again are allowed.
    fn is_within_stream_limit(&self) -> bool {
        let (all, limit) = (self.streams.len(), self.local_settings.streams as usize);
        let open = self
            .streams
            .iter()
            .filter(|it| !(it.send_closed && it.recv_closed || it.reset_by_peer));
        all < limit || all / 2 < limit && open.count() < limit
    }

    /// Resets a new stream without serving it.
    fn refuse(&mut self, id: u32, ends: bool, reason: Reason) -> Result<(), Reason> {
        if !ends {
            self.abandoned.add(id);
        }
        self.send_reset(id, reason);
        // Until it has our settings, a client knows no stream limit (6.5.2) and sends all its queued requests.
        if reason == Reason::RefusedStream { self.add_flood_score(1) } else { self.stream_error() }
    }
}

/// A payload without its padding.
fn unpadded(head: frame::Header, payload: &[u8]) -> Result<&[u8], Reason> {
    if !head.has(flag::PADDED) {
        return Ok(payload);
    }
    let (&padding, rest) = payload.split_first().ok_or(Reason::FrameSize)?;
    let length = rest.len().checked_sub(padding.into()).ok_or(Reason::Protocol)?;
    Ok(&rest[..length])
}

/// Priorities are ignored, but a stream must not depend on itself.
fn check_dependency(id: u32, priority: &[u8]) -> Result<(), Reason> {
    if number(priority) == Some(id) { Err(Reason::Protocol) } else { Ok(()) }
}

/// The 31-bit integer at the start of a payload.
fn number(payload: &[u8]) -> Option<u32> {
    Some(u32::from_be_bytes(*payload.first_chunk()?) & 0x7fff_ffff)
}
