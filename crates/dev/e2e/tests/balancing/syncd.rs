//! The kernel's synchronisation daemons.
//!
//! No scenario may have a daemon stopped right after its start. If its thread has not run yet, the kernel's result is
//! `EINTR`, for which netlink sends no response, and Keepalived waits for one forever.

use std::net::Ipv4Addr;

use lab::voice::{self, Call};

use crate::balancing::Scenario;
use crate::balancing::cases::{real, server};
use crate::balancing::play::Play;

pub(crate) fn scenarios() -> Vec<Scenario> {
    vec![
        Scenario::new("alone", alone),
        Scenario::new("with_every_setting", settings),
        Scenario::new("following_an_instance", following),
        Scenario::new("in_the_namespace_of_ipvs", elsewhere),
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
fn daemons(play: &Play) -> Vec<String> {
    let text = play.run("ipvsadm -Ln --daemon");
    text.lines().map(|line| line.trim().to_owned()).filter(|line| !line.is_empty()).collect()
}

fn wait_daemons(play: &Play, what: &str, wanted: impl Fn(&[String]) -> bool) -> Vec<String> {
    play.until(what, || wanted(&daemons(play)).then_some(()));
    play.rest(daemons)
}

fn alone(play: &mut Play) {
    play.build(1);
    play.start(&text("front"));
    let both = wait_daemons(play, "both daemons", |lines| lines.len() == 2);
    play.note_all("daemons", both);
    play.stop();
    let none = daemons(play);
    play.note_all("daemons after the end", none);
}

fn settings(play: &mut Play) {
    play.build(1);
    let all = "front id 42 maxlen 1400 port 9000 ttl 5 group 224.0.0.99";
    play.start(&text(all));
    let both = wait_daemons(play, "both daemons", |lines| lines.len() == 2);
    play.note_all("daemons", both);
    play.stop();
}

fn following(play: &mut Play) {
    play.build(1);
    let instance = |priority: u32| {
        format!(
            "vrrp_instance V {{\n  interface front\n  virtual_router_id 51\n  version 3\n  \
             priority {priority}\n  advert_int 40\n  virtual_ipaddress {{\n    198.51.100.111/32\n  }}\n}}\n"
        )
    };
    play.start_with(&(text("front V id 7") + &instance(254)), &["-D"]);
    // The instance stays BACKUP for two minutes, or until it receives priority 0.
    let backup = wait_daemons(play, "the backup daemon", |lines| {
        lines.len() == 1 && lines[0].starts_with("backup")
    });
    play.note_all("as backup", backup);
    play.log("Entering BACKUP STATE");
    let farewell = Call::v3(51, 0, 4000, Ipv4Addr::new(198, 51, 100, 111));
    voice::call(play.farm().client(), Ipv4Addr::new(198, 51, 100, 9), &farewell, 1)
        .expect("an advert");
    let master = wait_daemons(play, "the master daemon", |lines| {
        lines.len() == 1 && lines[0].starts_with("master")
    });
    play.note_all("as master", master);
    play.farm().daemon().stop(crate::balancing::play::LIMIT).expect("ends");
    let none = daemons(play);
    play.note_all("daemons after the end", none);
}

fn elsewhere(play: &mut Play) {
    play.build(1);
    play.run("ip netns add blue");
    play.run("ip -n blue link add sync up type veth peer name far");
    play.run("ip -n blue address add 203.0.113.99/24 dev sync");
    // Not the owner: Keepalived would start the backup daemon and stop it at once.
    let instance = "vrrp_instance V {\n  interface front\n  virtual_router_id 51\n  priority 254\n  \
                    virtual_ipaddress {\n    198.51.100.111/32\n  }\n}\n";
    play.start_with(&format!("net_namespace_ipvs blue\n{}{instance}", text("sync V")), &["-D"]);
    let there = || play.run("nsenter --net=/run/netns/blue ipvsadm -Ln --daemon");
    play.until("the master daemon", || there().contains("master").then_some(()));
    assert!(!play.rest(|_| there()).contains("backup"));
    play.stop();
    assert!(!there().contains("daemon"));
}
