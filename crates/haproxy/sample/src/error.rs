//! An error in an expression, with its position.

use std::ops::Range;

/// Something cannot be compiled.
#[derive(Clone, Debug, Default, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    /// Which of the words that were given, from 0.
    pub word: usize,
    /// The place in that word, in bytes.
    pub at: Range<usize>,
    /// What is wrong.
    pub message: String,
    /// What to do about it.
    pub help: Option<String>,
    /// What the texts quote that is no value: see [`findings::Finding::naming`].
    pub names: Vec<String>,
}

impl Error {
    pub(crate) fn new(at: Range<usize>, message: impl Into<String>) -> Self {
        Self { at, message: message.into(), ..Self::default() }
    }

    pub(crate) fn help(mut self, help: impl Into<String>) -> Self {
        self.help = Some(help.into());
        self
    }

    pub(crate) fn naming(mut self, name: &str) -> Self {
        self.names.push(name.to_owned());
        self
    }

    /// "did you mean", if a known word is close. Then `word` is a misspelt name, and no value.
    pub(crate) fn meant<'a>(
        mut self,
        word: &str,
        known: impl IntoIterator<Item = &'a str>,
    ) -> Self {
        if let Some(close) = findings::meant::closest(word, known) {
            self.help = Some(format!("did you mean '{close}'?"));
            self = self.naming(word).naming(close);
        }
        self
    }

    pub(crate) fn in_word(mut self, word: usize) -> Self {
        self.word = word;
        self
    }

    pub(crate) fn moved(mut self, by: usize) -> Self {
        self.at = self.at.start + by..self.at.end + by;
        self
    }
}

pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;
