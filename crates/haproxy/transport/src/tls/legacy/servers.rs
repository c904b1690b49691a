//! Decides which library connects to a server, and remembers the servers that need OpenSSL.
//!
//! The second attempt offers all that the line allows, TLS 1.3 included. An attacker who forges the failure of the
//! first one therefore gains no downgrade: the server still selects from the full offer, and the handshake protects
//! that choice.

use std::collections::HashMap;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use proxy_io::lock::lock;
use rustls::client::danger::ServerCertVerifier as _;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{ServerName, UnixTime};
use rustls::{AlertDescription as Alert, ClientConfig, Error, PeerIncompatible, PeerMisbehaved};
use sample::inputs;
use tokio::io::{AsyncRead, AsyncWrite};

use super::library::Context;
use super::{Identity, PeerCheck, Policy, Stream};
use crate::tls::watch::Secrets;
use crate::tls::{Verifier, curve_name, openssl_name};

/// How long a server is connected to with OpenSSL before rustls is tried again.
const REMEMBERED_FOR: Duration = Duration::from_secs(60);
/// The most destinations that a line remembers. Clients may choose both the address and the name.
const MAX_DESTINATIONS: usize = 1024;

/// The progress of connecting to a server. A caller passes the same value to each handshake, and opens another
/// connection for as long as [`Self::is_retry_due`]. That happens at most once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Attempt {
    stage: Stage,
    needs_alert: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    First,
    RetryDue,
    Second,
}

impl Attempt {
    /// For a host that no `server` line names. It may close for any reason, so that causes no second attempt.
    pub fn for_any_host() -> Self {
        Self { needs_alert: true, ..Self::default() }
    }

    /// Whether the handshake has shown that the server needs OpenSSL. `true` is returned only once.
    pub fn is_retry_due(&mut self) -> bool {
        let is_due = self.stage == Stage::RetryDue;
        if is_due {
            self.stage = Stage::Second;
        }
        is_due
    }
}

/// A server's address and SNI. Both can differ between the connections of one line.
pub(in crate::tls) type Destination = (Option<SocketAddr>, Option<String>);

/// What handshakes have shown about a destination.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// It has negotiated something that rustls lacks.
    Old,
    /// It has refused rustls once, but has then negotiated something that rustls has. That may have been chance.
    Suspect,
    /// It has done so twice in a row.
    Intolerant,
}

impl Kind {
    /// The kind after a successful handshake with OpenSSL. `is_modern`: rustls has all that was negotiated.
    fn after(known: Option<Self>, is_modern: bool) -> Option<Self> {
        match (known, is_modern) {
            (_, false) => Some(Self::Old),
            (Some(Self::Old), true) => None,
            (None, true) => Some(Self::Suspect),
            (Some(Self::Suspect | Self::Intolerant), true) => Some(Self::Intolerant),
        }
    }
}

/// The OpenSSL side of a `server` line.
#[derive(Debug)]
pub(in crate::tls) struct Fallback {
    policy: Policy,
    own: Option<Identity>,
    context: OnceLock<Result<Context, String>>,
    /// Whether `known` has entries. Connections to modern servers check only this.
    has_known: AtomicBool,
    /// Each with the time at which rustls last failed.
    known: Mutex<HashMap<Destination, (Kind, Instant)>>,
}

impl Fallback {
    pub(in crate::tls) fn new(policy: Policy, own: Option<Identity>) -> Self {
        let (context, has_known, known) = Default::default();
        Self { policy, own, context, has_known, known }
    }

    /// Whether this handshake is for OpenSSL.
    pub(in crate::tls) fn is_needed(
        &self,
        attempt: Attempt,
        destination: impl FnOnce() -> Destination,
    ) -> bool {
        !self.policy.has_modern
            || attempt.stage == Stage::Second
            || self.has_known.load(Ordering::Relaxed)
                && matches!(self.kind(&destination()), Some(Kind::Old | Kind::Intolerant))
    }

    /// Records a successful handshake with rustls.
    pub(in crate::tls) fn modern_succeeded(&self, destination: impl FnOnce() -> Destination) {
        if self.has_known.load(Ordering::Relaxed) {
            self.forget(&destination());
        }
    }

    /// Records that rustls has failed before the server presented a certificate. Some modern servers close the
    /// connection when they are offered a session, so a close while `was_resuming` shows nothing.
    pub(in crate::tls) fn modern_failed(
        &self,
        error: &io::Error,
        was_resuming: bool,
        attempt: &mut Attempt,
    ) {
        let is_ambiguous = is_close(error) && (was_resuming || attempt.needs_alert);
        if !is_ambiguous && self.may_help(error) && self.context().is_ok() {
            attempt.stage = Stage::RetryDue;
        }
    }

    /// Whether the error shows that no version or cipher is shared, and the line allows others.
    fn may_help(&self, error: &io::Error) -> bool {
        let cause = error.get_ref().and_then(|inner| inner.downcast_ref::<Error>());
        let applies = match cause {
            None => is_close(error),
            Some(
                Error::AlertReceived(
                    Alert::HandshakeFailure | Alert::InsufficientSecurity | Alert::CloseNotify,
                )
                | Error::PeerMisbehaved(PeerMisbehaved::SelectedUnofferedCipherSuite),
            ) => true,
            Some(
                Error::AlertReceived(Alert::ProtocolVersion)
                | Error::PeerIncompatible(
                    PeerIncompatible::ServerDoesNotSupportTls12Or13
                    | PeerIncompatible::ServerTlsVersionIsDisabledByOurConfig,
                ),
            ) => self.policy.has_other_versions,
            Some(_) => false,
        };
        applies && self.policy.has_more()
    }

    /// Does the handshake with OpenSSL. `config` provides the ALPN protocols, and `called` the SNI.
    pub(in crate::tls) async fn connect<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        (config, verifier): (Arc<ClientConfig>, Arc<Verifier>),
        (called, destination): (ServerName<'static>, Destination),
        secrets: Option<&Secrets>,
        socket: S,
    ) -> io::Result<Box<Stream<S>>> {
        let context = self.context().as_ref().map_err(|error| io::Error::other(error.clone()))?;
        let sni = matches!(called, ServerName::DnsName(_)).then(|| called.to_str().into_owned());
        let check = verifier.trusted.is_some().then(|| PeerCheck {
            is_required: true,
            verify: Box::new(move |own, others| {
                verifier.verify_server_cert(own, others, &called, &[], UnixTime::now()).map(drop)
            }),
        });
        let sni = sni.as_deref().map(|name| name.trim_end_matches('.'));
        let mut session = context.connect(sni, &config.alpn_protocols, check)?;
        let step = session.handshake();
        let mut stream = Stream::new(socket, session, None);
        if let Err(error) = stream.handshake(step).await {
            // The server may now require something that only rustls has.
            if self.may_help(&error) {
                self.forget(&destination);
            }
            return Err(error);
        }
        stream.log_secret(secrets);
        if self.policy.has_modern {
            let provider = config.crypto_provider();
            self.remember(destination, stream.info().is_some_and(|it| is_modern(&it, provider)));
        }
        Ok(stream)
    }

    fn context(&self) -> &Result<Context, String> {
        self.context.get_or_init(|| {
            Context::for_server(&self.policy, self.own.as_ref())
                .inspect_err(|error| log::warn!("cannot connect to old TLS servers: {error}"))
        })
    }

    fn kind(&self, destination: &Destination) -> Option<Kind> {
        let (kind, since) = *lock(&self.known).get(destination)?;
        (since.elapsed() < REMEMBERED_FOR).then_some(kind)
    }

    fn remember(&self, destination: Destination, is_modern: bool) {
        let before = self.kind(&destination);
        let Some(kind) = Kind::after(before, is_modern) else { return self.forget(&destination) };
        if before == Some(kind) {
            return;
        }
        let mut known = lock(&self.known);
        if known.len() >= MAX_DESTINATIONS {
            known.clear();
        }
        known.insert(destination, (kind, Instant::now()));
        self.has_known.store(true, Ordering::Relaxed);
    }

    fn forget(&self, destination: &Destination) {
        let mut known = lock(&self.known);
        known.retain(|key, (_, since)| key != destination && since.elapsed() < REMEMBERED_FOR);
        self.has_known.store(!known.is_empty(), Ordering::Relaxed);
    }
}

fn is_close(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset)
}

/// Whether rustls offers the cipher and the curve of a session.
fn is_modern(session: &inputs::Tls, provider: &CryptoProvider) -> bool {
    let mut suites = provider.cipher_suites.iter().filter_map(|it| it.suite().as_str());
    suites.any(|name| openssl_name(name) == session.cipher)
        && provider.kx_groups.iter().any(|it| curve_name(it.name()) == session.curve)
}

#[cfg(test)]
mod tests {
    use haproxy_cfg::algorithms::HAS_OPENSSL;
    use haproxy_cfg::model::bind::Versions;
    use rustls::CertificateError;

    use super::*;

    fn fallback() -> Fallback {
        Fallback::new(Policy::new(&Versions::default()).unwrap().0, None)
    }

    #[test]
    fn only_a_failed_negotiation_causes_a_second_attempt() {
        let may_help = |error: Error| fallback().may_help(&io::Error::other(error));
        assert_eq!(may_help(Error::AlertReceived(Alert::HandshakeFailure)), HAS_OPENSSL);
        assert_eq!(fallback().may_help(&ErrorKind::UnexpectedEof.into()), HAS_OPENSSL);
        assert!(!may_help(CertificateError::Expired.into()));
        assert!(!may_help(Error::AlertReceived(Alert::UnrecognisedName)));
        assert!(!may_help(Error::AlertReceived(Alert::ProtocolVersion)), "TLS 1.1 is not allowed");
    }

    #[test]
    fn a_destination_stays_with_openssl_only_while_it_needs_it() {
        let (line, named) = (fallback(), |name: &str| (None, Some(name.to_owned())));
        let is_needed = |name| line.is_needed(Attempt::default(), || named(name));
        line.remember(named("a"), false);
        assert!(is_needed("a") && !is_needed("b"));
        line.remember(named("a"), true);
        assert!(!is_needed("a"), "it was upgraded");
        line.remember(named("a"), true);
        assert!(!is_needed("a"), "one failure may be chance");
        line.remember(named("a"), true);
        assert!(is_needed("a"));
        lock(&line.known).values_mut().for_each(|(_, since)| *since -= REMEMBERED_FOR);
        assert!(!is_needed("a"));
    }
}
