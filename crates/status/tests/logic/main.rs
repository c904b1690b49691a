//! Stored formats and journals.

mod corpus;
mod format_1;
mod subjects;
