//! VRRPv3-MIB (RFC 6527): virtual routers of either version, as in Keepalived.

use agentx::Value;
use control::snapshot::MasterReason;
use keepalived_conf::model::Family;

use super::instances::Router;
use super::routers::protocol_error;
use super::table::{Column, Key, Objects, RowPosition, Table, column, objects};
use super::values::{address, counter, counter64, gauge, int, truth};
use super::{MibData, rfc6527};

pub(super) fn tables() -> [Box<dyn Objects>; 4] {
    [objects::<Operations>(), objects::<Addresses>(), objects::<Errors>(), objects::<Counters>()]
}

/// RowStatus: the row is in use.
const ACTIVE: i32 = 1;

/// By interface, VRID and family.
pub(super) fn index(router: &Router<'_>) -> Option<Vec<u32>> {
    let mut index = router.index()?;
    index.push(if router.model.family == Family::V4 { 1 } else { 2 });
    Some(index)
}

struct Operations;

impl Table for Operations {
    const ENTRY: &'static [u32] = &rfc6527![1, 1, 1, 1];
    const COLUMNS: &'static [Column<Self>] = &[
        // vrrpv3OperationsMasterIpAddr
        column(3, |it| address(it.master())),
        // vrrpv3OperationsPrimaryIpAddr
        column(4, |it| address(it.source())),
        // vrrpv3OperationsVirtualMacAddr
        column(5, |it| it.mac()),
        // vrrpv3OperationsStatus
        column(6, |it| it.rfc_state()),
        // vrrpv3OperationsPriority
        column(7, |it| gauge(it.model.priority.get())),
        // vrrpv3OperationsAddrCount
        column(8, |it| int(it.model.vips.len())),
        // vrrpv3OperationsAdvInterval
        column(9, |it| int(it.model.advert_interval.as_millis() / 10)),
        // vrrpv3OperationsPreemptMode
        column(10, |it| truth(it.model.preempt)),
        // vrrpv3OperationsAcceptMode
        column(11, |it| truth(it.model.accept)),
        // vrrpv3OperationsUpTime
        column(12, |it| {
            let now = it.data.uptime.0.micros;
            let up = it.active_since().map_or(0, |since| now.saturating_sub(since.micros));
            Some(Value::Ticks((up / 10_000) as u32))
        }),
        // vrrpv3OperationsRowStatus
        column(13, |_| int(ACTIVE)),
    ];
    type Row<'a> = Router<'a>;

    fn keys(data: &MibData) -> Vec<Key> {
        data.routers(index)
    }

    fn row(data: &MibData, [at, ..]: RowPosition) -> Option<Router<'_>> {
        data.router(at)
    }
}

/// `vrrpv3AssociatedIpAddrTable`
struct Addresses;

impl Table for Addresses {
    const ENTRY: &'static [u32] = &rfc6527![1, 1, 2, 1];
    const COLUMNS: &'static [Column<Self>] = &[
        // vrrpv3AssociatedIpAddrRowStatus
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
    const ENTRY: &'static [u32] = &rfc6527![1, 2];
    const COLUMNS: &'static [Column<Self>] = &[
        // vrrpv3RouterChecksumErrors
        column(1, |data| counter64(data.sum(|it| it.checksum_err))),
        // vrrpv3RouterVersionErrors
        column(2, |data| counter64(data.sum(|it| it.version_err))),
        // vrrpv3RouterVrIdErrors: adverts for other VRIDs are not counted as errors
        column(3, |_| counter64(0)),
        // vrrpv3GlobalStatisticsDiscontinuityTime
        column(4, |_| Some(Value::Ticks(0))),
    ];
    type Row<'a> = &'a MibData;

    fn keys(_: &MibData) -> Vec<Key> {
        vec![Key::new([0], [0; 3])]
    }

    fn row(data: &MibData, _: RowPosition) -> Option<&MibData> {
        Some(data)
    }
}

/// `vrrpv3StatisticsTable`
struct Counters;

impl Table for Counters {
    const ENTRY: &'static [u32] = &rfc6527![1, 2, 5, 1];
    const COLUMNS: &'static [Column<Self>] = &[
        // vrrpv3StatisticsMasterTransitions
        column(1, |it| counter(it.counters().become_master)),
        // vrrpv3StatisticsNewMasterReason
        column(2, |it| match it.counters().master_reason {
            MasterReason::NotMaster => int(0),
            MasterReason::Priority => int(1),
            MasterReason::Preempted => int(2),
            MasterReason::MasterNoResponse => int(3),
        }),
        // vrrpv3StatisticsRcvdAdvertisements
        column(3, |it| counter64(it.counters().advert_rcvd)),
        // vrrpv3StatisticsAdvIntervalErrors
        column(4, |it| counter64(it.counters().advert_interval_err)),
        // vrrpv3StatisticsIpTtlErrors
        column(5, |it| counter64(it.counters().ip_ttl_err)),
        // vrrpv3StatisticsProtoErrReason
        column(6, |it| int(protocol_error(it.counters().last_error))),
        // vrrpv3StatisticsRcvdPriZeroPackets
        column(7, |it| counter64(it.counters().pri_zero_rcvd)),
        // vrrpv3StatisticsSentPriZeroPackets
        column(8, |it| counter64(it.counters().pri_zero_sent)),
        // vrrpv3StatisticsRcvdInvalidTypePackets
        column(9, |it| counter64(it.counters().invalid_type_rcvd)),
        // vrrpv3StatisticsAddressListErrors
        column(10, |it| counter64(it.counters().addr_list_err)),
        // vrrpv3StatisticsPacketLengthErrors
        column(11, |it| counter64(it.counters().packet_len_err)),
        // vrrpv3StatisticsRowDiscontinuityTime
        column(12, |_| Some(Value::Ticks(0))),
        // vrrpv3StatisticsRefreshRate
        column(13, |it| gauge(it.model.advert_interval.as_millis())),
    ];
    type Row<'a> = Router<'a>;

    fn keys(data: &MibData) -> Vec<Key> {
        data.routers(index)
    }

    fn row(data: &MibData, [at, ..]: RowPosition) -> Option<Router<'_>> {
        data.router(at)
    }
}
