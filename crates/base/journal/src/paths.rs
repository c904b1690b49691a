//! The names and locations of journal files.

use std::io;
use std::path::{Path, PathBuf};

use control::journal::PROXY;
use sorting::Arrange as _;

/// The directory of journals, unless systemd sets `STATE_DIRECTORY`.
pub const DIRECTORY: &str = "/var/lib/standfast";
const EXTENSION: &str = "journal";

/// The path to which a full journal is rotated.
pub(crate) fn rotated_path(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".1");
    name.into()
}

/// The directory of this machine's journals.
pub fn directory() -> PathBuf {
    let given = std::env::var_os("STATE_DIRECTORY").map(PathBuf::from);
    given.filter(|path| path.is_absolute()).unwrap_or_else(|| DIRECTORY.into())
}

/// The path of a role's journal. `suffix` distinguishes the files of several daemons on one machine.
pub fn path(directory: &Path, role: &str, suffix: &str) -> PathBuf {
    directory.join(format!("{role}{suffix}.{EXTENSION}"))
}

/// The journals of the proxies in a directory.
pub fn of_proxies(directory: &Path) -> Vec<PathBuf> {
    let is_proxy_journal = |path: &PathBuf| {
        path.file_name().and_then(|name| name.to_str()).is_some_and(|name| name.starts_with(PROXY))
    };
    all(directory).unwrap_or_default().into_iter().filter(is_proxy_journal).collect()
}

/// All journals in a directory, sorted by name.
pub fn all(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    for entry in std::fs::read_dir(directory)? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == EXTENSION) {
            paths.push(path);
        }
    }
    paths.arrange();
    Ok(paths)
}
