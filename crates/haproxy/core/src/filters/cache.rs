//! The cache actions: `cache-use` looks up a response, and `cache-store` stores the response of a server.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::task::{Context, Waker};
use std::time::UNIX_EPOCH;

use haproxy_cfg::model::Proxy;
use haproxy_cfg::model::action::Action;
use http::Head;
use http::h1::{Framing, write_chunk_size};
use proxy_io::clock;
use proxy_io::socket::Reader;
use proxy_io::tcp::MIN_SPLICE;
use proxy_transport::side::Side;
use proxy_transport::transport::Transport;
use sample::termination::{Cause, Phase};

use crate::cache::auth_path::{AuthPath, Guards};
use crate::cache::policy::{self, Key, Purpose};
use crate::cache::variant::Accepts;
use crate::cache::{Cache, CacheWriter, Object};
use crate::state::count;
use crate::txn::Transaction;
use crate::txn::checkcache::is_cacheable_status;

/// What `cache-use` found out about a request.
#[derive(Debug)]
struct CacheLookup {
    key: Key,
    /// See [`site`].
    site: Option<Key>,
    accepts: Option<Accepts>,
    purpose: Purpose,
    /// The cached response.
    hit: Option<Hit>,
    /// Caches that may hold a response protected by `auth-request`. They are searched once the request's [`AuthPath`]
    /// is known.
    guarded: Vec<(Arc<Cache>, Option<Accepts>)>,
    /// An earlier `cache-store` has refused the response as private.
    is_private: bool,
    /// The copies to make of the response.
    copies: Vec<CacheWriter>,
}

/// An object, and the cache that had it.
#[derive(Debug)]
struct Hit {
    cache: Arc<Cache>,
    object: Arc<Object>,
    /// The client's copy is current. Decided now, because later rules may remove the conditional headers to get full
    /// responses from servers.
    not_modified: bool,
}

impl Hit {
    fn new(cache: Arc<Cache>, object: Arc<Object>, request: &Head) -> Self {
        let not_modified = policy::is_not_modified(request, &object.head, object.modified);
        Self { cache, object, not_modified }
    }
}

fn unix_time() -> u64 {
    clock::date(clock::now()).duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

/// `cache-use`
pub(crate) fn look_up(txn: &mut Transaction, name: &str) {
    let before = txn.extensions.take::<CacheLookup>();
    let purpose = policy::purpose(&txn.request);
    let purpose = before.as_ref().map_or(purpose, |it| purpose.after(it.purpose));
    let Some(cache) = txn.generation.caches.get(name) else { return };
    let request = &txn.request;
    let (key, site) = (policy::key(request), site(txn));
    let accepts = cache.settings.process_vary.then(|| Accepts::of(request));
    let (mut hit, mut guarded) = (None, Vec::new());
    if matches!(purpose, Purpose::Read { lookup: true, .. }) {
        // A hit in another cache for the same request remains valid.
        if let Some(before) = before.filter(|it| it.key == key) {
            (hit, guarded) = (before.hit, before.guarded);
        }
        let [lookups, hits] = counters(txn);
        count(lookups);
        match cache.find(&key, accepts, None).filter(|it| may_share(txn, &it.head)) {
            Some(object) => {
                count(hits);
                hit = Some(Hit::new(Arc::clone(cache), object, request));
            }
            None if site.is_some() => guarded.push((Arc::clone(cache), accepts)),
            None => {}
        }
    }
    let (is_private, copies) = (false, Vec::new());
    let lookup = CacheLookup { key, site, accepts, purpose, hit, guarded, is_private, copies };
    txn.extensions.insert(Box::new(lookup));
}

/// Whether this request may get this response from a cache, or store it there. If the proxy has authenticated the
/// client, the page may be personal, and an anonymous client's page may be the wrong one.
fn may_share(txn: &Transaction, response: &Head) -> bool {
    let has_certificate = txn.client.tls.as_ref().is_some_and(|tls| !tls.peer.is_empty());
    !(has_certificate || txn.record.has_credentials.get()) || policy::allows_sharing(response)
}

/// Called when a proxy's rules have run: those after `cache-use` may have authenticated the client.
#[inline]
pub(crate) fn recheck_hit(txn: &mut Transaction) {
    let hit = txn.extensions.get::<CacheLookup>().and_then(|lookup| lookup.hit.as_ref());
    if hit.is_some_and(|hit| !may_share(txn, &hit.object.head))
        && let Some(lookup) = txn.extensions.get_mut::<CacheLookup>()
    {
        lookup.hit = None;
    }
}

/// The lookup and hit counters.
fn counters(txn: &Transaction) -> &[AtomicU64; 2] {
    txn.back.as_ref().map_or(&txn.front.front.cache, |back| &back.back.cache)
}

/// `cache-store`
pub(crate) fn store(txn: &mut Transaction, name: &str) {
    let site = txn.extensions.get::<CacheLookup>().and_then(|lookup| lookup.site);
    let auth_path = auth_path_of(txn, site, &txn.back.as_ref().unwrap_or(&txn.front).config);
    let Some(lookup) =
        txn.extensions.get_mut::<CacheLookup>().filter(|_| txn.record.cache.is_none())
    else {
        return;
    };
    let Some(cache) = txn.generation.caches.get(name) else { return };
    match lookup.purpose {
        Purpose::Invalidate if matches!(txn.response.status(), 200..=399) => {
            cache.invalidate(&lookup.key);
        }
        // A rule after `cache-use` has changed the method.
        Purpose::Read { .. } if txn.request.method() != b"GET" => {}
        // A rule that has since replaced the headers must set `public` to override the refusal, as in HAProxy.
        Purpose::Read { .. } if lookup.is_private && !policy::is_public(&txn.response) => {}
        // `set-status 200` does not make a 304, 401 or 503 cacheable.
        Purpose::Read { store: true, .. } if is_cacheable_status(txn.record.server_status) => {
            let now = unix_time();
            let copy =
                cache.start_writing(lookup.key, lookup.accepts, auth_path, &txn.response, now);
            lookup.is_private = copy.is_none() && policy::is_private(&txn.response, now);
            lookup.copies.extend(copy);
        }
        _ => {}
    }
}

/// Whether the proxy has a `cache-store` rule for this cache.
fn stores_in(proxy: &Proxy, cache: &Cache) -> bool {
    let mut actions = proxy.response_rules.iter().map(|rule| &rule.action);
    actions.any(|it| matches!(it, Action::StoreInCache(name) if *name == cache.settings.name))
}

/// Called when a proxy's rules have run and the request would go to `backend`. An object protected by `auth-request`
/// becomes a hit if it was stored with the same [`AuthPath`].
pub(crate) fn admit_to_cache(txn: &mut Transaction, backend: &Proxy) {
    let Some(lookup) = txn.extensions.get::<CacheLookup>().filter(|it| !it.guarded.is_empty())
    else {
        return;
    };
    let auth_path = auth_path_of(txn, lookup.site, backend);
    let Some(mut lookup) = txn.extensions.take::<CacheLookup>() else { return };
    let found = lookup.guarded.drain(..).rev().find_map(|(cache, accepts)| {
        let object = cache.find(&lookup.key, accepts, auth_path.as_ref())?;
        may_share(txn, &object.head).then(|| Hit::new(cache, object, &txn.request))
    });
    if found.is_some() {
        let [_, hits] = counters(txn);
        count(hits);
        lookup.hit = found;
    }
    txn.extensions.insert(lookup);
}

/// Whether a cache has the response.
pub(crate) fn is_cached(txn: &Transaction) -> bool {
    txn.extensions.get::<CacheLookup>().is_some_and(|lookup| lookup.hit.is_some())
}

/// Starts the cache copies of a response whose body is received with the framing `received`, and forwarded with `sent`.
pub(crate) fn copies(txn: &mut Transaction, received: Framing, sent: Framing) -> Vec<CacheWriter> {
    let Some(lookup) = txn.extensions.get_mut::<CacheLookup>() else { return Vec::new() };
    let mut copies = std::mem::take(&mut lookup.copies);
    copies.retain(|copy| copy.head().is_some_and(|head| may_share(txn, head)));
    let front = &txn.front.config;
    if txn.record.compression.is_some() && front.compression.is_some() {
        // As in HAProxy. A site may never have noticed that its personal pages lack `private`.
        copies.retain(|copy| stores_in(front, &copy.cache));
    }
    let proxies = [&txn.front].into_iter().chain(&txn.back);
    let scripted = proxies.map(|it| &it.config).find(|it| !it.script_order[1].is_empty());
    let before = scripted.map_or(&[][..], |it| &it.caches_before_scripts);
    for copy in &mut copies {
        // Filters declared after a cache run on each of its hits, so it must store the unfiltered body.
        copy.is_unfiltered = before.contains(&copy.cache.settings.name);
        copy.set_framing(if copy.is_unfiltered { received } else { sent });
    }
    copies.sort_by_key(|copy| !copy.is_unfiltered);
    copies
}

/// Reads a cached body in the framing in which it came from its server.
fn reader(object: Arc<Object>, framing: Framing) -> Reader {
    let (mut prefix, mut end) = (Vec::new(), &b""[..]);
    if framing == Framing::Chunked {
        end = b"0\r\n\r\n";
        if !object.body.is_empty() {
            write_chunk_size(object.body.len() as u64, &mut prefix);
            end = b"\r\n0\r\n\r\n";
        }
    }
    Reader::new(prefix, object, end)
}

/// Returns the cached response as if it came from a server.
pub(crate) fn cached_response(
    txn: &mut Transaction,
    client: &Side,
    head_only: bool,
) -> Option<(Side, Framing)> {
    let Hit { cache, object, not_modified } =
        txn.extensions.get_mut::<CacheLookup>()?.hit.take()?;
    let (received_at, age) = object.received;
    let age = age + (clock::now_with_suspended() - received_at) / 1000;
    txn.response.clone_from(&object.head);
    txn.response.add(b"age", age.to_string().as_bytes());
    if not_modified {
        txn.response.set_status(304, b"Not Modified");
    }
    if txn.back.is_none() {
        count(&txn.front.front.intercepted);
    }
    let record = &mut txn.record;
    record.cache = Some(Arc::clone(&cache.settings.name));
    record.server = Some("<CACHE>".into());
    (record.queue, record.connect, record.response) = (0, 0, 0);
    txn.set_termination(Cause::LocalResponse, Phase::Request);

    let framing = if not_modified || head_only { Framing::None } else { object.framing };
    // A rule before `cache-store` may have removed the header. That rule runs again for each client.
    if framing == Framing::Chunked && !txn.response.has(b"transfer-encoding") {
        txn.response.add(b"transfer-encoding", b"chunked");
    }
    let mut side = Side::new(Transport::Plain(reader(object, framing).into()));
    side.read_for(client);
    if framing != Framing::None {
        // Buffer the start of the body, so that it is sent together with the head.
        let mut context = Context::from_waker(Waker::noop());
        let _ = side.input.poll_fill_up_to(&mut context, &mut side.transport, MIN_SPLICE);
    }
    Some((side, framing))
}

/// The [`AuthPath`] of a request that goes to `backend`. `None`: its proxies have no `auth-request`.
fn auth_path_of(txn: &Transaction, site: Option<Key>, backend: &Proxy) -> Option<AuthPath> {
    let guards = guards(txn)?;
    Some(AuthPath {
        guards,
        verdicts: super::auth::results_digest(txn),
        site,
        backend: Arc::clone(&backend.name),
    })
}

/// With `auth-request`: a digest of `Host` and SNI. Servers may select a site by them, and the cache key does not
/// include SNI.
fn site(txn: &Transaction) -> Option<Key> {
    guards(txn)?;
    let host = txn.request.get(b"host").unwrap_or_default();
    let sni = txn.client.tls.as_ref().and_then(|it| it.sni.as_deref()).unwrap_or_default();
    Some(policy::digest(&[host, b"\n", sni.as_bytes()]))
}

fn guards(txn: &Transaction) -> Option<Guards> {
    // A `listen` section that is its own backend counts once.
    let back = txn.back.as_ref().filter(|back| !Arc::ptr_eq(back, &txn.front));
    let guards = [Some(&txn.front), back].map(|proxy| {
        let config = &proxy?.config;
        let has_auth_rule =
            config.request_rules.iter().any(|it| matches!(it.action, Action::AuthRequest(_)));
        has_auth_rule.then(|| Arc::clone(&config.name))
    });
    guards.iter().any(Option::is_some).then_some(guards)
}
