//! Looks up the users, groups, scripts and keys of a configuration in a separate process. A hung directory service then
//! delays a reload, but not adverts, signals or the restart of a role.
//!
//! A failed query keeps its last good value and is retried with a backoff of up to a minute. A token of the API is
//! revoked instead.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use control::daemon::{ChangedSettings, Verdict};
use control::supervisor::fd;
use keepalived_conf::model::{HostData, Model};
use notify::outside::{Queries, QueryResults, Unusable, keep_default_user};
use process::{ROLE_WORD, SIGKILL};
use sys::event_loop::{EventLoop, Interest, Token};
use sys::memfd::{self, Mapped};
use sys::process::{Child, Command};
use sys::signals::Signals;

use super::Supervisor;
use super::requests::Requester;
use super::role_table::RoleKind;
use super::startup::{self, PendingSignal};
use crate::reading::LoadedConfig;

/// Event loop token: the query process has exited.
pub(super) const QUERY_DONE: Token = Token(5);

/// The hidden argument after `role` that starts the query process.
pub const QUERY_WORD: &str = "answers";

/// Timeout during a start or reload.
const TIMEOUT: Duration = Duration::from_secs(20);
/// Timeout at other times.
const BACKGROUND_TIMEOUT: Duration = Duration::from_secs(120);
/// The maximum delay before failed lookups are retried.
const MAX_BACKOFF: Duration = Duration::from_secs(60);
/// The maximum delay while a check or key in use is missing, because the node is unfit or in FAULT meanwhile.
const MAX_URGENT_BACKOFF: Duration = Duration::from_secs(4);

/// Maximum size of messages in bytes.
const MAX_QUERY_BYTES: u64 = 64 << 20;
const MAX_RESULT_BYTES: u64 = 256 << 20;

/// A running query process.
pub(super) struct Query {
    child: Child,
    results: File,
    queries: Queries,
    /// When the query times out.
    deadline: u64,
    /// The new configuration that waits for the results.
    reload: Option<Box<LoadedConfig>>,
    /// The reason for a refused reload, which is reported once the tokens have been reread.
    refusal: Option<String>,
    /// The requester of a dry run, and the verdict so far.
    dry_run: Option<(Requester, Verdict)>,
}

impl Query {
    fn start(
        queries: Queries,
        timeout: Duration,
        events: &EventLoop,
        lookups: &mut Lookups,
    ) -> io::Result<Self> {
        let text = serde_json::to_vec(&queries).map_err(io::Error::other)?;
        let results = memfd::create("standfast-answers")?;
        let child = Command::itself()
            .args([ROLE_WORD, QUERY_WORD])
            .descriptor(memfd::sealed("standfast-questions", &text)?.into(), fd::LAUNCH)
            .descriptor(results.try_clone()?.into(), fd::STORE)
            .die_with_parent(SIGKILL)
            .block_all_signals()
            .spawn()
            .map_err(|error| io::Error::other(error.to_string()))?;
        if let Err(error) = events.register(&child, QUERY_DONE, Interest::Readable) {
            // The process may already have exited.
            let _ = child.signal(SIGKILL);
            lookups.reap_later(child);
            return Err(error);
        }
        let deadline = events.now() + timeout.as_nanos() as u64;
        Ok(Self { child, results, queries, deadline, reload: None, refusal: None, dry_run: None })
    }

    /// Returns the results so far. A process that is still running is killed, which may take time.
    fn end(&mut self, events: &EventLoop) -> HostData {
        let _ = events.deregister(&self.child);
        if !matches!(self.child.try_wait(), Ok(Some(_)))
            && let Err(error) = self.child.signal(SIGKILL)
        {
            log::warn!("process {}: {error}", self.child.id());
        }
        latest(&memfd::read_all(&self.results, MAX_RESULT_BYTES).unwrap_or_default())
    }
}

/// The last complete results: each line contains everything found up to that time.
fn latest(bytes: &[u8]) -> HostData {
    let lines = bytes.split_inclusive(|byte| *byte == b'\n');
    let last = lines.rev().find(|line| line.ends_with(b"\n"));
    last.and_then(|line| serde_json::from_slice(line).ok()).unwrap_or_default()
}

/// Runs the query process; returns its exit status.
pub fn run() -> u8 {
    match run_queries() {
        Ok(()) => super::exit::OK,
        Err(error) => {
            eprintln!("this command is for the supervisor only ({error})");
            super::exit::FATAL
        }
    }
}

fn run_queries() -> io::Result<()> {
    let queries = File::from(sys::inherited::take(fd::LAUNCH)?);
    let mut results = File::from(sys::inherited::take(fd::STORE)?);
    let bytes = memfd::read_all(&queries, MAX_QUERY_BYTES)?;
    let queries: Queries = serde_json::from_slice(&bytes)?;
    let mut written = Ok(());
    queries.run(|found| {
        let line = serde_json::to_vec(found).map_err(io::Error::other);
        written = line.and_then(|mut line| {
            line.push(b'\n');
            results.write_all(&line)
        });
    });
    written
}

/// The checks that cannot be run and the keys that cannot be read now. This may block.
pub(super) fn unusable(model: &Model) -> Vec<Unusable> {
    let (queries, mut now) = (Queries::of(model), HostData::default());
    queries.run(|found| now.clone_from(found));
    queries.merge_results(&now, &HostData::default()).unusable
}

/// The message for the first unusable check or key that `next` uses, unless `active` has it too or it is `accepted`.
pub(super) fn newly_unusable(
    config: &Path,
    [active, next]: [&Queries; 2],
    unusable: &[Unusable],
    accepted: &[&String],
) -> Option<String> {
    let is_known = |it: &Unusable| active.has_check(it, next) || accepted.contains(&&it.what);
    let Unusable { what, why, .. } = unusable.iter().find(|it| it.is_used && !is_known(it))?;
    Some(format!("{}: {what}: {why}", config.display()))
}

/// The files with keys, tokens and the API's certificate whose content a reload would replace.
fn replaced_keys(old: &HostData, new: &HostData) -> impl Iterator<Item = ChangedSettings> {
    let files = new.keys.iter().filter(|(_, key)| key.is_ok());
    files.filter(|(file, key)| old.keys.get(*file).is_some_and(|it| it != *key)).map(|(file, _)| {
        ChangedSettings {
            subject: file.display().to_string(),
            what: "the key, token or certificate is replaced".to_owned(),
            interrupts: false,
        }
    })
}

/// The results of the lookups, the running query, and the helper processes that are yet to be reaped.
#[derive(Default)]
pub(super) struct Lookups {
    /// The results that the active configuration uses.
    outside: HostData,
    queries: Queries,
    /// The checks that could not be run and the keys that could not be read when the configuration was accepted.
    unusable: Vec<Unusable>,
    /// The items that retries look for.
    missing: BTreeSet<String>,
    query: Option<Query>,
    /// When failed lookups are retried, and the current backoff.
    retry: Option<(u64, Duration)>,
    /// Processes that the supervisor does not wait for: killed ones, and journal readers.
    abandoned: Vec<Child>,
}

impl Lookups {
    /// Runs the lookups for the first configuration, while handling signals. A second call keeps the results of the
    /// first for lookups that fail.
    ///
    /// # Errors
    /// The event loop failed.
    pub(super) fn look_up(
        &mut self,
        model: &mut Model,
        ignore_interrupt: bool,
        events: &mut EventLoop,
        signals: &mut Signals,
    ) -> io::Result<PendingSignal> {
        let queries = Queries::of(model);
        if queries.is_empty() {
            return Ok(PendingSignal::Nothing);
        }
        let (mut now, mut pending) = (HostData::default(), PendingSignal::Nothing);
        match Query::start(queries.clone(), TIMEOUT, events, self) {
            Ok(query) => {
                let deadline = Some(query.deadline);
                pending = startup::wait(QUERY_DONE, deadline, ignore_interrupt, events, signals)?;
                now = self.end(query, events);
            }
            Err(error) => log::error!("cannot look up scripts, users and keys: {error}"),
        }
        let settled = queries.merge_results(&now, &self.outside);
        model.outside = settled.outside.clone();
        self.set_results(queries, settled, Duration::ZERO, events.now());
        Ok(pending)
    }

    /// Sets the results for the active configuration. `backoff` is the previous retry delay.
    fn set_results(
        &mut self,
        queries: Queries,
        settled: QueryResults,
        backoff: Duration,
        now: u64,
    ) {
        let is_lacking = settled.is_incomplete();
        let is_new = |path: &&PathBuf| {
            settled.outside.is_bare_text(path) && !self.outside.is_bare_text(path)
        };
        for script in settled.outside.files.keys().filter(is_new) {
            log::warn!(
                "{} does not start with `#!`: Standfast runs it with /bin/sh, but Debian's \
                 Keepalived does not run it. It may never have run: test it",
                script.display()
            );
        }
        self.outside = settled.outside;
        self.unusable = settled.unusable;
        self.missing = settled.missing;
        self.queries = queries;
        self.retry = is_lacking.then(|| self.next_query(backoff, now));
    }

    /// When to retry failed lookups, and the new backoff, given the previous one.
    fn next_query(&self, backoff: Duration, now: u64) -> (u64, Duration) {
        let max =
            if self.missing_in_use().next().is_some() { MAX_URGENT_BACKOFF } else { MAX_BACKOFF };
        let backoff = (2 * backoff).clamp(Duration::from_secs(1), max);
        (now + backoff.as_nanos() as u64, backoff)
    }

    /// The checks and keys that the active configuration uses but lacks. Only these may be missing in the next one.
    pub(super) fn missing_in_use(&self) -> impl Iterator<Item = &String> {
        self.unusable.iter().filter(|it| it.is_used).map(|it| &it.what)
    }

    fn end(&mut self, mut query: Query, events: &EventLoop) -> HostData {
        let found = query.end(events);
        self.abandoned.push(query.child);
        self.reap();
        found
    }

    /// Adds a process that exits by itself.
    pub(super) fn reap_later(&mut self, child: Child) {
        self.abandoned.push(child);
    }

    /// The processes that are yet to be reaped.
    pub(super) fn abandoned(&self) -> &[Child] {
        &self.abandoned
    }

    /// Reaps the processes that have exited.
    pub(super) fn reap(&mut self) {
        self.abandoned.retain_mut(|child| matches!(child.try_wait(), Ok(None)));
    }

    /// Whether the query has ended. [`QUERY_DONE`] may be stale, if a reload has cancelled a query in the same loop turn.
    pub(super) fn is_query_done(&self) -> bool {
        self.query.as_ref().is_some_and(|query| query.child.has_ended())
    }

    /// Whether a reload waits for the running query.
    pub(super) fn delays_reload(&self) -> bool {
        self.query.as_ref().is_some_and(|it| it.reload.is_some() || it.refusal.is_some())
    }

    /// When [`Supervisor::handle_query_timeouts`] is due.
    pub(super) fn poll_timeout(&self) -> Option<u64> {
        match &self.query {
            Some(query) => Some(query.deadline),
            None => self.retry.map(|(at, _)| at),
        }
    }
}

impl Supervisor {
    /// Starts the lookups for a new configuration, which is applied afterwards. Returns the reason on failure.
    pub(super) fn start_reload_query(&mut self, read: LoadedConfig) -> Option<String> {
        self.cancel_query();
        let queries = Queries::of(&read.model);
        if queries.is_empty() {
            let refused = self.apply_configuration(&read);
            if refused.is_none() {
                self.lookups.set_results(queries, QueryResults::default(), Duration::ZERO, 0);
            }
            return refused;
        }
        match Query::start(queries, TIMEOUT, &self.events, &mut self.lookups) {
            Ok(query) => {
                // No role is reloading yet, but another reload must wait.
                self.reloading = Some(u64::MAX);
                let reload = Some(Box::new(read));
                self.lookups.query = Some(Query { reload, ..query });
                None
            }
            Err(error) => Some(format!("cannot look up scripts, users and keys: {error}")),
        }
    }

    /// Refuses a reload. The tokens of the running configuration are read again first, so that a mistake elsewhere does
    /// not keep a revoked token valid.
    pub(super) fn refuse(&mut self, reason: &str) {
        let queries = self.lookups.queries.for_tokens();
        if queries.is_empty() {
            return self.report_refusal(reason);
        }
        self.cancel_query();
        match Query::start(queries, TIMEOUT, &self.events, &mut self.lookups) {
            Ok(query) => {
                self.reloading = Some(u64::MAX);
                self.lookups.query = Some(Query { refusal: Some(reason.to_owned()), ..query });
            }
            Err(error) => {
                log::error!("cannot read the tokens, so they stay valid: {error}");
                self.report_refusal(reason);
            }
        }
    }

    /// Passes the results of [`Queries::for_tokens`] to the console. Nothing else changes.
    fn renew_tokens(&mut self, tokens: QueryResults) {
        for text in tokens.kept {
            if !self.reload_state.warnings.contains(&text) {
                log::warn!("{text}");
                self.reload_state.warnings.push(text);
            }
        }
        let before = self.lookups.outside.clone();
        self.lookups.outside.keys.extend(tokens.outside.keys);
        self.lookups.outside.revoked = tokens.outside.revoked;
        let Some(console) = RoleKind::by_name("console").filter(|_| self.lookups.outside != before)
        else {
            return;
        };
        match self.update_role_config(console) {
            Ok(()) => self.send_configuration(console),
            Err(error) => log::error!("cannot pass the tokens to the API: {error}"),
        }
    }

    /// Cancels the running query in favour of a more urgent one.
    pub(super) fn cancel_query(&mut self) {
        let Some(mut query) = self.lookups.query.take() else { return };
        if let Some((requester, mut verdict)) = query.dry_run.take() {
            verdict.refused = Some("another reload has started; try again".to_owned());
            self.respond(requester, &verdict);
        }
        self.lookups.end(query, &self.events);
    }

    /// Runs the lookups of a dry run whose text is valid, and then responds with the verdict.
    pub(super) fn dry_run_on_machine(
        &mut self,
        model: &Model,
        requester: Requester,
        mut verdict: Verdict,
    ) {
        let queries = Queries::of(model);
        if queries.is_empty() {
            return self.respond(requester, &verdict);
        }
        if self.lookups.delays_reload() {
            verdict.refused = Some("a reload is in progress; try again".to_owned());
            return self.respond(requester, &verdict);
        }
        self.cancel_query();
        match Query::start(queries, TIMEOUT, &self.events, &mut self.lookups) {
            Ok(query) => {
                let dry_run = Some((requester, verdict));
                self.lookups.query = Some(Query { dry_run, ..query });
            }
            Err(error) => {
                verdict.refused = Some(format!("cannot look up scripts, users and keys: {error}"));
                self.respond(requester, &verdict);
            }
        }
    }

    /// Why a configuration is refused if it uses a check that cannot be run or a key that cannot be read, unless the
    /// daemon has already run with that error. A misspelt path must neither disable a check nor cost an address.
    fn unusable_reason(&self, next: &Queries, settled: &QueryResults) -> Option<String> {
        let accepted: Vec<_> = self.lookups.missing_in_use().chain(&self.accepted_errors).collect();
        newly_unusable(
            &self.options.config,
            [&self.lookups.queries, next],
            &settled.unusable,
            &accepted,
        )
    }

    /// Handles the results of a query that has ended or timed out.
    pub(super) fn handle_query_results(&mut self) {
        let Some(mut query) = self.lookups.query.take() else { return };
        let (queries, reload) = (std::mem::take(&mut query.queries), query.reload.take());
        let (dry_run, refusal) = (query.dry_run.take(), query.refusal.take());
        let mut found = self.lookups.end(query, &self.events);
        if self.stopping {
            return;
        }
        if let Some(reason) = refusal {
            self.renew_tokens(queries.merge_results(&found, &self.lookups.outside));
            return self.report_refusal(&reason);
        }
        if reload.is_none() && dry_run.is_none() {
            keep_default_user(&mut found, &self.lookups.outside, &self.lookups.missing);
        }
        let settled = queries.merge_results(&found, &self.lookups.outside);
        if let Some((requester, mut verdict)) = dry_run {
            verdict.refused = self.unusable_reason(&queries, &settled);
            verdict.settings.extend(replaced_keys(&self.lookups.outside, &settled.outside));
            verdict.warnings = settled.kept;
            return self.respond(requester, &verdict);
        }
        let now = self.events.now();
        let Some(reload) = reload else {
            let backoff = self.lookups.retry.map_or(Duration::ZERO, |(_, backoff)| backoff);
            let changed = settled.outside != self.lookups.outside;
            // A changed user, owner or key takes effect at the next reload, as it does when nothing is missing.
            if changed && self.lookups.missing.is_subset(&settled.missing) {
                log::debug!("changes to scripts, users or keys take effect at the next reload");
                self.lookups.retry = Some(self.lookups.next_query(backoff, now));
                return;
            }
            self.lookups.set_results(queries, settled, backoff, now);
            if changed {
                self.distribute_results();
            }
            return;
        };
        for text in &settled.kept {
            log::warn!("{text}");
        }
        self.reload_state.warnings.clone_from(&settled.kept);
        if let Some(reason) = self.unusable_reason(&queries, &settled) {
            return self.refuse(&reason);
        }
        let mut read = reload;
        read.model.outside = settled.outside.clone();
        match self.apply_configuration(&read) {
            Some(reason) => self.refuse(&reason),
            None => self.lookups.set_results(queries, settled, Duration::ZERO, now),
        }
        drop(read);
        sys::memory::release_unused();
    }

    /// Handles timeouts, and retries failed lookups.
    pub(super) fn handle_query_timeouts(&mut self, now: u64) {
        if self.lookups.poll_timeout().is_none_or(|at| at > now) || self.stopping {
            return;
        }
        if self.lookups.query.is_some() {
            log::warn!("scripts, users and keys: some lookups timed out");
            self.handle_query_results();
            return;
        }
        let Some((_, backoff)) = self.lookups.retry else { return };
        self.lookups.retry = Some((now + MAX_BACKOFF.as_nanos() as u64, backoff));
        match Query::start(
            self.lookups.queries.clone(),
            BACKGROUND_TIMEOUT,
            &self.events,
            &mut self.lookups,
        ) {
            Ok(query) => self.lookups.query = Some(query),
            Err(error) => log::warn!("cannot look up scripts, users and keys: {error}"),
        }
    }

    /// Sends the roles their current configuration with the new results.
    fn distribute_results(&mut self) {
        log::info!("missing scripts, users or keys have been found; updating the roles");
        self.settings.renew(&self.lookups.outside);
        match RoleKind::all().into_iter().try_for_each(|kind| self.update_role_config(kind)) {
            Ok(()) => self.send_configurations(),
            Err(error) => log::error!("{error}"),
        }
    }

    /// Updates a role's part of the configuration with the current results.
    fn update_role_config(&mut self, kind: RoleKind) -> io::Result<()> {
        let bytes = Mapped::of(&self.role(kind).configuration)?;
        let renewed = memfd::sealed_by("standfast-config", |to| {
            (kind.update_config)(&bytes, &self.lookups.outside, to)
        })?;
        self.role_mut(kind).configuration = renewed;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncated_line_leaves_the_previous_results() {
        let line = |user: &str| {
            let mut host = HostData::default();
            host.users.insert(user.to_owned(), None);
            (serde_json::to_string(&host).unwrap() + "\n", host)
        };
        let ((first, older), (second, newer)) = (line("a"), line("b"));
        let both = first.clone() + &second;
        assert_eq!(latest(both.as_bytes()), newer);
        for cut in 0..second.len() {
            assert_eq!(latest(&both.as_bytes()[..first.len() + cut]), older);
        }
        assert_eq!(latest(b""), HostData::default());
    }
}
