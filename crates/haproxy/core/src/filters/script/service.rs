//! `use-service lua.name`: a script responds instead of a server. It runs at the other end of an in-process connection,
//! so that rules, compression and logs treat its response like any other.

use std::cell::{Cell, RefCell};
use std::io;
use std::rc::Rc;
use std::sync::Arc;

use http::h1::{self, Body, Framing, write_chunk_size};
use http::{Head, Version};
use lua::{Datum, Driven, Kind, Run, Step, StoredValue};
use proxy_io::buffer::Text;
use proxy_io::clock;
use proxy_io::socket::Socket;
use proxy_io::thread::current_number;
use proxy_transport::framing;
use proxy_transport::side::Side;
use proxy_transport::transport::Transport;
use sample::variables::Variables;
use tokio::task::JoinHandle;

use super::action::start_response;
use super::host::{ScriptContext, Subject, headers};
use super::wait::{MAX_READ, Waits};
use super::{ScriptState, log_error};
use crate::pool::connection::ServerConnection;
use crate::state::sessions::Timer;
use crate::txn::conditions::Received;
use crate::txn::{Transaction, local_response};

/// The bytes that can be buffered to or from a script.
const PIPE_CAPACITY: usize = 64 << 10;
/// See [`Applet::out`].
const FLUSH_SIZE: usize = 16 << 10;

/// The service of a request. An extension of the transaction.
#[derive(Debug)]
pub(crate) struct Service {
    name: Arc<str>,
    /// The script's task, once it runs, and its latest variables.
    running: Option<(JoinHandle<()>, SharedVariables)>,
    /// The script's variables when they were last merged into the request.
    synced_variables: Variables,
    /// See [`take_first_turn`].
    has_had_turn: bool,
}

type SharedVariables = Rc<RefCell<Option<Variables>>>;

impl Drop for Service {
    fn drop(&mut self) {
        if let Some((task, _)) = &self.running {
            task.abort();
        }
    }
}

/// `use-service`: this service responds to the request.
pub(crate) fn request(txn: &mut Transaction, name: &Arc<str>) {
    let service = Service {
        name: Arc::clone(name),
        running: None,
        synced_variables: Variables::default(),
        has_had_turn: false,
    };
    txn.extensions.insert(Box::new(service));
}

/// The name, without `lua.`, of the service that a rule has asked for.
#[inline]
pub(crate) fn requested(txn: &Transaction) -> Option<&Arc<str>> {
    txn.extensions.get::<Service>().map(|service| &service.name)
}

/// Whether the request has a service that may not have run yet. This is true only once.
pub(crate) fn take_first_turn(txn: &mut Transaction) -> bool {
    txn.extensions
        .get_mut::<Service>()
        .is_some_and(|it| !std::mem::replace(&mut it.has_had_turn, true))
}

/// Waits for a script that continues after its response is complete, so that `maxconn` and a soft stop count it.
/// `shutdown session` ends both.
pub(crate) async fn finish(txn: &mut Transaction, timer: &mut Timer) {
    if let Some(Service { running: Some((task, _)), .. }) = txn.extensions.get_mut() {
        let _ = timer.within(clock::NEVER, task).await;
    }
}

/// Starts the service that a rule has requested, and returns the connection to it.
pub(crate) fn start(txn: &mut Transaction) -> Option<Box<ServerConnection>> {
    let name = Arc::clone(
        &txn.extensions.get::<Service>().filter(|service| service.running.is_none())?.name,
    );
    let scripts = txn.generation.config.global.scripts.clone()?;
    let run = scripts.start(Kind::Service, &name, current_number())?;
    let http = scripts.find(Kind::Service, &name)?.contexts.iter().any(|mode| mode == "http");
    let (ours, theirs) = Socket::pair(PIPE_CAPACITY);
    let (generation, front) = (Arc::clone(&txn.generation), Arc::clone(&txn.front));
    let mut own = Transaction::new(generation, front, txn.client.clone(), txn.record.http);
    own.back.clone_from(&txn.back);
    (own.request, own.response) = (txn.request.clone(), Head::from_pool());
    // Generate the unique ID now, or the script and the log would each generate their own.
    let _ = txn.plain_inputs().unique_id();
    own.record.unique_id.clone_from(&txn.record.unique_id);
    own.record.password_checks.clone_from(&txn.record.password_checks);
    own.variables = txn.variables.clone();
    own.tracked = txn.tracked.borrowed_copy();
    let mut priv_value = Rc::default();
    ScriptState::edit(&txn.plain_inputs(), |private| priv_value = Rc::clone(&private.priv_value));
    let shared_variables = SharedVariables::default();
    let applet = Box::new(Applet {
        name: Arc::clone(&name),
        side: Side::new(Transport::Plain(theirs)),
        body: Body::new(Framing::UntilClose),
        ready: Vec::new(),
        out: Text::default(),
        txn: own,
        http,
        response: ResponseState::NotStarted,
        variables: Rc::clone(&shared_variables),
        priv_value,
    });
    let task = tokio::task::spawn_local(applet.serve(run));
    txn.record.server = Some(format!("<lua.{name}>").into());
    if let Some(service) = txn.extensions.get_mut::<Service>() {
        service.running = Some((task, shared_variables));
        service.synced_variables.clone_from(txn.variables.get_mut());
    }
    Some(ServerConnection::internal(Side::new(Transport::Plain(ours))))
}

/// Merges the variables that the script has set so far into the request.
pub(crate) fn merge_variables(txn: &mut Transaction) {
    let Some(service) = txn.extensions.get_mut::<Service>() else { return };
    if let Some(now) = service
        .running
        .as_ref()
        .and_then(|(_, shared_variables)| shared_variables.borrow_mut().take())
    {
        txn.variables.get_mut().take_changes(&service.synced_variables, &now);
        service.synced_variables = now;
    }
}

/// How far the response has progressed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ResponseState {
    NotStarted,
    /// The head is sent, and the body is not chunked.
    Plain,
    Chunked,
}

/// A running service.
struct Applet {
    name: Arc<str>,
    side: Side,
    /// The parser of the request body. `ready` holds data that the script has not read yet.
    body: Body,
    ready: Vec<u8>,
    /// Output that is collected until the script waits, or until there is [`FLUSH_SIZE`] of it.
    out: Text,
    txn: Transaction,
    http: bool,
    response: ResponseState,
    variables: SharedVariables,
    /// The request's `set_priv` value.
    priv_value: Rc<Cell<Option<StoredValue>>>,
}

impl Applet {
    async fn serve(mut self: Box<Self>, run: Run) {
        // Ignore errors: the client has gone, and needs no response.
        let _ = run.drive(async |run| self.run_script(run).await).await;
        let may_send_more = !self.body.is_done() || self.txn.request.method() == b"CONNECT";
        std::mem::take(&mut self.txn.response).recycle();
        let Side { transport, input, .. } = &mut self.side;
        // Discard what the script has not read: a client that is disconnected while it sends may miss the response.
        if transport.close().await.is_ok() && self.http && may_send_more {
            input.clear();
            while let Ok(1..) = input.fill(transport).await {
                input.clear();
            }
        }
    }

    async fn run_script(&mut self, mut run: Driven<'_>) -> io::Result<()> {
        let mode = if self.http { "http" } else { "tcp" };
        let mut resume_args = if self.http { self.read_request_head().await? } else { Vec::new() };
        let mut waits = Waits::default();
        loop {
            let generation = Arc::clone(&self.txn.generation);
            let subject = Subject::Rule(&mut self.txn, Received::default());
            let mut own = self.priv_value.take();
            let step =
                run.step(&mut ScriptContext::new(&generation, subject), &mut own, resume_args);
            self.priv_value.set(own);
            let step = waits.observe(step);
            let is_output = matches!(&step, Step::Wait(operation, _) if operation == "head" || operation == "send");
            if !is_output {
                self.flush().await?;
            }
            resume_args = match step {
                Step::Done(_) => break,
                Step::Failed(reason) => {
                    log_error(
                        &generation,
                        &format!("Lua applet {mode} '<lua.{}>': {reason}.", self.name),
                    );
                    if self.response != ResponseState::NotStarted {
                        // The client must see that the response is truncated.
                        return Ok(());
                    }
                    break;
                }
                Step::Yield => {
                    tokio::task::yield_now().await;
                    Vec::new()
                }
                Step::Wait(operation, values) => match &*operation {
                    "done" | "close" | "reply" => break,
                    "head" => self.start_response(&values),
                    "send" => self.send(&values).await?,
                    "receive" => {
                        let size = values.first().and_then(Datum::int);
                        // -1 also means everything.
                        self.receive(size.and_then(|size| usize::try_from(size).ok())).await?
                    }
                    "line" => self.read_line().await?,
                    _ => waits.perform(&operation, &values).await,
                },
            };
        }
        match self.response {
            ResponseState::NotStarted if self.http => {
                let body = local_response::page(&mut self.txn.response, 500);
                h1::write_head(&self.txn.response, &mut self.out);
                self.out.extend_from_slice(&body);
                self.flush().await
            }
            ResponseState::Chunked => self.side.transport.send(b"0\r\n\r\n").await,
            _ => Ok(()),
        }
    }

    /// Passes the script's variables and output to the session.
    async fn flush(&mut self) -> io::Result<()> {
        self.variables.replace(Some(self.txn.variables.borrow().clone()));
        if !self.out.is_empty() {
            self.side.transport.send(&self.out).await?;
            self.out.clear();
        }
        Ok(())
    }

    /// Consumes the head of the request, and returns the fields of the `AppletHTTP` object, as `applet.lua` takes them.
    async fn read_request_head(&mut self) -> io::Result<Vec<Datum>> {
        // Only the framing is needed, so the head goes into a buffer that is still unused.
        let head = &mut self.txn.response;
        let limits = h1::Limits { head: usize::MAX, headers: usize::MAX };
        let framing = loop {
            match h1::parse_request(self.side.input.bytes(), head, &limits, true) {
                Ok(Some(parsed)) => {
                    self.side.input.consume(parsed.length);
                    if parsed.expects_continue {
                        self.side.transport.send(b"HTTP/1.1 100 Continue\r\n\r\n").await?;
                    }
                    break parsed.framing;
                }
                Ok(None) if self.side.input.fill(&mut self.side.transport).await? > 0 => {}
                _ => return Err(io::ErrorKind::InvalidData.into()),
            }
        };
        head.clear();
        self.body = Body::new(framing);
        let request = &self.txn.request;
        let length = match framing {
            Framing::Length(length) => length as i64,
            // As in HAProxy, the length received so far: scripts do not read a body whose length is 0.
            _ => framing::payload(self.side.input.bytes(), framing).len() as i64,
        };
        Ok(vec![
            request.method().into(),
            request.version().name().into(),
            request.path().into(),
            request.query().unwrap_or_default().into(),
            length.into(),
            headers(request),
        ])
    }

    /// `start_response`
    fn start_response(&mut self, values: &[Datum]) -> Vec<Datum> {
        let head = &mut self.txn.response;
        start_response(head, values.first(), values.get(1));
        for [name, value] in values.get(2..).unwrap_or_default().as_chunks().0 {
            head.add(&name.as_text().unwrap_or_default(), &value.as_text().unwrap_or_default());
        }
        let bodiless = crate::txn::headers::is_bodiless(head.status());
        let is_http10 = self.txn.request.version() == Version::Http10;
        // The proxy decides on chunking: a script that copies another response's headers may include this one.
        head.remove(b"transfer-encoding");
        self.response = match head.has(b"content-length") || bodiless || is_http10 {
            true => ResponseState::Plain,
            false => {
                head.set(b"transfer-encoding", b"chunked");
                ResponseState::Chunked
            }
        };
        h1::write_head(head, &mut self.out);
        Vec::new()
    }

    async fn send(&mut self, values: &[Datum]) -> io::Result<Vec<Datum>> {
        let text = values.first().and_then(Datum::as_text).unwrap_or_default();
        let is_chunk = self.response == ResponseState::Chunked && !text.is_empty();
        if is_chunk {
            write_chunk_size(text.len() as u64, &mut self.out);
        }
        if self.out.len() + text.len() < FLUSH_SIZE {
            self.out.extend_from_slice(&text);
        } else {
            self.flush().await?;
            self.side.transport.send(&text).await?;
        }
        if is_chunk {
            self.out.extend_from_slice(b"\r\n");
        }
        Ok(vec![Datum::Int(text.len() as i64)])
    }

    /// Reads more of the request. `false`: it is complete.
    ///
    /// # Errors
    /// The body is truncated or too large. The script is stopped, or it would mistake a part for the whole.
    async fn read_more(&mut self) -> io::Result<bool> {
        if self.body.is_done() {
            return Ok(false);
        }
        let is_full = self.ready.len() >= MAX_READ;
        let Side { transport, input, .. } = &mut self.side;
        if is_full || input.is_empty() && input.fill(transport).await? == 0 {
            if self.body.may_close() {
                return Ok(false);
            }
            if is_full {
                let (name, limit) = (&self.name, MAX_READ >> 20);
                let reason = format!("cannot receive more than {limit} MiB at once");
                log_error(
                    &self.txn.generation,
                    &format!("Lua applet http '<lua.{name}>': {reason}."),
                );
            }
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let bytes = self.side.input.bytes();
        let piece = self.body.advance(bytes).map_err(io::Error::other)?;
        self.ready.extend_from_slice(&bytes[piece.data.clone()]);
        self.side.input.consume(piece.consumed);
        Ok(true)
    }

    /// Reads `size` bytes, or all the rest.
    async fn receive(&mut self, size: Option<usize>) -> io::Result<Vec<Datum>> {
        let size = size.unwrap_or(usize::MAX);
        while self.ready.len() < size && self.read_more().await? {}
        let taken = self.ready.len().min(size);
        Ok(vec![self.ready.drain(..taken).collect::<Vec<_>>().into()])
    }

    /// Reads a line with its terminator, or what is left.
    async fn read_line(&mut self) -> io::Result<Vec<Datum>> {
        let mut seen = 0;
        loop {
            if let Some(end) = self.ready[seen..].iter().position(|&byte| byte == b'\n') {
                return Ok(vec![self.ready.drain(..=seen + end).collect::<Vec<_>>().into()]);
            }
            seen = self.ready.len();
            if !self.read_more().await? {
                return Ok(vec![std::mem::take(&mut self.ready).into()]);
            }
        }
    }
}
