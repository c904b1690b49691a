//! Processes the records received from an application. Input may be split at any byte.

use super::super::answer;
use super::super::record::{self, kind};
use super::{Connection, Request};
use crate::h1::{Body, Limits};

/// The most bytes kept of a record that is processed when complete. The rest is irrelevant.
const LONGEST: usize = 1024;

impl<W: Default> Connection<W> {
    /// Processes input from the socket, and returns the number of bytes consumed.
    pub fn receive(&mut self, input: &[u8]) -> usize {
        let mut at = 0;
        while at < input.len() && !self.ended {
            let rest = &input[at..];
            if self.record.length > 0 {
                let taken = rest.len().min(self.record.length.into());
                self.content(&rest[..taken]);
                self.record.length -= taken as u16;
                at += taken;
                if self.record.length == 0 {
                    self.complete();
                }
            } else if self.record.padding > 0 {
                let taken = rest.len().min(self.record.padding.into());
                self.record.padding -= taken as u8;
                at += taken;
            } else {
                let Some(head) = record::Head::read(rest) else { break };
                at += record::HEAD;
                self.record = head;
                self.content.clear();
                if head.length == 0 {
                    self.nothing();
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
                let waits = |it: &&mut Request<W>| it.id == id && !it.left;
                if let Some(request) = self.requests.iter_mut().find(waits) {
                    request.output(part, &limits);
                    self.changed.push(id.into());
                }
            }
            kind::ERRORS => self.errors.extend_from_slice(part),
            kind::END_REQUEST | kind::VALUES => {
                let room = LONGEST.saturating_sub(self.content.len());
                self.content.extend_from_slice(&part[..part.len().min(room)]);
            }
            _ => {}
        }
    }

    /// An empty record ends the stream of its type.
    fn nothing(&mut self) {
        if self.record.kind == kind::OUTPUT {
            self.heard(false);
        }
    }

    /// Processes the end of a record.
    fn complete(&mut self) {
        match self.record.kind {
            kind::END_REQUEST => self.heard(true),
            kind::ERRORS if !self.errors.is_empty() && !self.errors.ends_with(b"\n") => {
                self.errors.push(b'\n');
            }
            kind::VALUES => {
                self.values();
                self.greeted = true;
            }
            // The response of an application that does not support `FCGI_GET_VALUES`.
            kind::UNKNOWN_TYPE => self.greeted = true,
            _ => {}
        }
    }

    /// Marks the response as complete. `finished`: the application has also ended the request.
    fn heard(&mut self, over: bool) {
        let id = self.record.request;
        // A nonzero protocol status means that the application rejected the request.
        let refused = self.content.get(4).is_some_and(|status| *status != 0);
        if let Some(request) = self.requests.iter_mut().find(|request| request.id == id) {
            // A script that ran but sent no head must be distinguished from one that never ran.
            request.broken |= request.body.is_none() && !refused;
            request.reset |= !request.heard && !request.body.as_ref().is_some_and(Body::may_close);
            request.heard = true;
            request.over |= over;
            self.changed.push(id.into());
        }
        if over {
            self.parting |= !self.settings.keep;
            self.requests.retain(|request| !(request.left && request.over));
        }
    }

    /// Applies the limits in `FCGI_GET_VALUES_RESULT`.
    fn values(&mut self) {
        if !self.settings.ask {
            return;
        }
        for (name, value) in record::pairs(&self.content) {
            let number = std::str::from_utf8(value).ok().and_then(|value| value.parse().ok());
            match (name, number) {
                (b"FCGI_MAX_REQS", Some(most)) => self.settings.requests = most,
                (b"FCGI_MPXS_CONNS", Some(can)) => self.settings.multiplexes = can > 0,
                _ => {}
            }
        }
    }
}

impl<W> Request<W> {
    /// Processes a part of the response.
    fn output(&mut self, part: &[u8], limits: &Limits) {
        if self.heard || self.reset {
            return;
        }
        if self.body.is_some() {
            return self.data(part);
        }
        self.text.extend_from_slice(part);
        let asked: &[u8] = if self.head_only { b"HEAD" } else { b"GET" };
        match answer::read(&self.text, asked, limits) {
            Ok(None) => {}
            Ok(Some((head, parsed))) => {
                self.body = Some(Body::new(parsed.framing));
                let text = std::mem::take(&mut self.text);
                self.head = Some((head, parsed));
                self.data(&text[parsed.length..]);
            }
            Err(_) => (self.reset, self.broken) = (true, true),
        }
    }

    /// Processes a part of the response body. Data after its end is discarded.
    fn data(&mut self, mut part: &[u8]) {
        let Some(body) = &mut self.body else { return };
        while !part.is_empty() && !body.is_done() {
            let Ok(piece) = body.advance(part) else {
                (self.reset, self.broken) = (true, true);
                return;
            };
            self.data.extend_from_slice(&part[piece.data.clone()]);
            part = &part[piece.consumed..];
        }
    }
}
