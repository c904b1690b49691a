//! Free disk space.

use std::path::Path;

use nix::sys::statvfs::{FsFlags, statvfs};

/// A file system with fewer free bytes counts as full.
const ROOM: u64 = 1 << 16;

/// Whether the file system of a directory is out of space or inodes. `false` if it cannot be queried.
pub fn is_full(folder: &Path) -> bool {
    // File systems without limits report 0.
    statvfs(folder).is_ok_and(|it| {
        let has_no_room = it.blocks() > 0 && it.blocks_free() * it.fragment_size() < ROOM;
        let has_no_file = it.files() > 0 && it.files_free() == 0;
        !it.flags().contains(FsFlags::ST_RDONLY) && (has_no_room || has_no_file)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_has_no_limit_is_never_full() {
        assert!(!is_full(Path::new("/proc")) && !is_full(Path::new("/nowhere")));
    }
}
