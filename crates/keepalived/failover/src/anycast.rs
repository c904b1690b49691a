//! `announce_instance`: addresses that all nodes have at the same time. Routers spread clients over the nodes
//! that announce them.
//!
//! ```text
//!  trackers ──► Machine ──► addresses on sf-announced ──► zebra, bgpd ──► routers
//! ```
//!
//! The addresses stay on the interface `sf-service` from start to stop, so that services can bind to them and
//! checks can reach them. A routing daemon redistributes the addresses on `sf-announced`, so it needs no commands,
//! even after a restart. The supervisor and the role both hold the interfaces open (`sys::tun`). The kernel removes
//! them when both have exited, so a dead node is never announced.

mod machine;

use std::sync::mpsc::SyncSender;
use std::time::Duration;

use control::api::Reply;
use control::snapshot::{AnnouncementState, Item};
use control::{Record, Records, Severity, snapshot};
use keepalived_conf::model::announcement::ANNOUNCED;
use keepalived_conf::model::{Announcement, Model};
use role::{Frame, log_record, timestamp};
use vrrp::{Now, Time, Track, TrackKind, TrackerState};

pub(crate) use self::machine::InstanceState;
use self::machine::{Change, Halt, Machine};
use crate::kernel::{KernelState, ObjectKind, ObjectSet, Owner, text};
use crate::plan::anycast::on;
use crate::plan::{Plan, needs_proxy};
use crate::tracking::Trackers;
use crate::view::View;

/// The state of all `announce_instance` blocks. Changes take effect with the next [`Self::update`].
#[derive(Debug, Default)]
pub(crate) struct Anycast {
    machine: Machine,
    /// Clients that wait until an instance is withdrawn.
    waiting: Vec<(String, SyncSender<Reply>)>,
}

impl Anycast {
    pub(crate) fn resume(saved: &[InstanceState]) -> Self {
        Self { machine: Machine::resume(saved), waiting: Vec::new() }
    }

    pub(crate) fn save(&self) -> Vec<InstanceState> {
        self.machine.statuses().cloned().collect()
    }

    pub(crate) fn configure(&mut self, plan: &Plan, now: Now) {
        self.machine.configure(plan.announcements.iter().cloned(), now);
    }

    /// Starts or ends the startup delay, during which withdrawn instances stay withdrawn.
    pub(crate) fn set_delayed(&mut self, is_delayed: bool) {
        self.machine.set_delayed(is_delayed);
    }

    /// `standfast handover`: withdraws an instance. `false` if there is no such instance.
    pub(crate) fn withdraw(&mut self, name: &str) -> bool {
        self.machine.halt(name, Halt::Operator)
    }

    /// `standfast handover --undo`. `false` if there is no such instance.
    pub(crate) fn undo_withdrawal(&mut self, name: &str) -> bool {
        self.machine.release(name, Halt::Operator);
        state_of(name, &self.machine).is_some()
    }

    /// Withdraws the instances that need these parts of a stopping proxy.
    pub(crate) fn proxy_stopping(&mut self, parts: &[String], model: &Model) {
        for it in model.announcements.iter().filter(|it| needs_proxy(&it.tracks, parts)) {
            self.machine.halt(&it.name, Halt::Proxy);
        }
    }

    /// The proxy is known to be down, so its tracker decides from now on.
    pub(crate) fn proxy_stopped(&mut self, model: &Model) {
        for it in &model.announcements {
            self.machine.release(&it.name, Halt::Proxy);
        }
    }

    /// Withdraws all instances, because the node stops. Draining ends within `limit`.
    pub(crate) fn stop(&mut self, limit: Duration) {
        self.machine.stop(limit);
    }

    /// Evaluates all instances. If there are changes, the caller applies [`Self::announced`] to the kernel.
    pub(crate) fn update(&mut self, trackers: &Trackers, now: Now) -> Vec<Change> {
        self.machine.update(&lookup(trackers), now)
    }

    /// When to call [`Self::update`] again.
    pub(crate) fn poll_timeout(&self) -> Option<Time> {
        self.machine.poll_timeout()
    }

    /// The addresses that belong on `sf-announced` now.
    pub(crate) fn announced(&self, model: &Model) -> ObjectSet {
        let is_announced = |it: &&Announcement| {
            state_of(&it.name, &self.machine) == Some(AnnouncementState::Announced)
        };
        addresses(model.announcements.iter().filter(is_announced))
    }

    /// Whether an instance is withdrawn until a proxy is known to be down.
    pub(crate) fn awaits_proxy(&self) -> bool {
        self.machine.statuses().any(|it| it.halt == Some(Halt::Proxy))
    }

    /// Whether an instance still serves after its withdrawal.
    pub(crate) fn is_draining(&self) -> bool {
        self.machine.statuses().any(|it| it.state == AnnouncementState::Draining)
    }

    /// Replies to a client of [`Self::withdraw`], or makes it wait until the instance has drained.
    pub(crate) fn add_client(&mut self, name: &str, client: &SyncSender<Reply>) {
        if state_of(name, &self.machine) == Some(AnnouncementState::Draining) {
            self.waiting.push((name.to_owned(), client.clone()));
        } else {
            let text = format!("{name} was not announced, and stays withdrawn");
            let _ = client.try_send(Reply::Done(text));
        }
    }

    /// Replies to the clients whose instance is no longer draining.
    pub(crate) fn reply_to_clients(&mut self) {
        self.waiting.retain(|(name, client)| {
            let reply = match state_of(name, &self.machine) {
                Some(AnnouncementState::Draining) => return true,
                Some(AnnouncementState::Withdrawn) => Reply::Done(format!(
                    "{name} is withdrawn; its clients go to the nodes that still announce it"
                )),
                Some(AnnouncementState::Announced) => {
                    Reply::Error(format!("the handover of {name} was cancelled"))
                }
                None => Reply::Error(format!("a reload has removed or renamed {name}")),
            };
            // The client may have disconnected.
            let _ = client.try_send(reply);
            false
        });
    }

    /// All instances, for `status` and `explain`.
    pub(crate) fn report(
        &self,
        view: View<'_>,
        trackers: &Trackers,
        records: &Records,
    ) -> Vec<snapshot::Announcement> {
        let mut index = 0;
        let lookup = lookup(trackers);
        let all = self.machine.explain(&lookup).into_iter().zip(&view.model.announcements);
        all.map(|((status, faults, waiting_for), model)| {
            let is_announced = status.state == AnnouncementState::Announced;
            let addresses = model.addresses.iter().map(|address| {
                let held = is_announced.then(|| {
                    index += 1;
                    view.kernel.state_of(Owner::Announced, ObjectKind::Address, index - 1)
                });
                let (set, repaired) = held.unwrap_or_default();
                let text = text::address(&on(ANNOUNCED, address));
                Item { text, set, excluded: false, repaired }
            });
            snapshot::Announcement {
                name: status.name.clone(),
                state: status.state,
                since: timestamp(status.since),
                cause: status.cause.clone(),
                faults,
                waiting_for,
                withdrawn_by_operator: status.halt == Some(Halt::Operator),
                unheard: obstacle(model, view.kernel, trackers),
                addresses: addresses.collect(),
                history: records.of(&status.name),
            }
        })
        .collect()
    }
}

/// The addresses of these instances, as they are set on `sf-announced`.
pub(crate) fn addresses<'a>(instances: impl IntoIterator<Item = &'a Announcement>) -> ObjectSet {
    let addresses = instances.into_iter().flat_map(|it| &it.addresses).map(|it| on(ANNOUNCED, it));
    ObjectSet { addresses: addresses.collect(), ..ObjectSet::default() }
}

pub(crate) fn log_change(Change { name, from, to, cause }: Change, frame: &mut Frame, now: Now) {
    let (severity, what) = match to {
        AnnouncementState::Announced => (Severity::Info, "announced to the routers"),
        AnnouncementState::Draining => (Severity::Info, "withdrawn; draining connections"),
        AnnouncementState::Withdrawn if from == AnnouncementState::Draining => {
            (Severity::Info, "finished draining")
        }
        AnnouncementState::Withdrawn => (Severity::Warning, "withdrawn"),
    };
    let record = Record {
        seq: 0,
        time: timestamp(now.unix),
        severity,
        message: format!("({name}) {what}"),
        subject: Some(name),
        kind: "announcement".to_owned(),
        from: Some(from.as_str().to_owned()),
        to: Some(to.as_str().to_owned()),
        cause: Some(cause),
        hint: None,
    };
    let cause = record.cause.as_deref().unwrap_or_default();
    log_record(&Record { message: format!("{}: {cause}", record.message), ..record.clone() });
    frame.add_record(record);
}

fn state_of(name: &str, machine: &Machine) -> Option<AnnouncementState> {
    machine.statuses().find(|it| it.name == name).map(|it| it.state)
}

fn lookup(trackers: &Trackers) -> impl Fn(&Track) -> TrackerState {
    |track| match trackers.state(track.kind, &track.name) {
        // A script that cannot be run has no result.
        Some(TrackerState::Absent) if track.kind == TrackKind::Script => TrackerState::Unknown,
        state => state.unwrap_or_default(),
    }
}

/// Why an instance's announcement cannot reach the routers.
fn obstacle(instance: &Announcement, kernel: &KernelState, trackers: &Trackers) -> Option<String> {
    let daemon = &instance.routing_daemon;
    let Some(link) = kernel.link(ANNOUNCED) else {
        return Some(format!(
            "interface {ANNOUNCED} does not exist: reload to create it; if that fails, see \
             the log (/dev/net/tun)"
        ));
    };
    if !link.flags.contains(netlink::LinkFlags::UP) {
        return Some(format!("{ANNOUNCED} is down (ip link set {ANNOUNCED} up)"));
    }
    let process = trackers.get(TrackKind::Process, daemon)?;
    (process.state == TrackerState::Down).then(|| format!("{daemon} is not running"))
}
