//! Records for tests.

use control::Timestamp;
use control::overrides::{Action, Override};
use control::server_commands::server_target;

pub(crate) const DRAIN: Action = Action::Drain { deadline: None };

pub(crate) fn at(seconds: u64) -> Timestamp {
    Timestamp::from_micros(seconds * 1_000_000)
}

pub(crate) fn record(action: Action, target: &str) -> Override {
    let (target, by, node) = (server_target(target).unwrap(), "root".into(), "lb1".into());
    Override { target, action, by, node, at: at(0), until: None, local: false }
}
