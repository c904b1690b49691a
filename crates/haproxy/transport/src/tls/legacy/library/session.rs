//! An OpenSSL session. It has no socket: it reads and writes [`Records`].

use std::io::{self, ErrorKind, Read, Write};
use std::sync::{Arc, OnceLock};

use openssl::error::ErrorStack;
use openssl::nid::Nid;
use openssl::pkey::Id;
use openssl::ssl::{
    self, ErrorCode, ShutdownState, Ssl, SslRef, SslStream, SslVerifyMode, SslVersion,
};
use openssl::x509::X509StoreContextRef;
use rustls::pki_types::CertificateDer;
use rustls::{AlertDescription, CertificateError, Error, OtherError, PeerIncompatible};
use sample::inputs;

use crate::tls::legacy::{Failure, PeerCheck, Records, Verdict};

/// `X509_V_ERR_EE_KEY_TOO_SMALL`, which OpenSSL reports before it has built the chain.
const KEY_TOO_SMALL: i32 = 66;
/// The strength of the weakest key whose signature rustls accepts: RSA with 2048 bits.
const MIN_KEY_STRENGTH: u32 = 112;

/// One side of a TLS connection.
#[derive(Debug)]
pub(in crate::tls::legacy) struct Session {
    stream: SslStream<Records>,
    /// The result of checking the peer's certificate. `None`: the line checks none.
    verdict: Option<Arc<OnceLock<Verdict>>>,
}

impl Session {
    pub(super) fn new(mut ssl: Ssl, check: Option<PeerCheck>) -> io::Result<Self> {
        let verdict = check.map(|check| {
            let mut mode = SslVerifyMode::PEER;
            mode.set(SslVerifyMode::FAIL_IF_NO_PEER_CERT, check.is_required);
            let verdict = Arc::new(OnceLock::new());
            let shared = Arc::clone(&verdict);
            // OpenSSL trusts no CA, so it calls this for every chain. Its own findings are ignored.
            ssl.set_verify_callback(mode, move |_, store| {
                let is_valid = store.error().as_raw() == KEY_TOO_SMALL
                    || shared.get_or_init(|| verify(&check, store)).is_ok();
                clear_errors();
                is_valid
            });
            verdict
        });
        Ok(Self { stream: SslStream::new(ssl, Records::default())?, verdict })
    }

    pub(in crate::tls::legacy) fn records(&mut self) -> &mut Records {
        self.stream.get_mut()
    }

    /// Continues the handshake. `false`: it needs more records.
    pub(in crate::tls::legacy) fn handshake(&mut self) -> io::Result<bool> {
        let error = match self.stream.do_handshake() {
            Ok(()) => return self.require_verified().map(|()| true),
            Err(error) if error.code() == ErrorCode::WANT_READ => return Ok(false),
            Err(error) => error,
        };
        let Some(Err(refusal)) = self.verdict.as_ref().and_then(|it| it.get()).cloned() else {
            return Err(convert(&error));
        };
        // OpenSSL's alert is about its empty trust store. Before TLS 1.3 it is not encrypted.
        if let Error::InvalidCertificate(cause) = &refusal
            && let [21, 3, _, 0, 2, 2, alert] = &mut self.records().to_send[..]
        {
            *alert = AlertDescription::from(cause.clone()).into();
        }
        Err(io::Error::new(ErrorKind::InvalidData, refusal))
    }

    /// Refuses a complete handshake that has skipped the check, as one with an anonymous cipher does.
    fn require_verified(&self) -> io::Result<()> {
        let Some(verdict) = &self.verdict else { return Ok(()) };
        let ssl = self.stream.ssl();
        let is_verified = match ssl.peer_certificate() {
            Some(_) => ssl.session_reused() || matches!(verdict.get(), Some(Ok(()))),
            None => !ssl.verify_mode().contains(SslVerifyMode::FAIL_IF_NO_PEER_CERT),
        };
        match is_verified {
            true => Ok(()),
            false => Err(io::Error::new(ErrorKind::InvalidData, Error::NoCertificatesPresented)),
        }
    }

    /// Decrypts data. `None`: it needs more records. 0: the peer has sent `close_notify`.
    pub(in crate::tls::legacy) fn read(&mut self, room: &mut [u8]) -> io::Result<Option<usize>> {
        clear_errors();
        match self.stream.ssl_read(room) {
            Ok(length) => Ok(Some(length)),
            Err(error) if error.code() == ErrorCode::WANT_READ => Ok(None),
            Err(error) if error.code() == ErrorCode::ZERO_RETURN => Ok(Some(0)),
            Err(error) => Err(convert(&error)),
        }
    }

    /// Encrypts all the data.
    pub(in crate::tls::legacy) fn write(&mut self, data: &[u8]) -> io::Result<()> {
        clear_errors();
        self.stream.ssl_write(data).map(drop).map_err(|error| convert(&error))
    }

    /// Queues `close_notify`, once.
    pub(in crate::tls::legacy) fn close(&mut self) {
        if !self.stream.get_shutdown().contains(ShutdownState::SENT) {
            // After a fatal alert there is nothing to send.
            let _ = self.stream.shutdown();
        }
    }

    pub(in crate::tls::legacy) fn is_client(&self) -> bool {
        !self.stream.ssl().is_server()
    }

    /// The negotiated parameters. `None`: no cipher has been agreed on.
    pub(in crate::tls::legacy) fn info(&self) -> Option<Box<inputs::Tls>> {
        let ssl = self.stream.ssl();
        let cipher = ssl.current_cipher()?;
        let own = ssl.peer_certificate();
        // A server's chain includes its own certificate, and a client's does not.
        let others = ssl.peer_cert_chain().into_iter().flatten().skip(self.is_client().into());
        let chain = own.as_deref().into_iter().chain(others);
        Some(Box::new(inputs::Tls {
            version: ssl.version_str(),
            cipher: cipher.name().to_owned(),
            key_bits: cipher.bits().secret.unsigned_abs(),
            curve: curve(ssl).unwrap_or_default(),
            alpn: ssl.selected_alpn_protocol().map(<[u8]>::to_vec),
            resumed: ssl.session_reused(),
            peer: chain.filter_map(|it| it.to_der().ok()).collect(),
            ..inputs::Tls::default()
        }))
    }

    /// The master secret. TLS 1.3 has none.
    pub(in crate::tls::legacy) fn master_secret(&self) -> Option<Vec<u8>> {
        let session = self.stream.ssl().session()?;
        let mut secret = vec![0; session.master_key_len()];
        session.master_key(&mut secret);
        (session.protocol_version() != SslVersion::TLS1_3).then_some(secret)
    }
}

impl Drop for Session {
    /// Keeps the session resumable. OpenSSL would discard it if the connection ends without `close_notify`.
    fn drop(&mut self) {
        self.stream.set_shutdown(ShutdownState::SENT);
    }
}

impl Read for Records {
    fn read(&mut self, room: &mut [u8]) -> io::Result<usize> {
        if self.received.is_empty() {
            // An idle connection holds no buffer.
            self.received.shrink_to_fit();
            return Err(ErrorKind::WouldBlock.into());
        }
        self.received.read(room)
    }
}

impl Write for Records {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.to_send.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Checks the chain that the peer has sent.
fn verify(check: &PeerCheck, store: &X509StoreContextRef) -> Verdict {
    let mut chain = store.chain().into_iter().flatten();
    let own = chain.next().ok_or(Error::NoCertificatesPresented)?;
    let encode = |it: &openssl::x509::X509Ref| {
        it.to_der().map(CertificateDer::from).map_err(|_| CertificateError::BadEncoding)
    };
    (check.verify)(&encode(own)?, &chain.map(encode).collect::<Result<Vec<_>, _>>()?)?;
    if own.public_key().is_ok_and(|key| key.security_bits() >= MIN_KEY_STRENGTH) {
        return Ok(());
    }
    let why = io::Error::other("has a key that is too short");
    Err(CertificateError::Other(OtherError(Arc::new(why))).into())
}

/// Empties this thread's error queue. An entry left there would make the next call on any connection fail.
fn clear_errors() {
    drop(ErrorStack::get());
}

/// The error that rustls gives for the same cause, so that logs and counters treat both libraries alike.
fn convert(error: &ssl::Error) -> io::Error {
    let Some(last) = error.ssl_error().and_then(|stack| stack.errors().last()) else {
        return ErrorKind::UnexpectedEof.into();
    };
    let error = match last.reason_code().unsigned_abs() {
        193 => PeerIncompatible::NoCipherSuitesInCommon.into(),
        199 => Error::NoCertificatesPresented,
        alert @ 1000..=1255 => Error::AlertReceived(((alert - 1000) as u8).into()),
        reason => {
            let text = last.reason().unwrap_or("unknown error");
            Error::Other(OtherError(Arc::new(Failure { reason, text })))
        }
    };
    io::Error::new(ErrorKind::InvalidData, error)
}

/// The curve of the key exchange, if it has one.
fn curve(ssl: &SslRef) -> Option<&'static str> {
    let key = ssl.peer_tmp_key().ok()?;
    Some(match key.id() {
        Id::X25519 => "X25519",
        Id::X448 => "X448",
        _ => match key.ec_key().ok()?.group().curve_name()? {
            Nid::X9_62_PRIME256V1 => "SECP256R1",
            Nid::SECP384R1 => "SECP384R1",
            Nid::SECP521R1 => "SECP521R1",
            other => other.short_name().ok()?,
        },
    })
}
