//! Virtual routers in a VRF, which needs this kernel: their addresses, routes and VMACs are there too.

use crate::balancing::Scenario;
use crate::balancing::play::Play;

const VIP: &str = "198.51.100.111";
/// The director's address on `front`.
const OWN: &str = "198.51.100.1";

pub(crate) fn scenarios() -> Vec<Scenario> {
    vec![
        Scenario::new("with_an_interface", with_an_interface),
        Scenario::new("own_address_is_virtual_elsewhere", own_address_is_virtual_elsewhere),
        Scenario::new("unicast_source_is_elsewhere", unicast_source_is_elsewhere).standfast_only(),
    ]
}

/// A farm whose director has its front interface in the VRF `blue`.
fn build(play: &mut Play) {
    play.build(0);
    play.run("ip link add blue type vrf table 77");
    play.run("ip link set blue up");
    play.run("ip link set front master blue");
}

fn instance(priority: u8, lines: &str) -> String {
    format!(
        "vrrp_instance V {{\n  virtual_router_id 51\n  version 3\n  priority {priority}\n  advert_int 1\n  \
         {lines}\n  virtual_ipaddress {{\n    {VIP}/24 dev front\n  }}\n}}\n"
    )
}

/// The routes in the VRF.
fn table(play: &Play) -> Vec<String> {
    let lines = play.run("ip route show table 77");
    let mut lines: Vec<String> = lines.lines().map(|line| line.trim().to_owned()).collect();
    lines.sort_unstable();
    lines
}

fn with_an_interface(play: &mut Play) {
    build(play);
    let route = "virtual_routes {\n    192.0.2.0/24 via 198.51.100.9 dev front vrf blue\n  }";
    play.start_with(&instance(150, &format!("interface front\n  use_vmac\n  {route}")), &["-D"]);
    let routes = play.until("the route in the table", || {
        Some(table(play)).filter(|lines| lines.iter().any(|line| line.starts_with("192.0.2.0/24")))
    });
    play.note_all("table", routes);
    let addresses = play.run("ip -br -4 address show master blue");
    // Without the `@if5` of a veth: that index depends on the kernel's modules.
    let words = |line: &str| {
        let words = line.split_whitespace().map(|word| word.split("@if").next().unwrap_or(word));
        words.collect::<Vec<_>>().join(" ")
    };
    play.note_all("addresses", addresses.lines().map(words));
    play.stop();
    let left = table(play);
    play.note_all("table after the end", left);
}

/// Puts `back` into a second VRF, and takes the director's address from `front`.
fn build_two(play: &mut Play) {
    build(play);
    play.run("ip link add red type vrf table 78");
    play.run("ip link set red up");
    play.run("ip link set back master red");
    play.run("ip -4 address flush dev front");
}

/// Adds the source address that the instance is waiting for, and expects it to become MASTER.
fn starts_with_its_address(play: &Play) {
    play.run(&format!("ip address add {OWN}/24 dev front"));
    play.log("(V) Entering MASTER STATE");
    play.stop();
}

fn own_address_is_virtual_elsewhere(play: &mut Play) {
    build_two(play);
    let other = format!(
        "vrrp_instance W {{\n  interface back\n  virtual_router_id 52\n  virtual_ipaddress {{\n    {OWN}\n  }}\n}}\n"
    );
    play.start_with(&(instance(150, "interface front") + &other), &["-D"]);
    // By then no interface changes any more.
    play.log("(W) Entering MASTER STATE");
    starts_with_its_address(play);
}

/// Keepalived receives no adverts in this case, and becomes a second MASTER.
fn unicast_source_is_elsewhere(play: &mut Play) {
    build_two(play);
    play.run(&format!("ip address add {OWN}/24 dev back"));
    let unicast = format!(
        "interface front\n  unicast_src_ip {OWN}\n  unicast_peer {{\n    198.51.100.9\n  }}"
    );
    play.start_with(&instance(150, &unicast), &["-D"]);
    play.log("(V) Entering FAULT STATE");
    starts_with_its_address(play);
}
