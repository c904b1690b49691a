//! The objects: Keepalived's MIB, and the MIBs of VRRP (RFC 2787, RFC 6527).
//!
//! Each file defines some tables. A table lists its rows, and each column computes one value from a row. To add an
//! object, add a column. Comments give the names used in the MIBs.

mod checkers;
mod global;
mod instances;
mod router_resources;
mod routers;
mod routers_v2;
mod routers_v3;
mod servers;
mod table;
#[cfg(test)]
mod tests;
mod tracked;
mod trackers;
mod traps;
mod values;

use std::rc::Rc;

use agentx::{Oid, Range, Value, VarBind};
use control::{Balancing, Snapshot, Timestamp};
use keepalived_conf::model::Model;
use keepalived_conf::model::global::Snmp;
use sorting::Arrange as _;
use table::Objects;
pub(crate) use traps::{Transitions, Trap, needs_snapshot};

/// `keepalived` of KEEPALIVED-MIB, and what is below it.
macro_rules! keepalived {
    ($($below:literal),*) => {
        [1, 3, 6, 1, 4, 1, 9586, 100, 5, $($below),*]
    };
}
pub(crate) use keepalived;

/// `vrrpMIB` of RFC 2787, and what is below it.
macro_rules! rfc2787 {
    ($($below:literal),*) => {
        [1, 3, 6, 1, 2, 1, 68, $($below),*]
    };
}
pub(crate) use rfc2787;

/// `vrrpv3MIB` of RFC 6527, and what is below it.
macro_rules! rfc6527 {
    ($($below:literal),*) => {
        [1, 3, 6, 1, 2, 1, 207, $($below),*]
    };
}
pub(crate) use rfc6527;

/// The data from which the objects are computed.
#[derive(Debug)]
pub(crate) struct MibData {
    /// The configuration, without its secrets.
    pub(crate) model: Rc<Model>,
    /// The failover role's state, if it runs.
    pub(crate) failover: Option<Snapshot>,
    /// The balancer's state, if it runs.
    pub(crate) balancing: Option<Balancing>,
    /// A wall-clock time, and the value of `sysUpTime` at that time.
    pub(crate) uptime: (Timestamp, u32),
}

impl MibData {
    /// `sysUpTime` at a time; 0 before the master agent's start.
    fn uptime_at(&self, time: Timestamp) -> u32 {
        let (known_at, uptime) = self.uptime;
        uptime.saturating_sub((known_at.micros.saturating_sub(time.micros) / 10_000) as u32)
    }
}

/// All objects that are served.
pub(crate) struct Mib {
    pub(crate) data: MibData,
    tables: Vec<Box<dyn Objects>>,
}

impl Mib {
    /// The objects that the configuration enables.
    pub(crate) fn new(data: MibData) -> Self {
        let wanted = &data.model.global.snmp;
        let mut tables = Vec::new();
        if wanted.vrrp || wanted.checker {
            tables.extend(global::tables());
        }
        if wanted.vrrp {
            tables.extend(instances::tables());
            tables.extend(tracked::tables());
            tables.extend(trackers::tables());
            tables.extend(router_resources::tables());
        }
        if wanted.checker {
            tables.extend(checkers::tables());
        }
        if wanted.rfc_v2 {
            tables.extend(routers_v2::tables());
        }
        if wanted.rfc_v3 {
            tables.extend(routers_v3::tables());
        }
        tables.arrange_by_key(|table| table.entry());
        Self { data, tables }
    }

    /// The value of an object.
    pub(crate) fn get(&self, name: &[u32]) -> Value {
        table::get(&self.tables, &self.data, name)
    }

    /// The first object of a range.
    pub(crate) fn next(&self, range: &Range) -> VarBind {
        table::next(&self.tables, &self.data, range)
    }
}

/// The subtrees that the configuration enables.
pub(crate) fn subtrees(wanted: &Snmp) -> Vec<Oid> {
    let all = [
        (wanted.vrrp || wanted.checker, Oid::from(keepalived![1])),
        (wanted.vrrp, Oid::from(keepalived![2])),
        (wanted.checker, Oid::from(keepalived![3])),
        (wanted.rfc_v2, Oid::from(rfc2787![])),
        (wanted.rfc_v3, Oid::from(rfc6527![])),
    ];
    all.into_iter().filter(|(wanted, _)| *wanted).map(|(_, subtree)| subtree).collect()
}
