//! Limits that bound the time and memory spent on a configuration, and the list of findings that enforces them.

use std::collections::HashMap;
use std::fmt;
use std::ops::{Deref, DerefMut};

use crate::source::SourceMap;
use crate::{CodeInfo, Collector, Finding, Language, Severity};

/// Reading stops after this many errors. Of any other kind of finding, this many are listed.
pub const MAX_FINDINGS: usize = 10_000;
/// Of one kind, this many findings are shown for one line.
pub const MAX_PER_LINE: usize = 100;
/// The size of all files of a configuration together. A file counts each time that it is read.
pub const MAX_BYTES: usize = 64 << 20;
/// The words of a configuration, after expansion and without comments. Memory grows with them.
pub const MAX_WORDS: usize = 2_000_000;

/// A language whose configurations are refused beyond the limits.
pub trait Limited: Language {
    /// The code of the error that reports an exceeded [`Limit`].
    const LIMIT: Self::Code;
    /// The class of that error.
    const LIMIT_CLASS: Self::Class;
}

/// A limit that a configuration exceeds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    /// [`MAX_FINDINGS`]
    Errors,
    /// [`MAX_BYTES`]
    Bytes,
    /// [`MAX_WORDS`]
    Words,
    /// A line is longer than this many bytes.
    Line(usize),
    /// This construct is nested deeper than this many levels.
    Nesting(&'static str, usize),
}

impl Limit {
    /// The error that reports it. Adding it to [`Findings`] stops the reading.
    #[must_use]
    pub fn finding<L: Limited>(self) -> Finding<L> {
        let message = format!("{self}; reading stops here");
        Finding::of(Severity::Error, L::LIMIT, message).class(L::LIMIT_CLASS)
    }
}

impl fmt::Display for Limit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Errors => write!(f, "the configuration has more than {MAX_FINDINGS} errors"),
            Self::Bytes => write!(f, "the configuration is larger than {} MiB", MAX_BYTES >> 20),
            Self::Words => write!(f, "the configuration has more than {MAX_WORDS} words"),
            Self::Line(bytes) => write!(f, "the line is longer than {} KiB", bytes >> 10),
            Self::Nesting(what, levels) => {
                write!(f, "{what} is nested deeper than {levels} levels")
            }
        }
    }
}

/// How much of a configuration has been read.
#[derive(Clone, Copy, Debug, Default)]
pub struct Size {
    bytes: usize,
    words: usize,
}

impl Size {
    /// Counts a file.
    ///
    /// # Errors
    /// The total exceeds [`MAX_BYTES`].
    pub fn add_bytes(&mut self, bytes: usize) -> Result<(), Limit> {
        self.bytes += bytes;
        if self.bytes > MAX_BYTES { Err(Limit::Bytes) } else { Ok(()) }
    }

    /// Counts the words of a line.
    ///
    /// # Errors
    /// The total exceeds [`MAX_WORDS`].
    pub fn add_words(&mut self, words: usize) -> Result<(), Limit> {
        self.words += words;
        if self.words > MAX_WORDS { Err(Limit::Words) } else { Ok(()) }
    }
}

/// The findings of a configuration, bounded by [`MAX_FINDINGS`].
///
/// Each combination of code, severity and class other than errors has its own quota. A flood of one warning therefore
/// hides neither an error nor another warning, and never changes an exit status.
#[derive(Clone, Debug)]
pub struct Findings<L: Limited> {
    list: Vec<Finding<L>>,
    errors: usize,
    quotas: Vec<Quota<L>>,
    is_last_listed: bool,
    is_stopped: bool,
}

/// The findings of one kind that are not errors.
#[derive(Clone, Debug)]
struct Quota<L: Language> {
    kind: (L::Code, Severity, L::Class),
    count: usize,
    first_omitted: Option<Finding<L>>,
}

impl<L: Limited> Findings<L> {
    /// Adds a finding, unless its quota is used up or the reading has stopped.
    pub fn push(&mut self, finding: Finding<L>) {
        self.is_last_listed = false;
        if self.is_stopped {
            return;
        }
        if finding.code == L::LIMIT {
            return self.stop(finding);
        }
        if finding.severity == Severity::Error {
            self.errors += 1;
            if self.errors > MAX_FINDINGS {
                return self.stop(Finding { primary: finding.primary, ..Limit::Errors.finding() });
            }
        } else {
            let quota = self.quota(&finding);
            quota.count += 1;
            if quota.count > MAX_FINDINGS {
                quota.first_omitted.get_or_insert(finding);
                return;
            }
        }
        self.list.push(finding);
        self.is_last_listed = true;
    }

    /// Moves all of `findings` into the list.
    pub fn append(&mut self, findings: &mut Vec<Finding<L>>) {
        self.extend(findings.drain(..));
    }

    /// Adds the error that stops the reading. Later findings are dropped: they would describe a truncated text.
    pub fn stop(&mut self, finding: Finding<L>) {
        if !std::mem::replace(&mut self.is_stopped, true) {
            self.list.push(finding);
        }
    }

    /// Whether a limit was exceeded. The caller must read no further and refuse the configuration.
    #[must_use]
    pub fn is_stopped(&self) -> bool {
        self.is_stopped
    }

    /// The finding that was pushed last, unless it was dropped.
    pub fn last_mut(&mut self) -> Option<&mut Finding<L>> {
        self.list.last_mut().filter(|_| self.is_last_listed)
    }

    /// The listed findings, and for each exceeded quota one that counts the omitted ones.
    #[must_use]
    pub fn into_vec(mut self) -> Vec<Finding<L>> {
        for Quota { kind: (code, severity, class), count, first_omitted } in self.quotas {
            let Some(Finding { primary, .. }) = first_omitted else { continue };
            let message =
                format!("further findings of this kind omitted: {}", count - MAX_FINDINGS);
            self.list.push(Finding { primary, class, ..Finding::of(severity, code, message) });
        }
        self.list
    }

    fn quota(&mut self, finding: &Finding<L>) -> &mut Quota<L> {
        let kind = (finding.code, finding.severity, finding.class);
        let index = self.quotas.iter().position(|it| it.kind == kind).unwrap_or_else(|| {
            self.quotas.push(Quota { kind, count: 0, first_omitted: None });
            self.quotas.len() - 1
        });
        &mut self.quotas[index]
    }
}

impl<L: Limited> Default for Findings<L> {
    fn default() -> Self {
        let (list, quotas) = (Vec::new(), Vec::new());
        Self { list, errors: 0, quotas, is_last_listed: false, is_stopped: false }
    }
}

impl<L: Limited> Deref for Findings<L> {
    type Target = [Finding<L>];

    fn deref(&self) -> &Self::Target {
        &self.list
    }
}

impl<L: Limited> DerefMut for Findings<L> {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.list
    }
}

impl<L: Limited> Extend<Finding<L>> for Findings<L> {
    fn extend<I: IntoIterator<Item = Finding<L>>>(&mut self, findings: I) {
        findings.into_iter().for_each(|finding| self.push(finding));
    }
}

impl<L: Limited> Collector<L> for Findings<L> {
    fn report(&mut self, finding: Finding<L>) {
        self.push(finding);
    }
}

/// Applies [`MAX_PER_LINE`] before findings are shown. Showing one takes time for its whole line.
pub fn limit_per_line<L: Language>(findings: &mut Vec<Finding<L>>, sources: &SourceMap) {
    if findings.len() <= MAX_PER_LINE {
        return;
    }
    let mut classes: HashMap<_, Vec<(L::Class, usize)>> = HashMap::new();
    findings.retain_mut(|finding| {
        let Some(span) = finding.primary.as_ref().map(|label| label.span) else { return true };
        let info: CodeInfo = finding.code.into();
        let key = (span.file, sources.location(span).line, info.id, finding.severity);
        let counts = classes.entry(key).or_default();
        let index = counts.iter().position(|it| it.0 == finding.class).unwrap_or_else(|| {
            counts.push((finding.class, 0));
            counts.len() - 1
        });
        counts[index].1 += 1;
        if counts[index].1 == MAX_PER_LINE + 1 {
            let message = "further findings of this kind on this line are omitted".to_owned();
            let note = Finding::<L>::of(finding.severity, finding.code, message);
            *finding = note.class(finding.class).at(span, "");
        }
        counts[index].1 <= MAX_PER_LINE + 1
    });
}
