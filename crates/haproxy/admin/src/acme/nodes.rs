//! `http-01` on nodes that share an address. The CA reaches the node that holds the address, which may not be the one
//! that placed the order, so a node forwards unknown tokens to the others. Each node thus gets certificates with its
//! own keys, even before a failover, and no secret leaves a node.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use http::{Head, Version, h1};
use proxy_core::state::control::ACME_PATH;
use proxy_core::upstream::fetch;
use proxy_io::lock::lock;
use proxy_io::socket::Socket;
use proxy_transport::side::Side;
use proxy_transport::transport::Transport;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinSet;

/// Marks a request forwarded by another node. Such a request is not forwarded again.
const FORWARDED_HEADER: &[u8] = b"x-standfast-node";
/// How long to wait for the other nodes. CAs wait a few seconds.
const TIMEOUT: Duration = Duration::from_secs(3);
/// The longest token. A response may be twice as long.
const MAX_TOKEN_LEN: usize = 512;
/// The length of an account key's thumbprint: SHA-256 in base64.
const THUMBPRINT_LEN: usize = 43;
/// Maximum concurrent requests to one node. Any client can request tokens that do not exist.
const MAX_REQUESTS_PER_NODE: usize = 32;
/// Each node has its own permits: requests to a dead node hold theirs until [`TIMEOUT`].
static PERMITS: Mutex<BTreeMap<SocketAddr, Arc<Semaphore>>> = Mutex::new(BTreeMap::new());

fn try_permit(node: SocketAddr) -> Option<OwnedSemaphorePermit> {
    let mut permits = lock(&PERMITS);
    let permits =
        permits.entry(node).or_insert_with(|| Arc::new(Semaphore::new(MAX_REQUESTS_PER_NODE)));
    Arc::clone(permits).try_acquire_owned().ok()
}

/// The request's token, if it may be forwarded to other nodes.
fn token<'a>(request: &'a Head, nodes: &[SocketAddr]) -> Option<&'a [u8]> {
    if nodes.is_empty() {
        return None;
    }
    let token = request.path().strip_prefix(ACME_PATH)?;
    let fits = (1..=MAX_TOKEN_LEN).contains(&token.len()) && token.iter().all(is_base64url);
    (fits && !request.has(FORWARDED_HEADER)).then_some(token)
}

fn is_base64url(byte: &u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_')
}

/// Whether the body is the token and a thumbprint. A rule on the other node may have returned something else.
fn is_key_authorization(body: &[u8], token: &[u8]) -> bool {
    let thumbprint = body.strip_prefix(token).and_then(|rest| rest.strip_prefix(b"."));
    thumbprint.is_some_and(|it| it.len() == THUMBPRINT_LEN && it.iter().all(is_base64url))
}

/// Whether another node forwarded this request. No rule may see it: one could respond for another account, or mistake
/// the node for the client and trust or ban it.
pub(crate) fn is_forwarded(request: &Head, nodes: &[SocketAddr]) -> bool {
    !nodes.is_empty() && request.path().starts_with(ACME_PATH) && request.has(FORWARDED_HEADER)
}

/// Asks the other nodes for the key authorization. `None`: no node knows the token.
pub(crate) async fn query_nodes(request: &Head, nodes: &[SocketAddr]) -> Option<Vec<u8>> {
    let token = token(request, nodes)?;
    let mut forwarded = Head::request(b"GET", request.path(), Version::Http11);
    forwarded.add(b"host", request.get(b"host").unwrap_or_default());
    forwarded.add(FORWARDED_HEADER, b"1");
    forwarded.add(b"connection", b"close");
    let mut out = Vec::new();
    h1::write_head(&forwarded, &mut out);
    let mut requests = JoinSet::new();
    for node in nodes {
        if let Some(permit) = try_permit(*node) {
            requests.spawn_local(query_node(*node, out.clone(), permit));
        }
    }
    let first_valid = async {
        while let Some(response) = requests.join_next().await {
            if let Ok(Ok(body)) = response
                && is_key_authorization(&body, token)
            {
                return Some(body);
            }
        }
        None
    };
    tokio::time::timeout(TIMEOUT, first_valid).await.ok().flatten()
}

async fn query_node(
    node: SocketAddr,
    forwarded: Vec<u8>,
    _permit: OwnedSemaphorePermit,
) -> io::Result<Vec<u8>> {
    let socket = Socket::from(sys::blocking::connect([node]).await?);
    let mut side = Side::new(Transport::Plain(socket));
    side.transport.send(&forwarded).await?;
    let (head, body) = fetch::read_response(&mut side, b"GET", MAX_TOKEN_LEN * 2, None).await?;
    match head.status() {
        200 => Ok(body.trim_ascii_end().to_vec()),
        _ => Err(io::ErrorKind::NotFound.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dead_node_uses_no_permit_of_another() {
        let [dead, alive] = [1, 2].map(|host| SocketAddr::from(([198, 51, 100, host], 80)));
        let waiting: Vec<_> =
            (0..=MAX_REQUESTS_PER_NODE).filter_map(|_| try_permit(dead)).collect();
        assert_eq!(waiting.len(), MAX_REQUESTS_PER_NODE);
        assert!(try_permit(alive).is_some());
        drop(waiting);
        assert!(try_permit(dead).is_some());
    }

    #[test]
    fn only_token_and_thumbprint_are_a_key_authorization() {
        let thumbprint = "a".repeat(THUMBPRINT_LEN);
        assert!(is_key_authorization(format!("token.{thumbprint}").as_bytes(), b"token"));
        for wrong in ["token.", "token", "", "<html>", &format!("other.{thumbprint}")] {
            assert!(!is_key_authorization(wrong.as_bytes(), b"token"), "{wrong}");
        }
    }
}
