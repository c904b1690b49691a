//! Runs `tcp-check` and `http-check` scripts: sequences of connect, send and expect.

use std::sync::Arc;

use haproxy_cfg::model::action::Set;
use haproxy_cfg::model::check::{Connect, Expect, Expected, Step, StepAction};
use haproxy_cfg::model::proxy::Mode;
use http::h1::Limits;
use proxy_core::txn::Transaction;
use proxy_core::txn::conditions::set_variable;
use proxy_select::health::{Status, Verdict};
use sample::inputs::{Bytes, Connection};
use sample::{Expression, Format, Found, Value};

use super::connection::{CheckConnection, ConnectSpec, Deadline};
use super::response::Response;
use super::subject::{Subject, no_address};
use super::{expect, request};

/// A running script.
pub(super) struct Run<'a> {
    pub(super) subject: &'a Subject,
    pub(super) txn: Transaction,
    /// `http-check`; otherwise `tcp-check`.
    pub(super) http: bool,
    connection: Option<CheckConnection>,
    /// The response to the last request.
    response: Response,
    /// The method of the request on this connection; empty until it is sent.
    method: Vec<u8>,
}

/// The transaction in which a check's expressions are evaluated.
pub(super) fn transaction(subject: &Subject, http: bool) -> Transaction {
    let proxy = &subject.proxy;
    let generation = Arc::clone(&subject.generation);
    let mut txn = Transaction::new(generation, Arc::clone(proxy), Connection::default(), http);
    txn.back = Some(Arc::clone(proxy));
    txn.server = Some(Arc::clone(&subject.server));
    txn.record.server = Some(Arc::clone(&subject.server.config.name));
    txn.record.server_address = subject.server.address_without_client();
    txn
}

/// Runs the steps one after the other.
pub(super) async fn run(
    subject: &Subject,
    steps: &[Step],
    http: bool,
    deadline: &mut Deadline,
) -> Result<Verdict, Verdict> {
    let txn = transaction(subject, http);
    let response = Response::default();
    let mut run = Run { subject, txn, http, connection: None, response, method: Vec::new() };
    // Without `expect` after the last request, 2xx and 3xx are good.
    let default_expect = expect::default_step();
    let mut from_last = steps.iter().rev();
    let is_judged = from_last.find_map(|step| match step.action {
        StepAction::Expect(_) => Some(true),
        StepAction::Request(_) => Some(false),
        _ => None,
    });
    let implied = (http && is_judged != Some(true)).then_some(&default_expect);
    // Stays `None` if the script only connects.
    let mut last = None;
    let mut last_connect = None;
    for (step, number) in steps.iter().chain(implied).zip(1..) {
        if let StepAction::Connect(line) = &step.action {
            last_connect = Some(&**line);
        }
        last = run.step(step, number, last_connect, deadline).await?.or(last);
    }
    if run.connection.is_none() {
        run.connect(None, deadline).await?;
    }
    let exchanges_data = steps.iter().any(|it| {
        matches!(
            it.action,
            StepAction::Send(_) | StepAction::SendFormat(..) | StepAction::Expect(_)
        )
    });
    let secure = run.connection.as_ref().is_some_and(|connection| connection.secure);
    Ok(last.unwrap_or_else(|| {
        let status = match (exchanges_data, secure) {
            (true, _) => Status::L7Ok,
            (false, true) => Status::L6Ok,
            (false, false) => Status::L4Ok,
        };
        Verdict::new(status).info("(tcp-check)")
    }))
}

impl Run<'_> {
    /// Runs one step. Returns the verdict of a successful `expect`; the last of these is the check's verdict.
    async fn step(
        &mut self,
        step: &Step,
        number: usize,
        last_connect: Option<&Connect>,
        deadline: &mut Deadline,
    ) -> Result<Option<Verdict>, Verdict> {
        let http = self.http;
        match &step.action {
            StepAction::Connect(line) => {
                if let Some(before) = self.connection.take() {
                    before.close().await;
                }
                let made = self.connect(Some(line), deadline).await;
                made.map_err(|verdict| with_step_info(http, step, number, verdict))?;
            }
            StepAction::Send(bytes) => self.send(bytes, deadline).await?,
            StepAction::SendFormat(format, hex) => {
                let bytes = self.render(format);
                if *hex && !is_hex(&bytes) {
                    let text = format!(
                        "tcp-check send : failed to build log-format string at step {number}"
                    );
                    return Err(Verdict::new(Status::L7Response).info(text));
                }
                let bytes = if *hex { unhex(&bytes) } else { bytes };
                self.send(&bytes, deadline).await?;
            }
            StepAction::Request(wanted) => {
                // A connection carries one request. The next one repeats the last `connect`.
                if !self.method.is_empty()
                    && let Some(before) = self.connection.take()
                {
                    before.close().await;
                }
                if self.connection.is_none() {
                    let is_named =
                        last_connect.is_none() && self.subject.server.config.check.auto_sni;
                    let host = if is_named { request::host(self, wanted) } else { None };
                    self.connect_as(last_connect, host.as_deref(), deadline).await?;
                }
                let is_stream =
                    self.connection.as_ref().is_some_and(CheckConnection::is_multiplexed);
                let bytes = request::write(self, wanted, is_stream);
                self.method = wanted.method.clone().into_bytes();
                self.send(&bytes, deadline).await?;
            }
            StepAction::Expect(wanted) => {
                return self.expect(wanted, step, number, deadline).await.map(Some);
            }
            StepAction::SetVariable(name, set, when) => {
                let value = match set {
                    Set::Format(format) => Some(Value::Text(self.render(format).into())),
                    Set::Expression(expression) => self.eval(expression),
                };
                let holds = |new: &Value<'_>| {
                    self.txn.inputs(self.payload(), self.body()).admits(when, name, new)
                };
                if let Some(value) = value.filter(holds) {
                    set_variable(&mut self.txn, name, Some(value));
                }
            }
            StepAction::UnsetVariable(name) => set_variable(&mut self.txn, name, None),
        }
        Ok(None)
    }

    async fn connect(
        &mut self,
        line: Option<&Connect>,
        deadline: &mut Deadline,
    ) -> Result<&mut CheckConnection, Verdict> {
        self.connect_as(line, None, deadline).await
    }

    /// `host`: the SNI, unless the configuration sets one.
    async fn connect_as(
        &mut self,
        line: Option<&Connect>,
        host: Option<&str>,
        deadline: &mut Deadline,
    ) -> Result<&mut CheckConnection, Verdict> {
        let port = line.and_then(|line| line.port.as_ref()).and_then(|port| self.number(port));
        let port = port.and_then(|port| u16::try_from(port).ok());
        let spec = ConnectSpec::new(self.subject, line, (port, self.http))?.with_default_sni(host);
        let graceful_close = line.is_some_and(|line| line.linger);
        let connection = CheckConnection::open(&spec, graceful_close, deadline).await?;
        self.reset_response();
        self.method.clear();
        self.txn.record.server_address = connection.server;
        Ok(self.connection.insert(connection))
    }

    /// Discards the previous response.
    fn reset_response(&mut self) {
        self.response = Response::default();
        self.txn.response.clear();
    }

    async fn send(&mut self, bytes: &[u8], deadline: &mut Deadline) -> Result<(), Verdict> {
        self.reset_response();
        let connection = match &mut self.connection {
            Some(connection) => connection,
            None => self.connect(None, deadline).await?,
        };
        connection.send(bytes, deadline).await
    }

    async fn expect(
        &mut self,
        wanted: &Expect,
        step: &Step,
        number: usize,
        deadline: &mut Deadline,
    ) -> Result<Verdict, Verdict> {
        if self.connection.is_none() {
            self.connect(None, deadline).await?;
        }
        let status = |word: &Option<String>| word.as_deref().and_then(Status::named);
        let timeout_status = status(&wanted.statuses.2).unwrap_or(Status::L7Timeout);
        loop {
            let Some(connection) = &mut self.connection else { return Err(no_address()) };
            let full = connection.input.is_full();
            let ended = connection.ended || full;
            let judged = if self.http {
                let head = &mut self.txn.response;
                let fields = self.subject.generation.config.global.tune.max_headers;
                // The buffer limits the bytes.
                let limits = Limits { head: usize::MAX, headers: fields };
                // A head that would give clients a 502 fails the check. That of a multiplexed stream is already
                // validated.
                let proxy = &self.subject.proxy.config;
                let lenient = proxy.options.accept_invalid_response
                    || proxy.mode != Mode::Http
                    || connection.is_multiplexed();
                let how = (&self.method[..], &limits, lenient);
                let read = self.response.read(connection.input.bytes(), head, how, ended);
                // Clients could not read it either. HAProxy checks only what fits in its buffer.
                let seen = self.subject.generation.config.global.tune.buffer;
                if read.is_err() || self.response.broken_at.is_some_and(|at| at < seen) {
                    return Err(Verdict::new(Status::L7Response));
                }
                expect::http(self, wanted, step.comment.as_deref())
            } else if ended && connection.input.is_empty() {
                let status = status(&wanted.statuses.1).unwrap_or(Status::L7Response);
                let text = format!("TCPCHK got an empty response at step {number}");
                return Err(Verdict::new(status).info(text));
            } else {
                expect::tcp(self, wanted, number, step.comment.as_deref(), ended)
            };
            if let Some(judged) = judged {
                return judged;
            }
            let Some(connection) = &mut self.connection else { return Err(no_address()) };
            if connection.ended {
                return Err(Verdict::new(Status::L7Response));
            }
            let received = connection.receive(timeout_status, deadline).await;
            received.map_err(|verdict| with_step_info(self.http, step, number, verdict))?;
        }
    }

    /// The received bytes, as expressions see them.
    fn payload(&self) -> Bytes<'_> {
        match &self.connection {
            Some(connection) => {
                Bytes { data: connection.input.bytes(), complete: connection.ended }
            }
            None => Bytes::default(),
        }
    }

    /// The bytes received since the last send.
    pub(super) fn input(&self) -> &[u8] {
        self.payload().data
    }

    /// The body of the response so far, and whether that is all.
    pub(super) fn body(&self) -> Bytes<'_> {
        Bytes { data: &self.response.body, complete: self.response.complete }
    }

    /// Text from a format.
    pub(super) fn render(&self, format: &Format) -> Vec<u8> {
        let mut out = Vec::new();
        format.render(&self.txn.inputs(self.payload(), self.body()), &mut out);
        out
    }

    fn eval(&self, expression: &Expression) -> Option<Value<'static>> {
        match expression.eval(&self.txn.inputs(self.payload(), self.body())) {
            Found::Value(value) => Some(value.into_owned()),
            Found::Nothing | Found::NotYet => None,
        }
    }

    /// A number from an expression.
    pub(super) fn number(&self, expression: &Expression) -> Option<i64> {
        match self.eval(expression)? {
            Value::Int(number) => Some(number),
            value => value.to_int(),
        }
    }
}

/// Adds the `tcp-check` step to the verdict of a failed connection or a timeout.
fn with_step_info(http: bool, step: &Step, number: usize, verdict: Verdict) -> Verdict {
    if http {
        return verdict;
    }
    let what = match &step.action {
        StepAction::Connect(line) => match &line.port {
            Some(port) => {
                let text = port.text();
                let number = text.strip_prefix("int(").and_then(|text| text.strip_suffix(')'));
                format!("connect port {}", number.unwrap_or(text))
            }
            None => "connect".to_owned(),
        },
        StepAction::Expect(wanted) => match &wanted.pattern {
            Expected::Contains(bytes) if expect::is_text(bytes) => {
                format!("expect string '{}'", String::from_utf8_lossy(bytes))
            }
            Expected::Contains(bytes) => {
                format!("expect binary '{}'", String::from_utf8_lossy(bytes))
            }
            Expected::ContainsFormat(_, false) => "expect log-format string".to_owned(),
            Expected::ContainsFormat(_, true) => "expect log-format binary".to_owned(),
            Expected::Regex(_, false) => "expect regex".to_owned(),
            Expected::Regex(_, true) => "expect binary regex".to_owned(),
            _ => "expect".to_owned(),
        },
        _ => "send".to_owned(),
    };
    let comment = step.comment.as_ref().map(|text| format!(" comment: '{text}'"));
    let comment = comment.unwrap_or_default();
    let info = format!("{} at step {number} of tcp-check", verdict.info);
    verdict.info(info).quote(&format!(" ({what}){comment}"))
}

/// Whether a text has only pairs of hexadecimal digits.
pub(super) fn is_hex(text: &[u8]) -> bool {
    text.len().is_multiple_of(2) && text.iter().all(u8::is_ascii_hexdigit)
}

/// Bytes from their hexadecimal form; an odd digit at the end is left out.
pub(super) fn unhex(text: &[u8]) -> Vec<u8> {
    let digit = |byte: u8| char::from(byte).to_digit(16).unwrap_or(0) as u8;
    text.chunks_exact(2).map(|pair| digit(pair[0]) << 4 | digit(pair[1])).collect()
}
