//! Serves watchers: processes that depend on this proxy, such as the VRRP role, which gives up its address when the
//! proxy cannot serve. Watchers are notified of which parts can serve, and the proxy waits for them before it stops. On
//! the same socket, other clients query its status or tail its requests. The messages are in `control::proxy`.

use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, Shutdown, SocketAddr};
use std::os::unix::net::{UnixListener as StdListener, UnixStream as StdStream};
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use control::daemon::ConfigurationFile;
use control::proxy::{
    AddressAction, Backend, Frontend, Part, ProxyConfiguration, ProxyReply, ProxyRequest,
    ProxyStatus, Server, Traffic,
};
use control::requests::Batch;
use findings::render::mask_file;
use findings::source::SourceFile;
use haproxy_cfg::diagnostics::HaProxy;
use haproxy_cfg::model::bind::Endpoint;
use haproxy_cfg::model::check::{CheckKind, HttpRequest, StepAction};
use haproxy_cfg::model::proxy::Mode;
use proxy_core::state::failures::Totals;
use proxy_core::state::tail::Reader;
use proxy_core::state::{Generation, ServerState, health};
use proxy_io::lock::lock;
use proxy_io::thread::current_number;
use proxy_io::{background, clock, memory, reserve};
use proxy_select::select::Usable;
use proxy_transport::listen::retry_until_listening;
use sys::readiness::is_readable;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{mpsc, watch};

use super::api::revocation_lists;
use super::journal::served_certificates;
use super::stats::object::{Kind, Object, Selection, objects};
use super::stats::view::HealthView;
use super::{changed_files, digests, overrides};
use crate::running::{Notices, Running};
use crate::{inputs, leaving};

/// A thread is stalled if it has not ticked during this many polls by a client, one per second.
const STALL_THRESHOLD: u8 = 4;

/// The state shared with watchers.
#[derive(Debug)]
pub(crate) struct Watchers {
    /// Notified when the availability of a part may have changed. `true`: the process was asked to stop and is waiting
    /// for its watchers.
    changes: watch::Sender<bool>,
    /// The number of watchers that have not released the proxy.
    subscribers: AtomicUsize,
    /// When each worker thread last ticked. A thread ticks once a second.
    last_ticks: Mutex<Vec<Instant>>,
    /// The detector of the last client that was notified of a stall. New clients start from it, so that a hung proxy
    /// does not appear healthy to a restarted failover role.
    last_stall: Mutex<StallDetector>,
    /// Passes new sockets to the thread that serves watchers.
    sockets: Mutex<Option<mpsc::UnboundedSender<NewSocket>>>,
}

#[derive(Debug)]
enum NewSocket {
    Listener(StdListener),
    Client(StdStream),
}

impl Default for Watchers {
    fn default() -> Self {
        Self {
            changes: watch::Sender::new(false),
            subscribers: AtomicUsize::new(0),
            last_ticks: Mutex::default(),
            last_stall: Mutex::default(),
            sockets: Mutex::default(),
        }
    }
}

impl Watchers {
    /// Wakes the watchers, because the availability of a part may have changed.
    pub(crate) fn notify(&self) {
        self.changes.send_modify(|_| {});
    }

    /// Records the current thread's tick. Called once a second.
    pub(crate) fn tick(&self) {
        let (thread, mut ticks) = (current_number() as usize, lock(&self.last_ticks));
        let now = Instant::now();
        if ticks.len() <= thread {
            ticks.resize(thread + 1, now);
        }
        ticks[thread] = now;
    }

    /// Whether a thread is stalled, for one-off queries. This is also true just after the whole process was paused, so
    /// failover must not depend on it: use [`StallDetector`] for that.
    fn is_stalled(&self) -> bool {
        lock(&self.last_ticks).iter().any(|last| last.elapsed().as_secs() > STALL_THRESHOLD.into())
    }

    /// Whether a thread is stalled, for a client that polls once a second.
    fn poll_stalled(&self, detector: &mut StallDetector) -> bool {
        let is_stalled = detector.is_stalled(&lock(&self.last_ticks));
        if is_stalled {
            lock(&self.last_stall).clone_from(detector);
        }
        is_stalled
    }

    /// Notifies the watchers that the process is about to stop. Returns `false` if there are none.
    pub(crate) fn announce_stop(&self) -> bool {
        let watched = !self.is_released();
        if watched {
            self.changes.send_replace(true);
        }
        watched
    }

    /// Serves a client that did not come through the listening socket. It is closed if there has never been one.
    pub(crate) fn add_client(&self, client: StdStream) {
        if let Some(sockets) = &*lock(&self.sockets) {
            let _ = sockets.send(NewSocket::Client(client));
        }
    }

    /// Whether all watchers have released the proxy.
    pub(crate) fn is_released(&self) -> bool {
        self.subscribers.load(Relaxed) == 0
    }
}

/// Starts accepting on this socket, on a dedicated thread. Clients of an earlier socket stay connected.
pub(crate) fn listen(listener: StdListener, proxy: Arc<dyn Running>) -> io::Result<()> {
    listener.set_nonblocking(true)?;
    let process = Arc::clone(&proxy.generation().process);
    let mut known = lock(&process.extension::<Watchers>().sockets);
    let sockets = match known.take() {
        Some(sockets) => sockets,
        None => {
            let (sockets, received) = mpsc::unbounded_channel();
            background::spawn("watchers".to_owned(), || accept_on_latest(received, proxy))?;
            sockets
        }
    };
    overrides::socket_replaced(&process);
    // The thread lives as long as the sender.
    let _ = known.insert(sockets).send(NewSocket::Listener(listener));
    Ok(())
}

async fn accept_on_latest(
    mut sockets: mpsc::UnboundedReceiver<NewSocket>,
    proxy: Arc<dyn Running>,
) {
    tokio::task::spawn_local(overrides::run_timer(Arc::clone(&proxy.generation().process)));
    tokio::task::spawn_local(leaving::run_timer(Arc::clone(&proxy.generation().process)));
    let mut accepting = None;
    while let Some(socket) = sockets.recv().await {
        match socket {
            NewSocket::Listener(listener) => {
                let task = tokio::task::spawn_local(accept(listener, Arc::clone(&proxy)));
                if let Some(previous) = accepting.replace(task) {
                    previous.abort();
                }
            }
            NewSocket::Client(client) => {
                let client =
                    client.set_nonblocking(true).and_then(|()| UnixStream::from_std(client));
                if let Ok(client) = client {
                    spawn_client(client, &proxy);
                }
            }
        }
    }
}

async fn accept(socket: StdListener, proxy: Arc<dyn Running>) -> Infallible {
    let endpoint = Endpoint::Unix(control::sockets::DIRECTORY.into());
    let listener =
        retry_until_listening(&endpoint, move || UnixListener::from_std(socket.try_clone()?)).await;
    loop {
        reserve::fill();
        let accepted = match listener.accept().await {
            // Without free descriptors `accept` fails even if no client is waiting, and the proxy's clients would take
            // a released one.
            Err(_) if is_readable(&listener) => {
                reserve::accept(&listener).and_then(|it| UnixStream::from_std(it.into()))
            }
            accepted => accepted.map(|(client, _)| client),
        };
        match accepted {
            Ok(client) => spawn_client(client, &proxy),
            Err(_) => tokio::time::sleep(Duration::from_millis(100)).await,
        }
    }
}

fn spawn_client(mut client: UnixStream, proxy: &Arc<dyn Running>) {
    let proxy = Arc::clone(proxy);
    tokio::task::spawn_local(async move {
        // An error means that the client has disconnected.
        let _ = serve_client(&mut client, &*proxy).await;
        if let Ok(client) = client.into_std() {
            let _ = client.shutdown(Shutdown::Both);
            reserve::release(client.into());
        }
    });
}

/// A watcher's subscription. A stopping proxy waits until it is dropped.
struct Subscription<'a> {
    watchers: &'a Watchers,
    parts: Vec<Part>,
    stalled: bool,
    last_sent: Option<ProxyReply>,
}

/// Stall detection for a client that polls once a second: each thread's last tick, and for how many polls it has not
/// changed.
#[derive(Clone, Debug, Default)]
struct StallDetector(Vec<(Option<Instant>, u8)>);

impl StallDetector {
    /// Records one poll, and returns whether a thread is stalled.
    fn is_stalled(&mut self, ticks: &[Instant]) -> bool {
        self.0.resize(ticks.len(), (None, 0));
        for ((before, same), now) in self.0.iter_mut().zip(ticks) {
            *same = if *before == Some(*now) { same.saturating_add(1) } else { 0 };
            *before = Some(*now);
        }
        self.0.iter().any(|(_, same)| *same >= STALL_THRESHOLD)
    }
}

impl<'a> Subscription<'a> {
    fn new(watchers: &'a Watchers, parts: Vec<Part>, stalled: bool) -> Self {
        watchers.subscribers.fetch_add(1, Relaxed);
        Self { watchers, parts, stalled, last_sent: None }
    }

    /// The update for this watcher, if it differs from the last one sent.
    fn next_update(&mut self, generation: &Generation) -> Option<ProxyReply> {
        let stalled = self.stalled;
        let leaving = *self.watchers.changes.borrow();
        // The proxy was released and only `grace` keeps it running. That must not clear the FAULT of a failover role
        // that connects now.
        let has_left = leaving && generation.process.stop_requested.load(Relaxed);
        let serves = |part: &&Part| !stalled && !has_left && can_serve(generation, part);
        let parts: Vec<Part> = self.parts.iter().filter(serves).cloned().collect();
        let untried = parts.iter().filter(|part| is_untried(generation, part)).cloned().collect();
        let now =
            ProxyReply::Serving { watched: self.parts.clone(), parts, untried, leaving, stalled };
        (self.last_sent.as_ref() != Some(&now)).then(|| {
            self.last_sent = Some(now.clone());
            now
        })
    }
}

impl Drop for Subscription<'_> {
    fn drop(&mut self) {
        self.watchers.subscribers.fetch_sub(1, Relaxed);
    }
}

async fn serve_client(client: &mut UnixStream, proxy: &dyn Running) -> io::Result<()> {
    let process = Arc::clone(&proxy.generation().process);
    let mut updates = process.extension::<Watchers>().changes.subscribe();
    let (reading, mut writing) = client.split();
    let mut lines = BufReader::new(reading).lines();
    let mut subscription: Option<Subscription<'_>> = None;
    let mut tail: Option<Reader<'_>> = None;
    let mut detector = lock(&process.extension::<Watchers>().last_stall).clone();
    loop {
        let next_batch = async {
            match &mut tail {
                Some(tail) => tail.next().await,
                None => std::future::pending().await,
            }
        };
        let reply = tokio::select! {
            line = lines.next_line() => {
                let Some(line) = line? else { return Ok(()) };
                match serde_json::from_slice(line.as_bytes()) {
                    Ok(ProxyRequest::Status) => Some(ProxyReply::Status(status(&proxy.generation()))),
                    Ok(ProxyRequest::Configuration) => {
                        Some(ProxyReply::Configuration(configuration(&proxy.generation())))
                    }
                    Ok(ProxyRequest::ChangedFiles) => {
                        writing.write_all(&encode(&ProxyReply::Comparing)?).await?;
                        Some(ProxyReply::ChangedFiles(changed_files::find(proxy).await))
                    }
                    Ok(ProxyRequest::Digests { options, known }) => {
                        Some(ProxyReply::Digests(match process.stopping.load(Relaxed) {
                            true => None,
                            false => Some(digests::for_nodes(&proxy.generation(), &options, &known).await),
                        }))
                    }
                    Ok(ProxyRequest::Certificates) => {
                        let ends = process.stopping.load(Relaxed);
                        let shown = if ends { Vec::new() } else { served_certificates(&proxy.generation()) };
                        Some(ProxyReply::Certificates(shown))
                    }
                    Ok(ProxyRequest::Revocations) => {
                        Some(ProxyReply::Revocations(revocation_lists(&proxy.generation().config)))
                    }
                    Ok(ProxyRequest::RuntimeChanges) => {
                        let reply = |generation: &Generation| {
                            let changes = crate::reload::changes::since_load(generation);
                            ProxyReply::RuntimeChanges { pid: std::process::id(), changes }
                        };
                        writing.write_all(&slow_reply(proxy, reply).await?).await?;
                        None
                    }
                    Ok(ProxyRequest::Loaded) => {
                        let reply = |it: &Generation| ProxyReply::Loaded(Box::new(inputs::loaded(&it.config)));
                        writing.write_all(&slow_reply(proxy, reply).await?).await?;
                        None
                    }
                    Ok(ProxyRequest::Lists { names }) => {
                        let reply = move |it: &Generation| ProxyReply::Lists(inputs::lists(&it.config, &names));
                        writing.write_all(&slow_reply(proxy, reply).await?).await?;
                        None
                    }
                    Ok(ProxyRequest::Watch { parts }) => {
                        let stalled = match &subscription {
                            // A reload can resubscribe at any time, so this does not count as a poll.
                            Some(before) if before.parts != parts => before.stalled,
                            _ => process.extension::<Watchers>().poll_stalled(&mut detector),
                        };
                        let new_subscription = Subscription::new(process.extension::<Watchers>(), parts, stalled);
                        subscription.insert(new_subscription).next_update(&proxy.generation())
                    }
                    Ok(ProxyRequest::Release) => {
                        subscription = None;
                        None
                    }
                    Ok(ProxyRequest::Requests { choice }) => {
                        Some(match process.tails.subscribe(choice, &proxy.generation()) {
                            Ok(reader) => {
                                tail = Some(reader);
                                let pid = std::process::id();
                                ProxyReply::Requests(Batch { pid, ..Batch::default() })
                            }
                            Err(reason) => ProxyReply::Error(reason),
                        })
                    }
                    Ok(ProxyRequest::Recent { query }) => {
                        let recorded = process.recent.query(&query, &proxy.generation());
                        Some(recorded.map_or_else(ProxyReply::Error, ProxyReply::Recent))
                    }
                    Ok(ProxyRequest::Overrides { overrides }) => {
                        overrides::receive(&process, overrides).await;
                        Some(ProxyReply::Overridden)
                    }
                    Ok(ProxyRequest::Servers { target }) => {
                        Some(ProxyReply::Servers(overrides::servers(&process, target).await))
                    }
                    Ok(ProxyRequest::Clients { addresses, action }) => {
                        Some(clients(proxy, addresses, action).await)
                    }
                    Err(error) => Some(ProxyReply::Error(format!("invalid request: {error}"))),
                }
            }
            changed = updates.changed() => {
                // The process lives as long as this task.
                changed.map_err(io::Error::other)?;
                subscription.as_mut().and_then(|it| it.next_update(&proxy.generation()))
            }
            batch = next_batch => Some(ProxyReply::Requests(batch)),
        };
        if let Some(reply) = reply {
            writing.write_all(&encode(&reply)?).await?;
        }
    }
}

fn encode(reply: &ProxyReply) -> io::Result<Vec<u8>> {
    let mut line = serde_json::to_vec(reply)?;
    line.push(b'\n');
    Ok(line)
}

/// Applies an action to the clients of these addresses, here and in former workers.
async fn clients(proxy: &dyn Running, addresses: Vec<IpAddr>, action: AddressAction) -> ProxyReply {
    let request = ProxyRequest::Clients { addresses: addresses.clone(), action };
    let (generation, mut former_count, mut former_flows) = (proxy.generation(), 0, Vec::new());
    for reply in overrides::ask_formers(&generation.process, &request).await {
        match reply {
            Some(ProxyReply::Clients { count, flows }) => {
                former_count += count;
                former_flows.extend(flows);
            }
            Some(_) => {}
            // An address must not look free because a worker is too busy to respond.
            None => former_count += 1,
        }
    }
    let (count, mut flows) =
        leaving::apply(&generation, &addresses, action, former_count, Instant::now());
    flows.extend(former_flows);
    ProxyReply::Clients { count, flows }
}

/// Computes and encodes a reply on its own thread. With large maps that takes seconds, during which trackers on this
/// thread would take the proxy for hung.
async fn slow_reply(
    proxy: &dyn Running,
    reply: impl FnOnce(&Generation) -> ProxyReply + Send + 'static,
) -> io::Result<Vec<u8>> {
    /// The bytes for a second copy of a proxy's or a server's state, and for its description.
    const PER_OBJECT: u64 = 8 << 10;
    let (generation, (sender, encoded)) = (proxy.generation(), tokio::sync::oneshot::channel());
    let objects: usize = generation.proxies.iter().map(|it| 1 + it.servers.len()).sum();
    let compute = move || {
        let _memory = memory::reserve(objects as u64 * PER_OBJECT)
            .inspect_err(|error| log::warn!("cannot respond to a plan: {error}"))
            .map_err(io::Error::other)?;
        encode(&reply(&generation))
    };
    let work = move || drop(sender.send(compute()));
    std::thread::Builder::new().name("plan".to_owned()).spawn(work)?;
    encoded.await.map_err(io::Error::other)?
}

/// Whether a part can serve now.
fn can_serve(generation: &Generation, part: &Part) -> bool {
    if generation.process.stopping.load(Relaxed) {
        return false;
    }
    let accepts = |proxy: &Arc<proxy_core::state::ProxyState>| {
        let config = &proxy.config;
        !config.disabled && !config.binds.is_empty() && !proxy.paused.load(Relaxed)
    };
    match part {
        Part::Proxy => generation.frontends().any(accepts),
        Part::Frontend(name) => generation.frontend(name).is_some_and(accepts),
        Part::Backend(name) => generation.backend(name).is_some_and(|proxy| {
            let (active, backups) = lock(&proxy.pool).usable();
            let needs_none =
                !proxy.config.expects_servers() && proxy.config.works_without_servers();
            !proxy.config.disabled && (active + backups > 0 || needs_none)
        }),
    }
}

/// Whether a backend serves only because servers are UP until their first check.
fn is_untried(generation: &Generation, part: &Part) -> bool {
    let Part::Backend(name) = part else { return false };
    generation.backend(name).is_some_and(|proxy| {
        let servers = &proxy.servers;
        !servers.is_empty() && !servers.iter().any(|server| is_known_to_serve(generation, server))
    })
}

/// Whether this server and those that it tracks are usable, and none awaits its first check. A tracking server goes
/// down shortly after its target, when watchers have already been woken.
fn is_known_to_serve(generation: &Generation, server: &ServerState) -> bool {
    health::with_tracked(generation, server).all(|server| {
        let has_verdict = lock(&server.checks.check).is_some();
        let health = lock(&server.health);
        health.usable() == Usable::Yes && (has_verdict || !health.is_checked())
    })
}

fn status(generation: &Generation) -> ProxyStatus {
    let process = &generation.process;
    let mut status = ProxyStatus {
        pid: std::process::id(),
        uptime: proxy_io::clock::start().elapsed().as_secs(),
        stopping: process.stopping.load(Relaxed),
        stalled: process.extension::<Watchers>().is_stalled(),
        connections: process.connections.load(Relaxed),
        maxconn: Some(process.effective_maxconn()).filter(|limit| (1..u32::MAX).contains(limit)),
        exhausted: lock(&process.extension::<Notices>().exhausted_at)
            .map(|at| (clock::now().saturating_sub(at) / 1000) as u32),
        reload_refused: lock(&process.extension::<Notices>().reload_error).clone(),
        peers: crate::peers::stats::links(process),
        slot_shortages: crate::dns::shortage::all(process),
        ..ProxyStatus::default()
    };
    let (mut servers, mut traffic) = (Vec::new(), Traffic::default());
    for object in objects(generation, &Selection { show_legends: true, ..Selection::default() }) {
        let counters = object.counters;
        let sessions = counters.sessions.load(Relaxed);
        match (object.kind, object.proxy.config.mode == Mode::Http) {
            (Kind::Frontend, is_http) => {
                let passed =
                    if is_http { &counters.requests_total } else { &counters.sessions_total };
                traffic.requests += passed.load(Relaxed);
                traffic.errors += counters.responses[4].load(Relaxed);
                traffic.bytes_in += counters.received();
                traffic.bytes_out += counters.sent();
            }
            (Kind::Backend, false) => traffic.errors += counters.connect_errors.load(Relaxed),
            _ => {}
        }
        let requests = counters.sessions_total.load(Relaxed);
        let mut errors = counters.responses[4].load(Relaxed);
        // In an HTTP backend a failed connection is already counted, as the proxy's own response.
        if object.kind == Kind::Server || object.proxy.config.mode != Mode::Http {
            errors += counters.connect_errors.load(Relaxed);
        }
        // A server's missing response (502 or 504) is likewise only counted as a 5xx in the backend.
        if object.kind == Kind::Server && object.proxy.config.mode == Mode::Http {
            errors += counters.response_errors.load(Relaxed);
        }
        let (name, state) = (object.proxy.config.name.to_string(), object.status().to_owned());
        let totals = Totals::of(counters, object.kind == Kind::Server);
        let (failures, outage) =
            (counters.failures.current(totals), counters.failures.outage(totals));
        let (check, output) = object.health().and_then(last_check).unwrap_or_default();
        match object.kind {
            Kind::Frontend => {
                status.frontends.push(Frontend { name, state, sessions, failures, outage });
            }
            // A backend follows its servers.
            Kind::Backend => {
                let servers = std::mem::take(&mut servers);
                let is_http = object.proxy.config.mode == Mode::Http;
                let latency = if is_http { counters.latency.read() } else { Vec::new() };
                status.backends.push(Backend {
                    name,
                    state,
                    sessions,
                    requests,
                    errors,
                    latency,
                    servers,
                    failures,
                    outage,
                });
            }
            Kind::Server => servers.push(Server {
                name: object.name().into_owned(),
                address: object.address(),
                state,
                weight: object.pool().weight,
                sessions,
                requests,
                errors,
                changed: object.changed(),
                check,
                output,
                overrides: object.overrides(),
                withdrawn_by: (object.server.and_then(|it| lock(&it.health).withdrawn_by()))
                    .unwrap_or_default()
                    .to_owned(),
                by_hand: manual_check_command(&object).unwrap_or_default(),
                failures,
            }),
            Kind::Listener => {}
        }
    }
    status.traffic = traffic;
    status
}

fn configuration(generation: &Generation) -> ProxyConfiguration {
    let file = |file: &SourceFile| ConfigurationFile {
        path: file.path().display().to_string(),
        text: mask_file::<HaProxy>(file.text()),
    };
    let files = generation.config.sources.files().map(|(_, it)| file(it)).collect();
    ProxyConfiguration { pid: std::process::id(), files }
}

/// The result of a server's last check, or of its agent if that took it down: the public part, and the free text.
fn last_check(health: &HealthView) -> Option<(String, String)> {
    let agent = health.agent.as_ref().filter(|_| health.status == "DOWN (agent)");
    let check = agent.or(health.check.as_ref())?;
    let (text, output) = check.text.split_at(check.public);
    let output = sys::terminal::one_line(output.trim());
    if agent.is_some() {
        // A later response, or a missing one, leaves the server down without a reason.
        let reported = text.strip_prefix("via agent : ").unwrap_or("down");
        return Some((format!("Agent reported: {reported}"), output));
    }
    let description = if check.description.is_empty() { &check.status } else { check.description };
    let code = check.code.filter(|code| *code != 0 && check.status.ends_with("L7STS"));
    let description =
        code.map_or_else(|| description.to_owned(), |code| format!("{description}, code {code}"));
    let text = sys::terminal::one_line(text.trim());
    Some((if text.is_empty() { description } else { format!("{description}: {text}") }, output))
}

/// A `curl` command that repeats the HTTP check of a server that is down.
fn manual_check_command(object: &Object<'_>) -> Option<String> {
    let server = object.server.filter(|_| object.status().starts_with("DOWN"))?;
    let CheckKind::Http(steps) = &object.proxy.config.checks_of(&server.config).kind else {
        return None;
    };
    let request = steps.iter().find_map(|step| match &step.action {
        StepAction::Request(request) => Some(request),
        _ => None,
    })?;
    let (check, known) = (&server.config.check, server.address_without_client()?);
    let to =
        SocketAddr::new(check.address.unwrap_or(known.ip()), check.port.unwrap_or(known.port()));
    let scheme = if server.config.checks_use_tls() { "https" } else { "http" };
    Some(curl(request, &format!("{scheme}://{to}")))
}

fn curl(request: &HttpRequest, server: &str) -> String {
    let mut command = match request.method.as_str() {
        "GET" => "curl -i".to_owned(),
        "HEAD" => "curl -I".to_owned(),
        method => format!("curl -i -X {method}"),
    };
    if server.starts_with("https") {
        command += " -k";
    }
    let host = request.headers.iter().find(|(name, _)| name.eq_ignore_ascii_case("host"));
    if let Some((_, host)) = host {
        command += &format!(" -H {}", shell_quote(&format!("host: {}", host.text())));
    }
    let target = request.uri.text();
    format!("{command} {}", shell_quote(&format!("{server}{target}")))
}

/// Quotes text as one shell argument.
fn shell_quote(text: &str) -> String {
    let is_plain = |it: char| it.is_ascii_alphanumeric() || "-_.,:/@%+=".contains(it);
    match text.chars().all(is_plain) {
        true => text.to_owned(),
        false => format!("'{}'", text.replace('\'', r"'\''")),
    }
}

#[cfg(test)]
mod tests {
    use sample::Format;

    use super::*;

    fn generation(text: &str) -> Generation {
        let path = std::path::PathBuf::from("haproxy.cfg");
        let here = haproxy_cfg::Memory::new().with(&path, text);
        let config = haproxy_cfg::load(&[path], &haproxy_cfg::Options::default(), &here).config;
        Generation::new(config.unwrap().into(), crate::new_process().into(), None, 1)
    }

    #[test]
    fn a_server_that_tracks_another_is_untried_until_that_one_is_checked() {
        use proxy_select::health::{Event, Outcome, Status, Verdict};
        let generation = generation(
            "listen web\n bind :80\n server a 127.0.0.1:9 check\n\
             backend near\n server a 127.0.0.1:9 track web/a\n\
             backend far\n server a 127.0.0.1:9 track near/a\n\
             backend plain\n server a 127.0.0.1:9\n",
        );
        let names = ["web", "near", "far", "plain"];
        let untried = || names.map(|name| is_untried(&generation, &Part::Backend(name.into())));
        assert_eq!(untried(), [true, true, true, false]);
        *lock(&generation.proxies[0].servers[0].checks.check) = Some(Verdict::new(Status::L4Ok));
        assert_eq!(untried(), [false; 4]);
        // If that check had failed, the tracking servers would not be down yet.
        let failed = Event::Check(Outcome::Failed);
        lock(&generation.proxies[0].servers[0].health).handle(failed, proxy_core::state::time());
        assert_eq!(untried(), [true, true, true, false]);
    }

    #[test]
    fn a_backend_without_servers_cannot_serve() {
        let generation = generation(
            "listen web\n bind :80\n server a 127.0.0.1:9\n\
             backend empty\n\
             backend sometimes\n mode http\n http-request return if { path /ping }\n\
             backend always\n mode http\n http-request return\n\
             backend direct\n dispatch 127.0.0.1:9\n",
        );
        let serves = |name: &str| can_serve(&generation, &Part::Backend(name.into()));
        assert_eq!(["web", "empty", "direct"].map(serves), [true, false, true]);
        assert_eq!(["sometimes", "always"].map(serves), [false, true]);
    }

    #[test]
    fn a_missing_response_counts_as_a_server_error() {
        let generation = generation("listen web\n mode http\n bind :80\n server a 127.0.0.1:9\n");
        generation.proxies[0].servers[0].counters.response_errors.store(3, Relaxed);
        assert_eq!(status(&generation).backends[0].servers[0].errors, 3);
    }

    #[test]
    fn check_output_cannot_control_a_terminal() {
        use proxy_select::health::{Status, Verdict};
        let generation = generation("listen web\n bind :80\n server a 127.0.0.1:9 check\n");
        let server = &generation.proxies[0].servers[0];
        *lock(&server.checks.check) = Some(Verdict::new(Status::L4Ok));
        let mut health = HealthView::of(server, proxy_core::state::time());
        health.check.as_mut().unwrap().text = "a\x1b[2J\x07b\u{9b}c\nä".to_owned();
        assert_eq!(
            last_check(&health).unwrap(),
            ("Layer4 check passed".into(), "a [2J b c ä".into())
        );
    }

    #[test]
    fn a_passed_check_is_not_the_reason_when_the_agent_reports_down() {
        let generation = generation("listen web\n bind :80\n server a 127.0.0.1:9 check\n");
        let mut health =
            HealthView::of(&generation.proxies[0].servers[0], proxy_core::state::time());
        health.agent.clone_from(&health.check);
        let agent = health.agent.as_mut().unwrap();
        agent.text = "via agent : down (disk full)".to_owned();
        agent.public = "via agent : down".len();
        health.status = "DOWN (agent)".to_owned();
        assert_eq!(
            last_check(&health).unwrap(),
            ("Agent reported: down".into(), "(disk full)".into())
        );
    }

    #[test]
    fn the_curl_command_repeats_the_check_request() {
        let command_for = |method: &str, uri, headers| {
            let request = HttpRequest {
                method: method.to_owned(),
                uri: Format::literal(uri),
                headers,
                ..HttpRequest::default()
            };
            curl(&request, "http://192.0.2.7:80")
        };
        assert_eq!(command_for("GET", "/admin", vec![]), "curl -i http://192.0.2.7:80/admin");
        let host = vec![("Host".to_owned(), Format::literal("www.example.com"))];
        assert_eq!(
            command_for("OPTIONS", "/a?b=c&d", host),
            "curl -i -X OPTIONS -H 'host: www.example.com' 'http://192.0.2.7:80/a?b=c&d'"
        );
    }

    #[test]
    fn a_thread_is_stalled_until_it_ticks_again() {
        let (mut detector, start) = (StallDetector::default(), Instant::now());
        let mut is_stalled =
            |ticks: [u64; 2]| detector.is_stalled(&ticks.map(|it| start + Duration::from_secs(it)));
        assert!((0..9).all(|tick| !is_stalled([tick, tick / 2])));
        let stalled = [(); 5].map(|()| is_stalled([10, 7]));
        assert_eq!(stalled, [false, false, false, false, true]);
        assert!(is_stalled([11, 7]) && !is_stalled([11, 8]));
    }
}
