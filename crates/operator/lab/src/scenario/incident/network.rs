//! Incidents between the nodes: blocked adverts and mismatched configurations.

use std::time::Duration;

use super::{Diagnosis, Scenario, healthy, pair, vrrp};
use crate::demo::VIP;

/// A distribution's typical example rules, which do not mention VRRP.
const RULES: &str = "table inet filter {
    chain input {
        type filter hook input priority 0; policy drop;
        ct state established,related accept
        ip protocol icmp accept
        tcp dport { 22, 80, 443 } accept
    }
}
";

pub(super) const FIREWALL: Scenario = Scenario {
    name: "firewall",
    about: "n1 is MASTER. n2 gets a firewall without a rule for VRRP.",
    build: healthy,
    play: |cluster, narrator| {
        let since = cluster.lab().now();
        cluster.lab().node(2).run_with_input(&["nft", "-f", "-"], RULES)?;
        cluster.wait_holder(2, VIP.into(), since)?;
        narrator
            .line("n2's new firewall drops everything but SSH and HTTP(S). Both nodes are MASTER.")
    },
    diagnoses: &[
        Diagnosis {
            node: 2,
            command: "explain WEB",
            expected: &["the firewall drops incoming adverts on eth0", "for", "nft insert rule"],
        },
        Diagnosis {
            node: 2,
            command: "timeline",
            expected: &["the firewall drops incoming adverts on eth0", "nft insert rule"],
        },
        Diagnosis {
            node: 2,
            command: "doctor",
            expected: &["the firewall drops incoming adverts on eth0", "nft insert rule"],
        },
        Diagnosis {
            node: 1,
            command: "explain WEB",
            expected: &[
                "two nodes are MASTER",
                "198.51.100.2 does not receive this node's adverts",
                "doctor",
            ],
        },
        Diagnosis {
            node: 1,
            command: "timeline",
            expected: &["198.51.100.2 is MASTER too", "doctor"],
        },
        Diagnosis {
            node: 1,
            command: "doctor",
            expected: &[
                "two nodes are MASTER, since",
                "198.51.100.2 does not receive this node's adverts",
            ],
        },
    ],
};

/// A VRRPv2 instance, because only version 2 has passwords. Its intervals are whole seconds.
fn with_password(number: usize, priority: u8, password: &str) -> String {
    let lines = format!(
        "    authentication {{\n        auth_type PASS\n        auth_pass {password}\n    }}\n"
    );
    vrrp(number, priority, &lines).replace("version 3\n    advert_int 0.1", "advert_int 1")
}

const PASSWORD_ADVICE: &str = "auth_pass must be the same";

pub(super) const PASSWORDS: Scenario = Scenario {
    name: "passwords",
    about: "auth_pass was changed on only one node.",
    build: |subjects| {
        pair(subjects, [with_password(1, 150, "spring24"), with_password(2, 100, "autumn25")])
    },
    play: |cluster, narrator| {
        cluster.wait_holder(1, VIP.into(), Duration::ZERO)?;
        cluster.wait_holder(2, VIP.into(), Duration::ZERO)?;
        narrator.line("Both nodes are MASTER.")
    },
    diagnoses: &[
        Diagnosis {
            node: 1,
            command: "explain WEB",
            expected: &["two nodes are MASTER, for", PASSWORD_ADVICE],
        },
        Diagnosis {
            node: 2,
            command: "explain WEB",
            expected: &["two nodes are MASTER, for", PASSWORD_ADVICE],
        },
        Diagnosis {
            node: 1,
            command: "timeline",
            expected: &["198.51.100.2 rejected", PASSWORD_ADVICE],
        },
        Diagnosis {
            node: 1,
            command: "doctor",
            expected: &["two nodes are MASTER, since", PASSWORD_ADVICE],
        },
    ],
};

const PRIORITY_ADVICE: &str = "a different priority";

pub(super) const PRIORITIES: Scenario = Scenario {
    name: "priorities",
    about: "Both nodes have the same file: `state MASTER`, `priority 100`.",
    build: |subjects| {
        let cluster = pair(subjects, [1, 2].map(|number| vrrp(number, 100, "    state MASTER\n")))?;
        cluster.wait_holder(1, VIP.into(), Duration::ZERO)?;
        Ok(cluster)
    },
    play: |cluster, narrator| {
        let since = cluster.lab().mute(1, 0)?;
        cluster.wait_holder(2, VIP.into(), since)?;
        cluster.lab().unmute(1, 0)?;
        cluster.until("n1 yields", || !cluster.lab().holds(1, VIP.into()))?;
        narrator
            .line("The switch lost some packets. n2 is now MASTER because its address is higher.")
    },
    diagnoses: &[
        Diagnosis {
            node: 1,
            command: "explain WEB",
            expected: &["has the same priority 100", PRIORITY_ADVICE],
        },
        Diagnosis {
            node: 2,
            command: "explain WEB",
            expected: &["has the same priority 100", PRIORITY_ADVICE],
        },
        Diagnosis {
            node: 1,
            command: "timeline",
            expected: &["has the same priority 100", PRIORITY_ADVICE],
        },
        Diagnosis {
            node: 1,
            command: "doctor",
            expected: &["has the same priority 100", PRIORITY_ADVICE],
        },
    ],
};

/// One long-running process, like a network manager, that removes the address six times.
const MANAGER: &str = "for i in 1 2 3 4 5 6; do
    echo address delete 198.51.100.100/24 dev eth0
    sleep 0.1
done | ip -batch -";

pub(super) const ADDRESS: Scenario = Scenario {
    name: "address",
    about: "n1 is MASTER. A program there removes all addresses that it did not set.",
    build: healthy,
    play: |cluster, narrator| {
        cluster.lab().node(1).run_with_input(&["sh", "-c", MANAGER], "")?;
        narrator.line(&format!("{VIP} was removed from n1 six times."))
    },
    diagnoses: &[
        Diagnosis {
            node: 1,
            command: "explain WEB",
            expected: &["removed by ip", "for", "6 times"],
        },
        Diagnosis { node: 1, command: "timeline", expected: &["removed by ip", "6 times within"] },
        Diagnosis { node: 1, command: "doctor", expected: &["removed by ip", "since", "6 times"] },
    ],
};
