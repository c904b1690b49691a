//! Tests for parsing replies, however the input is split, and against misbehaving mail servers.

use std::io::{Read, Write};
use std::net::TcpListener;
use std::thread;
use std::time::Duration;

use proptest::prelude::*;

use super::*;

fn replies(chunks: &[&[u8]]) -> (Vec<u16>, Option<Malformed>) {
    let (mut reader, mut read) = (ReplyReader::new(), Vec::new());
    for chunk in chunks {
        reader.feed(chunk);
        loop {
            match reader.reply() {
                Ok(Some(reply)) => read.push(reply),
                Ok(None) => break,
                Err(malformed) => return (read, Some(malformed)),
            }
        }
    }
    (read, None)
}

#[test]
fn single_and_multiline_replies_are_parsed() {
    let text = b"220 hi there\r\n250-a\r\n250-b\r\n250 c\r\n221\n354\r\n";
    let read = [220, 250, 221, 354];
    assert_eq!(replies(&[text]), (read.to_vec(), None));
}

#[test]
fn malformed_replies_are_rejected() {
    for text in
        ["hello\r\n", "22\r\n", "2200 x\r\n", "220x\r\n", "199 x\r\n", "\r\n", "220-a\r\n250 b\r\n"]
    {
        let (read, malformed) = replies(&[text.as_bytes()]);
        assert_eq!(read, [], "{text}");
        assert!(matches!(malformed, Some(Malformed::Line)), "{text}: {malformed:?}");
    }
    assert_eq!(replies(&[&[b'2'; 5000]]).1, Some(Malformed::TooLong));
    assert_eq!(replies(&[&b"220-x\r\n".repeat(300)]).1, Some(Malformed::TooLong));
}

proptest! {
    #[test]
    fn result_does_not_depend_on_input_split(
        lines in proptest::collection::vec("([2-5][0-9]{2}[ -]?)?[ -~]{0,9}\r?\n", 0..8),
        cuts in proptest::collection::vec(0usize..100, 0..5),
    ) {
        let text = lines.concat().into_bytes();
        let mut cuts: Vec<usize> = cuts.into_iter().map(|cut| cut.min(text.len())).collect();
        cuts.extend([0, text.len()]);
        cuts.sort_unstable();
        let chunks: Vec<&[u8]> = cuts.windows(2).map(|two| &text[two[0]..two[1]]).collect();
        prop_assert_eq!(replies(&chunks), replies(&[&text]));
        let bytes: Vec<&[u8]> = text.chunks(1).collect();
        prop_assert_eq!(replies(&bytes), replies(&[&text]));
    }
}

/// Starts a server that sends a greeting, and then one response per line from the client. Its thread returns the
/// client's input.
fn serve(responses: &'static [&'static str]) -> (Target, thread::JoinHandle<String>) {
    let listener = TcpListener::bind(("127.0.0.1", 0)).expect("bind socket");
    let target = Target::new(listener.local_addr().expect("socket address"));
    let server = thread::spawn(move || {
        let (mut stream, _) = listener.accept().expect("accept connection");
        let mut input = String::new();
        let mut byte = [0];
        for (at, text) in responses.iter().enumerate() {
            let mut line = at == 0;
            while !line {
                if stream.read(&mut byte).expect("a line") == 0 {
                    return input;
                }
                input.push(char::from(byte[0]));
                line = byte[0] == b'\n';
            }
            stream.write_all(text.as_bytes()).expect("send");
        }
        stream.shutdown(std::net::Shutdown::Write).expect("shut down");
        stream.read_to_string(&mut input).expect("read remaining input");
        input
    });
    (target, server)
}

fn check(targets: Vec<Target>) -> Result<Success, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let check = Smtp { helo: "check.example".to_owned(), targets };
    runtime.expect("build runtime").block_on(run(&check))
}

/// The check's result without the address and the duration, and the input that the server received.
fn run_check(responses: &'static [&'static str]) -> (String, String) {
    let (target, server) = serve(responses);
    let text = match check(vec![target]) {
        Ok(success) => success.detail.to_string(),
        Err(failure) => failure.cause.to_string(),
    };
    (text, server.join().expect("join server"))
}

#[test]
fn healthy_server_succeeds() {
    let both = "HELO check.example\r\nQUIT\r\n".to_owned();
    assert_eq!(
        run_check(&["220-hi\r\n220 there\r\n", "250-a\r\n250 b\r\n", "221 bye\r\n"]),
        ("SMTP 250".to_owned(), both.clone())
    );
    // As in Keepalived, the reply to QUIT is optional and is not checked.
    assert_eq!(run_check(&["220 hi\n", "250 ok\n", "500 no\n"]).0, "SMTP 250");
    assert_eq!(run_check(&["220 hi\r\n", "250 ok\r\n"]), ("SMTP 250".to_owned(), both));
}

#[test]
fn data_after_greeting_is_not_the_reply_to_helo() {
    assert_eq!(run_check(&["220 hi\r\n\r\n", "250 ok\r\n"]).0, "SMTP 250");
    assert_eq!(run_check(&["220 hi\r\n220 no spam\r\n", "250 ok\r\n"]).0, "SMTP 250");
}

#[test]
fn unexpected_replies_fail() {
    let helo = "HELO check.example\r\n".to_owned();
    assert_eq!(
        run_check(&["554 no\r\n"]),
        ("SMTP 554 as greeting, expected 220".to_owned(), String::new())
    );
    assert_eq!(
        run_check(&["220 hi\r\n", "502 what?\r\n"]),
        ("SMTP 502 to HELO, expected 250".to_owned(), helo.clone())
    );
    assert_eq!(run_check(&["HTTP/1.0 400 Bad\r\n"]).0, "not SMTP as greeting, expected 220");
    assert_eq!(run_check(&[""]).0, "connection closed instead of 220 as greeting");
    assert_eq!(
        run_check(&["220 hi\r\n", "250-half"]).0,
        "connection closed instead of 250 to HELO"
    );
}

#[test]
fn silent_server_times_out() {
    let listener = TcpListener::bind(("127.0.0.1", 0)).expect("bind socket");
    let mut target = Target::new(listener.local_addr().expect("socket address"));
    target.timeout = Duration::from_millis(100);
    let failure = check(vec![target]).expect_err("a timeout");
    assert_eq!(failure.cause, Cause::Timeout { within: Duration::from_millis(100) });
}

#[test]
fn all_hosts_must_succeed() {
    let (healthy, one) = serve(&["220 hi\r\n", "250 ok\r\n", "221 bye\r\n"]);
    let (failing, two) = serve(&["421 busy\r\n"]);
    let address = failing.to;
    let failure = check(vec![healthy, failing]).expect_err("one server fails");
    assert_eq!(failure.from, Some(address));
    assert_eq!(failure.cause.to_string(), "SMTP 421 as greeting, expected 220");
    one.join().and(two.join()).expect("the servers");
}
