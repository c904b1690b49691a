//! The common interface of the real and the simulated kernel.

use std::net::IpAddr;

use crate::{Address, KernelError, Link, Request, Route, Rule};

/// A kernel, real or simulated.
pub trait Kernel {
    /// Executes all requests in order, even if earlier ones fail. Returns one result per request.
    fn apply(&mut self, requests: &[Request]) -> Vec<Result<(), KernelError>>;

    /// All interfaces.
    ///
    /// # Errors
    /// The kernel's error, or an incomplete answer.
    fn links(&mut self) -> Result<Vec<Link>, KernelError>;

    /// The interface of this name, if there is one.
    ///
    /// # Errors
    /// As [`Kernel::links`].
    fn link(&mut self, name: &str) -> Result<Option<Link>, KernelError> {
        Ok(self.links()?.into_iter().find(|link| link.name == name))
    }

    /// All addresses, by interface in the kernel's order.
    ///
    /// # Errors
    /// As [`Kernel::links`].
    fn addresses(&mut self) -> Result<Vec<Address>, KernelError>;

    /// All routes, without cached and cloned ones.
    ///
    /// # Errors
    /// As [`Kernel::links`].
    fn routes(&mut self) -> Result<Vec<Route>, KernelError>;

    /// The route by which this interface leads to an address; `None` also if the kernel does not tell.
    fn route_to(&mut self, _ip: IpAddr, _ifindex: u32) -> Option<Route> {
        None
    }

    /// All policy rules.
    ///
    /// # Errors
    /// As [`Kernel::links`].
    fn rules(&mut self) -> Result<Vec<Rule>, KernelError>;
}
