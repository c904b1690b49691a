//! HTTP messages: version-independent heads, and a codec for each protocol. No I/O.
#![forbid(unsafe_code)]

pub mod cache_control;
pub mod cookie;
pub mod date;
pub mod fcgi;
pub mod forwarded;
pub mod h1;
pub mod h2;
pub mod h3;
mod head;
pub mod list;
mod reason;
pub mod url;

pub use head::{Head, Version};
pub use reason::reason;
