//! The I/O of `track_proxy`: finds the sockets of the local proxies and exchanges messages with them.
//! [`ProxyTrackers`] makes the decisions.

use std::fs;
use std::io::{self, Read as _, Write as _};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use control::proxy::{Part, ProxyReply, ProxyRequest};
use control::sockets::Service;
use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify};

use super::known_of;
use super::proxy::{Action, Peer, ProxyTrackers};
use crate::engine::Outbox;
use crate::event::{KnownTrackers, Report, TrackKind, TrackerState};
use crate::settings::ProxyTrackerConfig;

/// The delay before a failed system call is retried.
const RETRY: Duration = Duration::from_secs(1);

/// The maximum length of a reply.
const MAX_REPLY: usize = 1 << 20;

#[derive(Debug, Default)]
pub(super) struct Proxies {
    config: ProxyTrackerConfig,
    trackers: ProxyTrackers,
    connections: Vec<Connection>,
    next_peer: Peer,
    /// Reports new sockets.
    watch: Option<Inotify>,
    next_scan: Option<Instant>,
    /// The error for the directory has been logged.
    is_error_logged: bool,
}

/// A connection to a proxy.
#[derive(Debug)]
struct Connection {
    peer: Peer,
    path: PathBuf,
    /// The inode of the socket's file. A master creates a new socket for a replacement worker.
    inode: u64,
    stream: UnixStream,
    received: Vec<u8>,
    has_replied: bool,
}

impl Proxies {
    pub(super) fn configure(
        &mut self,
        config: &ProxyTrackerConfig,
        earlier: &KnownTrackers,
        outbox: &mut Outbox,
        now: Instant,
    ) {
        if config.parts.is_empty() {
            *self = Self::default();
            return;
        }
        self.trackers.configure(&config.parts, config.grace);
        for part in &config.parts {
            if let Some(state) = known_of(earlier, TrackKind::Proxy, &part.to_string()) {
                self.trackers.recall(part, state == TrackerState::Up);
            }
        }
        let same = self.config == *config;
        self.config = config.clone();
        if !same {
            self.scan(now);
        }
        self.settle(outbox, now);
    }

    pub(super) fn handle_timeout(&mut self, outbox: &mut Outbox, now: Instant) {
        if self.next_scan.take_if(|at| *at <= now).is_some() {
            self.scan(now);
        }
        if !self.config.parts.is_empty() {
            self.settle(outbox, now);
        }
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        [self.trackers.deadline(), self.next_scan].into_iter().flatten().min()
    }

    pub(super) fn descriptors(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        let sockets = self.connections.iter().map(|it| it.stream.as_fd());
        self.watch.iter().map(AsFd::as_fd).chain(sockets)
    }

    /// Called when a descriptor is readable.
    pub(super) fn serve(&mut self, outbox: &mut Outbox, now: Instant) {
        if self.config.parts.is_empty() {
            return;
        }
        let (mut must_scan, mut was_closed_early) = (false, false);
        for mut connection in std::mem::take(&mut self.connections) {
            match connection.receive(&mut self.trackers) {
                Ok(()) => self.connections.push(connection),
                Err(_) => {
                    self.trackers.closed(connection.peer);
                    // A master starts another worker, which responds on the same socket. A proxy that closed the
                    // connection without a reply is retried only after a delay.
                    if connection.has_replied {
                        must_scan = true;
                    } else {
                        was_closed_early = true;
                        self.next_scan = Some(now + RETRY);
                    }
                }
            }
        }
        // Read last, so that the successor of a proxy that has announced its stop is found.
        // An empty queue is an error (EAGAIN).
        let events = self.watch.as_ref().and_then(|watch| watch.read_events().ok());
        must_scan |= self.watch.is_none() && !was_closed_early;
        if must_scan || events.is_some_and(|events| !events.is_empty()) {
            self.scan(now);
        }
        self.settle(outbox, now);
    }

    /// The VRRP role has handed over: the proxy that waits may stop.
    pub(super) fn handed_over(&mut self, is_still_master: bool, outbox: &mut Outbox, now: Instant) {
        self.trackers.handed_over(is_still_master, now);
        self.settle(outbox, now);
    }

    /// See [`ProxyTrackers::require_health_check`].
    pub(super) fn doubt(&mut self, part: &str) {
        if let Ok(part) = part.parse::<Part>() {
            self.trackers.require_health_check(&part);
        }
    }

    /// See [`ProxyTrackers::script_runs`].
    pub(super) fn script_runs(&mut self, until: Option<Instant>) {
        self.trackers.script_runs(until);
    }

    fn settle(&mut self, outbox: &mut Outbox, now: Instant) {
        for action in self.trackers.settle(now) {
            match action {
                Action::Report(report) => outbox.put(Report::Tracker(report)),
                Action::HandOver(parts) => {
                    let parts = parts.iter().map(ToString::to_string).collect();
                    outbox.put(Report::ProxyStopping { parts });
                }
                Action::HandedOver => outbox.put(Report::ProxyReleased),
                Action::CrashLoop(active) => outbox.put(Report::ProxyCrashLoop { active }),
                Action::Release(peer) => {
                    if self.trackers.is_restarted_by_script(now) {
                        outbox.put(Report::ProxyStoppedByScript);
                    }
                    self.send(peer, &ProxyRequest::Release);
                }
                Action::Query(peer) => {
                    let parts = self.config.parts.clone();
                    self.send(peer, &ProxyRequest::Watch { parts });
                }
            }
        }
    }

    fn send(&mut self, peer: Peer, request: &ProxyRequest) {
        if let Some(connection) = self.connections.iter_mut().find(|it| it.peer == peer) {
            // The next read detects a closed connection.
            let _ = connection.send(request);
        }
    }

    /// Connects to all proxies that are not known yet.
    fn scan(&mut self, now: Instant) {
        // Watched before it is read, so that no socket is missed.
        let watched = self.watch_directory();
        self.scan_after(watched, now);
    }

    /// The directory is read without a watch too: other programs may have used up what `fs.inotify` allows.
    fn scan_after(&mut self, watched: io::Result<()>, now: Instant) {
        if let Err(error) = watched.and(self.find(now)) {
            if !std::mem::replace(&mut self.is_error_logged, true) {
                let directory = self.config.directory.display();
                log::warn!("track_proxy: {directory}: {error}; retrying every second");
            }
            self.watch = None;
            self.next_scan = Some(now + RETRY);
        }
    }

    fn watch_directory(&mut self) -> io::Result<()> {
        let directory = &self.config.directory;
        fs::create_dir_all(directory)?;
        // A recreated directory needs a new watch; for the same one this changes nothing.
        let watch = match self.watch.take() {
            Some(watch) => watch,
            None => Inotify::init(InitFlags::IN_CLOEXEC | InitFlags::IN_NONBLOCK)?,
        };
        let flags = AddWatchFlags::IN_MOVED_TO | AddWatchFlags::IN_DELETE_SELF;
        watch.add_watch(directory, flags)?;
        self.watch = Some(watch);
        Ok(())
    }

    fn find(&mut self, now: Instant) -> io::Result<()> {
        for path in Service::Proxy.find(&self.config.directory)? {
            let Ok(inode) = path.metadata().map(|found| found.ino()) else { continue };
            let is_known = |it: &Connection| it.path == path && it.inode == inode;
            // A refusal means that the proxy has exited. Other errors may be temporary: a hung proxy has a full backlog,
            // or the machine is out of descriptors.
            if !self.connections.iter().any(is_known)
                && let Err(error) = self.connect(&path, inode, now)
                && error.kind() != io::ErrorKind::ConnectionRefused
            {
                self.next_scan = Some(now + RETRY);
            }
        }
        Ok(())
    }

    fn connect(&mut self, path: &Path, inode: u64, now: Instant) -> io::Result<()> {
        let stream = UnixStream::from(sys::channel::connect(path)?);
        self.next_peer += 1;
        let peer = self.next_peer;
        let path = path.to_owned();
        let mut connection =
            Connection { peer, path, inode, stream, received: Vec::new(), has_replied: false };
        let watch = ProxyRequest::Watch { parts: self.config.parts.clone() };
        connection.send(&watch)?;
        self.connections.push(connection);
        self.trackers.connected(peer, now);
        Ok(())
    }
}

impl Connection {
    /// Sends a request. It fits into the socket's buffer.
    fn send(&mut self, request: &ProxyRequest) -> io::Result<()> {
        let mut line = serde_json::to_vec(request)?;
        line.push(b'\n');
        self.stream.write_all(&line)
    }

    /// Reads the proxy's replies. An error ends the connection.
    fn receive(&mut self, trackers: &mut ProxyTrackers) -> io::Result<()> {
        let mut buffer = [0; 4096];
        loop {
            match self.stream.read(&mut buffer) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(length) => self.received.extend(&buffer[..length]),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => return Err(error),
            }
            while let Some(end) = self.received.iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = self.received.drain(..=end).collect();
                // Other replies of a later version are ignored.
                let Ok(ProxyReply::Serving { watched, mut parts, untried, leaving, stalled }) =
                    ProxyReply::parse(&line)
                else {
                    continue;
                };
                self.has_replied = true;
                // This is the reply to a request from before a reload. Another one follows.
                if !trackers.tracks(&watched) {
                    continue;
                }
                if stalled {
                    trackers.stalled(self.peer);
                } else {
                    parts.retain(|part| {
                        !(untried.contains(part) && trackers.needs_health_check(part))
                    });
                    trackers.handle_report(self.peer, parts, leaving);
                }
            }
            if self.received.len() > MAX_REPLY {
                return Err(io::ErrorKind::InvalidData.into());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;
    use std::sync::mpsc::channel;

    use nix::sys::socket::{Backlog, listen};

    use super::*;

    #[test]
    fn real_time_proxy_with_full_backlog_does_not_block_the_tracker() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join(Service::Proxy.name(7));
        let listener = UnixListener::bind(&path).unwrap();
        listen(&listener, Backlog::new(0).unwrap()).unwrap();
        let _first = sys::channel::connect(&path).unwrap();
        assert!(sys::channel::connect(&path).is_err(), "the backlog is not full");
        let config = ProxyTrackerConfig {
            parts: vec![Part::Proxy],
            directory: folder.path().to_owned(),
            ..ProxyTrackerConfig::default()
        };
        let (sender, reports) = sys::queue::channel();
        let (done, has_scanned) = channel();
        let scanner = std::thread::spawn(move || {
            let (mut proxies, now) = (Proxies::default(), Instant::now());
            let mut outbox = Outbox::new(sender, Box::new(|| ()));
            proxies.configure(&config, &KnownTrackers::new(), &mut outbox, now);
            done.send(()).unwrap();
            proxies.deadline() == Some(now + RETRY)
        });
        has_scanned.recv_timeout(Duration::from_secs(10)).expect("the tracker blocks");
        let report = reports.try_recv().unwrap();
        assert!(matches!(report, Report::Tracker(it) if it.state == TrackerState::Down));
        assert!(scanner.join().unwrap(), "no retry is scheduled");
    }

    #[test]
    fn socket_of_a_dead_proxy_is_not_retried() {
        let folder = tempfile::tempdir().unwrap();
        let (mut proxies, now) = (Proxies::default(), Instant::now());
        proxies.config.directory = folder.path().to_owned();
        fs::write(folder.path().join(Service::Proxy.name(7)), "").unwrap();
        proxies.scan(now);
        assert_eq!(proxies.deadline(), None);
    }

    #[test]
    fn a_reload_keeps_the_connection_and_waits_for_the_reply_about_a_new_part() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join(Service::Proxy.name(7));
        let listener = UnixListener::bind(&path).unwrap();
        let directory = folder.path().to_owned();
        let mut config = ProxyTrackerConfig { parts: vec![Part::Proxy], grace: RETRY, directory };
        let (sender, reports) = sys::queue::channel();
        let mut outbox = Outbox::new(sender, Box::new(|| ()));
        let (mut proxies, now) = (Proxies::default(), Instant::now());
        proxies.configure(&config, &KnownTrackers::new(), &mut outbox, now);
        let (mut proxy, _) = listener.accept().unwrap();
        let mut serve = |parts: &[Part]| {
            let value = serde_json::json!({ "watched": parts, "parts": parts, "leaving": false });
            writeln!(proxy, r#"{{"reply":"serving","value":{value}}}"#).unwrap();
        };
        serve(&config.parts);
        proxies.serve(&mut outbox, now);
        fs::remove_file(path).unwrap();
        config.parts.push(Part::Backend("app".into()));
        proxies.configure(&config, &KnownTrackers::new(), &mut outbox, now);
        for parts in [&config.parts[..1], &config.parts[..]] {
            serve(parts);
            proxies.serve(&mut outbox, now);
        }
        let is_up = |it: Report| matches!(it, Report::Tracker(it) if it.state == TrackerState::Up);
        let all: Vec<bool> = std::iter::from_fn(|| reports.try_recv().ok()).map(is_up).collect();
        assert_eq!(all, [true, true]);
    }

    #[test]
    fn proxies_are_found_without_inotify() {
        let folder = tempfile::tempdir().unwrap();
        let start = |pid| UnixListener::bind(folder.path().join(Service::Proxy.name(pid))).unwrap();
        let (mut proxies, now) = (Proxies::default(), Instant::now());
        proxies.config.directory = folder.path().to_owned();
        proxies.config.parts = vec![Part::Proxy];
        let _first = start(7);
        proxies.scan_after(Err(nix::Error::EMFILE.into()), now);
        assert_eq!((proxies.connections.len(), proxies.next_scan), (1, Some(now + RETRY)));
        // The successor must be known when the first proxy announces its stop.
        let _successor = start(8);
        proxies.serve(&mut Outbox::new(sys::queue::channel().0, Box::new(|| ())), now);
        assert_eq!(proxies.connections.len(), 2);
    }
}
