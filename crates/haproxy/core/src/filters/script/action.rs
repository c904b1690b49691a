//! Lua actions, such as `http-request lua.name`.

use std::future::poll_fn;
use std::io;
use std::ops::ControlFlow;

use haproxy_cfg::model::action::Action;
use http::Version;
use lua::{Datum, Driven, Kind, Step};
use proxy_io::buffer::Buffer;
use proxy_io::clock;
use proxy_io::thread::current_number;
use proxy_transport::transport::Transport;
use sample::record::RuleError;

use super::host::{ScriptContext, Subject};
use super::wait::Waits;
use super::{check_rule_error, log_error, store_priv, take_priv};
use crate::state::sessions::Timer;
use crate::txn::conditions::Received;
use crate::txn::local_response::{self, Body};
use crate::txn::verdict::Verdict;
use crate::txn::{InspectState, Transaction};

/// The delay before a yielding action runs again, unless it sets a wake time.
const DEFAULT_WAKE_TIME: clock::Millis = 1000;
/// The error for an action that is aborted at [`Inspection::deadline`].
const INSPECT_DELAY_EXPIRED: &str = "still waiting when 'inspect-delay' expired";

/// The changes that an action has made to the channels of its connection.
#[derive(Debug, Default)]
pub(crate) struct ChannelChanges {
    /// The bytes under inspection, if the action has changed them.
    pub edited: Option<Vec<u8>>,
    /// Bytes to send ahead of those: to the server, and to the client.
    pub sent: [Vec<u8>; 2],
    /// The action got a read error from the client's connection. To the next reader, that looks like a normal EOF.
    pub is_broken: bool,
}

/// What an action gets from `tcp-request content` and `tcp-response content`, but not from HTTP rules.
#[derive(Default)]
pub(crate) struct Inspection<'s> {
    /// The connection from which more bytes can be read.
    pub stream: Option<&'s mut Transport>,
    /// The end of `inspect-delay`: the action waits for nothing beyond it.
    pub deadline: Option<clock::Millis>,
}

impl Inspection<'_> {
    /// Sends the action's output to the client. If this is cancelled, the rest stays in `text`.
    async fn send(&mut self, text: &mut Vec<u8>) -> io::Result<()> {
        let Some(stream) = self.stream.as_mut() else { return Ok(()) };
        while !text.is_empty() {
            let sent = poll_fn(|context| stream.poll_send(context, text.as_slice(), b"")).await?;
            text.drain(..sent);
        }
        poll_fn(|context| stream.poll_flush(context)).await
    }

    /// Appends the next input to the bytes under inspection. `false`: there is no more.
    async fn read_more(
        &mut self,
        txn: &Transaction,
        received: Received<'_>,
        changes: &mut ChannelChanges,
    ) -> bool {
        // The client may send nothing more until it has a response.
        if txn.trace.is_none() && self.send(&mut changes.sent[1]).await.is_err() {
            return false;
        }
        let known = changes.edited.as_deref().unwrap_or(received.payload.unwrap_or_default().data);
        let may_read =
            txn.trace.is_none() && known.len() < txn.generation.config.global.tune.buffer;
        let Some(stream) = self.stream.as_mut().filter(|_| may_read) else { return false };
        // The total must fit into the buffer that it goes back to.
        let mut all = Buffer::default();
        all.replace(known);
        let read = all.fill(*stream).await;
        changes.is_broken |= read.is_err();
        if !matches!(read, Ok(1..)) {
            return false;
        }
        changes.edited = Some(all.bytes().to_vec());
        true
    }

    /// Keeps reading input while the action waits for something else.
    async fn read_during<T>(
        &mut self,
        mut waiting: impl Future<Output = T> + Unpin,
        (txn, received): (&Transaction, Received<'_>),
        changes: &mut ChannelChanges,
    ) -> T {
        loop {
            tokio::select! {
                biased;
                done = &mut waiting => return done,
                true = self.read_more(txn, received, changes) => {}
            }
        }
    }
}

/// Runs an action until it returns a verdict.
pub(crate) async fn run(
    action: &Action,
    txn: &mut Transaction,
    received: Received<'_>,
    timer: &mut Timer,
    changes: &mut ChannelChanges,
    inspection: Inspection<'_>,
) -> Verdict<'static> {
    let of_response = txn.response.status() != 0;
    let verdict = run_to_verdict(action, txn, received, timer, changes, inspection).await;
    check_rule_error(txn, of_response, None).unwrap_or(verdict)
}

async fn run_to_verdict(
    action: &Action,
    txn: &mut Transaction,
    received: Received<'_>,
    timer: &mut Timer,
    changes: &mut ChannelChanges,
    mut inspection: Inspection<'_>,
) -> Verdict<'static> {
    let Action::Script { name, arguments, proxy } = action else { return Verdict::Continue };
    loop {
        let Some(scripts) = txn.generation.config.global.scripts.as_ref() else {
            return Verdict::Continue;
        };
        let Some(run) = scripts.start(Kind::Action, name, current_number()) else {
            report_failure(txn, name, "it cannot be started");
            return Verdict::Continue;
        };
        let mut wake_time = None;
        let subject = (&mut *txn, received);
        let results = (&mut wake_time, &mut *changes);
        let running = run.drive(async |run| {
            drive_action(
                run,
                (name, arguments, proxy.as_deref()),
                subject,
                timer,
                results,
                &mut inspection,
            )
            .await
        });
        let code = match running.await {
            Outcome::Code(code) => code,
            Outcome::Reply(reply) => {
                let body = reply.and_then(|reply| self::reply(txn, &reply));
                return Verdict::Respond { body, denied: false };
            }
        };
        let response = txn.response.status() != 0;
        let (status, denied) = match code {
            // `act.STOP` and `act.DONE` end the list of rules, not the request.
            1 | 4 => return Verdict::Pass,
            // `act.YIELD`: run the same rule again.
            2 => {
                let deadline = inspection.deadline.unwrap_or(clock::NEVER);
                if clock::now() >= deadline {
                    report_failure(txn, name, INSPECT_DELAY_EXPIRED);
                    return Verdict::Continue;
                }
                // Let other tasks run: the script may be waiting for one of them.
                tokio::task::yield_now().await;
                let wake_at = deadline.min(clock::now() + wake_time.unwrap_or(DEFAULT_WAKE_TIME));
                if timer.within(wake_at, inspection.read_more(txn, received, changes)).await
                    == Ok(false)
                {
                    timer.until(wake_at).await;
                }
                if timer.cancellation().is_some() {
                    return Verdict::Respond { body: None, denied: false };
                }
                continue;
            }
            3 => (if response { 502 } else { 500 }, false),
            6 => return Verdict::Respond { body: None, denied: false },
            5 => (if response { 502 } else { 403 }, true),
            7 => (if response { 502 } else { 400 }, false),
            _ => return Verdict::Continue,
        };
        return Verdict::Respond { body: local_response::error(txn, status), denied };
    }
}

/// Runs an action of `http-after-response`, which cannot wait.
pub(crate) fn run_without_waiting(
    action: &Action,
    txn: &mut Transaction,
    received: Received<'_>,
) -> Verdict<'static> {
    let Action::Script { name, arguments, proxy } = action else { return Verdict::Continue };
    let generation = std::sync::Arc::clone(&txn.generation);
    let Some(scripts) = &generation.config.global.scripts else { return Verdict::Continue };
    let Some(mut run) = scripts.start(Kind::Action, name, current_number()) else {
        return Verdict::Continue;
    };
    run.disable_yield();
    let args = initial_args(arguments, txn);
    let mut priv_value = take_priv(&txn.plain_inputs());
    let mut context = ScriptContext::new(&generation, Subject::Rule(txn, received));
    context.of_response = true;
    context.proxy = proxy.as_deref();
    let step = run.step(&mut context, &mut priv_value, args);
    store_priv(&txn.plain_inputs(), priv_value);
    let outcome = Outcome::of(step, txn, name).break_value().unwrap_or_else(|| {
        report_failure(txn, name, "yield not allowed");
        Outcome::Code(0)
    });
    if let Some(refused) = check_rule_error(txn, false, None) {
        return refused;
    }
    let body = match outcome {
        Outcome::Code(1 | 4) => return Verdict::Pass,
        Outcome::Code(3 | 5 | 7) => local_response::error(txn, 500),
        Outcome::Code(6) => None,
        Outcome::Code(_) => return Verdict::Continue,
        Outcome::Reply(it) => it.and_then(|it| reply(txn, &it)),
    };
    Verdict::Respond { body, denied: false }
}

/// The arguments with which a run starts.
fn initial_args(arguments: &[String], txn: &Transaction) -> Vec<Datum> {
    let arguments = arguments.iter().map(|text| Datum::from(&*sample::raw::show(text.as_bytes())));
    std::iter::once(txn.record.http.into()).chain(arguments).collect()
}

/// How a run ended.
enum Outcome {
    /// With a code of the `act` class.
    Code(i64),
    /// The request ends, with this response or without one.
    Reply(Option<Datum>),
}

impl Outcome {
    /// Breaks if the run ends with this step; a failure is logged.
    fn of(step: Step, txn: &Transaction, name: &str) -> ControlFlow<Self, Step> {
        let code = |value: Option<&Datum>| Self::Code(value.and_then(Datum::int).unwrap_or(0));
        ControlFlow::Break(match step {
            Step::Done(values) => code(values.last()),
            Step::Wait(operation, values) if operation == "done" => code(values.first()),
            Step::Wait(operation, _) if operation == "close" => Self::Reply(None),
            Step::Wait(operation, mut values) if operation == "reply" => Self::Reply(values.pop()),
            Step::Failed(error) => {
                report_failure(txn, name, &error);
                Self::Code(0)
            }
            Step::Wait(..) | Step::Yield => return ControlFlow::Continue(step),
        })
    }
}

async fn drive_action(
    mut run: Driven<'_>,
    (name, arguments, proxy): (&str, &[String], Option<&str>),
    (txn, received): (&mut Transaction, Received<'_>),
    timer: &mut Timer,
    (wake_time, changes): (&mut Option<clock::Millis>, &mut ChannelChanges),
    inspection: &mut Inspection<'_>,
) -> Outcome {
    let mut waits = Waits::default();
    let mut resume_args = initial_args(arguments, txn);
    loop {
        // The head of a request may have arrived while the script waited.
        if txn.inspect_state == InspectState::Unparsed
            && let Some(bytes) = &changes.edited
        {
            txn.parse_leading_request(bytes);
        }
        let generation = std::sync::Arc::clone(&txn.generation);
        let mut priv_value = take_priv(&txn.plain_inputs());
        let subject = Subject::Rule(txn, received);
        let mut context = ScriptContext::new(&generation, subject);
        context.of_response = name.starts_with("tcp-res") || name.starts_with("http-res");
        context.proxy = proxy;
        context.changes = std::mem::take(changes);
        let step = run.step(&mut context, &mut priv_value, resume_args);
        *wake_time = context.wake_time.or(*wake_time);
        *changes = context.changes;
        store_priv(&txn.plain_inputs(), priv_value);
        resume_args = match Outcome::of(waits.observe(step), txn, name) {
            ControlFlow::Break(outcome) => return outcome,
            ControlFlow::Continue(Step::Wait(operation, values)) => match &*operation {
                "more" => {
                    let deadline = inspection.deadline.unwrap_or_default();
                    let more =
                        timer.within(deadline, inspection.read_more(txn, received, changes)).await;
                    vec![(more == Ok(true)).into()]
                }
                // A dry run neither waits nor contacts other hosts.
                _ if txn.skip_in_dry_run() => return Outcome::Code(0),
                _ => {
                    let deadline = inspection.deadline.unwrap_or(clock::NEVER);
                    let waiting = waits.perform(&operation, &values);
                    let waiting = inspection.read_during(waiting, (txn, received), changes);
                    match timer.within(deadline, waiting).await {
                        Ok(result) => result,
                        Err(_) if timer.cancellation().is_some() => return Outcome::Reply(None),
                        Err(_) => {
                            report_failure(txn, name, INSPECT_DELAY_EXPIRED);
                            return Outcome::Code(0);
                        }
                    }
                }
            },
            ControlFlow::Continue(_) => {
                tokio::task::yield_now().await;
                Vec::new()
            }
        };
    }
}

/// Logs why an action has failed. A request action may enforce access control, so the request is refused.
fn report_failure(txn: &Transaction, name: &str, error: &str) {
    if name.starts_with("http-req") || name.starts_with("tcp-req") {
        txn.record.rule_error.set(Some(RuleError::Script));
    }
    // The name is prefixed with the kind of rule.
    let name = name.rsplit(' ').next().unwrap_or_default();
    log_error(&txn.generation, &format!("Lua function '{name}': {error}."));
}

/// Starts the head of a script's response. A status that cannot be final, such as a `100` that the script has copied,
/// must not become a success.
pub(super) fn start_response(
    head: &mut http::Head,
    status: Option<&Datum>,
    reason: Option<&Datum>,
) {
    let (status, reason) = match u16::try_from(status.and_then(Datum::int).unwrap_or(200)) {
        Ok(status @ 200..=599) => (status, reason.and_then(Datum::as_text)),
        _ => (500, None),
    };
    let reason = reason.unwrap_or_else(|| http::reason(status).as_bytes().into());
    head.begin_response(status, &reason, Version::Http11);
}

/// Builds the response of `txn:done`: puts its head into [`Transaction::response`], and returns its body.
pub(super) fn reply(txn: &mut Transaction, reply: &Datum) -> Option<Body> {
    if !txn.record.http {
        return None;
    }
    let body = reply.get("body").and_then(Datum::text).unwrap_or_default();
    let head = &mut txn.response;
    start_response(head, reply.get("status"), reply.get("reason"));
    for (name, values) in reply.get("headers").into_iter().flat_map(Datum::entries) {
        let Some(name) = name.text() else { continue };
        for value in values.entries().iter().filter_map(|(_, value)| value.text()) {
            head.add(&name, &value);
        }
    }
    Some(body)
}
