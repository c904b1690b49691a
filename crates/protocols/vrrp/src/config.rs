//! Configuration of the engine: virtual routers and sync groups.
//!
//! The types do not depend on the configuration language. The parser fills [`Settings`], and the caller adds
//! addresses, interfaces and tracked objects. The defaults are Keepalived's.

use std::fmt;
use std::net::IpAddr;
use std::num::NonZeroU8;
use std::ops::{Deref, DerefMut, RangeInclusive};
use std::time::Duration;

use serde::{Deserialize, Serialize};
pub use wire::Family;

/// The caller's id of an interface, which stays the same for a configured name over reloads. It
/// need not be the kernel's index, because an interface may be removed and added.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct InterfaceId(pub u32);

/// The engine's id of a virtual router. It stays the same over reloads, even if the router is
/// renamed, and is never reused. [`Engine::resume`](crate::Engine::resume) assigns new ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct RouterId(pub u32);

/// The caller's id of a tracked object, which can be up, down or have a value. It must stay the
/// same over reloads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct TrackerId(pub u32);

#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub enum Version {
    /// RFC 3768
    #[default]
    V2,
    /// RFC 5798, RFC 9568
    V3,
}

impl Version {
    /// 2 or 3.
    pub const fn number(self) -> u8 {
        match self {
            Self::V2 => 2,
            Self::V3 => 3,
        }
    }
}

/// The whole configuration of an engine.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Config {
    /// Virtual routers, in the order of the configuration file.
    pub routers: Vec<RouterConfig>,
    pub groups: Vec<GroupConfig>,
    /// Log (rate-limited) adverts for unknown virtual router ids.
    pub log_unknown_vrids: bool,
    /// Tracked objects that the whole node needs: it is unfit while one is [`TrackerState::Absent`]. Weights are
    /// ignored, and [`Track::holds_init`] only keeps routers from preempting.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub needs: Vec<Track>,
}

/// A sync group: its members are MASTER together or not at all.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct GroupConfig {
    pub name: String,
    /// Names of its members. Unknown names are ignored; a router belongs to the first group that
    /// names it.
    pub members: Vec<String>,
    /// Objects that all members track.
    pub tracks: Vec<Track>,
}

/// One virtual router (Keepalived: `vrrp_instance`). Dereferences to its [`Settings`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RouterConfig {
    pub name: String,
    /// The interface for adverts. Optional only for a unicast router.
    pub interface: Option<Interface>,
    pub settings: Settings,
    /// Addresses in our adverts, in order, of [`Settings::family`]. Those that do not fit (255, MTU)
    /// are left out.
    pub addresses: Vec<IpAddr>,
    /// Source address of our adverts: the configured one, or the interface's current one. `None`:
    /// there is none, which is a fault. [`Input::SourceAddress`](crate::Input::SourceAddress)
    /// changes it.
    pub source: Option<IpAddr>,
    pub tracks: Vec<Track>,
    /// MTU of the interface: limits the addresses in an advert.
    pub mtu: u32,
    /// Its addresses must never be on two nodes at once, so they are removed when it resigns, without waiting for a
    /// successor.
    #[serde(default)]
    pub is_exclusive: bool,
    /// Its adverts are sent from the virtual MAC of all its addresses, so each advert redirects client traffic to its
    /// sender.
    #[serde(default)]
    pub adverts_draw_clients: bool,
}

impl RouterConfig {
    /// A multicast router with Keepalived's defaults: priority 100, an advert a second, preemption.
    pub fn new(
        name: &str,
        interface: Interface,
        version: Version,
        family: Family,
        vrid: NonZeroU8,
    ) -> Self {
        let transport = Transport::multicast(family);
        Self {
            name: name.to_owned(),
            interface: Some(interface),
            settings: Settings { version, family, vrid, transport, ..Settings::default() },
            addresses: Vec::new(),
            source: None,
            tracks: Vec::new(),
            mtu: 1500,
            is_exclusive: false,
            adverts_draw_clients: false,
        }
    }
}

impl Deref for RouterConfig {
    type Target = Settings;

    fn deref(&self) -> &Settings {
        &self.settings
    }
}

impl DerefMut for RouterConfig {
    fn deref_mut(&mut self) -> &mut Settings {
        &mut self.settings
    }
}

/// The settings of a virtual router that depend only on the configuration. The parser fills them and passes them on
/// unchanged, so a new setting needs no code in between.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Settings {
    /// IP version of adverts and advertised addresses.
    pub family: Family,
    pub version: Version,
    pub vrid: NonZeroU8,
    /// Priority; 255 means owner of the addresses.
    pub priority: NonZeroU8,
    /// `state MASTER`. Its only effect is to disable `nopreempt` and `preempt_delay`.
    pub state_master: bool,
    /// Interval between our adverts: whole seconds in v2 (1..=255 s), centiseconds in v3 (10
    /// ms..=40.95 s). Other values are rounded and limited to the range.
    pub advert_interval: Duration,
    /// Take over from a master with lower priority (`nopreempt` clears it).
    pub preempt: bool,
    /// Delay before preempting a master with lower priority, counted from its first advert.
    pub preempt_delay: Duration,
    /// Adverts missed before a master counts as down, 1..=100.
    pub down_timer_adverts: u8,
    pub auth: Auth,
    /// Multicast or unicast.
    pub transport: Transport,
    /// TTL or hop limit of our adverts.
    pub ttl: u8,
    /// `v3_checksum_as_v2`: omit the pseudo-header from the checksum of v3 over IPv4, and ignore
    /// the checksums of others.
    pub v3_checksum_as_v2: bool,
    /// The checksum of Keepalived before 1.3.7 for v3 unicast over IPv4.
    pub old_unicast_checksum: OldUnicastChecksum,
    /// Unicast adverts must come from a configured peer.
    pub check_unicast_src: bool,
    /// Do not compare the address list in adverts of the current master.
    pub skip_check_adv_addr: bool,
    /// Do not respond to a lower-priority advert.
    pub lower_prio_no_advert: bool,
    /// Monitor the path to the master with BFD, and take over soon after it fails. This requires a master that responds
    /// to lower-priority adverts.
    #[serde(default)]
    pub fast_takeover: bool,
    /// Send one advert before yielding to a higher priority.
    pub higher_prio_send_advert: bool,
    /// An address owner that is MASTER ignores all adverts.
    pub owner_ignore_adverts: bool,
    /// With `nopreempt`, the assumed priority of another router when our adverts were late,
    /// 1..=254.
    pub timer_expired_backup: u8,
    /// Enforce the RFC (§2.10 of the reference), as far as it concerns the engine.
    pub strict: bool,
    /// Schedule for announcing the addresses.
    pub garp: Garp,
    /// Emit [`NotifyKind::MasterPriority`](crate::NotifyKind::MasterPriority) and
    /// [`NotifyKind::BackupPriority`](crate::NotifyKind::BackupPriority).
    pub notify_priority_changes: bool,
    /// `notify_deleted` is configured: a removed router notifies `Deleted`, otherwise `Removed`.
    pub notify_deleted: bool,
    /// An error in the configuration that keeps this router in FAULT.
    pub broken: Option<String>,
}

impl Settings {
    /// Whether it owns the addresses (priority 255).
    pub fn is_owner(&self) -> bool {
        self.priority == NonZeroU8::MAX
    }
}

/// Keepalived's defaults.
impl Default for Settings {
    fn default() -> Self {
        Self {
            family: Family::V4,
            version: Version::V2,
            vrid: NonZeroU8::MIN,
            priority: NonZeroU8::MIN.saturating_add(99),
            state_master: false,
            advert_interval: Duration::from_secs(1),
            preempt: true,
            preempt_delay: Duration::ZERO,
            down_timer_adverts: 3,
            auth: Auth::None,
            transport: Transport::multicast(Family::V4),
            ttl: 255,
            v3_checksum_as_v2: false,
            old_unicast_checksum: OldUnicastChecksum::Auto,
            check_unicast_src: false,
            skip_check_adv_addr: false,
            lower_prio_no_advert: false,
            fast_takeover: false,
            higher_prio_send_advert: false,
            owner_ignore_adverts: false,
            timer_expired_backup: 254,
            strict: false,
            garp: Garp::default(),
            notify_priority_changes: false,
            notify_deleted: false,
            broken: None,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Interface {
    pub id: InterfaceId,
    pub name: String,
}

/// How adverts are sent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Transport {
    /// To all routers on the link.
    Multicast {
        /// The group: 224.0.0.18 or ff02::12, unless configured.
        group: IpAddr,
    },
    /// To each peer. Without peers the router is in FAULT (`unicast_fault_no_peer`).
    Unicast { peers: Vec<UnicastPeer> },
}

impl Transport {
    /// The multicast group of the RFC.
    pub const fn multicast(family: Family) -> Self {
        Self::Multicast { group: wire::vrrp::multicast(family) }
    }

    pub const fn is_unicast(&self) -> bool {
        matches!(self, Self::Unicast { .. })
    }
}

/// A unicast peer. TTLs (hop limits) are checked only if configured.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnicastPeer {
    pub address: IpAddr,
    /// Minimum TTL of its adverts.
    pub min_ttl: Option<u8>,
    /// Maximum TTL of its adverts.
    pub max_ttl: Option<u8>,
}

/// `old_unicast_checksum`: a checksum whose pseudo-header contains the multicast group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum OldUnicastChecksum {
    /// Accept both formats, and use each peer's.
    #[default]
    Auto,
    /// Send the old format.
    Always,
    /// Do not use or accept the old format.
    Never,
}

/// How adverts are authenticated.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub enum Auth {
    #[default]
    None,
    /// A password in clear text (v2 only).
    Pass(Secret),
    /// An IPsec authentication header with HMAC-MD5-96 (v2 over IPv4 only).
    Ah(Secret),
    /// The `auth_hmac` trailer.
    Hmac(HmacConfig),
}

/// Bytes that are hidden in debug output. They are serialized only for passing the configuration from
/// the supervisor to its roles.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Secret(Vec<u8>);

impl Secret {
    pub fn new(bytes: impl Into<Vec<u8>>) -> Self {
        Self(bytes.into())
    }

    pub fn bytes(&self) -> &[u8] {
        &self.0
    }

    /// The first eight bytes, padded with NUL, as used by PASS and AH.
    pub fn first_eight_bytes(&self) -> [u8; 8] {
        let mut out = [0; 8];
        for (to, from) in out.iter_mut().zip(&self.0) {
            *to = *from;
        }
        out
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("********")
    }
}

/// `auth_hmac`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct HmacConfig {
    /// Accepted keys. Several during a key rotation.
    pub keys: Vec<HmacKey>,
    /// Id of the key for signing.
    pub active_key: NonZeroU8,
    /// Maximum offset of a sender's clock, with [`AntiReplay::Time`].
    pub time_window: Duration,
    /// How replayed adverts are detected.
    pub anti_replay: AntiReplay,
    /// Whether to sign, and whether to require signatures.
    pub mode: HmacMode,
}

/// A key of `auth_hmac`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct HmacKey {
    /// Its id in adverts.
    pub id: NonZeroU8,
    /// Its length is within [`Self::LENGTHS`].
    pub secret: Secret,
}

impl HmacKey {
    /// Valid key lengths, in bytes.
    pub const LENGTHS: RangeInclusive<usize> = 32..=64;
}

/// How replayed adverts are detected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum AntiReplay {
    /// By a timestamp outside the window around our clock, or not greater than the sender's last.
    #[default]
    Time,
    /// By a timestamp that is not greater than the sender's last; clocks may differ.
    Monotonic,
}

/// Mode of `auth_hmac`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum HmacMode {
    /// Sign, and accept only signed adverts.
    #[default]
    Enforce,
    /// Sign, and accept unsigned adverts too.
    Permissive,
    /// Do not sign; verify existing signatures.
    ReceiveOnly,
}

/// Schedule for announcing the addresses by gratuitous ARP or unsolicited neighbour advertisement.
/// The caller handles the interval between frames (`garp_interval`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Garp {
    /// Time from becoming MASTER to the second set; zero: no second set.
    pub delay: Duration,
    /// Repetitions in each set, at least 1.
    pub repeat: u32,
    /// Interval of announcements while MASTER; zero: none.
    pub refresh: Duration,
    /// Repetitions of each of these, at least 1.
    pub refresh_repeat: u32,
    /// Time from a lower-priority advert to the second set; zero: no second set.
    pub lower_prio_delay: Duration,
    /// Repetitions in each set after a lower-priority advert; 0: none.
    pub lower_prio_repeat: u32,
}

impl Default for Garp {
    fn default() -> Self {
        Self {
            delay: Duration::from_secs(5),
            repeat: 5,
            refresh: Duration::ZERO,
            refresh_repeat: 1,
            lower_prio_delay: Duration::from_secs(5),
            lower_prio_repeat: 5,
        }
    }
}

/// The type of a tracked object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TrackKind {
    Interface,
    Script,
    /// A file containing a number.
    File,
    /// Processes with a name.
    Process,
    /// A BFD session.
    Bfd,
    /// The configured source address (`track_src_ip`).
    SourceAddress,
    /// A part of the proxy on this machine.
    Proxy,
    /// The kernel's IPVS.
    Ipvs,
}

impl TrackKind {
    /// The name for display.
    pub const fn word(self) -> &'static str {
        match self {
            Self::Interface => "interface",
            Self::Script => "script",
            Self::File => "file",
            Self::Process => "process",
            Self::Proxy => "proxy",
            Self::Ipvs => "ipvs",
            Self::Bfd => "bfd",
            Self::SourceAddress => "source address",
        }
    }
}

impl fmt::Display for TrackKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.word())
    }
}

/// A tracked object of a router or group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Track {
    /// The caller's id.
    pub id: TrackerId,
    pub kind: TrackKind,
    pub name: String,
    /// `None` or `Some(0)`: FAULT while it is down (or, for a value, not zero). Otherwise,
    /// -254..=254: a positive weight is added to the priority while it is up, a negative one while
    /// it is down; a value is multiplied by the weight, and a product of -254 or less means FAULT.
    pub weight: Option<i32>,
    /// Negates the added value: a positive weight is subtracted while it is up, a negative one
    /// added while it is down. Without weight, FAULT while it is up.
    pub reverse: bool,
    /// The router stays in INIT while this is [`TrackerState::Unknown`]. Only without weight.
    pub holds_init: bool,
}

impl Track {
    /// Whether `state` is a failure for an unweighted track.
    pub const fn fails(&self, state: TrackerState) -> bool {
        let failed = match state {
            TrackerState::Unknown => return false,
            TrackerState::Up => false,
            TrackerState::Down | TrackerState::Absent => true,
            TrackerState::Value(value) => value != 0,
        };
        failed != self.reverse
    }
}

/// State of a tracked object.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TrackerState {
    /// No result yet: does not affect the priority and is no fault.
    #[default]
    Unknown,
    Up,
    Down,
    /// It does not exist (an interface, IPVS), or cannot be run (a script, which then has no result).
    Absent,
    /// A number (a tracked file).
    Value(i64),
}
