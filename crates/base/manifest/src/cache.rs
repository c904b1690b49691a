//! Avoids reading a file again while its metadata is unchanged.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

/// Values that were computed from files, each with the file's device, inode, size and change time.
pub struct Cache<T>(BTreeMap<PathBuf, ([i128; 5], T)>);

impl<T: Clone> Cache<T> {
    pub const EMPTY: Self = Self(BTreeMap::new());

    pub fn get(&mut self, path: &Path, compute: impl FnOnce() -> T) -> T {
        self.get_at(path, SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default(), compute)
    }

    fn get_at(&mut self, path: &Path, now: Duration, compute: impl FnOnce() -> T) -> T {
        let Ok(it) = path.metadata() else { return compute() };
        let stamp = [
            it.dev().into(),
            it.ino().into(),
            it.size().into(),
            it.ctime().into(),
            it.ctime_nsec().into(),
        ];
        if let Some((_, value)) = self.0.get(path).filter(|(known, _)| *known == stamp) {
            return value.clone();
        }
        let value = compute();
        // A file that has just changed can change again within the resolution of its timestamp.
        if stamp[3].abs_diff(now.as_secs().into()) > 1 {
            self.0.insert(path.to_owned(), (stamp, value.clone()));
        }
        value
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_is_read_again_only_after_a_change() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let (mut cache, later) = (Cache::EMPTY, Duration::MAX);
        assert_eq!([1, 2].map(|value| cache.get_at(file.path(), later, || value)), [1, 1]);
        std::fs::write(file.path(), "new").unwrap();
        assert_eq!(cache.get_at(file.path(), later, || 3), 3);
    }
}
