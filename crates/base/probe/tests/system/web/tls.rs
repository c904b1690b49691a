//! Tests against a mock TLS server that records the client's requests.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::SocketAddr;
use std::sync::{Arc, mpsc};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::ServerConfig;
use rustls::version::{TLS12, TLS13};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio_rustls::LazyConfigAcceptor;

use crate::web::certificates::Certificates;
use crate::web::{Get, Settings, get};

/// Serves one connection and gives the name that was told in the handshake. `goodbye`: whether it
/// sends close_notify.
fn serve(
    certificates: &Certificates,
    versions: &'static [&'static rustls::SupportedProtocolVersion],
    goodbye: bool,
) -> (SocketAddr, JoinHandle<Option<String>>) {
    serve_with(certificates, versions, goodbye, || {})
}

/// The same, with a pause after the hello.
fn serve_with(
    certificates: &Certificates,
    versions: &'static [&'static rustls::SupportedProtocolVersion],
    goodbye: bool,
    pause: impl FnOnce() + Send + 'static,
) -> (SocketAddr, JoinHandle<Option<String>>) {
    let end = if goodbye { End::Orderly } else { End::Closed };
    serve_until(certificates, versions, "HTTP/1.0 200 OK\r\n\r\nhello", end, pause)
}

/// How the server ends the connection.
#[derive(Clone, Copy, Debug, PartialEq)]
enum End {
    /// With close_notify.
    Orderly,
    /// The end of TCP without that of TLS.
    Closed,
    /// A reset.
    Reset,
}

/// A `|` in the answer ends a record.
fn serve_until(
    certificates: &Certificates,
    versions: &'static [&'static rustls::SupportedProtocolVersion],
    answer: &'static str,
    end: End,
    pause: impl FnOnce() + Send + 'static,
) -> (SocketAddr, JoinHandle<Option<String>>) {
    let chain = CertificateDer::pem_file_iter(certificates.file("good.pem"))
        .expect("a file")
        .collect::<Result<Vec<_>, _>>()
        .expect("certificates");
    let key = PrivateKeyDer::from_pem_file(certificates.file("good.key")).expect("a key");
    let config = ServerConfig::builder_with_provider(tls::provider())
        .with_protocol_versions(versions)
        .expect("versions")
        .with_no_client_auth()
        .with_single_cert(chain, key)
        .expect("a certificate");
    let (tell, told) = mpsc::channel();
    let server = thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.expect("a runtime").block_on(async {
            let listener = TcpListener::bind(("127.0.0.1", 0)).await.expect("a socket");
            tell.send(listener.local_addr().expect("an address")).expect("heard");
            let (tcp, _) = listener.accept().await.expect("a connection");
            let hello = LazyConfigAcceptor::new(rustls::server::Acceptor::default(), tcp);
            let hello = hello.await.expect("a hello");
            let name = hello.client_hello().server_name().map(str::to_owned);
            pause();
            let Ok(mut stream) = hello.into_stream(Arc::new(config)).await else { return name };
            let (mut request, mut byte) = (Vec::new(), [0]);
            while !request.ends_with(b"\r\n\r\n") {
                assert_eq!(stream.read(&mut byte).await.expect("a request"), 1, "it is cut off");
                request.push(byte[0]);
            }
            for record in answer.split('|') {
                stream.write_all(record.as_bytes()).await.expect("sent");
            }
            stream.flush().await.expect("sent");
            match end {
                End::Orderly => stream.shutdown().await.expect("a good-bye"),
                End::Closed => stream.get_mut().0.shutdown().await.expect("an end"),
                End::Reset => {
                    let socket = socket2::SockRef::from(&*stream.get_mut().0);
                    socket.set_linger(Some(Duration::ZERO)).expect("an option");
                    return name;
                }
            }
            let _ = stream.read(&mut byte).await;
            name
        })
    });
    (told.recv().expect("an address"), server)
}

const BOTH: &[&rustls::SupportedProtocolVersion] = &[&TLS12, &TLS13];

const OLD: &[&rustls::SupportedProtocolVersion] = &[&TLS12];

/// What the check says, and the name that the server was told.
fn meeting(
    certificates: &Certificates,
    adjust: impl FnOnce(Get) -> Get,
) -> (String, Option<String>) {
    let (to, server) = serve(certificates, BOTH, true);
    let says = adjust(get(to, "/").tls()).says();
    (says, server.join().expect("the server"))
}

// As Keepalived 2.2.7.
#[test]
fn headers_in_a_record_of_their_own_are_not_searched() {
    let certificates = Certificates::new();
    let apart = "HTTP/1.0 200 OK\r\nCache-Control: stale-if-error=5\r\n\r\n|busy";
    for (answer, regex, negate, says) in [
        (apart, "OK", false, "no match for the regex in 4 bytes"),
        (apart, "error", true, "HTTP 200, 4 bytes"),
        (apart, "^busy$", false, "HTTP 200, 4 bytes"),
        ("HTTP/1.0 200 OK\r\n|\r\nbu|sy", "OK", false, "HTTP 200, 4 bytes"),
    ] {
        let (to, server) = serve_until(&certificates, BOTH, answer, End::Orderly, || {});
        let mut check = get(to, "/").tls().regex(regex);
        check.page().negate = negate;
        assert_eq!(check.says(), says, "/{regex}/ in {answer:?}");
        server.join().expect("the server");
    }
}

#[test]
fn the_name_is_told_only_if_asked_for() {
    let certificates = Certificates::new();
    let fine = "HTTP 200, 5 bytes".to_owned();
    let name = |text: &str| Some(text.to_owned());
    let meeting = |adjust: fn(Get) -> Get| meeting(&certificates, adjust);
    assert_eq!(meeting(|get| get), (fine.clone(), None));
    assert_eq!(meeting(|get| get.virtualhost("www.example.com")), (fine.clone(), None));
    assert_eq!(
        meeting(|get| get.virtualhost("www.example.com").sni(None)),
        (fine.clone(), name("www.example.com"))
    );
    assert_eq!(
        meeting(|get| get.virtualhost("www.example.com:8443").sni(Some("sni.example"))),
        (fine.clone(), name("sni.example"))
    );
    // No name is known, or it is none that TLS could tell.
    assert_eq!(meeting(|get| get.sni(None)), (fine.clone(), None));
    assert_eq!(meeting(|get| get.virtualhost("not a name").sni(None)), (fine, None));
}

#[test]
fn the_address_is_verified_if_there_is_no_name() {
    let certificates = Certificates::new();
    let ca = certificates.file("ca.pem");
    let (says, _) = meeting(&certificates, |get| get.verified_by(ca));
    assert_eq!(says, "HTTP 200, 5 bytes");
}

/// Where the test within the next one finds its certificates.
const CERTIFICATES: &str = "CERTIFICATES_OF_THE_TEST";

#[test]
fn the_system_s_authorities_are_trusted_if_no_others_are_given() {
    let certificates = Certificates::new();
    let verdict = |authorities: &str| {
        let output = std::process::Command::new(std::env::current_exe().expect("ourselves"))
            .args(["--exact", "--ignored", "--nocapture", "web::tls::within_the_system"])
            .env("SSL_CERT_FILE", certificates.file(authorities))
            .env_remove("SSL_CERT_DIR")
            .env(CERTIFICATES, certificates.file(""))
            .output()
            .expect("a process");
        let out = String::from_utf8_lossy(&output.stdout).into_owned();
        out.lines().find_map(|line| Some(line.split_once("VERDICT ")?.1.to_owned())).expect(&out)
    };
    assert_eq!(verdict("ca.pem"), "HTTP 200, 5 bytes");
    assert_eq!(verdict("other-ca.pem"), "TLS: invalid peer certificate: UnknownIssuer");
    assert_eq!(
        verdict("none.pem"),
        "TLS: no CA certificates are installed, and no `ca` is configured"
    );
}

#[test]
#[ignore = "the test above runs it, with other authorities of the system"]
fn within_the_system() {
    let directory = std::env::var_os(CERTIFICATES).expect("certificates");
    let certificates = Certificates::at(directory.into());
    let (to, server) = serve(&certificates, BOTH, true);
    println!("VERDICT {}", get(to, "/").tls().verified().says());
    // Without authorities nobody gets as far as the server.
    drop(server);
}

#[test]
fn versions() {
    let certificates = Certificates::new();
    for versions in [&[&TLS12][..], &[&TLS13]] {
        let versions: &'static [_] = Box::leak(versions.to_vec().into_boxed_slice());
        let (to, server) = serve(&certificates, versions, true);
        let ca = certificates.file("ca.pem");
        assert_eq!(get(to, "/").tls().verified_by(ca).says(), "HTTP 200, 5 bytes");
        server.join().expect("the server");
    }
}

/// A TLS 1.2 handshake takes two turns of the server's. What is sent for the second one has yet to
/// be answered when the time is over.
#[test]
fn a_handshake_goes_on_after_this_process_stood_still() {
    let certificates = Certificates::new();
    let limit = Duration::from_secs(2);
    let (hello, mut heard) = tokio::sync::mpsc::unbounded_channel();
    let (go_on, gone_on) = mpsc::channel();
    let pause = move || {
        hello.send(()).expect("heard");
        gone_on.recv().expect("it goes on");
    };
    let (to, server) = serve_with(&certificates, OLD, true, pause);
    let get = get(to, "/").tls().within(2_000);
    let stand_still = async {
        heard.recv().await.expect("a hello");
        go_on.send(()).expect("the server waits");
        thread::sleep(2 * limit);
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let look = standfast_probe::http::run(&get.http, 0, &get.shared);
    let both = async { tokio::join!(look, stand_still).0 };
    let success = runtime.expect("a runtime").block_on(both).expect("a web server that is well");
    assert_eq!(success.detail.to_string(), "HTTP 200, 5 bytes");
    server.join().expect("the server");
}

#[test]
fn close_notify_is_insisted_on_only_if_asked_for() {
    let certificates = Certificates::new();
    for (goodbye, orderly, wanted) in [
        (true, true, "HTTP 200, 5 bytes"),
        (false, false, "HTTP 200, 5 bytes"),
        (false, true, "TLS: the connection was closed without close_notify"),
    ] {
        let (to, server) = serve(&certificates, BOTH, goodbye);
        let get = get(to, "/").tls();
        let get = if orderly { get.orderly() } else { get };
        assert_eq!(get.says(), wanted, "{goodbye} {orderly}");
        server.join().expect("the server");
    }
}

/// As with Keepalived, for which any end of the session is the end of the page.
#[test]
fn a_reset_behind_a_page_is_its_end() {
    let certificates = Certificates::new();
    for (answer, orderly, wanted) in [
        ("HTTP/1.0 200 OK\r\n\r\nhello", false, "HTTP 200, 5 bytes"),
        ("HTTP/1.0 200 OK\r\nContent-Length: 5\r\n\r\nhello", false, "HTTP 200, 5 bytes"),
        ("HTTP/1.0 200 OK\r\nX: ", false, "connection reset"),
        ("HTTP/1.0 200 OK\r\n\r\nhello", true, "connection reset"),
    ] {
        let (to, server) = serve_until(&certificates, BOTH, answer, End::Reset, || {});
        let get = get(to, "/").tls();
        let get = if orderly { get.orderly() } else { get };
        assert_eq!(get.says(), wanted, "{answer:?} {orderly}");
        server.join().expect("the server");
    }
}

#[test]
fn files_that_cannot_be_used_are_our_own_fault() {
    let certificates = Certificates::new();
    certificates.encrypt("client.key", "secret.key");
    let file = |name: &str| certificates.file(name);
    let listener = std::net::TcpListener::bind(("127.0.0.1", 0)).expect("a socket");
    let to = listener.local_addr().expect("an address");
    let place = |name: &str| file(name).display().to_string();
    for (get, wanted) in [
        (
            get(to, "/").tls().verified_by(file("none.pem")),
            format!(
                "TLS: cannot read {}: No such file or directory (os error 2)",
                place("none.pem")
            ),
        ),
        (
            get(to, "/").tls().verified_by(file("client.ext")),
            format!("TLS: '{}' contains no PEM certificate", place("client.ext")),
        ),
        (
            get(to, "/").tls().certificate(file("client.pem"), file("client.ext")),
            format!("TLS: the key in {}: no private key in PEM format", place("client.ext")),
        ),
        (
            get(to, "/").tls().certificate(file("client.pem"), file("secret.key")),
            format!(
                "TLS: the key in {}: it is encrypted, and no `password` is set; `openssl pkey \
                 -in OLD -out NEW` decrypts it",
                place("secret.key")
            ),
        ),
        (
            get(to, "/").tls().virtualhost("not a name").verified_by(file("ca.pem")),
            "TLS: cannot verify a certificate for the name not a name".to_owned(),
        ),
    ] {
        let failure = get.run().expect_err("it cannot be used");
        assert_eq!(failure.cause.to_string(), wanted);
        assert!(failure.cause.is_ours(), "{failure}");
    }
}

/// Windows Server 2012 and old versions of Java, for example. Keepalived speaks with them.
#[test]
fn a_server_that_speaks_only_what_we_do_not_is_not_to_blame() {
    let certificates = Certificates::new();
    for (options, wanted) in [
        ("-tls1_2 -cipher ECDHE-ECDSA-AES256-SHA384", Some("TLS 1.2")),
        ("-tls1 -cipher ECDHE-ECDSA-AES128-SHA:@SECLEVEL=0", Some("TLS 1.0")),
        // It speaks with us, but wants a certificate.
        ("-tls1_2 -Verify 1 -verify_return_error", None),
        // The same, and it would choose CBC if it could.
        (
            "-tls1_2 -Verify 1 -verify_return_error -serverpref \
             -cipher ECDHE-ECDSA-AES256-SHA384:ECDHE-ECDSA-AES256-GCM-SHA384",
            None,
        ),
    ] {
        let server = OpenSsl::start(&certificates, &format!("-www {options}"));
        let failure = get(server.address, "/").tls().run().expect_err("it cannot be judged");
        let text = failure.cause.to_string();
        assert_eq!(failure.cause.is_lasting(), wanted.is_some(), "{options}: {text}");
        if let Some(version) = wanted {
            let start =
                format!("TLS: the server selected {version} with TLS_ECDHE_ECDSA_WITH_AES_");
            assert!(text.starts_with(&start), "{options}: {text}");
        }
    }
}

#[test]
fn such_a_server_may_warn_that_it_does_not_know_the_name() {
    let certificates = Certificates::new();
    let options = format!(
        "-www -tls1_2 -cipher ECDHE-ECDSA-AES256-SHA384 -servername another.example -cert2 {} -key2 {}",
        certificates.file("good.pem").display(),
        certificates.file("good.key").display(),
    );
    let server = OpenSsl::start(&certificates, &options);
    let page = get(server.address, "/").tls().sni(Some("www.example.com"));
    let failure = page.run().expect_err("it cannot be judged");
    assert!(failure.cause.is_lasting(), "{failure}");
}

#[test]
fn a_server_may_have_a_key_of_the_type_rsa_pss() {
    let certificates = Certificates::new();
    certificates.good_with_key("rsa-pss");
    let server = OpenSsl::start(&certificates, "-www");
    get(server.address, "/").tls().run().expect("it is fine");
    let older = OpenSsl::start(&certificates, "-www -tls1_2");
    let failure = get(older.address, "/").tls().run().expect_err("it cannot be judged");
    assert!(failure.cause.is_lasting(), "{}", failure.cause);
}

/// It would choose CBC if it could, but it speaks with us.
#[test]
fn a_bad_certificate_is_not_excused_by_what_else_the_server_speaks() {
    let certificates = Certificates::new();
    let ciphers = "ECDHE-ECDSA-AES256-SHA384:ECDHE-ECDSA-AES256-GCM-SHA384";
    let server = OpenSsl::start(&certificates, &format!("-www -serverpref -cipher {ciphers}"));
    let page = get(server.address, "/").tls().virtualhost("another.example");
    let failure = page.verified_by(certificates.file("ca.pem")).run().expect_err("another name");
    assert!(!failure.cause.is_ours(), "{failure}");
    assert!(failure.cause.to_string().starts_with("TLS: invalid peer certificate"), "{failure}");
}

/// As IIS and Apache do with TLS 1.2, to ask for a certificate that may well be optional.
#[test]
fn a_server_that_renegotiates_is_not_to_blame() {
    let certificates = Certificates::new();
    let server = OpenSsl::start(&certificates, "-www -tls1_2");
    let page = || get(server.address, "/reneg").tls().within(2_000);
    page().run().expect("it goes on without, when we have closed our side");
    // With a certificate the answer might have been another.
    let failure = page().status(204, 204).run().expect_err("it cannot be judged");
    assert!(failure.cause.is_lasting(), "{failure}");
    assert!(failure.cause.to_string().contains("a second handshake"), "{failure}");
    assert!(get(server.address, "/").tls().run().is_ok());
}

/// This one asks for a handshake, answers without it, and would give up at close_notify.
#[test]
fn an_answer_behind_a_renegotiation_counts_if_no_certificate_would_change_it() {
    let certificates = Certificates::new();
    let (fine, dead, unknown) = (Ok(()), Err(false), Err(true));
    for (status, wanted) in
        [(200, fine), (403, unknown), (404, dead), (500, unknown), (502, dead), (504, dead)]
    {
        let mut server = OpenSsl::start(&certificates, "-tls1_2");
        let (to, mut input) = (server.address, server.child.stdin.take().expect("its input"));
        let look = thread::spawn(move || {
            let verdict = get(to, "/").tls().within(10_000).run();
            verdict.map(drop).map_err(|failure| failure.cause.is_lasting())
        });
        let mut lines = server.output.by_ref().lines().map_while(Result::ok);
        assert!(lines.any(|line| line.starts_with("GET /")));
        input.write_all(b"r\n").expect("it takes orders");
        assert!(lines.any(|line| line.starts_with("SSL_do_handshake")));
        thread::sleep(Duration::from_millis(200));
        let answer = format!("HTTP/1.0 {status} X\r\nContent-Length: 0\r\n\r\n");
        input.write_all(answer.as_bytes()).expect("it sends what it gets");
        assert_eq!(look.join().expect("a verdict"), wanted, "{status}");
    }
}

/// `openssl s_server`
struct OpenSsl {
    child: std::process::Child,
    address: SocketAddr,
    output: BufReader<std::process::ChildStdout>,
}

impl OpenSsl {
    fn start(certificates: &Certificates, options: &str) -> Self {
        let mut child = std::process::Command::new("stdbuf")
            .args(["-oL", "openssl", "s_server", "-accept", "127.0.0.1:0"])
            .arg("-cert")
            .arg(certificates.file("good.pem"))
            .arg("-key")
            .arg(certificates.file("good.key"))
            .args(options.split(' '))
            .stdin(std::process::Stdio::piped())
            .stdout(std::process::Stdio::piped())
            .stderr(std::process::Stdio::null())
            .spawn()
            .expect("openssl is there");
        let mut output = BufReader::new(child.stdout.take().expect("its output"));
        let address = output
            .by_ref()
            .lines()
            .map_while(Result::ok)
            .find_map(|line| line.strip_prefix("ACCEPT ")?.parse().ok())
            .expect("it says where it listens");
        Self { child, address, output }
    }
}

impl Drop for OpenSsl {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Whether a server with the certificate `good` passes for `host`.
fn is_trusted(certificates: &Certificates, ca: &str, host: &str) -> bool {
    let server = OpenSsl::start(certificates, "-www");
    get(server.address, "/")
        .tls()
        .virtualhost(host)
        .verified_by(certificates.file(ca))
        .run()
        .is_ok()
}

#[test]
fn only_an_authority_vouches_for_others() {
    let certificates = Certificates::new();
    for (is_authority, word) in [(true, "TRUE"), (false, "FALSE")] {
        certificates.signed_by("ca", "pinned", "30", &format!("basicConstraints=CA:{word}"));
        certificates.signed_by("pinned", "good", "30", "subjectAltName=DNS:other.example.com");
        assert_eq!(is_trusted(&certificates, "pinned.pem", "other.example.com"), is_authority);
    }
}

#[test]
fn the_file_of_authorities_may_hold_the_certificate_of_the_server() {
    let certificates = Certificates::new();
    assert!(is_trusted(&certificates, "good.pem", "www.example.com"));
    // `CA:TRUE` and only a common name, as `openssl req -x509` makes it.
    certificates.good_with_key("ed25519");
    assert!(is_trusted(&certificates, "good.pem", "good"));
    assert!(!is_trusted(&certificates, "good.pem", "other"));
}

#[test]
fn alternative_names_overrule_the_common_name() {
    let certificates = Certificates::new();
    certificates.signed_by("ca", "good", "30", "subjectAltName=DNS:*.example.net");
    assert!(is_trusted(&certificates, "ca.pem", "www.example.net."));
    assert!(!is_trusted(&certificates, "ca.pem", "www.example.com"));
}

#[test]
fn an_alternative_name_that_is_no_text_overrules_the_common_name() {
    let certificates = Certificates::new();
    certificates.signed_by("ca", "good", "30", "subjectAltName=DER:30:03:82:01:ff");
    assert!(!is_trusted(&certificates, "ca.pem", "www.example.com"));
}

#[test]
fn a_wildcard_is_a_whole_label_before_two_others() {
    let certificates = Certificates::new();
    certificates.signed_by("ca", "good", "30", "subjectAltName=DNS:*.com,DNS:w*.example.com");
    for host in ["example.com", "www.example.com"] {
        assert!(!is_trusted(&certificates, "ca.pem", host), "{host}");
    }
}

#[test]
fn an_authority_in_the_file_outlives_its_issuer() {
    let certificates = Certificates::new();
    certificates.signed_by("ca", "old", "-1", "basicConstraints=CA:TRUE");
    certificates.signed_by("old", "new", "30", "basicConstraints=CA:TRUE");
    certificates.signed_by("new", "good", "30", "subjectAltName=DNS:www.example.com");
    let both = ["old.pem", "new.pem"].map(|it| std::fs::read(certificates.file(it)).expect("read"));
    std::fs::write(certificates.file("both.pem"), both.concat()).expect("written");
    assert!(is_trusted(&certificates, "both.pem", "www.example.com"));
}

#[test]
fn files_may_come_from_windows() {
    let certificates = Certificates::new();
    let marked = |name| {
        let file = certificates.file(name);
        let text = std::fs::read_to_string(&file).expect("read").replace('\n', "\r\n");
        std::fs::write(&file, format!("\u{feff}{text}")).expect("written");
        Some(file)
    };
    let settings = Settings {
        verify: true,
        ca: marked("ca.pem"),
        certificate: marked("client.pem"),
        key: marked("client.key"),
        ..Settings::default()
    };
    assert_eq!(settings.objection().map(|it| it.to_string()), None);
}
