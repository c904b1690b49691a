//! Which records a name selects.

use standfast_control::{Record, Severity, Timestamp};

#[test]
fn record_subjects_match_the_server_notations_of_commands() {
    let web = "[203.0.113.2]:tcp:80 of [198.51.100.1]:tcp:80";
    let marked = "[2001:db8::2]:none:0 of FWM 3 IPv6";
    for (subject, name, is_about) in [
        (web, "203.0.113.2", true),
        (web, "203.0.113.2:80", true),
        (web, "tcp:198.51.100.1:80", true),
        (web, "udp:198.51.100.1:80", false),
        (web, "203.0.113.2:8", false),
        (web, "203.0.113.20", false),
        (web, "web", false),
        (marked, "2001:db8::2", true),
        (marked, "fwmark:3", true),
        (marked, "fwmark:4", false),
        ("[WEB]:0", "WEB", true),
        ("[WEB2]:0", "WEB", false),
        ("app/web1", "web1", true),
        ("app/web10", "web1", false),
    ] {
        let record = Record {
            seq: 1,
            time: Timestamp::default(),
            severity: Severity::Info,
            subject: Some(subject.to_owned()),
            kind: String::new(),
            from: None,
            to: None,
            message: String::new(),
            cause: None,
            hint: None,
        };
        assert_eq!(record.is_about(name), is_about, "{subject}: {name}");
    }
}
