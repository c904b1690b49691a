//! The list of current sessions: for `show sess` and `shutdown session`, and to cancel sessions together with their
//! server.

use std::borrow::Borrow;
use std::hash::{Hash, Hasher};
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::atomic::{AtomicU8, AtomicU32, AtomicU64, AtomicUsize, Ordering, fence};
use std::sync::{Arc, Mutex, OnceLock};
use std::task::{Context, Waker};

use proxy_io::clock::{self, Millis};
use proxy_io::lock::lock;
use proxy_io::timer::Cancellation;
use rustc_hash::FxHashSet;
use sample::termination::Cause;
use sorting::Arrange as _;

use super::draining::DrainState;
use super::{Counters, Process, ProxyLabel, ProxyState, ServerState};

/// Sessions by number, sharded so that threads rarely wait for each other.
#[derive(Debug, Default)]
pub struct SessionList {
    next: AtomicU64,
    shards: [Mutex<FxHashSet<ByNumber>>; 16],
}

/// A session that hashes and compares by its number. A map would store each number twice.
#[derive(Debug)]
struct ByNumber(Arc<SessionHandle>);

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
pub struct SessionHandle {
    pub number: u64,
    /// See [`Self::since`]. Five bytes last for 34 years.
    since: [u8; 5],
    /// [`IS_LEAVING`] and [`AWAITS_LEAVING`].
    leaving: AtomicU8,
    /// See [`Self::client`].
    client: (Ipv6Addr, u16),
    /// The frontend that accepted the connection. Only its label, since a connection may outlive many reloads.
    pub front: Arc<ProxyLabel>,
    /// Where the client is connected.
    pub endpoint: Option<Arc<LocalEndpoint>>,
    /// [`ServerState::identity`] of the server; before there is one, [`ProxyState::identity`] of the backend or
    /// [`UNDECIDED`]; 0 between requests. Numeric ids would not do: a reload may renumber them.
    target: AtomicUsize,
    /// The low bits of the id of the session's generation. Each `add server` creates a generation.
    generation_id: AtomicU32,
    /// The thread that serves it.
    pub thread: u16,
    /// [`ACTIVE`], [`RELOAD_PENDING`], [`HAS_OLD_STREAMS`], [`CLOSING`] or [`ENDED`].
    state: AtomicU8,
    /// Why the request is cancelled, as the letter of a [`Cause`]; 0: it is not. May include
    /// [`WITH_SERVER`].
    cancellation: AtomicU8,
    waker: OnceLock<Waker>,
}

/// The proxy's end of client connections. Connections to the same address and listener share one.
#[derive(Debug)]
pub struct LocalEndpoint {
    /// The address that clients connected to. `None`: it is not an IP address of the process's network namespace.
    address: Option<SocketAddr>,
    /// The connections are QUIC or UDP.
    is_datagram: bool,
    /// The listener's counters (`option socket-stats`).
    counters: Option<Arc<Counters>>,
    /// The endpoint for streams of these connections: the same counters, but no address, since they are not
    /// connections.
    for_streams: Option<Arc<Self>>,
}

impl LocalEndpoint {
    /// Creates the endpoint for connections to `address`.
    pub fn new(
        address: Option<SocketAddr>,
        is_datagram: bool,
        counters: Option<Arc<Counters>>,
    ) -> Self {
        let for_streams = counters.clone().map(|counters| {
            Arc::new(Self {
                address: None,
                is_datagram,
                counters: Some(counters),
                for_streams: None,
            })
        });
        Self { address, is_datagram, counters, for_streams }
    }

    /// The address that clients connected to, if it is an IP address of the process's network namespace.
    pub fn address(&self) -> Option<SocketAddr> {
        self.address
    }

    /// Whether the connections are QUIC or UDP.
    pub fn is_datagram(&self) -> bool {
        self.is_datagram
    }

    /// The endpoint of the streams of these connections.
    pub(crate) fn for_streams(&self) -> Option<Arc<Self>> {
        self.for_streams.clone()
    }
}

/// The timer of a session.
pub(crate) type Timer = proxy_io::timer::Timer<SessionHandle>;

/// The target of a session that has started a request but has no backend yet. No proxy or server has this identity.
const UNDECIDED: usize = 1;

/// Flag: the request is cancelled only because of its server.
const WITH_SERVER: u8 = 0x80;

/// Flag: see [`SessionHandle::is_leaving`].
const IS_LEAVING: u8 = 1;
/// Flag: see [`SessionHandle::wake_when_leaving`].
const AWAITS_LEAVING: u8 = 2;

/// The normal state: nothing is pending.
const ACTIVE: u8 = 0;
/// The task must end at once, without a response.
const ENDED: u8 = 1;
/// The session must close once it is idle.
const CLOSING: u8 = 2;
/// The session must move to the active generation without waiting for a request.
const RELOAD_PENDING: u8 = 3;
/// The session has moved to a new generation, but some of its streams use an older one.
const HAS_OLD_STREAMS: u8 = 4;

impl SessionList {
    fn shard(&self, number: u64) -> &Mutex<FxHashSet<ByNumber>> {
        &self.shards[number as usize % self.shards.len()]
    }

    /// Registers a connection that this generation has accepted.
    pub fn register(
        &self,
        generation_id: u64,
        front: &ProxyState,
        endpoint: Option<Arc<LocalEndpoint>>,
        client: Option<SocketAddr>,
        thread: u32,
    ) -> Arc<SessionHandle> {
        let [since @ .., _, _, _] = clock::now().to_le_bytes();
        let handle = Arc::new(SessionHandle {
            number: self.next.fetch_add(1, Ordering::Relaxed) + 1,
            since,
            leaving: AtomicU8::new(0),
            client: match client {
                Some(SocketAddr::V4(client)) => (client.ip().to_ipv6_mapped(), client.port()),
                Some(SocketAddr::V6(client)) => (*client.ip(), client.port()),
                None => (Ipv6Addr::UNSPECIFIED, 0),
            },
            front: Arc::clone(&front.label),
            endpoint,
            target: AtomicUsize::new(UNDECIDED),
            generation_id: AtomicU32::new(generation_id as u32),
            // There are never that many threads.
            thread: u16::try_from(thread).unwrap_or(u16::MAX),
            state: AtomicU8::new(ACTIVE),
            cancellation: AtomicU8::new(0),
            waker: OnceLock::new(),
        });
        lock(self.shard(handle.number)).insert(ByNumber(Arc::clone(&handle)));
        handle
    }

    /// Removes a finished session.
    pub fn unregister(&self, handle: &SessionHandle) {
        lock(self.shard(handle.number)).remove(&handle.number);
    }

    /// How many connections and streams there are.
    pub(crate) fn count(&self) -> usize {
        self.shards.iter().map(|shard| lock(shard).len()).sum()
    }

    pub fn get(&self, number: u64) -> Option<Arc<SessionHandle>> {
        lock(self.shard(number)).get(&number).map(|it| Arc::clone(&it.0))
    }

    /// All sessions, the oldest first.
    pub fn all(&self) -> Vec<Arc<SessionHandle>> {
        self.matching(|_| true)
    }

    /// The connections to these local addresses, without their streams.
    pub fn on_addresses(&self, is_wanted: impl Fn(IpAddr) -> bool) -> Vec<Arc<SessionHandle>> {
        self.matching(|it| it.local_address().is_some_and(|local| is_wanted(local.ip())))
    }

    /// The matching sessions, the oldest first.
    fn matching(&self, is_wanted: impl Fn(&SessionHandle) -> bool) -> Vec<Arc<SessionHandle>> {
        let mut found = Vec::new();
        for shard in &self.shards {
            found.extend(lock(shard).iter().map(|it| &it.0).filter(|it| is_wanted(it)).cloned());
        }
        found.arrange_by_key(|handle| handle.number);
        found
    }

    /// Cancels the sessions of generations older than `before`, or of all, except those between requests. Returns their
    /// number.
    pub fn hard_stop(&self, before: Option<u64>) -> usize {
        let all =
            self.matching(|it| it.target() != 0 && before.is_none_or(|before| it.is_older(before)));
        // The youngest first, so that a queued session does not get the slot of a cancelled one.
        all.iter().rev().for_each(|handle| handle.cancel(Cause::Killed));
        all.len()
    }

    pub fn cancel_on_server(&self, server: &ServerState, cause: Cause) {
        self.cancel_on_server_since(server, cause, 0);
    }

    /// Like `cancel_on_server`, but spares sessions of generations before `first`.
    pub(crate) fn cancel_on_server_since(&self, server: &ServerState, cause: Cause, first: u64) {
        let identity = server.identity();
        let is_affected =
            |it: &SessionHandle| it.target() == identity && (first == 0 || !it.is_older(first));
        // Collect all before cancelling any, so that a session that inherits a freed slot is not included.
        self.matching(is_affected).iter().for_each(|handle| handle.cancel_with_server(cause));
    }
}

/// Removes a session from the list when it is dropped.
#[derive(Debug)]
pub(crate) struct SessionRegistration(Arc<Process>, Arc<SessionHandle>);

impl SessionRegistration {
    /// Takes over a session that was [registered](SessionList::register).
    pub(crate) fn new(process: Arc<Process>, handle: Arc<SessionHandle>) -> Self {
        Self(process, handle)
    }
}

impl Drop for SessionRegistration {
    fn drop(&mut self) {
        self.0.clients.unregister(&self.1);
    }
}

impl SessionHandle {
    /// When the connection was accepted.
    pub fn since(&self) -> Millis {
        let mut bytes = [0; 8];
        bytes[..5].copy_from_slice(&self.since);
        Millis::from_le_bytes(bytes)
    }

    /// The client's address; `None` for a Unix socket.
    pub fn client(&self) -> Option<SocketAddr> {
        let (address, port) = self.client;
        (!address.is_unspecified()).then(|| SocketAddr::new(address.to_canonical(), port))
    }

    /// The address that the client connected to. A stream has none.
    pub fn local_address(&self) -> Option<SocketAddr> {
        self.endpoint.as_ref()?.address
    }

    /// The listener's counters (`option socket-stats`).
    #[inline]
    pub fn socket_counters(&self) -> Option<&Arc<Counters>> {
        self.endpoint.as_ref()?.counters.as_ref()
    }

    /// Whether the local address is about to leave this machine, so that an HTTP client should reconnect.
    #[inline]
    pub fn is_leaving(&self) -> bool {
        self.leaving.load(Ordering::Relaxed) & IS_LEAVING != 0
    }

    /// Sets [`Self::is_leaving`].
    pub fn set_leaving(&self, is_leaving: bool) {
        if !is_leaving {
            self.leaving.fetch_and(!IS_LEAVING, Ordering::Relaxed);
        } else if self.leaving.fetch_or(IS_LEAVING, Ordering::Relaxed) == AWAITS_LEAVING {
            self.wake();
        }
    }

    /// Makes [`Self::set_leaving`] wake the task. Only a connection that can send GOAWAY needs that, and waking thousands
    /// of others would delay their traffic.
    pub(crate) fn wake_when_leaving(&self) {
        self.leaving.fetch_or(AWAITS_LEAVING, Ordering::Relaxed);
    }

    /// Records that the session has moved to this generation.
    pub(crate) fn set_generation(&self, generation_id: u64) {
        self.generation_id.store(generation_id as u32, Ordering::Relaxed);
    }

    /// Whether the session's generation is older than this one.
    pub fn is_older(&self, than: u64) -> bool {
        (than as u32).wrapping_sub(self.generation_id.load(Ordering::Relaxed)).cast_signed() > 0
    }

    /// Records that another request has started to arrive.
    pub(crate) fn start_request(&self) {
        self.target.store(UNDECIDED, Ordering::Relaxed);
    }

    /// Records the session's backend, and its server if it has one.
    pub fn set_target(&self, back: &ProxyState, server: Option<&ServerState>) {
        let identity = server.map_or_else(|| back.identity(), ServerState::identity);
        self.target.store(identity, Ordering::Release);
    }

    /// Records that the request is over, and clears its cancellation.
    pub fn end_request(&self) {
        self.target.store(0, Ordering::Relaxed);
        self.cancellation.store(0, Ordering::Relaxed);
    }

    /// [`ServerState::identity`] of its server, or else [`ProxyState::identity`] of its backend, if it has one.
    pub fn target(&self) -> usize {
        self.target.load(Ordering::Acquire)
    }

    /// Notifies the session of a reload, which it may not have noticed.
    pub fn notify_reload(&self) {
        self.change_state(ACTIVE, RELOAD_PENDING);
        self.wake();
    }

    /// Whether the session was [notified](Self::notify_reload) of a reload and has not fully moved to the new
    /// generation.
    pub(crate) fn is_draining(&self, draining: &DrainState) -> bool {
        match self.state.load(Ordering::Relaxed) {
            ACTIVE => false,
            HAS_OLD_STREAMS => true,
            _ => self.is_older(draining.before.load(Ordering::Relaxed)),
        }
    }

    /// Called after moving to a new generation: a notified session keeps draining as long as it `has_old` streams.
    pub(crate) fn drain_old_streams(&self, has_old: impl FnOnce() -> bool) {
        if let state @ (RELOAD_PENDING | HAS_OLD_STREAMS) = self.state.load(Ordering::Relaxed) {
            self.change_state(state, if has_old() { HAS_OLD_STREAMS } else { ACTIVE });
        }
    }

    /// Whether the session was [notified](Self::notify_reload) of a reload since the last call.
    pub(crate) fn take_reload_notice(&self) -> bool {
        self.state.load(Ordering::Relaxed) == RELOAD_PENDING
            && self.change_state(RELOAD_PENDING, ACTIVE)
    }

    fn change_state(&self, from: u8, to: u8) -> bool {
        self.state.compare_exchange(from, to, Ordering::Relaxed, Ordering::Relaxed).is_ok()
    }

    /// Makes the session close once it is idle, because the process stops or the session is draining.
    pub fn close_when_idle(&self) {
        let to_closing = |state| (state != ENDED).then_some(CLOSING);
        if self.state.fetch_update(Ordering::Relaxed, Ordering::Relaxed, to_closing).is_ok() {
            self.wake();
        }
    }

    /// Whether the session must close once it is idle.
    pub fn is_closing(&self) -> bool {
        self.state.load(Ordering::Relaxed) == CLOSING
    }

    /// Ends the session at once, without a response.
    pub fn end(&self) {
        self.state.store(ENDED, Ordering::Relaxed);
        self.wake();
    }

    /// Whether the task must end at once. If not, it is woken when it must.
    pub fn is_ended(&self, context: &Context<'_>) -> bool {
        self.register_waker(context);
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
    fn register_waker(&self, context: &Context<'_>) {
        if self.waker.get().is_none() {
            let _ = self.waker.set(context.waker().clone());
            fence(Ordering::SeqCst);
        }
    }

    /// Cancels the request because of its server, unless it is already cancelled.
    fn cancel_with_server(&self, cause: Cause) {
        let cancellation = cause as u8 | WITH_SERVER;
        let _ = self.cancellation.compare_exchange(
            0,
            cancellation,
            Ordering::Relaxed,
            Ordering::Relaxed,
        );
        self.wake();
    }

    /// Whether the request is cancelled only because of its server.
    pub(crate) fn has_lost_server(&self) -> bool {
        self.cancellation.load(Ordering::Relaxed) & WITH_SERVER != 0
    }

    /// Clears a cancellation that was due to the previous server, because the request is retried.
    pub(crate) fn clear_server_cancellation(&self) {
        let clear = |cancellation| (cancellation & WITH_SERVER != 0).then_some(0);
        let _ = self.cancellation.fetch_update(Ordering::Relaxed, Ordering::Relaxed, clear);
    }
}

impl Cancellation for SessionHandle {
    type Cause = Cause;

    fn cancel(&self, cause: Cause) {
        self.cancellation.store(cause as u8, Ordering::Relaxed);
        self.wake();
    }

    fn cause(&self) -> Option<Cause> {
        match self.cancellation.load(Ordering::Relaxed) {
            0 => None,
            stored => Cause::from_letter(stored & !WITH_SERVER),
        }
    }

    fn poll_cancelled(&self, context: &Context<'_>) -> bool {
        self.register_waker(context);
        self.cancellation.load(Ordering::Relaxed) != 0
    }
}
