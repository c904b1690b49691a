//! Admission of connections by `quic-initial` rules and client port, and which connections survive
//! a reload.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::Ipv4Addr;
use std::os::unix::net::UnixStream;

use lab::journal::wait_until;
use quinn::{ConnectionError, Endpoint, TransportErrorCode};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::{
    CLOSED_PORT, CONFIG, Duration, GET, OpenRequest, PEM, POST, client_config, connect, endpoint,
    fields, frame, read_status, reason, run, run_steps, start_under, start_with,
};
use crate::http2::case::Case;
use crate::http2::subject::FILES;

pub(crate) const CASES: &[Case] = &[
    case!(rules_decide_on_the_first_packet).standfast_only(),
    case!(rules_can_read_the_round_trip_time).standfast_only(),
    case!(reload_closes_a_busy_connection_that_new_rules_reject).standfast_only(),
    case!(a_host_that_needs_a_client_certificate_gets_421).standfast_only(),
    case!(requests_that_outlast_their_streams_have_a_limit).standfast_only(),
    case!(max_total_limits_requests_per_connection).standfast_only(),
    case!(glitches_are_counted_and_end_the_connection).standfast_only(),
    case!(uploads_beyond_the_memory_limit_close_connections).standfast_only(),
    case!(show_quic_lists_a_connection).standfast_only(),
];

fn rules_decide_on_the_first_packet() {
    let rules = "frontend fe
  quic-initial accept if { src 127.0.0.2 }
  quic-initial send-retry if { src 127.0.0.3 }
  quic-initial dgram-drop if { src 127.0.0.4 }
  quic-initial reject";
    let subject = start_with("initial", &CONFIG.replace("frontend fe", rules), CLOSED_PORT);
    run(async {
        let connect_from = |host, port| {
            let endpoint = Endpoint::client((Ipv4Addr::new(127, 0, 0, host), port).into()).ok()?;
            let to = (Ipv4Addr::LOCALHOST, subject.port).into();
            Some(endpoint.connect_with(client_config(), to, "a.example").expect("a name"))
        };
        let from = |host| connect_from(host, 0).expect("a port");
        // The second client uses a privileged source port.
        let ignored = [from(4), connect_from(2, 1023).expect("a privileged port")];
        from(2).await.expect("a handshake");
        from(3).await.expect("a handshake after a retry");
        let refused = from(5).await.expect_err("a refusal");
        assert!(
            matches!(&refused, ConnectionError::ConnectionClosed(it)
                if it.error_code == TransportErrorCode::CONNECTION_REFUSED),
            "{refused}"
        );
        // These two started first, so they would have a response by now.
        for client in ignored {
            assert!(timeout(Duration::ZERO, client).await.is_err());
        }
    });
}

fn rules_can_read_the_round_trip_time() {
    let rules = "frontend fe
  tcp-request session reject unless { fc_rtt(us) gt 0 }
  http-request deny unless { fc_rtt(us) gt 0 } { fc_rtt lt 10000 }";
    let subject = start_with("round-trip", &CONFIG.replace("frontend fe", rules), CLOSED_PORT);
    assert_eq!(run(async { run_steps(&endpoint(), subject.port, &[]).await }), "alive");
}

fn max_total_limits_requests_per_connection() {
    let global = "global\n  tune.quic.fe.stream.max-total 2";
    let subject = start_with("total", &format!("{global}{CONFIG}"), CLOSED_PORT);
    let requests = vec![OpenRequest(fields(&GET), true); 3];
    let responses = run(async { run_steps(&endpoint(), subject.port, &requests).await });
    assert!(responses.starts_with("200 200 REQUEST_REJECTED"), "{responses}");
}

fn glitches_are_counted_and_end_the_connection() {
    let global = "global\n  tune.quic.fe.sec.glitches-threshold 2";
    let rule = "frontend fe\n  http-request deny deny_status 400 if { fc_glitches eq 1 }";
    let config = format!("{global}{}", CONFIG.replace("frontend fe", rule));
    let subject = start_with("glitches", &config, CLOSED_PORT);
    let [good, bad] = [&GET[..], &GET[1..]].map(|head| OpenRequest(fields(head), true));
    let requests = [good.clone(), bad.clone(), good, bad];
    let responses = run(async { run_steps(&endpoint(), subject.port, &requests).await });
    assert!(responses.starts_with("200 MESSAGE_ERROR 400"), "{responses}");
    assert!(responses.ends_with("EXCESSIVE_LOAD"), "{responses}");
}

/// 60 connections queue 1.4 MB each, which QUIC holds outside the proxy's own buffers.
fn uploads_beyond_the_memory_limit_close_connections() {
    let silent = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = silent.local_addr().expect("an address").port();
    let config =
        CONFIG.replace("proto h2", "maxconn 1").replace(" 10s", " 5m").replace(" 5s", " 5m");
    let config = format!("global\n  nbthread 2{config}");
    let subject = start_under("memory", &config, port, "ulimit -d 65536");
    let head = fields(&[POST[0], POST[1], (":path", "/1"), POST[3]]);
    let body = frame(0, &[b'x'; 16_000]).repeat(15);
    run(async {
        let (endpoint, mut closes, mut streams) = (endpoint(), JoinSet::new(), Vec::new());
        for _ in 0..60 {
            let connection = connect(&endpoint, subject.port).await;
            for _ in 0..6 {
                let mut stream = connection.open_bi().await.expect("a stream");
                stream.0.write_all(&head).await.expect("a head");
                streams.push(stream);
            }
            closes.spawn(async move { connection.closed().await });
        }
        for (stream, _) in &mut streams {
            // The proxy may have closed it.
            let _ = stream.write_all(&body).await;
        }
        let closed = timeout(Duration::from_secs(120), closes.join_next()).await;
        let Ok(Some(Ok(ConnectionError::ApplicationClosed(close)))) = closed else {
            panic!("{closed:?}")
        };
        assert_eq!(reason(close.error_code), "EXCESSIVE_LOAD");
        endpoint.close(0x100_u32.into(), b"");
        endpoint.wait_idle().await;
    });
    // A close can be lost, and its connection then keeps its memory until the idle timeout. Meanwhile handshakes get no
    // response.
    let address = (Ipv4Addr::LOCALHOST, subject.port).into();
    let handshake = async || endpoint().connect(address, "www.example.test").ok()?.await.ok();
    let request = [OpenRequest(fields(&GET), true)];
    let is_served = || {
        run(async {
            handshake().await.is_some()
                && run_steps(&endpoint(), subject.port, &request).await == "200 alive"
        })
    };
    assert!(wait_until(Duration::from_secs(120), || is_served().then_some(())).is_some());
}

fn show_quic_lists_a_connection() {
    let path = format!("{FILES}/show-quic.sock");
    let subject =
        start_with("show", &format!("global\n  stats socket {path}{CONFIG}"), CLOSED_PORT);
    let query = |command: &str| {
        let (mut socket, mut text) = (UnixStream::connect(&path).expect("the API"), String::new());
        writeln!(socket, "{command}").expect("a command");
        socket.read_to_string(&mut text).expect("a response");
        text
    };
    run(async {
        let endpoint = endpoint();
        let connection = connect(&endpoint, subject.port).await;
        let _control = connection.accept_uni().await.expect("a control stream");
        let client = endpoint.local_addr().expect("an address").to_string();
        let list = query("show quic");
        assert!(["/fe ", "ESTAB", &client].iter().all(|it| list.contains(it)), "{list}");
        assert!(query("show quic full").contains("cwnd="));
        assert!(!query("show quic clo").contains(&client));
    });
}

fn reload_closes_a_busy_connection_that_new_rules_reject() {
    let subject = start_with("staying", &format!("global\n  master-worker{CONFIG}"), CLOSED_PORT);
    run(async {
        let connection = connect(&endpoint(), subject.port).await;
        let (mut upload, upload_response) = connection.open_bi().await.expect("a stream");
        upload.write_all(&fields(&POST)).await.expect("a write");
        let mut control = connection.accept_uni().await.expect("a control stream");
        let mut buffer = [0; 64];
        control.read(&mut buffer).await.expect("settings");
        subject.reload("frontend fe", "frontend fe\n  tcp-request connection reject");
        let received = timeout(Duration::from_secs(10), control.read(&mut buffer)).await;
        assert!(matches!(received, Ok(Ok(Some(_)))) && buffer[0] == 7, "no GOAWAY: {received:?}");
        let received = timeout(Duration::from_secs(10), control.read(&mut buffer)).await;
        let last =
            received.expect("the end of the grace period").ok().flatten().map(|end| &buffer[..end]);
        assert!(matches!(last, Some([7, .., 1, 4])), "the second stream is not named: {last:?}");
        let (mut send_stream, recv_stream) = connection.open_bi().await.expect("a stream");
        let _ = send_stream.write_all(&fields(&GET)).await;
        let _ = send_stream.finish();
        assert_eq!(read_status(recv_stream).await.ok().as_deref(), Some("REQUEST_REJECTED"));
        let _ = upload.finish();
        assert_eq!(read_status(upload_response).await.ok().as_deref(), Some("200"));
    });
}

fn a_host_that_needs_a_client_certificate_gets_421() {
    let (list, pem) = (format!("{FILES}/misdirected.list"), &*PEM);
    let lines = format!("{pem}\n{pem} [verify required ca-file {pem}] admin.example\n");
    fs::write(&list, lines).expect("a file");
    let config = CONFIG.replace("PORT crt PEM", &format!("PORT crt-list {list}"));
    let subject = start_with("misdirected", &config, CLOSED_PORT);
    let admin = fields(&[GET[0], GET[1], GET[2], (":authority", "Admin.example.:443")]);
    let result =
        run(async { run_steps(&endpoint(), subject.port, &[OpenRequest(admin, true)]).await });
    assert_eq!(result, "421 alive");
}

fn requests_that_outlast_their_streams_have_a_limit() {
    let script = format!("{FILES}/outlast.lua");
    let service = r#"core.register_service("late", "http", function(applet)
        applet:set_status(200)
        applet:add_header("content-length", "2")
        applet:start_response()
        applet:send("ok")
        core.sleep(3600)
    end)"#;
    fs::write(&script, service).expect("a file");
    let global = format!("global\n  lua-load {script}\n  tune.quic.frontend.max-streams-bidi 2");
    let config = CONFIG.replace("frontend fe", "frontend fe\n  http-request use-service lua.late");
    let subject = start_with("outlast", &format!("{global}{config}"), CLOSED_PORT);
    run(async {
        let connection = connect(&endpoint(), subject.port).await;
        for expected in ["200", "200", "200", "200", "REQUEST_REJECTED"] {
            let (mut send_stream, recv_stream) = connection.open_bi().await.expect("a stream");
            let _ = send_stream.write_all(&fields(&GET)).await;
            let _ = send_stream.finish();
            assert_eq!(read_status(recv_stream).await.ok().as_deref(), Some(expected));
        }
    });
}
