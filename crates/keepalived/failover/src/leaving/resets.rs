//! Resets connections on the timing thread, just before their addresses are removed.

use std::collections::HashSet;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use netlink::tcp::{self, Connection, Selection};
use netlink::{Kernel, NextHop};
use vrrp::Time;

use super::connections::log_failed_reset;

/// The time for resets in each [`PERIOD`]: enough for about a thousand connections.
const BUDGET: Duration = Duration::from_millis(10);
const PERIOD: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct Resets {
    addresses: HashSet<IpAddr>,
    /// The interfaces on which nothing may be sent: a frame from a virtual MAC would draw the successor's clients here.
    silent: HashSet<u32>,
    /// When the current period ends, and the time that is left in it.
    budget: Option<(Time, Duration)>,
}

impl Resets {
    /// `has_rules`: rules may route by source address, which a lookup of the client's address does not show.
    pub(super) fn add(&mut self, addresses: Vec<IpAddr>, silent: Vec<u32>, has_rules: bool) {
        if silent.is_empty() || !has_rules {
            self.addresses.extend(addresses);
        }
        self.silent.extend(silent);
    }

    /// Resets as many connections of the added addresses as the budget allows.
    pub(super) fn run(&mut self, kernel: &mut dyn Kernel, now: Time) {
        let (addresses, silent) =
            (std::mem::take(&mut self.addresses), std::mem::take(&mut self.silent));
        let budget = self.budget.filter(|(until, _)| now < *until);
        let (period_end, left) = budget.unwrap_or((now + PERIOD, BUDGET));
        if addresses.is_empty() || left.is_zero() {
            return;
        }
        let is_safe = |connection: &Connection| {
            let avoids = |hop: &NextHop| hop.ifindex.is_some_and(|it| !silent.contains(&it));
            silent.is_empty()
                || kernel
                    .route_to(connection.peer.ip(), 0)
                    .is_some_and(|it| it.hops.iter().all(avoids))
        };
        let start = Instant::now();
        match tcp::reset(&Selection::on(addresses), start + left, is_safe) {
            Ok(0) => {}
            Ok(count) => {
                log::info!("reset {count} connection(s) before removing their virtual IPs");
            }
            Err(error) => log_failed_reset(&error),
        }
        self.budget = Some((period_end, left.saturating_sub(start.elapsed())));
    }
}
