//! Behaviour that depends on the order of lines, as in Keepalived 2.2.7.

use super::*;

#[test]
fn first_line_that_determines_the_version_applies() {
    for (lines, version) in [
        ("version 3\n version 2", Version::V3),
        ("version 2\n version 3", Version::V2),
        ("unicast_src_ip 2001:db8::1\n version 2", Version::V3),
        ("version 2\n unicast_src_ip 2001:db8::1", Version::V2),
        ("version 2\n unicast_src_ip 2001:db8::1\n strict_mode", Version::V3),
    ] {
        assert_eq!(instance(lines).0.version, version, "{lines}");
    }
}

#[test]
fn server_inherits_the_preceding_or_else_the_last_method() {
    use netlink::ipvs::Forwarding::{Dr, Nat};
    let lowered = read(
        "virtual_server 192.0.2.1 80 {\n real_server 192.0.2.2 80 {\n }\n lb_kind NAT\n \
         real_server 192.0.2.3 80 {\n }\n sorry_server 192.0.2.9 80\n lvs_method DR\n \
         real_server 192.0.2.4 80 {\n }\n}\n",
    );
    let vs = &lowered.model.virtual_servers[0];
    assert_eq!(vs.real_servers.iter().map(|it| it.forwarding).collect::<Vec<_>>(), [Dr, Nat, Dr]);
    assert_eq!(vs.sorry_server.as_ref().unwrap().forwarding, Nat);
}

/// If a Keepalived peer had a smaller group, a member that fails there would have no master.
#[test]
fn first_of_two_group_blocks_applies() {
    let with = |blocks: &str| {
        let routers = ["A", "B", "C"].iter().zip(1..).map(|(name, n)| {
            let router = router(&format!("virtual_router_id {n}"));
            router.replace(" V ", &format!(" {name} ")).replace(".1/", &format!(".{n}/"))
        });
        let routers: String = routers.collect();
        let lowered = read(&format!("{routers}vrrp_sync_group G {{\n{blocks}}}\n"));
        (lowered.model.sync_groups[0].members.len(), codes(&lowered))
    };
    assert_eq!(with("group {\nA\nB\n}\ngroup {\nC\n}\n"), (2, vec![Language::DuplicateEntry]));
    assert_eq!(with("group {\n}\ngroup {\nA\nB\nC\n}\n").0, 3);
}

#[test]
fn first_of_repeated_files_processes_and_weights_applies() {
    let lowered = read(
        "track_file f {\n file /a\n file /b\n weight 1\n weight 5\n weight 9\n}\n\
         vrrp_track_process p {\n process nginx\n process haproxy\n weight -5\n weight -9\n}\n",
    );
    let (file, process) = (&lowered.model.track_files[0], &lowered.model.track_processes[0]);
    assert_eq!((file.path.to_str(), file.weight.value), (Some("/a"), 5));
    assert_eq!((process.process.as_str(), process.weight.value), ("nginx", -5));
    assert_eq!(codes(&lowered), [Language::DuplicateEntry; 4]);
}

/// A service of the group `G` with one server.
fn service_of_group(method: &str, server: &str) -> String {
    format!("virtual_server group G {{\n lb_kind {method}\n real_server {server} 80 {{\n }}\n}}\n")
}

/// The family is used to resolve DNS names, and for marks that have none.
#[test]
fn a_service_has_the_family_of_a_group_below_it() {
    let group = "virtual_server_group G {\n 2001:db8::1 80\n fwmark 1\n}\n";
    for (method, server) in [("DR", "web.example"), ("TUN", "192.0.2.2")] {
        let lowered = read(&(service_of_group(method, server) + group));
        assert_eq!(lowered.model.virtual_servers[0].family.to_string(), "IPv6", "{server}");
    }
}

#[test]
fn members_without_usable_servers_are_reported_in_any_block_order() {
    let group = "virtual_server_group G {\n 192.0.2.1 80\n 2001:db8::1 80\n}\n";
    for (method, expected) in [("DR", true), ("TUN", false)] {
        let service = service_of_group(method, "192.0.2.2");
        for text in [format!("{group}{service}"), format!("{service}{group}")] {
            let found = read(&text).diagnostics;
            let is_reported =
                found.iter().any(|it| it.code == Code::Language(Language::FamilyMismatch));
            assert_eq!(is_reported, expected, "{text}");
        }
    }
}
