//! Builds and drives the C programs in `bench/rig`. `load.c` describes the method.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::Ipv4Addr;
use std::os::fd::AsFd as _;
use std::process::{self, ChildStdin, ChildStdout, Command, Stdio};
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::unistd::Pid;

use super::Result;
use super::stage::{Placement, Process, Proxy, Stage, pin, run};

/// The address of the rig's servers.
pub(super) const SERVER: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 2);
/// Real-time priorities, between the two of the load.
pub(super) const PROXY_PRIORITY: &str = "2";
const NAPI_PRIORITY: &str = "3";
/// The networks of the clients and of the servers. The proxy is host 1 in each.
const NETWORKS: [&str; 2] = ["198.51.100", "203.0.113"];
/// How much longer than its measured part a turn may take.
const TURN_TIMEOUT: Duration = Duration::from_secs(10);

macro_rules! sources {
    ($($name:literal),*) => { [$(($name, include_str!(concat!("../../rig/", $name)))),*] };
}

/// The sources are embedded, so that the benchmark runs from any directory.
const SOURCES: [(&str, &str); 9] = sources![
    "Makefile",
    "h2relay.c",
    "http2.h",
    "load.c",
    "relay.c",
    "rig.h",
    "sockets.h",
    "tcp.c",
    "tcp.h"
];

/// What the rig's clients do. There are always 64 requests in flight.
#[derive(Clone, Copy)]
pub(super) enum Clients {
    KeepAlive,
    /// A new connection per request.
    Close,
    /// With TLS.
    Http2 {
        streams: usize,
    },
}

/// A running load with its TUN device.
pub(super) struct Rig {
    input: ChildStdin,
    output: BufReader<ChildStdout>,
    /// The kernel thread that runs the proxy's receive path.
    napi: Pid,
    _load: Process,
}

/// The result of a turn, per request.
pub(super) struct Turn {
    /// Seconds of the proxy and of its receive path.
    pub(super) cpu_time: f64,
    pub(super) packets_sent: f64,
}

impl Rig {
    pub(super) fn start(stage: &Stage, clients: Clients) -> Result<Self> {
        build(stage)?;
        let (protocol, streams) = match clients {
            Clients::KeepAlive => ("keep-alive", 1),
            Clients::Close => ("close", 1),
            Clients::Http2 { streams } => ("h2", streams),
        };
        // Kernel threads are named after their device, and all namespaces share them.
        let device = format!("r{}", process::id());
        let mut command = stage.command("rig/load", Placement::Rig);
        command.args([&device, protocol, &(64 / streams).to_string(), &streams.to_string()]);
        let mut load = Process::start(command.stdin(Stdio::piped()).stdout(Stdio::piped()))?;
        let input = load.child.stdin.take().expect("a pipe");
        let mut output = BufReader::new(load.child.stdout.take().expect("a pipe"));
        read_line(&mut output, TURN_TIMEOUT)?;

        configure_device(&device)?;
        let napi = find_thread(&format!("napi/{device}-"))?;
        pin(napi, stage.proxy_cpu())?;
        run(Command::new("chrt").args(["--fifo", "--pid", NAPI_PRIORITY, &napi.to_string()]))?;
        Ok(Self { input, output, napi, _load: load })
    }

    pub(super) fn turn(&mut self, proxy: &Proxy, length: Duration) -> Result<Turn> {
        let line = format!("{} {} {} {}\n", proxy.port, length.as_millis(), proxy.pid(), self.napi);
        self.input.write_all(line.as_bytes())?;
        let line = read_line(&mut self.output, length + TURN_TIMEOUT)?;
        let numbers: Vec<f64> = line.split_whitespace().flat_map(str::parse).collect();
        let [requests @ (1.0..), nanoseconds, packets] = numbers[..] else {
            return Err(format!("the load reported '{}'", line.trim()).into());
        };
        Ok(Turn { cpu_time: nanoseconds / 1e9 / requests, packets_sent: packets / requests })
    }
}

/// Starts a relay of `bench/rig`. Call it after [`Rig::start`].
pub(super) fn start_relay(stage: &Stage, [program, argument]: [&str; 2]) -> Result<Proxy> {
    stage.start_listener("relay", |port| {
        let mut command = stage.command(format!("rig/{program}"), Placement::Rig);
        command.args([&port.to_string(), argument]);
        Ok(command)
    })
}

fn build(stage: &Stage) -> Result<()> {
    if stage.rig_is_built.get().is_none() {
        fs::create_dir_all("rig")?;
        for (name, text) in SOURCES {
            fs::write(format!("rig/{name}"), text)?;
        }
        // Variables of an outer make must not reach this one.
        run(Command::new("make").args(["-C", "rig", "OUT=."]).env_remove("MAKEFLAGS"))?;
        stage.rig_is_built.get_or_init(|| ());
    }
    Ok(())
}

fn configure_device(device: &str) -> Result<()> {
    let ip = |line: String| run(Command::new("ip").args(line.split(' ')));
    ip(format!("link set {device} txqueuelen 8192 up"))?;
    for network in NETWORKS {
        ip(format!("address add {network}.1/24 dev {device} noprefixroute"))?;
        ip(format!("route add {network}.0/24 dev {device} src {network}.1 congctl cubic"))?;
    }
    Ok(fs::write(format!("sys/class/net/{device}/threaded"), "1")?)
}

fn find_thread(prefix: &str) -> Result<Pid> {
    let pid = fs::read_dir("/proc")?.flatten().find_map(|entry| {
        let name = fs::read_to_string(entry.path().join("comm")).ok()?;
        name.starts_with(prefix).then(|| entry.file_name().to_str()?.parse().ok())?
    });
    let advice = "the rig cannot run in a container's pid namespace";
    pid.map(Pid::from_raw).ok_or_else(|| format!("no thread {prefix}*; {advice}").into())
}

fn read_line(output: &mut BufReader<ChildStdout>, timeout: Duration) -> Result<String> {
    let mut readable = [PollFd::new(output.get_ref().as_fd(), PollFlags::POLLIN)];
    if poll(&mut readable, PollTimeout::try_from(timeout)?)? == 0 {
        return Err("timed out waiting for the load".into());
    }
    let mut line = String::new();
    if output.read_line(&mut line)? == 0 {
        return Err("the load has failed".into());
    }
    Ok(line)
}
