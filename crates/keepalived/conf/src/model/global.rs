//! `global_defs` and the top-level keywords.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use findings::source::Span;
use serde::{Deserialize, Serialize};

use super::command::{Command, Fifo, ScriptUser};
use super::setting::{Name, Origins};
use super::vrrp::Instance;
use super::webhook::Webhooks;
use super::{Linkbeat, Secret};

/// Process-wide settings. `None` means that the setting is absent, and its consumer chooses the default.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Global {
    /// Where the settings came from.
    #[serde(skip)]
    pub origins: Origins,
    pub net_namespace: Option<Name>,
    /// `net_namespace_ipvs`; an empty name is the default namespace.
    pub net_namespace_ipvs: Option<Name>,
    pub namespace_with_ipsets: bool,
    pub use_pid_dir: bool,
    pub instance: Option<Name>,
    /// `child_wait_time`; default 5 s.
    pub child_wait_time: Duration,
    /// `linkbeat_use_polling`: poll all interfaces.
    pub linkbeat_polling: bool,
    /// `linkbeat_interfaces`.
    pub linkbeat: Vec<Linkbeat>,

    /// `router_id`; `None`: the host's name.
    pub router_id: Option<String>,
    pub random_seed: Option<u32>,
    /// `umask`; default 0o177.
    pub umask: u32,
    pub startup_script: Option<Command>,
    /// `startup_script_timeout`; default 10 s.
    pub startup_timeout: Duration,
    pub shutdown_script: Option<Command>,
    /// `shutdown_script_timeout`; default 10 s.
    pub shutdown_timeout: Duration,
    pub script_user: Option<ScriptUser>,
    /// `enable_script_security`.
    pub script_security: bool,
    pub use_symlink_paths: bool,
    /// `set_supplementary_groups`.
    pub supplementary_groups: bool,
    pub process_names: ProcessNames,
    /// Scheduling of the failover role.
    pub vrrp_process: ProcessTuning,
    /// Scheduling of the balancer role.
    pub checker_process: ProcessTuning,
    /// Scheduling of BFD.
    pub bfd_process: ProcessTuning,
    /// `max_auto_priority`, −1..=99: real-time priority that may be taken when timers run late;
    /// 0: never.
    pub max_auto_priority: i8,
    /// `min_auto_priority_delay`: the timer delay that triggers `max_auto_priority`; default 1 s.
    pub min_auto_priority_delay: Duration,

    pub dynamic_interfaces: Option<DynamicInterfaces>,
    /// `default_interface`; default eth0. For static addresses without `dev`.
    pub default_interface: String,
    pub disable_local_igmp: bool,

    pub vrrp: GlobalVrrp,
    /// `notify_fifo`: events of every role.
    pub notify_fifo: Option<Fifo>,
    pub vrrp_notify_fifo: Option<Fifo>,
    pub lvs_notify_fifo: Option<Fifo>,
    /// `fifo_write_vrrp_states_on_reload`.
    pub fifo_write_states_on_reload: bool,

    pub mail: Mail,
    pub webhooks: Webhooks,
    pub lvs: GlobalLvs,
    pub firewall: Firewall,
    /// Netlink and process monitor buffers.
    pub buffers: Buffers,
    pub snmp: Snmp,
    pub dbus: Dbus,
    pub reload: Reload,
    pub dumps: Dumps,
    /// `iproute_usr_dir`: the directory of iproute2's name tables, besides the one in /etc.
    pub iproute_usr_dir: Option<PathBuf>,
    pub iproute_etc_dir: Option<PathBuf>,
    pub tmp_config_directory: Option<PathBuf>,
    pub config_save_dir: Option<PathBuf>,
    pub api: Api,
}

impl Global {
    /// The network namespace of IPVS, if it is not the daemon's: an `ip netns` name, or a path.
    pub fn ipvs_namespace(&self) -> Option<&str> {
        let name = self.net_namespace_ipvs.as_deref()?;
        Some(if name.is_empty() { "/proc/1/ns/net" } else { name })
    }

    /// The value and span of a component's own mail alert keyword, or else of `smtp_alert`.
    pub(crate) fn smtp_alert(&self, part: (&str, Option<bool>)) -> Option<(bool, Span)> {
        let all = ("smtp_alert", self.mail.alert);
        let mut settings = [part, all].into_iter();
        settings.find_map(|(keyword, on)| on.zip(self.origins.of(keyword).span()))
    }
}

/// Access to the API. Root always has access through the Unix socket.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Api {
    /// `api_listen`: TCP ports.
    pub listen: Vec<SocketAddr>,
    /// `api_node`: other nodes.
    pub nodes: Vec<IpAddr>,
    /// `api_group`: its members have read access on the Unix socket.
    pub group: Option<String>,
    /// `api_read_token`: file with the token for reading over TCP.
    pub read_token: Option<PathBuf>,
    /// `api_token`: file with the token for reading and writing over TCP.
    pub token: Option<PathBuf>,
    /// `api_backend_token`: tokens that are limited to backends.
    pub backend_tokens: Vec<BackendToken>,
    /// `api_tls_certificate`: file with the certificate chain for TCP clients.
    pub tls_certificate: Option<PathBuf>,
    /// `api_tls_key`: file with its key.
    pub tls_key: Option<PathBuf>,
}

impl Api {
    /// All files with tokens, each with its keyword.
    pub fn token_files(&self) -> impl Iterator<Item = (&'static str, &PathBuf)> {
        let read = self.read_token.iter().map(|file| ("api_read_token", file));
        let write = self.token.iter().map(|file| ("api_token", file));
        let limited = self.backend_tokens.iter().map(|it| ("api_backend_token", &it.file));
        read.chain(write).chain(limited)
    }

    /// The files of the certificate and of the key, if TLS is on. Either keyword alone names a file with both.
    #[must_use]
    pub fn tls_files(&self) -> Option<[&PathBuf; 2]> {
        let (certificate, key) = (self.tls_certificate.as_ref(), self.tls_key.as_ref());
        Some([certificate.or(key)?, key.or(certificate)?])
    }
}

/// A token that may list and override only the servers of some proxy backends.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackendToken {
    /// The file with the token.
    pub file: PathBuf,
    /// The names of the backends; at least one.
    pub backends: Vec<String>,
}

/// Names of the processes (at most 15 bytes).
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ProcessNames {
    /// `process_names`: give each process its own name.
    pub distinct: bool,
    /// `process_name`: of the parent.
    pub parent: Option<String>,
    /// `vrrp_process_name`.
    pub vrrp: Option<String>,
    /// `checker_process_name`.
    pub checker: Option<String>,
    /// `bfd_process_name`.
    pub bfd: Option<String>,
}

/// Scheduling and memory of one process.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ProcessTuning {
    /// `…_priority`: nice value, −20..=19; default 0.
    pub nice: i8,
    /// `…_no_swap`: lock memory.
    pub no_swap: bool,
    /// `…_rt_priority`: SCHED_RR priority, 1..=99.
    pub rt_priority: Option<u8>,
    /// `…_cpu_affinity`: CPU numbers; empty: all.
    pub cpus: Vec<u16>,
    /// `…_rlimit_rttime`.
    pub rlimit_rttime: Option<Duration>,
}

/// `dynamic_interfaces`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DynamicInterfaces {
    /// Interfaces may appear and disappear.
    Allow,
    /// `allow_if_changes`: they may also change their type.
    AllowTypeChanges,
}

/// Global VRRP settings.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct GlobalVrrp {
    /// The template that every instance is copied from. It holds the defaults of `global_defs`.
    pub instances: Box<Instance>,
    /// `vrrp_mcast_group4`; default 224.0.0.18.
    pub mcast_group4: Ipv4Addr,
    /// `vrrp_mcast_group6`; default ff02::12.
    pub mcast_group6: Ipv6Addr,
    /// `vrrp_garp_interval`: gap between gratuitous ARPs on one interface; zero: none.
    pub garp_interval: Duration,
    /// `vrrp_gna_interval`: gap between unsolicited neighbour advertisements; zero: none.
    pub gna_interval: Duration,
    /// `vrrp_min_garp`.
    pub min_garp: bool,
    /// `track_proxy_grace`; default 2 s.
    pub proxy_grace: Duration,
    /// `vrrp_startup_delay`.
    pub startup_delay: Duration,
    /// `vrrp_delay_after_boot`. The longer of this and `startup_delay` applies.
    pub delay_after_boot: Duration,
    pub log_unknown_vrids: bool,
    /// `vrrp_rx_bufs_policy`.
    pub rx_bufs_policy: Option<RxBufsPolicy>,
    /// `vrrp_rx_bufs_multiplier`; default 3.
    pub rx_bufs_multiplier: u32,
    /// `vmac_prefix`; default `vrrp`.
    pub vmac_prefix: String,
    /// `vmac_addr_prefix`; default: `vmac_prefix`.
    pub vmac_addr_prefix: String,
    pub lvs_sync_daemon: Option<LvsSyncDaemon>,
}

/// `vrrp_rx_bufs_policy`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RxBufsPolicy {
    /// `MTU`: by the interface's MTU.
    Mtu,
    /// `ADVERT`: by the size of adverts.
    Advert,
    Bytes(u32),
}

/// `lvs_sync_daemon`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LvsSyncDaemon {
    pub interface: Name,
    /// The instance whose state it follows; `None`: both daemons run.
    pub instance: Option<Name>,
    /// `id`, 0..=255.
    pub id: Option<u8>,
    /// `maxlen`, 1..=65507.
    pub max_len: Option<u16>,
    pub port: Option<u16>,
    /// `ttl`, 1..=255.
    pub ttl: Option<u8>,
    /// `group`: multicast address.
    pub group: Option<IpAddr>,
}

impl LvsSyncDaemon {
    /// Uses the kernel's defaults for all other settings.
    pub(crate) fn new(interface: Name, instance: Option<Name>) -> Self {
        Self { interface, instance, id: None, max_len: None, port: None, ttl: None, group: None }
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Mail {
    /// `notification_email`.
    pub recipients: Vec<String>,
    /// `notification_email_from`; `None`: user@host.
    pub from: Option<String>,
    /// `smtp_server`: host and port (25).
    pub server: Option<(String, u16)>,
    /// `smtp_helo_name`; `None`: the host's name.
    pub helo: Option<String>,
    /// `smtp_connect_timeout`; default 30 s.
    pub timeout: Duration,
    /// `smtp_alert`.
    pub alert: Option<bool>,
    /// `smtp_alert_vrrp`.
    pub alert_vrrp: Option<bool>,
    /// `smtp_alert_checker`.
    pub alert_checker: Option<bool>,
    /// `no_email_faults`.
    pub no_faults: bool,
    /// `no_checker_emails`.
    pub no_checker: bool,
    /// `smtp_security` (Standfast extension); default: none, as in Keepalived.
    pub security: MailSecurity,
    /// `smtp_login USER PASSWORD` (Standfast extension).
    pub login: Option<(String, Secret)>,
    /// `smtp_ca` (Standfast extension): the CA certificate file; `None`: the system's.
    pub ca: Option<PathBuf>,
}

/// Encryption of the connection to the mail server.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum MailSecurity {
    #[default]
    None,
    /// `starttls`: no mail is sent if the server does not offer it.
    StartTls,
    /// `tls`: TLS from the first byte (usually port 465).
    Tls,
}

impl Default for Mail {
    fn default() -> Self {
        Self {
            recipients: Vec::new(),
            from: None,
            server: None,
            helo: None,
            timeout: Duration::from_secs(30),
            alert: None,
            alert_vrrp: None,
            alert_checker: None,
            no_faults: false,
            no_checker: false,
            security: MailSecurity::None,
            login: None,
            ca: None,
        }
    }
}

/// Global IPVS settings.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct GlobalLvs {
    /// `lvs_timeouts`: tcp.
    pub timeout_tcp: Option<Duration>,
    /// `lvs_timeouts`: tcpfin.
    pub timeout_tcp_fin: Option<Duration>,
    /// `lvs_timeouts`: udp.
    pub timeout_udp: Option<Duration>,
    /// `lvs_flush`.
    pub flush: bool,
    /// `lvs_flush_on_stop`.
    pub flush_on_stop: Option<FlushOnStop>,
    /// `checker_log_all_failures`.
    pub log_all_failures: bool,
    pub rs_init_notifies: bool,
}

/// `lvs_flush_on_stop [VS]`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FlushOnStop {
    /// The whole table.
    All,
    /// `VS`: our virtual servers.
    Own,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Firewall {
    /// `vrrp_iptables`: chains for input and output.
    pub iptables: Option<Iptables>,
    /// `vrrp_ipsets`: names as written; empty list: do not use ipsets.
    pub ipsets: Option<Vec<String>>,
    /// `nftables`: the table.
    pub nftables: Option<String>,
    /// `nftables_priority`; default −1.
    pub priority: Option<i32>,
    /// `nftables_ifindex`.
    pub ifindex: bool,
    /// `nftables_counters`.
    pub counters: bool,
    /// `nftables_ipvs`: the table.
    pub ipvs_table: Option<String>,
    /// `nftables_ipvs_priority`; default −1.
    pub ipvs_priority: Option<i32>,
    /// `nftables_ipvs_start_fwmark`; default 1000.
    pub ipvs_start_fwmark: Option<u32>,
}

/// `vrrp_iptables [IN [OUT]]`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Iptables {
    /// Chain for input.
    pub input: String,
    /// Chain for output; `None`: only input is filtered.
    pub output: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Buffers {
    /// `vrrp_netlink_cmd_rcv_bufs`.
    pub vrrp_command: Buffer,
    /// `vrrp_netlink_monitor_rcv_bufs`.
    pub vrrp_monitor: Buffer,
    /// `lvs_netlink_cmd_rcv_bufs`.
    pub lvs_command: Buffer,
    /// `lvs_netlink_monitor_rcv_bufs`.
    pub lvs_monitor: Buffer,
    /// `process_monitor_rcv_bufs`.
    pub process_monitor: Buffer,
}

/// One receive buffer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Buffer {
    /// Bytes; `None`: the kernel's default.
    pub size: Option<u32>,
    /// `…_force`: allow the size to exceed the kernel's limit.
    pub force: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Snmp {
    /// `snmp_socket`.
    pub socket: Option<String>,
    /// `enable_traps`.
    pub traps: bool,
    /// `enable_snmp_vrrp`.
    pub vrrp: bool,
    /// `enable_snmp_checker`.
    pub checker: bool,
    /// `enable_snmp_rfc`, `enable_snmp_rfcv2`.
    pub rfc_v2: bool,
    /// `enable_snmp_rfc`, `enable_snmp_rfcv3`.
    pub rfc_v3: bool,
    /// `snmp_vs_stats_update_interval`.
    pub vs_stats_interval: Option<Duration>,
    /// `snmp_rs_stats_update_interval`.
    pub rs_stats_interval: Option<Duration>,
}

impl Snmp {
    /// Whether any MIB is served.
    pub fn is_enabled(&self) -> bool {
        self.vrrp || self.checker || self.rfc_v2 || self.rfc_v3
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Dbus {
    /// `enable_dbus`.
    pub enabled: bool,
    /// `dbus_service_name`.
    pub service_name: Option<String>,
    /// `dbus_no_interface_name`.
    pub no_interface_name: Option<String>,
}

/// Reload settings.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Reload {
    /// `reload_check_config`: log file of the check.
    pub check_config: Option<PathBuf>,
    /// `reload_time_file`.
    pub time_file: Option<PathBuf>,
    /// `reload_repeat`.
    pub repeat: bool,
    /// `reload_file`.
    pub file: Option<PathBuf>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Dumps {
    /// `data_use_instance`.
    pub use_instance: bool,
    /// `json_version`, 1 or 2; default 1.
    pub json_version: u8,
    /// `state_dump_file`.
    pub state: Option<PathBuf>,
    /// `stats_dump_file`.
    pub stats: Option<PathBuf>,
    /// `json_dump_file`.
    pub json: Option<PathBuf>,
}

impl Default for Dumps {
    fn default() -> Self {
        Self { use_instance: false, json_version: 1, state: None, stats: None, json: None }
    }
}

impl Default for GlobalVrrp {
    fn default() -> Self {
        Self {
            instances: Box::new(Instance::new()),
            mcast_group4: Ipv4Addr::new(224, 0, 0, 18),
            mcast_group6: Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 0x12),
            garp_interval: Duration::ZERO,
            gna_interval: Duration::ZERO,
            min_garp: false,
            proxy_grace: Duration::from_secs(2),
            startup_delay: Duration::ZERO,
            delay_after_boot: Duration::ZERO,
            log_unknown_vrids: false,
            rx_bufs_policy: None,
            rx_bufs_multiplier: 3,
            vmac_prefix: "vrrp".to_owned(),
            vmac_addr_prefix: "vrrp".to_owned(),
            lvs_sync_daemon: None,
        }
    }
}

impl Default for Global {
    fn default() -> Self {
        Self {
            origins: Origins::default(),
            net_namespace: None,
            net_namespace_ipvs: None,
            namespace_with_ipsets: false,
            use_pid_dir: false,
            instance: None,
            child_wait_time: Duration::from_secs(5),
            linkbeat_polling: false,
            linkbeat: Vec::new(),
            router_id: None,
            random_seed: None,
            umask: 0o177,
            startup_script: None,
            startup_timeout: Duration::from_secs(10),
            shutdown_script: None,
            shutdown_timeout: Duration::from_secs(10),
            script_user: None,
            script_security: false,
            use_symlink_paths: false,
            supplementary_groups: false,
            process_names: ProcessNames::default(),
            vrrp_process: ProcessTuning::default(),
            checker_process: ProcessTuning::default(),
            bfd_process: ProcessTuning::default(),
            max_auto_priority: 0,
            min_auto_priority_delay: Duration::from_secs(1),
            dynamic_interfaces: None,
            default_interface: "eth0".to_owned(),
            disable_local_igmp: false,
            vrrp: GlobalVrrp::default(),
            notify_fifo: None,
            vrrp_notify_fifo: None,
            lvs_notify_fifo: None,
            fifo_write_states_on_reload: false,
            mail: Mail::default(),
            webhooks: Webhooks::default(),
            lvs: GlobalLvs::default(),
            firewall: Firewall::default(),
            buffers: Buffers::default(),
            snmp: Snmp::default(),
            dbus: Dbus::default(),
            reload: Reload::default(),
            dumps: Dumps::default(),
            iproute_usr_dir: None,
            iproute_etc_dir: None,
            tmp_config_directory: None,
            config_save_dir: None,
            api: Api::default(),
        }
    }
}
