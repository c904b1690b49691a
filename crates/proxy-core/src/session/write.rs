//! Writes the proxy's own bytes to the client: heads, interim responses and short bodies.

use std::future::poll_fn;

use http::Head;
use http::h1::{self, Framing};
use proxy_io::buffer::Text;
use proxy_io::clock;
use proxy_io::timer::Elapsed;
use proxy_transport::transport::Stream;

use super::Session;

impl Session {
    /// Serializes an HTTP/1 head into `out`. `adjust`: apply `h1-case-adjust`.
    pub(crate) fn write(&self, adjust: bool, head: &Head, out: &mut Vec<u8>) {
        let names = &self.txn.world.config.global.header_case[..];
        h1::Writer { case: if adjust { names } else { &[] } }.write(head, out);
    }

    /// Writes the response head into `out` for HTTP/1, or directly to a multiplexed stream.
    pub(crate) fn begin_answer(&mut self, framing: Framing, out: &mut Vec<u8>) {
        let adjust = self.txn.front.config.options.adjust_case_client;
        match &mut self.client.stream {
            Stream::Http2(stream) => stream.begin(&self.txn.response, framing),
            _ => self.write(adjust, &self.txn.response, out),
        }
    }

    /// Sends an interim (1xx) response.
    pub(crate) async fn tell(&mut self, head: &Head) {
        if let Stream::Http2(stream) = &mut self.client.stream {
            return stream.tell(head);
        }
        let mut text = Text::default();
        self.write(self.txn.front.config.options.adjust_case_client, head, &mut text);
        self.send(&text).await;
    }

    /// Sends bytes ahead of the final response. If the client does not read them in time, its socket is shut down,
    /// which is noticed when the response is sent.
    pub(crate) async fn send(&mut self, text: &[u8]) {
        let limits = self.txn.client_timeout();
        let deadline = clock::now().saturating_add(limits);
        let sent = self.timer.within(deadline, self.client.stream.send(text)).await;
        self.client.failed |= !matches!(sent, Ok(Ok(())));
        if sent.is_err()
            && let Some(socket) = self.client.stream.options()
        {
            let _ = socket.shutdown(std::net::Shutdown::Both);
        }
    }

    /// Writes and flushes all `bytes`. The client may be slow, but must not stall for `timeout client`. `false`: the
    /// write failed.
    pub(crate) async fn give(&mut self, mut bytes: &[u8]) -> bool {
        let silence = self.txn.client_timeout();
        let Self { client, timer, .. } = self;
        let mut moved = clock::now();
        loop {
            let step = poll_fn(|context| match bytes {
                [] => client.stream.poll_flush(context).map_ok(|()| 0),
                _ => client.stream.poll_send(context, bytes, b""),
            });
            match timer.within(moved.saturating_add(silence), step).await {
                Ok(Ok(_)) if bytes.is_empty() => return true,
                Ok(Ok(length)) => (bytes, moved) = (&bytes[length..], clock::now()),
                Ok(Err(_)) => return false,
                Err(Elapsed) => match client.last_taken() {
                    Some(taken) if taken > moved && timer.cut().is_none() => moved = taken,
                    _ => return false,
                },
            }
        }
    }
}
