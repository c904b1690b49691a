//! The web server side of FastCGI 1.0: connections to an application, request parameters (RFC 3875) and script
//! responses.
//!
//! A request has the same interface and body representation as an HTTP/2 stream, so the same code forwards both.

mod connection;
mod parameters;
mod record;
mod response;

pub use connection::{Connection, Settings};
pub use parameters::{CgiContext, Login, PathError, Script};
