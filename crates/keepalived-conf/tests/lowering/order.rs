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
