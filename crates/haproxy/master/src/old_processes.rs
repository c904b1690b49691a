//! Pauses and stops the processes of `-sf` and `-st`, which this one replaces.

use std::io;
use std::net::{Shutdown, TcpStream};

use haproxy_cfg::model::bind::Endpoint;
use proxy_admin::listen::Listeners;
use sys::channel::Channel;
use sys::signals::Signal;

use super::certificate_writer;
use crate::options::Options;

/// Processes of `-sf` and `-st` that were paused to free their addresses. Dropping this resumes them.
#[derive(Default)]
pub(super) struct PausedProcesses {
    pids: Vec<u32>,
    /// This process's sockets on their ports.
    sockets: Vec<TcpStream>,
}

impl PausedProcesses {
    /// Signals these processes to stop listening.
    pub(super) fn pause(&mut self, pids: Vec<u32>) {
        signal_all(pids.iter(), Signal::Pause);
        self.pids.extend(pids);
    }

    /// Records the sockets that this process has bound and not inherited.
    pub(super) fn record_sockets(&mut self, bound: &Listeners, inherited: &Listeners) {
        let new = bound.iter().zip(bound.not_in(inherited));
        let new = new.filter(|(it, is_new)| *is_new && matches!(it.endpoint, Endpoint::Ip(_)));
        self.sockets.extend(new.flat_map(|(it, _)| it.socket.try_clone()).map(TcpStream::from));
    }

    /// Cancels resuming, because this process has served and the old ones were signalled to stop. Their pids may have
    /// been reused by now.
    pub(super) fn cancel_resume(&mut self) {
        self.pids.clear();
        self.sockets.clear();
    }
}

impl Drop for PausedProcesses {
    fn drop(&mut self) {
        // Closing the sockets is not enough: a child that was just started may still have copies.
        for socket in &self.sockets {
            let _ = socket.shutdown(Shutdown::Read);
        }
        signal_all(self.pids.iter(), Signal::Resume);
    }
}

/// Signals the old processes to stop, now that this one serves. `writer_client` leads to a child that is still root,
/// for processes that this one may no longer signal.
pub(super) fn stop_old_processes(options: &Options, writer_client: Option<&Channel>) {
    for (pid, signal) in options.old_processes() {
        let sent = match (sys::process::signal(pid, signal), writer_client) {
            (Err(_), Some(writer_client)) => certificate_writer::request_stop(writer_client, pid),
            (sent, _) => sent,
        };
        warn_if_unsent(sent, pid, signal);
    }
}

fn signal_all<'a>(pids: impl Iterator<Item = &'a u32>, signal: Signal) {
    for pid in pids {
        warn_if_unsent(sys::process::signal(*pid, signal), *pid, signal);
    }
}

fn warn_if_unsent(sent: io::Result<()>, pid: u32, signal: Signal) {
    if let Err(error) = sent {
        log::warn!("cannot send signal {} to process {pid}: {error}", signal.number());
    }
}
