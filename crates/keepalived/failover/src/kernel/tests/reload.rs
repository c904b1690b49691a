//! Objects that a reload does not touch.

use super::*;

/// The kernel might choose another interface for one that is requested again, and keep both.
#[test]
fn routes_to_one_destination_are_not_requested_again() {
    let with = |more: &str| {
        objects(&format!(
            " virtual_ipaddress {{\n 198.51.100.7/24\n {more}\n }}\n virtual_routes {{
 203.0.113.0/24 dev eth0 metric 5\n 203.0.113.0/24 dev eth1 metric 9\n }}"
        ))
    };
    let mut fixture = Fixture::new();
    fixture.state.define(A, with(""));
    fixture.state.hold(A);
    fixture.settle(at(1));
    fixture.state.define(A, with("198.51.100.8/24"));
    assert_eq!(fixture.state.queue.len(), 1, "only the new address");
}
