//! The other routers seen for a virtual router, and the problems already reported about them.
//!
//! All tables have a maximum size, because any host on the network can send packets.

use std::mem::{Discriminant, discriminant};
use std::net::IpAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::config::Transport;
use crate::event::Rejection;
use crate::time::Time;

/// Maximum number of stored routers besides the configured ones.
const HEARD: usize = 16;
/// Maximum number of senders with stored `auth_hmac` timestamps, with multicast.
const MARKS: usize = 4;
/// Maximum number of stored senders of rejected adverts.
const REJECTED: usize = 4;
/// Maximum number of stored reports, by sender and problem.
const TOLD: usize = 32;
/// Interval for reporting a persistent problem again.
const TELL_AGAIN: Duration = Duration::from_secs(300);
/// Minimum interval between reports of the same problem, even with accepted adverts in between.
const TELL_GAP: Duration = Duration::from_secs(10);

/// Maximum burst of log lines about ordinary adverts per router.
const LOG_BURST: u32 = 12;
/// Time after which one more line is allowed.
const LOG_REFILL: Duration = Duration::from_secs(5);

/// Another router.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Peer {
    /// Its address.
    pub address: IpAddr,
    /// Priority of its last advert (0: resigned).
    pub priority: Option<u8>,
    /// The highest priority of all its adverts; 0 if none was heard.
    pub highest_priority: u8,
    /// Interval of its last advert.
    pub interval: Option<Duration>,
    /// When its last advert was accepted or ignored because of its priority.
    pub last_heard: Option<Time>,
    /// Whether it is a configured unicast peer.
    pub configured: bool,
    /// Whether it uses the checksum of Keepalived before 1.3.7.
    pub old_checksum: bool,
}

impl Peer {
    /// A router that was not heard yet.
    pub fn new(address: IpAddr, configured: bool) -> Self {
        Self {
            address,
            priority: None,
            highest_priority: 0,
            interval: None,
            last_heard: None,
            configured,
            old_checksum: false,
        }
    }
}

/// A router whose adverts are rejected.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RejectedSender {
    /// Its address.
    pub address: IpAddr,
    /// Why the last one was rejected.
    pub reason: Rejection,
    /// When the first of them was rejected.
    pub since: Time,
    /// When the last one was received.
    pub last_heard: Time,
    /// How many were rejected.
    #[serde(skip)]
    pub(crate) count: u64,
    /// The time between the last two.
    #[serde(skip)]
    pub(crate) gap: Duration,
}

impl RejectedSender {
    /// Whether it has sent several adverts, the last one at most `recent` ago.
    pub(crate) fn is_sending(&self, recent: Duration, now: Time) -> bool {
        self.count > 1 && now.since(self.last_heard) <= recent
    }
}

/// A problem that is reported once per sender.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SenderProblem {
    Rejected(Discriminant<Rejection>),
    AddressList,
    Interval,
    Clock,
    Loop,
}

impl From<&Rejection> for SenderProblem {
    fn from(rejection: &Rejection) -> Self {
        Self::Rejected(discriminant(rejection))
    }
}

#[derive(Clone, Debug)]
struct ReportedProblem {
    address: IpAddr,
    trouble: SenderProblem,
    at: Time,
    /// The sender was accepted since then.
    settled: bool,
}

/// The routers heard for one virtual router.
#[derive(Clone, Debug)]
pub(crate) struct Peers {
    list: Vec<Peer>,
    /// Sender and last timestamp, most recent last.
    marks: Vec<(IpAddr, u64)>,
    /// Senders not accepted since, least recent first.
    rejected: Vec<RejectedSender>,
    told: Vec<ReportedProblem>,
    /// Remaining log lines about ordinary adverts, and since when.
    log_advert: (u32, Time),
}

impl Peers {
    pub(crate) fn new(transport: &Transport) -> Self {
        let log_advert = (LOG_BURST, Time::ZERO);
        let mut peers = Self {
            list: Vec::new(),
            marks: Vec::new(),
            rejected: Vec::new(),
            told: Vec::new(),
            log_advert,
        };
        peers.configure(transport);
        peers
    }

    /// Updates the configured peers; their data is kept.
    pub(crate) fn configure(&mut self, transport: &Transport) {
        let configured: &[_] = match transport {
            Transport::Unicast { peers } => peers,
            Transport::Multicast { .. } => &[],
        };
        for peer in &mut self.list {
            peer.configured = configured.iter().any(|other| other.address == peer.address);
        }
        self.list.retain(|peer| peer.configured || peer.last_heard.is_some());
        for peer in configured {
            if self.find(peer.address).is_none() {
                self.list.push(Peer::new(peer.address, true));
            }
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Peer> {
        self.list.iter()
    }

    pub(crate) fn find(&self, address: IpAddr) -> Option<&Peer> {
        self.list.iter().find(|peer| peer.address == address)
    }

    pub(crate) fn find_mut(&mut self, address: IpAddr) -> Option<&mut Peer> {
        self.list.iter_mut().find(|peer| peer.address == address)
    }

    /// Registers an advert. Returns whether it is the first from this router.
    pub(crate) fn heard(
        &mut self,
        address: IpAddr,
        priority: u8,
        interval: Duration,
        now: Time,
    ) -> bool {
        for told in &mut self.told {
            told.settled |=
                told.address == address && matches!(told.trouble, SenderProblem::Rejected(_));
        }
        self.rejected.retain(|rejected| rejected.address != address);
        if self.find(address).is_none() {
            let heard = self.list.iter().filter(|peer| !peer.configured);
            if heard.clone().count() >= HEARD
                && let Some(oldest) = heard.min_by_key(|peer| peer.last_heard)
            {
                let oldest = oldest.address;
                self.list.retain(|peer| peer.address != oldest);
            }
            self.list.push(Peer::new(address, false));
        }
        let Some(peer) = self.find_mut(address) else { return false };
        let first = peer.last_heard.is_none();
        peer.priority = Some(priority);
        peer.highest_priority = peer.highest_priority.max(priority);
        peer.interval = Some(interval);
        peer.last_heard = Some(now);
        first
    }

    /// Registers a rejected advert.
    pub(crate) fn rejected(&mut self, address: IpAddr, reason: &Rejection, now: Time) {
        let at = self.rejected.iter().position(|rejected| rejected.address == address);
        let before = at.map(|at| self.rejected.remove(at));
        if self.rejected.len() >= REJECTED {
            self.rejected.remove(0);
        }
        self.rejected.push(RejectedSender {
            address,
            reason: reason.clone(),
            since: before.as_ref().map_or(now, |before| before.since),
            last_heard: now,
            gap: before.as_ref().map_or(Duration::ZERO, |before| now.since(before.last_heard)),
            count: before.map_or(0, |before| before.count) + 1,
        });
    }

    /// Senders whose adverts were rejected and not accepted since, least recent first.
    pub(crate) fn all_rejected(&self) -> &[RejectedSender] {
        &self.rejected
    }

    /// Whether to report a problem now. Registers the report.
    pub(crate) fn tell(&mut self, address: IpAddr, trouble: SenderProblem, now: Time) -> bool {
        if let Some(told) =
            self.told.iter_mut().find(|told| told.address == address && told.trouble == trouble)
        {
            let gap = if told.settled { TELL_GAP } else { TELL_AGAIN };
            if now.since(told.at) < gap {
                return false;
            }
            told.at = now;
            told.settled = false;
            return true;
        }
        if self.told.len() >= TOLD {
            // Many senders at once are a flood: report no more until the first ones have expired.
            self.told.retain(|told| now.since(told.at) < TELL_AGAIN);
            if self.told.len() >= TOLD {
                return false;
            }
        }
        self.told.push(ReportedProblem { address, trouble, at: now, settled: false });
        true
    }

    /// Whether to log an ordinary advert. Normally always, but limited if two masters alternate or
    /// somebody sends thousands of adverts.
    pub(crate) fn may_log_advert(&mut self, now: Time) -> bool {
        let (left, since) = &mut self.log_advert;
        let earned = now.since(*since).as_nanos() / LOG_REFILL.as_nanos();
        if earned > 0 {
            *left = LOG_BURST.min(left.saturating_add(u32::try_from(earned).unwrap_or(LOG_BURST)));
            *since = now;
        }
        if *left == 0 {
            return false;
        }
        *left -= 1;
        true
    }

    /// The last `auth_hmac` timestamp accepted from a sender.
    pub(crate) fn mark(&self, address: IpAddr) -> Option<u64> {
        self.marks.iter().find(|mark| mark.0 == address).map(|mark| mark.1)
    }

    /// Stores an accepted timestamp: for all configured peers, and the last four other senders.
    pub(crate) fn set_mark(&mut self, address: IpAddr, stamp: u64) {
        self.marks.retain(|mark| mark.0 != address);
        let configured = |address| self.list.iter().any(|p| p.configured && p.address == address);
        if !configured(address) {
            let others =
                |marks: &[(IpAddr, u64)]| marks.iter().filter(|mark| !configured(mark.0)).count();
            if others(&self.marks) >= MARKS
                && let Some(oldest) = self.marks.iter().position(|mark| !configured(mark.0))
            {
                self.marks.remove(oldest);
            }
        }
        self.marks.push((address, stamp));
    }

    /// Forgets the timestamps that do not count.
    pub(crate) fn retain_marks(&mut self, counts: impl Fn(u64) -> bool) {
        self.marks.retain(|mark| counts(mark.1));
    }

    /// All timestamps, oldest first.
    pub(crate) fn marks(&self) -> &[(IpAddr, u64)] {
        &self.marks
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    fn address(n: u32) -> IpAddr {
        Ipv4Addr::from(0xc633_6400 + n).into()
    }

    fn unicast(n: u32) -> Peers {
        let peers = (1..=n)
            .map(|n| crate::config::UnicastPeer {
                address: address(n),
                min_ttl: None,
                max_ttl: None,
            })
            .collect();
        Peers::new(&Transport::Unicast { peers })
    }

    #[test]
    fn a_flood_of_senders_pushes_out_no_configured_peer() {
        let mut peers = unicast(2);
        for n in 0..1000 {
            peers.heard(address(100 + n), 50, Duration::from_secs(1), Time(u64::from(n)));
        }
        assert_eq!(peers.iter().count(), 2 + HEARD);
        assert!(peers.find(address(1)).is_some_and(|peer| peer.configured));
        assert!(peers.find(address(1099)).is_some());
    }

    #[test]
    fn trouble_is_told_once_until_the_sender_is_accepted() {
        let mut peers = unicast(1);
        let at = Time::from_millis;
        let trouble = SenderProblem::from(&Rejection::Password);
        assert!(peers.tell(address(1), trouble, at(0)));
        assert!(!peers.tell(address(1), trouble, at(20_000)));
        assert!(peers.tell(address(1), SenderProblem::from(&Rejection::HmacMissing), at(0)));
        assert!(peers.tell(address(2), trouble, at(0)));
        peers.heard(address(1), 100, Duration::from_secs(1), at(30_000));
        assert!(peers.tell(address(1), trouble, at(30_001)));
        peers.heard(address(1), 100, Duration::from_secs(1), at(30_002));
        assert!(!peers.tell(address(1), trouble, at(30_003)), "not more often than every 10 s");
        assert!(peers.tell(address(2), trouble, at(300_000)));
    }

    #[test]
    fn a_flood_of_senders_is_not_a_flood_of_words() {
        let mut peers = unicast(1);
        let told = (0..10_000)
            .filter(|&n| {
                peers.tell(
                    address(n),
                    SenderProblem::from(&Rejection::Password),
                    Time(u64::from(n)),
                )
            })
            .count();
        assert_eq!(told, TOLD);
    }

    #[test]
    fn chatter_has_an_end() {
        let mut peers = unicast(1);
        let lines = (0..3600).filter(|n| peers.may_log_advert(Time::from_millis(n * 1000))).count();
        assert!((700..=740).contains(&lines), "in an hour of a line a second: {lines}");
    }

    #[test]
    fn marks_of_four_strangers_and_of_every_peer() {
        let mut peers = unicast(6);
        for n in 1..=20 {
            peers.set_mark(address(n), u64::from(n));
        }
        assert_eq!(peers.mark(address(1)), Some(1));
        assert_eq!(peers.mark(address(16)), None);
        assert_eq!(peers.mark(address(17)), Some(17));
        assert_eq!(peers.marks().len(), 10);
    }
}
