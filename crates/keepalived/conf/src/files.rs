//! File system access that applies Keepalived's requirements for configuration files.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use findings::files::{FileSystem, ReadError, RealFiles};

use crate::preprocess::include;

/// The real file system, except that executable files are refused, as in Keepalived.
#[derive(Clone, Copy, Debug, Default)]
pub struct PlainFiles;

/// The error for a file that is refused because of its type or mode.
#[must_use]
pub fn refusal(path: &Path) -> Option<ReadError> {
    let refused = std::fs::metadata(path).is_ok_and(|found| {
        !found.is_dir() && (!found.is_file() || found.permissions().mode() & 0o111 != 0)
    });
    let reason = "it is not a regular non-executable file; remove its execute permission";
    refused.then(|| ReadError::Other(reason.to_owned()))
}

/// Reads the main file. As in Keepalived, the path may be a pattern, which is treated as an include of its matches.
///
/// # Errors
/// The file cannot be read, and the path matches nothing as a pattern.
pub fn read_main(files: &dyn FileSystem, path: &Path) -> Result<Vec<u8>, ReadError> {
    match files.read(path) {
        Err(ReadError::Missing) if matches_files(files, path) => {
            Ok(format!("includer {}\n", files.current_dir().join(path).display()).into_bytes())
        }
        read => read,
    }
}

/// Whether a path, read as the pattern of an `include`, names any file.
pub fn matches_files(files: &dyn FileSystem, path: &Path) -> bool {
    !include::find(files, &files.current_dir(), &path.to_string_lossy()).paths.is_empty()
}

impl FileSystem for PlainFiles {
    fn read(&self, path: &Path) -> Result<Vec<u8>, ReadError> {
        match refusal(path) {
            Some(error) => Err(error),
            None => RealFiles.read(path),
        }
    }

    fn glob(&self, pattern: &str) -> Vec<PathBuf> {
        RealFiles.glob(pattern)
    }

    fn variable(&self, name: &str) -> Option<String> {
        RealFiles.variable(name)
    }

    fn current_dir(&self) -> PathBuf {
        RealFiles.current_dir()
    }
}
