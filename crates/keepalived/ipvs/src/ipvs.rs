//! Access to the kernel's IPVS. It is opened on a thread of its own, because loading the module may
//! take seconds, and opened again after it was lost.

use std::future::pending;
use std::sync::Arc;
use std::sync::mpsc::SyncSender;
use std::time::Duration;

use control::api::Reply;
use control::supervisor::{FromRole, IPVS};
use control::{Severity, Timestamp};
use netlink::ReceiveBuffer;
use netlink::ipvs::{Ipvs, IpvsKernel};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use crate::balancer::{Balancer, Retry, now, stamp};

/// How often opening IPVS is retried while the kernel lacks it.
const REOPEN_INTERVAL: Duration = Duration::from_secs(30);
/// Initial backoff before IPVS is tried again after an error.
const FIRST_REOPEN: Duration = Duration::from_secs(1);

/// An IPVS handle that can be opened on another thread.
pub type BoxedIpvs = Box<dyn IpvsKernel + Send>;

/// Why IPVS is not available.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unavailable {
    /// The problem, in one sentence.
    pub problem: String,
    /// The remedy, in one sentence.
    pub remedy: String,
}

/// Opens IPVS; `true`: loads the kernel module if needed. May take seconds, and runs on a separate
/// thread.
pub type Opener = Arc<dyn Fn(bool) -> Result<BoxedIpvs, Unavailable> + Send + Sync>;

/// Opens the kernel's IPVS in the network namespace `namespace` (`net_namespace_ipvs`), or in the
/// calling thread's.
pub(crate) fn real(buffer: ReceiveBuffer, namespace: Option<String>) -> Opener {
    Arc::new(move |load| {
        if let Some(name) = &namespace {
            // This affects only the current thread, which ends afterwards.
            sys::netns::enter(name).map_err(|error| Unavailable {
                problem: format!("net_namespace_ipvs {name}: {error}"),
                remedy: format!("create it: ip netns add {name}"),
            })?;
        }
        match Ipvs::with(buffer, load) {
            Ok(ipvs) => Ok(Box::new(ipvs) as BoxedIpvs),
            Err(error) => {
                Err(Unavailable { problem: error.to_string(), remedy: error.remedy().to_owned() })
            }
        }
    })
}

/// The result of opening IPVS.
pub(crate) type Opened = Result<BoxedIpvs, Unavailable>;

/// Whether the kernel has IPVS, and the attempts to open it.
pub(crate) struct IpvsAccess {
    pub(crate) opener: Opener,
    /// Where the thread sends its result.
    sender: UnboundedSender<Opened>,
    results: UnboundedReceiver<Opened>,
    /// A thread is opening IPVS.
    opening: bool,
    /// The attempt is one of the first or was requested: a failure is logged.
    requested: bool,
    /// IPVS has been open since this process started.
    pub(crate) was_open: bool,
    /// Why it is not available.
    pub(crate) problem: Option<Unavailable>,
    /// When it became available or unavailable.
    pub(crate) since: Timestamp,
    /// Clients that wait for the end of an attempt.
    pub(crate) waiting: Vec<SyncSender<Reply>>,
    /// The next automatic attempt.
    pub(crate) retry: Retry,
}

impl IpvsAccess {
    pub(crate) fn new(opener: Opener) -> Self {
        let (sender, results) = unbounded_channel();
        Self {
            opener,
            sender,
            results,
            opening: false,
            requested: true,
            was_open: false,
            problem: None,
            since: stamp(),
            waiting: Vec::new(),
            retry: Retry::new(FIRST_REOPEN, REOPEN_INTERVAL),
        }
    }

    /// Whether an automatic attempt loads the module. The first few do, because no other program may load it and a busy
    /// machine recovers.
    pub(crate) fn should_load_module(&self) -> bool {
        !self.was_open && !self.retry.is_at_max()
    }

    /// Waits for the end of an attempt.
    pub(crate) async fn opened(&mut self) -> Opened {
        match self.results.recv().await {
            Some(opened) => opened,
            None => pending().await,
        }
    }
}

impl Balancer {
    /// Opens IPVS on a separate thread, which sends the result.
    pub(crate) fn open_ipvs(&mut self, load: bool) {
        let access = &mut self.ipvs;
        access.requested |= load;
        if access.opening {
            return;
        }
        access.retry.cancel();
        let (opener, sender) = (Arc::clone(&access.opener), access.sender.clone());
        let thread = std::thread::Builder::new().name("ipvs".into()).spawn(move || {
            // The receiver is gone after a stop.
            let _ = sender.send(opener(load));
        });
        match thread {
            Ok(_) => access.opening = true,
            Err(error) => self.ipvs_opened(Err(Unavailable {
                problem: format!("cannot start a thread to open IPVS: {error}"),
                remedy: "free some memory or raise the process limit".to_owned(),
            })),
        }
    }

    /// The thread that opens IPVS has finished.
    pub(crate) fn ipvs_opened(&mut self, opened: Opened) {
        self.ipvs.opening = false;
        let requested = std::mem::take(&mut self.ipvs.requested);
        self.frame.send(&FromRole::Session { name: IPVS.to_owned(), up: opened.is_ok() });
        let reply = match opened {
            Ok(ipvs) => {
                if self.ipvs.problem.take().is_some() {
                    self.frame.record_event(
                        Severity::Info,
                        None,
                        "ipvs-found",
                        "IPVS is now available".to_owned(),
                        None,
                    );
                }
                self.ipvs.since = stamp();
                self.kernel.open(ipvs);
                self.use_ipvs();
                match self.kernel.is_open() {
                    true => Reply::Done("IPVS is available; the table is up to date".to_owned()),
                    false => {
                        Reply::Error("IPVS is available, but its table cannot be read".to_owned())
                    }
                }
            }
            Err(unavailable) => {
                let text = format!("{}; fix: {}", unavailable.problem, unavailable.remedy);
                if requested && self.ipvs.problem.as_ref() != Some(&unavailable) {
                    self.frame.record_event(
                        Severity::Error,
                        None,
                        "ipvs-missing",
                        format!("No virtual server works: {}", unavailable.problem),
                        Some(format!(
                            "{}; Standfast retries every 30 s, or run `standfast server retry`",
                            unavailable.remedy
                        )),
                    );
                    self.ipvs.since = stamp();
                    self.ipvs.problem = Some(unavailable);
                }
                self.ipvs.retry.schedule();
                Reply::Error(text)
            }
        };
        for client in self.ipvs.waiting.drain(..) {
            // The client may have disconnected.
            let _ = client.try_send(reply.clone());
        }
        if !self.started {
            self.start();
        }
    }

    /// Brings a newly opened table to the desired state.
    fn use_ipvs(&mut self) {
        let first = !std::mem::replace(&mut self.ipvs.was_open, true);
        if first && !self.store.resumed && self.global.lvs.flush && self.may_flush() {
            let outcome = self.kernel.flush();
            self.report_outcome(outcome);
        }
        self.set_timeouts();
        let outcome = self.kernel.sync_all(self.core.desired());
        // The whole table has been updated.
        let _ = self.core.take_changes();
        self.set_marks();
        self.report_outcome(outcome);
        self.set_daemons(false);
        if self.kernel.is_open() {
            self.maintenance.begin();
            self.ipvs.retry.reset();
        }
    }

    /// Without virtual servers the table belongs to another program, regardless of `global_defs`.
    pub(crate) fn may_flush(&self) -> bool {
        self.core.count() > 0
    }

    /// The table cannot be read: IPVS is closed and opened again later.
    pub(crate) fn lose_ipvs(&mut self, error: &netlink::KernelError) {
        let text = format!("IPVS: cannot read the table: {error}");
        self.frame.record_event(Severity::Error, None, "ipvs-lost", text, None);
        self.kernel.close();
        self.maintenance.end();
        self.ipvs.since = stamp();
        self.ipvs.problem = Some(Unavailable {
            problem: error.to_string(),
            remedy: "check the kernel log (dmesg)".to_owned(),
        });
        self.ipvs.retry.schedule();
    }

    /// Seconds until the next automatic attempt to open IPVS.
    pub(crate) fn reopened_in(&self) -> Option<f64> {
        self.ipvs.retry.at().map(|at| at.saturating_sub(now().mono).as_secs_f64())
    }
}
