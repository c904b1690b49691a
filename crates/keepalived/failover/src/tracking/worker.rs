//! Converts the worker's reports about scripts, files, processes and proxies to observations.

use control::Severity;
use keepalived_conf::model::Model;
use notify::event::{Outcome, ProxyFinding, Run, TrackerDetail, TrackerReport};
use role::Frame;
use vrrp::{TrackKind, TrackerState};

use super::{Observation, Trackers};
use crate::view::View;

impl Trackers {
    /// Logs a report and converts it; `None` if it is outdated.
    pub(crate) fn evaluate(
        &self,
        report: &TrackerReport,
        view: View<'_>,
        frame: &mut Frame,
    ) -> Option<Observation> {
        let (kind, name, state) = (report.id.kind, &report.id.name, report.state);
        if kind == TrackKind::Script && view.plan.unrunnable.iter().any(|(it, _)| it == name) {
            // The run started before a reload.
            return None;
        }
        let detail = match &report.detail {
            TrackerDetail::Unrunnable(reason) => reason.clone(),
            TrackerDetail::InitFail => "counts as failed until its first results".to_owned(),
            TrackerDetail::ScriptRun { run, in_a_row } => {
                run_text(name, run, *in_a_row, view.model)
            }
            TrackerDetail::File { path, content } => format!("{}: {content}", path.display()),
            TrackerDetail::Processes { count, events: true } => format!("{count} processes"),
            TrackerDetail::Processes { count, events: false } => {
                format!("{count} processes, polled because kernel process events are not available")
            }
            TrackerDetail::Proxy(finding) => finding.to_string(),
        };
        let is_up = state == TrackerState::Up;
        let is_unchanged = !report.first && self.state(kind, name) == Some(state);
        let text = match (kind, is_up) {
            (TrackKind::Script, _) if state == TrackerState::Absent => {
                Some(format!("VRRP_Script({name}) cannot be run: {detail}"))
            }
            (TrackKind::Script, true) => Some(format!("VRRP_Script({name}) succeeded")),
            (TrackKind::Script, false) => Some(format!("VRRP_Script({name}) failed ({detail})")),
            (TrackKind::Process, true) if is_routing_daemon(name, view.model) => {
                Some(format!("{name} is running: the announced addresses reach the routers"))
            }
            (TrackKind::Process, false) if is_routing_daemon(name, view.model) => Some(format!(
                "{name} is not running: the announced addresses do not reach any router"
            )),
            (TrackKind::Process, true) => Some(format!("Quorum gained for tracked process {name}")),
            (TrackKind::Process, false) => Some(format!("Quorum lost for tracked process {name}")),
            // A new reason for the same state is not logged, or each stop would be logged twice.
            (TrackKind::Proxy, _) if !is_unchanged => Some(format!("track_proxy {name}: {detail}")),
            _ => None,
        };
        let is_stopped = matches!(report.detail, TrackerDetail::Proxy(it) if it.is_planned_stop());
        let (severity, word) = match is_up {
            true => (Severity::Info, "tracker-up"),
            false if is_stopped => (Severity::Info, "tracker-down"),
            false => (Severity::Warning, "tracker-down"),
        };
        match text {
            Some(text) => frame.record_event(severity, None, word, text, None),
            None => log::debug!("track_{kind} {name}: {detail}"),
        }
        let is_unservable =
            matches!(report.detail, TrackerDetail::Proxy(ProxyFinding::CannotServe));
        Some(Observation {
            is_stopped,
            is_unservable,
            ..Observation::new(kind, name, state, detail)
        })
    }
}

/// Whether a process is tracked only because an `announce_instance` relies on it.
fn is_routing_daemon(process: &str, model: &Model) -> bool {
    model.announcements.iter().any(|it| it.routing_daemon == process)
        && model.track_process(process).is_none()
}

/// How a tracked script ended: its status, duration and user.
fn run_text(name: &str, run: &Run, in_a_row: u32, model: &Model) -> String {
    let times = if in_a_row > 1 { format!(", {in_a_row} in a row") } else { String::new() };
    let Some(took) = run.took else {
        return format!("{}{times}; determined without running the script", run.reason);
    };
    let mut text = run.outcome.to_string();
    // The reason for a failed start is a sentence of its own.
    if !matches!(run.outcome, Outcome::NotStarted(_)) {
        text += &format!(" after {took:.0?}");
        let script = model.scripts.iter().find(|script| script.name == name);
        if let Some(user) = script.and_then(|script| script.script.user.as_ref()) {
            text += &format!(" as user {}", user.user);
        }
    }
    text += &times;
    if !run.reason.is_empty() {
        text += &format!("; {}", run.reason);
    }
    text
}
