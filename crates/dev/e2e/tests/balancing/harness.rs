//! Runs one program on one farm, and provides the steps and assertions that scenarios use.

use std::thread;
use std::time::{Duration, Instant};

use e2e::fifo::Fifo;
use lab::farm::Farm;
use lab::journal::{eventually, wait_for};
use lab::subject::Subject;
use nix::sys::signal::Signal;

/// The timeout of every wait. It is long because the machine is emulated and shared with other scenarios.
pub(crate) const LIMIT: Duration = Duration::from_secs(90);

/// The polling interval.
const PAUSE: Duration = Duration::from_millis(100);

/// A value that has not changed for this long is considered stable.
pub(crate) const STABLE_PERIOD: Duration = Duration::from_millis(600);

/// How long to wait for an event that must not happen: two rounds of checks at one per second.
pub(crate) const QUIET: Duration = Duration::from_millis(2500);

/// The `global_defs` of all scenarios. `script_user` avoids a warning from both programs.
pub(crate) const GLOBAL: &str =
    "global_defs {\n  script_user root\n  lvs_notify_fifo /run/fifo\n}\n";

/// The program under test, its farm, and the notes of the scenario.
pub(crate) struct Harness {
    subject: Subject,
    fifo: Option<Fifo>,
    farm: Option<Farm>,
    /// Single lines, without trailing blanks.
    notes: Vec<String>,
    /// The expected notes. `None` if this run is the reference.
    expected: Option<Vec<String>>,
}

impl Harness {
    pub(crate) fn new(subject: &Subject, expected: Option<&str>) -> Self {
        let expected = expected.map(|text| text.lines().map(str::to_owned).collect());
        Self { subject: subject.clone(), fifo: None, farm: None, notes: Vec::new(), expected }
    }

    /// Whether the program under test is Standfast.
    pub(crate) fn is_standfast(&self) -> bool {
        self.subject.is_standfast()
    }

    /// Builds a director without other machines.
    pub(crate) fn director_only(&mut self) {
        self.set_farm(Farm::director_only().expect("a director"));
    }

    /// Builds a farm with `reals` real servers.
    pub(crate) fn build(&mut self, reals: usize) {
        self.set_farm(Farm::build(reals).expect("a farm"));
    }

    fn set_farm(&mut self, farm: Farm) {
        self.fifo = Some(Fifo::make(farm.director(), "/run/fifo"));
        farm.director()
            .write("/run/notify.sh", "#!/bin/sh\necho \"$*\" >> /run/notified\n")
            .expect("a script");
        self.farm = Some(farm);
    }

    pub(crate) fn farm(&self) -> &Farm {
        self.farm.as_ref().expect("built")
    }

    /// Starts the program without its VRRP half.
    #[track_caller]
    pub(crate) fn start(&mut self, config: &str) {
        self.start_with(config, &["-D", "-C"]);
    }

    #[track_caller]
    pub(crate) fn start_with(&mut self, config: &str, arguments: &[&str]) {
        let farm = self.farm.as_mut().expect("built");
        farm.start(&self.subject, config, arguments).expect("the daemon");
    }

    #[track_caller]
    pub(crate) fn reload(&self, config: &str) {
        self.farm().reload(config).expect("write the configuration");
    }

    /// Stops the program with SIGTERM and asserts that it exits successfully.
    #[track_caller]
    pub(crate) fn stop(&self) {
        let (status, _) = self.farm().daemon().stop(LIMIT).expect("ends after SIGTERM");
        assert!(status.success(), "ended with {status}");
    }

    /// The pid of the balancer process.
    #[track_caller]
    pub(crate) fn balancer(&self) -> i32 {
        // Started with -C there is one child.
        let roles = self.farm().daemon().roles();
        assert_eq!(roles.len(), 1, "one child");
        roles[0]
    }

    /// Kills the balancer process and waits for its replacement.
    #[track_caller]
    pub(crate) fn kill_balancer(&self) -> i32 {
        let victim = self.balancer();
        nix::sys::signal::kill(nix::unistd::Pid::from_raw(victim), Signal::SIGKILL).expect("kill");
        self.until("a new balancer process", || {
            let roles = self.farm().daemon().roles();
            roles.into_iter().find(|pid| *pid != victim)
        })
    }

    /// The kernel's table now.
    #[track_caller]
    pub(crate) fn table(&self) -> Vec<String> {
        self.farm().table().expect("ipvsadm")
    }

    /// Waits until `wanted` accepts the table.
    #[track_caller]
    pub(crate) fn table_until(
        &self,
        what: &str,
        wanted: impl Fn(&[String]) -> bool,
    ) -> Vec<String> {
        let (mut seen, mut last) = (None, Vec::new());
        eventually(&format!("the table has {what}"), LIMIT, || {
            // Running ipvsadm is slow here, so do it only when `/proc` shows a change.
            let snapshot = self.farm().table_snapshot();
            if seen.as_ref() != Some(&snapshot) {
                last = self.table();
                seen = Some(snapshot);
                if wanted(&last) {
                    return Ok(last.clone());
                }
            }
            Err(last.join("\n"))
        })
    }

    /// Waits until the table has a line with `text`.
    #[track_caller]
    pub(crate) fn wait_for_entry(&self, text: &str) {
        self.table_until(text, |lines| lines.iter().any(|line| line.contains(text)));
    }

    /// Waits until the table has no line with `text`.
    #[track_caller]
    pub(crate) fn wait_for_no_entry(&self, text: &str) {
        let none = |lines: &[String]| !lines.iter().any(|line| line.contains(text));
        self.table_until(&format!("no {text}"), none);
    }

    /// Waits until `probe` returns a value.
    #[track_caller]
    pub(crate) fn until<R>(&self, what: &str, probe: impl FnMut() -> Option<R>) -> R {
        eventually(what, LIMIT, probe)
    }

    /// Waits until the FIFO has received `count` lines that contain `text` since the start.
    #[track_caller]
    pub(crate) fn wait_for_fifo(&self, text: &str, count: usize) {
        let lines = &self.fifo.as_ref().expect("built").lines;
        let found = lines.wait(LIMIT, |all| {
            (all.iter().filter(|line| line.contains(text)).count() >= count).then_some(())
        });
        assert!(found.is_some(), "the FIFO received {:?}, not {count} x {text}", lines.entries());
    }

    /// All lines of the FIFO so far.
    pub(crate) fn fifo(&self) -> Vec<String> {
        self.fifo.as_ref().expect("built").lines.entries()
    }

    /// The arguments of all notify script calls so far.
    pub(crate) fn scripts(&self) -> Vec<String> {
        self.farm().director().read("/run/notified").lines().map(str::to_owned).collect()
    }

    /// The calls after the first `skip`, sorted because scripts run concurrently.
    pub(crate) fn sorted_scripts(&self, skip: usize) -> Vec<String> {
        let mut calls: Vec<String> = self.scripts().into_iter().skip(skip).collect();
        calls.sort();
        calls
    }

    /// The calls of notify scripts once there are `count` of them, or after a timeout.
    pub(crate) fn wait_for_scripts(&self, count: usize) -> Vec<String> {
        let _ = wait_for("the scripts are called", LIMIT / 10, || self.scripts().len() >= count);
        self.scripts()
    }

    /// The result of `probe` once it has not changed for a while.
    pub(crate) fn wait_stable<R: PartialEq>(&self, probe: impl Fn(&Self) -> R) -> R {
        self.wait_stable_for(STABLE_PERIOD, probe)
    }

    fn wait_stable_for<R: PartialEq>(&self, period: Duration, probe: impl Fn(&Self) -> R) -> R {
        let (mut last, mut since) = (probe(self), Instant::now());
        let deadline = Instant::now() + LIMIT;
        while since.elapsed() < period && Instant::now() < deadline {
            thread::sleep(PAUSE);
            let now = probe(self);
            if now != last {
                (last, since) = (now, Instant::now());
            }
        }
        last
    }

    /// Waits for a line of the log that contains `text`.
    #[track_caller]
    pub(crate) fn wait_for_log(&self, text: &str) {
        let found = self.farm().daemon().wait_line(text, Duration::ZERO, LIMIT);
        assert!(found.is_some(), "never logged {text:?}");
    }

    /// The log lines that contain one of `words`, each starting at that word.
    pub(crate) fn log_lines(&self, words: &[&str]) -> Vec<String> {
        let log = self.farm().daemon().log();
        let cut = |line: &str| {
            words.iter().filter_map(|word| line.find(word)).min().map(|at| line[at..].to_owned())
        };
        log.iter().filter_map(|line| cut(&line.text)).collect()
    }

    /// Runs a command line on the director.
    #[track_caller]
    pub(crate) fn run(&self, line: &str) -> String {
        self.farm().director().command(line).expect("the command")
    }

    /// Runs a `standfast` command such as `server list` on the director.
    #[track_caller]
    pub(crate) fn command(&self, words: &str) -> String {
        self.run(&format!("/run/lab/standfast {words}"))
    }

    /// As [`Harness::command`], for a command that may fail.
    pub(crate) fn try_command(&self, words: &str) -> Option<String> {
        self.farm().director().command(&format!("/run/lab/standfast {words}")).ok()
    }

    /// Waits long enough for an unwanted event to show.
    pub(crate) fn wait_quiet_period(&self) {
        thread::sleep(QUIET);
    }

    /// Notes a line of text on which both programs must agree.
    pub(crate) fn note(&mut self, text: impl Into<String>) {
        self.notes.extend(text.into().lines().map(|line| line.trim_end().to_owned()));
    }

    /// Notes several lines under a title.
    pub(crate) fn note_all(&mut self, title: &str, lines: impl IntoIterator<Item = String>) {
        self.note(format!("{title}:"));
        for text in lines {
            self.note(format!("  {text}"));
        }
    }

    /// Notes the result of `probe` once it is as expected, because a stalled daemon can look stable in the middle of a
    /// change. The reference run has no expectation, and waits until the result has long been stable. Returns the
    /// number of lines.
    pub(crate) fn note_settled(
        &mut self,
        title: &str,
        probe: impl Fn(&Self) -> Vec<String>,
    ) -> usize {
        let lines = match &self.expected {
            None => self.wait_stable_for(QUIET, &probe),
            // After the first difference the scenario has failed, so do not wait.
            Some(expected) if !expected.starts_with(&self.notes) => probe(self),
            Some(expected) => {
                let below_title = expected.iter().skip(self.notes.len() + 1);
                let wanted = below_title.map_while(|line| line.strip_prefix("  "));
                let is_wanted =
                    |lines: &Vec<String>| lines.iter().map(|it| it.trim_end()).eq(wanted.clone());
                wait_for("the expected result", LIMIT / 3, || Some(probe(self)).filter(is_wanted))
                    .unwrap_or_else(|_| probe(self))
            }
        };
        let count = lines.len();
        self.note_all(title, lines);
        count
    }

    pub(crate) fn into_notes(self) -> String {
        self.notes.iter().flat_map(|line| [line, "\n"]).collect()
    }

    /// The notes, notifications, table and log, for a failure report.
    pub(crate) fn diagnostics(&self) -> String {
        let Some(farm) = &self.farm else { return String::new() };
        let table = farm.table().unwrap_or_else(|error| vec![error.to_string()]);
        let log = farm.diagnostics();
        format!(
            "notes:\n{}\nFIFO: {:?}\nscripts: {:?}\ntable:\n{}\nlog:\n{log}",
            self.notes.join("\n"),
            self.fifo(),
            self.scripts(),
            table.join("\n"),
        )
    }
}
