//! The values that both VRRP MIBs have in common.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use agentx::Value;
use control::Timestamp;
use control::snapshot::{LastError, State, Statistics};
use keepalived_conf::model::Family;
use keepalived_conf::model::vrrp::OwnDevice;

use super::MibData;
use super::instances::Router;
use super::table::{Key, ObjectValue};
use super::values::int;

impl Router<'_> {
    /// The interface index and VRID. A router without an interface is in neither MIB.
    pub(super) fn index(&self) -> Option<Vec<u32>> {
        let interface = self.data.interface(self.model.interface.as_deref()?)?;
        Some(vec![interface.index?, self.model.vrid.get().into()])
    }

    /// `initialize(1), backup(2), master(3)`
    pub(super) fn rfc_state(&self) -> ObjectValue {
        int(match self.status.map(|status| status.state) {
            Some(State::Backup) => 2,
            Some(State::Master) => 3,
            _ => 1,
        })
    }

    /// The MAC address of its virtual IPs.
    pub(super) fn mac(&self) -> ObjectValue {
        let vrid = self.model.vrid.get();
        let family = if self.model.family == Family::V4 { 1 } else { 2 };
        let octets = match &self.model.own_device {
            Some(OwnDevice::Vmac { mac, .. }) => {
                mac.unwrap_or([0, 0, 0x5e, 0, family, vrid]).into()
            }
            _ => {
                let interface = self.data.interface(self.model.interface.as_deref()?)?;
                let octets = interface.mac.split(':').map(|octet| u8::from_str_radix(octet, 16));
                octets.collect::<Result<_, _>>().ok()?
            }
        };
        Some(Value::Octets(octets))
    }

    /// The source of its adverts.
    pub(super) fn source(&self) -> IpAddr {
        self.status.and_then(|status| status.source).unwrap_or(self.unspecified())
    }

    /// The current master: this router or another one.
    pub(super) fn master(&self) -> IpAddr {
        let Some(status) = self.status else { return self.unspecified() };
        match (&status.master, status.state) {
            (_, State::Master) => self.source(),
            (Some(master), _) => master.address,
            _ => self.unspecified(),
        }
    }

    fn unspecified(&self) -> IpAddr {
        match self.model.family {
            Family::V4 => Ipv4Addr::UNSPECIFIED.into(),
            Family::V6 => Ipv6Addr::UNSPECIFIED.into(),
        }
    }

    /// When it left `initialize`; `None` while it is in that state. If the history is too short, the role's start time.
    pub(super) fn active_since(&self) -> Option<Timestamp> {
        let status =
            self.status.filter(|status| matches!(status.state, State::Backup | State::Master))?;
        let inactive = [State::Init, State::Fault].map(State::word);
        let left = status
            .history
            .iter()
            .rev()
            .find(|record| record.from.as_deref().is_some_and(|from| inactive.contains(&from)));
        let started = self.data.failover.as_ref().map(|snapshot| snapshot.node.started);
        left.map(|record| record.time).or(started)
    }

    /// Its counters.
    pub(super) fn counters(&self) -> Statistics {
        self.status.map(|status| status.counters).unwrap_or_default()
    }
}

impl MibData {
    /// Rows for virtual routers, by their index.
    pub(super) fn routers(&self, index: fn(&Router<'_>) -> Option<Vec<u32>>) -> Vec<Key> {
        let all = 0..self.model.vrrp.len();
        all.filter_map(|at| Some(Key::new(index(&self.router(at)?)?, [at, 0, 0]))).collect()
    }

    /// Rows for the advertised addresses of virtual routers, by the index of each and the address.
    pub(super) fn advertised(&self, index: fn(&Router<'_>) -> Option<Vec<u32>>) -> Vec<Key> {
        let mut keys = Vec::new();
        for (at, router) in (0..self.model.vrrp.len()).filter_map(|at| Some((at, self.router(at)?)))
        {
            let Some(index) = index(&router) else { continue };
            keys.extend(router.model.vips.iter().enumerate().map(|(address, vip)| {
                let octets = super::values::octets(vip.ip()).into_iter().map(u32::from);
                Key::new(index.iter().copied().chain(octets).collect::<Vec<_>>(), [at, address, 0])
            }));
        }
        keys
    }

    /// A counter of all virtual routers together.
    pub(super) fn sum(&self, counter: fn(&Statistics) -> u64) -> u64 {
        let all = self.failover.iter().flat_map(|snapshot| &snapshot.instances);
        all.map(|instance| counter(&instance.counters)).sum()
    }
}

/// A `vrrpv3StatisticsProtoErrReason`.
pub(super) fn protocol_error(error: LastError) -> i32 {
    match error {
        LastError::Ttl => 1,
        LastError::Version => 2,
        LastError::Checksum => 3,
        _ => 0,
    }
}

/// A `vrrpTrapAuthErrorType`, if it is one.
pub(super) fn auth_error(error: LastError) -> Option<i32> {
    match error {
        LastError::AuthType => Some(1),
        LastError::AuthTypeMismatch => Some(2),
        LastError::AuthFailure => Some(3),
        _ => None,
    }
}
