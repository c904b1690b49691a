//! `set-bandwidth-limit`: one direction of an exchange passes on no more than its limits let through. The other side
//! notices by its own connection, which fills up.
//!
//! A limit is like a slow line. Each portion books the time that it takes there, behind those that others have booked,
//! and goes on when that is over. So bytes flow evenly, and those who share a limit take turns.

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

/// A round in which each user of a limit has a portion takes so long, unless the period is short.
const ROUND: Duration = Duration::from_millis(50);
/// Many users make a round longer rather than portions smaller than this.
const PACKET: u64 = 1400;

/// Lines that are shared, as long as somebody uses them.
static LINES: LazyLock<Mutex<HashMap<LineName, Arc<Mutex<Line>>>>> = LazyLock::new(Mutex::default);

/// The address of a table, a key, and the direction.
type LineName = (usize, Key, Data);

/// Holds one direction back.
#[derive(Debug, Default)]
pub(crate) struct Brake {
    limits: Vec<Limit>,
    /// So many bytes may go at that time.
    booked: Option<(u64, Millis)>,
    timer: Timer,
}

/// The limiters that rules have set, to the server and to the client. An extension of the transaction.
#[derive(Default)]
struct Brakes([Option<Box<Brake>>; 2]);

/// A filter that applies.
#[derive(Debug)]
struct Limit {
    filter: Arc<BandwidthLimit>,
    /// Which file it goes by: see [`crate::state::World::loaded`].
    loaded: u64,
    /// So many bytes in each period, and no fewer at once unless there is no more.
    bytes: u64,
    least: u64,
    period: Duration,
    line: Arc<Mutex<Line>>,
    /// Others share it: here they count what has gone.
    shared: Option<(Arc<Table>, Key, Data)>,
}

#[derive(Debug, Default)]
struct Line {
    /// When all bookings are over, by [`clock::now`]. `None`: there was none yet.
    free: Option<Duration>,
    users: u64,
    /// The latest file that a user has gone by, and its bytes in each period.
    newest: (u64, u64),
}

impl Brake {
    /// Applies a filter, with another limit and another period if they are given.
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
            // Those who share a limit must have the same.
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

    /// It takes the place of an earlier one of its filter.
    fn add(&mut self, limit: Limit) {
        self.limits.retain(|other| other.filter.place != limit.filter.place);
        self.limits.push(limit);
    }

    /// How many of the bytes that wait go now. Without any, the task waits.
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
    /// Requests that are given up must not keep a line busy.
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

    /// Takes over the limit of users from after a reload. Of two limits on one line the lower one would always be used up.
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

    /// How long so many bytes take.
    fn time_of(&self, bytes: u64) -> Duration {
        let nanos = self.period.as_nanos() * u128::from(bytes) / u128::from(self.bytes);
        Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
    }

    /// How many bytes go at once at most.
    fn portion(&self) -> u64 {
        let all = self.bytes_of_round();
        (all / lock(&self.line).users).max(all.min(PACKET)).max(self.least)
    }

    /// The table has counted more than the line lets through: peers and `track-sc` count there too.
    fn is_used_up(&self) -> bool {
        let Some((table, key, data)) = &self.shared else { return false };
        let gone = table.get(key, *data, 0, time()).unwrap_or(0);
        gone.saturating_sub(self.bytes) / 2 > self.bytes_of_round().max(self.least)
    }

    /// When so many bytes may go.
    fn book(&self, bytes: u64, now: Millis) -> Millis {
        let (mut line, now) = (lock(&self.line), Duration::from_millis(now));
        // Who was woken late may catch up by a round.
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
