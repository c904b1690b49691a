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
const MAX_LEARNED: usize = 16;
/// Maximum number of senders with stored `auth_hmac` timestamps, with multicast.
const MAX_STAMPS: usize = 4;
/// Maximum number of stored senders of rejected adverts.
const MAX_REJECTED: usize = 4;
/// Maximum number of stored reports, by sender and problem.
const MAX_REPORTS: usize = 32;
/// Interval for reporting a persistent problem again.
const REPORT_INTERVAL: Duration = Duration::from_secs(300);
/// Minimum interval between reports of the same problem, even with accepted adverts in between.
const MIN_REPORT_GAP: Duration = Duration::from_secs(10);

/// Maximum burst of log lines about ordinary adverts per router.
const LOG_BURST: u32 = 12;
/// Time after which one more line is allowed.
const LOG_REFILL: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Peer {
    pub address: IpAddr,
    /// Priority of its last advert (0: resigned).
    pub priority: Option<u8>,
    /// The highest priority of all its adverts; 0 if none was received.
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
    /// A router from which no advert was received yet.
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
    problem: SenderProblem,
    at: Time,
    /// The sender was accepted since then.
    settled: bool,
}

/// The other routers known to one virtual router.
#[derive(Clone, Debug)]
pub(crate) struct Peers {
    list: Vec<Peer>,
    /// Sender and last timestamp, most recent last.
    last_stamps: Vec<(IpAddr, u64)>,
    /// Senders not accepted since, least recent first.
    rejected: Vec<RejectedSender>,
    reports: Vec<ReportedProblem>,
    /// Remaining log lines about ordinary adverts, and since when.
    log_advert: (u32, Time),
}

impl Peers {
    pub(crate) fn new(transport: &Transport) -> Self {
        let log_advert = (LOG_BURST, Time::ZERO);
        let mut peers = Self {
            list: Vec::new(),
            last_stamps: Vec::new(),
            rejected: Vec::new(),
            reports: Vec::new(),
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
    pub(crate) fn accepted(
        &mut self,
        address: IpAddr,
        priority: u8,
        interval: Duration,
        now: Time,
    ) -> bool {
        for report in &mut self.reports {
            report.settled |=
                report.address == address && matches!(report.problem, SenderProblem::Rejected(_));
        }
        self.rejected.retain(|rejected| rejected.address != address);
        if self.find(address).is_none() {
            let learned = self.list.iter().filter(|peer| !peer.configured);
            if learned.clone().count() >= MAX_LEARNED
                && let Some(oldest) = learned.min_by_key(|peer| peer.last_heard)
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
        if self.rejected.len() >= MAX_REJECTED {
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
    pub(crate) fn should_report(
        &mut self,
        address: IpAddr,
        problem: SenderProblem,
        now: Time,
    ) -> bool {
        if let Some(report) = self
            .reports
            .iter_mut()
            .find(|report| report.address == address && report.problem == problem)
        {
            let gap = if report.settled { MIN_REPORT_GAP } else { REPORT_INTERVAL };
            if now.since(report.at) < gap {
                return false;
            }
            report.at = now;
            report.settled = false;
            return true;
        }
        if self.reports.len() >= MAX_REPORTS {
            // Many senders at once are a flood: report no more until the first ones have expired.
            self.reports.retain(|report| now.since(report.at) < REPORT_INTERVAL);
            if self.reports.len() >= MAX_REPORTS {
                return false;
            }
        }
        self.reports.push(ReportedProblem { address, problem, at: now, settled: false });
        true
    }

    /// Whether to log an ordinary advert. Normally always, but limited if two masters alternate or a host sends
    /// thousands of adverts.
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
    pub(crate) fn last_stamp(&self, address: IpAddr) -> Option<u64> {
        self.last_stamps.iter().find(|entry| entry.0 == address).map(|entry| entry.1)
    }

    /// Stores an accepted timestamp: for all configured peers, and the last four other senders.
    pub(crate) fn set_last_stamp(&mut self, address: IpAddr, stamp: u64) {
        self.last_stamps.retain(|entry| entry.0 != address);
        let configured = |address| self.list.iter().any(|p| p.configured && p.address == address);
        if !configured(address) {
            let others = |last_stamps: &[(IpAddr, u64)]| {
                last_stamps.iter().filter(|entry| !configured(entry.0)).count()
            };
            if others(&self.last_stamps) >= MAX_STAMPS
                && let Some(oldest) = self.last_stamps.iter().position(|entry| !configured(entry.0))
            {
                self.last_stamps.remove(oldest);
            }
        }
        self.last_stamps.push((address, stamp));
    }

    /// Keeps only the timestamps for which `keep` is true.
    pub(crate) fn retain_stamps(&mut self, keep: impl Fn(u64) -> bool) {
        self.last_stamps.retain(|entry| keep(entry.1));
    }

    /// All timestamps, oldest first.
    pub(crate) fn last_stamps(&self) -> &[(IpAddr, u64)] {
        &self.last_stamps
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
    fn sender_flood_evicts_no_configured_peer() {
        let mut peers = unicast(2);
        for n in 0..1000 {
            peers.accepted(address(100 + n), 50, Duration::from_secs(1), Time(u64::from(n)));
        }
        assert_eq!(peers.iter().count(), 2 + MAX_LEARNED);
        assert!(peers.find(address(1)).is_some_and(|peer| peer.configured));
        assert!(peers.find(address(1099)).is_some());
    }

    #[test]
    fn problem_is_reported_once_until_sender_is_accepted() {
        let mut peers = unicast(1);
        let at = Time::from_millis;
        let problem = SenderProblem::from(&Rejection::Password);
        assert!(peers.should_report(address(1), problem, at(0)));
        assert!(!peers.should_report(address(1), problem, at(20_000)));
        assert!(peers.should_report(
            address(1),
            SenderProblem::from(&Rejection::HmacMissing),
            at(0)
        ));
        assert!(peers.should_report(address(2), problem, at(0)));
        peers.accepted(address(1), 100, Duration::from_secs(1), at(30_000));
        assert!(peers.should_report(address(1), problem, at(30_001)));
        peers.accepted(address(1), 100, Duration::from_secs(1), at(30_002));
        assert!(
            !peers.should_report(address(1), problem, at(30_003)),
            "not more often than every 10 s"
        );
        assert!(peers.should_report(address(2), problem, at(300_000)));
    }

    #[test]
    fn sender_flood_causes_limited_reports() {
        let mut peers = unicast(1);
        let reported = (0..10_000)
            .filter(|&n| {
                peers.should_report(
                    address(n),
                    SenderProblem::from(&Rejection::Password),
                    Time(u64::from(n)),
                )
            })
            .count();
        assert_eq!(reported, MAX_REPORTS);
    }

    #[test]
    fn advert_logging_is_rate_limited() {
        let mut peers = unicast(1);
        let lines = (0..3600).filter(|n| peers.may_log_advert(Time::from_millis(n * 1000))).count();
        assert!((700..=740).contains(&lines), "in an hour of a line a second: {lines}");
    }

    #[test]
    fn stamps_are_kept_for_all_peers_and_four_other_senders() {
        let mut peers = unicast(6);
        for n in 1..=20 {
            peers.set_last_stamp(address(n), u64::from(n));
        }
        assert_eq!(peers.last_stamp(address(1)), Some(1));
        assert_eq!(peers.last_stamp(address(16)), None);
        assert_eq!(peers.last_stamp(address(17)), Some(17));
        assert_eq!(peers.last_stamps().len(), 10);
    }
}
