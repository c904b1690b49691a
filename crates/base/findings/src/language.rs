//! The trait that a configuration language implements so that its findings can be created and rendered.

use std::fmt::Debug;
use std::ops::Range;
use std::path::Path;

use crate::{CodeInfo, Severity};

/// A configuration language, taken over from a program whose users know its messages.
pub trait Language: Copy + Debug + Eq + 'static {
    /// The closed list of codes; [`codes!`](crate::codes) makes it.
    type Code: Copy + Debug + Eq + Into<CodeInfo>;

    /// What the program that the language comes from makes of a finding. The default is that it does
    /// not mention it; `From` tells what it makes of most findings of a severity.
    type Class: Copy + Debug + Default + Eq + From<Severity>;

    /// The name of that program. In JSON, the field of this name tells whether it complains too.
    const PROGRAM: &'static str;

    /// The keywords whose argument names something, such as a section. Names appear in logs and metrics.
    const NAMING: &'static [&'static str] = &[];

    /// Whether the grammar has this word.
    fn is_keyword(word: &str) -> bool;

    /// Whether another table of the language has this word, as a function or as one of a keyword's choices. Logs quote it,
    /// unless it is a password.
    fn is_own_word(_: &str) -> bool {
        false
    }

    /// Whether the message of such a finding is logged whole, because it quotes no value. Its help may quote one.
    fn is_logged_whole(_: Self::Code) -> bool {
        false
    }

    /// Where a line has the value of a keyword that takes a password. Terminals show stars there.
    fn password(line: &str) -> Option<Range<usize>>;

    /// A finding in one line of a log, in the form that the program's users look for.
    fn log_line(path: &Path, line: u32, message: &str) -> String;
}
