//! The HTTP server. Limits on connections, request size and time ensure that a client that stalls, floods or
//! disconnects occupies only its own slot.

use std::io;
use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use http::Head;
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpListener, TcpStream, UnixListener};
use tokio::time::{sleep, timeout};

use crate::access::{self, Client, Right};
use crate::api::connection::{Connection, LINGER_TIMEOUT, MAX_BODY, ReadError, WRITE_TIMEOUT};
use crate::api::routes::Outcome;
use crate::api::{events, routes, tail};
use crate::node_client::MAX_MESSAGE;
use crate::node_tls::Access;
use crate::request::Problem;
use crate::state::Console;
use crate::transport::{self, Opened};

/// Time for a request to arrive, from its first byte.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a connection waits for its next request.
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(15);
/// Holds a client's slot until it is dropped.
struct SlotGuard {
    console: Rc<Console>,
    client: Client,
    number: u64,
}

impl SlotGuard {
    /// Takes a slot, and closes the connection that it evicts. Returns `None` if there is no slot.
    fn take(console: &Rc<Console>, client: Client, from: Option<IpAddr>) -> Option<Self> {
        let (number, evicted) = console.connections.of(client).take(from)?;
        if let Some(other) = evicted {
            other.abort();
        }
        Some(Self { console: Rc::clone(console), client, number })
    }

    /// Serves the client in a task that an eviction ends. A client that disconnects early is no error.
    fn spawn(self, serve: impl AsyncFnOnce(Self) -> io::Result<()> + 'static) {
        let (console, client, number) = (Rc::clone(&self.console), self.client, self.number);
        let task = tokio::task::spawn_local(async move { serve(self).await });
        console.connections.of(client).set_handle(number, task.abort_handle());
    }

    fn set_busy(&self, is_busy: bool) {
        self.console.connections.of(self.client).set_busy(self.number, is_busy);
    }

    /// The current right of a request from this client.
    fn right(&self, head: &Head) -> Option<Right> {
        access::right(self.client, head, &self.console.tokens.borrow()).ok()
    }

    /// Serves the client until a reload takes away the right that it had.
    async fn while_allowed(
        &self,
        is_allowed: impl Fn() -> bool,
        stream: impl Future<Output = io::Result<()>>,
    ) -> io::Result<()> {
        let lost = async {
            while is_allowed() {
                self.console.new_tokens.notified().await;
            }
        };
        tokio::select! {
            biased;
            () = lost => Ok(()),
            outcome = stream => outcome,
        }
    }
}

impl Drop for SlotGuard {
    fn drop(&mut self) {
        self.console.connections.release(self.client, self.number);
    }
}

/// Accepts clients on the unix socket.
pub(crate) async fn accept_local(listener: UnixListener, console: Rc<Console>) {
    loop {
        match listener.accept().await {
            Ok((stream, _)) => {
                let user = stream.peer_cred().ok();
                let is_owner = user.is_some_and(|it| it.uid() == 0 || it.uid() == console.owner);
                let by = user.map_or_else(String::new, |user| {
                    let pid = user.pid().and_then(|pid| pid.try_into().ok());
                    sys::users::describe_process_user(pid.unwrap_or(0), user.uid())
                });
                let mut connection = Connection::new(Box::new(stream), by);
                match SlotGuard::take(&console, Client::Local { is_owner }, None) {
                    Some(slot) => slot.spawn(async move |slot| serve(&mut connection, &slot).await),
                    None => {
                        tokio::task::spawn_local(async move { connection.refuse(busy()).await });
                    }
                }
            }
            Err(error) => pause(&error).await,
        }
    }
}

/// Accepts clients on a TCP port.
pub(crate) async fn accept_remote(listener: TcpListener, console: Rc<Console>) {
    loop {
        match listener.accept().await {
            Ok((stream, from)) => {
                // Events are small and must not be delayed by Nagle's algorithm.
                let _ = stream.set_nodelay(true);
                // A dual-stack socket shows 127.0.0.1 as ::ffff:127.0.0.1.
                let from = from.ip().to_canonical();
                let here = stream.local_addr().is_ok_and(|it| it.ip().to_canonical().is_loopback());
                let is_loopback = here && from.is_loopback();
                match SlotGuard::take(&console, Client::Remote { is_loopback }, Some(from)) {
                    Some(slot) => {
                        slot.spawn(async move |slot| serve_remote(stream, from, slot).await);
                    }
                    None => {
                        let problem = console.tls.borrow().refusal().unwrap_or_else(busy);
                        tokio::task::spawn_local(refuse_remote(stream, problem));
                    }
                }
            }
            Err(error) => pause(&error).await,
        }
    }
}

/// Pauses after a failed accept. File descriptors have probably run out, so some clients must finish first.
async fn pause(error: &io::Error) {
    log::debug!("the API cannot accept a connection: {error}");
    sleep(Duration::from_millis(100)).await;
}

fn busy() -> Problem {
    Problem::new(503, "too many clients").hint("try again")
}

async fn serve_remote(stream: TcpStream, from: IpAddr, mut slot: SlotGuard) -> io::Result<()> {
    // A client may connect ahead of time. It gets the settings that are active when it starts.
    timeout(KEEP_ALIVE_TIMEOUT, transport::starts_tls(&stream)).await??;
    let tls = slot.console.tls.borrow().clone();
    let tokens = slot.console.node_client.borrow().tokens.clone();
    let by = format!("an API client at {from}");
    let mut connection =
        match timeout(REQUEST_TIMEOUT, transport::open(stream, &tls, &tokens)).await?? {
            Opened::Plain(stream) => {
                Connection { is_plain_tcp: true, ..Connection::new(Box::new(stream), by) }
            }
            Opened::Tls(stream) => Connection::new(stream, by),
            Opened::Node(stream, access) => {
                slot.client = Client::Node { access };
                slot.set_busy(true);
                let is_allowed =
                    || slot.console.node_client.borrow().tokens.of(access) == tokens.of(access);
                let mut connection = Connection::new(stream, format!("the node at {from}"));
                return slot.while_allowed(is_allowed, serve(&mut connection, &slot)).await;
            }
        };
    serve(&mut connection, &slot).await
}

/// Refuses a client for which there is no slot. A TLS client gets no response: a node would take plain HTTP for the
/// response of an old version.
async fn refuse_remote(stream: TcpStream, problem: Problem) -> io::Result<()> {
    if let Ok(Ok(true)) = timeout(LINGER_TIMEOUT, transport::starts_tls(&stream)).await {
        return Ok(());
    }
    Connection::new(Box::new(stream), String::new()).refuse(problem).await
}

/// Serves the requests of one connection.
async fn serve(connection: &mut Connection, slot: &SlotGuard) -> io::Result<()> {
    let console = &slot.console;
    let mut is_first = true;
    let is_node = matches!(slot.client, Client::Node { .. });
    let max_body = match slot.client {
        Client::Node { access: Access::Write } => MAX_MESSAGE,
        _ => MAX_BODY,
    };
    loop {
        if connection.input.is_empty()
            && !matches!(timeout(KEEP_ALIVE_TIMEOUT, connection.read_more()).await, Ok(Ok(())))
        {
            return Ok(());
        }
        // Checked for each request, because a reload can turn TLS on.
        let refusal = console.tls.borrow().refusal().filter(|_| connection.is_plain_tcp);
        if let Some(problem) = refusal {
            return connection.refuse(problem).await;
        }
        let read =
            timeout(REQUEST_TIMEOUT, connection.request(max_body)).await.unwrap_or_else(|_| {
                let problem = Problem::new(408, "timed out waiting for the request");
                Err(ReadError::Refused(problem))
            });
        let (mut request, keep_alive) = match read {
            Ok(request) => request,
            Err(ReadError::Disconnected) => return Ok(()),
            Err(ReadError::Refused(problem)) => return connection.refuse(problem).await,
        };
        // A node authenticates for each request, so a replaced token stops working at once.
        let keep_alive = keep_alive && !is_node;
        access::identify(slot.client, &mut request, &console.tokens.borrow());
        // The client gave up and reported a failure while this process was stalled, so the command must not
        // run.
        if matches!(request.head.method(), b"POST" | b"PUT") && connection.stream.has_hung_up() {
            // Other clients must not be able to fill the log.
            if matches!(slot.client, Client::Local { is_owner: true }) {
                log::warn!("command not executed: {} disconnected while waiting", connection.by);
            }
            return Ok(());
        }
        // Health checks need no token, so an anonymous client that pipelines requests would always be busy: only
        // its first request counts. A wrong token is refused without delay.
        let is_known =
            matches!(slot.client, Client::Local { .. }) || request.head.has(b"authorization");
        slot.set_busy(std::mem::take(&mut is_first) || is_known);
        let right = slot.right(&request.head);
        let is_allowed = || slot.right(&request.head) >= right;
        let outcome = routes::handle(console, slot.client, &request).await;
        // A client that does not read its response can be evicted too. Streaming clients have their own limit.
        slot.set_busy(!matches!(outcome, Outcome::Response(_)));
        match outcome {
            Outcome::Response(response) => {
                let is_head = request.head.method() == b"HEAD";
                connection.write(&response, keep_alive, is_head).await?;
            }
            Outcome::Follow(follower) => {
                let stream = events::stream(connection, console, follower);
                slot.while_allowed(is_allowed, stream).await?;
                break;
            }
            Outcome::Tail(tail) => {
                let stream = tail::stream(connection, console, *tail);
                slot.while_allowed(is_allowed, stream).await?;
                break;
            }
        }
        if !keep_alive {
            break;
        }
    }
    timeout(WRITE_TIMEOUT, connection.stream.shutdown()).await?
}
