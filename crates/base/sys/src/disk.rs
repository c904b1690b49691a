//! Free disk space.

use std::path::Path;

use nix::sys::statvfs::{FsFlags, statvfs};

/// A file system with fewer free bytes counts as full.
const MIN_FREE_BYTES: u64 = 1 << 16;

/// Whether the file system of a directory is out of space or inodes. `false` if it cannot be queried.
pub fn is_full(directory: &Path) -> bool {
    // File systems without limits report 0.
    statvfs(directory).is_ok_and(|it| {
        let is_out_of_space =
            it.blocks() > 0 && it.blocks_free() * it.fragment_size() < MIN_FREE_BYTES;
        let is_out_of_inodes = it.files() > 0 && it.files_free() == 0;
        !it.flags().contains(FsFlags::ST_RDONLY) && (is_out_of_space || is_out_of_inodes)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unlimited_or_missing_file_system_is_not_full() {
        assert!(!is_full(Path::new("/proc")) && !is_full(Path::new("/nowhere")));
    }
}
