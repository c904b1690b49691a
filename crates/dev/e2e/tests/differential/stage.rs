//! The environment of a scenario: a lab, the program on each machine, and assertions.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use lab::crafted::{self, CraftedAdvert};
use lab::journal::{contains, eventually};
use lab::packet::{Advert, Packet};
use lab::subject::Subject;
use lab::{Lab, LabError, Plan};

use crate::differential::conf::Conf;
use crate::differential::differences::{Difference, shows};

/// How much later than specified an event may happen on a loaded machine.
pub(crate) const SLACK: Duration = Duration::from_millis(1500);

/// Both programs log this when they have started.
const READY: &str = "Startup complete";

/// How long the startup may take on a loaded machine.
const STARTUP: Duration = Duration::from_secs(20);

/// How much earlier than specified an event may appear, because of clock readings and the protocol's rounding.
const EARLY: Duration = Duration::from_millis(40);

/// A lab and its programs: `first` on n1 (and n3), `second` on n2.
pub(crate) struct Stage {
    pub(crate) lab: Lab,
    pub(crate) first: Subject,
    pub(crate) second: Subject,
}

impl Stage {
    /// Builds one stage at a time. This staggers the daemons' starts, which use most of the CPU time, and slows them
    /// down on a busy machine.
    pub(crate) fn build(plan: Plan, first: &Subject, second: &Subject) -> Result<Self, LabError> {
        static BUILDING: Mutex<()> = Mutex::new(());
        let _turn = BUILDING.lock().unwrap_or_else(PoisonError::into_inner);
        Ok(Self { lab: Lab::build(plan)?, first: first.clone(), second: second.clone() })
    }

    /// The program of this machine.
    pub(crate) fn subject(&self, node: usize) -> Subject {
        if node == 2 { self.second.clone() } else { self.first.clone() }
    }

    /// Whether `fast_takeover on` has an effect, which requires both programs to support it.
    pub(crate) fn uses_bfd(&self) -> bool {
        [&self.first, &self.second].iter().all(|it| shows(it, Difference::MonitorsByBfd))
    }

    /// Starts the machine's program and waits until it is ready. Returns the start time.
    #[track_caller]
    pub(crate) fn start(&mut self, node: usize, conf: &Conf) -> Duration {
        self.start_text(node, &conf.to_string())
    }

    /// As [`Stage::start`], from the text of a whole file.
    #[track_caller]
    pub(crate) fn start_text(&mut self, node: usize, text: &str) -> Duration {
        let subject = self.subject(node);
        let started = self.lab.start(node, &subject, text).expect("the daemon").started();
        self.wait_log(node, READY, started, STARTUP);
        started
    }

    /// Like [`assert_duration`], from the start of the machine's program until `at`. Allows for startup time.
    #[track_caller]
    pub(crate) fn assert_duration_since_start(&self, node: usize, at: Duration, ideal: Duration) {
        let started = self.lab.daemon(node).started();
        let startup = self.wait_log(node, READY, started, STARTUP) - started;
        assert_duration_within(at - started, ideal, SLACK + startup);
    }

    /// Waits until the machine's program has entered BACKUP.
    #[track_caller]
    pub(crate) fn wait_backup(&self, node: usize, since: Duration) {
        self.wait_log(node, "Entering BACKUP STATE", since, Duration::from_secs(2));
    }

    /// Stops the machine's program gracefully. Returns the time of the signal.
    #[track_caller]
    pub(crate) fn stop(&self, node: usize) -> Duration {
        let at = self.lab.now();
        let daemon = self.lab.daemon(node);
        let (status, _) = daemon.stop(Duration::from_secs(15)).expect("ends after SIGTERM");
        assert!(status.success(), "n{node} ended with {status}");
        at
    }

    /// Waits until the address is added to the machine after `since`, for at most `limit` plus the slack.
    #[track_caller]
    pub(crate) fn wait_acquired(
        &self,
        node: usize,
        address: &str,
        since: Duration,
        limit: Duration,
    ) -> Duration {
        let address = ip(address);
        self.lab
            .wait_address(node, address, true, since, limit + SLACK)
            .unwrap_or_else(|| panic!("n{node} did not get {address} within {limit:?} + slack"))
    }

    /// Waits until the address is removed from the machine after `since`, for at most `limit` plus the slack.
    #[track_caller]
    pub(crate) fn wait_released(
        &self,
        node: usize,
        address: &str,
        since: Duration,
        limit: Duration,
    ) -> Duration {
        let address = ip(address);
        self.lab
            .wait_address(node, address, false, since, limit + SLACK)
            .unwrap_or_else(|| panic!("n{node} did not lose {address} within {limit:?} + slack"))
    }

    /// Asserts whether the machine has the address now. This queries the kernel, because the lab's journal may lag.
    #[track_caller]
    pub(crate) fn assert_holds(&self, node: usize, address: &str, expected: bool) {
        let shown = self.lab.node(node).command(&format!("ip -o address show to {address}"));
        let holds = !shown.expect("ip").is_empty();
        assert_eq!(holds, expected, "whether n{node} holds {address}");
    }

    /// Asserts that the address was neither added to nor removed from the machine since `since`.
    #[track_caller]
    pub(crate) fn assert_unchanged(&self, node: usize, address: &str, since: Duration) {
        let (name, address) = (self.lab.node(node).name().to_owned(), ip(address));
        let change = self.lab.changes().with_entries(|changes| {
            changes
                .iter()
                .find(|it| it.node == name && it.address == address && it.at >= since)
                .cloned()
        });
        assert!(change.is_none(), "{address} moved on n{node}: {change:?}");
    }

    /// Waits for an advertisement from the machine that `wanted` accepts, sent after `since`.
    #[track_caller]
    pub(crate) fn wait_advert(
        &self,
        node: usize,
        since: Duration,
        limit: Duration,
        what: &str,
        wanted: impl Fn(&Advert) -> bool,
    ) -> (Duration, Advert) {
        self.lab
            .wait_advert(node, since, limit + SLACK, wanted)
            .unwrap_or_else(|| panic!("no advertisement of n{node} with {what} within {limit:?}"))
    }

    /// The time of the machine's last advertisement with a non-zero priority before `before`.
    #[track_caller]
    pub(crate) fn last_advert(&self, node: usize, before: Duration) -> Duration {
        let all = self.lab.adverts(node, Duration::ZERO);
        let last = all.iter().rev().find(|(at, it)| *at <= before && it.priority != 0);
        last.unwrap_or_else(|| panic!("n{node} never advertised")).0
    }

    /// Waits until the machine has sent `cycles` advertisements, so that an unwanted event has time to happen. The
    /// timeout is three times their expected duration.
    #[track_caller]
    pub(crate) fn wait_adverts(&self, node: usize, cycles: usize, interval: Duration) {
        let since = self.lab.now();
        let name = self.lab.node(node).name();
        let limit = interval * u32::try_from(cycles).expect("few") * 3 + SLACK;
        let seen = self.lab.frames().wait(limit, |frames| {
            let count = frames
                .iter()
                .filter(|it| it.node == name && it.at >= since)
                .filter(|it| matches!(it.packet, Packet::Advert(_)))
                .count();
            (count >= cycles).then_some(())
        });
        assert!(seen.is_some(), "n{node} sent fewer than {cycles} advertisements within {limit:?}");
    }

    /// Waits for one advertisement from any machine.
    #[track_caller]
    pub(crate) fn wait_any_advert(&self, interval: Duration) {
        let since = self.lab.now();
        let seen = self.lab.frames().wait(interval * 3 + SLACK, |frames| {
            let mut later = frames.iter().filter(|it| it.at > since);
            later.any(|it| matches!(it.packet, Packet::Advert(_))).then_some(())
        });
        assert!(seen.is_some(), "no node advertised for {:?}", self.lab.now() - since);
    }

    /// Pulls the cable and waits until the machine's kernel has seen it.
    #[track_caller]
    pub(crate) fn pull_before_start(&self, node: usize) {
        self.lab.pull(node, 0).expect("pull");
        let link = || self.lab.node(node).command("ip link show eth0").expect("ip");
        eventually("the carrier is lost", SLACK, || contains(link(), "NO-CARRIER"));
    }

    /// Sends an advertisement from the client's machine. Returns the time.
    #[track_caller]
    pub(crate) fn send_advert(&self, advert: &CraftedAdvert) -> Duration {
        let at = self.lab.now();
        let source = Ipv4Addr::new(198, 51, 100, 9);
        crafted::send(self.lab.client(), source, advert, 1).expect("send");
        at
    }

    /// Waits for a line that contains `text` in the machine's log.
    #[track_caller]
    pub(crate) fn wait_log(
        &self,
        node: usize,
        text: &str,
        since: Duration,
        limit: Duration,
    ) -> Duration {
        let found = self.lab.daemon(node).wait_line(text, since, limit + SLACK);
        found.unwrap_or_else(|| panic!("n{node} did not log {text:?} within {limit:?}")).at
    }

    /// Waits until a file of the machine has content that `wanted` accepts.
    #[track_caller]
    pub(crate) fn wait_file<R>(
        &self,
        node: usize,
        path: &str,
        limit: Duration,
        mut wanted: impl FnMut(&str) -> Option<R>,
    ) -> R {
        eventually(&format!("the expected content of {path} on n{node}"), limit + SLACK, || {
            let text = self.lab.read(node, path);
            wanted(&text).ok_or(text)
        })
    }
}

/// Asserts that `actual` is `ideal`, or slightly less, or more by at most the slack and the machine's stalls.
#[track_caller]
pub(crate) fn assert_duration(actual: Duration, ideal: Duration) {
    assert_duration_within(actual, ideal, SLACK);
}

#[track_caller]
fn assert_duration_within(actual: Duration, ideal: Duration, slack: Duration) {
    assert!(actual + EARLY >= ideal, "took {actual:?}, must not be less than {ideal:?}");
    assert!(
        actual <= ideal + slack + e2e::stalled(),
        "took {actual:?}, the protocol says {ideal:?}"
    );
}

#[track_caller]
pub(crate) fn ip(text: &str) -> IpAddr {
    text.parse().expect("an address")
}

/// A duration in seconds.
pub(crate) fn s(seconds: f64) -> Duration {
    Duration::from_secs_f64(seconds)
}
