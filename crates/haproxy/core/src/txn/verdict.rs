//! The result of a rule, and what an error in a rule does.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use findings::source::Span;
use haproxy_cfg::model::action::{Action, AuthRequest, BodyAmount, Reply, Rule};
use proxy_io::clock::{self, Millis};
use proxy_transport::sockopt::Disconnect;
use sample::inputs::ProcessView as _;
use sample::record::RuleError;

use super::Transaction;
use super::local_response::{self, Body};
use crate::logger::level;

/// The minimum time between two warnings about errors in rules: any client can cause them.
const WARNING_INTERVAL: Millis = 60_000;

/// Why the evaluation of a list stopped, and what the caller must do next.
#[derive(Debug)]
pub enum Verdict<'a> {
    /// The list is finished, and the session continues.
    Pass,
    /// More bytes are needed.
    Wait,
    /// An action needs more bytes. The list resumes at the same rule.
    WaitHere,
    /// Wait for the body, with this timeout and minimum number of bytes.
    WaitForBody(Option<std::time::Duration>, BodyAmount),
    /// Ask an authorization service whether the request may continue.
    AuthRequest(&'a AuthRequest),
    /// Resolve this name for an [`Action::Resolve`].
    Resolve(&'a Action, String),
    /// End the connection without a response.
    Reject(Disconnect),
    /// Send a local response.
    Respond {
        /// The body. The head is in [`Transaction::response`]. `None`: nothing is sent.
        body: Option<Body>,
        /// Whether the response is a denial, as from `deny`.
        denied: bool,
    },
    /// Send this response after `timeout tarpit`.
    Tarpit(&'a Reply),
    /// A PROXY header must follow.
    ExpectProxy,
    /// NetScaler's header must follow.
    ExpectNetscaler,
    /// Continue the session as HTTP, with this `proto`.
    SwitchToHttp(Option<&'a str>),
    /// Respond with the Prometheus metrics.
    Prometheus,
    /// Wait this many milliseconds before the next rule.
    Pause(Millis),
    /// Send a group of messages to an SPOE agent: the engine and the group.
    SendGroup(&'a str, &'a str),
    /// Send the early hints collected so far.
    SendHints,
    /// Close the server connection and skip the remaining rules. Bytes already received are still forwarded.
    CloseServer,
    /// Run the script of an [`Action::Script`].
    Script(&'a Action),
    /// This service responds.
    Service(&'a Arc<str>),
    /// Resume the list, after hashing the password if that is due.
    Continue,
}

impl Verdict<'_> {
    /// How the connection ends when this is not [`Verdict::Pass`].
    pub fn disconnect(&self) -> Disconnect {
        if let Self::Reject(how) = self { *how } else { Disconnect::Reset }
    }

    /// The rule for which a list waits that has stopped at `index` with this verdict.
    pub(crate) fn waiting_rule<'r>(&self, rules: &'r [Rule], index: usize) -> Option<&'r Rule> {
        match self {
            _ if self.is_final() => None,
            Self::SwitchToHttp(_) => None,
            Self::Wait | Self::WaitHere => rules.get(index),
            _ => rules.get(index.checked_sub(1)?),
        }
    }

    /// Whether the verdict ends the list.
    pub(crate) fn is_final(&self) -> bool {
        use Verdict::{Pass, Prometheus, Reject, Respond, Service, Tarpit};
        matches!(self, Pass | Respond { .. } | Reject(_) | Tarpit(_) | Prometheus | Service(_))
    }
}

/// Denies the message if an evaluation error is pending. `rule` is the rule that caused it, if known.
#[inline]
pub(crate) fn rule_error(
    txn: &mut Transaction,
    is_response: bool,
    rule: Option<&Rule>,
) -> Option<Verdict<'static>> {
    let error = txn.record.rule_error.take()?;
    // The server has executed the request: a failed script that only edits the response must not withhold it.
    if is_response && matches!(error, RuleError::Script) && !rule.is_some_and(controls_access) {
        return None;
    }
    warn_of_error(txn, error, rule.map(|it| it.span));
    let status = match error {
        _ if is_response => 502,
        RuleError::Password => 503,
        _ => 500,
    };
    let body = local_response::error(txn, status);
    // An error in the format of that page changes nothing.
    txn.record.rule_error.set(None);
    Some(Verdict::Respond { body, denied: true })
}

/// Logs why traffic is refused.
#[cold]
fn warn_of_error(txn: &Transaction, error: RuleError, span: Option<Span>) {
    static DUE: AtomicU64 = AtomicU64::new(0);
    let cause = match error {
        RuleError::Regex => "a regular expression took too many steps",
        RuleError::FrameSize => {
            "an SPOE message does not fit into a frame, and its agent has no 'option set-on-error'"
        }
        RuleError::Password => "its password was not hashed, because too many others are waiting",
        RuleError::PathForms => "its path is long, and servers could read it in too many ways",
        // The failure has a log line of its own.
        RuleError::Script => return,
    };
    let now = clock::now();
    let next = |due| (now >= due).then_some(now + WARNING_INTERVAL);
    if DUE.fetch_update(Ordering::Relaxed, Ordering::Relaxed, next).is_err() {
        return;
    }
    let line = span.and_then(|span| txn.generation.line(span));
    let line = line.map(|(file, line)| format!(" at {file}:{line}")).unwrap_or_default();
    let text = format!("Proxy {} refused a request{line}: {cause}.", txn.front.config.name);
    log::warn!("{text}");
    txn.generation.logger().process_event(&txn.generation.config.global, level::WARNING, &text);
}

pub(crate) fn controls_access(rule: &Rule) -> bool {
    rule.refuses() || matches!(rule.action, Action::Allow | Action::AuthRequest(_))
}
