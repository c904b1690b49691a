//! Streams the requests of this machine's proxies as Server-Sent Events, for `standfast tail`.

use std::cell::RefCell;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use control::link::Connection as ProxyConnection;
use control::proxy::{ProxyReply, ProxyRequest};
use control::requests::{Batch, RequestFilter};
use tokio::sync::mpsc::{Sender, channel};
use tokio::time::sleep;

use crate::access::Client;
use crate::api::connection::Connection;
use crate::api::events;
use crate::api::events::FollowerSlot;
use crate::request::{Problem, Request};
use crate::state::Console;

/// Batches queued between the proxies and a client. A slower client misses requests, which the proxy counts.
const QUEUE_LENGTH: usize = 4;
/// The interval between scans for new proxies, such as the successor after a restart.
const RESCAN_INTERVAL: Duration = Duration::from_secs(1);
/// Long, because a user may have paused the terminal to read.
const WRITE_TIMEOUT: Duration = Duration::from_secs(600);

/// Parses the filter from the parameters of a request.
pub(crate) fn choice(request: &Request) -> Result<RequestFilter, Problem> {
    let [frontend, backend, server, status, slower, path, client, condition, values] = request
        .parameters([
            "frontend",
            "backend",
            "server",
            "status",
            "slower_than_ms",
            "path",
            "client",
            "condition",
            "values",
        ])?;
    let slower_than_ms = slower.map(|text| text.parse()).transpose();
    let invalid = |_| Problem::new(400, "`slower_than_ms` must be a number of milliseconds");
    let values = match values.as_deref() {
        None | Some("false") => false,
        Some("true") => true,
        Some(_) => return Err(Problem::new(400, "`values` must be true or false")),
    };
    let slower_than_ms = slower_than_ms.map_err(invalid)?;
    Ok(RequestFilter {
        frontend,
        backend,
        server,
        status,
        slower_than_ms,
        path,
        client,
        condition,
        values,
    })
}

/// A client that follows requests.
pub(crate) struct Tail {
    choice: RequestFilter,
    /// The proxies that have started to stream.
    open: Vec<RequestStream>,
    slot: FollowerSlot,
}

/// A proxy that streams requests: its process ID, and the connection to it.
type RequestStream = (u32, ProxyConnection);

impl Tail {
    pub(crate) async fn new(
        console: &Console,
        client: Client,
        choice: RequestFilter,
    ) -> Result<Self, Problem> {
        let slot = FollowerSlot::take(console, client)?;
        let open = connect(console, &choice, &[]).await?;
        if open.is_empty() {
            return Err(Problem::new(404, "no proxy managed by Standfast is running here"));
        }
        Ok(Self { choice, open, slot })
    }
}

/// Subscribes to the requests of all proxies that are not in `known`.
async fn connect(
    console: &Console,
    choice: &RequestFilter,
    known: &[u32],
) -> Result<Vec<RequestStream>, Problem> {
    let (mut found, mut refused) = (Vec::new(), None);
    let request = ProxyRequest::Requests { choice: choice.clone() };
    for (reply, connection) in console.link.query_proxies(&request).await {
        match reply {
            Some(ProxyReply::Requests(batch)) if !known.contains(&batch.pid) => {
                found.push((batch.pid, connection));
            }
            Some(ProxyReply::Error(reason)) => refused = Some(Problem::new(400, reason)),
            None if refused.is_none() => {
                refused = Some(Problem::new(503, "the proxy does not respond"));
            }
            // The proxy already streams, has exited, or has another version.
            _ => {}
        }
    }
    // A frontend may exist in only one of the proxies.
    match refused {
        Some(problem) if found.is_empty() && known.is_empty() => Err(problem),
        _ => Ok(found),
    }
}

/// Writes requests until the client disconnects.
pub(super) async fn stream(
    client: &mut Connection,
    console: &Rc<Console>,
    tail: Tail,
) -> io::Result<()> {
    let Tail { choice, open, slot: _slot } = tail;
    let (sender, batches) = channel(QUEUE_LENGTH);
    tokio::task::spawn_local(follow(Rc::clone(console), choice, open, sender));
    events::write_stream_head(client).await?;
    let text =
        |batch: Batch| format!("data: {}\n\n", serde_json::to_string(&batch).unwrap_or_default());
    events::relay(client, batches, WRITE_TIMEOUT, text).await
}

/// Forwards the requests of all proxies, including those that start later, until the client disconnects.
async fn follow(
    console: Rc<Console>,
    choice: RequestFilter,
    mut open: Vec<RequestStream>,
    to: Sender<Batch>,
) {
    let known = Rc::new(RefCell::new(Vec::new()));
    loop {
        for (pid, connection) in open.drain(..) {
            known.borrow_mut().push(pid);
            let (known, to) = (Rc::clone(&known), to.clone());
            tokio::task::spawn_local(async move {
                forward(connection, to).await;
                known.borrow_mut().retain(|it| *it != pid);
            });
        }
        tokio::select! {
            () = sleep(RESCAN_INTERVAL) => {}
            () = to.closed() => return,
        }
        let streaming = known.borrow().clone();
        open = connect(&console, &choice, &streaming).await.unwrap_or_default();
    }
}

async fn forward(mut proxy: ProxyConnection, to: Sender<Batch>) {
    loop {
        let reply = tokio::select! {
            reply = proxy.reply_with(ProxyReply::parse) => reply,
            () = to.closed() => return,
        };
        let Ok(ProxyReply::Requests(batch)) = reply else { return };
        if to.send(batch).await.is_err() {
            return;
        }
    }
}
