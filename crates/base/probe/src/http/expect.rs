//! Checks a response against the expected status, digest and regex.

use std::fmt;
use std::time::Duration;

use md5::{Digest, Md5};
use serde::{Deserialize, Serialize};

use super::response::{End, Malformed, Piece};
use crate::outcome::{Cause, Seconds};
use crate::regex::{MAX_SEARCHED, Pattern, SearchFailure};

/// A page and its expected response.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Page {
    /// The path, sent unchanged.
    pub path: String,
    /// The host; `None`: the server's address.
    pub host: Option<String>,
    /// MD5 of the body.
    pub digest: Option<[u8; 16]>,
    /// Accepted status codes; empty: 200..=299.
    pub status: Vec<(u16, u16)>,
    /// A regular expression to search for.
    pub regex: Option<Box<Pattern>>,
    /// The expression must not match.
    pub negate: bool,
    /// Require a close_notify at the end of TLS.
    pub orderly: bool,
}

/// The summary of an accepted response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Summary {
    pub status: u16,
    /// Bytes of the body.
    pub bytes: u64,
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "HTTP {}, {} bytes", self.status, Thousands(self.bytes))
    }
}

/// How a response differs from the expected one.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HttpFailure {
    #[error("HTTP {received}, expected {}", Ranges(.expected))]
    Status { received: u16, expected: Box<[(u16, u16)]> },
    #[error("digest {}, expected {}", Hex(.received), Hex(.expected))]
    Digest {
        /// MD5 of the body.
        received: [u8; 16],
        expected: [u8; 16],
    },
    /// The expression does not match.
    #[error("no match for the regex in {}", SearchedBytes(*.bytes))]
    NoMatch {
        /// Bytes of the body.
        bytes: u64,
    },
    /// The expression matches and must not.
    #[error("unexpected match for the regex in {}", SearchedBytes(*.bytes))]
    Match {
        /// Bytes of the body.
        bytes: u64,
    },
    /// The search did not run.
    #[error("cannot evaluate the regex: {reason}")]
    Search { reason: SearchFailure },
    /// The body is incomplete.
    #[error("connection closed after {}", PartialBody(*.received, *.announced))]
    Truncated {
        /// Received bytes of the body.
        received: u64,
        /// Announced bytes; `None`: the last chunk is missing.
        announced: Option<u64>,
    },
    /// The response is not valid HTTP.
    #[error(transparent)]
    Malformed(#[from] Malformed),
    /// The server stopped sending before the response was complete.
    #[error("no more data within {} after {} bytes", Seconds(*.within), Thousands(*.bytes))]
    Stalled {
        /// The configured timeout.
        within: Duration,
        /// Bytes received until then.
        bytes: u64,
    },
    #[error("there is no url {0}")]
    NoUrl(usize),
    /// The whole response takes too long.
    #[error("not complete within {}, {} bytes so far", Seconds(*.within), Thousands(*.bytes))]
    TooSlow {
        /// The limit for a whole response.
        within: Duration,
        /// Bytes received until then.
        bytes: u64,
    },
}

impl From<HttpFailure> for Cause {
    fn from(failure: HttpFailure) -> Self {
        use SearchFailure::{Busy, Unusable};
        match &failure {
            HttpFailure::NoUrl(_) | HttpFailure::Search { reason: Unusable(_), .. } => {
                Self::local(&failure, true)
            }
            HttpFailure::Search { reason: Busy, .. } => Self::local(&failure, false),
            _ => Self::bad_response(&failure),
        }
    }
}

/// Collects what is needed to check a response. Its memory is bounded: a digest of the body, and the
/// searched part of the text if there is an expression.
#[derive(Debug)]
pub struct Validator<'a> {
    page: &'a Page,
    digest: Option<Md5>,
    /// MD5 of a chunked body with its chunk headers, which Keepalived compares.
    framed: Option<Md5>,
    text: Option<Vec<u8>>,
    head: usize,
    /// Whether the last piece was the headers.
    ends_with_head: bool,
    bytes: u64,
}

/// Text to search for the expression.
#[derive(Debug, PartialEq, Eq)]
pub struct Search {
    /// Headers and body.
    pub response: Vec<u8>,
    /// Bytes of headers.
    pub head: usize,
}

impl<'a> Validator<'a> {
    pub fn new(page: &'a Page) -> Self {
        Self {
            page,
            digest: page.digest.map(|_| Md5::new()),
            framed: None,
            text: page.regex.as_ref().map(|_| Vec::new()),
            head: 0,
            ends_with_head: false,
            bytes: 0,
        }
    }

    /// Processes a piece of the response.
    pub fn feed(&mut self, piece: &Piece<'_>) {
        self.ends_with_head = matches!(piece, Piece::Head(_));
        match piece {
            Piece::Head(head) => {
                self.head = head.len();
                self.store_for_search(head);
            }
            Piece::Body(part) => {
                self.bytes = self.bytes.saturating_add(u64::try_from(part.len()).unwrap_or(0));
                for digest in [&mut self.digest, &mut self.framed].into_iter().flatten() {
                    digest.update(part);
                }
                self.store_for_search(part);
            }
            // The first chunk header comes before its data.
            Piece::Framing(part) if self.digest.is_some() => {
                self.framed.get_or_insert_default().update(part);
            }
            Piece::Framing(_) => {}
        }
    }

    /// Marks the end of a TLS record. Keepalived reads one at a time, and does not search headers that end a record.
    pub(super) fn end_of_record(&mut self) {
        if self.ends_with_head
            && let Some(text) = &mut self.text
        {
            text.clear();
            self.head = 0;
        }
    }

    fn store_for_search(&mut self, part: &[u8]) {
        let room = self.head.saturating_add(MAX_SEARCHED);
        if let Some(text) = &mut self.text {
            let room = room.saturating_sub(text.len());
            text.extend_from_slice(part.get(..room).unwrap_or(part));
        }
    }

    /// Checks the status as soon as it is known.
    pub fn check_status(&self, received: u16) -> Result<(), HttpFailure> {
        let expected: &[(u16, u16)] = match &*self.page.status {
            [] => &[(200, 299)],
            ranges => ranges,
        };
        if expected.iter().any(|(first, last)| (*first..=*last).contains(&received)) {
            return Ok(());
        }
        Err(HttpFailure::Status { received, expected: expected.into() })
    }

    /// Checks the body except for the expression, and returns the text to search.
    ///
    /// A truncated body fails only if there is a digest; otherwise it is accepted, as in
    /// Keepalived.
    pub fn check_body(&mut self, end: End) -> Result<Option<Search>, HttpFailure> {
        if let (Some(expected), Some(received)) = (self.page.digest, self.digest.take()) {
            let received: [u8; 16] = received.finalize().into();
            let framed = self.framed.take().map(|framed| <[u8; 16]>::from(framed.finalize()));
            if received != expected && framed != Some(expected) {
                return Err(match end {
                    End::Complete => HttpFailure::Digest { received, expected },
                    End::Truncated { received, announced } => {
                        HttpFailure::Truncated { received, announced }
                    }
                });
            }
        }
        Ok(self.text.take().map(|text| Search { head: self.head.min(text.len()), response: text }))
    }

    /// Checks the result of the search.
    ///
    /// # Errors
    /// The expression matched and must not, or the reverse, or the search did not run.
    pub fn check_match(
        &self,
        found: Result<Option<usize>, SearchFailure>,
        end: End,
    ) -> Result<(), HttpFailure> {
        if self.page.regex.is_none() {
            return Ok(());
        }
        match (found, self.page.negate, end) {
            (Err(reason), ..) => Err(HttpFailure::Search { reason }),
            (Ok(Some(_)), false, _) => Ok(()),
            (Ok(Some(_)), true, _) => Err(HttpFailure::Match { bytes: self.bytes }),
            (Ok(None), _, End::Truncated { received, announced }) => {
                Err(HttpFailure::Truncated { received, announced })
            }
            (Ok(None), true, End::Complete) => Ok(()),
            (Ok(None), false, End::Complete) => Err(HttpFailure::NoMatch { bytes: self.bytes }),
        }
    }

    /// Bytes of the body so far.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }
}

/// `200-299, 404`
struct Ranges<'a>(&'a [(u16, u16)]);

impl fmt::Display for Ranges<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, (first, last)) in self.0.iter().enumerate() {
            f.write_str(if at == 0 { "" } else { " or " })?;
            write!(f, "{first}")?;
            if first != last {
                write!(f, "-{last}")?;
            }
        }
        Ok(())
    }
}

/// A digest as 32 hexadecimal digits.
struct Hex<'a>(&'a [u8; 16]);

impl fmt::Display for Hex<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

/// `5,120`
struct Thousands(u64);

impl fmt::Display for Thousands {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let digits = self.0.to_string();
        for (at, digit) in digits.chars().enumerate() {
            if at > 0 && (digits.len() - at).is_multiple_of(3) {
                f.write_str(",")?;
            }
            write!(f, "{digit}")?;
        }
        Ok(())
    }
}

/// `5,120 bytes`, and how many of them were searched.
struct SearchedBytes(u64);

impl fmt::Display for SearchedBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let searched = u64::try_from(MAX_SEARCHED).unwrap_or(u64::MAX);
        if self.0 > searched {
            write!(f, "the first {} of ", Thousands(searched))?;
        }
        write!(f, "{} bytes", Thousands(self.0))
    }
}

/// `10 of 512 bytes`
struct PartialBody(u64, Option<u64>);

impl fmt::Display for PartialBody {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.1 {
            Some(announced) => write!(f, "{} of {} bytes", Thousands(self.0), Thousands(announced)),
            None => write!(f, "{} bytes, before the last chunk", Thousands(self.0)),
        }
    }
}
