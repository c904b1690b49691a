//! Sample expressions of haproxy.cfg: they fetch values from a connection or message, and convert, match
//! and format them. Compiled when the file is read; no I/O.
//!
//! ```text
//!   condition   format          what rules and logs evaluate
//!        \        /
//!        expression             fetch,converter,converter…
//!        /    |    \
//!   fetch  convert  pattern     one table row for each keyword
//!        \    |    /
//!    inputs, value, variables   the data that they read
//! ```
//!
//! [`Compiler`] builds them from configuration words. At request time, only variables, tables and
//! proxies are looked up by name.
#![forbid(unsafe_code)]

mod args;
mod compiler;
mod condition;
mod convert;
mod date;
mod error;
mod expression;
mod fetch;
mod format;
pub mod handshake;
pub mod inputs;
mod jwt_certificate;
mod names;
mod origin;
mod parse;
pub mod path_forms;
pub mod pattern;
pub mod raw;
pub mod record;
pub mod reference;
mod script;
pub mod termination;
#[cfg(test)]
mod tests;
pub mod trace_context;
pub mod users;
pub mod value;
pub mod variables;
mod verify_errors;

pub use compiler::{Acls, Compiler, Files, Mention, NoFiles};
pub use condition::{Condition, Holds, Series};
pub use convert::codes::{base64, encode_base64, from_hex, put_number, take_number, url_base64};
pub use convert::digest::{crc32c, sha1, xxh32, xxh64};
pub use convert::json::PublicKeys;
pub use convert::jwe::JweAlgorithms;
pub use date::{http_date, log_date, utc_date};
pub use error::Error;
pub use expression::{Expression, Needs};
pub use format::{Format, FormatTarget, Lookup, decimal, ip};
pub use inputs::Inputs;
pub use jwt_certificate::{JwtCertificate, NoJwtCertificate};
pub use names::{converter_called, fetch_called};
pub use origin::{LogLine, Origin};
pub use value::{Found, Type, Value, whole_address};
pub use verify_errors::verify_error_code;
