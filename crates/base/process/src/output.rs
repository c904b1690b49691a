//! Standard output. Text from servers, other nodes and files must not control the terminal.

use std::fs::File;
use std::io::Write;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

/// Whether this command uses colours. If not, any colour sequence in its output comes from untrusted text.
static USES_COLOURS: AtomicBool = AtomicBool::new(false);

/// Standard output after [`reserve`].
static RESERVED: OnceLock<Option<File>> = OnceLock::new();

/// Reserves standard output for [`print()`], so that the output of Lua scripts cannot corrupt a JSON document.
pub fn reserve() {
    RESERVED.get_or_init(|| sys::terminal::take_output().ok());
}

/// Prints to standard output, without control characters; a closed pipe (`| head`) is no error.
pub fn print(text: &str) -> u8 {
    let mut out: Box<dyn Write> = match RESERVED.get() {
        Some(Some(file)) => Box::new(file),
        _ => Box::new(std::io::stdout().lock()),
    };
    match out.write_all(escape_controls(text).as_bytes()).and_then(|()| out.flush()) {
        Err(error) if error.kind() != std::io::ErrorKind::BrokenPipe => {
            eprintln!("standard output: {error}");
            1
        }
        _ => 0,
    }
}

/// If `colours` is true, [`escape_controls`] keeps this program's colour sequences from now on. Returns `colours`.
pub fn allow_colours(colours: bool) -> bool {
    USES_COLOURS.fetch_or(colours, Ordering::Relaxed);
    colours
}

/// Escapes control characters, which may come from a server, another node or a file. Line ends, tabs and this program's
/// colours are kept. The escapes are JSON's, so a JSON document keeps its meaning.
pub fn escape_controls(text: &str) -> String {
    without_controls(text, USES_COLOURS.load(Ordering::Relaxed))
}

fn without_controls(text: &str, keeps_colours: bool) -> String {
    let mut out = String::with_capacity(text.len());
    for (at, character) in text.char_indices() {
        let is_kept = match character {
            '\n' | '\t' => true,
            '\r' => text[at..].starts_with("\r\n"),
            '\x1b' => keeps_colours && starts_with_colour(&text.as_bytes()[at..]),
            _ => !sys::terminal::is_control(character),
        };
        match is_kept {
            true => out.push(character),
            false => out.push_str(&format!("\\u{:04x}", u32::from(character))),
        }
    }
    out
}

/// Whether a text starts with one of this program's colour sequences. None of them hides text.
fn starts_with_colour(text: &[u8]) -> bool {
    let Some(rest) = text.strip_prefix(b"\x1b[") else { return false };
    let rest = rest.strip_prefix(b"1;").unwrap_or(rest);
    matches!(rest, [b'0' | b'1', b'm', ..] | [b'3' | b'9', b'1'..=b'6', b'm', ..])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_colours_and_line_ends_reach_the_terminal() {
        let own = "\x1b[1;36mä\x1b[0m\t\x1b[1m\x1b[91merror\x1b[0m\r\n";
        assert_eq!(without_controls(own, true), own);
        assert_eq!(without_controls("\x1b[31m", false), r"\u001b[31m");
        assert_eq!(
            without_controls("\x1b]0;a\x07\u{9b}2J\r\x1b[8m\x1b\u{202e}", true),
            r"\u001b]0;a\u0007\u009b2J\u000d\u001b[8m\u001b\u202e"
        );
    }
}
