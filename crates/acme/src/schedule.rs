//! When a certificate is asked for: renewal by what is left of its time, and repetition after failures.

use crate::order::Failure;

const MINUTE: i64 = 60;
const HOUR: i64 = 60 * MINUTE;
const DAY: i64 = 24 * HOUR;
/// A new address brings no attempt while so many were refused within such a time. Let's Encrypt allows five failures an
/// hour, and suspends a name after about a thousand in a row.
const MOST_FAILURES: [(usize, i64); 2] = [(5, HOUR), (12, DAY)];
/// Nor while so many have failed in any way: one that broke off may have placed its order, and orders are limited too.
const MOST_ATTEMPTS: (usize, i64) = (12, HOUR);
/// Until the neighbours know where an address has gone.
const SETTLED: i64 = 3;
/// So long before a certificate expires there is an attempt, however many have failed.
const LAST_CHANCE: i64 = 10 * MINUTE;

/// When the next attempt comes, and why.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Schedule {
    /// Seconds after 1970.
    next: i64,
    /// When the present certificate expires.
    until: Option<i64>,
    /// When half of the time for its renewal is over.
    halfway: Option<i64>,
    /// What the clock said when the last attempt ended.
    ended: Option<i64>,
    /// Attempts that failed since the last certificate.
    failures: u32,
    /// When those of the last day ended, and whether the authority refused them; the newest last.
    recent: Vec<(i64, bool)>,
    /// What the last one failed of.
    last: Option<Failure>,
}

/// When a certificate with these dates is renewed, as in HAProxy: when a twelfth of its time is left.
fn renewal(from: i64, until: i64) -> i64 {
    let whole = until - from;
    if whole > 0 { until - whole / 12 } else { until - 7 * DAY }
}

/// How long the authority does not want to hear of us.
fn wished_pause(failure: &Failure) -> i64 {
    let wish = failure.retry_after.map_or(0, |it| i64::try_from(it.as_secs()).unwrap_or(DAY));
    wish.min(7 * DAY)
}

impl Schedule {
    /// For a certificate with these dates, in seconds after 1970. `None`: there is none, so that one is needed
    /// at once.
    pub fn new(dates: Option<(i64, i64)>) -> Self {
        let next = dates.map_or(0, |(from, until)| renewal(from, until));
        let until = dates.map(|(_, until)| until);
        let halfway = until.map(|until| next + (until - next) / 2);
        Self { next, until, halfway, ended: None, failures: 0, recent: Vec::new(), last: None }
    }

    /// A new certificate with these dates is there.
    pub fn succeeded(&mut self, from: i64, until: i64, now: i64) {
        // An authority whose certificates are over at once must not be asked without end.
        let next = renewal(from, until).max(now + MINUTE);
        *self = Self { next, ended: Some(now), ..Self::new(Some((from, until))) };
    }

    /// An attempt failed. Who cannot be reached is tried again soon; an authority that said no counts
    /// attempts, and some allow only five failures an hour.
    pub fn failed(&mut self, failure: Failure, now: i64) {
        let steps: &[i64] = match failure.is_temporary() {
            true => &[10, 30, MINUTE, 5 * MINUTE, 15 * MINUTE, HOUR],
            false => &[2 * MINUTE, 10 * MINUTE, 30 * MINUTE, HOUR, 3 * HOUR, 6 * HOUR],
        };
        let step = steps[(self.failures as usize).min(steps.len() - 1)];
        let left = self.until.map(|until| until - LAST_CHANCE - now).filter(|left| *left > 0);
        let step = step.min(left.unwrap_or(step));
        self.next = now + step.max(wished_pause(&failure));
        self.recent.retain(|(time, _)| now - time <= DAY);
        self.recent.push((now, !failure.is_temporary()));
        self.ended = Some(now);
        self.failures += 1;
        self.last = Some(failure);
    }

    /// If the clock has been set back since the last attempt, the pause after that gets no longer by it.
    pub fn follow_clock(&mut self, now: i64) {
        if let Some(ended) = self.ended.filter(|ended| *ended > now) {
            for time in self.recent.iter_mut().map(|(time, _)| time).chain([&mut self.next]) {
                *time -= ended - now;
            }
            self.ended = Some(now);
        }
    }

    /// Whether the next attempt comes earlier if the machine gains an address. The last failure does not tell whether that
    /// helps: it may be the way to the authority, or a limit that the failures without it have reached.
    pub fn awaits_address(&self) -> bool {
        self.last.is_some()
    }

    /// The machine has gained an address, as in a failover. After a failure the next attempt comes as soon as
    /// the authority bears it: addresses can come and go all day.
    pub fn gained_address(&mut self, now: i64) {
        let Some(failure) = &self.last else { return };
        let mut soonest = (now + SETTLED).max(self.ended.unwrap_or(now) + wished_pause(failure));
        let limits = MOST_FAILURES.map(|limit| (limit, false));
        for ((most, within), any) in limits.into_iter().chain([(MOST_ATTEMPTS, true)]) {
            let mut counted = self.recent.iter().filter(|(_, refused)| any || *refused);
            if let Some((oldest, _)) = counted.nth_back(most - 1) {
                soonest = soonest.max(oldest + within + 1);
            }
        }
        self.next = self.next.min(soonest);
    }

    /// Whether a certificate that could not be fetched `since` then is asked for again, instead of another one. An order
    /// that is stuck must not take all the time for a renewal, which may be less than a day.
    pub fn keeps_order(&self, since: i64, now: i64) -> bool {
        (now - since).abs() < DAY && self.halfway.is_none_or(|it| !(since..now).contains(&it))
    }

    /// Somebody wants it now.
    pub fn hurry(&mut self, now: i64) {
        self.next = self.next.min(now);
    }

    /// When the next attempt comes, in seconds after 1970.
    pub fn next(&self) -> i64 {
        self.next
    }

    /// Why the last attempt brought nothing.
    pub fn last(&self) -> Option<&Failure> {
        self.last.as_ref()
    }

    /// How many attempts failed since the last certificate.
    pub fn failures(&self) -> u32 {
        self.failures
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_certificate_is_renewed_when_a_twelfth_of_its_time_is_left() {
        assert_eq!(Schedule::new(Some((0, 90 * DAY))).next(), 90 * DAY - 90 * DAY / 12);
        assert_eq!(Schedule::new(None).next(), 0);
    }

    #[test]
    fn a_clock_that_was_ahead_does_not_put_off_the_next_attempt() {
        let mut schedule = Schedule::new(Some((0, 90 * DAY)));
        schedule.failed(Failure::temporary("the directory", "expired"), 400 * DAY);
        for now in [DAY, DAY, DAY + 5] {
            schedule.follow_clock(now);
            assert_eq!(schedule.next(), DAY + 10);
        }
        schedule.succeeded(DAY, 91 * DAY, 400 * DAY);
        schedule.follow_clock(DAY);
        assert_eq!(schedule.next(), DAY + MINUTE);
    }

    fn elsewhere() -> Failure {
        Failure::refused("the authority checks", "404")
    }

    #[test]
    fn one_attempt_comes_shortly_before_the_certificate_expires() {
        for until in [DAY, 160 * HOUR, 90 * DAY] {
            let mut schedule = Schedule::new(None);
            schedule.succeeded(0, until, 0);
            while schedule.next() < until - LAST_CHANCE {
                schedule.failed(elsewhere(), schedule.next());
            }
            assert_eq!(schedule.next(), until - LAST_CHANCE);
            schedule.failed(elsewhere(), schedule.next());
            assert_eq!(schedule.next(), until - LAST_CHANCE + 6 * HOUR);
        }
    }

    #[test]
    fn an_order_that_is_stuck_leaves_time_for_another_one() {
        // It is due after 132 hours.
        let short = Schedule::new(Some((0, 144 * HOUR)));
        assert!(short.keeps_order(132 * HOUR, 137 * HOUR));
        assert!(!short.keeps_order(132 * HOUR, 139 * HOUR));
        // Only once: authorities make few for the same names.
        for schedule in [short, Schedule::new(None)] {
            assert!(schedule.keeps_order(139 * HOUR, 162 * HOUR));
            assert!(!schedule.keeps_order(139 * HOUR, 163 * HOUR));
        }
    }

    #[test]
    fn a_failover_brings_an_attempt_at_once_however_long_the_node_was_backup() {
        let mut schedule = Schedule::new(None);
        for _ in 0..40 {
            let now = schedule.next();
            schedule.failed(elsewhere(), now);
            assert!(schedule.awaits_address());
            let mut master = schedule.clone();
            master.gained_address(now + 1);
            assert_eq!(master.next(), now + 1 + SETTLED);
        }
    }

    #[test]
    fn attempts_that_did_not_reach_the_authority_do_not_count_for_its_limits() {
        let mut schedule = Schedule::new(None);
        for _ in 0..40 {
            let now = schedule.next();
            schedule.failed(Failure::temporary("the directory", "no route"), now);
            let mut master = schedule.clone();
            master.gained_address(now + 1);
            assert_eq!(master.next(), now + 1 + SETTLED);
        }
    }

    #[test]
    fn an_address_hurries_neither_a_renewal_nor_the_authority() {
        let mut patient = elsewhere();
        patient.retry_after = Some(Duration::from_secs(100));
        let mut schedule = Schedule::new(None);
        schedule.failed(patient, 0);
        schedule.gained_address(1);
        assert_eq!(schedule.next(), 100);
        schedule.succeeded(0, 12 * DAY, 100);
        schedule.gained_address(100);
        assert_eq!((schedule.next(), schedule.awaits_address()), (11 * DAY, false));
    }

    #[test]
    fn addresses_that_come_and_go_stay_within_the_authoritys_limits() {
        for every in [1, 7, 100, 700, 2000, 10_000] {
            let (mut schedule, mut attempts) = (Schedule::new(None), Vec::new());
            for now in 0..4 * DAY {
                if now >= schedule.next() {
                    attempts.push(now);
                    schedule.failed(elsewhere(), now);
                } else if now % every == 0 {
                    schedule.gained_address(now);
                }
            }
            assert!(attempts.windows(6).all(|it| it[5] - it[0] > HOUR), "{attempts:?}");
            assert!(attempts.windows(17).all(|it| it[16] - it[0] > DAY), "{attempts:?}");
        }
    }

    #[test]
    fn addresses_that_come_and_go_do_not_press_an_authority_in_trouble() {
        let (mut schedule, mut attempts) = (Schedule::new(None), Vec::new());
        for now in 0..DAY {
            if now >= schedule.next() {
                attempts.push(now);
                schedule.failed(Failure::temporary("the order", "status 503"), now);
            } else {
                schedule.gained_address(now);
            }
        }
        assert!(attempts.windows(14).all(|it| it[13] - it[0] >= HOUR), "{}", attempts.len());
    }

    #[test]
    fn failures_by_a_clock_that_was_ahead_count_for_an_hour_only() {
        let mut schedule = Schedule::new(None);
        for _ in 0..5 {
            schedule.failed(elsewhere(), 400 * DAY);
        }
        schedule.follow_clock(0);
        schedule.gained_address(0);
        assert_eq!(schedule.next(), HOUR + 1);
    }

    #[test]
    fn failures_are_repeated_ever_later_and_never_before_the_authority_wants() {
        let mut schedule = Schedule::new(None);
        let refused = Failure::refused("the order", "no");
        let (mut now, mut in_first_hour) = (0, 0);
        for _ in 0..10 {
            in_first_hour += i32::from(now <= HOUR);
            schedule.failed(refused.clone(), now);
            assert!(schedule.next() > now);
            now = schedule.next();
        }
        assert!(in_first_hour <= 5, "{in_first_hour}");
        let mut later = refused;
        later.retry_after = Some(Duration::from_secs(86_400));
        schedule.failed(later, now);
        assert_eq!(schedule.next(), now + DAY);
        schedule.hurry(now);
        assert_eq!(schedule.next(), now);
        schedule.succeeded(now, now + 90 * DAY, now);
        assert_eq!((schedule.failures(), schedule.last()), (0, None));
    }
}
