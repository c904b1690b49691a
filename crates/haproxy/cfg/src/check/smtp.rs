//! `option smtpchk`: checks that a mail server sends a greeting and accepts `HELO` or `EHLO`.

use proxy_select::health::{Status, Verdict};

use super::conversation::{Conversation, Evaluation, expect, expect_or, first_line, invalid, send};
use crate::diagnostics::{Finding, Usage};
use crate::keyword::arguments::{Args, Fault};

const HELLO: &str = "HELO localhost\r\n";

pub(super) fn check(args: &mut Args<'_>) -> Result<Conversation, Fault> {
    let hello = match args.word() {
        Some(word) if ["HELO", "EHLO"].contains(&word.text.as_str()) => match args.word() {
            Some(domain) => format!("{} {}\r\n", word.text, domain.text),
            None => HELLO.to_owned(),
        },
        Some(word) => {
            let message = "'option smtpchk' supports only 'HELO' and 'EHLO': the check sends 'HELO localhost'";
            args.warnings.push(Finding::warning(Usage::Value, message).at(word.span, ""));
            args.word();
            HELLO.to_owned()
        }
        None => HELLO.to_owned(),
    };
    let steps = [
        // As in HAProxy, a multi-line greeting fails the check. The response to EHLO may have several lines.
        expect(|input, ended| response(input, ended, false)),
        send(hello.as_bytes()),
        expect_or(Status::L7Status, |input, ended| response(input, ended, true)),
        send(b"QUIT\r\n"),
        expect_or(Status::L7Status, |input, ended| response(input, ended, true)),
    ];
    Ok(Conversation::new("smtp", steps).with_graceful_close())
}

/// Evaluates a reply. If `HELO` is refused and the connection stays open, HAProxy waits for the
/// timeout; this check fails at once, with the reply code.
fn response(mut input: &[u8], ended: bool, several_lines: bool) -> Evaluation {
    loop {
        let end = input.iter().position(|byte| *byte == b'\n');
        let line = &input[..end.unwrap_or(input.len())];
        let line = line.strip_suffix(b"\r").unwrap_or(line);
        if end.is_none() && !ended {
            return None;
        }
        let code = line.get(..3).filter(|code| code.iter().all(u8::is_ascii_digit));
        let number = code.and_then(|code| std::str::from_utf8(code).ok()?.parse().ok());
        let is_last = matches!(line.get(3), None | Some(b' '));
        let Some(number) = number.filter(|_| is_last || several_lines) else {
            return invalid(first_line(line));
        };
        let verdict = |status| {
            Verdict::new(status).code(number).quote(&first_line(line.get(4..).unwrap_or_default()))
        };
        match (number, is_last) {
            (200..=299, true) => return Some(Ok(verdict(Status::L7Ok))),
            (200..=299, false) => input = &input[end? + 1..],
            _ => return Some(Err(verdict(Status::L7Status))),
        }
    }
}
