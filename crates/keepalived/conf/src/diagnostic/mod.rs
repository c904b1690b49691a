//! Findings about a keepalived.conf.
//!
//! Every kind of finding has a [`Code`]: a stable number and name, and a paragraph for
//! `--explain`. Each family of codes has its own submodule.

mod checks;
mod language;
mod pair;
mod password;
mod preprocess;
mod syntax;

use std::collections::HashSet;
use std::ops::Range;
use std::path::Path;
use std::sync::LazyLock;

pub use checks::{Addresses, Balancing, Election, Names, Scripts, Setup, Wording};
use findings::Severity;
pub use language::Language;
pub use pair::Pair;
pub use preprocess::Preprocess;
pub use syntax::Syntax;

use crate::keywords::{Block, Keyword};

/// One finding about a keepalived.conf.
pub type Diagnostic = findings::Finding<Keepalived>;

/// Collects the findings while a keepalived.conf is read.
pub(crate) type Diagnostics = findings::limits::Findings<Keepalived>;

impl findings::limits::Limited for Keepalived {
    const LIMIT: Code = Code::Preprocess(Preprocess::Limit);
    const LIMIT_CLASS: Class = Class::CannotRun;
}

/// Whether a finding reports an exceeded limit. The configuration is then incomplete, and must not be run.
#[must_use]
pub fn is_limit(diagnostic: &Diagnostic) -> bool {
    use Preprocess::{ExpansionLimit, IncludeLimit, Limit};
    matches!(diagnostic.code, Code::Preprocess(Limit | IncludeLimit | ExpansionLimit))
}

/// Creates a finding from a code: `Language::Conflict.error("…")`.
pub(crate) trait IntoDiagnostic: Into<Code> + Sized {
    fn error(self, message: impl Into<String>) -> Diagnostic {
        finding(Severity::Error, self.into(), message.into())
    }

    fn warning(self, message: impl Into<String>) -> Diagnostic {
        finding(Severity::Warning, self.into(), message.into())
    }

    fn deprecated(self, message: impl Into<String>) -> Diagnostic {
        finding(Severity::Deprecated, self.into(), message.into())
    }

    fn advice(self, message: impl Into<String>) -> Diagnostic {
        finding(Severity::Advice, self.into(), message.into())
    }
}

impl<C: Into<Code>> IntoDiagnostic for C {}

fn finding(severity: Severity, code: Code, message: String) -> Diagnostic {
    let finding = Diagnostic::new(severity, code, message);
    match code {
        Code::Syntax(_) | Code::Preprocess(_) | Code::Language(_) => finding,
        // Keepalived has no cross-line checks, so it does not report these.
        _ => finding.unreported(),
    }
}

// To add a family: create a submodule with `findings::family! {…}`, re-export it above, and list it here.
findings::codes!(
    Syntax, Preprocess, Language, Names, Election, Addresses, Scripts, Wording, Setup, Pair,
    Balancing
);

/// The [`findings::Language`] of keepalived.conf.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Keepalived;

impl findings::Language for Keepalived {
    type Code = Code;
    type Class = Class;

    const PROGRAM: &'static str = "keepalived";

    const NAMING: &'static [&'static str] = &[
        "announce_instance",
        "bfd_instance",
        "interface",
        "track_file",
        "track_script",
        "virtual_server_group",
        "vrrp_instance",
        "vrrp_script",
        "vrrp_sync_group",
        "vrrp_track_file",
        "vrrp_track_process",
    ];

    fn is_keyword(word: &str) -> bool {
        !crate::keywords::blocks_with(word).is_empty()
    }

    fn is_own_word(word: &str) -> bool {
        static CHOICES: LazyLock<HashSet<String>> = LazyLock::new(|| {
            let keywords = crate::keywords::blocks().flat_map(Block::keywords);
            let lists: Vec<_> =
                keywords.map(Keyword::grammar).filter(|it| it.contains('|')).collect();
            lists.iter().flat_map(|it| it.split([' ', '|', '[', ']'])).map(str::to_owned).collect()
        });
        CHOICES.contains(word)
    }

    /// These quote only a character, or names: of blocks, interfaces, addresses and files.
    fn is_logged_whole(code: Code) -> bool {
        matches!(
            code,
            Code::Syntax(Syntax::OddSpace | Syntax::PastedCharacter)
                | Code::Preprocess(Preprocess::IncludeMissing | Preprocess::IncludeLoop)
                | Code::Language(
                    Language::Conflict
                        | Language::DefaultUsed
                        | Language::DefinedLater
                        | Language::DuplicateEntry
                        | Language::DuplicateName
                        | Language::DuplicateVrid
                        | Language::FamilyMismatch
                        | Language::Incomplete
                        | Language::UnknownName
                )
                | Code::Names(_)
                | Code::Election(_)
                | Code::Addresses(_)
                | Code::Setup(Setup::NoTrackedDirectory | Setup::UnusableApiCertificate)
                | Code::Balancing(Balancing::ClientKey | Balancing::CaFile)
        )
    }

    fn password(line: &str) -> Option<Range<usize>> {
        password::of(line)
    }

    /// `(FILE: Line N) message`, as Keepalived writes it.
    fn log_line(path: &Path, line: u32, message: &str) -> String {
        format!("({}: Line {line}) {message}", path.display())
    }
}

/// How Keepalived's `-t` treats a finding, in increasing severity. [`crate::verdict`] computes the exit status.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Default)]
pub enum Class {
    /// Keepalived does not report it. Exit 0.
    #[default]
    Unnoticed,
    /// An error, warning or deprecation after which Keepalived continues. Exit 5.
    Complaint,
    /// A script that would be run without script security. Exit 6.
    ScriptSecurity,
    /// A file is missing or unreadable, or a checked include failed. Exit 6.
    Unreadable,
    /// The configuration cannot run. Exit 4.
    CannotRun,
    /// Keepalived exits immediately, as for a missing argument. Exit 2.
    Fatal,
}

impl From<Severity> for Class {
    fn from(severity: Severity) -> Self {
        match severity {
            Severity::Advice => Self::Unnoticed,
            Severity::Deprecated | Severity::Warning | Severity::Error => Self::Complaint,
        }
    }
}
