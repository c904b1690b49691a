//! `realServerTable`: real servers, after the sorry server of their virtual server.

use std::net::SocketAddr;

use agentx::Oid;
use control::balancing;
use control::balancing::{Connections, Counters, Health, Override};
use keepalived_conf::model::balancer::{Host, RealServer, SorryServer};
use keepalived_conf::model::checker::Timing;

use super::checkers::Virtual;
use super::table::{Column, Key, ObjectValue, RowPosition, Table, column, shown};
use super::values::{
    address, address_type, command, counter, counter64, forwarding, gauge, high, int, low, micros,
    seconds, text, truth, tunnel_checksum, tunnel_port, tunnel_type,
};
use super::{Mib, MibData, keepalived};

pub(super) struct Servers;

#[derive(Clone, Copy)]
pub(super) enum Server<'a> {
    /// `sorry_server`
    Sorry(&'a SorryServer, Option<&'a balancing::SorryServer>),
    /// The current state and the configuration. One DNS name may have several servers.
    Real(&'a balancing::RealServer, Option<&'a RealServer>),
}

impl<'a> Server<'a> {
    fn address(&self) -> Option<SocketAddr> {
        match self {
            Self::Sorry(sorry, status) => {
                // Unless forwarding is NAT, the port is the service's.
                let port = status.and_then(|status| status.name.rsplit(':').next()?.parse().ok());
                Some(SocketAddr::new(sorry.address.ip(), port.unwrap_or(sorry.address.port())))
            }
            Self::Real(status, _) => status.address,
        }
    }

    /// The state of a real server; `None` for the sorry server.
    fn real(&self) -> Option<&'a balancing::RealServer> {
        match self {
            Self::Sorry(..) => None,
            Self::Real(status, _) => Some(status),
        }
    }

    fn model(&self) -> Option<&'a RealServer> {
        match self {
            Self::Sorry(..) => None,
            Self::Real(_, model) => *model,
        }
    }

    fn method(&self) -> Option<netlink::ipvs::Forwarding> {
        match self {
            Self::Sorry(sorry, _) => Some(sorry.forwarding),
            Self::Real(_, model) => Some(model.as_ref()?.forwarding),
        }
    }

    fn counters(&self) -> Counters {
        self.real().map(|status| status.counters).unwrap_or_default()
    }

    fn connections(&self) -> Connections {
        match self {
            Self::Sorry(_, status) => status.map(|status| status.connections).unwrap_or_default(),
            Self::Real(status, _) => status.connections,
        }
    }

    /// The schedule of its first check.
    fn timing(&self) -> Option<&'a Timing> {
        Some(&self.model()?.checkers.first()?.schedule)
    }
}

impl Table for Servers {
    const ENTRY: &'static [u32] = &keepalived![3, 4, 1];
    const COLUMNS: &'static [Column<Self>] = &[
        // realServerType
        column(2, |it| int(if it.real().is_some() { 1 } else { 2 })),
        // realServerAddrType
        column(3, |it| address_type(it.address()?.ip())),
        // realServerAddress
        column(4, |it| address(it.address()?.ip())),
        // realServerPort
        column(5, |it| gauge(it.address()?.port())),
        // realServerStatus
        column(STATUS, |it| truth(it.real()?.is_up())),
        // realServerWeight
        column(WEIGHT, |it| match it.real()?.order {
            Some(Override::Weight { weight }) => int(weight),
            _ => int(it.real()?.own_weight()),
        }),
        // realServerUpperConnectionLimit
        column(8, |it| gauge(Some(it.real()?.upper_threshold).filter(|it| *it != 0)?)),
        // realServerLowerConnectionLimit
        column(9, |it| gauge(Some(it.real()?.lower_threshold).filter(|it| *it != 0)?)),
        // realServerActionWhenDown
        column(10, |it| truth(!it.real()?.inhibit)),
        // realServerNotifyUp
        column(11, |it| command(it.model()?.notify_up.as_deref())),
        // realServerNotifyDown
        column(12, |it| command(it.model()?.notify_down.as_deref())),
        // realServerFailedChecks
        column(13, |it| {
            let checks = it.real()?.checks.iter();
            gauge(checks.filter(|check| check.state == Health::Down).count())
        }),
        // realServerStatsConns
        column(14, |it| gauge(it.counters().connections)),
        // realServerStatsActiveConns
        column(15, |it| gauge(it.connections().active)),
        // realServerStatsInactiveConns
        column(16, |it| gauge(it.connections().inactive)),
        // realServerStatsPersistentConns
        column(17, |it| gauge(it.connections().persistent)),
        // realServerStatsInPkts
        column(18, |it| counter(it.counters().packets_in)),
        // realServerStatsOutPkts
        column(19, |it| counter(it.counters().packets_out)),
        // realServerStatsInBytes
        column(20, |it| counter64(it.counters().bytes_in)),
        // realServerStatsOutBytes
        column(21, |it| counter64(it.counters().bytes_out)),
        // realServerRateCps
        column(22, |it| gauge(it.counters().connection_rate)),
        // realServerRateInPPS
        column(23, |it| gauge(it.counters().packet_rate_in)),
        // realServerRateOutPPS
        column(24, |it| gauge(it.counters().packet_rate_out)),
        // realServerRateInBPS
        column(25, |it| gauge(it.counters().byte_rate_in)),
        // realServerRateOutBPS
        column(26, |it| gauge(it.counters().byte_rate_out)),
        // realServerStatsConns64
        column(27, |it| counter64(it.counters().connections)),
        // realServerStatsInPkts64
        column(28, |it| counter64(it.counters().packets_in)),
        // realServerStatsOutPkts64
        column(29, |it| counter64(it.counters().packets_out)),
        // realServerRateCpsLow, …High
        column(30, |it| low(it.counters().connection_rate)),
        column(31, |it| high(it.counters().connection_rate)),
        // realServerRateInPPSLow, …High
        column(32, |it| low(it.counters().packet_rate_in)),
        column(33, |it| high(it.counters().packet_rate_in)),
        // realServerRateOutPPSLow, …High
        column(34, |it| low(it.counters().packet_rate_out)),
        column(35, |it| high(it.counters().packet_rate_out)),
        // realServerRateInBPSLow, …High
        column(36, |it| low(it.counters().byte_rate_in)),
        column(37, |it| high(it.counters().byte_rate_in)),
        // realServerRateOutBPSLow, …High
        column(38, |it| low(it.counters().byte_rate_out)),
        column(39, |it| high(it.counters().byte_rate_out)),
        // realServerForwardingMethod
        column(40, |it| forwarding(it.method()?)),
        // realServerVirtualHost
        column(41, |it| text(it.real()?.virtualhost.as_deref()?)),
        // realServerAlpha
        column(42, |it| truth(it.real().is_some_and(|status| status.alpha))),
        // realServerRetry
        column(43, |it| gauge(it.timing()?.retry)),
        // realServerDelayBeforeRetry
        column(44, |it| seconds(it.timing()?.delay_before_retry)),
        // realServerWarmup
        column(45, |it| seconds(it.timing()?.warmup)),
        // realServerDelayLoop
        column(46, |it| gauge(it.real()?.delay_loop as u64)),
        // realServerSmtpAlert
        column(47, |it| truth(it.real().is_some_and(|status| status.smtp_alert))),
        // realServerDelayBeforeRetryUsec
        column(48, |it| micros(it.timing()?.delay_before_retry)),
        // realServerWarmupUsec
        column(49, |it| micros(it.timing()?.warmup)),
        // realServerDelayLoopUsec
        column(50, |it| gauge((it.real()?.delay_loop * 1e6) as u64)),
        // realServerTunnelType
        column(52, |it| tunnel_type(it.method()?)),
        // realServerTunnelPort
        column(53, |it| tunnel_port(it.method()?)),
        // realServerTunnelCsum
        column(54, |it| tunnel_checksum(it.method()?)),
        // realServerName
        column(55, |it| text(it.model()?.snmp_name.as_deref()?)),
    ];
    type Row<'a> = Server<'a>;

    fn keys(data: &MibData) -> Vec<Key> {
        let services = 0..data.model.virtual_servers.len();
        let services = services.filter_map(|at| data.virtual_server(at));
        Key::of_lists(services.map(|it| {
            let real = it.status.map_or(0, |status| status.real_servers.len());
            usize::from(it.model.sorry_server.is_some()) + real
        }))
    }

    fn row(data: &MibData, [service, at, _]: RowPosition) -> Option<Server<'_>> {
        server(&data.virtual_server(service)?, at)
    }
}

/// A server, by its index in the table. The sorry server is the first.
fn server<'a>(of: &Virtual<'a>, at: usize) -> Option<Server<'a>> {
    let at = match (&of.model.sorry_server, at) {
        (Some(sorry), 0) => {
            return Some(Server::Sorry(
                sorry,
                of.status.and_then(|status| status.sorry_server.as_ref()),
            ));
        }
        (Some(_), at) => at - 1,
        (None, at) => at,
    };
    let status = of.status?.real_servers.get(at)?;
    let matches_model = |model: &&RealServer| match &model.host {
        Host::Address(_) => status.found_by.is_none() && model.address() == status.address,
        Host::Name(name) => {
            let found_by = status.found_by.as_deref().unwrap_or_default();
            found_by
                .strip_prefix(&**name)
                .is_some_and(|rest| rest.is_empty() || rest.starts_with(':'))
        }
    };
    let configured = &of.model.real_servers;
    let model =
        configured.get(at).filter(matches_model).or_else(|| configured.iter().find(matches_model));
    Some(Server::Real(status, model))
}

/// Objects of a real server without their index.
pub(super) fn objects_of(
    of: &Virtual<'_>,
    name: &str,
    ids: &[u32],
) -> Option<Vec<(Oid, ObjectValue)>> {
    let at = of.status?.real_servers.iter().position(|server| server.name == name)?;
    let row = server(of, at + usize::from(of.model.sorry_server.is_some()))?;
    let object = |id: &u32| (Oid::from(Servers::ENTRY).with(&[*id]), shown::<Servers>(&row, *id));
    Some(ids.iter().map(object).collect())
}

/// The column that traps report.
pub(super) const STATUS: u32 = 6;
/// The column that can be written.
const WEIGHT: u32 = 7;

impl Mib {
    /// The real server whose weight has this object name.
    pub(crate) fn weight_of(
        &self,
        name: &[u32],
    ) -> Option<(&balancing::VirtualServer, &balancing::RealServer)> {
        let [WEIGHT, service, server_at] = name.strip_prefix(Servers::ENTRY)? else { return None };
        let to_index = |number: &u32| (*number as usize).checked_sub(1);
        let service = self.data.virtual_server(to_index(service)?)?;
        let Server::Real(server, _) = server(&service, to_index(server_at)?)? else { return None };
        Some((service.status?, server))
    }
}
