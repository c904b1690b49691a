//! Notification scripts that have not started yet. They are kept in the state store so that the next process, which
//! resumes without repeating notifications, can run them.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::path::PathBuf;

use notify::event::{Notification, Subject};
use notify::settings::{Credentials, ScriptCommand};
use serde::{Deserialize, Serialize};

use crate::store::{Earlier, Section, Store};

/// Its section in the store of every role.
const SECTION: Section = Section::MAX;

/// The scripts that the worker has in its queues.
#[derive(Debug, Default)]
pub struct Backlog {
    /// Their places in the store, in the order in which they are run.
    waiting: BTreeMap<Subject, VecDeque<u32>>,
    /// The next place; 0 again whenever nothing waits.
    next: u32,
    /// What has changed since the last save; `None`: the script does not wait any more.
    unsaved: BTreeMap<u32, Option<Script>>,
    /// The places in the store are not valid any more.
    is_outdated: bool,
    /// What an earlier process has left, until the worker runs.
    left: Vec<Script>,
}

/// A script as the store has it.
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
    /// Reads what an earlier process has left.
    pub fn of(earlier: &Earlier) -> Self {
        let left = earlier.section(SECTION).filter_map(|it| serde_json::from_slice(it).ok());
        Self { left: left.collect(), ..Self::default() }
    }

    /// Writes what has changed into the store.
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
        for (place, script) in std::mem::take(&mut self.unsaved) {
            let bytes = script.map(|it| serde_json::to_vec(&it)).transpose()?;
            store.put(SECTION, place, &bytes.unwrap_or_default())?;
        }
        store.commit()
    }

    /// What an earlier process has left, as notifications for scripts alone; only once.
    pub(crate) fn take_left(&mut self) -> Vec<Notification> {
        self.is_outdated = true;
        std::mem::take(&mut self.left).into_iter().map(Script::notification).collect()
    }

    /// The worker gets this notification.
    pub(crate) fn push(&mut self, notification: &Notification) {
        for command in notification.commands() {
            let subject = notification.subject.clone();
            self.waiting.entry(subject.clone()).or_default().push_back(self.next);
            self.unsaved.insert(self.next, Some(Script::new(subject, command)));
            self.next = self.next.wrapping_add(1);
        }
    }

    /// The oldest script of this subject does not wait any more.
    pub(crate) fn pop(&mut self, subject: &Subject) {
        let Some(places) = self.waiting.get_mut(subject) else { return };
        self.unsaved.extend(places.pop_front().map(|place| (place, None)));
        if places.is_empty() {
            self.waiting.remove(subject);
        }
        if self.waiting.is_empty() {
            self.clear();
        }
    }

    /// Nothing waits any more.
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
        // The command has its arguments already, so it does not matter what has happened.
        Notification::of_server(subject, true, [command], false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_process_gets_what_waited_in_its_order() {
        let file = tempfile::tempfile().unwrap();
        let left = || Backlog::of(&Store::open(file.try_clone().unwrap()).unwrap().1).take_left();
        let (mut store, _) = Store::open(file.try_clone().unwrap()).unwrap();
        let told = |subject: &str, program: &str| {
            let subject = Subject::Instance(subject.to_owned());
            Notification::of_server(subject, true, [ScriptCommand::new(program)], false)
        };
        let all = [told("A", "/1"), told("B", "/2"), told("A", "/3"), told("A", "/4")];
        let mut backlog = Backlog::default();
        all.iter().for_each(|it| backlog.push(it));
        for (started, notification) in all.iter().enumerate() {
            backlog.save(&mut store).unwrap();
            assert_eq!(left(), all[started..]);
            backlog.pop(&notification.subject);
        }
        backlog.push(&all[1]);
        backlog.save(&mut store).unwrap();
        assert_eq!(left(), all[1..2]);
    }
}
