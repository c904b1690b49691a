//! Writes `keepalived.data`, `keepalived.stats` and `keepalived.json`.

use std::time::Duration;

use control::snapshot::Snapshot;
use control::supervisor::Dump;
use keepalived_conf::model::track::ParamMatch;
use keepalived_conf::model::{Global, Model, TrackProcess};
use role::Frame;
use role::dump::{GlobalLines, ProcessDump};
use vrrp::{TrackKind, TrackerState};

use crate::tracking::Trackers;

pub(crate) fn write_dump(
    what: Dump,
    snapshot: &Snapshot,
    model: &Model,
    trackers: &Trackers,
    frame: &mut Frame,
) {
    let (pid, global) = (std::process::id(), &model.global);
    let dumps = &global.dumps;
    let (own, name, text) = match what {
        Dump::Data => {
            log::info!("Printing VRRP data for process({pid}) on signal");
            (&dumps.state, "keepalived.data", data_dump(snapshot, global))
        }
        Dump::Stats | Dump::StatsAndClear => {
            log::info!("Printing VRRP stats for process({pid}) on signal");
            (&dumps.stats, "keepalived.stats", role::dump::stats(snapshot))
        }
        Dump::Json => {
            log::info!("Printing VRRP as json for process({pid}) on signal");
            let text = if dumps.json_version >= 2 {
                let processes = model.track_processes.iter().map(|it| process_dump(it, trackers));
                role::dump::json_v2(snapshot, &processes.collect::<Vec<_>>())
            } else {
                role::dump::json(snapshot)
            };
            (&dumps.json, "keepalived.json", text)
        }
    };
    frame.write_dump(own.as_deref(), name, dumps.use_instance, global.umask, text);
}

/// The text of `keepalived.data`.
pub(crate) fn data_dump(snapshot: &Snapshot, global: &Global) -> String {
    role::dump::data(snapshot, &global_lines(snapshot, global), &|time| {
        sys::logging::local_time_micros(time.micros)
    })
}

fn process_dump(process: &TrackProcess, trackers: &Trackers) -> ProcessDump {
    let status = trackers.get(TrackKind::Process, &process.name.text);
    let count = status.and_then(|it| it.detail.split(' ').next()?.parse().ok());
    ProcessDump {
        process: process.process.clone(),
        parameters: process.params.join(" "),
        param_match: match process.param_match {
            None => "none",
            Some(ParamMatch::Exact) => "exact",
            Some(ParamMatch::Initial) => "initial",
            Some(ParamMatch::Partial) => "partial",
        }
        .to_owned(),
        min_processes: process.quorum,
        max_processes: process.quorum_max.unwrap_or(u32::MAX),
        current_processes: count.unwrap_or(0),
        have_quorum: status.is_some_and(|it| it.state == TrackerState::Up),
        weight: process.weight.value.into(),
        terminate_delay: process.terminate_delay.as_micros() as u64,
        fork_delay: process.fork_delay.as_micros() as u64,
        fork_delay_timer_running: false,
        terminate_delay_timer_running: false,
        full_command: process.full_command,
    }
}

/// The first section of `keepalived.data`.
fn global_lines(snapshot: &Snapshot, global: &Global) -> Vec<String> {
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
    let sends_advert = !defaults.lower_prio_no_advert;
    out.put("Send advert after receive lower priority advert", sends_advert);
    let sends_advert = defaults.higher_prio_send_advert;
    out.put("Send advert after receive higher priority advert", sends_advert);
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
