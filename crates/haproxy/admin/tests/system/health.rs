//! Checks against well-behaved and hostile servers on loopback. What is sent and what is logged are
//! those of Debian's HAProxy 2.6.12 with the same configuration and the same servers.

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use haproxy_cfg::{Memory, Options};
use proxy_core::state::health;
use standfast_proxy_admin::checks::Checks;
use standfast_proxy_admin::state::Generation;

/// The responses for each connection to a server. `None` closes the connection.
type Script = fn() -> Vec<Option<&'static [u8]>>;

/// A server that sends each response after receiving something. With `greet` it sends the first one at once.
struct Server {
    port: u16,
    received: Arc<Mutex<Vec<Vec<u8>>>>,
}

impl Server {
    fn start(greet: bool, script: Script) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let port = listener.local_addr().expect("an address").port();
        let received = Arc::<Mutex<Vec<Vec<u8>>>>::default();
        let all = Arc::clone(&received);
        std::thread::spawn(move || {
            for (number, stream) in listener.incoming().flatten().enumerate() {
                let all = Arc::clone(&all);
                all.lock().expect("not poisoned").push(Vec::new());
                std::thread::spawn(move || serve(stream, greet, &script(), &all, number));
            }
        });
        Self { port, received }
    }

    fn received(&self, connection: usize) -> String {
        let all = self.received.lock().expect("not poisoned");
        all.get(connection).map_or_else(String::new, |bytes| bytes.escape_ascii().to_string())
    }
}

fn serve(
    mut stream: TcpStream,
    greet: bool,
    responses: &[Option<&'static [u8]>],
    all: &Mutex<Vec<Vec<u8>>>,
    number: usize,
) {
    stream.set_read_timeout(Some(Duration::from_secs(30))).expect("a timeout");
    let listen = |stream: &mut TcpStream| {
        let mut buffer = [0; 4096];
        let length = stream.read(&mut buffer).unwrap_or(0);
        all.lock().expect("not poisoned")[number].extend_from_slice(&buffer[..length]);
        length > 0
    };
    for (turn, response) in responses.iter().enumerate() {
        if (turn > 0 || !greet) && !listen(&mut stream) {
            return;
        }
        match response {
            Some(bytes) if stream.write_all(bytes).is_ok() => {}
            _ => return,
        }
    }
    while listen(&mut stream) {}
}

/// A running configuration and its log.
struct Fixture {
    checks: Option<Checks>,
    generation: Arc<Generation>,
    log: UdpSocket,
    lines: Vec<String>,
}

impl Fixture {
    fn start(text: &str) -> Self {
        let log = UdpSocket::bind("127.0.0.1:0").expect("a port");
        log.set_read_timeout(Some(Duration::from_millis(100))).expect("a timeout");
        let port = log.local_addr().expect("an address").port();
        let text = format!(
            "global\n log 127.0.0.1:{port} local2\n external-check\n insecure-fork-wanted\ndefaults\n log global\n mode http\n \
             timeout connect 1s\n timeout server 1s\n timeout client 1s\n option log-health-checks\n{text}"
        );
        let file = PathBuf::from("/haproxy.cfg");
        let files = Memory::new().with(&file, text.as_bytes());
        let loaded = haproxy_cfg::load(&[file], &Options::default(), &files);
        let logged = loaded.lines(1);
        let config = Arc::new(loaded.config.unwrap_or_else(|| panic!("{logged}")));
        let process = Arc::new(standfast_proxy_admin::new_process());
        process.logger.configure(&config);
        let generation = Arc::new(Generation::new(config, process, None, 1));
        let checks = Checks::start().expect("a thread");
        checks.follow(Arc::clone(&generation));
        Self { checks: Some(checks), generation, log, lines: Vec::new() }
    }

    /// Waits for a line with this text, and returns it from there on.
    fn line(&mut self, wanted: &str) -> String {
        let until = Instant::now() + Duration::from_secs(30);
        loop {
            if let Some(line) = self.lines.iter().find_map(|line| Some(&line[line.find(wanted)?..]))
            {
                return line.to_owned();
            }
            assert!(Instant::now() < until, "no line with {wanted:?} among {:#?}", self.lines);
            let mut buffer = [0; 4096];
            if let Ok(length) = self.log.recv(&mut buffer) {
                self.lines.push(String::from_utf8_lossy(&buffer[..length]).trim_end().to_owned());
            }
        }
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        drop(self.checks.take());
    }
}

struct Case {
    name: &'static str,
    /// Lines of the backend. The next field has the options of the server line.
    lines: &'static str,
    words: &'static str,
    greet: bool,
    script: Script,
    /// What the server receives on its first connection.
    receives: &'static str,
    /// The log line, from `succeeded` or `failed` to the duration.
    logged_text: &'static str,
}

const OK: &[u8] = b"HTTP/1.0 200 OK\r\n\r\n";
const BAR: &[u8] = b"HTTP/1.1 200 OK\r\ncontent-length: 3\r\n\r\nbar";
const PLAIN: &str = r"OPTIONS / HTTP/1.0\r\n\r\n";

macro_rules! case {
    ($name:literal, $lines:literal, $words:literal, $greet:literal, [$($answer:expr),*], $receives:expr, $logged_text:expr) => {
        Case {
            name: $name,
            lines: $lines,
            words: $words,
            greet: $greet,
            script: || vec![$($answer),*],
            receives: $receives,
            logged_text: $logged_text,
        }
    };
}

fn run(cases: &[Case]) {
    let servers: Vec<_> = cases.iter().map(|it| Server::start(it.greet, it.script)).collect();
    // The interval is also the timeout of a check, which a busy machine must not reach.
    let backends: String = cases
        .iter()
        .zip(&servers)
        .map(|(it, server)| {
            let lines = it.lines.replace(';', "\n ");
            let port = server.port;
            format!(
                "backend {}\n {lines}\n server s1 127.0.0.1:{port} check inter 2s {}\n",
                it.name, it.words
            )
        })
        .collect();
    let mut fixture = Fixture::start(&backends);
    for (it, server) in cases.iter().zip(&servers) {
        let line = fixture.line(&format!("Health check for server {}/s1 ", it.name));
        let logged = line.split_once("/s1 ").map_or("", |(_, logged)| logged);
        let logged = logged.split(", check duration").next().unwrap_or_default();
        assert_eq!(logged, it.logged_text, "{}: the log", it.name);
        // A ClientHello differs each time.
        if it.name != "notls" {
            assert_eq!(server.received(0), it.receives, "{}: what the server receives", it.name);
        }
    }
}

#[test]
fn http_checks_match_haproxy() {
    run(&[
        case!(
            "plain",
            "option httpchk",
            "",
            false,
            [Some(OK)],
            PLAIN,
            "succeeded, reason: Layer7 check passed, code: 200"
        ),
        case!(
            "send",
            "option httpchk GET /x HTTP/1.1;http-check send hdr Host a.b body hello",
            "",
            false,
            [Some(b"HTTP/1.1 500 Internal Server Error\r\n\r\n")],
            r"GET /x HTTP/1.1\r\nhost: a.b\r\ncontent-length: 5\r\nconnection: close\r\n\r\nhello",
            "failed, reason: Layer7 wrong status, code: 500, info: \"Internal Server Error\""
        ),
        case!(
            "garbage",
            "option httpchk",
            "",
            false,
            [Some(b"garbage here\r\n\r\n")],
            PLAIN,
            "failed, reason: Layer7 invalid response"
        ),
        case!(
            "closed",
            "option httpchk",
            "",
            false,
            [None],
            PLAIN,
            "failed, reason: Layer7 invalid response"
        ),
        case!("late", "option httpchk", "", false, [], PLAIN, "failed, reason: Layer7 timeout"),
        case!(
            "string",
            "option httpchk;http-check expect string bar",
            "",
            false,
            [Some(BAR)],
            PLAIN,
            "succeeded, reason: Layer7 check passed, code: 200"
        ),
        case!(
            "nostring",
            "option httpchk;http-check expect string foo",
            "",
            false,
            [Some(BAR)],
            PLAIN,
            "failed, reason: Layer7 invalid response, info: \"HTTP content check did not match\""
        ),
        case!(
            "unwanted",
            "option httpchk;http-check expect ! string bar",
            "",
            false,
            [Some(BAR)],
            PLAIN,
            "failed, reason: Layer7 invalid response, info: \"HTTP check matched unwanted content\""
        ),
        case!(
            "comment",
            "option httpchk;http-check expect comment zz status 200-299,301",
            "",
            false,
            [Some(b"HTTP/1.1 404 Nope\r\ncontent-length: 0\r\n\r\n")],
            PLAIN,
            "failed, reason: Layer7 wrong status, code: 404, info: \"Nope comment: zz\""
        ),
        case!(
            "away",
            "option httpchk;http-check disable-on-404",
            "",
            false,
            [Some(b"HTTP/1.1 404 Not Found\r\n\r\n")],
            PLAIN,
            "conditionally succeeded, reason: Layer7 check conditionally passed, code: 404"
        ),
        case!(
            "post",
            "option httpchk;http-check send meth POST uri /x ver HTTP/1.1 hdr X-A B",
            "",
            false,
            [Some(OK)],
            r"POST /x HTTP/1.1\r\nx-a: B\r\ncontent-length: 0\r\nconnection: close\r\n\r\n",
            "succeeded, reason: Layer7 check passed, code: 200"
        ),
        case!(
            "v2",
            "option httpchk",
            "send-proxy-v2",
            false,
            [Some(OK)],
            r"\r\n\r\n\x00\r\nQUIT\n \x00\x00\x00OPTIONS / HTTP/1.0\r\n\r\n",
            "succeeded, reason: Layer7 check passed, code: 200"
        ),
    ]);
}

#[test]
fn check_scripts_and_protocols_match_haproxy() {
    run(&[
        case!("connect", "mode tcp", "", false, [], "", "succeeded, reason: Layer4 check passed"),
        case!(
            "tcp",
            "option tcp-check;tcp-check connect;tcp-check send PING\\r\\n;tcp-check expect string +PONG;\
            tcp-check send-binary 0102;tcp-check expect comment bin binary 0304",
            "",
            false,
            [Some(b"+PONG\r\n"), Some(b"\x01\x02")],
            r"PING\r\n\x01\x02",
            "failed, reason: Layer7 timeout, info: \" at step 5 of tcp-check (expect binary '<03><04>') comment: 'bin'\""
        ),
        case!(
            "nomatch",
            "option tcp-check;tcp-check expect string foo",
            "",
            true,
            [Some(b"bar"), None],
            "",
            "failed, reason: Layer7 timeout, info: \" at step 1 of tcp-check (expect string 'foo')\""
        ),
        case!(
            "empty",
            "option tcp-check;tcp-check connect;tcp-check expect string foo",
            "",
            true,
            [None],
            "",
            "failed, reason: Layer7 invalid response, info: \"TCPCHK got an empty response at step 2\""
        ),
        case!(
            "good",
            "option tcp-check;tcp-check expect rstring b.r",
            "",
            true,
            [Some(b"bar")],
            "",
            "succeeded, reason: Layer7 check passed, code: 0, info: \"(tcp-check)\""
        ),
        case!(
            "smtp",
            "option smtpchk",
            "",
            true,
            [Some(b"220 mx ESMTP\r\n"), Some(b"250 hi\r\n"), Some(b"221 bye\r\n")],
            r"HELO localhost\r\nQUIT\r\n",
            "succeeded, reason: Layer7 check passed, code: 221, info: \"bye\""
        ),
        case!(
            "redis",
            "option redis-check",
            "",
            false,
            [Some(b"+PONG\r\n")],
            r"*1\r\n$4\r\nPING\r\n",
            "succeeded, reason: Layer7 check passed, code: 0, info: \"Redis server is ok\""
        ),
        case!(
            "pgsql",
            "option pgsql-check user hap",
            "",
            false,
            [Some(b"R\0\0\0\x08\0\0\0\0")],
            r"\x00\x00\x00\x12\x00\x03\x00\x00user\x00hap\x00\x00",
            "succeeded, reason: Layer7 check passed, code: 0, info: \"PostgreSQL server is ok\""
        ),
        case!(
            "notls",
            "mode tcp",
            "check-ssl verify none",
            true,
            [Some(b"not tls")],
            "",
            "failed, reason: Layer6 invalid response, info: \"SSL handshake failure (its response is not TLS)\""
        ),
        case!(
            "command",
            "option external-check;external-check path /usr/bin:/bin;external-check command /bin/false",
            "",
            false,
            [],
            "",
            "failed, reason: External check error, code: 1"
        ),
    ]);
}

/// The packets are those of MySQL 9.6.0 for an account with `sha256_password`.
#[test]
fn a_mysql_check_finishes_its_login_and_quits() {
    const GREETING: &[u8] = b"I\0\0\0\n9.6.0\0\t\0\0\0^Na@~\x13x9\0\xff\xff\xe0\x02\0\xff\xdf\x15\
        \0\0\0\0\0\0\0\0\0\0!\x0b\x06vE\x014!\x04\x0e~d\0caching_sha2_password\0";
    const SWITCH: &[u8] = b"&\0\0\x02\xfesha256_password\0\x05b\x043wgF\x19Z\x010\r]Xd9a_w#\0";
    const ACCEPTED: &[u8] = b"\x07\0\0\x04\0\0\0\x02\0\0\0";
    let server = Server::start(true, || vec![Some(GREETING), Some(SWITCH), Some(ACCEPTED)]);
    let closing = Server::start(true, || vec![Some(GREETING), None]);
    let mut fixture = Fixture::start(&format!(
        "backend db\n option mysql-check user hap\n default-server check inter 2s\n \
         server s1 127.0.0.1:{}\n server s2 127.0.0.1:{}\n",
        server.port, closing.port
    ));
    let line = fixture.line("db/s1 ");
    assert!(line.contains("Layer7 check passed, code: 0, info: \"9.6.0\""), "{line}");
    let line = fixture.line("db/s2 ");
    assert!(line.contains("failed, reason: Layer7 invalid response"), "{line}");

    // The end of the login, the empty password, and COM_QUIT.
    let end = r"hap\x00\x00caching_sha2_password\x00\x01\x00\x00\x03\x00\x01\x00\x00\x00\x01";
    let until = Instant::now() + Duration::from_secs(30);
    while !server.received(0).ends_with(end) {
        assert!(Instant::now() < until, "{}", server.received(0));
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// `send-state`: the check request carries the server's state.
#[test]
fn send_state_sends_the_server_its_state() {
    let server = Server::start(false, || vec![Some(OK)]);
    let port = server.port;
    let mut fixture = Fixture::start(&format!(
        "backend be\n option httpchk\n http-check send-state\n server s1 127.0.0.1:{port} check\n"
    ));
    fixture.line("Health check for server be/s1 succeeded");
    let received = server.received(0);
    let prefix = format!(
        r"OPTIONS / HTTP/1.0\r\nx-haproxy-server-state: UP 1/3; address=127.0.0.1; port={port}; name=be/s1; node="
    );
    assert!(received.starts_with(&prefix), "{received}");
    assert!(received.ends_with(r"; weight=1/1; scur=0/0; qcur=0\r\n\r\n"), "{received}");
}

#[test]
fn commands_and_traffic_errors_are_logged_like_checks() {
    use proxy_select::health::{AdminCommand, Event};
    let server = Server::start(false, Vec::new);
    let port = server.port;
    let mut fixture = Fixture::start(&format!(
        "backend be\n \
         server s1 127.0.0.1:{port} check inter 1h observe layer4 error-limit 2 on-error mark-down\n \
         server s2 127.0.0.1:1\n",
    ));
    fixture.line("Health check for server be/s1 succeeded");
    let proxy = Arc::clone(&fixture.generation.proxies[0]);
    let command = |fixture: &Fixture, command| {
        let server = &proxy.servers[1];
        health::report_event(&fixture.generation, &proxy, server, Event::Command(command), None);
    };
    command(&fixture, AdminCommand::Maintain);
    fixture.line("Server be/s2 is going DOWN for maintenance. 1 active");
    command(&fixture, AdminCommand::Ready);
    fixture.line("Server be/s2 is UP/READY (leaving forced maintenance).");
    for _ in 0..2 {
        let error = Some("L4 unsuccessful connection");
        health::observe_traffic(&fixture.generation, &proxy, &proxy.servers[0], error);
    }
    fixture.line(
        "Server be/s1 is DOWN, reason: Health analyze, info: \"Detected 2 consecutive errors, last one \
         was: L4 unsuccessful connection\". 1 active",
    );
}

#[test]
fn an_abstract_socket_with_a_full_backlog_blocks_no_check() {
    use socket2::{Domain, SockAddr, Socket, Type};
    let name = format!("full-{}", std::process::id());
    let address = SockAddr::unix(format!("\0{name:\0<107}")).expect("a name");
    let socket = Socket::new(Domain::UNIX, Type::STREAM, None).expect("a socket");
    socket.bind(&address).and_then(|()| socket.listen(0)).expect("the name is free");
    let mut fixture =
        Fixture::start(&format!("backend be\n server s abns@{name} check inter 20ms\n"));
    // Closed before the fixture is dropped, which joins the check thread.
    let _socket = socket;
    fixture.line("be/s succeeded");
    fixture.line("Server be/s is DOWN");
}
