//! Requests to other nodes.
//!
//! Each request has its own connection. A handshake takes about a millisecond, idle nodes cost nothing, and there is
//! no dead connection to detect.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use http::h1::client;
use rustls::InvalidMessage;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;

use crate::node_tls::{self, Access, NodeTokens};

/// Time for a request and its response, unless the caller sets another.
pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum length of a response, and of a request body from a node with `api_token`.
pub(crate) const MAX_MESSAGE: usize = 16 << 20;

/// How other nodes are reached.
#[derive(Clone, Debug, Default)]
pub(crate) struct QuerySettings {
    /// The port of their consoles; `None`: this node has no network port or no token, and queries no node.
    pub(crate) port: Option<u16>,
    pub(crate) tokens: NodeTokens,
    /// `api_node`
    pub(crate) nodes: Vec<IpAddr>,
}

/// A request to another node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Call<'a> {
    /// The token that the node must prove before it gets the request. Use [`Access::Write`] also if the response
    /// changes this node.
    pub(crate) access: Access,
    pub(crate) method: &'a str,
    /// The path and the query, percent-encoded.
    pub(crate) target: &'a str,
    /// JSON, or nothing.
    pub(crate) body: &'a [u8],
    /// Includes connecting.
    pub(crate) timeout: Duration,
}

impl<'a> Call<'a> {
    /// A GET request that needs either token.
    pub(crate) fn get(target: &'a str) -> Self {
        Self { access: Access::Read, method: "GET", target, body: &[], timeout: RESPONSE_TIMEOUT }
    }

    /// A POST request that needs `api_token` on both nodes.
    pub(crate) fn post(target: &'a str, json: &'a [u8]) -> Self {
        Self { access: Access::Write, method: "POST", body: json, ..Self::get(target) }
    }
}

/// Why a call failed. The text is meant to follow the node's name and a colon.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum CallError {
    #[error("this node has no api_token; give all nodes the same api_token")]
    NoWriteToken,
    #[error("this node needs a token, and api_listen on a network address, to reach other nodes")]
    NotConfigured,
    #[error("it is not listed in api_node")]
    NotListed,
    #[error("unreachable: {0}")]
    Unreachable(String),
    #[error("no response within {} s", .0.as_secs_f64())]
    Timeout(Duration),
    #[error("authentication failed: the node has a different token")]
    DifferentToken,
    #[error(
        "authentication failed: the node has a different api_token, or none; give all nodes the same token"
    )]
    DifferentWriteToken,
    #[error("too old for group commands: its API has no TLS, as in Standfast 0.1.0; upgrade it")]
    TooOld,
    /// The node responded with an error.
    #[error("{error}")]
    Refused { status: u16, error: String },
    #[error("invalid response: {0}")]
    Invalid(String),
}

impl From<io::Error> for CallError {
    fn from(error: io::Error) -> Self {
        match error.get_ref().and_then(|inner| inner.downcast_ref()) {
            // "HTTP/1.1 400" in response to the ClientHello.
            Some(rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType)) => Self::TooOld,
            Some(error) => Self::Invalid(format!("TLS: {error}")),
            None if error.kind() == io::ErrorKind::UnexpectedEof => {
                Self::Unreachable("the node closed the connection".to_owned())
            }
            None => Self::Unreachable(error.to_string()),
        }
    }
}

impl QuerySettings {
    /// The other nodes of the group, sorted: `api_node` without the addresses of this machine.
    pub(crate) fn others(&self) -> Vec<IpAddr> {
        if self.nodes.is_empty() {
            return Vec::new();
        }
        let ours = own_addresses();
        let mut others: Vec<_> =
            self.nodes.iter().copied().filter(|it| !ours.contains(it)).collect();
        others.sort_unstable();
        others.dedup();
        others
    }

    /// This node's address in `api_node` that is nearest to an IPv6 node. The kernel may prefer a virtual IP as the
    /// source, and a node that drains it would take the response for its own.
    fn source_for(&self, node: IpAddr, own: &[IpAddr]) -> Option<IpAddr> {
        let bits = |ip: IpAddr| match ip {
            IpAddr::V6(ip) if !ip.is_unicast_link_local() => Some(ip.to_bits()),
            _ => None,
        };
        let (node, listed) = (bits(node)?, self.nodes.iter().filter(|it| own.contains(it)));
        Some(listed.filter_map(|&ip| Some((bits(ip)? ^ node, ip))).min()?.1)
    }

    /// Sends a request to a node, and parses the JSON of its response.
    pub(crate) async fn call<T: DeserializeOwned>(
        &self,
        node: IpAddr,
        call: Call<'_>,
    ) -> Result<T, CallError> {
        self.call_scoped(SocketAddr::new(node, 0), call).await
    }

    /// Like [`Self::call`], for an address that may have an IPv6 scope. Its port is ignored.
    pub(crate) async fn call_scoped<T: DeserializeOwned>(
        &self,
        mut address: SocketAddr,
        call: Call<'_>,
    ) -> Result<T, CallError> {
        let is_listed = self.nodes.contains(&address.ip());
        if call.access == Access::Write && !is_listed {
            return Err(CallError::NotListed);
        }
        if call.access == Access::Write && self.tokens.write.is_none() {
            return Err(CallError::NoWriteToken);
        }
        address.set_port(self.port.ok_or(CallError::NotConfigured)?);
        // Any host on the link can send an advert, and could test guesses against the proofs that it receives.
        let tokens = if is_listed { self.tokens.clone() } else { self.tokens.weakest() };
        let source = if is_listed && address.is_ipv6() {
            self.source_for(address.ip(), &own_addresses())
        } else {
            None
        };
        let response = timeout(call.timeout, exchange(source, address, &tokens, call)).await;
        let body = response.map_err(|_| CallError::Timeout(call.timeout))??;
        serde_json::from_slice(&body).map_err(|error| CallError::Invalid(error.to_string()))
    }
}

fn own_addresses() -> Vec<IpAddr> {
    let all = nix::ifaddrs::getifaddrs().into_iter().flatten().filter_map(|it| it.address);
    all.filter_map(|it| match it.as_sockaddr_in() {
        Some(v4) => Some(v4.ip().into()),
        None => Some(it.as_sockaddr_in6()?.ip().into()),
    })
    .collect()
}

/// Returns the body of a response with status 200.
async fn exchange(
    source: Option<IpAddr>,
    address: SocketAddr,
    tokens: &NodeTokens,
    Call { access, method, target, body, .. }: Call<'_>,
) -> Result<Vec<u8>, CallError> {
    let stream = match source {
        Some(source) => {
            let socket = tokio::net::TcpSocket::new_v6()?;
            socket.bind(SocketAddr::new(source, 0))?;
            socket.connect(address).await?
        }
        None => sys::blocking::connect([address]).await?,
    };
    stream.set_nodelay(true)?;
    let mut stream = match (node_tls::connect(stream, tokens).await?, access) {
        (Some((stream, proven)), _) if proven >= access => stream,
        (_, Access::Read) => return Err(CallError::DifferentToken),
        (_, Access::Write) => return Err(CallError::DifferentWriteToken),
    };
    let request = client::request(method, target, &[("host", &address.to_string())], Some(body));
    stream.write_all(&request).await?;
    stream.flush().await?;
    let mut response = Vec::new();
    stream.take(MAX_MESSAGE as u64 + 1).read_to_end(&mut response).await?;
    body_of(&response)
}

fn body_of(bytes: &[u8]) -> Result<Vec<u8>, CallError> {
    #[derive(Deserialize)]
    struct Refusal {
        error: String,
    }
    if bytes.len() > MAX_MESSAGE {
        return Err(CallError::Invalid(format!("it exceeds {MAX_MESSAGE} bytes")));
    }
    let mut response = client::Response::default();
    if response.receive(bytes).is_err() || response.decoder.is_none() {
        return Err(CallError::Invalid("it is not HTTP".to_owned()));
    }
    let status = response.head.status();
    if status == 200 {
        return Ok(response.body);
    }
    let error = match serde_json::from_slice(&response.body) {
        Ok(Refusal { error }) => error,
        Err(_) => format!("the node responded with status {status}"),
    };
    Err(CallError::Refused { status, error })
}

#[cfg(test)]
mod tests {
    use keepalived_conf::model::Secret;
    use rustls::server::Acceptor;
    use tokio::net::TcpListener;
    use tokio_rustls::LazyConfigAcceptor;

    use super::*;

    const NODE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

    fn tokens(read: &str, write: &str) -> NodeTokens {
        NodeTokens { read: Some(Secret::new(read)), write: Some(Secret::new(write)) }
    }

    async fn node() -> (TcpListener, QuerySettings) {
        let listener = TcpListener::bind((NODE, 0)).await.unwrap();
        let port = Some(listener.local_addr().unwrap().port());
        (listener, QuerySettings { port, tokens: tokens("r", "w"), nodes: vec![NODE] })
    }

    /// Serves one connection. Returns the proven access, and the request if one arrived.
    async fn respond(
        listener: &TcpListener,
        tokens: NodeTokens,
        response: &str,
    ) -> Option<(Access, String)> {
        let stream = listener.accept().await.unwrap().0;
        let start = LazyConfigAcceptor::new(Acceptor::default(), stream).await.unwrap();
        let (mut stream, access) = node_tls::accept(start, &tokens).await.unwrap()?;
        let mut request = [0; 1024];
        let length = stream.read(&mut request).await.ok()?;
        stream.write_all(response.as_bytes()).await.unwrap();
        stream.shutdown().await.unwrap();
        Some((access, String::from_utf8_lossy(&request[..length]).into_owned()))
    }

    const SEVEN: &str = "HTTP/1.1 200 OK\r\ncontent-length: 1\r\n\r\n7";

    #[tokio::test]
    async fn a_write_goes_only_to_a_listed_node_that_proves_the_write_token() {
        let (listener, mut client) = node().await;
        let call = Call::post("/v1/x", b"[1]");
        let (result, seen) =
            tokio::join!(client.call(NODE, call), respond(&listener, tokens("r", "w"), SEVEN));
        let (access, request) = seen.unwrap();
        assert_eq!((result, access), (Ok(7), Access::Write));
        assert!(request.starts_with("POST /v1/x ") && request.ends_with("\r\n[1]"), "{request}");

        let outcome = tokio::join!(
            client.call::<u8>(NODE, call),
            respond(&listener, tokens("r", "x"), SEVEN)
        );
        assert_eq!(outcome, (Err(CallError::DifferentWriteToken), None));

        client.nodes.clear();
        assert_eq!(client.call::<u8>(NODE, call).await, Err(CallError::NotListed));
        let (result, seen) = tokio::join!(
            client.call(NODE, Call::get("/v1/node")),
            respond(&listener, tokens("r", "w"), SEVEN)
        );
        assert_eq!((result, seen.unwrap().0), (Ok(7), Access::Read));
    }

    #[tokio::test]
    async fn each_failure_has_its_own_error() {
        let (listener, client) = node().await;
        let get = || client.call::<u8>(NODE, Call::get("/v1/node"));
        let (result, _) = tokio::join!(get(), respond(&listener, tokens("x", "y"), SEVEN));
        assert_eq!(result, Err(CallError::DifferentToken));

        let refusal = "HTTP/1.1 503 -\r\ncontent-length: 16\r\n\r\n{\"error\":\"busy\"}";
        let (result, _) = tokio::join!(get(), respond(&listener, tokens("r", "w"), refusal));
        assert_eq!(result, Err(CallError::Refused { status: 503, error: "busy".to_owned() }));

        let plain = async {
            let mut stream = listener.accept().await.unwrap().0;
            stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await.unwrap();
            stream
        };
        assert_eq!(tokio::join!(get(), plain).0, Err(CallError::TooOld));

        let timeout = Duration::from_millis(20);
        let result = client.call::<u8>(NODE, Call { timeout, ..Call::get("/") }).await;
        assert_eq!(result, Err(CallError::Timeout(timeout)));

        drop(listener);
        assert!(matches!(get().await, Err(CallError::Unreachable(_))));
    }

    #[test]
    fn calls_over_ipv6_come_from_the_nearest_listed_address() {
        let [far, near, vip, node] =
            ["2001:db8:1::11", "2001:db8::11", "2001:db8::13", "2001:db8::12"]
                .map(|it| it.parse::<IpAddr>().unwrap());
        let client =
            QuerySettings { nodes: vec![NODE, far, near, node], ..QuerySettings::default() };
        assert_eq!(client.source_for(node, &[NODE, far, near, vip]), Some(near));
        assert_eq!(client.source_for(node, &[NODE, vip]), None);
    }

    #[test]
    fn the_other_nodes_exclude_this_machine_and_repetitions() {
        let [a, b] = [[203, 0, 113, 201], [203, 0, 113, 202]].map(IpAddr::from);
        let client = QuerySettings { nodes: vec![b, NODE, a, b], ..QuerySettings::default() };
        assert_eq!(client.others(), [a, b]);
    }
}
