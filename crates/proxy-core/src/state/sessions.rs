//! Who is being served: for `show sess` and `shutdown session`, and for sessions that end with their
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

/// Connections by their numbers, in several parts, so that threads rarely wait for each other.
#[derive(Debug, Default)]
pub struct ClientList {
    next: AtomicU64,
    parts: [Mutex<FxHashSet<ByNumber>>; 16],
}

/// A connection that is found by its number. A map would keep each number twice.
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

/// A client's connection. There is one for every client, idle ones too: it is kept small.
#[derive(Debug)]
pub struct Served {
    /// Its number.
    pub number: u64,
    /// See [`Self::since`]. Six bytes last for 8,900 years.
    since: [u8; 6],
    /// See [`Self::client`].
    client: (Ipv6Addr, u16),
    /// The frontend that has accepted it. Not all of that: it may stay over many reloads.
    pub front: Arc<Label>,
    /// What its socket counts (`option socket-stats`).
    pub socket: Option<Arc<Counters>>,
    /// [`ServerState::identity`] of its server; before it has one [`ProxyState::identity`] of its backend, or
    /// [`UNDECIDED`]; 0 between two requests. Their numbers would not do: a reload may count them anew.
    at: AtomicUsize,
    /// The low bits of the number of the configuration that it goes by. Each `add server` makes another one.
    generation: AtomicU32,
    /// The thread that serves it.
    pub thread: u16,
    /// [`SERVED`], [`BEHIND`], [`LAGGING`], [`PARTING`] or [`ENDED`].
    state: AtomicU8,
    /// Why its request is to end: the log's letter; 0: it is not. It may have [`WITH_SERVER`] too.
    cut: AtomicU8,
    waker: OnceLock<Waker>,
}

/// The timer of a session.
pub(crate) type Timer = proxy_io::timer::Timer<Served>;

/// Where a client is that has begun something, and has no backend yet. It is the identity of nothing.
const UNDECIDED: usize = 1;

/// A request is cut for the server that it is at, and for no other reason.
const WITH_SERVER: u8 = 0x80;

/// Nothing is wanted of it.
const SERVED: u8 = 0;
/// Its task is to end without a word.
const ENDED: u8 = 1;
/// It is to end if nothing is asked of us.
const PARTING: u8 = 2;
/// It is to go over to the configuration in force without waiting for a request.
const BEHIND: u8 = 3;
/// It has gone over to a new configuration, but some of its streams go by a former one.
const LAGGING: u8 = 4;

impl ClientList {
    fn part(&self, number: u64) -> &Mutex<FxHashSet<ByNumber>> {
        &self.parts[number as usize % self.parts.len()]
    }

    /// A connection was accepted by the configuration with this number.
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
            // There are never so many.
            thread: u16::try_from(thread).unwrap_or(u16::MAX),
            state: AtomicU8::new(SERVED),
            cut: AtomicU8::new(0),
            waker: OnceLock::new(),
        });
        lock(self.part(served.number)).insert(ByNumber(Arc::clone(&served)));
        served
    }

    /// It is over.
    pub fn leave(&self, served: &Served) {
        lock(self.part(served.number)).remove(&served.number);
    }

    /// How many connections and streams there are.
    pub(crate) fn count(&self) -> usize {
        self.parts.iter().map(|part| lock(part).len()).sum()
    }

    /// One of them.
    pub fn get(&self, number: u64) -> Option<Arc<Served>> {
        lock(self.part(number)).get(&number).map(|it| Arc::clone(&it.0))
    }

    /// All of them, the oldest first.
    pub fn all(&self) -> Vec<Arc<Served>> {
        self.those(|_| true)
    }

    /// Those that are wanted, the oldest first.
    fn those(&self, is_wanted: impl Fn(&Served) -> bool) -> Vec<Arc<Served>> {
        let mut those = Vec::new();
        for part in &self.parts {
            those.extend(lock(part).iter().map(|it| &it.0).filter(|it| is_wanted(it)).cloned());
        }
        those.sort_by_key(|served| served.number);
        those
    }

    /// Ends all that go by a configuration before this one, or by any, but not between two requests; returns how many they are.
    pub fn hard_stop(&self, before: Option<u64>) -> usize {
        let all = self.those(|it| it.at() != 0 && before.is_none_or(|before| it.is_older(before)));
        // The youngest first: nobody in a queue is to get the slot of one that ends.
        all.iter().rev().for_each(|served| served.cancel(b'K'));
        all.len()
    }

    /// Ends all that a server serves now; `cause`: the log's letter.
    pub fn cut_with(&self, server: &ServerState, cause: u8) {
        self.cut_since(server, cause, 0);
    }

    /// Likewise, but not those of configurations before the `first` one.
    pub(crate) fn cut_since(&self, server: &ServerState, cause: u8, first: u64) {
        let at = server.identity();
        let is_meant = |it: &Served| it.at() == at && (first == 0 || !it.is_older(first));
        // All are found before one ends: who gets its slot then is not among them.
        self.those(is_meant).iter().for_each(|served| served.cut_with_server(cause));
    }
}

/// The place of somebody who is served, until it is dropped.
#[derive(Debug)]
pub(crate) struct Listed(Arc<Process>, Arc<Served>);

impl Listed {
    /// It was [entered](ClientList::enter).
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
    /// When it was accepted.
    pub fn since(&self) -> Millis {
        let mut bytes = [0; 8];
        bytes[..6].copy_from_slice(&self.since);
        Millis::from_le_bytes(bytes)
    }

    /// Its client; `None`: of a unix socket.
    pub fn client(&self) -> Option<SocketAddr> {
        let (address, port) = self.client;
        (!address.is_unspecified()).then(|| SocketAddr::new(address.to_canonical(), port))
    }

    /// It has gone over to the configuration with this number.
    pub(crate) fn goes_by(&self, generation: u64) {
        self.generation.store(generation as u32, Ordering::Relaxed);
    }

    /// Whether it goes by a configuration before the one with this number.
    pub fn is_older(&self, than: u64) -> bool {
        (than as u32).wrapping_sub(self.generation.load(Ordering::Relaxed)).cast_signed() > 0
    }

    /// Another request begins to come.
    pub(crate) fn goes_on(&self) {
        self.at.store(UNDECIDED, Ordering::Relaxed);
    }

    /// It has got a backend, and perhaps a server.
    pub fn goes_to(&self, back: &ProxyState, server: Option<&ServerState>) {
        let at = server.map_or_else(|| back.identity(), ServerState::identity);
        self.at.store(at, Ordering::Release);
    }

    /// Its request is over, and what was to end with it.
    pub fn goes_nowhere(&self) {
        self.at.store(0, Ordering::Relaxed);
        self.cut.store(0, Ordering::Relaxed);
    }

    /// [`ServerState::identity`] of its server, or else [`ProxyState::identity`] of its backend, if it has one.
    pub fn at(&self) -> usize {
        self.at.load(Ordering::Acquire)
    }

    /// There was a reload, which it may not have noticed.
    pub fn remind(&self) {
        self.change(SERVED, BEHIND);
        self.wake();
    }

    /// Whether it was [reminded](Self::remind) of a reload, and has not gone over.
    pub(crate) fn is_left_behind(&self, former: &Former) -> bool {
        match self.state.load(Ordering::Relaxed) {
            SERVED => false,
            LAGGING => true,
            _ => self.is_older(former.before.load(Ordering::Relaxed)),
        }
    }

    /// It has gone over, but once reminded it is left behind for as long as it `has_old` streams.
    pub(crate) fn stay_with_streams(&self, has_old: impl FnOnce() -> bool) {
        if let state @ (BEHIND | LAGGING) = self.state.load(Ordering::Relaxed) {
            self.change(state, if has_old() { LAGGING } else { SERVED });
        }
    }

    /// Whether it was [reminded](Self::remind) since this was last asked.
    pub(crate) fn take_reminder(&self) -> bool {
        self.state.load(Ordering::Relaxed) == BEHIND && self.change(BEHIND, SERVED)
    }

    fn change(&self, from: u8, to: u8) -> bool {
        self.state.compare_exchange(from, to, Ordering::Relaxed, Ordering::Relaxed).is_ok()
    }

    /// The process stops, or a reload has left it behind: it ends when nothing is asked of us any more.
    pub fn part(&self) {
        let part = |state| (state != ENDED).then_some(PARTING);
        if self.state.fetch_update(Ordering::Relaxed, Ordering::Relaxed, part).is_ok() {
            self.wake();
        }
    }

    /// Whether it is to end when nothing is asked of us.
    pub fn is_parting(&self) -> bool {
        self.state.load(Ordering::Relaxed) == PARTING
    }

    /// Ends it at once, without a word.
    pub fn end(&self) {
        self.state.store(ENDED, Ordering::Relaxed);
        self.wake();
    }

    /// Whether its task is to end at once. If not, the task is woken when it is.
    pub fn is_ended(&self, context: &Context<'_>) -> bool {
        self.wake_up(context);
        self.state.load(Ordering::Relaxed) == ENDED
    }

    /// The task looks again at what is wanted of it.
    fn wake(&self) {
        fence(Ordering::SeqCst);
        if let Some(waker) = self.waker.get() {
            waker.wake_by_ref();
        }
    }

    /// This task is woken when something is wanted of it.
    fn wake_up(&self, context: &Context<'_>) {
        if self.waker.get().is_none() {
            let _ = self.waker.set(context.waker().clone());
            fence(Ordering::SeqCst);
        }
    }

    /// Likewise, for the server that it is at. Another reason goes first.
    fn cut_with_server(&self, cause: u8) {
        let cut = cause | WITH_SERVER;
        let _ = self.cut.compare_exchange(0, cut, Ordering::Relaxed, Ordering::Relaxed);
        self.wake();
    }

    /// Whether it is to end only for the server that it is at.
    pub(crate) fn has_lost_server(&self) -> bool {
        self.cut.load(Ordering::Relaxed) & WITH_SERVER != 0
    }

    /// Its request is sent again: it need not end with the sessions of the server that it was at.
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
