//! Virtual routers in a VRF, which needs this kernel: their addresses, routes and VMACs are there too.

use crate::balancing::Scenario;
use crate::balancing::harness::Harness;

const VIP: &str = "198.51.100.111";
/// The director's address on `front`.
const DIRECTOR: &str = "198.51.100.1";

pub(crate) fn scenarios() -> Vec<Scenario> {
    vec![
        Scenario::new("with_an_interface", with_an_interface),
        Scenario::new("own_address_is_virtual_elsewhere", own_address_is_virtual_elsewhere),
        Scenario::new("unicast_source_is_elsewhere", unicast_source_is_elsewhere).standfast_only(),
    ]
}

/// A farm whose director has its front interface in the VRF `blue`.
fn build(harness: &mut Harness) {
    harness.build(0);
    harness.run("ip link add blue type vrf table 77");
    harness.run("ip link set blue up");
    harness.run("ip link set front master blue");
}

fn instance(priority: u8, lines: &str) -> String {
    format!(
        "vrrp_instance V {{\n  virtual_router_id 51\n  version 3\n  priority {priority}\n  advert_int 1\n  \
         {lines}\n  virtual_ipaddress {{\n    {VIP}/24 dev front\n  }}\n}}\n"
    )
}

/// The routes in the VRF.
fn table(harness: &Harness) -> Vec<String> {
    let lines = harness.run("ip route show table 77");
    let mut lines: Vec<String> = lines.lines().map(|line| line.trim().to_owned()).collect();
    lines.sort_unstable();
    lines
}

fn with_an_interface(harness: &mut Harness) {
    build(harness);
    let route = "virtual_routes {\n    192.0.2.0/24 via 198.51.100.9 dev front vrf blue\n  }";
    harness.start_with(&instance(150, &format!("interface front\n  use_vmac\n  {route}")), &["-D"]);
    let routes = harness.until("the route in the table", || {
        Some(table(harness))
            .filter(|lines| lines.iter().any(|line| line.starts_with("192.0.2.0/24")))
    });
    harness.note_all("table", routes);
    let addresses = harness.run("ip -br -4 address show master blue");
    // Without the `@if5` of a veth: that index depends on the kernel's modules.
    let words = |line: &str| {
        let words = line.split_whitespace().map(|word| word.split("@if").next().unwrap_or(word));
        words.collect::<Vec<_>>().join(" ")
    };
    harness.note_all("addresses", addresses.lines().map(words));
    harness.stop();
    let left = table(harness);
    harness.note_all("table after the end", left);
}

/// Puts `back` into a second VRF, and takes the director's address from `front`.
fn build_two(harness: &mut Harness) {
    build(harness);
    harness.run("ip link add red type vrf table 78");
    harness.run("ip link set red up");
    harness.run("ip link set back master red");
    harness.run("ip -4 address flush dev front");
}

/// Adds the source address that the instance is waiting for, and expects it to become MASTER.
fn starts_with_its_address(harness: &Harness) {
    harness.run(&format!("ip address add {DIRECTOR}/24 dev front"));
    harness.wait_for_log("(V) Entering MASTER STATE");
    harness.stop();
}

fn own_address_is_virtual_elsewhere(harness: &mut Harness) {
    build_two(harness);
    let other = format!(
        "vrrp_instance W {{\n  interface back\n  virtual_router_id 52\n  virtual_ipaddress {{\n    {DIRECTOR}\n  }}\n}}\n"
    );
    harness.start_with(&(instance(150, "interface front") + &other), &["-D"]);
    // By then no interface changes any more.
    harness.wait_for_log("(W) Entering MASTER STATE");
    starts_with_its_address(harness);
}

/// Keepalived receives no adverts in this case, and becomes a second MASTER.
fn unicast_source_is_elsewhere(harness: &mut Harness) {
    build_two(harness);
    harness.run(&format!("ip address add {DIRECTOR}/24 dev back"));
    let unicast = format!(
        "interface front\n  unicast_src_ip {DIRECTOR}\n  unicast_peer {{\n    198.51.100.9\n  }}"
    );
    harness.start_with(&instance(150, &unicast), &["-D"]);
    harness.wait_for_log("(V) Entering FAULT STATE");
    starts_with_its_address(harness);
}
