//! All sessions of a node.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use vrrp::Time;

use crate::io::{
    Arrival, Cause, Change, Key, Output, Rejection, Saved, SessionId, Settings, Stranger, Transmit,
};
use crate::packet::{Packet, State};
use crate::session::{Session, discriminator};

/// How often a session that ends says so: who misses all of them notices by the silence.
const FAREWELLS: usize = 3;

/// All sessions of a node, with one next timeout.
#[derive(Debug)]
pub struct Sessions {
    sessions: BTreeMap<SessionId, Session>,
    /// Sessions by what they are between, for packets that name no session yet.
    places: HashMap<Key, SessionId>,
    queue: BTreeSet<(Time, SessionId)>,
    outputs: VecDeque<Output>,
    unsaved: bool,
    /// See [`Sessions::set_busy`].
    is_busy: bool,
    random: fastrand::Rng,
}

impl Sessions {
    /// No sessions. The seed decides discriminators and jitter: it should be random.
    pub fn new(seed: u64) -> Self {
        Self {
            sessions: BTreeMap::new(),
            places: HashMap::new(),
            queue: BTreeSet::new(),
            outputs: VecDeque::new(),
            unsaved: false,
            is_busy: false,
            random: fastrand::Rng::with_seed(seed),
        }
    }

    // ---- sessions come and go ---------------------------------------------------------------

    /// Starts a session. One that exists with this key gets the settings.
    pub fn add(&mut self, key: Key, settings: Settings, now: Time) -> SessionId {
        if let Some(&id) = self.places.get(&key) {
            self.change(id, settings, now);
            return id;
        }
        let id = std::iter::repeat_with(|| discriminator(&mut self.random))
            .find(|id| !self.sessions.contains_key(id))
            .unwrap_or_else(|| unreachable!("an endless iterator"));
        self.insert(Session::new(id, key, settings, now), now);
        id
    }

    /// Goes on with a session of a process that has ended, with the same discriminator: if that was
    /// up and the neighbour has missed nothing, it notices nothing.
    pub fn resume(&mut self, saved: &Saved, settings: Settings, now: Time) -> SessionId {
        if self.places.contains_key(&saved.key) || self.sessions.contains_key(&saved.session) {
            return self.add(saved.key, settings, now);
        }
        let mut session = Session::resume(saved, settings, now);
        session.set_busy(self.is_busy, now);
        self.insert(session, now);
        saved.session
    }

    /// Answers a neighbour that asked for a session, and takes what it has sent. The session is
    /// passive: once it is down, it waits without a word until somebody removes it.
    ///
    /// # Errors
    /// The neighbour is further away than the settings allow.
    pub fn welcome(
        &mut self,
        stranger: &Stranger,
        settings: Settings,
        now: Time,
    ) -> Result<SessionId, Rejection> {
        near_enough(stranger.ttl, &settings)?;
        let id = self.add(stranger.key, Settings { passive: true, ..settings }, now);
        self.with(id, now, |session| session.packet(&stranger.packet, now));
        Ok(id)
    }

    /// Other settings for a session. It does not go down for that.
    pub fn change(&mut self, id: SessionId, settings: Settings, now: Time) {
        self.with(id, now, |session| {
            session.change(settings);
            None
        });
    }

    /// Ends a session and tells the neighbour that this says nothing about the path (AdminDown).
    /// No [`Output::Change`] follows.
    pub fn remove(&mut self, id: SessionId, now: Time) {
        let Some(mut session) = self.abandon(id) else { return };
        session.end(now);
        if let Some(packet) = session.transmit(now, &mut self.random) {
            let farewell = transmit(&session, &packet);
            self.outputs.extend(std::iter::repeat_n(farewell, FAREWELLS));
        }
    }

    /// Ends a session without a word: for the neighbour the path fails.
    pub fn abandon(&mut self, id: SessionId) -> Option<Session> {
        let session = self.sessions.remove(&id)?;
        self.unsaved = true;
        if let Some(at) = session.queued {
            self.queue.remove(&(at, id));
        }
        self.places.remove(&session.key);
        Some(session)
    }

    // ---- the machine ------------------------------------------------------------------------

    /// Takes a datagram.
    ///
    /// # Errors
    /// It was for no session, and for nobody who wants one.
    pub fn handle(&mut self, arrival: &Arrival<'_>, now: Time) -> Result<(), Rejection> {
        let packet = Packet::parse(arrival.payload)?;
        let key = Key {
            hops: arrival.hops,
            interface: arrival.hops.is_on_link().then_some(arrival.interface),
            local: arrival.to,
            remote: arrival.from,
        };
        let id = match packet.yours {
            Some(yours) => {
                let session = self.sessions.get(&SessionId(yours));
                let named = session.filter(|it| it.key.hops == key.hops);
                let session = named.or_else(|| self.waiting_for(&key, &packet));
                session.ok_or(Rejection::UnknownSession)?.id
            }
            None => match self.find(&key) {
                Some(session) => session.id,
                None => {
                    let stranger = Stranger { key, packet, ttl: arrival.ttl };
                    self.outputs.push_back(Output::Stranger(stranger));
                    return Ok(());
                }
            },
        };
        near_enough(arrival.ttl, &self.sessions[&id].settings)?;
        // After a standstill the oldest packets are read first, and the newest may have found no room. Only a session
        // that asks before it gives its neighbour up can go by their age.
        let at = if self.sessions[&id].may_read_late() { arrival.at } else { now };
        self.with(id, now, |session| session.packet(&packet, at));
        Ok(())
    }

    /// Lets packets of [sparing](Settings::sparing) sessions leave that are due soon. Call it when you are
    /// awake anyway: that is what a packet costs most.
    pub fn use_the_moment(&mut self, now: Time) {
        let soon = self.sessions.values().filter(|session| session.may_hurry(now));
        for id in soon.map(|session| session.id).collect::<Vec<_>>() {
            self.with(id, now, |session| {
                session.hurry();
                None
            });
        }
    }

    /// Call it before and after work that may take longer than a detection time. Neighbours are asked to wait
    /// meanwhile, and have a whole detection time afterwards. Not for [sparing](Settings::sparing) sessions.
    /// Without the second call, the usual multiplier is told again after 30 s.
    /// A session that is [resumed](Sessions::resume) between the calls asks with its first packet.
    pub fn set_busy(&mut self, is_busy: bool, now: Time) {
        self.is_busy = is_busy;
        for id in self.sessions.keys().copied().collect::<Vec<_>>() {
            self.with(id, now, |session| {
                session.set_busy(is_busy, now);
                None
            });
        }
    }

    /// Does what is due. Call it at [`Sessions::poll_timeout`]; an earlier call does nothing.
    pub fn handle_timeout(&mut self, now: Time) {
        while let Some(&(at, id)) = self.queue.first()
            && at <= now
        {
            self.with(id, now, |session| session.expire(now));
        }
    }

    /// When to call [`Sessions::handle_timeout`].
    pub fn poll_timeout(&self) -> Option<Time> {
        self.queue.first().map(|&(at, _)| at)
    }

    /// The next output.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    // ---- to look at -------------------------------------------------------------------------

    /// All sessions.
    pub fn iter(&self) -> impl Iterator<Item = &Session> {
        self.sessions.values()
    }

    /// Whether sessions came, went, or would [save](Session::save) something else than at the last
    /// call.
    pub fn unsaved(&mut self) -> bool {
        std::mem::take(&mut self.unsaved)
    }

    /// That session.
    pub fn session(&self, id: SessionId) -> Option<&Session> {
        self.sessions.get(&id)
    }

    /// The session that looks after this path: the one with this key, or one that leaves the
    /// interface or our address to the kernel. Who needs a session asks first: between two
    /// addresses there should be only one (RFC 5881 §2).
    pub fn find(&self, key: &Key) -> Option<&Session> {
        let any = match key.remote {
            IpAddr::V4(_) => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
            IpAddr::V6(_) => IpAddr::V6(Ipv6Addr::UNSPECIFIED),
        };
        let id = [(key.interface, key.local), (None, key.local), (key.interface, any), (None, any)]
            .into_iter()
            .find_map(|(interface, local)| self.places.get(&Key { interface, local, ..*key }))?;
        self.sessions.get(id)
    }

    // ---- inner workings ---------------------------------------------------------------------

    /// The passive session that this packet may begin, although it names one that is gone. After AdminDown FRR keeps
    /// our discriminator until it hears another one, which a passive session would never tell it.
    fn waiting_for(&self, key: &Key, packet: &Packet) -> Option<&Session> {
        let session = self.find(key)?;
        let are_down = session.state() == State::Down && packet.state == State::Down;
        (session.settings.passive && are_down).then_some(session)
    }

    fn insert(&mut self, session: Session, now: Time) {
        let id = session.id;
        self.places.insert(session.key, id);
        self.sessions.insert(id, session);
        self.unsaved = true;
        self.with(id, now, |_| None);
    }

    /// Lets a session act; then it sends what it has to say, and its timeout is noted.
    fn with(&mut self, id: SessionId, now: Time, act: impl FnOnce(&mut Session) -> Option<Cause>) {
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

fn near_enough(ttl: u8, settings: &Settings) -> Result<(), Rejection> {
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
