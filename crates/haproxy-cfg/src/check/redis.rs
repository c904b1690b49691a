//! `option redis-check`: checks that the server responds to `PING` with `PONG`.

use balance::health::Status;

use super::conversation::{Conversation, Judgement, expect_or, first_line, good, refusal, send};
use crate::arguments::{Args, Fault};

pub(super) fn check(_: &mut Args<'_>) -> Result<Conversation, Fault> {
    let steps = [send(b"*1\r\n$4\r\nPING\r\n"), expect_or(Status::L7Status, answer)];
    Ok(Conversation::new("redis", steps))
}

fn answer(input: &[u8], ended: bool) -> Judgement {
    match input.contains(&b'\n') {
        _ if input.starts_with(b"+PONG\r\n") => good("Redis server is ok"),
        false if !ended => None,
        _ => refusal(first_line(input)),
    }
}
