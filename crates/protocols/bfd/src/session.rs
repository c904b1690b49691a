//! One session: its state machine (RFC 5880 §6.8), without a clock or timers of its own.
//!
//! The next transmission and the detection deadline are computed from the current state instead of being stored as
//! timers, so a changed interval takes effect automatically.

use std::num::{NonZeroU8, NonZeroU32};
use std::time::Duration;

use vrrp::Time;

use crate::io::{Cause, Key, Neighbor, Saved, SessionId, Settings};
use crate::packet::{Diagnostic, Interval, Packet, State};

/// Who is not up sends no more often (RFC 5880 §6.8.3).
const SLOW: Interval = Interval::from_millis(1000);
/// [`Settings::sparing`]: a packet is missing when it is so late. After as long without an answer it is
/// asked for again, or the neighbour is given up.
const LATE: Duration = Duration::from_millis(20);
/// How often a missing packet is asked for.
const QUESTIONS: u32 = 2;
/// How long a neighbour is asked to wait while we are busy, as far as a multiplier can say it.
const BUSY: Duration = Duration::from_secs(2);
/// Nobody is busy for longer.
const BUSY_MOST: Duration = Duration::from_secs(30);

/// A session, to look at.
#[derive(Clone, Debug)]
pub struct Session {
    pub(crate) id: SessionId,
    pub(crate) key: Key,
    pub(crate) settings: Settings,
    state: State,
    diagnostic: Diagnostic,
    neighbor: Option<Neighbor>,
    /// Its last packet said AdminDown. Kept when the neighbour is given up.
    neighbor_ended: bool,
    /// When the neighbour was heard last. Kept when the neighbour is given up.
    heard_at: Time,
    /// Since when the session has its state.
    since: Time,
    /// What our last packet said, P and F apart, and when the last periodic one was sent.
    said: Option<Packet>,
    sent_at: Time,
    /// The part of the interval after which the next packet is sent.
    jitter: f64,
    /// The intervals in force. They follow those that packets tell once the neighbour knows them.
    min_tx: Interval,
    min_rx: Interval,
    poll: Poll,
    /// A packet with P waits for its answer.
    asked: bool,
    /// How often the neighbour was asked for a missing packet, and when last.
    questions: u32,
    questioned_at: Time,
    /// Until then there may be moments in which nothing is sent or read.
    busy_until: Option<Time>,
    /// The neighbour has got another detection time since its last packet, because we were busy.
    is_excused: bool,
    counters: Counters,
    /// The time for which the set of sessions has it in its queue.
    pub(crate) queued: Option<Time>,
}

/// Packets of a session.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Packets sent.
    pub sent: u64,
    /// Packets taken.
    pub received: u64,
    /// How often the session went down after it had been up.
    pub failures: u64,
}

/// Whether we want to know that the neighbour has heard our intervals.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Poll {
    Idle,
    Running,
    /// The intervals have changed again: the next answer may be to those before.
    Outdated,
}

impl Session {
    pub(crate) fn new(id: SessionId, key: Key, settings: Settings, now: Time) -> Self {
        let mut session = Self {
            id,
            key,
            settings,
            state: State::Down,
            diagnostic: Diagnostic::NONE,
            neighbor: None,
            neighbor_ended: false,
            heard_at: now,
            since: now,
            said: None,
            sent_at: now,
            jitter: 1.0,
            min_tx: settings.min_tx,
            min_rx: settings.min_rx,
            poll: Poll::Idle,
            asked: false,
            questions: 0,
            questioned_at: now,
            busy_until: None,
            is_excused: false,
            counters: Counters::default(),
            queued: None,
        };
        session.min_tx = session.desired_min_tx();
        session
    }

    /// The session of a process that has ended. It goes on where that one stopped.
    pub(crate) fn resume(saved: &Saved, settings: Settings, now: Time) -> Self {
        let mut session = Self::new(saved.session, saved.key, settings, now);
        session.neighbor_ended = saved.neighbor_ended;
        if let Some(neighbor) = saved.neighbor.filter(|neighbor| neighbor.state == State::Up) {
            session.neighbor = Some(neighbor);
            session.state = State::Up;
            session.min_tx = settings.min_tx;
            // The intervals may have changed meanwhile.
            session.poll = Poll::Running;
        }
        session
    }

    // ---- what others may see ----------------------------------------------------------------

    /// Our discriminator.
    pub fn id(&self) -> SessionId {
        self.id
    }

    /// What it is between.
    pub fn key(&self) -> &Key {
        &self.key
    }

    /// How it is run.
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Its state.
    pub fn state(&self) -> State {
        self.state
    }

    /// Since when it has that state.
    pub fn since(&self) -> Time {
        self.since
    }

    /// Why it went down last.
    pub fn diagnostic(&self) -> Diagnostic {
        self.diagnostic
    }

    /// What the neighbour said last; `None` if it is not heard.
    pub fn neighbor(&self) -> Option<&Neighbor> {
        self.neighbor.as_ref()
    }

    /// The neighbour ended the session on purpose, and has not spoken since. While that is so, a
    /// session that is down says nothing about the path (RFC 5882 §3.2).
    pub fn neighbor_ended(&self) -> bool {
        self.neighbor_ended
    }

    /// Packets.
    pub fn counters(&self) -> Counters {
        self.counters
    }

    /// The longest time between two of our packets, as negotiated; `None`: none are sent.
    pub fn interval(&self) -> Option<Duration> {
        let Some(neighbor) = &self.neighbor else {
            return (!self.settings.passive).then(|| self.min_tx.duration());
        };
        let up = self.state == State::Up && neighbor.state == State::Up;
        let wanted =
            neighbor.min_rx > Interval::default() && !(neighbor.demand && up && !self.polling());
        wanted.then(|| self.min_tx.max(neighbor.min_rx).duration())
    }

    /// After how long without a packet the neighbour is given up, as negotiated; `None`: it is not
    /// heard.
    pub fn detection_time(&self) -> Option<Duration> {
        let (interval, multiplier) = (self.expected()?, self.neighbor?.multiplier);
        Some(match self.misses_one() {
            true => interval + LATE * (QUESTIONS + 1),
            false => interval * u32::from(multiplier.get()),
        })
    }

    /// The longest time between two packets of the neighbour.
    fn expected(&self) -> Option<Duration> {
        Some(self.min_rx.max(self.neighbor?.min_tx).duration())
    }

    /// Whether the neighbour does the same as [`Settings::sparing`] says.
    fn is_sparing(&self) -> bool {
        let ours = (self.settings.min_tx, self.settings.multiplier);
        self.settings.sparing
            && self.state == State::Up
            && self.neighbor.is_some_and(|it| (it.min_tx, it.multiplier) == ours)
    }

    /// Whether a single missing packet is asked for.
    fn misses_one(&self) -> bool {
        self.is_sparing() && self.min_rx < SLOW
    }

    /// Whether the neighbour has confirmed the present intervals. If it does not within a round trip, it may
    /// have given the session up without our hearing of it.
    pub fn is_confirmed(&self) -> bool {
        !self.polling()
    }

    /// Whether packets may be read when [something is due](crate::Sessions::poll_timeout), and not as they
    /// come: the neighbour asks for nothing that must be answered sooner.
    pub fn may_read_late(&self) -> bool {
        self.misses_one() && self.neighbor.is_some_and(|neighbor| neighbor.min_rx >= SLOW)
    }

    /// What another process needs to go on with it.
    pub fn save(&self) -> Saved {
        let neighbor = self.neighbor.filter(|_| self.state == State::Up);
        let neighbor_ended = self.neighbor_ended;
        Saved { session: self.id, key: self.key, neighbor, neighbor_ended }
    }

    // ---- inputs -----------------------------------------------------------------------------

    /// Takes a packet that came at that time (RFC 5880 §6.8.6). Returns why the state changed, if it did.
    pub(crate) fn packet(&mut self, packet: &Packet, at: Time) -> Option<Cause> {
        self.counters.received += 1;
        self.neighbor = Some(Neighbor {
            discriminator: packet.mine,
            state: packet.state,
            multiplier: packet.multiplier,
            min_tx: packet.min_tx,
            min_rx: packet.min_rx,
            demand: packet.demand,
        });
        self.neighbor_ended = packet.state == State::AdminDown;
        self.heard_at = at.max(self.heard_at);
        (self.questions, self.is_excused) = (0, false);
        if packet.answer {
            self.answered();
        }
        self.asked |= packet.poll;
        let heard = Cause::Heard(packet.state);
        let (state, diagnostic, cause) = match (self.state, packet.state) {
            (State::Init | State::Up, State::AdminDown) => {
                (State::Down, Diagnostic::NEIGHBOR_DOWN, Cause::NeighborAdminDown)
            }
            (State::Up, State::Down) => {
                let cause = Cause::NeighborDown(packet.diagnostic);
                (State::Down, Diagnostic::NEIGHBOR_DOWN, cause)
            }
            (State::Down, State::Down) => (State::Init, self.diagnostic, heard),
            (State::Down, State::Init) | (State::Init, State::Init | State::Up) => {
                (State::Up, Diagnostic::NONE, heard)
            }
            _ => return None,
        };
        self.enter(state, diagnostic, self.heard_at);
        Some(cause)
    }

    /// Gives the neighbour up if it was silent for too long.
    pub(crate) fn expire(&mut self, now: Time) -> Option<Cause> {
        if self.expires_at()? > now {
            return None;
        }
        self.neighbor = None;
        if !matches!(self.state, State::Init | State::Up) {
            return None;
        }
        self.enter(State::Down, Diagnostic::EXPIRED, now);
        Some(Cause::Expired(now.since(self.heard_at)))
    }

    /// Other settings. A session that is up stays so: a poll sequence tells the neighbour.
    pub(crate) fn change(&mut self, settings: Settings) {
        self.settings = settings;
        self.negotiate();
    }

    /// See [`Sessions::set_busy`](crate::Sessions::set_busy).
    pub(crate) fn set_busy(&mut self, is_busy: bool, now: Time) {
        // Only once: a row of short works must not hide that it is dead.
        if self.busy_until.is_some() && !is_busy && !std::mem::replace(&mut self.is_excused, true) {
            self.heard_at = now;
        }
        let is_busy = is_busy && self.state == State::Up && !self.settings.sparing;
        self.busy_until = is_busy.then(|| now + BUSY_MOST);
    }

    /// Ends the session on purpose.
    pub(crate) fn end(&mut self, now: Time) {
        // The neighbour names this session for a detection time more: keep that short.
        self.settings.multiplier = NonZeroU8::MIN;
        self.enter(State::AdminDown, Diagnostic::ADMIN_DOWN, now);
    }

    fn enter(&mut self, state: State, diagnostic: Diagnostic, now: Time) {
        if self.state == State::Up {
            self.counters.failures += u64::from(state == State::Down);
        }
        (self.state, self.diagnostic, self.since) = (state, diagnostic, now);
        self.negotiate();
    }

    // ---- intervals --------------------------------------------------------------------------

    /// What our packets tell as Desired Min TX Interval: slow while the session is not up.
    fn desired_min_tx(&self) -> Interval {
        match self.state {
            State::Up => self.settings.min_tx,
            _ => self.settings.idle_tx.max(self.settings.min_tx).max(SLOW),
        }
    }

    /// What our packets tell as Required Min RX Interval. A neighbour that may speak very seldom would need as
    /// long to bring the session up, if a packet is lost.
    fn wanted_min_rx(&self) -> Interval {
        match self.state {
            State::Up => self.settings.min_rx,
            _ if self.settings.sparing => self.settings.min_rx.min(SLOW),
            _ => self.settings.min_rx,
        }
    }

    /// What our packets tell as Detect Mult. The neighbour takes a new one at once (§6.8.12).
    fn multiplier(&self, now: Time) -> NonZeroU8 {
        let usual = self.settings.multiplier;
        let is_busy = self.busy_until.is_some_and(|until| now < until);
        let Some(interval) = self.interval().filter(|_| is_busy) else { return usual };
        let packets = u8::try_from(BUSY.as_micros() / interval.as_micros().max(1));
        NonZeroU8::new(packets.unwrap_or(u8::MAX)).map_or(usual, |packets| packets.max(usual))
    }

    /// Lets our intervals take effect (§6.8.3). While the session is up, what could make the
    /// neighbour miss packets, or us, waits until it has answered.
    fn negotiate(&mut self) {
        let wanted = (self.desired_min_tx(), self.wanted_min_rx());
        if self.state != State::Up {
            (self.min_tx, self.min_rx) = wanted;
            self.poll = Poll::Idle;
        } else if (self.min_tx, self.min_rx) != wanted {
            self.min_tx = self.min_tx.min(wanted.0);
            self.min_rx = self.min_rx.max(wanted.1);
            self.poll = if self.polling() { Poll::Outdated } else { Poll::Running };
        }
    }

    /// The neighbour has answered a poll.
    fn answered(&mut self) {
        match self.poll {
            Poll::Idle => {}
            Poll::Outdated => self.poll = Poll::Running,
            Poll::Running => {
                self.poll = Poll::Idle;
                (self.min_tx, self.min_rx) = (self.desired_min_tx(), self.wanted_min_rx());
            }
        }
    }

    fn polling(&self) -> bool {
        self.poll != Poll::Idle
    }

    // ---- time and packets -------------------------------------------------------------------

    /// When something is due.
    pub(crate) fn poll_timeout(&self) -> Option<Time> {
        [self.sends_at(), self.asks_at(), self.expires_at()].into_iter().flatten().min()
    }

    /// When the neighbour is given up: never before it was asked, even if we stood still meanwhile.
    fn expires_at(&self) -> Option<Time> {
        match self.misses_one() {
            true => (self.questions == QUESTIONS).then(|| self.questioned_at + LATE),
            false => Some(self.heard_at + self.detection_time()?),
        }
    }

    /// When the neighbour is asked for a missing packet.
    fn asks_at(&self) -> Option<Time> {
        match self.questions {
            _ if !self.misses_one() => None,
            0 => Some(self.heard_at + self.expected()? + LATE),
            QUESTIONS.. => None,
            _ => Some(self.questioned_at + LATE),
        }
    }

    /// Whether the next packet may leave now, since others do: up to a quarter of the interval early
    /// (§6.8.7).
    pub(crate) fn may_hurry(&self, now: Time) -> bool {
        self.is_sparing()
            && self.interval().is_some_and(|interval| self.sent_at + interval * 3 / 4 <= now)
    }

    /// Lets it leave.
    pub(crate) fn hurry(&mut self) {
        self.jitter = 0.75;
    }

    /// When the next periodic packet is due.
    fn sends_at(&self) -> Option<Time> {
        let interval = self.interval()?;
        Some(if self.said.is_none() {
            self.sent_at
        } else {
            self.sent_at + interval.mul_f64(self.jitter)
        })
    }

    /// The packet to send now, if there is one: an answer, something new, or what is due.
    pub(crate) fn transmit(&mut self, now: Time, random: &mut fastrand::Rng) -> Option<Packet> {
        if self.neighbor.is_none() && self.settings.passive {
            self.asked = false;
            return None;
        }
        let packet = Packet {
            state: self.state,
            diagnostic: self.diagnostic,
            poll: false,
            answer: false,
            independent: false,
            demand: false,
            multiplier: self.multiplier(now),
            mine: self.id.0,
            yours: self.neighbor.map(|neighbor| neighbor.discriminator),
            min_tx: self.desired_min_tx(),
            min_rx: self.wanted_min_rx(),
            min_echo_rx: Interval::default(),
        };
        let periodic = self.said != Some(packet) || self.sends_at().is_some_and(|at| at <= now);
        let answer = std::mem::take(&mut self.asked);
        let asks = self.asks_at().is_some_and(|at| at <= now);
        if !periodic && !answer && !asks {
            return None;
        }
        if asks {
            self.questions += 1;
            self.questioned_at = now;
        }
        self.said = Some(packet);
        self.counters.sent += 1;
        if periodic {
            self.sent_at = now;
            // §6.8.7: up to 25 % earlier; where one packet is all that the neighbour waits for, at
            // least 10 %.
            let latest = if self.settings.multiplier.get() == 1 { 0.9 } else { 1.0 };
            let by_chance = 0.75 + (latest - 0.75) * random.f64();
            self.jitter = if self.is_sparing() { 1.0 } else { by_chance };
        }
        Some(Packet { answer, poll: !answer && (asks || self.polling()), ..packet })
    }
}

/// A discriminator that nobody can guess.
pub(crate) fn discriminator(random: &mut fastrand::Rng) -> SessionId {
    SessionId(NonZeroU32::MIN.saturating_add(random.u32(..u32::MAX)))
}
