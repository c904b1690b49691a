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

use std::io;
use std::os::fd::{AsFd as _, AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::path::{Path, PathBuf};

use haproxy_cfg::model::bind::Network;
use proxy::listen::{Listener, Listeners};
use serde::{Deserialize, Serialize};
use status::format::{Format, TooNew};
use sys::channel::Channel;
use sys::process::{self, Child};
use sys::signals::Signal;

use super::child::Worker;
use super::master::Master;
use super::orders;
use super::passing::SocketEndpoint;
use super::record::{Record, Recorder};
use super::reload;
use super::replacement::Wait;
use super::start::{self, Read};
use crate::cli::haproxy::Options;
use crate::process::upgrade;

/// The name of the memfd with what is left to the new program. Later versions look for it.
const MESSAGE: &str = "haproxy-predecessor";
/// Maximum size of what is left to the new program: addresses of listening sockets.
const MOST_BYTES: u64 = 1 << 28;

/// What a master leaves to the program that it becomes. Fields are added, never renamed.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Predecessor {
    /// The directory that it was started in: relative paths of the command line begin there.
    pub(super) directory: PathBuf,
    sockets: Vec<(SocketEndpoint, Option<String>, Option<String>, RawFd)>,
    /// The worker that serves, and older ones. Of each: pid, and the descriptors of process, channel and
    /// the channel for files.
    workers: Vec<(u32, RawFd, RawFd, RawFd)>,
    /// Those of them that are killed unless they answer their last reload soon.
    silent: Vec<u32>,
    /// Sections `program`: name, pid, descriptor of the process.
    programs: Vec<(String, u32, RawFd)>,
    /// What the worker knew of its servers, as a server state file of HAProxy. A change of the columns that we add to it
    /// needs a new version of [`Format::RoleState`].
    states: Option<RawFd>,
    /// The worker has not loaded the new files, so its states have what a reload resets.
    #[serde(default)]
    has_old_states: bool,
    /// The record of the configuration in force.
    record: RawFd,
    /// How many reloads there were, with this one: scripts wait until the number in `show proc` has grown.
    pub(super) reloads: u32,
    /// Why that one stays in force, once [`Self::prepare`] has found a reason.
    #[serde(skip)]
    pub(super) refusal: Option<String>,
    /// The directory that it was in, unless that is removed. The name of `-C` may not lead there any more.
    #[serde(skip)]
    entered: Option<PathBuf>,
}

impl Predecessor {
    /// What was left to this program, if another one has become it.
    pub(super) fn take() -> Result<Option<Self>, TooNew> {
        let left: Option<Self> = upgrade::handover(MESSAGE, MOST_BYTES)?;
        Ok(left.map(|left| Self { entered: std::env::current_dir().ok(), ..left }))
    }

    /// The configuration to go on with, and its sockets: that of the files, or else the one in force.
    ///
    /// # Errors
    /// Why neither can be run.
    pub(super) fn prepare(
        &mut self,
        options: &Options,
    ) -> Result<(Read, Record, Listeners), String> {
        let held = self.listeners();
        let running = sys::inherited::take(self.record);
        let of_files = match start::enter_directory(options) {
            true => reload::prepare(options, Recorder::default(), &held),
            false => {
                // Unix sockets, pid file and `chroot` of the configuration in force are there.
                let _ = self.entered.as_ref().map(std::env::set_current_dir);
                Err("cannot change to the -C directory".to_owned())
            }
        };
        of_files.or_else(|reason| {
            let record: Record = running
                .and_then(|file| upgrade::unseal(&file.into(), Format::RoleState))
                .map_err(|error| {
                    format!("{reason}; the running configuration cannot be restored: {error}")
                })?;
            self.refusal = Some(reason);
            reload::prepare(options, Recorder::new(record), &held)
        })
    }

    /// Its listening sockets.
    fn listeners(&mut self) -> Listeners {
        let mut listeners = Listeners::default();
        for (place, interface, namespace, socket) in self.sockets.drain(..) {
            match sys::inherited::take(socket) {
                Ok(socket) => {
                    listeners.add(place.into(), Network { interface, namespace }, socket);
                }
                Err(error) => log::warn!("a listening socket was not inherited: {error}"),
            }
        }
        listeners
    }

    /// Its workers: the first still serves.
    pub(super) fn workers(&self, now: u64) -> Vec<Worker> {
        let inherited = |number| sys::inherited::take(number).and_then(Channel::from_fd);
        let worker = |&(pid, process, channel, files)| {
            let child = Child::inherited(pid, sys::inherited::take(process)?);
            let (channel, files) = (inherited(channel)?, inherited(files)?);
            let is_loading = self.silent.contains(&pid);
            let awaited = is_loading.then(|| Wait::begin(now));
            io::Result::Ok(Worker {
                child,
                channel,
                files,
                since: 0,
                is_loading,
                awaited,
                is_unanswered: false,
                is_reloaded: true,
            })
        };
        let complain =
            |error: &io::Error| log::error!("cannot take over a previous worker: {error}");
        self.workers.iter().filter_map(|it| worker(it).inspect_err(complain).ok()).collect()
    }

    /// What its worker knew of servers last, if that applies to the configuration that [`Self::prepare`] has chosen.
    pub(super) fn states(&self) -> Option<OwnedFd> {
        let states = sys::inherited::take(self.states?).ok();
        states.filter(|_| !self.has_old_states || self.refusal.is_some())
    }

    /// Its programs, which were told to stop.
    pub(super) fn programs(&self) -> impl Iterator<Item = (String, Child)> {
        self.programs.iter().filter_map(|(name, pid, process)| {
            let process = sys::inherited::take(*process).ok()?;
            Some((name.clone(), Child::inherited(*pid, process)))
        })
    }
}

impl Master {
    /// Becomes another program. Returns only if that is impossible: why.
    pub(super) fn become_program(&mut self, program: &Path, has_old_states: bool) -> String {
        let socket = |it: &Listener| {
            let Network { interface, namespace } = it.network.clone();
            (SocketEndpoint::from(&it.endpoint), interface, namespace, it.as_fd().as_raw_fd())
        };
        let worker = |worker: &Worker| {
            let [process, channel, files] = worker.descriptors().map(|it| it.as_raw_fd());
            (worker.child.id(), process, channel, files)
        };
        let workers = self.worker.iter().chain(&self.former).map(worker).collect();
        let record = upgrade::seal("haproxy-record", Format::RoleState, &self.generation.record);
        let record = match record {
            Ok(file) => file,
            Err(error) => return error.to_string(),
        };
        self.programs.retire(Signal::DumpData.number());
        let silent = self.former.iter().filter(|it| it.silence().is_some());
        let predecessor = Predecessor {
            directory: self.directory.clone(),
            sockets: self.listeners.iter().map(socket).collect(),
            workers,
            silent: silent.map(|it| it.child.id()).collect(),
            programs: self.programs.inheritance(),
            states: self.states.as_ref().map(AsRawFd::as_raw_fd),
            has_old_states,
            record: record.as_raw_fd(),
            reloads: orders::lock(&self.overview).reloads.0 + 1,
            refusal: None,
            entered: None,
        };
        let file = match upgrade::seal(MESSAGE, Format::Handover, &predecessor) {
            Ok(file) => file,
            Err(error) => return error.to_string(),
        };
        let mut kept: Vec<BorrowedFd<'_>> = self.listeners.iter().map(Listener::as_fd).collect();
        kept.extend(self.worker.iter().chain(&self.former).flat_map(Worker::descriptors));
        kept.extend(self.programs.descriptors());
        kept.extend(self.states.as_ref().map(|it| it.as_fd()));
        kept.push(record.as_fd());
        log::info!("The binary was replaced: upgrading to {}", program.display());
        log::logger().flush();
        self.history.pause();
        let error = process::replace(&upgrade::again(program), file.as_fd(), &kept).to_string();
        self.history.resume(&self.options);
        error
    }
}

#[cfg(test)]
mod tests {
    use haproxy_cfg::{Environment as _, States};
    use serde_json::{Value, json};

    use super::*;

    fn fixture(name: &str) -> String {
        let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/fixtures/format-1");
        std::fs::read_to_string(format!("{folder}/{name}")).unwrap()
    }

    #[test]
    fn format_1_message_is_read() {
        let message = fixture("proxy-upgrade/predecessor.json");
        let left: Predecessor = serde_json::from_str(&message).unwrap();
        assert_eq!((left.sockets.len(), left.workers[0], left.reloads), (3, (36, 19, 12, 15), 3));
        let mut stored: Value = serde_json::from_str(&message).unwrap();
        stored["has_old_states"] = false.into();
        assert_eq!(json!(left), stored);
    }

    #[test]
    fn format_1_record_loads_with_its_certificates_and_keys() {
        let stored = fixture("proxy-upgrade/record.json");
        let record: Record = serde_json::from_str(&stored).unwrap();
        assert_eq!(json!(record), serde_json::from_str::<Value>(&stored).unwrap());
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
        assert_eq!(config.authorities[0].account.as_deref(), Some(key.as_bytes()));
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
