//! Regular expressions in rules: matching, and substitution with capture groups.

use std::fmt;
use std::sync::{Arc, OnceLock};

use regexes::{Expression, Groups, Literals, Pattern, TooManySteps};

/// A valid regular expression. Clones share it.
#[derive(Clone)]
pub struct Regex(Arc<Shared>);

struct Shared {
    text: Box<str>,
    ignore_case: bool,
    compiled: OnceLock<Option<Box<Expression>>>,
}

impl fmt::Debug for Regex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Regex").field(&self.0.text).finish()
    }
}

impl PartialEq for Regex {
    fn eq(&self, other: &Self) -> bool {
        self.0.text == other.0.text
    }
}

impl Regex {
    /// Compiles `text`.
    pub fn new(text: &str, ignore_case: bool) -> Result<Self, String> {
        match Expression::for_requests(&pattern(text, ignore_case)) {
            Ok(compiled) => Ok(Self::with(text, ignore_case, Some(Box::new(compiled)).into())),
            Err(error) => Err(format!("regex '{text}' is invalid: {error}")),
        }
    }

    /// Like [`Self::new`], but an expression that is certainly valid is compiled on first use. Also returns
    /// [`regexes::Outline::required`].
    pub(super) fn deferred(text: &str, ignore_case: bool) -> Result<(Self, Vec<Literals>), String> {
        let outline = regexes::Outline::of(&pattern(text, ignore_case));
        let regex = match outline.is_valid {
            true => Self::with(text, ignore_case, OnceLock::new()),
            false => Self::new(text, ignore_case)?,
        };
        Ok((regex, outline.required))
    }

    fn with(text: &str, ignore_case: bool, compiled: OnceLock<Option<Box<Expression>>>) -> Self {
        Self(Arc::new(Shared { text: text.into(), ignore_case, compiled }))
    }

    /// Compiles it now, if that was deferred.
    pub(super) fn compile(&self) -> Option<&Expression> {
        let Shared { text, ignore_case, compiled } = &*self.0;
        let compile = || Expression::for_requests(&pattern(text, *ignore_case)).ok().map(Box::new);
        compiled.get_or_init(compile).as_deref()
    }

    /// If a deferred compilation should fail, each search is an error, so that no rule is silently bypassed.
    fn compiled(&self) -> Result<&Expression, TooManySteps> {
        self.compile().ok_or(TooManySteps)
    }

    #[cfg(test)]
    pub(super) fn is_compiled(&self) -> bool {
        self.0.compiled.get().is_some()
    }

    /// As it was written.
    pub fn as_str(&self) -> &str {
        &self.0.text
    }

    /// Whether it matches somewhere.
    ///
    /// # Errors
    /// The search exceeded its step limit.
    pub fn is_match(&self, text: &[u8]) -> Result<bool, TooManySteps> {
        self.compiled()?.matches(text)
    }

    /// The ranges of its capture groups in a text, the whole match first. `None`: it does not match.
    ///
    /// # Errors
    /// The search exceeded its step limit.
    pub fn groups(&self, text: &[u8]) -> Result<Option<Groups>, TooManySteps> {
        self.compiled()?.groups(text, 0)
    }

    /// `template` with the groups of the match in place of `\0` to `\9`, as a new value for the whole
    /// text (`replace-header`, `replace-path`). `None`: it does not match.
    ///
    /// # Errors
    /// The search exceeded its step limit.
    pub fn replace_all_of(
        &self,
        text: &[u8],
        template: &[u8],
    ) -> Result<Option<Vec<u8>>, TooManySteps> {
        let Some(groups) = self.groups(text)? else { return Ok(None) };
        let mut out = Vec::with_capacity(text.len() + template.len());
        expand(text, &groups, template, &mut out);
        Ok(Some(out))
    }

    /// The text with its first match, or all of them, replaced (`regsub`).
    pub(crate) fn substitute(
        &self,
        text: &[u8],
        template: &[u8],
        all: bool,
    ) -> Result<Vec<u8>, TooManySteps> {
        let mut out = Vec::with_capacity(text.len() + template.len());
        let (mut search, mut at) = (self.compiled()?.search(text), 0);
        while at <= text.len() {
            let Some(groups) = search.groups(at)? else { break };
            let Some(Some(whole)) = groups.first().cloned() else { break };
            out.extend_from_slice(&text[at..whole.start]);
            expand(text, &groups, template, &mut out);
            at = whole.end;
            if whole.is_empty() {
                // An empty match would be found again, so copy one byte and advance.
                out.extend(text.get(at));
                at += 1;
            }
            if !all {
                break;
            }
        }
        out.extend_from_slice(text.get(at..).unwrap_or_default());
        Ok(out)
    }
}

fn pattern(text: &str, ignore_case: bool) -> Pattern {
    let options = if ignore_case { vec!["caseless".to_owned()] } else { Vec::new() };
    Pattern { text: crate::raw::escaped(text), options, ..Pattern::default() }
}

/// Expands a template: `\1` is a group, `\xHH` a byte, and any other escaped character is literal.
fn expand(text: &[u8], groups: &Groups, template: &[u8], out: &mut Vec<u8>) {
    let mut rest = template;
    while let Some((&byte, after)) = rest.split_first() {
        rest = after;
        let (b'\\', Some((&next, after))) = (byte, rest.split_first()) else {
            out.push(byte);
            continue;
        };
        rest = after;
        match next {
            b'0'..=b'9' => {
                if let Some(Some(group)) = groups.get(usize::from(next - b'0')) {
                    out.extend_from_slice(&text[group.clone()]);
                }
            }
            b'x' => match rest.get(..2).and_then(crate::convert::codes::byte_of_hex) {
                Some(byte) => {
                    out.push(byte);
                    rest = &rest[2..];
                }
                None => out.extend_from_slice(b"\\x"),
            },
            other => out.push(other),
        }
    }
}
