//! `filter lua.name`: scripts that inspect the messages of a stream in transit, and may change them.
//!
//! The session passes heads to them ([`filter_head`]), and the flow passes data (`LuaBodyFilter`). A flow runs while
//! rules use the transaction, so filters work on a copy of it meanwhile.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use http::h1::{Body, Framing, write_chunk_size};
use lua::{Datum, Run, Step, StoredValue};
use proxy_io::clock::{self, Millis};
use proxy_io::thread::current_number;
use sample::termination::{Cause, Phase};
use sample::variables::Variables;

use super::host::{ScriptContext, Subject};
use super::{action, log_error};
use crate::body::compress::{BodyCompressor, after_last_chunk};
use crate::body::flow::BodyFilter;
use crate::cache::CacheWriter;
use crate::state::ProxyState;
use crate::state::sessions::Timer;
use crate::txn::Transaction;
use crate::txn::conditions::Received;
use crate::txn::termination::{Abort, Halt};

/// The delay before a waiting filter is called again, unless it sets a wake time.
const DEFAULT_WAKE_TIME: Millis = 1000;
/// A filter may hold back this many times `tune.bufsize`. In HAProxy a stream stalls at one.
const MAX_HELD_BUFFERS: usize = 16;
/// How often a filter is called again immediately although its held data has not shrunk. Its thread is blocked
/// meanwhile.
const MAX_REPEATS: usize = 1000;

/// The filters of a stream. An extension of the transaction.
type Shared = Rc<RefCell<Filters>>;

#[derive(Debug)]
struct Filters {
    all: Vec<Filter>,
    /// The indexes of the filters that see the request, and of those that see the response, in their order.
    order: [Vec<usize>; 2],
    /// The copy of the transaction that filters see while data is forwarded.
    txn: Option<Box<Transaction>>,
    /// The variables of that copy when they were last merged into the stream.
    synced_variables: Variables,
    response_started: bool,
}

#[derive(Debug)]
struct Filter {
    name: Arc<str>,
    run: Run,
    /// The value of `set_priv`. As in HAProxy, it is separate from that of actions and fetches.
    priv_value: Option<StoredValue>,
    /// Whether it wants the data of the request and of the response.
    wants_data: [bool; 2],
    finished: bool,
}

#[derive(Debug, Default)]
struct CallbackResult {
    /// The return value.
    value: Option<i64>,
    /// The message must not be forwarded.
    failed: bool,
    /// The script has refused the message deliberately: the failure is not a script error.
    refused: bool,
    /// The response that `txn:done` sends instead.
    reply: Option<Datum>,
    /// The delay after which the filter wants to be called again.
    wake_time: Option<Millis>,
    /// The data to forward now, and the data that is held back. `None`: everything is forwarded unchanged.
    data: Option<(Vec<u8>, Vec<u8>)>,
}

impl Filter {
    /// Calls a callback of the filter. `text` is the data that is available to it.
    fn call(
        &mut self,
        txn: &mut Transaction,
        event: &str,
        response: bool,
        text: Option<&[u8]>,
        ended: bool,
    ) -> CallbackResult {
        let args = vec![event.into(), response.into(), text.into(), ended.into()];
        self.resume(txn, args)
    }

    fn resume(&mut self, txn: &mut Transaction, args: Vec<Datum>) -> CallbackResult {
        let mut result = CallbackResult::default();
        if self.finished {
            return result;
        }
        let generation = Arc::clone(&txn.generation);
        let mut context = ScriptContext::new(&generation, Subject::Rule(txn, Received::default()));
        self.run.reset_time_limit();
        let step = self.run.step(&mut context, &mut self.priv_value, args);
        result.wake_time = context.wake_time;
        let reason = match step {
            Step::Wait(operation, values) if operation == "event" => {
                let mut values = values.into_iter();
                let mut next = || values.next().unwrap_or_default();
                let (outcome, value) = (next(), next());
                self.wants_data = [next().is_true(), next().is_true()];
                if let (Datum::Text(sent), Datum::Text(left)) = (next(), next()) {
                    result.data = Some((sent, left));
                }
                result.value = value.int();
                match outcome.text().as_deref() {
                    Some(b"fails") => value.text(),
                    Some(b"refuses") => {
                        let reply = Some(value).filter(|it| *it != Datum::Nil);
                        return CallbackResult { failed: true, refused: true, reply, ..result };
                    }
                    Some(b"waits") => {
                        let name = &self.name;
                        log_error(
                            &generation,
                            &format!("Lua filter '{name}': a filter cannot wait."),
                        );
                        return result;
                    }
                    _ => return result,
                }
            }
            // The filter's class has declined this stream.
            Step::Done(values) if values.is_empty() => None,
            Step::Done(values) => values.get(1).and_then(Datum::text),
            Step::Failed(reason) => {
                self.finished = true;
                Some(reason.into_bytes())
            }
            Step::Wait(..) | Step::Yield => Some(b"it has stopped".to_vec()),
        };
        if let Some(reason) = reason {
            let reason = String::from_utf8_lossy(&reason);
            log_error(&generation, &format!("Lua filter '{}': {reason}.", self.name));
            result.failed = true;
        } else {
            self.finished = true;
        }
        result
    }
}

/// Starts the filters of this proxy.
///
/// # Errors
/// A filter refuses the request.
pub(crate) fn start_filters(txn: &mut Transaction, proxy: &ProxyState) -> Result<(), Abort> {
    // A dry run has no stream.
    if proxy.config.script_filters.is_empty() || txn.skip_in_dry_run() {
        return Ok(());
    }
    let Some(scripts) = txn.generation.config.global.scripts.clone() else { return Ok(()) };
    let shared = filters_of(txn).cloned().unwrap_or_else(|| {
        Rc::new(RefCell::new(Filters {
            all: Vec::new(),
            order: Default::default(),
            txn: None,
            synced_variables: Variables::default(),
            response_started: false,
        }))
    });
    txn.extensions.insert(Box::new(Rc::clone(&shared)));
    // The index in `all` of each line's filter. `None`: it has declined the stream.
    let mut started = vec![None; proxy.config.script_filters.len()];
    for (line, index) in proxy.config.script_filters.iter().zip(&mut started) {
        let Some(run) = scripts.filter(line, current_number()) else { continue };
        let name = Arc::clone(&line.name);
        let mut filter =
            Filter { name, run, priv_value: None, wants_data: [false; 2], finished: false };
        let http = txn.record.http;
        if filter.resume(txn, vec![line.number.into(), http.into()]).failed {
            return Err(refuse(txn, None, false));
        }
        if !filter.finished {
            let all = &mut shared.borrow_mut().all;
            *index = Some(all.len());
            all.push(filter);
        }
    }
    let filters = &mut *shared.borrow_mut();
    let [request, response] = &proxy.config.script_order;
    filters.order[1].extend(response.iter().filter_map(|line| started[*line]));
    for at in request.iter().filter_map(|line| started[*line]) {
        filters.order[0].push(at);
        let result = filters.all[at].call(txn, "start_analyze", false, None, false);
        if result.failed {
            return Err(refuse(txn, result.reply, false));
        }
    }
    Ok(())
}

/// What the client gets when a filter refuses a message.
fn refuse(txn: &mut Transaction, reply: Option<Datum>, response: bool) -> Abort {
    let phase = if response { Phase::Headers } else { Phase::Request };
    txn.set_termination(Cause::ProxyAbort, phase);
    match reply {
        Some(reply) => Abort::Respond(action::reply(txn, &reply)),
        None => txn.error(if response { 502 } else { 400 }),
    }
}

/// Notifies the filters that the response starts.
///
/// # Errors
/// A filter refuses the response.
pub(crate) fn start_response(txn: &mut Transaction) -> Result<(), Abort> {
    let Some(filters) = filters_of(txn).cloned() else { return Ok(()) };
    let filters = &mut *filters.borrow_mut();
    filters.merge_variables(txn);
    filters.response_started = true;
    for &at in &filters.order[1] {
        let result = filters.all[at].call(txn, "start_analyze", true, None, false);
        if result.failed {
            return Err(refuse(txn, result.reply, true));
        }
    }
    Ok(())
}

/// Passes the head of a message to the filters.
///
/// # Errors
/// A filter refuses the message.
pub(crate) async fn filter_head(
    txn: &mut Transaction,
    timer: &mut Timer,
    response: bool,
    bodiless: bool,
) -> Result<(), Abort> {
    let Some(filters) = filters_of(txn).cloned() else { return Ok(()) };
    let count = filters.borrow().order[usize::from(response)].len();
    for position in 0..count {
        let at = filters.borrow().order[usize::from(response)][position];
        loop {
            let result = {
                let filter = &mut filters.borrow_mut().all[at];
                filter.call(txn, "http_headers", response, None, bodiless)
            };
            if result.failed {
                return Err(refuse(txn, result.reply, response));
            }
            if result.value != Some(0) {
                break;
            }
            let wake_at =
                clock::now().saturating_add(result.wake_time.unwrap_or(DEFAULT_WAKE_TIME));
            timer.until(wake_at).await;
            if txn.cancellation().is_some() {
                return Err(Abort::Close);
            }
        }
    }
    Ok(())
}

/// Notifies the filters of the end of a message whose body is not forwarded. `body` is what they see of it.
///
/// # Errors
/// A filter refuses the message.
pub(crate) fn filter_end(txn: &mut Transaction, response: bool, body: &[u8]) -> Result<(), Abort> {
    if let Some(mut filter) = LuaBodyFilter::new(txn, response, Framing::None)
        && filter.run_filters(body.to_vec(), true).is_none()
    {
        let end = refuse(txn, filter.reply.take(), response);
        txn.record_halt(if response { Halt::BadServer } else { Halt::BadClient }, Phase::Headers);
        return Err(end);
    }
    Ok(())
}

impl Filters {
    /// Updates the copy of the transaction that filters use while data is forwarded.
    fn copy_transaction(&mut self, txn: &Transaction) {
        self.merge_variables(txn);
        let snapshot = self.txn.get_or_insert_with(|| {
            let (generation, front) = (Arc::clone(&txn.generation), Arc::clone(&txn.front));
            Box::new(Transaction::new(generation, front, txn.client.clone(), txn.record.http))
        });
        snapshot.back.clone_from(&txn.back);
        snapshot.server.clone_from(&txn.server);
        snapshot.record.clone_from(&txn.record);
        snapshot.captured_request.clone_from(&txn.captured_request);
        snapshot.captured_response.clone_from(&txn.captured_response);
        snapshot.request.clone_from(&txn.request);
        snapshot.response.clone_from(&txn.response);
        snapshot.tracked = txn.tracked.borrowed_copy();
        self.synced_variables.clone_from(&txn.variables.borrow());
        snapshot.variables.replace(self.synced_variables.clone());
    }

    /// Merges the variables that filters have set into the stream's, keeping those that rules have set.
    fn merge_variables(&mut self, txn: &Transaction) {
        let Some(snapshot) = &self.txn else { return };
        let now = snapshot.variables.borrow();
        txn.variables.borrow_mut().take_changes(&self.synced_variables, &now);
        self.synced_variables.clone_from(&now);
    }

    fn want_data(&self, response: bool) -> bool {
        let direction = usize::from(response);
        self.order[direction].iter().any(|at| self.all[*at].wants_data[direction])
    }
}

/// The framing with which a body is forwarded. It differs from `received` if a filter has changed or removed
/// `Content-Length`.
pub(crate) fn framing(txn: &Transaction, response: bool, received: Framing) -> Framing {
    let Some(filters) = filters_of(txn) else { return received };
    // Only then does a body filter write the body, and enforce the framing of the head.
    if !matches!(received, Framing::Length(1..)) || !filters.borrow().want_data(response) {
        return received;
    }
    let head = if response { &txn.response } else { &txn.request };
    match head.get(b"content-length") {
        Some(length) => {
            let length = str::from_utf8(length).ok().and_then(|it| it.parse().ok());
            length.map_or(received, Framing::Length)
        }
        // There are no chunks in HTTP/1.0.
        None if response && txn.request.version() == http::Version::Http10 => Framing::UntilClose,
        None => Framing::Chunked,
    }
}

/// Notifies the filters that the stream has ended.
pub(crate) fn end(txn: &mut Transaction) {
    let Some(filters) = txn.extensions.take::<Shared>() else { return };
    let Ok(mut filters) = filters.try_borrow_mut() else { return };
    let filters = &mut *filters;
    filters.merge_variables(txn);
    for response in [false, true].into_iter().take(1 + usize::from(filters.response_started)) {
        for &at in &filters.order[usize::from(response)] {
            filters.all[at].call(txn, "end_analyze", response, None, true);
        }
    }
}

/// Splits the cache copies into those of unfiltered data, which `cache::copies` puts first, and the others.
fn split(copies: &mut [CacheWriter]) -> (&mut [CacheWriter], &mut [CacheWriter]) {
    copies.split_at_mut(copies.partition_point(|copy| copy.is_unfiltered))
}

/// Passes the data of one direction through the Lua filters.
#[derive(Debug)]
struct LuaBodyFilter {
    filters: Shared,
    response: bool,
    event: &'static str,
    /// The data that each filter holds back.
    held: Vec<Vec<u8>>,
    /// The output framing, with the remaining length.
    framing: Framing,
    ended: bool,
    /// Filtered data that is still to be compressed.
    plain: (Body, Vec<u8>),
    /// The response of `txn:done`, if that has aborted the body.
    reply: Option<Datum>,
}

impl LuaBodyFilter {
    /// For a body that is forwarded with this framing. `None`: no filter wants its data.
    fn new(txn: &Transaction, response: bool, framing: Framing) -> Option<Box<Self>> {
        let filters = filters_of(txn).filter(|it| it.borrow().want_data(response))?;
        filters.borrow_mut().copy_transaction(txn);
        let event = if txn.record.http { "http_payload" } else { "tcp_payload" };
        let held = vec![Vec::new(); filters.borrow().all.len()];
        let plain = (Body::new(Framing::Chunked), Vec::new());
        let filters = Rc::clone(filters);
        Some(Box::new(Self {
            filters,
            response,
            event,
            held,
            framing,
            ended: false,
            plain,
            reply: None,
        }))
    }

    /// Passes the data through each filter in turn, and returns the result.
    fn run_filters(&mut self, mut data: Vec<u8>, ended: bool) -> Option<Vec<u8>> {
        self.ended = ended;
        let filters = &mut *self.filters.borrow_mut();
        let txn = filters.txn.as_mut()?;
        for &at in &filters.order[usize::from(self.response)] {
            let (filter, held) = (&mut filters.all[at], &mut self.held[at]);
            if !filter.wants_data[usize::from(self.response)] && held.is_empty() {
                continue;
            }
            let mut text = std::mem::take(held);
            text.append(&mut data);
            if text.is_empty() && self.event == "tcp_payload" {
                continue;
            }
            let mut repeats = 0;
            loop {
                let result = filter.call(txn, self.event, self.response, Some(&text), ended);
                if result.failed {
                    self.reply = result.reply;
                    return None;
                }
                let Some((sent, left)) = result.data else {
                    data.append(&mut text);
                    break;
                };
                let is_no_less = left.len() >= text.len();
                repeats += usize::from(is_no_less);
                if repeats > MAX_REPEATS {
                    return None;
                }
                let is_stalled = sent.is_empty() && is_no_less;
                data.extend_from_slice(&sent);
                text = left;
                if text.is_empty() {
                    break;
                }
                if is_stalled {
                    // Data that is held back at the end would never be delivered.
                    if ended
                        || text.len() / MAX_HELD_BUFFERS > txn.generation.config.global.tune.buffer
                    {
                        return None;
                    }
                    *held = text;
                    break;
                }
            }
            if ended && self.event == "http_payload" {
                let result = filter.call(txn, "http_end", self.response, None, true);
                // As in HAProxy, a script error in `http_end` does not truncate a response.
                if result.refused || result.failed && !self.response {
                    self.reply = result.reply;
                    return None;
                }
            }
        }
        Some(data)
    }

    /// Writes data in the message's framing. `end`: the body is complete, and these trailers follow the last chunk.
    fn write(&mut self, data: &[u8], end: Option<&[u8]>, out: &mut Vec<u8>) -> Option<()> {
        match &mut self.framing {
            Framing::Chunked => {
                if !data.is_empty() {
                    write_chunk_size(data.len() as u64, out);
                    out.extend_from_slice(data);
                    out.extend_from_slice(b"\r\n");
                }
                if let Some(trailers) = end {
                    out.extend_from_slice(b"0\r\n");
                    out.extend_from_slice(trailers);
                }
            }
            // The body must match `Content-Length`.
            Framing::Length(left) => {
                *left = left.checked_sub(data.len() as u64)?;
                out.extend_from_slice(data);
                if end.is_some() && *left > 0 {
                    return None;
                }
            }
            _ => out.extend_from_slice(data),
        }
        Some(())
    }
}

impl BodyFilter for LuaBodyFilter {
    fn process(
        &mut self,
        (body, input): (&mut Body, &[u8]),
        compressor: Option<&mut BodyCompressor>,
        copies: &mut [CacheWriter],
        out: &mut Vec<u8>,
    ) -> Option<(usize, u64)> {
        if input.is_empty() || body.is_done() {
            return Some((0, 0));
        }
        let (mut taken, mut data) = (0, Vec::new());
        let mut trailers = b"\r\n".to_vec();
        while taken < input.len() && !body.is_done() {
            let rest = &input[taken..];
            let piece = body.advance(rest).ok()?;
            if piece.data.is_empty() && body.is_done() {
                trailers = after_last_chunk(piece.wire(rest)).to_vec();
            }
            data.extend_from_slice(&rest[piece.data.clone()]);
            taken += piece.consumed;
        }
        let (length, ended) = (data.len() as u64, body.is_done());
        let (unfiltered, copies) = split(copies);
        unfiltered.iter_mut().for_each(|copy| copy.add(&data));
        let data = if length > 0 || ended { self.run_filters(data, ended)? } else { data };
        match compressor {
            None => {
                copies.iter_mut().for_each(|copy| copy.add(&data));
                self.write(&data, ended.then_some(&trailers), out)?;
            }
            Some(compressor) => {
                let mut plain = std::mem::take(&mut self.plain.1);
                self.write(&data, ended.then_some(&trailers), &mut plain)?;
                while !plain.is_empty() && !self.plain.0.is_done() {
                    let (taken, _) = compressor.compress(&mut self.plain.0, &plain, copies, out)?;
                    plain.drain(..taken);
                }
                self.plain.1 = plain;
            }
        }
        Some((taken, length))
    }

    fn finish(&mut self, copies: &mut [CacheWriter], out: &mut Vec<u8>) -> Option<()> {
        if self.ended {
            return Some(());
        }
        let data = self.run_filters(Vec::new(), true)?;
        split(copies).1.iter_mut().for_each(|copy| copy.add(&data));
        self.write(&data, Some(b"\r\n"), out)
    }

    fn refresh(&self, txn: &Transaction) {
        self.filters.borrow_mut().copy_transaction(txn);
    }

    fn response(&self, txn: &mut Transaction) -> Option<Abort> {
        self.reply.as_ref().map(|reply| Abort::Respond(action::reply(txn, reply)))
    }
}

#[inline]
fn filters_of(txn: &Transaction) -> Option<&Shared> {
    txn.extensions.get()
}

/// Whether filters have started for this request.
pub(crate) fn are_active(txn: &Transaction) -> bool {
    filters_of(txn).is_some()
}

/// The filter for a body that is forwarded with this framing. `None`: no script wants to see it.
#[inline]
pub(crate) fn for_body(
    txn: &Transaction,
    response: bool,
    framing: Framing,
) -> Option<Box<dyn BodyFilter>> {
    LuaBodyFilter::new(txn, response, framing).map(|it| it as _)
}
