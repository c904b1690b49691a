//! Decides when a router that was handed over may preempt.
//!
//! A weighted check moves the addresses only by preemption. If a handover disabled preemption completely, a master
//! with a failed service would keep the addresses although the BACKUP is healthy. So a handover swaps the roles of
//! the two routers: the priority drop that would have cost this router the addresses now costs the successor.
//!
//! A successor that BFD reports as lost may only be stalled. This router then takes the addresses as a stand-in: it
//! stays handed over and advertises the lowest priority until the master-down timer would have expired.

use std::net::IpAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::config::RouterId;
use crate::engine::Engine;
use crate::event::{EventKind, State};
use crate::timers::Timer;

/// A stand-in advertises its own priority this much early. A third router with the same priority discards lower
/// adverts, and would otherwise take over at the same moment.
const LEAD: Duration = Duration::from_millis(50);

/// The highest priorities that a master and a handed-over router have had since it follows that master.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BestPriorities {
    pub(crate) master: IpAddr,
    pub(crate) theirs: u8,
    pub(crate) ours: u8,
}

impl BestPriorities {
    /// The values after an advert.
    pub(crate) fn after(before: Option<Self>, master: IpAddr, theirs: u8, ours: u8) -> Self {
        match before {
            Some(best) => {
                Self { master, theirs: best.theirs.max(theirs), ours: best.ours.max(ours) }
            }
            None => Self { master, theirs, ours },
        }
    }

    /// Whether the master's priority has dropped more than ours, by more than our lead. A rise of our priority is
    /// ignored: it only means that a service has recovered during maintenance.
    pub(crate) fn has_master_failed(&self, theirs: u8, ours: u8) -> bool {
        let (their_loss, our_loss) = (self.theirs - theirs, self.ours - ours);
        let lead = self.ours.saturating_sub(self.theirs);
        // A priority cannot drop below 1, however large the weight is.
        let is_at_bottom = theirs == 1 && their_loss > our_loss;
        is_at_bottom || their_loss.saturating_sub(our_loss) > lead
    }
}

impl Engine {
    /// Sets the time until which a MASTER is a stand-in: if it is still handed over, or defers to the previous master.
    pub(crate) fn wait_for_lost_master(&mut self, id: RouterId) {
        let (router, now) = (&self.routers[id], self.now.mono);
        let lost = router.lost_by_bfd;
        let lost = lost.filter(|it| router.handed_over || (it.is_spared && now < it.missed_at));
        let until = lost.map(|it| if it.is_spared { it.missed_at - LEAD } else { it.missed_at });
        self.arm(id, Timer::StandIn, until);
    }

    /// Handles [`Timer::StandIn`]: the lost master has not returned. The whole unit now advertises its own priority.
    pub(crate) fn stand_in_over(&mut self, lead: RouterId) {
        for id in self.unit_led_by(lead) {
            let router = &mut self.routers[id];
            let is_master = router.state == State::Master;
            let Some(lost) = router.lost_by_bfd.as_mut().filter(|_| is_master) else { continue };
            let (successor, was_spared) = (lost.address, std::mem::take(&mut lost.is_spared));
            router.end_preempt_delay();
            if router.end_handover() {
                self.event(id, EventKind::HandoverEnded { successor });
                self.advertise(id);
            } else if was_spared && router.yielding.is_none() {
                self.advertise(id);
            }
        }
    }
}
