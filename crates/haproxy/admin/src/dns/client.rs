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

use super::ResolveError;
use super::permits::{ConnectionPermits, MAX_CONNECTIONS};
use super::ports::{Ports, is_shortage};
use super::query_socket::{NewestSocket, PortOwner, QuerySocket, Socket};
use super::stream;
use super::tls_client::TlsClient;

/// The smallest UDP payload size that is advertised. Every network carries it.
const MIN_PAYLOAD: u16 = 1232;
/// Maximum number of successive queries to follow CNAMEs.
const MAX_CNAMES: usize = 8;
/// SERVFAIL is final from this try on: retries follow without a pause, and the name server may be overloaded.
const SERVFAIL_TRIES: u32 = 3;
/// How long to wait for the full response over TCP if the truncated UDP response is usable.
const TCP_FALLBACK_TIMEOUT: Duration = Duration::from_secs(3);

/// A connection that is opened on demand, and reopened after it has ended.
type Connection = RetryDnsHandle<NameServerPool<TokioRuntimeProvider>>;

/// A client for one name server.
pub(super) struct Client {
    /// `None`: the name server uses TCP only.
    by_udp: Option<SocketAddr>,
    ports: std::sync::Mutex<Ports>,
    newest: std::sync::Mutex<NewestSocket>,
    /// See [`Self::for_one_off_lookups`].
    is_one_off: bool,
    by_tcp: NameServerConfig,
    /// If set, all queries use TLS.
    by_tls: Option<TlsClient>,
    context: Arc<PoolContext>,
    /// TCP connections, each with one query at a time: a name server may respond in order and be slow for one name.
    connections: [Mutex<Option<Connection>>; MAX_CONNECTIONS],
    /// One permit for each unlocked connection.
    permits: ConnectionPermits,
    payload: u16,
    /// How often a query is sent. Each try waits for `try_timeout`.
    tries: u32,
    try_timeout: Duration,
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
                .map(|tls| TlsClient::new(address, tls, source, section.interval))
                .transpose()?,
            by_udp: (!line.over_tcp).then_some(address),
            ports: std::sync::Mutex::new(Ports::new()),
            newest: std::sync::Mutex::default(),
            is_one_off: false,
            by_tcp: server,
            context,
            connections: Default::default(),
            permits: ConnectionPermits::new(section.interval),
            payload: section.payload.max(MIN_PAYLOAD),
            tries,
            try_timeout: section.timeout,
        })
    }

    /// Shares UDP sockets with the other such clients of its thread, and remembers no ports.
    pub(super) fn for_one_off_lookups(self) -> Self {
        Self { is_one_off: true, ..self }
    }

    /// Returns a response with records of this type for the name, following CNAMEs.
    pub(super) async fn query(
        &self,
        name: &str,
        kind: RecordType,
    ) -> Result<Message, ResolveError> {
        let mut name = parse_fqdn(name).ok_or(ResolveError::Other)?;
        for _ in 0..MAX_CNAMES {
            let mut response = self.exchange(Query::query(name.clone(), kind)).await?;
            if response.response_code != ResponseCode::NoError {
                return Err(classify_rcode(response.response_code));
            }
            let real = canonical_name(&response, &name).clone();
            response
                .answers
                .retain(|record| record.record_type() == kind && is_same_name(&record.name, &real));
            if !response.answers.is_empty() {
                return Ok(response);
            }
            if is_same_name(&real, &name) {
                return Err(ResolveError::NoRecord);
            }
            name = real;
        }
        Err(ResolveError::Other)
    }

    /// Queries over UDP, and over TCP if the response is truncated.
    async fn exchange(&self, query: Query) -> Result<Message, ResolveError> {
        let is_service = query.query_type() == RecordType::SRV;
        let mut edns = Edns::new();
        edns.set_max_payload(self.payload);
        let mut request = Message::query();
        request.metadata.recursion_desired = true;
        request.add_query(query).set_edns(edns);
        if let Some(tls_client) = &self.by_tls {
            return Box::pin(tls_client.query(&request, self.tries, self.try_timeout))
                .await
                .map_err(|it| classify_io_error(&it));
        }
        let truncated = match self.by_udp {
            Some(to) => {
                match self.query_udp(to, &request).await.map_err(|it| classify_io_error(&it))? {
                    Some(response) if !response.truncation => return Ok(response),
                    truncated => truncated,
                }
            }
            None => None,
        };
        // Firewalls often allow only UDP. As in HAProxy, the SRV records that fit are used then.
        let usable = truncated.filter(|it| is_service && !it.answers.is_empty());
        if let Some((truncated, to)) = usable.zip(self.by_udp) {
            let over_tcp = Box::pin(self.query_all_services(to, &request));
            let over_tcp = timeout(TCP_FALLBACK_TIMEOUT, over_tcp).await.ok().flatten();
            let has_all = |it: &Message| it.answers.len() >= truncated.answers.len();
            return Ok(over_tcp.filter(has_all).unwrap_or(truncated));
        }
        Box::pin(self.query_tcp(request)).await.map_err(|error| match classify_error(&error) {
            // Not a timeout, since UDP responded: the addresses of the other family may fit.
            ResolveError::Timeout if self.by_udp.is_some() => ResolveError::Other,
            why => why,
        })
    }

    /// Repeats an SRV query over a one-off connection. The library would discard a large response whose additional
    /// records are cut off or invalid.
    async fn query_all_services(&self, to: SocketAddr, request: &Message) -> Option<Message> {
        let _permit = self.permits.acquire(self.try_timeout).await;
        let source = self.by_tcp.connections.first().and_then(|it| it.bind_addr);
        let query = || async move {
            let mut connection = stream::connect(to, source).await.ok()?;
            stream::exchange(&mut connection, request).await.ok()
        };
        let second = || async move { query().await.map(Some) };
        hedged(query(), second, self.tries, self.try_timeout).await?
    }

    /// Queries over a pooled connection or, if slow queries hold all of them, over a one-off connection. No connection
    /// to a UDP name server is pooled: while one is open, dnsmasq serves on it the data from when it was opened, or
    /// with `--no-daemon` serves no other client.
    async fn query_tcp(&self, request: Message) -> Result<Message, NetError> {
        let permit = Box::pin(self.permits.acquire(self.try_timeout)).await;
        let is_pooled = permit.is_some() && self.by_udp.is_none();
        let mut kept =
            self.connections.iter().filter(|_| is_pooled).find_map(|it| it.try_lock().ok());
        if self.permits.is_uncontended() {
            for mut other in self.connections.iter().filter_map(|it| it.try_lock().ok()) {
                *other = None;
            }
        }
        let connection = match kept.as_deref_mut() {
            Some(kept) => kept.get_or_insert_with(|| self.connection()).clone(),
            None => self.connection(),
        };
        let first = query_over(connection, &request);
        let second = || async {
            let result = query_over(self.connection(), &request).await;
            matches!(result.0, Ok(_) | Err(NetError::Dns(_))).then_some(result)
        };
        let (response, connection) =
            hedged(first, second, self.tries, self.try_timeout).await.unzip();
        if let Some(kept) = kept.as_deref_mut() {
            *kept = connection;
        }
        response.unwrap_or(Err(NetError::Timeout))
    }

    fn connection(&self) -> Connection {
        let (server, context) = (self.by_tcp.clone(), Arc::clone(&self.context));
        let pool = NameServerPool::from_config([server], context, TokioRuntimeProvider::default());
        RetryDnsHandle::new(pool, self.tries as usize - 1)
    }

    /// Queries over UDP. NAT may have tied a reused port to a name server that is gone, so a new port is tried in
    /// parallel. That happens within the first try, because some callers wait no longer.
    async fn query_udp(&self, to: SocketAddr, request: &Message) -> io::Result<Option<Message>> {
        let name = request.queries[0].name();
        let open = || {
            let mut ports = lock(&self.ports);
            let owner = PortOwner { name: name.clone(), is_reused: ports.has_port(name) };
            Ok((ports.open(name, to)?, owner))
        };
        let socket = match self.is_one_off {
            true => QuerySocket::one_off(to, self.payload, request.id)?,
            false => lock(&self.newest).join_periodic(self.payload, request.id, open)?,
        };
        let first = Arc::downgrade(&socket.socket);
        let second = async {
            sleep(self.try_timeout / 2).await;
            let first = first.upgrade()?;
            self.forget_port(&first);
            first.owner.as_ref().filter(|owner| owner.is_reused)?;
            let other = QuerySocket::dedicated(to, self.payload, request.id).ok()?;
            Box::pin(self.query_from(other, request)).await.ok()
        };
        tokio::select! {
            biased;
            response = self.query_from(socket, request) => response,
            Some(response) = second => Ok(response),
        }
    }

    /// Makes later queries use another port than this socket, if its port is remembered.
    fn forget_port(&self, socket: &Socket) {
        if let Some(owner) = &socket.owner {
            socket.retire();
            lock(&self.ports).forget(&owner.name);
        }
    }

    /// Sends the query until a response arrives; a late response to an earlier try counts. `None`: the response cannot
    /// be parsed, as when it ends within a record.
    async fn query_from(
        &self,
        mut socket: QuerySocket,
        request: &Message,
    ) -> io::Result<Option<Message>> {
        let shared = Arc::clone(&socket.socket);
        // A forger may have found the port, or a balancer may have tied it to a name server that fails or lacks the name.
        let forget_port = || self.forget_port(&shared);
        let bytes = request.to_vec().map_err(io::Error::other)?;
        let mut last = Err(ErrorKind::TimedOut.into());
        for tried in 1..=self.tries {
            socket.send(&bytes).await?;
            let received =
                timeout(self.try_timeout, receive(&mut socket, request, forget_port)).await;
            let message = received.as_ref().ok().and_then(Option::as_ref);
            let code = message.map(|it| it.response_code);
            // Most names have no IPv6 address.
            let is_empty = message.is_none_or(|it| it.answers.is_empty())
                && request.queries[0].query_type() != RecordType::AAAA;
            if code != Some(ResponseCode::NoError) || is_empty {
                forget_port();
            }
            match received {
                Ok(Some(response))
                    if code == Some(ResponseCode::ServFail) && tried < SERVFAIL_TRIES =>
                {
                    last = Ok(Some(response));
                }
                Ok(response) => return Ok(response),
                Err(_) => {}
            }
        }
        last
    }
}

/// Parses a name as fully qualified. `None`: it is not valid in a query.
pub(super) fn parse_fqdn(name: &str) -> Option<Name> {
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

/// Whether two fully qualified names are equal. The library's `==` orders them, which takes several times as long.
fn is_same_name(one: &Name, other: &Name) -> bool {
    one.iter().len() == other.iter().len()
        && one.iter().zip(other).all(|(one, other)| one.eq_ignore_ascii_case(other))
}

async fn query_over(
    connection: Connection,
    request: &Message,
) -> (Result<Message, NetError>, Connection) {
    let request = DnsRequest::new(request.clone(), DnsRequestOptions::default());
    let response = connection.send(request).first_answer().await;
    (response.map(DnsResponse::into_message), connection)
}

/// Waits for `first` for the duration of all tries: as with UDP, a late response counts. Its connection may be dead, so
/// `second` starts after one try; if that fails, `first` may still succeed. `None`: neither responded.
pub(super) async fn hedged<T, F: Future<Output = Option<T>>>(
    first: impl Future<Output = T>,
    second: impl FnOnce() -> F,
    tries: u32,
    try_timeout: Duration,
) -> Option<T> {
    let second = async move {
        sleep(try_timeout).await;
        Box::pin(second()).await
    };
    tokio::select! {
        biased;
        response = first => Some(response),
        () = sleep(try_timeout.saturating_mul(tries)) => None,
        Some(response) = second, if tries > 1 => Some(response),
    }
}

/// Follows the CNAMEs in a response, starting at this name.
fn canonical_name<'a>(response: &'a Message, name: &'a Name) -> &'a Name {
    let next = |name: &&'a Name| {
        response.answers.iter().find_map(|record| match &record.data {
            RData::CNAME(alias) if is_same_name(&record.name, name) => Some(&alias.0),
            _ => None,
        })
    };
    // CNAMEs may form a loop.
    std::iter::successors(Some(name), next).take(2 * MAX_CNAMES).last().unwrap_or(name)
}

/// Waits for the response to this query; `None`: it cannot be parsed. `stray` is called for any other datagram.
async fn receive(socket: &mut QuerySocket, request: &Message, stray: impl Fn()) -> Option<Message> {
    loop {
        // An error means a closed port. The name server may be back for the next try.
        let Ok(datagram) = socket.recv().await else { return std::future::pending().await };
        if !datagram.starts_with(&request.id.to_be_bytes()) {
            stray();
            continue;
        }
        let response = probe::dns::decode(&datagram)?;
        // An error response need not repeat the question section.
        let is_bare = response.queries.is_empty() && response.answers.is_empty();
        let asked = &request.queries[0];
        let is_repeated = matches!(&response.queries[..], [it] if is_same_name(it.name(), asked.name())
            && (it.query_type(), it.query_class()) == (asked.query_type(), asked.query_class()));
        if response.message_type == MessageType::Response && (is_repeated || is_bare) {
            return Some(response);
        }
        stray();
    }
}

fn classify_error(error: &NetError) -> ResolveError {
    match error {
        // The library hides why it has no connection, so create a socket to detect a local shortage.
        NetError::Timeout | NetError::Io(_) | NetError::NoConnections => UnixDatagram::unbound()
            .map_or_else(|error| classify_io_error(&error), |_| ResolveError::Timeout),
        NetError::Dns(DnsError::ResponseCode(code)) => classify_rcode(*code),
        NetError::Dns(DnsError::NoRecordsFound(none)) => classify_rcode(none.response_code),
        _ => ResolveError::Other,
    }
}

/// An unreachable name server counts as a timeout, unless the cause is a local shortage.
fn classify_io_error(error: &io::Error) -> ResolveError {
    if is_shortage(error) { ResolveError::OutOfResources } else { ResolveError::Timeout }
}

/// The error for the code of a response without records.
fn classify_rcode(code: ResponseCode) -> ResolveError {
    match code {
        ResponseCode::NXDomain => ResolveError::NxDomain,
        ResponseCode::NoError => ResolveError::NoRecord,
        ResponseCode::Refused => ResolveError::Refused,
        _ => ResolveError::Other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_a_route_to_the_name_server_hold_timeout_counts() {
        let error = io::Error::from(ErrorKind::NetworkUnreachable);
        assert_eq!(classify_error(&NetError::Io(Arc::new(error))), ResolveError::Timeout);
    }
}
