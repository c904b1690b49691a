//! The list of current sessions: for `show sess` and `shutdown session`, and to cancel sessions together with their
//! server.

use std::borrow::Borrow;
use std::hash::{Hash, Hasher};
use std::net::{Ipv6Addr, SocketAddr};
use std::sync::atomic::{AtomicU8, AtomicU32, AtomicU64, AtomicUsize, Ordering, fence};
use std::sync::{Arc, Mutex, OnceLock};
use std::task::{Context, Waker};

use proxy_io::clock::{self, Millis};
use proxy_io::lock::lock;
use proxy_io::timer::Cancellation;
use rustc_hash::FxHashSet;

use super::draining::Former;
use super::{Counters, Label, Process, ProxyState, ServerState};

/// Sessions by number, sharded so that threads rarely wait for each other.
#[derive(Debug, Default)]
pub struct ClientList {
    next: AtomicU64,
    parts: [Mutex<FxHashSet<ByNumber>>; 16],
}

/// A session that hashes and compares by its number. A map would store each number twice.
#[derive(Debug)]
struct ByNumber(Arc<Served>);

impl Borrow<u64> for ByNumber {
    fn borrow(&self) -> &u64 {
        &self.0.number
    }
}

impl Hash for ByNumber {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.0.number.hash(state);
    }
}

impl PartialEq for ByNumber {
    fn eq(&self, other: &Self) -> bool {
        self.0.number == other.0.number
    }
}

impl Eq for ByNumber {}

/// The handle through which other tasks see and control a client's session. Every client has one, idle ones too, so it
/// is kept small.
#[derive(Debug)]
pub struct Served {
    /// The session's number.
    pub number: u64,
    /// See [`Self::since`]. Six bytes last for 8,900 years.
    since: [u8; 6],
    /// See [`Self::client`].
    client: (Ipv6Addr, u16),
    /// The frontend that accepted the connection. Only its label, since a connection may outlive many reloads.
    pub front: Arc<Label>,
    /// The listener's counters (`option socket-stats`).
    pub socket: Option<Arc<Counters>>,
    /// [`ServerState::identity`] of the server; before there is one, [`ProxyState::identity`] of the backend or
    /// [`UNDECIDED`]; 0 between requests. Numeric ids would not do: a reload may renumber them.
    at: AtomicUsize,
    /// The low bits of the id of the session's generation. Each `add server` creates a generation.
    generation: AtomicU32,
    /// The thread that serves it.
    pub thread: u16,
    /// [`ACTIVE`], [`RELOAD_PENDING`], [`HAS_OLD_STREAMS`], [`CLOSING`] or [`ENDED`].
    state: AtomicU8,
    /// Why the request is cancelled, as the first character of a termination state; 0: it is not. May include
    /// [`WITH_SERVER`].
    cut: AtomicU8,
    waker: OnceLock<Waker>,
}

/// The timer of a session.
pub(crate) type Timer = proxy_io::timer::Timer<Served>;

/// The target of a session that has started a request but has no backend yet. No proxy or server has this identity.
const UNDECIDED: usize = 1;

/// Flag: the request is cancelled only because of its server.
const WITH_SERVER: u8 = 0x80;

/// The normal state: nothing is pending.
const SERVED: u8 = 0;
/// The task must end at once, without a response.
const ENDED: u8 = 1;
/// The session must close once it is idle.
const PARTING: u8 = 2;
/// The session must move to the active generation without waiting for a request.
const BEHIND: u8 = 3;
/// The session has moved to a new generation, but some of its streams use an older one.
const LAGGING: u8 = 4;

impl ClientList {
    fn part(&self, number: u64) -> &Mutex<FxHashSet<ByNumber>> {
        &self.parts[number as usize % self.parts.len()]
    }

    /// Registers a connection that this generation has accepted.
    pub fn enter(
        &self,
        generation: u64,
        front: &ProxyState,
        socket: Option<Arc<Counters>>,
        client: Option<SocketAddr>,
        thread: u32,
    ) -> Arc<Served> {
        let [since @ .., _, _] = clock::now().to_le_bytes();
        let served = Arc::new(Served {
            number: self.next.fetch_add(1, Ordering::Relaxed) + 1,
            since,
            client: match client {
                Some(SocketAddr::V4(client)) => (client.ip().to_ipv6_mapped(), client.port()),
                Some(SocketAddr::V6(client)) => (*client.ip(), client.port()),
                None => (Ipv6Addr::UNSPECIFIED, 0),
            },
            front: Arc::clone(&front.label),
            socket,
            at: AtomicUsize::new(UNDECIDED),
            generation: AtomicU32::new(generation as u32),
            // There are never that many threads.
            thread: u16::try_from(thread).unwrap_or(u16::MAX),
            state: AtomicU8::new(SERVED),
            cut: AtomicU8::new(0),
            waker: OnceLock::new(),
        });
        lock(self.part(served.number)).insert(ByNumber(Arc::clone(&served)));
        served
    }

    /// Removes a finished session.
    pub fn leave(&self, served: &Served) {
        lock(self.part(served.number)).remove(&served.number);
    }

    /// How many connections and streams there are.
    pub(crate) fn count(&self) -> usize {
        self.parts.iter().map(|part| lock(part).len()).sum()
    }

    /// The session with this number.
    pub fn get(&self, number: u64) -> Option<Arc<Served>> {
        lock(self.part(number)).get(&number).map(|it| Arc::clone(&it.0))
    }

    /// All sessions, the oldest first.
    pub fn all(&self) -> Vec<Arc<Served>> {
        self.those(|_| true)
    }

    /// The matching sessions, the oldest first.
    fn those(&self, is_wanted: impl Fn(&Served) -> bool) -> Vec<Arc<Served>> {
        let mut those = Vec::new();
        for part in &self.parts {
            those.extend(lock(part).iter().map(|it| &it.0).filter(|it| is_wanted(it)).cloned());
        }
        those.sort_by_key(|served| served.number);
        those
    }

    /// Cancels the sessions of generations older than `before`, or of all, except those between requests. Returns their
    /// number.
    pub fn hard_stop(&self, before: Option<u64>) -> usize {
        let all = self.those(|it| it.at() != 0 && before.is_none_or(|before| it.is_older(before)));
        // The youngest first, so that a queued session does not get the slot of a cancelled one.
        all.iter().rev().for_each(|served| served.cancel(b'K'));
        all.len()
    }

    /// Cancels all current sessions of a server. `cause` is the first character of the termination state.
    pub fn cut_with(&self, server: &ServerState, cause: u8) {
        self.cut_since(server, cause, 0);
    }

    /// Like `cancel_on_server`, but spares sessions of generations before `first`.
    pub(crate) fn cut_since(&self, server: &ServerState, cause: u8, first: u64) {
        let at = server.identity();
        let is_meant = |it: &Served| it.at() == at && (first == 0 || !it.is_older(first));
        // Collect all before cancelling any, so that a session that inherits a freed slot is not included.
        self.those(is_meant).iter().for_each(|served| served.cut_with_server(cause));
    }
}

/// Removes a session from the list when it is dropped.
#[derive(Debug)]
pub(crate) struct Listed(Arc<Process>, Arc<Served>);

impl Listed {
    /// Takes over a session that was [registered](SessionList::register).
    pub(crate) fn new(process: Arc<Process>, served: Arc<Served>) -> Self {
        Self(process, served)
    }
}

impl Drop for Listed {
    fn drop(&mut self) {
        self.0.clients.leave(&self.1);
    }
}

impl Served {
    /// When the connection was accepted.
    pub fn since(&self) -> Millis {
        let mut bytes = [0; 8];
        bytes[..6].copy_from_slice(&self.since);
        Millis::from_le_bytes(bytes)
    }

    /// The client's address; `None` for a Unix socket.
    pub fn client(&self) -> Option<SocketAddr> {
        let (address, port) = self.client;
        (!address.is_unspecified()).then(|| SocketAddr::new(address.to_canonical(), port))
    }

    /// Records that the session has moved to this generation.
    pub(crate) fn goes_by(&self, generation: u64) {
        self.generation.store(generation as u32, Ordering::Relaxed);
    }

    /// Whether the session's generation is older than this one.
    pub fn is_older(&self, than: u64) -> bool {
        (than as u32).wrapping_sub(self.generation.load(Ordering::Relaxed)).cast_signed() > 0
    }

    /// Records that another request has started to arrive.
    pub(crate) fn goes_on(&self) {
        self.at.store(UNDECIDED, Ordering::Relaxed);
    }

    /// Records the session's backend, and its server if it has one.
    pub fn goes_to(&self, back: &ProxyState, server: Option<&ServerState>) {
        let at = server.map_or_else(|| back.identity(), ServerState::identity);
        self.at.store(at, Ordering::Release);
    }

    /// Records that the request is over, and clears its cancellation.
    pub fn goes_nowhere(&self) {
        self.at.store(0, Ordering::Relaxed);
        self.cut.store(0, Ordering::Relaxed);
    }

    /// [`ServerState::identity`] of its server, or else [`ProxyState::identity`] of its backend, if it has one.
    pub fn at(&self) -> usize {
        self.at.load(Ordering::Acquire)
    }

    /// Notifies the session of a reload, which it may not have noticed.
    pub fn remind(&self) {
        self.change(SERVED, BEHIND);
        self.wake();
    }

    /// Whether the session was [notified](Self::notify_reload) of a reload and has not fully moved to the new
    /// generation.
    pub(crate) fn is_left_behind(&self, former: &Former) -> bool {
        match self.state.load(Ordering::Relaxed) {
            SERVED => false,
            LAGGING => true,
            _ => self.is_older(former.before.load(Ordering::Relaxed)),
        }
    }

    /// Called after moving to a new generation: a notified session keeps draining as long as it `has_old` streams.
    pub(crate) fn stay_with_streams(&self, has_old: impl FnOnce() -> bool) {
        if let state @ (BEHIND | LAGGING) = self.state.load(Ordering::Relaxed) {
            self.change(state, if has_old() { LAGGING } else { SERVED });
        }
    }

    /// Whether the session was [notified](Self::notify_reload) of a reload since the last call.
    pub(crate) fn take_reminder(&self) -> bool {
        self.state.load(Ordering::Relaxed) == BEHIND && self.change(BEHIND, SERVED)
    }

    fn change(&self, from: u8, to: u8) -> bool {
        self.state.compare_exchange(from, to, Ordering::Relaxed, Ordering::Relaxed).is_ok()
    }

    /// Makes the session close once it is idle, because the process stops or the session is draining.
    pub fn part(&self) {
        let part = |state| (state != ENDED).then_some(PARTING);
        if self.state.fetch_update(Ordering::Relaxed, Ordering::Relaxed, part).is_ok() {
            self.wake();
        }
    }

    /// Whether the session must close once it is idle.
    pub fn is_parting(&self) -> bool {
        self.state.load(Ordering::Relaxed) == PARTING
    }

    /// Ends the session at once, without a response.
    pub fn end(&self) {
        self.state.store(ENDED, Ordering::Relaxed);
        self.wake();
    }

    /// Whether the task must end at once. If not, it is woken when it must.
    pub fn is_ended(&self, context: &Context<'_>) -> bool {
        self.wake_up(context);
        self.state.load(Ordering::Relaxed) == ENDED
    }

    /// Wakes the task so that it checks its state again.
    fn wake(&self) {
        fence(Ordering::SeqCst);
        if let Some(waker) = self.waker.get() {
            waker.wake_by_ref();
        }
    }

    /// Registers the task to be woken when its state changes.
    fn wake_up(&self, context: &Context<'_>) {
        if self.waker.get().is_none() {
            let _ = self.waker.set(context.waker().clone());
            fence(Ordering::SeqCst);
        }
    }

    /// Cancels the request because of its server, unless it is already cancelled.
    fn cut_with_server(&self, cause: u8) {
        let cut = cause | WITH_SERVER;
        let _ = self.cut.compare_exchange(0, cut, Ordering::Relaxed, Ordering::Relaxed);
        self.wake();
    }

    /// Whether the request is cancelled only because of its server.
    pub(crate) fn has_lost_server(&self) -> bool {
        self.cut.load(Ordering::Relaxed) & WITH_SERVER != 0
    }

    /// Clears a cancellation that was due to the previous server, because the request is retried.
    pub(crate) fn outlive_server(&self) {
        let spared = |cut| (cut & WITH_SERVER != 0).then_some(0);
        let _ = self.cut.fetch_update(Ordering::Relaxed, Ordering::Relaxed, spared);
    }
}

impl Cancellation for Served {
    fn cancel(&self, cause: u8) {
        self.cut.store(cause, Ordering::Relaxed);
        self.wake();
    }

    fn cause(&self) -> Option<u8> {
        Some(self.cut.load(Ordering::Relaxed) & !WITH_SERVER).filter(|cause| *cause != 0)
    }

    fn poll_cancelled(&self, context: &Context<'_>) -> bool {
        self.wake_up(context);
        self.cause().is_some()
    }
}
