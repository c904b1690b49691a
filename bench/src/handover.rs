//! Moves a virtual IP back and forth under load, and counts what clients notice.

use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use std::{env, fs, io, thread};

use lab::cluster::{Cluster, LIMIT};
use lab::demo::VIP;
use lab::subject::{Ready, Subject};
use lab::{LabError, Namespace, group};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream};
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::table::{self, Goal, Row, Unit, median, worst};

const HANDOVERS: usize = 20;
/// The numbers of long connections, unless the command line names others.
const SIZES: [usize; 2] = [1_000, 10_000];
/// The time between two requests on all long connections together.
const REQUEST_INTERVAL: Duration = Duration::from_micros(500);
/// Clients that open a connection for each request, and the time that each waits between requests.
const NEW_CLIENTS: usize = 4;
const NEW_PAUSE: Duration = Duration::from_millis(10);
/// A request without a response has failed after this time.
const TIMEOUT: Duration = Duration::from_secs(3);
/// How long the load runs before a handover, and at least after it.
const MARGIN: Duration = Duration::from_millis(500);
/// Connections that are opened at the same time.
const BATCH: usize = 50;

/// Long connections of each proxy process, which has its own server process. They fit a limit of 20,000 open files,
/// even while the server still has the connections that a handover broke.
const PER_PROXY: usize = 5_000;

/// The argument that makes this program a server, on n3. Its port follows.
pub(crate) const SERVER_COMMAND: &str = "handover-server";
const SERVER: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 3);
/// The port of the first proxy process and of its server.
const PORT: u16 = 5000;
/// Keepalived enters FAULT while this file holds 1.
const MAINTENANCE: &str = "/run/maintenance";

const ROWS: [Row; 4] = [
    Row::new("long connections that broke", Unit::Count, Goal::Below(0.0)),
    Row::new("new connections that failed", Unit::Count, Goal::Below(0.0)),
    Row::new("longest pause: median handover", Unit::Time, Goal::Below(0.02)),
    Row::new("longest pause: worst handover", Unit::Time, Goal::Below(0.02)),
];

/// Prints a table for each number of long connections in `arguments`. `false`: something could not be measured.
pub(crate) fn run(arguments: &[String]) -> bool {
    let sizes: Vec<usize> = match arguments.iter().map(|it| it.parse()).collect() {
        Ok(_) if arguments.is_empty() => SIZES.into(),
        Ok(sizes) => sizes,
        Err(error) => {
            eprintln!("bench: handover takes numbers of connections: {error}");
            return false;
        }
    };
    let mut is_complete = true;
    for size in sizes {
        let subjects = [("Keepalived", Subject::keepalived()), ("Standfast", Subject::standfast())];
        let [theirs, ours] = subjects.map(|(name, subject)| {
            let result = subject.ok_or(LabError::NotInstalled(name));
            let result = result.and_then(|subject| measure(&subject, size));
            result.inspect_err(|error| eprintln!("bench: handover: {name}: {error}")).ok()
        });
        is_complete &= theirs.is_some() && ours.is_some();
        println!(
            "{HANDOVERS} handovers, each with {} long connections",
            Unit::Count.format(size as f64)
        );
        table::head("keepalived", "standfast");
        for (index, row) in ROWS.iter().enumerate() {
            table::line(row, theirs.map(|it| it[index]), ours.map(|it| it[index]));
        }
    }
    is_complete
}

/// What the clients have observed.
#[derive(Default)]
struct Tally {
    broken: AtomicU64,
    failed: AtomicU64,
    /// Pauses do not count while the long connections are opened or closed.
    counts_pauses: AtomicBool,
    longest_pause_us: AtomicU64,
}

impl Tally {
    /// The numbers of broken and of failed connections.
    fn failures(&self) -> [u64; 2] {
        [self.broken.load(Relaxed), self.failed.load(Relaxed)]
    }

    /// Sends a request until it gets a response, on a new connection if `stream` is `None` or fails. The time that this
    /// takes is a pause.
    async fn request(&self, port: u16, stream: &mut Option<TcpStream>) {
        let (start, counts) = (Instant::now(), self.counts_pauses.load(Relaxed));
        while start.elapsed() < LIMIT {
            let failures = if stream.is_some() { &self.broken } else { &self.failed };
            *stream =
                timeout(TIMEOUT, exchange(port, stream.take())).await.ok().and_then(Result::ok);
            if stream.is_some() {
                break;
            }
            failures.fetch_add(1, Relaxed);
            sleep(NEW_PAUSE).await;
        }
        if counts && self.counts_pauses.load(Relaxed) {
            self.longest_pause_us.fetch_max(start.elapsed().as_micros() as u64, Relaxed);
        }
    }
}

async fn exchange(port: u16, stream: Option<TcpStream>) -> io::Result<TcpStream> {
    let mut stream = match stream {
        Some(stream) => stream,
        None => TcpSocket::new_v4()?.connect((VIP, port).into()).await?,
    };
    stream.write_u8(b'?').await?;
    stream.read_u8().await?;
    Ok(stream)
}

/// The values of [`ROWS`].
fn measure(subject: &Subject, size: usize) -> Result<[f64; 4], LabError> {
    let mut cluster = build(subject, size)?;
    let clients = Runtime::start(cluster.lab().client())?;
    let tally = Arc::new(Tally::default());
    for _ in 0..NEW_CLIENTS {
        let tally = Arc::clone(&tally);
        clients.handle.spawn(async move {
            loop {
                tally.request(PORT, &mut None).await;
                sleep(NEW_PAUSE).await;
            }
        });
    }
    let mut pauses = Vec::new();
    for (master, backup) in [(1, 2), (2, 1)].into_iter().cycle().take(HANDOVERS) {
        let (handle, before) = (&clients.handle, tally.failures());
        let streams = handle.block_on(open(handle, &tally, size));
        let end = Arc::new(OnceLock::new());
        let load = keep_busy(handle, &tally, streams, &end);
        tally.counts_pauses.store(true, Relaxed);
        thread::sleep(MARGIN);
        hand_over(&cluster, subject, master, backup)?;
        end.get_or_init(|| Instant::now() + MARGIN);
        let streams = handle.block_on(load.join_all());
        tally.counts_pauses.store(false, Relaxed);
        pauses.push(tally.longest_pause_us.swap(0, Relaxed) as f64 / 1e6);
        if subject.is_standfast() && tally.failures() != before {
            eprintln!("bench: requests failed in handover {}{}", pauses.len(), cluster.logs());
        }
        drop(streams);
        maintain(&mut cluster, subject, master, size)?;
    }
    let [broken, failed] = tally.failures().map(|it| it as f64);
    Ok([broken, failed, median(&pauses), worst(&pauses)])
}

/// Two nodes, of which n1 is the master.
fn build(subject: &Subject, size: usize) -> Result<Cluster, LabError> {
    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE).map_err(failed("read the file limit"))?;
    setrlimit(Resource::RLIMIT_NOFILE, hard, hard).map_err(failed("raise the file limit"))?;
    let server = Subject::new("server", env::current_exe().map_err(failed("find this program"))?);
    let proxy = subject.proxy()?;
    let mut cluster = Cluster::build(3, &[subject, &proxy, &server], false)?;
    for machine in cluster.lab().nodes().iter().chain([cluster.lab().client()]) {
        // Each round closes thousands of connections.
        machine
            .run(|| fs::write("/proc/sys/net/ipv4/tcp_tw_reuse", "1"))
            .map_err(failed("set tcp_tw_reuse"))?;
    }
    for port in ports(size) {
        let server = Subject {
            process_name: format!("{port}/server"),
            arguments: vec![SERVER_COMMAND.to_owned(), port.to_string()],
            ready: Ready::Listening((SERVER, port).into()),
            ..server.clone()
        };
        cluster.start(3, &server, "")?;
    }
    for number in [1, 2] {
        let (node, since) = (cluster.lab().node(number), cluster.lab().now());
        group::write_token(node, group::TOKEN)?;
        node.write(MAINTENANCE, "0\n")?;
        let config = format!(
            "global_defs {{\n}}\ntrack_file maintenance {{\n  file {MAINTENANCE}\n  weight 0\n}}\n\
             vrrp_instance WEB {{\n  interface eth0\n  version 3\n  virtual_router_id 51\n  \
             priority 100\n  nopreempt\n  virtual_ipaddress {{\n    {VIP}/24\n  }}\n  \
             track_file {{\n    maintenance\n  }}\n}}\n"
        );
        let config = if subject.is_standfast() { group::join(&config, number, 2) } else { config };
        start_proxies(&mut cluster, subject, number, size)?;
        cluster.start(number, subject, &config)?;
        match number {
            1 => cluster.wait_holder(1, VIP.into(), since).map(drop)?,
            _ => wait_for_adverts(&cluster, 1)?,
        }
    }
    Ok(cluster)
}

/// Starts or restarts the proxy processes of a node.
fn start_proxies(
    cluster: &mut Cluster,
    subject: &Subject,
    number: usize,
    size: usize,
) -> Result<(), LabError> {
    for port in ports(size) {
        let file = format!("/etc/haproxy/{port}.cfg");
        let proxy = Subject {
            process_name: format!("{port}/haproxy"),
            arguments: vec!["-db".to_owned(), "-f".to_owned(), file.clone()],
            config: file,
            ready: Ready::Listening((Ipv4Addr::LOCALHOST, port).into()),
            ..subject.proxy()?
        };
        let config = format!(
            "global\n  maxconn {}\n  nbthread 1\nlisten echo\n  mode tcp\n  bind :{port}\n  \
             timeout connect 5s\n  timeout client 1h\n  timeout server 1h\n  \
             server echo {SERVER}:{port}\n",
            PER_PROXY + 1000
        );
        cluster.start(number, &proxy, &config)?;
    }
    Ok(())
}

/// The ports for this many long connections.
fn ports(size: usize) -> impl Iterator<Item = u16> {
    (0..size.max(1)).step_by(PER_PROXY).map(port)
}

/// The port of the long connection with this index.
fn port(index: usize) -> u16 {
    PORT + (index / PER_PROXY) as u16
}

/// Waits until a backup that has just started has received adverts of `master`.
fn wait_for_adverts(cluster: &Cluster, master: usize) -> Result<(), LabError> {
    let since = cluster.lab().now();
    cluster.until("the master advertises", || cluster.lab().adverts(master, since).len() >= 2)
}

fn hand_over(
    cluster: &Cluster,
    subject: &Subject,
    master: usize,
    backup: usize,
) -> Result<(), LabError> {
    let (node, since) = (cluster.lab().node(master), cluster.lab().now());
    match subject.is_standfast() {
        true => node.command("/run/lab/standfast handover WEB").map(drop)?,
        false => node.write(MAINTENANCE, "1\n")?,
    }
    cluster.wait_holder(backup, VIP.into(), since).map(drop)
}

/// Restarts the proxy of the old master once that node is free, and lets the node take over again.
fn maintain(
    cluster: &mut Cluster,
    subject: &Subject,
    number: usize,
    size: usize,
) -> Result<(), LabError> {
    let node = cluster.lab().node(number);
    match subject.is_standfast() {
        true => node.command("/run/lab/standfast handover WEB --wait").map(drop)?,
        false => node.write(MAINTENANCE, "0\n")?,
    }
    start_proxies(cluster, subject, number, size)?;
    wait_for_adverts(cluster, 3 - number)
}

async fn open(handle: &Handle, tally: &Arc<Tally>, size: usize) -> Vec<Option<TcpStream>> {
    let mut streams = Vec::new();
    while streams.len() < size {
        let mut batch = JoinSet::new();
        // A batch has one port, because its size divides `PER_PROXY`.
        let port = port(streams.len());
        for _ in 0..BATCH.min(size - streams.len()) {
            let (tally, mut stream) = (Arc::clone(tally), None);
            let open = async move {
                tally.request(port, &mut stream).await;
                stream
            };
            batch.spawn_on(open, handle);
        }
        streams.extend(batch.join_all().await);
    }
    streams
}

/// Sends requests on the connections in turn. Each task returns its connection after its first request after `end`.
fn keep_busy(
    handle: &Handle,
    tally: &Arc<Tally>,
    streams: Vec<Option<TcpStream>>,
    end: &Arc<OnceLock<Instant>>,
) -> JoinSet<Option<TcpStream>> {
    let (start, period) = (Instant::now(), REQUEST_INTERVAL * streams.len() as u32);
    let mut tasks = JoinSet::new();
    for (mut stream, index) in streams.into_iter().zip(0..) {
        let (tally, end, mut due) =
            (Arc::clone(tally), Arc::clone(end), start + REQUEST_INTERVAL * index);
        let repeat = async move {
            loop {
                sleep_until(due).await;
                tally.request(port(index as usize), &mut stream).await;
                if end.get().is_some_and(|end| due >= *end) {
                    return stream;
                }
                due += period;
            }
        };
        tasks.spawn_on(repeat, handle);
    }
    tasks
}

/// Runs the echo server behind a proxy, until it fails.
pub(crate) fn serve(port: &str) -> io::Result<()> {
    let port = port.parse().map_err(io::Error::other)?;
    Builder::new_current_thread().enable_all().build()?.block_on(async {
        let socket = TcpSocket::new_v4()?;
        socket.bind((SERVER, port).into())?;
        let listener = socket.listen(4096)?;
        loop {
            let (mut stream, _) = listener.accept().await?;
            tokio::spawn(async move {
                while let Ok(byte) = stream.read_u8().await
                    && stream.write_u8(byte).await.is_ok()
                {}
            });
        }
    })
}

/// A thread in a machine's network that runs tasks until this is dropped.
struct Runtime {
    handle: Handle,
    _stop: oneshot::Sender<()>,
}

impl Runtime {
    fn start(machine: &Namespace) -> Result<Self, LabError> {
        let runtime =
            Builder::new_current_thread().enable_all().build().map_err(failed("start tokio"))?;
        let (handle, (stop, stopped)) = (runtime.handle().clone(), oneshot::channel());
        machine.run(|| thread::spawn(move || runtime.block_on(stopped)));
        Ok(Self { handle, _stop: stop })
    }
}

fn failed<E: Into<io::Error>>(what: &str) -> impl FnOnce(E) -> LabError {
    move |error| LabError::Io { what: what.to_owned(), source: error.into() }
}
