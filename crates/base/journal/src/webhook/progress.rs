//! Records the last event delivered to each server, in a small file that the next process reads.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use control::format;
use control::format::Format;

use crate::webhook::settings::Url;

/// The number of the last event that each URL has taken.
#[derive(Debug)]
pub(super) struct Progress {
    /// `None`: it is kept in memory only.
    path: Option<PathBuf>,
    /// By a digest: URLs may contain tokens.
    taken: BTreeMap<String, u64>,
    /// Whether it could not be written, which was said.
    failed: bool,
}

impl Progress {
    /// Reads the file; without one, or with one of a later format version, nothing is known.
    pub(super) fn open(path: Option<PathBuf>) -> Self {
        let text = path.as_deref().and_then(|path| read(path).ok()).unwrap_or_default();
        let mut taken: BTreeMap<String, u64> = serde_json::from_slice(&text).unwrap_or_default();
        taken.remove(format::MEMBER);
        Self { path, taken, failed: false }
    }

    /// Applies the configured URLs. A new one begins after `last`. Where the journal was removed, numbers
    /// are smaller than before.
    pub(super) fn begin(&mut self, urls: &[Url], last: u64) {
        let known = std::mem::take(&mut self.taken);
        let taken = |url| {
            let key = key(url);
            let taken = known.get(&key).map_or(last, |taken| (*taken).min(last));
            (key, taken)
        };
        self.taken = urls.iter().map(taken).collect();
        self.save();
    }

    /// The number after which some URL lacks events.
    pub(super) fn least(&self) -> Option<u64> {
        self.taken.values().copied().min()
    }

    /// The number of the last event that a URL has taken.
    pub(super) fn of(&self, url: &Url) -> u64 {
        self.taken.get(&key(url)).copied().unwrap_or_default()
    }

    /// A URL has taken an event.
    pub(super) fn advance(&mut self, url: &Url, number: u64) {
        self.taken.insert(key(url), number);
        self.save();
    }

    fn save(&mut self) {
        let Some(path) = &self.path else { return };
        let text =
            serde_json::to_vec(&Format::WebhookProgress.versioned(&self.taken)).unwrap_or_default();
        // Checked each time: a newer proxy may share the file.
        match read(path).and_then(|_| sys::fsafe::replace(path, &text, 0o600)) {
            Ok(()) => self.failed = false,
            Err(error) if self.failed => log::debug!("{}: {error}", path.display()),
            Err(error) => {
                self.failed = true;
                log::warn!(
                    "{}: {error}; after a restart webhooks may get events again, or miss some",
                    path.display()
                );
            }
        }
    }
}

/// Removes a file with the progress of webhooks, unless it has a later format version.
pub(crate) fn remove_progress(path: &Path) {
    match read(path) {
        // Mostly there is no such file.
        Ok(_) => drop(std::fs::remove_file(path)),
        Err(error) => log::warn!("{}: {error}", path.display()),
    }
}

/// The content of the file; empty if it cannot be read. The only error is a later format version.
fn read(path: &Path) -> io::Result<Vec<u8>> {
    let text = std::fs::read(path).unwrap_or_default();
    Format::WebhookProgress.check_json(&text)?;
    Ok(text)
}

fn key(url: &Url) -> String {
    super::digest(format!("{url}{}", url.path).as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_process_goes_on_where_the_last_one_was() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("failover.webhooks");
        let [a, b] =
            ["https://a.example/token", "https://b.example"].map(|it| Url::parse(it).unwrap());
        let mut progress = Progress::open(Some(path.clone()));
        progress.begin(std::slice::from_ref(&a), 7);
        assert_eq!((progress.least(), progress.of(&a)), (Some(7), 7));
        progress.advance(&a, 9);
        let mut progress = Progress::open(Some(path.clone()));
        // `b` is new, and gets nothing old.
        progress.begin(&[a.clone(), b.clone()], 12);
        assert_eq!((progress.of(&a), progress.of(&b), progress.least()), (9, 12, Some(9)));
        // Somebody removed the journal.
        progress.begin(std::slice::from_ref(&a), 3);
        assert_eq!(progress.least(), Some(3));
        assert!(!std::fs::read_to_string(path).unwrap().contains("token"));
    }

    #[test]
    fn format_1_is_read() {
        let state = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../tests/fixtures/format-1/state");
        let url = Url::parse("http://127.0.0.1:9000/events").unwrap();
        for (role, number) in [("failover", 15), ("balancer", 12), ("proxy", 6)] {
            let progress = Progress::open(Some(format!("{state}/{role}.webhooks").into()));
            assert_eq!(progress.taken, BTreeMap::from([(key(&url), number)]), "{role}");
        }
    }

    #[test]
    fn a_later_format_version_is_neither_used_nor_changed() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("failover.webhooks");
        let url = Url::parse("https://a.example").unwrap();
        let text = |version, number| format!("{{\"format\":{version},\"{}\":{number}}}", key(&url));
        std::fs::write(&path, text(2, 3)).unwrap();
        let mut progress = Progress::open(Some(path.clone()));
        progress.begin(std::slice::from_ref(&url), 7);
        assert_eq!(progress.of(&url), 7);
        progress.advance(&url, 8);
        remove_progress(&path);
        assert_eq!(std::fs::read_to_string(&path).unwrap(), text(2, 3));

        std::fs::remove_file(&path).unwrap();
        progress.advance(&url, 9);
        assert_eq!(std::fs::read_to_string(&path).unwrap(), text(1, 9));
        assert_eq!(Progress::open(Some(path)).taken, progress.taken);
    }
}
