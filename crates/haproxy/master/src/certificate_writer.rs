//! Writes the certificates that a CA has issued. The serving process is unprivileged and may be in a chroot, so it
//! sends them to a privileged process: the master, or its own child. That process writes only the files that the
//! configuration names. It also binds [`dedicated`] sockets on the configured UDP addresses, and finds
//! [`changed_files`].
//!
//! ```text
//!  proxy   (file, text) ───────►   master, or `standfast role files`
//!          ◄─────── success or error
//! ```

use std::collections::BTreeSet;
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::{AsFd as _, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use haproxy_cfg::model::Config;
use haproxy_cfg::model::bind::Endpoint;
use manifest::Purpose;
use process::ROLE_WORD;
use process::child::{ChildHandle, parent_channel};
use proxy_admin::changed_files;
use proxy_admin::listen::dedicated::{self, Request};
use serde::{Deserialize, Serialize};
use sys::channel::{Channel, Incoming};
use sys::clock::Clock;
use sys::event_loop::{EventLoop, Interest, Token};
use sys::process::{Child, Command, Stdio};
use sys::signals::{Signal, Signals};

use super::journal::ProxyJournal;
use super::messages::{MAX_BYTES, send};
use crate::options::Options;

/// The hidden argument after `role` that starts a certificate writer.
pub const CERTIFICATE_WRITER_WORD: &str = "files";
/// The child's process name. With `haproxy` in its name or arguments, `-sf $(pgrep -n haproxy)` would find it instead
/// of the proxy.
const NAME: &str = "standfast-files";
/// The pseudo file name of a journal event. No response is sent.
const JOURNAL: &str = "";
/// The pseudo file name of a request to stop a process of `-sf` or `-st`, given by its pid. No response is sent.
const STOP_OLD_PROCESS: &str = ".";
/// The message that carries a file with server states. No response is sent.
pub(super) const STATES: &[u8] = b"states";
/// The prefix of a request for a dedicated socket. The response goes to the channel that the request carries.
const SOCKET: &[u8] = b"\0\0socket";
/// The message that carries the socket of a request for [`changed_files`].
const CHANGED_FILES: &[u8] = b"\0\0changed-files";
/// How long a serving thread waits for a dedicated socket, and how long requests pause after a timeout, in nanoseconds.
const SOCKET_TIMEOUT: u64 = 2_000_000_000;
/// Maximum number of messages that are read together.
const MAX_BATCH: usize = 256;
/// The timeout for writing a file.
const WRITE_TIMEOUT: Duration = Duration::from_secs(20);

/// What the proxy may request.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct WritablePaths {
    /// The files that may be written.
    files: BTreeSet<PathBuf>,
    /// The files and directories that may be compared with the manifest.
    readable: BTreeSet<PathBuf>,
    /// The namespaces and addresses of UDP listeners.
    listeners: BTreeSet<(Option<String>, SocketAddr)>,
}

/// A request of the serving process that the caller of [`WritablePaths::serve`] must complete.
pub(super) enum WorkerRequest {
    /// This file was written on request.
    Written { file: PathBuf, text: String },
    /// An event for the journal.
    Event(String),
    /// The current server states.
    States(OwnedFd),
    /// The process serves, but lacks the permission to stop this process of `-sf` or `-st`.
    StopOldProcess(u32),
}

impl WritablePaths {
    /// Allows the managed certificates, ACME account keys and UDP listeners of a configuration.
    pub(super) fn new(config: &Config) -> Self {
        let certificates = config.managed.iter().map(|it| &it.file);
        let accounts = config.acme_cas.iter().map(|it| &it.account_file);
        let mut listeners = BTreeSet::new();
        for bind in config.proxies.iter().flat_map(|it| &it.binds) {
            for endpoint in &bind.endpoints {
                if let Endpoint::Datagram(address) = endpoint {
                    listeners.insert((bind.network.namespace.clone(), *address));
                }
            }
        }
        let loaded = config.inputs.manifest.entries().iter();
        let readable =
            loaded.filter(|it| it.counts_for(Purpose::NotReloaded)).map(|it| it.path.clone());
        Self {
            files: certificates.chain(accounts).cloned().collect(),
            readable: readable.collect(),
            listeners,
        }
    }

    /// The permissions of a former worker, which may not write files.
    pub(super) fn without_files(&self) -> Self {
        Self { listeners: self.listeners.clone(), ..Self::default() }
    }

    /// Whether the proxy may need dedicated sockets.
    pub(super) fn has_listeners(&self) -> bool {
        !self.listeners.is_empty()
    }

    /// Sends a dedicated socket to `reply`. A refusal closes that channel without a response.
    fn bind(&self, request: &[u8], reply: OwnedFd) -> io::Result<()> {
        let request: Request = postcard::from_bytes(request).map_err(io::Error::other)?;
        if !self.listeners.contains(&(request.0.clone(), request.1)) {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        Channel::from_fd(reply)?.send(SOCKET, &[dedicated::bind(&request)?.as_fd()])
    }

    fn compare_files(&self, socket: OwnedFd) {
        let readable = self.readable.clone();
        changed_files::respond(socket, move |path| {
            path.ancestors().take(2).any(|it| readable.contains(it))
        });
    }

    /// Also allows what another configuration names. Nothing is removed, because the worker may refuse that
    /// configuration and keep the previous one.
    pub(super) fn add(&mut self, config: &Config) {
        let mut other = Self::new(config);
        self.files.append(&mut other.files);
        self.readable.append(&mut other.readable);
        self.listeners.append(&mut other.listeners);
    }

    /// Handles queued requests and appends them to `requests`. Returns `false` if the channel is closed. The caller
    /// must [`confirm`] each written file.
    pub(super) fn serve(&self, channel: &Channel, requests: &mut Vec<WorkerRequest>) -> bool {
        // Limit the batch, so that a flood of requests does not starve the caller's event loop.
        for _ in 0..MAX_BATCH {
            let bytes = match channel.receive() {
                Ok(Incoming::Message { bytes, descriptors }) if bytes == STATES => {
                    requests.extend(descriptors.into_iter().map(WorkerRequest::States));
                    continue;
                }
                Ok(Incoming::Message { bytes, mut descriptors }) if bytes.starts_with(SOCKET) => {
                    let _ = descriptors.pop().map(|reply| self.bind(&bytes[SOCKET.len()..], reply));
                    continue;
                }
                Ok(Incoming::Message { bytes, descriptors }) if bytes == CHANGED_FILES => {
                    descriptors.into_iter().take(1).for_each(|socket| self.compare_files(socket));
                    continue;
                }
                Ok(Incoming::Message { bytes, .. }) => bytes,
                Ok(Incoming::Closed) => return false,
                Ok(Incoming::Empty) | Err(_) => return true,
            };
            let request: Result<(PathBuf, String), _> = postcard::from_bytes(&bytes);
            let result = match request {
                Err(error) => Err(error.to_string()),
                Ok((file, text)) if file == Path::new(JOURNAL) => {
                    requests.push(WorkerRequest::Event(text));
                    continue;
                }
                Ok((file, pid)) if file == Path::new(STOP_OLD_PROCESS) => {
                    requests.extend(pid.parse().map(WorkerRequest::StopOldProcess));
                    continue;
                }
                Ok((file, _)) if !self.files.contains(&file) => Err(
                    "the file is not a certificate of the active configuration, or this worker \
                     was replaced"
                        .to_owned(),
                ),
                Ok((file, text)) => match sys::fsafe::replace_key(&file, text.as_bytes()) {
                    Ok(()) => {
                        requests.push(WorkerRequest::Written { file, text });
                        Ok(())
                    }
                    Err(error) => Err(error.to_string()),
                },
            };
            if result.is_err() {
                respond(channel, &result);
            }
        }
        true
    }
}

/// Confirms that the requested file is written.
pub(super) fn confirm(channel: &Channel) {
    respond(channel, &Ok(()));
}

fn respond(channel: &Channel, result: &Result<(), String>) {
    // If the response is lost, the client repeats its request.
    let _ = postcard::to_stdvec(result).map(|response| channel.send(&response, &[]));
}

/// Sends an event for the journal; waits while the channel is full.
///
/// # Errors
/// The receiver has exited, or does not read.
pub(super) fn send_event(channel: &Channel, event: &str) -> io::Result<()> {
    let bytes = postcard::to_stdvec(&(JOURNAL, event)).map_err(io::Error::other)?;
    send(channel, &bytes, &[])
}

/// Asks the certificate writer, which is still root, to stop a process of `-sf` or `-st`.
///
/// # Errors
/// The certificate writer has exited, or does not read.
pub(super) fn request_stop(channel: &Channel, pid: u32) -> io::Result<()> {
    let bytes =
        postcard::to_stdvec(&(STOP_OLD_PROCESS, pid.to_string())).map_err(io::Error::other)?;
    send(channel, &bytes, &[])
}

/// Delegates binding dedicated sockets and finding changed files to the process at the other end of this channel.
pub(super) fn delegate_sockets(channel: Channel) {
    let channel = Arc::new(channel);
    let for_files = Arc::clone(&channel);
    changed_files::delegate(Box::new(move |socket| {
        for_files.send(CHANGED_FILES, &[socket.as_fd()])
    }));
    let paused_until = AtomicU64::new(0);
    dedicated::delegate(Box::new(move |request| request_socket(&channel, request, &paused_until)));
}

/// After a timeout, requests fail at once until `paused_until`, so that other clients do not each wait as long.
fn request_socket(
    channel: &Channel,
    request: &Request,
    paused_until: &AtomicU64,
) -> io::Result<UdpSocket> {
    let mut events = EventLoop::new(Clock::Monotonic)?;
    if events.now() < paused_until.load(Ordering::Relaxed) {
        return Err(io::ErrorKind::TimedOut.into());
    }
    let (ours, theirs) = Channel::pair()?;
    let bytes = postcard::to_extend(request, SOCKET.to_vec()).map_err(io::Error::other)?;
    channel.send(&bytes, &[theirs.as_fd()])?;
    drop(theirs);
    events.register(&ours, Token(0), Interest::Readable)?;
    let deadline = events.now() + SOCKET_TIMEOUT;
    while events.now() < deadline {
        events.wait(Some(deadline), &mut Vec::new())?;
        match ours.receive()? {
            Incoming::Message { mut descriptors, .. } => {
                return descriptors.pop().map(Into::into).ok_or(io::ErrorKind::InvalidData.into());
            }
            Incoming::Closed => return Err(io::ErrorKind::PermissionDenied.into()),
            Incoming::Empty => {}
        }
    }
    paused_until.store(deadline + SOCKET_TIMEOUT, Ordering::Relaxed);
    Err(io::ErrorKind::TimedOut.into())
}

/// The serving process's connection to the master or the certificate writer.
#[derive(Debug)]
pub(super) struct WriterClient {
    channel: Mutex<Channel>,
    /// The child that writes, if the master does not.
    _child: Option<Child>,
}

impl WriterClient {
    /// Sends requests to the process at the other end of this channel.
    pub(super) fn new(channel: Channel) -> Self {
        Self { channel: Mutex::new(channel), _child: None }
    }

    /// Starts a certificate writer for a configuration. Call this before dropping privileges. With `has_journal`, the
    /// child writes the journal too. Also returns a channel for events.
    pub(super) fn start(
        config: &Config,
        options: &Options,
        has_journal: bool,
    ) -> Result<(Self, Channel), String> {
        let failed = |error: io::Error| error.to_string();
        let command = Command::itself()
            .name(NAME)
            .args([ROLE_WORD, CERTIFICATE_WRITER_WORD])
            .stdout(Stdio::Null)
            .stderr(Stdio::Null)
            .blocking(&Signal::HAPROXY)
            .env_remove("NOTIFY_SOCKET");
        let ChildHandle { process, channel, .. } =
            Channel::pair().and_then(|pair| ChildHandle::spawn(command, pair)).map_err(failed)?;
        let setup = postcard::to_stdvec(&(WritablePaths::new(config), options, has_journal));
        // The paths of thousands of certificates do not fit into a message.
        let setup = sys::memfd::sealed("haproxy-paths", &setup.map_err(|error| error.to_string())?);
        send(&channel, b"setup", &[setup.map_err(failed)?.as_fd()]).map_err(failed)?;
        let events = channel.try_clone().map_err(failed)?;
        Ok((Self { channel: Mutex::new(channel), _child: Some(process) }, events))
    }
}

impl proxy_admin::acme::CertificateWriter for WriterClient {
    fn write(&self, file: &Path, pem: &str) -> Result<(), String> {
        let failed = |error: io::Error| error.to_string();
        let channel = self.channel.lock().unwrap_or_else(PoisonError::into_inner);
        // Discard late responses to earlier requests.
        while let Ok(Incoming::Message { .. }) = channel.receive() {}
        let request = postcard::to_stdvec(&(file, pem)).map_err(|error| error.to_string())?;
        send(&channel, &request, &[]).map_err(failed)?;
        let mut events = EventLoop::new(Clock::Monotonic).map_err(failed)?;
        events.register(&*channel, Token(0), Interest::Readable).map_err(failed)?;
        let deadline =
            events.now() + u64::try_from(WRITE_TIMEOUT.as_nanos()).unwrap_or(u64::MAX / 4);
        loop {
            match channel.receive().map_err(failed)? {
                Incoming::Message { bytes, .. } => {
                    let result: Result<Result<(), String>, _> = postcard::from_bytes(&bytes);
                    return result.map_err(|error| error.to_string())?;
                }
                Incoming::Closed => {
                    return Err("the certificate writer process has exited".to_owned());
                }
                Incoming::Empty => {}
            }
            if events.wait(Some(deadline), &mut Vec::new()).map_err(failed)?.late.is_some() {
                return Err("timed out waiting for the disk".to_owned());
            }
        }
    }
}

/// Runs the certificate writer, which may also write the journal, until the proxy has exited; returns the exit status.
pub fn run() -> u8 {
    sys::process::set_name(NAME);
    let serve = || -> io::Result<()> {
        // `killall /usr/sbin/haproxy` and signals to the group reach this process too. It exits only when the proxy
        // does.
        let _signals = Signals::block(&Signal::HAPROXY)?;
        let channel = parent_channel()?;
        let mut events = EventLoop::new(Clock::Monotonic)?;
        events.register(&channel, Token(0), Interest::Readable)?;
        // The first message lists the writable files. No later message can add any.
        let (writable_paths, options, has_journal): (WritablePaths, Options, bool) = loop {
            events.wait(None, &mut Vec::new())?;
            match channel.receive()? {
                Incoming::Message { mut descriptors, .. } => {
                    let file = descriptors.pop().ok_or(io::ErrorKind::InvalidData)?;
                    let bytes = sys::memfd::read_all(&file.into(), MAX_BYTES)?;
                    break postcard::from_bytes(&bytes).map_err(io::Error::other)?;
                }
                Incoming::Closed => return Ok(()),
                Incoming::Empty => {}
            }
        };
        let mut old_processes: Vec<_> = options.old_processes().collect();
        let mut journal = has_journal.then(|| ProxyJournal::start(&options, false));
        loop {
            let mut requests = Vec::new();
            let is_open = writable_paths.serve(&channel, &mut requests);
            for it in requests {
                match (it, &mut journal) {
                    (WorkerRequest::Event(event), Some(journal)) => {
                        journal.record_worker_event(&event);
                    }
                    (WorkerRequest::Written { .. }, _) => confirm(&channel),
                    // Signal only processes named on the command line, each at most once.
                    (WorkerRequest::StopOldProcess(pid), _) => {
                        for (pid, signal) in old_processes.extract_if(.., |it| it.0 == pid) {
                            let _ = sys::process::signal(pid, signal);
                        }
                    }
                    _ => {}
                }
            }
            if !is_open {
                journal.iter_mut().for_each(ProxyJournal::proxy_exited);
                return Ok(());
            }
            events.wait(None, &mut Vec::new())?;
        }
    };
    u8::from(serve().is_err())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};

    use proxy_admin::acme::CertificateWriter as _;

    use super::*;

    #[test]
    fn only_files_of_the_configuration_are_written_and_keep_their_mode() {
        let directory =
            std::env::temp_dir().join(format!("standfast-writer-{}", std::process::id()));
        std::fs::create_dir_all(&directory).unwrap();
        let (file, link) = (directory.join("a.pem"), directory.join("link.pem"));
        std::fs::write(&file, "-----BEGIN PRIVATE KEY-----").unwrap();
        std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o640)).unwrap();
        std::os::unix::fs::symlink(&file, &link).unwrap();
        let new = directory.join("new.pem");
        let writable_paths =
            WritablePaths { files: [link.clone(), new.clone()].into(), ..WritablePaths::default() };
        let (ours, theirs) = Channel::pair().unwrap();
        let serving = std::thread::spawn(move || {
            let mut events = EventLoop::new(Clock::Monotonic).unwrap();
            events.register(&theirs, Token(0), Interest::Readable).unwrap();
            let mut written = 0;
            loop {
                events.wait(None, &mut Vec::new()).unwrap();
                let mut result = Vec::new();
                let is_open = writable_paths.serve(&theirs, &mut result);
                written += result.len();
                for _ in result {
                    confirm(&theirs);
                }
                if !is_open {
                    return written;
                }
            }
        });
        let writer_client = WriterClient::new(ours);
        assert_eq!(writer_client.write(&link, "text"), Ok(()));
        assert_eq!(writer_client.write(&new, "text"), Ok(()));
        assert!(writer_client.write(&directory.join("other"), "text").is_err());
        send_event(&writer_client.channel.lock().unwrap(), "an event").unwrap();
        drop(writer_client);
        assert_eq!(serving.join().unwrap(), 3);
        let mode = |file: &Path| std::fs::metadata(file).unwrap().mode() & 0o777;
        assert_eq!((std::fs::read_to_string(&file).unwrap(), mode(&file)), ("text".into(), 0o640));
        assert_eq!(mode(&new), 0o600);
        assert!(link.is_symlink());
        std::fs::remove_dir_all(&directory).unwrap();
    }

    #[test]
    fn sockets_are_bound_only_on_addresses_of_the_configuration() {
        let known = SocketAddr::from(([127, 0, 0, 1], testkit::reserve_port()));
        let client = "127.0.0.1:9".parse().unwrap();
        let writable_paths =
            WritablePaths { listeners: [(None, known)].into(), ..WritablePaths::default() };
        let bind = |request: Request| {
            let (ours, theirs) = Channel::pair().unwrap();
            writable_paths.bind(&postcard::to_stdvec(&request).unwrap(), theirs.into())?;
            let Incoming::Message { mut descriptors, .. } = ours.receive()? else {
                panic!("no response")
            };
            let socket = UdpSocket::from(descriptors.remove(0));
            io::Result::Ok((socket.local_addr()?, socket.peer_addr()?))
        };
        let other_ip = "127.0.0.2".parse().unwrap();
        assert_eq!(bind((None, known, client, Some(other_ip))).unwrap(), (known, client));
        for (namespace, ip) in [(None, other_ip), (Some("other".to_owned()), known.ip())] {
            let refused = bind((namespace, SocketAddr::new(ip, known.port()), client, None));
            assert_eq!(refused.unwrap_err().kind(), io::ErrorKind::PermissionDenied);
        }
    }
}
