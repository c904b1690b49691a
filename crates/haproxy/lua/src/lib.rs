//! Runs Lua scripts as HAProxy does. No I/O: a script that must wait suspends, reports what it is waiting
//! for, and resumes with the result.
//!
//! ```text
//!   file ──load──► states: one shared, and one per thread ──► functions that it registered
//!                     │
//!    Run::step(host, values) ──► Done(values) | Wait(for what) | Yield | Failed(why)
//!        ▲    │ calls
//!        │    └──► Host: calls into the proxy, which return immediately
//!        └──────── the caller waits, then resumes the script
//! ```
//!
//! The classes that scripts see (`core`, `TXN`, `HTTP`, `Socket`, …) are written in Lua, in `script/`.
//! They reach the proxy through named [`Host`] calls and through waits.
#![forbid(unsafe_code)]

mod datum;
#[cfg(feature = "engine")]
mod engine;
#[cfg(not(feature = "engine"))]
#[path = "absent.rs"]
mod engine;
#[cfg(feature = "engine")]
mod helper;
#[cfg(feature = "engine")]
mod pattern;
#[cfg(all(test, feature = "engine"))]
mod tests;

use std::sync::Arc;
use std::time::Duration;

pub use datum::{Datum, Handle, Headers};
pub use engine::{Driven, Run, Scripts, StoredValue};

/// Whether the program was built with the interpreter.
pub const IS_AVAILABLE: bool = cfg!(feature = "engine");
/// Part of the [`Step::Failed`] message for a C module that HAProxy would have loaded.
pub const ONLY_IN_C: &str = "is there, but modules in C are not supported";

/// The standard libraries that `tune.lua.openlibs` may leave out.
pub const LIBRARIES: [&str; 8] =
    ["table", "io", "os", "string", "math", "utf8", "package", "debug"];

/// The proxy functions that scripts can call.
pub trait Host {
    /// Handles the call `name`.
    ///
    /// # Errors
    /// The message is raised as a Lua error in the script.
    fn call(&mut self, name: &str, args: Vec<Datum>) -> Result<Vec<Datum>, String>;
}

/// Writes a script's message to standard error, before logging is set up. `level` is a syslog severity.
pub fn log_message(level: i64, text: &str) {
    match level {
        ..=3 => log::error!("{text}"),
        4 => log::warn!("{text}"),
        5 | 6 => log::info!("{text}"),
        _ => log::debug!("{text}"),
    }
}

/// The kinds of functions that scripts can register.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A rule: `http-request lua.name`.
    Action,
    /// `lua.name(args)` in an expression.
    Fetch,
    /// A converter: `,lua.name(args)`.
    Converter,
    /// `use-service lua.name`
    Service,
    /// A command of the runtime API.
    Command,
    /// `filter lua.name`
    Filter,
}

/// A configured instance of `filter lua.name`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Filter {
    /// Its name, without `lua.`.
    pub name: Arc<str>,
    /// Its number among the filters of its interpreter.
    pub number: i64,
}

/// A function that a script registered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Function {
    pub kind: Kind,
    /// Its name, without `lua.`. An action has its rule set as a prefix (`http-req name`); a command is its keywords.
    pub name: Arc<str>,
    /// The rule sets of an action (`tcp-req`, `http-req`, …), or the mode of a service (`tcp`, `http`).
    pub contexts: Vec<String>,
    /// How many arguments an action takes.
    pub arguments: usize,
    /// The help text of a command.
    pub usage: String,
    /// It is in the shared interpreter (`lua-load`), not in the per-thread ones.
    pub shared: bool,
}

/// `tune.lua.*`
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// The number of instructions after which a script yields.
    pub forced_yield: u32,
    /// Bytes that each state may use; 0: without limit.
    pub memory: usize,
    /// The execution time limit of fetches, converters and actions. `None`: unlimited, here and below.
    pub session: Option<Duration>,
    /// The execution time limit of services.
    pub service: Option<Duration>,
    /// The execution time limit of tasks.
    pub task: Option<Duration>,
    /// `lua-prepend-path`: patterns, and whether they are for `package.cpath`.
    pub paths: Vec<(String, bool)>,
    /// The [`LIBRARIES`] that scripts do not get.
    pub closed: Vec<&'static str>,
    /// `insecure-fork-wanted`: programs may be started after the configuration is loaded, too.
    pub may_fork: bool,
}

impl Default for Settings {
    fn default() -> Self {
        let default_limit = Some(Duration::from_secs(4));
        Self {
            forced_yield: 10_000,
            memory: 0,
            session: default_limit,
            service: default_limit,
            task: None,
            paths: Vec::new(),
            closed: Vec::new(),
            may_fork: false,
        }
    }
}

/// The result of running a script for one step.
#[derive(Clone, Debug, PartialEq)]
pub enum Step {
    /// The function returned these values.
    Done(Vec<Datum>),
    /// The script waits for the result of this operation.
    Wait(String, Vec<Datum>),
    /// The script has used up its time slice.
    Yield,
    Failed(String),
}
