//! One budget for all work that the file size does not bound: expanding definitions, sequences and includes, and
//! parsing the result. One unit is roughly the work for one byte of a line.

use findings::limits::Limit;
use findings::source::Span;

use super::{Frame, Preprocessor};
use crate::diagnostic::{Class, IntoDiagnostic, Preprocess};

/// Enough for a sequence of more than 60,000 real servers with a check each.
const MOST_WORK: usize = 256 << 20;

/// A variable of a sequence gets its next value.
pub(super) const VARIABLE: usize = 256;
/// A pattern is looked up, or a file is opened.
pub(super) const PATH: usize = 4096;
/// A byte of a file that was read before.
pub(super) const BYTE_AGAIN: usize = 4;
/// Something is reported.
pub(super) const FINDING: usize = 1024;
/// An item of the tree.
pub(crate) const ITEM: usize = 128;
/// One of its arguments.
pub(crate) const ARGUMENT: usize = 32;
/// An item whose keyword is unknown: it is compared with all that are known.
pub(crate) const UNKNOWN_ITEM: usize = 16 << 10;

/// What has been spent.
#[derive(Default)]
pub(super) struct Budget {
    pub(super) spent: usize,
    /// The line at hand is not just the next one of a file that is read for the first time.
    pub(super) applies: bool,
}

impl Preprocessor<'_> {
    /// Whether the work for the line at hand counts.
    pub(crate) const fn is_counting(&self) -> bool {
        self.budget.applies
    }

    /// Takes from the budget; at its end stops everything and returns `false`.
    pub(crate) fn spend(&mut self, work: usize) -> bool {
        self.budget.applies = true;
        self.budget.spent = self.budget.spent.saturating_add(work);
        if self.budget.spent > MOST_WORK {
            self.stop();
        }
        !self.diagnostics.is_stopped()
    }

    /// Counts words towards the size of the configuration.
    pub(crate) fn count_words(&mut self, words: usize, at: Span) {
        if let Err(limit) = self.size.add_words(words) {
            self.exceed(limit, at);
        }
    }

    /// Reports an exceeded limit, which stops the reading.
    pub(super) fn exceed(&mut self, limit: Limit, at: Span) {
        self.diagnostics.push(limit.finding().at(self.sources.outermost(at), ""));
    }

    /// Reports that too much is produced, and reads no further.
    pub(super) fn stop(&mut self) {
        let at = self.frames.iter().find_map(|frame| match frame {
            Frame::Lines { trail, .. } => self.sources.expansion(*trail).map(|step| step.used_at),
            Frame::Loop { used_at, .. } => Some(*used_at),
            Frame::File { .. } | Frame::Rest(_) => None,
        });
        self.frames.clear();
        let mut diagnostic = Preprocess::ExpansionLimit
            .error("definitions, sequences and includes produce too much text")
            .class(Class::CannotRun)
            .help("nothing after this point is read");
        if let Some(span) = at {
            diagnostic = diagnostic.at(self.sources.outermost(span), "from here");
        }
        self.diagnostics.stop(diagnostic);
    }
}
