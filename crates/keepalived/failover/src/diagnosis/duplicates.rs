//! Detects a second MASTER that sends no adverts. Keepalived 2.2 behaves like this when it rejects our adverts: it
//! takes the addresses, sends one advert, and restarts its timer at each of our packets. So after a mismatched
//! advert, a MASTER uses ARP to check whether the sender holds its addresses. The result is only reported and does
//! not affect the election.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use control::snapshot::Duplicate;
use control::{Severity, Timestamp};
use role::{Frame, timestamp};
use serde::{Deserialize, Serialize};
use sys::who_has::{ArpReply, ArpRequest, who_has};
use vrrp::{Event, EventKind, Family, Now, RouterSnapshot, State, Time};

use super::Task;
use crate::kernel::{KernelState, Owner};
use crate::view::View;

const PROBE_INTERVAL: Duration = Duration::from_secs(3);
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a router is probed after its last advert or reply. The engine repeats an event only every five minutes.
const SUSPECT_LIFETIME: Duration = Duration::from_secs(320);
/// Equal results in a row that change a verdict: a former master keeps its addresses briefly, and a frame may be lost.
const CONFIRMATIONS: u8 = 2;
/// Limits for the broadcasts that forged adverts can cause: routers, and addresses for each.
const MAX_SUSPECTS: usize = 16;
const MAX_ADDRESSES: usize = 4;

/// A router that sent a mismatched advert.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Suspect {
    instance: String,
    address: Ipv4Addr,
    /// What was wrong with the advert.
    sign: String,
    hint: Option<String>,
    /// The virtual IP that it holds, and when that was detected.
    holds: Option<(Ipv4Addr, Timestamp)>,
}

#[derive(Debug)]
struct Candidate {
    suspect: Suspect,
    until: Time,
    /// Results in a row that contradict `suspect.holds`.
    contradictions: u8,
}

#[derive(Debug)]
struct Probe {
    instance: String,
    suspect: Ipv4Addr,
    ifindex: u32,
    /// Our hardware address and our address on that interface.
    mac: [u8; 6],
    own: Ipv4Addr,
    virtual_mac: [u8; 6],
    virtual_ips: Vec<Ipv4Addr>,
}

impl Probe {
    /// `None` if the router's addresses cannot be probed.
    fn new(router: &RouterSnapshot, suspect: Ipv4Addr, kernel: &KernelState) -> Option<Self> {
        let link = kernel.link(router.interface.as_ref()?)?;
        // The suspect has a route to the source of adverts.
        let own = kernel.addresses_of(&link.name).map(|it| it.ip);
        let own = router.source.filter(|ip| own.clone().any(|it| it == *ip)).into_iter().chain(own);
        // Addresses on a VMAC are not probed: each reply would make the switch send our clients to the other node.
        let held = kernel.held_addresses(Owner::Router(router.id));
        let held = held.filter(|it| it.ifindex == link.index).filter_map(|it| v4(it.ip));
        let virtual_ips: Vec<_> = held.filter(|ip| *ip != suspect).take(MAX_ADDRESSES).collect();
        if virtual_ips.is_empty() {
            return None;
        }
        Some(Self {
            instance: router.name.clone(),
            suspect,
            ifindex: link.index,
            mac: link.hw_address.as_slice().try_into().ok()?,
            own: own.filter(|ip| !kernel.is_virtual(*ip)).find_map(v4)?,
            virtual_mac: wire::vrrp::virtual_mac(Family::V4, router.vrid),
            virtual_ips,
        })
    }

    /// The suspect's own address gets no probe: a machine that is booting would take that for a conflict.
    fn questions(&self) -> Vec<ArpRequest> {
        let probes = self.virtual_ips.iter().chain([&self.own]).copied().map(ArpRequest::probe);
        probes.chain([ArpRequest { sender: self.own, target: self.suspect }]).collect()
    }

    /// The virtual IP for which the suspect replies.
    fn held(&self, answers: &[ArpReply]) -> Option<Ipv4Addr> {
        let is_suspect = |mac: [u8; 6]| {
            (mac == self.virtual_mac || answers.contains(&(self.suspect, mac)))
                // A cloud network may reply for every address, including ours.
                && !answers.contains(&(self.own, mac))
        };
        let is_held = |ip: &Ipv4Addr| answers.iter().any(|&(it, mac)| it == *ip && is_suspect(mac));
        self.virtual_ips.iter().copied().find(is_held)
    }
}

/// For each probe with a result: the virtual IP that the suspect holds.
type Results = Vec<(Option<Ipv4Addr>, Probe)>;

/// The routers that have our virtual IPs, or may have them.
#[derive(Debug, Default)]
pub(crate) struct Duplicates {
    candidates: Vec<Candidate>,
    running: Option<Task<Results>>,
    next_probe: Option<Time>,
}

impl Duplicates {
    /// Resumes with the suspects of an earlier process.
    pub(crate) fn resume(suspects: &[Suspect], now: Time) -> Self {
        let mut resumed = Self::default();
        suspects.iter().for_each(|it| resumed.suspect(it.clone(), now));
        resumed
    }

    pub(crate) fn poll_timeout(&self) -> Option<Time> {
        self.next_probe
    }

    /// Suspects the sender of a mismatched advert, because it may reject ours.
    pub(crate) fn handle_event(&mut self, event: &Event, kernel: &KernelState) {
        let (EventKind::Rejected { from, .. }
        | EventKind::AddressListDiffers { from, .. }
        | EventKind::IntervalDiffers { from, .. }
        | EventKind::SecondMaster { address: from, .. }) = event.kind
        else {
            return;
        };
        let Some(address) = v4(from).filter(|_| !kernel.has_address(from)) else { return };
        let (instance, sign) = (event.name.clone(), event.kind.to_string());
        let suspect = Suspect { instance, address, sign, hint: event.hint(), holds: None };
        self.suspect(suspect, event.time.mono);
    }

    /// Probes all suspects, if that is due. Returns whether they may have changed.
    pub(crate) fn handle_timeout(&mut self, view: View<'_>, frame: &Frame, now: Time) -> bool {
        if self.next_probe.take_if(|at| *at <= now).is_none() {
            return false;
        }
        self.candidates.retain(|it| it.until > now);
        let mut probes = Vec::new();
        for Candidate { suspect, contradictions, .. } in &mut self.candidates {
            let router = master_named(&suspect.instance, view);
            match router.and_then(|it| Probe::new(&it, suspect.address, view.kernel)) {
                Some(probe) => probes.push(probe),
                None => (suspect.holds, *contradictions) = (None, 0),
            }
        }
        self.next_probe = (!self.candidates.is_empty()).then_some(now + PROBE_INTERVAL);
        if !probes.is_empty() && self.running.is_none() && !frame.is_stopping() {
            match Task::spawn("arp", view.events.waker(), move || run_probes(probes)) {
                Ok(task) => self.running = Some(task),
                Err(error) => log::debug!("cannot send ARP probes for the virtual IPs: {error}"),
            }
        }
        true
    }

    /// Takes and logs the thread's results. Returns whether the thread has ended.
    pub(crate) fn collect(&mut self, view: View<'_>, frame: &mut Frame) -> bool {
        let Some(results) = Task::take_result(&mut self.running, Vec::new()) else { return false };
        let now = view.now();
        for (held, probe) in results {
            if master_named(&probe.instance, view).is_some()
                && let Some(suspect) = self.record(&probe, held, now)
            {
                log_verdict(suspect, frame);
            }
        }
        true
    }

    pub(crate) fn save(&self) -> Vec<Suspect> {
        self.candidates.iter().map(|it| it.suspect.clone()).collect()
    }

    /// The confirmed duplicates of a router.
    pub(crate) fn of(&self, router: &RouterSnapshot) -> Vec<Duplicate> {
        let suspects = self.candidates.iter().map(|it| &it.suspect);
        let shown = |it: &Suspect| {
            let (holds, since) = it.holds?;
            let (sign, hint) = (it.sign.clone(), it.hint.clone());
            Some(Duplicate { address: it.address.into(), holds: holds.into(), sign, hint, since })
        };
        let own = suspects.filter(|it| it.instance == router.name && router.state == State::Master);
        own.filter_map(shown).collect()
    }

    fn candidate(&mut self, instance: &str, address: Ipv4Addr) -> Option<&mut Candidate> {
        let is_match = |it: &Suspect| it.instance == instance && it.address == address;
        self.candidates.iter_mut().find(|it| is_match(&it.suspect))
    }

    fn suspect(&mut self, suspect: Suspect, now: Time) {
        self.next_probe.get_or_insert(now + PROBE_INTERVAL);
        let until = now + SUSPECT_LIFETIME;
        if let Some(candidate) = self.candidate(&suspect.instance, suspect.address) {
            candidate.suspect = Suspect { holds: candidate.suspect.holds, ..suspect };
            candidate.until = until;
            return;
        }
        if self.candidates.len() >= MAX_SUSPECTS {
            let unproven = self.candidates.iter().position(|it| it.suspect.holds.is_none());
            let Some(oldest) = unproven else { return };
            self.candidates.remove(oldest);
        }
        self.candidates.push(Candidate { suspect, until, contradictions: 0 });
    }

    /// Records a result. Returns the suspect if its verdict has changed.
    fn record(&mut self, probe: &Probe, held: Option<Ipv4Addr>, now: Now) -> Option<Suspect> {
        let candidate = self.candidate(&probe.instance, probe.suspect)?;
        if held.is_some() {
            candidate.until = now.mono + SUSPECT_LIFETIME;
        }
        if held.is_some() == candidate.suspect.holds.is_some() {
            candidate.suspect.holds = held.zip(candidate.suspect.holds.map(|(_, since)| since));
            candidate.contradictions = 0;
            return None;
        }
        candidate.contradictions += 1;
        if candidate.contradictions < CONFIRMATIONS {
            return None;
        }
        candidate.contradictions = 0;
        candidate.suspect.holds = held.map(|ip| (ip, timestamp(now.unix)));
        Some(candidate.suspect.clone())
    }
}

fn v4(address: IpAddr) -> Option<Ipv4Addr> {
    match address {
        IpAddr::V4(address) => Some(address),
        IpAddr::V6(_) => None,
    }
}

/// Probes one interface after the other. An interface with an error yields no result.
fn run_probes(mut probes: Vec<Probe>) -> Results {
    let mut results = Vec::new();
    while let Some(&Probe { ifindex, mac, .. }) = probes.first() {
        let here: Vec<_> = probes.extract_if(.., |it| it.ifindex == ifindex).collect();
        let questions: BTreeSet<_> = here.iter().flat_map(Probe::questions).collect();
        match who_has(ifindex, mac, &Vec::from_iter(questions), PROBE_TIMEOUT) {
            Ok(answers) => results.extend(here.into_iter().map(|it| (it.held(&answers), it))),
            Err(error) => log::debug!("cannot send ARP probes for the virtual IPs: {error}"),
        }
    }
    results
}

fn master_named(name: &str, view: View<'_>) -> Option<RouterSnapshot> {
    view.engine.router(view.router_id(name)?).filter(|it| it.state == State::Master)
}

fn log_verdict(Suspect { instance, address, sign, hint, holds }: Suspect, frame: &mut Frame) {
    let subject = Some(instance.as_str());
    if let Some((ip, _)) = holds {
        let text = format!(
            "({instance}) two nodes are MASTER: {address} also replies to ARP for {ip}; earlier: {sign}"
        );
        frame.record_event(Severity::Warning, subject, "duplicate-address", text, hint);
    } else {
        let text = format!("({instance}) {address} no longer replies to ARP for the virtual IP");
        frame.record_event(Severity::Info, subject, "duplicate-gone", text, None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 1);
    const OTHER: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 2);
    const VIP: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 100);

    fn probe() -> Probe {
        Probe {
            instance: "A".into(),
            suspect: OTHER,
            ifindex: 2,
            mac: [1; 6],
            own: OWN,
            virtual_mac: [0, 0, 0x5e, 0, 1, 51],
            virtual_ips: vec![VIP],
        }
    }

    fn suspect(address: Ipv4Addr) -> Suspect {
        Suspect { instance: "A".into(), address, sign: String::new(), hint: None, holds: None }
    }

    /// Whether the verdict on the other node has changed.
    fn record(duplicates: &mut Duplicates, held: Option<Ipv4Addr>) -> bool {
        duplicates.record(&probe(), held, Now::new(Time(0), Duration::ZERO)).is_some()
    }

    #[test]
    fn only_a_reply_from_the_suspect_counts() {
        let (it, theirs, third) = (probe(), [2; 6], [3; 6]);
        assert_eq!(it.held(&[(OTHER, theirs), (VIP, theirs)]), Some(VIP));
        assert_eq!(it.held(&[(VIP, it.virtual_mac)]), Some(VIP));
        assert_eq!(it.held(&[(OTHER, theirs)]), None);
        assert_eq!(it.held(&[(OTHER, theirs), (VIP, third)]), None);
        assert_eq!(it.held(&[(OWN, third), (OTHER, third), (VIP, third)]), None);
    }

    #[test]
    fn the_address_of_the_suspect_gets_no_probe() {
        assert!(!probe().questions().contains(&ArpRequest::probe(OTHER)));
    }

    #[test]
    fn single_result_does_not_change_the_verdict() {
        let mut duplicates = Duplicates::resume(&[suspect(OTHER)], Time(0));
        let results = [true, false, true, true, false, true, false, false];
        let changes = results.map(|it| record(&mut duplicates, it.then_some(VIP)));
        assert_eq!(changes, [false, false, false, true, false, false, false, true]);
    }

    #[test]
    fn forged_adverts_do_not_evict_a_confirmed_duplicate() {
        let mut duplicates = Duplicates::resume(&[suspect(OTHER)], Time(0));
        assert!(!record(&mut duplicates, Some(VIP)) && record(&mut duplicates, Some(VIP)));
        for host in 2..=255 {
            duplicates.suspect(suspect(Ipv4Addr::new(198, 51, 100, host)), Time(0));
        }
        assert_eq!(duplicates.candidates.len(), MAX_SUSPECTS);
        assert!(duplicates.candidate("A", OTHER).is_some_and(|it| it.suspect.holds.is_some()));
    }
}
