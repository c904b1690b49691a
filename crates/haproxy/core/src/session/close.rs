//! Closes a client's connection so that the client can still read all that was sent.

use std::future::poll_fn;

use proxy_io::clock::{self, Millis};
use proxy_transport::transport::Transport;

use super::Session;
use super::http::request::RequestState;

/// How long unread request bytes are discarded, so that the client can read the response.
const LINGER: Millis = 1000;
/// The limit of lingering while a client keeps sending. For a WebSocket, the server's last bytes may still be in
/// flight, and a reset would destroy them. For an upload, many clients read only after they have sent it all.
const MAX_LINGER: Millis = 30_000;
/// How long a client may stall while it receives the last bytes of a closing connection.
const MAX_FLUSH_STALL: Millis = 30_000;

impl Session {
    /// Ends the connection after its last request.
    pub(crate) async fn close_after_last_request(
        &mut self,
        state: &RequestState,
        was_served: bool,
    ) {
        self.flush_client().await;
        self.lingering_close_with(state.has_unread, state.is_upload).await;
        if was_served && state.has_unread {
            self.linger_until_delivered().await;
        }
    }

    /// Closes the connection so that the client can read everything that was sent. With `has_unread`, further input is
    /// discarded for a moment, or a reset would overtake the response.
    pub(crate) fn lingering_close(&mut self, has_unread: bool) -> impl Future<Output = ()> {
        self.lingering_close_with(has_unread, false)
    }

    /// Like [`Self::lingering_close`]. `is_upload`: the unread bytes may be the request body.
    async fn lingering_close_with(&mut self, has_unread: bool, is_upload: bool) {
        if let Transport::Multiplexed(stream) = &mut self.client.transport {
            return stream.close();
        }
        let plain = matches!(self.client.transport, Transport::Plain(_));
        if plain && !has_unread {
            return;
        }
        // Response bytes that are still buffered get the same timeout as the rest of the response.
        let send_deadline = self.client.last_transfer().saturating_add(self.txn.client_timeout());
        let sent = poll_fn(|context| self.client.transport.poll_sent(context));
        let _ = self.timer.within(send_deadline, sent).await;
        // Do not wait long for a client that has stopped reading.
        let mut deadline = clock::now() + LINGER;
        let limit = match self.txn.record.status {
            101 => MAX_LINGER,
            // There is no response, or the client has timed out.
            0 | 408 => LINGER,
            // A denied client must not hold its `maxconn` slot longer with a slow body than it could with a slow head.
            _ if is_upload && self.txn.cancellation().is_none() => {
                clock::span(self.txn.front.config.timeouts.request).clamp(LINGER, MAX_LINGER)
            }
            _ => LINGER,
        };
        let hard_deadline = clock::now() + limit;
        let closed = self.timer.within(deadline, self.client.transport.close()).await;
        if !matches!(closed, Ok(Ok(()))) || !has_unread {
            return;
        }
        self.client.input.clear();
        while let Ok(Ok(1..)) =
            self.timer.within(deadline, self.client.input.fill(&mut self.client.transport)).await
        {
            self.client.input.clear();
            // A fast client must not monopolize the thread.
            tokio::task::yield_now().await;
            if clock::now() >= hard_deadline {
                return;
            }
            deadline = hard_deadline.min(clock::now() + LINGER);
        }
    }

    /// Follows [`Self::lingering_close`] for a client that was served and may still send. Keeps the socket open while
    /// the client keeps receiving what the kernel has queued for it.
    pub(crate) async fn linger_until_delivered(&mut self) {
        let fin = clock::span(self.txn.front.config.timeouts.client_fin);
        let limit = self.txn.client_timeout().min(fin).min(MAX_FLUSH_STALL);
        let Self { client, timer, .. } = self;
        while timer.cancellation().is_none() && client.backlog().is_some_and(|it| it.pause < limit)
        {
            client.input.clear();
            let read =
                timer.within(clock::now() + LINGER, client.input.fill(&mut client.transport));
            if matches!(read.await, Ok(Ok(0) | Err(_))) {
                return;
            }
        }
    }

    /// Flushes the bytes that TLS may still buffer after a server abort or timeout. Continues while the client makes
    /// progress.
    pub(crate) async fn flush_client(&mut self) {
        if !self.client.transport.is_tls() {
            return;
        }
        let limit = self.txn.client_timeout().min(MAX_FLUSH_STALL);
        let Self { client, timer, .. } = self;
        let mut deadline = client.last_transfer() + limit;
        loop {
            let flushed = poll_fn(|context| client.transport.poll_flush(context));
            if timer.within(deadline, flushed).await.is_ok() || timer.cancellation().is_some() {
                return;
            }
            deadline = client.last_taken().map_or(0, |taken_at| taken_at + limit);
            if deadline <= clock::now() {
                return;
            }
        }
    }

    /// Waits until the client has received all written bytes, which a reset would discard, or until it stalls.
    pub(crate) async fn drain_to_client(&mut self) {
        self.flush_client().await;
        let limit = self.txn.client_timeout().min(MAX_FLUSH_STALL);
        let Self { client, timer, .. } = self;
        let mut pause = 1;
        while timer.cancellation().is_none() && client.backlog().is_some_and(|it| it.pause < limit)
        {
            timer.until(clock::now() + pause).await;
            pause = (2 * pause).min(LINGER / 4);
        }
    }
}
