//! The common interface of the real and the simulated kernel.

use std::net::IpAddr;

use crate::{Address, KernelError, Link, Request, Route, Rule};

/// A kernel, real or simulated.
pub trait Kernel {
    /// Executes all requests in order, even if earlier ones fail. Returns one result per request.
    fn apply(&mut self, requests: &[Request]) -> Vec<Result<(), KernelError>>;

    /// All interfaces.
    fn links(&mut self) -> Result<Vec<Link>, KernelError>;

    /// The interface of this name, if there is one.
    fn link(&mut self, name: &str) -> Result<Option<Link>, KernelError> {
        Ok(self.links()?.into_iter().find(|link| link.name == name))
    }

    /// All addresses, by interface in the kernel's order.
    fn addresses(&mut self) -> Result<Vec<Address>, KernelError>;

    /// All routes, without cached and cloned ones.
    fn routes(&mut self) -> Result<Vec<Route>, KernelError>;

    /// The route to an address through this interface; `None` if there is none or the query fails.
    fn route_to(&mut self, _ip: IpAddr, _ifindex: u32) -> Option<Route> {
        None
    }

    /// All policy rules.
    fn rules(&mut self) -> Result<Vec<Rule>, KernelError>;
}
