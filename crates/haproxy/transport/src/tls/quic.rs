//! TLS within QUIC (RFC 9001). Certificates, settings and session data are the same as over TCP; only the framing
//! differs.

use std::any::Any;
use std::sync::{Arc, LazyLock};

use proxy_io::socket::Capture;
use quinn_proto::crypto::rustls::QuicServerConfig;
use quinn_proto::crypto::{
    self, ExportKeyingMaterialError, HeaderKey, KeyPair, Keys, PacketKey, UnsupportedVersion,
};
use quinn_proto::transport_parameters::TransportParameters;
use quinn_proto::{ConnectionId, Side, TransportError, TransportErrorCode};
use rustls::ServerConfig;
use rustls::quic::{Connection, KeyChange, Secrets as NextKeys, ServerConnection, Version};
use rustls::server::ResolvesServerCertUsingSni;
use rustls::version::TLS13;
use sample::inputs;

use super::choice::Choice;
use super::watch::{self, Secrets};
use super::{Acceptor, PROVIDER, session_info};

/// The only version of QUIC (RFC 9000).
pub(crate) const VERSION: u32 = 1;

/// The limit for a client's hello. With new algorithms one takes 2 KB.
const MAX_HELLO_LENGTH: usize = 65536;
/// The header of a handshake message: its type and its length.
const HEAD: usize = 4;

/// Provides the keys of Initial packets, which anyone can compute.
static INITIAL: LazyLock<Option<Arc<QuicServerConfig>>> = LazyLock::new(|| {
    let config = ServerConfig::builder_with_provider(Arc::clone(&PROVIDER));
    let config = config.with_protocol_versions(&[&TLS13]).ok()?.with_no_client_auth();
    let config = config.with_cert_resolver(Arc::new(ResolvesServerCertUsingSni::new()));
    QuicServerConfig::try_from(config).ok().map(Arc::new)
});

/// The TLS settings of a `bind` line with `quic4@` or `quic6@`.
pub(crate) struct Crypto {
    pub(crate) acceptor: Arc<Acceptor>,
    /// Whether the configuration uses the secrets of sessions.
    pub(crate) logs_keys: bool,
}

impl crypto::ServerConfig for Crypto {
    fn initial_keys(&self, version: u32, to: &ConnectionId) -> Result<Keys, UnsupportedVersion> {
        INITIAL.as_ref().ok_or(UnsupportedVersion)?.initial_keys(version, to)
    }

    fn retry_tag(&self, version: u32, to: &ConnectionId, packet: &[u8]) -> [u8; 16] {
        INITIAL.as_ref().map_or([0; 16], |first| first.retry_tag(version, to, packet))
    }

    fn start_session(
        self: Arc<Self>,
        _: u32,
        parameters: &TransportParameters,
    ) -> Box<dyn crypto::Session> {
        let mut ours = Vec::new();
        parameters.write(&mut ours);
        Box::new(Session {
            crypto: self,
            ours,
            capture: Capture::default(),
            connection: None,
            choice: None,
            secrets: None,
            next: None,
            is_hello_reported: false,
        })
    }
}

/// The TLS session of one connection.
struct Session {
    crypto: Arc<Crypto>,
    /// Our QUIC transport parameters.
    ours: Vec<u8>,
    /// The first handshake messages of both sides, without record framing.
    capture: Capture,
    /// Created once the hello has selected the settings.
    connection: Option<Connection>,
    choice: Option<Arc<Choice>>,
    secrets: Option<Arc<Secrets>>,
    next: Option<NextKeys>,
    /// quinn has been told that the client's hello was read.
    is_hello_reported: bool,
}

/// Wraps messages in TLS records, as over TCP.
fn records(messages: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(messages.len() + 5);
    for piece in messages.chunks(16384) {
        out.extend_from_slice(&[22, 3, 1]);
        out.extend_from_slice(&(piece.len() as u16).to_be_bytes());
        out.extend_from_slice(piece);
    }
    out
}

/// The error for a client that violates the protocol.
fn protocol_violation(why: String) -> TransportError {
    TransportError { code: TransportErrorCode::PROTOCOL_VIOLATION, frame: None, reason: why }
}

impl Session {
    /// Parses the client's hello, and starts TLS with the settings for that client.
    fn start(&mut self) -> Result<(), TransportError> {
        let mut start = rustls::server::Acceptor::default();
        let records = records(&self.capture.read);
        let mut input = &records[..];
        while !input.is_empty() {
            start.read_tls(&mut input).map_err(|error| protocol_violation(error.to_string()))?;
        }
        let accepted =
            start.accept().map_err(|(error, _)| protocol_violation(error.to_string()))?;
        let accepted =
            accepted.ok_or_else(|| protocol_violation("not a TLS handshake message".to_owned()))?;
        let hello = accepted.client_hello();
        let acceptor = &self.crypto.acceptor;
        self.choice = acceptor.choose(&hello, hello.server_name()).map(|found| found.choice);
        let mut config = acceptor.config(self.choice.as_deref());
        if config.alpn_protocols != [b"h3"] {
            Arc::make_mut(&mut config).alpn_protocols = vec![b"h3".to_vec()];
        }
        if self.crypto.logs_keys {
            let secrets = Arc::new(Secrets::default());
            Arc::make_mut(&mut config).key_log = Arc::clone(&secrets) as _;
            self.secrets = Some(secrets);
        }
        let connection = ServerConnection::new(config, Version::V1, std::mem::take(&mut self.ours));
        // Without TLS 1.3 there is no QUIC.
        let connection = connection.map_err(|error| protocol_violation(error.to_string()))?;
        self.connection = Some(Connection::Server(connection));
        Ok(())
    }
}

impl crypto::Session for Session {
    fn initial_keys(&self, to: &ConnectionId, _: Side) -> Keys {
        let keys = crypto::ServerConfig::initial_keys(&*self.crypto, VERSION, to);
        keys.unwrap_or_else(|_| unreachable!("this connection began with such keys"))
    }

    /// A [`inputs::Tls`].
    fn handshake_data(&self) -> Option<Box<dyn Any>> {
        let connection = self.connection.as_ref().filter(|_| self.is_hello_reported)?;
        let mut tls: Box<inputs::Tls> = session_info(connection);
        let capture = Capture {
            read: records(&self.capture.read),
            written: records(&self.capture.written),
            edit: None,
        };
        if let Connection::Server(server) = connection {
            let written = sample::handshake::ClientHello::name(&capture.read);
            tls.sni = server.server_name().map(|name| watch::original_case(name, written));
        }
        tls.hello = watch::offer(&capture, self.crypto.acceptor.captured);
        let secrets = self.secrets.as_ref();
        tls.keys = secrets.and_then(|it| watch::keys([&capture.read, &capture.written], it));
        if let Some(choice) = &self.choice {
            choice.add_session_info(connection.peer_certificates(), &mut tls);
        }
        Some(tls)
    }

    fn peer_identity(&self) -> Option<Box<dyn Any>> {
        None
    }

    fn early_crypto(&self) -> Option<(Box<dyn HeaderKey>, Box<dyn PacketKey>)> {
        None
    }

    fn early_data_accepted(&self) -> Option<bool> {
        None
    }

    fn is_handshaking(&self) -> bool {
        self.connection.as_ref().is_none_or(|connection| connection.is_handshaking())
    }

    fn read_handshake(&mut self, input: &[u8]) -> Result<bool, TransportError> {
        let hello;
        let mut input = input;
        if self.connection.is_none() {
            self.capture.read.extend_from_slice(input);
            let length = self
                .capture
                .read
                .first_chunk::<HEAD>()
                .map(|&[_, a, b, c]| HEAD + u32::from_be_bytes([0, a, b, c]) as usize);
            match length {
                Some(length) if length > MAX_HELLO_LENGTH => {
                    return Err(protocol_violation("the handshake message is too long".to_owned()));
                }
                Some(length) if length <= self.capture.read.len() => self.start()?,
                _ => return Ok(false),
            }
            hello = self.capture.read.clone();
            input = &hello;
        }
        let Some(connection) = &mut self.connection else { return Ok(false) };
        connection.read_hs(input).map_err(|error| match connection.alert() {
            Some(alert) => TransportError {
                code: TransportErrorCode::crypto(alert.into()),
                frame: None,
                reason: error.to_string(),
            },
            None => protocol_violation(error.to_string()),
        })?;
        Ok(!std::mem::replace(&mut self.is_hello_reported, true))
    }

    fn transport_parameters(&self) -> Result<Option<TransportParameters>, TransportError> {
        let theirs = self.connection.as_ref().and_then(Connection::quic_transport_parameters);
        let theirs = theirs.map(|mut theirs| TransportParameters::read(Side::Server, &mut theirs));
        Ok(theirs.transpose()?)
    }

    fn write_handshake(&mut self, out: &mut Vec<u8>) -> Option<Keys> {
        let start = out.len();
        let change = self.connection.as_mut()?.write_hs(out);
        if self.secrets.is_some() && self.capture.written.is_empty() {
            self.capture.written.extend_from_slice(&out[start..]);
        }
        let keys = match change? {
            KeyChange::Handshake { keys } => keys,
            KeyChange::OneRtt { keys, next } => {
                self.next = Some(next);
                keys
            }
        };
        Some(Keys {
            header: KeyPair {
                local: Box::new(keys.local.header),
                remote: Box::new(keys.remote.header),
            },
            packet: KeyPair {
                local: Box::new(keys.local.packet),
                remote: Box::new(keys.remote.packet),
            },
        })
    }

    fn next_1rtt_keys(&mut self) -> Option<KeyPair<Box<dyn PacketKey>>> {
        let keys = self.next.as_mut()?.next_packet_keys();
        Some(KeyPair { local: Box::new(keys.local), remote: Box::new(keys.remote) })
    }

    /// Only clients receive Retry packets.
    fn is_valid_retry(&self, _: &ConnectionId, _: &[u8], _: &[u8]) -> bool {
        false
    }

    fn export_keying_material(
        &self,
        out: &mut [u8],
        label: &[u8],
        context: &[u8],
    ) -> Result<(), ExportKeyingMaterialError> {
        let connection = self.connection.as_ref().ok_or(ExportKeyingMaterialError)?;
        let exported = connection.export_keying_material(out, label, Some(context));
        exported.map(drop).map_err(|_| ExportKeyingMaterialError)
    }
}
