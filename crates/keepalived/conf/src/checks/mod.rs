//! Semantic checks across the whole configuration, one module per family.
//!
//! ```text
//!  tree ──────┐
//!  model ─────┼──► names, election, addresses, scripts, wording, setup, balancing ──► findings
//!  host ───────┘    (interfaces, scripts, file modes: through [`Environment`], or unknown)
//! ```
//!
//! Problems within a single line or block are reported earlier, during lowering.

mod addresses;
mod balancing;
pub(crate) mod election;
mod names;
mod scripts;
pub(crate) mod setup;
mod tls_files;
mod wording;

use std::path::Path;

use findings::source::SourceMap;
use probe::regex::Pattern;
use probe::tls;

use crate::diagnostic::{Diagnostic, Diagnostics};
use crate::model::{Command, Global, Model, Network};
use crate::tree::Tree;

pub use scripts::commands_of;

/// What is known of an interface.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Interface {
    /// Nothing: nobody looked.
    #[default]
    Unknown,
    /// There is no such interface.
    Missing,
    /// It exists.
    Present {
        /// Its own addresses: not those that a virtual router added.
        addresses: Vec<Network>,
    },
}

/// Why a script is not as it should be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScriptProblem {
    /// It does not exist or may not be executed: it is not run.
    NotRunnable,
    /// Its user or group does not exist: it is not run.
    NoUser,
    /// The interpreter in its first line does not exist: each run fails.
    NoInterpreter,
    /// It is text without a `#!` line: `/bin/sh` runs it.
    NoFirstLine,
    /// Somebody other than root may change what root runs.
    Insecure,
    /// Its path is relative.
    Relative,
    /// It contains shell syntax that no shell reads.
    ShellSyntax,
    /// Worth mentioning, no more.
    Remark,
}

/// One finding about a script.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScriptFinding {
    /// What kind.
    pub problem: ScriptProblem,
    /// A sentence without a full stop: what was found.
    pub message: String,
    /// What to do about it.
    pub remedy: String,
}

/// What is known of a script.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Script {
    /// Whether it would be run as root.
    pub as_root: bool,
    /// What is wrong with it.
    pub findings: Vec<ScriptFinding>,
}

/// Answers what a configuration does not say itself. Every answer may be "unknown": then the
/// checks that need it are left out.
pub trait Environment {
    /// An interface.
    fn interface(&self, _name: &str) -> Interface {
        Interface::Unknown
    }

    /// What a script line comes to, with the user and the security settings of `global`.
    fn script(&self, _command: &Command, _global: &Global) -> Option<Script> {
        None
    }

    /// The beginning of a program, if it is a text.
    fn script_text(&self, _program: &Path) -> Option<String> {
        None
    }

    /// Whether a path leads to the file from which the VRRP daemon runs.
    fn is_daemon_file(&self, _path: &Path) -> bool {
        false
    }

    /// Why a regular expression cannot be used, if it cannot.
    fn regex(&self, _regex: &Pattern) -> Option<String> {
        None
    }

    /// Why the files of a TLS client cannot be used, if they cannot.
    fn tls_files(&self, _tls: &tls::Settings) -> Option<tls::TlsFailure> {
        None
    }

    /// Why a file holds no usable token of the API, if it does not.
    fn token(&self, _path: &Path) -> Option<String> {
        None
    }

    /// Whether it is known that nothing has this path.
    fn is_missing(&self, _path: &Path) -> bool {
        false
    }

    /// The permission bits of a file that was read (`0o7777`).
    fn mode(&self, _path: &Path) -> Option<u32> {
        None
    }
}

/// Knows nothing: for files that belong to another machine.
#[derive(Clone, Copy, Debug, Default)]
pub struct Elsewhere;

impl Environment for Elsewhere {}

/// What the checks look at.
pub(crate) struct Subject<'a> {
    pub(crate) tree: &'a Tree,
    pub(crate) model: &'a Model,
    pub(crate) sources: &'a SourceMap,
    pub(crate) environment: &'a dyn Environment,
}

/// Runs every check.
#[must_use]
pub fn check(
    tree: &Tree,
    model: &Model,
    sources: &SourceMap,
    environment: &dyn Environment,
) -> Vec<Diagnostic> {
    let subject = Subject { tree, model, sources, environment };
    let mut found = Diagnostics::default();
    for check in [
        names::check,
        election::check,
        addresses::check,
        scripts::check,
        wording::check,
        setup::check,
        balancing::check,
        tls_files::check,
    ] {
        check(&subject, &mut found);
    }
    found.into_vec()
}
