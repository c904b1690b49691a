//! Delivers a journal that commands write. A command exits too soon to retry a webhook, so a role or a proxy does it.
//!
//! All processes with the webhooks of one keepalived.conf share a progress file, and the one that holds its lock
//! delivers.

use std::path::{Path, PathBuf};
use std::time::Instant;

use crate::delivery::Delivery;
use crate::excerpt::Tail;
use crate::file::{self, WriterLock};
use crate::webhook::{WebhookConfig, configuration_id};

/// Follows a journal of other processes.
pub(crate) struct Relay {
    journal: PathBuf,
    progress: PathBuf,
    /// Present while this process holds the lock and delivers.
    active: Option<(Delivery, Tail, WriterLock)>,
}

impl Relay {
    /// `configuration` is the keepalived.conf that names the webhooks.
    pub(crate) fn new(journal: PathBuf, configuration: &Path) -> Self {
        let extension = format!("{}.webhooks", configuration_id(configuration));
        Self { progress: journal.with_extension(extension), journal, active: None }
    }

    /// Applies the current settings, and queues the events that were written since the last call.
    pub(crate) fn poll(&mut self, config: Option<&WebhookConfig>) {
        if self.active.is_none() && (config.is_some() || self.progress.exists()) {
            self.active = WriterLock::try_acquire(&self.progress).map(|lock| {
                let delivery = Delivery::new(self.journal.clone(), self.progress.clone());
                (delivery, Tail::from_end(&self.journal), lock)
            });
        }
        let Some((delivery, tail, _)) = &mut self.active else { return };
        if config.is_none() {
            delivery.configure(None);
            self.active = None;
            return;
        }
        if delivery.config() != config {
            delivery.configure(config.cloned());
        }
        if delivery.needs_start() {
            delivery.start(file::last_event(&self.journal).map_or(0, |it| it.number));
        }
        for entry in tail.read_new() {
            // The numbering of a deleted journal starts again.
            if entry.number == 1 {
                delivery.start(0);
            }
            delivery.post(&entry);
        }
    }

    /// Delivers queued events until `deadline`, then releases the lock for the next process.
    pub(crate) fn end(self, deadline: Instant) {
        if let Some((delivery, _, _lock)) = self.active {
            delivery.end(deadline);
        }
    }
}
