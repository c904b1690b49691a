//! Views of the configuration that several areas share.

use std::net::IpAddr;

use keepalived_conf::model::Instance;

use super::Subject;

impl<'a> Subject<'a> {
    /// Virtual routers with their interfaces.
    pub(super) fn routers(&self) -> impl Iterator<Item = (&'a Instance, &'a str)> {
        let all = self.model.vrrp.iter();
        all.filter_map(|it| Some((it, it.interface.as_deref()?)))
    }

    pub(super) fn is_virtual(&self, ip: IpAddr) -> bool {
        self.model.vrrp.iter().flat_map(Instance::all_addresses).any(|it| it.ip() == ip)
    }
}
