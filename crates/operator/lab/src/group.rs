//! Nodes that form a group: they name each other with `api_node`, share `api_token`, and have one virtual IP.

use crate::cluster::Cluster;
use crate::{LabError, Namespace};

/// The virtual IP of the instance `WEB`.
pub const ADDRESS: &str = "198.51.100.100";
/// The group's `api_token`.
pub const TOKEN: &str = "fedcba9876543210fedcba9876543210";

const TOKEN_FILE: &str = "/run/api.token";

/// The keepalived.conf of node `number`, which is called `lbNUMBER`. Node 1 has the highest priority.
#[must_use]
pub fn config(number: usize, nodes: usize) -> String {
    let (settings, priority) = (settings(number, nodes), 200 - number);
    format!(
        "global_defs {{\n  router_id lb{number}\n{settings}}}\nvrrp_instance WEB {{\n  \
         interface eth0\n  version 3\n  virtual_router_id 51\n  priority {priority}\n  \
         advert_int 1\n  virtual_ipaddress {{\n    {ADDRESS}/24\n  }}\n}}\n"
    )
}

/// The lines of `global_defs` that make node `number` a member of a group of `nodes`.
#[must_use]
pub fn settings(number: usize, nodes: usize) -> String {
    let members: String = (1..=nodes).map(|it| format!("  api_node 198.51.100.{it}\n")).collect();
    format!("  api_listen 198.51.100.{number} 9112\n{members}  api_token {TOKEN_FILE}\n")
}

/// Adds [`settings`] to the `global_defs` block of a keepalived.conf.
#[must_use]
pub fn join(config: &str, number: usize, nodes: usize) -> String {
    const BLOCK: &str = "global_defs {\n";
    config.replacen(BLOCK, &format!("{BLOCK}{}", settings(number, nodes)), 1)
}

/// Whether the first `nodes` nodes all run Standfast's daemon, so that they can be a group.
pub(crate) fn runs_on(cluster: &Cluster, nodes: usize) -> bool {
    let daemon = |number| cluster.program(number, "keepalived");
    (1..=nodes).all(|number| daemon(number).is_ok_and(|it| it.subject().is_standfast()))
}

/// Gives a node its `api_token`.
pub fn write_token(node: &Namespace, token: &str) -> Result<(), LabError> {
    node.write_secret(TOKEN_FILE, token)
}
