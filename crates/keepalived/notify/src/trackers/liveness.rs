//! Evaluates scripts that only test whether a process is running, from the process table and without running them.

use std::collections::BTreeSet;

use keepalived_conf::model::liveness::{LivenessCheck, Program};

use super::process::ProcessNames;
use crate::event::{Outcome, Run};
use crate::settings::ScriptTrackerConfig;

/// A script of this kind, and the processes that it asks for.
#[derive(Debug)]
pub(crate) struct Answers {
    script: String,
    check: LivenessCheck,
    /// The user that would run it; `None`: ours.
    user: Option<u32>,
    matching: BTreeSet<u32>,
    /// One has ended since the last look.
    lost: bool,
}

impl Answers {
    /// `None` for a script that has to be run.
    pub(crate) fn of(script: &ScriptTrackerConfig) -> Option<Self> {
        Some(Self {
            script: script.name.clone(),
            check: script.liveness.clone()?,
            user: script.command.run_as.as_ref().map(|it| it.uid),
            matching: BTreeSet::new(),
            lost: false,
        })
    }

    /// Whether the other one asks the same.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        (&self.script, &self.check, self.user) == (&other.script, &other.check, other.user)
    }

    /// The script's name.
    pub(crate) fn script(&self) -> &str {
        &self.script
    }

    /// Replaces the processes after a complete scan.
    pub(crate) fn replace<'a>(&mut self, all: impl Iterator<Item = (u32, &'a ProcessNames)>) {
        let found = all.filter(|(pid, seen)| self.asks_for(*pid, seen)).map(|(pid, _)| pid);
        let found = found.collect();
        self.lost |= !self.matching.is_subset(&found);
        self.matching = found;
    }

    /// A process changed; `None`: it has ended.
    pub(crate) fn update(&mut self, pid: u32, seen: Option<&ProcessNames>) {
        if seen.is_some_and(|seen| self.asks_for(pid, seen)) {
            self.matching.insert(pid);
        } else {
            self.lost |= self.matching.remove(&pid);
        }
    }

    fn asks_for(&self, pid: u32, seen: &ProcessNames) -> bool {
        let is_unknown = seen.unread && self.check.program == Program::Pidof;
        matches(&self.check, seen) || is_unknown && self.counts(pid)
    }

    /// Whether a process is one of those that it asks for.
    fn counts(&self, pid: u32) -> bool {
        self.matching.contains(&pid)
    }

    /// The processes that it asks for.
    pub(crate) fn pids(&self) -> impl Iterator<Item = u32> {
        self.matching.iter().copied()
    }

    /// Whether a process has ended since the last call.
    pub(crate) fn take_lost(&mut self) -> bool {
        std::mem::take(&mut self.lost)
    }

    /// Whether the command is sure to succeed. `may_signal`: whether a user (`None`: ours) may signal a process.
    pub(crate) fn succeeds(&self, may_signal: impl Fn(Option<u32>, u32) -> bool) -> bool {
        self.pids().any(|pid| !self.check.program.signals() || may_signal(self.user, pid))
    }

    /// Why a run has failed although the process is there. The last words of `killall` are "no process found" then.
    pub(crate) fn refusal(&self, may_signal: impl Fn(Option<u32>, u32) -> bool) -> Option<String> {
        let process = &self.check.process;
        (!self.matching.is_empty() && !self.succeeds(may_signal)).then(|| {
            format!("{process} runs as another user, so the script's user may not signal it")
        })
    }

    /// What the command would answer; `None`: only a run can tell.
    ///
    /// Each make of `pidof` finds more than we do: threads of the kernel such as `nfsd`, or processes by the file that
    /// they run. And a command may signal more than its user: by our ambient `CAP_KILL`, or by the rights of its file.
    pub(crate) fn run(&self, may_signal: impl Fn(Option<u32>, u32) -> bool) -> Option<Run> {
        let process = &self.check.process;
        let (status, reason) = if self.succeeds(may_signal) {
            (0, format!("{process} is running"))
        } else if self.matching.is_empty() && self.check.program != Program::Pidof {
            (1, format!("no process {process} is running"))
        } else {
            return None;
        };
        Some(Run { outcome: Outcome::Exited(status), took: None, reason })
    }
}

/// Whether the program would find this process. Unlike `killall` and `pgrep`, a zombie never counts:
/// it serves nobody.
fn matches(check: &LivenessCheck, seen: &ProcessNames) -> bool {
    let process = &check.process;
    match check.program {
        Program::Killall | Program::Pgrep { exact: true } | Program::Pkill { exact: true } => {
            seen.comm == *process
        }
        Program::Pgrep { exact: false } | Program::Pkill { exact: false } => {
            seen.comm.contains(process)
        }
        Program::Pidof => {
            let command = seen.argv.first().map(String::as_str).unwrap_or_default();
            let basename = command.rsplit('/').next().unwrap_or_default();
            // A command with spaces is a title that the process has given itself: `nginx: master`.
            basename == process || (command.contains(' ') && seen.comm == *process)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_run_tells_whether_the_process_of_another_user_may_be_signalled() {
        let check = LivenessCheck { process: "worker".to_owned(), program: Program::Killall };
        let (script, matching) = ("s".to_owned(), BTreeSet::from([7]));
        let mut answers = Answers { script, check, user: Some(1000), matching, lost: false };
        assert_eq!(answers.run(|_, _| true).unwrap().outcome, Outcome::Exited(0));
        assert!(answers.run(|_, _| false).is_none());
        assert!(answers.refusal(|_, _| false).unwrap().starts_with("worker runs as another user"));
        assert_eq!(answers.refusal(|_, _| true), None);
        answers.update(7, None);
        assert_eq!(answers.refusal(|_, _| false), None);
        assert_eq!(answers.run(|_, _| false).unwrap().outcome, Outcome::Exited(1));
    }

    #[test]
    fn pidof_finds_a_process_again_whose_command_cannot_be_read() {
        let check = LivenessCheck { process: "worker".to_owned(), program: Program::Pidof };
        let (script, matching) = ("s".to_owned(), BTreeSet::new());
        let mut answers = Answers { script, check, user: None, matching, lost: false };
        let argv = vec!["/opt/worker".to_owned()];
        let read = ProcessNames { comm: "sh".to_owned(), argv, unread: false };
        let unread = ProcessNames { argv: Vec::new(), unread: true, ..read.clone() };
        answers.replace([(7, &read), (8, &unread)].into_iter());
        answers.replace([(7, &unread), (8, &unread)].into_iter());
        answers.update(7, Some(&unread));
        assert!(answers.pids().eq([7]) && !answers.take_lost());
        answers.update(7, None);
        assert!(answers.take_lost());
    }
}
