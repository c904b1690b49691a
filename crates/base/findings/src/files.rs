//! File access for configuration readers, backed by the real file system or by memory.
//!
//! File contents, glob matches and environment variables are all read through this module.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::os::unix::fs::FileTypeExt as _;
use std::path::{Path, PathBuf};

use sorting::Arrange as _;

/// Why a file could not be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReadError {
    /// There is no such file.
    Missing,
    /// It is a directory.
    Directory,
    /// It is neither a regular file nor an inherited pipe.
    NotRegular,
    /// It is larger than [`textfile::MAX_BYTES`].
    TooLarge,
    /// The operating system's reason.
    Other(String),
}

impl fmt::Display for ReadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Missing => f.write_str("it does not exist"),
            Self::Directory => f.write_str("it is a directory"),
            Self::NotRegular => f.write_str("it is not a regular file"),
            Self::TooLarge => textfile::TooLarge.fmt(f),
            Self::Other(reason) => f.write_str(reason),
        }
    }
}

impl std::error::Error for ReadError {}

impl From<io::Error> for ReadError {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::NotFound | io::ErrorKind::NotADirectory => Self::Missing,
            io::ErrorKind::FileTooLarge => Self::TooLarge,
            _ => Self::Other(error.to_string()),
        }
    }
}

impl From<textfile::NulByte> for ReadError {
    fn from(error: textfile::NulByte) -> Self {
        Self::Other(error.to_string())
    }
}

/// The external inputs of a configuration: files and the environment.
pub trait FileSystem {
    /// Reads the bytes of a regular file. [`textfile::decode`] converts them to text.
    fn read(&self, path: &Path) -> Result<Vec<u8>, ReadError>;

    /// The paths that match a `*`, `?`, `[…]` pattern, sorted; braces are expanded by the caller.
    /// A pattern without wildcards matches the path itself if it exists.
    fn glob(&self, pattern: &str) -> Vec<PathBuf>;

    /// An environment variable.
    fn variable(&self, name: &str) -> Option<String>;

    /// The directory that relative paths start from.
    fn current_dir(&self) -> PathBuf;
}

/// The running system.
#[derive(Clone, Copy, Debug, Default)]
pub struct RealFiles;

impl FileSystem for RealFiles {
    fn read(&self, path: &Path) -> Result<Vec<u8>, ReadError> {
        // Check the type first: opening a FIFO would block until it has a writer.
        let metadata = std::fs::metadata(path)?;
        if metadata.is_dir() {
            return Err(ReadError::Directory);
        }
        // A pipe that the shell passes as `<(…)` or `/dev/stdin` already has its writer.
        let is_passed =
            ["/dev/fd", "/dev/stdin", "/proc/self/fd"].iter().any(|it| path.starts_with(it));
        if !(metadata.is_file() || is_passed && metadata.file_type().is_fifo()) {
            return Err(ReadError::NotRegular);
        }
        Ok(textfile::read_file(&std::fs::File::open(path)?)?)
    }

    fn glob(&self, pattern: &str) -> Vec<PathBuf> {
        // `**` is the same as `*` here, as in the C library's glob.
        let mut pattern = pattern.to_owned();
        while pattern.contains("**") {
            pattern = pattern.replace("**", "*");
        }
        // The `glob` crate's walker is not used, because it panics in a directory with a non-UTF-8 name.
        let mut found = vec![PathBuf::from(if pattern.starts_with('/') { "/" } else { "" })];
        for part in pattern.split('/') {
            found = found.iter().flat_map(|directory| entries(directory, part)).collect();
        }
        found.retain(|path| path.symlink_metadata().is_ok());
        // Paths are passed on as text, so a non-UTF-8 path is later reported as an unreadable file.
        for path in &mut found {
            *path = PathBuf::from(path.to_string_lossy().into_owned());
        }
        // By bytes, as the C library does: `a-b/x` comes before `a/x`.
        found.arrange_by(|a, b| a.as_os_str().cmp(b.as_os_str()));
        found
    }

    fn variable(&self, name: &str) -> Option<String> {
        std::env::var_os(name).map(|value| value.to_string_lossy().into_owned())
    }

    fn current_dir(&self) -> PathBuf {
        std::env::current_dir().unwrap_or_else(|_| PathBuf::from("/"))
    }
}

/// The options that match the C library's glob.
const MATCHING: glob::MatchOptions = glob::MatchOptions {
    case_sensitive: true,
    require_literal_separator: true,
    require_literal_leading_dot: true,
};

/// Expands one component of a pattern in a directory. A literal name is returned even if it does not exist.
fn entries(directory: &Path, part: &str) -> Vec<PathBuf> {
    if !part.contains(['*', '?', '[']) {
        return vec![directory.join(part)];
    }
    let Ok(pattern) = glob::Pattern::new(part) else { return Vec::new() };
    let Ok(all) = Path::new(".").join(directory).read_dir() else { return Vec::new() };
    all.map_while(Result::ok)
        .map(|entry| entry.file_name())
        .filter(|name| part.starts_with('.') || !name.as_encoded_bytes().starts_with(b"."))
        .filter(|name| pattern.matches_with(&name.to_string_lossy(), MATCHING))
        .map(|name| directory.join(name))
        .collect()
}

/// Files in memory, for text that is not in a file and for tests.
#[derive(Clone, Debug, Default)]
pub struct MemoryFiles {
    files: BTreeMap<PathBuf, Vec<u8>>,
    variables: BTreeMap<String, String>,
}

impl MemoryFiles {
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a file. Relative paths start from `/`.
    #[must_use]
    pub fn with(mut self, path: impl AsRef<Path>, text: impl Into<Vec<u8>>) -> Self {
        self.files.insert(Path::new("/").join(path), text.into());
        self
    }

    /// Adds an environment variable.
    #[must_use]
    pub fn with_variable(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.variables.insert(name.into(), value.into());
        self
    }
}

impl FileSystem for MemoryFiles {
    fn read(&self, path: &Path) -> Result<Vec<u8>, ReadError> {
        self.files.get(&Path::new("/").join(path)).cloned().ok_or(ReadError::Missing)
    }

    fn glob(&self, pattern: &str) -> Vec<PathBuf> {
        let Ok(pattern) = glob::Pattern::new(pattern) else { return Vec::new() };
        self.files.keys().filter(|p| pattern.matches_path_with(p, MATCHING)).cloned().collect()
    }

    fn variable(&self, name: &str) -> Option<String> {
        self.variables.get(name).cloned()
    }

    fn current_dir(&self) -> PathBuf {
        PathBuf::from("/")
    }
}
