//! The proxy's journal. The master writes it, because it keeps its privileges and root directory and outlives the
//! worker. With `-D` and no master, the certificate writer process does. A separate thread ([`Journal`]) waits for
//! the disk, so neither the master nor traffic blocks on it.
//!
//! ```text
//!  worker events ── certificate writer's channel ──► master ──► proxy.journal
//! ```

use std::path::PathBuf;

use control::daemon::ConfigurationFile;
use control::difference::Difference;
use control::journal::{DIED, PROXY, STOPPED, STOPPING};
use control::{Record as Event, Severity, Timestamp};
use haproxy_cfg::HaProxy;
use journal::webhook::Published;
use journal::{Journal, Origin, directory, event, path};
use sys::signals::Signal;

use super::record::Record;
use super::virtual_ips::{keepalived_conf, webhooks};
use crate::options::Options;

/// The journal of a proxy. It discards events if this process may not write one.
#[derive(Debug)]
pub(super) struct ProxyJournal {
    writer: Option<Journal>,
    /// File, line and keyword of the changes in the configuration that is sent to the worker.
    changes: Vec<String>,
    /// The serving process has died, and no other one serves yet.
    has_died: bool,
    is_stopping: bool,
}

/// The journal's path. Several proxies on one machine are distinguished by the name of their configuration file.
fn journal_path(options: &Options) -> PathBuf {
    let name = options.files.first().and_then(|file| file.file_stem()).unwrap_or_default();
    let suffix = match name.to_string_lossy() {
        name if name.is_empty() || name == "haproxy" => String::new(),
        name => format!("_{name}"),
    };
    path(&directory(), PROXY, &suffix)
}

/// Whether this process may write a journal. An ordinary user's proxy has no directory for one, unless the service
/// manager provides it.
pub(super) fn is_writable() -> bool {
    sys::users::own_ids().0 == 0 || std::env::var_os("STATE_DIRECTORY").is_some()
}

impl ProxyJournal {
    /// Opens the journal. `continues`: the previous binary wrote it until an upgrade.
    pub(super) fn start(options: &Options, continues: bool) -> Self {
        let (writer, changes) = (None, Vec::new());
        let mut journal = Self { writer, changes, has_died: false, is_stopping: false };
        if is_writable() {
            journal.open(options, continues || !options.finish.is_empty());
        }
        let version = env!("CARGO_PKG_VERSION");
        let file = options.files.first().map(|file| file.display().to_string()).unwrap_or_default();
        match continues {
            true => {
                let text = format!("the proxy was upgraded to Standfast {version}");
                journal.record(Severity::Info, "upgraded", text, None);
            }
            false => {
                let text = format!("the proxy started with {file} (Standfast {version})");
                journal.record(Severity::Info, "started", text, None);
            }
        }
        journal
    }

    fn open(&mut self, options: &Options, continues: bool) {
        let origin = Origin {
            path: journal_path(options),
            node: sys::users::host_name(),
            role: PROXY.to_owned(),
            boot: sys::clock::boot_id(),
            is_first: !continues,
            earlier: Vec::new(),
        };
        let writer = Journal::start(origin);
        let configuration = keepalived_conf(options);
        writer.follow_webhooks(Published::of(&configuration));
        Self::load_webhooks(&writer, options);
        let store = overrides::Store::of_proxies().ok();
        writer.relay_commands(store.as_ref().map(overrides::Store::path), &configuration);
        self.writer = Some(writer);
    }

    /// Sends events to the webhooks in keepalived.conf, as the failover daemon does.
    fn load_webhooks(writer: &Journal, options: &Options) {
        let options = options.clone();
        // The journal's thread has too small a stack for reading a configuration.
        writer.configure_webhooks(move || {
            let reader = std::thread::Builder::new().spawn(move || webhooks(&options))?;
            Ok(reader.join().ok().flatten())
        });
    }

    fn record(&mut self, severity: Severity, kind: &str, text: String, cause: Option<String>) {
        if let Some(writer) = &mut self.writer {
            let now = Timestamp::now();
            writer.add_unnumbered(Event { cause, ..event(now, severity, kind, text) }, 0);
        }
    }

    /// Records an event that the worker encoded with [`encode_event`].
    pub(super) fn record_worker_event(&mut self, text: &str) {
        if let Some(writer) = &mut self.writer
            && let Ok((event, lost)) = serde_json::from_slice::<(Event, u64)>(text.as_bytes())
        {
            self.is_stopping |= event.kind == STOPPING;
            writer.add_unnumbered(event, lost);
        }
    }

    /// Records that the serving process has exited. Unless it was asked to stop, it has died.
    pub(super) fn proxy_exited(&mut self) {
        if !self.is_stopping {
            self.worker_died("cause unknown");
        }
    }

    /// Notes how the configuration that was sent to the worker differs from the files `before`.
    pub(super) fn reload_sent(
        &mut self,
        options: &Options,
        before: &[ConfigurationFile],
        after: &Record,
    ) {
        let after = after.configuration(&options.files);
        let compare = || Difference::new::<HaProxy>(before, &after).changes;
        self.changes = sys::panics::contained(compare).unwrap_or_default();
        self.writer.iter().for_each(|writer| Self::load_webhooks(writer, options));
    }

    /// Records the worker's death. `cause` describes its exit status or signal.
    pub(super) fn worker_died(&mut self, cause: &str) {
        self.has_died = true;
        let text = format!("the proxy worker died: {cause}");
        self.record(Severity::Error, DIED, text, None);
    }

    /// Records the first signal that stops the proxy.
    pub(super) fn signal_received(&mut self, signal: Signal) {
        if let Some(event) = stop_event(signal)
            && !std::mem::replace(&mut self.is_stopping, true)
            && let Some(writer) = &mut self.writer
        {
            writer.add_unnumbered(event, 0);
        }
    }

    /// Records a restart or a reload, now that the worker serves.
    pub(super) fn worker_serving(&mut self, is_reload: bool) {
        if std::mem::take(&mut self.has_died) {
            let text = "a new worker has replaced it".to_owned();
            self.record(Severity::Info, "restarted", text, None);
        }
        if is_reload {
            self.reloaded();
        }
    }

    fn reloaded(&mut self) {
        let mut text = "the proxy was reloaded".to_owned();
        let changes = std::mem::take(&mut self.changes);
        if !changes.is_empty() {
            text.push_str(": ");
            text.push_str(&changes.join("; "));
        }
        self.record(Severity::Info, "reloaded", text, None);
    }

    /// Records a refused reload.
    pub(super) fn reload_refused(&mut self, reason: String) {
        self.changes.clear();
        let text = "reload refused: the running configuration stays active".to_owned();
        self.record(Severity::Warning, "reload-refused", text, Some(reason));
    }

    /// Flushes and closes the journal before an `exec`.
    pub(super) fn pause(&mut self) {
        if let Some(writer) = self.writer.take() {
            writer.end();
        }
    }

    /// Reopens the journal after a failed `exec`.
    pub(super) fn resume(&mut self, options: &Options) {
        self.open(options, true);
    }
}

impl Drop for ProxyJournal {
    fn drop(&mut self) {
        self.record(Severity::Info, STOPPED, "the proxy has stopped".to_owned(), None);
        self.pause();
    }
}

/// The journal event for a signal, if that signal stops the proxy.
pub(super) fn stop_event(signal: Signal) -> Option<Event> {
    let stops = matches!(signal, Signal::Terminate | Signal::Interrupt | Signal::DumpData);
    let now = Timestamp::now();
    let text = "the proxy is stopping".to_owned();
    let cause = Some(format!("signal {}", signal.number()));
    stops.then(|| Event { cause, ..event(now, Severity::Info, STOPPING, text) })
}

/// Encodes an event, and the number of events lost, for the channel from worker to master.
pub(super) fn encode_event(event: &Event, lost: u64) -> String {
    serde_json::to_string(&(event, lost)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn several_proxies_have_their_own_journals() {
        let name = |file: &str| {
            let options = Options { files: vec![file.into()], ..Options::default() };
            journal_path(&options).file_name().unwrap().to_str().unwrap().to_owned()
        };
        assert_eq!(name("/etc/haproxy/haproxy.cfg"), "proxy.journal");
        assert_eq!(name("/etc/haproxy/web.cfg"), "proxy_web.journal");
        assert_eq!(name("/etc/haproxy"), "proxy.journal");
    }

    #[test]
    fn worker_event_survives_encoding() {
        let event = event(Timestamp::from_micros(5), Severity::Error, "backend-down", "x".into());
        let decoded: (Event, u64) = serde_json::from_str(&encode_event(&event, 7)).unwrap();
        assert_eq!(decoded, (event, 7));
    }
}
