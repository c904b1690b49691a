//! Terminal access for full-screen programs: window size, key presses, and sanitised text.

use std::borrow::Cow;
use std::fmt::Write as _;
use std::fs::File;
use std::io;
use std::os::fd::AsFd as _;
use std::sync::OnceLock;

use crate::ffi::{check, zeroed};

/// The terminal's settings before [`read_keys`].
static ORIGINAL: OnceLock<libc::termios> = OnceLock::new();

/// Whether a character controls a terminal instead of being shown: a C0 or C1 control, a line or paragraph separator,
/// or one that changes the direction of the text.
pub fn is_control(character: char) -> bool {
    character.is_control()
        || matches!(
            character,
            '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}'
        )
}

/// The text with each control character written as in `\x1b`, except for those of `kept`.
#[must_use]
pub fn escaped<'t>(text: &'t str, kept: &[char]) -> Cow<'t, str> {
    let is_escaped = |character| is_control(character) && !kept.contains(&character);
    if !text.contains(is_escaped) {
        return text.into();
    }
    let mut out = String::with_capacity(text.len());
    for character in text.chars() {
        match is_escaped(character) {
            // Writing to a string cannot fail.
            true => _ = write!(out, "\\x{:02x}", u32::from(character)),
            false => out.push(character),
        }
    }
    out.into()
}

/// Replaces control characters in text from a server or script with spaces, so that it can neither control a terminal
/// nor add a line, even if another program displays it.
#[must_use]
pub fn one_line(text: &str) -> String {
    text.replace(is_control, " ")
}

/// Makes standard input deliver key presses at once, without echo, including Ctrl-C. Reads do not block. [`restore`]
/// undoes this.
///
/// # Errors
/// Standard input is not a terminal.
pub fn read_keys() -> io::Result<()> {
    // SAFETY: a struct of integers.
    let mut settings: libc::termios = unsafe { zeroed() };
    // SAFETY: `settings` is a live local that the call fills.
    check(unsafe { libc::tcgetattr(libc::STDIN_FILENO, &raw mut settings) })?;
    let _ = ORIGINAL.set(settings);
    settings.c_lflag &= !(libc::ICANON | libc::ECHO | libc::ISIG);
    settings.c_cc[libc::VMIN] = 0;
    settings.c_cc[libc::VTIME] = 0;
    // SAFETY: `settings` is a live local that the call only reads.
    check(unsafe { libc::tcsetattr(libc::STDIN_FILENO, libc::TCSANOW, &raw const settings) })?;
    Ok(())
}

/// Sets the terminal as it was before [`read_keys`].
pub fn restore() {
    if let Some(settings) = ORIGINAL.get() {
        // SAFETY: the settings live as long as the program, and the call only reads them.
        unsafe { libc::tcsetattr(libc::STDIN_FILENO, libc::TCSAFLUSH, settings) };
    }
}

/// Reserves standard output for the caller. Other writes to it, including those of children, go to standard error.
///
/// # Errors
/// Out of descriptors.
pub fn take_output() -> io::Result<File> {
    let output = io::stdout().as_fd().try_clone_to_owned()?;
    nix::unistd::dup2_stdout(io::stderr())?;
    Ok(output.into())
}

/// Columns and rows of the terminal at standard output; `None`: it is not a terminal, or the size is unknown.
pub fn size() -> Option<(u16, u16)> {
    // SAFETY: a struct of integers.
    let mut size: libc::winsize = unsafe { zeroed() };
    // SAFETY: TIOCGWINSZ fills a winsize, which `size` is.
    let result = unsafe { libc::ioctl(libc::STDOUT_FILENO, libc::TIOCGWINSZ, &raw mut size) };
    (result == 0 && size.ws_col > 0 && size.ws_row > 0).then_some((size.ws_col, size.ws_row))
}
