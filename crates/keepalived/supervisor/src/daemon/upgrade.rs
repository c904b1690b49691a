//! `standfast upgrade`: the daemon executes the installed binary, without a failover.
//!
//! ```text
//!  old version   asks the installed binary whether it can run this configuration; keeps running if not
//!       │ exec: same pid; the roles' processes, channels and state stores are inherited
//!       ▼
//!  new version   parses the inherited text of the active configuration, then replaces each role with a
//!                new process, which resumes from the saved state as after a crash
//! ```
//!
//! Signals stay blocked across the `exec`, and are read again once the roles are replaced.

use std::fs::File;
use std::io;
use std::os::fd::RawFd;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use control::daemon::Upgrade;
use control::format::Format;
use control::supervisor::ToRole;
use keepalived_conf::model::Model;
use process::child::InheritedChild;
use process::upgrade;
use process::upgrade::{Handover, HandoverMessage, UpgradeCheck};
use serde::{Deserialize, Serialize};
use sys::event_loop::{EventLoop, Token};
use sys::process::Child;
use sys::script::CHECK_ENDS_WITHIN;

use super::reload::missing;
use super::requests::Requester;
use super::role_child::Process;
use super::role_table::RoleKind;
use super::{KEEPALIVED, Supervisor, queries};
use crate::options::{Action, parse};
use crate::reading::{self, ConfigText, LoadedConfig};

/// The maximum size of the accepted errors in the handover message. JSON may need six bytes for each byte.
const MAX_ERROR_BYTES: usize = 100_000;

/// Time for the client to receive its response, because the upgrade kills the console process that sends it.
const RESPONSE_DELAY: Duration = Duration::from_millis(100);

/// Timeout and interval for waiting until a role that is not taken over has exited.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Event loop token: the upgrade check has exited.
const UPGRADE_CHECK: Token = Token(6);

/// The stage of an upgrade. A reload waits until the upgrade has ended.
pub(super) enum Upgrading {
    /// The installed binary is checking whether it can run. A client waits for the result.
    Checking { check: UpgradeCheck, requester: Requester },
    /// The check has passed. The check scripts of these roles have received SIGTERM, and may need time to remove a
    /// lock. Killing their role would send them another SIGTERM, which interrupts that.
    EndingChecks { roles: Vec<RoleKind>, until: u64, program: PathBuf, requester: Requester },
    /// The client has received its response, and the installed binary takes over at this time.
    Approved { at: u64, program: PathBuf },
}

impl Upgrading {
    /// When [`Supervisor::advance_upgrade`] is due without an event.
    pub(super) fn poll_timeout(&self) -> Option<u64> {
        match self {
            Self::Checking { check, .. } => check.poll_timeout(),
            Self::EndingChecks { until, .. } => Some(*until),
            Self::Approved { at, .. } => Some(*at),
        }
    }
}

/// What a supervisor passes to the binary that it executes. Fields are added, never renamed.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Predecessor {
    pub(super) version: String,
    /// The generation of the active configuration.
    pub(super) generation: u64,
    /// The directory in which the daemon was started. Relative paths on the command line start there.
    directory: PathBuf,
    /// The level of detail in the log.
    pub(super) detail: u8,
    /// The descriptor of a file with the active configuration's text, which may be long.
    configuration: RawFd,
    /// The value of `kernel.core_pattern` before `--core-dump-pattern` changed it.
    pub(super) core_pattern: Option<String>,
    /// The id for `@ID` lines.
    pub(super) config_id: Option<String>,
    /// Errors that a rollback may bring back.
    pub(super) accepted_errors: Vec<String>,
    roles: Vec<InheritedRole>,
    /// The pid and pidfd of each helper process. These exit by themselves.
    abandoned: Vec<(u32, RawFd)>,
}

/// A role of the previous binary.
#[derive(Debug, Serialize, Deserialize)]
struct InheritedRole {
    role: String,
    /// The descriptor of the state store.
    store: RawFd,
    /// The role's process, if it is running.
    process: Option<InheritedChild>,
}

impl HandoverMessage for Predecessor {
    const MEMFD: &str = "standfast-predecessor";
    const MAX_BYTES: u64 = 1 << 20;

    fn start_directory(&self) -> &Path {
        &self.directory
    }
}

impl Predecessor {
    /// Takes the text of the active configuration. Only the first call succeeds.
    pub(super) fn configuration(&self) -> Option<ConfigText> {
        sys::inherited::take(self.configuration)
            .and_then(|file| upgrade::unseal(&file.into(), Format::Handover))
            .inspect_err(|error| {
                log::error!("cannot inherit the configuration, reading the file instead: {error}");
            })
            .ok()
    }

    /// Takes the processes that only need to be reaped. Only the first call returns them.
    pub(super) fn abandoned(&self) -> impl Iterator<Item = Child> {
        self.abandoned.iter().filter_map(|&(pid, pidfd)| upgrade::inherit_process(pid, pidfd).ok())
    }

    /// Stops the roles one after the other, because this binary cannot run. A service manager would kill roles that
    /// outlive the supervisor, and their addresses would stay. This needs no new descriptor.
    pub(super) fn stop_roles(&self) {
        for (pid, process, channel) in self.roles.iter().filter_map(|inherited| inherited.process) {
            let Ok(child) = upgrade::inherit_process(pid, process) else { continue };
            // A role stops when its channel is closed.
            drop(sys::inherited::take(channel));
            let started = Instant::now();
            while !child.has_ended() && started.elapsed() < EXIT_TIMEOUT {
                std::thread::sleep(POLL_INTERVAL);
            }
        }
    }

    /// A role's state store and process; `None`: the previous binary did not have this role.
    fn role(
        &self,
        kind: RoleKind,
        events: &EventLoop,
    ) -> io::Result<Option<(File, Option<Process>)>> {
        let Some(inherited) = self.roles.iter().find(|inherited| inherited.role == kind.name)
        else {
            return Ok(None);
        };
        let process = inherited.process.map(|process| Process::inherited(kind, process, events));
        Ok(Some((sys::inherited::take(inherited.store)?.into(), process.transpose()?)))
    }
}

impl Supervisor {
    /// Takes over a role from the previous binary.
    pub(super) fn take_over(&mut self, predecessor: &Predecessor, kind: RoleKind) {
        let now = self.events.now();
        match predecessor.role(kind, &self.events) {
            Ok(Some((store, process))) => self.role_mut(kind).take_over(store, process, now),
            Ok(None) => {}
            Err(error) => log::error!(
                "cannot take over the {} role, restarting it without its state: {error}",
                kind.name
            ),
        }
    }

    /// Asks the installed binary whether it can take over.
    pub(super) fn start_upgrade(&mut self, requester: Requester) {
        let started = self.check_upgradable().and_then(|read| {
            let mut missing = missing(&read.model);
            missing.extend(self.lookups.missing_in_use().cloned());
            UpgradeCheck::start(KEEPALIVED, &self.directory, &missing, &self.events, UPGRADE_CHECK)
        });
        match started {
            Ok(check) => self.upgrading = Some(Upgrading::Checking { check, requester }),
            Err(reason) => self.respond_to_upgrade(requester, Some(reason)),
        }
    }

    fn respond_to_upgrade(&self, requester: Requester, refused: Option<String>) {
        if let Some(reason) = &refused {
            log::error!("upgrade refused: {reason}");
        }
        self.respond(
            requester,
            &Upgrade { version: env!("CARGO_PKG_VERSION").to_owned(), refused },
        );
    }

    /// Asks the roles that run checks to end their scripts.
    fn end_checks(&mut self, program: PathBuf, requester: Requester, now: u64) {
        let mut roles = Vec::new();
        for role in
            self.roles.iter().filter(|role| role.kind.only_option.is_some() && role.is_running())
        {
            role.send(&ToRole::EndChecks);
            roles.push(role.kind);
        }
        let until = if roles.is_empty() { now } else { now + CHECK_ENDS_WITHIN.as_nanos() as u64 };
        self.upgrading = Some(Upgrading::EndingChecks { roles, until, program, requester });
    }

    /// Handles a role's report that all its check scripts have ended.
    pub(super) fn handle_checks_ended(&mut self, kind: RoleKind) {
        if let Some(Upgrading::EndingChecks { roles, .. }) = &mut self.upgrading {
            roles.retain(|it| *it != kind);
        }
    }

    /// Takes the next step of an upgrade, if it is due. The last one does not return.
    pub(super) fn advance_upgrade(&mut self, now: u64) {
        match self.upgrading.take() {
            Some(Upgrading::Checking { mut check, requester }) => {
                let Some(verdict) = check.poll_result(&self.events) else {
                    self.upgrading = Some(Upgrading::Checking { check, requester });
                    return;
                };
                match verdict {
                    Ok(program) => return self.end_checks(program, requester, now),
                    Err(reason) => self.respond_to_upgrade(requester, Some(reason)),
                }
            }
            Some(Upgrading::EndingChecks { roles, until, program, requester })
                if roles.is_empty() || until <= now =>
            {
                // The daemon's state or the files may have changed during the check.
                let verdict = self.check_upgradable().and_then(|_| match program.metadata() {
                    Ok(_) => Ok(program),
                    Err(error) => Err(format!("{}: {error}", program.display())),
                });
                self.respond_to_upgrade(requester, verdict.as_ref().err().cloned());
                if let Ok(program) = verdict {
                    self.roles.iter().for_each(|role| role.send(&ToRole::Replaced));
                    let at = now + RESPONSE_DELAY.as_nanos() as u64;
                    self.upgrading = Some(Upgrading::Approved { at, program });
                    return;
                }
            }
            Some(Upgrading::Approved { at, program }) if at <= now => {
                // If a reload was requested meanwhile, the files may have changed.
                let obstacle =
                    if self.is_reload_due { self.check_upgradable().err() } else { None };
                if !self.stopping {
                    let reason = obstacle.unwrap_or_else(|| self.exec_upgrade(&program));
                    self.failed_upgrades += 1;
                    log::error!(
                        "{}: {reason}; the current version keeps running",
                        program.display()
                    );
                }
            }
            other => {
                self.upgrading = other;
                return;
            }
        }
        // Run the reload that has waited for the upgrade.
        if std::mem::take(&mut self.is_reload_due) {
            self.reload();
        }
    }

    /// The configuration that the installed binary would run, or why an upgrade is impossible now.
    fn check_upgradable(&self) -> Result<LoadedConfig, String> {
        let is_late = self.roles.iter().any(|role| role.applied.is_some());
        if self.stopping || self.reloading.is_some() || is_late {
            return Err("the daemon is stopping or reloading; try again".to_owned());
        }
        if self.upgrading.is_some() {
            return Err("another upgrade is in progress".to_owned());
        }
        // The installed binary checks the files but will run the active text, so the two must be equal.
        let read = sys::panics::contained(|| reading::read(&self.options.config, &self.options))??;
        if !self.reload_state.has_text_of(&read.sources) {
            return Err("the configuration has changed since the last reload; run \
                        `standfast reload` first"
                .to_owned());
        }
        Ok(read)
    }

    /// Executes the installed binary. Returns only on failure, with the reason.
    fn exec_upgrade(&mut self, program: &Path) -> String {
        log::info!("Upgrading to {}", program.display());
        self.cancel_query();
        let configuration = upgrade::seal(
            "standfast-configuration",
            Format::Handover,
            &self.reload_state.running(),
        );
        let configuration = match configuration {
            Ok(file) => file,
            Err(error) => return error.to_string(),
        };
        let mut handover = Handover::default();
        let roles = self
            .roles
            .iter()
            .map(|role| InheritedRole {
                role: role.kind.name.to_owned(),
                store: handover.keep(&role.store),
                process: role.process.as_ref().map(|it| it.child.hand_over(&mut handover)),
            })
            .collect();
        let abandoned =
            self.lookups.abandoned().iter().map(|it| (it.id(), handover.keep(it))).collect();
        let mut bytes = 0;
        let accepted_errors = self.accepted_errors.iter().take_while(|error| {
            bytes += error.len();
            bytes <= MAX_ERROR_BYTES
        });
        let predecessor = Predecessor {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            generation: self.generation,
            directory: self.directory.clone(),
            detail: self.options.detail,
            configuration: handover.keep(&configuration),
            core_pattern: self.core_pattern.as_ref().map(|it| it.before.clone()),
            config_id: self.options.config_id.clone(),
            accepted_errors: accepted_errors.cloned().collect(),
            roles,
            abandoned,
        };
        match predecessor.seal() {
            Ok(message) => handover.exec(program, &message).to_string(),
            Err(error) => error.to_string(),
        }
    }
}

/// For an upgrade check: whether this binary can run with these options, or why not.
pub fn can_run(args: &[String]) -> Result<(), String> {
    // `standfast run OPTION…`
    let args = args.strip_prefix(&["run".to_owned()]).unwrap_or(args);
    let refusal = match parse(args) {
        Ok(Action::Run(options)) => match reading::read(&options.config, &options) {
            Ok(read) => read.refusal().or_else(|| newly_missing(&read.model)),
            Err(error) => Some(error),
        },
        Ok(_) => None,
        Err(error) => Some(error.to_string()),
    };
    refusal.map_or(Ok(()), Err)
}

/// The first thing that this binary would lack on the machine and the running one does not. The running binary may
/// track less of the same text, or have the last good value of a key or check.
fn newly_missing(model: &Model) -> Option<String> {
    let before = upgrade::already_missing();
    missing(model).into_iter().find(|it| !before.contains(it)).or_else(|| {
        let mut unusable = queries::unusable(model).into_iter();
        let new = unusable.find(|it| it.is_used && !before.contains(&it.what))?;
        Some(format!("{}: {}", new.what, new.why))
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::options::Options;

    fn fixture(name: &str) -> String {
        let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../tests/fixtures/format-1");
        std::fs::read_to_string(format!("{folder}/{name}")).unwrap()
    }

    #[test]
    fn format_1_is_read() {
        let message = fixture("failover-upgrade/predecessor.json");
        let inherited: Predecessor = serde_json::from_str(&message).unwrap();
        assert_eq!(
            (inherited.generation, inherited.configuration, inherited.roles.len()),
            (2, 8, 5)
        );
        assert_eq!((inherited.roles[0].store, inherited.roles[0].process), (9, Some((40, 26, 20))));
        assert_eq!(json!(inherited), serde_json::from_str::<Value>(&message).unwrap());

        let configuration = fixture("failover-upgrade/configuration.json");
        let text: ConfigText = serde_json::from_str(&configuration).unwrap();
        assert_eq!(text.files[0].text, fixture("configuration/keepalived.conf"));
        let read = reading::read_again(text, &Options::default()).unwrap();
        assert_eq!((read.refusal(), read.model.vrrp[0].name.text.as_str()), (None, "WEB"));
        assert_eq!(
            json!(reading::PackedText::of(&read).unpack()),
            serde_json::from_str::<Value>(&configuration).unwrap()
        );
    }
}
