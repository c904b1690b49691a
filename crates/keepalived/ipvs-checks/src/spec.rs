//! Describes a check: its type, its server and its initial state.

use std::future::{Future, pending};
use std::pin::Pin;
use std::rc::Rc;

use keepalived_conf::model::checker::{Checker, CheckerKind};
use probe::{Failure, Success, command, dns, http, ping, smtp, udp};

/// Identifies a running check. Chosen by the caller and never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct CheckId(pub u64);

/// A request to run a check.
#[derive(Clone, Debug, PartialEq)]
pub struct CheckSpec {
    pub id: CheckId,
    /// The definition for one real server: see [`Checker::of_server`].
    pub check: Rc<Checker>,
    pub start: Start,
}

/// The initial state of a check.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Start {
    /// New. Down with `alpha`, otherwise up. The first result is always reported; without `alpha` a
    /// first failure counts at once, without retries.
    #[default]
    Fresh,
    /// Continues with the state of an earlier process: only changes are reported.
    Resumed {
        /// Whether it was up.
        up: bool,
    },
}

/// Runs one probe; `step` selects the url. `is_new`: the check has had no result yet.
pub(crate) async fn run_probe(
    kind: &CheckerKind,
    id: CheckId,
    step: usize,
    is_new: bool,
    shared: &Shared,
) -> Result<Success, Failure> {
    type ProbeFuture<'a> = Pin<Box<dyn Future<Output = Result<Success, Failure>> + 'a>>;
    // Boxed separately, so that small futures stay small.
    let probe: ProbeFuture<'_> = match kind {
        CheckerKind::Udp(udp) => Box::pin(udp::run(udp)),
        CheckerKind::Ping(target) => Box::pin(ping::run(target, &shared.ping)),
        CheckerKind::Http(http) => Box::pin(http::run(http, step, &shared.http)),
        CheckerKind::Smtp(smtp) => Box::pin(smtp::run(smtp)),
        CheckerKind::Dns(dns) => Box::pin(dns::run(dns)),
        CheckerKind::Misc(misc) => match &misc.script {
            Some(script) => {
                let (timeout, dynamic) = (misc.timeout, misc.dynamic);
                Box::pin(async move {
                    shared.processes.await_cancelled(id.0, &script.program, is_new).await;
                    command::run(script, timeout, dynamic, id.0, &shared.processes).await
                })
            }
            None => Box::pin(pending()),
        },
        // The driver handles these itself.
        CheckerKind::Tcp(_) | CheckerKind::File(_) | CheckerKind::Bfd(_) => Box::pin(pending()),
    };
    probe.await
}

/// State that probes share.
pub(crate) struct Shared {
    pub(crate) http: http::Shared,
    pub(crate) processes: command::ChildReaper,
    ping: ping::Access,
}

impl Shared {
    /// Must be called inside a `LocalRuntime` or `LocalSet`.
    pub(crate) fn new() -> Self {
        Self {
            http: http::Shared::default(),
            processes: command::ChildReaper::spawn(),
            ping: ping::Access::default(),
        }
    }
}
