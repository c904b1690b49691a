//! The demo must finish, fit a terminal and describe each event.

use std::time::Instant;

use lab::demo;

use crate::differential::Scenario;
use crate::differential::differences::{Difference, shows};
use crate::differential::stage::{Stage, s};

pub(crate) const SCENARIOS: &[Scenario] =
    &[Scenario::new("describes_each_failover", describes_each_failover).scripts()];

fn describes_each_failover(stage: &mut Stage) {
    let start = Instant::now();
    let mut text = Vec::new();
    let report = demo::run(&stage.first, &stage.second, &mut text).expect("the demonstration");
    let stall = e2e::stalled();
    assert!(start.elapsed() < s(60.0) + stall, "took {:?}", start.elapsed());
    let text = String::from_utf8(text).expect("text");
    for line in text.lines() {
        assert!(line.chars().count() <= 80, "wider than a terminal: {line}");
    }
    for words in [
        "The cable of n1 is pulled",
        "The whole proxy on n1 is killed",
        "planned",
        "Who is master now, and why?",
    ] {
        assert!(text.contains(words), "does not mention {words:?}:\n{text}");
    }
    if stage.first.is_standfast() && stage.second.is_standfast() {
        assert!(text.contains("MB have arrived, over the same connection"), "{text}");
        assert_eq!(report.handover.map(|it| it.failed), Some(0), "{text}");
    }
    // Version 2, one second, priority 100: between two and four intervals, and the skew.
    let cable = report.cable.ping_outage;
    let (least, most) = if stage.uses_bfd() { (s(0.0), s(2.0)) } else { (s(2.0), s(6.0)) };
    assert!(cable > least && cable < most + stall, "{report:?}");
    assert!(report.failback.ping_outage < s(0.5) + stall, "{report:?}");
    let stop = report.stop.ping_outage;
    if shows(&stage.first, Difference::MakesBeforeBreak) {
        assert!(stop < s(0.3) + stall, "{report:?}");
    } else {
        assert!(stop > s(0.3) && stop < s(3.0) + stall, "{report:?}");
    }
    // A dying web server fails at most the request that it was serving, and a reload fails none. A dying proxy causes
    // an outage of a second or two.
    assert!(report.server.failed <= 1, "{report:?}");
    assert_eq!(report.reload.failed, 0, "{report:?}");
    assert!(report.worker.is_none_or(|it| it.http_outage < s(1.5) + stall), "{report:?}");
    assert!(report.proxy.http_outage < s(5.0) + stall, "{report:?}");
}
