//! Terminal control for `standfast top`. Uses the alternate screen and restores the terminal on exit, including after
//! a signal or panic.

use std::io::{self, IsTerminal as _, Read as _, Write as _};
use std::time::Duration;

use process::output::escape_controls;
use sys::clock::Clock;
use sys::event_loop::{EventLoop, Interest, Token};
use sys::signals::{Signal, Signals};

use super::view::Line;

const KEYS: Token = Token(1);
const SIGNALS: Token = Token(2);
/// The interval between checks of the terminal's size and for new figures.
const TICK: Duration = Duration::from_millis(200);

/// Switch to the alternate screen and hide the cursor, and the reverse.
const BEGIN: &str = "\x1b[?1049h\x1b[?25l";
const END: &str = "\x1b[?25h\x1b[?1049l";

/// The command of a key press.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Key {
    Quit,
    Pause,
    Sort,
    Up,
    Down,
}

impl Key {
    fn read(bytes: &[u8]) -> Option<Self> {
        match bytes {
            [b'q' | b'Q' | 3 | 4, ..] => Some(Self::Quit),
            [b'p' | b' ', ..] => Some(Self::Pause),
            [b's', ..] => Some(Self::Sort),
            [b'k', ..] | [27, b'[' | b'O', b'A', ..] => Some(Self::Up),
            [b'j', ..] | [27, b'[' | b'O', b'B', ..] => Some(Self::Down),
            _ => None,
        }
    }
}

/// Whether standard input and output are an interactive terminal.
pub(super) fn is_possible() -> bool {
    let is_dumb = std::env::var_os("TERM").is_none_or(|term| term == "dumb");
    io::stdout().is_terminal() && io::stdin().is_terminal() && !is_dumb
}

/// Columns and rows.
pub(super) fn size() -> (u16, u16) {
    sys::terminal::size().unwrap_or((80, 24))
}

/// Controls the terminal until it is dropped.
pub(super) struct Screen {
    events: EventLoop,
    signals: Signals,
}

impl Screen {
    pub(super) fn open() -> io::Result<Self> {
        let signals = Signals::block(&[Signal::Interrupt, Signal::Terminate, Signal::Reload])?;
        let events = EventLoop::new(Clock::Monotonic)?;
        events.register(&signals, SIGNALS, Interest::Readable)?;
        events.register(io::stdin(), KEYS, Interest::Readable)?;
        // A panic message must appear on the normal screen.
        let usual = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            close();
            usual(panic);
        }));
        sys::terminal::read_keys()?;
        write(BEGIN)?;
        Ok(Self { events, signals })
    }

    pub(super) fn draw(
        &mut self,
        lines: &[Line],
        size: (u16, u16),
        colour: bool,
    ) -> io::Result<()> {
        let mut text = String::from("\x1b[H");
        for (row, line) in lines.iter().take(usize::from(size.1)).enumerate() {
            text.push_str(if row == 0 { "" } else { "\r\n" });
            text.push_str(&escape_controls(&line.painted(colour)));
            text.push_str("\x1b[K");
        }
        text.push_str("\x1b[J");
        write(&text)
    }

    /// Waits for a key for up to one tick.
    pub(super) fn key(&mut self) -> io::Result<Option<Key>> {
        let mut ready = Vec::new();
        let until = self.events.now() + TICK.as_nanos() as u64;
        self.events.wait(Some(until), &mut ready)?;
        if ready.contains(&SIGNALS) && self.signals.read()?.is_some() {
            return Ok(Some(Key::Quit));
        }
        if !ready.contains(&KEYS) {
            return Ok(None);
        }
        let mut bytes = [0; 16];
        match io::stdin().read(&mut bytes)? {
            // The terminal was closed.
            0 => Ok(Some(Key::Quit)),
            length => Ok(Key::read(&bytes[..length])),
        }
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        close();
    }
}

fn close() {
    let _ = write(END);
    sys::terminal::restore();
}

fn write(text: &str) -> io::Result<()> {
    let mut out = io::stdout().lock();
    out.write_all(text.as_bytes())?;
    out.flush()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_known_in_either_way_that_terminals_send_them() {
        for (bytes, key) in [
            (&b"q"[..], Some(Key::Quit)),
            (b"\x03", Some(Key::Quit)),
            (b"\x1b[A", Some(Key::Up)),
            (b"\x1bOB", Some(Key::Down)),
            (b"\x1b[5~", None),
            (b"x", None),
        ] {
            assert_eq!(Key::read(bytes), key);
        }
    }
}
