//! A finding: its message, severity, source locations and suggested fix.

use crate::Language;
use crate::meant::Guess;
use crate::source::Span;

/// How bad it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Severity {
    /// Works, and could be better.
    Advice,
    /// Works, by a word that has been replaced by another.
    Deprecated,
    /// Probably not what was meant; the daemon goes on.
    Warning,
    /// Wrong: the line, the value or the block is not taken as written.
    Error,
}

/// A place and what is there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Label {
    /// The place.
    pub span: Span,
    /// A few words beside the underline; may be empty.
    pub text: String,
}

/// Text that would put it right.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Suggestion {
    /// What to replace; an empty span inserts.
    pub span: Span,
    /// By what.
    pub replacement: String,
}

/// One finding.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding<L: Language> {
    /// Which kind of finding.
    pub code: L::Code,
    /// How bad.
    pub severity: Severity,
    /// What the program that the language comes from makes of it.
    pub class: L::Class,
    /// One sentence without a full stop.
    pub message: String,
    /// Where.
    pub primary: Option<Label>,
    /// Other places that explain it.
    pub secondary: Vec<Label>,
    /// What to know or to do, a sentence each.
    pub help: Vec<String>,
    /// A replacement that can be shown, and applied by an editor.
    pub suggestion: Option<Suggestion>,
    /// Other replacements that belong to it: all are made, or none.
    pub further: Vec<Suggestion>,
    /// The replacement is a guess: somebody has to look at it first.
    pub is_guess: bool,
    /// What its sentences quote that is no value, and so may appear in a log: see [`Self::naming`].
    pub names: Vec<String>,
}

impl<L: Language> Finding<L> {
    /// A finding without a place yet.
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

    /// An error.
    #[must_use]
    pub fn error(code: impl Into<L::Code>, message: impl Into<String>) -> Self {
        Self::new(Severity::Error, code, message)
    }

    /// A warning.
    #[must_use]
    pub fn warning(code: impl Into<L::Code>, message: impl Into<String>) -> Self {
        Self::new(Severity::Warning, code, message)
    }

    /// A deprecated word.
    #[must_use]
    pub fn deprecated(code: impl Into<L::Code>, message: impl Into<String>) -> Self {
        Self::new(Severity::Deprecated, code, message)
    }

    /// Advice of our own.
    #[must_use]
    pub fn advice(code: impl Into<L::Code>, message: impl Into<String>) -> Self {
        Self::new(Severity::Advice, code, message)
    }

    /// Sets what the original program makes of it, where the severity does not tell.
    #[must_use]
    pub fn class(mut self, class: L::Class) -> Self {
        self.class = class;
        self
    }

    /// The original program does not mention this.
    #[must_use]
    pub fn unnoticed(self) -> Self {
        self.class(L::Class::default())
    }

    /// Points at the place; `text` stands beside the underline and may be empty.
    #[must_use]
    pub fn at(mut self, span: Span, text: impl Into<String>) -> Self {
        self.primary = Some(Label { span, text: text.into() });
        self
    }

    /// Points at another place that explains it.
    #[must_use]
    pub fn also(mut self, span: Span, text: impl Into<String>) -> Self {
        self.secondary.push(Label { span, text: text.into() });
        self
    }

    /// Adds a sentence on what to know or to do.
    #[must_use]
    pub fn help(mut self, text: impl Into<String>) -> Self {
        self.help.push(text.into());
        self
    }

    /// Declares a text of its sentences to be a name: a path, an address, a section, a user or one of our own words.
    /// A URL or a login in place of a name is still a value.
    #[must_use]
    pub fn naming(mut self, name: impl Into<String>) -> Self {
        let name = name.into();
        let has_login = name.rsplit_once('@').is_some_and(|(login, _)| login.contains(':'));
        if !has_login && !name.contains("://") {
            self.names.push(name);
        }
        self
    }

    /// Offers text to put instead of `span`. A second one belongs to the first: both are needed.
    ///
    /// `standfast check --fix` writes it: say with [`Self::unsure`] what nobody would take without a
    /// second thought.
    #[must_use]
    pub fn suggest(mut self, span: Span, replacement: impl Into<String>) -> Self {
        let suggestion = Suggestion { span, replacement: replacement.into() };
        let place = |it: &Suggestion| (it.span.file, it.span.start, it.span.end);
        if self.suggestion.is_none() {
            self.suggestion = Some(suggestion);
        } else if self.edits().all(|it| place(it) != place(&suggestion)) {
            // What a definition says is written in one place, however often it is used.
            self.further.push(suggestion);
        }
        self
    }

    /// Offers a word that was probably meant.
    #[must_use]
    pub fn suggest_guess(self, span: Span, guess: Guess<'_>) -> Self {
        let finding = self.suggest(span, guess.word).naming(guess.word);
        if guess.is_certain { finding } else { finding.unsure() }
    }

    /// What is offered may be wrong: it is shown, and only people write it.
    #[must_use]
    pub fn unsure(mut self) -> Self {
        self.is_guess = true;
        self
    }

    /// Every replacement, in the order in which they were offered.
    pub fn edits(&self) -> impl Iterator<Item = &Suggestion> {
        self.suggestion.iter().chain(&self.further)
    }

    /// Hands it to whoever collects findings.
    pub fn report_to(self, collector: &mut impl Collector<L>) {
        collector.report(self);
    }
}

/// Collects findings.
pub trait Collector<L: Language> {
    /// Takes one more.
    fn report(&mut self, finding: Finding<L>);
}

impl<L: Language> Collector<L> for Vec<Finding<L>> {
    fn report(&mut self, finding: Finding<L>) {
        self.push(finding);
    }
}
