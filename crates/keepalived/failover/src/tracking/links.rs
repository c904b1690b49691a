//! Decides whether an interface counts as up, from the kernel's state, its driver's and the configured delays.

use control::Severity;
use keepalived_conf::model::Model;
use netlink::{Link, LinkFlags};
use role::Frame;
use sys::event_loop::Waker;
use vrrp::{Time, TrackKind, TrackerState};

use super::delays::Interfaces;
use super::linkbeat::Linkbeat;
use super::{Observation, Trackers};
use crate::kernel::KernelState;
use crate::plan::Plan;
use crate::vmac::Devices;

#[derive(Debug)]
pub(crate) struct Links {
    delays: Interfaces,
    linkbeat: Linkbeat,
}

impl Links {
    /// Starts with the states that `trackers` has from an earlier process.
    pub(crate) fn new(model: &Model, plan: &Plan, trackers: &Trackers) -> Self {
        let was_up =
            |name: &str| Some(trackers.state(TrackKind::Interface, name)? == TrackerState::Up);
        let linkbeat = Linkbeat::resume(model, |name| was_up(name) == Some(false));
        let mut links = Self { delays: Interfaces::default(), linkbeat };
        links.configure(plan);
        links.delays.resume(was_up);
        links
    }

    pub(crate) fn configure(&mut self, plan: &Plan) {
        self.delays.watch(plan.interface_names().into_iter(), plan.delays.clone());
    }

    /// Sets the interfaces whose drivers are polled.
    pub(crate) fn configure_polling(&mut self, model: &Model, waker: Waker) {
        self.linkbeat.configure(model, waker);
    }

    /// The interfaces that changed in the next poll of the drivers. Pass them to [`Self::update`].
    pub(crate) fn next_polled(&mut self) -> Option<Vec<String>> {
        self.linkbeat.next_report()
    }

    /// Reads an interface's state. Returns whether it is up, if that must be reported now.
    pub(crate) fn update(
        &mut self,
        name: &str,
        kernel: &KernelState,
        devices: &Devices,
        trackers: &Trackers,
        now: Time,
    ) -> Option<bool> {
        // Our own interfaces are not reported as running immediately. They have the carrier of their parent, which is
        // tracked too, unless `protodown` is set.
        let works = |link: &Link| {
            let is_enabled = link.flags.contains(LinkFlags::UP) && !link.is_proto_down;
            link.is_running() || (is_enabled && devices.is_managed(&link.name))
        };
        let link = kernel.link(name);
        let is_up = link.is_some_and(works) && !self.linkbeat.is_lost(name);
        // An interface that counts as down may also have been added or removed.
        let outdated = if link.is_some() { TrackerState::Absent } else { TrackerState::Down };
        let is_outdated = trackers.state(TrackKind::Interface, name) == Some(outdated);
        self.delays.set(name, is_up, now).or(is_outdated.then_some(false))
    }

    /// The delayed changes that must be reported now.
    pub(crate) fn take_due(&mut self, now: Time) -> Vec<(String, bool)> {
        self.delays.due(now)
    }

    /// Converts a result of [`Self::update`] or [`Self::take_due`], and logs it if it is a change.
    pub(crate) fn evaluate(
        &self,
        name: &str,
        is_up: bool,
        kernel: &KernelState,
        trackers: &Trackers,
        frame: &mut Frame,
    ) -> Observation {
        let (state, detail) = match kernel.link(name) {
            _ if is_up => (TrackerState::Up, ""),
            None => (TrackerState::Absent, "it does not exist"),
            Some(link) if !link.flags.contains(LinkFlags::UP) => {
                (TrackerState::Down, "it is administratively down")
            }
            Some(link) if link.is_running() && self.linkbeat.is_lost(name) => {
                (TrackerState::Down, "its driver reports no link")
            }
            Some(_) => (TrackerState::Down, "it has no carrier"),
        };
        let before = trackers.state(TrackKind::Interface, name);
        if before != Some(state) && (before.is_some() || !is_up) {
            let (severity, kind, text) = match is_up {
                true => (Severity::Info, "tracker-up", format!("interface {name} is up again")),
                false => (Severity::Warning, "tracker-down", format!("interface {name}: {detail}")),
            };
            frame.record_event(severity, None, kind, text, None);
        }
        Observation::new(TrackKind::Interface, name, state, detail.to_owned())
    }

    pub(crate) fn is_up(&self, name: &str) -> bool {
        self.delays.is_up(name)
    }

    pub(crate) fn poll_timeout(&self) -> Option<Time> {
        self.delays.poll_timeout()
    }
}
