//! Open connections while a virtual IP moves: kept in a group, and closed on both sides everywhere else.

mod client;
mod closed;
mod disturbed;
mod kept;
mod operator;
mod origin;
mod own_traffic;
mod server_side;
mod site;

use std::process::ExitCode;

use closed::Failure;
use e2e::{Outcome, Test};
use nix::sys::signal::Signal;
use site::Setup;

type TestFn = fn() -> Outcome;

const TESTS: &[(&str, TestFn)] = &[
    ("kept::opened_during_the_switch", || kept::opened_during_the_switch(Setup::PAIR)),
    ("kept::opened_during_the_switch_with_a_vmac", || kept::opened_during_the_switch(Setup::VMAC)),
    ("kept::by_a_vmac_that_has_its_address_first", kept::vmac_has_its_address_first),
    ("kept::through_a_handover", || kept::handover(Setup::PAIR)),
    ("kept::through_a_handover_with_a_vmac", || kept::handover(Setup::VMAC)),
    ("kept::through_a_preemption", kept::preemption),
    ("kept::through_a_priority_change", kept::priority_change),
    ("kept::through_a_stop_of_the_proxy", || kept::stop("haproxy", Signal::SIGTERM)),
    ("kept::through_a_soft_stop_of_the_proxy", || kept::stop("haproxy", Signal::SIGUSR1)),
    ("kept::through_a_stop_of_the_daemon", || kept::stop("keepalived", Signal::SIGTERM)),
    ("kept::when_handed_back", || kept::handing_back(Setup::PAIR)),
    ("kept::when_handed_back_with_a_vmac", || kept::handing_back(Setup::VMAC)),
    ("kept::on_two_of_three_nodes", kept::three_nodes),
    ("kept::until_the_next_http_response", kept::keep_alive),
    ("kept::while_notify_scripts_run_as_usual", kept::notify_scripts),
    ("disturbed::by_reloads_and_an_upgrade_of_the_old_master", disturbed::old_master_restarts),
    ("disturbed::by_a_crash_but_no_upgrade_of_the_new_master", disturbed::new_master_restarts),
    ("disturbed::by_a_long_stall_of_the_old_master", disturbed::old_master_stalls),
    ("disturbed::by_a_stateful_firewall", disturbed::stateful_firewall),
    ("disturbed::by_a_strong_host_firewall", disturbed::strong_host_firewall),
    ("disturbed::by_virtual_rules", disturbed::virtual_rules),
    ("disturbed::by_an_init_script", || disturbed::stop_frees_the_pid_file(Setup::PAIR)),
    ("disturbed::by_an_init_script_without_a_group", || {
        disturbed::stop_frees_the_pid_file(Setup { is_group: false, ..Setup::PAIR })
    }),
    ("disturbed::by_a_switch_that_floods", disturbed::flooding_switch),
    ("disturbed::by_an_address_filter", disturbed::address_filter),
    ("own_traffic::from_the_old_master", || own_traffic::from_the_old_master(Setup::PAIR)),
    ("own_traffic::from_the_old_master_with_a_vmac", || {
        own_traffic::from_the_old_master(Setup::VMAC)
    }),
    ("own_traffic::from_the_new_master", || own_traffic::from_the_new_master(Setup::PAIR)),
    ("own_traffic::from_the_new_master_with_a_vmac", || {
        own_traffic::from_the_new_master(Setup::VMAC)
    }),
    ("server_side::from_the_virtual_ip", server_side::from_the_virtual_ip),
    ("server_side::from_the_address_of_the_client", server_side::from_the_address_of_the_client),
    (
        "server_side::not_from_an_address_that_is_leaving",
        server_side::not_from_an_address_that_is_leaving,
    ),
    ("operator::sees_the_drain_on_both_nodes", operator::views),
    ("operator::previews_a_handover", operator::dry_run),
    ("operator::waits_until_the_node_is_free", operator::wait),
    ("operator::waits_for_a_running_drain_and_shortens_it", operator::running_drain),
    ("closed::at_the_deadline", closed::deadline),
    ("closed::if_the_old_master_is_killed", || closed::old_master_fails(Failure::Killed)),
    ("closed::if_the_old_master_loses_power", || closed::old_master_fails(Failure::PowerOff)),
    ("closed::if_the_new_master_is_killed", || closed::new_master_fails(Failure::Killed)),
    ("closed::if_the_new_master_loses_power", || closed::new_master_fails(Failure::PowerOff)),
    ("closed::if_a_script_stops_the_proxy", closed::script_stops_the_proxy),
    ("closed::without_a_group", closed::without_a_group),
    ("closed::with_keepalived_as_successor", closed::keepalived_as_successor),
    ("closed::if_the_cable_is_pulled", closed::cable_pulled),
];

pub(crate) fn main() -> ExitCode {
    // The tests mostly wait for VRRP's timers.
    e2e::run(4, || Ok(TESTS.iter().map(|&(name, test)| Test::new(name, test)).collect()))
}
