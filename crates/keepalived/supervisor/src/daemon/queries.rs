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
use keepalived_conf::model::{Model, Outside};
use notify::outside::{Queries, QueryResults, Unusable, keep_default_user};
use process::{ROLE_WORD, SIGKILL};
use sys::event_loop::{EventLoop, Interest, Token};
use sys::memfd::{self, Mapped};
use sys::process::{Child, Command};
use sys::signals::Signals;

use super::Supervisor;
use super::kind::Kind;
use super::orders::Requester;
use super::startup::{self, PendingSignal};
use crate::reading::Read;

/// Event loop token: the answers are available.
pub(super) const ANSWERED: Token = Token(5);

/// The hidden argument, in place of a role's name, that starts this process.
pub const ANSWER_WORD: &str = "answers";

/// Timeout during a start or reload.
const TIMEOUT: Duration = Duration::from_secs(20);
/// Timeout at other times.
const BACKGROUND_TIMEOUT: Duration = Duration::from_secs(120);
/// Maximum pause before missing answers are queried again.
const LONGEST_PAUSE: Duration = Duration::from_secs(60);
/// The same while a check or key in use is missing: the node is unfit or in FAULT until it is found.
const URGENT_PAUSE: Duration = Duration::from_secs(4);

/// Maximum size of messages in bytes.
const MAX_QUESTIONS: u64 = 64 << 20;
const MAX_ANSWERS: u64 = 256 << 20;

/// A running query process.
pub(super) struct Query {
    child: Child,
    answers: File,
    questions: Queries,
    /// When it times out.
    until: u64,
    /// The new configuration that waits for it.
    reload: Option<Box<Read>>,
    /// Why a reload is refused, if that waits for the tokens.
    refusal: Option<String>,
    /// Who waits for a dry run, and the result so far.
    rehearsal: Option<(Requester, Verdict)>,
}

impl Query {
    fn start(
        questions: Queries,
        timeout: Duration,
        events: &EventLoop,
        known: &mut Known,
    ) -> io::Result<Self> {
        let text = serde_json::to_vec(&questions).map_err(io::Error::other)?;
        let answers = memfd::create("standfast-answers")?;
        let child = Command::itself()
            .args([ROLE_WORD, ANSWER_WORD])
            .descriptor(memfd::sealed("standfast-questions", &text)?.into(), fd::LAUNCH)
            .descriptor(answers.try_clone()?.into(), fd::STORE)
            .die_with_parent(SIGKILL)
            .deaf()
            .spawn()
            .map_err(|error| io::Error::other(error.to_string()))?;
        if let Err(error) = events.register(&child, ANSWERED, Interest::Readable) {
            // It may have ended already.
            let _ = child.signal(SIGKILL);
            known.reap_later(child);
            return Err(error);
        }
        let until = events.now() + timeout.as_nanos() as u64;
        Ok(Self { child, answers, questions, until, reload: None, refusal: None, rehearsal: None })
    }

    /// Its answers so far. A process that is still running is killed, which may take time.
    fn end(&mut self, events: &EventLoop) -> Outside {
        let _ = events.deregister(&self.child);
        if !matches!(self.child.try_wait(), Ok(Some(_)))
            && let Err(error) = self.child.signal(SIGKILL)
        {
            log::warn!("process {}: {error}", self.child.id());
        }
        latest(&memfd::read_all(&self.answers, MAX_ANSWERS).unwrap_or_default())
    }
}

/// The last complete answers: each line contains everything known at that time.
fn latest(bytes: &[u8]) -> Outside {
    let lines = bytes.split_inclusive(|byte| *byte == b'\n');
    let last = lines.rev().find(|line| line.ends_with(b"\n"));
    last.and_then(|line| serde_json::from_slice(line).ok()).unwrap_or_default()
}

/// Runs the query process: questions in, answers out.
pub fn answer() -> u8 {
    match try_to_answer() {
        Ok(()) => super::exit::OK,
        Err(error) => {
            eprintln!("this command is for the supervisor only ({error})");
            super::exit::FATAL
        }
    }
}

fn try_to_answer() -> io::Result<()> {
    let questions = File::from(sys::inherited::take(fd::LAUNCH)?);
    let mut answers = File::from(sys::inherited::take(fd::STORE)?);
    let bytes = memfd::read_all(&questions, MAX_QUESTIONS)?;
    let questions: Queries = serde_json::from_slice(&bytes)?;
    let mut written = Ok(());
    questions.answers(|found| {
        let line = serde_json::to_vec(found).map_err(io::Error::other);
        written = line.and_then(|mut line| {
            line.push(b'\n');
            answers.write_all(&line)
        });
    });
    written
}

/// The checks that cannot be run and the keys that cannot be read now. It may hang.
pub(super) fn unusable(model: &Model) -> Vec<Unusable> {
    let (questions, mut now) = (Queries::of(model), Outside::default());
    questions.answers(|found| now.clone_from(found));
    questions.settle(&now, &Outside::default()).unusable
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
fn replaced_keys(old: &Outside, new: &Outside) -> impl Iterator<Item = ChangedSettings> {
    let files = new.keys.iter().filter(|(_, key)| key.is_ok());
    files.filter(|(file, key)| old.keys.get(*file).is_some_and(|it| it != *key)).map(|(file, _)| {
        ChangedSettings {
            subject: file.display().to_string(),
            what: "the key, token or certificate is replaced".to_owned(),
            interrupts: false,
        }
    })
}

/// What is known of the machine.
#[derive(Default)]
pub(super) struct Known {
    /// The answers that the current configuration uses.
    outside: Outside,
    questions: Queries,
    /// Checks that could not be run and keys that could not be read at the start, which was accepted.
    unusable: Vec<Unusable>,
    /// What repeated queries look for.
    lacks: BTreeSet<String>,
    queries: Option<Query>,
    /// When missing answers are queried again, and the current backoff.
    again: Option<(u64, Duration)>,
    /// Processes that end without being waited for: killed ones, and readers of journals.
    abandoned: Vec<Child>,
}

impl Known {
    /// Queries the machine for the first configuration, while handling signals. A second call keeps what the first
    /// has found and it does not.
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
        let questions = Queries::of(model);
        if questions.is_empty() {
            return Ok(PendingSignal::Nothing);
        }
        let (mut now, mut heard) = (Outside::default(), PendingSignal::Nothing);
        match Query::start(questions.clone(), TIMEOUT, events, self) {
            Ok(queries) => {
                let until = Some(queries.until);
                heard = startup::wait(ANSWERED, until, ignore_interrupt, events, signals)?;
                now = self.end(queries, events);
            }
            Err(error) => log::error!("cannot look up scripts, users and keys: {error}"),
        }
        let settled = questions.settle(&now, &self.outside);
        model.outside = settled.outside.clone();
        self.use_answers(questions, settled, Duration::ZERO, events.now());
        Ok(heard)
    }

    /// Sets the answers for the current configuration. `pause`: the last backoff.
    fn use_answers(
        &mut self,
        questions: Queries,
        settled: QueryResults,
        pause: Duration,
        now: u64,
    ) {
        let is_lacking = settled.is_lacking();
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
        self.lacks = settled.lacks;
        self.questions = questions;
        self.again = is_lacking.then(|| self.next_query(pause, now));
    }

    /// When missing answers are queried again, and the new backoff. `pause`: the last one.
    fn next_query(&self, pause: Duration, now: u64) -> (u64, Duration) {
        let longest = if self.missed().next().is_some() { URGENT_PAUSE } else { LONGEST_PAUSE };
        let pause = (2 * pause).clamp(Duration::from_secs(1), longest);
        (now + pause.as_nanos() as u64, pause)
    }

    /// The checks and keys that the current configuration uses and lacks: only these may be missing in the next one.
    pub(super) fn missed(&self) -> impl Iterator<Item = &String> {
        self.unusable.iter().filter(|it| it.is_used).map(|it| &it.what)
    }

    fn end(&mut self, mut queries: Query, events: &EventLoop) -> Outside {
        let found = queries.end(events);
        self.abandoned.push(queries.child);
        self.reap();
        found
    }

    /// Another process that ends by itself.
    pub(super) fn reap_later(&mut self, child: Child) {
        self.abandoned.push(child);
    }

    /// Those that are yet to be reaped.
    pub(super) fn abandoned(&self) -> &[Child] {
        &self.abandoned
    }

    /// Reaps ended processes.
    pub(super) fn reap(&mut self) {
        self.abandoned.retain_mut(|child| matches!(child.try_wait(), Ok(None)));
    }

    /// Whether the query has ended. [`ANSWERED`] may be left of one that a reload has interrupted in the same turn.
    pub(super) fn has_answers(&self) -> bool {
        self.queries.as_ref().is_some_and(|queries| queries.child.has_ended())
    }

    /// Whether a reload waits for answers.
    pub(super) fn delays_reload(&self) -> bool {
        self.queries.as_ref().is_some_and(|it| it.reload.is_some() || it.refusal.is_some())
    }

    /// When [`Supervisor::handle_query_timeouts`] is due.
    pub(super) fn poll_timeout(&self) -> Option<u64> {
        match &self.queries {
            Some(queries) => Some(queries.until),
            None => self.again.map(|(at, _)| at),
        }
    }
}

impl Supervisor {
    /// Queries the machine for a new configuration, which is applied afterwards. Returns why this
    /// fails.
    pub(super) fn inquire(&mut self, read: Read) -> Option<String> {
        self.interrupt();
        let questions = Queries::of(&read.model);
        if questions.is_empty() {
            let refused = self.accept(&read);
            if refused.is_none() {
                self.known.use_answers(questions, QueryResults::default(), Duration::ZERO, 0);
            }
            return refused;
        }
        match Query::start(questions, TIMEOUT, &self.events, &mut self.known) {
            Ok(queries) => {
                // No role is reloading yet, but another reload must wait.
                self.reloading = Some(u64::MAX);
                let reload = Some(Box::new(read));
                self.known.queries = Some(Query { reload, ..queries });
                None
            }
            Err(error) => Some(format!("cannot look up scripts, users and keys: {error}")),
        }
    }

    /// Refuses a reload. The tokens of the running configuration are read again first, so that a mistake elsewhere does
    /// not keep a revoked token valid.
    pub(super) fn refuse(&mut self, reason: &str) {
        let questions = self.known.questions.for_tokens();
        if questions.is_empty() {
            return self.report_refusal(reason);
        }
        self.interrupt();
        match Query::start(questions, TIMEOUT, &self.events, &mut self.known) {
            Ok(query) => {
                self.reloading = Some(u64::MAX);
                self.known.queries = Some(Query { refusal: Some(reason.to_owned()), ..query });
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
            if !self.orders.warnings.contains(&text) {
                log::warn!("{text}");
                self.orders.warnings.push(text);
            }
        }
        let before = self.known.outside.clone();
        self.known.outside.keys.extend(tokens.outside.keys);
        self.known.outside.revoked = tokens.outside.revoked;
        let Some(console) = Kind::called("console").filter(|_| self.known.outside != before) else {
            return;
        };
        match self.renew_share(console) {
            Ok(()) => self.pass_on(console),
            Err(error) => log::error!("cannot pass the tokens to the API: {error}"),
        }
    }

    /// Stops a query for a more urgent one.
    pub(super) fn interrupt(&mut self) {
        let Some(mut queries) = self.known.queries.take() else { return };
        if let Some((asker, mut verdict)) = queries.rehearsal.take() {
            verdict.refused = Some("another reload has started; try again".to_owned());
            self.answer(asker, &verdict);
        }
        self.known.end(queries, &self.events);
    }

    /// Queries the machine for a configuration that is valid as text, for a dry run, and tells the
    /// result.
    pub(super) fn dry_run_on_machine(
        &mut self,
        model: &Model,
        asker: Requester,
        mut verdict: Verdict,
    ) {
        let questions = Queries::of(model);
        if questions.is_empty() {
            return self.answer(asker, &verdict);
        }
        if self.known.delays_reload() {
            verdict.refused = Some("a reload is in progress; try again".to_owned());
            return self.answer(asker, &verdict);
        }
        self.interrupt();
        match Query::start(questions, TIMEOUT, &self.events, &mut self.known) {
            Ok(queries) => {
                let rehearsal = Some((asker, verdict));
                self.known.queries = Some(Query { rehearsal, ..queries });
            }
            Err(error) => {
                verdict.refused = Some(format!("cannot look up scripts, users and keys: {error}"));
                self.answer(asker, &verdict);
            }
        }
    }

    /// Refuses a configuration that uses a check that cannot be run or a key that cannot be read, unless
    /// one has run with it: a misspelt path must neither disable a check nor cost an address.
    fn refusal_by_machine(&self, next: &Queries, settled: &QueryResults) -> Option<String> {
        let accepted: Vec<_> = self.known.missed().chain(&self.accepted_errors).collect();
        newly_unusable(
            &self.options.config,
            [&self.known.questions, next],
            &settled.unusable,
            &accepted,
        )
    }

    /// The answers have arrived, or the query timed out.
    pub(super) fn answered(&mut self) {
        let Some(mut queries) = self.known.queries.take() else { return };
        let (questions, reload) = (std::mem::take(&mut queries.questions), queries.reload.take());
        let (rehearsal, refusal) = (queries.rehearsal.take(), queries.refusal.take());
        let mut found = self.known.end(queries, &self.events);
        if self.stopping {
            return;
        }
        if let Some(reason) = refusal {
            self.renew_tokens(questions.settle(&found, &self.known.outside));
            return self.report_refusal(&reason);
        }
        if reload.is_none() && rehearsal.is_none() {
            keep_default_user(&mut found, &self.known.outside, &self.known.lacks);
        }
        let settled = questions.settle(&found, &self.known.outside);
        if let Some((asker, mut verdict)) = rehearsal {
            verdict.refused = self.refusal_by_machine(&questions, &settled);
            verdict.settings.extend(replaced_keys(&self.known.outside, &settled.outside));
            verdict.warnings = settled.kept;
            return self.answer(asker, &verdict);
        }
        let now = self.events.now();
        let Some(reload) = reload else {
            let pause = self.known.again.map_or(Duration::ZERO, |(_, pause)| pause);
            let changed = settled.outside != self.known.outside;
            // A new user, owner or key counts from the next reload on, as it does where nothing is missing.
            if changed && self.known.lacks.is_subset(&settled.lacks) {
                log::debug!("changes to scripts, users or keys take effect at the next reload");
                self.known.again = Some(self.known.next_query(pause, now));
                return;
            }
            self.known.use_answers(questions, settled, pause, now);
            if changed {
                self.spread();
            }
            return;
        };
        for text in &settled.kept {
            log::warn!("{text}");
        }
        self.orders.warnings.clone_from(&settled.kept);
        if let Some(reason) = self.refusal_by_machine(&questions, &settled) {
            return self.refuse(&reason);
        }
        let mut read = reload;
        read.model.outside = settled.outside.clone();
        match self.accept(&read) {
            Some(reason) => self.refuse(&reason),
            None => self.known.use_answers(questions, settled, Duration::ZERO, now),
        }
        drop(read);
        sys::memory::give_back();
    }

    /// Handles timeouts, and repeats queries for missing answers.
    pub(super) fn handle_query_timeouts(&mut self, now: u64) {
        if self.known.poll_timeout().is_none_or(|at| at > now) || self.stopping {
            return;
        }
        if self.known.queries.is_some() {
            log::warn!("scripts, users and keys: some lookups timed out");
            self.answered();
            return;
        }
        let Some((_, pause)) = self.known.again else { return };
        self.known.again = Some((now + LONGEST_PAUSE.as_nanos() as u64, pause));
        match Query::start(
            self.known.questions.clone(),
            BACKGROUND_TIMEOUT,
            &self.events,
            &mut self.known,
        ) {
            Ok(queries) => self.known.queries = Some(queries),
            Err(error) => log::warn!("cannot look up scripts, users and keys: {error}"),
        }
    }

    /// Sends the roles their current configuration with the new answers.
    fn spread(&mut self) {
        log::info!("missing scripts, users or keys have been found; updating the roles");
        self.settings.renew(&self.known.outside);
        match Kind::all().into_iter().try_for_each(|kind| self.renew_share(kind)) {
            Ok(()) => self.pass_on_to_all(),
            Err(error) => log::error!("{error}"),
        }
    }

    /// Puts the current answers into a role's part of the configuration.
    fn renew_share(&mut self, kind: Kind) -> io::Result<()> {
        let bytes = Mapped::of(&self.role(kind).configuration)?;
        let renewed = memfd::sealed_by("standfast-config", |to| {
            (kind.renew_share)(&bytes, &self.known.outside, to)
        })?;
        self.role_mut(kind).configuration = renewed;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_that_are_cut_short_leave_those_before() {
        let line = |user: &str| {
            let mut known = Outside::default();
            known.users.insert(user.to_owned(), None);
            (serde_json::to_string(&known).unwrap() + "\n", known)
        };
        let ((first, known), (second, more)) = (line("a"), line("b"));
        let both = first.clone() + &second;
        assert_eq!(latest(both.as_bytes()), more);
        for cut in 0..second.len() {
            assert_eq!(latest(&both.as_bytes()[..first.len() + cut]), known);
        }
        assert_eq!(latest(b""), Outside::default());
    }
}
