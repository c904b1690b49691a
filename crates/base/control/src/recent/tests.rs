use super::*;
use crate::proxy::ProxyReply;

fn at(seconds: u64) -> Timestamp {
    Timestamp::from_micros(seconds * 1_000_000)
}

fn cause(kind: Kind, status: Option<u16>, sent: Option<u16>, termination: &str) -> Cause {
    Cause {
        kind,
        status,
        server_status: sent,
        termination: termination.into(),
        frontend: "www".into(),
        backend: Some("app".into()),
        server: Some("web1".into()),
    }
}

/// A node whose server has returned 500 for one path.
fn node(name: &str, path: &str, count: u64, kept_since: u64) -> Report {
    let group = Group {
        cause: cause(Kind::ServerError, Some(500), Some(500), "--"),
        tally: Tally { count, first: at(700), last: at(700 + count), longest_wait_ms: count },
        paths: vec![PathCount { path: path.into(), count }],
        nodes: BTreeMap::new(),
        examples: vec![CompletedRequest::default(); 2],
    };
    let summary = Summary { failed: count, groups: vec![group], ..Summary::default() };
    let reply = ProxyReply::Recent(Recorded { kept_since: at(kept_since), summary });
    replied(name, vec![Some(reply)])
}

fn replied(name: &str, replies: Vec<Option<ProxyReply>>) -> Report {
    let mut report = Report::of_node(name.into(), &Query::last(290, at(900)), replies, at(900));
    report.nodes[0].id = Some(name.into());
    report
}

fn gaps(report: &Report) -> Vec<String> {
    report.gaps(&|time| time.secs().to_string())
}

#[test]
fn nodes_are_added_up_and_each_counts_once() {
    let mut report = node("lb1", "/a", 5, 0);
    let others = [("lb2", "/a", 2, 0), ("lb2", "/a", 2, 0), ("lb3", "/b", 9, 650)];
    report.extend(others.map(|(name, path, count, kept)| node(name, path, count, kept)));
    let [group] = &report.summary.groups[..] else { panic!("{report:?}") };
    assert_eq!((report.since, report.summary.failed), (at(600), 16));
    assert_eq!(group.tally, Tally { count: 16, first: at(700), last: at(709), longest_wait_ms: 9 });
    let paths: Vec<_> = group.paths.iter().map(|it| (&*it.path, it.count)).collect();
    assert_eq!(paths, [("/b", 9), ("/a", 7)]);
    assert_eq!((&*group.by_node(), group.examples.len()), ("lb1 5, lb2 2, lb3 9", MAX_EXAMPLES));
    assert_eq!(gaps(&report), ["lb3 has records only since 650"]);
    let json = serde_json::to_string(&report).unwrap();
    assert_eq!(serde_json::from_str::<Report>(&json).unwrap(), report);

    report.shift(-100_000_000);
    assert_eq!(report.summary.groups[0].tally.last, at(609));
    report.withhold();
    assert!(!serde_json::to_string(&report).unwrap().contains("/a"));
}

#[test]
fn node_without_records_is_reported_with_the_reason() {
    let error = |text: &str| vec![Some(ProxyReply::Error(text.into()))];
    let mut report = replied("a", error("there is no backend x"));
    report.extend([
        replied("b", error("invalid request: unknown variant `recent`")),
        replied("c", vec![None]),
        replied("d", Vec::new()),
    ]);
    assert_eq!(
        gaps(&report),
        [
            "a is missing: there is no backend x",
            "b is missing: the proxy is too old to keep recent requests; upgrade it",
            "c is missing: the proxy does not respond; run standfast doctor",
            "d is missing: no Standfast proxy is running",
        ]
    );
    assert_eq!(report.refusal(), Some("there is no backend x"));
    report.extend([node("e", "/", 1, 0)]);
    assert_eq!(report.refusal(), None);
}

#[test]
fn description_names_the_source_of_the_status() {
    for (cause, text) in [
        (cause(Kind::ServerError, Some(500), Some(500), "--"), "500 from the server"),
        (
            cause(Kind::ServerError, Some(200), Some(503), "--"),
            "503 from the server, sent to the client as 200",
        ),
        (
            cause(Kind::ProxyError, Some(504), None, "sH"),
            "504 from the proxy: the server did not respond in time (sH)",
        ),
        (
            Cause { server: None, ..cause(Kind::ProxyError, None, None, "SC") },
            "no response: the backend had no available server (SC)",
        ),
        (cause(Kind::Slow, Some(200), None, "--"), "slow, status 200"),
    ] {
        assert_eq!(cause.describe(), text);
    }
}
