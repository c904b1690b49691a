//! The parsers and state machines of HTTP and FastCGI.

#[path = "../../../../fuzz/src/portions.rs"]
mod portions;

mod applications;
mod frames;
mod http2;
mod requests;
mod responses;
mod streams;
mod tolerant;
