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
use control::snapshot::{Item, Reach};
use control::{Record, Severity, snapshot};
use keepalived_conf::model::announcement::{ANNOUNCED, SERVICE};
use keepalived_conf::model::{Address, Announcement, Name, TrackProcess, Tracks};
use role::{log_record, timestamp};
use vrrp::{Track, TrackKind, TrackerState};

use self::machine::{Change, Machine};
pub(crate) use self::machine::{Halt, InstanceState, Settings};
use crate::kernel::{Owner, text};
use crate::plan::ObjectSet;
use crate::report::ObjectKind;
use crate::role::Role;
use crate::tracking::Trackers;

/// Metric of the addresses on `sf-service`. Of two connected routes for one address FRR takes the one with the
/// lower metric: that on `sf-announced`.
const SERVICE_METRIC: u32 = 1000;

/// The state of all `announce_instance` blocks.
#[derive(Debug, Default)]
pub(crate) struct Anycast {
    machine: Machine,
    /// Clients that wait until an instance is withdrawn.
    waiting: Vec<(String, SyncSender<Reply>)>,
}

impl Anycast {
    /// Goes on with what an earlier process was.
    pub(crate) fn resume(statuses: &[InstanceState]) -> Self {
        Self { machine: Machine::resume(statuses), waiting: Vec::new() }
    }

    /// When the next change is due.
    pub(crate) fn poll_timeout(&self) -> Option<vrrp::Time> {
        self.machine.poll_timeout()
    }

    /// Whether an instance is withdrawn until a proxy is known to be down.
    pub(crate) fn awaits_proxy(&self) -> bool {
        self.machine.statuses().any(|it| it.halt == Some(Halt::Proxy))
    }

    /// Whether an instance still serves after its withdrawal.
    pub(crate) fn is_draining(&self) -> bool {
        self.machine.statuses().any(|it| it.state == Reach::Draining)
    }

    /// Answers the clients whose instance is not draining any more.
    fn answer(&mut self) {
        self.waiting.retain(|(name, answer)| {
            let status = self.machine.statuses().find(|it| it.name == *name);
            let reply = match status.map(|it| it.state) {
                Some(Reach::Draining) => return true,
                Some(Reach::Withdrawn) => Reply::Done(format!(
                    "{name} is withdrawn; its clients go to the nodes that still announce it"
                )),
                Some(Reach::Announced) => {
                    Reply::Error(format!("the handover of {name} was cancelled"))
                }
                None => Reply::Error(format!("a reload has removed or renamed {name}")),
            };
            // The client may have disconnected.
            let _ = answer.try_send(reply);
            false
        });
    }
}

/// An address as it is on one of the two interfaces.
fn on(interface: &str, address: &Address) -> Address {
    let mut address = address.clone();
    address.interface = Some(interface.to_owned());
    address.kernel.metric = if interface == SERVICE { SERVICE_METRIC } else { 0 };
    address
}

/// Those on `sf-service`.
pub(crate) fn service_addresses(of: &Announcement) -> impl Iterator<Item = Address> {
    of.addresses.iter().map(|address| on(SERVICE, address))
}

fn lookup(trackers: &Trackers) -> impl Fn(&Track) -> TrackerState {
    |track| match trackers.get(track.kind, &track.name).map(|it| it.state) {
        // A script that cannot be run has no result.
        Some(TrackerState::Absent) if track.kind == vrrp::TrackKind::Script => {
            TrackerState::Unknown
        }
        state => state.unwrap_or_default(),
    }
}

impl Role {
    /// Takes the configuration over.
    pub(crate) fn configure_anycast(&mut self) {
        let now = self.now();
        self.anycast.machine.configure(self.plan.announcements.iter().cloned(), now);
        self.keep_anycast();
    }

    /// At the start: takes over the addresses that an earlier process announced.
    pub(crate) fn begin_anycast(&mut self, is_delayed: bool) {
        self.anycast.machine.set_delayed(is_delayed);
        self.configure_anycast();
        let all = self.announced_addresses(|_| true);
        self.kernel.define(Owner::Announced, all);
        self.kernel.hold(Owner::Announced);
        self.follow_anycast();
        self.hold_announced();
    }

    /// The delay of the start is over, if there was one.
    pub(crate) fn end_anycast_delay(&mut self) {
        self.anycast.machine.set_delayed(false);
        self.follow_anycast();
    }

    /// After a process that has no successor: removes what it has announced. The interface stays until the daemon ends.
    pub(crate) fn sweep_announced(&mut self) {
        let all = self.announced_addresses(|_| true);
        self.kernel.define(Owner::Announced, all);
        self.kernel.sweep(Owner::Announced);
    }

    /// Announces and withdraws what has changed.
    pub(crate) fn follow_anycast(&mut self) {
        let now = self.now();
        let changes = self.anycast.machine.update(&lookup(&self.trackers), now);
        if !changes.is_empty() {
            self.hold_announced();
            self.flush_kernel();
            for change in changes {
                self.tell_announcement(change);
            }
            self.keep_anycast();
        }
        self.anycast.answer();
    }

    /// Puts the addresses of announced instances on `sf-announced`, and removes others.
    pub(crate) fn hold_announced(&mut self) {
        let statuses = self.anycast.machine.statuses();
        let names: Vec<String> =
            statuses.filter(|it| it.state == Reach::Announced).map(|it| it.name.clone()).collect();
        let objects = self.announced_addresses(|it| names.contains(&it.name.text));
        self.kernel.define(Owner::Announced, objects);
    }

    fn announced_addresses(&self, wanted: impl Fn(&Announcement) -> bool) -> ObjectSet {
        let all = self.model.announcements.iter().filter(|it| wanted(it));
        let addresses = all.flat_map(|it| &it.addresses).map(|it| on(ANNOUNCED, it)).collect();
        ObjectSet { addresses, ..ObjectSet::default() }
    }

    fn keep_anycast(&mut self) {
        let statuses: Vec<InstanceState> = self.anycast.machine.statuses().cloned().collect();
        self.store.update(|kept| kept.announcements = statuses);
    }

    fn tell_announcement(&mut self, change: Change) {
        let Change { name, from, to, cause } = change;
        let (severity, what) = match to {
            Reach::Announced => (Severity::Info, "announced to the routers"),
            Reach::Draining => (Severity::Info, "withdrawn; draining connections"),
            Reach::Withdrawn if from == Reach::Draining => (Severity::Info, "finished draining"),
            Reach::Withdrawn => (Severity::Warning, "withdrawn"),
        };
        let record = Record {
            seq: 0,
            time: timestamp(self.now().unix),
            severity,
            message: format!("({name}) {what}"),
            subject: Some(name),
            kind: "announcement".to_owned(),
            from: Some(from.word().to_owned()),
            to: Some(to.word().to_owned()),
            cause: Some(cause),
            hint: None,
        };
        let told = record.cause.as_deref().unwrap_or_default();
        log_record(&Record { message: format!("{}: {told}", record.message), ..record.clone() });
        self.frame.add_record(record);
    }

    // ---- planned withdrawals ------------------------------------------------------------------

    /// `standfast handover`: withdraws an instance, and answers when no client needs it. `false`: there is
    /// no such instance.
    pub(crate) fn withdraw_announcement(&mut self, name: &str, answer: &SyncSender<Reply>) -> bool {
        if !self.anycast.machine.halt(name, Halt::Operator) {
            return false;
        }
        self.follow_anycast();
        let state = self.anycast.machine.statuses().find(|it| it.name == name).map(|it| it.state);
        if state == Some(Reach::Draining) {
            self.anycast.waiting.push((name.to_owned(), answer.clone()));
        } else {
            let text = format!("{name} was not announced, and stays withdrawn");
            let _ = answer.try_send(Reply::Done(text));
        }
        self.keep_anycast();
        true
    }

    /// `standfast handover --undo`. `None`: there is no such instance.
    pub(crate) fn announce_again(&mut self, name: &str) -> Option<Reply> {
        self.anycast.machine.statuses().find(|it| it.name == name)?;
        self.anycast.machine.release(name, Halt::Operator);
        self.follow_anycast();
        self.keep_anycast();
        Some(Reply::Done(format!("{name} is announced whenever this node can serve")))
    }

    /// Withdraws everything: the node stops.
    pub(crate) fn stop_anycast(&mut self, limit: Duration) {
        self.anycast.machine.stop(limit);
        self.follow_anycast();
    }

    /// Withdraws what depends on a proxy that is told to stop.
    pub(crate) fn withdraw_served(&mut self, depends: &dyn Fn(&Tracks) -> bool) {
        for it in self.model.announcements.iter().filter(|it| depends(&it.tracks)) {
            self.anycast.machine.halt(&it.name, Halt::Proxy);
        }
        self.follow_anycast();
    }

    /// The proxy is known to be down: from now on the tracker says when it can serve.
    pub(crate) fn release_served(&mut self) {
        for it in &self.model.announcements {
            self.anycast.machine.release(&it.name, Halt::Proxy);
        }
        self.follow_anycast();
    }

    // ---- for people ---------------------------------------------------------------------------

    /// Whether a tracked process only tells whether routers can be spoken to.
    pub(crate) fn is_routing_daemon(&self, process: &str) -> bool {
        self.model.announcements.iter().any(|it| it.routing_daemon == process)
            && self.model.track_process(process).is_none()
    }

    /// For `status` and `explain`.
    pub(crate) fn announcements(&self) -> Vec<snapshot::Announcement> {
        let mut place = 0;
        let lookup = lookup(&self.trackers);
        let all = self.anycast.machine.explain(&lookup).into_iter().zip(&self.model.announcements);
        all.map(|((status, faults, waiting_for), model)| {
            let is_announced = status.state == Reach::Announced;
            let addresses = model.addresses.iter().map(|address| {
                let held = is_announced.then(|| {
                    place += 1;
                    self.kernel.state_of(Owner::Announced, ObjectKind::Address, place - 1)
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
                unheard: self.unheard(model),
                addresses: addresses.collect(),
                history: self.frame.records.of(&status.name),
            }
        })
        .collect()
    }

    /// Why no router can hear of it.
    fn unheard(&self, of: &Announcement) -> Option<String> {
        let daemon = &of.routing_daemon;
        let Some(link) = self.kernel.link(ANNOUNCED) else {
            return Some(format!(
                "interface {ANNOUNCED} does not exist: reload to create it; if that fails, see \
                 the log (/dev/net/tun)"
            ));
        };
        if !link.flags.contains(netlink::LinkFlags::UP) {
            return Some(format!("{ANNOUNCED} is down (ip link set {ANNOUNCED} up)"));
        }
        let process = self.trackers.get(TrackKind::Process, daemon)?;
        (process.state == TrackerState::Down).then(|| format!("{daemon} is not running"))
    }
}

/// What the worker watches, to say whether routers can be spoken to.
pub(crate) fn routing_daemon(of: &Announcement) -> TrackProcess {
    let name = Name::from(of.routing_daemon.as_str());
    TrackProcess { process: of.routing_daemon.clone(), ..TrackProcess::new(name) }
}
