//! `vrrp_instance`.

use std::net::IpAddr;
use std::num::NonZeroU8;
use std::ops::{Deref, DerefMut};
use std::path::PathBuf;
use std::time::Duration;

use findings::source::Span;
use serde::{Deserialize, Serialize};

pub use ::vrrp::{
    AntiReplay, Auth, Garp, HmacConfig, HmacKey, HmacMode, OldUnicastChecksum, Settings, Transport,
    UnicastPeer, Version,
};

use super::Family;
use super::command::Command;
use super::managed::{Address, Route, Rule};
use super::setting::{Name, Origin, Origins};
use super::track::Tracks;

/// The maximum number of addresses in an advert.
pub(crate) const ADVERT_MAX: usize = 255;
/// The maximum length of an interface name, in bytes.
const MAX_NAME_LEN: usize = 15;

/// One virtual router, with every default resolved. It dereferences to its [`Settings`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Instance {
    pub name: Name,
    /// The final settings for the VRRP engine: the interval is rounded, strict mode is applied, and any error that
    /// keeps the instance in FAULT is recorded.
    pub settings: Settings,
    /// Where the settings of this block came from.
    #[serde(skip)]
    pub origins: Origins,
    /// The interface for adverts. Only a unicast instance may have none.
    pub interface: Option<Name>,
    /// `vrf`: the l3mdev.
    pub vrf: Option<Name>,
    /// `virtual_ipaddress`: advertised, all of one family, at most 255. The engine omits those that exceed the MTU.
    pub vips: Vec<Address>,
    /// Duplicate lines of `virtual_ipaddress`. They are not added to an interface again, but adverts list them.
    pub repeated: Vec<IpAddr>,
    /// `virtual_ipaddress_excluded`, and VIPs that could not be advertised.
    pub excluded: Vec<Address>,
    /// `no_virtual_ipaddress`: deliberately none.
    pub no_vips: bool,
    /// `virtual_routes`.
    pub routes: Vec<Route>,
    /// `virtual_rules`.
    pub rules: Vec<Rule>,
    pub promote_secondaries: bool,
    /// `use_vmac` or `use_ipvlan`.
    pub own_device: Option<OwnDevice>,
    /// Whether the name of `own_device` is configured explicitly.
    pub names_its_device: bool,
    /// `use_vmac_addr`: VMACs for VIPs on other interfaces.
    pub vmac_for_addresses: bool,
    /// `vmac_xmit_base`: adverts from the parent interface (forced by unicast with a VMAC).
    pub vmac_xmit_base: bool,
    /// `unicast_src_ip` or `mcast_src_ip`; `None`: the interface's own address.
    pub source: Option<IpAddr>,
    /// `track_src_ip`: FAULT while the configured source is missing.
    pub track_source: bool,
    /// `dont_track_primary`: ignore the state of the instance's interface.
    pub dont_track_primary: bool,
    /// The tracked items, except the instance's interface.
    pub tracks: Tracks,
    /// `accept`: traffic to the VIPs is let through although we are not their owner.
    pub accept: bool,
    /// `drain_deadline`: how long connections are served after a planned move; zero: not at all.
    pub drain_deadline: Duration,
    /// Keys of `auth_hmac` that are stored in files. Their secrets in `settings` are empty.
    pub key_files: Vec<(NonZeroU8, PathBuf)>,
    /// `garp_extra_if`.
    pub garp_extra: GarpExtra,
    pub notify: NotifyScripts,
    pub smtp_alert: bool,
    /// `kernel_rx_buf_size`, bytes.
    pub rx_buffer: Option<u32>,
    /// `debug`, 0..=4.
    pub debug: u8,
    /// `linkbeat_use_polling` (deprecated here): poll the link of the instance's interface.
    pub linkbeat_polling: bool,
}

impl Instance {
    /// An instance with Keepalived's defaults.
    pub(crate) fn new() -> Self {
        Self {
            name: Name::new("", Span::NOWHERE),
            settings: Settings::default(),
            origins: Origins::default(),
            interface: None,
            vrf: None,
            vips: Vec::new(),
            repeated: Vec::new(),
            excluded: Vec::new(),
            no_vips: false,
            routes: Vec::new(),
            rules: Vec::new(),
            promote_secondaries: false,
            own_device: None,
            names_its_device: false,
            vmac_for_addresses: false,
            vmac_xmit_base: false,
            source: None,
            track_source: false,
            dont_track_primary: false,
            tracks: Tracks::default(),
            accept: true,
            drain_deadline: Duration::from_mins(5),
            key_files: Vec::new(),
            garp_extra: GarpExtra::default(),
            notify: NotifyScripts::default(),
            smtp_alert: false,
            rx_buffer: None,
            debug: 0,
            linkbeat_polling: false,
        }
    }

    /// Where the value of a keyword came from.
    pub fn origin(&self, keyword: &str) -> Origin {
        self.origins.of(keyword)
    }

    /// The span that explains a keyword's value, or else that of the instance's name.
    pub fn span_of(&self, keyword: &str) -> Span {
        self.origin(keyword).span().unwrap_or(self.name.span)
    }

    /// Records that the setting at `span` overrides a keyword. The caller then sets the value.
    pub(crate) fn force(&mut self, keyword: &'static str, span: Span) -> &mut Self {
        self.origins.set(keyword, Origin::Forced(span));
        self
    }

    /// Records that a keyword is inherited from `global_defs` at `span`. The caller then sets the value.
    pub(crate) fn inherit(&mut self, keyword: &'static str, span: Span) -> &mut Self {
        self.origins.set(keyword, Origin::Inherited(span));
        self
    }

    /// VIPs and excluded addresses.
    pub fn all_addresses(&self) -> impl Iterator<Item = &Address> {
        self.vips.iter().chain(&self.excluded)
    }

    /// The addresses in adverts, one per line. Keepalived 2.2.7 rejects an advert with a different count.
    pub fn advertised(&self) -> impl Iterator<Item = IpAddr> {
        self.vips.iter().map(Address::ip).chain(self.repeated.iter().copied()).take(ADVERT_MAX)
    }

    /// Whether the instance has this address and is its owner (priority 255).
    pub fn owns_address(&self, address: IpAddr) -> bool {
        self.is_owner() && self.all_addresses().any(|it| it.ip() == address)
    }
}

impl Deref for Instance {
    type Target = Settings;

    fn deref(&self) -> &Settings {
        &self.settings
    }
}

impl DerefMut for Instance {
    fn deref_mut(&mut self) -> &mut Settings {
        &mut self.settings
    }
}

/// `garp_extra_if [all] SECONDS`: periodic announcements on VIP interfaces that are not the
/// instance's own.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GarpExtra {
    /// On every such interface, not only on VMACs.
    pub all: bool,
    /// Period, up to 86400 s; zero: none.
    pub period: Duration,
}

/// A device that the instance creates on top of its interface.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum OwnDevice {
    /// `use_vmac`: a macvlan with the virtual router's MAC.
    Vmac {
        /// Configured, or the default (`vrrp.VRID`, `vrrp6.VRID`).
        name: String,
        /// A MAC other than 00:00:5e:00:01:VRID (02 for IPv6).
        mac: Option<[u8; 6]>,
        /// `group`: interface group.
        group: Option<u32>,
    },
    /// `use_ipvlan`.
    Ipvlan {
        /// Configured, or the default.
        name: String,
        address: Option<netlink::Network>,
        mode: IpvlanMode,
        /// `group`: interface group.
        group: Option<u32>,
    },
}

impl OwnDevice {
    pub fn name(&self) -> &str {
        match self {
            Self::Vmac { name, .. } | Self::Ipvlan { name, .. } => name,
        }
    }

    pub const fn name_mut(&mut self) -> &mut String {
        match self {
            Self::Vmac { name, .. } | Self::Ipvlan { name, .. } => name,
        }
    }
}

/// Candidate names for a virtual router's interface, in order of preference: `PREFIX.VRID`, for IPv6 then
/// `PREFIX6.VRID`, then numbered from 1. A long prefix is truncated to the kernel's limit.
pub fn device_names(prefix: &str, vrid: u8, family: Family) -> impl Iterator<Item = String> {
    let plain = [Some(String::new()), (family == Family::V6).then(|| "6".to_owned())];
    let numbers = (1..=u32::MAX).map(|number| number.to_string());
    plain.into_iter().flatten().chain(numbers).map(move |number| {
        let end = format!("{number}.{vrid}");
        let fits = |(at, it): &(usize, char)| at + it.len_utf8() + end.len() <= MAX_NAME_LEN;
        let start: String = prefix.char_indices().take_while(fits).map(|(_, it)| it).collect();
        start + &end
    })
}

/// Whether a name has the form of [`device_names`].
pub fn is_device_name(name: &str, prefix: &str, vrid: u8) -> bool {
    let Some(start) = name.strip_suffix(&format!(".{vrid}")) else { return false };
    let is_digit = |it: char| it.is_ascii_digit();
    match start.strip_prefix(prefix) {
        Some(number) => number.chars().all(is_digit),
        None => name.len() == MAX_NAME_LEN && prefix.starts_with(start.trim_end_matches(is_digit)),
    }
}

/// Isolation of an ipvlan.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum IpvlanMode {
    #[default]
    Bridge,
    Private,
    Vepa,
}

/// Scripts to run on state changes.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct NotifyScripts {
    /// `notify`: gets type, name, state and priority appended.
    pub any: Option<Command>,
    /// `notify_master`.
    pub master: Option<Command>,
    /// `notify_backup`.
    pub backup: Option<Command>,
    /// `notify_fault`.
    pub fault: Option<Command>,
    /// `notify_stop`.
    pub stop: Option<Command>,
    /// `notify_deleted`.
    pub deleted: Option<Command>,
    /// `notify_master_rx_lower_pri`.
    pub master_rx_lower_pri: Option<Command>,
}

impl NotifyScripts {
    /// The scripts that are configured.
    pub fn all(&self) -> impl Iterator<Item = &Command> {
        [
            &self.any,
            &self.master,
            &self.backup,
            &self.fault,
            &self.stop,
            &self.deleted,
            &self.master_rx_lower_pri,
        ]
        .into_iter()
        .flatten()
    }
}
