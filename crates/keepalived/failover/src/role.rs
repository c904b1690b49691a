//! The event loop: one thread that owns the sockets, netlink and the timers, and never blocks on anything else.
//!
//! Each [turn](Role::turn) handles inputs, then due timers, then outputs. Inputs come first, so that after a suspend
//! the kernel's changes and the peers' adverts count before our own timers.
//!
//! | module | job |
//! |---|---|
//! | `lifecycle` | start, reload and stop |
//! | `inputs` | passes packets, commands, reports and requests to the engine and the parts |
//! | `outputs` | executes the outputs of the engine, BFD, anycast and the handover core |
//! | `reconcile` | brings the kernel and the state store up to date |

/// Borrows a [`View`](crate::view::View) of a role. Unlike a method, this leaves the parts free to be changed.
macro_rules! view {
    ($role:ident) => {
        crate::view::View {
            model: &$role.model,
            plan: &$role.plan,
            routers: &$role.routers,
            engine: &$role.engine,
            kernel: &$role.kernel,
            events: &$role.events,
        }
    };
}

mod inputs;
mod lifecycle;
mod outputs;
mod reconcile;

use std::io;
use std::time::Duration;

use keepalived_conf::model::Model;
use role::Frame;
use sys::event_loop::{EventLoop, Token};
use vrrp::{Changes, Engine, Now, Output, RouterId, Time};

use crate::adverts::{FIRST_TOKEN, Receivers, Senders};
use crate::anycast::Anycast;
use crate::bfd::{self, Bfd};
use crate::diagnosis::{Duplicates, FirewallCheck, Stalls};
use crate::firewall::Firewall;
use crate::garp::Announcer;
use crate::kernel::KernelState;
use crate::leaving::Leaving;
use crate::monitor::KernelMonitor;
use crate::notifications::Notifications;
use crate::plan::{Ids, Plan, Routers};
use crate::scheduling::Scheduling;
use crate::store::Store;
use crate::sync_daemon::SyncDaemons;
use crate::tracking::{Fitness, Links, Sources, Trackers};
use crate::vmac::Devices;

/// Event loop tokens of the role's own descriptors.
const CHANNEL: Token = Token(1);
const MONITOR: Token = Token(2);
const SIGNALS: Token = Token(3);
const FIREWALL: Token = Token(4);

/// If a timer is later than this, inputs are read once more before it runs.
const OVERDUE: Duration = Duration::from_millis(2);
/// The retry interval while the channel to the supervisor is full.
const SEND_RETRY: Duration = Duration::from_millis(100);

/// The failover role.
pub struct Role {
    frame: Frame,
    model: Model,
    plan: Plan,
    ids: Ids,
    routers: Routers,
    engine: Engine,

    kernel: KernelState,
    monitor: KernelMonitor,
    devices: Devices,
    firewall: Firewall,
    receivers: Receivers,
    senders: Senders,
    bfd: Bfd,
    announcer: Announcer,
    trackers: Trackers,
    links: Links,
    sources: Sources,
    fitness: Fitness,
    notifications: Notifications,
    leaving: Leaving,
    anycast: Anycast,
    stalls: Stalls,
    firewall_check: FirewallCheck,
    duplicates: Duplicates,
    store: Store,
    scheduling: Scheduling,
    sync_daemons: SyncDaemons,

    events: EventLoop,
    timers: Timers,
    /// The changes for the engine that [`Role::batch`] is collecting.
    batch: Option<Changes>,
    /// Outputs that were taken from the engine, but are not executed yet.
    deferred: Vec<Output>,
    /// The actions on routers' objects that `-D` logs after their transitions.
    unlogged: Vec<(RouterId, &'static str)>,
    stopped: bool,
}

#[derive(Debug, Default)]
struct Timers {
    /// When VRRP starts (`vrrp_startup_delay`); `None` once it has.
    start: Option<Time>,
    /// When memory used by a transition is returned to the kernel.
    trim: Option<Time>,
    /// Until when a planned stop waits for the STOP scripts.
    resign: Option<Time>,
    /// Until when a planned stop waits for a successor.
    stop: Option<Time>,
}

impl Role {
    /// Runs until the role stops.
    ///
    /// # Errors
    /// The event loop failed, or there is no thread for scripts and trackers.
    pub fn run(mut self) -> io::Result<()> {
        if self.frame.launch.release {
            self.release();
            return Ok(());
        }
        self.start().map_err(io::Error::other)?;
        let mut ready = Vec::new();
        while !self.stopped || self.leaving.core().is_busy() || self.anycast.is_draining() {
            self.turn(&mut ready)?;
        }
        self.finish();
        Ok(())
    }

    fn now(&self) -> Now {
        crate::view::now(&self.events)
    }

    fn turn(&mut self, ready: &mut Vec<Token>) -> io::Result<()> {
        if self.devices.needs_check() {
            self.devices.schedule_check(&self.model, self.now().mono);
        }
        let retry = (!self.frame.send_queued()).then(|| self.now().mono + SEND_RETRY);
        let deadline = self.poll_timeout().into_iter().chain(retry).min().map(Time::nanos);
        let idle_since = self.events.now();
        self.stalls.end_turn(Time(idle_since), &self.plan, &mut self.frame);

        let woken = self.events.wait(deadline, ready)?;
        // A delay during the previous turn is reported above.
        let late = deadline.map_or(0, |due| woken.now.saturating_sub(due.max(idle_since)));
        let late = Duration::from_nanos(late);
        self.stalls.start_turn(Time(woken.now), late, &self.plan, &mut self.frame);
        self.bfd.record_wakeup(late, Time(woken.now));

        self.handle_inputs(ready, woken.waker);
        if let Some(late) = woken.late {
            self.scheduling.handle_late_timer(late);
        }
        // Inputs that arrived during long work or a stall count before the timers.
        if deadline.is_some_and(|due| Time(self.events.now()) > Time(due) + OVERDUE) {
            let woken = self.events.wait(deadline, ready)?;
            self.handle_inputs(ready, woken.waker);
        }

        let now = self.now();
        self.stalls.check_clock(now, &mut self.frame);
        self.fitness.log_change(&self.engine, &self.trackers, &mut self.frame);
        self.handle_timeout(now);
        self.run_engine_outputs();
        self.advance_handover();
        self.save_turn();
        // This is last, because code that runs after it is mapped again, and stays until the next transition.
        if self.timers.trim.take_if(|at| *at <= now.mono).is_some() {
            sys::memory::release_unused();
        }
        Ok(())
    }

    fn handle_inputs(&mut self, ready: &[Token], has_reports: bool) {
        // A MASTER that has lost a link or its address must not respond to an advert, which would attract the clients.
        if ready.contains(&MONITOR) {
            self.handle_netlink_events();
        }
        // Nor must one that has lost a BFD session in a stall: both nodes would yield, each to the other's advert.
        for &Token(token) in ready.iter().filter(|it| bfd::TOKENS.contains(&it.0)) {
            self.receive_bfd(token);
        }
        for &token in ready {
            match token {
                CHANNEL | SIGNALS => self.handle_commands(),
                FIREWALL => self.handle_firewall_change(),
                Token(token) if token >= FIRST_TOKEN => self.receive_adverts(token),
                _ => {}
            }
        }
        for token in self.bfd.polled_tokens() {
            self.receive_bfd(token);
        }
        if has_reports {
            self.handle_thread_reports();
            self.handle_clients();
        }
    }

    fn poll_timeout(&self) -> Option<Time> {
        if self.kernel.has_work() {
            return Some(self.now().mono);
        }
        let Timers { start, trim, resign, stop } = self.timers;
        let parts = [
            self.engine.poll_timeout(),
            self.kernel.poll_timeout(),
            self.devices.poll_timeout(),
            self.announcer.poll_timeout(),
            self.links.poll_timeout(),
            self.sources.poll_timeout(),
            self.bfd.poll_timeout(),
            self.anycast.poll_timeout(),
            self.leaving.core().poll_timeout(),
            self.notifications.poll_timeout(),
            self.firewall_check.poll_timeout(),
            self.duplicates.poll_timeout(),
        ];
        parts.into_iter().chain([start, trim, resign, stop]).flatten().min()
    }

    fn handle_timeout(&mut self, now: Now) {
        let mono = now.mono;
        if self.timers.start.take_if(|at| *at <= mono).is_some() {
            self.start_engine();
        }
        if self.sources.poll_timeout().is_some_and(|at| at <= mono) {
            self.report_sources(false);
        }
        if self.devices.take_due_check(mono) && !self.stopped {
            if self.devices.check_settings(&self.model, &self.kernel) {
                self.update_sources();
            }
            self.save_devices();
        }
        if self.timers.resign.is_some_and(|at| at <= mono || self.may_resign()) {
            self.resign();
        }
        // Stop before the supervisor kills us (`child_wait_time`), even without a successor: a VRRPv3 interval may be
        // up to 40 s.
        if self.timers.stop.take_if(|at| *at <= mono).is_some() && !self.stopped {
            self.engine.handle(vrrp::Input::Release, now);
        }
        self.batch(|role| {
            for (name, is_up) in role.links.take_due(mono) {
                role.report_link(&name, is_up);
            }
        });
        if self.anycast.poll_timeout().is_some_and(|at| at <= mono) {
            self.update_anycast();
        }
        self.retry_kernel_changes();
        self.handle_bfd_timeout();
        self.firewall_check.handle_timeout(view!(self), &self.frame, mono);
        if self.engine.poll_timeout().is_some_and(|at| at <= mono) {
            self.engine.handle_timeout(now);
        }
        self.announcer.handle_timeout(view!(self), mono);
        if self.duplicates.handle_timeout(view!(self), &self.frame, mono) {
            self.save_suspects();
        }
        self.handle_lost_addresses(now);
    }

    fn handle_bfd_timeout(&mut self) {
        let now = self.now().mono;
        self.bfd.handle_timeout(now);
        if let Some(paths) = self.bfd.handle_watch_timeout(self.now().mono) {
            self.feed_engine(paths);
            self.scheduling.request_realtime();
        }
        self.bfd.retry_sockets(view!(self), &mut self.frame, now);
        self.run_bfd();
        let reports = self.bfd.end_grace_periods(&self.plan, &mut self.frame, now);
        self.batch(|role| reports.into_iter().for_each(|it| role.report_session(it)));
    }
}
