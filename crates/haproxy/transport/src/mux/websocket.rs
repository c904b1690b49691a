//! The WebSocket handshake across HTTP versions. HTTP/1 uses a key and an accept value (RFC 6455, section 4), and
//! HTTP/2 neither (RFC 8441). A proxy between them generates the key, and checks or computes the accept value. Both
//! headers are still forwarded in HTTP/2: Envoy generates neither, and only passes them between its client and its
//! server.

use http::{Head, Version};

/// 16 bytes in base64.
pub type Key = [u8; 24];

fn is_websocket(request: &Head) -> bool {
    http::h2::protocol(request).is_some_and(|name| name.eq_ignore_ascii_case(b"websocket"))
}

/// Removes the placeholder for a missing key, which rules and servers must not see.
pub fn remove_placeholder(request: &mut Head) {
    if request.get(b"sec-websocket-key") == Some(http::h2::PLACEHOLDER_KEY) {
        request.remove(b"sec-websocket-key");
    }
}

/// Adds the key that an HTTP/1 server needs to a WebSocket request from an HTTP/2 client. An HTTP/2 server gets no key
/// from us: nghttpx would forward it beside its own, and servers refuse two.
pub fn add_key(request: &mut Head) {
    if request.version() >= Version::Http2
        && is_websocket(request)
        && !request.has(b"sec-websocket-key")
    {
        request.add(b"sec-websocket-key", &key());
    }
}

/// The key of a WebSocket request.
pub fn key_of(request: &Head) -> Option<Key> {
    request.get(b"sec-websocket-key").filter(|_| is_websocket(request))?.try_into().ok()
}

/// Adds `Sec-WebSocket-Accept` if the server uses HTTP/2, or rules have removed the header.
pub fn add_accept(response: &mut Head, key: &Key) {
    if response.status() == 101 && !response.has(b"sec-websocket-accept") {
        response.add(b"sec-websocket-accept", &accept_value(key));
    }
}

/// A new key.
pub fn key() -> Vec<u8> {
    sample::encode_base64(&fastrand::u128(..).to_be_bytes())
}

/// The `Sec-WebSocket-Accept` value for a key.
pub fn accept_value(key: &[u8]) -> Vec<u8> {
    let salted = [key, b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11"].concat();
    sample::encode_base64(&sample::sha1(&salted))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_accept_value_matches_the_rfc() {
        assert_eq!(accept_value(b"dGhlIHNhbXBsZSBub25jZQ=="), b"s3pPLMBiTxaQ9kYGzzhZRbK+xOo=");
    }
}
