//! Records the last event delivered to each server, in a small file that the next process reads.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use control::format;
use control::format::Format;

use crate::webhook::settings::Url;

/// The number of the last event that was delivered to each URL.
#[derive(Debug)]
pub(super) struct Progress {
    /// `None`: the progress is kept in memory only.
    path: Option<PathBuf>,
    /// Keyed by a digest, because URLs may contain tokens.
    delivered: BTreeMap<String, u64>,
    /// The last save failed, which was logged.
    failed: bool,
}

impl Progress {
    /// Reads the file. The progress is empty if the file is missing or has a later format version.
    pub(super) fn open(path: Option<PathBuf>) -> Self {
        let text = path.as_deref().and_then(|path| read(path).ok()).unwrap_or_default();
        let mut delivered: BTreeMap<String, u64> =
            serde_json::from_slice(&text).unwrap_or_default();
        delivered.remove(format::MEMBER);
        Self { path, delivered, failed: false }
    }

    /// Applies the configured URLs. A new one starts after `last`. Stored numbers are capped at `last`, because the
    /// numbering restarts when the journal is removed.
    pub(super) fn configure(&mut self, urls: &[Url], last: u64) {
        let known = std::mem::take(&mut self.delivered);
        let delivered = |url| {
            let key = key(url);
            let delivered = known.get(&key).map_or(last, |delivered| (*delivered).min(last));
            (key, delivered)
        };
        self.delivered = urls.iter().map(delivered).collect();
        self.save();
    }

    /// The last number that all URLs have received.
    pub(super) fn lowest(&self) -> Option<u64> {
        self.delivered.values().copied().min()
    }

    /// The number of the last event that was delivered to a URL.
    pub(super) fn of(&self, url: &Url) -> u64 {
        self.delivered.get(&key(url)).copied().unwrap_or_default()
    }

    /// Records a delivery.
    pub(super) fn advance(&mut self, url: &Url, number: u64) {
        self.delivered.insert(key(url), number);
        self.save();
    }

    fn save(&mut self) {
        let Some(path) = &self.path else { return };
        let text = serde_json::to_vec(&Format::WebhookProgress.versioned(&self.delivered))
            .unwrap_or_default();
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
        // Usually the file does not exist.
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
    fn next_process_resumes_from_saved_progress() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("failover.webhooks");
        let [a, b] =
            ["https://a.example/token", "https://b.example"].map(|it| Url::parse(it).unwrap());
        let mut progress = Progress::open(Some(path.clone()));
        progress.configure(std::slice::from_ref(&a), 7);
        assert_eq!((progress.lowest(), progress.of(&a)), (Some(7), 7));
        progress.advance(&a, 9);
        let mut progress = Progress::open(Some(path.clone()));
        // `b` is new, and gets no old events.
        progress.configure(&[a.clone(), b.clone()], 12);
        assert_eq!((progress.of(&a), progress.of(&b), progress.lowest()), (9, 12, Some(9)));
        // The journal was removed.
        progress.configure(std::slice::from_ref(&a), 3);
        assert_eq!(progress.lowest(), Some(3));
        assert!(!std::fs::read_to_string(path).unwrap().contains("token"));
    }

    #[test]
    fn format_1_is_read() {
        let state = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../tests/fixtures/format-1/state");
        let url = Url::parse("http://127.0.0.1:9000/events").unwrap();
        for (role, number) in [("failover", 15), ("balancer", 12), ("proxy", 6)] {
            let progress = Progress::open(Some(format!("{state}/{role}.webhooks").into()));
            assert_eq!(progress.delivered, BTreeMap::from([(key(&url), number)]), "{role}");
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
        progress.configure(std::slice::from_ref(&url), 7);
        assert_eq!(progress.of(&url), 7);
        progress.advance(&url, 8);
        remove_progress(&path);
        assert_eq!(std::fs::read_to_string(&path).unwrap(), text(2, 3));

        std::fs::remove_file(&path).unwrap();
        progress.advance(&url, 9);
        assert_eq!(std::fs::read_to_string(&path).unwrap(), text(1, 9));
        assert_eq!(Progress::open(Some(path)).delivered, progress.delivered);
    }
}
