//! The role's output: records, responses to clients, dump files.

use std::path::Path;
use std::time::Duration;

use control::snapshot::Node;
use control::{Record, Records, Severity, Timestamp};
use serde::de::DeserializeOwned;

use crate::clients::Clients;
use crate::{Call, Frame, Routers};

/// Converts a duration since the Unix epoch.
pub fn timestamp(unix: Duration) -> Timestamp {
    Timestamp::from_duration(unix)
}

/// Logs a record.
pub fn log_record(record: &Record) {
    let level = match record.severity {
        Severity::Info => log::Level::Info,
        Severity::Warning => log::Level::Warn,
        Severity::Error => log::Level::Error,
    };
    log::log!(level, "{}", record.message);
    // Log the cause of an error, such as a transition to FAULT, right away.
    if let Some(cause) = record.cause.as_ref().filter(|_| record.severity == Severity::Error) {
        log::log!(level, "  cause: {cause}");
    }
    if let Some(hint) = &record.hint {
        log::log!(level, "  hint: {hint}");
    }
}

impl Frame {
    // ---- records ----------------------------------------------------------------------------

    /// Restores the records of earlier processes and appends those since the start. From now on
    /// [`Frame::unsaved_records`] collects the records to be saved.
    pub fn resume_records(&mut self, mut earlier: Vec<Record>) {
        // An earlier version may have stored free text in them.
        earlier.iter_mut().for_each(Record::withhold);
        let current = std::mem::take(&mut self.records).all();
        self.records = Records::starting(self.started_at);
        self.records.resume(earlier);
        self.unsaved_records = Some(Vec::new());
        current.into_iter().for_each(|record| self.add_record(record));
    }

    /// Stores a record and sends it to clients, without logging it.
    pub fn add_record(&mut self, record: Record) {
        let subject = record.subject.clone().unwrap_or_default();
        self.add_record_under(&subject, record);
    }

    /// Like [`Self::add_record`], for an event about routers.
    pub fn add_record_with_routers(&mut self, record: Record, routers: Routers) {
        let subject = record.subject.clone().unwrap_or_default();
        self.add(&subject, record, routers);
    }

    /// Like [`Self::add_record`], but stores it under another subject.
    pub fn add_record_under(&mut self, subject: &str, record: Record) {
        self.add(subject, record, Routers::default());
    }

    fn add(&mut self, subject: &str, record: Record, routers: Routers) {
        let record = self.records.add_under(subject, record);
        self.write_event(&record, routers);
        if let Some(clients) = &mut self.clients {
            clients.publish(&record);
        }
        if let Some(unsaved) = &mut self.unsaved_records {
            unsaved.push(record);
        }
    }

    /// Logs, stores and publishes an event that happens now.
    pub fn record_event(
        &mut self,
        severity: Severity,
        subject: Option<&str>,
        kind: &str,
        message: String,
        hint: Option<String>,
    ) {
        let record = Record {
            seq: 0,
            time: Timestamp::now(),
            severity,
            subject: subject.map(str::to_owned),
            kind: kind.to_owned(),
            from: None,
            to: None,
            message,
            cause: None,
            hint,
        };
        log_record(&record);
        self.add_record(record);
    }

    // ---- clients ----------------------------------------------------------------------------

    /// Starts the thread for the client connections that the supervisor passes.
    pub fn listen(&mut self) {
        match Clients::new(self.wake.clone()) {
            Ok(clients) => self.clients = Some(clients),
            Err(error) => log::warn!("status and commands are unavailable: {error}"),
        }
        self.client_thread_failed = self.clients.is_none();
    }

    /// The next request of a client: a common one, or one of the role's own.
    pub fn next_call<Own: DeserializeOwned>(&mut self) -> Option<Call<Own>> {
        self.clients.as_mut()?.next_call(&self.records)
    }

    /// Information about the process and its configuration, for a snapshot.
    pub fn node(&self, router_id: Option<&str>) -> Node {
        Node {
            router_id: router_id.map_or_else(sys::users::host_name, str::to_owned),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            pid: std::process::id(),
            started: self.started_at,
            restarts: self.launch.restarts,
            config_file: self.launch.config_file.display().to_string(),
            config_generation: self.launch.generation,
            config_time: self.config_time,
            reload_refused: self.reload_refused.clone(),
        }
    }

    // ---- files ------------------------------------------------------------------------------

    /// Whether to log the configuration once (`--dump-conf`).
    pub fn logs_configuration(&self) -> bool {
        self.launch.options.dump_config && self.launch.restarts == 0
    }

    /// Writes a dump file on a separate thread: for thousands of instances or servers it has
    /// megabytes. Its path is `own`, or `name` in the common directory, possibly with the daemon's
    /// instance name.
    pub fn write_dump(
        &self,
        own: Option<&Path>,
        name: &str,
        use_instance: bool,
        umask: u32,
        text: String,
    ) {
        let options = &self.launch.options;
        let instance = options.instance_name.as_deref().filter(|_| use_instance);
        let path = crate::dump::path(&options.dump_dir, own, name, instance);
        let mode = 0o666 & !umask;
        let written = std::thread::Builder::new().name("dump".into()).spawn(move || {
            if let Err(error) = sys::fsafe::replace(&path, text.as_bytes(), mode) {
                log::error!("{}: {error}", path.display());
            }
        });
        if let Err(error) = written {
            log::error!("cannot write {name}: {error}");
        }
    }
}
