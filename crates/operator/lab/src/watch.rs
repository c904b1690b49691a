//! Records when addresses are added to and removed from a machine.

use std::collections::HashSet;
use std::net::IpAddr;
use std::os::fd::AsFd as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use netlink::{Address, Groups, KernelError, Monitor, MonitorEvent, ReceiveBuffer};
use nix::poll::{PollFd, PollFlags, poll};

use crate::journal::Journal;
use crate::{Clock, LabError, Namespace};

/// How often the thread checks whether it has to stop, in milliseconds.
const POLL: u8 = 50;

/// An address that was added to a machine, or removed from it.
#[derive(Debug, Clone)]
pub struct AddressChange {
    /// When the event was read, on the lab's clock.
    pub at: Duration,
    pub node: String,
    /// `false` if the address was removed.
    pub added: bool,
    pub address: IpAddr,
    /// Length of the prefix.
    pub prefix: u8,
    /// Index of the interface.
    pub interface: u32,
    /// The label, for IPv4.
    pub label: Option<String>,
}

/// A running watcher. It stops when dropped.
#[derive(Debug)]
pub(crate) struct Watcher {
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Watcher {
    /// Starts to watch `namespace`.
    pub(crate) fn start(
        namespace: &Namespace,
        clock: Clock,
        journal: Journal<AddressChange>,
    ) -> Result<Self, LabError> {
        let stop = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&stop);
        let node = namespace.name().to_owned();
        let thread = namespace
            .run(move || {
                let mut monitor = Monitor::with(Groups::ADDRESSES, ReceiveBuffer::default())?;
                Ok(thread::spawn(move || {
                    let mut present = HashSet::new();
                    while !flag.load(Ordering::Relaxed) {
                        receive(&mut monitor, &node, clock, &journal, &mut present);
                    }
                }))
            })
            .map_err(|error: KernelError| LabError::Io {
                what: "open a netlink socket".into(),
                source: std::io::Error::other(error),
            })?;
        Ok(Self { stop, thread: Some(thread) })
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// The current addresses: address, prefix length and interface.
type Present = HashSet<(IpAddr, u8, u32)>;

fn receive(
    monitor: &mut Monitor,
    node: &str,
    clock: Clock,
    journal: &Journal<AddressChange>,
    present: &mut Present,
) {
    let _ = poll(&mut [PollFd::new(monitor.as_fd(), PollFlags::POLLIN)], POLL);
    for event in monitor {
        let at = clock.now();
        let (added, changed) = match event {
            MonitorEvent::AddressAdded(it) => (true, it),
            MonitorEvent::AddressRemoved(it) => (false, it),
            _ => continue,
        };
        let Address { ip: address, prefix_len: prefix, ifindex: interface, label, .. } = changed;
        let key = (address, prefix, interface);
        // The kernel reports an address again when only its flags or lifetimes change.
        let is_new = if added { present.insert(key) } else { present.remove(&key) };
        if is_new {
            let node = node.to_owned();
            journal.push(AddressChange { at, node, added, address, prefix, interface, label });
        }
    }
}
