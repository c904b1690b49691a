//! IPVS settings besides services: timeouts and synchronisation daemons. A setting is retried until
//! the kernel accepts it or it is no longer needed.

use netlink::ipvs::{Request, SyncDaemon, SyncInterface, Timeouts, plan_daemons};

use super::messages::{describe_failure, explain};
use super::{Kernel, Outcome};

#[derive(Default)]
pub(super) struct GlobalSettings {
    /// Timeouts that are not set yet.
    timeouts: Option<Timeouts>,
    /// The desired daemons; `None`: not managed by us.
    daemons: Option<Vec<SyncDaemon>>,
    interface: SyncInterface,
    /// The kernel's last refusals.
    pub(super) refused: Vec<String>,
}

impl Kernel {
    /// The active timeouts, if they can be read.
    pub(crate) fn timeouts(&mut self) -> Option<Timeouts> {
        self.ipvs.as_mut()?.timeouts().ok()
    }

    /// `lvs_timeouts`.
    pub(crate) fn set_timeouts(&mut self, timeouts: Timeouts) -> Outcome {
        self.global_settings.timeouts = Some(timeouts).filter(|it| *it != Timeouts::default());
        self.apply_global_settings(false)
    }

    /// Sets the desired daemons: the kernel has one per role. `None`: they are not managed by us.
    pub(crate) fn set_daemons(&mut self, wanted: Option<Vec<SyncDaemon>>) -> Outcome {
        self.global_settings.daemons = wanted;
        self.apply_global_settings(false)
    }

    /// Applies pending settings. `again`: only daemons that do not run at all are started.
    pub(super) fn apply_global_settings(&mut self, again: bool) -> Outcome {
        let mut outcome = Outcome::default();
        let Some(ipvs) = &mut self.ipvs else { return outcome };
        let before = std::mem::take(&mut self.global_settings.refused);
        let mut requests: Vec<Request> =
            self.global_settings.timeouts.map(Request::SetTimeouts).into_iter().collect();
        if let Some(wanted) = &self.global_settings.daemons {
            match self.global_settings.interface.working(&mut **ipvs, wanted) {
                Ok(running) if again => {
                    let runs = |role| running.iter().any(|daemon| daemon.role == role);
                    let missing = wanted.iter().filter(|daemon| !runs(daemon.role));
                    requests.extend(missing.cloned().map(Request::StartDaemon));
                }
                Ok(running) => requests.extend(plan_daemons(&running, wanted)),
                Err(error) => {
                    self.global_settings.refused.push(format!("sync daemons: {error}"));
                }
            }
        }
        for request in requests {
            let what = describe_failure(&request);
            match ipvs.apply(std::slice::from_ref(&request)).pop() {
                Some(Err(error)) => {
                    self.global_settings
                        .refused
                        .push(format!("{what}: {}", explain(&request, &error)));
                }
                _ if matches!(request, Request::SetTimeouts(_)) => {
                    self.global_settings.timeouts = None;
                }
                _ => {}
            }
        }
        // Errors are reported only once.
        for text in self.global_settings.refused.iter().filter(|text| !before.contains(text)) {
            outcome.refuse(text.clone());
        }
        outcome
    }
}
