//! Handshake data for sample fetches: the cleartext hellos, and the session's secrets.

use std::sync::{Arc, Mutex};

use proxy_io::lock::lock;
use proxy_io::socket::Capture;
use rustls::KeyLog;
use sample::handshake::{ClientHello, ServerHello};
use sample::inputs::{Keys, Offer};
use sample::xxh64;

/// Secrets of one session, by their labels.
#[derive(Default)]
pub(super) struct Secrets(Mutex<Vec<(String, Vec<u8>)>>);

impl std::fmt::Debug for Secrets {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("Secrets(…)")
    }
}

impl KeyLog for Secrets {
    fn log(&self, label: &str, _: &[u8], secret: &[u8]) {
        lock(&self.0).push((label.to_owned(), secret.to_vec()));
    }
}

/// What the client offered, up to `limit` bytes.
pub(super) fn offer(capture: &Capture, limit: usize) -> Option<Box<Offer>> {
    let mut hello = ClientHello::read(&capture.read).filter(|_| limit > 0)?;
    let digest = xxh64(&hello.ciphers, 0);
    hello.truncate(limit);
    Some(Box::new(Offer { hello, digest }))
}

/// Restores the case in which the client has `written` a name that rustls has lowercased. Rules compare it with `Host`.
#[cfg(feature = "http3")]
pub(super) fn original_case(name: &str, written: Option<Vec<u8>>) -> String {
    let written = written.and_then(|it| String::from_utf8(it).ok());
    written.filter(|it| it.eq_ignore_ascii_case(name)).unwrap_or_else(|| name.to_owned())
}

/// The random values, ID and secrets of a session, given the bytes that client and server sent.
pub(super) fn keys([client, server]: [&[u8]; 2], secrets: &Arc<Secrets>) -> Option<Box<Keys>> {
    let (client, server) = (ClientHello::read(client)?, ServerHello::read(server)?);
    let secrets = std::mem::take(&mut *lock(&secrets.0));
    let (client, session) = (client.random, server.session);
    Some(Box::new(Keys { client, server: server.random, session, secrets }))
}
