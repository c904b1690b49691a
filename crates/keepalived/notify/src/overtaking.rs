//! Decides which scripts run again because the script of an earlier state has ended after them, and may have undone
//! their work.
//!
//! Only the end of a script for another state causes a repeat, and a repeat belongs to the current state. So repeats
//! cannot cause each other, and no script ever waits for one that hangs.

use std::collections::{BTreeMap, HashMap};

use crate::event::{Notification, Subject};
use crate::settings::ScriptCommand;

/// Identifies one run of a script.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct RunId(u64);

/// A script that is to be queued.
#[derive(Clone, Debug)]
pub(crate) struct ScriptRun {
    pub(crate) id: RunId,
    pub(crate) command: ScriptCommand,
    /// It has run for this state before.
    pub(crate) is_repeat: bool,
}

/// The subjects that have scripts of states queued or running.
#[derive(Debug, Default)]
pub(crate) struct Overtaking {
    subjects: HashMap<Subject, Progress>,
    owners: HashMap<RunId, Subject>,
    next: u64,
}

#[derive(Debug, Default)]
struct Progress {
    /// The current state, as scripts get it.
    state: &'static str,
    /// The scripts of that state, each with its latest run.
    scripts: Vec<(ScriptCommand, Option<RunId>)>,
    /// The runs that are queued or running, each with its state.
    active: BTreeMap<RunId, &'static str>,
}

impl Overtaking {
    /// Returns the runs of a notification. Each must be reported to [`Self::ended`] or [`Self::cancelled`].
    pub(crate) fn notified(&mut self, notification: &Notification) -> Vec<ScriptRun> {
        let run =
            |command| ScriptRun { id: RunId::take(&mut self.next), command, is_repeat: false };
        let runs: Vec<_> = notification.commands().map(run).collect();
        let (subject, state) = (&notification.subject, notification.state_word());
        // Without scripts, the same state is only being repeated for the FIFOs.
        let is_idle =
            runs.is_empty() && self.subjects.get(subject).is_none_or(|it| it.state == state);
        if is_idle || !notification.change.is_state() {
            return runs;
        }
        let progress = self.subjects.entry(subject.clone()).or_default();
        progress.state = state;
        progress.scripts = runs.iter().map(|run| (run.command.clone(), Some(run.id))).collect();
        progress.active.extend(runs.iter().map(|run| (run.id, state)));
        self.owners.extend(runs.iter().map(|run| (run.id, subject.clone())));
        runs
    }

    /// Applies a reload. Each pair has a subject's previous name, and the notification that its state would get now.
    pub(crate) fn redefine(&mut self, subjects: Vec<(Subject, Notification)>) {
        // Remove all first, because names may be swapped.
        let known = |(before, now)| Some((self.subjects.remove(&before)?, now));
        let known: Vec<(Progress, Notification)> = subjects.into_iter().filter_map(known).collect();
        for (mut progress, now) in known {
            let before = std::mem::take(&mut progress.scripts);
            // Otherwise the notification of that state is still to come.
            if std::mem::replace(&mut progress.state, now.state_word()) == now.state_word() {
                let latest = |command: &_| before.iter().find(|(it, _)| it == command)?.1;
                progress.scripts = now.commands().map(|it| (it.clone(), latest(&it))).collect();
            }
            self.owners.extend(progress.active.keys().map(|id| (*id, now.subject.clone())));
            self.subjects.insert(now.subject, progress);
        }
    }

    /// A script has ended. Returns the scripts that it has outlasted and that must run again, with their subject.
    pub(crate) fn ended(&mut self, id: RunId) -> Vec<(Subject, ScriptRun)> {
        let mut repeats = Vec::new();
        if let Some(subject) = self.owners.get(&id)
            && let Some(Progress { state, scripts, active }) = self.subjects.get_mut(subject)
            && active.get(&id).is_some_and(|earlier| earlier != state)
        {
            for (command, latest) in scripts {
                if latest.is_none_or(|it| !active.contains_key(&it)) {
                    let id = *latest.insert(RunId::take(&mut self.next));
                    active.insert(id, state);
                    let run = ScriptRun { id, command: command.clone(), is_repeat: true };
                    repeats.push((subject.clone(), run));
                }
            }
        }
        self.owners.extend(repeats.iter().map(|(subject, run)| (run.id, subject.clone())));
        self.cancelled(id);
        repeats
    }

    /// A script was dropped or could not be started, so it has undone nothing.
    pub(crate) fn cancelled(&mut self, id: RunId) {
        let Some(subject) = self.owners.remove(&id) else { return };
        let Some(progress) = self.subjects.get_mut(&subject) else { return };
        progress.active.remove(&id);
        if progress.active.is_empty() {
            self.subjects.remove(&subject);
        }
    }
}

impl RunId {
    fn take(next: &mut u64) -> Self {
        *next += 1;
        Self(*next)
    }
}

#[cfg(test)]
mod tests;
