//! Test case files for `standfast try`: requests and their expected results.
//!
//! ```text
//! # The request and its options, as on the command line. Expectations are indented below it.
//! GET https://www.example.com/api/x --from 203.0.113.7
//!     backend api
//!     header x-forwarded-proto: https
//!     no header cookie
//! ```

use std::fmt::Write as _;
use std::path::Path;

use clap::Parser as _;
use serde::Serialize;
use sorting::Arrange as _;

use super::Subject;
use super::report::Report;
use crate::arguments::standfast::{CaseLine, Client};

/// The results of a file.
#[derive(Debug, Serialize)]
pub(super) struct Outcome {
    file: String,
    cases: Vec<Case>,
}

/// A request and its differences from the expected result.
#[derive(Debug, Serialize)]
struct Case {
    line: usize,
    request: String,
    because: String,
    differences: Vec<Difference>,
}

#[derive(Debug, PartialEq, Eq, Serialize)]
struct Difference {
    line: usize,
    expected: String,
    /// `None`: there is no such fact.
    found: Option<String>,
}

/// Names of facts that expectations can start with, besides variables (`txn.user`).
const KNOWN: &[&str] = &[
    "backend",
    "capture",
    "closed",
    "destination",
    "destination-port",
    "frontend",
    "header",
    "log-level",
    "method",
    "priority-class",
    "priority-offset",
    "sc0",
    "sc1",
    "sc2",
    "server",
    "source",
    "source-port",
    "status",
    "timeout",
    "uri",
];

/// Runs all requests of a file. The client options on the command line are defaults.
pub(super) fn run(subject: &Subject, path: &Path, client: &Client) -> Result<Outcome, String> {
    let file = path.display().to_string();
    let text = read(path).map_err(|error| format!("{file}: {error}"))?;
    check(subject, file, &text, client)
}

/// The file may be a pipe.
fn read(path: &Path) -> Result<String, Box<dyn std::error::Error>> {
    let bytes = textfile::read_file(&std::fs::File::open(path)?)?;
    Ok(String::from_utf8(textfile::decode(&bytes)?)?)
}

fn check(subject: &Subject, file: String, text: &str, client: &Client) -> Result<Outcome, String> {
    let mut cases: Vec<Case> = Vec::new();
    let mut report: Option<Report> = None;
    for (number, line) in text.lines().enumerate().map(|(at, line)| (at + 1, line)) {
        let wrong = |error: &str| format!("{file}:{number}: {error}");
        let words = line.trim();
        if words.is_empty() || words.starts_with('#') {
            continue;
        }
        if !line.starts_with([' ', '\t']) {
            let split = shlex::split(words).ok_or_else(|| wrong("unterminated quote"))?;
            let parsed = CaseLine::try_parse_from(std::iter::once("case".to_owned()).chain(split));
            let parsed = parsed
                .map_err(|error| wrong(error.to_string().lines().next().unwrap_or_default()))?;
            let found = subject
                .evaluate(&parsed.words, &parsed.client.or(client))
                .map_err(|it| wrong(&it))?;
            let because = found.because().to_owned();
            let request = words.to_owned();
            cases.push(Case { line: number, request, because, differences: Vec::new() });
            report = Some(found);
            continue;
        }
        let (Some(case), Some(report)) = (cases.last_mut(), &report) else {
            return Err(wrong("the first line must be a request, without indentation"));
        };
        let found = compare(words, report.facts()).map_err(|error| wrong(&error))?;
        case.differences.extend(found.map(|found| Difference {
            line: number,
            expected: words.to_owned(),
            found,
        }));
    }
    Ok(Outcome { file, cases })
}

/// Compares an expectation with the facts. `Some`: the difference. `Err`: the line is invalid.
fn compare(line: &str, facts: &[(String, String)]) -> Result<Option<Option<String>>, String> {
    let (absent, wanted) = match line.strip_prefix("no ") {
        Some(rest) => (true, rest.trim()),
        None => (false, line),
    };
    let ends = |at: usize| at == wanted.len() || wanted[at..].starts_with([' ', ':', '\t']);
    let word = wanted.split([' ', ':', '\t']).next().unwrap_or_default();
    if !KNOWN.contains(&word) && sample::variables::Name::parse(word).is_none() {
        let close = findings::meant::closest(word, KNOWN.iter().copied());
        let close = close.map_or_else(String::new, |close| format!("; did you mean '{close}'?"));
        return Err(format!("unknown name '{word}'{close} Known names: {}", KNOWN.join(", ")));
    }
    // Header names are case-insensitive.
    let same = |name: &str| {
        wanted.get(..name.len()).is_some_and(|it| it.eq_ignore_ascii_case(name)) && ends(name.len())
    };
    let found: Vec<_> = facts.iter().filter(|(name, _)| same(name)).collect();
    let actual = || {
        let all: Vec<_> = found.iter().map(|(name, value)| format!("{name} {value}")).collect();
        (!all.is_empty()).then(|| all.join(", "))
    };
    let as_expected = match found.first() {
        None => absent,
        Some(_) if absent => false,
        Some((name, _)) => {
            let value = wanted[name.len()..].trim_start_matches(':').trim();
            let sorted = |text: &str| {
                let mut words: Vec<_> = text.split_whitespace().map(str::to_owned).collect();
                words.arrange();
                words
            };
            value.is_empty()
                || found.iter().any(|(_, it)| it == value)
                || (name == "server" && found.iter().any(|(_, it)| sorted(it) == sorted(value)))
        }
    };
    Ok((!as_expected).then(actual))
}

impl Outcome {
    /// Whether a result differs.
    pub(super) fn differs(&self) -> bool {
        self.cases.iter().any(|case| !case.differences.is_empty())
    }

    pub(super) fn json(&self) -> String {
        serde_json::to_string_pretty(self).unwrap_or_default() + "\n"
    }

    /// The differences, then their number.
    pub(super) fn text(&self) -> String {
        let mut out = String::new();
        let wrong = self.cases.iter().filter(|case| !case.differences.is_empty());
        // Writing to a String cannot fail.
        for case in wrong.clone() {
            let _ = writeln!(out, "{}:{}: {}", self.file, case.line, case.request);
            for it in &case.differences {
                let found = it.found.as_deref().unwrap_or("(not present)");
                let _ = writeln!(out, "  - {}\n  + {found}", it.expected);
            }
            let _ = writeln!(out, "  because {}\n", case.because);
        }
        let (all, wrong) = (self.cases.len(), wrong.count());
        let _ = match wrong {
            0 => writeln!(out, "{}: {all} as expected", self.file),
            _ => writeln!(
                out,
                "{}: {wrong} of {all} not as expected (- expected, + found)",
                self.file
            ),
        };
        out
    }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use haproxy_cfg::Memory;

    use super::*;

    const CONFIGURATION: &str = "\
defaults
    mode http
    timeout client 10s
    timeout connect 5s
    timeout server 10s
frontend web
    bind :80
    acl is_api path_beg /api
    http-request deny if { path_beg /admin } !{ src 10.0.0.0/8 }
    http-request set-header x-path %[path]
    http-request pause 60s if { path /later }
    use_backend api if is_api
    default_backend www
backend api
    balance source
    option forwardfor
    server a1 198.51.100.1:80
    server a2 198.51.100.2:80
backend www
    cookie SRV insert indirect
    server w1 198.51.100.3:80 cookie one
    server w2 unknown.example:80 cookie two
frontend names
    mode tcp
    bind :5432
    tcp-request inspect-delay 5s
    tcp-request content accept if { req.ssl_hello_type 1 }
    use_backend pg if { req.ssl_sni -i pg.example.com }
backend pg
    mode tcp
    server p1 198.51.100.5:5432
";

    fn subject(text: &str) -> Subject {
        Subject::read(&[PathBuf::from("/h.cfg")], &Memory::new().with("/h.cfg", text)).unwrap()
    }

    fn outcome(cases: &str) -> Outcome {
        check(&subject(CONFIGURATION), "cases".to_owned(), cases, &Client::default()).unwrap()
    }

    fn assert_holds(configuration: &str, cases: &str) {
        let outcome = check(&subject(configuration), "cases".to_owned(), cases, &Client::default());
        let outcome = outcome.unwrap();
        assert!(!outcome.differs(), "{}", outcome.text());
    }

    #[test]
    fn real_time_requests_are_routed_as_by_the_proxy() {
        let started = std::time::Instant::now();
        let outcome = outcome(
            "\
http://www.example.com/later
    backend www
GET http://www.example.com/api/x --from 203.0.113.7
    backend api
    header x-path: /api/x
    header x-forwarded-for 203.0.113.7
http://www.example.com/ -H 'Cookie: SRV=two; a=b'
    server w2
    header cookie a=b
http://www.example.com/
    server w1 w2
    no header cookie
http://www.example.com/ --down www/w1 --down www/w2
    status 503
# The office network is allowed.
http://www.example.com/admin --from 10.1.2.3
    backend www
http://www.example.com/admin
    status 403
    no backend
tcp://db:5432 --sni PG.example.com
    server p1
tcp://db:5432 --data hello
    closed
",
        );
        assert!(!outcome.differs(), "{}", outcome.text());
        assert_eq!(outcome.cases.len(), 9);
        assert!(started.elapsed().as_secs() < 60, "a dry run must not pause");
    }

    #[test]
    fn variables_of_the_process_have_their_values() {
        assert_holds(
            "global\n set-var proc.live str(green)\ndefaults\n mode http\n\
             frontend web\n bind :80\n use_backend %[var(proc.live)]\n default_backend blue\n\
             backend blue\nbackend green\n",
            "http://a/\n backend green\n",
        );
    }

    #[test]
    fn client_gets_a_socket_that_it_can_reach() {
        assert_holds(
            "defaults\n mode http\nfrontend public\n bind :80\nfrontend local\n bind 127.0.0.1:80\n bind 127.0.0.1:81\n\
             frontend six\n bind :::80 v6only\n",
            "http://a/\n frontend public\nhttp://127.0.0.1/\n frontend local\nhttp://a:81/\n frontend local\n\
             http://a/ --from 2001:db8::1\n frontend six\nhttp://[2001:db8::2]/\n frontend six\n",
        );
    }

    #[test]
    fn server_is_down_with_the_one_that_it_tracks() {
        assert_holds(
            "defaults\n mode http\nlisten web\n bind :80\n server a 198.51.100.1:80 track checks/a\n\
             server b 198.51.100.2:80 track checks/b\n server spare 198.51.100.3:80 backup\n\
             backend checks\n server a 198.51.100.1:80 check\n server b 198.51.100.2:80 check disabled\n",
            "http://a/\n server a\nhttp://a/ --down checks/a\n server spare\n",
        );
    }

    #[test]
    fn a_server_is_up_whatever_its_init_state() {
        assert_holds(
            "defaults\n mode http\nlisten web\n bind :80\n server a 198.51.100.1:80 check init-state down\n\
             server b 198.51.100.2:80 track a backup\n server c 198.51.100.3:80 check init-state fully-down backup\n",
            "http://a/\n server a\nhttp://a/ --down web/b\n server a\nhttp://a/ --down web/a\n server c\n",
        );
    }

    #[test]
    fn an_address_needs_a_socket_of_its_ip_version() {
        let subject =
            subject("frontend web\n mode http\n bind :80\n bind :::81 v6only\n bind :::82\n");
        let is_served = |url: &str| subject.evaluate(&[url.to_owned()], &Client::default()).is_ok();
        assert!(!is_served("http://[2001:db8::1]/"));
        assert!(!is_served("http://203.0.113.1:81/"));
        assert!(is_served("http://203.0.113.1:82/"));
    }

    #[test]
    fn skipped_auth_request_is_noted() {
        let subject = subject(
            "listen web\n mode http\n bind :80\n http-request auth-request sso /auth if { path /admin }\n\
             server s 198.51.100.1:80\nbackend sso\n mode http\n server s 198.51.100.2:80\n",
        );
        for (url, is_noted) in [("http://a/admin", true), ("http://a/", false)] {
            let text = subject.evaluate(&[url.to_owned()], &Client::default()).unwrap().text(true);
            assert_eq!(text.contains("was not queried"), is_noted, "{text}");
        }
    }

    #[test]
    fn server_without_an_address_is_noted() {
        let subject = subject(
            "listen web\n mode http\n bind :80\n use-server a if { path /a }\n use-server b if TRUE\n\
             server a a.example.com:80 init-addr none\n server b 198.51.100.1:80\n",
        );
        for (url, is_noted) in [("http://a/a", true), ("http://a/", false)] {
            let text = subject.evaluate(&[url.to_owned()], &Client::default()).unwrap().text(true);
            assert_eq!(text.contains("without an address"), is_noted, "{text}");
        }
    }

    #[test]
    fn public_values_are_not_masked() {
        let subject = subject(
            "listen static\n mode http\n bind :80\n http-request set-header X-Cache-Key static\n\
             http-request set-header x-a Bearer if { hdr(authorization) -m beg Bearer } || TRUE\n\
             http-request set-header x-b %[path]\n server s 198.51.100.1:80\n",
        );
        let evaluate = |url: &str| subject.evaluate(&[url.to_owned()], &Client::default()).unwrap();
        let text = evaluate("http://a/static/b").text(true);
        assert!(text.contains("x-b: /static/b") && text.contains("x-a: Bearer"), "{text}");
        let json: String = evaluate("http://a/").json().split_whitespace().collect();
        assert!(json.contains(r#"["backend","static"]"#), "{json}");
    }

    #[test]
    fn difference_shows_expected_and_found_values() {
        let outcome = outcome("http://a/admin\n  status 200\n  header location /\n");
        assert_eq!(
            outcome.text(),
            "cases:1: http://a/admin\n\
             \x20 - status 200\n\
             \x20 + status 403\n\
             \x20 - header location /\n\
             \x20 + (not present)\n\
             \x20 because `http-request deny if { path_beg /admin } !{ src 10.0.0.0/8 }` (/h.cfg:9)\n\n\
             cases: 1 of 1 not as expected (- expected, + found)\n"
        );
    }

    #[test]
    fn an_expectation_is_a_fact_its_absence_or_a_value() {
        let fact = |name: &str, value: &str| (name.to_owned(), value.to_owned());
        let facts = [
            fact("backend", "api"),
            fact("server", "s1 s2"),
            fact("header x-a", "1"),
            fact("header x-a", "2"),
        ];
        for (line, expected) in [
            ("backend api", None),
            ("backend", None),
            ("backend ap", Some(Some("backend api".to_owned()))),
            ("server s2 s1", None),
            ("server s1", Some(Some("server s1 s2".to_owned()))),
            ("header X-A: 2", None),
            ("header x-a 3", Some(Some("header x-a 1, header x-a 2".to_owned()))),
            ("header x", Some(None)),
            ("no header x", None),
            ("no header x-a", Some(Some("header x-a 1, header x-a 2".to_owned()))),
            ("txn.user", Some(None)),
        ] {
            assert_eq!(compare(line, &facts), Ok(expected), "{line}");
        }
        assert!(
            compare("bakend api", &facts).is_err_and(|it| it.contains("did you mean 'backend'"))
        );
    }
}
