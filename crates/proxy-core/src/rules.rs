//! Rules at work: one list after the other, one rule after the other. A list can stop in its middle
//! to wait for bytes, and goes on where it stopped, or starts over (`starts_over`).

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use balance::stick::Data;
use findings::source::Span;
use haproxy_cfg::model::action::{Action, AuthRequest, Message, Refused, Reply, Rule, Set};
use haproxy_cfg::model::{Proxy, When};
use http::Head;
use proxy_io::clock::{self, Millis};
use proxy_transport::transport::Disconnect;
use sample::inputs::{Bytes, Inputs, Overrides, ProcessView as _, Tracked};
use sample::record::RuleError;
use sample::variables::Conditions;
use sample::{Condition, Expression, Format, Found, Holds, Needs, Series, Value};

use crate::body::bandwidth::Brake;
use crate::filters::{cache, script};
use crate::session::connection::ClientProtocol;
use crate::state::log::level;
use crate::state::{ProxyState, World, count};
use crate::txn::local_response::{self, Body};
use crate::txn::{Opening, Rewriting, Stage, Transaction, size, time};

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
    /// The session goes on as HTTP.
    Http(Option<ClientProtocol>),
    /// The metrics are wanted.
    Prometheus,
    /// The next rule comes after so many milliseconds.
    Pause(Millis),
    /// An agent is to get a group of messages: the engine and the group.
    SendGroup(&'a str, &'a str),
    /// The client is to be told of [`Transaction::hints`].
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
    fn is_final(&self) -> bool {
        use Verdict::{Answer, Pass, Prometheus, Reject, Service, Tarpit};
        matches!(self, Pass | Answer { .. } | Reject(_) | Tarpit(_) | Prometheus | Service(_))
    }
}

/// The bytes that rules can look at.
#[derive(Clone, Copy, Debug, Default)]
pub struct Received<'a> {
    /// Of the stream, where rules inspect it.
    pub payload: Option<Bytes<'a>>,
    /// Of the message's body.
    pub body: Bytes<'a>,
}

impl<'a> Received<'a> {
    /// What an expression can look at.
    pub(crate) fn inputs(self, txn: &'a Transaction) -> Inputs<'a> {
        let nothing = Bytes { data: &[], complete: true };
        txn.inputs(self.payload.unwrap_or(nothing), self.body)
    }
}

/// Whether a condition holds. What needs bytes that have not come yet, and cannot be waited for, does
/// not hold.
pub fn holds(condition: Option<&Condition>, txn: &Transaction, received: Received<'_>) -> bool {
    condition.is_none_or(|condition| condition.holds(&received.inputs(txn)) == Holds::Yes)
}

/// Whether a line counts.
pub fn applies(when: &When, txn: &Transaction, received: Received<'_>) -> bool {
    applies_in(&mut Series::new(&received.inputs(txn)), when, txn)
}

/// What `take` makes of the first of these lines that counts. With `None` it passes a line over.
pub(crate) fn first_applying<'a, T, U>(
    lines: &'a [T],
    when: impl Fn(&T) -> &When,
    txn: &Transaction,
    received: Received<'_>,
    take: impl FnMut(&'a T) -> Option<U>,
) -> Option<U> {
    if lines.is_empty() {
        return None;
    }
    let inputs = received.inputs(txn);
    let mut series = Series::new(&inputs);
    lines.iter().filter(|&line| applies_in(&mut series, when(line), txn)).find_map(take)
}

fn applies_in<'a>(series: &mut Series<'_, 'a>, when: &'a When, txn: &Transaction) -> bool {
    let applies = when.condition.as_ref().is_none_or(|it| series.holds(it) == Holds::Yes);
    if let Some(trace) = &txn.trace {
        trace.chose(when.place, applies);
    }
    applies
}

/// Text from a format.
pub fn text(format: &Format, txn: &Transaction, received: Received<'_>) -> Vec<u8> {
    let mut out = Vec::new();
    format.render(&received.inputs(txn), &mut out);
    out
}

/// Runs a list from `at` on, which is moved behind the last rule that was looked at.
pub fn run<'a>(
    rules: &'a [Rule],
    at: &mut usize,
    txn: &mut Transaction,
    received: Received<'_>,
) -> Verdict<'a> {
    if *at == 0 {
        // `strict-mode off` holds for its own list.
        txn.rewriting.iter_mut().for_each(|it| it.lenient = false);
    }
    // What a rule answers takes the place of the response.
    let of_response = txn.response.status() != 0;
    let mut normal_forms = None;
    while let Some(rule) = rules.get(*at) {
        let is_awaited = match txn.opening {
            Opening::Unread => rule.needs.intersects(Needs::HEAD),
            Opening::Headed => rule.needs.intersects(Needs::BODY),
            Opening::Settled | Opening::Partial | Opening::Whole | Opening::Answered => false,
        };
        if is_awaited {
            return Verdict::Wait;
        }
        let mut holds = judge(rule, txn, received, &mut normal_forms);
        if holds == Holds::Yes || rule.needs.contains(Needs::SCRIPT) {
            // The action, or a Lua fetch, may change the path.
            normal_forms = None;
        }
        let later = &rules[*at + 1..];
        let action_waits = holds == Holds::Yes && is_early(rule, later, txn, received);
        if action_waits {
            holds = Holds::NotYet;
        }
        if let Some(trace) = &txn.trace {
            trace.judged(rule.place, holds);
        }
        if let Some(verdict) = refusal(txn, of_response, Some(rule)) {
            txn.trace.iter().for_each(|trace| trace.acted(txn, true));
            return verdict;
        }
        match holds {
            Holds::NotYet if action_waits && keeps_place(rule, later) => return Verdict::WaitHere,
            Holds::NotYet => return Verdict::Wait,
            Holds::No => {}
            Holds::Yes => {
                *at += 1;
                let done = act(&rule.action, txn, received);
                let done = refusal(txn, of_response, Some(rule)).or(done);
                if let Some(trace) = &txn.trace {
                    let decides = |it: &Verdict<'_>| it.is_final() && !matches!(it, Verdict::Pass);
                    trace.acted(txn, done.as_ref().is_some_and(decides));
                }
                if done.as_ref().is_some_and(Verdict::is_final) && txn.stage == Stage::Request {
                    txn.overrides.last_rule = Some(rule.place);
                }
                match done {
                    Some(Verdict::Pass) => break,
                    Some(verdict) => return verdict,
                    // Hints that follow each other are told together.
                    None if matches!(rule.action, Action::EarlyHint(..))
                        && !rules.get(*at).is_some_and(goes_along) =>
                    {
                        return Verdict::Hint;
                    }
                    None => continue,
                }
            }
        }
        *at += 1;
    }
    *at = rules.len();
    Verdict::Pass
}

/// Whether a rule applies. If the path is not in normal form, a rule that refuses applies if it matches any form, and a rule
/// that allows only if it matches all. `forms` keeps the normal forms for the next rule.
fn judge(
    rule: &Rule,
    txn: &Transaction,
    received: Received<'_>,
    forms: &mut Option<Vec<Vec<u8>>>,
) -> Holds {
    let Some(condition) = &rule.condition else { return Holds::Yes };
    let inputs = received.inputs(txn);
    if !(controls_access(rule) && rule.needs.contains(Needs::PATH)) {
        return condition.holds(&inputs);
    }
    match &forms.get_or_insert_with(|| http::url::normal_forms(txn.request.target()))[..] {
        [] => condition.holds(&inputs),
        forms if matches!(rule.action, Action::Allow) => condition.holds_for_all(&inputs, forms),
        forms => condition.holds_for_any(&inputs, forms),
    }
}

fn controls_access(rule: &Rule) -> bool {
    use Action::{Allow, AskService, Authenticate, Deny, Reject, SilentDrop, Tarpit};
    matches!(
        rule.action,
        Allow | Deny(_) | Authenticate(_) | AskService(_) | Reject | SilentDrop { .. } | Tarpit(_)
    )
}

/// Makes the changes that Lua fetches have left to do, and refuses the message if an error has occurred, such as in `rule`.
#[inline]
pub(crate) fn refusal(
    txn: &mut Transaction,
    of_response: bool,
    rule: Option<&Rule>,
) -> Option<Verdict<'static>> {
    script::catch_up(txn);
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

/// Whether a list that begins to wait now starts over afterwards: with more bytes, at their end, or at the `deadline` of
/// `inspect-delay`. So it is in HAProxy. Scripts that find too little count on it, and a server may come up meanwhile.
pub(crate) fn starts_over(deadline: Millis, txn: &Transaction) -> bool {
    // Who only tries a configuration has all bytes at once, and is shown each rule once.
    clock::now() < deadline && txn.trace.is_none()
}

/// Runs a list on a connection of which nothing is read yet, and nothing will be before the next list.
pub fn run_early<'a>(rules: &'a [Rule], at: &mut usize, txn: &mut Transaction) -> Verdict<'a> {
    let payload = Bytes { data: b"", complete: true };
    loop {
        match run(rules, at, txn, Received { payload: Some(payload), ..Received::default() }) {
            // What does not come cannot hold.
            Verdict::Wait => *at += 1,
            verdict => return verdict,
        }
    }
}

/// Whether a list of `tcp-request connection` or `session` would end this connection if it came now. No action is run.
pub(crate) fn would_reject(rules: &[Rule], txn: &Transaction) -> bool {
    rejecting(rules, txn).next().is_some()
}

/// Likewise, but not by a rule that would have ended it in the `old` list too. That one has let it in: it is a limit for
/// newcomers, which this connection itself may have filled. A list of addresses is none: `add acl` has changed it since.
pub(crate) fn would_ban(new: &[Rule], old: &[Rule], txn: &Transaction) -> bool {
    let limits: Vec<_> = rejecting(old, txn).collect();
    let is_listed = |it: &Condition| it.holds_by_addresses(&Received::default().inputs(txn));
    rejecting(new, txn).any(|it| it.is_some_and(is_listed) || !limits.contains(&it))
}

/// The conditions of all rules that would end this connection, up to the first `accept` that holds.
/// One that has an effect is not evaluated again: it has let the connection in.
fn rejecting<'a>(
    rules: &'a [Rule],
    txn: &'a Transaction,
) -> impl Iterator<Item = Option<&'a Condition>> {
    let applies = move |rule: &Rule| holds(rule.condition.as_ref(), txn, Received::default());
    let decides = move |rule: &&Rule| match rule.action {
        Action::Allow => condition_has_effect(rule) || applies(rule),
        Action::Reject | Action::SilentDrop { .. } => !condition_has_effect(rule) && applies(rule),
        _ => false,
    };
    let rules = rules.iter().filter(decides);
    let rules = rules.take_while(|rule| !matches!(rule.action, Action::Allow));
    rules.map(|rule| rule.condition.as_ref())
}

/// Whether its condition changes a counter or a variable, or runs a fetch of Lua.
fn condition_has_effect(rule: &Rule) -> bool {
    rule.condition.as_ref().is_some_and(|it| it.needs().contains(Needs::EFFECT))
}

/// Whether these rules would want the header of another proxy from this client: an `accept` before them may exempt it.
pub(crate) fn would_expect(rules: &[Rule], txn: &Transaction) -> bool {
    let decides = |rule: &&Rule| {
        matches!(rule.action, Action::Allow | Action::ExpectProxy | Action::ExpectNetscaler)
            && holds(rule.condition.as_ref(), txn, Received::default())
    };
    rules.iter().find(decides).is_some_and(|rule| !matches!(rule.action, Action::Allow))
}

/// The counters and tables by which a frontend follows connections from their beginning. One that began with others would
/// escape limits and bans for as long as it is kept.
pub(crate) fn counted_in<'a>(
    front: &'a ProxyState,
    world: &'a World,
) -> impl Iterator<Item = (usize, &'a str, balance::stick::KeyType)> + 'a {
    let rules = front.config.connection_rules.iter().chain(&front.config.session_rules);
    rules.filter_map(|rule| {
        let Action::Track { counter, table, .. } = &rule.action else { return None };
        let name = table.as_deref().unwrap_or(&front.config.name);
        Some((*counter, name, world.tables.get(name)?.settings().kind))
    })
}

/// The counters, keys and tables by which rules would follow this client: conditions, or an `accept` before them, may
/// exempt it.
pub(crate) fn would_track<'a>(
    rules: &'a [Rule],
    txn: &'a Transaction,
) -> impl Iterator<Item = (usize, &'a str, Option<&'a str>)> + 'a {
    let applies = move |rule: &&Rule| {
        matches!(rule.action, Action::Allow | Action::Track { .. })
            && holds(rule.condition.as_ref(), txn, Received::default())
    };
    rules.iter().filter(applies).map_while(|rule| match &rule.action {
        Action::Track { counter, key, table } => Some((*counter, key.text(), table.as_deref())),
        _ => None,
    })
}

/// Whether a frontend gives connections something at their beginning: variables, other addresses, marks. A condition
/// may do so too, as by `src_inc_gpc0`.
pub(crate) fn sets_early(front: &Proxy) -> bool {
    let mut rules = front.connection_rules.iter().chain(&front.session_rules);
    rules.any(|rule| {
        matches!(rule.action, Action::SetVariable(..) | Action::Edit(_) | Action::Script { .. })
            || condition_has_effect(rule)
    })
}

/// The action takes a part of the stream that has not come yet. No later rule need wait for that, so it does itself.
fn is_early(rule: &Rule, later: &[Rule], txn: &Transaction, received: Received<'_>) -> bool {
    if received.payload.is_none_or(|payload| payload.complete) {
        return false;
    }
    // A text can do without it, and clients may be waiting for their server to speak: it waits only where others will.
    let may_wait = |rule: &Rule| rule.needs.intersects(Needs::PAYLOAD | Needs::HEAD);
    if matches!(rule.action, Action::SetVariable(_, Set::Format(_), _))
        && !later.iter().any(may_wait)
    {
        return false;
    }
    let waits = match txn.opening {
        Opening::Partial => Needs::PAYLOAD | Needs::HEAD,
        _ => Needs::PAYLOAD,
    };
    let mut taken = rule.takes.iter().filter(|it| it.needs().intersects(waits));
    taken.any(|it| it.eval(&received.inputs(txn)) == Found::NotYet)
}

/// Whether the list goes on at this rule when its action has waited. In HAProxy it does for `track-sc` and `capture`.
/// Other actions do not wait there: only a later condition makes the list start over.
fn keeps_place(rule: &Rule, later: &[Rule]) -> bool {
    let mut conditions = later.iter().filter_map(|it| it.condition.as_ref());
    matches!(rule.action, Action::Track { .. } | Action::Capture { .. })
        || !conditions.any(|it| it.needs().intersects(Needs::PAYLOAD | Needs::HEAD))
}

/// A hint without a condition goes along with the one before it.
fn goes_along(rule: &Rule) -> bool {
    matches!(rule.action, Action::EarlyHint(..)) && rule.condition.is_none()
}

/// Does one thing. `None`: the next rule.
fn act<'a>(
    action: &'a Action,
    txn: &mut Transaction,
    received: Received<'_>,
) -> Option<Verdict<'a>> {
    let answer = |body, denied| Some(Verdict::Answer { body, denied });
    match action {
        Action::Edit(edit) => {
            if let Err(Refused(status)) = edit.apply(&mut Edited { txn, received }) {
                let body = local_response::error(txn, status);
                return answer(body, true);
            }
        }
        Action::Allow => return Some(Verdict::Pass),
        Action::Deny(reply) => {
            let body = local_response::reply(txn, reply);
            return answer(body, true);
        }
        Action::Return(reply) => {
            let body = local_response::reply(txn, reply);
            return answer(body, false);
        }
        Action::Redirect(redirect) => {
            let body = local_response::redirect(txn, redirect, received)?;
            return answer(Some(body), false);
        }
        Action::Authenticate(realm) => {
            // The proxy whose rule it is.
            let proxy = txn.back.as_ref().unwrap_or(&txn.front);
            let realm = realm.clone().unwrap_or_else(|| proxy.config.name.to_string());
            let body = local_response::authenticate(txn, &realm);
            return answer(body, false);
        }
        Action::Tarpit(reply) => return Some(Verdict::Tarpit(reply)),
        Action::Reject => return Some(Verdict::Reject(Disconnect::Reset)),
        Action::Close => return Some(Verdict::Part),
        Action::SilentDrop { rst_ttl: Some(hops) } => {
            return Some(Verdict::Reject(Disconnect::ResetWithin(*hops)));
        }
        Action::SilentDrop { rst_ttl: None } => return Some(Verdict::Reject(Disconnect::Silent)),
        Action::ExpectProxy => return Some(Verdict::ExpectProxy),
        Action::ExpectNetscaler => return Some(Verdict::ExpectNetscaler),
        Action::SwitchToHttp(protocol) => {
            return Some(Verdict::Http(protocol.as_deref().map(ClientProtocol::only)));
        }
        Action::Prometheus => return Some(Verdict::Prometheus),
        Action::WaitForBody(time, least) => return Some(Verdict::Body(*time, *least)),
        Action::SendGroup(engine, group) => return Some(Verdict::SendGroup(engine, group)),
        Action::Resolve { name, .. } => {
            let name = name.eval(&received.inputs(txn)).value()?;
            return Some(Verdict::Resolve(action, String::from_utf8_lossy(&name.bytes()).into()));
        }
        Action::AskService(service) => return Some(Verdict::Ask(service)),
        Action::Script { .. } => return Some(Verdict::Script(action)),
        Action::Service(name) => return Some(Verdict::Service(name)),

        Action::SetVariable(name, set, when) => {
            let value = match set {
                Set::Format(format) => Value::Text(text(format, txn, received).into()),
                Set::Expression(expression) => match expression.eval(&received.inputs(txn)) {
                    Found::Value(value) => value.into_owned(),
                    // The variable stays as it was.
                    _ => return None,
                },
            };
            if *when != Conditions::default() && !received.inputs(txn).admits(when, name, &value) {
                return None;
            }
            set_variable(txn, name, Some(value));
        }
        Action::UnsetVariable(name) => set_variable(txn, name, None),
        Action::Capture { value, slot, length } => {
            if let Found::Value(value) = value.eval(&received.inputs(txn)) {
                let mut value = value.into_bytes().into_owned();
                let config = &txn.front.config;
                let (declared, slots) = match txn.response.status() {
                    0 => (&config.captured_request, &mut txn.captured_request),
                    _ => (&config.captured_response, &mut txn.captured_response),
                };
                if let Some((slot, declared)) = slots.get_mut(*slot).zip(declared.get(*slot)) {
                    value.truncate(declared.length.min(*length));
                    *slot = Some(value);
                }
            }
        }
        Action::Track { counter, key, table } => {
            track(txn, *counter, key, table.as_deref(), received);
        }
        Action::LimitBandwidth { filter, rate, .. } => {
            let [limit, period] = rate.each_ref().map(|number| {
                let number = Edited { txn: &mut *txn, received }.number(number.as_ref()?)?;
                u64::try_from(number).ok().filter(|number| *number > 0)
            });
            Brake::set(txn, filter.as_ref()?, (limit, period), received);
        }
        // Who only tries a configuration does not wait.
        Action::Pause(_) if txn.trace.is_some() => {}
        Action::Pause(time) => {
            let time = Edited { txn, received }.number(time).and_then(|ms| ms.try_into().ok());
            return Some(Verdict::Pause(time.unwrap_or(0)));
        }
        Action::EarlyHint(name, value) => {
            let value = text(value, txn, received);
            if txn.hints.status() == 0 {
                txn.hints.begin_response(103, b"Early Hints", http::Version::Http11);
            }
            txn.hints.add(name.as_bytes(), &value);
        }
        Action::UseCache(cache) => cache::visit(txn, cache),
        Action::StoreInCache(cache) => cache::store(txn, cache),
    }
    None
}

/// The message that a rule changes.
struct Edited<'a> {
    txn: &'a mut Transaction,
    received: Received<'a>,
}

impl Edited<'_> {
    /// What rules have added to the message.
    fn rewriting(&mut self) -> &mut Rewriting {
        let of_response = self.txn.response.status() != 0;
        &mut self.txn.rewriting[usize::from(of_response)]
    }
}

impl Message for Edited<'_> {
    fn inputs(&self) -> Inputs<'_> {
        self.received.inputs(self.txn)
    }

    fn head(&mut self) -> &mut Head {
        let txn = &mut *self.txn;
        if txn.response.status() == 0 { &mut txn.request } else { &mut txn.response }
    }

    /// With what came of its body a head takes no more than `tune.bufsize`, of which `tune.maxrewrite` bytes are for
    /// rules. What they remove makes room too.
    fn has_room(&mut self, more: usize) -> Result<bool, Refused> {
        /// What HAProxy keeps of a whole message beside its text.
        const MESSAGE: usize = 48;
        if more == 0 {
            return Ok(true);
        }
        let tune = &self.txn.world.config.global.tune;
        let (buffer, reserve) = (tune.buffer - MESSAGE, tune.rewrite);
        let Rewriting { came, added, lenient } = *self.rewriting();
        let added = added + more;
        if added > reserve.saturating_sub(MESSAGE) {
            let body = self.received.body.data.len();
            let head = self.head();
            let wanted = Rewriting::taken(head, size(head)) + more;
            let free = buffer - (came + body).min(buffer.saturating_sub(reserve));
            if wanted > came + free {
                count(&self.txn.front.front.failed_rewrites);
                return if lenient { Ok(false) } else { Err(Refused(500)) };
            }
        }
        self.rewriting().added = added;
        Ok(true)
    }

    fn set_status(&mut self, status: u16, reason: &[u8]) {
        self.head().set_status(status, reason);
        // `http-error` and its kin have noted theirs already.
        if self.txn.record.status != 0 {
            self.txn.record.status = status;
        }
    }

    fn set_strict(&mut self, strict: bool) {
        self.rewriting().lenient = !strict;
    }

    fn set_addresses(&mut self, ends: [Option<SocketAddr>; 2]) {
        self.txn.set_ends(ends);
    }

    fn overrides(&mut self) -> &mut Overrides {
        &mut self.txn.overrides
    }

    fn marks(&mut self) -> &mut (Option<u8>, Option<u32>) {
        &mut self.txn.marks
    }

    fn tracked(&self, counter: usize) -> Option<&Tracked> {
        self.txn.tracked.get(counter)?.as_ref()
    }

    fn now(&self) -> balance::Time {
        time()
    }
}

/// Sets a variable, or forgets it.
pub fn set_variable(
    txn: &mut Transaction,
    name: &sample::variables::Name,
    value: Option<Value<'static>>,
) {
    let process = &txn.world.variables;
    let mut shared;
    let variables = if name.scope == sample::variables::Scope::Process {
        shared = process.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        &mut *shared
    } else {
        txn.variables.get_mut()
    };
    let room = &txn.world.config.global.tune.variables;
    match value {
        Some(value) if !variables.has_room(name, &value, room) => {}
        Some(value) => variables.set(name, value),
        None => variables.unset(name),
    }
}

/// `track-sc`: the counter follows an entry from now on, if it follows none yet.
fn track(
    txn: &mut Transaction,
    counter: usize,
    key: &Expression,
    table: Option<&str>,
    received: Received<'_>,
) {
    let most = txn.world.config.global.tune.stick_counters;
    if counter >= most || txn.tracked.get(counter).is_some_and(Option::is_some) {
        return;
    }
    let table = match table {
        None => txn.back.as_ref().unwrap_or(&txn.front).table.clone(),
        Some(name) => txn.table(name),
    };
    let Some(table) = table else { return };
    let Found::Value(value) = key.eval(&received.inputs(txn)) else { return };
    let Some(key) = value.key(table.settings().kind) else { return };
    if table.track(&key, time()) {
        let of_session = txn.stage != Stage::Request;
        let of_request = txn.record.http && !of_session;
        // In `tcp-request content` it does not count yet: these rules may refuse it.
        if of_request && (received.payload.is_none() || txn.response.status() != 0) {
            table.add(&key, Data::RequestCount, 0, 1, time());
        }
        // Other entries have counted the response before its rules.
        for data in counters_of(txn) {
            table.add(&key, data, 0, 1, time());
        }
        txn.tracked.follow(counter, Tracked { table, key }, of_session);
    }
}

/// What counts the server's answer in a stick table.
pub(crate) fn counters_of(txn: &Transaction) -> impl Iterator<Item = Data> + use<> {
    let (status, codes) = (txn.response.status(), &txn.world.config.global.counted_codes);
    let counts = |which: usize, usual: bool| {
        let last = codes[which].iter().rfind(|(range, _)| range.contains(&status));
        last.map_or(usual, |(_, counts)| *counts)
    };
    let is_error = counts(0, matches!(status, 400..=499));
    let is_failure = counts(1, matches!(status, 500 | 502..=504 | 506..=599));
    let all = [is_error.then_some(Data::ErrorCount), is_failure.then_some(Data::FailureCount)];
    all.into_iter().flatten()
}
