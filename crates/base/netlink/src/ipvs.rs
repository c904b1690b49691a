//! Kernel IPVS over generic netlink: services, destinations, timeouts, synchronisation daemons.
//!
//! ```text
//!   desired Table ─┐
//!   HeldServices ──┼─► plan ─► [Request] ─► IpvsKernel::apply ─► HeldServices::settle
//!   observed Table ┘                        (batched)            (updates ownership and the mirror)
//!        ▲
//!        └── IpvsKernel::table: read once; later only to detect external changes (drift)
//! ```
//!
//! [`IpvsKernel`] is the common trait: [`Ipvs`] is the real kernel, [`FakeIpvs`] a simulated one.
//! Calls are synchronous and limited in time; only [`Ipvs::open`] may take seconds, because it may
//! load a kernel module.

mod daemon;
mod destination;
mod drift;
mod fake;
mod kernel;
mod message;
mod module;
mod plan;
mod request;
mod service;
mod table;

use std::collections::BTreeSet;

pub use daemon::{Counters, Info, SyncDaemon, SyncInterface, SyncRole, Timeouts, plan_daemons};
pub use destination::{Destination, DestinationState, Forwarding, Tunnel, TunnelChecksum};
pub use drift::{Drift, drift};
pub use fake::{FakeCounts, FakeIpvs};
pub use kernel::{Ipvs, OpenError};
pub use message::{Reply, decode, encode};
pub use module::{ModuleError, load_module};
pub use plan::{HeldServices, Plan, PlanResult, UnknownDestinations, plan, plan_for};
pub use request::Request;
pub use service::{
    Granularity, NotAService, Persistence, Protocol, SCHEDULERS, SchedulerFlags, Service,
    ServiceKey, ServiceState,
};
pub use table::{Endpoint, Entry, Table};

use crate::KernelError;

/// IPVS in one network namespace.
pub trait IpvsKernel {
    /// Executes requests in order and in batches. A refused request does not stop the following
    /// ones. Returns one result for each.
    fn apply(&mut self, requests: &[Request]) -> Vec<Result<(), KernelError>>;

    /// All services, including those of other programs. A concurrent change in any namespace can make some missing or
    /// duplicate: the kernel sends a long list in parts, and continues by position.
    fn services(&mut self) -> Result<Vec<ServiceState>, KernelError>;

    /// One service, if it exists.
    fn service(&mut self, key: &ServiceKey) -> Result<Option<ServiceState>, KernelError>;

    /// Those of the given services that exist, each once. Services missing from the list are queried by key.
    fn services_of(
        &mut self,
        keys: &BTreeSet<ServiceKey>,
    ) -> Result<Vec<ServiceState>, KernelError> {
        let mut missing = keys.clone();
        let mut found = self.services()?;
        found.retain(|state| missing.remove(&state.key));
        for key in &missing {
            found.extend(self.service(key)?);
        }
        Ok(found)
    }

    /// The destinations of a service; empty if it does not exist.
    fn destinations(&mut self, key: &ServiceKey) -> Result<Vec<DestinationState>, KernelError>;

    /// The connection timeouts.
    fn timeouts(&mut self) -> Result<Timeouts, KernelError>;

    /// The running synchronisation daemons.
    fn daemons(&mut self) -> Result<Vec<SyncDaemon>, KernelError>;

    /// The index of the interface with this name in the namespace of this IPVS.
    fn interface_index(&mut self, name: &str) -> Option<u32>;

    /// Stops the synchronisation daemons of both roles. It is not an error if one is not running.
    fn stop_daemons(&mut self) -> Result<(), KernelError> {
        let requests = [SyncRole::Master, SyncRole::Backup].map(Request::StopDaemon);
        let mut errors = self.apply(&requests).into_iter().filter_map(Result::err);
        errors.find(|error| !error.already_gone()).map_or(Ok(()), Err)
    }

    /// All services and destinations, with counters.
    fn state(&mut self) -> Result<Vec<(ServiceState, Vec<DestinationState>)>, KernelError> {
        let mut all = Vec::new();
        for service in self.services()? {
            let destinations = self.destinations(&service.key)?;
            all.push((service, destinations));
        }
        Ok(all)
    }

    /// All services and destinations, without counters.
    fn table(&mut self) -> Result<Table, KernelError> {
        Ok(self.state()?.into_iter().collect())
    }

    /// Those of the given services that exist, without counters. Useful if other programs have large tables.
    fn table_of(&mut self, keys: &BTreeSet<ServiceKey>) -> Result<Table, KernelError> {
        let mut all = Vec::new();
        for service in self.services_of(keys)? {
            let destinations = self.destinations(&service.key)?;
            all.push((service, destinations));
        }
        Ok(all.into_iter().collect())
    }
}
