//! Virtual and real servers in SNMP: readable objects, traps and writable objects.

use crate::balancing::Scenario;
use crate::balancing::cases::{real, server};
use crate::balancing::harness::{GLOBAL, Harness};
use crate::balancing::server::{Behavior, Tcp};

pub(crate) fn scenarios() -> Vec<Scenario> {
    vec![Scenario::new("servers", servers)]
}

const SNMPD: &str = "rocommunity public
rwcommunity private
master agentx
agentXSocket unix:/run/agentx
agentaddress udp:127.0.0.1:161
trap2sink 127.0.0.1:162 public
";

/// The emulated machine is slow, but Standfast must respond to every request without a retry.
const NO_RETRIES: &str = "agentXTimeout 60\nagentXRetries 0\n";

/// Keepalived silently drops a request if it is delayed for a third of a second while handling it.
const WITH_RETRIES: &str = "agentXTimeout 10\nagentXRetries 5\n";

/// `check` of KEEPALIVED-MIB.
const CHECK: &str = ".1.3.6.1.4.1.9586.100.5.3";

/// A virtual server's check settings. Standfast shows them on the real servers, where they apply.
const LEFT_OUT: [&str; 2] = [
    ".3.1.57. .3.1.58. .3.1.59. .3.1.60. .3.1.65. .3.1.66. .3.1.67.",
    ".4.1.41. .4.1.43. .4.1.44. .4.1.45. .4.1.46. .4.1.48. .4.1.49. .4.1.50. .4.1.51.",
];

fn text() -> String {
    let global = GLOBAL.replace(
        "global_defs {\n",
        "global_defs {\n  router_id lb1\n  snmp_socket unix:/run/agentx\n  enable_snmp_checker\n  enable_traps\n  lvs_timeouts tcp 500 tcpfin 60 udp 100\n",
    );
    let check = "TCP_CHECK {\n      connect_timeout 5\n      retry 0\n      warmup 0\n    }";
    let web = "delay_loop 1\n  lb_algo wrr\n  lb_kind NAT\n  protocol TCP\n  persistence_timeout 50\n  \
               persistence_granularity 255.255.255.0\n  virtualhost www.example.com\n  omega\n  \
               quorum 2\n  hysteresis 1\n  snmp_name web\n  sorry_server 203.0.113.19 80";
    let reals = real(
        "203.0.113.11 80",
        &format!("weight 3\n    uthreshold 100\n    lthreshold 10\n    snmp_name one\n    {check}"),
    ) + &real(
        "203.0.113.12 80",
        &format!("weight 2\n    inhibit_on_failure\n    {check}"),
    );
    let mark = "lb_algo mh\n  mh-port\n  mh-fallback\n  lb_kind TUN\n  ip_family inet";
    let group = "virtual_server_group some {\n  198.51.100.31-33 81\n  198.51.100.30 80\n}\n\
                 virtual_server_group marks {\n  fwmark 7\n  fwmark 8\n}\n";
    let of_group = "lb_algo lc\n  lb_kind DR\n  protocol UDP\n  ops";
    let file = "weight 1\n    FILE_CHECK {\n      track_file more\n    }";
    [
        global,
        "track_file more {\n  file /run/more\n}\n".to_owned(),
        group.to_owned(),
        server("198.51.100.100 80", web, &reals),
        server("fwmark 3", mark, &real("203.0.113.13 81", "weight 1")),
        server("group marks", "lb_algo rr\n  lb_kind DR", &real("203.0.113.15", file)),
        server("group some", of_group, &real("203.0.113.14 80", "weight 1")),
    ]
    .concat()
}

/// Runs a program of Net-SNMP on the director.
fn net_snmp(harness: &Harness, line: &str) -> String {
    harness.run(&format!("env MIBS= SNMP_PERSISTENT_DIR=/run/snmp {line}"))
}

/// The notifications so far: their objects, without the time.
fn traps(harness: &Harness) -> Vec<String> {
    let text = harness.farm().director().read("/run/traps");
    let lines = text.lines().filter_map(|line| line.strip_prefix("trap:")?.split_once('\t'));
    lines.map(|(_, objects)| objects.replace('\t', "  ")).collect()
}

fn servers(harness: &mut Harness) {
    harness.build(2);
    let serve = |harness: &Harness, number| {
        Tcp::serve(harness.farm().real(number), "0.0.0.0:80", Behavior::Greet("ok"))
    };
    let (first, _second) = (serve(harness, 1), serve(harness, 2));
    let director = harness.farm().director();
    director.write("/run/more", "3\n").expect("a file");
    let timeouts = if harness.is_standfast() { NO_RETRIES } else { WITH_RETRIES };
    director.write("/run/snmpd.conf", &format!("{SNMPD}{timeouts}")).expect("a file");
    director.write("/run/snmptrapd.conf", "disableAuthorization yes\n").expect("a file");
    net_snmp(
        harness,
        "snmptrapd -C -c /run/snmptrapd.conf -On -F trap:%v\\n -Lf /run/traps -p /run/snmptrapd.pid udp:127.0.0.1:162",
    );
    // Load only the access control module. The interfaces module polls every three seconds, and blocks snmpd completely
    // if a poll takes that long, as it does while other scenarios build their networks.
    net_snmp(
        harness,
        "snmpd -I vacm_conf -C -c /run/snmpd.conf -Lf /run/snmpd.log -p /run/snmpd.pid",
    );
    harness.until("snmpd listens", || {
        harness.farm().director().outer_path("/run/agentx").exists().then_some(())
    });
    // The daemon inherits this priority. If other scenarios delayed it, Keepalived would drop requests and Standfast
    // would report its balancer as hung.
    let thread = director.tid();
    harness.run(&format!("renice --priority -10 --pid {thread}"));
    harness.start(&text());
    harness.run(&format!("renice --priority 0 --pid {thread}"));
    harness.wait_for_log("Startup complete");
    harness.wait_for_entry("203.0.113.14:80");
    harness.wait_for_entry("203.0.113.15:0 -g -w 4");

    let walk = || {
        let line = format!("snmpbulkwalk -v2c -cpublic -t60 -r0 -On 127.0.0.1 {CHECK}");
        let text = net_snmp(harness, &line);
        let objects = text.lines().filter_map(|line| line.strip_prefix(CHECK));
        let is_left_out = |line: &str| {
            LEFT_OUT.iter().flat_map(|all| all.split(' ')).any(|it| line.starts_with(it))
        };
        objects.filter(|line| !is_left_out(line)).map(str::to_owned).collect::<Vec<_>>()
    };
    let objects = harness.until("the objects are there", || {
        let objects = walk();
        // Both servers are up.
        objects.iter().any(|line| line == ".3.1.21.1 = Gauge32: 2").then_some(objects)
    });
    harness.note_all("objects", objects);

    for (server, weight, line) in
        [("1.2", 7, "11:80 -m"), ("3.1", 0, "15:0 -g"), ("3.1", 4, "15:0 -g")]
    {
        let object = format!("{CHECK}.4.1.7.{server} i {weight}");
        let response =
            net_snmp(harness, &format!("snmpset -v2c -cprivate -t60 -r0 -On 127.0.0.1 {object}"));
        harness.note(response.trim());
        harness.wait_for_entry(&format!("203.0.113.{line} -w {weight}"));
    }
    // With its original weight restored, the server follows its check again.
    harness.farm().director().write("/run/more", "5\n").expect("a file");
    harness.wait_for_entry("203.0.113.15:0 -g -w 6");

    let before = traps(harness).len();
    drop(first);
    let new_traps = harness.until("a trap reports the failed server", || {
        let new_traps = traps(harness).split_off(before);
        new_traps.iter().any(|line| line.contains(".3.5.0.1")).then_some(new_traps)
    });
    harness.note_all("traps", new_traps.into_iter().filter(|line| line.contains(".3.5.0.1")));
    harness.stop();
    for program in ["snmpd", "snmptrapd"] {
        let pid = harness.farm().director().read(&format!("/run/{program}.pid"));
        harness.run(&format!("kill {}", pid.trim()));
    }
}
