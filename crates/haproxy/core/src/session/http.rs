//! The phases of an HTTP request. Start with `Session::handle_request` in `request`.
//!
//! | phase | module | early response | timeouts | termination states |
//! |---|---|---|---|---|
//! | 1. read the head | `request` | 400, 408 | `http-request`, `http-keep-alive`, `client` | `CR` `cR` `PR` |
//! | 2. frontend rules | `route` | 421, rules, statistics, `redirect` | `inspect-delay`, `tarpit` | `PR` `PT` `LR` |
//! | 3. choose the backend, run its rules | `route` | as in 2 | as in 2 | as in 2 |
//! | 4. connect to a server | `send` | 503 | `queue`, `connect` | `sQ` `SC` `sC` `RC` |
//! | 5. send, read the response head | `send` | 502, 504 | `server`, `client` for the body | `SH` `sH` `PH` `cD` |
//! | 6. response rules, cookies | `response` | rules | `inspect-delay` | `PH` `LH` `PD` |
//! | 7. forward the bodies, log | `forward` | none | `server`, `client` | `SD` `sD` `CD` `cD` |
//!
//! `forward` drives phases 4 to 7. A phase ends a request early by returning an `Abort`, whose response `reply` sends.
//! `response_framing` decides how a response is framed for the client, and `subrequest` implements `auth-request`.

mod forward;
mod misdirected;
mod reply;
pub(crate) mod request;
pub(crate) mod response;
mod response_framing;
mod route;
pub(crate) mod send;
mod subrequest;
