//! The stream operations that users of a connection call.

use super::super::frame::{self, Reason, flag, kind};
use super::super::hpack;
use super::super::message;
use super::super::pool;
use super::super::stream::{RequestKind, Stream};
use super::{ABORT_SCORE, Connection, MAX_OUTPUT, Read, Role, SHORT_BODY, Settings};
use crate::Head;
use crate::h1::Parsed;

/// The output capacity to reserve for stream frames, since more follow in the same turn. It exceeds what an idle
/// connection keeps.
const OUTPUT_RESERVE: usize = 2 * pool::SMALL;
/// Small writes are merged up to the frame size that every peer accepts.
const MAX_MERGED_FRAME: usize = 16384;

impl<W: Default> Connection<W> {
    // ---- streams ----------------------------------------------------------------------------------

    pub(super) fn index_of(&self, id: u32) -> Result<usize, usize> {
        self.streams.binary_search_by_key(&id, |stream| stream.id)
    }

    pub(super) fn find(&mut self, id: u32) -> Option<&mut Stream<W>> {
        let index = self.index_of(id).ok()?;
        self.streams.get_mut(index).map(|stream| &mut **stream)
    }

    /// The next stream that the peer has opened. Its head is available.
    pub fn accept(&mut self) -> Option<u32> {
        let id = *self.unaccepted.first()?;
        (!self.must_wait(id)).then(|| self.unaccepted.remove(0))
    }

    /// Whether the maximum number of earlier streams is still being served. A reset stream counts until its handler
    /// ends, or a client could cause unlimited work.
    fn must_wait(&self, id: u32) -> bool {
        let limit = self.local_settings.streams as usize;
        let served = self.streams.iter().take_while(|it| it.id < id);
        let in_progress =
            served.filter(|it| !(it.send_closed && (it.recv_closed || it.reset_by_peer)));
        self.streams.len() > limit && in_progress.count() >= limit
    }

    /// Opens a stream, if one is [available](Self::available_streams). Its head must be sent before the next one is
    /// opened.
    pub fn open(&mut self) -> Option<u32> {
        if self.available_streams() == 0 {
            return None;
        }
        self.last = if self.last == 0 { 1 } else { self.last + 2 };
        self.counters.streams += 1;
        let stream = Stream::new(
            self.role,
            self.last,
            self.peer_settings.window,
            self.local_settings.window.into(),
        );
        self.streams.push(Box::new(stream));
        Some(self.last)
    }

    /// The caller's data for a stream, or `None` if it was released.
    pub fn user(&mut self, id: u32) -> Option<&mut W> {
        self.find(id).map(|stream| &mut stream.user)
    }

    /// Calls `notify` for each changed stream in order, with its data and whether it was reset. A stream may be
    /// reported several times.
    pub fn notify_changed(&mut self, mut notify: impl FnMut(&mut W, bool)) {
        let mut changed = std::mem::take(&mut self.changed);
        for id in changed.drain(..) {
            if let Some(stream) = self.find(id) {
                notify(&mut stream.user, stream.reset.is_some());
            }
        }
        self.changed = changed;
    }

    /// Whether a head has arrived, or never will.
    pub fn has_head(&mut self, id: u32) -> bool {
        self.find(id).is_none_or(|stream| stream.heads() > 0 || stream.reset.is_some())
    }

    /// Whether the stream was reset or released.
    pub fn is_reset(&self, id: u32) -> bool {
        self.index_of(id).map_or(true, |index| self.streams[index].reset.is_some())
    }

    /// Whether the server's `GOAWAY` guarantees that it has not processed this request (6.8). A reset with
    /// `REFUSED_STREAM` does not count: proxies also send it for requests that they have forwarded.
    pub fn is_refused_by_goaway(&self, id: u32) -> bool {
        self.index_of(id)
            .is_ok_and(|index| self.streams[index].reset == Some(Reason::RefusedStream))
    }

    /// Whether the stream ended with `INTERNAL_ERROR`, as when a server's handler fails midway.
    pub fn has_failed(&self, id: u32) -> bool {
        self.index_of(id).is_ok_and(|index| self.streams[index].reset == Some(Reason::Internal))
    }

    /// The error code with which the peer has reset the stream.
    pub fn reset_code(&self, id: u32) -> Option<u32> {
        let stream = &self.streams[self.index_of(id).ok()?];
        stream.reset_by_peer.then_some(stream.reset_code)
    }

    /// Whether the peer sent an invalid response.
    pub fn is_malformed(&self, id: u32) -> bool {
        self.index_of(id).is_ok_and(|index| self.streams[index].malformed)
    }

    /// Takes the next received head. A request without a method must be rejected.
    pub fn take_head(&mut self, id: u32) -> Option<(Head, Parsed)> {
        self.find(id)?.take_head()
    }

    /// The number of buffered data bytes.
    pub fn unread(&self, id: u32) -> usize {
        self.index_of(id).map_or(0, |index| self.streams[index].unread().len())
    }

    /// Reads buffered data.
    pub fn read(&mut self, id: u32, buffer: &mut [u8]) -> Read {
        let Settings { window, total_growth, .. } = self.local_settings;
        let (growth, unlent) = (self.growth, total_growth - self.lent);
        let (client, eof_received) = (self.role == Role::Client, self.eof_received);
        let Some(stream) = self.find(id) else { return Read::Reset };
        let data = stream.unread();
        if data.is_empty() {
            return match stream.reset {
                // A server that has responded may reset the stream to stop the rest of the request (8.1).
                _ if client && stream.recv_closed => Read::End,
                Some(_) => Read::Reset,
                None if stream.recv_closed => Read::End,
                None if eof_received => Read::Disconnected,
                None => Read::Pending,
            };
        }
        let length = data.len().min(buffer.len());
        buffer[..length].copy_from_slice(&data[..length]);
        stream.consumed += length;
        if stream.consumed == stream.data.len() {
            pool::clear(&mut stream.data);
            stream.consumed = 0;
        }
        stream.pending_credit += length as u32;
        let pending_credit = stream.pending_credit;
        let (is_closed, is_empty) =
            (stream.recv_closed && stream.send_closed, stream.data.is_empty());
        // No frame may follow on a stream that both sides have ended (5.1).
        if (pending_credit > window / 4 || is_empty) && !is_closed {
            let before = stream.loan.size();
            let granted = stream.adapt_window(window, unlent.min(growth - before));
            let after = stream.loan.size();
            self.lent = self.lent - before + after;
            if granted > 0 {
                pool::reserve(&mut self.out, OUTPUT_RESERVE);
                frame::write_u32(kind::WINDOW_UPDATE, id, granted, &mut self.out);
            }
        }
        self.add_credit(length);
        if is_closed && is_empty {
            self.confirm_upload();
        }
        Read::Data(length)
    }

    /// Discards this stream's data from now on, without granting the peer more window for it.
    pub fn ignore_data(&mut self, id: u32) {
        let Some(stream) = self.find(id) else { return };
        stream.ignored = Some(stream.ignored.unwrap_or(0) + stream.unread().len());
        pool::clear(&mut stream.data);
        stream.consumed = 0;
    }

    /// Sends a `WINDOW_UPDATE` after the last bytes of an upload that got an early response. curl 7.88 notices that it
    /// is done only when another frame follows.
    fn confirm_upload(&mut self) {
        if self.role == Role::Server && self.pending_credit > 0 {
            self.send_credit();
        }
    }

    /// Whether trailers have arrived, or still may.
    pub fn may_have_trailers(&mut self, id: u32) -> bool {
        self.find(id).is_some_and(|stream| !(stream.recv_closed && stream.trailers.is_empty()))
    }

    /// Takes the trailers, as HTTP/1 header lines.
    pub fn trailers(&mut self, id: u32) -> Vec<u8> {
        self.find(id).map(|stream| std::mem::take(&mut stream.trailers)).unwrap_or_default()
    }

    /// Sends a head. `ends`: nothing follows it. `scheme`: for a request whose target has none.
    pub fn send_head(&mut self, id: u32, head: &Head, ends: bool, scheme: &[u8]) {
        let Ok(index) = self.index_of(id) else { return };
        let stream = &mut self.streams[index];
        if stream.send_closed || stream.reset.is_some() {
            return;
        }
        stream.send_closed = ends;
        if head.status() >= 200 {
            stream.cancel_allowed_at = 0;
        }
        let is_request = head.status() == 0;
        if is_request {
            stream.request_kind = RequestKind {
                head_only: head.method() == b"HEAD",
                connect: head.method() == b"CONNECT",
                upgrade: message::protocol(head).is_some(),
            };
        }
        self.write_headers(id, ends, |out| {
            let put = |name: &[u8], value: &[u8]| hpack::write(name, value, out);
            match is_request {
                true => message::write_request(head, scheme, put),
                false => message::write_response(head, put),
            }
        });
    }

    fn write_headers(&mut self, id: u32, ends: bool, write: impl FnOnce(&mut Vec<u8>)) {
        let table_reduced = std::mem::take(&mut self.peer_settings.table_reduced);
        pool::reserve(&mut self.out, OUTPUT_RESERVE);
        frame::write_header_block(id, ends, self.peer_settings.frame, &mut self.out, |out| {
            if table_reduced {
                hpack::write_no_table(out);
            }
            write(out);
        });
    }

    /// How many bytes of data may be sent now. `None`: the stream was reset.
    pub fn send_capacity(&mut self, id: u32) -> Option<usize> {
        self.send_capacity_for(id, usize::MAX)
    }

    /// Like [`Self::send_capacity`], for a caller that has at most `length` bytes to send.
    pub fn send_capacity_for(&mut self, id: u32, length: usize) -> Option<usize> {
        let waiting = self.output().len();
        let (window, frame, turn) = (self.window, self.peer_settings.frame, self.turn);
        let stream = self.find(id).filter(|stream| stream.reset.is_none())?;
        let is_short = length <= SHORT_BODY && stream.sent < SHORT_BODY;
        let full = waiting >= if is_short { 2 * MAX_OUTPUT } else { MAX_OUTPUT };
        let had_its_turn = stream.turn == turn;
        let capacity = stream.window.min(window).clamp(0, frame as i64) as usize;
        if (full || window <= 0) && !self.blocked.contains(&id) {
            // Streams that sent nothing in this turn are woken first.
            let index = if had_its_turn { self.blocked.len() } else { self.unserved };
            self.blocked.insert(index, id);
            self.unserved += usize::from(!had_its_turn);
        }
        Some(if full { 0 } else { capacity })
    }

    /// Whether the stream can never [send data](Self::send_capacity) again: its window is empty and the peer has closed. Ending
    /// a stream needs no window.
    pub fn is_starved(&self, id: u32) -> bool {
        self.eof_received
            && self.index_of(id).is_ok_and(|at| self.streams[at].window.min(self.window) <= 0)
    }

    /// Whether the stream's window is open, but the connection had no [capacity](Self::send_capacity).
    pub fn waits_for_turn(&self, id: u32) -> bool {
        self.blocked.contains(&id) && self.index_of(id).is_ok_and(|at| self.streams[at].window > 0)
    }

    /// Sends data, which must fit the [capacity](Self::send_capacity).
    pub fn send(&mut self, id: u32, data: &[u8], ends: bool) {
        let turn = self.turn;
        let Some(stream) = self.find(id).filter(|it| !it.send_closed && it.reset.is_none()) else {
            return;
        };
        stream.send_closed = ends;
        stream.turn = turn;
        stream.sent = stream.sent.saturating_add(data.len());
        stream.window -= data.len() as i64;
        self.window -= data.len() as i64;
        self.flood_score = self.flood_score.saturating_sub(1);
        let flags = if ends { flag::END_STREAM } else { 0 };
        pool::reserve(&mut self.out, OUTPUT_RESERVE.max(data.len() + 64));
        // An empty final frame needs no capacity, so there may be any number of them.
        if data.is_empty() {
            return frame::write_header(0, kind::DATA, flags, id, &mut self.out);
        }
        if self.joins_last_frame(id, data.len()) {
            let start = self.out.len() - self.last_data.1 - frame::HEADER_LEN;
            self.last_data.1 += data.len();
            frame::amend(self.last_data.1, flags, &mut self.out[start..]);
        } else {
            self.last_data = (id, data.len());
            frame::write_header(data.len(), kind::DATA, flags, id, &mut self.out);
        }
        self.out.extend_from_slice(data);
        self.data_end = self.output().len();
    }

    /// Whether the output ends with a wholly unsent `DATA` frame of this stream that can take `more` bytes. Small
    /// chunks must not become a frame each: Tomcat and Cowboy treat that as an attack, and close the connection.
    fn joins_last_frame(&self, id: u32, more: usize) -> bool {
        let (stream, length) = self.last_data;
        stream == id
            && self.data_end == self.output().len()
            && self.data_end >= frame::HEADER_LEN + length
            && length + more <= MAX_MERGED_FRAME
    }

    /// Ends a stream with trailers, given as HTTP/1 header lines.
    pub fn send_trailers(&mut self, id: u32, lines: &[u8]) {
        let mut is_empty = true;
        message::write_trailers(lines, |_, _| is_empty = false);
        // An empty header block makes nginx close the connection, which other clients may share.
        if is_empty {
            return self.send(id, &[], true);
        }
        let Some(stream) = self.find(id).filter(|it| !it.send_closed && it.reset.is_none()) else {
            return;
        };
        stream.send_closed = true;
        self.write_headers(id, true, |out| {
            message::write_trailers(lines, |name, value| hpack::write(name, value, out));
        });
    }

    /// Resets a stream.
    pub fn reset(&mut self, id: u32, reason: Reason) {
        let Some(stream) = self.find(id).filter(|stream| stream.reset.is_none()) else { return };
        stream.reset = Some(reason);
        self.send_reset(id, reason);
        self.changed.push(id);
    }

    /// Removes a stream that its handler no longer uses.
    pub fn release(&mut self, id: u32) {
        let Ok(index) = self.index_of(id) else { return };
        let Stream {
            recv_closed,
            send_closed,
            reset,
            reset_by_peer,
            ref data,
            consumed,
            ignored,
            ..
        } = *self.streams[index];
        let unread = data.len() - consumed + ignored.unwrap_or(0);
        if !(recv_closed || reset_by_peer || self.eof_received) {
            self.abandoned.add(id);
        }
        match reset {
            None if recv_closed && send_closed => {
                self.flood_score = self.flood_score.saturating_sub(ABORT_SCORE);
            }
            // The response is complete, so the rest of the request is not needed (8.1).
            None if send_closed && self.eof_received => {}
            None if send_closed && self.role == Role::Server => {
                self.pending_resets.push(id);
                if self.output().is_empty() {
                    self.send_pending_resets();
                }
            }
            None => self.reset(id, Reason::Cancel),
            Some(_) => {}
        }
        if let Some(at) = self.blocked.iter().position(|it| *it == id) {
            self.blocked.remove(at);
            self.unserved -= usize::from(at < self.unserved);
        }
        self.lent -= self.streams[index].loan.size();
        pool::recycle(self.streams.remove(index).data);
        self.add_credit(unread);
        if recv_closed && send_closed && unread > 0 {
            self.confirm_upload();
        }
    }
}
