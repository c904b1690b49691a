//! The failover role: one thread that owns the sockets, netlink and the timers, and never blocks on
//! anything else.
//!
//! Each call of [`Role::turn`] handles inputs (first, so that after a suspend the kernel's changes and the
//! adverts of others count before our own timers), then due timers, and then carries out the engine's
//! outputs in this order: adverts, kernel changes, announcements, the rest.

pub(crate) mod inputs;
pub(crate) mod lifecycle;
pub(crate) mod outputs;
pub(crate) mod reconcile;

use std::collections::{HashMap, HashSet};
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use keepalived_conf::model::Model;
use netlink::{Monitor, Netlink};
use notify::resolve::Resolver;
use role::{Frame, Inherited, StartError, failed, receive_buffer};
use sys::arp::FrameSocket;
use sys::caps::Capability;
use sys::clock::{Clock, unix_now};
use sys::event_loop::{EventLoop, Interest, Token};
use vrrp::{Changes, Engine, Input, Now, Output, RouterId, Time};

use crate::adverts::Adverts;
use crate::adverts::sockets::FIRST_TOKEN;
use crate::anycast::Anycast;
use crate::bfd;
use crate::bfd::Sessions;
use crate::diagnosis::duplicates::Duplicates;
use crate::diagnosis::firewall_check::Barriers;
use crate::diagnosis::stalls::Stopwatch;
use crate::firewall::Firewall;
use crate::garp::Announcements;
use crate::kernel::KernelState;
use crate::leaving::Leaving;
use crate::notifications::Notifications;
use crate::plan::ids::Ids;
use crate::plan::routers::Routers;
use crate::plan::{self, Plan};
use crate::scheduling::Tuning;
use crate::store::Store;
use crate::sync_daemon::SyncDaemons;
use crate::tracking::Trackers;
use crate::tracking::delays::Interfaces;
use crate::tracking::fitness::Fitness;
use crate::tracking::linkbeat::Linkbeat;
use crate::vmac::Devices;

/// Event loop tokens of the role's own descriptors.
pub(crate) const CHANNEL: Token = Token(1);
pub(crate) const MONITOR: Token = Token(2);
pub(crate) const SIGNALS: Token = Token(3);
pub(crate) const FIREWALL: Token = Token(4);

/// Before a timer that is later than this, inputs are looked at once more.
const OVERDUE: Duration = Duration::from_millis(2);
/// Interval of attempts while the channel to the supervisor is full.
const SEND_AGAIN: Duration = Duration::from_millis(100);

/// More than there ever are: each client has one.
const THREADS: u8 = 128;
/// Enough for all clients and scripts, and the sockets of hundreds of interfaces.
const DESCRIPTORS: u16 = 1024;

/// What does not work without a capability.
const REQUIRED: &[(Capability, &str)] = &[
    (Capability::NetAdmin, "CAP_NET_ADMIN: addresses cannot be set"),
    (Capability::NetRaw, "CAP_NET_RAW: no VRRP packet can be sent or received"),
];

/// The role.
pub struct Role {
    pub(crate) frame: Frame,
    pub(crate) model: Model,
    pub(crate) plan: Plan,
    pub(crate) ids: Ids,
    pub(crate) engine: Engine,
    pub(crate) kernel: KernelState,
    pub(crate) monitor: Monitor,
    pub(crate) interfaces: Interfaces,
    /// What drivers say of their links.
    pub(crate) linkbeat: Linkbeat,
    pub(crate) devices: Devices,
    pub(crate) firewall: Firewall,
    /// Rules of others that drop adverts.
    pub(crate) barriers: Barriers,
    pub(crate) duplicates: Duplicates,
    pub(crate) routers: Routers,
    pub(crate) adverts: Adverts,
    pub(crate) sessions: Sessions,
    pub(crate) announcements: Announcements,
    pub(crate) notifications: Notifications,
    /// Addresses that leave this node, and forwarding for other nodes.
    pub(crate) leaving: Leaving,
    pub(crate) anycast: Anycast,
    pub(crate) trackers: Trackers,
    pub(crate) fitness: Fitness,
    /// What the engine is about to be told, during [`Role::together`].
    pub(crate) gathered: Option<Changes>,
    pub(crate) store: Store,
    pub(crate) events: EventLoop,
    pub(crate) timers: Timers,
    /// When the machine booted by its wall clock, in seconds: it changes when the clock is set.
    pub(crate) booted: Option<f64>,
    stopwatch: Stopwatch,
    /// Outputs of a resumed engine that are not carried out yet; its adverts are already sent.
    pub(crate) begun: Vec<Output>,
    /// What was done to the addresses of routers, until `-D` has logged it after their transitions.
    pub(crate) details: Vec<(RouterId, &'static str)>,
    pub(crate) stopped: bool,
    pub(crate) tuning: Tuning,
    /// `lvs_sync_daemon`
    pub(crate) sync_daemons: SyncDaemons,
}

/// The role's own timers.
#[derive(Debug, Default)]
pub(crate) struct Timers {
    /// When VRRP starts (`vrrp_startup_delay`); `None` once it has.
    pub(crate) begin: Option<Time>,
    /// When memory used by a transition is returned to the kernel.
    pub(crate) trim: Option<Time>,
    /// Until when a planned stop waits for the scripts of STOP.
    pub(crate) resign: Option<Time>,
    /// Deadline for a successor during a planned stop.
    pub(crate) stop: Option<Time>,
    /// Until when a MASTER keeps a source address that is gone.
    pub(crate) source: Option<Time>,
    /// When each `rp_filter` is looked at: somebody has switched on that of `all`, or may have done so unnoticed.
    /// Postponed kernel settings are tried again then too, and `disable_ipv6` of our interfaces is looked at.
    pub(crate) path_filter: Option<Time>,
    /// When routers announce their addresses, because an interface has another hardware address.
    pub(crate) new_mac: HashMap<RouterId, Time>,
    /// When scripts are told MASTER again, because somebody has removed these addresses.
    pub(crate) lost: HashMap<RouterId, (Time, HashSet<IpAddr>)>,
}

impl Timers {
    fn poll_timeout(&self) -> Option<Time> {
        let timers = [self.begin, self.trim, self.resign, self.stop, self.source, self.path_filter];
        let later = self.new_mac.values().copied().chain(self.lost.values().map(|(at, _)| *at));
        timers.into_iter().flatten().chain(later).min()
    }
}

impl Role {
    /// Initialises the role; nothing is sent yet.
    ///
    /// # Errors
    /// The configuration or the kernel prevents the role from working.
    pub fn new(inherited: Inherited) -> Result<Self, StartError> {
        let Inherited { launch, configuration, channel, store } = inherited;
        sys::memory::separate_heaps(THREADS);
        sys::limits::reserve_descriptors(&configuration, DESCRIPTORS);
        let mut model = crate::load::model(&configuration).map_err(StartError::Configuration)?;
        let mut more = vec![Capability::SysPtrace];
        // `lvs_sync_daemon`, which a reload may bring, runs in that namespace.
        more.extend(model.global.ipvs_namespace().map(|_| Capability::SysAdmin));
        role::drop_capabilities(&more, REQUIRED);
        let (store, found) = Store::open(store).map_err(failed("state store"))?;
        let events = EventLoop::new(Clock::Boottime).map_err(failed("event loop"))?;
        let waker = events.waker();
        let mut frame = Frame::new(launch, channel, Arc::new(move || waker.wake()))
            .map_err(failed("signals"))?;
        frame.reload_refused.clone_from(&store.kept().reload_refused);
        // After a release, scripts are told of the stop alone.
        if !frame.launch.release {
            frame.backlog = found.backlog;
        }
        events.register(frame.channel(), CHANNEL, Interest::Readable).map_err(failed("channel"))?;
        events.register(frame.signals(), SIGNALS, Interest::Readable).map_err(failed("signals"))?;
        // Open the monitor first, so that changes during the dump are not lost.
        let buffers = &model.global.buffers;
        let monitor = Monitor::with(plan::monitored(&model), receive_buffer(&buffers.vrrp_monitor))
            .map_err(failed("netlink"))?;
        events.register(&monitor, MONITOR, Interest::Readable).map_err(failed("monitor"))?;
        let netlink =
            Netlink::with(receive_buffer(&buffers.vrrp_command)).map_err(failed("netlink"))?;
        let kernel = KernelState::new(Box::new(netlink));
        let mut kernel = kernel.map_err(failed("netlink"))?;
        let frames = FrameSocket::open().map_err(failed("packet socket"))?;
        let mut devices = Devices::default();
        devices.inherit(&store.kept().interfaces, store.kept().sysctls.clone());
        devices.replaced_filter = store.kept().replaced_filter;
        devices.refused_ipv6.clone_from(&store.kept().refused_ipv6);
        if found.earlier {
            kernel.inherit(&store.kept().unmarked);
            kernel.inherit_hop_interfaces(store.kept().ways.clone());
        }
        devices.prepare(&mut model, &mut kernel);
        if !frame.launch.release {
            devices.create(&model, &mut kernel);
        }
        let mut ids = Ids::default();
        // Virtual addresses must be known before source addresses are selected; ids follow below.
        kernel.note_virtual(model.virtual_addresses().map(keepalived_conf::model::Address::ip));
        let resolver = Resolver::new(&model, &model.outside);
        let mut plan = plan::plan(&model, &mut ids, &kernel, &resolver);
        let now = now(&events);
        let engine_config = std::mem::take(&mut plan.engine);
        // A resumed engine would start its routers at once.
        let begin = store.kept().begins.filter(|at| now.mono < *at);
        let engine = if found.routers.is_empty() || begin.is_some() {
            Engine::new(engine_config, now)
        } else {
            Engine::resume(engine_config, &found.routers, now)
        };
        let mut interfaces = Interfaces::default();
        interfaces.watch(plan.interfaces.iter().map(|(n, _)| n.clone()), plan.delays.clone());
        let mut role = Self {
            routers: Routers::of(&engine),
            ids,
            engine,
            kernel,
            monitor,
            interfaces,
            linkbeat: Linkbeat::default(),
            devices,
            firewall: Firewall::default(),
            barriers: Barriers::default(),
            duplicates: Duplicates::resume(&store.kept().suspects, now.mono),
            adverts: Adverts::new(),
            sessions: Sessions::new(found.sessions),
            announcements: Announcements::new(frames),
            notifications: Notifications::default(),
            leaving: Leaving::new(&events.waker()),
            anycast: Anycast::resume(&store.kept().announcements),
            trackers: Trackers::default(),
            fitness: Fitness::default(),
            gathered: None,
            store,
            events,
            timers: Timers { begin, ..Timers::default() },
            booted: None,
            stopwatch: Stopwatch::default(),
            begun: Vec::new(),
            details: Vec::new(),
            stopped: false,
            tuning: Tuning::default(),
            sync_daemons: SyncDaemons::default(),
            plan,
            model,
            frame,
        };
        role.define_objects();
        role.recall_trackers(found.trackers);
        Ok(role)
    }

    /// Runs until the role stops.
    ///
    /// # Errors
    /// The event loop failed, or there is no thread for scripts and trackers.
    pub fn run(mut self) -> io::Result<()> {
        if self.frame.launch.release {
            self.start_journal();
            self.release_everything();
            self.frame.end_threads();
            self.sync_daemons.await_end();
            return Ok(());
        }
        self.begin().map_err(io::Error::other)?;
        let mut ready = Vec::new();
        while !self.stopped || self.leaving.core.is_busy() || self.anycast.is_draining() {
            self.turn(&mut ready)?;
        }
        self.finish();
        Ok(())
    }

    pub(crate) fn now(&self) -> Now {
        now(&self.events)
    }

    // ---- a turn -----------------------------------------------------------------------------

    fn turn(&mut self, ready: &mut Vec<Token>) -> io::Result<()> {
        if self.devices.has_postponed() && self.timers.path_filter.is_none() {
            self.check_path_filters_soon();
        }
        let again = (!self.frame.send_waiting()).then(|| self.now().mono + SEND_AGAIN);
        let deadline = self.poll_timeout().into_iter().chain(again).min().map(Time::nanos);
        let ours = self.events.now();
        if let Some(lost) = self.stopwatch.stop(Time(ours), sys::clock::used) {
            self.notice_standstill(lost);
        }
        let woken = self.events.wait(deadline, ready)?;
        self.stopwatch.start(Time(woken.now), sys::clock::used);
        if let Some(due) = deadline {
            // The time of the last turn is judged above.
            let late = Duration::from_nanos(woken.now.saturating_sub(due.max(ours)));
            self.sessions.hearing.record_wakeup(late, Time(woken.now));
            self.notice_standstill(late);
        }
        self.handle_inputs(ready, woken.waker);
        if let Some(late) = woken.late {
            self.tuning.handle_late_timer(late);
        }
        // What has arrived during long work, or a standstill in it, counts before the timers.
        if deadline.is_some_and(|due| Time(self.events.now()) > Time(due) + OVERDUE) {
            let woken = self.events.wait(deadline, ready)?;
            self.handle_inputs(ready, woken.waker);
        }
        let now = self.now();
        self.notice_clock(now);
        self.log_fitness();
        self.timers(now);
        self.carry_out();
        self.advance_handover();
        self.keep_news();
        // Last: what runs after it is mapped again, and stays until the next transition.
        if self.timers.trim.take_if(|at| *at <= now.mono).is_some() {
            sys::memory::give_back();
        }
        Ok(())
    }

    fn handle_inputs(&mut self, ready: &[Token], has_reports: bool) {
        // A MASTER that has lost a link or its address must not answer an advert and draw the clients to itself.
        if ready.contains(&MONITOR) {
            self.handle_netlink_events();
        }
        // Nor one that has lost a session, after a standstill: both would yield, each to an advert of the other.
        for &Token(token) in ready.iter().filter(|it| bfd::TOKENS.contains(&it.0)) {
            self.receive_sessions(token);
        }
        for &token in ready {
            match token {
                CHANNEL | SIGNALS => self.handle_orders(),
                FIREWALL => self.handle_firewall_change(),
                Token(token) if token >= FIRST_TOKEN => self.receive_packets(token),
                _ => {}
            }
        }
        self.receive_quiet_sessions();
        if has_reports {
            let reports = self.frame.tracker_reports();
            // `notify_stop` may end what is tracked, and a FAULT would cut its time short.
            if self.timers.resign.is_none() {
                self.together(|role| reports.iter().for_each(|it| role.tracker_report(it)));
            }
            for report in self.frame.failover_reports() {
                self.worker_report(report);
            }
            self.firewall_was_seen();
            self.suspects_were_asked();
            self.links_were_told();
            self.receive_handover_reports();
            self.handle_clients();
        }
    }

    fn poll_timeout(&self) -> Option<Time> {
        if self.kernel.has_work() {
            return Some(self.now().mono);
        }
        [
            self.engine.poll_timeout(),
            self.announcements.poll_timeout(),
            self.interfaces.poll_timeout(),
            self.kernel.poll_timeout(),
            self.timers.poll_timeout(),
            self.leaving.core.poll_timeout(),
            self.anycast.poll_timeout(),
            self.sessions.poll_timeout(),
            self.barriers.poll_timeout(),
            self.duplicates.poll_timeout(),
        ]
        .into_iter()
        .flatten()
        .min()
    }

    fn timers(&mut self, now: Now) {
        let due = |at: &mut Time| *at <= now.mono;
        if self.timers.begin.take_if(due).is_some() {
            self.start_engine();
        }
        if self.timers.source.take_if(due).is_some() {
            self.feed_sources_but_keep(false);
        }
        if self.timers.path_filter.take_if(due).is_some() && !self.stopped {
            self.devices.retry_postponed();
            // Not before: `all/rp_filter` cannot be read during a shortage either.
            if !self.devices.has_postponed() {
                self.devices.reset_rp_filters(&self.model, &self.kernel);
                if self.devices.restore_ipv6() {
                    self.feed_sources();
                }
            }
            self.keep_devices();
        }
        if self.timers.resign.is_some_and(|at| at <= now.mono || self.may_resign()) {
            self.resign();
        }
        if self.timers.stop.take_if(due).is_some() && !self.stopped {
            self.stop_in_time(now);
        }
        self.together(|role| {
            for (name, up) in role.interfaces.due(now.mono) {
                role.interface_is(&name, up);
            }
        });
        if self.anycast.poll_timeout().is_some_and(|at| at <= now.mono) {
            self.follow_anycast();
        }
        self.retry_due();
        self.session_timers();
        self.look_again(now.mono);
        if self.engine.poll_timeout().is_some_and(|at| at <= now.mono) {
            self.engine.handle_timeout(now);
        }
        for router in self.announcements.extra.due(now.mono) {
            self.announce_extra(router);
        }
        self.announce_new_macs(now.mono);
        self.ask_suspects(now.mono);
        self.follow_lost_addresses();
        self.repeat_master(now);
    }

    fn receive_packets(&mut self, token: u64) {
        // Limited, so that a flood on one socket does not delay the timers.
        for _ in 0..8 {
            let now = self.now();
            let (engine, ids, kernel) = (&mut self.engine, &mut self.ids, &self.kernel);
            let more = self.adverts.sockets.receive(token, |place, ifindex, datagram| {
                let interface = match &place.interface {
                    Some(name) => ids.interface(name),
                    None => match kernel.link_at(ifindex) {
                        Some(link) => ids.interface(&link.name),
                        None => return,
                    },
                };
                engine.handle(Input::Packet { interface, datagram }, now);
            });
            self.carry_out();
            if !more {
                break;
            }
        }
    }
}

pub(crate) fn now(events: &EventLoop) -> Now {
    Now::new(Time(events.now()), unix_now())
}
