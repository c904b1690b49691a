//! `--core-dump-pattern`: sets `kernel.core_pattern` while the daemon runs.

use sys::sysctl;

const KEY: &str = "kernel/core_pattern";

/// The changed setting. The earlier one comes back when this is dropped.
#[derive(Debug)]
pub(super) struct CorePattern {
    ours: String,
    /// What it was before.
    pub(super) before: String,
}

impl CorePattern {
    /// Changes the setting. `before`: what it was before an earlier program of ours changed it.
    pub(super) fn set(pattern: &str, before: Option<String>) -> Option<Self> {
        match sysctl::swap(KEY, pattern) {
            Ok(now) => Some(Self { ours: pattern.to_owned(), before: before.unwrap_or(now) }),
            Err(error) => {
                log::warn!("--core-dump-pattern: {error}");
                None
            }
        }
    }
}

impl Drop for CorePattern {
    fn drop(&mut self) {
        // Somebody else's change stays.
        let is_ours = sysctl::read(KEY).is_ok_and(|now| now == self.ours);
        if is_ours && let Err(error) = sysctl::swap(KEY, &self.before) {
            log::warn!("cannot restore kernel.core_pattern, which is still {}: {error}", self.ours);
        }
    }
}
