//! The configuration of a node: three services, with everything that a fault can hit.

/// IPv4, with an excluded IPv6 address, a route and a rule; all nodes; tracks the check.
pub(crate) const WEB: &str = "198.51.100.100";
/// The address of the other family that goes with [`WEB`].
pub(crate) const WEB6: &str = "2001:db8::100";
/// The route that goes with [`WEB`].
pub(crate) const ROUTE: &str = "203.0.113.128/25";
/// The table that the rule of [`WEB`] names.
pub(crate) const TABLE: &str = "1051";
/// IPv6, on an interface with the virtual MAC address; all nodes.
pub(crate) const SIX: &str = "2001:db8::200";
/// With `auth_hmac` and `no_accept`, which Keepalived 2.2 does not have; n1 and n2 only; tracks the
/// check.
pub(crate) const SIGNED: &str = "198.51.100.102";

/// The health check script.
pub(crate) const CHECK: &str = "/run/check";
/// Its content for a healthy and for a failing node.
pub(crate) const CHECKS: [&str; 2] = ["#!/bin/sh\nexit 0\n", "#!/bin/sh\necho failing\nexit 1\n"];
/// The key of [`SIGNED`].
pub(crate) const KEY: &str = "/run/key";

/// The file for node `number`. The nodes have different priorities for each service. `revision` changes a setting that
/// no other node can see.
pub(crate) fn text(number: usize, standfast: bool, revision: usize) -> String {
    let priority = |order: [u8; 3]| order[number - 1];
    let check = if standfast { "  track_script {\n    healthy\n  }\n" } else { "" };
    let vmac = if standfast { "  use_vmac\n" } else { "" };
    let mut text = String::new();
    if standfast {
        text += &format!(
            "global_defs {{\n  script_user root\n}}\nvrrp_script healthy {{\n  script \"{CHECK}\"\n  \
             interval 1\n  fall 1\n  rise 1\n}}\n"
        );
    }
    text += &format!(
        "vrrp_instance WEB {{\n  interface eth0\n  version 3\n  virtual_router_id 51\n  \
         priority {}\n  advert_int 0.2\n  garp_master_delay {}\n{check}  virtual_ipaddress {{\n    \
         {WEB}\n  }}\n  \
         virtual_ipaddress_excluded {{\n    {WEB6}/64\n  }}\n  virtual_routes {{\n    \
         {ROUTE} via 198.51.100.9 dev eth0\n  }}\n  virtual_rules {{\n    \
         from 203.0.113.77 table {TABLE} priority 1051\n  }}\n}}\n",
        priority([150, 100, 50]),
        revision % 5 + 1,
    );
    text += &format!(
        "vrrp_instance SIX {{\n  interface eth0\n{vmac}  version 3\n  virtual_router_id 52\n  \
         priority {}\n  advert_int 0.2\n  virtual_ipaddress {{\n    fe80::200\n    {SIX}/64\n  }}\n}}\n",
        priority([100, 150, 50]),
    );
    if standfast {
        text += &format!(
            "vrrp_instance SIGNED {{\n  interface eth0\n  version 3\n  virtual_router_id 53\n  \
             priority {}\n  advert_int 0.2\n  no_accept\n  auth_hmac {{\n    key 1 file:{KEY}\n  }}\n{check}  \
             virtual_ipaddress {{\n    {SIGNED}\n  }}\n}}\n",
            priority([150, 100, 0]),
        );
    }
    text
}
