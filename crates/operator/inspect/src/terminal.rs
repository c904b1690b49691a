//! What the standard streams get: colours, width, configuration values, and no control characters.

use std::io::IsTerminal;
use std::sync::atomic::{AtomicBool, Ordering};

use serde::{Deserialize, Serialize};

use crate::cli::standfast::Color;

/// What people are shown has at most so many columns, and so has what goes to a file or a pipe.
pub(crate) const WIDTH: usize = 80;

/// Whether this command has chosen colours. If not, any colour in its output is somebody else's.
static USES_COLOURS: AtomicBool = AtomicBool::new(false);

/// How a command shows configurations. Values go only to a terminal: any of them may be a secret, and all other output
/// may be stored. The default is for such output, which has file, line and keyword instead.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Presentation {
    pub(crate) colour: bool,
    pub(crate) values_in_output: bool,
    pub(crate) values_in_errors: bool,
}

impl Presentation {
    /// For the standard streams of this process.
    pub(crate) fn new(choice: Color, is_json: bool) -> Self {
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

/// Whether standard output gets colours. `NO_COLOR` (<https://no-color.org>) and `TERM=dumb` switch them
/// off, an option on the command line goes before both.
pub(crate) fn colour(choice: Color) -> bool {
    match choice {
        Color::Always => chosen(true),
        Color::Never => false,
        Color::Auto => colours(&std::io::stdout()),
    }
}

/// Whether a stream gets colours if nobody says anything about it.
pub(crate) fn colours(stream: &impl IsTerminal) -> bool {
    let says = |name: &str| std::env::var_os(name).unwrap_or_default();
    chosen(stream.is_terminal() && says("NO_COLOR").is_empty() && says("TERM") != "dumb")
}

fn chosen(colours: bool) -> bool {
    USES_COLOURS.fetch_or(colours, Ordering::Relaxed);
    colours
}

/// Text in lines of at most [`WIDTH`] columns, each behind so many spaces.
pub(crate) fn indented(text: &str, indent: usize) -> String {
    let margin = " ".repeat(indent);
    let wrapped = findings::render::wrap(text, WIDTH.saturating_sub(indent));
    wrapped.lines().map(|line| format!("{margin}{line}\n")).collect()
}

/// A word in a colour, by its number in the terminal's own list: 1 red, 2 green, 3 yellow, 6 cyan.
pub(crate) fn painted(text: &str, colour: u8, on: bool) -> String {
    if on { format!("\x1b[1;3{colour}m{text}\x1b[0m") } else { text.to_owned() }
}

/// The text without control characters, which may come from a server, another node or a file. Line ends, tabs and
/// the colours that we use stay. The others are written as in JSON, so that a document keeps its meaning.
pub(crate) fn harmless(text: &str) -> String {
    without_controls(text, USES_COLOURS.load(Ordering::Relaxed))
}

fn without_controls(text: &str, keeps_colours: bool) -> String {
    let mut out = String::with_capacity(text.len());
    for (at, character) in text.char_indices() {
        let stays = match character {
            '\n' | '\t' => true,
            '\r' => text[at..].starts_with("\r\n"),
            '\x1b' => keeps_colours && begins_with_colour(&text.as_bytes()[at..]),
            _ => !sys::terminal::is_control(character),
        };
        match stays {
            true => out.push(character),
            false => out.push_str(&format!("\\u{:04x}", u32::from(character))),
        }
    }
    out
}

/// Writes an error to standard error. It may quote a daemon or a file.
pub(crate) fn complain(error: &dyn std::fmt::Display) {
    eprintln!("{}", harmless(&error.to_string()));
}

/// Whether a text begins with a sequence of [`painted`] or of a finding. None of them hides text.
fn begins_with_colour(text: &[u8]) -> bool {
    let Some(rest) = text.strip_prefix(b"\x1b[") else { return false };
    let rest = rest.strip_prefix(b"1;").unwrap_or(rest);
    matches!(rest, [b'0' | b'1', b'm', ..] | [b'3' | b'9', b'1'..=b'6', b'm', ..])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_colours_and_line_ends_reach_the_terminal() {
        let own = painted("ä", 6, true) + "\t\x1b[1m\x1b[91merror\x1b[0m\r\n";
        assert_eq!(without_controls(&own, true), own);
        assert_eq!(without_controls("\x1b[31m", false), r"\u001b[31m");
        assert_eq!(
            without_controls("\x1b]0;a\x07\u{9b}2J\r\x1b[8m\x1b\u{202e}", true),
            r"\u001b]0;a\u0007\u009b2J\u000d\u001b[8m\u001b\u202e"
        );
    }

    #[test]
    fn lines_keep_their_margin_and_their_width() {
        let text = indented(&"word ".repeat(40), 6);
        assert!(text.lines().all(|it| it.starts_with("      word") && it.len() <= WIDTH), "{text}");
    }
}
