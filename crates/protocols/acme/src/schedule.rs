//! When to contact the CA about one certificate: renewals, retries within the CA's rate limits, and
//! requests for renewal information.

use std::ops::Range;
use std::time::Duration;

use crate::failure::Failure;
use crate::renewal::{Leaf, RenewalInfo};
use crate::{DAY, HOUR, MINUTE};

/// Delays after consecutive refusals. The last one repeats. Let's Encrypt never pauses an account
/// for one failed validation a day, which is what a backup node without the address causes.
const REFUSAL_DELAYS: [i64; 4] = [2 * MINUTE, 10 * MINUTE, 100 * MINUTE, DAY];
/// Delays after consecutive temporary failures. The last one repeats.
const TEMPORARY_DELAYS: [i64; 6] = [10, 30, MINUTE, 5 * MINUTE, 15 * MINUTE, HOUR];
/// Maximum number of refusals per period. Let's Encrypt allows five failed validations an hour.
const REFUSAL_LIMITS: [(usize, i64); 2] = [(5, HOUR), (24, DAY)];
/// Maximum number of failures of any kind per period. An interrupted attempt may have placed its
/// order, and orders are rate-limited too.
const FAILURE_LIMIT: (usize, i64) = (12, HOUR);
/// Number of refusals that are allowed beyond one a day. Let's Encrypt pauses an account at 1,152.
const REFUSAL_BUDGET: i64 = 1000;
/// Time for neighbours to learn that an address has moved.
const ADDRESS_DELAY: i64 = 3;
/// One attempt is made this long before expiry, whatever the backoff.
const LAST_CHANCE: i64 = 10 * MINUTE;
/// Delays after consecutive temporary failures to fetch renewal information.
const INFO_RETRY_DELAYS: [i64; 4] = [MINUTE, 2 * MINUTE, 4 * MINUTE, 8 * MINUTE];
/// Interval between requests for renewal information if the CA names none (RFC 9773, section 4.3.3).
const INFO_INTERVAL: i64 = 6 * HOUR;
/// Let's Encrypt asks for at least two requests for renewal information a day.
const MAX_INFO_INTERVAL: i64 = 12 * HOUR;

/// The timers of one certificate. A new certificate gets a new schedule.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Schedule {
    /// The current certificate. Without one, an order is due at once.
    leaf: Option<Leaf>,
    /// The last window that the CA suggested.
    window: Option<Range<i64>>,
    /// When to request renewal information again.
    info_due: i64,
    /// Consecutive failures of that request.
    info_failures: usize,
    /// The time of a retry or a manual renewal. It overrides the renewal time.
    attempt_due: Option<i64>,
    /// When the last attempt ended.
    ended: Option<i64>,
    /// Failed attempts for this certificate.
    failures: u32,
    /// The position in [`REFUSAL_DELAYS`].
    refusal_streak: usize,
    /// The position in [`TEMPORARY_DELAYS`].
    temporary_streak: usize,
    /// The failures of the last day, oldest first: their time, and whether the CA refused.
    recent: Vec<(i64, bool)>,
    /// When the refusal budget is full again. It refills by one refusal a day.
    budget_full: i64,
    /// The last failure.
    last: Option<Failure>,
}

impl Schedule {
    /// The schedule for an existing certificate, or for none.
    pub fn new(leaf: Option<Leaf>) -> Self {
        Self { leaf, ..Self::default() }
    }

    /// Records a successful order.
    pub fn succeeded(&mut self, leaf: Option<Leaf>, now: i64) {
        *self = Self { ended: Some(now), ..Self::new(leaf) };
    }

    /// Records a failed order and schedules the retry.
    pub fn failed(&mut self, failure: Failure, now: i64) {
        let delay = if failure.is_temporary() {
            next_delay(&TEMPORARY_DELAYS, &mut self.temporary_streak)
        } else {
            self.temporary_streak = 0;
            self.budget_full = self.budget_full.max(now) + DAY;
            next_delay(&REFUSAL_DELAYS, &mut self.refusal_streak)
        };
        self.recent.retain(|(time, _)| now - time <= DAY);
        self.recent.push((now, !failure.is_temporary()));
        self.ended = Some(now);
        self.failures += 1;
        self.last = Some(failure);
        self.attempt_due = Some(self.permitted(now + delay, now));
    }

    /// Records that the machine has gained an address, as when it becomes master. Earlier failures
    /// may not apply any more, so the backoff starts again with a prompt attempt.
    pub fn gained_address(&mut self, now: i64) {
        if self.awaits_address() {
            (self.refusal_streak, self.temporary_streak) = (0, 0);
            self.attempt_due = Some(self.next().min(self.permitted(now + ADDRESS_DELAY, now)));
        }
    }

    /// Makes an order due now, whatever the limits.
    pub fn renew_now(&mut self, now: i64) {
        self.attempt_due = Some(self.next().min(now));
    }

    /// Records the result of a request for renewal information. `None`: the CA offers none. Returns
    /// whether the window has changed.
    pub fn handle_info(&mut self, result: &Result<Option<RenewalInfo>, Failure>, now: i64) -> bool {
        let failures = std::mem::take(&mut self.info_failures);
        self.info_due = now + INFO_INTERVAL;
        match result {
            Ok(Some(info)) => {
                let interval = info.retry_after.map_or(INFO_INTERVAL, seconds);
                self.info_due = now + interval.clamp(MINUTE, MAX_INFO_INTERVAL);
                self.window.replace(info.window.clone()).as_ref() != Some(&info.window)
            }
            Err(failure) if failure.is_temporary() && failures < INFO_RETRY_DELAYS.len() => {
                let requested = failure.retry_after.map_or(0, seconds).min(INFO_INTERVAL);
                self.info_due = now + INFO_RETRY_DELAYS[failures].max(requested);
                self.info_failures = failures + 1;
                false
            }
            Ok(None) | Err(_) => false,
        }
    }

    /// Keeps pending delays from growing when the clock is set back.
    pub fn follow_clock(&mut self, now: i64) {
        if self.info_due > now + MAX_INFO_INTERVAL {
            self.info_due = now;
        }
        if let Some(ended) = self.ended.filter(|ended| *ended > now) {
            let recent = self.recent.iter_mut().map(|(time, _)| time);
            for time in recent.chain(&mut self.attempt_due).chain([&mut self.budget_full]) {
                *time -= ended - now;
            }
            self.ended = Some(now);
        }
    }

    /// When the next order is due.
    pub fn next(&self) -> i64 {
        self.attempt_due.unwrap_or_else(|| {
            // A certificate that is due as soon as it is issued must not cause a tight loop.
            self.renewal().max(self.ended.map_or(0, |ended| ended + MINUTE))
        })
    }

    /// When to request renewal information next. `None`: the certificate has no identifier, has
    /// expired, or is being replaced.
    pub fn next_info(&self, now: i64) -> Option<i64> {
        let leaf = self.leaf.as_ref().filter(|it| it.id.is_some() && self.attempt_due.is_none())?;
        (self.info_due.max(now) < leaf.not_after).then_some(self.info_due)
    }

    /// The current certificate's identifier, for renewal information and `replaces`.
    pub fn certificate_id(&self) -> Option<&str> {
        self.leaf.as_ref()?.id.as_deref()
    }

    /// Whether a new address would bring the next attempt forward. Any failure qualifies: without
    /// the address, the CA may be unreachable or may have applied a rate limit.
    pub fn awaits_address(&self) -> bool {
        self.last.is_some()
    }

    /// Whether to resume an order whose certificate could not be downloaded `since` then, instead of
    /// placing a new one. It is dropped after a day, or halfway between the renewal time and expiry.
    pub fn keeps_order(&self, since: i64, now: i64) -> bool {
        let halfway = self.leaf.as_ref().map(|leaf| self.renewal().midpoint(leaf.not_after));
        (now - since).abs() < DAY && halfway.is_none_or(|it| !(since..now).contains(&it))
    }

    /// Why the last attempt failed.
    pub fn last(&self) -> Option<&Failure> {
        self.last.as_ref()
    }

    /// How many attempts have failed since the last success.
    pub fn failures(&self) -> u32 {
        self.failures
    }

    fn renewal(&self) -> i64 {
        let Some(leaf) = &self.leaf else { return 0 };
        let Some(window) = &self.window else { return leaf.default_renewal() };
        // A CA that declares every new certificate due gets one order an hour.
        let issued = self.ended.filter(|_| self.last.is_none());
        let earliest = issued.map_or(0, |issued| (issued + HOUR).min(leaf.default_renewal()));
        leaf.renewal_in(window).max(earliest)
    }

    /// Adjusts the time of a retry. Our rate limits delay it, the last chance before expiry
    /// overrides them, and the CA's `Retry-After` overrides both.
    fn permitted(&self, wanted: i64, now: i64) -> i64 {
        let mut time = wanted.max(self.budget_full - REFUSAL_BUDGET * DAY);
        let limits = REFUSAL_LIMITS.map(|limit| (limit, true));
        for ((count, period), only_refusals) in limits.into_iter().chain([(FAILURE_LIMIT, false)]) {
            let mut counted = self.recent.iter().filter(|(_, refused)| *refused || !only_refusals);
            if let Some((oldest, _)) = counted.nth_back(count - 1) {
                time = time.max(oldest + period + 1);
            }
        }
        let last_chance = self.leaf.as_ref().map(|leaf| leaf.not_after - LAST_CHANCE);
        let time = time.min(last_chance.filter(|it| *it > now).unwrap_or(time));
        let requested = self.last.as_ref().and_then(|it| it.retry_after).map_or(0, seconds);
        time.max(self.ended.unwrap_or(now) + requested.min(7 * DAY))
    }
}

fn next_delay(delays: &[i64], streak: &mut usize) -> i64 {
    let delay = delays[*streak];
    *streak = (*streak + 1).min(delays.len() - 1);
    delay
}

fn seconds(duration: Duration) -> i64 {
    i64::try_from(duration.as_secs()).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests;
