//! Posts the events of one journal to the webhooks.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use control::journal::{Entry, PROXY};

use crate::file;
use crate::reader::check_version;
use crate::webhook::{Post, WebhookConfig, Webhooks, remove_progress};

/// The webhooks of a journal.
pub(crate) struct Delivery {
    journal: PathBuf,
    /// The file that records the last event delivered to each webhook.
    progress: PathBuf,
    config: Option<WebhookConfig>,
    webhooks: Option<Webhooks>,
    /// The number of the last event that was passed to `webhooks`.
    posted: u64,
    /// The last start failed, which was logged.
    has_failed: bool,
}

impl Delivery {
    pub(crate) fn new(journal: PathBuf, progress: PathBuf) -> Self {
        Self { journal, progress, config: None, webhooks: None, posted: 0, has_failed: false }
    }

    pub(crate) fn config(&self) -> Option<&WebhookConfig> {
        self.config.as_ref()
    }

    /// Applies new settings. The initial settings take effect with [`Self::start`].
    pub(crate) fn configure(&mut self, config: Option<WebhookConfig>) {
        match (&config, &self.webhooks) {
            (Some(config), Some(webhooks)) => webhooks.reload(config.clone()),
            (Some(_), None) => {}
            (None, _) => {
                (self.webhooks, self.has_failed) = (None, false);
                // A URL that is configured again later counts as new.
                if let Some(path) = self.usable_progress() {
                    remove_progress(&path);
                }
            }
        }
        self.config = config;
    }

    /// Whether webhooks are configured, but not started.
    pub(crate) fn needs_start(&self) -> bool {
        self.config.is_some() && self.webhooks.is_none()
    }

    /// Starts the webhooks with the events that an earlier process could not deliver. A new URL gets the events after
    /// number `last`.
    pub(crate) fn start(&mut self, last: u64) {
        let Some(config) = self.config.clone() else { return };
        self.webhooks = None;
        // If this fails, writing the journal fails too, and that logs the error.
        let _ = file::make_directory(&self.journal);
        match Webhooks::start(config, self.usable_progress(), last) {
            Ok((webhooks, delivered)) => {
                (self.webhooks, self.posted, self.has_failed) = (Some(webhooks), delivered, false);
                file::events_after(&self.journal, delivered).iter().for_each(|it| self.post(it));
            }
            Err(error) => {
                if !std::mem::replace(&mut self.has_failed, true) {
                    log::error!("webhooks cannot be called yet: {error}");
                }
            }
        }
    }

    /// Queues an event, unless it is queued already.
    pub(crate) fn post(&mut self, entry: &Entry) {
        if let Some(webhooks) = &self.webhooks
            && entry.number > self.posted
            && let Some(post) = self.request(entry)
        {
            self.posted = entry.number;
            webhooks.post(post);
        }
    }

    /// Delivers what is queued until `deadline`. The next process delivers the rest.
    pub(crate) fn end(self, deadline: Instant) {
        if let Some(webhooks) = self.webhooks {
            webhooks.end(deadline.saturating_duration_since(Instant::now()));
        }
    }

    /// The webhook request for an entry; `None` for inputs and detail events.
    pub(crate) fn request(&self, entry: &Entry) -> Option<Post> {
        let event = entry.event().filter(|event| !event.is_detail())?;
        // Several proxies on a machine have the same role.
        let file = self.journal.file_stem().and_then(|name| name.to_str());
        let source = file.filter(|_| entry.role == PROXY).unwrap_or(&entry.role);
        // Nodes may share a name, and numbers repeat after the file is lost.
        let (node, number, time) = (&entry.node, entry.number, event.time.micros);
        Some(Post {
            number,
            id: format!("{node}-{source}-{number}-{time}"),
            at: Duration::from_micros(time),
            body: serde_json::to_vec(entry).ok()?,
        })
    }

    /// The progress file holds journal numbers, so it is not touched while the journal has a later format version.
    fn usable_progress(&self) -> Option<PathBuf> {
        check_version(&self.journal).is_ok().then(|| self.progress.clone())
    }
}
