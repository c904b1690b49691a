//! `lvs_sync_daemon` for an instance: the kernel sends IPVS connections to other nodes while the
//! instance is MASTER, and receives them otherwise.
//!
//! ```text
//!   Role (timing thread) ──wanted──► thread "sync-daemon" ──► IPVS (may load a module, may wait)
//! ```
//!
//! Without an instance the balancer runs both daemons.

use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use keepalived_conf::model::Model;
use netlink::ReceiveBuffer;
use netlink::ipvs::{
    Ipvs, IpvsKernel, OpenError, Request, SyncDaemon, SyncInterface, SyncRole, plan_daemons,
};
use vrrp::Engine;

/// Interval for checking a running daemon, which others may stop, and its interface.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// Retry interval when the kernel refuses.
const RETRY: Duration = Duration::from_secs(5);
/// Retry interval without IPVS in the kernel: each attempt runs modprobe.
const RETRY_MISSING: Duration = Duration::from_secs(60);
/// How long the role waits at exit for the daemons to stop. A busy kernel takes seconds, and no other process would
/// stop them.
const EXIT_TIMEOUT: Duration = Duration::from_secs(8);
/// How long a stop is retried if the kernel refuses it.
const STOP_RETRY_TIME: Duration = Duration::from_secs(1);
/// Maximum number of attempts in that time.
const STOP_RETRIES: u32 = 10;
/// Stack of the thread, bytes.
const STACK: usize = 256 * 1024;

/// The thread's last error, for `status`.
type SharedError = Arc<Mutex<Option<String>>>;

/// Starts and stops the daemons with the instance's state.
#[derive(Debug, Default)]
pub(crate) struct SyncDaemons {
    settings: Option<Settings>,
    thread: Option<Thread>,
    /// The last command to the thread; `None` initially, when it has nothing to do.
    last_sent: Option<SyncDaemon>,
    /// [`Thread::ended`] of a thread that is stopping.
    ending: Option<Receiver<()>>,
    shared_error: SharedError,
}

#[derive(Debug, Clone, PartialEq)]
struct Settings {
    instance: String,
    /// The daemon for the MASTER state.
    master: SyncDaemon,
}

#[derive(Debug)]
struct Thread {
    /// Sends the daemon that should run.
    commands: Sender<Option<SyncDaemon>>,
    /// Disconnected when the thread has ended.
    ended: Receiver<()>,
}

impl SyncDaemons {
    /// Applies a configuration, at the start or a reload.
    pub(crate) fn configure(&mut self, model: &Model) {
        self.settings = settings(model);
        match &self.settings {
            Some(_) if self.thread.is_none() => {
                let namespace = model.global.ipvs_namespace().map(str::to_owned);
                self.thread = start_thread(namespace, Arc::clone(&self.shared_error));
            }
            Some(_) => {}
            None if belongs_to_the_balancer(model) => self.detach(),
            None => self.send(None),
        }
    }

    /// Why the daemon does not run. This does not wait for the thread.
    pub(crate) fn notice(&self) -> Option<String> {
        self.settings.as_ref()?;
        let shared_error = self.shared_error.try_lock().ok()?.clone()?;
        Some(format!("lvs_sync_daemon is not running: {}", shared_error.lines().next()?))
    }

    /// Updates the daemons after a state change of their instance.
    pub(crate) fn update(&mut self, engine: &Engine) {
        let Some(settings) = &self.settings else { return };
        self.follow(engine.find(&settings.instance).is_some_and(|router| engine.holds(router)));
    }

    /// Selects the daemon for MASTER if the instance `holds` its addresses, and else the one for BACKUP.
    fn follow(&mut self, holds: bool) {
        let Some(settings) = &self.settings else { return };
        let role = if holds { SyncRole::Master } else { SyncRole::Backup };
        self.send(Some(SyncDaemon { role, ..settings.master.clone() }));
    }

    /// Sends the desired daemon to the thread, without waiting.
    fn send(&mut self, wanted: Option<SyncDaemon>) {
        let Some(thread) = &self.thread else { return };
        if self.last_sent != wanted {
            // If the thread has died there is nothing to do.
            let _ = thread.commands.send(wanted.clone());
            self.last_sent = wanted;
        }
    }

    /// Starts to stop the daemons; [`Self::await_end`] waits for that.
    pub(crate) fn stop(&mut self) {
        if let Some(Thread { commands, ended }) = self.thread.take() {
            // Without settings, ours are already stopped, and a running daemon belongs to another program.
            if self.settings.is_some() {
                let _ = commands.send(None);
            }
            self.ending = Some(ended);
        }
        self.last_sent = None;
    }

    /// Waits until the daemons have stopped.
    pub(crate) fn await_end(&mut self) {
        let Some(ended) = self.ending.take() else { return };
        if ended.recv_timeout(EXIT_TIMEOUT) == Err(RecvTimeoutError::Timeout) {
            log::warn!("lvs_sync_daemon: the kernel has not stopped it yet");
        }
    }

    fn detach(&mut self) {
        self.thread = None;
        self.last_sent = None;
    }
}

fn settings(model: &Model) -> Option<Settings> {
    let wanted = model.global.vrrp.lvs_sync_daemon.as_ref()?;
    let name = wanted.instance.as_ref()?;
    let instance = model.vrrp.iter().find(|instance| instance.name.text == name.text)?;
    let id = wanted.id.unwrap_or(instance.vrid.get());
    let master = SyncDaemon {
        max_len: wanted.max_len,
        group: wanted.group,
        port: wanted.port,
        ttl: wanted.ttl,
        ..SyncDaemon::new(SyncRole::Master, wanted.interface.text.clone(), id)
    };
    Some(Settings { instance: name.text.clone(), master })
}

/// Whether the balancer runs the daemons in this configuration.
fn belongs_to_the_balancer(model: &Model) -> bool {
    model.global.vrrp.lvs_sync_daemon.as_ref().is_some_and(|it| it.instance.is_none())
}

/// Opens IPVS where the balancer has it (`net_namespace_ipvs`).
pub(crate) fn open_ipvs(namespace: Option<&str>, loads_module: bool) -> Result<Ipvs, OpenError> {
    let open = || Ok(Ipvs::with(ReceiveBuffer::default(), loads_module));
    sys::netns::within(namespace, open).map_err(|error| {
        OpenError::Namespace(format!("{}: {error}", namespace.unwrap_or_default()))
    })?
}

fn start_thread(namespace: Option<String>, shared_error: SharedError) -> Option<Thread> {
    let (commands, inbox) = mpsc::channel();
    let (end, ended) = mpsc::channel();
    let body = move || {
        // Dropped when the thread ends for any reason.
        let _end: Sender<()> = end;
        let reconciler = Reconciler::new(|| open_ipvs(namespace.as_deref(), true));
        Reconciler { shared_error, ..reconciler }.run(&inbox);
    };
    let thread = std::thread::Builder::new().name("sync-daemon".into()).stack_size(STACK);
    match thread.spawn(body) {
        Ok(_) => Some(Thread { commands, ended }),
        Err(error) => {
            log::error!("lvs_sync_daemon is not running: {error}");
            None
        }
    }
}

/// Keeps the kernel's daemons in the desired state.
struct Reconciler<K, O> {
    open: O,
    kernel: Option<K>,
    interface: SyncInterface,
    /// The last error, so that it is logged once.
    last_error: Option<String>,
    shared_error: SharedError,
}

impl<K: IpvsKernel, O: FnMut() -> Result<K, OpenError>> Reconciler<K, O> {
    fn new(open: O) -> Self {
        let (kernel, interface, last_error, shared_error) = Default::default();
        Self { open, kernel, interface, last_error, shared_error }
    }

    /// Executes commands until the channel closes.
    fn run(&mut self, inbox: &Receiver<Option<SyncDaemon>>) {
        let Ok(mut wanted) = inbox.recv() else { return };
        loop {
            // Only the latest command counts.
            while let Ok(newer) = inbox.try_recv() {
                wanted = newer;
            }
            let pause = self.reconcile(wanted.as_ref());
            if let Ok(mut shared_error) = self.shared_error.lock() {
                shared_error.clone_from(&self.last_error);
            }
            let next = match pause {
                None => inbox.recv().map_err(|_| RecvTimeoutError::Disconnected),
                Some(pause) => inbox.recv_timeout(pause),
            };
            match next {
                Ok(newer) => wanted = newer,
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => {
                    // No other process will do this: retry if a daemon does not stop.
                    let mut tries = STOP_RETRIES;
                    while wanted.is_none() && tries > 0 && self.reconcile(None).is_some() {
                        std::thread::sleep(STOP_RETRY_TIME / STOP_RETRIES);
                        tries -= 1;
                    }
                    return;
                }
            }
        }
    }

    /// Applies the desired state; returns when to check again, if at all.
    fn reconcile(&mut self, wanted: Option<&SyncDaemon>) -> Option<Duration> {
        let mut kernel = match self.kernel.take() {
            Some(kernel) => kernel,
            None => match (self.open)() {
                Ok(kernel) => kernel,
                // A missing daemon need not be stopped.
                Err(error) if error.is_missing() && wanted.is_none() => return None,
                Err(error) => {
                    self.log_error(format!("{error}\n  hint: {}", error.remedy()));
                    return Some(if error.is_missing() { RETRY_MISSING } else { RETRY });
                }
            },
        };
        match adjust(&mut kernel, &mut self.interface, wanted) {
            Ok(done) => {
                self.kernel = Some(kernel);
                self.last_error = None;
                for request in done {
                    log::info!("lvs_sync_daemon: {request}");
                }
                wanted.map(|_| CHECK_INTERVAL)
            }
            // Open a new socket next time: the netlink family id may have changed.
            Err(last_error) => {
                self.log_error(last_error);
                Some(RETRY)
            }
        }
    }

    fn log_error(&mut self, text: String) {
        if self.last_error.as_ref() != Some(&text) {
            for (n, line) in text.lines().enumerate() {
                let prefix = if n == 0 { "lvs_sync_daemon is not running: " } else { "" };
                log::warn!("{prefix}{line}");
            }
            self.last_error = Some(text);
        }
    }
}

/// Stops and starts daemons as needed; returns what was done, or an error.
fn adjust(
    kernel: &mut impl IpvsKernel,
    interface: &mut SyncInterface,
    wanted: Option<&SyncDaemon>,
) -> Result<Vec<Request>, String> {
    let wanted = wanted.map(std::slice::from_ref).unwrap_or_default();
    let running = interface.working(kernel, wanted).map_err(|error| error.to_string())?;
    let requests = plan_daemons(&running, wanted);
    let results = kernel.apply(&requests);
    for (request, result) in requests.iter().zip(results) {
        if let Err(error) = result
            && !(error.already_gone() && matches!(request, Request::StopDaemon(_)))
        {
            let hint = request.hint(&error).map(|hint| format!("\n  hint: {hint}"));
            return Err(format!("{request}: {error}{}", hint.unwrap_or_default()));
        }
    }
    Ok(requests)
}

#[cfg(test)]
mod tests;
