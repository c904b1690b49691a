//! `filter spoe`: notifies agents of sessions and requests, and sets the variables that they return.
//!
//! A query is a NOTIFY frame and its ACK. A connection to an agent carries one query at a time and waits in the
//! server's idle pool in between, unless the agent supports pipelining (`pipeline`). The agents' backend selects the
//! agent (`acquire`).

pub(crate) mod frame;
mod line;
mod way;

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
use proxy_io::thread::here;
use proxy_transport::framing;
use proxy_transport::side::Side;
use sample::inputs::Bytes;
use sample::record::RuleError;
use sample::variables::{Name, Scope};
use sample::{Found, Needs, Value};
use tokio::sync::{Notify, Semaphore};

use self::frame::{Action, Frame, Status};
use self::line::Line;
use self::way::{SPARES, Search, Way};
use super::unless_rule_failed;
use crate::pool::connection::Held;
use crate::state::log::level;
use crate::state::sessions::Timer;
use crate::state::slot::Slot;
use crate::state::view::taken_by;
use crate::state::{Counted, ProxyState, Rate, ServerState, World, count};
use crate::txn::Transaction;
use crate::txn::conditions::{self, Received, set_variable};
use crate::txn::termination::{End, Halt};
use crate::upstream::connect;

pub use self::frame::frames;
pub use self::line::end_former;

/// The longest wait for an ACK after the client has aborted its stream.
const LONGEST_IN_VAIN: Millis = 5000;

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
    alone: AtomicU32,
    /// Errors in the last second.
    errors: Rate,
    /// ACKs in the last second.
    answers: Rate,
    /// The queries in progress. `total` and `failed` count all queries and the failed ones.
    busy: AtomicU32,
    asked: AtomicU64,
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
            spares: Semaphore::new(SPARES),
            next_try: AtomicU64::default(),
            alone: AtomicU32::default(),
            errors: Rate::default(),
            answers: Rate::default(),
            busy: AtomicU32::default(),
            asked: AtomicU64::default(),
            failed: AtomicU64::default(),
        }
    }
}

impl EngineState {
    /// Whether more queries are waiting than were acknowledged in the last second, so that another connection may help.
    fn needs_more(&self) -> bool {
        let busy = self.busy.load(Ordering::Relaxed);
        busy > 1 && busy >= self.answers.read()
    }

    /// Counts a new connection of this thread. `false`: `maxconnrate` is reached.
    fn may_connect(&self) -> bool {
        let Some(most) = self.config.connection_rate else { return true };
        let mut all = lock(&self.connections);
        let rate = all.entry(here()).or_default();
        let may = rate.read() < most;
        if may {
            rate.count();
        }
        may
    }

    /// Keeps a connection for the next query.
    fn keep(&self, link: Held, server: &ServerState) {
        if !self.is_retired.load(Ordering::Relaxed) {
            // Engines cannot share connections, so together they need more than there are concurrent queries. No engine
            // opens a connection while it has an idle one.
            let maxconn = server.config.maxconn;
            server.idle.needed(if maxconn > 0 { maxconn } else { u32::MAX });
            connect::keep(link, server);
            self.freed.notify_one();
        }
    }

    /// Closes the idle connections after the engine's configuration is replaced. No other engine can use them, and they
    /// would crowd out the new engines' connections, here and at the agent.
    pub(crate) fn retire(&self, world: &World) {
        self.is_retired.store(true, Ordering::Relaxed);
        let servers = world.backend(&self.config.backend).into_iter().flat_map(|it| &it.servers);
        servers.for_each(|server| server.idle.empty());
    }

    /// Whether queries have failed in the last second, and none has succeeded.
    fn is_away(&self) -> bool {
        self.errors.read() > 0 && self.answers.read() == 0
    }
}

/// Counts a query until it is acknowledged or cancelled.
struct Busy<'a>(&'a AtomicU32);

impl<'a> Busy<'a> {
    fn begin(questions: &'a AtomicU32) -> Self {
        questions.fetch_add(1, Ordering::Relaxed);
        Self(questions)
    }
}

impl Drop for Busy<'_> {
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
pub(crate) enum News<'a> {
    /// An event.
    Event(Event),
    /// `send-spoe-group`: the group.
    Group(&'a str),
}

impl News<'_> {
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
struct Code(u32);

impl Code {
    /// The query has timed out, or no agent could be reached.
    const TIME: Self = Self(1);
    /// No connection is free, and `maxconnrate` allows no other.
    const NONE_FREE: Self = Self(2);
    /// The payload is larger than the agent accepts.
    const TOO_BIG: Self = Self(3);

    /// Whether the agent has closed the connection without reporting a protocol error.
    fn is_closing(self) -> bool {
        [Status::NORMAL, Status::IO, Status::TIMEOUT].map(Self::from).contains(&self)
    }
}

impl From<Status> for Code {
    fn from(status: Status) -> Self {
        Self(status.0.saturating_add(256))
    }
}

/// When the query was sent, and when the ACK arrived, by [`clock::now`].
#[derive(Debug, Default)]
struct Times {
    sent: Cell<Option<Millis>>,
    answered: Cell<Option<Millis>>,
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
    pub(crate) async fn announce(
        &mut self,
        back: Option<&Arc<ProxyState>>,
        event: Event,
    ) -> Result<(), End> {
        let front = &self.txn.front;
        let back = back.filter(|back| !Arc::ptr_eq(front, back));
        if front.config.engines.is_empty() && back.is_none_or(|back| back.config.engines.is_empty())
        {
            return Ok(());
        }
        let proxies: Vec<_> = [Some(front), back].into_iter().flatten().cloned().collect();
        for proxy in proxies {
            for engine in engines(&proxy) {
                Box::pin(self.consult(engine, News::Event(event))).await?;
            }
        }
        Ok(())
    }

    /// Sends an event that they have missed to the engines of a `listen` section that serves as another proxy's
    /// backend.
    ///
    /// # Errors
    /// See [`Self::query_engine`].
    pub(crate) async fn catch_up(&mut self, back: &ProxyState, event: Event) -> Result<(), End> {
        for engine in engines(back) {
            Box::pin(self.consult(engine, News::Event(event))).await?;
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
    ) -> Result<(), End> {
        if let Some(engine) = engines(proxy).iter().find(|engine| *engine.config.name == *name) {
            Box::pin(self.consult(engine, News::Group(group))).await?;
        }
        Ok(())
    }

    /// Queries an agent, and applies its actions.
    ///
    /// # Errors
    /// The session was cancelled, or its stream aborted, before the agent responded. No later rule runs: it would treat
    /// the message as harmless, and might cache it. Or the message was too large, and the agent's section does not
    /// handle errors.
    async fn consult(&mut self, engine: &Arc<EngineState>, news: News<'_>) -> Result<(), End> {
        let config = &engine.config;
        let place = Arc::as_ptr(engine).addr();
        let run = self
            .txn
            .extensions
            .get::<Vec<EngineRun>>()
            .and_then(|runs| runs.iter().find(|run| run.engine == place).copied());
        let mut run = run.unwrap_or(EngineRun { engine: place, failed: false, took: 0 });
        let hurried = config.error_rate.is_some_and(|most| engine.errors.read() >= most);
        // A dry run queries no agent.
        if run.failed && !config.goes_on || hurried || self.txn.leaves_out() {
            return Ok(());
        }
        let began = clock::now();
        let Some(payload) = self.payload(config, news) else {
            return unless_rule_failed(self.txn);
        };
        count(&engine.asked);
        let busy = Busy::begin(&engine.busy);
        let back = self.txn.world.backend(&config.backend).map(Arc::as_ref);
        let limit = clock::span(config.timeouts[2].or_else(|| back?.config.timeouts.server));
        let times = Times::default();
        let answer = {
            let mut asking = pin!(ask(self.txn, engine, &payload, &times));
            let mut heard = self.timer.within(began.saturating_add(limit), asking.as_mut()).await;
            // Dropping a query closes its connection. A client could exhaust `maxconnrate` that way, and bypass the
            // agent.
            if heard.is_err() && self.txn.is_given_up() && times.sent.get().is_some() {
                let deadline = began.saturating_add(limit).min(clock::now() + LONGEST_IN_VAIN);
                heard = Timer::default().within(deadline, asking).await;
            }
            heard.unwrap_or(Err(Code::TIME))
        };
        drop(busy);
        // This is not the agent's failure: counted for `maxerrrate`, it would stop the queries for other requests.
        if answer.is_err() && self.timer.cut().is_some() {
            let (phase, status) = if self.is_response { (b'H', 502) } else { (b'R', 503) };
            self.txn.halted(Halt::Client, phase);
            return Err(self.txn.error(status));
        }
        let took = clock::now() - began;
        run.took += took;
        let status = match answer {
            Ok(actions) => {
                engine.answers.count();
                self.obey(config, actions);
                Code(0)
            }
            Err(code) => {
                count(&engine.failed);
                // The client causes this error, and must not be able to disable the agent through `maxerrrate`.
                if code != Code::TOO_BIG && code != Status::TOO_BIG.into() {
                    engine.errors.count();
                } else if config.error.is_none() && !config.goes_on {
                    self.txn.record.rule_error.set(Some(RuleError::FrameSize));
                }
                run.failed = true;
                code
            }
        };
        let txn = &mut *self.txn;
        let mut tell = |name: &Option<Name>, number: u64| {
            if let Some(name) = name {
                set_variable(txn, name, Some(Value::Int(number as i64)));
            }
        };
        tell(&config.time, took);
        tell(&config.total_time, run.took);
        if status != Code(0) {
            tell(&config.error, status.0.into());
        }
        let runs = self.txn.extensions.get_or_default::<Vec<EngineRun>>();
        runs.retain(|run| run.engine != place);
        runs.push(run);
        self.log_news(engine, news, status, began, &times);
        unless_rule_failed(self.txn)
    }

    /// The messages that are to be sent now. `None`: there are none.
    fn payload(&mut self, engine: &Engine, news: News<'_>) -> Option<Vec<u8>> {
        let (framing, is_response) = (self.framing, self.is_response);
        let messages = match news {
            News::Event(_) => &engine.messages,
            News::Group(name) => &engine.groups.iter().find(|(group, _)| **group == *name)?.1,
        };
        let messages = messages.iter().filter(|message| news.concerns(message));
        if !is_response && framing != Framing::None && messages.clone().any(tells_of_body) {
            self.txn.show_latest_body(self.source, framing);
        }
        let input = self.source.input.bytes();
        let data = framing::payload(input, framing);
        let head = if is_response { &self.txn.response } else { &self.txn.request };
        let which = usize::from(is_response);
        // The limit never grows: `req.body_len` must be valid for each agent that was queried.
        let before = self.txn.overrides.body_rooms[which].unwrap_or(usize::MAX);
        let room = self.txn.world.body_room(head).min(before);
        let complete = data.len() <= room && framing::is_complete(input, framing);
        let received = Received {
            // No more data is awaited, so each condition must be decided now.
            payload: Some(Bytes { data: &input[..input.len().min(room)], complete: true }),
            body: Bytes { data: &data[..data.len().min(room)], complete },
        };
        let wanted = |message: &&Message| match (news, &message.event) {
            (News::Event(_), Some((_, condition))) => {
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
            has_body |= tells_of_body(message);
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
            self.txn.overrides.body_rooms[which] = Some(room);
        }
        (!payload.is_empty()).then_some(payload)
    }

    /// Applies an agent's actions. Invalid variable names are ignored.
    fn obey(&mut self, engine: &Engine, actions: Vec<Action>) {
        for Action { scope, name, value } in actions {
            let fits =
                |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'.' | b'-');
            if name.is_empty() || !name.bytes().all(fits) {
                continue;
            }
            let may_make =
                scope != Scope::Process || engine.trusted || engine.registered.contains(&name);
            let name = Name { scope, name: format!("{}.{name}", engine.prefix).into() };
            let is_known = || {
                let World { config, variables, .. } = &*self.txn.world;
                config.named_variables.contains(&name) || lock(variables).get(&name).is_some()
            };
            if may_make || is_known() {
                set_variable(self.txn, &name, value);
            }
        }
    }

    fn log_news(
        &self,
        engine: &EngineState,
        news: News<'_>,
        status: Code,
        began: Millis,
        times: &Times,
    ) {
        let config = &engine.config;
        if config.logs.targets.is_empty() || status == Code(0) && config.logs_errors_only {
            return;
        }
        let what = match news {
            News::Event(event) => format!("EVENT:{}", event.name()),
            News::Group(group) => format!("GROUP:{group}"),
        };
        let since = |at: Option<Millis>, from: Option<Millis>| {
            at.zip(from).map_or(-1, |(at, from)| (at - from) as i64)
        };
        let (sent, answered) = (times.sent.get(), times.answered.get());
        let (queued, waited) = (since(sent, Some(began)), since(answered, sent));
        let back = self.txn.world.backend(&config.backend);
        let servers = back.into_iter().flat_map(|it| &it.servers);
        let idle: u32 = servers.map(|server| server.idle.count()).sum();
        let busy = engine.busy.load(Ordering::Relaxed);
        let mut line = format!(
            "SPOE: [{}] <{what}> sid={} st={} 0/{queued}/{waited}/{}/{}",
            config.agent,
            self.txn.record.number,
            status.0,
            if answered.is_some() { 0 } else { -1 },
            clock::now() - began,
        );
        // Writing to a string cannot fail.
        let _ = write!(
            line,
            " {idle}/{} 0/{busy} {}/{}",
            idle + busy,
            engine.failed.load(Ordering::Relaxed),
            engine.asked.load(Ordering::Relaxed),
        );
        let level = if status == Code(0) { level::NOTICE } else { level::WARNING };
        self.txn.world.logger().event(&config.logs, level, &line);
    }
}

/// Whether an argument of the message reads a body.
fn tells_of_body(message: &Message) -> bool {
    message.arguments.iter().any(|(_, it)| it.needs().contains(Needs::BODY))
}

/// After this many reused connections have closed, a query gets one last, new connection: the query may be what crashes
/// the agents.
const MOST_CLOSED: u8 = 2;

/// Queries an agent. If the agent has just closed a reused connection, that is not an error: another one is used.
async fn ask(
    txn: &Transaction,
    engine: &Arc<EngineState>,
    payload: &[u8],
    times: &Times,
) -> Result<Vec<Action>, Code> {
    let world = &txn.world;
    let back = world.backend(&engine.config.backend).ok_or(Code::TIME)?;
    let request = txn.record.number;
    let ask_shared = async |line: &Line| {
        let answer = line.ask(request, payload).await;
        line.make_way();
        answer
    };
    let (mut closed, began) = (0, clock::now());
    loop {
        let since = (closed == MOST_CLOSED).then_some(began);
        let way = Search { txn, engine, back, since }.find().await?;
        let is_new = since.is_some() || matches!(&way, Way::Own(link, _) if !link.reused);
        times.sent.set(Some(clock::now()));
        let answer = match way {
            Way::Shared(line) => ask_shared(&line).await,
            Way::Own(link, slot) if link.agreed.pipelines => {
                ask_shared(&Line::begin(engine, link, slot)).await
            }
            Way::Own(link, slot) => {
                let _alone = Busy::begin(&engine.alone);
                let _session = Counted::begin(&back.back);
                ask_alone(engine, link, &slot, request, payload).await
            }
        };
        times.answered.set(answer.is_ok().then(clock::now));
        match answer {
            Err(code) if code.is_closing() && !is_new => closed += 1,
            answer => return answer,
        }
    }
}

/// Sends a query over a connection without pipelining.
async fn ask_alone(
    engine: &EngineState,
    mut link: Held,
    slot: &Slot,
    request: u64,
    payload: &[u8],
) -> Result<Vec<Action>, Code> {
    let of = frame::ids(request, link.uses.into());
    let Ok(question) = frame::notify(of, payload, link.agreed) else {
        engine.keep(link, slot.server());
        return Err(Code::TOO_BIG);
    };
    link.side.stream.send(&question).await.map_err(|_| Status::IO)?;
    match answer(&mut link, of).await {
        Ok(actions) => {
            link.uses += 1;
            engine.keep(link, slot.server());
            Ok(actions)
        }
        Err(status) => {
            // The agent may have closed already.
            let _ = link.side.stream.send(&frame::disconnect(status)).await;
            Err(status.into())
        }
    }
}

/// Reads the ACK with these stream and frame IDs.
async fn answer(link: &mut Held, question: (u64, u64)) -> Result<Vec<Action>, Status> {
    loop {
        match next(link).await? {
            Frame::Ack { of, actions } if of == question => return Ok(actions),
            Frame::Disconnect(status) => return Err(status),
            Frame::Ack { .. } | Frame::Hello(_) | Frame::Other => {}
        }
    }
}

/// The next frame of an agent.
async fn next(link: &mut Held) -> Result<Frame, Status> {
    let Side { stream, input, .. } = &mut link.side;
    loop {
        if let Some((frame, length)) = frame::read(input.bytes(), link.agreed.largest)? {
            input.consume(length);
            return Ok(frame);
        }
        match input.fill(stream).await {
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
    txn.world.features.has_agents && taken_by(&txn.request) > txn.limits().head
}
