//! The HTTP server. Limits on connections, request size and time ensure that a client that stalls, floods or
//! disconnects occupies only its own slot.

use std::cell::{Cell, RefCell, RefMut};
use std::io;
use std::net::IpAddr;
use std::rc::Rc;
use std::time::{Duration, Instant};

use http::h1::{Body, Limits, Malformed, parse_request, write_head};
use http::{Head, Version};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream, UnixListener};
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};

use crate::access::{self, Client, Right};
use crate::api::routes::Outcome;
use crate::api::{events, routes, tail};
use crate::node_client::MAX_MESSAGE;
use crate::node_tls::Access;
use crate::request::{Problem, Request, Response};
use crate::role::Console;
use crate::state::slots::Slots;
use crate::transport::{self, Opened, Stream};

/// Time for a request to arrive, from its first byte.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a connection waits for its next request.
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(15);
/// Time for a client to accept [`WRITE_CHUNK`] bytes.
pub(crate) const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a refused client may continue to send.
const LINGER_TIMEOUT: Duration = Duration::from_secs(1);
/// Bytes that are written at once.
const WRITE_CHUNK: usize = 64 << 10;
/// Maximum length of a body. The longest command has the names of two servers.
const MAX_BODY: usize = 16 << 10;

/// The open connections.
#[derive(Debug)]
pub(crate) struct Connections {
    local: RefCell<Slots<AbortHandle>>,
    remote: RefCell<Slots<AbortHandle>>,
    /// When the last one ended.
    last: Cell<Instant>,
}

impl Default for Connections {
    fn default() -> Self {
        let (local, remote) = (RefCell::default(), RefCell::default());
        Self { local, remote, last: Cell::new(Instant::now()) }
    }
}

impl Connections {
    /// Whether no client has been connected for this time.
    pub(crate) fn is_idle_for(&self, time: Duration) -> bool {
        let is_empty = self.local.borrow().is_empty() && self.remote.borrow().is_empty();
        is_empty && self.last.get().elapsed() >= time
    }

    fn of(&self, client: Client) -> RefMut<'_, Slots<AbortHandle>> {
        match client {
            Client::Local { .. } => self.local.borrow_mut(),
            Client::Remote { .. } | Client::Node { .. } => self.remote.borrow_mut(),
        }
    }
}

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
        self.console.connections.of(self.client).release(self.number);
        self.console.connections.last.set(Instant::now());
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
                    sys::users::who(pid.unwrap_or(0), user.uid())
                });
                let mut connection = Connection::new(Box::new(stream), by);
                match SlotGuard::take(&console, Client::Local { is_owner }, None) {
                    Some(slot) => slot.spawn(async move |slot| connection.serve(&slot).await),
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
                return slot.while_allowed(is_allowed, connection.serve(&slot)).await;
            }
        };
    connection.serve(&slot).await
}

/// Refuses a client for which there is no slot. A TLS client gets no response: a node would take plain HTTP for the
/// response of an old version.
async fn refuse_remote(stream: TcpStream, problem: Problem) -> io::Result<()> {
    if let Ok(Ok(true)) = timeout(LINGER_TIMEOUT, transport::starts_tls(&stream)).await {
        return Ok(());
    }
    Connection::new(Box::new(stream), String::new()).refuse(problem).await
}

/// A client's connection.
pub(crate) struct Connection {
    pub(crate) stream: Box<dyn Stream>,
    is_plain_tcp: bool,
    /// The client's name, for the journal.
    by: String,
    /// Bytes that were received and are not parsed yet.
    input: Vec<u8>,
}

/// Why no request could be read.
enum ReadError {
    /// The client has disconnected.
    Disconnected,
    /// The client gets this error, and the connection is closed.
    Refused(Problem),
}

impl From<io::Error> for ReadError {
    fn from(_: io::Error) -> Self {
        Self::Disconnected
    }
}

impl From<Malformed> for ReadError {
    fn from(error: Malformed) -> Self {
        let problem = Problem::new(error.status, format!("invalid request: {error}"));
        Self::Refused(problem.hint("use HTTP/1.1"))
    }
}

impl Connection {
    fn new(stream: Box<dyn Stream>, by: String) -> Self {
        Self { stream, is_plain_tcp: false, by, input: Vec::new() }
    }

    async fn serve(&mut self, slot: &SlotGuard) -> io::Result<()> {
        let console = &slot.console;
        let mut is_first = true;
        let is_node = matches!(slot.client, Client::Node { .. });
        let max_body = match slot.client {
            Client::Node { access: Access::Write } => MAX_MESSAGE,
            _ => MAX_BODY,
        };
        loop {
            if self.input.is_empty()
                && !matches!(timeout(KEEP_ALIVE_TIMEOUT, self.read_more()).await, Ok(Ok(())))
            {
                return Ok(());
            }
            // Checked for each request, because a reload can turn TLS on.
            let refusal = console.tls.borrow().refusal().filter(|_| self.is_plain_tcp);
            if let Some(problem) = refusal {
                return self.refuse(problem).await;
            }
            let read =
                timeout(REQUEST_TIMEOUT, self.request(max_body)).await.unwrap_or_else(|_| {
                    let problem = Problem::new(408, "timed out waiting for the request");
                    Err(ReadError::Refused(problem))
                });
            let (mut request, keep_alive) = match read {
                Ok(request) => request,
                Err(ReadError::Disconnected) => return Ok(()),
                Err(ReadError::Refused(problem)) => return self.refuse(problem).await,
            };
            // A node authenticates for each request, so a replaced token stops working at once.
            let keep_alive = keep_alive && !is_node;
            access::identify(slot.client, &mut request, &console.tokens.borrow());
            // The client gave up while this process was stalled and has reported a failure, so the command must not
            // run.
            if matches!(request.head.method(), b"POST" | b"PUT") && self.stream.has_hung_up() {
                // Other clients must not be able to fill the log.
                if matches!(slot.client, Client::Local { is_owner: true }) {
                    log::warn!("command not executed: {} disconnected while waiting", self.by);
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
                    self.write(&response, keep_alive, is_head).await?;
                }
                Outcome::Follow(follower) => {
                    let stream = events::stream(self, console, follower);
                    slot.while_allowed(is_allowed, stream).await?;
                    break;
                }
                Outcome::Tail(tail) => {
                    let stream = tail::stream(self, console, *tail);
                    slot.while_allowed(is_allowed, stream).await?;
                    break;
                }
            }
            if !keep_alive {
                break;
            }
        }
        timeout(WRITE_TIMEOUT, self.stream.shutdown()).await?
    }

    /// Waits for more input.
    async fn read_more(&mut self) -> io::Result<()> {
        let mut chunk = [0; 4096];
        match self.stream.read(&mut chunk).await? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            length => {
                self.input.extend_from_slice(&chunk[..length]);
                Ok(())
            }
        }
    }

    /// Reads a request. Returns whether another one may follow.
    async fn request(&mut self, max_body: usize) -> Result<(Request, bool), ReadError> {
        let mut head = Head::default();
        let parsed = loop {
            match parse_request(&self.input, &mut head, &Limits::default(), false)? {
                Some(parsed) => break parsed,
                None => self.read_more().await?,
            }
        };
        self.input.drain(..parsed.length);
        if parsed.expects_continue {
            self.write_all(b"HTTP/1.1 100 Continue\r\n\r\n").await?;
        }
        let (mut framed, mut body) = (Body::new(parsed.framing), Vec::new());
        while !framed.is_done() {
            if self.input.is_empty() {
                self.read_more().await?;
            }
            let chunk = framed.advance(&self.input)?;
            body.extend_from_slice(&self.input[chunk.data]);
            self.input.drain(..chunk.consumed);
            if body.len() > max_body {
                let problem =
                    Problem::new(413, format!("the request body exceeds {max_body} bytes"));
                return Err(ReadError::Refused(problem));
            }
        }
        let request = Request { head, body, by: self.by.clone(), ..Request::default() };
        Ok((request, parsed.keep_alive && !parsed.upgrade))
    }

    /// Sends an error for a request that was not read completely, and closes the connection.
    async fn refuse(&mut self, problem: Problem) -> io::Result<()> {
        self.write(&problem.into(), false, false).await?;
        timeout(WRITE_TIMEOUT, self.stream.shutdown()).await??;
        // Closing with unread input resets the connection, and the response may be lost.
        let mut rest = [0; 4096];
        let discard = async {
            for _ in 0..MAX_BODY {
                if !matches!(self.stream.read(&mut rest).await, Ok(1..)) {
                    break;
                }
            }
        };
        let _ = timeout(LINGER_TIMEOUT, discard).await;
        Ok(())
    }

    async fn write(
        &mut self,
        response: &Response,
        keep_alive: bool,
        is_head: bool,
    ) -> io::Result<()> {
        let mut head = Head::response(response.status, reason(response.status), Version::Http11);
        head.add(b"content-type", response.kind.as_bytes());
        head.add(b"content-length", response.body.len().to_string().as_bytes());
        head.add(b"cache-control", b"no-store");
        for (name, value) in &response.headers {
            head.add(name.as_bytes(), value.as_bytes());
        }
        if !keep_alive {
            head.add(b"connection", b"close");
        }
        let body = if is_head { &[][..] } else { &response.body };
        // A small response fits into one packet.
        let (first, rest) = body.split_at(body.len().min(WRITE_CHUNK));
        let mut text = Vec::with_capacity(first.len() + 512);
        write_head(&head, &mut text);
        text.extend_from_slice(first);
        self.write_all(&text).await?;
        drop(text);
        for chunk in rest.chunks(WRITE_CHUNK) {
            self.write_all(chunk).await?;
        }
        Ok(())
    }

    /// Writes the head of a response.
    pub(crate) async fn write_head(&mut self, head: &Head) -> io::Result<()> {
        let mut text = Vec::new();
        write_head(head, &mut text);
        self.write_all(&text).await
    }

    /// Writes bytes within [`WRITE_TIMEOUT`].
    pub(crate) async fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.write_within(bytes, WRITE_TIMEOUT).await
    }

    /// Writes bytes within `time`.
    pub(crate) async fn write_within(&mut self, bytes: &[u8], time: Duration) -> io::Result<()> {
        let write = async {
            self.stream.write_all(bytes).await?;
            self.stream.flush().await
        };
        timeout(time, write).await?
    }
}

/// The reason phrase of a status.
fn reason(status: u16) -> &'static [u8] {
    match status {
        200 => b"OK",
        400 => b"Bad Request",
        401 => b"Unauthorized",
        403 => b"Forbidden",
        404 => b"Not Found",
        405 => b"Method Not Allowed",
        408 => b"Request Timeout",
        409 => b"Conflict",
        413 => b"Content Too Large",
        414 => b"URI Too Long",
        415 => b"Unsupported Media Type",
        422 => b"Unprocessable Content",
        431 => b"Request Header Fields Too Large",
        501 => b"Not Implemented",
        503 => b"Service Unavailable",
        _ => b"Internal Server Error",
    }
}
