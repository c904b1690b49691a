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
}

impl Error {
    pub(crate) fn new(at: Range<usize>, message: impl Into<String>) -> Self {
        Self { word: 0, at, message: message.into(), help: None }
    }

    pub(crate) fn help(mut self, help: impl Into<String>) -> Self {
        self.help = Some(help.into());
        self
    }

    /// "did you mean", if a known word is close.
    pub(crate) fn meant<'a>(
        mut self,
        word: &str,
        known: impl IntoIterator<Item = &'a str>,
    ) -> Self {
        if let Some(close) = findings::meant::closest(word, known) {
            self.help = Some(format!("did you mean '{close}'?"));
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
