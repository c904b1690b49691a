//! Repairs IPv6 addresses of a MASTER that failed duplicate address detection. This happens when an owner's network
//! configuration adds its address while the other node holds it. The kernel keeps the address but never uses it,
//! and only removing it clears the flag.

use netlink::{AddMode, Address, AddressFlags, Request};
use vrrp::Time;

use super::object::{Key, Object};
use super::{KernelNotice, KernelState, Owner};

impl KernelState {
    /// An address was added or changed.
    pub(super) fn note_dad(&mut self, address: &Address) {
        if has_failed(address) {
            self.duplicates.insert(Key::of_address(address), address.clone());
            self.check_duplicates = true;
        }
    }

    /// Adds the failed addresses that a router holds again, unchanged but without the detection.
    pub(super) fn repair_duplicates(&mut self, now: Time) {
        for (key, noted) in std::mem::take(&mut self.duplicates) {
            let Some(failed) = self.addresses.get(&noted).filter(|it| has_failed(it)).cloned()
            else {
                continue;
            };
            match self.holder_without_dad(&failed) {
                Some((owner, held)) if self.set_without_dad(&failed, now) => {
                    self.notices.push(KernelNotice::Duplicate { owner, ip: failed.ip });
                    // The kernel may have refused the addition.
                    self.request_others_again(held, now);
                }
                _ => drop(self.duplicates.insert(key, failed)),
            }
        }
    }

    /// The router that holds this address, with any prefix, unless it is configured with the detection (`-nodad`).
    fn holder_without_dad(&self, address: &Address) -> Option<(Owner, Key)> {
        let mut keys = (0..=128).map(|length| Key::Address(address.ifindex, address.ip, length));
        keys.find_map(|key| {
            let &(owner, _) = self.held.get(&key)?.iter().find(|(owner, index)| {
                let object = self.entry(*owner, *index).and_then(|it| it.object.as_ref());
                matches!(owner, Owner::Router(_))
                    && matches!(object, Some(Object::Address(it)) if it.flags.contains(AddressFlags::NODAD))
            })?;
            Some((owner, key))
        })
    }

    /// `false` if the kernel refuses to remove it.
    fn set_without_dad(&mut self, failed: &Address, now: Time) -> bool {
        // The kernel refuses `optimistic` together with `nodad`.
        let kept = failed.flags & (AddressFlags::SETTABLE - AddressFlags::OPTIMISTIC);
        let address = Address { flags: kept | AddressFlags::NODAD, ..failed.clone() };
        let add = Request::AddAddress { address: address.clone(), mode: AddMode::Exclusive };
        let results = self.kernel.apply(&[Request::DelAddress(failed.clone()), add]);
        let is_removed = results.first().is_some_and(Result::is_ok);
        if is_removed {
            self.expect_removal(Key::of_address(failed), now);
            self.address_left(failed.ifindex, failed.ip, failed.prefix_len);
        }
        // Do not wait for the monitor: the address's ownership depends on this.
        if results.iter().all(Result::is_ok) {
            self.addresses.insert(address);
        }
        is_removed
    }
}

fn has_failed(address: &Address) -> bool {
    address.flags.contains(AddressFlags::DADFAILED)
}
