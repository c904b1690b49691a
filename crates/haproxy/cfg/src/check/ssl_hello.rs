//! `option ssl-hello-chk`: checks that the server responds to an SSLv3 ClientHello.

use proxy_select::health::{Status, Verdict};

use super::conversation::{Conversation, Evaluation, Step, expect_or};
use crate::keyword::arguments::{Args, Fault};

pub(super) fn check(_: &mut Args<'_>) -> Result<Conversation, Fault> {
    let steps = [Step::SendAt(hello), expect_or(Status::L6Response, record)];
    Ok(Conversation::new("ssl-hello", steps))
}

fn hello(seconds: u32) -> Vec<u8> {
    let mut hello = b"\x16\x03\x00\x00\x79\x01\x00\x00\x75\x03\x00".to_vec();
    hello.extend_from_slice(&seconds.to_be_bytes());
    hello.extend_from_slice(b"HAPROXYSSLCHK\nHAPROXYSSLCHK\n\x00\x00\x4e");
    for cipher in (0x01..=0x1b).chain(0x2f..=0x3a) {
        hello.extend_from_slice(&[0, cipher]);
    }
    hello.extend_from_slice(&[1, 0]);
    hello
}

/// Accepts a TLS handshake or alert record.
fn record(input: &[u8], _ended: bool) -> Evaluation {
    Some(match input.first()? {
        0x15 | 0x16 => Ok(Verdict::new(Status::L6Ok)),
        _ => Err(Verdict::new(Status::L6Response)),
    })
}
