//! The plans that configurations produce.

use std::path::PathBuf;

use notify::security::{Metadata, UserEntry};

use vrrp::{Secret, Transport, Version};

use super::*;
use crate::kernel::Owner;

/// A machine with `eth0`, which has an MTU of 9000, one address of each family, and the static 203.0.113.1.
fn machine() -> KernelState {
    let mut kernel = KernelState::new(Box::new(netlink::FakeKernel::with_links(1))).unwrap();
    kernel.link_changed(netlink::Link { mtu: 9000, ..kernel.link("eth0").unwrap().clone() });
    for (ip, prefix) in [("198.51.100.1", 24), ("fe80::1", 64)] {
        let address = netlink::Address::new(1, ip.parse().unwrap(), prefix);
        kernel.address_added(address, vrrp::Time::ZERO);
    }
    let statics = model_of("static_ipaddress {\n 203.0.113.1/24 dev eth0\n}\n");
    kernel.define(Owner::Static, ObjectSet::statics(&statics));
    kernel.hold(Owner::Static);
    kernel
}

fn model_of(text: &str) -> Model {
    let loaded = keepalived_conf::load_text(text, &keepalived_conf::Options::default());
    keepalived_conf::lower::lower(&loaded.tree, &keepalived_conf::lower::BuiltinNames).model
}

struct NoFiles;

impl notify::security::FileSystem for NoFiles {
    fn lstat(&self, _: &std::path::Path) -> std::io::Result<Metadata> {
        Err(std::io::ErrorKind::NotFound.into())
    }
    fn user(&self, _: &str) -> std::io::Result<Option<UserEntry>> {
        Ok(None)
    }
    fn group(&self, _: &str) -> std::io::Result<Option<u32>> {
        Ok(None)
    }
    fn own_ids(&self) -> (u32, u32) {
        (0, 0)
    }
    fn current_dir(&self) -> PathBuf {
        "/".into()
    }
    fn search_path(&self) -> Vec<PathBuf> {
        Vec::new()
    }
}

fn plan_of(text: &str) -> (Model, Plan) {
    let model = model_of(text);
    let resolver = Resolver::new(&model, &NoFiles);
    let plan = plan(&model, &mut Ids::default(), &machine(), &resolver);
    (model, plan)
}

fn instance(lines: &str) -> String {
    format!(
        "vrrp_instance A {{\n interface eth0\n virtual_router_id 51\n{lines}
 virtual_ipaddress {{\n 198.51.100.100/24\n }}\n}}\n"
    )
}

/// Kind, name, weight and direction of each object that the first router tracks.
fn tracks(plan: &Plan) -> Vec<(TrackKind, &str, Option<i32>, bool)> {
    plan.engine.routers[0]
        .tracks
        .iter()
        .map(|t| (t.kind, t.name.as_str(), t.weight, t.reverse))
        .collect()
}

#[test]
fn settings_of_an_instance_reach_the_engine() {
    let (_, plan) = plan_of(&instance(
        " priority 150\n version 3\n advert_int 0.25\n nopreempt\n down_timer_adverts 5
 lower_prio_no_advert\n garp_master_delay 2\n garp_master_repeat 3\n garp_master_refresh 60
 mcast_dst_ip 224.0.0.99",
    ));
    let router = &plan.engine.routers[0];
    assert_eq!((router.priority.get(), router.vrid.get()), (150, 51));
    assert_eq!(router.version, Version::V3);
    assert_eq!(router.advert_interval, Duration::from_millis(250));
    assert!(!router.preempt && router.lower_prio_no_advert);
    assert_eq!(router.down_timer_adverts, 5);
    assert_eq!(router.garp.delay, Duration::from_secs(2));
    assert_eq!((router.garp.repeat, router.garp.refresh.as_secs()), (3, 60));
    assert_eq!(router.transport, Transport::Multicast { group: [224, 0, 0, 99].into() });
    assert_eq!(router.source, Some([198, 51, 100, 1].into()));
    assert_eq!((router.mtu, router.ttl), (9000, 255));
    assert_eq!(router.addresses, [IpAddr::from([198, 51, 100, 100])]);
    assert_eq!(tracks(&plan), [(TrackKind::Interface, "eth0", None, false)]);
}

#[test]
fn secrets_reach_the_engine_and_a_missing_key_file_breaks_the_instance() {
    let (_, plan) =
        plan_of(&instance(" authentication {\n auth_type PASS\n auth_pass secret12\n }"));
    assert_eq!(plan.engine.routers[0].auth, Auth::Pass(Secret::new(*b"secret12")));
    let (_, plan) =
        plan_of(&instance(" version 3\n auth_hmac {\n key 1 file:/nonexistent/standfast-key\n }"));
    assert!(plan.engine.routers[0].broken.is_some());
    assert!(plan.notices.iter().any(|n| n.contains("auth_hmac")), "{:?}", plan.notices);
}

#[test]
fn a_unicast_instance_sends_with_its_own_ttl() {
    let (_, plan) = plan_of(&instance(
        " unicast_src_ip 198.51.100.1\n unicast_ttl 64
 unicast_peer {\n 198.51.100.2 min_ttl 60\n }",
    ));
    let router = &plan.engine.routers[0];
    assert_eq!((router.ttl, router.source), (64, Some([198, 51, 100, 1].into())));
    let Transport::Unicast { peers } = &router.transport else { panic!("{:?}", router.transport) };
    assert_eq!(peers[0].min_ttl, Some(60));
}

#[test]
fn a_missing_source_counts_where_it_is_tracked_or_peers_send_to_it() {
    let lines = " mcast_src_ip 198.51.100.9\n";
    assert!(plan_of(&instance(lines)).1.engine.routers[0].source.is_some());
    let tracked = format!("{lines} track_src_ip");
    assert_eq!(plan_of(&instance(&tracked)).1.engine.routers[0].source, None);
    let unicast = " unicast_src_ip 198.51.100.9\n unicast_peer {\n 198.51.100.2\n }";
    assert_eq!(plan_of(&instance(unicast)).1.engine.routers[0].source, None);
    // An owner's source is a virtual address, which it adds itself.
    let owner = instance(&format!(
        "{unicast}\n priority 255\n virtual_ipaddress {{\n 198.51.100.9/24\n }}"
    ));
    assert!(plan_of(&owner).1.engine.routers[0].source.is_some());
}

#[test]
fn owner_may_send_from_its_virtual_address() {
    let alone = |priority: u8| {
        let text = format!(
            "vrrp_instance A {{\n interface eth7\n virtual_router_id 51\n priority {priority}
 virtual_ipaddress {{\n 203.0.113.1/24\n }}\n}}\n"
        );
        plan_of(&text).1.engine.routers[0].source
    };
    assert_eq!(alone(255), Some([203, 0, 113, 1].into()));
    assert_eq!(alone(254), None);
}

#[test]
fn used_and_tracked_interfaces_are_watched() {
    let (_, plan) = plan_of(
        "vrrp_instance A {\n interface eth0\n virtual_router_id 51
 track_interface {\n eth1\n eth2 weight -20\n eth0 weight 5\n }
 virtual_ipaddress {\n 198.51.100.100/24 dev eth3\n 198.51.100.101/24 dev eth4 no_track\n }
 virtual_routes {\n 203.0.113.0/24 dev eth5\n }\n}\n",
    );
    let faults: Vec<_> = tracks(&plan).into_iter().filter(|t| t.2.is_none()).map(|t| t.1).collect();
    assert_eq!(faults, ["eth0", "eth3", "eth5", "eth1"]);
    assert!(tracks(&plan).contains(&(TrackKind::Interface, "eth2", Some(-20), false)));
    let watched: Vec<_> = plan.interfaces.iter().map(|(name, _)| name.as_str()).collect();
    assert_eq!(watched, ["eth0", "eth3", "eth5", "eth1", "eth2", "eth4"]);
    let needed = plan.interfaces.iter().filter(|(_, by)| !by.is_empty());
    assert_eq!(needed.map(|(name, _)| name.as_str()).collect::<Vec<_>>(), faults);
    let (_, plan) = plan_of(&instance(" dont_track_primary"));
    assert!(tracks(&plan).is_empty());
}

#[test]
fn an_interface_that_is_needed_has_no_weight() {
    let lines =
        " virtual_routes {\n 203.0.113.0/24 dev eth1\n }\n track_interface {\n eth1 weight 20\n }";
    let (_, plan) = plan_of(&instance(lines));
    assert_eq!(tracks(&plan)[1..], [(TrackKind::Interface, "eth1", None, false)]);
}

#[test]
fn multipath_route_needs_only_a_common_interface() {
    let routes = " virtual_routes {\n default nexthop dev eth1 nexthop dev eth2\n }";
    let (_, plan) = plan_of(&instance(routes));
    assert_eq!(tracks(&plan), [(TrackKind::Interface, "eth0", None, false)]);
    let routes = " virtual_routes {\n default via 192.0.2.8 or 192.0.2.9 dev eth1\n }";
    let (_, plan) = plan_of(&instance(routes));
    assert_eq!(
        tracks(&plan)[1..],
        [(TrackKind::Interface, "eth1", None, false)],
        "common interface"
    );
}

#[test]
fn the_interfaces_of_rules_count() {
    let rules =
        " virtual_rules {\n iif eth1 table 7\n oif eth2 table 7\n iif eth3 table 7 no_track\n }";
    let (_, plan) = plan_of(&instance(rules));
    let names: Vec<_> = tracks(&plan).into_iter().map(|track| track.1).collect();
    assert_eq!(names, ["eth0", "eth1", "eth2"]);
}

#[test]
fn unrunnable_script_is_reported_and_affects_fitness() {
    let (_, plan) = plan_of(
        &("vrrp_script chk {\n script /nonexistent/check\n}\n".to_owned()
            + &instance(" track_script {\n chk\n }")),
    );
    let needs: Vec<_> = plan.engine.needs.iter().map(|it| (it.kind, &*it.name)).collect();
    assert_eq!(needs, [(TrackKind::Interface, "eth0"), (TrackKind::Script, "chk")]);
    assert!(plan.worker.scripts.is_empty() && plan.unrunnable.len() == 1);
    assert!(plan.notices.iter().any(|n| n.contains("chk")), "{:?}", plan.notices);
}

#[test]
fn unused_trackers_are_left_out() {
    let files = "track_file used {\n file /tmp/a\n}\ntrack_file idle {\n file /tmp/b\n}\n";
    let (_, plan) =
        plan_of(&(files.to_owned() + &instance(" track_file {\n used weight 3 reverse\n }")));
    let names: Vec<_> = plan.worker.files.iter().map(|f| &*f.name).collect();
    assert_eq!(names, ["used"]);
    assert!(tracks(&plan).contains(&(TrackKind::File, "used", Some(3), true)));
}

#[test]
fn excluded_addresses_are_held_and_not_advertised() {
    let (_, plan) = plan_of(&instance(
        " virtual_ipaddress_excluded {\n 2001:db8::100/64\n 198.51.100.105/24\n }",
    ));
    let objects = &plan.routers[0].objects;
    assert_eq!((objects.addresses.len(), objects.advertised), (3, 1));
    assert_eq!(plan.engine.routers[0].addresses.len(), 1);
}

#[test]
fn vmac_sends_the_adverts_unless_vmac_xmit_base_is_set() {
    let (_, plan) = plan_of(&instance(" use_vmac v51"));
    assert_eq!(plan.routers[0].transmit.as_deref(), Some("v51"));
    assert_eq!(plan.routers[0].objects.addresses[0].device(), Some("v51"));
    let (_, plan) = plan_of(&instance(" use_vmac v51\n vmac_xmit_base"));
    assert_eq!(plan.routers[0].transmit, None);
    assert_eq!(plan.routers[0].objects.addresses[0].device(), Some("v51"));
}

#[test]
fn adverts_draw_clients_if_they_leave_from_the_vmac_of_all_addresses() {
    let draws = |lines| plan_of(&instance(lines)).1.engine.routers[0].adverts_draw_clients;
    assert!(draws(" use_vmac"));
    let elsewhere = " use_vmac\n virtual_ipaddress_excluded {\n203.0.113.7 dev eth1\n }";
    for lines in ["", " use_ipvlan", " use_vmac\n vmac_xmit_base", elsewhere] {
        assert!(!draws(lines), "{lines}");
    }
}

#[test]
fn a_vmac_with_ipv6_has_a_link_local_address() {
    let added = |lines: &str| {
        let (_, plan) =
            plan_of(&instance(&format!(" virtual_ipaddress_excluded {{\n{lines}\n }}")));
        let added = plan.routers[0].objects.addresses.iter().skip(1 + lines.lines().count());
        added.map(|it| format!("{} {}", it.network, it.device().unwrap())).collect::<Vec<_>>()
    };
    let global = "2001:db8::1/64 use_vmac\n2001:db8::2 use_vmac";
    assert_eq!(added(global), ["fe80::200:5eff:fe00:233/64 vrrp.51"]);
    assert!(added("2001:db8::1/64 use_vmac\nfe80::1/64 use_vmac").is_empty());
    assert!(added("2001:db8::1/64").is_empty());
}

#[test]
fn router_without_an_interface_sends_through_its_vrf() {
    let (_, plan) = plan_of(
        "vrrp_instance A {\n vrf blue\n virtual_router_id 51\n unicast_src_ip 198.51.100.1
 unicast_peer {\n 198.51.100.2\n }\n virtual_ipaddress {\n 198.51.100.100 dev eth1\n }
 virtual_routes {\n 192.0.2.0/24 via 198.51.100.9 vrf eth0\n }\n}\n",
    );
    assert_eq!(plan.routers[0].transmit.as_deref(), Some("blue"));
    assert_eq!(plan.engine.routers[0].interface, None);
    assert!(tracks(&plan).contains(&(TrackKind::Interface, "blue", None, false)));
    assert_eq!(plan.notices, ["eth0 is not a VRF: the routes in its table cannot be set"]);
}

#[test]
fn ipvlan_sends_from_its_own_address_if_it_has_one() {
    let (_, plan) = plan_of(&instance(" use_ipvlan ipv51 198.51.100.51/24"));
    assert_eq!(plan.engine.routers[0].source, Some([198, 51, 100, 51].into()));
    assert_eq!(plan.routers[0].objects.addresses[0].device(), Some("eth0"), "as Keepalived does");
    let (_, plan) = plan_of(&instance(" use_ipvlan ipv51"));
    assert_eq!(plan.engine.routers[0].source, Some([198, 51, 100, 1].into()));
}

#[test]
fn sync_groups_and_garp_intervals_are_planned() {
    let (_, plan) = plan_of(
        &("global_defs {\n vrrp_garp_interval 0.05\n}\n\
           garp_group {\n garp_interval 0.2\n interfaces {\n eth0\n eth1\n }\n}\n\
           vrrp_sync_group G {\n group {\n A\n }\n track_interface {\n eth9\n }\n}\n"
            .to_owned()
            + &instance("")),
    );
    assert_eq!(plan.intervals.garp, Duration::from_millis(50));
    let (lane, intervals) = plan.lanes["eth1"];
    assert_eq!((lane, intervals.garp), (Lane::Group(0), Duration::from_millis(200)));
    assert_eq!(plan.engine.groups[0].members, ["A"]);
    assert_eq!(plan.engine.groups[0].tracks[0].name, "eth9");
}

#[test]
fn a_unicast_source_counts_when_duplicate_address_detection_has_succeeded() {
    use netlink::{AddMode, AddressFlags, FakeKernel, Kernel as _, Request};

    let text =
        "vrrp_instance A {\n interface eth0\n virtual_router_id 51\n unicast_src_ip 2001:db8::1
 unicast_peer {\n 2001:db8::2\n }\n virtual_ipaddress {\n 2001:db8::100/64\n }\n}\n";
    let model = model_of(text);
    let ip: IpAddr = "2001:db8::1".parse().unwrap();
    for (flags, expected) in [
        (AddressFlags::TENTATIVE, None),
        (AddressFlags::TENTATIVE | AddressFlags::DADFAILED, None),
        (AddressFlags::TENTATIVE | AddressFlags::OPTIMISTIC, Some(ip)),
        (AddressFlags::PERMANENT, Some(ip)),
    ] {
        let mut kernel = FakeKernel::with_links(1);
        let address = netlink::Address { flags, ..netlink::Address::new(1, ip, 64) };
        let request = Request::AddAddress { address, mode: AddMode::Exclusive };
        assert_eq!(kernel.apply(&[request]), [Ok(())]);
        let machine = KernelState::new(Box::new(kernel)).unwrap();
        assert_eq!(source(&model.vrrp[0], &machine), expected, "{flags:?}");
        let is_awaited = expected.is_none() && machine.is_verifying(ip);
        assert_eq!(is_awaited, flags == AddressFlags::TENTATIVE, "{flags:?}");
    }
}
