//! Indexes that find proxies and servers without a search. A command derives them from those of the previous generation.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

use haproxy_cfg::model::server::Server;
use haproxy_cfg::model::{Name, Proxy, ProxySerial, SharedList};

use super::edit::{Edit, not_in};

/// The serial numbers of proxies by name and by id. Those of deleted proxies may remain.
#[derive(Clone, Debug)]
pub(crate) struct ProxyIndex {
    frontends: Arc<HashMap<Name, ProxySerial>>,
    /// The backends of the configuration as it was loaded.
    backends: Arc<HashMap<Name, ProxySerial>>,
    /// The backends from `add backend`, sorted.
    added: SharedList<(Name, ProxySerial)>,
    /// Sorted by id.
    ids: SharedList<(u32, ProxySerial)>,
}

impl ProxyIndex {
    /// Indexes all proxies. Tables that equal those of `before` are shared: each tunnel may keep a different generation
    /// alive.
    pub(crate) fn of(proxies: &SharedList<Arc<Proxy>>, before: Option<&Self>) -> Self {
        let names = |wanted: fn(&Proxy) -> bool, old: Option<&Arc<HashMap<_, _>>>| {
            let all = proxies.iter().filter(|proxy| wanted(proxy));
            let new: HashMap<_, _> = all.map(|it| (Arc::clone(&it.name), it.serial)).collect();
            old.filter(|old| ***old == new).cloned().unwrap_or_else(|| Arc::new(new))
        };
        let mut ids: Vec<_> = proxies.iter().map(|proxy| (proxy.id, proxy.serial)).collect();
        ids.sort_unstable();
        let same_ids = before.map(|it| &it.ids).filter(|old| old.iter().eq(&ids)).cloned();
        Self {
            frontends: names(|proxy| proxy.kind.is_frontend(), before.map(|it| &it.frontends)),
            backends: names(|proxy| proxy.kind.is_backend(), before.map(|it| &it.backends)),
            added: SharedList::new(),
            ids: same_ids.unwrap_or_else(|| ids.into_iter().collect()),
        }
    }

    pub(crate) fn add_backend(&mut self, backend: &Proxy) {
        let entry = (Arc::clone(&backend.name), backend.serial);
        self.added.insert(self.added.partition_point(|it| *it < entry), entry);
        self.ids
            .insert(self.ids.partition_point(|it| it.0 < backend.id), (backend.id, backend.serial));
    }

    pub(crate) fn remove_backend(&mut self, backend: &Proxy) {
        if let Some(index) = self.added_index(&backend.name) {
            self.added.remove(index);
        }
        self.ids.remove(self.ids.partition_point(|it| it.0 < backend.id));
    }

    pub(crate) fn frontend(&self, name: &str) -> Option<ProxySerial> {
        self.frontends.get(name).copied()
    }

    /// The frontends, in any order.
    pub(crate) fn frontends(&self) -> impl Iterator<Item = ProxySerial> {
        self.frontends.values().copied()
    }

    /// The backend that was loaded with this name, and then the one that was added with it.
    pub(crate) fn backends(&self, name: &str) -> impl Iterator<Item = ProxySerial> {
        let added = std::iter::once_with(|| Some(self.added[self.added_index(name)?].1));
        self.backends.get(name).copied().into_iter().chain(added.flatten())
    }

    pub(crate) fn with_id(&self, id: u32) -> Option<ProxySerial> {
        let (found, serial) = self.ids.get(self.ids.partition_point(|it| it.0 < id))?;
        (*found == id).then_some(*serial)
    }

    #[cfg(test)]
    pub(crate) fn shares_names_with(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.backends, &other.backends)
    }

    fn added_index(&self, name: &str) -> Option<usize> {
        let index = self.added.partition_point(|(other, _)| **other < *name);
        self.added.get(index).is_some_and(|(other, _)| **other == *name).then_some(index)
    }
}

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

    /// The positions for `list`, which results from applying `edit` to the indexed list.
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
    proxy: ProxySerial,
    name: Name,
}

impl Tracker {
    fn of(proxy: ProxySerial, server: &Server) -> Option<Self> {
        Some(Self { target: server.track.clone()?, proxy, name: Arc::clone(&server.name) })
    }
}

impl Trackers {
    pub(crate) fn of(proxies: &SharedList<Arc<Proxy>>) -> Self {
        let mut all = Vec::new();
        for proxy in proxies {
            all.extend(proxy.servers.iter().filter_map(|it| Tracker::of(proxy.serial, it)));
        }
        all.sort_unstable();
        Self(all.into_iter().collect())
    }

    /// Records that a proxy was replaced.
    pub(crate) fn update(&mut self, old: &Proxy, new: &Proxy) {
        let tracker = |(_, server): (usize, &Arc<Server>)| Tracker::of(new.serial, server);
        for removed in not_in(&old.servers, Some(&new.servers)).filter_map(tracker) {
            self.0.remove(self.0.partition_point(|it| *it < removed));
        }
        for added in not_in(&new.servers, Some(&old.servers)).filter_map(tracker) {
            self.0.insert(self.0.partition_point(|it| *it < added), added);
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// The proxy and name of each server that tracks this one.
    pub(crate) fn following(&self, backend: &str, server: &str) -> Vec<(ProxySerial, &str)> {
        let order = |it: &Tracker| (&*it.target.0, &*it.target.1).cmp(&(backend, server));
        let from = self.0.range(self.0.partition_point(|it| order(it).is_lt())..self.0.len());
        from.take_while(|it| order(it).is_eq()).map(|it| (it.proxy, &*it.name)).collect()
    }
}
