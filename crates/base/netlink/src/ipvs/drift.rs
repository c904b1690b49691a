//! Detects changes that other programs have made to our services.

use std::fmt;
use std::net::SocketAddr;

use super::{Destination, Granularity, HeldServices, Persistence, Service, ServiceKey, Table};

/// A difference between our last known state and the kernel. Displayed as one log line, without a
/// full stop.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Drift {
    /// One of our services was removed.
    ServiceRemoved(ServiceKey),
    /// The settings of one of our services were changed.
    ServiceChanged {
        key: ServiceKey,
        /// Our settings.
        set: Service,
        /// The current settings.
        found: Service,
    },
    /// A destination was removed.
    DestinationRemoved { key: ServiceKey, address: SocketAddr },
    /// The settings of a destination were changed.
    DestinationChanged {
        key: ServiceKey,
        address: SocketAddr,
        /// Our settings.
        set: Destination,
        /// The current settings.
        found: Destination,
    },
    /// A destination was added.
    DestinationAdded { key: ServiceKey, address: SocketAddr, found: Destination },
}

impl Drift {
    /// The service that it concerns.
    #[must_use]
    pub const fn service(&self) -> &ServiceKey {
        match self {
            Self::ServiceRemoved(key)
            | Self::ServiceChanged { key, .. }
            | Self::DestinationRemoved { key, .. }
            | Self::DestinationChanged { key, .. }
            | Self::DestinationAdded { key, .. } => key,
        }
    }
}

/// Compares our services: `set` is the last known state ([`HeldServices::settle`]), `found` the current
/// one.
#[must_use]
pub fn drift(set: &Table, found: &Table, held: &HeldServices) -> Vec<Drift> {
    let mut all = Vec::new();
    for (key, _) in held.services() {
        let Some(ours) = set.get(key) else { continue };
        let Some(now) = found.get(key) else {
            all.push(Drift::ServiceRemoved(*key));
            continue;
        };
        if ours.service != now.service {
            let (set, found) = (ours.service.clone(), now.service.clone());
            all.push(Drift::ServiceChanged { key: *key, set, found });
        }
        for (address, set) in ours.destinations() {
            match now.get(&address) {
                None => all.push(Drift::DestinationRemoved { key: *key, address }),
                Some(found) if found != set => all.push(Drift::DestinationChanged {
                    key: *key,
                    address,
                    set: *set,
                    found: *found,
                }),
                Some(_) => {}
            }
        }
        for (address, found) in now.destinations() {
            if ours.get(&address).is_none() {
                all.push(Drift::DestinationAdded { key: *key, address, found: *found });
            }
        }
    }
    all
}

impl fmt::Display for Drift {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::ServiceRemoved(key) => write!(f, "{key}: another program removed the service"),
            Self::ServiceChanged { key, set, found } => {
                write!(f, "{key}: another program changed {}", Changes(service_changes(set, found)))
            }
            Self::DestinationRemoved { key, address } => {
                write!(f, "{key}: another program removed {address}")
            }
            Self::DestinationChanged { key, address, set, found } => {
                let changes = Changes(destination_changes(set, found));
                write!(f, "{key}: another program changed {changes} of {address}")
            }
            Self::DestinationAdded { key, address, found } => {
                let Destination { forwarding, weight, .. } = found;
                write!(f, "{key}: another program added {address} ({forwarding}, weight {weight})")
            }
        }
    }
}

/// Changed settings: name, old and new value.
struct Changes(Vec<(&'static str, String, String)>);

impl fmt::Display for Changes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (n, (what, from, to)) in self.0.iter().enumerate() {
            let comma = if n == 0 { "" } else { ", " };
            write!(f, "{comma}{what} from {from} to {to}")?;
        }
        Ok(())
    }
}

fn service_changes(set: &Service, found: &Service) -> Vec<(&'static str, String, String)> {
    let yes_no = |yes: bool| if yes { "on" } else { "off" }.to_owned();
    let mut changes = Vec::new();
    let mut compare = |what, from: String, to: String| {
        if from != to {
            changes.push((what, from, to));
        }
    };
    compare("the scheduler", set.scheduler.clone(), found.scheduler.clone());
    let bits = |service: &Service| format!("{:#x}", service.flags.bits());
    compare("the scheduler's flags", bits(set), bits(found));
    compare("one-packet scheduling", yes_no(set.one_packet), yes_no(found.one_packet));
    compare("persistence", persistence(set.persistence), persistence(found.persistence));
    let engine = |service: &Service| service.engine.clone().unwrap_or_else(|| "none".to_owned());
    compare("the persistence engine", engine(set), engine(found));
    changes
}

fn persistence(persistence: Option<Persistence>) -> String {
    match persistence {
        None => "none".to_owned(),
        Some(Persistence { timeout, granularity }) => match granularity {
            Granularity::Host => format!("{timeout} s"),
            Granularity::Mask(mask) => format!("{timeout} s by {mask}"),
            Granularity::Bits(bits) => format!("{timeout} s by /{bits}"),
        },
    }
}

fn destination_changes(
    set: &Destination,
    found: &Destination,
) -> Vec<(&'static str, String, String)> {
    let mut changes = Vec::new();
    if set.forwarding != found.forwarding {
        changes.push(("method", set.forwarding.to_string(), found.forwarding.to_string()));
    }
    for (what, from, to) in [
        ("weight", set.weight, found.weight),
        ("upper threshold", set.upper, found.upper),
        ("lower threshold", set.lower, found.lower),
    ] {
        if from != to {
            changes.push((what, from.to_string(), to.to_string()));
        }
    }
    changes
}
