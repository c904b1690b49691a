//! Ten common incidents of a load balancer pair. `crates/dev/e2e/tests/incidents.rs` checks that each
//! is diagnosed correctly, and `standfast lab --scenario` shows them.

mod machines;
mod network;
mod proxy;

use std::time::Duration;

use super::{Diagnosis, Scenario};
use crate::LabError;
use crate::cluster::Cluster;
use crate::demo::VIP;
use crate::subject::Subject;

/// The incidents, in the order of the manual.
pub(super) const ALL: [Scenario; 13] = [
    network::FIREWALL,
    network::PASSWORDS,
    network::PRIORITIES,
    machines::SCRIPT,
    network::ADDRESS,
    machines::CLOCK,
    machines::FROZEN,
    machines::AWAKE,
    proxy::SLOW,
    proxy::CERTIFICATES,
    proxy::SERVER_CERTIFICATE,
    proxy::OUT_OF_DESCRIPTORS,
    proxy::MAXCONN,
];

/// The keepalived.conf of one node. A failover takes less than half a second.
fn vrrp(number: usize, priority: u8, lines: &str) -> String {
    format!(
        "global_defs {{
    router_id lb{number}
}}
vrrp_instance WEB {{
    interface eth0
    virtual_router_id 51
    priority {priority}
    version 3
    advert_int 0.1
    virtual_ipaddress {{
        {VIP}/24
    }}
{lines}}}
"
    )
}

/// Two nodes with these files.
fn pair(subjects: [&Subject; 2], files: [String; 2]) -> Result<Cluster, LabError> {
    let mut cluster = Cluster::build(2, &subjects, false)?;
    for (number, (subject, file)) in (1..).zip(subjects.into_iter().zip(files)) {
        cluster.start(number, &subject.with_standard_config(), &file)?;
    }
    Ok(cluster)
}

/// Two nodes. The first is MASTER, and the second receives its adverts.
fn healthy(subjects: [&Subject; 2]) -> Result<Cluster, LabError> {
    let cluster = pair(subjects, [vrrp(1, 150, ""), vrrp(2, 100, "")])?;
    wait_for_election(&cluster)?;
    Ok(cluster)
}

fn wait_for_election(cluster: &Cluster) -> Result<(), LabError> {
    cluster.wait_holder(1, VIP.into(), Duration::ZERO)?;
    let has_one_master = || {
        let lab = cluster.lab();
        let explained = lab.node(2).output(&["/run/lab/standfast", "explain", "WEB"]).ok()?;
        (!lab.holds(2, VIP.into()) && explained.contains("master       198.51.100.1")).then_some(())
    };
    cluster.until("n2 receives adverts from n1", has_one_master)
}
