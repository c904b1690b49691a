//! A reload after an upgrade: the master becomes the program that is installed now, as HAProxy's does
//! at every reload.
//!
//! ```text
//!  running master    asks the installed program whether the configuration is valid; if not, goes on
//!        │           its worker reloads, and tells the states of its servers
//!        │ exec: same process id; listening sockets, worker and programs are inherited
//!        ▼
//!  installed master  starts a worker of its own; once that serves, the old one ends its last requests
//! ```
//!
//! If the files cannot be read or an address cannot be bound, the installed master runs the configuration that was in
//! force, and refuses the reload.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd as _, AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::path::{Path, PathBuf};

use haproxy_cfg::model::bind::Network;
use proxy::listen::{Listener, Listeners};
use serde::{Deserialize, Serialize};
use sys::channel::Channel;
use sys::memfd::Mapped;
use sys::process::{self, Child};
use sys::signals::Signal;

use super::child::Worker;
use super::master::Master;
use super::orders;
use super::passing::Place;
use super::record::{Record, Recorder};
use super::relief::Wait;
use super::reload;
use super::start::{self, Read};
use crate::cli::haproxy::Options;
use crate::successor;

/// The name of the memfd with what is left to the new program. Later versions look for it.
const MESSAGE: &str = "haproxy-predecessor";
/// Maximum size of what is left to the new program: addresses of listening sockets.
const MOST_BYTES: u64 = 1 << 28;

/// What a master leaves to the program that it becomes. Fields are added, never renamed.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Predecessor {
    /// The directory that it was started in: relative paths of the command line begin there.
    pub(super) directory: PathBuf,
    sockets: Vec<(Place, Option<String>, Option<String>, RawFd)>,
    /// The worker that serves, and older ones. Of each: pid, and the descriptors of process, channel and
    /// the channel for files.
    workers: Vec<(u32, RawFd, RawFd, RawFd)>,
    /// Those of them that are killed unless they answer their last reload soon.
    #[serde(default)]
    silent: Vec<u32>,
    /// Sections `program`: name, pid, descriptor of the process.
    programs: Vec<(String, u32, RawFd)>,
    /// What the worker knew of its servers.
    #[serde(default)]
    states: Option<RawFd>,
    /// The worker has not loaded the new files, so its states have what a reload resets.
    #[serde(default)]
    has_old_states: bool,
    /// The record of the configuration in force.
    #[serde(default)]
    record: Option<RawFd>,
    /// How many reloads there were, with this one: scripts wait until the number in `show proc` has grown.
    #[serde(default)]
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
    pub(super) fn take() -> Option<Self> {
        let file: File = process::predecessor(MESSAGE)?.into();
        let bytes = sys::memfd::read_all(&file, MOST_BYTES).ok()?;
        let left = serde_json::from_slice(&bytes)
            .inspect_err(|error| log::error!("the program before left something else: {error}"))
            .ok()?;
        Some(Self { entered: std::env::current_dir().ok(), ..left })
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
        let running = self.record.and_then(|number| sys::inherited::take(number).ok());
        let of_files = match start::enter_directory(options) {
            true => reload::prepare(options, Recorder::default(), &held),
            false => {
                // Unix sockets, pid file and `chroot` of the configuration in force are there.
                let _ = self.entered.as_ref().map(std::env::set_current_dir);
                Err("the directory of -C cannot be entered".to_owned())
            }
        };
        of_files.or_else(|reason| {
            let bytes = running.and_then(|file| Mapped::of(&file.into()).ok());
            let record = bytes.and_then(|bytes| serde_json::from_slice::<Record>(&bytes).ok());
            let Some(record) = record else { return Err(reason) };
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
        let complain = |error: &io::Error| log::error!("a worker before: {error}");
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
            (Place::from(&it.endpoint), interface, namespace, it.as_fd().as_raw_fd())
        };
        let worker = |worker: &Worker| {
            let [process, channel, files] = worker.descriptors().map(|it| it.as_raw_fd());
            (worker.child.id(), process, channel, files)
        };
        let workers = self.worker.iter().chain(&self.former).map(worker).collect();
        let record = sys::memfd::sealed_by("haproxy-record", |to| {
            serde_json::to_writer(to, &self.generation.record).map_err(io::Error::from)
        });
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
            record: Some(record.as_raw_fd()),
            reloads: orders::lock(&self.overview).reloads.0 + 1,
            refusal: None,
            entered: None,
        };
        let written = sys::memfd::sealed_by(MESSAGE, |to| {
            serde_json::to_writer(to, &predecessor).map_err(io::Error::from)
        });
        let file = match written {
            Ok(file) => file,
            Err(error) => return error.to_string(),
        };
        let mut kept: Vec<BorrowedFd<'_>> = self.listeners.iter().map(Listener::as_fd).collect();
        kept.extend(self.worker.iter().chain(&self.former).flat_map(Worker::descriptors));
        kept.extend(self.programs.descriptors());
        kept.extend(self.states.as_ref().map(|it| it.as_fd()));
        kept.push(record.as_fd());
        log::info!("The program was replaced: {} takes over", program.display());
        log::logger().flush();
        self.history.pause();
        let error = process::replace(&successor::again(program), file.as_fd(), &kept).to_string();
        self.history.resume(&self.options);
        error
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn format_1_is_read() {
        let message =
            include_str!("../../../../tests/fixtures/format-1/proxy-upgrade/predecessor.json");
        let left: Predecessor = serde_json::from_str(message).unwrap();
        assert_eq!(
            (left.sockets.len(), left.workers, left.reloads),
            (3, vec![(36, 19, 12, 15)], 3)
        );
        let record = include_str!("../../../../tests/fixtures/format-1/proxy-upgrade/record.json");
        serde_json::from_str::<Record>(record).unwrap();
    }
}
