//! A running `peers` section.

use std::cell::{Cell, RefCell};
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use ::peers::{Greeting, Learning, Position, Shared, Status};
use proxy_core::pool::spec::To;
use proxy_core::state::time;
use proxy_io::lock::lock;
use proxy_io::socket::Socket;
use proxy_transport::listen::persist;
use proxy_transport::preface::skip_proxy_header;
use proxy_transport::transport::Stream;
use sys::readiness::Readiness;
use tokio::io::AsyncWriteExt as _;
use tokio::sync::{Notify, Semaphore};
use tokio::task::JoinSet;
use tokio::time::error::Elapsed;
use tokio::time::{sleep, timeout, timeout_at};

use super::TableNotifier;
use super::board::{self, Board};
use super::link::{self, Ended, Role};
use super::plan::{BoundSocket, Plan, same_table};

/// The timeout for connecting and the handshake.
const PATIENCE: Duration = Duration::from_secs(5);
/// The first and the longest delay between connection attempts; it doubles. A starting HAProxy waits only five seconds
/// for a peer to resync from, and may be unable to connect to us.
const PAUSES: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(1));
/// Failed attempts before a peer is logged as unreachable. A peer that only reloads responds sooner.
const MISSED: u32 = 4;
/// Maximum incoming connections that have not identified themselves yet.
const STRANGERS: usize = 64;
/// An outgoing connection younger than this is not given up for an incoming one.
const FRESH: Duration = Duration::from_secs(1);

pub(super) struct Section {
    pub(super) plan: Plan,
    pub(super) board: Arc<Board>,
    pub(super) notifier: Arc<TableNotifier>,
    pub(super) learning: RefCell<Learning>,
    /// Notified when another peer may be asked for a full resync.
    pub(super) turn: Notify,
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
        succeeds: bool,
    ) -> Rc<Self> {
        let places = plan
            .peers
            .iter()
            .map(|peer| before?.plan.peers.iter().position(|it| it.name == peer.name));
        let learning = match before {
            Some(before) => before.learning_for(&plan).among(places.clone()),
            None => Learning::new(plan.peers.len(), succeeds, time()),
        };
        let members = places.map(|place| {
            let known = |table| before?.position(place?, table);
            let positions = plan.tables.iter().map(|table| known(table).unwrap_or_default());
            Member { positions: RefCell::new(positions.collect()), ..Member::default() }
        });
        let members = members.collect();
        let board = Board {
            name: plan.name.clone(),
            tables: Arc::clone(&plan.tables),
            complete: AtomicBool::new(learning.is_complete()),
            members: plan
                .peers
                .iter()
                .map(|peer| board::Member {
                    name: Arc::clone(&peer.name),
                    local: peer.name == plan.own,
                    address: if peer.name == plan.own {
                        plan.affinity.clone()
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
            board: Arc::new(board),
            notifier,
            learning: RefCell::new(learning),
            turn: Notify::new(),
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
            learning.lose_changes();
        }
        learning
    }

    /// A peer's position in a table, if the table belongs to this section.
    fn position(&self, peer: usize, table: &Shared) -> Option<Position> {
        let place = self.plan.tables.iter().position(|it| same_table(it, table))?;
        self.members[peer].positions.borrow().get(place).copied()
    }

    /// Starts listening and connecting to the other peers.
    pub(super) fn begin(self: &Rc<Self>) -> JoinSet<()> {
        let mut tasks = JoinSet::new();
        for bound in &*self.plan.bound_sockets.borrow() {
            let (section, bound) = (Rc::clone(self), Rc::clone(bound));
            tasks.spawn_local(async move {
                let listening =
                    persist(&bound.listener.endpoint, || bound.listener.readiness()).await;
                section.accept(bound, listening).await;
            });
        }
        for (place, peer) in self.plan.peers.iter().enumerate() {
            if let Some(address) = peer.address.clone() {
                tasks.spawn_local(Rc::clone(self).call(place, address));
            }
        }
        tasks.spawn_local(Rc::clone(self).wait_for_teachers());
        tasks
    }

    /// Stops accepting connections. The sockets close with their last owner.
    pub(super) fn stop_listening(&self) {
        self.plan.bound_sockets.borrow_mut().clear();
    }

    /// Declares the tables complete after a timeout if no peer provides a resync.
    async fn wait_for_teachers(self: Rc<Self>) {
        loop {
            let until = self.learning.borrow().poll_timeout();
            // There is no timeout during a resync. It applies again if that peer is incomplete itself or disconnects.
            let left = until.map(|until| until.since(time()));
            tokio::select! {
                () = sleep(left.unwrap_or_default()), if left.is_some() => {}
                () = self.turn.notified() => {}
            }
            proxy_io::clock::tick();
            self.learning.borrow_mut().handle_timeout(time());
            self.note_learning();
        }
    }

    /// Publishes a change of the resync state.
    pub(super) fn note_learning(&self) {
        self.board.complete.store(self.learning.borrow().is_complete(), Ordering::Relaxed);
        self.turn.notify_waiters();
    }

    async fn accept(self: Rc<Self>, bound: Rc<BoundSocket>, listener: Readiness) {
        let strangers = Rc::new(Semaphore::new(STRANGERS));
        let mut served = JoinSet::new();
        loop {
            while served.try_join_next().is_some() {}
            let Ok((socket, _)) = bound.listener.accept(&listener).await else {
                sleep(Duration::from_millis(100)).await;
                continue;
            };
            if strangers.available_permits() == 0 {
                continue;
            }
            let (section, strangers) = (Rc::clone(&self), Rc::clone(&strangers));
            let bound = Rc::clone(&bound);
            served.spawn_local(async move {
                let Ok(permit) = strangers.try_acquire() else { return };
                let heard = timeout(PATIENCE, section.greet(&bound, socket)).await;
                drop(permit);
                if let Ok(Ok((peer, greeting, stream, early))) = heard {
                    let role = match section.plan.peers[peer].name == section.plan.own {
                        true => Role::Predecessor,
                        false => Role::Peer(peer),
                    };
                    section.serve(peer, Some(greeting), stream, early, role).await;
                }
            });
        }
    }

    /// Reads the greeting of an incoming connection, and accepts or rejects it.
    async fn greet(
        &self,
        bound: &BoundSocket,
        mut socket: Socket,
    ) -> io::Result<(usize, Greeting, Stream, Vec<u8>)> {
        // Regardless of `accept-proxy`: HAProxy 2.6 sends no header despite `send-proxy`, and nothing depends on a
        // peer's address.
        skip_proxy_header(&mut socket).await?;
        let mut stream = match &bound.tls {
            Some(acceptor) => Stream::accept_tls(acceptor, socket, &mut None).await?.0,
            None => Stream::Plain(socket),
        };
        let (greeting, early) = link::hear(&mut stream, Greeting::read).await?;
        let found = greeting.and_then(|greeting| Ok((self.know(&greeting)?, greeting)));
        if let Ok((peer, _)) = &found
            && self.keeps_own_call(*peer)
        {
            // Send no status: HAProxy never retries after "try again later", and our connection may be to its previous
            // process.
            lock(&self.board.members[*peer].state).collisions += 1;
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        let status = found.as_ref().err().copied().unwrap_or(Status::Welcome);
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
    fn know(&self, greeting: &Greeting) -> Result<usize, Status> {
        if *greeting.to != *self.plan.own {
            return Err(Status::NotMe);
        }
        let place = self.plan.peers.iter().position(|peer| *peer.name == *greeting.from);
        let place = place.ok_or(Status::Unknown)?;
        let own = *greeting.from == *self.plan.own;
        // After reloads in quick succession several processes hand over their tables, one at a time. The PID proves
        // nothing: in another container it may equal ours.
        if own && self.members[place].session.get().is_some() {
            return Err(Status::Later);
        }
        Ok(place)
    }

    /// Whether both sides connected at once and our connection wins. That of the peer whose name sorts first does.
    fn keeps_own_call(&self, place: usize) -> bool {
        let session = self.members[place].session.get();
        self.precedes(place) && matches!(session, Some((_, began, None)) if began.elapsed() < FRESH)
    }

    /// Whether our name sorts before this peer's.
    fn precedes(&self, place: usize) -> bool {
        *self.plan.own < *self.plan.peers[place].name
    }

    /// Connects to a peer whenever there is no session with it.
    async fn call(self: Rc<Self>, place: usize, address: To) {
        let member = &self.members[place];
        let mut pause = PAUSES.0;
        loop {
            member.idle().await;
            let called =
                timeout(PATIENCE, self.reach(place, &address, &self.plan.peers[place].name));
            lock(&self.board.members[place].state).calls += 1;
            match called.await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
                Ok((stream, early)) => {
                    // If each side accepted the other's connection, the first by name keeps its own. The second uses
                    // whichever stays open: HAProxy closes its own, whatever its name.
                    if !self.precedes(place) && timeout(FRESH, member.idle()).await.is_err() {
                        continue;
                    }
                    let began = Instant::now();
                    self.serve(place, None, stream, early, Role::Peer(place)).await;
                    if began.elapsed() > PAUSES.1 {
                        pause = PAUSES.0;
                    }
                }
                Err(error) => self.note_failure(place, &address, &error),
            }
            // Add jitter, so that peers do not all reconnect at once.
            let change = member.change.notified();
            tokio::select! {
                () = sleep(pause.mul_f64(0.5 + fastrand::f64())) => {}
                () = change => {}
            }
            pause = (pause * 2).min(PAUSES.1);
        }
    }

    /// Records a failed connection attempt.
    fn note_failure(&self, place: usize, address: &To, error: &io::Error) {
        let (member, name) = (&self.members[place], &self.plan.peers[place].name);
        log::debug!("peers '{}': {address}: {error}", self.plan.name);
        // The peer may have connected to us meanwhile.
        if member.session.get().is_some() {
            return;
        }
        member.failures.update(|it| it.saturating_add(1));
        if member.failures.get() == MISSED {
            let section = &self.plan.name;
            log::warn!(
                "peers '{section}': cannot synchronize tables with {name} ({address}): {error}"
            );
        }
    }

    /// Connects and sends our greeting.
    async fn reach(&self, place: usize, address: &To, name: &str) -> io::Result<(Stream, Vec<u8>)> {
        let peer = &self.plan.peers[place];
        let mut socket = link::connect(address, peer.way.source.as_ref()).await?;
        socket.write_all(&peer.way.header).await?;
        let mut stream = match &peer.tls {
            Some(config) => {
                let name = peer.way.tls.as_ref().and_then(|tls| tls.sni.as_ref()?.constant());
                Stream::connect_tls(config, name, socket).await?.0
            }
            None => Stream::Plain(socket),
        };
        let greeting = Greeting {
            minor: 1,
            to: name.to_owned(),
            from: self.plan.own.to_string(),
            process: std::process::id(),
        };
        stream.send(greeting.to_string().as_bytes()).await?;
        let (status, early) = link::hear(&mut stream, Status::read).await?;
        let status = status.map_err(io::Error::other)?;
        {
            let mut state = lock(&self.board.members[place].state);
            (state.status, state.greeted) = (Some(status), Some(Instant::now()));
        }
        match status {
            Status::Welcome => Ok((stream, early)),
            status => Err(io::Error::other(status.to_string())),
        }
    }

    /// Runs a session with a peer, replacing any older one. `greeting` is set for an incoming connection.
    async fn serve(
        &self,
        place: usize,
        greeting: Option<Greeting>,
        stream: Stream,
        early: Vec<u8>,
        role: Role,
    ) {
        let member = &self.members[place];
        let number = member.sessions.get() + 1;
        member.sessions.set(number);
        if member.failures.take() >= MISSED {
            let name = &self.plan.peers[place].name;
            log::warn!("peers '{}': now synchronizing tables with {name}", self.plan.name);
        }
        let timed = greeting.as_ref().is_none_or(|it| it.minor > 0);
        let caller = greeting.map(|it| it.process);
        // Both sides connected at once, or the same process reconnected. Another process, as after a reload, has its
        // own update numbers.
        let renews = member.session.get().is_some_and(|(_, began, before)| {
            began.elapsed() < FRESH && (before.is_none() || caller.is_none() || before == caller)
        });
        member.session.set(Some((number, Instant::now(), caller)));
        member.change.notify_waiters();
        {
            let mut state = lock(&self.board.members[place].state);
            let options = stream.options();
            let ends = options.and_then(|it| {
                Some((it.local_addr().ok()?.as_socket()?, it.peer_addr().ok()?.as_socket()?))
            });
            (state.active, state.ends) = (true, ends);
            (state.status, state.greeted) = (Some(Status::Welcome), Some(Instant::now()));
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
        let talk = link::Talk { section: self, place, role, timed, positions, digests };
        let ended = tokio::select! {
            ended = talk.go_on(stream, early, |session| {
                session.positions().clone_into(&mut member.positions.borrow_mut());
                if member.digests.borrow().len() != session.digests().len() {
                    session.digests().clone_into(&mut member.digests.borrow_mut());
                }
            }) => ended,
            () = replaced => Ended::Replaced,
        };
        let mut state = lock(&self.board.members[place].state);
        match ended {
            Ended::Replaced => state.collisions += 1,
            Ended::Fault(::peers::Fault::Silent) => state.faults.1 += 1,
            Ended::Fault(fault) => {
                state.faults.0 += 1;
                let name = &self.plan.peers[place].name;
                log::warn!("peers '{}': {name}: {fault}", self.plan.name);
            }
            Ended::Closed | Ended::Done => {}
        }
        let is_latest = member.session.get().is_some_and(|(now, ..)| now == number);
        state.active &= !is_latest;
        drop(state);
        if is_latest {
            member.session.set(None);
            member.change.notify_waiters();
        }
        // A resync request in this session gets no response now, even if there is a newer session with the peer.
        if let Role::Peer(peer) = role {
            self.learning.borrow_mut().lost(peer, time());
            self.note_learning();
        }
    }

    fn own_place(&self) -> Option<usize> {
        self.plan.peers.iter().position(|it| it.name == self.plan.own)
    }

    /// Waits while the previous process hands over its tables.
    pub(super) async fn hear_predecessor_out(&self) {
        if let Some(place) = self.own_place() {
            self.members[place].idle().await;
        }
    }

    /// Connects to the process that replaces this one, and sends it all tables.
    ///
    /// # Errors
    /// A successor exists but did not accept the handover in time.
    pub(super) async fn find_successor(&self) -> Result<(), Elapsed> {
        let Some((affinity, place)) = self.plan.affinity.as_ref().zip(self.own_place()) else {
            return Ok(());
        };
        let until = tokio::time::Instant::now() + PATIENCE;
        loop {
            match timeout_at(until, self.reach(place, affinity, &self.plan.own)).await? {
                Ok((stream, early)) => {
                    let talk = link::Talk {
                        section: self,
                        place,
                        role: Role::Successor,
                        timed: true,
                        positions: Vec::new(),
                        digests: Vec::new(),
                    };
                    if matches!(talk.go_on(stream, early, |_| {}).await, Ended::Done) {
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
