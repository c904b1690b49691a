//! Messages from the master to its worker: a configuration (as a record of everything that was read) and its listening
//! sockets.
//!
//! ```text
//!  message 1       "c"   a sealed memfd: options, record, each socket's address and whether it follows
//!  messages 2 …    "s"   up to eight sockets each, in that order; only those that the worker lacks
//!  at any time     "a"   a runtime API client forwarded by the master
//!                  "w"   a new socket for monitoring the proxy
//!                  "o"   a sealed memfd: the stored overrides
//!                  "f"   a connection to a former worker
//!                  "n"   to a former worker: a connection from the new one
//!                  "refused: …"   the reason why a reload was refused
//! ```

use std::collections::HashSet;
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::PathBuf;

use haproxy_cfg::model::bind::{Endpoint, Network};
use proxy_admin::listen::{self, Listeners};
use serde::{Deserialize, Serialize};
use sys::channel::{Channel, Incoming, MAX_DESCRIPTORS};
use sys::clock::Clock;
use sys::event_loop::{EventLoop, Interest, Token};

use super::confinement::Confinement;
use super::record::Record;
use crate::options::Options;

/// Maximum size of a configuration with all its files.
pub(super) const MAX_BYTES: u64 = 1 << 30;
/// Timeout for the other side to read a message.
const SEND_TIMEOUT: u64 = 10_000_000_000;

/// The message that carries one end of a socket pair: a client of the worker's runtime API.
pub(super) const CLIENT: &[u8] = b"a";
/// The message that carries a new tracking socket.
pub(super) const TRACKING_SOCKET: &[u8] = b"w";
/// The message that carries a file with the stored overrides.
pub(super) const OVERRIDES: &[u8] = b"o";
/// The messages that carry the ends of a connection between a new worker and a former one.
pub(super) const FORMER_WORKER: &[u8] = b"f";
pub(super) const SUCCESSOR: &[u8] = b"n";
/// The prefix of the message for a refused reload.
const REFUSAL_PREFIX: &str = "refused: ";
const MAX_REASON_CHARS: usize = 1000;

/// A configuration to be sent.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Generation {
    pub(super) options: Options,
    pub(super) record: Record,
    sockets: Vec<(SocketEndpoint, Option<String>, Option<String>)>,
    /// This is not a reload: only the files that the configuration names were reread.
    pub(super) is_refresh: bool,
    /// The bytes that a serving worker reserves before it loads the record.
    pub(super) memory: u64,
    /// For the master: the restrictions of the worker that runs this configuration.
    #[serde(skip)]
    pub(super) confinement: Confinement,
}

/// A serialisable [`Endpoint`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum SocketEndpoint {
    Ip(SocketAddr),
    Datagram(SocketAddr),
    Unix(PathBuf),
    Abstract(Vec<u8>),
    Descriptor(i32),
}

impl From<&Endpoint> for SocketEndpoint {
    fn from(endpoint: &Endpoint) -> Self {
        match endpoint {
            Endpoint::Ip(address) => Self::Ip(*address),
            Endpoint::Datagram(address) => Self::Datagram(*address),
            Endpoint::Unix(path) => Self::Unix(path.clone()),
            Endpoint::Abstract(name) => Self::Abstract(name.clone()),
            Endpoint::Descriptor(number) => Self::Descriptor(*number),
        }
    }
}

impl From<SocketEndpoint> for Endpoint {
    fn from(address: SocketEndpoint) -> Self {
        match address {
            SocketEndpoint::Ip(address) => Self::Ip(address),
            SocketEndpoint::Datagram(address) => Self::Datagram(address),
            SocketEndpoint::Unix(path) => Self::Unix(path),
            SocketEndpoint::Abstract(name) => Self::Abstract(name),
            SocketEndpoint::Descriptor(number) => Self::Descriptor(number),
        }
    }
}

impl Generation {
    /// Creates a generation from what the master has read and bound.
    pub(super) fn new(mut options: Options, record: Record, listeners: &Listeners) -> Self {
        // `-C`: send the absolute path, because the worker's own directory may differ. Only UTF-8 paths can be
        // serialized.
        let current = options.directory.take().and_then(|_| std::env::current_dir().ok());
        options.directory = current.filter(|it| it.to_str().is_some());
        let address = |it: &proxy_admin::listen::Listener| {
            let Network { interface, namespace } = it.network.clone();
            (SocketEndpoint::from(&it.endpoint), interface, namespace)
        };
        let sockets = listeners.iter().map(address).collect();
        Self {
            options,
            record,
            sockets,
            is_refresh: false,
            memory: 0,
            confinement: Confinement::default(),
        }
    }

    /// Sends the configuration with its sockets, except for those in `known`, which the worker already has.
    ///
    /// # Errors
    /// Out of memory or descriptors; or the worker has exited or does not read.
    pub(super) fn send(
        &self,
        listeners: &Listeners,
        known: &Listeners,
        channel: &Channel,
    ) -> io::Result<()> {
        // The worker finds its sockets by address. Of two with the same address it might keep the one that the master
        // closes, so these are always sent.
        let repeated: HashSet<_> = known.repeated().collect();
        let new = listeners.iter().zip(listeners.not_in(known));
        let new: Vec<_> = new.map(|(it, new)| new || repeated.contains(&it.endpoint)).collect();
        let bytes = postcard::to_stdvec(&(self, &new)).map_err(io::Error::other)?;
        let file = sys::memfd::sealed("haproxy-configuration", &bytes)?;
        send(channel, b"c", &[file.as_fd()])?;
        let sockets = listeners.iter().zip(new).filter(|(_, new)| *new);
        let sockets: Vec<BorrowedFd<'_>> = sockets.map(|(it, _)| it.as_fd()).collect();
        sockets.chunks(MAX_DESCRIPTORS).try_for_each(|batch| send(channel, b"s", batch))
    }

    /// All sockets of this configuration: those in `received`, and from `own` those that the master did not send again.
    ///
    /// # Errors
    /// A socket is missing.
    pub(super) fn listeners(
        &self,
        mut own: Listeners,
        mut received: Listeners,
    ) -> io::Result<Listeners> {
        let mut all = Listeners::default();
        for address in &self.sockets {
            let (endpoint, network) = bind_address(address);
            let received = received.take(&endpoint, &network);
            let found = received.or_else(|| own.take(&endpoint, &network));
            all.push(found.ok_or_else(|| {
                io::Error::other(format!("received no socket for {}", listen::address(&endpoint)))
            })?);
        }
        Ok(all)
    }
}

/// The address that a socket was bound to.
fn bind_address(address: &(SocketEndpoint, Option<String>, Option<String>)) -> (Endpoint, Network) {
    let (address, interface, namespace) = address.clone();
    (address.into(), Network { interface, namespace })
}

/// Sends the worker the reason why a reload was refused.
pub(super) fn send_refusal(reason: &str, channel: &Channel) {
    let reason: String = reason.chars().take(MAX_REASON_CHARS).collect();
    if let Err(error) = send(channel, format!("{REFUSAL_PREFIX}{reason}").as_bytes(), &[]) {
        log::debug!("cannot send the reason for the refused reload to the worker: {error}");
    }
}

/// Sends a message; waits while the channel is full.
pub(super) fn send(
    channel: &Channel,
    bytes: &[u8],
    descriptors: &[BorrowedFd<'_>],
) -> io::Result<()> {
    let mut events = None;
    loop {
        match channel.send(bytes, descriptors) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            other => return other,
        }
        let events = match &mut events {
            Some(events) => events,
            none => {
                let new = EventLoop::new(Clock::Monotonic)?;
                new.register(channel, Token(0), Interest::Writable)?;
                none.insert(new)
            }
        };
        if events.wait(Some(events.now() + SEND_TIMEOUT), &mut Vec::new())?.late.is_some() {
            return Err(io::Error::from(io::ErrorKind::TimedOut));
        }
    }
}

/// A partly received configuration.
#[derive(Debug, Default)]
pub(super) struct Inbox {
    /// The configuration, and which of its sockets are sent.
    generation: Option<(Generation, Vec<bool>)>,
    sockets: Vec<OwnedFd>,
}

/// The error text for [`MasterMessage::OutOfDescriptors`].
pub(super) const OUT_OF_DESCRIPTORS: &str =
    "the worker has no file descriptors left for the configuration";

/// What [`Inbox::read`] found.
#[derive(Debug)]
pub(super) enum MasterMessage {
    /// No complete message has arrived yet.
    Nothing,
    /// A configuration and its received sockets: see [`Generation::listeners`].
    Generation(Box<Generation>, Listeners),
    /// A client of the runtime API.
    Client(UnixStream),
    /// A new tracking socket.
    TrackingSocket(UnixListener),
    /// A file with the stored overrides.
    Overrides(OwnedFd),
    /// A connection to a worker that this one has replaced.
    FormerWorker(UnixStream),
    /// A connection from a worker that has replaced this one.
    Successor(UnixStream),
    /// Why a reload was refused.
    Refusal(String),
    /// A configuration was lost, because the process has no descriptors left to receive it.
    OutOfDescriptors,
    /// A configuration was not received, for this reason.
    OutOfMemory(String),
    /// The master is gone.
    Closed,
}

/// The constructor of a message that consists of one descriptor.
fn carrier(bytes: &[u8]) -> Option<fn(OwnedFd) -> MasterMessage> {
    Some(match bytes {
        CLIENT => |it| MasterMessage::Client(it.into()),
        TRACKING_SOCKET => |it| MasterMessage::TrackingSocket(it.into()),
        OVERRIDES => MasterMessage::Overrides,
        FORMER_WORKER => |it| MasterMessage::FormerWorker(it.into()),
        SUCCESSOR => |it| MasterMessage::Successor(it.into()),
        _ => return None,
    })
}

impl Inbox {
    /// Reads waiting messages, up to the end of one configuration.
    ///
    /// # Errors
    /// The messages are not from a master of this version.
    pub(super) fn read(&mut self, channel: &Channel) -> io::Result<MasterMessage> {
        loop {
            match channel.receive_at_limit()? {
                Incoming::Empty => return Ok(MasterMessage::Nothing),
                Incoming::Closed => return Ok(MasterMessage::Closed),
                Incoming::Message { bytes, descriptors } if bytes == b"c" => {
                    *self = Self::default();
                    let Some(file) = descriptors.into_iter().next() else {
                        return Ok(MasterMessage::OutOfDescriptors);
                    };
                    let file = std::fs::File::from(file);
                    // For the bytes and for the record that they encode.
                    let _memory = match proxy_admin::run::reserve_memory(2 * file.metadata()?.len())
                    {
                        Ok(reserved) => reserved,
                        Err(reason) => return Ok(MasterMessage::OutOfMemory(reason)),
                    };
                    let bytes = sys::memfd::read_all(&file, MAX_BYTES)?;
                    let generation = postcard::from_bytes(&bytes).map_err(io::Error::other)?;
                    self.generation = Some(generation);
                }
                Incoming::Message { bytes, descriptors } if let Some(message) = carrier(&bytes) => {
                    // If no descriptor was free, the kernel has closed it.
                    if let Some(descriptor) = descriptors.into_iter().next() {
                        return Ok(message(descriptor));
                    }
                }
                Incoming::Message { bytes, .. } if bytes.starts_with(REFUSAL_PREFIX.as_bytes()) => {
                    let reason =
                        String::from_utf8_lossy(&bytes[REFUSAL_PREFIX.len()..]).into_owned();
                    return Ok(MasterMessage::Refusal(reason));
                }
                // Discard the sockets of a configuration that could not be received.
                Incoming::Message { .. } if self.generation.is_none() => {}
                Incoming::Message { descriptors, .. } if descriptors.is_empty() => {
                    *self = Self::default();
                    return Ok(MasterMessage::OutOfDescriptors);
                }
                Incoming::Message { descriptors, .. } => self.sockets.extend(descriptors),
            }
            let count = |new: &Vec<bool>| new.iter().filter(|new| **new).count();
            let expected = self.generation.as_ref().map(|(_, new)| count(new));
            if expected.is_some_and(|expected| expected <= self.sockets.len())
                && let Some((generation, new)) = self.generation.take()
            {
                let mut listeners = Listeners::default();
                let addresses = generation.sockets.iter().zip(new).filter(|(_, new)| *new);
                for ((address, _), socket) in addresses.zip(self.sockets.drain(..)) {
                    let (endpoint, network) = bind_address(address);
                    listeners.add(endpoint, network, socket);
                }
                return Ok(MasterMessage::Generation(Box::new(generation), listeners));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn configuration_arrives_with_all_its_sockets_in_order() {
        let mut listeners = Listeners::default();
        for port in 1..=20 {
            let socket = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
            let endpoint = Endpoint::Ip(SocketAddr::from(([198, 51, 100, 1], port)));
            listeners.add(endpoint, Network::default(), socket.into());
        }
        let (master, worker) = Channel::pair().unwrap();
        let options = Options { quiet: true, ..Options::default() };
        let generation = Generation::new(options.clone(), Record::default(), &listeners);
        generation.send(&listeners, &Listeners::default(), &master).unwrap();
        let mut inbox = Inbox::default();
        let MasterMessage::Generation(received, sockets) = inbox.read(&worker).unwrap() else {
            panic!("incomplete configuration")
        };
        let sockets = received.listeners(Listeners::default(), sockets).unwrap();
        assert_eq!(received.options, options);
        let address = |it: &proxy_admin::listen::Listener| {
            let socket = std::net::TcpListener::from(it.as_fd().try_clone_to_owned().unwrap());
            (it.endpoint.clone(), socket.local_addr().unwrap())
        };
        let (sent, arrived): (Vec<_>, Vec<_>) =
            (listeners.iter().map(address).collect(), sockets.iter().map(address).collect());
        assert_eq!(sent, arrived);

        // Sockets that the worker already has are not sent again.
        let (known, last) = (listeners.clone(), SocketAddr::from(([198, 51, 100, 2], 80)));
        let socket = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        listeners.add(Endpoint::Ip(last), Network::default(), socket.into());
        let generation = Generation::new(options, Record::default(), &listeners);
        generation.send(&listeners, &known, &master).unwrap();
        let MasterMessage::Generation(received, new) = inbox.read(&worker).unwrap() else {
            panic!("incomplete configuration")
        };
        assert_eq!(new.iter().map(|it| &it.endpoint).collect::<Vec<_>>(), [&Endpoint::Ip(last)]);
        assert!(received.listeners(Listeners::default(), new.clone()).is_err());
        assert_eq!(received.listeners(sockets, new).unwrap().iter().count(), 21);
        assert!(matches!(inbox.read(&worker).unwrap(), MasterMessage::Nothing));
        send_refusal("it is empty", &master);
        assert!(
            matches!(inbox.read(&worker), Ok(MasterMessage::Refusal(it)) if it == "it is empty")
        );
        drop(master);
        assert!(matches!(inbox.read(&worker).unwrap(), MasterMessage::Closed));
    }

    #[test]
    fn master_and_worker_keep_the_same_of_two_sockets_with_one_address() {
        let endpoint = Endpoint::Ip(SocketAddr::from(([198, 51, 100, 1], 80)));
        let socket = || std::net::TcpListener::bind("127.0.0.1:0").unwrap().into();
        let mut one = Listeners::default();
        one.add(endpoint.clone(), Network::default(), socket());
        let mut two = one.clone();
        two.add(endpoint, Network::default(), socket());
        let (master, worker) = Channel::pair().unwrap();
        let mut own = Listeners::default();
        for (now, known) in [(&one, &Listeners::default()), (&two, &one), (&one, &two)] {
            let generation = Generation::new(Options::default(), Record::default(), now);
            generation.send(now, known, &master).unwrap();
            let Ok(MasterMessage::Generation(received, new)) = Inbox::default().read(&worker)
            else {
                panic!("incomplete configuration")
            };
            own = received.listeners(own, new).unwrap();
        }
        assert_eq!(own.as_known(&one).not_in(&one), [false]);
    }
}
