//! Journals that earlier versions wrote.

mod format_1;
