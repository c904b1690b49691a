//! The state of one request or TCP session: what expressions read, rules change and logs report.

pub(crate) mod accounting;
pub(crate) mod checkcache;
pub mod conditions;
mod forwarded;
pub(crate) mod headers;
mod inspection;
pub(crate) mod local_response;
mod logging;
pub(crate) mod migrate;
pub(crate) mod pages;
pub(crate) mod path_forms;
mod streams;
pub(crate) mod termination;
pub(crate) mod trace;
mod tracing;
pub(crate) mod verdict;

use std::any::Any;
use std::cell::RefCell;
use std::net::SocketAddr;
use std::ops::Deref;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use haproxy_cfg::model::Proxy;
use haproxy_cfg::model::proxy::Capture;
use http::Head;
use proxy_io::buffer::Text;
use proxy_io::clock::{self, Millis};
use proxy_select::stick::Table;
use sample::inputs::{Bytes, Connection, Inputs, Overrides, Tracked};
use sample::record::{Record, UniqueId};
use sample::variables::{Scope, Variables};

use self::streams::Http1History;
use self::trace::Trace;
use crate::extension::Extensions;
use crate::state::{Counters, Generation, ProxyState, ServerState, count, time};

/// A request with its response, or a TCP session, together with its connection's state.
#[derive(Debug)]
pub struct Transaction {
    /// The generation whose configuration applies to this request.
    pub generation: Arc<Generation>,
    pub front: Arc<ProxyState>,
    /// The backend, once it is chosen.
    pub back: Option<Arc<ProxyState>>,
    /// The server, once it is chosen.
    pub server: Option<Arc<ServerState>>,
    pub client: Connection,
    /// The scope in which rules now change the client's addresses.
    pub stage: Stage,
    /// The session's addresses, saved while a rule has overridden them for this request.
    session_addresses: Option<(Option<SocketAddr>, Option<SocketAddr>)>,
    /// The connection to the server.
    pub outgoing: Option<Arc<Connection>>,
    /// The request head. An empty method means that there is none.
    pub request: Head,
    /// The response head. Status 0 means that there is none.
    pub response: Head,
    /// Variables of the session and of this request.
    pub variables: RefCell<Variables>,
    /// The stick table entries that `track-sc` tracks for the session and for this request.
    pub tracked: TrackedEntries,
    /// The fields of the access log line.
    pub record: Record,
    /// Captured headers of the request.
    pub captured_request: Vec<Option<Vec<u8>>>,
    /// Captured headers of the response.
    pub captured_response: Vec<Option<Vec<u8>>>,
    /// Whether this is the first request of its connection.
    pub is_first_request: bool,
    /// The input was not a valid request, so `error-log-format` applies.
    pub malformed: bool,
    /// The log line was written early, so there is none at the end.
    is_logged: bool,
    /// When the connection was accepted; for a later request, when the one before it ended.
    pub accepted: Millis,
    /// The session's entry in the session list. `None` in a dry run.
    pub handle: Option<Arc<crate::state::sessions::SessionHandle>>,
    /// The id of the client's connection, if this is one of its streams.
    parent_connection_id: Option<u64>,
    /// Settings that rules have overridden for this request.
    pub overrides: Overrides,
    /// `set-tos` and `set-mark` values that are not applied to the client's socket yet.
    pub marks: (Option<u8>, Option<u32>),
    /// Bytes from and to the client that are counted already (`option contstats`).
    pub counted_bytes: (u64, u64),
    /// This is the subrequest of an `auth-request`. Its `Host` names the protected site, not the service.
    pub(crate) is_subrequest: bool,
    /// The first bytes of a stream, for expressions that are evaluated after the inspection.
    pub payload: Vec<u8>,
    /// The part of the request body that had arrived when rules read it, for expressions that are evaluated later.
    pub body: Vec<u8>,
    /// Data that scripts attach to the request.
    pub script_data: RefCell<Option<Box<dyn Any>>>,
    /// What optional features keep for this request.
    pub(crate) extensions: Extensions,
    /// The statistics page or the metrics respond in place of a server.
    pub(crate) is_report: bool,
    /// The rewrite accounting of the request and of the response.
    pub rewriting: [Rewriting; 2],
    /// How much of an HTTP message is available to inspection rules.
    pub inspect_state: InspectState,
    /// The connection switched to HTTP during inspection, so its first request is not inspected again.
    pub inspected: bool,
    /// Records what rules do in a dry run. `None` for real traffic.
    pub trace: Option<Rc<Trace>>,
}

/// The state that outlives a request. An idle connection keeps only this part of a transaction.
#[derive(Debug)]
pub struct SessionState {
    pub(crate) generation: Arc<Generation>,
    pub(crate) front: Arc<ProxyState>,
    pub(crate) client: Connection,
    pub(crate) handle: Option<Arc<crate::state::sessions::SessionHandle>>,
    pub(crate) rule_state: Option<Box<SessionRuleState>>,
}

/// The variables, tracked entries and marks that rules have given a session, and the history that they read. Most sessions have none.
#[derive(Debug, Default)]
pub(crate) struct SessionRuleState {
    variables: Variables,
    tracked: TrackedEntries,
    marks: (Option<u8>, Option<u32>),
    history: Option<Box<Http1History>>,
}

/// The stick table entries that `track-sc` tracks. Dropping this untracks them.
#[derive(Debug, Default)]
pub struct TrackedEntries {
    /// Indexed by counter, and only as long as needed.
    entries: Vec<Option<Tracked>>,
    /// A bit for each counter that belongs to the session and not to the request.
    session_mask: u128,
    /// The session's entries belong to the parent connection, which untracks them.
    is_shared: bool,
}

impl Deref for TrackedEntries {
    type Target = [Option<Tracked>];

    fn deref(&self) -> &Self::Target {
        &self.entries
    }
}

impl TrackedEntries {
    /// Tracks `entry` with this counter.
    pub fn track(&mut self, counter: usize, entry: Tracked, is_session_scoped: bool) {
        if self.entries.len() <= counter {
            self.entries.resize(counter + 1, None);
        }
        self.entries[counter] = Some(entry);
        self.session_mask |= u128::from(is_session_scoped) << counter;
    }

    /// A bit for each counter that tracks an entry.
    pub fn active_mask(&self) -> u128 {
        (0..)
            .zip(&self.entries)
            .fold(0, |bits, (index, it)| bits | u128::from(it.is_some()) << index)
    }

    /// Counts the request in all tracked entries, except those whose bit is set in `counters`.
    pub fn count_request_except(&self, counters: u128) {
        for (_, entry) in (0..).zip(&self.entries).filter(|(index, _)| counters >> index & 1 == 0) {
            if let Some(Tracked { table, key }) = entry {
                table.add(key, proxy_select::stick::Data::RequestCount, 0, 1, time());
            }
        }
    }

    /// A copy for a stream of this connection.
    fn share(&self) -> Self {
        Self { entries: self.entries.clone(), session_mask: self.session_mask, is_shared: true }
    }

    /// A copy that untracks none of the entries when dropped, for a copy of the transaction.
    pub(crate) fn borrowed_copy(&self) -> Self {
        Self { entries: self.entries.clone(), session_mask: u128::MAX, is_shared: true }
    }

    /// Tracks the same keys in the tables that have replaced the old ones, as a new connection would.
    fn migrate(&mut self, before: &Generation, generation: &Generation) {
        for slot in &mut self.entries {
            let Some(Tracked { table, key }) = slot else { continue };
            let name = before.tables.iter().find(|(_, it)| Arc::ptr_eq(it, table));
            let next = name.and_then(|(name, _)| generation.tables.get(name));
            let Some(next) = next.filter(|next| !Arc::ptr_eq(next, table)) else { continue };
            let old = std::mem::replace(table, Arc::clone(next));
            if !self.is_shared {
                old.untrack(key, time());
                if next.settings().kind != old.settings().kind || !next.track(key, time()) {
                    *slot = None;
                }
            }
        }
    }

    /// Untracks the entries that belong to the request.
    fn end_request(&mut self) {
        self.untrack(!self.session_mask);
    }

    fn untrack(&mut self, mask: u128) {
        for (index, tracked) in self.entries.iter_mut().enumerate() {
            if mask & (1 << index) != 0
                && let Some(tracked) = tracked.take()
            {
                tracked.table.untrack(&tracked.key, time());
            }
        }
    }
}

impl Drop for TrackedEntries {
    fn drop(&mut self) {
        self.untrack(if self.is_shared { !self.session_mask } else { u128::MAX });
    }
}

/// Accounts for the buffer space that rules use when they rewrite a message.
#[derive(Clone, Copy, Debug, Default)]
pub struct Rewriting {
    /// The space that the head took in HAProxy's buffer before rules ran. 0 for a local response.
    pub original_size: usize,
    /// The bytes that rules have added, regardless of what they removed.
    pub added: usize,
    /// `strict-mode off`: a rewrite that does not fit is skipped.
    pub lenient: bool,
}

impl Rewriting {
    /// How much of HAProxy's buffer a head of this [`size`] takes.
    pub(crate) fn buffer_usage(head: &Head, size: u64) -> usize {
        /// The bytes that HAProxy stores for each header in addition to its text.
        const HEADER_OVERHEAD: usize = 8;
        size as usize + head.len() * HEADER_OVERHEAD
    }
}

/// How much of an HTTP message is available to inspection rules. Rules in `mode tcp` may also read a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InspectState {
    /// The request is available, or there will be none.
    Settled,
    /// The input has not been parsed since the last bytes arrived.
    Unparsed,
    /// The request head is incomplete.
    PartialHead,
    /// The head is complete, and the body has not been waited for.
    HeadComplete,
    /// The whole request has arrived. Since HAProxy 2.8, `wait_end` still waits for the end of `inspect-delay`.
    RequestComplete,
    /// The response head has arrived, and rules may wait for more of its body.
    ResponseBodyPending,
}

/// The scope of the addresses that `set-src` and related actions change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// The connection itself: `tcp-request connection`.
    Connection,
    /// All requests of the connection: the PROXY header, `tcp-request session`.
    Session,
    /// One request.
    Request,
}

impl Transaction {
    /// Increments a counter of the frontend, and of the listening socket with `option socket-stats`.
    pub(crate) fn count_front(&self, select: fn(&Counters) -> &AtomicU64) {
        count(select(&self.front.front));
        if let Some(socket) = self.handle.as_ref().and_then(|handle| handle.socket_counters()) {
            count(select(socket));
        }
    }

    /// The stick table with this name. The frontend's own table takes precedence.
    pub(crate) fn table(&self, name: &str) -> Option<Arc<Table>> {
        // A backend with the same name may own the table.
        let own = self.front.table.as_ref().filter(|_| *self.front.config.name == *name);
        own.or_else(|| self.generation.tables.get(name)).cloned()
    }

    /// `capture cookie`. Unlike headers, the cookie is captured after the rules, which may have masked it.
    pub(crate) fn capture_cookie(&mut self) {
        if let Some((name, is_prefix, length)) = &self.front.config.captured_cookie {
            self.record.request_cookie = crate::txn::headers::capture_cookie(
                &self.request,
                b"cookie",
                name,
                *is_prefix,
                *length,
            );
        }
    }

    /// The client's inactivity timeout for this request.
    pub(crate) fn client_timeout(&self) -> Millis {
        let default = || clock::span(self.front.config.timeouts.client);
        self.overrides.client_timeout.unwrap_or_else(default)
    }

    /// How long a `tarpit` rule of this proxy holds the request.
    pub(crate) fn tarpit_timeout(&self, proxy: &Proxy) -> Millis {
        // A frontend has no `timeout connect`, whatever its defaults say. Without either timeout there is no wait.
        let connect = proxy.timeouts.connect.filter(|_| proxy.kind.is_backend());
        let default = proxy.timeouts.tarpit.or(connect).unwrap_or_default();
        // A dry run does not wait.
        let overridden = self.overrides.tarpit_timeout.filter(|_| self.trace.is_none());
        overridden.unwrap_or(default.as_millis() as Millis)
    }

    /// Creates the transaction of a connection that was just accepted.
    pub fn new(
        generation: Arc<Generation>,
        front: Arc<ProxyState>,
        client: Connection,
        http: bool,
    ) -> Self {
        let state = SessionState { generation, front, client, handle: None, rule_state: None };
        Self {
            stage: Stage::Connection,
            is_first_request: true,
            ..state.into_transaction(http, clock::tick())
        }
    }

    /// Creates a transaction for a stream of this connection. `ready`: since when the client could open it.
    pub fn for_stream(&self, ready: Millis) -> Self {
        let mut txn = self.stream_state().into_transaction(true, ready);
        txn.inherit(self);
        txn
    }

    /// Creates a transaction for a subrequest of this request. Dropping it does not untrack the request's entries.
    pub(crate) fn for_subrequest(&self) -> Self {
        let mut txn = self.for_stream(clock::now());
        txn.is_subrequest = true;
        txn.tracked.session_mask = u128::MAX;
        txn
    }

    /// The initial state of a stream of this connection, before it [inherits](Self::inherit) the rest.
    pub(crate) fn stream_state(&self) -> SessionState {
        SessionState {
            generation: Arc::clone(&self.generation),
            front: Arc::clone(&self.front),
            client: self.client.clone(),
            handle: None,
            rule_state: None,
        }
    }

    /// Takes over what a stream shares with its connection.
    pub(crate) fn inherit(&mut self, connection: &Self) {
        self.parent_connection_id = Some(connection.connection_id());
        self.variables = RefCell::new(connection.variables.borrow().detached());
        self.tracked = connection.tracked.share();
        self.record.tls = connection.record.tls;
        self.record.handshake =
            if connection.is_first_request { connection.record.handshake } else { 0 };
    }

    /// The id of the client's connection. 0 in a dry run.
    pub(crate) fn connection_id(&self) -> u64 {
        let own_id = || self.handle.as_ref().map_or(0, |handle| handle.number);
        self.parent_connection_id.unwrap_or_else(own_id)
    }

    /// The inputs for evaluating an expression now. `payload`: the stream bytes under inspection. `body`: the message
    /// body.
    pub fn inputs<'a>(&'a self, mut payload: Bytes<'a>, mut body: Bytes<'a>) -> Inputs<'a> {
        // The saved request body does not apply to a response.
        if body.data.is_empty() && !self.body.is_empty() && self.response.status() == 0 {
            body = Bytes { data: &self.body, complete: true };
        }
        if payload.data.is_empty() && !self.payload.is_empty() {
            payload = Bytes { data: &self.payload, complete: true };
        }
        Inputs {
            process: &*self.generation,
            client: &self.client,
            server: self.outgoing.as_deref(),
            frontend: &self.front.config.name,
            backend: self.back.as_ref().map(|back| &*back.config.name),
            server_name: self.server.as_ref().map(|server| &*server.config.name),
            request: Some(&self.request).filter(|request| !request.method().is_empty()),
            form: None,
            request_follows: self.inspect_state == InspectState::PartialHead,
            body_follows: matches!(
                self.inspect_state,
                InspectState::HeadComplete
                    | InspectState::RequestComplete
                    | InspectState::ResponseBodyPending
            ),
            response: Some(&self.response).filter(|response| response.status() != 0),
            body,
            payload,
            variables: &self.variables,
            tracked: &self.tracked,
            record: &self.record,
            captured_request: &self.captured_request,
            captured_response: &self.captured_response,
            first_request: self.is_first_request,
            acl_trace: self.trace.as_ref().map(|trace| trace.acls()),
            overrides: &self.overrides,
            private: &self.script_data,
            log_line: None,
        }
    }

    /// Like [`Self::inputs`], without newly received bytes.
    pub fn plain_inputs(&self) -> Inputs<'_> {
        self.inputs(Bytes::default(), Bytes::default())
    }

    /// Overrides the client's addresses for the scope of the current [`Stage`].
    pub fn set_addresses(&mut self, [source, destination]: [Option<SocketAddr>; 2]) {
        let client = &mut self.client;
        if self.stage != Stage::Connection {
            client.keep_origin();
        }
        if self.stage == Stage::Request {
            self.session_addresses.get_or_insert((client.source, client.destination));
        }
        (client.source, client.destination) = (source, destination);
        (self.record.client, self.record.frontend_address) = (source, destination);
    }

    /// Drops the state of the finished request, and keeps the session's.
    pub fn into_session_state(mut self) -> SessionState {
        let rule_state = self.take_rule_state();
        let Self { generation, front, client, handle, .. } = self;
        SessionState { generation, front, client, handle, rule_state }
    }

    /// Ends the request, and takes out the state that rules have given its session.
    pub(crate) fn take_rule_state(&mut self) -> Option<Box<SessionRuleState>> {
        proxy_io::profile::next_request();
        self.end_request();
        self.recycle_buffers();
        let (variables, tracked, marks) = (self.variables.get_mut(), &mut self.tracked, self.marks);
        let is_empty = variables.is_empty() && tracked.is_empty() && marks == (None, None);
        let history = self.extensions.take();
        (!is_empty || history.is_some()).then(|| {
            Box::new(SessionRuleState {
                variables: std::mem::take(variables),
                tracked: std::mem::take(tracked),
                marks,
                history,
            })
        })
    }

    /// Returns the request's buffers to the thread's pools.
    pub fn recycle_buffers(&mut self) {
        std::mem::take(&mut self.request).recycle();
        std::mem::take(&mut self.response).recycle();
        drop(self.record.request_line.take().map(Text::from));
    }

    /// Starts the response phase, which ends the variables of scope `req`.
    pub fn enter_response_phase(&mut self) {
        self.variables.get_mut().end(Scope::Request);
    }

    /// Ends the request's variables, tracked entries and address overrides.
    pub fn end_request(&mut self) {
        for scope in [Scope::Transaction, Scope::Request, Scope::Response] {
            self.variables.get_mut().end(scope);
        }
        self.tracked.end_request();
        if let Some(addresses) = self.session_addresses.take() {
            (self.client.source, self.client.destination) = addresses;
        }
    }

    /// Adds `amount` to a counter in all tracked stick table entries.
    pub fn count(&self, data: proxy_select::stick::Data, amount: u64) {
        if amount > 0 {
            for tracked in self.tracked.iter().flatten() {
                tracked.table.add(&tracked.key, data, 0, amount, time());
            }
        }
    }
}

impl SessionState {
    pub fn front(&self) -> &Arc<ProxyState> {
        &self.front
    }

    /// Whether the process is stopping and this client should close.
    pub fn is_stopping(&self) -> bool {
        self.generation.should_close_client()
    }

    /// The session's entry in the session list.
    pub fn handle(&self) -> Option<&crate::state::sessions::SessionHandle> {
        self.handle.as_deref()
    }

    /// Creates an empty transaction for the connection's next request. Its times count from `accepted`.
    #[inline(always)] // So that it is built in its box.
    pub fn into_transaction(self, http: bool, accepted: Millis) -> Transaction {
        let Self { generation, front, client, handle, rule_state } = self;
        let SessionRuleState { variables, tracked, marks, history } =
            rule_state.map(|rule_state| *rule_state).unwrap_or_default();
        let mut extensions = Extensions::default();
        if let Some(history) = history {
            extensions.insert(history);
        }
        let mut record = Record::new(Arc::clone(&front.config.name), clock::date(accepted), http);
        (record.client, record.frontend_address) = (client.source, client.destination);
        record.unique_id = unique_id(&front);
        record.tls = client.tls.is_some();
        Transaction {
            generation,
            back: None,
            server: None,
            stage: Stage::Request,
            session_addresses: None,
            outgoing: None,
            request: Head::default(),
            response: Head::default(),
            variables: RefCell::new(variables),
            tracked,
            record,
            captured_request: empty_slots(&front.config.captured_request),
            captured_response: empty_slots(&front.config.captured_response),
            is_first_request: false,
            malformed: false,
            is_logged: false,
            handle,
            overrides: Overrides::default(),
            marks,
            counted_bytes: (0, 0),
            is_subrequest: false,
            extensions,
            is_report: false,
            payload: Vec::new(),
            body: Vec::new(),
            script_data: RefCell::default(),
            rewriting: Default::default(),
            parent_connection_id: None,
            inspected: false,
            inspect_state: InspectState::Settled,
            trace: None,
            accepted,
            client,
            front,
        }
    }
}

/// One empty slot for each capture.
#[inline]
fn empty_slots(captures: &[Capture]) -> Vec<Option<Vec<u8>>> {
    captures.iter().map(|_| None).collect()
}

/// The frontend's `unique-id-format`, not evaluated yet.
fn unique_id(front: &ProxyState) -> RefCell<UniqueId> {
    RefCell::new(match &front.config.unique_id {
        Some((format, _)) => UniqueId::From(Arc::clone(format)),
        None => UniqueId::None,
    })
}

/// How large a head is as HAProxy counts it (`%B`, `%U`, `bytes_in_cnt`).
pub fn size(head: &Head) -> u64 {
    head.size() as u64
}
