//! Decides when a router's drain ends.
//!
//! Once a master has confirmed that it forwards, silence does not end the drain: a master that has lost its rules
//! installs them again with the next message, and one that has died leaves the addresses to this node.

use std::time::Duration;

use control::drain::DrainEnd;
use vrrp::Time;

use crate::offer::Offer;
use crate::{Progress, Timer};

/// This long after the first confirmation, clients have followed the announcements and open no more connections here.
const SETTLING: Duration = Duration::from_millis(200);
/// The maximum time that is counted between two surveys. Anything longer was a pause of this node.
const MAX_STEP: Duration = Duration::from_millis(500);

#[derive(Clone, Debug)]
pub(crate) struct Drain {
    pub(crate) offer: Offer,
    pub(crate) progress: Progress,
    switch: Switch,
    interruption: Option<String>,
}

/// How far clients have moved to the new master.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Switch {
    /// Exclusive addresses leave before a successor is known.
    Yielding,
    /// No master has confirmed that it forwards.
    Unconfirmed {
        time_left: Duration,
        as_of: Time,
    },
    Confirmed(Time),
    /// A survey has started after [`SETTLING`], so its list is complete.
    Settled,
}

impl Drain {
    pub(crate) fn new(offer: Offer, progress: Progress) -> Self {
        Self { offer, progress, switch: Switch::Yielding, interruption: None }
    }

    pub(crate) fn has_successor(&self) -> bool {
        self.switch != Switch::Yielding
    }

    pub(crate) fn is_confirmed(&self) -> bool {
        matches!(self.switch, Switch::Confirmed(_) | Switch::Settled)
    }

    /// Whether connections may exist that the last list lacks.
    pub(crate) fn is_switching(&self) -> bool {
        self.switch != Switch::Settled
    }

    /// Another node has the addresses, and must confirm within `timeout` that it forwards.
    pub(crate) fn succeeded(&mut self, timeout: Duration, now: Time) {
        self.switch = Switch::Unconfirmed { time_left: timeout, as_of: now };
    }

    /// The master has confirmed or refused.
    pub(crate) fn master_responded(&mut self, verdict: Result<(), String>, now: Time) {
        match verdict {
            Ok(()) if self.is_confirmed() => {}
            Ok(()) => self.switch = Switch::Confirmed(now),
            Err(reason) => self.interrupt(format!("the master cannot forward packets ({reason})")),
        }
    }

    /// Handles a survey of its addresses that began at `started`.
    pub(crate) fn surveyed(&mut self, started: Time) {
        match &mut self.switch {
            Switch::Unconfirmed { time_left, as_of } => {
                *time_left = time_left.saturating_sub(started.since(*as_of).min(MAX_STEP));
                *as_of = started;
                if time_left.is_zero() {
                    let reason =
                        "no node of the group confirms that it is master and forwards packets";
                    self.interrupt(reason.to_owned());
                }
            }
            Switch::Confirmed(at) if *at + SETTLING <= started => self.switch = Switch::Settled,
            _ => {}
        }
    }

    pub(crate) fn interrupt(&mut self, reason: String) {
        self.interruption.get_or_insert(reason);
    }

    /// Why the drain ends now, if it does. `is_idle`: the last survey has found nothing to keep.
    pub(crate) fn end(&self, is_idle: bool, timer: &mut Timer) -> Option<(DrainEnd, String)> {
        if !self.is_switching() && is_idle {
            Some((DrainEnd::Finished, "no connection is left".to_owned()))
        } else if let Some(reason) = &self.interruption {
            Some((DrainEnd::Interrupted, reason.clone()))
        } else if timer.waits_for(self.progress.deadline) {
            None
        } else {
            Some((DrainEnd::Deadline, "its deadline has passed".to_owned()))
        }
    }
}
