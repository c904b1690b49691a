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

use super::kind::Kind;
use super::role::{self, Role};
use super::settings::Settings;
use super::{Supervisor, process_name};
use crate::machine::{self, ThisMachine};
use crate::options::Options;
use crate::reading::{self, Read};

/// Time for a role to apply a configuration before another reload is accepted.
const TAKEOVER: Duration = Duration::from_secs(30);

/// What is no new error in the next configuration: the errors of this one, without their positions, and what the
/// machine lacks that this one needs too.
pub(super) fn known_errors(read: &Read) -> HashSet<String> {
    let needs = needs(&read.model).map(|need| need.to_string());
    let sections = sections(&read.model).map(|(_, error)| error);
    read.errors().map(|finding| finding.message.clone()).chain(needs).chain(sections).collect()
}

/// The errors of the first configuration, and what the machine lacks for it.
pub(super) fn first_errors(read: &Read) -> HashSet<String> {
    read.errors().map(|finding| finding.message.clone()).chain(missing(&read.model)).collect()
}

/// What instances need of the machine: most go to FAULT without it.
#[derive(Clone, Copy)]
enum Need<'a> {
    Interface(&'a str),
    /// The source of its adverts, and the keyword that says so.
    Source(&'static str, IpAddr),
}

impl fmt::Display for Need<'_> {
    /// What is said when it is missing.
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

fn needs(model: &Model) -> impl Iterator<Item = Need<'_>> {
    let is_own = |name: &&str| model.own_devices().any(|own| own == *name);
    let interfaces = model.interfaces().into_iter().filter(move |name| !is_own(name));
    let speakers = model.vrrp.iter().filter_map(|it| match it.transport.is_unicast() {
        true => Some(("unicast_src_ip", it)),
        false => it.track_source.then_some(("mcast_src_ip", it)),
    });
    let is_static = |address| model.static_addresses.iter().any(|it| it.ip() == address);
    let sources = speakers.filter_map(move |(keyword, it)| {
        let address = it.source.filter(|&ip| !it.brings(ip) && !is_static(ip))?;
        Some(Need::Source(keyword, address))
    });
    interfaces.map(Need::Interface).chain(sources)
}

/// What is needed may appear later; but if it is missing in a new text, that is probably misspelt, or the file of
/// another node.
pub fn missing(model: &Model) -> Vec<String> {
    if model.global.dynamic_interfaces.is_some() {
        return Vec::new();
    }
    let (machine, addresses) = (ThisMachine::default(), machine::addresses());
    let is_missing = |need: &Need<'_>| match need {
        Need::Interface(name) => matches!(machine.interface(name), Interface::Missing),
        Need::Source(_, address) => !addresses.is_empty() && !addresses.contains(address),
    };
    needs(model).filter(is_missing).map(|need| need.to_string()).collect()
}

/// The sections that `track_proxy` names, each with what is said when it is missing.
pub(super) fn sections(model: &Model) -> impl Iterator<Item = (Part, String)> {
    model.tracks().flat_map(|it| &it.proxies).filter_map(|tracked| {
        let part = tracked.name.parse::<Part>().ok().filter(|part| *part != Part::Proxy)?;
        let error =
            format!("track_proxy: the proxy has no {part}; if it is new, reload the proxy first");
        Some((part, error))
    })
}

impl Supervisor {
    /// SIGHUP.
    pub(super) fn reload(&mut self) {
        if self.stopping {
            return;
        }
        if self.reloading.is_some() || self.upgrading.is_some() {
            self.reload_again = true;
            return;
        }
        log::info!("Reloading ...");
        self.orders.begin();
        process::systemd::reloading();
        self.touch_reload_file(true);
        let refused = match sys::panics::contained(|| self.read_and_check()) {
            Err(error) | Ok(Err(error)) => Some(error),
            Ok(Ok(read)) => self.inquire(read),
        };
        sys::memory::give_back();
        if let Some(reason) = refused {
            self.refuse(&reason);
        }
    }

    /// The new configuration, or why its text is refused. Nothing that runs is changed.
    fn read_and_check(&mut self) -> Result<Read, String> {
        let read = reading::read(&self.options.config, &self.options)?;
        reading::log_findings(&read);
        self.write_findings(&read);
        self.orders.compare(&read.sources);
        self.orders.error = self.baseline().error_in_full(&read);
        self.baseline().objection(&read).map_or(Ok(read), Err)
    }

    /// Reports why a reload was refused.
    pub(super) fn report_refusal(&mut self, reason: &str) {
        self.orders.trouble = Some(reason.to_owned());
        if !self.roles.iter().any(Role::runs) {
            log::error!("Reload refused, the running configuration stays active: {reason}");
        }
        // The roles log it and store it for `standfast status`.
        for role in &mut self.roles {
            role.refuse(reason.to_owned());
        }
        self.reload_done();
    }

    /// `reload_check_config LOGFILE`: every reload is checked anyway; this writes the findings to a
    /// file.
    fn write_findings(&self, read: &Read) {
        let Some(path) = &self.settings.check_log else { return };
        let public = Public::new(&read.sources);
        let text: String = read.findings.iter().map(|it| public.line(it) + "\n").collect();
        // Only those of the last reload: scripts take an empty file for a good one.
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
    fn new_error<'r>(&self, read: &'r Read) -> Option<&'r Diagnostic> {
        read.errors().find(|error| !self.known_errors.contains(&error.message))
    }

    /// For root: the finding for which a configuration is refused, with the values that it quotes.
    pub(super) fn error_in_full(&self, read: &Read) -> Option<String> {
        let error = read.fatal_error().or_else(|| self.new_error(read))?;
        Some(findings::render::line(error, &read.sources))
    }

    /// Why a configuration is refused, if it is. This is published.
    pub(super) fn objection(&self, read: &Read) -> Option<String> {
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
                self.unchangeable(&Settings::of(&read.model)).map(|what| format!("{path}: {what}"))
            })
    }

    /// A newly tracked section that the running proxies do not have. Only then they are asked, which takes half a
    /// second if one hangs. Where none answers, nothing can be said of the name.
    fn unknown_section(&self, model: &Model) -> Option<String> {
        let mut new =
            sections(model).filter(|(_, error)| !self.known_errors.contains(error)).peekable();
        new.peek()?;
        let proxies: Vec<_> = proxies::running().into_iter().filter(|it| !it.silent).collect();
        proxies.first()?;
        let (_, error) = new.find(|(part, _)| !proxies.iter().any(|it| it.has(part)))?;
        Some(error)
    }

    /// Warns about changed settings that need a restart.
    fn unchangeable(&self, new: &Settings) -> Option<String> {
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
    /// Sends a valid configuration to the roles. Returns why this failed.
    pub(super) fn accept(&mut self, read: &Read) -> Option<String> {
        let settings = Settings::of(&read.model);
        let shares: io::Result<Vec<_>> =
            Kind::all().into_iter().map(|kind| role::share(&read.model, kind)).collect();
        let shares = match shares {
            Ok(shares) => shares,
            Err(error) => return Some(error.to_string()),
        };
        for notice in &settings.notices {
            log::error!("{notice}");
        }
        self.orders.runs(read);
        self.accepted_errors.extend(self.known.missed().cloned());
        self.known_errors = &known_errors(read) | &self.accepted_errors;
        sys::fsafe::set_umask(settings.umask);
        self.rename_processes(&settings);
        self.settings = settings;
        self.hold_fifos();
        self.generation += 1;
        for (role, share) in self.roles.iter_mut().zip(shares) {
            role.configure(share);
            role.addresses = (role.kind.listens)(&read.model, &self.paths);
        }
        self.save();
        self.publish_webhooks();
        self.listen_for_proxies();
        self.watch_reload_time();
        let reason = Reason { by: self.asked_by.take(), changes: self.orders.changes() };
        for role in &self.roles {
            role.tell(&ToRole::Because(reason.clone()));
        }
        self.pass_on_to_all();
        None
    }

    /// Gives the processes the names of new settings: monitors look for them.
    fn rename_processes(&self, new: &Settings) {
        sys::process::set_name(&new.name.clone().unwrap_or_else(process_name));
        for role in &self.roles {
            let name = new.name_of(role.kind);
            if name != self.settings.name_of(role.kind) {
                role.tell(&ToRole::Name { name: name.map_or_else(process_name, str::to_owned) });
            }
        }
    }

    /// Sends all roles their new configuration.
    pub(super) fn pass_on_to_all(&mut self) {
        for kind in Kind::all() {
            self.pass_on(kind);
        }
        self.reloading = Some(self.events.now() + TAKEOVER.as_nanos() as u64);
        self.reload_done_if_answered();
    }

    /// Sends one role its new configuration.
    pub(super) fn pass_on(&mut self, kind: Kind) {
        let wanted = self.wants(kind);
        let (generation, group) = (self.generation, self.settings.api_group_id);
        let role = self.role_mut(kind);
        if role.retiring {
            // It is stopping. If it is needed again, it restarts with the new configuration.
            return;
        }
        if role.runs() {
            role.listen(group);
        }
        if let Some(process) = &role.process {
            // Also if it is not needed any more: it removes everything as in any reload, and then
            // stops.
            match process.reload(generation, &role.configuration, &role.sockets) {
                Ok(()) => role.taking_over = !kind.is_on_demand,
                Err(error) => {
                    log::error!("cannot send the configuration to the {} role: {error}", kind.word);
                }
            }
        } else if wanted {
            role.restarts.reset_backoff();
            // If it is about to restart, it gets the new configuration then.
            role.taking_over = role.applied.is_some();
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

    /// A role has applied the new configuration, or will when it starts.
    pub(super) fn taken_over(&mut self, kind: Kind) {
        let role = self.role_mut(kind);
        if !std::mem::take(&mut role.taking_over) {
            return;
        }
        if role.runs() && !self.wants(kind) {
            self.retire(kind);
        }
        self.reload_done_if_answered();
    }

    pub(super) fn reload_done_if_answered(&mut self) {
        let waits = self.known.delays_reload() || self.roles.iter().any(|role| role.taking_over);
        if self.reloading.is_some() && !waits {
            self.reload_done();
        }
    }

    /// The reload timed out: another one is accepted.
    pub(super) fn reload_took_too_long(&mut self) {
        // It ends below, and not in `taken_over`: its end may be the beginning of the next one.
        self.reloading = None;
        for kind in Kind::all() {
            if self.role(kind).taking_over {
                let reason =
                    format!("the {} role did not apply the configuration in time", kind.word);
                log::error!("{reason}");
                self.orders.trouble = Some(reason);
                self.taken_over(kind);
            }
        }
        self.reload_done();
    }

    /// All roles have finished.
    fn reload_done(&mut self) {
        self.reloading = None;
        self.touch_reload_file(false);
        process::systemd::ready();
        let (askers, verdict) = self.orders.end(self.generation);
        for asker in askers {
            self.answer(asker, &verdict);
        }
        if std::mem::take(&mut self.reload_again) {
            self.reload();
        }
    }

    /// A daemon that was killed during a reload has left `reload_file`, and scripts wait until it is gone.
    pub(super) fn remove_stale_reload_file(&self) {
        if let Some(path) = &self.settings.reload_file {
            let _ = std::fs::remove_file(path);
        }
    }

    /// `reload_file` exists during a reload.
    fn touch_reload_file(&mut self, begins: bool) {
        // The new configuration may name another one.
        let path = if begins { self.settings.reload_file.clone() } else { self.reload_file.take() };
        let Some(path) = path else { return };
        let done = match begins {
            true => sys::fsafe::replace(&path, b"", 0o600),
            false => std::fs::remove_file(&path),
        };
        if let Err(error) = done {
            log::debug!("{}: {error}", path.display());
        }
        self.reload_file = begins.then_some(path);
    }

    /// The proxies of this machine call the same webhooks.
    pub(super) fn publish_webhooks(&self) {
        if let Err(error) = Published::of(&self.options.config).set(&self.settings.webhooks) {
            log::warn!(
                "cannot pass the webhooks to the proxy, which keeps its current ones until it is \
                 reloaded: {error}"
            );
        }
    }

    /// `config_save_dir`: saves each applied configuration with a timestamp.
    pub(super) fn save(&self) {
        let Some(directory) = &self.settings.save_dir else { return };
        let stamp = SystemTime::now()
            .duration_since(SystemTime::UNIX_EPOCH)
            .map_or(0, |since| since.as_secs());
        let files = self.orders.running().files;
        let Some((main, included)) = files.split_first() else { return };
        // If it cannot be made, writing into it says why.
        let _ = sys::fsafe::make_directory(directory, 0o700);
        let write = |ending: &str, text: &[u8]| {
            let name = format!("keepalived.conf.{stamp}.{}{ending}", self.generation);
            let path = directory.join(name);
            if let Err(error) = sys::fsafe::replace(&path, text, 0o600) {
                log::warn!("config_save_dir: {}: {error}", path.display());
            }
        };
        // Byte for byte, unless `-f` has a pattern.
        let bytes = sys::fsafe::read(&self.options.config);
        write("", bytes.as_deref().unwrap_or(main.text.as_bytes()));
        if !included.is_empty() {
            write(".included", super::orders::text(included).as_bytes());
        }
    }
}
