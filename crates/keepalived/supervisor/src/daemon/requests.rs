//! Handles requests that roles make for their clients, such as the console for API clients: connections to other
//! roles, the daemon's state, its configuration, and reloads.
//!
//! ```text
//!  a role ─ Ask { id, question } ─► supervisor ─ Client + socket ─► another role
//!         ◄─ Answer { id } + socket, or a memfd with JSON
//! ```

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;

use control::daemon::{Configuration, ConfigurationFile, Daemon, Role, RoleState, Verdict};
use control::difference::Difference;
use control::journal::PROXY;
use control::sockets::{DIRECTORY, Service};
use control::supervisor::{SupervisorRequest, ToRole};
use findings::render::mask_file;
use findings::source::SourceMap;
use keepalived_conf::diagnostic::Keepalived;
use serde::Serialize;

use super::Supervisor;
use super::role_table::RoleKind;
use crate::reading::{self, ConfigText, LoadedConfig, PackedText, files};

/// Texts up to this length in bytes are always compared.
const MAX_COMPARED_BYTES: usize = 1 << 20;

/// A role's request that awaits a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Requester {
    role: RoleKind,
    /// The id that the role has given the request.
    id: u64,
}

/// The text of the active configuration, and the requesters and result of the current reload.
#[derive(Default)]
pub(super) struct ReloadState {
    /// Requesters that wait for the next reload.
    waiting: Vec<Requester>,
    /// Requesters that wait for the end of the current reload.
    current: Vec<Requester>,
    /// The text of the active configuration.
    running: PackedText,
    /// A copy of the text for `standfast apply`, which restores it if the files were edited in place.
    published: Option<std::fs::File>,
    difference: Difference,
    /// The finding for which this reload is refused, with its configuration values.
    pub(super) error: Option<String>,
    /// The text of this reload has become the active one.
    is_accepted: bool,
    /// Why this reload was refused or is incomplete.
    pub(super) failure: Option<String>,
    /// Warnings about old values that this reload keeps in use.
    pub(super) warnings: Vec<String>,
}

impl ReloadState {
    pub(super) fn new(read: &LoadedConfig) -> Self {
        let running = PackedText::of(read);
        Self { published: running.publish(), running, ..Self::default() }
    }

    /// The text of the active configuration.
    pub(super) fn running(&self) -> ConfigText {
        self.running.unpack()
    }

    /// Whether these files have the text of the active configuration.
    pub(super) fn has_text_of(&self, sources: &SourceMap) -> bool {
        self.running().files == files(sources)
    }

    /// Starts a reload for the waiting requesters.
    pub(super) fn start(&mut self) {
        self.current.append(&mut self.waiting);
        self.difference = Difference::default();
        self.is_accepted = false;
        self.failure = None;
        self.warnings.clear();
    }

    /// Compares a new text with the active one. A very long text is compared only if a requester waits for the result.
    pub(super) fn compare(&mut self, sources: &SourceMap) {
        if !self.current.is_empty() || self.running.length <= MAX_COMPARED_BYTES {
            self.difference = self.difference_to(sources);
        }
    }

    fn difference_to(&self, sources: &SourceMap) -> Difference {
        Difference::new::<Keepalived>(&self.running().files, &files(sources))
    }

    /// The first changed lines, for the journal.
    pub(super) fn changes(&self) -> Vec<String> {
        self.difference.changes.clone()
    }

    /// Sets the text of the active configuration.
    pub(super) fn set_running(&mut self, read: &LoadedConfig) {
        self.running = PackedText::of(read);
        self.published = self.running.publish();
        self.is_accepted = true;
    }

    /// Ends the reload. Returns its requesters and their response.
    pub(super) fn finish(&mut self, generation: u64) -> (Vec<Requester>, Verdict) {
        let Difference { text, changes } = std::mem::take(&mut self.difference);
        let verdict = Verdict {
            difference: text,
            changes,
            error: self.error.take(),
            incomplete: self.is_accepted && self.failure.is_some(),
            refused: self.failure.take(),
            warnings: std::mem::take(&mut self.warnings),
            settings: Vec::new(),
            generation,
        };
        (std::mem::take(&mut self.current), verdict)
    }

    /// Drops the requests of a role that has exited.
    pub(super) fn remove_requesters(&mut self, role: RoleKind) {
        self.waiting.retain(|requester| requester.role != role);
        self.current.retain(|requester| requester.role != role);
    }
}

/// All files of a configuration, concatenated.
pub(super) fn text(files: &[ConfigurationFile]) -> String {
    let mut out = String::new();
    for ConfigurationFile { path, text } in files {
        out.push_str(&format!("# {path}\n"));
        out.push_str(text);
        if !out.ends_with('\n') {
            out.push('\n');
        }
    }
    out
}

/// Connects to the proxy with this index. The newest comes first, because only the first few are queried, and many
/// proxies that `-sf` has replaced may still have clients.
fn connect_proxy(number: usize) -> Option<OwnedFd> {
    let sockets = Service::Proxy.find(DIRECTORY.as_ref()).ok()?;
    // A proxy that has exited may have left its socket.
    sockets.iter().filter_map(|path| sys::channel::connect(path).ok()).nth(number)
}

impl Supervisor {
    /// Handles a role's request.
    pub(super) fn handle_request(&mut self, role: RoleKind, id: u64, request: SupervisorRequest) {
        if !(role.may_request)(&request) {
            log::warn!(
                "the {} role sent a request that it is not allowed to make: {request:?}",
                role.name
            );
            return;
        }
        let requester = Requester { role, id };
        match request {
            SupervisorRequest::Role { name } => self.connect(requester, &name),
            SupervisorRequest::Proxy { number } => {
                let stream = connect_proxy(number);
                self.send_response(requester, stream.as_ref().map(AsFd::as_fd));
            }
            SupervisorRequest::OverrideStore => {
                let stream = self.open_override_store();
                let stream =
                    stream.inspect_err(|error| log::warn!("cannot open the overrides: {error}"));
                self.send_response(requester, stream.ok().flatten().as_ref().map(AsFd::as_fd));
            }
            SupervisorRequest::SnmpMaster => {
                let socket = self.settings.snmp_master.as_deref();
                let stream = socket.and_then(|path| sys::channel::connect(path).ok());
                self.send_response(requester, stream.as_ref().map(AsFd::as_fd));
            }
            SupervisorRequest::Files => {
                let stream = self.compare_files();
                let stream =
                    stream.inspect_err(|error| log::warn!("cannot compare files: {error}"));
                self.send_response(requester, stream.ok().flatten().as_ref().map(AsFd::as_fd));
            }
            SupervisorRequest::Daemon => self.respond(requester, &self.state()),
            SupervisorRequest::Configuration => {
                let mut files = self.reload_state.running().files;
                let password_digests = (self.planner.password_digests)(&files);
                files.iter_mut().for_each(|it| it.text = mask_file::<Keepalived>(&it.text));
                let (generation, text) = (self.generation, text(&files));
                let (config_id, proxies) = (self.options.config_id.clone(), Vec::new());
                self.respond(
                    requester,
                    &Configuration {
                        generation,
                        text,
                        files,
                        config_id,
                        proxies,
                        password_digests,
                    },
                );
            }
            SupervisorRequest::Reload { .. } if self.stopping => {
                let refused = Some("the daemon is stopping".to_owned());
                let generation = self.generation;
                self.respond(requester, &Verdict { refused, generation, ..Verdict::default() });
            }
            SupervisorRequest::Reload { dry_run: true, .. } => self.dry_run_reload(requester),
            SupervisorRequest::Reload { dry_run: false, by } => {
                self.reload_state.waiting.push(requester);
                self.reload_requester = Some(by);
                self.reload();
            }
            SupervisorRequest::Upgrade => self.start_upgrade(requester),
            SupervisorRequest::Detail { detail } => {
                self.options.detail = detail;
                sys::logging::set_detail(detail);
                for role in &self.roles {
                    role.send(&ToRole::Detail { detail });
                }
                self.respond(requester, &self.state());
            }
        }
    }

    /// Connects the requester to a role, if that is running.
    fn connect(&mut self, requester: Requester, name: &str) {
        if name == PROXY {
            let reader = self.read_journals();
            let reader =
                reader.inspect_err(|error| log::warn!("cannot read the journals: {error}"));
            return self.send_response(requester, reader.ok().flatten().as_ref().map(AsFd::as_fd));
        }
        let role = RoleKind::by_name(name).map(|kind| self.role(kind));
        let process = role.filter(|role| !role.cleaning).and_then(|role| role.process.as_ref());
        let connected = process.map(|process| -> io::Result<_> {
            let (ours, theirs) = UnixStream::pair()?;
            process.send_with_descriptor(&ToRole::Client, theirs.as_fd())?;
            Ok(ours)
        });
        match connected {
            Some(Ok(stream)) => self.send_response(requester, Some(stream.as_fd())),
            Some(Err(error)) => {
                log::warn!("cannot connect a client to the {name} role: {error}");
                self.send_response(requester, None);
            }
            None => self.send_response(requester, None),
        }
    }

    /// Responds to a request with a value.
    pub(super) fn respond(&self, requester: Requester, value: &impl Serialize) {
        let written = sys::memfd::sealed_by("standfast-answer", |to| {
            serde_json::to_writer(to, value).map_err(io::Error::from)
        });
        match written {
            Ok(file) => self.send_response(requester, Some(file.as_fd())),
            Err(error) => {
                log::warn!("cannot write a response for the {} role: {error}", requester.role.name);
            }
        }
    }

    fn send_response(&self, requester: Requester, descriptor: Option<std::os::fd::BorrowedFd<'_>>) {
        let Some(process) = &self.role(requester.role).process else { return };
        let message = ToRole::Answer { id: requester.id };
        let sent = match descriptor {
            Some(descriptor) => process.send_with_descriptor(&message, descriptor),
            None => process.send(&message),
        };
        if let Err(error) = sent {
            log::debug!("cannot send a message to the {} role: {error}", requester.role.name);
        }
    }

    /// The state of the daemon.
    fn state(&self) -> Daemon {
        let roles = RoleKind::all().into_iter().filter(|kind| self.wants(*kind)).map(|kind| {
            let role = self.role(kind);
            Role {
                name: kind.name.to_owned(),
                state: match &role.process {
                    Some(_) if role.ready => RoleState::Running,
                    Some(_) => RoleState::Starting,
                    None => RoleState::Stopped,
                },
                pid: role.process.as_ref().map(super::role_child::Process::id),
                crashes: role.restarts.total_crashes(),
            }
        });
        Daemon {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            pid: std::process::id(),
            started: self.started,
            config_file: self.options.config.display().to_string(),
            config_generation: self.generation,
            log_detail: self.options.detail,
            failed_upgrades: self.failed_upgrades,
            roles: roles.collect(),
        }
    }

    /// Runs a dry run and responds with its verdict.
    fn dry_run_reload(&mut self, requester: Requester) {
        let mut verdict = Verdict { generation: self.generation, ..Verdict::default() };
        match sys::panics::contained(|| self.dry_run_on_text(&mut verdict)) {
            Err(error) | Ok(Err(error)) => verdict.refused = Some(error),
            Ok(Ok(read)) => return self.dry_run_on_machine(&read.model, requester, verdict),
        }
        sys::memory::release_unused();
        self.respond(requester, &verdict);
    }

    /// The new configuration, or why its text would be refused. Stores the differences in `verdict`.
    fn dry_run_on_text(&self, verdict: &mut Verdict) -> Result<LoadedConfig, String> {
        let read = reading::read(&self.options.config, &self.options)?;
        let Difference { text, changes } = self.reload_state.difference_to(&read.sources);
        (verdict.difference, verdict.changes) = (text, changes);
        if let Some(reason) = self.baseline().refusal_reason(&read) {
            verdict.error = self.baseline().unredacted_error(&read);
            return Err(reason);
        }
        if !verdict.difference.is_empty()
            && let Some(running) = reading::read_again(self.reload_state.running(), &self.options)
        {
            verdict.settings = (self.planner.changed_settings)(&running.model, &read.model);
        }
        Ok(read)
    }
}

#[cfg(test)]
mod tests {
    use control::daemon::ConfigurationFile;
    use control::difference::{MOST_CHANGES, MOST_LINES};

    use super::*;

    fn between(before: &[&str], after: &[&str]) -> Difference {
        let files = |texts: &[&str]| -> Vec<_> {
            let file = |(n, text): (usize, &&str)| ConfigurationFile {
                path: format!("/etc/{n}.conf"),
                text: (*text).to_owned(),
            };
            texts.iter().enumerate().map(file).collect()
        };
        Difference::new::<Keepalived>(&files(before), &files(after))
    }

    #[test]
    fn text_has_the_lines_and_changes_have_only_file_line_and_keyword() {
        let before = ["a\nb", "c\n auth_pass geheim\n$A=x\n"];
        let found = between(&before, &["a\nb\n", "c\n auth_pass secret\ntoken\n", "priority 1"]);
        for line in ["- auth_pass ******", "+ auth_pass ******", "-$A=x", "+token"] {
            assert!(found.text.lines().any(|it| it == line), "{line} in {}", found.text);
        }
        assert_eq!(
            found.changes.join("; "),
            "-1.conf:2 auth_pass; -1.conf:3; +1.conf:2 auth_pass; +1.conf:3; +2.conf; +2.conf:1 priority"
        );
        let same = between(&before, &before);
        assert!(same.text.is_empty() && same.changes.is_empty());
    }

    #[test]
    fn long_difference_is_truncated() {
        for added in [MOST_LINES - 2, MOST_LINES - 1, 2 * MOST_LINES] {
            let found = between(&[""], &[&"a\n".repeat(added)]);
            assert_eq!(found.text.matches("+a\n").count(), MOST_LINES - 2);
            assert_eq!(found.text.ends_with("… and more\n"), added >= MOST_LINES - 1);
            assert_eq!(
                found.changes[MOST_CHANGES],
                format!("and {} more lines", added - MOST_CHANGES)
            );
        }
    }
}
