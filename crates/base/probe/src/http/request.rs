//! The bytes of a request, as Keepalived sends them.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

/// The version of HTTP and the `Connection` header.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Version {
    #[default]
    V10,
    /// 1.0 with `Connection: close`.
    V10Close,
    /// 1.1, with `Connection: close` as in Keepalived: each probe has its own connection.
    V11,
}

/// The request for a path. Without a virtual host the `Host` header is the server's address.
///
/// The path is sent as it is configured, byte for byte.
pub fn request(version: Version, path: &str, host: Option<&str>, to: SocketAddr) -> Vec<u8> {
    let (version, close) = match version {
        Version::V10 => ("1.0", ""),
        Version::V10Close => ("1.0", "Connection: close\r\n"),
        Version::V11 => ("1.1", "Connection: close\r\n"),
    };
    // Without the scope id of a link-local address, which means nothing to the server.
    let to = SocketAddr::new(to.ip(), to.port());
    let host = host.map_or_else(|| to.to_string(), str::to_owned);
    format!(
        "GET {path} HTTP/{version}\r\nUser-Agent: KeepAliveClient\r\n{close}Host: {host}\r\n\r\n"
    )
    .into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(version: Version, host: Option<&str>, to: &str) -> String {
        let to = to.parse().expect("socket address");
        String::from_utf8(request(version, "/h", host, to)).expect("valid UTF-8")
    }

    // Captured from Keepalived 2.2.7.
    #[test]
    fn request_is_identical_to_keepalived() {
        assert_eq!(
            text(Version::V10, None, "198.51.100.1:80"),
            "GET /h HTTP/1.0\r\nUser-Agent: KeepAliveClient\r\nHost: 198.51.100.1:80\r\n\r\n"
        );
        assert_eq!(
            text(Version::V10, None, "[2001:db8::1]:8050"),
            "GET /h HTTP/1.0\r\nUser-Agent: KeepAliveClient\r\nHost: [2001:db8::1]:8050\r\n\r\n"
        );
        assert_eq!(
            text(Version::V10Close, Some("rs.example"), "198.51.100.1:80"),
            "GET /h HTTP/1.0\r\nUser-Agent: KeepAliveClient\r\nConnection: close\r\n\
             Host: rs.example\r\n\r\n"
        );
        assert_eq!(
            text(Version::V11, None, "198.51.100.1:8003"),
            "GET /h HTTP/1.1\r\nUser-Agent: KeepAliveClient\r\nConnection: close\r\n\
             Host: 198.51.100.1:8003\r\n\r\n"
        );
    }
}
