//! Wrappers that record the source location of names, settings and secrets.

use std::borrow::Borrow;
use std::fmt;
use std::ops::Deref;

use findings::source::Span;
use serde::{Deserialize, Serialize};

/// A name that the user wrote, with its place. Two names are equal if their text is.
#[derive(Clone, Debug, Eq, Serialize, Deserialize)]
pub struct Name {
    /// The name.
    pub text: String,
    /// Where it was written.
    pub span: Span,
}

impl Name {
    /// A name at a place.
    pub fn new(text: impl Into<String>, span: Span) -> Self {
        Self { text: text.into(), span }
    }
}

/// A name that no file has.
impl From<&str> for Name {
    fn from(text: &str) -> Self {
        Self::new(text, Span::NOWHERE)
    }
}

impl PartialEq for Name {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl PartialEq<str> for Name {
    fn eq(&self, other: &str) -> bool {
        self.text == other
    }
}

impl PartialEq<&str> for Name {
    fn eq(&self, other: &&str) -> bool {
        self.text == *other
    }
}

impl std::hash::Hash for Name {
    fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
        self.text.hash(state);
    }
}

impl Borrow<str> for Name {
    fn borrow(&self) -> &str {
        &self.text
    }
}

impl Deref for Name {
    type Target = str;

    fn deref(&self) -> &str {
        &self.text
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// How a setting got its value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Origin {
    /// Nobody wrote it.
    #[default]
    Default,
    /// Written in an outer block (`global_defs`, the virtual server of a real server).
    Inherited(Span),
    /// Written in this block.
    Written(Span),
    /// Changed because something else demands it (`state MASTER` clears `nopreempt`, strict mode
    /// clears authentication); a diagnostic tells why. The place is that of the demand.
    Forced(Span),
}

impl Origin {
    /// Whether nobody wrote it, here or in an outer block.
    pub const fn is_default(self) -> bool {
        matches!(self, Self::Default)
    }

    /// Where it was written in this very block, if it was.
    pub const fn written_at(self) -> Option<Span> {
        match self {
            Self::Written(span) => Some(span),
            _ => None,
        }
    }

    /// Any place that explains the value.
    pub const fn span(self) -> Option<Span> {
        match self {
            Self::Default => None,
            Self::Inherited(span) | Self::Written(span) | Self::Forced(span) => Some(span),
        }
    }
}

/// Where the settings of a block came from, by keyword. Tables are always equal: a comment that moves
/// lines changes nothing at reload.
#[derive(Clone, Default)]
pub struct Origins(Vec<(&'static str, Origin)>);

impl Origins {
    /// Where the value of a keyword came from.
    pub fn of(&self, keyword: &str) -> Origin {
        let found = self.0.iter().find(|(name, _)| *name == keyword);
        found.map_or(Origin::Default, |(_, origin)| *origin)
    }

    /// Notes that a line with the keyword says its value at this place; nothing if its value was wrong.
    pub(crate) fn written(&mut self, keyword: &'static str, at: Option<Span>) {
        if let Some(span) = at {
            self.set(keyword, Origin::Written(span));
        }
    }

    pub(crate) fn set(&mut self, keyword: &'static str, origin: Origin) {
        match self.0.iter_mut().find(|(name, _)| *name == keyword) {
            Some((_, known)) => *known = origin,
            None => self.0.push((keyword, origin)),
        }
    }
}

/// Without the places: a model looks the same where it was read and where it was passed to.
impl fmt::Debug for Origins {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Origins")
    }
}

impl PartialEq for Origins {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

/// Where something stands: it does not count when two models are compared.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct NotCompared<T>(pub T);

impl<T> PartialEq for NotCompared<T> {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}
