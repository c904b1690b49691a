//! Controls the roles: starts, restarts, stops them, and cleans up after them.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use control::supervisor::{FromRole, IPVS, Launch, Options as LaunchOptions, UnplannedExit};
use notify::channels::hold_fifo;
use process::restart::Decision;
use sys::caps::{self, Capability};

use super::role::Role;
use super::role_child::{Process, ProcessParameters};
use super::role_table::{Keep, RoleEvent, RoleKind};
use super::sockets::Sockets;
use super::{Supervisor, exit, journals, log_options};
use crate::options::Only;

/// Timeout and interval for waiting until the role of a killed supervisor has exited.
const PREDECESSOR_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Timeout for a role that cleans up after a crash.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(10);

impl Supervisor {
    pub(super) fn role(&self, kind: RoleKind) -> &Role {
        &self.roles[kind.index()]
    }

    pub(super) fn role_mut(&mut self, kind: RoleKind) -> &mut Role {
        &mut self.roles[kind.index()]
    }

    /// Whether the configuration needs this role and the command line allows it.
    pub(super) fn wants(&self, kind: RoleKind) -> bool {
        self.settings.needs_role(&self.options, kind)
    }

    /// Starts the due roles. Returns whether there were any.
    pub(super) fn start_due(&mut self) -> bool {
        let now = self.events.now();
        let due = |role: &Role| role.start_at.is_some_and(|at| at <= now);
        let kinds: Vec<RoleKind> = self.roles.iter().filter(|r| due(r)).map(|r| r.kind).collect();
        for kind in &kinds {
            if kind.is_on_demand && self.settings.is_in_group {
                self.role(*kind).ignore_clients(&self.events);
                self.role_mut(*kind).start_at = None;
                self.start_role(*kind, false);
            } else if kind.is_on_demand {
                self.await_client(*kind);
            } else if !self.postpone_start(*kind, now) {
                self.role_mut(*kind).start_at = None;
                self.start_role(*kind, false);
            }
        }
        !kinds.is_empty()
    }

    /// Listens for a role that is started when a client connects.
    fn await_client(&mut self, kind: RoleKind) {
        let group = self.settings.api_group_id;
        let role = &mut self.roles[kind.index()];
        role.ignore_clients(&self.events);
        role.listen(group);
        role.await_client(&self.events);
    }

    /// Delays a role's first start while the role of a killed supervisor is still removing objects
    /// that might be the same.
    fn postpone_start(&mut self, kind: RoleKind, now: u64) -> bool {
        let role = &mut self.roles[kind.index()];
        // After a crash or an upgrade, the predecessor was a child of this supervisor and has already exited.
        if !kind.waits_for_predecessor || role.restarts.total_crashes() > 0 || role.is_inherited {
            return false;
        }
        let Some(file) = self.paths.pid_of(kind) else { return false };
        let Some(pid) = sys::pidfile::running(file) else { return false };
        if role.predecessor_deadline.is_none() {
            let (role, file) = (kind.name, file.display());
            log::info!("the {role} role is waiting for process {pid} (from {file}) to exit");
        }
        let until =
            *role.predecessor_deadline.get_or_insert(now + PREDECESSOR_TIMEOUT.as_nanos() as u64);
        if now >= until {
            return false;
        }
        role.start_at = Some(now + POLL_INTERVAL.as_nanos() as u64);
        true
    }

    fn start_role(&mut self, kind: RoleKind, release: bool) {
        if !release {
            let group = self.settings.api_group_id;
            self.role_mut(kind).listen(group);
        }
        let process = self.launch(kind, release).and_then(|launch| {
            let settings = &self.settings;
            let parameters = ProcessParameters {
                kind,
                launch: &launch,
                configuration: self.role(kind).start_configuration(),
                sockets: &self.role(kind).sockets,
                store: &self.role(kind).store,
                name: settings.name_of(kind),
                foreground: self.options.foreground,
            };
            Process::start(&parameters, &self.events)
        });
        match process {
            Ok(process) => {
                let (pid_file, now) = (self.paths.pid_of(kind), self.events.now());
                let role = &mut self.roles[kind.index()];
                role.restarts.started();
                role.set_process(process, pid_file, now);
                for (name, &up) in &self.sessions {
                    role.send_session_state(name, up);
                }
                if self.options.only == Some(Only::Vrrp) {
                    // This daemon does not manage the virtual servers.
                    role.send_session_state(IPVS, true);
                }
                role.is_catching_up = role.applied.is_some() && !release;
                if role.is_catching_up {
                    self.send_configuration(kind);
                }
            }
            Err(error) => {
                log::error!("cannot start the {} role: {error}", kind.name);
                self.presume_no_ipvs(kind);
                if !release {
                    let now = Duration::from_nanos(self.events.now());
                    let decision = self.role_mut(kind).restarts.spawn_failed(now);
                    self.schedule_restart(kind, decision);
                }
                if release || self.role(kind).restarts.has_failed_over() {
                    self.remove_leftovers_and_state(kind);
                }
            }
        }
    }

    /// Removes what a dead process has left, without starting another one. The next process starts without state,
    /// because another node has taken over meanwhile. If this fails for an essential role, the daemon exits.
    fn remove_leftovers_and_state(&mut self, kind: RoleKind) {
        if self.remove_leftovers(kind) {
            let role = self.role_mut(kind);
            role.clear_state();
            role.sockets = Sockets::default();
        }
    }

    /// Removes the objects of a role from the kernel in this process. Returns whether they are gone.
    fn remove_leftovers(&mut self, kind: RoleKind) -> bool {
        let (role, keep) = (self.role(kind), self.objects_to_keep(true));
        let Err(error) = (kind.remove_leftovers)(role.start_configuration(), &role.store, keep)
        else {
            return true;
        };
        log::error!("cannot clean up after the {} role: {error}", kind.name);
        if kind.is_essential {
            self.exit = exit::FATAL;
            self.stop_roles();
        }
        false
    }

    /// What stays in the kernel when a role exits. `-V` and `-I` apply only when the daemon stops: an earlier cleanup
    /// (`release`) removes what a reload has dropped. A failing daemon releases its addresses for another node.
    fn objects_to_keep(&self, release: bool) -> Keep {
        let is_planned = self.stopping && self.exit == exit::OK;
        Keep {
            addresses: self.options.keep_addresses && (is_planned || !release),
            services: self.options.keep_services && (self.stopping || !release),
        }
    }

    /// Encodes the launch message.
    fn launch(&self, kind: RoleKind, release: bool) -> io::Result<Vec<u8>> {
        let keep = self.objects_to_keep(release);
        let launch = Launch {
            role: kind.name.to_owned(),
            generation: self.generation,
            restarts: self.role(kind).restarts.total_crashes(),
            continues: self.role(kind).is_inherited,
            death: self.role(kind).death.clone(),
            release,
            sockets: self.role(kind).sockets.len(),
            config_file: self.options.config.clone(),
            options: LaunchOptions {
                dump_dir: dump_dir(),
                journal: Some(journals::path(&self.options, &self.settings, kind.name)),
                override_store: Some(self.override_store()),
                keep_addresses: keep.addresses,
                keep_services: keep.services,
                detail: self.options.detail,
                address_monitoring: self.options.address_monitoring,
                no_bfd: self.options.no_bfd,
                log: log_options(&self.options),
                instance_name: self.settings.instance.clone(),
                namespace: self.settings.namespace_with(&self.options).map(str::to_owned),
                dump_config: self.options.dump_config,
            },
        };
        serde_json::to_vec(&launch).map_err(io::Error::other)
    }

    /// Handles an event of a role's process.
    pub(super) fn handle_role_event(&mut self, kind: RoleKind, event: RoleEvent) {
        match event {
            RoleEvent::Message => self.handle_role_messages(kind),
            RoleEvent::Exit => self.handle_role_exit(kind),
            // The waiting client is served by the new process.
            RoleEvent::Client => {
                self.role(kind).ignore_clients(&self.events);
                if !self.role(kind).is_running() && !self.stopping {
                    self.start_role(kind, false);
                }
            }
        }
    }

    fn handle_role_messages(&mut self, kind: RoleKind) {
        let role = &mut self.roles[kind.index()];
        let messages = match &mut role.process {
            Some(process) => process.messages(&self.events),
            None => return,
        };
        if role.cleaning {
            return;
        }
        for message in messages {
            match message {
                FromRole::Ready => self.role_mut(kind).ready = true,
                FromRole::RefusalNoted => self.role_mut(kind).clear_refusal(),
                // Ignore a late response. The response to the latest configuration follows.
                FromRole::Reloaded { generation } | FromRole::ReloadFailed { generation, .. }
                    if generation != self.generation => {}
                FromRole::Reloaded { .. } => {
                    self.role_mut(kind).mark_up_to_date();
                    self.handle_role_reloaded(kind);
                }
                FromRole::ReloadFailed { reason, .. } => {
                    let reason = format!(
                        "the {} role could not apply the configuration: {reason}",
                        kind.name
                    );
                    log::error!("{reason}");
                    self.reload_state.failure = Some(reason);
                    self.handle_role_reloaded(kind);
                }
                FromRole::Status { text } => {
                    self.role_mut(kind).status = text;
                    let all = self.roles.iter().map(|role| role.status.as_str());
                    let texts: Vec<&str> = all.filter(|text| !text.is_empty()).collect();
                    process::systemd::status(&texts.join("; "));
                }
                FromRole::Session { name, up } => self.forward_session_state(kind, name, up),
                FromRole::StopExtended { by } => {
                    if let Some(at) = &mut self.role_mut(kind).kill_at {
                        *at = at.saturating_add(by.as_nanos() as u64);
                    }
                    // An init script restarts the daemon after a second, unless the file names a running process.
                    self.pid_file.iter_mut().for_each(sys::pidfile::PidFile::clear);
                }
                FromRole::Withdrawn => {
                    self.role_mut(kind).withdrawn = true;
                    if self.stopping {
                        self.stop_next_role();
                    }
                }
                FromRole::FifoOpened => self.hold_fifos(),
                FromRole::ChecksEnded => self.handle_checks_ended(kind),
                FromRole::Ask { id, question } => self.handle_request(kind, id, question),
                FromRole::Fatal { reason } => self.handle_fatal_error(kind, &reason),
            }
        }
    }

    /// Keeps open the FIFOs that are at the configured paths now, and closes the others.
    pub(super) fn hold_fifos(&mut self) {
        let paths = self.settings.fifos.iter().map(PathBuf::as_path);
        // Open the FIFOs before closing the earlier descriptors, which may be the last open ones.
        let held: Vec<_> = paths.filter_map(hold_fifo).collect();
        self.fifos.clear();
        self.fifos.extend(held);
    }

    /// Forwards the state of a BFD session from the role that runs it to the other roles.
    fn forward_session_state(&mut self, from: RoleKind, name: String, up: bool) {
        for role in self.roles.iter_mut().filter(|role| role.kind != from) {
            role.send_session_state(&name, up);
        }
        self.sessions.insert(name, up);
    }

    /// A balancer that fails before its first report of IPVS has set up no virtual server.
    fn presume_no_ipvs(&mut self, failed: RoleKind) {
        if failed.only_option == Some(Only::Checks) && !self.sessions.contains_key(IPVS) {
            self.forward_session_state(failed, IPVS.to_owned(), false);
        }
    }

    /// Handles a role's report that it cannot run on this machine and is exiting.
    fn handle_fatal_error(&mut self, kind: RoleKind, reason: &str) {
        log::error!("the {} role cannot run on this machine: {reason}", kind.name);
        let needed = [Capability::NetAdmin, Capability::NetRaw];
        let permitted = needed.into_iter().all(caps::has);
        let role = self.role_mut(kind);
        // The role has run before, so it is probably short of threads or descriptors. Its exit counts as a crash.
        if permitted && (role.ready || role.is_inherited) {
            return;
        }
        role.cannot_run = true;
        if !kind.is_essential {
            return;
        }
        self.exit = if permitted { exit::FATAL } else { exit::PERMISSION };
        self.stop_roles();
    }

    /// Continues without processes that are dying but do not exit: their addresses must not stay without adverts.
    pub(super) fn abandon_stuck_processes(&mut self, now: u64) {
        for kind in RoleKind::all() {
            if self.role_mut(kind).process.as_mut().is_some_and(|it| it.is_stuck(now)) {
                self.handle_role_exit(kind);
            }
        }
    }

    fn handle_role_exit(&mut self, kind: RoleKind) {
        self.reap_role(kind);
        if self.stopping {
            self.stop_next_role();
        }
    }

    /// Reaps a role's process, and restarts the role or cleans up after it.
    fn reap_role(&mut self, kind: RoleKind) {
        // Read its last messages first.
        self.handle_role_messages(kind);
        let role = &mut self.roles[kind.index()];
        let Some(process) = role.process.take() else { return };
        let uptime = process.child.uptime(self.events.now());
        let exit_status = process.reap(&mut self.lookups, &self.events);
        role.kill_at = None;
        if std::mem::take(&mut role.outdated) && !self.stopping {
            self.replace_outdated(kind);
            return;
        }
        if std::mem::take(&mut role.cleaning) {
            if !exit_status.is_some_and(|status| status.success()) {
                // On a machine that is short of CPU time or memory, another process would fail too.
                log::error!(
                    "the cleanup process for the {} role failed; cleaning up in the supervisor",
                    kind.name
                );
                self.remove_leftovers(kind);
            }
            if self.stopping && self.role_mut(kind).applied.take().is_some() {
                // The role may have died after applying a part of the latest configuration.
                self.clean_up(kind);
            } else {
                self.handle_stopped(kind);
            }
            return;
        }
        if self.stopping || role.retiring {
            match exit_status {
                Some(status) if status.success() => self.handle_stopped(kind),
                // The role cannot run on this machine and never has, not even before an upgrade.
                _ if role.cannot_run && !role.ready && !role.is_inherited => {
                    self.handle_stopped(kind);
                }
                _ => {
                    // The role was killed while stopping.
                    log::error!(
                        "the {} role did not stop properly; cleaning up after it",
                        kind.name
                    );
                    self.clean_up(kind);
                }
            }
            return;
        }
        self.reload_state.remove_requesters(kind);
        if kind.is_on_demand && exit_status.is_some_and(|status| status.success()) {
            // The role has no more clients.
            role.start_at = Some(0);
            return;
        }
        role.died = !kind.is_on_demand;
        let how = exit_status
            .map_or_else(|| "exit status unknown".to_owned(), |status| status.to_string());
        log::error!("the {} role died: {how}", kind.name);
        role.death = Some(UnplannedExit { at: control::Timestamp::now(), how });
        self.presume_no_ipvs(kind);
        if self.options.no_respawn && !kind.is_on_demand {
            log::error!("not restarting it (--dont-respawn)");
            let is_active = |role: &Role| role.is_running() && !role.kind.is_on_demand;
            if kind.is_essential || !self.roles.iter().any(is_active) {
                self.exit = exit::FATAL;
                self.stop_roles();
                return;
            }
        } else {
            self.handle_crash(kind, uptime);
        }
        if self.role(kind).applied.is_none() {
            // The role restarts with the new configuration.
            self.handle_role_reloaded(kind);
        }
    }

    /// Handles the exit of the previous binary's process: a new one replaces it, or removes what it has left.
    fn replace_outdated(&mut self, kind: RoleKind) {
        if self.wants(kind) {
            self.role_mut(kind).start_at = Some(0);
        } else if !kind.is_on_demand {
            self.clean_up(kind);
        }
    }

    /// Schedules the restart of a crashed role.
    fn handle_crash(&mut self, kind: RoleKind, uptime: Duration) {
        let at = Duration::from_nanos(self.events.now());
        let role = &mut self.roles[kind.index()];
        let decision = match role.cannot_run {
            true => role.restarts.crashed_permanently(uptime, at),
            false => role.restarts.crashed(uptime, at),
        };
        if role.is_catching_up && !decision.give_up {
            log::error!(
                "the {} role died while switching configurations; restarting it with the latest \
                 one and no saved state",
                kind.name
            );
            return self.clean_up(kind);
        }
        self.schedule_restart(kind, decision);
    }

    fn schedule_restart(&mut self, kind: RoleKind, decision: Decision) {
        let now = self.events.now();
        let role = &mut self.roles[kind.index()];
        match decision {
            Decision { delay, give_up: false } => {
                role.start_at = Some(now + delay.as_nanos() as u64);
                if delay >= Duration::from_secs(1) {
                    log::warn!(
                        "restarting the {} role in {} s, or at the next reload",
                        kind.name,
                        delay.as_secs()
                    );
                }
            }
            Decision { give_up: true, .. } => {
                log::error!(
                    "the {} role keeps crashing; releasing its addresses so that another node \
                     takes over",
                    kind.name
                );
                self.exit = exit::FATAL;
                self.stop_roles();
            }
        }
    }

    /// Stops all roles, and cleans up after one that waits for its restart.
    pub(super) fn stop_roles(&mut self) {
        if std::mem::replace(&mut self.stopping, true) {
            return;
        }
        if let Some(file) = &self.pid_file {
            file.announce_end();
        }
        for role in &mut self.roles {
            role.start_at = None;
        }
        for kind in RoleKind::all() {
            if !self.role(kind).is_running() && self.role(kind).died {
                self.clean_up(kind);
            }
        }
        self.stop_next_role();
    }

    /// Stops the role of the virtual IPs first, and then that of the services behind them. In the
    /// other order clients would reach an address that refuses them until another node has taken
    /// over.
    fn stop_next_role(&mut self) {
        let timeout = self.settings.child_wait;
        let mut running = self.roles.iter_mut().filter(|role| role.is_running());
        let Some(first) = running.next() else { return };
        // The services need not wait for the first role to exit: its `notify_fifo` reader waits for their last lines.
        // Roles that only report on the others stop last.
        let second =
            running.next().filter(|role| first.withdrawn && role.kind.only_option.is_some());
        for role in [Some(first), second].into_iter().flatten() {
            if role.kill_at.is_none() {
                role.stop(timeout, &self.events);
            }
        }
    }

    /// Stops a role that is no longer needed.
    pub(super) fn retire(&mut self, kind: RoleKind) {
        log::info!("the {} role is no longer needed; stopping it", kind.name);
        let timeout = self.settings.child_wait;
        let role = &mut self.roles[kind.index()];
        role.retiring = true;
        role.stop(timeout, &self.events);
    }

    /// Starts a role only to remove its objects from the kernel.
    pub(super) fn clean_up(&mut self, kind: RoleKind) {
        self.start_role(kind, true);
        let until = self.events.now() + CLEANUP_TIMEOUT.as_nanos() as u64;
        let role = self.role_mut(kind);
        role.died = false;
        if role.is_running() {
            role.cleaning = true;
            role.kill_at = Some(until);
        } else {
            self.handle_stopped(kind);
        }
    }

    /// Handles a role that has stopped as planned, with all its objects removed.
    fn handle_stopped(&mut self, kind: RoleKind) {
        if self.stopping {
            return;
        }
        let role = self.role_mut(kind);
        role.reset();
        role.is_reloading = false;
        if self.wants(kind) {
            // A reload has made the role necessary again.
            self.role_mut(kind).start_at = Some(0);
        }
        self.finish_reload_if_done();
    }
}

/// Directory of the dump files.
fn dump_dir() -> PathBuf {
    let directory = std::env::var_os("TMPDIR").map(PathBuf::from);
    directory
        .filter(|dir| dir.is_absolute() && dir.is_dir())
        .unwrap_or_else(|| PathBuf::from("/tmp"))
}
