//! WebSocket begins in HTTP/1 with a key and an answer to it (RFC 6455, section 4), in HTTP/2 without
//! both (RFC 8441): whoever stands between them makes the key, and judges or gives the answer. Both still
//! go on in HTTP/2: Envoy makes neither, and only passes them between its client and its server.

use http::{Head, Version};

/// 16 bytes in base64.
pub type Key = [u8; 24];

fn is_asked(request: &Head) -> bool {
    http::h2::protocol(request).is_some_and(|name| name.eq_ignore_ascii_case(b"websocket"))
}

/// Rules and servers do not see what only stands in the place of a key.
pub fn remove_placeholder(request: &mut Head) {
    if request.get(b"sec-websocket-key") == Some(http::h2::NO_KEY) {
        request.remove(b"sec-websocket-key");
    }
}

/// Gives a request of HTTP/2 for a WebSocket the key that a server of HTTP/1 wants. One of HTTP/2 gets none of ours:
/// nghttpx would pass it on beside its own, and servers refuse two.
pub fn add_key(request: &mut Head) {
    if request.version() >= Version::Http2
        && is_asked(request)
        && !request.has(b"sec-websocket-key")
    {
        request.add(b"sec-websocket-key", &key());
    }
}

/// The key of a request for a WebSocket.
pub fn key_of(request: &Head) -> Option<Key> {
    request.get(b"sec-websocket-key").filter(|_| is_asked(request))?.try_into().ok()
}

/// Answers the client's key where the server speaks HTTP/2, or rules have removed its answer.
pub fn add_answer(response: &mut Head, key: &Key) {
    if response.status() == 101 && !response.has(b"sec-websocket-accept") {
        response.add(b"sec-websocket-accept", &answer(key));
    }
}

/// A new key.
pub fn key() -> Vec<u8> {
    sample::in_base64(&fastrand::u128(..).to_be_bytes())
}

/// The answer to a key.
pub fn answer(key: &[u8]) -> Vec<u8> {
    let salted = [key, b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11"].concat();
    sample::in_base64(&sample::sha1(&salted))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_answer_is_that_of_the_rfc() {
        assert_eq!(answer(b"dGhlIHNhbXBsZSBub25jZQ=="), b"s3pPLMBiTxaQ9kYGzzhZRbK+xOo=");
    }
}
