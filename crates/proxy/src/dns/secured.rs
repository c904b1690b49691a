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
use rustls::pki_types::ServerName;
use sample::Expression;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio_rustls::TlsConnector;

use super::client::sooner;
use super::turns::Turns;

type Connection = tokio_rustls::client::TlsStream<TcpStream>;

/// The TLS state of each `nameserver` line. `do-resolve` creates a client per request, and loading CA certificates is
/// slow.
static KNOWN: Mutex<Vec<(Weak<ClientTls>, Arc<Shared>)>> = Mutex::new(Vec::new());

struct Shared {
    connector: Arc<tls::Connector>,
    name: ServerName<'static>,
    /// A handshake failure has been logged.
    has_complained: AtomicBool,
}

/// A DNS-over-TLS client for one name server.
pub(super) struct Secured {
    way: Arc<Way>,
    /// The running queries, cancelled on drop.
    questions: Mutex<JoinSet<()>>,
}

/// The connections to one name server.
struct Way {
    address: SocketAddr,
    source: Option<SocketAddr>,
    shared: Arc<Shared>,
    /// Connections without a query in flight.
    idle: Mutex<Vec<Connection>>,
    /// One permit for each connection that may stay open.
    free: Turns,
}

impl Secured {
    /// # Errors
    /// The TLS settings are unusable.
    pub(super) fn new(
        address: SocketAddr,
        settings: &Arc<ClientTls>,
        source: Option<SocketAddr>,
        round: Duration,
    ) -> io::Result<Self> {
        let mut known = lock(&KNOWN);
        known.retain(|(line, _)| line.strong_count() > 0);
        let line = Arc::downgrade(settings);
        let found = known.iter().find(|(own, _)| own.ptr_eq(&line));
        let shared = if let Some((_, shared)) = found {
            Arc::clone(shared)
        } else {
            let shared = Arc::new(Shared {
                connector: tls::connecting(settings).map_err(io::Error::other)?,
                name: tls::server_name(settings.sni.as_ref().and_then(Expression::constant)),
                has_complained: AtomicBool::new(false),
            });
            known.push((line, Arc::clone(&shared)));
            shared
        };
        let free = Turns::new(round);
        let way = Arc::new(Way { address, source, shared, idle: Mutex::default(), free });
        Ok(Self { way, questions: Mutex::default() })
    }

    /// Sends a query. On a pooled connection it continues even if the caller stops waiting. Otherwise a name server
    /// that is slower than another would get a handshake for each name.
    pub(super) async fn ask(
        &self,
        question: &Message,
        tries: u32,
        patience: Duration,
    ) -> io::Result<Message> {
        let (way, question) = (Arc::clone(&self.way), question.clone());
        let (mut asker, answer) = oneshot::channel::<io::Result<Message>>();
        while lock(&self.questions).try_join_next().is_some() {}
        lock(&self.questions).spawn(async move {
            // If slow queries hold all connections, this one gets its own, which is closed after the response.
            let permit = tokio::select! {
                biased;
                () = asker.closed() => return,
                permit = way.free.take(patience) => permit,
            };
            let keeps = permit.is_some();
            let answer = tokio::select! {
                () = asker.closed(), if !keeps => return,
                answer = way.ask(keeps, &question, tries, patience) => answer,
            };
            let _ = asker.send(answer);
        });
        answer.await.map_err(io::Error::other)?
    }
}

impl Way {
    /// Queries over an idle connection, or over at most `tries` new ones. `is_pooled`: the query has a permit.
    async fn ask(
        &self,
        keeps: bool,
        question: &Message,
        tries: u32,
        patience: Duration,
    ) -> io::Result<Message> {
        let kept = lock(&self.idle).pop_if(|_| keeps);
        if self.free.is_calm() {
            lock(&self.idle).clear();
        }
        // The name server may have closed the idle connection.
        let tries = tries.saturating_add(kept.is_some().into());
        let first = Box::pin(self.ask_over(kept, question, tries));
        let second = || async { self.ask_over(None, question, 1).await.ok().map(io::Result::Ok) };
        let (answer, connection) =
            sooner(first, second, tries, patience).await.ok_or(ErrorKind::TimedOut)??;
        lock(&self.idle).extend(keeps.then_some(connection));
        Ok(answer)
    }

    /// Queries, replacing any connection that fails. Returns the response and its connection.
    async fn ask_over(
        &self,
        mut kept: Option<Connection>,
        question: &Message,
        tries: u32,
    ) -> io::Result<(Message, Connection)> {
        let mut failure = ErrorKind::TimedOut.into();
        for _ in 0..tries {
            let asking = async {
                let mut connection = match kept.take() {
                    Some(connection) => connection,
                    None => self.connect().await?,
                };
                let answer = exchange(&mut connection, question).await?;
                io::Result::Ok((answer, connection))
            };
            match asking.await {
                Ok(answer) => return Ok(answer),
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    async fn connect(&self) -> io::Result<Connection> {
        let Shared { connector, name, has_complained } = &*self.shared;
        let socket =
            if self.address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        if let Some(source) = self.source {
            socket.bind(source)?;
        }
        let socket = socket.connect(self.address).await?;
        socket.set_nodelay(true)?;
        let made = TlsConnector::from(connector.config()).connect(name.clone(), socket).await;
        let is_news = !has_complained.swap(made.is_err(), Ordering::Relaxed);
        made.inspect_err(|error| {
            connector.forget(name);
            if is_news {
                log::warn!("cannot query nameserver {}: {}", self.address, tls::objection(error));
            }
        })
    }
}

/// Sends a query and reads its response. Each message has a length prefix.
async fn exchange(connection: &mut Connection, question: &Message) -> io::Result<Message> {
    let bytes = question.to_vec().map_err(io::Error::other)?;
    let length = u16::try_from(bytes.len()).map_err(io::Error::other)?;
    connection.write_all(&[&length.to_be_bytes()[..], &bytes].concat()).await?;
    connection.flush().await?;
    let mut bytes = vec![0; connection.read_u16().await?.into()];
    connection.read_exact(&mut bytes).await?;
    let answer = probe::dns::decode(&bytes).filter(|it| it.id == question.id);
    answer.ok_or_else(|| ErrorKind::InvalidData.into())
}
