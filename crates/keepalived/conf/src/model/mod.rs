//! The validated model of a configuration, with every default resolved.
//!
//! ```text
//!  global_defs ──┐
//!                ├─► the value in each Instance, VirtualServer, …; where it came from: Origins
//!  own keyword ──┘
//! ```
//!
//! A [`Model`] is always valid: each error in the file has become a diagnostic and a default value. Every named
//! item carries its source location. [`Origins`] records whether a value was explicit, inherited or a default.

pub mod announcement;
pub mod balancer;
pub mod bfd;
pub mod command;
pub mod global;
pub mod interfaces;
pub mod liveness;
pub mod managed;
pub mod outside;
pub mod setting;
pub mod sync_group;
pub mod track;
pub mod vrrp;

use serde::{Deserialize, Serialize};

/// Health checkers of a real server.
pub mod checker {
    pub use crate::checker::*;
}

pub use ::vrrp::Secret;
pub use announcement::Announcement;
pub use balancer::{Host, Ssl, VirtualServer, VirtualServerGroup};
pub use bfd::BfdInstance;
pub use command::{Command, ScriptUser, program_name};
pub use global::Global;
pub use interfaces::{GarpGroup, InterfaceDelay, Linkbeat};
pub use journal::webhook::settings as webhook;
pub use managed::{Address, AddressVmac, Line, Route, Rule};
pub use netlink::Network;
pub use outside::HostData;
pub use setting::{Name, NotCompared, Origin, Origins};
pub use sync_group::SyncGroup;
pub use track::{TrackFile, TrackGroup, TrackProcess, TrackScript, Tracked, Tracks, Weight};
pub use vrrp::{Instance, OwnDevice};
pub use wire::Family;

/// A complete configuration.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Model {
    /// `global_defs` and the root-level keywords.
    pub global: Global,
    /// `interface_up_down_delays`.
    pub interface_delays: Vec<InterfaceDelay>,
    /// `garp_group`.
    pub garp_groups: Vec<GarpGroup>,
    /// `static_ipaddress`: held from start to stop.
    pub static_addresses: Vec<Address>,
    pub static_routes: Vec<Route>,
    pub static_rules: Vec<Rule>,
    /// `track_group`.
    pub track_groups: Vec<TrackGroup>,
    /// `vrrp_script`.
    pub scripts: Vec<TrackScript>,
    /// `track_file` (`vrrp_track_file`).
    pub track_files: Vec<TrackFile>,
    /// `vrrp_track_process`.
    pub track_processes: Vec<TrackProcess>,
    /// `bfd_instance`.
    pub bfd_instances: Vec<BfdInstance>,
    /// `vrrp_instance`, in file order. An instance without a required setting (interface, virtual router id) is omitted
    /// and reported as an error.
    pub vrrp: Vec<Instance>,
    /// VMACs for virtual addresses, apart from those that routers send adverts on.
    pub address_vmacs: Vec<AddressVmac>,
    /// `announce_instance`.
    pub announcements: Vec<Announcement>,
    /// `vrrp_sync_group`.
    pub sync_groups: Vec<SyncGroup>,
    pub ssl: Option<Ssl>,
    /// `virtual_server_group`.
    pub virtual_server_groups: Vec<VirtualServerGroup>,
    /// `virtual_server`. They are serialised individually ([`crate::passing`]).
    #[serde(skip)]
    pub virtual_servers: Vec<VirtualServer>,
    /// A `virtual_server` was dropped, usually because it has no real server.
    pub has_unused_virtual_server: bool,
    /// Whether there are virtual servers. Set only in the failover role's share, which omits them.
    pub needs_ipvs: bool,
    /// The host snapshot; empty until the supervisor has collected it.
    #[serde(skip)]
    pub outside: HostData,
}

impl Model {
    /// The `vrrp_instance` of that name.
    pub fn instance(&self, name: &str) -> Option<&Instance> {
        self.vrrp.iter().find(|i| i.name == *name)
    }

    /// The sync group that an instance belongs to.
    pub fn sync_group_of(&self, instance: &str) -> Option<&SyncGroup> {
        self.sync_groups.iter().find(|g| g.members.iter().any(|m| *m == *instance))
    }

    /// The tracked items of all virtual routers, sync groups and announcements.
    pub fn tracks(&self) -> impl Iterator<Item = &Tracks> {
        let instances = self.vrrp.iter().map(|it| &it.tracks);
        let groups = self.sync_groups.iter().map(|it| &it.tracks);
        instances.chain(groups).chain(self.announcements.iter().map(|it| &it.tracks))
    }

    /// The addresses of all virtual routers and announcements.
    pub fn virtual_addresses(&self) -> impl Iterator<Item = &Address> {
        let routers = self.vrrp.iter().flat_map(Instance::all_addresses);
        routers.chain(self.announcements.iter().flat_map(|it| &it.addresses))
    }

    /// The `vrrp_script` of that name.
    pub fn script(&self, name: &str) -> Option<&TrackScript> {
        self.scripts.iter().find(|s| s.name == *name)
    }

    /// The `track_file` of that name.
    pub fn track_file(&self, name: &str) -> Option<&TrackFile> {
        self.track_files.iter().find(|f| f.name == *name)
    }

    /// The `vrrp_track_process` of that name.
    pub fn track_process(&self, name: &str) -> Option<&TrackProcess> {
        self.track_processes.iter().find(|p| p.name == *name)
    }

    /// The `bfd_instance` of that name.
    pub fn bfd_instance(&self, name: &str) -> Option<&BfdInstance> {
        self.bfd_instances.iter().find(|b| b.name == *name)
    }

    /// The names of the VMAC and ipvlan interfaces that virtual routers create.
    pub fn own_devices(&self) -> impl Iterator<Item = &str> {
        let routers = self.vrrp.iter().filter_map(|it| it.own_device.as_ref()).map(OwnDevice::name);
        routers.chain(self.address_vmacs.iter().map(|it| &*it.name))
    }

    /// Names of every interface that VRRP, the addresses, routes or trackers mention, sorted and
    /// without repetition.
    pub fn interfaces(&self) -> Vec<&str> {
        let mut names = Vec::new();
        for address in &self.static_addresses {
            names.extend(address.interface.as_deref());
        }
        for route in &self.static_routes {
            names.extend(route.interfaces());
        }
        for instance in &self.vrrp {
            names.extend(instance.interface.as_deref());
            names.extend(instance.vrf.as_deref());
            names.extend(instance.all_addresses().filter_map(|a| a.interface.as_deref()));
            names.extend(instance.routes.iter().flat_map(Route::interfaces));
            names.extend(instance.tracks.interfaces.iter().map(|t| &*t.name));
        }
        for announcement in &self.announcements {
            names.extend(announcement.tracks.interfaces.iter().map(|t| &*t.name));
        }
        for group in &self.sync_groups {
            names.extend(group.tracks.interfaces.iter().map(|t| &*t.name));
        }
        let rules = self.vrrp.iter().flat_map(|instance| &instance.rules);
        names.extend(rules.chain(&self.static_rules).flat_map(Rule::interfaces));
        names.sort_unstable();
        names.dedup();
        names
    }
}
