//! Starts the health checks that the core requests, and passes their results back to it.

use std::collections::HashMap;
use std::future::pending;
use std::rc::Rc;

use ipvs_checks::{Change, CheckId, CheckSpec, Checkers, Environment, Start};
use notify::settings::ScriptCommand;
use probe::Cause;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

use crate::core::{CheckRequest, CheckResult, Input};

/// The running health checks.
pub(crate) struct Checks {
    pub(crate) checkers: Checkers,
    /// The requests that started them.
    running: HashMap<CheckId, CheckRequest>,
    events: UnboundedReceiver<ipvs_checks::Event>,
}

impl Checks {
    /// Needs a `LocalRuntime`. `seed`: see [`Environment`].
    pub(crate) fn new(seed: Option<u64>) -> Self {
        let (sender, events) = unbounded_channel();
        let checkers = Checkers::new(sender, Environment { seed });
        Self { checkers, running: HashMap::new(), events }
    }

    /// Starts a check; returns its result if it cannot run.
    pub(crate) fn start(
        &mut self,
        request: CheckRequest,
        script: Option<&ScriptCommand>,
    ) -> Option<Input> {
        let check = request.check.checker.of_server(request.server, script);
        let Some(check) = check.filter(|_| !request.check.lacks_script()) else {
            let reason = "it cannot be started".to_owned();
            return Some(Input::Check { id: request.id, result: CheckResult::Unable { reason } });
        };
        let start = match request.resumed {
            Some(up) => Start::Resumed { up },
            None => Start::Fresh,
        };
        self.checkers.start(CheckSpec { id: request.id, check: Rc::new(check), start });
        if request.suspended {
            self.checkers.suspend(request.id);
        }
        self.running.insert(request.id, request);
        None
    }

    pub(crate) fn stop(&mut self, id: CheckId) {
        self.checkers.stop(id);
        self.running.remove(&id);
    }

    /// Waits for the next event.
    pub(crate) async fn event(&mut self) -> ipvs_checks::Event {
        match self.events.recv().await {
            Some(event) => event,
            None => pending().await,
        }
    }

    /// The next pending event, without waiting.
    pub(crate) fn pending_event(&mut self) -> Option<ipvs_checks::Event> {
        self.events.try_recv().ok()
    }

    /// Converts an event to an input of the core; `None` if it is only logged.
    pub(crate) fn result(&self, event: ipvs_checks::Event) -> Option<Input> {
        let request = self.running.get(&event.id)?;
        let subject = format_args!("{} VS {}", request.server, request.service);
        let keyword = request.check.keyword();
        let result = match event.change {
            Change::Up(success) | Change::Weight(success) => {
                CheckResult::Up { weight: success.weight, detail: success.to_string() }
            }
            Change::Down { failure, .. } if failure.cause.is_permanent() => {
                CheckResult::Unable { reason: failure.to_string() }
            }
            Change::Down { failure, .. } => CheckResult::Down {
                has_response: matches!(failure.cause, Cause::BadResponse(_))
                    && !request.check.checker.kind.is_reported(),
                failure: failure.to_string(),
            },
            Change::Attempt { number, of: retries, failure } => {
                if request.check.checker.log_all_failures {
                    log::info!(
                        "{keyword} on service {subject} failed, retry {number} of {retries}: {failure}"
                    );
                }
                return None;
            }
            Change::LocalFailure(failure) => {
                log::warn!("{keyword} on service {subject} cannot run: {failure}");
                failure.cause.is_permanent().then_some(CheckResult::Skipped)?
            }
        };
        Some(Input::Check { id: event.id, result })
    }
}
