//! Webhooks to servers that accept, reject, are slow or are down. Each server is a thread of this process.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

use standfast_journal::retry::RetryPolicy;
use standfast_journal::webhook::settings::{Url, Webhooks as Settings};
use standfast_journal::webhook::{Post, WebhookConfig, Webhooks};

const WAIT_LIMIT: Duration = Duration::from_secs(30);

/// A received request: the lines of its head, and its body.
#[derive(Debug)]
struct Request {
    head: Vec<String>,
    body: String,
}

impl Request {
    fn header(&self, name: &str) -> Option<&str> {
        self.head.iter().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
    }
}

struct Server {
    port: u16,
    requests: Receiver<Request>,
}

impl Server {
    /// The nth request gets the nth response, and later requests the last one.
    fn start(responses: &'static [&'static str]) -> Self {
        Self::on(TcpListener::bind("127.0.0.1:0").unwrap(), responses)
    }

    fn on(listener: TcpListener, responses: &'static [&'static str]) -> Self {
        let port = listener.local_addr().unwrap().port();
        let (sender, requests) = channel();
        std::thread::spawn(move || {
            for (n, stream) in listener.incoming().flatten().enumerate() {
                serve(stream, responses[n.min(responses.len() - 1)], &sender);
            }
        });
        Self { port, requests }
    }

    fn next(&self) -> Request {
        self.requests.recv_timeout(WAIT_LIMIT).expect("a request")
    }

    fn url(&self) -> Url {
        Url::parse(&format!("http://127.0.0.1:{}/hook?x=1", self.port)).unwrap()
    }
}

fn serve(stream: TcpStream, response: &str, sender: &Sender<Request>) {
    let mut reader = BufReader::new(stream);
    let mut head = Vec::new();
    loop {
        let mut line = String::new();
        if reader.read_line(&mut line).unwrap_or(0) == 0 || line == "\r\n" {
            break;
        }
        head.push(line.trim_end().to_owned());
    }
    let mut request = Request { head, body: String::new() };
    let length = request.header("content-length").map_or(0, |length| length.parse().unwrap());
    let mut body = vec![0; length];
    reader.read_exact(&mut body).unwrap();
    request.body = String::from_utf8(body).unwrap();
    let _ = reader.get_mut().write_all(response.as_bytes());
    let _ = sender.send(request);
}

const OK: &str = "HTTP/1.1 204 No Content\r\n\r\n";

fn config(urls: &[Url]) -> WebhookConfig {
    let settings = Settings { urls: urls.to_vec(), ..Settings::default() };
    let retry = RetryPolicy { initial_delay: Duration::from_millis(10), ..RetryPolicy::default() };
    WebhookConfig { settings, retry }
}

fn post(number: u64) -> Post {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap();
    let body = format!("{{\"number\":{number}}}").into_bytes();
    Post { number, id: format!("lb1-failover-{number}"), at: now, body }
}

fn start(config: WebhookConfig, state: &Path, last: u64) -> (Webhooks, u64) {
    Webhooks::start(config, state.to_owned(), last).unwrap()
}

#[test]
fn events_arrive_in_order_and_signed() {
    let directory = tempfile::tempdir().unwrap();
    let secret = directory.path().join("secret");
    std::fs::write(&secret, "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw\n").unwrap();
    let server = Server::start(&[OK]);
    let mut config = config(&[server.url()]);
    config.settings.secret = Some(secret);
    let (webhooks, delivered) = start(config, &directory.path().join("state"), 4);
    assert_eq!(delivered, 4);
    (5..8).for_each(|number| webhooks.post(post(number)));
    for number in 5..8 {
        let request = server.next();
        assert_eq!(request.head[0], "POST /hook?x=1 HTTP/1.1");
        assert_eq!(request.body, format!("{{\"number\":{number}}}"));
        assert_eq!(request.header("webhook-id"), Some(&*format!("lb1-failover-{number}")));
        assert!(
            request.header("webhook-timestamp").unwrap().parse::<u64>().unwrap() > 1_700_000_000
        );
        let signature = request.header("webhook-signature").unwrap();
        assert!(signature.starts_with("v1,") && signature.len() == 47, "{signature}");
    }
    webhooks.end(WAIT_LIMIT);
}

#[test]
fn temporary_failures_are_retried_and_rejections_are_not() {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::start(&[
        "HTTP/1.1 503 Later\r\n\r\n",
        "",
        "SSH-2.0-x\r\n\r\n",
        OK,
        "HTTP/1.1 400 What?\r\n\r\n",
        OK,
    ]);
    let (webhooks, _) = start(config(&[server.url()]), &directory.path().join("state"), 0);
    (1..4).for_each(|number| webhooks.post(post(number)));
    let numbers: Vec<String> = (0..6).map(|_| server.next().body).collect();
    let wanted = [1, 1, 1, 1, 2, 3].map(|number| format!("{{\"number\":{number}}}"));
    assert_eq!(numbers, wanted);
    webhooks.end(WAIT_LIMIT);
}

#[test]
fn informational_response_is_not_final() {
    let directory = tempfile::tempdir().unwrap();
    let server = Server::start(&[
        "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 503 Later\r\n\r\n",
        "HTTP/1.1 103 Early Hints\r\n\r\n",
        "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 204 No Content\r\n\r\n",
    ]);
    let (webhooks, _) = start(config(&[server.url()]), &directory.path().join("state"), 0);
    (1..3).for_each(|number| webhooks.post(post(number)));
    for number in [1, 1, 1, 2] {
        assert_eq!(server.next().body, format!("{{\"number\":{number}}}"));
    }
    webhooks.end(WAIT_LIMIT);
}

#[test]
fn restart_delivers_remaining_events_to_each_server() {
    let directory = tempfile::tempdir().unwrap();
    let state = directory.path().join("state");
    let good = Server::start(&[OK]);
    // Nothing listens there yet.
    let port = testkit::reserve_port();
    let bad = Url::parse(&format!("http://127.0.0.1:{port}/")).unwrap();
    let both = config(&[good.url(), bad]);
    let (webhooks, _) = start(both.clone(), &state, 0);
    (1..3).for_each(|number| webhooks.post(post(number)));
    assert_eq!((good.next().body, good.next().body).1, "{\"number\":2}");
    webhooks.end(Duration::from_millis(300));
    let later = Server::on(TcpListener::bind(("127.0.0.1", port)).unwrap(), &[OK]);
    let (webhooks, delivered) = start(both, &state, 2);
    assert_eq!(delivered, 0);
    (1..4).for_each(|number| webhooks.post(post(number)));
    // A request of the first thread may arrive as well, because that thread has not ended with a process here.
    let mut bodies: Vec<String> = Vec::new();
    while bodies.len() < 3 {
        let body = later.next().body;
        if !bodies.contains(&body) {
            bodies.push(body);
        }
    }
    assert_eq!(bodies, [1, 2, 3].map(|number| format!("{{\"number\":{number}}}")));
    assert_eq!(good.next().body, "{\"number\":3}", "it already has the first two events");
    webhooks.end(WAIT_LIMIT);
}

#[test]
fn nothing_is_sent_until_the_secret_is_readable() {
    let directory = tempfile::tempdir().unwrap();
    let secret = directory.path().join("secret");
    let server = Server::start(&[OK]);
    let mut config = config(&[server.url()]);
    config.settings.secret = Some(secret.clone());
    let (webhooks, _) = start(config, &directory.path().join("state"), 0);
    webhooks.post(post(1));
    assert!(server.requests.recv_timeout(Duration::from_millis(300)).is_err());
    std::fs::write(&secret, "now it is there").unwrap();
    assert!(server.next().header("webhook-signature").is_some());
    webhooks.end(WAIT_LIMIT);
}

#[test]
fn timed_out_request_is_reset() {
    let directory = tempfile::tempdir().unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = Url::parse(&format!("http://{}/", listener.local_addr().unwrap())).unwrap();
    let mut config = config(&[url]);
    config.retry.attempt = Duration::from_secs(1);
    let (webhooks, _) = start(config, &directory.path().join("state"), 0);
    webhooks.post(post(1));
    let (mut silent, _) = listener.accept().unwrap();
    silent.set_read_timeout(Some(WAIT_LIMIT)).unwrap();
    // Only a reset makes the kernel discard unsent data.
    let end = silent.read_to_end(&mut Vec::new()).map_err(|error| error.kind());
    assert_eq!(end, Err(std::io::ErrorKind::ConnectionReset));
}
