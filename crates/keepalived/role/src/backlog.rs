//! Notification scripts that have not started yet. They are kept in the state store so that the next process, which
//! resumes without repeating notifications, can run them.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::path::PathBuf;

use notify::event::{Notification, Subject};
use notify::settings::{Credentials, ScriptCommand};
use serde::{Deserialize, Serialize};

use crate::store::{PreviousEntries, Section, Store};

/// Its section in the store of every role.
const SECTION: Section = Section::MAX;

/// The scripts that the worker has in its queues.
#[derive(Debug, Default)]
pub struct Backlog {
    /// The store indices of each subject's scripts, in the order in which they run.
    waiting: BTreeMap<Subject, VecDeque<u32>>,
    /// The next index; reset to 0 whenever the backlog is empty.
    next: u32,
    /// The changes since the last save; `None`: the script was dequeued.
    unsaved: BTreeMap<u32, Option<Script>>,
    /// The stored entries are obsolete.
    is_outdated: bool,
    /// The scripts of an earlier process, until the worker is started.
    inherited: Vec<Script>,
}

/// The stored form of a script.
#[derive(Debug, Serialize, Deserialize)]
struct Script {
    subject: Subject,
    program: PathBuf,
    link: Option<PathBuf>,
    is_guarded: bool,
    name: Option<String>,
    args: Vec<String>,
    /// User, group, supplementary groups.
    run_as: Option<(u32, u32, Vec<u32>)>,
    variables: Option<Vec<String>>,
}

impl Backlog {
    /// Reads the backlog of an earlier process.
    pub fn of(earlier: &PreviousEntries) -> Self {
        let inherited = earlier.section(SECTION).filter_map(|it| serde_json::from_slice(it).ok());
        Self { inherited: inherited.collect(), ..Self::default() }
    }

    /// Writes the changes to the store.
    ///
    /// # Errors
    /// Writing failed: out of memory.
    pub fn save(&mut self, store: &mut Store) -> io::Result<()> {
        if !self.is_outdated && self.unsaved.is_empty() {
            return Ok(());
        }
        if std::mem::take(&mut self.is_outdated) {
            store.truncate(SECTION, 0);
        }
        for (index, script) in std::mem::take(&mut self.unsaved) {
            let bytes = script.map(|it| serde_json::to_vec(&it)).transpose()?;
            store.put(SECTION, index, &bytes.unwrap_or_default())?;
        }
        store.commit()
    }

    /// Takes the scripts of an earlier process, as notifications without FIFO lines.
    pub(crate) fn take_inherited(&mut self) -> Vec<Notification> {
        self.is_outdated = true;
        std::mem::take(&mut self.inherited).into_iter().map(Script::notification).collect()
    }

    /// Adds the scripts of a notification that is passed to the worker.
    pub(crate) fn push(&mut self, notification: &Notification) {
        for command in notification.commands() {
            let subject = notification.subject.clone();
            self.waiting.entry(subject.clone()).or_default().push_back(self.next);
            self.unsaved.insert(self.next, Some(Script::new(subject, command)));
            self.next = self.next.wrapping_add(1);
        }
    }

    /// Removes the oldest script of a subject.
    pub(crate) fn pop(&mut self, subject: &Subject) {
        let Some(indices) = self.waiting.get_mut(subject) else { return };
        self.unsaved.extend(indices.pop_front().map(|index| (index, None)));
        if indices.is_empty() {
            self.waiting.remove(subject);
        }
        if self.waiting.is_empty() {
            self.clear();
        }
    }

    pub(crate) fn clear(&mut self) {
        *self = Self { is_outdated: true, ..Self::default() };
    }
}

impl Script {
    fn new(subject: Subject, command: ScriptCommand) -> Self {
        let ScriptCommand { program, link, is_guarded, name, args, run_as, variables } = command;
        let run_as = run_as.map(|Credentials { uid, gid, groups }| (uid, gid, groups));
        Self { subject, program, link, is_guarded, name, args, run_as, variables }
    }

    fn notification(self) -> Notification {
        let Self { subject, program, link, is_guarded, name, args, run_as, variables } = self;
        let run_as = run_as.map(|(uid, gid, groups)| Credentials { uid, gid, groups });
        let command = ScriptCommand { program, link, is_guarded, name, args, run_as, variables };
        // The command already has its arguments, so the state is irrelevant.
        Notification::of_server(subject, true, [command], false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn next_process_gets_queued_scripts_in_order() {
        let file = tempfile::tempfile().unwrap();
        let inherited =
            || Backlog::of(&Store::open(file.try_clone().unwrap()).unwrap().1).take_inherited();
        let (mut store, _) = Store::open(file.try_clone().unwrap()).unwrap();
        let queued = |subject: &str, program: &str| {
            let subject = Subject::Instance(subject.to_owned());
            Notification::of_server(subject, true, [ScriptCommand::new(program)], false)
        };
        let all = [queued("A", "/1"), queued("B", "/2"), queued("A", "/3"), queued("A", "/4")];
        let mut backlog = Backlog::default();
        all.iter().for_each(|it| backlog.push(it));
        for (started, notification) in all.iter().enumerate() {
            backlog.save(&mut store).unwrap();
            assert_eq!(inherited(), all[started..]);
            backlog.pop(&notification.subject);
        }
        backlog.push(&all[1]);
        backlog.save(&mut store).unwrap();
        assert_eq!(inherited(), all[1..2]);
    }
}
