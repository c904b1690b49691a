//! A map whose copies share their unchanged parts, so that changing one of many certificates copies and frees little.

use std::borrow::Borrow;
use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher as _, Hash, RandomState};
use std::sync::Arc;

/// Dropping at least this many entries would delay an event loop noticeably.
const SLOW_TO_DROP: usize = 2000;

#[derive(Clone, Debug)]
pub(super) struct SharedMap<K: Send + Sync + 'static, V: Send + Sync + 'static> {
    /// By one byte of the hash of their keys.
    shards: BTreeMap<u8, Arc<HashMap<K, V>>>,
    hasher: RandomState,
}

impl<K, V> SharedMap<K, V>
where
    K: Clone + Eq + Hash + Send + Sync,
    V: Clone + Send + Sync,
{
    pub(super) fn new() -> Self {
        Self { shards: BTreeMap::new(), hasher: RandomState::new() }
    }

    pub(super) fn get<Q: Eq + Hash + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        self.shards.get(&(self.hasher.hash_one(key) as u8))?.get(key)
    }

    /// The part of the map that this key belongs to. It is copied if another map shares it.
    pub(super) fn shard_mut(&mut self, key: &K) -> &mut HashMap<K, V> {
        Arc::make_mut(self.shards.entry(self.hasher.hash_one(key) as u8).or_default())
    }
}

impl<K: Send + Sync, V: Send + Sync> Drop for SharedMap<K, V> {
    /// The last owner is often a connection, on a thread that serves other clients.
    fn drop(&mut self) {
        let unshared = self.shards.values().filter(|shard| Arc::strong_count(shard) == 1);
        if unshared.map(|shard| shard.len()).sum::<usize>() >= SLOW_TO_DROP
            && tokio::runtime::Handle::try_current().is_ok()
        {
            let shards = std::mem::take(&mut self.shards);
            // If no thread can be started, they are dropped here.
            let _ = std::thread::Builder::new().name("free".to_owned()).spawn(|| drop(shards));
        }
    }
}
