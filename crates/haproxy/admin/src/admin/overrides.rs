//! The control plane's side of `standfast server`: the timer of overrides, and the former workers, whose last
//! connections count too.

use std::collections::HashMap;
use std::io;
use std::os::unix::net::UnixStream as StdStream;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use control::overrides::{Override, ServerState, Target};
use control::proxy::{ProxyReply, ProxyRequest};
use proxy_core::state::Process;
use proxy_core::state::events::now;
use proxy_io::lock::lock;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::net::UnixStream;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout, timeout_at};

/// The longest sleep before an expiry. Expiries are wall-clock times, and that clock may be set meanwhile.
const MAX_SLEEP: Duration = Duration::from_secs(1);
/// How long former workers have to respond.
const FORMER_TIMEOUT: Duration = Duration::from_millis(250);

/// An extension of the process.
#[derive(Debug, Default)]
struct Delivery {
    /// A client has sent the records since the current socket was opened.
    has_received: Mutex<bool>,
    /// Wakes the timer.
    changed: Notify,
    /// Connections to former workers that have not been used yet.
    new_formers: Mutex<Vec<StdStream>>,
    formers: tokio::sync::Mutex<Vec<FormerWorker>>,
    /// A newer worker is connected to all former ones.
    has_successor: AtomicBool,
}

/// Applies the records that a client has sent, here and in former workers.
pub(super) async fn receive(process: &Process, overrides: Vec<Override>) {
    let delivery = process.extension::<Delivery>();
    {
        let mut has_received = lock(&delivery.has_received);
        *has_received = true;
        process.overrides.replace(overrides.clone(), now());
    }
    delivery.changed.notify_one();
    ask_formers(process, &ProxyRequest::Overrides { overrides }).await;
}

/// Applies the records from the store, which was read after the socket was published. A client's records take
/// precedence: every change since then reaches the socket, so they are as new, or will be.
pub(crate) fn load(process: &Process, overrides: Vec<Override>) {
    let delivery = process.extension::<Delivery>();
    let has_received = lock(&delivery.has_received);
    if !*has_received {
        process.overrides.replace(overrides, now());
        delivery.changed.notify_one();
    }
}

/// Records that there is a new socket: changes may have been missed while there was none.
pub(super) fn socket_replaced(process: &Process) {
    *lock(&process.extension::<Delivery>().has_received) = false;
}

/// Ends overrides when they expire.
pub(super) async fn run_timer(process: Arc<Process>) {
    loop {
        let changed = process.extension::<Delivery>().changed.notified();
        match process.overrides.advance(now()) {
            Some(next) => {
                let remaining = Duration::from_secs_f64(now().until(next));
                let _ = timeout(remaining.min(MAX_SLEEP), changed).await;
            }
            None => changed.await,
        }
    }
}

/// The servers that `target` matches, with the connections that former workers still have to them.
pub(super) async fn servers(process: &Process, target: Option<Target>) -> Vec<ServerState> {
    let mut servers = process.overrides.servers(target.as_ref());
    let replies = ask_formers(process, &ProxyRequest::Servers { target }).await;
    if replies.is_empty() {
        return servers;
    }
    let mut positions: HashMap<_, _> = servers.iter().map(|it| it.name.clone()).zip(0..).collect();
    for reply in replies {
        match reply {
            Some(ProxyReply::Servers(former)) => {
                for server in former.into_iter().filter(|it| it.connections > 0) {
                    let position = *positions.entry(server.name.clone()).or_insert(servers.len());
                    match servers.get_mut(position) {
                        Some(known) => known.connections += server.connections,
                        None => servers.push(server),
                    }
                }
            }
            Some(_) => {}
            // A drain must not look complete because a worker is too busy to respond.
            None => servers.iter_mut().for_each(|it| it.connections = it.connections.max(1)),
        }
    }
    servers
}

/// Leaves the former workers to a successor, which would otherwise count their connections twice.
pub(crate) fn successor_connected(process: &Process) {
    process.extension::<Delivery>().has_successor.store(true, Relaxed);
}

/// Adds a connection to a worker that this one has replaced.
pub(crate) fn add_former(process: &Process, stream: StdStream) {
    lock(&process.extension::<Delivery>().new_formers).push(stream);
}

/// The reply of each former worker that still runs; `None` if it is late.
pub(super) async fn ask_formers(
    process: &Process,
    request: &ProxyRequest,
) -> Vec<Option<ProxyReply>> {
    let delivery = process.extension::<Delivery>();
    let mut formers = delivery.formers.lock().await;
    let new = std::mem::take(&mut *lock(&delivery.new_formers));
    formers.extend(new.into_iter().flat_map(FormerWorker::new));
    if delivery.has_successor.load(Relaxed) {
        formers.clear();
    }
    let (deadline, mut replies) = (Instant::now() + FORMER_TIMEOUT, Vec::new());
    for mut former in std::mem::take(&mut *formers) {
        let reply = timeout_at(deadline, former.ask(request)).await.ok();
        // After an error the worker has exited.
        if let Ok(reply) = reply.transpose() {
            replies.push(reply);
            formers.push(former);
        }
    }
    replies
}

/// A connection to a former worker.
#[derive(Debug)]
struct FormerWorker {
    lines: Lines<BufReader<UnixStream>>,
    /// The rest of the last request.
    unsent: io::Cursor<Vec<u8>>,
    /// The last request has no reply yet.
    is_awaited: bool,
}

impl FormerWorker {
    fn new(stream: StdStream) -> io::Result<Self> {
        stream.set_nonblocking(true)?;
        let lines = BufReader::new(UnixStream::from_std(stream)?).lines();
        Ok(Self { lines, unsent: io::Cursor::default(), is_awaited: false })
    }

    /// Sends a request. If this is cancelled, the next call completes that exchange first.
    async fn ask(&mut self, request: &ProxyRequest) -> io::Result<ProxyReply> {
        if self.is_awaited {
            self.complete().await?;
        }
        let line = serde_json::to_string(request)? + "\n";
        (self.unsent, self.is_awaited) = (io::Cursor::new(line.into_bytes()), true);
        self.complete().await
    }

    async fn complete(&mut self) -> io::Result<ProxyReply> {
        self.lines.get_mut().write_all_buf(&mut self.unsent).await?;
        let line = self.lines.next_line().await?.ok_or(io::ErrorKind::UnexpectedEof)?;
        self.is_awaited = false;
        Ok(ProxyReply::parse(line.as_bytes())?)
    }
}
