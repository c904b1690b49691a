//! Our nftables tables, over nfnetlink: the firewall rules of VRRP, and the rules that mark packets for IPVS (`marks`).
//! A drain has its own tables: [`Forwarder`], [`ArpGuard`] and [`Detour`].
//!
//! The VRRP rules are for virtual addresses that do not accept traffic, and for multicast membership reports of VMAC
//! interfaces, which must be sent by the parent.
//!
//! ```text
//! table ip T {                                    table ip6 T { likewise, with
//!   set closed     { type ipv4_addr }               icmpv6 for igmp (MLD reports), neighbour
//!   set closed_on  { type ipv4_addr . ifindex }     solicitations and advertisements accepted
//!   map vmac_parent { type ifindex : number }       first, and router solicitations of a VMAC
//!   chain output { hook output;                     dropped }
//!     igmp: dup to ip daddr device oif map @vmac_parent, drop
//!     ip saddr @closed drop
//!     ip saddr . oif @closed_on drop }
//!   chain input { hook input;
//!     ip daddr @closed drop
//!     ip daddr . iif @closed_on drop }
//! }
//! ```
//!
//! The tables are created in one transaction; later only elements of the sets change, so that a
//! takeover needs one small message whatever other rules are installed.
//!
//! # Saved rulesets
//!
//! `nft list ruleset > /etc/nftables.conf` saves our tables with the administrator's. That file is loaded at the next
//! boot before the network exists, and `nft` loads all of it or nothing. So:
//!
//! - No element and no rule may print as the name of an interface. An index in a key has an extra bit, and one in a
//!   value has the type of a plain number. Only the hook of a `netdev` chain names its device.
//! - A loaded copy must have no effect. The tables of a drain have the `owner` flag, so they disappear when `nft` exits.
//!   The others must outlive a crash; each of their chains starts with a rule that returns in a copy.

mod arp_guard;
mod detour;
mod evaluate;
mod expression;
mod forwarder;
mod ip_header;
mod listing;
mod marks;
mod table;
mod transaction;
mod user_data;
mod watch;

use std::collections::BTreeSet;
use std::net::IpAddr;

use crate::{Family, KernelError};
pub use arp_guard::ArpGuard;
pub use detour::Detour;
pub use evaluate::{Disposition, Packet, RuleLocation, TCP, UDP};
pub use forwarder::{Flow, Forwarder, ForwardingRules, Hop};
pub use listing::Ruleset;
pub use marks::{Marked, Marks};
use table::{Change, IDENTIFYING_SETS, Table};
use transaction::Transactions;
pub use watch::Watch;

const NFNL_SUBSYS_NFTABLES: u16 = 10;

/// Options of the tables.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NftablesOptions {
    /// Name of the tables (`nftables`), 1 to 255 bytes.
    pub table: String,
    /// Priority of the chains (`nftables_priority`); lower is earlier, 0 is where filters are.
    pub priority: i32,
    /// Rules count packets and bytes (`nftables_counters`).
    pub counters: bool,
}

impl Default for NftablesOptions {
    fn default() -> Self {
        Self { table: "keepalived".into(), priority: -1, counters: false }
    }
}

/// The desired rules. If empty, no table is left.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Firewall {
    /// Addresses that do not accept traffic (`no_accept`).
    pub closed: BTreeSet<Closed>,
    /// Families whose table exists even without an address, because creating or removing a table is too slow for a
    /// takeover.
    pub prepared: BTreeSet<Family>,
    /// VMAC interfaces.
    pub vmacs: BTreeSet<Vmac>,
}

/// An address to and from which packets are dropped, except for neighbour discovery.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Closed {
    pub ip: IpAddr,
    /// Index of the interface to which this is limited; needed for link-local addresses, which may
    /// be in use elsewhere.
    pub ifindex: Option<u32>,
}

/// A macvlan with a virtual MAC. Its membership reports (IGMP or MLD) are sent by the parent
/// instead, so that switches do not learn the virtual MAC of a BACKUP.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Vmac {
    /// The family of the reports.
    pub family: Family,
    /// Index of the macvlan.
    pub ifindex: u32,
    /// Index of its parent interface.
    pub parent: u32,
}

/// The content of one owner's tables.
trait Rules: Clone + Default + PartialEq {
    /// Whether the rules need a table of this family.
    fn need_table(&self, family: Family) -> bool;
    /// Creates the table with its sets (still empty), chains and rules.
    fn creation(table: &Table<'_>) -> Change;
    /// Adds and removes elements to update the sets.
    fn changes(table: &Table<'_>, before: &Self, wanted: &Self, changes: &mut Vec<Change>);
}

/// Manages the tables of one owner in one network namespace: a [`Firewall`], or [`Marks`].
#[derive(Debug)]
pub struct Nftables<R = Firewall> {
    socket: Transactions,
    options: NftablesOptions,
    /// The installed rules; `None` if unknown.
    installed: Option<R>,
}

#[expect(private_bounds, reason = "there are no other rules")]
impl<R: Rules> Nftables<R> {
    /// Opens the socket; installs nothing yet.
    ///
    /// # Errors
    /// [`KernelError::Socket`] when the system refuses, [`KernelError::Unsupported`] for an invalid
    /// table name.
    pub fn open(options: NftablesOptions) -> Result<Self, KernelError> {
        let name = options.table.as_bytes();
        if name.is_empty() || name.len() > 255 || name.contains(&0) {
            return Err(KernelError::Unsupported("nftables table name of 1 to 255 bytes needed"));
        }
        Ok(Self { socket: Transactions::open()?, options, installed: None })
    }

    /// Applies the desired rules. The first call replaces tables of the same name that an earlier process has left, and
    /// so does the call after an error.
    pub fn apply(&mut self, wanted: &R) -> Result<(), KernelError> {
        if self.installed.as_ref() == Some(wanted) {
            return Ok(());
        }
        let before = self.installed.take();
        for family in [Family::V4, Family::V6] {
            self.apply_family(family, before.as_ref(), wanted)?;
        }
        self.installed = Some(wanted.clone());
        Ok(())
    }

    /// Like [`Self::apply`], and reads the resulting events. Tables that other programs have removed before or
    /// meanwhile are replaced, because `watch` no longer reports that.
    pub fn apply_watched(
        &mut self,
        wanted: &R,
        watch: Option<&mut Watch>,
    ) -> Result<(), KernelError> {
        /// A program that keeps removing the tables must not block the caller.
        const ATTEMPTS: usize = 3;
        let Some(watch) = watch else { return self.apply(wanted) };
        let own = self.socket.port()?;
        if watch.saw_removal(&self.options.table) {
            self.invalidate();
        }
        let mut applied = Ok(());
        for _ in 0..ATTEMPTS {
            applied = self.apply(wanted);
            if !watch.read(&self.options.table, Some(own)) {
                break;
            }
            self.invalidate();
        }
        applied
    }

    /// Makes the next [`Self::apply`] replace the tables completely, after another program has changed them.
    pub fn invalidate(&mut self) {
        self.installed = None;
    }

    /// Removes the tables.
    pub fn remove(&mut self) -> Result<(), KernelError> {
        self.apply(&R::default())
    }

    /// Removes tables of this name that an earlier process has left. Where there are none, the kernel does nothing.
    pub fn remove_leftovers(&mut self) -> Result<(), KernelError> {
        for family in [Family::V4, Family::V6] {
            for set in IDENTIFYING_SETS {
                let deletion = Table::new(family, &self.options).deletion_with(set);
                match self.socket.commit(&[deletion]) {
                    Err(error) if !error.already_gone() => return Err(error),
                    _ => {}
                }
            }
        }
        self.installed = Some(R::default());
        Ok(())
    }

    fn apply_family(
        &mut self,
        family: Family,
        before: Option<&R>,
        wanted: &R,
    ) -> Result<(), KernelError> {
        let empty = R::default();
        let had_table = before.is_some_and(|before| before.need_table(family));
        let table = Table::new(family, &self.options);
        let mut changes = Vec::new();
        let base = if had_table && wanted.need_table(family) {
            before.unwrap_or(&empty)
        } else {
            if before.is_none() || had_table {
                changes.push(table.removal());
            }
            if wanted.need_table(family) {
                changes.push(R::creation(&table));
            }
            &empty
        };
        if wanted.need_table(family) {
            R::changes(&table, base, wanted, &mut changes);
        }
        self.socket.commit_all(changes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn impossible_table_names_are_refused() {
        for table in [String::new(), "x".repeat(256), "a\0b".into()] {
            let options = NftablesOptions { table, ..NftablesOptions::default() };
            assert!(matches!(
                Nftables::<Firewall>::open(options),
                Err(KernelError::Unsupported(_))
            ));
        }
    }
}
