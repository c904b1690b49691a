//! Controls the roles: starts, restarts, stops them, and cleans up after them.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use control::supervisor::{Death, FromRole, IPVS, Launch, Options as LaunchOptions};
use notify::channels::hold_fifo;
use process::restart::Decision;
use sys::caps::{self, Capability};

use super::kind::{Keep, Kind, Sign};
use super::role::Role;
use super::role_child::{Process, ProcessParameters};
use super::sockets::Sockets;
use super::{Supervisor, exit, journals, log_options};
use crate::options::Only;

/// Timeout and interval for waiting until the role of a killed supervisor has exited.
const PREDECESSOR: Duration = Duration::from_secs(5);
const LOOK: Duration = Duration::from_millis(50);

/// Timeout for a role that cleans up after a crash.
const CLEANING: Duration = Duration::from_secs(10);

impl Supervisor {
    pub(super) fn role(&self, kind: Kind) -> &Role {
        &self.roles[kind.place()]
    }

    pub(super) fn role_mut(&mut self, kind: Kind) -> &mut Role {
        &mut self.roles[kind.place()]
    }

    /// Whether the configuration needs this role and the command line allows it.
    pub(super) fn wants(&self, kind: Kind) -> bool {
        self.settings.wants_with(&self.options, kind)
    }

    /// Starts the due roles. Returns whether there were any.
    pub(super) fn start_due(&mut self) -> bool {
        let now = self.events.now();
        let due = |role: &Role| role.start_at.is_some_and(|at| at <= now);
        let kinds: Vec<Kind> = self.roles.iter().filter(|r| due(r)).map(|r| r.kind).collect();
        for kind in &kinds {
            if kind.is_on_demand && self.settings.is_in_group {
                self.role(*kind).ignore_clients(&self.events);
                self.role_mut(*kind).start_at = None;
                self.start_role(*kind, false);
            } else if kind.is_on_demand {
                self.await_client(*kind);
            } else if !self.postponed(*kind, now) {
                self.role_mut(*kind).start_at = None;
                self.start_role(*kind, false);
            }
        }
        !kinds.is_empty()
    }

    /// Listens for a role that is started when a client connects.
    fn await_client(&mut self, kind: Kind) {
        let group = self.settings.api_group_id;
        let role = &mut self.roles[kind.place()];
        role.ignore_clients(&self.events);
        role.listen(group);
        role.await_client(&self.events);
    }

    /// Delays a role's first start while the role of a killed supervisor is still removing objects
    /// that might be the same.
    fn postponed(&mut self, kind: Kind, now: u64) -> bool {
        let role = &mut self.roles[kind.place()];
        // After a crash or an upgrade, the predecessor was a child of this supervisor and has already exited.
        if !kind.waits_for_predecessor || role.restarts.total_crashes() > 0 || role.continues {
            return false;
        }
        let Some(file) = self.paths.pid_of(kind) else { return false };
        let Some(pid) = sys::pidfile::running(file) else { return false };
        if role.waits_until.is_none() {
            let (role, file) = (kind.word, file.display());
            log::info!("the {role} role is waiting for process {pid} (from {file}) to exit");
        }
        let until = *role.waits_until.get_or_insert(now + PREDECESSOR.as_nanos() as u64);
        if now >= until {
            return false;
        }
        role.start_at = Some(now + LOOK.as_nanos() as u64);
        true
    }

    fn start_role(&mut self, kind: Kind, release: bool) {
        if !release {
            let group = self.settings.api_group_id;
            self.role_mut(kind).listen(group);
        }
        let process = self.launch(kind, release).and_then(|launch| {
            let settings = &self.settings;
            let birth = ProcessParameters {
                kind,
                launch: &launch,
                configuration: self.role(kind).first_configuration(),
                sockets: &self.role(kind).sockets,
                store: &self.role(kind).store,
                name: settings.name_of(kind),
                foreground: self.options.foreground,
            };
            Process::start(&birth, &self.events)
        });
        match process {
            Ok(process) => {
                let (pid_file, now) = (self.paths.pid_of(kind), self.events.now());
                let role = &mut self.roles[kind.place()];
                role.restarts.started();
                role.set_process(process, pid_file, now);
                for (name, &up) in &self.sessions {
                    role.tell_session(name, up);
                }
                if self.options.only == Some(Only::Vrrp) {
                    // This daemon does not manage the virtual servers.
                    role.tell_session(IPVS, true);
                }
                role.catches_up = role.applied.is_some() && !release;
                if role.catches_up {
                    self.pass_on(kind);
                }
            }
            Err(error) => {
                log::error!("cannot start the {} role: {error}", kind.word);
                self.presume_no_ipvs(kind);
                if !release {
                    let now = Duration::from_nanos(self.events.now());
                    let decision = self.role_mut(kind).restarts.spawn_failed(now);
                    self.start_again(kind, decision);
                }
                if release || self.role(kind).restarts.has_failed_over() {
                    self.take_away(kind);
                }
            }
        }
    }

    /// Removes what a dead process has left, without starting another one. The next process starts without state,
    /// because another node has taken over meanwhile. If this fails for an essential role, the daemon exits.
    fn take_away(&mut self, kind: Kind) {
        if self.remove_leftovers(kind) {
            let role = self.role_mut(kind);
            role.forget_state();
            role.sockets = Sockets::default();
        }
    }

    /// Removes the objects of a role from the kernel in this process. Returns whether they are gone.
    fn remove_leftovers(&mut self, kind: Kind) -> bool {
        let (role, keep) = (self.role(kind), self.keeps(true));
        let Err(error) = (kind.take_away)(role.first_configuration(), &role.store, keep) else {
            return true;
        };
        log::error!("cannot clean up after the {} role: {error}", kind.word);
        if kind.is_essential {
            self.exit = exit::FATAL;
            self.stop_roles();
        }
        false
    }

    /// What stays in the kernel when a role exits. `-V` and `-I` apply only when the daemon stops: an earlier cleanup
    /// (`release`) removes what a reload has dropped. A failing daemon releases its addresses for another node.
    fn keeps(&self, release: bool) -> Keep {
        let is_planned = self.stopping && self.exit == exit::OK;
        Keep {
            addresses: self.options.keep_addresses && (is_planned || !release),
            services: self.options.keep_services && (self.stopping || !release),
        }
    }

    /// Encodes the launch message.
    fn launch(&self, kind: Kind, release: bool) -> io::Result<Vec<u8>> {
        let keep = self.keeps(release);
        let launch = Launch {
            role: kind.word.to_owned(),
            generation: self.generation,
            restarts: self.role(kind).restarts.total_crashes(),
            continues: self.role(kind).continues,
            death: self.role(kind).death.clone(),
            release,
            sockets: self.role(kind).sockets.len(),
            config_file: self.options.config.clone(),
            options: LaunchOptions {
                dump_dir: dump_dir(),
                journal: Some(journals::path(&self.options, &self.settings, kind.word)),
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
    pub(super) fn hear(&mut self, kind: Kind, sign: Sign) {
        match sign {
            Sign::Message => self.hear_role(kind),
            Sign::End => self.role_ended(kind),
            // The waiting client is served by the new process.
            Sign::Client => {
                self.role(kind).ignore_clients(&self.events);
                if !self.role(kind).runs() && !self.stopping {
                    self.start_role(kind, false);
                }
            }
        }
    }

    fn hear_role(&mut self, kind: Kind) {
        let role = &mut self.roles[kind.place()];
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
                FromRole::RefusalNoted => self.role_mut(kind).refusal_is_noted(),
                // Ignore a late response. The response to the latest configuration follows.
                FromRole::Reloaded { generation } | FromRole::ReloadFailed { generation, .. }
                    if generation != self.generation => {}
                FromRole::Reloaded { .. } => {
                    self.role_mut(kind).is_up_to_date();
                    self.taken_over(kind);
                }
                FromRole::ReloadFailed { reason, .. } => {
                    let reason = format!(
                        "the {} role could not apply the configuration: {reason}",
                        kind.word
                    );
                    log::error!("{reason}");
                    self.orders.trouble = Some(reason);
                    self.taken_over(kind);
                }
                FromRole::Status { text } => {
                    self.role_mut(kind).status = text;
                    let all = self.roles.iter().map(|role| role.status.as_str());
                    let told: Vec<&str> = all.filter(|text| !text.is_empty()).collect();
                    process::systemd::status(&told.join("; "));
                }
                FromRole::Session { name, up } => self.pass_session(kind, name, up),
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
                        self.stop_in_turn();
                    }
                }
                FromRole::FifoOpened => self.hold_fifos(),
                FromRole::ChecksEnded => self.checks_ended(kind),
                FromRole::Ask { id, question } => self.hear_question(kind, id, question),
                FromRole::Fatal { reason } => self.cannot_work(kind, &reason),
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
    fn pass_session(&mut self, from: Kind, name: String, up: bool) {
        for role in self.roles.iter_mut().filter(|role| role.kind != from) {
            role.tell_session(&name, up);
        }
        self.sessions.insert(name, up);
    }

    /// A balancer that fails before its first report of IPVS has set up no virtual server.
    fn presume_no_ipvs(&mut self, failed: Kind) {
        if failed.alone == Some(Only::Checks) && !self.sessions.contains_key(IPVS) {
            self.pass_session(failed, IPVS.to_owned(), false);
        }
    }

    /// Handles a role's report that it cannot run on this machine and is exiting.
    fn cannot_work(&mut self, kind: Kind, reason: &str) {
        log::error!("the {} role cannot run on this machine: {reason}", kind.word);
        let needed = [Capability::NetAdmin, Capability::NetRaw];
        let permitted = needed.into_iter().all(caps::has);
        let role = self.role_mut(kind);
        // The role has run before, so it is probably short of threads or descriptors. Its exit counts as a crash.
        if permitted && (role.ready || role.continues) {
            return;
        }
        role.hopeless = true;
        if !kind.is_essential {
            return;
        }
        self.exit = if permitted { exit::FATAL } else { exit::PERMISSION };
        self.stop_roles();
    }

    /// Continues without processes that are dying but do not exit: their addresses must not stay without adverts.
    pub(super) fn give_up_dying(&mut self, now: u64) {
        for kind in Kind::all() {
            if self.role_mut(kind).process.as_mut().is_some_and(|it| it.is_given_up(now)) {
                self.role_ended(kind);
            }
        }
    }

    fn role_ended(&mut self, kind: Kind) {
        self.ended(kind);
        if self.stopping {
            self.stop_in_turn();
        }
    }

    /// Reaps a role's process, and restarts the role or cleans up after it.
    fn ended(&mut self, kind: Kind) {
        // Read its last messages first.
        self.hear_role(kind);
        let role = &mut self.roles[kind.place()];
        let Some(process) = role.process.take() else { return };
        let uptime = process.child.uptime(self.events.now());
        let ended = process.end(&mut self.known, &self.events);
        role.kill_at = None;
        if std::mem::take(&mut role.outdated) && !self.stopping {
            self.goes_on(kind);
            return;
        }
        if std::mem::take(&mut role.cleaning) {
            if !ended.is_some_and(|status| status.success()) {
                // On a machine that is short of CPU time or memory, another process would fail too.
                log::error!(
                    "the cleanup process for the {} role failed; cleaning up in the supervisor",
                    kind.word
                );
                self.remove_leftovers(kind);
            }
            if self.stopping && self.role_mut(kind).applied.take().is_some() {
                // The role may have died after applying a part of the latest configuration.
                self.clean_up(kind);
            } else {
                self.stopped(kind);
            }
            return;
        }
        if self.stopping || role.retiring {
            match ended {
                Some(status) if status.success() => self.stopped(kind),
                // The role cannot run on this machine and never has, not even before an upgrade.
                _ if role.hopeless && !role.ready && !role.continues => self.stopped(kind),
                _ => {
                    // The role was killed while stopping.
                    log::error!(
                        "the {} role did not stop properly; cleaning up after it",
                        kind.word
                    );
                    self.clean_up(kind);
                }
            }
            return;
        }
        self.orders.forget(kind);
        if kind.is_on_demand && ended.is_some_and(|status| status.success()) {
            // The role has no more clients.
            role.start_at = Some(0);
            return;
        }
        role.died = !kind.is_on_demand;
        let how =
            ended.map_or_else(|| "exit status unknown".to_owned(), |status| status.to_string());
        log::error!("the {} role died: {how}", kind.word);
        role.death = Some(Death { at: control::Timestamp::now(), how });
        self.presume_no_ipvs(kind);
        if self.options.no_respawn && !kind.is_on_demand {
            log::error!("not restarting it (--dont-respawn)");
            let works = |role: &Role| role.runs() && !role.kind.is_on_demand;
            if kind.is_essential || !self.roles.iter().any(works) {
                self.exit = exit::FATAL;
                self.stop_roles();
                return;
            }
        } else {
            self.after_death(kind, uptime);
        }
        if self.role(kind).applied.is_none() {
            // The role restarts with the new configuration.
            self.taken_over(kind);
        }
    }

    /// Handles the exit of the previous binary's process: a new one replaces it, or removes what it has left.
    fn goes_on(&mut self, kind: Kind) {
        if self.wants(kind) {
            self.role_mut(kind).start_at = Some(0);
        } else if !kind.is_on_demand {
            self.clean_up(kind);
        }
    }

    /// Schedules the restart of a crashed role.
    fn after_death(&mut self, kind: Kind, uptime: Duration) {
        let at = Duration::from_nanos(self.events.now());
        let role = &mut self.roles[kind.place()];
        let decision = match role.hopeless {
            true => role.restarts.crashed_permanently(uptime, at),
            false => role.restarts.crashed(uptime, at),
        };
        if role.catches_up && !decision.give_up {
            log::error!(
                "the {} role died while switching configurations; restarting it with the latest \
                 one and no saved state",
                kind.word
            );
            return self.clean_up(kind);
        }
        self.start_again(kind, decision);
    }

    fn start_again(&mut self, kind: Kind, decision: Decision) {
        let now = self.events.now();
        let role = &mut self.roles[kind.place()];
        match decision {
            Decision { delay, give_up: false } => {
                role.start_at = Some(now + delay.as_nanos() as u64);
                if delay >= Duration::from_secs(1) {
                    log::warn!(
                        "restarting the {} role in {} s, or at the next reload",
                        kind.word,
                        delay.as_secs()
                    );
                }
            }
            Decision { give_up: true, .. } => {
                log::error!(
                    "the {} role keeps crashing; releasing its addresses so that another node \
                     takes over",
                    kind.word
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
        for kind in Kind::all() {
            if !self.role(kind).runs() && self.role(kind).died {
                self.clean_up(kind);
            }
        }
        self.stop_in_turn();
    }

    /// Stops the role of the virtual IPs first, and then that of the services behind them. In the
    /// other order clients would reach an address that refuses them until another node has taken
    /// over.
    fn stop_in_turn(&mut self) {
        let timeout = self.settings.child_wait;
        let mut running = self.roles.iter_mut().filter(|role| role.runs());
        let Some(first) = running.next() else { return };
        // The services need not wait for the first role to exit: its `notify_fifo` reader waits for their last lines.
        // Roles that only report on the others stop last.
        let second = running.next().filter(|role| first.withdrawn && role.kind.alone.is_some());
        for role in [Some(first), second].into_iter().flatten() {
            if role.kill_at.is_none() {
                role.stop(timeout, &self.events);
            }
        }
    }

    /// Stops a role that is no longer needed.
    pub(super) fn retire(&mut self, kind: Kind) {
        log::info!("the {} role is no longer needed; stopping it", kind.word);
        let timeout = self.settings.child_wait;
        let role = &mut self.roles[kind.place()];
        role.retiring = true;
        role.stop(timeout, &self.events);
    }

    /// Starts a role only to remove its objects from the kernel.
    pub(super) fn clean_up(&mut self, kind: Kind) {
        self.start_role(kind, true);
        let until = self.events.now() + CLEANING.as_nanos() as u64;
        let role = self.role_mut(kind);
        role.died = false;
        if role.runs() {
            role.cleaning = true;
            role.kill_at = Some(until);
        } else {
            self.stopped(kind);
        }
    }

    /// Handles a role that has stopped as planned, with all its objects removed.
    fn stopped(&mut self, kind: Kind) {
        if self.stopping {
            return;
        }
        let role = self.role_mut(kind);
        role.rest();
        role.taking_over = false;
        if self.wants(kind) {
            // A reload has made the role necessary again.
            self.role_mut(kind).start_at = Some(0);
        }
        self.reload_done_if_answered();
    }
}

/// Directory of the dump files.
fn dump_dir() -> PathBuf {
    let directory = std::env::var_os("TMPDIR").map(PathBuf::from);
    directory
        .filter(|dir| dir.is_absolute() && dir.is_dir())
        .unwrap_or_else(|| PathBuf::from("/tmp"))
}
