//! Expressions of haproxy.cfg: what can be fetched from a connection or a message, converted, compared
//! and written. Compiled when the file is read; no I/O.
//!
//! ```text
//!   condition   format          what rules and logs evaluate
//!        \        /
//!        expression             fetch,converter,converter…
//!        /    |    \
//!   fetch  convert  pattern     one table row for each keyword
//!        \    |    /
//!    inputs, value, variables   what there is to look at
//! ```
//!
//! [`Compiler`] makes them from words. While a request waits nothing is looked up by name but
//! variables, tables and proxies.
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
mod names;
mod parse;
pub mod pattern;
pub mod raw;
pub mod record;
pub mod reference;
mod script;
#[cfg(test)]
mod tests;
pub mod users;
pub mod value;
pub mod variables;
mod verdicts;

pub use compiler::{Acls, Compiler, Files, Mention, NoFiles};
pub use condition::{Condition, Holds, Series};
pub use convert::codes::{base64, from_hex, in_base64, in_url_base64, put_number, url_base64};
pub use convert::digest::{crc32c, sha1, xxh32, xxh64};
pub use convert::json::PublicKeys;
pub use date::{http_date, log_date};
pub use error::Error;
pub use expression::{Expression, Needs};
pub use format::{Format, Lookup, Makes, decimal, ip};
pub use inputs::Inputs;
pub use names::{converter_called, fetch_called};
pub use value::{Found, Type, Value, whole_address};
pub use verdicts::verdict_number;
