//! Applies [`findings::pasted`] to lines of haproxy.cfg: determines which arguments are text, and which are passwords.

use std::borrow::Cow;

use findings::Severity;
use findings::pasted::{Pasted, Role, Roles, Syntax as Quoting, Words};
use findings::source::Span;

use crate::diagnostics::{Finding, HaproxyLevel, Syntax};
use crate::syntax::password;

const STATEMENT: Quoting = Quoting { quotes: &['"', '\''], comments: &['#'] };

/// The words that may follow the body of a response.
const AFTER_BODY: &[&str] = &["if", "unless", "status", "deny_status", "content-type", "hdr"];

/// The statement to pass to the lexer, and its findings. `span` is the whole line.
pub(crate) fn statement(line: &str, span: Span) -> (Cow<'_, str>, Vec<Finding>) {
    let pasted = Pasted::new(line, STATEMENT, roles);
    (pasted.line(), findings(&pasted, span))
}

/// The findings about a line of any file. `span` is the whole line.
pub(crate) fn findings(pasted: &Pasted<'_>, span: Span) -> Vec<Finding> {
    let codes = [Syntax::OddSpace.into(), Syntax::PastedCharacter.into()];
    let mut found: Vec<Finding> = pasted.findings(|it| span.part(it.start, it.len()), codes);
    // HAProxy has no such warning, so `zero-warning` must not count it.
    for warning in found.iter_mut().filter(|it| it.severity == Severity::Warning) {
        warning.class = HaproxyLevel::Notice;
    }
    found
}

fn roles(words: &Words<'_>) -> Roles {
    let (texts, ranges) = (words.texts(), words.ranges());
    let between = |first: usize, last: usize| ranges[first].start..ranges[last].end;
    if let Some(password) = password::of(words.line())
        && let Some(first) = ranges.iter().position(|word| word.end >= password.end)
    {
        return vec![(between(first, words.last_joined(first, &["groups"])), Role::Value)];
    }
    let keywords = match texts {
        ["description" | ".diag" | ".notice" | ".warning" | ".alert", _, ..] => 1,
        ["stats", "show-desc" | "realm", _, ..] => 2,
        _ => 0,
    };
    if keywords > 0 {
        return vec![(between(keywords, texts.len() - 1), Role::Text)];
    }
    let (mut roles, mut at) = (Roles::new(), 0);
    while let Some(&word) = texts.get(at).filter(|word| !matches!(**word, "if" | "unless")) {
        let Some((distance, argument)) = argument(texts, word) else {
            at += 1;
            continue;
        };
        at += distance;
        let Some(text) = texts.get(at) else { break };
        let (last, role) = match argument {
            Argument::Body => (words.last_joined(at, AFTER_BODY), Role::Text),
            Argument::Message => (at, Role::Text),
            Argument::LogFormat if text.starts_with(STATEMENT.quotes) => (at, Role::Text),
            Argument::LogFormat | Argument::Output | Argument::Variable => (at, Role::Kept),
        };
        roles.push((between(at, last), role));
        at = last + 1;
    }
    roles
}

/// An argument that may contain typographic characters.
#[derive(Clone, Copy)]
enum Argument {
    /// The body of a response.
    Body,
    /// Other human-readable text.
    Message,
    /// A log format. Without straight quotes around it, typographic ones may have been meant as quotes.
    LogFormat,
    /// A header value or the payload of a check, which may be text or a credential.
    Output,
    /// The value of a variable, which may become text, a pattern or a password.
    Variable,
}

/// The free-form argument of `word` in `line`, and its distance from `word` in words.
fn argument(line: &[&str], word: &str) -> Option<(usize, Argument)> {
    let keyword = line[0];
    let is_check = matches!(keyword, "http-check" | "tcp-check");
    let is_http = keyword == "stats" || keyword.starts_with("http-") && !is_check;
    let is_rule = keyword.starts_with("http-") || keyword.starts_with("tcp-");
    Some(match word {
        "string" | "lf-string" if is_http => (1, Argument::Body),
        "realm" | "reason" if is_http => (1, Argument::Message),
        "comment" | "on-error" | "on-success" if is_check => (1, Argument::Message),
        "log-format" | "log-format-sd" | "error-log-format" if word == keyword => {
            (1, Argument::LogFormat)
        }
        "body" | "body-lf" if is_check => (1, Argument::Output),
        "send" | "send-lf" if keyword == "tcp-check" => (1, Argument::Output),
        "hdr" if line.get(1) == Some(&"expect") => return None,
        "hdr" | "add-header" | "set-header" if is_rule => (2, Argument::Output),
        "replace-header" | "replace-value" if is_rule => (3, Argument::Output),
        "setenv" | "presetenv" | "set-var" | "set-var-fmt" if word == keyword => {
            (2, Argument::Variable)
        }
        _ if is_rule && word.starts_with("set-var") => (1, Argument::Variable),
        _ => return None,
    })
}
