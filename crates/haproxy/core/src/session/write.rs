//! Writes the proxy's own bytes to the client: heads, interim responses and short bodies.

use std::future::poll_fn;

use http::Head;
use http::h1::{self, Framing};
use proxy_io::buffer::Text;
use proxy_io::clock;
use proxy_io::timer::Elapsed;
use proxy_transport::transport::Transport;

use super::Session;

impl Session {
    /// Serializes an HTTP/1 head into `out`. `adjust`: apply `h1-case-adjust`.
    pub(crate) fn encode_head(&self, adjust: bool, head: &Head, out: &mut Vec<u8>) {
        let names = &self.txn.generation.config.global.header_case[..];
        h1::Writer { case: if adjust { names } else { &[] } }.write(head, out);
    }

    /// Writes the response head into `out` for HTTP/1, or directly to a multiplexed stream.
    pub(crate) fn write_response_head(&mut self, framing: Framing, out: &mut Vec<u8>) {
        let adjust = self.txn.front.config.options.adjust_case_client;
        match &mut self.client.transport {
            Transport::Multiplexed(stream) => stream.send_head(&self.txn.response, framing),
            _ => self.encode_head(adjust, &self.txn.response, out),
        }
    }

    /// Sends an interim (1xx) response.
    pub(crate) async fn send_interim_response(&mut self, head: &Head) {
        if let Transport::Multiplexed(stream) = &mut self.client.transport {
            return stream.send_interim(head);
        }
        let mut text = Text::default();
        self.encode_head(self.txn.front.config.options.adjust_case_client, head, &mut text);
        self.send_raw(&text).await;
    }

    /// Sends bytes ahead of the final response. If the client does not read them in time, its socket is shut down,
    /// which is noticed when the response is sent.
    pub(crate) async fn send_raw(&mut self, text: &[u8]) {
        let timeout = self.txn.client_timeout();
        let deadline = clock::now().saturating_add(timeout);
        let sent = self.timer.within(deadline, self.client.transport.send(text)).await;
        self.client.failed |= !matches!(sent, Ok(Ok(())));
        if sent.is_err()
            && let Some(socket) = self.client.transport.options()
        {
            let _ = socket.shutdown(std::net::Shutdown::Both);
        }
    }

    /// Writes and flushes all `bytes`. The client may be slow, but must not stall for `timeout client`. `false`: the
    /// write failed.
    pub(crate) async fn write_to_client(&mut self, mut bytes: &[u8]) -> bool {
        let timeout = self.txn.client_timeout();
        let Self { client, timer, .. } = self;
        let mut last_progress = clock::now();
        loop {
            let step = poll_fn(|context| match bytes {
                [] => client.transport.poll_flush(context).map_ok(|()| 0),
                _ => client.transport.poll_send(context, bytes, b""),
            });
            match timer.within(last_progress.saturating_add(timeout), step).await {
                Ok(Ok(_)) if bytes.is_empty() => return true,
                Ok(Ok(length)) => (bytes, last_progress) = (&bytes[length..], clock::now()),
                Ok(Err(_)) => return false,
                Err(Elapsed) => match client.last_taken() {
                    Some(taken) if taken > last_progress && timer.cancellation().is_none() => {
                        last_progress = taken;
                    }
                    _ => return false,
                },
            }
        }
    }
}
