//! Traffic and event logs. A line is rendered by the thread that logs it, and sent by one thread per target.
//!
//! Logging never blocks on a target: lines go into a queue in memory, and those that do not fit are dropped and counted
//! (`DroppedLogs` of `show info`).

mod backend;
mod connections;
pub mod line;
pub mod message;
mod outlet;
mod stream;
mod text;

use std::cell::Cell;
use std::collections::HashMap;
use std::fmt::Write as _;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::{Duration, SystemTime};

use haproxy_cfg::model::log::{LineFormat, Logging, Profile, ProfileRef, Sink, Target};
use haproxy_cfg::model::proxy::Mode;
use haproxy_cfg::model::section::RingServer;
use haproxy_cfg::model::server::ClientTls;
use haproxy_cfg::model::{Config, Global, Proxy};
use sample::inputs::Inputs;
use sample::record::Record;
use sample::{LogLine, Origin};

use self::line::Identity;
use self::outlet::{Outlet, Rings};
use self::text::{Rendered, Text};

pub(crate) use self::backend::{LogBackend, LogServer};
pub use self::line::accept_date;

/// Syslog severity levels.
pub mod level {
    /// `emerg`
    pub const EMERGENCY: u8 = 0;
    /// `alert`
    pub const ALERT: u8 = 1;
    /// `crit`
    pub const CRITICAL: u8 = 2;
    /// `err`
    pub const ERROR: u8 = 3;
    /// `warning`
    pub const WARNING: u8 = 4;
    /// `notice`
    pub const NOTICE: u8 = 5;
    /// `info`
    pub const INFO: u8 = 6;
    /// `debug`
    pub const DEBUG: u8 = 7;
}

/// A log line about a session or request.
#[derive(Clone, Copy)]
pub struct Traffic<'a> {
    /// What formats read.
    pub inputs: &'a Inputs<'a>,
    /// The step or rule that writes the line.
    pub origin: Origin,
    /// Replaces the profile of each target.
    pub profile: Option<&'a ProfileRef>,
}

/// Accepts log lines. Clones share the same logger.
#[derive(Clone, Debug, Default)]
pub struct Logger(Arc<Inner>);

#[derive(Debug, Default)]
struct Inner {
    /// Whether `configure` was called. It never is in a dry run.
    is_configured: AtomicBool,
    /// Lines that could not be sent.
    dropped: Arc<AtomicU64>,
    identity: RwLock<Identity>,
    outlets: RwLock<Vec<Arc<Outlet>>>,
    rings: Arc<Rings>,
    /// The outlets of each ring's servers, by ring name.
    ring_outlets: RwLock<HashMap<String, Vec<Arc<Outlet>>>>,
    /// The last known servers of each ring. Sessions from before a reload may write to a ring that was removed.
    ring_servers: Mutex<HashMap<String, Vec<RingServer>>>,
    /// Backends of `mode log`, by name.
    backends: RwLock<HashMap<String, backend::Backend>>,
    /// How many lines each target with `sample` has seen, keyed by the target's memory address. A reload resets it.
    sample_counts: Mutex<HashMap<usize, u32>>,
    /// The clients of `log-forward`.
    forwarding: connections::ConnectionList,
    received: AtomicU64,
}

thread_local! {
    /// Memory for the parts of a line, and for the whole line.
    static BUFFERS: Cell<(Text, Vec<u8>)> = Cell::default();
}

impl Logger {
    /// Records a connection to a `log-forward` section until the result is dropped.
    pub fn register_sender(&self, from: std::net::SocketAddr) -> impl Send + use<> {
        self.0.forwarding.register(from)
    }

    /// Whether another process is connected to a `log-forward` section. A soft stop waits for these connections, but not
    /// for our own, which last until the process ends.
    pub fn has_foreign_senders(&self) -> bool {
        !self.0.forwarding.is_subset_of(&stream::OWN_CONNECTIONS)
    }

    /// Applies `log-tag`, `log-send-hostname` and the ring sizes, and opens all targets, which may be unreachable after
    /// `chroot`. Call it at the start and after each reload.
    pub fn configure(&self, config: &Config) {
        self.0.is_configured.store(true, Ordering::Relaxed);
        let Global { log_tag, log_host, .. } = &config.global;
        *self.0.identity.write().unwrap_or_else(PoisonError::into_inner) =
            Identity::new(log_tag.clone(), log_host.clone());
        for ring in &config.rings {
            self.0.rings.resize(&ring.name, ring.size);
            proxy_io::lock::lock(&self.0.ring_servers)
                .insert(ring.name.clone(), ring.servers.clone());
        }
        self.update_ring_tls(config);
        let ring_outlets = config.rings.iter().map(|ring| {
            let servers = ring.servers.iter();
            let outlets = servers.map(|it| self.outlet(&it.sink, it.tls.as_deref()));
            (ring.name.clone(), outlets.inspect(|it| it.serve_ring(ring)).collect())
        });
        *self.0.ring_outlets.write().unwrap_or_else(PoisonError::into_inner) =
            ring_outlets.collect();
        let targets = config.proxies.iter().flat_map(|proxy| &proxy.logs.targets);
        let others = config.forwards.iter().flat_map(|forward| &forward.targets);
        let scripts = config.applications.iter().flat_map(|it| &it.logs.targets);
        let mut wanted = self.outlets_of_backends(config);
        let all = config.global.logs.iter().chain(targets).chain(others).chain(scripts);
        for target in all.filter(|target| !matches!(target.sink, Sink::Backend(_))) {
            wanted.push(self.outlet(&target.sink, None));
            if let Sink::Ring(name) = &target.sink
                && config.rings.iter().all(|ring| ring.name != *name)
            {
                // New sessions write to this ring too, and their lines must not go to servers that were removed.
                proxy_io::lock::lock(&self.0.ring_servers).remove(name);
            }
        }
        {
            let ring_outlets = self.0.ring_outlets.read().unwrap_or_else(PoisonError::into_inner);
            wanted.extend(ring_outlets.values().flatten().cloned());
        }
        // Sessions of the previous generation reopen their outlets if they still need them.
        self.0.outlets.write().unwrap_or_else(PoisonError::into_inner).retain(|outlet| {
            let is_wanted = wanted.iter().any(|it| Arc::ptr_eq(it, outlet));
            if !is_wanted {
                outlet.close();
            }
            is_wanted
        });
        for name in proxy_io::lock::lock(&self.0.ring_servers).keys() {
            if config.rings.iter().all(|ring| ring.name != *name) {
                self.0.rings.remove(name);
            }
        }
        self.0.sample_counts.lock().unwrap_or_else(PoisonError::into_inner).clear();
    }

    /// Updates the TLS settings of ring servers in place, so that each keeps its outlet and queued lines.
    fn update_ring_tls(&self, config: &Config) {
        let ring_outlets = self.0.ring_outlets.read().unwrap_or_else(PoisonError::into_inner);
        let with_tls = config.rings.iter().flat_map(|ring| {
            ring.servers.iter().filter_map(|it| Some((&ring.name, &it.sink, it.tls.as_deref()?)))
        });
        for (ring, sink, tls) in with_tls.clone() {
            for outlet in ring_outlets.get(ring).into_iter().flatten() {
                // Another ring may share the outlet and still need its old settings.
                if !with_tls.clone().any(|(_, sink, tls)| outlet.is(sink, Some(tls))) {
                    outlet.update_tls(sink, tls);
                }
            }
        }
    }

    /// Logs a new connection. This is the only line of a frontend without a log format.
    pub fn log_connect(&self, proxy: &Proxy, record: &Record) {
        self.event(&proxy.logs, level::INFO, &line::connect(proxy, record));
    }

    /// Logs a session or request in the formats of its frontend, or in those of a target's profile.
    pub fn traffic(&self, logging: &Logging, level: u8, traffic: Traffic<'_>) {
        let error_format = logging.error_format.as_ref().filter(|_| traffic.origin.is_error());
        let format = error_format.or(logging.format.as_ref());
        self.traffic_with(logging, level, traffic, |inputs, message| {
            if let Some(format) = format {
                format.render(inputs, message);
            }
        });
    }

    /// Like [`Self::traffic`]. `write` renders the message for the targets whose profile has no format for it.
    fn traffic_with(
        &self,
        logging: &Logging,
        level: u8,
        Traffic { inputs, origin, profile }: Traffic<'_>,
        write: impl Fn(&Inputs<'_>, &mut Vec<u8>),
    ) {
        let log_line = LogLine::new(origin);
        let inputs = &Inputs { log_line: Some(&log_line), ..*inputs };
        self.deliver(logging, level, profile, |profile, text| {
            let step = profile.and_then(|it| it.on(origin));
            if step.is_some_and(|it| it.drops) {
                return false;
            }
            match step.and_then(|it| it.format.as_ref()) {
                Some(format) => text.message.render(format, inputs),
                None => text.message.fill(Rendered::USUAL, |message| write(inputs, message)),
            }
            let structured =
                step.and_then(|it| it.structured.as_ref()).or(logging.structured.as_ref());
            match structured {
                Some(format) => text.structured.render(format, inputs),
                None => text.structured.fill(Rendered::USUAL, |_| {}),
            }
            !text.message.bytes.is_empty()
        });
    }

    /// Logs a connection that ended before a session started, as after a failed handshake or an invalid PROXY header.
    pub fn log_refused(&self, proxy: &Proxy, inputs: &Inputs<'_>, reason: &str) {
        /// HAProxy's error codes for connections that sent nothing, or nothing in time; 0: a rule rejected it before
        /// that.
        const SILENT: [u8; 9] = [0, 11, 12, 13, 18, 19, 20, 24, 26];
        // Without any format a frontend logs only sessions that start.
        let logs = &proxy.logs;
        let is_plain =
            logs.format.is_none() && logs.error_format.is_none() && logs.steps.is_empty();
        if is_plain || proxy.options.dont_log_null && SILENT.contains(&inputs.client.error) {
            return;
        }
        let level = if proxy.options.log_separate_errors { level::ERROR } else { level::INFO };
        let traffic = Traffic { inputs, origin: Origin::SessionKilled, profile: None };
        self.traffic_with(logs, level, traffic, |inputs, message| match &logs.error_format {
            Some(format) => format.render(inputs, message),
            None => {
                let text = line::refused(inputs.record, inputs.client, reason);
                message.extend_from_slice(text.as_bytes());
            }
        });
    }

    /// Logs an event of a proxy, such as `Server be/s1 is DOWN, reason: …`.
    pub fn event(&self, logging: &Logging, level: u8, text: &str) {
        self.deliver(logging, level, None, |_, line| {
            line.message
                .fill(Rendered::USUAL, |message| message.extend_from_slice(text.as_bytes()));
            true
        });
    }

    /// Logs an event of the process, to the targets of `global`.
    pub fn process_event(&self, global: &Global, level: u8, text: &str) {
        let logging = Logging { targets: global.logs.clone(), ..Logging::default() };
        self.event(&logging, level, text);
    }

    /// Writes a line of the converter `debug`. Its header names neither host nor process.
    pub(crate) fn debug(&self, config: &Config, name: &str, text: &[u8]) {
        if !self.0.is_configured.load(Ordering::Relaxed) {
            return;
        }
        let sink = match name {
            "stdout" => Sink::Descriptor(1),
            "stderr" => Sink::Descriptor(2),
            _ => Sink::Ring(name.to_owned()),
        };
        let ring = config.rings.iter().find(|ring| ring.name == name);
        let format = ring.and_then(|ring| ring.format).unwrap_or(LineFormat::Raw);
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        let mut line = message::Message::unparsed(text).write(format, 0, now);
        line.truncate(ring.map_or(usize::MAX, |ring| ring.length));
        line.push(b'\n');
        self.send(&sink, &line, text);
    }

    /// Waits up to `timeout` per target until all lines are sent. For use at process exit.
    pub fn flush(&self, timeout: Duration) {
        let outlets = self.0.outlets.read().unwrap_or_else(PoisonError::into_inner).clone();
        for outlet in outlets {
            outlet.flush(timeout);
        }
    }

    /// Lines that could not be sent (`DroppedLogs`).
    pub fn dropped(&self) -> &AtomicU64 {
        &self.0.dropped
    }

    /// Lines that `log-forward` has received.
    pub fn received(&self) -> &AtomicU64 {
        &self.0.received
    }

    /// Names of rings (`show events`).
    pub fn rings(&self) -> Vec<String> {
        self.0.rings.names()
    }

    /// The messages of a ring from number `from` on, each ending with `terminator`, and the number of the next one.
    /// `None`: there is no such ring.
    pub fn ring(&self, name: &str, from: usize, terminator: u8) -> Option<(Vec<u8>, usize)> {
        self.0.rings.read(name, from, terminator)
    }

    /// Notified when any ring gets new messages.
    pub fn ring_notify(&self) -> &tokio::sync::Notify {
        &self.0.rings.notify
    }

    /// Sends a line to each target that takes this level. `write` prepares the text for a target's profile, or
    /// returns `false` to skip the target. `profile` replaces the targets' own.
    fn deliver(
        &self,
        logging: &Logging,
        level: u8,
        profile: Option<&ProfileRef>,
        write: impl Fn(Option<&Profile>, &mut Text) -> bool,
    ) {
        let wanted = |target: &&Target| level <= target.level;
        if !logging.targets.iter().any(|target| wanted(&target)) {
            return;
        }
        // Taken, not borrowed: a script that the format calls may log, too.
        let (mut text, mut line) = BUFFERS.take();
        text.message.clear();
        text.structured.clear();
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        for target in self.sampled(logging.targets.iter().filter(wanted)) {
            let profile = profile.or(target.profile.as_ref()).and_then(ProfileRef::get);
            if !write(profile, &mut text) {
                continue;
            }
            let tag = profile.and_then(|it| it.tag.as_deref()).or(logging.tag.as_deref());
            let level = level.max(target.min_level);
            // Each line gets its newline below.
            let mut message = &text.message.bytes[..];
            while let [rest @ .., b'\n'] = message {
                message = rest;
            }
            line.clear();
            let identity = self.0.identity.read().unwrap_or_else(PoisonError::into_inner);
            identity.write_header(&mut line, target, level, tag, now, &text.structured.bytes);
            drop(identity);
            line.extend_from_slice(message);
            line.truncate(target.length);
            line.push(b'\n');
            self.send(&target.sink, &line, message);
        }
        BUFFERS.set((text, line));
    }

    /// Sends a line. `message` is its text without the header.
    fn send(&self, sink: &Sink, line: &[u8], message: &[u8]) {
        if let Sink::Backend(name) = sink {
            if self.send_to_backend(name, line, message).is_none() {
                self.0.dropped.fetch_add(1, Ordering::Relaxed);
            }
            return;
        }
        let push = |outlet: &Arc<Outlet>| {
            if !outlet.push(line) {
                self.0.dropped.fetch_add(1, Ordering::Relaxed);
            }
        };
        push(&self.outlet(sink, None));
        if let Sink::Ring(name) = sink {
            let ring_outlets = self.0.ring_outlets.read().unwrap_or_else(PoisonError::into_inner);
            if let Some(outlets) = ring_outlets.get(name) {
                for outlet in outlets {
                    push(outlet);
                }
            } else if let Some(servers) = proxy_io::lock::lock(&self.0.ring_servers).get(name) {
                for server in servers {
                    push(&self.outlet(&server.sink, server.tls.as_deref()));
                }
            }
        }
    }

    /// `sample`: selects the targets that get this line. All counters advance under one lock: if another thread's line
    /// came in between, alternating targets would get one line twice and the other not at all.
    fn sampled<'a>(
        &self,
        targets: impl Iterator<Item = &'a Target> + Clone,
    ) -> impl Iterator<Item = &'a Target> {
        let (mut locked, mut selected) = (None, Vec::new());
        for target in targets.clone() {
            let Some((ranges, size)) = &target.sample else { continue };
            let seen = locked.get_or_insert_with(|| proxy_io::lock::lock(&self.0.sample_counts));
            let number = seen.entry(std::ptr::from_ref(target).addr()).or_insert(0);
            *number = *number % (*size).max(1) + 1;
            selected.push(ranges.iter().any(|(first, last)| (*first..=*last).contains(number)));
        }
        let mut selected = selected.into_iter();
        targets.filter(move |target| target.sample.is_none() || selected.next() == Some(true))
    }

    fn outlet(&self, sink: &Sink, tls: Option<&ClientTls>) -> Arc<Outlet> {
        let find =
            |outlets: &[Arc<Outlet>]| outlets.iter().find(|outlet| outlet.is(sink, tls)).cloned();
        let found = find(&self.0.outlets.read().unwrap_or_else(PoisonError::into_inner));
        found.unwrap_or_else(|| {
            let mut outlets = self.0.outlets.write().unwrap_or_else(PoisonError::into_inner);
            find(&outlets).unwrap_or_else(|| {
                let outlet = Outlet::open(sink.clone(), tls, &self.0.dropped, &self.0.rings);
                outlets.push(Arc::clone(&outlet));
                outlet
            })
        })
    }
}

/// The name of a mode in log messages.
fn mode_name(mode: Mode) -> &'static str {
    match mode {
        Mode::Http => "HTTP",
        Mode::Tcp => "TCP",
        Mode::Udp => "UDP",
    }
}

/// Formats an address for log messages: `192.0.2.1:80`, `2001:db8::1:80`, `unix:1`.
fn address(out: &mut String, address: Option<std::net::SocketAddr>) {
    // Writing to a string cannot fail.
    let _ = match address {
        Some(address) => write!(out, "{}:{}", address.ip(), address.port()),
        None => write!(out, "unix:1"),
    };
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use haproxy_cfg::{Memory, Options};

    use super::*;

    #[test]
    fn the_queue_of_a_ring_server_is_as_large_as_the_ring() {
        let server = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = server.local_addr().unwrap();
        let text = format!("ring r\n size 6000000\n server s {address}\nfrontend f\n bind :80\n");
        let files = Memory::new().with("/cfg", text);
        let config =
            haproxy_cfg::load(&["/cfg".into()], &Options::default(), &files).config.unwrap();
        let logger = Logger::default();
        logger.configure(&config);
        let outlet = logger.outlet(&Sink::Tcp(address, false, None), None);
        assert!(!outlet.push(&vec![b'x'; 6_000_001]));
        assert!(outlet.push(&vec![b'x'; 6_000_000]));
        let all = std::io::Read::take(server.accept().unwrap().0, 6_000_000);
        assert_eq!(std::io::read_to_string(all).unwrap().len(), 6_000_000);
    }

    #[test]
    fn a_ring_removed_from_the_configuration_is_dropped() {
        let logger = Logger::default();
        for name in ["old", "new"] {
            let text = format!("ring {name}\nfrontend f\n bind :80\n log ring@{name} local0\n");
            let files = Memory::new().with("/cfg", text);
            let loaded = haproxy_cfg::load(&["/cfg".into()], &Options::default(), &files);
            logger.configure(&loaded.config.unwrap());
            assert!(logger.ring(name, 0, b'\n').is_some());
        }
        assert!(logger.ring("old", 0, b'\n').is_none());
    }

    #[test]
    fn alternating_targets_get_each_line_of_several_threads_once() {
        let text = "ring r\n size 1000000\nfrontend f\n bind :80\n \
                    log ring@r sample 1:2 local0\n log ring@r sample 2:2 local0\n";
        let files = Memory::new().with("/cfg", text);
        let config =
            haproxy_cfg::load(&["/cfg".into()], &Options::default(), &files).config.unwrap();
        let (logger, logs) = (&Logger::default(), &config.proxies[0].logs);
        logger.configure(&config);
        std::thread::scope(|scope| {
            for thread in 0..4 {
                scope.spawn(move || {
                    for line in 0..10_000 {
                        logger.event(logs, level::INFO, &format!("{thread} {line}"));
                    }
                });
            }
        });
        logger.flush(Duration::from_secs(30));
        let (lines, count) = logger.ring("r", 0, b'\n').unwrap();
        let different: HashSet<_> = lines.split_inclusive(|byte| *byte == b'\n').collect();
        assert_eq!((count, different.len()), (40_000, 40_000));
    }
}
