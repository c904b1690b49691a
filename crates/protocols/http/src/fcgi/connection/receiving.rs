//! Processes the records received from an application. Input may be split at any byte.

use super::super::record::{self, kind};
use super::super::response;
use super::{Connection, Request};
use crate::h1::{Body, Limits};

/// The most bytes kept of a record that is processed when complete. The rest is irrelevant.
const MAX_KEPT_CONTENT: usize = 1024;

impl<W: Default> Connection<W> {
    /// Processes input from the socket, and returns the number of bytes consumed.
    pub fn receive(&mut self, input: &[u8]) -> usize {
        let mut at = 0;
        while at < input.len() && !self.ended {
            let rest = &input[at..];
            if self.record.length > 0 {
                let consumed = rest.len().min(self.record.length.into());
                self.content(&rest[..consumed]);
                self.record.length -= consumed as u16;
                at += consumed;
                if self.record.length == 0 {
                    self.complete();
                }
            } else if self.record.padding > 0 {
                let consumed = rest.len().min(self.record.padding.into());
                self.record.padding -= consumed as u8;
                at += consumed;
            } else {
                let Some(head) = record::Header::read(rest) else { break };
                at += record::HEADER_LEN;
                self.record = head;
                self.content.clear();
                if head.length == 0 {
                    self.end_stream();
                    self.complete();
                }
            }
        }
        if self.ended { input.len() } else { at }
    }

    /// Processes a part of a record's content.
    fn content(&mut self, part: &[u8]) {
        match self.record.kind {
            kind::OUTPUT => {
                let (id, limits) = (self.record.request, self.settings.head);
                let is_target = |it: &&mut Request<W>| it.id == id && !it.released;
                if let Some(request) = self.requests.iter_mut().find(is_target) {
                    request.output(part, &limits);
                    self.changed.push(id.into());
                }
            }
            kind::ERRORS => self.errors.extend_from_slice(part),
            kind::END_REQUEST | kind::VALUES => {
                let space = MAX_KEPT_CONTENT.saturating_sub(self.content.len());
                self.content.extend_from_slice(&part[..part.len().min(space)]);
            }
            _ => {}
        }
    }

    /// An empty record ends the stream of its type.
    fn end_stream(&mut self) {
        if self.record.kind == kind::OUTPUT {
            self.end_response(false);
        }
    }

    /// Processes the end of a record.
    fn complete(&mut self) {
        match self.record.kind {
            kind::END_REQUEST => self.end_response(true),
            kind::ERRORS if !self.errors.is_empty() && !self.errors.ends_with(b"\n") => {
                self.errors.push(b'\n');
            }
            kind::VALUES => {
                self.values();
                self.has_settings = true;
            }
            // The response of an application that does not support `FCGI_GET_VALUES`.
            kind::UNKNOWN_TYPE => self.has_settings = true,
            _ => {}
        }
    }

    /// Marks the response as complete. `finished`: the application has also ended the request.
    fn end_response(&mut self, finished: bool) {
        let id = self.record.request;
        // A nonzero protocol status means that the application rejected the request.
        let refused = self.content.get(4).is_some_and(|status| *status != 0);
        if let Some(request) = self.requests.iter_mut().find(|request| request.id == id) {
            // A script that ran but sent no head must be distinguished from one that never ran.
            request.malformed |= request.body.is_none() && !refused;
            request.reset |=
                !request.response_ended && !request.body.as_ref().is_some_and(Body::may_close);
            request.response_ended = true;
            request.finished |= finished;
            self.changed.push(id.into());
        }
        if finished {
            self.draining |= !self.settings.keep_conn;
            self.requests.retain(|request| !(request.released && request.finished));
        }
    }

    /// Applies the limits in `FCGI_GET_VALUES_RESULT`.
    fn values(&mut self) {
        if !self.settings.get_values {
            return;
        }
        for (name, value) in record::pairs(&self.content) {
            let number = std::str::from_utf8(value).ok().and_then(|value| value.parse().ok());
            match (name, number) {
                (b"FCGI_MAX_REQS", Some(limit)) => self.settings.max_requests = limit,
                (b"FCGI_MPXS_CONNS", Some(flag)) => self.settings.multiplexes = flag > 0,
                _ => {}
            }
        }
    }
}

impl<W> Request<W> {
    /// Processes a part of the response.
    fn output(&mut self, part: &[u8], limits: &Limits) {
        if self.response_ended || self.reset {
            return;
        }
        if self.body.is_some() {
            return self.data(part);
        }
        self.head_text.extend_from_slice(part);
        let method: &[u8] = if self.head_only { b"HEAD" } else { b"GET" };
        match response::read(&self.head_text, method, limits) {
            Ok(None) => {}
            Ok(Some((head, parsed))) => {
                self.body = Some(Body::new(parsed.framing));
                let head_text = std::mem::take(&mut self.head_text);
                self.head = Some((head, parsed));
                self.data(&head_text[parsed.length..]);
            }
            Err(_) => (self.reset, self.malformed) = (true, true),
        }
    }

    /// Processes a part of the response body. Data after its end is discarded.
    fn data(&mut self, mut part: &[u8]) {
        let Some(body) = &mut self.body else { return };
        while !part.is_empty() && !body.is_done() {
            let Ok(piece) = body.advance(part) else {
                (self.reset, self.malformed) = (true, true);
                return;
            };
            self.data.extend_from_slice(&part[piece.data.clone()]);
            part = &part[piece.consumed..];
        }
    }
}
