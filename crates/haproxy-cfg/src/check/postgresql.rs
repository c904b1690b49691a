//! `option pgsql-check`: checks that the database responds with an authentication request.

use super::conversation::{
    Conversation, Judgement, expect, first_line, good, invalid, refusal, send,
};
use crate::arguments::{Args, Fault};

/// `user <name>`
pub(super) fn check(args: &mut Args<'_>) -> Result<Conversation, Fault> {
    args.choice(&[("user", ())])?;
    let steps = [send(&start(&args.text("a username")?)), expect(answer)];
    Ok(Conversation::new("pgsql", steps).ending_in_order())
}

fn start(user: &str) -> Vec<u8> {
    let length = u32::try_from(4 + 4 + 5 + user.len() + 2).unwrap_or(0);
    let mut start = length.to_be_bytes().to_vec();
    start.extend_from_slice(b"\x00\x03\x00\x00user\x00");
    start.extend_from_slice(user.as_bytes());
    start.extend_from_slice(&[0, 0]);
    start
}

fn answer(input: &[u8], _ended: bool) -> Judgement {
    match input {
        // The severity follows the message length and the type of the first field.
        [b'E', _, _, _, _, _, severity @ ..] if severity.contains(&0) => {
            invalid(first_line(severity))
        }
        [b'E', ..] => None,
        _ if input.len() < 9 => None,
        [b'R', ..] => good("PostgreSQL server is ok"),
        _ => refusal("PostgreSQL unknown error"),
    }
}
