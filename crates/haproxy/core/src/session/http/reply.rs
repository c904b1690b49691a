//! Responses that the proxy makes itself: error pages, redirects, `return` and `deny`.

use std::sync::Arc;

use haproxy_cfg::model::proxy::ConnectionMode;
use http::h1::Framing;
use proxy_transport::framing;
use proxy_transport::transport::Transport;
use sample::termination::Cause;

use super::request::RequestState;
use crate::session::Session;
use crate::txn::termination::Abort;
use crate::txn::{headers, size};

impl Session {
    /// Sends the local response of an aborted request, if it has one, and logs the request.
    pub(crate) async fn send_local_response(&mut self, abort: Abort, state: &mut RequestState) {
        // The request may have ended before its first phase, as an ACME challenge does.
        self.txn.start_tracing();
        self.txn.count_unsent(&self.client.input, state.body);
        let original_status = self.txn.response.status();
        let Abort::Respond(Some(body)) = self.finalize_local_response(abort) else {
            // A stream that just closes counts as refused, and its client would resend a request that a server has
            // executed.
            if let Transport::Multiplexed(stream) = &self.client.transport
                && state.may_be_processed
            {
                stream.fail();
            }
            state.keep_alive = false;
            self.txn.count_response();
            self.txn.record.active = self.request_elapsed();
            self.finish_and_log(0, 0);
            return;
        };
        let front = Arc::clone(&self.txn.front);
        // Keep-alive is possible only if the whole request body has already arrived.
        let is_body_consumed = framing::consume(&mut self.client.input, state.body);
        state.has_unread |= !is_body_consumed;
        let status = self.txn.response.status();
        let bodiless = headers::is_bodiless(status);
        match status {
            204 => headers::set_framing(&mut self.txn.response, Framing::None),
            _ if bodiless => {}
            _ => headers::set_framing(&mut self.txn.response, Framing::Length(body.len() as u64)),
        }
        state.keep_alive &= is_body_consumed
            // A session that was shut down frees its slot.
            && self.txn.cancellation() != Some(Cause::Killed)
            && !headers::closes(&self.txn.response)
            && (front.config.options.connection < ConnectionMode::Close || headers::keeps_alive(&self.txn.response));
        state.keep_alive = state.keep_alive && self.may_keep_alive();
        let body = if state.head_only || bodiless { Vec::new() } else { body };
        let framing = Framing::Length(body.len() as u64);
        let logged_size = size(&self.txn.response) + body.len() as u64;
        headers::to_client(
            &mut self.txn.response,
            state.keep_alive,
            self.txn.request.version(),
            false,
        );
        if self.txn.record.status == 0 || status != original_status {
            self.txn.record.status = status;
        }
        let mut out = Vec::with_capacity(512 + body.len());
        self.write_response_head(framing, &mut out);
        out.extend(body);
        self.txn.count_response();
        self.txn.record.active = self.request_elapsed();
        self.apply_marks();
        // A last response closes like a server's: unread client bytes must not cause a reset that destroys its end.
        let is_corked = !state.keep_alive && self.client.transport.cork();
        if !self.write_to_client(&out).await {
            state.keep_alive = false;
        } else if is_corked {
            self.client.transport.uncork();
            state.has_unread |= self.client.has_more_input();
        }
        self.finish_and_log(0, logged_size);
    }

    /// Runs `http-after-response` on a local response. Returns that response or its replacement.
    pub(crate) fn finalize_local_response(&mut self, abort: Abort) -> Abort {
        let Abort::Respond(Some(body)) = &abort else { return abort };
        self.txn.enter_response_phase();
        let front = Arc::clone(&self.txn.front);
        let back = self.txn.back.clone().filter(|back| !Arc::ptr_eq(back, &front));
        let proxies: Vec<_> = back.iter().chain([&front]).collect();
        self.run_after_response_rules(&proxies, body).err().unwrap_or(abort)
    }
}
