//! Evaluates scripts that only test whether a process is running, from the process table and without running them.

use std::collections::BTreeSet;

use keepalived_conf::model::liveness::{LivenessCheck, Program};

use super::process::ProcessNames;
use crate::event::{Outcome, Run};
use crate::settings::ScriptTrackerConfig;

/// A liveness check, and the processes that match it.
#[derive(Debug)]
pub(crate) struct Liveness {
    script: String,
    check: LivenessCheck,
    /// The user that would run it; `None`: ours.
    user: Option<u32>,
    matching: BTreeSet<u32>,
    /// A matching process has exited since the last call of [`Self::take_lost`].
    lost: bool,
}

impl Liveness {
    /// `None` for a script that must be run.
    pub(crate) fn of(script: &ScriptTrackerConfig) -> Option<Self> {
        Some(Self {
            script: script.name.clone(),
            check: script.liveness.clone()?,
            user: script.command.run_as.as_ref().map(|it| it.uid),
            matching: BTreeSet::new(),
            lost: false,
        })
    }

    /// Whether both are the same check.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        (&self.script, &self.check, self.user) == (&other.script, &other.check, other.user)
    }

    /// The script's name.
    pub(crate) fn script(&self) -> &str {
        &self.script
    }

    /// Replaces the processes after a complete scan.
    pub(crate) fn replace<'a>(&mut self, all: impl Iterator<Item = (u32, &'a ProcessNames)>) {
        let found = all.filter(|(pid, seen)| self.is_match(*pid, seen)).map(|(pid, _)| pid);
        let found = found.collect();
        self.lost |= !self.matching.is_subset(&found);
        self.matching = found;
    }

    /// A process changed; `None`: it has ended.
    pub(crate) fn update(&mut self, pid: u32, seen: Option<&ProcessNames>) {
        if seen.is_some_and(|seen| self.is_match(pid, seen)) {
            self.matching.insert(pid);
        } else {
            self.lost |= self.matching.remove(&pid);
        }
    }

    fn is_match(&self, pid: u32, seen: &ProcessNames) -> bool {
        let is_unknown = seen.unread && self.check.program == Program::Pidof;
        matches(&self.check, seen) || is_unknown && self.counts(pid)
    }

    fn counts(&self, pid: u32) -> bool {
        self.matching.contains(&pid)
    }

    /// The matching processes.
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

    /// Why a run failed although the process exists. `killall` misleadingly prints "no process found" in this case.
    pub(crate) fn refusal(&self, may_signal: impl Fn(Option<u32>, u32) -> bool) -> Option<String> {
        let process = &self.check.process;
        (!self.matching.is_empty() && !self.succeeds(may_signal)).then(|| {
            format!("{process} runs as another user, so the script's user may not signal it")
        })
    }

    /// The result that the command would give; `None` if it must be run.
    ///
    /// Every implementation of `pidof` finds more than we do: kernel threads such as `nfsd`, or processes by their
    /// executable. And a command may have more rights to signal than its user: our ambient `CAP_KILL`, or those of its
    /// file.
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

/// Whether the program would find this process. Unlike in `killall` and `pgrep`, a zombie never counts.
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
    fn check_must_run_if_its_user_may_not_signal_the_process() {
        let check = LivenessCheck { process: "worker".to_owned(), program: Program::Killall };
        let (script, matching) = ("s".to_owned(), BTreeSet::from([7]));
        let mut liveness = Liveness { script, check, user: Some(1000), matching, lost: false };
        assert_eq!(liveness.run(|_, _| true).unwrap().outcome, Outcome::Exited(0));
        assert!(liveness.run(|_, _| false).is_none());
        assert!(liveness.refusal(|_, _| false).unwrap().starts_with("worker runs as another user"));
        assert_eq!(liveness.refusal(|_, _| true), None);
        liveness.update(7, None);
        assert_eq!(liveness.refusal(|_, _| false), None);
        assert_eq!(liveness.run(|_, _| false).unwrap().outcome, Outcome::Exited(1));
    }

    #[test]
    fn pidof_keeps_a_process_whose_command_line_is_unreadable() {
        let check = LivenessCheck { process: "worker".to_owned(), program: Program::Pidof };
        let (script, matching) = ("s".to_owned(), BTreeSet::new());
        let mut liveness = Liveness { script, check, user: None, matching, lost: false };
        let argv = vec!["/opt/worker".to_owned()];
        let read = ProcessNames { comm: "sh".to_owned(), argv, unread: false };
        let unread = ProcessNames { argv: Vec::new(), unread: true, ..read.clone() };
        liveness.replace([(7, &read), (8, &unread)].into_iter());
        liveness.replace([(7, &unread), (8, &unread)].into_iter());
        liveness.update(7, Some(&unread));
        assert!(liveness.pids().eq([7]) && !liveness.take_lost());
        liveness.update(7, None);
        assert!(liveness.take_lost());
    }
}
