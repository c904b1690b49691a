//! Closing an idle connection: a request that races with `GOAWAY` is served (RFC 9114, section
//! 5.2).

use std::time::Duration;

use quinn::{Connection, RecvStream};
use tokio::time::{sleep, timeout};

use super::{
    CLOSED_PORT, CONFIG, POST, close_code, connect, count_received_by_other_socket, endpoint,
    fields, frame, read_status, run, start_with,
};
use crate::http2::case::Case;

pub(crate) const CASES: &[Case] = &[
    case!(post_racing_with_the_keep_alive_timeout_is_served).standfast_only(),
    case!(post_racing_with_a_reload_is_served).standfast_only(),
    case!(request_survives_the_listener_of_an_unprivileged_process).standfast_only().needs_root(),
];

/// Returns a connection that has served one request, and the proxy's control stream after its SETTINGS.
async fn used_connection(port: u16) -> (Connection, RecvStream) {
    let connection = connect(&endpoint(), port).await;
    let mut control = connection.accept_uni().await.expect("a control stream");
    control.read(&mut [0; 64]).await.expect("settings");
    post(&connection).await;
    (connection, control)
}

async fn post(connection: &Connection) {
    let (mut send_stream, recv_stream) = connection.open_bi().await.expect("a stream");
    send_stream.write_all(&fields(&POST)).await.expect("a write");
    send_stream.finish().expect("the end");
    assert_eq!(read_status(recv_stream).await.expect("a response"), "200");
}

async fn race_with_goaway(connection: &Connection, control: &mut RecvStream) {
    let mut buffer = [0; 64];
    let received = timeout(Duration::from_secs(8), control.read(&mut buffer)).await;
    assert!(matches!(received, Ok(Ok(Some(_)))) && buffer[0] == 7, "no GOAWAY: {received:?}");
    post(connection).await;
    let ended = timeout(Duration::from_secs(8), connection.closed()).await.expect("an end");
    assert_eq!(close_code(&ended), "NO_ERROR");
}

fn post_racing_with_the_keep_alive_timeout_is_served() {
    let times = "timeout client 10s\n  timeout http-keep-alive 100ms";
    let subject =
        start_with("http3-expiry", &CONFIG.replace("timeout client 10s", times), CLOSED_PORT);
    run(async {
        let (connection, mut control) = used_connection(subject.port).await;
        race_with_goaway(&connection, &mut control).await;
    });
}

fn post_racing_with_a_reload_is_served() {
    let subject =
        start_with("idle-reload", &format!("global\n  master-worker{CONFIG}"), CLOSED_PORT);
    run(async {
        let (connection, mut control) = used_connection(subject.port).await;
        // A client that was active within the last second would keep its connection.
        sleep(Duration::from_millis(1300)).await;
        subject.reload("frontend fe", "frontend fe\n  tcp-request session set-var(sess.a) int(1)");
        race_with_goaway(&connection, &mut control).await;
    });
}

fn request_survives_the_listener_of_an_unprivileged_process() {
    let renewing = "master-worker\n  setenv STANDFAST_RELOAD new-worker";
    for (name, global) in [("alone", ""), ("master", "master-worker"), ("replaced", renewing)] {
        let name = format!("http3-user-{name}");
        let subject =
            start_with(&name, &format!("global\n  uid 65534\n  {global}{CONFIG}"), CLOSED_PORT);
        run(async {
            let (connection, mut control) = used_connection(subject.port).await;
            let (mut send_stream, recv_stream) = connection.open_bi().await.expect("a stream");
            send_stream.write_all(&fields(&POST)).await.expect("a write");
            // Once a later request has a response, the proxy has received the head above.
            post(&connection).await;
            match global == renewing {
                true => subject.reload("retries 0", "retries 1"),
                false => subject.soft_stop(),
            }
            let mut buffer = [0; 64];
            let read = timeout(Duration::from_secs(8), control.read(&mut buffer)).await;
            assert!(
                matches!(read, Ok(Ok(Some(_)))) && buffer[0] == 7,
                "{name}: no GOAWAY: {read:?}"
            );
            if global == renewing {
                // By then only the new worker reads the listener.
                sleep(Duration::from_millis(1500)).await;
            } else {
                assert!(
                    (0..10).any(|_| count_received_by_other_socket(subject.port) == 50),
                    "{name}: the proxy still listens"
                );
            }
            send_stream.write_all(&frame(0, b"ab")).await.expect("a write");
            send_stream.finish().expect("the end");
            assert_eq!(read_status(recv_stream).await.ok().as_deref(), Some("200"), "{name}");
        });
    }
}
