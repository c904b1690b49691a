//! The budget for server connections that stay open after their client has been served.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

/// How many [`Lingering`] slots are in use.
static LINGERING: AtomicU64 = AtomicU64::new(0);
/// The number of slots: a quarter of the descriptor limit.
static MAX_LINGERING: AtomicU64 = AtomicU64::new(u64::MAX);
/// How many of the slots in use belong to no backend.
static LINGERING_WITHOUT_BACKEND: AtomicU32 = AtomicU32::new(0);

/// A slot for a connection that stays open for its server's sake after its client has been served. It does not count
/// towards the `maxconn` of the process or the frontend.
#[derive(Debug)]
pub struct Lingering(Option<Arc<AtomicU32>>);

impl Lingering {
    /// Takes a slot from the share that belongs to no backend. `None`: that share is used up.
    pub fn acquire() -> Option<Self> {
        Self::take(None)
    }

    /// Takes a slot from this backend's share.
    pub(crate) fn acquire_for(share: &Share) -> Option<Self> {
        Self::take(Some(Arc::clone(share.0.get_or_init(Arc::default))))
    }

    /// A share is four fifths of the slots that the other owners leave.
    fn take(owner: Option<Arc<AtomicU32>>) -> Option<Self> {
        let slot = Self(owner);
        let all = LINGERING.fetch_add(1, Ordering::Relaxed);
        let own = slot.share().fetch_add(1, Ordering::Relaxed);
        let free = MAX_LINGERING.load(Ordering::Relaxed).saturating_sub(all);
        (u64::from(own / 4) < free).then_some(slot)
    }

    /// How many slots its owner holds.
    fn share(&self) -> &AtomicU32 {
        self.0.as_deref().unwrap_or(&LINGERING_WITHOUT_BACKEND)
    }
}

impl Drop for Lingering {
    fn drop(&mut self) {
        LINGERING.fetch_sub(1, Ordering::Relaxed);
        self.share().fetch_sub(1, Ordering::Relaxed);
    }
}

/// The slots of one backend. Its counter is allocated at first use.
#[derive(Debug, Default)]
pub struct Share(OnceLock<Arc<AtomicU32>>);

/// Sets the budget from the number of descriptors that the process may have.
pub fn set_descriptor_limit(limit: u64) {
    MAX_LINGERING.store(limit / 4, Ordering::Relaxed);
}
