//! Webhooks to servers that take, refuse, are slow, or are gone. Each server is a thread of this process.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

use standfast_journal::pace::Pace;
use standfast_journal::webhook::settings::{Url, Webhooks as Settings};
use standfast_journal::webhook::{Post, WebhookConfig, Webhooks};

const WAIT_LIMIT: Duration = Duration::from_secs(30);

/// A request: its head, field by field in lower case, and its body.
#[derive(Debug)]
struct Request {
    head: Vec<String>,
    body: String,
}

impl Request {
    fn field(&self, name: &str) -> Option<&str> {
        self.head.iter().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
    }
}

struct Server {
    port: u16,
    requests: Receiver<Request>,
}

impl Server {
    /// The nth request gets the nth answer, later ones the last.
    fn start(answers: &'static [&'static str]) -> Self {
        Self::on(TcpListener::bind("127.0.0.1:0").unwrap(), answers)
    }

    fn on(listener: TcpListener, answers: &'static [&'static str]) -> Self {
        let port = listener.local_addr().unwrap().port();
        let (tell, requests) = channel();
        std::thread::spawn(move || {
            for (n, stream) in listener.incoming().flatten().enumerate() {
                serve(stream, answers[n.min(answers.len() - 1)], &tell);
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

fn serve(stream: TcpStream, answer: &str, tell: &Sender<Request>) {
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
    let length = request.field("content-length").map_or(0, |length| length.parse().unwrap());
    let mut body = vec![0; length];
    reader.read_exact(&mut body).unwrap();
    request.body = String::from_utf8(body).unwrap();
    let _ = reader.get_mut().write_all(answer.as_bytes());
    let _ = tell.send(request);
}

const OK: &str = "HTTP/1.1 204 No Content\r\n\r\n";

fn config(urls: &[Url]) -> WebhookConfig {
    let settings = Settings { urls: urls.to_vec(), ..Settings::default() };
    let pace = Pace { first_retry: Duration::from_millis(10), ..Pace::default() };
    WebhookConfig { settings, pace }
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
fn events_come_in_order_and_signed() {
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
        assert_eq!(request.field("webhook-id"), Some(&*format!("lb1-failover-{number}")));
        assert!(
            request.field("webhook-timestamp").unwrap().parse::<u64>().unwrap() > 1_700_000_000
        );
        let signature = request.field("webhook-signature").unwrap();
        assert!(signature.starts_with("v1,") && signature.len() == 47, "{signature}");
    }
    webhooks.end(WAIT_LIMIT);
}

#[test]
fn a_server_that_cannot_now_gets_it_again_and_one_that_will_not_does_not() {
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
fn an_interim_answer_is_no_verdict() {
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
fn a_restart_delivers_what_was_left_to_each_server() {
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
    // What the first one had begun may arrive as well: here it did not end with its process.
    let mut bodies: Vec<String> = Vec::new();
    while bodies.len() < 3 {
        let body = later.next().body;
        if !bodies.contains(&body) {
            bodies.push(body);
        }
    }
    assert_eq!(bodies, [1, 2, 3].map(|number| format!("{{\"number\":{number}}}")));
    assert_eq!(good.next().body, "{\"number\":3}", "it has the others");
    webhooks.end(WAIT_LIMIT);
}

#[test]
fn without_its_secret_nothing_is_sent() {
    let directory = tempfile::tempdir().unwrap();
    let secret = directory.path().join("secret");
    let server = Server::start(&[OK]);
    let mut config = config(&[server.url()]);
    config.settings.secret = Some(secret.clone());
    let (webhooks, _) = start(config, &directory.path().join("state"), 0);
    webhooks.post(post(1));
    assert!(server.requests.recv_timeout(Duration::from_millis(300)).is_err());
    std::fs::write(&secret, "now it is there").unwrap();
    assert!(server.next().field("webhook-signature").is_some());
    webhooks.end(WAIT_LIMIT);
}

#[test]
fn a_request_that_is_given_up_is_not_sent_on() {
    let directory = tempfile::tempdir().unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = Url::parse(&format!("http://{}/", listener.local_addr().unwrap())).unwrap();
    let mut config = config(&[url]);
    config.pace.attempt = Duration::from_secs(1);
    let (webhooks, _) = start(config, &directory.path().join("state"), 0);
    webhooks.post(post(1));
    let (mut silent, _) = listener.accept().unwrap();
    silent.set_read_timeout(Some(WAIT_LIMIT)).unwrap();
    // Only with a reset the system forgets what has not arrived.
    let end = silent.read_to_end(&mut Vec::new()).map_err(|error| error.kind());
    assert_eq!(end, Err(std::io::ErrorKind::ConnectionReset));
}
