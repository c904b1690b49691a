//! The lines that FIFOs receive at a reload.

use std::fs::{File, OpenOptions};
use std::io::Read as _;
use std::os::fd::AsFd as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::process::Command;
use std::time::Instant;

use control::supervisor::ToRole;

use super::{Node, WAIT_LIMIT, encoded, instance, ip, wait};

pub(crate) struct Fifo {
    file: File,
    /// The `global_defs` block that configures it.
    pub(crate) setting: String,
    _directory: tempfile::TempDir,
}

impl Fifo {
    pub(crate) fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("fifo");
        nix::unistd::mkfifo(&path, nix::sys::stat::Mode::S_IRWXU).unwrap();
        let mut options = OpenOptions::new();
        options.read(true).write(true).custom_flags(nix::libc::O_NONBLOCK);
        let file = options.open(&path).unwrap();
        let setting = format!("global_defs {{\n vrrp_notify_fifo {}\n}}\n", path.display());
        Self { file, setting, _directory: directory }
    }

    /// Reads until all these words have arrived.
    pub(crate) fn read_until(&self, words: &[&str]) -> String {
        let deadline = Instant::now() + WAIT_LIMIT;
        let mut output = String::new();
        while !words.iter().all(|word| output.contains(word)) {
            wait(self.file.as_fd(), deadline);
            let mut bytes = [0; 4096];
            let length = (&self.file).read(&mut bytes).expect(&output);
            output += std::str::from_utf8(&bytes[..length]).unwrap();
        }
        output
    }
}

pub(crate) fn reload(node: &Node, text: &str) {
    let file = sys::memfd::sealed("next", &encoded(text)).unwrap();
    node.send(&ToRole::Reload { generation: 2 }, &[file.as_fd()]);
}

/// The session is down when a reload marks it as `checker`.
pub(crate) fn session_for_checkers_causes_no_fault() {
    let fifo = Fifo::new();
    let router = instance("A", 51, "198.51.100.100/24\n }\n track_bfd {\n path");
    let text = |consumer: &str| {
        let session = format!("bfd_instance path {{\n neighbor_ip 198.51.100.8\n {consumer}\n}}\n");
        format!("{}{session}{router}", fifo.setting)
    };
    let node = Node::start(&text("vrrp"));
    fifo.read_until(&["\"A\" FAULT"]);
    reload(&node, &text("checker"));
    fifo.read_until(&["\"A\" MASTER"]);
}

/// A command's short timeout does not predict the result of a check with a longer one.
pub(crate) fn new_script_does_not_inherit_an_unrelated_state() {
    let fifo = Fifo::new();
    let script = |name, timeout| {
        format!("vrrp_script {name} {{\n script \"/bin/sleep 60\"\n timeout {timeout}\n}}\n")
    };
    let tracking = |text: String, name| {
        text.replacen("{\n", &format!("{{\n track_script {{\n {name}\n }}\n"), 1)
    };
    let first = tracking(instance("A", 51, "198.51.100.100/24"), "quick");
    let first = format!("{}{}{first}", fifo.setting, script("quick", 1));
    let master = instance("B", 52, "198.51.100.101/24");
    let node = Node::start(&format!("{first}{master}"));
    fifo.read_until(&["\"A\" FAULT", "\"B\" MASTER"]);
    let last = instance("last", 53, "198.51.100.102/24");
    let second = script("slow", 50) + &tracking(master, "slow") + &last;
    reload(&node, &format!("{first}{second}"));
    let output = fifo.read_until(&["\"last\" MASTER"]);
    assert!(output.lines().all(|line| line.contains("\"last\"")), "{output}");
    // The same holds when it is renamed while the quick script is removed.
    let end = instance("end", 54, "198.51.100.103/24");
    reload(&node, &format!("{}{}{end}", fifo.setting, second.replace("slow", "patient")));
    let output = fifo.read_until(&["\"end\" MASTER"]);
    assert!(!output.contains("\"B\""), "{output}");
}

/// The command is the same for all. It has failed for A and C, and B has not run it yet.
pub(crate) fn script_inherits_the_state_of_the_one_it_replaces() {
    let fifo = Fifo::new();
    let text = |scripts: [(&str, &str); 3]| {
        let mut text = fifo.setting.replace('}', " vrrp_notify_priority_changes true\n}");
        for (vrid, (router, (name, lines))) in (51..).zip(["A", "B", "C"].into_iter().zip(scripts))
        {
            let mut block = instance(router, vrid, &format!("198.51.100.{vrid}/24"));
            if !name.is_empty() {
                let script =
                    format!("vrrp_script {name} {{\n script \"/bin/sleep 60\"\n {lines}\n}}\n");
                block = script
                    + &block.replacen("{\n", &format!("{{\n track_script {{\n {name}\n }}\n"), 1);
            }
            text += &block;
        }
        text
    };
    let node = Node::start(&text([("a", "timeout 1"), ("", ""), ("c", "timeout 1\n weight -20")]));
    fifo.read_until(&["\"A\" FAULT", "\"B\" MASTER ", "\"C\" MASTER ", "180"]);
    // A loses its script, B gets its first one, and C's gets a new name and a longer timeout.
    let next = text([("", ""), ("b", "timeout 50"), ("d", "timeout 50\n weight -20")]);
    reload(&node, &(next + &instance("last", 54, "198.51.100.54/24")));
    let output = fifo.read_until(&["\"last\" MASTER"]);
    assert!(!output.contains("\"B\""), "{output}");
    assert!(
        !output.lines().any(|line| line.contains("\"C\"") && line.ends_with("200")),
        "{output}"
    );
}

/// Its weight applies until it has a result of its own.
pub(crate) fn a_renamed_script_may_get_more_time() {
    let fifo = Fifo::new();
    let text = |name, interval| {
        let script = format!("script \"/bin/sleep 60\"\n interval {interval}\n weight -20");
        let list = format!("{{\n track_script {{\n {name}\n }}\n");
        let instance = instance("A", 51, "198.51.100.100/24").replacen("{\n", &list, 1);
        let setting = fifo.setting.replace('}', " vrrp_notify_priority_changes true\n}");
        format!("{setting}vrrp_script {name} {{\n {script}\n}}\n{instance}")
    };
    let node = Node::start(&text("old", 1));
    fifo.read_until(&["\"A\" MASTER ", "180"]);
    reload(&node, &(text("new", 50) + &instance("last", 52, "198.51.100.101/24")));
    let output = fifo.read_until(&["\"last\" MASTER"]);
    assert!(
        !output.lines().any(|line| line.contains("\"A\"") && line.ends_with("200")),
        "{output}"
    );
}

/// The results of the old definitions would cause a FAULT under the new ones.
pub(crate) fn redefined_tracker_causes_no_fault() {
    let fifo = Fifo::new();
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("one"), "1").unwrap();
    let text = |script: &str, file: &str, quorum: &str, weight: i32| {
        let setting = fifo.setting.replace('}', " vrrp_notify_priority_changes true\n}");
        let lists = ["script", "file", "process"]
            .map(|kind| format!(" track_{kind} {{\n it weight {weight}\n }}\n"));
        let start = format!("{{\n{}", lists.concat());
        format!(
            "{setting}vrrp_script it {{\n script \"{script}\"\n timeout 50\n}}
track_file it {{\n file {}\n}}\nvrrp_track_process it {{\n process no-such-one\n {quorum}\n}}\n{}",
            directory.path().join(file).display(),
            instance("A", 51, "198.51.100.100/24").replacen("{\n", &start, 1),
        )
    };
    let node = Node::start(&text("/bin/false", "one", "quorum 1", -10));
    fifo.read_until(&["\"A\" MASTER ", "170"]);
    let next = text("/bin/sleep 60", "none", "quorum_max 0", 0);
    reload(&node, &(next + &instance("last", 52, "198.51.100.101/24")));
    let output = fifo.read_until(&["\"last\" MASTER"]);
    assert!(!output.contains("FAULT"), "{output}");
}

/// The reader that the next process starts knows no state.
pub(crate) fn states_are_repeated_after_a_crash() {
    let fifo = Fifo::new();
    let setting = fifo.setting.replace('}', " fifo_write_vrrp_states_on_reload\n}");
    let text = setting + &instance("A", 51, "203.0.113.9/24");
    let mut node = Node::start(&text);
    fifo.read_until(&["MASTER"]);
    node.crash(&text);
    fifo.read_until(&["\"A\" MASTER 200"]);
}

/// The routes of `notify_master` have gone with the address.
pub(crate) fn readded_address_repeats_the_master_notification() {
    let fifo = Fifo::new();
    let text = |flag| fifo.setting.clone() + &instance("A", 51, &format!("203.0.113.9/24 {flag}"));
    let node = Node::start(&text(""));
    fifo.read_until(&["MASTER"]);
    reload(&node, &text("noprefixroute"));
    assert_eq!(fifo.read_until(&["MASTER"]), "INSTANCE \"A\" MASTER 200\n");
}

/// The reload finds no VMAC on `near`, and the VMAC gets no event afterwards.
pub(crate) fn vmac_recovers_when_its_parent_regains_its_name() {
    let fifo = Fifo::new();
    let vips = "198.51.100.100/24\n }\n use_vmac\n track_script {";
    let text = fifo.setting.clone() + &instance("A", 51, vips);
    let node = Node::start(&text);
    fifo.read_until(&["MASTER"]);
    rename("near", "away");
    fifo.read_until(&["FAULT"]);
    reload(&node, &(text + &instance("last", 52, "198.51.100.101/24")));
    fifo.read_until(&["\"last\" FAULT"]);
    rename("away", "near");
    fifo.read_until(&["\"A\" MASTER"]);
}

/// Renames an interface that is up. Linux before 6.2 must take it down for that.
fn rename(from: &str, to: &str) {
    let renamed = Command::new("ip").args(["link", "set", from, "name", to]).status();
    if !renamed.unwrap().success() {
        ip(&format!("link set {from} down"));
        ip(&format!("link set {from} name {to} up"));
    }
}
