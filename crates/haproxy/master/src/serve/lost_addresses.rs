//! Detects that an address has left the machine, whichever process removed it. Its clients cannot reach the proxy any
//! more, and their server connections would stay open until a timeout.
//!
//! An address is lost when it was on an interface and has then been on none for [`GRACE`]. An address that only moves
//! to another interface, or was never on this machine (transparent proxying), is not lost. Neither is one that the
//! daemon drains, until that ends.

use std::collections::{HashMap, HashSet};
use std::net::IpAddr;
use std::os::fd::{AsFd, BorrowedFd};

use netlink::{
    Groups, Kernel as _, KernelError, Monitor, MonitorEvent, Netlink, ReceiveBuffer, RouteKind,
};

/// How long an address may be missing, in nanoseconds. Connections survive a network restart or a short split brain.
const GRACE: u64 = 3_000_000_000;
/// The shortest interval of address dumps, in nanoseconds.
const CHECK_INTERVAL: u64 = 250_000_000;

/// Watches the addresses of the process's network namespace. That needs no privileges and no files.
pub(super) struct AddressWatch {
    monitor: Monitor,
    addresses: Addresses,
}

impl AddressWatch {
    /// Subscribes to address changes, and reads the current addresses.
    pub(super) fn open() -> Result<Self, KernelError> {
        let monitor = Monitor::with(Groups::ADDRESSES, ReceiveBuffer::default())?;
        Ok(Self { monitor, addresses: Addresses { known: dump()?, ..Addresses::default() } })
    }

    /// When to call [`Self::take_lost`] even if the descriptor is not readable.
    pub(super) fn poll_timeout(&self) -> Option<u64> {
        self.addresses.next_check
    }

    /// Reads the kernel's events, and returns the newly lost addresses. `is_leaving`: the daemon is draining the
    /// address.
    pub(super) fn take_lost(
        &mut self,
        now: u64,
        is_leaving: impl Fn(IpAddr) -> bool,
    ) -> HashSet<IpAddr> {
        for event in self.monitor.by_ref() {
            match event {
                MonitorEvent::AddressAdded(address) => self.addresses.added(address.ip),
                MonitorEvent::AddressRemoved(address) => self.addresses.removed(address.ip, now),
                MonitorEvent::Overrun => self.addresses.missed_events(now),
                _ => {}
            }
        }
        self.addresses.postpone(now, |ip| is_leaving(ip) || has_local_route(ip));
        self.addresses.check(now, || dump().ok())
    }
}

impl AsFd for AddressWatch {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.monitor.as_fd()
    }
}

fn dump() -> Result<HashSet<IpAddr>, KernelError> {
    Ok(Netlink::open()?.addresses()?.into_iter().map(|it| it.ip).collect())
}

/// A drain keeps its addresses reachable through a local route, even for a proxy that the daemon cannot contact.
fn has_local_route(ip: IpAddr) -> bool {
    let route = Netlink::open().ok().and_then(|mut kernel| kernel.route_to(ip, 0));
    route.is_some_and(|it| it.kind == RouteKind::Local)
}

/// Decides which addresses are lost. No I/O.
#[derive(Debug, Default)]
struct Addresses {
    /// The addresses that were seen on the machine and are not lost.
    known: HashSet<IpAddr>,
    /// The addresses that were removed from an interface, and when each is lost unless another interface has it.
    suspects: HashMap<IpAddr, u64>,
    next_check: Option<u64>,
}

impl Addresses {
    fn added(&mut self, ip: IpAddr) {
        self.known.insert(ip);
        self.suspects.remove(&ip);
    }

    fn removed(&mut self, ip: IpAddr, now: u64) {
        self.suspects.insert(ip, now + GRACE);
        self.next_check.get_or_insert(now + GRACE);
    }

    /// Handles lost netlink events: any address may have been removed.
    fn missed_events(&mut self, now: u64) {
        for &ip in &self.known {
            self.suspects.entry(ip).or_insert(now + GRACE);
        }
        self.next_check.get_or_insert(now + GRACE);
    }

    /// Extends the grace period of addresses that would be lost now, but whose clients are still served.
    fn postpone(&mut self, now: u64, is_leaving: impl Fn(IpAddr) -> bool) {
        if self.next_check.is_some_and(|at| at <= now) {
            let postponed =
                self.suspects.iter_mut().filter(|(ip, at)| **at <= now && is_leaving(**ip));
            postponed.for_each(|(_, at)| *at = now + GRACE / 3);
        }
    }

    /// Returns the addresses that have become lost. `dump` lists those of the machine, or fails.
    fn check(
        &mut self,
        now: u64,
        dump: impl FnOnce() -> Option<HashSet<IpAddr>>,
    ) -> HashSet<IpAddr> {
        if self.next_check.is_none_or(|at| now < at) {
            return HashSet::new();
        }
        let Some(present) = dump() else {
            self.next_check = Some(now + CHECK_INTERVAL);
            return HashSet::new();
        };
        let due = self.suspects.extract_if(|_, at| *at <= now).map(|(ip, _)| ip);
        let lost: HashSet<_> = due.filter(|ip| !present.contains(ip)).collect();
        self.known.retain(|ip| !lost.contains(ip));
        self.known.extend(present);
        self.next_check = self.suspects.values().min().map(|at| (*at).max(now + CHECK_INTERVAL));
        lost
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    const VIP: IpAddr = IpAddr::V4(Ipv4Addr::new(198, 51, 100, 100));
    const OWN: IpAddr = IpAddr::V4(Ipv4Addr::new(198, 51, 100, 11));

    fn with_both() -> Addresses {
        Addresses { known: [VIP, OWN].into(), ..Addresses::default() }
    }

    fn lost(addresses: &mut Addresses, now: u64, present: &[IpAddr]) -> Vec<IpAddr> {
        Vec::from_iter(addresses.check(now, || Some(present.iter().copied().collect())))
    }

    #[test]
    fn an_address_is_lost_once_after_the_grace_period() {
        let mut addresses = with_both();
        addresses.removed(VIP, 0);
        assert!(lost(&mut addresses, GRACE - 1, &[OWN]).is_empty());
        assert_eq!(lost(&mut addresses, GRACE, &[OWN]), [VIP]);
        assert_eq!(addresses.next_check, None);
    }

    #[test]
    fn a_drained_address_is_lost_only_after_its_drain() {
        let mut addresses = with_both();
        addresses.removed(VIP, 0);
        addresses.postpone(GRACE, |ip| ip == VIP);
        assert!(lost(&mut addresses, GRACE, &[OWN]).is_empty());
        addresses.postpone(2 * GRACE, |_| false);
        assert_eq!(lost(&mut addresses, 2 * GRACE, &[OWN]), [VIP]);
    }

    #[test]
    fn an_address_on_another_interface_is_not_lost() {
        let mut addresses = with_both();
        addresses.added(VIP);
        addresses.removed(VIP, 0);
        assert!(lost(&mut addresses, GRACE, &[OWN, VIP]).is_empty());
        assert_eq!(addresses.next_check, None);
    }

    #[test]
    fn an_address_that_returns_gets_a_new_grace_period() {
        let mut addresses = with_both();
        addresses.removed(VIP, 0);
        addresses.added(VIP);
        addresses.removed(VIP, GRACE - 1);
        assert!(lost(&mut addresses, GRACE, &[OWN]).is_empty());
        assert_eq!(lost(&mut addresses, 2 * GRACE - 1, &[OWN]), [VIP]);
    }

    #[test]
    fn missed_events_and_a_failed_dump_only_delay_the_result() {
        let mut addresses = with_both();
        addresses.missed_events(0);
        assert!(addresses.check(GRACE, || None).is_empty());
        assert_eq!(lost(&mut addresses, GRACE + CHECK_INTERVAL, &[OWN]), [VIP]);
    }
}
