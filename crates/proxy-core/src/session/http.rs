//! The life of a request, phase by phase:
//!
//! | phase | who may answer early | time-out | letters |
//! |---|---|---|---|
//! | head | we: 400, 408 | `http-request`, `http-keep-alive`, `client` between its pieces | `CR` `cR` `PR` |
//! | frontend's rules | `tcp-request content`, `http-request`, statistics, `redirect` | `inspect-delay`, `tarpit` | `PR` `PT` `LR` |
//! | backend's rules | likewise | likewise | likewise |
//! | server | we: 503 | `queue`, `connect` | `sQ` `SC` `sC` `RC` |
//! | response's head | we: 502, 504 | `server`, `client` for the body | `SH` `sH` `PH` `cD` |
//! | bodies | nobody | `server`, `client` | `SD` `sD` `CD` `cD` |

mod forward;
mod reply;
pub(crate) mod request;
pub(crate) mod response;
mod route;
pub(crate) mod send;
mod subrequest;
