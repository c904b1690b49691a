//! Turns text into sections of lines and words, before any keyword is interpreted.

pub(crate) mod conditional;
pub(crate) mod lexer;
pub mod outline;
pub(crate) mod password;
pub(crate) mod pasted;
pub(crate) mod reader;
pub(crate) mod unset;
