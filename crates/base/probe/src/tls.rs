//! TLS handshakes over any stream, with their failures classified as a [`Cause`].
//!
//! Servers limited to TLS 1.1, RSA key exchange or CBC are recognised, but cannot be checked: see [`explain`].

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use rustls::pki_types::ServerName;
use rustls::{ContentType, ProtocolVersion};
use tls::{Clients, Settings, TlsFailure, outdated};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::connect::connect_tcp;
use crate::deadline;
use crate::outcome::Cause;
use crate::target::Target;

/// Secures a connection within a timeout. `name` is the server's; without one the certificate
/// must be valid for its address.
pub async fn handshake<S: AsyncRead + AsyncWrite + Unpin>(
    clients: &Clients,
    settings: &Settings,
    name: Option<&str>,
    address: IpAddr,
    stream: S,
    within: Duration,
) -> Result<TlsStream<S>, Cause> {
    let known = match name.map(|name| (name, ServerName::try_from(name.to_owned()))) {
        Some((_, Ok(known))) => known,
        Some((name, Err(_))) if settings.verify => {
            return Err(TlsFailure::Name(name.to_owned()).into());
        }
        _ => ServerName::from(address),
    };
    let config = clients.config(settings)?;
    let handshake = TlsConnector::from(config).connect(known, stream);
    match deadline::within(within, handshake).await {
        Some(Ok(stream)) => Ok(stream),
        Some(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => {
            Err(TlsFailure::Closed.into())
        }
        Some(Err(error)) => Err(cause(&error)),
        None => Err(Cause::NoAnswer { within }),
    }
}

impl From<TlsFailure> for Cause {
    fn from(failure: TlsFailure) -> Self {
        match failure {
            TlsFailure::Session(rustls::Error::InvalidCertificate(_)) => {
                Self::Certificate(failure.to_string().into())
            }
            TlsFailure::Session(_) | TlsFailure::Closed | TlsFailure::NoCloseNotify => {
                Self::answer(&failure)
            }
            // These are local problems.
            TlsFailure::Outdated(_)
            | TlsFailure::Name(_)
            | TlsFailure::File { .. }
            | TlsFailure::Unusable { .. }
            | TlsFailure::Content { .. }
            | TlsFailure::Key { .. }
            | TlsFailure::NoAuthorities => Self::ours(&failure, true),
        }
    }
}

/// Converts an I/O error, from TLS or not, to a cause.
pub fn cause(error: &io::Error) -> Cause {
    match error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
        // We offer its schemes for the sake of TLS 1.3; rustls takes them only there.
        Some(rustls::Error::PeerMisbehaved(rustls::PeerMisbehaved::SignedKxWithWrongAlgorithm)) => {
            TlsFailure::Outdated("TLS 1.2 with an RSA-PSS key".to_owned()).into()
        }
        Some(inner) => TlsFailure::Session(inner.clone()).into(),
        None => Cause::of(error),
    }
}

/// Why a handshake with `target` failed: `cause`, unless the server speaks only what we do not. Then
/// this is our problem, not the server's.
pub async fn explain(
    cause: Cause,
    target: &Target,
    settings: &Settings,
    name: Option<&str>,
) -> Cause {
    if !matches!(cause, Cause::Answer(_) | Cause::Reset) {
        return cause;
    }
    let name = name.filter(|name| settings.sni && name.parse::<IpAddr>().is_err());
    let choice = async { outdated::choice(connect_tcp(target).await.ok()?, name).await };
    let Some(choice) = deadline::within(target.timeout, choice).await.flatten() else {
        return cause;
    };
    let takes_ours =
        async { Some(outdated::takes_ours(connect_tcp(target).await.ok()?, name).await) };
    match deadline::within(target.timeout, takes_ours).await.flatten() {
        Some(true) => cause,
        Some(false) | None => TlsFailure::Outdated(choice).into(),
    }
}

/// Waits for the server's next record: whether it asks for another handshake. rustls refuses that, and does not tell.
pub(crate) async fn renegotiates(stream: &TlsStream<TcpStream>) -> io::Result<bool> {
    let (tcp, session) = stream.get_ref();
    if session.protocol_version() != Some(ProtocolVersion::TLSv1_2) || !session.wants_read() {
        return Ok(false);
    }
    let mut kind = [0];
    tcp.peek(&mut kind).await?;
    Ok(ContentType::from(kind[0]) == ContentType::Handshake)
}

/// Waits until something follows that record. It stays unread: the refusal of rustls would make OpenSSL give up.
pub(crate) async fn goes_on(stream: &TlsStream<TcpStream>) {
    let mut came = [0; 256];
    // The last two bytes of a record's header say how many follow.
    let record = |came: &[u8]| 5 + usize::from(u16::from_be_bytes([came[3], came[4]]));
    while stream.get_ref().0.peek(&mut came).await.is_ok_and(|count| count <= record(&came)) {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}
