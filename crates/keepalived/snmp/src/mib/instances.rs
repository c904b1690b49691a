//! Virtual routers and sync groups: `vrrpSyncGroupTable`, `vrrpSyncGroupMemberTable`,
//! `vrrpInstanceTable`.

use control::snapshot;
use control::snapshot::State;
use keepalived_conf::model::vrrp::{Auth, OwnDevice, Transport, Version};
use keepalived_conf::model::{Instance, SyncGroup};

use super::table::{Column, Key, ObjectValue, Objects, RowPosition, Table, column, objects};
use super::values::{address, address_type, command, gauge, int, seconds, text, truth};
use super::{MibData, keepalived};

pub(super) fn tables() -> [Box<dyn Objects>; 3] {
    [objects::<Groups>(), objects::<Members>(), objects::<Instances>()]
}

/// A VrrpState.
pub(super) fn number(state: Option<State>) -> i32 {
    match state {
        Some(State::Init) => 0,
        Some(State::Backup) => 1,
        Some(State::Master) => 2,
        Some(State::Fault) => 3,
        // The failover role is not running.
        None => 4,
    }
}

struct Groups;

impl Table for Groups {
    const ENTRY: &'static [u32] = &keepalived![2, 1, 1];
    const COLUMNS: &'static [Column<Self>] = &[
        // vrrpSyncGroupName
        column(2, |(group, _)| text(&group.name)),
        // vrrpSyncGroupState
        column(3, |(_, state)| int(number(*state))),
        // vrrpSyncGroupSmtpAlert
        column(4, |(group, _)| truth(group.smtp_alert)),
        // vrrpSyncGroupNotifyExec
        column(5, |(group, _)| truth(group.notify.all().next().is_some())),
        // vrrpSyncGroupScriptMaster
        column(6, |(group, _)| command(group.notify.master.as_ref())),
        // vrrpSyncGroupScriptBackup
        column(7, |(group, _)| command(group.notify.backup.as_ref())),
        // vrrpSyncGroupScriptFault
        column(8, |(group, _)| command(group.notify.fault.as_ref())),
        // vrrpSyncGroupScript
        column(9, |(group, _)| command(group.notify.any.as_ref())),
        // vrrpSyncGroupTrackingWeight
        column(10, |(group, _)| truth(group.tracking_weight)),
        // vrrpSyncGroupScriptStop
        column(11, |(group, _)| command(group.notify.stop.as_ref())),
    ];
    type Row<'a> = (&'a SyncGroup, Option<State>);

    fn keys(data: &MibData) -> Vec<Key> {
        Key::numbered(data.model.sync_groups.len())
    }

    fn row(data: &MibData, [at, ..]: RowPosition) -> Option<Self::Row<'_>> {
        let group = data.model.sync_groups.get(at)?;
        let mut states = data.failover.iter().flat_map(|snapshot| &snapshot.groups);
        Some((group, states.find(|it| group.name == *it.name).map(|it| it.state)))
    }
}

struct Members;

impl Table for Members {
    const ENTRY: &'static [u32] = &keepalived![2, 2, 1];
    const COLUMNS: &'static [Column<Self>] = &[
        // vrrpSyncGroupMemberName
        column(2, |name| text(name)),
    ];
    type Row<'a> = &'a str;

    fn keys(data: &MibData) -> Vec<Key> {
        Key::of_lists(data.model.sync_groups.iter().map(|group| group.members.len()))
    }

    fn row(data: &MibData, [group, member, _]: RowPosition) -> Option<&str> {
        Some(data.model.sync_groups.get(group)?.members.get(member)?)
    }
}

/// A virtual router's configuration and current state.
#[derive(Clone, Copy)]
pub(super) struct Router<'a> {
    pub(super) model: &'a Instance,
    /// `None` if the failover role is not running, or has not loaded this router yet.
    pub(super) status: Option<&'a snapshot::Instance>,
    pub(super) data: &'a MibData,
}

impl MibData {
    /// A virtual router, by its index in the configuration.
    pub(super) fn router(&self, at: usize) -> Option<Router<'_>> {
        let model = self.model.vrrp.get(at)?;
        let all = self.failover.as_ref().map_or(&[][..], |snapshot| &snapshot.instances);
        // It usually has the same index in the snapshot.
        let same_index = all.get(at).filter(|it| model.name == *it.name);
        let status = same_index.or_else(|| all.iter().find(|it| model.name == *it.name));
        Some(Router { model, status, data: self })
    }

    /// The state of an interface, by name.
    pub(super) fn interface(&self, name: &str) -> Option<&snapshot::Interface> {
        let mut all = self.failover.iter().flat_map(|snapshot| &snapshot.interfaces);
        all.find(|interface| interface.name == name)
    }
}

impl<'a> Router<'a> {
    /// The interface of its addresses: its own device if it has one.
    pub(super) fn device(&self) -> Option<&'a str> {
        let own = self.model.own_device.as_ref().map(OwnDevice::name);
        // The running device may have another name than the configuration would give it.
        let status = self.status.map(|it| it.settings.vmac_interface.as_str());
        status.filter(|name| !name.is_empty()).or(own).or(self.model.interface.as_deref())
    }
}

struct Instances;

impl Table for Instances {
    const ENTRY: &'static [u32] = &keepalived![2, 3, 1];
    const COLUMNS: &'static [Column<Self>] = &[
        // vrrpInstanceName
        column(2, |it| text(&it.model.name)),
        // vrrpInstanceVirtualRouterId
        column(3, |it| gauge(it.model.vrid.get())),
        // vrrpInstanceState
        column(4, |it| int(number(it.status.map(|status| status.state)))),
        // vrrpInstanceInitialState
        column(5, |it| int(initial_state(it.model))),
        // vrrpInstanceWantedState
        column(6, |it| int(number(it.status.map(|status| status.wanted)))),
        // vrrpInstanceBasePriority
        column(7, |it| int(it.model.priority.get())),
        // vrrpInstanceEffectivePriority
        column(8, |it| int(it.status?.priority.effective)),
        // vrrpInstanceVipsStatus
        column(9, |it| truth(it.status?.addresses.iter().all(|address| address.set))),
        // vrrpInstancePrimaryInterface
        column(10, |it| text(it.device()?)),
        // vrrpInstanceTrackPrimaryIf
        column(11, |it| truth(!it.model.dont_track_primary)),
        // vrrpInstanceAdvertisementsInt
        column(12, |it| match it.model.version {
            Version::V2 => seconds(it.model.advert_interval),
            Version::V3 => gauge(it.model.advert_interval.as_millis() / 10),
        }),
        // vrrpInstancePreempt
        column(13, |it| truth(it.model.preempt)),
        // vrrpInstancePreemptDelay
        column(14, |it| seconds(it.model.preempt_delay)),
        // vrrpInstanceAuthType
        column(15, |it| match it.model.auth {
            Auth::None | Auth::Hmac(_) => int(0),
            Auth::Pass(_) => int(1),
            Auth::Ah(_) => int(2),
        }),
        // vrrpInstanceLvsSyncDaemon
        column(16, |it| truth(sync_interface(it).is_some())),
        // vrrpInstanceLvsSyncInterface
        column(17, |it| text(sync_interface(it)?)),
        // vrrpInstanceSyncGroup
        column(18, |it| text(&it.data.model.sync_group_of(&it.model.name)?.name)),
        // vrrpInstanceGarpDelay
        column(19, |it| seconds(it.model.garp.delay)),
        // vrrpInstanceSmtpAlert
        column(20, |it| truth(it.model.smtp_alert)),
        // vrrpInstanceNotifyExec
        column(21, |it| truth(it.model.notify.all().next().is_some())),
        // vrrpInstanceScriptMaster
        column(22, |it| command(it.model.notify.master.as_ref())),
        // vrrpInstanceScriptBackup
        column(23, |it| command(it.model.notify.backup.as_ref())),
        // vrrpInstanceScriptFault
        column(24, |it| command(it.model.notify.fault.as_ref())),
        // vrrpInstanceScriptStop
        column(25, |it| command(it.model.notify.stop.as_ref())),
        // vrrpInstanceScript
        column(26, |it| command(it.model.notify.any.as_ref())),
        // vrrpInstanceAccept: VRRPv3 only
        column(27, |it| match it.model.version {
            Version::V2 => int(0),
            Version::V3 => truth(it.model.accept),
        }),
        // vrrpInstancePromoteSecondaries
        column(28, |it| truth(it.model.promote_secondaries)),
        // vrrpInstanceUseLinkbeat
        column(29, |it| truth(it.model.linkbeat_polling)),
        // vrrpInstanceVrrpVersion
        column(30, |it| int(it.model.version.number())),
        // vrrpInstanceScriptMstrRxLowerPri
        column(31, |it| command(it.model.notify.master_rx_lower_pri.as_ref())),
        // vrrpInstanceScriptDeleted
        column(32, |it| command(it.model.notify.deleted.as_ref())),
        // vrrpInstanceNotifyDeleted
        column(33, |it| truth(it.model.notify_deleted)),
        // vrrpInstanceMulticastAddressType
        column(34, |it| multicast(it, address_type)),
        // vrrpInstanceMulticastAddress
        column(35, |it| multicast(it, address)),
    ];
    type Row<'a> = Router<'a>;

    fn keys(data: &MibData) -> Vec<Key> {
        Key::numbered(data.model.vrrp.len())
    }

    fn row(data: &MibData, [at, ..]: RowPosition) -> Option<Router<'_>> {
        data.router(at)
    }
}

/// `state`, by its number: the owner of the addresses starts as MASTER in any case.
pub(super) fn initial_state(instance: &Instance) -> i32 {
    number(Some(match instance.state_master || instance.is_owner() {
        true => State::Master,
        false => State::Backup,
    }))
}

/// The interface of the IPVS synchronisation daemon that follows this router.
fn sync_interface<'a>(it: &Router<'a>) -> Option<&'a str> {
    let sync = it.data.model.global.vrrp.lvs_sync_daemon.as_ref()?;
    let follows = sync.instance.as_ref().is_some_and(|name| *name == it.model.name);
    follows.then_some(&*sync.interface)
}

fn multicast(it: &Router<'_>, show: fn(std::net::IpAddr) -> ObjectValue) -> ObjectValue {
    match it.model.transport {
        Transport::Multicast { group } => show(group),
        Transport::Unicast { .. } => None,
    }
}
