//! Checks of files, and timelines of fuzzed journals.

mod corpus;
mod files;
