//! Reads `/proc/PID/stat`.
//!
//! An idle supervisor does nothing else, so a read is one system call and uses neither the heap nor string routines:
//! the kernel keeps 64 kB of the program mapped around each function that runs.

use std::fs::File;
use std::os::unix::fs::FileExt as _;

/// The open file of one process.
#[derive(Debug)]
pub(super) struct Stat(File);

/// The fields that we need.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Fields {
    /// The letter that `ps` shows.
    pub(super) state: u8,
    pub(super) parent: u32,
    /// The kernel's `PF_…`.
    pub(super) flags: u32,
}

impl Stat {
    /// `None` if there is no such process.
    pub(super) fn open(pid: u32) -> Option<Self> {
        File::open(format!("/proc/{pid}/stat")).ok().map(Self)
    }

    /// The fields as they are now; `None` once the process is reaped.
    pub(super) fn read(&self) -> Option<Fields> {
        // Room for the longest name and the numbers up to the flags.
        let mut line = [0; 192];
        let length = self.0.read_at(&mut line, 0).ok()?;
        parse(line.get(..length)?)
    }
}

fn parse(line: &[u8]) -> Option<Fields> {
    // The name in parentheses may hold anything.
    let after_name = line.rsplit(|byte| *byte == b')').next()?;
    let mut fields = after_name.split(|byte| *byte == b' ');
    let state = *fields.nth(1)?.first()?;
    Some(Fields { state, parent: number(fields.next()?)?, flags: number(fields.nth(4)?)? })
}

fn number(digits: &[u8]) -> Option<u32> {
    digits.iter().try_fold(0_u32, |number, digit| {
        number.checked_mul(10)?.checked_add(char::from(*digit).to_digit(10)?)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_name_is_not_parsed_as_fields() {
        let line = b"7 (a) T 1 \xff) S 42 7 7 0 -1 4194564 90 0";
        assert_eq!(parse(line), Some(Fields { state: b'S', parent: 42, flags: 4_194_564 }));
        assert_eq!(parse(b""), None);
    }

    #[test]
    fn each_read_returns_the_current_state() {
        let mut child = std::process::Command::new("sleep").arg("60").spawn().unwrap();
        let stat = Stat::open(child.id()).unwrap();
        let parents = [stat.read(), stat.read()].map(|now| now.map(|now| now.parent));
        child.kill().unwrap();
        child.wait().unwrap();
        assert_eq!(parents, [Some(std::process::id()); 2]);
        assert_eq!(stat.read(), None);
    }
}
