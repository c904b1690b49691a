//! The task that talks to the master agent: it maintains the session, responds to requests, and sends
//! notifications.
//!
//! Responses come from a snapshot of the other roles' state. It is taken on demand and cached for [`cache_time`], so a
//! walk over thousands of objects costs the roles only a few queries.

use std::collections::{HashMap, VecDeque};
use std::io;
use std::rc::Rc;
use std::time::{Duration, Instant};

use agentx::{Body, Input, Message, Oid, Output, Range, Session, Settings, Value, VarBind, error};
use control::Record;
use control::api::{Reply, Request};
use control::link::Link;
use keepalived_conf::model::Model;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::mpsc::Receiver;
use tokio::time::{sleep, timeout};

use crate::master::{self, Connection};
use crate::mib::{self, Mib, MibData, Transitions, Trap, subtrees};
use crate::role::{BALANCER, FAILOVER};
use crate::source::Source;
use crate::weights::Weight;

/// How long a snapshot is cached without `snmp_vs_stats_update_interval`, as in Keepalived.
const DEFAULT_CACHE_TIME: Duration = Duration::from_secs(5);
/// How long a snapshot is cached after an event.
const CACHE_TIME_AFTER_EVENT: Duration = Duration::from_millis(500);
/// Timeout for querying the other roles. The master agent waits for one second.
const QUERY_TIMEOUT: Duration = Duration::from_millis(800);
/// Timeout for writing to the master agent.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of objects in a response to GetBulk.
const MAX_BULK_OBJECTS: usize = 1000;
/// Maximum number and age of the notifications that are queued for the master agent.
const TRAP_QUEUE_LIMITS: (usize, Duration) = (1000, Duration::from_secs(60));

/// An input of the agent task.
pub(crate) enum AgentInput {
    /// Events of a role.
    Events(&'static str, Vec<Record>),
    /// A new configuration.
    Reload(Rc<Model>),
    /// The role stops.
    Stop,
}

struct Agent {
    link: Rc<Link>,
    model: Rc<Model>,
    session: Session,
    /// The origin of the session's clock.
    started: Instant,
    connection: Option<Connection>,
    /// The last snapshot, and when it was taken.
    snapshot: Option<(Instant, Mib)>,
    /// A weight was written or a reload happened since the snapshot. It is kept, because roles may be slow to respond.
    is_stale: bool,
    failover: Source<Reply>,
    balancer: Source<Reply>,
    /// The time of the last event.
    changed_at: Instant,
    /// Weights that the master has tested, by transaction.
    tested: HashMap<u32, Vec<Weight>>,
    transitions: Transitions,
    waiting: VecDeque<(Instant, Trap)>,
    /// Transitions of virtual routers that are not in our configuration yet: the failover role reloads first.
    early: Vec<(Instant, Record)>,
    /// Events whose traps need a newer snapshot, and when those traps are due.
    pending_events: Vec<(Instant, Record)>,
    traps_due: Option<Instant>,
}

/// Serves the objects until it receives a stop.
pub(crate) async fn run(link: Rc<Link>, model: Rc<Model>, mut inputs: Receiver<AgentInput>) {
    let started = Instant::now();
    let session = Session::new(settings(&model), Duration::ZERO);
    let mut agent = Agent {
        link,
        model,
        session,
        started,
        connection: None,
        snapshot: None,
        is_stale: false,
        failover: Source::new(),
        balancer: Source::new(),
        changed_at: started,
        tested: HashMap::new(),
        transitions: Transitions::default(),
        waiting: VecDeque::new(),
        early: Vec::new(),
        pending_events: Vec::new(),
        traps_due: None,
    };
    let mut bytes = vec![0; 16 << 10];
    loop {
        agent.process_outputs().await;
        let now = agent.now();
        let pause = agent.session.poll_timeout().map(|at| at.saturating_sub(now));
        tokio::select! {
            input = inputs.recv() => match input {
                Some(AgentInput::Events(role, events)) => agent.handle_events(role, events),
                Some(AgentInput::Reload(model)) => agent.reload(model).await,
                Some(AgentInput::Stop) | None => return agent.end().await,
            },
            read = read(&mut agent.connection, &mut bytes) => {
                let now = agent.now();
                match read {
                    Ok(0) => agent.session.handle(Input::Lost("it closed the connection"), now),
                    Ok(length) => agent.session.handle(Input::Received(&bytes[..length]), now),
                    Err(error) => agent.session.handle(Input::Lost(&error.to_string()), now),
                }
            }
            () = sleep_until(agent.traps_due) => agent.send_pending_traps().await,
            () = sleep(pause.unwrap_or(DEFAULT_CACHE_TIME)) => {
                let now = agent.now();
                agent.session.handle_timeout(now);
            }
        }
    }
}

fn settings(model: &Model) -> Settings {
    Settings {
        id: Oid::default(),
        description: "Standfast".to_owned(),
        subtrees: subtrees(&model.global.snmp),
    }
}

async fn sleep_until(time: Option<Instant>) {
    match time {
        Some(time) => sleep(time.saturating_duration_since(Instant::now())).await,
        None => std::future::pending().await,
    }
}

async fn read(connection: &mut Option<Connection>, bytes: &mut [u8]) -> io::Result<usize> {
    match connection {
        Some(connection) => connection.read(bytes).await,
        None => std::future::pending().await,
    }
}

/// Writes, and reads while the write is blocked. The master agent responds to each notification, and does nothing else
/// until its response is read.
async fn write(
    connection: &mut Connection,
    bytes: &[u8],
    received: &mut Vec<u8>,
) -> io::Result<()> {
    let (mut reader, mut writer) = tokio::io::split(connection);
    let reading = async {
        while reader.read_buf(received).await? > 0 {}
        Err(io::ErrorKind::UnexpectedEof.into())
    };
    tokio::select! {
        biased;
        written = writer.write_all(bytes) => written,
        ended = reading => ended,
    }
}

impl Agent {
    fn now(&self) -> Duration {
        self.started.elapsed()
    }

    /// Carries out the session's outputs.
    async fn process_outputs(&mut self) {
        while let Some(output) = self.session.poll_output() {
            match output {
                Output::Connect => {
                    let connected = master::connect(&self.link, &self.model.global.snmp).await;
                    let now = self.now();
                    match connected {
                        Ok(connection) => {
                            self.connection = Some(connection);
                            self.session.handle(Input::Connected, now);
                        }
                        Err(reason) => self.session.handle(Input::Lost(&reason), now),
                    }
                }
                Output::Send(bytes) => {
                    let Some(connection) = &mut self.connection else { continue };
                    let mut received = Vec::new();
                    let written =
                        timeout(WRITE_TIMEOUT, write(connection, &bytes, &mut received)).await;
                    let now = self.now();
                    if matches!(written, Ok(Ok(()))) {
                        self.session.handle(Input::Received(&received), now);
                    } else {
                        // Drop the connection, so that later writes do not time out too.
                        self.connection = None;
                        self.session.handle(Input::Lost("it does not accept messages"), now);
                    }
                }
                Output::Disconnect => {
                    self.connection = None;
                    self.tested.clear();
                }
                Output::Request(message) => self.respond(&message).await,
                Output::Opened => {
                    log::info!(
                        "SNMP: the master agent at {} accepted the registration",
                        self.master()
                    );
                    self.send_waiting();
                }
                Output::Failed(reason) => log::warn!(
                    "SNMP: the master agent at {} is unavailable: {reason}. Retrying (snmpd needs \
                     `master agentx` in its configuration)",
                    self.master()
                ),
                Output::AlreadyRegistered(subtree) => log::warn!(
                    "SNMP: the master agent refused to register {subtree}: another program, \
                     perhaps Keepalived, serves it"
                ),
            }
        }
    }

    fn master(&self) -> &str {
        master::address(&self.model.global.snmp)
    }

    // ---- snapshots --------------------------------------------------------------------------

    /// The objects, from the cached snapshot if it is recent enough.
    async fn mib(&mut self) -> &Mib {
        let is_current = self.snapshot.as_ref().is_some_and(|(at, _)| {
            // The effects of an event may take a moment to appear.
            let is_settled = *at >= self.changed_at + CACHE_TIME_AFTER_EVENT;
            let limit = cache_time(&self.model);
            at.elapsed() < if is_settled { limit } else { limit.min(CACHE_TIME_AFTER_EVENT) }
        });
        if self.is_stale || !is_current {
            self.refresh().await;
        }
        let (_, mib) = self.snapshot.as_ref().expect("it was just taken");
        mib
    }

    /// Queries the other roles. For a role that does not respond in time, its previous state is kept.
    async fn refresh(&mut self) {
        let state = |role| {
            let link = Rc::clone(&self.link);
            async move { link.role(role, &Request::Status).await.map_err(drop) }
        };
        let (failover, balancing) = tokio::join!(
            self.failover.query(state(FAILOVER), QUERY_TIMEOUT),
            self.balancer.query(state(BALANCER), QUERY_TIMEOUT)
        );
        self.is_stale = false;
        let before = self.snapshot.take().map(|(_, mib)| mib.data);
        let (old_failover, old_balancing) =
            before.map_or((None, None), |data| (data.failover, data.balancing));
        let now = control::Timestamp::now();
        let data = MibData {
            model: Rc::clone(&self.model),
            failover: match failover {
                Ok(Some(Reply::Snapshot(state))) => Some(*state),
                Ok(_) => None,
                Err(()) => old_failover,
            },
            balancing: match balancing {
                Ok(Some(Reply::Balancing(balancing))) => Some(*balancing),
                Ok(_) => None,
                Err(()) => old_balancing,
            },
            uptime: (now, self.session.uptime(self.now())),
        };
        self.snapshot = Some((Instant::now(), Mib::new(data)));
    }

    async fn reload(&mut self, model: Rc<Model>) {
        let before = std::mem::replace(&mut self.model, model);
        // The roles are busy with the reload, so keep their previous state in case they respond slowly.
        self.snapshot = self
            .snapshot
            .take()
            .map(|(at, mib)| (at, Mib::new(MibData { model: Rc::clone(&self.model), ..mib.data })));
        self.is_stale = true;
        let (old, new) = (&before.global.snmp, &self.model.global.snmp);
        if master::address(old) != master::address(new) || subtrees(old) != subtrees(new) {
            self.session.close();
            self.process_outputs().await;
            self.session = Session::new(settings(&self.model), self.now());
        }
        self.transitions.prune(&self.model);
        let traps = self.transitions.regroup(&self.model);
        traps.into_iter().for_each(|trap| self.notify(trap));
        let early = std::mem::take(&mut self.early).into_iter();
        let early =
            early.filter(|(at, _)| at.elapsed() < TRAP_QUEUE_LIMITS.1).map(|(_, event)| event);
        self.handle_events(FAILOVER, early.collect());
    }

    // ---- requests ---------------------------------------------------------------------------

    async fn respond(&mut self, request: &Message) {
        let values = match &request.body {
            Body::Get(ranges) => {
                let mib = self.mib().await;
                let get = |range: &Range| {
                    let (name, value) = (range.start.clone(), mib.get(&range.start));
                    VarBind { name, value }
                };
                Ok(ranges.iter().map(get).collect())
            }
            Body::GetNext(ranges) => {
                let mib = self.mib().await;
                Ok(ranges.iter().map(|range| mib.next(range)).collect())
            }
            Body::GetBulk { non_repeaters, repetitions, ranges } => {
                let (once, repeaters) = ranges.split_at(ranges.len().min((*non_repeaters).into()));
                let mib = self.mib().await;
                Ok(bulk(mib, once, repeaters, (*repetitions).into()))
            }
            Body::TestSet(values) => self.test(request.transaction, values).await,
            Body::CommitSet => self.write(request.transaction, false).await,
            Body::UndoSet => self.write(request.transaction, true).await,
            Body::CleanupSet => {
                self.tested.remove(&request.transaction);
                // CleanupSet has no response.
                return;
            }
            _ => Err((error::PROCESSING, 0)),
        };
        self.session.respond(request, values);
    }

    /// Handles TestSet: only the weights of real servers are writable.
    async fn test(
        &mut self,
        transaction: u32,
        values: &[VarBind],
    ) -> Result<Vec<VarBind>, (u16, u16)> {
        let mib = self.mib().await;
        let weights = values.iter().zip(1..).map(|(VarBind { name, value }, index)| {
            let Some(server) = mib.weight_of(name) else {
                return Err((error::NOT_WRITABLE, index));
            };
            match value {
                Value::Integer(weight) if *weight >= 0 => Ok(Weight::new(server, *weight as u32)),
                Value::Integer(_) => Err((error::WRONG_VALUE, index)),
                _ => Err((error::WRONG_TYPE, index)),
            }
        });
        let weights = weights.collect::<Result<_, _>>()?;
        self.tested.insert(transaction, weights);
        Ok(Vec::new())
    }

    /// Writes the tested weights, or with `undo` the previous ones.
    async fn write(&mut self, transaction: u32, undo: bool) -> Result<Vec<VarBind>, (u16, u16)> {
        for (weight, index) in self.tested.get(&transaction).into_iter().flatten().zip(1..) {
            if !weight.apply(&self.link, undo).await {
                let error = if undo { error::UNDO_FAILED } else { error::COMMIT_FAILED };
                return Err((error, index));
            }
        }
        self.is_stale = true;
        Ok(Vec::new())
    }

    // ---- notifications ----------------------------------------------------------------------

    /// Handles the events of a role. Keepalived's traps for virtual routers need only the event. Other traps need a
    /// snapshot, which is taken once for a burst of events.
    fn handle_events(&mut self, role: &'static str, mut events: Vec<Record>) {
        self.changed_at = Instant::now();
        let wanted = &self.model.global.snmp;
        if !wanted.traps {
            return;
        }
        let is_early = |event: &mut Record| {
            let name = event.subject.as_deref().unwrap_or_default();
            event.kind == "transition" && self.model.instance(name).is_none()
        };
        self.early.retain(|(at, _)| at.elapsed() < TRAP_QUEUE_LIMITS.1);
        self.early.extend(events.extract_if(.., is_early).map(|event| (Instant::now(), event)));
        if role == FAILOVER && wanted.vrrp {
            for event in &events {
                let traps = self.transitions.traps(event, &self.model);
                traps.into_iter().for_each(|trap| self.notify(trap));
            }
        }
        let model = &self.model;
        let pending_events = events.into_iter().filter(|event| mib::needs_snapshot(event, model));
        self.pending_events.extend(pending_events.map(|event| (self.changed_at, event)));
        if !self.pending_events.is_empty() {
            let last = self.snapshot.as_ref().map(|(at, _)| *at + CACHE_TIME_AFTER_EVENT);
            self.traps_due.get_or_insert(last.unwrap_or(self.started).max(Instant::now()));
        }
    }

    /// Sends the traps that need a snapshot. Events that are newer than a slow role's last response stay queued.
    async fn send_pending_traps(&mut self) {
        self.refresh().await;
        let roles = [&self.failover, &self.balancer];
        let covered = self
            .pending_events
            .partition_point(|(at, _)| roles.iter().all(|it| it.covers((*at).into())));
        let pending_events: Vec<_> =
            self.pending_events.drain(..covered).map(|(_, event)| event).collect();
        self.traps_due =
            (!self.pending_events.is_empty()).then(|| Instant::now() + CACHE_TIME_AFTER_EVENT);
        let Some((_, mib)) = &self.snapshot else { return };
        let traps: Vec<_> = pending_events.iter().flat_map(|event| mib.traps(event)).collect();
        traps.into_iter().for_each(|trap| self.notify(trap));
    }

    /// Sends a notification, or queues it until the master agent is available again.
    fn notify(&mut self, trap: Trap) {
        if self.session.is_open() {
            return self.session.notify(&trap.name, trap.values);
        }
        let (max_count, max_age) = TRAP_QUEUE_LIMITS;
        self.waiting.retain(|(since, _)| since.elapsed() < max_age);
        if self.waiting.len() < max_count {
            self.waiting.push_back((Instant::now(), trap));
        }
    }

    fn send_waiting(&mut self) {
        for (since, trap) in std::mem::take(&mut self.waiting) {
            if since.elapsed() < TRAP_QUEUE_LIMITS.1 {
                self.notify(trap);
            }
        }
    }

    /// Stops the role: with the whole daemon, or because the configuration no longer enables SNMP.
    async fn end(&mut self) {
        let others = [self.link.connect(FAILOVER).await, self.link.connect(BALANCER).await];
        let stops = others.iter().all(|other| matches!(other, Ok(None)));
        if stops && self.model.global.snmp.traps {
            // The other roles have exited, so use their last known state.
            if self.snapshot.is_none() {
                self.refresh().await;
            }
            let traps =
                self.snapshot.as_ref().map(|(_, mib)| mib.shutdown_traps()).unwrap_or_default();
            traps.into_iter().for_each(|trap| self.notify(trap));
        }
        self.session.close();
        self.process_outputs().await;
    }
}

/// `snmp_vs_stats_update_interval`, or the shorter one for real servers.
fn cache_time(model: &Model) -> Duration {
    let snmp = &model.global.snmp;
    let intervals = [snmp.vs_stats_interval, snmp.rs_stats_interval].into_iter().flatten();
    intervals.filter(|interval| !interval.is_zero()).min().unwrap_or(DEFAULT_CACHE_TIME)
}

/// The objects of a GetBulk: one for each range in `once`, and `repetitions` interleaved ones for each in `repeaters`.
fn bulk(mib: &Mib, once: &[Range], repeaters: &[Range], repetitions: usize) -> Vec<VarBind> {
    let mut found: Vec<_> = once.iter().map(|range| mib.next(range)).collect();
    let mut ranges = repeaters.to_vec();
    for _ in 0..repetitions {
        if found.len() + ranges.len() > MAX_BULK_OBJECTS || ranges.is_empty() {
            break;
        }
        let row: Vec<_> = ranges.iter().map(|range| mib.next(range)).collect();
        for (range, next) in ranges.iter_mut().zip(&row) {
            (range.start, range.included) = (next.name.clone(), false);
        }
        let at_end = row.iter().all(|next| next.value == Value::EndOfMibView);
        found.extend(row);
        if at_end {
            break;
        }
    }
    found
}
