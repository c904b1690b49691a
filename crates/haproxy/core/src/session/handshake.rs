//! From a connection to a session: connection rules → PROXY header → TLS → session rules.

use std::net::SocketAddr;
use std::sync::Arc;

use haproxy_cfg::model::action::{QuicInitialAction, QuicInitialRule};
use proxy_io::clock::{self, Millis};
use proxy_io::timer::Elapsed;
use proxy_transport::accept::BindState;
use proxy_transport::proxy_protocol::{self, HeaderError};
use proxy_transport::side::Side;
use proxy_transport::transport::Transport;
use proxy_transport::{netscaler, preface, tls};
use sample::Needs;

use super::connection::boxed;
use super::{ClientProtocol, Session};
use crate::rules;
use crate::state::sessions::Timer;
use crate::state::{CountedSession, ProxyState};
use crate::txn::conditions::{self, Received};
use crate::txn::verdict::Verdict;
use crate::txn::{Stage, Transaction};

/// Whether a client counts as a session as soon as it is accepted, since more clients are accepted before it is served.
/// It does not if a rule can refuse it, or if its address may be spoofed.
pub fn counts_as_session_on_accept(front: &ProxyState, bind_state: &BindState) -> bool {
    front.config.connection_rules.is_empty()
        && !session_rules_run_first(front, bind_state)
        && bind_state.bind.quic.is_none_or(|quic| quic.force_retry)
}

/// Whether `tcp-request session` can refuse a client before any header or handshake. As in HAProxy, a client refused
/// there does not count for `maxsessrate`.
fn session_rules_run_first(front: &ProxyState, bind_state: &BindState) -> bool {
    let has_header = bind_state.bind.accept_proxy || bind_state.bind.accept_netscaler.is_some();
    !front.config.session_rules.is_empty() && bind_state.tls.is_none() && !has_header
}

/// Runs every step before the first byte of application data. `None`: the connection ended in one of them.
pub(crate) async fn establish(
    mut stream: Transport,
    bind_state: &BindState,
    mut txn: Transaction,
    counted: CountedSession,
) -> Option<Box<Session>> {
    let process = Arc::clone(&txn.generation.process);
    let front = Arc::clone(&txn.front);
    let config = Arc::clone(&front.config);
    let mut timer = Timer::for_session(txn.handle.clone());
    txn.record.tls = bind_state.tls.is_some();

    let timeout = config.timeouts.handshake.or(config.timeouts.client);
    let deadline = clock::now().saturating_add(clock::span(timeout));
    // A QUIC client's address may be spoofed until the handshake is complete.
    let is_address_validated = stream.is_address_validated();
    if !is_address_validated {
        stream = negotiate_tls(bind_state, stream, &mut txn, (&mut timer, deadline)).await?;
    }

    // `tcp-request connection`
    let bind = &bind_state.bind;
    let mut preface =
        ExpectedHeaders { netscaler: bind.accept_netscaler, proxy: bind.accept_proxy };
    let mut index = 0;
    loop {
        match rules::run_without_waiting(
            &config.connection_rules,
            &mut index,
            &mut txn,
            Received::default(),
        ) {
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

    let counts_later = session_rules_run_first(&front, bind_state)
        && !preface.proxy
        && preface.netscaler.is_none();
    // All others were counted when they were accepted.
    if !counts_later && !counts_as_session_on_accept(&front, bind_state) {
        process.count_session(&front, bind_state.tls.is_some());
    }

    // Headers of other proxies, then TLS.
    txn.stage = Stage::Session;
    if let Err(HeaderError(number, reason)) =
        preface.read(&mut stream, &mut txn, (&mut timer, deadline)).await
    {
        txn.client.error = number;
        txn.generation.logger().log_refused(&config, &txn.plain_inputs(), reason);
        stream.reset_on_drop();
        return None;
    }
    if is_address_validated {
        stream = negotiate_tls(bind_state, stream, &mut txn, (&mut timer, deadline)).await?;
    }
    txn.record.handshake = (clock::now() - txn.accepted) as i64;

    // `tcp-request session`
    match rules::run_without_waiting(&config.session_rules, &mut 0, &mut txn, Received::default()) {
        Verdict::Pass => {}
        verdict => {
            txn.count_front(|counters| &counters.denied_sessions);
            // HAProxy logs a connection that started with a header or a handshake, and reports that step's error text.
            if preface.proxy || preface.netscaler.is_some() || bind_state.tls.is_some() {
                txn.generation.logger().log_refused(&config, &txn.plain_inputs(), "Success");
            }
            stream.end_on_drop(verdict.disconnect());
            return None;
        }
    }
    if counts_later {
        process.count_session(&front, false);
    }
    // Like every request, the first starts without variables in its own scopes.
    txn.end_request();
    txn.stage = Stage::Request;
    front.front.count_session();
    txn.count(proxy_select::stick::Data::SessionCount, 1);
    let alpn = txn.client.tls.as_ref().and_then(|tls| tls.alpn.as_deref());
    let client_protocol = match (bind_state.bind.protocol.as_deref(), alpn) {
        (Some(protocol), _) if bind_state.bind.quic.is_none() => {
            ClientProtocol::from_proto(protocol)
        }
        (_, Some(b"h2" | b"h3")) => ClientProtocol::Http2,
        _ if config.options.no_upgrade => ClientProtocol::Http1,
        _ => ClientProtocol::Any,
    };
    let mut client = Side::new(stream);
    client.is_independent = config.options.independent_streams;
    let mut session = boxed(|| Session::new(txn, client, timer, (Some(counted), None)));
    session.protocol = client_protocol;
    session.apply_marks();
    Some(session)
}

/// Performs the TLS handshake if the `bind` line has TLS, and counts and logs the result. `None`: it failed.
async fn negotiate_tls(
    bind_state: &BindState,
    mut stream: Transport,
    txn: &mut Transaction,
    (timer, deadline): (&mut Timer, Millis),
) -> Option<Transport> {
    let Some(acceptor) = &bind_state.tls else { return Some(stream) };
    let config = &txn.generation.config;
    if let Transport::Plain(socket) = &mut stream
        && config.needs.contains(Needs::KEYS)
    {
        socket.start_capture();
    }
    let logs_keys = config.global.tls.key_log;
    let process = &txn.generation.process;
    let mut tls_info = None;
    let result =
        timer.within(deadline, Box::pin(tls_handshake(acceptor, stream, &mut tls_info))).await;
    match result {
        Ok(Ok((stream, mut session))) => {
            if let Some(keys) = session.keys.as_mut().filter(|_| !logs_keys) {
                keys.secrets.retain(|(label, _)| label == "CLIENT_RANDOM");
            }
            txn.count_front(|counters| &counters.tls[0]);
            match session.resumed {
                true => txn.count_front(|counters| &counters.tls[1]),
                false => process.key_rate.count(),
            }
            txn.client.tls = Some(session.into());
            #[cfg(feature = "http3")]
            if let Transport::Quic(connection) = &stream
                && txn.generation.config.needs.contains(Needs::SOCKET)
            {
                txn.client.transport = Some(Box::new(connection.transport()));
            }
            Some(stream)
        }
        Ok(Err(error)) if tls::ChallengeCompleted::is(&error) => None,
        failed => {
            let mut hint = None;
            (txn.client.error, txn.client.tls_error) = match failed {
                Err(Elapsed) => (26, 0),
                Ok(Err(error)) => {
                    txn.front.front.failures.handshake_failed(&error);
                    hint = tls::incompatibility(&error);
                    tls::failure(&error)
                }
                Ok(Ok(_)) => (34, 0),
            };
            if tls_info.as_ref().is_some_and(|it| it.verified.is_last_from_ca) {
                // The flaw is in the chain, not in the client's own certificate.
                txn.client.error = 30;
            }
            txn.client.tls = tls_info.map(Arc::from);
            let reason = txn.client.error_text();
            let explained = hint.map(|hint| format!("{reason} ({hint})"));
            let reason = explained.as_deref().unwrap_or(reason);
            txn.count_front(|counters| &counters.tls[2]);
            txn.generation.logger().log_refused(&txn.front.config, &txn.plain_inputs(), reason);
            None
        }
    }
}

/// Performs the TLS or QUIC handshake with a client.
async fn tls_handshake(
    acceptor: &tls::Acceptor,
    stream: Transport,
    tls_info: &mut Option<Box<sample::inputs::Tls>>,
) -> std::io::Result<(Transport, Box<sample::inputs::Tls>)> {
    match stream {
        Transport::Plain(socket) => Transport::accept_tls(acceptor, socket, tls_info).await,
        // The QUIC handshake started before the connection was accepted.
        #[cfg(feature = "http3")]
        Transport::Quic(mut connection) => {
            let session = connection.handshake().await?;
            Ok((Transport::Quic(connection), session))
        }
        _ => Err(std::io::ErrorKind::Unsupported.into()),
    }
}

/// The headers of other proxies that must precede the client's data.
#[derive(Clone, Copy, Debug)]
struct ExpectedHeaders {
    /// NetScaler's client IP header, with this magic number.
    netscaler: Option<u32>,
    /// A PROXY header.
    proxy: bool,
}

impl ExpectedHeaders {
    /// Reads the headers, and gives the client the addresses in them.
    ///
    /// # Errors
    /// A header is missing or invalid.
    async fn read(
        self,
        stream: &mut Transport,
        txn: &mut Transaction,
        (timer, deadline): (&mut Timer, Millis),
    ) -> Result<(), HeaderError> {
        if let Some(magic) = self.netscaler {
            let errors = netscaler::INCOMPLETE;
            let header = preface::header(stream, errors, |input| {
                Ok(netscaler::read(input, magic)?.map(|header| (header.length, header.addresses)))
            });
            let (from, to) = timer.within(deadline, header).await.unwrap_or(Err(errors[2]))?;
            set_proxied_addresses(txn, from, to);
        }
        if self.proxy {
            let errors = proxy_protocol::INCOMPLETE;
            let header = preface::header(stream, errors, |input| {
                Ok(proxy_protocol::read(input)?.map(|header| (header.length, header)))
            });
            let found = timer.within(deadline, header).await.unwrap_or(Err(errors[2]))?;
            txn.client.proxied = true;
            if let Some((from, to)) = found.addresses {
                set_proxied_addresses(txn, from, to);
            }
            if !found.options.is_empty() {
                let origin = txn.client.keep_origin();
                (origin.authority, origin.unique_id) = (found.authority, found.unique_id);
                origin.namespace = found.namespace;
                origin.options = Some(found.options.into());
            }
        }
        if self.proxy || self.netscaler.is_some() {
            stream.acknowledge();
        }
        Ok(())
    }
}

fn set_proxied_addresses(txn: &mut Transaction, from: SocketAddr, to: SocketAddr) {
    txn.set_addresses([Some(from), Some(to)]);
}

/// Evaluates the frontend's `quic-initial` rules for a client. `None`: no rule decides.
pub fn quic_initial_rules(txn: &Transaction) -> Option<QuicInitialAction> {
    let rules = &txn.front.config.initial_rules;
    conditions::first_applying(
        rules,
        |(_, when)| when,
        txn,
        Received::default(),
        |(rule, _)| match rule {
            QuicInitialRule::Decide(action) => Some(*action),
            QuicInitialRule::Log(action) => {
                txn.log_rule(action, Received::default());
                None
            }
        },
    )
}

/// Counts and logs a QUIC handshake that failed before the client had a session.
pub fn log_failed_quic_handshake(mut txn: Transaction, error: &std::io::Error) {
    (txn.client.error, txn.client.tls_error) = tls::failure(error);
    txn.record.tls = true;
    txn.count_front(|counters| &counters.tls[2]);
    txn.front.front.failures.handshake_failed(error);
    txn.generation.logger().log_refused(
        &txn.front.config,
        &txn.plain_inputs(),
        txn.client.error_text(),
    );
}
