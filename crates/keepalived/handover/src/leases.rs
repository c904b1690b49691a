//! Tracks the nodes for which this one forwards packets, and for how long.
//!
//! Every node of the group accepts an offer, whether or not it will be the master. Its rules only match packets that
//! clients send to it, so they take effect exactly when it announces the address.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::net::IpAddr;
use std::time::Duration;

use control::drain::Forwarding;
use control::drain::exchange::{Acceptance, Message, Offer};
use vrrp::Time;

use crate::{Event, MAX_DEADLINE, Output, Timer};

/// During a switch the rules need a list of this node's own connections that is at most a few seconds old.
const RENEWAL: Duration = Duration::from_secs(2);

/// The leases by `Message::sender`.
#[derive(Debug, Default)]
pub(crate) struct Leases(BTreeMap<u64, Lease>);

#[derive(Debug, Default)]
struct Lease {
    name: String,
    sequence: u64,
    /// When the rules are removed. Clients that send after that get resets.
    until: Time,
    /// The deadlines of the addresses that it drains.
    deadlines: HashMap<IpAddr, Time>,
    /// Its last message listed connections.
    has_flows: bool,
    /// That message, while it is switching, and when it is applied again.
    renewal: Option<(Message, Acceptance, Time)>,
    /// The addresses that have rules, and whether the sender was still their master.
    installed: HashMap<IpAddr, bool>,
}

impl Leases {
    /// Starts or extends the sender's lease.
    pub(crate) fn accept<C>(
        &mut self,
        (message, acceptance, client): (Message, Acceptance, C),
        length: Duration,
        now: Time,
    ) -> Output<C> {
        let lease = self.0.entry(message.sender).or_default();
        if message.sequence < lease.sequence {
            return Output::Outdated(client);
        }
        let deadline = |it: &Offer| Some((it.address, now + it.deadline_in?.min(MAX_DEADLINE)));
        lease.deadlines = message.offers.iter().filter_map(deadline).collect();
        (lease.sequence, lease.until) = (message.sequence, now + length);
        lease.has_flows = !message.flows.is_empty();
        lease.name.clone_from(&message.name);
        let is_switching = message.offers.iter().any(|it| it.switching.is_some());
        lease.renewal = is_switching.then(|| (message.clone(), acceptance.clone(), now + RENEWAL));
        Output::Forward { message, acceptance, client: Some(client) }
    }

    pub(crate) fn installed(&mut self, sender: u64, addresses: HashMap<IpAddr, bool>) {
        self.0.entry(sender).and_modify(|lease| lease.installed = addresses);
    }

    pub(crate) fn advance<C>(&mut self, timer: &mut Timer, outputs: &mut VecDeque<Output<C>>) {
        let now = timer.now;
        for (sender, lease) in self.0.extract_if(.., |_, it| !timer.waits_for(it.until)) {
            outputs.push_back(Output::EndForwarding(sender));
            // A node that stops exits without a last message.
            if lease.has_flows && lease.deadlines.values().any(|at| now < *at) {
                outputs.push_back(Output::Event(Event::ForwardingEnded { node: lease.name }));
            }
        }
        for (message, acceptance, at) in self.0.values_mut().filter_map(|it| it.renewal.as_mut()) {
            if *at <= now {
                *at = now + RENEWAL;
                let (message, acceptance) = (message.clone(), acceptance.clone());
                outputs.push_back(Output::Forward { message, acceptance, client: None });
            }
            timer.waits_for(*at);
        }
    }

    /// Whether the rules for the connections of this address's master are in place.
    pub(crate) fn has_offer(&self, ip: IpAddr) -> bool {
        self.0.values().any(|it| it.installed.get(&ip) == Some(&true))
    }

    /// The nodes that drain some of these addresses.
    pub(crate) fn of(&self, addresses: &[IpAddr], now: Time) -> Vec<Forwarding> {
        let of_lease = |lease: &Lease| {
            let forwarded = addresses.iter().filter(|ip| lease.installed.contains_key(ip));
            let (addresses, deadlines): (Vec<_>, Vec<_>) =
                forwarded.filter_map(|ip| Some((*ip, *lease.deadlines.get(ip)?))).unzip();
            let deadline_in = deadlines.into_iter().max()?.since(now).as_secs_f64();
            Some(Forwarding { node: lease.name.clone(), addresses, deadline_in })
        };
        self.0.values().filter_map(of_lease).collect()
    }
}
