//! A client for one name server. It has no cache, no `/etc/hosts` and no locally resolved names: a `resolvers` section
//! says which servers to query, and a repeated query needs fresh data.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::os::unix::net::UnixDatagram;
use std::sync::Arc;
use std::time::Duration;

use haproxy_cfg::model::section::{NameServer, Resolvers};
use hickory_resolver::config::{ConnectionConfig, NameServerConfig, ResolverOpts};
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::net::xfer::FirstAnswer as _;
use hickory_resolver::net::{DnsError, DnsHandle as _, NetError, RetryDnsHandle};
use hickory_resolver::proto::op::{
    DnsRequest, DnsRequestOptions, DnsResponse, Edns, Message, MessageType, Query, ResponseCode,
};
use hickory_resolver::proto::rr::{Name, RData, RecordType};
use hickory_resolver::{NameServerPool, PoolContext, TlsConfig};
use proxy_io::lock::lock;
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};

use super::Trouble;
use super::line::Line;
use super::ports::{Ports, connected, is_shortage};
use super::secured::Secured;
use super::turns::{KEPT, Turns};

/// The smallest UDP payload size that is advertised. Every network carries it.
const LEAST_PAYLOAD: u16 = 1232;
/// Maximum number of successive queries to follow CNAMEs.
const MOST_ALIASES: usize = 8;
/// SERVFAIL is final from this try on: retries follow without a pause, and the name server may be overloaded.
const HASTY_TRIES: u32 = 3;
/// How long to wait for the full response over TCP if the truncated UDP response is usable.
const LONGEST_FOR_WHOLE: Duration = Duration::from_secs(3);

/// Connects when it is needed, and again when the connection has ended.
type Connection = RetryDnsHandle<NameServerPool<TokioRuntimeProvider>>;

/// A client for one name server.
pub(super) struct Client {
    /// `None`: the name server uses TCP only.
    by_udp: Option<SocketAddr>,
    ports: std::sync::Mutex<Ports>,
    shares_sockets: bool,
    by_tcp: NameServerConfig,
    /// If set, all queries use TLS.
    by_tls: Option<Secured>,
    context: Arc<PoolContext>,
    /// TCP connections, each with one query at a time: a name server may respond in order and be slow for one name.
    kept: [Mutex<Option<Connection>>; KEPT],
    /// One permit for each unlocked connection.
    free: Turns,
    payload: u16,
    /// How often a query is sent. Each try waits for `try_timeout`.
    tries: u32,
    patience: Duration,
}

impl Client {
    pub(super) fn new(section: &Resolvers, line: &NameServer) -> Result<Self, NetError> {
        let address = line.address;
        let mut connection = ConnectionConfig::tcp();
        connection.port = address.port();
        let source = line.source.map(|from| SocketAddr::new(from, 0));
        connection.bind_addr = source;
        let server = NameServerConfig::new(address.ip(), true, vec![connection]);
        // `resolve_retries` counts the first query too.
        let tries = section.retries.max(1);
        let mut options = ResolverOpts::default();
        options.timeout = section.timeout.saturating_mul(tries);
        let context = Arc::new(PoolContext::new(options, TlsConfig::new()?));
        Ok(Self {
            by_tls: line
                .tls
                .as_ref()
                .map(|tls| Secured::new(address, tls, source, section.interval))
                .transpose()?,
            by_udp: (!line.by_tcp).then_some(address),
            ports: std::sync::Mutex::new(Ports::new()),
            shares_sockets: false,
            by_tcp: server,
            context,
            kept: Default::default(),
            free: Turns::new(section.interval),
            payload: section.payload.max(LEAST_PAYLOAD),
            tries,
            patience: section.timeout,
        })
    }

    /// Shares UDP sockets with other queries, for one-off lookups: see [`super::query_socket`].
    pub(super) fn sharing(self) -> Self {
        Self { shares_sockets: true, ..self }
    }

    /// Returns a response with records of this type for the name, following CNAMEs.
    pub(super) async fn ask(&self, name: &str, kind: RecordType) -> Result<Message, Trouble> {
        let mut name = full_name(name).ok_or(Trouble::Other)?;
        for _ in 0..MOST_ALIASES {
            let mut answer = self.exchange(Query::query(name.clone(), kind)).await?;
            if answer.response_code != ResponseCode::NoError {
                return Err(refusal(answer.response_code));
            }
            let real = real_name(&answer, &name).clone();
            answer.answers.retain(|record| record.record_type() == kind && record.name == real);
            if !answer.answers.is_empty() {
                return Ok(answer);
            }
            if real == name {
                return Err(Trouble::NoRecord);
            }
            name = real;
        }
        Err(Trouble::Other)
    }

    /// Queries over UDP, and over TCP if the response is truncated.
    async fn exchange(&self, query: Query) -> Result<Message, Trouble> {
        let is_service = query.query_type() == RecordType::SRV;
        let mut edns = Edns::new();
        edns.set_max_payload(self.payload);
        let mut question = Message::query();
        question.metadata.recursion_desired = true;
        question.add_query(query).set_edns(edns);
        if let Some(secured) = &self.by_tls {
            return secured
                .ask(&question, self.tries, self.patience)
                .await
                .map_err(|it| unsent(&it));
        }
        let part = match self.by_udp {
            Some(to) => match self.datagrams(to, &question).await.map_err(|it| unsent(&it))? {
                Some(answer) if !answer.truncation => return Ok(answer),
                part => part,
            },
            None => None,
        };
        let whole = Box::pin(self.stream(question));
        // Firewalls often allow only UDP. As in HAProxy, the SRV records that fit are used then.
        if let Some(part) = part.filter(|it| is_service && !it.answers.is_empty()) {
            let whole = timeout(LONGEST_FOR_WHOLE, whole).await;
            return Ok(whole.ok().and_then(Result::ok).unwrap_or(part));
        }
        whole.await.map_err(|error| match trouble(&error) {
            // Not a timeout, since UDP responded: the addresses of the other family may fit.
            Trouble::Timeout if self.by_udp.is_some() => Trouble::Other,
            why => why,
        })
    }

    /// Queries over a pooled connection or, if slow queries hold all of them, over a one-off connection. No connection
    /// to a UDP name server is pooled: while one is open, dnsmasq serves on it the data from when it was opened, or
    /// with `--no-daemon` serves no other client.
    async fn stream(&self, question: Message) -> Result<Message, NetError> {
        let permit = Box::pin(self.free.take(self.patience)).await;
        let keeps = permit.is_some() && self.by_udp.is_none();
        let mut kept = self.kept.iter().filter(|_| keeps).find_map(|it| it.try_lock().ok());
        if self.free.is_calm() {
            for mut other in self.kept.iter().filter_map(|it| it.try_lock().ok()) {
                *other = None;
            }
        }
        let connection = match kept.as_deref_mut() {
            Some(kept) => kept.get_or_insert_with(|| self.connection()).clone(),
            None => self.connection(),
        };
        let first = ask_over(connection, &question);
        let second = || async {
            let asked = ask_over(self.connection(), &question).await;
            matches!(asked.0, Ok(_) | Err(NetError::Dns(_))).then_some(asked)
        };
        let (answer, connection) = sooner(first, second, self.tries, self.patience).await.unzip();
        if let Some(kept) = kept.as_deref_mut() {
            *kept = connection;
        }
        answer.unwrap_or(Err(NetError::Timeout))
    }

    fn connection(&self) -> Connection {
        let (server, context) = (self.by_tcp.clone(), Arc::clone(&self.context));
        let pool = NameServerPool::from_config([server], context, TokioRuntimeProvider::default());
        RetryDnsHandle::new(pool, self.tries as usize - 1)
    }

    /// Queries over UDP. NAT may have tied a reused port to a name server that is gone, so a new port is tried in
    /// parallel. That happens within the first try, because some callers wait no longer.
    async fn datagrams(&self, to: SocketAddr, question: &Message) -> io::Result<Option<Message>> {
        let name = question.queries[0].name();
        let is_kept = lock(&self.ports).knows(name);
        let socket = match self.shares_sockets {
            true => Line::shared(to, self.payload, question.id)?,
            false => Line::own(lock(&self.ports).open(name, to)?, question.id)?,
        };
        let second = async {
            sleep(self.patience / 2).await;
            lock(&self.ports).forget(name);
            if !is_kept {
                return None;
            }
            let other = connected(0, to).and_then(|it| Line::own(it, question.id)).ok()?;
            Box::pin(self.ask_from(other, question)).await.ok()
        };
        tokio::select! {
            biased;
            answer = self.ask_from(socket, question) => answer,
            Some(answer) = second => Ok(answer),
        }
    }

    /// Sends the query until a response arrives; a late response to an earlier try counts. `None`: the response cannot
    /// be parsed, as when it ends within a record.
    async fn ask_from(&self, mut socket: Line, question: &Message) -> io::Result<Option<Message>> {
        let name = question.queries[0].name();
        // A forger may have found the port, or a balancer may have tied it to a name server that fails or lacks the name.
        let distrust = || lock(&self.ports).forget(name);
        let bytes = question.to_vec().map_err(io::Error::other)?;
        // Some name servers exceed the advertised payload size.
        let mut buffer = vec![0; self.payload.max(4096).into()];
        let mut last = Err(ErrorKind::TimedOut.into());
        for tried in 1..=self.tries {
            socket.send(&bytes).await?;
            let heard =
                timeout(self.patience, receive(&mut socket, &mut buffer, question, distrust)).await;
            let message = heard.as_ref().ok().and_then(Option::as_ref);
            let code = message.map(|it| it.response_code);
            // Most names have no IPv6 address.
            let is_empty = message.is_none_or(|it| it.answers.is_empty())
                && question.queries[0].query_type() != RecordType::AAAA;
            if code != Some(ResponseCode::NoError) || is_empty {
                distrust();
            }
            match heard {
                Ok(Some(answer)) if code == Some(ResponseCode::ServFail) && tried < HASTY_TRIES => {
                    last = Ok(Some(answer));
                }
                Ok(answer) => return Ok(answer),
                Err(_) => {}
            }
        }
        last
    }
}

/// Parses a name as fully qualified. `None`: it is not valid in a query.
pub(super) fn full_name(name: &str) -> Option<Name> {
    // The library would turn `\141dmin`, or full-width letters, into `admin`: a different name than the rules
    // evaluated.
    if !name.is_ascii() || name.contains('\\') {
        return None;
    }
    // The rules for domains would not allow the `_` that Docker and Consul put into names: `tasks.stack_web`.
    let mut name = Name::from_str_relaxed(name).ok()?;
    name.set_fqdn(true);
    Some(name)
}

async fn ask_over(
    connection: Connection,
    question: &Message,
) -> (Result<Message, NetError>, Connection) {
    let request = DnsRequest::new(question.clone(), DnsRequestOptions::default());
    let answer = connection.send(request).first_answer().await;
    (answer.map(DnsResponse::into_message), connection)
}

/// Waits for `first` for the duration of all tries: as with UDP, a late response counts. Its connection may be dead, so
/// `second` starts after one try; if that fails, `first` may still succeed. `None`: neither responded.
pub(super) async fn sooner<T, F: Future<Output = Option<T>>>(
    first: impl Future<Output = T>,
    second: impl FnOnce() -> F,
    tries: u32,
    patience: Duration,
) -> Option<T> {
    let second = async move {
        sleep(patience).await;
        Box::pin(second()).await
    };
    tokio::select! {
        biased;
        answer = first => Some(answer),
        () = sleep(patience.saturating_mul(tries)) => None,
        Some(answer) = second, if tries > 1 => Some(answer),
    }
}

/// Follows the CNAMEs in a response, starting at this name.
fn real_name<'a>(answer: &'a Message, name: &'a Name) -> &'a Name {
    let next = |name: &&'a Name| {
        answer.answers.iter().find_map(|record| match &record.data {
            RData::CNAME(alias) if record.name == **name => Some(&alias.0),
            _ => None,
        })
    };
    // CNAMEs may form a loop.
    std::iter::successors(Some(name), next).take(2 * MOST_ALIASES).last().unwrap_or(name)
}

/// Waits for the response to this query; `None`: it cannot be parsed. `stray` is called for any other datagram.
async fn receive(
    socket: &mut Line,
    buffer: &mut [u8],
    question: &Message,
    stray: impl Fn(),
) -> Option<Message> {
    loop {
        // An error means a closed port. The name server may be back for the next try.
        let Ok(length) = socket.recv(buffer).await else { return std::future::pending().await };
        if !buffer[..length].starts_with(&question.id.to_be_bytes()) {
            stray();
            continue;
        }
        let answer = probe::dns::decode(&buffer[..length])?;
        // An error response need not repeat the question section.
        let is_bare = answer.queries.is_empty() && answer.answers.is_empty();
        if answer.message_type == MessageType::Response
            && (answer.queries == question.queries || is_bare)
        {
            return Some(answer);
        }
        stray();
    }
}

fn trouble(error: &NetError) -> Trouble {
    match error {
        // The library hides why it has no connection, so create a socket to detect a local shortage.
        NetError::Timeout | NetError::Io(_) | NetError::NoConnections => {
            UnixDatagram::unbound().map_or_else(|error| unsent(&error), |_| Trouble::Timeout)
        }
        NetError::Dns(DnsError::ResponseCode(code)) => refusal(*code),
        NetError::Dns(DnsError::NoRecordsFound(none)) => refusal(none.response_code),
        _ => Trouble::Other,
    }
}

/// An unreachable name server counts as a timeout, unless the cause is a local shortage.
fn unsent(error: &io::Error) -> Trouble {
    if is_shortage(error) { Trouble::Unasked } else { Trouble::Timeout }
}

/// The error for the code of a response without records.
fn refusal(code: ResponseCode) -> Trouble {
    match code {
        ResponseCode::NXDomain => Trouble::NoName,
        ResponseCode::NoError => Trouble::NoRecord,
        ResponseCode::Refused => Trouble::Refused,
        _ => Trouble::Other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_a_route_to_the_name_server_hold_timeout_counts() {
        let error = io::Error::from(ErrorKind::NetworkUnreachable);
        assert_eq!(trouble(&NetError::Io(Arc::new(error))), Trouble::Timeout);
    }
}
