//! Serves a client whose hello offers nothing that rustls can use.

use std::io;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use haproxy_cfg::model::bind::{DhParameters, ServerTls};
use proxy_io::lock::lock;
use proxy_io::socket::Socket;
use rustls::SignatureAlgorithm;
use rustls::pki_types::{DnsName, UnixTime};
use rustls::server::danger::ClientCertVerifier as _;
use sample::handshake::{ClientHello, cipher_name};
use sample::inputs;

use super::library::{Context, Session};
use super::{Identity, PeerCheck, Policy, Stream};
use crate::tls::choice::{Acceptor, Choice, FixedCertificate, Offer};
use crate::tls::clients::ClientVerifier;
use crate::tls::watch::Secrets;
use crate::tls::{sessions, unfinished};

/// The most sessions that are cached for one certificate.
const MAX_SESSIONS: u16 = 1024;

/// The settings of a `bind` or `crt-list` line that a rustls configuration does not hold.
#[derive(Debug)]
pub(in crate::tls) struct Line {
    pub(in crate::tls) policy: Policy,
    pub(super) dh: DhParameters,
    pub(super) prefer_client_ciphers: bool,
    pub(super) no_tickets: bool,
}

impl Line {
    pub(in crate::tls) fn new(policy: Policy, tls: &ServerTls) -> Self {
        let ServerTls { prefer_client_ciphers, no_tickets, .. } = *tls;
        Self { policy, dh: tls.dh.clone(), prefer_client_ciphers, no_tickets }
    }
}

/// All that the context of a certificate is made from.
pub(super) struct Listener<'a> {
    pub(super) line: &'a Line,
    pub(super) identity: &'a Identity,
    /// Provides the OCSP response.
    pub(super) certificate: &'a Arc<FixedCertificate>,
    pub(super) verifier: Option<&'a ClientVerifier>,
    pub(super) alpn: &'a [Vec<u8>],
    pub(super) cache_size: u16,
}

/// The context of a certificate, with the time at which it was made. It is replaced after `tune.ssl.lifetime`, which
/// ends its sessions and changes its ticket key.
#[derive(Debug, Default)]
pub(in crate::tls) struct LazyContext(Mutex<Option<(Instant, Option<Context>)>>);

impl LazyContext {
    fn of(choice: &Choice) -> Option<Context> {
        let mut slot = lock(&choice.legacy.0);
        slot.take_if(|(made, _)| made.elapsed() >= sessions::lifetime());
        let make = || {
            let context = Context::for_clients(&Listener {
                line: &choice.line,
                identity: &Identity { certified: Arc::clone(&choice.key), pem: choice.pem.clone() },
                certificate: &choice.certificate,
                verifier: choice.verifier.as_deref(),
                alpn: &choice.config.alpn_protocols,
                cache_size: sessions::cache_size().min(MAX_SESSIONS.into()) as u16,
            });
            let name = choice.name.as_deref().unwrap_or("a generated certificate");
            let warn = |error: &String| log::warn!("{name} cannot serve old TLS clients: {error}");
            (Instant::now(), context.inspect_err(warn).ok())
        };
        slot.get_or_insert_with(make).1.clone()
    }
}

/// What an old client offers.
#[derive(Clone, Copy)]
struct OldHello {
    /// Its highest version, 10 to 13; less for SSL.
    version: u8,
    has_host_name: bool,
    /// It has a cipher for an RSA key.
    takes_rsa: bool,
    /// It has a cipher for an ECDSA key.
    takes_ecdsa: bool,
    /// Its signature schemes include ECDSA. Before TLS 1.2 it lists none.
    lists_ecdsa: bool,
}

impl OldHello {
    /// Parses what the client has sent. `None`: it is not a hello.
    fn read(sent: &[u8], name: Option<&str>) -> Option<Self> {
        let (version, ciphers, signatures) = match *sent {
            // The format of SSL 2, in which Java 6 offers TLS 1.0.
            [0x80..=0xff, _, 1, 3, minor, ..] => (minor, None, Vec::new()),
            _ => {
                let hello = ClientHello::read(sent)?;
                let [3, minor] = hello.newest_version().to_be_bytes() else { return None };
                (minor, Some(hello.ciphers), hello.signatures)
            }
        };
        let has_cipher = |fits: fn(&str) -> bool| {
            ciphers.as_ref().is_none_or(|all| {
                let ids = all.chunks_exact(2).map(|id| u16::from_be_bytes([id[0], id[1]]));
                ids.filter_map(cipher_name).any(|name| !name.ends_with("SCSV") && fits(name))
            })
        };
        Some(Self {
            version: 9 + version.min(4),
            has_host_name: name.is_some_and(|name| DnsName::try_from(name).is_ok()),
            takes_rsa: has_cipher(|name| !name.contains("ECDSA")),
            takes_ecdsa: has_cipher(|name| name.contains("ECDSA") || name.starts_with("TLS_")),
            lists_ecdsa: signatures.chunks_exact(2).any(|it| matches!(it, [2..=6, 3])),
        })
    }

    /// The same offer without the key type of this certificate.
    fn without(self, choice: &Choice) -> Self {
        match is_rsa(choice) {
            true => Self { takes_rsa: false, ..self },
            false => Self { takes_ecdsa: false, ..self },
        }
    }
}

impl Offer for OldHello {
    fn has_host_name(&self) -> bool {
        self.has_host_name
    }

    fn supports(&self, choice: &Choice) -> bool {
        let takes_key = match is_rsa(choice) {
            true => self.takes_rsa,
            false => self.takes_ecdsa && (self.lists_ecdsa || !self.takes_rsa),
        };
        takes_key && self.version >= *choice.line.policy.range.start()
    }
}

fn is_rsa(choice: &Choice) -> bool {
    choice.key.key.algorithm() == SignatureAlgorithm::RSA
}

/// A handshake in which OpenSSL has processed the client's hello, and nothing has been sent yet.
pub(in crate::tls) struct Started {
    pub(in crate::tls) choice: Arc<Choice>,
    session: Session,
    /// The result of [`Session::handshake`].
    step: io::Result<bool>,
}

impl Started {
    /// Selects the certificate for the hello that the socket has captured. `None`: the line allows nothing that could
    /// help.
    pub(in crate::tls) fn new(
        acceptor: &Acceptor,
        socket: &Socket,
        name: Option<&str>,
    ) -> Option<Box<Self>> {
        let sent = socket.captured_input()?;
        let hello = OldHello::read(sent, name)?;
        let first = Self::with(acceptor.choose(&hello, name)?.choice, hello, sent)?;
        if first.step.is_ok() {
            return Some(first);
        }
        // Only OpenSSL knows which ciphers the line allows. They may all need the other key type.
        let other = acceptor.choose(&hello.without(&first.choice), name);
        let other =
            other.filter(|it| it.is_supported).and_then(|it| Self::with(it.choice, hello, sent));
        other.filter(|it| it.step.is_ok()).or(Some(first))
    }

    fn with(choice: Arc<Choice>, hello: OldHello, sent: &[u8]) -> Option<Box<Self>> {
        let policy = &choice.line.policy;
        if !policy.has_more() || hello.version < *policy.range.start() {
            return None;
        }
        let check = choice.verifier.clone().map(|verifier| PeerCheck {
            is_required: verifier.client_auth_mandatory(),
            verify: Box::new(move |own, others| {
                verifier.verify_client_cert(own, others, UnixTime::now()).map(drop)
            }),
        });
        let mut session = LazyContext::of(&choice)?.accept(check).ok()?;
        session.records().received.extend(sent);
        let step = session.handshake();
        Some(Box::new(Self { choice, session, step }))
    }

    /// Completes the handshake. `known` gets what is known of the session if it fails.
    pub(in crate::tls) async fn complete(
        self: Box<Self>,
        socket: Socket,
        record: Option<u16>,
        secrets: Option<&Secrets>,
        known: &mut inputs::Tls,
    ) -> io::Result<Box<Stream<Socket>>> {
        let mut stream = Stream::new(socket, self.session, record);
        if let Err(error) = unfinished::noting_refusal(known, stream.handshake(self.step)).await {
            if let Some(info) = stream.info() {
                (known.version, known.cipher) = (info.version, info.cipher);
            }
            return Err(error);
        }
        stream.log_secret(secrets);
        Ok(stream)
    }
}
