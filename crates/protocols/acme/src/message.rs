//! HTTP requests to a CA, and its responses.

use std::time::Duration;

use serde_json::Value;

/// A request to a CA.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    /// The absolute URL.
    pub url: String,
    /// `HEAD`, `GET` or `POST`.
    pub method: &'static str,
    /// Only `POST` has a body, of the type `application/jose+json`.
    pub body: Vec<u8>,
}

impl Request {
    /// An unauthenticated `GET`.
    pub fn get(url: &str) -> Self {
        Self { url: url.to_owned(), method: "GET", body: Vec::new() }
    }
}

/// A CA's response.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Response {
    pub status: u16,
    /// The `Replay-Nonce` header.
    pub nonce: Option<String>,
    /// The `Location` header.
    pub location: Option<String>,
    /// The `Retry-After` header.
    pub retry_after: Option<Duration>,
    pub body: Vec<u8>,
}

impl Response {
    pub(crate) fn is_success(&self) -> bool {
        matches!(self.status, 200..=299)
    }

    /// The body as JSON, or `null` if it is something else.
    pub(crate) fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_default()
    }
}

/// Parses an RFC 3339 timestamp.
pub(crate) fn timestamp(value: &Value) -> Option<i64> {
    value.as_str()?.parse().ok().map(jiff::Timestamp::as_second)
}
