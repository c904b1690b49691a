//! Mail to slow, unreliable, misbehaving and unreachable servers. Each server is a script in this process.

use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::sleep;
use std::time::{Duration, Instant};

use journal::retry::RetryPolicy;
use keepalived_conf::model::Secret;
use keepalived_conf::model::global::MailSecurity;
use standfast_notify::event::NotifyKind;
use standfast_notify::mail::{Mail, MailConfig, MailReport, Mailer, Unqualified, text};

use crate::support::WAIT_LIMIT;

/// A server's reply at each step. An empty text closes the connection instead.
#[derive(Clone)]
struct Behaviour {
    greeting: &'static str,
    /// The lines of the reply to EHLO, without codes. Empty if the server supports only HELO.
    ehlo: &'static [&'static str],
    starttls: &'static str,
    auth: &'static str,
    mail: &'static str,
    rcpt: fn(&str) -> &'static str,
    data: &'static str,
    end: &'static str,
    quit: &'static str,
}

const NORMAL: Behaviour = Behaviour {
    greeting: "220 sink",
    ehlo: &["sink", "8BITMIME"],
    starttls: "454 not now",
    auth: "535 no",
    mail: "250 ok",
    rcpt: |_| "250 ok",
    data: "354 go on",
    end: "250 taken",
    quit: "221 bye",
};

/// What a server has received on one connection.
#[derive(Debug, Default)]
struct Received {
    commands: Vec<String>,
    message: String,
    accepted: bool,
}

struct Server {
    port: u16,
    received: Receiver<Received>,
}

impl Server {
    /// The nth connection gets the nth behaviour, and later connections the last one.
    fn start(behaviours: Vec<Behaviour>) -> Self {
        Self::on(TcpListener::bind("127.0.0.1:0").unwrap(), behaviours)
    }

    fn on(listener: TcpListener, behaviours: Vec<Behaviour>) -> Self {
        let port = listener.local_addr().unwrap().port();
        let (sender, received) = channel();
        std::thread::spawn(move || {
            for (n, stream) in listener.incoming().flatten().enumerate() {
                let behaviour = behaviours[n.min(behaviours.len() - 1)].clone();
                let sender = sender.clone();
                std::thread::spawn(move || serve(stream, &behaviour, &sender));
            }
        });
        Self { port, received }
    }

    fn next(&self) -> Received {
        self.received.recv_timeout(WAIT_LIMIT).expect("a connection that has ended")
    }
}

fn serve(stream: TcpStream, behaviour: &Behaviour, sender: &Sender<Received>) {
    let mut received = Received::default();
    let _ = run_session(&stream, behaviour, &mut received);
    drop(stream);
    let _ = sender.send(received);
}

/// Fails when either side closes the connection.
fn run_session(
    stream: &TcpStream,
    behaviour: &Behaviour,
    received: &mut Received,
) -> std::io::Result<()> {
    let mut out = stream;
    let mut reply = |text: &str| match text {
        "" => Err(std::io::ErrorKind::ConnectionAborted.into()),
        // One byte at a time, forever, so that no single read times out.
        "drip" => loop {
            out.write_all(b"2")?;
            sleep(Duration::from_millis(20));
        },
        "silence" => {
            let mut ignored = String::new();
            BufReader::new(stream).read_line(&mut ignored)?;
            Err(std::io::ErrorKind::ConnectionAborted.into())
        }
        "latin" => out.write_all(b"250 accept\xe9\r\n"),
        "slow" => {
            sleep(Duration::from_secs(4));
            out.write_all(b"250 taken\r\n")
        }
        "flood" => loop {
            out.write_all(&[b'2'; 4096])?;
        },
        text => out.write_all(format!("{text}\r\n").as_bytes()),
    };
    reply(behaviour.greeting)?;
    let mut lines = BufReader::new(stream).lines();
    while let Some(line) = lines.next() {
        let line = line?;
        received.commands.push(line.clone());
        let verb = line.split_whitespace().next().unwrap_or_default().to_uppercase();
        match verb.as_str() {
            "HELO" => reply("250 sink")?,
            "EHLO" if behaviour.ehlo.contains(&"hang up") => reply("")?,
            "EHLO" if !behaviour.ehlo.is_empty() => {
                let (last, first) = behaviour.ehlo.split_last().unwrap();
                for line in first {
                    reply(&format!("250-{line}"))?;
                }
                reply(&format!("250 {last}"))?;
            }
            "STARTTLS" => reply(behaviour.starttls)?,
            "AUTH" => reply(behaviour.auth)?,
            "MAIL" => reply(behaviour.mail)?,
            "RCPT" => reply((behaviour.rcpt)(&line))?,
            "DATA" => {
                reply(behaviour.data)?;
                if !behaviour.data.starts_with('3') {
                    continue;
                }
                for line in lines.by_ref() {
                    let line = line?;
                    if line == "." {
                        break;
                    }
                    received.message.push_str(&line);
                    received.message.push('\n');
                }
                reply(behaviour.end)?;
                received.accepted = behaviour.end.starts_with('2');
            }
            "QUIT" => {
                reply(behaviour.quit)?;
                return Ok(());
            }
            _ => reply("500 what?")?,
        }
    }
    Ok(())
}

fn config(port: u16) -> MailConfig {
    MailConfig {
        router_id: "LVS_ONE".into(),
        recipients: vec!["ops@example.org".into(), "Night Watch <night@example.org>".into()],
        from: "daemon@example.org".into(),
        server: ("127.0.0.1".into(), port),
        helo: "lb1.example.org".into(),
        unqualified: Unqualified::default(),
        timeout: Duration::from_secs(10),
        security: MailSecurity::None,
        login: None,
        ca: None,
        window: Duration::from_millis(50),
        retry: RetryPolicy {
            initial_delay: Duration::from_millis(50),
            max_delay: Duration::from_millis(400),
            ..RetryPolicy::default()
        },
    }
}

struct Harness {
    mailer: Mailer,
    woken: Receiver<()>,
}

impl Harness {
    fn start(config: MailConfig) -> Self {
        let (wake, woken) = channel();
        let mailer = Mailer::start(config, Box::new(move || _ = wake.send(()))).unwrap();
        Self { mailer, woken }
    }

    /// The next report that `picks` selects; others are skipped.
    fn pick<T>(&self, picks: impl Fn(&MailReport) -> Option<T>) -> T {
        let until = Instant::now() + WAIT_LIMIT;
        loop {
            while let Some(report) = self.mailer.try_report() {
                if let Some(picked) = picks(&report) {
                    return picked;
                }
            }
            let left = until.saturating_duration_since(Instant::now());
            self.woken.recv_timeout(left).expect("the expected report did not arrive");
        }
    }

    fn delivered(&self) -> (usize, usize) {
        self.pick(|report| match report {
            MailReport::Delivered { alerts, recipients } => Some((*alerts, *recipients)),
            _ => None,
        })
    }

    fn failed(&self) -> String {
        self.pick(|report| match report {
            MailReport::Failed { why, .. } => Some(why.clone()),
            _ => None,
        })
    }
}

fn alert(name: &str) -> Mail {
    Mail::new(format!("VRRP Instance {name} - Entering MASTER state"), "=> text <=")
}

/// Sends an alert to a server that first behaves like `first`, then normally. Asserts that the alert arrives, and
/// returns the error of the first attempt.
fn recovers_from(first: Behaviour, adjust: impl FnOnce(&mut MailConfig)) -> String {
    let server = Server::start(vec![first, NORMAL]);
    let mut config = config(server.port);
    adjust(&mut config);
    let harness = Harness::start(config);
    harness.mailer.send(alert("A"));
    let why = harness.failed();
    assert_eq!(harness.delivered(), (1, 2), "{why}");
    why
}

#[test]
fn single_alert_has_keepalived_commands_and_message() {
    let server = Server::start(vec![NORMAL]);
    let harness = Harness::start(config(server.port));
    harness.mailer.send(text::instance("A", NotifyKind::Master).unwrap());
    assert_eq!(harness.delivered(), (1, 2));
    let received = server.next();
    assert_eq!(
        received.commands,
        [
            "EHLO lb1.example.org",
            "MAIL FROM:<daemon@example.org>",
            "RCPT TO:<ops@example.org>",
            // Keepalived sends the name too, which no server understands.
            "RCPT TO:<night@example.org>",
            "DATA",
            "QUIT"
        ]
    );
    let kept: Vec<&str> = (received.message.lines())
        .filter(|line| !line.starts_with("Date: ") && !line.starts_with("Message-ID: <"))
        .collect();
    assert_eq!(
        kept,
        [
            "From: daemon@example.org",
            "Subject: [LVS_ONE] VRRP Instance A - Entering MASTER state",
            "X-Mailer: Keepalived",
            "To: ops@example.org, Night Watch <night@example.org>",
            "",
            "=> VRRP Instance is now owning VRRP VIPs <=",
            "",
        ]
    );
}

#[test]
fn a_server_that_hangs_up_at_ehlo_gets_helo() {
    assert_first_attempt_succeeds(Behaviour { ehlo: &["hang up"], ..NORMAL }, WAIT_LIMIT);
}

#[test]
fn disconnect_at_ehlo_is_not_reported_as_missing_starttls() {
    let server = Server::start(vec![Behaviour { ehlo: &["hang up"], ..NORMAL }]);
    let harness =
        Harness::start(MailConfig { security: MailSecurity::StartTls, ..config(server.port) });
    harness.mailer.send(alert("A"));
    let why = harness.failed();
    assert!(why.contains("closed the connection"), "{why}");
}

#[test]
fn helo_only_server_gets_the_alert() {
    let server = Server::start(vec![Behaviour { ehlo: &[], ..NORMAL }]);
    let harness = Harness::start(config(server.port));
    harness.mailer.send(alert("A"));
    assert_eq!(harness.delivered(), (1, 2));
    assert_eq!(server.next().commands[0], "EHLO lb1.example.org");
    assert_eq!(server.next().commands[0], "HELO lb1.example.org");
}

/// Asserts that the first attempt succeeds with this server.
fn assert_first_attempt_succeeds(behaviour: Behaviour, timeout: Duration) {
    let server = Server::start(vec![behaviour]);
    let harness = Harness::start(MailConfig { timeout, ..config(server.port) });
    harness.mailer.send(alert("A"));
    let first = harness.pick(|report| Some(report.clone()));
    assert_eq!(first, MailReport::Delivered { alerts: 1, recipients: 2 });
}

#[test]
fn reply_text_is_ignored() {
    let odd = [
        Behaviour { ehlo: &["sink", " ", "SIZE"], ..NORMAL },
        Behaviour { ehlo: &[""], ..NORMAL },
        Behaviour { greeting: "220", mail: "250", data: "354", end: "250", ..NORMAL },
        Behaviour { end: "latin", ..NORMAL },
        Behaviour { greeting: "220 sink\r\nwelcome", ..NORMAL },
    ];
    for behaviour in odd {
        assert_first_attempt_succeeds(behaviour, WAIT_LIMIT);
    }
}

#[test]
fn a_server_that_is_slow_to_confirm_gets_the_message_once() {
    assert_first_attempt_succeeds(Behaviour { end: "slow", ..NORMAL }, Duration::from_secs(3));
}

#[test]
fn missing_quit_reply_does_not_delay_delivery() {
    assert_first_attempt_succeeds(
        Behaviour { quit: "silence", ..NORMAL },
        Duration::from_secs(3_600),
    );
}

#[test]
fn a_burst_is_one_message() {
    let server = Server::start(vec![NORMAL]);
    let mut config = config(server.port);
    config.window = Duration::from_millis(500);
    let harness = Harness::start(config);
    for n in 0..200 {
        harness.mailer.send(alert(&n.to_string()));
    }
    assert_eq!(harness.delivered(), (200, 2));
    let message = server.next().message;
    assert!(message.contains("Subject: [LVS_ONE] 200 alerts, the last: VRRP Instance 199"));
    let listed = message.lines().filter(|l| l.contains("+0000 VRRP Instance ")).count();
    assert_eq!(listed, 200, "{message}");
}

#[test]
fn leading_dots_are_escaped() {
    let server = Server::start(vec![NORMAL]);
    let harness = Harness::start(config(server.port));
    harness.mailer.send(Mail::new("dots", ".\n..\nRCPT TO:<x@y>"));
    harness.delivered();
    let received = server.next();
    assert!(received.message.contains("\n..\n...\nRCPT TO:<x@y>\n"), "{received:?}");
}

#[test]
fn a_server_that_hangs_up_is_tried_again() {
    let hang_up = [
        Behaviour { greeting: "", ..NORMAL },
        Behaviour { mail: "", ..NORMAL },
        Behaviour { rcpt: |_| "", ..NORMAL },
        Behaviour { data: "", ..NORMAL },
        Behaviour { end: "", ..NORMAL },
    ];
    for behaviour in hang_up {
        recovers_from(behaviour, |_| {});
    }
}

#[test]
fn temporary_failures_are_retried() {
    let later = [
        Behaviour { greeting: "421 too busy", ..NORMAL },
        Behaviour { mail: "451 later", ..NORMAL },
        Behaviour { rcpt: |_| "421 closing", ..NORMAL },
        Behaviour { data: "452 disk full", ..NORMAL },
        Behaviour { end: "451 local error", ..NORMAL },
        // A greeting of 554 is about the server, not about the message.
        Behaviour { greeting: "554 no service", ..NORMAL },
    ];
    for behaviour in later {
        let why = recovers_from(behaviour, |_| {});
        assert!(why.contains("127.0.0.1 port") && why.contains(['4', '5']), "{why}");
    }
}

#[test]
fn silent_dripping_and_flooding_servers_are_abandoned() {
    let quick = |config: &mut MailConfig| config.timeout = Duration::from_millis(300);
    let why = recovers_from(Behaviour { greeting: "silence", ..NORMAL }, quick);
    assert!(why.contains("did not respond in time"), "{why}");
    recovers_from(Behaviour { greeting: "flood", ..NORMAL }, |_| {});
    recovers_from(Behaviour { end: "flood", ..NORMAL }, |_| {});
    let short = |config: &mut MailConfig| config.retry.attempt = Duration::from_millis(500);
    let why = recovers_from(Behaviour { mail: "drip", ..NORMAL }, short);
    assert!(why.contains("delivery timed out"), "{why}");
}

#[test]
fn deferred_recipient_is_retried_without_duplicates() {
    fn greylist(command: &str) -> &'static str {
        if command.contains("night") { "450 greylisted" } else { "250 ok" }
    }
    let server = Server::start(vec![Behaviour { rcpt: greylist, ..NORMAL }, NORMAL]);
    let harness = Harness::start(config(server.port));
    harness.mailer.send(alert("A"));
    assert_eq!(harness.delivered(), (1, 1));
    assert_eq!(harness.delivered(), (1, 1));
    server.next();
    let second = server.next();
    let rcpt: Vec<&String> = second.commands.iter().filter(|c| c.starts_with("RCPT")).collect();
    assert_eq!(rcpt, ["RCPT TO:<night@example.org>"]);
    assert!(second.message.contains("To: ops@example.org, Night Watch"));
}

#[test]
fn refused_recipient_is_reported_and_others_get_the_alert() {
    fn unknown(command: &str) -> &'static str {
        if command.contains("ops") { "550 no such user" } else { "250 ok" }
    }
    let server = Server::start(vec![Behaviour { rcpt: unknown, ..NORMAL }]);
    let harness = Harness::start(config(server.port));
    harness.mailer.send(alert("A"));
    let (recipient, why) = harness.pick(|report| match report {
        MailReport::Refused { recipient, why, .. } => Some((recipient.clone(), why.clone())),
        _ => None,
    });
    assert_eq!(recipient.as_deref(), Some("ops@example.org"));
    assert_eq!(why, "550 no such user");
    assert_eq!(harness.delivered(), (1, 1));
    assert!(server.next().accepted);
}

#[test]
fn recovered_server_gets_the_queued_alerts() {
    let address = std::net::SocketAddr::from(([127, 0, 0, 1], testkit::reserve_port()));
    let server = (address.ip().to_string(), address.port());
    let harness = Harness::start(MailConfig { server, ..config(0) });
    harness.mailer.send(alert("A"));
    let why = harness.failed();
    assert!(why.contains("Connection refused"), "{why}");
    harness.mailer.send(alert("B"));
    harness.failed();
    let server = Server::on(TcpListener::bind(address).unwrap(), vec![NORMAL]);
    assert_eq!(harness.delivered(), (2, 2));
    assert!(server.next().message.contains("2 alerts"));
}

/// There is no fallback if the server does not provide the required security.
#[test]
fn nothing_is_sent_in_clear_if_starttls_fails() {
    let offers = &["sink", "STARTTLS", "AUTH PLAIN LOGIN"];
    let without_tls = [
        Behaviour { ehlo: &["sink", "AUTH PLAIN LOGIN"], ..NORMAL },
        Behaviour { ehlo: offers, starttls: "454 not now", ..NORMAL },
        // The server accepts STARTTLS, and continues in clear text.
        Behaviour { ehlo: offers, starttls: "220 go\r\n250 sink", ..NORMAL },
        Behaviour { ehlo: offers, starttls: "", ..NORMAL },
    ];
    for behaviour in without_tls {
        let server = Server::start(vec![behaviour]);
        let mut config = config(server.port);
        config.security = MailSecurity::StartTls;
        config.login = Some(("lb".into(), Secret::new("hunter2")));
        config.timeout = Duration::from_secs(1);
        let harness = Harness::start(config);
        harness.mailer.send(alert("A"));
        harness.failed();
        let received = server.next();
        // Bytes of a TLS handshake may follow, but no part of a mail.
        let all = received.commands.join("\n");
        assert!(!all.contains("MAIL") && !all.contains("AUTH"), "{all}");
        assert!(!received.accepted);
    }
}

#[test]
fn implicit_tls_sends_nothing_in_clear() {
    let server = Server::start(vec![NORMAL]);
    let mut config = config(server.port);
    config.security = MailSecurity::Tls;
    config.timeout = Duration::from_secs(1);
    let harness = Harness::start(config);
    harness.mailer.send(alert("A"));
    harness.failed();
    let received = server.next();
    assert!(!received.commands.join("\n").contains("EHLO"), "{received:?}");
}

#[test]
fn a_password_is_not_in_any_report() {
    // The server echoes the credentials, which must not reach the log.
    let echo = Behaviour { ehlo: &["sink", "AUTH PLAIN"], auth: "535 AGxiAGh1bnRlcjI=", ..NORMAL };
    let why = {
        let server = Server::start(vec![echo]);
        let mut config = config(server.port);
        config.login = Some(("lb".into(), Secret::new("hunter2")));
        let harness = Harness::start(config);
        harness.mailer.send(alert("A"));
        let why = harness.failed();
        assert!(server.next().commands.iter().any(|c| c == "AUTH PLAIN AGxiAGh1bnRlcjI="));
        why
    };
    assert!(why.contains("535") && !why.contains("AGxi") && !why.contains("hunter2"), "{why}");
}

#[test]
fn login_ends_at_the_final_reply() {
    let server = Server::start(vec![
        Behaviour { ehlo: &["sink", "AUTH PLAIN"], auth: "334 ", mail: "501 no base64", ..NORMAL },
        Behaviour { ehlo: &["sink", "AUTH LOGIN"], auth: "235 known", ..NORMAL },
    ]);
    let login = Some(("lb".into(), Secret::new("hunter2")));
    let harness = Harness::start(MailConfig { login, ..config(server.port) });
    harness.mailer.send(alert("A"));
    let why = harness.failed();
    assert!(why.contains("requests more credentials"), "{why}");
    assert_eq!(harness.delivered(), (1, 2));
}

#[test]
fn stop_sends_queued_alerts_and_ends_in_time() {
    let server = Server::start(vec![NORMAL]);
    let mut long_window = config(server.port);
    long_window.window = Duration::from_secs(3_600);
    let harness = Harness::start(long_window);
    harness.mailer.send(alert("A"));
    harness.mailer.stop(WAIT_LIMIT);
    let reports = harness.mailer.join();
    assert_eq!(reports.last(), Some(&MailReport::Stopped { unsent: 0 }), "{reports:?}");
    assert!(server.next().accepted);
    // A server that never replies does not delay the stop.
    let server = Server::start(vec![Behaviour { greeting: "silence", ..NORMAL }]);
    let harness = Harness::start(config(server.port));
    harness.mailer.send(alert("A"));
    let started = Instant::now();
    harness.mailer.stop(Duration::from_millis(300));
    let reports = harness.mailer.join();
    assert_eq!(reports.last(), Some(&MailReport::Stopped { unsent: 1 }));
    assert!(started.elapsed() < Duration::from_secs(8), "the server's time-out is 10 s");
}

#[test]
fn flush_reports_unsent_alerts_in_time() {
    let server = Server::start(vec![Behaviour { greeting: "silence", ..NORMAL }]);
    let harness = Harness::start(config(server.port));
    harness.mailer.send(alert("A"));
    harness.mailer.flush(Duration::from_millis(100));
    assert_eq!(harness.pick(|report| Some(report.clone())), MailReport::Flushed { unsent: 1 });
}

#[test]
fn new_settings_apply_to_queued_alerts() {
    let silent = Server::start(vec![Behaviour { greeting: "554 no service", ..NORMAL }]);
    let server = Server::start(vec![NORMAL]);
    let mut old = config(silent.port);
    old.retry.max_delay = Duration::from_secs(3_600);
    old.retry.initial_delay = Duration::from_secs(3_600);
    let harness = Harness::start(old);
    harness.mailer.send(alert("A"));
    harness.failed();
    harness.mailer.reload(MailConfig { recipients: vec!["root".into()], ..config(server.port) });
    assert_eq!(harness.delivered(), (1, 1));
    assert!(server.next().commands.contains(&"RCPT TO:<root>".to_owned()));
}

#[test]
fn new_settings_do_not_wait_for_an_attempt_that_hangs() {
    let hanging = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut old = config(hanging.local_addr().unwrap().port());
    (old.timeout, old.retry.attempt) = (Duration::from_secs(3_600), Duration::from_secs(3_600));
    let harness = Harness::start(old);
    harness.mailer.send(alert("A"));
    let _attempt = hanging.accept().unwrap();
    let server = Server::start(vec![NORMAL]);
    harness.mailer.reload(MailConfig { recipients: vec!["root".into()], ..config(server.port) });
    assert_eq!(harness.delivered(), (1, 1));
    assert!(server.next().commands.contains(&"RCPT TO:<root>".to_owned()));
}

#[test]
fn timed_out_connection_is_reset() {
    for security in [MailSecurity::None, MailSecurity::Tls] {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let harness = Harness::start(MailConfig {
            timeout: Duration::from_secs(1),
            security,
            ..config(port)
        });
        harness.mailer.send(Mail::new("MASTER", "it is"));
        let (mut silent, _) = listener.accept().unwrap();
        silent.set_read_timeout(Some(WAIT_LIMIT)).unwrap();
        // Only a reset makes the kernel discard unsent data.
        let end = std::io::copy(&mut silent, &mut std::io::sink()).map_err(|error| error.kind());
        assert_eq!(end, Err(std::io::ErrorKind::ConnectionReset), "{security:?}");
    }
}
