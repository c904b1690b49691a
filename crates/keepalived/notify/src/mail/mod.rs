//! Mail about state changes (`smtp_alert`): a queue with its own thread, and a handle that never
//! blocks.
//!
//! ```text
//!  role                          mail thread
//!  ────                          ──────────────────────────────────────────────────────────
//!   Mailer::send ──► channel ─► queue: merge, retry, expire ──────► message ──► mail server
//!   Mailer::try_report ◄─────── MailReport ◄────────── result ◄───────────────────┘
//! ```
//!
//! Alerts within a short time share a message. If the server does not respond, delivery is retried
//! with backoff for a day ([`journal::retry`]); the configured security (`smtp_security`) is never reduced.
//! [`text`] has the text of every alert.

mod host;
mod message;
mod queue;
mod session;
mod settings;
mod smtp;
pub mod text;

use std::fmt;
use std::io;
use std::pin::Pin;
use std::thread::JoinHandle;
use std::time::{Duration, Instant, SystemTime};

use sys::queue::{Receiver, Sender, channel};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use self::host::QualifiedName;
pub use self::host::Unqualified;
use self::queue::{Alert, Attempt, MessageContent, Queue};
pub use self::settings::MailConfig;

/// Stack size, sufficient for TLS; a daemon that locks its memory pays for every page.
const STACK: usize = 512 * 1024;
/// Stack size for DNS lookups.
const HELPER_STACK: usize = 256 * 1024;

/// An alert about one object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mail {
    /// Without the `[router_id]` prefix.
    pub subject: String,
    /// One or more lines.
    pub body: String,
}

impl Mail {
    /// An alert with this text.
    pub fn new(subject: impl Into<String>, body: impl Into<String>) -> Self {
        Self { subject: subject.into(), body: body.into() }
    }
}

/// The result of a delivery, for the log: [`fmt::Display`] gives the line, [`MailReport::level`]
/// its severity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MailReport {
    /// The server accepted a message.
    Delivered {
        /// Alerts in it.
        alerts: usize,
        /// Number of accepted recipients.
        recipients: usize,
    },
    /// The server permanently refused a message, or one recipient.
    Refused {
        /// Alerts in it.
        alerts: usize,
        /// The recipient; `None`: the whole message.
        recipient: Option<String>,
        /// The server's reply.
        why: String,
    },
    /// The server temporarily refused one recipient.
    Deferred {
        /// Alerts in it.
        alerts: usize,
        recipient: String,
        /// The server's reply.
        why: String,
        /// When it is tried again.
        again_in: Duration,
    },
    /// The connection failed, was interrupted, or did not meet the required security.
    Failed {
        /// Number of alerts that wait for the server.
        alerts: usize,
        /// What went wrong.
        why: String,
        /// When it is tried again.
        again_in: Duration,
    },
    /// Alerts were dropped after waiting longer than [`journal::retry::RetryPolicy::max_age`].
    GivenUp {
        alerts: usize,
        /// The last error.
        why: String,
    },
    /// The queue is full: the oldest alerts are dropped from now on. The next message contains their number.
    Overflow {
        /// Number of queued alerts.
        waiting: usize,
    },
    /// The attempts that [`Mailer::flush`] requested have ended or timed out.
    Flushed {
        /// Number of undelivered alerts.
        unsent: usize,
    },
    /// The queue has stopped; the last report.
    Stopped {
        /// Number of undelivered alerts.
        unsent: usize,
    },
}

impl MailReport {
    /// The severity of the report.
    pub fn level(&self) -> log::Level {
        match self {
            Self::Delivered { .. } => log::Level::Info,
            Self::Flushed { unsent: 0 } | Self::Stopped { unsent: 0 } => log::Level::Debug,
            Self::Failed { .. } | Self::Deferred { .. } => log::Level::Warn,
            Self::Refused { .. }
            | Self::GivenUp { .. }
            | Self::Overflow { .. }
            | Self::Flushed { .. }
            | Self::Stopped { .. } => log::Level::Error,
        }
    }
}

impl fmt::Display for MailReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let plural = |count: usize| if count == 1 { "" } else { "s" };
        match self {
            Self::Delivered { alerts, recipients } => write!(
                f,
                "SMTP alert successfully sent ({alerts} alert{}, {recipients} recipient{})",
                plural(*alerts),
                plural(*recipients)
            ),
            Self::Refused { alerts, recipient: Some(to), why } => {
                write!(
                    f,
                    "the mail server rejected {to} ({alerts} alert{}): {why}",
                    plural(*alerts)
                )
            }
            Self::Refused { alerts, recipient: None, why } => {
                write!(f, "the mail server rejected {alerts} alert{}: {why}", plural(*alerts))
            }
            Self::Deferred { alerts, recipient, why, again_in } => write!(
                f,
                "the mail server deferred {recipient} ({alerts} alert{}): {why}; retrying in {again_in:.1?}",
                plural(*alerts)
            ),
            Self::Failed { alerts, why, again_in } => write!(
                f,
                "the mail server did not accept {alerts} alert{}: {why}; retrying in {again_in:.1?}",
                plural(*alerts)
            ),
            Self::GivenUp { alerts, why } => {
                write!(f, "{alerts} alert{} expired in the mail queue: {why}", plural(*alerts))
            }
            Self::Overflow { waiting } => {
                write!(f, "the mail queue is full ({waiting} alerts): dropping the oldest")
            }
            Self::Flushed { unsent: 0 } | Self::Stopped { unsent: 0 } => {
                f.write_str("the mail queue is empty")
            }
            Self::Flushed { unsent } | Self::Stopped { unsent } => {
                write!(f, "{unsent} alert{} not mailed", plural(*unsent))
            }
        }
    }
}

enum MailCommand {
    Send(Alert),
    Configure(Box<MailConfig>),
    Flush(Duration),
    Stop(Duration),
}

/// The handle to the queue. Its methods only send a message to the thread and do not block, except
/// [`Mailer::join`]. Dropping it ends the queue at once.
pub struct Mailer {
    commands: UnboundedSender<MailCommand>,
    reports: Receiver<MailReport>,
    thread: JoinHandle<()>,
}

impl Mailer {
    /// Starts the queue's thread. `wake` is called on that thread when there are reports; it must
    /// not block.
    ///
    /// The thread inherits the caller's scheduling and signal mask, as with [`crate::Worker`].
    ///
    /// # Errors
    /// The thread, or its wake-up mechanism, cannot be created.
    pub fn start(config: MailConfig, wake: Box<dyn Fn() + Send>) -> io::Result<Self> {
        let (commands, inbox) = unbounded_channel();
        let (outbox, reports) = channel();
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_io()
            .enable_time()
            .max_blocking_threads(2)
            .thread_name("mail-names")
            .thread_stack_size(HELPER_STACK)
            .build()?;
        let thread = std::thread::Builder::new().name("mail".to_owned()).stack_size(STACK).spawn(
            move || {
                runtime.block_on(MailThread::new(config, outbox, wake).run(inbox));
                // Do not wait for a hanging DNS lookup.
                runtime.shutdown_background();
            },
        )?;
        Ok(Self { commands, reports, thread })
    }

    /// Queues an alert with the current time.
    pub fn send(&self, mail: Mail) {
        self.send_command(MailCommand::Send(Alert { mail, at: SystemTime::now() }));
    }

    /// Applies new settings, also to queued alerts and to those that are being sent.
    pub fn reload(&self, config: MailConfig) {
        self.send_command(MailCommand::Configure(Box::new(config)));
    }

    /// Tries to send queued alerts at once, and reports [`MailReport::Flushed`] within a limited time.
    pub fn flush(&self, within: Duration) {
        self.send_command(MailCommand::Flush(within));
    }

    /// Stops the queue: sends queued alerts at once, within a limited time and with few retries.
    /// [`MailReport::Stopped`] is the last report.
    pub fn stop(&self, within: Duration) {
        self.send_command(MailCommand::Stop(within));
    }

    /// The next report, if any.
    pub fn try_report(&self) -> Option<MailReport> {
        self.reports.try_recv().ok()
    }

    /// Whether the thread has ended: after a stop, or because of a bug (a panic).
    pub fn has_ended(&self) -> bool {
        self.thread.is_finished()
    }

    /// Waits until the queue has stopped, and returns the remaining reports. Call [`Mailer::stop`]
    /// first; otherwise it stops at once.
    pub fn join(self) -> Vec<MailReport> {
        let Self { commands, reports, thread } = self;
        drop(commands);
        if thread.join().is_err() {
            log::error!("the mail thread panicked");
        }
        reports.try_iter().collect()
    }

    fn send_command(&self, command: MailCommand) {
        // Fails only if the thread has ended.
        let _ = self.commands.send(command);
    }
}

impl fmt::Debug for Mailer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Mailer").finish_non_exhaustive()
    }
}

/// The state of the mail thread.
struct MailThread {
    config: MailConfig,
    host: QualifiedName,
    queue: Queue,
    outbox: Sender<MailReport>,
    wake: Box<dyn Fn() + Send>,
    /// The deadline for [`MailReport::Flushed`].
    flush: Option<Instant>,
    stop: Option<Instant>,
    reports: Vec<MailReport>,
}

/// The current attempt.
type Delivery = Pin<Box<dyn Future<Output = Attempt>>>;

impl MailThread {
    fn new(config: MailConfig, outbox: Sender<MailReport>, wake: Box<dyn Fn() + Send>) -> Self {
        Self {
            queue: Queue::new(config.window, config.retry, &config.recipients),
            config,
            host: QualifiedName::default(),
            outbox,
            wake,
            flush: None,
            stop: None,
            reports: Vec::new(),
        }
    }

    async fn run(mut self, mut inbox: UnboundedReceiver<MailCommand>) {
        // Start the lookup now, so that the name is known by the first alert.
        tokio::spawn(self.host.clone().complete(self.config.clone(), host::LOOKUP_TIMEOUT));
        let mut delivery: Option<Delivery> = None;
        let mut has_handle = true;
        loop {
            let now = Instant::now();
            if delivery.is_none()
                && let Some(content) = self.queue.take(now, &mut self.reports)
            {
                delivery = Some(self.deliver(content));
            }
            if self.flush.take_if(|until| delivery.is_none() || *until <= now).is_some() {
                self.reports.push(MailReport::Flushed { unsent: self.queue.unsent() });
            }
            self.send_reports();
            if self.is_done(now) {
                break;
            }
            let deadline = self.deadline();
            tokio::select! {
                command = inbox.recv(), if has_handle => match command {
                    Some(command) => self.handle(command, &mut delivery, Instant::now()),
                    // The handle was dropped: stop, unless a stop with a deadline is in progress.
                    None if self.stop.is_none() => break,
                    None => has_handle = false,
                },
                attempt = ended(&mut delivery) => {
                    delivery = None;
                    self.queue.finish(attempt, Instant::now(), &mut self.reports);
                }
                () = reached(deadline) => {}
            }
        }
        self.reports.push(MailReport::Stopped { unsent: self.queue.unsent() });
        self.send_reports();
    }

    fn handle(&mut self, command: MailCommand, delivery: &mut Option<Delivery>, now: Instant) {
        match command {
            MailCommand::Send(alert) => self.queue.push(alert, now, &mut self.reports),
            MailCommand::Configure(config) => {
                // An attempt with the old settings may hang for minutes, and its alerts are for the new recipients.
                if delivery.take_if(|_| *config != self.config).is_some() {
                    self.queue.cancel(&mut self.reports);
                }
                self.queue.configure(config.window, config.retry, &config.recipients, now);
                self.config = *config;
            }
            MailCommand::Flush(within) => {
                self.flush = Some(now + within);
                self.queue.flush(now);
            }
            MailCommand::Stop(within) => {
                if self.stop.is_none() {
                    self.stop = Some(now + within);
                    self.queue.begin_stop(now);
                }
            }
        }
    }

    fn deliver(&self, content: MessageContent) -> Delivery {
        let is_urgent = self.stop.is_some() || self.flush.is_some();
        let lookup_timeout =
            if is_urgent { host::URGENT_LOOKUP_TIMEOUT } else { host::LOOKUP_TIMEOUT };
        let config = self.host.clone().complete(self.config.clone(), lookup_timeout);
        Box::pin(async move {
            let config = config.await;
            let message = message::compose(&config, &content, SystemTime::now());
            let delivery = smtp::deliver(&config, &content.to, &message);
            let attempt = match tokio::time::timeout(config.retry.attempt, delivery).await {
                Ok(attempt) => attempt,
                Err(_) => Attempt::Failed("delivery timed out".to_owned()),
            };
            let (host, port) = &config.server;
            match attempt {
                Attempt::Failed(why) => Attempt::Failed(format!("{host} port {port}: {why}")),
                other => other,
            }
        })
    }

    fn deadline(&self) -> Option<Instant> {
        [self.queue.deadline(), self.flush, self.stop].into_iter().flatten().min()
    }

    fn is_done(&self, now: Instant) -> bool {
        let nothing_to_do = self.queue.unsent() == 0 || self.queue.has_given_up();
        self.stop.is_some_and(|deadline| deadline <= now || nothing_to_do)
    }

    fn send_reports(&mut self) {
        if self.reports.is_empty() {
            return;
        }
        for report in self.reports.drain(..) {
            // Fails only if the handle was dropped.
            let _ = self.outbox.send(report);
        }
        (self.wake)();
    }
}

async fn ended(delivery: &mut Option<Delivery>) -> Attempt {
    match delivery {
        Some(delivery) => delivery.await,
        None => std::future::pending().await,
    }
}

async fn reached(deadline: Option<Instant>) {
    match deadline {
        Some(at) => tokio::time::sleep_until(at.into()).await,
        None => std::future::pending().await,
    }
}
