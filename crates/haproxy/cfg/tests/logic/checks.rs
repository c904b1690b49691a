//! Protocol-specific health checks: the bytes that Debian's HAProxy 2.6.12 sent, and its verdicts on responses.

use std::path::PathBuf;

use haproxy_cfg::model::check::{CheckKind, ConversationStep as Step, StepAction};
use haproxy_cfg::{Memory, Options, load};
use proxy_select::health::Status;

/// The steps of a check such as `redis-check`.
fn steps(option: &str) -> Vec<Step> {
    let text = format!("backend b\n option {option}\n server s 198.51.100.1:1 check\n");
    let loaded = load(
        &[PathBuf::from("a.cfg")],
        &Options::default(),
        &Memory::new().with("a.cfg", text.as_str()),
    );
    match &loaded.config.expect("a valid file").proxies[0].checks.kind {
        CheckKind::Protocol(conversation) => conversation.steps.clone(),
        other => panic!("{other:?}"),
    }
}

/// The messages that a check sends.
fn sent(option: &str) -> Vec<Vec<u8>> {
    let sent = steps(option).into_iter().filter_map(|step| match step {
        Step::Send(bytes) => Some(bytes),
        Step::SendAt(bytes) => Some(bytes(0x6b23_b1fb)),
        Step::Expect(_) | Step::MysqlLogin(_) => None,
    });
    sent.collect()
}

/// The status, code and info that a check's expectation at `index` gives for a response. `None`: more input is needed.
fn verdict_for(
    (option, index): (&str, usize),
    input: &[u8],
    ended: bool,
) -> Option<(Status, i64, String)> {
    let mut steps = steps(option).into_iter().filter_map(|step| match step {
        Step::Expect(expectation) => Some(expectation),
        _ => None,
    });
    let verdict =
        steps.nth(index).expect("the check has this many expect steps").evaluate(input, ended)?;
    let verdict = verdict.unwrap_or_else(|verdict| verdict);
    Some((verdict.status, verdict.code, verdict.info))
}

#[test]
fn requests_match_haproxy() {
    let hello = sent("ssl-hello-chk").remove(0);
    assert_eq!(hello.len(), 126);
    let start =
        b"\x16\x03\x00\x00y\x01\x00\x00u\x03\x00k#\xb1\xfbHAPROXYSSLCHK\nHAPROXYSSLCHK\n\x00\x00N";
    assert_eq!(&hello[..start.len()], start);
    assert_eq!(&hello[start.len()..][..4], b"\x00\x01\x00\x02");
    assert_eq!(&hello[120..], b"\x009\x00:\x01\x00");

    assert!(sent("mysql-check").is_empty());
    assert_eq!(
        sent("pgsql-check user hap"),
        [b"\x00\x00\x00\x12\x00\x03\x00\x00user\x00hap\x00\x00"]
    );
    assert_eq!(sent("redis-check"), [b"*1\r\n$4\r\nPING\r\n"]);
    assert_eq!(sent("ldap-check"), [b"0\x0c\x02\x01\x01`\x07\x02\x01\x03\x04\x00\x80\x00"]);
    let spop = sent("spop-check").remove(0);
    assert_eq!(spop.len(), 82);
    assert_eq!(spop[..11], *b"\0\0\0N\x01\0\0\0\x01\0\0");
    assert_eq!(
        sent("smtpchk EHLO me.example"),
        [b"EHLO me.example\r\n".to_vec(), b"QUIT\r\n".to_vec()]
    );
}

#[test]
fn only_pre_41_changes_the_mysql_login() {
    let login = |words: &str| match steps(&format!("mysql-check user {words}")).pop() {
        Some(Step::MysqlLogin(login)) => login,
        other => panic!("{other:?}"),
    };
    assert_eq!(login("hap post-41"), login("hap"));
    assert_eq!(login("hap post-80"), login("hap"));
    assert_ne!(login("hap pre-41"), login("hap"));
    assert_ne!(login("other"), login("hap"));
}

const TLS: (&str, usize) = ("ssl-hello-chk", 0);
const SMTP_GREETING: (&str, usize) = ("smtpchk", 0);
const SMTP_HELLO: (&str, usize) = ("smtpchk", 1);
const SMTP_QUIT: (&str, usize) = ("smtpchk", 2);
const MYSQL_GREETING: (&str, usize) = ("mysql-check", 0);
const POSTGRESQL: (&str, usize) = ("pgsql-check user hap", 0);
const REDIS: (&str, usize) = ("redis-check", 0);
const LDAP: (&str, usize) = ("ldap-check", 0);
const SPOP: (&str, usize) = ("spop-check", 0);

fn packet(number: u8, payload: &[u8]) -> Vec<u8> {
    let length = u8::try_from(payload.len()).expect("the length fits in one byte");
    [&[length, 0, 0, number], payload].concat()
}

/// Each case has the expected status, code and info. `None`: more input is needed.
#[test]
fn responses_get_the_same_verdicts_as_in_haproxy() {
    let greeting = packet(0, b"\x0a5.7.1\x00and so on");
    let see = "See RFC: http://tools.ietf.org/html/rfc4511#section-4.1.9";
    type Expected<'a> = Option<(Status, i64, &'a str)>;
    let cases: &[((&str, usize), &[u8], Expected<'_>)] = &[
        (TLS, b"\x15\x03\x00\x00\x02\x02\x28", Some((Status::L6Ok, 0, ""))),
        (TLS, b"hello", Some((Status::L6Response, 0, ""))),
        (SMTP_GREETING, b"22", None),
        (SMTP_GREETING, b"220 mx ESMTP\r\n", Some((Status::L7Ok, 220, "mx ESMTP"))),
        (SMTP_GREETING, b"220-mx\r\n220 more\r\n", Some((Status::L7Response, 0, "220-mx"))),
        (SMTP_GREETING, b"hello\r\n", Some((Status::L7Response, 0, "hello"))),
        (SMTP_GREETING, b"554 no\r\n", Some((Status::L7Status, 554, "no"))),
        (SMTP_HELLO, b"250-hi\r\n", None),
        // As many lines as fit in a buffer: the stack must not grow with them.
        (SMTP_HELLO, &b"250-\n".repeat(13_000), None),
        (SMTP_HELLO, b"250-hi\r\n250 SIZE\r\n", Some((Status::L7Ok, 250, "SIZE"))),
        (SMTP_HELLO, b"500 no\r\n", Some((Status::L7Status, 500, "no"))),
        (SMTP_QUIT, b"221 bye\r\n", Some((Status::L7Ok, 221, "bye"))),
        (MYSQL_GREETING, &greeting[..9], None),
        (MYSQL_GREETING, &greeting, Some((Status::L7Ok, 0, "5.7.1"))),
        (
            MYSQL_GREETING,
            &packet(0, b"\xff\x6a\x04Host is not allowed"),
            Some((Status::L7Status, 1130, "Host is not allowed")),
        ),
        (POSTGRESQL, b"R\0\0\0", None),
        (POSTGRESQL, b"R\0\0\0\x08\0\0\0\0", Some((Status::L7Ok, 0, "PostgreSQL server is ok"))),
        (
            POSTGRESQL,
            b"R\0\0\0\x17\0\0\0\x0aSCRAM-SHA-256\0\0",
            Some((Status::L7Ok, 0, "PostgreSQL server is ok")),
        ),
        (POSTGRESQL, b"E\0\0\0\x20SFATAL\0C28000\0Mno\0\0", Some((Status::L7Response, 0, "FATAL"))),
        (POSTGRESQL, b"hello there", Some((Status::L7Status, 0, "PostgreSQL unknown error"))),
        (REDIS, b"+PO", None),
        (REDIS, b"+PONG\r\n", Some((Status::L7Ok, 0, "Redis server is ok"))),
        (REDIS, b"-NOAUTH\r\n", Some((Status::L7Status, 0, "-NOAUTH"))),
        (LDAP, b"0\x0c", None),
        (LDAP, b"0\x0c\x02\x01\x01a\x07\n\x01\0\x04\0\x04\0", Some((Status::L7Ok, 0, "Success"))),
        (LDAP, b"0\x84\0\0\0\x10\x02\x01\x01a\x84\0\0\0\x07\n\x01", None),
        (LDAP, b"0\x84\0\0\0\x10\x02\x01\x01a\x84\0\0\0", None),
        (
            LDAP,
            b"0\x84\0\0\0\x10\x02\x01\x01a\x84\0\0\0\x07\n\x01\0\x04\0\x04\0",
            Some((Status::L7Ok, 0, "Success")),
        ),
        (LDAP, b"0\x0c\x02\x01\x01a\x07\n\x01\x31\x04\0\x04\0", Some((Status::L7Status, 49, see))),
        (LDAP, b"nothing like that", Some((Status::L7Response, 0, "Not LDAPv3 protocol"))),
        (SPOP, b"\0\0\0\x14\x65\0\0\0\x01\0\0\x07vers", None),
        (
            SPOP,
            b"\0\0\0\x27\x65\0\0\0\x01\0\0\x07version\x08\x032.0\x0emax-frame-size\x03\xfc\xf0\x06",
            Some((Status::L7Ok, 0, "SPOA server is ok")),
        ),
        (
            SPOP,
            b"\0\0\0\x27\x65\0\0\0\x01\0\0\x07version\x08\x031.0\x0emax-frame-size\x03\xfc\xf0\x06",
            Some((Status::L7Response, 0, "unsupported version")),
        ),
        (
            SPOP,
            b"\0\0\0\x07\x65\0\0\0\0\0\0",
            Some((Status::L7Response, 0, "invalid frame received")),
        ),
        (SPOP, b"\0\0\0\0", Some((Status::L7Response, 0, "invalid frame received"))),
    ];
    for (expectation, input, expected) in cases {
        let expected = expected.map(|(status, code, info)| (status, code, info.to_owned()));
        assert_eq!(
            verdict_for(*expectation, input, false),
            expected,
            "{expectation:?} {}",
            input.escape_ascii()
        );
    }
}

#[test]
fn no_response_panics_and_every_close_gives_a_verdict() {
    let seeds: [&[u8]; 5] = [
        b"\xff\xff\xff\xff\xff",
        b"0\x84\xff\xff\xff\xff\x02\x01\x01a\x84",
        b"E\0\0\0\0\0\0\0",
        b"250-\r\n250-\r\n",
        b"\x01\0\0\0\xff\0\0\0\0",
    ];
    let expectations =
        [TLS, SMTP_GREETING, SMTP_HELLO, MYSQL_GREETING, POSTGRESQL, REDIS, LDAP, SPOP];
    for expectation in expectations {
        for seed in seeds {
            for length in 0..=seed.len() {
                assert_ne!(
                    verdict_for(expectation, &seed[..length], true),
                    None,
                    "{expectation:?}"
                );
            }
        }
    }
}

#[test]
fn a_lone_expect_keeps_the_uri_of_defaults() {
    for lines in ["option httpchk HEAD /up", "option httpchk HEAD /\n http-check send uri /up"] {
        let text = format!("defaults\n {lines}\nbackend b\n http-check expect status 200\n");
        let files = Memory::new().with("a.cfg", text.as_str());
        let config = load(&[PathBuf::from("a.cfg")], &Options::default(), &files).config;
        let kind = &config.expect("a valid file").proxies[0].checks.kind;
        let CheckKind::Http(steps) = kind else { panic!("{kind:?}") };
        let StepAction::Request(request) = &steps[0].action else { panic!("{steps:?}") };
        assert_eq!((&*request.method, request.uri.text()), ("HEAD", "/up"));
    }
}
