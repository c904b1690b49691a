//! A finding: its message, severity, source locations and suggested fix.

use crate::Language;
use crate::meant::Guess;
use crate::source::Span;

/// The severity of a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Severity {
    /// It works, but could be improved.
    Advice,
    /// It works, but uses a keyword that has been replaced.
    Deprecated,
    /// Probably a mistake; the daemon continues.
    Warning,
    /// The line, value or block cannot be used as written.
    Error,
}

/// A source location with a short description.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Label {
    pub span: Span,
    /// A few words beside the underline; may be empty.
    pub text: String,
}

/// A replacement that would fix the problem.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Suggestion {
    /// What to replace; an empty span inserts.
    pub span: Span,
    pub replacement: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding<L: Language> {
    pub code: L::Code,
    pub severity: Severity,
    /// How the original program (Keepalived or HAProxy) treats it.
    pub class: L::Class,
    /// One sentence without a full stop.
    pub message: String,
    pub primary: Option<Label>,
    /// Related locations.
    pub secondary: Vec<Label>,
    /// Hints, one sentence each.
    pub help: Vec<String>,
    /// A replacement that can be shown, and applied by an editor.
    pub suggestion: Option<Suggestion>,
    /// Further replacements of the same fix: all are applied, or none.
    pub further: Vec<Suggestion>,
    /// The replacement is a guess that a person must review.
    pub is_guess: bool,
    /// Quoted names that are not values, and so may appear in a log: see [`Self::naming`].
    pub names: Vec<String>,
}

impl<L: Language> Finding<L> {
    /// A finding without a location yet.
    #[must_use]
    pub fn new(severity: Severity, code: impl Into<L::Code>, message: impl Into<String>) -> Self {
        Self::of(severity, code.into(), message.into())
    }

    pub(crate) fn of(severity: Severity, code: L::Code, message: String) -> Self {
        Self {
            code,
            severity,
            class: severity.into(),
            message,
            primary: None,
            secondary: Vec::new(),
            help: Vec::new(),
            suggestion: None,
            further: Vec::new(),
            is_guess: false,
            names: Vec::new(),
        }
    }

    #[must_use]
    pub fn error(code: impl Into<L::Code>, message: impl Into<String>) -> Self {
        Self::new(Severity::Error, code, message)
    }

    #[must_use]
    pub fn warning(code: impl Into<L::Code>, message: impl Into<String>) -> Self {
        Self::new(Severity::Warning, code, message)
    }

    #[must_use]
    pub fn deprecated(code: impl Into<L::Code>, message: impl Into<String>) -> Self {
        Self::new(Severity::Deprecated, code, message)
    }

    /// Advice that the original program does not give.
    #[must_use]
    pub fn advice(code: impl Into<L::Code>, message: impl Into<String>) -> Self {
        Self::new(Severity::Advice, code, message)
    }

    /// Sets how the original program treats it, if the severity does not imply that.
    #[must_use]
    pub fn class(mut self, class: L::Class) -> Self {
        self.class = class;
        self
    }

    /// Marks it as something that the original program does not report.
    #[must_use]
    pub fn unreported(self) -> Self {
        self.class(L::Class::default())
    }

    /// Sets the primary location. `text` is shown beside the underline and may be empty.
    #[must_use]
    pub fn at(mut self, span: Span, text: impl Into<String>) -> Self {
        self.primary = Some(Label { span, text: text.into() });
        self
    }

    /// Adds a related location.
    #[must_use]
    pub fn also(mut self, span: Span, text: impl Into<String>) -> Self {
        self.secondary.push(Label { span, text: text.into() });
        self
    }

    /// Adds a hint of one sentence.
    #[must_use]
    pub fn help(mut self, text: impl Into<String>) -> Self {
        self.help.push(text.into());
        self
    }

    /// Declares that a quoted text is a name: a path, an address, a section, a user or one of our keywords. A URL or a
    /// text with credentials still counts as a value.
    #[must_use]
    pub fn naming(mut self, name: impl Into<String>) -> Self {
        let name = name.into();
        let has_login = name.rsplit_once('@').is_some_and(|(login, _)| login.contains(':'));
        if !has_login && !name.contains("://") {
            self.names.push(name);
        }
        self
    }

    /// Suggests a replacement for `span`. Further calls add edits to the same fix.
    ///
    /// `standfast check --fix` applies it, so mark a fix that needs review with [`Self::needs_review`].
    #[must_use]
    pub fn suggest(mut self, span: Span, replacement: impl Into<String>) -> Self {
        let suggestion = Suggestion { span, replacement: replacement.into() };
        let location = |it: &Suggestion| (it.span.file, it.span.start, it.span.end);
        if self.suggestion.is_none() {
            self.suggestion = Some(suggestion);
        } else if self.edits().all(|it| location(it) != location(&suggestion)) {
            // A definition is edited only once, however often it is used.
            self.further.push(suggestion);
        }
        self
    }

    /// Suggests the word that was probably intended.
    #[must_use]
    pub fn suggest_guess(self, span: Span, guess: Guess<'_>) -> Self {
        let finding = self.suggest(span, guess.word).naming(guess.word);
        if guess.is_certain { finding } else { finding.needs_review() }
    }

    /// Marks the suggestion as a guess: it is shown, but never applied automatically.
    #[must_use]
    pub fn needs_review(mut self) -> Self {
        self.is_guess = true;
        self
    }

    /// All replacements, in the order in which they were suggested.
    pub fn edits(&self) -> impl Iterator<Item = &Suggestion> {
        self.suggestion.iter().chain(&self.further)
    }

    /// Passes the finding to a collector.
    pub fn report_to(self, collector: &mut impl Collector<L>) {
        collector.report(self);
    }
}

/// Collects findings.
pub trait Collector<L: Language> {
    fn report(&mut self, finding: Finding<L>);
}

impl<L: Language> Collector<L> for Vec<Finding<L>> {
    fn report(&mut self, finding: Finding<L>) {
        self.push(finding);
    }
}
