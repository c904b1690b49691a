//! Simulated BFD between the nodes, as the engine sees it.
//!
//! The remote side of a session is up while its machine runs. Its packets are subject to the same loss, delay and
//! partitions as all others.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use vrrp::{Input, MasterPath, PathState, RouterId, Time};

use super::lan::{Lan, Payload};
use super::node_of;

/// Interval of packets while a session is not up.
const SLOW: Duration = Duration::from_secs(1);
/// How often a missing packet is polled for.
const POLLS: u32 = 2;
/// How often a node reports the loss to its neighbour before it gives up the session.
const LOSS_REPORTS: u32 = 5;

/// All sessions of a LAN.
pub struct Bfd {
    /// Whether nodes respond to BFD. Keepalived does not.
    pub responds: bool,
    /// Interval of packets while a session is up.
    pub interval: Duration,
    requests: BTreeMap<(usize, RouterId), MasterPath>,
    sessions: BTreeMap<(usize, MasterPath), Session>,
    /// When and on which path a master gets a loss report.
    loss_reports: BTreeSet<(Time, MasterPath)>,
}

struct Session {
    is_up: bool,
    last_received: Time,
    /// How often the neighbour was polled for a missing packet, and when last.
    polls: (u32, Time),
    /// When the neighbour sends its next packet.
    next: Time,
}

impl Default for Bfd {
    fn default() -> Self {
        let interval = Duration::from_millis(125);
        let (requests, sessions, loss_reports) = Default::default();
        Self { responds: false, interval, requests, sessions, loss_reports }
    }
}

impl Bfd {
    /// How late a packet or the response to a poll may be.
    fn late(&self) -> Duration {
        self.interval * 4 / 25
    }

    pub fn detection(&self) -> Duration {
        self.interval + self.late() * (POLLS + 1)
    }

    /// When the next packet or response is overdue.
    fn overdue_at(&self, session: &Session) -> Time {
        let (polls, at) = session.polls;
        (if polls == 0 { session.last_received + self.interval } else { at }) + self.late()
    }

    /// Whether this node has a session that is up.
    pub fn is_up(&self, node: usize) -> bool {
        self.sessions.iter().any(|((owner, _), session)| *owner == node && session.is_up)
    }

    /// The node's process ends, and its sessions with it.
    pub fn forget(&mut self, node: usize) {
        self.requests.retain(|(owner, _), _| *owner != node);
        self.sessions.retain(|(owner, _), _| *owner != node);
        self.loss_reports.retain(|(_, path)| node_of(path.source) != node);
    }

    /// Sets the path that a router wants monitored. Returns the state of that path.
    pub fn request_watch(
        &mut self,
        (node, router): (usize, RouterId),
        path: Option<MasterPath>,
        now: Time,
    ) -> Option<(MasterPath, PathState)> {
        match path {
            Some(path) => self.requests.insert((node, router), path),
            None => self.requests.remove(&(node, router)),
        };
        let requests = &self.requests;
        self.sessions.retain(|(node, path), _| {
            requests.iter().any(|((owner, _), wanted)| owner == node && wanted == path)
        });
        let path = path.filter(|_| self.responds)?;
        let detection = self.detection();
        let new = Session { is_up: false, last_received: now, polls: (0, now), next: now + SLOW };
        let session = self.sessions.entry((node, path)).or_insert(new);
        let state =
            if session.is_up { PathState::Watched { detection } } else { PathState::Unwatched };
        Some((path, state))
    }

    /// When the first of a node's packets is overdue.
    pub fn expires(&self, node: usize) -> Option<Time> {
        let own =
            self.sessions.iter().filter(|((owner, _), session)| *owner == node && session.is_up);
        own.map(|(_, session)| self.overdue_at(session)).min()
    }

    /// When the next packet is sent.
    pub fn next(&self) -> Option<Time> {
        let loss_report = self.loss_reports.first().map(|(at, _)| *at);
        self.sessions.values().map(|session| session.next).chain(loss_report).min()
    }

    /// Records the kernel's receive timestamp of a packet.
    pub fn stamp(&mut self, node: usize, path: MasterPath, now: Time) {
        if let Some(session) = self.sessions.get_mut(&(node, path)) {
            (session.last_received, session.polls) = (now, (0, now));
        }
    }
}

impl Lan {
    /// Sends the packets that are due, and those to other neighbours that are due soon.
    pub fn send_bfd(&mut self) {
        let (now, interval) = (self.now, self.bfd.interval);
        while let Some(&(at, path)) = self.bfd.loss_reports.first()
            && at <= now
        {
            self.bfd.loss_reports.pop_first();
            self.report_loss(path);
        }
        let sessions = self.bfd.sessions.iter();
        let due = sessions.clone().filter(|(_, session)| session.next <= now);
        let masters: Vec<usize> = due.map(|((_, path), _)| node_of(path.master)).collect();
        let is_due = |path: &MasterPath, session: &Session| {
            let soon = session.is_up && masters.contains(&node_of(path.master));
            session.next <= if soon { now + interval / 4 } else { now }
        };
        let sending = sessions.filter(|((_, path), session)| is_due(path, session));
        for (node, path) in sending.map(|(key, _)| *key).collect::<Vec<_>>() {
            let master = node_of(path.master);
            let paused = self.nodes[master].paused_until.filter(|until| *until > now);
            let Some(session) = self.bfd.sessions.get_mut(&(node, path)) else { continue };
            session.next = paused.unwrap_or(now + if session.is_up { interval } else { SLOW });
            if paused.is_none() {
                self.send_heartbeat(node, path);
            }
        }
    }

    /// Reports a loss to the master. This uses no random numbers, so that existing seeds keep their event sequences.
    fn report_loss(&mut self, path: MasterPath) {
        let (node, master) = (node_of(path.source), node_of(path.master));
        let segment = path.interface.0 as usize - 1;
        let is_received = !self.faults[segment].no_bfd
            && self.reaches(segment, node, master, path.master)
            && self.nodes[master].paused_until.is_none();
        let Some(engine) = self.nodes[master].engine.as_ref().filter(|_| is_received) else {
            return;
        };
        self.bfd.loss_reports.retain(|(_, other)| *other != path);
        let is_missed = |&id: &RouterId| engine.holds(id) && engine.source(id) == Some(path.master);
        for router in engine.routers().filter(is_missed).collect::<Vec<_>>() {
            self.input(master, Input::Missed { router });
        }
    }

    /// Sends a packet from a master to the node that monitors it.
    fn send_heartbeat(&mut self, node: usize, path: MasterPath) {
        let master = node_of(path.master);
        if self.nodes[master].engine.is_some() {
            self.enqueue_bfd((master, node), path.source, &Payload::Bfd(path));
        }
    }

    fn enqueue_bfd(&mut self, (from, to): (usize, usize), address: IpAddr, payload: &Payload) {
        let (Payload::Bfd(path) | Payload::BfdPoll(path)) = payload else { return };
        let segment = path.interface.0 as usize - 1;
        if !self.faults[segment].no_bfd && self.reaches(segment, from, to, address) {
            self.enqueue(segment, from, to, payload);
        }
    }

    /// Handles a received packet.
    pub fn receive_bfd(&mut self, node: usize, path: MasterPath) {
        let (now, detection) = (self.now, self.bfd.detection());
        let Some(session) = self.bfd.sessions.get_mut(&(node, path)) else { return };
        if !std::mem::replace(&mut session.is_up, true) {
            session.next = now + self.bfd.interval;
            self.input(node, Input::Path { path, state: PathState::Watched { detection } });
        }
    }

    /// Responds to a poll on behalf of the master.
    pub fn respond_to_bfd_poll(&mut self, path: MasterPath) {
        self.send_heartbeat(node_of(path.source), path);
    }

    /// Polls for missing packets, and reports the loss of neighbours that do not respond.
    pub fn expire_bfd(&mut self, node: usize) {
        let now = self.now;
        let is_missing = |((owner, _), session): &(&(usize, MasterPath), &Session)| {
            *owner == node && session.is_up && self.bfd.overdue_at(session) <= now
        };
        let missing = self.bfd.sessions.iter().filter(is_missing);
        for path in missing.map(|((_, path), _)| *path).collect::<Vec<_>>() {
            let Some(session) = self.bfd.sessions.get_mut(&(node, path)) else { continue };
            if session.polls.0 < POLLS {
                session.polls = (session.polls.0 + 1, now);
                let ends = (node, node_of(path.master));
                self.enqueue_bfd(ends, path.master, &Payload::BfdPoll(path));
                continue;
            }
            session.is_up = false;
            self.bfd.loss_reports.extend((0..LOSS_REPORTS).map(|n| (now + SLOW * n, path)));
            self.note(node, "BFD session timed out");
            self.input(node, Input::Path { path, state: PathState::Lost });
        }
    }
}
