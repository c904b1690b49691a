//! Tests the whole role on real sockets and addresses, each test in its own network namespace. The role runs in a child
//! process of this binary, so that it can be killed.

mod kernel;
mod mail;
mod reload;
mod settings;
mod simultaneous;

use std::fs::{File, OpenOptions};
use std::net::IpAddr;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, Stdio};
use std::time::{Duration, Instant};

use control::supervisor::{FromRole, Launch, Options, ToRole};
use keepalived_conf::lower::{BuiltinNames, lower};
use keepalived_conf::passing::{Share, encode};
use libtest_mimic::{Arguments, Trial};
use netlink::{Kernel as _, Monitor, MonitorEvent, Netlink};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sched::{CloneFlags, unshare};
use role::Inherited;
use standfast_failover::Role;
use sys::channel::{Channel, Incoming};
use sys::vrrp_socket::{Receiver, ReceiverConfig, RecvBatch};

/// A test that takes longer has failed.
const WAIT_LIMIT: Duration = Duration::from_secs(20);
const ROLE: &str = "STANDFAST_TEST_ROLE";

fn main() -> ExitCode {
    if let Some(directory) = std::env::var_os(ROLE) {
        return run_role(Path::new(&directory));
    }
    let mut arguments = Arguments::from_args();
    // The tests wait most of the time. Each moves its thread into a new namespace.
    arguments.test_threads.get_or_insert(3);
    if !arguments.list {
        testkit::enter_network_namespace();
    }
    let tests: [(&str, fn()); _] = [
        ("role_becomes_master_and_stops", role_becomes_master_and_stops),
        ("killed_role_resumes_as_master", killed_role_resumes_as_master),
        ("initial_failure_is_notified_only_as_fault", initial_failure_is_notified_only_as_fault),
        ("tracker_states_survive_a_crash", tracker_states_survive_a_crash),
        ("late_unicast_source_survives_a_crash", late_unicast_source_survives_a_crash),
        ("master_keeps_a_source_that_is_added_again", master_keeps_a_source_that_is_added_again),
        ("router_with_many_peers_survives_a_crash", router_with_many_peers_survives_a_crash),
        ("reload_touches_only_changed_objects", reload_touches_only_changed_objects),
        ("renamed_trackers_keep_their_state", renamed_trackers_keep_their_state),
        ("a_reload_applies_noprefixroute", a_reload_applies_noprefixroute),
        (
            "new_script_does_not_inherit_an_unrelated_state",
            reload::new_script_does_not_inherit_an_unrelated_state,
        ),
        ("session_for_checkers_causes_no_fault", reload::session_for_checkers_causes_no_fault),
        (
            "script_inherits_the_state_of_the_one_it_replaces",
            reload::script_inherits_the_state_of_the_one_it_replaces,
        ),
        ("a_renamed_script_may_get_more_time", reload::a_renamed_script_may_get_more_time),
        ("redefined_tracker_causes_no_fault", reload::redefined_tracker_causes_no_fault),
        (
            "readded_address_repeats_the_master_notification",
            reload::readded_address_repeats_the_master_notification,
        ),
        ("states_are_repeated_after_a_crash", reload::states_are_repeated_after_a_crash),
        (
            "vmac_recovers_when_its_parent_regains_its_name",
            reload::vmac_recovers_when_its_parent_regains_its_name,
        ),
        ("damaged_configuration_is_refused", damaged_configuration_is_refused),
        ("removed_address_is_restored", removed_address_is_restored),
        ("role_resigns_when_the_supervisor_exits", role_resigns_when_the_supervisor_exits),
        ("release_removes_addresses_and_rules", release_removes_addresses_and_rules),
        ("a_static_address_is_a_source", a_static_address_is_a_source),
        ("alerts_are_mailed_until_the_stop", mail::alerts_are_mailed_until_the_stop),
        ("preexisting_objects_survive", kernel::preexisting_objects_survive),
        (
            "primary_virtual_address_is_removed_as_a_leftover",
            kernel::primary_virtual_address_is_removed_as_a_leftover,
        ),
        ("address_is_restored_when_ipv6_returns", kernel::address_is_restored_when_ipv6_returns),
        ("a_virtual_mac_keeps_ipv6", kernel::a_virtual_mac_keeps_ipv6),
        (
            "groups_are_rejoined_after_lost_events",
            kernel::overrun::groups_are_rejoined_after_lost_events,
        ),
        ("settings_outlast_a_shortage", kernel::overrun::settings_outlast_a_shortage),
        ("an_owner_in_fault_keeps_no_leftovers", kernel::an_owner_in_fault_keeps_no_leftovers),
        ("a_virtual_mac_finds_its_neighbours", kernel::a_virtual_mac_finds_its_neighbours),
        ("settings_are_applied_in_a_container", kernel::settings_are_applied_in_a_container),
        (
            "virtual_mac_needs_no_ipv6_on_its_parent",
            kernel::virtual_mac_needs_no_ipv6_on_its_parent,
        ),
        ("a_virtual_mac_of_ipv4_ignores_routers", kernel::a_virtual_mac_of_ipv4_ignores_routers),
        (
            "virtual_mac_inherits_the_group_of_its_parent",
            kernel::virtual_mac_inherits_the_group_of_its_parent,
        ),
        ("resigning_vmac_ignores_gratuitous_arp", kernel::resigning_vmac_ignores_gratuitous_arp),
        (
            "exclusive_addresses_are_removed_immediately",
            kernel::exclusive_addresses_are_removed_immediately,
        ),
        ("virtual_macs_are_silent_at_a_stop", kernel::virtual_macs_are_silent_at_a_stop),
        ("a_virtual_mac_that_stays_is_silent", kernel::a_virtual_mac_that_stays_is_silent),
        ("virtual_macs_are_silent_at_a_reload", kernel::virtual_macs_are_silent_at_a_reload),
        (
            "vip_is_not_added_to_a_foreign_interface",
            kernel::vip_is_not_added_to_a_foreign_interface,
        ),
        ("routes_return_with_the_only_address", kernel::routes_return_with_the_only_address),
        ("routes_are_watched_once_there_is_one", kernel::routes_are_watched_once_there_is_one),
        ("flushed_firewall_is_restored", kernel::flushed_firewall_is_restored),
        ("no_accept_applies_only_to_a_master", kernel::no_accept_applies_only_to_a_master),
        ("adverts_are_received_after_a_small_mtu", kernel::adverts_are_received_after_a_small_mtu),
        ("a_half_applied_reload_leaves_nothing", kernel::a_half_applied_reload_leaves_nothing),
        ("incomplete_vmac_is_recreated", kernel::incomplete_vmac_is_recreated),
        ("role_exits_without_tracker_threads", kernel::role_exits_without_tracker_threads),
        ("a_new_mac_is_announced", kernel::a_new_mac_is_announced),
        ("new_mac_of_a_vmac_parent_is_announced", kernel::new_mac_of_a_vmac_parent_is_announced),
        ("routes_of_scripts_are_restored", kernel::routes_of_scripts_are_restored),
        ("scripts_find_all_addresses", kernel::scripts_find_all_addresses),
        ("notify_master_waits_for_no_script", kernel::notify_master_waits_for_no_script),
        ("a_dead_session_counts_once_tracked", kernel::a_dead_session_counts_once_tracked),
    ];
    let trials = tests
        .into_iter()
        .chain(settings::TESTS.iter().copied())
        .chain(simultaneous::TESTS.iter().copied())
        .map(|(name, test)| {
            Trial::test(name, move || {
                unshare(CloneFlags::CLONE_NEWNET).map_err(|error| error.to_string())?;
                create_veth();
                test();
                Ok(())
            })
        })
        .collect();
    libtest_mimic::run(&arguments, trials).exit_code()
}

/// Runs the role in the child process. The channel is its standard input.
fn run_role(directory: &Path) -> ExitCode {
    let launch: Launch =
        serde_json::from_reader(File::open(directory.join("launch")).unwrap()).unwrap();
    let store = OpenOptions::new().read(true).write(true).open(directory.join("store")).unwrap();
    let configuration = std::fs::read(directory.join("configuration")).unwrap();
    let configuration = sys::memfd::sealed("configuration", &configuration).unwrap();
    let channel = Channel::from_fd(std::io::stdin().as_fd().try_clone_to_owned().unwrap()).unwrap();
    if directory.join("no-threads").exists() {
        // The kernel gives no thread to a process whose children are in another namespace.
        unshare(CloneFlags::CLONE_NEWPID).unwrap();
    }
    // If the test process is killed, the role exits because its channel closes.
    Role::new(Inherited { launch, configuration, channel, store }).unwrap().run().unwrap();
    ExitCode::SUCCESS
}

fn ip(arguments: &str) {
    let status =
        Command::new("ip").args(arguments.split(' ')).status().expect("iproute2 is installed");
    assert!(status.success(), "ip {arguments}");
}

/// Creates a veth pair: `near` is the role's interface, and `far` receives what it sends.
fn create_veth() {
    ip("link set lo up");
    ip("link add near type veth peer name far");
    ip("address add 198.51.100.1/24 dev near");
    for end in ["near", "far"] {
        sys::sysctl::swap(&format!("net/ipv4/conf/{end}/rp_filter"), "0").unwrap();
        sys::sysctl::swap(&format!("net/ipv4/conf/{end}/accept_local"), "1").unwrap();
        ip(&format!("link set {end} up"));
    }
    sys::sysctl::swap("net/ipv4/conf/all/rp_filter", "0").unwrap();
    // The kernel reports the carrier a little later; until then the role would be in FAULT.
    let deadline = Instant::now() + WAIT_LIMIT;
    let up = || Command::new("ip").args(["link", "show", "near", "up"]).output().unwrap().stdout;
    while !String::from_utf8_lossy(&up()).contains("state UP") {
        assert!(Instant::now() < deadline, "the cable has no carrier");
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// A configuration as the supervisor passes it on.
fn encoded(text: &str) -> Vec<u8> {
    let loaded = keepalived_conf::load_text(text, &keepalived_conf::Options::default());
    let mut model = lower(&loaded.tree, &BuiltinNames).model;
    notify::outside::Queries::of(&model).run(|found| model.outside = found.clone());
    let mut bytes = Vec::new();
    encode(&model, Share::Failover, &mut bytes).unwrap();
    bytes
}

fn instance(name: &str, vrid: u8, vips: &str) -> String {
    format!(
        "vrrp_instance {name} {{\n interface near\n virtual_router_id {vrid}\n version 3
 priority 200\n advert_int 0.1\n virtual_ipaddress {{\n{vips}\n }}\n}}\n"
    )
}

struct Node {
    directory: tempfile::TempDir,
    role: Child,
    channel: Option<Channel>,
    monitor: Monitor,
    kernel: Netlink,
    removed: Vec<IpAddr>,
}

impl Node {
    fn start(text: &str) -> Self {
        Self::start_as(text, Launch::default())
    }

    fn start_as(text: &str, settings: Launch) -> Self {
        let directory = tempfile::tempdir().unwrap();
        File::create(directory.path().join("store")).unwrap();
        let monitor = Monitor::open().unwrap();
        let (role, channel) = launch_as(directory.path(), text, settings);
        let kernel = Netlink::open().unwrap();
        Self { directory, role, channel: Some(channel), monitor, kernel, removed: Vec::new() }
    }

    /// Kills the role and starts it again with the same store.
    fn crash(&mut self, text: &str) {
        self.role.kill().unwrap();
        self.role.wait().unwrap();
        (self.role, self.channel) = {
            let (role, channel) = launch(self.directory.path(), text, 1, false);
            (role, Some(channel))
        };
    }

    fn send(&self, send: &ToRole, descriptors: &[BorrowedFd<'_>]) {
        let bytes = serde_json::to_vec(send).unwrap();
        self.channel.as_ref().unwrap().send(&bytes, descriptors).unwrap();
    }

    fn await_message(&self, wanted: &FromRole) {
        let channel = self.channel.as_ref().unwrap();
        let deadline = Instant::now() + WAIT_LIMIT;
        loop {
            match channel.receive().unwrap() {
                Incoming::Message { bytes, .. } => {
                    if serde_json::from_slice::<FromRole>(&bytes).unwrap() == *wanted {
                        return;
                    }
                }
                Incoming::Empty => wait(channel.as_fd(), deadline),
                Incoming::Closed => panic!("the role is gone"),
            }
        }
    }

    fn has(&mut self, address: &str) -> bool {
        let ip: IpAddr = address.parse().unwrap();
        self.kernel.addresses().unwrap().iter().any(|a| a.ip == ip)
    }

    fn await_address(&mut self, address: &str, present: bool) {
        self.await_until(|node| node.has(address) == present);
    }

    /// Waits until the condition holds, and checks it after each netlink event.
    fn await_until(&mut self, mut condition: impl FnMut(&mut Self) -> bool) {
        let deadline = Instant::now() + WAIT_LIMIT;
        while !condition(self) {
            wait(self.monitor.as_fd(), deadline);
            self.poll();
        }
    }

    fn has_route(&mut self, destination: &str) -> bool {
        let all = self.kernel.routes().unwrap();
        all.iter().any(|route| route.destination.to_string() == destination)
    }

    /// Reads the pending netlink events.
    fn poll(&mut self) {
        for event in self.monitor.by_ref() {
            if let MonitorEvent::AddressRemoved(address) = event {
                self.removed.push(address.ip);
            }
        }
    }

    fn was_removed(&mut self, address: &str) -> bool {
        self.poll();
        self.removed.contains(&address.parse().unwrap())
    }

    fn await_exit(&mut self) {
        // The channel closes when the role exits.
        let channel = self.channel.take().unwrap();
        let deadline = Instant::now() + WAIT_LIMIT;
        while !matches!(channel.receive().unwrap(), Incoming::Closed) {
            wait(channel.as_fd(), deadline);
        }
        assert!(self.role.wait().unwrap().success());
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let _ = self.role.kill();
        let _ = self.role.wait();
    }
}

fn launch(directory: &Path, text: &str, restarts: u32, release: bool) -> (Child, Channel) {
    launch_as(directory, text, Launch { restarts, release, ..Launch::default() })
}

fn launch_as(directory: &Path, text: &str, settings: Launch) -> (Child, Channel) {
    let launch = Launch {
        generation: 1,
        options: Options { dump_dir: PathBuf::from(directory), ..settings.options },
        config_file: "keepalived.conf".into(),
        ..settings
    };
    std::fs::write(directory.join("configuration"), encoded(text)).unwrap();
    serde_json::to_writer(File::create(directory.join("launch")).unwrap(), &launch).unwrap();
    let (ours, theirs) = Channel::pair().unwrap();
    let role = Command::new(std::env::current_exe().unwrap())
        .env(ROLE, directory)
        .stdin(Stdio::from(theirs.as_fd().try_clone_to_owned().unwrap()))
        .spawn()
        .unwrap();
    (role, ours)
}

/// Waits until there is something to read.
fn wait(fd: BorrowedFd<'_>, deadline: Instant) {
    let left = deadline.saturating_duration_since(Instant::now());
    assert!(!left.is_zero(), "timed out");
    let timeout = PollTimeout::try_from(left).unwrap();
    poll(&mut [PollFd::new(fd, PollFlags::POLLIN)], timeout).unwrap();
}

/// Receives the adverts at the far end.
struct Listener {
    receiver: Receiver,
    batch: RecvBatch,
    /// VRID and priority of each advert.
    received: Vec<(u8, u8)>,
}

impl Listener {
    fn new() -> Self {
        let ifindex = nix::net::if_::if_nametoindex("far").unwrap();
        let receiver = Receiver::open(&ReceiverConfig {
            family: wire::Family::V4,
            protocol: wire::vrrp::PROTOCOL,
            ifindex: Some(ifindex),
            buffer: None,
        })
        .unwrap();
        receiver.join([224, 0, 0, 18].into(), ifindex).unwrap();
        Self { receiver, batch: RecvBatch::default(), received: Vec::new() }
    }

    fn poll(&mut self) {
        while self.receiver.receive(&mut self.batch).unwrap() > 0 {
            for packet in self.batch.iter() {
                // After the IPv4 header: version and type, VRID, priority.
                self.received.push((packet.bytes[21], packet.bytes[22]));
            }
        }
    }

    fn await_advert(&mut self, count: usize) {
        let deadline = Instant::now() + WAIT_LIMIT;
        self.poll();
        while self.received.len() < count {
            wait(self.receiver.as_fd(), deadline);
            self.poll();
        }
    }

    fn resignations(&mut self) -> usize {
        self.poll();
        self.received.iter().filter(|(_, priority)| *priority == 0).count()
    }
}

fn role_becomes_master_and_stops() {
    let mut listener = Listener::new();
    let mut node = Node::start(&instance("A", 51, "198.51.100.100/24"));
    node.await_message(&FromRole::Ready);
    node.await_address("198.51.100.100", true);
    listener.await_advert(2);
    assert_eq!(listener.received[0], (51, 200));
    assert_eq!(listener.resignations(), 0);
    node.send(&ToRole::Stop, &[]);
    node.await_exit();
    assert!(!node.has("198.51.100.100"));
    assert!(node.has("198.51.100.1"));
    assert_eq!(listener.resignations(), 1);
}

fn killed_role_resumes_as_master() {
    let text = instance("A", 51, "198.51.100.100/24");
    let mut listener = Listener::new();
    let mut node = Node::start(&text);
    node.await_address("198.51.100.100", true);
    listener.await_advert(2);
    for _ in 0..3 {
        node.crash(&text);
        let received = listener.received.len();
        node.await_message(&FromRole::Ready);
        // The advert must be sent before the role is ready, not after a master-down time.
        listener.poll();
        assert!(listener.received.len() > received);
        listener.await_advert(received + 3);
    }
    assert!(!node.was_removed("198.51.100.100"));
    assert!(node.has("198.51.100.100"));
    assert_eq!(listener.resignations(), 0);
}

/// As in Keepalived 2.2.7, a missing process or a failing file is notified only as FAULT.
fn initial_failure_is_notified_only_as_fault() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name).display().to_string();
    std::fs::write(path("file"), "5\n").unwrap();
    nix::unistd::mkfifo(path("fifo").as_str(), nix::sys::stat::Mode::S_IRWXU).unwrap();
    // Open it for writing too, so that there is no EOF before the role opens it.
    let fifo = OpenOptions::new().read(true).write(true).open(path("fifo")).unwrap();
    let tracking = |what: &str, vrid| {
        let list = format!("{{\n track_{what} {{\n it weight 0\n }}\n");
        instance(what, vrid, "198.51.100.100/24").replacen("{\n", &list, 1)
    };
    let text = format!(
        "global_defs {{\n vrrp_notify_fifo {}\n}}\ntrack_file it {{\n file {}\n}}\n\
         vrrp_track_process it {{\n process standfast-no-such-process\n}}\n\
         vrrp_script it {{\n script /bin/true\n init_fail\n}}\n{}{}{}",
        path("fifo"),
        path("file"),
        tracking("file", 51),
        tracking("process", 52),
        // It has not failed: `notify_fault` might stop what it checks.
        tracking("script", 53),
    );
    let _node = Node::start(&text);
    let deadline = Instant::now() + WAIT_LIMIT;
    let mut output = String::new();
    while output.lines().count() < 4 {
        wait(fifo.as_fd(), deadline);
        let mut bytes = [0; 4096];
        let length = std::io::Read::read(&mut &fifo, &mut bytes).unwrap();
        output += std::str::from_utf8(&bytes[..length]).unwrap();
    }
    let mut output: Vec<_> = output.lines().collect();
    output.sort_unstable();
    let expected =
        [("file", "FAULT"), ("process", "FAULT"), ("script", "BACKUP"), ("script", "MASTER")];
    assert_eq!(output, expected.map(|(name, state)| format!("INSTANCE \"{name}\" {state} 200")));
}

/// Neither a script with `init_fail` nor a file that an operator has written is reset by a restart.
fn tracker_states_survive_a_crash() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name).display().to_string();
    let (runs, file) = (path("runs"), path("file"));
    let tracking = |what: &str, vrid, vip| {
        instance(what, vrid, vip).replacen("{\n", &format!("{{\n track_{what} {{\n it\n }}\n"), 1)
    };
    let text = format!(
        "vrrp_script it {{\n script \"/bin/sh -c 'echo >> {runs}'\"\n interval 1\n init_fail\n}}\n\
         track_file it {{\n file {file}\n weight 1\n init_file 0 overwrite\n}}\n{}{}",
        tracking("script", 51, "198.51.100.100/24"),
        tracking("file", 52, "198.51.100.101/24"),
    );
    let ran = || std::fs::read(&runs).map_or(0, |lines| lines.len());
    let mut listener = Listener::new();
    let mut node = Node::start(&text);
    node.await_address("198.51.100.100", true);
    node.await_address("198.51.100.101", true);
    std::fs::write(&file, "-300\n").unwrap();
    node.await_address("198.51.100.101", false);
    node.crash(&text);
    let before = ran();
    node.await_message(&FromRole::Ready);
    // By the script's first run, the new process has set up all trackers.
    while ran() == before {
        let received = listener.received.len();
        listener.await_advert(received + 1);
    }
    assert_eq!(std::fs::read_to_string(&file).unwrap(), "-300\n");
    assert!(!node.was_removed("198.51.100.100"));
    assert!(!node.has("198.51.100.101"));
}

fn unicast(peers: u8) -> String {
    let peers: String = (2..2 + peers).map(|n| format!("198.51.100.{n}\n")).collect();
    let peers = format!("{{\n unicast_peer {{\n{peers} }}\n");
    instance("A", 51, "203.0.113.100/24").replacen("{\n", &peers, 1)
}

fn assert_survives_crash(text: &str, node: &mut Node) {
    node.await_address("203.0.113.100", true);
    node.crash(text);
    node.await_message(&FromRole::Ready);
    assert!(!node.was_removed("203.0.113.100"));
    assert!(node.has("203.0.113.100"));
}

fn late_unicast_source_survives_a_crash() {
    ip("link set near address 02:00:00:00:00:01");
    ip("address delete 198.51.100.1/24 dev near");
    let text = unicast(1);
    let mut node = Node::start(&text);
    node.await_message(&FromRole::Ready);
    assert!(!node.has("203.0.113.100"));
    ip("address add 198.51.100.1/24 dev near");
    kernel::await_announcement("198.51.100.1", "02:00:00:00:00:01");
    assert_survives_crash(&text, &mut node);
}

/// Network managers remove addresses and add them again.
fn master_keeps_a_source_that_is_added_again() {
    let text = unicast(1)
        .replacen("{\n", "{\n unicast_src_ip 198.51.100.1\n", 1)
        .replace("203.0.113.100/24", "203.0.113.100/24\n203.0.113.101/24");
    let mut node = Node::start(&text);
    node.await_address("203.0.113.101", true);
    ip("address delete 198.51.100.1/24 dev near");
    ip("address add 198.51.100.1/24 dev near");
    // When this address is restored, the role has also seen the events of the source.
    ip("address delete 203.0.113.101/24 dev near");
    node.await_address("203.0.113.101", true);
    assert!(!node.was_removed("203.0.113.100"));
    // Without the source the node receives no adverts, so after a grace period it must leave MASTER.
    ip("address delete 198.51.100.1/24 dev near");
    node.await_address("203.0.113.100", false);
}

fn router_with_many_peers_survives_a_crash() {
    let text = unicast(90);
    assert_survives_crash(&text, &mut Node::start(&text));
}

fn reload_touches_only_changed_objects() {
    let mut listener = Listener::new();
    let mut node = Node::start(&instance("A", 51, "198.51.100.100/24\n198.51.100.101/24"));
    node.await_address("198.51.100.101", true);
    let next = instance("Renamed", 51, "198.51.100.100/24\n198.51.100.102/24")
        + &instance("B", 52, "198.51.100.200/24");
    let file = sys::memfd::sealed("next", &encoded(&next)).unwrap();
    node.send(&ToRole::Reload { generation: 2 }, &[file.as_fd()]);
    node.await_message(&FromRole::Reloaded { generation: 2 });
    assert!(node.has("198.51.100.102"));
    assert!(!node.has("198.51.100.101"));
    node.await_address("198.51.100.200", true);
    assert!(!node.was_removed("198.51.100.100"));
    assert_eq!(listener.resignations(), 0);
    // One that is no longer configured resigns.
    let file =
        sys::memfd::sealed("last", &encoded(&instance("B", 52, "198.51.100.200/24"))).unwrap();
    node.send(&ToRole::Reload { generation: 3 }, &[file.as_fd()]);
    node.await_message(&FromRole::Reloaded { generation: 3 });
    node.await_address("198.51.100.100", false);
    assert_eq!(listener.resignations(), 1);
    assert!(!node.was_removed("198.51.100.200"));
}

/// No script may run: `notify_backup` might start a service on a node that is in FAULT.
fn renamed_trackers_keep_their_state() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name).display().to_string();
    std::fs::write(path("file"), "1\n").unwrap();
    nix::unistd::mkfifo(path("fifo").as_str(), nix::sys::stat::Mode::S_IRWXU).unwrap();
    let fifo = OpenOptions::new().read(true).write(true).open(path("fifo")).unwrap();
    let text = |name: &str| {
        let tracking = |what: &str, vrid| {
            let list = format!("{{\n track_{what} {{\n {name}\n }}\n");
            instance(what, vrid, "198.51.100.100/24").replacen("{\n", &list, 1)
        };
        format!(
            "global_defs {{\n vrrp_notify_fifo {}\n}}\ntrack_file {name} {{\n file {}\n weight -254\n}}\n\
             vrrp_track_process {name} {{\n process standfast-no-such-process\n}}\n\
             vrrp_script {name} {{\n script /bin/false\n}}\n{}{}{}",
            path("fifo"),
            path("file"),
            tracking("file", 51),
            tracking("process", 52),
            tracking("script", 53),
        )
    };
    let read_until = |word: &str, count| {
        let deadline = Instant::now() + WAIT_LIMIT;
        let mut output = String::new();
        while output.matches(word).count() < count {
            wait(fifo.as_fd(), deadline);
            let mut bytes = [0; 4096];
            let length = std::io::Read::read(&mut &fifo, &mut bytes).unwrap();
            output += std::str::from_utf8(&bytes[..length]).unwrap();
        }
        output
    };
    let node = Node::start(&text("old"));
    read_until("FAULT", 3);
    let next = text("new") + &instance("last", 54, "198.51.100.101/24");
    let file = sys::memfd::sealed("next", &encoded(&next)).unwrap();
    node.send(&ToRole::Reload { generation: 2 }, &[file.as_fd()]);
    let output = read_until("\"last\" MASTER", 1);
    assert!(output.lines().all(|line| line.contains("\"last\"")), "{output}");
}

/// The kernel accepts other flags for an IPv4 address that exists, and ignores them.
fn a_reload_applies_noprefixroute() {
    let text = |flag| instance("A", 51, &format!("203.0.113.100/24 {flag}"));
    let mut node = Node::start(&text("noprefixroute"));
    node.await_address("203.0.113.100", true);
    for (generation, flag) in [(2, ""), (3, "noprefixroute")] {
        let file = sys::memfd::sealed("next", &encoded(&text(flag))).unwrap();
        node.send(&ToRole::Reload { generation }, &[file.as_fd()]);
        node.await_message(&FromRole::Reloaded { generation });
        assert!(node.has("203.0.113.100"));
        assert_eq!(node.has_route("203.0.113.0/24"), flag.is_empty());
    }
}

fn damaged_configuration_is_refused() {
    let text = instance("A", 51, "198.51.100.100/24");
    let mut node = Node::start(&text);
    node.await_address("198.51.100.100", true);
    let whole = encoded(&text);
    let damaged = &whole[..whole.len() - 1];
    let file = sys::memfd::sealed("damaged", damaged).unwrap();
    node.send(&ToRole::Reload { generation: 2 }, &[file.as_fd()]);
    let reason = keepalived_conf::passing::decode(damaged).unwrap_err().to_string();
    node.await_message(&FromRole::ReloadFailed { generation: 2, reason });
    assert!(!node.was_removed("198.51.100.100"));
    let file = sys::memfd::sealed("whole", &whole).unwrap();
    node.send(&ToRole::Reload { generation: 3 }, &[file.as_fd()]);
    node.await_message(&FromRole::Reloaded { generation: 3 });
    assert!(!node.was_removed("198.51.100.100"));
}

fn removed_address_is_restored() {
    let mut node = Node::start(&instance("A", 51, "198.51.100.100/24"));
    let mut listener = Listener::new();
    node.await_address("198.51.100.100", true);
    for _ in 0..3 {
        ip("address delete 198.51.100.100/24 dev near");
        node.await_address("198.51.100.100", true);
    }
    assert_eq!(listener.resignations(), 0);
}

fn role_resigns_when_the_supervisor_exits() {
    let mut listener = Listener::new();
    let mut node = Node::start(&instance("A", 51, "198.51.100.100/24"));
    node.await_address("198.51.100.100", true);
    drop(node.channel.take());
    node.await_address("198.51.100.100", false);
    assert!(node.role.wait().unwrap().success());
    assert_eq!(listener.resignations(), 1);
}

fn release_removes_addresses_and_rules() {
    let text = instance(
        "A",
        51,
        "198.51.100.100/24\n }\n virtual_rules {\n from 203.0.113.0/24 table 5 priority 500",
    );
    let mut node = Node::start(&text);
    node.await_address("198.51.100.100", true);
    node.role.kill().unwrap();
    node.role.wait().unwrap();
    assert!(node.has("198.51.100.100"));
    let (mut role, channel) = launch(node.directory.path(), &text, 5, true);
    assert!(role.wait().unwrap().success());
    drop(channel);
    assert!(!node.has("198.51.100.100"));
    assert!(node.has("198.51.100.1"));
    let rules = node.kernel.rules().unwrap();
    assert!(rules.iter().all(|rule| rule.priority != Some(500)));
}

/// An address that the role itself has added can be the source of adverts.
fn a_static_address_is_a_source() {
    ip("address flush dev near");
    let text = "static_ipaddress {\n 203.0.113.1/24 dev near\n}\n".to_owned()
        + &instance("A", 51, "203.0.113.100/24");
    let mut listener = Listener::new();
    let mut node = Node::start(&text);
    node.await_address("203.0.113.100", true);
    listener.await_advert(1);
    let file = sys::memfd::sealed("next", &encoded(&text.replace("113.1/", "113.2/"))).unwrap();
    node.send(&ToRole::Reload { generation: 2 }, &[file.as_fd()]);
    node.await_message(&FromRole::Reloaded { generation: 2 });
    assert!(!node.was_removed("203.0.113.2"), "it was removed with the primary address");
    node.await_until(|node| {
        let ours = node.kernel.addresses().unwrap().into_iter().filter(netlink::Address::is_ours);
        ours.map(|it| it.ip.to_string()).eq(["203.0.113.2", "203.0.113.100"])
    });
    node.send(&ToRole::Stop, &[]);
    node.await_exit();
    assert!(!node.has("203.0.113.1") && !node.has("203.0.113.2"));
}
