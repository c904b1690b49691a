//! The store of the HTTP cache: small, frequently requested responses, in memory that all threads share.
//!
//! | part | file |
//! |---|---|
//! | which requests and responses are cached, and how long | `policy` |
//! | `Vary` | `variant` |
//! | the stored objects, in LRU order | `store` |
//! | which requests may get a page from behind `auth-request` | `auth_path` |
//!
//! `filters::cache` connects it to requests. A thread holds the lock only to look up or insert; bodies are copied
//! without it. Other requests see a response only once it is complete.

pub(crate) mod auth_path;
pub(crate) mod policy;
mod store;
pub(crate) mod variant;

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use haproxy_cfg::model::section::Cache as Settings;
use http::Head;
use http::h1::Framing;
use proxy_io::clock::{self, Millis};
use proxy_io::lock::lock;

use self::auth_path::AuthPath;
use self::policy::{Freshness, Key};
use self::store::CacheStore;
use self::variant::{Accepts, Variant};

/// Memory is accounted in blocks of this many bytes.
const BLOCK: usize = 1024;
/// The bytes that HAProxy counts for an object, and for each of its headers, on top of names, values and data.
const OBJECT_OVERHEAD: usize = 156;
const HEADER_OVERHEAD: usize = 4;

/// The runtime state of a `cache` section.
#[derive(Debug)]
pub struct Cache {
    /// The section's configuration.
    pub settings: Arc<Settings>,
    budget: Arc<BlockBudget>,
    store: Mutex<CacheStore>,
}

/// The total and the used number of blocks.
#[derive(Debug)]
struct BlockBudget {
    blocks: usize,
    taken: AtomicUsize,
}

/// Blocks that are reserved until this is dropped.
#[derive(Debug)]
struct Reservation {
    budget: Arc<BlockBudget>,
    blocks: usize,
}

impl Reservation {
    /// Releases the blocks that `size` bytes do not need.
    fn shrink(&mut self, size: usize) {
        let unused = self.blocks.saturating_sub(size.div_ceil(BLOCK));
        self.blocks -= unused;
        self.budget.taken.fetch_sub(unused, Ordering::Relaxed);
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.shrink(0);
    }
}

/// A cached response.
#[derive(Debug)]
pub(crate) struct Object {
    /// The response head, without `Age`.
    pub(crate) head: Head,
    pub(crate) body: Vec<u8>,
    /// How the server marked the end of its body.
    pub(crate) framing: Framing,
    variant: Variant,
    /// When the response was received, by [`clock::now_with_suspended`], and its age in seconds at that time.
    pub(crate) received: (Millis, u64),
    expires: Millis,
    /// The last modification, in seconds since 1970.
    pub(crate) modified: u64,
    /// For a response from behind `auth-request`: how its request passed those rules.
    auth_path: Option<Box<AuthPath>>,
    reservation: Reservation,
}

impl Object {
    /// Its size as HAProxy counts it.
    fn size(&self) -> usize {
        let headers: usize = self
            .head
            .headers()
            .map(|(name, value)| HEADER_OVERHEAD + name.len() + value.len())
            .sum();
        OBJECT_OVERHEAD + self.head.reason().len() + headers + self.body.len()
    }
}

impl AsRef<[u8]> for Object {
    fn as_ref(&self) -> &[u8] {
        &self.body
    }
}

impl Cache {
    pub(crate) fn new(settings: Arc<Settings>) -> Self {
        let budget = BlockBudget { blocks: settings.size / BLOCK, taken: AtomicUsize::new(0) };
        Self { settings, budget: Arc::new(budget), store: Mutex::default() }
    }

    pub(crate) fn find(
        &self,
        key: &Key,
        accepts: Option<Accepts>,
        auth_path: Option<&AuthPath>,
    ) -> Option<Arc<Object>> {
        lock(&self.store).find(key, accepts, auth_path, clock::now_with_suspended())
    }

    pub(crate) fn invalidate(&self, key: &Key) {
        lock(&self.store).invalidate(key);
    }

    /// Removes all objects. Responses that are being sent continue.
    pub(crate) fn clear(&self) {
        let all = std::mem::take(&mut *lock(&self.store));
        // Free the objects outside the lock.
        drop(all);
    }

    /// Grows a reservation to `size` bytes, evicting the least recently used objects that are not being sent. `false`:
    /// there is not enough space.
    fn reserve(&self, reservation: &mut Reservation, size: usize) -> bool {
        let more = size.div_ceil(BLOCK).saturating_sub(reservation.blocks);
        if more > 0 && proxy_io::memory::is_short() {
            return false;
        }
        let take = |taken: usize| Some(taken + more).filter(|taken| *taken <= self.budget.blocks);
        while self.budget.taken.fetch_update(Ordering::Relaxed, Ordering::Relaxed, take).is_err() {
            let Some(oldest) = lock(&self.store).evict() else { return false };
            drop(oldest);
        }
        reservation.blocks += more;
        true
    }

    /// Starts to store a response, if it is cacheable and no other request is storing the same one. `now` is in seconds
    /// since 1970.
    pub(crate) fn start_writing(
        self: &Arc<Self>,
        key: Key,
        accepts: Option<Accepts>,
        auth_path: Option<AuthPath>,
        response: &Head,
        now: u64,
    ) -> Option<CacheWriter> {
        let (max_age, stores_more) = (self.settings.max_age.as_secs(), self.settings.stores_more);
        let Freshness { age, left } = policy::freshness(response, max_age, now, stores_more)?;
        let variant =
            Variant::of(response, accepts).filter(|it| stores_more || !it.has_origin())?;
        let received = clock::now_with_suspended();
        let number = lock(&self.store).add_pending(
            key,
            variant,
            auth_path.as_ref(),
            received,
            self.settings.variants,
        )?;
        let mut head = response.clone();
        head.remove(b"age");
        let object = Object {
            modified: policy::modified(&head, now),
            auth_path: auth_path.map(Box::new),
            head,
            body: Vec::new(),
            framing: Framing::None,
            variant,
            received: (received, age),
            expires: received + left * 1000,
            reservation: Reservation { budget: Arc::clone(&self.budget), blocks: 0 },
        };
        let object = Some(Box::new(object));
        Some(CacheWriter { cache: Arc::clone(self), key, number, object, is_unfiltered: false })
    }

    /// `show cache`
    pub fn show(&self) -> String {
        lock(&self.store).show(self)
    }
}

/// Copies a response into the cache while it is sent to its client.
#[derive(Debug)]
pub(crate) struct CacheWriter {
    pub(crate) cache: Arc<Cache>,
    key: Key,
    /// The number of its pending entry in the store.
    number: u64,
    /// `None`: storing was abandoned.
    object: Option<Box<Object>>,
    /// The writer gets the body as received, not the output of Lua filters.
    pub is_unfiltered: bool,
}

impl CacheWriter {
    /// The head as `cache-store` saw it. `None`: storing was abandoned.
    pub(crate) fn head(&self) -> Option<&Head> {
        self.object.as_ref().map(|object| &object.head)
    }

    /// Sets the body's framing, and thus its length if the server announced one.
    pub(crate) fn set_framing(&mut self, framing: Framing) {
        if let Some(object) = &mut self.object {
            object.framing = framing;
        }
        self.reserve(0);
    }

    /// Reserves space for `more` bytes, or abandons the object. Other objects are evicted only as the body arrives,
    /// since its client may never read it.
    fn reserve(&mut self, more: usize) {
        let Some(object) = &mut self.object else { return };
        let (size, largest) = (object.size(), self.cache.settings.max_object_size);
        let length = object.body.len();
        let whole = match object.framing {
            Framing::Length(whole) => Some(usize::try_from(whole).unwrap_or(usize::MAX)),
            _ => None,
        };
        let rest = whole.map(|whole| whole.saturating_sub(length).max(more));
        let fits = size.saturating_add(rest.unwrap_or(more)) <= largest;
        if fits && (object.body.capacity() - length < more || object.reservation.blocks == 0) {
            // Grow by half of the current length, to avoid a copy for each chunk.
            let room = more.max(length / 2).min(rest.unwrap_or(largest - size));
            if self.cache.reserve(&mut object.reservation, size + room) {
                object.body.reserve_exact(room);
                return;
            }
        } else if fits {
            return;
        }
        self.object = None;
    }

    /// Appends to the body.
    pub(crate) fn add(&mut self, data: &[u8]) {
        self.reserve(data.len());
        if let Some(object) = &mut self.object {
            object.body.extend_from_slice(data);
        }
    }

    /// Publishes the complete response to other requests.
    pub(crate) fn finish(mut self) {
        if let Some(mut object) = self.object.take() {
            object.body.shrink_to_fit();
            let size = object.size();
            object.reservation.shrink(size);
            lock(&self.cache.store).put(self.key, self.number, Arc::from(object));
        }
    }
}

impl Drop for CacheWriter {
    fn drop(&mut self) {
        lock(&self.cache.store).remove_pending(&self.key, self.number);
    }
}

#[cfg(test)]
mod tests;
