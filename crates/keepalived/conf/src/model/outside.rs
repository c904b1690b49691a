//! A snapshot of the host data that a configuration refers to: users, groups, script paths and keys.
//!
//! The supervisor collects it once per configuration and passes it to the roles with the model. Roles therefore never
//! block on a name service or a file lookup, and a validated model stays valid when the host changes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::Secret;

/// All answers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outside {
    /// Files, directories and links on the way to scripts.
    pub files: BTreeMap<PathBuf, Result<Metadata, Absence>>,
    /// Users by name or number; `None`: there is none.
    pub users: BTreeMap<String, Option<UserEntry>>,
    /// Groups by name or number; `None`: there is none.
    pub groups: BTreeMap<String, Option<u32>>,
    /// The user and group that the daemon runs as.
    pub own_ids: (u32, u32),
    /// It lacks the capabilities to become another user.
    #[serde(default)]
    pub keeps_user: bool,
    /// The daemon's working directory.
    pub current_dir: PathBuf,
    /// The daemon's `$PATH`.
    pub search_path: Vec<PathBuf>,
    /// Keys of `auth_hmac` and tokens of the API by their files, or why there is none. The entry of the API's TLS key
    /// has its certificates too. Not for the balancer.
    pub keys: BTreeMap<PathBuf, Result<Secret, String>>,
    /// Files that held a token of the API and no longer do. Their last content stays in `keys`, because `auth_hmac` may
    /// use the same file.
    #[serde(default)]
    pub revoked: BTreeSet<PathBuf>,
}

impl Outside {
    /// Whether a script does not begin with `#!`.
    #[must_use]
    pub fn is_bare_text(&self, path: &Path) -> bool {
        matches!(self.files.get(path), Some(Ok(Metadata { is_bare_text: true, .. })))
    }

    /// The key in a file.
    ///
    /// # Errors
    /// Why there is none.
    pub fn key(&self, path: &Path) -> Result<&Secret, &str> {
        match self.keys.get(path) {
            Some(found) => found.as_ref().map_err(String::as_str),
            None => Err("reading it timed out"),
        }
    }
}

/// What a path is, links not followed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    /// A regular file.
    File,
    /// A directory.
    Directory,
    /// A symbolic link and where it points.
    Link(PathBuf),
    /// Device, socket, FIFO.
    Other,
}

/// What the rules for scripts need to know of a path.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Metadata {
    /// What it is.
    pub kind: Kind,
    /// Owner's user id.
    pub uid: u32,
    /// Owner's group id.
    pub gid: u32,
    /// Permission bits, `0o7777`.
    pub mode: u32,
    /// Who else may enter a directory. Of a file only the mode counts, as in Keepalived.
    #[serde(default)]
    pub listed: Listed,
    /// It is an executable text that does not begin with `#!`.
    #[serde(default)]
    pub is_bare_text: bool,
}

/// Those that an access control list names (`setfacl`).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listed {
    /// User ids.
    pub users: Vec<u32>,
    /// Group ids.
    pub groups: Vec<u32>,
}

/// Why nothing is known of a path.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Absence {
    /// There is no such file.
    Missing,
    /// It cannot be looked at, for this reason.
    Unreadable(String),
}

/// A user as the rules for scripts need it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserEntry {
    /// User id.
    pub uid: u32,
    /// Primary group id.
    pub gid: u32,
    /// All groups that the user is a member of, if they matter (`set_supplementary_groups`).
    pub groups: Vec<u32>,
}
