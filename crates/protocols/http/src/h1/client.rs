//! A client for one request per connection: webhooks, requests to other nodes, and the command line. The caller writes
//! the bytes of [`request`] to any stream, and passes what it reads to a [`Response`].

use super::{Body, Framing, Limits, Malformed, parse_response, tolerant, write_head};
use crate::{Head, Version};

/// Encodes a request with `Connection: close`. `headers` must include `Host`.
pub fn request(method: &str, path: &str, headers: &[(&str, &str)], json: Option<&[u8]>) -> Vec<u8> {
    let mut head = Head::request(method.as_bytes(), path.as_bytes(), Version::Http11);
    headers.iter().for_each(|(name, value)| head.add(name.as_bytes(), value.as_bytes()));
    head.add(b"connection", b"close");
    if let Some(json) = json {
        head.add(b"content-type", b"application/json");
        head.add(b"content-length", json.len().to_string().as_bytes());
    }
    let mut bytes = Vec::new();
    write_head(&head, &mut bytes);
    bytes.extend_from_slice(json.unwrap_or_default());
    bytes
}

/// A response that is being received. Informational responses (1xx) are skipped.
#[derive(Debug, Default)]
pub struct Response {
    pub head: Head,
    /// The bytes of the head, as far as they have arrived.
    pub raw_head: Vec<u8>,
    /// The decoded body so far. The caller limits its size, or drains it.
    pub body: Vec<u8>,
    /// `None` until the head is complete.
    pub decoder: Option<Body>,
    is_head_only: bool,
}

impl Response {
    /// Parses the head with [`tolerant`], and ignores the body. The caller must limit the size of `raw_head`.
    pub fn head_only() -> Self {
        Self { is_head_only: true, ..Self::default() }
    }

    pub fn is_complete(&self) -> bool {
        self.decoder.as_ref().is_some_and(Body::is_done)
    }

    /// Parses the next bytes from the server.
    pub fn receive(&mut self, mut bytes: &[u8]) -> Result<(), Malformed> {
        let Some(decoder) = &mut self.decoder else { return self.receive_head(bytes) };
        while !bytes.is_empty() && !decoder.is_done() {
            let piece = decoder.advance(bytes)?;
            self.body.extend_from_slice(&bytes[piece.data]);
            bytes = &bytes[piece.consumed..];
        }
        Ok(())
    }

    fn receive_head(&mut self, bytes: &[u8]) -> Result<(), Malformed> {
        self.raw_head.extend_from_slice(bytes);
        loop {
            let (input, head) = (&self.raw_head, &mut self.head);
            let parsed = match self.is_head_only {
                true => tolerant::parse_response(input, head).map(|length| (length, Framing::None)),
                false => parse_response(input, head, b"GET", &Limits::default(), false)?
                    .map(|parsed| (parsed.length, parsed.framing)),
            };
            let Some((length, framing)) = parsed else { return Ok(()) };
            if head.status() / 100 != 1 {
                self.decoder = Some(Body::new(framing));
                let rest = self.raw_head.split_off(length);
                return self.receive(&rest);
            }
            self.raw_head.drain(..length);
        }
    }
}
