//! `server-template` against a real name server (dnsmasq), which `tools/deps test` installs.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::ops::Range;
use std::os::unix::net::{UnixListener, UnixStream};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use control::proxy::{ProxyReply, ProxyRequest, ProxyStatus, SlotShortage};
use haproxy_cfg::model::Config;
use haproxy_cfg::{Memory, Options};
use socket2::{Domain, Socket, Type};
use standfast_proxy_admin::listen::{self, Listeners};
use standfast_proxy_admin::run::{self, Cause, Proxy};

const TIMEOUT: Duration = Duration::from_secs(60);
const SERVICE: &str = "_http._tcp.app.example";

fn wait_until(what: &str, mut is_done: impl FnMut() -> bool) {
    let started = Instant::now();
    while !is_done() {
        assert!(started.elapsed() < TIMEOUT, "timeout: {what}");
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// The address of an instance.
fn ip(number: u32) -> Ipv4Addr {
    Ipv4Addr::from(0x7f4d_0000 + number)
}

/// Serves on all loopback addresses. The response, sent after the whole request, is the address that was connected to.
fn instances() -> u16 {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket");
    socket.bind_device(Some(b"lo")).expect("the loopback interface");
    socket.bind(&SocketAddr::from(([0; 4], 0)).into()).expect("a port");
    socket.listen(4096).expect("a listener");
    let listener = TcpListener::from(socket);
    let port = listener.local_addr().expect("an address").port();
    let serve = |stream: TcpStream| -> io::Result<()> {
        let mut lines = BufReader::new(&stream).lines().map_while(Result::ok);
        let has_body = lines.next().is_some_and(|it| it.starts_with("POST"));
        lines.find(String::is_empty);
        if has_body {
            lines.next();
        }
        write!(&stream, "HTTP/1.0 200 OK\r\n\r\n{}", stream.local_addr()?.ip())
    };
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            std::thread::spawn(move || serve(stream));
        }
    });
    port
}

struct NameServer(Child);

impl Drop for NameServer {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// A name server, the instances, and the settings of a proxy for them.
struct Fixture {
    directory: tempfile::TempDir,
    name_server: Option<NameServer>,
    dns_port: u16,
    instance_port: u16,
    frontend: SocketAddr,
    listeners: Listeners,
}

impl Fixture {
    fn new() -> Self {
        Self {
            directory: tempfile::tempdir().expect("a directory"),
            name_server: None,
            dns_port: testkit::reserve_port(),
            instance_port: instances(),
            frontend: SocketAddr::from(([127, 0, 0, 1], testkit::reserve_port())),
            listeners: Listeners::default(),
        }
    }

    /// Gives `app.example` and [`SERVICE`] these instances. With hundreds of SRV records, the additional records of
    /// dnsmasq 2.90 are invalid, so each target is looked up.
    fn publish(&mut self, numbers: Range<u32>) {
        let (mut hosts, mut services) = (String::new(), String::new());
        for number in numbers {
            let (ip, port) = (ip(number), self.instance_port);
            writeln!(hosts, "{ip} app.example\n{ip} i{number}.example").expect("a string");
            writeln!(services, "srv-host={SERVICE},i{number}.example,{port},0,512")
                .expect("a string");
        }
        self.serve(&hosts, &services);
    }

    /// Restarts the name server with this hosts file and configuration.
    fn serve(&mut self, hosts: &str, lines: &str) {
        let [hosts_file, file] = ["hosts", "conf"].map(|it| self.directory.path().join(it));
        self.name_server = None;
        std::fs::write(&hosts_file, hosts).expect("a file");
        let (port, hosts_file) = (self.dns_port, hosts_file.display());
        let text = format!(
            "port={port}\nlisten-address=127.0.0.1\nbind-interfaces\nno-resolv\nno-hosts\n\
             local=/example/\naddn-hosts={hosts_file}\n{lines}"
        );
        std::fs::write(&file, text).expect("a file");
        let child = Command::new("dnsmasq")
            .env("PATH", format!("{}:/usr/sbin", std::env::var("PATH").unwrap_or_default()))
            .args(["--no-daemon", &format!("--conf-file={}", file.display())])
            .stderr(Stdio::null())
            .spawn()
            .expect("dnsmasq: `tools/deps test` installs dnsmasq-base");
        self.name_server = Some(NameServer(child));
        wait_until("dnsmasq listens", || TcpStream::connect(("127.0.0.1", port)).is_ok());
    }

    /// Puts a relay for UDP alone in front of the name server. Unless the returned code is 0, it becomes the error code of
    /// the responses to the queries that `fails` selects.
    fn relay(&mut self, fails: fn(&[u8]) -> bool) -> Arc<Mutex<u8>> {
        let (relay, code) =
            (UdpSocket::bind("127.0.0.1:0").expect("a port"), Arc::new(Mutex::new(0)));
        let real =
            std::mem::replace(&mut self.dns_port, relay.local_addr().expect("a port").port());
        let error = Arc::clone(&code);
        std::thread::spawn(move || -> io::Result<()> {
            let (upstream, mut buffer) = (UdpSocket::bind("127.0.0.1:0")?, [0; 4096]);
            loop {
                let (length, client) = relay.recv_from(&mut buffer)?;
                let is_selected = fails(&buffer[..length]);
                upstream.send_to(&buffer[..length], ("127.0.0.1", real))?;
                let length = upstream.recv(&mut buffer)?;
                let code = *error.lock().expect("not poisoned");
                if is_selected && code != 0 {
                    (buffer[2], buffer[3]) = (buffer[2] & !2, buffer[3] | code);
                }
                relay.send_to(&buffer[..length], client)?;
            }
        });
        code
    }

    /// In `backend`, `PORT` stands for the port of the instances. `state` is the content of the state file.
    fn config(&self, resolvers: &str, backend: &str, state: &str) -> Config {
        let text = format!(
            "global\n nbthread 2\n server-state-file /state\n\
             resolvers dns\n nameserver n 127.0.0.1:{}\n timeout resolve 100ms\n timeout retry 500ms\n \
             hold timeout 1h\n hold other 1h\n {resolvers}\n\
             listen app\n mode http\n bind {}\n balance roundrobin\n retries 0\n timeout client 1m\n \
             timeout server 1m\n timeout connect 1m\n load-server-state-from-file global\n \
             default-server resolvers dns resolve-prefer ipv4 inter 1m\n {}\n",
            self.dns_port,
            self.frontend,
            backend.replace("PORT", &self.instance_port.to_string())
        );
        let files = Memory::new().with("/cfg", text).with("/state", state);
        let loaded = haproxy_cfg::load(&["/cfg".into()], &Options::default(), &files);
        loaded.config.unwrap_or_else(|| panic!("{:?}", loaded.findings))
    }

    fn start(&mut self, resolvers: &str, backend: &str) -> Proxy {
        self.start_with(self.config(resolvers, backend, "1\n"), None)
    }

    fn start_with(&mut self, config: Config, states: Option<String>) -> Proxy {
        self.listeners = listen::bind(&config).expect("the port is free");
        let options = run::Options { maxconn: 100, quiet: true, states, ..run::Options::default() };
        Proxy::start(config, options, self.listeners.clone()).expect("a proxy")
    }

    fn reload(&self, proxy: &Proxy, resolvers: &str, backend: &str) {
        let config = self.config(resolvers, backend, "1\n");
        proxy.reload(config, self.listeners.clone(), None, Cause::Reload).expect("a reload");
    }

    /// Moves the frontend, so that another proxy can start.
    fn next_frontend(&mut self) {
        self.frontend.set_port(testkit::reserve_port());
    }

    fn ask(&self, proxy: &Proxy, request: &ProxyRequest) -> ProxyReply {
        let path = self.directory.path().join(format!("proxy-{}", self.frontend.port()));
        if !path.exists() {
            proxy.serve_watchers(UnixListener::bind(&path).expect("a socket")).expect("a thread");
        }
        let mut stream = UnixStream::connect(path).expect("the socket is reachable");
        stream.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
        writeln!(stream, "{}", serde_json::to_string(request).expect("JSON"))
            .expect("the write succeeds");
        let line = BufReader::new(stream).lines().next().expect("a line").expect("a reply");
        serde_json::from_str(&line).expect("a reply")
    }

    fn status(&self, proxy: &Proxy) -> ProxyStatus {
        match self.ask(proxy, &ProxyRequest::Status) {
            ProxyReply::Status(status) => status,
            other => panic!("{other:?}"),
        }
    }
}

fn send(to: SocketAddr, head: &str) -> TcpStream {
    let mut client = TcpStream::connect(to).expect("the socket is reachable");
    client.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
    client.write_all(format!("{head}\r\n\r\n").as_bytes()).expect("the write succeeds");
    client
}

/// The instance that has responded.
fn response(mut client: TcpStream) -> Ipv4Addr {
    let mut text = String::new();
    client.read_to_string(&mut text).expect("a response");
    text.rsplit('\n').next().and_then(|it| it.parse().ok()).unwrap_or_else(|| panic!("{text}"))
}

fn get(to: SocketAddr) -> Ipv4Addr {
    response(send(to, "GET / HTTP/1.0"))
}

fn command(proxy: &Proxy, command: &str) -> String {
    let (mut ours, theirs) = UnixStream::pair().expect("sockets");
    proxy.serve_api_client(theirs);
    writeln!(ours, "{command}").expect("the socket is reachable");
    ours.shutdown(Shutdown::Write).expect("the socket is reachable");
    io::read_to_string(ours).expect("a response")
}

fn names(proxy: &Proxy) -> Vec<String> {
    proxy.generation().servers().map(|it| it.config.name.to_string()).collect()
}

/// Waits until the servers are exactly these instances.
fn expect(proxy: &Proxy, numbers: Range<u32>) {
    let wanted: BTreeSet<_> = numbers.clone().map(|it| Some(ip(it).into())).collect();
    wait_until(&format!("instances {numbers:?}"), || {
        let generation = proxy.generation();
        let all = generation.servers().map(|it| it.address().map(|at| at.ip()));
        all.collect::<BTreeSet<_>>() == wanted
    });
}

/// Waits until the name server has been queried a few more times.
fn wait_for_rounds(proxy: &Proxy) {
    let sent = || {
        let text = command(proxy, "show resolvers");
        let count = text.lines().find_map(|it| it.trim().strip_prefix("sent:"));
        count.expect("a counter").trim().parse::<u64>().expect("a number")
    };
    let before = sent();
    wait_until("more queries", || sent() >= before + 3);
}

fn grows_and_shrinks_under_load(name: &str) {
    let mut fixture = Fixture::new();
    fixture.publish(1..2);
    let line = format!("server-template web {name} check");
    let proxy = fixture.start("", &line);
    expect(&proxy, 1..2);
    let (to, stops, served) = (fixture.frontend, Arc::new(AtomicBool::new(false)), Arc::default());
    let served: Arc<Mutex<BTreeSet<Ipv4Addr>>> = served;
    let clients = [(); 3].map(|()| {
        let (stops, served) = (Arc::clone(&stops), Arc::clone(&served));
        std::thread::spawn(move || {
            while !stops.load(Relaxed) {
                let instance = get(to);
                served.lock().expect("not poisoned").insert(instance);
            }
        })
    });
    for (numbers, generations) in [(1..1001, 1), (500..1500, 2), (2000..2001, 2)] {
        let before = proxy.generation().id;
        fixture.publish(numbers.clone());
        expect(&proxy, numbers.clone());
        // Servers that were busy are deleted later, one generation for each round.
        let made = proxy.generation().id - before;
        assert!(made >= generations && made < 100, "{made} generations");
        fixture.reload(&proxy, "", &line);
        wait_until("each instance serves", || {
            let served = served.lock().expect("not poisoned");
            clients.iter().any(JoinHandle::is_finished)
                || numbers.clone().all(|it| served.contains(&ip(it)))
        });
    }
    stops.store(true, Relaxed);
    for client in clients {
        client.join().expect("no request fails");
    }
    proxy.soft_stop();
}

#[test]
fn a_records_grow_to_a_thousand_and_shrink_without_a_failed_request() {
    grows_and_shrinks_under_load("app.example:PORT");
}

#[test]
fn srv_records_grow_to_a_thousand_and_shrink_without_a_failed_request() {
    grows_and_shrinks_under_load(SERVICE);
}

#[test]
fn a_removed_server_finishes_its_requests_and_gets_no_new_ones() {
    let mut fixture = Fixture::new();
    fixture.publish(1..2);
    let line = "server-template web app.example:PORT check on-marked-down shutdown-sessions";
    let proxy = fixture.start("", line);
    expect(&proxy, 1..2);
    let mut slow = send(fixture.frontend, "POST / HTTP/1.0\r\ncontent-length: 1");
    wait_until("the request runs", || fixture.status(&proxy).backends[0].servers[0].sessions == 1);
    fixture.publish(2..3);
    expect(&proxy, 1..3);
    wait_for_rounds(&proxy);
    assert_eq!(names(&proxy), ["web-127.77.0.1", "web-127.77.0.2"]);
    assert_eq!([(); 4].map(|()| get(fixture.frontend)), [ip(2); 4]);
    assert!(command(&proxy, "del server app/web-127.77.0.1").contains("follows a DNS record"));
    let moved = command(&proxy, "set server app/web-127.77.0.2 addr 127.77.0.9");
    assert!(moved.contains("follows a DNS record"), "{moved}");
    slow.write_all(b"\n").expect("the write succeeds");
    assert_eq!(response(slow), ip(1));
    expect(&proxy, 2..3);
}

#[test]
fn srv_records_give_ports_weights_and_addresses_that_may_change() {
    let mut fixture = Fixture::new();
    let services = |weight| {
        format!(
            "host-record=b.example,2001:db8::2\nsrv-host={SERVICE},a.example,81,0,{weight}\n\
             srv-host={SERVICE},a.example,82,0,256\nsrv-host={SERVICE},b.example,81,0,0\n\
             srv-host={SERVICE},missing.example,81,0,1\n"
        )
    };
    fixture.serve("203.0.113.1 a.example", &services(2560));
    let line = format!("server-template web {SERVICE}");
    let proxy = fixture.start("", &format!("{line}\nglobal\n dns-accept-family ipv4,ipv6"));
    let servers = |fixture: &Fixture| -> Vec<_> {
        let all = fixture.status(&proxy).backends.remove(0).servers;
        all.iter().map(|it| format!("{} {} {}", it.name, it.address, it.weight)).collect()
    };
    let expected = |ip: &str, weight| {
        [
            format!("web-a.example:81 {ip}:81 {weight}"),
            format!("web-a.example:82 {ip}:82 1"),
            "web-b.example:81 [2001:db8::2]:81 0".to_owned(),
        ]
    };
    wait_until("the first records", || servers(&fixture) == expected("203.0.113.1", 10));
    fixture.serve("203.0.113.2 a.example", &services(768));
    wait_until("the new records", || servers(&fixture) == expected("203.0.113.2", 3));
    let changes = fixture.ask(&proxy, &ProxyRequest::RuntimeChanges);
    assert!(matches!(&changes, ProxyReply::RuntimeChanges { changes, .. } if changes.is_empty()));
}

#[test]
fn servers_outlast_an_outage_a_reload_and_a_restart_until_hold_ends() {
    for name in ["app.example:PORT", SERVICE] {
        let mut fixture = Fixture::new();
        fixture.publish(1..4);
        let line = format!("server-template web {name}");
        let quick = "resolve_retries 1\n timeout retry 50ms";
        let proxy = fixture.start("", &line);
        expect(&proxy, 1..4);
        let before = names(&proxy);
        fixture.name_server = None;
        fixture.reload(&proxy, quick, &line);
        wait_for_rounds(&proxy);
        assert_eq!(names(&proxy), before);

        command(&proxy, &format!("disable server app/{}", before[0]));
        let (sender, reports) = std::sync::mpsc::channel();
        proxy.start_state_reports(move |it| drop(sender.send(it.to_owned()))).expect("a thread");
        let states = reports.recv_timeout(TIMEOUT).expect("a report");
        let file = command(&proxy, "show servers state");
        for (file, states) in [("1\n", Some(states)), (&*file, None)] {
            fixture.next_frontend();
            let next = fixture.start_with(fixture.config(quick, &line, file), states);
            assert_eq!(names(&next), before);
            let served: BTreeSet<_> = (0..4).map(|_| get(fixture.frontend)).collect();
            assert_eq!(served, [ip(2), ip(3)].into());
            fixture.reload(&next, &format!("{quick}\n hold timeout 100ms"), &line);
            expect(&next, 0..0);
            assert_eq!(fixture.status(&next).backends[0].state, "DOWN");
            next.soft_stop();
        }
        fixture.publish(3..5);
        expect(&proxy, 3..5);
        proxy.soft_stop();
    }
}

#[test]
fn errors_and_truncated_responses_remove_no_server() {
    let mut fixture = Fixture::new();
    fixture.publish(1..100);
    let line = format!("server-template web {SERVICE}");
    let proxy = fixture.start("", &line);
    expect(&proxy, 1..100);
    let code = fixture.relay(|_| true);
    fixture.reload(&proxy, "hold refused 1h\n hold nx 1h", &line);
    // Truncated, SERVFAIL, NXDOMAIN, REFUSED.
    for rcode in [0, 2, 3, 5] {
        *code.lock().expect("not poisoned") = rcode;
        wait_for_rounds(&proxy);
        assert_eq!(names(&proxy).len(), 99, "{rcode}");
    }
    fixture.reload(&proxy, "hold refused 10ms", &line);
    expect(&proxy, 0..0);
}

#[test]
fn an_error_for_the_family_in_use_does_not_switch_to_the_other() {
    let mut fixture = Fixture::new();
    fixture.serve("127.77.0.1 app.example\n2001:db8::1 app.example", "");
    let code = fixture.relay(|query| query.windows(6).any(|it| it == b"e\0\0\x01\0\x01"));
    let lines = "server-template web app.example:PORT\nglobal\n dns-accept-family ipv4,ipv6";
    let proxy = fixture.start("", lines);
    expect(&proxy, 1..2);
    wait_for_rounds(&proxy);
    // SERVFAIL for A records.
    *code.lock().expect("not poisoned") = 2;
    (0..3).for_each(|_| wait_for_rounds(&proxy));
    assert_eq!(names(&proxy), ["web-127.77.0.1"]);
}

#[test]
fn too_few_slots_are_reported_until_that_ends() {
    let mut fixture = Fixture::new();
    fixture.publish(1..8);
    let slots = |count| {
        format!(
            "default-server init-addr none\n server-template s {count} app.example:PORT\n \
             server one {SERVICE}"
        )
    };
    let proxy = fixture.start("", &slots(5));
    let expect = |fixture: &Fixture, wanted: &[&str]| {
        wait_until(&format!("{wanted:?}"), || {
            fixture
                .status(&proxy)
                .slot_shortages
                .iter()
                .map(SlotShortage::what)
                .eq(wanted.iter().copied())
        });
    };
    expect(&fixture, &["2 of 7 instances get no traffic"]);
    fixture.publish(1..6);
    expect(&fixture, &[]);
    fixture.reload(&proxy, "", &slots(4));
    expect(&fixture, &["1 of 5 instances gets no traffic"]);
    let started = Instant::now();
    fixture.reload(&proxy, "", "server-template s app.example:PORT");
    let has_timed_out = started.elapsed() >= Duration::from_secs(2);
    assert!(names(&proxy).len() == 5 || has_timed_out, "the reload waits for the records");
    expect(&fixture, &[]);
}
