//! `option pgsql-check`: checks that the database responds with an authentication request.

use super::conversation::{
    Conversation, Evaluation, expect, failed, first_line, invalid, pass, send,
};
use crate::keyword::arguments::{Args, Fault};

/// `user <name>`
pub(super) fn check(args: &mut Args<'_>) -> Result<Conversation, Fault> {
    args.choice(&[("user", ())])?;
    let steps = [send(&start(&args.text("a username")?)), expect(response)];
    Ok(Conversation::new("pgsql", steps).with_graceful_close())
}

fn start(user: &str) -> Vec<u8> {
    let length = u32::try_from(4 + 4 + 5 + user.len() + 2).unwrap_or(0);
    let mut start = length.to_be_bytes().to_vec();
    start.extend_from_slice(b"\x00\x03\x00\x00user\x00");
    start.extend_from_slice(user.as_bytes());
    start.extend_from_slice(&[0, 0]);
    start
}

fn response(input: &[u8], _ended: bool) -> Evaluation {
    match input {
        // The severity follows the message length and the type of the first field.
        [b'E', _, _, _, _, _, severity @ ..] if severity.contains(&0) => {
            invalid(first_line(severity))
        }
        [b'E', ..] => None,
        _ if input.len() < 9 => None,
        [b'R', ..] => pass("PostgreSQL server is ok"),
        _ => failed("PostgreSQL unknown error"),
    }
}
