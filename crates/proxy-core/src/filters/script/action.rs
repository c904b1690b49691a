//! Lua actions, such as `http-request lua.name`.

use std::future::poll_fn;
use std::io;
use std::ops::ControlFlow;
use std::pin::pin;

use haproxy_cfg::model::action::Action;
use http::Version;
use lua::{Datum, Driven, Kind, Step};
use proxy_io::buffer::Buffer;
use proxy_io::clock;
use proxy_io::thread::here;
use proxy_transport::transport::Stream;
use sample::record::RuleError;

use super::host::{About, Stage};
use super::wait::Waits;
use super::{complain, keep, kept, refusal};
use crate::state::sessions::Timer;
use crate::txn::conditions::Received;
use crate::txn::local_response::{self, Body};
use crate::txn::verdict::Verdict;
use crate::txn::{Opening, Transaction};

/// The delay before a yielding action runs again, unless it sets a wake time.
const AGAIN: clock::Millis = 1000;
/// The error for an action that is aborted at [`Inspection::deadline`].
const TOO_LATE: &str = "still waiting when 'inspect-delay' expired";

/// The changes that an action has made to the channels of its connection.
#[derive(Debug, Default)]
pub(crate) struct Said {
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
    pub stream: Option<&'s mut Stream>,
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
    async fn more(&mut self, txn: &Transaction, received: Received<'_>, said: &mut Said) -> bool {
        // The client may send nothing more until it has a response.
        if txn.trace.is_none() && self.send(&mut said.sent[1]).await.is_err() {
            return false;
        }
        let known = said.edited.as_deref().unwrap_or(received.payload.unwrap_or_default().data);
        let may_read = txn.trace.is_none() && known.len() < txn.world.config.global.tune.buffer;
        let Some(stream) = self.stream.as_mut().filter(|_| may_read) else { return false };
        // The total must fit into the buffer that it goes back to.
        let mut all = Buffer::default();
        all.replace(known);
        let read = all.fill(*stream).await;
        said.is_broken |= read.is_err();
        if !matches!(read, Ok(1..)) {
            return false;
        }
        said.edited = Some(all.bytes().to_vec());
        true
    }

    /// Keeps reading input while the action waits for something else.
    async fn during<T>(
        &mut self,
        mut waiting: impl Future<Output = T> + Unpin,
        (txn, received): (&Transaction, Received<'_>),
        said: &mut Said,
    ) -> T {
        loop {
            tokio::select! {
                biased;
                done = &mut waiting => return done,
                true = self.more(txn, received, said) => {}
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
    said: &mut Said,
    inspection: Inspection<'_>,
) -> Verdict<'static> {
    let of_response = txn.response.status() != 0;
    let verdict = verdict(action, txn, received, timer, said, inspection).await;
    refusal(txn, of_response, None).unwrap_or(verdict)
}

async fn verdict(
    action: &Action,
    txn: &mut Transaction,
    received: Received<'_>,
    timer: &mut Timer,
    said: &mut Said,
    mut inspection: Inspection<'_>,
) -> Verdict<'static> {
    let Action::Script { name, arguments, proxy } = action else { return Verdict::Go };
    loop {
        let Some(scripts) = txn.world.config.global.scripts.clone() else { return Verdict::Go };
        let Some(run) = scripts.begin(Kind::Action, name, here()) else {
            failed(txn, name, "it cannot be started");
            return Verdict::Go;
        };
        let mut wakes = None;
        let about = (&mut *txn, received);
        let results = (&mut wakes, &mut *said);
        let going = run.drive(async |run| {
            go(run, (name, arguments, proxy.as_deref()), about, timer, results, &mut inspection)
                .await
        });
        let code = match going.await {
            Ended::Code(code) => code,
            Ended::Reply(reply) => {
                let body = reply.and_then(|reply| self::reply(txn, &reply));
                return Verdict::Answer { body, denied: false };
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
                    failed(txn, name, TOO_LATE);
                    return Verdict::Go;
                }
                // Let other tasks run: the script may be waiting for one of them.
                tokio::task::yield_now().await;
                let again = deadline.min(clock::now() + wakes.unwrap_or(AGAIN));
                if timer.within(again, inspection.more(txn, received, said)).await == Ok(false) {
                    timer.until(again).await;
                }
                if timer.cut().is_some() {
                    return Verdict::Answer { body: None, denied: false };
                }
                continue;
            }
            3 => (if response { 502 } else { 500 }, false),
            6 => return Verdict::Answer { body: None, denied: false },
            5 => (if response { 502 } else { 403 }, true),
            7 => (if response { 502 } else { 400 }, false),
            _ => return Verdict::Go,
        };
        return Verdict::Answer { body: local_response::error(txn, status), denied };
    }
}

/// Runs an action of `http-after-response`, which cannot wait.
pub(crate) fn run_at_once(
    action: &Action,
    txn: &mut Transaction,
    received: Received<'_>,
) -> Verdict<'static> {
    let Action::Script { name, arguments, proxy } = action else { return Verdict::Go };
    let world = std::sync::Arc::clone(&txn.world);
    let Some(scripts) = &world.config.global.scripts else { return Verdict::Go };
    let Some(mut run) = scripts.begin(Kind::Action, name, here()) else { return Verdict::Go };
    run.hurry();
    let given = given(name, arguments, txn);
    let mut own = kept(&txn.plain());
    let mut stage = Stage::new(&world, About::Rule(txn, received));
    stage.of_response = true;
    stage.proxy = proxy.as_deref();
    let step = run.go(&mut stage, &mut own, given);
    keep(&txn.plain(), own);
    let ended = Ended::of(step, txn, name).break_value().unwrap_or_else(|| {
        failed(txn, name, "yield not allowed");
        Ended::Code(0)
    });
    if let Some(refused) = refusal(txn, false, None) {
        return refused;
    }
    let body = match ended {
        Ended::Code(1 | 4) => return Verdict::Pass,
        Ended::Code(3 | 5 | 7) => local_response::error(txn, 500),
        Ended::Code(6) => None,
        Ended::Code(_) => return Verdict::Go,
        Ended::Reply(it) => it.and_then(|it| reply(txn, &it)),
    };
    Verdict::Answer { body, denied: false }
}

/// The arguments with which a run starts.
fn given(name: &str, arguments: &[String], txn: &Transaction) -> Vec<Datum> {
    let mut given: Vec<Datum> = vec!["action".into(), name.into(), txn.record.http.into()];
    given.extend(arguments.iter().map(|text| Datum::from(&*sample::raw::show(text.as_bytes()))));
    given
}

/// How a run ended.
enum Ended {
    /// With a code of the `act` class.
    Code(i64),
    /// The request ends, with this response or without one.
    Reply(Option<Datum>),
}

impl Ended {
    /// Breaks if the run ends with this step; a failure is logged.
    fn of(step: Step, txn: &Transaction, name: &str) -> ControlFlow<Self, Step> {
        let code = |value: Option<&Datum>| Self::Code(value.and_then(Datum::int).unwrap_or(0));
        ControlFlow::Break(match step {
            Step::Done(values) => code(values.last()),
            Step::Wait(what, values) if what == "done" => code(values.first()),
            Step::Wait(what, _) if what == "close" => Self::Reply(None),
            Step::Wait(what, mut values) if what == "reply" => Self::Reply(values.pop()),
            Step::Failed(why) => {
                failed(txn, name, &why);
                Self::Code(0)
            }
            Step::Wait(..) | Step::Yield => return ControlFlow::Continue(step),
        })
    }
}

async fn go(
    mut run: Driven<'_>,
    (name, arguments, proxy): (&str, &[String], Option<&str>),
    (txn, received): (&mut Transaction, Received<'_>),
    timer: &mut Timer,
    (wakes, said): (&mut Option<clock::Millis>, &mut Said),
    inspection: &mut Inspection<'_>,
) -> Ended {
    let mut waits = Waits::default();
    let mut answers = given(name, arguments, txn);
    loop {
        // The head of a request may have arrived while the script waited.
        if txn.opening == Opening::Unread
            && let Some(bytes) = &said.edited
        {
            txn.read_opening(bytes);
        }
        let world = std::sync::Arc::clone(&txn.world);
        let mut own = kept(&txn.plain());
        let about = About::Rule(txn, received);
        let mut stage = Stage::new(&world, about);
        stage.of_response = name.starts_with("tcp-res") || name.starts_with("http-res");
        stage.proxy = proxy;
        stage.said = std::mem::take(said);
        let step = run.go(&mut stage, &mut own, answers);
        *wakes = stage.wakes.or(*wakes);
        *said = stage.said;
        keep(&txn.plain(), own);
        answers = match Ended::of(waits.follow(step), txn, name) {
            ControlFlow::Break(ended) => return ended,
            ControlFlow::Continue(Step::Wait(what, values)) => match &*what {
                "more" => {
                    let deadline = inspection.deadline.unwrap_or_default();
                    let more = timer.within(deadline, inspection.more(txn, received, said)).await;
                    vec![(more == Ok(true)).into()]
                }
                // A dry run neither waits nor contacts other hosts.
                _ if txn.leaves_out() => return Ended::Code(0),
                _ => {
                    let deadline = inspection.deadline.unwrap_or(clock::NEVER);
                    let waiting = pin!(waits.answer(&what, &values));
                    let waiting = inspection.during(waiting, (txn, received), said);
                    match timer.within(deadline, waiting).await {
                        Ok(answer) => answer,
                        Err(_) if timer.cut().is_some() => return Ended::Reply(None),
                        Err(_) => {
                            failed(txn, name, TOO_LATE);
                            return Ended::Code(0);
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
fn failed(txn: &Transaction, name: &str, why: &str) {
    if name.starts_with("http-req") || name.starts_with("tcp-req") {
        txn.record.rule_error.set(Some(RuleError::Script));
    }
    // The name is prefixed with the kind of rule.
    let name = name.rsplit(' ').next().unwrap_or_default();
    complain(&txn.world, &format!("Lua function '{name}': {why}."));
}

/// Starts the head of a script's response. A status that cannot be final, such as a `100` that the script has copied,
/// must not become a success.
pub(super) fn begin_answer(head: &mut http::Head, status: Option<&Datum>, reason: Option<&Datum>) {
    let (status, reason) = match u16::try_from(status.and_then(Datum::int).unwrap_or(200)) {
        Ok(status @ 200..=599) => (status, reason.and_then(Datum::text)),
        _ => (500, None),
    };
    let reason = reason.unwrap_or_else(|| http::reason(status).as_bytes().to_vec());
    head.begin_response(status, &reason, Version::Http11);
}

/// Builds the response of `txn:done`: puts its head into [`Transaction::response`], and returns its body.
pub(super) fn reply(txn: &mut Transaction, reply: &Datum) -> Option<Body> {
    if !txn.record.http {
        return None;
    }
    let body = reply.get("body").and_then(Datum::text).unwrap_or_default();
    let head = &mut txn.response;
    begin_answer(head, reply.get("status"), reply.get("reason"));
    for (name, values) in reply.get("headers").into_iter().flat_map(Datum::entries) {
        let Some(name) = name.text() else { continue };
        for value in values.entries().iter().filter_map(|(_, value)| value.text()) {
            head.add(&name, &value);
        }
    }
    Some(body)
}
