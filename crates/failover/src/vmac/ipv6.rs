//! Keeps IPv6 switched on for those of our interfaces that need it. Without it they take no address, and neither send
//! nor hear adverts.

use keepalived_conf::model::Model;
use wire::Family;

use super::{Devices, wanted};

/// The kernel setting that switches it off.
pub(super) fn key(name: &str) -> String {
    format!("net/ipv6/conf/{name}/disable_ipv6")
}

fn is_off(name: &str) -> bool {
    sys::sysctl::read(&key(name)).is_ok_and(|it| it != "0")
}

impl Devices {
    /// Switches IPv6 on where it is needed, once the packet filter knows the interfaces. A router's kernel reports its
    /// multicast groups at once, and switches would learn the virtual MAC at a BACKUP's port. `false` if that fails.
    pub(crate) fn enable_ipv6(&mut self, model: &Model) -> bool {
        let mut is_done = true;
        for device in wanted(model).iter().filter(|it| it.families.contains(&Family::V6)) {
            if self.made(device.name) && self.with_ipv6.insert(device.name.to_owned()) {
                is_done &= self.set(&key(device.name), "0", false);
            }
        }
        is_done
    }

    /// Whether [`Self::restore_ipv6`] has anything to look at.
    pub(crate) fn has_ipv6(&self) -> bool {
        !self.with_ipv6.is_empty()
    }

    /// Each write of `all/disable_ipv6 = 1` reaches our interfaces too, and nobody else switches them on again.
    /// Returns whether [`Self::lacks_ipv6`] has other answers now.
    pub(crate) fn restore_ipv6(&mut self) -> bool {
        let before = std::mem::take(&mut self.refused_ipv6);
        let off = self.with_ipv6.iter().filter(|it| self.made(it) && is_off(it));
        for name in off.cloned().collect::<Vec<_>>() {
            if self.set(&key(&name), "0", false) {
                log::warn!(
                    "{name}: somebody has set disable_ipv6, which stops its IPv6 addresses: 0 again"
                );
                continue;
            }
            if !before.contains(&name) {
                log::error!(
                    "{name} has no IPv6, so its router has no source address: set {} to 0, and reload",
                    key(&name)
                );
            }
            self.refused_ipv6.insert(name);
        }
        self.refused_ipv6 != before
    }

    /// Whether IPv6 is off for one of our interfaces, and we cannot switch it on, as in a container.
    pub(crate) fn lacks_ipv6(&self, name: &str) -> bool {
        self.refused_ipv6.contains(name) && is_off(name)
    }
}
