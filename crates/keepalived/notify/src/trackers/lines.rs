//! Reads process command lines on a separate thread. They are in the memory of each process, so a read can block on
//! a hung file server, and any user can make reads of their own process block.

use std::io;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

/// Timeout for reading one command line, if no other read hangs.
const READ_TIMEOUT: Duration = Duration::from_secs(1);
/// Stack of the thread, bytes.
const STACK: usize = 64 * 1024;

/// The command line of a process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Line {
    Read(Vec<u8>),
    /// It cannot be read now.
    Unread,
    /// The process does not exist.
    Gone,
}

#[derive(Debug)]
pub(super) struct Lines {
    read: fn(u32) -> Line,
    timeout: Duration,
    thread: Option<Reader>,
    /// Processes whose command lines cannot be read now, and the threads that are blocked on them.
    hanging: Vec<(u32, JoinHandle<()>)>,
}

#[derive(Debug)]
struct Reader {
    pids: Sender<u32>,
    lines: Receiver<Line>,
    handle: JoinHandle<()>,
}

impl Default for Lines {
    fn default() -> Self {
        let read = |pid| match super::scan::found(std::fs::read(format!("/proc/{pid}/cmdline"))) {
            Ok(line) => line.map_or(Line::Gone, Line::Read),
            Err(_) => Line::Unread,
        };
        Self { read, timeout: READ_TIMEOUT, thread: None, hanging: Vec::new() }
    }
}

impl Lines {
    /// Uses another function to read command lines.
    #[cfg(test)]
    pub(super) fn with(read: fn(u32) -> Line) -> Self {
        Self { read, timeout: Duration::from_millis(50), ..Self::default() }
    }

    /// The command lines of these processes.
    pub(super) fn of(&mut self, pids: &[u32]) -> Vec<Line> {
        self.hanging.retain(|(_, thread)| !thread.is_finished());
        let mut out = Vec::with_capacity(pids.len());
        while let Some(rest) = pids.get(out.len()..).filter(|rest| !rest.is_empty()) {
            self.read_until_one_hangs(rest, &mut out);
        }
        out
    }

    fn hangs(&self, pid: u32) -> bool {
        self.hanging.iter().any(|(it, _)| *it == pid)
    }

    fn read_until_one_hangs(&mut self, pids: &[u32], out: &mut Vec<Line>) {
        let reader = match self.thread.take().map_or_else(|| Reader::start(self.read), Ok) {
            Ok(reader) => reader,
            Err(error) => {
                log::debug!("track_process: cannot start a thread: {error}");
                let line = |&pid: &u32| match self.hanging.is_empty() {
                    true => (self.read)(pid),
                    false => Line::Unread,
                };
                return out.extend(pids.iter().map(line));
            }
        };
        for &pid in pids.iter().filter(|pid| !self.hangs(**pid)) {
            // Fails only if the thread has ended, which is detected below.
            let _ = reader.pids.send(pid);
        }
        // Shorten the timeout, so that many hanging reads do not cost a second each.
        let timeout = self.timeout / (self.hanging.len() as u32 + 1);
        for &pid in pids {
            let line = match self.hangs(pid) {
                true => Ok(Line::Unread),
                false => reader.lines.recv_timeout(timeout),
            };
            let Ok(line) = line else {
                log::warn!("track_process: the command line of process {pid} cannot be read");
                self.hanging.push((pid, reader.handle));
                return out.push(Line::Unread);
            };
            out.push(line);
        }
        self.thread = Some(reader);
    }
}

impl Reader {
    fn start(read: fn(u32) -> Line) -> io::Result<Self> {
        let ((pids, requests), (responses, lines)) = (channel(), channel());
        // The thread ends when the queue is closed. It is not joined, because it may hang.
        let work = move || {
            for pid in requests {
                if responses.send(read(pid)).is_err() {
                    return;
                }
            }
        };
        let thread = std::thread::Builder::new().name("command-lines".to_owned());
        Ok(Self { pids, lines, handle: thread.stack_size(STACK).spawn(work)? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn real_time_hanging_read_does_not_block_other_processes() {
        fn read(pid: u32) -> Line {
            if pid == 2 {
                loop {
                    std::thread::park();
                }
            }
            if pid == 3 { Line::Gone } else { Line::Read(vec![pid as u8]) }
        }
        let mut lines = Lines::with(read);
        let expected = [Line::Read(vec![1]), Line::Unread, Line::Gone, Line::Read(vec![4])];
        // On a busy machine other reads may time out too, but succeed later.
        while lines.of(&[1, 2, 3, 4]) != expected {}
        assert!(lines.hanging.iter().any(|(pid, _)| *pid == 2));
    }
}
