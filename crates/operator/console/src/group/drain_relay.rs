//! Carries the messages of drains between the failover roles of a group ([`control::drain::exchange`]).

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use control::api::{Reply, RouterRequest};
use control::drain::exchange::{Acceptance, Message, Relay};
use tokio::sync::watch;
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::sleep;

use crate::daemon::{FAILOVER, unexpected};
use crate::node_client::{Call, CallError};
use crate::request::Problem;
use crate::state::Console;

const PATH: &str = "/v1/group/forward";
/// The pause before the next attempt to reach the failover role. It doubles up to the second value.
const RETRY: [Duration; 2] = [Duration::from_millis(10), Duration::from_secs(2)];

/// The latest message: its sequence number and its JSON. A slow node skips the earlier ones.
type Latest = (u64, Rc<[u8]>);

/// Starts the tasks that send this node's messages to these nodes.
pub(crate) fn start(console: &Rc<Console>, nodes: &BTreeSet<IpAddr>) -> Vec<JoinHandle<()>> {
    let latest = watch::Sender::new(Latest::default());
    let to_node = |&node| spawn_local(send(Rc::clone(console), node, latest.subscribe()));
    let mut tasks: Vec<_> = nodes.iter().map(to_node).collect();
    tasks.push(spawn_local(fetch(Rc::clone(console), latest)));
    tasks
}

/// Passes the message of another node to the failover role.
pub(crate) async fn respond(console: &Console, message: Message) -> Result<Acceptance, Problem> {
    let request = RouterRequest::Relay { step: Relay::Deliver(message) };
    match console.link.role(FAILOVER, &request).await? {
        Reply::DrainAcceptance(acceptance) => Ok(*acceptance),
        other => Err(unexpected(&other)),
    }
}

async fn fetch(console: Rc<Console>, latest: watch::Sender<Latest>) {
    let (request, mut pause) = (RouterRequest::Relay { step: Relay::Fetch }, RETRY[0]);
    loop {
        if let Ok(Some(mut role)) = console.link.roles.connect(FAILOVER).await {
            // After a minute without a message, the role responds with an error and closes the connection.
            while role.send(&request).await.is_ok()
                && let Ok(Reply::DrainMessage(message)) = role.reply().await
            {
                let json = serde_json::to_vec(&message).unwrap_or_default();
                latest.send_replace((message.sequence, json.into()));
            }
            pause = RETRY[0];
        }
        sleep(pause).await;
        pause = (2 * pause).min(RETRY[1]);
    }
}

async fn send(console: Rc<Console>, node: IpAddr, mut latest: watch::Receiver<Latest>) {
    while latest.changed().await.is_ok() {
        let (sequence, json) = latest.borrow_and_update().clone();
        let node_client = console.node_client.borrow().clone();
        if !node_client.others().contains(&node) {
            continue;
        }
        let result =
            node_client.call(node, Call::post(PATH, &json)).await.map_err(|error| match error {
                CallError::Refused { status: 404, error } if error.contains(PATH) => {
                    "its Standfast is too old to forward packets".to_owned()
                }
                error => error.to_string(),
            });
        let report = RouterRequest::Relay { step: Relay::Report { node, sequence, result } };
        // Without a failover role, nothing waits for it.
        let _ = console.link.roles.role(FAILOVER, &report).await;
    }
}
