//! Our tables of nftables, over nfnetlink: the firewall rules of VRRP, and those that mark packets for
//! IPVS (`marks`).
//!
//! The former are for virtual addresses that do not accept traffic, and for multicast membership reports
//! of VMAC interfaces, which must be sent by the parent.
//!
//! ```text
//! table ip T {                                    table ip6 T { likewise, with
//!   set closed     { type ipv4_addr }               icmpv6 for igmp (MLD reports), neighbour
//!   set closed_on  { type ipv4_addr . ifindex }     solicitations and advertisements accepted
//!   map vmac_parent { type ifindex : ifindex }      first, and router solicitations of a VMAC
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

mod expression;
mod fate;
mod listing;
mod marks;
mod table;
mod watch;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::ops::ControlFlow;
use std::time::Duration;

use nix::sys::socket::SockProtocol;

use crate::codec::{NLM_F_ACK, NLM_F_REQUEST, NLMSG_ERROR};
use crate::command_socket::{CommandSocket, result_of};
use crate::{Family, KernelError, ReceiveBuffer};
pub use fate::{Fate, Packet, RuleLocation, TCP, UDP};
pub use listing::Ruleset;
pub use marks::{Marked, Marks};
use table::{Change, KNOWN_BY, Table};
pub use watch::Watch;

/// Size of the send buffer in bytes: a transaction must fit to be atomic. 40,000 elements do.
const SEND_BUFFER: usize = 4 * 1024 * 1024;
/// What the frame of a transaction may take of it.
const FRAME: usize = 64 * 1024;
const TIMEOUT: Duration = Duration::from_secs(5);
const NFNL_SUBSYS_NFTABLES: u16 = 10;
const NFNL_MSG_BATCH_BEGIN: u16 = 0x10;
const NFNL_MSG_BATCH_END: u16 = 0x11;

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
    /// Families that have their table also without an address: to make or remove one takes longer than
    /// a takeover may.
    pub prepared: BTreeSet<Family>,
    /// VMAC interfaces.
    pub vmacs: BTreeSet<Vmac>,
}

/// An address to and from which packets are dropped, except for neighbour discovery.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Closed {
    /// The address.
    pub ip: IpAddr,
    /// Index of the interface to which this is limited; needed for link-local addresses, which may
    /// be in use elsewhere.
    pub ifindex: Option<u32>,
}

/// A macvlan with a virtual MAC. Its membership reports (IGMP or MLD) are sent by the parent
/// instead, so that switches do not learn the virtual MAC of a BACKUP.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Vmac {
    /// Whose reports.
    pub family: Family,
    /// Index of the macvlan.
    pub ifindex: u32,
    /// Index of the interface that it sits on.
    pub parent: u32,
}

/// What the tables of an owner hold.
trait Rules: Clone + Default + PartialEq {
    /// Whether they need a table of this family.
    fn concern(&self, family: Family) -> bool;
    /// Creates the table with its sets (still empty), chains and rules.
    fn creation(table: &Table<'_>) -> Change;
    /// Adds and removes elements to update the sets.
    fn changes(table: &Table<'_>, before: &Self, wanted: &Self, changes: &mut Vec<Change>);
}

/// Manages the tables of one owner in one network namespace: a [`Firewall`], or [`Marks`].
#[derive(Debug)]
pub struct Nftables<R = Firewall> {
    socket: CommandSocket,
    options: NftablesOptions,
    /// Maximum size of a transaction in bytes.
    room: usize,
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
        let mut socket =
            CommandSocket::open(SockProtocol::NetlinkNetFilter, ReceiveBuffer::default())?;
        socket.timeout = TIMEOUT;
        let room = socket.make_room(SEND_BUFFER)?.saturating_sub(FRAME);
        Ok(Self { socket, options, room, installed: None })
    }

    /// Applies the desired rules. The first call replaces tables of the same name that an earlier
    /// process has left.
    ///
    /// # Errors
    /// The kernel's error; the next call replaces the tables completely.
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

    /// Like [`Self::apply`], and reads the events that this causes. Tables that others have removed before or
    /// meanwhile are replaced, since `watch` does not report that any more.
    ///
    /// # Errors
    /// As [`Self::apply`].
    pub fn apply_watched(
        &mut self,
        wanted: &R,
        watch: Option<&mut Watch>,
    ) -> Result<(), KernelError> {
        /// Somebody who removes them without end must not hold up the caller.
        const ATTEMPTS: usize = 3;
        let Some(watch) = watch else { return self.apply(wanted) };
        let own = self.socket.port()?;
        if watch.saw_removal(&self.options.table) {
            self.distrust();
        }
        let mut applied = Ok(());
        for _ in 0..ATTEMPTS {
            applied = self.apply(wanted);
            if !watch.read(&self.options.table, Some(own)) {
                break;
            }
            self.distrust();
        }
        applied
    }

    /// Others have changed the tables: the next [`Self::apply`] replaces them completely.
    pub fn distrust(&mut self) {
        self.installed = None;
    }

    /// Removes the tables.
    ///
    /// # Errors
    /// The kernel's error.
    pub fn remove(&mut self) -> Result<(), KernelError> {
        self.apply(&R::default())
    }

    /// Removes tables of this name that an earlier process has left. Where there are none, the kernel does nothing.
    ///
    /// # Errors
    /// The kernel's error.
    pub fn remove_leftovers(&mut self) -> Result<(), KernelError> {
        for family in [Family::V4, Family::V6] {
            for set in KNOWN_BY {
                let deletion = Table::new(family, &self.options).deletion_with(set);
                match self.commit(&[deletion]) {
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
        let nothing = R::default();
        let had_table = before.is_some_and(|before| before.concern(family));
        let table = Table::new(family, &self.options);
        let mut changes = Vec::new();
        let base = if had_table && wanted.concern(family) {
            before.unwrap_or(&nothing)
        } else {
            if before.is_none() || had_table {
                changes.push(table.removal());
            }
            if wanted.concern(family) {
                changes.push(R::creation(&table));
            }
            &nothing
        };
        if wanted.concern(family) {
            R::changes(&table, base, wanted, &mut changes);
        }
        let mut transaction: Vec<Change> = Vec::new();
        let mut size = 0;
        for change in changes {
            let more = change.size();
            if size + more > self.room && !transaction.is_empty() {
                self.commit(&transaction)?;
                transaction.clear();
                size = 0;
            }
            size += more;
            transaction.push(change);
        }
        if transaction.is_empty() { Ok(()) } else { self.commit(&transaction) }
    }

    /// Sends a transaction and reads its result. The kernel executes it atomically.
    fn commit(&mut self, changes: &[Change]) -> Result<(), KernelError> {
        self.socket.writer.clear();
        let first = self.put_frame(NFNL_MSG_BATCH_BEGIN);
        let messages: Vec<&table::Message> = changes.iter().flat_map(Change::messages).collect();
        let mut last = first;
        for (position, message) in messages.iter().enumerate() {
            last = self.socket.next_seq();
            // Errors are always reported; one acknowledgement marks the end.
            let ack = if position + 1 == messages.len() { NLM_F_ACK } else { 0 };
            let kind = NFNL_SUBSYS_NFTABLES << 8 | message.kind;
            let writer = &mut self.socket.writer;
            writer.begin(kind, NLM_F_REQUEST | message.flags | ack, last);
            writer.put(&message.body);
            writer.end();
        }
        self.put_frame(NFNL_MSG_BATCH_END);
        let mut refused = Ok(());
        let end = self.socket.exchange(false, |message, _| {
            if message.kind == NLMSG_ERROR && is_between(message.seq, first, last) {
                refused = refused.clone().and(result_of(message));
                // An error about the batch itself is the only answer.
                if message.seq == last || message.seq == first {
                    return Ok(ControlFlow::Break(()));
                }
            }
            Ok(ControlFlow::Continue(()))
        });
        refused.and(end)
    }

    /// Writes the beginning or the end of a transaction; returns its sequence number.
    fn put_frame(&mut self, kind: u16) -> u32 {
        let seq = self.socket.next_seq();
        let writer = &mut self.socket.writer;
        writer.begin(kind, NLM_F_REQUEST, seq);
        writer.put(&[0, 0]);
        writer.put(&NFNL_SUBSYS_NFTABLES.to_be_bytes());
        writer.end();
        seq
    }
}

/// Sequence numbers wrap around past 0.
fn is_between(seq: u32, first: u32, last: u32) -> bool {
    if first <= last { (first..=last).contains(&seq) } else { seq >= first || seq <= last }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sequence_numbers_may_wrap() {
        assert!(is_between(5, 3, 7));
        assert!(!is_between(8, 3, 7));
        assert!(is_between(u32::MAX, u32::MAX - 1, 2));
        assert!(is_between(1, u32::MAX - 1, 2));
        assert!(!is_between(3, u32::MAX - 1, 2));
    }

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
