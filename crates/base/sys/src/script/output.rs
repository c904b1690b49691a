//! Reads a script's output continuously, and keeps the last line as the reason for a failure.

use std::io;
use std::os::fd::{AsFd, AsRawFd as _, BorrowedFd, OwnedFd};

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, OFlag, fcntl, open};
use nix::sys::stat::{Mode, fchmod};
use nix::unistd::{pipe2, read};

use crate::process::{Child, Command, SpawnError, Stdio};

/// Maximum stored length of a line in bytes.
const LINE: usize = 200;
/// Block size for reading, and maximum number of blocks: the capacity of a pipe.
const CHUNK: usize = 4096;
const MAX_CHUNKS: usize = 16;

/// The reading end of a pipe for a script's standard output and error.
#[derive(Debug)]
pub struct Output {
    /// `None` once all writers have closed it.
    pipe: Option<OwnedFd>,
    /// The incomplete line.
    line: Vec<u8>,
    /// The last line that is not blank.
    last: Vec<u8>,
}

impl Output {
    /// Creates a pipe: returns this end, and the one for the script.
    ///
    /// # Errors
    /// Out of descriptors.
    pub fn pipe() -> io::Result<(Self, OwnedFd)> {
        let (ours, theirs) = pipe2(OFlag::O_CLOEXEC)?;
        // Only our end: scripts do not expect non-blocking output.
        fcntl(&ours, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
        // `echo … > /dev/stderr` reopens it as the script's user; some programs do so for reading too.
        fchmod(&theirs, Mode::from_bits_truncate(0o666))?;
        // Open it for reading too, so that the script does not get SIGPIPE if we exit.
        let both = format!("/proc/self/fd/{}", theirs.as_raw_fd());
        let theirs =
            open(both.as_str(), OFlag::O_RDWR | OFlag::O_CLOEXEC, Mode::empty()).unwrap_or(theirs);
        Ok((Self { pipe: Some(ours), line: Vec::new(), last: Vec::new() }, theirs))
    }

    /// Readable when [`Output::read`] has something to do.
    pub fn descriptor(&self) -> Option<BorrowedFd<'_>> {
        self.pipe.as_ref().map(AsFd::as_fd)
    }

    /// Whether there are still writers.
    pub fn is_open(&self) -> bool {
        self.pipe.is_some()
    }

    /// Reads the available output without blocking.
    pub fn read(&mut self) {
        let mut chunk = [0; CHUNK];
        for _ in 0..MAX_CHUNKS {
            let Some(pipe) = &self.pipe else { return };
            match read(pipe, &mut chunk) {
                Ok(0) => self.pipe = None,
                Ok(length) => self.take(&chunk[..length]),
                Err(Errno::EINTR) => {}
                Err(Errno::EAGAIN) => return,
                Err(_) => self.pipe = None,
            }
        }
    }

    fn take(&mut self, bytes: &[u8]) {
        for part in bytes.split_inclusive(|&byte| byte == b'\n') {
            let room = LINE.saturating_sub(self.line.len());
            self.line.extend(part.iter().take(room));
            if part.ends_with(b"\n") {
                self.end_line();
            }
        }
    }

    fn end_line(&mut self) {
        let line = std::mem::take(&mut self.line);
        if !line.trim_ascii().is_empty() {
            self.last = line;
        }
    }

    /// Hands the pipe to a process that drains it until the last writer has closed it. A service that the script
    /// started in the background may write for months, and without a reader it would block once the pipe is full.
    ///
    /// # Errors
    /// The reader cannot be started.
    pub fn leave(mut self) -> Result<Option<Child>, SpawnError> {
        let Some(pipe) = self.pipe.take() else { return Ok(None) };
        let _ = fcntl(&pipe, FcntlArg::F_SETFL(OFlag::empty()));
        let reader =
            Command::new("/bin/sh").args(["-c", "exec cat"]).stdin(Stdio::Descriptor(pipe));
        reader.spawn_nonblocking().map(Some)
    }

    /// The last line so far, in printable characters.
    pub fn last_line(&self) -> String {
        let whole = self.line.trim_ascii();
        let line = if whole.is_empty() { self.last.trim_ascii() } else { whole };
        crate::terminal::one_line(&String::from_utf8_lossy(line))
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    fn last_line_of(chunks: &[&[u8]]) -> String {
        let (mut output, _writer) = Output::pipe().unwrap();
        chunks.iter().for_each(|chunk| output.take(chunk));
        output.last_line()
    }

    #[test]
    fn last_line_skips_blank_lines() {
        assert_eq!(last_line_of(&[b"one\ntwo\n\n  \n"]), "two");
        assert_eq!(last_line_of(&[b"one\ntw", b"o\tthree"]), "two three");
        assert_eq!(last_line_of(&[]), "");
        let long = [b'x'; 10_000];
        assert_eq!(last_line_of(&[&long, &long, b"\n"]).len(), LINE);
    }

    #[test]
    fn read_does_not_block_and_detects_end_of_file() {
        let (mut output, writer) = Output::pipe().unwrap();
        output.read();
        assert!(output.is_open());
        nix::unistd::write(&writer, b"why").unwrap();
        drop(writer);
        output.read();
        assert!(!output.is_open());
        assert_eq!(output.last_line(), "why");
    }

    #[test]
    fn background_writer_does_not_block_after_the_script_exits() {
        let (output, writer) = Output::pipe().unwrap();
        let mut reader = output.leave().unwrap().unwrap();
        // Several times what fits into a pipe.
        std::fs::File::from(writer).write_all(&[b'x'; 300_000]).unwrap();
        assert!(reader.wait().unwrap().success());
    }
}
