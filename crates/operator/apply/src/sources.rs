//! The files on the machine where `apply` runs: those on the command line, and those that they name.

use std::collections::BTreeSet;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use sorting::Arrange as _;

use super::node::real_path;
use super::placement::{Machine, Source};
use super::protocol::{MAX_FILES, NewFile};

/// The most levels that a directory may have. Symbolic links can form a loop.
const MAX_DEPTH: usize = 16;

/// Reads the arguments: files, directories, and either of them after `NODE=`.
///
/// # Errors
/// A file cannot be read, or the files are too large.
pub(super) fn read(arguments: &[String]) -> Result<Vec<Source>, String> {
    let (mut sources, mut known, mut size) = (Vec::new(), BTreeSet::new(), 0);
    for argument in arguments {
        let split = argument.split_once('=').filter(|_| !Path::new(argument).exists());
        let (node, path) = split.map_or((None, &**argument), |(node, path)| (Some(node), path));
        let is_optional = Path::new(path).is_dir();
        let paths =
            if is_optional { files_below(path.as_ref(), MAX_DEPTH)? } else { vec![path.into()] };
        let argument = std::path::absolute(path).map_err(|error| format!("{path}: {error}"))?;
        for given in paths {
            let failed = |error| format!("{}: {error}", given.display());
            let absolute: PathBuf =
                std::path::absolute(&given).map_err(failed)?.components().collect();
            let (file, node) = (new_file(&given).map_err(failed)?, node.map(str::to_owned));
            size += file.content.bytes().len();
            check_size(size)?;
            if known.insert((absolute.clone(), node.clone())) {
                let (real, argument) = (real_path(&absolute), argument.clone());
                sources.push(Source { given, absolute, real, node, is_optional, argument, file });
            }
        }
    }
    Ok(sources)
}

/// Checks the total size of the files for a node.
pub(super) fn check_size(bytes: usize) -> Result<(), String> {
    match bytes > MAX_FILES {
        true => {
            Err(format!("the files have more than {} MiB; apply fewer at once", MAX_FILES >> 20))
        }
        false => Ok(()),
    }
}

fn files_below(folder: &Path, depth: usize) -> Result<Vec<PathBuf>, String> {
    if depth == 0 {
        return Err(format!("{}: more than {MAX_DEPTH} levels of directories", folder.display()));
    }
    let mut files = Vec::new();
    for path in visible_entries(folder).map_err(|error| format!("{}: {error}", folder.display()))? {
        if path.is_dir() {
            files.extend(files_below(&path, depth - 1)?);
        } else if path.is_file() {
            files.push(path);
        }
    }
    Ok(files)
}

fn visible_entries(folder: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = std::fs::read_dir(folder)?.flatten();
    let is_visible =
        |it: &std::fs::DirEntry| it.file_name().to_str().is_some_and(|it| !it.starts_with('.'));
    let mut paths: Vec<_> = entries.filter(is_visible).map(|it| it.path()).collect();
    paths.arrange();
    Ok(paths)
}

fn new_file(path: &Path) -> io::Result<NewFile> {
    let file = sys::fsafe::open(path)?;
    let mode = file.metadata()?.mode() & 0o644 | 0o600;
    Ok(NewFile { content: textfile::read_file(&file)?.into(), mode })
}

/// The machine where `apply` runs.
pub(super) struct ThisMachine {
    name: String,
    keepalived_conf: PathBuf,
}

impl ThisMachine {
    /// `keepalived_conf`: the file of the daemon that runs here, if there is one.
    pub(super) fn new(keepalived_conf: Option<PathBuf>) -> Self {
        let path = keepalived_conf.unwrap_or_else(inspect::services::failover);
        Self { name: supervisor::reading::host_id(), keepalived_conf: real_path(&path) }
    }
}

impl Machine for ThisMachine {
    fn file(&self, path: &Path) -> Result<Option<NewFile>, String> {
        use io::ErrorKind::{InvalidInput, NotADirectory, NotFound, PermissionDenied};
        match new_file(path) {
            Ok(file) => Ok(Some(file)),
            Err(error) if matches!(error.kind(), NotFound | NotADirectory | InvalidInput) => {
                Ok(None)
            }
            Err(error) => {
                let hint = if error.kind() == PermissionDenied { "; use sudo" } else { "" };
                Err(format!("the configuration reads {}: {error}{hint}", path.display()))
            }
        }
    }

    fn entries(&self, folder: &Path) -> Vec<PathBuf> {
        visible_entries(folder).unwrap_or_default()
    }

    fn name(&self) -> &str {
        &self.name
    }

    fn own_keepalived_conf(&self) -> &Path {
        &self.keepalived_conf
    }
}
