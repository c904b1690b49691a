//! `option ldap-check`: checks that the server accepts an anonymous LDAPv3 bind.

use proxy_select::health::{Status, Verdict};

use super::conversation::{Conversation, Evaluation, expect, invalid, pass, send};
use crate::keyword::arguments::{Args, Fault};

pub(super) fn check(_: &mut Args<'_>) -> Result<Conversation, Fault> {
    let bind = b"\x30\x0c\x02\x01\x01\x60\x07\x02\x01\x03\x04\x00\x80\x00";
    Ok(Conversation::new("ldap", [send(bind), expect(response)]))
}

fn response(input: &[u8], ended: bool) -> Evaluation {
    if input.len() < 14 {
        return None;
    }
    let message = element(input, 0x30).and_then(|it| it.strip_prefix(&[2, 1, 1]));
    match message.and_then(|it| element(it, 0x61)) {
        Some([10, 1, 0, ..]) => pass("Success"),
        Some([10, 1, code, ..]) => Some(Err(Verdict::new(Status::L7Status)
            .code((*code).into())
            .info("See RFC: http://tools.ietf.org/html/rfc4511#section-4.1.9"))),
        Some(response) if response.len() < 3 => None,
        // Active Directory encodes lengths in five bytes, some of which may not have arrived yet.
        _ if input[0] == 0x30 && input.len() < 22 && !ended => None,
        _ => invalid("Not LDAPv3 protocol"),
    }
}

/// The content of a BER element, as far as it has been received.
fn element(input: &[u8], tag: u8) -> Option<&[u8]> {
    match input {
        [found, length, rest @ ..] if *found == tag => match length {
            0..=0x7f => Some(rest),
            0x81..=0x84 => rest.get(usize::from(length & 0x7f)..),
            _ => None,
        },
        _ => None,
    }
}
