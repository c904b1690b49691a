//! What comes from clients and is no request, or none in time.

use std::cell::RefCell;
use std::sync::Arc;

use balance::stick::Data;
use haproxy_cfg::model::action::Content;
use http::h1::{Framing, Parsed};

use crate::session::connection::{ClientProtocol, Session};
use crate::state::count;
use crate::txn::{local_response, pages};

impl Session {
    /// Nothing came that could be answered.
    fn said_nothing(&self) -> bool {
        self.client.input.is_empty() && self.speaks != ClientProtocol::Http2
    }

    /// Counts and logs what was no request, or none in time.
    pub(crate) fn note_malformed(&mut self, letters: &[u8; 2], status: u16) {
        let config = Arc::clone(&self.txn.front.config);
        let silent = self.said_nothing();
        self.letters(letters);
        self.txn.request.clear();
        self.txn.record.status = status;
        self.txn.record.active = self.since_request();
        self.txn.record.unique_id = RefCell::default();
        let ignored = silent && config.options.ignore_probes;
        if ignored || silent && config.options.dont_log_null {
            self.txn.overrides.log_level = Some(None);
        }
        if !ignored {
            self.txn.take_number();
            self.txn.count_front(|counters| &counters.request_errors);
            self.txn.count(Data::RequestCount, 1);
            // Who is slow makes no error: browsers open connections that they may need.
            if letters != b"cR" {
                self.txn.count(Data::ErrorCount, 1);
            }
            count(&self.txn.front.front.requests_total);
            self.txn.front.front.request_rate.count();
            self.txn.front.front.response(status);
        }
        self.txn.malformed = true;
        self.conclude(0, 0);
    }

    /// Answers somebody who does not speak HTTP, or too slowly.
    pub(crate) async fn refuse(&mut self, letters: &[u8; 2], status: u16) -> Option<Parsed> {
        let config = Arc::clone(&self.txn.front.config);
        let silent = self.said_nothing();
        let gone = silent && letters == b"CR";
        let ignored = silent && config.options.ignore_probes;
        self.note_malformed(letters, status);
        self.client.input.clear();
        let muted = config.errors.iter().any(|(of, reply)| {
            *of == status && matches!(&reply.content, Content::Raw(raw) if raw.is_empty())
        });
        if gone || muted || ignored {
            self.client.stream.say_farewell();
        } else {
            if self.speaks == ClientProtocol::Http2 {
                let page = local_response::page(&mut self.txn.response, status);
                let framing = Framing::Length(page.len() as u64);
                self.begin_answer(framing, &mut Vec::new());
                self.send(&page).await;
            } else {
                self.send(&pages::raw(status)).await;
            }
            self.part(true).await;
        }
        None
    }
}
