//! The first reload after an upgrade: the master executes the installed binary, as HAProxy's does at every reload.
//!
//! ```text
//!  old master   asks the installed binary to validate the configuration; keeps running if that fails
//!      │        its worker reloads and reports the server states
//!      │ exec: same pid; listening sockets, worker and programs are inherited
//!      ▼
//!  new master   starts its own worker; once that serves, the old one finishes its requests and exits
//! ```
//!
//! If the files cannot be read or an address cannot be bound, the new master runs the previously active configuration
//! and refuses the reload.

use std::os::fd::{OwnedFd, RawFd};
use std::path::{Path, PathBuf};

use control::format::{Format, TooNew};
use haproxy_cfg::model::bind::Network;
use process::upgrade;
use process::upgrade::{Handover, HandoverMessage};
use proxy_admin::listen::Listeners;
use serde::{Deserialize, Serialize};
use sys::signals::Signal;

use super::{Master, prepare, prepare_within_limit};
use crate::loading::LoadedConfig;
use crate::master_cli::Requester;
use crate::messages::SocketEndpoint;
use crate::options::Options;
use crate::programs::InheritedProgram;
use crate::record::{Record, Recorder};
use crate::worker_handle::{HangTimer, InheritedWorker, Worker};
use crate::{loading, master_cli};

/// What a master passes to the binary that it executes.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Predecessor {
    /// The directory in which the master was started.
    directory: PathBuf,
    sockets: Vec<(SocketEndpoint, Option<String>, Option<String>, RawFd)>,
    /// The serving worker, then older ones.
    workers: Vec<InheritedWorker>,
    /// The pids of the workers that are killed unless they soon respond to their last reload.
    #[serde(rename = "silent")]
    unresponsive: Vec<u32>,
    pub(super) programs: Vec<InheritedProgram>,
    /// The worker's server states, as an HAProxy server state file. Changing the columns that Standfast adds to it
    /// needs a new version of [`Format::RoleState`].
    states: Option<RawFd>,
    /// The worker has not loaded the new files, so its states include values that a reload resets.
    #[serde(default)]
    has_old_states: bool,
    /// The record of the active configuration.
    record: RawFd,
    /// The number of reloads, including this one. Scripts wait for the number in `show proc` to grow.
    pub(super) reloads: u32,
    /// The connections of the master CLI clients that wait for the result of this reload.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    requesters: Vec<RawFd>,
    /// Why the recorded configuration stays active, if [`Self::prepare`] could not use the files.
    #[serde(skip)]
    pub(super) refusal: Option<String>,
    /// The previous binary's working directory, unless it was removed. The path of `-C` may no longer lead there.
    #[serde(skip)]
    working_directory: Option<PathBuf>,
}

impl HandoverMessage for Predecessor {
    const MEMFD: &str = "haproxy-predecessor";
    /// Most of the message is the addresses of listening sockets.
    const MAX_BYTES: u64 = 1 << 28;

    fn start_directory(&self) -> &Path {
        &self.directory
    }
}

impl Predecessor {
    /// Takes the previous binary's message; `None` if this is a normal start.
    pub(crate) fn take() -> Result<Option<Self>, TooNew> {
        let working_directory = std::env::current_dir().ok();
        Ok(upgrade::take_handover()?.map(|message| Self { working_directory, ..message }))
    }

    /// Loads the configuration from the files, or else the recorded one, and binds its sockets.
    ///
    /// # Errors
    /// Neither configuration can run.
    pub(crate) fn prepare(
        &mut self,
        options: &Options,
    ) -> Result<(LoadedConfig, Record, Listeners), String> {
        let inherited = self.listeners();
        let running = sys::inherited::take(self.record);
        let from_files = match loading::enter_directory(options) {
            true => prepare_within_limit(options, None, &inherited),
            false => {
                // The active configuration's Unix sockets, pid file and `chroot` are relative to that directory.
                let _ = self.working_directory.as_ref().map(std::env::set_current_dir);
                Err("cannot change to the -C directory".to_owned())
            }
        };
        from_files.or_else(|reason| {
            let mut record: Record = running
                .and_then(|file| upgrade::unseal(&file.into(), Format::RoleState))
                .map_err(|error| {
                    format!("{reason}; the running configuration cannot be restored: {error}")
                })?;
            record.keep_version_of_first_release();
            self.refusal = Some(reason);
            prepare(options, Recorder::new(record), &inherited)
        })
    }

    /// Takes over the listening sockets.
    fn listeners(&mut self) -> Listeners {
        let mut listeners = Listeners::default();
        for (endpoint, interface, namespace, socket) in self.sockets.drain(..) {
            match sys::inherited::take(socket) {
                Ok(socket) => {
                    listeners.add(endpoint.into(), Network { interface, namespace }, socket);
                }
                Err(error) => log::warn!("a listening socket was not inherited: {error}"),
            }
        }
        listeners
    }

    /// Takes over the workers. The first one is still serving.
    pub(super) fn workers(&self, now: u64) -> Vec<Worker> {
        let inherit = |&worker: &InheritedWorker| {
            let hang_timer = self.unresponsive.contains(&worker.0).then(|| HangTimer::start(now));
            Worker::inherit(worker, hang_timer)
                .inspect_err(|error| log::error!("cannot take over a previous worker: {error}"))
                .ok()
        };
        self.workers.iter().filter_map(inherit).collect()
    }

    /// Takes over the clients that wait for the result.
    pub(super) fn requesters(&self) -> Vec<Requester> {
        let inherit = |&socket| sys::inherited::take(socket).and_then(Requester::inherit).ok();
        self.requesters.iter().filter_map(inherit).collect()
    }

    /// The last server states, if they apply to the configuration that [`Self::prepare`] has chosen.
    pub(super) fn states(&self) -> Option<OwnedFd> {
        let states = sys::inherited::take(self.states?).ok();
        states.filter(|_| !self.has_old_states || self.refusal.is_some())
    }
}

impl Master {
    /// Executes the installed binary. Returns only on failure, with the reason.
    pub(super) fn exec_upgrade(&mut self, program: &Path, has_old_states: bool) -> String {
        // JSON takes up to four characters for each byte, in a file that the cgroup is charged for.
        let size = 4 * self.generation.record.size() as u64;
        if let Some((limit, _)) = sys::memory_limits::shared_room().filter(|it| it.1 < size) {
            return format!("not enough memory for an upgrade within the limit of {limit}");
        }
        let record = upgrade::seal("haproxy-record", Format::RoleState, &self.generation.record);
        let record = match record {
            Ok(file) => file,
            Err(error) => return error.to_string(),
        };
        self.programs.signal_reload(Signal::DumpData.number());
        let requesters: Vec<_> = {
            let cli_state = master_cli::lock(&self.cli_state);
            cli_state.waiting.iter().filter_map(|it| it.socket.try_clone().ok()).collect()
        };
        let mut handover = Handover::default();
        let sockets = self
            .listeners
            .iter()
            .map(|it| {
                let Network { interface, namespace } = it.network.clone();
                (SocketEndpoint::from(&it.endpoint), interface, namespace, handover.keep(it))
            })
            .collect();
        let workers = self.worker.get().into_iter().chain(&self.old_workers);
        let unresponsive = self.old_workers.iter().filter(|it| it.hang_timer().is_some());
        let predecessor = Predecessor {
            directory: self.directory.clone(),
            sockets,
            workers: workers.map(|it| it.hand_over(&mut handover)).collect(),
            unresponsive: unresponsive.map(|it| it.child.pid()).collect(),
            programs: self.programs.hand_over(&mut handover),
            states: self.states.as_ref().map(|it| handover.keep(it)),
            has_old_states,
            record: handover.keep(&record),
            reloads: master_cli::lock(&self.cli_state).reloads.0 + 1,
            requesters: requesters.iter().map(|it| handover.keep(it)).collect(),
            refusal: None,
            working_directory: None,
        };
        let message = match predecessor.seal() {
            Ok(file) => file,
            Err(error) => return error.to_string(),
        };
        log::info!("The binary was replaced: upgrading to {}", program.display());
        self.journal.pause();
        let error = handover.exec(program, &message);
        self.journal.resume(&self.options);
        error.to_string()
    }
}

#[cfg(test)]
mod tests {
    use haproxy_cfg::{Environment as _, States};
    use serde_json::{Value, json};

    use super::*;

    fn fixture(name: &str) -> String {
        let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../tests/fixtures/format-1");
        std::fs::read_to_string(format!("{directory}/{name}")).unwrap()
    }

    #[test]
    fn format_1_message_is_read() {
        let message = fixture("proxy-upgrade/predecessor.json");
        let predecessor: Predecessor = serde_json::from_str(&message).unwrap();
        assert_eq!(
            (predecessor.sockets.len(), predecessor.workers[0], predecessor.reloads),
            (3, (36, 19, 12, 15), 3)
        );
        let mut stored: Value = serde_json::from_str(&message).unwrap();
        stored["has_old_states"] = false.into();
        assert_eq!(json!(predecessor), stored);
    }

    #[test]
    fn format_1_record_loads_with_its_certificates_and_keys() {
        let stored = fixture("proxy-upgrade/record.json");
        let record: Record = serde_json::from_str(&stored).unwrap();
        let mut stored: Value = serde_json::from_str(&stored).unwrap();
        stored["passphrases"] = json!({});
        assert_eq!(json!(record), stored);
        for (path, name) in [
            ("/etc/haproxy/haproxy.cfg", "configuration/haproxy.cfg"),
            ("/etc/haproxy/ca.crt", "configuration/ca.crt"),
            ("/etc/haproxy/site.pem", "acme/site.pem"),
        ] {
            assert_eq!(record.read(Path::new(path)).unwrap(), fixture(name).as_bytes(), "{name}");
        }
        let files = ["/etc/haproxy/haproxy.cfg".into()];
        let config =
            haproxy_cfg::load(&files, &haproxy_cfg::Options::default(), &record).config.unwrap();
        let key = fixture("acme/test.account.key");
        assert_eq!(config.acme_cas[0].account.as_deref(), Some(key.as_bytes()));
        let app = config.proxies.iter().find(|it| &*it.name == "app").unwrap();
        assert!(app.servers.iter().map(|it| &*it.name).eq(["a", "b", "c"]));
    }

    #[test]
    fn format_1_server_states_are_read() {
        let text = fixture("proxy-upgrade/servers.state");
        let states = States::parse(&text);
        assert_eq!(states.servers().count(), 3);
        // Operational state, administrative state, configured address.
        for (name, expected) in [
            ("a", ["2", "0", "127.0.0.1:9000"]),
            ("b", ["0", "0", "127.0.0.1:9001"]),
            ("c", ["0", "1", "127.0.0.1:9000"]),
        ] {
            let line = states.line("app", name).unwrap();
            assert_eq!([line[5], line[6], line[25]], expected, "{name}");
        }
    }
}
