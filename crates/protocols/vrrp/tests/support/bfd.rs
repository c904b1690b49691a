//! Simulated BFD between the nodes, as the engine sees it.
//!
//! The remote side of a session is up while its machine runs. Its packets are subject to the same loss, delay and
//! partitions as all others.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use vrrp::{Input, MasterPath, PathState, RouterId, Time};

use super::lan::{Cargo, Lan};
use super::node_of;

/// Interval of packets while a session is not up.
const SLOW: Duration = Duration::from_secs(1);
/// How often a missing packet is asked for.
const QUESTIONS: u32 = 2;
/// How often a node says that it has lost its neighbour, before it gives the session up.
const COMPLAINTS: u32 = 5;

/// All sessions of a LAN.
pub struct Bfd {
    /// Nodes answer each other. Keepalived does not.
    pub answers: bool,
    /// Interval of packets while a session is up.
    pub interval: Duration,
    wishes: BTreeMap<(usize, RouterId), MasterPath>,
    sessions: BTreeMap<(usize, MasterPath), Session>,
    /// When a master is told that it was lost, on which path.
    complaints: BTreeSet<(Time, MasterPath)>,
}

struct Session {
    is_up: bool,
    heard: Time,
    /// How often the neighbour was asked for a missing packet, and when last.
    asked: (u32, Time),
    /// When the neighbour sends its next packet.
    next: Time,
}

impl Default for Bfd {
    fn default() -> Self {
        let interval = Duration::from_millis(125);
        let (wishes, sessions, complaints) = Default::default();
        Self { answers: false, interval, wishes, sessions, complaints }
    }
}

impl Bfd {
    /// How late a packet may be, and how long a question may remain without an answer.
    fn late(&self) -> Duration {
        self.interval * 4 / 25
    }

    pub fn detection(&self) -> Duration {
        self.interval + self.late() * (QUESTIONS + 1)
    }

    /// When a packet is missing, or an answer.
    fn misses(&self, session: &Session) -> Time {
        let (asked, at) = session.asked;
        (if asked == 0 { session.heard + self.interval } else { at }) + self.late()
    }

    /// Whether this node has a session that is up.
    pub fn is_up(&self, node: usize) -> bool {
        self.sessions.iter().any(|((of, _), session)| *of == node && session.is_up)
    }

    /// The node's process ends, and its sessions with it.
    pub fn forget(&mut self, node: usize) {
        self.wishes.retain(|(of, _), _| *of != node);
        self.sessions.retain(|(of, _), _| *of != node);
        self.complaints.retain(|(_, path)| node_of(path.source) != node);
    }

    /// A router wants its master to be watched. Returns what is known of the path.
    pub fn wish(
        &mut self,
        (node, router): (usize, RouterId),
        path: Option<MasterPath>,
        now: Time,
    ) -> Option<(MasterPath, PathState)> {
        match path {
            Some(path) => self.wishes.insert((node, router), path),
            None => self.wishes.remove(&(node, router)),
        };
        let wishes = &self.wishes;
        self.sessions.retain(|(node, path), _| {
            wishes.iter().any(|((of, _), wish)| of == node && wish == path)
        });
        let path = path.filter(|_| self.answers)?;
        let detection = self.detection();
        let new = Session { is_up: false, heard: now, asked: (0, now), next: now + SLOW };
        let session = self.sessions.entry((node, path)).or_insert(new);
        let state =
            if session.is_up { PathState::Watched { detection } } else { PathState::Unwatched };
        Some((path, state))
    }

    /// When a node misses a packet.
    pub fn expires(&self, node: usize) -> Option<Time> {
        let own = self.sessions.iter().filter(|((of, _), session)| *of == node && session.is_up);
        own.map(|(_, session)| self.misses(session)).min()
    }

    /// When the next packet is sent.
    pub fn next(&self) -> Option<Time> {
        let complaint = self.complaints.first().map(|(at, _)| *at);
        self.sessions.values().map(|session| session.next).chain(complaint).min()
    }

    /// The kernel takes a packet, and notes the time.
    pub fn stamp(&mut self, node: usize, path: MasterPath, now: Time) {
        if let Some(session) = self.sessions.get_mut(&(node, path)) {
            (session.heard, session.asked) = (now, (0, now));
        }
    }
}

impl Lan {
    /// Sends the packets that are due, and those to other neighbours that are due soon.
    pub fn send_bfd(&mut self) {
        let (now, interval) = (self.now, self.bfd.interval);
        while let Some(&(at, path)) = self.bfd.complaints.first()
            && at <= now
        {
            self.bfd.complaints.pop_first();
            self.complain(path);
        }
        let sessions = self.bfd.sessions.iter();
        let due = sessions.clone().filter(|(_, session)| session.next <= now);
        let masters: Vec<usize> = due.map(|((_, path), _)| node_of(path.master)).collect();
        let leaves = |path: &MasterPath, session: &Session| {
            let soon = session.is_up && masters.contains(&node_of(path.master));
            session.next <= if soon { now + interval / 4 } else { now }
        };
        let leaving = sessions.filter(|((_, path), session)| leaves(path, session));
        for (node, path) in leaving.map(|(key, _)| *key).collect::<Vec<_>>() {
            let master = node_of(path.master);
            let paused = self.nodes[master].paused_until.filter(|until| *until > now);
            let Some(session) = self.bfd.sessions.get_mut(&(node, path)) else { continue };
            session.next = paused.unwrap_or(now + if session.is_up { interval } else { SLOW });
            if paused.is_none() {
                self.tell_alive(node, path);
            }
        }
    }

    /// A node tells its master that it has lost it. No dice are thrown for that, so that old seeds keep their stories.
    fn complain(&mut self, path: MasterPath) {
        let (node, master) = (node_of(path.source), node_of(path.master));
        let segment = path.interface.0 as usize - 1;
        let is_heard = !self.faults[segment].no_bfd
            && self.reaches(segment, node, master, path.master)
            && self.nodes[master].paused_until.is_none();
        let Some(engine) = self.nodes[master].engine.as_ref().filter(|_| is_heard) else { return };
        self.bfd.complaints.retain(|(_, other)| *other != path);
        let is_missed = |&id: &RouterId| engine.holds(id) && engine.source(id) == Some(path.master);
        for router in engine.routers().filter(is_missed).collect::<Vec<_>>() {
            self.input(master, Input::Missed { router });
        }
    }

    /// A master sends a packet to the node that watches it.
    fn tell_alive(&mut self, node: usize, path: MasterPath) {
        let master = node_of(path.master);
        if self.nodes[master].engine.is_some() {
            self.fly_bfd((master, node), path.source, &Cargo::Bfd(path));
        }
    }

    fn fly_bfd(&mut self, (from, to): (usize, usize), address: IpAddr, cargo: &Cargo) {
        let (Cargo::Bfd(path) | Cargo::BfdQuestion(path)) = cargo else { return };
        let segment = path.interface.0 as usize - 1;
        if !self.faults[segment].no_bfd && self.reaches(segment, from, to, address) {
            self.fly(segment, from, to, cargo);
        }
    }

    /// A packet has come.
    pub fn hear_bfd(&mut self, node: usize, path: MasterPath) {
        let (now, detection) = (self.now, self.bfd.detection());
        let Some(session) = self.bfd.sessions.get_mut(&(node, path)) else { return };
        if !std::mem::replace(&mut session.is_up, true) {
            session.next = now + self.bfd.interval;
            self.input(node, Input::Path { path, state: PathState::Watched { detection } });
        }
    }

    /// A master is asked for a packet that did not come.
    pub fn answer_bfd(&mut self, path: MasterPath) {
        self.tell_alive(node_of(path.source), path);
    }

    /// Asks for packets that are missing, and gives up the neighbours that do not answer.
    pub fn expire_bfd(&mut self, node: usize) {
        let now = self.now;
        let is_missing = |((of, _), session): &(&(usize, MasterPath), &Session)| {
            *of == node && session.is_up && self.bfd.misses(session) <= now
        };
        let missing = self.bfd.sessions.iter().filter(is_missing);
        for path in missing.map(|((_, path), _)| *path).collect::<Vec<_>>() {
            let Some(session) = self.bfd.sessions.get_mut(&(node, path)) else { continue };
            if session.asked.0 < QUESTIONS {
                session.asked = (session.asked.0 + 1, now);
                let way = (node, node_of(path.master));
                self.fly_bfd(way, path.master, &Cargo::BfdQuestion(path));
                continue;
            }
            session.is_up = false;
            self.bfd.complaints.extend((0..COMPLAINTS).map(|n| (now + SLOW * n, path)));
            self.note(node, "BFD hears nothing any more");
            self.input(node, Input::Path { path, state: PathState::Lost });
        }
    }
}
