//! The certificates that ACME needs in handshakes: placeholders, and those of `tls-alpn-01` challenges (RFC 8737).

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock, PoisonError, RwLock};

use acme::{Challenge, Curve, Key, KeyKind, certificate};
use haproxy_cfg::model::acme::AcmeCertificate;
use haproxy_cfg::model::bind::ServerTls;
use rustls::ServerConfig;
use rustls::server::ClientHello;

/// The ALPN protocol that a CA offers when it validates a challenge.
const PROTOCOL: &[u8] = b"acme-tls/1";

/// Whether [`OPEN`] has entries. Handshakes check only this while it has none.
static ANY: AtomicBool = AtomicBool::new(false);
/// The open challenges, by server name.
static OPEN: RwLock<Vec<(String, Arc<ServerConfig>)>> = RwLock::new(Vec::new());

/// A `tls-alpn-01` challenge. Every TLS listener responds to it until this is dropped.
#[derive(Debug)]
pub struct AlpnChallenge(Arc<ServerConfig>);

impl AlpnChallenge {
    /// Starts to respond to a challenge.
    ///
    /// # Errors
    /// Its certificate cannot be generated.
    pub fn open(challenge: &Challenge) -> Result<Self, String> {
        let key = Key::generate(KeyKind::Ecdsa(Curve::P256)).map_err(|error| error.to_string())?;
        let (subject, proof) = (&challenge.subject, &challenge.key_authorization);
        let pem = certificate::tls_alpn(&key, subject, proof, sys::clock::unix_now().as_secs())
            .map_err(|error| error.to_string())?;
        let settings = ServerTls { alpn: vec![PROTOCOL.to_vec()], ..ServerTls::default() };
        let config = super::single_certificate(&settings, pem.as_bytes())?;
        let mut open = OPEN.write().unwrap_or_else(PoisonError::into_inner);
        open.push((subject.server_name().to_string(), Arc::clone(&config)));
        ANY.store(true, Ordering::Release);
        Ok(Self(config))
    }
}

impl Drop for AlpnChallenge {
    fn drop(&mut self) {
        let mut open = OPEN.write().unwrap_or_else(PoisonError::into_inner);
        open.retain(|(_, config)| !Arc::ptr_eq(config, &self.0));
        ANY.store(!open.is_empty(), Ordering::Release);
    }
}

/// The settings for a handshake that validates a challenge. `None` for any other handshake.
pub(super) fn challenge_config(hello: &ClientHello<'_>) -> Option<Arc<ServerConfig>> {
    if !ANY.load(Ordering::Acquire) {
        return None;
    }
    hello.alpn()?.find(|name| *name == PROTOCOL)?;
    let name = hello.server_name()?;
    let open = OPEN.read().unwrap_or_else(PoisonError::into_inner);
    open.iter().find(|(it, _)| it.eq_ignore_ascii_case(name)).map(|(_, it)| Arc::clone(it))
}

/// A placeholder until the CA has issued a certificate: PEM, with its key.
pub fn temporary(managed: &AcmeCertificate) -> Result<String, String> {
    static KEY: LazyLock<Option<Key>> =
        LazyLock::new(|| Key::generate(KeyKind::Ecdsa(Curve::P256)).ok());
    let key = KEY.as_ref().ok_or("cannot generate a key for the temporary certificate")?;
    let made = certificate::temporary(key, &managed.subjects, sys::clock::unix_now().as_secs());
    made.map_err(|error| error.to_string())
}
