//! Tests of the balancer's core. Inputs are configuration, check results, DNS responses and
//! commands; outputs are table changes, notifications and events.

mod harness;

mod check_state;
mod checks;
mod notices;
mod overrides;
mod properties;
mod quorum;
mod reload;
mod scale;
mod services;

use harness::{rs, vs};
const VS: &str = "198.51.100.1:80";
const A: &str = "203.0.113.11:80";
const B: &str = "203.0.113.12:80";
const C: &str = "203.0.113.13:80";

fn two(body: &str) -> String {
    vs(&format!("{body}\n{}{}", rs(11, ""), rs(12, "")))
}
