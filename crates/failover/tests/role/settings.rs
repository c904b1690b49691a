//! Kernel settings that an administrator changes while the role runs.

use std::time::{Duration, Instant};

use status::control::{FromRole, ToRole};

use crate::{Node, PATIENCE, instance, ip};

/// `sysctl -p` writes `all/disable_ipv6` again. A BACKUP would be deaf, and a MASTER without its addresses.
pub(crate) fn vmac_gets_ipv6_back() {
    let switch_off = || sys::sysctl::write("net/ipv6/conf/all/disable_ipv6", "1").unwrap();
    let text = instance("A", 51, "fe80::7/64\n }\n use_vmac\n track_script {");
    ip("address add fe80::1/64 dev near nodad");
    let mut backup = Node::start(&text.replace("advert_int 0.1", "advert_int 40"));
    backup.await_word(&FromRole::Ready);
    switch_off();
    let deadline = Instant::now() + PATIENCE;
    while sys::sysctl::read("net/ipv6/conf/vrrp.51/disable_ipv6").unwrap() != "0" {
        assert!(Instant::now() < deadline, "IPv6 stays off");
        std::thread::sleep(Duration::from_millis(5));
    }
    backup.order(&ToRole::Stop, &[]);
    backup.await_end();
    let mut master = Node::start(&text);
    master.await_address("fe80::7", true);
    switch_off();
    master.await_address("fe80::7", true);
}

/// A strict filter that came back with a stop would drop what comes by asymmetric routes.
pub(crate) fn a_loosened_filter_outlasts_a_stop() {
    let key = |name: &str| format!("net/ipv4/conf/{name}/rp_filter");
    let level = |name: &str| sys::sysctl::read(&key(name)).unwrap();
    let text = instance("A", 51, "198.51.100.100/24\n }\n use_vmac\n track_script {");
    for (loosened, after) in [("all", ["2", "0"]), ("near", ["1", "2"])] {
        for (name, value) in [("near", "0"), ("all", "1")] {
            sys::sysctl::write(&key(name), value).unwrap();
        }
        let mut node = Node::start(&text);
        node.await_address("198.51.100.100", true);
        sys::sysctl::write(&key(loosened), "2").unwrap();
        node.await_that(|_| level("all") == "0");
        node.order(&ToRole::Stop, &[]);
        node.await_end();
        assert_eq!(["all", "near"].map(level), after, "{loosened}");
    }
}
