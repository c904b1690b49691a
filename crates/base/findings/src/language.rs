//! The trait that a configuration language implements so that its findings can be created and rendered.

use std::fmt::Debug;
use std::ops::Range;
use std::path::Path;

use crate::{CodeInfo, Severity};

/// The configuration language of an existing program, whose messages its users know.
pub trait Language: Copy + Debug + Eq + 'static {
    /// The closed list of codes; [`codes!`](crate::codes) makes it.
    type Code: Copy + Debug + Eq + Into<CodeInfo>;

    /// How the original program treats a finding. The default means that it does not report it; `From` gives the usual
    /// class for a severity.
    type Class: Copy + Debug + Default + Eq + From<Severity>;

    /// The name of that program. In JSON, the field of this name is true if the program reports the finding too.
    const PROGRAM: &'static str;

    /// The keywords whose argument names something, such as a section. Names appear in logs and metrics.
    const NAMING: &'static [&'static str] = &[];

    /// Whether the grammar has this word.
    fn is_keyword(word: &str) -> bool;

    /// Whether another table of the language has this word, as a function or as one of a keyword's choices. Logs quote
    /// it, unless it is a password.
    fn is_own_word(_: &str) -> bool {
        false
    }

    /// Whether the message of such a finding is logged whole, because it quotes no value. Its help may quote one.
    fn is_logged_whole(_: Self::Code) -> bool {
        false
    }

    /// The range of a password in a line. Terminals show asterisks instead.
    fn password(line: &str) -> Option<Range<usize>>;

    /// Formats a finding as one log line, in the format that the program's users search for.
    fn log_line(path: &Path, line: u32, message: &str) -> String;
}
