//! The life of a client's connection: accepted → connection rules → PROXY header → TLS → session
//! rules → inspection → a stream of bytes (`tcp`) or requests (`request`).

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::Duration;

use haproxy_cfg::model::action::{Action, Rule};
use haproxy_cfg::model::proxy::{BackendChoice, Mode, Switch};
use http::h1::Framing;
use pin_project_lite::pin_project;
use proxy_io::clock::{self, Millis};
use proxy_io::guarded::guarded;
use proxy_io::timer::{Elapsed, Timer};
use proxy_transport::mux::GIVEN_UP;
use proxy_transport::side::Side;
use proxy_transport::transport::{Disconnect, Stream};
use sample::Needs;
use sample::inputs::Bytes;

use super::arrival::{Admitted, Arrival};
use super::handshake::begin;
use super::http::request::Rest;
use super::task::{Phase, boxed};
use crate::body::flow::Halt;
use crate::filters::script::action::{self, Inspection, Said};
use crate::filters::script::filter;
use crate::filters::script::service::{self, Service};
use crate::filters::spoe::Arrived;
use crate::rules::{self, Received, Verdict, text};
use crate::state::sessions::Listed;
use crate::state::tail::spent;
use crate::state::{Counted, ProxyState, count};
use crate::txn::local_response::Body;
use crate::txn::{Opening, SessionState, Transaction};
use crate::upstream::cookie;
use crate::upstream::private::OwnLinks;
use crate::upstream::select::Affinity;

/// A client's connection.
#[derive(Debug)]
pub(crate) struct Session {
    /// What is known of it.
    pub txn: Transaction,
    /// The connection.
    pub client: Side,
    /// Its time-outs.
    pub timer: Timer,
    /// When the connection was ready for its first byte, or the last request ended.
    pub ready: Millis,
    /// Where the client belongs. `None`: nobody has looked yet.
    pub affinity: Option<Affinity>,
    /// When its cookie was set.
    pub cookie_dates: cookie::CookieDates,
    /// Connections to servers that only this client may use.
    pub own: OwnLinks,
    /// Which versions of HTTP may come.
    pub speaks: ClientProtocol,
    /// Where it counts.
    pub counted: Presence,
}

/// Where a session counts as long as it lives: a connection as one of the frontend, a stream of HTTP/2
/// among those who are served.
pub(crate) type Presence = (Option<Counted>, Option<Listed>);

/// What a client speaks in `mode http`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientProtocol {
    /// HTTP/1, or HTTP/2 if it begins so.
    Any,
    /// HTTP/1 and nothing else.
    Http1,
    /// HTTP/2 from the first byte, or HTTP/3.
    Http2,
    /// No HTTP at all (`proto none`).
    Nothing,
}

impl ClientProtocol {
    /// What `proto` says.
    pub(crate) fn only(protocol: &str) -> Self {
        match protocol {
            "h2" => Self::Http2,
            "none" => Self::Nothing,
            _ => Self::Http1,
        }
    }
}

/// How a session or a request ends before its time. The log's letters are set already.
#[derive(Debug)]
pub(crate) enum End {
    /// Without a word.
    Close,
    /// With this answer, whose head stands in [`Transaction::response`]. `None`: nothing is sent.
    Answer(Option<Body>),
}

pin_project! {
    /// A client's connection, served until it ends or [`Served::end`] is called.
    struct Client<F> {
        #[pin]
        serving: F,
        // It counts the connection: dropped last.
        admitted: Admitted,
    }
}

impl<F: Future<Output = ()>> Future for Client<F> {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let this = self.project();
        if this.admitted.served.is_ended(context) {
            return Poll::Ready(());
        }
        let polled = this.serving.poll(context);
        this.admitted.follow_reloads();
        polled
    }
}

/// Serves a connection until it ends.
pub fn serve(arrived: Box<(Arrival, Admitted)>) -> impl Future<Output = ()> {
    let (arrival, admitted) = *arrived;
    let arrival = Box::new(arrival);
    Client { serving: guarded(Phase::busy(|| first_phase(arrival)).run()), admitted }
}

async fn first_phase(arrival: Box<Arrival>) -> Phase {
    match arrive(arrival).await {
        None => Phase::Ended,
        Some(session) if session.txn.front.config.mode == Mode::Http => {
            Phase::busy(|| session.first_request())
        }
        Some(session) => Phase::busy(|| async {
            session.tcp().await.map_or(Phase::Ended, |http| Phase::busy(|| http.first_request()))
        }),
    }
}

async fn arrive(arrival: Box<Arrival>) -> Option<Box<Session>> {
    let Arrival {
        socket,
        connection,
        bind_state,
        front,
        world,
        counted,
        served,
        arriving,
        expected,
    } = *arrival;
    // From here on the rate limits count the client as a session, or not at all.
    drop((arriving, expected));
    let stream = socket.into_stream(connection.source.is_some()).ok()?;
    let http = front.config.mode == Mode::Http;
    let mut txn = Transaction::new(world, front, connection, http);
    txn.served = Some(served);
    begin(stream, &bind_state, txn, counted).await
}

/// A rule runs a script, as its action or as a fetch, or makes the unique id: it may look at anything.
fn has_script(rule: &Rule) -> bool {
    matches!(rule.action, Action::Script { .. }) || rule.needs.intersects(Needs::SCRIPT)
}

/// A rule asks for a request.
fn looks_at_head(rule: &Rule) -> bool {
    rule.needs.intersects(Needs::HEAD)
}

impl Session {
    /// One for the next request of a connection, which could come since `ready`.
    pub(crate) fn of_request(
        state: SessionState,
        ready: Millis,
        client: Side,
        timer: Timer,
        counted: Presence,
    ) -> Box<Self> {
        let mut session = boxed(|| Self::new(state.next(true, ready), client, timer, counted));
        session.ready = ready;
        session
    }

    /// One that begins now.
    #[inline]
    pub(crate) fn new(txn: Transaction, client: Side, timer: Timer, counted: Presence) -> Self {
        Self {
            txn,
            client,
            timer,
            ready: clock::now(),
            affinity: None,
            cookie_dates: cookie::CookieDates::default(),
            own: OwnLinks::default(),
            speaks: ClientProtocol::Any,
            counted,
        }
    }

    /// Sets the log's letters: cause and phase.
    pub(crate) fn letters(&mut self, &[cause, phase]: &[u8; 2]) {
        let record = &mut self.txn.record;
        let letters = match self.timer.cut() {
            // `LR` stays: health checks take only the beginning of a report.
            None if self.txn.reporting.is_some() => return,
            None => [cause, phase],
            // As in HAProxy, also while the head of the answer is awaited.
            Some(GIVEN_UP) if record.connect >= 0 => *b"CD",
            Some(cause) => [cause, if record.http { phase } else { b'-' }],
        };
        record.termination[..2].copy_from_slice(&letters);
    }

    /// The letters of an exchange that was cut short: phase `D` with data, `H` before the response.
    pub(crate) fn halted(&mut self, halt: Halt, phase: u8) {
        let cause = match halt {
            Halt::Client => b'C',
            Halt::Server => b'S',
            Halt::BadClient | Halt::BadServer => b'P',
            Halt::ClientTimeout => b'c',
            Halt::ServerTimeout => b's',
        };
        let back = self.txn.back.as_ref().map(|back| &back.back);
        let server = self.txn.server.as_ref().map(|server| &server.counters);
        let counters = [Some(&self.txn.front.front), back, server];
        for counters in counters.into_iter().flatten() {
            match halt {
                _ if self.is_given_up() => count(&counters.client_aborts),
                _ if self.timer.cut().is_some() => {}
                Halt::Client | Halt::ClientTimeout => count(&counters.client_aborts),
                Halt::BadClient => {}
                Halt::Server | Halt::ServerTimeout | Halt::BadServer => {
                    if phase == b'D' && halt != Halt::BadServer {
                        count(&counters.server_aborts);
                        if halt == Halt::Server {
                            count(&counters.response_errors);
                        }
                    } else if self.txn.record.http {
                        count(&counters.response_errors);
                    }
                }
            }
        }
        if halt == Halt::BadClient {
            self.txn.count_front(|counters| &counters.request_errors);
        }
        self.letters(&[cause, phase]);
    }

    /// A rule ends the connection, with all that it carries.
    pub(crate) fn reject(&mut self, ending: Disconnect) {
        match &self.client.stream {
            Stream::Http2(stream) => stream.end_connection(ending),
            stream if ending != Disconnect::Reset => {
                stream.end_on_drop(ending);
                // At once: nobody says farewell.
                self.client.stream = Stream::nowhere();
            }
            _ => {}
        }
    }

    /// The client has given its stream up: it wants no answer.
    pub(crate) fn is_given_up(&self) -> bool {
        self.timer.cut() == Some(GIVEN_UP)
    }

    /// Gives the client's connection what rules have marked it with.
    pub(crate) fn mark(&mut self) {
        let marks = std::mem::take(&mut self.txn.marks);
        if marks != (None, None) {
            self.client.stream.mark(marks);
        }
    }

    /// `tcp-request content`: looks at the first bytes, and waits for more of them up to
    /// `inspect-delay`. `true`: the session goes on as HTTP.
    ///
    /// # Errors
    /// A rule ended the session, a reset, or `timeout client`.
    pub(crate) async fn inspect(
        &mut self,
        proxy: &ProxyState,
        mut rest: Option<&mut Rest>,
    ) -> Result<bool, End> {
        let (rules, delay): &(Vec<Rule>, Option<Duration>) = &proxy.config.content_rules;
        let deadline =
            clock::now().saturating_add(delay.map_or(0, |delay| delay.as_millis() as Millis));
        let mut complete = self.txn.record.http;
        let (mut at, room) = (0, self.limits().head);
        let framing = rest.as_ref().map_or(Framing::None, |rest| rest.body);
        self.txn.opening = if complete { Opening::Headed } else { Opening::Unread };
        if rules.iter().any(has_script) {
            self.show_body(framing);
        }
        // Rules are not to judge an empty stream, nor to be run twice, where bytes are there already.
        let reads = |rule: &Rule| {
            delay.is_some()
                || has_script(rule)
                || rule.needs.intersects(Needs::PAYLOAD | Needs::HEAD)
        };
        // The log's letters for a client that is gone or silent. The rules have their say first.
        let mut lost = None;
        if !complete && self.client.input.is_empty() && rules.iter().any(reads) {
            // No peek before it: the system tells of a reset only once.
            let first = self.client.input.fill(&mut self.client.stream);
            if let Ok(read) = self.timer.within(clock::now(), first).await {
                complete = !matches!(read, Ok(1..)) || proxy.config.mode == Mode::Udp;
                lost = read.is_err().then_some(b"CR");
            }
        }
        while at < rules.len() {
            complete |= self.client.input.has_enough(room);
            if self.txn.opening == Opening::Unread && rules[at..].iter().any(has_script) {
                self.show_opening();
            }
            let payload = Bytes { data: self.client.input.bytes(), complete };
            let received = Received { payload: Some(payload), ..Received::default() };
            let mut verdict = rules::run(rules, &mut at, &mut self.txn, received);
            if let Verdict::Script(action) = verdict {
                let (txn, mut said) = (&mut self.txn, Said::default());
                // A datagram is whole, and the next one another matter.
                let goes_on = !complete && proxy.config.mode != Mode::Udp;
                let stream = goes_on.then_some(&mut self.client.stream);
                let inspection = Inspection { stream, deadline: delay.map(|_| deadline) };
                let running =
                    action::run(action, txn, received, &mut self.timer, &mut said, inspection);
                verdict = Box::pin(running).await;
                if said.is_broken {
                    (lost, complete) = (Some(b"CR"), true);
                }
                if let Some(edited) = said.edited {
                    self.client.input.replace(&edited);
                    if self.txn.opening == Opening::Unread {
                        self.show_opening();
                    }
                }
                let [ahead, answer] = said.sent;
                self.txn.ahead.extend(ahead);
                if !answer.is_empty() {
                    Box::pin(self.send(&answer)).await;
                }
            }
            match verdict {
                Verdict::Pass => break,
                Verdict::Service(name) => {
                    self.txn.service = Some(Service::new(name));
                    break;
                }
                Verdict::Answer { body, denied } => {
                    if denied {
                        self.txn.count_front(|counters| &counters.denied_requests);
                    }
                    self.letters(if denied { b"PR" } else { b"LR" });
                    return Err(End::Answer(body));
                }
                Verdict::Http(speaks) => {
                    self.speaks = speaks.unwrap_or(self.speaks);
                    return Ok(true);
                }
                Verdict::Wait
                    if self.txn.opening == Opening::Unread && looks_at_head(&rules[at]) =>
                {
                    self.look_ahead(complete);
                }
                Verdict::Wait if self.txn.opening == Opening::Headed => {
                    self.txn.opening = Opening::Settled;
                    if let Some(rest) = rest.take() {
                        self.gather_for_inspection(deadline, rest).await?;
                    }
                }
                Verdict::Wait if self.txn.opening == Opening::Whole => {
                    self.txn.opening = Opening::Settled;
                    if rules::starts_over(deadline, &self.txn) {
                        at = 0;
                    }
                    self.delay(deadline, b'R').await?;
                    self.txn.record.request = self.since_request();
                }
                // What does not come cannot hold.
                Verdict::Wait if complete => at += 1,
                Verdict::Wait | Verdict::WaitHere => {
                    if matches!(verdict, Verdict::Wait) && rules::starts_over(deadline, &self.txn) {
                        at = 0;
                    }
                    let limit = clock::now().saturating_add(self.txn.client_timeout());
                    let more = self.client.input.fill(&mut self.client.stream);
                    complete = match self.timer.within(deadline.min(limit), more).await {
                        Ok(Ok(0)) => true,
                        Err(Elapsed) => {
                            let is_silent = limit < deadline && self.timer.cut().is_none();
                            lost = is_silent.then_some(b"cR");
                            true
                        }
                        // A datagram is whole, and the next one another matter.
                        Ok(Ok(_)) => proxy.config.mode == Mode::Udp,
                        Ok(Err(_)) => {
                            self.letters(b"CR");
                            return Err(End::Close);
                        }
                    };
                    if self.txn.opening == Opening::Partial {
                        self.txn.opening = Opening::Unread;
                    }
                }
                Verdict::SendGroup(engine, group) => {
                    if self.txn.opening == Opening::Unread {
                        self.show_opening();
                    }
                    self.send_group(proxy, engine, group, Arrived(None, framing)).await?;
                }
                Verdict::Resolve(action, name) => {
                    // Without time left HAProxy may still have an answer from before. We keep none, so we ask.
                    let limit = if clock::now() < deadline { deadline } else { clock::NEVER };
                    crate::filters::resolve::name(
                        action,
                        name,
                        limit,
                        &mut self.txn,
                        &mut self.timer,
                    )
                    .await;
                    self.unless_cut(b'R')?;
                }
                Verdict::Reject(ending) => {
                    self.txn.count_front(|counters| &counters.denied_requests);
                    self.letters(b"PR");
                    self.txn.record.request = -1;
                    // A request that has got to a backend was a good one.
                    if self.txn.back.is_none() {
                        self.txn.record.request_line = None;
                    }
                    self.reject(ending);
                    return Err(End::Close);
                }
                _ => {}
            }
        }
        if let Some(letters) = lost {
            self.letters(letters);
            return Err(End::Close);
        }
        Ok(false)
    }

    /// `use_backend` and `default_backend`; a `listen` serves itself. So does a frontend whose cache has a guarded page of
    /// that backend for this request.
    ///
    /// # Errors
    /// There is no backend for this request.
    pub(crate) fn choose_backend(&mut self) -> Result<Arc<ProxyState>, End> {
        let front = Arc::clone(&self.txn.front);
        let txn = &self.txn;
        let payload = Bytes { data: self.client.input.bytes(), complete: true };
        let received = Received { payload: Some(payload), ..Received::default() };
        let is_open = |place: usize| is_open(place, txn, received);
        let take = |switch: &Switch| {
            let place = match &switch.to {
                BackendChoice::Known(place) => Some(*place),
                BackendChoice::Named(name) => {
                    let name = text(name, txn, received);
                    std::str::from_utf8(&name)
                        .ok()
                        .and_then(|name| txn.world.backends.get(name).copied())
                }
            };
            place.is_none_or(is_open).then_some(place)
        };
        let lines = &front.config.switching;
        let chosen = rules::first_applying(lines, |it| &it.when, txn, received, take);
        let usual = || front.config.default_backend.filter(|place| is_open(*place));
        let place = chosen.flatten().or_else(usual);
        self.unless_rule_failed()?;
        let txn = &self.txn;
        // A service of the frontend answers in its place.
        let place = place.filter(|_| self.txn.service.is_none());
        if let (None, Some(trace), Some(line)) =
            (chosen.flatten(), &txn.trace, front.config.places.default_backend)
        {
            trace.chose(line, true);
        }
        let back = match place.and_then(|place| txn.world.proxies.get(place)) {
            Some(back) => Arc::clone(back),
            None if front.config.kind.is_backend() || self.txn.service.is_some() => front,
            None => {
                self.letters(b"SC");
                self.txn.record.request = -1;
                return Err(self.error(503));
            }
        };
        self.txn.admit_to_cache(&back.config);
        if self.txn.is_cached() {
            return Ok(Arc::clone(&self.txn.front));
        }
        self.txn.record.backend = Some(Arc::clone(&back.config.name));
        if let Some(served) = &self.txn.served {
            served.goes_to(&back, None);
        }
        self.txn.back = Some(Arc::clone(&back));
        let datagrams = |proxy: &ProxyState| proxy.config.mode == Mode::Udp;
        let fits =
            !self.txn.record.http || back.config.mode == Mode::Http || self.txn.service.is_some();
        if !fits || datagrams(&back) != datagrams(&self.txn.front) {
            self.letters(b"IR");
            return Err(End::Close);
        }
        Ok(back)
    }

    /// To be called after a decision outside the lists of rules.
    ///
    /// # Errors
    /// It ran into an error: see [`rules::refusal`].
    pub(crate) fn unless_rule_failed(&mut self) -> Result<(), End> {
        let of_response = self.txn.response.status() != 0;
        let Some(Verdict::Answer { body, .. }) = rules::refusal(&mut self.txn, of_response, None)
        else {
            return Ok(());
        };
        self.letters(if of_response { b"PH" } else { b"PR" });
        Err(if self.txn.record.http && !self.is_given_up() {
            End::Answer(body)
        } else {
            End::Close
        })
    }

    /// Ends the request with the page of a status.
    pub(crate) fn error(&mut self, status: u16) -> End {
        match self.txn.record.http && !self.is_given_up() {
            true => End::Answer(crate::txn::local_response::error(&mut self.txn, status)),
            false => End::Close,
        }
    }

    /// Adds up what went through, and writes the log line. To be called when server and slot are free
    /// again.
    pub(crate) fn conclude(&mut self, up: u64, down: u64) {
        let txn = &mut self.txn;
        filter::end(txn);
        service::learn(txn);
        txn.record.bytes_uploaded += up;
        txn.record.bytes_read += down;
        txn.take_times();
        let record = &mut txn.record;
        let back = txn.back.as_ref().map(|back| &back.back);
        let server = txn.server.as_ref().map(|server| &server.counters);
        let socket = txn.served.as_ref().and_then(|served| served.socket.as_ref());
        let all = [Some(&txn.front.front), socket, back, server];
        let counted = std::mem::take(&mut txn.counted);
        let uploaded = record.bytes_uploaded.saturating_sub(counted.0);
        let read = record.bytes_read.saturating_sub(counted.1);
        for counters in all.into_iter().flatten() {
            counters.bytes_in.fetch_add(uploaded, Ordering::Relaxed);
            counters.bytes_out.fetch_add(read, Ordering::Relaxed);
        }
        let (served, total) = match record.http {
            true => (record.response >= 0, record.active),
            false => (record.connect >= 0, record.total),
        };
        // Alerts take these times for those of servers, and the longest one stays.
        for counters in [back, server].into_iter().flatten().filter(|_| served) {
            counters.times.add([record.queue, record.connect, record.response, total]);
        }
        let [cause, phase, ..] = record.termination;
        let failures = &server.or(back).unwrap_or(&txn.front.front).failures;
        failures.ended([cause, phase], crate::state::failures::nature(record, back.is_some()));
        if crate::state::outage::has_failed(record) {
            // A backend without servers, such as one for unknown hosts, may exist in order to refuse.
            let with_servers = txn.back.as_ref().filter(|back| !back.servers.is_empty());
            let counters = with_servers.map_or(&txn.front.front, |back| &back.back);
            counters
                .failures
                .request_failed(record, crate::state::failures::Totals::of(counters, false));
        }
        let spent = spent(record);
        if let Some(back) = back.filter(|_| record.http) {
            back.latency.count(spent.queue + spent.connect + spent.server);
        }
        record.early |= record.http && txn.front.config.options.log_early;
        txn.see_connections();
        txn.count(balance::stick::Data::BytesInCount, uploaded);
        txn.count(balance::stick::Data::BytesOutCount, read);
        txn.world.process.tails.tell(txn, spent);
        self.log();
    }

    /// Writes the line of a frontend without a log format: `Connect from …`.
    pub(crate) fn log_arrival(&self) {
        let logs = &self.txn.front.config.logs;
        if logs.format.is_none() && !logs.targets.is_empty() {
            self.txn.world.logger().arrival(&self.txn.front.config, &self.txn.record);
        }
    }

    /// `option logasap`: writes the log line while data still flows.
    pub(crate) fn log_early(&mut self) {
        self.txn.take_times();
        self.txn.record.early = true;
        // It may fail yet, and is logged at its end then.
        if self.txn.front.config.options.dont_log_normal && !self.txn.record.has_failed() {
            return;
        }
        self.txn.see_connections();
        self.log();
        // Nothing rests on a log line: the rules that follow must not hear of it.
        self.txn.record.rule_error.set(None);
        self.txn.overrides.log_level = Some(None);
    }

    /// Writes the log line.
    pub(crate) fn log(&self) {
        if self.txn.front.config.logs.targets.is_empty() {
            return;
        }
        match self.txn.overrides.log_level {
            Some(None) => {}
            level => self.txn.world.logger().traffic(
                &self.txn.front.config,
                &self.txn.plain(),
                level.flatten(),
                self.txn.malformed,
            ),
        }
    }
}

/// Whether a line may lead this request to the backend at this place.
fn is_open(place: usize, txn: &Transaction, received: Received<'_>) -> bool {
    let is_hidden = txn.world.config.passes_over(place);
    let mut forced = txn.front.config.forced_switches.iter();
    !is_hidden || forced.any(|when| rules::applies(when, txn, received))
}
