//! Delivers a journal that commands write. A command exits too soon to retry a webhook, so a role or a proxy does it.
//!
//! All processes with the webhooks of one keepalived.conf share a progress file, and the one that holds its lock delivers.

use std::path::{Path, PathBuf};
use std::time::Instant;

use crate::delivery::Delivery;
use crate::excerpt::Tail;
use crate::file::{self, Turn};
use crate::webhook::{WebhookConfig, configuration_id};

/// Follows a journal of other processes.
pub(crate) struct Relay {
    journal: PathBuf,
    progress: PathBuf,
    /// Present while this process is the one that delivers.
    active: Option<(Delivery, Tail, Turn)>,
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
            self.active = Turn::try_take(&self.progress).map(|turn| {
                let delivery = Delivery::new(self.journal.clone(), self.progress.clone());
                (delivery, Tail::of(&self.journal), turn)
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
        for entry in tail.news() {
            // The numbering of a deleted journal starts again.
            if entry.number == 1 {
                delivery.start(0);
            }
            delivery.post(&entry);
        }
    }

    /// Delivers what is queued until `deadline`, and leaves the journal to the next process.
    pub(crate) fn end(self, deadline: Instant) {
        if let Some((delivery, _, _turn)) = self.active {
            delivery.end(deadline);
        }
    }
}
