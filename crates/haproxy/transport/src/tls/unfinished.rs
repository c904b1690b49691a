//! What is known of a client's handshake before it completes, for `error-log-format` if it fails.

use std::cell::Cell;
use std::io;
use std::sync::Arc;

use proxy_io::socket::Socket;
use rustls::pki_types::CertificateDer;
use rustls::{ProtocolVersion, ServerConfig, ServerConnection};
use sample::handshake::{ClientHello, split_into_records};
use sample::inputs::{Tls, Verified};
use tokio::io::AsyncWriteExt as _;
use tokio_rustls::StartHandshake;
use tokio_rustls::server::TlsStream;
use x509::Certificate;

use super::{odd_name, session_info};

/// The most bytes that a record can carry.
const FULL_RECORD: u16 = 16384;

/// Certificates, and [`Tls::verified`] for them.
type Refused = (Vec<Vec<u8>>, Verified);

tokio::task_local! {
    /// The refused certificates of the running handshake, which rustls discards.
    static REFUSED: Cell<Option<Refused>>;
}

/// The SNI and the highest version in the captured hello.
pub(super) fn offered(socket: &Socket) -> Box<Tls> {
    let newest = socket.captured_input().and_then(ClientHello::read).map(|it| it.newest_version());
    let version = match newest {
        Some(0x300) => "SSLv3",
        Some(0x301) => "TLSv1",
        Some(0x302) => "TLSv1.1",
        Some(0x303) => "TLSv1.2",
        Some(0x304) => "TLSv1.3",
        _ => "",
    };
    let sni = odd_name::raw_name(socket);
    Box::new(Tls { version, cipher: "(NONE)".to_owned(), sni, ..Tls::default() })
}

/// Records the client's certificates, and the error for which they are refused.
pub(super) fn refuse(chain: &[CertificateDer<'_>], verified: Verified) {
    // Anyone can make a certificate whose names or dates would inject lines into the log.
    let is_harmless = |it: Certificate<'_>| {
        let names = [it.subject.one_line(), it.issuer.one_line(), it.printed_names()];
        !names.iter().flatten().chain(it.not_before).chain(it.not_after).any(u8::is_ascii_control)
    };
    let is_logged = chain.first().and_then(|der| Certificate::parse(der)).is_some_and(is_harmless);
    let chain = chain.iter().filter(|_| is_logged).map(|der| der.to_vec()).collect();
    // The task-local is not set for QUIC.
    let _ = REFUSED.try_with(|refused| refused.set(Some((chain, verified))));
}

/// Takes the response to a TLS 1.2 hello from rustls, with one record per message. rustls would send them all in one
/// record, of which BusyBox reads only the first message.
fn take_server_flight(session: &mut ServerConnection, longest: u16) -> Option<Vec<u8>> {
    if session.protocol_version() != Some(ProtocolVersion::TLSv1_2) {
        return None;
    }
    let mut flight = Vec::<u8>::new();
    while session.write_tls(&mut flight).is_ok_and(|written| written > 0) {}
    Some(split_into_records(&flight, longest))
}

/// Responds to the hello and completes the handshake. `known` gets the negotiated parameters, and any refused
/// certificate.
///
/// # Errors
/// The handshake failed.
pub(super) async fn complete(
    start: StartHandshake<Socket>,
    config: Arc<ServerConfig>,
    longest_record: Option<u16>,
    known: &mut Tls,
) -> io::Result<TlsStream<Socket>> {
    let rest = async {
        let mut flight = None;
        let mut accepting = start.into_stream_with(config, |session| {
            *known = Tls { sni: known.sni.take(), ..*session_info(session) };
            flight = take_server_flight(session, longest_record.unwrap_or(FULL_RECORD));
        });
        if let Some((flight, socket)) = flight.zip(accepting.get_mut()) {
            socket.write_all(&flight).await?;
        }
        // By reference, so that this future does not keep room for it twice.
        let stream = (&mut accepting).await;
        take_refused(known);
        stream
    };
    REFUSED.scope(Cell::new(None), rest).await
}

/// Runs a handshake. `known` gets any refused certificate.
pub(super) async fn noting_refusal<T>(known: &mut Tls, handshake: impl Future<Output = T>) -> T {
    let rest = async {
        let result = handshake.await;
        take_refused(known);
        result
    };
    REFUSED.scope(Cell::new(None), rest).await
}

fn take_refused(known: &mut Tls) {
    if let Some(refused) = REFUSED.with(Cell::take) {
        (known.peer, known.verified) = refused;
    }
}
