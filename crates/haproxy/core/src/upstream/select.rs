//! Selects a server by persistence or load balancing, then gets a slot and a connection, with retries.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use haproxy_cfg::model::proxy::Mode;
use http::h1::Framing;
use proxy_io::clock::{self, Millis};
use proxy_io::lock::lock;
use proxy_select::select::{Algorithm, SelectionCriteria, Usable};
use proxy_transport::side::{Gone, Side, unless_gone};
use proxy_transport::tls;
use proxy_transport::transport::Transport;
use sample::inputs::Connection;
use sample::termination::{Cause, Phase, RequestCookie};

use super::affinity::{Affinity, PersistRule, is_usable};
use super::private::{self, PrivateConnections};
use super::stick::StickKey;
use super::{connect, multiplexed};
use crate::pool::connection::{ConnectError, Failure, ServerConnection};
use crate::pool::spec::{ConnectSpec, Protocol};
use crate::state::sessions::Timer;
use crate::state::slot::{NoSlot, Slot};
use crate::state::{Counters, IndexedServer, ProxyState, ServerState, Servers, count, health};
use crate::txn::termination::{Abort, Halt};
use crate::txn::{Transaction, local_response};

/// The longest pause before the same server is tried again.
const MAX_RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The retry state of a request.
#[derive(Debug)]
pub(crate) struct Attempts {
    pub left: u32,
    /// When the wait for a server began.
    pub started: Millis,
    /// The server that failed last, and whether the next attempt may be redispatched.
    last: Option<(IndexedServer, bool)>,
    /// The next attempt is already counted as a retry.
    is_counted: bool,
    /// `stick on` and `store-request`: the keys under which the server is to be stored.
    pub keys: Vec<StickKey>,
}

impl Attempts {
    pub(crate) fn new(txn: &Transaction, back: &ProxyState) -> Self {
        let left = txn.overrides.retries.unwrap_or(back.config.retries);
        Self { left, started: clock::now(), last: None, is_counted: false, keys: Vec::new() }
    }
}

/// The parts of a session that server selection needs.
pub(crate) struct Dispatch<'a> {
    pub(crate) txn: &'a mut Transaction,
    pub(crate) client: &'a mut Side,
    pub(crate) timer: &'a mut Timer,
    /// The server that the client belongs to. `None`: it was not looked up yet.
    pub(crate) affinity: &'a mut Option<Affinity>,
    /// The connections that only this client may use.
    pub(crate) private: &'a PrivateConnections,
    pub(crate) back: &'a Arc<ProxyState>,
    pub(crate) attempts: &'a mut Attempts,
}

impl Dispatch<'_> {
    /// Resolves the client's persistence, and returns the criteria for selecting a server.
    pub(crate) fn selection_criteria(&mut self) -> SelectionCriteria {
        let by_rule =
            || Affinity::by_rule(self.txn, self.back, PersistRule::of(self.txn, self.back));
        let mut affinity = self.affinity.unwrap_or_else(by_rule);
        // A server that has failed is not looked up again.
        if self.txn.record.retries == 0 {
            self.attempts.keys.clear();
            affinity.complete(self.txn, self.back, &mut self.attempts.keys);
        }
        *self.affinity = Some(affinity);
        let priority = &self.txn.overrides.priority;
        let key = self.back.config.balance.key.as_ref();
        SelectionCriteria {
            hash: key.and_then(|key| key.hash(&self.txn.plain_inputs(), &self.back.config.hash)),
            server: affinity.server.map(|(server, _)| server),
            force: affinity.is_forced(self.back),
            is_strict: affinity.server.is_some() && self.back.config.redispatch == 0,
            avoid: None,
            class: priority.0,
            offset: priority.1,
        }
    }

    /// Gets a connection to a server, and the slot that it takes. It waits in the queue and retries as the backend allows.
    /// `body` is the framing of the request's body, if none of that has gone to a server yet.
    ///
    /// # Errors
    /// No server can be reached, the client has left, or the server's `redir` responds.
    pub(crate) async fn acquire(
        &mut self,
        mut criteria: SelectionCriteria,
        body: Framing,
    ) -> Result<(Box<ServerConnection>, Option<Slot>), Abort> {
        let config = &self.back.config;
        if criteria.server.is_none() && criteria.hash.is_none() {
            criteria.server = self.last_server();
        }
        let mut slot = None;
        loop {
            if config.dispatch.is_some() {
                self.fall_back_to_dispatch(&mut criteria);
            }
            if slot.is_none() && (config.dispatch.is_none() || criteria.server.is_some()) {
                slot = Some(self.take_slot(&mut criteria, body).await?);
            }
            self.record_server(slot.as_ref(), &criteria);
            self.redirect(slot.as_ref())?;
            let is_last = self.attempts.left == 0 || !config.retry_on.connect;
            let outcome = self.connect(slot.as_ref(), is_last).await?;
            if let Some(slot) = &slot {
                health::observe_connect(
                    &self.txn.generation,
                    self.back,
                    slot.server(),
                    outcome.as_ref().err(),
                );
            }
            match outcome {
                Ok(connection) => {
                    self.record_connection(&connection, slot.as_ref());
                    return Ok((connection, slot));
                }
                Err(failure) => {
                    self.record_failure(failure, slot.as_ref(), is_last)?;
                    self.prepare_retry(failure.reason, &mut slot).await?;
                }
            }
        }
    }

    /// `dispatch` is for clients without persistence, or that are redispatched after a failure.
    fn fall_back_to_dispatch(&mut self, criteria: &mut SelectionCriteria) {
        if let Some(((_, failed), _)) = self.attempts.last.take_if(|(_, redispatch)| *redispatch) {
            count_attempt(self.back, Some(&failed), |counters| &counters.redispatches);
            self.txn.record.redispatched = true;
            (criteria.server, self.txn.server, self.txn.record.server) = (None, None, None);
            self.update_affinity(None);
        }
    }

    /// Selects a server, and waits in the queue until it has a free slot.
    async fn take_slot(
        &mut self,
        criteria: &mut SelectionCriteria,
        body: Framing,
    ) -> Result<Slot, Abort> {
        let (back, config) = (self.back, &self.back.config);
        let failed = self.consider_last_attempt(criteria);
        let timeout = || clock::span(config.timeouts.queue.or(config.timeouts.connect));
        // Each wait has the whole timeout: an attempt that timed out has not used it up.
        let deadline =
            clock::now().saturating_add(self.txn.overrides.queue_timeout.unwrap_or_else(timeout));
        let gone = match config.mode {
            _ if config.options.abort_on_close => Some(Gone::Always),
            Mode::Tcp => Some(Gone::IfResetOrEmpty),
            // The reset of a stream cancels its session.
            _ if matches!(self.client.transport, Transport::Multiplexed(_)) => None,
            _ => (body != Framing::None).then_some(Gone::IfIncomplete(body)),
        };
        let client = gone.map(|gone| (&mut *self.client, gone));
        let (handle, queued) = (self.txn.handle.as_ref(), &mut self.txn.record.queued);
        let taking = Slot::acquire(back, criteria, handle, self.timer, deadline, queued);
        let slot = match unless_gone(client, taking).await {
            Some(Ok(slot)) => slot,
            Some(Err(reason)) => return Err(self.no_slot(reason)),
            None => {
                self.txn.record.queue = self.waited();
                self.txn.record_halt(Halt::ClientAbort, Phase::Queue);
                return Err(Abort::Close);
            }
        };
        if let Some(previous) = failed.or_else(|| self.missed_affinity_server(&slot)) {
            self.record_redispatch(&previous, slot.server());
        }
        self.update_affinity(Some(&slot));
        Ok(slot)
    }

    /// Makes a retry avoid the server that has failed, or stay with it. Returns a server that is avoided.
    fn consider_last_attempt(
        &mut self,
        criteria: &mut SelectionCriteria,
    ) -> Option<Arc<ServerState>> {
        let ((index, server), redispatch) = self.attempts.last.take()?;
        if !redispatch {
            // The server's index has changed if another server was deleted meanwhile.
            criteria.server = self.back.servers.iter().position(|it| it.is(&server));
            return None;
        }
        let avoid = lock(&self.back.pool).find(index, |it| it.is(&server));
        *criteria =
            SelectionCriteria { server: None, force: false, is_strict: false, avoid, ..*criteria };
        Some(server)
    }

    /// Ends a request for which no server has a slot.
    fn no_slot(&mut self, reason: NoSlot) -> Abort {
        let (cause, phase, server) = match reason {
            NoSlot::NoServer => (Cause::ServerAbort, Phase::Connect, None),
            NoSlot::Full(server) => (Cause::ServerAbort, Phase::Queue, server),
            NoSlot::Timeout(server) => {
                self.txn.record.queue = self.waited();
                (Cause::ServerTimeout, Phase::Queue, server)
            }
        };
        self.txn.record.server = server.as_ref().map(|it| Arc::clone(&it.config.name));
        self.txn.server = server;
        if let Err(abort) = self.txn.check_cancelled(Phase::Queue) {
            return abort;
        }
        count_attempt(self.back, self.txn.server.as_deref(), |counters| &counters.connect_errors);
        self.txn.set_termination(cause, phase);
        self.txn.error(503)
    }

    /// Records the selected server, and the time in the queue.
    fn record_server(&mut self, slot: Option<&Slot>, criteria: &SelectionCriteria) {
        if let Some(server) = slot.map(Slot::server) {
            self.txn.record.server = Some(Arc::clone(&server.config.name));
            let is_selected = |it: &Arc<ServerState>| it.is(server);
            let wanted = criteria.server.and_then(|index| self.back.servers.get(index));
            if !self.txn.server.as_ref().is_some_and(is_selected)
                && !wanted.is_some_and(is_selected)
            {
                count(&server.counters.selections);
                count(&self.back.back.selections);
            }
            self.txn.server = Some(Arc::clone(server));
        }
        if self.txn.record.queue < 0 {
            self.txn.record.queue = self.waited();
        }
    }

    /// The server's `redir`
    fn redirect(&mut self, slot: Option<&Slot>) -> Result<(), Abort> {
        if let Some(prefix) = slot.and_then(|slot| slot.server().config.redirect.as_ref())
            && matches!(self.txn.request.original_method(), b"GET" | b"HEAD")
        {
            self.txn.set_termination(Cause::LocalResponse, Phase::Connect);
            return Err(Abort::Respond(Some(local_response::server_redirect(self.txn, prefix))));
        }
        Ok(())
    }

    /// One attempt: reuses an idle connection or opens one, and waits for the settings of an HTTP/2 or FastCGI server.
    ///
    /// # Errors
    /// The client has left, or the request was cancelled.
    async fn connect(
        &mut self,
        slot: Option<&Slot>,
        is_last: bool,
    ) -> Result<Result<Box<ServerConnection>, Failure>, Abort> {
        let server = slot.map(Slot::server);
        let mut outcome = match ConnectSpec::new(self.txn, self.back, server.map(Arc::as_ref)) {
            Err(error) => Err(ConnectError::from(error).into()),
            Ok(spec) => match self.take_idle(server, &spec) {
                Some(connection) => Ok(connection),
                // Box the future: most requests reuse a connection, and should not reserve its size.
                None => Box::pin(self.open(spec, slot)).await?,
            },
        };
        if let Ok(connection) = &outcome
            && connection.spec.protocol != Protocol::Plain
        {
            let client = self.txn.aborts_on_close().then_some((&mut *self.client, Gone::Always));
            let greeting = connect::wait_for_settings(connection, self.back, is_last, self.timer);
            let greeted = unless_gone(client, greeting).await.ok_or_else(|| self.client_left())?;
            outcome = greeted.and(outcome);
        }
        if outcome.is_err() {
            self.txn.check_cancelled(Phase::Connect)?;
        }
        Ok(outcome)
    }

    /// Opens a new connection, or joins one that is being opened.
    async fn open(
        &mut self,
        mut spec: ConnectSpec,
        slot: Option<&Slot>,
    ) -> Result<Result<Box<ServerConnection>, Failure>, Abort> {
        spec.speaks_first |= self.client.has_buffered();
        // For the log line, in case the connection fails.
        self.txn.record.server_address = spec.to.ip();
        let client = self.txn.connect_abort_policy(self.back).map(|gone| (&mut *self.client, gone));
        if let Some(slot) = slot {
            slot.evict_idle(&spec, self.txn.generation.config.global.tune.shared_idle);
        }
        let outcome = {
            let connecting = pin!(connect::connect_or_join(
                spec,
                self.txn,
                self.back,
                slot.map(Slot::server),
                self.timer
            ));
            unless_gone(client, connecting).await
        };
        outcome.ok_or_else(|| self.client_left())
    }

    fn record_connection(&mut self, connection: &ServerConnection, slot: Option<&Slot>) {
        self.txn.record.connect = self.waited() - self.txn.record.queue;
        if let Some(slot) = slot.filter(|_| !self.txn.record.http) {
            slot.report(Duration::from_millis(self.txn.record.connect.unsigned_abs()), false);
        }
        connection.record_in(self.txn);
    }

    /// Counts a failed attempt.
    ///
    /// # Errors
    /// No other attempt follows.
    fn record_failure(
        &mut self,
        Failure { reason, is_shared }: Failure,
        slot: Option<&Slot>,
        is_last: bool,
    ) -> Result<(), Abort> {
        if let Some(slot) = slot.filter(|_| !is_shared) {
            slot.report(Duration::ZERO, true);
        }
        // The SNI name mostly comes from the client, and another attempt would send the same.
        if !is_last && !matches!(reason, ConnectError::Handshake(tls::SNI_MISMATCH, _)) {
            return Ok(());
        }
        count_attempt(self.back, slot.map(|slot| &**slot.server()), |counters| {
            &counters.connect_errors
        });
        if let ConnectError::Handshake(error, tls_error) = reason {
            self.txn.outgoing =
                Some(Arc::new(Connection { error, tls_error, ..Connection::default() }));
        }
        let cause = match reason {
            ConnectError::Refused | ConnectError::Handshake(..) => Cause::ServerAbort,
            ConnectError::Timeout => Cause::ServerTimeout,
            ConnectError::Exhausted => Cause::ResourceExhausted,
        };
        self.txn.set_termination(cause, Phase::Connect);
        Err(self.txn.error(503))
    }

    /// Gives up the slot if the next attempt may go to another server, and pauses if it will not.
    async fn prepare_retry(
        &mut self,
        reason: ConnectError,
        slot: &mut Option<Slot>,
    ) -> Result<(), Abort> {
        let redispatch = self.start_retry(slot.as_ref());
        if redispatch {
            *slot = None;
        } else if let Some(slot) = slot {
            // For the server, each attempt is a session.
            count(&slot.server().counters.sessions_total);
        }
        // If no other server is left, the next one is the same. It may just be restarting.
        let is_same = !redispatch || lock(&self.back.pool).usable().0 <= 1;
        if !is_same || matches!(reason, ConnectError::Timeout) {
            return Ok(());
        }
        let pause =
            MAX_RETRY_PAUSE.min(self.back.config.timeouts.connect.unwrap_or(MAX_RETRY_PAUSE));
        let client = self.txn.connect_abort_policy(self.back).map(|gone| (&mut *self.client, gone));
        let pausing = self.timer.until(clock::now() + pause.as_millis() as Millis);
        unless_gone(client, pausing).await.ok_or_else(|| self.client_left())
    }

    /// Ends a request whose client has left before there was a connection.
    fn client_left(&mut self) -> Abort {
        self.txn.record_halt(Halt::ClientAbort, Phase::Connect);
        Abort::Close
    }

    /// Milliseconds since the wait for a server began.
    fn waited(&self) -> i64 {
        (clock::now() - self.attempts.started) as i64
    }

    /// Starts a retry of a request that a server has received. It counts as a retry even if it is redispatched.
    pub(crate) fn retry_request(&mut self, slot: Option<&Slot>) {
        // Logs and statistics describe the last attempt, which may not get as far.
        (self.txn.record.connect, self.txn.record.response) = (-1, -1);
        self.txn.outgoing = None;
        if self.start_retry(slot) {
            count_attempt(self.back, slot.map(|slot| &**slot.server()), |counters| {
                &counters.retries
            });
            self.attempts.is_counted = true;
        }
    }

    /// Starts another attempt. `true`: it may go to another server.
    fn start_retry(&mut self, slot: Option<&Slot>) -> bool {
        self.attempts.left -= 1;
        self.attempts.is_counted = false;
        self.txn.record.retries += 1;
        self.txn.trace_retry();
        let redispatch = slot.is_some_and(|slot| self.may_redispatch(slot));
        if !redispatch {
            count_attempt(self.back, slot.map(|slot| &**slot.server()), |counters| {
                &counters.retries
            });
        } else if let Some(handle) = &self.txn.handle {
            // The session must not be shut down with those of the server that it has left.
            handle.set_target(self.back, None);
        }
        self.attempts.last = slot.map(|slot| (slot.indexed_server().clone(), redispatch));
        redispatch
    }

    /// `option redispatch`: whether the next attempt may go to another server than the one that failed.
    fn may_redispatch(&self, failed: &Slot) -> bool {
        let affinity = self.affinity.unwrap_or_default();
        if self.back.config.redispatch == 0 || affinity.rule == Some(PersistRule::Force) {
            return false;
        }
        let done = i64::from(self.txn.record.retries);
        let every = match i64::from(self.back.config.redispatch) {
            every @ 1.. => every,
            before_end => done + i64::from(self.attempts.left) + 1 + before_end,
        };
        if done.checked_rem(every) == Some(0) {
            return true;
        }
        let pool = lock(&self.back.pool);
        // A request that is not bound to the server by persistence or a hash need not wait for it.
        let accepts_any = affinity.server.is_none() && pool.settings().algorithm != Algorithm::Hash;
        accepts_any && pool.usable().0 > 1 || !is_usable(&pool, failed.indexed_server())
    }

    /// The client's persistent server, if the slot belongs to another: its queue was too long, or it went down
    /// meanwhile.
    fn missed_affinity_server(&self, slot: &Slot) -> Option<Arc<ServerState>> {
        let (preferred, _) = (*self.affinity)?.server?;
        self.back.servers.get(preferred).filter(|preferred| !slot.server().is(preferred)).cloned()
    }

    /// Counts a redispatch from `failed` to `server`, or a retry if they are the same.
    fn record_redispatch(&mut self, failed: &ServerState, server: &ServerState) {
        let record = &mut self.txn.record;
        record.queue = -1;
        if server.is(failed) {
            if !self.attempts.is_counted {
                count_attempt(self.back, Some(failed), |counters| &counters.retries);
            }
            return;
        }
        count_attempt(self.back, Some(failed), |counters| &counters.redispatches);
        record.redispatched = true;
        if record.cookie_states.request == RequestCookie::Valid {
            record.cookie_states.request = RequestCookie::Down;
        }
    }

    /// Clears the affinity unless the slot is on the persistent server. That decides whether the cookie is set again.
    fn update_affinity(&mut self, slot: Option<&Slot>) {
        let Some(affinity) = self.affinity.as_mut() else { return };
        affinity.server = affinity.server.filter(|(index, _)| {
            let server = self.back.servers.get(*index);
            slot.zip(server).is_some_and(|(slot, server)| slot.server().is(server))
        });
    }

    /// The server of one of the client's private connections, if the request should stay there: the connection is
    /// authenticated, or `option prefer-last-server` is set.
    fn last_server(&self) -> Option<usize> {
        let server_of = |spec: &ConnectSpec, is_login: bool| {
            let index = self.back.servers.iter().position(|server| spec.is_of(server))?;
            let pool = lock(&self.back.pool);
            let now = pool.find(index, |it| it.is(&self.back.servers[index]))?;
            let logs_in = is_login && !private::starts_connection_auth(&self.txn.request);
            may_stay(self.back, &pool, now, logs_in).then_some(index)
        };
        let client = self.txn.connection_id();
        let find = |is_login: bool| {
            let of = |it: &ServerConnection| {
                (it.private == is_login).then(|| server_of(&it.spec, is_login))?
            };
            let with_streams =
                || multiplexed::find_private(client, is_login, |it| server_of(it, is_login));
            self.private.find_latest(of).or_else(with_streams)
        };
        find(true).or_else(|| self.back.config.options.prefer_last_server.then(|| find(false))?)
    }

    /// Takes an idle connection that matches `spec`: a private one, or else a shared one.
    fn take_idle(
        &mut self,
        server: Option<&Arc<ServerState>>,
        spec: &ConnectSpec,
    ) -> Option<Box<ServerConnection>> {
        let own = self
            .private
            .take(spec)
            .and_then(|mut connection| connection.is_alive().then_some(connection));
        let mut connection = match (own, server) {
            (Some(own), _) => own,
            (None, Some(server)) if self.txn.record.http => {
                connect::take_idle(self.txn, server, self.back, spec)?
            }
            _ => return None,
        };
        connection.reused = true;
        // If this request is cancelled, the kernel must not deliver it later.
        connection.has_uploaded = false;
        if let Some(server) = server {
            count(&server.counters.reuses);
            count(&self.back.back.reuses);
        }
        Some(connection)
    }
}

/// Whether a client with a private connection to the server at this pool index may stay there.
fn may_stay(back: &ProxyState, pool: &Servers, index: usize, logs_in: bool) -> bool {
    let Some(member) = pool.member(index) else { return false };
    // A reload may have made the server a backup. Only an authenticated connection is worth staying for.
    let is_in_reserve = member.backup && pool.usable().0 > 0 && !logs_in;
    let usable = member.usable == Usable::Yes && member.weight > 0 && !is_in_reserve;
    let free = pool.limit(index).is_none_or(|limit| pool.served(index) < limit);
    let waits = pool.queued_at(index) as u32 + 1;
    let may_wait = logs_in || back.config.keep_alive_queue.is_none_or(|max| waits < max);
    usable && (free || may_wait)
}

/// Counts something for the backend, and for the server if there is one.
fn count_attempt(
    back: &ProxyState,
    server: Option<&ServerState>,
    counter: impl Fn(&Counters) -> &AtomicU64,
) {
    count(counter(&back.back));
    if let Some(server) = server {
        count(counter(&server.counters));
    }
}
