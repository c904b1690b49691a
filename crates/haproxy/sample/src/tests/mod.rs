//! Evaluates expressions on test inputs and expects HAProxy's results.

mod inputs;

use inputs::Fixture;

use crate::condition::Holds;
use crate::inputs::Bytes;
use crate::termination::{Cause, Phase, Termination};
use crate::{Compiler, Files, Format, FormatTarget, Inputs};

/// Escapes unprintable bytes, as in `expressions.txt`.
fn escaped(text: &[u8]) -> String {
    let show = |byte: &u8| match byte {
        b'\\' => "\\\\".to_owned(),
        b'\n' => "\\n".to_owned(),
        b'\t' => "\\t".to_owned(),
        b'\r' => "\\r".to_owned(),
        b' '..=b'~' => char::from(*byte).to_string(),
        _ => format!("\\x{byte:02x}"),
    };
    text.iter().map(show).collect()
}

fn words(text: &str) -> Vec<&str> {
    text.split(' ').filter(|word| !word.is_empty()).collect()
}

fn rendered(format: &Format, inputs: &Inputs<'_>) -> String {
    let mut out = Vec::new();
    format.render(inputs, &mut out);
    escaped(&out)
}

#[test]
fn expression_results_match_haproxy() {
    let fixture = Fixture::new();
    let mut wrong = Vec::new();
    for line in include_str!("expressions.txt").lines().filter(|line| !line.starts_with('#')) {
        let (input, expected) = line.split_once(" =>").expect(line);
        let mut compiler = fixture.compiler();
        let inputs = fixture.inputs();
        let found = if let Some(condition) = input.strip_prefix("IF") {
            match compiler.condition(&words(condition)) {
                Ok(it) => if it.holds(&inputs) == Holds::Yes { "yes" } else { "no" }.to_owned(),
                Err(error) => format!("! {error}"),
            }
        } else {
            let text = match input.strip_prefix("FMT ") {
                Some(format) => format.to_owned(),
                None => format!("%[{input}]"),
            };
            match compiler.format(&text, FormatTarget::Message) {
                Ok(format) => rendered(&format, &inputs),
                Err(error) => format!("! {error}"),
            }
        };
        let expected = expected.strip_prefix(' ').unwrap_or(expected);
        let same =
            if expected == "!" { found.starts_with("! ") } else { found.trim_end() == expected };
        if !same {
            wrong.push(format!("{input} => {found}, not {expected}"));
        }
    }
    assert!(wrong.is_empty(), "{} differ:\n{}", wrong.len(), wrong.join("\n"));
}

/// The expected lines are those that HAProxy logged for the same requests.
#[test]
fn log_lines_match_haproxy() {
    let mut fixture = Fixture::new();
    fixture.record.status = 200;
    fixture.record.bytes_read = 77;
    fixture.record.request = 0;
    fixture.record.termination = Termination::new(Cause::LocalResponse, Phase::Request);
    fixture.record.connections = [1, 1, 0, 0];
    fixture.record.request_line = Some(b"GET /a\"b{|}?x=1 HTTP/1.1".to_vec());
    let line = |fixture: &Fixture, format: &Format| rendered(format, &fixture.inputs());
    let start = "127.0.0.1:42810 [17/Dec/2026:09:58:26.155] fe fe/<NOSRV> ";
    assert_eq!(
        line(&fixture, &Format::httplog()),
        format!(
            "{start}0/-1/-1/-1/0 200 77 - - LR-- 1/1/0/0/0 0/0 \"GET /a#22b{{|}}?x=1 HTTP/1.1\""
        )
    );
    assert_eq!(line(&fixture, &Format::tcplog()), format!("{start}-1/-1/0 77 LR 1/1/0/0/0 0/0"));
    assert!(line(&fixture, &Format::httpslog()).ends_with("HTTP/1.1\" 0/-/-/-/0 -/-/-"));
    fixture.captures = vec![Some(b"one".to_vec()), Some(b"a\"b]\\{|}#\xff\t.".to_vec())];
    let capture = "a#22b]\\#7B#7C#7D#23#FF#09.".replace('\\', "\\\\");
    let request = "\"GET /a#22b{|}?x=1 HTTP/1.1\"";
    for (format, expected) in [
        ("%hr|%{+Q}hr", format!("{{one|{capture}}}|\"{{one|{capture}}}\"")),
        ("%hrl|%{+Q}hrl", format!("one {capture}|\"one\" \"{capture}\"")),
        (
            "%{+Q}o %ci %[src] %r %{-Q}ci",
            format!("\"127.0.0.1\" \"127.0.0.1\" {request} 127.0.0.1"),
        ),
        ("%{+Q,+X}o %ci %ST %r", format!("7F000001 200 {request}")),
        ("%{+Q}CC|%{+Q}ID|%{+Q}bi|%CC|%bi|%bp", "\"\"|\"\"|\"\"|-|-|-".to_owned()),
        ("a  b   %ci  %[str()]  x", "a b 127.0.0.1 - x".to_owned()),
        (" lead", "lead".to_owned()),
        ("%[src,lower] end ", "127.0.0.1 end ".to_owned()),
        ("%HM|%HP|%HPO|%HQ|%HV", "GET|/a#22b{|}|/a#22b{|}|?x=1|HTTP/1.1".to_owned()),
        (
            "%{+X}Ts|%{+X}ms|%T|%Ts|%ms",
            "6B23B242|9B|17/Dec/2026:09:58:26 +0000|1797501506|155".to_owned(),
        ),
        ("%{+bin}[bin(610062)]", r"a\x00b".to_owned()),
    ] {
        let format = fixture.compiler().format(format, FormatTarget::Line).expect(format);
        assert_eq!(line(&fixture, &format), expected, "{format:?}");
    }
    // A malformed request has no captures.
    (fixture.record.request_line, fixture.captures) = (None, vec![None, None]);
    assert!(line(&fixture, &Format::httplog()).ends_with(" 0/0 \"<BADREQ>\""));
}

#[test]
fn conditions_wait_for_incomplete_input() {
    let fixture = Fixture::new();
    let holds = |condition: &str, data: &[u8], complete| {
        let condition = fixture.compiler().condition(&words(condition)).expect(condition);
        let payload = Bytes { data, complete };
        condition.holds(&Inputs { request: None, payload, ..fixture.inputs() })
    };
    let odd_name = hello("WWW.example.com.:443");
    let hello = hello("www.example.com");
    let in_odd_record = [&[22, 4], &hello[2..]].concat();
    for (condition, data, early, late) in [
        ("{ req.len gt 3 }", &b"ab"[..], Holds::NotYet, Holds::No),
        ("{ req.len gt 3 }", b"abcd", Holds::Yes, Holds::Yes),
        ("unless { req.len gt 3 }", b"ab", Holds::NotYet, Holds::Yes),
        ("{ req.payload(0,2) -m str ab }", b"a", Holds::NotYet, Holds::No),
        ("WAIT_END", b"", Holds::NotYet, Holds::Yes),
        ("FALSE WAIT_END", b"", Holds::No, Holds::No),
        ("WAIT_END FALSE", b"", Holds::NotYet, Holds::No),
        ("TRUE || WAIT_END", b"", Holds::Yes, Holds::Yes),
        ("{ req.ssl_hello_type 1 }", &hello, Holds::Yes, Holds::Yes),
        ("{ req.ssl_hello_type 1 }", &hello[..30], Holds::NotYet, Holds::No),
        ("{ req.ssl_hello_type 1 }", b"GET / HTTP/1.1\r\n\r\n", Holds::No, Holds::No),
        ("{ req.ssl_sni -i WWW.example.com }", &hello, Holds::Yes, Holds::Yes),
        ("{ req.ssl_sni www.example.com }", &odd_name, Holds::Yes, Holds::Yes),
        ("{ req.ssl_sni -m end :443 }", &odd_name, Holds::Yes, Holds::Yes),
        ("{ req.ssl_sni -i www.example.org }", &hello, Holds::No, Holds::No),
        ("{ req.ssl_sni www.example.com }", &in_odd_record, Holds::Yes, Holds::Yes),
        ("{ req.ssl_sni www.example.com }", &in_odd_record[..3], Holds::NotYet, Holds::No),
        ("{ req.ssl_alpn h2 }", b"", Holds::NotYet, Holds::No),
        ("{ req.ssl_alpn h2 }", &hello, Holds::Yes, Holds::Yes),
        ("{ req.ssl_alpn h2 }", &hello[..30], Holds::NotYet, Holds::No),
        ("{ req.ssl_alpn h2 }", &hello[..hello.len() - 1], Holds::NotYet, Holds::No),
        ("{ req.ssl_ver 3.3 }", &hello, Holds::Yes, Holds::Yes),
        ("{ req.ssl_ver 3.1 }", b"\x80\x2e\x01\x03\x01", Holds::Yes, Holds::Yes),
        ("{ req.ssl_ver 3.1 }", b"\x80\x2e\x01", Holds::NotYet, Holds::No),
        ("HTTP", b"GET / HTTP/1.1\r\n\r\n", Holds::Yes, Holds::Yes),
        ("HTTP", b"GET / HT", Holds::NotYet, Holds::No),
        ("HTTP", &hello, Holds::No, Holds::No),
    ] {
        assert_eq!(holds(condition, data, false), early, "{condition}, incomplete input");
        assert_eq!(holds(condition, data, true), late, "{condition}, complete input");
    }
}

/// A ClientHello with this SNI name, and ALPN for HTTP/2.
fn hello(name: &str) -> Vec<u8> {
    let sized = |content: &[u8]| [&(content.len() as u16).to_be_bytes()[..], content].concat();
    let names = sized(&[&[0][..], &sized(name.as_bytes())].concat());
    let protocols = sized(b"\x02h2");
    let extensions = sized(&[&[0, 0][..], &sized(&names), &[0, 16], &sized(&protocols)].concat());
    let body = [&[3, 3][..], &[7; 32], &[0], &sized(&[0x13, 1]), &[1, 0], &extensions].concat();
    let message = [&[1, 0][..], &sized(&body)].concat();
    [&[22, 3, 1][..], &sized(&message)].concat()
}

#[test]
fn errors_have_a_position_and_a_suggestion() {
    let fixture = Fixture::new();
    let mut compiler = fixture.compiler();
    let error = compiler.expression("src,ipmsk(24)").expect_err("a mistake");
    assert_eq!((error.at.clone(), error.message.as_str()), (4..9, "unknown converter 'ipmsk'"));
    assert_eq!(error.help.as_deref(), Some("did you mean 'ipmask'?"));
    let error =
        compiler.condition(&["if", "TRUE", "{", "pth_beg", "/", "}"]).expect_err("a mistake");
    assert_eq!((error.word, error.at), (3, 0..7));
    let error =
        compiler.condition(&["if", "{", "src", "10.0.0.0/8", "x", "}"]).expect_err("a mistake");
    assert_eq!((error.word, error.at), (4, 0..1));
    let error = compiler.format("a %[src,foo] b", FormatTarget::Message).expect_err("a mistake");
    assert_eq!(error.at, 8..11);
    compiler.acl("is_api", &["path_beg", "/api"]).expect("an ACL");
    let error = compiler.condition(&["if", "!is_apy"]).expect_err("a mistake");
    assert_eq!((error.word, error.at), (1, 1..7));
    assert_eq!(error.help.as_deref(), Some("did you mean 'is_api'?"));
}

#[test]
fn acls_reject_fetches_that_never_return_a_value() {
    let fixture = Fixture::new();
    let mut compiler = fixture.compiler();
    compiler.format("%[ssl_fc_unique_id,hex]", FormatTarget::Message).expect("a format");
    compiler.acl("bound", &["ssl_fc_unique_id", "-m", "found"]).expect_err("a mistake");
    let words = ["unless", "{", "ssl_fc_unique_id", "-m", "found", "}"];
    let error = compiler.condition(&words).expect_err("a mistake");
    assert_eq!((error.word, error.at), (2, 0..16));
}

/// `add acl #2` in a script means the same list as in HAProxy.
#[test]
fn lists_have_haproxys_numbers() {
    struct Known;
    impl Files for Known {
        fn read(&self, _: &str) -> Result<String, String> {
            Ok("/known\n".to_owned())
        }
    }
    let mut compiler = Compiler::new(&Known, Vec::new());
    compiler.acl("known", &["path", "-f", "known.lst"]).expect("an ACL");
    compiler.acl("third", &["path", "-u", "3", "/third"]).expect("an ACL");
    for _ in 0..2 {
        compiler.condition(&["if", "METH_POST"]).expect("a condition");
    }
    compiler.acl("last", &["path", "/last"]).expect("an ACL");
    compiler.acl("late", &["path", "-u", "4", "/late"]).expect("an ACL");
    compiler.number_lists();
    let numbers: Vec<_> =
        compiler.lists().iter().map(|list| (list.id(), list.entry_count())).collect();
    let expected = [(0, 1), (1, 0), (3, 1), (2, 1), (5, 1), (4, 1)];
    assert_eq!(numbers, expected.map(|(number, length)| (Some(number), length)));
}

#[test]
fn lines_of_one_acl_are_alternatives() {
    let fixture = Fixture::new();
    let mut compiler = fixture.compiler();
    compiler.acl("static", &["path_end", ".css"]).expect("an ACL");
    let before = compiler.condition(&["if", "static"]).expect("a condition");
    compiler.acl("static", &["path_end", ".html"]).expect("an ACL");
    let after = compiler.condition(&["if", "static"]).expect("a condition");
    assert_eq!(before.holds(&fixture.inputs()), Holds::No);
    assert_eq!(after.holds(&fixture.inputs()), Holds::Yes);
}
