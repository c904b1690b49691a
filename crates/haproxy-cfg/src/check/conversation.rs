//! What a protocol-specific health check sends and expects. The proxy connects and runs the steps.

use std::fmt;

use balance::health::{Status, Verdict};

use super::mysql::MysqlLogin;

/// A check of a known protocol.
#[derive(Clone, Debug)]
pub struct Conversation {
    /// The protocol, as in `option redis-check`.
    pub protocol: &'static str,
    /// What is sent and expected, in this order.
    pub steps: Vec<Step>,
    /// The connection ends with FIN instead of a reset: these servers log clients that vanish.
    pub ends_in_order: bool,
}

impl Conversation {
    pub(super) fn new(protocol: &'static str, steps: impl Into<Vec<Step>>) -> Self {
        Self { protocol, steps: steps.into(), ends_in_order: false }
    }

    pub(super) fn ending_in_order(self) -> Self {
        Self { ends_in_order: true, ..self }
    }
}

impl PartialEq for Conversation {
    /// The protocol decides all but the bytes that are sent.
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

/// One step of a conversation.
#[derive(Clone, Debug)]
pub enum Step {
    /// Sends this. Everything received before is forgotten.
    Send(Vec<u8>),
    /// Sends what this function makes of the seconds since 1970.
    SendAt(fn(u32) -> Vec<u8>),
    /// Waits for an answer.
    Expect(Answer),
    /// Logs in to the MySQL server whose greeting has been received.
    MysqlLogin(MysqlLogin),
}

/// What an answer means: `Ok` for the wanted one, whose verdict counts after the last step, `Err` for any other.
/// `None`: more bytes are needed.
pub(super) type Judgement = Option<Result<Verdict, Verdict>>;

/// An expected answer.
#[derive(Clone, Copy)]
pub struct Answer {
    judge: fn(&[u8], bool) -> Judgement,
    /// The status of a server that ends the connection without a whole answer.
    pub refused: Status,
    /// The status of a server that does not answer in time.
    pub late: Status,
}

impl fmt::Debug for Answer {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Answer").field("refused", &self.refused).finish_non_exhaustive()
    }
}

impl Answer {
    /// Judges what came since the last step that sent something. Nothing more follows if `ended`.
    pub fn judge(&self, input: &[u8], ended: bool) -> Judgement {
        let unfinished = || ended.then(|| Err(Verdict::new(self.refused)));
        (self.judge)(input, ended).or_else(unfinished)
    }
}

pub(super) fn send(bytes: &[u8]) -> Step {
    Step::Send(bytes.to_vec())
}

/// Expects what `judge` accepts.
pub(super) fn expect(judge: fn(&[u8], bool) -> Judgement) -> Step {
    expect_or(Status::L7Response, judge)
}

/// The same, with the status of a server that ends the connection instead.
pub(super) fn expect_or(refused: Status, judge: fn(&[u8], bool) -> Judgement) -> Step {
    let late = if refused == Status::L6Response { Status::L6Timeout } else { Status::L7Timeout };
    Step::Expect(Answer { judge, refused, late })
}

/// The wanted answer.
pub(super) fn good(info: impl Into<String>) -> Judgement {
    Some(Ok(Verdict::new(Status::L7Ok).quote(&info.into())))
}

/// An answer of this protocol that says no.
pub(super) fn refusal(info: impl Into<String>) -> Judgement {
    Some(Err(Verdict::new(Status::L7Status).quote(&info.into())))
}

/// Not an answer of this protocol, or one that cannot be used.
pub(super) fn invalid(info: impl Into<String>) -> Judgement {
    Some(Err(Verdict::new(Status::L7Response).quote(&info.into())))
}

/// The first line, up to a NUL.
pub(super) fn first_line(bytes: &[u8]) -> String {
    let line = bytes.split(|byte| matches!(byte, 0 | b'\r' | b'\n')).next().unwrap_or_default();
    String::from_utf8_lossy(line).into_owned()
}
