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

use crate::diagnostic::{Diagnostic, Diagnostics};
use crate::model::{Command, Global, Model, Network};
use crate::tree::Tree;

pub use scripts::commands_of;

/// The state of an interface on the host.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Interface {
    /// The host was not examined.
    #[default]
    Unknown,
    Missing,
    Present {
        /// Its own addresses: not those that a virtual router added.
        addresses: Vec<Network>,
    },
}

/// A problem with a script.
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
    /// A user other than root can modify a script that root runs.
    Insecure,
    /// Its path is relative.
    Relative,
    /// It contains shell syntax, but is not run by a shell.
    ShellSyntax,
    /// Informational only.
    Remark,
}

/// One finding about a script.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScriptFinding {
    pub problem: ScriptProblem,
    /// The description, without a full stop.
    pub message: String,
    /// The suggested fix.
    pub remedy: String,
}

/// The result of examining a script on the host.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Script {
    /// Whether it would be run as root.
    pub as_root: bool,
    pub findings: Vec<ScriptFinding>,
}

/// Host information for the checks. Every method may return "unknown", which skips the checks that need it.
pub trait Environment {
    fn interface(&self, _name: &str) -> Interface {
        Interface::Unknown
    }

    /// Examines a script, applying the user and the security settings of `global`.
    fn script(&self, _command: &Command, _global: &Global) -> Option<Script> {
        None
    }

    /// The start of a program, if it is a text file.
    fn script_text(&self, _program: &Path) -> Option<String> {
        None
    }

    /// Whether a path leads to the file from which the VRRP daemon runs.
    fn is_daemon_file(&self, _path: &Path) -> bool {
        false
    }

    /// The error, if a regular expression is unusable.
    fn regex(&self, _regex: &Pattern) -> Option<String> {
        None
    }

    /// The error, if the files of a TLS client are unusable.
    fn tls_files(&self, _tls: &tls::Settings) -> Option<tls::TlsFailure> {
        None
    }

    /// The error, if a file holds no usable API token.
    fn token(&self, _path: &Path) -> Option<String> {
        None
    }

    /// Whether the path is known not to exist.
    fn is_missing(&self, _path: &Path) -> bool {
        false
    }

    /// The permission bits of a file that was read (`0o7777`).
    fn mode(&self, _path: &Path) -> Option<u32> {
        None
    }
}

/// An environment without host information, for the files of another machine.
#[derive(Clone, Copy, Debug, Default)]
pub struct NoEnvironment;

impl Environment for NoEnvironment {}

/// The input of the checks.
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
