//! Schedules gratuitous ARP and neighbour advertisements. The caller handles the interval between frames.

use std::time::Duration;

use crate::config::RouterId;
use crate::engine::Engine;
use crate::event::State;
use crate::io::{Announced, Output};
use crate::timers::Timer;

/// Another master yields as soon as it receives our advert, but may keep the addresses for a moment, until its
/// successor has them. Clients that send ARP requests meanwhile learn the wrong hardware address. With a VMAC the
/// switch learns the wrong port: our announcement is an ARP request, and the other master replies from the shared
/// hardware address.
const REMOVAL_TIME: Duration = Duration::from_millis(150);
/// Additional time for each address.
const REMOVAL_TIME_EACH: Duration = Duration::from_millis(2);

impl Engine {
    /// Sends the first set on becoming MASTER, and starts the timers of the others. `has_rival`: the previous master is
    /// alive.
    pub(crate) fn announce_takeover(&mut self, id: RouterId, has_rival: bool) {
        let garp = self.routers[id].config.garp;
        let now = self.now.mono;
        if has_rival {
            self.announce_over_rival(id, garp.repeat);
        } else {
            self.announce(id, Announced::All, garp.repeat);
        }
        if garp.delay > Duration::ZERO {
            self.arm(id, Timer::GarpSecond, Some(now + garp.delay));
        }
        if garp.refresh > Duration::ZERO {
            // The first refresh is after the second set (2.4).
            self.arm(id, Timer::GarpRefresh, Some(now + garp.delay + garp.refresh));
        }
    }

    /// An announcement timer expired.
    pub(crate) fn announce_due(&mut self, id: RouterId, timer: Timer) {
        if self.routers[id].state != State::Master {
            return;
        }
        let garp = self.routers[id].config.garp;
        let repeat = match timer {
            Timer::GarpSecond => garp.repeat,
            Timer::GarpLast => 1,
            Timer::GarpRivalGone | Timer::GarpLowerPrio => garp.lower_prio_repeat,
            _ => garp.refresh_repeat,
        };
        self.announce(id, Announced::All, repeat);
        if timer == Timer::GarpRefresh && garp.refresh > Duration::ZERO {
            self.arm(id, Timer::GarpRefresh, Some(self.now.mono + garp.refresh));
        }
    }

    /// Called after a lower-priority advert, whose sender has announced the same addresses: the
    /// whole group announces again, now and later.
    pub(crate) fn announce_after_lower(&mut self, lead: RouterId) {
        for id in self.unit_led_by(lead) {
            let garp = self.routers[id].config.garp;
            if self.routers[id].state != State::Master || garp.lower_prio_repeat == 0 {
                continue;
            }
            self.announce_over_rival(id, garp.lower_prio_repeat);
            if garp.lower_prio_delay > Duration::ZERO {
                let at = self.now.mono + garp.lower_prio_delay;
                self.arm(id, Timer::GarpLowerPrio, Some(at));
            }
        }
    }

    /// Another node may have had the addresses: the whole group announces again once that node must have removed them.
    pub(crate) fn announce_when_rival_is_gone(&mut self, lead: RouterId) {
        for id in self.unit(lead) {
            let router = &self.routers[id];
            if router.state == State::Master && router.config.garp.lower_prio_repeat > 0 {
                self.arm(id, Timer::GarpRivalGone, Some(self.now.mono + self.removal_time(id)));
            }
        }
    }

    /// Announces the addresses again if a master whose adverts we rejected has fallen silent: a node that was
    /// restarted with our new password, for instance. Clients may still have its hardware address.
    pub(crate) fn announce_after_rejected(&mut self, id: RouterId) {
        let router = &mut self.routers[id];
        let (down, now) = (router.down_time(), self.now.mono);
        let all = router.peers.all_rejected().iter();
        // Its interval may be much longer than ours.
        let rivals = all.filter(|it| it.is_sending(down.max(it.gap * 3 / 2), now)).count();
        if rivals < std::mem::replace(&mut router.rejected_rivals, rivals) {
            self.announce_when_rival_is_gone(id);
        }
    }

    /// Handles [`Input::Followed`](crate::Input::Followed). The follower may have been MASTER until it received our
    /// advert, while a switch port that was still blocked dropped our announcements. It yields without an advert,
    /// because this looks like a preemption to it.
    ///
    /// A pending second set is enough, unless the previous master vanished without resigning. If only its daemon was
    /// killed, clients may have stayed there, and the next daemon has just removed the addresses.
    pub(crate) fn announce_for_follower(&mut self, id: RouterId) {
        let router = &self.routers[id];
        let is_due = router.timers.at(Timer::GarpSecond).is_some();
        if router.yielding.is_none() && (!is_due || self.took_over_without_resignation(id)) {
            self.announce_when_rival_is_gone(id);
        }
    }

    /// Handles [`Input::Missed`](crate::Input::Missed). The neighbour may have had the addresses while we were cut off,
    /// and may now be in FAULT, where it sends no adverts. Our next advert goes first: if the neighbour is still MASTER
    /// and has the higher priority, we yield to its response and announce nothing.
    pub(crate) fn announce_when_missed(&mut self, lead: RouterId) {
        for id in self.unit(lead) {
            let router = &self.routers[id];
            if router.state == State::Master
                && router.yielding.is_none()
                && router.config.garp.lower_prio_repeat > 0
                && router.timers.at(Timer::GarpRivalGone).is_none()
                && let Some(advert) = router.timers.at(Timer::Advert)
            {
                let at = advert.max(self.now.mono) + self.removal_time(id);
                self.arm(id, Timer::GarpRivalGone, Some(at));
            }
        }
    }

    /// Sends a set while another node may still answer ARP for the addresses. The last announcement waits until that
    /// node must have removed them. A set of one is sent twice, because clients need both an immediate and a final
    /// announcement.
    fn announce_over_rival(&mut self, id: RouterId, repeat: u32) {
        if repeat > 0 {
            self.announce(id, Announced::All, (repeat - 1).max(1));
            self.arm(id, Timer::GarpLast, Some(self.now.mono + self.removal_time(id)));
        }
    }

    /// Postpones the last announcement after a further advert of a second master, so that ours still comes last.
    pub(crate) fn announce_last_later(&mut self, lead: RouterId) {
        for id in self.unit(lead) {
            let router = &self.routers[id];
            if router.state == State::Master && router.config.garp.lower_prio_repeat > 0 {
                self.arm(id, Timer::GarpLast, Some(self.now.mono + self.removal_time(id)));
            }
        }
    }

    /// How long another master may keep the addresses after it has received our advert.
    fn removal_time(&self, id: RouterId) -> Duration {
        let addresses = self.routers[id].config.addresses.len();
        let addresses = u32::try_from(addresses).unwrap_or(u32::MAX);
        REMOVAL_TIME + REMOVAL_TIME_EACH * addresses.min(500)
    }

    /// Emits [`Output::Announce`], unless `repeat` is 0.
    pub(crate) fn announce(&mut self, id: RouterId, what: Announced, repeat: u32) {
        if repeat > 0 {
            self.out(Output::Announce { router: id, what, repeat });
        }
    }
}
