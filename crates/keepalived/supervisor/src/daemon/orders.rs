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
use findings::render::whole;
use findings::source::SourceMap;
use keepalived_conf::diagnostic::Keepalived;
use serde::Serialize;

use super::Supervisor;
use super::kind::Kind;
use crate::reading::{self, PackedText, Read, Text, files};

/// Texts up to this length in bytes are always compared.
const COMPARED: usize = 1 << 20;

/// Who waits for an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Requester {
    role: Kind,
    /// The number of its question.
    id: u64,
}

/// Who waits for a reload, and the answer.
#[derive(Default)]
pub(super) struct Orders {
    /// They wait for the next reload.
    waiting: Vec<Requester>,
    /// They wait for the end of this reload.
    served: Vec<Requester>,
    /// The text of the current configuration.
    running: PackedText,
    /// Its copy for `standfast apply`, which restores it if the files were edited in place.
    published: Option<std::fs::File>,
    difference: Difference,
    /// The finding for which this reload is refused, with its configuration values.
    pub(super) error: Option<String>,
    /// The text of this reload has become the current one.
    is_accepted: bool,
    /// The error of this reload.
    pub(super) trouble: Option<String>,
    /// Values that stay in use in this reload.
    pub(super) warnings: Vec<String>,
}

impl Orders {
    pub(super) fn new(read: &Read) -> Self {
        let running = PackedText::of(read);
        Self { published: running.publish(), running, ..Self::default() }
    }

    /// The text of the current configuration.
    pub(super) fn running(&self) -> Text {
        self.running.unpack()
    }

    /// Whether these files have the text of the current configuration.
    pub(super) fn has_text_of(&self, sources: &SourceMap) -> bool {
        self.running().files == files(sources)
    }

    /// A reload starts: who asked for it waits for the end.
    pub(super) fn begin(&mut self) {
        self.served.append(&mut self.waiting);
        self.difference = Difference::default();
        self.is_accepted = false;
        self.trouble = None;
        self.warnings.clear();
    }

    /// A new text was read. A very long one is compared only if somebody waits.
    pub(super) fn compare(&mut self, sources: &SourceMap) {
        if !self.served.is_empty() || self.running.length <= COMPARED {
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

    /// Sets the text of the current configuration.
    pub(super) fn runs(&mut self, read: &Read) {
        self.running = PackedText::of(read);
        self.published = self.running.publish();
        self.is_accepted = true;
    }

    /// The reload has ended: who waits for it, and the answer.
    pub(super) fn end(&mut self, generation: u64) -> (Vec<Requester>, Verdict) {
        let Difference { text, changes } = std::mem::take(&mut self.difference);
        let verdict = Verdict {
            difference: text,
            changes,
            error: self.error.take(),
            incomplete: self.is_accepted && self.trouble.is_some(),
            refused: self.trouble.take(),
            warnings: std::mem::take(&mut self.warnings),
            settings: Vec::new(),
            generation,
        };
        (std::mem::take(&mut self.served), verdict)
    }

    /// A role has ended, and does not wait any more.
    pub(super) fn forget(&mut self, role: Kind) {
        self.waiting.retain(|asker| asker.role != role);
        self.served.retain(|asker| asker.role != role);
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

/// A connection to the proxy of this number. The latest is the first: only some are asked, and many that `-sf` has
/// replaced may still have clients.
fn connect_proxy(number: usize) -> Option<OwnedFd> {
    let sockets = Service::Proxy.find(DIRECTORY.as_ref()).ok()?;
    // One that has gone may have left its socket.
    sockets.iter().filter_map(|path| sys::channel::connect(path).ok()).nth(number)
}

impl Supervisor {
    /// A question of a role's.
    pub(super) fn hear_question(&mut self, role: Kind, id: u64, question: SupervisorRequest) {
        if !(role.may_ask)(&question) {
            log::warn!(
                "the {} role sent a request that it is not allowed to make: {question:?}",
                role.word
            );
            return;
        }
        let asker = Requester { role, id };
        match question {
            SupervisorRequest::Role { name } => self.connect(asker, &name),
            SupervisorRequest::Proxy { number } => {
                let stream = connect_proxy(number);
                self.hand_over(asker, stream.as_ref().map(AsFd::as_fd));
            }
            SupervisorRequest::OverrideStore => {
                let stream = self.open_override_store();
                let stream =
                    stream.inspect_err(|error| log::warn!("cannot open the overrides: {error}"));
                self.hand_over(asker, stream.ok().flatten().as_ref().map(AsFd::as_fd));
            }
            SupervisorRequest::SnmpMaster => {
                let socket = self.settings.snmp_master.as_deref();
                let stream = socket.and_then(|path| sys::channel::connect(path).ok());
                self.hand_over(asker, stream.as_ref().map(AsFd::as_fd));
            }
            SupervisorRequest::Files => {
                let stream = self.compare_files();
                let stream =
                    stream.inspect_err(|error| log::warn!("cannot compare files: {error}"));
                self.hand_over(asker, stream.ok().flatten().as_ref().map(AsFd::as_fd));
            }
            SupervisorRequest::Daemon => self.answer(asker, &self.state()),
            SupervisorRequest::Configuration => {
                let mut files = self.orders.running().files;
                let password_digests = (self.planner.password_digests)(&files);
                files.iter_mut().for_each(|it| it.text = whole::<Keepalived>(&it.text));
                let (generation, text) = (self.generation, text(&files));
                let (config_id, proxies) = (self.options.config_id.clone(), Vec::new());
                self.answer(
                    asker,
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
                self.answer(asker, &Verdict { refused, generation, ..Verdict::default() });
            }
            SupervisorRequest::Reload { dry_run: true, .. } => self.answer_dry_run(asker),
            SupervisorRequest::Reload { dry_run: false, by } => {
                self.orders.waiting.push(asker);
                self.asked_by = Some(by);
                self.reload();
            }
            SupervisorRequest::Upgrade => self.upgrade(asker),
            SupervisorRequest::Detail { detail } => {
                self.options.detail = detail;
                sys::logging::set_detail(detail);
                for role in &self.roles {
                    role.tell(&ToRole::Detail { detail });
                }
                self.answer(asker, &self.state());
            }
        }
    }

    /// Connects who asks with a role, if it runs.
    fn connect(&mut self, asker: Requester, name: &str) {
        if name == PROXY {
            let reader = self.read_journals();
            let reader =
                reader.inspect_err(|error| log::warn!("cannot read the journals: {error}"));
            return self.hand_over(asker, reader.ok().flatten().as_ref().map(AsFd::as_fd));
        }
        let role = Kind::called(name).map(|kind| self.role(kind));
        let process = role.filter(|role| !role.cleaning).and_then(|role| role.process.as_ref());
        let connected = process.map(|process| -> io::Result<_> {
            let (ours, theirs) = UnixStream::pair()?;
            process.hand(&ToRole::Client, theirs.as_fd())?;
            Ok(ours)
        });
        match connected {
            Some(Ok(stream)) => self.hand_over(asker, Some(stream.as_fd())),
            Some(Err(error)) => {
                log::warn!("cannot connect a client to the {name} role: {error}");
                self.hand_over(asker, None);
            }
            None => self.hand_over(asker, None),
        }
    }

    /// Answers a question with a value.
    pub(super) fn answer(&self, asker: Requester, value: &impl Serialize) {
        let written = sys::memfd::sealed_by("standfast-answer", |to| {
            serde_json::to_writer(to, value).map_err(io::Error::from)
        });
        match written {
            Ok(file) => self.hand_over(asker, Some(file.as_fd())),
            Err(error) => {
                log::warn!("cannot write a response for the {} role: {error}", asker.role.word);
            }
        }
    }

    fn hand_over(&self, asker: Requester, descriptor: Option<std::os::fd::BorrowedFd<'_>>) {
        let Some(process) = &self.role(asker.role).process else { return };
        let what = ToRole::Answer { id: asker.id };
        let sent = match descriptor {
            Some(descriptor) => process.hand(&what, descriptor),
            None => process.tell(&what),
        };
        if let Err(error) = sent {
            log::debug!("cannot send a message to the {} role: {error}", asker.role.word);
        }
    }

    /// The state of the daemon.
    fn state(&self) -> Daemon {
        let roles = Kind::all().into_iter().filter(|kind| self.wants(*kind)).map(|kind| {
            let role = self.role(kind);
            Role {
                name: kind.word.to_owned(),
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

    /// Answers a dry run.
    fn answer_dry_run(&mut self, asker: Requester) {
        let mut verdict = Verdict { generation: self.generation, ..Verdict::default() };
        match sys::panics::contained(|| self.dry_run_on_text(&mut verdict)) {
            Err(error) | Ok(Err(error)) => verdict.refused = Some(error),
            Ok(Ok(read)) => return self.dry_run_on_machine(&read.model, asker, verdict),
        }
        sys::memory::give_back();
        self.answer(asker, &verdict);
    }

    /// The new configuration, or why its text would be refused. The verdict gets what differs.
    fn dry_run_on_text(&self, verdict: &mut Verdict) -> Result<Read, String> {
        let read = reading::read(&self.options.config, &self.options)?;
        let Difference { text, changes } = self.orders.difference_to(&read.sources);
        (verdict.difference, verdict.changes) = (text, changes);
        if let Some(reason) = self.baseline().objection(&read) {
            verdict.error = self.baseline().error_in_full(&read);
            return Err(reason);
        }
        if !verdict.difference.is_empty()
            && let Some(running) = reading::read_again(self.orders.running(), &self.options)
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
    fn root_gets_the_lines_and_others_get_file_line_and_keyword() {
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
    fn a_long_difference_is_cut() {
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
