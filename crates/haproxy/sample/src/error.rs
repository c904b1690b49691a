//! An error in an expression, with its position.

use std::ops::Range;

/// A compile error.
#[derive(Clone, Debug, Default, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    /// The index of the word that has the error.
    pub word: usize,
    /// The byte range within that word.
    pub at: Range<usize>,
    pub message: String,
    /// A hint on how to fix it.
    pub help: Option<String>,
    /// Quoted names that may appear in logs: see [`findings::Finding::naming`].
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

    /// Adds "did you mean" if a known word is similar. `word` is then a misspelt name, not a value.
    pub(crate) fn suggest_similar<'a>(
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
