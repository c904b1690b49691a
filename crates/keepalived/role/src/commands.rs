//! Commands from the supervisor and from signals, and the replies to them.

use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use control::Severity;
use control::Timestamp;
use control::supervisor::{Address, Dump, FromRole, ToRole};
use sys::channel::{Channel, Incoming};
use sys::signals::{Signal, Signals};

use crate::Frame;

/// Minimum time for the last scripts, FIFO lines and mails.
const MIN_FLUSH_TIME: Duration = Duration::from_millis(200);
/// Part of the supervisor's timeout that is reserved for the exit of the process.
const MARGIN: Duration = Duration::from_millis(300);

/// A command to the role.
#[derive(Debug)]
pub enum RoleCommand {
    /// Apply this configuration, with its [sockets](Frame::sockets), and report the result with [`Frame::reloaded`].
    Reload {
        generation: u64,
        /// The role's part of the configuration.
        configuration: File,
    },
    /// A reload was refused, which is already logged; the current configuration stays.
    ReloadRefused,
    /// Stop gracefully.
    Stop,
    /// An upgrade waits until check scripts have ended, and for [`Frame::finish_upgrade_step`].
    EndChecks,
    /// This process is about to be killed and replaced. Notify the peers that would otherwise detect the gap.
    Replaced,
    /// The supervisor has exited, so the role would be neither restarted nor cleaned up. Treat this as a stop, and do
    /// not poll the channel any more.
    Orphaned,
    /// Write a dump file.
    Dump(Dump),
    /// A BFD session of the failover role has changed state.
    Session {
        /// Name of its `bfd_instance`.
        name: String,
        up: bool,
    },
}

impl Frame {
    /// Readable when the supervisor has sent a message.
    pub fn channel(&self) -> &Channel {
        &self.channel
    }

    /// Readable when a signal has arrived.
    pub fn signals(&self) -> &Signals {
        &self.signals
    }

    /// The next command from the supervisor or a signal, if any.
    pub fn next_command(&mut self) -> Option<RoleCommand> {
        self.next_supervisor_command().or_else(|| self.next_signal_command())
    }

    /// The next command from the supervisor, for a role that ignores signals.
    pub fn next_supervisor_command(&mut self) -> Option<RoleCommand> {
        while !self.orphaned {
            let (bytes, descriptors) = match self.channel.receive() {
                Ok(Incoming::Message { bytes, descriptors }) => (bytes, descriptors),
                Ok(Incoming::Empty) => return None,
                Ok(Incoming::Closed) => {
                    self.orphaned = true;
                    return Some(RoleCommand::Orphaned);
                }
                Err(error) => {
                    log::warn!("channel to the supervisor: {error}");
                    return None;
                }
            };
            match serde_json::from_slice(&bytes) {
                Ok(ToRole::Because(reason)) => self.reason = reason,
                Ok(ToRole::Stop) => return Some(RoleCommand::Stop),
                Ok(ToRole::EndChecks) => {
                    self.prepare_for_upgrade();
                    return Some(RoleCommand::EndChecks);
                }
                Ok(ToRole::Replaced) => return Some(RoleCommand::Replaced),
                Ok(ToRole::Reload { generation }) => {
                    log::info!("Reloading");
                    let sockets = std::mem::take(&mut self.next_sockets);
                    let Some(file) = descriptors.into_iter().next() else {
                        let reason = "the reload command carried no configuration".to_owned();
                        self.reloaded(generation, Err(reason));
                        continue;
                    };
                    self.sockets = sockets;
                    return Some(RoleCommand::Reload {
                        generation,
                        configuration: File::from(file),
                    });
                }
                Ok(ToRole::Listen { addresses }) => self.add_sockets(addresses, descriptors),
                Ok(ToRole::ReloadRefused { reason }) => {
                    self.record_event(
                        Severity::Error,
                        None,
                        "reload-refused",
                        format!("Reload refused, the running configuration stays active: {reason}"),
                        Some("run `standfast check` to see all findings".to_owned()),
                    );
                    self.reload_refused = Some(reason);
                    self.send(&FromRole::RefusalNoted);
                    return Some(RoleCommand::ReloadRefused);
                }
                Ok(ToRole::Dump { what }) => return Some(RoleCommand::Dump(what)),
                Ok(ToRole::Session { name, up }) => return Some(RoleCommand::Session { name, up }),
                Ok(ToRole::Client) => {
                    if self.client_thread_failed {
                        self.listen();
                    }
                    let stream = descriptors.into_iter().next().map(UnixStream::from);
                    if let (Some(clients), Some(stream)) = (&self.clients, stream) {
                        clients.add(stream);
                    }
                }
                Ok(ToRole::Detail { detail }) => {
                    self.launch.options.detail = detail;
                    sys::logging::set_detail(detail);
                }
                Ok(ToRole::Name { name }) => sys::process::set_name(&name),
                Ok(ToRole::Answer { id }) => {
                    self.responses.push((id, descriptors.into_iter().next()));
                }
                Err(error) => log::warn!("unknown message from the supervisor: {error}"),
            }
        }
        None
    }

    /// Receives the initial sockets, which were sent before the process started.
    pub(crate) fn take_first_sockets(&mut self) -> io::Result<()> {
        while self.next_sockets.len() < self.launch.sockets {
            let Incoming::Message { bytes, descriptors } = self.channel.receive()? else {
                return Err(io::ErrorKind::UnexpectedEof.into());
            };
            if let ToRole::Listen { addresses } = serde_json::from_slice(&bytes)? {
                self.add_sockets(addresses, descriptors);
            }
        }
        self.sockets = std::mem::take(&mut self.next_sockets);
        Ok(())
    }

    fn add_sockets(&mut self, addresses: Vec<Address>, descriptors: Vec<OwnedFd>) {
        self.next_sockets.extend(addresses.into_iter().zip(descriptors));
    }

    /// Signals are meant for the supervisor; this handles those that a role can act on.
    fn next_signal_command(&mut self) -> Option<RoleCommand> {
        while let Ok(Some(received)) = self.signals.read() {
            return Some(match received.signal {
                Signal::Terminate | Signal::Interrupt => RoleCommand::Stop,
                Signal::DumpData => RoleCommand::Dump(Dump::Data),
                Signal::DumpStats => RoleCommand::Dump(Dump::Stats),
                Signal::ClearStats => RoleCommand::Dump(Dump::StatsAndClear),
                Signal::DumpJson => RoleCommand::Dump(Dump::Json),
                Signal::CpuLimit => {
                    log::warn!("a real-time limit was reached (SIGXCPU)");
                    continue;
                }
                // The supervisor handles reloads, and the worker reaps scripts.
                Signal::Reload
                | Signal::Child
                | Signal::Pause
                | Signal::Resume
                | Signal::Memory
                | Signal::Alarm
                | Signal::Profile => continue,
            });
        }
        None
    }

    /// Reports to the log and the supervisor that the role is ready.
    pub fn ready(&mut self) {
        log::info!("Startup complete");
        self.send(&FromRole::Ready);
    }

    /// Records the generation of the active configuration. The same one may be applied again with newer lookup results.
    pub fn set_generation(&mut self, generation: u64) {
        if generation != self.launch.generation {
            self.launch.generation = generation;
            self.config_time = Timestamp::now();
            self.reload_refused = None;
        }
    }

    /// Reports the result of a reload to the log, the journal and the supervisor.
    pub fn reloaded(&mut self, generation: u64, outcome: Result<(), String>) {
        match outcome {
            Ok(()) => {
                log::info!("Reload complete");
                self.record_reload(generation);
                self.send(&FromRole::Reloaded { generation });
            }
            // The supervisor has checked the configuration: this is an internal or system error.
            Err(reason) => {
                log::error!("reload failed, the running configuration stays active: {reason}");
                self.send(&FromRole::ReloadFailed { generation, reason });
            }
        }
    }

    /// Sends a message to the supervisor. While the channel is full, messages are queued; for a BFD session only the
    /// latest.
    pub fn send(&mut self, message: &FromRole) {
        if let FromRole::Session { name: changed, .. } = message {
            self.unsent
                .retain(|it| !matches!(it, FromRole::Session { name, .. } if name == changed));
        }
        self.unsent.push_back(message.clone());
        self.send_queued();
    }

    /// Sends the queued messages; `false` if some remain. A role that can fill its channel must call this repeatedly.
    pub fn send_queued(&mut self) -> bool {
        while let Some(message) = self.unsent.front() {
            let bytes = serde_json::to_vec(message).map_err(io::Error::from);
            match bytes.and_then(|bytes| self.channel.send(&bytes, &[])) {
                Ok(()) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return false,
                Err(error) => log::debug!("cannot send to the supervisor: {error}"),
            }
            self.unsent.pop_front();
        }
        true
    }

    /// Starts a planned stop; after `timeout` the supervisor kills this process. Returns whether
    /// this is the first call.
    pub fn begin_stop(&mut self, timeout: Duration) -> bool {
        let first = self.killed_at.is_none();
        if first {
            self.record_stop();
        }
        self.killed_at.get_or_insert_with(|| sys::clock::since_boot() + timeout);
        first
    }

    /// Whether the supervisor has exited, and the console with it.
    pub fn is_orphaned(&self) -> bool {
        self.orphaned
    }

    /// Whether a planned stop has started.
    pub fn is_stopping(&self) -> bool {
        self.killed_at.is_some()
    }

    /// Timeout for the last scripts, FIFO lines and mails.
    pub fn flush_timeout(&self) -> Duration {
        let left = self.killed_at.unwrap_or_default().saturating_sub(sys::clock::since_boot());
        left.saturating_sub(MARGIN).max(MIN_FLUSH_TIME)
    }
}
