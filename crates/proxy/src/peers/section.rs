//! A `peers` section as it runs.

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

/// A connection and its greeting take at most so long.
const PATIENCE: Duration = Duration::from_secs(5);
/// Between two calls of a peer that does not answer: the first pause, which doubles, and the longest. A
/// HAProxy that starts waits only five seconds for somebody to learn from, and may not be able to call us.
const PAUSES: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(1));
/// After so many calls without success the log tells of a peer. One that is only reloaded answers sooner.
const MISSED: u32 = 4;
/// Callers who have not said yet who they are.
const STRANGERS: usize = 64;
/// A connection that we began so short ago is not given up for one of the other side.
const FRESH: Duration = Duration::from_secs(1);

pub(super) struct Section {
    pub(super) plan: Plan,
    pub(super) board: Arc<Board>,
    pub(super) notifier: Arc<TableNotifier>,
    pub(super) learning: RefCell<Learning>,
    /// Rings when somebody else may be asked for everything.
    pub(super) turn: Notify,
    members: Vec<Member>,
}

/// What is remembered of a peer from one connection to the next.
#[derive(Default)]
struct Member {
    positions: RefCell<Vec<Position>>,
    digests: RefCell<Vec<u64>>,
    /// The session that stands: its number, when it began, and the process that called, unless we did.
    session: Cell<Option<(u64, Instant, Option<u32>)>>,
    sessions: Cell<u64>,
    /// Our calls that have failed since the last session.
    failures: Cell<u32>,
    /// Rings when a session has ended, or has to.
    change: Notify,
}

impl Member {
    /// Waits until no session stands.
    async fn idle(&self) {
        while self.session.get().is_some() {
            self.change.notified().await;
        }
    }
}

impl Section {
    /// `before`: the section until now, whose peers go on where they were.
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

    /// What the next plan goes on with. A table with other settings is a copy, which does not know what had changed here.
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

    /// How far a peer is with a table, if that is one of this section.
    fn position(&self, peer: usize, table: &Shared) -> Option<Position> {
        let place = self.plan.tables.iter().position(|it| same_table(it, table))?;
        self.members[peer].positions.borrow().get(place).copied()
    }

    /// Listens, and calls the others.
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

    /// Nobody can reach us any more. The sockets close with their last owner.
    pub(super) fn stop_listening(&self) {
        self.plan.bound_sockets.borrow_mut().clear();
    }

    /// Who has nobody to learn from knows all after a while.
    async fn wait_for_teachers(self: Rc<Self>) {
        loop {
            let until = self.learning.borrow().poll_timeout();
            // Who is being taught has no limit, and gets one again if the teacher is new itself or goes away.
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

    /// Something has changed in what we know.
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

    /// Hears who calls, and says whether that is welcome.
    async fn greet(
        &self,
        bound: &BoundSocket,
        mut socket: Socket,
    ) -> io::Result<(usize, Greeting, Stream, Vec<u8>)> {
        // Whatever `accept-proxy` says: HAProxy 2.6 sends none despite `send-proxy`, and nothing goes by a peer's address.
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
            // No status: after "try again later" HAProxy never does, and we may have reached the process before it.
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

    /// The place of who calls.
    fn know(&self, greeting: &Greeting) -> Result<usize, Status> {
        if *greeting.to != *self.plan.own {
            return Err(Status::NotMe);
        }
        let place = self.plan.peers.iter().position(|peer| *peer.name == *greeting.from);
        let place = place.ok_or(Status::Unknown)?;
        let own = *greeting.from == *self.plan.own;
        // After reloads in quick succession several processes bring their tables: one after the other.
        // The number of a process says nothing: in another container it may be ours.
        if own && self.members[place].session.get().is_some() {
            return Err(Status::Later);
        }
        Ok(place)
    }

    /// This peer calls at the same moment as we did, and our connection stays: that of the first by name.
    fn keeps_own_call(&self, place: usize) -> bool {
        let session = self.members[place].session.get();
        self.precedes(place) && matches!(session, Some((_, began, None)) if began.elapsed() < FRESH)
    }

    /// Our name comes before that of this peer.
    fn precedes(&self, place: usize) -> bool {
        *self.plan.own < *self.plan.peers[place].name
    }

    /// Calls a peer whenever there is no session with it.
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
                    // If each has welcomed the other's call, the first by name goes on with its own. The second
                    // takes the one that is left open: HAProxy closes its own, whatever its name.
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
            // Not all at the same moment.
            let change = member.change.notified();
            tokio::select! {
                () = sleep(pause.mul_f64(0.5 + fastrand::f64())) => {}
                () = change => {}
            }
            pause = (pause * 2).min(PAUSES.1);
        }
    }

    /// A call has failed.
    fn note_failure(&self, place: usize, address: &To, error: &io::Error) {
        let (member, name) = (&self.members[place], &self.plan.peers[place].name);
        log::debug!("peers '{}': {address}: {error}", self.plan.name);
        // It may have called us meanwhile.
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

    /// Connects and says who we are.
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

    /// Talks with a peer until that ends. An older session with it ends now. `greeting`: it has called.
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
        // Both have called at once, or the same process again. Another one, as at a reload, has numbers of its own.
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
        // What was asked in it nobody answers any more, though there may be a newer one with the same peer.
        if let Role::Peer(peer) = role {
            self.learning.borrow_mut().lost(peer, time());
            self.note_learning();
        }
    }

    fn own_place(&self) -> Option<usize> {
        self.plan.peers.iter().position(|it| it.name == self.plan.own)
    }

    /// Waits while the process before us tells what it knows.
    pub(super) async fn hear_predecessor_out(&self) {
        if let Some(place) = self.own_place() {
            self.members[place].idle().await;
        }
    }

    /// Calls the process that has taken our place, and tells it everything.
    ///
    /// # Errors
    /// There is one, and it does not let us in.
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
                // Nobody takes our place.
                Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => return Ok(()),
                // Nor can anybody be reached by a file that is gone, or outside of the `chroot`.
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
                // As long as our own sockets are not closed everywhere, they may get the call.
                Err(_) => {}
            }
            timeout_at(until, sleep(Duration::from_millis(50))).await?;
        }
    }
}
