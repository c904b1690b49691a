//! Checks whether a user other than root can replace a program (`enable_script_security`).

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use nix::errno::Errno;

/// Maximum depth of nested symbolic links.
const MAX_LINK_DEPTH: u8 = 8;

/// Why a path component is unsafe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Weakness {
    /// Owned by this user id, not by root.
    OwnedBy(u32),
    /// Its group, which has this id and is not root's, may write to it.
    GroupWritable(u32),
    /// Everybody may write to it.
    WorldWritable,
}

impl Weakness {
    /// The weaknesses of a file or directory. In a directory with the sticky bit, other users can add entries, but not
    /// replace root's.
    pub fn of(uid: u32, gid: u32, mode: u32, is_directory: bool) -> impl Iterator<Item = Self> {
        let sticky = is_directory && mode & 0o1000 != 0;
        let owner = (uid != 0).then_some(Self::OwnedBy(uid));
        let group = (mode & 0o020 != 0 && gid != 0 && !sticky).then_some(Self::GroupWritable(gid));
        let world = (mode & 0o002 != 0 && !sticky).then_some(Self::WorldWritable);
        [owner, group, world].into_iter().flatten()
    }
}

/// Checks that only root can change this absolute path, or any directory or link on the way.
///
/// # Errors
/// Another user can change it, or the path cannot be examined.
pub(super) fn examine(path: &Path) -> io::Result<()> {
    follow(path, MAX_LINK_DEPTH).map(drop)
}

/// Resolves the links in a path, and fails if a user other than root can change any component.
fn follow(path: &Path, depth: u8) -> io::Result<PathBuf> {
    let mut at = PathBuf::new();
    for part in path {
        let next = at.join(part);
        let found = fs::symlink_metadata(&next)?;
        let is_safe = match found.is_symlink() {
            // The owner of a link matters only in a directory with the sticky bit.
            true => found.uid() == 0 || fs::metadata(&at)?.mode() & 0o1000 == 0,
            false => {
                Weakness::of(found.uid(), found.gid(), found.mode(), found.is_dir()).count() == 0
            }
        };
        if !is_safe {
            let next = next.display();
            return Err(io::Error::other(format!(
                "users other than root can change {next} (enable_script_security)"
            )));
        }
        at = match found.is_symlink() {
            true => {
                follow(&at.join(fs::read_link(&next)?), depth.checked_sub(1).ok_or(Errno::ELOOP)?)?
            }
            false => next,
        };
    }
    Ok(at)
}
