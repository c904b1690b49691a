//! `set-bandwidth-limit`: limits the rate of one direction of an exchange. The sender is slowed down by backpressure.
//!
//! A limit is modelled as a slow link with a schedule. Each batch of bytes reserves its transmission time after the
//! earlier reservations, and is forwarded when that time is over. So bytes flow evenly, and transfers that share a
//! limit take turns.

use std::collections::HashMap;
use std::sync::{Arc, LazyLock, Mutex};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use balance::stick::{Data, Key, Table};
use haproxy_cfg::model::proxy::{BandwidthLimit, Mode};
use proxy_io::clock::{self, Millis};
use proxy_io::lock::lock;
use sample::Found;

use crate::state::sessions::Timer;
use crate::state::time;
use crate::txn::Transaction;
use crate::txn::conditions::Received;

/// The length of a round, in which each user of a limit sends one quota. Shorter if the limit's period is short.
const ROUND: Duration = Duration::from_millis(50);
/// With many users, rounds get longer rather than quotas smaller than this many bytes.
const PACKET: u64 = 1400;

/// The shared schedules that are in use.
static LINES: LazyLock<Mutex<HashMap<LineName, Arc<Mutex<Line>>>>> = LazyLock::new(Mutex::default);

/// The address of a table, a key, and the direction.
type LineName = (usize, Key, Data);

/// Throttles one direction of an exchange.
#[derive(Debug, Default)]
pub(crate) struct Brake {
    limits: Vec<Limit>,
    /// The number of bytes reserved, and when they may be forwarded.
    booked: Option<(u64, Millis)>,
    timer: Timer,
}

/// The limiters that rules have set, to the server and to the client. An extension of the transaction.
#[derive(Default)]
struct Brakes([Option<Box<Brake>>; 2]);

/// A bandwidth filter that applies to a transfer.
#[derive(Debug)]
struct Limit {
    filter: Arc<BandwidthLimit>,
    /// The configuration load that the limit comes from: see [`crate::state::Generation::loaded`].
    loaded: u64,
    /// The bytes allowed per period. At least `min_size` are forwarded at once, unless fewer are waiting.
    bytes: u64,
    least: u64,
    period: Duration,
    line: Arc<Mutex<Line>>,
    /// For a shared limit: the stick table entry that counts the forwarded bytes.
    shared: Option<(Arc<Table>, Key, Data)>,
}

#[derive(Debug, Default)]
struct Line {
    /// When the last reservation ends, by [`clock::now`]. `None`: there has been none.
    free: Option<Duration>,
    users: u64,
    /// The newest configuration load among the users, and its bytes per period.
    newest: (u64, u64),
}

impl Brake {
    /// Applies a filter. `limit` and `period` override those of the filter.
    pub(crate) fn set(
        txn: &mut Transaction,
        filter: &Arc<BandwidthLimit>,
        (limit, period): (Option<u64>, Option<u64>),
        received: Received<'_>,
    ) {
        let shared = filter.shared.as_ref().and_then(|(key, table)| {
            let table = txn.table(table)?;
            let Found::Value(value) = key.eval(&received.inputs(txn)) else { return None };
            let key = value.key(table.settings().kind)?;
            Some((table, key, if filter.upload { Data::BytesInRate } else { Data::BytesOutRate }))
        });
        let rate = match &shared {
            // All users of a shared limit must have the same rate.
            Some((table, _, data)) => {
                let store = table.settings().store.iter().find(|store| store.data == *data);
                (filter.limit, store.map_or(filter.period, |store| store.period))
            }
            None if filter.shared.is_some() => return,
            None => {
                (limit.unwrap_or(filter.limit), period.map_or(filter.period, Duration::from_millis))
            }
        };
        // A datagram stays in one piece.
        let least = if txn.front.config.mode == Mode::Udp { u16::MAX.into() } else { filter.least };
        let limit = Limit::new(Arc::clone(filter), txn.world.loaded, rate, least, shared);
        let Brakes(brakes) = txn.extensions.get_or_default();
        brakes[usize::from(!filter.upload)].get_or_insert_default().add(limit);
    }

    /// Takes the limiter that rules have set for one direction.
    #[inline]
    pub(crate) fn take(txn: &mut Transaction, to_client: bool) -> Option<Box<Self>> {
        txn.extensions.get_mut::<Brakes>()?.0[usize::from(to_client)].take()
    }

    /// Takes over what later rules have set.
    pub(crate) fn append(&mut self, later: &mut Self) {
        for limit in std::mem::take(&mut later.limits) {
            self.add(limit);
        }
    }

    /// Adds a limit, replacing an earlier one from the same filter.
    fn add(&mut self, limit: Limit) {
        self.limits.retain(|other| other.filter.place != limit.filter.place);
        self.limits.push(limit);
    }

    /// Returns how many of the `waiting` bytes may be forwarded now. Pending if none may.
    pub(crate) fn poll(&mut self, context: &mut Context<'_>, waiting: usize) -> Poll<usize> {
        let (bytes, due) = loop {
            if let Some(booked) = self.booked {
                break booked;
            }
            self.limits.iter_mut().for_each(Limit::follow_reload);
            let now = clock::now();
            if let Some(limit) = self.limits.iter().find(|limit| limit.is_used_up()) {
                ready!(self.timer.poll(context, now + limit.round().as_millis() as Millis));
                continue;
            }
            let bytes = self.limits.iter().map(Limit::portion).fold(waiting as u64, u64::min);
            let due = self.limits.iter().map(|limit| limit.book(bytes, now)).fold(now, u64::max);
            self.booked = Some((bytes, due));
        };
        ready!(self.timer.poll(context, due));
        self.booked = None;
        for (table, key, data) in self.limits.iter().filter_map(|limit| limit.shared.as_ref()) {
            table.add(key, *data, 0, bytes, time());
        }
        Poll::Ready(bytes as usize)
    }
}

impl Drop for Brake {
    /// Releases the reservation: an aborted request must not keep a schedule busy.
    fn drop(&mut self) {
        let Some((bytes, _)) = self.booked else { return };
        for limit in &self.limits {
            let free = &mut lock(&limit.line).free;
            *free = free.map(|free| free.saturating_sub(limit.time_of(bytes)));
        }
    }
}

impl Limit {
    fn new(
        filter: Arc<BandwidthLimit>,
        loaded: u64,
        (bytes, period): (u64, Duration),
        least: u64,
        shared: Option<(Arc<Table>, Key, Data)>,
    ) -> Self {
        let join = |line: &Arc<Mutex<Line>>| {
            let mut joined = lock(line);
            joined.users += 1;
            joined.newest = joined.newest.max((loaded, bytes));
            Arc::clone(line)
        };
        let line = match &shared {
            Some(shared) => join(lock(&LINES).entry(line_name(shared)).or_default()),
            None => join(&Arc::default()),
        };
        let period = period.max(Duration::from_millis(1));
        Self { filter, loaded, bytes, least: least.max(1), period, line, shared }
    }

    /// Adopts the limit of users that started after a reload. With two limits on one schedule, the lower one would
    /// always be exhausted.
    fn follow_reload(&mut self) {
        let (loaded, bytes) = lock(&self.line).newest;
        if loaded > self.loaded {
            self.bytes = bytes;
        }
    }

    fn round(&self) -> Duration {
        (self.period / 2).clamp(Duration::from_millis(1), ROUND)
    }

    fn bytes_of_round(&self) -> u64 {
        (u128::from(self.bytes) * self.round().as_nanos() / self.period.as_nanos()) as u64
    }

    /// The transmission time of `bytes` at this rate.
    fn time_of(&self, bytes: u64) -> Duration {
        let nanos = self.period.as_nanos() * u128::from(bytes) / u128::from(self.bytes);
        Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
    }

    /// The most bytes that are forwarded at once.
    fn portion(&self) -> u64 {
        let all = self.bytes_of_round();
        (all / lock(&self.line).users).max(all.min(PACKET)).max(self.least)
    }

    /// Whether the table has counted more than the limit allows: peers and `track-sc` add to it too.
    fn is_used_up(&self) -> bool {
        let Some((table, key, data)) = &self.shared else { return false };
        let gone = table.get(key, *data, 0, time()).unwrap_or(0);
        gone.saturating_sub(self.bytes) / 2 > self.bytes_of_round().max(self.least)
    }

    /// Reserves time for `bytes`, and returns when they may be forwarded.
    fn book(&self, bytes: u64, now: Millis) -> Millis {
        let (mut line, now) = (lock(&self.line), Duration::from_millis(now));
        // A task that was woken late may catch up by one round.
        let begin = line.free.map_or(now, |free| free.max(now.saturating_sub(self.round())));
        line.free.insert(begin.saturating_add(self.time_of(bytes))).as_millis() as Millis
    }
}

impl Drop for Limit {
    fn drop(&mut self) {
        let Some(shared) = &self.shared else { return };
        let (mut lines, mut line) = (lock(&LINES), lock(&self.line));
        line.users -= 1;
        if line.users == 0 {
            lines.remove(&line_name(shared));
        }
    }
}

fn line_name((table, key, data): &(Arc<Table>, Key, Data)) -> LineName {
    (Arc::as_ptr(table).addr(), key.clone(), *data)
}
