//! Wrappers that record the source location of names, settings and secrets.

use std::borrow::Borrow;
use std::fmt;
use std::ops::Deref;

use findings::source::Span;
use serde::{Deserialize, Serialize};

/// A name from the configuration, with its span. Equality ignores the span.
#[derive(Clone, Debug, Eq, Serialize, Deserialize)]
pub struct Name {
    pub text: String,
    pub span: Span,
}

impl Name {
    pub fn new(text: impl Into<String>, span: Span) -> Self {
        Self { text: text.into(), span }
    }
}

/// Creates a name without a source location.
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
    /// Not configured.
    #[default]
    Default,
    /// Written in an outer block (`global_defs`, the virtual server of a real server).
    Inherited(Span),
    /// Written in this block.
    Written(Span),
    /// Overridden by another setting (`state MASTER` clears `nopreempt`, strict mode clears authentication); a
    /// diagnostic explains why. The span is that of the other setting.
    Forced(Span),
}

impl Origin {
    /// Whether the setting is configured neither here nor in an outer block.
    pub const fn is_default(self) -> bool {
        matches!(self, Self::Default)
    }

    /// The span, if the setting is written in this block.
    pub const fn written_at(self) -> Option<Span> {
        match self {
            Self::Written(span) => Some(span),
            _ => None,
        }
    }

    /// The span that explains the value, if any.
    pub const fn span(self) -> Option<Span> {
        match self {
            Self::Default => None,
            Self::Inherited(span) | Self::Written(span) | Self::Forced(span) => Some(span),
        }
    }
}

/// The origins of a block's settings, by keyword. All values compare equal, so that moving a line is not a change on
/// reload.
#[derive(Clone, Default)]
pub struct Origins(Vec<(&'static str, Origin)>);

impl Origins {
    /// Where the value of a keyword came from.
    pub fn of(&self, keyword: &str) -> Origin {
        let found = self.0.iter().find(|(name, _)| *name == keyword);
        found.map_or(Origin::Default, |(_, origin)| *origin)
    }

    /// Records that the keyword was set at this span. `None` stands for an invalid value, and records nothing.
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

/// Omits the spans, so that a model prints the same before and after serialisation.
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

/// A source location that is ignored when two models are compared.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct NotCompared<T>(pub T);

impl<T> PartialEq for NotCompared<T> {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}
