//! `vrrp_sync_group`.

use serde::{Deserialize, Serialize};

use super::setting::{Name, Origins};
use super::track::Tracks;
use super::vrrp::NotifyScripts;

/// Instances that are MASTER together or not at all.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SyncGroup {
    pub name: Name,
    /// Instances that exist and belong to no earlier group.
    pub members: Vec<Name>,
    /// The items that the whole group tracks.
    pub tracks: Tracks,
    /// `sync_group_tracking_weight`: the weights of the members' tracked items apply.
    pub tracking_weight: bool,
    /// Scripts; `deleted` and `master_rx_lower_pri` are never set here.
    pub notify: NotifyScripts,
    /// `notify_priority_changes`, default from `vrrp_notify_priority_changes`. Applies to members that do not set it.
    pub notify_priority_changes: bool,
    /// `smtp_alert`, default from `smtp_alert_vrrp`, `smtp_alert`, off.
    pub smtp_alert: bool,
    /// Where the settings came from.
    #[serde(skip)]
    pub origins: Origins,
}
