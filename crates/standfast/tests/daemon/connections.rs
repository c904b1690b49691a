//! Open connections when the virtual IP moves without a group: a grace period, resets while the address is still there,
//! and closed server connections after any loss of it.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{IpAddr, TcpListener, TcpStream};

use lab::journal::wait_until;
use nix::sys::signal::Signal;

use crate::Test;
use crate::stage::{ChildGuard, LIMIT, Stage, VIP, send, slow_config, text, until};

pub(crate) const TESTS: &[Test] = &[
    ("a_handover_resets_clients", a_handover_resets_clients),
    ("a_handover_with_a_vmac_resets_clients", a_handover_with_a_vmac_resets_clients),
    ("a_stop_resets_clients", a_stop_resets_clients),
    ("preemption_resets_clients", preemption_resets_clients),
    ("a_fault_resets_clients", a_fault_resets_clients),
    ("a_handover_waits_for_a_request", a_handover_waits_for_a_request),
    ("a_stop_waits_for_a_request", a_stop_waits_for_a_request),
    ("a_stopped_proxy_waits_for_a_request", a_stopped_proxy_waits_for_a_request),
    ("a_cancelled_handover_resets_no_client", a_cancelled_handover_resets_no_client),
    ("an_address_that_stays_resets_no_client", an_address_that_stays_resets_no_client),
    ("a_crash_and_dont_release_reset_no_client", a_crash_and_dont_release_reset_no_client),
    ("a_pulled_cable_resets_no_client", a_pulled_cable_resets_no_client),
    (
        "the_proxy_closes_connections_of_a_lost_address",
        the_proxy_closes_connections_of_a_lost_address,
    ),
    ("a_former_worker_is_reached", a_former_worker_is_reached),
];

/// The port of a program on the node.
const LOCAL: u16 = 7000;
/// The proxy's ports. Its server is on the node too.
const TCP: u16 = 5432;
const HTTP: u16 = 80;

const PROXY: &str = "\
global
    nbthread 1
    chroot /run
defaults
    timeout connect 20s
    timeout client 1h
    timeout server 1h
listen db
    bind :5432
    server s 127.0.0.1:7000
listen web
    mode http
    bind :80
    http-request return status 200 if { path / }
    server s 127.0.0.1:7000
";

/// A connection from the lab's client to the program on n1, directly or through the proxy.
struct Connection {
    client: TcpStream,
    server: TcpStream,
}

impl Connection {
    fn open(stage: &Stage, program: &TcpListener, ip: IpAddr, port: u16) -> Self {
        let mut connection = Self { client: connect(stage, ip, port), server: accept(program) };
        connection.expect_open();
        connection
    }

    #[track_caller]
    fn expect_open(&mut self) {
        self.client.write_all(b"?").expect("the client's side is open");
        self.server.read_exact(&mut [0]).expect("the request");
        self.server.write_all(b"!").expect("the server's side is open");
        self.client.read_exact(&mut [0]).expect("the response");
    }

    /// Asserts that both sides see the connection end although they send nothing.
    #[track_caller]
    fn expect_closed(mut self) {
        expect_end(&mut self.client);
        expect_end(&mut self.server);
    }
}

#[track_caller]
fn expect_end(stream: &mut TcpStream) {
    let read = stream.read(&mut [0]).map_err(|error| error.kind());
    let has_ended =
        matches!(read, Ok(0) | Err(ErrorKind::ConnectionReset | ErrorKind::ConnectionAborted));
    assert!(has_ended, "{read:?}");
}

fn listen(stage: &Stage) -> TcpListener {
    let listener = stage.lab.node(1).run(|| TcpListener::bind(("0.0.0.0", LOCAL))).expect("a port");
    listener.set_nonblocking(true).expect("a socket");
    listener
}

fn accept(program: &TcpListener) -> TcpStream {
    let (server, _) = until("a connection", || program.accept().ok());
    server.set_read_timeout(Some(LIMIT)).expect("a socket");
    server
}

fn connect(stage: &Stage, ip: IpAddr, port: u16) -> TcpStream {
    let attempt = || stage.lab.client().run(move || TcpStream::connect((ip, port))).ok();
    let client = until("the node listens", attempt);
    client.set_read_timeout(Some(LIMIT)).expect("a socket");
    client
}

fn read_head(stream: &mut TcpStream) -> String {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        let mut byte = [0];
        stream.read_exact(&mut byte).expect("a head");
        head.extend(byte);
    }
    text(&head).to_lowercase()
}

fn start_proxy(stage: &Stage) -> ChildGuard {
    stage.write("/run/haproxy.cfg", PROXY);
    ChildGuard(stage.spawn("haproxy", &["-W", "-db", "-f", "/run/haproxy.cfg"], &[]))
}

fn pid(process: &ChildGuard) -> i32 {
    process.0.id().cast_signed()
}

/// A configuration with these lines in its instance.
fn config_with(lines: &str) -> String {
    slow_config().replace("    state BACKUP\n", &format!("    state BACKUP\n    {lines}\n"))
}

/// Starts n1 as MASTER and n2 as BACKUP.
fn start_pair(stage: &mut Stage, config: &str) {
    stage.start(config);
    start_backup(stage, config);
}

fn start_backup(stage: &mut Stage, config: &str) {
    stage.start_second(&config.replace("priority 200", "priority 100"));
    stage.wait_advert();
}

fn hand_over(stage: &Stage) -> Result<String, String> {
    let output = stage.run("standfast", &["handover", "A"]);
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}

/// After `moves`, the connections of the virtual IP are closed on both sides, but not those of the node's own address.
fn expect_resets(stage: &mut Stage, moves: impl FnOnce(&mut Stage)) {
    let (program, _proxy) = (listen(stage), start_proxy(stage));
    let own = IpAddr::from([198, 51, 100, 1]);
    let affected = [LOCAL, TCP].map(|port| Connection::open(stage, &program, VIP, port));
    let others = [LOCAL, TCP].map(|port| Connection::open(stage, &program, own, port));
    moves(stage);
    stage.wait_no_vip();
    affected.into_iter().for_each(Connection::expect_closed);
    others.into_iter().for_each(|mut connection| connection.expect_open());
}

fn a_handover_resets_clients(stage: &mut Stage) {
    start_pair(stage, &slow_config());
    expect_resets(stage, |stage| drop(hand_over(stage).unwrap()));
    stage.wait_line("(A) closed 2 connection(s)");
}

fn a_handover_with_a_vmac_resets_clients(stage: &mut Stage) {
    start_pair(stage, &config_with("use_vmac"));
    expect_resets(stage, |stage| drop(hand_over(stage).unwrap()));
}

fn a_stop_resets_clients(stage: &mut Stage) {
    stage.start(&slow_config());
    expect_resets(stage, |stage| assert_eq!(stage.stop(), 0));
}

fn preemption_resets_clients(stage: &mut Stage) {
    stage.start(&slow_config());
    let better = slow_config().replace("priority 200", "priority 250");
    expect_resets(stage, |stage| stage.start_second(&better));
}

fn a_fault_resets_clients(stage: &mut Stage) {
    stage.write("/run/value", "0\n");
    let file = "track_file value {\n    file /run/value\n    weight 0\n}\n";
    stage.start(&format!("{file}{}", config_with("track_file {\n value\n }")));
    expect_resets(stage, |stage| stage.write("/run/value", "1\n"));
}

/// A request that is in flight when `start_move` is called gets its response, and the address moves afterwards.
fn expect_grace<T>(stage: &Stage, start_move: impl FnOnce() -> T) -> T {
    let (program, mut client) = (listen(stage), connect(stage, VIP, HTTP));
    client.write_all(b"GET /slow HTTP/1.1\r\nhost: a\r\n\r\n").unwrap();
    let mut server = accept(&program);
    read_head(&mut server);
    let mut busy = connect(stage, VIP, HTTP);
    let started = start_move();
    let is_moved = || {
        busy.write_all(b"GET / HTTP/1.1\r\nhost: a\r\n\r\n").unwrap();
        read_head(&mut busy).contains("connection: close").then_some(())
    };
    wait_until(LIMIT, is_moved).expect("the proxy asks clients to reconnect");
    server.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").unwrap();
    let head = read_head(&mut client);
    assert!(head.starts_with("http/1.1 200") && head.contains("connection: close"), "{head}");
    drop((client, busy));
    stage.wait_no_vip();
    assert!(stage.lab.holds(2, VIP));
    started
}

fn a_handover_waits_for_a_request(stage: &mut Stage) {
    start_pair(stage, &slow_config());
    let _proxy = start_proxy(stage);
    let mut command =
        expect_grace(stage, || ChildGuard(stage.spawn("standfast", &["handover", "A"], &[])));
    assert!(until("the command exits", || command.0.try_wait().unwrap()).success());
}

fn a_stop_waits_for_a_request(stage: &mut Stage) {
    start_pair(stage, &slow_config());
    let _proxy = start_proxy(stage);
    expect_grace(stage, || stage.daemon().signal(Signal::SIGTERM));
    assert_eq!(stage.exit_status(), 0);
}

/// The idle connection makes the stop last longer than the proxy would wait for an unresponsive daemon.
fn a_stopped_proxy_waits_for_a_request(stage: &mut Stage) {
    let mut proxy = start_proxy(stage);
    stage.start(&config_with("track_proxy"));
    start_backup(stage, &slow_config());
    let mut idle = connect(stage, VIP, HTTP);
    expect_grace(stage, || send(pid(&proxy), Signal::SIGTERM));
    expect_end(&mut idle);
    let status = until("the proxy ends", || proxy.0.try_wait().unwrap());
    assert!(status.success(), "{status}");
    assert_eq!(stage.lines("the proxy is stopping: handing over first"), 1);
    stage.wait_line("(A) closed 1 connection(s)");
}

fn a_cancelled_handover_resets_no_client(stage: &mut Stage) {
    stage.start(&slow_config());
    let (program, _proxy) = (listen(stage), start_proxy(stage));
    let mut connections = [LOCAL, TCP].map(|port| Connection::open(stage, &program, VIP, port));
    let error = hand_over(stage).unwrap_err();
    assert!(error.contains("stays MASTER"), "{error}");
    connections.iter_mut().for_each(Connection::expect_open);
    let keeps_alive = || {
        let mut client = connect(stage, VIP, HTTP);
        client.write_all(b"GET / HTTP/1.1\r\nhost: a\r\n\r\n").unwrap();
        (!read_head(&mut client).contains("connection: close")).then_some(())
    };
    until("keep-alive is back", keeps_alive);
}

/// As with direct routing.
fn an_address_that_stays_resets_no_client(stage: &mut Stage) {
    stage.start(&slow_config());
    stage.lab.node(1).command(&format!("ip addr add {VIP}/32 dev lo")).unwrap();
    let mut connection = Connection::open(stage, &listen(stage), VIP, LOCAL);
    assert_eq!(stage.stop(), 0);
    connection.expect_open();
}

fn a_crash_and_dont_release_reset_no_client(stage: &mut Stage) {
    stage.launch(&slow_config(), &["--dont-release-vrrp"]);
    stage.wait_vip();
    let mut connection = Connection::open(stage, &listen(stage), VIP, LOCAL);
    let role = stage.wait_role(None);
    send(role, Signal::SIGKILL);
    stage.wait_role(Some(role));
    stage.wait_advert();
    connection.expect_open();
    assert_eq!(stage.stop(), 0);
    connection.expect_open();
}

/// No reset could arrive, and the address may be back soon.
fn a_pulled_cable_resets_no_client(stage: &mut Stage) {
    stage.start(&slow_config());
    let mut connection = Connection::open(stage, &listen(stage), VIP, LOCAL);
    stage.lab.pull(1, 0).unwrap();
    stage.wait_no_vip();
    stage.lab.plug(1, 0).unwrap();
    until("the address returns", || stage.lab.holds(1, VIP));
    connection.expect_open();
}

/// There is no daemon, and the worker is in a `chroot`.
fn the_proxy_closes_connections_of_a_lost_address(stage: &mut Stage) {
    let ip = |line: &str| drop(stage.lab.node(1).command(&format!("ip addr {line}")).unwrap());
    let (program, _proxy) = (listen(stage), start_proxy(stage));
    let [mut lost, mut returned, mut moved] = [100, 101, 102].map(|host| {
        ip(&format!("add 198.51.100.{host}/32 dev eth0"));
        Connection::open(stage, &program, [198, 51, 100, host].into(), TCP)
    });
    ip("add 198.51.100.102/32 dev lo");
    ip("del 198.51.100.102/32 dev eth0");
    ip("del 198.51.100.101/32 dev eth0");
    ip("add 198.51.100.101/32 dev eth0");
    ip("del 198.51.100.100/32 dev eth0");
    expect_end(&mut lost.server);
    returned.expect_open();
    moved.expect_open();
}

/// A reload that changes the number of threads starts another worker. The former one must be kept until its client has
/// finished, although the master got SIGTERM.
fn a_former_worker_is_reached(stage: &mut Stage) {
    let proxy = start_proxy(stage);
    stage.start(&config_with("track_proxy"));
    start_backup(stage, &slow_config());
    let mut connection = Connection::open(stage, &listen(stage), VIP, TCP);
    let reloaded = PROXY.replace("nbthread 1", "nbthread 2").replace("status 200", "status 204");
    stage.write("/run/haproxy.cfg", &reloaded);
    send(pid(&proxy), Signal::SIGUSR2);
    let response_has = |wanted: &str| {
        let mut client = connect(stage, VIP, HTTP);
        client.write_all(b"GET / HTTP/1.1\r\nhost: a\r\n\r\n").unwrap();
        let head = read_head(&mut client);
        (head.starts_with("http/1.1 204") && head.contains(wanted)).then_some(())
    };
    until("the new worker serves", || response_has(""));
    let is_known = || text(&stage.run("standfast", &["timeline"]).stdout).contains("reloaded");
    until("the master has finished the reload", is_known);
    send(pid(&proxy), Signal::SIGTERM);
    wait_until(LIMIT, || response_has("connection: close")).expect("the address is leaving");
    connection.expect_open();
    connection.expect_closed();
}
