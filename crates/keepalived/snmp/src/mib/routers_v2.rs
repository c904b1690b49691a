//! VRRP-MIB (RFC 2787): virtual routers of VRRPv2.

use std::net::{IpAddr, Ipv4Addr};

use agentx::Value;
use keepalived_conf::model::vrrp::{Auth, Version};

use super::instances::Router;
use super::table::{Column, Key, ObjectValue, Objects, RowPosition, Table, column, objects};
use super::values::{counter, int, truth};
use super::{MibData, rfc2787};

pub(super) fn tables() -> [Box<dyn Objects>; 5] {
    [
        objects::<Node>(),
        objects::<Operations>(),
        objects::<Addresses>(),
        objects::<Errors>(),
        objects::<Counters>(),
    ]
}

/// RowStatus: the row is in use.
const ACTIVE: i32 = 1;

/// The index of a VRRPv2 router: interface and VRID.
pub(super) fn index(router: &Router<'_>) -> Option<Vec<u32>> {
    router.index().filter(|_| router.model.version == Version::V2)
}

/// An IpAddress.
pub(super) fn ip_address(ip: IpAddr) -> ObjectValue {
    Some(Value::Address(match ip {
        IpAddr::V4(ip) => ip,
        IpAddr::V6(_) => Ipv4Addr::UNSPECIFIED,
    }))
}

struct Node;

impl Table for Node {
    const ENTRY: &'static [u32] = &rfc2787![1];
    const COLUMNS: &'static [Column<Self>] = &[
        // vrrpNodeVersion
        column(1, |_| int(2)),
        // vrrpNotificationCntl
        column(2, |data| truth(data.model.global.snmp.traps)),
    ];
    type Row<'a> = &'a MibData;

    fn keys(_: &MibData) -> Vec<Key> {
        vec![Key::new([0], [0; 3])]
    }

    fn row(data: &MibData, _: RowPosition) -> Option<&MibData> {
        Some(data)
    }
}

struct Operations;

impl Table for Operations {
    const ENTRY: &'static [u32] = &rfc2787![1, 3, 1];
    const COLUMNS: &'static [Column<Self>] = &[
        // vrrpOperVirtualMacAddr
        column(2, |it| it.mac()),
        // vrrpOperState
        column(3, |it| it.rfc_state()),
        // vrrpOperAdminState
        column(4, |_| int(1)),
        // vrrpOperPriority
        column(5, |it| int(it.model.priority.get())),
        // vrrpOperIpAddrCount
        column(6, |it| int(it.model.vips.len())),
        // vrrpOperMasterIpAddr
        column(7, |it| ip_address(it.master())),
        // vrrpOperPrimaryIpAddr
        column(8, |it| ip_address(it.source())),
        // vrrpOperAuthType
        column(9, |it| match it.model.auth {
            Auth::None | Auth::Hmac(_) => int(1),
            Auth::Pass(_) => int(2),
            Auth::Ah(_) => int(3),
        }),
        // vrrpOperAdvertisementInterval
        column(11, |it| int(it.model.advert_interval.as_secs())),
        // vrrpOperPreemptMode
        column(12, |it| truth(it.model.preempt)),
        // vrrpOperVirtualRouterUpTime
        column(13, |it| {
            let since = it.active_since().map_or(0, |since| it.data.uptime_at(since));
            Some(Value::Ticks(since))
        }),
        // vrrpOperProtocol
        column(14, |_| int(1)),
        // vrrpOperRowStatus
        column(15, |_| int(ACTIVE)),
    ];
    type Row<'a> = Router<'a>;

    fn keys(data: &MibData) -> Vec<Key> {
        data.routers(index)
    }

    fn row(data: &MibData, [at, ..]: RowPosition) -> Option<Router<'_>> {
        data.router(at)
    }
}

/// `vrrpAssoIpAddrTable`
struct Addresses;

impl Table for Addresses {
    const ENTRY: &'static [u32] = &rfc2787![1, 4, 1];
    const COLUMNS: &'static [Column<Self>] = &[
        // vrrpAssoIpAddrRowStatus
        column(2, |()| int(ACTIVE)),
    ];
    type Row<'a> = ();

    fn keys(data: &MibData) -> Vec<Key> {
        data.advertised(index)
    }

    fn row(_: &MibData, _: RowPosition) -> Option<()> {
        Some(())
    }
}

struct Errors;

impl Table for Errors {
    const ENTRY: &'static [u32] = &rfc2787![2];
    const COLUMNS: &'static [Column<Self>] = &[
        // vrrpRouterChecksumErrors
        column(1, |data| counter(data.sum(|it| it.checksum_err))),
        // vrrpRouterVersionErrors
        column(2, |data| counter(data.sum(|it| it.version_err))),
        // vrrpRouterVrIdErrors: adverts for other VRIDs are not counted as errors
        column(3, |_| counter(0)),
    ];
    type Row<'a> = &'a MibData;

    fn keys(_: &MibData) -> Vec<Key> {
        vec![Key::new([0], [0; 3])]
    }

    fn row(data: &MibData, _: RowPosition) -> Option<&MibData> {
        Some(data)
    }
}

/// `vrrpRouterStatsTable`
struct Counters;

impl Table for Counters {
    const ENTRY: &'static [u32] = &rfc2787![2, 4, 1];
    const COLUMNS: &'static [Column<Self>] = &[
        // vrrpStatsBecomeMaster
        column(1, |it| counter(it.counters().become_master)),
        // vrrpStatsAdvertiseRcvd
        column(2, |it| counter(it.counters().advert_rcvd)),
        // vrrpStatsAdvertiseIntervalErrors
        column(3, |it| counter(it.counters().advert_interval_err)),
        // vrrpStatsAuthFailures
        column(4, |it| counter(it.counters().auth_failure)),
        // vrrpStatsIpTtlErrors
        column(5, |it| counter(it.counters().ip_ttl_err)),
        // vrrpStatsPriorityZeroPktsRcvd
        column(6, |it| counter(it.counters().pri_zero_rcvd)),
        // vrrpStatsPriorityZeroPktsSent
        column(7, |it| counter(it.counters().pri_zero_sent)),
        // vrrpStatsInvalidTypePktsRcvd
        column(8, |it| counter(it.counters().invalid_type_rcvd)),
        // vrrpStatsAddressListErrors
        column(9, |it| counter(it.counters().addr_list_err)),
        // vrrpStatsInvalidAuthType
        column(10, |it| counter(it.counters().invalid_authtype)),
        // vrrpStatsAuthTypeMismatch
        column(11, |it| counter(it.counters().authtype_mismatch)),
        // vrrpStatsPacketLengthErrors
        column(12, |it| counter(it.counters().packet_len_err)),
    ];
    type Row<'a> = Router<'a>;

    fn keys(data: &MibData) -> Vec<Key> {
        data.routers(index)
    }

    fn row(data: &MibData, [at, ..]: RowPosition) -> Option<Router<'_>> {
        data.router(at)
    }
}
