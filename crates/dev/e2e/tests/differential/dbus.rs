//! D-Bus: the objects on the system bus, and who may call their methods.

use std::process::{Child, Command, Stdio};
use std::time::Duration;

use lab::Namespace;
use lab::journal::{eventually, wait_for};
use lab::packet::Packet;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;

use crate::differential::Scenario;
use crate::differential::conf::{Conf, VIP};
use crate::differential::stage::{Stage, s};

pub(crate) const SCENARIOS: &[Scenario] = &[
    Scenario::new("service_on_the_bus", service).alone(),
    Scenario::new("bus_and_role_restart", restarts).standfast_only(),
];

const NAME: &str = "org.keepalived.Vrrp1";
const ROOT: &str = "/org/keepalived/Vrrp1/";
const DAEMON: &str = "/org/keepalived/Vrrp1/Vrrp";
const INSTANCE: &str = "/org/keepalived/Vrrp1/Instance/eth0/51/IPv4";
const OF_DAEMON: &str = "org.keepalived.Vrrp1.Vrrp";
const OF_INSTANCE: &str = "org.keepalived.Vrrp1.Instance";

/// A system bus configured as in distributions: everything that no policy allows is denied.
const BUS: &str = r#"<!DOCTYPE busconfig PUBLIC "-//freedesktop//DTD D-Bus Bus Configuration 1.0//EN"
 "http://www.freedesktop.org/standards/dbus/1.0/busconfig.dtd">
<busconfig>
  <type>system</type>
  <listen>unix:path=/run/dbus/system_bus_socket</listen>
  <auth>EXTERNAL</auth>
  <policy context="default">
    <allow user="*"/>
    <deny own="*"/>
    <deny send_type="method_call"/>
    <allow send_type="signal"/>
    <allow send_requested_reply="true" send_type="method_return"/>
    <allow send_requested_reply="true" send_type="error"/>
    <allow receive_type="method_call"/>
    <allow receive_type="method_return"/>
    <allow receive_type="error"/>
    <allow receive_type="signal"/>
    <allow send_destination="org.freedesktop.DBus"/>
  </policy>
  <include>/run/dbus/policy.conf</include>
</busconfig>
"#;

/// The monitor's output file.
const SIGNALS: &str = "/run/dbus/signals";

/// The policy that our packages install.
const POLICY: &str = include_str!("../../../../../packaging/dbus/standfast.conf");

/// A process that does not outlive its scenario.
struct ChildGuard(Child);

impl Drop for ChildGuard {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn spawn(machine: &Namespace, line: &str, output: &str) -> ChildGuard {
    let words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
    let output = std::fs::File::create(machine.outer_path(output)).expect("a file");
    let child = machine.run(move || {
        Command::new(&words[0]).args(&words[1..]).stdin(Stdio::null()).stdout(output).spawn()
    });
    ChildGuard(child.unwrap_or_else(|error| panic!("cannot run `{line}`: {error}")))
}

/// The system bus of n1, and a monitor of its signals.
struct Bus {
    /// The number of signals that [`Self::wait_for_signal`] has consumed.
    consumed: usize,
    _monitor: ChildGuard,
    _daemon: ChildGuard,
}

impl Bus {
    fn start(stage: &Stage) -> Self {
        let machine = stage.lab.node(1);
        machine.write("/run/dbus/policy.conf", POLICY).expect("a file");
        machine.write("/run/dbus/bus.conf", BUS).expect("a file");
        let line = "dbus-daemon --nofork --nopidfile --config-file=/run/dbus/bus.conf";
        let daemon = spawn(machine, line, "/run/dbus/log");
        let responds = || machine.command("busctl --system list");
        eventually("the bus responds", s(10.0), responds);
        let monitor = spawn(machine, "busctl --system --json=short monitor", SIGNALS);
        // Each connection to the bus causes a signal.
        let has_signal = || {
            let _ = machine.command("busctl --system list");
            machine.read(SIGNALS).contains("NameOwnerChanged")
        };
        eventually("the monitor receives a signal", s(10.0), has_signal);
        Self { consumed: 0, _monitor: monitor, _daemon: daemon }
    }

    /// Waits for `signal` among the signals that have not been consumed.
    #[track_caller]
    fn wait_for_signal(&mut self, stage: &Stage, signal: &str) {
        let index = || signals(stage).iter().skip(self.consumed).position(|it| it == signal);
        let Ok(index) = wait_for(signal, s(15.0), index) else {
            panic!("no {signal:?} after {} of {:#?}", self.consumed, signals(stage));
        };
        self.consumed += index + 1;
    }
}

/// Keepalived's own signals so far: object, name, and the number if there is one.
fn signals(stage: &Stage) -> Vec<String> {
    let text = stage.lab.read(1, SIGNALS);
    let messages = text.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let signal = |it: Value| {
        let object = it["path"].as_str()?.strip_prefix(ROOT)?.to_owned();
        let name = it["member"].as_str().filter(|name| name.starts_with("Vrrp"))?;
        let number = it["payload"]["data"][0].as_u64();
        let number = number.map_or(String::new(), |number| format!(" {number}"));
        (it["type"] == "signal").then(|| format!("{object} {name}{number}"))
    };
    messages.filter_map(signal).collect()
}

fn busctl(stage: &Stage, line: &str) -> Result<String, String> {
    let line = format!("busctl --system --timeout=10 {line}");
    stage.lab.node(1).command(&line).map_err(|error| error.to_string())
}

#[track_caller]
fn busctl_ok(stage: &Stage, line: &str) -> String {
    busctl(stage, line).unwrap_or_else(|error| panic!("{error}"))
}

/// The lines of `busctl introspect`, without column padding.
fn description(stage: &Stage, object: &str) -> Vec<String> {
    let text = busctl_ok(stage, &format!("introspect {NAME} {object}"));
    text.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect()
}

fn conf() -> Conf {
    // One announcement when it becomes MASTER.
    let conf = Conf::v3().with("garp_master_delay 0").with("garp_master_repeat 1");
    conf.preceded_by("global_defs {\n  enable_dbus\n}")
}

/// The interfaces that every object has.
const STANDARD: [&str; 11] = [
    "NAME TYPE SIGNATURE RESULT/VALUE FLAGS",
    "org.freedesktop.DBus.Introspectable interface - - -",
    ".Introspect method - s -",
    "org.freedesktop.DBus.Peer interface - - -",
    ".GetMachineId method - s -",
    ".Ping method - - -",
    "org.freedesktop.DBus.Properties interface - - -",
    ".Get method ss v -",
    ".GetAll method s a{sv} -",
    ".Set method ssv - -",
    ".PropertiesChanged signal sa{sv}as - -",
];

fn announcements(stage: &Stage) -> usize {
    let is_announcement = |packet: &Packet| matches!(packet, Packet::Arp(arp) if arp.gratuitous() && arp.sender.to_string() == VIP);
    stage
        .lab
        .frames()
        .with_entries(|all| all.iter().filter(|seen| is_announcement(&seen.packet)).count())
}

fn service(stage: &mut Stage) {
    let mut bus = Bus::start(stage);
    let conf = conf();
    let started = stage.start(1, &conf);
    stage.wait_acquired(1, VIP, started, conf.down());
    bus.wait_for_signal(stage, "Vrrp VrrpStarted");
    bus.wait_for_signal(stage, "Instance/eth0/51/IPv4 VrrpStatusChange 2");

    // Objects and interfaces.
    let tree = busctl_ok(stage, &format!("tree --list {NAME}"));
    assert!([DAEMON, INSTANCE].iter().all(|it| tree.lines().any(|line| line == *it)), "{tree}");
    let specific = [
        "org.keepalived.Vrrp1.Vrrp interface - - -",
        ".PrintData method - - -",
        ".PrintStats method - - -",
        ".PrintStatsClear method - - -",
        ".ReloadConfig method - - -",
        ".VrrpReloaded signal - - -",
        ".VrrpStarted signal - - -",
        ".VrrpStopped signal - - -",
    ];
    assert_eq!(description(stage, DAEMON), [&STANDARD[..], &specific].concat());
    let specific = [
        "org.keepalived.Vrrp1.Instance interface - - -",
        ".SendGarp method - - -",
        ".Name property s - emits-change",
        ".State property (us) - emits-change",
        ".VrrpStatusChange signal u - -",
    ];
    assert_eq!(description(stage, INSTANCE), [&STANDARD[..], &specific].concat());

    // Properties.
    let property = |name| format!("get-property {NAME} {INSTANCE} {OF_INSTANCE} {name}");
    assert_eq!(busctl_ok(stage, &property("State")), "(us) 2 \"Master\"\n");
    assert_eq!(busctl_ok(stage, &property("Name")), "(s) \"A\"\n");
    for wrong in [
        property("Colour"),
        format!("set-property {NAME} {INSTANCE} {OF_INSTANCE} Name s B"),
        format!("get-property {NAME} {ROOT}Instance/eth0/52/IPv4 {OF_INSTANCE} State"),
        format!("call {NAME} {INSTANCE} {OF_INSTANCE} Sing"),
        format!("call {NAME} {DAEMON} {OF_INSTANCE} SendGarp"),
    ] {
        assert!(busctl(stage, &wrong).is_err(), "{wrong}");
    }

    // Methods.
    let method_call = |name| format!("call {NAME} {DAEMON} {OF_DAEMON} {name}");
    let before = announcements(stage);
    busctl_ok(stage, &format!("call {NAME} {INSTANCE} {OF_INSTANCE} SendGarp"));
    eventually("another announcement", s(5.0), || announcements(stage) > before);
    busctl_ok(stage, &method_call("PrintData"));
    stage.wait_file(1, "/tmp/keepalived.data", s(5.0), |text| {
        text.contains("VRRP Topo").then_some(())
    });
    let sent = |text: &str| {
        let (_, rest) = text.split_once("Sent:")?;
        rest.split_whitespace().next()?.parse::<u64>().ok()
    };
    busctl_ok(stage, &method_call("PrintStatsClear"));
    let file = "/tmp/keepalived.stats";
    assert!(stage.wait_file(1, file, s(5.0), sent) > 0);
    busctl_ok(stage, &method_call("PrintStats"));

    // Every user may read properties, but only root may call methods.
    if !e2e::lacks_root() {
        let machine = stage.lab.node(1);
        let nobody = "setpriv --reuid=65534 --regid=65534 --clear-groups busctl --system";
        for method_call in ["PrintData", "ReloadConfig"].map(method_call) {
            let refusal =
                machine.command(&format!("{nobody} {method_call}")).expect_err(&method_call);
            assert!(refusal.to_string().contains("Access denied"), "{refusal}");
        }
        let state = machine.command(&format!("{nobody} {}", property("State")));
        assert_eq!(state.expect("a reply"), "(us) 2 \"Master\"\n");
    }

    // A router with a higher priority starts and stops.
    let better = Conf::v3().priority(200);
    stage.start(2, &better);
    bus.wait_for_signal(stage, "Instance/eth0/51/IPv4 VrrpStatusChange 1");
    assert_eq!(busctl_ok(stage, &property("State")), "(us) 1 \"Backup\"\n");
    stage.stop(2);
    bus.wait_for_signal(stage, "Instance/eth0/51/IPv4 VrrpStatusChange 2");

    // Replace the instance by a reload.
    let other = Conf { vrid: 52, ..conf };
    stage.lab.write(1, "/run/keepalived.conf", &other.to_string()).expect("a file");
    busctl_ok(stage, &method_call("ReloadConfig"));
    bus.wait_for_signal(stage, "Vrrp VrrpReloaded");
    bus.wait_for_signal(stage, "Instance/eth0/52/IPv4 VrrpStatusChange 2");
    let tree = busctl_ok(stage, &format!("tree --list {NAME}"));
    assert!(tree.contains("/52/IPv4") && !tree.contains("/51/IPv4"), "{tree}");

    // A request to replace the name's owner without queueing (flags 6) gets the reply that the name is taken (3).
    let request = "call org.freedesktop.DBus / org.freedesktop.DBus RequestName su";
    assert_eq!(busctl_ok(stage, &format!("{request} {NAME} 6")).trim(), "u 3");

    stage.stop(1);
    bus.wait_for_signal(stage, "Vrrp VrrpStopped");
}

/// Number of lines with this text in n1's log.
fn lines(stage: &Stage, text: &str) -> usize {
    stage.lab.daemon(1).log().iter().filter(|line| line.text.contains(text)).count()
}

/// Restarts of the bus or of the D-Bus role do not affect the address.
fn restarts(stage: &mut Stage) {
    let conf = conf();
    let started = stage.start(1, &conf);
    let held = stage.wait_acquired(1, VIP, started, conf.down());
    stage.wait_log(1, "D-Bus: cannot register org.keepalived.Vrrp1 yet", started, s(5.0));

    let mut bus = Bus::start(stage);
    bus.wait_for_signal(stage, "Vrrp VrrpStarted");
    bus.wait_for_signal(stage, "Instance/eth0/51/IPv4 VrrpStatusChange 2");
    assert_eq!(lines(stage, "cannot register"), 1);

    let owner = "call org.freedesktop.DBus / org.freedesktop.DBus GetConnectionUnixProcessID s";
    let owner = busctl_ok(stage, &format!("{owner} {NAME}"));
    let role: i32 = owner.trim().trim_start_matches("u ").parse().expect("a process id");

    // A hung failover role is not reported as MASTER.
    let others = stage.lab.daemon(1).roles().into_iter().filter(|it| *it != role);
    let others: Vec<Pid> = others.map(Pid::from_raw).collect();
    let state = format!("get-property {NAME} {INSTANCE} {OF_INSTANCE} State");
    for (signal, responds) in [(Signal::SIGSTOP, false), (Signal::SIGCONT, true)] {
        others.iter().for_each(|other| kill(*other, signal).expect("the role runs"));
        let has_effect = || busctl(stage, &state).is_ok() == responds;
        eventually(&format!("the effect of {signal}"), s(20.0), has_effect);
    }

    kill(Pid::from_raw(role), Signal::SIGKILL).expect("the role runs");
    bus.wait_for_signal(stage, "Vrrp VrrpStarted");
    bus.wait_for_signal(stage, "Instance/eth0/51/IPv4 VrrpStatusChange 2");

    // A refused reload returns the reason to the caller.
    stage.lab.write(1, "/run/keepalived.conf", "vrrp_instance A {\n").expect("a file");
    let refusal = busctl(stage, &format!("call {NAME} {DAEMON} {OF_DAEMON} ReloadConfig"));
    assert!(refusal.expect_err("a broken file").contains("vrrp_instance A cannot be used"));

    drop(bus);
    stage.wait_log(1, "D-Bus: lost the connection to the bus", held, s(5.0));
    let mut bus = Bus::start(stage);
    bus.wait_for_signal(stage, "Instance/eth0/51/IPv4 VrrpStatusChange 2");

    // The policy allows no other name.
    let renamed = conf.preceded_by("global_defs {\n  dbus_service_name org.example.Routers\n}");
    stage.lab.write(1, "/run/keepalived.conf", &renamed.to_string()).expect("a file");
    let since = stage.lab.now();
    busctl_ok(stage, &format!("call {NAME} {DAEMON} {OF_DAEMON} ReloadConfig"));
    stage.wait_log(1, "D-Bus: cannot register org.example.Routers yet: ", since, s(5.0));
    assert_eq!(lines(stage, "must allow it"), 1);
    stage.assert_unchanged(1, VIP, held + Duration::from_nanos(1));
}
