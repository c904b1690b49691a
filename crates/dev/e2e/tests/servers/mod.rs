//! `standfast server` with proxies: on one node without a daemon, and in a group.

mod alone;
mod group;
mod site;

use std::process::ExitCode;

use e2e::Test;

pub(crate) fn main() -> ExitCode {
    e2e::run(2, || {
        Ok(vec![
            Test::new("a_drained_server_gets_no_request_after_a_handover", group::handover),
            Test::new("a_node_that_was_down_learns_before_it_serves", group::node_was_down),
            Test::new("a_partition_is_reported_and_heals", group::partition),
            Test::new("a_wrong_token_is_reported", group::wrong_token),
            Test::new("a_full_disk_loses_nothing", group::full_disk),
            Test::new("two_operators_at_once_end_with_one_state", group::two_operators),
            Test::new("a_local_override_shows_as_a_difference", group::local),
            Test::new("an_override_survives_reloads_crashes_and_restarts", alone::survives),
            Test::new("an_override_survives_a_restart_without_a_master", alone::without_master),
            Test::new("an_override_expires_and_leaves_no_trace_in_state_files", alone::expires),
            Test::new("runtime_commands_do_not_undo_an_override", alone::runtime_commands),
            Test::new("an_address_means_every_backend_and_later_servers", alone::address),
            Test::new("mistakes_are_refused", alone::mistakes),
            Test::new("wait_counts_former_workers_but_no_idle_connections", alone::wait),
            Test::new("a_deadline_closes_connections_and_enable_ends_a_wait", alone::deadline),
            Test::new("a_damaged_store_does_not_stop_the_proxy", alone::damaged_store),
        ])
    })
}
