//! `check`: virtual servers, their groups and their real servers, IPVS as a whole.
//!
//! The check defaults of a virtual server (`retry`, `delay_before_retry`, `warmup`, `connect_timeout`, `weight`)
//! are not shown here, but on the checks and real servers that inherit them.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use agentx::Oid;
use control::balancing::{Counters, Health};
use control::{Record, balancing};
use keepalived_conf::model::balancer::{GroupEntry, Service};
use keepalived_conf::model::global::LvsSyncDaemon;
use keepalived_conf::model::{Family, VirtualServer};
use netlink::ipvs::{Protocol, SchedulerFlags};
use sorting::Arrange as _;

use super::servers::{self, Servers};
use super::table::{Column, Key, ObjectValue, Objects, RowPosition, Table, column, objects, shown};
use super::traps::{Trap, router_id};
use super::values::{
    address, address_type, command, counter, counter64, forwarding, gauge, high, int, low, micros,
    seconds, text, truth, tunnel_checksum, tunnel_port, tunnel_type,
};
use super::{MibData, keepalived};

pub(super) fn tables() -> [Box<dyn Objects>; 6] {
    [
        objects::<Groups>(),
        objects::<Members>(),
        objects::<VirtualServers>(),
        objects::<Servers>(),
        objects::<SyncDaemon>(),
        objects::<Timeouts>(),
    ]
}

/// `virtualServerGroupTable`
struct Groups;

impl Table for Groups {
    const ENTRY: &'static [u32] = &keepalived![3, 1, 1];
    const COLUMNS: &'static [Column<Self>] = &[
        // virtualServerGroupName
        column(2, |name| text(name)),
    ];
    type Row<'a> = &'a str;

    fn keys(data: &MibData) -> Vec<Key> {
        Key::numbered(data.model.virtual_server_groups.len())
    }

    fn row(data: &MibData, [at, ..]: RowPosition) -> Option<&str> {
        Some(&data.model.virtual_server_groups.get(at)?.name)
    }
}

/// `virtualServerGroupMemberTable`
struct Members;

/// The addresses and the port of a member, unless it is a mark.
fn addresses(entry: &GroupEntry) -> Option<(IpAddr, IpAddr, u16)> {
    match entry {
        GroupEntry::Addresses { first, last, port } => Some((*first, *last, *port)),
        GroupEntry::FwMark { .. } => None,
    }
}

/// `fwmark(1), ip(2), iprange(3)`
fn member_type(entry: &GroupEntry) -> i32 {
    match addresses(entry) {
        None => 1,
        Some((first, last, _)) if first == last => 2,
        Some(_) => 3,
    }
}

impl Table for Members {
    const ENTRY: &'static [u32] = &keepalived![3, 2, 1];
    const COLUMNS: &'static [Column<Self>] = &[
        // virtualServerGroupMemberType
        column(2, |it| int(member_type(it))),
        // virtualServerGroupMemberFwMark
        column(3, |it| match it {
            GroupEntry::FwMark { mark, .. } => gauge(*mark),
            GroupEntry::Addresses { .. } => None,
        }),
        // virtualServerGroupMemberAddrType
        column(4, |it| address_type(addresses(it)?.0)),
        // virtualServerGroupMemberAddress
        column(5, |it| addresses(it).filter(|it| it.0 == it.1).and_then(|it| address(it.0))),
        // virtualServerGroupMemberAddr1
        column(6, |it| addresses(it).filter(|it| it.0 != it.1).and_then(|it| address(it.0))),
        // virtualServerGroupMemberAddr2
        column(7, |it| addresses(it).filter(|it| it.0 != it.1).and_then(|it| address(it.1))),
        // virtualServerGroupMemberPort
        column(8, |it| gauge(addresses(it)?.2)),
    ];
    type Row<'a> = &'a GroupEntry;

    /// Marks come before addresses, as in Keepalived.
    fn keys(data: &MibData) -> Vec<Key> {
        let mut keys = Vec::new();
        for (group, number) in data.model.virtual_server_groups.iter().zip(1_u32..) {
            let mut indexes: Vec<_> = (0..group.entries.len()).collect();
            indexes.arrange_by_key(|at| addresses(&group.entries[*at]).is_some());
            let indexes = indexes.into_iter().zip(1..);
            keys.extend(
                indexes
                    .map(|(at, member)| Key::new([number, member], [number as usize - 1, at, 0])),
            );
        }
        keys
    }

    fn row(data: &MibData, [group, at, _]: RowPosition) -> Option<&GroupEntry> {
        data.model.virtual_server_groups.get(group)?.entries.get(at)
    }
}

/// A virtual server's configuration and current state.
#[derive(Clone, Copy)]
pub(super) struct Virtual<'a> {
    pub(super) model: &'a VirtualServer,
    /// `None` if the balancer is not running, or has not loaded this virtual server yet.
    pub(super) status: Option<&'a balancing::VirtualServer>,
}

impl MibData {
    /// A virtual server, by its index in the configuration.
    pub(super) fn virtual_server(&self, at: usize) -> Option<Virtual<'_>> {
        let model = self.model.virtual_servers.get(at)?;
        let all = self.balancing.as_ref().map_or(&[][..], |all| &all.virtual_servers);
        let matches_model = |it: &&balancing::VirtualServer| match &model.service {
            Service::Address(address) => {
                it.settings.address == Some(*address) && it.protocol == model.protocol.word()
            }
            Service::FwMark(mark) => {
                it.settings.mark == Some(*mark)
                    && (it.settings.ip_version == 6) == (model.family == Family::V6)
            }
            Service::Group(name) => {
                // A group of marks has no protocol.
                it.settings.group.as_deref() == Some(name)
                    && (it.protocol.is_empty() || it.protocol == model.protocol.word())
            }
        };
        // It usually has the same index in the balancer's state.
        let status = all.get(at).filter(matches_model).or_else(|| all.iter().find(matches_model));
        Some(Virtual { model, status })
    }
}

impl Virtual<'_> {
    fn address(&self) -> Option<SocketAddr> {
        match self.model.service {
            Service::Address(address) => Some(address),
            _ => None,
        }
    }

    /// The kernel's counters; a group has several services.
    fn counters(&self) -> Counters {
        let mut sum = Counters::default();
        for service in self.status.iter().flat_map(|status| &status.services) {
            sum += service.counters;
        }
        sum
    }

    fn servers_up(&self) -> usize {
        let servers = self.status.map_or(&[][..], |status| &status.real_servers);
        servers.iter().filter(|server| server.is_up()).count()
    }

    fn has(&self, flag: SchedulerFlags) -> ObjectValue {
        truth(self.model.scheduler_flags.contains(flag))
    }
}

/// `tcp(1), udp(2), sctp(3)`
fn protocol(protocol: Protocol) -> ObjectValue {
    match protocol {
        Protocol::Tcp => int(1),
        Protocol::Udp => int(2),
        Protocol::Sctp => int(3),
    }
}

/// `virtualServerTable`
struct VirtualServers;

impl Table for VirtualServers {
    const ENTRY: &'static [u32] = &keepalived![3, 3, 1];
    const COLUMNS: &'static [Column<Self>] = &[
        // virtualServerType
        column(2, |it| match it.model.service {
            Service::FwMark(_) => int(1),
            Service::Address(_) => int(2),
            Service::Group(_) => int(3),
        }),
        // virtualServerNameOfGroup
        column(3, |it| match &it.model.service {
            Service::Group(name) => text(name),
            _ => None,
        }),
        // virtualServerFwMark
        column(4, |it| match it.model.service {
            Service::FwMark(mark) => gauge(mark),
            _ => None,
        }),
        // virtualServerAddrType
        column(5, |it| int(if it.model.family == Family::V4 { 1 } else { 2 })),
        // virtualServerAddress
        column(6, |it| address(it.address()?.ip())),
        // virtualServerPort
        column(7, |it| gauge(it.address()?.port())),
        // virtualServerProtocol
        column(8, |it| match it.model.service {
            Service::FwMark(_) => None,
            // A group of marks: `other`.
            _ if it.status.is_some_and(|status| status.protocol.is_empty()) => int(4),
            _ => protocol(it.model.protocol),
        }),
        // virtualServerLoadBalancingAlgo
        column(9, |it| {
            const ALGORITHMS: [&str; 14] = [
                "rr", "wrr", "lc", "wlc", "lblc", "lblcr", "dh", "sh", "sed", "nq", "fo", "ovf",
                "mh", "twos",
            ];
            int(ALGORITHMS
                .iter()
                .position(|name| *name == &*it.model.scheduler)
                .map_or(99, |at| at + 1))
        }),
        // virtualServerLoadBalancingKind
        column(10, |it| forwarding(it.model.forwarding)),
        // virtualServerStatus
        column(11, |it| truth(it.status?.state != Health::Down)),
        // virtualServerVirtualHost
        column(12, |it| text(it.model.virtualhost.as_deref()?)),
        // virtualServerPersist
        column(13, |it| truth(it.model.persistence_timeout.is_some())),
        // virtualServerPersistTimeout
        column(14, |it| seconds(it.model.persistence_timeout?)),
        // virtualServerPersistGranularity
        column(15, |it| {
            let prefix = it.model.persistence_granularity.unwrap_or(32);
            let mask = u32::MAX.checked_shl(32 - u32::from(prefix.min(32))).unwrap_or(0);
            let has_family = it.address().is_none_or(|address| address.is_ipv4());
            address(Ipv4Addr::from(mask).into()).filter(|_| has_family)
        }),
        // virtualServerDelayLoop
        column(16, |it| seconds(it.model.delay_loop)),
        // virtualServerHaSuspend
        column(17, |it| truth(it.model.ha_suspend)),
        // virtualServerAlpha
        column(18, |it| truth(it.model.alpha)),
        // virtualServerOmega
        column(19, |it| truth(it.model.omega)),
        // virtualServerRealServersTotal
        column(20, |it| gauge(it.status?.real_servers.len())),
        // virtualServerRealServersUp
        column(21, |it| gauge(it.servers_up())),
        // virtualServerQuorum
        column(22, |it| gauge(it.model.quorum)),
        // virtualServerQuorumStatus
        column(23, |it| truth(it.status?.state == Health::Up)),
        // virtualServerQuorumUp
        column(24, |it| command(it.model.quorum_up.as_deref())),
        // virtualServerQuorumDown
        column(25, |it| command(it.model.quorum_down.as_deref())),
        // virtualServerHysteresis
        column(26, |it| gauge(it.model.hysteresis)),
        // virtualServerStatsConns
        column(27, |it| gauge(it.counters().connections)),
        // virtualServerStatsInPkts
        column(28, |it| counter(it.counters().packets_in)),
        // virtualServerStatsOutPkts
        column(29, |it| counter(it.counters().packets_out)),
        // virtualServerStatsInBytes
        column(30, |it| counter64(it.counters().bytes_in)),
        // virtualServerStatsOutBytes
        column(31, |it| counter64(it.counters().bytes_out)),
        // virtualServerRateCps
        column(32, |it| gauge(it.counters().connection_rate)),
        // virtualServerRateInPPS
        column(33, |it| gauge(it.counters().packet_rate_in)),
        // virtualServerRateOutPPS
        column(34, |it| gauge(it.counters().packet_rate_out)),
        // virtualServerRateInBPS
        column(35, |it| gauge(it.counters().byte_rate_in)),
        // virtualServerRateOutBPS
        column(36, |it| gauge(it.counters().byte_rate_out)),
        // virtualServerOPS
        column(37, |it| truth(it.model.one_packet)),
        // virtualServerStatsConns64
        column(38, |it| counter64(it.counters().connections)),
        // virtualServerStatsInPkts64
        column(39, |it| counter64(it.counters().packets_in)),
        // virtualServerStatsOutPkts64
        column(40, |it| counter64(it.counters().packets_out)),
        // virtualServerRateCpsLow, …High
        column(41, |it| low(it.counters().connection_rate)),
        column(42, |it| high(it.counters().connection_rate)),
        // virtualServerRateInPPSLow, …High
        column(43, |it| low(it.counters().packet_rate_in)),
        column(44, |it| high(it.counters().packet_rate_in)),
        // virtualServerRateOutPPSLow, …High
        column(45, |it| low(it.counters().packet_rate_out)),
        column(46, |it| high(it.counters().packet_rate_out)),
        // virtualServerRateInBPSLow, …High
        column(47, |it| low(it.counters().byte_rate_in)),
        column(48, |it| high(it.counters().byte_rate_in)),
        // virtualServerRateOutBPSLow, …High
        column(49, |it| low(it.counters().byte_rate_out)),
        column(50, |it| high(it.counters().byte_rate_out)),
        // virtualServerPersistGranularity6
        column(51, |it| {
            let has_family = it.address().is_none_or(|address| address.is_ipv6());
            let prefix = it.model.persistence_granularity.filter(|_| it.model.family == Family::V6);
            gauge(prefix.map_or(u32::MAX, u32::from)).filter(|_| has_family)
        }),
        // virtualServerHashed: never set
        column(52, |_| truth(false)),
        // virtualServerSHFallback
        column(53, |it| it.has(SchedulerFlags::FLAG_1)),
        // virtualServerSHPort
        column(54, |it| it.has(SchedulerFlags::FLAG_2)),
        // virtualServerSched3
        column(55, |it| it.has(SchedulerFlags::FLAG_3)),
        // virtualServerActionWhenDown
        column(56, |it| truth(!it.model.real_servers.iter().all(|real| real.inhibit_on_failure))),
        // virtualServerSmtpAlert
        column(61, |it| truth(it.model.smtp_alert)),
        // virtualServerMHFallback
        column(62, |it| it.has(SchedulerFlags::FLAG_1)),
        // virtualServerMHPort
        column(63, |it| it.has(SchedulerFlags::FLAG_2)),
        // virtualServerDelayLoopUsec
        column(64, |it| micros(it.model.delay_loop)),
        // virtualServerTunnelType
        column(68, |it| tunnel_type(it.model.forwarding)),
        // virtualServerTunnelPort
        column(69, |it| tunnel_port(it.model.forwarding)),
        // virtualServerTunnelCsum
        column(70, |it| tunnel_checksum(it.model.forwarding)),
        // virtualServerName
        column(71, |it| text(it.model.snmp_name.as_deref()?)),
    ];
    type Row<'a> = Virtual<'a>;

    fn keys(data: &MibData) -> Vec<Key> {
        Key::numbered(data.model.virtual_servers.len())
    }

    fn row(data: &MibData, [at, ..]: RowPosition) -> Option<Virtual<'_>> {
        data.virtual_server(at)
    }
}

/// `lvsSyncDaemon`
struct SyncDaemon;

impl Table for SyncDaemon {
    const ENTRY: &'static [u32] = &keepalived![3, 6];
    const COLUMNS: &'static [Column<Self>] = &[
        // lvsSyncDaemonEnabled
        column(1, |it| truth(it.is_some())),
        // lvsSyncDaemonInterface
        column(2, |it| text(&it.as_ref()?.interface)),
        // lvsSyncDaemonVrrpInstance
        column(3, |it| text(it.as_ref()?.instance.as_ref()?)),
        // lvsSyncDaemonSyncId
        column(4, |it| int(it.as_ref()?.id?)),
        // lvsSyncDaemonMaxLen
        column(5, |it| int(it.as_ref()?.max_len?)),
        // lvsSyncDaemonPort
        column(6, |it| int(it.as_ref()?.port?)),
        // lvsSyncDaemonTTL
        column(7, |it| int(it.as_ref()?.ttl?)),
        // lvsSyncDaemonMcastGroupAddrType
        column(8, |it| address_type(it.as_ref()?.group?)),
        // lvsSyncDaemonMcastGroupAddrValue
        column(9, |it| address(it.as_ref()?.group?)),
    ];
    type Row<'a> = &'a Option<LvsSyncDaemon>;

    fn keys(_: &MibData) -> Vec<Key> {
        vec![Key::new([0], [0; 3])]
    }

    fn row(data: &MibData, _: RowPosition) -> Option<Self::Row<'_>> {
        Some(&data.model.global.vrrp.lvs_sync_daemon)
    }
}

/// `lvsTimeouts`
struct Timeouts;

impl Table for Timeouts {
    const ENTRY: &'static [u32] = &keepalived![3, 7];
    const COLUMNS: &'static [Column<Self>] = &[
        // lvsTimeoutTcp
        column(1, |data| int(data.model.global.lvs.timeout_tcp?.as_secs())),
        // lvsTimeoutTcpFin
        column(2, |data| int(data.model.global.lvs.timeout_tcp_fin?.as_secs())),
        // lvsTimeoutUdp
        column(3, |data| int(data.model.global.lvs.timeout_udp?.as_secs())),
    ];
    type Row<'a> = &'a MibData;

    fn keys(_: &MibData) -> Vec<Key> {
        vec![Key::new([0], [0; 3])]
    }

    fn row(data: &MibData, _: RowPosition) -> Option<&MibData> {
        Some(data)
    }
}

/// The trap for an event: `realServerStateChange` or `virtualServerQuorumStateChange`. The event's subject is a virtual
/// server, or `REAL SERVER of VIRTUAL SERVER`.
///
/// The state comes from the event, because it may have changed again before the snapshot was taken.
pub(super) fn trap(data: &MibData, event: &Record) -> Option<Trap> {
    let subject = event.subject.as_deref()?;
    let status = truth(event.to.as_deref() == Some(Health::Up.as_str()));
    let (server, service) = match subject.split_once(" of ") {
        Some((server, service)) => (Some(server), service),
        None => (None, subject),
    };
    let all = (0..data.model.virtual_servers.len()).filter_map(|at| data.virtual_server(at));
    let mut candidates = all.filter(|it| it.status.is_some_and(|status| status.name == service));
    let Some(server) = server else {
        return Some(quorum_changed(data, &candidates.next()?, status));
    };
    let (found, mut server) =
        candidates.find_map(|it| Some((it, servers::objects_of(&it, server, &[3, 4, 5])?)))?;
    server.push((Oid::from(Servers::ENTRY).with(&[servers::STATUS]), status));
    let values = [server, identity(&found), objects_of(&found, &[21, 20])].concat();
    Some(Trap::new(keepalived![3, 5, 0, 1], [values, router_id_object(data)].concat()))
}

/// The shutdown trap of each virtual server.
pub(super) fn shutdown_traps(data: &MibData) -> Vec<Trap> {
    const SHUTDOWN: i32 = 3;
    let all = (0..data.model.virtual_servers.len()).filter_map(|at| data.virtual_server(at));
    all.map(|it| quorum_changed(data, &it, int(SHUTDOWN))).collect()
}

const QUORUM_STATUS: u32 = 23;

fn quorum_changed(data: &MibData, it: &Virtual<'_>, status: ObjectValue) -> Trap {
    let status = vec![(Oid::from(VirtualServers::ENTRY).with(&[QUORUM_STATUS]), status)];
    let values =
        [identity(it), status, objects_of(it, &[22, 21, 20]), router_id_object(data)].concat();
    Trap::new(keepalived![3, 5, 0, 2], values)
}

/// Objects of a virtual server without their index.
fn objects_of(it: &Virtual<'_>, ids: &[u32]) -> Vec<(Oid, ObjectValue)> {
    let object = |id: &u32| {
        (Oid::from(VirtualServers::ENTRY).with(&[*id]), shown::<VirtualServers>(it, *id))
    };
    ids.iter().map(object).collect()
}

/// The objects that identify a virtual server.
fn identity(it: &Virtual<'_>) -> Vec<(Oid, ObjectValue)> {
    let ids: &[u32] = match it.model.service {
        Service::FwMark(_) => &[2, 4],
        Service::Address(_) => &[2, 5, 6, 7],
        Service::Group(_) => &[2, 3],
    };
    // Managers count the objects of a trap. In Keepalived's, marks have the protocol `udp`.
    let protocol = (Oid::from(VirtualServers::ENTRY).with(&[8]), protocol(it.model.protocol));
    [objects_of(it, ids), vec![protocol]].concat()
}

fn router_id_object(data: &MibData) -> Vec<(Oid, ObjectValue)> {
    vec![(keepalived![1, 2, 0].into(), text(&router_id(&data.model)))]
}
