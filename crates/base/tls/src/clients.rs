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
const FRESH: Duration = Duration::from_secs(60);
/// How long their file system may take to answer.
const FILE_TIMEOUT: Duration = Duration::from_secs(2);
/// Unused clients are dropped after this time.
const KEEP: Duration = Duration::from_secs(3600);

/// TLS clients by settings, recreated when their files change.
#[derive(Debug, Default)]
pub struct Clients(RefCell<HashMap<Settings, Client>>);

impl Clients {
    /// The configuration for these settings. If a changed file cannot be used, the previous version stays in use.
    pub fn config(&self, settings: &Settings) -> Result<Arc<ClientConfig>, TlsFailure> {
        self.client(settings, Instant::now())
    }

    /// Has each client read its files again for its next handshake.
    pub fn read_files_again(&self) {
        self.0.borrow_mut().values_mut().for_each(|client| client.looked = None);
    }

    /// Files that cannot be used any more go on to count as they were read last.
    fn client(&self, settings: &Settings, now: Instant) -> Result<Arc<ClientConfig>, TlsFailure> {
        let mut known = self.0.borrow_mut();
        if let Some(client) = known.get_mut(settings) {
            client.used = now;
            if client.looked.is_some_and(|at| now.duration_since(at) < FRESH) {
                return client.config.clone();
            }
            let may_stay = client.looked.replace(now).is_some() && client.config.is_ok();
            if client.stamps(settings).is_none_or(|files| may_stay && client.files == files) {
                return client.config.clone();
            }
        }
        known.retain(|_, client| now.duration_since(client.used) < KEEP);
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
            Client { config: config.clone(), files, looked: Some(now), used: now, hanging: None },
        );
        config
    }
}

#[derive(Debug)]
struct Client {
    config: Result<Arc<ClientConfig>, TlsFailure>,
    files: Vec<Stamp>,
    /// `None`: the files are read again, changed or not.
    looked: Option<Instant>,
    used: Instant,
    /// The last look at the files, if it did not end in time.
    hanging: Option<Receiver<Vec<Stamp>>>,
}

impl Client {
    /// Looks at the files, on another thread; `None` if they do not answer. A file server that hangs must not stop
    /// all checks.
    fn stamps(&mut self, settings: &Settings) -> Option<Vec<Stamp>> {
        if settings.files().next().is_none() {
            return Some(Vec::new());
        }
        if self.hanging.as_ref().is_some_and(|it| it.try_recv() == Err(TryRecvError::Empty)) {
            return None;
        }
        let ((tell, told), settings) = (channel(), settings.clone());
        let thread = std::thread::Builder::new().name("tls-files".to_owned());
        thread.spawn(move || tell.send(stamps(&settings))).ok()?;
        let stamps = told.recv_timeout(FILE_TIMEOUT).ok();
        if stamps.is_none() {
            log::warn!("TLS: timed out accessing the files; keeping the previously loaded ones");
        }
        self.hanging = stamps.is_none().then_some(told);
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
