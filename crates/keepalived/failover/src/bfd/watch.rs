//! Decides which BFD sessions fast takeover needs: each BACKUP monitors its master, and a MASTER accepts sessions
//! from its neighbours. No I/O.
//!
//! - There is one session for each pair of addresses on an interface, whatever the number of instances
//!   and whichever side monitors the other.
//! - Only the master sends often: a side that does not monitor requests one packet per second.
//! - A neighbour without BFD (Keepalived) is retried with backoff, with no other effect.

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::num::NonZeroU8;
use std::time::Duration;

use bfd::{
    Cause, Change, Hops, Interval, Key, Saved, SessionId, SessionRequest, Sessions, Settings, State,
};
use vrrp::{InterfaceId, MasterPath, PathState, RouterId, Time};

/// The transmit interval of a monitored master: eight packets a second, one of them together with the advert. Each
/// costs CPU time on both nodes, and may be late by the remainder of 0.2 s.
const FAST_INTERVAL: Interval = Interval::from_millis(125);
/// The interval of packets that the receiver does not monitor.
const SLOW_INTERVAL: Interval = Interval::from_millis(10_000);
/// The detection multiplier for a neighbour that is not [sparing](Settings::sparing).
const MULTIPLIER: NonZeroU8 = NonZeroU8::new(3).expect("not zero");
/// How long a connection attempt lasts: two packets.
const ATTEMPT_TIME: Duration = Duration::from_millis(1800);
/// The delay before reconnecting to a neighbour that has ended its session.
const RECONNECT_DELAY: Duration = Duration::from_secs(1);
/// The initial backoff after a neighbour has not responded. It doubles with each attempt.
const MIN_BACKOFF: Duration = Duration::from_secs(10);
const MAX_BACKOFF: Duration = Duration::from_secs(1280);
/// The time that a new session needs to negotiate its intervals.
const NEGOTIATION_TIME: Duration = Duration::from_millis(200);
/// How long an unused session is kept, because the master may change only briefly.
const LINGER: Duration = Duration::from_secs(5);
/// The longest expected time to replace this process: a busy machine starts programs slowly.
pub(super) const REPLACEMENT_TIME: Duration = Duration::from_secs(30);
/// Maximum number of neighbours that may monitor us.
const MAX_WATCHERS: usize = 32;

/// The paths that we or the neighbour monitor.
#[derive(Debug, Default)]
pub(super) struct Watch {
    /// The path that each router wants monitored.
    requested: HashMap<RouterId, MasterPath>,
    pairs: BTreeMap<MasterPath, Pair>,
    /// Until then, sessions from neighbours are refused.
    closed_until: Option<Time>,
}

/// Two addresses on an interface.
#[derive(Debug, Default)]
struct Pair {
    /// This node monitors the neighbour.
    is_watching: bool,
    session: Option<SessionId>,
    /// The session belongs to a `bfd_instance`, and is never changed here.
    is_configured: bool,
    /// The session was already up when we needed it. The neighbour may have dropped it while a link was down, and must
    /// confirm it.
    needs_confirmation: bool,
    /// The number of attempts without a response.
    failed_attempts: u32,
    /// When to start or end an attempt, or to report the negotiated detection time.
    next: Option<Time>,
}

fn settings(is_watching: bool) -> Settings {
    let min_rx = if is_watching { FAST_INTERVAL } else { SLOW_INTERVAL };
    Settings {
        min_tx: FAST_INTERVAL,
        min_rx,
        passive: !is_watching,
        sparing: true,
        ..Settings::on_link(FAST_INTERVAL, MULTIPLIER)
    }
}

fn key(path: &MasterPath, hops: Hops) -> Key {
    let (local, remote) = (path.source, path.master);
    Key { hops, interface: Some(path.interface), local, remote }
}

fn path(key: &Key) -> Option<MasterPath> {
    let interface = key.interface.filter(|_| key.hops == Hops::Private)?;
    Some(MasterPath { interface, source: key.local, master: key.remote })
}

impl Watch {
    /// Handles [`vrrp::Output::Watch`]. Returns the current state of the path.
    pub(super) fn request(
        &mut self,
        (router, wanted): (RouterId, Option<MasterPath>),
        sessions: &mut Sessions,
        now: Time,
    ) -> Option<(MasterPath, PathState)> {
        let before = match wanted {
            Some(path) => self.requested.insert(router, path),
            None => self.requested.remove(&router),
        };
        if let Some(before) = before.filter(|before| Some(*before) != wanted)
            && !self.requested.values().any(|other| *other == before)
        {
            let pair = self.pairs.entry(before).or_default();
            (pair.is_watching, pair.next) = (false, Some(now + LINGER));
        }
        let path = wanted?;
        let pair = self.pairs.entry(path).or_default();
        if !pair.is_watching {
            (pair.is_watching, pair.failed_attempts, pair.next) = (true, 0, None);
            if !pair.is_settled(sessions) {
                pair.connect(&path, sessions, now);
            }
        }
        // A new session's detection time is reported only after the negotiation.
        let state = pair.state(sessions).filter(|_| pair.next.is_none());
        Some((path, state.unwrap_or(PathState::Unwatched)))
    }

    /// Handles a session's state change. Returns the new state of the path, if we monitor it.
    pub(super) fn handle_change(
        &mut self,
        change: &Change,
        sessions: &mut Sessions,
        now: Time,
    ) -> Option<(MasterPath, PathState)> {
        let session = Some(change.session);
        let (&path, pair) = self.pairs.iter_mut().find(|(_, pair)| pair.session == session)?;
        if !pair.is_watching {
            if change.to == State::Down {
                self.pairs.remove(&path);
                end(change.session, sessions, now);
            }
            return None;
        }
        match (change.from, change.to) {
            (_, State::Up) => {
                pair.next = Some(now + NEGOTIATION_TIME);
                None
            }
            (State::Up, _) => {
                pair.next = Some(now + ATTEMPT_TIME);
                let is_lost = matches!(change.cause, Cause::Expired(_));
                if !is_lost && !pair.is_configured {
                    // The neighbour's session is gone, and ours would keep sending its discriminator: start a new one.
                    pair.session = None;
                    pair.next = Some(now + RECONNECT_DELAY);
                    end(change.session, sessions, now);
                }
                Some((path, if is_lost { PathState::Lost } else { PathState::Unwatched }))
            }
            (State::Down, State::Init) => Some((path, PathState::Heard)),
            _ => None,
        }
    }

    /// Accepts a session from a neighbour, if it shares a virtual router with us.
    pub(super) fn accept(
        &mut self,
        stranger: &SessionRequest,
        shares_router: bool,
        sessions: &mut Sessions,
        now: Time,
    ) {
        let incoming = self.pairs.values().filter(|pair| !pair.is_watching).count();
        let Some(path) = path(&stranger.key).filter(|_| shares_router && stranger.ttl == 255)
        else {
            return;
        };
        let is_closed = self.closed_until.is_some_and(|until| now < until);
        if is_closed || incoming >= MAX_WATCHERS && !self.pairs.contains_key(&path) {
            return;
        }
        let pair = self.pairs.entry(path).or_default();
        let Ok(session) = sessions.accept(stranger, settings(pair.is_watching), now) else {
            return;
        };
        pair.session = Some(session);
        if pair.is_watching {
            sessions.change(session, settings(true), now);
        } else {
            // Check then whether the neighbour really monitors us.
            pair.next = Some(now + LINGER);
        }
    }

    /// Ends the sessions that monitor us, because replacing this process may take longer than their detection time. The
    /// neighbours fall back to adverts, and soon connect to the new process.
    pub(super) fn end_incoming(&mut self, sessions: &mut Sessions, now: Time) {
        self.closed_until = Some(now + REPLACEMENT_TIME);
        for pair in self.pairs.values_mut() {
            if !pair.is_configured && pair.is_watched(sessions) {
                pair.next = Some(now + REPLACEMENT_TIME);
                pair.end_session(sessions, now);
            }
        }
    }

    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.pairs.values().filter_map(|pair| pair.next).min()
    }

    /// Starts and ends connection attempts. Returns the states of newly established paths.
    pub(super) fn handle_timeout(
        &mut self,
        sessions: &mut Sessions,
        now: Time,
    ) -> Vec<(MasterPath, PathState)> {
        let mut updates = Vec::new();
        let mut unneeded = Vec::new();
        for (path, pair) in &mut self.pairs {
            if pair.next.take_if(|at| *at <= now).is_none() {
                continue;
            }
            if !pair.is_watching {
                unneeded.push(*path);
            } else if pair.is_stale(sessions) {
                pair.end_session(sessions, now);
                pair.connect(path, sessions, now);
            } else if let Some(state) = pair.state(sessions) {
                pair.failed_attempts = 0;
                updates.push((*path, state));
            } else if pair.session.is_some() {
                pair.back_off(sessions, now);
            } else {
                pair.connect(path, sessions, now);
            }
        }
        for path in unneeded {
            self.stop_watching(&path, sessions, now);
        }
        updates
    }

    /// Call this after the configured sessions have changed, or were resumed. Two addresses have only one session, and
    /// a configured one takes precedence.
    pub(super) fn reconcile(
        &mut self,
        configured: impl Fn(&MasterPath) -> bool,
        sessions: &mut Sessions,
        now: Time,
    ) {
        for (path, pair) in &mut self.pairs {
            let is_configured = configured(path);
            let exists = pair.session.is_some_and(|id| sessions.session(id).is_some());
            if pair.is_configured == is_configured && (exists || pair.session.is_none()) {
                continue;
            }
            pair.end_session(sessions, now);
            pair.next = Some(now);
        }
    }

    /// Resumes a session in which a neighbour monitored the previous process.
    pub(super) fn resume(&mut self, saved: &Saved, sessions: &mut Sessions, now: Time) {
        if let Some(path) = path(&saved.key) {
            let session = sessions.resume(saved, settings(false), now);
            let pair = self.pairs.entry(path).or_default();
            (pair.session, pair.next) = (Some(session), Some(now + LINGER));
        }
    }

    /// The neighbours that monitor this local address.
    pub(super) fn watchers(
        &self,
        (interface, source): (InterfaceId, IpAddr),
        sessions: &Sessions,
    ) -> Vec<IpAddr> {
        let ours = |path: &&MasterPath| (path.interface, path.source) == (interface, source);
        let is_watched = |path: &&MasterPath| self.pairs[path].is_watched(sessions);
        self.pairs.keys().filter(ours).filter(is_watched).map(|path| path.master).collect()
    }

    /// Stops monitoring a path that no router needs. The neighbour may continue to monitor us.
    fn stop_watching(&mut self, path: &MasterPath, sessions: &mut Sessions, now: Time) {
        let Some(pair) = self.pairs.get(path) else { return };
        let is_watched = pair.is_watched(sessions);
        match pair.session.filter(|_| !pair.is_configured) {
            Some(session) if is_watched => sessions.change(session, settings(false), now),
            session => {
                self.pairs.remove(path);
                if let Some(session) = session {
                    end(session, sessions, now);
                }
            }
        }
    }
}

impl Pair {
    fn end_session(&mut self, sessions: &mut Sessions, now: Time) {
        if let Some(session) = self.session.take() {
            end(session, sessions, now);
        }
    }

    /// The path's state, if the session is up.
    fn state(&self, sessions: &Sessions) -> Option<PathState> {
        let session = sessions.session(self.session?)?;
        let detection = session.detection_time().filter(|_| session.state() == State::Up)?;
        Some(PathState::Watched { detection })
    }

    /// Whether the session is up and already monitors the neighbour.
    fn is_settled(&self, sessions: &Sessions) -> bool {
        let session = self.session.and_then(|id| sessions.session(id));
        let watches = session.is_some_and(|session| {
            session.settings().min_rx < SLOW_INTERVAL && session.is_confirmed()
        });
        watches && self.state(sessions).is_some()
    }

    /// Whether the session is up only on our side.
    fn is_stale(&self, sessions: &Sessions) -> bool {
        let session = self.session.and_then(|id| sessions.session(id));
        self.needs_confirmation
            && session.is_some_and(|it| it.state() == State::Up && !it.is_confirmed())
    }

    /// Whether the neighbour requests the fast interval.
    fn is_watched(&self, sessions: &Sessions) -> bool {
        let session = self.session.and_then(|id| sessions.session(id));
        session.filter(|session| session.state() == State::Up).is_some_and(|session| {
            session.neighbor().is_some_and(|neighbor| neighbor.min_rx < SLOW_INTERVAL)
        })
    }

    /// Starts a session with the neighbour, or starts to monitor through the existing one.
    fn connect(&mut self, path: &MasterPath, sessions: &mut Sessions, now: Time) {
        let found = sessions.find(&key(path, Hops::Single)).map(bfd::Session::id);
        self.is_configured = found.is_some() && found != self.session;
        self.session = Some(match found {
            Some(session) if self.is_configured => session,
            _ => sessions.add(key(path, Hops::Private), settings(true), now),
        });
        let is_up = self.state(sessions).is_some();
        self.needs_confirmation = is_up && !self.is_configured;
        self.next = Some(now + if is_up { NEGOTIATION_TIME } else { ATTEMPT_TIME });
    }

    /// Ends the attempt, and schedules the next one with exponential backoff.
    fn back_off(&mut self, sessions: &mut Sessions, now: Time) {
        self.end_session(sessions, now);
        let pause = MIN_BACKOFF.saturating_mul(1 << self.failed_attempts.min(16)).min(MAX_BACKOFF);
        self.failed_attempts += 1;
        self.next = Some(now + pause);
    }
}

/// Ends a session, unless it is a configured one. A neighbour that never responded gets no packet.
fn end(session: SessionId, sessions: &mut Sessions, now: Time) {
    if sessions.session(session).is_none_or(|it| it.key().hops != Hops::Private) {
        return;
    }
    sessions.change(session, settings(false), now);
    sessions.remove(session, now);
}

#[cfg(test)]
mod tests;
