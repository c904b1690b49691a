//! A running `peers` section.

use std::cell::{Cell, RefCell};
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use ::peers::{Learning, PeerHello, Position, Shared, Status};
use proxy_core::pool::spec::ConnectAddress;
use proxy_core::state::time;
use proxy_io::lock::lock;
use proxy_io::socket::Socket;
use proxy_transport::listen::retry_until_listening;
use proxy_transport::preface::skip_proxy_header;
use proxy_transport::transport::Transport;
use sys::readiness::Readiness;
use tokio::io::AsyncWriteExt as _;
use tokio::sync::{Notify, Semaphore};
use tokio::task::JoinSet;
use tokio::time::error::Elapsed;
use tokio::time::{sleep, timeout, timeout_at};

use super::TableNotifier;
use super::connection::{self, Ended, Role};
use super::plan::{BoundSocket, Plan, same_table};
use super::stats::{self, SectionStats};

/// The timeout for connecting and the handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The first and the longest delay between connection attempts; it doubles. A starting HAProxy waits only five seconds
/// for a peer to resync from, and may be unable to connect to us.
const RECONNECT_DELAYS: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(1));
/// Failed attempts before a peer is logged as unreachable. A peer that only reloads responds sooner.
const FAILURES_BEFORE_WARNING: u32 = 4;
/// Maximum incoming connections that have not identified themselves yet.
const MAX_PENDING_HANDSHAKES: usize = 64;
/// An outgoing connection younger than this is not given up for an incoming one.
const COLLISION_WINDOW: Duration = Duration::from_secs(1);

pub(super) struct Section {
    pub(super) plan: Plan,
    pub(super) stats: Arc<SectionStats>,
    pub(super) notifier: Arc<TableNotifier>,
    pub(super) learning: RefCell<Learning>,
    /// Notified when another peer may be asked for a full resync.
    pub(super) learning_changed: Notify,
    members: Vec<Member>,
}

/// What is remembered of a peer from one connection to the next.
#[derive(Default)]
struct Member {
    positions: RefCell<Vec<Position>>,
    digests: RefCell<Vec<u64>>,
    /// The established session: its number, its start, and the remote PID if the connection is incoming.
    session: Cell<Option<(u64, Instant, Option<u32>)>>,
    sessions: Cell<u64>,
    /// Failed connection attempts since the last session.
    failures: Cell<u32>,
    /// Notified when a session has ended or must end.
    change: Notify,
}

impl Member {
    /// Waits until there is no session.
    async fn idle(&self) {
        while self.session.get().is_some() {
            self.change.notified().await;
        }
    }
}

impl Section {
    /// `before`: the previous section, whose peers resume from their positions.
    pub(super) fn new(
        plan: Plan,
        before: Option<&Self>,
        notifier: Arc<TableNotifier>,
        has_predecessor: bool,
    ) -> Rc<Self> {
        let indexes = plan
            .peers
            .iter()
            .map(|peer| before?.plan.peers.iter().position(|it| it.name == peer.name));
        let learning = match before {
            Some(before) => before.learning_for(&plan).with_peers(indexes.clone()),
            None => Learning::new(plan.peers.len(), has_predecessor, time()),
        };
        let members = indexes.map(|index| {
            let known = |table| before?.position(index?, table);
            let positions = plan.tables.iter().map(|table| known(table).unwrap_or_default());
            Member { positions: RefCell::new(positions.collect()), ..Member::default() }
        });
        let members = members.collect();
        let stats = SectionStats {
            name: plan.name.clone(),
            started: Instant::now(),
            tables: Arc::clone(&plan.tables),
            complete: AtomicBool::new(learning.is_complete()),
            members: plan
                .peers
                .iter()
                .map(|peer| stats::Member {
                    name: Arc::clone(&peer.name),
                    local: peer.name == plan.local_name,
                    address: if peer.name == plan.local_name {
                        plan.local_address.clone()
                    } else {
                        peer.address.clone()
                    },
                    tls: peer.tls.is_some(),
                    state: std::sync::Mutex::default(),
                })
                .collect(),
        };
        Rc::new(Self {
            plan,
            stats: Arc::new(stats),
            notifier,
            learning: RefCell::new(learning),
            learning_changed: Notify::new(),
            members,
        })
    }

    /// The resync state for the next plan. A table with changed settings is a copy, which has lost track of local
    /// changes.
    fn learning_for(&self, next: &Plan) -> Learning {
        let mut learning = self.learning.borrow().clone();
        let is_copied = |old: &Shared| {
            next.tables.iter().any(|new| new.name == old.name && !same_table(old, new))
        };
        if self.plan.tables.iter().any(|old| old.table.last_change() > 0 && is_copied(old)) {
            learning.note_unsendable_changes();
        }
        learning
    }

    /// A peer's position in a table, if the table belongs to this section.
    fn position(&self, peer: usize, table: &Shared) -> Option<Position> {
        let index = self.plan.tables.iter().position(|it| same_table(it, table))?;
        self.members[peer].positions.borrow().get(index).copied()
    }

    /// Starts listening and connecting to the other peers.
    pub(super) fn start(self: &Rc<Self>) -> JoinSet<()> {
        let mut tasks = JoinSet::new();
        for bound in &*self.plan.bound_sockets.borrow() {
            let (section, bound) = (Rc::clone(self), Rc::clone(bound));
            tasks.spawn_local(async move {
                let listening =
                    retry_until_listening(&bound.listener.endpoint, || bound.listener.readiness())
                        .await;
                section.accept(bound, listening).await;
            });
        }
        for (index, peer) in self.plan.peers.iter().enumerate() {
            if let Some(address) = peer.address.clone() {
                tasks.spawn_local(Rc::clone(self).connect_loop(index, address));
            }
        }
        tasks.spawn_local(Rc::clone(self).run_resync_timer());
        tasks
    }

    /// Stops accepting connections. The sockets close with their last owner.
    pub(super) fn stop_listening(&self) {
        self.plan.bound_sockets.borrow_mut().clear();
    }

    /// Declares the tables complete after a timeout if no peer provides a resync.
    async fn run_resync_timer(self: Rc<Self>) {
        loop {
            let until = self.learning.borrow().poll_timeout();
            // There is no timeout during a resync. It applies again if that peer is incomplete itself or disconnects.
            let left = until.map(|until| until.since(time()));
            tokio::select! {
                () = sleep(left.unwrap_or_default()), if left.is_some() => {}
                () = self.learning_changed.notified() => {}
            }
            proxy_io::clock::tick();
            self.learning.borrow_mut().handle_timeout(time());
            self.publish_learning();
        }
    }

    /// Publishes a change of the resync state.
    pub(super) fn publish_learning(&self) {
        self.stats.complete.store(self.learning.borrow().is_complete(), Ordering::Relaxed);
        self.learning_changed.notify_waiters();
    }

    async fn accept(self: Rc<Self>, bound: Rc<BoundSocket>, listener: Readiness) {
        let handshakes = Rc::new(Semaphore::new(MAX_PENDING_HANDSHAKES));
        let mut sessions = JoinSet::new();
        loop {
            while sessions.try_join_next().is_some() {}
            let Ok((socket, _)) = bound.listener.accept(&listener).await else {
                sleep(Duration::from_millis(100)).await;
                continue;
            };
            if handshakes.available_permits() == 0 {
                continue;
            }
            let (section, handshakes) = (Rc::clone(&self), Rc::clone(&handshakes));
            let bound = Rc::clone(&bound);
            sessions.spawn_local(async move {
                let Ok(permit) = handshakes.try_acquire() else { return };
                let handshake =
                    timeout(CONNECT_TIMEOUT, section.accept_handshake(&bound, socket)).await;
                drop(permit);
                if let Ok(Ok((peer, greeting, stream, early))) = handshake {
                    let role = match section.plan.peers[peer].name == section.plan.local_name {
                        true => Role::Predecessor,
                        false => Role::Peer(peer),
                    };
                    section.serve(peer, Some(greeting), stream, early, role).await;
                }
            });
        }
    }

    /// Reads the greeting of an incoming connection, and accepts or rejects it.
    async fn accept_handshake(
        &self,
        bound: &BoundSocket,
        mut socket: Socket,
    ) -> io::Result<(usize, PeerHello, Transport, Vec<u8>)> {
        // Regardless of `accept-proxy`: HAProxy 2.6 sends no header despite `send-proxy`, and nothing depends on a
        // peer's address.
        skip_proxy_header(&mut socket).await?;
        let mut stream = match &bound.tls {
            Some(acceptor) => Transport::accept_tls(acceptor, socket, &mut None).await?.0,
            None => Transport::Plain(socket),
        };
        let (greeting, early) = connection::read_message(&mut stream, PeerHello::read).await?;
        let found = greeting.and_then(|greeting| Ok((self.identify(&greeting)?, greeting)));
        if let Ok((peer, _)) = &found
            && self.keeps_outgoing_connection(*peer)
        {
            // Send no status: HAProxy never retries after "try again later", and our connection may be to its previous
            // process.
            lock(&self.stats.members[*peer].state).collisions += 1;
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        let status = found.as_ref().err().copied().unwrap_or(Status::Accepted);
        stream.send(format!("{}\n", status.code()).as_bytes()).await?;
        match found {
            Ok((peer, greeting)) => Ok((peer, greeting, stream, early)),
            Err(status) => {
                let _ = stream.close().await;
                log::debug!(
                    "peers '{}': rejected an incoming connection: {status}",
                    self.plan.name
                );
                Err(io::ErrorKind::ConnectionRefused.into())
            }
        }
    }

    /// The index of the connecting peer.
    fn identify(&self, greeting: &PeerHello) -> Result<usize, Status> {
        if *greeting.to != *self.plan.local_name {
            return Err(Status::WrongName);
        }
        let index = self.plan.peers.iter().position(|peer| *peer.name == *greeting.from);
        let index = index.ok_or(Status::Unknown)?;
        let own = *greeting.from == *self.plan.local_name;
        // After reloads in quick succession several processes hand over their tables, one at a time. The PID proves
        // nothing: in another container it may equal ours.
        if own && self.members[index].session.get().is_some() {
            return Err(Status::TryAgain);
        }
        Ok(index)
    }

    /// Whether both sides connected at once and our connection wins. That of the peer whose name sorts first does.
    fn keeps_outgoing_connection(&self, index: usize) -> bool {
        let session = self.members[index].session.get();
        self.precedes(index)
            && matches!(session, Some((_, started, None)) if started.elapsed() < COLLISION_WINDOW)
    }

    /// Whether our name sorts before this peer's.
    fn precedes(&self, index: usize) -> bool {
        *self.plan.local_name < *self.plan.peers[index].name
    }

    /// Connects to a peer whenever there is no session with it.
    async fn connect_loop(self: Rc<Self>, index: usize, address: ConnectAddress) {
        let member = &self.members[index];
        let mut pause = RECONNECT_DELAYS.0;
        loop {
            member.idle().await;
            let connecting = timeout(
                CONNECT_TIMEOUT,
                self.connect(index, &address, &self.plan.peers[index].name),
            );
            lock(&self.stats.members[index].state).connection_attempts += 1;
            match connecting.await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
                Ok((stream, early)) => {
                    // If each side accepted the other's connection, the first by name keeps its own. The second uses
                    // whichever stays open: HAProxy closes its own, whatever its name.
                    if !self.precedes(index)
                        && timeout(COLLISION_WINDOW, member.idle()).await.is_err()
                    {
                        continue;
                    }
                    let started = Instant::now();
                    self.serve(index, None, stream, early, Role::Peer(index)).await;
                    if started.elapsed() > RECONNECT_DELAYS.1 {
                        pause = RECONNECT_DELAYS.0;
                    }
                }
                Err(error) => self.record_failure(index, &address, &error),
            }
            // Add jitter, so that peers do not all reconnect at once.
            let change = member.change.notified();
            tokio::select! {
                () = sleep(pause.mul_f64(0.5 + fastrand::f64())) => {}
                () = change => {}
            }
            pause = (pause * 2).min(RECONNECT_DELAYS.1);
        }
    }

    /// Records a failed connection attempt.
    fn record_failure(&self, index: usize, address: &ConnectAddress, error: &io::Error) {
        let (member, name) = (&self.members[index], &self.plan.peers[index].name);
        log::debug!("peers '{}': {address}: {error}", self.plan.name);
        // The peer may have connected to us meanwhile.
        if member.session.get().is_some() {
            return;
        }
        lock(&self.stats.members[index].state).error = error.to_string();
        member.failures.update(|it| it.saturating_add(1));
        if member.failures.get() == FAILURES_BEFORE_WARNING {
            let section = &self.plan.name;
            log::warn!(
                "peers '{section}': cannot synchronize tables with {name} ({address}): {error}"
            );
        }
    }

    /// Connects and sends our greeting.
    async fn connect(
        &self,
        index: usize,
        address: &ConnectAddress,
        name: &str,
    ) -> io::Result<(Transport, Vec<u8>)> {
        let peer = &self.plan.peers[index];
        let mut attempt = proxy_transport::tls::Attempt::default();
        let mut stream = loop {
            let mut socket = connection::connect(address, peer.options.source.as_ref()).await?;
            socket.write_all(&peer.options.header).await?;
            let Some(config) = &peer.tls else { break Transport::Plain(socket) };
            let name = peer.options.tls.as_ref().and_then(|tls| tls.sni.as_ref()?.constant());
            let made = Transport::connect_tls(config, name, socket, &mut attempt).await;
            if !attempt.is_retry_due() {
                break made?.0;
            }
        };
        let greeting = PeerHello {
            minor: 1,
            to: name.to_owned(),
            from: self.plan.local_name.to_string(),
            process: std::process::id(),
        };
        stream.send(greeting.to_string().as_bytes()).await?;
        let (status, early) = connection::read_message(&mut stream, Status::read).await?;
        let status = status.map_err(io::Error::other)?;
        {
            let mut state = lock(&self.stats.members[index].state);
            (state.status, state.last_handshake) = (Some(status), Some(Instant::now()));
        }
        match status {
            Status::Accepted => Ok((stream, early)),
            status => Err(io::Error::other(status.to_string())),
        }
    }

    /// Runs a session with a peer, replacing any older one. `greeting` is set for an incoming connection.
    async fn serve(
        &self,
        index: usize,
        greeting: Option<PeerHello>,
        stream: Transport,
        early: Vec<u8>,
        role: Role,
    ) {
        let member = &self.members[index];
        let number = member.sessions.get() + 1;
        member.sessions.set(number);
        if member.failures.take() >= FAILURES_BEFORE_WARNING {
            let name = &self.plan.peers[index].name;
            log::warn!("peers '{}': now synchronizing tables with {name}", self.plan.name);
        }
        let timed = greeting.as_ref().is_none_or(|it| it.minor > 0);
        let caller = greeting.map(|it| it.process);
        // Both sides connected at once, or the same process reconnected. Another process, as after a reload, has its
        // own update numbers.
        let renews = member.session.get().is_some_and(|(_, started, before)| {
            started.elapsed() < COLLISION_WINDOW
                && (before.is_none() || caller.is_none() || before == caller)
        });
        member.session.set(Some((number, Instant::now(), caller)));
        member.change.notify_waiters();
        {
            let mut state = lock(&self.stats.members[index].state);
            let options = stream.options();
            let ends = options.and_then(|it| {
                Some((it.local_addr().ok()?.as_socket()?, it.peer_addr().ok()?.as_socket()?))
            });
            (state.active, state.addresses) = (true, ends);
            state.error.clear();
            (state.status, state.last_handshake) = (Some(Status::Accepted), Some(Instant::now()));
        }
        let replaced = async {
            loop {
                let change = member.change.notified();
                if member.session.get().is_none_or(|(now, ..)| now != number) {
                    return;
                }
                change.await;
            }
        };
        let renewed = |position: &Position| match renews {
            true => position.renewed(),
            false => Position { known: None, ..*position },
        };
        let positions = member.positions.borrow().iter().map(renewed).collect();
        let before = member.digests.take();
        let digests = if renews { before } else { Vec::new() };
        let connection =
            connection::PeerConnection { section: self, index, role, timed, positions, digests };
        let ended = tokio::select! {
            ended = connection.run(stream, early, |session| {
                session.positions().clone_into(&mut member.positions.borrow_mut());
                if member.digests.borrow().len() != session.digests().len() {
                    session.digests().clone_into(&mut member.digests.borrow_mut());
                }
            }) => ended,
            () = replaced => Ended::Replaced,
        };
        let mut state = lock(&self.stats.members[index].state);
        match ended {
            Ended::Replaced => state.collisions += 1,
            Ended::Fault(::peers::Fault::Timeout) => state.faults.1 += 1,
            Ended::Fault(fault) => {
                state.faults.0 += 1;
                let name = &self.plan.peers[index].name;
                log::warn!("peers '{}': {name}: {fault}", self.plan.name);
            }
            Ended::Closed | Ended::Done => {}
        }
        let is_latest = member.session.get().is_some_and(|(now, ..)| now == number);
        state.active &= !is_latest;
        state.last_session = Some(Instant::now());
        drop(state);
        if is_latest {
            member.session.set(None);
            member.change.notify_waiters();
        }
        // A resync request in this session gets no response now, even if there is a newer session with the peer.
        if let Role::Peer(peer) = role {
            self.learning.borrow_mut().peer_disconnected(peer, time());
            self.publish_learning();
        }
    }

    fn own_index(&self) -> Option<usize> {
        self.plan.peers.iter().position(|it| it.name == self.plan.local_name)
    }

    /// Waits while the previous process hands over its tables.
    pub(super) async fn wait_for_predecessor(&self) {
        if let Some(index) = self.own_index() {
            self.members[index].idle().await;
        }
    }

    /// Connects to the process that replaces this one, and sends it all tables.
    ///
    /// # Errors
    /// A successor exists but did not accept the handover in time.
    pub(super) async fn teach_successor(&self) -> Result<(), Elapsed> {
        let Some((local_address, index)) = self.plan.local_address.as_ref().zip(self.own_index())
        else {
            return Ok(());
        };
        let until = tokio::time::Instant::now() + CONNECT_TIMEOUT;
        loop {
            match timeout_at(until, self.connect(index, local_address, &self.plan.local_name))
                .await?
            {
                Ok((stream, early)) => {
                    let connection = connection::PeerConnection {
                        section: self,
                        index,
                        role: Role::Successor,
                        timed: true,
                        positions: Vec::new(),
                        digests: Vec::new(),
                    };
                    if matches!(connection.run(stream, early, |_| {}).await, Ended::Done) {
                        return Ok(());
                    }
                }
                // There is no successor.
                Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => return Ok(()),
                // The socket file is gone or outside the `chroot`, so no successor is reachable.
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
                // Until our own listening sockets are closed everywhere, they may get the connection.
                Err(_) => {}
            }
            timeout_at(until, sleep(Duration::from_millis(50))).await?;
        }
    }
}
