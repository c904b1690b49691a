//! Tracks which interfaces are up: the kernel's state, delayed by `interface_up_down_delays`. No I/O, no clock.

use std::collections::HashMap;
use std::time::Duration;

use vrrp::Time;

#[derive(Debug, Default)]
struct Watched {
    /// The last reported state; `None` before the first report.
    reported: Option<bool>,
    /// The kernel's state.
    is_up: bool,
    /// When a pending change is reported.
    due: Option<Time>,
}

#[derive(Debug, Default)]
pub(super) struct Interfaces {
    watched: HashMap<String, Watched>,
    delays: HashMap<String, (Duration, Duration)>,
}

impl Interfaces {
    /// Sets the watched interfaces with their delays (down, up).
    pub(super) fn watch(
        &mut self,
        names: impl Iterator<Item = String>,
        delays: HashMap<String, (Duration, Duration)>,
    ) {
        let mut old = std::mem::take(&mut self.watched);
        let watch = |name| old.remove_entry(&name).unwrap_or((name, Watched::default()));
        self.watched = names.map(watch).collect();
        self.delays = delays;
    }

    /// Restores the states that an earlier process reported last, so that a change since then is delayed too.
    pub(super) fn resume(&mut self, reported: impl Fn(&str) -> Option<bool>) {
        for (name, watched) in &mut self.watched {
            if self.delays.contains_key(name) {
                watched.reported = reported(name);
            }
        }
    }

    /// Updates the kernel's state. Returns the state if a change is to be reported at once.
    pub(super) fn set(&mut self, name: &str, up: bool, now: Time) -> Option<bool> {
        let watched = self.watched.get_mut(name)?;
        watched.is_up = up;
        let (down_delay, up_delay) = self.delays.get(name).copied().unwrap_or_default();
        let delay = if up { up_delay } else { down_delay };
        // The first state is not a change, and is not delayed.
        if watched.reported == Some(!up) && !delay.is_zero() {
            watched.due.get_or_insert(now + delay);
            return None;
        }
        watched.due = None;
        (watched.reported.replace(up) != Some(up)).then_some(up)
    }

    pub(super) fn is_up(&self, name: &str) -> bool {
        self.watched.get(name).and_then(|w| w.reported).unwrap_or(false)
    }

    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.watched.values().filter_map(|w| w.due).min()
    }

    pub(super) fn due(&mut self, now: Time) -> Vec<(String, bool)> {
        let mut out = Vec::new();
        for (name, watched) in &mut self.watched {
            if watched.due.is_some_and(|due| due <= now) {
                watched.due = None;
                watched.reported = Some(watched.is_up);
                out.push((name.clone(), watched.is_up));
            }
        }
        out.sort_unstable();
        out
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn interfaces(down: u64, up: u64) -> Interfaces {
        let mut out = Interfaces::default();
        let delays = (Duration::from_secs(down), Duration::from_secs(up));
        out.watch(["eth0".to_owned()].into_iter(), HashMap::from([("eth0".to_owned(), delays)]));
        out
    }

    fn at(seconds: u64) -> Time {
        Time::from_millis(1000 * seconds)
    }

    #[test]
    fn without_delays_a_change_is_reported_immediately() {
        let mut eth = interfaces(0, 0);
        assert_eq!(eth.set("eth0", true, at(0)), Some(true));
        assert_eq!(eth.set("eth0", true, at(1)), None);
        assert_eq!(eth.set("eth0", false, at(2)), Some(false));
        assert_eq!(eth.set("eth1", false, at(2)), None);
        assert!(!eth.is_up("eth0"));
    }

    #[test]
    fn short_flap_is_not_reported() {
        let mut eth = interfaces(3, 0);
        eth.set("eth0", true, at(0));
        assert_eq!(eth.set("eth0", false, at(10)), None);
        assert_eq!(eth.poll_timeout(), Some(at(13)));
        assert_eq!(eth.set("eth0", true, at(12)), None);
        assert_eq!(eth.poll_timeout(), None);
        assert!(eth.due(at(20)).is_empty());
        assert!(eth.is_up("eth0"));
    }

    #[test]
    fn lasting_change_is_reported_after_the_delay() {
        let mut eth = interfaces(3, 5);
        eth.set("eth0", true, at(0));
        eth.set("eth0", false, at(10));
        assert_eq!(eth.due(at(13)), [("eth0".to_owned(), false)]);
        eth.set("eth0", true, at(20));
        assert!(eth.due(at(24)).is_empty());
        assert_eq!(eth.due(at(25)), [("eth0".to_owned(), true)]);
    }
}
