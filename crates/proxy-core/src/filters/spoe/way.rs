//! Gets a connection for a query. If none is free, a new one is opened, but the query takes any other that becomes free
//! first: an agent may hang, or withhold its HELLO while each of its few workers has a connection.

use std::pin::pin;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use balance::select::SelectionCriteria;
use haproxy_cfg::model::spoe::Engine;
use proxy_io::clock::{self, Millis};
use proxy_io::lock::lock;
use proxy_io::thread::here;
use tokio::sync::oneshot;

use super::frame::{self, Frame, Status};
use super::line::Line;
use super::{Code, EngineState, next};
use crate::pool::connection::{Agreed, Held};
use crate::pool::spec::{ConnectSpec, Protocol, To};
use crate::state::sessions::Timer;
use crate::state::slot::{AT_ONCE, Slot};
use crate::state::{ProxyState, World};
use crate::txn::Transaction;
use crate::upstream::connect;
use crate::upstream::spec::header_without_client;

/// The first and the longest pause between a query's checks for a connection.
const PAUSES: [Millis; 2] = [2, 128];
/// When one query has reached no agent, all waiting queries pause for this long.
const BETWEEN_TRIES: Millis = 20;
/// The most connection attempts that continue at a time without a waiting query.
pub(super) const SPARES: usize = 16;
/// The timeout of such an attempt, even without `timeout hello`.
const SPARE_PATIENCE: Duration = Duration::from_secs(5);

/// The claims of all threads. Queries and pipelines keep them alive.
static CLAIMS: Mutex<Vec<Weak<Claim>>> = Mutex::new(Vec::new());

/// Records that an engine, in one thread, waits for or holds a connection to its agents.
#[derive(Debug)]
pub(super) struct Claim {
    engine: Arc<EngineState>,
    thread: u32,
    stage: Stage,
}

/// The state of a [`Claim`]. An engine can have a claim in each state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// A query waits for a connection.
    Seeks,
    /// A [`Pipeline`] holds a slot.
    Holds,
}

impl Claim {
    /// This thread's claim for the engine and state, created if necessary.
    pub(super) fn of(engine: &Arc<EngineState>, stage: Stage) -> Arc<Self> {
        let new = Self { engine: Arc::clone(engine), thread: here(), stage };
        let mut all = lock(&CLAIMS);
        all.retain(|it| it.strong_count() > 0);
        new.find(&all, stage).unwrap_or_else(|| {
            let new = Arc::new(new);
            all.push(Arc::downgrade(&new));
            new
        })
    }

    /// The claim of the same engine and thread in this state.
    fn find(&self, all: &[Weak<Self>], stage: Stage) -> Option<Arc<Self>> {
        all.iter().filter_map(Weak::upgrade).find(|it| {
            Arc::ptr_eq(&it.engine, &self.engine) && it.thread == self.thread && it.stage == stage
        })
    }

    /// Whether a thread or an engine waits for the same agents and has no pipeline. A pipeline that is yielding its
    /// slot still counts, or two threads would close each other's forever.
    pub(super) fn has_rival(&self) -> bool {
        let all = lock(&CLAIMS);
        all.iter().filter_map(Weak::upgrade).any(|it| {
            it.stage == Stage::Seeks
                && it.engine.config.backend == self.engine.config.backend
                && it.find(&all, Stage::Holds).is_none()
        })
    }
}

/// A connection to an agent that has completed the HELLO handshake.
pub(super) enum Way {
    /// A pipelined connection, shared with other queries.
    Shared(Rc<Line>),
    /// A connection that no other query uses now.
    Own(Held, Slot),
}

/// A query's search for a connection.
pub(super) struct Search<'a> {
    pub(super) txn: &'a Transaction,
    pub(super) engine: &'a Arc<EngineState>,
    /// The backend of the agents.
    pub(super) back: &'a Arc<ProxyState>,
    /// If set, only a new connection is used, or a pipeline that started since then: such pipelines may hold all slots.
    pub(super) since: Option<Millis>,
}

impl Search<'_> {
    /// Returns the first connection that becomes available.
    ///
    /// # Errors
    /// All agents are down and no connection is left, or none can be reached in time.
    pub(super) async fn find(&self) -> Result<Way, Code> {
        if self.engine.config.gives_up && lock(&self.back.pool).in_use().is_empty() {
            return Err(Status::IO.into());
        }
        if self.since.is_none()
            && let Some(line) = Line::find(self.engine, None)
        {
            let another = if self.engine.needs_more() { self.another().await } else { None };
            return Ok(another.unwrap_or(Way::Shared(line)));
        }
        tokio::select! {
            biased;
            way = self.chosen() => way,
            way = self.freed() => Ok(way),
        }
    }

    /// Gets an additional connection to a pipelining agent. A new one is opened in the background.
    async fn another(&self) -> Option<Way> {
        let call = self.call(&SelectionCriteria::default(), AT_ONCE).await?;
        if let Some(link) = call.waiting() {
            return Some(Way::Own(link, call.slot));
        }
        if self.engine.may_connect() {
            drop(call.begin());
        }
        None
    }

    /// Connects to the agent that the backend selects, or to another if that is unreachable. If all are, they are
    /// retried: they may be restarting.
    async fn chosen(&self) -> Result<Way, Code> {
        let (mut wish, mut missed, mut pause) =
            (SelectionCriteria::default(), Vec::new(), PAUSES[0]);
        let (deadline, next_try) = (self.deadline(), &self.engine.next_try);
        let (gives_up, broken) = (self.engine.config.gives_up, Code::from(Status::IO));
        loop {
            let Some(call) = self.call(&wish, clock::NEVER).await else {
                if gives_up {
                    return Err(broken);
                }
                // All agents are down, but this engine may have connections left. A busy one will be free soon.
                let is_busy = || self.engine.alone.load(Ordering::Relaxed) > 0;
                let was_busy = is_busy();
                if let Some(way) = self.unused().await {
                    return Ok(way);
                }
                if self.since.is_none() && clock::now() < deadline && (was_busy || is_busy()) {
                    back_off(&mut pause).await;
                    continue;
                }
                return Err(Code::TIME);
            };
            let place = call.slot.seat().0;
            let is_unix = matches!(call.spec.to, To::Unix(_));
            match call.reach(self.since.is_none()).await {
                Err(Code::NONE_FREE) if clock::now() < deadline || !self.engine.is_away() => {
                    back_off(&mut pause).await;
                }
                Err(code) if code != Code::NONE_FREE && !missed.contains(&place) => {
                    missed.push(place);
                    wish.server = fastrand::choice(self.agents(|it| !missed.contains(&it)));
                }
                // If the same agent fails again, there is no other.
                Err(code)
                    if gives_up && (is_unix || code == broken || clock::now() >= deadline) =>
                {
                    return Err(if code == Code::TIME { broken } else { code });
                }
                Err(_) if clock::now() < deadline => {
                    missed.clear();
                    wish.server = None;
                    next_try.store(clock::now() + BETWEEN_TRIES, Ordering::Relaxed);
                    while clock::now() < deadline.min(next_try.load(Ordering::Relaxed)) {
                        back_off(&mut pause).await;
                    }
                }
                way => return way,
            }
        }
    }

    /// Until when unreachable agents are retried. `timeout processing` ends the whole query; without it, they get one
    /// second for each of `retries`. An engine with `gives_up` always counts retries, as for other servers.
    fn deadline(&self) -> Millis {
        let (engine, back) = (&self.engine.config, &self.back.config);
        if engine.timeouts[2].is_some() && !engine.gives_up {
            return clock::NEVER;
        }
        let pause = clock::span(back.timeouts.connect.filter(|_| engine.gives_up)).min(1000);
        clock::now() + pause * Millis::from(back.retries)
    }

    /// Waits until a connection to any agent is free.
    async fn freed(&self) -> Way {
        let _claim = Claim::of(self.engine, Stage::Seeks);
        let (mut timer, mut pause) = (Timer::default(), PAUSES[0]);
        // Most new connections are established by then.
        timer.until(clock::now() + pause).await;
        loop {
            if let Some(line) = Line::find(self.engine, self.since) {
                return Way::Shared(line);
            }
            if let Some(way) = self.unused().await {
                return way;
            }
            let _ = timer.within(clock::now() + pause, self.engine.freed.notified()).await;
            pause = PAUSES[1].min(2 * pause);
        }
    }

    /// Takes an idle connection to any agent that is in use. If all are down, any agent will do: health checks also
    /// fail when each worker of an agent has a connection.
    async fn unused(&self) -> Option<Way> {
        if self.since.is_some() {
            return None;
        }
        let servers = &self.back.servers;
        let has_one = |at: usize| servers.get(at).is_some_and(|it| it.idle.count() > 0);
        let force = lock(&self.back.pool).in_use().is_empty();
        let places: Vec<usize> = if force {
            (0..servers.len()).filter(|at| has_one(*at)).collect()
        } else {
            self.agents(has_one)
        };
        for place in places {
            let wish =
                SelectionCriteria { server: Some(place), force, ..SelectionCriteria::default() };
            if let Some(call) = self.call(&wish, AT_ONCE).await
                && let Some(link) = call.waiting()
            {
                return Some(Way::Own(link, call.slot));
            }
        }
        None
    }

    /// The indexes of the agents that are in use and match `is_wanted`.
    fn agents(&self, is_wanted: impl Fn(usize) -> bool) -> Vec<usize> {
        lock(&self.back.pool).in_use().iter().copied().filter(|place| is_wanted(*place)).collect()
    }

    /// Takes a slot of an agent, if one is free before `deadline`.
    async fn call(&self, wish: &SelectionCriteria, deadline: Millis) -> Option<Call> {
        let Self { txn, engine, back, .. } = *self;
        let slot = Slot::take(back, wish, None, &mut Timer::default(), deadline, &mut [0; 2])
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
        let largest = largest_frame(&txn.world, &engine.config);
        // The HELLO is part of the spec, so that an engine never reuses another engine's connection.
        spec.hello = Some(frame::hello(largest, &engine.id, engine.config.pipelines));
        let (world, back, engine) = (Arc::clone(&txn.world), Arc::clone(back), Arc::clone(engine));
        Some(Call { world, back, engine, slot, spec })
    }
}

/// Waits for `pause`, and makes the next one longer.
async fn back_off(pause: &mut Millis) {
    Timer::default().until(clock::now() + *pause).await;
    *pause = PAUSES[1].min(2 * *pause);
}

/// The largest frame that we accept.
fn largest_frame(world: &World, engine: &Engine) -> usize {
    let most = world.config.global.tune.buffer.saturating_sub(4).max(frame::SMALLEST);
    engine.largest_frame.unwrap_or(most).min(most)
}

/// A slot at an agent, and all that is needed to connect to it.
struct Call {
    world: Arc<World>,
    back: Arc<ProxyState>,
    engine: Arc<EngineState>,
    slot: Slot,
    spec: ConnectSpec,
}

impl Call {
    /// Returns an idle connection or a new one. An idle one that may not be reused is closed, which frees a worker of
    /// the agent.
    async fn reach(self, may_reuse: bool) -> Result<Way, Code> {
        match self.waiting().filter(|_| may_reuse) {
            Some(link) => Ok(Way::Own(link, self.slot)),
            None if self.engine.may_connect() => self.begin().await.unwrap_or(Err(Code::TIME)),
            None => Err(Code::NONE_FREE),
        }
    }

    /// Takes an idle connection, even another thread's: that holds no slot, so a new one beside it might exceed the
    /// agent's `maxconn`.
    fn waiting(&self) -> Option<Held> {
        let mut link = self.slot.server().idle.take(&self.spec, 0, Some(0))?;
        link.reused = true;
        Some(link)
    }

    /// Connects in a separate task. If the query is cancelled, the connection is kept for a later one:
    /// `timeout processing` may be enough for an ACK, but not for connect, HELLO and ACK.
    fn begin(self) -> oneshot::Receiver<Result<Way, Code>> {
        let (mut question, way) = oneshot::channel();
        tokio::task::spawn_local(async move {
            let made = {
                let mut connecting = pin!(self.connect());
                tokio::select! {
                    biased;
                    () = question.closed() => {
                        let Ok(_permit) = self.engine.spares.try_acquire() else { return };
                        let made = tokio::time::timeout(SPARE_PATIENCE, connecting).await;
                        made.unwrap_or(Err(Code::TIME))
                    }
                    made = &mut connecting => made,
                }
            };
            match made {
                Ok(link) if question.is_closed() => self.keep_spare(link),
                made => drop(question.send(made.map(|link| Way::Own(link, self.slot)))),
            }
        });
        way
    }

    fn keep_spare(self, link: Held) {
        if link.agreed.pipelines && !self.slot.is_last() {
            Line::begin(&self.engine, link, self.slot);
            return;
        }
        self.engine.keep(link, self.slot.server());
    }

    /// Connects, and waits for the agent's hello.
    async fn connect(&self) -> Result<Held, Code> {
        let (config, timer) = (&self.engine.config, &mut Timer::default());
        let (spec, largest) = (self.spec.clone(), largest_frame(&self.world, config));
        let deadline = clock::now().saturating_add(clock::span(config.timeouts[0]));
        let mut link =
            connect::connect(spec, &self.world, &self.back, Some(self.slot.server()), None, timer)
                .await
                .map_err(|_| Code::TIME)?;
        let hello = self.spec.hello.as_deref().unwrap_or_default();
        link.side.stream.send(hello).await.map_err(|_| Code::TIME)?;
        link.agreed.largest = largest;
        let agreed = match timer.within(deadline, next(&mut link)).await {
            Err(_) => Err(Status::TIMEOUT),
            Ok(Ok(Frame::Hello(agreed))) => Ok(agreed),
            Ok(Ok(Frame::Disconnect(status)) | Err(status)) => Err(status),
            Ok(Ok(_)) => Err(Status::INVALID),
        };
        match agreed {
            Ok(Agreed { largest: theirs, fragments, pipelines }) => {
                link.agreed = Agreed {
                    largest: theirs.min(largest),
                    fragments: fragments && config.fragments,
                    pipelines: pipelines && config.pipelines,
                };
                link.patience = config.timeouts[1].map(|time| time.as_millis() as Millis);
                Ok(link)
            }
            Err(status) => {
                let _ = link.side.stream.send(&frame::disconnect(status)).await;
                Err(status.into())
            }
        }
    }
}
