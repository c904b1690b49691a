//! The dry run (`standfast try`): reports what would happen to a request, without sending anything.
//!
//! It runs a real session on a socket whose peer has sent everything and closed. The session proceeds as usual until it
//! would connect to a server, and its trace records what the rules do.

use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use findings::source::Span;
use haproxy_cfg::model::Config;
use haproxy_cfg::model::proxy::Mode;
use haproxy_cfg::model::server::Host;
use http::Head;
use proxy_io::clock;
use proxy_io::lock::lock;
use proxy_io::runtime::runtime;
use proxy_io::socket::Socket;
use proxy_select::health::Initial;
use proxy_select::select::{Algorithm, Assignment, Pool, Usable};
use proxy_transport::accept::BindState;
use proxy_transport::proxy_protocol::{self, ClientInfo};
use proxy_transport::transport::Transport;
use sample::inputs::{Connection, Tls};

use crate::filters::script::service;
use crate::filters::{reports, unless_rule_failed};
use crate::session::{Session, handshake};
use crate::state::health::with_tracked;
use crate::state::{CountedSession, Generation, Process, ProxyState, ServerState, time};
use crate::txn::Transaction;
use crate::txn::termination::Abort;
use crate::txn::trace::Trace;
use crate::upstream::select::Attempts;

pub use crate::txn::trace::{Change, Property, Step};
pub use crate::upstream::affinity::AffinityReason;

/// A configuration that is prepared for dry runs.
#[derive(Debug)]
pub struct DryRun(Arc<Config>);

/// A simulated client and what it sends.
#[derive(Clone, Debug)]
pub struct DryRunRequest {
    /// The frontend's index in [`Config::proxies`], and the index of its `bind` line.
    pub bind: (usize, usize),
    pub source: SocketAddr,
    /// The address that the client connects to.
    pub destination: SocketAddr,
    /// The TLS session that the proxy terminates.
    pub tls: Option<Tls>,
    /// All bytes that the client sends.
    pub bytes: Vec<u8>,
    /// Servers that are down: backend and server.
    pub down: Vec<(String, String)>,
}

/// What would happen to a request.
#[derive(Clone, Debug)]
pub struct DryRunResult {
    /// The lines that were evaluated, in order.
    pub steps: Vec<Step>,
    /// What the proxy changes by itself before a server gets the request: `option forwardfor`, the
    /// persistence cookie, `unique-id-header`.
    pub added: Vec<Change>,
    /// The values that rules can change, after all rules have run: `uri`, `header host`, `txn.user`, …
    pub properties: Vec<Property>,
    /// The backend, once it is chosen.
    pub backend: Option<Arc<str>>,
    /// Where the request ends up.
    pub disposition: Disposition,
    /// The line that decided this.
    pub deciding_line: Option<Span>,
    /// External parties would have influenced the result, but were not consulted.
    pub is_partial: bool,
}

/// Where a request of a dry run ends up.
#[derive(Clone, Debug)]
pub enum Disposition {
    /// The request goes to this server.
    Server { name: Arc<str>, why: SelectionReason },
    /// The request goes to the address from `dispatch` or `option transparent`.
    Direct,
    /// This Lua service responds.
    Service(Arc<str>),
    /// The proxy itself responds.
    Response { head: Box<Head>, body: Vec<u8> },
    /// The connection is closed without a response.
    Closed,
}

/// Why a server is chosen.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SelectionReason {
    /// The client has an affinity to the server.
    Affinity(AffinityReason),
    /// It is the only usable server.
    Only,
    /// The hash of the `balance` input selects it.
    Hash,
    /// `balance` selects it first; later requests could go to one of these others.
    Rotation(Vec<Arc<str>>),
}

/// Why a dry run could not be performed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// There is no such server.
    #[error("there is no server '{0}/{1}'")]
    NoServer(String, String),
    /// A system call failed.
    #[error("{0}")]
    System(#[from] io::Error),
}

impl DryRun {
    /// Prepares a configuration. Nothing is bound, logged, checked or resolved.
    pub fn new(mut config: Config) -> Self {
        for proxy in &mut config.proxies {
            let proxy = Arc::make_mut(proxy);
            proxy.logs.targets.clear();
            // There is no real client to delay.
            proxy.timeouts.tarpit = Some(Duration::ZERO);
        }
        // Otherwise the trace would show a condition twice.
        config.checks_passwords_early = true;
        Self(Arc::new(config))
    }

    pub fn config(&self) -> &Config {
        &self.0
    }

    /// Runs a request as the first one after the start: stick tables and counters are empty.
    pub fn run(&self, process: Process, query: &DryRunRequest) -> Result<DryRunResult, Error> {
        clock::tick();
        let generation = Generation::new(Arc::clone(&self.0), Arc::new(process), None, 1);
        generation.set_variables(&self.0.global.variables);
        // No check runs, so `init-state` must not count. A name may not resolve here, as in CI, or only at run time.
        for proxy in &generation.proxies {
            for (index, server) in proxy.config.servers.iter().enumerate() {
                let is_unresolved = matches!(server.address.host, Host::Name(_, None));
                let starts_down = matches!(server.initial, Initial::Down | Initial::FullyDown);
                if (is_unresolved || starts_down || server.track.is_some()) && !server.disabled {
                    lock(&proxy.pool).set_usable(index, Usable::Yes);
                }
            }
        }
        let mut down: Vec<&ServerState> = Vec::new();
        for (backend, name) in &query.down {
            let Some(server) = generation.backend(backend).and_then(|it| it.server(name)) else {
                return Err(Error::NoServer(backend.clone(), name.clone()));
            };
            down.push(server);
        }
        let is_out = |server: &ServerState| {
            server.config.disabled || down.iter().any(|it| std::ptr::eq(*it, server))
        };
        for proxy in &generation.proxies {
            for (index, server) in proxy.servers.iter().enumerate() {
                if with_tracked(&generation, server).any(is_out) {
                    lock(&proxy.pool).set_usable(index, Usable::No);
                }
            }
        }
        Ok(runtime()?.block_on(run_session(Arc::new(generation), query)))
    }
}

async fn run_session(generation: Arc<Generation>, query: &DryRunRequest) -> DryRunResult {
    let front = Arc::clone(&generation.proxies[query.bind.0]);
    let bind = front.config.binds[query.bind.1].clone();
    let mut bytes = Vec::new();
    if bind.accept_proxy {
        let info = ClientInfo {
            addresses: Some((query.source, query.destination)),
            ..ClientInfo::default()
        };
        proxy_protocol::write_text(&info, &mut bytes);
    }
    bytes.extend_from_slice(&query.bytes);
    let (mut socket, _) = Socket::pair(1);
    socket.unread(&bytes);

    let client = Connection {
        source: Some(query.source),
        destination: Some(query.destination),
        listener: bind.id.unwrap_or(1),
        listener_name: bind.name.as_deref().map(|name| Arc::new(name.to_owned())),
        tls: query.tls.clone().map(Arc::new),
        ..Connection::default()
    };
    let http = front.config.mode == Mode::Http;
    let counted = CountedSession::accept(&front.front);
    let bind_state = BindState { bind, tls: None };
    let mut txn = Transaction::new(generation, front, client, http);
    let trace = Rc::<Trace>::default();
    trace.take_changes(&txn);
    txn.trace = Some(Rc::clone(&trace));
    let started = handshake::establish(Transport::Plain(socket), &bind_state, txn, counted).await;
    let Some(mut session) = started else {
        let (steps, properties) = (trace.steps(), trace.properties());
        let (deciding_line, is_partial) = (trace.decisive(), trace.is_partial());
        let (added, backend) = (Vec::new(), None);
        return DryRunResult {
            steps,
            added,
            properties,
            backend,
            disposition: Disposition::Closed,
            deciding_line,
            is_partial,
        };
    };
    let decided = match http {
        true => request(&mut session, &trace).await,
        false => match session.route_tcp().await {
            Ok(Some(back)) => Ok(back),
            Ok(None) => request(&mut session, &trace).await,
            Err(abort) => Err(abort),
        },
    };
    let added = trace.take_changes(&session.txn);
    let selected = decided.and_then(|back| select_server(&mut session, &back));
    let deciding_line = trace.decisive();
    let disposition = match selected.map_err(|abort| session.finalize_local_response(abort)) {
        Ok(disposition) => disposition,
        Err(Abort::Close | Abort::Respond(None)) => Disposition::Closed,
        Err(Abort::Respond(Some(body))) => {
            Disposition::Response { head: Box::new(session.txn.response.clone()), body }
        }
    };
    DryRunResult {
        steps: trace.steps(),
        added,
        properties: trace.properties(),
        backend: session.txn.back.as_ref().map(|back| Arc::clone(&back.config.name)),
        disposition,
        deciding_line,
        is_partial: trace.is_partial(),
    }
}

/// Processes an HTTP request up to the choice of its backend.
async fn request(session: &mut Session, trace: &Trace) -> Result<Arc<ProxyState>, Abort> {
    session.txn.record.http = true;
    let Some(mut state) = session.read_request().await else {
        // An invalid request has already got its error response; return that same response.
        let status = session.txn.record.status;
        return Err(if status == 0 { Abort::Close } else { session.txn.error(status) });
    };
    trace.take_changes(&session.txn);
    let (back, _) = session.route_request(&mut state).await?;
    match reports::render_whole(&mut session.txn).await {
        Some(report) => Err(Abort::Respond(Some(report.into()))),
        None => Ok(back),
    }
}

fn select_server(session: &mut Session, back: &Arc<ProxyState>) -> Result<Disposition, Abort> {
    if let Some(name) = service::requested(&session.txn) {
        return Ok(Disposition::Service(Arc::clone(name)));
    }
    let mut attempts = Attempts::new(&session.txn, back);
    let criteria = session.dispatch(back, &mut attempts).selection_criteria();
    unless_rule_failed(&mut session.txn)?;
    if back.config.dispatch.is_some() && criteria.server.is_none() {
        return Ok(Disposition::Direct);
    }
    let affinity_reason = session
        .affinity
        .and_then(|affinity| affinity.server)
        .map(|(_, affinity_reason)| affinity_reason);
    let mut pool = lock(&back.pool);
    let name = |index: usize| Arc::clone(&back.config.servers[index].name);
    let Assignment::Server(index) = pool.assign(&criteria, time()) else {
        drop(pool);
        return Err(session.txn.error(503));
    };
    let why = match affinity_reason.filter(|_| criteria.server == Some(index)) {
        Some(affinity_reason) => SelectionReason::Affinity(affinity_reason),
        None => selection_reason(&pool, index, criteria.hash.is_some(), name),
    };
    Ok(Disposition::Server { name: name(index), why })
}

/// Why the algorithm selects this server.
fn selection_reason<T>(
    pool: &Pool<T>,
    index: usize,
    hashed: bool,
    name: impl Fn(usize) -> Arc<str>,
) -> SelectionReason {
    match pool.in_use() {
        [_] => SelectionReason::Only,
        _ if hashed && pool.settings().algorithm == Algorithm::Hash => SelectionReason::Hash,
        all => SelectionReason::Rotation(
            all.iter().filter(|it| **it != index).map(|it| name(*it)).collect(),
        ),
    }
}

/// The ClientHello of a TLS client that asks for this server name.
///
/// # Errors
/// `name` is not a valid host name.
pub fn client_hello(name: &str, alpn: &[&str]) -> Result<Vec<u8>, String> {
    let server =
        name.to_owned().try_into().map_err(|_| format!("'{name}' is not a valid host name"))?;
    let tls = haproxy_cfg::model::server::ClientTls::default();
    let alpn = alpn.iter().map(|it| it.as_bytes().to_vec()).collect();
    let config = proxy_transport::tls::new_connector(&tls)?.offering(alpn).config();
    let mut bytes = Vec::new();
    rustls::ClientConnection::new(config, server)
        .map_err(|error| error.to_string())?
        .write_tls(&mut bytes)
        .map_err(|error| error.to_string())?;
    Ok(bytes)
}
