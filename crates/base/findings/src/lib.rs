//! Language-independent diagnostics for configuration files: source maps, findings, and their rendering
//! as text, JSON and log lines.
//!
//! ```text
//!  files ──► source map ──► (a language: words with spans) ──► findings ──► text, JSON, log lines
//! ```
//!
//! A language provides its codes ([`family!`], [`codes!`]) and one `impl` of [`Language`];
//! `tests/second_language.rs` is a small example.
#![forbid(unsafe_code)]

mod code;
pub mod files;
mod finding;
mod language;
pub mod limits;
pub mod meant;
pub mod pasted;
mod public;
pub mod render;
pub mod repeated;
pub mod source;

pub use code::CodeInfo;
pub use finding::{Collector, Finding, Label, Severity, Suggestion};
pub use language::Language;
pub use public::{Public, declare_names};
