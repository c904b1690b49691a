//! Reads processes from `/proc`.

use std::io;

use super::lines::{Line, Lines};
use super::process::ProcessNames;

/// All processes with their pids. Those that end meanwhile are left out. Fails as [`found`] does.
pub(crate) fn all(lines: &mut Lines) -> io::Result<Vec<(u32, ProcessNames)>> {
    let (mut pids, mut names) = (Vec::new(), Vec::new());
    for pid in found(sys::process::ids())?.into_iter().flatten() {
        if let Some(name) = name(pid)? {
            pids.push(pid);
            names.push(name);
        }
    }
    let known = lines.of(&pids).into_iter().zip(names).zip(pids);
    Ok(known.filter_map(|((line, comm), pid)| Some((pid, names_of(comm, line)?))).collect())
}

/// One process; `None` if it does not exist or is a zombie. Fails as [`found`] does.
pub(crate) fn one(pid: u32, lines: &mut Lines) -> io::Result<Option<ProcessNames>> {
    Ok(name(pid)?.and_then(|comm| names_of(comm, lines.of(&[pid]).pop()?)))
}

/// Maps read errors to `None`, except a shortage of descriptors or memory, which says nothing about the process.
pub(super) fn found<T>(read: io::Result<T>) -> io::Result<Option<T>> {
    match read {
        Err(error) if sys::script::is_shortage(&error) => Err(error),
        read => Ok(read.ok()),
    }
}

/// The process's `comm`; `None` if it does not exist or is a zombie.
fn name(pid: u32) -> io::Result<Option<String>> {
    let stat = found(std::fs::read(format!("/proc/{pid}/stat")))?;
    Ok(stat.and_then(|stat| parse_comm(&String::from_utf8_lossy(&stat))))
}

fn parse_comm(stat: &str) -> Option<String> {
    // `PID (comm) STATE …`; the name may contain any character, so search for the last parenthesis.
    let (before, after) = stat.rsplit_once(')')?;
    if matches!(after.trim_start().chars().next(), Some('Z' | 'X')) {
        return None;
    }
    Some(before.split_once('(')?.1.to_owned())
}

fn names_of(comm: String, line: Line) -> Option<ProcessNames> {
    let (line, unread) = match line {
        Line::Read(line) => (line, false),
        Line::Unread => (Vec::new(), true),
        Line::Gone => return None,
    };
    let line = line.strip_suffix(b"\0").unwrap_or(&line);
    let argv = if line.is_empty() {
        Vec::new()
    } else {
        line.split(|byte| *byte == 0).map(|arg| String::from_utf8_lossy(arg).into_owned()).collect()
    };
    Some(ProcessNames { comm, argv, unread })
}

/// Whether a user (`None`: ours) may signal a process: root may, others only their own.
pub(crate) fn may_signal(user: Option<u32>, pid: u32) -> bool {
    let user = user.unwrap_or_else(|| nix::unistd::geteuid().as_raw());
    if user == 0 {
        return true;
    }
    // If the status cannot be read, assume that the user may.
    let Ok(status) = found(std::fs::read_to_string(format!("/proc/{pid}/status"))) else {
        return true;
    };
    let status = status.unwrap_or_default();
    // Real, effective, saved and file system user.
    let ids = status.lines().find_map(|line| line.strip_prefix("Uid:")).unwrap_or_default();
    let ids: Vec<u32> = ids.split_whitespace().filter_map(|id| id.parse().ok()).collect();
    [0, 2].iter().any(|index| ids.get(*index) == Some(&user))
}

/// Whether users see only their own processes (`hidepid`).
pub(crate) fn hides_processes() -> bool {
    let mounts = std::fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    let mut proc = mounts.lines().filter(|line| line.split(' ').nth(4) == Some("/proc"));
    proc.any(|line| {
        line.split([' ', ',']).any(|option| {
            option.strip_prefix("hidepid=").is_some_and(|how| !matches!(how, "0" | "off"))
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scan_finds_the_current_process() {
        let (own, mut lines) = (std::process::id(), Lines::default());
        let seen = one(own, &mut lines).unwrap().unwrap();
        assert_eq!(seen.argv, std::env::args().collect::<Vec<_>>());
        assert!(!seen.comm.is_empty() && seen.comm.len() <= 15);
        assert!(all(&mut lines).unwrap().contains(&(own, seen)));
    }

    #[test]
    fn zombies_and_exited_processes_are_skipped() {
        let mut child = std::process::Command::new("/bin/true").spawn().unwrap();
        let (pid, mut lines) = (child.id(), Lines::default());
        while one(pid, &mut lines).unwrap().is_some() {
            std::thread::yield_now();
        }
        child.wait().unwrap();
        assert_eq!(one(pid, &mut lines).unwrap(), None);
    }
}
