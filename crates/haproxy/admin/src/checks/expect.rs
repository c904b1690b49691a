//! `expect` rules of check scripts: whether a response matches, and the resulting verdict.
//!
//! A result is `None` as long as more bytes could change it.

use std::borrow::Cow;

use haproxy_cfg::model::check::{Expect, Expected, HeaderPattern, Step, StepAction};
use proxy_select::health::{Status, Verdict};
use sample::inputs::Bytes;
use sample::pattern::{Patterns, Regex, TooManySteps};

use super::script::{Run, is_hex, unhex};

type Judged = Option<Result<Verdict, Verdict>>;

/// The implicit rule: status 2xx or 3xx.
pub(super) fn default_step() -> Step {
    let expect = Expect {
        negated: false,
        pattern: Expected::Status(vec![(200, 399)]),
        min_recv: None,
        statuses: (None, None, None),
        messages: (None, None),
        code: None,
    };
    Step { action: StepAction::Expect(Box::new(expect)), comment: None }
}

/// Whether `string` was meant, and not `binary`.
pub(super) fn is_text(bytes: &[u8]) -> bool {
    bytes.iter().all(|byte| matches!(byte, b' '..=b'~' | b'\r' | b'\n' | b'\t'))
}

fn contains(bytes: &[u8], wanted: &[u8]) -> bool {
    wanted.is_empty() || bytes.windows(wanted.len()).any(|part| part == wanted)
}

fn matches(regex: &Regex, over_hex: bool, bytes: &[u8]) -> Result<bool, TooManySteps> {
    if !over_hex {
        return regex.is_match(bytes);
    }
    let hex: String = bytes.iter().map(|byte| format!("{byte:02X}")).collect();
    regex.is_match(hex.as_bytes())
}

/// Whether content is found, for the expectations that look for some. A search that gives up fails the expectation.
fn found(run: &Run<'_>, expect: &Expect, bytes: &[u8]) -> bool {
    match &expect.pattern {
        Expected::Contains(wanted) => contains(bytes, wanted),
        Expected::ContainsFormat(format, hex) => {
            let wanted = run.render(format);
            contains(bytes, &if *hex { unhex(&wanted) } else { wanted })
        }
        Expected::Regex(regex, over_hex) => {
            matches(regex, *over_hex, bytes).unwrap_or(expect.negated)
        }
        Expected::Status(_) | Expected::StatusRegex(_) | Expected::Header { .. } => false,
    }
}

/// The failure of a rule whose format yields an empty string, as with an unset variable, which would match anywhere.
/// Likewise if `binary-lf` yields anything but pairs of hexadecimal digits.
fn without_pattern(run: &Run<'_>, expect: &Expect, comment: Option<&str>) -> Option<Verdict> {
    let failure = |text: &str| failed_verdict(run, expect, mismatch(0, text), comment);
    let is_empty = match &expect.pattern {
        Expected::ContainsFormat(format, hex) => {
            let text = run.render(format);
            if *hex && !is_hex(&text) {
                return Some(failure("Failed to parse log-format binary string"));
            }
            text.is_empty()
        }
        Expected::Header { name, value, .. } => std::iter::once(name)
            .chain(value)
            .any(|part| matches!(part, HeaderPattern::Format(_, format) if run.render(format).is_empty())),
        _ => false,
    };
    is_empty.then(|| failure("log-format string evaluated to an empty string"))
}

/// The part of a response that is searched. HAProxy sees at most `tune.bufsize` bytes, head included. A negated pattern
/// may appear later in a good response, as in the scripts at the end of a page.
fn search_window<'a>(run: &Run<'_>, expect: &Expect, all: Bytes<'a>) -> Bytes<'a> {
    let head: usize =
        run.txn.response.headers().map(|(name, value)| name.len() + value.len()).sum();
    let max_len = run.subject.generation.config.global.tune.buffer.saturating_sub(head).max(1);
    match all.data.get(..max_len) {
        Some(data) if expect.negated => Bytes { data, complete: true },
        _ => all,
    }
}

/// Evaluates a `tcp-check expect` rule.
pub(super) fn tcp(
    run: &Run<'_>,
    expect: &Expect,
    number: usize,
    comment: Option<&str>,
    ended: bool,
) -> Judged {
    let all = Bytes { data: run.input(), complete: ended };
    let Bytes { data: input, complete: ended } = search_window(run, expect, all);
    let min_len = match (&expect.pattern, expect.min_recv) {
        (Expected::Contains(wanted), Some(min_len)) => min_len.max(wanted.len()),
        // Even with `min-recv 0`, wait for at least one byte.
        (_, min_len) => min_len.unwrap_or(0).max(1),
    };
    if input.len() < min_len && !ended {
        return None;
    }
    if let Some(failure) = without_pattern(run, expect, comment) {
        return Some(Err(failure));
    }
    let found = found(run, expect, input);
    // With `min-recv`, the bytes received so far decide.
    if !found && !ended && expect.min_recv.is_none() {
        return None;
    }
    if found != expect.negated {
        return Some(Ok(success(run, expect, 0, "(tcp-check)")));
    }
    let what = match &expect.pattern {
        Expected::Contains(wanted) if is_text(wanted) => {
            format!("'{}'", String::from_utf8_lossy(wanted))
        }
        Expected::Contains(_) => "(binary)".to_owned(),
        Expected::ContainsFormat(_, false) => "(log-format string)".to_owned(),
        Expected::ContainsFormat(_, true) => "(log-format binary)".to_owned(),
        Expected::Regex(_, true) => "(binary regex)".to_owned(),
        _ => "(regex)".to_owned(),
    };
    let text = match expect.negated {
        true => "TCPCHK matched unwanted content",
        false => "TCPCHK did not match content",
    };
    let verdict = mismatch(0, text).quote(&format!(" {what} at step {number}"));
    Some(Err(failed_verdict(run, expect, verdict, comment)))
}

/// The patterns for a header name or value. Text that is not a valid pattern matches nothing.
fn wanted<'a>(run: &Run<'_>, part: &'a HeaderPattern) -> Option<Cow<'a, Patterns>> {
    match part {
        HeaderPattern::Fixed(patterns) => Some(Cow::Borrowed(patterns)),
        HeaderPattern::Format(method, format) => {
            let text = String::from_utf8_lossy(&run.render(format)).into_owned();
            Patterns::new(*method, true, &[&text]).ok().map(Cow::Owned)
        }
    }
}

/// Evaluates an `http-check expect` rule.
pub(super) fn http(run: &Run<'_>, expect: &Expect, comment: Option<&str>) -> Judged {
    let head = &run.txn.response;
    let status = head.status();
    if status == 0 {
        return None;
    }
    let checks = run.subject.checks();
    if status == 404 && checks.disable_on_404 && run.subject.is_up() {
        return Some(Ok(Verdict::new(Status::L7Conditional).code(404)));
    }
    let is_expected = match &expect.pattern {
        Expected::Status(ranges) => {
            ranges.iter().any(|(first, last)| (*first..=*last).contains(&status))
        }
        Expected::StatusRegex(regex) => {
            regex.is_match(status.to_string().as_bytes()).unwrap_or(expect.negated)
        }
        Expected::Header { name, value, full } => {
            if let Some(failure) = without_pattern(run, expect, comment) {
                return Some(Err(failure));
            }
            let (name, value) = (wanted(run, name), value.as_ref().map(|it| wanted(run, it)));
            head.headers().any(|(header_name, content)| {
                let is = |wanted: &Option<Cow<'_, Patterns>>, text: &[u8]| {
                    wanted
                        .as_ref()
                        .is_some_and(|wanted| wanted.matches_text(text).unwrap_or(expect.negated))
                };
                is(&name, header_name)
                    && value.as_ref().is_none_or(|value| match full {
                        true => is(value, content),
                        false => content
                            .split(|byte| *byte == b',')
                            .any(|part| is(value, part.trim_ascii())),
                    })
            })
        }
        _ => {
            let body = search_window(run, expect, run.body());
            if body.data.is_empty() && !body.complete {
                return None;
            }
            if body.data.is_empty() {
                // An empty body fails even a negated rule.
                let text = "HTTP content check could not find a response body";
                return Some(Err(failed_verdict(run, expect, mismatch(status, text), comment)));
            }
            if let Some(failure) = without_pattern(run, expect, comment) {
                return Some(Err(failure));
            }
            let enough = expect.min_recv.is_some_and(|min_len| body.data.len() >= min_len);
            let found = found(run, expect, body.data);
            if !found && !body.complete && !enough {
                return None;
            }
            if found == expect.negated {
                let text = match found {
                    true => "HTTP check matched unwanted content",
                    false => "HTTP content check did not match",
                };
                return Some(Err(failed_verdict(run, expect, mismatch(status, text), comment)));
            }
            true
        }
    };
    let is_content = !matches!(
        expect.pattern,
        Expected::Status(_) | Expected::StatusRegex(_) | Expected::Header { .. }
    );
    if is_content || is_expected != expect.negated {
        return Some(Ok(success(run, expect, status.into(), "")));
    }
    let reason = String::from_utf8_lossy(head.reason());
    let verdict = Verdict::new(Status::L7Status).code(status.into()).quote(&reason);
    Some(Err(failed_verdict(run, expect, verdict, comment)))
}

fn success(run: &Run<'_>, expect: &Expect, code: i64, text: &str) -> Verdict {
    let status = expect.statuses.0.as_deref().and_then(Status::named).unwrap_or(Status::L7Ok);
    let code = expect.code.as_ref().and_then(|code| run.number(code)).unwrap_or(code);
    let verdict = Verdict::new(status).code(code);
    match &expect.messages.0 {
        Some(format) => verdict.quote(&first_line(&run.render(format))),
        None => verdict.info(text),
    }
}

fn mismatch(code: u16, text: &str) -> Verdict {
    Verdict::new(Status::L7Response).code(code.into()).info(text)
}

/// Applies the rule's options to a failure verdict.
fn failed_verdict(
    run: &Run<'_>,
    expect: &Expect,
    mut verdict: Verdict,
    comment: Option<&str>,
) -> Verdict {
    verdict.status = expect.statuses.1.as_deref().and_then(Status::named).unwrap_or(verdict.status);
    verdict.code = expect.code.as_ref().and_then(|code| run.number(code)).unwrap_or(verdict.code);
    match (&expect.messages.1, comment) {
        (Some(format), _) => verdict.info("").quote(&first_line(&run.render(format))),
        (None, Some(comment)) => verdict.quote(&format!(" comment: {comment}")),
        (None, None) => verdict,
    }
}

fn first_line(bytes: &[u8]) -> String {
    let line = bytes.split(|byte| matches!(byte, b'\r' | b'\n' | 0)).next().unwrap_or_default();
    String::from_utf8_lossy(line).into_owned()
}
