//! Drains with daemon restarts, and with firewalls and switches that interfere.

use e2e::Outcome;

use crate::handover::client::{Connection, Protocol};
use crate::handover::site::{ADDRESSES, Setup, Site};

pub(crate) fn old_master_restarts() -> Outcome {
    let site = Site::start(Setup::PAIR)?;
    let mut old = site.open(Protocol::ALL, 1)?;
    site.hand_over(1, "", 2)?;
    for (number, command) in [(1, "reload"), (2, "reload"), (1, "upgrade")] {
        site.run(number, command)?.assert_exit(0, &[]);
        site.expect_served(&mut old, 1)?;
    }
    site.run(1, "status")?.assert_exit(0, &["WEB4: draining", "WEB6: draining"]);
    site.expect_one_owner(2, &mut old, 1)?;
    drop(old);
    site.run(1, "handover WEB --wait")?.assert_exit(0, &["this node is free"]);
    site.wait_released(1)?;
    site.wait_no_forwarding(2)
}

/// The new process installs the rules again. Only a client that sends in between would be reset.
pub(crate) fn new_master_restarts() -> Outcome {
    let site = Site::start(Setup::PAIR)?;
    let mut old = site.open(Protocol::OVER_TCP, 1)?;
    site.hand_over(1, "", 2)?;
    site.wait_listed(2)?;
    site.run(2, "upgrade")?.assert_exit(1, &["would reset the connections that lb1 still drains"]);
    site.expect_served(&mut old, 1)?;
    let table = || site.node(2).command("nft list tables netdev").unwrap_or_default();
    let before = table();
    site.node(2).shell("kill -KILL $(cat /run/vrrp.pid)")?;
    site.until("lb2 has a new table", || !table().is_empty() && table() != before)?;
    expect_forwarding_again(&site, old)
}

/// The old master is silent for longer than the new one forwards without a message.
pub(crate) fn old_master_stalls() -> Outcome {
    let site = Site::start(Setup::PAIR)?;
    let old = site.open(Protocol::OVER_TCP, 1)?;
    site.hand_over(1, "", 2)?;
    site.node(1).shell("kill -STOP $(cat /run/vrrp.pid)")?;
    let ended = site.wait_no_forwarding(2);
    site.node(1).shell("kill -CONT $(cat /run/vrrp.pid)")?;
    ended?;
    expect_forwarding_again(&site, old)
}

fn expect_forwarding_again(site: &Site, mut old: Vec<Connection>) -> Outcome {
    site.until("lb2 forwards again", || {
        let status = site.node(2).output(&["/run/lab/standfast", "status"]);
        status.is_ok_and(|it| it.matches("forwarding older connections").count() == 2)
    })?;
    site.expect_served(&mut old, 1)?;
    drop(old);
    site.wait_released(1)?;
    site.wait_no_forwarding(2)
}

/// Loads these chains on both nodes.
fn start_with_firewall(chains: &str) -> Outcome<Site> {
    let mut site = Site::build(Setup::PAIR)?;
    for number in [1, 2] {
        site.node(number)
            .run_with_input(&["nft", "-f", "-"], &format!("table inet host {{\n{chains}\n}}\n"))?;
    }
    site.start_daemons()?;
    Ok(site)
}

pub(crate) fn stateful_firewall() -> Outcome {
    let site = start_with_firewall(
        "chain input {\n type filter hook input priority 0; policy drop\n \
         ct state established,related accept\n meta l4proto { ipv6-icmp, vrrp } accept\n \
         ct state invalid drop\n udp dport { 443, 3784 } accept\n \
         tcp dport { 80, 443, 5000, 5001, 7000, 9112 } tcp flags syn ct state new accept\n }",
    )?;
    let mut old = site.open(Protocol::ALL, 1)?;
    let output = site.hand_over(1, "", 2)?;
    assert!(output.contains("12 connections are kept"), "{output}");
    site.expect_served(&mut old, 1)
}

/// The firewall accepts packets only for the addresses of the interface on which they arrive.
pub(crate) fn strong_host_firewall() -> Outcome {
    let site = start_with_firewall(
        "chain prerouting {\n type filter hook prerouting priority 0\n \
         meta nfproto ipv4 iif != lo fib daddr . iif type != { local, broadcast, multicast } drop\n }",
    )?;
    let reason = "firewall";
    site.run(1, "handover WEB --dry-run")?.assert_exit(0, &["would reset", reason]);
    let old = vec![site.client.open(Protocol::Tcp, ADDRESSES[0])?];
    let output = site.hand_over(1, "", 2)?;
    assert!(output.contains("1 connection was reset") && output.contains(reason), "{output}");
    site.expect_closed(old)
}

/// The rules are removed when the instance leaves MASTER, so responses could lose their route.
pub(crate) fn virtual_rules() -> Outcome {
    let instance = "virtual_rules {\n to 203.0.113.0/24 table 100 priority 100\n }";
    let site = Site::start(Setup { instance, ..Setup::PAIR })?;
    site.run(1, "handover WEB --dry-run")?
        .assert_exit(0, &["responses may need the virtual_rules"]);
    Ok(())
}

/// An init script starts the next daemon only if the pid file names no running process.
pub(crate) fn stop_frees_the_pid_file(setup: Setup) -> Outcome {
    let site = Site::start(setup)?;
    let _old = site.open(Protocol::OVER_TCP, 1)?;
    let stop = "kill $(cat /run/keepalived.pid); for _ in $(seq 3000); do \
                test -s /run/keepalived.pid || break; sleep 0.01; done; stat -c %s /run/keepalived.pid";
    assert_eq!(site.node(1).shell(stop)?.trim(), "0");
    Ok(())
}

/// Both nodes receive every frame for the virtual MAC.
pub(crate) fn flooding_switch() -> Outcome {
    let site = Site::start(Setup::VMAC)?;
    let mut old = site.open(Protocol::OVER_TCP, 1)?;
    site.hand_over(1, "", 2)?;
    site.lab().switch().command("ip link set sw0 type bridge ageing_time 0")?;
    site.lab().switch().command("ip link set sw0 type bridge fdb_flush")?;
    for (number, address) in [(1, "198.51.100.100"), (2, "2001:db8::100")] {
        let line = format!(
            "ip neighbour replace {address} lladdr 00:00:5e:00:0{number}:{:x} dev eth0 nud permanent",
            50 + number
        );
        site.lab().client().command(&line)?;
    }
    let mut new = site.open(Protocol::OVER_TCP, 2)?;
    site.expect_served(&mut old, 1)?;
    site.expect_served(&mut new, 2)
}

/// As in a cloud, a node may only send from the addresses of its own network.
pub(crate) fn address_filter() -> Outcome {
    let site = Site::start(Setup::PAIR)?;
    let rules = "table bridge cloud {\n chain filter {\n type filter hook forward priority 0\n \
                 ip saddr != 198.51.100.0/24 drop\n ip6 saddr != { 2001:db8::/64, fe80::/64 } drop\n }\n}\n";
    site.lab().switch().run_with_input(&["nft", "-f", "-"], rules)?;
    let old = site.open(Protocol::OVER_TCP, 1)?;
    let output = site.hand_over(1, "", 2)?;
    assert!(output.contains("lb2: its frames do not"), "{output}");
    site.expect_closed(old)?;
    site.wait_servers_closed()?;
    site.wait_released(1)?;
    site.wait_no_forwarding(2)
}
