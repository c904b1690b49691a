//! All sessions of a node.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use vrrp::Time;

use crate::io::{
    Arrival, Cause, Change, Key, Output, Rejection, Saved, SessionId, SessionRequest, Settings,
    Transmit,
};
use crate::packet::{Packet, State};
use crate::session::{Session, discriminator};

/// How often the final AdminDown packet is sent. A neighbour that misses all copies times out.
const ADMIN_DOWN_COPIES: usize = 3;

/// All sessions of a node, with one next timeout.
#[derive(Debug)]
pub struct Sessions {
    sessions: BTreeMap<SessionId, Session>,
    /// Sessions by their endpoints, for packets without Your Discriminator.
    by_key: HashMap<Key, SessionId>,
    queue: BTreeSet<(Time, SessionId)>,
    outputs: VecDeque<Output>,
    unsaved: bool,
    /// See [`Sessions::set_busy`].
    is_busy: bool,
    random: fastrand::Rng,
}

impl Sessions {
    /// Creates an empty set. The seed determines discriminators and jitter, and should be random.
    pub fn new(seed: u64) -> Self {
        Self {
            sessions: BTreeMap::new(),
            by_key: HashMap::new(),
            queue: BTreeSet::new(),
            outputs: VecDeque::new(),
            unsaved: false,
            is_busy: false,
            random: fastrand::Rng::with_seed(seed),
        }
    }

    // ---- adding and removing sessions -------------------------------------------------------

    /// Starts a session. If one with this key exists, it gets the new settings instead.
    pub fn add(&mut self, key: Key, settings: Settings, now: Time) -> SessionId {
        if let Some(&id) = self.by_key.get(&key) {
            self.change(id, settings, now);
            return id;
        }
        let id = std::iter::repeat_with(|| discriminator(&mut self.random))
            .find(|id| !self.sessions.contains_key(id))
            .unwrap_or_else(|| unreachable!("an endless iterator"));
        self.insert(Session::new(id, key, settings, now), now);
        id
    }

    /// Resumes a session of an earlier process, with the same discriminator. If it was up and has not timed out, the
    /// neighbour notices nothing.
    pub fn resume(&mut self, saved: &Saved, settings: Settings, now: Time) -> SessionId {
        if self.by_key.contains_key(&saved.key) || self.sessions.contains_key(&saved.session) {
            return self.add(saved.key, settings, now);
        }
        let mut session = Session::resume(saved, settings, now);
        session.set_busy(self.is_busy, now);
        self.insert(session, now);
        saved.session
    }

    /// Accepts a neighbour's session request, and processes its packet. The session is passive: once it is down, it
    /// sends nothing and remains until the caller removes it.
    ///
    /// # Errors
    /// The packet's TTL is below the minimum in the settings.
    pub fn accept(
        &mut self,
        request: &SessionRequest,
        settings: Settings,
        now: Time,
    ) -> Result<SessionId, Rejection> {
        check_ttl(request.ttl, &settings)?;
        let id = self.add(request.key, Settings { passive: true, ..settings }, now);
        self.update(id, now, |session| session.packet(&request.packet, now));
        Ok(id)
    }

    /// Changes a session's settings without taking it down.
    pub fn change(&mut self, id: SessionId, settings: Settings, now: Time) {
        self.update(id, now, |session| {
            session.change(settings);
            None
        });
    }

    /// Ends a session with AdminDown, so that the neighbour does not assume a path failure. No [`Output::Change`]
    /// follows.
    pub fn remove(&mut self, id: SessionId, now: Time) {
        let Some(mut session) = self.remove_silently(id) else { return };
        session.end(now);
        if let Some(packet) = session.transmit(now, &mut self.random) {
            let admin_down = transmit(&session, &packet);
            self.outputs.extend(std::iter::repeat_n(admin_down, ADMIN_DOWN_COPIES));
        }
    }

    /// Ends a session without notifying the neighbour, which sees a path failure.
    pub fn remove_silently(&mut self, id: SessionId) -> Option<Session> {
        let session = self.sessions.remove(&id)?;
        self.unsaved = true;
        if let Some(at) = session.queued {
            self.queue.remove(&(at, id));
        }
        self.by_key.remove(&session.key);
        Some(session)
    }

    // ---- inputs and outputs -----------------------------------------------------------------

    /// Handles a datagram.
    ///
    /// # Errors
    /// It is neither a valid packet for a session nor a session request.
    pub fn handle(&mut self, arrival: &Arrival<'_>, now: Time) -> Result<(), Rejection> {
        let packet = Packet::parse(arrival.payload)?;
        let key = Key {
            hops: arrival.hops,
            interface: arrival.hops.is_on_link().then_some(arrival.interface),
            local: arrival.to,
            remote: arrival.from,
        };
        let id = match packet.your_discriminator {
            Some(your_discriminator) => {
                let session = self.sessions.get(&SessionId(your_discriminator));
                let named = session.filter(|it| it.key.hops == key.hops);
                let session = named.or_else(|| self.passive_session_for(&key, &packet));
                session.ok_or(Rejection::UnknownSession)?.id
            }
            None => match self.find(&key) {
                Some(session) => session.id,
                None => {
                    let request = SessionRequest { key, packet, ttl: arrival.ttl };
                    self.outputs.push_back(Output::SessionRequest(request));
                    return Ok(());
                }
            },
        };
        check_ttl(arrival.ttl, &self.sessions[&id].settings)?;
        // After a stall the oldest packets are read first, and the newest may have been dropped. Only a session that
        // polls before it expires can rely on their arrival time.
        let at = if self.sessions[&id].may_read_late() { arrival.at } else { now };
        self.update(id, now, |session| session.packet(&packet, at));
        Ok(())
    }

    /// Sends the packets of [sparing](Settings::sparing) sessions that are due soon. Call it when the process is awake
    /// anyway: the wake-up is the main cost of a packet.
    pub fn send_early(&mut self, now: Time) {
        let soon = self.sessions.values().filter(|session| session.may_send_early(now));
        for id in soon.map(|session| session.id).collect::<Vec<_>>() {
            self.update(id, now, |session| {
                session.advance_transmit();
                None
            });
        }
    }

    /// Call it before and after work that may exceed a detection time. Meanwhile the advertised multiplier is raised,
    /// and afterwards neighbours get a full detection time. [Sparing](Settings::sparing) sessions are not affected.
    /// Without the second call, the usual multiplier returns after 30 s. A session that is [resumed](Sessions::resume)
    /// between the calls advertises the raised multiplier in its first packet.
    pub fn set_busy(&mut self, is_busy: bool, now: Time) {
        self.is_busy = is_busy;
        for id in self.sessions.keys().copied().collect::<Vec<_>>() {
            self.update(id, now, |session| {
                session.set_busy(is_busy, now);
                None
            });
        }
    }

    /// Handles expired timers. Call it at [`Sessions::poll_timeout`]; an earlier call does nothing.
    pub fn handle_timeout(&mut self, now: Time) {
        while let Some(&(at, id)) = self.queue.first()
            && at <= now
        {
            self.update(id, now, |session| session.expire(now));
        }
    }

    /// When to call [`Sessions::handle_timeout`].
    pub fn poll_timeout(&self) -> Option<Time> {
        self.queue.first().map(|&(at, _)| at)
    }

    pub fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    // ---- accessors --------------------------------------------------------------------------

    pub fn iter(&self) -> impl Iterator<Item = &Session> {
        self.sessions.values()
    }

    /// Whether sessions were added or removed, or their [saved state](Session::save) has changed, since the last call.
    pub fn unsaved(&mut self) -> bool {
        std::mem::take(&mut self.unsaved)
    }

    pub fn session(&self, id: SessionId) -> Option<&Session> {
        self.sessions.get(&id)
    }

    /// The session that covers this path: the one with this key, or one that leaves the interface or our address to the
    /// kernel. Check it before adding a session: two addresses should have only one (RFC 5881 §2).
    pub fn find(&self, key: &Key) -> Option<&Session> {
        let any = match key.remote {
            IpAddr::V4(_) => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
            IpAddr::V6(_) => IpAddr::V6(Ipv6Addr::UNSPECIFIED),
        };
        let id = [(key.interface, key.local), (None, key.local), (key.interface, any), (None, any)]
            .into_iter()
            .find_map(|(interface, local)| self.by_key.get(&Key { interface, local, ..*key }))?;
        self.sessions.get(id)
    }

    // ---- internals --------------------------------------------------------------------------

    /// The passive session that this packet may start despite its stale discriminator. After AdminDown, FRR keeps our
    /// discriminator until it receives a new one, which a passive session would never send first.
    fn passive_session_for(&self, key: &Key, packet: &Packet) -> Option<&Session> {
        let session = self.find(key)?;
        let are_down = session.state() == State::Down && packet.state == State::Down;
        (session.settings.passive && are_down).then_some(session)
    }

    fn insert(&mut self, session: Session, now: Time) {
        let id = session.id;
        self.by_key.insert(session.key, id);
        self.sessions.insert(id, session);
        self.unsaved = true;
        self.update(id, now, |_| None);
    }

    /// Runs `act` on a session, then queues its outputs and updates its timer.
    fn update(
        &mut self,
        id: SessionId,
        now: Time,
        act: impl FnOnce(&mut Session) -> Option<Cause>,
    ) {
        let Some(session) = self.sessions.get_mut(&id) else { return };
        if let Some(at) = session.queued {
            self.queue.remove(&(at, id));
        }
        let (from, saved) = (session.state(), session.save());
        let cause = act(session);
        self.unsaved |= session.save() != saved;
        if let Some(packet) = session.transmit(now, &mut self.random) {
            self.outputs.push_back(transmit(session, &packet));
        }
        if let Some(cause) = cause {
            let (key, to) = (session.key, session.state());
            self.outputs.push_back(Output::Change(Change { session: id, key, from, to, cause }));
        }
        session.queued = session.poll_timeout();
        self.queue.extend(session.queued.map(|at| (at, id)));
    }
}

fn check_ttl(ttl: u8, settings: &Settings) -> Result<(), Rejection> {
    let least = settings.least_ttl;
    if ttl < least { Err(Rejection::Ttl { got: ttl, least }) } else { Ok(()) }
}

fn transmit(session: &Session, packet: &Packet) -> Output {
    Output::Transmit(Transmit {
        key: session.key,
        ttl: session.settings.ttl,
        payload: packet.emit(),
    })
}
