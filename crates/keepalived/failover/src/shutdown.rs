//! Stops the role, either gracefully or by removing everything immediately.

use std::time::Duration;

use control::supervisor::FromRole;
use notify::event::KnownTrackers;
use notify::settings::WorkerConfig;
use vrrp::{EventKind, Input, Notify, NotifyKind, Now, Output, State};

use crate::kernel::Owner;
use crate::role::Role;

/// Part of the supervisor's timeout that is reserved for removing addresses, the last scripts and
/// the FIFOs.
const CLEANING_UP: Duration = Duration::from_secs(2);
/// The longest wait for the scripts of STOP before a resignation. Keepalived ends them after this time.
const RELEASING: Duration = Duration::from_secs(1);
/// Time for scripts after a release: well within the supervisor's timeout for that.
const LAST_SCRIPTS: Duration = Duration::from_secs(5);
/// The kernel reports twice that a multicast group was left, the second time within a second.
const LAST_REPORTS: Duration = Duration::from_millis(1100);

impl Role {
    /// Starts a planned stop: masters hand over.
    pub(crate) fn stop(&mut self) {
        let timeout = self.model.global.child_wait_time;
        if !self.frame.begin_stop(timeout) {
            return;
        }
        self.stop_anycast(timeout.saturating_sub(CLEANING_UP));
        if self.timers.begin.take().is_some() {
            self.stopped = true;
            return;
        }
        self.timers.stop = Some(self.now().mono + timeout.saturating_sub(CLEANING_UP));
        let grace = timeout.saturating_sub(CLEANING_UP + RELEASING);
        let keeps_addresses = self.frame.launch.options.keep_addresses;
        self.feed_handover([handover::Input::Stop { grace, keeps_addresses }]);
    }

    /// Runs the scripts of STOP and resigns, having `waited` for connections to end.
    pub(crate) fn continue_stop(&mut self, waited: Duration) {
        let now = self.now();
        // The successor needs its time more than the cleanup needs all of its reserve.
        self.timers.stop = self.timers.stop.map(|at| at + waited.min(CLEANING_UP / 2));
        self.timers.resign = Some(now.mono + RELEASING);
        self.notify_stop(now);
        if self.may_resign() {
            self.resign();
        }
    }

    /// Whether the scripts of STOP have ended, or no MASTER is left: to wait then could only win another election.
    pub(crate) fn may_resign(&self) -> bool {
        let mut states = self.routers.ids.iter().map(|&it| self.engine.state(it));
        self.frame.has_delivered_stop() || !states.any(|it| it == Some(State::Master))
    }

    /// A planned stop that waits for those scripts goes on.
    pub(crate) fn resign(&mut self) {
        if self.timers.resign.take().is_some() {
            let now = self.now();
            self.engine.handle(Input::Stop, now);
        }
    }

    /// The supervisor's timeout (`child_wait_time`) is nearly over and no successor was heard: a
    /// VRRPv3 interval may be up to 40 s. Stop now instead of being killed.
    pub(crate) fn stop_in_time(&mut self, now: Now) {
        self.engine.handle(Input::Release, now);
    }

    pub(crate) fn finish(&mut self) {
        self.end_sessions();
        self.kernel.withdraw(Owner::Announced);
        if self.frame.launch.options.keep_addresses {
            // The addresses would go with their VMACs.
            self.devices.abandon();
            self.leave_groups();
        } else {
            self.kernel.withdraw(Owner::Static);
        }
        self.clear_kernel();
        self.sync_daemons.stop();
        // The reader of a common FIFO waits for the balancer's last lines. Without one the balancer serves until our
        // scripts have ended: they may be what takes the traffic away.
        if self.model.global.notify_fifo.as_ref().is_some_and(|fifo| fifo.script.is_some()) {
            self.frame.send(&FromRole::Withdrawn);
        }
        self.frame.end_threads();
        self.store.put_backlog(&mut self.frame.backlog);
        // Last, so that it takes no time from the scripts.
        self.sync_daemons.await_end();
    }

    /// Closes the sockets while the packet filter still diverts the reports of VMACs that stay. Switches would learn the
    /// virtual MAC at our port.
    fn leave_groups(&mut self) {
        self.adverts.sockets.close();
        if self.firewall.diverts_igmp() {
            std::thread::sleep(LAST_REPORTS.min(self.frame.time_for_last_words()));
        }
    }

    /// The role crashed too often: removes its addresses from the kernel, so that only the next
    /// master has them. At a planned stop with `-V` they stay, and all else goes.
    pub(crate) fn release_everything(&mut self) {
        let keep = self.frame.launch.options.keep_addresses;
        if !keep {
            log::error!("Releasing all addresses");
        }
        self.sweep_announced();
        let now = self.now();
        self.engine.handle(Input::Start, now);
        self.feed_interfaces();
        self.engine.handle(Input::Release, now);
        self.begun.extend(std::iter::from_fn(|| self.engine.poll_output()));
        let untold = untold_stops(&self.begun);
        if keep {
            self.begun.retain(|it| !matches!(it, Output::Hold { .. } | Output::Withdraw { .. }));
        }
        self.carry_out();
        if keep {
            self.devices.abandon();
        } else {
            for &router in &self.routers.ids {
                self.kernel.withdraw(Owner::Router(router));
                self.kernel.sweep(Owner::Router(router));
            }
            self.kernel.sweep(Owner::Static);
        }
        self.firewall.adopt(&self.model, &self.kernel);
        self.clear_kernel();
        self.sync_daemons.configure(&self.model);
        self.sync_daemons.stop();
        // Last and without trackers: the worker may be what has crashed.
        if !untold.is_empty() {
            let WorkerConfig { channels, limits, .. } = self.plan.worker.clone();
            let config = WorkerConfig { channels, limits, ..WorkerConfig::default() };
            let made = &self.store.kept().fifos;
            if let Err(error) = self.frame.start_worker(config, KnownTrackers::new(), made) {
                log::error!("{error}");
            }
            self.frame.begin_stop(self.model.global.child_wait_time.min(LAST_SCRIPTS));
            untold.iter().for_each(|stop| self.notify(stop));
        }
    }
}

/// The notifications of the stop, unless the process before had stopped all routers itself. Scripts must end what
/// they have started for a MASTER.
fn untold_stops(outputs: &[Output]) -> Vec<Notify> {
    let was_running = outputs.iter().any(
        |output| matches!(output, Output::Event(it) if matches!(it.kind, EventKind::Resumed { .. })),
    );
    let stops = outputs.iter().filter_map(|output| match output {
        Output::Notify(it) if was_running && it.kind == NotifyKind::Stop => Some(it.clone()),
        _ => None,
    });
    stops.collect()
}
