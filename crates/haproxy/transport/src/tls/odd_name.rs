//! Accepts clients whose SNI is not a valid host name, such as `example.com:8443` from a HAProxy with
//! `sni req.hdr(host)`. OpenSSL accepts them. rustls 0.23 refuses their hello, and has no setting for that.
//!
//! Such a hello is therefore replayed with one byte changed: the SNI extension gets a type that rustls ignores. Both
//! sides prove that they have seen the same bytes, so the byte is restored where the hello is hashed, and where a
//! client's signature is checked. If that were missed, the handshake would fail. No other handshake is affected.

use std::borrow::Cow;
use std::io;

use proxy_io::socket::Socket;
use rustls::crypto::hash::{Context, Hash, HashAlgorithm, Output};
use rustls::server::{Accepted, Acceptor};
use sample::handshake::ClientHello;
use tokio_rustls::LazyConfigAcceptor;

/// The type of the extension `server_name`.
const NAME: u8 = 0;
/// An extension type that IANA has reserved, and that no hello has.
const HIDDEN: u8 = 46;
/// The longest name that OpenSSL takes.
const MAX_NAME_LENGTH: usize = 255;

tokio::task_local! {
    /// Whether the name is hidden in the handshake that is being computed.
    static IS_HIDDEN: bool;
}

/// Reads a client's hello from a capturing socket. `true`: its SNI is hidden from rustls.
///
/// # Errors
/// There is no hello, or rustls refuses it for another reason. The error comes with the alert, which is not sent yet.
pub(super) async fn read_hello(
    socket: &mut Socket,
) -> Result<(Accepted, bool), (io::Error, Vec<u8>)> {
    let mut is_hidden = false;
    loop {
        // Hold back the alert from rustls until the refusal is final.
        let mut alert = Vec::new();
        let both = tokio::io::join(&mut *socket, &mut alert);
        let read = LazyConfigAcceptor::new(Acceptor::default(), both).await;
        match read.map(|start| start.accepted) {
            Ok(hello) => return Ok((hello, is_hidden)),
            Err(error) if !is_hidden && is_refused(&error) && raw_name(socket).is_some() => {
                socket.read_again(hide);
                is_hidden = true;
            }
            Err(error) => return Err((error, alert)),
        }
    }
}

/// Whether rustls has refused a hello because of its SNI.
pub(super) fn is_refused(error: &io::Error) -> bool {
    use rustls::PeerMisbehaved::ServerNameMustContainOneHostName as NoHost;
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref());
    matches!(inner, Some(rustls::Error::PeerMisbehaved(NoHost)))
}

/// The SNI of the captured hello, in its original case, because rules compare it with `Host`. `None` for a name that
/// could inject lines into logs or heads.
pub(super) fn raw_name(socket: &Socket) -> Option<String> {
    let name = String::from_utf8(ClientHello::name(socket.captured_input()?)?).ok()?;
    (name.len() <= MAX_NAME_LENGTH && !name.contains(char::is_control)).then_some(name)
}

/// Hides the SNI in the `fresh` bytes, which begin at `start` in all that the client has `sent`.
fn hide(sent: &[u8], start: usize, fresh: &mut [u8]) {
    for offset in ClientHello::extension_offsets(sent, NAME) {
        if let Some(kind) = offset.checked_sub(start).and_then(|at| fresh.get_mut(at)) {
            *kind = HIDDEN;
        }
    }
}

/// Runs the rest of a handshake that [`read_hello`] has begun.
pub(super) fn finish<F: Future>(is_hidden: bool, rest: F) -> impl Future<Output = F::Output> {
    IS_HIDDEN.scope(is_hidden, rest)
}

fn is_hidden() -> bool {
    IS_HIDDEN.try_with(|it| *it).unwrap_or(false)
}

/// Messages of the handshake that is being computed, as the client has sent them.
pub(super) fn as_sent(messages: &[u8]) -> Cow<'_, [u8]> {
    let mut messages = Cow::Borrowed(messages);
    if is_hidden()
        && let Some(offset) = ClientHello::extension_offset(&messages, HIDDEN)
    {
        messages.to_mut()[offset] = NAME;
    }
    messages
}

/// The hash of a cipher suite, which hashes messages [`as_sent`].
pub(super) struct Transcript(pub(super) &'static dyn Hash);

impl Hash for Transcript {
    fn start(&self) -> Box<dyn Context> {
        let plain = self.0.start();
        if is_hidden() { Box::new(Restoring(plain)) } else { plain }
    }

    fn hash(&self, data: &[u8]) -> Output {
        self.0.hash(data)
    }

    fn output_len(&self) -> usize {
        self.0.output_len()
    }

    fn algorithm(&self) -> HashAlgorithm {
        self.0.algorithm()
    }
}

struct Restoring(Box<dyn Context>);

impl Context for Restoring {
    fn fork_finish(&self) -> Output {
        self.0.fork_finish()
    }

    fn fork(&self) -> Box<dyn Context> {
        Box::new(Self(self.0.fork()))
    }

    fn finish(self: Box<Self>) -> Output {
        self.0.finish()
    }

    /// rustls passes a hello in one piece, or up to its PSK binders.
    fn update(&mut self, data: &[u8]) {
        self.0.update(&as_sent(data));
    }
}
