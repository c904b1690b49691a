//! DNS over TLS (RFC 7858).

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use haproxy_cfg::model::server::ClientTls;
use hickory_resolver::proto::op::Message;
use proxy_io::lock::lock;
use proxy_transport::tls;
use sample::Expression;
use tokio::sync::oneshot;
use tokio::task::JoinSet;

use super::client::hedged;
use super::permits::ConnectionPermits;
use super::stream;

type Connection = Box<dyn tls::Duplex>;

/// The TLS state of each `nameserver` line. `do-resolve` creates a client per request, and loading CA certificates is
/// slow.
static KNOWN: Mutex<Vec<(Weak<ClientTls>, Arc<Shared>)>> = Mutex::new(Vec::new());

struct Shared {
    connector: Arc<tls::Connector>,
    name: Option<String>,
    /// A handshake failure has been logged.
    failure_logged: AtomicBool,
}

/// A DNS-over-TLS client for one name server.
pub(super) struct TlsClient {
    pool: Arc<ConnectionPool>,
    /// The running queries, cancelled on drop.
    queries: Mutex<JoinSet<()>>,
}

/// The connections to one name server.
struct ConnectionPool {
    address: SocketAddr,
    source: Option<SocketAddr>,
    shared: Arc<Shared>,
    /// Connections without a query in flight.
    idle: Mutex<Vec<Connection>>,
    /// One permit for each connection that may stay open.
    permits: ConnectionPermits,
}

impl TlsClient {
    /// # Errors
    /// The TLS settings are unusable.
    pub(super) fn new(
        address: SocketAddr,
        settings: &Arc<ClientTls>,
        source: Option<SocketAddr>,
        interval: Duration,
    ) -> io::Result<Self> {
        let mut known = lock(&KNOWN);
        known.retain(|(line, _)| line.strong_count() > 0);
        let line = Arc::downgrade(settings);
        let found = known.iter().find(|(own, _)| own.ptr_eq(&line));
        let shared = if let Some((_, shared)) = found {
            Arc::clone(shared)
        } else {
            let shared = Arc::new(Shared {
                connector: tls::new_connector(settings).map_err(io::Error::other)?,
                name: settings.sni.as_ref().and_then(Expression::constant).map(str::to_owned),
                failure_logged: AtomicBool::new(false),
            });
            known.push((line, Arc::clone(&shared)));
            shared
        };
        let permits = ConnectionPermits::new(interval);
        let pool =
            Arc::new(ConnectionPool { address, source, shared, idle: Mutex::default(), permits });
        Ok(Self { pool, queries: Mutex::default() })
    }

    /// Sends a query. On a pooled connection it continues even if the caller stops waiting. Otherwise a name server
    /// that is slower than another would get a handshake for each name.
    pub(super) async fn query(
        &self,
        query: &Message,
        tries: u32,
        try_timeout: Duration,
    ) -> io::Result<Message> {
        let (pool, query) = (Arc::clone(&self.pool), query.clone());
        let (mut sender, response) = oneshot::channel::<io::Result<Message>>();
        while lock(&self.queries).try_join_next().is_some() {}
        lock(&self.queries).spawn(async move {
            // If slow queries hold all connections, this one gets its own, which is closed after the response.
            let permit = tokio::select! {
                biased;
                () = sender.closed() => return,
                permit = pool.permits.acquire(try_timeout) => permit,
            };
            let is_pooled = permit.is_some();
            let response = tokio::select! {
                () = sender.closed(), if !is_pooled => return,
                response = pool.query(is_pooled, &query, tries, try_timeout) => response,
            };
            let _ = sender.send(response);
        });
        response.await.map_err(io::Error::other)?
    }
}

impl ConnectionPool {
    /// Queries over an idle connection, or over at most `tries` new ones. `is_pooled`: the query has a permit.
    async fn query(
        &self,
        is_pooled: bool,
        query: &Message,
        tries: u32,
        try_timeout: Duration,
    ) -> io::Result<Message> {
        let kept = lock(&self.idle).pop_if(|_| is_pooled);
        if self.permits.is_uncontended() {
            lock(&self.idle).clear();
        }
        // The name server may have closed the idle connection.
        let tries = tries.saturating_add(kept.is_some().into());
        let first = Box::pin(self.query_over(kept, query, tries));
        let second = || async { self.query_over(None, query, 1).await.ok().map(io::Result::Ok) };
        let (response, connection) =
            hedged(first, second, tries, try_timeout).await.ok_or(ErrorKind::TimedOut)??;
        lock(&self.idle).extend(is_pooled.then_some(connection));
        Ok(response)
    }

    /// Queries, replacing any connection that fails. Returns the response and its connection.
    async fn query_over(
        &self,
        mut kept: Option<Connection>,
        query: &Message,
        tries: u32,
    ) -> io::Result<(Message, Connection)> {
        let mut failure = ErrorKind::TimedOut.into();
        for _ in 0..tries {
            let attempt = async {
                let mut connection = match kept.take() {
                    Some(connection) => connection,
                    None => self.connect().await?,
                };
                let response = stream::exchange(&mut connection, query).await?;
                io::Result::Ok((response, connection))
            };
            match attempt.await {
                Ok(response) => return Ok(response),
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    async fn connect(&self) -> io::Result<Connection> {
        let Shared { connector, name, failure_logged } = &*self.shared;
        let mut attempt = tls::Attempt::default();
        let made = loop {
            let socket = stream::connect(self.address, self.source).await?;
            let made = tls::connect_over(connector, name.as_deref(), socket, &mut attempt).await;
            if !attempt.is_retry_due() {
                break made;
            }
        };
        let should_log = !failure_logged.swap(made.is_err(), Ordering::Relaxed);
        made.inspect_err(|error| {
            if should_log {
                log::warn!(
                    "cannot query nameserver {}: {}",
                    self.address,
                    tls::describe_server_error(error)
                );
            }
        })
    }
}
