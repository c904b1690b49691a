//! The parsers and state machines of HTTP and FastCGI.

// The shared fuzz targets import this crate as `http`.
extern crate standfast_http as http;

#[allow(unreachable_pub, reason = "public in the fuzz crate, from where it is shared")]
#[path = "../../../../../fuzz/src/portions.rs"]
mod portions;

mod fastcgi;
mod frames;
mod http2;
mod requests;
mod responses;
mod streams;
mod tolerant;
