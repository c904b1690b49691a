//! One budget for all work that the file size does not bound: expanding definitions, sequences and includes, and
//! parsing the result. One unit is roughly the work for one byte of a line.

use findings::limits::Limit;
use findings::source::Span;

use super::{Frame, Preprocessor};
use crate::diagnostic::{Class, IntoDiagnostic, Preprocess};

/// Enough for a sequence of more than 60,000 real servers with a check each.
const MAX_WORK: usize = 256 << 20;

/// Assigning the next value to a sequence variable.
pub(super) const VARIABLE: usize = 256;
/// Matching a pattern, or opening a file.
pub(super) const PATH: usize = 4096;
/// Each byte of a file that is read again.
pub(super) const REREAD_BYTE: usize = 4;
/// Reporting a finding.
pub(super) const FINDING: usize = 1024;
/// An item of the tree.
pub(crate) const ITEM: usize = 128;
/// Each argument of an item.
pub(crate) const ARGUMENT: usize = 32;
/// An item with an unknown keyword, which is compared with all known ones.
pub(crate) const UNKNOWN_ITEM: usize = 16 << 10;

#[derive(Default)]
pub(super) struct Budget {
    pub(super) spent: usize,
    /// The current line comes from an expansion or from a file that is read again.
    pub(super) applies: bool,
}

impl Preprocessor<'_> {
    /// Whether the work for the current line is charged to the budget.
    pub(crate) const fn is_counting(&self) -> bool {
        self.budget.applies
    }

    /// Charges work to the budget. If it is exhausted, stops reading and returns `false`.
    pub(crate) fn spend(&mut self, work: usize) -> bool {
        self.budget.applies = true;
        self.budget.spent = self.budget.spent.saturating_add(work);
        if self.budget.spent > MAX_WORK {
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

    /// Reports that the budget is exhausted, and stops reading.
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
