//! `filter spoe`: notifies agents of sessions and requests, and sets the variables that they return.
//!
//! A query is a NOTIFY frame and its ACK. A connection to an agent carries one query at a time and waits in the
//! server's idle pool in between, unless the agent supports pipelining (`pipeline`). The agents' backend selects the
//! agent (`acquire`).

mod acquire;
pub(crate) mod frame;
mod pipeline;

use std::cell::Cell;
use std::collections::HashMap;
use std::fmt::Write as _;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use haproxy_cfg::model::spoe::{Engine, Event, Message};
use http::h1::Framing;
use proxy_io::clock::{self, Millis};
use proxy_io::lock::lock;
use proxy_io::thread::current_number;
use proxy_transport::framing;
use proxy_transport::side::Side;
use sample::inputs::Bytes;
use sample::record::RuleError;
use sample::termination::Phase;
use sample::variables::{Name, Scope};
use sample::{Found, Needs, Value};
use tokio::sync::{Notify, Semaphore};

use self::acquire::{AgentConnection, ConnectionSearch, MAX_SPARES};
use self::frame::{Action, Frame, Status};
use self::pipeline::Pipeline;
use super::unless_rule_failed;
use crate::logger::level;
use crate::pool::connection::ServerConnection;
use crate::state::sessions::Timer;
use crate::state::slot::Slot;
use crate::state::view::buffer_usage;
use crate::state::{CountedSession, Generation, ProxyState, Rate, ServerState, count};
use crate::txn::Transaction;
use crate::txn::conditions::{self, Received, set_variable};
use crate::txn::termination::{Abort, Halt};
use crate::upstream::connect;

pub use self::frame::frames;
pub use self::pipeline::close_old_pipelines;

/// The longest wait for an ACK after the client has aborted its stream.
const MAX_WAIT_AFTER_ABORT: Millis = 5000;

/// The runtime state of a proxy's SPOE engine.
#[derive(Debug)]
pub(crate) struct EngineState {
    config: Arc<Engine>,
    /// The unique `engine-id`.
    id: String,
    /// The active generation no longer has this engine.
    is_retired: AtomicBool,
    /// New connections in the last second, by thread: `maxconnrate` applies per thread.
    connections: Mutex<HashMap<u32, Rate>>,
    /// Wakes a query that waits for a connection when one becomes free.
    freed: Notify,
    /// See [`MAX_SPARES`].
    spares: Semaphore,
    /// Until this time, queries that could reach no agent do not retry: another query has just failed.
    next_try: AtomicU64,
    /// The number of queries that have an exclusive connection now.
    exclusive: AtomicU32,
    /// Errors in the last second.
    errors: Rate,
    /// ACKs in the last second.
    acks: Rate,
    /// The queries in progress. `total` and `failed` count all queries and the failed ones.
    in_flight: AtomicU32,
    total: AtomicU64,
    failed: AtomicU64,
}

impl EngineState {
    /// An engine that has sent no query yet.
    pub(crate) fn new(config: Arc<Engine>) -> Self {
        Self {
            config,
            id: format!("{:032x}", fastrand::u128(..)),
            is_retired: AtomicBool::default(),
            connections: Mutex::default(),
            freed: Notify::new(),
            spares: Semaphore::new(MAX_SPARES),
            next_try: AtomicU64::default(),
            exclusive: AtomicU32::default(),
            errors: Rate::default(),
            acks: Rate::default(),
            in_flight: AtomicU32::default(),
            total: AtomicU64::default(),
            failed: AtomicU64::default(),
        }
    }

    /// Whether more queries are waiting than were acknowledged in the last second, so that another connection may help.
    fn needs_more_connections(&self) -> bool {
        let busy = self.in_flight.load(Ordering::Relaxed);
        busy > 1 && busy >= self.acks.read()
    }

    /// Counts a new connection of this thread. `false`: `maxconnrate` is reached.
    fn may_connect(&self) -> bool {
        let Some(max_rate) = self.config.connection_rate else { return true };
        let mut all = lock(&self.connections);
        let rate = all.entry(current_number()).or_default();
        let is_allowed = rate.read() < max_rate;
        if is_allowed {
            rate.count();
        }
        is_allowed
    }

    /// Keeps a connection for the next query.
    fn keep_idle(&self, connection: Box<ServerConnection>, server: &ServerState) {
        if !self.is_retired.load(Ordering::Relaxed) {
            // Engines cannot share connections, so together they need more than there are concurrent queries. No engine
            // opens a connection while it has an idle one.
            let maxconn = server.config.maxconn;
            server.idle.record_demand(if maxconn > 0 { maxconn } else { u32::MAX });
            connect::keep_idle(connection, server);
            self.freed.notify_one();
        }
    }

    /// Closes the idle connections after the engine's configuration is replaced. No other engine can use them, and they
    /// would crowd out the new engines' connections, here and at the agent.
    pub(crate) fn retire(&self, generation: &Generation) {
        self.is_retired.store(true, Ordering::Relaxed);
        let servers =
            generation.backend(&self.config.backend).into_iter().flat_map(|it| &it.servers);
        servers.for_each(|server| server.idle.clear());
    }

    /// Whether queries have failed in the last second, and none has succeeded.
    fn is_unavailable(&self) -> bool {
        self.errors.read() > 0 && self.acks.read() == 0
    }
}

/// Counts a query until it is acknowledged or cancelled.
struct InFlight<'a>(&'a AtomicU32);

impl<'a> InFlight<'a> {
    fn new(counter: &'a AtomicU32) -> Self {
        counter.fetch_add(1, Ordering::Relaxed);
        Self(counter)
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The state of one engine for one request.
#[derive(Clone, Copy, Debug)]
struct EngineRun {
    /// The address of the [`EngineState`], as its identity.
    engine: usize,
    /// A query has failed, so the engine is not queried again.
    failed: bool,
    /// The total time of the queries.
    took: Millis,
}

/// What triggers a query.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Trigger<'a> {
    Event(Event),
    /// `send-spoe-group`: the group.
    Group(&'a str),
}

impl Trigger<'_> {
    /// Whether this trigger sends the message. In a group, the message's event is ignored.
    fn concerns(self, message: &Message) -> bool {
        match self {
            Self::Event(now) => message.event.as_ref().is_some_and(|(event, _)| *event == now),
            Self::Group(_) => true,
        }
    }
}

/// Why a query has failed: the value for `option set-on-error`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ErrorCode(u32);

impl ErrorCode {
    /// The query has timed out, or no agent could be reached.
    const TIMEOUT: Self = Self(1);
    /// No connection is free, and `maxconnrate` allows no other.
    const NO_CONNECTION: Self = Self(2);
    /// The payload is larger than the agent accepts.
    const TOO_BIG: Self = Self(3);

    /// Whether the agent has closed the connection without reporting a protocol error.
    fn is_closing(self) -> bool {
        [Status::NORMAL, Status::IO, Status::TIMEOUT].map(Self::from).contains(&self)
    }
}

impl From<Status> for ErrorCode {
    fn from(status: Status) -> Self {
        Self(status.0.saturating_add(256))
    }
}

/// When the query was sent, and when the ACK arrived, by [`clock::now`].
#[derive(Debug, Default)]
struct Times {
    sent: Cell<Option<Millis>>,
    acked: Cell<Option<Millis>>,
}

/// The parts of a session that are needed to query agents about one HTTP message or TCP stream.
pub(crate) struct Agents<'a> {
    pub(crate) txn: &'a mut Transaction,
    pub(crate) timer: &'a mut Timer,
    /// Where the message comes from: the client for a request, the server for a response.
    pub(crate) source: &'a mut Side,
    /// The framing of the message's body.
    pub(crate) framing: Framing,
    pub(crate) is_response: bool,
}

impl Agents<'_> {
    /// Sends an event to the engines of the frontend and of this backend.
    ///
    /// # Errors
    /// See [`Self::query_engine`].
    pub(crate) async fn notify_event(
        &mut self,
        back: Option<&Arc<ProxyState>>,
        event: Event,
    ) -> Result<(), Abort> {
        let front = &self.txn.front;
        let back = back.filter(|back| !Arc::ptr_eq(front, back));
        if front.config.engines.is_empty() && back.is_none_or(|back| back.config.engines.is_empty())
        {
            return Ok(());
        }
        let proxies: Vec<_> = [Some(front), back].into_iter().flatten().cloned().collect();
        for proxy in proxies {
            for engine in engines(&proxy) {
                Box::pin(self.query_engine(engine, Trigger::Event(event))).await?;
            }
        }
        Ok(())
    }

    /// Sends an event that they have missed to the engines of a `listen` section that serves as another proxy's
    /// backend.
    ///
    /// # Errors
    /// See [`Self::query_engine`].
    pub(crate) async fn notify_missed_event(
        &mut self,
        back: &ProxyState,
        event: Event,
    ) -> Result<(), Abort> {
        for engine in engines(back) {
            Box::pin(self.query_engine(engine, Trigger::Event(event))).await?;
        }
        Ok(())
    }

    /// `send-spoe-group` in a rule of this proxy. Another proxy may have another engine of the same name.
    ///
    /// # Errors
    /// See [`Self::query_engine`].
    pub(crate) async fn send_group(
        &mut self,
        proxy: &ProxyState,
        name: &str,
        group: &str,
    ) -> Result<(), Abort> {
        if let Some(engine) = engines(proxy).iter().find(|engine| *engine.config.name == *name) {
            Box::pin(self.query_engine(engine, Trigger::Group(group))).await?;
        }
        Ok(())
    }

    /// Queries an agent, and applies its actions.
    ///
    /// # Errors
    /// The session was cancelled, or its stream aborted, before the agent responded. No later rule runs: it would treat
    /// the message as harmless, and might cache it. Or the message was too large, and the agent's section does not
    /// handle errors.
    async fn query_engine(
        &mut self,
        engine: &Arc<EngineState>,
        trigger: Trigger<'_>,
    ) -> Result<(), Abort> {
        let config = &engine.config;
        let engine_address = Arc::as_ptr(engine).addr();
        let run = self
            .txn
            .extensions
            .get::<Vec<EngineRun>>()
            .and_then(|runs| runs.iter().find(|run| run.engine == engine_address).copied());
        let mut run = run.unwrap_or(EngineRun { engine: engine_address, failed: false, took: 0 });
        let is_rate_limited =
            config.error_rate.is_some_and(|max_rate| engine.errors.read() >= max_rate);
        // A dry run queries no agent.
        if run.failed && !config.continue_on_error || is_rate_limited || self.txn.skip_in_dry_run()
        {
            return Ok(());
        }
        let started = clock::now();
        let Some(payload) = self.payload(config, trigger) else {
            return unless_rule_failed(self.txn);
        };
        count(&engine.total);
        let busy = InFlight::new(&engine.in_flight);
        let back = self.txn.generation.backend(&config.backend).map(Arc::as_ref);
        let limit = clock::span(config.timeouts[2].or_else(|| back?.config.timeouts.server));
        let times = Times::default();
        let response = {
            let mut query = pin!(query_agent(self.txn, engine, &payload, &times));
            let mut result = self.timer.within(started.saturating_add(limit), query.as_mut()).await;
            // Dropping a query closes its connection. A client could exhaust `maxconnrate` that way, and bypass the
            // agent.
            if result.is_err() && self.txn.is_stream_reset() && times.sent.get().is_some() {
                let deadline =
                    started.saturating_add(limit).min(clock::now() + MAX_WAIT_AFTER_ABORT);
                result = Timer::default().within(deadline, query).await;
            }
            result.unwrap_or(Err(ErrorCode::TIMEOUT))
        };
        drop(busy);
        // This is not the agent's failure: counted for `maxerrrate`, it would stop the queries for other requests.
        if response.is_err() && self.timer.cancellation().is_some() {
            let (phase, status) =
                if self.is_response { (Phase::Headers, 502) } else { (Phase::Request, 503) };
            self.txn.overrides.waiting.get_or_insert(sample::inputs::Waiting::Agent);
            self.txn.record_halt(Halt::ClientAbort, phase);
            return Err(self.txn.error(status));
        }
        let took = clock::now() - started;
        run.took += took;
        let status = match response {
            Ok(actions) => {
                engine.acks.count();
                self.apply_actions(config, actions);
                ErrorCode(0)
            }
            Err(code) => {
                count(&engine.failed);
                // The client causes this error, and must not be able to disable the agent through `maxerrrate`.
                if code != ErrorCode::TOO_BIG && code != Status::TOO_BIG.into() {
                    engine.errors.count();
                } else if config.error.is_none() && !config.continue_on_error {
                    self.txn.record.rule_error.set(Some(RuleError::FrameSize));
                }
                run.failed = true;
                code
            }
        };
        let txn = &mut *self.txn;
        let mut set_number = |name: &Option<Name>, number: u64| {
            if let Some(name) = name {
                set_variable(txn, name, Some(Value::Int(number as i64)));
            }
        };
        set_number(&config.time, took);
        set_number(&config.total_time, run.took);
        if status != ErrorCode(0) {
            set_number(&config.error, status.0.into());
        }
        let runs = self.txn.extensions.get_or_default::<Vec<EngineRun>>();
        runs.retain(|run| run.engine != engine_address);
        runs.push(run);
        self.log_query(engine, trigger, status, started, &times);
        unless_rule_failed(self.txn)
    }

    /// The messages that are to be sent now. `None`: there are none.
    fn payload(&mut self, engine: &Engine, trigger: Trigger<'_>) -> Option<Vec<u8>> {
        let (framing, is_response) = (self.framing, self.is_response);
        let messages = match trigger {
            Trigger::Event(_) => &engine.messages,
            Trigger::Group(name) => &engine.groups.iter().find(|(group, _)| **group == *name)?.1,
        };
        let messages = messages.iter().filter(|message| trigger.concerns(message));
        if !is_response && framing != Framing::None && messages.clone().any(uses_body) {
            self.txn.expose_latest_body(self.source, framing);
        }
        let input = self.source.input.bytes();
        let data = framing::payload(input, framing);
        let head = if is_response { &self.txn.response } else { &self.txn.request };
        let which = usize::from(is_response);
        // The limit never grows: `req.body_len` must be valid for each agent that was queried.
        let before = self.txn.overrides.body_limits[which].unwrap_or(usize::MAX);
        let room = self.txn.generation.body_capacity(head).min(before);
        let complete = data.len() <= room && framing::is_complete(input, framing);
        let received = Received {
            // No more data is awaited, so each condition must be decided now.
            payload: Some(Bytes { data: &input[..input.len().min(room)], complete: true }),
            body: Bytes { data: &data[..data.len().min(room)], complete },
        };
        let wanted = |message: &&Message| match (trigger, &message.event) {
            (Trigger::Event(_), Some((_, condition))) => {
                conditions::holds(condition.as_ref(), self.txn, received)
            }
            _ => true,
        };
        let mut inputs = received.inputs(self.txn);
        // Without new bytes, the data that the transaction has kept is used, and must fit too.
        for bytes in [&mut inputs.body, &mut inputs.payload] {
            bytes.data = &bytes.data[..bytes.data.len().min(room)];
        }
        let mut payload = Vec::new();
        let mut has_body = false;
        for message in messages.filter(wanted) {
            has_body |= uses_body(message);
            let arguments = message.arguments.iter().map(|(name, expression)| {
                let value = match expression.eval(&inputs) {
                    Found::Value(value) => Some(value),
                    Found::Nothing | Found::NotYet => None,
                };
                (name.as_str(), value)
            });
            frame::message(&message.name, arguments, &mut payload);
        }
        if has_body {
            self.txn.overrides.body_limits[which] = Some(room);
        }
        (!payload.is_empty()).then_some(payload)
    }

    /// Applies an agent's actions. Invalid variable names are ignored.
    fn apply_actions(&mut self, engine: &Engine, actions: Vec<Action>) {
        for Action { scope, name, value } in actions {
            let is_valid =
                |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'.' | b'-');
            if name.is_empty() || !name.bytes().all(is_valid) {
                continue;
            }
            let may_create = scope != Scope::Process
                || engine.force_set_var
                || engine.registered.contains(&name);
            let name = Name { scope, name: format!("{}.{name}", engine.prefix).into() };
            let is_known = || {
                let Generation { config, variables, .. } = &*self.txn.generation;
                config.named_variables.contains(&name) || lock(variables).get(&name).is_some()
            };
            if may_create || is_known() {
                set_variable(self.txn, &name, value);
            }
        }
    }

    fn log_query(
        &self,
        engine: &EngineState,
        trigger: Trigger<'_>,
        status: ErrorCode,
        started: Millis,
        times: &Times,
    ) {
        let config = &engine.config;
        if config.logs.targets.is_empty() || status == ErrorCode(0) && config.logs_errors_only {
            return;
        }
        let what = match trigger {
            Trigger::Event(event) => format!("EVENT:{}", event.name()),
            Trigger::Group(group) => format!("GROUP:{group}"),
        };
        let since = |at: Option<Millis>, from: Option<Millis>| {
            at.zip(from).map_or(-1, |(at, from)| (at - from) as i64)
        };
        let (sent, acked) = (times.sent.get(), times.acked.get());
        let (queued, waited) = (since(sent, Some(started)), since(acked, sent));
        let back = self.txn.generation.backend(&config.backend);
        let servers = back.into_iter().flat_map(|it| &it.servers);
        let idle: u32 = servers.map(|server| server.idle.count()).sum();
        let busy = engine.in_flight.load(Ordering::Relaxed);
        let mut line = format!(
            "SPOE: [{}] <{what}> sid={} st={} 0/{queued}/{waited}/{}/{}",
            config.agent,
            self.txn.record.number,
            status.0,
            if acked.is_some() { 0 } else { -1 },
            clock::now() - started,
        );
        // Writing to a string cannot fail.
        let _ = write!(
            line,
            " {idle}/{} 0/{busy} {}/{}",
            idle + busy,
            engine.failed.load(Ordering::Relaxed),
            engine.total.load(Ordering::Relaxed),
        );
        let level = if status == ErrorCode(0) { level::NOTICE } else { level::WARNING };
        self.txn.generation.logger().event(&config.logs, level, &line);
    }
}

/// Whether an argument of the message reads a body.
fn uses_body(message: &Message) -> bool {
    message.arguments.iter().any(|(_, it)| it.needs().contains(Needs::BODY))
}

/// After this many reused connections have closed, a query gets one last, new connection: the query may be what crashes
/// the agents.
const MAX_CLOSED_REUSES: u8 = 2;

/// Queries an agent. If the agent has just closed a reused connection, that is not an error: another one is used.
async fn query_agent(
    txn: &Transaction,
    engine: &Arc<EngineState>,
    payload: &[u8],
    times: &Times,
) -> Result<Vec<Action>, ErrorCode> {
    let generation = &txn.generation;
    let back = generation.backend(&engine.config.backend).ok_or(ErrorCode::TIMEOUT)?;
    let request = txn.record.number;
    let query_pipelined = async |pipeline: &Pipeline| {
        let response = pipeline.query(request, payload).await;
        pipeline.yield_slot();
        response
    };
    let (mut closed, started) = (0, clock::now());
    loop {
        let since = (closed == MAX_CLOSED_REUSES).then_some(started);
        let acquired = ConnectionSearch { txn, engine, back, since }.find().await?;
        let is_new = since.is_some()
            || matches!(&acquired, AgentConnection::Exclusive(connection, _) if !connection.reused);
        times.sent.set(Some(clock::now()));
        let response = match acquired {
            AgentConnection::Shared(pipeline) => query_pipelined(&pipeline).await,
            AgentConnection::Exclusive(connection, slot)
                if connection.agent_capabilities.pipelines =>
            {
                query_pipelined(&Pipeline::start(engine, connection, slot)).await
            }
            AgentConnection::Exclusive(connection, slot) => {
                let _exclusive = InFlight::new(&engine.exclusive);
                let _session = CountedSession::start(&back.back);
                query_exclusive(engine, connection, &slot, request, payload).await
            }
        };
        times.acked.set(response.is_ok().then(clock::now));
        match response {
            Err(code) if code.is_closing() && !is_new => closed += 1,
            response => return response,
        }
    }
}

/// Sends a query over a connection without pipelining.
async fn query_exclusive(
    engine: &EngineState,
    mut connection: Box<ServerConnection>,
    slot: &Slot,
    request: u64,
    payload: &[u8],
) -> Result<Vec<Action>, ErrorCode> {
    let ids = frame::ids(request, connection.uses.into());
    let Ok(notification) = frame::notify(ids, payload, connection.agent_capabilities) else {
        engine.keep_idle(connection, slot.server());
        return Err(ErrorCode::TOO_BIG);
    };
    connection.side.transport.send(&notification).await.map_err(|_| Status::IO)?;
    match read_ack(&mut connection, ids).await {
        Ok(actions) => {
            connection.uses += 1;
            engine.keep_idle(connection, slot.server());
            Ok(actions)
        }
        Err(status) => {
            // The agent may have closed already.
            let _ = connection.side.transport.send(&frame::disconnect(status)).await;
            Err(status.into())
        }
    }
}

/// Reads the ACK with these stream and frame IDs.
async fn read_ack(
    connection: &mut ServerConnection,
    notification: (u64, u64),
) -> Result<Vec<Action>, Status> {
    loop {
        match read_frame(connection).await? {
            Frame::Ack { ids, actions } if ids == notification => return Ok(actions),
            Frame::Disconnect(status) => return Err(status),
            Frame::Ack { .. } | Frame::Hello(_) | Frame::Other => {}
        }
    }
}

/// The next frame of an agent.
async fn read_frame(connection: &mut ServerConnection) -> Result<Frame, Status> {
    let Side { transport, input, .. } = &mut connection.side;
    loop {
        if let Some((frame, length)) =
            frame::read(input.bytes(), connection.agent_capabilities.max_frame_size)?
        {
            input.consume(length);
            return Ok(frame);
        }
        match input.fill(transport).await {
            Ok(1..) => {}
            _ => return Err(Status::IO),
        }
    }
}

/// The engines of a proxy, in the order of its `filter spoe` lines.
pub(crate) fn engines(proxy: &ProxyState) -> &[Arc<EngineState>] {
    if proxy.config.engines.is_empty() {
        return &[];
    }
    let start = || {
        proxy.config.engines.iter().map(|it| Arc::new(EngineState::new(Arc::clone(it)))).collect()
    };
    proxy.extensions.get::<OnceLock<Vec<Arc<EngineState>>>>().get_or_init(start)
}

/// Whether the request's head would exceed HAProxy's buffer. It might then not fit into a frame.
pub(crate) fn is_too_large(txn: &Transaction) -> bool {
    txn.generation.features.has_agents && buffer_usage(&txn.request) > txn.head_limits().head
}
