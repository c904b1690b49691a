//! Keeps IPv6 enabled on the managed interfaces that need it. Without it they accept no address, and can neither
//! send nor receive adverts.

use keepalived_conf::model::Model;
use vrrp::Time;
use wire::Family;

use super::{Devices, wanted};

/// The kernel setting that disables IPv6.
pub(super) fn key(name: &str) -> String {
    format!("net/ipv6/conf/{name}/disable_ipv6")
}

fn is_off(name: &str) -> bool {
    sys::sysctl::read(&key(name)).is_ok_and(|it| it != "0")
}

#[derive(Clone, Debug)]
pub(super) struct Parent {
    name: String,
    /// Whether it had IPv6 when ours last did. If not, it has no routes to lose.
    had_ipv6: bool,
}

impl Devices {
    /// Enables IPv6 where it is needed; `false` if that fails. Call it once the firewall covers the interfaces: the
    /// kernel reports multicast groups immediately, and switches would learn the virtual MAC at a BACKUP's port.
    pub(crate) fn enable_ipv6(&mut self, model: &Model) -> bool {
        let mut is_done = true;
        for device in wanted(model).iter().filter(|it| it.families.contains(&Family::V6)) {
            if self.is_managed(device.name) && !self.with_ipv6.contains_key(device.name) {
                let has_ipv6 = !is_off(device.parent);
                // The previous process left it off, and the routes are still missing.
                let stays_off = !has_ipv6 && self.ipv6_error(device.name).is_some();
                let parent_state =
                    Parent { name: device.parent.to_owned(), had_ipv6: has_ipv6 || stays_off };
                self.with_ipv6.insert(device.name.to_owned(), parent_state);
                if stays_off {
                    continue;
                }
                if self.set(&key(device.name), "0", false) {
                    self.refused_ipv6.remove(device.name);
                } else {
                    is_done = false;
                }
            }
        }
        is_done
    }

    /// Schedules a check of `disable_ipv6`, because the kernel does not report that change. Its symptoms are that
    /// addresses disappear, and that a BACKUP receives no adverts and takes over.
    pub(crate) fn schedule_ipv6_check(&mut self, model: &Model, now: Time) {
        if !self.with_ipv6.is_empty() && self.check_at.is_none() {
            self.schedule_check(model, now);
        }
    }

    /// Enables IPv6 again after a write of `all/disable_ipv6 = 1`, which also affects our interfaces. It stays off
    /// while the parent has lost IPv6 too, because the routes to the clients are gone. Returns whether the results of
    /// [`Self::ipv6_error`] have changed.
    pub(super) fn restore_ipv6(&mut self) -> bool {
        for (name, parent_state) in &mut self.with_ipv6 {
            // Read in this order: a write of `all` between the reads must not look like a change of the parent alone.
            let has_ipv6 = !is_off(&parent_state.name);
            if has_ipv6 != parent_state.had_ipv6
                && sys::sysctl::read(&key(name)).is_ok_and(|it| it == "0")
            {
                parent_state.had_ipv6 = has_ipv6;
            }
        }
        let before = std::mem::take(&mut self.refused_ipv6);
        let off = self.with_ipv6.iter().filter(|(name, _)| self.is_managed(name) && is_off(name));
        let off: Vec<_> =
            off.map(|(name, parent_state)| (name.clone(), parent_state.clone())).collect();
        for (name, parent_state) in off {
            let parent_without_ipv6 =
                (parent_state.had_ipv6 && is_off(&parent_state.name)).then_some(parent_state.name);
            if parent_without_ipv6.is_none() && self.set(&key(&name), "0", false) {
                log::warn!(
                    "{name}: another program set disable_ipv6, which removes its IPv6 addresses: \
                     resetting it to 0"
                );
                continue;
            }
            let setting = key(parent_without_ipv6.as_deref().unwrap_or(&name));
            let text = format!("{name} has no IPv6: set {setting} to 0, and reload");
            if before.get(&name) != Some(&text) {
                log::error!("{text}");
            }
            self.refused_ipv6.insert(name, text);
        }
        self.refused_ipv6 != before
    }

    /// Whether [`Self::restore_ipv6`] should run when this interface gets IPv6.
    pub(crate) fn awaits_ipv6_of(&self, parent: &str) -> bool {
        self.with_ipv6.iter().any(|(name, parent_state)| {
            parent_state.name == parent
                && (!parent_state.had_ipv6 || self.refused_ipv6.contains_key(name))
        })
    }

    /// The error message if IPv6 is off on one of our interfaces, and [`Self::restore_ipv6`] has not enabled it.
    pub(crate) fn ipv6_error(&self, name: &str) -> Option<String> {
        self.refused_ipv6.get(name).filter(|_| is_off(name)).cloned()
    }
}
