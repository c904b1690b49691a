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

    /// All services, including those of others. If others change the kernel's table at the same
    /// moment, in any namespace, some can be missing or be there twice: the kernel writes a long list
    /// in parts, and continues it by a number.
    ///
    /// # Errors
    /// The kernel's error, or a timeout.
    fn services(&mut self) -> Result<Vec<ServiceState>, KernelError>;

    /// One service, if it exists.
    ///
    /// # Errors
    /// The kernel's error, or a timeout.
    fn service(&mut self, key: &ServiceKey) -> Result<Option<ServiceState>, KernelError>;

    /// The existing ones of some services, each once. What the list lacks is asked for by its key.
    ///
    /// # Errors
    /// The kernel's error, or a timeout.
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
    ///
    /// # Errors
    /// The kernel's error, or a timeout.
    fn destinations(&mut self, key: &ServiceKey) -> Result<Vec<DestinationState>, KernelError>;

    /// Time-outs of connections.
    ///
    /// # Errors
    /// The kernel's error, or a timeout.
    fn timeouts(&mut self) -> Result<Timeouts, KernelError>;

    /// The running synchronisation daemons.
    ///
    /// # Errors
    /// The kernel's error, or a timeout.
    fn daemons(&mut self) -> Result<Vec<SyncDaemon>, KernelError>;

    /// The index of an interface where this IPVS is, if there is one of this name.
    fn interface_index(&mut self, name: &str) -> Option<u32>;

    /// Stops the synchronisation daemons of both roles. One that does not run is no error.
    ///
    /// # Errors
    /// The kernel's first error, or a timeout.
    fn stop_daemons(&mut self) -> Result<(), KernelError> {
        let requests = [SyncRole::Master, SyncRole::Backup].map(Request::StopDaemon);
        let mut errors = self.apply(&requests).into_iter().filter_map(Result::err);
        errors.find(|error| !error.already_gone()).map_or(Ok(()), Err)
    }

    /// Everything, with counters.
    ///
    /// # Errors
    /// The kernel's error, or a timeout.
    fn state(&mut self) -> Result<Vec<(ServiceState, Vec<DestinationState>)>, KernelError> {
        let mut all = Vec::new();
        for service in self.services()? {
            let destinations = self.destinations(&service.key)?;
            all.push((service, destinations));
        }
        Ok(all)
    }

    /// Everything, without counters.
    ///
    /// # Errors
    /// The kernel's error, or a timeout.
    fn table(&mut self) -> Result<Table, KernelError> {
        Ok(self.state()?.into_iter().collect())
    }

    /// The existing ones of some services, without counters. Useful if others have large tables.
    ///
    /// # Errors
    /// The kernel's error, or a timeout.
    fn table_of(&mut self, keys: &BTreeSet<ServiceKey>) -> Result<Table, KernelError> {
        let mut all = Vec::new();
        for service in self.services_of(keys)? {
            let destinations = self.destinations(&service.key)?;
            all.push((service, destinations));
        }
        Ok(all.into_iter().collect())
    }
}
