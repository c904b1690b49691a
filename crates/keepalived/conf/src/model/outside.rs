//! A snapshot of the host data that a configuration refers to: users, groups, script paths and keys.
//!
//! The supervisor collects it once per configuration and passes it to the roles with the model. Roles therefore never
//! block on a name service or a file lookup, and a validated model stays valid when the host changes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::Secret;

/// The host snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostData {
    /// Files, directories and links on the way to scripts.
    pub files: BTreeMap<PathBuf, Result<Metadata, MetadataError>>,
    /// Users by name or number; `None` if the user does not exist.
    pub users: BTreeMap<String, Option<UserEntry>>,
    /// Groups by name or number; `None` if the group does not exist.
    pub groups: BTreeMap<String, Option<u32>>,
    /// The user and group that the daemon runs as.
    pub own_ids: (u32, u32),
    /// The daemon lacks the capabilities to switch to another user.
    #[serde(default)]
    pub keeps_user: bool,
    /// The daemon's working directory.
    pub current_dir: PathBuf,
    /// The daemon's `$PATH`.
    pub search_path: Vec<PathBuf>,
    /// Keys of `auth_hmac` and API tokens by file, or the read error. The entry of the API's TLS key also has its
    /// certificates. The balancer does not get this field.
    pub keys: BTreeMap<PathBuf, Result<Secret, String>>,
    /// Files that held a token of the API and no longer do. Their last content stays in `keys`, because `auth_hmac` may
    /// use the same file.
    #[serde(default)]
    pub revoked: BTreeSet<PathBuf>,
}

impl HostData {
    /// Whether a script does not begin with `#!`.
    #[must_use]
    pub fn is_bare_text(&self, path: &Path) -> bool {
        matches!(self.files.get(path), Some(Ok(Metadata { is_bare_text: true, .. })))
    }

    /// The key in a file.
    ///
    /// # Errors
    /// The file could not be read in time, or holds no valid key.
    pub fn key(&self, path: &Path) -> Result<&Secret, &str> {
        match self.keys.get(path) {
            Some(found) => found.as_ref().map_err(String::as_str),
            None => Err("reading it timed out"),
        }
    }
}

/// The type of a file, without following links.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    File,
    Directory,
    /// A symbolic link and its target.
    Link(PathBuf),
    /// Device, socket, FIFO.
    Other,
}

/// The metadata that the script security rules need.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Metadata {
    pub kind: Kind,
    /// Owner's user id.
    pub uid: u32,
    /// Owner's group id.
    pub gid: u32,
    /// Permission bits, `0o7777`.
    pub mode: u32,
    /// Access that a directory's ACL grants. For a file only the mode counts, as in Keepalived.
    #[serde(default)]
    pub listed: AclEntries,
    /// The file is executable text that does not begin with `#!`.
    #[serde(default)]
    pub is_bare_text: bool,
}

/// The users and groups in an access control list (`setfacl`).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AclEntries {
    pub users: Vec<u32>,
    pub groups: Vec<u32>,
}

/// The reason why a path has no metadata.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MetadataError {
    Missing,
    /// The path cannot be examined, for this reason.
    Unreadable(String),
}

/// The user data that the script security rules need.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserEntry {
    pub uid: u32,
    /// Primary group id.
    pub gid: u32,
    /// All groups of the user; collected only with `set_supplementary_groups`.
    pub groups: Vec<u32>,
}
