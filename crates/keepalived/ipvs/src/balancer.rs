//! The running role: one thread that waits for inputs, passes them to the core and carries out its
//! outputs.
//!
//! Each turn handles all pending inputs (so that a thousand failed checks become one kernel batch),
//! then the core's outputs in order, and then saves the state for a restart.

use std::fs::File;
use std::future::pending;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use control::Timestamp;
use journal::webhook::WebhookConfig;
use keepalived_conf::model::global::ProcessTuning;
use keepalived_conf::model::{Global, TrackFile};
use notify::event::KnownTrackers;
use notify::mail::MailConfig;
use notify::settings::WorkerConfig;
use role::{Frame, Inherited, StartError, failed};
use sys::caps::Capability;
use sys::readiness::Readiness;
use tokio::runtime::LocalOptions;
use tokio::sync::Notify;

use crate::addresses::Addresses;
use crate::checks::Checks;
use crate::core::{Core, Now};
use crate::decode::{Configuration, read};
use crate::dns::{self, Names, Source};
use crate::ipvs::{self, IpvsAccess, Opener};
use crate::kernel::Kernel;
use crate::maintenance::Maintenance;
use crate::marking::MarkingRules;
use crate::overrides;
use crate::report::StatusRequests;
use crate::scripts::Scripts;
use crate::store::Store;

/// Initial and maximum backoff between attempts to watch this host's addresses.
const INITIAL_WATCH_BACKOFF: Duration = Duration::from_secs(1);
const MAX_WATCH_BACKOFF: Duration = Duration::from_secs(30);

/// Replaceable parts, for tests.
#[derive(Default)]
pub struct Replacements {
    /// Opens IPVS; `None`: the kernel's.
    pub ipvs: Option<Opener>,
    /// The DNS resolver; `None`: the system's.
    pub names: Option<Source>,
}

/// The running role.
pub(crate) struct Balancer {
    pub(crate) frame: Frame,
    /// Notified by the frame's threads.
    wake: Arc<Notify>,
    pub(crate) global: Global,
    /// The current configuration as received.
    pub(crate) configuration: File,
    /// Problems of the configuration.
    pub(crate) notices: Vec<String>,
    pub(crate) core: Core,
    pub(crate) overrides: overrides::Source,
    pub(crate) scripts: Scripts,
    pub(crate) checks: Checks,
    /// The files that the worker tracks.
    pub(crate) files: Vec<TrackFile>,
    pub(crate) names: Names,
    /// This host's addresses, for `ha_suspend`.
    addresses: Option<Addresses>,
    /// The next attempt to watch them.
    addresses_retry: Retry,
    pub(crate) ipvs: IpvsAccess,
    pub(crate) kernel: Kernel,
    pub(crate) marking: MarkingRules,
    pub(crate) maintenance: Maintenance,
    pub(crate) status_requests: StatusRequests,
    pub(crate) store: Store,
    /// The first attempt to open IPVS has ended, and the core runs.
    pub(crate) started: bool,
    /// The supervisor has closed the channel.
    pub(crate) orphaned: bool,
    /// The supervisor waits for the end of the check scripts.
    pub(crate) ends_checks: bool,
    pub(crate) stopped: bool,
}

/// Runs the role until it stops.
///
/// # Errors
/// The system prevents the role from working. Missing IPVS is no error.
pub fn run(inherited: Inherited) -> Result<(), StartError> {
    run_with(Replacements::default(), inherited)
}

/// Like [`run`], with the given parts replaced.
///
/// As [`run`].
pub fn run_with(replacements: Replacements, inherited: Inherited) -> Result<(), StartError> {
    // Not a `LocalSet` in an ordinary runtime: that makes a system call for each socket that
    // becomes ready.
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_all().build_local(LocalOptions::default());
    let runtime = runtime.map_err(failed("event loop"))?;
    let ended = runtime.block_on(async {
        let mut balancer = Balancer::new(replacements, inherited)?;
        balancer.run().await.map_err(failed("event loop"))
    });
    // Do not wait for a hanging module loader.
    runtime.shutdown_background();
    ended
}

impl Balancer {
    /// Starts all parts of the role; the kernel is not accessed yet.
    fn new(replacements: Replacements, inherited: Inherited) -> Result<Self, StartError> {
        let Inherited { launch, configuration, channel, store } = inherited;
        let mut scripts = Scripts::default();
        let (store, previous) = Store::open(store).map_err(failed("state store"))?;
        let marks = previous.kept.marks.iter().cloned().collect();
        let Configuration { global, plan, worker, notices } =
            read(&configuration, None, &marks, &mut scripts).map_err(StartError::Configuration)?;
        let (overrides, list) =
            overrides::Source::open(&launch, &previous, &plan, global.router_id.as_deref());
        drop_capabilities(&global);
        let wake = Arc::new(Notify::new());
        let waker = Arc::clone(&wake);
        let frame = Frame::new(launch, channel, Arc::new(move || waker.notify_one()))
            .map_err(failed("signals"))?;
        let mut balancer = Self {
            frame,
            wake,
            configuration,
            notices,
            core: Core::new(plan, &previous.services, &list, now()),
            overrides,
            scripts,
            checks: Checks::new(global.random_seed.map(u64::from)),
            files: worker.files.clone(),
            names: Names::new(replacements.names.unwrap_or_else(dns::system)),
            addresses: None,
            addresses_retry: Retry::new(INITIAL_WATCH_BACKOFF, MAX_WATCH_BACKOFF),
            ipvs: IpvsAccess::new(replacements.ipvs.unwrap_or_else(|| opener(&global))),
            kernel: Kernel::new(previous.kept.held()),
            marking: MarkingRules::default(),
            maintenance: Maintenance::new(),
            status_requests: StatusRequests::default(),
            store,
            started: false,
            orphaned: false,
            ends_checks: false,
            stopped: false,
            global,
        };
        let webhooks = WebhookConfig::of(&balancer.global.webhooks);
        balancer.frame.start_journal(balancer.global.router_id.as_deref(), webhooks);
        if balancer.frame.launch.release {
            if balancer.has_missed_stop_notifications() {
                let WorkerConfig { channels, limits, .. } = worker;
                let config = WorkerConfig { channels, limits, ..WorkerConfig::default() };
                let created_fifos = &balancer.store.kept().fifos;
                // The table is cleared even without the worker.
                if let Err(error) =
                    balancer.frame.start_worker(config, KnownTrackers::new(), created_fifos)
                {
                    log::error!("{error}");
                }
            }
            return Ok(balancer);
        }
        balancer.frame.backlog = previous.backlog;
        let created_fifos = &balancer.store.kept().fifos;
        balancer.frame.start_worker(worker, KnownTrackers::new(), created_fifos)?;
        balancer.frame.set_up_mail(MailConfig::of(&balancer.global), true);
        balancer.frame.listen();
        for notice in &balancer.notices {
            log::warn!("{notice}");
        }
        balancer.adjust_limits();
        // After the other threads have started, because they would inherit this.
        role::apply_scheduling(
            &ProcessTuning::default(),
            &balancer.global.checker_process,
            "checker",
        );
        balancer.watch_addresses();
        Ok(balancer)
    }

    /// Watches this host's addresses, if `ha_suspend` is used.
    pub(crate) fn watch_addresses(&mut self) {
        let wanted = self.core.plans().any(|plan| plan.suspend_without.is_some());
        if let Some(addresses) = self.addresses.take_if(|_| !wanted) {
            self.addresses_changed(addresses.end());
        }
        if !wanted || self.addresses.is_some() {
            return;
        }
        match Addresses::watch(role::receive_buffer(&self.global.buffers.lvs_monitor)) {
            Ok((addresses, changes)) => {
                self.addresses = Some(addresses);
                self.addresses_retry.reset();
                self.addresses_changed(changes);
            }
            Err(error) => {
                log::error!("ha_suspend: cannot read the local addresses: {error}");
                self.addresses_retry.schedule();
            }
        }
    }

    /// The main loop.
    ///
    /// # Errors
    /// The runtime cannot poll a descriptor.
    async fn run(&mut self) -> io::Result<()> {
        if self.frame.launch.release {
            self.release();
            self.frame.end_threads();
            return Ok(());
        }
        let commands = Readiness::new(self.frame.channel())?;
        let signals = Readiness::new(self.frame.signals())?;
        let (mut addresses, mut marking) = (None, None);
        self.open_ipvs(true);
        self.await_files();
        while !self.stopped {
            self.carry_out();
            if self.stopped {
                break;
            }
            match &self.addresses {
                None => addresses = None,
                Some(watched) if addresses.is_none() => {
                    addresses = Some(Readiness::new(watched.monitor())?);
                }
                Some(_) => {}
            }
            let addresses_change = async {
                match &addresses {
                    Some(readiness) => readiness.readable().await,
                    None => pending().await,
                }
            };
            match self.marking.watch() {
                None => marking = None,
                Some(watch) if marking.is_none() => marking = Some(Readiness::new(watch)?),
                Some(_) => {}
            }
            let marking_changes = async {
                match &marking {
                    Some(readiness) => readiness.readable().await,
                    None => pending().await,
                }
            };
            let wake = Arc::clone(&self.wake);
            let deadline = self.poll_timeout();
            let scripts_ended = self.checks.checkers.scripts_ended();
            tokio::select! {
                ready = commands.readable(), if !self.orphaned => {
                    ready?;
                    self.handle_commands();
                }
                ready = signals.readable() => {
                    ready?;
                    self.handle_commands();
                }
                ready = addresses_change => {
                    ready?;
                    let changes = self.addresses.as_mut().map(Addresses::changes);
                    self.addresses_changed(changes.unwrap_or_default());
                }
                ready = marking_changes => {
                    ready?;
                    self.marking_changed();
                }
                opened = self.ipvs.opened() => self.ipvs_opened(opened),
                event = self.checks.event() => self.handle_check_events(event),
                () = scripts_ended, if self.ends_checks => {
                    self.ends_checks = false;
                    self.frame.finish_upgrade_step();
                }
                answer = self.names.answer() => {
                    self.core.handle(answer, now());
                    self.apply_files();
                    // Servers that left the name may have connections.
                    self.schedule_count();
                }
                () = wake.notified() => self.handle_threads(),
                () = until(deadline) => {}
            }
            self.handle_timeouts();
        }
        self.finish().await;
        self.store.put_backlog(&mut self.frame.backlog);
        Ok(())
    }

    /// The first attempt to open IPVS has ended: checks and scripts start.
    pub(crate) fn start(&mut self) {
        self.started = true;
        self.maintenance.count_at = Some(now().mono);
        self.carry_out();
        self.frame.ready();
        // Reading the configuration took much more memory than running it.
        sys::memory::release_unused();
        if self.frame.logs_configuration() {
            self.log_data();
        }
    }

    fn poll_timeout(&self) -> Option<Duration> {
        [
            self.core.poll_timeout(),
            self.ipvs.retry.at(),
            self.addresses_retry.at(),
            self.maintenance.poll_timeout(),
            self.status_requests.poll_timeout(),
        ]
        .into_iter()
        .flatten()
        .min()
    }

    fn handle_timeouts(&mut self) {
        let now = now();
        if self.core.poll_timeout().is_some_and(|at| at <= now.mono) {
            self.core.handle_timeout(now);
        }
        if self.ipvs.retry.take_due(now.mono) {
            self.open_ipvs(self.ipvs.should_load_module());
        }
        if self.addresses_retry.take_due(now.mono) {
            self.watch_addresses();
        }
        self.maintain_table();
        self.continue_status();
    }
}

/// Drops the capabilities that this role does not need. The program that loads a kernel module runs
/// as root and gets its capabilities from the kernel.
fn drop_capabilities(global: &Global) {
    let mut more = vec![Capability::NetBindService, Capability::SysModule];
    if global.net_namespace_ipvs.is_some() {
        // To enter the namespace repeatedly.
        more.extend([Capability::SysAdmin, Capability::SysPtrace]);
    }
    let consequence = "CAP_NET_ADMIN: cannot change the kernel's IPVS table";
    role::drop_capabilities(&more, &[(Capability::NetAdmin, consequence)]);
}

/// Opens the kernel's IPVS as configured.
fn opener(global: &Global) -> Opener {
    let buffer = role::receive_buffer(&global.buffers.lvs_command);
    ipvs::real(buffer, global.ipvs_namespace().map(str::to_owned))
}

/// The time of the next attempt. The pause before it doubles each time, up to a maximum.
#[derive(Debug)]
pub(crate) struct Retry {
    at: Option<Duration>,
    pause: Duration,
    first: Duration,
    max: Duration,
}

impl Retry {
    /// Creates it with no attempt scheduled.
    pub(crate) fn new(first: Duration, max: Duration) -> Self {
        Self { at: None, pause: first, first, max }
    }

    /// Schedules the next attempt.
    pub(crate) fn schedule(&mut self) {
        self.at = Some(now().mono + self.pause);
        self.pause = self.pause.saturating_mul(2).min(self.max);
    }

    /// Cancels the next attempt, but keeps the backoff.
    pub(crate) fn cancel(&mut self) {
        self.at = None;
    }

    /// The last attempt succeeded.
    pub(crate) fn reset(&mut self) {
        (self.at, self.pause) = (None, self.first);
    }

    /// Whether the pause has reached its maximum.
    pub(crate) fn is_at_max(&self) -> bool {
        self.pause == self.max
    }

    /// When the next attempt is due.
    pub(crate) fn at(&self) -> Option<Duration> {
        self.at
    }

    /// Whether the attempt is due; if so, it is no longer scheduled.
    pub(crate) fn take_due(&mut self, now: Duration) -> bool {
        self.at.take_if(|at| *at <= now).is_some()
    }
}

/// Sleeps until a time of the monotonic clock; forever without one.
async fn until(deadline: Option<Duration>) {
    match deadline {
        Some(at) => tokio::time::sleep(at.saturating_sub(sys::clock::since_boot())).await,
        None => pending().await,
    }
}

/// The time of both clocks.
pub(crate) fn now() -> Now {
    Now { mono: sys::clock::since_boot(), unix: sys::clock::unix_now() }
}

/// The wall clock.
pub(crate) fn stamp() -> Timestamp {
    Timestamp::now()
}
