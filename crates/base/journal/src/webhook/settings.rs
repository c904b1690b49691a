//! Webhooks: HTTP endpoints that receive events.

use std::fmt;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// `webhook` and its settings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Webhooks {
    /// `webhook`: each line adds one.
    pub urls: Vec<Url>,
    /// `webhook_secret`: the file with the secret that signs each request.
    pub secret: Option<PathBuf>,
    /// `webhook_ca`: the CA file; `None`: the system's CAs.
    pub ca: Option<PathBuf>,
}

/// A webhook URL. `Display` omits the path, which may contain a token.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Url {
    /// The scheme is `https`.
    pub is_secure: bool,
    /// A name or an address.
    pub host: String,
    /// Defaults to 443 or 80.
    pub port: u16,
    /// Starts with `/`, and includes the query.
    pub path: String,
}

impl Url {
    /// Parses `http://HOST[:PORT][/PATH]` or `https://…`.
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        let (is_secure, rest) = match text.split_once("://") {
            Some(("https", rest)) => (true, rest),
            Some(("http", rest)) => (false, rest),
            _ => return Err("it does not start with https:// or http://"),
        };
        if !text.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err("a character in it must be written as %XX");
        }
        let path = rest.find(['/', '?']).unwrap_or(rest.len());
        let (authority, path) = rest.split_at(path);
        if authority.contains('@') {
            return Err("it must not contain a password; use `webhook_secret`");
        }
        let (host, port) = match authority.strip_prefix('[') {
            Some(rest) => rest.split_once(']').ok_or("a ] is missing")?,
            None => authority.split_at(authority.find(':').unwrap_or(authority.len())),
        };
        if host.is_empty() {
            return Err("it has no host");
        }
        let port = match port.strip_prefix(':') {
            None if port.is_empty() => {
                if is_secure {
                    443
                } else {
                    80
                }
            }
            Some(digits) => match digits.parse() {
                Ok(port) if port > 0 => port,
                _ => return Err("its port is not a number from 1 to 65535"),
            },
            None => return Err("it has unexpected characters between the host and the path"),
        };
        let slash = if path.starts_with('/') { "" } else { "/" };
        Ok(Self { is_secure, host: host.to_owned(), port, path: format!("{slash}{path}") })
    }

    /// The host, and the port unless it is the default, as in the `Host` header.
    pub fn authority(&self) -> String {
        let host =
            if self.host.contains(':') { format!("[{}]", self.host) } else { self.host.clone() };
        match (self.is_secure, self.port) {
            (true, 443) | (false, 80) => host,
            (_, port) => format!("{host}:{port}"),
        }
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = if self.is_secure { "https" } else { "http" };
        write!(f, "{scheme}://{}", self.authority())
    }
}

impl fmt::Debug for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}/…")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_parsed_with_defaults() {
        for (text, is_secure, host, port, path, shown) in [
            ("https://a.example", true, "a.example", 443, "/", "https://a.example"),
            (
                "http://a.example:8080/x?y=1",
                false,
                "a.example",
                8080,
                "/x?y=1",
                "http://a.example:8080",
            ),
            ("https://[2001:db8::1]?q", true, "2001:db8::1", 443, "/?q", "https://[2001:db8::1]"),
            ("http://127.0.0.1:80/", false, "127.0.0.1", 80, "/", "http://127.0.0.1"),
        ] {
            let url = Url::parse(text).unwrap();
            let parts = (url.is_secure, url.host.as_str(), url.port, url.path.as_str());
            assert_eq!(parts, (is_secure, host, port, path), "{text}");
            assert_eq!(url.to_string(), shown);
        }
    }

    #[test]
    fn invalid_urls_are_rejected() {
        for text in [
            "a.example/x",
            "ftp://a.example",
            "https://",
            "https:///x",
            "https://a.example:0",
            "https://a.example:99999/",
            "https://[::1/x",
            "https://[::1]x/",
            "https://user:secret@a.example/",
            "https://a.example/ä",
            "https://a.example/x\r\nHost: b",
        ] {
            assert!(Url::parse(text).is_err(), "{text:?}");
        }
    }
}
