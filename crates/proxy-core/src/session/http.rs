//! The phases of an HTTP request.

mod forward;
mod malformed;
pub(crate) mod request;
mod request_body;
pub(crate) mod response;
pub(crate) mod send;
