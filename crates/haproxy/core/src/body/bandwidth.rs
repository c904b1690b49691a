//! `set-bandwidth-limit`: limits the rate of one direction of an exchange. The sender is slowed down by backpressure.
//!
//! A limit is modelled as a slow link with a schedule. Each batch of bytes reserves its transmission time after the
//! earlier reservations, and is forwarded when that time is over. So bytes flow evenly, and transfers that share a
//! limit take turns.

use std::collections::HashMap;
use std::sync::{Arc, LazyLock, Mutex};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use haproxy_cfg::model::proxy::{BandwidthLimit, Mode};
use proxy_io::clock::{self, Millis};
use proxy_io::lock::lock;
use proxy_select::stick::{Data, Key, Table};
use sample::Found;

use crate::state::sessions::Timer;
use crate::state::time;
use crate::txn::Transaction;
use crate::txn::conditions::Received;

/// The length of a round, in which each user of a limit sends one quota. Shorter if the limit's period is short.
const ROUND: Duration = Duration::from_millis(50);
/// With many users, rounds get longer rather than quotas smaller than this many bytes.
const MIN_QUOTA: u64 = 1400;

/// The shared schedules that are in use.
static SCHEDULES: LazyLock<Mutex<HashMap<ScheduleKey, Arc<Mutex<Schedule>>>>> =
    LazyLock::new(Mutex::default);

/// The address of a table, a key, and the direction.
type ScheduleKey = (usize, Key, Data);

/// Throttles one direction of an exchange.
#[derive(Debug, Default)]
pub(crate) struct BandwidthLimiter {
    limits: Vec<Limit>,
    /// The number of bytes reserved, and when they may be forwarded.
    reservation: Option<(u64, Millis)>,
    timer: Timer,
}

/// The limiters that rules have set, to the server and to the client. An extension of the transaction.
#[derive(Default)]
struct BandwidthLimiters([Option<Box<BandwidthLimiter>>; 2]);

/// A bandwidth filter that applies to a transfer.
#[derive(Debug)]
struct Limit {
    filter: Arc<BandwidthLimit>,
    /// The configuration load that the limit comes from: see [`crate::state::Generation::loaded_id`].
    loaded: u64,
    /// The bytes allowed per period. At least `min_size` are forwarded at once, unless fewer are waiting.
    bytes: u64,
    min_size: u64,
    period: Duration,
    schedule: Arc<Mutex<Schedule>>,
    /// For a shared limit: the stick table entry that counts the forwarded bytes.
    shared: Option<(Arc<Table>, Key, Data)>,
}

#[derive(Debug, Default)]
struct Schedule {
    /// When the last reservation ends, by [`clock::now`]. `None`: there has been none.
    busy_until: Option<Duration>,
    users: u64,
    /// The newest configuration load among the users, and its bytes per period.
    newest: (u64, u64),
}

impl BandwidthLimiter {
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
        let min_size =
            if txn.front.config.mode == Mode::Udp { u16::MAX.into() } else { filter.min_size };
        let limit =
            Limit::new(Arc::clone(filter), txn.generation.loaded_id, rate, min_size, shared);
        let BandwidthLimiters(limiters) = txn.extensions.get_or_default();
        limiters[usize::from(!filter.upload)].get_or_insert_default().add(limit);
    }

    /// Takes the limiter that rules have set for one direction.
    #[inline]
    pub(crate) fn take(txn: &mut Transaction, to_client: bool) -> Option<Box<Self>> {
        txn.extensions.get_mut::<BandwidthLimiters>()?.0[usize::from(to_client)].take()
    }

    /// Takes over what later rules have set.
    pub(crate) fn append(&mut self, later: &mut Self) {
        for limit in std::mem::take(&mut later.limits) {
            self.add(limit);
        }
    }

    /// Adds a limit, replacing an earlier one from the same filter.
    fn add(&mut self, limit: Limit) {
        self.limits.retain(|other| other.filter.span != limit.filter.span);
        self.limits.push(limit);
    }

    /// Returns how many of the `waiting` bytes may be forwarded now. Pending if none may.
    pub(crate) fn poll(&mut self, context: &mut Context<'_>, waiting: usize) -> Poll<usize> {
        let (bytes, due) = loop {
            if let Some(reservation) = self.reservation {
                break reservation;
            }
            self.limits.iter_mut().for_each(Limit::follow_reload);
            let now = clock::now();
            if let Some(limit) = self.limits.iter().find(|limit| limit.is_exhausted()) {
                ready!(self.timer.poll(context, now + limit.round().as_millis() as Millis));
                continue;
            }
            let bytes = self.limits.iter().map(Limit::quota).fold(waiting as u64, u64::min);
            let due = self.limits.iter().map(|limit| limit.reserve(bytes, now)).fold(now, u64::max);
            self.reservation = Some((bytes, due));
        };
        ready!(self.timer.poll(context, due));
        self.reservation = None;
        for (table, key, data) in self.limits.iter().filter_map(|limit| limit.shared.as_ref()) {
            table.add(key, *data, 0, bytes, time());
        }
        Poll::Ready(bytes as usize)
    }
}

impl Drop for BandwidthLimiter {
    /// Releases the reservation: an aborted request must not keep a schedule busy.
    fn drop(&mut self) {
        let Some((bytes, _)) = self.reservation else { return };
        for limit in &self.limits {
            let busy_until = &mut lock(&limit.schedule).busy_until;
            *busy_until =
                busy_until.map(|busy_until| busy_until.saturating_sub(limit.duration_of(bytes)));
        }
    }
}

impl Limit {
    fn new(
        filter: Arc<BandwidthLimit>,
        loaded: u64,
        (bytes, period): (u64, Duration),
        min_size: u64,
        shared: Option<(Arc<Table>, Key, Data)>,
    ) -> Self {
        let join = |schedule: &Arc<Mutex<Schedule>>| {
            let mut joined = lock(schedule);
            joined.users += 1;
            joined.newest = joined.newest.max((loaded, bytes));
            Arc::clone(schedule)
        };
        let schedule = match &shared {
            Some(shared) => join(lock(&SCHEDULES).entry(schedule_key(shared)).or_default()),
            None => join(&Arc::default()),
        };
        let period = period.max(Duration::from_millis(1));
        Self { filter, loaded, bytes, min_size: min_size.max(1), period, schedule, shared }
    }

    /// Adopts the limit of users that started after a reload. With two limits on one schedule, the lower one would
    /// always be exhausted.
    fn follow_reload(&mut self) {
        let (loaded, bytes) = lock(&self.schedule).newest;
        if loaded > self.loaded {
            self.bytes = bytes;
        }
    }

    fn round(&self) -> Duration {
        (self.period / 2).clamp(Duration::from_millis(1), ROUND)
    }

    fn bytes_per_round(&self) -> u64 {
        (u128::from(self.bytes) * self.round().as_nanos() / self.period.as_nanos()) as u64
    }

    /// The transmission time of `bytes` at this rate.
    fn duration_of(&self, bytes: u64) -> Duration {
        let nanos = self.period.as_nanos() * u128::from(bytes) / u128::from(self.bytes);
        Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
    }

    /// The maximum number of bytes that are forwarded at once.
    fn quota(&self) -> u64 {
        let all = self.bytes_per_round();
        (all / lock(&self.schedule).users).max(all.min(MIN_QUOTA)).max(self.min_size)
    }

    /// Whether the table has counted more than the limit allows: peers and `track-sc` add to it too.
    fn is_exhausted(&self) -> bool {
        let Some((table, key, data)) = &self.shared else { return false };
        let transferred = table.get(key, *data, 0, time()).unwrap_or(0);
        transferred.saturating_sub(self.bytes) / 2 > self.bytes_per_round().max(self.min_size)
    }

    /// Reserves time for `bytes`, and returns when they may be forwarded.
    fn reserve(&self, bytes: u64, now: Millis) -> Millis {
        let (mut schedule, now) = (lock(&self.schedule), Duration::from_millis(now));
        // A task that was woken late may catch up by one round.
        let start = schedule
            .busy_until
            .map_or(now, |busy_until| busy_until.max(now.saturating_sub(self.round())));
        schedule.busy_until.insert(start.saturating_add(self.duration_of(bytes))).as_millis()
            as Millis
    }
}

impl Drop for Limit {
    fn drop(&mut self) {
        let Some(shared) = &self.shared else { return };
        let (mut schedules, mut schedule) = (lock(&SCHEDULES), lock(&self.schedule));
        schedule.users -= 1;
        if schedule.users == 0 {
            schedules.remove(&schedule_key(shared));
        }
    }
}

fn schedule_key((table, key, data): &(Arc<Table>, Key, Data)) -> ScheduleKey {
    (Arc::as_ptr(table).addr(), key.clone(), *data)
}
