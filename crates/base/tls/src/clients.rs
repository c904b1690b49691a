//! Caches client configurations, and reloads their files when they change.

use std::cell::RefCell;
use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, TryRecvError, channel};
use std::time::{Duration, Instant, SystemTime};

use rustls::ClientConfig;

use crate::error::TlsFailure;
use crate::settings::Settings;

/// Interval for checking certificate files for changes.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// The timeout for checking the files.
const FILE_TIMEOUT: Duration = Duration::from_secs(2);
/// Unused clients are dropped after this time.
const MAX_IDLE: Duration = Duration::from_secs(3600);

/// TLS clients by settings, recreated when their files change.
#[derive(Debug, Default)]
pub struct Clients(RefCell<HashMap<Settings, Client>>);

impl Clients {
    /// The configuration for these settings. If a changed file cannot be used, the previous version stays in use.
    pub fn config(&self, settings: &Settings) -> Result<Arc<ClientConfig>, TlsFailure> {
        self.config_at(settings, Instant::now())
    }

    /// Makes each client reload its files before its next handshake.
    pub fn reload_files(&self) {
        self.0.borrow_mut().values_mut().for_each(|client| client.checked_at = None);
    }

    fn config_at(
        &self,
        settings: &Settings,
        now: Instant,
    ) -> Result<Arc<ClientConfig>, TlsFailure> {
        let mut known = self.0.borrow_mut();
        if let Some(client) = known.get_mut(settings) {
            client.used_at = now;
            if client.checked_at.is_some_and(|at| now.duration_since(at) < CHECK_INTERVAL) {
                return client.config.clone();
            }
            let is_reusable = client.checked_at.replace(now).is_some() && client.config.is_ok();
            if client.stamps(settings).is_none_or(|files| is_reusable && client.files == files) {
                return client.config.clone();
            }
        }
        known.retain(|_, client| now.duration_since(client.used_at) < MAX_IDLE);
        let files = stamps(settings);
        let last = known.get(settings).and_then(|client| client.config.clone().ok());
        let config = match (settings.config(), last) {
            (Err(failure), Some(last)) => {
                log::warn!("SSL_GET: {failure}; keeping the previously loaded files");
                Ok(last)
            }
            (read, _) => read.map(Arc::new),
        };
        known.insert(
            settings.clone(),
            Client {
                config: config.clone(),
                files,
                checked_at: Some(now),
                used_at: now,
                pending_check: None,
            },
        );
        config
    }
}

#[derive(Debug)]
struct Client {
    config: Result<Arc<ClientConfig>, TlsFailure>,
    files: Vec<Stamp>,
    /// `None`: the files are read again, changed or not.
    checked_at: Option<Instant>,
    used_at: Instant,
    /// The last check of the files, if it timed out.
    pending_check: Option<Receiver<Vec<Stamp>>>,
}

impl Client {
    /// Gets the files' metadata on another thread; `None` on timeout. A hung file server must not block all probes.
    fn stamps(&mut self, settings: &Settings) -> Option<Vec<Stamp>> {
        if settings.files().next().is_none() {
            return Some(Vec::new());
        }
        if self.pending_check.as_ref().is_some_and(|it| it.try_recv() == Err(TryRecvError::Empty)) {
            return None;
        }
        let ((sender, receiver), settings) = (channel(), settings.clone());
        let thread = std::thread::Builder::new().name("tls-files".to_owned());
        thread.spawn(move || sender.send(stamps(&settings))).ok()?;
        let stamps = receiver.recv_timeout(FILE_TIMEOUT).ok();
        if stamps.is_none() {
            log::warn!("TLS: timed out accessing the files; keeping the previously loaded ones");
        }
        self.pending_check = stamps.is_none().then_some(receiver);
        stamps
    }
}

/// Modification time and length, to detect changed files.
type Stamp = Option<(SystemTime, u64)>;

fn stamps(settings: &Settings) -> Vec<Stamp> {
    let stamp = |path: &PathBuf| {
        let file = std::fs::metadata(path).ok()?;
        Some((file.modified().ok()?, file.len()))
    };
    settings.files().map(stamp).collect()
}

#[cfg(test)]
mod tests;
