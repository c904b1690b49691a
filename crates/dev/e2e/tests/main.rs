//! The whole product, in network namespaces. The first argument names a group of tests:
//!
//! ```text
//! cargo test --test product -- GROUP [FILTER]
//! ```

mod apply;
mod balancing;
mod bfd;
mod differential;
mod handover;
mod http2;
mod incidents;
mod many_nodes;
mod page;
mod proxy_soak;
mod scenarios;
mod servers;
mod snmp;
mod soak;
mod upgrade;

use std::process::ExitCode;

fn main() -> ExitCode {
    e2e::run_group(&[
        ("apply", apply::main),
        ("balancing", balancing::main),
        ("bfd", bfd::main),
        ("differential", differential::main),
        ("handover", handover::main),
        ("http2", http2::main),
        ("incidents", incidents::main),
        ("many_nodes", many_nodes::main),
        ("page", page::main),
        ("proxy_soak", proxy_soak::main),
        ("scenarios", scenarios::main),
        ("servers", servers::main),
        ("snmp", snmp::main),
        ("soak", soak::main),
        ("upgrade", upgrade::main),
    ])
}
