//! Counts a request in statistics and stick tables, and completes its log record.

use std::sync::atomic::Ordering;

use http::Version;
use http::h1::{Framing, Malformed};
use proxy_io::buffer::Buffer;
use proxy_io::clock;
use proxy_select::stick::Data;
use proxy_transport::framing;

use super::Transaction;
use crate::state::errors::Parties;
use crate::state::tail::time_spent;
use crate::state::{Counters, ProxyState, count};

impl Transaction {
    /// Counts the request in the process, which gives it its number (`%rt`).
    pub(crate) fn assign_number(&mut self) {
        self.record.number = self.generation.process.requests.fetch_add(1, Ordering::Relaxed);
    }

    /// Records the total time and the data transfer time so far, for the log.
    pub(crate) fn record_times(&mut self) {
        let total = (clock::now() - self.accepted) as i64;
        let record = &mut self.record;
        record.total = total;
        let before = match record.http {
            true => [record.request, record.queue, record.connect, record.response],
            false => [record.handshake, record.queue, record.connect, 0],
        };
        if before.iter().all(|time| *time >= 0) {
            let duration = if record.http { record.active } else { record.total };
            record.data = (duration - before.iter().sum::<i64>()).max(0);
        }
    }

    /// Records the connection counts of the process, frontend, backend and server, for the log.
    pub(crate) fn record_connection_counts(&mut self) {
        let sessions = |counters: &Counters| counters.sessions.load(Ordering::Relaxed);
        self.record.connections = [
            self.generation.process.connections.load(Ordering::Relaxed),
            sessions(&self.front.front),
            self.back.as_ref().map_or(0, |back| sessions(&back.back)),
            self.server.as_ref().map_or(0, |server| sessions(&server.counters)),
        ];
    }

    /// Counts a request that the frontend's `tcp-request content` has accepted. Refused requests do not count, so a
    /// client over a rate limit is admitted again once its rate has dropped.
    pub(crate) fn count_request(&self) {
        self.count_front_request(matches!(self.request.version(), Version::Http2 | Version::Http3));
        self.count(Data::RequestCount, 1);
    }

    /// Counts a request, even an invalid one, in its frontend.
    pub(crate) fn count_front_request(&self, is_multiplexed: bool) {
        let front = &self.front.front;
        front.request_rate.count();
        count(&front.requests_total);
        if is_multiplexed {
            count(&front.multiplexed_requests[usize::from(self.is_http3())]);
        }
    }

    /// Counts the client's connection in its frontend, once its HTTP version is known.
    pub(crate) fn count_http_session(&self, is_multiplexed: bool) {
        let index = if is_multiplexed { 1 + usize::from(self.is_http3()) } else { 0 };
        count(&self.front.front.http_sessions[index]);
    }

    fn is_http3(&self) -> bool {
        self.client.tls.as_ref().and_then(|tls| tls.alpn.as_deref()) == Some(b"h3")
    }

    /// Counts the server's status in stick tables, regardless of how rules change it.
    pub(crate) fn count_server_status(&self) {
        for data in status_counters(self) {
            self.count(data, 1);
        }
    }

    /// Counts a response that has started, or a request that gets none. Proxies count the logged status, and the server
    /// the one that it sent: an error page must not hide its errors.
    pub(crate) fn count_response(&self) {
        let back = self.back.as_ref().map(|back| &back.back);
        let server = self.server.as_ref().map(|server| &server.counters);
        for counters in [Some(&self.front.front), back].into_iter().flatten() {
            counters.count_response(self.record.status);
        }
        if let Some(server) = server.filter(|_| self.record.server_status != 0) {
            server.count_response(self.record.server_status);
        }
        for counters in [back, server].into_iter().flatten() {
            count(&counters.requests_total);
        }
    }

    /// Counts the spliced bytes of the request and of the response.
    pub(crate) fn count_spliced(&self, bytes: [u64; 2]) {
        if bytes == [0; 2] {
            return;
        }
        let back = self.back.as_ref().map(|back| &back.back);
        for counters in [Some(&self.front.front), back].into_iter().flatten() {
            for (counter, bytes) in counters.spliced.iter().zip(bytes) {
                counter.fetch_add(bytes, Ordering::Relaxed);
            }
        }
    }

    /// Counts the received part of a body as uploaded, although no server gets it.
    pub(crate) fn count_unsent(&mut self, input: &Buffer, body: Framing) {
        let received = framing::payload(input.bytes(), body);
        self.record.bytes_uploaded += received.len() as u64;
    }

    /// Adds the request to the statistics and writes its log line. Call it after the server connection and slot are
    /// released.
    pub(crate) fn finish_and_log(&mut self, up: u64, down: u64) {
        self.record.bytes_uploaded += up;
        self.record.bytes_read += down;
        self.record_times();
        let record = &mut self.record;
        let back = self.back.as_ref().map(|back| &back.back);
        let server = self.server.as_ref().map(|server| &server.counters);
        let socket = self.handle.as_ref().and_then(|handle| handle.socket_counters());
        let all = [Some(&self.front.front), socket, back, server];
        let counted = std::mem::take(&mut self.counted_bytes);
        let uploaded = record.bytes_uploaded.saturating_sub(counted.0);
        let read = record.bytes_read.saturating_sub(counted.1);
        let (served, total) = match record.http {
            true => (record.response >= 0, record.active),
            false => (record.connect >= 0, record.total),
        };
        for counters in all.into_iter().flatten() {
            let [unsent, generated] = &counters.local_bytes;
            let bytes_in = if record.connect >= 0 { &counters.bytes_in } else { unsent };
            let bytes_out = if served { &counters.bytes_out } else { generated };
            bytes_in.fetch_add(uploaded, Ordering::Relaxed);
            bytes_out.fetch_add(read, Ordering::Relaxed);
        }
        // Alerts treat these as server times, and the maximum persists, so only served requests count.
        for counters in [back, server].into_iter().flatten().filter(|_| served) {
            counters.times.add([record.queue, record.connect, record.response, total]);
        }
        let failures = &server.or(back).unwrap_or(&self.front.front).failures;
        failures.session_ended(
            record.termination,
            crate::state::failures::nature(record, back.is_some()),
        );
        if crate::state::outage::has_failed(record) {
            // A backend without servers, such as one for unknown hosts, may exist in order to refuse.
            let with_servers = self.back.as_ref().filter(|back| back.config.expects_servers());
            let counters = with_servers.map_or(&self.front.front, |back| &back.back);
            counters
                .failures
                .request_failed(record, crate::state::failures::Totals::of(counters, false));
        }
        let spent = time_spent(record);
        if let Some(back) = back {
            back.latency.count(spent.queue, spent.queue + spent.connect + spent.server);
        }
        record.early |= record.http && self.front.config.options.log_early;
        self.record_connection_counts();
        self.count(proxy_select::stick::Data::BytesInCount, uploaded);
        self.count(proxy_select::stick::Data::BytesOutCount, read);
        self.generation.process.recent.observe(&self.record, spent);
        self.generation.process.tails.publish(|| self.plain_inputs(), spent);
        self.finish_tracing();
        self.log_close();
    }

    /// Keeps an invalid request of this frontend, or response of this backend, for `show errors`.
    pub(crate) fn capture_invalid(
        &self,
        proxy: &ProxyState,
        is_response: bool,
        error: Malformed,
        bytes: &[u8],
    ) {
        let other = if is_response { Some(&*self.front) } else { self.back.as_deref() };
        let parties = Parties { client: self.client.source, other, server: self.server.as_deref() };
        proxy.errors.capture(parties, is_response, error, bytes);
    }
}

/// The stick table counters that the response's status increments.
pub(crate) fn status_counters(txn: &Transaction) -> impl Iterator<Item = Data> + use<> {
    let (status, codes) = (txn.response.status(), &txn.generation.config.global.counted_codes);
    let counts = |which: usize, default: bool| {
        let last = codes[which].iter().rfind(|(range, _)| range.contains(&status));
        last.map_or(default, |(_, counts)| *counts)
    };
    let is_error = counts(0, matches!(status, 400..=499));
    let is_failure = counts(1, matches!(status, 500 | 502..=504 | 506..=599));
    let all = [is_error.then_some(Data::ErrorCount), is_failure.then_some(Data::FailureCount)];
    all.into_iter().flatten()
}
