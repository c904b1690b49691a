//! Closes a client's connection so that the client can still read all that was sent.

use std::future::poll_fn;

use proxy_io::clock::{self, Millis};
use proxy_transport::transport::Stream;

use super::Session;
use super::http::request::Rest;

/// How long an unread rest of a request is thrown away, so that the client can read our answer.
const LINGER: Millis = 1000;
/// The same at most for the client of a WebSocket that goes on talking: the end of what its server said may still be
/// on its way, and a reset would destroy it. And for an upload that goes on: many clients read only after it.
const LONGEST_LINGER: Millis = 30_000;
/// How long a client may pause at most while it takes the rest of a connection that has ended.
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

    /// Closes the connection so that the client can read all that we said. What it still sends is
    /// thrown away for a moment, or a reset would overtake our words.
    pub(crate) fn part(&mut self, unread: bool) -> impl Future<Output = ()> {
        self.part_after(unread, false)
    }

    /// As [`Self::part`]. `is_upload`: what is unread may be the body of the request.
    async fn part_after(&mut self, unread: bool, is_upload: bool) {
        if let Stream::Http2(stream) = &mut self.client.stream {
            return stream.close();
        }
        let plain = matches!(self.client.stream, Stream::Plain(_));
        if plain && !unread {
            return;
        }
        // The end of an answer that found no room has as much time as the rest of it had.
        let patience = self.client.moved().saturating_add(self.txn.client_timeout());
        let sent = poll_fn(|context| self.client.stream.poll_sent(context));
        let _ = self.timer.within(patience, sent).await;
        // A client that reads nothing more is not waited for.
        let mut deadline = clock::now() + LINGER;
        let longest = match self.txn.record.status {
            101 => LONGEST_LINGER,
            // There is no answer, or the client has used up its time.
            0 | 408 => LINGER,
            // A denied client keeps its place of `maxconn` no longer with a slow body than with a slow head.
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
            // A fast client must not keep the thread.
            tokio::task::yield_now().await;
            if clock::now() >= latest {
                return;
            }
            deadline = latest.min(clock::now() + LINGER);
        }
    }

    /// After [`Self::part`], for a client that was served and may go on talking: the socket stays open as long as the
    /// client takes what the system still has for it.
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

    /// When a server has broken off or timed out, TLS may still hold the last of what it said. That goes on as long as
    /// the client takes something.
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

    /// Waits until the client has received what was written, which a reset would discard, or stops taking it.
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
