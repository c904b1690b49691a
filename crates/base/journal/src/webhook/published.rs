//! Publishes the daemon's active webhooks in a file for the local proxies, which are not its child processes.
//!
//! The proxies cannot use keepalived.conf, which may be half edited or rejected. Without webhooks there is no file.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use control::proxy::DIRECTORY;

use super::{Settings, WebhookConfig, digest};

/// Identifies a keepalived.conf in the names of files that belong to its webhooks.
pub(crate) fn configuration_id(path: &Path) -> String {
    let whole = std::path::absolute(path).unwrap_or_else(|_| path.into());
    digest(whole.as_os_str().as_encoded_bytes())
}

/// The file, and what it said last.
#[derive(Debug)]
pub struct Published {
    path: PathBuf,
    seen: Option<Vec<u8>>,
}

impl Published {
    /// That of the daemon which reads this keepalived.conf. What it says now is no news.
    pub fn of(configuration: &Path) -> Self {
        let name = format!("webhooks-{}", configuration_id(configuration));
        let path = Path::new(DIRECTORY).join(name);
        Self { seen: sys::fsafe::read(&path).ok(), path }
    }

    /// Says that these are in force. Only our user may read them: URLs contain tokens.
    ///
    /// # Errors
    /// The file cannot be written, or removed.
    pub fn set(self, settings: &Settings) -> io::Result<()> {
        if settings.urls.is_empty() {
            return self.seen.map_or(Ok(()), |_| fs::remove_file(&self.path));
        }
        sys::fsafe::make_public_directory(Path::new(DIRECTORY))?;
        sys::fsafe::replace(&self.path, &serde_json::to_vec(settings)?, 0o600)
    }

    /// Reads the file again, and returns whether it has changed. One that cannot be read has not.
    pub fn refresh(&mut self) -> bool {
        let now = match sys::fsafe::read(&self.path) {
            Err(error) if error.kind() != ErrorKind::NotFound => return false,
            read => read.ok(),
        };
        std::mem::replace(&mut self.seen, now) != self.seen
    }

    /// What it said last.
    ///
    /// # Errors
    /// It is not understood.
    pub fn config(&self) -> io::Result<Option<WebhookConfig>> {
        let Some(text) = &self.seen else { return Ok(None) };
        Ok(WebhookConfig::of(&serde_json::from_slice(text)?))
    }
}
