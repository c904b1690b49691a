//! The HTTP cache: small responses that many clients ask for, in memory that all threads share.
//!
//! | part | file |
//! |---|---|
//! | which requests and responses, and how long | `policy` |
//! | `Vary` | `variant` |
//! | what is kept, in the order in which it was used | `shelf` |
//! | a request on its way past the cache | `visit` |
//! | who may have a page from behind `auth-request` | `way` |
//!
//! A thread holds the lock for the moment in which it looks or puts; bodies are copied without it. A
//! response is seen by others when it is complete, and never before.

pub(crate) mod policy;
mod shelf;
pub(crate) mod variant;
pub(crate) mod way;

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use haproxy_cfg::model::section::Cache as Settings;
use http::Head;
use http::h1::Framing;
use proxy_io::clock::{self, Millis};
use proxy_io::lock::lock;

use self::policy::{Key, Life};
use self::shelf::Shelf;
use self::variant::{Accepts, Variant};
use self::way::Way;

/// Memory is counted in blocks of so many bytes.
const BLOCK: usize = 1024;
/// What HAProxy counts for an object, for each of its fields, and for the names, values and data in them.
const OBJECT: usize = 156;
const FIELD: usize = 4;

/// A `cache` section at work.
#[derive(Debug)]
pub struct Cache {
    /// What the file says.
    pub settings: Arc<Settings>,
    room: Arc<Room>,
    shelf: Mutex<Shelf>,
}

/// How many blocks there are, and how many are taken.
#[derive(Debug)]
struct Room {
    blocks: usize,
    taken: AtomicUsize,
}

/// Blocks that belong to somebody until this is dropped.
#[derive(Debug)]
struct Claim {
    room: Arc<Room>,
    blocks: usize,
}

impl Claim {
    /// Gives back what is more than so many bytes need.
    fn shrink(&mut self, size: usize) {
        let unused = self.blocks.saturating_sub(size.div_ceil(BLOCK));
        self.blocks -= unused;
        self.room.taken.fetch_sub(unused, Ordering::Relaxed);
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.shrink(0);
    }
}

/// A response that is kept.
#[derive(Debug)]
pub(crate) struct Object {
    /// Without `Age`.
    pub(crate) head: Head,
    pub(crate) body: Vec<u8>,
    /// How the server marked the end of its body.
    pub(crate) framing: Framing,
    variant: Variant,
    /// When it came, by [`clock::passed`], and how many seconds old it was then.
    pub(crate) came: (Millis, u64),
    /// When it is not to be used any more.
    until: Millis,
    /// When it was changed last, in seconds since 1970.
    pub(crate) modified: u64,
    /// If it is from behind `auth-request`: how its request came there.
    way: Option<Box<Way>>,
    claim: Claim,
}

impl Object {
    /// Its size as HAProxy counts it.
    fn size(&self) -> usize {
        let fields: usize =
            self.head.fields().map(|(name, value)| FIELD + name.len() + value.len()).sum();
        OBJECT + self.head.reason().len() + fields + self.body.len()
    }
}

impl AsRef<[u8]> for Object {
    fn as_ref(&self) -> &[u8] {
        &self.body
    }
}

impl Cache {
    /// Without anything in it.
    pub(crate) fn new(settings: Arc<Settings>) -> Self {
        let room = Room { blocks: settings.size / BLOCK, taken: AtomicUsize::new(0) };
        Self { settings, room: Arc::new(room), shelf: Mutex::default() }
    }

    pub(crate) fn find(
        &self,
        key: &Key,
        accepts: Option<Accepts>,
        way: Option<&Way>,
    ) -> Option<Arc<Object>> {
        lock(&self.shelf).find(key, accepts, way, clock::passed())
    }

    pub(crate) fn forget(&self, key: &Key) {
        lock(&self.shelf).forget(key);
    }

    /// Forgets everything. What is being sent goes on.
    pub(crate) fn clear(&self) {
        let all = std::mem::take(&mut *lock(&self.shelf));
        // Not under the lock.
        drop(all);
    }

    /// Takes room for an object that is to have so many bytes. What was used longest ago, and is not being
    /// sent, makes way. `false`: there is none.
    fn claim(&self, claim: &mut Claim, size: usize) -> bool {
        let more = size.div_ceil(BLOCK).saturating_sub(claim.blocks);
        let take = |taken: usize| Some(taken + more).filter(|taken| *taken <= self.room.blocks);
        while self.room.taken.fetch_update(Ordering::Relaxed, Ordering::Relaxed, take).is_err() {
            let Some(oldest) = lock(&self.shelf).pop() else { return false };
            drop(oldest);
        }
        claim.blocks += more;
        true
    }

    /// Begins to copy a response, if it may be kept and nobody else is copying the same. `now`: seconds since
    /// 1970.
    pub(crate) fn copy(
        self: &Arc<Self>,
        key: Key,
        accepts: Option<Accepts>,
        way: Option<Way>,
        response: &Head,
        now: u64,
    ) -> Option<Copying> {
        let (longest, keeps_more) = (self.settings.longest.as_secs(), self.settings.keeps_more);
        let Life { age, left } = policy::life(response, longest, now, keeps_more)?;
        let variant = Variant::of(response, accepts).filter(|it| keeps_more || !it.has_origin())?;
        let came = clock::passed();
        let number =
            lock(&self.shelf).expect(key, variant, way.as_ref(), came, self.settings.variants)?;
        let mut head = response.clone();
        head.remove(b"age");
        let object = Object {
            modified: policy::modified(&head, now),
            way: way.map(Box::new),
            head,
            body: Vec::new(),
            framing: Framing::None,
            variant,
            came: (came, age),
            until: came + left * 1000,
            claim: Claim { room: Arc::clone(&self.room), blocks: 0 },
        };
        let object = Some(Box::new(object));
        Some(Copying { cache: Arc::clone(self), key, number, object, is_unfiltered: false })
    }

    /// `show cache`
    pub fn show(&self) -> String {
        lock(&self.shelf).show(self)
    }
}

/// A response that is copied while it goes to its client.
#[derive(Debug)]
pub(crate) struct Copying {
    pub(crate) cache: Arc<Cache>,
    key: Key,
    /// Its number among those that are expected.
    number: u64,
    /// `None`: it was given up.
    object: Option<Box<Object>>,
    /// It has the body as that came, not what filters in Lua make of it.
    pub is_unfiltered: bool,
}

impl Copying {
    /// How long the body will be, as far as its server says.
    pub(crate) fn begin(&mut self, framing: Framing) {
        if let Some(object) = &mut self.object {
            object.framing = framing;
        }
        self.make_room(0);
    }

    /// Sees to it that so many more bytes have room, or gives up. Other objects make way only as the body comes: its
    /// client may never read it.
    fn make_room(&mut self, more: usize) {
        let Some(object) = &mut self.object else { return };
        let (size, largest) = (object.size(), self.cache.settings.largest);
        let length = object.body.len();
        let whole = match object.framing {
            Framing::Length(whole) => Some(usize::try_from(whole).unwrap_or(usize::MAX)),
            _ => None,
        };
        let rest = whole.map(|whole| whole.saturating_sub(length).max(more));
        let fits = size.saturating_add(rest.unwrap_or(more)) <= largest;
        if fits && (object.body.capacity() - length < more || object.claim.blocks == 0) {
            // A body grows by half of what is there, or there would be a copy for each piece.
            let room = more.max(length / 2).min(rest.unwrap_or(largest - size));
            if self.cache.claim(&mut object.claim, size + room) {
                object.body.reserve_exact(room);
                return;
            }
        } else if fits {
            return;
        }
        self.object = None;
    }

    /// More of the body.
    pub(crate) fn add(&mut self, data: &[u8]) {
        self.make_room(data.len());
        if let Some(object) = &mut self.object {
            object.body.extend_from_slice(data);
        }
    }

    /// All of it has come: others may have it.
    pub(crate) fn finish(mut self) {
        if let Some(mut object) = self.object.take() {
            object.body.shrink_to_fit();
            let size = object.size();
            object.claim.shrink(size);
            lock(&self.cache.shelf).put(self.key, self.number, Arc::from(object));
        }
    }
}

impl Drop for Copying {
    fn drop(&mut self) {
        lock(&self.cache.shelf).expect_no_more(&self.key, self.number);
    }
}

#[cfg(test)]
mod tests;
