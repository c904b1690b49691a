//! Stored formats and journals.

mod format_1;
mod subjects;
