//! SNMP: the same queries and the same failover, with Keepalived and with Standfast behind the same
//! `snmpd`. Values and traps must match.

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::thread;
use std::time::Duration;

use e2e::{Outcome, Test};
use lab::cluster::{Cluster, LIMIT};
use lab::journal::contains;
use lab::subject::{Ready, Subject};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

const VIP: [u8; 4] = [198, 51, 100, 100];

/// KEEPALIVED-MIB, VRRP-MIB, VRRPv3-MIB.
const MIBS: [&str; 3] = [".1.3.6.1.4.1.9586.100.5", ".1.3.6.1.2.1.68", ".1.3.6.1.2.1.207"];

type TestFn = fn(&Subject) -> Outcome;

const TESTS: [(&str, TestFn); 8] = [
    ("objects_and_traps_match_keepalived", same_as_keepalived),
    ("hung_role_is_not_reported_as_master", hanging),
    ("master_agent_may_restart", agent_restarts),
    ("new_roles_repeat_no_old_traps", new_roles),
    ("first_state_of_a_new_router_sends_a_trap", new_routers),
    ("a_role_that_is_slow_in_a_reload_keeps_its_state", slow_reload),
    ("signal_to_all_processes_sends_a_trap", all_signalled),
    ("many_traps_do_not_stop_the_master_agent", many_traps),
];

pub(crate) fn main() -> ExitCode {
    // The tests mostly wait.
    let test = |(name, body): (&str, TestFn)| Test::new(name, move || body(&e2e::standfast()?));
    e2e::run(4, || Ok(TESTS.map(test).into()))
}

/// A Net-SNMP program that logs to its console.
fn net_snmp(name: &str, arguments: &[&str]) -> Subject {
    let config = format!("/run/{name}.conf");
    let always = ["-f", "-C", "-On", "-Le", "-c", &config];
    Subject {
        arguments: always.iter().chain(arguments).map(|&it| it.to_owned()).collect(),
        environment: [("MIBS", ""), ("SNMP_PERSISTENT_DIR", "/run/snmp")]
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .to_vec(),
        ready: Ready::Line("NET-SNMP version".to_owned()),
        ..Subject::new(name, format!("/usr/sbin/{name}"))
    }
}

fn snmpd() -> Subject {
    Subject {
        arguments: ["-f", "-C", "-Le", "-c", "/run/snmpd.conf"].map(str::to_owned).to_vec(),
        ..net_snmp("snmpd", &[])
    }
}

const SNMPD: &str = "rocommunity public
rwcommunity private
master agentx
agentXSocket unix:/run/agentx
agentaddress udp:127.0.0.1:161
trap2sink 127.0.0.1:162 public
";

/// Prints the objects of each notification in a line, and nothing else.
fn snmptrapd() -> Subject {
    net_snmp("snmptrapd", &["-F", "trap %v\\n", "udp:127.0.0.1:162"])
}

const SNMPTRAPD: &str = "disableAuthorization yes\n";

/// What `snmpwalk` prints on machine 1, by object.
fn walk(cluster: &Cluster, from: &str) -> Outcome<BTreeMap<String, String>> {
    let words = ["env", "MIBS=", "snmpwalk", "-v2c", "-cpublic", "-On", "127.0.0.1", from];
    let text = cluster.node(1).output(&words)?;
    let lines = text.lines().filter_map(|line| line.split_once(" = "));
    Ok(lines.map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
}

/// A configuration with most VRRP features. It has no scripts, which do not run in every user namespace.
fn config(priority: u8) -> String {
    format!(
        "global_defs {{
    router_id lb1
    notification_email {{
        ops@example.com
        noc@example.com
    }}
    notification_email_from lb1@example.com
    smtp_server 198.51.100.25 26
    smtp_connect_timeout 12
    no_email_faults
    snmp_socket unix:/run/agentx
    enable_snmp_vrrp
    enable_snmp_rfc
    enable_traps
}}
track_file load {{
    file /run/load
    weight 2
    init_file 4
}}
vrrp_sync_group both {{
    group {{
        old
        new
    }}
    track_interface {{
        eth1
    }}
}}
vrrp_instance old {{
    interface eth0
    virtual_router_id 51
    priority {priority}
    authentication {{
        auth_type PASS
        auth_pass secret
    }}
    garp_master_delay 4
    virtual_ipaddress {{
        198.51.100.100/24 label eth0:1
        198.51.100.101/25 brd 198.51.100.127 scope link
    }}
    virtual_ipaddress_excluded {{
        2001:db8::99/64 dev eth1 nodad
    }}
    virtual_routes {{
        203.0.113.0/25 via 198.51.100.1 dev eth0 metric 5 mtu lock 1400 hoplimit 9 advmss 1300
        203.0.113.128/25 nexthop via 198.51.100.2 dev eth0 weight 2 nexthop via 198.51.100.3 dev eth0 weight 3
        blackhole 192.0.2.0/24
    }}
    virtual_rules {{
        from 198.51.100.100/32 table 100 priority 500
        to 203.0.113.7 fwmark 3/0xff iif eth0 table 101 priority 501
    }}
}}
vrrp_instance new {{
    version 3
    interface eth1
    virtual_router_id 52
    priority {priority}
    advert_int 0.5
    virtual_ipaddress {{
        203.0.113.10
    }}
}}
vrrp_instance alone {{
    version 3
    interface eth1
    virtual_router_id 53
    priority {priority}
    advert_int 0.5
    nopreempt
    virtual_ipaddress {{
        203.0.113.11/32 dev eth1
    }}
    track_file {{
        load
    }}
}}
"
    )
}

/// The objects and traps of one program.
struct Observed {
    objects: BTreeMap<String, String>,
    traps: Vec<String>,
}

/// Records what a program reports while it becomes MASTER, yields to another router, and stops.
fn observe(subject: &Subject, other: &Subject) -> Outcome<Observed> {
    let (snmpd, snmptrapd) = (snmpd(), snmptrapd());
    let mut cluster = Cluster::with_links(2, 2, &[subject, other, &snmpd, &snmptrapd])?;
    cluster.start(1, &snmptrapd, SNMPTRAPD)?;
    cluster.start(1, &snmpd, SNMPD)?;
    let started = cluster.now();
    cluster.start(1, subject, &config(100))?;
    cluster.wait_holder(1, VIP.into(), started)?;
    // The group's trap is the last of a takeover.
    let master = ".9586.100.5.2.1.1.3 = INTEGER: 2";
    wait_for_trap(&cluster, master)?;

    let mut objects = BTreeMap::new();
    for mib in MIBS {
        let found = walk(&cluster, mib)?;
        assert!(found.len() > 20, "{subject} serves only {found:#?}");
        objects.extend(found);
    }
    // Without SNMP: only machine 1 has an agent.
    let without = config(150).replace("enable_", "#enable_");
    let at = cluster.now();
    cluster.start(2, other, &without)?;
    cluster.wait_holder(2, VIP.into(), at)?;
    wait_for_trap(&cluster, ".9586.100.5.2.1.1.3 = INTEGER: 1")?;
    let (status, _) =
        cluster.program(1, &subject.process_name)?.stop(LIMIT).ok_or("the daemon does not stop")?;
    assert!(status.success(), "{subject} ended with {status}");
    wait_for_trap(&cluster, ".9586.100.5.2.1.1.3 = INTEGER: 5")?;
    let lines = cluster.program(1, "snmptrapd")?.log();
    let lines = lines.iter().filter_map(|line| line.text.strip_prefix("trap "));
    // Ignore the timestamp.
    let lines = lines.map(|line| line.split('\t').skip(1).collect::<Vec<_>>().join("  "));
    let traps = lines.filter(|line| MIBS.iter().any(|mib| line.contains(mib))).collect();
    Ok(Observed { objects, traps })
}

/// Waits for a trap that contains `what`.
fn wait_for_trap(cluster: &Cluster, what: &str) -> Outcome {
    Ok(cluster.wait_line(1, "snmptrapd", what, Duration::ZERO)?)
}

/// Waits until an object below `name` has this value.
fn wait_for_value(cluster: &Cluster, name: &str, value: &str) -> Outcome {
    let has_value = || walk(cluster, name).is_ok_and(|all| all.values().any(|it| it == value));
    Ok(cluster.until(&format!("{name} is {value}"), has_value)?)
}

/// The objects in which Standfast differs, by OID prefix, with the reason.
const DIFFERENCES: [(&str, &str); 10] = [
    (".1.3.6.1.4.1.9586.100.5.1.1.", "the program's name and version"),
    (".1.3.6.1.4.1.9586.100.5.2.3.1.11.", "Keepalived says whether anything is tracked"),
    (
        ".1.3.6.1.4.1.9586.100.5.2.6.1.11.",
        "Keepalived knows only of the first instance what is advertised",
    ),
    (".1.3.6.1.2.1.68.1.3.1.2.", "a random hardware address"),
    (".1.3.6.1.2.1.68.1.3.1.7.", "Keepalived does not count itself as master here"),
    (".1.3.6.1.2.1.68.1.3.1.13.", "a time"),
    (".1.3.6.1.2.1.207.1.1.1.1.5.", "a random hardware address"),
    (".1.3.6.1.2.1.207.1.1.1.1.12.", "a time"),
    (".1.3.6.1.2.1.207.1.2.4.", "a time"),
    (".1.3.6.1.2.1.207.1.2.5.1.12.", "a time"),
];

/// Keepalived runs at the same time instead of being recorded, because object names contain this kernel's interface
/// indexes.
fn same_as_keepalived(standfast: &Subject) -> Outcome {
    let keepalived = &e2e::keepalived()?;
    let (ours, theirs) = thread::scope(|scope| {
        let ours = scope.spawn(|| observe(standfast, keepalived));
        (ours.join(), observe(keepalived, keepalived))
    });
    let (ours, theirs) = (ours.map_err(|_| "the run with Standfast panicked")??, theirs?);
    let is_known = |name: &str| DIFFERENCES.iter().any(|(known, _)| name.starts_with(known));
    let mut wrong = String::new();
    let names: std::collections::BTreeSet<_> =
        ours.objects.keys().chain(theirs.objects.keys()).collect();
    for name in names {
        let (our, their) = (ours.objects.get(name), theirs.objects.get(name));
        // An object with a known difference must still exist in both.
        if our != their && !(is_known(name) && our.is_some() == their.is_some()) {
            wrong += &format!("{name}: {our:?}, Keepalived has {their:?}\n");
        }
    }
    assert!(wrong.is_empty(), "objects differ:\n{wrong}");
    let sorted = |mut traps: Vec<String>| {
        // The order of traps from different MIBs is undefined.
        traps.sort();
        traps.join("\n")
    };
    assert_same_traps(&sorted(ours.traps), &sorted(theirs.traps));
    Ok(())
}

#[track_caller]
fn assert_same_traps(ours: &str, theirs: &str) {
    assert!(ours == theirs, "traps of Standfast:\n{ours}\nof Keepalived:\n{theirs}");
}

/// `snmpd` is missing, starts, is killed, and starts again. Each loss is logged once, and the virtual routers are not
/// affected.
fn agent_restarts(standfast: &Subject) -> Outcome {
    let snmpd = snmpd();
    let mut cluster = Cluster::with_links(1, 2, &[standfast, &snmpd])?;
    let started = cluster.now();
    cluster.start(1, standfast, &config(100))?;
    cluster.wait_holder(1, VIP.into(), started)?;
    for round in 1..=2 {
        let missing = || {
            let log = cluster.program(1, "keepalived").ok()?.log();
            let count =
                log.iter().filter(|line| line.text.contains("SNMP: the master agent")).count();
            (count == 2 * round - 1).then_some(())
        };
        cluster.until("one line says that the master agent is missing", missing)?;
        cluster.start(1, &snmpd, SNMPD)?;
        wait_for_value(&cluster, ".1.3.6.1.4.1.9586.100.5.1.2", "STRING: \"lb1\"")?;
        cluster.program(1, "snmpd")?.kill_tree();
    }
    let log = cluster.program(1, "keepalived")?.log();
    let lost = log.iter().filter(|line| line.text.contains("Entering BACKUP STATE"));
    assert_eq!(lost.count(), 3, "each of three virtual routers began as BACKUP, and stayed MASTER");
    Ok(())
}

/// More traps at once, and more responses to them, than the socket buffers hold.
fn many_traps(standfast: &Subject) -> Outcome {
    let (snmpd, snmptrapd) = (snmpd(), snmptrapd());
    let mut cluster = Cluster::with_links(1, 1, &[standfast, &snmpd, &snmptrapd])?;
    cluster.start(1, &snmptrapd, SNMPTRAPD)?;
    cluster.start(1, &snmpd, SNMPD)?;
    let mut text = "global_defs {\n router_id lb1\n snmp_socket unix:/run/agentx\n \
                    enable_snmp_checker\n enable_traps\n}\n"
        .to_owned();
    for port in 1..=600 {
        text += &format!(
            "virtual_server 198.51.100.100 {port} {{\n lb_algo rr\n lb_kind NAT\n protocol TCP\n \
             real_server 203.0.113.1 80 {{\n }}\n}}\n"
        );
    }
    cluster.start(1, standfast, &text)?;
    wait_for_trap(&cluster, ".9586.100.5.3.3.1.23 = INTEGER: 1")?;
    wait_for_value(&cluster, ".1.3.6.1.4.1.9586.100.5.1.2", "STRING: \"lb1\"")
}

/// A machine whose virtual routers have become MASTER and sent their traps.
fn master(standfast: &Subject) -> Outcome<Cluster> {
    let (snmpd, snmptrapd) = (snmpd(), snmptrapd());
    let mut cluster = Cluster::with_links(1, 2, &[standfast, &snmpd, &snmptrapd])?;
    cluster.start(1, &snmptrapd, SNMPTRAPD)?;
    cluster.start(1, &snmpd, SNMPD)?;
    cluster.start(1, standfast, &config(100))?;
    wait_for_trap(&cluster, ".9586.100.5.2.1.1.3 = INTEGER: 2")?;
    Ok(cluster)
}

/// The pid of a role.
fn role(cluster: &Cluster, name: &str) -> Outcome<Pid> {
    let is_role = |pid: &i32| {
        let line = std::fs::read_to_string(format!("/proc/{pid}/cmdline"));
        line.is_ok_and(|line| line.contains(&format!("role\0{name}")))
    };
    let pid = cluster.program(1, "keepalived")?.roles().into_iter().find(is_role);
    Ok(Pid::from_raw(pid.ok_or("there is no such role")?))
}

/// Waits until the daemon logs `what`.
fn wait_for_log(cluster: &Cluster, what: &str, since: Duration) -> Outcome {
    Ok(cluster.wait_line(1, "keepalived", what, since)?)
}

/// As in most upgrades, the new SNMP role starts before the new failover role.
fn new_roles(standfast: &Subject) -> Outcome {
    let cluster = master(standfast)?;
    let backups = || -> Outcome<usize> {
        let log = cluster.program(1, "snmptrapd")?.log();
        Ok(log.iter().filter(|line| line.text.contains(".5.2.1.1.3 = INTEGER: 1")).count())
    };
    let (before, at) = (backups()?, cluster.now());
    let failover = role(&cluster, "failover")?;
    kill(failover, Signal::SIGSTOP)?;
    kill(role(&cluster, "snmp")?, Signal::SIGKILL)?;
    wait_for_log(&cluster, "accepted the registration", at)?;
    kill(failover, Signal::SIGKILL)?;
    cluster.node(1).command("ip link set eth1 down")?;
    wait_for_trap(&cluster, ".9586.100.5.2.1.1.3 = INTEGER: 3")?;
    assert_eq!(backups()?, before, "the group was BACKUP seconds ago");
    Ok(())
}

fn hanging(standfast: &Subject) -> Outcome {
    let cluster = master(standfast)?;
    let shows = |state| wait_for_value(&cluster, ".1.3.6.1.4.1.9586.100.5.2.1.1.3", state);
    shows("INTEGER: 2")?;
    let failover = role(&cluster, "failover")?;
    kill(failover, Signal::SIGSTOP)?;
    shows("INTEGER: 4")?;
    kill(failover, Signal::SIGCONT)?;
    shows("INTEGER: 2")
}

/// The first response with the new configuration still has the previous state.
fn slow_reload(standfast: &Subject) -> Outcome {
    let cluster = master(standfast)?;
    let response_with = |what: &str| {
        // `routerId` and the state of the group.
        let line = "env MIBS= snmpget -v2c -cpublic -t30 -r0 -Ov 127.0.0.1 \
                    .1.3.6.1.4.1.9586.100.5.1.2.0 .1.3.6.1.4.1.9586.100.5.2.1.1.3.1";
        let words: Vec<_> = line.split(' ').collect();
        let query = || contains(cluster.node(1).output(&words).unwrap_or_default(), what);
        cluster.until(&format!("a response has {what}"), query)
    };
    response_with("INTEGER: 2")?;
    let failover = role(&cluster, "failover")?;
    cluster.node(1).write("/run/keepalived.conf", &config(100).replace("lb1", "lb2"))?;
    kill(failover, Signal::SIGSTOP)?;
    cluster.program(1, "keepalived")?.reload();
    wait_for_log(&cluster, "Reloading ...", Duration::ZERO)?;
    let response = response_with("lb2")?;
    kill(failover, Signal::SIGCONT)?;
    assert!(response.contains("INTEGER: 2"), "{response}");
    Ok(())
}

/// Signals all processes, as `killall keepalived` or a service manager does.
fn all_signalled(standfast: &Subject) -> Outcome {
    let cluster = master(standfast)?;
    for pid in cluster.program(1, "keepalived")?.tree() {
        // It may have ended already.
        let _ = kill(Pid::from_raw(pid), Signal::SIGTERM);
    }
    wait_for_trap(&cluster, ".9586.100.5.2.1.1.3 = INTEGER: 5")
}

/// The roles receive a configuration one after the other. A router in FAULT makes no second transition that could send
/// the trap.
fn new_routers(standfast: &Subject) -> Outcome {
    let cluster = master(standfast)?;
    cluster.node(1).command("ip link set eth1 down")?;
    let snmp = role(&cluster, "snmp")?;
    for vrid in 60..65 {
        let text = config(100).replace("alone", &format!("r{vrid}"));
        let text = text.replace("router_id 53", &format!("router_id {vrid}"));
        cluster.node(1).write("/run/keepalived.conf", &text)?;
        kill(snmp, Signal::SIGSTOP)?;
        cluster.program(1, "keepalived")?.reload();
        wait_for_log(&cluster, &format!("(r{vrid}) Entering FAULT"), Duration::ZERO)?;
        kill(snmp, Signal::SIGCONT)?;
        wait_for_trap(&cluster, &format!("STRING: \"r{vrid}\""))?;
    }
    Ok(())
}
