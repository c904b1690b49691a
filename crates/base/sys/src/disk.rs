//! Free disk space.

use std::path::Path;

use nix::sys::statvfs::{FsFlags, statvfs};

/// A disk with fewer bytes is full.
const ROOM: u64 = 1 << 16;

/// Whether nothing more can be written to a folder, because its file system has no room or no file left. What cannot
/// be asked is not full.
pub fn is_full(folder: &Path) -> bool {
    // File systems without limits say 0 for them.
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
