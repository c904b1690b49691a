//! Publishes the daemon's active webhooks in a file for the local proxies, which are not its child processes.
//!
//! The proxies cannot use keepalived.conf, which may be half edited or rejected. Without webhooks there is no file.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use control::sockets::DIRECTORY;

use super::{Settings, WebhookConfig, digest};

/// Identifies a keepalived.conf in the names of files that belong to its webhooks.
pub(crate) fn configuration_id(path: &Path) -> String {
    let absolute_path = std::path::absolute(path).unwrap_or_else(|_| path.into());
    digest(absolute_path.as_os_str().as_encoded_bytes())
}

/// The file of published webhooks, and its last known content.
#[derive(Debug)]
pub struct Published {
    path: PathBuf,
    content: Option<Vec<u8>>,
}

impl Published {
    /// The file of the daemon that reads this keepalived.conf. Its current content does not count as a change.
    pub fn of(configuration: &Path) -> Self {
        let name = format!("webhooks-{}", configuration_id(configuration));
        let path = Path::new(DIRECTORY).join(name);
        Self { content: sys::fsafe::read(&path).ok(), path }
    }

    /// Publishes these settings. Only our user may read them, because URLs contain tokens.
    pub fn set(self, settings: &Settings) -> io::Result<()> {
        if settings.urls.is_empty() {
            return self.content.map_or(Ok(()), |_| fs::remove_file(&self.path));
        }
        sys::fsafe::make_public_directory(Path::new(DIRECTORY))?;
        sys::fsafe::replace(&self.path, &serde_json::to_vec(settings)?, 0o600)
    }

    /// Reads the file again, and returns whether it has changed. An unreadable file counts as unchanged.
    pub fn refresh(&mut self) -> bool {
        let current = match sys::fsafe::read(&self.path) {
            Err(error) if error.kind() != ErrorKind::NotFound => return false,
            read => read.ok(),
        };
        std::mem::replace(&mut self.content, current) != self.content
    }

    /// Parses the last known content.
    pub fn config(&self) -> io::Result<Option<WebhookConfig>> {
        let Some(text) = &self.content else { return Ok(None) };
        Ok(WebhookConfig::of(&serde_json::from_slice(text)?))
    }
}
