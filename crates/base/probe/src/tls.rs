//! TLS handshakes over any stream, with their failures classified as a [`Cause`].
//!
//! Servers limited to TLS 1.1, RSA key exchange or CBC are recognised, but cannot be checked: see [`diagnose`].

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
    let server_name = match name.map(|name| (name, ServerName::try_from(name.to_owned()))) {
        Some((_, Ok(server_name))) => server_name,
        Some((name, Err(_))) if settings.verify => {
            return Err(TlsFailure::Name(name.to_owned()).into());
        }
        _ => ServerName::from(address),
    };
    let config = clients.config(settings)?;
    let handshake = TlsConnector::from(config).connect(server_name, stream);
    match deadline::within(within, handshake).await {
        Some(Ok(stream)) => Ok(stream),
        Some(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => {
            Err(TlsFailure::Closed.into())
        }
        Some(Err(error)) => Err(cause(&error)),
        None => Err(Cause::Timeout { within }),
    }
}

impl From<TlsFailure> for Cause {
    fn from(failure: TlsFailure) -> Self {
        match failure {
            TlsFailure::Session(rustls::Error::InvalidCertificate(_)) => {
                Self::Certificate(failure.to_string().into())
            }
            TlsFailure::Session(_) | TlsFailure::Closed | TlsFailure::NoCloseNotify => {
                Self::bad_response(&failure)
            }
            // These are local problems.
            TlsFailure::Outdated(_)
            | TlsFailure::Name(_)
            | TlsFailure::File { .. }
            | TlsFailure::Unusable { .. }
            | TlsFailure::Content { .. }
            | TlsFailure::Key { .. }
            | TlsFailure::NoSystemCas => Self::local(&failure, true),
        }
    }
}

/// Converts an I/O error, from TLS or not, to a cause.
pub fn cause(error: &io::Error) -> Cause {
    match error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
        // We offer the RSA-PSS key schemes for TLS 1.3; rustls rejects them in TLS 1.2.
        Some(rustls::Error::PeerMisbehaved(rustls::PeerMisbehaved::SignedKxWithWrongAlgorithm)) => {
            TlsFailure::Outdated("TLS 1.2 with an RSA-PSS key".to_owned()).into()
        }
        Some(inner) => TlsFailure::Session(inner.clone()).into(),
        None => Cause::of(error),
    }
}

/// Refines the `cause` of a failed handshake. If the server supports only what rustls does not, the failure is local.
pub async fn diagnose(
    cause: Cause,
    target: &Target,
    settings: &Settings,
    name: Option<&str>,
) -> Cause {
    if !matches!(cause, Cause::BadResponse(_) | Cause::Reset) {
        return cause;
    }
    let name = name.filter(|name| settings.sni && name.parse::<IpAddr>().is_err());
    let choice =
        async { outdated::unsupported_selection(connect_tcp(target).await.ok()?, name).await };
    let Some(choice) = deadline::within(target.timeout, choice).await.flatten() else {
        return cause;
    };
    let accepts_rustls_suites = async {
        Some(outdated::accepts_rustls_suites(connect_tcp(target).await.ok()?, name).await)
    };
    match deadline::within(target.timeout, accepts_rustls_suites).await.flatten() {
        Some(true) => cause,
        Some(false) | None => TlsFailure::Outdated(choice).into(),
    }
}

/// Waits for the server's next record, and returns whether it requests a renegotiation. rustls refuses one silently.
pub(crate) async fn renegotiates(stream: &TlsStream<TcpStream>) -> io::Result<bool> {
    let (tcp, session) = stream.get_ref();
    if session.protocol_version() != Some(ProtocolVersion::TLSv1_2) || !session.wants_read() {
        return Ok(false);
    }
    let mut kind = [0];
    tcp.peek(&mut kind).await?;
    Ok(ContentType::from(kind[0]) == ContentType::Handshake)
}

/// Waits until data follows the renegotiation request. The request stays unread: rustls's refusal makes OpenSSL abort.
pub(crate) async fn wait_for_following_record(stream: &TlsStream<TcpStream>) {
    let mut received = [0; 256];
    // The last two bytes of a record's header are its length.
    let record = |received: &[u8]| 5 + usize::from(u16::from_be_bytes([received[3], received[4]]));
    while stream.get_ref().0.peek(&mut received).await.is_ok_and(|count| count <= record(&received))
    {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}
