//! The names and locations of journal files.

use std::io;
use std::path::{Path, PathBuf};

use control::journal::PROXY;
use sorting::Arrange as _;

/// Where journals are, unless systemd sets `STATE_DIRECTORY`.
pub const DIRECTORY: &str = "/var/lib/standfast";
/// The ending of their names.
const ENDING: &str = "journal";

/// The path of a journal's older part.
pub(crate) fn older(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".1");
    name.into()
}

/// The directory of this machine's journals.
pub fn directory() -> PathBuf {
    let given = std::env::var_os("STATE_DIRECTORY").map(PathBuf::from);
    given.filter(|path| path.is_absolute()).unwrap_or_else(|| DIRECTORY.into())
}

/// The journal of a role in a directory. `suffix`: that of a daemon's other files, if several run on
/// this machine.
pub fn path(directory: &Path, role: &str, suffix: &str) -> PathBuf {
    directory.join(format!("{role}{suffix}.{ENDING}"))
}

/// The journals of the proxies in a directory.
pub fn of_proxies(directory: &Path) -> Vec<PathBuf> {
    let is_proxys = |path: &PathBuf| {
        path.file_name().and_then(|name| name.to_str()).is_some_and(|name| name.starts_with(PROXY))
    };
    all(directory).unwrap_or_default().into_iter().filter(is_proxys).collect()
}

/// All journals in a directory, by name.
///
/// # Errors
/// The directory does not exist, or may not be read.
pub fn all(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    for entry in std::fs::read_dir(directory)? {
        let path = entry?.path();
        if path.extension().is_some_and(|ending| ending == ENDING) {
            paths.push(path);
        }
    }
    paths.arrange();
    Ok(paths)
}
