//! From a connection to a session: connection rules → PROXY header → TLS → session rules.

use std::net::SocketAddr;
use std::sync::Arc;

use haproxy_cfg::model::action::Admission;
use proxy_io::clock::{self, Millis};
use proxy_io::timer::Elapsed;
use proxy_transport::accept::BindState;
use proxy_transport::proxy_protocol::{self, NoHeader};
use proxy_transport::side::Side;
use proxy_transport::transport::Stream;
use proxy_transport::{netscaler, preface, tls};
use sample::Needs;

use super::connection::boxed;
use super::{ClientProtocol, Session};
use crate::rules;
use crate::state::sessions::Timer;
use crate::state::{Counted, ProxyState};
use crate::txn::conditions::{self, Received};
use crate::txn::verdict::Verdict;
use crate::txn::{Stage, Transaction};

/// Whether a client counts as a session as soon as it is accepted, since more clients are accepted before it is served.
/// It does not if a rule can refuse it, or if its address may be spoofed.
pub fn is_session_at_once(front: &ProxyState, line: &BindState) -> bool {
    front.config.connection_rules.is_empty()
        && !is_judged_at_once(front, line)
        && line.bind.quic.is_none_or(|quic| quic.proof)
}

/// Whether `tcp-request session` can refuse a client before any header or handshake. As in HAProxy, a client refused
/// there does not count for `maxsessrate`.
fn is_judged_at_once(front: &ProxyState, line: &BindState) -> bool {
    let has_header = line.bind.accept_proxy || line.bind.accept_netscaler.is_some();
    !front.config.session_rules.is_empty() && line.tls.is_none() && !has_header
}

/// Runs every step before the first byte of application data. `None`: the connection ended in one of them.
pub(crate) async fn begin(
    mut stream: Stream,
    bind_state: &BindState,
    mut txn: Transaction,
    counted: Counted,
) -> Option<Box<Session>> {
    let process = Arc::clone(&txn.world.process);
    let front = Arc::clone(&txn.front);
    let config = Arc::clone(&front.config);
    let mut timer = Timer::for_session(txn.served.clone());
    txn.record.tls = bind_state.tls.is_some();

    if let Some(socket) = stream.options().filter(|_| config.options.smart_accept) {
        let _ = socket.set_tcp_quickack(false);
    }

    let limits = config.timeouts.handshake.or(config.timeouts.client);
    let deadline = clock::now().saturating_add(clock::span(limits));
    // A QUIC client's address may be spoofed until the handshake is complete.
    let is_proven = stream.is_proven();
    if !is_proven {
        stream = secure(bind_state, stream, &mut txn, (&mut timer, deadline)).await?;
    }

    // `tcp-request connection`
    let bind = &bind_state.bind;
    let mut preface = Preface { netscaler: bind.accept_netscaler, proxy: bind.accept_proxy };
    let mut at = 0;
    loop {
        match rules::run_at_once(&config.connection_rules, &mut at, &mut txn, Received::default()) {
            Verdict::ExpectProxy => preface.proxy = true,
            Verdict::ExpectNetscaler => {
                preface.netscaler = Some(bind.accept_netscaler.unwrap_or_default());
            }
            Verdict::Pass => break,
            verdict => {
                txn.count_front(|counters| &counters.denied_connections);
                stream.end_on_drop(verdict.disconnect());
                return None;
            }
        }
    }

    // Before the handshake: its packets may be routed by the mark.
    stream.mark(std::mem::take(&mut txn.marks));

    let counts_later =
        is_judged_at_once(&front, bind_state) && !preface.proxy && preface.netscaler.is_none();
    // All others were counted when they were accepted.
    if !counts_later && !is_session_at_once(&front, bind_state) {
        process.count_session(bind_state.tls.is_some());
    }

    // Headers of other proxies, then TLS.
    txn.stage = Stage::Session;
    if let Err(NoHeader(number, why)) =
        preface.read(&mut stream, &mut txn, (&mut timer, deadline)).await
    {
        txn.client.error = number;
        txn.world.logger().refused(&config, &txn.plain(), why);
        stream.reset_on_drop();
        return None;
    }
    if is_proven {
        stream = secure(bind_state, stream, &mut txn, (&mut timer, deadline)).await?;
    }
    txn.record.handshake = (clock::now() - txn.accepted) as i64;

    // `tcp-request session`
    match rules::run_at_once(&config.session_rules, &mut 0, &mut txn, Received::default()) {
        Verdict::Pass => {}
        verdict => {
            txn.count_front(|counters| &counters.denied_sessions);
            // HAProxy logs a connection that started with a header or a handshake, and reports that step's error text.
            if preface.proxy || preface.netscaler.is_some() || bind_state.tls.is_some() {
                txn.world.logger().refused(&config, &txn.plain(), "Success");
            }
            stream.end_on_drop(verdict.disconnect());
            return None;
        }
    }
    if counts_later {
        process.count_session(false);
    }
    // Like every request, the first starts without variables in its own scopes.
    txn.end_request();
    txn.stage = Stage::Request;
    front.front.count_session();
    txn.count(balance::stick::Data::SessionCount, 1);
    let alpn = txn.client.tls.as_ref().and_then(|tls| tls.alpn.as_deref());
    let speaks = match (bind_state.bind.protocol.as_deref(), alpn) {
        (Some(protocol), _) if bind_state.bind.quic.is_none() => ClientProtocol::only(protocol),
        (_, Some(b"h2" | b"h3")) => ClientProtocol::Http2,
        _ if config.options.no_upgrade => ClientProtocol::Http1,
        _ => ClientProtocol::Any,
    };
    let mut client = Side::new(stream);
    client.listens = config.options.independent_streams;
    let mut session = boxed(|| Session::new(txn, client, timer, (Some(counted), None)));
    session.speaks = speaks;
    session.mark();
    Some(session)
}

/// Performs the TLS handshake if the `bind` line has TLS, and counts and logs the result. `None`: it failed.
async fn secure(
    bind_state: &BindState,
    mut stream: Stream,
    txn: &mut Transaction,
    (timer, deadline): (&mut Timer, Millis),
) -> Option<Stream> {
    let Some(acceptor) = &bind_state.tls else { return Some(stream) };
    let config = &txn.world.config;
    if let Stream::Plain(socket) = &mut stream
        && config.needs.contains(Needs::KEYS)
    {
        socket.listen_in();
    }
    let tells_secrets = config.global.tls.key_log;
    let process = &txn.world.process;
    let mut known = None;
    let shaken = timer.within(deadline, Box::pin(shake_hands(acceptor, stream, &mut known))).await;
    match shaken {
        Ok(Ok((stream, mut session))) => {
            if let Some(keys) = session.keys.as_mut().filter(|_| !tells_secrets) {
                keys.secrets.retain(|(label, _)| label == "CLIENT_RANDOM");
            }
            txn.count_front(|counters| &counters.tls[0]);
            match session.resumed {
                true => txn.count_front(|counters| &counters.tls[1]),
                false => process.key_rate.count(),
            }
            txn.client.tls = Some(session);
            #[cfg(feature = "http3")]
            if let Stream::Quic(connection) = &stream
                && txn.world.config.needs.contains(Needs::SOCKET)
            {
                txn.client.transport = Some(Box::new(connection.transport()));
            }
            Some(stream)
        }
        Ok(Err(error)) if tls::Proven::is(&error) => None,
        failed => {
            let mut hint = None;
            (txn.client.error, txn.client.tls_error) = match failed {
                Err(Elapsed) => (26, 0),
                Ok(Err(error)) => {
                    txn.front.front.failures.handshake(&error);
                    hint = tls::peculiarity(&error);
                    tls::failure(&error)
                }
                Ok(Ok(_)) => (34, 0),
            };
            if known.as_ref().is_some_and(|it| it.verified.is_last_above) {
                // The flaw is in the chain, not in the client's own certificate.
                txn.client.error = 30;
            }
            txn.client.tls = known;
            let why = txn.client.error_text();
            let explained = hint.map(|hint| format!("{why} ({hint})"));
            let why = explained.as_deref().unwrap_or(why);
            txn.count_front(|counters| &counters.tls[2]);
            txn.world.logger().refused(&txn.front.config, &txn.plain(), why);
            None
        }
    }
}

/// Performs the TLS or QUIC handshake with a client.
async fn shake_hands(
    acceptor: &tls::Acceptor,
    stream: Stream,
    known: &mut Option<Box<sample::inputs::Tls>>,
) -> std::io::Result<(Stream, Box<sample::inputs::Tls>)> {
    match stream {
        Stream::Plain(socket) => Stream::accept_tls(acceptor, socket, known).await,
        // The QUIC handshake started before the connection was accepted.
        #[cfg(feature = "http3")]
        Stream::Quic(mut connection) => {
            let txn = connection.handshake().await?;
            Ok((Stream::Quic(connection), txn))
        }
        _ => Err(std::io::ErrorKind::Unsupported.into()),
    }
}

/// The headers of other proxies that must precede the client's data.
#[derive(Clone, Copy, Debug)]
struct Preface {
    /// NetScaler's client IP header, with this magic number.
    netscaler: Option<u32>,
    /// A PROXY header.
    proxy: bool,
}

impl Preface {
    /// Reads the headers, and gives the client the addresses in them.
    ///
    /// # Errors
    /// A header is missing or invalid.
    async fn read(
        self,
        stream: &mut Stream,
        txn: &mut Transaction,
        (timer, deadline): (&mut Timer, Millis),
    ) -> Result<(), NoHeader> {
        if let Some(magic) = self.netscaler {
            let lacks = netscaler::LACKS;
            let header = preface::header(stream, lacks, |input| {
                Ok(netscaler::read(input, magic)?.map(|header| (header.length, header.addresses)))
            });
            let (from, to) = timer.within(deadline, header).await.unwrap_or(Err(lacks[2]))?;
            pass_for(txn, from, to);
        }
        if self.proxy {
            let lacks = proxy_protocol::LACKS;
            let header = preface::header(stream, lacks, |input| {
                Ok(proxy_protocol::read(input)?.map(|header| (header.length, header)))
            });
            let found = timer.within(deadline, header).await.unwrap_or(Err(lacks[2]))?;
            txn.client.proxied = true;
            if let Some((from, to)) = found.addresses {
                pass_for(txn, from, to);
            }
            if !found.options.is_empty() {
                let origin = txn.client.keep_origin();
                (origin.authority, origin.unique_id) = (found.authority, found.unique_id);
                origin.namespace = found.namespace;
                origin.options = Some(found.options.into());
            }
        }
        Ok(())
    }
}

fn pass_for(txn: &mut Transaction, from: SocketAddr, to: SocketAddr) {
    txn.set_ends([Some(from), Some(to)]);
}

/// Evaluates the frontend's `quic-initial` rules for a client. `None`: no rule matches.
pub fn quic_initial_rules(txn: &Transaction) -> Option<Admission> {
    let rules = &txn.front.config.initial_rules;
    conditions::first_applying(
        rules,
        |(_, when)| when,
        txn,
        Received::default(),
        |(it, _)| Some(*it),
    )
}

/// Counts and logs a QUIC handshake that failed before the client had a session.
pub fn log_failed_quic_handshake(mut txn: Transaction, error: &std::io::Error) {
    (txn.client.error, txn.client.tls_error) = tls::failure(error);
    txn.record.tls = true;
    txn.count_front(|counters| &counters.tls[2]);
    txn.front.front.failures.handshake(error);
    txn.world.logger().refused(&txn.front.config, &txn.plain(), txn.client.error_text());
}
