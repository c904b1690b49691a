//! Tracks the addresses of this host, for `ha_suspend`.

use std::collections::{HashMap, HashSet};
use std::net::IpAddr;

use netlink::{
    Address, Groups, Kernel as _, KernelError, Monitor, MonitorEvent, Netlink, ReceiveBuffer,
};

/// Maximum number of events per turn.
const MAX_PER_TURN: usize = 4096;

/// An address that was added (`true`) or removed.
pub(crate) type Change = (IpAddr, bool);

/// The addresses of the network namespace.
pub(crate) struct Addresses {
    monitor: Monitor,
    local: Copies,
}

/// Interface and prefix length of each copy of an address. A reload that changes the prefix of a virtual address adds
/// the new copy before it removes the old one.
#[derive(Default)]
struct Copies(HashMap<IpAddr, HashSet<(u32, u8)>>);

impl Addresses {
    /// Starts watching; the existing addresses are returned as added.
    ///
    /// # Errors
    /// Netlink failed.
    pub(crate) fn watch(buffer: ReceiveBuffer) -> Result<(Self, Vec<Change>), KernelError> {
        // Open the monitor first, so that changes during the dump are not lost.
        let monitor = Monitor::with(Groups::ADDRESSES, buffer)?;
        let mut addresses = Self { monitor, local: Copies::default() };
        let changes = addresses.read()?;
        Ok((addresses, changes))
    }

    /// Stops watching, and returns all addresses as removed, because their removal would no longer be reported.
    pub(crate) fn end(mut self) -> Vec<Change> {
        self.local.replace(&[])
    }

    /// The netlink monitor, to poll.
    pub(crate) fn monitor(&self) -> &Monitor {
        &self.monitor
    }

    /// Reads the pending changes.
    pub(crate) fn changes(&mut self) -> Vec<Change> {
        let mut changes = Vec::new();
        for _ in 0..MAX_PER_TURN {
            match self.monitor.next() {
                None => break,
                Some(MonitorEvent::AddressAdded(it)) => changes.extend(self.local.add(&it)),
                Some(MonitorEvent::AddressRemoved(it)) => changes.extend(self.local.remove(&it)),
                Some(MonitorEvent::Overrun) => match self.read() {
                    Ok(others) => changes.extend(others),
                    Err(error) => log::warn!("cannot read the local addresses: {error}"),
                },
                Some(_) => {}
            }
        }
        changes
    }

    fn read(&mut self) -> Result<Vec<Change>, KernelError> {
        Ok(self.local.replace(&Netlink::open()?.addresses()?))
    }
}

impl Copies {
    /// Returns a change if this is the first copy.
    fn add(&mut self, address: &Address) -> Option<Change> {
        let copies = self.0.entry(address.ip).or_default();
        let is_first = copies.is_empty();
        copies.insert((address.ifindex, address.prefix_len));
        is_first.then_some((address.ip, true))
    }

    /// Returns a change if this was the last copy.
    fn remove(&mut self, address: &Address) -> Option<Change> {
        let copies = self.0.get_mut(&address.ip)?;
        copies.remove(&(address.ifindex, address.prefix_len));
        copies.is_empty().then(|| {
            self.0.remove(&address.ip);
            (address.ip, false)
        })
    }

    /// Replaces all addresses, and returns the difference.
    fn replace(&mut self, all: &[Address]) -> Vec<Change> {
        let before = std::mem::take(&mut self.0);
        let firsts = all.iter().filter_map(|address| self.add(address));
        let added: Vec<Change> = firsts.filter(|(ip, _)| !before.contains_key(ip)).collect();
        // Additions come first: a group whose address was replaced by another one is not suspended in between.
        let gone = before.into_keys().filter(|ip| !self.0.contains_key(ip));
        added.into_iter().chain(gone.map(|ip| (ip, false))).collect()
    }
}
