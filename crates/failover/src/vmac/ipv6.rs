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
            if self.made(device.name) && !self.with_ipv6.contains_key(device.name) {
                let below = (!is_off(device.parent)).then(|| device.parent.to_owned());
                self.with_ipv6.insert(device.name.to_owned(), below);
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
    /// Not while the interface below has lost IPv6 too: the routes to the clients have gone with it.
    /// Returns whether [`Self::lack_of_ipv6`] has other answers now.
    pub(crate) fn restore_ipv6(&mut self) -> bool {
        let before = std::mem::take(&mut self.refused_ipv6);
        let off = self.with_ipv6.iter().filter(|(name, _)| self.made(name) && is_off(name));
        let off: Vec<_> = off.map(|(name, below)| (name.clone(), below.clone())).collect();
        for (name, below) in off {
            let lost_below = below.filter(|it| is_off(it));
            if lost_below.is_none() && self.set(&key(&name), "0", false) {
                log::warn!(
                    "{name}: somebody has set disable_ipv6, which stops its IPv6 addresses: 0 again"
                );
                continue;
            }
            let setting = key(lost_below.as_deref().unwrap_or(&name));
            let text = format!("{name} has no IPv6: set {setting} to 0, and reload");
            if before.get(&name) != Some(&text) {
                log::error!("{text}");
            }
            self.refused_ipv6.insert(name, text);
        }
        self.refused_ipv6 != before
    }

    /// Whether one of ours on this interface is left without IPv6.
    pub(crate) fn lacks_ipv6_above(&self, parent: &str) -> bool {
        let below = |name: &String| self.with_ipv6.get(name).and_then(Option::as_deref);
        self.refused_ipv6.keys().any(|name| below(name) == Some(parent))
    }

    /// Says so if IPv6 is off for one of our interfaces, and [`Self::restore_ipv6`] has not switched it on.
    pub(crate) fn lack_of_ipv6(&self, name: &str) -> Option<String> {
        self.refused_ipv6.get(name).filter(|_| is_off(name)).cloned()
    }
}
