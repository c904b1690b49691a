//! Runs Lua scripts as HAProxy does. No I/O: a script that must wait suspends, reports what it is waiting
//! for, and resumes with the result.
//!
//! ```text
//!   file ──load──► states: one for all threads, one for each ──► functions that it registered
//!                     │
//!    Run::go(host, answers) ──► Done(values) | Wait(for what) | Yield | Failed(why)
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
pub use engine::{Driven, Kept, Run, Scripts};

/// Whether the program was built with the interpreter.
pub const IS_THERE: bool = cfg!(feature = "engine");
/// What [`Step::Failed`] says of a module that HAProxy would have loaded: the function fails only here.
pub const ONLY_IN_C: &str = "is there, but modules in C are not supported";

/// The standard libraries that `tune.lua.openlibs` may leave out.
pub const LIBRARIES: [&str; 8] =
    ["table", "io", "os", "string", "math", "utf8", "package", "debug"];

/// What a script asks of its surroundings.
pub trait Host {
    /// Answers a call by its name.
    ///
    /// # Errors
    /// What the script is told: it ends there unless it catches that.
    fn call(&mut self, name: &str, args: Vec<Datum>) -> Result<Vec<Datum>, String>;
}

/// Writes a message of a script to standard error, while there is no log yet. `level`: as syslog has it.
pub fn say(level: i64, text: &str) {
    match level {
        ..=3 => log::error!("{text}"),
        4 => log::warn!("{text}"),
        5 | 6 => log::info!("{text}"),
        _ => log::debug!("{text}"),
    }
}

/// What scripts register functions for.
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

/// What a script has made of a line `filter lua.name`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Filter {
    /// Its name, without `lua.`.
    pub name: Arc<str>,
    /// Its number among those of its interpreter.
    pub number: i64,
}

/// A function that a script registered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Function {
    /// For what.
    pub kind: Kind,
    /// Its name, without `lua.`; an action has its place before that (`http-req name`), a command its words.
    pub name: Arc<str>,
    /// Where an action may stand (`tcp-req`, `http-req`, …), the mode of a service (`tcp`, `http`).
    pub places: Vec<String>,
    /// How many arguments an action takes.
    pub arguments: usize,
    /// What help says of a command.
    pub usage: String,
    /// All threads have one (`lua-load`), or each has its own.
    pub shared: bool,
}

/// `tune.lua.*`
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// Others have their turn after so many instructions.
    pub forced_yield: u32,
    /// Bytes that each state may use; 0: without limit.
    pub memory: usize,
    /// How long fetches, converters and actions may compute. `None`: without limit, for all three.
    pub session: Option<Duration>,
    /// Likewise, services.
    pub service: Option<Duration>,
    /// Likewise, tasks.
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
        let usual = Some(Duration::from_secs(4));
        Self {
            forced_yield: 10_000,
            memory: 0,
            session: usual,
            service: usual,
            task: None,
            paths: Vec::new(),
            closed: Vec::new(),
            may_fork: false,
        }
    }
}

/// How far a script got.
#[derive(Clone, Debug, PartialEq)]
pub enum Step {
    /// It is over, with these values.
    Done(Vec<Datum>),
    /// It waits for this, and wants its answer.
    Wait(String, Vec<Datum>),
    /// It has computed long enough for now.
    Yield,
    /// It failed.
    Failed(String),
}
