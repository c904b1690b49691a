//! Routes, in cases that depend on the behaviour of the real kernel.

use lab::journal::satisfies;
use nix::sys::signal::Signal;

use crate::Test;
use crate::stage::{CONFIG, LIMIT, Stage, VIP, send, until, wait_gone};

pub(crate) const TESTS: &[Test] = &[
    ("an_ipv6_route_gets_its_source_back", source),
    ("an_ipv6_route_gets_its_source_back_after_a_crash_and_a_reload", source_later),
    ("route_with_another_metric_stays", metrics),
    ("route_stays_ours_when_a_similar_one_is_removed", similar),
    ("untracked_route_is_restored_with_a_tracked_address", untracked),
    ("a_rule_stays_ours_when_a_similar_one_is_removed", similar_rule),
    ("no_track_applies_to_entries_that_the_kernel_normalises", other_form),
    ("route_whose_gateway_has_moved_leaves_no_duplicate", moved_gateway),
    ("route_without_a_device_keeps_a_working_path", chosen_path),
    ("an_ipv6_route_follows_its_subnet_to_another_interface", moved_subnet),
    ("an_ipv6_route_does_not_stay_in_a_tunnel", tunnel),
    ("an_ipv6_route_stays_where_a_route_leads_to_its_gateway", on_link_by_route),
    ("subnet_route_of_the_parent_is_restored_before_that_of_a_vmac", parent_first),
    ("static_route_leaves_the_vmac_of_a_backup", static_on_vmac),
    ("route_of_a_script_is_restored_while_the_direct_cable_is_dead", dead_cable),
    ("route_of_a_script_is_restored_although_the_role_dies", dead_role),
    ("routes_are_restored_after_their_interface_loses_its_last_address", last_address),
    ("routes_stay_when_a_reload_replaces_the_address_of_their_subnet", replaced_address),
    ("multipath_route_survives_a_deleted_uplink", uplinks),
    ("multipath_route_has_only_the_usable_hops", usable_uplinks),
    ("a_gateway_behind_a_route_counts_as_an_uplink", routed_gateway),
    ("foreign_routes_stay_when_a_reload_removes_a_static_address", static_address),
    ("notify_backup_can_add_its_own_default_route", after_yielding),
    ("lingering_addresses_delay_only_their_own_group", beside_lingering),
];

/// [`CONFIG`] with more lines in its instance.
fn with(lines: &str) -> String {
    CONFIG.replace("version 3", &format!("version 3\n{lines}"))
}

/// Waits until `wanted` accepts Standfast's routes of both families.
fn wait_routes(stage: &Stage, wanted: impl Fn(&str) -> bool) {
    let line = "ip -4 route show proto 18; ip -6 route show proto 18";
    until("the expected routes", || satisfies(stage.shell(line), |it| wanted(it)));
}

fn source(stage: &mut Stage) {
    stage.start(&with(
        "virtual_ipaddress_excluded {\n 2001:db8::100/64\n}\n\
         virtual_routes {\n 2001:db8:5::/64 dev eth0 src 2001:db8::100\n}",
    ));
    wait_routes(stage, |routes| routes.contains("src 2001:db8::100"));
    stage.lab.node(1).command("ip address del 2001:db8::100/64 dev eth0").expect("ip");
    wait_routes(stage, |routes| routes.contains("src 2001:db8::100"));
}

/// The source is an address of the machine that is temporarily missing.
fn source_later(stage: &mut Stage) {
    let address = |stage: &Stage, verb: &str, has_source: bool| {
        let line = format!("ip address {verb} 2001:db8::100/64 dev lo nodad");
        stage.shell(&line);
        wait_routes(stage, |routes| routes.contains("src 2001:db8::100") == has_source);
    };
    let config = with("virtual_routes {\n 2001:db8:5::/64 dev eth0 src 2001:db8::100\n}");
    stage.start(&config);
    address(stage, "add", true);

    let since = stage.lab.now();
    address(stage, "del", false);
    stage.wait_line_since("the kernel rejected", since);
    let since = stage.reload(&config.replace("100.100/24", "100.100/24\n 198.51.100.101/24"));
    stage.wait_line_since("Reload complete", since);
    address(stage, "add", true);

    let role = stage.wait_role(None);
    send(role, Signal::SIGSTOP);
    address(stage, "del", false);
    let since = stage.lab.now();
    send(role, Signal::SIGKILL);
    stage.wait_line_since("the kernel rejected", since);
    address(stage, "add", true);
}

/// The start removes leftover virtual routes, and the reload removes the current ones.
fn metrics(stage: &mut Stage) {
    let statics = "static_routes {\n 203.0.113.0/24 dev eth0 metric 50\n 2001:db8:5::/64 dev eth0 metric 50\n}\n";
    let virtuals = with("virtual_routes {\n 203.0.113.0/24 dev eth0\n 2001:db8:5::/64 dev eth0\n}");
    let has_count = |count: usize| {
        move |routes: &str| {
            routes.lines().count() == count && routes.matches("metric 50").count() == 2
        }
    };
    stage.start(&format!("{statics}{virtuals}"));
    wait_routes(stage, has_count(4));
    stage.reload(&format!("{statics}{CONFIG}"));
    wait_routes(stage, has_count(2));
}

/// Starts with two routes whose gateways are behind wan2. Then wan1 becomes the better path to them.
fn move_gateways(stage: &mut Stage) {
    let uplink = |stage: &Stage, n: u8| {
        let line = format!(
            "ip link add wan{n} up type veth peer name far{n} && ip link set far{n} up \
             && ip route add 203.0.113.9 dev wan{n} metric {n} && ip route add 2001:db8:4::9 dev wan{n} metric {n}"
        );
        stage.shell(&line);
    };
    uplink(stage, 2);
    stage.start(&with(
        "virtual_routes {\n default via 203.0.113.9\n 2001:db8:5::/64 via 2001:db8:4::9\n \
         blackhole 203.0.113.128/25\n}",
    ));
    wait_routes(stage, |routes| routes.matches("wan2").count() == 2);
    uplink(stage, 1);
}

/// Restarted roles request the routes again, when the kernel has a better path to their gateways.
fn moved_gateway(stage: &mut Stage) {
    // Once this route is restored, the role has seen all other events and its requests have completed.
    let catch_up = |stage: &Stage| {
        stage.shell("ip route del blackhole 203.0.113.128/25");
        wait_routes(stage, |routes| routes.contains("blackhole"));
    };
    move_gateways(stage);
    catch_up(stage);
    for _ in 0..2 {
        let role = stage.wait_role(None);
        send(role, Signal::SIGKILL);
        wait_gone(role);
        catch_up(stage);
        wait_routes(stage, |routes| !routes.contains("wan1"));
    }
    // Add the duplicates that a process would create if it did not know the device.
    stage.shell(
        "ip route prepend default via 203.0.113.9 proto 18 \
         && ip route prepend 2001:db8:5::/64 via 2001:db8:4::9 proto 18",
    );
    wait_routes(stage, |routes| routes.matches("wan1").count() == 2);
    stage.reload(CONFIG);
    wait_routes(stage, str::is_empty);
}

/// The routes are requested again when an IPv4 address is removed.
fn chosen_path(stage: &mut Stage) {
    move_gateways(stage);
    stage.shell("ip address add 203.0.113.1/32 dev far1; ip address del 203.0.113.1/32 dev far1");
    // Once this route is restored for the second time, the requests for the others have completed.
    for _ in 0..2 {
        stage.shell("ip route del blackhole 203.0.113.128/25");
        wait_routes(stage, |routes| routes.contains("blackhole"));
    }
    wait_routes(stage, |routes| !routes.contains("wan1"));
    stage.shell("ip link set wan2 down");
    wait_routes(stage, |routes| routes.matches("wan1").count() == 2);
}

/// The kernel keeps the route on the interface that has lost the address.
fn moved_subnet(stage: &mut Stage) {
    let line = "for n in 1 2; do ip link add wan$n up type veth peer name far$n; ip link set far$n up; done";
    stage.shell(line);
    let config = with(
        "virtual_ipaddress_excluded {\n 2001:db8:4::100/64 dev wan1\n}\n\
         virtual_routes {\n 2001:db8:5::/64 via 2001:db8:4::9\n}",
    );
    stage.start(&config);
    wait_routes(stage, |routes| routes.contains("wan1"));
    for (from, to) in [("wan1", "wan2"), ("wan2", "wan1")] {
        stage.reload(&config.replace("wan1", to));
        wait_routes(stage, |routes| routes.contains(to) && !routes.contains(from));
    }
}

/// A default route without a gateway makes every gateway reachable.
fn tunnel(stage: &mut Stage) {
    let line = "for n in 1 2; do ip link add wan$n up type veth peer name far$n; ip link set far$n up; done; \
                ip -6 route add default dev wan2";
    stage.shell(line);
    stage.start(&with("virtual_routes {\n 2001:db8:5::/64 via 2001:db8:4::9\n}"));
    wait_routes(stage, |routes| routes.contains("wan2"));
    for verb in ["add", "del", "add"] {
        let line = format!("ip address {verb} 2001:db8:4::1/64 dev wan1 nodad && sleep 0.2");
        stage.shell(&line);
        wait_routes(stage, |routes| routes.contains("wan1") && !routes.contains("wan2"));
    }
}

/// The second gateway is reachable only by the default route. Once its route has moved, the daemon has seen the new
/// address.
fn on_link_by_route(stage: &mut Stage) {
    let line = "for n in 1 2; do ip link add wan$n up type veth peer name far$n; ip link set far$n up; done; \
                ip -6 route add 2001:db8:4::/64 dev wan1; ip -6 route add default dev wan1";
    stage.shell(line);
    stage.start(&with(
        "virtual_routes {\n 2001:db8:5::/64 via 2001:db8:4::9\n 2001:db8:7::/64 via 2001:db8:6::9\n}",
    ));
    wait_routes(stage, |routes| routes.matches("wan1").count() == 2);
    let line = "for n in 4 6; do ip address add 2001:db8:$n::1/64 dev wan2 nodad; done";
    stage.shell(line);
    wait_routes(stage, |routes| {
        routes.contains("/64 via 2001:db8:6::9 dev wan2")
            && routes.contains("/64 via 2001:db8:4::9 dev wan1")
    });
}

/// If the VMAC's subnet route came first, `arp_filter` would keep the interface from replying for the machine's
/// address.
fn parent_first(stage: &mut Stage) {
    let wait_order = |stage: &Stage| {
        let devices = || stage.shell("ip route show 203.0.113.0/24 | cut -d' ' -f3");
        until("the parent comes first", || {
            satisfies(devices(), |it| it.lines().eq(["eth0", "vrrp.51"]))
        });
    };
    let add = "ip address add 203.0.113.1/24 dev eth0";
    stage.shell(add);
    let lines = "use_vmac\nvirtual_routes {\n 203.0.113.200 dev lo src 203.0.113.100 no_track\n}";
    stage.launch(&with(lines).replace("198.51.100.100/24", "203.0.113.100/24"), &[]);
    wait_order(stage);
    stage.shell("ip address del 203.0.113.1/24 dev eth0");
    stage.shell(add);
    wait_order(stage);
    wait_routes(stage, |routes| routes.contains("203.0.113.200"));
}

/// The VMAC is the best path to the gateway while it has its address.
fn static_on_vmac(stage: &mut Stage) {
    let line = "ip address add 2001:db8:4::1/64 dev eth0 metric 500 nodad";
    stage.lab.node(1).command(line).expect("ip");
    let config = CONFIG.replace("198.51.100.100/24", "2001:db8:4::100/64");
    let config = config.replace("version 3", "version 3\n use_vmac");
    stage.launch(&config, &[]);
    stage.wait_line("Entering MASTER STATE");
    stage.reload(&format!("{config}static_routes {{\n 2001:db8:5::/64 via 2001:db8:4::9\n}}\n"));
    wait_routes(stage, |routes| routes.contains("vrrp.51"));
    stage.start_second(&config.replace("priority 200", "priority 250"));
    wait_routes(stage, |routes| routes.contains("eth0") && !routes.contains("vrrp.51"));
}

/// The address on the dead interface is removed too, after the other one.
fn dead_cable(stage: &mut Stage) {
    stage.start(&with(
        "dont_track_primary\nvirtual_ipaddress_excluded {\n 203.0.113.100 dev lo\n 203.0.113.101\n}\n\
         notify_master \"/bin/sh -c 'ip route add 203.0.113.9 dev lo src 203.0.113.100 proto 18'\" root",
    ));
    wait_routes(stage, |routes| routes.contains("203.0.113.9"));
    let line = "ip link set eth0 down && ip address del 203.0.113.100/32 dev lo \
                && ip address del 203.0.113.101/32 dev eth0";
    stage.shell(line);
    wait_routes(stage, |routes| routes.contains("203.0.113.9"));
}

/// The first role does not see the removal. The second restores the address, and dies before it runs the notify script.
fn dead_role(stage: &mut Stage) {
    stage.start(&with(
        "notify_master \"/bin/sh -c 'ip route add 203.0.113.9 dev lo src 198.51.100.100 proto 18'\" root",
    ));
    wait_routes(stage, |routes| routes.contains("203.0.113.9"));
    let first = stage.wait_role(None);
    send(first, Signal::SIGSTOP);
    let since = stage.lab.now();
    stage.lab.node(1).command("ip address del 198.51.100.100/24 dev eth0").expect("ip");
    send(first, Signal::SIGKILL);
    assert!(stage.lab.wait_address(1, VIP, true, since, LIMIT).is_some());
    send(stage.wait_role(Some(first)), Signal::SIGKILL);
    wait_routes(stage, |routes| routes.contains("203.0.113.9"));
}

/// A new label takes the only address away for a moment, and the kernel removes the route with it.
fn last_address(stage: &mut Stage) {
    let line = "ip link add wan up type veth peer name far && ip link set far up";
    stage.shell(line);
    let config = with(
        "virtual_ipaddress_excluded {\n 203.0.113.100/24 dev wan label wan:1\n}\n\
         virtual_routes {\n default via 203.0.113.9 dev wan\n}",
    );
    stage.start(&config);
    wait_routes(stage, |routes| routes.contains("default"));
    let since = stage.reload(&config.replace("wan:1", "wan:2"));
    stage.wait_line_since("Reload complete", since);
    wait_routes(stage, |routes| routes.contains("default"));
}

/// The new address is added first, as a secondary one, which the kernel would remove with the old one.
fn replaced_address(stage: &mut Stage) {
    let line = "ip link add wan up type veth peer name far && ip link set far up";
    stage.shell(line);
    let config = with(
        "virtual_ipaddress_excluded {\n 203.0.113.100/24 dev wan no_track\n}\n\
         virtual_routes {\n default via 203.0.113.9 dev wan\n}",
    );
    stage.start(&config);
    wait_routes(stage, |routes| routes.contains("default"));
    let since = stage.reload(&config.replace("113.100", "113.101"));
    stage.wait_line_since("Reload complete", since);
    wait_routes(stage, |routes| routes.contains("default"));
}

fn uplinks(stage: &mut Stage) {
    stage.shell("for n in 1 2 3; do ip link add wan$n up type veth peer name far$n; ip link set far$n up; done",
    );
    let hops =
        |via: &str| format!("nexthop {via} dev wan1 nexthop {via} dev wan2 nexthop {via} dev wan3");
    let routes = format!("203.0.113.0/24 {}\n2001:db8:5::/64 {}", hops(""), hops("via fe80::9"));
    stage.start(&with(&format!("virtual_routes {{\n{routes}\n}}")));
    let has_hops = |names: [usize; 3]| {
        move |routes: &str| ["wan1", "wan2", "wan3"].map(|it| routes.matches(it).count()) == names
    };
    wait_routes(stage, has_hops([2, 2, 2]));
    stage.shell("ip link del wan3");
    wait_routes(stage, has_hops([2, 2, 0]));
    stage.shell("ip link del wan1");
    wait_routes(stage, has_hops([0, 2, 0]));
    stage.reload(CONFIG);
    wait_routes(stage, str::is_empty);
}

/// The kernel refuses the whole route for one hop that it cannot use.
fn usable_uplinks(stage: &mut Stage) {
    let add =
        |n: u8| format!("ip link add wan{n} type veth peer name far{n}; ip link set far{n} up");
    let address = |n: u8| format!("ip address add 203.0.113.{n}1/29 dev wan{n}");
    let has_hops = |names: [usize; 2]| {
        move |routes: &str| ["wan1", "wan2"].map(|it| routes.matches(it).count()) == names
    };
    stage.shell(
        &[add(1), add(2), address(1), address(2), "ip link set wan2 up".to_owned()].join(";"),
    );
    stage.start(&with(
        "virtual_routes {\n default nexthop via 203.0.113.12 dev wan1 nexthop via 203.0.113.22 dev wan2\n\
         default metric 9 nexthop via 203.0.113.12 nexthop via 203.0.113.22\n\
         2001:db8:5::/64 nexthop via fe80::9 dev wan1 nexthop via fe80::9 dev wan2 no_track\n}",
    ));
    wait_routes(stage, has_hops([0, 3]));
    for (line, hops) in [
        ("ip link set wan1 up", [3, 3]),
        ("ip link del wan1", [0, 3]),
        (&format!("{}; ip link set wan1 up", add(1)), [1, 3]),
        (&address(1), [3, 3]),
        ("ip link set wan2 down", [3, 0]),
    ] {
        stage.shell(line);
        wait_routes(stage, has_hops(hops));
    }
    stage.reload(CONFIG);
    wait_routes(stage, str::is_empty);
}

/// Hosting providers give a machine an address without a subnet, and a route to its gateway.
fn routed_gateway(stage: &mut Stage) {
    let line = "for n in 1 2; do ip link add wan$n up type veth peer name far$n; ip link set far$n up; done
        ip address add 203.0.113.11/29 dev wan1 && ip route add 203.0.113.22 dev wan2";
    stage.shell(line);
    stage.start(&with(
        "virtual_routes {\n default nexthop via 203.0.113.12 nexthop via 203.0.113.22\n}",
    ));
    wait_routes(stage, |routes| routes.contains("wan1") && routes.contains("wan2"));
}

/// The second static address becomes the primary, so the virtual one does not have to be re-added.
fn static_address(stage: &mut Stage) {
    stage.shell("ip link add wan up type veth peer name far && ip link set far up");
    let first = "203.0.113.1/24 dev wan\n";
    let config = with(
        "virtual_ipaddress_excluded {\n 203.0.113.100/24 dev wan\n}\n\
         virtual_routes {\n default via 203.0.113.9 dev wan\n}",
    ) + &format!("static_ipaddress {{\n{first}203.0.113.2/24 dev wan\n}}\n");
    stage.start(&config);
    wait_routes(stage, |routes| routes.contains("default"));
    stage.shell("ip route add 203.0.113.128/25 via 203.0.113.9 src 203.0.113.100");
    stage.reload(&config.replace(first, ""));
    until("the address is removed", || !stage.shell("ip address show wan").contains("113.1/24"));
    let routes = stage.shell("ip route");
    assert!(routes.contains("203.0.113.128/25"), "{routes}");
}

/// A BACKUP has a different default route than a MASTER, whose routes linger briefly for its successor.
fn after_yielding(stage: &mut Stage) {
    // More addresses make them linger longer.
    let more: String = (1..=250).map(|last| format!("203.0.113.{last}/32\n")).collect();
    stage.start(&with(&format!(
        "virtual_ipaddress_excluded {{\n{more}}}\nvirtual_routes {{\n default via 198.51.100.254\n}}\n\
         notify_backup \"/bin/sh /run/backup\" root"
    )));
    wait_routes(stage, |routes| routes.contains("default"));
    stage.write("/run/backup", "ip route add default via 198.51.100.253; echo $? > /run/status");
    stage.start_second(&CONFIG.replace("priority 200", "priority 250"));
    let status = || Some(stage.lab.read(1, "/run/status")).filter(|it| !it.is_empty());
    assert_eq!(until("the script has run", status), "0\n");
}

/// A and B are a group, and yield before C. The addresses of A linger longest.
fn beside_lingering(stage: &mut Stage) {
    let more: String = (1..=500).map(|last| format!("2001:db8::1:{last}/128\n")).collect();
    let other = |name: &str, id: u8| {
        let named =
            CONFIG.replace(" A ", &format!(" {name} ")).replace("id 51", &format!("id {id}"));
        named.replace("100/24", &format!("{id}/24"))
    };
    let (b, c) = (other("B", 52), other("C", 53));
    let a = with(&format!("virtual_ipaddress_excluded {{\n{more}}}"));
    stage.write("/run/reader", "cat /run/fifo > /run/lines");
    stage.start(&format!(
        "global_defs {{\n vrrp_notify_fifo /run/fifo\n vrrp_notify_fifo_script \"/bin/sh /run/reader\" root\n}}\n\
         vrrp_sync_group G {{\n group {{\n A\n B\n }}\n}}\n{a}{b}{c}"
    ));
    let fifo_lines = |stage: &Stage| stage.lab.read(1, "/run/lines");
    until("all become MASTER", || fifo_lines(stage).matches("MASTER").nth(3).map(drop));
    let before = fifo_lines(stage).len();
    stage.start_second(&format!("{CONFIG}{b}{c}").replace("priority 200", "priority 250"));
    let all =
        || Some(fifo_lines(stage).split_off(before)).filter(|it| it.matches("BACKUP").count() >= 4);
    let lines = until("all become BACKUP", all);
    assert!(lines.starts_with("INSTANCE \"C\" BACKUP"), "{lines}");
}

/// A route with the protocol `static` does not show who added it.
fn similar(stage: &mut Stage) {
    stage.start(&with(
        "virtual_routes {\n 203.0.113.1 dev eth0 protocol 4\n 203.0.113.2 dev eth0\n}",
    ));
    wait_routes(stage, |routes| routes.contains("203.0.113.2"));
    for other in ["eth0 proto 4 metric 100", "eth0 proto 16", "lo proto 4"] {
        let route = format!("203.0.113.1 dev {other}");
        stage.shell(&format!("ip route prepend {route} && ip route del {route}"));
    }
    // Once this route is restored, the daemon has seen the other events.
    stage.shell("ip route del 203.0.113.2");
    wait_routes(stage, |routes| routes.contains("203.0.113.2"));
    stage.reload(CONFIG);
    let left = || stage.shell("ip route show 203.0.113.1");
    until("the route is removed", || satisfies(left(), String::is_empty));
}

/// The second route needs the address that is not tracked.
fn untracked(stage: &mut Stage) {
    stage.start(&with(
        "virtual_ipaddress_excluded {\n 198.51.100.101/24 no_track\n}\n\
         virtual_routes {\n 203.0.113.1 dev eth0 src 198.51.100.100 no_track\n\
         203.0.113.2 dev eth0 src 198.51.100.101 no_track\n}",
    ));
    wait_routes(stage, |routes| routes.lines().count() == 2);
    stage.lab.node(1).command("ip address del 198.51.100.101/24 dev eth0").expect("ip");
    stage.lab.node(1).command("ip address del 198.51.100.100/24 dev eth0").expect("ip");
    wait_routes(stage, |routes| routes.lines().count() == 2);
}

/// A rule with the protocol `static` does not show who added it.
fn similar_rule(stage: &mut Stage) {
    let wait_rule = |stage: &Stage, table: &str, exists: bool| {
        let matches = || satisfies(stage.shell("ip rule"), |it| it.contains(table) == exists);
        until(&format!("{table} is there: {exists}"), matches);
    };
    stage.start(&with(
        "virtual_rules {\n fwmark 1 table 77 priority 9 protocol 4\n fwmark 2 table 78 priority 10\n}",
    ));
    wait_rule(stage, "lookup 78", true);
    for other in ["protocol 16", "protocol 4 ipproto 6 dport 443"] {
        let rule = format!("fwmark 1 table 77 priority 9 {other}");
        stage.shell(&format!("ip rule add {rule} && ip rule del {rule}"));
    }
    // Once this rule is restored, the daemon has seen the other events.
    stage.shell("ip rule del priority 10");
    wait_rule(stage, "lookup 78", true);
    stage.reload(CONFIG);
    wait_rule(stage, "lookup 77", false);
}

fn other_form(stage: &mut Stage) {
    let list = "ip rule | grep 'lookup 77'; ip route show table all proto 18";
    stage.start(&with(
        "virtual_routes {\n 203.0.113.1 dev eth0 metric 0 no_track\n\
         203.0.113.2 dev eth0 src 0.0.0.0 no_track\n 203.0.113.3 via 0.0.0.0 dev eth0 no_track\n\
         2001:db8:5::1 dev eth0 metric 0 no_track\n unreachable 2001:db8:5::2 dev eth0 no_track\n\
         203.0.113.9 dev eth0\n}\n\
         virtual_rules {\n ipproto 0 table 77 priority 1 no_track\n\
         from 0.0.0.0/0 table 77 priority 2 no_track\n fwmark 0/0 table 77 priority 3 no_track\n}",
    ));
    let are_set = || satisfies(stage.shell(list), |it| it.lines().count() == 9);
    until("all routes and rules are set", are_set);
    stage.shell("for n in 1 2 3; do ip rule del priority $n; ip route del 203.0.113.$n; done");
    stage.shell("ip route del 2001:db8:5::1; ip route del 2001:db8:5::2");
    // Once this route is restored, the daemon has seen the other events.
    stage.shell("ip route del 203.0.113.9");
    wait_routes(stage, |routes| routes.contains("203.0.113.9"));
    let left = stage.shell(list);
    assert_eq!(left.lines().count(), 1, "{left}");
}
