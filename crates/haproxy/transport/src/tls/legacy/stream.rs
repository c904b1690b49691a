//! Moves the records of an OpenSSL session over a socket.

use std::future::poll_fn;
use std::io::{self, ErrorKind, IoSlice};
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use rustls::KeyLog as _;
use sample::inputs;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::library::Session;
use crate::tls::watch::Secrets;

/// The most bytes of data in a record.
const FULL_RECORD: usize = 16384;
/// The most bytes of data that one write encrypts.
const MAX_WRITE: usize = 4 * FULL_RECORD;

/// A TLS connection with an old peer.
#[derive(Debug)]
pub struct Stream<S> {
    pub(crate) socket: S,
    session: Session,
    /// The most bytes of data that are sent in one record.
    record: usize,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Stream<S> {
    pub(super) fn new(socket: S, session: Session, record: Option<u16>) -> Box<Self> {
        Box::new(Self { socket, session, record: record.map_or(FULL_RECORD, usize::from) })
    }

    /// Completes the handshake. `step` is the result of its first [`Session::handshake`].
    pub(super) async fn handshake(&mut self, mut step: io::Result<bool>) -> io::Result<()> {
        loop {
            // After an error this sends the alert.
            let sent = poll_fn(|context| self.poll_send_records(context)).await;
            let is_complete = step?;
            sent?;
            if is_complete {
                return Ok(());
            }
            if !poll_fn(|context| self.poll_receive_records(context)).await? {
                return Err(ErrorKind::UnexpectedEof.into());
            }
            step = self.session.handshake();
        }
    }

    /// The negotiated parameters. `None`: no cipher has been agreed on.
    pub(in crate::tls) fn info(&self) -> Option<Box<inputs::Tls>> {
        self.session.info()
    }

    /// Adds the session's secret, as rustls does during a handshake.
    pub(super) fn log_secret(&self, secrets: Option<&Secrets>) {
        if let Some(secrets) = secrets
            && let Some(secret) = self.session.master_secret()
        {
            secrets.log("CLIENT_RANDOM", &[], &secret);
        }
    }

    /// `close_notify` for a server, for a caller that writes it to the socket itself. `None`: the peer is a client, or
    /// other records wait.
    pub(crate) fn close_notify_for_server(&mut self) -> Option<Vec<u8>> {
        if !self.session.is_client() || !self.session.records().to_send.is_empty() {
            return None;
        }
        self.session.close();
        Some(std::mem::take(&mut self.session.records().to_send))
    }

    /// Reads from the socket once. `false`: the peer has closed it.
    fn poll_receive_records(&mut self, context: &mut Context<'_>) -> Poll<io::Result<bool>> {
        let mut room = [MaybeUninit::uninit(); FULL_RECORD];
        let mut room = ReadBuf::uninit(&mut room);
        ready!(Pin::new(&mut self.socket).poll_read(context, &mut room))?;
        self.session.records().received.extend(room.filled());
        Poll::Ready(Ok(!room.filled().is_empty()))
    }

    /// Writes all queued records to the socket.
    fn poll_send_records(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let queued = &mut self.session.records().to_send;
        while !queued.is_empty() {
            match ready!(Pin::new(&mut self.socket).poll_write(context, queued))? {
                0 => return Poll::Ready(Err(ErrorKind::WriteZero.into())),
                sent => drop(queued.drain(..sent)),
            }
        }
        queued.shrink_to_fit();
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for Stream<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        room: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        loop {
            let before = this.session.records().to_send.len();
            let length = room.remaining().min(FULL_RECORD);
            let read = this.session.read(room.initialize_unfilled_to(length));
            let queued = this.session.records().to_send.len();
            if queued > before {
                // An alert, such as the refusal to renegotiate. A peer must not make them pile up.
                let _ = this.poll_send_records(context);
                if queued > 8 * MAX_WRITE {
                    return Poll::Ready(Err(ErrorKind::InvalidData.into()));
                }
            }
            if let Some(length) = read? {
                room.advance(length);
                return Poll::Ready(Ok(()));
            }
            // Many peers close without `close_notify`. The message's own framing reveals a truncation.
            if !ready!(this.poll_receive_records(context))? {
                return Poll::Ready(Ok(()));
            }
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for Stream<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(data)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        ready!(this.poll_send_records(context))?;
        // A head and a short body share a record: some devices expect a request in one read.
        let mut data = Vec::new();
        for part in parts {
            data.extend_from_slice(&part[..part.len().min(MAX_WRITE - data.len())]);
        }
        data.chunks(this.record).try_for_each(|chunk| this.session.write(chunk))?;
        // What the socket does not take waits for the caller's flush.
        let _ = this.poll_send_records(context)?;
        Poll::Ready(Ok(data.len()))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        ready!(this.poll_send_records(context))?;
        Pin::new(&mut this.socket).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        this.session.close();
        ready!(this.poll_send_records(context))?;
        Pin::new(&mut this.socket).poll_shutdown(context)
    }
}
