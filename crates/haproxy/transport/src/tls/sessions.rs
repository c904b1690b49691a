//! TLS session resumption for clients, by tickets or from a cache. Sessions expire after `tune.ssl.lifetime`.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, LazyLock, Mutex, OnceLock};
use std::time::Duration;

use aws_lc_rs::aead::{AES_256_GCM, Aad, NONCE_LEN, Nonce, RandomizedNonceKey};
use aws_lc_rs::digest::{Context, Digest, SHA256, digest};
use haproxy_cfg::model::Global;
use haproxy_cfg::model::bind::ServerTls;
use proxy_io::lock::lock;
use rustls::ServerConfig;
use rustls::server::{ProducesTickets, ServerSessionMemoryCache, StoresServerSessions};

/// Ticket keys, shared by all listeners and generations so that sessions outlive a reload. Not for lines that verify
/// client certificates: a ticket would replace a certificate that was never presented.
static TICKETS: LazyLock<Option<Arc<dyn ProducesTickets>>> = LazyLock::new(rotating_ticketer);
/// The session cache for clients without tickets, shared in the same way.
static CACHE: LazyLock<Arc<Aging<Cache>>> = LazyLock::new(|| {
    new_cache(|| ServerSessionMemoryCache::new(CACHE_SIZE.load(Ordering::Relaxed) as usize))
});
/// `tune.ssl.lifetime` in seconds.
static LIFETIME: AtomicU32 = AtomicU32::new(300);
/// `tune.ssl.cachesize`
static CACHE_SIZE: AtomicU32 = AtomicU32::new(20_000);
/// The cache size for lines that verify client certificates, per set of [`rules`].
const PRIVATE_CACHE_SIZE: usize = 1024;
/// The caches and ticket keys of lines that verify client certificates, by their [`rules`]. A `crt-list` may have
/// thousands of lines with the same rules.
static PRIVATE: LazyLock<Mutex<HashMap<Vec<u8>, Private>>> = LazyLock::new(Mutex::default);

/// Created at first use, because listeners are built before [`configure`] sets the size.
type Cache = LazyLock<Arc<ServerSessionMemoryCache>>;
/// A session cache and a ticket producer.
type Private = (Arc<Aging<Cache>>, Option<Arc<dyn ProducesTickets>>);
/// The length of a key's name in a ticket.
const KEY_NAME_LENGTH: usize = 16;

/// Applies the settings of `global`.
pub fn configure(global: &Global) {
    let lifetime = global.tls.lifetime.map_or(300, |it| it.as_secs().clamp(1, 86400) as u32);
    LIFETIME.store(lifetime, Ordering::Relaxed);
    CACHE_SIZE.store(global.tls.sessions.unwrap_or(20_000), Ordering::Relaxed);
}

/// `tune.ssl.lifetime`
pub(super) fn lifetime() -> Duration {
    Duration::from_secs(LIFETIME.load(Ordering::Relaxed).into())
}

/// `tune.ssl.cachesize`
pub(super) fn cache_size() -> u32 {
    CACHE_SIZE.load(Ordering::Relaxed)
}

/// A digest of the rules by which a line verifies client certificates.
pub(super) fn rules(tls: &ServerTls) -> Digest {
    let files = [&tls.ca_file, &tls.ca_verify_file, &tls.crl_file];
    let mut all = Context::new(&SHA256);
    for file in files.map(|file| file.as_deref().unwrap_or_default()) {
        all.update(digest(&SHA256, file).as_ref());
    }
    let ignored = (&tls.ignored_errors, &tls.ignored_ca_errors);
    all.update(format!("{:?} {ignored:?}", tls.verify).as_bytes());
    // An empty file is not the same as none.
    all.update(&[u8::from(tls.crl_file.is_some())]);
    all.finish()
}

/// The ticket producer, with the keys of a file if there are any. `rules` is set if client certificates are verified;
/// tickets are then valid only under the same [`rules`].
pub(super) fn tickets(keys: &[Vec<u8>], rules: Option<&[u8]>) -> Option<Arc<dyn ProducesTickets>> {
    match (keys, rules) {
        ([], None) => TICKETS.clone(),
        ([], Some(rules)) => private(rules).1,
        _ => {
            let rules = rules.unwrap_or_default();
            let keys = keys.iter().filter_map(|it| Key::new(it, rules)).collect();
            let tickets: Arc<dyn ProducesTickets> = Arc::new(Shared(keys));
            Some(Arc::new(Aging(tickets)))
        }
    }
}

/// Where sessions without tickets are kept.
pub(super) fn storage(rules: Option<&[u8]>) -> Arc<dyn StoresServerSessions> {
    rules.map_or_else(|| Arc::clone(&CACHE), |rules| private(rules).0)
}

fn private(rules: &[u8]) -> Private {
    let mut all = lock(&PRIVATE);
    if !all.contains_key(rules) {
        // Drop the entries of earlier configurations.
        all.retain(|_, (cache, _)| Arc::strong_count(cache) > 1);
    }
    all.entry(rules.to_vec())
        .or_insert_with(|| {
            (new_cache(|| ServerSessionMemoryCache::new(PRIVATE_CACHE_SIZE)), rotating_ticketer())
        })
        .clone()
}

/// A ticket producer whose keys are generated locally and rotated.
fn rotating_ticketer() -> Option<Arc<dyn ProducesTickets>> {
    let tickets = rustls::crypto::aws_lc_rs::Ticketer::new().ok()?;
    Some(Arc::new(Aging(tickets)))
}

fn new_cache(make: fn() -> Arc<ServerSessionMemoryCache>) -> Arc<Aging<Cache>> {
    Arc::new(Aging(LazyLock::new(make)))
}

/// Stamps sessions with their start time, and rejects expired ones.
#[derive(Debug)]
struct Aging<T>(T);

fn now() -> u64 {
    sys::clock::unix_now().as_secs()
}

fn stamped(session: &[u8]) -> Vec<u8> {
    [&now().to_be_bytes(), session].concat()
}

fn fresh(stamped: &[u8]) -> Option<Vec<u8>> {
    let (since, session) = stamped.split_first_chunk()?;
    let age = now().checked_sub(u64::from_be_bytes(*since))?;
    (age <= LIFETIME.load(Ordering::Relaxed).into()).then(|| session.to_vec())
}

impl ProducesTickets for Aging<Arc<dyn ProducesTickets>> {
    fn enabled(&self) -> bool {
        self.0.enabled()
    }

    fn lifetime(&self) -> u32 {
        self.0.lifetime().min(LIFETIME.load(Ordering::Relaxed))
    }

    fn encrypt(&self, plain: &[u8]) -> Option<Vec<u8>> {
        self.0.encrypt(&stamped(plain))
    }

    fn decrypt(&self, ticket: &[u8]) -> Option<Vec<u8>> {
        fresh(&self.0.decrypt(ticket)?)
    }
}

impl StoresServerSessions for Aging<Cache> {
    fn put(&self, key: Vec<u8>, value: Vec<u8>) -> bool {
        self.can_cache() && self.0.put(key, stamped(&value))
    }

    fn get(&self, key: &[u8]) -> Option<Vec<u8>> {
        fresh(&self.0.get(key)?)
    }

    fn take(&self, key: &[u8]) -> Option<Vec<u8>> {
        fresh(&self.0.take(key)?)
    }

    fn can_cache(&self) -> bool {
        CACHE_SIZE.load(Ordering::Relaxed) > 0
    }
}

/// Settings for one handshake on a line that verifies client certificates. A resuming client presents none, and gets a
/// new ticket. That must inherit the session's age, or a certificate would stay valid forever.
pub(super) fn inheriting(config: &ServerConfig) -> ServerConfig {
    let mut config = config.clone();
    let (tickets, cache) = (config.ticketer, config.session_storage);
    let inherited = Arc::new(InheritedAge { tickets, cache, verified_at: OnceLock::new() });
    config.ticketer = Arc::clone(&inherited) as _;
    config.session_storage = inherited;
    config
}

/// Gives the session that a handshake stores the age of the one that it resumed.
#[derive(Debug)]
struct InheritedAge {
    tickets: Arc<dyn ProducesTickets>,
    cache: Arc<dyn StoresServerSessions>,
    /// When the certificate was presented.
    verified_at: OnceLock<[u8; 8]>,
}

impl InheritedAge {
    fn stamp(&self, session: &[u8]) -> Vec<u8> {
        self.verified_at
            .get()
            .map_or_else(|| stamped(session), |verified_at| [verified_at, session].concat())
    }

    fn unstamp(&self, stamped: &[u8]) -> Option<Vec<u8>> {
        let (session, verified_at) = fresh(stamped).zip(stamped.first_chunk())?;
        // A client may offer several sessions, and rustls takes one of them, so all must have the same age.
        (self.verified_at.get_or_init(|| *verified_at) == verified_at).then_some(session)
    }
}

impl ProducesTickets for InheritedAge {
    fn enabled(&self) -> bool {
        self.tickets.enabled()
    }

    fn lifetime(&self) -> u32 {
        self.tickets.lifetime()
    }

    fn encrypt(&self, plain: &[u8]) -> Option<Vec<u8>> {
        self.tickets.encrypt(&self.stamp(plain))
    }

    fn decrypt(&self, ticket: &[u8]) -> Option<Vec<u8>> {
        self.unstamp(&self.tickets.decrypt(ticket)?)
    }
}

impl StoresServerSessions for InheritedAge {
    fn put(&self, key: Vec<u8>, value: Vec<u8>) -> bool {
        self.cache.put(key, self.stamp(&value))
    }

    fn get(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.unstamp(&self.cache.get(key)?)
    }

    fn take(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.unstamp(&self.cache.take(key)?)
    }

    fn can_cache(&self) -> bool {
        self.cache.can_cache()
    }
}

/// `tls-ticket-keys`: several nodes accept each other's tickets.
#[derive(Debug)]
struct Shared(Vec<Key>);

/// A line of that file.
#[derive(Debug)]
struct Key {
    name: [u8; KEY_NAME_LENGTH],
    cipher: RandomizedNonceKey,
}

impl Key {
    /// From 48 or 80 bytes: a name, and OpenSSL's two secrets, from which one key is derived.
    fn new(bytes: &[u8], rules: &[u8]) -> Option<Self> {
        let (name, secret) = bytes.split_first_chunk()?;
        let secret = digest(&SHA256, &[secret, rules].concat());
        let cipher = RandomizedNonceKey::new(&AES_256_GCM, secret.as_ref()).ok()?;
        Some(Self { name: *name, cipher })
    }
}

impl ProducesTickets for Shared {
    fn enabled(&self) -> bool {
        !self.0.is_empty()
    }

    fn lifetime(&self) -> u32 {
        u32::MAX
    }

    /// Uses the second-to-last key, so that all nodes know the last one before any uses it.
    fn encrypt(&self, plain: &[u8]) -> Option<Vec<u8>> {
        let key = self.0.get(self.0.len().saturating_sub(2))?;
        let mut sealed = plain.to_vec();
        let nonce = key.cipher.seal_in_place_append_tag(Aad::from(key.name), &mut sealed).ok()?;
        Some([&key.name[..], nonce.as_ref(), &sealed].concat())
    }

    fn decrypt(&self, ticket: &[u8]) -> Option<Vec<u8>> {
        let (name, rest) = ticket.split_first_chunk::<KEY_NAME_LENGTH>()?;
        let (nonce, sealed) = rest.split_first_chunk::<NONCE_LEN>()?;
        let key = self.0.iter().find(|key| key.name == *name)?;
        let mut plain = sealed.to_vec();
        let nonce = Nonce::assume_unique_for_key(*nonce);
        let length = key.cipher.open_in_place(nonce, Aad::from(*name), &mut plain).ok()?.len();
        plain.truncate(length);
        Some(plain)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_with_the_same_keys_take_each_others_tickets() {
        let key = |byte: u8, length: usize| vec![byte; length];
        let old = tickets(&[key(1, 80), key(2, 80), key(3, 80)], None).unwrap();
        let new = tickets(&[key(2, 80), key(3, 80), key(4, 80)], None).unwrap();
        let ticket = old.encrypt(b"session").unwrap();
        assert_eq!(ticket[..KEY_NAME_LENGTH], [2; KEY_NAME_LENGTH], "the last key but one");
        assert_eq!(new.decrypt(&ticket).as_deref(), Some(&b"session"[..]));
        let other = tickets(&[key(5, 48), key(6, 48), key(7, 48)], None).unwrap();
        assert_eq!(other.decrypt(&ticket), None);
        let mut forged = ticket;
        *forged.last_mut().unwrap() ^= 1;
        assert_eq!(new.decrypt(&forged), None);
        assert_eq!(new.decrypt(b"short"), None);
    }

    #[test]
    fn tickets_are_valid_only_under_the_same_verification_rules() {
        use haproxy_cfg::model::bind::{PemFile, Verify};
        let line = |verify, crl_file: &[u8]| {
            let crl_file = Some(PemFile { path: "".into(), pem: crl_file.into() });
            let tls = ServerTls { verify, crl_file, ..ServerTls::default() };
            tickets(&[vec![1; 80]], Some(rules(&tls).as_ref())).unwrap()
        };
        let open = tickets(&[vec![1; 80]], None).unwrap();
        let closed = line(Verify::Required, b"");
        assert_eq!(closed.decrypt(&open.encrypt(b"x").unwrap()), None);
        let ticket = closed.encrypt(b"x").unwrap();
        assert_eq!(line(Verify::Required, b"").decrypt(&ticket).as_deref(), Some(&b"x"[..]));
        for other in [line(Verify::Optional, b""), line(Verify::Required, b"list"), open] {
            assert_eq!(other.decrypt(&ticket), None);
        }
        assert!(Arc::ptr_eq(&private(b"same").0, &private(b"same").0));
        assert!(!Arc::ptr_eq(&private(b"same").0, &private(b"other").0));
    }

    #[test]
    fn a_session_ends_after_its_lifetime() {
        let at = |age: u64| [&(now() - age).to_be_bytes()[..], b"x"].concat();
        assert_eq!(fresh(&at(10)).as_deref(), Some(&b"x"[..]));
        assert_eq!(fresh(&at(301)), None);
        assert_eq!(fresh(b"x"), None);
    }
}
