//! Gets a connection for a query. If none is free, a new one is opened, but the query takes any other that becomes free
//! first: an agent may hang, or withhold its HELLO while each of its few workers has a connection.

use std::pin::pin;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use haproxy_cfg::model::spoe::Engine;
use proxy_io::clock::{self, Millis};
use proxy_io::lock::lock;
use proxy_io::thread::current_number;
use proxy_io::timer::timeout;
use proxy_select::select::SelectionCriteria;
use tokio::sync::oneshot;

use super::frame::{self, Frame, Status};
use super::pipeline::Pipeline;
use super::{EngineState, ErrorCode, read_frame};
use crate::pool::connection::{AgentCapabilities, ServerConnection};
use crate::pool::spec::{ConnectAddress, ConnectSpec, Protocol};
use crate::state::sessions::Timer;
use crate::state::slot::{NO_WAIT, Slot};
use crate::state::{Generation, ProxyState};
use crate::txn::Transaction;
use crate::upstream::connect;
use crate::upstream::spec::header_without_client;

/// The first and the longest pause between a query's checks for a connection.
const BACKOFF_RANGE: [Millis; 2] = [2, 128];
/// When one query has reached no agent, all waiting queries pause for this long.
const RETRY_DELAY: Millis = 20;
/// The maximum number of connection attempts that continue at a time without a waiting query.
pub(super) const MAX_SPARES: usize = 16;
/// The timeout of such an attempt, even without `timeout hello`.
const SPARE_TIMEOUT: Duration = Duration::from_secs(5);

/// The claims of all threads. Queries and pipelines keep them alive.
static CLAIMS: Mutex<Vec<Weak<Claim>>> = Mutex::new(Vec::new());

/// Records that an engine, in one thread, waits for or holds a connection to its agents.
#[derive(Debug)]
pub(super) struct Claim {
    engine: Arc<EngineState>,
    thread: u32,
    state: ClaimState,
}

/// The state of a [`Claim`]. An engine can have a claim in each state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ClaimState {
    /// A query waits for a connection.
    Waiting,
    /// A [`Pipeline`] holds a slot.
    Holding,
}

impl Claim {
    /// This thread's claim for the engine and state, created if necessary.
    pub(super) fn of(engine: &Arc<EngineState>, state: ClaimState) -> Arc<Self> {
        let new = Self { engine: Arc::clone(engine), thread: current_number(), state };
        let mut all = lock(&CLAIMS);
        all.retain(|it| it.strong_count() > 0);
        new.find(&all, state).unwrap_or_else(|| {
            let new = Arc::new(new);
            all.push(Arc::downgrade(&new));
            new
        })
    }

    /// The claim of the same engine and thread in this state.
    fn find(&self, all: &[Weak<Self>], state: ClaimState) -> Option<Arc<Self>> {
        all.iter().filter_map(Weak::upgrade).find(|it| {
            Arc::ptr_eq(&it.engine, &self.engine) && it.thread == self.thread && it.state == state
        })
    }

    /// Whether a thread or an engine waits for the same agents and has no pipeline. A pipeline that is yielding its
    /// slot still counts, or two threads would close each other's forever.
    pub(super) fn is_contended(&self) -> bool {
        let all = lock(&CLAIMS);
        all.iter().filter_map(Weak::upgrade).any(|it| {
            it.state == ClaimState::Waiting
                && it.engine.config.backend == self.engine.config.backend
                && it.find(&all, ClaimState::Holding).is_none()
        })
    }
}

/// A connection to an agent that has completed the HELLO handshake.
pub(super) enum AgentConnection {
    /// A pipelined connection, shared with other queries.
    Shared(Rc<Pipeline>),
    /// A connection that no other query uses now.
    Exclusive(Box<ServerConnection>, Slot),
}

pub(super) struct ConnectionSearch<'a> {
    pub(super) txn: &'a Transaction,
    pub(super) engine: &'a Arc<EngineState>,
    /// The backend of the agents.
    pub(super) back: &'a Arc<ProxyState>,
    /// If set, only a new connection is used, or a pipeline that started since then: such pipelines may hold all slots.
    pub(super) since: Option<Millis>,
}

impl ConnectionSearch<'_> {
    /// Returns the first connection that becomes available.
    ///
    /// # Errors
    /// All agents are down and no connection is left, or none can be reached in time.
    pub(super) async fn find(&self) -> Result<AgentConnection, ErrorCode> {
        if self.engine.config.fails_fast && lock(&self.back.pool).in_use().is_empty() {
            return Err(Status::IO.into());
        }
        if self.since.is_none()
            && let Some(pipeline) = Pipeline::find(self.engine, None)
        {
            let another =
                if self.engine.needs_more_connections() { self.grow_pool().await } else { None };
            return Ok(another.unwrap_or(AgentConnection::Shared(pipeline)));
        }
        tokio::select! {
            biased;
            acquired = self.connect_balanced() => acquired,
            acquired = self.wait_for_free() => Ok(acquired),
        }
    }

    /// Gets an additional connection to a pipelining agent. A new one is opened in the background.
    async fn grow_pool(&self) -> Option<AgentConnection> {
        let attempt = self.take_slot(&SelectionCriteria::default(), NO_WAIT).await?;
        if let Some(connection) = attempt.take_idle() {
            return Some(AgentConnection::Exclusive(connection, attempt.slot));
        }
        if self.engine.may_connect() {
            drop(attempt.spawn_connect());
        }
        None
    }

    /// Connects to the agent that the backend selects, or to another if that is unreachable. If all are, they are
    /// retried: they may be restarting.
    async fn connect_balanced(&self) -> Result<AgentConnection, ErrorCode> {
        let (mut criteria, mut unreachable_agents, mut pause) =
            (SelectionCriteria::default(), Vec::new(), BACKOFF_RANGE[0]);
        let (deadline, next_try) = (self.deadline(), &self.engine.next_try);
        let (fails_fast, broken) = (self.engine.config.fails_fast, ErrorCode::from(Status::IO));
        loop {
            let Some(attempt) = self.take_slot(&criteria, clock::NEVER).await else {
                if fails_fast {
                    return Err(broken);
                }
                // All agents are down, but this engine may have connections left. A busy one will be free soon.
                let is_busy = || self.engine.exclusive.load(Ordering::Relaxed) > 0;
                let was_busy = is_busy();
                if let Some(acquired) = self.take_any_idle().await {
                    return Ok(acquired);
                }
                if self.since.is_none() && clock::now() < deadline && (was_busy || is_busy()) {
                    back_off(&mut pause).await;
                    continue;
                }
                return Err(ErrorCode::TIMEOUT);
            };
            let index = attempt.slot.indexed_server().0;
            let is_unix = matches!(attempt.spec.to, ConnectAddress::Unix(_));
            match attempt.reuse_or_connect(self.since.is_none()).await {
                Err(ErrorCode::NO_CONNECTION)
                    if clock::now() < deadline || !self.engine.is_unavailable() =>
                {
                    back_off(&mut pause).await;
                }
                Err(code)
                    if code != ErrorCode::NO_CONNECTION && !unreachable_agents.contains(&index) =>
                {
                    unreachable_agents.push(index);
                    criteria.server =
                        fastrand::choice(self.agents(|it| !unreachable_agents.contains(&it)));
                }
                // If the same agent fails again, there is no other.
                Err(code)
                    if fails_fast && (is_unix || code == broken || clock::now() >= deadline) =>
                {
                    return Err(if code == ErrorCode::TIMEOUT { broken } else { code });
                }
                Err(_) if clock::now() < deadline => {
                    unreachable_agents.clear();
                    criteria.server = None;
                    next_try.store(clock::now() + RETRY_DELAY, Ordering::Relaxed);
                    while clock::now() < deadline.min(next_try.load(Ordering::Relaxed)) {
                        back_off(&mut pause).await;
                    }
                }
                acquired => return acquired,
            }
        }
    }

    /// Until when unreachable agents are retried. `timeout processing` ends the whole query; without it, they get one
    /// second for each of `retries`. An engine with `fails_fast` always counts retries, as for other servers.
    fn deadline(&self) -> Millis {
        let (engine, back) = (&self.engine.config, &self.back.config);
        if engine.timeouts[2].is_some() && !engine.fails_fast {
            return clock::NEVER;
        }
        let pause = clock::span(back.timeouts.connect.filter(|_| engine.fails_fast)).min(1000);
        clock::now() + pause * Millis::from(back.retries)
    }

    /// Waits until a connection to any agent is free.
    async fn wait_for_free(&self) -> AgentConnection {
        let _claim = Claim::of(self.engine, ClaimState::Waiting);
        let (mut timer, mut pause) = (Timer::default(), BACKOFF_RANGE[0]);
        // Most new connections are established by then.
        timer.until(clock::now() + pause).await;
        loop {
            if let Some(pipeline) = Pipeline::find(self.engine, self.since) {
                return AgentConnection::Shared(pipeline);
            }
            if let Some(acquired) = self.take_any_idle().await {
                return acquired;
            }
            let _ = timer.within(clock::now() + pause, self.engine.freed.notified()).await;
            pause = BACKOFF_RANGE[1].min(2 * pause);
        }
    }

    /// Takes an idle connection to any agent that is in use. If all are down, any agent will do: health checks also
    /// fail when each worker of an agent has a connection.
    async fn take_any_idle(&self) -> Option<AgentConnection> {
        if self.since.is_some() {
            return None;
        }
        let servers = &self.back.servers;
        let has_idle = |at: usize| servers.get(at).is_some_and(|it| it.idle.count() > 0);
        let force = lock(&self.back.pool).in_use().is_empty();
        let indexes: Vec<usize> = if force {
            (0..servers.len()).filter(|at| has_idle(*at)).collect()
        } else {
            self.agents(has_idle)
        };
        for index in indexes {
            let criteria =
                SelectionCriteria { server: Some(index), force, ..SelectionCriteria::default() };
            if let Some(attempt) = self.take_slot(&criteria, NO_WAIT).await
                && let Some(connection) = attempt.take_idle()
            {
                return Some(AgentConnection::Exclusive(connection, attempt.slot));
            }
        }
        None
    }

    /// The indexes of the agents that are in use and match `is_wanted`.
    fn agents(&self, is_wanted: impl Fn(usize) -> bool) -> Vec<usize> {
        lock(&self.back.pool).in_use().iter().copied().filter(|index| is_wanted(*index)).collect()
    }

    /// Takes a slot of an agent, if one is free before `deadline`.
    async fn take_slot(&self, criteria: &SelectionCriteria, deadline: Millis) -> Option<Attempt> {
        let Self { txn, engine, back, .. } = *self;
        let slot =
            Slot::acquire(back, criteria, None, &mut Timer::default(), deadline, &mut [0; 2])
                .await
                .ok()?;
        let mut spec = ConnectSpec::new(txn, back, Some(slot.server())).ok()?;
        // A timeout set by rules is for the request's server.
        spec.timeout = None;
        // The request is HTTP, but the query is not, whatever `alpn` says.
        spec.protocol = Protocol::Plain;
        if let Some(protocol) = &slot.server().config.send_proxy {
            spec.header = header_without_client(protocol);
        }
        let largest = largest_frame(&txn.generation, &engine.config);
        // The HELLO is part of the spec, so that an engine never reuses another engine's connection.
        spec.hello = Some(frame::hello(largest, &engine.id, engine.config.pipelines));
        let (generation, back, engine) =
            (Arc::clone(&txn.generation), Arc::clone(back), Arc::clone(engine));
        Some(Attempt { generation, back, engine, slot, spec })
    }
}

/// Waits for `pause`, and makes the next one longer.
async fn back_off(pause: &mut Millis) {
    Timer::default().until(clock::now() + *pause).await;
    *pause = BACKOFF_RANGE[1].min(2 * *pause);
}

/// The largest frame that we accept.
fn largest_frame(generation: &Generation, engine: &Engine) -> usize {
    let limit = generation.config.global.tune.buffer.saturating_sub(4).max(frame::MIN_FRAME_SIZE);
    engine.max_frame_size.unwrap_or(limit).min(limit)
}

/// A slot at an agent, and all that is needed to connect to it.
struct Attempt {
    generation: Arc<Generation>,
    back: Arc<ProxyState>,
    engine: Arc<EngineState>,
    slot: Slot,
    spec: ConnectSpec,
}

impl Attempt {
    /// Returns an idle connection or a new one. An idle one that may not be reused is closed, which frees a worker of
    /// the agent.
    async fn reuse_or_connect(self, may_reuse: bool) -> Result<AgentConnection, ErrorCode> {
        match self.take_idle().filter(|_| may_reuse) {
            Some(connection) => Ok(AgentConnection::Exclusive(connection, self.slot)),
            None if self.engine.may_connect() => {
                self.spawn_connect().await.unwrap_or(Err(ErrorCode::TIMEOUT))
            }
            None => Err(ErrorCode::NO_CONNECTION),
        }
    }

    /// Takes an idle connection, even another thread's: that holds no slot, so a new one beside it might exceed the
    /// agent's `maxconn`.
    fn take_idle(&self) -> Option<Box<ServerConnection>> {
        let mut connection = self.slot.server().idle.take(&self.spec, 0, Some(0))?;
        connection.reused = true;
        Some(connection)
    }

    /// Connects in a separate task. If the query is cancelled, the connection is kept for a later one:
    /// `timeout processing` may be enough for an ACK, but not for connect, HELLO and ACK.
    fn spawn_connect(self) -> oneshot::Receiver<Result<AgentConnection, ErrorCode>> {
        let (mut sender, acquired) = oneshot::channel();
        tokio::task::spawn_local(async move {
            let result = {
                let mut connecting = pin!(self.connect());
                tokio::select! {
                    biased;
                    () = sender.closed() => {
                        let Ok(_permit) = self.engine.spares.try_acquire() else { return };
                        let result = timeout(SPARE_TIMEOUT, connecting).await;
                        result.unwrap_or(Err(ErrorCode::TIMEOUT))
                    }
                    result = &mut connecting => result,
                }
            };
            match result {
                Ok(connection) if sender.is_closed() => self.keep_spare(connection),
                result => drop(sender.send(
                    result.map(|connection| AgentConnection::Exclusive(connection, self.slot)),
                )),
            }
        });
        acquired
    }

    fn keep_spare(self, connection: Box<ServerConnection>) {
        if connection.agent_capabilities.pipelines && !self.slot.is_last() {
            Pipeline::start(&self.engine, connection, self.slot);
            return;
        }
        self.engine.keep_idle(connection, self.slot.server());
    }

    /// Connects, and waits for the agent's hello.
    async fn connect(&self) -> Result<Box<ServerConnection>, ErrorCode> {
        let (config, timer) = (&self.engine.config, &mut Timer::default());
        let (spec, largest) = (self.spec.clone(), largest_frame(&self.generation, config));
        let deadline = clock::now().saturating_add(clock::span(config.timeouts[0]));
        let mut connection = connect::connect(
            spec,
            &self.generation,
            &self.back,
            Some(self.slot.server()),
            None,
            timer,
        )
        .await
        .map_err(|_| ErrorCode::TIMEOUT)?;
        let hello = self.spec.hello.as_deref().unwrap_or_default();
        connection.side.transport.send(hello).await.map_err(|_| ErrorCode::TIMEOUT)?;
        connection.agent_capabilities.max_frame_size = largest;
        let agreed = match timer.within(deadline, read_frame(&mut connection)).await {
            Err(_) => Err(Status::TIMEOUT),
            Ok(Ok(Frame::Hello(agreed))) => Ok(agreed),
            Ok(Ok(Frame::Disconnect(status)) | Err(status)) => Err(status),
            Ok(Ok(_)) => Err(Status::INVALID),
        };
        match agreed {
            Ok(AgentCapabilities { max_frame_size: theirs, fragments, pipelines }) => {
                connection.agent_capabilities = AgentCapabilities {
                    max_frame_size: theirs.min(largest),
                    fragments: fragments && config.fragments,
                    pipelines: pipelines && config.pipelines,
                };
                connection.idle_timeout = config.timeouts[1].map(|time| time.as_millis() as Millis);
                Ok(connection)
            }
            Err(status) => {
                let _ = connection.side.transport.send(&frame::disconnect(status)).await;
                Err(status.into())
            }
        }
    }
}
