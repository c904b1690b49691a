//! Services and their destinations, without counters: the current or desired state.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use super::{Destination, DestinationState, Request, Service, ServiceKey, ServiceState};

/// Services and their destinations.
///
/// The desired and the current table are mostly the same, so tables can share entries
/// ([`Table::share`], [`Table::put`]); an entry is copied before it is changed.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Table {
    services: BTreeMap<ServiceKey, Arc<Entry>>,
}

/// A service of a [`Table`] with its destinations. Equality ignores excluded and undecided destinations, which the
/// kernel does not store.
#[derive(Debug, Clone, Eq)]
pub struct Entry {
    pub service: Service,
    /// Sorted by address: for about ten entries this is faster and smaller than a tree.
    destinations: Vec<(Endpoint, Destination)>,
    /// Excludes all destinations that are neither wanted nor undecided.
    pub exclusive: bool,
    /// Boxed, because most services have none.
    marked: Option<Box<Marked>>,
}

/// The addresses that an [`Entry`] treats specially.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Marked {
    /// See [`Entry::exclude`].
    excluded: Vec<SocketAddr>,
    /// See [`Entry::leave_undecided`].
    undecided: Vec<SocketAddr>,
    /// See [`Entry::hold_back`].
    held_back: Vec<SocketAddr>,
    /// See [`Entry::push_order`].
    order: Vec<SocketAddr>,
}

/// An address and a port, without the scope and the flow label that make a [`SocketAddr`] larger. IPVS has neither.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Endpoint(IpAddr, u16);

impl From<SocketAddr> for Endpoint {
    fn from(address: SocketAddr) -> Self {
        Self(address.ip(), address.port())
    }
}

impl From<Endpoint> for SocketAddr {
    fn from(Endpoint(ip, port): Endpoint) -> Self {
        Self::new(ip, port)
    }
}

impl PartialEq for Entry {
    fn eq(&self, other: &Self) -> bool {
        (&self.service, &self.destinations) == (&other.service, &other.destinations)
    }
}

impl Entry {
    /// A service without destinations.
    #[must_use]
    pub fn new(service: Service) -> Self {
        Self::with_capacity(service, 0)
    }

    /// Like [`Self::new`], with capacity for this many destinations.
    #[must_use]
    pub fn with_capacity(service: Service, destinations: usize) -> Self {
        let destinations = Vec::with_capacity(destinations);
        Self { service, destinations, exclusive: false, marked: None }
    }

    /// Registers a known destination that is not wanted now. If it exists when the service is taken over, it is removed
    /// instead of being kept as another program's.
    pub fn exclude(&mut self, address: SocketAddr) {
        self.marked.get_or_insert_default().excluded.push(plain(address));
    }

    #[must_use]
    pub fn excluded(&self) -> &[SocketAddr] {
        self.marked.as_ref().map_or(&[], |it| &it.excluded)
    }

    /// Whether a destination must be removed.
    #[must_use]
    pub fn excludes(&self, address: &SocketAddr) -> bool {
        let address = &plain(*address);
        let foreign = self.exclusive && !self.undecided().contains(address);
        (foreign || self.excluded().contains(address)) && self.get(address).is_none()
    }

    /// Registers a destination that is missing or has weight 0 only because its state is not known yet. If the kernel
    /// has it with another weight, that weight is kept.
    pub fn leave_undecided(&mut self, address: SocketAddr) {
        self.marked.get_or_insert_default().undecided.push(plain(address));
    }

    #[must_use]
    pub fn undecided(&self) -> &[SocketAddr] {
        self.marked.as_ref().map_or(&[], |it| &it.undecided)
    }

    /// Registers a destination that is wanted only as a replacement for the undecided ones. While the kernel sends
    /// clients to one of those, this destination is left unchanged.
    pub fn hold_back(&mut self, address: SocketAddr) {
        self.marked.get_or_insert_default().held_back.push(plain(address));
    }

    #[must_use]
    pub fn held_back(&self) -> &[SocketAddr] {
        self.marked.as_ref().map_or(&[], |it| &it.held_back)
    }

    /// Adds a destination, or replaces its settings.
    pub fn insert(&mut self, address: SocketAddr, destination: Destination) {
        match self.search(address) {
            Ok(index) => self.destinations[index].1 = destination,
            Err(index) => self.destinations.insert(index, (address.into(), destination)),
        }
    }

    /// Appends a destination to the order in which they are added to the kernel, which some schedulers use to
    /// distribute clients. Register either all destinations, each once, or none.
    pub fn push_order(&mut self, address: SocketAddr) {
        self.marked.get_or_insert_default().order.push(plain(address));
    }

    /// The destinations in the order in which they are added to the kernel.
    pub fn in_order(&self) -> impl Iterator<Item = (SocketAddr, &Destination)> {
        let order = self.marked.as_ref().map_or(&[][..], |it| &it.order);
        let registered = order.iter().filter_map(|at| Some((*at, self.get(at)?)));
        registered.chain(self.destinations().filter(|_| order.is_empty()))
    }

    /// Removes a destination.
    pub fn remove(&mut self, address: &SocketAddr) -> Option<Destination> {
        let index = self.search(*address).ok()?;
        Some(self.destinations.remove(index).1)
    }

    #[must_use]
    pub fn get(&self, address: &SocketAddr) -> Option<&Destination> {
        let index = self.search(*address).ok()?;
        Some(&self.destinations[index].1)
    }

    /// The destinations, by address.
    pub fn destinations(&self) -> impl ExactSizeIterator<Item = (SocketAddr, &Destination)> {
        self.destinations.iter().map(|(address, destination)| ((*address).into(), destination))
    }

    fn search(&self, address: SocketAddr) -> Result<usize, usize> {
        let address = &Endpoint::from(address);
        // Sorted input is appended.
        if self.destinations.last().is_none_or(|(last, _)| last < address) {
            return Err(self.destinations.len());
        }
        self.destinations.binary_search_by(|(candidate, _)| candidate.cmp(address))
    }
}

impl Table {
    /// A table without services.
    #[must_use]
    pub const fn new() -> Self {
        Self { services: BTreeMap::new() }
    }

    /// Adds a service, or replaces its settings; destinations stay.
    pub fn insert(&mut self, key: ServiceKey, service: Service) -> &mut Entry {
        use std::collections::btree_map::Entry as MapEntry;
        match self.services.entry(key.plain()) {
            MapEntry::Occupied(slot) => {
                let entry = Arc::make_mut(slot.into_mut());
                entry.service = service;
                entry
            }
            MapEntry::Vacant(slot) => Arc::make_mut(slot.insert(Arc::new(Entry::new(service)))),
        }
    }

    /// Adds or replaces a service with its destinations.
    pub fn put(&mut self, key: ServiceKey, entry: Arc<Entry>) {
        self.services.insert(key.plain(), entry);
    }

    /// A service, to [`put`](Self::put) it into another table.
    #[must_use]
    pub fn share(&self, key: &ServiceKey) -> Option<&Arc<Entry>> {
        self.services.get(&key.plain())
    }

    /// Removes a service with its destinations.
    pub fn remove(&mut self, key: &ServiceKey) -> Option<Arc<Entry>> {
        self.services.remove(&key.plain())
    }

    #[must_use]
    pub fn get(&self, key: &ServiceKey) -> Option<&Entry> {
        self.share(key).map(|entry| &**entry)
    }

    pub fn get_mut(&mut self, key: &ServiceKey) -> Option<&mut Entry> {
        self.services.get_mut(&key.plain()).map(Arc::make_mut)
    }

    #[must_use]
    pub fn destination(&self, key: &ServiceKey, address: &SocketAddr) -> Option<&Destination> {
        self.get(key)?.get(address)
    }

    /// The services, by key.
    pub fn services(&self) -> impl ExactSizeIterator<Item = (&ServiceKey, &Entry)> {
        self.services.iter().map(|(key, entry)| (key, &**entry))
    }

    /// The services by key, for sharing with another table.
    pub(super) fn shared(&self) -> impl Iterator<Item = (&ServiceKey, &Arc<Entry>)> {
        self.services.iter()
    }

    #[must_use]
    pub fn len(&self) -> usize {
        self.services.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.services.is_empty()
    }

    /// Applies a request to the table.
    pub fn absorb(&mut self, request: &Request) {
        match request {
            Request::NewService(key, service) | Request::SetService(key, service) => {
                self.insert(*key, service.clone());
            }
            Request::DelService(key) => {
                self.remove(key);
            }
            Request::NewDestination(key, address, destination)
            | Request::SetDestination(key, address, destination) => {
                if let Some(entry) = self.get_mut(key) {
                    entry.insert(*address, *destination);
                }
            }
            Request::DelDestination(key, address) => {
                if let Some(entry) = self.get_mut(key) {
                    entry.remove(address);
                }
            }
            Request::Flush => self.services.clear(),
            Request::SetTimeouts(_) | Request::StartDaemon(_) | Request::StopDaemon(_) => {}
        }
    }
}

impl FromIterator<(ServiceState, Vec<DestinationState>)> for Table {
    fn from_iter<I>(states: I) -> Self
    where
        I: IntoIterator<Item = (ServiceState, Vec<DestinationState>)>,
    {
        let mut table = Self::new();
        for (state, destinations) in states {
            let entry = table.insert(state.key, state.service);
            for state in destinations {
                entry.insert(state.address, state.destination);
            }
        }
        table
    }
}

impl ServiceKey {
    /// Without data that the kernel does not have: scope and flow label.
    fn plain(self) -> Self {
        match self {
            Self::Address { protocol, address } => Self::address(protocol, address),
            mark @ Self::FwMark { .. } => mark,
        }
    }
}

/// An address without data that the kernel does not have: scope and flow label.
fn plain(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip(), address.port())
}
