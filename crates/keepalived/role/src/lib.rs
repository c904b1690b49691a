//! The common parts of all roles: supervisor commands, signals, records, the journal, clients,
//! scripts and FIFOs, mail, dump files.
//!
//! ```text
//!  supervisor ──channel──┐    ┌───────┐ ──► RoleCommand: reload, stop, dump  ┌──────────┐
//!  signals ──────────────┼──► │ Frame │ ──► Call: a client's request    ──►  │ the role │
//!  worker, mail, clients ┘    └───────┘ ──► TrackerReport                    └──────────┘
//! ```
//!
//! A [`Frame`] has no event loop. A role polls [`Frame::channel`] and [`Frame::signals`] in its own
//! way (epoll, tokio) and then calls [`Frame::next_command`]. The frame's threads call the role's
//! [`WakeFn`], after which it calls [`Frame::tracker_reports`] and [`Frame::next_call`].
#![forbid(unsafe_code)]

mod backlog;
mod clients;
mod commands;
pub mod dump;
mod inherited;
mod journaling;
mod process;
mod reporting;
pub mod store;
#[cfg(test)]
mod tests;
mod threads;

use std::collections::VecDeque;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

pub use backlog::Backlog;
pub use clients::{Call, ClientRequest, has_hung_up};
pub use commands::RoleCommand;
use control::supervisor::{Address, FromRole, Launch, Reason};
use control::{Record, Records, Timestamp};
pub use inherited::Inherited;
use journal::Journal;
pub use journal::Routers;
use notify::Worker;
use notify::event::{Notification, Report};
use notify::mail::{MailConfig, Mailer};
pub use process::{
    StartError, apply_scheduling, become_nobody, drop_capabilities, failed, receive_buffer,
};
pub use reporting::{log_record, timestamp};
pub use store::Store;
use sys::channel::Channel;
use sys::signals::Signals;

use crate::clients::Clients;

/// Wakes the role's event loop from another thread.
pub type WakeFn = Arc<dyn Fn() + Send + Sync>;

/// The common part of a running role.
pub struct Frame {
    /// The supervisor's launch parameters; the generation is that of the current configuration.
    pub launch: Launch,
    /// The role's recent events.
    pub records: Records,
    /// Records that are not in the state store yet, if the role saves them.
    pub unsaved_records: Option<Vec<Record>>,
    /// Queued notification scripts. A role that notifies sets it before it starts the worker, and saves it.
    pub backlog: Backlog,
    /// See [`Self::defer`].
    deferred: Vec<Notification>,
    /// The role is waiting for its STOP scripts.
    awaits_stop: bool,
    /// Why the last reload was refused, if it was.
    pub reload_refused: Option<String>,
    /// FIFOs that this process or an earlier one created. The next process needs them to know which to remove.
    pub created_fifos: Vec<String>,
    /// Sockets that the supervisor bound for the latest configuration. Non-blocking; those that
    /// could not be bound are missing.
    pub sockets: Vec<(Address, OwnedFd)>,
    /// Responses to the role's queries ([`control::supervisor::FromRole::Ask`]) by query id: a connection, or a memfd
    /// with JSON.
    pub responses: Vec<(u64, Option<OwnedFd>)>,
    /// The sockets for the next reload.
    next_sockets: Vec<(Address, OwnedFd)>,
    channel: Channel,
    /// Messages that are queued because the channel was full.
    unsent: VecDeque<FromRole>,
    /// The supervisor has closed the channel.
    orphaned: bool,
    signals: Signals,
    wake: WakeFn,
    worker: Option<Worker>,
    /// Reports of the worker for [`Self::failover_reports`].
    failover_reports: Vec<Report>,
    mailer: Option<Mailer>,
    /// The settings of a mailer that could not be started: the next alert tries again.
    unstarted_mail: Option<MailConfig>,
    /// The number of steps that an upgrade still waits for: ending check scripts, and flushing mail.
    pending_upgrade_steps: u8,
    journal: Option<Journal>,
    /// The reason for the next stop or reload.
    reason: Reason,
    clients: Option<Clients>,
    /// The thread for clients could not be started: the next client tries again.
    client_thread_failed: bool,
    started_at: Timestamp,
    config_time: Timestamp,
    /// When the supervisor will kill this process during a stop, since boot.
    killed_at: Option<Duration>,
}

impl Frame {
    /// Creates the frame. Blocks signals, also in threads that are started later.
    ///
    /// # Errors
    /// Out of file descriptors, or the channel is not a supervisor's.
    pub fn new(launch: Launch, channel: Channel, wake: WakeFn) -> io::Result<Self> {
        let now = Timestamp::now();
        let mut frame = Self {
            launch,
            records: Records::starting(now),
            unsaved_records: None,
            backlog: Backlog::default(),
            deferred: Vec::new(),
            awaits_stop: false,
            reload_refused: None,
            created_fifos: Vec::new(),
            sockets: Vec::new(),
            responses: Vec::new(),
            next_sockets: Vec::new(),
            channel,
            unsent: VecDeque::new(),
            orphaned: false,
            // Exporters and scripts send signals to this process too.
            signals: Signals::block_as_keepalived()?,
            wake,
            worker: None,
            failover_reports: Vec::new(),
            mailer: None,
            unstarted_mail: None,
            pending_upgrade_steps: 0,
            journal: None,
            reason: Reason::default(),
            clients: None,
            client_thread_failed: false,
            started_at: now,
            config_time: now,
            killed_at: None,
        };
        frame.take_first_sockets()?;
        Ok(frame)
    }
}
