//! Closes a client's connection so that the client can still read all that was sent.

use std::future::poll_fn;

use proxy_io::clock::{self, Millis};
use proxy_transport::transport::Stream;

use super::Session;
use super::http::request::Rest;

/// How long unread request bytes are discarded, so that the client can read the response.
const LINGER: Millis = 1000;
/// The limit of lingering while a client keeps sending. For a WebSocket, the server's last bytes may still be in
/// flight, and a reset would destroy them. For an upload, many clients read only after they have sent it all.
const LONGEST_LINGER: Millis = 30_000;
/// How long a client may stall while it receives the last bytes of a closing connection.
const LAST_PAUSE: Millis = 30_000;

impl Session {
    /// Ends the connection after its last request.
    pub(crate) async fn after_last(&mut self, rest: &Rest, was_served: bool) {
        self.flush_client().await;
        self.part_after(rest.unread, rest.is_upload).await;
        if was_served && rest.unread {
            self.see_off().await;
        }
    }

    /// Closes the connection so that the client can read everything that was sent. With `has_unread`, further input is
    /// discarded for a moment, or a reset would overtake the response.
    pub(crate) fn part(&mut self, unread: bool) -> impl Future<Output = ()> {
        self.part_after(unread, false)
    }

    /// Like [`Self::lingering_close`]. `is_upload`: the unread bytes may be the request body.
    async fn part_after(&mut self, unread: bool, is_upload: bool) {
        if let Stream::Http2(stream) = &mut self.client.stream {
            return stream.close();
        }
        let plain = matches!(self.client.stream, Stream::Plain(_));
        if plain && !unread {
            return;
        }
        // Response bytes that are still buffered get the same timeout as the rest of the response.
        let patience = self.client.moved().saturating_add(self.txn.client_timeout());
        let sent = poll_fn(|context| self.client.stream.poll_sent(context));
        let _ = self.timer.within(patience, sent).await;
        // Do not wait long for a client that has stopped reading.
        let mut deadline = clock::now() + LINGER;
        let longest = match self.txn.record.status {
            101 => LONGEST_LINGER,
            // There is no response, or the client has timed out.
            0 | 408 => LINGER,
            // A denied client must not hold its `maxconn` slot longer with a slow body than it could with a slow head.
            _ if is_upload && self.txn.cut().is_none() => {
                clock::span(self.txn.front.config.timeouts.request).clamp(LINGER, LONGEST_LINGER)
            }
            _ => LINGER,
        };
        let latest = clock::now() + longest;
        let closed = self.timer.within(deadline, self.client.stream.close()).await;
        if !matches!(closed, Ok(Ok(()))) || !unread {
            return;
        }
        self.client.input.clear();
        while let Ok(Ok(1..)) =
            self.timer.within(deadline, self.client.input.fill(&mut self.client.stream)).await
        {
            self.client.input.clear();
            // A fast client must not monopolize the thread.
            tokio::task::yield_now().await;
            if clock::now() >= latest {
                return;
            }
            deadline = latest.min(clock::now() + LINGER);
        }
    }

    /// Follows [`Self::lingering_close`] for a client that was served and may still send. Keeps the socket open while
    /// the client keeps receiving what the kernel has queued for it.
    pub(crate) async fn see_off(&mut self) {
        let fin = clock::span(self.txn.front.config.timeouts.client_fin);
        let longest = self.txn.client_timeout().min(fin).min(LAST_PAUSE);
        let Self { client, timer, .. } = self;
        while timer.cut().is_none() && client.backlog().is_some_and(|it| it.pause < longest) {
            client.input.clear();
            let heard = timer.within(clock::now() + LINGER, client.input.fill(&mut client.stream));
            if matches!(heard.await, Ok(Ok(0) | Err(_))) {
                return;
            }
        }
    }

    /// Flushes the bytes that TLS may still buffer after a server abort or timeout. Continues while the client makes
    /// progress.
    pub(crate) async fn flush_client(&mut self) {
        if !matches!(self.client.stream, Stream::Tls(..)) {
            return;
        }
        let longest = self.txn.client_timeout().min(LAST_PAUSE);
        let Self { client, timer, .. } = self;
        let mut deadline = client.moved() + longest;
        loop {
            let flushed = poll_fn(|context| client.stream.poll_flush(context));
            if timer.within(deadline, flushed).await.is_ok() || timer.cut().is_some() {
                return;
            }
            deadline = client.last_taken().map_or(0, |took| took + longest);
            if deadline <= clock::now() {
                return;
            }
        }
    }

    /// Waits until the client has received all written bytes, which a reset would discard, or until it stalls.
    pub(crate) async fn drain_to_client(&mut self) {
        self.flush_client().await;
        let longest = self.txn.client_timeout().min(LAST_PAUSE);
        let Self { client, timer, .. } = self;
        let mut pause = 1;
        while timer.cut().is_none() && client.backlog().is_some_and(|it| it.pause < longest) {
            timer.until(clock::now() + pause).await;
            pause = (2 * pause).min(LINGER / 4);
        }
    }
}
