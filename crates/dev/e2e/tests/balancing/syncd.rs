//! The kernel's synchronisation daemons.
//!
//! No scenario may have a daemon stopped right after its start. If its thread has not run yet, the kernel's result is
//! `EINTR`, for which netlink sends no response, and Keepalived waits for one forever.

use std::net::Ipv4Addr;

use lab::crafted::{self, CraftedAdvert};

use crate::balancing::Scenario;
use crate::balancing::cases::{real, server};
use crate::balancing::harness::Harness;

pub(crate) fn scenarios() -> Vec<Scenario> {
    vec![
        Scenario::new("alone", alone),
        Scenario::new("with_every_setting", settings),
        Scenario::new("following_an_instance", following),
        Scenario::new("in_the_namespace_of_ipvs", in_other_namespace),
    ]
}

fn text(daemon: &str) -> String {
    format!("global_defs {{\n  script_user root\n  lvs_sync_daemon {daemon}\n}}\n")
        + &server(
            "198.51.100.100 80",
            "lb_algo rr\n  lb_kind NAT\n  protocol TCP",
            &real("203.0.113.11 80", ""),
        )
}

/// The non-empty lines of `ipvsadm -Ln --daemon`.
fn daemons(harness: &Harness) -> Vec<String> {
    let text = harness.run("ipvsadm -Ln --daemon");
    text.lines().map(|line| line.trim().to_owned()).filter(|line| !line.is_empty()).collect()
}

fn wait_daemons(harness: &Harness, what: &str, wanted: impl Fn(&[String]) -> bool) -> Vec<String> {
    harness.until(what, || wanted(&daemons(harness)).then_some(()));
    harness.wait_stable(daemons)
}

fn alone(harness: &mut Harness) {
    harness.build(1);
    harness.start(&text("front"));
    let both = wait_daemons(harness, "both daemons", |lines| lines.len() == 2);
    harness.note_all("daemons", both);
    harness.stop();
    let none = daemons(harness);
    harness.note_all("daemons after the end", none);
}

fn settings(harness: &mut Harness) {
    harness.build(1);
    let all = "front id 42 maxlen 1400 port 9000 ttl 5 group 224.0.0.99";
    harness.start(&text(all));
    let both = wait_daemons(harness, "both daemons", |lines| lines.len() == 2);
    harness.note_all("daemons", both);
    harness.stop();
}

fn following(harness: &mut Harness) {
    harness.build(1);
    let instance = |priority: u32| {
        format!(
            "vrrp_instance V {{\n  interface front\n  virtual_router_id 51\n  version 3\n  \
             priority {priority}\n  advert_int 40\n  virtual_ipaddress {{\n    198.51.100.111/32\n  }}\n}}\n"
        )
    };
    harness.start_with(&(text("front V id 7") + &instance(254)), &["-D"]);
    // The instance stays BACKUP for two minutes, or until it receives priority 0.
    let backup = wait_daemons(harness, "the backup daemon", |lines| {
        lines.len() == 1 && lines[0].starts_with("backup")
    });
    harness.note_all("as backup", backup);
    harness.wait_for_log("Entering BACKUP STATE");
    let advert = CraftedAdvert::v3(51, 0, 4000, Ipv4Addr::new(198, 51, 100, 111));
    crafted::send(harness.farm().client(), Ipv4Addr::new(198, 51, 100, 9), &advert, 1)
        .expect("an advert");
    let master = wait_daemons(harness, "the master daemon", |lines| {
        lines.len() == 1 && lines[0].starts_with("master")
    });
    harness.note_all("as master", master);
    harness.farm().daemon().stop(crate::balancing::harness::LIMIT).expect("ends");
    let none = daemons(harness);
    harness.note_all("daemons after the end", none);
}

fn in_other_namespace(harness: &mut Harness) {
    harness.build(1);
    harness.run("ip netns add blue");
    harness.run("ip -n blue link add sync up type veth peer name far");
    harness.run("ip -n blue address add 203.0.113.99/24 dev sync");
    // Not the owner: Keepalived would start the backup daemon and stop it at once.
    let instance = "vrrp_instance V {\n  interface front\n  virtual_router_id 51\n  priority 254\n  \
                    virtual_ipaddress {\n    198.51.100.111/32\n  }\n}\n";
    harness.start_with(&format!("net_namespace_ipvs blue\n{}{instance}", text("sync V")), &["-D"]);
    let list_daemons = || harness.run("nsenter --net=/run/netns/blue ipvsadm -Ln --daemon");
    harness.until("the master daemon", || list_daemons().contains("master").then_some(()));
    assert!(!harness.wait_stable(|_| list_daemons()).contains("backup"));
    harness.stop();
    assert!(!list_daemons().contains("daemon"));
}
