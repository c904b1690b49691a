//! `nftables_ipvs`: maintains the nftables rules that mark packets to the addresses of groups.

use std::io;
use std::num::NonZeroU16;

use control::Severity;
use keepalived_conf::model::Global;
use netlink::KernelError;
use netlink::ipvs::ServiceKey;
use netlink::nftables::{Marked, Marks, Nftables, NftablesOptions, Watch};

use crate::balancer::Balancer;

/// The installed rules.
#[derive(Default)]
pub(crate) struct MarkingRules {
    tables: Option<(NftablesOptions, Nftables<Marks>)>,
    /// Reports changes by others.
    watch: Option<Watch>,
    /// The last error, so that it is logged once.
    last_error: Option<String>,
}

impl MarkingRules {
    /// The subscription to changes by others, to poll.
    pub(crate) fn watch(&self) -> Option<&Watch> {
        self.watch.as_ref()
    }

    /// The last error, for `status`.
    pub(crate) fn last_error(&self) -> Option<String> {
        self.last_error.clone()
    }

    /// Whether another program has removed our rules.
    fn was_removed(&mut self) -> bool {
        // Read the events even without tables, or the watch would stay readable.
        let name = self.tables.as_ref().map_or("", |(options, _)| options.table.as_str());
        let removed = self.watch.as_mut().is_some_and(|watch| watch.saw_removal(name));
        let Some((_, tables)) = self.tables.as_mut().filter(|_| removed) else { return false };
        tables.invalidate();
        true
    }

    /// Brings the rules to the desired state. New rules are added before old ones are removed.
    fn set(&mut self, wanted: &Marks, global: &Global) -> io::Result<()> {
        if wanted.packets.is_empty() {
            if let Some((_, tables)) = &mut self.tables {
                tables.remove().map_err(io::Error::other)?;
            }
            (self.tables, self.watch) = (None, None);
            return Ok(());
        }
        // Open the watch before adding the rules, so that no removal is missed.
        if self.watch.is_none() {
            match within(global, Watch::open) {
                Ok(watch) => self.watch = Some(watch),
                Err(error) => {
                    log::debug!("cannot monitor nftables for changes by other programs: {error}");
                }
            }
        }
        let options = wanted_options(global);
        if self.tables.as_ref().is_none_or(|(known, _)| *known != options) {
            let tables = within(global, || Nftables::open(options.clone()))?;
            let old = self.tables.replace((options, tables));
            self.apply(wanted)?;
            // An old table of the same name has just been replaced; remove only one with another name.
            if let (Some((old, mut tables)), Some((new, _))) = (old, &self.tables)
                && old.table != new.table
            {
                tables.remove().map_err(io::Error::other)?;
            }
        }
        self.apply(wanted)
    }

    fn apply(&mut self, wanted: &Marks) -> io::Result<()> {
        let Some((_, tables)) = &mut self.tables else { return Ok(()) };
        tables.apply_watched(wanted, self.watch.as_mut()).map_err(io::Error::other)
    }
}

impl Balancer {
    /// Installs the marking rules of the current configuration.
    pub(crate) fn set_marks(&mut self) {
        let plans = self.core.plans().filter_map(|plan| plan.marking.as_deref());
        let mut wanted = Marks { packets: plans.flat_map(|it| &it.packets).copied().collect() };
        let services = self.core.plans().flat_map(|plan| &plan.services);
        exempt_ports(&mut wanted, services.map(|(key, _)| key));
        self.update_marking(|rules, global| rules.set(&wanted, global));
    }

    /// Removes all rules, also those of an earlier process.
    pub(crate) fn clear_marks(&mut self) {
        if self.global.firewall.ipvs_table.is_some() {
            self.update_marking(|rules, global| {
                remove_rules(global)?;
                *rules = MarkingRules::default();
                Ok(())
            });
        }
    }

    /// Restores our rules if another program has removed them, as `nft flush ruleset` does.
    pub(crate) fn marking_changed(&mut self) {
        if self.marking.was_removed() {
            let text = "nftables: another program removed the rules that mark packets for groups; restored";
            self.frame.record_event(Severity::Warning, None, "repaired", text.to_owned(), None);
            self.set_marks();
        }
    }

    fn update_marking(
        &mut self,
        change: impl FnOnce(&mut MarkingRules, &Global) -> io::Result<()>,
    ) {
        let failure = change(&mut self.marking, &self.global).err().map(|error| {
            format!("nftables_ipvs: cannot update the rules that mark packets for groups: {error}")
        });
        if let Some(text) = failure.as_ref().filter(|_| self.marking.last_error != failure) {
            self.frame.record_event(Severity::Error, None, "kernel-refused", text.clone(), None);
        }
        self.marking.last_error = failure;
    }
}

/// A service with a port takes precedence over one for all ports of its address. But IPVS matches the mark first, so
/// packets for that port must stay unmarked.
fn exempt_ports<'a>(marks: &mut Marks, services: impl Iterator<Item = &'a ServiceKey>) {
    let (portless, others): (Vec<Marked>, Vec<Marked>) =
        marks.packets.iter().partition(|it| it.port.is_none());
    if portless.is_empty() {
        return;
    }
    for service in services {
        let ServiceKey::Address { protocol, address } = service else { continue };
        let (protocol, ip, port) =
            (protocol.number(), address.ip(), NonZeroU16::new(address.port()));
        let covers = |it: &Marked| it.protocol == protocol && (it.first..=it.last).contains(&ip);
        if port.is_some()
            && portless.iter().any(covers)
            && !others.iter().any(|it| it.port == port && covers(it))
        {
            marks.packets.insert(Marked { protocol, first: ip, last: ip, port, mark: 0 });
        }
    }
}

/// Removes the rules of this configuration, whichever process has installed them.
pub(crate) fn remove_rules(global: &Global) -> io::Result<()> {
    let options = wanted_options(global);
    within(global, || Nftables::<Marks>::open(options)?.remove())
}

fn wanted_options(global: &Global) -> NftablesOptions {
    let firewall = &global.firewall;
    let default = NftablesOptions::default();
    NftablesOptions {
        table: firewall.ipvs_table.clone().unwrap_or_default(),
        priority: firewall.ipvs_priority.unwrap_or(default.priority),
        counters: firewall.counters,
    }
}

/// Runs `open` in the network namespace of IPVS (`net_namespace_ipvs`).
pub(crate) fn within<T>(
    global: &Global,
    open: impl FnOnce() -> Result<T, KernelError>,
) -> io::Result<T> {
    sys::netns::within(global.ipvs_namespace(), || open().map_err(io::Error::other))
}
