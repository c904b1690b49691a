//! Writes `keepalived.data`, `.stats` and `.json`, and creates the snapshot for them and for
//! clients.

use std::time::Duration;

use control::snapshot::{Interface, Snapshot};
use control::supervisor::Dump;
use role::dump::{GlobalLines, log_dump};
use role::timestamp;
use vrrp::TrackKind;

use crate::kernel::Owner;
use crate::report::{self, ReportSources};
use crate::role::Role;

impl Role {
    /// The role's state for clients.
    pub(crate) fn snapshot(&self) -> Snapshot {
        let engine = self.engine.snapshot(self.now());
        let held = |place: usize, what, index| {
            self.routers
                .ids
                .get(place)
                .map_or((false, 0), |&id| self.kernel.state_of(Owner::Router(id), what, index))
        };
        let mut snapshot = report::snapshot(
            &engine,
            ReportSources {
                plan: &self.plan,
                records: &self.frame.records,
                node: self.frame.node(self.model.global.router_id.as_deref()),
                trackers: &self.trackers,
                sessions: self.session_list(),
                interfaces: self.interface_list(),
                notices: [
                    self.plan.notices.clone(),
                    self.kernel_notices(),
                    self.sessions.notices(),
                    self.sync_daemons.notice().into_iter().collect(),
                ]
                .concat(),
                held: &held,
                barriers: &self.barriers,
                duplicates: &self.duplicates,
                mishaps: self.mishaps(timestamp(self.now().unix)),
                watchers: &|router| self.watchers(router),
            },
        );
        self.report_drains(&mut snapshot.instances);
        Snapshot { announcements: self.announcements(), unfit: self.unfit(), ..snapshot }
    }

    fn interface_list(&self) -> Vec<Interface> {
        self.plan
            .interfaces
            .iter()
            .map(|(name, instances)| {
                let link = self.kernel.link(name);
                let addresses = || {
                    self.kernel
                        .addresses_of(name)
                        .map(|a| &a.ip)
                        .filter(|ip| !self.kernel.is_virtual(**ip))
                };
                Interface {
                    name: name.clone(),
                    index: link.map(|l| l.index),
                    up: self.interfaces.is_up(name),
                    mtu: link.map_or(0, |l| l.mtu),
                    mac: link.map_or(String::new(), |l| report::mac_text(&l.hw_address)),
                    ipv4: report::first(addresses(), true),
                    ipv6: report::first(addresses(), false),
                    instances: instances.clone(),
                }
            })
            .collect()
    }

    /// The text of `keepalived.data`.
    fn data(&self, snapshot: &Snapshot) -> String {
        role::dump::data(snapshot, &self.global_lines(snapshot), &|time| {
            sys::logging::local_time_micros(time.micros)
        })
    }

    /// `--dump-conf`: logs the content of `keepalived.data`.
    pub(crate) fn log_data(&self) {
        log_dump(&self.data(&self.snapshot()));
    }

    /// Writes one of the files.
    pub(crate) fn dump(&mut self, what: Dump) {
        let snapshot = self.snapshot();
        let pid = std::process::id();
        let global = &self.model.global;
        let dumps = &global.dumps;
        let (own, name, text) = match what {
            Dump::Data => {
                log::info!("Printing VRRP data for process({pid}) on signal");
                (&dumps.state, "keepalived.data", self.data(&snapshot))
            }
            Dump::Stats | Dump::StatsAndClear => {
                log::info!("Printing VRRP stats for process({pid}) on signal");
                (&dumps.stats, "keepalived.stats", role::dump::stats(&snapshot))
            }
            Dump::Json => {
                log::info!("Printing VRRP as json for process({pid}) on signal");
                let text = if dumps.json_version >= 2 {
                    role::dump::json_v2(&snapshot, &self.process_dumps())
                } else {
                    role::dump::json(&snapshot)
                };
                (&dumps.json, "keepalived.json", text)
            }
        };
        self.frame.write_dump(own.as_deref(), name, dumps.use_instance, global.umask, text);
        if what == Dump::StatsAndClear {
            self.engine.clear_statistics();
        }
    }

    fn process_dumps(&self) -> Vec<role::dump::ProcessDump> {
        self.model
            .track_processes
            .iter()
            .map(|process| {
                let fact = self.trackers.get(TrackKind::Process, &process.name.text);
                let count = fact.and_then(|f| f.detail.split(' ').next()?.parse().ok());
                role::dump::ProcessDump {
                    process: process.process.clone(),
                    parameters: process.params.join(" "),
                    param_match: match process.param_match {
                        None => "none",
                        Some(keepalived_conf::model::track::ParamMatch::Exact) => "exact",
                        Some(keepalived_conf::model::track::ParamMatch::Initial) => "initial",
                        Some(keepalived_conf::model::track::ParamMatch::Partial) => "partial",
                    }
                    .to_owned(),
                    min_processes: process.quorum,
                    max_processes: process.quorum_max.unwrap_or(u32::MAX),
                    current_processes: count.unwrap_or(0),
                    have_quorum: fact.is_some_and(|f| f.state == vrrp::TrackerState::Up),
                    weight: process.weight.value.into(),
                    terminate_delay: process.terminate_delay.as_micros() as u64,
                    fork_delay: process.fork_delay.as_micros() as u64,
                    fork_delay_timer_running: false,
                    terminate_delay_timer_running: false,
                    full_command: process.full_command,
                }
            })
            .collect()
    }

    /// The first section of `keepalived.data`.
    fn global_lines(&self, snapshot: &Snapshot) -> Vec<String> {
        let global = &self.model.global;
        let vrrp = &global.vrrp;
        let defaults = &vrrp.instances;
        let garp = &defaults.garp;
        let secs = |d: Duration| d.as_secs_f64();
        let gap = |d: Duration| format!("{:.6}", d.as_secs_f64());
        let mut out = GlobalLines::default();
        out.put("Network namespace", global.net_namespace.as_deref().unwrap_or("(default)"));
        out.put_node(&snapshot.node.router_id, global);
        out.put("Dynamic interfaces", global.dynamic_interfaces.is_some());
        out.put("Default interface", &global.default_interface);
        out.put("VRRP notify priority changes", defaults.notify_priority_changes);
        out.put("VRRP IPv4 mcast group", vrrp.mcast_group4);
        out.put("VRRP IPv6 mcast group", vrrp.mcast_group6);
        out.put("Gratuitous ARP delay", secs(garp.delay));
        out.put("Gratuitous ARP repeat", garp.repeat);
        out.put("Gratuitous ARP refresh timer", secs(garp.refresh));
        out.put("Gratuitous ARP refresh repeat", garp.refresh_repeat);
        out.put("Gratuitous ARP lower priority delay", secs(garp.lower_prio_delay));
        out.put("Gratuitous ARP lower priority repeat", garp.lower_prio_repeat);
        out.put("Num adverts before down", defaults.down_timer_adverts);
        let answers = !defaults.lower_prio_no_advert;
        out.put("Send advert after receive lower priority advert", answers);
        let answers = defaults.higher_prio_send_advert;
        out.put("Send advert after receive higher priority advert", answers);
        out.put("Gratuitous ARP interval", gap(vrrp.garp_interval));
        out.put("Gratuitous NA interval", gap(vrrp.gna_interval));
        out.put("VRRP default protocol version", defaults.version.number());
        out.put("VRRP check unicast_src", defaults.check_unicast_src);
        out.put("VRRP skip check advert addresses", defaults.skip_check_adv_addr);
        out.put("VRRP strict mode", defaults.strict);
        out.put("VRRP process priority", global.vrrp_process.nice);
        out.put("VRRP don't swap", global.vrrp_process.no_swap);
        out.put("VRRP realtime priority", global.vrrp_process.rt_priority.unwrap_or(0));
        let security = if global.script_security { "enabled" } else { "disabled" };
        out.0.push(format!("Script security {security}"));
        if let Some(user) = &global.script_user {
            let group = user.group.as_ref().map(|group| format!(" group {group}"));
            let group = group.unwrap_or_default();
            out.0.push(format!("Default script user {}{group}", user.user));
        }
        out.put("umask", format_args!("{:04o}", global.umask));
        out.0
    }
}
