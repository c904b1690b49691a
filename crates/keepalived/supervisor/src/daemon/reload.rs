//! Reloads: the supervisor reads and checks the new configuration, and sends only a valid model to the roles.
//!
//! A configuration is refused if it is unreadable, empty or cannot be run, or if it has an error that the active one
//! lacks: a typo must not remove an address. Errors that were accepted at startup stay acceptable, so that a rollback
//! to a file that ran before always works.

use std::collections::HashSet;
use std::fmt;
use std::io::{self, Write as _};
use std::net::IpAddr;
use std::time::{Duration, SystemTime};

use control::proxies;
use control::proxy::Part;
use control::supervisor::{Reason, ToRole};
use findings::Public;
use journal::webhook::Published;
use keepalived_conf::checks::{Environment as _, Interface};
use keepalived_conf::diagnostic::Diagnostic;
use keepalived_conf::model::Model;

use super::role::{self, Role};
use super::role_table::RoleKind;
use super::settings::Settings;
use super::{Supervisor, process_name};
use crate::machine::{self, ThisMachine};
use crate::options::Options;
use crate::reading::{self, LoadedConfig};

/// Time for a role to apply a configuration before another reload is accepted.
const APPLY_TIMEOUT: Duration = Duration::from_secs(30);

/// The errors that do not count as new in the next configuration: those of this one, without their positions, and those
/// that its own requirements would cause.
pub(super) fn known_errors(read: &LoadedConfig) -> HashSet<String> {
    let requirements = requirements(&read.model).map(|requirement| requirement.to_string());
    let sections = sections(&read.model).map(|(_, error)| error);
    read.errors()
        .map(|finding| finding.message.clone())
        .chain(requirements)
        .chain(sections)
        .collect()
}

/// The errors of the first configuration, including its unmet requirements.
pub(super) fn first_errors(read: &LoadedConfig) -> HashSet<String> {
    read.errors().map(|finding| finding.message.clone()).chain(missing(&read.model)).collect()
}

/// What an instance requires of the machine. Most instances go to FAULT without it.
#[derive(Clone, Copy)]
enum Requirement<'a> {
    Interface(&'a str),
    /// The source address of adverts, and the keyword that sets it.
    Source(&'static str, IpAddr),
}

impl fmt::Display for Requirement<'_> {
    /// The error message for a requirement that is not met.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Interface(name) => {
                write!(f, "there is no interface {name}; set `dynamic_interfaces` to allow this")
            }
            Self::Source(keyword, address) => {
                write!(f, "no interface has the {keyword} {address}")
            }
        }
    }
}

fn requirements(model: &Model) -> impl Iterator<Item = Requirement<'_>> {
    let is_own = |name: &&str| model.own_devices().any(|own| own == *name);
    let interfaces = model.interfaces().into_iter().filter(move |name| !is_own(name));
    let senders = model.vrrp.iter().filter_map(|it| match it.transport.is_unicast() {
        true => Some(("unicast_src_ip", it)),
        false => it.track_source.then_some(("mcast_src_ip", it)),
    });
    let is_static = |address| model.static_addresses.iter().any(|it| it.ip() == address);
    let sources = senders.filter_map(move |(keyword, it)| {
        let address = it.source.filter(|&ip| !it.owns_address(ip) && !is_static(ip))?;
        Some(Requirement::Source(keyword, address))
    });
    interfaces.map(Requirement::Interface).chain(sources)
}

/// The error messages for the requirements that this machine does not meet. An interface or address may appear later,
/// but in a new configuration it is probably misspelt, or the file belongs to another node.
pub fn missing(model: &Model) -> Vec<String> {
    if model.global.dynamic_interfaces.is_some() {
        return Vec::new();
    }
    let (machine, addresses) = (ThisMachine::default(), machine::addresses());
    let is_missing = |requirement: &Requirement<'_>| match requirement {
        Requirement::Interface(name) => matches!(machine.interface(name), Interface::Missing),
        Requirement::Source(_, address) => !addresses.is_empty() && !addresses.contains(address),
    };
    requirements(model).filter(is_missing).map(|requirement| requirement.to_string()).collect()
}

/// The sections that `track_proxy` names, each with the error message for its absence.
pub(super) fn sections(model: &Model) -> impl Iterator<Item = (Part, String)> {
    model.tracks().flat_map(|it| &it.proxies).filter_map(|tracked| {
        let part = tracked.name.parse::<Part>().ok().filter(|part| *part != Part::Proxy)?;
        let error =
            format!("track_proxy: the proxy has no {part}; if it is new, reload the proxy first");
        Some((part, error))
    })
}

impl Supervisor {
    /// Starts a reload, or queues one behind the current reload or upgrade.
    pub(super) fn reload(&mut self) {
        if self.stopping {
            return;
        }
        if self.reloading.is_some() || self.upgrading.is_some() {
            self.is_reload_due = true;
            return;
        }
        log::info!("Reloading ...");
        self.reload_state.start();
        process::systemd::reloading();
        self.touch_reload_file(true);
        let refused = match sys::panics::contained(|| self.read_and_check()) {
            Err(error) | Ok(Err(error)) => Some(error),
            Ok(Ok(read)) => self.start_reload_query(read),
        };
        sys::memory::release_unused();
        if let Some(reason) = refused {
            self.refuse(&reason);
        }
    }

    /// The new configuration, or why its text is refused. The active configuration does not change.
    fn read_and_check(&mut self) -> Result<LoadedConfig, String> {
        let read = reading::read(&self.options.config, &self.options)?;
        reading::log_findings(&read);
        self.write_findings(&read);
        self.reload_state.compare(&read.sources);
        self.reload_state.error = self.baseline().unredacted_error(&read);
        self.baseline().refusal_reason(&read).map_or(Ok(read), Err)
    }

    /// Reports why a reload was refused.
    pub(super) fn report_refusal(&mut self, reason: &str) {
        self.reload_state.failure = Some(reason.to_owned());
        if !self.roles.iter().any(Role::is_running) {
            log::error!("Reload refused, the running configuration stays active: {reason}");
        }
        // The roles log it and store it for `standfast status`.
        for role in &mut self.roles {
            role.refuse(reason.to_owned());
        }
        self.finish_reload();
    }

    /// `reload_check_config LOGFILE`: every reload is checked anyway; this writes the findings to a
    /// file.
    fn write_findings(&self, read: &LoadedConfig) {
        let Some(path) = &self.settings.check_log else { return };
        let public = Public::new(&read.sources);
        let text: String = read.findings.iter().map(|it| public.line(it) + "\n").collect();
        // Keep only the findings of the last reload: scripts take an empty file for success.
        let file = sys::fsafe::append(path, 0o600).and_then(|file| file.set_len(0).map(|()| file));
        if let Err(error) = file.and_then(|mut file| file.write_all(text.as_bytes())) {
            log::warn!("reload_check_config: {}: {error}", path.display());
        }
    }

    pub(super) fn baseline(&self) -> Baseline<'_> {
        Baseline {
            options: &self.options,
            settings: &self.settings,
            known_errors: &self.known_errors,
        }
    }
}

/// The active configuration, against which the text of a new one is checked.
pub(super) struct Baseline<'a> {
    pub(super) options: &'a Options,
    pub(super) settings: &'a Settings,
    pub(super) known_errors: &'a HashSet<String>,
}

impl Baseline<'_> {
    /// The first error that the current configuration does not have.
    fn new_error<'r>(&self, read: &'r LoadedConfig) -> Option<&'r Diagnostic> {
        read.errors().find(|error| !self.known_errors.contains(&error.message))
    }

    /// For root: the finding for which a configuration is refused, including the values that it quotes.
    pub(super) fn unredacted_error(&self, read: &LoadedConfig) -> Option<String> {
        let error = read.fatal_error().or_else(|| self.new_error(read))?;
        Some(findings::render::line(error, &read.sources))
    }

    /// Why a configuration is refused, if it is. Unprivileged clients see this text.
    pub(super) fn refusal_reason(&self, read: &LoadedConfig) -> Option<String> {
        let path = self.options.config.display();
        if read.is_empty && self.settings.wants_essential() {
            return Some(format!("{path} is empty"));
        }
        let missing =
            || missing(&read.model).into_iter().find(|it| !self.known_errors.contains(it));
        read.refusal()
            .or_else(|| Some(Public::new(&read.sources).line(self.new_error(read)?)))
            .or_else(|| {
                missing()
                    .or_else(|| self.unknown_section(&read.model))
                    .map(|error| format!("{path}: {error}"))
            })
            .or_else(|| {
                self.needs_restart(&Settings::of(&read.model)).map(|what| format!("{path}: {what}"))
            })
    }

    /// The error for a newly tracked section that no running proxy has. The proxies are queried only for new sections,
    /// because a hung one takes half a second. If no proxy responds, the name is accepted.
    fn unknown_section(&self, model: &Model) -> Option<String> {
        let mut new =
            sections(model).filter(|(_, error)| !self.known_errors.contains(error)).peekable();
        new.peek()?;
        let proxies: Vec<_> = proxies::running().into_iter().filter(|it| !it.silent).collect();
        proxies.first()?;
        let (_, error) = new.find(|(part, _)| !proxies.iter().any(|it| it.has(part)))?;
        Some(error)
    }

    /// The error for a changed setting that needs a restart.
    fn needs_restart(&self, new: &Settings) -> Option<String> {
        for (what, changed) in [
            ("net_namespace", new.namespace != self.settings.namespace),
            ("net_namespace_ipvs", new.ipvs_namespace != self.settings.ipvs_namespace),
            ("instance", new.instance != self.settings.instance),
        ] {
            if changed {
                return Some(format!("{what} cannot be changed without a restart"));
            }
        }
        None
    }
}

impl Supervisor {
    /// Sends a valid configuration to the roles. Returns the reason on failure.
    pub(super) fn apply_configuration(&mut self, read: &LoadedConfig) -> Option<String> {
        let settings = Settings::of(&read.model);
        let configurations: io::Result<Vec<_>> =
            RoleKind::all().into_iter().map(|kind| role::seal_config(&read.model, kind)).collect();
        let configurations = match configurations {
            Ok(configurations) => configurations,
            Err(error) => return Some(error.to_string()),
        };
        for notice in &settings.notices {
            log::error!("{notice}");
        }
        self.reload_state.set_running(read);
        self.accepted_errors.extend(self.lookups.missing_in_use().cloned());
        self.known_errors = &known_errors(read) | &self.accepted_errors;
        sys::fsafe::set_umask(settings.umask);
        self.rename_processes(&settings);
        self.settings = settings;
        self.hold_fifos();
        self.generation += 1;
        for (role, configuration) in self.roles.iter_mut().zip(configurations) {
            role.configure(configuration);
            role.addresses = (role.kind.listen_addresses)(&read.model, &self.paths);
        }
        self.save_configuration();
        self.publish_webhooks();
        self.listen_for_proxies();
        self.watch_reload_time();
        let reason =
            Reason { by: self.reload_requester.take(), changes: self.reload_state.changes() };
        for role in &self.roles {
            role.send(&ToRole::Because(reason.clone()));
        }
        self.send_configurations();
        None
    }

    /// Applies the process names of new settings, because monitoring searches for them.
    fn rename_processes(&self, new: &Settings) {
        sys::process::set_name(&new.name.clone().unwrap_or_else(process_name));
        for role in &self.roles {
            let name = new.name_of(role.kind);
            if name != self.settings.name_of(role.kind) {
                role.send(&ToRole::Name { name: name.map_or_else(process_name, str::to_owned) });
            }
        }
    }

    /// Sends all roles their new configuration.
    pub(super) fn send_configurations(&mut self) {
        for kind in RoleKind::all() {
            self.send_configuration(kind);
        }
        self.reloading = Some(self.events.now() + APPLY_TIMEOUT.as_nanos() as u64);
        self.finish_reload_if_done();
    }

    /// Sends one role its new configuration.
    pub(super) fn send_configuration(&mut self, kind: RoleKind) {
        let wanted = self.wants(kind);
        let (generation, group) = (self.generation, self.settings.api_group_id);
        let role = self.role_mut(kind);
        if role.retiring {
            // The role is stopping. If it is needed again, it restarts with the new configuration.
            return;
        }
        if role.is_running() {
            role.listen(group);
        }
        if let Some(process) = &role.process {
            // A role that is no longer needed gets it too: it removes its objects as in any reload, and then stops.
            match process.reload(generation, &role.configuration, &role.sockets) {
                Ok(()) => role.is_reloading = !kind.is_on_demand,
                Err(error) => {
                    log::error!("cannot send the configuration to the {} role: {error}", kind.name);
                }
            }
        } else if wanted {
            role.restarts.reset_backoff();
            // A role that is about to restart gets the new configuration then.
            role.is_reloading = role.applied.is_some();
            if role.start_at.is_none() || !kind.is_essential {
                role.start_at = Some(0);
            }
        } else {
            role.start_at = None;
            if role.died {
                role.retiring = true;
                self.clean_up(kind);
            }
        }
    }

    /// Records that a role has applied the new configuration, or will when it starts.
    pub(super) fn handle_role_reloaded(&mut self, kind: RoleKind) {
        let role = self.role_mut(kind);
        if !std::mem::take(&mut role.is_reloading) {
            return;
        }
        if role.is_running() && !self.wants(kind) {
            self.retire(kind);
        }
        self.finish_reload_if_done();
    }

    pub(super) fn finish_reload_if_done(&mut self) {
        let waits = self.lookups.delays_reload() || self.roles.iter().any(|role| role.is_reloading);
        if self.reloading.is_some() && !waits {
            self.finish_reload();
        }
    }

    /// Ends a reload that has timed out, so that another one can start.
    pub(super) fn handle_reload_timeout(&mut self) {
        // Finish the reload below and not for one of the roles, because finishing may start the next reload.
        self.reloading = None;
        for kind in RoleKind::all() {
            if self.role(kind).is_reloading {
                let reason =
                    format!("the {} role did not apply the configuration in time", kind.name);
                log::error!("{reason}");
                self.reload_state.failure = Some(reason);
                self.handle_role_reloaded(kind);
            }
        }
        self.finish_reload();
    }

    /// Reports the result of the reload, and starts the next one if it is queued.
    fn finish_reload(&mut self) {
        self.reloading = None;
        self.touch_reload_file(false);
        process::systemd::ready();
        let (requesters, verdict) = self.reload_state.finish(self.generation);
        for requester in requesters {
            self.respond(requester, &verdict);
        }
        if std::mem::take(&mut self.is_reload_due) {
            self.reload();
        }
    }

    /// Removes a `reload_file` left by a daemon that was killed during a reload. Scripts wait until it is gone.
    pub(super) fn remove_stale_reload_file(&self) {
        if let Some(path) = &self.settings.reload_file {
            let _ = std::fs::remove_file(path);
        }
    }

    /// Creates `reload_file` at the start of a reload, and removes it at the end.
    fn touch_reload_file(&mut self, is_start: bool) {
        // The new configuration may name another file.
        let path =
            if is_start { self.settings.reload_file.clone() } else { self.reload_file.take() };
        let Some(path) = path else { return };
        let done = match is_start {
            true => sys::fsafe::replace(&path, b"", 0o600),
            false => std::fs::remove_file(&path),
        };
        if let Err(error) = done {
            log::debug!("{}: {error}", path.display());
        }
        self.reload_file = is_start.then_some(path);
    }

    /// Publishes the webhooks for the proxies of this machine, which call them too.
    pub(super) fn publish_webhooks(&self) {
        if let Err(error) = Published::of(&self.options.config).set(&self.settings.webhooks) {
            log::warn!(
                "cannot pass the webhooks to the proxy, which keeps its current ones until it is \
                 reloaded: {error}"
            );
        }
    }

    /// `config_save_dir`: saves each applied configuration with a timestamp.
    pub(super) fn save_configuration(&self) {
        let Some(directory) = &self.settings.save_dir else { return };
        let timestamp = SystemTime::now()
            .duration_since(SystemTime::UNIX_EPOCH)
            .map_or(0, |since| since.as_secs());
        let files = self.reload_state.running().files;
        let Some((main, included)) = files.split_first() else { return };
        // If this fails, writing the file reports the error.
        let _ = sys::fsafe::make_directory(directory, 0o700);
        let write = |suffix: &str, text: &[u8]| {
            let name = format!("keepalived.conf.{timestamp}.{}{suffix}", self.generation);
            let path = directory.join(name);
            if let Err(error) = sys::fsafe::replace(&path, text, 0o600) {
                log::warn!("config_save_dir: {}: {error}", path.display());
            }
        };
        // Save an exact copy, unless `-f` is a pattern.
        let bytes = sys::fsafe::read(&self.options.config);
        write("", bytes.as_deref().unwrap_or(main.text.as_bytes()));
        if !included.is_empty() {
            write(".included", super::requests::text(included).as_bytes());
        }
    }
}
