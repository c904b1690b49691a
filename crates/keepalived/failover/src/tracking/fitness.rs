//! Collects the reasons that make this node unfit: no IPVS for its virtual servers, a missing interface, a tracked
//! check that cannot be run, a tracked proxy in a crash loop. The engine decides the consequences.

use control::Severity;
use keepalived_conf::model::Model;
use vrrp::{Track, TrackKind, TrackerState};

use crate::plan::ids::Ids;
use crate::plan::{Plan, track};
use crate::role::Role;

/// The name of IPVS as a tracked object.
const IPVS: &str = "IPVS";
/// The name of a stable proxy worker as a tracked object. No part of a proxy has this name.
const PROXY_WORKER: &str = "worker";

/// What the role knows beside its trackers.
#[derive(Debug, Default)]
pub(crate) struct Fitness {
    /// The balancer's last report.
    has_ipvs: Option<bool>,
    /// The worker of a tracked proxy is in a crash loop.
    proxy_crash_loop: bool,
    /// The reasons that were logged last.
    logged: Vec<Track>,
}

/// What the node needs to be fit. `plan` has the scripts already.
pub(crate) fn needs(model: &Model, plan: &Plan, ids: &mut Ids) -> Vec<Track> {
    let own: Vec<&str> = model.own_devices().collect();
    let interfaces = model.interfaces().into_iter().filter(|name| !own.contains(name));
    let scripts = plan.worker.scripts.iter().map(|it| &it.name);
    let scripts = scripts.chain(plan.unrunnable.iter().map(|(name, _)| name));
    let tracks_proxy = !plan.worker.proxies.parts.is_empty();
    (model.needs_ipvs.then_some((TrackKind::Ipvs, IPVS)).into_iter())
        .chain(tracks_proxy.then_some((TrackKind::Proxy, PROXY_WORKER)))
        .chain(interfaces.map(|name| (TrackKind::Interface, name)))
        .chain(scripts.map(|name| (TrackKind::Script, name.as_str())))
        .map(|(kind, name)| Track {
            holds_init: kind == TrackKind::Ipvs,
            ..track(ids, kind, name, None, false)
        })
        .collect()
}

impl Role {
    /// The balancer reports whether it has IPVS.
    pub(crate) fn ipvs_reported(&mut self, has_ipvs: bool) {
        self.fitness.has_ipvs = Some(has_ipvs);
        self.feed_needs();
    }

    /// A tracked proxy has entered or left a crash loop. That makes the node unfit instead of causing a FAULT, so
    /// that a request that crashes the workers of all nodes does not leave the addresses without a node.
    pub(crate) fn proxy_crash_loop_reported(&mut self, active: bool) {
        self.fitness.proxy_crash_loop = active;
        self.feed_needs();
    }

    /// Reports the needs that no tracker reports: IPVS, a stable proxy, and the scripts that the worker does not get.
    pub(crate) fn feed_needs(&mut self) {
        self.together(|role| {
            if let Some(has_ipvs) = role.fitness.has_ipvs {
                let id = role.ids.tracker(TrackKind::Ipvs, IPVS);
                role.report_tracker(
                    id,
                    if has_ipvs { TrackerState::Up } else { TrackerState::Absent },
                );
            }
            if role.plan.worker.proxies.parts.is_empty() {
                // The notify worker discards its crash count too.
                role.fitness.proxy_crash_loop = false;
            } else {
                let id = role.ids.tracker(TrackKind::Proxy, PROXY_WORKER);
                let is_looping = role.fitness.proxy_crash_loop;
                role.report_tracker(
                    id,
                    if is_looping { TrackerState::Absent } else { TrackerState::Up },
                );
            }
            for (name, reason) in role.plan.unrunnable.clone() {
                role.tracker_is(TrackKind::Script, &name, TrackerState::Absent, reason.to_owned());
            }
        });
    }

    /// Why the node is unfit; empty if it is fit.
    pub(crate) fn unfit(&self) -> Vec<String> {
        let reason = |Track { kind, name, .. }: &Track| match kind {
            TrackKind::Ipvs => "IPVS is not available for the virtual servers".to_owned(),
            TrackKind::Proxy => {
                "the proxy's worker process keeps crashing: see the proxy's log".to_owned()
            }
            TrackKind::Script => {
                let detail = self.trackers.get(*kind, name).map_or("", |it| &it.detail);
                format!("vrrp_script {name} cannot be run: {detail}")
            }
            _ => format!("{kind} {name} does not exist"),
        };
        self.engine.lacks().iter().map(reason).collect()
    }

    /// Logs it if the node's fitness has changed.
    pub(crate) fn log_fitness(&mut self) {
        if self.fitness.logged == self.engine.lacks() {
            return;
        }
        self.fitness.logged = self.engine.lacks().to_vec();
        let (severity, kind, text) = match self.unfit().join("; ").as_str() {
            "" => (Severity::Info, "fit", "this node is fit again".to_owned()),
            reasons => (
                Severity::Warning,
                "unfit",
                format!(
                    "this node is unfit, and holds virtual IPs only if no other node does: {reasons}"
                ),
            ),
        };
        self.frame.note(severity, None, kind, text, None);
    }
}
