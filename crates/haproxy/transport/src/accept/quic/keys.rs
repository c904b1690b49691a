//! Keys derived from `cluster-secret`. They let another process recognise our connection IDs and send valid stateless
//! resets to those clients.

use std::sync::{Arc, LazyLock, Mutex};
use std::time::Duration;

use aws_lc_rs::hkdf::{HKDF_SHA256, Prk, Salt};
use aws_lc_rs::hmac;
use proxy_io::lock::lock;
use quinn_proto::crypto::{CryptoError, HmacKey};
use quinn_proto::{ConnectionId, ConnectionIdGenerator, HashedConnectionIdGenerator, InvalidCid};

use crate::accept::Frontend;

/// The secret for tokens and connection IDs if there is no `cluster-secret`.
static SECRET: LazyLock<[u8; 32]> = LazyLock::new(|| {
    let mut secret = [0; 32];
    // Without random numbers there would be no TLS either.
    let _ = aws_lc_rs::rand::fill(&mut secret);
    secret
});

/// A key that other processes have too, if they have the same `cluster-secret`.
pub(super) fn key(frontend: &dyn Frontend) -> Prk {
    let secret = frontend.config().global.tune.quic.secret.as_ref();
    let secret = secret.map_or(&SECRET[..], |secret| secret.as_bytes());
    Salt::new(HKDF_SHA256, b"standfast quic").extract(secret)
}

/// The keys of a socket. They are shared, because quinn takes them once and a reload may change the secret.
#[derive(Clone)]
pub(super) struct Keys(Arc<Mutex<Current>>);

struct Current {
    reset: hmac::Key,
    cids: HashedConnectionIdGenerator,
}

impl Keys {
    pub(super) fn new(frontend: &dyn Frontend) -> Self {
        Self(Arc::new(Mutex::new(Current::of(frontend))))
    }

    /// Derives the keys again. Established connections keep the IDs and tokens that they have.
    pub(super) fn renew(&self, frontend: &dyn Frontend) {
        *lock(&self.0) = Current::of(frontend);
    }
}

impl Current {
    fn of(frontend: &dyn Frontend) -> Self {
        let own = |what: &[u8]| {
            let mut own = [0; 32];
            // Cannot fail: the length is that of the hash.
            let _ = key(frontend).expand(&[what], HKDF_SHA256).and_then(|key| key.fill(&mut own));
            own
        };
        let numbers = own(b"numbers").first_chunk().copied().map_or(0, u64::from_le_bytes);
        Self {
            reset: hmac::Key::new(hmac::HMAC_SHA256, &own(b"reset")),
            cids: HashedConnectionIdGenerator::from_key(numbers),
        }
    }
}

impl HmacKey for Keys {
    fn sign(&self, data: &[u8], signature: &mut [u8]) {
        lock(&self.0).reset.sign(data, signature);
    }

    fn signature_len(&self) -> usize {
        lock(&self.0).reset.signature_len()
    }

    fn verify(&self, data: &[u8], signature: &[u8]) -> Result<(), CryptoError> {
        lock(&self.0).reset.verify(data, signature)
    }
}

impl ConnectionIdGenerator for Keys {
    fn generate_cid(&mut self) -> ConnectionId {
        lock(&self.0).cids.generate_cid()
    }

    fn validate(&self, number: &ConnectionId) -> Result<(), InvalidCid> {
        lock(&self.0).cids.validate(number)
    }

    fn cid_len(&self) -> usize {
        lock(&self.0).cids.cid_len()
    }

    fn cid_lifetime(&self) -> Option<Duration> {
        None
    }
}
