//! `global_defs`.

use super::BlockId as B;
use super::Role::{Balancer, Bfd, Daemon, Dbus, Failover, Mail, Snmp};
use super::Value::{Bool, Command, Flag, Interface, Path};
use super::{
    Block, Content, Field, I32, Keyword, LONG, TEXT, Target, U32, U32_MICROS, U32_SECONDS, Value,
    Zero, count, instance, int, micros, seconds, special,
};

use crate::lower::global::GlobalDraft;

const fn kw(
    name: &'static str,
    value: Value,
    default: &'static str,
    role: super::Role,
    doc: &'static str,
) -> Keyword {
    Keyword::new(name, value, default, role, doc)
}

/// A global VRRP setting.
const fn vrrp(
    name: &'static str,
    value: Value,
    default: &'static str,
    doc: &'static str,
) -> Keyword {
    kw(name, value, default, Failover, doc)
}

/// A global default for all instances: the row of the instance keyword, with another name and default.
const fn for_all(name: &'static str, own: &'static str, default: &'static str) -> Keyword {
    let row = instance::row(own).also(&[]).formerly(&[]);
    Keyword { name, default, target: Target::DefaultOf(own), ..row }
}

/// The per-process settings.
macro_rules! process {
    ($prefix:literal, $role:ident, $name:literal, $work:literal, $process:ident) => {
        [
            kw(
                concat!($prefix, "_priority"),
                int(-20, 19),
                "0",
                $role,
                concat!("Nice value of the ", $name, " process."),
            )
            .global(|g| &mut g.$process.nice)
            .lenient(),
            kw(
                concat!($prefix, "_no_swap"),
                Flag,
                "",
                $role,
                concat!("Lock the ", $name, " process into memory."),
            )
            .global(|g| &mut g.$process.no_swap),
            kw(
                concat!($prefix, "_rt_priority"),
                int(1, 99),
                "none",
                $role,
                concat!("Real-time priority of ", $work, "."),
            )
            .global(|g| &mut g.$process.rt_priority)
            .lenient(),
            kw(
                concat!($prefix, "_cpu_affinity"),
                special("CPU …", "0 1", "0 x"),
                "all",
                $role,
                concat!("CPU affinity of the ", $name, " process."),
            )
            .global(|g| &mut g.$process.cpus)
            .lenient(),
            kw(
                concat!($prefix, "_rlimit_rttime"),
                RTTIME,
                "none",
                $role,
                "Limit on real-time CPU time without blocking.",
            )
            .global(|g| &mut g.$process.rlimit_rttime)
            .formerly(&[concat!($prefix, "_rlimit_rtime")]),
        ]
    };
}

/// The reason why the settings of Keepalived's BFD process have no effect.
const NO_BFD_PROCESS: &str = "BFD runs in the failover process; see `vrrp_…`";

/// The per-process settings of all processes, grouped by setting.
const PROCESSES: &[Keyword] = &{
    let processes = [
        process!("vrrp", Failover, "failover", "failover", vrrp_process),
        process!("checker", Balancer, "balancer", "balancing", checker_process),
        process!("bfd", Bfd, "BFD", "BFD", bfd_process),
    ];
    let mut rows = [processes[0][0]; 15];
    let mut at = 0;
    while at < rows.len() {
        rows[at] = processes[at % 3][at / 3];
        if at % 3 == 2 {
            rows[at] = rows[at].ignored(NO_BFD_PROCESS);
        }
        at += 1;
    }
    rows
};

/// The keywords of a receive buffer: its size, and whether it may exceed the kernel's limit.
macro_rules! buffer {
    ($name:literal, $role:ident, $holds:literal, $buffer:ident) => {
        &[
            kw(
                $name,
                count(1, I32, "bytes"),
                "the kernel's",
                $role,
                concat!("Receive buffer of ", $holds, "."),
            )
            .zero(Zero::Default)
            .global(|g| &mut g.buffers.$buffer.size)
            .lenient(),
            kw(
                concat!($name, "_force"),
                Bool,
                "off",
                $role,
                "Allow the buffer to exceed the kernel's limit.",
            )
            .global(|g| &mut g.buffers.$buffer.force),
        ]
    };
}

const COMM: Value = Value::Text { max: 15 };
const FIFO: Value = special("PATH [USER [GROUP]]", "/run/fifo root", "");
const RTTIME: Value = count(1, U32, "µs");

const DAEMON: &[Keyword] = &[
    kw("lvs_id", TEXT, "", Daemon, "The name of this machine.").obsolete("use router_id"),
    kw("router_id", TEXT, "the host name", Daemon, "Name of this node in mail and SNMP.")
        .global(|g| &mut g.router_id)
        .lenient(),
    kw("random_seed", int(0, U32), "the current time", Daemon, "Seed of `${_RANDOM}`.")
        .global(|g| &mut g.random_seed),
    kw(
        "umask",
        special("NUMBER | BIT[|BIT …]", "022", "rwx"),
        "0177",
        Daemon,
        "Permission bits to clear on created files.",
    ),
    kw("startup_script", Command, "", Daemon, "Script to run before the worker processes start.")
        .global(|g| &mut g.startup_script)
        .lenient(),
    kw(
        "startup_script_timeout",
        count(1, 1000, "s"),
        "10",
        Daemon,
        "Timeout of the startup script.",
    )
    .global(|g| &mut g.startup_timeout)
    .lenient(),
    kw(
        "shutdown_script",
        Command,
        "",
        Daemon,
        "Script to run after the worker processes have stopped.",
    )
    .global(|g| &mut g.shutdown_script)
    .lenient(),
    kw(
        "shutdown_script_timeout",
        count(1, 1000, "s"),
        "10",
        Daemon,
        "Timeout of the shutdown script.",
    )
    .global(|g| &mut g.shutdown_timeout)
    .lenient(),
    kw(
        "script_user",
        special("USER [GROUP]", "root root", ""),
        "keepalived_script if it exists",
        Daemon,
        "Default user and group for scripts.",
    )
    .global(|g| &mut g.script_user)
    .lenient(),
    kw(
        "enable_script_security",
        Flag,
        "",
        Daemon,
        "Refuse to run a script as root if other users can modify it.",
    )
    .global(|g| &mut g.script_security),
    kw("use_symlink_paths", Bool, "off", Daemon, "Keep symbolic links in script paths.")
        .global(|g| &mut g.use_symlink_paths),
    kw(
        "set_supplementary_groups",
        Bool,
        "off",
        Daemon,
        "Scripts also get the supplementary groups of their user.",
    )
    .global(|g| &mut g.supplementary_groups)
    .since("2.4.4"),
    kw("process_names", Flag, "", Daemon, "Give each process its own name.")
        .global(|g| &mut g.process_names.distinct),
    kw("process_name", COMM, "", Daemon, "Name of the supervisor process.")
        .global(|g| &mut g.process_names.parent),
    kw("vrrp_process_name", COMM, "", Failover, "Name of the failover process.")
        .global(|g| &mut g.process_names.vrrp),
    kw("checker_process_name", COMM, "", Balancer, "Name of the balancer process.")
        .global(|g| &mut g.process_names.checker)
        .formerly(&["lvs_process_name"]),
    kw("bfd_process_name", COMM, "", Bfd, "Name of the BFD process.")
        .global(|g| &mut g.process_names.bfd)
        .ignored(NO_BFD_PROCESS),
];

const DAEMON_MORE: &[Keyword] = &[
    kw(
        "max_auto_priority",
        int(-1, 99),
        "0",
        Failover,
        "Highest real-time priority to use when timers run late; 99 without a value.",
    )
    .global(|g| &mut g.max_auto_priority)
    .alone("99"),
    kw(
        "min_auto_priority_delay",
        count(1, 10_000_000, "µs"),
        "1000000",
        Failover,
        "Timer delay that triggers `max_auto_priority`.",
    )
    .global(|g| &mut g.min_auto_priority_delay)
    .lenient(),
    kw("notify_fifo", FIFO, "", Failover, "FIFO that every event is written to.")
        .global(|g| &mut g.notify_fifo)
        .lenient(),
    kw("notify_fifo_script", Command, "", Failover, "Script that reads `notify_fifo`.")
        .fills(&Field(|draft: &mut GlobalDraft| &mut draft.fifo_scripts[0]))
        .lenient(),
    kw("vrrp_notify_fifo", FIFO, "", Failover, "FIFO that VRRP events are written to.")
        .global(|g| &mut g.vrrp_notify_fifo)
        .lenient(),
    kw("vrrp_notify_fifo_script", Command, "", Failover, "Script that reads `vrrp_notify_fifo`.")
        .fills(&Field(|draft: &mut GlobalDraft| &mut draft.fifo_scripts[1]))
        .lenient(),
    kw("lvs_notify_fifo", FIFO, "", Balancer, "FIFO that balancer events are written to.")
        .global(|g| &mut g.lvs_notify_fifo)
        .lenient(),
    kw("lvs_notify_fifo_script", Command, "", Balancer, "Script that reads `lvs_notify_fifo`.")
        .fills(&Field(|draft: &mut GlobalDraft| &mut draft.fifo_scripts[2]))
        .lenient(),
    kw(
        "fifo_write_vrrp_states_on_reload",
        Flag,
        "",
        Failover,
        "Write every state to the FIFOs again after a reload, an upgrade or a crash.",
    )
    .global(|g| &mut g.fifo_write_states_on_reload),
    kw(
        "reload_check_config",
        Path,
        "/dev/null",
        Daemon,
        "Check the configuration before a reload, and log the findings to this file.",
    )
    .global(|g| &mut g.reload.check_config)
    .alone("/dev/null"),
    kw("reload_time_file", Path, "", Daemon, "File that contains the time of the next reload.")
        .global(|g| &mut g.reload.time_file)
        .lenient(),
    kw("reload_repeat", Flag, "", Daemon, "Reload at the time in `reload_time_file` every day.")
        .global(|g| &mut g.reload.repeat),
    kw(
        "reload_file",
        Path,
        "/run/keepalived.reload",
        Daemon,
        "File that exists while the configuration is being read.",
    )
    .global(|g| &mut g.reload.file)
    .alone("/run/keepalived.reload"),
    kw("config_save_dir", Path, "", Daemon, "Directory for a copy of each configuration.")
        .global(|g| &mut g.config_save_dir),
    kw(
        "tmp_config_directory",
        Path,
        "",
        Daemon,
        "Directory for Keepalived's temporary copy of the configuration.",
    )
    .global(|g| &mut g.tmp_config_directory)
    .lenient()
    .ignored("Standfast passes the parsed configuration to its processes"),
    kw("data_use_instance", Bool, "off", Daemon, "Name dump files after the instance.")
        .global(|g| &mut g.dumps.use_instance),
    kw("json_version", int(1, 2), "1", Failover, "Format version of keepalived.json.")
        .global(|g| &mut g.dumps.json_version)
        .lenient(),
    kw(
        "iproute_usr_dir",
        Path,
        "",
        Daemon,
        "Directory with names of routing tables and protocols.",
    )
    .global(|g| &mut g.iproute_usr_dir)
    .lenient(),
    kw(
        "iproute_etc_dir",
        Path,
        "",
        Daemon,
        "Directory with names of routing tables and protocols that take precedence.",
    )
    .global(|g| &mut g.iproute_etc_dir)
    .lenient(),
    kw("state_dump_file", Path, "/tmp/keepalived.data", Daemon, "File that `SIGUSR1` writes.")
        .global(|g| &mut g.dumps.state)
        .lenient(),
    kw("stats_dump_file", Path, "/tmp/keepalived.stats", Daemon, "File that `SIGUSR2` writes.")
        .global(|g| &mut g.dumps.stats)
        .lenient(),
    kw("json_dump_file", Path, "/tmp/keepalived.json", Daemon, "File that the JSON signal writes.")
        .global(|g| &mut g.dumps.json)
        .lenient(),
    kw(
        "include_check",
        special("[[+|-]CHECK …]", "read match", ""),
        "",
        Daemon,
        "Checks that apply to later includes: read, match, wildcard_match, brace_match.",
    ),
];

const API: &[Keyword] = &[
    kw(
        "api_listen",
        special("[IP] PORT", "127.0.0.1 9112", "127.0.0.1 70000"),
        "",
        Daemon,
        "TCP port of the API; the default address is 127.0.0.1. May be repeated.",
    )
    .global(|g| &mut g.api.listen)
    .ours(),
    kw(
        "api_node",
        special("IP", "198.51.100.12", "lb2"),
        "",
        Daemon,
        "A node of the group; this node may be included. May be repeated. Without it, the senders of adverts are queried for the status page, and server commands act on this node only.",
    )
    .global(|g| &mut g.api.nodes)
    .ours(),
    kw("api_group", TEXT, "", Daemon, "Group whose members get read access on the API's Unix socket.")
        .global(|g| &mut g.api.group)
        .ours(),
    kw(
        "api_read_token",
        Path,
        "",
        Daemon,
        "File with a token (32 to 64 characters) for read access over TCP.",
    )
    .global(|g| &mut g.api.read_token)
    .ours(),
    kw(
        "api_token",
        Path,
        "",
        Daemon,
        "File with a token (32 to 64 characters) for read and write access over TCP. Nodes that share it exchange server overrides.",
    )
    .global(|g| &mut g.api.token)
    .ours(),
    kw(
        "api_backend_token",
        special("PATH BACKEND …", "/etc/keepalived/deploy.token app", "/etc/keepalived/deploy.token"),
        "",
        Daemon,
        "File with a token (32 to 64 characters) that may only list, drain, disable, enable and weight the servers of these proxy backends. May be repeated.",
    )
    .global(|g| &mut g.api.backend_tokens)
    .ours(),
    kw(
        "api_tls_certificate",
        Path,
        "",
        Daemon,
        "PEM file with a certificate chain. Every `api_listen` port then requires TLS. A reload reads it again.",
    )
    .global(|g| &mut g.api.tls_certificate)
    .ours(),
    kw(
        "api_tls_key",
        Path,
        "",
        Daemon,
        "PEM file with the unencrypted key for `api_tls_certificate`, unless that file contains it.",
    )
    .global(|g| &mut g.api.tls_key)
    .ours(),
];

const VRRP: &[Keyword] = &[
    vrrp(
        "dynamic_interfaces",
        special("[allow_if_changes]", "allow_if_changes", "perhaps"),
        "",
        "Allow interfaces to appear and disappear at run time.",
    )
    .global(|g| &mut g.dynamic_interfaces),
    vrrp("default_interface", Interface, "eth0", "Interface of static addresses without `dev`.")
        .global(|g| &mut g.default_interface)
        .lenient(),
    vrrp(
        "disable_local_igmp",
        Flag,
        "",
        "Stop the kernel's IGMP membership reports for 224.0.0.0/24, on all interfaces.",
    )
    .global(|g| &mut g.disable_local_igmp),
    vrrp(
        "linkbeat_interfaces",
        Value::Block(B::LinkbeatInterfaces),
        "",
        "The same as at the top level.",
    )
    .global(|g| &mut g.linkbeat),
    vrrp(
        "vrrp_mcast_group4",
        Value::Address { families: &[4] },
        "224.0.0.18",
        "Multicast group of IPv4 adverts.",
    )
    .global(|g| &mut g.vrrp.mcast_group4),
    vrrp(
        "vrrp_mcast_group6",
        Value::Address { families: &[6] },
        "ff02::12",
        "Multicast group of IPv6 adverts.",
    )
    .global(|g| &mut g.vrrp.mcast_group6),
    for_all("vrrp_version", "version", "2").with_doc("VRRP version; the default for IPv6 is 3."),
    for_all("vrrp_garp_master_delay", "garp_master_delay", "5").with_doc(
        "Delay from becoming MASTER to the second set of announcements; 0: no second set.",
    ),
    for_all("vrrp_garp_master_repeat", "garp_master_repeat", "5"),
    for_all("vrrp_garp_master_refresh", "garp_master_refresh", "0")
        .with_doc("Interval of announcements while MASTER; 0: none."),
    for_all("vrrp_garp_master_refresh_repeat", "garp_master_refresh_repeat", "1"),
    for_all("vrrp_garp_lower_prio_delay", "garp_lower_prio_delay", "vrrp_garp_master_delay"),
    for_all("vrrp_garp_lower_prio_repeat", "garp_lower_prio_repeat", "vrrp_garp_master_repeat")
        .with_doc("Announcements in each set after an advert of lower priority; 0: none."),
    vrrp(
        "vrrp_garp_interval",
        micros(1, U32_MICROS),
        "none",
        "Delay between gratuitous ARPs on one interface.",
    )
    .zero(Zero::Ignored)
    .global(|g| &mut g.vrrp.garp_interval),
    vrrp(
        "vrrp_gna_interval",
        micros(1, U32_MICROS),
        "none",
        "Delay between unsolicited neighbour advertisements on one interface.",
    )
    .zero(Zero::Ignored)
    .global(|g| &mut g.vrrp.gna_interval),
    vrrp(
        "vrrp_min_garp",
        Bool,
        "off",
        "Send only one announcement, unless other settings override this.",
    )
    .global(|g| &mut g.vrrp.min_garp),
    for_all("vrrp_garp_extra_if", "garp_extra_if", "none")
        .with_doc("Interval (1 to 86400 s) of announcements on other interfaces that have VIPs.")
        .formerly(&["vrrp_vmac_garp_intvl"]),
    for_all("vrrp_down_timer_adverts", "down_timer_adverts", "3"),
    for_all("vrrp_lower_prio_no_advert", "lower_prio_no_advert", "off"),
    for_all("vrrp_fast_takeover", "fast_takeover", "off"),
    for_all("vrrp_drain_deadline", "drain_deadline", "300"),
    for_all("vrrp_higher_prio_send_advert", "higher_prio_send_advert", "off"),
    for_all("vrrp_owner_ignore_adverts", "owner_ignore_adverts", "as strict mode"),
    for_all("v3_checksum_as_v2", "v3_checksum_as_v2", "off"),
    Keyword { value: Bool, ..for_all("vrrp_check_unicast_src", "check_unicast_src", "off") },
    for_all("vrrp_skip_check_adv_addr", "skip_check_adv_addr", "off"),
    for_all("vrrp_strict", "strict_mode", "off"),
    for_all("vrrp_notify_priority_changes", "notify_priority_changes", "off"),
    vrrp(
        "track_proxy_grace",
        seconds(0, 3600),
        "2",
        "How long `track_proxy` waits for a proxy that is restarting.",
    )
    .global(|g| &mut g.vrrp.proxy_grace)
    .ours(),
    vrrp("vrrp_startup_delay", micros(0, U32_MICROS), "0", "Delay before VRRP starts.")
        .global(|g| &mut g.vrrp.startup_delay),
    vrrp(
        "vrrp_delay_after_boot",
        seconds(0, LONG),
        "0",
        "Delay before VRRP starts, counted from boot.",
    )
    .global(|g| &mut g.vrrp.delay_after_boot)
    .since("2.3"),
    vrrp("log_unknown_vrids", Flag, "", "Log adverts of unknown virtual routers.")
        .global(|g| &mut g.vrrp.log_unknown_vrids),
    vrrp(
        "vrrp_rx_bufs_policy",
        special("MTU | ADVERT | BYTES", "ADVERT", "HUGE"),
        "a megabyte",
        "Receive buffer of advert sockets.",
    )
    .global(|g| &mut g.vrrp.rx_bufs_policy)
    .lenient(),
    vrrp(
        "vrrp_rx_bufs_multiplier",
        int(1, U32),
        "3",
        "Number of adverts that fit in the receive buffer.",
    )
    .global(|g| &mut g.vrrp.rx_bufs_multiplier)
    .lenient(),
    vrrp("vmac_prefix", COMM, "vrrp", "Name prefix of VMAC interfaces.")
        .global(|g| &mut g.vrrp.vmac_prefix),
    vrrp(
        "vmac_addr_prefix",
        COMM,
        "vmac_prefix",
        "Name prefix of VMACs on other interfaces that have VIPs.",
    )
    .global(|g| &mut g.vrrp.vmac_addr_prefix),
    vrrp(
        "vrrp_iptables",
        special("[IN [OUT]]", "IN OUT", ""),
        "",
        "iptables chains that block traffic to VIPs; nftables is used instead.",
    )
    .deprecated("nftables"),
    vrrp("vrrp_ipsets", special("[SET …]", "a b", ""), "", "Names of ipsets.")
        .deprecated("nftables"),
    vrrp("nftables", TEXT, "keepalived", "nftables table for packet filter rules.")
        .global(|g| &mut g.firewall.nftables)
        .alone("keepalived"),
    vrrp("nftables_priority", int(-I32, I32), "−1", "Priority of the nftables chains.")
        .global(|g| &mut g.firewall.priority),
    vrrp("nftables_ifindex", Flag, "", "Match interfaces by index, not name.")
        .global(|g| &mut g.firewall.ifindex)
        .ignored("interfaces are always matched by index"),
    vrrp("nftables_counters", Flag, "", "Add packet counters to the rules.")
        .global(|g| &mut g.firewall.counters),
];

const WEBHOOKS: &[Keyword] = &[
    kw(
        "webhook",
        special("URL", "https://alerts.example.net/standfast", "alerts.example.net"),
        "",
        Daemon,
        "URL that receives each event as JSON over HTTP. May be repeated.",
    )
    .global(|g| &mut g.webhooks.urls)
    .ours(),
    kw("webhook_secret", Path, "", Daemon, "File with the secret that signs webhook requests.")
        .global(|g| &mut g.webhooks.secret)
        .ours(),
    kw("webhook_ca", Path, "the system's", Daemon, "CA certificate file for webhooks.")
        .global(|g| &mut g.webhooks.ca)
        .ours(),
];

const OTHERS: &[Keyword] = &[
    kw(
        "notification_email",
        Value::Block(B::NotificationEmail),
        "",
        Mail,
        "Recipients of mail alerts.",
    ),
    kw("notification_email_from", TEXT, "USER@HOST", Mail, "Sender of mail alerts.")
        .global(|g| &mut g.mail.from)
        .lenient(),
    kw(
        "smtp_server",
        special("HOST [PORT]", "192.0.2.25 25", "192.0.2.25 70000"),
        "",
        Mail,
        "Mail server; the default port is 25.",
    ),
    kw("smtp_helo_name", TEXT, "the host name", Mail, "Name to send in HELO.")
        .global(|g| &mut g.mail.helo)
        .lenient(),
    kw(
        "smtp_connect_timeout",
        count(1, U32_SECONDS, "s"),
        "30",
        Mail,
        "Timeout for the mail server.",
    )
    .zero(Zero::One)
    .global(|g| &mut g.mail.timeout),
    kw(
        "smtp_security",
        special("none | starttls | tls", "starttls", "ssl"),
        "none",
        Mail,
        "Encryption of the connection to the mail server.",
    )
    .global(|g| &mut g.mail.security)
    .ours(),
    kw(
        "smtp_login",
        special("USER PASSWORD", "alerts secret", ""),
        "",
        Mail,
        "Credentials for the mail server.",
    )
    .ours(),
    kw("smtp_ca", Value::Path, "the system's", Mail, "CA certificate file.")
        .global(|g| &mut g.mail.ca)
        .ours(),
    kw("smtp_alert", Bool, "unset", Mail, "Default of `smtp_alert` everywhere.")
        .global(|g| &mut g.mail.alert),
    kw("smtp_alert_vrrp", Bool, "unset", Mail, "Default of `smtp_alert` of VRRP.")
        .global(|g| &mut g.mail.alert_vrrp),
    kw("smtp_alert_checker", Bool, "unset", Mail, "Default of `smtp_alert` of checkers.")
        .global(|g| &mut g.mail.alert_checker),
    kw("no_email_faults", Flag, "", Mail, "Send no mail about FAULT.")
        .global(|g| &mut g.mail.no_faults),
    kw(
        "no_checker_emails",
        Bool,
        "off",
        Mail,
        "Send mail about servers only, not about each check.",
    )
    .global(|g| &mut g.mail.no_checker),
    kw("checker_log_all_failures", Bool, "off", Balancer, "Log every failed attempt.")
        .global(|g| &mut g.lvs.log_all_failures),
    kw(
        "lvs_timeouts",
        special("[tcp SECONDS] [tcpfin SECONDS] [udp SECONDS]", "tcp 7200 udp 60", "tcp x"),
        "the kernel's",
        Balancer,
        "IPVS connection timeouts, up to 31 days.",
    )
    .lenient(),
    kw("lvs_flush", Flag, "", Balancer, "Flush the IPVS table on startup.")
        .global(|g| &mut g.lvs.flush),
    kw(
        "lvs_flush_on_stop",
        special("[VS]", "VS", "XX"),
        "",
        Balancer,
        "Flush the IPVS table on shutdown; VS: only the configured services.",
    )
    .global(|g| &mut g.lvs.flush_on_stop)
    .formerly(&["lvs_flush_onstop"]),
    kw(
        "lvs_sync_daemon",
        special(
            "INTERFACE [[inst] INSTANCE] [id N] [maxlen N] [port N] [ttl N] [group IP]",
            "eth0 V id 7",
            "eth0 V id 256",
        ),
        "",
        Balancer,
        "Synchronise IPVS connections with the other node, following the instance's state.",
    )
    .global(|g| &mut g.vrrp.lvs_sync_daemon)
    .lenient(),
    kw(
        "nftables_ipvs",
        TEXT,
        "keepalived_ipvs",
        Balancer,
        "nftables table that marks packets of virtual server groups. Needs Linux 5.6.",
    )
    .global(|g| &mut g.firewall.ipvs_table)
    .alone("keepalived_ipvs"),
    kw(
        "nftables_ipvs_priority",
        int(-I32, I32),
        "−1",
        Balancer,
        "Priority of the nftables chains.",
    )
    .global(|g| &mut g.firewall.ipvs_priority),
    kw("nftables_ipvs_start_fwmark", int(1, U32), "1000", Balancer, "First firewall mark to use.")
        .global(|g| &mut g.firewall.ipvs_start_fwmark),
];

const OTHERS_MORE: &[Keyword] = &[
    kw(
        "rs_init_notifies",
        Bool,
        "off",
        Balancer,
        "Run `notify_up` for servers that are initially up.",
    )
    .global(|g| &mut g.lvs.rs_init_notifies),
    kw("snmp_socket", TEXT, "unix:/var/agentx/master", Snmp, "Address of the SNMP master agent.")
        .global(|g| &mut g.snmp.socket)
        .lenient(),
    kw("enable_traps", Flag, "", Snmp, "Send SNMP traps.").global(|g| &mut g.snmp.traps),
    kw("enable_snmp_vrrp", Flag, "", Snmp, "Serve the VRRP part of Keepalived's MIB.")
        .global(|g| &mut g.snmp.vrrp),
    kw("enable_snmp_checker", Flag, "", Snmp, "Serve the checker part of Keepalived's MIB.")
        .global(|g| &mut g.snmp.checker),
    kw("enable_snmp_rfc", Flag, "", Snmp, "Serve the MIBs of RFC 2787 and RFC 6527."),
    kw("enable_snmp_rfcv2", Flag, "", Snmp, "Serve the MIB of RFC 2787.")
        .global(|g| &mut g.snmp.rfc_v2),
    kw("enable_snmp_rfcv3", Flag, "", Snmp, "Serve the MIB of RFC 6527.")
        .global(|g| &mut g.snmp.rfc_v3),
    kw("enable_snmp_keepalived", Flag, "", Snmp, "Serve both parts of Keepalived's MIB."),
    kw(
        "snmp_vs_stats_update_interval",
        micros(1_000, 30_000_000),
        "5",
        Snmp,
        "Refresh interval of virtual server counters.",
    )
    .global(|g| &mut g.snmp.vs_stats_interval),
    kw(
        "snmp_rs_stats_update_interval",
        micros(0, 30_000_000),
        "0: as virtual servers",
        Snmp,
        "Refresh interval of real server counters.",
    )
    .global(|g| &mut g.snmp.rs_stats_interval),
    kw("enable_dbus", Flag, "", Dbus, "Enable the D-Bus interface.")
        .global(|g| &mut g.dbus.enabled),
    kw("dbus_service_name", TEXT, "org.keepalived.Vrrp1", Dbus, "D-Bus service name.")
        .global(|g| &mut g.dbus.service_name)
        .lenient(),
    kw(
        "dbus_no_interface_name",
        TEXT,
        "none",
        Dbus,
        "Interface name in the D-Bus paths of instances without an interface.",
    )
    .global(|g| &mut g.dbus.no_interface_name)
    .lenient(),
];

pub(super) const BLOCKS: &[Block] = &[
    Block {
        id: B::GlobalDefs,
        title: "global_defs",
        doc: "Global settings. A second block adds to the first; the last value of a keyword applies.",
        content: Content::Keywords(&[
            DAEMON,
            PROCESSES,
            DAEMON_MORE,
            API,
            VRRP,
            buffer!("vrrp_netlink_cmd_rcv_bufs", Failover, "netlink responses", vrrp_command),
            buffer!("vrrp_netlink_monitor_rcv_bufs", Failover, "netlink events", vrrp_monitor),
            buffer!("process_monitor_rcv_bufs", Failover, "process events", process_monitor),
            OTHERS,
            WEBHOOKS,
            buffer!("lvs_netlink_cmd_rcv_bufs", Balancer, "netlink responses", lvs_command),
            buffer!("lvs_netlink_monitor_rcv_bufs", Balancer, "netlink events", lvs_monitor),
            OTHERS_MORE,
        ]),
    },
    Block {
        id: B::NotificationEmail,
        title: "notification_email",
        doc: "Addresses, one or more per line.",
        content: Content::Lines {
            grammar: "ADDRESS …",
            options: None,
            good: "root@example.net",
            bad: "",
        },
    },
];
