//! Resolves the configured scripts, and creates the worker's settings.

use std::collections::BTreeSet;

use control::proxy::Part;
use keepalived_conf::model::vrrp::NotifyScripts;
use keepalived_conf::model::{Model, Name, TrackProcess, Weight};
use notify::event::{NotifyKind, NotifyScript, StateChange};
use notify::resolve::Resolver;
use notify::settings::{ProxyTrackerConfig, ScriptCommand, ScriptTrackerConfig, WorkerConfig};

/// The notify scripts of an instance or group, resolved.
#[derive(Clone, Debug, Default)]
pub(crate) struct Scripts {
    /// Each with its kind of notification; `None`: `notify`, for every change of the state.
    commands: Vec<(Option<NotifyKind>, ScriptCommand)>,
    /// Key in `keepalived.json` and command line of those that are configured.
    pub(crate) listed: Vec<(String, String)>,
}

impl Scripts {
    pub(crate) fn of(
        from: &NotifyScripts,
        resolver: &Resolver<'_>,
        subject: &str,
        notices: &mut Vec<String>,
    ) -> Self {
        let mut out = Self::default();
        let lower = NotifyKind::MasterRxLowerPri;
        for (suffix, kind, command) in [
            ("_backup", Some(NotifyKind::Backup), &from.backup),
            ("_master", Some(NotifyKind::Master), &from.master),
            ("_fault", Some(NotifyKind::Fault), &from.fault),
            ("_stop", Some(NotifyKind::Stop), &from.stop),
            ("_deleted", Some(NotifyKind::Deleted), &from.deleted),
            ("", None, &from.any),
            ("_master_rx_lower_pri", Some(lower), &from.master_rx_lower_pri),
        ] {
            let Some(command) = command else { continue };
            let what = format!("({subject}) notify{suffix} {}", command.name());
            let resolved = resolver.resolve(&what, command, notices);
            out.commands.extend(resolved.map(|command| (kind, command)));
            out.listed.push((format!("script{suffix}"), command.name().to_owned()));
        }
        out
    }

    /// The scripts for a notification, in start order. `notify` gets the change as arguments.
    pub(crate) fn of_kind(&self, kind: NotifyKind) -> Vec<NotifyScript> {
        // Changes of priorities are only written to FIFOs.
        let is_state = StateChange::Vrrp(kind).is_state();
        self.commands
            .iter()
            .filter(|(wanted, _)| wanted.map_or(is_state, |wanted| wanted == kind))
            .map(|(wanted, command)| NotifyScript {
                command: command.clone(),
                with_arguments: wanted.is_none(),
            })
            .collect()
    }
}

/// The worker's settings. Trackers that nothing uses are left out: each would cost a process per second.
pub(crate) fn worker_config(
    model: &Model,
    resolver: &Resolver<'_>,
    notices: &mut Vec<String>,
    unrunnable: &mut Vec<(String, &'static str)>,
) -> WorkerConfig {
    let all = || model.tracks();
    let tracked = |file: &str| all().any(|t| t.files.iter().any(|f| *f.name == *file));
    let own = model.global.vrrp_notify_fifo.as_ref();
    let buffer = model.global.buffers.process_monitor;
    let mut out = WorkerConfig {
        process_events_buffer: buffer.size.map(|bytes| (bytes as usize, buffer.force)),
        ..WorkerConfig::of(model, own, tracked, resolver, notices)
    };
    for script in &model.scripts {
        let uses = || all().flat_map(|t| &t.scripts).filter(|s| s.name == script.name);
        if uses().next().is_none() {
            continue;
        }
        let what = format!("vrrp_script {}", script.name);
        match resolver.resolve(&what, &script.script, notices) {
            Some(command) => out.scripts.push(ScriptTrackerConfig {
                liveness: script.script.liveness_check(),
                interval: script.interval,
                timeout: script.timeout,
                rise: script.rise,
                fall: script.fall,
                // Without a weight each start would begin with FAULT, and `notify_fault` may stop what is
                // checked. Such a script holds its instances in INIT anyway.
                init_fail: script.init_fail && uses().all(|it| it.weight.value != 0),
                ..ScriptTrackerConfig::new(script.name.text.clone(), command)
            }),
            None => {
                let reason = resolver.refusal(&script.script).unwrap_or_default();
                unrunnable.push((script.name.text.clone(), reason));
            }
        }
    }
    let parts = all().flat_map(|tracks| &tracks.proxies).filter_map(|it| it.name.text.parse().ok());
    let parts: BTreeSet<Part> = parts.collect();
    out.proxies = ProxyTrackerConfig {
        parts: parts.into_iter().collect(),
        grace: model.global.vrrp.proxy_grace,
        directory: control::sockets::DIRECTORY.into(),
    };
    let counted = |it: &&TrackProcess| all().any(|t| t.processes.iter().any(|p| p.name == it.name));
    let processes = model.track_processes.iter().filter(counted);
    out.processes
        .extend(processes.map(|it| TrackProcess { weight: Weight::default(), ..it.clone() }));
    // Routing daemons are tracked only to report whether announcements reach the routers.
    for process in model.announcements.iter().map(|it| it.routing_daemon.clone()) {
        let name = Name::from(process.as_str());
        let daemon = TrackProcess { process, ..TrackProcess::new(name) };
        if !out.processes.iter().any(|it| it.name == daemon.name) {
            out.processes.push(daemon);
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn priority_changes_run_no_script() {
        let commands = vec![(None, ScriptCommand::new("/bin/any"))];
        let scripts = Scripts { commands, ..Scripts::default() };
        for kind in [NotifyKind::MasterPriority(9), NotifyKind::BackupPriority(9)] {
            assert!(scripts.of_kind(kind).is_empty());
        }
        assert_eq!(scripts.of_kind(NotifyKind::Master).len(), 1);
    }

    #[test]
    fn removed_instance_does_not_run_notify_fault() {
        let command = |kind, name| (kind, ScriptCommand::new(name));
        let commands =
            vec![command(Some(NotifyKind::Fault), "/bin/fault"), command(None, "/bin/any")];
        let scripts = Scripts { commands, ..Scripts::default() };
        assert_eq!(scripts.of_kind(NotifyKind::Fault).len(), 2);
        assert_eq!(scripts.of_kind(NotifyKind::Removed).len(), 1);
    }
}
