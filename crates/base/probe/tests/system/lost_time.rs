//! A balancer that is paused or busy for longer than a timeout marks no server down. Responses that
//! arrived meanwhile count, and a server that was paused too may respond afterwards.

use std::future::Future;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::sync::mpsc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use probe::dns::{self, Dns, RecordType};
use probe::http::{self, Shared};
use probe::smtp::{self, Smtp};
use probe::{Failure, Success, Target};
use standfast_probe as probe;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use crate::plain_get;

/// `connect_timeout`; long enough for a response on a busy machine.
const LIMIT: Duration = Duration::from_secs(2);

/// When the server responds.
#[derive(Clone, Copy, Debug)]
enum Timing {
    /// While the balancer is stalled: the response waits in the socket's buffer.
    Meanwhile,
    /// After the balancer has resumed.
    Afterwards,
}

/// The server's side of the gate: it reports the request, and waits for permission to respond.
struct Gate(UnboundedSender<()>, mpsc::Receiver<()>);

impl Gate {
    fn pass(&self) {
        self.0.send(()).expect("report request");
        self.1.recv().expect("wait for permission");
    }
}

struct GateControl(UnboundedReceiver<()>, mpsc::Sender<()>);

fn gate() -> (Gate, GateControl) {
    let ((request, requested), (open, opened)) = (unbounded_channel(), mpsc::channel());
    (Gate(request, opened), GateControl(requested, open))
}

/// Runs a probe, stalls the runtime when the server has received the request, and returns the result.
fn run_with_stall(
    mut control: GateControl,
    timing: Timing,
    server: JoinHandle<()>,
    probe: impl Future<Output = Result<Success, Failure>>,
) -> String {
    let stall = async {
        control.0.recv().await.expect("the server receives the request");
        if let Timing::Meanwhile = timing {
            control.1.send(()).expect("resume server");
        }
        thread::sleep(2 * LIMIT);
        if let Timing::Afterwards = timing {
            // The timeout expires, and is handled, before the server may respond.
            tokio::time::sleep(Duration::from_millis(1)).await;
            control.1.send(()).expect("resume server");
        }
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let joined = async { tokio::join!(probe, stall).0 };
    let text = match runtime.expect("build runtime").block_on(joined) {
        Ok(success) => success.detail.to_string(),
        Err(failure) => failure.cause.to_string(),
    };
    server.join().expect("join server");
    text
}

fn assert_both_timings(scenario: fn(Timing) -> String, expected: &str) {
    // Run both in parallel, because each takes seconds.
    let first = thread::spawn(move || scenario(Timing::Meanwhile));
    assert_eq!(scenario(Timing::Afterwards), expected);
    assert_eq!(first.join().expect("join thread"), expected);
}

fn listen() -> (TcpListener, Target) {
    let listener = TcpListener::bind(("127.0.0.1", 0)).expect("bind socket");
    let mut target = Target::new(listener.local_addr().expect("socket address"));
    target.timeout = LIMIT;
    (listener, target)
}

fn read_until(mut stream: &TcpStream, end: &[u8]) {
    let (mut input, mut byte) = (Vec::new(), [0]);
    while !input.ends_with(end) {
        stream.read_exact(&mut byte).expect("read request");
        input.push(byte[0]);
    }
}

#[test]
fn http_probe_survives_stall() {
    fn scenario(timing: Timing) -> String {
        let ((gate, control), (listener, target)) = (gate(), listen());
        let server = thread::spawn(move || {
            let (mut stream, _) = listener.accept().expect("accept connection");
            read_until(&stream, b"\r\n\r\n");
            gate.pass();
            stream.write_all(b"HTTP/1.0 200 OK\r\n\r\nhello").expect("send response");
        });
        let check = plain_get::http(target, "/");
        run_with_stall(control, timing, server, http::run(&check, 0, &Shared::default()))
    }
    assert_both_timings(scenario, "HTTP 200, 5 bytes");
}

#[test]
fn smtp_probe_survives_stall() {
    fn scenario(timing: Timing) -> String {
        let ((gate, control), (listener, target)) = (gate(), listen());
        let server = thread::spawn(move || {
            let (mut stream, _) = listener.accept().expect("accept connection");
            gate.pass();
            // The extended timeout covers all lines of the reply.
            stream.write_all(b"220-hello,\r\n").expect("send");
            stream.write_all(b"220 who is there?\r\n").expect("send");
            read_until(&stream, b"\r\n");
            stream.write_all(b"250 ok\r\n").expect("send");
        });
        let check = Smtp { helo: "check.example".to_owned(), targets: vec![target] };
        run_with_stall(control, timing, server, smtp::run(&check))
    }
    assert_both_timings(scenario, "SMTP 250");
}

/// Turns a query into a response without an error.
fn response_to(query: &[u8]) -> Vec<u8> {
    let mut response = query.to_vec();
    response[2] |= 0x80;
    response
}

fn dns_check(target: Target) -> Dns {
    let name = "www.example.com".to_owned();
    Dns { record: RecordType::A, name, expected: Vec::new(), target }
}

#[test]
fn dns_probe_survives_stall() {
    fn scenario(timing: Timing) -> String {
        let (gate, control) = gate();
        let socket = UdpSocket::bind(("127.0.0.1", 0)).expect("bind socket");
        let mut target = Target::new(socket.local_addr().expect("socket address"));
        target.timeout = LIMIT;
        let server = thread::spawn(move || {
            let mut buffer = [0; 512];
            let (count, from) = socket.recv_from(&mut buffer).expect("read query");
            gate.pass();
            socket.send_to(&response_to(&buffer[..count]), from).expect("send response");
        });
        run_with_stall(control, timing, server, dns::run(&dns_check(target)))
    }
    assert_both_timings(scenario, "DNS NOERROR, answers: 0");
}

#[test]
fn dns_probe_over_tcp_survives_stall() {
    fn scenario(timing: Timing) -> String {
        let (gate, control) = gate();
        // Name servers use the same port for TCP and UDP.
        let (socket, listener, mut target) = std::iter::repeat_with(listen)
            .take(100)
            .find_map(|(listener, target)| {
                Some((UdpSocket::bind(target.to).ok()?, listener, target))
            })
            .expect("a port that is free for TCP and UDP");
        target.timeout = LIMIT;
        let server = thread::spawn(move || {
            let mut buffer = [0; 512];
            let (count, from) = socket.recv_from(&mut buffer).expect("read query");
            let mut truncated = response_to(&buffer[..count]);
            truncated[2] |= 0x02;
            socket.send_to(&truncated, from).expect("send response");
            let (mut stream, _) = listener.accept().expect("accept connection");
            let mut length = [0; 2];
            stream.read_exact(&mut length).expect("read length");
            let query = buffer.get_mut(..usize::from(u16::from_be_bytes(length)));
            let query = query.expect("the query fits the buffer");
            stream.read_exact(query).expect("read query");
            gate.pass();
            stream.write_all(&length).expect("send response");
            stream.write_all(&response_to(query)).expect("send response");
        });
        run_with_stall(control, timing, server, dns::run(&dns_check(target)))
    }
    assert_both_timings(scenario, "DNS NOERROR, answers: 0 over TCP");
}
