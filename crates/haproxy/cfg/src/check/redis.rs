//! `option redis-check`: checks that the server responds to `PING` with `PONG`.

use proxy_select::health::Status;

use super::conversation::{Conversation, Evaluation, expect_or, failed, first_line, pass, send};
use crate::keyword::arguments::{Args, Fault};

pub(super) fn check(_: &mut Args<'_>) -> Result<Conversation, Fault> {
    let steps = [send(b"*1\r\n$4\r\nPING\r\n"), expect_or(Status::L7Status, response)];
    Ok(Conversation::new("redis", steps))
}

fn response(input: &[u8], ended: bool) -> Evaluation {
    match input.contains(&b'\n') {
        _ if input.starts_with(b"+PONG\r\n") => pass("Redis server is ok"),
        false if !ended => None,
        _ => failed(first_line(input)),
    }
}
