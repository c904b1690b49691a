//! Indexes that find proxies and servers without a search. A command derives them from those of the previous generation.

use std::sync::{Arc, OnceLock};

use haproxy_cfg::model::server::Server;
use haproxy_cfg::model::{Name, Proxy, ProxyIndex, SharedList};

use super::edit::{Edit, not_in};

/// The positions of a list's items by a numeric key, built at first use.
#[derive(Debug)]
pub(crate) struct Positions<T> {
    key: fn(&T) -> u32,
    /// Keys and positions.
    sorted: OnceLock<Vec<(u32, u32)>>,
}

impl<T> Positions<T> {
    pub(crate) fn by(key: fn(&T) -> u32) -> Self {
        Self { key, sorted: OnceLock::new() }
    }

    /// The positions for `list`, which this edit has made of the indexed one.
    pub(crate) fn edited(&self, edit: &Edit, list: &SharedList<Arc<T>>) -> Self {
        // For more than one new item, sorting at first use is cheaper.
        let Some(old) = self.sorted.get().filter(|_| edit.new.len() <= 1) else {
            return Self::by(self.key);
        };
        let moved = |&(key, at): &(u32, u32)| Some((key, edit.destination(at as usize)? as u32));
        let mut sorted = Vec::with_capacity(list.len());
        sorted.extend(old.iter().filter_map(moved));
        for at in edit.new.clone() {
            let entry = ((self.key)(&list[at]), at as u32);
            sorted.insert(sorted.partition_point(|it| *it < entry), entry);
        }
        Self { key: self.key, sorted: sorted.into() }
    }

    /// The positions of the items with this key.
    pub(crate) fn find(&self, list: &SharedList<Arc<T>>, key: u32) -> impl Iterator<Item = usize> {
        let sorted = self.sorted(list);
        let from = &sorted[sorted.partition_point(|(own, _)| *own < key)..];
        from.iter().take_while(move |(own, _)| *own == key).map(|(_, at)| *at as usize)
    }

    /// The lowest key from 1 on that no item has. Keys must be unique, and not 0.
    pub(crate) fn first_unused(&self, list: &SharedList<Arc<T>>) -> u32 {
        let sorted = self.sorted(list);
        let (mut low, mut high) = (0, sorted.len());
        while low < high {
            let middle = low.midpoint(high);
            let has_gap = sorted[middle].0 as usize > middle + 1;
            (low, high) = if has_gap { (low, middle) } else { (middle + 1, high) };
        }
        low as u32 + 1
    }

    fn sorted(&self, list: &SharedList<Arc<T>>) -> &[(u32, u32)] {
        self.sorted.get_or_init(|| {
            let mut all: Vec<_> = list.iter().map(|item| (self.key)(item)).zip(0..).collect();
            all.sort_unstable();
            all
        })
    }
}

/// The servers that track others, sorted by the server that they track.
#[derive(Clone, Debug, Default)]
pub(crate) struct Trackers(SharedList<Tracker>);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Tracker {
    /// The backend and name of the tracked server.
    target: (Name, Name),
    proxy: ProxyIndex,
    name: Name,
}

impl Tracker {
    fn of(proxy: ProxyIndex, server: &Server) -> Option<Self> {
        Some(Self { target: server.track.clone()?, proxy, name: Arc::clone(&server.name) })
    }
}

impl Trackers {
    pub(crate) fn of(proxies: &SharedList<Arc<Proxy>>) -> Self {
        let mut all = Vec::new();
        for (index, proxy) in proxies.iter().enumerate() {
            all.extend(proxy.servers.iter().filter_map(|server| Tracker::of(index, server)));
        }
        all.sort_unstable();
        Self(all.into_iter().collect())
    }

    /// Records that the proxy at this index was replaced.
    pub(crate) fn update(&mut self, index: ProxyIndex, old: &Proxy, new: &Proxy) {
        let tracker = |(_, server): (usize, &Arc<Server>)| Tracker::of(index, server);
        for gone in not_in(&old.servers, Some(&new.servers)).filter_map(tracker) {
            self.0.remove(self.0.partition_point(|it| *it < gone));
        }
        for added in not_in(&new.servers, Some(&old.servers)).filter_map(tracker) {
            self.0.insert(self.0.partition_point(|it| *it < added), added);
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// The proxy and name of each server that tracks this one.
    pub(crate) fn following(&self, backend: &str, server: &str) -> Vec<(ProxyIndex, &str)> {
        let order = |it: &Tracker| (&*it.target.0, &*it.target.1).cmp(&(backend, server));
        let from = self.0.range(self.0.partition_point(|it| order(it).is_lt())..self.0.len());
        from.take_while(|it| order(it).is_eq()).map(|it| (it.proxy, &*it.name)).collect()
    }
}
