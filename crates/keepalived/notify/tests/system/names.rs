//! Mail and webhooks on a machine whose names are in DNS.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::sync::mpsc::channel;
use std::time::Duration;

use journal::webhook::{Post, WebhookConfig, Webhooks};
use keepalived_conf::model::global::Global;
use keepalived_conf::model::webhook::{Url, Webhooks as Settings};
use nix::mount::{MsFlags, mount};
use nix::sched::CloneFlags;
use standfast_notify::mail::{Mail, MailConfig, Mailer};

const WAIT_LIMIT: Duration = Duration::from_secs(30);

/// Runs a test on the host `lb1` with this resolv.conf. The name server 127.0.0.1 responds, 127.0.0.2 does not.
fn with_resolver(settings: &'static str, test: fn()) {
    let kinds = CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWUTS;
    testkit::in_namespaces(kinds, || {
        let none = None::<&str>;
        mount(Some("tmpfs"), "/etc", Some("tmpfs"), MsFlags::empty(), none).unwrap();
        std::fs::write("/etc/resolv.conf", settings).unwrap();
        nix::unistd::sethostname("lb1").unwrap();
        let _silent = UdpSocket::bind("127.0.0.2:53").unwrap();
        let socket = UdpSocket::bind("127.0.0.1:53").unwrap();
        std::thread::spawn(move || serve_names(&socket));
        test();
    });
}

/// Every name has the address 127.0.0.1; those that begin with `two.` also have 127.0.0.3.
fn serve_names(socket: &UdpSocket) {
    let mut query = [0_u8; 512];
    while let Ok((length, from)) = socket.recv_from(&mut query) {
        let mut response = query[..length].to_vec();
        response[2..4].copy_from_slice(&[0x81, 0x80]);
        // Type A, class IN.
        if response.ends_with(&[0, 1, 0, 1]) {
            response[7] = 1;
            response.extend_from_slice(&[0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 1, 0, 4, 127, 0, 0, 1]);
            if query[12..].starts_with(b"\x03two") {
                response[7] = 2;
                response.extend_from_slice(&[0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 1, 0, 4, 127, 0, 0, 3]);
            }
        }
        socket.send_to(&response, from).unwrap();
    }
}

fn accept(listener: TcpListener) -> TcpStream {
    let (sender, receiver) = channel();
    std::thread::spawn(move || sender.send(listener.accept().unwrap().0));
    receiver.recv_timeout(WAIT_LIMIT).expect("a connection")
}

/// The first two commands for an alert.
fn commands(mut global: Global) -> [String; 2] {
    let listener = TcpListener::bind("127.0.0.1:25").unwrap();
    global.mail.server = Some(("mail.example.net".into(), 25));
    global.mail.recipients.push("ops@example.net".into());
    let mailer = Mailer::start(MailConfig::of(&global).unwrap(), Box::new(|| {})).unwrap();
    mailer.send(Mail::new("subject", "body"));
    let mut stream = BufReader::new(accept(listener));
    ["220 sink\r\n", "250 sink\r\n"].map(|response| {
        stream.get_mut().write_all(response.as_bytes()).unwrap();
        let mut line = String::new();
        stream.read_line(&mut line).unwrap();
        line.trim_end().to_owned()
    })
}

#[test]
fn a_dead_first_name_server_only_delays() {
    with_resolver("nameserver 127.0.0.2\nnameserver 127.0.0.1\noptions timeout:6\n", || {
        let directory = tempfile::tempdir().unwrap();
        let listener = TcpListener::bind("127.0.0.1:80").unwrap();
        let urls = vec![Url::parse("http://hook.example.net/").unwrap()];
        let config = WebhookConfig::of(&Settings { urls, ..Settings::default() }).unwrap();
        let (webhooks, _) = Webhooks::start(config, directory.path().join("state"), 0).unwrap();
        let at = sys::clock::unix_now();
        webhooks.post(Post { number: 1, id: "1".into(), at, body: Vec::new() });
        let mut global = Global::default();
        global.mail.timeout = Duration::from_secs(3);
        assert!(commands(global)[0].starts_with("EHLO "));
        accept(listener);
    });
}

#[test]
fn a_webhook_goes_to_another_address_after_one_has_hung_up() {
    with_resolver("nameserver 127.0.0.1\n", || {
        let directory = tempfile::tempdir().unwrap();
        let listener = TcpListener::bind("0.0.0.0:80").unwrap();
        let urls = vec![Url::parse("http://two.example.net/").unwrap()];
        let config = WebhookConfig::of(&Settings { urls, ..Settings::default() }).unwrap();
        let (webhooks, _) = Webhooks::start(config, directory.path().join("state"), 0).unwrap();
        let at = sys::clock::unix_now();
        webhooks.post(Post { number: 1, id: "1".into(), at, body: Vec::new() });
        let first = accept(listener.try_clone().unwrap()).local_addr().unwrap();
        assert_ne!(accept(listener).local_addr().unwrap(), first);
    });
}

#[test]
fn mail_goes_to_another_address_after_one_has_refused_or_stayed_silent() {
    with_resolver("nameserver 127.0.0.1\n", || {
        for (port, greeting) in [(25, "421 busy\r\n"), (26, "")] {
            let listener = TcpListener::bind(("0.0.0.0", port)).unwrap();
            let mut global = Global::default();
            global.mail.server = Some(("two.example.net".into(), port));
            global.mail.recipients.push("ops@example.net".into());
            global.mail.timeout = Duration::from_secs(2);
            let mailer = Mailer::start(MailConfig::of(&global).unwrap(), Box::new(|| {})).unwrap();
            mailer.send(Mail::new("subject", "body"));
            let mut first = accept(listener.try_clone().unwrap());
            let address = first.local_addr().unwrap();
            first.write_all(greeting.as_bytes()).unwrap();
            assert_ne!(accept(listener).local_addr().unwrap(), address, "{greeting:?}");
        }
    });
}

#[test]
fn greeting_and_sender_have_the_domain_from_dns() {
    with_resolver("nameserver 127.0.0.1\nsearch example.net\n", || {
        let [greeting, sender] = commands(Global::default());
        assert_eq!(greeting, "EHLO lb1.example.net");
        assert!(sender.ends_with("@lb1.example.net>"), "{sender}");
    });
}

#[test]
fn configured_greeting_and_sender_are_kept() {
    with_resolver("nameserver 127.0.0.1\nsearch example.net\n", || {
        let mut global = Global::default();
        global.mail.helo = Some("lb1".into());
        global.mail.from = Some("root@lb1".into());
        assert_eq!(commands(global), ["EHLO lb1", "MAIL FROM:<root@lb1>"]);
    });
}

#[test]
fn silent_name_server_does_not_use_up_the_stop_timeout() {
    with_resolver("nameserver 127.0.0.2\n", || {
        let listener = TcpListener::bind("127.0.0.1:25").unwrap();
        let mut global = Global::default();
        global.mail.server = Some(("127.0.0.1".into(), 25));
        global.mail.recipients.push("ops@example.net".into());
        let mailer = Mailer::start(MailConfig::of(&global).unwrap(), Box::new(|| {})).unwrap();
        mailer.send(Mail::new("subject", "body"));
        mailer.stop(Duration::from_millis(950));
        accept(listener);
    });
}
