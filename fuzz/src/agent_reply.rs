//! Replies of an agent check: nothing panics, weights are in range, an incomplete line has no
//! effect, and anything after the first line is ignored.
//!
//! Input: the configured weight, then the reply.

use proxy_select::health::{Report, parse_weight};

pub fn run(data: &[u8]) {
    let Some((&initial, reply)) = data.split_first() else { return };
    let initial = u32::from(initial) + 1;
    if let Some(report) = Report::parse(reply, initial) {
        assert!(report.weight.is_none_or(|weight| weight <= 256));
        assert!(report.unknown.as_deref() != Some(""));
        let more = [reply, b"\ndown 7% maxconn:3"].concat();
        assert_eq!(Report::parse(&more, initial), Some(report));
    }
    let text = String::from_utf8_lossy(reply);
    match parse_weight(&text, initial) {
        Ok(weight) => assert!(weight <= 256),
        Err(reason) => assert!(!reason.is_empty()),
    }
}
