//! Simultaneous changes. In each test only the reason for the FAULT of "A" changes, and "witness" shows that the
//! role has seen the change.

use std::process::Command;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{WaitPidFlag, waitpid};
use nix::unistd::Pid;

use crate::reload::Fifo;
use crate::{Node, WAIT_LIMIT, instance, ip};

pub(crate) const TESTS: &[(&str, fn())] = &[
    ("links_count_together", || links("")),
    ("delayed_links_count_together", || {
        links("interface_up_down_delays {\n one 0.05 0.05\n two 0.05 0.05\n}\n");
    }),
    ("sources_of_a_group_count_together", sources_of_a_group),
    ("files_count_together", files),
];

/// Stops the role during `change`, so that it sees all changes in one turn.
fn while_stopped(node: &Node, change: impl FnOnce()) {
    let role = Pid::from_raw(node.role.id().try_into().unwrap());
    kill(role, Signal::SIGSTOP).unwrap();
    waitpid(role, Some(WaitPidFlag::WUNTRACED)).unwrap();
    change();
    kill(role, Signal::SIGCONT).unwrap();
}

fn await_carrier(name: &str) {
    let deadline = Instant::now() + WAIT_LIMIT;
    let show = || Command::new("ip").args(["link", "show", name]).output().unwrap().stdout;
    while !String::from_utf8_lossy(&show()).contains("state UP") {
        assert!(Instant::now() < deadline, "{name} has no carrier");
        std::thread::sleep(Duration::from_millis(5));
    }
}

fn assert_fault_stays(fifo: &Fifo) {
    let output = fifo.read_until(&["\"witness\" MASTER"]);
    assert!(!output.contains("\"A\""), "{output}");
}

fn links(delays: &str) {
    ip("link add one type veth peer name two");
    let fifo = Fifo::new();
    let tracking = |name, vrid, list| {
        instance(name, vrid, &format!("198.51.100.{vrid}/24\n }}\n track_interface {{\n {list}"))
    };
    let text = fifo.setting.clone()
        + delays
        + &tracking("A", 51, "one\n two weight 0 reverse")
        + &tracking("witness", 52, "one\n two");
    let node = Node::start(&text);
    fifo.read_until(&["\"A\" FAULT", "\"witness\" FAULT"]);
    while_stopped(&node, || {
        ip("link set one up");
        ip("link set two up");
        await_carrier("one");
        await_carrier("two");
    });
    assert_fault_stays(&fifo);
}

fn sources_of_a_group() {
    await_carrier("far");
    let fifo = Fifo::new();
    let text = fifo.setting.clone()
        + "vrrp_sync_group G {\n group {\n A\n B\n }\n}\n"
        + &instance("A", 51, "203.0.113.51/24").replace("near", "far")
        + &instance("B", 52, "198.51.100.52/24")
        + &instance("witness", 53, "203.0.113.53/24").replace("near", "far");
    let node = Node::start(&text);
    fifo.read_until(&["\"A\" FAULT", "\"witness\" FAULT"]);
    while_stopped(&node, || {
        ip("address del 198.51.100.1/24 dev near");
        ip("address add 203.0.113.1/24 dev far");
    });
    assert_fault_stays(&fifo);
}

/// One file under two names.
fn files() {
    let directory = tempfile::tempdir().unwrap();
    let (path, next) = (directory.path().join("file"), directory.path().join("next"));
    let write = |value: &str| {
        std::fs::write(&next, value).unwrap();
        std::fs::rename(&next, &path).unwrap();
    };
    write("1\n");
    let fifo = Fifo::new();
    let file = |name| format!("track_file {name} {{\n file {}\n}}\n", path.display());
    let tracking = |name, vrid, list| {
        instance(name, vrid, &format!("198.51.100.{vrid}/24\n }}\n track_file {{\n {list}"))
    };
    let text = fifo.setting.clone()
        + &file("one")
        + &file("two")
        + &tracking("A", 51, "one weight 0\n two weight 0 reverse")
        + &tracking("witness", 52, "one weight 0\n two weight 0");
    let _node = Node::start(&text);
    fifo.read_until(&["\"A\" FAULT", "\"witness\" FAULT"]);
    write("0\n");
    assert_fault_stays(&fifo);
}
