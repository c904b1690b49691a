//! The mail queue: decides which alerts are sent when, and which share a message. No I/O, no clock.
//!
//! ```text
//!  push ──► waiting ── window over, no retry delay ──► take: one message at a time ──► attempt
//!              ▲                                                                          │
//!              └────────── deferred recipients, an unresponsive mail server ◄── finish ───┘
//! ```

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use journal::retry::RetryPolicy;
use sorting::Arrange as _;

use super::{Mail, MailReport};

/// Retry interval during a stop.
const STOP_RETRY: Duration = Duration::from_millis(250);
/// Maximum number of failed attempts during a stop: a missing mail server does not delay it.
const MAX_STOP_ATTEMPTS: u32 = 3;

/// A queued alert.
#[derive(Clone, Debug)]
struct Waiting {
    /// Sequence number, which defines its position.
    number: u64,
    alert: Alert,
    /// The remaining recipients.
    to: Recipients,
    /// Earliest time for sending: the end of its window, or of a delay requested by the server.
    ready: Instant,
    /// The last delay.
    delay: Duration,
    /// When it is dropped.
    expires: Instant,
}

/// Recipients as configured; alerts with equal recipients share messages.
pub(crate) type Recipients = Arc<[String]>;

/// An event and its time.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Alert {
    pub(crate) mail: Mail,
    pub(crate) at: SystemTime,
}

/// The content of one message.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct MessageContent {
    /// Not empty, oldest first.
    pub(crate) alerts: Vec<Alert>,
    pub(crate) to: Recipients,
    /// Number of alerts that were dropped before these.
    pub(crate) lost: u64,
}

/// The result of an attempt to deliver a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Attempt {
    /// The server replied for each recipient. Those not listed have received the message.
    Completed {
        /// Permanently refused recipients, with reasons.
        refused: Vec<(String, String)>,
        /// Temporarily refused recipients, with reasons.
        deferred: Vec<(String, String)>,
    },
    /// The message itself was permanently refused.
    Refused(String),
    /// The connection or the server failed, so no recipient has received it.
    Failed(String),
}

pub(crate) struct Queue {
    /// Alerts within this time after the first one share a message.
    window: Duration,
    retry: RetryPolicy,
    recipients: Recipients,
    /// In the order of arrival.
    waiting: VecDeque<Waiting>,
    pushed: u64,
    /// The alerts of the current attempt.
    sending: Vec<Waiting>,
    /// Alerts dropped since the last message that reported this.
    lost: u64,
    /// Of those, the number that the current message reports.
    reporting_lost: u64,
    /// End of the current window for collecting alerts.
    window_ends: Option<Instant>,
    /// After a failure: the time of the next attempt, and the delay before it.
    backoff: Option<(Instant, Duration)>,
    /// The reason of the last failure.
    last_error: Option<String>,
    /// The daemon is stopping.
    is_stopping: bool,
    /// Failed attempts since then.
    stop_failures: u32,
}

impl Queue {
    pub(crate) fn new(window: Duration, retry: RetryPolicy, recipients: &[String]) -> Self {
        Self {
            window,
            retry,
            recipients: recipients.into(),
            waiting: VecDeque::new(),
            pushed: 0,
            sending: Vec::new(),
            lost: 0,
            reporting_lost: 0,
            window_ends: None,
            backoff: None,
            last_error: None,
            is_stopping: false,
            stop_failures: 0,
        }
    }

    /// Applies new settings: queued alerts go to the new recipients, at once if a retry was
    /// pending.
    pub(crate) fn configure(
        &mut self,
        window: Duration,
        retry: RetryPolicy,
        recipients: &[String],
        now: Instant,
    ) {
        let known = std::mem::replace(&mut self.recipients, recipients.into());
        for waiting in &mut self.waiting {
            // If some recipients have a message already, only those of the others that are still
            // configured get it.
            let all = waiting.to == known;
            let to = waiting.to.iter().filter(|to| recipients.contains(to)).cloned();
            waiting.to = if all { self.recipients.clone() } else { to.collect() };
            waiting.ready = waiting.ready.min(now + window);
        }
        self.waiting.retain(|waiting| !waiting.to.is_empty());
        (self.window, self.retry, self.backoff) = (window, retry, None);
    }

    /// Queues an alert. If the queue is full, the oldest is dropped.
    pub(crate) fn push(&mut self, alert: Alert, now: Instant, reports: &mut Vec<MailReport>) {
        let ready = match self.window_ends {
            Some(end) if end > now => end,
            _ => now + if self.is_stopping { Duration::ZERO } else { self.window },
        };
        self.window_ends = Some(ready);
        self.pushed += 1;
        self.waiting.push_back(Waiting {
            number: self.pushed,
            alert,
            to: self.recipients.clone(),
            ready,
            delay: Duration::ZERO,
            expires: now + self.retry.max_age,
        });
        self.trim(reports);
    }

    fn trim(&mut self, reports: &mut Vec<MailReport>) {
        while self.waiting.len() > self.retry.queue.max(1) {
            self.waiting.pop_front();
            // Reported when it starts; the next message contains the number.
            if self.lost == 0 {
                reports.push(MailReport::Overflow { waiting: self.waiting.len() });
            }
            self.lost += 1;
        }
    }

    /// Returns the alerts to send now, if any are due and no attempt is in progress.
    pub(crate) fn take(
        &mut self,
        now: Instant,
        reports: &mut Vec<MailReport>,
    ) -> Option<MessageContent> {
        self.expire(now, reports);
        if !self.sending.is_empty() || self.backoff.is_some_and(|(until, _)| until > now) {
            return None;
        }
        let to = self.waiting.iter().find(|waiting| waiting.ready <= now)?.to.clone();
        // Those whose window is still open are included, which saves messages.
        let (sending, others): (Vec<_>, Vec<_>) =
            self.waiting.drain(..).partition(|waiting| waiting.to == to);
        (self.sending, self.waiting, self.window_ends) = (sending, others.into(), None);
        self.reporting_lost = self.lost;
        let alerts = self.sending.iter().map(|waiting| waiting.alert.clone()).collect();
        Some(MessageContent { alerts, to, lost: self.lost })
    }

    /// The attempt to send the taken alerts has ended.
    pub(crate) fn finish(&mut self, attempt: Attempt, now: Instant, reports: &mut Vec<MailReport>) {
        let sent = std::mem::take(&mut self.sending);
        let Some(to) = sent.first().map(|waiting| waiting.to.clone()) else { return };
        let alerts = sent.len();
        match attempt {
            Attempt::Failed(why) => {
                let delay = self.next_delay(self.backoff.map(|(_, delay)| delay));
                self.backoff = Some((now + delay, delay));
                self.stop_failures += u32::from(self.is_stopping);
                // During a stop, report repeated failures only once.
                if self.stop_failures <= 1 {
                    let why = why.clone();
                    reports.push(MailReport::Failed { alerts, why, again_in: delay });
                }
                self.last_error = Some(why);
                self.put_back(sent, reports);
            }
            Attempt::Refused(why) => {
                self.backoff = None;
                reports.push(MailReport::Refused { alerts, recipient: None, why });
            }
            Attempt::Completed { refused, deferred } => {
                self.backoff = None;
                let accepted = to.len().saturating_sub(refused.len() + deferred.len());
                for (recipient, why) in refused {
                    let recipient = Some(recipient);
                    reports.push(MailReport::Refused { alerts, recipient, why });
                }
                if accepted > 0 {
                    self.lost -= std::mem::take(&mut self.reporting_lost).min(self.lost);
                    reports.push(MailReport::Delivered { alerts, recipients: accepted });
                }
                if !deferred.is_empty() {
                    self.defer(sent, &to, deferred, now, reports);
                }
            }
        }
    }

    /// Cancels the current attempt, and queues its alerts again.
    pub(crate) fn cancel(&mut self, reports: &mut Vec<MailReport>) {
        let sent = std::mem::take(&mut self.sending);
        self.put_back(sent, reports);
    }

    fn defer(
        &mut self,
        mut sent: Vec<Waiting>,
        to: &Recipients,
        deferred: Vec<(String, String)>,
        now: Instant,
        reports: &mut Vec<MailReport>,
    ) {
        self.stop_failures += u32::from(self.is_stopping);
        let alerts = sent.len();
        let last = sent.iter().map(|waiting| waiting.delay).max().filter(|d| !d.is_zero());
        let delay = self.next_delay(last);
        let left: Recipients = if deferred.len() == to.len() {
            to.clone()
        } else {
            deferred.iter().map(|(recipient, _)| recipient.clone()).collect()
        };
        for waiting in &mut sent {
            waiting.to = left.clone();
            (waiting.ready, waiting.delay) = (now + delay, delay);
        }
        for (recipient, why) in deferred {
            self.last_error = Some(why.clone());
            reports.push(MailReport::Deferred { alerts, recipient, why, again_in: delay });
        }
        self.put_back(sent, reports);
    }

    fn next_delay(&self, last: Option<Duration>) -> Duration {
        if self.is_stopping {
            return STOP_RETRY;
        }
        self.retry.next_delay(last)
    }

    /// Preserves the order: returned alerts get their old position.
    fn put_back(&mut self, sent: Vec<Waiting>, reports: &mut Vec<MailReport>) {
        self.waiting.extend(sent);
        self.waiting.make_contiguous().arrange_by_key(|waiting| waiting.number);
        self.trim(reports);
    }

    fn expire(&mut self, now: Instant, reports: &mut Vec<MailReport>) {
        let before = self.waiting.len();
        self.waiting.retain(|waiting| waiting.expires > now);
        let alerts = before - self.waiting.len();
        if alerts > 0 {
            self.lost += alerts as u64;
            let why = self.last_error.clone().unwrap_or_default();
            reports.push(MailReport::GivenUp { alerts, why });
        }
    }

    /// Ignores windows and long delays from now on, because the daemon is stopping.
    pub(crate) fn begin_stop(&mut self, now: Instant) {
        self.is_stopping = true;
        self.flush(now);
    }

    /// Makes all queued alerts due at once.
    pub(crate) fn flush(&mut self, now: Instant) {
        self.backoff = None;
        for waiting in &mut self.waiting {
            waiting.ready = waiting.ready.min(now);
        }
    }

    /// Whether the daemon is stopping and the mail server does not respond.
    pub(crate) fn has_given_up(&self) -> bool {
        self.stop_failures >= MAX_STOP_ATTEMPTS
    }

    /// Number of alerts that some recipients have not received.
    pub(crate) fn unsent(&self) -> usize {
        self.waiting.len() + self.sending.len()
    }

    /// When to call [`Queue::take`], if it returned nothing.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        let expires = self.waiting.iter().map(|waiting| waiting.expires).min();
        if !self.sending.is_empty() {
            return expires;
        }
        let ready = self.waiting.iter().map(|waiting| waiting.ready).min()?;
        let ready = self.backoff.map_or(ready, |(until, _)| ready.max(until));
        Some(expires.map_or(ready, |expires| ready.min(expires)))
    }
}

#[cfg(test)]
mod tests;
