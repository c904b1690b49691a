//! An ACME client (RFC 8555) with renewal information (RFC 9773), without I/O. The caller passes in
//! the time and the CA's responses, and sends the requests. Only key generation and signing use
//! random numbers.
//!
//! ```text
//!                        ┌──────────┐
//!   Response ───────────►│  Order   │──► Action: send, provision, wait, done
//!   provisioned() ──────►│          │──► Failure: step, reason, retry delay
//!                        └──────────┘
//!                        ┌──────────┐
//!   Leaf, RenewalInfo ──►│ Schedule │──► time of the next order
//!   Failure ────────────►│          │──► time of the next renewal information request
//!                        └──────────┘
//! ```
//!
//! | module | content |
//! |---|---|
//! | `key` | account and certificate keys, signed requests (JWS) |
//! | `certificate` | signing requests, self-signed certificates, the check of a downloaded chain |
//! | `message` | HTTP requests and responses |
//! | `failure` | errors, and the CA's problem documents |
//! | `order` | the state machine of one order |
//! | `renewal` | when a certificate is due |
//! | `schedule` | when to contact the CA: renewals, retries and rate limits |
//!
//! All times are Unix time in seconds.
#![forbid(unsafe_code)]

pub mod certificate;
mod failure;
pub mod key;
mod message;
pub mod order;
pub mod renewal;
pub mod schedule;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};

pub use certificate::Subject;
pub use failure::Failure;
pub use key::{Curve, Key, KeyKind};
pub use message::{Request, Response};
pub use order::{Action, Challenge, ChallengeKind, Order, Plan};
pub use renewal::{Leaf, RenewalInfo};
pub use schedule::Schedule;

const MINUTE: i64 = 60;
const HOUR: i64 = 60 * MINUTE;
const DAY: i64 = 24 * HOUR;

fn base64url(bytes: &[u8]) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(bytes)
}
