use sample::termination::Cause::{
    ClientAbort, LocalResponse, Normal, ProxyAbort, ServerAbort, ServerTimeout,
};
use sample::termination::Termination;

use super::*;

const START: u64 = 1_800_000_000;

fn at(seconds: u64) -> Timestamp {
    Timestamp::from_micros((START + seconds) * 1_000_000)
}

/// A request to which its server responded with 500.
fn failed(server: &str, target: &str) -> Record {
    Record {
        backend: Some("app".into()),
        server: Some(server.into()),
        status: 500,
        server_status: 500,
        request_line: Some(format!("GET {target} HTTP/1.1").into_bytes()),
        ..Record::new("www".into(), UNIX_EPOCH, true)
    }
}

fn add(recent: &RecentRequests, thread: usize, record: &Record, seconds: u64) {
    recent.record(thread, Kind::ServerError, record, PhaseDurations::default(), at(seconds));
}

fn all(recent: &RecentRequests, now: u64) -> Recorded {
    recent.select(&Query::default(), at(now)).unwrap()
}

fn paths(group: &Group) -> Vec<(&str, u64)> {
    group.paths.iter().map(|it| (&*it.path, it.count)).collect()
}

#[test]
fn only_failures_and_long_waits_for_response_headers_are_recorded() {
    let waited =
        |server| PhaseDurations { queue: 300, connect: 200, server, ..PhaseDurations::default() };
    let download = PhaseDurations { client: 5000, transfer: 60_000, ..PhaseDurations::default() };
    for (http, cause, phase, status, server_status, spent, expected) in [
        (true, Normal, Phase::None, 500, 500, waited(5000), Some(Kind::ServerError)),
        (true, LocalResponse, Phase::Headers, 200, 503, waited(0), Some(Kind::ServerError)),
        (true, ServerTimeout, Phase::Headers, 504, 0, waited(5000), Some(Kind::ProxyError)),
        (true, ProxyAbort, Phase::Headers, 502, 200, waited(0), Some(Kind::ProxyError)),
        (false, ServerAbort, Phase::Connect, 0, 0, waited(0), Some(Kind::ProxyError)),
        (true, Normal, Phase::None, 200, 200, waited(500), Some(Kind::Slow)),
        (true, ClientAbort, Phase::Headers, 0, 0, waited(500), Some(Kind::Slow)),
        (true, Normal, Phase::None, 404, 404, waited(499), None),
        (true, Normal, Phase::None, 200, 200, download, None),
        (true, Normal, Phase::None, 101, 101, waited(5000), None),
        (true, ProxyAbort, Phase::Tarpit, 500, 0, waited(5000), None),
        (false, Normal, Phase::None, 0, 0, waited(5000), None),
    ] {
        let termination = Termination { cause, phase };
        let record = Record { http, termination, status, server_status, ..failed("a", "/") };
        assert_eq!(classify(&record, spent), expected, "{record:?}");
    }
    assert_eq!(classify(&failed("<lua.page>", "/"), download), Some(Kind::ProxyError));
}

#[test]
fn no_parameters_credentials_or_control_characters_are_stored() {
    let long = format!("/{}", "a".repeat(500));
    for (target, stored) in [
        ("/a?token=secret", "/a"),
        ("/a;jsessionid=secret/b", "/a"),
        ("/a%3Ftoken=secret", "/a"),
        ("/a%253ftoken=secret", "/a"),
        ("/a#secret", "/a"),
        ("http://user:secret@host/a?secret", "/a"),
        ("http://user:secret", "*"),
        ("user:secret@host:443", "*"),
        ("/\x1b[2J\u{202e}", "/%1B[2J%E2%80%AE"),
        (&long, &format!("{}…", &long[..MAX_PATH_LENGTH])),
    ] {
        let recent = RecentRequests::new(at(0));
        add(&recent, 0, &failed("a", target), 0);
        let group = &all(&recent, 0).summary.groups[0];
        assert_eq!(paths(group), [(stored, 1)]);
        assert_eq!(group.examples[0].path.as_deref(), Some(stored));
    }
    assert_eq!(path(b"/\xff\xfe/a;secret"), b"/\xff\xfe/a");
}

#[test]
fn a_burst_on_several_threads_is_counted_exactly_and_displaces_nothing() {
    let recent = &RecentRequests::new(at(0));
    add(recent, 0, &failed("b", "/rare"), 0);
    std::thread::scope(|scope| {
        for thread in 0..4 {
            scope.spawn(move || {
                let record = failed("a", "/burst");
                (0..25_000).for_each(|number| add(recent, thread, &record, number / 250));
            });
        }
        let mut before = 0;
        for _ in 0..100 {
            let seen = all(recent, 99).summary.failed;
            assert!((before..=100_001).contains(&seen), "{seen} after {before}");
            before = seen;
        }
    });
    let summary = all(recent, 200).summary;
    assert_eq!(summary.failed, 100_001);
    let found: Vec<_> = summary.groups.iter().map(paths).collect();
    assert_eq!(found, [[("/burst", 100_000)], [("/rare", 1)]]);
    assert_eq!((summary.groups[0].tally.first, summary.groups[0].tally.last), (at(0), at(99)));
    assert!(lock(&recent.archive).rows < 20);
}

#[test]
fn a_frequent_path_is_found_among_many_and_the_rest_is_counted() {
    let recent = RecentRequests::new(at(0));
    for number in 0..3000 {
        let is_frequent = number >= 1000 && number % 2 == 0;
        let target = if is_frequent { "/cart".to_owned() } else { format!("/user/{number}") };
        add(&recent, 0, &failed("a", &target), 0);
    }
    let group = &all(&recent, 0).summary.groups[0];
    assert_eq!((group.tally.count, paths(group)[0]), (3000, ("/cart", 1000)));
    assert_eq!((group.paths.len(), group.other_paths()), (MAX_PATHS, 1991));
    let query = Query { path: Some("/user".into()), ..Query::default() };
    let summary = recent.select(&query, at(0)).unwrap().summary;
    assert_eq!((summary.failed, summary.uncertain), (9, 1991));
}

#[test]
fn too_many_causes_keep_their_total_and_shorten_the_history() {
    let recent = RecentRequests::new(at(0));
    for minute in 0..30 {
        for server in 0..300 {
            add(&recent, server % 2, &failed(&server.to_string(), "/"), minute * 60);
        }
    }
    let Recorded { kept_since, summary } = all(&recent, 30 * 60);
    assert_eq!((kept_since, summary.failed), (at(9 * 60), 21 * 300));
    assert_eq!(summary.beyond(usize::MAX), 21 * 100);
    let query = Query { backend: Some("app".into()), ..Query::default() };
    let summary = recent.select(&query, at(30 * 60)).unwrap().summary;
    assert_eq!((summary.failed, summary.uncertain), (21 * 256, 21 * 44));
}

#[test]
fn the_window_starts_at_a_full_minute_and_records_expire() {
    let recent = RecentRequests::new(at(5));
    for seconds in [10, 70, 130] {
        add(&recent, 0, &failed("a", "/"), seconds);
    }
    let since = |seconds| {
        let query = Query { since: at(seconds), ..Query::default() };
        recent.select(&query, at(140)).unwrap().summary.failed
    };
    assert_eq!([0, 60, 119, 120, 180].map(since), [3, 2, 2, 1, 0]);
    assert_eq!(all(&recent, 140).kept_since, at(5));
    let next_day = all(&recent, RETENTION + 60);
    assert_eq!((next_day.kept_since, next_day.summary.failed), (at(60), 2));
    // The clock is set back.
    let earlier = all(&recent, 0);
    assert_eq!((earlier.kept_since, earlier.summary.failed), (at(0), 1));
}

#[test]
fn filters_select_requests_and_invalid_ones_are_explained() {
    let recent = RecentRequests::new(at(0));
    add(&recent, 0, &failed("a", "/api/x"), 0);
    add(&recent, 0, &failed("a", "/shop"), 0);
    add(&recent, 0, &Record { status: 503, server_status: 503, ..failed("b", "/api/y") }, 0);
    let count = |name: &str, value: &str| {
        let given = |field: &str| (field == name).then(|| value.to_owned());
        let [frontend, backend, server, status, path] =
            ["frontend", "backend", "server", "status", "path"].map(given);
        let query = Query { since: at(0), frontend, backend, server, status, path };
        recent.select(&query, at(0)).map(|it| it.summary.failed)
    };
    for (name, value, expected) in [
        ("frontend", "www", 3),
        ("frontend", "app", 0),
        ("backend", "www", 0),
        ("server", "a", 2),
        ("status", "503", 1),
        ("status", "5xx", 3),
        ("path", "/api", 2),
    ] {
        assert_eq!(count(name, value), Ok(expected), "{name} {value}");
    }
    assert!(count("status", "bad").unwrap_err().contains("not a valid status"));
    assert!(count("path", "/a?b").unwrap_err().contains("without host and parameters"));
}
