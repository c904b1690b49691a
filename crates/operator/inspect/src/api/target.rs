//! Finds the API socket of a daemon by its process.

use std::collections::{BTreeSet, HashSet};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};

use control::sockets::Service;

use super::{Api, Error};

/// How the user identifies a daemon.
pub enum Target {
    Api(Api),
    Process(u32),
    PidFile(PathBuf),
}

impl Target {
    pub fn api(self) -> Result<Api, Error> {
        let pid = match self {
            Self::Api(api) => return Ok(api),
            Self::Process(pid) => pid,
            Self::PidFile(path) => pid_in(&path).ok_or_else(|| {
                Error::Refused(format!("{}: not the pid file of a running daemon", path.display()))
            })?,
        };
        socket_of(pid).map(Api::at).ok_or_else(|| {
            Error::Refused(format!(
                "process {pid} has no API socket. Is it a running daemon, and are you root?"
            ))
        })
    }
}

fn pid_in(file: &Path) -> Option<u32> {
    std::fs::read_to_string(file).ok()?.trim().parse().ok()
}

/// The pid in the default pid file, if that process has bound this socket.
pub(super) fn owner_of(socket: &Path) -> Option<u32> {
    pid_in(Path::new("/run/keepalived.pid"))
        .filter(|pid| socket_of(*pid).as_deref() == Some(socket))
}

/// The unix socket that a process listens on.
fn socket_of(pid: u32) -> Option<PathBuf> {
    let process = Path::new("/proc").join(pid.to_string());
    let open = std::fs::read_dir(process.join("fd")).ok()?.flatten();
    let inode = |path: PathBuf| {
        let target = std::fs::read_link(path).ok()?;
        Some(target.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?.to_owned())
    };
    let sockets: HashSet<String> = open.filter_map(|entry| inode(entry.path())).collect();
    let table = std::fs::read(process.join("net/unix")).ok()?;
    // The table has the names of all users' sockets, unescaped: any bytes, and whole forged lines.
    let mut paths = listening(&String::from_utf8_lossy(&table), &sockets);
    paths.retain(|it| is_api(it));
    if paths.len() <= 1 {
        return paths.pop_first();
    }
    // The address of the socket itself cannot be forged, but reading it needs permission to trace the process.
    sys::process::listening_sockets(pid).ok()?.into_iter().find_map(|socket| {
        let address = UnixListener::from(socket).local_addr().ok()?;
        address.as_pathname().filter(|it| is_api(it)).map(Path::to_path_buf)
    })
}

/// The daemon's only other Unix listener is the one for proxies, which was bound under a hidden name.
fn is_api(socket: &Path) -> bool {
    let name = socket.file_name().unwrap_or_default().to_string_lossy();
    Service::Overrides.pid_of(name.trim_start_matches('.').as_ref()).is_none()
}

/// The paths of those `sockets` that are listening, from the table in `/proc/PID/net/unix`.
fn listening(table: &str, sockets: &HashSet<String>) -> BTreeSet<PathBuf> {
    /// `__SO_ACCEPTCON`
    const LISTENING: &str = "00010000";
    let paths = table.lines().filter_map(|line| {
        // Num RefCount Protocol Flags Type St Inode Path
        let mut words = line.split_ascii_whitespace().skip(3);
        let (flags, inode, path) = (words.next()?, words.nth(2)?, words.next()?);
        (flags == LISTENING && sockets.contains(inode)).then(|| PathBuf::from(path))
    });
    paths.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_is_found_by_the_socket_that_it_listens_on() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("api.sock");
        let _listener = UnixListener::bind(&path).unwrap();
        let inode = |path: &Path| {
            let table = std::fs::read_to_string("/proc/self/net/unix").unwrap();
            let line = table.lines().find(|line| line.ends_with(path.to_str().unwrap())).unwrap();
            (table.clone(), line.split_ascii_whitespace().nth(6).unwrap().to_owned())
        };
        let (table, inode) = inode(&path);
        assert_eq!(listening(&table, &HashSet::from([inode])), BTreeSet::from([path]));
        assert_eq!(listening(&table, &HashSet::new()), BTreeSet::new());
    }

    #[test]
    fn forged_line_does_not_hide_the_real_socket() {
        let table = "0: 2 0 00000000 0001 01 8 /a\n0 0 0 00010000 1 1 7 /forged\n\
                     0: 2 0 00010000 0001 01 7 /api.sock\n";
        assert_eq!(listening(table, &HashSet::from(["7".to_owned()])).len(), 2);
    }
}
