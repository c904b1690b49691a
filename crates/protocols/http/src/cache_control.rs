//! The directives of the `Cache-Control` header (RFC 9111, section 5.2).

use crate::{Head, list};

/// A `Cache-Control` directive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Directive<'a> {
    Public,
    /// `private`, with header names if it applies only to those.
    Private(Option<&'a [u8]>),
    /// `no-cache`, with header names if it applies only to those.
    NoCache(Option<&'a [u8]>),
    NoStore,
    /// `max-age` in seconds. `None`: it is not a number, or is a 0 that some caches would miss (`"0"`, ` = 0`).
    MaxAge(Option<u64>),
    /// `s-maxage`, parsed like `max-age`.
    SharedMaxAge(Option<u64>),
    MustRevalidate,
    MaxStale,
    MinFresh,
    /// A directive with misplaced quotes, which may hide any other, or a prohibition without its comma (`private;
    /// max-age=60`).
    Malformed,
}

/// The directives of all `Cache-Control` headers of a message. Those that the proxy does not use are skipped.
pub fn directives(head: &Head) -> impl Iterator<Item = Directive<'_>> {
    head.all(b"cache-control").flat_map(list::values).filter_map(|word| {
        let mut parts = word.splitn(2, |&byte| byte == b'=').map(list::trim);
        let (name, value) = (parts.next()?, parts.next().map(unquoted));
        let is_plain_zero = word[name.len()..] == *b"=0";
        let lifetime = value.and_then(seconds).filter(|it| *it > 0 || is_plain_zero);
        let is_garbled = [name, value.unwrap_or_default()].iter().any(|it| it.contains(&b'"'));
        let known: [(&[u8], _); 9] = [
            (b"public", Directive::Public),
            (b"private", Directive::Private(value)),
            (b"no-cache", Directive::NoCache(value)),
            (b"no-store", Directive::NoStore),
            (b"max-age", Directive::MaxAge(lifetime)),
            (b"s-maxage", Directive::SharedMaxAge(lifetime)),
            (b"must-revalidate", Directive::MustRevalidate),
            (b"max-stale", Directive::MaxStale),
            (b"min-fresh", Directive::MinFresh),
        ];
        known
            .into_iter()
            .find_map(|(it, directive)| name.eq_ignore_ascii_case(it).then_some(directive))
            .or_else(|| (is_garbled || has_prohibition(word)).then_some(Directive::Malformed))
    })
}

/// Whether any part of a word, split at semicolons and spaces, forbids a shared cache to store the message.
fn has_prohibition(word: &[u8]) -> bool {
    let prohibitions: [&[u8]; 3] = [b"private", b"no-cache", b"no-store"];
    word.split(|byte| matches!(byte, b';' | b' ' | b'\t'))
        .any(|part| prohibitions.iter().any(|it| part.eq_ignore_ascii_case(it)))
}

/// Parses a number of seconds, saturating on overflow.
pub fn seconds(text: &[u8]) -> Option<u64> {
    let digit = |sum: u64, byte: &u8| {
        let digit = byte.is_ascii_digit().then(|| u64::from(byte - b'0'))?;
        Some(sum.saturating_mul(10).saturating_add(digit))
    };
    if text.is_empty() { None } else { text.iter().try_fold(0, digit) }
}

fn unquoted(value: &[u8]) -> &[u8] {
    value.strip_prefix(b"\"").and_then(|it| it.strip_suffix(b"\"")).unwrap_or(value)
}
