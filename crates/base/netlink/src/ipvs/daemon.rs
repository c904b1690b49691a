//! IPVS data other than services: counters, timeouts, connection synchronisation.

use std::net::{IpAddr, Ipv4Addr};

use super::{IpvsKernel, Request};
use crate::KernelError;

/// Counters of a service or destination.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Counters {
    /// Connections scheduled.
    pub connections: u64,
    /// Packets from clients.
    pub packets_in: u64,
    /// Packets to clients, if they pass through this host (NAT).
    pub packets_out: u64,
    /// Bytes from clients.
    pub bytes_in: u64,
    /// Bytes to clients, if they pass through this host.
    pub bytes_out: u64,
    /// Connections per second. All rates are estimates over the last seconds.
    pub connection_rate: u64,
    /// Packets per second from clients.
    pub packet_rate_in: u64,
    /// Packets per second to clients.
    pub packet_rate_out: u64,
    /// Bytes per second from clients.
    pub byte_rate_in: u64,
    /// Bytes per second to clients.
    pub byte_rate_out: u64,
}

/// Timeouts of connections (`lvs_timeouts`) in seconds. In a request 0 leaves a value unchanged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Timeouts {
    /// Idle TCP connections.
    pub tcp: u32,
    /// TCP connections after a FIN.
    pub tcp_fin: u32,
    /// UDP.
    pub udp: u32,
}

/// The role in connection synchronisation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum SyncRole {
    /// Sends connections.
    Master,
    /// Receives connections.
    Backup,
}

/// A kernel daemon that sends connections to other nodes, or receives them. There can be one for
/// each role.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct SyncDaemon {
    pub role: SyncRole,
    /// Interface of the multicast, up to 15 bytes.
    pub interface: String,
    /// Id of the group of nodes, 0 to 255; a receiver with 0 accepts all.
    pub sync_id: u8,
    /// Largest message in bytes; none: what the interface's MTU allows.
    pub max_len: Option<u16>,
    /// Multicast group; none: 224.0.0.81.
    pub group: Option<IpAddr>,
    /// UDP port; none: 8848.
    pub port: Option<u16>,
    /// Time to live (hop limit) of the multicast; none: 1.
    pub ttl: Option<u8>,
}

impl SyncDaemon {
    /// A daemon with the kernel's defaults.
    #[must_use]
    pub fn new(role: SyncRole, interface: impl Into<String>, sync_id: u8) -> Self {
        Self {
            role,
            interface: interface.into(),
            sync_id,
            max_len: None,
            group: None,
            port: None,
            ttl: None,
        }
    }

    /// Whether a running daemon matches this one: unset values here match the kernel's defaults.
    #[must_use]
    pub fn is_met_by(&self, running: &Self) -> bool {
        const DEFAULT_GROUP: IpAddr = IpAddr::V4(Ipv4Addr::new(224, 0, 0, 81));
        const DEFAULT_PORT: u16 = 8848;
        let group = |daemon: &Self| daemon.group.unwrap_or(DEFAULT_GROUP);
        let port = |daemon: &Self| daemon.port.unwrap_or(DEFAULT_PORT);
        let ttl = |daemon: &Self| daemon.ttl.unwrap_or(1);
        self.role == running.role
            && self.interface == running.interface
            && self.sync_id == running.sync_id
            && group(self) == group(running)
            && port(self) == port(running)
            && ttl(self) == ttl(running)
            && running.max_len.is_none_or(|len| self.allows_length(len))
    }

    /// Whether the kernel may have derived this length from ours.
    fn allows_length(&self, len: u16) -> bool {
        const HEADERS_V4: u16 = 28;
        const HEADERS_V6: u16 = 48;
        let headers = match self.group {
            Some(IpAddr::V6(_)) => HEADERS_V6,
            _ => HEADERS_V4,
        };
        // A receiver uses at least this, and by default the MTU of its interface.
        let least = if self.role == SyncRole::Backup { 1024 } else { 1 };
        match (self.max_len, self.role) {
            (Some(wanted), _) => len == wanted.clamp(least, u16::MAX - headers),
            (None, SyncRole::Master) => len == 1500 - headers,
            (None, SyncRole::Backup) => len >= 1500 - headers,
        }
    }
}

/// The interface of the daemons, with its last known index. If it is deleted and created again, the kernel still lists
/// the daemons, but they send and receive nothing.
#[derive(Debug, Default)]
pub struct SyncInterface(Option<(String, u32)>);

impl SyncInterface {
    /// Stops the daemons if their interface was replaced, and returns the running ones. Call this before starting
    /// `wanted`, which all have the same interface.
    pub fn working(
        &mut self,
        kernel: &mut (impl IpvsKernel + ?Sized),
        wanted: &[SyncDaemon],
    ) -> Result<Vec<SyncDaemon>, KernelError> {
        if let Some(SyncDaemon { interface, .. }) = wanted.first()
            && let Some(index) = kernel.interface_index(interface)
        {
            if self.0.as_ref().is_some_and(|(name, was)| name == interface && *was != index) {
                kernel.stop_daemons()?;
            }
            self.0 = Some((interface.clone(), index));
        }
        kernel.daemons()
    }
}

/// Computes the requests that lead from the running to the desired daemons: stops unneeded or
/// different ones, and starts missing ones. Matching daemons are not touched, even if another program started them,
/// because the kernel has only one for each role.
#[must_use]
pub fn plan_daemons(running: &[SyncDaemon], wanted: &[SyncDaemon]) -> Vec<Request> {
    let good = |running: &&SyncDaemon| wanted.iter().any(|wanted| wanted.is_met_by(running));
    let stop = running.iter().filter(|running| !good(running));
    let stop = stop.map(|daemon| Request::StopDaemon(daemon.role));
    let missing =
        wanted.iter().filter(|wanted| !running.iter().any(|running| wanted.is_met_by(running)));
    stop.chain(missing.map(|daemon| Request::StartDaemon(daemon.clone()))).collect()
}

/// Information about the kernel's IPVS.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Info {
    /// Version: major, minor, patch.
    pub version: (u8, u8, u8),
    /// Size of the hash table of connections.
    pub connection_table: u32,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// As Linux 6.1 reports them, with an MTU of 1500.
    fn reported(daemon: &SyncDaemon, len: u16) -> SyncDaemon {
        SyncDaemon {
            max_len: Some(len),
            group: daemon.group.or(Some([224, 0, 0, 81].into())),
            port: daemon.port.or(Some(8848)),
            ttl: daemon.ttl.or(Some(1)),
            ..daemon.clone()
        }
    }

    #[test]
    fn kernel_defaults_are_not_a_difference() {
        let v6 = Some("ff02::81".parse().unwrap());
        for role in [SyncRole::Master, SyncRole::Backup] {
            let plain = SyncDaemon::new(role, "eth0", 51);
            let six = SyncDaemon { group: v6, ..plain.clone() };
            let short = SyncDaemon { max_len: Some(1000), ..plain.clone() };
            let as_short = if role == SyncRole::Backup { 1024 } else { 1000 };
            let long = SyncDaemon { max_len: Some(65_507), ..six.clone() };
            for (wanted, len) in [(plain, 1472), (six, 1452), (short, as_short), (long, 65_487)] {
                let running = reported(&wanted, len);
                assert!(wanted.is_met_by(&running), "{wanted:?} {running:?}");
                assert_eq!(plan_daemons(&[running], &[wanted]), []);
            }
        }
    }

    #[test]
    fn every_setting_is_a_difference() {
        let wanted = SyncDaemon::new(SyncRole::Master, "eth0", 51);
        let running = reported(&wanted, 1472);
        for other in [
            SyncDaemon { role: SyncRole::Backup, ..running.clone() },
            SyncDaemon { interface: "eth1".into(), ..running.clone() },
            SyncDaemon { sync_id: 52, ..running.clone() },
            SyncDaemon { max_len: Some(1000), ..running.clone() },
            SyncDaemon { group: Some([224, 0, 0, 82].into()), ..running.clone() },
            SyncDaemon { port: Some(1), ..running.clone() },
            SyncDaemon { ttl: Some(2), ..running.clone() },
        ] {
            let expected = [Request::StopDaemon(other.role), Request::StartDaemon(wanted.clone())];
            assert_eq!(
                plan_daemons(std::slice::from_ref(&other), std::slice::from_ref(&wanted)),
                expected
            );
        }
    }

    #[test]
    fn stop_daemons_stops_either_role() {
        use crate::ipvs::{FakeIpvs, IpvsKernel as _};
        let mut kernel = FakeIpvs::default();
        for role in [SyncRole::Master, SyncRole::Backup] {
            let start = Request::StartDaemon(SyncDaemon::new(role, "eth0", 51));
            assert_eq!(kernel.apply(&[start]), [Ok(())]);
            assert_eq!(kernel.stop_daemons(), Ok(()));
            assert_eq!(kernel.daemons(), Ok(Vec::new()));
        }
    }

    #[test]
    fn plan_switches_between_one_role_both_and_none() {
        let master = SyncDaemon::new(SyncRole::Master, "eth0", 51);
        let backup = SyncDaemon::new(SyncRole::Backup, "eth0", 51);
        let running = reported(&backup, 1472);
        let both = [master.clone(), backup];
        assert_eq!(
            plan_daemons(std::slice::from_ref(&running), std::slice::from_ref(&master)),
            [Request::StopDaemon(SyncRole::Backup), Request::StartDaemon(master.clone())]
        );
        let start = [Request::StartDaemon(master)];
        assert_eq!(plan_daemons(std::slice::from_ref(&running), &both), start);
        let stop = [Request::StopDaemon(SyncRole::Backup)];
        assert_eq!(plan_daemons(&[running], &[]), stop);
    }
}
