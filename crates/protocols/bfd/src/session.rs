//! One session: its state machine (RFC 5880 §6.8), without a clock or timers of its own.
//!
//! The next transmission and the detection deadline are computed from the current state instead of being stored as
//! timers, so a changed interval takes effect automatically.

use std::num::{NonZeroU8, NonZeroU32};
use std::time::Duration;

use vrrp::Time;

use crate::io::{Cause, Key, Neighbor, Saved, SessionId, Settings};
use crate::packet::{Diagnostic, Interval, Packet, State};

/// The minimum transmit interval of a session that is not up (RFC 5880 §6.8.3).
const SLOW_INTERVAL: Interval = Interval::from_millis(1000);
/// With [`Settings::sparing`], a packet counts as missing when it is this late. After the same time without a response,
/// the poll is repeated or the session expires.
const POLL_TIMEOUT: Duration = Duration::from_millis(20);
/// The number of polls for a missing packet.
const MAX_POLLS: u32 = 2;
/// The detection time that we request while we are busy, as far as the multiplier can express it.
const BUSY_DETECTION_TIME: Duration = Duration::from_secs(2);
/// The busy state ends after this time at the latest.
const MAX_BUSY_TIME: Duration = Duration::from_secs(30);

/// A BFD session. Callers can only read it.
#[derive(Clone, Debug)]
pub struct Session {
    pub(crate) id: SessionId,
    pub(crate) key: Key,
    pub(crate) settings: Settings,
    state: State,
    diagnostic: Diagnostic,
    neighbor: Option<Neighbor>,
    /// The neighbour's last state was AdminDown. Kept when the detection time expires.
    neighbor_ended: bool,
    /// When the last packet arrived. Kept when the detection time expires.
    received_at: Time,
    /// When the state last changed.
    since: Time,
    /// Our last packet without its P and F bits, and when the last periodic one was sent.
    last_sent: Option<Packet>,
    sent_at: Time,
    /// The fraction of the interval after which the next packet is sent.
    jitter: f64,
    /// The active intervals. They follow the advertised ones once the neighbour has confirmed those.
    min_tx: Interval,
    min_rx: Interval,
    poll: Poll,
    /// A received poll awaits our Final packet.
    owes_final: bool,
    /// The number of polls sent for a missing packet, and the time of the last.
    polls_sent: u32,
    polled_at: Time,
    /// Until this time, the process may pause sending and receiving.
    busy_until: Option<Time>,
    /// The detection time was restarted since the last packet, because we were busy.
    is_detection_extended: bool,
    counters: Counters,
    /// The time of this session's entry in the timer queue.
    pub(crate) queued: Option<Time>,
}

/// The counters of a session.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    pub sent: u64,
    pub received: u64,
    /// How often the session went down after it had been up.
    pub failures: u64,
}

/// The state of our poll sequence, which confirms changed intervals.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Poll {
    Idle,
    Running,
    /// The intervals have changed again, so the next Final packet may confirm the previous ones.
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
            received_at: now,
            since: now,
            last_sent: None,
            sent_at: now,
            jitter: 1.0,
            min_tx: settings.min_tx,
            min_rx: settings.min_rx,
            poll: Poll::Idle,
            owes_final: false,
            polls_sent: 0,
            polled_at: now,
            busy_until: None,
            is_detection_extended: false,
            counters: Counters::default(),
            queued: None,
        };
        session.min_tx = session.desired_min_tx();
        session
    }

    /// Resumes a session that an earlier process saved.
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

    // ---- accessors --------------------------------------------------------------------------

    /// Our discriminator.
    pub fn id(&self) -> SessionId {
        self.id
    }

    pub fn key(&self) -> &Key {
        &self.key
    }

    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    pub fn state(&self) -> State {
        self.state
    }

    /// When the state last changed.
    pub fn since(&self) -> Time {
        self.since
    }

    /// Why the session last went down.
    pub fn diagnostic(&self) -> Diagnostic {
        self.diagnostic
    }

    /// The values in the neighbour's last packet, or `None` if none arrived within the detection time.
    pub fn neighbor(&self) -> Option<&Neighbor> {
        self.neighbor.as_ref()
    }

    /// Whether the neighbour's last packet had the state AdminDown. If so, a session that is down does not indicate a
    /// path failure (RFC 5882 §3.2).
    pub fn neighbor_ended(&self) -> bool {
        self.neighbor_ended
    }

    pub fn counters(&self) -> Counters {
        self.counters
    }

    /// The negotiated transmit interval, or `None` if no periodic packets are sent.
    pub fn interval(&self) -> Option<Duration> {
        let Some(neighbor) = &self.neighbor else {
            return (!self.settings.passive).then(|| self.min_tx.duration());
        };
        let up = self.state == State::Up && neighbor.state == State::Up;
        let wanted =
            neighbor.min_rx > Interval::default() && !(neighbor.demand && up && !self.polling());
        wanted.then(|| self.min_tx.max(neighbor.min_rx).duration())
    }

    /// The negotiated detection time, or `None` if no packets are arriving.
    pub fn detection_time(&self) -> Option<Duration> {
        let (interval, multiplier) = (self.receive_interval()?, self.neighbor?.multiplier);
        Some(match self.polls_on_loss() {
            true => interval + POLL_TIMEOUT * (MAX_POLLS + 1),
            false => interval * u32::from(multiplier.get()),
        })
    }

    /// The neighbour's negotiated transmit interval.
    fn receive_interval(&self) -> Option<Duration> {
        Some(self.min_rx.max(self.neighbor?.min_tx).duration())
    }

    /// Whether [`Settings::sparing`] is in effect, which requires a neighbour with the same intervals.
    fn is_sparing(&self) -> bool {
        let ours = (self.settings.min_tx, self.settings.multiplier);
        self.settings.sparing
            && self.state == State::Up
            && self.neighbor.is_some_and(|it| (it.min_tx, it.multiplier) == ours)
    }

    /// Whether a single missing packet triggers a poll.
    fn polls_on_loss(&self) -> bool {
        self.is_sparing() && self.min_rx < SLOW_INTERVAL
    }

    /// Whether the neighbour has confirmed the current intervals. If it does not within a round trip, it may have taken
    /// the session down without our knowledge.
    pub fn is_confirmed(&self) -> bool {
        !self.polling()
    }

    /// Whether packets may be read at the [next timeout](crate::Sessions::poll_timeout) instead of on arrival, because
    /// the neighbour needs no earlier response.
    pub fn may_read_late(&self) -> bool {
        self.polls_on_loss()
            && self.neighbor.is_some_and(|neighbor| neighbor.min_rx >= SLOW_INTERVAL)
    }

    /// The state that another process needs to resume the session.
    pub fn save(&self) -> Saved {
        let neighbor = self.neighbor.filter(|_| self.state == State::Up);
        let neighbor_ended = self.neighbor_ended;
        Saved { session: self.id, key: self.key, neighbor, neighbor_ended }
    }

    // ---- inputs -----------------------------------------------------------------------------

    /// Handles a packet that arrived at `at` (RFC 5880 §6.8.6). Returns the cause if the state changed.
    pub(crate) fn packet(&mut self, packet: &Packet, at: Time) -> Option<Cause> {
        self.counters.received += 1;
        self.neighbor = Some(Neighbor {
            discriminator: packet.my_discriminator,
            state: packet.state,
            multiplier: packet.multiplier,
            min_tx: packet.min_tx,
            min_rx: packet.min_rx,
            demand: packet.demand,
        });
        self.neighbor_ended = packet.state == State::AdminDown;
        self.received_at = at.max(self.received_at);
        (self.polls_sent, self.is_detection_extended) = (0, false);
        if packet.is_final {
            self.handle_final();
        }
        self.owes_final |= packet.poll;
        let received = Cause::Heard(packet.state);
        let (state, diagnostic, cause) = match (self.state, packet.state) {
            (State::Init | State::Up, State::AdminDown) => {
                (State::Down, Diagnostic::NEIGHBOR_DOWN, Cause::NeighborAdminDown)
            }
            (State::Up, State::Down) => {
                let cause = Cause::NeighborDown(packet.diagnostic);
                (State::Down, Diagnostic::NEIGHBOR_DOWN, cause)
            }
            (State::Down, State::Down) => (State::Init, self.diagnostic, received),
            (State::Down, State::Init) | (State::Init, State::Init | State::Up) => {
                (State::Up, Diagnostic::NONE, received)
            }
            _ => return None,
        };
        self.enter(state, diagnostic, self.received_at);
        Some(cause)
    }

    /// Takes the session down if the detection time has expired.
    pub(crate) fn expire(&mut self, now: Time) -> Option<Cause> {
        if self.expires_at()? > now {
            return None;
        }
        self.neighbor = None;
        if !matches!(self.state, State::Init | State::Up) {
            return None;
        }
        self.enter(State::Down, Diagnostic::EXPIRED, now);
        Some(Cause::Expired(now.since(self.received_at)))
    }

    /// Applies new settings. A session that is up stays up, and informs the neighbour with a poll sequence.
    pub(crate) fn change(&mut self, settings: Settings) {
        self.settings = settings;
        self.negotiate();
    }

    /// See [`Sessions::set_busy`](crate::Sessions::set_busy).
    pub(crate) fn set_busy(&mut self, is_busy: bool, now: Time) {
        // Restart the detection time only once: repeated short busy periods must not hide a dead neighbour.
        if self.busy_until.is_some()
            && !is_busy
            && !std::mem::replace(&mut self.is_detection_extended, true)
        {
            self.received_at = now;
        }
        let is_busy = is_busy && self.state == State::Up && !self.settings.sparing;
        self.busy_until = is_busy.then(|| now + MAX_BUSY_TIME);
    }

    /// Shuts the session down administratively.
    pub(crate) fn end(&mut self, now: Time) {
        // The neighbour keeps our discriminator for one more detection time, so make that short.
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

    /// The advertised Desired Min TX Interval. It is slow while the session is not up.
    fn desired_min_tx(&self) -> Interval {
        match self.state {
            State::Up => self.settings.min_tx,
            _ => self.settings.idle_tx.max(self.settings.min_tx).max(SLOW_INTERVAL),
        }
    }

    /// The advertised Required Min RX Interval. A very long one would delay bringing the session up after a lost
    /// packet.
    fn required_min_rx(&self) -> Interval {
        match self.state {
            State::Up => self.settings.min_rx,
            _ if self.settings.sparing => self.settings.min_rx.min(SLOW_INTERVAL),
            _ => self.settings.min_rx,
        }
    }

    /// The advertised Detect Mult. The neighbour applies a change at once (§6.8.12).
    fn multiplier(&self, now: Time) -> NonZeroU8 {
        let usual = self.settings.multiplier;
        let is_busy = self.busy_until.is_some_and(|until| now < until);
        let Some(interval) = self.interval().filter(|_| is_busy) else { return usual };
        let packets = u8::try_from(BUSY_DETECTION_TIME.as_micros() / interval.as_micros().max(1));
        NonZeroU8::new(packets.unwrap_or(u8::MAX)).map_or(usual, |packets| packets.max(usual))
    }

    /// Applies our intervals (§6.8.3). While the session is up, a change that could cause a timeout on either side
    /// waits for the neighbour's Final packet.
    fn negotiate(&mut self) {
        let wanted = (self.desired_min_tx(), self.required_min_rx());
        if self.state != State::Up {
            (self.min_tx, self.min_rx) = wanted;
            self.poll = Poll::Idle;
        } else if (self.min_tx, self.min_rx) != wanted {
            self.min_tx = self.min_tx.min(wanted.0);
            self.min_rx = self.min_rx.max(wanted.1);
            self.poll = if self.polling() { Poll::Outdated } else { Poll::Running };
        }
    }

    /// Handles the response to our poll.
    fn handle_final(&mut self) {
        match self.poll {
            Poll::Idle => {}
            Poll::Outdated => self.poll = Poll::Running,
            Poll::Running => {
                self.poll = Poll::Idle;
                (self.min_tx, self.min_rx) = (self.desired_min_tx(), self.required_min_rx());
            }
        }
    }

    fn polling(&self) -> bool {
        self.poll != Poll::Idle
    }

    // ---- time and packets -------------------------------------------------------------------

    /// The next deadline.
    pub(crate) fn poll_timeout(&self) -> Option<Time> {
        [self.sends_at(), self.polls_at(), self.expires_at()].into_iter().flatten().min()
    }

    /// When the session expires. A sparing session always polls first, even if this process has stalled.
    fn expires_at(&self) -> Option<Time> {
        match self.polls_on_loss() {
            true => (self.polls_sent == MAX_POLLS).then(|| self.polled_at + POLL_TIMEOUT),
            false => Some(self.received_at + self.detection_time()?),
        }
    }

    /// When to poll for a missing packet.
    fn polls_at(&self) -> Option<Time> {
        match self.polls_sent {
            _ if !self.polls_on_loss() => None,
            0 => Some(self.received_at + self.receive_interval()? + POLL_TIMEOUT),
            MAX_POLLS.. => None,
            _ => Some(self.polled_at + POLL_TIMEOUT),
        }
    }

    /// Whether the next packet may be sent now, together with others. It may be early by a quarter of the interval
    /// (§6.8.7).
    pub(crate) fn may_send_early(&self, now: Time) -> bool {
        self.is_sparing()
            && self.interval().is_some_and(|interval| self.sent_at + interval * 3 / 4 <= now)
    }

    /// Makes the next packet due as early as allowed.
    pub(crate) fn advance_transmit(&mut self) {
        self.jitter = 0.75;
    }

    /// When the next periodic packet is due.
    fn sends_at(&self) -> Option<Time> {
        let interval = self.interval()?;
        Some(if self.last_sent.is_none() {
            self.sent_at
        } else {
            self.sent_at + interval.mul_f64(self.jitter)
        })
    }

    /// The packet to send now, if any: a response to a poll, a change, or a periodic packet.
    pub(crate) fn transmit(&mut self, now: Time, random: &mut fastrand::Rng) -> Option<Packet> {
        if self.neighbor.is_none() && self.settings.passive {
            self.owes_final = false;
            return None;
        }
        let packet = Packet {
            state: self.state,
            diagnostic: self.diagnostic,
            poll: false,
            is_final: false,
            independent: false,
            demand: false,
            multiplier: self.multiplier(now),
            my_discriminator: self.id.0,
            your_discriminator: self.neighbor.map(|neighbor| neighbor.discriminator),
            min_tx: self.desired_min_tx(),
            min_rx: self.required_min_rx(),
            min_echo_rx: Interval::default(),
        };
        let periodic =
            self.last_sent != Some(packet) || self.sends_at().is_some_and(|at| at <= now);
        let is_final = std::mem::take(&mut self.owes_final);
        let is_poll_due = self.polls_at().is_some_and(|at| at <= now);
        if !periodic && !is_final && !is_poll_due {
            return None;
        }
        if is_poll_due {
            self.polls_sent += 1;
            self.polled_at = now;
        }
        self.last_sent = Some(packet);
        self.counters.sent += 1;
        if periodic {
            self.sent_at = now;
            // §6.8.7: reduce the interval by up to 25%, and by at least 10% if the multiplier is 1.
            let latest = if self.settings.multiplier.get() == 1 { 0.9 } else { 1.0 };
            let random_jitter = 0.75 + (latest - 0.75) * random.f64();
            self.jitter = if self.is_sparing() { 1.0 } else { random_jitter };
        }
        Some(Packet { is_final, poll: !is_final && (is_poll_due || self.polling()), ..packet })
    }
}

/// A random discriminator.
pub(crate) fn discriminator(random: &mut fastrand::Rng) -> SessionId {
    SessionId(NonZeroU32::MIN.saturating_add(random.u32(..u32::MAX)))
}
