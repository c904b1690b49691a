//! Three nodes behind a router that distributes clients over them. One node is added, drained,
//! loses a process and is powered off; the impact on clients is printed. Routing uses FRR with the
//! exact configuration from `docs/many-nodes.md`.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::process::ExitCode;
use std::thread;
use std::time::Duration;

use e2e::Test;
use lab::cluster::{Cluster, LIMIT};
use lab::journal::{wait_for, wait_until};
use lab::subject::{Ready, Subject};
use lab::visitor::Visitor;
use lab::{Lab, LabError, Namespace};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

const PAGE: &str = include_str!("../../../../docs/many-nodes.md");

/// The number of the router's machine. It gets the address from the documentation page.
const ROUTER: usize = 4;
const NODES: [usize; 3] = [1, 2, 3];
/// The service addresses from the documentation page.
const ADDRESSES: [&str; 2] = ["203.0.113.80", "2001:db8:80::80"];
const PORT: u16 = 5300;
/// The response timeout. A response from the next machine takes far less, even under load.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) fn main() -> ExitCode {
    e2e::run(1, || {
        let test = || Ok(run(&e2e::standfast()?)?);
        // FRR's programs run as a user of their own.
        Ok(vec![Test::new("clients_are_served_while_nodes_come_and_go", test).needs_root(true)])
    })
}

/// The first fenced code block after this heading of the page.
fn code_block(heading: &str) -> String {
    let after = PAGE.split_once(&format!("\n{heading}\n")).expect("a heading of the page").1;
    let lines = after.lines().skip_while(|line| !line.starts_with("```")).skip(1);
    let lines = lines.take_while(|line| *line != "```");
    lines.flat_map(|line| [line, "\n"]).collect()
}

/// An FRR daemon, started as on Debian but in the foreground.
fn frr(name: &str) -> Subject {
    let config = format!("/run/frr/{name}.conf");
    // As the page advises. Without it, a router briefly has no IPv6 route whenever its paths change.
    let replaces = (name == "zebra").then_some("--v6-rr-semantics");
    let arguments = ["-A", "127.0.0.1", "-f", &config].into_iter().chain(replaces);
    Subject {
        arguments: arguments.map(str::to_owned).collect(),
        config,
        ready: Ready::File(format!("/run/frr/{name}.pid")),
        ..Subject::new(name, format!("/usr/lib/frr/{name}"))
    }
}

/// Starts FRR on a machine, with `config` for `bgpd`.
fn start_frr(cluster: &mut Cluster, number: usize, config: &str) -> Result<(), LabError> {
    cluster.node(number).command("install -d -o frr -g frr /run/frr")?;
    for (name, config) in [("zebra", ""), ("bfdd", ""), ("bgpd", config)] {
        cluster.start(number, &frr(name), config)?;
    }
    Ok(())
}

/// Starts FRR, Standfast and the service on a node.
fn add_node(cluster: &mut Cluster, number: usize, ours: &Subject) -> Result<(), LabError> {
    let own = format!("router-id 198.51.100.{number}");
    start_frr(
        cluster,
        number,
        &code_block("### bgpd on each node").replace("router-id 198.51.100.1", &own),
    )?;
    let machine = cluster.node(number);
    machine.write("/run/healthy", "0")?;
    let tracked = "track_file healthy {\n    file /run/healthy\n}\n\n";
    let config = code_block("### keepalived.conf on each node");
    let config = tracked.to_owned() + &config.replace("track_proxy", "track_file {\n healthy\n }");
    cluster.start(number, ours, &config)?;
    serve(cluster.node(number))
}

/// Starts a service that responds with the node's name. The node has the addresses even before they are announced.
fn serve(machine: &Namespace) -> Result<(), LabError> {
    let name = machine.name().to_owned();
    let served = machine.run(move || {
        for address in ADDRESSES {
            let address: IpAddr = address.parse().map_err(std::io::Error::other)?;
            let (datagrams, streams) =
                (UdpSocket::bind((address, PORT))?, TcpListener::bind((address, PORT))?);
            let (first, second) = (name.clone(), name.clone());
            thread::spawn(move || {
                let mut request = [0; 16];
                while let Ok((_, client)) = datagrams.recv_from(&mut request) {
                    let _ = datagrams.send_to(first.as_bytes(), client);
                }
            });
            thread::spawn(move || {
                for mut client in streams.incoming().flatten() {
                    // Time out on a connection that was rerouted.
                    let _ = client.set_read_timeout(Some(RESPONSE_TIMEOUT));
                    let mut request = [0; 1];
                    let _ = client.read_exact(&mut request);
                    let _ = client.write_all(second.as_bytes());
                }
            });
        }
        Ok(())
    });
    served.map_err(|source| LabError::Io { what: "serve".into(), source })
}

/// Sends one datagram from a new port and returns the response.
fn query_udp(server: SocketAddr) -> Result<String, String> {
    let exchange = || {
        let any: SocketAddr =
            if server.is_ipv4() { ([0; 4], 0).into() } else { ([0; 16], 0).into() };
        let socket = UdpSocket::bind(any)?;
        socket.connect(server)?;
        socket.set_read_timeout(Some(RESPONSE_TIMEOUT / 10))?;
        socket.send(b"?")?;
        let mut response = [0; 16];
        // A response that a stalled machine delays is not lost.
        let received = wait_until(RESPONSE_TIMEOUT, || match socket.recv(&mut response) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => None,
            result => Some(result),
        });
        let length = received.ok_or(ErrorKind::TimedOut)??;
        Ok(String::from_utf8_lossy(&response[..length]).into_owned())
    };
    exchange().map_err(|error: std::io::Error| error.to_string())
}

/// Sends a request over a new connection and returns the response.
fn query_tcp(server: SocketAddr) -> Result<String, String> {
    let exchange = || {
        let mut stream = TcpStream::connect_timeout(&server, RESPONSE_TIMEOUT)?;
        stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
        stream.write_all(b"?")?;
        let mut response = String::new();
        stream.read_to_string(&mut response)?;
        Ok(response)
    };
    exchange().map_err(|error: std::io::Error| error.to_string())
}

/// Clients that send requests without a pause: UDP over IPv4 and IPv6, and TCP.
struct Clients([(&'static str, Visitor); 3]);

impl Clients {
    fn start(lab: &Lab) -> Self {
        let at =
            |index: usize| SocketAddr::new(ADDRESSES[index].parse().expect("an address"), PORT);
        let (four, six) = (at(0), at(1));
        let visitor = |request: fn(SocketAddr) -> Result<String, String>, server| {
            Visitor::start(lab, lab.client(), Duration::ZERO, move || request(server))
        };
        Self([
            ("IPv4 datagrams", visitor(query_udp, four)),
            ("IPv6 datagrams", visitor(query_udp, six)),
            ("connections", visitor(query_tcp, four)),
        ])
    }

    /// Waits until these nodes, and no others, serve all kinds of clients.
    fn wait_only(&self, lab: &Lab, nodes: &[usize]) -> Result<(), LabError> {
        let mut wanted: Vec<String> = nodes.iter().map(|number| format!("n{number}")).collect();
        wanted.sort_unstable();
        for (kind, visitor) in &self.0 {
            wait_for(&format!("{kind}: served by {wanted:?}"), LIMIT, || {
                let mut seen = visitor.next(60, lab.now(), LIMIT).unwrap_or_default();
                seen.sort_unstable();
                seen.dedup();
                (seen == wanted)
                    .then_some(())
                    .ok_or_else(|| format!("{seen:?}, {:?}", visitor.last_error()))
            })?;
        }
        Ok(())
    }

    /// Prints the losses since `since`, and returns the number of lost datagrams.
    fn report_losses(&self, what: &str, since: Duration) -> usize {
        let mut lost = 0;
        for (kind, visitor) in &self.0 {
            let impact = visitor.impact(since);
            let longest = impact.longest.as_millis();
            println!("{what}: {kind}: {} lost, longest wait {longest} ms", impact.failed);
            if *kind != "connections" {
                lost += impact.failed;
            }
        }
        lost
    }
}

fn run(ours: &Subject) -> Result<(), LabError> {
    let programs = ["zebra", "bfdd", "bgpd"].map(frr);
    let subjects: Vec<&Subject> = programs.iter().chain([ours]).collect();
    let mut cluster = Cluster::build(ROUTER, &subjects, false)?;
    let router = cluster.node(ROUTER);
    router.command("ip addr add 198.51.100.254/24 dev eth0")?;
    for setting in [
        "net.ipv4.ip_forward=1",
        "net.ipv6.conf.all.forwarding=1",
        "net.ipv4.fib_multipath_hash_policy=1",
        "net.ipv6.fib_multipath_hash_policy=1",
        // The client is on the same network here, so a redirect would pin it to one node.
        "net.ipv4.conf.all.send_redirects=0",
        "net.ipv4.conf.eth0.send_redirects=0",
    ] {
        router.command(&format!("sysctl -qw {setting}"))?;
    }
    let client = cluster.lab().client();
    client.command("sysctl -qw net.ipv6.conf.eth0.accept_redirects=0")?;
    client.command("ip route add 203.0.113.0/24 via 198.51.100.254")?;
    client.command(&format!("ip route add 2001:db8:80::/64 via 2001:db8:0::{ROUTER}"))?;
    start_frr(&mut cluster, ROUTER, &code_block("### bgpd on the router"))?;

    add_node(&mut cluster, 1, ours)?;
    add_node(&mut cluster, 2, ours)?;
    let clients = Clients::start(cluster.lab());
    clients.wait_only(cluster.lab(), &[1, 2])?;

    let since = cluster.now();
    add_node(&mut cluster, 3, ours)?;
    let lab = cluster.lab();
    clients.wait_only(lab, &NODES)?;
    assert_eq!(clients.report_losses("a node is added", since), 0);

    let since = lab.now();
    cluster.run(1, "handover web")?.assert_exit(0, &[]);
    clients.wait_only(lab, &[2, 3])?;
    assert_eq!(clients.report_losses("a node is drained", since), 0);
    cluster.run(1, "status")?.assert_exit(0, &["WITHDRAWN", "--undo"]);
    cluster.run(1, "handover web --undo")?.assert_exit(0, &[]);
    clients.wait_only(lab, &NODES)?;

    // The restarted role keeps its state, so no router notices.
    let since = lab.now();
    let daemon = cluster.program(1, "keepalived")?;
    let role = *daemon.roles().first().ok_or_else(|| LabError::Missing("the role".into()))?;
    let _ = kill(Pid::from_raw(role), Signal::SIGKILL);
    let again = || daemon.roles().first().filter(|pid| **pid != role).copied();
    cluster.until("the role is started again", again)?;
    clients.wait_only(lab, &NODES)?;
    assert_eq!(clients.report_losses("a role crashes", since), 0);
    let gone = lab.changes().with_entries(|changes| {
        let vip = |address: &str| ADDRESSES.iter().any(|vip| address.starts_with(vip));
        let mut removals =
            changes.iter().filter(|it| it.at >= since && it.node == "n1" && !it.added);
        removals.any(|it| vip(&it.address.to_string()))
    });
    assert!(!gone, "{}", lab.diagnostics());

    // A node that fails its check is withdrawn and gets no requests.
    let since = lab.now();
    lab.write(2, "/run/healthy", "1")?;
    clients.wait_only(lab, &[1, 3])?;
    clients.report_losses("a service fails its check", since);
    lab.write(2, "/run/healthy", "0")?;
    clients.wait_only(lab, &NODES)?;

    // No process is left that could withdraw the route.
    let since = lab.now();
    cluster.program(3, "keepalived")?.kill_tree();
    clients.wait_only(lab, &[1, 2])?;
    clients.report_losses("all of Standfast is killed", since);

    let since = lab.now();
    let (status, _) = cluster
        .program(2, "keepalived")?
        .stop(LIMIT)
        .ok_or_else(|| cluster.timeout_error("Standfast stops on n2"))?;
    assert!(status.success(), "{status}");
    clients.wait_only(lab, &[1])?;
    assert_eq!(clients.report_losses("Standfast is stopped", since), 0);
    for number in [2, 3] {
        cluster.restart(number, "keepalived")?;
    }
    clients.wait_only(cluster.lab(), &NODES)?;

    // After a restart, FRR announces the addresses again.
    let since = cluster.now();
    cluster.program(3, "bgpd")?.kill_tree();
    clients.wait_only(cluster.lab(), &[1, 2])?;
    cluster.run(3, "explain web")?.assert_exit(0, &["bgpd is not running"]);
    cluster.run(3, "explain 2001:db8:80::80")?.assert_exit(0, &["web is "]);
    clients.report_losses("bgpd is killed", since);
    cluster.restart(3, "bgpd")?;
    clients.wait_only(cluster.lab(), &NODES)?;

    let since = cluster.power_off(2)?;
    clients.wait_only(cluster.lab(), &[1, 3])?;
    clients.report_losses("a node is switched off", since);
    Ok(())
}
