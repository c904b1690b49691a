//! Parses keepalived.conf into a validated model, with diagnostics. Its only I/O is reading files.
//!
//! ```text
//!  path ──► files ──► preprocess ──► lexer ──► parser ──► tree ──► lower ──► model ──► checks
//!                     includes, @id,            │                    │         │         │
//!                     $DEF, ~SEQ                └──────── diagnostics ┴─────────┼─────────┘
//!                                                          │                   ▼
//!                                          findings::render, verdict        passing: as bytes
//! ```
//!
//! Start with [`load`]: it reads a file and everything that it includes into a
//! [`tree::Tree`] whose tokens carry their source locations.
#![forbid(unsafe_code)]

pub mod adverts;
pub mod api_settings;
pub mod bytes;
mod checker;
pub mod checks;
pub mod diagnostic;
pub mod files;
pub mod keywords;
mod lexer;
mod load;
pub mod lower;
pub mod model;
mod nesting;
pub mod pair;
mod parser;
pub mod passing;
mod preprocess;
pub mod tree;
pub mod verdict;

pub use load::{Loaded, Options, load, load_text};
pub use preprocess::digest_of_lines;
