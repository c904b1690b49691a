//! The steps of a protocol-specific health check: what it sends and expects. The proxy connects and runs them.

use std::fmt;

use proxy_select::health::{Status, Verdict};

use super::mysql::MysqlLogin;

/// A check of a known protocol.
#[derive(Clone, Debug)]
pub struct Conversation {
    /// The protocol, as in `option redis-check`.
    pub protocol: &'static str,
    /// What is sent and expected, in this order.
    pub steps: Vec<Step>,
    /// Close with FIN instead of RST, because these servers log aborted connections.
    pub graceful_close: bool,
}

impl Conversation {
    pub(super) fn new(protocol: &'static str, steps: impl Into<Vec<Step>>) -> Self {
        Self { protocol, steps: steps.into(), graceful_close: false }
    }

    pub(super) fn with_graceful_close(self) -> Self {
        Self { graceful_close: true, ..self }
    }
}

impl PartialEq for Conversation {
    /// The protocol determines everything except the bytes that are sent.
    fn eq(&self, other: &Self) -> bool {
        let is_same = |steps: (&Step, &Step)| match steps {
            (Step::Send(one), Step::Send(two)) => one == two,
            (Step::MysqlLogin(one), Step::MysqlLogin(two)) => one == two,
            _ => true,
        };
        self.protocol == other.protocol
            && self.steps.len() == other.steps.len()
            && self.steps.iter().zip(&other.steps).all(is_same)
    }
}

#[derive(Clone, Debug)]
pub enum Step {
    /// Sends these bytes, and discards all input received so far.
    Send(Vec<u8>),
    /// Sends the bytes that this function builds from the Unix time.
    SendAt(fn(u32) -> Vec<u8>),
    /// Waits for a response.
    Expect(ExpectedResponse),
    /// Logs in to the MySQL server whose greeting has been received.
    MysqlLogin(MysqlLogin),
}

/// The evaluation of a response: `Ok` if it is the expected one, `Err` otherwise, and `None` if
/// more bytes are needed. An `Ok` verdict is final only after the last step.
pub(super) type Evaluation = Option<Result<Verdict, Verdict>>;

/// An expected response.
#[derive(Clone, Copy)]
pub struct ExpectedResponse {
    evaluate: fn(&[u8], bool) -> Evaluation,
    /// The status if the server closes the connection before a complete response.
    pub on_close: Status,
    /// The status if the server does not respond in time.
    pub on_timeout: Status,
}

impl fmt::Debug for ExpectedResponse {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("ExpectedResponse")
            .field("on_close", &self.on_close)
            .finish_non_exhaustive()
    }
}

impl ExpectedResponse {
    /// Evaluates the input since the last step that sent data. `ended`: the server has closed the connection.
    pub fn evaluate(&self, input: &[u8], ended: bool) -> Evaluation {
        let unfinished = || ended.then(|| Err(Verdict::new(self.on_close)));
        (self.evaluate)(input, ended).or_else(unfinished)
    }
}

pub(super) fn send(bytes: &[u8]) -> Step {
    Step::Send(bytes.to_vec())
}

/// Expects a response that `evaluate` accepts.
pub(super) fn expect(evaluate: fn(&[u8], bool) -> Evaluation) -> Step {
    expect_or(Status::L7Response, evaluate)
}

/// Like [`expect`], with the status to report if the server closes the connection instead.
pub(super) fn expect_or(on_close: Status, evaluate: fn(&[u8], bool) -> Evaluation) -> Step {
    let on_timeout =
        if on_close == Status::L6Response { Status::L6Timeout } else { Status::L7Timeout };
    Step::Expect(ExpectedResponse { evaluate, on_close, on_timeout })
}

/// The response is the expected one.
pub(super) fn pass(info: impl Into<String>) -> Evaluation {
    Some(Ok(Verdict::new(Status::L7Ok).quote(&info.into())))
}

/// A valid response that reports a failure.
pub(super) fn failed(info: impl Into<String>) -> Evaluation {
    Some(Err(Verdict::new(Status::L7Status).quote(&info.into())))
}

/// A response in another protocol, or an unusable one.
pub(super) fn invalid(info: impl Into<String>) -> Evaluation {
    Some(Err(Verdict::new(Status::L7Response).quote(&info.into())))
}

/// The first line, up to a NUL.
pub(super) fn first_line(bytes: &[u8]) -> String {
    let line = bytes.split(|byte| matches!(byte, 0 | b'\r' | b'\n')).next().unwrap_or_default();
    String::from_utf8_lossy(line).into_owned()
}
