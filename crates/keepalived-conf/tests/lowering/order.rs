//! What depends on the order of lines, as Keepalived 2.2.7 has it.

use super::*;

#[test]
fn the_first_line_that_decides_the_version_counts() {
    for (lines, version) in [
        ("version 3\n version 2", Version::V3),
        ("version 2\n version 3", Version::V2),
        ("unicast_src_ip 2001:db8::1\n version 2", Version::V3),
        ("version 2\n unicast_src_ip 2001:db8::1", Version::V2),
    ] {
        assert_eq!(instance(lines).0.version, version, "{lines}");
    }
}

#[test]
fn a_server_has_the_method_above_it_or_else_the_last() {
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
