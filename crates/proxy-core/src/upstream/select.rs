//! Which server: the one that the client belongs to, or the one that is chosen; then a slot of it and
//! a connection, with retries.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use balance::select::{Algorithm, SelectionCriteria, Usable};
use haproxy_cfg::model::When;
use haproxy_cfg::model::proxy::{Mode, ServerChoice};
use haproxy_cfg::model::stick::StickKind;
use http::h1::Framing;
use proxy_io::clock::{self, Millis};
use proxy_io::lock::lock;
use proxy_transport::side::{Gone, unless_gone};
use proxy_transport::transport::Stream;
use sample::Found;
use sample::inputs::Connection;

use super::connect::{self, Failure, Held, NoLink};
use super::spec::{ConnectSpec, Protocol};
use super::stick::{StickKey, address_in, stick_key};
use super::{multiplexed, private};
use crate::body::flow::Halt;
use crate::filters::script;
use crate::rules::{Received, applies, text};
use crate::session::connection::{End, Session};
use crate::state::slot::{NoSlot, Slot};
use crate::state::{Counters, ProxyState, Seat, ServerState, Servers, count, health};
use crate::txn::{Transaction, local_response, time};

/// The longest pause before the same server is tried again.
const PAUSE: Duration = Duration::from_secs(1);

/// What may still be tried for a request.
#[derive(Debug)]
pub(crate) struct Attempts {
    /// So often.
    pub left: u32,
    /// When the wait for a server began.
    pub began: Millis,
    /// The server that failed last; `true`: another one is to be asked.
    last: Option<(Seat, bool)>,
    /// The next one is counted as a retry already.
    is_counted: bool,
    /// `stick on` and `store-request`: by which keys the client is to be remembered.
    pub keys: Vec<StickKey>,
}

impl Session {
    /// What is allowed for a new request.
    pub(crate) fn attempts(&self, back: &ProxyState) -> Attempts {
        let left = self.txn.overrides.retries.unwrap_or(back.config.retries);
        Attempts { left, began: clock::now(), last: None, is_counted: false, keys: Vec::new() }
    }

    /// Begins one more try of a request that a server has got. That counts as a retry wherever it leads.
    pub(crate) fn repeat(
        &mut self,
        back: &ProxyState,
        slot: Option<&Slot>,
        attempts: &mut Attempts,
    ) {
        // Log and statistics tell of the last try, which may not get as far.
        (self.txn.record.connect, self.txn.record.response) = (-1, -1);
        self.txn.outgoing = None;
        if self.again(back, slot, attempts) {
            count_try(back, slot.map(|slot| &**slot.server()), |counters| &counters.retries);
            attempts.is_counted = true;
        }
    }

    /// Begins one more try. `true`: another server may be asked.
    fn again(&mut self, back: &ProxyState, slot: Option<&Slot>, attempts: &mut Attempts) -> bool {
        attempts.left -= 1;
        attempts.is_counted = false;
        self.txn.record.retries += 1;
        let elsewhere = slot.is_some_and(|slot| self.may_leave(back, slot, attempts.left));
        if !elsewhere {
            count_try(back, slot.map(|slot| &**slot.server()), |counters| &counters.retries);
        } else if let Some(served) = &self.txn.served {
            // It does not end with the sessions of the server that it has left.
            served.goes_to(back, None);
        }
        attempts.last = slot.map(|slot| (slot.seat().clone(), elsewhere));
        elsewhere
    }

    /// `option redispatch`: whether the next try may ask another server than the one that failed.
    fn may_leave(&self, back: &ProxyState, failed: &Slot, left: u32) -> bool {
        let affinity = self.affinity.unwrap_or_default();
        if back.config.redispatch == 0 || affinity.rule == Some(PersistRule::Force) {
            return false;
        }
        let done = i64::from(self.txn.record.retries);
        let every = match i64::from(back.config.redispatch) {
            every @ 1.. => every,
            before_end => done + i64::from(left) + 1 + before_end,
        };
        if done.checked_rem(every) == Some(0) {
            return true;
        }
        let pool = lock(&back.pool);
        // A request that was there only because it was the server's turn need not wait for it.
        let any_would_do =
            affinity.server.is_none() && pool.settings().algorithm != Algorithm::Hash;
        any_would_do && pool.usable().0 > 1 || !serves(&pool, failed.seat())
    }

    /// The server that the client belongs to, if this slot is another's: too many wait there, or it went down
    /// meanwhile.
    fn left_home(&self, back: &ProxyState, slot: &Slot) -> Option<Arc<ServerState>> {
        let (home, _) = self.affinity?.server?;
        back.servers.get(home).filter(|home| !slot.server().is(home)).cloned()
    }

    /// A try that might ask another server has got this one.
    fn moved(
        &mut self,
        back: &ProxyState,
        failed: &ServerState,
        server: &ServerState,
        attempts: &Attempts,
    ) {
        let record = &mut self.txn.record;
        record.queue = -1;
        if server.is(failed) {
            if !attempts.is_counted {
                count_try(back, Some(failed), |counters| &counters.retries);
            }
            return;
        }
        count_try(back, Some(failed), |counters| &counters.redispatches);
        record.redispatched = true;
        if record.termination[2] == b'V' {
            record.termination[2] = b'D';
        }
    }

    /// Finds out where the client belongs, and what its request asks of the pool. `keys`: see [`Attempts`].
    pub(crate) fn wish(
        &mut self,
        back: &ProxyState,
        keys: &mut Vec<StickKey>,
    ) -> SelectionCriteria {
        let by_rule = || Affinity::by_rule(&self.txn, back, PersistRule::of(&self.txn, back));
        let mut affinity = self.affinity.unwrap_or_else(by_rule);
        // A server that has failed is not looked up again.
        if self.txn.record.retries == 0 {
            keys.clear();
            affinity.complete(&self.txn, back, keys);
        }
        self.affinity = Some(affinity);
        let priority = &self.txn.overrides.priority;
        let key = back.config.balance.key.as_ref();
        SelectionCriteria {
            hash: key.and_then(|key| key.hash(&self.txn.plain(), &back.config.hash)),
            server: affinity.server.map(|(server, _)| server),
            force: affinity.is_kept(back),
            stays: affinity.server.is_some() && back.config.redispatch == 0,
            avoid: None,
            class: priority.0,
            offset: priority.1,
        }
    }

    /// A connection to a server of the backend, and the slot that it takes. `body`: of the request, if none of it has
    /// gone to a server yet.
    ///
    /// # Errors
    /// No server can be had.
    pub(crate) async fn reach(
        &mut self,
        back: &Arc<ProxyState>,
        attempts: &mut Attempts,
        body: Framing,
    ) -> Result<(Held, Option<Slot>), End> {
        // Rules that waited were broken off, and have not said whether it may pass.
        self.unless_cut(b'R')?;
        if self.txn.service.is_some()
            && let Some(link) = script::service::begin(&mut self.txn)
        {
            let record = &mut self.txn.record;
            (record.queue, record.connect) = (0, 0);
            self.letters(b"LR");
            count(&self.txn.front.front.intercepted);
            return Ok((link, None));
        }
        let config = &back.config;
        let mut wish = self.wish(back, &mut attempts.keys);
        self.unless_rule_failed()?;
        if wish.server.is_none() && wish.hash.is_none() {
            wish.server = self.last_server(back);
        }
        let queue = clock::span(config.timeouts.queue.or(config.timeouts.connect));
        let queue = self.txn.overrides.queue_timeout.unwrap_or(queue);
        let mut slot: Option<Slot> = None;
        loop {
            // `dispatch` is for those who belong to no server, or have left theirs.
            if config.dispatch.is_some()
                && let Some(((_, failed), _)) = attempts.last.take_if(|(_, elsewhere)| *elsewhere)
            {
                count_try(back, Some(&failed), |counters| &counters.redispatches);
                self.txn.record.redispatched = true;
                (wish.server, self.txn.server, self.txn.record.server) = (None, None, None);
                self.settle(back, None);
            }
            if slot.is_none() && (config.dispatch.is_none() || wish.server.is_some()) {
                let mut failed = None;
                match attempts.last.take() {
                    Some(((place, server), true)) => {
                        let nobody =
                            SelectionCriteria { server: None, force: false, stays: false, ..wish };
                        let avoid = lock(&back.pool).find(place, |it| it.is(&server));
                        wish = SelectionCriteria { avoid, ..nobody };
                        failed = Some(server);
                    }
                    // The pool's place is another one if a server was deleted meanwhile.
                    Some(((_, server), false)) => {
                        wish.server = back.servers.iter().position(|it| it.is(&server));
                    }
                    None => {}
                }
                let queued = &mut self.txn.record.queued;
                // Each wait has the whole time: a try that timed out has not used it up.
                let deadline = clock::now().saturating_add(queue);
                let gone = match config.mode {
                    _ if config.options.abort_on_close => Some(Gone::Anyhow),
                    Mode::Tcp => Some(Gone::Wordless),
                    // A stream that is broken off ends its session by itself.
                    _ if matches!(self.client.stream, Stream::Http2(_)) => None,
                    _ => (body != Framing::None).then_some(Gone::Within(body)),
                };
                let client = gone.map(|gone| (&mut self.client, gone));
                let served = self.txn.served.as_ref();
                let turn = Slot::take(back, &wish, served, &mut self.timer, deadline, queued);
                slot = match unless_gone(client, turn).await {
                    Some(Ok(slot)) => Some(slot),
                    None => {
                        self.txn.record.queue = (clock::now() - attempts.began) as i64;
                        self.halted(Halt::Client, b'Q');
                        return Err(End::Close);
                    }
                    Some(Err(why)) => {
                        let mut server = None;
                        let letters = match why {
                            NoSlot::Nobody => b"SC",
                            NoSlot::Full(of) => {
                                server = of;
                                b"SQ"
                            }
                            NoSlot::Timeout(of) => {
                                self.txn.record.queue = (clock::now() - attempts.began) as i64;
                                server = of;
                                b"sQ"
                            }
                        };
                        self.txn.record.server =
                            server.as_ref().map(|it| Arc::clone(&it.config.name));
                        self.txn.server = server;
                        self.unless_cut(b'Q')?;
                        let server = self.txn.server.as_deref();
                        count_try(back, server, |counters| &counters.connect_errors);
                        self.letters(letters);
                        return Err(self.error(503));
                    }
                };
                if let Some(slot) = &slot
                    && let Some(left) = failed.or_else(|| self.left_home(back, slot))
                {
                    self.moved(back, &left, slot.server(), attempts);
                }
                self.settle(back, slot.as_ref());
            }
            let server = slot.as_ref().map(Slot::server);
            if let Some(server) = server {
                self.txn.record.server = Some(Arc::clone(&server.config.name));
                let is_it = |it: &Arc<ServerState>| it.is(server);
                let wished = wish.server.and_then(|place| back.servers.get(place));
                if !self.txn.server.as_ref().is_some_and(is_it) && !wished.is_some_and(is_it) {
                    count(&server.counters.chosen);
                    count(&back.back.chosen);
                }
                self.txn.server = Some(Arc::clone(server));
            }
            let ready = clock::now();
            if self.txn.record.queue < 0 {
                self.txn.record.queue = (ready - attempts.began) as i64;
            }
            if let Some(prefix) = server.and_then(|server| server.config.redirect.as_ref())
                && matches!(self.txn.request.asked_method(), b"GET" | b"HEAD")
            {
                self.letters(b"LC");
                return Err(End::Answer(Some(local_response::elsewhere(&mut self.txn, prefix))));
            }
            let mut why = match ConnectSpec::new(&self.txn, back, server.map(Arc::as_ref)) {
                Err(error) => Err(NoLink::from(error).into()),
                Ok(spec) => match self.waiting(back, server, &spec) {
                    Some(link) => Ok(link),
                    None => {
                        // For the log line, if nobody answers there.
                        self.txn.record.server_address = spec.to.ip();
                        let client = self.gone_at_try(back).map(|gone| (&mut self.client, gone));
                        if let Some(slot) = &slot {
                            slot.make_way(&spec, self.txn.world.config.global.tune.shared_idle);
                        }
                        let connecting = Box::pin(connect::connect_or_join(
                            spec,
                            &self.txn,
                            back,
                            server,
                            &mut self.timer,
                        ));
                        let Some(made) = unless_gone(client, connecting).await else {
                            self.halted(Halt::Client, b'C');
                            return Err(End::Close);
                        };
                        made
                    }
                },
            };
            let is_last = attempts.left == 0 || !config.retry_on.connect;
            if let Ok(link) = &why
                && link.spec.protocol != Protocol::Plain
            {
                let client = self.aborts_on_close().then_some((&mut self.client, Gone::Anyhow));
                let greeting = connect::greeted(link, back, is_last, &mut self.timer);
                let Some(greeted) = unless_gone(client, greeting).await else {
                    self.halted(Halt::Client, b'C');
                    return Err(End::Close);
                };
                why = greeted.and(why);
            }
            if why.is_err() {
                self.unless_cut(b'C')?;
            }
            if let Some(slot) = &slot {
                health::observed_try(&self.txn.world, back, slot.server(), why.as_ref().err());
            }
            let Failure { why, is_shared } = match why {
                Ok(link) => {
                    let total = (clock::now() - attempts.began) as i64;
                    self.txn.record.connect = total - self.txn.record.queue;
                    if let Some(slot) = slot.as_ref().filter(|_| !self.txn.record.http) {
                        let took = self.txn.record.connect.unsigned_abs();
                        slot.report(Duration::from_millis(took), false);
                    }
                    link.show(&mut self.txn);
                    return Ok((link, slot));
                }
                Err(failure) => failure,
            };
            if let Some(slot) = slot.as_ref().filter(|_| !is_shared) {
                slot.report(Duration::ZERO, true);
            }
            // Clients mostly choose the name, and another try would ask for the same.
            if is_last || matches!(why, NoLink::Handshake(proxy_transport::tls::SNI_MISMATCH, _)) {
                count_try(back, server.map(Arc::as_ref), |counters| &counters.connect_errors);
                if let NoLink::Handshake(error, tls_error) = why {
                    let failed = Connection { error, tls_error, ..Connection::default() };
                    self.txn.outgoing = Some(Arc::new(failed));
                }
                self.letters(match why {
                    NoLink::Refused | NoLink::Handshake(..) => b"SC",
                    NoLink::Timeout => b"sC",
                    NoLink::Exhausted => b"RC",
                });
                return Err(self.error(503));
            }
            let elsewhere = self.again(back, slot.as_ref(), attempts);
            if elsewhere {
                slot = None;
            } else if let Some(slot) = &slot {
                // For the server each try is a session.
                count(&slot.server().counters.sessions_total);
            }
            // Where nobody else is left the next one is the same server: it may just be starting again.
            let same = !elsewhere || lock(&back.pool).usable().0 <= 1;
            if same && !matches!(why, NoLink::Timeout) {
                let pause = PAUSE.min(config.timeouts.connect.unwrap_or(PAUSE));
                self.await_retry(back, clock::now() + pause.as_millis() as Millis).await?;
            }
        }
    }

    /// A session that is cut has no time left: what it waited for has ended as if that had timed out.
    ///
    /// # Errors
    /// It is cut, and ends in this phase.
    pub(crate) fn unless_cut(&mut self, phase: u8) -> Result<(), End> {
        if self.timer.cut().is_none() {
            return Ok(());
        }
        self.halted(Halt::Client, phase);
        Err(self.error(503))
    }

    /// The request has got a slot. Whether that is where the client belongs decides over its cookie.
    fn settle(&mut self, back: &ProxyState, slot: Option<&Slot>) {
        let Some(affinity) = &mut self.affinity else { return };
        affinity.server = affinity.server.filter(|(place, _)| {
            let server = back.servers.get(*place);
            slot.zip(server).is_some_and(|(slot, server)| slot.server().is(server))
        });
    }

    /// The server of a connection that only this client may use, if it is to stay there: it logs in with that
    /// connection, or `option prefer-last-server` is set.
    fn last_server(&self, back: &ProxyState) -> Option<usize> {
        let server_of = |spec: &ConnectSpec, is_login: bool| {
            let place = back.servers.iter().position(|server| spec.is_of(server))?;
            let pool = lock(&back.pool);
            let now = pool.find(place, |it| it.is(&back.servers[place]))?;
            let logs_in = is_login && !private::begins_login(&self.txn.request);
            may_stay(back, &pool, now, logs_in).then_some(place)
        };
        let client = self.txn.connection();
        let find = |is_login: bool| {
            let of = |it: &Held| (it.private == is_login).then(|| server_of(&it.spec, is_login))?;
            let with_streams =
                || multiplexed::find_own(client, is_login, |it| server_of(it, is_login));
            self.own.find_latest(of).or_else(with_streams)
        };
        find(true).or_else(|| back.config.options.prefer_last_server.then(|| find(false))?)
    }

    /// A connection that waits for a request such as this one: the client's own, or one that is shared.
    fn waiting(
        &mut self,
        back: &ProxyState,
        server: Option<&Arc<ServerState>>,
        spec: &ConnectSpec,
    ) -> Option<Held> {
        let own = self.own.take(spec).and_then(|mut link| link.is_alive().then_some(link));
        let mut link = match (own, server) {
            (Some(own), _) => own,
            (None, Some(server)) if self.txn.record.http => {
                connect::waiting(&self.txn, server, back, spec)?
            }
            _ => return None,
        };
        link.reused = true;
        // If this request is given up, the system must not deliver it later.
        link.has_uploaded = false;
        if let Some(server) = server {
            count(&server.counters.reuses);
            count(&back.back.reuses);
        }
        Some(link)
    }
}

/// Why a client belongs to a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AffinityReason {
    /// Its cookie names it.
    Cookie,
    /// `use-server`
    UseServer,
    /// A stick table says so.
    StickTable,
}

/// What a rule says of clients that come back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PersistRule {
    /// `force-persist`: to their server and no other, usable or not.
    Force,
    /// `ignore-persist`: their cookies say nothing, and get no other value.
    Ignore,
}

impl PersistRule {
    /// The first one that applies.
    pub(crate) fn of(txn: &Transaction, back: &ProxyState) -> Option<Self> {
        let mut rules = back.config.persistence.iter();
        let (force, _) = rules.find(|(_, when)| applies(when, txn, Received::default()))?;
        Some(if *force { Self::Force } else { Self::Ignore })
    }
}

/// Where a client belongs.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Affinity {
    /// The first rule of its kind that applies.
    pub rule: Option<PersistRule>,
    /// The server and why, until another one is asked.
    pub server: Option<(usize, AffinityReason)>,
}

impl Affinity {
    /// What `use-server` says. It still sees the client's cookie.
    pub(crate) fn by_rule(txn: &Transaction, back: &ProxyState, rule: Option<PersistRule>) -> Self {
        let config = &back.config;
        let counts = |when: &When| applies(when, txn, Received::default());
        let mut affinity = Self { rule, ..Self::default() };
        let named = config.use_server.iter().find_map(|(choice, when)| {
            let place = match choice {
                _ if !counts(when) => return None,
                ServerChoice::Known(place) => Some(*place),
                ServerChoice::Named(name) => {
                    let name = text(name, txn, Received::default());
                    str::from_utf8(&name).ok().and_then(|name| back.server_named(name))
                }
            };
            // A server that cannot be used leaves it to the next rule, a name that none has to `balance`.
            place.is_none_or(|place| affinity.can_be(back, place)).then_some(place)
        });
        affinity.server = named.flatten().map(|place| (place, AffinityReason::UseServer));
        affinity
    }

    /// What cookies of remote desktops and stick tables say, if nobody else knows.
    fn complete(&mut self, txn: &Transaction, back: &ProxyState, keys: &mut Vec<StickKey>) {
        let stuck = self.stuck(txn, back, keys);
        if self.server.is_none() {
            let desktop = desktop_server(txn, back).filter(|&place| self.can_be(back, place));
            self.server = desktop
                .map(|place| (place, AffinityReason::Cookie))
                .or_else(|| Some((stuck?, AffinityReason::StickTable)));
        }
    }

    /// The server that a stick table has for the client. Every rule renews its entry, also one that does not decide.
    fn stuck(
        &self,
        txn: &Transaction,
        back: &ProxyState,
        keys: &mut Vec<StickKey>,
    ) -> Option<usize> {
        let rules = back.config.stick_rules.iter();
        let rules = rules.filter(|rule| rule.kind != StickKind::StoreResponse);
        let places = rules.filter_map(|rule| {
            if !applies(&rule.when, txn, Received::default()) {
                return None;
            }
            let (table, key) = stick_key(txn, back, rule, Received::default())?;
            let stores = rule.kind != StickKind::Match;
            // Of the lines that store in one table only the first with a key counts, also if that key is new.
            if stores && keys.iter().any(|(known, _)| Arc::ptr_eq(known, &table)) {
                return None;
            }
            let found = (rule.kind != StickKind::StoreRequest).then(|| table.server(&key, time()));
            if stores {
                keys.push((Arc::clone(&table), key));
            }
            let (name, id) = found.flatten()?;
            let mut servers = back.servers.iter();
            let named = name.as_ref().and_then(|name| match table.settings().by_address {
                true => {
                    servers.clone().position(|it| address_in(&table, it).as_ref() == Some(name))
                }
                false => back.server_named(name),
            });
            // Backends and nodes that share a table may have other names and ports for the same machines.
            let place = named.or_else(|| servers.position(|it| it.config.id == id));
            place.filter(|&place| self.can_be(back, place))
        });
        places.reduce(|first, _| first)
    }

    /// Clients go to their server even when it is down.
    fn is_kept(&self, back: &ProxyState) -> bool {
        self.rule == Some(PersistRule::Force) || back.config.options.persist
    }

    /// A client may belong to this server now.
    pub(crate) fn can_be(&self, back: &ProxyState, place: usize) -> bool {
        self.is_kept(back) || is_up(back, place)
    }
}

/// The server at this place of the configuration serves those who belong to it.
pub(crate) fn is_up(back: &ProxyState, place: usize) -> bool {
    let server = back.servers.get(place);
    server.is_some_and(|server| serves(&lock(&back.pool), &(place, Arc::clone(server))))
}

fn serves(pool: &Servers, (place, server): &Seat) -> bool {
    let place = pool.find(*place, |it| it.is(server));
    place.and_then(|place| pool.member(place)).is_some_and(|member| member.usable != Usable::No)
}

/// The server at this place of the pool keeps a client that has its own connection to it.
fn may_stay(back: &ProxyState, pool: &Servers, place: usize, logs_in: bool) -> bool {
    let Some(member) = pool.member(place) else { return false };
    // A reload may have made it a backup. Only a login is worth staying there.
    let is_in_reserve = member.backup && pool.usable().0 > 0 && !logs_in;
    let usable = member.usable == Usable::Yes && member.weight > 0 && !is_in_reserve;
    let free = pool.limit(place).is_none_or(|limit| pool.served(place) < limit);
    let waits = pool.queued_at(place) as u32 + 1;
    let may_wait = logs_in || back.config.keep_alive_queue.is_none_or(|most| waits < most);
    usable && (free || may_wait)
}

/// Counts something for the backend, and for the server if there is one.
fn count_try(
    back: &ProxyState,
    server: Option<&ServerState>,
    counter: impl Fn(&Counters) -> &AtomicU64,
) {
    count(counter(&back.back));
    if let Some(server) = server {
        count(counter(&server.counters));
    }
}

/// The server that the cookie of a remote desktop names.
fn desktop_server(txn: &Transaction, back: &ProxyState) -> Option<usize> {
    let Found::Value(cookie) = back.config.desktop_cookie.as_ref()?.eval(&txn.plain()) else {
        return None;
    };
    let address = desktop_address(&cookie.bytes())?;
    let is_there = |server: &Arc<ServerState>| server.address() == Some(address);
    back.servers.iter().position(is_there)
}

/// The server that a remote desktop names in its cookie: `3640205228.15629.0000` are the bytes of address and
/// port as a little machine reads them.
fn desktop_address(cookie: &[u8]) -> Option<SocketAddr> {
    let mut parts = std::str::from_utf8(cookie).ok()?.split('.');
    let ip: u32 = parts.next()?.parse().ok()?;
    let port: u16 = parts.next()?.parse().ok()?;
    parts.next()?;
    Some((Ipv4Addr::from(ip.to_le_bytes()), port.swap_bytes()).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cookie_of_a_remote_desktop_names_an_address() {
        let address = |cookie: &str| desktop_address(cookie.as_bytes());
        assert_eq!(address("3640205228.15629.0000"), Some("172.31.249.216:3389".parse().unwrap()));
        for odd in ["", "1.2", "x.1.0000", "1.99999.0000"] {
            assert_eq!(address(odd), None, "{odd}");
        }
    }
}
