//! Collects the reasons that make this node unfit: no IPVS for its virtual servers, a missing interface, a tracked
//! check that cannot be run, a tracked proxy in a crash loop. The engine decides the consequences.

use control::Severity;
use role::Frame;
use vrrp::{Engine, Track, TrackKind, TrackerState};

use super::Trackers;
use crate::plan::{IPVS, PROXY_WORKER, Plan};

/// The conditions for fitness that no tracker reports.
#[derive(Debug, Default)]
pub(crate) struct Fitness {
    /// The balancer's last report.
    has_ipvs: Option<bool>,
    /// The worker of a tracked proxy is in a crash loop.
    proxy_crash_loop: bool,
    logged: Vec<Track>,
}

impl Fitness {
    pub(crate) fn set_ipvs(&mut self, has_ipvs: bool) {
        self.has_ipvs = Some(has_ipvs);
    }

    /// A crash loop makes the node unfit instead of causing a FAULT, so that a request that crashes the workers of all
    /// nodes does not leave the addresses without a node.
    pub(crate) fn set_proxy_crash_loop(&mut self, active: bool) {
        self.proxy_crash_loop = active;
    }

    /// The conditions as tracked objects for the engine.
    pub(crate) fn states(&mut self, plan: &Plan) -> Vec<(TrackKind, &'static str, TrackerState)> {
        // Without a tracked proxy, the notify worker discards its crash count too.
        self.proxy_crash_loop &= plan.tracks_proxy();
        let state = |is_met| if is_met { TrackerState::Up } else { TrackerState::Absent };
        let ipvs = self.has_ipvs.map(|it| (TrackKind::Ipvs, IPVS, state(it)));
        let proxy = (TrackKind::Proxy, PROXY_WORKER, state(!self.proxy_crash_loop));
        ipvs.into_iter().chain(plan.tracks_proxy().then_some(proxy)).collect()
    }

    /// Why the node is unfit; empty if it is fit.
    pub(crate) fn reasons(engine: &Engine, trackers: &Trackers) -> Vec<String> {
        let reason = |Track { kind, name, .. }: &Track| match kind {
            TrackKind::Ipvs => "IPVS is not available for the virtual servers".to_owned(),
            TrackKind::Proxy => {
                "the proxy's worker process keeps crashing: see the proxy's log".to_owned()
            }
            TrackKind::Script => {
                let detail = trackers.get(*kind, name).map_or("", |it| &it.detail);
                format!("vrrp_script {name} cannot be run: {detail}")
            }
            _ => format!("{kind} {name} does not exist"),
        };
        engine.absent_needs().iter().map(reason).collect()
    }

    /// Logs a change of the node's fitness.
    pub(crate) fn log_change(&mut self, engine: &Engine, trackers: &Trackers, frame: &mut Frame) {
        if self.logged == engine.absent_needs() {
            return;
        }
        self.logged = engine.absent_needs().to_vec();
        let (severity, kind, text) = match Self::reasons(engine, trackers).join("; ").as_str() {
            "" => (Severity::Info, "fit", "this node is fit again".to_owned()),
            reasons => (
                Severity::Warning,
                "unfit",
                format!(
                    "this node is unfit, and holds virtual IPs only if no other node does: {reasons}"
                ),
            ),
        };
        frame.record_event(severity, None, kind, text, None);
    }
}
