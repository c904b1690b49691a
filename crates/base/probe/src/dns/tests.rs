//! Tests for the wire format of queries, and against misbehaving name servers.

use std::io::{Read, Write};
use std::net::{TcpListener, UdpSocket};
use std::thread;

use hickory_proto::op::Message;
use hickory_proto::rr::rdata::{A, MX, TXT};
use hickory_proto::rr::{Name, RData, Record};

use super::*;

// Captured from Keepalived 2.2.7, except for the last: Keepalived sends an extra byte after a name with a trailing dot.
#[test]
fn queries_are_identical_to_keepalived() {
    let query =
        |id, record, name| Query::new(id, record, name).expect("valid name").bytes().to_vec();
    let soa = [0x5f, 0x19, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0, 6, 0, 1];
    assert_eq!(query(0x5f19, RecordType::SOA, "."), soa);
    let www = b"\x1d\xb1\x01\0\0\x01\0\0\0\0\0\0\x03www\x07example\x03com\0\0\x01\0\x01";
    assert_eq!(query(0x1db1, RecordType::A, "www.example.com"), www);
    let rrsig = b"\x2a\x3b\x01\0\0\x01\0\0\0\0\0\0\x07example\x03com\0\0\x2e\0\x01";
    assert_eq!(query(0x2a3b, RecordType::RRSIG, "example.com."), rrsig);
    assert_eq!(Query::new(1, RecordType::A, &"x".repeat(64)), None);
    assert_eq!(Query::new(1, RecordType::A, "a..b"), None);
}

#[test]
fn response_headers_are_decoded() {
    let query = Query::new(0x0102, RecordType::A, ".").expect("valid name");
    let read = |bytes: &[u8]| head(bytes, &query);
    let response = [1, 2, 0x81, 0x80, 0, 1, 0, 7, 0, 0, 0, 0];
    assert_eq!(read(&response), Ok(Head { code: 0, truncated: false, answers: 7 }));
    assert_eq!(read(&response[..11]), Err(Unrelated::Short(11)));
    assert_eq!(read(&[9, 2, 0x81, 0x80, 0, 1, 0, 7, 0, 0, 0, 0]), Err(Unrelated::OtherId));
    assert_eq!(read(query.bytes()), Err(Unrelated::IsQuery));
    let refused = read(&[1, 2, 0x83, 0x85, 0, 1, 0, 0, 0, 0, 0, 0]);
    assert_eq!(refused, Ok(Head { code: 5, truncated: true, answers: 0 }));
}

#[test]
fn expected_records_may_be_written_in_several_ways() {
    let received = ["198.51.100.7", "2001:db8::7", "10 mail.example.net.", "v=spf1 -all", "a b"];
    let received = received.map(str::to_owned);
    for text in
        ["198.51.100.7", "2001:DB8:0::7", "10  Mail.Example.NET", "\"v=spf1 -all\"", "\"a\" \"b\""]
    {
        assert!(message::missing(&[text.to_owned()], &received).is_empty(), "{text}");
    }
    let missing = ["198.51.100.8".to_owned(), "20 mail.example.net".to_owned()];
    assert_eq!(message::missing(&missing, &received), missing);
}

type Reply = fn(Message) -> Vec<Vec<u8>>;

/// A name server that responds to one query over UDP with these datagrams, and then to one over TCP.
fn serve(udp: Reply, tcp: Option<Reply>) -> (Target, thread::JoinHandle<()>) {
    // Name servers use the same port for TCP and UDP.
    let (socket, listener) = std::iter::repeat_with(|| {
        let listener = TcpListener::bind(("127.0.0.1", 0)).expect("bind socket");
        let to = listener.local_addr().expect("socket address");
        (UdpSocket::bind(to), listener)
    })
    .take(100)
    .find_map(|(socket, listener)| Some((socket.ok()?, listener)))
    .expect("a port that is free for TCP and UDP");
    let target = Target::new(socket.local_addr().expect("socket address"));
    let server = thread::spawn(move || {
        let mut buffer = [0; 2048];
        let (count, from) = socket.recv_from(&mut buffer).expect("read query");
        let query = Message::from_vec(&buffer[..count]).expect("valid message");
        for datagram in udp(query) {
            socket.send_to(&datagram, from).expect("send response");
        }
        let Some(tcp) = tcp else { return };
        let (mut stream, _) = listener.accept().expect("accept connection");
        let mut length = [0; 2];
        stream.read_exact(&mut length).expect("read length");
        let mut bytes = vec![0; usize::from(u16::from_be_bytes(length))];
        stream.read_exact(&mut bytes).expect("read query");
        let query = Message::from_vec(&bytes).expect("valid message");
        for bytes in tcp(query) {
            let length = u16::try_from(bytes.len()).expect("fits in u16");
            stream.write_all(&length.to_be_bytes()).expect("send response");
            stream.write_all(&bytes).expect("send response");
        }
    });
    (target, server)
}

fn response(query: Message, change: impl FnOnce(&mut Message)) -> Vec<u8> {
    let mut response = query.into_response();
    change(&mut response);
    response.to_vec().expect("valid message")
}

fn with_records(query: Message) -> Vec<u8> {
    response(query, |response| {
        let name = Name::from_ascii("www.example.com.").expect("valid name");
        for data in [
            RData::A(A::new(198, 51, 100, 7)),
            RData::MX(MX::new(10, Name::from_ascii("mail.example.net.").expect("valid name"))),
            RData::TXT(TXT::new(vec!["v=spf1 -all".to_owned()])),
        ] {
            response.add_answer(Record::from_rdata(name.clone(), 60, data));
        }
    })
}

/// The check's result, without the address and the duration.
fn run_check(udp: Reply, tcp: Option<Reply>, expected: &[&str], millis: u64) -> String {
    let (mut target, server) = serve(udp, tcp);
    target.timeout = Duration::from_millis(millis);
    let check = Dns {
        record: RecordType::A,
        name: "www.example.com".to_owned(),
        expected: expected.iter().map(|text| (*text).to_owned()).collect(),
        target,
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let text = match runtime.expect("build runtime").block_on(run(&check)) {
        Ok(success) => success.detail.to_string(),
        Err(failure) => failure.cause.to_string(),
    };
    server.join().expect("join server");
    text
}

const LONG_TIMEOUT_MS: u64 = 60_000;

#[test]
fn response_without_error_succeeds() {
    let empty: Reply = |query| vec![response(query, |_| {})];
    assert_eq!(run_check(empty, None, &[], LONG_TIMEOUT_MS), "DNS NOERROR, answers: 0");
    assert_eq!(
        run_check(|q| vec![with_records(q)], None, &[], LONG_TIMEOUT_MS),
        "DNS NOERROR, answers: 3"
    );
    // Invalid records are accepted, because Keepalived does not check them.
    let cut: Reply = |query| vec![with_records(query)[..12].to_vec()];
    assert_eq!(run_check(cut, None, &[], LONG_TIMEOUT_MS), "DNS NOERROR, answers: 3");
    assert_eq!(
        run_check(cut, None, &["198.51.100.7"], LONG_TIMEOUT_MS),
        "cannot parse the records of the DNS response"
    );
}

#[test]
fn response_codes_are_reported_by_name() {
    let servfail: Reply = |query| {
        vec![response(query, |response| {
            response.metadata.response_code = hickory_proto::op::ResponseCode::ServFail;
        })]
    };
    assert_eq!(run_check(servfail, None, &[], LONG_TIMEOUT_MS), "DNS SERVFAIL, expected NOERROR");
}

#[test]
fn expected_records_must_be_present() {
    let full: Reply = |query| vec![with_records(query)];
    let all = ["198.51.100.7", "10 mail.example.net", "\"v=spf1 -all\""];
    assert_eq!(run_check(full, None, &all, LONG_TIMEOUT_MS), "DNS NOERROR, answers: 3");
    assert_eq!(
        run_check(full, None, &["198.51.100.7", "198.51.100.8"], LONG_TIMEOUT_MS),
        "the DNS response lacks 198.51.100.8; it has 198.51.100.7, 10 mail.example.net., v=spf1 \
         -all"
    );
    let empty: Reply = |query| vec![response(query, |_| {})];
    assert_eq!(
        run_check(empty, None, &["a"], LONG_TIMEOUT_MS),
        "the DNS response lacks a; it is empty"
    );
}

#[test]
fn unrelated_datagrams_are_ignored() {
    let late: Reply = |query| {
        let mut other = with_records(query.clone());
        other[0] ^= 1;
        let own = query.to_vec().expect("valid message");
        vec![other, own, vec![1, 2, 3], with_records(query)]
    };
    assert_eq!(run_check(late, None, &[], LONG_TIMEOUT_MS), "DNS NOERROR, answers: 3");
    let unrelated: Reply = |query| {
        let mut other = with_records(query);
        other[0] ^= 1;
        vec![vec![1, 2, 3], other]
    };
    assert_eq!(
        run_check(unrelated, None, &[], 2000),
        "no valid response within 2 s; ignored 2, the last one with the wrong ID"
    );
    assert_eq!(run_check(|_| Vec::new(), None, &[], 100), "no response within 0.1 s");
}

#[test]
fn truncated_response_is_retried_over_tcp() {
    let truncated: Reply =
        |query| vec![response(query, |response| response.metadata.truncation = true)];
    let full: Reply = |query| vec![with_records(query)];
    assert_eq!(
        run_check(truncated, Some(full), &["198.51.100.7"], LONG_TIMEOUT_MS),
        "DNS NOERROR, answers: 3 over TCP"
    );
    assert_eq!(
        run_check(truncated, Some(|_| Vec::new()), &[], LONG_TIMEOUT_MS),
        "DNS NOERROR, answers: 0, truncated",
        "no records are expected"
    );
    assert_eq!(
        run_check(truncated, Some(|_| Vec::new()), &["198.51.100.7"], LONG_TIMEOUT_MS),
        "connection closed before the DNS response over TCP"
    );
    assert_eq!(
        run_check(truncated, Some(|_| vec![vec![0; 3]]), &["198.51.100.7"], LONG_TIMEOUT_MS),
        "a DNS response over TCP of 3 bytes"
    );
}

#[test]
fn closed_port_fails_at_once() {
    let target = Target::new(([127, 0, 0, 1], testkit::reserve_port()).into());
    let check = Dns { record: RecordType::SOA, name: ".".to_owned(), expected: Vec::new(), target };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let failure =
        runtime.expect("build runtime").block_on(run(&check)).expect_err("the port is closed");
    assert_eq!(failure.cause, Cause::Refused);
}

#[test]
fn invalid_records_after_the_answers_are_ignored() {
    // The header announces an additional record.
    let start = b"\0\x01\x81\x80\0\x01\0\x01\0\0\0\x01\x01a\0\0\x01\0\x01".as_slice();
    let address = b"\xc0\x0c\0\x01\0\x01\0\0\0\x05\0\x04\xcb\0\x71\x05".as_slice();
    for length in [0, 7] {
        let bytes = [start, address, &address[..length]].concat();
        assert_eq!(records(&bytes), Some(vec!["203.0.113.5".to_owned()]));
    }
    assert_eq!(records(&[start, &address[..7]].concat()), None);
}

#[test]
fn invalid_records_of_other_types_are_left_out() {
    let start = b"\0\x01\x81\x80\0\x01\0\x02\0\0\0\0\x01a\0\0\x01\0\x01".as_slice();
    let address = b"\xc0\x0c\0\x01\0\x01\0\0\0\x05\0\x04\xcb\0\x71\x05".as_slice();
    let empty_text = b"\xc0\x0c\0\x10\0\x01\0\0\0\x05\0\0".as_slice();
    let short_text = b"\xc0\x0c\0\x10\0\x01\0\0\0\x05\0\x02\xffx".as_slice();
    for other in [empty_text, short_text] {
        let bytes = [start, other, address].concat();
        assert_eq!(records(&bytes), Some(vec!["203.0.113.5".to_owned()]));
    }
    // An incomplete list of addresses would remove servers.
    let empty_address = b"\xc0\x0c\0\x01\0\x01\0\0\0\x05\0\0".as_slice();
    assert_eq!(records(&[start, empty_address, address].concat()), None);
    assert_eq!(records(&[start, address, [0_u8; 16].as_slice()].concat()), None);
}
