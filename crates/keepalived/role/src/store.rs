//! The state store: a memfd that the supervisor keeps across restarts of a role. It holds the data
//! from which a role resumes after a crash, in sections of numbered entries.
//!
//! ```text
//!   header (32 bytes): magic, begin, end, version   log: entry, entry, …, entry
//!                                                      a later entry replaces one with the same key
//! ```
//!
//! The store is a log: a commit appends entries and then moves the end pointer, so that it is
//! atomic if the role is killed. When the log is twice as large as its live entries, these are
//! copied to a free area, before the log if it fits and else behind it, and the header is pointed
//! there. So the cost of a commit depends only on its size. An entry consists of length, section,
//! number, and data.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;

use control::format::{FIRST, Format};

const MAGIC: [u8; 8] = *b"sf-state";
/// Size of the header in bytes.
const HEADER_SIZE: u64 = 32;
/// Offset of the format version in the header (u64, little endian). Zero stands for version 1.
const VERSION_AT: usize = 24;
/// Size of an entry's header in bytes: length (u32), section (u8), number (u32), little endian.
const ENTRY_HEADER_SIZE: usize = 9;
/// A length that marks a truncation: entries with this and higher numbers are deleted.
const TRUNCATE: u32 = u32::MAX;
/// Minimum number of dead bytes before the log is compacted.
const MIN_GARBAGE: u64 = 1 << 20;
/// Block size for writing.
const CHUNK: usize = 256 * 1024;
/// Maximum size of the buffer between commits: the first one has all entries, later ones have few.
const MAX_IDLE_BUFFER: usize = 16 * 1024;
/// Maximum size of a valid log: limits what is read from the file.
const MAX_LOG_SIZE: u64 = 1 << 30;

/// The type of an entry, defined by the role.
pub type Section = u8;

type EntryKey = (Section, u32);

/// The store.
#[derive(Debug)]
pub struct Store {
    file: File,
    begin: u64,
    end: u64,
    /// Live entries and their location in the file.
    live: BTreeMap<EntryKey, Extent>,
    /// Total size of live entries.
    live_size: u64,
    /// Data to be appended by the next commit.
    pending: Vec<u8>,
}

/// The entries of an earlier process.
#[derive(Debug, Default)]
pub struct PreviousEntries {
    log: Vec<u8>,
    entries: BTreeMap<EntryKey, Range<usize>>,
}

/// The location of an entry's data.
#[derive(Clone, Copy, Debug)]
struct Extent {
    offset: u64,
    length: u32,
}

impl Extent {
    fn size(self) -> u64 {
        u64::from(self.length) + ENTRY_HEADER_SIZE as u64
    }
}

impl Store {
    /// Opens the store and reads the previous process's entries; empty at the first start.
    ///
    /// # Errors
    /// The store has a later format version, or writing failed: out of memory.
    pub fn open(file: File) -> io::Result<(Self, PreviousEntries)> {
        Format::RoleState.check(version(&file).unwrap_or(FIRST))?;
        let (begin, end, pending) = (HEADER_SIZE, HEADER_SIZE, Vec::new());
        let mut store = Self { file, begin, end, live: BTreeMap::new(), live_size: 0, pending };
        let earlier = store.read();
        if earlier.is_none() {
            (store.begin, store.end) = (HEADER_SIZE, HEADER_SIZE);
            store.write_header()?;
        }
        let earlier = earlier.unwrap_or_default();
        for (key, bytes) in &earlier.entries {
            let (offset, length) = (store.begin + bytes.start as u64, bytes.len() as u32);
            store.insert_extent(*key, Extent { offset, length });
        }
        Ok((store, earlier))
    }

    fn read(&mut self) -> Option<PreviousEntries> {
        let mut header = [0; HEADER_SIZE as usize];
        self.file.read_exact_at(&mut header, 0).ok()?;
        let number = |at: usize| header[at..at + 8].try_into().ok().map(u64::from_le_bytes);
        let (begin, end) = (number(8)?, number(16)?);
        if header[..8] != MAGIC || begin < HEADER_SIZE || end < begin || end - begin > MAX_LOG_SIZE
        {
            return None;
        }
        let mut log = vec![0_u8; usize::try_from(end - begin).ok()?];
        self.file.read_exact_at(&mut log, begin).ok()?;
        (self.begin, self.end) = (begin, end);
        let mut entries: BTreeMap<EntryKey, Range<usize>> = BTreeMap::new();
        let mut at = 0;
        while at < log.len() {
            let [a, b, c, d, section, e, f, g, h] =
                *log[at..].first_chunk::<ENTRY_HEADER_SIZE>()?;
            let key = (section, u32::from_le_bytes([e, f, g, h]));
            at += ENTRY_HEADER_SIZE;
            match u32::from_le_bytes([a, b, c, d]) {
                TRUNCATE => entries.retain(|known, _| known.0 != section || *known < key),
                length => {
                    let bytes = at..at.checked_add(usize::try_from(length).ok()?)?;
                    at = bytes.end;
                    log.get(bytes.clone())?;
                    entries.insert(key, bytes);
                }
            }
        }
        Some(PreviousEntries { log, entries })
    }

    fn insert_extent(&mut self, key: EntryKey, extent: Extent) {
        self.live_size += extent.size();
        if let Some(before) = self.live.insert(key, extent) {
            self.live_size -= before.size();
        }
    }

    /// Sets an entry, effective after [commit](Store::commit).
    ///
    /// # Errors
    /// Writing failed: out of memory.
    pub fn put(&mut self, section: Section, index: u32, bytes: &[u8]) -> io::Result<()> {
        let length = u32::try_from(bytes.len()).map_err(io::Error::other)?;
        push_entry_header(&mut self.pending, length, (section, index));
        let offset = self.end + self.pending.len() as u64;
        self.pending.extend_from_slice(bytes);
        self.insert_extent((section, index), Extent { offset, length });
        if self.pending.len() > CHUNK { self.write() } else { Ok(()) }
    }

    /// Deletes the entries from `count` on, effective after a commit.
    pub fn truncate(&mut self, section: Section, count: u32) {
        let removed = (section, count)..=(section, u32::MAX);
        let removed: Vec<EntryKey> = self.live.range(removed).map(|(key, _)| *key).collect();
        for key in &removed {
            self.live_size -= self.live.remove(key).map_or(0, Extent::size);
        }
        if !removed.is_empty() {
            push_entry_header(&mut self.pending, TRUNCATE, (section, count));
        }
    }

    /// Applies all changes since the last commit atomically.
    ///
    /// # Errors
    /// Writing failed: out of memory.
    pub fn commit(&mut self) -> io::Result<()> {
        self.write()?;
        self.pending.shrink_to(MAX_IDLE_BUFFER);
        if self.end - self.begin > 2 * self.live_size + MIN_GARBAGE {
            self.compact()
        } else {
            self.write_header()
        }
    }

    fn write(&mut self) -> io::Result<()> {
        self.file.write_all_at(&self.pending, self.end)?;
        self.end += self.pending.len() as u64;
        self.pending.clear();
        Ok(())
    }

    /// Copies the live entries to a free area and points the header there.
    fn compact(&mut self) -> io::Result<()> {
        let before = HEADER_SIZE + self.live_size <= self.begin;
        let begin = if before { HEADER_SIZE } else { self.end };
        let (mut log, mut end) = (Vec::new(), begin);
        for (key, extent) in &mut self.live {
            push_entry_header(&mut log, extent.length, *key);
            let start = log.len();
            log.resize(start + extent.length as usize, 0);
            self.file.read_exact_at(&mut log[start..], extent.offset)?;
            extent.offset = end + start as u64;
            if log.len() > CHUNK {
                self.file.write_all_at(&log, end)?;
                end += log.len() as u64;
                log.clear();
            }
        }
        self.file.write_all_at(&log, end)?;
        (self.begin, self.end) = (begin, end + log.len() as u64);
        self.write_header()?;
        if before {
            self.file.set_len(self.end)?;
        }
        Ok(())
    }

    /// A single `pwrite`: the header is either the old or the new one.
    fn write_header(&self) -> io::Result<()> {
        let mut header = [0; HEADER_SIZE as usize];
        header[..8].copy_from_slice(&MAGIC);
        header[8..16].copy_from_slice(&self.begin.to_le_bytes());
        header[16..24].copy_from_slice(&self.end.to_le_bytes());
        header[VERSION_AT..].copy_from_slice(&Format::RoleState.version().to_le_bytes());
        self.file.write_all_at(&header, 0)
    }
}

impl PreviousEntries {
    /// The entries of a section, in order.
    pub fn section(&self, section: Section) -> impl Iterator<Item = &[u8]> {
        let keys = (section, 0)..=(section, u32::MAX);
        self.entries.range(keys).map(|(_, bytes)| &self.log[bytes.clone()])
    }
}

/// The format version in the header; `None` if the file is not a store.
fn version(file: &File) -> Option<u64> {
    let mut header = [0; HEADER_SIZE as usize];
    file.read_exact_at(&mut header, 0).ok()?;
    header.starts_with(&MAGIC).then_some(u64::from_le_bytes(*header[VERSION_AT..].first_chunk()?))
}

fn push_entry_header(log: &mut Vec<u8>, length: u32, (section, index): EntryKey) {
    log.extend_from_slice(&length.to_le_bytes());
    log.push(section);
    log.extend_from_slice(&index.to_le_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    fn opened(file: &File) -> (Store, PreviousEntries) {
        Store::open(file.try_clone().unwrap()).unwrap()
    }

    fn stored(file: &File, section: Section) -> Vec<Vec<u8>> {
        opened(file).1.section(section).map(<[u8]>::to_vec).collect()
    }

    #[test]
    fn next_process_reads_committed_entries() {
        let file = tempfile::tempfile().unwrap();
        let (mut store, earlier) = opened(&file);
        assert_eq!(earlier.section(0).count(), 0);
        for (section, index, text) in
            [(0, 0, "a"), (1, 7, "b"), (1, 2, "c"), (2, 0, ""), (1, 7, "d")]
        {
            store.put(section, index, text.as_bytes()).unwrap();
        }
        assert!(stored(&file, 1).is_empty(), "nothing was committed");
        store.commit().unwrap();
        assert_eq!(stored(&file, 0), [b"a"]);
        assert_eq!(stored(&file, 1), [b"c", b"d"]);
        assert_eq!(stored(&file, 2), [b""]);
    }

    #[test]
    fn a_large_commit_leaves_no_large_buffer() {
        let (mut store, _) = opened(&tempfile::tempfile().unwrap());
        store.put(0, 0, &vec![7; CHUNK]).unwrap();
        store.commit().unwrap();
        assert!(store.pending.capacity() <= MAX_IDLE_BUFFER);
    }

    #[test]
    fn truncation_leaves_other_sections_unchanged() {
        let file = tempfile::tempfile().unwrap();
        let (mut store, _) = opened(&file);
        for index in 0..5 {
            (0..3).for_each(|section| store.put(section, index, &[index as u8]).unwrap());
        }
        store.truncate(1, 2);
        store.put(1, 3, b"new").unwrap();
        store.commit().unwrap();
        assert_eq!([0, 1, 2].map(|section| stored(&file, section).len()), [5, 3, 5]);
        assert_eq!(stored(&file, 1)[2], b"new");
    }

    #[test]
    fn compaction_bounds_the_file_size() {
        let file = tempfile::tempfile().unwrap();
        let (mut store, _) = opened(&file);
        let state = |index: u32, round: u32| vec![round as u8; 500 + index as usize];
        for round in 0..300 {
            let indices = if round == 0 { 0..500 } else { 0..40 };
            for index in indices {
                store.put(1, index, &state(index, round)).unwrap();
            }
            store.commit().unwrap();
        }
        let size = file.metadata().unwrap().len();
        assert!(size < 5 * MIN_GARBAGE, "{size}");
        let last = |index| state(index, if index < 40 { 299 } else { 0 });
        assert_eq!(stored(&file, 1), (0..500).map(last).collect::<Vec<_>>());
        // The next process can continue to write.
        let (mut again, _) = opened(&file);
        again.put(1, 7, b"x").unwrap();
        again.commit().unwrap();
        assert_eq!((stored(&file, 1).len(), stored(&file, 1)[7].as_slice()), (500, &b"x"[..]));
    }

    #[test]
    fn entries_written_without_the_header_are_ignored() {
        let file = tempfile::tempfile().unwrap();
        let (mut store, _) = opened(&file);
        store.put(0, 0, b"before").unwrap();
        store.commit().unwrap();
        store.put(0, 0, b"after").unwrap();
        store.write().unwrap();
        assert_eq!(stored(&file, 0), [b"before"]);
    }

    #[test]
    fn a_later_format_version_is_refused_and_unchanged() {
        let named = tempfile::NamedTempFile::new().unwrap();
        let file = named.as_file();
        let (mut store, _) = opened(file);
        store.put(0, 0, b"x").unwrap();
        store.commit().unwrap();
        assert_eq!(version(file), Some(1));
        file.write_all_at(&[0], VERSION_AT as u64).unwrap();
        assert_eq!(stored(file, 0), [b"x"], "a header without a version is accepted");

        // In version 1 such a header would be reset.
        file.write_all_at(&[0xff; 16], 8).unwrap();
        file.write_all_at(&[2], VERSION_AT as u64).unwrap();
        let before = std::fs::read(named.path()).unwrap();
        assert_eq!(
            Store::open(file.try_clone().unwrap()).unwrap_err().to_string(),
            "role state format version 2 is newer than the supported version 1 \
             (install the newer Standfast again, or restart the service)"
        );
        assert_eq!(std::fs::read(named.path()).unwrap(), before);
    }

    #[test]
    fn corrupt_store_is_treated_as_empty() {
        let file = tempfile::tempfile().unwrap();
        file.write_all_at(&[0xff; 5000], 0).unwrap();
        let (mut store, earlier) = opened(&file);
        assert!(earlier.entries.is_empty());
        store.put(3, 0, b"x").unwrap();
        store.commit().unwrap();
        assert_eq!(stored(&file, 3), [b"x"]);
        // A header and an entry that point beyond the file.
        for (end, length) in [(1_000_000_u64, 1_u32), (HEADER_SIZE + 20, 5_000)] {
            let mut bytes = MAGIC.to_vec();
            bytes.extend(HEADER_SIZE.to_le_bytes());
            bytes.extend(end.to_le_bytes());
            bytes.resize(HEADER_SIZE as usize, 0);
            push_entry_header(&mut bytes, length, (0, 0));
            bytes.resize(100, 0);
            file.write_all_at(&bytes, 0).unwrap();
            assert!(opened(&file).1.entries.is_empty());
        }
    }
}
