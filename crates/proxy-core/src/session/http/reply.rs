//! Responses that the proxy makes itself: error pages, redirects, `return` and `deny`.

use std::sync::Arc;

use haproxy_cfg::model::proxy::ConnectionMode;
use http::h1::Framing;
use proxy_transport::framing;
use proxy_transport::transport::Stream;

use super::request::Rest;
use crate::session::Session;
use crate::txn::termination::End;
use crate::txn::{headers, size};

impl Session {
    /// Sends the local response of an aborted request, if it has one, and logs the request.
    pub(crate) async fn answer(&mut self, end: End, rest: &mut Rest) {
        self.txn.count_unsent(&self.client.input, rest.body);
        let before = self.txn.response.status();
        let End::Answer(Some(body)) = self.own_rules(end) else {
            // A stream that just closes counts as refused, and its client would resend a request that a server has
            // executed.
            if let Stream::Http2(stream) = &self.client.stream
                && rest.is_delivered
            {
                stream.fail();
            }
            rest.keep_alive = false;
            self.txn.responded();
            self.txn.record.active = self.since_request();
            self.conclude(0, 0);
            return;
        };
        let front = Arc::clone(&self.txn.front);
        // Keep-alive is possible only if the whole request body has already arrived.
        let read = framing::consume(&mut self.client.input, rest.body);
        rest.unread |= !read;
        let status = self.txn.response.status();
        let bodiless = headers::is_bodiless(status);
        match status {
            204 => headers::frame(&mut self.txn.response, Framing::None),
            _ if bodiless => {}
            _ => headers::frame(&mut self.txn.response, Framing::Length(body.len() as u64)),
        }
        rest.keep_alive &= read
            // A session that was shut down frees its slot.
            && self.txn.cut() != Some(b'K')
            && !headers::closes(&self.txn.response)
            && (front.config.options.connection < ConnectionMode::Close || headers::keeps_alive(&self.txn.response));
        rest.keep_alive = rest.keep_alive && self.may_stay();
        let body = if rest.head_only || bodiless { Vec::new() } else { body };
        let framing = Framing::Length(body.len() as u64);
        let counted = size(&self.txn.response) + body.len() as u64;
        headers::to_client(
            &mut self.txn.response,
            rest.keep_alive,
            self.txn.request.version(),
            false,
        );
        if self.txn.record.status == 0 || status != before {
            self.txn.record.status = status;
        }
        let mut out = Vec::with_capacity(512 + body.len());
        self.begin_answer(framing, &mut out);
        out.extend(body);
        self.txn.responded();
        self.txn.record.active = self.since_request();
        self.mark();
        // A last response closes like a server's: unread client bytes must not cause a reset that destroys its end.
        let is_corked = !rest.keep_alive && self.client.stream.cork();
        if !self.give(&out).await {
            rest.keep_alive = false;
        } else if is_corked {
            self.client.stream.uncork();
            rest.unread |= self.client.has_said_more();
        }
        self.conclude(0, counted);
    }

    /// Runs `http-after-response` on a local response. Returns that response or its replacement.
    pub(crate) fn own_rules(&mut self, end: End) -> End {
        let End::Answer(Some(body)) = &end else { return end };
        self.txn.turn_to_response();
        let front = Arc::clone(&self.txn.front);
        let back = self.txn.back.clone().filter(|back| !Arc::ptr_eq(back, &front));
        let both: Vec<_> = back.iter().chain([&front]).collect();
        self.after_rules(&both, body).err().unwrap_or(end)
    }
}
