//! Reloads in the master: it rereads the files and sends the new configuration to the worker, or executes the
//! installed binary if that or a library has changed.

use std::io;
use std::path::PathBuf;

use haproxy_cfg::Environment;
use proxy::listen::{self, Listeners};

use super::master::{Duties, Master, TRIED};
use super::passing::{self, Generation};
use super::record::{Record, Recorder};
use super::replacement::Wait;
use super::virtual_ips::VirtualIps;
use super::{orders, start};
use crate::cli::haproxy::Options;
use crate::process::upgrade::{self, UpgradeCheck};

/// A configuration, what was read for it, and its sockets.
type Prepared = (start::Read, Record, Listeners);

/// How far a reload is that brings another program.
pub(super) enum Upgrading {
    /// The installed program is asked whether it could run.
    Asked(UpgradeCheck),
    /// It takes over when the worker has loaded the files.
    Decided(PathBuf),
}

impl Upgrading {
    /// When [`Master::go_on_with_reload`] is due without an event.
    pub(super) fn poll_timeout(&self) -> Option<u64> {
        match self {
            Self::Asked(check) => check.poll_timeout(),
            Self::Decided(_) => None,
        }
    }
}

impl Master {
    /// Has the files read again. If they are invalid nothing changes.
    pub(super) fn reload(&mut self) {
        if self.ending.is_some() {
            return;
        }
        log::info!("Reloading HAProxy");
        crate::systemd::reloading();
        if let Some(worker) = self.worker.as_ref().filter(|it| it.is_loading) {
            let pid = worker.child.pid();
            log::info!("the reload is waiting for worker {pid} to load the previous configuration");
        }
        self.is_reload_due = true;
    }

    /// One reload at a time: the worker's answer does not say which one it means, and the next program takes the
    /// latest worker for the one that serves. Reloads that are ordered meanwhile become one.
    pub(super) fn go_on_with_reload(&mut self) {
        self.go_on_with_upgrade();
        let is_busy = self.is_loading() || self.upgrading.is_some() || self.ending.is_some();
        if is_busy || !std::mem::take(&mut self.is_reload_due) {
            return;
        }
        // A worker of the program before may not understand us, and has other sockets.
        if self.is_behind || sys::process::is_outdated() || upgrade::has_outdated_libraries() {
            match UpgradeCheck::start(
                &crate::called::name(),
                &self.directory,
                &[],
                &self.events,
                TRIED,
            ) {
                Ok(check) => return self.upgrading = Some(Upgrading::Asked(check)),
                Err(reason) => stay(&reason),
            }
        }
        self.reload_files();
    }

    /// Becomes the installed program, once that has said that it could run.
    fn go_on_with_upgrade(&mut self) {
        let is_loading = self.is_loading();
        let answer = match &mut self.upgrading {
            Some(Upgrading::Asked(check)) => check.poll_result(&self.events),
            Some(Upgrading::Decided(program)) => (!is_loading).then(|| Ok(program.clone())),
            None => None,
        };
        let Some(answer) = answer else { return };
        let was_asked = matches!(self.upgrading.take(), Some(Upgrading::Asked(_)));
        if self.ending.is_some() {
            return;
        }
        self.keep_files();
        // It may have seen other files than the next reload means, and is asked again. The files do not wait for that:
        // reloads may go on coming faster than it answers.
        if self.is_reload_due {
            if was_asked && !self.is_loading() && !self.is_behind {
                self.reload_files();
            }
            return;
        }
        match answer {
            Ok(program) if was_asked && self.send_last_configuration() => {
                return self.upgrading = Some(Upgrading::Decided(program));
            }
            Ok(program) => stay(&self.become_program(&program, was_asked)),
            Err(reason) => stay(&reason),
        }
        match self.is_loading() {
            true => self.is_reload_due = true,
            false => self.reload_files(),
        }
    }

    /// Only a worker that has both configurations knows which states of servers outlast the change: so the old one
    /// reloads before it leaves them to the new one. `false`: it cannot, as with a keyword of the new program.
    fn send_last_configuration(&mut self) -> bool {
        let can_load = self.worker.is_some() && !self.is_loading() && !self.is_behind;
        let Some(Ok(prepared)) = can_load.then(|| self.read_again(Recorder::default())) else {
            return false;
        };
        if self.needs_replacement(&prepared.0.config) {
            // The next program's worker is the relief, and begins as the file says. One in between would have to hand
            // on stick tables that it is still learning.
            return false;
        }
        self.go_over(prepared, false).is_ok()
    }

    fn is_loading(&self) -> bool {
        let is_about_to = self.replacement.is_some() && self.before.is_some();
        self.worker.as_ref().map_or(is_about_to, |it| it.is_loading)
    }

    /// A reload by this program.
    fn reload_files(&mut self) {
        // Who orders one from now on may have changed a file that is read already.
        let waiting = {
            let mut overview = orders::lock(&self.overview);
            overview.begin_reload();
            self.is_hard = std::mem::take(&mut overview.is_hard);
            std::mem::take(&mut overview.waiting)
        };
        let renewed = self.renew();
        self.is_hard = false;
        if let Err(error) = &renewed {
            log::error!("{error}; the running configuration stays active");
        }
        // Somebody may have removed the file of a socket.
        if let Err(error) = orders::listen(&self.options.master_api, &mut self.api, &self.overview)
        {
            log::warn!("-S: {error}");
        }
        // What we needed for reading, the worker needs now, beside its old configuration.
        sys::memory::give_back();
        {
            let mut overview = orders::lock(&self.overview);
            let counts = &mut overview.reloads;
            *counts = (counts.0 + 1, if renewed.is_ok() { 0 } else { counts.1 + 1 });
            match &renewed {
                Ok(()) => overview.unconfirmed.extend(waiting),
                Err(error) => overview.answer(waiting, Err(error)),
            }
        }
        if let Err(error) = renewed {
            self.stays(error);
        }
    }

    /// A reload was refused: the journal, the worker, whom people ask, and the service manager are told.
    pub(super) fn stays(&mut self, reason: String) {
        self.tell_refusal(reason);
        tell_of_failure();
    }

    /// The same without the service manager.
    pub(super) fn tell_refusal(&mut self, reason: String) {
        if let Some(worker) = &self.worker {
            passing::tell_refusal(&reason, &worker.child.channel);
        }
        self.refusal = Some(reason.clone());
        self.history.refused(reason);
    }

    fn renew(&mut self) -> Result<(), String> {
        let prepared = self.read_again(Recorder::default())?;
        let confinement = self.generation.confinement.next(&prepared.0.config);
        if let Some(obstacle) = confinement.obstacle() {
            let text = format!("cannot start a new worker: {obstacle}");
            if confinement != self.generation.confinement {
                prepared.2.restore_permissions(&self.listeners);
                return Err(text);
            }
            // The file that is in force is no better, and certificates may be waiting.
            log::warn!("{text}");
        }
        let read = self.go_over(prepared, false)?;
        self.next_duties = Some(Duties::of(&read.config));
        Ok(())
    }

    pub(super) fn read_again(
        &mut self,
        recorder: Recorder<impl Environment>,
    ) -> Result<Prepared, String> {
        if let Some(folder) = &self.options.directory {
            // `-C`: a deployment may have put another one in its place.
            std::env::set_current_dir(self.directory.join(folder)).map_err(|error| {
                format!("Could not change to directory {} : {error}", folder.display())
            })?;
        }
        let began = self.events.now();
        let prepared = prepare(&self.options, recorder, &self.listeners);
        self.reading = self.events.now() - began;
        prepared
    }

    /// Sends the worker a configuration.
    pub(super) fn go_over(
        &mut self,
        prepared: Prepared,
        is_renewal: bool,
    ) -> Result<start::Read, String> {
        let (read, record, listeners) = prepared;
        let mut generation = Generation::new(self.options.clone(), record, &listeners);
        generation.is_renewal = is_renewal;
        generation.confinement = self.generation.confinement.next(&read.config);
        self.writable_paths.add(&read.config);
        self.begin_replacement(&read.config);
        if let Some(worker) = &mut self.worker {
            let now = self.events.now();
            // One whose channel stays full hangs, and is replaced like any that does not answer.
            if let Err(error) = generation.send(&listeners, &self.listeners, &worker.child.channel)
                && error.kind() != io::ErrorKind::TimedOut
            {
                return Err(format!("the worker does not respond: {error}"));
            }
            (worker.is_loading, worker.awaited) = (true, Some(Wait::begin(now)));
            worker.is_reloaded |= !is_renewal;
        }
        let last = std::mem::replace(&mut self.generation, generation);
        let held = std::mem::replace(&mut self.listeners, listeners);
        // Only now: this takes time, and the worker need not wait for it.
        let before = last.record.configuration(&self.options.files);
        self.before.get_or_insert((last, held));
        self.history.reloads(&self.options, &before, &self.generation.record);
        Ok(read)
    }
}

/// Reads the configuration of this world, and binds what it needs beside the sockets that are `held`.
///
/// # Errors
/// Why a reload is refused.
pub(super) fn prepare(
    options: &Options,
    recorder: Recorder<impl Environment>,
    held: &Listeners,
) -> Result<Prepared, String> {
    let read = sys::panics::contained(|| start::read(options, &recorder))
        .unwrap_or_else(Err)
        .map_err(|error| format!("Loading failure! {error}"))?;
    // Such a file is more likely cut off than meant.
    if !read.config.listens() && held.iter().next().is_some() {
        return Err("Loading failure! There is nothing to listen on".to_owned());
    }
    let coming = VirtualIps::new(options);
    let expected = |address| coming.expect(address);
    let listeners = listen::bind_again(&read.config, held, &expected).map_err(|errors| {
        errors.iter().map(|it| coming.explain(it)).collect::<Vec<_>>().join("; ")
    })?;
    Ok((read, recorder.into_record(), listeners))
}

/// Informs the service manager of a reload without changes.
pub(super) fn tell_of_failure() {
    crate::systemd::status("the last reload failed: the previous configuration is still in use");
    crate::systemd::ready();
}

fn stay(reason: &str) {
    log::error!("{reason}; version {} keeps running", env!("CARGO_PKG_VERSION"));
}
