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

/// Serves one connection and returns the client's SNI.
fn serve(
    certificates: &Certificates,
    versions: &'static [&'static rustls::SupportedProtocolVersion],
    sends_close_notify: bool,
) -> (SocketAddr, JoinHandle<Option<String>>) {
    serve_with(certificates, versions, sends_close_notify, || {})
}

/// Like [`serve`], and calls `pause` after the ClientHello.
fn serve_with(
    certificates: &Certificates,
    versions: &'static [&'static rustls::SupportedProtocolVersion],
    sends_close_notify: bool,
    pause: impl FnOnce() + Send + 'static,
) -> (SocketAddr, JoinHandle<Option<String>>) {
    let end = if sends_close_notify { End::CloseNotify } else { End::Closed };
    serve_until(certificates, versions, "HTTP/1.0 200 OK\r\n\r\nhello", end, pause)
}

/// How the server ends the connection.
#[derive(Clone, Copy, Debug, PartialEq)]
enum End {
    CloseNotify,
    /// FIN without close_notify.
    Closed,
    Reset,
}

/// A `|` in the response ends a record.
fn serve_until(
    certificates: &Certificates,
    versions: &'static [&'static rustls::SupportedProtocolVersion],
    response: &'static str,
    end: End,
    pause: impl FnOnce() + Send + 'static,
) -> (SocketAddr, JoinHandle<Option<String>>) {
    let chain = CertificateDer::pem_file_iter(certificates.file("good.pem"))
        .expect("open file")
        .collect::<Result<Vec<_>, _>>()
        .expect("certificates");
    let key = PrivateKeyDer::from_pem_file(certificates.file("good.key")).expect("load key");
    let config = ServerConfig::builder_with_provider(tls::provider())
        .with_protocol_versions(versions)
        .expect("versions")
        .with_no_client_auth()
        .with_single_cert(chain, key)
        .expect("a certificate");
    let (sender, receiver) = mpsc::channel();
    let server = thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.expect("build runtime").block_on(async {
            let listener = TcpListener::bind(("127.0.0.1", 0)).await.expect("bind socket");
            sender.send(listener.local_addr().expect("socket address")).expect("send to channel");
            let (tcp, _) = listener.accept().await.expect("accept connection");
            let hello = LazyConfigAcceptor::new(rustls::server::Acceptor::default(), tcp);
            let hello = hello.await.expect("receive ClientHello");
            let name = hello.client_hello().server_name().map(str::to_owned);
            pause();
            let Ok(mut stream) = hello.into_stream(Arc::new(config)).await else { return name };
            let (mut request, mut byte) = (Vec::new(), [0]);
            while !request.ends_with(b"\r\n\r\n") {
                assert_eq!(
                    stream.read(&mut byte).await.expect("read request"),
                    1,
                    "the request is truncated"
                );
                request.push(byte[0]);
            }
            for record in response.split('|') {
                stream.write_all(record.as_bytes()).await.expect("send");
            }
            stream.flush().await.expect("send");
            match end {
                End::CloseNotify => stream.shutdown().await.expect("send close_notify"),
                End::Closed => stream.get_mut().0.shutdown().await.expect("shut down"),
                End::Reset => {
                    let socket = socket2::SockRef::from(&*stream.get_mut().0);
                    socket.set_linger(Some(Duration::ZERO)).expect("set socket option");
                    return name;
                }
            }
            let _ = stream.read(&mut byte).await;
            name
        })
    });
    (receiver.recv().expect("socket address"), server)
}

const ALL_VERSIONS: &[&rustls::SupportedProtocolVersion] = &[&TLS12, &TLS13];

const TLS12_ONLY: &[&rustls::SupportedProtocolVersion] = &[&TLS12];

/// The probe's result, and the SNI that the server received.
fn run_probe(
    certificates: &Certificates,
    adjust: impl FnOnce(Get) -> Get,
) -> (String, Option<String>) {
    let (to, server) = serve(certificates, ALL_VERSIONS, true);
    let result_text = adjust(get(to, "/").tls()).result_text();
    (result_text, server.join().expect("join server"))
}

// As in Keepalived 2.2.7.
#[test]
fn headers_in_a_record_of_their_own_are_not_searched() {
    let certificates = Certificates::new();
    let separate = "HTTP/1.0 200 OK\r\nCache-Control: stale-if-error=5\r\n\r\n|busy";
    for (response, regex, negate, result_text) in [
        (separate, "OK", false, "no match for the regex in 4 bytes"),
        (separate, "error", true, "HTTP 200, 4 bytes"),
        (separate, "^busy$", false, "HTTP 200, 4 bytes"),
        ("HTTP/1.0 200 OK\r\n|\r\nbu|sy", "OK", false, "HTTP 200, 4 bytes"),
    ] {
        let (to, server) =
            serve_until(&certificates, ALL_VERSIONS, response, End::CloseNotify, || {});
        let mut check = get(to, "/").tls().regex(regex);
        check.page().negate = negate;
        assert_eq!(check.result_text(), result_text, "/{regex}/ in {response:?}");
        server.join().expect("join server");
    }
}

#[test]
fn sni_is_sent_only_if_enabled() {
    let certificates = Certificates::new();
    let success = "HTTP 200, 5 bytes".to_owned();
    let name = |text: &str| Some(text.to_owned());
    let run_probe = |adjust: fn(Get) -> Get| run_probe(&certificates, adjust);
    assert_eq!(run_probe(|get| get), (success.clone(), None));
    assert_eq!(run_probe(|get| get.virtualhost("www.example.com")), (success.clone(), None));
    assert_eq!(
        run_probe(|get| get.virtualhost("www.example.com").sni(None)),
        (success.clone(), name("www.example.com"))
    );
    assert_eq!(
        run_probe(|get| get.virtualhost("www.example.com:8443").sni(Some("sni.example"))),
        (success.clone(), name("sni.example"))
    );
    // There is no name, or it is not valid for SNI.
    assert_eq!(run_probe(|get| get.sni(None)), (success.clone(), None));
    assert_eq!(run_probe(|get| get.virtualhost("not a name").sni(None)), (success, None));
}

#[test]
fn the_address_is_verified_if_there_is_no_name() {
    let certificates = Certificates::new();
    let ca = certificates.file("ca.pem");
    let (result_text, _) = run_probe(&certificates, |get| get.verified_by(ca));
    assert_eq!(result_text, "HTTP 200, 5 bytes");
}

/// The environment variable that passes the directory of the certificates to the child process.
const CERTIFICATES: &str = "TEST_CERTIFICATES";

#[test]
fn system_cas_are_trusted_without_a_ca_file() {
    let certificates = Certificates::new();
    let result = |ca_file: &str| {
        let output =
            std::process::Command::new(std::env::current_exe().expect("path of the test binary"))
                .args(["--exact", "--ignored", "--nocapture", "web::tls::probe_with_system_cas"])
                .env("SSL_CERT_FILE", certificates.file(ca_file))
                .env_remove("SSL_CERT_DIR")
                .env(CERTIFICATES, certificates.file(""))
                .output()
                .expect("a process");
        let out = String::from_utf8_lossy(&output.stdout).into_owned();
        out.lines().find_map(|line| Some(line.split_once("VERDICT ")?.1.to_owned())).expect(&out)
    };
    assert_eq!(result("ca.pem"), "HTTP 200, 5 bytes");
    assert_eq!(result("other-ca.pem"), "TLS: invalid peer certificate: UnknownIssuer");
    assert_eq!(
        result("none.pem"),
        "TLS: no CA certificates are installed, and no `ca` is configured"
    );
}

#[test]
#[ignore = "the test above runs it with different system CAs"]
fn probe_with_system_cas() {
    let directory = std::env::var_os(CERTIFICATES).expect("certificates");
    let certificates = Certificates::at(directory.into());
    let (to, server) = serve(&certificates, ALL_VERSIONS, true);
    println!("VERDICT {}", get(to, "/").tls().verified().result_text());
    // Do not join the server: without CAs it receives no ClientHello.
    drop(server);
}

#[test]
fn tls_1_2_and_1_3_are_supported() {
    let certificates = Certificates::new();
    for versions in [&[&TLS12][..], &[&TLS13]] {
        let versions: &'static [_] = Box::leak(versions.to_vec().into_boxed_slice());
        let (to, server) = serve(&certificates, versions, true);
        let ca = certificates.file("ca.pem");
        assert_eq!(get(to, "/").tls().verified_by(ca).result_text(), "HTTP 200, 5 bytes");
        server.join().expect("join server");
    }
}

/// A TLS 1.2 handshake takes two round trips. The second one is still pending when the timeout expires.
#[test]
fn handshake_continues_after_stall() {
    let certificates = Certificates::new();
    let limit = Duration::from_secs(2);
    let (hello, mut hello_received) = tokio::sync::mpsc::unbounded_channel();
    let (resume, resumed) = mpsc::channel();
    let pause = move || {
        hello.send(()).expect("send to channel");
        resumed.recv().expect("wait for resume");
    };
    let (to, server) = serve_with(&certificates, TLS12_ONLY, true, pause);
    let get = get(to, "/").tls().within(2_000);
    let stall = async {
        hello_received.recv().await.expect("receive ClientHello");
        resume.send(()).expect("resume server");
        thread::sleep(2 * limit);
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let probe = standfast_probe::http::run(&get.http, 0, &get.shared);
    let both = async { tokio::join!(probe, stall).0 };
    let success = runtime.expect("build runtime").block_on(both).expect("the probe succeeds");
    assert_eq!(success.detail.to_string(), "HTTP 200, 5 bytes");
    server.join().expect("join server");
}

#[test]
fn close_notify_is_required_only_if_configured() {
    let certificates = Certificates::new();
    for (sends_close_notify, requires_close_notify, expected) in [
        (true, true, "HTTP 200, 5 bytes"),
        (false, false, "HTTP 200, 5 bytes"),
        (false, true, "TLS: the connection was closed without close_notify"),
    ] {
        let (to, server) = serve(&certificates, ALL_VERSIONS, sends_close_notify);
        let get = get(to, "/").tls();
        let get = if requires_close_notify { get.require_close_notify() } else { get };
        assert_eq!(get.result_text(), expected, "{sends_close_notify} {requires_close_notify}");
        server.join().expect("join server");
    }
}

/// As in Keepalived, any end of the session ends the page.
#[test]
fn reset_after_body_ends_the_response() {
    let certificates = Certificates::new();
    for (response, requires_close_notify, expected) in [
        ("HTTP/1.0 200 OK\r\n\r\nhello", false, "HTTP 200, 5 bytes"),
        ("HTTP/1.0 200 OK\r\nContent-Length: 5\r\n\r\nhello", false, "HTTP 200, 5 bytes"),
        ("HTTP/1.0 200 OK\r\nX: ", false, "connection reset"),
        ("HTTP/1.0 200 OK\r\n\r\nhello", true, "connection reset"),
    ] {
        let (to, server) = serve_until(&certificates, ALL_VERSIONS, response, End::Reset, || {});
        let get = get(to, "/").tls();
        let get = if requires_close_notify { get.require_close_notify() } else { get };
        assert_eq!(get.result_text(), expected, "{response:?} {requires_close_notify}");
        server.join().expect("join server");
    }
}

#[test]
fn unusable_files_are_a_local_failure() {
    let certificates = Certificates::new();
    certificates.encrypt("client.key", "secret.key");
    let file = |name: &str| certificates.file(name);
    let listener = std::net::TcpListener::bind(("127.0.0.1", 0)).expect("bind socket");
    let to = listener.local_addr().expect("socket address");
    let path = |name: &str| file(name).display().to_string();
    for (get, expected) in [
        (
            get(to, "/").tls().verified_by(file("none.pem")),
            format!(
                "TLS: cannot read {}: No such file or directory (os error 2)",
                path("none.pem")
            ),
        ),
        (
            get(to, "/").tls().verified_by(file("client.ext")),
            format!("TLS: '{}' contains no PEM certificate", path("client.ext")),
        ),
        (
            get(to, "/").tls().certificate(file("client.pem"), file("client.ext")),
            format!("TLS: the key in {}: no private key in PEM format", path("client.ext")),
        ),
        (
            get(to, "/").tls().certificate(file("client.pem"), file("secret.key")),
            format!(
                "TLS: the key in {}: it is encrypted, and no `password` is set; `openssl pkey \
                 -in OLD -out NEW` decrypts it",
                path("secret.key")
            ),
        ),
        (
            get(to, "/").tls().virtualhost("not a name").verified_by(file("ca.pem")),
            "TLS: cannot verify a certificate for the name not a name".to_owned(),
        ),
    ] {
        let failure = get.run().expect_err("the settings are unusable");
        assert_eq!(failure.cause.to_string(), expected);
        assert!(failure.cause.is_local(), "{failure}");
    }
}

/// Windows Server 2012 and old versions of Java, for example. Keepalived can check them.
#[test]
fn unsupported_version_or_cipher_is_a_local_failure() {
    let certificates = Certificates::new();
    for (options, expected) in [
        ("-tls1_2 -cipher ECDHE-ECDSA-AES256-SHA384", Some("TLS 1.2")),
        ("-tls1 -cipher ECDHE-ECDSA-AES128-SHA:@SECLEVEL=0", Some("TLS 1.0")),
        // The server supports our ciphers, but requires a client certificate.
        ("-tls1_2 -Verify 1 -verify_return_error", None),
        // The same server, with a preference for CBC.
        (
            "-tls1_2 -Verify 1 -verify_return_error -serverpref \
             -cipher ECDHE-ECDSA-AES256-SHA384:ECDHE-ECDSA-AES256-GCM-SHA384",
            None,
        ),
    ] {
        let server = OpenSsl::start(&certificates, &format!("-www {options}"));
        let failure =
            get(server.address, "/").tls().run().expect_err("the server cannot be checked");
        let text = failure.cause.to_string();
        assert_eq!(failure.cause.is_permanent(), expected.is_some(), "{options}: {text}");
        if let Some(version) = expected {
            let start =
                format!("TLS: the server selected {version} with TLS_ECDHE_ECDSA_WITH_AES_");
            assert!(text.starts_with(&start), "{options}: {text}");
        }
    }
}

#[test]
fn outdated_server_is_detected_after_unrecognized_name_warning() {
    let certificates = Certificates::new();
    let options = format!(
        "-www -tls1_2 -cipher ECDHE-ECDSA-AES256-SHA384 -servername another.example -cert2 {} -key2 {}",
        certificates.file("good.pem").display(),
        certificates.file("good.key").display(),
    );
    let server = OpenSsl::start(&certificates, &options);
    let page = get(server.address, "/").tls().sni(Some("www.example.com"));
    let failure = page.run().expect_err("the server cannot be checked");
    assert!(failure.cause.is_permanent(), "{failure}");
}

#[test]
fn a_server_may_have_a_key_of_the_type_rsa_pss() {
    let certificates = Certificates::new();
    certificates.good_with_key("rsa-pss");
    let server = OpenSsl::start(&certificates, "-www");
    get(server.address, "/").tls().run().expect("the probe succeeds");
    let older = OpenSsl::start(&certificates, "-www -tls1_2");
    let failure = get(older.address, "/").tls().run().expect_err("the server cannot be checked");
    assert!(failure.cause.is_permanent(), "{}", failure.cause);
}

#[test]
fn invalid_certificate_fails_even_if_server_prefers_cbc() {
    let certificates = Certificates::new();
    let ciphers = "ECDHE-ECDSA-AES256-SHA384:ECDHE-ECDSA-AES256-GCM-SHA384";
    let server = OpenSsl::start(&certificates, &format!("-www -serverpref -cipher {ciphers}"));
    let page = get(server.address, "/").tls().virtualhost("another.example");
    let failure =
        page.verified_by(certificates.file("ca.pem")).run().expect_err("the name does not match");
    assert!(!failure.cause.is_local(), "{failure}");
    assert!(failure.cause.to_string().starts_with("TLS: invalid peer certificate"), "{failure}");
}

/// IIS and Apache renegotiate in TLS 1.2 to request a client certificate, which may be optional.
#[test]
fn failure_after_refused_renegotiation_is_local() {
    let certificates = Certificates::new();
    let server = OpenSsl::start(&certificates, "-www -tls1_2");
    let page = || get(server.address, "/reneg").tls().within(2_000);
    page().run().expect("the server responds after our close_notify");
    // With a certificate the response might have been different.
    let failure = page().status(204, 204).run().expect_err("the server cannot be checked");
    assert!(failure.cause.is_permanent(), "{failure}");
    assert!(failure.cause.to_string().contains("a second handshake"), "{failure}");
    assert!(get(server.address, "/").tls().run().is_ok());
}

/// This server requests a renegotiation, responds without it, and would abort at close_notify.
#[test]
fn status_after_renegotiation_counts_if_independent_of_client_certificate() {
    let certificates = Certificates::new();
    let (success, server_failure, local_failure) = (Ok(()), Err(false), Err(true));
    for (status, expected) in [
        (200, success),
        (403, local_failure),
        (404, server_failure),
        (500, local_failure),
        (502, server_failure),
        (504, server_failure),
    ] {
        let mut server = OpenSsl::start(&certificates, "-tls1_2");
        let (to, mut input) = (server.address, server.child.stdin.take().expect("stdin"));
        let probe = thread::spawn(move || {
            let result = get(to, "/").tls().within(10_000).run();
            result.map(drop).map_err(|failure| failure.cause.is_permanent())
        });
        let mut lines = server.output.by_ref().lines().map_while(Result::ok);
        assert!(lines.any(|line| line.starts_with("GET /")));
        input.write_all(b"r\n").expect("request renegotiation");
        assert!(lines.any(|line| line.starts_with("SSL_do_handshake")));
        thread::sleep(Duration::from_millis(200));
        let response = format!("HTTP/1.0 {status} X\r\nContent-Length: 0\r\n\r\n");
        input.write_all(response.as_bytes()).expect("send response");
        assert_eq!(probe.join().expect("join probe"), expected, "{status}");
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
            .expect("run openssl");
        let mut output = BufReader::new(child.stdout.take().expect("stdout"));
        let address = output
            .by_ref()
            .lines()
            .map_while(Result::ok)
            .find_map(|line| line.strip_prefix("ACCEPT ")?.parse().ok())
            .expect("openssl prints its address");
        Self { child, address, output }
    }
}

impl Drop for OpenSsl {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Whether a server with the certificate `good` is accepted for `host`.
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
fn only_a_ca_can_sign_other_certificates() {
    let certificates = Certificates::new();
    for (is_ca, word) in [(true, "TRUE"), (false, "FALSE")] {
        certificates.signed_by("ca", "pinned", "30", &format!("basicConstraints=CA:{word}"));
        certificates.signed_by("pinned", "good", "30", "subjectAltName=DNS:other.example.com");
        assert_eq!(is_trusted(&certificates, "pinned.pem", "other.example.com"), is_ca);
    }
}

#[test]
fn ca_file_may_contain_the_server_certificate() {
    let certificates = Certificates::new();
    assert!(is_trusted(&certificates, "good.pem", "www.example.com"));
    // `CA:TRUE` and only a common name, as `openssl req -x509` creates it.
    certificates.good_with_key("ed25519");
    assert!(is_trusted(&certificates, "good.pem", "good"));
    assert!(!is_trusted(&certificates, "good.pem", "other"));
}

#[test]
fn alternative_names_override_the_common_name() {
    let certificates = Certificates::new();
    certificates.signed_by("ca", "good", "30", "subjectAltName=DNS:*.example.net");
    assert!(is_trusted(&certificates, "ca.pem", "www.example.net."));
    assert!(!is_trusted(&certificates, "ca.pem", "www.example.com"));
}

#[test]
fn non_utf8_alternative_name_overrides_the_common_name() {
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
fn trusted_ca_stays_valid_after_its_issuer_expires() {
    let certificates = Certificates::new();
    certificates.signed_by("ca", "old", "-1", "basicConstraints=CA:TRUE");
    certificates.signed_by("old", "new", "30", "basicConstraints=CA:TRUE");
    certificates.signed_by("new", "good", "30", "subjectAltName=DNS:www.example.com");
    let both =
        ["old.pem", "new.pem"].map(|it| std::fs::read(certificates.file(it)).expect("read file"));
    std::fs::write(certificates.file("both.pem"), both.concat()).expect("write file");
    assert!(is_trusted(&certificates, "both.pem", "www.example.com"));
}

#[test]
fn files_with_bom_and_crlf_are_accepted() {
    let certificates = Certificates::new();
    let with_bom_and_crlf = |name| {
        let file = certificates.file(name);
        let text = std::fs::read_to_string(&file).expect("read file").replace('\n', "\r\n");
        std::fs::write(&file, format!("\u{feff}{text}")).expect("write file");
        Some(file)
    };
    let settings = Settings {
        verify: true,
        ca: with_bom_and_crlf("ca.pem"),
        certificate: with_bom_and_crlf("client.pem"),
        key: with_bom_and_crlf("client.key"),
        ..Settings::default()
    };
    assert_eq!(settings.load_error().map(|it| it.to_string()), None);
}
