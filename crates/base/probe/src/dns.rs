//! Sends one query to a name server.
//!
//! As in Keepalived, any response without an error succeeds. In addition, truncated responses are
//! requested again over TCP, and expected records can be configured.

mod message;

use std::fmt;
use std::time::Duration;

pub use hickory_proto::rr::RecordType;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::Instant;

pub use message::{Head, Query, Unrelated, decode, head, records};

use crate::connect::{connect_tcp, connect_udp};
use crate::deadline::{self, Deadline};
use crate::outcome::{Cause, Failure, Success};
use crate::target::Target;

/// A query and its expected response.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Dns {
    #[serde(with = "record_number")]
    pub record: RecordType,
    pub name: String,
    /// Data of records that the answer must contain.
    pub expected: Vec<String>,
    pub target: Target,
}

/// A record type is serialised as its number.
mod record_number {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use super::RecordType;

    pub(super) fn serialize<S: Serializer>(record: &RecordType, to: S) -> Result<S::Ok, S::Error> {
        u16::from(*record).serialize(to)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<RecordType, D::Error> {
        u16::deserialize(from).map(RecordType::from)
    }
}

/// How a response differs from the expected one.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DnsFailure {
    /// The name is not valid in DNS.
    #[error("{0} is not a valid DNS name")]
    Name(Box<str>),
    /// The server returned an error code.
    #[error("DNS {}, expected NOERROR", message::code_name(*.0))]
    Code(u8),
    /// Expected records are missing.
    #[error("the DNS response lacks {}; {}", .missing.join(", "), RecordList(.received))]
    Missing {
        /// The missing records, as configured.
        missing: Box<[String]>,
        received: Box<[String]>,
    },
    /// Only datagrams that do not answer the query arrived before the timeout.
    #[error("no valid response within {}; ignored {count}, the last one {last}",
        crate::outcome::Seconds(*.within))]
    OnlyUnrelated {
        count: u32,
        /// Why the last one was ignored.
        last: Unrelated,
        /// The configured timeout.
        within: Duration,
    },
    /// The TCP response does not answer the query.
    #[error("a DNS response over TCP {0}")]
    Unrelated(Unrelated),
    /// The TCP connection was closed before the response was complete.
    #[error("connection closed before the DNS response over TCP")]
    Closed,
    /// The records cannot be decoded.
    #[error("cannot parse the records of the DNS response")]
    Unreadable,
}

impl From<DnsFailure> for Cause {
    fn from(failure: DnsFailure) -> Self {
        Self::bad_response(&failure)
    }
}

/// `it has 198.51.100.7`
struct RecordList<'a>(&'a [String]);

impl fmt::Display for RecordList<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            [] => f.write_str("it is empty"),
            received => write!(f, "it has {}", received.join(", ")),
        }
    }
}

/// Queries the name server.
pub async fn run(check: &Dns) -> Result<Success, Failure> {
    let started = Instant::now();
    let fail = |cause: Cause| Failure::new(cause, check.target.to, started.elapsed());
    let query = Query::new(fastrand::u16(..), check.record, &check.name)
        .ok_or_else(|| fail(DnsFailure::Name(check.name.as_str().into()).into()))?;
    let (mut response, mut suffix) = (query_over_udp(check, &query).await?, "");
    if response.0.truncated {
        match query_over_tcp(check, &query).await {
            Ok(whole) => (response, suffix) = (whole, " over TCP"),
            Err(failure) if !check.expected.is_empty() => return Err(failure),
            // Many name servers are reached by UDP only.
            Err(_) => suffix = ", truncated",
        }
    }
    let (head, bytes) = response;
    if head.code != 0 {
        return Err(fail(DnsFailure::Code(head.code).into()));
    }
    if !check.expected.is_empty() {
        let received = records(&bytes).ok_or_else(|| fail(DnsFailure::Unreadable.into()))?;
        let missing = message::missing(&check.expected, &received);
        if !missing.is_empty() {
            let (missing, received) = (missing.into(), received.into());
            return Err(fail(DnsFailure::Missing { missing, received }.into()));
        }
    }
    let text = format!("DNS NOERROR, answers: {}{suffix}", head.answers);
    Ok(Success::new(text, started.elapsed()))
}

/// Sends one query. Unrelated datagrams (late or spoofed responses) are ignored.
async fn query_over_udp(check: &Dns, query: &Query) -> Result<(Head, Vec<u8>), Failure> {
    let started = Instant::now();
    let target = &check.target;
    let fail = |cause: Cause| Failure::new(cause, target.to, started.elapsed());
    let socket = connect_udp(target)?;
    socket.send(query.bytes()).await.map_err(|error| fail(Cause::of_datagram(&error)))?;
    // The timeout starts after sending, as in `udp::run`.
    let (within, mut deadline) = (target.timeout, Deadline::new(target.timeout));
    // Without EDNS a response has at most 512 bytes (RFC 1035 §4.2.1); servers may send more.
    let mut buffer = vec![0; 4096];
    let mut unrelated: Option<(u32, Unrelated)> = None;
    loop {
        let count = match deadline.wait(socket.recv(&mut buffer)).await {
            Some(Ok(count)) => count,
            Some(Err(error)) => return Err(fail(Cause::of(&error))),
            None => {
                return Err(fail(match unrelated {
                    None => Cause::Timeout { within },
                    Some((count, last)) => DnsFailure::OnlyUnrelated { count, last, within }.into(),
                }));
            }
        };
        let bytes = buffer.get(..count).unwrap_or_default();
        match head(bytes, query) {
            Ok(head) => return Ok((head, bytes.to_vec())),
            Err(reason) => {
                let before = unrelated.map_or(0, |(count, _)| count);
                unrelated = Some((before.saturating_add(1), reason));
            }
        }
    }
}

/// Queries over TCP (RFC 7766 §8: each message has a length prefix).
async fn query_over_tcp(check: &Dns, query: &Query) -> Result<(Head, Vec<u8>), Failure> {
    let started = Instant::now();
    let target = &check.target;
    let within = target.timeout;
    let fail = |cause: Cause| Failure::new(cause, target.to, started.elapsed());
    let mut stream = connect_tcp(target).await?;
    let exchange = async {
        stream.write_all(&query.with_length()).await?;
        let length = usize::from(stream.read_u16().await?);
        let mut bytes = vec![0; length];
        stream.read_exact(&mut bytes).await?;
        std::io::Result::Ok(bytes)
    };
    let bytes = match deadline::within(within, exchange).await {
        None => return Err(fail(Cause::Timeout { within })),
        Some(Err(error)) if error.kind() == std::io::ErrorKind::UnexpectedEof => {
            return Err(fail(DnsFailure::Closed.into()));
        }
        Some(Err(error)) => return Err(fail(Cause::of(&error))),
        Some(Ok(bytes)) => bytes,
    };
    match head(&bytes, query) {
        Ok(head) => Ok((head, bytes)),
        Err(reason) => Err(fail(DnsFailure::Unrelated(reason).into())),
    }
}

#[cfg(test)]
mod tests;
