//! Closing an idle connection: a request that races with `GOAWAY` is served (RFC 9114, section
//! 5.2).

use std::time::Duration;

use quinn::{Connection, RecvStream};
use tokio::time::{sleep, timeout};

use super::{
    CONFIG, NOWHERE, POST, answer, connect, ending, endpoint, fields, frame, others_hear, run,
    start_with,
};
use crate::http2::case::Case;

pub(crate) const CASES: &[Case] = &[
    case!(a_post_that_crosses_the_end_of_keep_alive_is_served).standfast_only(),
    case!(a_post_that_crosses_a_reload_is_served).standfast_only(),
    case!(a_request_outlasts_the_listener_of_a_process_with_another_user)
        .standfast_only()
        .needs_root(),
];

/// Returns a connection that has served one request, and the proxy's control stream after its SETTINGS.
async fn used(port: u16) -> (Connection, RecvStream) {
    let connection = connect(&endpoint(), port).await;
    let mut control = connection.accept_uni().await.expect("a control stream");
    control.read(&mut [0; 64]).await.expect("settings");
    post(&connection).await;
    (connection, control)
}

async fn post(connection: &Connection) {
    let (mut sending, hearing) = connection.open_bi().await.expect("a stream");
    sending.write_all(&fields(&POST)).await.expect("it reads");
    sending.finish().expect("the end");
    assert_eq!(answer(hearing).await.expect("an answer"), "200");
}

async fn cross(connection: &Connection, control: &mut RecvStream) {
    let mut room = [0; 64];
    let heard = timeout(Duration::from_secs(8), control.read(&mut room)).await;
    assert!(matches!(heard, Ok(Ok(Some(_)))) && room[0] == 7, "no GOAWAY: {heard:?}");
    post(connection).await;
    let ended = timeout(Duration::from_secs(8), connection.closed()).await.expect("an end");
    assert_eq!(ending(&ended), "NO_ERROR");
}

fn a_post_that_crosses_the_end_of_keep_alive_is_served() {
    let times = "timeout client 10s\n  timeout http-keep-alive 100ms";
    let subject = start_with("http3-expiry", &CONFIG.replace("timeout client 10s", times), NOWHERE);
    run(async {
        let (connection, mut control) = used(subject.port).await;
        cross(&connection, &mut control).await;
    });
}

fn a_post_that_crosses_a_reload_is_served() {
    let subject = start_with("idle-reload", &format!("global\n  master-worker{CONFIG}"), NOWHERE);
    run(async {
        let (connection, mut control) = used(subject.port).await;
        // A client that was active within the last second would keep its connection.
        sleep(Duration::from_millis(1300)).await;
        subject.reload("frontend fe", "frontend fe\n  tcp-request session set-var(sess.a) int(1)");
        cross(&connection, &mut control).await;
    });
}

fn a_request_outlasts_the_listener_of_a_process_with_another_user() {
    let renewing = "master-worker\n  setenv STANDFAST_RELOAD new-worker";
    for (name, global) in [("alone", ""), ("master", "master-worker"), ("replaced", renewing)] {
        let name = format!("http3-user-{name}");
        let subject =
            start_with(&name, &format!("global\n  uid 65534\n  {global}{CONFIG}"), NOWHERE);
        run(async {
            let (connection, mut control) = used(subject.port).await;
            let (mut sending, hearing) = connection.open_bi().await.expect("a stream");
            sending.write_all(&fields(&POST)).await.expect("it reads");
            // Once a later request has a response, the proxy has received the head above.
            post(&connection).await;
            match global == renewing {
                true => subject.reload("retries 0", "retries 1"),
                false => subject.stop_softly(),
            }
            let mut room = [0; 64];
            let read = timeout(Duration::from_secs(8), control.read(&mut room)).await;
            assert!(matches!(read, Ok(Ok(Some(_)))) && room[0] == 7, "{name}: no GOAWAY: {read:?}");
            if global == renewing {
                // By then only the new worker reads the listener.
                sleep(Duration::from_millis(1500)).await;
            } else {
                assert!((0..10).any(|_| others_hear(subject.port) == 50), "{name}: it listens");
            }
            sending.write_all(&frame(0, b"ab")).await.expect("it still reads");
            sending.finish().expect("the end");
            assert_eq!(answer(hearing).await.ok().as_deref(), Some("200"), "{name}");
        });
    }
}
