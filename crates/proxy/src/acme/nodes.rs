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
use proxy_transport::transport::Stream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinSet;

/// Marks a request forwarded by another node. Such a request is not forwarded again.
const MARK: &[u8] = b"x-standfast-node";
/// How long to wait for the other nodes. CAs wait a few seconds.
const PATIENCE: Duration = Duration::from_secs(3);
/// The longest token. A response may be twice as long.
const LONGEST: usize = 512;
/// The length of an account key's thumbprint: SHA-256 in base64.
const THUMBPRINT: usize = 43;
/// Maximum concurrent requests to one node. Any client can request tokens that do not exist.
const MOST: usize = 32;
/// Each node has its own permits: requests to a dead node hold theirs until [`TIMEOUT`].
static PLACES: Mutex<BTreeMap<SocketAddr, Arc<Semaphore>>> = Mutex::new(BTreeMap::new());

fn place_at(node: SocketAddr) -> Option<OwnedSemaphorePermit> {
    let mut places = lock(&PLACES);
    let places = places.entry(node).or_insert_with(|| Arc::new(Semaphore::new(MOST)));
    Arc::clone(places).try_acquire_owned().ok()
}

/// The request's token, if it may be forwarded to other nodes.
fn token<'a>(request: &'a Head, nodes: &[SocketAddr]) -> Option<&'a [u8]> {
    if nodes.is_empty() {
        return None;
    }
    let token = request.path().strip_prefix(ACME_PATH)?;
    let fits = (1..=LONGEST).contains(&token.len()) && token.iter().all(is_letter);
    (fits && !request.has(MARK)).then_some(token)
}

fn is_letter(byte: &u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_')
}

/// Whether the body is the token and a thumbprint. A rule on the other node may have returned something else.
fn is_proof(body: &[u8], token: &[u8]) -> bool {
    let thumbprint = body.strip_prefix(token).and_then(|rest| rest.strip_prefix(b"."));
    thumbprint.is_some_and(|it| it.len() == THUMBPRINT && it.iter().all(is_letter))
}

/// Whether another node forwarded this request. No rule may see it: one could respond for another account, or mistake
/// the node for the client and trust or ban it.
pub(crate) fn is_passed_on(request: &Head, nodes: &[SocketAddr]) -> bool {
    !nodes.is_empty() && request.path().starts_with(ACME_PATH) && request.has(MARK)
}

/// Asks the other nodes for the key authorization. `None`: no node knows the token.
pub(crate) async fn ask(request: &Head, nodes: &[SocketAddr]) -> Option<Vec<u8>> {
    let token = token(request, nodes)?;
    let mut question = Head::request(b"GET", request.path(), Version::Http11);
    question.add(b"host", request.get(b"host").unwrap_or_default());
    question.add(MARK, b"1");
    question.add(b"connection", b"close");
    let mut out = Vec::new();
    h1::write_head(&question, &mut out);
    let mut asking = JoinSet::new();
    for node in nodes {
        if let Some(place) = place_at(*node) {
            asking.spawn_local(one(*node, out.clone(), place));
        }
    }
    let answered = async {
        while let Some(answer) = asking.join_next().await {
            if let Ok(Ok(body)) = answer
                && is_proof(&body, token)
            {
                return Some(body);
            }
        }
        None
    };
    tokio::time::timeout(PATIENCE, answered).await.ok().flatten()
}

async fn one(
    node: SocketAddr,
    question: Vec<u8>,
    _place: OwnedSemaphorePermit,
) -> io::Result<Vec<u8>> {
    let socket = Socket::from(sys::blocking::connect([node]).await?);
    let mut side = Side::new(Stream::Plain(socket));
    side.stream.send(&question).await?;
    let (head, body) = fetch::answer(&mut side, b"GET", LONGEST * 2, None).await?;
    match head.status() {
        200 => Ok(body.trim_ascii_end().to_vec()),
        _ => Err(io::ErrorKind::NotFound.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dead_node_takes_no_place_of_another() {
        let [dead, alive] = [1, 2].map(|host| SocketAddr::from(([198, 51, 100, host], 80)));
        let waiting: Vec<_> = (0..=MOST).filter_map(|_| place_at(dead)).collect();
        assert_eq!(waiting.len(), MOST);
        assert!(place_at(alive).is_some());
        drop(waiting);
        assert!(place_at(dead).is_some());
    }

    #[test]
    fn only_a_thumbprint_behind_the_token_is_an_answer() {
        let thumbprint = "a".repeat(THUMBPRINT);
        assert!(is_proof(format!("token.{thumbprint}").as_bytes(), b"token"));
        for wrong in ["token.", "token", "", "<html>", &format!("other.{thumbprint}")] {
            assert!(!is_proof(wrong.as_bytes(), b"token"), "{wrong}");
        }
    }
}
