//! Evaluates a list of rules and applies their actions. Evaluation stops with a `Verdict` when a rule must wait. The
//! caller then resumes the list at that rule, or restarts it (`restarts_after_wait`).

use std::net::SocketAddr;

use haproxy_cfg::model::action::{Action, Message, Refused, Rule, Set};
use http::Head;
use proxy_io::clock::{self, Millis};
use proxy_select::stick::Data;
use proxy_transport::sockopt::Disconnect;
use sample::inputs::{Inputs, Overrides, Tracked};
use sample::variables::Conditions;
use sample::{Expression, Found, Holds, Needs};

use crate::body::bandwidth::BandwidthLimiter;
use crate::filters::script::{action, check_rule_error};
use crate::filters::{cache, password};
use crate::state::{count, time};
use crate::txn::accounting::status_counters;
use crate::txn::conditions::{Received, set_variable, text};
use crate::txn::verdict::Verdict;
use crate::txn::{InspectState, Rewriting, Stage, Transaction, local_response, path_forms, size};

/// Runs a list from `index` until a rule has a verdict. Leaves `index` at the rule where the list resumes.
pub fn run<'a>(
    rules: &'a [Rule],
    index: &mut usize,
    txn: &mut Transaction,
    received: Received<'_>,
) -> Verdict<'a> {
    if *index == 0 {
        // `strict-mode off` applies only to its own list.
        txn.rewriting.iter_mut().for_each(|it| it.lenient = false);
    }
    // Read this first: a rule's local response replaces the server's.
    let is_response = txn.response.status() != 0;
    let mut has_current_forms = false;
    while let Some(rule) = rules.get(*index) {
        let is_awaited = match txn.inspect_state {
            InspectState::Unparsed => rule.needs.intersects(Needs::HEAD),
            InspectState::HeadComplete => rule.needs.intersects(Needs::BODY),
            InspectState::Settled
            | InspectState::PartialHead
            | InspectState::RequestComplete
            | InspectState::ResponseBodyPending => false,
        };
        if is_awaited {
            return Verdict::Wait;
        }
        if !has_current_forms && rule.needs.contains(Needs::PATH) && path_forms::apply_to(rule) {
            path_forms::update(txn);
            has_current_forms = true;
        }
        let (mut holds, assignment) = path_forms::evaluate(rule, txn, received);
        if rule.needs.contains(Needs::PASSWORD) && password::has_interrupted(txn) {
            return Verdict::Continue;
        }
        if holds == Holds::Yes || rule.needs.contains(Needs::SCRIPT) {
            // The action, or a Lua fetch, may change the path.
            has_current_forms = false;
        }
        let later = &rules[*index + 1..];
        let action_waits =
            holds == Holds::Yes && action_needs_more_data(rule, later, txn, received);
        if action_waits {
            holds = Holds::NotYet;
        }
        if let Some(trace) = &txn.trace {
            trace.record_condition(rule.span, holds);
        }
        if let Some(verdict) = check_rule_error(txn, is_response, Some(rule)) {
            txn.trace.iter().for_each(|trace| trace.record_action(txn, true));
            return verdict;
        }
        match holds {
            Holds::NotYet if action_waits && resumes_at_same_rule(rule, later) => {
                return Verdict::WaitHere;
            }
            Holds::NotYet => return Verdict::Wait,
            Holds::No => path_forms::assign(txn, rule, assignment),
            Holds::Yes => {
                *index += 1;
                let outcome = apply_action(&rule.action, txn, received);
                path_forms::assign(txn, rule, assignment);
                let outcome = check_rule_error(txn, is_response, Some(rule)).or(outcome);
                if let Some(trace) = &txn.trace {
                    let decides = |it: &Verdict<'_>| it.is_final() && !matches!(it, Verdict::Pass);
                    trace.record_action(txn, outcome.as_ref().is_some_and(decides));
                }
                if outcome.as_ref().is_some_and(Verdict::is_final) && txn.stage == Stage::Request {
                    txn.overrides.last_rule = Some(rule.span);
                }
                match outcome {
                    Some(Verdict::Pass) => break,
                    Some(verdict) => return verdict,
                    // Consecutive hints are sent in one response.
                    None if matches!(rule.action, Action::EarlyHint(..))
                        && !rules.get(*index).is_some_and(is_unconditional_hint) =>
                    {
                        return Verdict::SendHints;
                    }
                    // The action may have changed the credentials.
                    None if password::is_due(txn) => return Verdict::Continue,
                    None => continue,
                }
            }
        }
        *index += 1;
    }
    *index = rules.len();
    Verdict::Pass
}

/// Whether a list that starts waiting now restarts afterwards: on more bytes, at the end of input, or at the `deadline`
/// of `inspect-delay`. HAProxy does this. Scripts that find too few bytes rely on it, and a server may come up
/// meanwhile.
pub(crate) fn restarts_after_wait(deadline: Millis, txn: &Transaction) -> bool {
    // A dry run has all bytes at once, and shows each rule once.
    clock::now() < deadline && txn.trace.is_none()
}

/// Runs a list that cannot wait: `tcp-request connection`, `tcp-request session` or `http-after-response`. A rule that needs
/// bytes which have not arrived does not match, and a Lua action must not yield.
pub(crate) fn run_without_waiting<'a>(
    rules: &'a [Rule],
    index: &mut usize,
    txn: &mut Transaction,
    received: Received<'_>,
) -> Verdict<'a> {
    while *index < rules.len() {
        let verdict = match run(rules, index, txn, received) {
            Verdict::Script(action) => action::run_without_waiting(action, txn, received),
            verdict => verdict,
        };
        match verdict {
            Verdict::Wait => *index += 1,
            Verdict::Continue => {}
            verdict => return verdict,
        }
    }
    Verdict::Pass
}

/// The 103 response that `early-hint` rules are building. An extension of the transaction.
#[derive(Default)]
struct Hints(Head);

/// Takes the 103 response that [`Verdict::SendHints`] announces.
pub(crate) fn take_hints(txn: &mut Transaction) -> Head {
    txn.extensions.take::<Hints>().map(|hints| hints.0).unwrap_or_default()
}

/// Whether the action reads stream bytes that have not arrived. It must wait for them itself, because there may be no
/// later rule that waits.
fn action_needs_more_data(
    rule: &Rule,
    later: &[Rule],
    txn: &Transaction,
    received: Received<'_>,
) -> bool {
    if received.payload.is_none_or(|payload| payload.complete) {
        return false;
    }
    // A format can do without the bytes, and the client may be waiting for the server to send first. So it waits only
    // if a later rule will.
    let may_wait = |rule: &Rule| rule.needs.intersects(Needs::PAYLOAD | Needs::HEAD);
    if matches!(rule.action, Action::SetVariable(_, Set::Format(_), _))
        && !later.iter().any(may_wait)
    {
        return false;
    }
    let waits = match txn.inspect_state {
        InspectState::PartialHead => Needs::PAYLOAD | Needs::HEAD,
        _ => Needs::PAYLOAD,
    };
    let mut taken = rule.expressions.iter().filter(|it| it.needs().intersects(waits));
    taken.any(|it| it.eval(&received.inputs(txn)) == Found::NotYet)
}

/// Whether the list resumes at this rule after its action has waited. In HAProxy it does for `track-sc` and `capture`.
/// Other actions do not wait there: only a later condition restarts the list.
fn resumes_at_same_rule(rule: &Rule, later: &[Rule]) -> bool {
    let mut conditions = later.iter().filter_map(|it| it.condition.as_ref());
    matches!(rule.action, Action::Track { .. } | Action::Capture { .. })
        || !conditions.any(|it| it.needs().intersects(Needs::PAYLOAD | Needs::HEAD))
}

/// Whether a rule is an `early-hint` without a condition, which is sent together with the previous hint.
fn is_unconditional_hint(rule: &Rule) -> bool {
    matches!(rule.action, Action::EarlyHint(..)) && rule.condition.is_none()
}

/// Applies one action. `None`: continue with the next rule.
fn apply_action<'a>(
    action: &'a Action,
    txn: &mut Transaction,
    received: Received<'_>,
) -> Option<Verdict<'a>> {
    let respond = |body, denied| Some(Verdict::Respond { body, denied });
    match action {
        Action::Edit(edit) => {
            if let Err(Refused(status)) = edit.apply(&mut EditedMessage { txn, received }) {
                let body = local_response::error(txn, status);
                return respond(body, true);
            }
        }
        Action::Allow => return Some(Verdict::Pass),
        Action::Deny(reply) => {
            let body = local_response::reply(txn, reply);
            return respond(body, true);
        }
        Action::Return(reply) => {
            let body = local_response::reply(txn, reply);
            return respond(body, false);
        }
        Action::Redirect(redirect) => {
            let body = local_response::redirect(txn, redirect, received)?;
            return respond(Some(body), false);
        }
        Action::Authenticate(realm) => {
            // The proxy that owns the rule.
            let proxy = txn.back.as_ref().unwrap_or(&txn.front);
            let realm = realm.clone().unwrap_or_else(|| proxy.config.name.to_string());
            let body = local_response::authenticate(txn, &realm);
            return respond(body, false);
        }
        Action::Tarpit(reply) => return Some(Verdict::Tarpit(reply)),
        Action::Reject => return Some(Verdict::Reject(Disconnect::Reset)),
        Action::Close => return Some(Verdict::CloseServer),
        Action::SilentDrop { rst_ttl: Some(hops) } => {
            return Some(Verdict::Reject(Disconnect::ResetWithin(*hops)));
        }
        Action::SilentDrop { rst_ttl: None } => return Some(Verdict::Reject(Disconnect::Silent)),
        Action::ExpectProxy => return Some(Verdict::ExpectProxy),
        Action::ExpectNetscaler => return Some(Verdict::ExpectNetscaler),
        Action::SwitchToHttp(protocol) => {
            return Some(Verdict::SwitchToHttp(protocol.as_deref()));
        }
        Action::Prometheus => return Some(Verdict::Prometheus),
        Action::WaitForBody(time, amount) => {
            return Some(Verdict::WaitForBody(*time, *amount));
        }
        Action::SendGroup(engine, group) => return Some(Verdict::SendGroup(engine, group)),
        Action::Resolve { name, .. } => {
            let name = name.eval(&received.inputs(txn)).value()?;
            return Some(Verdict::Resolve(action, String::from_utf8_lossy(&name.bytes()).into()));
        }
        Action::AuthRequest(service) => return Some(Verdict::AuthRequest(service)),
        Action::Script { .. } => return Some(Verdict::Script(action)),
        Action::Service(name) => return Some(Verdict::Service(name)),

        Action::SetVariable(name, set, when) => {
            let value = path_forms::value_of(set, &received.inputs(txn))?;
            if *when != Conditions::default() && !received.inputs(txn).admits(when, name, &value) {
                return None;
            }
            set_variable(txn, name, Some(value));
        }
        Action::Log(action) => {
            txn.record_progress();
            txn.log_rule(action, received);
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
                let number = EditedMessage { txn: &mut *txn, received }.number(number.as_ref()?)?;
                u64::try_from(number).ok().filter(|number| *number > 0)
            });
            BandwidthLimiter::set(txn, filter.as_ref()?, (limit, period), received);
        }
        // A dry run does not wait.
        Action::Pause(_) if txn.trace.is_some() => {}
        Action::Pause(time) => {
            let time =
                EditedMessage { txn, received }.number(time).and_then(|ms| ms.try_into().ok());
            return Some(Verdict::Pause(time.unwrap_or(0)));
        }
        Action::EarlyHint(name, value) => {
            let value = text(value, txn, received);
            let Hints(hints) = txn.extensions.get_or_default();
            if hints.status() == 0 {
                hints.begin_response(103, b"Early Hints", http::Version::Http11);
            }
            hints.add(name.as_bytes(), &value);
        }
        Action::UseCache(cache) => cache::look_up(txn, cache),
        Action::StoreInCache(cache) => cache::store(txn, cache),
    }
    None
}

/// The message that a rule changes.
struct EditedMessage<'a> {
    txn: &'a mut Transaction,
    received: Received<'a>,
}

impl EditedMessage<'_> {
    /// What rules have added to the message.
    fn rewriting(&mut self) -> &mut Rewriting {
        let is_response = self.txn.response.status() != 0;
        &mut self.txn.rewriting[usize::from(is_response)]
    }
}

impl Message for EditedMessage<'_> {
    fn inputs(&self) -> Inputs<'_> {
        self.received.inputs(self.txn)
    }

    fn head(&mut self) -> &mut Head {
        let txn = &mut *self.txn;
        if txn.response.status() == 0 { &mut txn.request } else { &mut txn.response }
    }

    /// A head and the received part of its body must fit in `tune.bufsize`, of which `tune.maxrewrite` bytes are
    /// reserved for rules. Headers that rules remove also free space.
    fn has_room(&mut self, more: usize) -> Result<bool, Refused> {
        /// The bytes that HAProxy stores for each message in addition to its text.
        const MESSAGE_OVERHEAD: usize = 48;
        if more == 0 {
            return Ok(true);
        }
        let tune = &self.txn.generation.config.global.tune;
        let (buffer, reserve) = (tune.buffer - MESSAGE_OVERHEAD, tune.rewrite);
        let Rewriting { original_size, added, .. } = *self.rewriting();
        let added = added + more;
        if added > reserve.saturating_sub(MESSAGE_OVERHEAD) {
            let body = self.received.body.data.len();
            let head = self.head();
            let wanted = Rewriting::buffer_usage(head, size(head)) + more;
            let free = buffer - (original_size + body).min(buffer.saturating_sub(reserve));
            if wanted > original_size + free {
                return self.fail_rewrite().map(|()| false);
            }
        }
        self.rewriting().added = added;
        Ok(true)
    }

    fn fail_rewrite(&mut self) -> Result<(), Refused> {
        count(&self.txn.front.front.failed_rewrites);
        if self.rewriting().lenient { Ok(()) } else { Err(Refused(500)) }
    }

    fn set_status(&mut self, status: u16, reason: &[u8]) {
        self.head().set_status(status, reason);
        // `http-error` and similar keywords have already recorded their status.
        if self.txn.record.status != 0 {
            self.txn.record.status = status;
        }
    }

    fn set_strict(&mut self, strict: bool) {
        self.rewriting().lenient = !strict;
    }

    fn set_addresses(&mut self, addresses: [Option<SocketAddr>; 2]) {
        self.txn.set_addresses(addresses);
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

    fn now(&self) -> proxy_select::Time {
        time()
    }
}

/// `track-sc`: makes the counter track an entry, unless it already tracks one.
fn track(
    txn: &mut Transaction,
    counter: usize,
    key: &Expression,
    table: Option<&str>,
    received: Received<'_>,
) {
    let max_counters = txn.generation.config.global.tune.stick_counters;
    if counter >= max_counters || txn.tracked.get(counter).is_some_and(Option::is_some) {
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
        let is_session_scoped = txn.stage != Stage::Request;
        let is_request_scoped = txn.record.http && !is_session_scoped;
        // In `tcp-request content` the request is not counted yet: these rules may refuse it.
        if is_request_scoped && (received.payload.is_none() || txn.response.status() != 0) {
            table.add(&key, Data::RequestCount, 0, 1, time());
        }
        // Other entries have counted the response before its rules.
        for data in status_counters(txn) {
            table.add(&key, data, 0, 1, time());
        }
        txn.tracked.track(counter, Tracked { table, key }, is_session_scoped);
    }
}
