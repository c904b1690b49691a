//! The process of a role.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::process::ExitStatus;
use std::time::Duration;

use control::supervisor::{FromRole, ToRole, fd};
use process::ROLE_WORD;
use process::child::{ChildHandle, InheritedChild};
use sys::channel::Channel;
use sys::event_loop::EventLoop;
use sys::process::{Command, Stdio};
use sys::signals::Signal;

use super::bfd_states::PendingStates;
use super::process_name;
use super::queries::Lookups;
use super::role_table::{RoleEvent, RoleKind};
use super::sockets::Sockets;

/// How long a dying process may take to exit. A thread that waits for a disk delays the exit, but runs no more code.
const EXIT_TIMEOUT: Duration = Duration::from_secs(1);

/// The parameters of a new role process.
pub(super) struct ProcessParameters<'a> {
    pub(super) kind: RoleKind,
    pub(super) launch: &'a [u8],
    /// The role's part of the configuration.
    pub(super) configuration: &'a File,
    pub(super) sockets: &'a Sockets,
    pub(super) store: &'a File,
    /// The process name; `None`: the supervisor's.
    pub(super) name: Option<&'a str>,
    /// Whether the role inherits standard output and error. It must not in the background: a process that reads the
    /// output to its end, as `$(keepalived)` does, would wait for the role.
    pub(super) foreground: bool,
}

/// A running role.
pub(super) struct Process {
    kind: RoleKind,
    pub(super) child: ChildHandle,
    pending_states: PendingStates,
    /// The process is dying, and counts as exited from this time on.
    abandon_at: Option<u64>,
}

impl Process {
    fn new(kind: RoleKind, child: ChildHandle) -> Self {
        Self { kind, child, pending_states: PendingStates::default(), abandon_at: None }
    }

    /// Starts a role.
    ///
    /// # Errors
    /// Out of processes, descriptors or memory.
    pub(super) fn start(
        parameters: &ProcessParameters<'_>,
        events: &EventLoop,
    ) -> io::Result<Self> {
        let output = || if parameters.foreground { Stdio::Inherit } else { Stdio::Null };
        let launch = sys::memfd::sealed("standfast-launch", parameters.launch)?;
        let (ours, theirs) = Channel::pair()?;
        parameters.sockets.pass(&ours)?;
        let command = Command::itself()
            .name(parameters.name.map_or_else(process_name, str::to_owned))
            .args([ROLE_WORD, parameters.kind.name])
            // The role ignores these arguments, but monitoring may need them: Neutron searches them for its router id.
            .args(std::env::args_os().skip(1))
            .stdout(output())
            .stderr(output())
            // `killall -HUP keepalived` may reach the role before it has set up signal handling.
            .blocking(&Signal::ALL)
            .descriptor(parameters.store.try_clone()?.into(), fd::STORE)
            .descriptor(launch.into(), fd::LAUNCH)
            .descriptor(parameters.configuration.try_clone()?.into(), fd::MODEL);
        let mut process = Self::new(parameters.kind, ChildHandle::spawn(command, (ours, theirs))?);
        if let Err(error) = process.watch(events) {
            // Otherwise the role would assume that the supervisor has died, and remove what its successor sets up.
            process.child.kill_and_wait();
            return Err(error);
        }
        Ok(process)
    }

    /// Takes over a role's process from the previous binary.
    ///
    /// # Errors
    /// Its descriptors were not inherited.
    pub(super) fn inherited(
        kind: RoleKind,
        child: InheritedChild,
        events: &EventLoop,
    ) -> io::Result<Self> {
        let process = Self::new(kind, ChildHandle::inherit(child)?);
        process.watch(events)?;
        Ok(process)
    }

    fn watch(&self, events: &EventLoop) -> io::Result<()> {
        self.child.register(
            events,
            self.kind.token(RoleEvent::Message),
            self.kind.token(RoleEvent::Exit),
        )
    }

    pub(super) fn id(&self) -> u32 {
        self.child.pid()
    }

    /// The role's messages since the last call.
    pub(super) fn messages(&mut self, events: &EventLoop) -> Vec<FromRole> {
        let mut out = Vec::new();
        loop {
            match self.child.receive(events) {
                Ok(Some(bytes)) => match serde_json::from_slice(&bytes) {
                    Ok(message) => out.push(message),
                    Err(error) => {
                        log::warn!("unknown message from the {} role: {error}", self.kind.name);
                    }
                },
                Ok(None) => return out,
                Err(_) => {
                    // The pidfd reports the exit; a broken channel would stay readable forever.
                    let _ = events.deregister(&self.child.channel);
                    return out;
                }
            }
        }
    }

    /// Sends a message to the role.
    ///
    /// # Errors
    /// The role does not read, or has ended.
    pub(super) fn send(&self, message: &ToRole) -> io::Result<()> {
        self.send_message(message, &[])
    }

    /// Sends the state of a BFD session as soon as the channel has room.
    pub(super) fn send_session_state(&mut self, name: &str, up: bool) {
        self.pending_states.send(name, up, &self.child.channel);
    }

    /// Sends the session states that were queued while the channel was full.
    pub(super) fn flush(&mut self) {
        self.pending_states.flush(&self.child.channel);
    }

    /// When [`Self::flush`] is due.
    pub(super) fn flush_at(&self, now: u64) -> Option<u64> {
        self.pending_states.poll_timeout(now)
    }

    /// Sends a message with a descriptor.
    pub(super) fn send_with_descriptor(
        &self,
        message: &ToRole,
        descriptor: BorrowedFd<'_>,
    ) -> io::Result<()> {
        self.send_message(message, &[descriptor])
    }

    /// Sends a new configuration.
    pub(super) fn reload(
        &self,
        generation: u64,
        configuration: &File,
        sockets: &Sockets,
    ) -> io::Result<()> {
        sockets.pass(&self.child.channel)?;
        self.send_message(&ToRole::Reload { generation }, &[configuration.as_fd()])
    }

    fn send_message(&self, message: &ToRole, descriptors: &[BorrowedFd<'_>]) -> io::Result<()> {
        self.child.channel.send(&serde_json::to_vec(message)?, descriptors)
    }

    pub(super) fn kill(&mut self, now: u64) {
        if self.can_be_abandoned() {
            self.abandon_at.get_or_insert(now + EXIT_TIMEOUT.as_nanos() as u64);
        }
        if let Err(error) = self.child.kill() {
            log::error!("cannot kill the {} role: {error}", self.kind.name);
            // The role has switched to the user `nobody`, and the supervisor lacks `CAP_KILL`. A role also exits when
            // its channel is closed.
            let _ = self.child.channel.hang_up();
        }
    }

    /// An on-demand role is always awaited: it writes to no disk, and its successor needs its ports.
    fn can_be_abandoned(&self) -> bool {
        !self.kind.is_on_demand
    }

    /// Whether the process counts as exited, because it has been dying for too long.
    pub(super) fn is_stuck(&mut self, now: u64) -> bool {
        if self.abandon_at.is_none() && self.can_be_abandoned() && self.child.process.is_exiting() {
            self.abandon_at = Some(now + EXIT_TIMEOUT.as_nanos() as u64);
        }
        self.abandon_at.is_some_and(|at| at <= now)
    }

    /// When [`Self::is_stuck`] is due: at `next_check`, unless the process is known to be dying.
    pub(super) fn poll_timeout(&self, next_check: u64) -> Option<u64> {
        self.abandon_at.or(self.can_be_abandoned().then_some(next_check))
    }

    /// Returns the exit status if the process has exited. Otherwise `lookups` reaps it later.
    pub(super) fn reap(mut self, lookups: &mut Lookups, events: &EventLoop) -> Option<ExitStatus> {
        self.child.deregister(events);
        let status = self.child.process.try_wait().ok()?;
        if status.is_none() {
            let (role, pid) = (self.kind.name, self.id());
            log::error!(
                "process {pid} of the {role} role hangs in the kernel; continuing without \
                 waiting for it"
            );
            lookups.reap_later(self.child.process);
        }
        status
    }
}
