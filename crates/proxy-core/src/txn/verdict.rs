//! The result of a rule, and what an error in a rule does.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use findings::source::Span;
use haproxy_cfg::model::action::{Action, AuthRequest, Reply, Rule};
use proxy_io::clock::{self, Millis};
use proxy_transport::sockopt::Disconnect;
use sample::inputs::ProcessView as _;
use sample::record::RuleError;

use super::Transaction;
use super::local_response::{self, Body};
use crate::state::log::level;

/// The least time between two warnings about errors in rules: any client can cause them.
const WARNING_PAUSE: Millis = 60_000;

/// What came of a list.
#[derive(Debug)]
pub enum Verdict<'a> {
    /// Go on.
    Pass,
    /// More bytes are needed.
    Wait,
    /// Likewise, by an action: the list does not start over for them.
    WaitHere,
    /// Wait for the body: so long, and for at least so many bytes.
    Body(Option<std::time::Duration>, Option<u64>),
    /// A service is to be asked whether the request may go on.
    Ask(&'a AuthRequest),
    /// This name is to be looked up first, for an [`Action::Resolve`].
    Resolve(&'a Action, String),
    /// The connection ends without an answer.
    Reject(Disconnect),
    /// This answer was denied (`deny`) or is what was asked for. `None`: nothing is sent.
    Answer {
        /// Its head stands in [`Transaction::response`].
        body: Option<Body>,
        /// It is a refusal.
        denied: bool,
    },
    /// This answer comes after `timeout tarpit`.
    Tarpit(&'a Reply),
    /// A PROXY header must follow.
    ExpectProxy,
    /// NetScaler's header must follow.
    ExpectNetscaler,
    /// The session goes on as HTTP, with this `proto`.
    Http(Option<&'a str>),
    /// The metrics are wanted.
    Prometheus,
    /// The next rule comes after so many milliseconds.
    Pause(Millis),
    /// An agent is to get a group of messages: the engine and the group.
    SendGroup(&'a str, &'a str),
    /// The client is to be told of the early hints so far.
    Hint,
    /// The server's connection ends; what came over it goes on, and no further rule counts.
    Part,
    /// A script is to be run: [`Action::Script`].
    Script(&'a Action),
    /// This service answers.
    Service(&'a Arc<str>),
    /// The next rule.
    Go,
}

impl Verdict<'_> {
    /// How the connection ends when this is not [`Verdict::Pass`].
    pub fn disconnect(&self) -> Disconnect {
        if let Self::Reject(how) = self { *how } else { Disconnect::Reset }
    }

    /// No further rule of the list counts.
    pub(crate) fn is_final(&self) -> bool {
        use Verdict::{Answer, Pass, Prometheus, Reject, Service, Tarpit};
        matches!(self, Pass | Answer { .. } | Reject(_) | Tarpit(_) | Prometheus | Service(_))
    }
}

/// Refuses the message if an error has occurred, such as in `rule`.
#[inline]
pub(crate) fn rule_error(
    txn: &mut Transaction,
    of_response: bool,
    rule: Option<&Rule>,
) -> Option<Verdict<'static>> {
    let error = txn.record.rule_error.take()?;
    // The server has carried the request out: a script that only edits the response must not withhold it.
    if of_response && matches!(error, RuleError::Script) && !rule.is_some_and(controls_access) {
        return None;
    }
    warn_of_error(txn, error, rule.map(|it| it.place));
    let body = local_response::error(txn, if of_response { 502 } else { 500 });
    // An error in the format of that page changes nothing.
    txn.record.rule_error.set(None);
    Some(Verdict::Answer { body, denied: true })
}

/// Logs why traffic is refused.
#[cold]
fn warn_of_error(txn: &Transaction, error: RuleError, place: Option<Span>) {
    static DUE: AtomicU64 = AtomicU64::new(0);
    let cause = match error {
        RuleError::Regex => "a regular expression took too many steps",
        RuleError::FrameSize => {
            "an SPOE message does not fit into a frame, and its agent has no 'option set-on-error'"
        }
        // The failure has a log line of its own.
        RuleError::Script => return,
    };
    let now = clock::now();
    let next = |due| (now >= due).then_some(now + WARNING_PAUSE);
    if DUE.fetch_update(Ordering::Relaxed, Ordering::Relaxed, next).is_err() {
        return;
    }
    let line = place.and_then(|place| txn.world.line(place));
    let line = line.map(|(file, line)| format!(" at {file}:{line}")).unwrap_or_default();
    let text = format!("Proxy {} refused a request{line}: {cause}.", txn.front.config.name);
    log::warn!("{text}");
    txn.world.logger().process_event(&txn.world.config.global, level::WARNING, &text);
}

pub(crate) fn controls_access(rule: &Rule) -> bool {
    use Action::{Allow, AskService, Authenticate, Deny, Reject, SilentDrop, Tarpit};
    matches!(
        rule.action,
        Allow | Deny(_) | Authenticate(_) | AskService(_) | Reject | SilentDrop { .. } | Tarpit(_)
    )
}
