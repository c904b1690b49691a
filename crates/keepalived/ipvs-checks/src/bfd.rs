//! `BFD_CHECK`: a BFD session is up.

use std::time::Duration;

use probe::{Cause, Failure, Success};

/// Converts the session's state to a check result.
pub(crate) fn evaluate(session: &str, up: bool) -> Result<Success, Failure> {
    if up {
        Ok(Success::new("session up", Duration::ZERO))
    } else {
        let down = format_args!("BFD session {session} is down");
        Err(Failure::local(Cause::bad_response(&down), Duration::ZERO))
    }
}
