//! `filter lua.name`: scripts that inspect the messages of a stream in transit, and may change them.
//!
//! The session passes heads to them ([`filter_head`]), and the flow passes data (`LuaBodyFilter`). A flow runs while
//! rules use the transaction, so filters work on a copy of it meanwhile.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use http::h1::{Body, Framing, write_chunk_size};
use lua::{Datum, Kept, Run, Step};
use proxy_io::clock::{self, Millis};
use proxy_io::thread::here;
use sample::variables::Variables;

use super::host::{About, Stage};
use super::{action, complain};
use crate::body::compress::{BodyCompressor, after_last_chunk};
use crate::body::flow::BodyFilter;
use crate::cache::Copying;
use crate::state::ProxyState;
use crate::state::sessions::Timer;
use crate::txn::Transaction;
use crate::txn::conditions::Received;
use crate::txn::termination::{End, Halt};

/// The delay before a waiting filter is called again, unless it sets a wake time.
const AGAIN: Millis = 1000;
/// A filter may hold back this many times `tune.bufsize`. In HAProxy a stream stalls at one.
const MOST_HELD: usize = 16;
/// How often a filter is called again immediately although its held data has not shrunk. Its thread is blocked
/// meanwhile.
const MOST_REPEATS: usize = 1000;

/// The filters of a stream. An extension of the transaction.
type Shared = Rc<RefCell<Filters>>;

#[derive(Debug)]
struct Filters {
    all: Vec<Filter>,
    /// The copy of the transaction that filters see while data is forwarded.
    txn: Option<Box<Transaction>>,
    /// The variables of that copy when they were last merged into the stream.
    known: Variables,
    /// Whether the response has started.
    responds: bool,
}

#[derive(Debug)]
struct Filter {
    name: Arc<str>,
    run: Run,
    /// The value of `set_priv`. As in HAProxy, it is separate from that of actions and fetches.
    kept: Option<Kept>,
    /// Whether it wants the data of the request and of the response.
    wants: [bool; 2],
    over: bool,
}

/// The result of a filter's callback.
#[derive(Debug, Default)]
struct Told {
    /// The return value.
    value: Option<i64>,
    /// The message must not be forwarded.
    failed: bool,
    /// The script has refused the message deliberately: the failure is not a script error.
    refused: bool,
    /// The response that `txn:done` sends instead.
    reply: Option<Datum>,
    /// The delay after which the filter wants to be called again.
    wakes: Option<Millis>,
    /// The data to forward now, and the data that is held back. `None`: everything is forwarded unchanged.
    data: Option<(Vec<u8>, Vec<u8>)>,
}

impl Filter {
    /// Calls a callback of the filter. `text` is the data that is available to it.
    fn tell(
        &mut self,
        txn: &mut Transaction,
        event: &str,
        response: bool,
        text: Option<&[u8]>,
        ended: bool,
    ) -> Told {
        let args = vec![event.into(), response.into(), text.into(), ended.into()];
        self.go(txn, args)
    }

    fn go(&mut self, txn: &mut Transaction, args: Vec<Datum>) -> Told {
        let mut told = Told::default();
        if self.over {
            return told;
        }
        let world = Arc::clone(&txn.world);
        let mut stage = Stage::new(&world, About::Rule(txn, Received::default()));
        self.run.renew();
        let step = self.run.go(&mut stage, &mut self.kept, args);
        told.wakes = stage.wakes;
        let why = match step {
            Step::Wait(what, values) if what == "event" => {
                let mut values = values.into_iter();
                let mut next = || values.next().unwrap_or_default();
                let (how, value) = (next(), next());
                self.wants = [next().is_true(), next().is_true()];
                if let (Datum::Text(sent), Datum::Text(left)) = (next(), next()) {
                    told.data = Some((sent, left));
                }
                told.value = value.int();
                match how.text().as_deref() {
                    Some(b"fails") => value.text(),
                    Some(b"refuses") => {
                        let reply = Some(value).filter(|it| *it != Datum::Nil);
                        return Told { failed: true, refused: true, reply, ..told };
                    }
                    Some(b"waits") => {
                        let name = &self.name;
                        complain(&world, &format!("Lua filter '{name}': a filter cannot wait."));
                        return told;
                    }
                    _ => return told,
                }
            }
            // The filter's class has declined this stream.
            Step::Done(values) if values.is_empty() => None,
            Step::Done(values) => values.get(1).and_then(Datum::text),
            Step::Failed(why) => {
                self.over = true;
                Some(why.into_bytes())
            }
            Step::Wait(..) | Step::Yield => Some(b"it has stopped".to_vec()),
        };
        if let Some(why) = why {
            let why = String::from_utf8_lossy(&why);
            complain(&world, &format!("Lua filter '{}': {why}.", self.name));
            told.failed = true;
        } else {
            self.over = true;
        }
        told
    }
}

/// Starts the filters of this proxy.
///
/// # Errors
/// A filter refuses the request.
pub(crate) fn begin_filters(txn: &mut Transaction, proxy: &ProxyState) -> Result<(), End> {
    // A dry run has no stream.
    if proxy.config.script_filters.is_empty() || txn.leaves_out() {
        return Ok(());
    }
    let Some(scripts) = txn.world.config.global.scripts.clone() else { return Ok(()) };
    let shared = of(txn).cloned().unwrap_or_else(|| {
        Rc::new(RefCell::new(Filters {
            all: Vec::new(),
            txn: None,
            known: Variables::default(),
            responds: false,
        }))
    });
    txn.extensions.insert(Box::new(Rc::clone(&shared)));
    for line in &proxy.config.script_filters {
        let Some(run) = scripts.filter(line, here()) else { continue };
        let name = Arc::clone(&line.name);
        let mut filter = Filter { name, run, kept: None, wants: [false; 2], over: false };
        let http = txn.record.http;
        if filter.go(txn, vec![line.number.into(), http.into()]).failed {
            return Err(answer_refusal(txn, None, false));
        }
        let told = filter.tell(txn, "start_analyze", false, None, false);
        if !filter.over {
            shared.borrow_mut().all.push(filter);
        }
        if told.failed {
            return Err(answer_refusal(txn, told.reply, false));
        }
    }
    Ok(())
}

/// What the client gets when a filter refuses a message.
fn answer_refusal(txn: &mut Transaction, reply: Option<Datum>, response: bool) -> End {
    txn.letters(if response { b"PH" } else { b"PR" });
    match reply {
        Some(reply) => End::Answer(action::reply(txn, &reply)),
        None => txn.error(if response { 502 } else { 400 }),
    }
}

/// Notifies the filters that the response starts.
///
/// # Errors
/// A filter refuses the response.
pub(crate) fn begin_filtered_response(txn: &mut Transaction) -> Result<(), End> {
    let Some(filters) = of(txn).cloned() else { return Ok(()) };
    let filters = &mut *filters.borrow_mut();
    filters.give_back(txn);
    filters.responds = true;
    for filter in &mut filters.all {
        let told = filter.tell(txn, "start_analyze", true, None, false);
        if told.failed {
            return Err(answer_refusal(txn, told.reply, true));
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
) -> Result<(), End> {
    let Some(filters) = of(txn).cloned() else { return Ok(()) };
    let count = filters.borrow().all.len();
    for at in 0..count {
        loop {
            let told = {
                let filter = &mut filters.borrow_mut().all[at];
                filter.tell(txn, "http_headers", response, None, bodiless)
            };
            if told.failed {
                return Err(answer_refusal(txn, told.reply, response));
            }
            if told.value != Some(0) {
                break;
            }
            let wakes = clock::now().saturating_add(told.wakes.unwrap_or(AGAIN));
            timer.until(wakes).await;
            if txn.cut().is_some() {
                return Err(End::Close);
            }
        }
    }
    Ok(())
}

/// Notifies the filters of the end of a message whose body is not forwarded. `body` is what they see of it.
///
/// # Errors
/// A filter refuses the message.
pub(crate) fn filter_end(txn: &mut Transaction, response: bool, body: &[u8]) -> Result<(), End> {
    if let Some(mut sieve) = Sieve::new(txn, response, Framing::None)
        && sieve.pass(body.to_vec(), true).is_none()
    {
        let end = answer_refusal(txn, sieve.reply.take(), response);
        txn.halted(if response { Halt::BadServer } else { Halt::BadClient }, b'H');
        return Err(end);
    }
    Ok(())
}

impl Filters {
    /// Updates the copy of the transaction that filters use while data is forwarded.
    fn lend(&mut self, txn: &Transaction) {
        self.give_back(txn);
        let own = self.txn.get_or_insert_with(|| {
            let (world, front) = (Arc::clone(&txn.world), Arc::clone(&txn.front));
            Box::new(Transaction::new(world, front, txn.client.clone(), txn.record.http))
        });
        own.back.clone_from(&txn.back);
        own.server.clone_from(&txn.server);
        own.record.clone_from(&txn.record);
        own.captured_request.clone_from(&txn.captured_request);
        own.captured_response.clone_from(&txn.captured_response);
        own.request.clone_from(&txn.request);
        own.response.clone_from(&txn.response);
        own.tracked = txn.tracked.lend();
        self.known.clone_from(&txn.variables.borrow());
        own.variables.replace(self.known.clone());
    }

    /// Merges the variables that filters have set into the stream's, keeping those that rules have set.
    fn give_back(&mut self, txn: &Transaction) {
        let Some(own) = &self.txn else { return };
        let now = own.variables.borrow();
        txn.variables.borrow_mut().take_changes(&self.known, &now);
        self.known.clone_from(&now);
    }

    fn want(&self, response: bool) -> bool {
        self.all.iter().any(|filter| filter.wants[usize::from(response)])
    }
}

/// The framing with which a body is forwarded. It differs from `received` if a filter has changed or removed
/// `Content-Length`.
pub(crate) fn framing(txn: &Transaction, response: bool, came: Framing) -> Framing {
    let Some(filters) = of(txn) else { return came };
    // Only then does a body filter write the body, and enforce the framing of the head.
    if !matches!(came, Framing::Length(1..)) || !filters.borrow().want(response) {
        return came;
    }
    let head = if response { &txn.response } else { &txn.request };
    match head.get(b"content-length") {
        Some(length) => {
            let length = str::from_utf8(length).ok().and_then(|it| it.parse().ok());
            length.map_or(came, Framing::Length)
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
    filters.give_back(txn);
    for response in [false, true].into_iter().take(1 + usize::from(filters.responds)) {
        for filter in &mut filters.all {
            filter.tell(txn, "end_analyze", response, None, true);
        }
    }
}

/// Splits the cache copies into those of unfiltered data, which `cache::copies` puts first, and the others.
fn split(copies: &mut [Copying]) -> (&mut [Copying], &mut [Copying]) {
    copies.split_at_mut(copies.partition_point(|copy| copy.is_unfiltered))
}

/// Passes the data of one direction through the Lua filters.
#[derive(Debug)]
struct Sieve {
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

impl Sieve {
    /// For a body that is forwarded with this framing. `None`: no filter wants its data.
    fn new(txn: &Transaction, response: bool, framing: Framing) -> Option<Box<Self>> {
        let filters = of(txn).filter(|it| it.borrow().want(response))?;
        filters.borrow_mut().lend(txn);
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
    fn pass(&mut self, mut data: Vec<u8>, ended: bool) -> Option<Vec<u8>> {
        self.ended = ended;
        let filters = &mut *self.filters.borrow_mut();
        let txn = filters.txn.as_mut()?;
        for (filter, held) in filters.all.iter_mut().zip(&mut self.held) {
            if !filter.wants[usize::from(self.response)] && held.is_empty() {
                continue;
            }
            let mut text = std::mem::take(held);
            text.append(&mut data);
            if text.is_empty() && self.event == "tcp_payload" {
                continue;
            }
            let mut repeats = 0;
            loop {
                let told = filter.tell(txn, self.event, self.response, Some(&text), ended);
                if told.failed {
                    self.reply = told.reply;
                    return None;
                }
                let Some((sent, left)) = told.data else {
                    data.append(&mut text);
                    break;
                };
                let is_no_less = left.len() >= text.len();
                repeats += usize::from(is_no_less);
                if repeats > MOST_REPEATS {
                    return None;
                }
                let stays = sent.is_empty() && is_no_less;
                data.extend_from_slice(&sent);
                text = left;
                if text.is_empty() {
                    break;
                }
                if stays {
                    // Data that is held back at the end would never be delivered.
                    if ended || text.len() / MOST_HELD > txn.world.config.global.tune.buffer {
                        return None;
                    }
                    *held = text;
                    break;
                }
            }
            if ended && self.event == "http_payload" {
                let told = filter.tell(txn, "http_end", self.response, None, true);
                // As in HAProxy, a script error in `http_end` does not truncate a response.
                if told.refused || told.failed && !self.response {
                    self.reply = told.reply;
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

impl BodyFilter for Sieve {
    fn take(
        &mut self,
        (body, input): (&mut Body, &[u8]),
        compressor: Option<&mut BodyCompressor>,
        copies: &mut [Copying],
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
        let data = if length > 0 || ended { self.pass(data, ended)? } else { data };
        match compressor {
            None => {
                copies.iter_mut().for_each(|copy| copy.add(&data));
                self.write(&data, ended.then_some(&trailers), out)?;
            }
            Some(compressor) => {
                let mut plain = std::mem::take(&mut self.plain.1);
                self.write(&data, ended.then_some(&trailers), &mut plain)?;
                while !plain.is_empty() && !self.plain.0.is_done() {
                    let (taken, _) = compressor.take(&mut self.plain.0, &plain, copies, out)?;
                    plain.drain(..taken);
                }
                self.plain.1 = plain;
            }
        }
        Some((taken, length))
    }

    fn finish(&mut self, copies: &mut [Copying], out: &mut Vec<u8>) -> Option<()> {
        if self.ended {
            return Some(());
        }
        let data = self.pass(Vec::new(), true)?;
        split(copies).1.iter_mut().for_each(|copy| copy.add(&data));
        self.write(&data, Some(b"\r\n"), out)
    }

    fn refresh(&self, txn: &Transaction) {
        self.filters.borrow_mut().lend(txn);
    }

    fn answer(&self, txn: &mut Transaction) -> Option<End> {
        self.reply.as_ref().map(|reply| End::Answer(action::reply(txn, reply)))
    }
}

#[inline]
fn of(txn: &Transaction) -> Option<&Shared> {
    txn.extensions.get()
}

/// Whether filters have started for this request.
pub(crate) fn are_active(txn: &Transaction) -> bool {
    of(txn).is_some()
}

/// The filter for a body that is forwarded with this framing. `None`: no script wants to see it.
#[inline]
pub(crate) fn for_body(
    txn: &Transaction,
    response: bool,
    framing: Framing,
) -> Option<Box<dyn BodyFilter>> {
    Sieve::new(txn, response, framing).map(|it| it as _)
}
