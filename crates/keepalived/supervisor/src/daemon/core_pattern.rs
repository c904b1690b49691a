//! `--core-dump-pattern`: sets `kernel.core_pattern` while the daemon runs.

use sys::sysctl;

const KEY: &str = "kernel/core_pattern";

/// The changed setting. Dropping this restores the previous value.
#[derive(Debug)]
pub(super) struct CorePattern {
    ours: String,
    /// The previous value.
    pub(super) before: String,
}

impl CorePattern {
    /// Changes the setting. After an upgrade, `before` is the value that the previous binary had replaced.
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
        // Keep a value that another process has set meanwhile.
        let is_ours = sysctl::read(KEY).is_ok_and(|now| now == self.ours);
        if is_ours && let Err(error) = sysctl::swap(KEY, &self.before) {
            log::warn!("cannot restore kernel.core_pattern, which is still {}: {error}", self.ours);
        }
    }
}
