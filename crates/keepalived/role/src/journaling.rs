//! Connects a role to its journal, and records the role's start, reloads and stop.

use control::journal::{DIED, STOPPED, STOPPING};
use control::supervisor::Reason;
use control::{Record, Severity, Timestamp};
use journal::webhook::WebhookConfig;
use journal::{Journal, Origin, Routers, event};
use vrrp::Recorded;

use crate::Frame;

impl Frame {
    /// Starts the journal, and records why this process was started. `node`: the node's name.
    pub fn start_journal(&mut self, node: Option<&str>, webhooks: Option<WebhookConfig>) {
        let Some(path) = self.launch.options.journal.clone() else { return };
        let origin = Origin {
            path,
            node: node.map_or_else(sys::users::host_name, str::to_owned),
            role: self.launch.role.clone(),
            boot: sys::clock::boot_id(),
            is_first: self.launch.restarts == 0 && !self.launch.release && !self.launch.continues,
            earlier: self.records.all(),
        };
        let journal = self.journal.insert(Journal::start(origin));
        journal.configure_webhooks(move || Ok(webhooks));
        let store = self.launch.options.override_store.as_ref().map(|it| it.0.as_path());
        journal.relay_commands(store, &self.launch.config_file);
        self.record_start();
    }

    /// Applies the settings of the webhooks.
    pub fn set_up_webhooks(&self, config: Option<WebhookConfig>) {
        if let Some(journal) = &self.journal {
            journal.configure_webhooks(move || Ok(config));
        }
    }

    fn record_start(&mut self) {
        let role = self.launch.role.clone();
        let now = Timestamp::now();
        let file = self.launch.config_file.display().to_string();
        if let Some(death) = self.launch.death.clone() {
            let text = format!("the {role} role died: {}", death.how);
            self.add_record(event(death.at, Severity::Error, DIED, text));
        }
        let (kind, text) = if self.launch.release {
            ("cleaned-up", format!("removed the kernel state left by the {role} role"))
        } else if self.launch.continues {
            let version = env!("CARGO_PKG_VERSION");
            ("upgraded", format!("the {role} role was upgraded to Standfast {version}"))
        } else if self.launch.restarts > 0 {
            ("restarted", format!("the {role} role was restarted and resumed its state"))
        } else {
            let version = env!("CARGO_PKG_VERSION");
            ("started", format!("the {role} role of Standfast {version} started with {file}"))
        };
        self.add_record(event(now, Severity::Info, kind, text));
    }

    /// Records a completed reload.
    pub(crate) fn record_reload(&mut self, generation: u64) {
        let Reason { by, changes } = std::mem::take(&mut self.reason);
        let mut text = format!("reloaded (generation {generation})");
        if !changes.is_empty() {
            text.push_str(": ");
            text.push_str(&changes.join("; "));
        }
        self.record_requested("reloaded", text, by);
    }

    /// Records the start of a planned stop.
    pub(crate) fn record_stop(&mut self) {
        let by = std::mem::take(&mut self.reason).by;
        self.record_requested(STOPPING, format!("the {} role is stopping", self.launch.role), by);
    }

    /// Logs and records an operator's command. `subject`: the instance concerned, if any.
    pub fn record_command(&mut self, subject: Option<&str>, command: &str, by: Option<String>) {
        let mut record =
            event(Timestamp::now(), Severity::Info, "order", format!("command: {command}"));
        record.subject = subject.map(str::to_owned);
        record.cause = by.map(|by| format!("requested by {by}"));
        crate::log_record(&record);
        self.add_record(record);
    }

    /// Records an event with the user who requested it. The caller logs it.
    fn record_requested(&mut self, kind: &str, text: String, by: Option<String>) {
        let now = Timestamp::now();
        let mut record = event(now, Severity::Info, kind, text);
        record.cause = by.map(|by| format!("requested by {by}"));
        self.add_record(record);
    }

    /// Adds an event to the journal.
    pub(crate) fn write_event(&self, record: &Record, routers: Routers) {
        let Some(journal) = &self.journal else { return };
        journal.add_event(record.clone(), routers);
    }

    /// Adds an input of the virtual routers to the journal.
    pub fn write_input(&self, input: Recorded) {
        if let Some(journal) = &self.journal {
            journal.add_input(input);
        }
    }

    pub fn has_journal(&self) -> bool {
        self.journal.is_some()
    }

    /// Whether a new file was started since the last call. Replaying its inputs requires a full snapshot first.
    pub fn has_new_journal_file(&self) -> bool {
        self.journal.as_ref().is_some_and(Journal::has_new_file)
    }

    /// Records the stop, and writes all queued entries.
    pub(crate) fn end_journal(&mut self) {
        if self.journal.is_some() {
            let text = format!("the {} role has stopped", self.launch.role);
            let now = Timestamp::now();
            self.add_record(event(now, Severity::Info, STOPPED, text));
        }
        if let Some(journal) = self.journal.take() {
            journal.end();
        }
    }
}
