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
pub(crate) const REST: Duration = Duration::from_millis(600);

/// How long to wait for an event that must not happen: two rounds of checks at one per second.
pub(crate) const QUIET: Duration = Duration::from_millis(2500);

/// The `global_defs` of all scenarios. `script_user` avoids a warning from both programs.
pub(crate) const GLOBAL: &str =
    "global_defs {\n  script_user root\n  lvs_notify_fifo /run/fifo\n}\n";

/// The program under test, its farm, and the notes of the scenario.
pub(crate) struct Play {
    subject: Subject,
    fifo: Option<Fifo>,
    farm: Option<Farm>,
    /// Single lines, without trailing blanks.
    notes: Vec<String>,
    /// The expected notes. `None` if this run is the reference.
    expected: Option<Vec<String>>,
}

impl Play {
    pub(crate) fn new(subject: &Subject, expected: Option<&str>) -> Self {
        let expected = expected.map(|text| text.lines().map(str::to_owned).collect());
        Self { subject: subject.clone(), fifo: None, farm: None, notes: Vec::new(), expected }
    }

    /// Whether the program under test is Standfast.
    pub(crate) fn standfast(&self) -> bool {
        self.subject.is_standfast()
    }

    /// Builds a director without other machines.
    pub(crate) fn director_only(&mut self) {
        self.equip(Farm::director_only().expect("a director"));
    }

    /// Builds a farm with `reals` real servers.
    pub(crate) fn build(&mut self, reals: usize) {
        self.equip(Farm::build(reals).expect("a farm"));
    }

    fn equip(&mut self, farm: Farm) {
        self.fifo = Some(Fifo::make(farm.director(), "/run/fifo"));
        farm.director()
            .write("/run/tell.sh", "#!/bin/sh\necho \"$*\" >> /run/told\n")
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
        self.until("a successor", || {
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
            let glimpse = self.farm().glimpse();
            if seen.as_ref() != Some(&glimpse) {
                last = self.table();
                seen = Some(glimpse);
                if wanted(&last) {
                    return Ok(last.clone());
                }
            }
            Err(last.join("\n"))
        })
    }

    /// Waits until the table has a line with `text`.
    #[track_caller]
    pub(crate) fn has(&self, text: &str) {
        self.table_until(text, |lines| lines.iter().any(|line| line.contains(text)));
    }

    /// Waits until the table has no line with `text`.
    #[track_caller]
    pub(crate) fn has_no(&self, text: &str) {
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
    pub(crate) fn told(&self, text: &str, count: usize) {
        let lines = &self.fifo.as_ref().expect("built").lines;
        let found = lines.wait(LIMIT, |all| {
            (all.iter().filter(|line| line.contains(text)).count() >= count).then_some(())
        });
        assert!(found.is_some(), "the FIFO told {:?}, not {count} x {text}", lines.entries());
    }

    /// All lines of the FIFO so far.
    pub(crate) fn fifo(&self) -> Vec<String> {
        self.fifo.as_ref().expect("built").lines.entries()
    }

    /// The arguments of all notify script calls so far.
    pub(crate) fn scripts(&self) -> Vec<String> {
        self.farm().director().read("/run/told").lines().map(str::to_owned).collect()
    }

    /// The calls after the first `skip`, sorted because scripts run concurrently.
    pub(crate) fn sorted_scripts(&self, skip: usize) -> Vec<String> {
        let mut calls: Vec<String> = self.scripts().into_iter().skip(skip).collect();
        calls.sort();
        calls
    }

    /// The calls of notify scripts once there are `count` of them, or after a timeout.
    pub(crate) fn called_about(&self, count: usize) -> Vec<String> {
        let _ = wait_for("the scripts are called", LIMIT / 10, || self.scripts().len() >= count);
        self.scripts()
    }

    /// The result of `probe` once it has not changed for a while.
    pub(crate) fn rest<R: PartialEq>(&self, look: impl Fn(&Self) -> R) -> R {
        self.rest_for(REST, look)
    }

    fn rest_for<R: PartialEq>(&self, rest: Duration, look: impl Fn(&Self) -> R) -> R {
        let (mut last, mut since) = (look(self), Instant::now());
        let deadline = Instant::now() + LIMIT;
        while since.elapsed() < rest && Instant::now() < deadline {
            thread::sleep(PAUSE);
            let now = look(self);
            if now != last {
                (last, since) = (now, Instant::now());
            }
        }
        last
    }

    /// Waits for a line of the log that contains `text`.
    #[track_caller]
    pub(crate) fn log(&self, text: &str) {
        let found = self.farm().daemon().wait_line(text, Duration::ZERO, LIMIT);
        assert!(found.is_some(), "never logged {text:?}");
    }

    /// The log lines that contain one of `words`, each starting at that word.
    pub(crate) fn log_of(&self, words: &[&str]) -> Vec<String> {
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

    /// As [`Play::command`], for a command that may fail.
    pub(crate) fn try_command(&self, words: &str) -> Option<String> {
        self.farm().director().command(&format!("/run/lab/standfast {words}")).ok()
    }

    /// Waits long enough for an unwanted event to show.
    pub(crate) fn quiet(&self) {
        thread::sleep(QUIET);
    }

    /// Notes a line of text on which both programs must agree.
    pub(crate) fn note(&mut self, fact: impl Into<String>) {
        self.notes.extend(fact.into().lines().map(|line| line.trim_end().to_owned()));
    }

    /// Notes several lines under a title.
    pub(crate) fn note_all(&mut self, title: &str, facts: impl IntoIterator<Item = String>) {
        self.note(format!("{title}:"));
        for fact in facts {
            self.note(format!("  {fact}"));
        }
    }

    /// Notes the result of `probe` once it is as expected, because a stalled daemon can look stable in the middle of a
    /// change. The reference run has no expectation, and waits until the result has long been stable. Returns the
    /// number of lines.
    pub(crate) fn note_settled(
        &mut self,
        title: &str,
        look: impl Fn(&Self) -> Vec<String>,
    ) -> usize {
        let facts = match &self.expected {
            None => self.rest_for(QUIET, &look),
            // After the first difference the scenario has failed, so do not wait.
            Some(expected) if !expected.starts_with(&self.notes) => look(self),
            Some(expected) => {
                let below_title = expected.iter().skip(self.notes.len() + 1);
                let wanted = below_title.map_while(|line| line.strip_prefix("  "));
                let is_wanted =
                    |facts: &Vec<String>| facts.iter().map(|it| it.trim_end()).eq(wanted.clone());
                wait_for("the expected result", LIMIT / 3, || Some(look(self)).filter(is_wanted))
                    .unwrap_or_else(|_| look(self))
            }
        };
        let count = facts.len();
        self.note_all(title, facts);
        count
    }

    pub(crate) fn into_notes(self) -> String {
        self.notes.iter().flat_map(|line| [line, "\n"]).collect()
    }

    /// The notes, notifications, table and log, for a failure report.
    pub(crate) fn story(&self) -> String {
        let Some(farm) = &self.farm else { return String::new() };
        let table = farm.table().unwrap_or_else(|error| vec![error.to_string()]);
        let log = farm.story();
        format!(
            "notes:\n{}\nFIFO: {:?}\nscripts: {:?}\ntable:\n{}\nlog:\n{log}",
            self.notes.join("\n"),
            self.fifo(),
            self.scripts(),
            table.join("\n"),
        )
    }
}
