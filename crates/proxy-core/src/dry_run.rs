//! The dry run (`standfast try`): reports what would happen to a request, without sending anything.
//!
//! It runs a real session on a socket whose peer has sent everything and closed. The session proceeds as usual until it
//! would connect to a server, and its trace records what the rules do.

use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use balance::select::{Algorithm, Answer, Pool, Usable};
use findings::source::Span;
use haproxy_cfg::model::Config;
use haproxy_cfg::model::proxy::Mode;
use haproxy_cfg::model::server::Host;
use http::Head;
use proxy_io::clock;
use proxy_io::lock::lock;
use proxy_io::runtime::runtime;
use proxy_io::socket::Socket;
use proxy_transport::accept::BindState;
use proxy_transport::proxy_protocol::{self, ClientInfo};
use proxy_transport::transport::Stream;
use sample::inputs::{Connection, Tls};

use crate::filters::script::service;
use crate::filters::{reports, unless_rule_failed};
use crate::session::{Session, handshake};
use crate::state::health::with_tracked;
use crate::state::{Counted, Process, ProxyState, ServerState, World, time};
use crate::txn::Transaction;
use crate::txn::termination::End;
use crate::txn::trace::Trace;
use crate::upstream::select::Attempts;

pub use crate::txn::trace::{Change, Fact, Step};
pub use crate::upstream::affinity::AffinityReason;

/// A configuration that is prepared for dry runs.
#[derive(Debug)]
pub struct Trial(Arc<Config>);

/// A simulated client and what it sends.
#[derive(Clone, Debug)]
pub struct Question {
    /// The frontend's index in [`Config::proxies`], and the index of its `bind` line.
    pub bind: (usize, usize),
    /// The client's address.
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
pub struct Course {
    /// The lines that were evaluated, in order.
    pub steps: Vec<Step>,
    /// What the proxy changes by itself before a server gets the request: `option forwardfor`, the
    /// persistence cookie, `unique-id-header`.
    pub added: Vec<Change>,
    /// The values that rules can change, after all rules have run: `uri`, `header host`, `txn.user`, …
    pub facts: Vec<Fact>,
    /// The backend, once it is chosen.
    pub backend: Option<Arc<str>>,
    /// Where the request ends up.
    pub end: Ending,
    /// The line that decided this.
    pub decisive: Option<Span>,
    /// External parties would have influenced the result, but were not consulted.
    pub is_partial: bool,
}

/// Where a request of a dry run ends up.
#[derive(Clone, Debug)]
pub enum Ending {
    /// The request goes to this server.
    Server {
        /// The server's name.
        name: Arc<str>,
        /// Why this server is selected.
        why: Why,
    },
    /// The request goes to the address from `dispatch` or `option transparent`.
    Direct,
    /// This Lua service responds.
    Service(Arc<str>),
    /// The proxy itself responds.
    Answer {
        /// The response's head.
        head: Box<Head>,
        /// The response's body.
        body: Vec<u8>,
    },
    /// The connection is closed without a response.
    Closed,
}

/// Why a server is chosen.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Why {
    /// The client has an affinity to the server.
    Affinity(AffinityReason),
    /// It is the only usable server.
    Only,
    /// The hash of the `balance` input selects it.
    Hash,
    /// `balance` selects it first; later requests could go to one of these others.
    Turn(Vec<Arc<str>>),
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

impl Trial {
    /// Prepares a configuration. Nothing is bound, logged, checked or resolved.
    pub fn new(mut config: Config) -> Self {
        for proxy in &mut config.proxies {
            let proxy = Arc::make_mut(proxy);
            proxy.logs.targets.clear();
            // There is no real client to delay.
            proxy.timeouts.tarpit = Some(Duration::ZERO);
        }
        Self(Arc::new(config))
    }

    /// The configuration.
    pub fn config(&self) -> &Config {
        &self.0
    }

    /// Runs a request as the first that the proxy ever saw: stick tables and counters are empty.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn follow(&self, process: Process, question: &Question) -> Result<Course, Error> {
        clock::tick();
        let world = World::new(Arc::clone(&self.0), Arc::new(process), None, 1);
        world.set_variables(&self.0.global.variables);
        // A name may not resolve here, as in CI, or be resolved only when the proxy runs.
        for proxy in &world.proxies {
            for (place, server) in proxy.config.servers.iter().enumerate() {
                if matches!(server.address.host, Host::Name(_, None)) && !server.disabled {
                    lock(&proxy.pool).set_usable(place, Usable::Yes);
                }
            }
        }
        let mut down: Vec<&ServerState> = Vec::new();
        for (backend, name) in &question.down {
            let Some(server) = world.backend(backend).and_then(|it| it.server(name)) else {
                return Err(Error::NoServer(backend.clone(), name.clone()));
            };
            down.push(server);
        }
        let is_out = |server: &ServerState| {
            server.config.disabled || down.iter().any(|it| std::ptr::eq(*it, server))
        };
        for proxy in &world.proxies {
            for (place, server) in proxy.servers.iter().enumerate() {
                if with_tracked(&world, server).any(is_out) {
                    lock(&proxy.pool).set_usable(place, Usable::No);
                }
            }
        }
        Ok(runtime()?.block_on(follow(Arc::new(world), question)))
    }
}

async fn follow(world: Arc<World>, question: &Question) -> Course {
    let front = Arc::clone(&world.proxies[question.bind.0]);
    let bind = front.config.binds[question.bind.1].clone();
    let mut bytes = Vec::new();
    if bind.accept_proxy {
        let info = ClientInfo {
            addresses: Some((question.source, question.destination)),
            ..ClientInfo::default()
        };
        proxy_protocol::write_text(&info, &mut bytes);
    }
    bytes.extend_from_slice(&question.bytes);
    let (mut socket, _) = Socket::pair(1);
    socket.unread(&bytes);

    let client = Connection {
        source: Some(question.source),
        destination: Some(question.destination),
        listener: bind.id.unwrap_or(1),
        listener_name: bind.name.as_deref().map(|name| Arc::new(name.to_owned())),
        tls: question.tls.clone().map(Box::new),
        ..Connection::default()
    };
    let http = front.config.mode == Mode::Http;
    let counted = Counted::arrive(&front.front);
    let bind_state = BindState { bind, tls: None };
    let mut txn = Transaction::new(world, front, client, http);
    let trace = Rc::<Trace>::default();
    trace.rest(&txn);
    txn.trace = Some(Rc::clone(&trace));
    let begun = handshake::begin(Stream::Plain(socket), &bind_state, txn, counted).await;
    let Some(mut session) = begun else {
        let (steps, facts) = (trace.steps(), trace.facts());
        let (decisive, is_partial) = (trace.decisive(), trace.is_partial());
        let (added, backend) = (Vec::new(), None);
        return Course { steps, added, facts, backend, end: Ending::Closed, decisive, is_partial };
    };
    let decided = match http {
        true => request(&mut session, &trace).await,
        false => match session.decide_stream().await {
            Ok(Some(back)) => Ok(back),
            Ok(None) => request(&mut session, &trace).await,
            Err(end) => Err(end),
        },
    };
    let added = trace.rest(&session.txn);
    let end = decided.and_then(|back| choose(&mut session, &back));
    let decisive = trace.decisive();
    let end = match end.map_err(|end| session.own_rules(end)) {
        Ok(end) => end,
        Err(End::Close | End::Answer(None)) => Ending::Closed,
        Err(End::Answer(Some(body))) => {
            Ending::Answer { head: Box::new(session.txn.response.clone()), body }
        }
    };
    Course {
        steps: trace.steps(),
        added,
        facts: trace.facts(),
        backend: session.txn.back.as_ref().map(|back| Arc::clone(&back.config.name)),
        end,
        decisive,
        is_partial: trace.is_partial(),
    }
}

/// Processes an HTTP request up to the choice of its backend.
async fn request(session: &mut Session, trace: &Trace) -> Result<Arc<ProxyState>, End> {
    session.txn.record.http = true;
    let Some(mut rest) = session.next().await else {
        // An invalid request has already got its error response; return that same response.
        let status = session.txn.record.status;
        return Err(if status == 0 { End::Close } else { session.txn.error(status) });
    };
    trace.rest(&session.txn);
    let (back, _) = session.route_request(&mut rest).await?;
    match reports::whole(&mut session.txn).await {
        Some(report) => Err(End::Answer(Some(report.into()))),
        None => Ok(back),
    }
}

/// Selects a server of the backend.
fn choose(session: &mut Session, back: &Arc<ProxyState>) -> Result<Ending, End> {
    if let Some(name) = service::requested(&session.txn) {
        return Ok(Ending::Service(Arc::clone(name)));
    }
    let mut attempts = Attempts::new(&session.txn, back);
    let wish = session.dispatch(back, &mut attempts).wish();
    unless_rule_failed(&mut session.txn)?;
    if back.config.dispatch.is_some() && wish.server.is_none() {
        return Ok(Ending::Direct);
    }
    let belongs = session.affinity.and_then(|affinity| affinity.server).map(|(_, belongs)| belongs);
    let mut pool = lock(&back.pool);
    let name = |place: usize| Arc::clone(&back.config.servers[place].name);
    let Answer::Server(place) = pool.ask(&wish, time()) else {
        drop(pool);
        return Err(session.txn.error(503));
    };
    let why = match belongs.filter(|_| wish.server == Some(place)) {
        Some(belongs) => Why::Affinity(belongs),
        None => turn(&pool, place, wish.hash.is_some(), name),
    };
    Ok(Ending::Server { name: name(place), why })
}

/// Why the algorithm selects this server.
fn turn<T>(pool: &Pool<T>, place: usize, hashed: bool, name: impl Fn(usize) -> Arc<str>) -> Why {
    match pool.in_use() {
        [_] => Why::Only,
        _ if hashed && pool.settings().algorithm == Algorithm::Hash => Why::Hash,
        all => Why::Turn(all.iter().filter(|it| **it != place).map(|it| name(*it)).collect()),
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
    let config = proxy_transport::tls::connecting(&tls)?.offering(alpn).config();
    let mut bytes = Vec::new();
    rustls::ClientConnection::new(config, server)
        .map_err(|error| error.to_string())?
        .write_tls(&mut bytes)
        .map_err(|error| error.to_string())?;
    Ok(bytes)
}
