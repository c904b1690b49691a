//! Terminal output: colours, width, whether configuration values are shown, and no control characters.

use std::io::IsTerminal;

pub use process::output::{allow_colours, escape_controls};
use serde::{Deserialize, Serialize};

/// The maximum line width in columns, also for output to a file or a pipe.
pub const WIDTH: usize = 80;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum Color {
    /// If standard output is a terminal, unless NO_COLOR is set or TERM is dumb
    #[default]
    Auto,
    /// Always
    Always,
    /// Never
    Never,
}

/// How a command shows configurations. Values go only to a terminal: any of them may be a secret, and all other output
/// may be stored. The default is for such output, which has file, line and keyword instead.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Presentation {
    pub colour: bool,
    pub values_in_output: bool,
    pub values_in_errors: bool,
}

impl Presentation {
    /// For the standard streams of this process.
    pub fn new(choice: Color, is_json: bool) -> Self {
        match is_json {
            true => Self::default(),
            false => Self {
                colour: colour(choice),
                values_in_output: std::io::stdout().is_terminal(),
                values_in_errors: std::io::stderr().is_terminal(),
            },
        }
    }
}

/// Whether standard output gets colours. `NO_COLOR` (<https://no-color.org>) and `TERM=dumb` turn them off; a
/// command-line option overrides both.
pub fn colour(choice: Color) -> bool {
    match choice {
        Color::Always => allow_colours(true),
        Color::Never => false,
        Color::Auto => colours(&std::io::stdout()),
    }
}

/// Whether a stream gets colours by default.
pub fn colours(stream: &impl IsTerminal) -> bool {
    let variable = |name: &str| std::env::var_os(name).unwrap_or_default();
    allow_colours(
        stream.is_terminal() && variable("NO_COLOR").is_empty() && variable("TERM") != "dumb",
    )
}

/// Wraps text to [`WIDTH`] columns, and indents each line by `indent` spaces.
pub fn indented(text: &str, indent: usize) -> String {
    let margin = " ".repeat(indent);
    let wrapped = findings::render::wrap(text, WIDTH.saturating_sub(indent));
    wrapped.lines().map(|line| format!("{margin}{line}\n")).collect()
}

/// Colours a text by its ANSI colour number: 1 red, 2 green, 3 yellow, 6 cyan.
pub fn painted(text: &str, colour: u8, on: bool) -> String {
    if on { format!("\x1b[1;3{colour}m{text}\x1b[0m") } else { text.to_owned() }
}

/// Writes an error to standard error, without the control characters that a daemon or a file may have put into it.
pub fn print_error(error: &dyn std::fmt::Display) {
    eprintln!("{}", escape_controls(&error.to_string()));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wrapped_lines_keep_their_indent_and_width() {
        let text = indented(&"word ".repeat(40), 6);
        assert!(text.lines().all(|it| it.starts_with("      word") && it.len() <= WIDTH), "{text}");
    }
}
